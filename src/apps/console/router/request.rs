//! A request to the API before its authorization: its user, its input, and the protection against
//! other sites.
//!
//! The *budget* is the console's memory limit. A request reserves its buffers from it through its
//! `Account`.

use std::sync::Arc;

use axum::Json;
use axum::body::Bytes;
use axum::extract::Query;
use axum::http::Method;
use axum::http::request::Parts;
use ottla_http::{Caller, Owner};
use serde::Deserialize;
use serde::de::DeserializeOwned;
use subtle::ConstantTimeEq;

use super::Guarded;
use crate::audit::{Attempt, Outcome};
use crate::budget::Account;
use crate::error::{Code, Error};
use crate::login::User;
use crate::state::State;

/// Input of a route without parameters.
#[derive(Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct NoInput {}

/// An HTTP request whose user is identified, but not yet authorized.
pub struct Request {
    pub state: Arc<State>,
    pub caller: Caller,
    /// `None` if a login is required.
    pub user: Option<User>,
    pub(super) guarded: Arc<Guarded>,
    parts: Parts,
    /// Empty until the route has admitted the request and read the body.
    pub(super) body: Bytes,
}

impl Request {
    pub(super) fn new(
        state: Arc<State>,
        guarded: Arc<Guarded>,
        caller: Caller,
        parts: Parts,
    ) -> Self {
        let mut request = Self {
            state,
            caller,
            user: None,
            guarded,
            parts,
            body: Bytes::new(),
        };

        let session = request.cookie(request.state.sessions.cookie_name());
        request.user = User::of(&request.state, &request.caller, session);
        request
    }

    /// Parses the JSON body.
    pub fn json<I: DeserializeOwned>(&self) -> Result<I, Error> {
        match Json::from_bytes(&self.body) {
            Ok(Json(input)) => Ok(input),
            Err(error) => Err(Error::invalid(error.body_text())),
        }
    }

    /// Parses the query string.
    pub fn query<I: DeserializeOwned>(&self) -> Result<I, Error> {
        match Query::try_from_uri(&self.parts.uri) {
            Ok(Query(input)) => Ok(input),
            Err(error) => Err(Error::invalid(error.body_text())),
        }
    }

    /// Returns the value of the first cookie with this name.
    pub fn cookie(&self, name: &str) -> Option<&str> {
        // A proxy can split the header, and the cookies of other applications on this host need not
        // be UTF-8.
        self.parts
            .headers
            .get_all("cookie")
            .into_iter()
            .flat_map(|header| header.as_bytes().split(|byte| *byte == b';'))
            .filter_map(|cookie| str::from_utf8(cookie).ok())
            .find_map(|cookie| cookie.trim().strip_prefix(name)?.strip_prefix('='))
    }

    pub(super) fn logged_in(&self) -> Result<&User, Error> {
        self.user.as_ref().ok_or_else(Error::login_required)
    }

    /// Charges the request to the budget: to the share of its principal, or to that of its network
    /// if the user has not logged in.
    pub(super) fn admit(&self) -> Result<Account, Error> {
        let user = self.logged_in()?;
        let owner = if user.is_authenticated() {
            Owner::Principal(user.principal.as_str().into())
        } else {
            Owner::Network(self.caller.network())
        };

        let image = self.state.node.image.load();
        let replica_count = image
            .brokers
            .keys()
            .map(|id| image.topics.replica_count(*id))
            .sum();
        self.state.budget.admit(owner, replica_count)
    }

    /// Describes this request for the audit log.
    pub(super) fn attempt<'a>(&'a self, account: &'a Account, outcome: Outcome<'a>) -> Attempt<'a> {
        let principal = self.user.as_ref().map_or("", |user| &user.principal);
        Attempt {
            refusals: &self.state.refusals,
            owner: account.owner(),
            principal,
            address: self.caller.address,
            outcome,
        }
    }

    /// Refuses a request that a page of another origin has started. Such a page cannot read the
    /// response, but it could make a change or start a search.
    pub(super) fn check_origin(&self) -> Result<(), Error> {
        let refuse = |why: &str| Err(Error::new(Code::Csrf, why));

        // Browsers set this header. `same-site` is another origin too, such as a sibling subdomain
        // or another port.
        let fetch_site = self.header("sec-fetch-site");
        if matches!(fetch_site, Some("cross-site" | "same-site")) {
            return refuse("The request comes from another site.");
        }

        // Only POST routes make changes or start searches, so a GET needs no further checks.
        if self.parts.method != Method::POST {
            return Ok(());
        }

        let origin = self.header("origin");
        if !origin.is_some_and(|origin| self.is_console_origin(origin)) {
            return refuse(
                "The Origin header does not match the console. Behind a proxy, set \
                 ottla.console.url.",
            );
        }

        // An HTML form cannot send this type, and a script of another origin needs a CORS preflight
        // for it.
        let media_type = self
            .header("content-type")
            .and_then(|value| value.split(';').next());
        if media_type.map(str::trim) != Some("application/json") {
            return refuse("The content type must be application/json.");
        }

        let expected = self.state.sessions.csrf_token(self.user.as_ref());
        let token = self.header("x-csrf-token").unwrap_or_default();
        if bool::from(token.as_bytes().ct_eq(expected.as_bytes())) {
            Ok(())
        } else {
            refuse("The X-CSRF-Token header does not match the session. Reload the page.")
        }
    }

    /// Returns whether `origin` is the host of this request, or the origin of `ottla.console.url`.
    fn is_console_origin(&self, origin: &str) -> bool {
        // A proxy that is not configured may have ended TLS, so `https` is always possible.
        let host = if let Some(host) = origin.strip_prefix("https://") {
            host
        } else if let Some(host) = origin.strip_prefix("http://")
            && !self.caller.is_https
        {
            host
        } else {
            return false;
        };

        // Only a path may follow the origin in the URL. Otherwise, a prefix of the host name would
        // match.
        let url = self.state.settings.url.as_deref();
        let path = url.and_then(|url| url.strip_prefix(origin));
        let matches_url = path.is_some_and(|path| path.is_empty() || path.starts_with('/'));

        host.eq_ignore_ascii_case(&self.caller.host) || matches_url
    }

    fn header(&self, name: &str) -> Option<&str> {
        str::from_utf8(self.parts.headers.get(name)?.as_bytes()).ok()
    }
}

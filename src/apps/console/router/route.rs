//! One row of the route table: method, path, declaration and handler. The table also generates
//! `docs/console-api.json`.
//!
//! `Route::respond` serves a request in three steps:
//!
//! 1. It *admits* the request: it checks the login and the origin, and opens an account.
//! 2. It reads the body.
//! 3. It runs the `Handler`. That parses the input, authorizes it, calls the function that was
//!    passed to the constructor of the route, and serializes the output.
//!
//! The constructors box these functions, so that only parsing and serializing are compiled for each
//! route.
//!
//! The *declaration*, an `Access`, lists the ACLs that the route needs. A `Call` is a request that
//! has passed the permission checks of its route. The *budget* is the console's memory limit. A
//! request reserves its buffers from it through its `Account`. The connection of a request with an
//! account is exempt from the server's limit on connections.

use std::sync::Arc;

use axum::body::Body;
use axum::http::Method;
use axum::response::{IntoResponse, Response};
use futures::future::BoxFuture;
use ottla_http::Connection;
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::access::Checks;
use super::body::Admission;
use super::call::WaitPolicy;
use super::schema::{JsonSchema, Schemas};
use super::{Access, Call, Items, Request, body, stream};
use crate::audit::{Attempt, Outcome};
use crate::budget::Account;
use crate::error::Error;

/// A running handler.
type ResponseFuture = BoxFuture<'static, Result<Response, Error>>;

/// Parses and authorizes the input, and starts the handler of the route.
type AuthorizeAndStart =
    Box<dyn Fn(&Request, Account, &Checks) -> Result<ResponseFuture, Error> + Send + Sync>;

pub(super) enum Handler {
    /// Needs no login, and holds only its connection.
    Public(Box<dyn Fn(Request) -> ResponseFuture + Send + Sync>),
    /// Needs a user, and runs with an account in the budget.
    Admitted(Box<dyn Fn(Request, Account) -> ResponseFuture + Send + Sync>),
}

/// A route below `api/v1/`. The input of a GET route is its query string, that of a POST route its
/// JSON body. Names of resources are never part of the path, because browsers and proxies rewrite
/// `..` and `%2F`.
#[cfg_attr(
    not(test),
    allow(dead_code, reason = "only the OpenAPI file needs the descriptions")
)]
pub struct Route {
    pub(super) method: Method,
    pub(super) path: String,
    pub(super) summary: String,
    /// Description of the checks. Empty if the route needs no login.
    pub(super) checks: Vec<String>,
    pub(super) schemas: Schemas,
    pub(super) content_type: &'static str,
    allows_other_sites: bool,
    handler: Handler,
}

impl Route {
    /// A GET route that responds with one JSON value.
    pub fn get<I, O, F>(
        path: &str,
        summary: &str,
        access: Access<I>,
        handler: fn(Call, I) -> F,
    ) -> Self
    where
        I: DeserializeOwned + JsonSchema + Send + 'static,
        O: Serialize + JsonSchema + Send + 'static,
        F: Future<Output = Result<O, Error>> + Send + 'static,
    {
        let start: AuthorizeAndStart = Box::new(move |request, account, checks| {
            let input: I = request.query()?;
            let call = Call::authorize(request, account, checks, &input, WaitPolicy::PAGE)?;

            Ok(Box::pin(async move {
                match handler(call.clone(), input).await {
                    Ok(output) => crate::json::reserved_response(&call.account, &output),
                    Err(error) => Err(call.explain(error)),
                }
            }))
        });

        Self::checked(
            Method::GET,
            path,
            summary,
            access.checks,
            Schemas::of::<I, O>(),
            start,
        )
    }

    /// A route that responds with JSON lines. The items are dropped when the browser disconnects or
    /// the user loses access.
    pub fn stream<I, O, F>(
        method: Method,
        path: &str,
        summary: &str,
        access: Access<I>,
        handler: fn(Call, I) -> F,
    ) -> Self
    where
        I: DeserializeOwned + JsonSchema + Send + 'static,
        O: JsonSchema + 'static,
        F: Future<Output = Result<Items<O>, Error>> + Send + 'static,
    {
        Self::audited_stream(method, path, summary, access, handler, |_, _| {})
    }

    /// Like [`Self::stream`], and passes each request that `access` denies to `log_denial`.
    pub fn audited_stream<I, O, F>(
        method: Method,
        path: &str,
        summary: &str,
        access: Access<I>,
        handler: fn(Call, I) -> F,
        log_denial: fn(&Attempt<'_>, &I),
    ) -> Self
    where
        I: DeserializeOwned + JsonSchema + Send + 'static,
        O: JsonSchema + 'static,
        F: Future<Output = Result<Items<O>, Error>> + Send + 'static,
    {
        let is_post = method == Method::POST;
        let start: AuthorizeAndStart = Box::new(move |request, account, checks| {
            let input: I = if is_post {
                request.json()?
            } else {
                request.query()?
            };

            let call =
                match Call::authorize(request, account.clone(), checks, &input, WaitPolicy::LONG) {
                    Ok(call) => call,
                    Err(error) => {
                        let attempt = request.attempt(&account, Outcome::Refused(&error));
                        log_denial(&attempt, &input);
                        return Err(error);
                    }
                };

            Ok(Box::pin(async move {
                match handler(call.clone(), input).await {
                    Ok(items) => Ok(stream::response(call, items.stream)),
                    Err(error) => Err(call.explain(error)),
                }
            }))
        });

        let schemas = Schemas::of::<I, stream::Line<O>>();
        let mut route = Self::checked(method, path, summary, access.checks, schemas, start);
        route.content_type = stream::CONTENT_TYPE;
        route
    }

    /// A route that needs no login. Its handler has no [`Call`], so it cannot reach brokers.
    ///
    /// The handler parses `I` and responds with `O`, or with a redirect if `O` is `()`.
    pub fn public<I: JsonSchema, O: JsonSchema, F>(
        method: Method,
        path: &str,
        summary: &str,
        handler: fn(Request) -> F,
    ) -> Self
    where
        F: Future<Output = Result<Response, Error>> + Send + 'static,
    {
        let handler = Handler::Public(Box::new(move |request| Box::pin(handler(request))));
        Self::new(
            method,
            path,
            summary,
            Vec::new(),
            Schemas::of::<I, O>(),
            handler,
        )
    }

    /// Allows other sites to send the browser here, as an OpenID provider does.
    pub fn allow_other_sites(mut self) -> Self {
        self.allows_other_sites = true;
        self
    }

    /// A route that needs a user, and whose `start` function enforces `checks`.
    fn checked(
        method: Method,
        path: &str,
        summary: &str,
        checks: Checks,
        schemas: Schemas,
        start: AuthorizeAndStart,
    ) -> Self {
        let descriptions = checks.describe();
        let handler = Handler::Admitted(Box::new(move |request, account| {
            let started = start(&request, account, &checks);
            Box::pin(async move {
                // The memory that is reserved for the body also covers the parsed input, so the
                // request must live as long as the handler.
                let _request = request;
                started?.await
            })
        }));

        Self::new(method, path, summary, descriptions, schemas, handler)
    }

    pub(super) fn new(
        method: Method,
        path: &str,
        summary: &str,
        checks: Vec<String>,
        schemas: Schemas,
        handler: Handler,
    ) -> Self {
        Self {
            method,
            path: path.to_owned(),
            summary: summary.to_owned(),
            checks,
            schemas,
            content_type: "application/json",
            allows_other_sites: false,
            handler,
        }
    }

    /// Admits a request, reads its body, and runs the handler.
    pub(super) async fn respond(
        self: Arc<Self>,
        mut request: Request,
        body: Body,
        connection: &Arc<Connection>,
    ) -> Response {
        // The body of a refused request is read too, because closing a socket with unread data
        // could lose the response. `body::read` then returns the refusal as its error.
        let admission = self.admit(&request).unwrap_or_else(Admission::Refused);
        request.body = match body::read(body, &admission).await {
            Ok(body) => body,
            Err(error) => return error.into_response(),
        };

        let _running = connection.start_request();
        match admission {
            Admission::Public => self.handle(request, None).await.into_response(),
            Admission::Admitted(account) => {
                self.respond_admitted(request, account, connection).await
            }
            Admission::Refused(error) => error.into_response(),
        }
    }

    /// Runs the handler of a request that has an account, on the threads for handlers.
    async fn respond_admitted(
        self: Arc<Self>,
        request: Request,
        account: Account,
        connection: &Arc<Connection>,
    ) -> Response {
        // From here on, the budget limits this request instead of the connection limit.
        let _exemption = connection.exempt();

        let is_stream = self.content_type == stream::CONTENT_TYPE;
        let threads = request.guarded.handlers.clone();
        let handler_account = account.clone();
        let handler = async move { self.handle(request, Some(handler_account)).await };
        let response = threads.run(account.owner(), handler).await;

        // A stream continues after this function has returned, so the connection keeps the
        // exemption and the account until it is closed.
        if is_stream && response.is_ok() {
            connection.start_stream(account);
        }
        response.into_response()
    }

    /// Runs the checks that need no body.
    fn admit(&self, request: &Request) -> Result<Admission, Error> {
        let is_public = matches!(self.handler, Handler::Public(_));
        if !is_public {
            request.logged_in()?;
        }
        if !self.allows_other_sites {
            request.check_origin()?;
        }

        if is_public {
            Ok(Admission::Public)
        } else {
            request.admit().map(Admission::Admitted)
        }
    }

    /// Calls the handler. `account` is `None` for a public route.
    async fn handle(&self, request: Request, account: Option<Account>) -> Result<Response, Error> {
        match &self.handler {
            Handler::Public(handler) => handler(request).await,
            Handler::Admitted(handler) => {
                let account = account.ok_or_else(Error::login_required)?;
                handler(request, account).await
            }
        }
    }
}

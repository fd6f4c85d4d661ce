//! Logins: the user of a request, sessions, and OpenID Connect. The routes that start and end
//! sessions are in `api::login`.

mod backoff;
pub mod oidc;
mod sessions;

use ottla_http::Caller;
use serde::Serialize;

pub use self::backoff::Backoff;
pub use self::oidc::Oidc;
pub use self::sessions::Sessions;
use crate::state::State;

#[derive(Clone, Serialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct User {
    pub principal: String,
    method: LoginMethod,
    /// Id of the session, for the methods that have one.
    #[serde(skip)]
    session: Option<String>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(rename_all = "snake_case")]
enum LoginMethod {
    /// No login, on a cluster without authentication and ACLs.
    Anonymous,
    /// No login, with `ottla.console.principal`.
    Configured,
    Password,
    Oidc,
    Certificate,
}

impl User {
    /// Returns the user of a request. A session takes precedence over a client certificate, and
    /// that over the principal for requests without a login. Returns `None` if a login is required.
    pub fn of(state: &State, caller: &Caller, session: Option<&str>) -> Option<Self> {
        if let Some(user) = session.and_then(|id| resume(state, id)) {
            return Some(user);
        }

        let (principal, method) = match (&caller.certified, &state.settings.principal) {
            (Some(principal), _) => (principal, LoginMethod::Certificate),
            (None, Some(principal)) if state.settings.is_principal_configured => {
                (principal, LoginMethod::Configured)
            }
            (None, Some(principal)) => (principal, LoginMethod::Anonymous),
            (None, None) => return None,
        };

        Some(Self {
            principal: principal.clone(),
            method,
            session: None,
        })
    }

    /// Returns the id of the session, for the methods that have one.
    pub fn session_id(&self) -> Option<&str> {
        self.session.as_deref()
    }

    /// Returns false for the principal that all clients without a login share.
    pub fn is_authenticated(&self) -> bool {
        !matches!(
            self.method,
            LoginMethod::Anonymous | LoginMethod::Configured
        )
    }

    /// Returns false if the user's session has ended.
    pub fn is_current(&self, state: &State) -> bool {
        self.session
            .as_deref()
            .is_none_or(|id| resume(state, id).is_some())
    }
}

/// Returns the user of the session with this id, if the session is still valid.
fn resume(state: &State, id: &str) -> Option<User> {
    state
        .sessions
        .resume(id, &state.node.image.load(), state.monotonic_ms())
}

/// Returns why this user cannot make changes, whatever the ACLs allow.
pub fn read_only_reason(
    state: &State,
    caller: &Caller,
    user: Option<&User>,
) -> Option<&'static str> {
    if state.settings.is_read_only {
        return Some("Changes are switched off by ottla.console.read.only.");
    }

    // A configured principal is shared by all visitors, so it may only read. On a cluster without
    // authentication, changes are allowed from this machine, or if the operator has enabled them.
    let allows_anonymous = caller.is_local || state.settings.allows_anonymous_changes;
    match user.map(|user| user.method) {
        None | Some(LoginMethod::Configured) => Some("Changes need a login."),
        Some(LoginMethod::Anonymous) if !allows_anonymous => Some(
            "Without a login, changes need a console on a loopback address, or \
                 ottla.console.anonymous.changes.enable=true.",
        ),
        Some(_) => None,
    }
}

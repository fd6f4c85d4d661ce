//! Logins: the user of a request, and the routes that start and end sessions.

mod backoff;
mod oidc;
mod sessions;

use axum::http::{HeaderValue, Method, header};
use axum::response::Response;
use ottla_config::{Settings as _, keys};
use ottla_http::{Caller, Owner};
use serde::{Deserialize, Serialize};
use tracing::info;

pub use self::backoff::Backoff;
pub use self::oidc::Oidc;
pub use self::sessions::Sessions;
use crate::error::{Code, Error};
use crate::json;
use crate::router::{NoInput, Request, Route};
use crate::state::State;

const USERNAME_BYTES_MAX: usize = 256;
const NEEDS_TLS: &str = "A login needs TLS. Set ottla.console.tls.listener, or \
                         ottla.console.trusted.proxies for a proxy that ends TLS.";
const NO_METHOD: &str = "No login is configured. Enable PLAIN or SCRAM on a listener that \
                         requires no client certificates, or set ottla.console.login.listeners, \
                         ottla.console.oidc.issuer.url or ottla.console.principal.";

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
    /// Returns the user of a request: that of its session, of its certificate, or of requests
    /// without a login.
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

    /// Returns false if all clients without a login have this principal.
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
    match user.map(|user| user.method) {
        _ if state.settings.is_read_only => {
            Some("Changes are switched off by ottla.console.read.only.")
        }
        None | Some(LoginMethod::Configured) => Some("Changes need a login."),
        Some(LoginMethod::Anonymous)
            if !caller.is_local && !state.settings.allows_anonymous_changes =>
        {
            Some(
                "Without a login, changes need a console on a loopback address, or \
                 ottla.console.anonymous.changes.enable=true.",
            )
        }
        Some(_) => None,
    }
}

pub fn routes() -> Vec<Route> {
    vec![
        Route::public::<NoInput, SessionView, _>(
            Method::GET,
            "session",
            "Describe the user and this node",
            session,
        ),
        Route::public::<NoInput, SessionView, _>(
            Method::POST,
            "session/keep-alive",
            "Restart the idle time of the session",
            keep_alive,
        ),
        Route::public::<Password, SessionView, _>(
            Method::POST,
            "login",
            "Log in with a password",
            log_in,
        ),
        Route::public::<NoInput, SessionView, _>(
            Method::POST,
            "logout",
            "End the session",
            log_out,
        ),
        Route::public::<oidc::Start, oidc::Started, _>(
            Method::POST,
            "login/oidc",
            "Start an OpenID Connect login",
            oidc::start,
        ),
        Route::public::<oidc::Callback, (), _>(
            Method::GET,
            oidc::CALLBACK_PATH,
            "Finish an OpenID Connect login",
            oidc::finish,
        )
        .allow_other_sites(),
    ]
}

#[derive(Serialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
struct SessionView<'a> {
    user: Option<&'a User>,
    csrf_token: String,
    login: LoginView,
    read_only_reason: Option<&'static str>,
    features: Features<'a>,
    node: NodeView<'a>,
    now_ms: i64,
}

#[derive(Serialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
struct LoginView {
    password: bool,
    oidc: bool,
    unavailable_reason: Option<&'static str>,
}

#[derive(Serialize)]
#[cfg_attr(
    test,
    derive(schemars::JsonSchema),
    schemars(rename = "ConsoleFeatures")
)]
struct Features<'a> {
    records: bool,
    export: bool,
    schema_registry: bool,
    connect: Vec<&'a String>,
}

#[derive(Serialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
struct NodeView<'a> {
    id: i32,
    version: &'static str,
    is_broker: bool,
    is_controller: bool,
    cluster_id: Option<&'a str>,
    /// `ottla.console.cluster.name`. The login page shows it too.
    cluster_name: Option<String>,
    /// `ottla.console.cluster.color`.
    cluster_color: String,
}

impl LoginView {
    fn of(state: &State, caller: &Caller) -> Self {
        let password = state
            .node
            .logins
            .accepts_passwords(&state.settings.login_listeners);
        let (oidc, is_private) = (state.oidc.is_some(), caller.is_private());
        Self {
            password: password && is_private,
            oidc: oidc && is_private,
            unavailable_reason: if password || oidc {
                (!is_private).then_some(NEEDS_TLS)
            } else {
                Some(NO_METHOD)
            },
        }
    }

    /// Returns the error for a login method that is not offered.
    fn refusal(&self) -> Error {
        let why = self
            .unavailable_reason
            .unwrap_or("This login method is not configured.");
        Error::new(Code::Disabled, why)
    }
}

fn describe(request: &Request, user: Option<&User>) -> Response {
    let (state, caller) = (&*request.state, &request.caller);
    let (node, settings) = (&state.node, &state.settings);
    json::response(&SessionView {
        user,
        csrf_token: state.sessions.csrf_token(user),
        login: LoginView::of(state, caller),
        read_only_reason: read_only_reason(state, caller, user),
        features: Features {
            records: settings.shows_records,
            export: settings.allows_export,
            schema_registry: settings.schema_registry.is_some(),
            connect: settings.connect.keys().filter(|_| user.is_some()).collect(),
        },
        node: NodeView {
            id: node.config.node_id,
            version: env!("CARGO_PKG_VERSION"),
            is_broker: node.config.is_broker,
            is_controller: node.config.is_controller,
            cluster_id: user.map(|_| node.cluster_id.as_str()),
            cluster_name: node.config.get(keys::OTTLA_CONSOLE_CLUSTER_NAME),
            cluster_color: node.config.get(keys::OTTLA_CONSOLE_CLUSTER_COLOR),
        },
        now_ms: node.clock.now_ms(),
    })
}

async fn session(request: Request) -> Result<Response, Error> {
    Ok(describe(&request, request.user.as_ref()))
}

async fn keep_alive(request: Request) -> Result<Response, Error> {
    if let Some(id) = session_id(&request) {
        request
            .state
            .sessions
            .keep_alive(id, request.state.monotonic_ms());
    }
    session(request).await
}

#[derive(Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
struct Password {
    username: String,
    password: String,
}

async fn log_in(request: Request) -> Result<Response, Error> {
    let (state, address) = (&request.state, request.caller.address);
    let offered = LoginView::of(state, &request.caller);
    if !offered.password {
        return Err(offered.refusal());
    }
    let Password { username, password } = request.json()?;
    if username.len() > USERNAME_BYTES_MAX {
        return Err(Error::invalid("The user name is too long."));
    }
    let network = request.caller.network();
    let attempt = state
        .backoff
        .start_attempt(&username, network, state.monotonic_ms());
    attempt.map_err(|delay_s| Error::too_many_requests("failed logins", delay_s))?;
    let check = {
        let (state, username) = (state.clone(), username.clone());
        move || {
            let (listeners, image) = (
                &state.settings.login_listeners,
                state.node.image.load_full(),
            );
            state
                .node
                .logins
                .check_password(listeners, &image, &username, &password)
        }
    };
    let matched = state
        .login_permits
        .acquire(&Owner::Network(network))
        .await
        .run(check)
        .await;
    let Some(credential) = matched.ok_or_else(Error::internal)? else {
        info!(user = ?username, %address, "console login failed: wrong user name or password");
        return Err(Error::new(
            Code::LoginFailed,
            "Wrong user name or password.",
        ));
    };
    state.backoff.record_success(&username, network);
    end_session(&request);
    let principal = format!("User:{username}");
    info!(?principal, %address, "user logged in to the console with a password");
    let user = state
        .sessions
        .start(principal, Some(credential), state.monotonic_ms())?;
    let mut response = describe(&request, Some(&user));
    set_session_cookie(&mut response, &request, Some(&user), "");
    Ok(response)
}

async fn log_out(request: Request) -> Result<Response, Error> {
    end_session(&request);
    let guest = User::of(&request.state, &request.caller, None);
    let mut response = describe(&request, guest.as_ref());
    set_session_cookie(&mut response, &request, None, "");
    Ok(response)
}

fn session_id(request: &Request) -> Option<&str> {
    request.user.as_ref()?.session.as_deref()
}

fn end_session(request: &Request) {
    if let Some(id) = session_id(request) {
        request.state.sessions.end(id);
    }
}

/// Sets the session cookie, or deletes it if there is no user. `path` is empty or the attribute
/// `; Path=...`. Without it, the browser limits the cookie to the directory of the request, which
/// includes the unknown prefix of a proxy.
fn set_session_cookie(response: &mut Response, request: &Request, user: Option<&User>, path: &str) {
    let name = request.state.sessions.cookie_name();
    let cookie = match user.and_then(|user| user.session.as_deref()) {
        Some(id) => format!("{name}={id}; SameSite=Strict{path}"),
        None => format!("{name}=; Max-Age=0; SameSite=Strict{path}"),
    };
    set_cookie(response, &request.caller, &cookie);
}

fn set_cookie(response: &mut Response, caller: &Caller, cookie: &str) {
    let secure = if caller.is_https { "; Secure" } else { "" };
    if let Ok(value) = HeaderValue::try_from(format!("{cookie}; HttpOnly{secure}")) {
        response.headers_mut().append(header::SET_COOKIE, value);
    }
}

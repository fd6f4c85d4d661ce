//! The routes that start and end sessions. They need no login.
//!
//! All handlers in this file respond with the same description of the session, from which the page
//! learns its user, its CSRF token and the available login methods. `oidc` has the two handlers of
//! an OpenID Connect login.

mod oidc;

use axum::http::{HeaderValue, Method, header};
use axum::response::Response;
use ottla_api::sasl::password::MatchedCredential;
use ottla_config::{Settings as _, keys};
use ottla_http::{Caller, Owner};
use serde::{Deserialize, Serialize};
use tracing::info;

use crate::error::{Code, Error};
use crate::json;
use crate::login::oidc::{CALLBACK_PATH, Callback};
use crate::login::{User, read_only_reason};
use crate::router::{NoInput, Request, Route};
use crate::state::State;

const USERNAME_BYTES_MAX: usize = 256;
const NEEDS_TLS: &str = "A login needs TLS. Set ottla.console.tls.listener, or \
                         ottla.console.trusted.proxies for a proxy that ends TLS.";
const NO_METHOD: &str = "No login is configured. Enable PLAIN or SCRAM on a listener that \
                         requires no client certificates, or set ottla.console.login.listeners, \
                         ottla.console.oidc.issuer.url or ottla.console.principal.";

/// The `path_attribute` of a cookie without a `Path`. The browser limits such a cookie to the
/// directory of the request. That directory includes the prefix of a proxy, which this node may
/// not know.
const DEFAULT_PATH: &str = "";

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
        Route::public::<Callback, (), _>(
            Method::GET,
            CALLBACK_PATH,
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
    /// Returns the login methods that this caller can use. A method must be configured, and the
    /// connection must be private (HTTPS or local), so that other machines cannot read passwords
    /// and cookies.
    fn of(state: &State, caller: &Caller) -> Self {
        let listeners = &state.settings.login_listeners;
        let has_passwords = state.node.logins.accepts_passwords(listeners);
        let has_oidc = state.oidc.is_some();
        let is_private = caller.is_private();

        let unavailable_reason = if !has_passwords && !has_oidc {
            Some(NO_METHOD)
        } else if !is_private {
            Some(NEEDS_TLS)
        } else {
            None
        };

        Self {
            password: has_passwords && is_private,
            oidc: has_oidc && is_private,
            unavailable_reason,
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

/// Describes the session of `user`, which differs from `request.user` after a login or a logout.
/// Without a user, the response reveals neither the cluster id nor the Connect clusters.
fn describe(request: &Request, user: Option<&User>) -> Response {
    let state = &*request.state;
    let caller = &request.caller;
    let node = &state.node;
    let settings = &state.settings;

    let connect_clusters = match user {
        Some(_) => settings.connect.keys().collect(),
        None => Vec::new(),
    };

    json::response(&SessionView {
        user,
        csrf_token: state.sessions.csrf_token(user),
        login: LoginView::of(state, caller),
        read_only_reason: read_only_reason(state, caller, user),
        features: Features {
            records: settings.shows_records,
            export: settings.allows_export,
            schema_registry: settings.schema_registry.is_some(),
            connect: connect_clusters,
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

/// Checks a password, and replaces the session of the request by a new one.
async fn log_in(request: Request) -> Result<Response, Error> {
    let state = &request.state;
    let address = request.caller.address;
    let network = request.caller.network();

    let offered = LoginView::of(state, &request.caller);
    if !offered.password {
        return Err(offered.refusal());
    }

    let Password { username, password } = request.json()?;
    if username.len() > USERNAME_BYTES_MAX {
        return Err(Error::invalid("The user name is too long."));
    }

    // The attempt counts as a failure until `record_success` takes it back.
    state
        .backoff
        .start_attempt(&username, network, state.monotonic_ms())
        .map_err(|delay_s| Error::too_many_requests("failed logins", delay_s))?;

    let Some(credential) = check_password(&request, username.clone(), password).await? else {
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
    set_session_cookie(&mut response, &request, Some(&user), DEFAULT_PATH);
    Ok(response)
}

/// Returns the credential that the password matches, or `None` if the name or the password is
/// wrong. Hashing a password is slow, so the check runs on one of the threads for logins.
async fn check_password(
    request: &Request,
    username: String,
    password: String,
) -> Result<Option<MatchedCredential>, Error> {
    let state = request.state.clone();
    let check = move || {
        let listeners = &state.settings.login_listeners;
        let image = state.node.image.load_full();
        state
            .node
            .logins
            .check_password(listeners, &image, &username, &password)
    };

    let owner = Owner::Network(request.caller.network());
    let permit = request.state.login_permits.acquire(&owner).await;
    permit.run(check).await.ok_or_else(Error::internal)
}

async fn log_out(request: Request) -> Result<Response, Error> {
    end_session(&request);

    // Without a session, the caller can still have a principal: from its client certificate, or
    // because the console needs no login.
    let user_without_session = User::of(&request.state, &request.caller, None);

    let mut response = describe(&request, user_without_session.as_ref());
    set_session_cookie(&mut response, &request, None, DEFAULT_PATH);
    Ok(response)
}

fn session_id(request: &Request) -> Option<&str> {
    request.user.as_ref()?.session_id()
}

fn end_session(request: &Request) {
    if let Some(id) = session_id(request) {
        request.state.sessions.end(id);
    }
}

/// Sets the session cookie, or deletes it if there is no user. `path_attribute` is `; Path=...` or
/// `DEFAULT_PATH`.
fn set_session_cookie(
    response: &mut Response,
    request: &Request,
    user: Option<&User>,
    path_attribute: &str,
) {
    let name = request.state.sessions.cookie_name();
    let cookie = match user.and_then(User::session_id) {
        Some(id) => format!("{name}={id}; SameSite=Strict{path_attribute}"),
        None => format!("{name}=; Max-Age=0; SameSite=Strict{path_attribute}"),
    };
    set_cookie(response, &request.caller, &cookie);
}

/// Adds a cookie that scripts cannot read. If the caller uses HTTPS, the browser returns the cookie
/// only over HTTPS.
fn set_cookie(response: &mut Response, caller: &Caller, cookie: &str) {
    let secure = if caller.is_https { "; Secure" } else { "" };
    if let Ok(value) = HeaderValue::try_from(format!("{cookie}; HttpOnly{secure}")) {
        response.headers_mut().append(header::SET_COOKIE, value);
    }
}

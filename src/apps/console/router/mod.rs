//! Routing, and the checks that precede every handler.
//!
//! ```text
//! host name -> path -> Request (user, CSRF token) -> budget -> body -> typed input -> Access of the route -> Call -> handler
//! ```
//!
//! A handler reaches brokers only through its [`Call`]. Only this module creates one, from the [`Access`] of the [`Route`].

mod access;
mod body;
mod call;
mod change;
mod described_groups;
mod names;
#[cfg(test)]
mod openapi;
mod quota;
mod request;
mod route;
mod schema;
mod stream;
mod transport;

use std::path::PathBuf;
use std::sync::Arc;

use axum::body::Body;
use axum::extract::Query;
use axum::http::{self, HeaderMap, HeaderValue, Method, StatusCode, Uri, header};
use axum::response::{IntoResponse, Response};
use axum::routing::{MethodFilter, get, on};
use axum::{Extension, Router};
use ottla_config::ConsoleSettings;
use tower_service::Service;

pub use self::access::Access;
pub use self::call::{Call, Omission};
pub use self::change::{Change, Difference, Preview, command, curl, quote};
pub use self::request::{NoInput, Request};
pub use self::route::Route;
pub use self::stream::{Encode, Item, ItemStream, Items};
use self::transport::Brokers;
pub use self::transport::CLIENT_ID;
use crate::allowed_hosts::HostNames;
use crate::budget::Owner;
use crate::caller::{Caller, Socket};
use crate::connections::Connection;
use crate::error::{Code, Error};
use crate::scan_threads::ScanThreads;
use crate::state::State;
use crate::{Sources, api, metrics, web_files};

/// The page loads only its own files and sends data only to this node, even if a record or a name contains HTML.
const CONTENT_SECURITY_POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; connect-src 'self'; \
    img-src 'self' data:; font-src 'self'; base-uri 'none'; form-action 'none'; frame-ancestors 'none'; \
    require-trusted-types-for 'script'; trusted-types 'none'";

const HANDLER_THREADS_MAX: usize = 4;

/// Kind of the listener on which a request has arrived.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Scope {
    /// `ottla.console.listeners`
    Console,
    /// `ottla.metrics.listeners`: only `/metrics`, under any host name, because service discovery chooses the name.
    Metrics,
}

/// Everything that the console serves.
pub struct Routes {
    pub state: Arc<State>,
    hosts: HostNames,
    console: Router,
    metrics: Router,
}

/// The origin of a request.
#[derive(Clone)]
struct Client {
    caller: Caller,
    connection: Arc<Connection>,
}

/// Resources that only the router may use.
struct Guarded {
    brokers: Arc<Brokers>,
    /// Handlers parse, merge and sort data of the whole cluster, which must not delay the requests of Kafka clients.
    handlers: ScanThreads,
}

impl Routes {
    /// Returns `None` if the operating system provides no random numbers.
    pub fn new(settings: &ConsoleSettings, sources: Sources) -> Option<Self> {
        let state = Arc::new(State::new(sources.node.clone(), settings)?);
        let guarded = Arc::new(Guarded {
            brokers: Arc::new(Brokers::new(&sources)),
            handlers: ScanThreads::with_count(HANDLER_THREADS_MAX),
        });
        let scraper = Arc::new(metrics::Scraper::new(sources, settings.metrics_allowlist.clone()));
        let scrape =
            move |Extension(client): Extension<Client>, Query(options)| scrape(scraper, client, options);
        let metrics: Router = Router::new().route("/metrics", get(scrape));
        // The metrics name all topics and groups, and are not filtered by ACLs.
        let mut console = if settings.principal.is_some() && !settings.is_principal_configured {
            metrics.clone()
        } else {
            Router::new().route("/metrics", get(no_metrics))
        };
        for route in api::routes() {
            console = add(console, route, state.clone(), guarded.clone());
        }
        let directory = std::env::var_os(web_files::DIRECTORY_VARIABLE).map(PathBuf::from);
        let console = console
            .method_not_allowed_fallback(wrong_method)
            .fallback(move |uri: Uri, headers: HeaderMap| file(directory, uri, headers));
        Some(Self {
            hosts: HostNames::of(&state.node.config, settings),
            state,
            console,
            metrics: metrics.fallback(only_metrics),
        })
    }

    pub async fn respond(
        &self,
        mut request: http::Request<Body>,
        scope: Scope,
        socket: &Socket,
        connection: &Arc<Connection>,
    ) -> Response {
        let caller = Caller::of(socket, request.headers(), &self.state.settings.trusted_proxies);
        connection.record_request(caller.network());
        let is_from_outside = !socket.local.ip().to_canonical().is_loopback();
        let mut router = match scope {
            Scope::Metrics => self.metrics.clone(),
            Scope::Console if self.hosts.allow(&caller.host, is_from_outside) => self.console.clone(),
            Scope::Console => {
                let why = "Unknown host name. Use the IP address of this node, or add the name to ottla.console.allowed.hosts.\n";
                return with_policies((StatusCode::MISDIRECTED_REQUEST, why).into_response());
            }
        };
        let connection = connection.clone();
        request.extensions_mut().insert(Client { caller, connection });
        let Ok(response) = router.call(request).await;
        with_policies(response)
    }
}

fn add(router: Router, route: Route, state: Arc<State>, guarded: Arc<Guarded>) -> Router {
    let filter = if route.method == Method::POST {
        MethodFilter::POST
    } else {
        MethodFilter::GET
    };
    let path = format!("/api/v1/{}", route.path);
    let route = Arc::new(route);
    let handler = move |Extension(client): Extension<Client>, parts: http::request::Parts, body: Body| async move {
        let request = Request::new(state, guarded, client.caller, parts);
        route.respond(request, body, &client.connection).await
    };
    router.route(&path, on(filter, handler))
}

async fn scrape(scraper: Arc<metrics::Scraper>, client: Client, options: metrics::Options) -> Response {
    let (network, _running) = (client.caller.network(), client.connection.start_request());
    match scraper.scrape(&Owner::Network(network), options).await {
        Some(page) => {
            let page = client.connection.hold_page(network, page).await;
            let content_type = "text/plain; version=0.0.4; charset=utf-8";
            ([(header::CONTENT_TYPE, content_type)], page).into_response()
        }
        None => {
            let why = "Failed to collect metrics. See the log.\n";
            (StatusCode::INTERNAL_SERVER_ERROR, why).into_response()
        }
    }
}

async fn file(directory: Option<PathBuf>, uri: Uri, headers: HeaderMap) -> Result<Response, Error> {
    let found = web_files::respond(directory.as_deref(), uri.path(), &headers).await;
    found.ok_or_else(|| Error::new(Code::NotFound, "The console has nothing at this path."))
}

async fn wrong_method() -> (StatusCode, Error) {
    let error = Error::invalid("This path does not support the method.");
    (StatusCode::METHOD_NOT_ALLOWED, error)
}

async fn no_metrics() -> (StatusCode, &'static str) {
    let why =
        "On a secured cluster, this port serves no metrics. Set ottla.metrics.listeners and use that port.\n";
    (StatusCode::FORBIDDEN, why)
}

async fn only_metrics() -> (StatusCode, &'static str) {
    (
        StatusCode::NOT_FOUND,
        "Not found. This port serves only /metrics.\n",
    )
}

fn with_policies(mut response: Response) -> Response {
    for (name, value) in [
        ("cache-control", "no-store"),
        ("content-security-policy", CONTENT_SECURITY_POLICY),
        ("cross-origin-resource-policy", "same-origin"),
        // With `no-referrer`, browsers can send `Origin: null`.
        ("referrer-policy", "same-origin"),
        ("x-content-type-options", "nosniff"),
    ] {
        let headers = response.headers_mut();
        if !headers.contains_key(name) {
            headers.insert(name, HeaderValue::from_static(value));
        }
    }
    response
}

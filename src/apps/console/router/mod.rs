//! Routing, and the checks that precede every handler.
//!
//! ```text
//! host name -> path -> Request (user, CSRF token) -> budget -> body
//!           -> typed input -> Access of the route -> Call -> handler
//! ```
//!
//! A handler reaches brokers only through its [`Call`]. Only this module creates one, from the
//! [`Access`] of the [`Route`]. The router knows no particular route: `server` passes it the table
//! of `api`.
//!
//! The *budget* is the console's memory limit. The `Access` of a route declares the ACLs that it
//! needs. A `Call` is a request that has passed the permission checks of its route.

mod access;
mod api_key;
mod body;
mod call;
mod change;
mod described_groups;
mod names;
#[cfg(test)]
pub mod openapi;
mod quota;
mod request;
mod route;
mod schema;
mod stream;
mod transport;

use std::path::PathBuf;
use std::sync::Arc;

use axum::body::Body;
use axum::http::{self, HeaderMap, Method, StatusCode, Uri};
use axum::middleware::{Next, from_fn};
use axum::response::{IntoResponse, Response};
use axum::routing::{MethodFilter, get, on};
use axum::{Extension, Router};
use ottla_config::ConsoleSettings;
use ottla_http::Client;

pub use self::access::Access;
pub use self::call::{Call, Omission};
pub use self::change::{Change, Preview, command, curl, quote};
pub use self::request::{NoInput, Request};
pub use self::route::Route;
pub use self::stream::{Encode, Items};
use self::transport::Brokers;
pub use self::transport::CLIENT_ID;
use crate::allowed_hosts::HostNames;
pub use crate::audit::Difference;
use crate::error::{Code, Error};
use crate::scan_threads::ScanThreads;
pub use crate::scan_threads::{Item, ItemStream};
use crate::state::State;
use crate::{Sources, web_files};

const HANDLER_THREADS_MAX: usize = 4;

/// Resources that only the router may use.
struct Guarded {
    brokers: Arc<Brokers>,
    /// Handlers parse, merge and sort data of the whole cluster, which must not delay the requests
    /// of Kafka clients.
    handlers: ScanThreads,
}

/// Returns everything that the console serves, or `None` if the operating system provides no random
/// numbers.
pub fn build(settings: &ConsoleSettings, sources: &Sources, routes: Vec<Route>) -> Option<Router> {
    let state = Arc::new(State::new(sources.node.clone(), settings)?);
    let guarded = Arc::new(Guarded {
        brokers: Arc::new(Brokers::new(sources)),
        handlers: ScanThreads::with_count(HANDLER_THREADS_MAX),
    });

    // The metrics name all topics and groups, and are not filtered by ACLs. They are therefore
    // served only on a cluster without authentication and ACLs. Only there do visitors have a
    // principal (the anonymous one) that the operator has not configured.
    let is_unsecured = settings.principal.is_some() && !settings.is_principal_configured;
    let mut console = if is_unsecured {
        sources.metrics.clone()
    } else {
        Router::new().route("/metrics", get(no_metrics))
    };
    for route in routes {
        console = add_route(console, route, state.clone(), guarded.clone());
    }

    let directory = std::env::var_os(web_files::DIRECTORY_VARIABLE).map(PathBuf::from);
    let hosts = Arc::new(HostNames::of(&state.node.config, settings));
    let host_check = from_fn(
        move |Extension(client): Extension<Client>, request: http::Request<Body>, next: Next| {
            check_host(hosts.clone(), client, request, next)
        },
    );

    let console = console
        .method_not_allowed_fallback(wrong_method)
        .fallback(move |uri: Uri, headers: HeaderMap| serve_file(directory, uri, headers))
        .layer(host_check);
    Some(console)
}

/// Refuses a request for an unknown host name, which prevents DNS rebinding.
async fn check_host(
    hosts: Arc<HostNames>,
    client: Client,
    request: http::Request<Body>,
    next: Next,
) -> Response {
    let is_from_outside = !client.local.ip().to_canonical().is_loopback();
    if !hosts.allow(&client.caller.host, is_from_outside) {
        let why = "Unknown host name. Use the IP address of this node, or add the name to \
                   ottla.console.allowed.hosts.\n";
        return (StatusCode::MISDIRECTED_REQUEST, why).into_response();
    }

    next.run(request).await
}

fn add_route(router: Router, route: Route, state: Arc<State>, guarded: Arc<Guarded>) -> Router {
    let filter = if route.method == Method::POST {
        MethodFilter::POST
    } else {
        MethodFilter::GET
    };
    let path = format!("/api/v1/{}", route.path);
    let route = Arc::new(route);

    let handler = move |Extension(client): Extension<Client>,
                        parts: http::request::Parts,
                        body: Body| async move {
        let request = Request::new(state, guarded, client.caller, parts);
        route.respond(request, body, &client.connection).await
    };
    router.route(&path, on(filter, handler))
}

/// Serves the files of the front end, at all paths that have no route.
async fn serve_file(
    directory: Option<PathBuf>,
    uri: Uri,
    headers: HeaderMap,
) -> Result<Response, Error> {
    let response = web_files::respond(directory.as_deref(), uri.path(), &headers).await;
    response.ok_or_else(|| Error::new(Code::NotFound, "The console has nothing at this path."))
}

async fn wrong_method() -> (StatusCode, Error) {
    let error = Error::invalid("This path does not support the method.");
    (StatusCode::METHOD_NOT_ALLOWED, error)
}

async fn no_metrics() -> (StatusCode, &'static str) {
    let why = "On a secured cluster, this port serves no metrics. Set ottla.metrics.listeners and \
               use that port.\n";
    (StatusCode::FORBIDDEN, why)
}

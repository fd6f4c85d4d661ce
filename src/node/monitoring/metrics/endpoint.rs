//! The path `/metrics` and its listeners.
//!
//! With `ottla.metrics.exporter.file`, the listeners replace Prometheus' JMX exporter, the Java
//! agent that serves the metrics of Apache Kafka. They then also answer on its paths, so that
//! existing scrape jobs and health checks continue to work.

use std::sync::Arc;

use axum::extract::Query;
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use axum::{Extension, Router};
use ottla_config::{ConsoleSettings, Settings as _, keys};
use ottla_http::{Client, Owner, Site, listen};
use tokio::task::JoinSet;

use super::{Options, Scraper, Sources};

/// The running metrics endpoint.
pub struct Endpoint {
    router: Router,
    /// Dropping the set aborts the tasks.
    tasks: JoinSet<()>,
}

impl Endpoint {
    /// Serves `ottla.metrics.listeners` under any host name, because service discovery chooses the
    /// name. An address that is not available is logged and does not prevent the start.
    pub async fn open(settings: &ConsoleSettings, sources: Sources) -> Self {
        let rule_file = sources.node.config.get(keys::OTTLA_METRICS_EXPORTER_FILE);
        let scraper = Arc::new(Scraper::new(sources, settings.metrics_allowlist.clone()));

        let route_scraper = scraper.clone();
        let scrape_route = get(
            move |Extension(client): Extension<Client>, Query(options)| {
                scrape(route_scraper, client, options)
            },
        );
        let router = Router::new().route("/metrics", scrape_route.clone());

        let listener_router = if rule_file.is_empty() {
            router.clone().fallback((
                StatusCode::NOT_FOUND,
                "Not found. This port serves only /metrics.\n",
            ))
        } else {
            tracing::info!(
                file = rule_file,
                "serving metrics with the rules of the JMX exporter"
            );
            // Load the file now, so that an error in it is logged at startup and not at the first
            // scrape.
            ottla_tasks::spawn_blocking(move || scraper.load_rules());

            // Serve the metrics on every other path: version 0 of the exporter does the same, and
            // in version 1 the path is configurable.
            Router::new()
                .route("/-/healthy", get("OK\n"))
                .fallback(scrape_route)
        };

        let site = Site {
            router: listener_router,
            trusted_proxies: settings.trusted_proxies.as_slice().into(),
            tls: None,
        };
        let mut tasks = JoinSet::new();
        let (_, failures) = listen(&settings.metrics_listeners, &site, &mut tasks).await;
        for (listener, error) in failures {
            tracing::warn!(
                %listener,
                %error,
                "cannot listen on an address of ottla.metrics.listeners"
            );
        }

        Self { router, tasks }
    }

    /// Returns a router with the path `/metrics`, for another site. Both share the limit of
    /// concurrent scrapes.
    pub fn router(&self) -> Router {
        self.router.clone()
    }

    /// Stops immediately, without waiting for responses in progress.
    pub async fn close(mut self) {
        self.tasks.shutdown().await;
    }
}

/// Handles a request for the metrics.
async fn scrape(scraper: Arc<Scraper>, client: Client, options: Options) -> Response {
    // Scrapes have no login, so the limits on clients apply per IPv4 address or IPv6 network.
    let network = client.caller.network();
    let _running = client.connection.start_request();

    let Some(page) = scraper.scrape(&Owner::Network(network), options).await else {
        let message = "Failed to collect metrics. See the log.\n";
        return (StatusCode::INTERNAL_SERVER_ERROR, message).into_response();
    };

    // 0.0.4 is the version of Prometheus' text format.
    let headers = [("content-type", "text/plain; version=0.0.4; charset=utf-8")];
    // The scrape counts as running until the body is sent. A large page first waits for a free
    // slot, which limits the memory of unsent pages.
    let body = client.connection.hold_page(network, page).await;
    (headers, body).into_response()
}

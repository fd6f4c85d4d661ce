//! The path `/metrics` and its listeners.

use std::sync::Arc;

use axum::extract::Query;
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use axum::{Extension, Router};
use ottla_config::ConsoleSettings;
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
    /// Serves `ottla.metrics.listeners` under any host name, because service discovery chooses the name. An address that is not
    /// available is logged and does not prevent the start.
    pub async fn open(settings: &ConsoleSettings, sources: Sources) -> Self {
        let scraper = Arc::new(Scraper::new(sources, settings.metrics_allowlist.clone()));
        let scrape =
            move |Extension(client): Extension<Client>, Query(options)| scrape(scraper, client, options);
        let (router, mut tasks) = (Router::new().route("/metrics", get(scrape)), JoinSet::new());
        let not_found = (
            StatusCode::NOT_FOUND,
            "Not found. This port serves only /metrics.\n",
        );
        let site = Site {
            router: router.clone().fallback(not_found),
            trusted_proxies: settings.trusted_proxies.as_slice().into(),
            tls: None,
        };
        let (_, failures) = listen(&settings.metrics_listeners, &site, &mut tasks).await;
        for (listener, error) in failures {
            tracing::warn!(%listener, %error, "cannot listen on an address of ottla.metrics.listeners");
        }
        Self { router, tasks }
    }

    /// Returns a router with the path `/metrics`, for another site. Both share the limit of concurrent scrapes.
    pub fn router(&self) -> Router {
        self.router.clone()
    }

    /// Stops immediately, without waiting for responses in progress.
    pub async fn close(mut self) {
        self.tasks.shutdown().await;
    }
}

async fn scrape(scraper: Arc<Scraper>, client: Client, options: Options) -> Response {
    let (network, _running) = (client.caller.network(), client.connection.start_request());
    match scraper.scrape(&Owner::Network(network), options).await {
        Some(page) => {
            let headers = [("content-type", "text/plain; version=0.0.4; charset=utf-8")];
            (headers, client.connection.hold_page(network, page).await).into_response()
        }
        None => {
            let why = "Failed to collect metrics. See the log.\n";
            (StatusCode::INTERNAL_SERVER_ERROR, why).into_response()
        }
    }
}

//! Connects the metrics endpoint and the web console to the components of the node that supply
//! their data.
//!
//! This crate does not depend on the console, so that programs with an embedded broker need not
//! compile it. The caller passes it in
//! [`Environment::open_console`](crate::Environment::open_console).

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use ottla_api::Node;
use ottla_config::{ConsoleSettings, SettingError};
use ottla_monitoring::metrics;
use ottla_peers::PeerSettings;
use ottla_wire::service::Service;
use tokio::task::JoinSet;

use super::broker_role::BrokerRole;
use super::{Broker, problem_monitor};

/// Starts the web console of a node.
pub type OpenConsole = fn(ConsoleSettings, ConsoleSources) -> BoxFuture<'static, Box<dyn Console>>;

/// A running web console.
pub trait Console: Send + Sync {
    /// Returns the addresses on which the console listens.
    fn addresses(&self) -> &[SocketAddr];

    /// Stops the console. The node calls this after it has closed its client connections.
    fn close(self: Box<Self>) -> BoxFuture<'static, ()>;
}

/// The parts of a node that its console uses.
pub struct ConsoleSources {
    pub node: Arc<Node>,
    /// Handles Kafka requests to this node.
    pub service: Arc<dyn Service>,
    /// Settings for connections to other brokers, or the reason why this node has none.
    pub brokers: Result<PeerSettings, SettingError>,
    /// Time since the controller last accepted a heartbeat, or `None` if this node is not a broker.
    pub heartbeat_age: Arc<dyn Fn() -> Option<Duration> + Send + Sync>,
    /// Serves `/metrics`.
    pub metrics: axum::Router,
}

/// The running HTTP servers of a node.
pub(super) struct HttpSites {
    metrics: metrics::Endpoint,
    /// The task that finds the problems for the metrics. Dropping the set aborts it.
    monitor: JoinSet<()>,
    /// `None` if the environment of the node has no console.
    console: Option<Box<dyn Console>>,
}

impl HttpSites {
    pub fn console_addresses(&self) -> &[SocketAddr] {
        match &self.console {
            Some(console) => console.addresses(),
            None => &[],
        }
    }

    pub async fn close(mut self) {
        if let Some(console) = self.console {
            console.close().await;
        }
        self.metrics.close().await;
        self.monitor.shutdown().await;
    }
}

/// Starts the metrics endpoint and the console. Returns `None` if neither has a listener.
pub(super) async fn open(broker: &Broker) -> Option<HttpSites> {
    let settings = ConsoleSettings::of(&broker.node.config);
    if settings.listeners.is_empty() && settings.metrics_listeners.is_empty() {
        return None;
    }

    let role = broker.broker_role.as_ref();
    let cleaner = role.and_then(BrokerRole::cleaner_stats);
    let lifecycle = role.map(|role| Arc::downgrade(&role.lifecycle));

    let problems = Arc::new(metrics::Problems::default());
    let mut monitor = JoinSet::new();
    let node = Arc::downgrade(&broker.node);
    monitor.spawn(problem_monitor::run(
        node,
        broker.brokers.clone(),
        problems.clone(),
    ));

    let sources = metrics::Sources {
        node: broker.node.clone(),
        problems,
        connections: broker.server.admission(),
        cleaner: cleaner.map(|stats| Box::new(stats) as Box<_>),
    };
    let metrics = metrics::Endpoint::open(&settings, sources).await;

    let heartbeat_age = move || {
        let lifecycle = lifecycle.as_ref()?.upgrade()?;
        Some(lifecycle.heartbeat_age())
    };
    let sources = ConsoleSources {
        node: broker.node.clone(),
        service: broker.service.clone(),
        brokers: broker.brokers.clone(),
        heartbeat_age: Arc::new(heartbeat_age),
        metrics: metrics.router(),
    };
    let console = match broker.open_console {
        Some(open_console) => Some(open_console(settings, sources).await),
        None => None,
    };

    Some(HttpSites {
        metrics,
        monitor,
        console,
    })
}

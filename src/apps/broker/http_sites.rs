//! Connects the metrics endpoint and the web console to the components of the node that supply
//! their data.

use std::sync::Arc;

use ottla_config::ConsoleSettings;
use ottla_console::Console;
use ottla_monitoring::metrics;

use super::Broker;
use super::broker_role::BrokerRole;

pub(super) struct HttpSites {
    pub metrics: metrics::Endpoint,
    pub console: Console,
}

/// Returns `None` if neither site has a listener.
pub(super) async fn open(broker: &Broker) -> Option<HttpSites> {
    let settings = ConsoleSettings::of(&broker.node.config);
    if settings.listeners.is_empty() && settings.metrics_listeners.is_empty() {
        return None;
    }

    let cleaner = broker
        .broker_role
        .as_ref()
        .and_then(BrokerRole::cleaner_stats);
    let lifecycle = broker
        .broker_role
        .as_ref()
        .map(|role| Arc::downgrade(&role.lifecycle));
    let sources = metrics::Sources {
        node: broker.node.clone(),
        connections: broker.server.admission(),
        cleaner: cleaner.map(|stats| Box::new(stats) as Box<_>),
    };
    let metrics = metrics::Endpoint::open(&settings, sources).await;
    let sources = ottla_console::Sources {
        node: broker.node.clone(),
        service: broker.service.clone(),
        brokers: broker.brokers.clone(),
        heartbeat_age: Arc::new(move || Some(lifecycle.as_ref()?.upgrade()?.heartbeat_age())),
        metrics: metrics.router(),
    };
    let console = Console::open(&settings, sources).await;
    Some(HttpSites { metrics, console })
}

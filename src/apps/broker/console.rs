//! Connects the web console to the components of the node that supply its data.

use std::sync::Arc;

use ottla_config::ConsoleSettings;
use ottla_console::{Cleaner, Console, Sources};
use ottla_net::ConnectionCounts;
use ottla_replica::log_cleaner::CleanerStats;

use super::Broker;
use super::broker_role::BrokerRole;

pub(super) async fn open(broker: &Broker) -> Console {
    let node = broker.node.clone();
    let settings = ConsoleSettings::of(&node.config);
    let counts: ConnectionCounts = broker.server.admission();
    let handshakes = counts.clone();
    let cleaner = broker.broker_role.as_ref().and_then(BrokerRole::cleaner_stats);
    let lifecycle = broker
        .broker_role
        .as_ref()
        .map(|role| Arc::downgrade(&role.lifecycle));
    let sources = Sources {
        node,
        service: broker.service.clone(),
        brokers: broker.brokers.clone(),
        heartbeat_age: Arc::new(move || Some(lifecycle.as_ref()?.upgrade()?.heartbeat_age())),
        connections: Box::new(move || counts.open_by_listener()),
        failed_handshakes: Box::new(move |listener| {
            handshakes.of(listener).failed_handshakes(&listener.name)
        }),
        cleaner: cleaner.map(|stats| Box::new(move || readings(stats())) as Box<_>),
    };
    Console::open(&settings, sources).await
}

fn readings(stats: CleanerStats) -> Cleaner {
    let uncleanable = stats.uncleanable.into_iter();
    Cleaner {
        max_dirty_percent: stats.max_dirty_percent,
        recopy_percent: stats.cleaner_recopy_percent,
        max_clean_time_s: stats.max_clean_time_secs,
        max_compaction_delay_s: stats.max_compaction_delay_secs,
        dead_threads: stats.dead_thread_count,
        uncleanable: uncleanable
            .map(|dir| (dir.dir.display().to_string(), dir.partitions, dir.bytes))
            .collect(),
    }
}

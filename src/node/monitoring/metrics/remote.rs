//! Metrics of tiered storage, by topic.

use std::collections::BTreeMap;

use ottla_api::Node;
use ottla_api::data::RemoteStats;
use ottla_config::{Settings as _, keys};

use super::Page;
use super::families::*;

/// A family, and its value for one partition.
type Column = (&'static Family, fn(&RemoteStats) -> u64);

static COLUMNS: &[Column] = &[
    (&REMOTE_COPY_LAG_BYTES, |stats| stats.copy_lag_bytes),
    (&REMOTE_COPY_LAG_SEGMENTS, |stats| stats.copy_lag_segments),
    (&REMOTE_DELETE_LAG_BYTES, |stats| stats.delete_lag_bytes),
    (&REMOTE_DELETE_LAG_SEGMENTS, |stats| {
        stats.delete_lag_segments
    }),
    (&REMOTE_SIZE, |stats| stats.size_bytes),
    (&REMOTE_SEGMENTS, |stats| stats.segments),
    (&REMOTE_COPY_BYTES, |stats| stats.copies.bytes),
    (&REMOTE_COPY_REQUESTS, |stats| stats.copies.requests),
    (&REMOTE_COPY_ERRORS, |stats| stats.copies.errors),
    (&REMOTE_FETCH_BYTES, |stats| stats.fetches.bytes),
    (&REMOTE_FETCH_REQUESTS, |stats| stats.fetches.requests),
    (&REMOTE_FETCH_ERRORS, |stats| stats.fetches.errors),
    (&REMOTE_DELETE_REQUESTS, |stats| stats.deletes.requests),
    (&REMOTE_DELETE_ERRORS, |stats| stats.deletes.errors),
    (&REMOTE_FOLLOWER_STARTS, |stats| {
        stats.follower_starts.requests
    }),
    (&REMOTE_FOLLOWER_START_ERRORS, |stats| {
        stats.follower_starts.errors
    }),
];

pub(super) fn write(page: &mut Page<'_>, node: &Node) {
    let mut topics = BTreeMap::<_, Vec<_>>::new();
    for partition in node.replicas.all() {
        if let Some(stats) = partition.remote_stats() {
            let topic = partition.name().topic.clone();
            topics.entry(topic).or_default().push(stats);
        }
    }

    // With a rule file, the page replaces the JMX exporter of an Apache Kafka broker. Kafka also
    // has a total without a topic label for each family, but only if tiered storage is enabled.
    let has_totals =
        page.has_rule_file() && node.config.get(keys::REMOTE_LOG_STORAGE_SYSTEM_ENABLE);
    for (family, value) in COLUMNS {
        let mut samples = page.family(family);
        if has_totals {
            samples.with(&[], topics.values().flatten().map(value).sum::<u64>());
        }
        for (topic, partitions) in &topics {
            samples.with(&[topic], partitions.iter().map(value).sum::<u64>());
        }
    }

    waits(page, node);
}

/// Writes the number of partitions with waiting work, by topic and kind of work.
fn waits(page: &mut Page<'_>, node: &Node) {
    let mut waits = BTreeMap::<_, u64>::new();
    for wait in node.replicas.remote_waits() {
        let key = (wait.partition.topic, wait.kind.name());
        *waits.entry(key).or_default() += 1;
    }

    let mut samples = page.family(&REMOTE_WAITS);
    for ((topic, kind), partitions) in waits {
        samples.with(&[&topic, kind], partitions);
    }
}

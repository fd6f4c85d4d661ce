//! Metrics of the replicas on this node: sizes, offsets, ISR and traffic.
//!
//! The names are those of Apache Kafka's metrics, as Prometheus' *JMX exporter* serves them, and
//! those of *kafka-exporter*, a separate program that reports the metadata and offsets of topics.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use num_traits::AsPrimitive;
use ottla_api::Node;
use ottla_api::data::{Partition, TrafficCounts};
use ottla_config::{Settings, keys};
use ottla_metadata::Image;
use ottla_metadata::image::Partition as State;
use ottla_replica::purgatory::DelayedRequests;

use super::Page;
use super::families::*;

/// Snapshot of one replica.
#[derive(Clone, Debug)]
pub struct PartitionMetrics {
    pub topic: Arc<str>,
    pub index: i32,
    pub is_leader: bool,
    /// The log directory has failed.
    pub is_offline: bool,
    pub size_bytes: u64,
    pub segments: usize,
    pub log_start: i64,
    pub log_end: i64,
    pub high_watermark: i64,
    pub last_stable: i64,
    /// Offsets by which the log end is behind the high watermark last received from the leader.
    pub follower_lag: i64,
    /// See [`Partition::has_replication_failure`].
    pub has_replication_failure: bool,
    pub min_isr: usize,
    /// State in the metadata, or `None` if the metadata no longer contains the partition.
    pub state: Option<Arc<State>>,
    pub traffic: TrafficCounts,
}

impl PartitionMetrics {
    /// Returns all replicas whose log could be opened, sorted by topic and partition, and the
    /// traffic of removed replicas.
    pub fn of_all(node: &Node) -> (Vec<Self>, TrafficCounts) {
        let image = node.image.load();
        let (partitions, deleted) = node.replicas.all_and_deleted();

        let mut metrics = Vec::with_capacity(partitions.len());
        for partition in &partitions {
            let id = partition.id();
            let topic = image.topics.by_id(id.topic_id);
            let state = topic.and_then(|topic| topic.partitions.get(&id.partition));
            metrics.push(Self::of(partition, node.config.node_id, state));
        }
        metrics.sort_by(|a, b| (&a.topic, a.index).cmp(&(&b.topic, b.index)));

        (metrics, deleted)
    }

    fn of(partition: &Partition, node_id: i32, state: Option<&Arc<State>>) -> Self {
        let log = partition.log();
        Self {
            topic: partition.name().topic.clone(),
            index: partition.id().partition,
            is_leader: state.is_some_and(|state| state.leader == node_id),
            is_offline: partition.is_offline(),
            size_bytes: log.size_bytes(),
            segments: log.segments().len(),
            log_start: log.log_start_offset(),
            log_end: log.log_end_offset(),
            high_watermark: log.high_watermark(),
            last_stable: log.last_stable_offset(),
            follower_lag: partition.traffic().follower_lag(log.log_end_offset()),
            has_replication_failure: partition.has_replication_failure(),
            min_isr: usize::try_from(log.config().min_insync_replicas).unwrap_or(0),
            state: state.cloned(),
            traffic: partition.traffic_counts(),
        }
    }

    fn isr_count(&self) -> usize {
        self.state.as_ref().map_or(0, |state| state.isr.len())
    }

    fn replica_count(&self) -> usize {
        self.state.as_ref().map_or(0, |state| state.replicas.len())
    }

    fn is_under_replicated(&self) -> bool {
        self.state.as_deref().is_some_and(is_under_replicated)
    }

    fn is_under_min_isr(&self) -> bool {
        self.isr_count() < self.required_in_sync()
    }

    fn is_at_min_isr(&self) -> bool {
        self.isr_count() == self.required_in_sync()
    }

    fn is_reassigning(&self) -> bool {
        self.state
            .as_ref()
            .is_some_and(|state| !state.adding.is_empty() || !state.removing.is_empty())
    }

    /// Returns the required number of in-sync replicas. If `min.insync.replicas` exceeds the number
    /// of replicas, all of them are sufficient.
    fn required_in_sync(&self) -> usize {
        self.min_isr.min(self.replica_count())
    }
}

pub(super) fn write(page: &mut Page<'_>, node: &Node) {
    let (partitions, deleted) = PartitionMetrics::of_all(node);
    traffic(page, &partitions, deleted);
    counts(page, node, &partitions);
    producers(page, node);

    let (sent, fetched) = node.replicas.throttled_rates();
    page.one(&LEADER_THROTTLED_RATE, sent);
    page.one(&FOLLOWER_THROTTLED_RATE, fetched);

    let rows: Vec<(String, PartitionMetrics)> = partitions
        .into_iter()
        .map(|row| (row.index.to_string(), row))
        .collect();
    logs(page, &rows);
    replicas(page, &rows);
    leaders(page, &rows);
    followers(page, &rows);

    purgatories(page, node);
    topics(page, &node.image.load(), node.config.node_id);
}

/// Writes the metrics of the producer states. Omits replicas whose append lock is held for long, as
/// on a stalled disk.
fn producers(page: &mut Page<'_>, node: &Node) {
    // As in Kafka, a transaction is late five minutes after the maximum timeout.
    const LATE_MARGIN_MS: i64 = 300_000;
    // Limit for the sum of the waits for all replicas.
    const LOCK_WAITS_MAX: Duration = Duration::from_millis(200);

    let timeout_ms = i64::from(node.config.get(keys::TRANSACTION_MAX_TIMEOUT_MS));
    let late_before_ms = node.clock.now_ms() - timeout_ms - LATE_MARGIN_MS;

    let started = Instant::now();
    let mut producer_ids = 0;
    let mut late_partitions: usize = 0;
    for partition in node.replicas.all() {
        // Once the limit is used up, only replicas whose lock is free are read. The others count as
        // having no producers.
        let wait = LOCK_WAITS_MAX.saturating_sub(started.elapsed());
        let summary = partition.log().try_read_producers(wait, |state| {
            (state.count(), state.oldest_transaction_timestamp_ms())
        });
        let (count, oldest_transaction_ms) = summary.unwrap_or_default();

        producer_ids += count;
        // A timestamp of zero or less is not a real time, so it does not make a transaction late.
        let is_late =
            oldest_transaction_ms.is_some_and(|at_ms| 0 < at_ms && at_ms < late_before_ms);
        if is_late && partition.is_leader() {
            late_partitions += 1;
        }
    }

    page.one(&PRODUCER_IDS, producer_ids);
    page.one(&LATE_TRANSACTIONS, late_partitions);
}

/// Writes the traffic of each topic and the total. The total does not decrease when a topic is
/// deleted.
fn traffic(page: &mut Page<'_>, partitions: &[PartitionMetrics], deleted: TrafficCounts) {
    let mut all = deleted;
    let mut topics: BTreeMap<&str, TrafficCounts> = BTreeMap::new();
    for partition in partitions {
        all += partition.traffic;
        *topics.entry(&partition.topic).or_default() += partition.traffic;
    }

    type Count = fn(&TrafficCounts) -> u64;
    let families: [(&'static Family, Count); 8] = [
        (&MESSAGES_IN, |counts| counts.messages_in),
        (&BYTES_IN, |counts| counts.bytes_in),
        (&BYTES_OUT, |counts| counts.bytes_out),
        (&BYTES_REJECTED, |counts| counts.bytes_rejected),
        (&PRODUCE_REQUESTS, |counts| counts.produce_requests),
        (&PRODUCE_FAILURES, |counts| counts.failed_produce_requests),
        (&FETCH_REQUESTS, |counts| counts.fetch_requests),
        (&FETCH_FAILURES, |counts| counts.failed_fetch_requests),
    ];

    // Kafka creates the meter of a topic at its first event. A page that replaces the JMX exporter
    // therefore omits the topics whose count is still zero.
    let omits_zeros = page.has_rule_file();
    for (family, count) in families {
        let mut samples = page.family(family);
        samples.with(&[], count(&all));
        for (topic, counts) in &topics {
            if count(counts) > 0 || !omits_zeros {
                samples.with(&[topic], count(counts));
            }
        }
    }

    page.one(&REPLICATION_BYTES_IN, all.replication_bytes_in);
    page.one(&REPLICATION_BYTES_OUT, all.replication_bytes_out);
}

/// Writes the metrics of Kafka's ReplicaManager.
fn counts(page: &mut Page<'_>, node: &Node, partitions: &[PartitionMetrics]) {
    let image = node.image.load();
    let assigned = image
        .topics
        .iter()
        .flat_map(|topic| topic.partitions.values())
        .filter(|state| state.replicas.contains(&node.config.node_id))
        .count();
    let online = partitions.iter().filter(|row| !row.is_offline).count();

    let leaders = || partitions.iter().filter(|row| row.is_leader);
    page.one(&LEADER_COUNT, leaders().count());
    page.one(&PARTITION_COUNT, online);
    // A replica whose log could not be opened is only in the metadata.
    page.one(&OFFLINE_REPLICAS, assigned.saturating_sub(online));

    type Condition = fn(&PartitionMetrics) -> bool;
    let families: [(&'static Family, Condition); 4] = [
        (&UNDER_REPLICATED, PartitionMetrics::is_under_replicated),
        (&UNDER_MIN_ISR, PartitionMetrics::is_under_min_isr),
        (&AT_MIN_ISR, PartitionMetrics::is_at_min_isr),
        (&REASSIGNING, PartitionMetrics::is_reassigning),
    ];
    for (family, condition) in families {
        page.one(family, leaders().filter(|row| condition(row)).count());
    }

    let isr_changes = node.replicas.isr_counts();
    page.one(&ISR_SHRINKS, isr_changes.shrinks());
    page.one(&ISR_EXPANDS, isr_changes.expands());
    page.one(&ISR_FAILURES, isr_changes.failed());
}

/// The partition index as a label, and the replica.
type Row = (String, PartitionMetrics);

/// Writes one sample for each row, with the labels `topic` and `partition`.
fn each<'a, V: AsPrimitive<f64>>(
    page: &mut Page<'_>,
    family: &'static Family,
    rows: impl Iterator<Item = &'a Row>,
    value: impl Fn(&PartitionMetrics) -> V,
) {
    let mut samples = page.family(family);
    for (index, row) in rows {
        samples.with(&[&row.topic, index], value(row));
    }
}

fn logs(page: &mut Page<'_>, rows: &[Row]) {
    each(page, &LOG_SIZE, rows.iter(), |row| row.size_bytes);
    each(page, &LOG_START, rows.iter(), |row| row.log_start);
    each(page, &LOG_END, rows.iter(), |row| row.log_end);
    each(page, &LOG_SEGMENTS, rows.iter(), |row| row.segments);
}

/// Writes the metrics of Kafka's Partition class. As in Kafka, each online replica has a series,
/// because some alerts count the series to find the number of replicas.
fn replicas(page: &mut Page<'_>, rows: &[Row]) {
    let online = || rows.iter().filter(|(_, row)| !row.is_offline);

    // Followers report 0, so a sum over the brokers is the value of the leader.
    type Value = fn(&PartitionMetrics) -> usize;
    let families: [(&'static Family, Value); 5] = [
        (&REPLICAS_COUNT, PartitionMetrics::replica_count),
        (&ISR_COUNT, PartitionMetrics::isr_count),
        (&PARTITION_UNDER_REPLICATED, |row| {
            usize::from(row.is_under_replicated())
        }),
        (&PARTITION_UNDER_MIN_ISR, |row| {
            usize::from(row.is_under_min_isr())
        }),
        (&PARTITION_AT_MIN_ISR, |row| {
            usize::from(row.is_at_min_isr())
        }),
    ];
    for (family, value) in families {
        let leader_value = |row: &PartitionMetrics| if row.is_leader { value(row) } else { 0 };
        each(page, family, online(), leader_value);
    }

    // The two offsets are read one after the other, so the last stable offset may have passed the
    // high watermark that was read first.
    each(page, &STABLE_LAG, online(), |row| {
        (row.high_watermark - row.last_stable).max(0)
    });
}

/// Writes the offsets under the names of kafka-exporter, which has one series for each partition.
fn leaders(page: &mut Page<'_>, rows: &[Row]) {
    let led = || rows.iter().filter(|(_, row)| row.is_leader);

    each(page, &TOPIC_CURRENT, led(), |row| row.high_watermark);
    each(page, &TOPIC_OLDEST, led(), |row| row.log_start);
}

fn followers(page: &mut Page<'_>, rows: &[Row]) {
    let mut samples = page.family(&FOLLOWER_LAG);
    let mut lag_max = 0;
    let mut failed: usize = 0;
    for (index, row) in rows {
        let Some(state) = &row.state else {
            continue;
        };
        let is_following = !row.is_leader && !row.is_offline && state.has_leader();
        if !is_following {
            continue;
        }

        // Kafka labels the lag with the name of the fetcher thread for this leader.
        let client_id = format!("ReplicaFetcherThread-0-{}", state.leader);
        samples.with(&[&client_id, &row.topic, index], row.follower_lag);
        lag_max = lag_max.max(row.follower_lag);
        failed += usize::from(row.has_replication_failure);
    }

    page.one(&FOLLOWER_LAG_MAX, lag_max);
    page.one(&FAILED_FOLLOWERS, failed);
}

fn purgatories(page: &mut Page<'_>, node: &Node) {
    let mut delayed = DelayedRequests::default();
    for partition in node.replicas.all() {
        partition.count_delayed(&mut delayed);
    }

    for family in [&DELAYED_REQUESTS, &PURGATORY_SIZE] {
        let mut samples = page.family(family);
        samples.with(&["Produce"], delayed.writes);
        samples.with(&["Fetch"], delayed.fetches());
    }
}

/// Writes the partition metadata under the names of kafka-exporter.
///
/// Every broker knows all partitions, but only one may report each, or sums over the brokers would
/// be too high. The leader reports a partition. Without a leader, the active broker with the lowest
/// id does.
fn topics(page: &mut Page<'_>, image: &Image, node_id: i32) {
    let lowest_id = image
        .brokers
        .values()
        .filter(|broker| broker.is_active())
        .map(|broker| broker.id)
        .min();
    let is_reported = |state: &State| {
        state.leader == node_id || (!state.has_leader() && lowest_id == Some(node_id))
    };

    let mut samples = page.family(&TOPIC_PARTITIONS);
    let mut reported = Vec::new();
    for topic in image.topics.iter() {
        for (index, state) in topic.partitions.iter() {
            if !is_reported(state) {
                continue;
            }

            // The number of partitions must also be reported only once, so it goes with partition
            // 0.
            if *index == 0 {
                samples.with(&[&topic.name], topic.partitions.len());
            }
            reported.push((&topic.name, index.to_string(), state));
        }
    }

    type Value = fn(&State) -> f64;
    let families: [(&'static Family, Value); 5] = [
        (&TOPIC_LEADER, |state| state.leader.into()),
        (&TOPIC_PREFERRED, |state| {
            (state.replicas.first() == Some(&state.leader)).into()
        }),
        (&TOPIC_REPLICAS, |state| state.replicas.len() as f64),
        (&TOPIC_ISR, |state| state.isr.len() as f64),
        (&TOPIC_UNDER_REPLICATED, |state| {
            is_under_replicated(state).into()
        }),
    ];
    for (family, value) in families {
        let mut samples = page.family(family);
        for (topic, index, state) in &reported {
            samples.with(&[topic, index], value(state));
        }
    }
}

/// Returns whether the ISR lacks replicas other than those that a reassignment is adding.
fn is_under_replicated(state: &State) -> bool {
    state.isr.len() + state.adding.len() < state.replicas.len()
}

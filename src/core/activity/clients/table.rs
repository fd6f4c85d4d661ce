//! Table with a row for each application, and for each topic that an application writes or reads.
//!
//! An *application* is the set of connections with the same principal and the same client id, apart
//! from a trailing number or UUID. An *instance* is one of its clients. The counts of the
//! connections arrive in a *collection*, at least once per `SAMPLE_INTERVAL_MS`.
//!
//! The number of rows is limited, both in total and for each principal. Activity that does not fit
//! is added to a more general row:
//!
//! - A new application goes to the row of its principal that has no client id. If that row does not
//!   fit either, it goes to the row that has no principal.
//! - A new topic goes to the row of its application that has no topic.
//!
//! Errors that clients retry are normal during a leader change, so they are counted separately as
//! *retries*. They count as errors only once the retries have kept failing for a minute.

use std::collections::{BTreeMap, BTreeSet, HashMap, VecDeque};
use std::sync::Arc;

use ottla_base::Uuid;

use super::Connection;
use crate::counters::{Counts, TopicCounts};
use crate::refetches::Refetches;
use crate::telemetry::{PushedMetrics, TELEMETRY_INSTANCES_MAX};
use crate::{
    Application, ClientFlags, ClientInstance, DAY_MS, Reads, SAMPLE_INTERVAL_MS, Telemetry, Writes,
};

/// Maximum number of rows of all principals, and of one principal.
pub(super) const ROWS_MAX: usize = 10_000;
pub(super) const PRINCIPAL_ROWS_MAX: usize = 1_000;
/// Number of instances that an application keeps after they have disconnected.
const LATEST_INSTANCES_MAX: usize = 4;
/// Maximum number of groups of one application.
const GROUPS_MAX: usize = 16;

const MINUTE_MS: i64 = 60_000;
/// Minimum time between two scans for expired rows.
const EXPIRY_INTERVAL_MS: i64 = 10 * MINUTE_MS;

/// Values of `compression.type`, in the order of their codes in a batch.
const CODECS: [&str; 5] = ["none", "gzip", "snappy", "lz4", "zstd"];

/// Errors that accompany the change of a leader or a coordinator, and that clients retry.
///
/// Two entries are less obvious. When one batch is rejected, the batches in flight behind it fail
/// with OUT_OF_ORDER_SEQUENCE_NUMBER. Old Produce versions report an unavailable coordinator as
/// NOT_ENOUGH_REPLICAS.
const RETRIED: [&str; 12] = [
    "CONCURRENT_TRANSACTIONS",
    "COORDINATOR_LOAD_IN_PROGRESS",
    "COORDINATOR_NOT_AVAILABLE",
    "FENCED_LEADER_EPOCH",
    "LEADER_NOT_AVAILABLE",
    "NOT_COORDINATOR",
    "NOT_ENOUGH_REPLICAS",
    "NOT_LEADER_OR_FOLLOWER",
    "OFFSET_NOT_AVAILABLE",
    "OUT_OF_ORDER_SEQUENCE_NUMBER",
    "REPLICA_NOT_AVAILABLE",
    "UNKNOWN_LEADER_EPOCH",
];

/// Retried errors that can persist in one partition while the others succeed.
const REJECTED_WRITES: [&str; 2] = ["NOT_ENOUGH_REPLICAS", "OUT_OF_ORDER_SEQUENCE_NUMBER"];
/// A longer pause between two failed retries ends a period of failing retries. Failures are only
/// seen at collections, so this is one interval, plus half of one for a late collection.
const RETRY_GAP_MAX_MS: i64 = SAMPLE_INTERVAL_MS * 3 / 2;

/// Identifies the row of an application. `None` stands for all values that did not fit.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Key {
    principal: Option<String>,
    client_id: Option<String>,
}

/// Rows by topic name. `None` is the sum of the topics that do not exist or did not fit.
type TopicRows = BTreeMap<Option<Arc<str>>, TopicRow>;

#[derive(Default)]
pub(super) struct Table {
    rows: BTreeMap<Key, Row>,
    row_counts: RowCounts,
    /// Time of the last scan for expired rows.
    expired_ms: i64,
    /// Last time at which a topic did not fit.
    overflowed_ms: Option<i64>,
}

/// Numbers of rows, without the rows that sum up other topics.
#[derive(Default)]
struct RowCounts {
    all: usize,
    by_principal: HashMap<Option<String>, usize>,
}

/// The activity of one application.
#[derive(Default)]
struct Row {
    /// Only the times and the counts are set.
    application: Application,
    /// The instances that have connected most recently, the latest first.
    instances: VecDeque<ClientInstance>,
    /// Oldest version in use, by API key.
    versions: BTreeMap<i16, i16>,
    /// Group ids with the time of their last request.
    groups: BTreeMap<String, i64>,
    writes: TopicRows,
    reads: TopicRows,
    /// The latest first.
    telemetry: VecDeque<TelemetryRow>,
}

/// The metrics that one client instance has pushed (KIP-714).
#[derive(Default)]
struct TelemetryRow {
    instance_id: Uuid,
    client_id: String,
    pushed_ms: i64,
    metrics: PushedMetrics,
}

/// The writes of an application to a topic, or its reads from it.
#[derive(Default)]
struct TopicRow {
    first_seen_ms: i64,
    last_seen_ms: i64,
    /// Sums since `first_seen_ms`, except for the settings and the lag, which are recent.
    counts: TopicCounts,
    /// Time of the last successful write or read.
    succeeded_ms: i64,

    last_error_ms: Option<i64>,
    /// Counts of the errors that clients retry, by name. The other errors are in `counts`.
    retries: BTreeMap<&'static str, u64>,
    /// The latest period of failing retries.
    failing: Option<Period>,
    refetches: Refetches,

    bytes: Rate,
    records: Rate,
}

#[derive(Clone, Copy)]
struct Period {
    first_ms: i64,
    last_ms: i64,
}

/// Amounts of the current and the previous minute.
#[derive(Clone, Copy, Default)]
struct Rate {
    /// The minute of `current`, numbered from the Unix epoch.
    minute: i64,
    current: u64,
    previous: u64,
}

impl Table {
    /// Counts a new connection, and makes its instance the latest of the application.
    pub fn connect(&mut self, connection: &Connection, now_ms: i64) {
        let key = self.admit(connection);
        let row = self.rows.entry(key).or_insert_with(|| Row::new(now_ms));

        row.application.connections += 1;
        row.application.last_seen_ms = now_ms;

        row.instances
            .retain(|instance| *instance != connection.instance);
        row.instances.truncate(LATEST_INSTANCES_MAX - 1);
        row.instances.push_front(connection.instance.clone());
    }

    /// Adds the counts of a connection to the rows of its application.
    pub fn add(&mut self, connection: &Connection, counts: Counts, now_ms: i64) {
        let key = self.admit(connection);
        let principal = key.principal.clone();
        let row = self.rows.entry(key).or_insert_with(|| Row::new(now_ms));

        row.add_totals(&counts, now_ms);
        row.add_versions(counts.versions);
        if let Some((instance_id, pushed)) = counts.telemetry {
            row.add_telemetry(instance_id, &connection.instance.client_id, pushed, now_ms);
        }
        for (group, _) in counts.groups {
            row.add_group(group, now_ms);
        }

        // Writes and reads have separate rows for a topic, which count towards the same limits.
        for (rows, topics) in [
            (&mut row.writes, counts.writes),
            (&mut row.reads, counts.reads),
        ] {
            for mut topic_counts in topics {
                let mut topic = topic_counts.topic.take();

                let is_new_topic = topic.is_some() && !rows.contains_key(&topic);
                if is_new_topic && self.row_counts.has_room(&principal) {
                    self.row_counts.add(&principal, 1);
                } else if is_new_topic {
                    // The counts go to the row without a topic, which is exempt from the limits.
                    topic = None;
                    self.overflowed_ms = Some(now_ms);
                }

                let topic_row = rows.entry(topic).or_insert_with(|| TopicRow::new(now_ms));
                topic_row.add(topic_counts, now_ms);
            }
        }
    }

    pub fn has_overflowed(&self, now_ms: i64) -> bool {
        self.overflowed_ms
            .is_some_and(|time_ms| now_ms - time_ms < DAY_MS)
    }

    /// Returns the key of the row for a connection. If there is no such row yet, it reserves room
    /// for the row, and the caller must insert it.
    fn admit(&mut self, connection: &Connection) -> Key {
        let [exact, other_ids, other_principals] = keys(connection);
        if self.rows.contains_key(&exact) {
            return exact;
        }
        if self.row_counts.has_room(&exact.principal) {
            self.row_counts.add(&exact.principal, 1);
            return exact;
        }

        if self.rows.contains_key(&other_ids) {
            return other_ids;
        }

        // The row for the other client ids may exceed the principal's limit, but not that of the
        // table.
        if self.row_counts.all < ROWS_MAX {
            self.row_counts.add(&other_ids.principal, 1);
            return other_ids;
        }

        other_principals
    }

    /// Returns the key of the existing row for a connection.
    pub fn find(&self, connection: &Connection) -> Option<&Key> {
        keys(connection)
            .iter()
            .find_map(|key| self.rows.get_key_value(key))
            .map(|(key, _)| key)
    }

    /// Removes the rows and groups that were unused for a day, and counts the remaining rows.
    pub fn expire(&mut self, now_ms: i64) {
        // The difference is negative if the clock was set back.
        if (now_ms - self.expired_ms).abs() < EXPIRY_INTERVAL_MS {
            return;
        }
        self.expired_ms = now_ms;

        let is_recent = |time_ms: i64| now_ms - time_ms < DAY_MS;
        self.rows
            .retain(|_, row| is_recent(row.application.last_seen_ms));

        self.row_counts = RowCounts::default();
        for (key, row) in &mut self.rows {
            row.groups.retain(|_, seen_ms| is_recent(*seen_ms));
            row.writes.retain(|_, topic| is_recent(topic.last_seen_ms));
            row.reads.retain(|_, topic| is_recent(topic.last_seen_ms));

            let named_topics = row.writes.keys().chain(row.reads.keys()).flatten().count();
            self.row_counts.add(&key.principal, 1 + named_topics);
        }
    }

    /// Returns each row in the form in which it is reported.
    pub fn applications(
        &self,
        api_name: fn(i16) -> &'static str,
        now_ms: i64,
    ) -> impl Iterator<Item = (&Key, Application)> {
        self.rows
            .iter()
            .map(move |(key, row)| (key, row.report(key, api_name, now_ms)))
    }
}

/// Returns the keys under which a connection may be counted, the most specific first.
fn keys(connection: &Connection) -> [Key; 3] {
    let exact = Key {
        principal: Some(connection.principal.clone()),
        client_id: Some(connection.application_id.clone()),
    };
    let other_ids = Key {
        principal: Some(connection.principal.clone()),
        client_id: None,
    };
    let other_principals = Key {
        principal: None,
        client_id: None,
    };
    [exact, other_ids, other_principals]
}

impl RowCounts {
    /// Returns whether the limits allow another row for a principal.
    fn has_room(&self, principal: &Option<String>) -> bool {
        let principal_rows = self.by_principal.get(principal).copied().unwrap_or(0);
        self.all < ROWS_MAX && principal_rows < PRINCIPAL_ROWS_MAX
    }

    fn add(&mut self, principal: &Option<String>, rows: usize) {
        self.all += rows;
        *self.by_principal.entry(principal.clone()).or_default() += rows;
    }
}

impl Row {
    fn new(now_ms: i64) -> Self {
        let mut row = Self::default();
        row.application.first_seen_ms = now_ms;
        row
    }

    fn add_totals(&mut self, counts: &Counts, now_ms: i64) {
        let application = &mut self.application;
        application.last_seen_ms = now_ms;
        application.requests += counts.requests;
        application.records += counts.writes.iter().map(|write| write.records).sum::<u64>();
        application.producer_ids += counts.producer_ids;
        application.throttle_ms = application.throttle_ms.saturating_add(counts.throttle_ms);
        application.timed_produce_requests += counts.timed_produce_requests;
        application.produce_time_us += counts.produce_time_us;
    }

    fn add_versions(&mut self, versions: Vec<(i16, i16)>) {
        for (api_key, version) in versions {
            let oldest = self.versions.entry(api_key).or_insert(version);
            *oldest = version.min(*oldest);
        }
    }

    fn add_group(&mut self, group: String, now_ms: i64) {
        if self.groups.len() < GROUPS_MAX || self.groups.contains_key(&group) {
            self.groups.insert(group, now_ms);
        }
    }

    /// Applies a push to the earlier metrics of its instance, and makes the instance the latest.
    fn add_telemetry(
        &mut self,
        instance_id: Uuid,
        client_id: &str,
        pushed: PushedMetrics,
        now_ms: i64,
    ) {
        let index = self
            .telemetry
            .iter()
            .position(|row| row.instance_id == instance_id);
        let earlier = index.and_then(|index| self.telemetry.remove(index));
        let mut metrics = earlier.unwrap_or_default().metrics;
        metrics.update(pushed);

        self.telemetry.truncate(TELEMETRY_INSTANCES_MAX - 1);
        self.telemetry.push_front(TelemetryRow {
            instance_id,
            client_id: client_id.to_owned(),
            pushed_ms: now_ms,
            metrics,
        });
    }

    fn report(&self, key: &Key, api_name: fn(i16) -> &'static str, now_ms: i64) -> Application {
        let oldest_versions = self
            .versions
            .iter()
            .map(|(api_key, version)| (api_name(*api_key).to_owned(), *version))
            .collect();
        let writes = self
            .writes
            .iter()
            .map(|(topic, row)| row.writes(topic.as_deref(), now_ms))
            .collect();
        let reads = self
            .reads
            .iter()
            .map(|(topic, row)| row.reads(topic.as_deref(), now_ms))
            .collect();

        Application {
            principal: key.principal.clone(),
            client_id: key.client_id.clone(),
            instances: self.instances.iter().cloned().collect(),
            oldest_versions,
            groups: self.groups.keys().cloned().collect(),
            writes,
            reads,
            telemetry: self.telemetry.iter().map(TelemetryRow::report).collect(),
            ..self.application.clone()
        }
    }
}

impl TelemetryRow {
    fn report(&self) -> Telemetry {
        Telemetry {
            instance_id: self.instance_id.to_string(),
            client_id: self.client_id.clone(),
            pushed_ms: self.pushed_ms,
            metrics: self.metrics.values(),
        }
    }
}

impl TopicRow {
    fn new(now_ms: i64) -> Self {
        Self {
            first_seen_ms: now_ms,
            ..Self::default()
        }
    }

    fn add(&mut self, counts: TopicCounts, now_ms: i64) {
        let sums = &mut self.counts;

        // The settings describe the latest minute with a successful operation, and the lag
        // describes the latest such sample interval. Only a success starts a new period, so an idle
        // or failing client keeps its last values.
        if counts.operations > 0 {
            if now_ms / MINUTE_MS != self.succeeded_ms / MINUTE_MS {
                sums.settings = ClientFlags::default();
            }
            if now_ms / SAMPLE_INTERVAL_MS != self.succeeded_ms / SAMPLE_INTERVAL_MS {
                sums.lag_max = 0;
            }
            self.succeeded_ms = now_ms;
        }

        sums.settings = sums.settings | counts.settings;
        sums.lag_max = sums.lag_max.max(counts.lag_max);
        sums.operations += counts.operations;
        sums.bytes += counts.bytes;
        sums.records += counts.records;
        sums.duplicates += counts.duplicates;

        self.refetches.add(counts.farthest, counts.lag_max, now_ms);
        for (error, count) in counts.errors {
            self.add_failure(error, count, now_ms);
        }

        self.bytes.add(counts.bytes, now_ms);
        self.records.add(counts.records, now_ms);
        self.last_seen_ms = now_ms;
    }

    /// Counts a failure as a retry or as an error. A failure that clients retry becomes an error
    /// once the retries have kept failing for a minute.
    fn add_failure(&mut self, error: &'static str, count: u64, now_ms: i64) {
        if !RETRIED.contains(&error) {
            self.count_error(error, count, now_ms);
            return;
        }

        // A recent success in this topic normally shows that the retries work. That is not true for
        // `REJECTED_WRITES`: one partition may reject every write while the others succeed.
        let has_recent_success = now_ms - self.succeeded_ms <= RETRY_GAP_MAX_MS;
        if has_recent_success && !REJECTED_WRITES.contains(&error) {
            self.count_retry(error, count);
            return;
        }

        let failing_since_ms = self.extend_failing_period(now_ms);
        if now_ms - failing_since_ms < MINUTE_MS {
            self.count_retry(error, count);
        } else {
            self.count_error(error, count, now_ms);
        }
    }

    fn count_retry(&mut self, error: &'static str, count: u64) {
        *self.retries.entry(error).or_default() += count;
    }

    fn count_error(&mut self, error: &'static str, count: u64, now_ms: i64) {
        *self.counts.errors.entry(error).or_default() += count;
        self.last_error_ms = Some(now_ms);
    }

    /// Extends the period of failing retries to `now_ms`, or starts a new one after a gap. Returns
    /// the start of the period.
    fn extend_failing_period(&mut self, now_ms: i64) -> i64 {
        let first_ms = match self.failing {
            Some(period) if now_ms - period.last_ms <= RETRY_GAP_MAX_MS => period.first_ms,
            _ => now_ms,
        };
        self.failing = Some(Period {
            first_ms,
            last_ms: now_ms,
        });
        first_ms
    }

    fn writes(&self, topic: Option<&str>, now_ms: i64) -> Writes {
        let counts = &self.counts;
        let acks = [
            (ClientFlags::ACKS_NONE, 0),
            (ClientFlags::ACKS_LEADER, 1),
            (ClientFlags::ACKS_ALL, -1),
        ];
        let codecs = (0..).map(ClientFlags::codec).zip(CODECS.map(str::to_owned));

        Writes {
            topic: topic.map(str::to_owned),
            replicas: None,
            last_seen_ms: self.last_seen_ms,
            batches: counts.operations,
            records: counts.records,
            bytes: counts.bytes,
            records_per_second: self.records.per_second(self.first_seen_ms, now_ms),
            bytes_per_second: self.bytes.per_second(self.first_seen_ms, now_ms),
            acks: self.values_in_use(acks),
            compression: self.values_in_use(codecs),
            is_idempotent: counts.settings.contains(ClientFlags::IDEMPOTENT),
            is_transactional: counts.settings.contains(ClientFlags::TRANSACTIONAL),
            duplicates: counts.duplicates,
            errors: with_owned_names(&self.counts.errors),
            last_error_ms: self.last_error_ms,
            retries: with_owned_names(&self.retries),
        }
    }

    fn reads(&self, topic: Option<&str>, now_ms: i64) -> Reads {
        let isolation = self.values_in_use([
            (ClientFlags::READ_UNCOMMITTED, "read_uncommitted".to_owned()),
            (ClientFlags::READ_COMMITTED, "read_committed".to_owned()),
        ]);
        // Only a successful fetch outside a share group has an isolation level and a lag.
        let has_lag = !isolation.is_empty();

        Reads {
            topic: topic.map(str::to_owned),
            last_seen_ms: self.last_seen_ms,
            bytes: self.counts.bytes,
            bytes_per_second: self.bytes.per_second(self.first_seen_ms, now_ms),
            is_share_group: self.counts.settings.contains(ClientFlags::SHARE_GROUP),
            lag_max: has_lag.then_some(self.counts.lag_max),
            isolation,
            errors: with_owned_names(&self.counts.errors),
            last_error_ms: self.last_error_ms,
            retries: with_owned_names(&self.retries),
            refetches: self.refetches.confirmed(now_ms),
        }
    }

    /// Returns the values whose setting is in use.
    fn values_in_use<T: Ord>(
        &self,
        values: impl IntoIterator<Item = (ClientFlags, T)>,
    ) -> BTreeSet<T> {
        values
            .into_iter()
            .filter(|(setting, _)| self.counts.settings.contains(*setting))
            .map(|(_, value)| value)
            .collect()
    }
}

fn with_owned_names(errors: &BTreeMap<&str, u64>) -> BTreeMap<String, u64> {
    errors
        .iter()
        .map(|(name, count)| ((*name).to_owned(), *count))
        .collect()
}

impl Rate {
    /// Returns the amounts shifted so that the current minute contains `now_ms`.
    fn at(self, now_ms: i64) -> Self {
        let minute = now_ms / MINUTE_MS;
        let (current, previous) = match minute - self.minute {
            0 => (self.current, self.previous),
            1 => (0, self.current),
            _ => (0, 0),
        };
        Self {
            minute,
            current,
            previous,
        }
    }

    fn add(&mut self, amount: u64, now_ms: i64) {
        *self = self.at(now_ms);
        self.current += amount;
    }

    /// Returns the average since the start of the previous minute, or since `first_seen_ms` if that
    /// is later. The divisor is at least one sample interval, even if the clock was set back.
    fn per_second(self, first_seen_ms: i64, now_ms: i64) -> f64 {
        let rate = self.at(now_ms);

        let previous_minute_ms = (rate.minute - 1) * MINUTE_MS;
        let first_collection_ms = first_seen_ms.max(previous_minute_ms);

        // A collection contains the traffic of the interval before it, so the amounts reach back
        // one interval further than the first collection.
        let since_ms = first_collection_ms - SAMPLE_INTERVAL_MS;
        let elapsed_ms = (now_ms - since_ms).max(SAMPLE_INTERVAL_MS);

        (rate.current + rate.previous) as f64 * 1000.0 / elapsed_ms as f64
    }
}

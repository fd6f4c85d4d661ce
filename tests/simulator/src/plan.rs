//! The choices of a seed that hold for the whole run: machines, nodes and settings.
//!
//! A seed is the number from which a simulation derives all its random choices. Its run consists of
//! rounds, each of which injects some faults or administrative tasks. A value that is repeated in a
//! list of choices is chosen more often.

use std::collections::BTreeSet;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::time::Duration;

use crate::kernel::Hardware;
use crate::load::members;

/// Settings of all nodes, with the values from which a seed chooses. An empty value leaves the
/// setting out, and a repeated value is chosen more often.
const SETTINGS: &[(&str, &[&str])] = &[
    ("auto.leader.rebalance.enable", &["", "", "false"]),
    ("broker.heartbeat.interval.ms", &["", "", "500"]),
    (
        "broker.session.timeout.ms",
        &["", "", "5000", "5000", "18000"],
    ),
    ("connections.max.idle.ms", &["", "", "20000"]),
    ("controlled.shutdown.enable", &["", "", "", "false"]),
    ("controller.quorum.fetch.max.bytes", &["", "", "1", "1000"]),
    ("controller.quorum.fetch.snapshot.max.bytes", &["", "500"]),
    ("follower.fetch.last.tiered.offset.enable", &["", "true"]),
    ("group.initial.rebalance.delay.ms", &["0", "3000"]),
    ("group.share.assignment.interval.ms", &["", "0"]),
    ("group.share.delivery.count.limit", &["2", "3", "5"]),
    ("group.share.heartbeat.interval.ms", &["2000"]),
    ("group.share.min.heartbeat.interval.ms", &["2000"]),
    ("group.share.min.record.lock.duration.ms", &["1000"]),
    ("group.share.min.session.timeout.ms", &["1000"]),
    ("group.share.partition.max.record.locks", &["", "100"]),
    ("group.share.record.lock.duration.ms", &["2000", "5000"]),
    ("group.share.session.timeout.ms", &["8000", "15000"]),
    ("group.streams.assignment.interval.ms", &["", "0"]),
    ("group.streams.initial.rebalance.delay.ms", &["", "0"]),
    ("group.streams.min.session.timeout.ms", &["1000"]),
    ("group.streams.num.standby.replicas", &["", "1", "1", "2"]),
    ("group.streams.session.timeout.ms", &["7000", "12000"]),
    ("leader.imbalance.check.interval.seconds", &["", "5"]),
    ("log.cleaner.backoff.ms", &["", "1000", "3000"]),
    (
        "log.cleaner.dedupe.buffer.size",
        &["", "1048577", "1048577"],
    ),
    ("log.cleaner.delete.retention.ms", &["", "20000"]),
    ("log.cleaner.io.buffer.load.factor", &["", "0.01", "0.01"]),
    ("log.cleaner.io.buffer.size", &["", "500"]),
    ("log.cleaner.min.cleanable.ratio", &["", "0.01"]),
    ("log.flush.offset.checkpoint.interval.ms", &["", "3000"]),
    (
        "log.flush.start.offset.checkpoint.interval.ms",
        &["", "3000"],
    ),
    ("log.index.interval.bytes", &["", "0", "300"]),
    ("log.index.size.max.bytes", &["", "", "1200"]),
    ("log.initial.task.delay.ms", &["", "0", "0"]),
    ("log.message.timestamp.type", &["", "", "LogAppendTime"]),
    (
        "log.retention.check.interval.ms",
        &["", "2000", "2000", "10000"],
    ),
    ("log.roll.ms", &["", "5000", "30000"]),
    ("log.segment.delete.delay.ms", &["", "0", "2000"]),
    (
        "max.incremental.fetch.session.cache.slots",
        &["", "", "0", "2"],
    ),
    (
        "metadata.log.max.record.bytes.between.snapshots",
        &["", "1000", "10000"],
    ),
    ("metadata.log.segment.ms", &["", "3000", "10000"]),
    ("metadata.max.idle.interval.ms", &["", "0", "5000"]),
    ("metadata.max.retention.bytes", &["", "1", "1"]),
    ("num.replica.fetchers", &["", "", "", "2"]),
    ("offsets.load.buffer.size", &["", "1"]),
    ("offsets.topic.num.partitions", &["1", "3"]),
    ("ottla.broker.early.fencing.enable", &["", "", "false"]),
    ("ottla.first.election.requires.all.voters", &["", "true"]),
    ("ottla.scrub.interval.ms", &["", "", "60000"]),
    ("remote.log.manager.task.interval.ms", &["", "2000", "2000"]),
    ("replica.fetch.max.bytes", &["", "", "1000"]),
    (
        "replica.high.watermark.checkpoint.interval.ms",
        &["", "", "1000", "600000"],
    ),
    ("replica.lag.time.max.ms", &["", "3000", "10000"]),
    (
        "rlmm.config.remote.log.metadata.topic.num.partitions",
        &["1", "2"],
    ),
    (
        "share.coordinator.cold.partition.snapshot.interval.ms",
        &["", "5000"],
    ),
    ("share.coordinator.load.buffer.size", &["", "1"]),
    (
        "share.coordinator.snapshot.update.records.per.snapshot",
        &["", "3"],
    ),
    ("share.coordinator.state.topic.num.partitions", &["1", "2"]),
    (
        "share.coordinator.state.topic.prune.interval.ms",
        &["", "10000"],
    ),
    ("transaction.state.log.load.buffer.size", &["", "1"]),
    ("transaction.state.log.num.partitions", &["1", "3"]),
];
/// The settings for [`Plan::expires_producers`].
const PRODUCER_EXPIRY: [(&str, &str); 4] = [
    ("producer.id.expiration.check.interval.ms", "2000"),
    ("producer.id.expiration.ms", "15000"),
    (
        "transaction.remove.expired.transaction.cleanup.interval.ms",
        "2000",
    ),
    ("transactional.id.expiration.ms", "15000"),
];
/// Replace those of [`SETTINGS`] in the seeds with [`Workload::ExpiringTopics`].
const FREQUENT_CLEANUP: [(&str, &str); 4] = [
    ("log.cleaner.backoff.ms", "2000"),
    ("log.initial.task.delay.ms", "0"),
    ("log.retention.check.interval.ms", "2000"),
    ("remote.log.manager.task.interval.ms", "2000"),
];
/// Replace those of [`SETTINGS`] if [`Plan::has_absence`].
const FREQUENT_SNAPSHOTS: [(&str, &str); 2] = [
    ("metadata.log.max.record.bytes.between.snapshots", "1000"),
    ("metadata.max.retention.bytes", "1"),
];
/// The settings that get [`Plan::replication_factor`].
const REPLICATION_FACTORS: [&str; 5] = [
    "default.replication.factor",
    "offsets.topic.replication.factor",
    "rlmm.config.remote.log.metadata.topic.replication.factor",
    "share.coordinator.state.topic.replication.factor",
    "transaction.state.log.replication.factor",
];
/// The settings that get [`Plan::min_isr`].
const MIN_ISRS: [&str; 4] = [
    "min.insync.replicas",
    "rlmm.config.remote.log.metadata.topic.min.isr",
    "share.coordinator.state.topic.min.isr",
    "transaction.state.log.min.isr",
];

/// The source of named choices.
///
/// Each choice depends only on the seed and its name, so a new choice leaves the others unchanged.
#[derive(Clone, Copy, Debug)]
pub struct Seed(pub u64);

impl Seed {
    pub fn choose<T: Copy>(self, name: &str, values: &[T]) -> T {
        let mut hasher = DefaultHasher::new();
        (self.0, name).hash(&mut hasher);
        values[hasher.finish() as usize % values.len()]
    }

    /// Returns true for half of the seeds.
    pub fn enables(self, name: &str) -> bool {
        self.choose(name, &[false, true])
    }
}

/// An optional part of the [`load`](crate::load).
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Workload {
    Administrator,
    ExpiringTopics,
    GroupConsumers,
    GroupMembers,
    HistoryChecker,
    Ledger,
    QuorumProbes,
    ReplicaProbes,
    ShareGroup,
    StreamsGroup,
    Table,
    TransactionalTable,
}

/// The workloads that alone reach a part of the guarantees. Consecutive seeds take turns with them,
/// so that a short campaign covers all.
const ROTATING_WORKLOADS: [[Workload; 2]; 4] = [
    [Workload::Ledger, Workload::QuorumProbes],
    [Workload::GroupMembers, Workload::ExpiringTopics],
    [Workload::ShareGroup, Workload::ReplicaProbes],
    [Workload::StreamsGroup, Workload::Administrator],
];
/// The workloads with the most states, which get more seeds than their turns.
const FURTHER_WORKLOADS: [Option<Workload>; 4] = [
    Some(Workload::GroupMembers),
    Some(Workload::Ledger),
    None,
    None,
];
/// The workloads that check their results from the outside.
const END_TO_END_WORKLOADS: [Workload; 4] = [
    Workload::GroupConsumers,
    Workload::HistoryChecker,
    Workload::Table,
    Workload::TransactionalTable,
];

/// Chooses a few workloads. All clients share the scheduling steps of a seed, so fewer of them get
/// further (swarm testing).
fn choose_workloads(seed: Seed, is_tiered: bool) -> Vec<Workload> {
    let turn = seed.0 as usize % ROTATING_WORKLOADS.len();
    let mut chosen = BTreeSet::from(ROTATING_WORKLOADS[turn]);
    chosen.insert(seed.choose("workload", ROTATING_WORKLOADS.as_flattened()));
    chosen.extend(seed.choose("further workload", &FURTHER_WORKLOADS));

    if seed.enables("end-to-end checks") {
        chosen.insert(seed.choose("end-to-end workload", &END_TO_END_WORKLOADS));
    }
    // The expiring topics are the main test of the retention of remote segments.
    if is_tiered {
        chosen.insert(Workload::ExpiringTopics);
    }
    Vec::from_iter(chosen)
}

/// The cluster that a seed starts with, and the pace of its run.
#[derive(Clone, Debug)]
pub struct Plan {
    pub seed: Seed,

    pub brokers: usize,
    pub voters: usize,
    pub has_dedicated_controllers: bool,
    pub has_dynamic_quorum: bool,
    /// Number of racks, or 0 for brokers without `broker.rack`.
    pub racks: i32,
    /// Number of log directories of each broker.
    pub log_dirs: usize,
    /// Whether brokers have a separate volume for the metadata log.
    pub has_metadata_dir: bool,
    /// The release whose feature levels the cluster starts with; `None` for the latest.
    pub release: Option<&'static str>,

    /// The replication factor of all topics.
    pub replication_factor: usize,
    /// No topic ever has a lower `min.insync.replicas`.
    pub min_isr: usize,
    /// Whether brokers sync each write.
    pub is_durable: bool,
    pub is_tiered: bool,

    pub workloads: Vec<Workload>,
    /// Average time between two requests of a client.
    pub pause: Duration,
    /// No round starts after this time.
    pub duration: Duration,
    /// Limit for the duration of a fault. Most faults are much shorter.
    pub fault_duration_max_s: u64,
    pub hardware: Hardware,
}

/// The numbers of nodes and replicas that a seed asks for.
struct Layout {
    brokers: usize,
    voters: usize,
    replication_factor: usize,
    min_isr: usize,
}

impl Layout {
    /// Returns a layout that stays available and loses nothing if any one node fails.
    fn for_production(seed: Seed) -> Self {
        Self {
            brokers: seed.choose("brokers", &[3, 3, 3, 3, 4, 4, 4, 5]),
            voters: seed.choose("voters", &[3, 3, 3, 3, 5]),
            replication_factor: 3,
            min_isr: 2,
        }
    }

    fn any(seed: Seed) -> Self {
        Self {
            brokers: seed.choose("brokers", &[1, 2, 2, 2, 2, 3, 3, 3, 3, 3, 4, 5, 7]),
            voters: seed.choose("voters", &[1, 1, 2, 3, 3, 3, 3, 5]),
            replication_factor: seed.choose("replication factor", &[1, 2, 2, 3, 3, 3, 3, 4]),
            min_isr: seed.choose("min ISR", &[1, 1, 2, 2]),
        }
    }
}

impl Plan {
    pub fn new(seed: Seed) -> Self {
        let layout = if seed.enables("production layout") {
            Layout::for_production(seed)
        } else {
            Layout::any(seed)
        };
        let brokers = layout.brokers;
        let replication_factor = layout.replication_factor.min(brokers);
        let min_isr = layout.min_isr.min(replication_factor);

        // Without dedicated controllers, each voter runs on one of the brokers.
        let has_dedicated_controllers = seed.enables("dedicated controllers");
        let voters = if has_dedicated_controllers {
            layout.voters
        } else {
            layout.voters.min(brokers)
        };

        // Dynamic quorums (KIP-853) exist since release 3.9.
        let has_dynamic_quorum = seed.enables("dynamic quorum");
        let old_releases: &[&str] = if has_dynamic_quorum {
            &["3.9", "4.0", "4.1"]
        } else {
            &["3.7", "3.9", "4.0", "4.1"]
        };

        // The period has no common divisor with that of the workloads.
        let is_tiered = seed.0.is_multiple_of(3);
        let workloads = choose_workloads(seed, is_tiered);
        let needs_latest =
            |it: &Workload| matches!(it, Workload::ShareGroup | Workload::StreamsGroup);
        let is_old = seed.enables("old release") && !workloads.iter().any(needs_latest);

        let (pause_ms, duration_s) = seed.choose(
            "pace",
            &[
                (100, 300),
                (100, 300),
                (300, 500),
                (300, 500),
                (300, 500),
                (300, 500),
                (1000, 600),
                (3000, 900),
            ],
        );

        Self {
            seed,
            brokers,
            voters,
            has_dedicated_controllers,
            has_dynamic_quorum,
            racks: seed.choose("racks", &[0, 0, 2, 3]),
            log_dirs: seed.choose("log directories", &[1, 1, 2, 3]),
            has_metadata_dir: seed.enables("metadata directory"),
            release: is_old.then(|| seed.choose("release", old_releases)),
            replication_factor,
            min_isr,
            is_durable: seed.choose("durable", &[false, false, true]),
            is_tiered,
            workloads,
            pause: Duration::from_millis(pause_ms),
            duration: Duration::from_secs(duration_s),
            fault_duration_max_s: seed.choose("fault duration", &[15, 30, 30, 70]),
            hardware: Hardware {
                cores: seed.choose("cores", &[1, 1, 2, 4]),
                preemption_interval: seed.choose("preemption", &[8, 64, 1024]),
                sync_max: Duration::from_micros(seed.choose("sync", &[200, 2000, 20_000])),
                latency_max: Duration::from_micros(seed.choose("latency", &[200, 2000, 20_000])),
                socket_buffer_bytes: seed.choose("socket buffer", &[2000, 16_000, 64_000]),
                has_ordered_journal: seed.enables("ordered journal"),
            },
        }
    }

    pub fn runs(&self, workload: Workload) -> bool {
        self.workloads.contains(&workload)
    }

    /// Returns whether the seed begins with a node that is away until it needs a metadata snapshot.
    pub fn has_absence(&self) -> bool {
        self.brokers > 1 && self.seed.0.is_multiple_of(5)
    }

    /// Returns whether the rounds are followed by a loss that needs the copy of a compacted log.
    pub fn has_directed_loss(&self) -> bool {
        self.replication_factor > 1 && self.seed.0.is_multiple_of(11)
    }

    /// Returns the settings that all nodes share.
    pub fn settings(&self) -> Vec<(&'static str, String)> {
        let mut settings: Vec<_> = SETTINGS
            .iter()
            .map(|(key, values)| (*key, self.seed.choose(key, values).to_owned()))
            .filter(|(_, value)| !value.is_empty())
            .collect();

        let mut replace = |(key, value): (&'static str, &str)| {
            settings.retain(|(other, _)| *other != key);
            settings.push((key, value.to_owned()));
        };
        if self.runs(Workload::ExpiringTopics) {
            FREQUENT_CLEANUP.into_iter().for_each(&mut replace);
        }
        if self.has_absence() {
            FREQUENT_SNAPSHOTS.into_iter().for_each(&mut replace);
        }

        // Removes the default of a node without a configuration file.
        settings.push(("controller.quorum.bootstrap.servers", String::new()));
        settings.extend(REPLICATION_FACTORS.map(|key| (key, self.replication_factor.to_string())));
        settings.extend(MIN_ISRS.map(|key| (key, self.min_isr.to_string())));

        if self.expires_producers() {
            settings.extend(PRODUCER_EXPIRY.map(|(key, value)| (key, value.to_owned())));
        }
        if self.is_durable {
            settings.push(("log.flush.interval.messages", "1".to_owned()));
        }
        if self.is_tiered {
            settings.push(("ottla.tiered.url", "file:///sim/store/objects".to_owned()));
        }
        if self.runs(Workload::GroupMembers) {
            settings.extend(members::settings(self));
        }
        settings
    }

    /// Returns `replica.lag.time.max.ms`.
    pub fn replica_lag_max(&self) -> Duration {
        self.duration_setting("replica.lag.time.max.ms", 30_000)
    }

    /// Returns whether idle producer ids and transactional ids expire within seconds. The history
    /// checker and the table would take the resulting errors and duplicates for findings.
    pub fn expires_producers(&self) -> bool {
        self.seed.enables("producer expiry")
            && self.runs(Workload::Ledger)
            && !self.runs(Workload::HistoryChecker)
            && !self.runs(Workload::Table)
    }

    /// Returns the value of a shared setting, or `None` if the nodes use its default.
    pub fn setting(&self, key: &str) -> Option<String> {
        self.settings()
            .into_iter()
            .find_map(|(name, value)| (name == key).then_some(value))
    }

    /// Returns the value of a shared setting in milliseconds, whose default is `default_ms`.
    pub fn duration_setting(&self, key: &str, default_ms: u64) -> Duration {
        let value_ms = self.setting(key).and_then(|value| value.parse().ok());
        Duration::from_millis(value_ms.unwrap_or(default_ms))
    }

    pub fn session_timeout(&self) -> Duration {
        self.duration_setting("broker.session.timeout.ms", 9000)
    }
}

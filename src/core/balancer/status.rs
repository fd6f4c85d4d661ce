//! Plans and progress, for commands and the console.
//!
//! A *move* changes the replicas, a log directory or the leader of one partition. In each *round*,
//! the balancer observes the cluster, plans all remaining moves, and starts some of them.
//!
//! Operators request work through *directives*, which are dynamic broker configs. A `drain`
//! directive asks to move all replicas off a broker or a log directory. A broker's *share* is the
//! load that it would have in an even cluster.

use std::fmt;

use serde::Serialize;

/// The state of the balancer's work before the actions of a round.
#[derive(Clone, Debug, Default, Serialize)]
pub struct Status {
    /// The work that has not started.
    pub plan: Plan,
    /// All reassignments and moves between log directories that are in progress.
    pub running: Vec<RunningMove>,
    /// Brokers with a `drain` directive that have no replicas. The balancer unregisters them once
    /// they are fenced.
    pub drained_brokers: Vec<i32>,
    /// Log directories with a `drain` directive that have no replicas, with their brokers.
    pub drained_dirs: Vec<(i32, String)>,
    /// Whether nothing is planned, blocked, moving or left to clean up. Drained brokers may still
    /// wait to be stopped.
    pub is_idle: bool,
}

/// The changes that fulfil the requests of a cluster. Running reassignments count as complete.
#[derive(Clone, Debug, Default, Serialize)]
pub struct Plan {
    /// In the order of their priority; at most one for each partition.
    pub moves: Vec<Move>,
    pub blocked: Vec<Blocked>,
    pub brokers: Vec<BrokerBalance>,
    pub copied_bytes: u64,
    /// No plan that fulfils the requests copies less.
    pub lower_bound_bytes: u64,
    /// Time for the copies at the maximum rates.
    pub duration_ms: u64,
    /// Complete sentences, for example about throttles of other tools.
    pub warnings: Vec<String>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[cfg_attr(feature = "json-schema", derive(schemars::JsonSchema))]
pub struct Move {
    pub topic: String,
    pub partition: i32,
    pub cause: Cause,
    /// Replicas, with the preferred leader first. They are equal if only the leader or a log
    /// directory changes.
    pub from: Vec<i32>,
    pub to: Vec<i32>,
    /// Brokers that receive a copy in a chosen log directory, with its path.
    pub dirs: Vec<(i32, String)>,
    pub copied_bytes: u64,
}

/// Why a partition moves, in descending order of priority.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[cfg_attr(
    feature = "json-schema",
    derive(schemars::JsonSchema),
    schemars(rename = "MoveCause")
)]
#[serde(rename_all = "kebab-case")]
pub enum Cause {
    Repair,
    Disk,
    Drain,
    ReplicationFactor,
    Racks,
    Load,
    Leaders,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[cfg_attr(feature = "json-schema", derive(schemars::JsonSchema))]
pub struct RunningMove {
    pub topic: String,
    pub partition: i32,
    pub from: Vec<i32>,
    pub to: Vec<i32>,
    /// Whether the balancer has started it.
    pub is_own: bool,
    pub total_bytes: u64,
    pub copied_bytes: u64,
}

/// Work that cannot proceed, for all partitions with the same cause, reason and message.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Blocked {
    pub cause: Cause,
    pub reason: Reason,
    /// Complete sentences: the obstacle, and what would help.
    pub message: String,
    /// Number of partitions; 0 if the obstacle concerns no particular one.
    pub partitions: usize,
    /// The first of these partitions, as `topic-index`.
    pub examples: Vec<String>,
}

/// The kind of an obstacle. The order matters: waiting does not remove the reasons up to
/// [`Self::MinIsr`], and [`Plan::refusals`] selects them by comparison.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum Reason {
    TooFewBrokers,
    Racks,
    NoSpace,
    /// The destinations have reached `ottla.broker.max.replicas`.
    ReplicaLimit,
    Cordoned,
    /// The replication factor would be below `min.insync.replicas`.
    MinIsr,
    NoLeader,
    ForeignMove,
    /// Producers write faster than the throttle lets the new replica copy.
    WriteRate,
    /// Too many brokers are fenced at once.
    TooManyFailures,
    /// The controller or a broker has repeatedly not executed the move.
    Rejected,
    /// A broker is in maintenance, offline or catching up, a disk hangs, a replica is damaged, or a
    /// delay has not passed.
    Waiting,
    Paused,
}

/// Load of a broker before and after a plan.
#[derive(Clone, Debug, Default, PartialEq, Serialize)]
#[cfg_attr(feature = "json-schema", derive(schemars::JsonSchema))]
pub struct BrokerBalance {
    pub broker: i32,
    pub rack: Option<String>,
    pub state: BrokerState,
    /// Total size of its log directories; `None` if it is unknown.
    pub capacity_bytes: Option<u64>,
    /// Without the running moves.
    pub before: Load,
    pub after: Load,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
#[cfg_attr(feature = "json-schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "kebab-case")]
pub enum BrokerState {
    #[default]
    Active,
    Fenced,
    Maintenance,
    Draining,
    /// A disk of the broker hangs.
    Hanging,
    Cordoned,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize)]
#[cfg_attr(feature = "json-schema", derive(schemars::JsonSchema))]
pub struct Load {
    pub replicas: u64,
    pub leaders: u64,
    pub size_bytes: u64,
    /// Of all replicas.
    pub written_bytes_per_s: u64,
    /// Produced and consumed, of the partitions that it leads.
    pub client_bytes_per_s: u64,
    /// Largest deviation of these figures from the broker's share, with its sign. Negligible
    /// differences count as 0.
    pub deviation_percent: f64,
    /// The figure that has this deviation, such as `leaders`.
    pub deviation_of: Option<&'static str>,
}

impl Plan {
    /// Returns the obstacles that waiting does not remove. A command refuses a request that adds
    /// one.
    pub fn refusals(&self) -> impl Iterator<Item = &Blocked> {
        self.blocked
            .iter()
            .filter(|blocked| blocked.reason <= Reason::MinIsr)
    }
}

impl Move {
    /// Returns the brokers that get a new replica.
    pub fn added(&self) -> impl Iterator<Item = i32> + '_ {
        self.to
            .iter()
            .copied()
            .filter(|broker| !self.from.contains(broker))
    }

    pub(crate) fn adds_replica(&self) -> bool {
        self.added().next().is_some()
    }

    /// Returns the brokers that move their replica to another log directory.
    pub fn dir_moves(&self) -> impl Iterator<Item = i32> + '_ {
        self.dirs
            .iter()
            .map(|(broker, _)| *broker)
            .filter(|broker| self.from.contains(broker))
    }
}

impl fmt::Display for Cause {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.serialize(f)
    }
}

impl fmt::Display for Reason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.serialize(f)
    }
}

impl fmt::Display for BrokerState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.serialize(f)
    }
}

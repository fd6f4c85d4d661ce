//! Plans and controls the moves of replicas and leaders. It has no I/O and no clock (decision 30).

mod action;
mod cluster;
mod status;

pub use action::{Action, ConfigChange, ConfigOperation, DirChange, Reassignment};
pub use cluster::{Broker, Cluster, Log, LogDir, Partition, Replica, Topic, Traffic};
pub use status::{Blocked, BrokerBalance, BrokerState, Cause, Load, Move, Plan, Reason, RunningMove, Status};

/// The state machine. It stores no plan: each round derives the next actions from the cluster.
#[derive(Debug, Default)]
pub struct Balancer {}

/// Result of one observation of the cluster.
#[derive(Clone, Debug, Default)]
pub struct Round {
    pub actions: Vec<Action>,
    /// The moves that the actions start.
    pub started: Vec<Move>,
    pub status: Status,
}

impl Balancer {
    /// Returns the next actions. `cluster` must reflect the actions of the previous round. `now_ms` is a monotonic time.
    pub fn round(&mut self, _cluster: &Cluster, _now_ms: u64) -> Round {
        Round::default()
    }

    /// Returns the status without starting a round, for callers that do not execute actions.
    pub fn status(&mut self, _cluster: &Cluster, _now_ms: u64) -> Status {
        Status::default()
    }

    /// Like [`Self::round`], but deletes all requests and `auto`, and cancels the balancer's moves. The caller repeats it until
    /// the status is idle.
    pub fn stop(&mut self, _cluster: &Cluster, _now_ms: u64) -> Round {
        Round::default()
    }
}

/// Plans the requests in [`Cluster::markers`], regardless of pauses and of `auto`. For a preview, the caller adds the markers
/// that it is about to write, and any hypothetical brokers.
pub fn plan(_cluster: &Cluster) -> Plan {
    Plan::default()
}

//! The balancer's output: requests of the Admin API.
//!
//! In each *round*, the balancer turns one observation of the cluster into a list of actions. The
//! *driver* is the broker or command that runs the rounds and sends these requests.

use ottla_base::TopicPartition;
use ottla_config::balancer::Directive;

/// One step of a round. The driver executes the actions in order, and abandons the round when one
/// fails. An error of a single partition is not a failure of the action.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Action {
    /// IncrementalAlterConfigs for the cluster-wide broker defaults.
    AlterDefaults(Vec<ConfigChange>),
    /// IncrementalAlterConfigs for one broker.
    AlterBroker(i32, Vec<ConfigChange>),
    /// IncrementalAlterConfigs for topics. A topic that no longer exists is not a failure.
    AlterTopics(Vec<(String, Vec<ConfigChange>)>),
    /// AlterReplicaLogDirs. For a replica that does not exist yet, the broker returns
    /// REPLICA_NOT_AVAILABLE and remembers the path.
    MoveToDirs(Vec<DirChange>),
    /// AlterPartitionReassignments.
    Reassign(Vec<Reassignment>),
    /// ElectLeaders for the preferred replicas.
    Elect(Vec<TopicPartition>),
    /// UnregisterBroker.
    Unregister(i32),
}

/// A change of one config in an IncrementalAlterConfigs request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ConfigChange {
    pub name: String,
    pub operation: ConfigOperation,
}

/// The operations of IncrementalAlterConfigs (KIP-339).
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ConfigOperation {
    Set(String),
    Delete,
    Append(String),
    Subtract(String),
}

/// Places the replica of a partition on `broker` in the log directory `path`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DirChange {
    pub partition: TopicPartition,
    pub broker: i32,
    pub path: String,
}

/// Starts or cancels the reassignment of one partition.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Reassignment {
    pub partition: TopicPartition,
    /// The replicas that the balancer has seen, in order. Ottla's controller rejects the change if
    /// they differ, and a new target if a reassignment is running.
    pub expected: Vec<i32>,
    /// `None` cancels the running reassignment.
    pub target: Option<Vec<i32>>,
}

impl ConfigChange {
    pub(crate) fn set(name: impl ToString, value: impl ToString) -> Self {
        Self {
            name: name.to_string(),
            operation: ConfigOperation::Set(value.to_string()),
        }
    }

    /// Returns the change that stores a directive: a config in which the balancer keeps its state.
    /// Its name is its content, because Apache Kafka hides the values of such configs.
    pub(crate) fn mark(directive: &Directive) -> Self {
        Self::set(directive, Directive::VALUE)
    }

    pub(crate) fn delete(name: impl ToString) -> Self {
        Self {
            name: name.to_string(),
            operation: ConfigOperation::Delete,
        }
    }
}

impl Action {
    /// Returns whether the action changes nothing, so that no request is needed.
    pub fn is_empty(&self) -> bool {
        match self {
            Self::AlterDefaults(changes) | Self::AlterBroker(_, changes) => changes.is_empty(),
            Self::AlterTopics(topics) => topics.is_empty(),
            Self::MoveToDirs(changes) => changes.is_empty(),
            Self::Reassign(changes) => changes.is_empty(),
            Self::Elect(partitions) => partitions.is_empty(),
            Self::Unregister(_) => false,
        }
    }
}

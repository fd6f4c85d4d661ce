//! Errors of operations.

use ottla_client::{ApiError, ClientError, join};
use ottla_peers::MemoryExhausted;
use thiserror::Error;

/// Reason why an operation fails. The messages name no commands or options; the caller can add
/// advice.
#[derive(Debug, Error)]
pub enum OperationError {
    #[error(transparent)]
    Client(#[from] ClientError),
    /// The arguments contradict each other or the state of the cluster.
    #[error("{0}")]
    Invalid(String),
    /// The cluster cannot apply the change. Each line of the message is one failure.
    #[error("{0}")]
    Failed(String),
    #[error("topic {name} does not exist")]
    UnknownTopic {
        name: String,
        similar: Option<String>,
    },
    #[error("{0} is not a valid topic name")]
    InvalidTopicName(String),
    #[error("group {0} does not exist")]
    UnknownGroup(String),
    #[error("group {id} has {}", members_text(.members))]
    GroupHasMembers { id: String, members: usize },
    #[error("group {0} has no committed offsets")]
    NoCommittedOffsets(String),
    #[error("broker {id} is not running. Running brokers: {}", join(.running, ", "))]
    BrokerNotRunning { id: i32, running: Vec<i32> },
}

fn members_text(count: &usize) -> &'static str {
    if *count == 1 { "a member" } else { "members" }
}

impl From<ApiError> for OperationError {
    fn from(error: ApiError) -> Self {
        Self::Client(error.into())
    }
}

impl From<MemoryExhausted> for OperationError {
    fn from(error: MemoryExhausted) -> Self {
        Self::Failed(error.to_string())
    }
}

//! Errors of partition operations.

use std::sync::LazyLock;
use std::time::Instant;

use ottla_base::ErrorCode;
use ottla_base::log_limit::LogLimit;
use ottla_storage::log::DeleteRecordsError;
use ottla_storage::{AppendError, ReadError, StorageError};
use tracing::warn;

static FAILED_READS: LazyLock<LogLimit> = LazyLock::new(LogLimit::default);

/// Error of a partition operation. [`ReplicaError::code`] returns the error code for the client.
#[derive(Debug, thiserror::Error)]
pub enum ReplicaError {
    #[error("the topic was deleted")]
    UnknownPartition,
    #[error("this node is not the partition's leader")]
    NotLeader,
    #[error("the log directory of the partition is offline")]
    Offline,
    #[error(
        "the topic has remote.storage.enable=true, but tiered storage is not configured on this \
         broker"
    )]
    Tiered,
    /// The read must be repeated later, usually after a download. The waiting requests of the
    /// partition are woken when a download ends.
    #[error("the records are being downloaded from remote storage")]
    RemotePending,
    /// A read from remote storage has failed.
    #[error("{0}")]
    Remote(String),
    #[error("{in_sync} replicas are in sync, but min.insync.replicas is {required}")]
    NotEnoughReplicas { in_sync: usize, required: usize },
    #[error("the leader epoch of the request is older than the current one")]
    FencedLeaderEpoch,
    #[error("the leader epoch of the request is newer than the current one")]
    UnknownLeaderEpoch,
    #[error("the offset is outside the log")]
    OffsetOutOfRange,
    #[error("the high watermark has not reached the start of the leader epoch yet")]
    OffsetNotAvailable,
    #[error("records of a topic without cleanup.policy=delete cannot be deleted")]
    NotDeletable,
    #[error("the broker is not a replica of the partition")]
    UnknownReplica,
    #[error("the leader sent no records that can be appended")]
    NothingUsable,
    #[error("the log ends in a range that the leader has dropped as lost; waiting for its repair")]
    EndsInDroppedRange,
    /// A follower could not remove the local records that compaction has removed from the leader's
    /// log.
    #[error("the log is not reconciled with the compacted log of the leader: {0}")]
    NotReconciled(String),
    #[error("replication timed out")]
    TimedOut,
    #[error(transparent)]
    Append(#[from] AppendError),
    #[error(transparent)]
    Read(#[from] ReadError),
    #[error(transparent)]
    Storage(#[from] StorageError),
}

impl ReplicaError {
    /// Returns whether a look-up that must not block needs data that is not in memory. The caller
    /// must then repeat it on a thread that may block, and must not send the error to the client.
    pub fn would_block(&self) -> bool {
        matches!(
            self,
            Self::Storage(StorageError::WouldBlock)
                | Self::Read(ReadError::Storage(StorageError::WouldBlock))
        )
    }

    /// Logs the error of a read if it is an I/O error, whose cause the client does not receive. A
    /// missing file is not logged, because a concurrent deletion can remove it.
    pub fn log_failed_read(&self) {
        if let Self::Storage(error) | Self::Read(ReadError::Storage(error)) = self
            && matches!(error, StorageError::Io { .. })
            && !error.is_not_found()
            && let Some(suppressed) = FAILED_READS.admit(Instant::now())
        {
            warn!(%error, suppressed, "failed to read a log");
        }
    }

    /// Returns whether opening or truncating the log may succeed later: disk space, file
    /// descriptors or memory were exhausted, or the topic uses tiered storage, which can be
    /// disabled again.
    pub(crate) fn is_transient(&self) -> bool {
        match self {
            Self::Tiered => true,
            Self::Storage(error) => error.is_transient(),
            _ => false,
        }
    }

    /// Returns Kafka's error code for this error.
    pub fn code(&self) -> ErrorCode {
        match self {
            Self::UnknownPartition => ErrorCode::UnknownTopicOrPartition,
            Self::NotLeader => ErrorCode::NotLeaderOrFollower,
            Self::Offline | Self::Tiered | Self::Storage(_) => ErrorCode::KafkaStorageError,
            Self::NotEnoughReplicas { .. } => ErrorCode::NotEnoughReplicas,
            Self::FencedLeaderEpoch => ErrorCode::FencedLeaderEpoch,
            // During a reassignment, a new follower may fetch before the leader has the metadata
            // that adds it. Like a follower with a newer epoch, it only has to retry.
            Self::UnknownLeaderEpoch | Self::UnknownReplica => ErrorCode::UnknownLeaderEpoch,
            Self::OffsetOutOfRange => ErrorCode::OffsetOutOfRange,
            Self::OffsetNotAvailable => ErrorCode::OffsetNotAvailable,
            Self::NotDeletable => ErrorCode::PolicyViolation,
            Self::NothingUsable | Self::EndsInDroppedRange | Self::NotReconciled(_) => {
                ErrorCode::CorruptMessage
            }
            Self::TimedOut => ErrorCode::RequestTimedOut,
            Self::RemotePending => ErrorCode::ReplicaNotAvailable,
            Self::Remote(_) => ErrorCode::UnknownServerError,
            Self::Append(error) => append_code(error),
            Self::Read(error) => read_code(error),
        }
    }
}

impl From<DeleteRecordsError> for ReplicaError {
    fn from(error: DeleteRecordsError) -> Self {
        match error {
            DeleteRecordsError::OffsetOutOfRange { .. } => Self::OffsetOutOfRange,
            DeleteRecordsError::Storage(error) => error.into(),
        }
    }
}

fn append_code(error: &AppendError) -> ErrorCode {
    match error {
        AppendError::InvalidProducerEpoch(_) => ErrorCode::InvalidProducerEpoch,
        AppendError::OutOfOrderSequence(_) => ErrorCode::OutOfOrderSequenceNumber,
        AppendError::InvalidTxnState(_) => ErrorCode::InvalidTxnState,
        AppendError::CoordinatorFenced(_) => ErrorCode::TransactionCoordinatorFenced,
        AppendError::RecordListTooLarge { .. } => ErrorCode::RecordListTooLarge,
        AppendError::Malformed(_) => ErrorCode::CorruptMessage,
        AppendError::NotAtLogEnd { .. } => ErrorCode::UnknownServerError,
        // The partition was deleted or moved to another log directory during the append. The client
        // refreshes its metadata and retries.
        AppendError::Closed => ErrorCode::NotLeaderOrFollower,
        AppendError::Storage(_) | AppendError::AfterFailedWrite => ErrorCode::KafkaStorageError,
    }
}

fn read_code(error: &ReadError) -> ErrorCode {
    match error {
        ReadError::OffsetOutOfRange { .. } => ErrorCode::OffsetOutOfRange,
        ReadError::Tiered => ErrorCode::OffsetMovedToTieredStorage,
        ReadError::RemoteUnknown => ErrorCode::ReplicaNotAvailable,
        ReadError::Corrupt { .. } => ErrorCode::CorruptMessage,
        ReadError::Storage(_) => ErrorCode::KafkaStorageError,
    }
}

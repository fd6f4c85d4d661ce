//! State of one partition of a Produce request, from its lookup to its result.

use std::sync::Arc;

use bytes::Bytes;
use ottla_activity::ClientFlags;
use ottla_base::ErrorCode;
use ottla_replica::{Partition, Queued, ReplicaError, SubmittedJob};
use ottla_storage::batch::{BatchHeader, RecordError};
use ottla_storage::{AppendError, AppendInfo, AppendOrigin};
use ottla_wire::TopicKey;

use crate::Ctx;
use crate::event_counts::InvalidRecords;

/// The entry of one partition in a Produce request.
pub(super) struct ProducePartition {
    pub topic: TopicKey,
    pub index: i32,
    pub state: State,
    pub summary: BatchSummary,
}

/// Properties of a batch for the counters of the connection. The batch itself is released after the
/// append.
#[derive(Clone, Copy, Default)]
pub(super) struct BatchSummary {
    pub bytes: u32,
    pub settings: ClientFlags,
}

impl BatchSummary {
    pub fn of(header: &BatchHeader, acks: ClientFlags) -> Self {
        Self {
            bytes: header.size_bytes() as u32,
            settings: acks
                | ClientFlags::codec(header.attributes)
                | ClientFlags::IDEMPOTENT.only_if(header.has_producer_id())
                | ClientFlags::TRANSACTIONAL.only_if(header.is_transactional()),
        }
    }
}

/// A partition passes through these states in order, and may skip some.
pub(super) enum State {
    Pending(PendingBatch),
    /// The append is queued for the thread of the log directory.
    Queued(Arc<Partition>, Queued<Result<AppendInfo, ReplicaError>>),
    Appended(Arc<Partition>, AppendInfo),
    Failed(Failure),
}

/// A batch that is not validated yet, and its target partition.
pub(super) struct PendingBatch {
    pub partition: Arc<Partition>,
    pub batch: Bytes,
    /// Header of the batch, if it is transactional.
    pub transactional: Option<BatchHeader>,
    pub origin: AppendOrigin,
}

impl State {
    /// Returns the state after an append has been submitted to the partition.
    pub fn submitted(
        partition: Arc<Partition>,
        job: SubmittedJob<Result<AppendInfo, ReplicaError>>,
    ) -> Self {
        match job {
            SubmittedJob::Done(Ok(info)) => Self::Appended(partition, info),
            SubmittedJob::Done(Err(error)) => {
                Self::Failed(not_appended(&error, partition.log().log_start_offset()))
            }
            SubmittedJob::Queued(queued) => Self::Queued(partition, queued),
        }
    }

    /// Returns the pending batch and its header if the batch is transactional.
    pub fn transactional(&self) -> Option<(&PendingBatch, &BatchHeader)> {
        let Self::Pending(pending) = self else {
            return None;
        };
        Some((pending, pending.transactional.as_ref()?))
    }

    pub fn appended(&self) -> Option<(&Arc<Partition>, &AppendInfo)> {
        match self {
            Self::Appended(partition, info) => Some((partition, info)),
            Self::Pending(_) | Self::Queued(..) | Self::Failed(_) => None,
        }
    }
}

/// Reason why a batch was not appended or not acknowledged.
pub(super) struct Failure {
    pub code: ErrorCode,
    /// -1 if the response does not report it.
    pub log_start_offset: i64,
    pub record_errors: Vec<RecordError>,
    pub message: Option<String>,
    /// Leader id and leader epoch, if the request was sent to the wrong broker.
    pub current_leader: Option<(i32, i32)>,
    /// Set if the batch as a whole is invalid for a reason that has a metric.
    pub invalid: Option<InvalidRecords>,
}

impl Failure {
    /// Limits the record errors to `left`, the number that the response may still describe, and
    /// subtracts those that remain. The first one is always kept, so that each rejected batch has
    /// an explanation.
    pub fn limit_record_errors(&mut self, left: &mut usize) {
        self.record_errors.truncate((*left).max(1));
        self.record_errors.shrink_to_fit();
        *left = left.saturating_sub(self.record_errors.len());
    }

    /// Adds this failure to the metrics.
    #[cold]
    pub fn record(&self, ctx: &Ctx) {
        let meters = &ctx.node.meters;
        meters.failures.record_error(ctx.api_key, self.code);

        if let Some(reason) = self.invalid {
            meters.events.record_invalid(reason, 1);
        }

        let without_key = self
            .record_errors
            .iter()
            .filter(|error| error.is_missing_key())
            .count();
        if without_key > 0 {
            meters
                .events
                .record_invalid(InvalidRecords::MissingKey, without_key as u64);
        }
    }
}

impl From<ErrorCode> for Failure {
    fn from(code: ErrorCode) -> Self {
        Self {
            code,
            log_start_offset: -1,
            record_errors: Vec::new(),
            message: None,
            current_leader: None,
            invalid: None,
        }
    }
}

/// Converts the error of an append. If the producer state has rejected the batch, because of its
/// epoch, its sequence or its transaction, the response contains the log start offset. It shows the
/// producer whether its earlier batches have been deleted.
fn not_appended(error: &ReplicaError, log_start_offset: i64) -> Failure {
    tracing::debug!(%error, "produce failed");

    let is_producer_error = matches!(
        error,
        ReplicaError::Append(
            AppendError::InvalidProducerEpoch(_)
                | AppendError::OutOfOrderSequence(_)
                | AppendError::InvalidTxnState(_)
        )
    );

    Failure {
        log_start_offset: if is_producer_error {
            log_start_offset
        } else {
            -1
        },
        ..error.code().into()
    }
}

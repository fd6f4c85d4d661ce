//! Writes transaction markers to the partitions of this node, for WriteTxnMarkers requests of other
//! coordinators and directly for the coordinator of this node.
//!
//! Partitions of `__consumer_offsets` contain pending offsets, so their markers are written by the
//! group coordinator, which keeps them in order with its own records.

use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use futures::future::{BoxFuture, join_all, ready};
use ottla_base::retry::Backoff;
use ottla_base::{Clock, ErrorCode, TopicPartition};
use ottla_metadata::Image;
use ottla_replica::{Acks, Partition, ReplicaError, ReplicaManager};
use ottla_storage::batch::ValidBatch;
use ottla_storage::batch::control::{EndTxn, end_txn_marker};
use ottla_storage::{AppendInfo, AppendOrigin, Log};
use tokio::time::{Instant, timeout_at};

use super::GroupCoordinator;
use super::group_coordinator::internal_topics::CONSUMER_OFFSETS;

/// Result of a transaction, as sent by its coordinator.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TxnMarker {
    pub producer_id: i64,
    /// With `transaction.version` 2, the epoch of the producer's next transaction; otherwise the
    /// epoch with which the records of this transaction were written.
    pub producer_epoch: i16,
    pub kind: EndTxn,
    /// Leader epoch of the coordinator's partition. Markers from an older coordinator are rejected.
    pub coordinator_epoch: i32,
    /// Level of `transaction.version` under which the transaction ran.
    pub transaction_version: i16,
}

impl TxnMarker {
    /// Builds the control batch of this marker.
    pub(super) fn batch(&self, now_ms: i64) -> Result<ValidBatch, ErrorCode> {
        let batch = end_txn_marker(
            self.kind,
            self.producer_id,
            self.producer_epoch,
            self.coordinator_epoch,
            now_ms,
        );
        ValidBatch::trusted(&batch).map_err(|_| ErrorCode::UnknownServerError)
    }

    pub(super) fn origin(&self) -> AppendOrigin {
        AppendOrigin::TxnMarker {
            transaction_version: self.transaction_version,
        }
    }
}

/// Writes markers on this node.
pub struct MarkerWriter {
    replicas: Arc<ReplicaManager>,
    groups: Arc<GroupCoordinator>,
    clock: Arc<dyn Clock>,
    /// How long a marker waits for the disk and the replicas: `request.timeout.ms`.
    timeout: Duration,
}

impl MarkerWriter {
    pub fn new(
        replicas: Arc<ReplicaManager>,
        groups: Arc<GroupCoordinator>,
        clock: Arc<dyn Clock>,
        timeout: Duration,
    ) -> Self {
        Self {
            replicas,
            groups,
            clock,
            timeout,
        }
    }

    /// Returns the image of the replica manager, which receives each metadata change first.
    pub(crate) fn image(&self) -> Arc<Image> {
        self.replicas.image()
    }

    /// Writes the marker to each partition and waits until all in-sync replicas have it. Returns
    /// one result per partition, in the given order. Writing the same marker again is allowed.
    pub async fn write(&self, marker: TxnMarker, partitions: &[TopicPartition]) -> Vec<ErrorCode> {
        let deadline = Instant::now() + self.timeout;

        // `write_one` queues its append before it returns the future, so all appends are queued
        // before the first wait.
        let written: Vec<_> = partitions
            .iter()
            .map(|partition| {
                let written = self.write_one(marker, partition, deadline);
                let synced = self.synced_if_abort(marker, partition, written);

                // If the disk hangs, the coordinator must be able to retry with the next leader.
                timeout_at(deadline, synced).map(|it| it.unwrap_or(ErrorCode::RequestTimedOut))
            })
            .collect();
        join_all(written).await
    }

    /// Returns the kind of the last marker of a producer, if its timestamp is at least `since_ms`.
    /// Returns `None` if the log cannot be read, or if this node has lost no writes.
    ///
    /// After a power failure, `__transaction_state` may lack records although the markers that
    /// followed them have survived. The marker then shows how the transaction has ended.
    pub async fn last_marker_after_loss(
        &self,
        name: &TopicPartition,
        producer_id: i64,
        since_ms: i64,
    ) -> Option<EndTxn> {
        // The lookup compares timestamps, which can give a wrong result. It is therefore only used
        // if records may have been lost.
        if self.has_all_earlier_writes() {
            return None;
        }

        let partition = self.replicas.by_name(&name.topic, name.partition)?;
        let mut backoff = Backoff::default();
        loop {
            let lookup = move |log: &Log| log.last_marker_since(producer_id, since_ms);
            match partition.cold_read(lookup).await {
                Some(Ok(marker)) => return marker,
                // A lack of file descriptors must not count as a missing marker.
                Some(Err(error)) if error.is_transient() => {
                    tokio::time::sleep(backoff.next_delay()).await;
                }
                // The read has failed, or its blocking thread has panicked.
                Some(Err(_)) | None => return None,
            }
        }
    }

    /// Returns whether this node has all writes of the previous process, which has either shut down
    /// cleanly or crashed without a loss of the page cache.
    fn has_all_earlier_writes(&self) -> bool {
        // A log directory reports the previous broker epoch only if it has all those writes.
        let dirs = self.replicas.log_dirs().dirs();
        dirs.iter().all(|dir| dir.previous_broker_epoch().is_some())
    }

    /// Waits for `written`, and then syncs an abort marker if the partition has no other replica.
    ///
    /// A power failure could otherwise remove the marker and keep the aborted records. The
    /// transaction would be open again, and the producer's next commit marker would commit them.
    async fn synced_if_abort(
        &self,
        marker: TxnMarker,
        name: &TopicPartition,
        written: impl Future<Output = ErrorCode>,
    ) -> ErrorCode {
        let error = written.await;
        if error != ErrorCode::None || marker.kind != EndTxn::Abort {
            return error;
        }

        let Some(partition) = self.replicas.by_name(&name.topic, name.partition) else {
            return ErrorCode::UnknownTopicOrPartition;
        };
        match partition.sync_if_only_replica().await {
            Ok(()) => ErrorCode::None,
            Err(error) => error.code(),
        }
    }

    /// Queues the append of a marker. The future resolves when the marker is committed or has
    /// failed.
    fn write_one(
        &self,
        marker: TxnMarker,
        name: &TopicPartition,
        deadline: Instant,
    ) -> BoxFuture<'static, ErrorCode> {
        let Some(partition) = self.replicas.by_name(&name.topic, name.partition) else {
            return ready(ErrorCode::UnknownTopicOrPartition).boxed();
        };
        if marker.producer_id < 0 || marker.producer_epoch < 0 || marker.transaction_version < 0 {
            return ready(ErrorCode::InvalidRequest).boxed();
        }

        if *name.topic == *CONSUMER_OFFSETS {
            let ended = self.groups.end_transaction(name.partition, marker);
            return ended
                .map(|result| match result {
                    Ok(()) => ErrorCode::None,
                    Err(error) => coordinator_error(error),
                })
                .boxed();
        }

        let now_ms = self.clock.now_ms();
        let mut batch = match marker.batch(now_ms) {
            Ok(batch) => batch,
            Err(error) => return ready(error).boxed(),
        };

        // The marker gets the timestamp type of the topic. The checksum covers that attribute, so
        // it is computed again.
        let timestamp_type = partition.client_rules().timestamp_type;
        batch.header.set_timestamp_type(timestamp_type);
        batch.header.crc = batch.header.compute_crc(&batch.body);

        let appended = partition.append_queued(batch, marker.origin(), Acks::All, now_ms);
        committed(partition, appended, deadline).boxed()
    }
}

/// Waits for an append, for its fsync if one is required, and for the in-sync replicas.
async fn committed(
    partition: Arc<Partition>,
    appended: impl Future<Output = Result<AppendInfo, ReplicaError>>,
    deadline: Instant,
) -> ErrorCode {
    let info = match appended.await {
        Ok(info) => info,
        Err(error) => {
            // The coordinator that sent the marker also logs the error, once for all partitions.
            tracing::debug!(partition = %partition.name(), %error, "transaction marker refused");
            return error.code();
        }
    };

    if let Err(error) = partition.sync_if_required(&info).await {
        return error.code();
    }

    let waited = partition.wait_committed(&info, deadline).await;
    waited.err().unwrap_or(ErrorCode::None)
}

/// Converts coordinator errors to NOT_LEADER_OR_FOLLOWER. A transaction coordinator expects errors
/// of partition leaders, not of group coordinators that are loading.
fn coordinator_error(error: ErrorCode) -> ErrorCode {
    match error {
        ErrorCode::CoordinatorNotAvailable
        | ErrorCode::CoordinatorLoadInProgress
        | ErrorCode::NotCoordinator => ErrorCode::NotLeaderOrFollower,
        other => other,
    }
}

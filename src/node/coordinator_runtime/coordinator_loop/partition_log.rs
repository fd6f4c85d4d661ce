//! The log of a coordinator's state machine: a partition that this node leads.
//!
//! The *loop* is the task that drives the state machine and appends its records. It uses the log
//! through the `CoordinatorLog` trait, so that tests can replace the partition.

use std::os::unix::fs::FileExt;
use std::sync::Arc;

use ottla_base::{Clock, ErrorCode};
use ottla_replica::purgatory::Registration;
use ottla_replica::{NO_EPOCH, Partition, ReplicaError};
use ottla_storage::batch::ValidBatch;
use ottla_storage::{AppendInfo, AppendOrigin, ReadBound, ReadError, ReadOptions};
use ottla_tasks::critical;
use tokio::sync::Notify;
use tracing::warn;

/// Log operations that the coordinator loop needs.
pub trait CoordinatorLog: Send + Sync + 'static {
    /// Guard that keeps the notification registered.
    type Watch: Send;

    /// Appends a batch and returns the offset of its first record. A new leader may still truncate
    /// the record until [`CoordinatorLog::committed_end`] has passed it.
    fn append(
        &self,
        batch: ValidBatch,
        origin: AppendOrigin,
    ) -> impl Future<Output = Result<i64, ErrorCode>> + Send;

    /// Returns the offset before which all records are committed. Fails if this node no longer
    /// leads the partition.
    fn committed_end(&self) -> Result<i64, ErrorCode>;

    /// Returns the maximum batch size.
    fn batch_bytes_max(&self) -> usize;

    /// Notifies `waiter` whenever [`CoordinatorLog::committed_end`] may have changed.
    fn watch(&self, waiter: &Arc<Notify>) -> Self::Watch;

    fn start_offset(&self) -> i64;
    fn end_offset(&self) -> i64;

    /// Returns whether a repair has restored records that a load may have skipped.
    fn has_restored_records(&self) -> bool {
        false
    }

    /// Replaces the contents of `into` with log data, beginning with the batch that contains
    /// `offset`: at least one complete batch, and possibly a partial one at the end. Returns no
    /// data at the end of the log.
    fn read(
        &self,
        offset: i64,
        max_bytes: usize,
        into: &mut Vec<u8>,
    ) -> Result<(), CoordinatorLogError>;
}

#[derive(Debug, thiserror::Error)]
pub enum CoordinatorLogError {
    #[error(transparent)]
    Read(#[from] ReadError),
    #[error(transparent)]
    Io(#[from] std::io::Error),
}

impl CoordinatorLogError {
    /// Returns whether a later read may succeed: file descriptors or memory are exhausted, or the
    /// log awaits a repair.
    pub(super) fn is_transient(&self) -> bool {
        match self {
            Self::Read(ReadError::Storage(error)) => error.is_transient(),
            Self::Read(error) => matches!(error, ReadError::Corrupt { .. }),
            Self::Io(error) => ottla_base::retry::is_transient(error),
        }
    }
}

/// A partition of this node as the log of a coordinator.
pub struct PartitionLog {
    partition: Arc<Partition>,
    clock: Arc<dyn Clock>,
    runtime: tokio::runtime::Handle,
    /// The leader epoch before the load.
    loaded_epoch: i32,
    /// [`Partition::filled_gaps`] before the load.
    filled_gaps: u64,
}

impl PartitionLog {
    pub fn new(
        partition: Arc<Partition>,
        clock: Arc<dyn Clock>,
        runtime: tokio::runtime::Handle,
    ) -> Self {
        Self {
            loaded_epoch: partition.leader_epoch(),
            filled_gaps: partition.filled_gaps(),
            partition,
            clock,
            runtime,
        }
    }
}

impl CoordinatorLog for PartitionLog {
    type Watch = Registration;

    async fn append(&self, batch: ValidBatch, origin: AppendOrigin) -> Result<i64, ErrorCode> {
        // The append returns without waiting for replicas. The loop watches `committed_end`
        // instead.
        let now_ms = self.clock.now_ms();
        let job = self
            .partition
            .append_from_state(batch, origin, self.loaded_epoch, now_ms);
        // There is no result if the thread that writes to this log directory has stopped.
        let appended = job.done().await.unwrap_or(Err(ReplicaError::Offline));
        let info = appended.map_err(|error| error.code())?;

        let first_offset = info.first_offset;
        if info.flush_due {
            // `flush.messages` is reached. Sync in the background: the high watermark advances
            // after the sync, which wakes the loop.
            let sync = sync(self.partition.clone(), info);
            self.runtime.spawn(critical("coordinator log sync", sync));
        }
        Ok(first_offset)
    }

    fn committed_end(&self) -> Result<i64, ErrorCode> {
        // Read the high watermark first, and check the role afterwards. In the other order, this
        // node could become a follower in between, and replace its uncommitted records with those
        // of the new leader. The high watermark would then confirm records that no longer exist.
        let high_watermark = self.partition.log().high_watermark();
        self.partition
            .check_leader(NO_EPOCH)
            .map_err(|error| error.code())?;
        Ok(high_watermark)
    }

    fn batch_bytes_max(&self) -> usize {
        let log = self.partition.log();
        // A batch must also fit into one segment.
        let bytes_max = log.setting(|config| config.max_message_bytes.min(config.segment_bytes));
        usize::try_from(bytes_max).unwrap_or(0)
    }

    fn watch(&self, waiter: &Arc<Notify>) -> Registration {
        self.partition.register(waiter)
    }

    fn start_offset(&self) -> i64 {
        self.partition.log().log_start_offset()
    }

    fn end_offset(&self) -> i64 {
        self.partition.log().log_end_offset()
    }

    fn has_restored_records(&self) -> bool {
        self.partition.filled_gaps() != self.filled_gaps
    }

    fn read(
        &self,
        offset: i64,
        max_bytes: usize,
        into: &mut Vec<u8>,
    ) -> Result<(), CoordinatorLogError> {
        let log = self.partition.log();
        let result = log.read(&ReadOptions {
            // Check the batches even if this process has written or checked them before.
            verify: true,
            ..ReadOptions::new(offset, max_bytes, ReadBound::LogEnd)
        });
        let Some(slice) = result?.slice else {
            into.clear();
            return Ok(());
        };

        into.resize(slice.len, 0);
        slice.file.read_exact_at(into, slice.position)?;
        Ok(())
    }
}

async fn sync(partition: Arc<Partition>, info: AppendInfo) {
    if let Err(error) = partition.sync_if_required(&info).await {
        warn!(partition = %partition.name(), %error, "failed to sync coordinator records");
    }
}

#[cfg(test)]
mod tests {
    use ottla_replica::Acks;
    use ottla_replica::test_node::{TestNode, batch};

    use super::*;

    #[tokio::test]
    async fn a_coordinator_does_not_load_over_a_damaged_batch() {
        let (node, partition) = TestNode::with_leader();
        for _ in 0..4 {
            partition
                .append_blocking(batch(1), AppendOrigin::Client, Acks::All, 0)
                .unwrap();
        }
        assert!(node.damage_log(250));

        let log = PartitionLog::new(
            partition,
            node.clock.clone(),
            tokio::runtime::Handle::current(),
        );

        let mut bytes = Vec::new();
        log.read(0, 1 << 20, &mut bytes).unwrap();
        assert_eq!(bytes.len(), batch(1).size_bytes());

        let error = log.read(1, 1 << 20, &mut bytes).unwrap_err();
        assert!(matches!(
            error,
            CoordinatorLogError::Read(ReadError::Corrupt { .. })
        ));
    }
}

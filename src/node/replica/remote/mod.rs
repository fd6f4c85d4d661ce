//! Interface to tiered storage (KIP-405), which the crate `tier` implements.
//!
//! The *local start offset* is the first offset on this broker's disk. Earlier records exist only
//! in remote storage, and a read of them fails with `ReadError::Tiered`. A follower does not copy
//! these records: it restarts its log at the end of a remote segment, with the producer state and
//! the leader epochs from there. All other readers call `Partition::read_remote`.
//!
//! *Damage* is a range of offsets whose batches are corrupt or missing on the disk. The *repair*
//! fetches them from other replicas. A *suspected gap* is a range of offsets without records that
//! the repair has not compared with the other replicas yet.

pub mod tiered;

use std::ops::Range;
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use futures::future::BoxFuture;
use ottla_base::TopicPartition;
use ottla_storage::{Blocking, FoundTimestamp, LogPrefix, ReadOptions, ReadResult, StorageError};

use crate::{FetchPosition, Partition, ReplicaError, ReplicaManager};

/// Time for which a failed read is reported.
const READ_ERROR_REPORTED_FOR: Duration = Duration::from_secs(60);

/// How a request uses the result of a remote read.
#[derive(Clone, Copy, Debug, Default)]
pub struct RemoteReader {
    /// Size of the remote records that the response already has from other partitions.
    pub response_bytes: usize,
    /// Set if the request uses only this many of the returned records, and the next one reads the
    /// others again.
    pub records_max: Option<i64>,
    /// Set by the repair, which needs the remote copy of records that are still on the disk.
    pub replaces_local_records: bool,
}

/// The remote segments of the partitions of this node.
pub trait RemoteTier: Send + Sync {
    /// Reads from memory. If the records are not there yet, starts their download, and fails with
    /// [`ReplicaError::RemotePending`]. The waiting requests of the partition are woken when the
    /// download ends.
    fn read(
        self: Arc<Self>,
        partition: &Arc<Partition>,
        options: &ReadOptions<'_>,
        reader: RemoteReader,
    ) -> Result<ReadResult, ReplicaError>;

    /// Returns the first record at `offsets` whose timestamp is at least `timestamp`.
    fn offset_for_timestamp(
        self: Arc<Self>,
        partition: Arc<Partition>,
        offsets: Range<i64>,
        timestamp: i64,
    ) -> BoxFuture<'static, Result<Option<FoundTimestamp>, ReplicaError>>;

    /// Returns the state after a remote segment, from whose end a follower can fetch from `leader`.
    fn follower_start(
        self: Arc<Self>,
        partition: Arc<Partition>,
        leader: i32,
        position: FetchPosition,
    ) -> BoxFuture<'static, Result<LogPrefix, ReplicaError>>;

    /// Returns the work that has waited for more than a few seconds.
    fn waits(&self) -> Vec<RemoteWait>;
}

/// Work of a partition that waits for remote storage or for a transaction. Its topic may be
/// deleted.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RemoteWait {
    pub partition: TopicPartition,
    pub kind: WaitKind,
    pub duration: Duration,
    /// The error of the last attempt, if it has failed.
    pub error: Option<String>,
}

/// The operation of a [`RemoteWait`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum WaitKind {
    Copy,
    Deletion,
    Read,
    /// A follower needs the state at the end of a remote segment before it can fetch.
    Follower,
    /// A segment cannot be copied until the transaction that starts at this offset has ended.
    Transaction {
        first_offset: i64,
    },
}

impl WaitKind {
    pub fn name(self) -> &'static str {
        match self {
            Self::Copy => "copy",
            Self::Deletion => "deletion",
            Self::Read => "read",
            Self::Follower => "follower",
            Self::Transaction { .. } => "transaction",
        }
    }
}

/// Metrics of a tiered partition. The gauges are 0 on followers.
#[derive(Clone, Debug, Default)]
pub struct RemoteStats {
    pub size_bytes: u64,
    pub segments: u64,
    /// The segments that are due to be copied, including those that wait for a transaction.
    pub copy_lag_bytes: u64,
    pub copy_lag_segments: u64,
    /// The segments whose deletion has started.
    pub delete_lag_bytes: u64,
    pub delete_lag_segments: u64,
    /// The offset below which remote storage had all records, when it last had any. Remains after
    /// their deletion, also on followers.
    pub copied_end: i64,

    /// The last error, while the task of the partition fails repeatedly.
    pub error: Option<String>,
    /// The error and the time of the last download that has failed repeatedly.
    pub read_error: Option<(String, Instant)>,

    pub copies: RemoteCounts,
    pub fetches: RemoteCounts,
    pub deletes: RemoteCounts,
    pub follower_starts: RemoteCounts,
}

impl RemoteStats {
    /// Returns why copies, deletions or reads fail. A failed read counts for a minute, because the
    /// consumer may have given up.
    pub fn failure(&self) -> Option<&String> {
        let recent_read_error = match &self.read_error {
            Some((error, failed_at)) if failed_at.elapsed() < READ_ERROR_REPORTED_FOR => {
                Some(error)
            }
            _ => None,
        };
        self.error.as_ref().or(recent_read_error)
    }
}

/// Counters of one kind of operation on remote storage.
#[derive(Clone, Copy, Debug, Default)]
pub struct RemoteCounts {
    pub requests: u64,
    pub errors: u64,
    pub bytes: u64,
}

impl RemoteCounts {
    /// Counts a request. Its bytes count only if it has succeeded.
    pub fn record(&mut self, is_success: bool, bytes: u64) {
        self.requests += 1;
        if is_success {
            self.bytes += bytes;
        } else {
            self.errors += 1;
        }
    }
}

impl ReplicaManager {
    /// Connects the partitions to remote storage. Must be called at most once.
    pub fn set_remote_tier(&self, tier: Weak<dyn RemoteTier>) {
        self.cluster.remote_tier.get_or_init(|| tier);
    }

    /// See [`RemoteTier::waits`].
    pub fn remote_waits(&self) -> Vec<RemoteWait> {
        match self.cluster.remote_tier.get().and_then(Weak::upgrade) {
            Some(tier) => tier.waits(),
            None => Vec::new(),
        }
    }
}

impl Partition {
    pub(crate) fn remote_tier(&self) -> Result<Arc<dyn RemoteTier>, ReplicaError> {
        let tier = self.cluster.remote_tier.get().and_then(Weak::upgrade);
        tier.ok_or(ReplicaError::Tiered)
    }

    /// Continues a read that [`Partition::read`] has found to be below the local start offset. See
    /// [`RemoteTier::read`].
    pub fn read_remote(
        self: &Arc<Self>,
        options: &ReadOptions<'_>,
        reader: RemoteReader,
    ) -> Result<ReadResult, ReplicaError> {
        self.remote_tier()?.read(self, options, reader)
    }

    /// Returns the first record in remote storage or on the disk whose timestamp is at least
    /// `timestamp`.
    pub async fn offset_for_timestamp(
        self: &Arc<Self>,
        timestamp: i64,
    ) -> Result<Option<FoundTimestamp>, ReplicaError> {
        // The remote records are the older ones, so they are searched first. Remote storage has no
        // match below `searched_end`.
        let mut searched_end = self.log().log_start_offset();
        loop {
            let remote = searched_end..self.log().local_start_offset();
            if !remote.is_empty() {
                searched_end = remote.end;
                let lookup =
                    self.remote_tier()?
                        .offset_for_timestamp(self.clone(), remote, timestamp);
                if let Some(found) = lookup.await? {
                    return Ok(Some(found));
                }
            }

            let local = self
                .cold_read(move |log| log.offset_for_timestamp(timestamp, Blocking::Allowed))
                .await
                .ok_or(ReplicaError::Offline)?;

            // During the two lookups, local retention may have deleted segments that neither has
            // covered. The local result, even an error, counts only if that has not happened.
            // Otherwise, search those segments in remote storage.
            if self.log().local_start_offset() <= searched_end {
                return Ok(local?);
            }
        }
    }

    /// Verifies the files from which a copy of the segment at `offsets` takes its leader epochs and
    /// aborted transactions. Blocks.
    pub fn verify_for_copy(&self, offsets: Range<i64>) -> Result<(), ReplicaError> {
        let log = self.log();

        // `i32::MIN` selects all leader epochs.
        log.verify_epochs(i32::MIN, Blocking::Allowed)?;
        self.repair
            .verified_aborts
            .verify_range(&log, offsets.clone())?;

        // Only the error matters: the lookup fails if a transaction index is known to be wrong and
        // has not been rebuilt yet.
        log.aborted_transactions(offsets.start, offsets.end)?;

        // The segment must not be uploaded with a gap, because the other replicas would then delete
        // their records at these offsets.
        //
        // The order of the next reads matters. A concurrent repair first records a suspected
        // gap as damage, and then clears the suspicion. If the damage were read first, both steps
        // could happen between the reads, and neither read would show the gap.
        let mut gaps = log.suspected_gaps();
        let requests = log.segments_to_repair().into_iter();
        gaps.extend(requests.filter_map(|(_, requested)| requested));
        let first_damaged = log.first_damaged_offset();

        if let Some(offset) = first_damaged
            && offset < offsets.end
        {
            let reason = format!("the records at offset {offset} are damaged; see 'ottla repair'");
            return Err(StorageError::Directory(reason).into());
        }

        let is_in_segment =
            |gap: &&Range<i64>| gap.start.max(offsets.start) < gap.end.min(offsets.end);
        if let Some(gap) = gaps.iter().find(is_in_segment) {
            let reason = format!(
                "the log has a gap at offset {}, and a replica that may have its records has \
                 not responded",
                gap.start
            );
            return Err(StorageError::Directory(reason).into());
        }

        Ok(())
    }

    /// Returns `None` if the partition has not used remote storage.
    pub fn remote_stats(&self) -> Option<RemoteStats> {
        self.remote_stats.lock().as_deref().cloned()
    }

    pub fn clear_remote_stats(&self) {
        self.remote_stats.lock().take();
    }

    /// Calls `update` with the metrics, which are created at the first call.
    pub fn update_remote_stats(&self, update: impl FnOnce(&mut RemoteStats)) {
        let mut stats = self.remote_stats.lock();
        update(stats.get_or_insert_default());
    }
}

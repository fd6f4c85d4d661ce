//! Reads from a partition. Fetches that wait at the log end receive the new batch directly from
//! memory.
//!
//! A log may have *damaged ranges*: offsets whose batches are corrupt or missing. A *repair*
//! restores them by fetching from another replica. Reads must not spread such damage to followers.
//!
//! The bound of a read shows its kind: followers and repairs read up to `ReadBound::LogEnd`,
//! consumers up to the high watermark or the last stable offset.

use ottla_storage::batch::ValidBatch;
use ottla_storage::log::BatchComparison;
use ottla_storage::{AppendInfo, Log, ReadBound, ReadError, ReadOptions, ReadResult};

use super::{NO_EPOCH, Partition, Role, check_epoch};
use crate::error::ReplicaError;
use crate::partition::purgatory::NewBatch;

/// Maximum size of a batch that readers receive from memory. A socket accepts about this much at
/// once. For larger batches, `sendfile` is just as fast.
const SHARED_BATCH_BYTES_MAX: usize = 256 << 10;

/// Parameters of a read.
#[derive(Clone, Copy, Debug)]
pub struct ReadRequest<'a> {
    pub options: ReadOptions<'a>,
    pub current_leader_epoch: i32,
    /// Leader epoch of the reader's last batch. If it conflicts with this log's history, the reader
    /// must truncate.
    pub last_fetched_epoch: i32,
    /// Whether a follower must reject the read.
    pub leader_only: bool,
}

impl<'a> ReadRequest<'a> {
    /// Reads from the leader, without checking epochs.
    pub fn new(options: ReadOptions<'a>) -> Self {
        Self {
            options,
            current_leader_epoch: NO_EPOCH,
            last_fetched_epoch: NO_EPOCH,
            leader_only: true,
        }
    }
}

impl Partition {
    /// Returns the largest leader epoch in the log that is at most `epoch`, and its end offset.
    /// `None` if there is none.
    pub fn end_offset_for_epoch(
        &self,
        current_leader_epoch: i32,
        epoch: i32,
    ) -> Result<Option<(i32, i64)>, ReplicaError> {
        self.check_leader(current_leader_epoch)?;
        if epoch == NO_EPOCH {
            return Ok(None);
        }

        Ok(self.log.load().end_offset_for_epoch(epoch))
    }

    /// Returns an error until the high watermark reaches the start of this leader epoch. Before
    /// that, clients could see offsets go backwards.
    pub fn check_offsets_available(&self) -> Result<(), ReplicaError> {
        let role = self.role.read_briefly();
        let leadership = role.leadership()?;
        if leadership.epoch_start > self.log.load().high_watermark() {
            return Err(ReplicaError::OffsetNotAvailable);
        }
        Ok(())
    }

    /// Reads from the log if this replica may serve the request. If the reader's log diverges from
    /// this one, the result contains the diverging epoch and no data.
    pub fn read(&self, request: &ReadRequest<'_>) -> Result<ReadResult, ReplicaError> {
        let role = self.role.read_briefly();
        check_epoch(&role, request.current_leader_epoch)?;

        // If the partition has no leader, reject the read: after a crash, the local high watermark
        // can be several seconds old.
        if matches!(*role, Role::Idle { .. }) {
            return Err(ReplicaError::NotLeader);
        }
        if request.leader_only {
            role.leadership()?;
        }

        let log = self.log.load();
        let Some(diverging) = diverging_epoch(&log, request)? else {
            return self.read_records(&log, request, role.epoch());
        };

        // A reader that has diverged receives only the current offsets.
        let mut offsets_only = *request;
        offsets_only.options.offset = log.log_end_offset();
        offsets_only.options.max_bytes = 0;
        offsets_only.options.min_one_batch = false;
        let mut result = self.read_records(&log, &offsets_only, role.epoch())?;

        // The response has no records, and so no list of aborted transactions.
        result.aborted = None;
        result.diverging_epoch = Some(diverging);
        Ok(result)
    }

    /// Reads with the checks for damage that this kind of reader needs. `leader_epoch` is the
    /// current epoch of the partition.
    #[inline]
    fn read_records(
        &self,
        log: &Log,
        request: &ReadRequest<'_>,
        leader_epoch: i32,
    ) -> Result<ReadResult, ReplicaError> {
        let mut options = request.options;

        // Within a leader epoch, the log is never truncated and each offset is assigned only once.
        // A batch in memory is therefore still valid if it has the current epoch.
        options.new_batch = options
            .new_batch
            .filter(|new| new.header.leader_epoch == leader_epoch);

        match options.bound {
            ReadBound::HighWatermark => Ok(log.read(&options)?),
            // A `read_committed` consumer relies on the transaction index, so this path verifies
            // the index before it returns the aborted transactions.
            ReadBound::LastStable => Ok(self.repair.verified_aborts.read(log, &options)?),
            ReadBound::LogEnd => read_for_replica(self, log, options, request.leader_only),
        }
    }

    /// Like [`Self::read`], for consumers. While damaged records are being repaired, the result is
    /// empty, so the request waits.
    pub fn read_or_wait(&self, request: &ReadRequest<'_>) -> Result<ReadResult, ReplicaError> {
        match self.read(request) {
            // A file of the log was removed. The log can write its files again, unless its whole
            // directory is gone. In that case, the replica is marked as unwritable, so that another
            // one takes over.
            Err(ReplicaError::Read(ReadError::Storage(cause))) if cause.is_not_found() => {
                let error = ReplicaError::Storage(cause);
                let log = self.log.load();
                if !log.is_closed() && !log.path().exists() {
                    self.record_failed_write(&error);
                }
                Err(error)
            }
            Err(error) if self.awaits_repair(&error) => {
                Ok(self.log.load().empty_result(&request.options))
            }
            read => read,
        }
    }

    /// Wakes the delayed requests, so that they check their conditions again.
    pub fn wake_waiters(&self) {
        self.waiters.wake();
    }

    /// Returns the batch for waiting readers after an append. Transactional batches are not passed
    /// on: they become readable when the transaction ends, and readers find them in the log. A
    /// duplicate from a producer's retry was not appended at all.
    pub(super) fn for_readers(
        &self,
        mut batch: ValidBatch,
        info: &AppendInfo,
        epoch: i32,
    ) -> Option<NewBatch> {
        let is_plain = !batch.header.is_transactional() && !batch.header.is_control();
        if info.duplicate || !is_plain || batch.size_bytes() > SHARED_BATCH_BYTES_MAX {
            return None;
        }

        batch.assign_offsets(info.first_offset, epoch);
        Some(NewBatch {
            partition: self.id,
            batch,
        })
    }
}

/// Reads for a follower or a repair. Committed batches are verified, because the other replica
/// cannot detect a corrupt offset, and may be replacing an intact batch.
fn read_for_replica(
    partition: &Partition,
    log: &Log,
    options: ReadOptions<'_>,
    is_follower: bool,
) -> Result<ReadResult, ReplicaError> {
    // A plain read shows whether the verification is needed. In-sync followers read above the high
    // watermark, so they never pay for it. It would also be wasted on a batch that does not fit
    // into the response.
    let unverified = log.read(&options)?;
    let is_committed = options.offset < unverified.high_watermark;
    if !is_committed || unverified.first_batch_too_large {
        return Ok(unverified);
    }

    // While a repair replaces the log, a follower could receive a value from the old segments, and
    // then miss its tombstone in the new ones.
    let catch_up_reads = &partition.repair.catch_up_reads;
    let read_guard = catch_up_reads.try_start();
    if is_follower && read_guard.is_none() {
        return Ok(log.empty_result(&options));
    }

    // The correction below changes the file, so the batches must be sent from there.
    let result = log.read(&ReadOptions {
        verify: true,
        copy_bytes_max: 0,
        ..options
    })?;

    // The checksum of a batch does not cover its leader epoch, so a follower would copy a damaged
    // one. A repair compares the epochs itself.
    if is_follower && let Some(slice) = &result.slice {
        log.correct_damaged_epochs(slice, options.blocking)?;
        catch_up_reads.record(partition.cluster.wall_ms());
    }
    Ok(result)
}

/// Returns the diverging epoch and its end offset if the reader's last epoch conflicts with this
/// log (KIP-595).
fn diverging_epoch(
    log: &Log,
    request: &ReadRequest<'_>,
) -> Result<Option<(i32, i64)>, ReplicaError> {
    if request.last_fetched_epoch == NO_EPOCH {
        return Ok(None);
    }

    let last_epoch = request.last_fetched_epoch;
    let offset = request.options.offset;
    // The leader epoch cache has no checksum, so compare it with the batches before it makes a
    // follower truncate.
    log.verify_epochs(last_epoch, request.options.blocking)?;

    // The leader epochs of a log can start again at 0. The cache says nothing about the batches
    // before such a reset, so there the local batch before `offset` decides.
    match log.compare_with_batch(last_epoch, offset, request.options.blocking)? {
        // This is the usual case, without a reset.
        BatchComparison::Undecided => diverging_epoch_in_cache(log, request),
        BatchComparison::Agrees => Ok(None),
        // The logs differ, but the point of divergence is unknown. Responding with the previous
        // epoch makes the follower remove its whole last epoch.
        BatchComparison::Differs { .. } if last_epoch > 0 => Ok(Some((last_epoch - 1, offset))),
        // No earlier epoch exists, so the follower goes back batch by batch.
        BatchComparison::Differs { first_offset } => Ok(Some((last_epoch, first_offset))),
    }
}

/// Like [`diverging_epoch`], according to the leader epoch cache.
fn diverging_epoch_in_cache(
    log: &Log,
    request: &ReadRequest<'_>,
) -> Result<Option<(i32, i64)>, ReplicaError> {
    let last_epoch = request.last_fetched_epoch;
    let offset = request.options.offset;

    let (epoch, epoch_end) = log
        .end_offset_for_epoch(last_epoch)
        .ok_or(ReplicaError::OffsetOutOfRange)?;
    if offset < log.log_start_offset() {
        return Err(ReplicaError::OffsetOutOfRange);
    }

    // The logs agree if this log has the reader's last epoch, at least up to the reader's offset.
    let has_last_epoch = epoch >= last_epoch;
    if has_last_epoch && epoch_end >= offset {
        return Ok(None);
    }

    // Only a follower deletes records in response, and this log has no damage to check below its
    // start offset.
    if epoch_end >= log.log_start_offset() && request.options.bound == ReadBound::LogEnd {
        check_truncation_point(log, epoch_end, offset, has_last_epoch)?;
    }
    Ok(Some((epoch, epoch_end)))
}

/// Fails if damage in this log may be the only reason why a follower at `fetch_offset` appears to
/// diverge at `truncate_to`. Recovery may have guessed the epochs of damaged records, and the
/// follower would then delete their only intact copy. There are two such cases:
///
/// - The first record that the follower would delete is damaged here.
/// - This log seems to lack the follower's last epoch, and the record before `truncate_to` is
///   damaged here. That epoch may have started in the damaged batches.
fn check_truncation_point(
    log: &Log,
    truncate_to: i64,
    fetch_offset: i64,
    has_last_epoch: bool,
) -> Result<(), ReplicaError> {
    // The second case does not apply to a compacted log. Its repair can require another replica
    // that has caught up, so a follower that waited for the repair could wait forever.
    let may_lack_epoch_by_damage = !has_last_epoch && log.is_uncompacted();

    for range in log.damaged_ranges().iter() {
        let damaged = range.first_offset..range.next_offset;
        let deletes_intact_copy = truncate_to < fetch_offset && damaged.contains(&truncate_to);
        let may_contain_epoch_start = may_lack_epoch_by_damage
            && damaged.start < fetch_offset
            && damaged.contains(&(truncate_to - 1));

        if deletes_intact_copy || may_contain_epoch_start {
            return Err(ReplicaError::Read(ReadError::Corrupt {
                first_offset: damaged.start,
                next_offset: damaged.end,
            }));
        }
    }
    Ok(())
}

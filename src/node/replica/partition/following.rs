//! Follower part of replication: fetches records from the leader and appends them unchanged.
//!
//! The leader's log is authoritative (KIP-101, KIP-595). A follower sends the epoch of its last
//! batch. If the logs diverge, the leader responds with the diverging epoch, and the follower
//! truncates its log and fetches again. Batches are never modified, so the logs of all replicas are
//! identical up to the high watermark.
//!
//! All changes are made under the read lock of `role` and only in the leader epoch of the request.
//! Responses that arrive after this node has become the leader, or follows a different leader, are
//! ignored.
//!
//! Terms that Apache Kafka does not have:
//!
//! - A *dropped range* has the offsets of damaged records that no replica could restore. The leader
//!   has replaced them by markers for the open transactions, and by empty batches.
//! - An *epoch reset* is a point in a log at which the leader epochs restart from a lower value.
//! - The *quarantine* is a directory that keeps copies of removed records for the operator.
//! - A *stall* is a follower that repeats the same failed step in one leader epoch. `self.stall`
//!   remembers the latest such step.

use std::sync::Arc;

use bytes::Bytes;
use ottla_storage::batch::{AnyBatch, BatchBuilder, BatchHeader, BatchOptions};
use ottla_storage::{AppendError, AppendInfo, Blocking, Log, LogPrefix, StorageError};

use super::{NO_EPOCH, Partition, Role, StallCause};
use crate::error::ReplicaError;

/// Position from which a follower fetches.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FetchPosition {
    pub leader_epoch: i32,
    pub offset: i64,
    /// Leader epoch of the last batch, or -1 if the log has no epochs.
    pub last_fetched_epoch: i32,
    pub log_start_offset: i64,
}

/// Fetched data of a partition, with the leader's offsets.
#[derive(Clone, Debug)]
pub struct LeaderData {
    pub high_watermark: i64,
    pub log_start_offset: i64,
    pub records: Bytes,
}

/// A leader epoch of a log, and the offset after its last record.
#[derive(Clone, Copy)]
struct EpochEnd {
    epoch: i32,
    end_offset: i64,
}

impl Partition {
    /// Returns the position for the next fetch from `leader`, or `None` if this node does not
    /// follow it.
    pub fn fetch_position(&self, leader: i32) -> Option<FetchPosition> {
        let role = self.role.read_briefly();
        let Role::Follower {
            epoch,
            leader: current_leader,
        } = &*role
        else {
            return None;
        };

        let log = self.log.load();
        if *current_leader != leader || log.is_offline() {
            return None;
        }

        let fetched = fetched_end(&log, *epoch);
        Some(FetchPosition {
            leader_epoch: *epoch,
            offset: fetched.end_offset,
            last_fetched_epoch: fetched.epoch,
            log_start_offset: log.log_start_offset(),
        })
    }

    /// Whether this replica must wait while the follower throttle of this node is exceeded. In-sync
    /// replicas are never throttled.
    pub(crate) fn is_throttled(&self) -> bool {
        self.throttled.as_follower() && !self.is_in_isr()
    }

    /// Starts an fsync of the log, and does not wait for it.
    pub(crate) fn start_sync(self: &Arc<Self>) {
        self.request_sync();
    }

    fn is_in_isr(&self) -> bool {
        let image = self.cluster.now().image;
        let topic = image.topics.by_id(self.id.topic_id);
        let state = topic.and_then(|topic| topic.partitions.get(&self.id.partition));
        state.is_some_and(|state| state.isr.contains(&self.cluster.node_id))
    }

    /// Truncates records that this node must not keep as a follower. Without leader epochs, the
    /// point of divergence is unknown, so everything above the high watermark is removed.
    pub(super) fn prepare_to_follow(&self) -> Result<(), StorageError> {
        self.traffic.follow();

        let log = self.log.load();
        if log.latest_epoch().is_none() {
            log.truncate_to(log.high_watermark())?;
        }
        Ok(())
    }

    /// Appends fetched records and applies the leader's high watermark and log start offset.
    /// Returns `None` if there were no records or if the response is outdated. Blocks on disk I/O.
    pub(crate) fn append_fetched(
        &self,
        position: &FetchPosition,
        data: &LeaderData,
        now_ms: i64,
    ) -> Result<Option<AppendInfo>, ReplicaError> {
        let appended = self.if_unchanged(position, |log| {
            self.apply_fetched(log, position, data, now_ms)
        })?;
        Ok(appended.flatten())
    }

    /// Applies a response that is not outdated. Returns `None` if no records were appended.
    fn apply_fetched(
        &self,
        log: &Log,
        position: &FetchPosition,
        data: &LeaderData,
        now_ms: i64,
    ) -> Result<Option<AppendInfo>, ReplicaError> {
        if data.records.is_empty() {
            apply_leader_offsets(log, data)?;
            return Ok(None);
        }

        self.truncate_damaged_epoch(log, position, data)?;

        if let Some(dropped) = dropped_batch_at(position, data) {
            // The repair cannot fetch the offsets that the leader has deleted.
            apply_leader_offsets(log, data)?;
            return complete_dropped_batch(log, &dropped, position, now_ms).map(Some);
        }

        // Roll, so that divergent records are not uploaded to remote storage with the new ones.
        if may_have_diverged_below_log_start(position, data) {
            log.roll_now(now_ms)?;
        }

        let info = match append(log, data, position.leader_epoch, now_ms) {
            Ok(info) => info,
            Err(error) => {
                self.record_later_epoch(position, data);
                return Err(error);
            }
        };
        // Save the log end offset. After a crash, it shows whether the log is still complete.
        log.record_end();

        // The leader may have lost these records. If this replica uploaded the gap as the next
        // leader, the replica that has them would delete them.
        if info.first_offset > position.offset && log.config().remote.is_some() {
            log.suspect_offset_gap(position.offset..info.first_offset);
        }

        self.record_fetched_traffic(log, position, data);
        apply_leader_offsets(log, data)?;
        Ok(Some(info))
    }

    /// Removes the last batches if their leader epoch is damaged and the response replaces them.
    fn truncate_damaged_epoch(
        &self,
        log: &Log,
        position: &FetchPosition,
        data: &LeaderData,
    ) -> Result<(), ReplicaError> {
        if refetches_damaged_epoch(log, position)
            && starts_with_usable_batch(&data.records, position.leader_epoch)
        {
            tracing::warn!(
                partition = %self.name,
                offset = position.offset,
                "replacing a batch with a damaged leader epoch"
            );
            log.truncate_to(position.offset)?;
        }
        Ok(())
    }

    /// Counts appended records in the metrics and towards the follower throttle.
    fn record_fetched_traffic(&self, log: &Log, position: &FetchPosition, data: &LeaderData) {
        let bytes = data.records.len();
        let offsets = position.offset..log.log_end_offset();
        self.traffic.replicated(bytes, offsets, data.high_watermark);

        if self.throttled.as_follower() {
            self.cluster.throttles.fetched.record(bytes);
        }
    }

    /// Records a stall if the first batch of a failed append has a later leader epoch than the
    /// partition.
    fn record_later_epoch(&self, position: &FetchPosition, data: &LeaderData) {
        let Ok(first) = AnyBatch::parse(&data.records) else {
            return;
        };

        let epoch = first.leader_epoch();
        if epoch > position.leader_epoch {
            let offset = position.offset;
            self.stall
                .record(position, StallCause::LaterEpoch { offset, epoch });
        }
    }

    /// Truncates the records that the leader does not have. `diverging` is the largest epoch in the
    /// leader's log that is at most the follower's last epoch, with its end offset. Blocks on disk
    /// I/O.
    pub(crate) fn truncate_diverging(
        &self,
        position: &FetchPosition,
        diverging: (i32, i64),
    ) -> Result<(), ReplicaError> {
        let (epoch, end_offset) = diverging;

        self.if_unchanged(position, |log| {
            // The leader epoch cache has no checksum, so compare it with the batches before it
            // decides about a truncation.
            let was_rebuilt = log.verify_epochs(epoch, Blocking::Allowed)?;
            if was_rebuilt {
                // The request had its last epoch from the faulty cache, so the response may be
                // wrong. Fetch again.
                return Ok(());
            }

            let to = common_end(log, EpochEnd { epoch, end_offset });
            tracing::info!(
                partition = %self.name,
                ?position,
                ?diverging,
                to,
                "log diverged from the leader; truncating"
            );
            self.truncate_and_record_stall(log, position, to)
        })?;

        Ok(())
    }

    /// Truncates a diverged log to `to`. If that removes records, it counts towards a stall.
    fn truncate_and_record_stall(
        &self,
        log: &Log,
        position: &FetchPosition,
        to: i64,
    ) -> Result<(), ReplicaError> {
        if to >= log.log_end_offset() {
            log.truncate_to(to)?;
            return Ok(());
        }

        // A truncation first copies records that may be committed to the quarantine. If the
        // same truncation repeats, the records were fetched from this leader since the first
        // one. The leader still has them, so another copy is not needed.
        let cause = StallCause::Truncation { offset: to };
        if self.stall.is_repeated(position, cause) {
            log.truncate_without_copy(to)?;
        } else {
            log.truncate_to(to)?;
        }

        // Record the truncation only after it has succeeded. A failed attempt may have left no
        // copy, and its retry must not skip the copy as a repetition.
        self.stall.record(position, cause);
        Ok(())
    }

    /// Moves the log end into the leader's range of offsets after an out-of-range error. Returns
    /// false if it is already in that range. Blocks on disk I/O.
    pub(crate) fn move_into_leader_range(
        &self,
        position: &FetchPosition,
        leader_start: i64,
        leader_end: i64,
    ) -> Result<bool, ReplicaError> {
        let changed = self.if_unchanged(position, |log| {
            let end = log.log_end_offset();
            if (leader_start..=leader_end).contains(&end) {
                return Ok(false);
            }

            tracing::warn!(
                partition = %self.name,
                end,
                leader_start,
                leader_end,
                "log is outside the leader's offset range; resetting"
            );
            if leader_end < end {
                log.truncate_to(leader_end)?;
            } else {
                log.truncate_fully_and_start_at(leader_start)?;
            }
            Ok(true)
        })?;

        // An outdated response counts as a change, because the next fetch has another position.
        Ok(changed.unwrap_or(true))
    }

    /// Replaces the log by an empty one after the records that the leader has moved to remote
    /// storage. `leader_start` is the leader's log start offset, and `prefix` is the state of the
    /// log at the end of the remote records. Blocks on disk I/O.
    pub(crate) fn restart_after_remote(
        &self,
        position: &FetchPosition,
        leader_start: i64,
        prefix: &LogPrefix,
    ) -> Result<(), ReplicaError> {
        self.if_unchanged(position, |log| {
            tracing::info!(
                partition = %self.name,
                from = position.offset,
                to = prefix.end_offset,
                "skipping the records in remote storage"
            );

            // This replica may have the only copy of records that the leader has lost before their
            // upload, so copy them to the quarantine. Records below `tiered_end` are known to be in
            // remote storage, and those below `leader_start` were deleted on purpose.
            log.keep_committed_records(log.tiered_end().max(leader_start))?;
            // A Fetch response has -1 for an unknown log start offset.
            log.restart_after(leader_start.max(0), prefix)?;
            Ok(())
        })?;

        Ok(())
    }

    /// Calls `work` if the log end and the leader epoch are still the same as in the request, and
    /// then wakes the waiting requests. Returns `None` otherwise.
    fn if_unchanged<T>(
        &self,
        position: &FetchPosition,
        work: impl FnOnce(&Log) -> Result<T, ReplicaError>,
    ) -> Result<Option<T>, ReplicaError> {
        let role = self.role.read();
        let fetched_changes = self.fetched_changes.lock();
        let log = self.log.load();

        let is_same_epoch =
            matches!(&*role, Role::Follower { epoch, .. } if *epoch == position.leader_epoch);
        if !is_same_epoch {
            return Ok(None);
        }
        if fetched_end(&log, position.leader_epoch).end_offset != position.offset {
            return Ok(None);
        }

        // Work that fails may still have changed the log.
        let result = work(&log);
        drop(fetched_changes);
        drop(role);

        let has_woken = self.waiters.wake();
        if has_woken {
            // Tokio runs a woken task on this thread next. If the fetcher goes on to write to
            // another disk, which may hang, that task must first be released to other threads.
            self.threads.dir_io.record_woken(log.dir_id());
        }
        result.map(Some)
    }

    /// Whether the append at `position` may sync files, so that it must not run on a runtime
    /// thread.
    pub(crate) fn append_may_sync(&self, position: &FetchPosition, data: &LeaderData) -> bool {
        let log = self.log.load();

        // After a truncation, the next append first rewrites the checkpoint files.
        if log.has_outdated_checkpoints() || rewrites_epochs(&log, position, data) {
            return true;
        }

        // `apply_fetched` also syncs if it removes records from either end of the log.
        let raises_log_start = data.log_start_offset > log.log_start_offset();
        raises_log_start
            || refetches_damaged_epoch(&log, position)
            || dropped_batch_at(position, data).is_some()
            || may_have_diverged_below_log_start(position, data)
    }

    /// Whether the response contains records or new offsets.
    pub(crate) fn has_changes(&self, data: &LeaderData) -> bool {
        let log = self.log.load();
        let high_watermark = data.high_watermark.min(log.log_end_offset());
        !data.records.is_empty()
            || high_watermark > log.high_watermark()
            || data.log_start_offset > log.log_start_offset()
    }
}

/// Returns whether the last local records may never have been committed. The leader cannot detect
/// that once it has deleted their offsets, and with them its entry for their epoch.
fn may_have_diverged_below_log_start(position: &FetchPosition, data: &LeaderData) -> bool {
    position.offset <= data.log_start_offset
        && position.last_fetched_epoch != NO_EPOCH
        && AnyBatch::parse(&data.records)
            .is_ok_and(|first| first.leader_epoch() > position.last_fetched_epoch)
}

/// Returns whether appending `data` first syncs `leader-epoch-checkpoint`.
fn rewrites_epochs(log: &Log, position: &FetchPosition, data: &LeaderData) -> bool {
    // The file still lists a later epoch that a truncation has removed.
    if !data.records.is_empty() && log.precedes_removed_epoch(position.last_fetched_epoch) {
        return true;
    }

    // In an epoch reset, the first batch has a lower epoch than the log.
    AnyBatch::parse(&data.records).is_ok_and(|first| log.is_epoch_reset(first.leader_epoch()))
}

/// Returns the last leader epoch and the end offset from which the follower continues to fetch.
///
/// Usually these are the latest epoch and the end of the log. But the checksum of a batch does not
/// cover its epoch, so damage can raise the epoch unnoticed. A follower never appends batches of a
/// later epoch than `leader_epoch`, so it treats such a batch as damaged and fetches from before
/// it. The batch stays in the log until its replacement arrives.
fn fetched_end(log: &Log, leader_epoch: i32) -> EpochEnd {
    let latest = log.latest_epoch().unwrap_or(NO_EPOCH);
    if latest > leader_epoch
        && let Some((epoch, end_offset)) = log.end_offset_for_epoch(leader_epoch)
    {
        return EpochEnd { epoch, end_offset };
    }

    EpochEnd {
        epoch: latest,
        end_offset: log.log_end_offset(),
    }
}

/// Returns whether the fetch started before the log end, which [`fetched_end`] does only if the
/// last batches have a damaged leader epoch.
fn refetches_damaged_epoch(log: &Log, position: &FetchPosition) -> bool {
    position.offset < log.log_end_offset()
}

/// Adopts the leader's high watermark and log start offset, as far as this log reaches.
fn apply_leader_offsets(log: &Log, data: &LeaderData) -> Result<(), ReplicaError> {
    log.raise_high_watermark(data.high_watermark);

    if data.log_start_offset > log.log_start_offset() {
        // A follower that is catching up may not have reached the leader's log start offset yet,
        // and its own must not pass its high watermark.
        log.delete_records_before(data.log_start_offset.min(log.high_watermark()))?;
    }
    Ok(())
}

/// Appends the fetched batches. Fails if the log does not grow.
fn append(
    log: &Log,
    data: &LeaderData,
    leader_epoch: i32,
    now_ms: i64,
) -> Result<AppendInfo, ReplicaError> {
    let end_before = log.log_end_offset();
    let records = &data.records;

    let mut appended = log.append_as_follower(records, leader_epoch, now_ms);

    // If the log start offset is in the middle of a batch, the leader sends that whole batch, which
    // begins before the end of this log. A follower without later records restarts its log at the
    // first offset of the batch.
    if let Err(AppendError::NotAtLogEnd { found, log_end }) = appended {
        let log_start = log.log_start_offset().max(data.log_start_offset);
        let has_no_later_records = log_end <= log_start;
        if has_no_later_records && first_batch_reaches(records, log_end) {
            log.truncate_fully_and_start_at(found)?;
            appended = log.append_as_follower(records, leader_epoch, now_ms);
        }
    }

    let info = appended?;
    if log.log_end_offset() <= end_before {
        return Err(ReplicaError::NothingUsable);
    }
    Ok(info)
}

/// Returns the empty batch with which the leader has replaced lost records, if the follower's log
/// ends inside it.
fn dropped_batch_at(position: &FetchPosition, data: &LeaderData) -> Option<BatchHeader> {
    let records = &data.records;

    // This runs for every response, so look at the base offset before parsing the header.
    if i64::from_be_bytes(*records.first_chunk()?) >= position.offset {
        return None;
    }

    // At the log start offset, a fetch may begin in the middle of any batch.
    if position.offset <= position.log_start_offset.max(data.log_start_offset) {
        return None;
    }

    let header = BatchHeader::parse(records).ok()?;
    let first = AnyBatch::Current(header);
    let is_dropped = first.replaces_lost_records()
        && first.last_offset() >= position.offset
        && has_valid_checksum(&first, records);
    is_dropped.then_some(header)
}

/// Appends the part of a `dropped` batch that follows the log end. Fails until the repair has
/// replaced the earlier part, and the transaction markers that the leader has written before it.
fn complete_dropped_batch(
    log: &Log,
    dropped: &BatchHeader,
    position: &FetchPosition,
    now_ms: i64,
) -> Result<AppendInfo, ReplicaError> {
    if !log.ends_with_lost_records()? {
        // The repair of known damage may be sufficient.
        if log.damaged_ranges().is_empty() {
            // The response does not show where the markers are.
            let start = if log.has_transactional_producers() {
                log.local_start_offset()
            } else {
                dropped.base_offset
            };
            log.request_rewrite(start..position.offset);
        }
        return Err(ReplicaError::EndsInDroppedRange);
    }

    let options = BatchOptions {
        base_offset: position.offset,
        leader_epoch: dropped.leader_epoch,
        ..BatchOptions::default()
    };
    let last_offset_delta = i32::try_from(dropped.last_offset() - position.offset);
    let rest = BatchBuilder::empty(options, last_offset_delta.unwrap_or(i32::MAX));
    let info = log.append_as_follower(&rest, position.leader_epoch, now_ms)?;
    log.record_end();
    Ok(info)
}

/// Returns whether the first batch is intact, and a follower in `leader_epoch` may append it.
fn starts_with_usable_batch(records: &[u8], leader_epoch: i32) -> bool {
    let Ok(first) = AnyBatch::parse(records) else {
        return false;
    };
    first.leader_epoch() <= leader_epoch && has_valid_checksum(&first, records)
}

/// Returns whether `first`, the first batch of `records`, is complete and matches its checksum.
fn has_valid_checksum(first: &AnyBatch, records: &[u8]) -> bool {
    first.crc_is_valid(records.get(..first.size_bytes()).unwrap_or_default())
}

fn first_batch_reaches(records: &[u8], offset: i64) -> bool {
    AnyBatch::parse(records).is_ok_and(|first| first.last_offset() >= offset)
}

/// Returns the offset up to which both logs are identical, as far as the response shows.
fn common_end(log: &Log, leader: EpochEnd) -> i64 {
    let common = match log.end_offset_for_epoch(leader.epoch) {
        // Both logs have the epoch, and agree until the first of them leaves it.
        Some((local_epoch, end)) if local_epoch == leader.epoch => end.min(leader.end_offset),
        // This log does not contain the epoch. The next response covers the epoch before it.
        Some((_, end)) => end,
        // This log has neither that epoch nor a later one, so only the leader's offset is known.
        None => leader.end_offset,
    };
    common.min(log.log_end_offset())
}

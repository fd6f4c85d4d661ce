//! Holes that a power failure has left in the unsynced part of a log (`docs/developing/repair.md`).
//!
//! The only replica of a partition cannot fetch these records, and their durability was not
//! promised. It truncates at the first hole, as Apache Kafka does. Unlike a log with holes, a
//! prefix is a state that the partition and its coordinators once had.
//!
//! Recovery reports a *damaged range* for each part of a segment whose batches are invalid or
//! missing. This file distinguishes two kinds:
//!
//! - A *hole* has invalid bytes, or may have contained a transaction marker. The log is truncated
//!   there.
//! - A *short segment* ends early, but after an intact batch. The log forgets the range and keeps
//!   the later records.
//!
//! Damage in synced records is left to the *repair*, which fetches them from other replicas or
//! reports them as lost. The *quarantine* is a directory that keeps the truncated bytes for the
//! operator.

use std::ops::Range;
use std::os::unix::fs::FileExt;

use super::Log;
use super::append::AppendError;
use super::truncate::split_after;
use crate::batch::ValidBatch;
use crate::batch::control::{EndTxn, end_txn_marker};
use crate::batch_iter::DamagedRange;
use crate::error::StorageError;
use crate::producer_state::AppendOrigin;
use crate::quarantine::Reason;

const READ_CHUNK_BYTES: usize = 64 << 10;

/// Returns whether `range` is a hole, and not only the missing end of a short segment.
fn is_hole(range: &DamagedRange) -> bool {
    let has_invalid_bytes = range.position < range.end;
    // A transaction was open at the start of the range.
    let may_contain_marker = range.first_undecided_offset < range.first_offset;
    has_invalid_bytes || may_contain_marker
}

impl Log {
    /// Returns whether a recovery has found the record at `offset` damaged, and it was not known to
    /// be synced at that time.
    pub fn was_unsynced(&self, offset: i64) -> bool {
        self.damage.was_unsynced(offset)
    }

    /// Records the damage that a power failure can have caused. Called at the end of recovery.
    /// Blocks.
    ///
    /// `earlier` has the offsets that an earlier start found damaged and unsynced, and that are not
    /// repaired yet. The recovery point may have passed them since, so it no longer identifies
    /// them.
    pub(super) fn record_damage_at_start(&self, earlier: &[Range<i64>]) {
        let mut unsynced_ranges = Vec::new();
        for range in self.damaged_ranges().iter() {
            if let Some(part) = self.unsynced_part(range, earlier)
                && self.is_readable(&part)
            {
                unsynced_ranges.push(part);
            }
        }
        self.damage.set_unsynced_ranges(unsynced_ranges);
    }

    /// Returns `range` without its synced offsets, or `None` if it ends before the unsynced ones.
    fn unsynced_part(&self, range: &DamagedRange, earlier: &[Range<i64>]) -> Option<DamagedRange> {
        let mut unsynced_start = self.damage.unsynced_offsets().start;

        // If an earlier startup has recorded the same damage as unsynced, that still holds. The end
        // offset identifies the damage: a range with another end has grown into records that were
        // synced since.
        let same_damage = earlier
            .iter()
            .find(|offsets| offsets.end == range.next_offset);
        if let Some(offsets) = same_damage {
            unsynced_start = unsynced_start.min(offsets.start);
        }

        if range.next_offset < unsynced_start {
            return None;
        }

        Some(DamagedRange {
            first_offset: range.first_offset.max(unsynced_start),
            ..*range
        })
    }

    /// Removes the damage that a power failure can have caused. The quarantine keeps the truncated
    /// batches. `high_watermark` is the checkpointed one. Called for the only replica of a
    /// partition, after an unclean shutdown. Blocks.
    pub(crate) fn drop_unsynced_damage(
        &self,
        high_watermark: i64,
        now_ms: i64,
    ) -> Result<(), AppendError> {
        let end_offset = self.log_end_offset();
        let truncated_at = self.drop_ranges(&self.droppable_ranges(), end_offset)?;

        // A high watermark above the log end shows that the end of the log is lost, even without a
        // hole.
        let lost = truncated_at..end_offset.max(high_watermark);
        if lost.is_empty() {
            return Ok(());
        }
        self.report_dropped(lost.start, lost.end);

        // The lost records may include transaction markers. If each batch is synced and only
        // records above the high watermark are lost, no lost marker was acknowledged, and the
        // coordinator sends it again.
        let syncs_each_batch = self.config.load().flush_messages == 1;
        if syncs_each_batch && lost.start >= high_watermark {
            return Ok(());
        }
        self.abort_open_transactions(now_ms)
    }

    /// Truncates the log at the first hole among `ranges`, and forgets the ranges before it.
    /// Returns the offset of the truncation, or `end_offset` if there is no hole.
    fn drop_ranges(&self, ranges: &[DamagedRange], end_offset: i64) -> Result<i64, StorageError> {
        let mut truncated_at = end_offset;
        if let Some(hole) = ranges.iter().find(|range| is_hole(range)) {
            self.quarantine_and_truncate(hole.first_offset, || self.quarantine_from(hole))?;
            truncated_at = hole.first_offset;
        }

        // The earlier ranges belong to short segments. Like Apache Kafka, the log keeps the
        // segments after them.
        for range in ranges {
            if range.first_offset < truncated_at {
                self.forget_range(range);
            }
        }
        Ok(truncated_at)
    }

    /// Reports the offsets of a range as dropped, and removes it from the damaged ranges.
    fn forget_range(&self, dropped: &DamagedRange) {
        self.report_dropped(dropped.first_offset, dropped.next_offset);

        let _writer = self.lock_writer();
        self.retain_damaged_ranges(|range| range != dropped);
    }

    /// Returns the damaged ranges of the log that consist only of unsynced records.
    fn droppable_ranges(&self) -> Vec<DamagedRange> {
        let start_offset = self.local_start_offset();
        let missing_start = self.missing_start();

        let mut ranges = self.damaged_ranges().to_vec();
        ranges.retain(|range| {
            let is_wholly_unsynced = self.damage.is_wholly_unsynced(range);
            // Damage from an earlier crash lies before the offsets that were unsynced this time.
            let is_of_last_crash = self.damage.unsynced_offsets().contains(&range.first_offset);
            // If the first segments were removed while the broker was stopped, the repair handles
            // that range by advancing the log start offset.
            let is_missing_start = missing_start
                .as_ref()
                .is_some_and(|start| start.end == range.next_offset);
            let is_deleted = range.first_offset < start_offset && range.next_offset <= start_offset;

            is_wholly_unsynced && is_of_last_crash && !is_missing_start && !is_deleted
        });
        ranges
    }

    /// Returns whether the disk returns the bytes of `range`. A read error is not a lost write, and
    /// may be temporary.
    fn is_readable(&self, range: &DamagedRange) -> bool {
        let segments = self.segments();
        let Some(segment) = segments
            .iter()
            .find(|segment| segment.base_offset() == range.segment_base)
        else {
            return false;
        };

        let mut chunk = vec![0; READ_CHUNK_BYTES];
        for position in (range.position..range.end).step_by(READ_CHUNK_BYTES) {
            let remaining_bytes = usize::try_from(range.end - position).unwrap_or(usize::MAX);
            chunk.truncate(remaining_bytes);

            let Ok(file) = segment.open_log() else {
                return false;
            };
            if file.read_exact_at(&mut chunk, position).is_err() {
                return false;
            }
        }
        true
    }

    /// Adds the bytes from `hole` on to the quarantine.
    fn quarantine_from(&self, hole: &DamagedRange) -> Result<(), StorageError> {
        let segments = self.segments();
        let (remaining, removed) = split_after(&segments, hole.first_offset);
        let Some(last) = remaining.last() else {
            return Ok(());
        };

        // The hole can consist of invalid bytes after all batches of a segment. Its first offset
        // then belongs to the next segment, which is `last` and loses all its bytes.
        let position = if last.base_offset() == hole.segment_base {
            hole.position
        } else {
            0
        };
        if position < last.size_bytes() {
            self.quarantine()
                .copy(Reason::Truncation, last.log().path(), position)?;
        }

        let paths = removed.iter().map(|segment| segment.log().path());
        self.quarantine().link(Reason::Truncation, paths)?;
        Ok(())
    }

    fn report_dropped(&self, first_offset: i64, next_offset: i64) {
        tracing::warn!(
            partition = %self.topic_partition(),
            first_offset,
            last_offset = next_offset - 1,
            "dropped unsynced records after an unclean shutdown; the partition has no other \
             replica"
        );
    }

    /// Aborts the transactions whose marker may be lost. Otherwise, the next marker of their
    /// producer would decide about them, and could commit aborted records.
    fn abort_open_transactions(&self, now_ms: i64) -> Result<(), AppendError> {
        let mut open = self.active_producers();
        open.retain(|producer| producer.current_txn_start_offset >= 0);
        if open.is_empty() {
            return Ok(());
        }

        // The epochs stay the same, so that the partition still accepts the markers of the
        // coordinator.
        let origin = AppendOrigin::TxnMarker {
            transaction_version: 0,
        };
        let leader_epoch = self.latest_epoch().unwrap_or(0);
        for producer in open {
            tracing::warn!(
                partition = %self.topic_partition(),
                producer_id = producer.producer_id,
                first_offset = producer.current_txn_start_offset,
                "aborting a transaction whose end is lost"
            );

            // The coordinator epoch is -1 if the partition has no marker of this producer yet.
            let marker = end_txn_marker(
                EndTxn::Abort,
                producer.producer_id,
                producer.producer_epoch,
                producer.coordinator_epoch.max(0),
                now_ms,
            );
            self.append_as_leader(ValidBatch::trusted(&marker)?, leader_epoch, origin, now_ms)?;
        }

        Ok(self.flush()?)
    }
}

//! Decides whether offsets that a log lacks without a corrupt batch are damage.
//!
//! An operator may have removed the first segments on purpose, and compaction leaves offset gaps.
//! Only the records of another replica prove a loss, which the round then repairs by its two rules.

use std::ops::Range;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use super::round::{Round, Stop};
use super::sources::{Found, Local, NO_FLOOR};

/// Counts the rewrites that may have added records at offsets which readers had skipped.
#[derive(Default)]
pub(super) struct FilledGaps {
    count: AtomicU64,
    /// Whether the log is known to lack such records.
    is_pending: AtomicBool,
}

impl FilledGaps {
    pub fn count(&self) -> u64 {
        self.count.load(Ordering::Acquire)
    }

    pub fn set_pending(&self, is_pending: bool) {
        self.is_pending.store(is_pending, Ordering::Release);
    }

    pub fn record_rewrite(&self) {
        if self.is_pending.load(Ordering::Acquire) {
            self.count.fetch_add(1, Ordering::AcqRel);
        }
    }
}

impl Round<'_> {
    /// Advances the log start offset to the first of the [missing first
    /// records](ottla_storage::Log::missing_start) that another replica has. The missing records
    /// from there on are then repaired like other damage.
    pub(super) fn confirm_start(&mut self) -> Result<(), Stop> {
        let Some(missing) = self.log.missing_start() else {
            return Ok(());
        };

        let start = self.first_available(missing.clone())?;
        let has_unavailable_records = start > missing.start;
        // An empty placeholder segment stands for the missing records. Once the log start offset
        // has passed all of them, `skip_missing_start` only removes that segment.
        let is_placeholder_obsolete = missing.is_empty();

        if has_unavailable_records || is_placeholder_obsolete {
            tracing::warn!(
                partition = %self.log.topic_partition(),
                offsets = ?missing.start..start,
                "first records are on no other replica; the log starts after them"
            );
            self.log.skip_missing_start(start, self.now_ms)?;
        }
        Ok(())
    }

    /// Passes the [suspected offset gaps](ottla_storage::Log::suspect_offset_gap) to the repair if
    /// another replica has any of their records, and clears the suspicion.
    ///
    /// Stops at the last sign of compaction, which may have removed the tombstones or the abort
    /// markers for the records of earlier gaps.
    pub(super) fn confirm_gaps(&mut self) -> Result<(), Stop> {
        // An unfilled gap looks like compaction, which would clear the suspicion of earlier gaps.
        let log = self.log;
        if log.has_requested_offsets() {
            return Ok(());
        }

        let gaps = log.suspected_gaps();
        for gap in gaps.iter().rev() {
            // Check locally first, so that a stopped replica does not block the cleaner.
            let is_compacted_topic = !log.is_uncompacted();
            if is_compacted_topic && log.is_compacted_from(gap.start)? {
                break;
            }

            // That check reads many headers, so it is not repeated promptly.
            let has_records = self.has_any_record(gap.clone());
            self.outcome.is_postponed |= is_compacted_topic && has_records.is_err();
            if !has_records? {
                // After the upload of an earlier gap, all replicas would delete its records.
                if log.config().remote.is_some() && log.is_uncompacted() {
                    continue;
                }
                break;
            }
            if log.is_compacted_from(gap.start)? {
                break;
            }

            self.filled_gaps.set_pending(true);
            let is_between_segments = log.confirm_gap(gap)?;
            log.clear_suspected_gaps(std::slice::from_ref(gap));
            if !is_between_segments {
                return Ok(());
            }
        }

        log.clear_suspected_gaps(&gaps);
        Ok(())
    }

    /// Replaces a compacted log that has lost segments at unknown offsets. Keeps it if there are no
    /// other replicas, or if all in-sync ones lack records too.
    pub(super) fn restore_compacted_segments(&mut self) -> Result<(), Stop> {
        let log = self.log;
        if log.local_start_offset() >= log.log_end_offset() {
            log.set_lacks_compacted_segments(false);
            return Ok(());
        }

        match self.copy_log() {
            Err(Stop::Lost) => {}
            copied => return copied,
        }

        // A replica outside the ISR has tried only the leader.
        let replicas = &self.sources.replicas;
        let has_tried_isr = self.sources.consistent_end.is_some()
            && replicas.iter().any(|source| source.is_in_sync);
        if has_tried_isr || replicas.is_empty() {
            tracing::error!(
                partition = %log.topic_partition(),
                "no replica can replace the removed segments of a compacted log"
            );
            log.set_lacks_compacted_segments(false);
        } else {
            self.outcome.is_postponed = true;
        }
        Ok(())
    }

    /// Returns whether another replica has a record at one of `offsets`.
    fn has_any_record(&mut self, mut offsets: Range<i64>) -> Result<bool, Stop> {
        offsets.start = offsets.start.max(self.log.local_start_offset());

        while !offsets.is_empty() {
            offsets.start = match self.sources.find(offsets.clone(), NO_FLOOR, Local::Absent) {
                // The other replicas have a gap here too, so continue after it.
                Found::Batches(copy) if copy.batches.is_empty() => copy.next_offset,
                Found::Batches(_) => return Ok(true),
                Found::Missing { next_offset } => self.first_available(next_offset..offsets.end)?,
                Found::Unavailable => return Err(Stop::Waiting),
            };
        }
        Ok(false)
    }

    /// Returns whether another replica has the first batch of the first segment that this log lacks
    /// completely, or of a suspected gap between two segments. A replica that does not respond
    /// counts as not having it.
    pub(super) fn finds_missing_segment(&mut self) -> bool {
        let Some(offsets) = self.log.missing_segment() else {
            return false;
        };
        // A remote copy does not count, because all replicas would then leave the ISR.
        let found = self.sources.find(offsets, NO_FLOOR, Local::Absent);
        matches!(found, Found::Batches(copy) if !copy.batches.is_empty())
    }
}

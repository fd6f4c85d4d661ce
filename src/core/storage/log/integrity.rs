//! Checks batches that were written before the process started, before they are served.
//!
//! Startup trusts the segments below the recovery point. A client cannot detect all damage in them:
//! the checksum does not cover the offset of a batch, and librdkafka does not verify checksums by
//! default. A read of such a segment therefore verifies the checksums and the order of the offsets
//! in its range. If that fails, the complete segment is [scanned](super::scan) for damaged ranges.
//!
//! A few minutes after they were written or checked, batches become unchecked again, because the
//! next read may come from the disk. Readers that copy or load the log
//! [verify](super::ReadOptions::verify) all batches, because a disk can also damage them while the
//! process runs.
//!
//! A *damaged range* consists of the bytes and the offsets of corrupt or lost batches. Reads fail
//! there until a *repair* has fetched the batches from another replica. The *scrubber* is a
//! background task that searches for damage independently of reads.
//!
//! The check of a read has these steps:
//!
//! 1. `check_read` finds the segment in which the read starts.
//! 2. `verify_batches` returns early if the batches of the read are already checked. Otherwise, a
//!    `BatchCheck` walks them.
//! 3. If the walk fails, `record_damaged_ranges` scans the segment and publishes its damaged
//!    ranges. The check then starts again, and skips these ranges.

#![deny(clippy::indexing_slicing)]

use std::ops::Range;
use std::sync::Arc;

use super::Log;
use super::scan::{find_damage, merge};
use crate::batch_iter::{BatchIter, DamagedRange, HEADER_CHUNK_BYTES, PositionedBatch};
use crate::error::{Result, StorageError};
use crate::names::FileKind;
use crate::reads::Blocking;
use crate::segment::{Segment, index_of};
use crate::txn_index::AbortedTxn;

/// Maximum number of bytes that are read at a time.
const CHUNK_BYTES_MAX: u64 = 256 << 10;

/// As the end of a range of checked positions, includes the rest of the file.
const END_OF_FILE: u64 = u64::MAX;

/// Whether a check includes the batches that this process has written or already checked.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Scope {
    Unchecked,
    All,
}

/// Result of checking the part of a read that is in one segment.
#[derive(PartialEq, Eq)]
enum Outcome {
    /// The read starts in this segment, and its batches are checked.
    Checked,
    /// The segment has no batch with the requested or a later offset.
    NotInSegment,
    /// The segment list or the damaged ranges have changed.
    Retry,
}

impl Log {
    /// Checks the batches that a read of `max_bytes` from `offset` returns, and adds any damage to
    /// [`Log::damaged_ranges`].
    pub(super) fn check_before_read(
        &self,
        offset: i64,
        max_bytes: usize,
        blocking: Blocking,
    ) -> Result<()> {
        if offset >= self.damage.unchecked_end() {
            return Ok(());
        }
        self.check_read(offset, max_bytes, Scope::Unchecked, blocking)
    }

    /// Like [`Log::check_before_read`], also for batches that this process has written or already
    /// checked.
    pub(super) fn verify_before_read(
        &self,
        offset: i64,
        max_bytes: usize,
        blocking: Blocking,
    ) -> Result<()> {
        blocking.check()?;
        self.check_read(offset, max_bytes, Scope::All, blocking)
    }

    /// Checks the batches of a read in the segment in which it starts.
    fn check_read(
        &self,
        offset: i64,
        max_bytes: usize,
        mut scope: Scope,
        blocking: Blocking,
    ) -> Result<()> {
        loop {
            match self.try_check_read(offset, max_bytes as u64, scope, blocking)? {
                Outcome::Checked | Outcome::NotInSegment => return Ok(()),
                // The segment has just been scanned or replaced, so the next attempt need
                // not repeat any checks.
                Outcome::Retry => scope = Scope::Unchecked,
            }
        }
    }

    /// A single attempt of [`Log::check_read`].
    fn try_check_read(
        &self,
        offset: i64,
        max_bytes: u64,
        scope: Scope,
        blocking: Blocking,
    ) -> Result<Outcome> {
        let segments = self.segments.load_full();
        // Compaction may have removed the end of a segment, so the batch may be in a later one.
        for segment in segments.iter().skip(index_of(&segments, offset)) {
            let outcome = self.check_read_in(segment, offset, max_bytes, scope, blocking)?;
            if outcome != Outcome::NotInSegment {
                return Ok(outcome);
            }
        }
        Ok(Outcome::NotInSegment)
    }

    /// Checks all batches of the segments that contain `offsets`, and adds any damage to
    /// [`Log::damaged_ranges`]. Truncation and compaction need this, because they rely on the
    /// offsets of the batches. Blocks, and takes the lock of the log.
    pub(crate) fn check_segments(&self, offsets: Range<i64>) -> Result<()> {
        let segments = self.segments.load_full();
        let overlapping = segments
            .iter()
            .skip(index_of(&segments, offsets.start))
            .take_while(|segment| segment.base_offset() < offsets.end);

        for segment in overlapping {
            if segment.integrity().has_unchecked_batches() {
                self.check_before_read(segment.base_offset(), usize::MAX, Blocking::Allowed)?;
            }
        }
        Ok(())
    }

    /// Searches the segments before `end` for damage, including those that are already checked.
    /// Blocks.
    pub(crate) fn recheck_segments_before(&self, end: i64) -> Result<()> {
        let segments = self.segments.load_full();
        segments
            .iter()
            .take_while(|segment| segment.base_offset() < end)
            .try_for_each(|segment| self.record_damaged_ranges(segment, Scope::All))
    }

    /// Checks the part of a read that is in `segment`. If that fails, scans the segment for damaged
    /// ranges.
    fn check_read_in(
        &self,
        segment: &Segment,
        offset: i64,
        max_bytes: u64,
        scope: Scope,
        blocking: Blocking,
    ) -> Result<Outcome> {
        if scope == Scope::Unchecked && !segment.integrity().has_unchecked_batches() {
            return self.outcome_without_check(segment, offset, blocking);
        }

        match self.verify_batches(segment, offset, max_bytes, scope, blocking) {
            Err(error) if error.is_damage() => {
                blocking.check()?;
                self.record_damaged_ranges(segment, scope)?;
                Ok(Outcome::Retry)
            }
            outcome => outcome,
        }
    }

    /// Returns the outcome for a segment whose batches are all checked.
    fn outcome_without_check(
        &self,
        segment: &Segment,
        offset: i64,
        blocking: Blocking,
    ) -> Result<Outcome> {
        if offset < segment.integrity().checked_end_offset() {
            return Ok(Outcome::Checked);
        }

        let size = segment.size_bytes();
        match segment.find(offset, size, &self.damage.ranges(), blocking)? {
            Some(_) => Ok(Outcome::Checked),
            None => Ok(Outcome::NotInSegment),
        }
    }

    /// Checks the batches from the index entry before `offset` to the end of the read. Returns
    /// [`StorageError::Corrupt`] if the segment must be searched for damage.
    fn verify_batches(
        &self,
        segment: &Segment,
        offset: i64,
        max_bytes: u64,
        scope: Scope,
        blocking: Blocking,
    ) -> Result<Outcome> {
        let Some((size, end_offset)) = self.extent_of(segment) else {
            return Ok(Outcome::Retry);
        };

        let file = segment.open_log_with(blocking)?;
        let damaged_ranges = self.damage_in(segment);
        let headers = segment.batches_after(&file, offset - 1, size, &damaged_ranges, blocking)?;
        let start = headers.position();

        // An earlier read may have checked the same batches.
        if scope == Scope::Unchecked
            && let Some(outcome) = outcome_if_checked(segment, headers, offset, max_bytes)?
        {
            return Ok(outcome);
        }

        // Even a small read may take long: a batch can be much larger than `max_bytes`, and a Fetch
        // request can contain many partitions.
        blocking.check()?;

        let is_end_damaged = damaged_ranges
            .iter()
            .any(|range| range.next_offset >= end_offset);
        let chunk_bytes = chunk_bytes_for(max_bytes.min(size.saturating_sub(start)));
        let walk =
            BatchIter::batches_by(&file, start, size, chunk_bytes).skipping_damage(damaged_ranges);

        let check = BatchCheck {
            log: self,
            segment,
            scope,
            walk,
            start,
            next_offset: segment.base_offset(),
            end_offset,
            is_end_damaged,
        };
        check.run(offset, max_bytes)
    }

    /// Returns the known damaged ranges of a segment.
    pub(super) fn damage_in(&self, segment: &Segment) -> Vec<DamagedRange> {
        self.damage.in_segment(segment.base_offset())
    }

    /// Returns whether this replica was never compacted.
    pub fn is_uncompacted(&self) -> bool {
        !self.config.load().cleanup_compact && self.cleaned_to().is_none()
    }

    /// Returns the size of a segment and the offset at which it ends, or `None` if it was removed
    /// from the log.
    pub(super) fn extent_of(&self, segment: &Segment) -> Option<(u64, i64)> {
        // Read the log end before the segment list, which then contains the next segment if the log
        // has rolled.
        let end = self.offsets.end();
        let segments = self.segments.load();

        let index = index_of(&segments, segment.base_offset());
        if !std::ptr::eq(Arc::as_ptr(segments.get(index)?), segment) {
            return None;
        }

        if end.segment_base == segment.base_offset() {
            return Some((end.position, end.offset));
        }

        // During a truncation, the log end may still refer to a removed segment.
        let end_offset = segments
            .get(index + 1)
            .map_or(end.offset, |next| next.base_offset());
        Some((segment.size_bytes(), end_offset))
    }

    /// Handles the error of a lookup in a file that was damaged or removed after it was checked.
    ///
    /// Returns whether the lookup should be repeated. That is the case if the log has learned
    /// something new: a file is missing, batches are damaged, or an index is unreliable.
    #[cold]
    pub fn record_new_damage(&self, error: &StorageError, blocking: Blocking) -> Result<bool> {
        let Some((kind, base)) = segment_file_of(error) else {
            return Ok(false);
        };

        if error.is_not_found() {
            blocking.check()?;
            return self.replace_missing_files();
        }
        if !error.is_damage() {
            return Ok(false);
        }

        blocking.check()?;
        let previous_ranges = self.damaged_ranges();
        if kind == FileKind::Log {
            self.rescan(base)?;
        }
        if self.damaged_ranges() != previous_ranges {
            return Ok(true);
        }

        // The batches are intact, so an index has led the lookup to a wrong position.
        // Repeating the lookup helps only if it has used the index entries without checking them.
        let was_index_trusted = self.record_wrong_index(base);
        Ok(was_index_trusted)
    }

    /// Requests new indexes for the segment at `base`, and makes lookups check the old entries
    /// until then. Returns whether lookups have trusted these entries so far.
    fn record_wrong_index(&self, base: i64) -> bool {
        let segments = self.segments.load();
        let segment = segments
            .iter()
            .find(|segment| segment.base_offset() == base);
        let was_trusted = match segment {
            Some(segment) => segment.integrity().distrust_index(),
            None => false,
        };

        let no_offsets_to_fetch = base..base;
        self.request_rewrite(no_offsets_to_fetch);
        was_trusted
    }

    /// Scans a segment and replaces its ranges in [`Log::damaged_ranges`]. Does nothing if the
    /// segment is removed or the log is truncated in the meantime. With [`Scope::Unchecked`], also
    /// skips a segment whose batches are all checked. Blocks.
    pub(super) fn record_damaged_ranges(&self, segment: &Segment, scope: Scope) -> Result<()> {
        let _search = segment.integrity().lock_search();
        // Another read may have searched the segment while this one waited for the lock.
        if scope == Scope::Unchecked && !segment.integrity().has_unchecked_batches() {
            return Ok(());
        }

        let writer = self.lock_writer();
        let truncations = self.truncations();
        let extent = self.extent_of(segment);
        drop(writer);
        let Some((size, end_offset)) = extent else {
            return Ok(());
        };

        // Appends continue during the scan. Its error counts only if the segment is unchanged,
        // because a removal or a truncation can also make it fail.
        let scanned = find_damage(segment, size, end_offset, self.is_uncompacted());
        let _writer = self.lock_writer();
        if self.extent_of(segment).is_none() || self.truncations() != truncations {
            return Ok(());
        }

        let mut damaged_ranges = self.damage.ranges().to_vec();
        merge(&mut damaged_ranges, segment, scanned?);
        self.set_damaged_ranges(damaged_ranges);
        segment.integrity().add_checked(0..END_OF_FILE);
        Ok(())
    }

    /// Records that the producer state was built without the damaged batches, also for the next
    /// start.
    pub(super) fn record_skipped_damage(&self) {
        if self.damage.record_skipped() {
            self.try_mark_damaged_segments();
        }
    }

    /// Makes `read_committed` consumers wait at the start of `txn` until the damage inside it is
    /// repaired. Requires the lock of the log.
    ///
    /// For a producer state that lacks the damaged batches, a transaction that was committed among
    /// them is still open. The next abort of its producer then covers the committed records.
    #[cold]
    pub(super) fn distrust_abort(&self, txn: &AbortedTxn) {
        let mut damaged_ranges = self.damage.ranges().to_vec();
        for range in &mut damaged_ranges {
            if txn.first_offset < range.next_offset && range.next_offset <= txn.last_offset {
                range.first_undecided_offset = range.first_undecided_offset.min(txn.first_offset);
            }
        }
        self.damage.replace_ranges(damaged_ranges);
    }

    /// Calls [`Self::distrust_abort`] for the aborts that an earlier process has indexed without
    /// the damaged batches. Blocks.
    pub(super) fn distrust_indexed_aborts(&self) -> Result<()> {
        let _writer = self.lock_writer();
        for range in self.damaged_ranges().iter() {
            let spanning = match self.aborted_entries(range.first_offset, range.first_offset) {
                Err(error) if error.is_transient() => return Err(error),
                // Reads fail at a damaged index.
                intact_or_damaged => intact_or_damaged.unwrap_or_default(),
            };
            for txn in &spanning {
                self.distrust_abort(txn);
            }
        }
        Ok(())
    }

    /// Publishes the damaged ranges, and requests their repair. Requires the lock of the log.
    pub(super) fn set_damaged_ranges(&self, damaged_ranges: Vec<DamagedRange>) {
        if self.damage.replace_ranges(damaged_ranges) {
            self.disk().log_changes.increment_revision();
            self.try_mark_damaged_segments();
            self.disk().report_damage();
        }
    }

    /// Like [`Log::mark_damaged_segments`], so that the damage is also known after a crash. A
    /// failure is only logged, because the log must stay readable on a full disk.
    pub(super) fn try_mark_damaged_segments(&self) {
        if !self.is_closed()
            && let Err(error) = self.mark_damaged_segments()
        {
            tracing::warn!(
                partition = %self.topic_partition(),
                %error,
                "failed to write the list of damaged segments"
            );
        }
    }
}

/// A walk that verifies the checksums and the offsets of the batches of one read. An error of the
/// kind [`StorageError::Corrupt`] means that the segment must be searched for damage.
struct BatchCheck<'a> {
    log: &'a Log,
    segment: &'a Segment,
    scope: Scope,

    walk: BatchIter<'a>,
    /// Position at which the walk has started: that of an index entry, or 0.
    start: u64,
    /// Offset after the last verified batch. Before the first one, the base offset of the segment.
    next_offset: i64,

    /// Offset at which the segment ends.
    end_offset: i64,
    /// Whether a known damaged range reaches `end_offset`.
    is_end_damaged: bool,
}

impl BatchCheck<'_> {
    /// Verifies the batches up to the end of a read of `max_bytes` from `offset`, and marks them as
    /// checked.
    fn run(mut self, offset: i64, max_bytes: u64) -> Result<Outcome> {
        // Walk up to and including the first batch of the read.
        let read_start = loop {
            let Some(position) = self.verify_next_batch()? else {
                self.finish_at_end_of_file()?;
                return Ok(Outcome::NotInSegment);
            };
            if self.next_offset > offset {
                break position;
            }
        };

        let read_end = read_start.saturating_add(max_bytes);
        while self.walk.position() < read_end {
            let verified = self.verify_next_batch()?;
            if verified.is_none() {
                self.finish_at_end_of_file()?;
                return Ok(Outcome::Checked);
            }
        }

        self.finish_after_read()?;
        Ok(Outcome::Checked)
    }

    /// Verifies the next batch. Returns the position of the walk before it, or `None` at the end of
    /// the file.
    fn verify_next_batch(&mut self) -> Result<Option<u64>> {
        let position = self.walk.position();
        let Some(next) = self.walk.next_complete() else {
            return Ok(None);
        };
        let (positioned, _) = next.map_err(|error| self.segment.walk_failed(error))?;
        self.check_order(&positioned, position)?;
        self.next_offset = positioned.batch.next_offset();

        // A follower rejects a batch with a wrong epoch, and would otherwise wait for the scrubber.
        let first_offset = positioned.first_offset();
        let epoch = positioned.batch.leader_epoch();
        if self.scope == Scope::All && self.log.has_wrong_epoch(first_offset, epoch) {
            self.log.request_rewrite(first_offset..self.next_offset);
        }
        Ok(Some(position))
    }

    /// Fails unless the offsets of a batch continue those of the verified ones. `position` is that
    /// of the walk before the batch. Records an offset gap in the segment.
    fn check_order(&self, positioned: &PositionedBatch, position: u64) -> Result<()> {
        let out_of_order = || self.corrupt("the offsets of its batches are out of order");
        let first_offset = positioned.first_offset();
        if first_offset < self.next_offset || positioned.batch.next_offset() > self.end_offset {
            return Err(out_of_order());
        }

        // If the walk starts at an index entry, the offset before its first batch is unknown.
        let knows_previous_offset = position > self.start || self.start == 0;
        let follows_gap = knows_previous_offset && first_offset > self.next_offset;

        // In a log that was never compacted, an offset gap may mean that the base offset of the
        // batch after it is damaged. Only a scan of the whole segment can tell, and one scan covers
        // all its gaps.
        if follows_gap && self.log.is_uncompacted() {
            let needs_scan = self.segment.integrity().record_offset_gap();
            if needs_scan {
                return Err(out_of_order());
            }
        }
        Ok(())
    }

    /// Checks the header after the read, because only that reveals an offset in the last batch that
    /// is too high. Then marks the verified batches as checked.
    fn finish_after_read(&mut self) -> Result<()> {
        let position = self.walk.position();
        let Some(next) = self.walk.next_header() else {
            return self.finish_at_end_of_file();
        };
        let positioned = next.map_err(|error| self.segment.walk_failed(error))?;
        self.check_order(&positioned, position)?;

        self.mark_checked(position);
        Ok(())
    }

    /// Fails if the last batches of the segment are lost. Otherwise marks the rest of the file as
    /// checked.
    fn finish_at_end_of_file(&self) -> Result<()> {
        // Offsets that are missing at the end may have been compacted away, or be known as damaged.
        // They are a new loss only if an index still refers to them.
        let ends_early = self.next_offset < self.end_offset && !self.is_end_damaged;
        if ends_early
            && self
                .segment
                .indexes_refer_to(self.next_offset, self.end_offset)?
        {
            return Err(self.corrupt("its last batches are missing"));
        }

        self.mark_checked(END_OF_FILE);
        Ok(())
    }

    fn mark_checked(&self, end_position: u64) {
        let integrity = self.segment.integrity();
        integrity.raise_checked_end_offset(self.next_offset);
        integrity.add_checked(self.start..end_position);
    }

    fn corrupt(&self, what: &str) -> StorageError {
        StorageError::corrupt(&self.segment.log().path(), what)
    }
}

/// Returns the type and the base offset of the segment file that caused `error`, if there is one.
fn segment_file_of(error: &StorageError) -> Option<(FileKind, i64)> {
    let (StorageError::Corrupt { path, .. } | StorageError::Io { path, .. }) = error else {
        return None;
    };
    FileKind::parse(path.file_name()?.to_str()?)
}

/// Returns the buffer size for verifying `read_bytes` and the header after them. A small read gets
/// a small buffer.
fn chunk_bytes_for(read_bytes: u64) -> usize {
    usize::try_from(read_bytes.min(CHUNK_BYTES_MAX)).unwrap_or(0) + HEADER_CHUNK_BYTES
}

/// Returns the outcome for a read whose batches are all checked already, otherwise `None`.
/// `headers` starts at the index entry before `offset`.
fn outcome_if_checked(
    segment: &Segment,
    mut headers: BatchIter<'_>,
    offset: i64,
    max_bytes: u64,
) -> Result<Option<Outcome>> {
    let start = headers.position();
    let is_checked_to = |end: u64| segment.integrity().is_checked(start..end);
    // If even the first byte is unchecked, the headers need not be read.
    if !is_checked_to(start + 1) {
        return Ok(None);
    }

    while let Some(positioned) = headers.next_header() {
        let positioned = positioned.map_err(|error| segment.walk_failed(error))?;
        if positioned.batch.last_offset() >= offset {
            // A read returns its first batch completely, even if that exceeds `max_bytes`.
            let end = positioned
                .position
                .saturating_add(max_bytes)
                .max(positioned.end());
            return Ok(is_checked_to(end).then_some(Outcome::Checked));
        }
    }

    Ok(is_checked_to(END_OF_FILE).then_some(Outcome::NotInSegment))
}

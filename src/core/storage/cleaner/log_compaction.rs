//! Compaction of one log, in two passes.
//!
//! 1. The first pass reads the *dirty range*, which no compaction has processed yet. It builds the
//!    *offset map*: the last offset of each key. It stops early if the map is full.
//! 2. The second pass rewrites the segments from the start of the log to the end of the map,
//!    without the superseded records. Consecutive segments that fit into one form a *group*, and
//!    each group becomes one new segment.

#![deny(clippy::indexing_slicing)]

use std::collections::HashMap;
use std::ops::Range;
use std::sync::Arc;

use ottla_base::background;
use ottla_base::limits::DECOMPRESSED_BATCH_BYTES_MAX;

use super::filter::{BatchRetention, Filter};
use super::plan::{self, Cleanable};
use super::transactions::TransactionTracker;
use crate::batch::{AnyBatch, BatchError, control, visit_records};
use crate::batch_iter::BatchIter;
use crate::error::{CleanError, StorageError};
use crate::log::read::aborted_txns;
use crate::log::{LastRecord, Log, Output};
use crate::offset_map::OffsetMap;
use crate::reads::Blocking;
use crate::segment::{Segment, Segments, index_of};
use crate::txn_index::AbortedTxn;

const IO_BUFFER_BYTES_MIN: usize = 4 << 10;
/// Limits the estimated number of keys, so that computing the size of the map cannot overflow.
const KEYS_MAX: usize = usize::MAX >> 8;

/// Memory limits of a cleaner thread.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct CleanerMemory {
    /// This thread's share of `log.cleaner.dedupe.buffer.size`.
    pub dedupe_buffer_bytes: usize,
    /// `log.cleaner.io.buffer.load.factor`.
    pub load_factor: f64,
    /// This thread's share of `log.cleaner.io.buffer.size`. The buffer grows for larger batches.
    pub io_buffer_bytes: usize,
}

impl CleanerMemory {
    /// Size of the read buffer, and of the write buffer.
    fn buffer_bytes(&self) -> usize {
        (self.io_buffer_bytes / 2).max(IO_BUFFER_BYTES_MIN)
    }
}

/// Throttles and cancels a compaction. Called after the cleaner has read or written this number of
/// bytes. May block to limit the rate. Returns false to cancel the compaction.
pub type CleanerThrottle<'a> = &'a dyn Fn(u64) -> bool;

/// Result of a compaction.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Cleaned {
    pub first_dirty: i64,
    /// The first dirty offset of the next compaction.
    pub cleaned_to: i64,
    /// Bytes read to build the offset map.
    pub bytes_indexed: u64,
    /// Bytes read to rewrite segments.
    pub bytes_read: u64,
    pub bytes_written: u64,
}

/// State of the offset map after keys were added to it.
#[derive(Clone, Copy, PartialEq, Eq)]
enum MapState {
    HasRoom,
    /// A key did not fit, so the first pass ends.
    Full,
}

/// State of one compaction.
pub(super) struct LogCompaction<'a> {
    log: &'a Log,
    /// The segments of the log when the compaction started, without those that it has finished.
    segments: Arc<Segments>,
    memory: &'a CleanerMemory,
    throttle: CleanerThrottle<'a>,
    now_ms: i64,
    /// The offsets whose keys belong in the offset map.
    dirty: Range<i64>,
    /// Number of truncations of the log when `dirty` was selected.
    truncations: u64,
    result: Cleaned,
}

impl<'a> LogCompaction<'a> {
    pub fn new(
        log: &'a Log,
        cleanable: &Cleanable,
        memory: &'a CleanerMemory,
        throttle: CleanerThrottle<'a>,
        now_ms: i64,
    ) -> Self {
        Self {
            log,
            segments: log.segments(),
            memory,
            throttle,
            now_ms,
            dirty: cleanable.first_dirty..cleanable.first_uncleanable,
            truncations: cleanable.truncations,
            result: Cleaned::default(),
        }
    }

    /// Runs both passes. Segments are replaced group by group, so a failure leaves the earlier
    /// groups compacted.
    pub fn run(mut self) -> Result<Cleaned, CleanError> {
        let map = self.build_offset_map()?;
        let map_end = map
            .latest_offset()
            .map_or(self.dirty.start, |latest| latest + 1);
        // If the map covers no offset at all, repeating the compaction would make no progress.
        if map_end <= self.dirty.start {
            return Err(CleanError::BufferTooSmall(self.memory.dedupe_buffer_bytes));
        }

        self.result.first_dirty = self.dirty.start;
        // The second pass may still lower this offset: see `Filter::cleaned_to`.
        self.result.cleaned_to = map_end;

        // Older producer snapshots may list open transactions whose markers are about to be
        // removed. A recovery from such a snapshot would leave these transactions open forever.
        self.log.remove_snapshots_before(self.dirty.end)?;

        self.log.record_compaction_end(map_end)?;
        self.rewrite_segments(&map, map_end)?;
        Ok(self.result)
    }

    /// Runs the second pass over the segments that start before `map_end`.
    fn rewrite_segments(&mut self, map: &OffsetMap, map_end: i64) -> Result<(), CleanError> {
        let groups = plan::group(
            &self.segments_in(0, map_end),
            self.dirty.end,
            &self.log.config(),
        );
        // This needs the clean segments, which the loop removes from `self.segments`.
        let legacy_horizon_ms = self.legacy_horizon_ms()?;
        let mut transactions = TransactionTracker::default();

        for group in groups {
            let outcome = self.clean_group(&group, map, legacy_horizon_ms, &mut transactions);
            if let Err(error) = outcome {
                let base_offset = group.first().map_or(0, |first| first.base_offset());
                Output::discard(self.log, base_offset);
                return Err(self.classify_error(error, &group));
            }

            // Release the finished segments now. A replaced segment keeps its disk space as long as
            // it is referenced.
            let unfinished = self.segments.iter().skip(group.len()).cloned().collect();
            self.segments = Arc::new(unfinished);
        }
        Ok(())
    }

    /// Returns the error to report for a failure while `segments` were processed.
    ///
    /// A failure normally excludes the log from compaction. But if the log has been closed or
    /// truncated meanwhile, or has lost one of `segments`, that change may be the cause. The result
    /// is then [`CleanError::Aborted`], which does not exclude the log.
    fn classify_error(&self, error: CleanError, segments: &[Arc<Segment>]) -> CleanError {
        match self.log.check_unchanged(segments, self.truncations) {
            Ok(()) => error,
            Err(aborted) => aborted,
        }
    }

    /// Returns the segments from the one that contains `from` to the last one that starts before
    /// `until`.
    fn segments_in(&self, from: i64, until: i64) -> Vec<Arc<Segment>> {
        let first = index_of(&self.segments, from);
        self.segments
            .iter()
            .skip(first)
            .take_while(|segment| segment.base_offset() < until)
            .cloned()
            .collect()
    }

    /// Returns the base offset of the segment after `segment`.
    fn end_of(&self, segment: &Segment) -> i64 {
        let index = index_of(&self.segments, segment.base_offset());
        self.segments
            .get(index + 1)
            .map_or(self.dirty.end, |next| next.base_offset())
    }

    /// Returns the aborted transactions that overlap `offsets`.
    fn aborted_txns_in(&self, offsets: Range<i64>) -> Result<Vec<AbortedTxn>, StorageError> {
        let first = index_of(&self.segments, offsets.start);
        aborted_txns(
            &self.segments,
            first,
            offsets.start,
            offsets.end,
            Blocking::Allowed,
        )
    }

    /// Builds the offset map of the dirty range, or of as much as fits into the buffer.
    fn build_offset_map(&mut self) -> Result<OffsetMap, CleanError> {
        // The number of keys cannot exceed the number of offsets, so the map of a small topic needs
        // little memory.
        let offset_count = usize::try_from(self.dirty.end - self.dirty.start).unwrap_or(usize::MAX);
        let mut map = OffsetMap::new(
            self.memory.dedupe_buffer_bytes,
            self.memory.load_factor,
            offset_count.min(KEYS_MAX),
        );

        let mut transactions = TransactionTracker::default();
        transactions.add_aborted(self.aborted_txns_in(self.dirty.clone())?);

        for segment in self.segments_in(self.dirty.start, self.dirty.end) {
            let state = self
                .map_segment(&segment, &mut map, &mut transactions)
                .map_err(|error| self.classify_error(error, std::slice::from_ref(&segment)))?;
            if state == MapState::Full {
                break;
            }

            // The segment may end with offsets that no longer have a batch. They count as
            // processed, too.
            map.raise_latest_offset(self.end_of(&segment) - 1);
        }

        Ok(map)
    }

    /// Adds the keys of a segment to the offset map, until that is full.
    fn map_segment(
        &mut self,
        segment: &Segment,
        map: &mut OffsetMap,
        transactions: &mut TransactionTracker,
    ) -> Result<MapState, CleanError> {
        // The dirty range may start inside the segment.
        let floor_entry = segment
            .offset_index()
            .around(self.dirty.start, Blocking::Allowed)?
            .before;
        let position = floor_entry.map_or(0, |entry| u64::from(entry.position));

        let file = segment.open_log()?;
        let chunk_bytes = self.memory.buffer_bytes();
        let mut batches = BatchIter::batches_by(&file, position, segment.size_bytes(), chunk_bytes);

        while let Some(next) = batches.next_complete() {
            let (positioned, bytes) = next.map_err(|error| segment.walk_failed(error))?;
            let batch = &positioned.batch;
            self.result.bytes_indexed += bytes.len() as u64;
            apply_throttle(self.throttle, bytes.len() as u64)?;

            let state = add_keys(batch, bytes, self.dirty.start, map, transactions)
                .map_err(|error| unreadable(segment, batch, &error))?;
            if state == MapState::Full {
                return Ok(MapState::Full);
            }
            if batch.last_offset() >= self.dirty.start {
                map.raise_latest_offset(batch.last_offset());
            }
        }

        Ok(MapState::HasRoom)
    }

    /// Returns a time limit for tombstones of magic 0 and 1: they may be removed from segments that
    /// were last modified at or before it.
    ///
    /// These formats cannot store a delete horizon. The limit is therefore `delete.retention.ms`
    /// before the modification time of the last compacted segment. Without such a segment it is 0,
    /// which retains all tombstones.
    fn legacy_horizon_ms(&self) -> Result<i64, CleanError> {
        let is_clean = |segment: &&Arc<Segment>| segment.base_offset() < self.dirty.start;
        let Some(last_clean) = self.segments.iter().rfind(is_clean) else {
            return Ok(0);
        };

        let modified_ms = last_clean.modified_ms()?;
        Ok(modified_ms.saturating_sub(self.log.config().delete_retention_ms))
    }

    /// Compacts consecutive segments into one new segment, which replaces them.
    fn clean_group(
        &mut self,
        group: &[Arc<Segment>],
        map: &OffsetMap,
        legacy_horizon_ms: i64,
        transactions: &mut TransactionTracker,
    ) -> Result<(), CleanError> {
        let Some((first, last)) = group.first().zip(group.last()) else {
            return Ok(());
        };

        let base_offset = first.base_offset();
        let mut output = Output::create(
            self.log,
            base_offset,
            self.memory.buffer_bytes(),
            self.now_ms,
        )?;

        let last_records = self.log.last_records();
        let mut filter = self.new_filter(map, &last_records, base_offset);

        // Combining segments is a change even if no record is removed.
        let mut is_changed = group.len() > 1;
        for segment in group {
            filter.keeps_legacy_tombstones = segment.modified_ms()? > legacy_horizon_ms;
            is_changed |= self.filter_segment(segment, &mut filter, &mut output, transactions)?;
        }
        self.result.cleaned_to = filter.cleaned_to;

        if !is_changed {
            // The output equals the original segment, so delete it and keep the original.
            self.result.bytes_written += output.bytes_written();
            drop(output);
            Output::remove(self.log, base_offset)?;
            return Ok(());
        }
        self.result.bytes_written += output.finish(last)?;

        // A follower may have started to catch up while this group was compacted. It needs the
        // expired tombstones and markers, so the old segments must stay if the output lacks them.
        let may_lack_expired = !filter.retains_expired;
        if may_lack_expired && self.log.retains_tombstones(self.now_ms) {
            return Err(CleanError::Aborted);
        }

        self.log
            .exchange_segments(group, &[base_offset], self.truncations, self.now_ms)
    }

    /// Creates the filter for the group that starts at `base_offset`.
    fn new_filter<'filter>(
        &self,
        map: &'filter OffsetMap,
        last_records: &'filter HashMap<i64, LastRecord>,
        base_offset: i64,
    ) -> Filter<'filter> {
        Filter {
            map,
            last_records,
            now_ms: self.now_ms,
            delete_retention_ms: self.log.config().delete_retention_ms,
            retains_expired: self.log.retains_tombstones(self.now_ms),
            high_watermark: self.log.high_watermark(),
            // `clean_group` sets this for each segment.
            keeps_legacy_tombstones: true,
            segment_base: base_offset,
            log_start: self.log.local_start_offset(),
            first_dirty: self.dirty.start,
            cleaned_to: self.result.cleaned_to,
        }
    }

    /// Compacts a segment. Returns true if the output differs from the input.
    fn filter_segment(
        &mut self,
        segment: &Segment,
        filter: &mut Filter<'_>,
        output: &mut Output,
        transactions: &mut TransactionTracker,
    ) -> Result<bool, CleanError> {
        let offsets = segment.base_offset()..self.end_of(segment);
        transactions.add_aborted(self.aborted_txns_in(offsets)?);

        let file = segment.open_log()?;
        let chunk_bytes = self.memory.buffer_bytes();
        let mut batches = BatchIter::batches_by(&file, 0, segment.size_bytes(), chunk_bytes);
        let mut is_changed = false;
        let mut txn_index_entries = Vec::new();

        while let Some(next) = batches.next_complete() {
            let (positioned, bytes) = next.map_err(|error| segment.walk_failed(error))?;
            let batch = &positioned.batch;
            let (retention, aborted) = filter
                .filter_batch(batch, bytes, transactions)
                .map_err(|error| unreadable(segment, batch, &error))?;
            let read_bytes = bytes.len() as u64;
            self.result.bytes_read += read_bytes;
            is_changed |= retention != BatchRetention::Keep;

            let written_bytes = retention.write_to(output, batch, bytes)?;
            if let Some(txn) = aborted {
                output.push_aborted(&txn)?;
                txn_index_entries.push(txn);
            }

            apply_throttle(self.throttle, read_bytes + written_bytes)?;
        }

        // Even if all batches remain, the new transaction index may differ: it omits aborted
        // transactions whose records an earlier compaction has removed.
        Ok(is_changed || segment.txn_index().entries()? != txn_index_entries)
    }
}

/// Adds the keys of a batch to the offset map, from offset `from` on and until the map is full.
fn add_keys(
    batch: &AnyBatch,
    bytes: &[u8],
    from: i64,
    map: &mut OffsetMap,
    transactions: &mut TransactionTracker,
) -> Result<MapState, BatchError> {
    if let AnyBatch::Current(header) = batch {
        if header.is_control() {
            let kind = control::end_txn_of(header, bytes)?.map(|(kind, _)| kind);
            transactions.on_marker(header, kind);
            return Ok(MapState::HasRoom);
        }

        // An aborted record must not supersede a committed one.
        let is_aborted = transactions.on_data(header);
        if is_aborted {
            return Ok(MapState::HasRoom);
        }
    }

    // The visitor cannot stop early, so it ignores the records after the first key that does not
    // fit.
    let mut state = MapState::HasRoom;
    visit_records(bytes, DECOMPRESSED_BATCH_BYTES_MAX, |record| {
        if let Some(key) = record.key
            && record.offset >= from
            && state == MapState::HasRoom
        {
            let is_added = map.put(key, record.offset);
            if !is_added {
                state = MapState::Full;
            }
        }
    })?;
    Ok(state)
}

/// Reports `bytes` of I/O to the throttle, which may block or cancel the compaction.
fn apply_throttle(throttle: CleanerThrottle<'_>, bytes: u64) -> Result<(), CleanError> {
    background::yield_if_due();
    if throttle(bytes) {
        Ok(())
    } else {
        Err(CleanError::Aborted)
    }
}

/// Returns the error for a batch whose records cannot be parsed.
pub(super) fn unreadable(segment: &Segment, batch: &AnyBatch, error: &BatchError) -> StorageError {
    let what = format!(
        "the batch that ends at offset {}: {error}",
        batch.last_offset()
    );
    StorageError::corrupt(&segment.log().path(), what)
}

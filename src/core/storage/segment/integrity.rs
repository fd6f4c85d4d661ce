//! Tracks which parts of a segment this process has checked. Startup does not read the segments
//! below the recovery point, so their batches and index entries are checked when they are used.

#![deny(clippy::indexing_slicing)]

use std::fs::File;
use std::ops::Range;
use std::sync::atomic::{AtomicBool, AtomicI64, Ordering};

use parking_lot::{Mutex, MutexGuard};

use super::Segment;
use crate::batch::AnyBatch;
use crate::batch_iter::{BatchIter, BatchIterError};
use crate::error::{Result, StorageError};
use crate::index_file::{Entry, Split};
use crate::offset_index::OffsetPosition;
use crate::reads::Blocking;
use crate::time_index::TimestampOffset;

/// Maximum number of unchecked ranges per segment. Each consumer that starts inside a range splits
/// it.
const UNCHECKED_RANGES_MAX: usize = 64;

/// All flags are false for a segment that this process has written or recovered.
#[derive(Default)]
pub(crate) struct Integrity {
    has_unchecked_batches: AtomicBool,
    /// Sorted, disjoint ranges of positions. The position after the last batch is unchecked until a
    /// read has verified that the file has not lost its end.
    unchecked: Mutex<Vec<Range<u64>>>,
    /// Highest end offset of a checked batch.
    checked_end_offset: AtomicI64,
    /// Held during the search for damaged ranges.
    search: Mutex<()>,
    /// Stays set when all batches are checked, because that check does not cover the index entries.
    has_unchecked_index: AtomicBool,
    has_unchecked_timestamp: AtomicBool,
    has_known_offset_gap: AtomicBool,
    /// See [`Log::request_rewrite`](crate::Log::request_rewrite).
    requested_rewrite: Mutex<Option<Range<i64>>>,
}

impl Integrity {
    /// Marks a segment of `size` bytes that was loaded without recovery. Later appends need no
    /// check.
    pub fn set_unchecked(&self, size: u64) {
        self.set_unchecked_batches(size);
        self.has_unchecked_index.store(true, Ordering::Release);
        self.has_unchecked_timestamp.store(true, Ordering::Release);
    }

    pub fn set_unchecked_batches(&self, size: u64) {
        *self.unchecked.lock() = std::iter::once(0..size + 1).collect();
        self.has_unchecked_batches.store(true, Ordering::Release);
    }

    pub fn has_unchecked_batches(&self) -> bool {
        self.has_unchecked_batches.load(Ordering::Acquire)
    }

    /// Returns whether an offset gap requires a scan: in unchecked batches, or the first time that
    /// a read finds one.
    pub fn suspects_offset_gap(&self) -> bool {
        !self.has_known_offset_gap.swap(true, Ordering::AcqRel) || self.has_unchecked_batches()
    }

    pub fn is_checked(&self, positions: Range<u64>) -> bool {
        let overlaps =
            |range: &Range<u64>| range.start < positions.end && positions.start < range.end;
        !self.unchecked.lock().iter().any(overlaps)
    }

    /// Records that the batches at `positions` need no further check.
    pub fn add_checked(&self, positions: Range<u64>) {
        let mut unchecked = self.unchecked.lock();
        if unchecked.len() >= UNCHECKED_RANGES_MAX {
            forget_smallest_checked_range(&mut unchecked);
        }
        let remainders = |range: &Range<u64>| {
            [
                range.start..range.end.min(positions.start),
                range.start.max(positions.end)..range.end,
            ]
        };
        *unchecked = unchecked
            .iter()
            .flat_map(remainders)
            .filter(|range| !range.is_empty())
            .collect();
        if unchecked.is_empty() {
            self.has_unchecked_batches.store(false, Ordering::Release);
        }
    }

    pub fn checked_end_offset(&self) -> i64 {
        self.checked_end_offset.load(Ordering::Acquire)
    }

    pub fn raise_checked_end_offset(&self, offset: i64) {
        self.checked_end_offset.fetch_max(offset, Ordering::AcqRel);
    }

    /// Must be called before the lock of the log is taken.
    pub fn lock_search(&self) -> MutexGuard<'_, ()> {
        self.search.lock()
    }

    /// Makes lookups check the index entries again. Returns false if they already do.
    pub fn distrust_index(&self) -> bool {
        !self.has_unchecked_index.swap(true, Ordering::AcqRel)
    }

    /// Extends the requested offsets. Returns whether this is the first request.
    pub fn request_rewrite(&self, offsets: Range<i64>) -> bool {
        self.distrust_index();
        let mut requested = self.requested_rewrite.lock();
        let extended = match requested.clone().filter(|old| !old.is_empty()) {
            Some(old) if offsets.is_empty() => old,
            Some(old) => old.start.min(offsets.start)..old.end.max(offsets.end),
            None => offsets,
        };
        requested.replace(extended).is_none()
    }

    pub fn requested_rewrite(&self) -> Option<Range<i64>> {
        self.requested_rewrite.lock().clone()
    }
}

/// Merges the two unchecked ranges that are closest to each other.
fn forget_smallest_checked_range(unchecked: &mut Vec<Range<u64>>) {
    let pairs = unchecked.iter().zip(unchecked.iter().skip(1)).enumerate();
    if let Some((index, _)) = pairs.min_by_key(|(_, (first, second))| second.start - first.end) {
        let first = unchecked.remove(index);
        if let Some(second) = unchecked.get_mut(index) {
            second.start = first.start;
        }
    }
}

impl Segment {
    pub(crate) fn integrity(&self) -> &Integrity {
        &self.integrity
    }

    /// Returns whether an offset index entry points to a batch that starts at or before its offset.
    /// Older versions of Apache Kafka write one entry for several batches, so the batch may also
    /// end before that offset.
    pub(crate) fn is_valid_entry(&self, entry: OffsetPosition, blocking: Blocking) -> Result<bool> {
        if !self.integrity.has_unchecked_index.load(Ordering::Acquire) {
            return Ok(true);
        }
        let batch = self.batch_at(u64::from(entry.position), self.size_bytes(), blocking)?;
        Ok(batch.is_some_and(|positioned| match positioned.batch {
            AnyBatch::Current(header) => {
                (self.base_offset..=entry.offset).contains(&header.base_offset)
            }
            // The entry may contain the first offset of a compressed message set, whose header has
            // only the last one.
            AnyBatch::Legacy(header) => (self.base_offset
                ..=self.base_offset.saturating_add(i32::MAX.into()))
                .contains(&header.offset),
        }))
    }

    /// Returns whether another process has removed a file. Blocks.
    pub(crate) fn has_missing_file(&self) -> bool {
        ((self.size_bytes() > 0 || self.has_some_index()) && !self.log.exists())
            || self.offset_index.is_missing()
            || self.time_index.is_missing()
            || (!self.txn_index.is_empty() && !self.txn_index.file().exists())
    }

    /// Replaces a missing offset index or time index by an empty one, and requests a rebuild.
    /// Requires the lock of the log.
    pub(crate) fn replace_missing_indexes(&self) -> Result<()> {
        if self.offset_index.is_missing() {
            self.offset_index.clear()?;
            self.report_damaged_index();
        }
        if self.time_index.is_missing() {
            self.time_index.clear()?;
            self.report_damaged_index();
        }
        Ok(())
    }

    /// Returns whether the segment has neither records nor indexes. Unless it is the active one, it
    /// stands for [missing segments](crate::Log::missing_start).
    pub(crate) fn is_placeholder(&self) -> bool {
        self.size_bytes() == 0 && !self.has_some_index()
    }

    /// Gives the log file the modification time of another one. Retention uses that time for a
    /// segment without records.
    pub(crate) fn date_like(&self, other: &Self) -> Result<()> {
        let modified = other
            .log
            .path()
            .metadata()
            .and_then(|other| other.modified());
        let file = self.open_log()?;
        let dated = modified.and_then(|modified| file.set_modified(modified));
        dated.map_err(StorageError::io("date", &self.log.path()))
    }

    pub(super) fn report_damaged_index(&self) {
        if self
            .integrity
            .request_rewrite(self.base_offset..self.base_offset)
        {
            tracing::warn!(segment = %self.log.path().display(), "index does not match the segment; rebuilding it");
            self.dir.disk.report_damage();
        }
    }

    /// Passes on the result of an index lookup. If the index is truncated, requests a new one and
    /// returns no entries, so that the caller iterates from the start of the segment.
    pub(crate) fn unless_truncated<E>(
        &self,
        found: Result<Split<E>>,
        blocking: Blocking,
    ) -> Result<Split<E>> {
        let Err(StorageError::Corrupt { .. }) = found else {
            return found;
        };
        self.report_damaged_index();
        blocking.check()?;
        Ok(Split {
            count: 0,
            before: None,
            after: None,
        })
    }

    /// Prevents the use of the transaction index, and requests a new one.
    pub(crate) fn reject_txn_index(&self) {
        self.txn_index.is_wrong.store(true, Ordering::Release);
        self.report_damaged_index();
    }

    /// Compares the maximum timestamp in the time index with the batches, and corrects it in
    /// memory. The index has no checksum, and retention would delete the segment too early if the
    /// timestamp were too low. Blocks.
    pub(crate) fn check_largest_timestamp(&self) -> Result<()> {
        if !self
            .integrity
            .has_unchecked_timestamp
            .load(Ordering::Acquire)
        {
            return Ok(());
        }
        let indexed = self.largest_timestamp(Blocking::Allowed)?;
        let file = self.open_log()?;
        let walk = self.batches_after(
            &file,
            indexed.offset - 1,
            self.size_bytes(),
            &[],
            Blocking::Allowed,
        )?;
        let mut actual = self.largest_timestamp_from(&file, walk.position())?;
        if actual.timestamp != indexed.timestamp {
            actual = self.largest_timestamp_from(&file, 0)?;
        }
        let mut tail = self.tail.lock();
        if actual.timestamp > self.largest(&mut tail)?.timestamp {
            tail.largest = Some(actual);
            self.report_damaged_index();
        }
        self.integrity
            .has_unchecked_timestamp
            .store(false, Ordering::Release);
        Ok(())
    }

    /// Returns the maximum timestamp of the batches from `position` up to the first damaged one.
    fn largest_timestamp_from(&self, file: &File, position: u64) -> Result<TimestampOffset> {
        let mut largest = TimestampOffset::start(self.base_offset);
        let mut walk = BatchIter::batches(file, position, self.size_bytes());
        loop {
            match walk.next_complete() {
                Some(Ok((positioned, _))) => largest.raise_to(&positioned.batch),
                None | Some(Err(BatchIterError::Batch { .. })) => return Ok(largest),
                Some(Err(error)) => return Err(self.walk_failed(error)),
            }
        }
    }

    /// Returns whether an index refers to an offset from `first` up to `end`. If the last batch
    /// ends before such an offset, the file has lost batches. The missing offsets alone prove
    /// nothing, because compaction removes offsets. Neither does an index that is damaged itself.
    pub(crate) fn indexes_refer_to(&self, first: i64, end: i64) -> Result<bool> {
        let unless_damaged = |found| match found {
            Err(StorageError::Corrupt { .. }) => Ok(false),
            found => found,
        };
        let missing = first..end;
        let by_offset = (self.offset_index.last())
            .map(|last| last.position > 0 && missing.contains(&last.offset));
        let by_time = (self.time_index.last())
            .map(|last| last.timestamp > 0 && missing.contains(&last.offset));
        Ok(unless_damaged(by_offset)? || unless_damaged(by_time)?)
    }
}

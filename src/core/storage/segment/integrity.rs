//! Tracks which parts of a segment this process has checked. Startup does not read the segments
//! below the recovery point, so their batches and index entries are checked when they are used.
//!
//! A *check* verifies the checksums and offsets of the batches that a read is about to return. If
//! it fails, a *scan* searches the whole segment for damaged ranges. A *rewrite* is the repair of
//! the segment: it is written again with new indexes, and with some batches from another replica if
//! necessary.

#![deny(clippy::indexing_slicing)]

use std::ops::Range;
use std::sync::atomic::{AtomicBool, AtomicI64, Ordering};

use parking_lot::{Mutex, MutexGuard};

/// Maximum number of unchecked ranges per segment. Each consumer that starts inside a range splits
/// it. At the limit, two ranges are merged, which only costs a second check of the batches between
/// them.
const UNCHECKED_RANGES_MAX: usize = 64;

/// The state of the checks of one segment. All flags are false for a segment that this process has
/// written or recovered.
#[derive(Default)]
pub(crate) struct Integrity {
    /// Whether `unchecked` has any range. Reads test this without the lock.
    has_unchecked_batches: AtomicBool,
    /// Sorted, disjoint ranges of positions. The position after the last batch is unchecked until a
    /// read has verified that the file has not lost its end.
    unchecked: Mutex<Vec<Range<u64>>>,
    /// Highest end offset of a checked batch. A read of a lower offset needs no look-up to know
    /// that this segment has a batch for it.
    checked_end_offset: AtomicI64,
    /// Held during a scan.
    scan: Mutex<()>,

    /// Stays set when all batches are checked, because that check does not cover the index entries.
    has_unchecked_index: AtomicBool,
    /// Whether the maximum timestamp in the time index must be compared with the batches.
    has_unchecked_timestamp: AtomicBool,
    /// Whether a read has already found an offset gap in this segment.
    has_known_offset_gap: AtomicBool,

    /// Set if the segment needs a rewrite. The range has the offsets to fetch from another replica,
    /// and is empty if only the indexes must be rebuilt.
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

    /// Like [`Self::set_unchecked`], but the indexes remain trusted.
    pub fn set_unchecked_batches(&self, size: u64) {
        // The range includes the position after the last batch, which stands for the end of the
        // file.
        *self.unchecked.lock() = std::iter::once(0..size + 1).collect();
        self.has_unchecked_batches.store(true, Ordering::Release);
    }

    pub fn has_unchecked_batches(&self) -> bool {
        self.has_unchecked_batches.load(Ordering::Acquire)
    }

    /// Records that a read has found an offset gap, and returns whether the segment must be
    /// scanned.
    ///
    /// In a log without compaction, a gap may mean that the base offset of a batch is damaged,
    /// which its checksum does not cover. One scan covers all gaps of the segment, so later gaps
    /// need another one only if batches are unchecked again.
    pub fn record_offset_gap(&self) -> bool {
        let is_first_gap = !self.has_known_offset_gap.swap(true, Ordering::AcqRel);
        is_first_gap || self.has_unchecked_batches()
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

        // The parts of a range before and after `positions`.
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

    /// Excludes other scans of this segment. Must be called before the lock of the log is taken.
    pub fn lock_search(&self) -> MutexGuard<'_, ()> {
        self.scan.lock()
    }

    pub fn has_unchecked_timestamp(&self) -> bool {
        self.has_unchecked_timestamp.load(Ordering::Acquire)
    }

    pub fn mark_timestamp_checked(&self) {
        self.has_unchecked_timestamp.store(false, Ordering::Release);
    }

    pub fn has_unchecked_index(&self) -> bool {
        self.has_unchecked_index.load(Ordering::Acquire)
    }

    /// Makes lookups check the index entries again. Returns false if they already do.
    pub fn distrust_index(&self) -> bool {
        !self.has_unchecked_index.swap(true, Ordering::AcqRel)
    }

    /// Extends the requested offsets. Returns whether this is the first request.
    pub fn request_rewrite(&self, offsets: Range<i64>) -> bool {
        self.distrust_index();

        let mut requested = self.requested_rewrite.lock();
        // An empty range requests no offsets, so its position must not widen the other range.
        let extended = match requested.clone().filter(|old| !old.is_empty()) {
            Some(old) if offsets.is_empty() => old,
            Some(old) => old.start.min(offsets.start)..old.end.max(offsets.end),
            None => offsets,
        };
        let previous = requested.replace(extended);
        previous.is_none()
    }

    pub fn requested_rewrite(&self) -> Option<Range<i64>> {
        self.requested_rewrite.lock().clone()
    }
}

/// Merges the two unchecked ranges that are closest to each other.
fn forget_smallest_checked_range(unchecked: &mut Vec<Range<u64>>) {
    let closest = unchecked
        .iter()
        .zip(unchecked.iter().skip(1))
        .enumerate()
        .min_by_key(|(_, (first, second))| second.start - first.end);
    let Some((index, _)) = closest else {
        return;
    };

    let first = unchecked.remove(index);
    if let Some(second) = unchecked.get_mut(index) {
        second.start = first.start;
    }
}

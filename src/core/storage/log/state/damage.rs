//! The known damage of a log, and how far the log has been checked for more.
//!
//! - A *damaged range* is a part of a segment whose batches are invalid or missing. It stays until
//!   a repair fetches the records from another replica, or the records are removed.
//! - An *unsynced range* is the part of a damaged range that recovery found above the recovery
//!   point. A power failure explains such damage, so the only replica of a partition may drop it.
//!   Damage in synced records is never dropped that way.
//! - A *check* verifies the checksums of batches before a read returns them. Recently written
//!   batches need none.

use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI64, Ordering};
use std::time::SystemTime;

use arc_swap::{ArcSwap, Guard};
use parking_lot::Mutex;

use crate::batch_iter::DamagedRange;

pub(crate) struct Damage {
    /// Damaged ranges found by recovery or by reads; usually empty.
    ranges: ArcSwap<Vec<DamagedRange>>,
    /// Whether a rebuild of the producer state has skipped damaged batches.
    was_skipped: AtomicBool,
    /// Offsets that a repair has dropped before they were committed, with the latest leader epoch
    /// at that time. After a truncation, a later epoch can assign them again.
    dropped: ArcSwap<Vec<(Range<i64>, i32)>>,

    /// Offsets that were not known to be synced at this start.
    unsynced_offsets: Range<i64>,
    /// The unsynced parts of the readable damaged ranges that recovery has found.
    unsynced_ranges: Mutex<Vec<DamagedRange>>,

    /// Reads from this offset on need no check.
    unchecked_end: AtomicI64,
    /// Modification time of the directory at the last search for missing files.
    checked_dir_time: Mutex<Option<SystemTime>>,
}

impl Damage {
    pub fn new(
        ranges: Vec<DamagedRange>,
        was_skipped: bool,
        unsynced_offsets: Range<i64>,
        unchecked_end: i64,
    ) -> Self {
        Self {
            ranges: ArcSwap::from_pointee(ranges),
            was_skipped: AtomicBool::new(was_skipped),
            dropped: ArcSwap::default(),
            unsynced_offsets,
            unsynced_ranges: Mutex::default(),
            unchecked_end: AtomicI64::new(unchecked_end),
            checked_dir_time: Mutex::default(),
        }
    }

    /// Returns the damaged ranges in the order of their offsets, without writing a reference count.
    #[inline]
    pub fn ranges(&self) -> Guard<Arc<Vec<DamagedRange>>> {
        self.ranges.load()
    }

    /// Like [`Self::ranges`], for a caller that keeps them.
    pub fn owned_ranges(&self) -> Arc<Vec<DamagedRange>> {
        self.ranges.load_full()
    }

    /// Returns the damaged ranges of the segment with this base offset.
    pub fn in_segment(&self, base_offset: i64) -> Vec<DamagedRange> {
        self.ranges
            .load()
            .iter()
            .filter(|range| range.segment_base == base_offset)
            .copied()
            .collect()
    }

    /// Publishes `ranges`, and returns whether they differ from the previous ones. Requires the
    /// lock of the log.
    pub fn replace_ranges(&self, ranges: Vec<DamagedRange>) -> bool {
        if **self.ranges.load() == ranges {
            return false;
        }

        self.forget_repaired_ranges();
        self.ranges.store(Arc::new(ranges));
        true
    }

    /// Forgets the damaged ranges after all segments were removed. Requires the lock of the log.
    pub fn clear_ranges(&self) {
        self.ranges.store(Arc::default());
    }

    /// Forgets the unsynced ranges that touch no published damaged range any more. This runs before
    /// new ranges are published, so that new damage at repaired offsets is not attributed to the
    /// power failure.
    fn forget_repaired_ranges(&self) {
        let published = self.ranges.load();
        self.unsynced_ranges
            .lock()
            .retain(|unsynced| published.iter().any(|range| touches(range, unsynced)));
    }

    /// Returns whether the producer state, its snapshots or the transaction indexes were built
    /// without the damaged batches.
    pub fn was_skipped(&self) -> bool {
        self.was_skipped.load(Ordering::Acquire)
    }

    /// Sets [`Self::was_skipped`], and returns whether it has changed.
    pub fn record_skipped(&self) -> bool {
        !self.was_skipped.swap(true, Ordering::AcqRel)
    }

    /// Clears [`Self::was_skipped`] after a repair has rebuilt the producer state and the indexes.
    pub fn clear_skipped(&self) {
        self.was_skipped.store(false, Ordering::Release);
    }

    /// Records that uncommitted offsets are dropped. Requires the lock of the log.
    pub fn record_dropped(&self, ranges: &[Range<i64>], leader_epoch: i32) {
        let mut dropped = self.dropped.load().to_vec();
        dropped.extend(ranges.iter().map(|offsets| (offsets.clone(), leader_epoch)));
        self.dropped.store(Arc::new(dropped));
    }

    /// Returns whether the record that was at `offset` in a leader epoch is dropped.
    #[inline]
    pub fn has_dropped(&self, offset: i64, leader_epoch: i32) -> bool {
        let dropped = self.dropped.load();
        dropped
            .iter()
            .any(|(offsets, epoch)| offsets.contains(&offset) && leader_epoch <= *epoch)
    }

    /// Returns the offsets that were not known to be synced at this start.
    pub fn unsynced_offsets(&self) -> &Range<i64> {
        &self.unsynced_offsets
    }

    /// Records the damage that a power failure can have caused. Called at the end of recovery.
    pub fn set_unsynced_ranges(&self, ranges: Vec<DamagedRange>) {
        *self.unsynced_ranges.lock() = ranges;
    }

    /// Returns whether one of the unsynced ranges contains `offset`.
    pub fn was_unsynced(&self, offset: i64) -> bool {
        let contains =
            |range: &DamagedRange| (range.first_offset..range.next_offset).contains(&offset);
        self.unsynced_ranges.lock().iter().any(contains)
    }

    /// Returns whether a damaged range has no synced offsets, so that it equals its unsynced part.
    pub fn is_wholly_unsynced(&self, range: &DamagedRange) -> bool {
        self.unsynced_ranges.lock().contains(range)
    }

    /// Returns the offsets that [were unsynced](Self::was_unsynced) and are still damaged. The next
    /// start cannot derive them from the recovery point, which passes them with the next flush.
    pub fn remaining_unsynced(&self) -> Vec<Range<i64>> {
        let current = self.ranges.load();
        // An unsynced range is the last part of a damaged range, so both have the same end offset.
        let is_damaged = |offsets: &Range<i64>| {
            !offsets.is_empty() && current.iter().any(|range| range.next_offset == offsets.end)
        };

        let unsynced = self.unsynced_ranges.lock();
        unsynced
            .iter()
            .map(|range| range.first_offset..range.next_offset)
            .filter(is_damaged)
            .collect()
    }

    /// Returns the offset from which reads need no check.
    #[inline]
    pub fn unchecked_end(&self) -> i64 {
        self.unchecked_end.load(Ordering::Acquire)
    }

    pub fn raise_unchecked_end(&self, offset: i64) {
        self.unchecked_end.fetch_max(offset, Ordering::AcqRel);
    }

    /// Returns whether the last search for missing files saw this modification time of the
    /// directory. An unknown time never matches.
    pub fn is_dir_checked(&self, modified: Option<SystemTime>) -> bool {
        modified.is_some() && modified == *self.checked_dir_time.lock()
    }

    pub fn set_dir_checked(&self, modified: Option<SystemTime>) {
        *self.checked_dir_time.lock() = modified;
    }
}

/// Returns whether the offsets of two ranges overlap or are adjacent. Adjacent ones count, because
/// a range may have no offsets.
fn touches(a: &DamagedRange, b: &DamagedRange) -> bool {
    a.first_offset <= b.next_offset && b.first_offset <= a.next_offset
}

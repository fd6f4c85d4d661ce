//! Gaps: offsets that a log lacks although its files show no damage.
//!
//! A gap is no proof of a loss, because compaction also removes offsets
//! (`docs/developing/repair.md`). It has one of two states:
//!
//! - *Suspected*: the repair, a background task, has yet to search the other replicas for its
//!   records.
//! - *Uncompared*: startup has found it in a tiered log, and remote storage may have its records.
//!   It becomes suspected only after that comparison.

use std::ops::Range;
use std::sync::atomic::{AtomicBool, AtomicI64, Ordering};

use parking_lot::Mutex;

pub(crate) struct Gaps {
    /// In ascending order.
    suspected: Mutex<Vec<Range<i64>>>,
    /// The gaps that are not compared with remote storage yet.
    uncompared: Mutex<Vec<Range<i64>>>,
    /// End offset of the last uncompared gap, or 0. Reads check it without the lock.
    uncompared_end: AtomicI64,
    /// The lowest offset from which the producer state was rebuilt. It lacks the batches of the
    /// later gaps.
    replayed_from: AtomicI64,
    /// Offset below which the gaps have been suspected before a copy to remote storage.
    reported_end: AtomicI64,
    /// Whether segments were removed at unknown offsets of a compacted log.
    lacks_segments: AtomicBool,
    /// Whether the log ended before its checkpointed recovery point at startup.
    has_lost_end: bool,
}

impl Gaps {
    pub fn new(has_lost_end: bool) -> Self {
        Self {
            suspected: Mutex::default(),
            uncompared: Mutex::default(),
            uncompared_end: AtomicI64::new(0),
            replayed_from: AtomicI64::new(i64::MAX),
            reported_end: AtomicI64::new(0),
            lacks_segments: AtomicBool::new(false),
            has_lost_end,
        }
    }

    /// Returns whether the log ended before its checkpointed recovery point at startup.
    pub fn has_lost_end(&self) -> bool {
        self.has_lost_end
    }

    pub fn lacks_segments(&self) -> bool {
        self.lacks_segments.load(Ordering::Acquire)
    }

    pub fn set_lacks_segments(&self, lacks_segments: bool) {
        self.lacks_segments.store(lacks_segments, Ordering::Release);
    }

    pub fn suspected(&self) -> Vec<Range<i64>> {
        self.suspected.lock().clone()
    }

    pub fn suspect(&self, gap: Range<i64>) {
        let mut suspected = self.suspected.lock();
        if let Err(index) = suspected.binary_search_by_key(&gap.end, |known| known.end) {
            suspected.insert(index, gap);
        }
    }

    pub fn clear_suspected(&self, examined: &[Range<i64>]) {
        self.suspected.lock().retain(|gap| !examined.contains(gap));
    }

    /// Records that a copy has reported the gaps up to `end`. Returns whether it has increased.
    pub fn raise_reported_end(&self, end: i64) -> bool {
        self.reported_end.fetch_max(end, Ordering::AcqRel) < end
    }

    pub fn uncompared(&self) -> Vec<Range<i64>> {
        self.uncompared.lock().clone()
    }

    pub fn has_uncompared(&self) -> bool {
        !self.uncompared.lock().is_empty()
    }

    pub fn overlaps_uncompared(&self, offsets: &Range<i64>) -> bool {
        let overlaps = |gap: &Range<i64>| gap.start < offsets.end && offsets.start < gap.end;
        self.uncompared.lock().iter().any(overlaps)
    }

    /// Returns whether an uncompared gap ends after `offset`.
    pub fn has_uncompared_after(&self, offset: i64) -> bool {
        offset < self.uncompared_end.load(Ordering::Acquire)
    }

    /// `gaps` must be in ascending order.
    pub fn set_uncompared(&self, gaps: Vec<Range<i64>>) {
        let mut uncompared = self.uncompared.lock();
        let end = gaps.last().map_or(0, |gap| gap.end);
        *uncompared = gaps;
        self.uncompared_end.store(end, Ordering::Release);
    }

    pub fn replayed_from(&self) -> i64 {
        self.replayed_from.load(Ordering::Acquire)
    }

    pub fn record_replay_from(&self, offset: i64) {
        self.replayed_from.fetch_min(offset, Ordering::AcqRel);
    }

    /// Returns whether the producer state was rebuilt across an uncompared gap.
    pub fn has_replayed_uncompared(&self) -> bool {
        self.has_uncompared_after(self.replayed_from())
    }
}

//! Offsets that a log lacks without a sign of damage (decision 41).
//!
//! A gap is *suspected* until the repair has searched the other replicas for it. The gaps that
//! startup finds in a tiered log are first *uncompared*, because remote storage may have them.

use std::ops::{Range, RangeInclusive};
use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::Mutex;

pub(crate) struct Gaps {
    /// The lowest and the highest start of a suspected gap.
    suspected: Mutex<Option<RangeInclusive<i64>>>,
    /// Whether startup has found one of the suspected gaps.
    has_gap_between_segments: AtomicBool,
    /// The gaps that are not compared with remote storage yet.
    uncompared: Mutex<Vec<Range<i64>>>,
    has_lost_end: bool,
}

impl Gaps {
    pub fn new(has_lost_end: bool) -> Self {
        Self {
            suspected: Mutex::default(),
            has_gap_between_segments: AtomicBool::new(false),
            uncompared: Mutex::default(),
            has_lost_end,
        }
    }

    /// Returns whether the log ended before its checkpointed recovery point at startup.
    pub fn has_lost_end(&self) -> bool {
        self.has_lost_end
    }

    pub fn suspected(&self) -> Option<RangeInclusive<i64>> {
        self.suspected.lock().clone()
    }

    pub fn has_gap_between_segments(&self) -> bool {
        self.has_gap_between_segments.load(Ordering::Acquire)
    }

    /// Suspects the gap that starts at `offset`.
    pub fn suspect(&self, offset: i64) {
        let mut suspected = self.suspected.lock();
        *suspected = Some(match suspected.take() {
            Some(starts) => offset.min(*starts.start())..=offset.max(*starts.end()),
            None => offset..=offset,
        });
    }

    /// Like [`Self::suspect`], for a gap that startup has found between two segments.
    pub fn suspect_between_segments(&self, offset: i64) {
        self.has_gap_between_segments.store(true, Ordering::Release);
        self.suspect(offset);
    }

    /// Forgets the suspected gaps, unless they differ from `examined`.
    pub fn clear_suspected(&self, examined: &RangeInclusive<i64>) {
        self.has_gap_between_segments
            .store(false, Ordering::Release);
        self.suspected
            .lock()
            .take_if(|suspected| suspected == examined);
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

    pub fn set_uncompared(&self, gaps: Vec<Range<i64>>) {
        *self.uncompared.lock() = gaps;
    }

    pub fn clear_uncompared(&self) {
        self.uncompared.lock().clear();
    }
}

//! Gaps: offsets that a log lacks although its files show no damage.
//!
//! A gap is no proof of a loss, because compaction also removes offsets (decision 41). It has one
//! of two states:
//!
//! - *Suspected*: the repair, a background task, has yet to search the other replicas for its
//!   records.
//! - *Uncompared*: startup has found it in a tiered log, and remote storage may have its records.
//!   It becomes suspected only after that comparison.

use std::ops::{Range, RangeInclusive};
use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::Mutex;

pub(crate) struct Gaps {
    /// The lowest and the highest start of a suspected gap.
    suspected: Mutex<Option<RangeInclusive<i64>>>,
    /// Whether startup has found a gap between two segments that the repair has not examined yet. A
    /// whole segment may be missing there, which can keep the replica out of the ISR.
    has_gap_between_segments: AtomicBool,
    /// The gaps that are not compared with remote storage yet.
    uncompared: Mutex<Vec<Range<i64>>>,
    /// Whether the log ended before its checkpointed recovery point at startup.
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

    /// Adds the gap that starts at `offset` to the suspected ones.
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

    /// Records that the repair has searched for the gaps in `examined`, an earlier result of
    /// `suspected`.
    ///
    /// If the range has grown meanwhile, it stays for another search. `has_gap_between_segments` is
    /// cleared in both cases: it covers only the time until the first search has ended.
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

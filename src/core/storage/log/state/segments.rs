//! The segment list of a log. Readers take no lock: each change publishes a new list, and requires
//! the lock of the log.

#![deny(clippy::indexing_slicing)]

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use arc_swap::{ArcSwap, Guard};

use crate::segment::{Segment, Segments};

pub(crate) struct SegmentList {
    current: ArcSwap<Segments>,
    /// Number of truncations. The list does not show them, because a truncated segment remains the
    /// same object.
    truncations: AtomicU64,
}

impl SegmentList {
    pub fn new(segments: Segments) -> Self {
        Self {
            current: ArcSwap::from_pointee(segments),
            truncations: AtomicU64::new(0),
        }
    }

    /// Returns the segments without writing a reference count.
    #[inline]
    pub fn load(&self) -> Guard<Arc<Segments>> {
        self.current.load()
    }

    /// Like [`Self::load`], for a caller that keeps them or blocks.
    #[inline]
    pub fn load_full(&self) -> Arc<Segments> {
        self.current.load_full()
    }

    #[inline]
    pub fn active(&self) -> Option<Arc<Segment>> {
        self.current.load().last().cloned()
    }

    pub fn size_bytes(&self) -> u64 {
        self.current
            .load()
            .iter()
            .map(|segment| segment.size_bytes())
            .sum()
    }

    /// Adds a new active segment.
    pub fn push(&self, segment: Arc<Segment>) {
        let mut segments = self.current.load().to_vec();
        segments.push(segment);
        self.set(segments);
    }

    /// Replaces all segments.
    pub fn set(&self, segments: Segments) {
        debug_assert!(!segments.is_empty(), "a log always has an active segment");
        self.current.store(Arc::new(segments));
    }

    /// Replaces `old` by `new`. Returns false, and changes nothing, unless the list
    /// [has](Self::has_completed) the old segments.
    pub fn replace(&self, old: &[Arc<Segment>], new: Segments) -> bool {
        let mut segments = self.current.load().to_vec();
        let Some(at) = position_of(&segments, old) else {
            return false;
        };

        segments.splice(at..at + old.len(), new);
        self.current.store(Arc::new(segments));
        true
    }

    /// Returns whether `segments` are consecutive in the list, and do not include the active one.
    pub fn has_completed(&self, segments: &[Arc<Segment>]) -> bool {
        position_of(&self.current.load(), segments).is_some()
    }

    pub fn truncations(&self) -> u64 {
        self.truncations.load(Ordering::Acquire)
    }

    /// Invalidates the work that has read the segments so far, such as a compaction or a copy.
    pub fn count_truncation(&self) {
        self.truncations.fetch_add(1, Ordering::AcqRel);
    }
}

/// Returns the position of `old` in `segments`, or `None` if the `old` segments are not consecutive
/// there or include the active segment.
fn position_of(segments: &[Arc<Segment>], old: &[Arc<Segment>]) -> Option<usize> {
    let first = old.first()?;
    let start = segments
        .iter()
        .position(|segment| Arc::ptr_eq(segment, first))?;
    let end = start + old.len();

    let listed = segments.get(start..end)?;
    let is_same = listed.iter().zip(old).all(|(a, b)| Arc::ptr_eq(a, b));
    let includes_active = end == segments.len();
    (is_same && !includes_active).then_some(start)
}

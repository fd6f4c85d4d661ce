//! Interface for the *scrubber* (`replica/scrub`), a background task that searches segments for
//! corruption.
//!
//! The scrubber reads the files itself, without the lock of the log. It takes an *extent*, the
//! offsets and the size of a segment, before and after it reads. If the segment was replaced or
//! truncated in between, its findings are not valid.

use std::ops::Range;
use std::sync::{Arc, Weak};

use super::Log;
use crate::segment::{Segment, index_of};

/// The contents of a segment at one point in time. Its index files have all entries for them,
/// unless it is active.
#[derive(Clone, Debug, Default)]
pub struct SegmentExtent {
    pub offsets: Range<i64>,
    pub size_bytes: u64,
    /// Whether a later segment exists, so that this one no longer grows.
    pub is_closed: bool,
    /// Identifies the segment. One that replaces it has the same base offset, but another address.
    segment: Weak<Segment>,
    /// Number of truncations of the log so far.
    truncations: u64,
}

impl SegmentExtent {
    /// Returns whether the files have at most grown since `earlier`.
    pub fn continues(&self, earlier: &Self) -> bool {
        self.segment.ptr_eq(&earlier.segment) && self.truncations == earlier.truncations
    }
}

impl Log {
    /// Returns the offset below which reads verify the batches first, because they may come from
    /// files that this process has not written recently.
    pub fn unchecked_end(&self) -> i64 {
        self.damage.unchecked_end()
    }

    /// Requests a new transaction index for the segment that contains `offset`. Until then, lookups
    /// that need it fail.
    pub fn reject_txn_index(&self, offset: i64) {
        let segments = self.segments.load();
        if let Some(segment) = segments.get(index_of(&segments, offset)) {
            segment.reject_txn_index();
        }
    }

    /// Describes the segment that contains `offset`, or returns an empty extent if there is none.
    /// Waits for a change of the files that is in progress.
    pub fn extent_at(&self, offset: i64) -> SegmentExtent {
        let _writer = self.lock_writer();

        let segments = self.segments.load();
        let index = index_of(&segments, offset);
        let Some(segment) = segments.get(index) else {
            return SegmentExtent::default();
        };
        let Some((size_bytes, end_offset)) = self.extent_of(segment) else {
            return SegmentExtent::default();
        };

        SegmentExtent {
            offsets: segment.base_offset()..end_offset,
            size_bytes,
            is_closed: index + 1 < segments.len(),
            segment: Arc::downgrade(segment),
            truncations: self.truncations(),
        }
    }
}

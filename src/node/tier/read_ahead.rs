//! Downloads the extents that a sequential reader will need next. An *extent* is a run of whole
//! batches of a remote segment, and the *layout* of a segment lists its extents.
//!
//! The *window* is the number of extents that are downloaded ahead of a reader. It is the smaller
//! of two limits:
//!
//! - The `Schedule` proposes a window, which it doubles while the reader waits for downloads.
//! - [`Sequences`] allows only a fraction of the extents that the reader has read in a row, so that
//!   a short read wastes no downloads.

use std::hash::Hash;
use std::num::NonZero;
use std::ops::Range;
use std::sync::Arc;

use lru::LruCache;
use ottla_replica::Partition;

use crate::Tier;
use crate::layout::Layout;
use crate::read::ReadStart;
use crate::schedule::ReadProgress;
use crate::segments::{Lineage, RemoteSegment};

/// Limit for the read-ahead, relative to the extents that the reader has read. It is wasted when
/// the reader stops.
const READ_AHEAD_PERCENT: usize = 30;
/// Maximum number of sequential readers that are remembered.
const SEQUENCES_MAX: NonZero<usize> = NonZero::new(4096).unwrap();

impl Tier {
    /// Reports a read from `start` to the schedule, and reads ahead if the schedule asks for it.
    pub(crate) fn record_read(
        self: &Arc<Self>,
        partition: &Arc<Partition>,
        start: &ReadStart,
        fetch_offset: i64,
        progress: ReadProgress,
    ) {
        let key = start.layout.extent_key(start.extent_number);
        let proposed_window = self.downloads.schedule.lock().record_read(key, progress);
        let Some(proposed_window) = proposed_window else {
            return;
        };

        // A sequence continues at the end offset of the previous extent. If compaction has left a
        // gap before this extent, that is the fetch offset, and not the start of this extent.
        let extent_offsets = &start.extent.offsets;
        let offsets = fetch_offset.min(extent_offsets.start)..extent_offsets.end;
        let window_max = self
            .downloads
            .sequences
            .lock()
            .extend(partition.id(), &offsets);

        self.read_ahead(partition, start, proposed_window.min(window_max));
    }

    /// Starts the downloads of about `window` extents after that of `start`.
    fn read_ahead(self: &Arc<Self>, partition: &Arc<Partition>, start: &ReadStart, window: usize) {
        let layout = &start.layout;
        let window_start = start.extent_number + 1;
        let window_end = window_start + window;

        let has_room = self.read_extents_ahead(partition, layout, window_start..window_end, window);
        if has_room {
            let beyond_segment = window_end.saturating_sub(layout.extent_count());
            self.read_later_segments_ahead(partition, layout, beyond_segment, window);
        }
    }

    /// Starts the downloads of about `remaining_extents` in the segments after that of `layout`.
    fn read_later_segments_ahead(
        self: &Arc<Self>,
        partition: &Arc<Partition>,
        layout: &Layout,
        mut remaining_extents: usize,
        window: usize,
    ) {
        let log = partition.log();
        let lineage = Lineage::of(&log);

        let mut offset = layout.segment.offsets.end;
        while remaining_extents > 0 && offset < log.local_start_offset() {
            let Some(next) = self.find_segment(partition, offset, &lineage) else {
                break;
            };
            self.read_segment_ahead(partition, &next.segment, offset, remaining_extents, window);

            // The layout of that segment may not be loaded yet, so its extents are estimated.
            let extent_count = u64::from(next.segment.size_bytes).div_ceil(layout.extent_bytes());
            remaining_extents = remaining_extents.saturating_sub(extent_count.max(1) as usize);
            offset = next.end_offset;
        }
    }

    /// Loads the layout of a segment in the background, and then starts the downloads of `count`
    /// extents from `offset` on.
    fn read_segment_ahead(
        self: &Arc<Self>,
        partition: &Arc<Partition>,
        segment: &Arc<RemoteSegment>,
        offset: i64,
        count: usize,
        window: usize,
    ) {
        let layout = self.layout(partition, segment);
        let tier = self.clone();
        let partition = partition.clone();

        self.runtime.spawn(async move {
            if let Ok(layout) = layout.wait().await {
                let first = layout.extent_of(offset);
                tier.read_extents_ahead(&partition, &layout, first..first + count, window);
            }
        });
    }
}

/// Recognizes sequential readers, which have no identity: a read that starts where an earlier one
/// has ended continues its sequence.
pub struct Sequences<P> {
    /// The number of consecutive extents that have been read, by partition and by the offset at
    /// which they end.
    lengths: LruCache<(P, i64), usize>,
}

impl<P: Eq + Hash> Default for Sequences<P> {
    fn default() -> Self {
        Self {
            lengths: LruCache::new(SEQUENCES_MAX),
        }
    }
}

impl<P: Copy + Eq + Hash> Sequences<P> {
    /// Records the read of an extent with these offsets. Returns the largest read-ahead, in
    /// extents.
    pub fn extend(&mut self, partition: P, offsets: &Range<i64>) -> usize {
        let extents = self.lengths.pop(&(partition, offsets.start)).unwrap_or(0) + 1;
        self.lengths.put((partition, offsets.end), extents);

        extents * READ_AHEAD_PERCENT / 100
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_read_ahead_grows_with_the_consecutive_reads() {
        let mut sequences = Sequences::default();
        let windows = [0, 1, 2, 3, 4, 5, 6].map(|start| sequences.extend("a", &(start..start + 1)));
        assert_eq!(windows, [0, 0, 0, 1, 1, 1, 2]);

        assert_eq!(sequences.extend("a", &(5..6)), 0, "another reader");
        assert_eq!(sequences.extend("b", &(7..8)), 0, "another partition");
        assert_eq!(sequences.extend("a", &(7..8)), 2);
    }
}

//! Selects the range of a log to compact, its priority, and the segments to combine.
//!
//! ```text
//!  log start        first dirty       first uncleanable         log end
//!      |   compacted       |   to be compacted  |  active segment, open transactions, too recent
//!      [  segs  ][  segs  ][ segs ][ segs ][ ...]
//! ```
//!
//! The *clean* part of a log has been compacted before, and the *dirty* part has not. A compaction
//! processes the *cleanable* range: the dirty part up to the first uncleanable offset.

#![deny(clippy::indexing_slicing)]

use std::ops::Range;
use std::sync::Arc;

use crate::config::LogConfig;
use crate::error::Result;
use crate::log::Log;
use crate::reads::Blocking;
use crate::segment::{OFFSET_SPAN_MAX, Segment, Segments, index_of};

/// The range of a log to compact.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Cleanable {
    /// Start of the range: the first offset that is not compacted yet.
    pub first_dirty: i64,
    /// End of the range, which is always the base offset of a segment.
    pub first_uncleanable: i64,
    /// Dirty bytes divided by all bytes that the compaction would read.
    pub ratio: f64,
    /// Size of the segments that overlap the range.
    pub cleanable_bytes: u64,
    /// Time by which the oldest record exceeds `max.compaction.lag.ms`.
    pub overdue_ms: i64,
    /// Number of truncations of the log when the range was selected, to detect later ones.
    pub(crate) truncations: u64,
}

impl Cleanable {
    /// Determines the range of `log` that may be compacted at `now_ms`.
    pub fn of(log: &Log, now_ms: i64) -> Result<Self> {
        let truncations = log.truncations();
        let config = log.config();
        let segments = log.segments();

        let first_dirty = first_dirty_offset(log);
        let first_uncleanable =
            first_uncleanable_offset(log, &segments, first_dirty, &config, now_ms)?;

        // If the range starts in the middle of a segment, that segment is in both lists.
        let clean_segments = segments
            .iter()
            .filter(|segment| segment.base_offset() < first_dirty);
        let cleanable_segments = overlapping(&segments, first_dirty..first_uncleanable);

        let clean_bytes = total_size_bytes(clean_segments);
        let cleanable_bytes = total_size_bytes(cleanable_segments.iter().copied());
        let ratio = match clean_bytes + cleanable_bytes {
            0 => 0.0,
            total_bytes => cleanable_bytes as f64 / total_bytes as f64,
        };

        let overdue_ms = if cleanable_bytes > 0 {
            time_beyond_max_lag_ms(&cleanable_segments, &config, now_ms)?
        } else {
            0
        };

        Ok(Self {
            first_dirty,
            first_uncleanable,
            ratio,
            cleanable_bytes,
            overdue_ms,
            truncations,
        })
    }

    /// Returns whether the range exceeds `max.compaction.lag.ms` or `min.cleanable.dirty.ratio`.
    pub fn is_due(&self, config: &LogConfig) -> bool {
        self.cleanable_bytes > 0
            && (self.overdue_ms > 0 || self.ratio > config.min_cleanable_dirty_ratio)
    }
}

/// Returns the offset up to which the log was compacted. Falls back to the first local offset if
/// the log was never compacted, or if the stored offset is outside the log, for example because
/// retention has passed it.
fn first_dirty_offset(log: &Log) -> i64 {
    let log_start = log.local_start_offset();
    match log.cleaned_to() {
        Some(offset) if (log_start..=log.log_end_offset()).contains(&offset) => offset,
        _ => log_start,
    }
}

/// Returns the end of the range that may be compacted. Excludes the active segment, uncommitted
/// records, open transactions, and records younger than `min.compaction.lag.ms`.
fn first_uncleanable_offset(
    log: &Log,
    segments: &Segments,
    first_dirty: i64,
    config: &LogConfig,
    now_ms: i64,
) -> Result<i64> {
    let active_base = segments.last().map_or(0, |active| active.base_offset());
    let mut end = log.last_stable_offset().min(active_base);

    if config.min_compaction_lag_ms > 0 {
        let cutoff_ms = now_ms.saturating_sub(config.min_compaction_lag_ms);
        let dirty_base = floor_base(segments, first_dirty);
        let dirty_segments = segments
            .iter()
            .filter(|segment| segment.base_offset() >= dirty_base);
        for segment in dirty_segments {
            if segment.largest_timestamp(Blocking::Allowed)?.timestamp > cutoff_ms {
                end = end.min(segment.base_offset());
                break;
            }
        }
    }

    // The cleaner replaces whole segments.
    Ok(floor_base(segments, end))
}

/// Returns the base offset of the segment that contains `offset`.
fn floor_base(segments: &Segments, offset: i64) -> i64 {
    let floor = segments.get(index_of(segments, offset));
    floor.map_or(offset, |segment| segment.base_offset())
}

/// Returns the segments that overlap `offsets`.
fn overlapping(segments: &Segments, offsets: Range<i64>) -> Vec<&Arc<Segment>> {
    if offsets.is_empty() {
        return Vec::new();
    }

    let base_offsets = floor_base(segments, offsets.start)..offsets.end;
    segments
        .iter()
        .filter(|segment| base_offsets.contains(&segment.base_offset()))
        .collect()
}

/// Returns the time by which the oldest record of `segments` exceeds `max.compaction.lag.ms`, or 0
/// if it does not.
fn time_beyond_max_lag_ms(
    segments: &[&Arc<Segment>],
    config: &LogConfig,
    now_ms: i64,
) -> Result<i64> {
    // `i64::MAX` is the default and means no limit, so the timestamps need not be read.
    if config.max_compaction_lag_ms == i64::MAX {
        return Ok(0);
    }
    let Some(oldest_ms) = oldest_first_timestamp(segments.iter().copied())? else {
        return Ok(0);
    };

    let age_ms = now_ms.saturating_sub(oldest_ms);
    Ok(age_ms.saturating_sub(config.max_compaction_lag_ms).max(0))
}

fn total_size_bytes<'a>(segments: impl Iterator<Item = &'a Arc<Segment>>) -> u64 {
    segments.map(|segment| segment.size_bytes()).sum()
}

/// Returns the lowest timestamp among the first batches of `segments`. Ignores batches without a
/// timestamp.
fn oldest_first_timestamp<'a>(
    segments: impl Iterator<Item = &'a Arc<Segment>>,
) -> Result<Option<i64>> {
    let mut oldest: Option<i64> = None;
    for segment in segments {
        if let Some(timestamp) = segment.first_batch_timestamp()?
            && timestamp > 0
            && oldest.is_none_or(|oldest| timestamp < oldest)
        {
            oldest = Some(timestamp);
        }
    }
    Ok(oldest)
}

/// Divides `segments` into groups of consecutive segments, each of which fits into one new segment.
/// `end` is an upper bound for the end offset of the last segment.
pub(super) fn group(
    segments: &[Arc<Segment>],
    end: i64,
    config: &LogConfig,
) -> Vec<Vec<Arc<Segment>>> {
    let mut groups: Vec<Vec<Arc<Segment>>> = Vec::new();
    let mut group_sizes = Sizes::default();

    for (index, segment) in segments.iter().enumerate() {
        let segment_end = segments
            .get(index + 1)
            .map_or(end, |next| next.base_offset());
        let extended_sizes = group_sizes.plus(segment);

        if let Some(group) = groups.last_mut()
            && extended_sizes.fits(config)
            && fits_index(group, segment, segment_end)
        {
            group.push(Arc::clone(segment));
            group_sizes = extended_sizes;
        } else {
            groups.push(vec![Arc::clone(segment)]);
            group_sizes = Sizes::default().plus(segment);
        }
    }

    debug_assert_eq!(
        groups.iter().map(Vec::len).sum::<usize>(),
        segments.len(),
        "each segment must be in exactly one group"
    );
    groups
}

/// Returns whether the index of the combined segment can represent all offsets if `segment`, which
/// ends at `end`, joins `group`. An index stores offsets in 4 bytes, relative to the base offset.
/// An empty segment adds no entries, so it always fits.
fn fits_index(group: &[Arc<Segment>], segment: &Segment, end: i64) -> bool {
    let base_offset = group.first().map_or(0, |first| first.base_offset());
    let last_offset = end - 1;
    segment.size_bytes() == 0 || last_offset - base_offset <= OFFSET_SPAN_MAX
}

/// Total sizes of the files in a group of segments.
#[derive(Clone, Copy, Default)]
struct Sizes {
    log_bytes: u64,
    offset_index_bytes: u64,
    time_index_bytes: u64,
}

impl Sizes {
    fn plus(self, segment: &Segment) -> Self {
        Self {
            log_bytes: self.log_bytes + segment.size_bytes(),
            offset_index_bytes: self.offset_index_bytes + segment.offset_index().size_bytes(),
            time_index_bytes: self.time_index_bytes + segment.time_index().size_bytes(),
        }
    }

    /// Returns whether one segment may have these sizes.
    fn fits(self, config: &LogConfig) -> bool {
        let index_bytes = self.offset_index_bytes.max(self.time_index_bytes);
        self.log_bytes <= config.segment_bytes()
            && index_bytes <= config.segment_index_bytes() as u64
    }
}

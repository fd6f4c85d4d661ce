//! Selects the range of a log to compact, its priority, and the segments to combine.
//!
//! ```text
//!  log start        first dirty       first uncleanable         log end
//!      |   compacted       |   to be compacted  |  active segment, open transactions, too recent
//!      [  segs  ][  segs  ][ segs ][ segs ][ ...]
//! ```

#![deny(clippy::indexing_slicing)]

use std::sync::Arc;

use crate::config::LogConfig;
use crate::error::Result;
use crate::log::Log;
use crate::reads::Blocking;
use crate::segment::{OFFSET_SPAN_MAX, Segment, Segments, index_of};

/// The range of a log to compact.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Cleanable {
    pub first_dirty: i64,
    /// End of the range, which is always the base offset of a segment.
    pub first_uncleanable: i64,
    /// Dirty bytes divided by all bytes that the compaction would read.
    pub ratio: f64,
    pub cleanable_bytes: u64,
    /// Time by which the oldest record exceeds `max.compaction.lag.ms`.
    pub overdue_ms: i64,
    /// Number of truncations of the log when the range was selected, to detect later ones.
    pub(crate) truncations: u64,
}

impl Cleanable {
    pub fn of(log: &Log, now_ms: i64) -> Result<Self> {
        let truncations = log.truncations();
        let config = log.config();
        let segments = log.segments();
        let first_dirty = first_dirty_offset(log);
        let first_uncleanable =
            first_uncleanable_offset(log, &segments, first_dirty, &config, now_ms)?;
        let bytes = |wanted: &dyn Fn(&Segment) -> bool| -> u64 {
            let wanted = segments.iter().filter(|segment| wanted(segment));
            wanted.map(|segment| segment.size_bytes()).sum()
        };
        let floor = floor_base(&segments, first_dirty);
        let cleaned_bytes = bytes(&|segment| segment.base_offset() < first_dirty);
        let is_dirty = |segment: &Segment| {
            segment.base_offset() >= floor && segment.base_offset() < first_uncleanable
        };
        let cleanable_bytes = if first_uncleanable > first_dirty {
            bytes(&is_dirty)
        } else {
            0
        };
        let total_bytes = cleaned_bytes + cleanable_bytes;
        let has_limit = config.max_compaction_lag_ms < i64::MAX && cleanable_bytes > 0;
        let oldest = if has_limit {
            oldest_first_timestamp(segments.iter().filter(|segment| is_dirty(segment)))?
        } else {
            None
        };
        let overdue_ms = oldest.map_or(0, |oldest| {
            let age_ms = now_ms.saturating_sub(oldest);
            age_ms.saturating_sub(config.max_compaction_lag_ms).max(0)
        });
        Ok(Self {
            first_dirty,
            first_uncleanable,
            ratio: match total_bytes {
                0 => 0.0,
                total => cleanable_bytes as f64 / total as f64,
            },
            cleanable_bytes,
            overdue_ms,
            truncations,
        })
    }

    pub fn is_due(&self, config: &LogConfig) -> bool {
        self.cleanable_bytes > 0
            && (self.overdue_ms > 0 || self.ratio > config.min_cleanable_dirty_ratio)
    }
}

/// Returns the offset up to which the log was compacted, or the log start offset if that offset is
/// outside the log.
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
    let mut first = log.last_stable_offset().min(active_base);
    if config.min_compaction_lag_ms > 0 {
        let youngest_ms = now_ms.saturating_sub(config.min_compaction_lag_ms);
        let floor = floor_base(segments, first_dirty);
        for segment in segments
            .iter()
            .filter(|segment| segment.base_offset() >= floor)
        {
            if segment.largest_timestamp(Blocking::Allowed)?.timestamp > youngest_ms {
                first = first.min(segment.base_offset());
                break;
            }
        }
    }
    Ok(floor_base(segments, first))
}

/// Returns the base offset of the segment that contains `offset`.
fn floor_base(segments: &Segments, offset: i64) -> i64 {
    let floor = segments.get(index_of(segments, offset));
    floor.map_or(offset, |segment| segment.base_offset())
}

fn oldest_first_timestamp<'a>(
    segments: impl Iterator<Item = &'a Arc<Segment>>,
) -> Result<Option<i64>> {
    let mut oldest: Option<i64> = None;
    for segment in segments {
        let first = segment
            .first_batch_timestamp()?
            .filter(|timestamp| *timestamp > 0);
        oldest = [oldest, first].into_iter().flatten().min();
    }
    Ok(oldest)
}

/// Groups consecutive segments that can be combined into one. The last one ends at or before `end`.
pub(super) fn group(
    segments: &[Arc<Segment>],
    end: i64,
    config: &LogConfig,
) -> Vec<Vec<Arc<Segment>>> {
    let mut groups: Vec<Vec<Arc<Segment>>> = Vec::new();
    let mut sum = Sizes::default();
    for (index, segment) in segments.iter().enumerate() {
        let end = segments
            .get(index + 1)
            .map_or(end, |next| next.base_offset());
        let with_it = sum.plus(segment);
        match groups.last_mut() {
            Some(group) if with_it.fits(config) && fits_index(group, segment, end) => {
                group.push(Arc::clone(segment));
                sum = with_it;
            }
            _ => {
                groups.push(vec![Arc::clone(segment)]);
                sum = Sizes::default().plus(segment);
            }
        }
    }
    groups
}

/// Returns whether the index of the combined segment can represent all offsets. Always true for an
/// empty segment.
fn fits_index(group: &[Arc<Segment>], segment: &Segment, end: i64) -> bool {
    let base = group.first().map_or(0, |first| first.base_offset());
    segment.size_bytes() == 0 || end - 1 - base <= OFFSET_SPAN_MAX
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

    fn fits(self, config: &LogConfig) -> bool {
        let index_bytes = self.offset_index_bytes.max(self.time_index_bytes);
        self.log_bytes <= config.segment_bytes()
            && index_bytes <= config.segment_index_bytes() as u64
    }
}

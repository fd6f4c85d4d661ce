//! Earlier offsets of a group, and the rates and stalls that follow from them.
//!
//! A *sample* has the offsets of a group at one time. A *trend* has the rates of writes and reads
//! since a sample. A partition is *stalled* while it has unread records and its committed offset
//! does not advance.

use std::collections::BTreeMap;

use ottla_base::TopicPartition;
use serde::Serialize;

use super::{GroupView, PartitionView};

/// Shortest period for a trend. Most consumers commit every 5 s, so the rates of a shorter period
/// mostly reflect the times of the commits.
const TREND_MIN_MS: i64 = 15_000;
/// Preferred period for a trend.
const TREND_MS: i64 = 60_000;

/// Committed offset and end offset of a partition, or their sums over several partitions.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Offsets {
    pub committed: i64,
    pub end: i64,
}

/// Offsets of a group at one time. Covers the partitions whose committed offset and end offset are
/// both known.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Sample {
    /// Milliseconds since the epoch.
    pub time_ms: i64,
    pub sums: Offsets,
    /// Number of partitions in `sums`. Sums over different numbers of partitions are not compared.
    pub partition_count: usize,
    /// May be empty to save memory. Then a stuck partition is only detected if the whole group
    /// commits nothing.
    pub partitions: BTreeMap<TopicPartition, Offsets>,
}

/// Rates of a group, in offsets per second.
#[derive(Clone, Copy, Debug, PartialEq, Serialize)]
#[cfg_attr(feature = "json-schema", derive(schemars::JsonSchema))]
pub struct Trend {
    /// Period over which the rates are measured.
    pub period_ms: i64,
    pub written_per_second: f64,
    pub read_per_second: f64,
    /// Positive if the lag grows.
    pub lag_change_per_second: f64,
}

impl Sample {
    /// Returns the current offsets of a group.
    pub fn of(group: &GroupView) -> Self {
        let offsets = |partition: &PartitionView| {
            let committed = partition.offset?;
            let end = partition.end?;
            Some((partition.name(), Offsets { committed, end }))
        };
        let partitions = group.partitions.iter().filter_map(offsets).collect();
        Self::new(group.time_ms, partitions)
    }

    /// Computes the sums. A committed offset after the end counts as the end.
    pub fn new(time_ms: i64, partitions: BTreeMap<TopicPartition, Offsets>) -> Self {
        let mut sums = Offsets::default();
        for offsets in partitions.values() {
            let committed = offsets.committed.min(offsets.end);
            sums.committed = sums.committed.saturating_add(committed);
            sums.end = sums.end.saturating_add(offsets.end);
        }

        Self {
            time_ms,
            sums,
            partition_count: partitions.len(),
            partitions,
        }
    }
}

/// The current offsets of a group with its earlier samples.
pub(super) struct History<'a> {
    now: Sample,
    /// Oldest first.
    earlier: &'a [Sample],
}

impl<'a> History<'a> {
    /// Ignores the samples that are not older than the description of the group.
    pub fn new(group: &GroupView, samples: &'a [Sample]) -> Self {
        let count = samples.partition_point(|sample| sample.time_ms < group.time_ms);
        Self {
            now: Sample::of(group),
            earlier: &samples[..count],
        }
    }

    fn age_ms(&self, sample: &Sample) -> i64 {
        self.now.time_ms.saturating_sub(sample.time_ms)
    }

    /// Returns false if the partitions have changed or the offsets have been reset since the
    /// sample.
    fn is_comparable(&self, sample: &Sample) -> bool {
        sample.partition_count == self.now.partition_count
            && sample.sums.committed <= self.now.sums.committed
            && sample.sums.end <= self.now.sums.end
    }

    /// Returns the newest sample that is at least [`TREND_MS`] old, or else the oldest one. The
    /// search ends at the first sample that is not comparable.
    fn trend_start(&self) -> Option<&'a Sample> {
        let mut start = None;
        for sample in self.earlier.iter().rev() {
            if !self.is_comparable(sample) {
                break;
            }
            start = Some(sample);
            if self.age_ms(sample) >= TREND_MS {
                break;
            }
        }
        start
    }

    /// Returns the rates of about the last minute, or `None` if the samples span too little time.
    pub fn trend(&self) -> Option<Trend> {
        let first = self.trend_start()?;
        let period_ms = self.age_ms(first);
        if period_ms < TREND_MIN_MS || first.partition_count == 0 {
            return None;
        }

        let rate =
            |now: i64, then: i64| now.saturating_sub(then) as f64 * 1000.0 / period_ms as f64;
        let written_per_second = rate(self.now.sums.end, first.sums.end);
        let read_per_second = rate(self.now.sums.committed, first.sums.committed);

        Some(Trend {
            period_ms,
            written_per_second,
            read_per_second,
            lag_change_per_second: written_per_second - read_per_second,
        })
    }

    /// Returns for how long a partition has had unread records without commit progress, according
    /// to the samples or to the coordinator, whichever has observed it for longer.
    pub fn observed_stall_ms(&self, partition: &PartitionView) -> Option<i64> {
        let name = partition.name();
        let committed = partition.offset?;
        let end = partition.end?;

        // If the log has not been read, the entry at the committed offset may be a transaction
        // marker. The first record is then assumed to be the entry after it.
        let first_unread = partition
            .first_unread
            .unwrap_or(committed.saturating_add(1));
        if !partition.has_lag() || end <= first_unread {
            return None;
        }

        // Go back through the samples until one shows no stall.
        let mut stall_ms = partition.stalled_ms;
        for sample in self.earlier.iter().rev() {
            let was_stalled = match sample.partitions.get(&name) {
                Some(then) => then.committed == committed && then.end > first_unread,
                None => self.do_sums_show_stall(sample, partition),
            };
            if !was_stalled {
                break;
            }
            stall_ms = stall_ms.max(Some(self.age_ms(sample)));
        }
        stall_ms
    }

    /// Returns whether a partition has been stalled since a sample that has only sums. That is
    /// certain only if the whole group has committed nothing, and the partition had unread records.
    fn do_sums_show_stall(&self, sample: &Sample, partition: &PartitionView) -> bool {
        let has_committed = sample.sums.committed != self.now.sums.committed;
        if has_committed || !self.is_comparable(sample) {
            return false;
        }

        let sampled_lag = sample.sums.end.saturating_sub(sample.sums.committed);
        match partition.time_lag_ms {
            // The sampled lag may be that of other partitions, so the first unread record of this
            // one must be at least as old as the sample.
            Some(record_age_ms) => sampled_lag > 0 && record_age_ms >= self.age_ms(sample),
            // One offset of lag in each partition may be a transaction marker.
            None => sampled_lag > sample.partition_count as i64,
        }
    }

    /// Returns whether all unread records of a partition were written within the last `period_ms`.
    pub fn is_recent(&self, partition: &PartitionView, period_ms: i64) -> bool {
        if let Some(age_ms) = partition.time_lag_ms
            && age_ms <= period_ms
        {
            return true;
        }

        // Timestamps can be much older than the write, for example in the output of a stream
        // processor. The records are also recent if the group has passed the end offset of a sample
        // within the period.
        let oldest_in_period = self
            .earlier
            .iter()
            .find(|sample| self.age_ms(sample) <= period_ms);
        oldest_in_period.is_some_and(|sample| self.has_passed_end_of(sample, partition))
    }

    /// Returns whether the group has read all records that a partition had at the time of a sample.
    fn has_passed_end_of(&self, sample: &Sample, partition: &PartitionView) -> bool {
        if let Some(then) = sample.partitions.get(&partition.name()) {
            let first_unread = partition.first_unread.or(partition.offset);
            return first_unread.is_some_and(|offset| offset >= then.end);
        }

        // The sample has only sums, which can hide the lag of a quiet partition. They are not used
        // if the age of the first unread record is known.
        if partition.time_lag_ms.is_some() {
            return false;
        }
        self.is_comparable(sample) && self.now.sums.committed >= sample.sums.end
    }
}

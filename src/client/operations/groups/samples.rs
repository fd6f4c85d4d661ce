//! Earlier offsets of a group, and the rates and stalls that follow from them.

use std::collections::BTreeMap;

use ottla_base::TopicPartition;
use serde::Serialize;

use super::{GroupView, PartitionView};

/// Shortest period for a trend. Most consumers commit every 5 s, so shorter periods only show that
/// rhythm.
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
    pub fn of(group: &GroupView) -> Self {
        let offsets = |partition: &PartitionView| {
            let (committed, end) = (partition.offset?, partition.end?);
            Some((partition.name(), Offsets { committed, end }))
        };
        Self::new(
            group.time_ms,
            group.partitions.iter().filter_map(offsets).collect(),
        )
    }

    /// Computes the sums. A committed offset after the end counts as the end.
    pub fn new(time_ms: i64, partitions: BTreeMap<TopicPartition, Offsets>) -> Self {
        let mut sums = Offsets::default();
        for offsets in partitions.values() {
            sums.committed = sums
                .committed
                .saturating_add(offsets.committed.min(offsets.end));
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

    pub fn trend(&self) -> Option<Trend> {
        let mut first = None;
        for sample in self
            .earlier
            .iter()
            .rev()
            .take_while(|sample| self.is_comparable(sample))
        {
            first = Some(sample);
            if self.age_ms(sample) >= TREND_MS {
                break;
            }
        }
        let first = first?;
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

    /// Returns for how long a partition has had unread records without commit progress, as far as
    /// the samples show.
    pub fn stalled_ms(&self, partition: &PartitionView) -> Option<i64> {
        let (name, offset) = (partition.name(), partition.offset?);
        // If the records have not been read, one offset of lag in each partition may be a
        // transaction marker.
        let first_unread = partition.first_unread.unwrap_or(offset.saturating_add(1));
        if !partition.has_lag() || partition.end? <= first_unread {
            return None;
        }
        let was_stalled = |sample: &&Sample| {
            if let Some(then) = sample.partitions.get(&name) {
                return then.committed == offset && then.end > first_unread;
            }
            let lag = sample.sums.end.saturating_sub(sample.sums.committed);
            let had_records = match partition.time_lag_ms {
                Some(age_ms) => lag > 0 && age_ms >= self.age_ms(sample),
                None => lag > sample.partition_count as i64,
            };
            self.is_comparable(sample)
                && sample.sums.committed == self.now.sums.committed
                && had_records
        };
        let stalled = self.earlier.iter().rev().take_while(was_stalled);
        stalled
            .map(|sample| self.age_ms(sample))
            .max()
            .max(partition.stalled_ms)
    }

    /// Returns whether all unread records of a partition were written within the last `period_ms`.
    pub fn is_recent(&self, partition: &PartitionView, period_ms: i64) -> bool {
        if partition
            .time_lag_ms
            .is_some_and(|age_ms| age_ms <= period_ms)
        {
            return true;
        }
        // Timestamps can be much older than the write, for example in the output of a stream
        // processor.
        let Some(sample) = self
            .earlier
            .iter()
            .find(|sample| self.age_ms(sample) <= period_ms)
        else {
            return false;
        };
        match sample.partitions.get(&partition.name()) {
            Some(then) => partition.first_unread.or(partition.offset) >= Some(then.end),
            // Sums can hide the lag of a quiet partition, so a known age takes precedence.
            None => {
                partition.time_lag_ms.is_none()
                    && self.is_comparable(sample)
                    && self.now.sums.committed >= sample.sums.end
            }
        }
    }
}

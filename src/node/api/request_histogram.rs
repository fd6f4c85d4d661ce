//! Histogram for the durations and sizes of requests.
//!
//! The buckets form *groups* of eight. Group 0 has one bucket for each value from 0 to 7. Each
//! further group covers one power of two with buckets of equal width:
//!
//! ```text
//! group          0      1       2        3        ...
//! values         0..8   8..16   16..32   32..64
//! bucket width   1      1       2        4
//! ```

use std::sync::atomic::{AtomicU32, AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;

/// Number of bits of a value that select its bucket within a group.
const POSITION_BITS: usize = 3;
const BUCKETS_PER_GROUP: usize = 1 << POSITION_BITS;
/// Covers durations of up to a day, in microseconds.
const BUCKETS: usize = 36 * BUCKETS_PER_GROUP;

/// Statistics of the timed requests, with an error of up to 7 %. The quantiles cover the last
/// minutes, and the other values the time since the start of the node.
#[derive(Debug, Default)]
pub struct Distribution {
    pub quantiles: Vec<f64>,
    pub min: f64,
    pub max: f64,
    pub mean: f64,
    pub standard_deviation: f64,
    /// Number of all requests, including those that were not timed.
    pub count: u64,
    /// Estimate for all requests. It never decreases.
    pub sum: f64,
}

/// Histogram with eight buckets per power of two. In every minute with requests,
/// the previous counts are halved, so that the quantiles reflect the last minutes.
pub(super) struct Histogram {
    buckets: [AtomicU32; BUCKETS],
    /// The minute since the start of the node in which the counts were last halved.
    minute: AtomicU64,
    /// Counts that the halving has removed from the buckets. The statistics since the start of the
    /// node still include them.
    expired: Mutex<[u64; BUCKETS]>,
    /// Highest sum that was reported.
    sum: AtomicU64,
}

impl Default for Histogram {
    fn default() -> Self {
        Self {
            buckets: std::array::from_fn(|_| AtomicU32::new(0)),
            minute: AtomicU64::new(0),
            expired: Mutex::new([0; BUCKETS]),
            sum: AtomicU64::new(0),
        }
    }
}

impl Histogram {
    pub fn record(&self, value: u64, since_start: Duration) {
        let minute = since_start.as_secs() / 60;
        // Only the thread that advances the minute halves the counts.
        let is_new_minute = self.minute.load(Ordering::Relaxed) < minute
            && self.minute.fetch_max(minute, Ordering::Relaxed) < minute;
        if is_new_minute {
            self.halve_counts();
        }

        if let Some(bucket) = self.buckets.get(bucket_of(value)) {
            bucket.fetch_add(1, Ordering::Relaxed);
        }
    }

    fn halve_counts(&self) {
        let mut expired = self.expired.lock();
        for (bucket, expired) in self.buckets.iter().zip(expired.iter_mut()) {
            // Rounded up, so that a count of 1 also expires.
            let half = bucket.load(Ordering::Relaxed).div_ceil(2);
            bucket.fetch_sub(half, Ordering::Relaxed);
            *expired += u64::from(half);
        }
    }

    /// Computes the statistics. The recorded values are a sample of this number of `requests`.
    pub fn distribution(&self, fractions: &[f64], requests: u64) -> Distribution {
        let totals = self.totals();
        // Without samples, the extremes and the mean are NaN.
        let mean = totals.sum / totals.count;
        // Rounding can make the difference slightly negative, and its square root would be NaN.
        let variance = (totals.sum_of_squares / totals.count - mean * mean).max(0.0);
        let quantiles = self.quantiles(fractions);

        // The estimate falls if the mean does, but the reported sum must never decrease.
        let estimated_sum = (mean * requests as f64) as u64;
        let reported_sum = self.sum.fetch_max(estimated_sum, Ordering::Relaxed);

        Distribution {
            quantiles,
            min: totals.min.unwrap_or(f64::NAN),
            max: totals.max.unwrap_or(f64::NAN),
            mean,
            standard_deviation: variance.sqrt(),
            count: requests,
            sum: reported_sum.max(estimated_sum) as f64,
        }
    }

    /// Adds up all samples since the start of the node.
    fn totals(&self) -> Totals {
        let expired = self.expired.lock();

        let mut totals = Totals::default();
        for (index, bucket) in self.buckets.iter().enumerate() {
            let count = f64::from(bucket.load(Ordering::Relaxed)) + expired[index] as f64;
            if count > 0.0 {
                totals.add(middle(index), count);
            }
        }
        totals
    }

    /// Returns the quantile for each fraction from 0 to 1; NaN if there are no recent values.
    fn quantiles(&self, fractions: &[f64]) -> Vec<f64> {
        let counts: Vec<u32> = self
            .buckets
            .iter()
            .map(|bucket| bucket.load(Ordering::Relaxed))
            .collect();
        let total: f64 = counts.iter().copied().map(f64::from).sum();

        let quantile = |fraction: &f64| {
            let mut cumulative = 0.0;
            for (bucket, count) in counts.iter().enumerate() {
                cumulative += f64::from(*count);
                // The first condition makes fraction 0 skip the empty buckets at the start.
                if cumulative > 0.0 && cumulative >= total * fraction {
                    return middle(bucket);
                }
            }
            f64::NAN
        };

        fractions.iter().map(quantile).collect()
    }
}

/// The extremes and the sums of the samples of a histogram.
#[derive(Default)]
struct Totals {
    min: Option<f64>,
    max: Option<f64>,
    count: f64,
    sum: f64,
    sum_of_squares: f64,
}

impl Totals {
    /// Adds `count` samples of a value. The values must be added in ascending order.
    fn add(&mut self, value: f64, count: f64) {
        self.min = self.min.or(Some(value));
        self.max = Some(value);
        self.count += count;
        self.sum += count * value;
        self.sum_of_squares += count * value * value;
    }
}

/// Returns the bucket of a value. Values beyond the last group go into the last bucket.
fn bucket_of(value: u64) -> usize {
    if value < BUCKETS_PER_GROUP as u64 {
        return value as usize;
    }

    // The highest bit selects the group, and the next bits select the bucket in that group. The
    // remaining bits vary within the bucket, so they determine its width.
    let width_bits = value.ilog2() as usize - POSITION_BITS;
    let group = width_bits + 1;
    let position = (value >> width_bits) as usize % BUCKETS_PER_GROUP;
    (group * BUCKETS_PER_GROUP + position).min(BUCKETS - 1)
}

/// Returns the value in the middle of a bucket, which represents all of its values.
fn middle(bucket: usize) -> f64 {
    let group = bucket / BUCKETS_PER_GROUP;
    let position = bucket % BUCKETS_PER_GROUP;
    if group == 0 {
        return position as f64;
    }

    // A group starts at `BUCKETS_PER_GROUP` times the width of its buckets.
    let width = (1_u64 << (group - 1)) as f64;
    width * ((BUCKETS_PER_GROUP + position) as f64 + 0.5)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn buckets_are_no_wider_than_an_eighth_and_follow_each_other() {
        let mut last = 0;
        for value in (0..100_000).chain([1 << 20, (1 << 35) + 7, u64::MAX]) {
            let bucket = bucket_of(value);
            assert!(
                bucket == last || bucket == last + 1 || value >= 100_000,
                "{value}"
            );
            last = bucket;

            let off = (middle(bucket) - value as f64).abs();
            assert!(
                value > 1 << 36 || off <= value as f64 / 15.0 + 0.001,
                "{value}: {off}"
            );
        }
    }

    #[test]
    fn histograms_cover_the_last_minutes() {
        let times = Histogram::default();
        let second = Duration::from_secs;

        for _ in 0..100 {
            times.record(100, second(1));
        }
        let near = |found: f64, ms: f64| (found - ms).abs() <= ms / 15.0;
        assert!(near(times.quantiles(&[0.5])[0], 100.0));

        for minute in 1..=8 {
            times.record(2, second(60 * minute));
        }
        let [half, nearly_all] = times.quantiles(&[0.5, 0.999])[..] else {
            panic!("two")
        };
        assert!(
            near(half, 2.0) && near(nearly_all, 2.0),
            "{half} {nearly_all}"
        );

        let all = times.distribution(&[], 216);
        assert!(
            near(all.sum, 20_032.0) && near(all.mean, 92.7) && near(all.standard_deviation, 25.7),
            "{all:?}"
        );
        assert!(near(all.min, 2.0) && near(all.max, 100.0), "{all:?}");
    }
}

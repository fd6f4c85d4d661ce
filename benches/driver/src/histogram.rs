//! Latency histogram whose bucket widths grow with the values. Its memory does not depend on the
//! length of the run, and percentiles are less than 1 % too high.

use std::time::Duration;

/// Each power of two is divided into 2^`BUCKET_BITS` buckets.
const BUCKET_BITS: u32 = 7;
const BUCKETS_PER_DOUBLING: usize = 1 << BUCKET_BITS;

#[derive(Default)]
pub struct Histogram {
    /// Number of values by bucket. It grows up to the highest bucket in use.
    counts: Vec<u64>,
    count: u64,
    max_ns: u64,
}

impl Histogram {
    pub fn record(&mut self, latency: Duration) {
        let ns = u64::try_from(latency.as_nanos()).unwrap_or(u64::MAX);
        let bucket = bucket_of(ns);
        if self.counts.len() <= bucket {
            self.counts.resize(bucket + 1, 0);
        }
        if let Some(count) = self.counts.get_mut(bucket) {
            *count += 1;
        }

        self.count += 1;
        self.max_ns = self.max_ns.max(ns);
    }

    /// Merges the values of another histogram into this one.
    pub fn add(&mut self, other: &Self) {
        if self.counts.len() < other.counts.len() {
            self.counts.resize(other.counts.len(), 0);
        }
        for (count, other_count) in self.counts.iter_mut().zip(&other.counts) {
            *count += other_count;
        }

        self.count += other.count;
        self.max_ns = self.max_ns.max(other.max_ns);
    }

    pub fn count(&self) -> u64 {
        self.count
    }

    /// Returns the percentile `share` (0 to 1) in ms, or `None` if there are no values.
    pub fn percentile_ms(&self, share: f64) -> Option<f64> {
        // The position of the wanted value among the sorted values, counted from 1.
        let rank = ((self.count as f64 * share).ceil() as u64).max(1);

        let bucket = self.bucket_at_rank(rank)?;

        // The upper end of the last bucket may exceed every recorded value.
        let percentile_ns = highest_of(bucket).min(self.max_ns);
        Some(percentile_ns as f64 / 1e6)
    }

    /// Returns the bucket of the `rank`-th smallest value, or `None` if there are fewer values.
    fn bucket_at_rank(&self, rank: u64) -> Option<usize> {
        let mut seen = 0;
        for (bucket, count) in self.counts.iter().enumerate() {
            seen += count;
            if seen >= rank {
                return Some(bucket);
            }
        }
        None
    }
}

/// Returns the bucket of a latency. Buckets are one nanosecond wide below
/// `2 * BUCKETS_PER_DOUBLING`; from there on, the width doubles with each power of two.
///
/// The latency is shifted right until `BUCKET_BITS + 1` bits remain, which select the bucket. Each
/// shifted bit adds `BUCKETS_PER_DOUBLING`. For example, 255 ns is in bucket 255, and both 256 ns
/// and 257 ns are in bucket 256.
fn bucket_of(ns: u64) -> usize {
    let shift = (u64::BITS - ns.leading_zeros()).saturating_sub(BUCKET_BITS + 1);
    shift as usize * BUCKETS_PER_DOUBLING + (ns >> shift) as usize
}

/// Returns the highest latency of a bucket, in ns. It reverses the steps of `bucket_of`.
///
/// For example, bucket 256 has a shift of 1 and the leading bits 128. The next bucket starts at
/// `129 << 1`, which is 258, so the result is 257.
fn highest_of(bucket: usize) -> u64 {
    let shift = (bucket / BUCKETS_PER_DOUBLING).saturating_sub(1);
    let leading_bits = (bucket - shift * BUCKETS_PER_DOUBLING) as u128;
    let next_bucket_start = (leading_bits + 1) << shift;
    u64::try_from(next_bucket_start - 1).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn latencies_are_in_the_right_buckets() {
        let mut previous_bucket = 0;
        let large = (17..64).map(|bits| (1 << bits) - 1);
        for ns in (0..100_000).chain(large).chain([u64::MAX]) {
            let bucket = bucket_of(ns);
            let highest = highest_of(bucket);
            assert!(
                highest >= ns && (highest - ns) as f64 <= ns as f64 / 100.0,
                "{ns} {highest}"
            );

            // The buckets increase with the latencies, and without large gaps.
            assert!(bucket >= previous_bucket);
            assert!(bucket <= previous_bucket.max(1) * 2 + BUCKETS_PER_DOUBLING);
            previous_bucket = bucket;
        }
    }

    #[test]
    fn percentiles_equal_the_sorted_list() {
        let mut latencies = Histogram::default();
        assert_eq!(latencies.percentile_ms(0.5), None);

        for ms in (1..=1000).rev() {
            latencies.record(Duration::from_millis(ms));
        }

        assert_eq!(latencies.count(), 1000);
        for (share, expected) in [
            (0.0, 1.0),
            (0.5, 500.0),
            (0.99, 990.0),
            (0.999, 999.0),
            (1.0, 1000.0),
        ] {
            let found = latencies.percentile_ms(share).unwrap();
            assert!(
                found >= expected && found < expected * 1.01,
                "{share}: {found}"
            );
        }
    }

    #[test]
    fn two_add_up_to_one_of_both() {
        let mut few = Histogram::default();
        few.record(Duration::from_micros(3));
        let mut many = Histogram::default();
        for us in 100..200 {
            many.record(Duration::from_micros(us));
        }

        few.add(&many);
        assert_eq!((few.count(), few.percentile_ms(1.0)), (101, Some(0.199)));
        assert_eq!(few.percentile_ms(0.001), few.percentile_ms(0.0));

        many.add(&Histogram::default());
        assert_eq!(many.count(), 100);
    }

    #[test]
    fn the_highest_is_exact() {
        let mut latencies = Histogram::default();
        latencies.record(Duration::from_nanos(1_234_567));
        assert_eq!(latencies.percentile_ms(0.999), Some(1.234_567));
    }
}

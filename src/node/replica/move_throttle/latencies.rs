//! Histogram of the latencies of one second.

use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

/// With eight buckets per power of two, a bucket is 9 % wide.
const BUCKETS_PER_POWER: f64 = 8.0;
/// Covers latencies of up to a minute.
const BUCKETS: usize = 26 * 8;

/// Collects latencies from all threads without a lock.
pub(super) struct LatencyRecorder([AtomicU32; BUCKETS]);

/// Number of latencies in each bucket.
pub(super) struct Latencies([u32; BUCKETS]);

impl Default for LatencyRecorder {
    fn default() -> Self {
        Self(std::array::from_fn(|_| AtomicU32::new(0)))
    }
}

impl LatencyRecorder {
    pub fn record(&self, latency: Duration) {
        self.0[bucket_of(latency)].fetch_add(1, Ordering::Relaxed);
    }

    /// Returns the latencies since the last call.
    pub fn take(&self) -> Latencies {
        Latencies(self.0.each_ref().map(|count| count.swap(0, Ordering::Relaxed)))
    }
}

impl Latencies {
    pub fn count(&self) -> u64 {
        self.0.iter().copied().map(u64::from).sum()
    }

    /// Returns the number of latencies in the buckets above that of `limit`.
    pub fn count_above(&self, limit: Duration) -> u64 {
        self.0[bucket_of(limit) + 1..]
            .iter()
            .copied()
            .map(u64::from)
            .sum()
    }

    /// Returns the lower bound of the bucket with the 99th percentile, or `None` if there are no latencies.
    pub fn p99(&self) -> Option<Duration> {
        let (ignored, mut seen) = (self.count() / 100, 0);
        let bucket = self.0.iter().rposition(|count| {
            seen += u64::from(*count);
            seen > ignored
        })?;
        Some(Duration::from_secs_f64(
            (bucket as f64 / BUCKETS_PER_POWER).exp2() / 1e6,
        ))
    }
}

fn bucket_of(latency: Duration) -> usize {
    let bucket = (latency.as_secs_f64() * 1e6).log2() * BUCKETS_PER_POWER;
    (bucket as usize).min(BUCKETS - 1)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_slowest_percent_is_ignored() {
        let recorder = LatencyRecorder::default();
        assert_eq!(recorder.take().p99(), None);
        (0..198).for_each(|ms| recorder.record(Duration::from_millis(ms)));
        (0..2).for_each(|_| recorder.record(Duration::MAX));
        let latencies = recorder.take();
        assert!((180..=197).contains(&latencies.p99().unwrap().as_millis()));
        assert_eq!(latencies.count_above(Duration::from_millis(200)), 2);
        assert_eq!(latencies.count_above(Duration::MAX), 0);
        assert_eq!((latencies.count(), recorder.take().count()), (200, 0));
    }
}

//! Exponentially weighted average of the client traffic of a partition. The balancer, which
//! reassigns replicas to even out the load, uses it. The caller passes the time and the byte
//! counters in.
//!
//! Followers also measure the write rate, so a partition does not appear idle after a leader
//! change.
//!
//! A rate is the quotient of two sums: the bytes, and the seconds during which they were measured.
//! In both sums, the weight of a moment decreases exponentially with its age. Each update first
//! reduces the weight of the existing sums, and then adds the interval since the previous update.

/// Time constant of the average: bytes that are `t` seconds old have the weight
/// `exp(-t / DECAY_S)`.
const DECAY_S: f64 = 900.0;
/// A shorter measurement counts as this long, so that one batch does not result in a huge rate.
const MEASURED_MIN_S: f64 = 1.0;
/// Only the leader can measure the consumers. A shorter measurement is extended to this length with
/// an estimate, so that a new leader reports a plausible rate at once.
const CONSUMERS_MEASURED_MIN_S: f64 = 10.0;

/// Client traffic of a partition, averaged over about 15 minutes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct TrafficRates {
    pub produced_bytes_per_s: u64,
    pub consumed_bytes_per_s: u64,
}

/// Bytes that clients have written to and read from a partition.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct ClientBytes {
    pub produced: u64,
    pub consumed: u64,
}

/// Exponentially weighted averages of the produced and the consumed bytes.
#[derive(Debug)]
pub(crate) struct TrafficAverage {
    updated_ms: i64,
    /// The counters at `updated_ms`.
    totals: ClientBytes,
    produced: Average,
    consumed: Average,
}

/// Bytes, and the time during which they were measured. Both decay, so their ratio is correct from
/// the start.
#[derive(Debug, Default)]
struct Average {
    bytes: f64,
    measured_s: f64,
}

/// The weights for the time between two updates.
struct Interval {
    /// Factor by which the weight of everything before the interval decreases.
    decay_factor: f64,
    /// Integral of the weight over the interval.
    weighted_s: f64,
    /// Weight of bytes that are spread evenly over the interval.
    mean_weight: f64,
}

impl Interval {
    fn new(elapsed_s: f64) -> Self {
        let decay_factor = (-elapsed_s / DECAY_S).exp();
        let weighted_s = DECAY_S * (1.0 - decay_factor);
        let mean_weight = if elapsed_s > 0.0 {
            weighted_s / elapsed_s
        } else {
            1.0
        };

        Self {
            decay_factor,
            weighted_s,
            mean_weight,
        }
    }
}

impl Average {
    /// Reduces the weight of everything that was measured before the interval.
    fn decay(&mut self, interval: &Interval) {
        self.bytes *= interval.decay_factor;
        self.measured_s *= interval.decay_factor;
    }

    /// Adds the `bytes` of an interval, of which `latest` were transferred at its end.
    fn record(&mut self, interval: &Interval, bytes: u64, latest: u64) {
        // `latest` can exceed `bytes` if a concurrent update has already counted a part of it.
        let bytes_at_end = latest.min(bytes);
        let spread_bytes = bytes - bytes_at_end;

        // The bytes at the end of the interval have the full weight of 1.
        self.bytes += spread_bytes as f64 * interval.mean_weight + bytes_at_end as f64;
        self.measured_s += interval.weighted_s;
    }
}

impl TrafficAverage {
    pub fn new(now_ms: i64) -> Self {
        Self {
            updated_ms: now_ms,
            totals: ClientBytes::default(),
            produced: Average::default(),
            consumed: Average::default(),
        }
    }

    /// Adds the growth of the counters. `latest` is the part that was transferred at `now_ms`; the
    /// rest is spread over the time since the last update. `was_leader` applies to all of that
    /// time.
    pub fn update(
        &mut self,
        totals: ClientBytes,
        latest: ClientBytes,
        was_leader: bool,
        now_ms: i64,
    ) {
        let elapsed_s = now_ms.saturating_sub(self.updated_ms).max(0) as f64 / 1000.0;
        let before = std::mem::replace(&mut self.totals, totals);
        self.updated_ms = now_ms;

        let interval = Interval::new(elapsed_s);
        self.produced.decay(&interval);
        self.consumed.decay(&interval);

        let produced = totals.produced.saturating_sub(before.produced);
        self.produced.record(&interval, produced, latest.produced);

        // Time as a follower must not count as time without consumers.
        if was_leader {
            let consumed = totals.consumed.saturating_sub(before.consumed);
            self.consumed.record(&interval, consumed, latest.consumed);
        }
    }

    /// Returns the rates as of the last update.
    pub fn rates(&self) -> TrafficRates {
        let produced_per_s = self.produced.bytes / self.produced.measured_s.max(MEASURED_MIN_S);

        // For the seconds that are missing from a short measurement, assume that the consumers have
        // read each record once, which means at the rate of the producers.
        let missing_s = (CONSUMERS_MEASURED_MIN_S - self.consumed.measured_s).max(0.0);
        let assumed_bytes = produced_per_s * missing_s;
        let consumed_per_s =
            (self.consumed.bytes + assumed_bytes) / (self.consumed.measured_s + missing_s);

        TrafficRates {
            produced_bytes_per_s: produced_per_s.round() as u64,
            consumed_bytes_per_s: consumed_per_s.round() as u64,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Runs for `seconds` at these rates with a single update, and returns the averages.
    fn run(
        average: &mut TrafficAverage,
        seconds: u64,
        rates: (u64, u64),
        is_leader: bool,
    ) -> (u64, u64) {
        let totals = ClientBytes {
            produced: average.totals.produced + seconds * rates.0,
            consumed: average.totals.consumed + seconds * rates.1,
        };
        let now_ms = average.updated_ms + 1000 * seconds as i64;
        average.update(totals, ClientBytes::default(), is_leader, now_ms);

        let rates = average.rates();
        (rates.produced_bytes_per_s, rates.consumed_bytes_per_s)
    }

    #[test]
    fn the_average_is_correct_within_seconds_and_decays_over_minutes() {
        let average = &mut TrafficAverage::new(0);
        assert_eq!(run(average, 0, (0, 0), true), (0, 0));
        assert_eq!(run(average, 2, (1000, 3000), true).0, 1000);
        assert_eq!(run(average, 9, (1000, 3000), true), (1000, 3000));
        assert_eq!(run(average, 86_400, (1000, 3000), true), (1000, 3000));
        assert_eq!(run(average, 900, (0, 0), true), (368, 1104));
        assert_eq!(run(average, 3 * 3600, (0, 0), true), (0, 0));
    }

    #[test]
    fn a_new_leader_assumes_one_consumer_until_it_has_measured_them() {
        let average = &mut TrafficAverage::new(0);
        assert_eq!(run(average, 3600, (1000, 0), false), (1000, 1000));
        assert_eq!(run(average, 60, (1000, 5000), true), (1000, 5000));
        assert_eq!(
            run(average, 600, (1000, 0), false),
            (1000, 5000),
            "an earlier leadership counts"
        );
    }

    #[test]
    fn a_burst_after_a_long_pause_has_its_full_weight() {
        let mut average = TrafficAverage::new(0);
        let burst = ClientBytes {
            produced: 900_000,
            consumed: 0,
        };
        average.update(burst, burst, true, 86_400_000);
        assert_eq!(average.rates().produced_bytes_per_s, 1000);
    }
}

//! Control law for the rate of moves: additive increase while latencies are normal, multiplicative decrease otherwise.
//!
//! ```text
//!  start --> MEASURING the baseline, at the minimum rate --- after 6 s --> ADAPTING
//!               ^                                                             |
//!               +--------- every 5 minutes, or the first clients arrive ------+
//! ```
//!
//! This module has no I/O and no clock. The caller passes the latencies of each second and the time.

use std::time::Duration;

use super::latencies::Latencies;

/// Number of variants of [`super::Operation`].
pub(super) const OPERATIONS: usize = 3;

/// Duration of a measurement of the baseline. Its first and last second are ignored: queues still drain, and the steps of other
/// brokers are up to a second apart.
const MEASUREMENT_S: u32 = 6;
/// Measurements start at multiples of this wall-clock time. All brokers then slow down together, and the moves of one broker
/// do not raise the baseline of another.
const MEASUREMENT_INTERVAL_MS: i64 = 300_000;
/// Rate and baseline outlast a shorter time without moves, such as the gap between two rounds of the balancer.
const IDLE_MAX_MS: u64 = 60_000;
/// Number of increases from zero to the maximum rate.
const INCREASES: u64 = 20;
/// A p99 is normal up to 1.5 times the baseline, or up to this much above it.
const LATENCY_ADDED_MAX: Duration = Duration::from_millis(2);
/// The latencies of several seconds are evaluated together until there are this many.
const SAMPLES_MIN: u64 = 200;

/// Bounds of the rate in bytes per second. `max` takes precedence.
#[derive(Clone, Copy, Debug)]
pub(super) struct RateLimits {
    pub min: u64,
    pub max: u64,
}

pub(super) struct RateControl {
    /// Bytes per second outside of measurements, before the limits are applied.
    rate: u64,
    /// Remaining seconds of the measurement; 0 while the rate adapts.
    measurement_left_s: u32,
    monitors: [LatencyMonitor; OPERATIONS],
    stepped_ms: i64,
}

/// Compares the latencies of one operation with their baseline.
#[derive(Default)]
struct LatencyMonitor {
    baseline: Option<Duration>,
    /// The p99 of each second of the current measurement.
    measured: Vec<Duration>,
    samples: u64,
    slow_samples: u64,
}

impl RateLimits {
    fn apply(self, rate: u64) -> u64 {
        rate.max(self.min).min(self.max)
    }
}

impl RateControl {
    pub fn new(now_ms: i64) -> Self {
        Self {
            rate: 0,
            measurement_left_s: MEASUREMENT_S,
            monitors: Default::default(),
            stepped_ms: now_ms,
        }
    }

    /// Must be called when moves start after a time without any.
    pub fn resume(&mut self, now_ms: i64) {
        if now_ms.abs_diff(self.stepped_ms) > IDLE_MAX_MS {
            *self = Self::new(now_ms);
        }
    }

    /// Returns the rate in bytes per second.
    pub fn rate(&self, limits: RateLimits) -> u64 {
        limits.apply(if self.measurement_left_s > 0 { 0 } else { self.rate })
    }

    /// Advances by one second, which had these latencies.
    pub fn step(&mut self, latencies: &[Latencies; OPERATIONS], limits: RateLimits, now_ms: i64) {
        let interval = |time_ms: i64| time_ms.div_euclid(MEASUREMENT_INTERVAL_MS);
        let is_due = interval(now_ms) != interval(std::mem::replace(&mut self.stepped_ms, now_ms));
        if self.measurement_left_s > 0 {
            return self.measure(latencies);
        }
        let (mut is_slow, mut must_measure) = (false, false);
        for (monitor, latencies) in self.monitors.iter_mut().zip(latencies) {
            if let Some(baseline) = monitor.baseline {
                is_slow |= monitor.is_slow(latencies, baseline);
                must_measure |= is_due;
            } else {
                // This value remains if the clients send nothing during the measurement, which would otherwise be repeated.
                monitor.baseline = latencies.p99();
                must_measure |= monitor.baseline.is_some();
            }
        }
        let rate = limits.apply(self.rate);
        self.rate = if is_slow {
            rate / 2
        } else {
            rate.saturating_add(limits.max.div_ceil(INCREASES))
        };
        if must_measure {
            self.measurement_left_s = MEASUREMENT_S;
        }
    }

    fn measure(&mut self, latencies: &[Latencies; OPERATIONS]) {
        self.measurement_left_s -= 1;
        for (monitor, latencies) in self.monitors.iter_mut().zip(latencies) {
            if self.measurement_left_s == 0 {
                monitor.finish_measurement();
            } else if self.measurement_left_s < MEASUREMENT_S - 1 {
                monitor.measured.extend(latencies.p99());
            }
        }
    }
}

impl LatencyMonitor {
    /// Takes the median as the baseline. One stall must not raise it until the next measurement.
    fn finish_measurement(&mut self) {
        self.measured.sort_unstable();
        *self = Self {
            baseline: self
                .measured
                .get(self.measured.len() / 2)
                .copied()
                .or(self.baseline),
            ..Self::default()
        };
    }

    /// Returns whether the p99 is above its limit. With few requests, a single slow one is not sufficient.
    fn is_slow(&mut self, latencies: &Latencies, baseline: Duration) -> bool {
        let limit = baseline + (baseline / 2).max(LATENCY_ADDED_MAX);
        self.samples += latencies.count();
        self.slow_samples += latencies.count_above(limit);
        let is_slow = self.slow_samples > (self.samples / 100).max(1);
        if is_slow || self.samples >= SAMPLES_MIN {
            (self.samples, self.slow_samples) = (0, 0);
        }
        is_slow
    }
}

#[cfg(test)]
mod tests {
    use super::super::latencies::LatencyRecorder;
    use super::*;

    const LIMITS: RateLimits = RateLimits { min: 5, max: 200 };

    /// Runs one second in which the last operation has these numbers of requests and latencies in ms. Returns the new rate.
    fn step(control: &mut RateControl, requests: &[(u32, u64)]) -> u64 {
        let recorder = LatencyRecorder::default();
        let (first, second) = (recorder.take(), recorder.take());
        for (count, ms) in requests {
            (0..*count).for_each(|_| recorder.record(Duration::from_millis(*ms)));
        }
        control.step(
            &[first, second, recorder.take()],
            LIMITS,
            control.stepped_ms + 1000,
        );
        control.rate(LIMITS)
    }

    fn run(control: &mut RateControl, seconds: usize, requests: &[(u32, u64)]) -> Vec<u64> {
        (0..seconds).map(|_| step(control, requests)).collect()
    }

    /// Returns a control at the maximum rate, 30 seconds after its start.
    fn at_maximum(requests: &[(u32, u64)]) -> RateControl {
        let mut control = RateControl::new(0);
        assert_eq!(run(&mut control, 30, requests).last(), Some(&200));
        control
    }

    #[test]
    fn without_clients_the_rate_reaches_the_maximum_within_30_seconds_and_stays_there() {
        let mut control = RateControl::new(290_000);
        assert_eq!(control.rate(LIMITS), 5);
        let rates = run(&mut control, 1000, &[]);
        assert_eq!(rates[4..8], [5, 5, 15, 25]);
        assert!(rates[25..].iter().all(|rate| *rate == 200));
    }

    #[test]
    fn high_latencies_halve_the_rate_down_to_the_minimum() {
        let control = &mut at_maximum(&[(1000, 10)]);
        assert_eq!(
            run(control, 7, &[(980, 10), (20, 17)]),
            [100, 50, 25, 12, 6, 5, 5]
        );
        assert_eq!(run(control, 2, &[(1000, 10)]), [15, 25]);
    }

    #[test]
    fn the_limit_is_half_above_the_baseline_but_at_least_two_milliseconds() {
        for (baseline_ms, normal_ms, slow_ms) in [(1, 2, 4), (100, 135, 165)] {
            let control = &mut at_maximum(&[(1000, baseline_ms)]);
            assert_eq!(step(control, &[(990, normal_ms), (10, 5000)]), 200);
            assert_eq!(step(control, &[(989, normal_ms), (11, slow_ms)]), 100);
        }
    }

    #[test]
    fn rare_requests_are_evaluated_together() {
        let control = &mut at_maximum(&[(1, 1)]);
        assert_eq!(run(control, 4, &[(1, 50)]), [200, 100, 110, 55]);
    }

    #[test]
    fn the_rate_stays_near_the_highest_one_that_does_not_delay_clients() {
        let mut control = RateControl::new(0);
        let (mut rate, mut rates) = (5, Vec::new());
        for _ in 0..3600 {
            rate = step(&mut control, &[(200, if rate > 80 { 20 } else { 3 })]);
            rates.push(rate);
        }
        assert!(rates.iter().all(|rate| *rate <= 90));
        assert!(rates.iter().sum::<u64>() >= 3600 * 55);
    }

    #[test]
    fn brokers_renew_their_baselines_at_the_same_time() {
        for start_s in [17, 130] {
            let mut control = RateControl::new(start_s as i64 * 1000);
            assert_eq!(run(&mut control, 299 - start_s, &[(200, 1)]).last(), Some(&200));
            assert_eq!(run(&mut control, 7, &[(200, 1)]), [5, 5, 5, 5, 5, 5, 200]);
        }
    }

    #[test]
    fn latencies_that_the_moves_do_not_cause_become_the_baseline() {
        let control = &mut at_maximum(&[(200, 1)]);
        let rates = run(control, 300, &[(200, 30)]);
        assert_eq!((rates[260], rates[299]), (5, 200));
    }

    #[test]
    fn one_stall_does_not_raise_the_baseline() {
        let control = &mut RateControl::new(0);
        for ms in [500, 1, 500, 1, 1, 500] {
            step(control, &[(200, ms)]);
        }
        assert_eq!(run(control, 3, &[(200, 10)]), [5, 5, 5]);
    }

    #[test]
    fn the_first_clients_cause_one_measurement() {
        let control = &mut at_maximum(&[]);
        assert_eq!(step(control, &[(200, 50)]), 5);
        assert_eq!(run(control, 6, &[(200, 1)]).last(), Some(&200));
        assert_eq!(step(control, &[(200, 50)]), 100);

        let control = &mut at_maximum(&[]);
        assert_eq!(step(control, &[(200, 50)]), 5);
        run(control, 6, &[]);
        assert_eq!(
            step(control, &[(200, 50)]),
            200,
            "the clients were silent during the measurement"
        );
    }

    #[test]
    fn the_rate_outlasts_only_a_short_time_without_moves() {
        let mut control = at_maximum(&[]);
        control.resume(40_000);
        assert_eq!(control.rate(LIMITS), 200);
        assert_eq!(control.rate(RateLimits { min: 5, max: 2 }), 2);
        control.resume(100_000);
        assert_eq!(control.rate(LIMITS), 5);
    }
}

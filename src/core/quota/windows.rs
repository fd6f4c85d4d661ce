//! Rate over the last few windows, calculated as in Apache Kafka, so that clients get the same
//! throttle times.
//!
//! A window starts with its first value and has a fixed length. The sum of all windows that have
//! not expired is divided by the time since the start of the oldest one, but at least by the length
//! of all windows except one. Therefore an idle client may use the quota of that whole period in a
//! single burst.

use std::collections::VecDeque;

/// Measurement that expires. An idle meter is equivalent to a new one, so it can be removed.
pub trait Meter: Default {
    fn is_idle(&self, windows: Windows, now_ms: i64) -> bool;
}

/// Number and length of the windows: `quota.window.num` and `quota.window.size.seconds`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Windows {
    count: i64,
    length_ms: i64,
}

impl Windows {
    pub fn new(count: i32, length_seconds: i32) -> Self {
        Self {
            count: i64::from(count.max(1)),
            length_ms: i64::from(length_seconds.max(1)) * 1000,
        }
    }

    pub const fn length_ms(self) -> i64 {
        self.length_ms
    }

    /// Total length of all windows.
    pub const fn span_ms(self) -> i64 {
        self.count * self.length_ms
    }

    /// Length of all windows except the current one. This is the minimum time over which a rate is
    /// measured.
    pub const fn full_ms(self) -> i64 {
        (self.count - 1) * self.length_ms
    }
}

/// The sum of the values that were recorded in one window.
#[derive(Clone, Copy, Debug)]
struct Sample {
    began_ms: i64,
    /// Time of the last value in this window.
    last_ms: i64,
    amount: f64,
}

/// Amounts recorded in the last windows.
#[derive(Debug, Default)]
pub struct WindowedRate {
    /// Oldest first.
    samples: VecDeque<Sample>,
}

impl WindowedRate {
    /// Adds an amount to the current window, or starts a new window with it.
    pub fn record(&mut self, windows: Windows, amount: f64, now_ms: i64) {
        self.expire_old(windows, now_ms);

        match self.samples.back_mut() {
            Some(sample) if now_ms - sample.began_ms < windows.length_ms => {
                sample.amount += amount;
                sample.last_ms = now_ms.max(sample.last_ms);
            }
            _ => self.samples.push_back(Sample {
                began_ms: now_ms,
                last_ms: now_ms,
                amount,
            }),
        }
    }

    /// Returns the rate over the windows that have not expired.
    pub fn per_second(&mut self, windows: Windows, now_ms: i64) -> f64 {
        self.expire_old(windows, now_ms);

        // `sum` would return -0.0 if there is no window.
        let mut amount = 0.0;
        for sample in &self.samples {
            amount += sample.amount;
        }

        let measured_s = self.measured_ms(windows, now_ms) as f64 / 1000.0;
        amount / measured_s
    }

    /// Returns the time until the rate is at most `limit` per second; 0 if it already is.
    pub fn wait_ms(&mut self, windows: Windows, limit: f64, now_ms: i64) -> i64 {
        let rate = self.per_second(windows, now_ms);
        let measured_ms = self.measured_ms(windows, now_ms) as f64;

        if rate > limit {
            // The wait is the extra time over which the same amount would average out to `limit`.
            // With a limit of 0, the quotient is infinite and the cast returns the maximum value.
            ((rate - limit) / limit * measured_ms).round() as i64
        } else {
            0
        }
    }

    /// Returns the time by which the recorded amount is divided. It is never 0.
    fn measured_ms(&self, windows: Windows, now_ms: i64) -> i64 {
        let elapsed_ms = match self.samples.front() {
            Some(oldest) => (now_ms - oldest.began_ms).max(0),
            None => 0,
        };

        // A short history is padded with empty windows, or the first values would give a very high
        // rate.
        let full_windows = elapsed_ms / windows.length_ms;
        let missing_windows = (windows.count - 1 - full_windows).max(0);
        (elapsed_ms + missing_windows * windows.length_ms).max(1)
    }

    fn expire_old(&mut self, windows: Windows, now_ms: i64) {
        // Detects windows that are in the future because the clock was set back. Otherwise they
        // would not expire until the clock has caught up. A step back of up to one window is
        // tolerated.
        let is_in_future = |sample: &Sample| sample.last_ms > now_ms + windows.length_ms;
        if self.samples.back().is_some_and(is_in_future) {
            self.samples.clear();
        }

        let is_old = |sample: &Sample| now_ms - sample.last_ms >= windows.span_ms();
        while self.samples.front().is_some_and(is_old) {
            self.samples.pop_front();
        }
    }
}

impl Meter for WindowedRate {
    fn is_idle(&self, windows: Windows, now_ms: i64) -> bool {
        let last = self.samples.back();
        last.is_none_or(|sample| now_ms - sample.last_ms >= windows.span_ms())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const DEFAULT_WINDOWS: Windows = Windows {
        count: 11,
        length_ms: 1000,
    };

    #[test]
    fn bursts_up_to_all_windows_are_permitted() {
        let mut rate = WindowedRate::default();
        rate.record(DEFAULT_WINDOWS, 10_000.0, 0);
        assert_eq!(rate.wait_ms(DEFAULT_WINDOWS, 1000.0, 0), 0);

        rate.record(DEFAULT_WINDOWS, 5000.0, 0);
        assert_eq!(rate.wait_ms(DEFAULT_WINDOWS, 1000.0, 0), 5000);

        // The amount is averaged over 10 to 11 seconds, so it exceeds the limit until its window
        // expires.
        assert_eq!(rate.wait_ms(DEFAULT_WINDOWS, 1000.0, 5000), 5000);
        assert_eq!(rate.wait_ms(DEFAULT_WINDOWS, 1000.0, 10_999), 4001);
        assert_eq!(rate.wait_ms(DEFAULT_WINDOWS, 1000.0, 11_000), 0);
    }

    #[test]
    fn a_steady_sender_is_held_to_the_limit() {
        let windows = Windows::new(3, 1);
        let mut rate = WindowedRate::default();
        let mut now_ms = 0;
        let mut sent = 0.0;

        while now_ms < 60_000 {
            rate.record(windows, 500.0, now_ms);
            sent += 500.0;
            now_ms += rate.wait_ms(windows, 1000.0, now_ms) + 1;
        }

        let per_second = sent / 60.0;
        assert!((950.0..1100.0).contains(&per_second), "{per_second}");
    }

    #[test]
    fn reverted_amounts_are_not_counted() {
        let mut rate = WindowedRate::default();
        rate.record(DEFAULT_WINDOWS, 50_000.0, 0);
        rate.record(DEFAULT_WINDOWS, -50_000.0, 10);
        assert_eq!(rate.wait_ms(DEFAULT_WINDOWS, 1.0, 10), 0);
    }

    #[test]
    fn a_clock_that_is_set_back_discards_the_samples() {
        let mut rate = WindowedRate::default();
        rate.record(DEFAULT_WINDOWS, 50_000.0, 3_600_000);
        assert!(rate.wait_ms(DEFAULT_WINDOWS, 1000.0, 3_600_000) > 0);
        assert_eq!(rate.wait_ms(DEFAULT_WINDOWS, 1000.0, 0), 0);
    }

    #[test]
    fn a_limit_of_zero_gives_the_maximum_wait() {
        let mut rate = WindowedRate::default();
        rate.record(Windows::new(1, 1), 1.0, 0);
        assert_eq!(rate.wait_ms(Windows::new(1, 1), 0.0, 0), i64::MAX);

        assert!(WindowedRate::default().is_idle(DEFAULT_WINDOWS, 0));
        assert!(!rate.is_idle(Windows::new(1, 1), 999) && rate.is_idle(Windows::new(1, 1), 1000));
    }
}

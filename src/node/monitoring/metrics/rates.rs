//! Moving averages of Kafka's meters. They are calculated from the counts in successive scrapes, so
//! they cost nothing between scrapes.
//!
//! A *meter* is a count of events with their rates per second. A *scrape* is one request of
//! Prometheus for all metrics.

use std::collections::HashMap;
use std::time::Duration;

/// Time constants of `OneMinuteRate`, `FiveMinuteRate` and `FifteenMinuteRate`.
const PERIODS_S: [f64; 3] = [60.0, 300.0, 900.0];
/// Lower limit for the time between two scrapes. Counts are divided by it, so it must not be zero.
const INTERVAL_MIN_S: f64 = 0.001;

/// The meters of the current and of the previous scrape, by family and labels.
#[derive(Default)]
pub struct Rates {
    previous: HashMap<(&'static str, String), Meter>,
    current: HashMap<(&'static str, String), Meter>,
    uptime_s: f64,
    /// Time between the two scrapes.
    interval_s: f64,
}

#[derive(Clone, Copy)]
struct Meter {
    count: f64,
    averages: [f64; 3],
}

impl Rates {
    /// Begins a scrape. Meters that the previous scrape has not updated are forgotten.
    pub fn start_scrape(&mut self, uptime: Duration) {
        self.previous = std::mem::take(&mut self.current);
        self.interval_s = (uptime.as_secs_f64() - self.uptime_s).max(INTERVAL_MIN_S);
        self.uptime_s += self.interval_s;
    }

    /// Returns the rates per second since the start of the node, and over 1, 5 and 15 minutes.
    pub fn update(&mut self, family: &'static str, labels: &[&str], count: f64) -> [f64; 4] {
        let key = (family, labels.join("\n"));
        let mean = count / self.uptime_s;

        // A meter without a previous count is new. In the first scrape, the interval is the whole
        // uptime and its events may have happened at any time, so the averages start at the mean. A
        // meter that appears in a later scrape had no events before, so its averages start at zero.
        let is_later_scrape = self.uptime_s > self.interval_s;
        let initial = if is_later_scrape { 0.0 } else { mean };
        let mut meter = self.previous.remove(&key).unwrap_or(Meter {
            count: 0.0,
            averages: [initial; 3],
        });

        // The count of a topic decreases when one of its replicas leaves this node. That must not
        // result in a negative rate.
        let rate = (count - meter.count).max(0.0) / self.interval_s;
        // Exponential moving average, which assumes that the rate was constant between the two
        // scrapes.
        for (average, period_s) in meter.averages.iter_mut().zip(PERIODS_S) {
            let decay = (-self.interval_s / period_s).exp();
            *average = rate + (*average - rate) * decay;
        }
        self.current.insert(key, Meter { count, ..meter });

        let [one, five, fifteen] = meter.averages;
        [mean, one, five, fifteen]
    }
}

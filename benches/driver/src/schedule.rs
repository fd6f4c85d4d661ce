//! Scheduled send times of requests. At a fixed rate, they do not depend on responses, and
//! latencies are measured from them. A slow broker is therefore charged for every request that
//! should already have been sent.

use std::time::{Duration, Instant};

use anyhow::{Context, Result};

use crate::histogram::Histogram;

/// The times at which the requests of a run are due, by their number.
pub struct Schedule {
    started_at: Instant,
    /// `None` sends as soon as the number of requests in flight allows it.
    per_second: Option<f64>,
}

impl Schedule {
    pub fn new(started_at: Instant, per_second: Option<f64>) -> Self {
        Self {
            started_at,
            per_second,
        }
    }

    /// Waits until a request is due, and returns its scheduled time.
    pub fn wait(&self, number: u64) -> Instant {
        let Some(due) = self.due(number) else {
            return Instant::now();
        };
        std::thread::sleep(due.saturating_duration_since(Instant::now()));
        due
    }

    /// Returns the scheduled time of a request, or `None` without a rate.
    pub fn due(&self, number: u64) -> Option<Instant> {
        let per_second = self.per_second?;
        Some(self.started_at + Duration::from_secs_f64(number as f64 / per_second))
    }

    /// Records that a consumer has received the first `count` requests at this time. The latency of
    /// the new ones is the time since they were scheduled.
    pub fn arrived(&self, count: u64, now: Instant, latencies: &mut Histogram) -> Result<()> {
        for number in latencies.count()..count {
            let due = self.due(number).context("without a rate nothing is due")?;
            latencies.record(now.saturating_duration_since(due));
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn requests_are_due_at_the_rate_whenever_the_last_was_sent() {
        let started_at = Instant::now();
        let schedule = Schedule::new(started_at, Some(2000.0));

        assert_eq!(schedule.due(0), Some(started_at));
        assert_eq!(
            schedule.due(3),
            Some(started_at + Duration::from_micros(1500))
        );
        assert_eq!(
            schedule.due(2_000_000),
            Some(started_at + Duration::from_secs(1000))
        );
    }

    #[test]
    fn late_requests_keep_their_scheduled_time() {
        let now = Instant::now();
        let Some(started_at) = now.checked_sub(Duration::from_secs(3600)) else {
            return;
        };

        let schedule = Schedule::new(started_at, Some(1.0));
        assert_eq!(schedule.wait(60), started_at + Duration::from_secs(60));
        assert!(now.elapsed() < Duration::from_secs(60));
    }

    #[test]
    fn latencies_start_at_the_scheduled_time() {
        let started_at = Instant::now();
        let schedule = Schedule::new(started_at, Some(1000.0));
        let mut latencies = Histogram::default();

        let now = started_at + Duration::from_millis(10);
        schedule.arrived(2, now, &mut latencies).unwrap();
        schedule.arrived(2, now, &mut latencies).unwrap();
        assert_eq!(
            (latencies.count(), latencies.percentile_ms(1.0)),
            (2, Some(10.0))
        );

        let unscheduled = Schedule::new(started_at, None);
        assert!(unscheduled.arrived(3, now, &mut latencies).is_err());
    }

    #[test]
    fn without_a_rate_a_request_is_due_when_there_is_room_for_it() {
        let started_at = Instant::now();
        let schedule = Schedule::new(started_at, None);
        assert!(schedule.due(1).is_none());
        assert!(schedule.wait(1_000_000) >= started_at);
    }
}

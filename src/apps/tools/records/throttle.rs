//! Limits how many records a tool writes per second.
//!
//! The tool calls `Throttle::wait` after each record. While the tool is ahead of the limit, each
//! call adds a pause of `1 / limit` seconds. A tool that has fallen behind does not pause until its
//! average rate since the start has reached the limit again.

use std::time::{Duration, Instant};

use tokio::time::sleep;

/// Minimum sleep time. Shorter pauses accumulate until they reach it, because the timer resolution
/// is too coarse for them.
const PAUSE_MIN: Duration = Duration::from_millis(2);

/// Rate limiter that compares the number of records with the time since its creation.
pub struct Throttle {
    start: Instant,
    /// Records per second; negative without a limit.
    limit: f64,
    /// Pauses that are due but have not been slept yet.
    pending_pause: Duration,
}

impl Throttle {
    pub fn new(limit: f64) -> Self {
        Self {
            start: Instant::now(),
            limit,
            pending_pause: Duration::ZERO,
        }
    }

    /// Sleeps if `written` records exceed the rate limit. With a limit of 0, it sleeps forever once
    /// a record has been written.
    pub async fn wait(&mut self, written: u64) {
        if self.limit < 0.0 {
            return;
        }
        let allowed = self.limit * self.start.elapsed().as_secs_f64();
        if written as f64 <= allowed {
            return;
        }

        if self.limit == 0.0 {
            std::future::pending::<()>().await;
        }

        // The conversion fails if a tiny limit makes the interval too long for a `Duration`.
        let interval = Duration::try_from_secs_f64(1.0 / self.limit).unwrap_or(Duration::MAX);
        self.pending_pause = self.pending_pause.saturating_add(interval);
        if self.pending_pause >= PAUSE_MIN {
            sleep(std::mem::take(&mut self.pending_pause)).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt as _;

    use super::*;

    #[tokio::test]
    async fn any_limit_is_possible() {
        assert!(Throttle::new(-1.0).wait(1).now_or_never().is_some());
        for limit in [0.0, f64::MIN_POSITIVE, f64::NAN] {
            assert!(
                Throttle::new(limit).wait(1).now_or_never().is_none(),
                "{limit}"
            );
        }
    }
}

//! Clock abstraction. Modules receive a clock or a timestamp as a parameter and never read the
//! system time themselves.

use std::sync::LazyLock;
use std::sync::atomic::{AtomicI64, Ordering};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

/// Source of the wall-clock time and of a monotonic time.
pub trait Clock: Send + Sync {
    /// Wall-clock time in milliseconds since 1970, the unit of every timestamp in Kafka's formats.
    /// It jumps when an operator or NTP sets the clock.
    fn now_ms(&self) -> i64;

    /// Milliseconds on a clock that never jumps, for timeouts, locks and other durations. Only
    /// differences have a meaning, and only within one process.
    fn monotonic_ms(&self) -> i64;
}

/// The system clock.
#[derive(Clone, Copy, Debug, Default)]
pub struct SystemClock;

impl Clock for SystemClock {
    fn now_ms(&self) -> i64 {
        SystemTime::now()
            .duration_since(UNIX_EPOCH)
            .map_or(0, saturating_ms)
    }

    fn monotonic_ms(&self) -> i64 {
        // Starts at the wall-clock time of the first call instead of 0, so that a timestamp of 0 is
        // always far in the past, as with `now_ms`.
        static START: LazyLock<(Instant, i64)> =
            LazyLock::new(|| (Instant::now(), SystemClock.now_ms()));

        let (start, start_ms) = *START;
        start_ms.saturating_add(saturating_ms(start.elapsed()))
    }
}

#[inline]
fn saturating_ms(duration: Duration) -> i64 {
    i64::try_from(duration.as_millis()).unwrap_or(i64::MAX)
}

/// A clock that tests advance manually.
#[derive(Debug, Default)]
pub struct ManualClock {
    monotonic_ms: AtomicI64,
    /// How far the wall clock is ahead of the monotonic one.
    wall_offset_ms: AtomicI64,
}

impl ManualClock {
    pub fn at(now_ms: i64) -> Self {
        Self {
            monotonic_ms: AtomicI64::new(now_ms),
            wall_offset_ms: AtomicI64::new(0),
        }
    }

    /// Lets time pass on both clocks.
    pub fn advance(&self, by_ms: i64) {
        self.monotonic_ms.fetch_add(by_ms, Ordering::SeqCst);
    }

    /// Moves the wall clock forward, or back if `by_ms` is negative. The monotonic clock does not
    /// change.
    pub fn set_by(&self, by_ms: i64) {
        self.wall_offset_ms.fetch_add(by_ms, Ordering::SeqCst);
    }
}

impl Clock for ManualClock {
    fn now_ms(&self) -> i64 {
        self.monotonic_ms() + self.wall_offset_ms.load(Ordering::SeqCst)
    }

    fn monotonic_ms(&self) -> i64 {
        self.monotonic_ms.load(Ordering::SeqCst)
    }
}

//! Detects changes of the system clock. The controller must not count them as elapsed time: a
//! forward change must not expire broker sessions, and a backward change must not extend them.

use std::time::Instant;

use ottla_base::Clock;

/// Difference between the system clock and a monotonic clock.
pub(super) struct ClockJumps {
    started: Instant,
    /// System time minus the time since `started`, at the last reading. It changes only if the
    /// system clock is set.
    offset_ms: i64,
}

impl ClockJumps {
    pub fn watch(clock: &dyn Clock) -> Self {
        let mut this = Self {
            started: Instant::now(),
            offset_ms: 0,
        };
        this.read(clock);
        this
    }

    /// Returns the time, and by how much the system clock was changed since the last call; negative
    /// if it was set back.
    pub fn read(&mut self, clock: &dyn Clock) -> (i64, i64) {
        // Read the monotonic clock first: if the thread is delayed between the two readings, broker
        // sessions last slightly longer, never shorter.
        let elapsed_ms = i64::try_from(self.started.elapsed().as_millis()).unwrap_or(i64::MAX);
        let now_ms = clock.now_ms();

        let offset_ms = now_ms - elapsed_ms;
        let jump_ms = offset_ms - self.offset_ms;
        self.offset_ms = offset_ms;

        (now_ms, jump_ms)
    }
}

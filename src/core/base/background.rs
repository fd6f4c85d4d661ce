//! Lower priority for long computations: they yield their core to other threads after each short
//! turn (decision 50).
//!
//! [`run`] marks the work, and its loops call [`yield_if_due`] where they hold no lock that a
//! request needs. Between these points, the thread has the normal priority, so it releases a lock
//! as quickly as any other thread.
//!
//! A *turn* is the time for which the work runs between two yields. The *wait* is the time until it
//! gets the core back. A long wait shows that the core is busy. The next turn is then longer, so
//! that the work does not starve.

use std::cell::Cell;
use std::time::{Duration, Instant};

/// Length of a turn while the other threads need little CPU time. A request that wakes up on the
/// same core waits at most this long.
const TURN_MIN: Duration = Duration::from_micros(50);
/// Length of a turn on a saturated core. It limits the delay that the work adds to a request.
const TURN_MAX: Duration = Duration::from_micros(500);
/// A turn lasts the previous wait divided by this number, so that the work gets up to a fifth of a
/// saturated core.
const WAIT_PER_TURN: u32 = 4;

thread_local! {
    /// `None` outside of background work.
    static TURN_END: Cell<Option<Instant>> = const { Cell::new(None) };
    /// Total time for which this thread has yielded its core.
    static YIELDED: Cell<Duration> = const { Cell::new(Duration::ZERO) };
}

/// Runs `work` as background work on this thread, which must not be one that serves connections.
pub fn run<T>(work: impl FnOnce() -> T) -> T {
    /// Restores the previous state of the thread, also if `work` panics.
    struct Restore(Option<Instant>);
    impl Drop for Restore {
        fn drop(&mut self) {
            TURN_END.set(self.0);
        }
    }

    let _restore = Restore(TURN_END.get());
    enter();
    work()
}

/// Marks all further work of this thread as background work.
pub fn enter() {
    TURN_END.set(Some(Instant::now() + TURN_MIN));
}

/// Yields the core if this thread runs background work whose turn has ended. Call it about every 20
/// microseconds.
#[inline]
pub fn yield_if_due() {
    if let Some(turn_end) = TURN_END.get() {
        yield_after(turn_end);
    }
}

/// Runs `work`, and also returns the time for which it has yielded the core.
pub fn measure_yields<T>(work: impl FnOnce() -> T) -> (T, Duration) {
    let before = YIELDED.get();
    let result = work();
    (result, YIELDED.get() - before)
}

/// Yields the core and starts the next turn, if `turn_end` has passed.
fn yield_after(turn_end: Instant) {
    let before = Instant::now();
    if before < turn_end {
        return;
    }

    std::thread::yield_now();

    let after = Instant::now();
    let wait = after - before;
    YIELDED.set(YIELDED.get() + wait);
    TURN_END.set(Some(after + turn_after(wait)));
}

/// Returns the length of the turn that follows a wait.
fn turn_after(wait: Duration) -> Duration {
    (wait / WAIT_PER_TURN).clamp(TURN_MIN, TURN_MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_yields_of_the_measured_work_count() {
        let started = Instant::now();
        let yield_often = || (0..1000).for_each(|_| yield_after(started));

        let ((), yielded) = measure_yields(|| run(yield_often));
        assert!(yielded > Duration::ZERO && yielded <= started.elapsed());
        assert_eq!(measure_yields(yield_if_due).1, Duration::ZERO);
    }

    #[test]
    fn turns_grow_with_the_wait() {
        let turn_us = |wait_us| turn_after(Duration::from_micros(wait_us)).as_micros();
        assert_eq!([0, 200, 1_200, 100_000].map(turn_us), [50, 50, 300, 500]);
    }

    /// A thread of the blocking pool can later become a worker of the runtime.
    #[test]
    fn a_thread_has_its_priority_back_after_the_work() {
        run(|| {
            run(yield_if_due);
            assert!(TURN_END.get().is_some());
        });

        std::panic::catch_unwind(|| run(|| panic!("on purpose"))).unwrap_err();
        yield_if_due();
        assert!(TURN_END.get().is_none());
    }
}

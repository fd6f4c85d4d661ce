//! The clock of a test cluster.

use std::sync::atomic::{AtomicI64, Ordering};
use std::time::Duration;

use ottla_base::{Clock, SystemClock};

use crate::{Error, Result};

/// Limit for the sum of all advances. It keeps timestamps and timers far from an overflow.
const YEARS_AHEAD_MAX: i64 = 100;
const YEAR_MS: i64 = 365 * 24 * 60 * 60 * 1000;

/// The system clock with a wall-clock time that can be advanced. The monotonic time is not
/// advanced, because followers would then appear to lag and leave the ISR.
#[derive(Default)]
pub(crate) struct AdvancedClock {
    ahead_ms: AtomicI64,
}

impl AdvancedClock {
    /// Moves the wall-clock time forward. Fails without a change if that exceeds the limit.
    pub fn advance(&self, by: Duration) -> Result<()> {
        let add = |ahead_ms: i64| {
            let by_ms = i64::try_from(by.as_millis()).ok()?;
            let sum_ms = ahead_ms.checked_add(by_ms)?;
            (sum_ms <= YEARS_AHEAD_MAX * YEAR_MS).then_some(sum_ms)
        };

        let updated = self
            .ahead_ms
            .try_update(Ordering::SeqCst, Ordering::SeqCst, add);
        match updated {
            Ok(_) => Ok(()),
            Err(_) => Err(Error(format!(
                "the clock can be advanced by at most {YEARS_AHEAD_MAX} years in total"
            ))),
        }
    }
}

impl Clock for AdvancedClock {
    fn now_ms(&self) -> i64 {
        SystemClock.now_ms() + self.ahead_ms.load(Ordering::SeqCst)
    }

    fn monotonic_ms(&self) -> i64 {
        SystemClock.monotonic_ms()
    }
}

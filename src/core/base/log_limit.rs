//! Rate limit for log lines that clients can trigger.

use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

const WINDOW: Duration = Duration::from_secs(60);
const LINES_MAX: u32 = 60;

/// Admits 60 lines per minute.
#[derive(Debug, Default)]
pub struct LogLimit(Mutex<Option<Window>>);

#[derive(Clone, Copy, Debug)]
struct Window {
    start: Instant,
    lines: u32,
}

impl LogLimit {
    /// Returns `None` if the line must not be written, else the number of lines that were
    /// suppressed in the previous minute.
    pub fn admit(&self, now: Instant) -> Option<u32> {
        let mut window = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        match &mut *window {
            Some(current) if now < current.start + WINDOW => {
                current.lines = current.lines.saturating_add(1);
                (current.lines <= LINES_MAX).then_some(0)
            }
            before => {
                let suppressed = before.map_or(0, |window| window.lines.saturating_sub(LINES_MAX));
                *before = Some(Window {
                    start: now,
                    lines: 1,
                });
                Some(suppressed)
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn suppressed_lines_are_counted() {
        let (limit, started) = (LogLimit::default(), Instant::now());
        let admitted = (0..LINES_MAX + 5).filter(|_| limit.admit(started).is_some());
        assert_eq!(admitted.count(), 60);
        assert_eq!(limit.admit(started + WINDOW), Some(5));
        assert_eq!(limit.admit(started + WINDOW), Some(0));
        assert_eq!(limit.admit(started + WINDOW * 3), Some(0));
    }
}

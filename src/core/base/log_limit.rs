//! Rate limit for log lines that clients can trigger.

use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

const WINDOW: Duration = Duration::from_secs(60);
const LINES_MAX: u32 = 60;

/// Admits 60 lines per minute.
#[derive(Debug, Default)]
pub struct LogLimit {
    /// `None` before the first line.
    window: Mutex<Option<Window>>,
}

#[derive(Clone, Copy, Debug)]
struct Window {
    start: Instant,
    /// Number of lines since `start`, including the suppressed ones.
    lines: u32,
}

impl LogLimit {
    /// Returns `None` if the line must not be written. Otherwise, returns the number of suppressed
    /// lines that the caller should mention: for the first line of a window those of the previous
    /// window, and 0 for later lines.
    pub fn admit(&self, now: Instant) -> Option<u32> {
        let mut window = self.window.lock().unwrap_or_else(PoisonError::into_inner);

        if let Some(current) = &mut *window
            && now < current.start + WINDOW
        {
            current.lines = current.lines.saturating_add(1);
            return (current.lines <= LINES_MAX).then_some(0);
        }

        let previous_lines = window.map_or(0, |previous| previous.lines);
        *window = Some(Window {
            start: now,
            lines: 1,
        });
        Some(previous_lines.saturating_sub(LINES_MAX))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn suppressed_lines_are_counted() {
        let limit = LogLimit::default();
        let started = Instant::now();

        let admitted = (0..LINES_MAX + 5).filter(|_| limit.admit(started).is_some());
        assert_eq!(admitted.count(), 60);

        assert_eq!(limit.admit(started + WINDOW), Some(5));
        assert_eq!(limit.admit(started + WINDOW), Some(0));
        assert_eq!(limit.admit(started + WINDOW * 3), Some(0));
    }
}

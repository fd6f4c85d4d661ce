//! Token bucket for partition changes (KIP-599). A topic may have a thousand partitions that are
//! created at once, and with a simple rate limit the client would have to wait for minutes. While
//! tokens are available, a client may take more than the bucket contains, and must then wait until
//! the debt is repaid.

use super::windows::{Meter, Windows};

/// Tokens are added at the rate of the quota. The capacity is the amount that the quota permits in
/// all windows together.
#[derive(Debug, Default)]
pub struct TokenBucket(Option<Level>);

#[derive(Debug)]
struct Level {
    tokens: f64,
    /// Capacity of the bucket.
    full: f64,
    /// Tokens added per second.
    limit: f64,
    at_ms: i64,
}

impl TokenBucket {
    /// Returns the time until the debt is repaid; 0 if there is none.
    pub fn wait_ms(&mut self, windows: Windows, limit: f64, now_ms: i64) -> i64 {
        let tokens = self.refilled(windows, limit, now_ms).tokens;
        if tokens < 0.0 {
            (-tokens / limit * 1000.0).round() as i64
        } else {
            0
        }
    }

    pub fn consume(&mut self, windows: Windows, limit: f64, tokens: f64, now_ms: i64) {
        self.refilled(windows, limit, now_ms).tokens -= tokens;
    }

    fn refilled(&mut self, windows: Windows, limit: f64, now_ms: i64) -> &mut Level {
        let full = limit * windows.span_ms() as f64 / 1000.0;
        let level = self.0.get_or_insert(Level {
            tokens: full,
            full,
            limit,
            at_ms: now_ms,
        });
        (level.full, level.limit) = (full, limit);
        level.tokens = level.tokens_at(now_ms);
        level.at_ms = now_ms;
        level
    }
}

impl Level {
    fn tokens_at(&self, now_ms: i64) -> f64 {
        let elapsed_ms = (now_ms - self.at_ms).max(0) as f64;
        (self.tokens + self.limit * elapsed_ms / 1000.0).min(self.full)
    }
}

impl Meter for TokenBucket {
    fn is_idle(&self, _windows: Windows, now_ms: i64) -> bool {
        let level = self.0.as_ref();
        level.is_none_or(|level| level.tokens_at(now_ms) >= level.full)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_request_may_exceed_the_remaining_tokens_once() {
        let windows = Windows::new(11, 1);
        let mut bucket = TokenBucket::default();
        assert_eq!(bucket.wait_ms(windows, 2.0, 0), 0);
        bucket.consume(windows, 2.0, 100.0, 0);
        // The bucket contained 22 tokens, so the debt is 78 tokens.
        assert_eq!(bucket.wait_ms(windows, 2.0, 0), 39_000);
        assert_eq!(bucket.wait_ms(windows, 2.0, 38_000), 1000);
        assert_eq!(bucket.wait_ms(windows, 2.0, 39_000), 0);
        assert!(!bucket.is_idle(windows, 49_999) && bucket.is_idle(windows, 50_000));
    }

    #[test]
    fn new_limits_apply_immediately() {
        let windows = Windows::new(1, 1);
        let mut bucket = TokenBucket::default();
        bucket.consume(windows, 10.0, 20.0, 0);
        assert_eq!(bucket.wait_ms(windows, 10.0, 0), 1000);
        assert_eq!(bucket.wait_ms(windows, 100.0, 0), 100);
        // After a minute, the bucket contains only one token, which is its capacity.
        bucket.consume(windows, 1.0, 1.5, 60_000);
        assert_eq!(bucket.wait_ms(windows, 1.0, 60_000), 500);
    }
}

//! Token bucket for partition changes (KIP-599). A topic may have a thousand partitions that are
//! created at once, and with a simple rate limit the client would have to wait for minutes. While
//! tokens are available, a client may take more than the bucket contains, and must then wait until
//! the debt is repaid.
//!
//! `limit` is the quota in tokens per second; one token pays for one partition. `Windows` has the
//! number and the length of Kafka's quota windows, which here only determine the capacity.

use super::windows::{Meter, Windows};

/// Tokens are added at the rate of the quota. The capacity is the amount that the quota permits in
/// all windows together.
#[derive(Debug, Default)]
pub struct TokenBucket {
    /// `None` until the first use, because the capacity depends on the quota.
    level: Option<Level>,
}

/// The content of a bucket at the time `at_ms`.
#[derive(Debug)]
struct Level {
    /// Negative while the client is in debt.
    tokens: f64,
    capacity: f64,
    tokens_per_s: f64,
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

    /// Takes tokens, even if the bucket does not contain enough.
    pub fn consume(&mut self, windows: Windows, limit: f64, tokens: f64, now_ms: i64) {
        self.refilled(windows, limit, now_ms).tokens -= tokens;
    }

    /// Adds the tokens that have accrued since the last use. A new bucket starts full.
    fn refilled(&mut self, windows: Windows, limit: f64, now_ms: i64) -> &mut Level {
        let capacity = limit * windows.span_ms() as f64 / 1000.0;
        let level = self.level.get_or_insert(Level {
            tokens: capacity,
            capacity,
            tokens_per_s: limit,
            at_ms: now_ms,
        });

        // The quota may have changed since the last use.
        level.capacity = capacity;
        level.tokens_per_s = limit;

        level.tokens = level.tokens_at(now_ms);
        level.at_ms = now_ms;
        level
    }
}

impl Level {
    fn tokens_at(&self, now_ms: i64) -> f64 {
        // A clock that was set back must not remove tokens.
        let elapsed_ms = (now_ms - self.at_ms).max(0) as f64;
        let accrued = self.tokens_per_s * elapsed_ms / 1000.0;
        (self.tokens + accrued).min(self.capacity)
    }
}

impl Meter for TokenBucket {
    fn is_idle(&self, _windows: Windows, now_ms: i64) -> bool {
        match &self.level {
            Some(level) => level.tokens_at(now_ms) >= level.capacity,
            None => true,
        }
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

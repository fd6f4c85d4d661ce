//! The byte rate quotas of the console's users.
//!
//! A broker enforces a quota by muting a connection. Each HTTP request has a connection of its own,
//! and other brokers see only the principal of this node, so the console remembers the throttle
//! time of each user.

use std::collections::HashMap;
use std::time::Duration;

use ottla_api::Ctx;
use ottla_quota::{Client, Measured};
use parking_lot::Mutex;
use tokio::time::{Instant, sleep_until};

use super::CLIENT_ID;
use crate::error::Error;

/// Longest throttle time for which a new request waits.
pub(super) const WAIT_MAX: Duration = Duration::from_secs(2);

/// The throttle times of all users.
#[derive(Default)]
pub(super) struct Throttles {
    ends: Mutex<HashMap<ThrottleKey, Instant>>,
}

/// Reads and writes of a user are throttled separately.
#[derive(PartialEq, Eq, Hash)]
struct ThrottleKey {
    user: String,
    is_write: bool,
}

impl ThrottleKey {
    fn new(ctx: &Ctx, measured: Measured) -> Self {
        Self {
            user: quota_client(ctx).user.to_owned(),
            is_write: measured == Measured::ProducedBytes,
        }
    }
}

/// Returns the user and the client id that select the quota. Quotas name a user without the type of
/// its principal.
fn quota_client(ctx: &Ctx) -> Client<'_> {
    let principal: &str = &ctx.connection.principal;
    let user = principal
        .split_once(':')
        .map_or(principal, |(_, name)| name);
    Client {
        user,
        client_id: CLIENT_ID,
    }
}

impl Throttles {
    /// Charges bytes to the user's quota on this node, and returns the throttle time.
    pub fn record(&self, ctx: &Ctx, measured: Measured, bytes: usize) -> Duration {
        let quotas = &ctx.node.quotas;
        let wait_ms = quotas.record(measured, quota_client(ctx), bytes as f64, ctx.now_ms());
        if wait_ms > 0 {
            quotas.record_throttle(measured, quota_client(ctx), wait_ms, ctx.now_ms());
        }

        let wait = Duration::from_millis(wait_ms.max(0).unsigned_abs());
        self.extend(ctx, measured, wait);
        wait
    }

    /// Throttles the user for at least `wait`.
    pub fn extend(&self, ctx: &Ctx, measured: Measured, wait: Duration) {
        let now = Instant::now();
        // A wait of zero throttles nothing, and one that overflows the clock is ignored.
        let Some(end) = now.checked_add(wait).filter(|end| *end > now) else {
            return;
        };

        let mut ends = self.ends.lock();
        ends.retain(|_, end| *end > now);
        let current_end = ends.entry(ThrottleKey::new(ctx, measured)).or_insert(end);
        *current_end = end.max(*current_end);
    }

    /// Waits for the end of a short throttle time, and fails for a long one. A throttle time ends
    /// when its quota is removed.
    pub async fn wait(&self, ctx: &Ctx, measured: Measured) -> Result<(), Error> {
        // `burst_max` serves only to find out whether the user still has a quota.
        let quota = ctx.node.quotas.burst_max(measured, quota_client(ctx));
        if quota.is_none() {
            return Ok(());
        }

        let key = ThrottleKey::new(ctx, measured);
        let Some(end) = self.ends.lock().get(&key).copied() else {
            return Ok(());
        };

        let wait = end.saturating_duration_since(Instant::now());
        if wait > WAIT_MAX {
            let what = match measured {
                Measured::ProducedBytes => "bytes for your producer_byte_rate",
                _ => "bytes for your consumer_byte_rate",
            };
            // Rounds up, so that a retry after this time is no longer throttled.
            let wait_s = u32::try_from(wait.as_secs() + 1).unwrap_or(u32::MAX);
            return Err(Error::too_many_requests(what, wait_s));
        }

        sleep_until(end).await;
        Ok(())
    }
}

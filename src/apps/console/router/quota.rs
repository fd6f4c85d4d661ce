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

/// The end of the throttle time, by user and by whether it applies to writes.
#[derive(Default)]
pub(super) struct Throttles(Mutex<HashMap<(String, bool), Instant>>);

fn client(ctx: &Ctx) -> Client<'_> {
    let principal: &str = &ctx.connection.principal;
    Client {
        user: principal
            .split_once(':')
            .map_or(principal, |(_, name)| name),
        client_id: CLIENT_ID,
    }
}

fn key(ctx: &Ctx, measured: Measured) -> (String, bool) {
    (
        client(ctx).user.to_owned(),
        measured == Measured::ProducedBytes,
    )
}

impl Throttles {
    /// Charges bytes to the user's quota on this node, and returns the throttle time.
    pub fn record(&self, ctx: &Ctx, measured: Measured, bytes: usize) -> Duration {
        let wait_ms = (ctx.node.quotas).record(measured, client(ctx), bytes as f64, ctx.now_ms());
        if wait_ms > 0 {
            ctx.node
                .quotas
                .record_throttle(measured, client(ctx), wait_ms, ctx.now_ms());
        }
        let wait = Duration::from_millis(wait_ms.max(0).unsigned_abs());
        self.extend(ctx, measured, wait);
        wait
    }

    /// Throttles the user for at least `wait`.
    pub fn extend(&self, ctx: &Ctx, measured: Measured, wait: Duration) {
        let now = Instant::now();
        if let Some(end) = now.checked_add(wait).filter(|end| *end > now) {
            let mut ends = self.0.lock();
            ends.retain(|_, end| *end > now);
            let known = ends.entry(key(ctx, measured)).or_insert(end);
            *known = end.max(*known);
        }
    }

    /// Waits for the end of a short throttle time, and fails for a long one. A throttle time ends
    /// when its quota is removed.
    pub async fn wait(&self, ctx: &Ctx, measured: Measured) -> Result<(), Error> {
        let has_quota = ctx.node.quotas.burst_max(measured, client(ctx)).is_some();
        let end = self.0.lock().get(&key(ctx, measured)).copied();
        let Some(end) = end.filter(|_| has_quota) else {
            return Ok(());
        };
        let wait = end.saturating_duration_since(Instant::now());
        if wait > WAIT_MAX {
            let what = match measured {
                Measured::ProducedBytes => "bytes for your producer_byte_rate",
                _ => "bytes for your consumer_byte_rate",
            };
            let wait_s = u32::try_from(wait.as_secs() + 1).unwrap_or(u32::MAX);
            return Err(Error::too_many_requests(what, wait_s));
        }
        sleep_until(end).await;
        Ok(())
    }
}

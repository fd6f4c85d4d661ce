//! Logs closed connections. Peers can cause any number of such lines, so their rate is limited.

use std::net::SocketAddr;
use std::time::Instant;

use ottla_base::log_limit::LogLimit;
use tracing::{debug, info};

use super::connection::Closed;

/// Rate limit for the log lines of one listener or one reason.
#[derive(Debug, Default)]
pub struct DisconnectLog(LogLimit);

impl DisconnectLog {
    /// Logs a violation at the info level, within the rate limit, and every other disconnect at the
    /// debug level.
    pub fn log(&self, listener: &str, peer: SocketAddr, closed: &Closed) {
        if !closed.is_violation() {
            debug!(%listener, %peer, "connection closed: {closed}");
            return;
        }

        match self.admit() {
            None => debug!(%listener, %peer, "connection closed: {closed}"),
            Some(0) => info!(%listener, %peer, "connection closed: {closed}"),
            Some(held_back) => info!(%listener, %peer, held_back, "connection closed: {closed}"),
        }
    }

    /// Returns `None` if the line must be suppressed, otherwise the number of lines suppressed in
    /// the previous minute.
    pub fn admit(&self) -> Option<u32> {
        self.0.admit(Instant::now())
    }
}

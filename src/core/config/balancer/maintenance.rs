//! Value of the dynamic config `ottla.balancer.maintenance.<node>`.
//!
//! The config is a lock that permits stopping the node. The controller grants it only if the
//! cluster stays available without all nodes that hold one, so two scripts cannot stop too many
//! nodes at once. The lock expires, because a forgotten one would block other nodes (decision 32).

use std::fmt;

const ALLOW_UNAVAILABLE: &str = ",allow-unavailable";

/// The expiry time, optionally followed by `,allow-unavailable`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Maintenance {
    /// Milliseconds since the epoch.
    pub expiry_ms: i64,
    /// Whether the lock is granted although some partitions, or the controller quorum, have too few
    /// members to survive any restart. They are unavailable while the node is stopped.
    pub allows_unavailable: bool,
}

impl Maintenance {
    pub fn parse(value: &str) -> Option<Self> {
        let time = value.strip_suffix(ALLOW_UNAVAILABLE);
        Some(Self {
            expiry_ms: time.unwrap_or(value).parse().ok()?,
            allows_unavailable: time.is_some(),
        })
    }
}

impl fmt::Display for Maintenance {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let option = if self.allows_unavailable {
            ALLOW_UNAVAILABLE
        } else {
            ""
        };
        write!(f, "{}{option}", self.expiry_ms)
    }
}

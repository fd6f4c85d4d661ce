//! Value of a maintenance directive (decision 32).

use std::fmt;

const ALLOW_UNAVAILABLE: &str = ",allow-unavailable";

/// The expiry time, optionally followed by `,allow-unavailable`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Maintenance {
    /// Milliseconds since the epoch.
    pub expiry_ms: i64,
    /// Accepts the interruption of partitions, and of a quorum, that have too few members to
    /// survive any restart.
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

//! The allowed delay of a group: how long its records may wait before that is a problem.
//!
//! It is a cluster-wide dynamic broker config, whose name ends with the group id. Apache Kafka
//! stores broker configs that it does not know, but rejects such group configs (decision 54).

use crate::error::ConfigError;

pub const PREFIX: &str = "ottla.group.allowed.delay.ms.";

/// The value that mutes a group. As in `retention.ms`, it means that there is no limit.
pub const MUTED: i64 = -1;

/// Returns the name of the config of a group.
pub fn key(group: &str) -> String {
    format!("{PREFIX}{group}")
}

/// Parses a number of milliseconds or [`MUTED`].
pub fn parse(text: &str) -> Option<i64> {
    let delay_ms = text.trim().parse().ok()?;
    (delay_ms > 0 || delay_ms == MUTED).then_some(delay_ms)
}

/// Checks the value if the name has [`PREFIX`].
pub(crate) fn validate(name: &str, text: &str) -> Result<(), ConfigError> {
    if name.starts_with(PREFIX) && parse(text).is_none() {
        let why = "Expected a positive number of milliseconds, or -1 to mute the group.";
        return Err(ConfigError::invalid_value(name, text, why));
    }

    Ok(())
}

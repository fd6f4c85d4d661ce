//! Errors of configuration values and changes.

use std::fmt;

use ottla_base::ErrorCode;

use super::broker::ValueLocation;
use super::secrets::without_secrets;

/// A configuration error with the error code and Kafka's message for the client.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{message}")]
pub struct ConfigError {
    pub code: ErrorCode,
    pub message: String,
}

impl ConfigError {
    /// Creates an error for an invalid key or value.
    pub fn invalid(message: impl Into<String>) -> Self {
        Self {
            code: ErrorCode::InvalidConfig,
            message: message.into(),
        }
    }

    /// Creates an error for an invalid request.
    pub fn bad_request(message: impl Into<String>) -> Self {
        Self {
            code: ErrorCode::InvalidRequest,
            message: message.into(),
        }
    }

    pub(super) fn invalid_value(name: &str, value: &str, why: &str) -> Self {
        Self::invalid(format!(
            "Invalid value {value} for configuration {name}: {why}"
        ))
    }
}

/// A setting with which this node cannot run, or that has no effect.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub struct SettingError {
    pub key: String,
    pub problem: String,
    /// Source of the value, such as a line of `server.properties`. Added by
    /// [`super::BrokerConfig::locate`].
    pub(super) location: Option<ValueLocation>,
}

impl SettingError {
    /// Creates an error without a location. Secrets in the text of the problem are hidden.
    pub fn new(key: impl Into<String>, problem: impl ToString) -> Self {
        Self {
            key: key.into(),
            problem: without_secrets(&problem.to_string()),
            location: None,
        }
    }
}

impl fmt::Display for SettingError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if let Some(location) = &self.location {
            write!(f, "{location}: ")?;
        }
        write!(f, "{}: {}", self.key, self.problem)
    }
}

/// All errors that prevent the node from starting, one sentence each, with the source of the value.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub struct StartError {
    pub problems: Vec<String>,
}

impl fmt::Display for StartError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.problems.join("\n"))
    }
}

impl From<SettingError> for StartError {
    fn from(error: SettingError) -> Self {
        Self::new(error)
    }
}

impl StartError {
    pub(super) fn new(problem: impl ToString) -> Self {
        Self {
            problems: vec![problem.to_string()],
        }
    }
}

//! Errors of calls to Kafka Connect.

use ottla_peers::http_client::HttpError;
use thiserror::Error;

/// Reason why a call failed. The messages contain no secrets.
#[derive(Debug, Error)]
pub enum ConnectError {
    /// The name of a connector or plugin is not safe in a path. The request was not sent.
    #[error(
        "invalid name {0:?}: it must not be empty, . or .., or contain / \\ % ; or control \
         characters"
    )]
    InvalidName(String),
    /// The named setting or offset contains [`MASK`](crate::MASK). Nothing was changed.
    #[error("{0} contains a masked secret; enter the complete value")]
    ContainsMask(String),
    /// The worker is unreachable, or has exceeded the time or size limit. A change may have been
    /// applied.
    #[error("request to Kafka Connect failed: {0}")]
    Unavailable(#[from] HttpError),
    /// The HTTP status is not 2xx. It is 404 for an unknown connector, and 409 for a name in use or
    /// a long rebalance.
    #[error("Kafka Connect returned status {status}: {message}")]
    Refused { status: u16, message: String },
    /// The message of the JSON parser is omitted, because it can quote a secret.
    #[error("invalid response from Kafka Connect: unexpected JSON at line {line}, column {column}")]
    InvalidResponse { line: usize, column: usize },
}

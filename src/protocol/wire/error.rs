//! Errors in received bytes, and in responses that cannot be encoded in the requested version.

use std::fmt::Display;

use thiserror::Error;

use super::schema::Problem;

/// Error in the decoding or encoding of a message.
#[derive(Debug, Error, PartialEq, Eq)]
pub enum WireError {
    #[error("request is truncated")]
    Truncated,
    #[error("length {announced} exceeds the remaining {remaining} bytes")]
    OutOfBounds { announced: i64, remaining: usize },
    #[error("varint exceeds 32 bits")]
    OverlongVarint,
    #[error("invalid UTF-8")]
    NotUtf8,
    #[error("field {field}: {problem}")]
    Field {
        field: &'static str,
        problem: Problem,
    },
    #[error("unknown API key {0}")]
    UnknownApiKey(i16),
    #[error("version {version} of API key {key} is not supported")]
    UnsupportedVersion { key: i16, version: i16 },
    #[error("failed to decode request: {0}")]
    Malformed(String),
    #[error("failed to encode response: {0}")]
    Unencodable(String),
}

impl WireError {
    /// Wraps the error of a decoder.
    pub(crate) fn malformed(error: impl Display) -> Self {
        Self::Malformed(error.to_string())
    }

    /// Wraps the error of an encoder.
    pub(crate) fn unencodable(error: impl Display) -> Self {
        Self::Unencodable(error.to_string())
    }
}

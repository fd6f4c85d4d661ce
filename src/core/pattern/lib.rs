//! Regular expressions with the syntax and the semantics that they have in Apache Kafka, and with
//! bounded work.
//!
//! Apache Kafka uses two libraries: RE2/J ([`Re2Pattern`]) for the expressions in
//! ConsumerGroupHeartbeat and ListTransactions requests, and `java.util.regex` ([`JavaPattern`])
//! everywhere else. The module `translate` rewrites both dialects for the Rust libraries.

mod java;
mod re2;
mod template;
mod translate;

pub use java::{JavaPattern, Limits, Match};
pub use re2::{RE2_PROGRAM_BYTES_MAX, Re2Pattern};
pub use template::{MissingGroup, Template};

/// Reason why an expression cannot be compiled.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum PatternError {
    /// The expression is invalid. The reasons are those that
    /// `kafka-consumer-groups --validate-regex` prints.
    #[error("{0}")]
    Syntax(&'static str),
    /// The expression may be valid in Java, but has no translation.
    #[error("{0} is not supported")]
    Unsupported(String),
    /// The compiled expression would exceed its size limit.
    #[error("expression is too large")]
    TooLarge,
}

/// Matching was aborted. The text may or may not match, so this must not be treated as a mismatch.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the regular expression exceeded the backtracking limit; simplify it")]
pub struct MatchError;

#[cfg(test)]
mod tests;

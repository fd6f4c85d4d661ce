//! Errors of tiered storage. They can be cloned, because all readers of a download receive its
//! error.

use std::error::Error;
use std::ops::Range;

use ottla_config::without_secrets;
use ottla_replica::ReplicaError;
use ottla_storage::StorageError;
use tokio::task::JoinError;

/// Length at which the error message of a store is cut off.
const MESSAGE_CHARS_MAX: usize = 600;

pub(crate) type Result<T, E = TierError> = std::result::Result<T, E>;

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum TierError {
    #[error("object {key} does not exist")]
    NotFound { key: String },

    #[error("request for object {key} failed: {why}")]
    Store { key: String, why: String },

    #[error("object {key} cannot be decoded: {why}")]
    Damaged { key: String, why: String },

    #[error("__remote_log_metadata is not available: {0}")]
    Metadata(String),

    #[error("__remote_log_metadata has no segment with offset {0}")]
    NoSegment(i64),

    /// No remote segment shares a record with the current log. Has the offsets of the segments.
    #[error(
        "remote storage has offsets {} to {} of an earlier log of this partition, which was lost \
         with a log directory or in an unclean election. 'ottla tier restore --as' recovers them \
         until the next segment is copied",
        .0.start,
        .0.end - 1
    )]
    Detached(Range<i64>),

    #[error("too many downloads are in progress")]
    Busy,

    /// Any other failure, with its complete message.
    #[error("{0}")]
    Local(String),
}

impl TierError {
    pub(crate) fn local(error: impl ToString) -> Self {
        Self::Local(error.to_string())
    }

    pub(crate) fn metadata(error: impl ToString) -> Self {
        Self::Metadata(error.to_string())
    }

    /// Returns a function that attributes a decoding error to an object.
    pub(crate) fn damaged<E: ToString>(key: &str) -> impl Fn(E) -> Self {
        move |why| Self::Damaged {
            key: key.to_owned(),
            why: why.to_string(),
        }
    }
}

impl From<StorageError> for TierError {
    fn from(error: StorageError) -> Self {
        Self::local(error)
    }
}

impl From<JoinError> for TierError {
    fn from(error: JoinError) -> Self {
        Self::local(error)
    }
}

impl From<ReplicaError> for TierError {
    fn from(error: ReplicaError) -> Self {
        Self::local(error)
    }
}

impl From<TierError> for ReplicaError {
    fn from(error: TierError) -> Self {
        match error {
            // These are temporary, so the request waits and reads again.
            TierError::Busy | TierError::Metadata(_) => Self::RemotePending,
            error => Self::Remote(error.to_string()),
        }
    }
}

/// Returns a function that attributes the error of a request to an object.
pub(crate) fn failed(key: &str) -> impl Fn(object_store::Error) -> TierError {
    move |error| match error {
        object_store::Error::NotFound { .. } => TierError::NotFound {
            key: key.to_owned(),
        },
        error => store_error(key, &error),
    }
}

/// Describes a failed request together with its root cause. The message of the HTTP client lacks
/// the cause, such as a refused connection or an unknown certificate.
pub(crate) fn store_error(key: &str, error: &(dyn Error + 'static)) -> TierError {
    let mut root_cause = error;
    while let Some(source) = root_cause.source() {
        root_cause = source;
    }

    let mut why = error.to_string();
    let cause = root_cause.to_string();
    if !why.contains(&cause) {
        why = format!("{why}: {cause}");
    }

    TierError::Store {
        key: key.to_owned(),
        why: summary(&why),
    }
}

/// Returns one line without the credentials of URLs, and without their queries, which can contain a
/// signature.
pub(crate) fn summary(message: &str) -> String {
    let words: Vec<_> = message.split_whitespace().map(redact_url).collect();
    words.join(" ").chars().take(MESSAGE_CHARS_MAX).collect()
}

/// Removes the credentials and the query if `word` is a URL.
fn redact_url(word: &str) -> String {
    match word.split_once('?') {
        Some((url, _query)) if url.contains("://") => without_secrets(url),
        None if word.contains("://") => without_secrets(word),
        _ => word.to_owned(),
    }
}

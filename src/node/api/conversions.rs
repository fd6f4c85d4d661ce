//! Conversions from Ottla's types to the types of the protocol crate.

use kafka_protocol::messages::{BrokerId, TopicName};
use kafka_protocol::protocol::StrBytes;
use ottla_base::{ErrorCode, quote};

pub fn text(text: impl Into<String>) -> StrBytes {
    StrBytes::from_string(text.into())
}

/// Returns an error message, or `None` for an empty string. A long one is [`shortened`].
pub fn message(text: &str) -> Option<StrBytes> {
    (!text.is_empty()).then(|| StrBytes::from_string(shortened(text)))
}

/// The default message of an error; `None` for success.
pub fn error_message(error: ErrorCode) -> Option<StrBytes> {
    (error != ErrorCode::None).then(|| StrBytes::from_static_str(error.message()))
}

/// Shortens a message that may quote the client's input. A string of more than 32,767 bytes cannot
/// be encoded.
pub fn shortened(message: impl AsRef<str>) -> String {
    const BYTES_MAX: usize = 4000;
    quote::at_most(message.as_ref(), BYTES_MAX).into_owned()
}

pub fn topic_name(name: &str) -> TopicName {
    TopicName(StrBytes::from_string(name.to_owned()))
}

pub fn broker_ids(ids: &[i32]) -> Vec<BrokerId> {
    ids.iter().copied().map(BrokerId).collect()
}

pub fn plain_ids(ids: &[BrokerId]) -> Vec<i32> {
    ids.iter().map(|id| id.0).collect()
}

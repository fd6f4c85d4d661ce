//! Client for any Kafka cluster. It prints nothing, and its futures are `Send`.
//!
//! ```text
//! ClientSettings -> Client::connect -> any | broker | controller | coordinator -> response
//!                                   -> retry: repeat while the error is temporary
//! ```
//!
//! Requests and responses are the message types of kafka-protocol. [`Client`] finds the node that
//! serves a request, and [`ottla_peers::Peer`] sends it in the newest version that the node
//! supports.
//!
//! Reading order:
//! - [`settings`], [`error`], [`cluster`]: the connections to the nodes
//! - [`topics`], [`partitions`] (leaders, offsets, reassignments, log directories), [`configs`],
//!   [`retention`]
//! - [`producer`], [`consumer`], [`groups`], [`transactions`]
//! - [`acls`], [`quotas`], [`scram`], [`delegation_tokens`]
//! - [`quorum`], [`features`]
//! - [`time`]: the current time
//! - [`signals`]: SIGINT and SIGTERM in commands and tools
//! - [`terminal`]: control characters in the output of commands and tools
//! - `activity`: the applications that use an Ottla broker, and the requests that it has refused
//! - [`repairs`]: damaged log ranges of an Ottla broker, and checks that search for them
//! - `versions`: requests that old brokers do not support

pub mod acls;
mod activity;
pub mod cluster;
pub mod configs;
pub mod consumer;
pub mod delegation_tokens;
pub mod error;
pub mod features;
pub mod groups;
pub mod partitions;
pub mod producer;
pub mod quorum;
pub mod quotas;
pub mod repairs;
pub mod retention;
pub mod scram;
pub mod settings;
pub mod signals;
pub mod terminal;
pub mod time;
pub mod topics;
pub mod transactions;
mod versions;

pub use cluster::{Client, Cluster, CoordinatorKind, Node};
pub use consumer::{
    ConsumedRecord, Consumer, ConsumerEvent, ConsumerSettings, FetchedBatch, FetchedBatches,
    GroupConsumer, GroupSettings, Membership, Subscription, TransactionOutcome,
};
pub use error::{ApiError, ClientError, check};
pub use groups::{
    Adjustment, CommittedOffsets, Group, GroupKind, GroupMember, GroupPosition, GroupState,
    ListedGroup, NewOffset, NewOffsets, OffsetAndEpoch,
};
pub use partitions::elections::Election;
pub use partitions::offsets::{Isolation, OffsetSpec, Position};
pub use partitions::reassignments::Reassignment;
pub use partitions::{PartitionResults, topic_names};
pub use producer::{Producer, ProducerSettings};
pub use settings::ClientSettings;
pub use topics::{NewPartitions, NewTopic, Partition, Topic, TopicResults};

use std::time::Duration;

use kafka_protocol::protocol::StrBytes;

/// Converts a string to the string type of protocol messages.
pub fn text(text: impl Into<String>) -> StrBytes {
    StrBytes::from_string(text.into())
}

/// Converts a duration to milliseconds for a request. Saturates at `i32::MAX`, about 24 days.
pub(crate) fn millis(duration: Duration) -> i32 {
    i32::try_from(duration.as_millis()).unwrap_or(i32::MAX)
}

/// Converts a protocol field in which a negative number, usually -1, means that there is no value.
pub(crate) fn non_negative<T: PartialOrd + From<i8>>(value: T) -> Option<T> {
    (value >= T::from(0)).then_some(value)
}

/// Formats a count with its noun, such as `1 partition` or `2 partitions`.
pub fn count(count: usize, noun: &str) -> String {
    let plural = if count == 1 { "" } else { "s" };
    format!("{count} {noun}{plural}")
}

/// Formats the items with a separator between them.
pub fn join(items: impl IntoIterator<Item: ToString>, separator: &str) -> String {
    let items: Vec<String> = items.into_iter().map(|item| item.to_string()).collect();
    items.join(separator)
}

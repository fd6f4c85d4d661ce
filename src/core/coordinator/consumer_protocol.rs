//! Consumer protocol metadata of classic groups: subscriptions and assignments, which clients
//! exchange through the broker.
//!
//! The coordinator of a classic group ignores most of this data. It is parsed by tools, and during
//! the migration to consumer groups (KIP-848), when classic members take part in a group whose
//! assignment the coordinator computes.
//!
//! Each message starts with its version as an `i16`. It identifies topics by name, while the
//! coordinator's `Partitions` identifies them by id; `Topics` translates between the two.

use std::collections::BTreeSet;

use bytes::Bytes;
use ottla_base::schema::{Reader, Schema, SchemaError, Writer};
use ottla_base::{Uuid, record_schema};

use crate::modern_group::assignment::Partitions;
use crate::modern_group::topics::Topics;

/// Protocol type of groups whose members use this format.
pub const PROTOCOL_TYPE: &str = "consumer";

record_schema! {
    pub struct Subscription: versions 0..=3 {
        topics: Vec<String>;
        user_data: Option<Bytes>;
        owned_partitions: Vec<TopicPartitions>, versions 1..;
        generation_id: i32 = -1, versions 2..;
        rack_id: Option<String>, versions 3..;
    }

    pub struct Assignment: versions 0..=3 {
        assigned_partitions: Vec<TopicPartitions>;
        user_data: Option<Bytes>;
    }

    pub struct TopicPartitions {
        topic: String;
        partitions: Vec<i32>;
    }
}

/// Returns the version at the start of a message.
pub fn version(bytes: &[u8]) -> Result<i16, SchemaError> {
    Reader::new(bytes).i16()
}

/// Decodes a version and its message. Newer versions are decoded as the newest known one, because
/// versions only add fields.
pub fn decode<T: Schema>(bytes: &[u8]) -> Result<(i16, T), SchemaError> {
    let mut reader = Reader::new(bytes);
    let version = reader.i16()?.min(T::VERSION_MAX);
    let message = T::decode(&mut reader, version)?;
    Ok((version, message))
}

impl Subscription {
    /// Returns the owned partitions of existing topics.
    pub fn owned(&self, topics: &Topics) -> Partitions {
        by_id(&self.owned_partitions, topics)
    }

    /// Returns the rack id. Clients without a rack may send an empty string.
    pub fn rack_id(&self) -> Option<String> {
        self.rack_id.clone().filter(|rack| !rack.is_empty())
    }
}

impl Assignment {
    /// Creates an assignment; deleted topics are omitted.
    pub fn of(partitions: &Partitions, topics: &Topics) -> Self {
        let with_name = |(id, partitions): (&Uuid, &BTreeSet<i32>)| {
            let topic = topics.by_id(*id)?;
            Some(TopicPartitions {
                topic: topic.name.to_string(),
                partitions: partitions.iter().copied().collect(),
            })
        };

        Self {
            assigned_partitions: partitions.iter().filter_map(with_name).collect(),
            user_data: None,
        }
    }

    /// Returns the assigned partitions of existing topics.
    pub fn partitions(&self, topics: &Topics) -> Partitions {
        by_id(&self.assigned_partitions, topics)
    }

    /// Encodes the version and the assignment. Callers pass the version of the member's
    /// subscription, which may be newer than this broker knows; the newest known version is then
    /// used.
    pub fn to_bytes(&self, version: i16) -> Result<Bytes, SchemaError> {
        let version = version.min(Self::VERSION_MAX);

        let mut writer = Writer::new();
        writer.i16(version);
        self.encode(&mut writer, version)?;
        Ok(writer.into_bytes())
    }
}

/// Replaces topic names by topic ids. Unknown topics and topics without partitions are omitted.
fn by_id(by_name: &[TopicPartitions], topics: &Topics) -> Partitions {
    let mut by_id = Partitions::new();
    for entry in by_name.iter().filter(|entry| !entry.partitions.is_empty()) {
        if let Some(topic) = topics.by_name(&entry.topic) {
            by_id
                .entry(topic.id)
                .or_default()
                .extend(entry.partitions.iter().copied());
        }
    }
    by_id
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn arbitrary_metadata_never_panics(
            bytes in proptest::collection::vec(any::<u8>(), 0..100),
            version in -1i16..5,
        ) {
            let bytes = [&version.to_be_bytes()[..], &bytes].concat();
            let _ = decode::<Subscription>(&bytes);
            let _ = decode::<Assignment>(&bytes);
        }
    }
}

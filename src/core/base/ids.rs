//! Topic names, partitions, and 128-bit ids, which Kafka prints as 22 characters.
//!
//! The constants are the reserved directory ids of KIP-858 and the fixed id of the metadata topic
//! (KIP-595).

use std::fmt;
use std::sync::Arc;

use base64::Engine as _;
use base64::alphabet::URL_SAFE;
use base64::engine::general_purpose::{GeneralPurpose, NO_PAD};

/// A 128-bit id. Kafka prints it in URL-safe base64 without padding; see [`uuid_to_string`].
pub type Uuid = uuid::Uuid;

/// Name of the cluster metadata topic. It has one partition and is not an ordinary topic.
pub const METADATA_TOPIC: &str = "__cluster_metadata";
/// Id of [`METADATA_TOPIC`]. As a directory id, the same value means "unassigned".
pub const METADATA_TOPIC_ID: Uuid = Uuid::from_u128(1);
/// Directory id of a replica whose directory is unknown because the cluster is being migrated
/// (KIP-858).
pub const DIRECTORY_MIGRATING: Uuid = Uuid::from_u128(0);
/// Directory id of a replica to which the broker has not yet assigned a log directory (KIP-858).
pub const DIRECTORY_UNASSIGNED: Uuid = Uuid::from_u128(1);
/// Directory id of a replica whose log directory is offline (KIP-858).
pub const DIRECTORY_LOST: Uuid = Uuid::from_u128(2);

pub const CONSUMER_OFFSETS_TOPIC: &str = "__consumer_offsets";
pub const TRANSACTION_STATE_TOPIC: &str = "__transaction_state";
pub const SHARE_GROUP_STATE_TOPIC: &str = "__share_group_state";
/// The topic with the metadata of remote segments (KIP-405). Kafka does not report it as internal.
pub const REMOTE_LOG_METADATA_TOPIC: &str = "__remote_log_metadata";

/// Returns whether the topic is internal. Clients can read internal topics, but only coordinators
/// write to them.
pub fn is_internal_topic(name: &str) -> bool {
    matches!(
        name,
        CONSUMER_OFFSETS_TOPIC | TRANSACTION_STATE_TOPIC | SHARE_GROUP_STATE_TOPIC
    )
}

/// A partition, identified by topic name.
#[derive(Clone, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct TopicPartition {
    pub topic: Arc<str>,
    pub partition: i32,
}

impl TopicPartition {
    pub fn new(topic: impl Into<Arc<str>>, partition: i32) -> Self {
        Self {
            topic: topic.into(),
            partition,
        }
    }
}

impl fmt::Display for TopicPartition {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{}", self.topic, self.partition)
    }
}

impl fmt::Debug for TopicPartition {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

/// A partition, identified by topic id. Unlike names, ids are never reused after a topic is
/// deleted.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct TopicIdPartition {
    pub topic_id: Uuid,
    pub partition: i32,
}

/// Returns a new random id. As a version 4 UUID, it is never one of the hundred values that Kafka
/// reserves.
pub fn random_id() -> Uuid {
    id_without_dash(Uuid::new_v4)
}

/// Returns the first generated id whose text contains no dash. Tools would parse a leading dash as
/// an option, and a double click does not select across one.
pub fn id_without_dash(mut generate: impl FnMut() -> Uuid) -> Uuid {
    loop {
        let id = generate();
        if !uuid_to_string(id).contains('-') {
            return id;
        }
    }
}

/// Returns a random incarnation id for a controller. It is a version 8 UUID, whereas Apache Kafka's
/// controllers use version 4. In a cluster that has run both, the registration of a controller
/// thereby shows which of the two it runs.
pub fn ottla_incarnation() -> Uuid {
    uuid::Builder::from_custom_bytes(Uuid::new_v4().into_bytes()).into_uuid()
}

/// Returns whether an id comes from [`ottla_incarnation`].
pub fn is_ottla_incarnation(id: Uuid) -> bool {
    id.get_version() == Some(uuid::Version::Custom)
}

/// Formats an id as Kafka does: 22 characters of URL-safe base64.
pub fn uuid_to_string(id: Uuid) -> String {
    BASE64.encode(id.as_bytes())
}

/// Parses Kafka's text form of an id. Returns `None` if the text is not 22 characters of URL-safe
/// base64.
pub fn uuid_from_string(text: &str) -> Option<Uuid> {
    let bytes = BASE64.decode(text).ok()?;
    Uuid::from_slice(&bytes).ok()
}

/// URL-safe Base64. Like Java's decoder, it ignores the four unused bits in the last character of
/// an id.
const BASE64: GeneralPurpose =
    GeneralPurpose::new(&URL_SAFE, NO_PAD.with_decode_allow_trailing_bits(true));

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn the_metadata_topic_prints_as_kafka_prints_it() {
        assert_eq!(uuid_to_string(METADATA_TOPIC_ID), "AAAAAAAAAAAAAAAAAAAAAQ");
    }

    #[test]
    fn an_id_has_22_characters_and_its_unused_bits_are_ignored() {
        assert_eq!(
            uuid_from_string("AAAAAAAAAAAAAAAAAAAAAR"),
            Some(METADATA_TOPIC_ID)
        );
        assert_eq!(uuid_from_string("AAAAAAAAAAAAAAAAAAAAAQ=="), None);
        assert_eq!(uuid_from_string("AAAAAAAAAAAAAAAAAAAAAQA"), None);
        assert_eq!(uuid_from_string("AAAAAAAAAAAAAAAAAAAA"), None);
    }

    #[test]
    fn new_ids_contain_no_dash() {
        // More than a quarter of all version 4 UUIDs contain one.
        assert!((0..1000).all(|_| !uuid_to_string(random_id()).contains('-')));
    }

    proptest! {
        #[test]
        fn the_text_form_round_trips(value: u128) {
            let id = Uuid::from_u128(value);
            prop_assert_eq!(uuid_from_string(&uuid_to_string(id)), Some(id));
        }

        #[test]
        fn any_text_is_an_id_or_refused(text in ".{0,30}") {
            let _ = uuid_from_string(&text);
        }
    }
}

//! Record formats of `__consumer_offsets`, `__transaction_state` and `__share_group_state`: all
//! types of Apache Kafka 4.3.1 in one table.
//!
//! A key consists of its type (`i16`) and non-flexible fields, a value of its version (`i16`) and
//! fields. A tombstone has no value. All types can be read, so tools can display them and a
//! coordinator can skip types that it does not support yet. Records are written in exactly the
//! versions that Kafka 4.3.1 writes: Kafka would skip an unknown key type, but an unknown value
//! version would prevent it from loading the partition.

mod classic;
mod consumer;
mod share;
pub mod share_state;
mod streams;
pub mod transaction;

use bytes::Bytes;
use ottla_base::schema::json::{self, Json};
use ottla_base::schema::{Reader, Schema, SchemaError, Writer};

pub use classic::{
    GroupKey, GroupMetadataValue, LegacyOffsetCommitValue, MemberMetadata, OffsetCommitKey,
    OffsetCommitValue,
};
pub use consumer::*;
pub use share::*;
pub use streams::*;

/// Reason why bytes cannot be decoded as a coordinator record.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RecordError {
    /// Written by a newer release. Like Kafka, Ottla skips such records with a warning.
    #[error("unknown record type {0}")]
    UnknownType(i16),
    /// The key or value cannot be decoded. Loading ignores such a record and logs an error.
    #[error(transparent)]
    Malformed(#[from] SchemaError),
    #[error("record has no key")]
    NoKey,
    #[error("unknown transaction status {0}")]
    UnknownStatus(i8),
}

/// Encoded key and value of a record.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Encoded {
    pub key: Bytes,
    pub value: Option<Bytes>,
}

impl Encoded {
    pub fn size_bytes(&self) -> usize {
        self.key.len() + self.value.as_ref().map_or(0, Bytes::len)
    }
}

/// Generates `Record` from a table. Each row has the form `number Name: Key => Value, version;`.
/// `version` is a function that returns the version in which a given value is written.
macro_rules! record_types {
    ($($(#[$meta:meta])* $type:literal $name:ident: $key:ty => $value:ty, $version:expr;)*) => {
        /// A record of `__consumer_offsets`. Without a value, it is a tombstone.
        #[derive(Clone, Debug, PartialEq)]
        pub enum Record {
            $($(#[$meta])* $name($key, Option<$value>),)*
        }

        impl Record {
            /// Returns the type number at the start of the key.
            pub fn type_number(&self) -> i16 {
                match self { $(Self::$name(..) => $type,)* }
            }

            /// Returns Kafka's name for the type.
            pub fn type_name(&self) -> &'static str {
                match self { $(Self::$name(..) => stringify!($name),)* }
            }

            /// Decodes a record of any known type and version.
            pub fn decode(key: &[u8], value: Option<&[u8]>) -> Result<Self, RecordError> {
                let mut key = Reader::new(key);
                match key.i16()? {
                    $($type => {
                        let key = <$key>::decode(&mut key, KEY_VERSION)?;
                        let value = decode_value(value)?;
                        Ok(Self::$name(key, value))
                    })*
                    unknown => Err(RecordError::UnknownType(unknown)),
                }
            }

            /// Returns key and value as JSON. `value_version` is the version of the encoded value:
            /// see [`value_version`].
            pub fn to_json(&self, value_version: i16) -> (String, Option<String>) {
                match self {
                    $(Self::$name(key, value) => (
                        key_to_json($type, key),
                        value.as_ref().map(|value| value_to_json(value, value_version)),
                    ),)*
                }
            }

            /// Encodes the record in the version that the table specifies for its type.
            pub fn encode(&self) -> Result<Encoded, RecordError> {
                match self {
                    $(Self::$name(key, value) => {
                        let version: fn(&$value) -> i16 = $version;
                        encode($type, key, value.as_ref().map(|value| (value, version(value))))
                    })*
                }
            }
        }
    };
}

record_types! {
    // Committed offsets and classic groups.

    /// Written by releases before 0.9; read only.
    0 LegacyOffsetCommit: OffsetCommitKey => LegacyOffsetCommitValue, |_| 0;
    1 OffsetCommit: OffsetCommitKey => OffsetCommitValue, OffsetCommitValue::written_version;
    2 GroupMetadata: GroupKey => GroupMetadataValue, |_| 3;

    // Consumer groups (KIP-848). Type 16 belongs to them as well.
    3 ConsumerGroupMetadata: GroupKey => ConsumerGroupMetadataValue, |_| 0;
    /// Written by releases before 4.1. Newer releases only write tombstones.
    4 ConsumerGroupPartitionMetadata: GroupKey => ConsumerGroupPartitionMetadataValue, |_| 0;
    5 ConsumerGroupMemberMetadata: MemberKey => ConsumerGroupMemberMetadataValue, |_| 0;
    6 ConsumerGroupTargetAssignmentMetadata: GroupKey => TargetAssignmentMetadataValue, |_| 0;
    7 ConsumerGroupTargetAssignmentMember: MemberKey => TargetAssignmentMemberValue, |_| 0;
    8 ConsumerGroupCurrentMemberAssignment:
        MemberKey => ConsumerGroupCurrentMemberAssignmentValue, |_| 0;

    // Share groups (KIP-932).
    10 ShareGroupMemberMetadata: MemberKey => ShareGroupMemberMetadataValue, |_| 0;
    11 ShareGroupMetadata: GroupKey => ShareGroupMetadataValue, |_| 0;
    12 ShareGroupTargetAssignmentMetadata: GroupKey => TargetAssignmentMetadataValue, |_| 0;
    13 ShareGroupTargetAssignmentMember: MemberKey => TargetAssignmentMemberValue, |_| 0;
    14 ShareGroupCurrentMemberAssignment:
        MemberKey => ShareGroupCurrentMemberAssignmentValue, |_| 0;
    15 ShareGroupStatePartitionMetadata: GroupKey => ShareGroupStatePartitionMetadataValue, |_| 0;

    // Resolved regular expressions of consumer groups.
    16 ConsumerGroupRegularExpression:
        RegularExpressionKey => ConsumerGroupRegularExpressionValue, |_| 0;

    // Streams groups (KIP-1071).
    17 StreamsGroupMetadata: GroupKey => StreamsGroupMetadataValue, |_| 0;
    19 StreamsGroupMemberMetadata: MemberKey => StreamsGroupMemberMetadataValue, |_| 0;
    20 StreamsGroupTargetAssignmentMetadata: GroupKey => TargetAssignmentMetadataValue, |_| 0;
    21 StreamsGroupTargetAssignmentMember:
        MemberKey => StreamsGroupTargetAssignmentMemberValue, |_| 0;
    22 StreamsGroupCurrentMemberAssignment:
        MemberKey => StreamsGroupCurrentMemberAssignmentValue, |_| 0;
    23 StreamsGroupTopology: GroupKey => StreamsGroupTopologyValue, |_| 0;
}

/// Keys have a single version and are never flexible.
const KEY_VERSION: i16 = 0;

/// Initial buffer size, sufficient for most keys and values.
const INITIAL_CAPACITY: usize = 128;

// Type numbers from the table above.
const OFFSET_COMMIT: i16 = 1;
const GROUP_METADATA: i16 = 2;

/// The last record type of committed offsets and classic groups.
const CLASSIC_KEY_TYPE_MAX: i16 = GROUP_METADATA;

/// Returns whether the key belongs to an offset or a classic group. Values of these types are
/// complete and replace all earlier values of the key.
pub fn is_offset_or_classic_group(key: &[u8]) -> bool {
    let key_type = key
        .first_chunk::<2>()
        .map(|number| i16::from_be_bytes(*number));
    matches!(key_type, Some(OFFSET_COMMIT | GROUP_METADATA))
}

/// Returns the version at the start of a value.
pub fn value_version(value: &[u8]) -> Result<i16, RecordError> {
    Ok(Reader::new(value).i16()?)
}

/// Returns a key in the JSON format of Kafka's tools.
fn key_to_json<K: Json>(key_type: i16, key: &K) -> String {
    let mut data = json::to_json(key, KEY_VERSION);

    // The types since KIP-848 use other names for group and member, which is the only difference.
    // Quotes within strings are escaped, so the replacement only affects field names.
    if key_type > CLASSIC_KEY_TYPE_MAX {
        data = data
            .replace("\"group\":", "\"groupId\":")
            .replace("\"member\":", "\"memberId\":");
    }

    format!("{{\"type\":\"{key_type}\",\"data\":{data}}}")
}

fn value_to_json<V: Json>(value: &V, version: i16) -> String {
    let data = json::to_json(value, version);
    format!("{{\"version\":\"{version}\",\"data\":{data}}}")
}

/// Decodes a value in the version that it starts with. Returns `None` for a tombstone.
fn decode_value<V: Schema>(value: Option<&[u8]>) -> Result<Option<V>, RecordError> {
    let Some(value) = value else { return Ok(None) };

    let mut reader = Reader::new(value);
    let version = reader.i16()?;
    Ok(Some(V::decode(&mut reader, version)?))
}

/// Encodes a key, and a value in the given version.
fn encode<K: Schema, V: Schema>(
    key_type: i16,
    key: &K,
    value: Option<(&V, i16)>,
) -> Result<Encoded, RecordError> {
    let key = encode_with_prefix(key_type, key, KEY_VERSION)?;
    let value = match value {
        Some((value, version)) => Some(encode_with_prefix(version, value, version)?),
        None => None,
    };
    Ok(Encoded { key, value })
}

/// Encodes the fields after `prefix`, which is the type of a key or the version of a value.
fn encode_with_prefix<T: Schema>(
    prefix: i16,
    fields: &T,
    version: i16,
) -> Result<Bytes, RecordError> {
    let mut writer = Writer::with_capacity(INITIAL_CAPACITY);
    writer.i16(prefix);
    fields.encode(&mut writer, version)?;
    Ok(writer.into_bytes())
}

#[cfg(test)]
mod tests;

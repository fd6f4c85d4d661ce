//! Partitioners and binary encodings of keys.
//!
//! Kafka's clients have different default partitioners. Compaction works within a partition, so a
//! tombstone or a new value replaces only the records that have the same bytes as their key and are
//! in the same partition.

use std::fmt;

use bytes::Bytes;
use ottla_base::Uuid;
use ottla_client::producer::partitioner::partition_of_key;
use serde::Deserialize;

/// The default partitioner of a client library.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize)]
#[cfg_attr(feature = "json-schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "snake_case")]
pub enum Partitioner {
    /// The Java client.
    #[default]
    Murmur2,
    /// librdkafka, and the clients that are based on it.
    Crc32,
}

impl Partitioner {
    pub const ALL: [Self; 2] = [Self::Murmur2, Self::Crc32];

    /// Returns the index of the partition for a key, in a topic with this number of partitions.
    pub fn partition(self, key: &[u8], partitions: usize) -> i32 {
        match self {
            Self::Murmur2 => partition_of_key(key, partitions),
            Self::Crc32 => {
                let hash = crc_fast::crc32_iso_hdlc(key) as usize;
                (hash % partitions.max(1)) as i32
            }
        }
    }

    /// Returns a sentence with the partitions of a key, if the partitioners disagree about it.
    pub fn disagreement(key: &[u8], partitions: usize) -> Option<String> {
        let [java, librdkafka] =
            Self::ALL.map(|partitioner| partitioner.partition(key, partitions));
        if java == librdkafka {
            return None;
        }

        Some(format!(
            "The Java client writes this key to partition {java}, and librdkafka to partition \
             {librdkafka}."
        ))
    }
}

/// A binary encoding of data that a user enters as text.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BinaryForm {
    Int32,
    Int64,
    Uuid,
}

impl BinaryForm {
    /// Encodes the text. Returns `None` unless decoding would restore it, so `007` is not a number.
    pub fn encode(self, text: &[u8]) -> Option<Bytes> {
        let text = str::from_utf8(text).ok()?;

        match self {
            Self::Int32 => {
                let number = i32::try_from(parse_canonical(text)?).ok()?;
                Some(Bytes::copy_from_slice(&number.to_be_bytes()))
            }
            Self::Int64 => {
                let number = parse_canonical(text)?;
                Some(Bytes::copy_from_slice(&number.to_be_bytes()))
            }
            // The parser also accepts 32 hexadecimal digits without hyphens.
            Self::Uuid if !text.contains('-') => None,
            Self::Uuid => {
                let uuid = Uuid::try_parse(text).ok()?;
                Some(Bytes::copy_from_slice(uuid.as_bytes()))
            }
        }
    }
}

/// Parses an integer that is written without leading zeros or a plus sign.
fn parse_canonical(text: &str) -> Option<i64> {
    let number: i64 = text.parse().ok()?;
    (number.to_string() == text).then_some(number)
}

impl fmt::Display for BinaryForm {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Int32 => "32-bit integer",
            Self::Int64 => "64-bit integer",
            Self::Uuid => "binary UUID",
        })
    }
}

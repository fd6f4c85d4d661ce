//! Records of `__remote_log_metadata`. The key is null, and the value is a frame:
//!
//! ```text
//! varint 1 | varint type | varint version | flexible message
//! ```
//!
//! The *custom metadata* of a segment (KIP-917) is opaque to Apache Kafka. Ottla uses the format of
//! the *plugin*, Aiven's `RemoteStorageManager`, which can record the key and the size of the
//! segment's objects in it.

use bytes::Bytes;
use ottla_base::key_hash::partition_of_key;
use ottla_base::schema::{Reader, Schema, SchemaError, Writer};
use ottla_base::{TopicIdPartition, Uuid, record_schema};
use ottla_config::tiered::CustomField;

const FRAME_VERSION: u32 = 1;
/// The version of the messages that Ottla writes.
const MESSAGE_VERSION: i16 = 0;

const SEGMENT_TYPE: u32 = 0;
const UPDATE_TYPE: u32 = 1;
const PARTITION_DELETION_TYPE: u32 = 2;

record_schema! {
    /// The start of a copy. Kafka's name is RemoteLogSegmentMetadataRecord.
    pub struct SegmentRecord: versions 0..=0, flexible 0.. {
        id: SegmentId;
        start_offset: i64;
        /// Inclusive.
        end_offset: i64;
        broker_id: i32;
        max_timestamp_ms: i64;
        event_timestamp_ms: i64;
        epochs: Vec<SegmentEpoch>;
        size_bytes: i32;
        custom_metadata: Option<Bytes>;
        state: i8;
        /// False also if the writer did not know the field.
        is_txn_index_empty: bool, versions 0.., tag 0;
    }

    /// A new state of a segment. Kafka's name is RemoteLogSegmentMetadataUpdateRecord.
    pub struct UpdateRecord: versions 0..=0, flexible 0.. {
        id: SegmentId;
        broker_id: i32;
        event_timestamp_ms: i64;
        custom_metadata: Option<Bytes>;
        state: i8;
    }

    pub struct SegmentId {
        partition: SegmentPartition;
        id: Uuid;
    }

    pub struct SegmentPartition {
        topic: String;
        topic_id: Uuid;
        partition: i32;
    }

    pub struct SegmentEpoch {
        epoch: i32;
        start_offset: i64;
    }
}

/// State of a remote segment. It never decreases.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum State {
    CopyStarted = 0,
    CopyFinished = 1,
    DeleteStarted = 2,
    DeleteFinished = 3,
}

impl State {
    pub fn of(code: i8) -> Option<Self> {
        let all = [
            Self::CopyStarted,
            Self::CopyFinished,
            Self::DeleteStarted,
            Self::DeleteFinished,
        ];
        all.into_iter().find(|state| *state as i8 == code)
    }
}

/// The value of a record of `__remote_log_metadata`.
#[derive(Clone, Debug, PartialEq)]
pub enum MetadataRecord {
    Segment(SegmentRecord),
    Update(UpdateRecord),
}

impl MetadataRecord {
    /// Returns `None` for the deletion of a partition, which Apache Kafka defines but never writes.
    pub fn decode(value: &[u8]) -> Result<Option<Self>, SchemaError> {
        let mut reader = Reader::new(value);
        let frame_version = reader.uvarint()?;
        let kind = reader.uvarint()?;

        // A version that does not fit becomes one that the decoders reject as unsupported.
        let version = i16::try_from(reader.uvarint()?).unwrap_or(i16::MAX);

        match (frame_version, kind) {
            (FRAME_VERSION, SEGMENT_TYPE) => {
                let record = SegmentRecord::decode(&mut reader, version)?;
                Ok(Some(Self::Segment(record)))
            }
            (FRAME_VERSION, UPDATE_TYPE) => {
                let record = UpdateRecord::decode(&mut reader, version)?;
                Ok(Some(Self::Update(record)))
            }
            (FRAME_VERSION, PARTITION_DELETION_TYPE) => Ok(None),
            _ => Err(SchemaError::UnsupportedVersion {
                name: "an unknown record",
                version,
            }),
        }
    }

    pub fn encode(&self) -> Result<Bytes, SchemaError> {
        let kind = match self {
            Self::Segment(_) => SEGMENT_TYPE,
            Self::Update(_) => UPDATE_TYPE,
        };

        let mut writer = Writer::new();
        writer.uvarint(FRAME_VERSION);
        writer.uvarint(kind);
        writer.uvarint(MESSAGE_VERSION as u32);
        match self {
            Self::Segment(record) => record.encode(&mut writer, MESSAGE_VERSION)?,
            Self::Update(record) => record.encode(&mut writer, MESSAGE_VERSION)?,
        }

        Ok(writer.into_bytes())
    }

    pub fn partition(&self) -> &SegmentPartition {
        &self.id().partition
    }

    pub fn segment_id(&self) -> Uuid {
        self.id().id
    }

    fn id(&self) -> &SegmentId {
        match self {
            Self::Segment(SegmentRecord { id, .. }) | Self::Update(UpdateRecord { id, .. }) => id,
        }
    }
}

impl SegmentPartition {
    pub fn id(&self) -> TopicIdPartition {
        TopicIdPartition {
            topic_id: self.topic_id,
            partition: self.partition,
        }
    }
}

/// Returns the partition of `__remote_log_metadata` that has the records of a partition. The key is
/// Java's `Objects.hash` of the halves of the topic id and the partition number.
pub fn metadata_partition(id: TopicIdPartition, count: usize) -> i32 {
    let (high, low) = id.topic_id.as_u64_pair();
    let long_hash_code = |value: u64| (value ^ (value >> 32)) as i32;

    // The seed, the multiplier and the order of the parts must match Apache Kafka.
    let mut hash = 1_i32;
    for part in [long_hash_code(low), long_hash_code(high), id.partition] {
        hash = hash.wrapping_mul(31).wrapping_add(part);
    }

    partition_of_key(&hash.to_be_bytes(), count)
}

/// The key of the objects of a segment, without their suffix.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ObjectName {
    pub prefix: String,
    pub path: String,
}

impl ObjectName {
    /// Replaces the parts that the custom metadata of the plugin contains. It consists of tagged
    /// fields.
    pub fn apply(&mut self, custom_metadata: &[u8]) -> Result<(), SchemaError> {
        Reader::new(custom_metadata).tagged_fields(|tag, value| {
            if tag == CustomField::ObjectPrefix as u32 {
                read_compact_string(value)?.clone_into(&mut self.prefix);
            } else if tag == CustomField::ObjectKey as u32 {
                read_compact_string(value)?.clone_into(&mut self.path);
            } else {
                // Other fields are skipped.
                value.take(value.rest().len())?;
            }
            Ok(())
        })
    }

    /// Returns custom metadata with `fields`, which must be sorted. `stored_bytes` is the size of
    /// the three objects.
    pub fn custom_metadata(&self, fields: &[CustomField], stored_bytes: u64) -> Bytes {
        let mut out = Writer::new();
        out.uvarint(fields.len() as u32);

        for field in fields {
            let mut value = Writer::new();
            match field {
                CustomField::ObjectPrefix => write_compact_string(&mut value, &self.prefix),
                CustomField::ObjectKey => write_compact_string(&mut value, &self.path),
                CustomField::RemoteSize => write_varlong(&mut value, stored_bytes),
            }

            out.uvarint(*field as u32);
            out.uvarint(value.len() as u32);
            out.put(value.as_slice());
        }

        out.into_bytes()
    }
}

fn read_compact_string<'a>(reader: &mut Reader<'a>) -> Result<&'a str, SchemaError> {
    // The length is stored plus one, because 0 stands for null.
    let len = reader
        .uvarint()?
        .checked_sub(1)
        .ok_or(SchemaError::UnexpectedNull)?;
    str::from_utf8(reader.take(len as usize)?).map_err(|_| SchemaError::NotUtf8)
}

fn write_compact_string(writer: &mut Writer, text: &str) {
    writer.uvarint(text.len() as u32 + 1);
    writer.put(text.as_bytes());
}

/// Writes a size as a zigzag varlong. `Writer::uvarint` takes only 32 bits, so the first byte is
/// written by hand. The rest then fits for sizes below 256 GiB.
fn write_varlong(writer: &mut Writer, size_bytes: u64) {
    const CONTINUATION_BIT: u8 = 0x80;

    // The zigzag encoding doubles a positive number, so the 7 bits of the first byte hold the
    // lowest 6 bits of the size.
    let first_group = (size_bytes << 1) as u8 & !CONTINUATION_BIT;
    let rest = (size_bytes >> 6) as u32;

    if rest == 0 {
        writer.put(&[first_group]);
    } else {
        writer.put(&[first_group | CONTINUATION_BIT]);
        writer.uvarint(rest);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Written by Apache Kafka 4.3.1 to partition 1 of 5.
    const RECORDS: [&str; 2] = [
        "01000007676f6c64656ea86b3880dc2b40d090c5b0b0f6c2a23700000000003da10a270f7c4bbf8e90463b97\
         abba6b000000000000000000000000000000003b00000001000001a2a3e0c612000001a2a4860b9e03000000\
         0000000000000000000000000002000000000000001e00000035a9000001000101",
        "01010007676f6c64656ea86b3880dc2b40d090c5b0b0f6c2a23700000000003da10a270f7c4bbf8e90463b97\
         abba6b0000000001000001a2a4860c9c000100",
    ];

    #[test]
    fn records_are_kafkas_byte_for_byte() {
        for hex in RECORDS {
            let digits = (0..hex.len()).step_by(2);
            let bytes: Vec<u8> = digits
                .map(|at| u8::from_str_radix(&hex[at..at + 2], 16).unwrap())
                .collect();

            let record = MetadataRecord::decode(&bytes).unwrap().unwrap();
            assert_eq!(record.encode().unwrap(), bytes);
            assert_eq!(metadata_partition(record.partition().id(), 5), 1);
            assert!((0..bytes.len()).all(|len| MetadataRecord::decode(&bytes[..len]).is_err()));
        }
    }

    #[test]
    fn custom_metadata_names_the_objects() {
        let name = |prefix: &str, path: &str| ObjectName {
            prefix: prefix.into(),
            path: path.into(),
        };
        let written = name("old/", "t/0/x");

        assert_eq!(
            *written.custom_metadata(&[CustomField::RemoteSize], 3967),
            [1, 0, 2, 0xfe, 0x3d]
        );

        let all = [
            CustomField::RemoteSize,
            CustomField::ObjectPrefix,
            CustomField::ObjectKey,
        ];
        let mut read = name("new/", "other");
        read.apply(&written.custom_metadata(&all, 3 << 30)).unwrap();
        assert_eq!(read, written);
    }
}

//! Control batches: transaction markers, and the control records of the metadata log.
//!
//! The key of a control record is `i16 version, i16 type`. Values follow Kafka's schemas:
//! EndTxnMarker (fixed layout), LeaderChangeMessage, SnapshotHeaderRecord, SnapshotFooterRecord,
//! KRaftVersionRecord and VotersRecord (flexible). Each value starts with an `i16` version. In the
//! *flexible* encoding (KIP-482), lengths are varints and each structure ends with tagged fields.

#![deny(clippy::indexing_slicing)]

use bytes::Bytes;
use ottla_base::Uuid;

use super::builder::{BatchBuilder, BatchOptions};
use super::cursor::{Cursor, put_base128};
use super::{BatchError, BatchHeader};

// The types in the key of a control record, as in Kafka's `ControlRecordType`.
const ABORT: i16 = 0;
const COMMIT: i16 = 1;
const LEADER_CHANGE: i16 = 2;
const SNAPSHOT_HEADER: i16 = 3;
const SNAPSHOT_FOOTER: i16 = 4;
const KRAFT_VERSION: i16 = 5;
const KRAFT_VOTERS: i16 = 6;

/// An empty tagged field section.
const NO_TAGS: u8 = 0;

/// A control record by type. Readers must skip unknown types, so these are not an error: `Unknown`
/// keeps the type and drops the value.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ControlRecord {
    EndTxn {
        kind: EndTxn,
        coordinator_epoch: i32,
    },
    LeaderChange(LeaderChange),
    SnapshotHeader {
        last_contained_log_timestamp: i64,
    },
    SnapshotFooter,
    KRaftVersion(i16),
    KRaftVoters(Vec<Voter>),
    Unknown(i16),
}

/// Outcome of a transaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum EndTxn {
    Abort,
    Commit,
}

/// First record of each leader epoch of the metadata log. From version 1 on, it contains the
/// directory ids of the voters.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LeaderChange {
    pub version: i16,
    pub leader_id: i32,
    /// Node id and directory id of each voter. The directory id is nil in version 0.
    pub voters: Vec<(i32, Uuid)>,
    /// The voters that voted for this leader.
    pub granting_voters: Vec<(i32, Uuid)>,
}

/// A voter of the metadata quorum in the VotersRecord (`kraft.version` 1).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Voter {
    pub id: i32,
    pub directory_id: Uuid,
    pub endpoints: Vec<VoterEndpoint>,
    pub kraft_version_min: i16,
    pub kraft_version_max: i16,
}

/// Address of a voter's listener.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct VoterEndpoint {
    pub name: String,
    pub host: String,
    pub port: u16,
}

/// Builds the marker that ends a producer's transaction in a partition.
pub fn end_txn_marker(
    kind: EndTxn,
    producer_id: i64,
    producer_epoch: i16,
    coordinator_epoch: i32,
    timestamp: i64,
) -> Bytes {
    let options = BatchOptions {
        producer_id,
        producer_epoch,
        transactional: true,
        ..BatchOptions::default()
    };
    let marker = ControlRecord::EndTxn {
        kind,
        coordinator_epoch,
    };
    control_batch(options, timestamp, &[marker])
}

/// Builds a control batch. The value of `options.control` is ignored.
pub fn control_batch(options: BatchOptions, timestamp: i64, records: &[ControlRecord]) -> Bytes {
    let mut builder = BatchBuilder::new(BatchOptions {
        control: true,
        ..options
    });
    for record in records {
        let key = record.encode_key();
        let value = record.encode_value();
        builder.append(timestamp, Some(&key), Some(&value), &[]);
    }
    builder.build()
}

/// Returns the transaction outcome and the coordinator epoch if `batch` is a transaction marker.
pub fn end_txn_of(header: &BatchHeader, batch: &[u8]) -> Result<Option<(EndTxn, i32)>, BatchError> {
    if !header.is_control() || !header.has_producer_id() {
        return Ok(None);
    }

    let mut records = super::records(batch, batch.len())?;
    // Compaction can leave a control batch without its record.
    let Some(record) = records.next().transpose()? else {
        return Ok(None);
    };

    let key = record.key.as_deref().unwrap_or_default();
    let value = record.value.as_deref().unwrap_or_default();
    Ok(match ControlRecord::parse(key, value)? {
        ControlRecord::EndTxn {
            kind,
            coordinator_epoch,
        } => Some((kind, coordinator_epoch)),
        _ => None,
    })
}

impl ControlRecord {
    /// Parses the key and the value of a record in a control batch.
    pub fn parse(key: &[u8], value: &[u8]) -> Result<Self, BatchError> {
        let mut key = Cursor::new(key);
        let version = key.i16()?;
        let kind = key.i16()?;
        if version < 0 {
            return Err(BatchError::ControlRecord("a negative key version"));
        }

        let mut value = Cursor::new(value);
        Ok(match kind {
            ABORT => Self::parse_end_txn(EndTxn::Abort, &mut value)?,
            COMMIT => Self::parse_end_txn(EndTxn::Commit, &mut value)?,
            LEADER_CHANGE => Self::LeaderChange(LeaderChange::parse(&mut value)?),
            SNAPSHOT_HEADER => {
                let _version = value.i16()?;
                Self::SnapshotHeader {
                    last_contained_log_timestamp: value.i64()?,
                }
            }
            SNAPSHOT_FOOTER => Self::SnapshotFooter,
            KRAFT_VERSION => {
                let _version = value.i16()?;
                Self::KRaftVersion(value.i16()?)
            }
            KRAFT_VOTERS => {
                let _version = value.i16()?;
                Self::KRaftVoters(read_array(&mut value, Voter::parse)?)
            }
            other => Self::Unknown(other),
        })
    }

    fn parse_end_txn(kind: EndTxn, value: &mut Cursor<'_>) -> Result<Self, BatchError> {
        let _version = value.i16()?;
        Ok(Self::EndTxn {
            kind,
            coordinator_epoch: value.i32()?,
        })
    }

    fn encode_key(&self) -> [u8; 4] {
        let kind = match self {
            Self::EndTxn { kind, .. } => match kind {
                EndTxn::Abort => ABORT,
                EndTxn::Commit => COMMIT,
            },
            Self::LeaderChange(_) => LEADER_CHANGE,
            Self::SnapshotHeader { .. } => SNAPSHOT_HEADER,
            Self::SnapshotFooter => SNAPSHOT_FOOTER,
            Self::KRaftVersion(_) => KRAFT_VERSION,
            Self::KRaftVoters(_) => KRAFT_VOTERS,
            Self::Unknown(kind) => *kind,
        };

        // The version of the key is always 0.
        let [high, low] = kind.to_be_bytes();
        [0, 0, high, low]
    }

    fn encode_value(&self) -> Vec<u8> {
        let version = match self {
            Self::LeaderChange(change) => change.version,
            _ => 0,
        };
        let mut out = version.to_be_bytes().to_vec();

        match self {
            // The value of a transaction marker is not a flexible message, so it has no tagged
            // fields.
            Self::EndTxn {
                coordinator_epoch, ..
            } => {
                out.extend_from_slice(&coordinator_epoch.to_be_bytes());
                return out;
            }
            Self::LeaderChange(change) => change.put(&mut out),
            Self::SnapshotHeader {
                last_contained_log_timestamp,
            } => {
                out.extend_from_slice(&last_contained_log_timestamp.to_be_bytes());
            }
            Self::KRaftVersion(version) => out.extend_from_slice(&version.to_be_bytes()),
            Self::KRaftVoters(voters) => put_array(&mut out, voters, Voter::put),
            Self::SnapshotFooter | Self::Unknown(_) => {}
        }

        out.push(NO_TAGS);
        out
    }
}

impl LeaderChange {
    fn parse(value: &mut Cursor<'_>) -> Result<Self, BatchError> {
        let version = value.i16()?;
        let leader_id = value.i32()?;

        let parse_voter = |value: &mut Cursor<'_>| {
            let id = value.i32()?;
            let directory_id = if version >= 1 {
                read_uuid(value)?
            } else {
                Uuid::nil()
            };
            skip_tags(value)?;
            Ok((id, directory_id))
        };

        Ok(Self {
            version,
            leader_id,
            voters: read_array(value, parse_voter)?,
            granting_voters: read_array(value, parse_voter)?,
        })
    }

    fn put(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(&self.leader_id.to_be_bytes());

        for voters in [&self.voters, &self.granting_voters] {
            put_array(out, voters, |(id, directory_id), out| {
                out.extend_from_slice(&id.to_be_bytes());
                if self.version >= 1 {
                    out.extend_from_slice(directory_id.as_bytes());
                }
                out.push(NO_TAGS);
            });
        }
    }
}

impl Voter {
    fn parse(value: &mut Cursor<'_>) -> Result<Self, BatchError> {
        let id = value.i32()?;
        let directory_id = read_uuid(value)?;
        let endpoints = read_array(value, VoterEndpoint::parse)?;

        // The supported `kraft.version` range is a nested structure with its own tagged fields.
        let kraft_version_min = value.i16()?;
        let kraft_version_max = value.i16()?;
        skip_tags(value)?;

        // The tagged fields of the voter itself.
        skip_tags(value)?;
        Ok(Self {
            id,
            directory_id,
            endpoints,
            kraft_version_min,
            kraft_version_max,
        })
    }

    fn put(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(&self.id.to_be_bytes());
        out.extend_from_slice(self.directory_id.as_bytes());
        put_array(out, &self.endpoints, VoterEndpoint::put);

        out.extend_from_slice(&self.kraft_version_min.to_be_bytes());
        out.extend_from_slice(&self.kraft_version_max.to_be_bytes());
        // Empty tagged field sections, one for the supported `kraft.version` range and one for the
        // voter.
        out.extend_from_slice(&[NO_TAGS, NO_TAGS]);
    }
}

impl VoterEndpoint {
    fn parse(value: &mut Cursor<'_>) -> Result<Self, BatchError> {
        let name = read_string(value)?;
        let host = read_string(value)?;
        let port = u16::from_be_bytes(value.array()?);
        skip_tags(value)?;
        Ok(Self { name, host, port })
    }

    fn put(&self, out: &mut Vec<u8>) {
        put_string(out, &self.name);
        put_string(out, &self.host);
        out.extend_from_slice(&self.port.to_be_bytes());
        out.push(NO_TAGS);
    }
}

// Flexible messages encode the length of an array or a string as an unsigned varint of the length
// plus one. 0 means null, which no control record allows.

fn put_string(out: &mut Vec<u8>, text: &str) {
    put_base128(out, text.len() as u64 + 1);
    out.extend_from_slice(text.as_bytes());
}

fn put_array<T>(out: &mut Vec<u8>, items: &[T], put: impl Fn(&T, &mut Vec<u8>)) {
    put_base128(out, items.len() as u64 + 1);
    for item in items {
        put(item, out);
    }
}

fn read_array<T>(
    value: &mut Cursor<'_>,
    parse_item: impl Fn(&mut Cursor<'_>) -> Result<T, BatchError>,
) -> Result<Vec<T>, BatchError> {
    let count = value
        .uvarint()?
        .checked_sub(1)
        .ok_or(BatchError::BadCount)?;
    // Each element has at least one byte, so the count cannot cause a large allocation.
    if count > value.rest().len() {
        return Err(BatchError::BadCount);
    }

    (0..count).map(|_| parse_item(value)).collect()
}

fn read_uuid(value: &mut Cursor<'_>) -> Result<Uuid, BatchError> {
    value.array().map(Uuid::from_bytes)
}

fn read_string(value: &mut Cursor<'_>) -> Result<String, BatchError> {
    let len = value
        .uvarint()?
        .checked_sub(1)
        .ok_or(BatchError::NegativeLength)?;
    let bytes = value.take(len)?.to_vec();
    String::from_utf8(bytes).map_err(|_| BatchError::ControlRecord("invalid UTF-8"))
}

fn skip_tags(value: &mut Cursor<'_>) -> Result<(), BatchError> {
    for _ in 0..value.uvarint()? {
        let _tag = value.uvarint()?;
        let len = value.uvarint()?;
        value.take(len)?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::super::{crc_is_valid, records};
    use super::*;
    use proptest::prelude::*;

    fn samples() -> Vec<ControlRecord> {
        let directory = Uuid::from_u128(77);
        let change = |version, directory| LeaderChange {
            version,
            leader_id: 1,
            voters: vec![(1, directory)],
            granting_voters: vec![(1, directory)],
        };
        vec![
            ControlRecord::EndTxn {
                kind: EndTxn::Commit,
                coordinator_epoch: 4,
            },
            ControlRecord::LeaderChange(change(0, Uuid::nil())),
            ControlRecord::LeaderChange(change(1, directory)),
            ControlRecord::SnapshotHeader {
                last_contained_log_timestamp: 99,
            },
            ControlRecord::SnapshotFooter,
            ControlRecord::KRaftVersion(1),
            ControlRecord::KRaftVoters(vec![Voter {
                id: 1,
                directory_id: directory,
                endpoints: vec![VoterEndpoint {
                    name: "CONTROLLER".into(),
                    host: "localhost".into(),
                    port: 9093,
                }],
                kraft_version_min: 0,
                kraft_version_max: 1,
            }]),
        ]
    }

    #[test]
    fn control_records_go_both_ways() {
        let batch = control_batch(BatchOptions::default(), 5, &samples());

        assert!(crc_is_valid(&batch));
        assert!(BatchHeader::parse(&batch).unwrap().is_control());

        let read: Vec<ControlRecord> = records(&batch, 1 << 20)
            .unwrap()
            .map(Result::unwrap)
            .map(|r| ControlRecord::parse(&r.key.unwrap(), &r.value.unwrap()).unwrap())
            .collect();
        assert_eq!(read, samples());
    }

    #[test]
    fn values_are_kafkas_bytes() {
        let value = |i: usize| samples()[i].encode_value();
        assert_eq!(
            value(1),
            [0, 0, 0, 0, 0, 1, 2, 0, 0, 0, 1, 0, 2, 0, 0, 0, 1, 0, 0]
        );
        assert_eq!(value(3), [0, 0, 0, 0, 0, 0, 0, 0, 0, 99, 0]);
        assert_eq!(value(4), [0, 0, 0]);
        assert_eq!(value(5), [0, 0, 0, 1, 0]);
        assert_eq!(samples()[1].encode_key(), [0, 0, 0, 2]);
    }

    proptest! {
        #[test]
        fn arbitrary_bytes_never_panic(
            kind in 0u8..9,
            value in proptest::collection::vec(any::<u8>(), 0..80),
        ) {
            let _ = ControlRecord::parse(&[0, 0, 0, kind], &value);
        }
    }
}

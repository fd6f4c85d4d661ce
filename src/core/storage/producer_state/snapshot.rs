//! `.snapshot`: producer state of a partition at the offset in the file name.
//!
//! ```text
//! i16 version 1 | u32 crc32c of the rest | i32 count
//! then for each producer:
//!   i64 producer id | i16 epoch | i32 last sequence | i64 last offset | i32 offset delta
//!   | i64 timestamp | i32 coordinator epoch (-1) | i64 first offset of the open transaction (-1)
//! ```
//! Only the last batch of each producer is stored; last offset −1 means none.

#![deny(clippy::indexing_slicing)]

use super::entry::{BatchMark, ProducerEntry};
use crate::batch::header::{NO_LEADER_EPOCH, NO_SEQUENCE};

const VERSION: i16 = 1;
/// Start of the range covered by the checksum: after the version and the checksum itself.
const CRC_FROM: usize = 6;
/// Size of the fields of one producer.
const ENTRY_BYTES: usize = 46;
/// An absent offset or timestamp.
const NONE: i64 = -1;

/// The last batch that is stored for a producer without one.
const NO_BATCH: BatchMark = BatchMark {
    last_sequence: NO_SEQUENCE,
    last_offset: NONE,
    offset_delta: 0,
    timestamp_ms: NONE,
};

/// Reason why a snapshot is invalid. The snapshot is deleted, and an older one is used.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SnapshotError {
    #[error("unsupported producer snapshot version {0}")]
    UnknownVersion(i16),
    #[error("producer snapshot checksum mismatch")]
    BadCrc,
    #[error("producer snapshot size mismatch")]
    BadSize,
}

/// Encodes a snapshot of the producers.
pub(super) fn encode(entries: &[&ProducerEntry]) -> Vec<u8> {
    let count = i32::try_from(entries.len()).unwrap_or(i32::MAX);
    let mut body = Vec::with_capacity(4 + entries.len() * ENTRY_BYTES);
    body.extend(count.to_be_bytes());

    for entry in entries {
        let last = entry.last_batch().unwrap_or(&NO_BATCH);
        body.extend(entry.producer_id.to_be_bytes());
        body.extend(entry.epoch.to_be_bytes());
        body.extend(last.last_sequence.to_be_bytes());
        body.extend(last.last_offset.to_be_bytes());
        body.extend(last.offset_delta.to_be_bytes());
        body.extend(entry.last_timestamp_ms.to_be_bytes());
        body.extend(entry.coordinator_epoch.to_be_bytes());
        body.extend(entry.txn_first_offset.unwrap_or(NONE).to_be_bytes());
    }

    let mut out = Vec::with_capacity(CRC_FROM + body.len());
    out.extend(VERSION.to_be_bytes());
    out.extend(crc_fast::crc32_iscsi(&body).to_be_bytes());
    out.extend(body);
    out
}

/// Decodes the producers of a snapshot.
pub fn decode(bytes: &[u8]) -> Result<Vec<ProducerEntry>, SnapshotError> {
    let mut fields = Fields { rest: bytes };

    let version = i16::from_be_bytes(fields.take()?);
    if version != VERSION {
        return Err(SnapshotError::UnknownVersion(version));
    }

    let crc = u32::from_be_bytes(fields.take()?);
    if crc_fast::crc32_iscsi(fields.rest) != crc {
        return Err(SnapshotError::BadCrc);
    }

    let count = i32::from_be_bytes(fields.take()?);
    let expected_bytes = usize::try_from(count)
        .ok()
        .and_then(|count| count.checked_mul(ENTRY_BYTES));
    if expected_bytes != Some(fields.rest.len()) {
        return Err(SnapshotError::BadSize);
    }

    (0..count).map(|_| decode_entry(&mut fields)).collect()
}

/// Returns a snapshot that has only the producers with an open transaction, and only the state that
/// its abort needs.
///
/// Used for remote segments that were restored, possibly from another cluster. This cluster may
/// assign the same producer ids again, and the old sequences and epochs would then make it drop or
/// reject the batches of new producers.
pub fn only_open_transactions(snapshot: &[u8]) -> Result<Vec<u8>, SnapshotError> {
    let mut open = Vec::new();
    for old in decode(snapshot)? {
        if old.txn_first_offset.is_some() {
            let mut entry = ProducerEntry::new(old.producer_id);
            // The lowest epoch fences no new producer with this id.
            entry.epoch = 0;
            entry.txn_first_offset = old.txn_first_offset;
            open.push(entry);
        }
    }

    let entries: Vec<&ProducerEntry> = open.iter().collect();
    Ok(encode(&entries))
}

fn decode_entry(fields: &mut Fields<'_>) -> Result<ProducerEntry, SnapshotError> {
    let mut entry = ProducerEntry::new(i64::from_be_bytes(fields.take()?));
    entry.epoch = i16::from_be_bytes(fields.take()?);
    let last_sequence = i32::from_be_bytes(fields.take()?);
    let last_offset = i64::from_be_bytes(fields.take()?);
    let offset_delta = i32::from_be_bytes(fields.take()?);
    entry.last_timestamp_ms = i64::from_be_bytes(fields.take()?);
    entry.coordinator_epoch = i32::from_be_bytes(fields.take()?);
    let txn_first_offset = i64::from_be_bytes(fields.take()?);

    entry.txn_first_offset = (txn_first_offset >= 0).then_some(txn_first_offset);
    if last_offset >= 0 {
        let last = BatchMark {
            last_sequence,
            last_offset,
            offset_delta,
            timestamp_ms: entry.last_timestamp_ms,
        };
        entry.push(last, NO_LEADER_EPOCH);
    }
    Ok(entry)
}

/// Reads the fields of a snapshot in order.
struct Fields<'a> {
    rest: &'a [u8],
}

impl Fields<'_> {
    fn take<const N: usize>(&mut self) -> Result<[u8; N], SnapshotError> {
        let (field, rest) = self
            .rest
            .split_first_chunk::<N>()
            .ok_or(SnapshotError::BadSize)?;
        self.rest = rest;
        Ok(*field)
    }
}

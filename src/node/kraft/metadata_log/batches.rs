//! Batches of the metadata log: records with cluster metadata, and control records about the log
//! itself.
//!
//! A data batch is an ordinary uncompressed batch whose records have no key and the same timestamp
//! (Kafka rejects a timestamp delta); the value is the framed record. Log segments and snapshots
//! use the same batches.

use bytes::Bytes;
use ottla_metadata::{MetadataVersion, Record, RecordError};
use ottla_storage::batch::control::ControlRecord;
use ottla_storage::batch::{BatchBuilder, BatchError, BatchHeader, BatchOptions, records};
use thiserror::Error;

/// Largest batch that Kafka's raft layer accepts.
pub const BATCH_BYTES_MAX: usize = 8 << 20;

/// Reason why a batch of the metadata log is invalid.
#[derive(Debug, Error)]
pub enum MetadataBatchError {
    #[error(transparent)]
    Batch(#[from] BatchError),
    #[error("the checksum of the batch at offset {0} does not match")]
    Checksum(i64),
    #[error("offset {offset}: {source}")]
    Record { offset: i64, source: RecordError },
    #[error("offset {0}: record has no value")]
    NoValue(i64),
}

/// Record at one offset of the metadata log.
#[derive(Clone, Debug, PartialEq)]
pub enum Entry {
    Record(Record),
    Control(ControlRecord),
}

/// Decodes the first batch of `bytes`. Returns its header and its records, or `None` if `bytes` is
/// empty.
pub fn decode_first(bytes: &[u8]) -> Result<Option<(BatchHeader, Vec<Entry>)>, MetadataBatchError> {
    if bytes.is_empty() {
        return Ok(None);
    }

    let header = BatchHeader::parse(bytes)?;
    let batch = bytes
        .get(..header.size_bytes())
        .ok_or(BatchError::Truncated)?;
    if !ottla_storage::batch::crc_is_valid(batch) {
        return Err(MetadataBatchError::Checksum(header.base_offset));
    }

    let mut entries = Vec::new();
    for record in records(batch, BATCH_BYTES_MAX)? {
        let record = record?;
        let offset = record.offset;
        let Some(value) = record.value.as_deref() else {
            return Err(MetadataBatchError::NoValue(offset));
        };

        let entry = if header.is_control() {
            let key = record.key.as_deref().unwrap_or_default();
            Entry::Control(ControlRecord::parse(key, value)?)
        } else {
            let decoded = Record::decode(value)
                .map_err(|source| MetadataBatchError::Record { offset, source })?;
            Entry::Record(decoded)
        };
        entries.push(entry);
    }
    Ok(Some((header, entries)))
}

/// Encodes all `records` as one batch, which is applied completely or not at all.
pub fn data_batch(
    records: &[Record],
    version: MetadataVersion,
    options: BatchOptions,
    now_ms: i64,
) -> Result<Bytes, RecordError> {
    let mut builder = BatchBuilder::new(options);
    for record in records {
        builder.append(now_ms, None, Some(&record.encode(version)?), &[]);
    }
    Ok(builder.build())
}

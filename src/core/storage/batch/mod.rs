//! Record batches (magic 2): the unit of Produce requests, of the log and of Fetch responses.
//!
//! In reading order:
//!
//! - [`header`] and [`record`]: the format.
//! - `records` and [`views`]: iteration over the records of a batch, owned or borrowed.
//! - [`builder`]: new batches, and batches that compaction rewrites.
//! - [`control`]: transaction markers and the control records of the metadata log.
//! - [`compression`]: the codecs.
//! - `validate`, with `scan` and [`work_budget`]: the checks before the leader appends.
//! - [`legacy`]: magic 0 and 1, which only old logs contain.

pub mod builder;
pub mod compression;
pub mod control;
mod cursor;
mod error;
pub mod header;
pub mod legacy;
mod plain_records;
pub mod record;
pub mod records;
mod scan;
pub mod validate;
pub mod views;
pub mod work_budget;

pub use builder::{BatchBuilder, BatchOptions, rewrite};
pub use compression::{Compression, CompressionType};
pub use header::{BatchError, BatchHeader, Codec, HEADER_BYTES, TimestampType, crc_is_valid};
pub use legacy::LegacyHeader;
pub(crate) use plain_records::PlainRecords;
pub use record::{Record, RecordHeader, RecordHeaders};
pub use records::{Records, find_record, records, records_of_front, records_shared};
pub use validate::{
    RecordError, ValidBatch, ValidationError, ValidationRules, only_batch, validate,
};
pub use views::{RecordView, visit_records};
pub use work_budget::{AtOnce, LongWork, WorkBudget};

/// Header of a batch of any magic, sufficient to iterate over a log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AnyBatch {
    /// A record batch of magic 2.
    Current(BatchHeader),
    /// A message of magic 0 or 1, which may contain a compressed message set.
    Legacy(LegacyHeader),
}

impl AnyBatch {
    /// Parses the header at the start of `bytes`. 61 bytes are always sufficient; the last message
    /// of an old log may be shorter. The checksum is not verified: see [`AnyBatch::crc_is_valid`].
    pub fn parse(bytes: &[u8]) -> Result<Self, BatchError> {
        match bytes.get(header::MAGIC_AT) {
            Some(0 | 1) => LegacyHeader::parse(bytes).map(Self::Legacy),
            _ => BatchHeader::parse(bytes).map(Self::Current),
        }
    }

    /// Verifies the checksum of the complete `batch`, which starts with this header.
    pub fn crc_is_valid(&self, batch: &[u8]) -> bool {
        match self {
            Self::Current(_) => crc_is_valid(batch),
            Self::Legacy(_) => legacy::crc_is_valid(batch),
        }
    }

    pub fn size_bytes(&self) -> usize {
        match self {
            Self::Current(header) => header.size_bytes(),
            Self::Legacy(header) => header.size_bytes(),
        }
    }

    /// Returns the first offset of the complete `batch`. For magic 0 and 1, this may decompress it.
    pub fn first_offset(&self, batch: &[u8]) -> i64 {
        match self {
            Self::Current(header) => header.base_offset,
            Self::Legacy(header) => header.first_offset(batch),
        }
    }

    pub fn last_offset(&self) -> i64 {
        match self {
            Self::Current(header) => header.last_offset(),
            Self::Legacy(header) => header.offset,
        }
    }

    pub fn next_offset(&self) -> i64 {
        self.last_offset().saturating_add(1)
    }

    pub fn max_timestamp(&self) -> i64 {
        match self {
            Self::Current(header) => header.max_timestamp,
            Self::Legacy(header) => header.timestamp,
        }
    }

    /// −1 for magic 0 and 1, which have no leader epoch.
    pub fn leader_epoch(&self) -> i32 {
        match self {
            Self::Current(header) => header.leader_epoch,
            Self::Legacy(_) => header::NO_LEADER_EPOCH,
        }
    }

    /// Returns whether a repair has written this batch in place of lost records. A batch that
    /// compaction has emptied keeps its timestamp and its producer.
    pub fn replaces_lost_records(&self) -> bool {
        let Self::Current(header) = self else {
            return false;
        };
        header.record_count == 0
            && header.max_timestamp == header::NO_TIMESTAMP
            && !header.has_producer_id()
    }

    /// Returns whether compaction has removed records from this batch. The headers of magic 0 and 1
    /// do not show that.
    pub fn is_compacted(&self) -> bool {
        let Self::Current(header) = self else {
            return false;
        };
        header.record_count <= header.last_offset_delta && !self.replaces_lost_records()
    }
}

#[cfg(test)]
mod tests;

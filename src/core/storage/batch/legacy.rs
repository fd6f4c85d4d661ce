//! Message sets of magic 0 and 1, written by Kafka before 0.11 and still present in old logs.
//!
//! ```text
//!  0 i64 offset
//!  8 i32 size          size of the message after this field
//! 12 u32 crc           CRC-32 of the bytes from 16 to the end of the message
//! 16 i8  magic
//! 17 i8  attributes
//! 18 i64 timestamp     magic 1 only
//!    i32 keyLength     -1 for null, followed by the key
//!    i32 valueLength   -1 for null, followed by the value
//! ```
//! A compressed message set is a message whose value contains the set and whose offset is that of
//! the last inner message. These formats are served and replicated unchanged, but not accepted from
//! producers.

#![deny(clippy::indexing_slicing)]

use bytes::Bytes;
use ottla_base::limits::DECOMPRESSED_BATCH_BYTES_MAX;

use super::compression;
use super::cursor::Cursor;
use super::header::{self, BatchHeader, LENGTH_PREFIX_BYTES, MAGIC_AT, NO_TIMESTAMP};
use super::record::RecordHeaders;
use super::{BatchError, Codec, Record, TimestampType};

/// Minimum values of the size field: checksum (4), magic (1), attributes (1) and two lengths (8),
/// plus the timestamp (8) in magic 1.
const SIZE_MIN_V0: i32 = 14;
const SIZE_MIN_V1: i32 = 22;

/// The bit of the attributes that means LogAppendTime in magic 1.
const TIMESTAMP_TYPE: i8 = 0x08;

/// Fields before the key of a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LegacyHeader {
    pub offset: i64,
    pub size: i32,
    pub crc: u32,
    pub magic: i8,
    pub attributes: i8,
    /// Timestamp, or −1 for magic 0, which has none.
    pub timestamp: i64,
}

impl LegacyHeader {
    pub fn parse(bytes: &[u8]) -> Result<Self, BatchError> {
        Self::read(&mut Cursor::new(bytes))
    }

    fn read(cursor: &mut Cursor<'_>) -> Result<Self, BatchError> {
        let offset = cursor.i64()?;
        let size = cursor.i32()?;
        let crc = cursor.u32()?;
        let magic = cursor.i8()?;
        let attributes = cursor.i8()?;

        let (timestamp, size_min) = match magic {
            0 => (NO_TIMESTAMP, SIZE_MIN_V0),
            1 => (cursor.i64()?, SIZE_MIN_V1),
            other => return Err(BatchError::UnsupportedMagic(other)),
        };
        if size < size_min {
            return Err(BatchError::BadLength(size));
        }

        Ok(Self {
            offset,
            size,
            crc,
            magic,
            attributes,
            timestamp,
        })
    }

    pub fn size_bytes(&self) -> usize {
        usize::try_from(self.size).unwrap_or(0) + LENGTH_PREFIX_BYTES
    }

    pub fn codec(&self) -> Result<Codec, BatchError> {
        match Codec::from_attributes(i16::from(self.attributes))? {
            // Zstandard requires magic 2 (KIP-110).
            Codec::Zstd => Err(BatchError::UnknownCodec(Codec::Zstd.bits())),
            codec => Ok(codec),
        }
    }

    pub fn timestamp_type(&self) -> TimestampType {
        if self.magic == 1 && self.attributes & TIMESTAMP_TYPE != 0 {
            TimestampType::LogAppendTime
        } else {
            TimestampType::CreateTime
        }
    }

    /// Returns the offset of the first record of the complete `message`. This decompresses a
    /// compressed message set. If its inner offsets are unreadable or inconsistent, the result is
    /// the offset of the set itself.
    pub fn first_offset(&self, message: &[u8]) -> i64 {
        let records = records(self, message, DECOMPRESSED_BATCH_BYTES_MAX).unwrap_or_default();
        match (records.first(), records.last()) {
            // The last inner offset must equal that of the set. `min` keeps the result at or below
            // it even if the inner offsets are out of order.
            (Some(first), Some(last)) if last.offset == self.offset => {
                first.offset.min(self.offset)
            }
            _ => self.offset,
        }
    }

    /// Describes the message as a batch without a producer and a leader epoch, which starts at the
    /// offset of the message. The result is only for the bookkeeping of the log, and must not be
    /// encoded.
    pub(crate) fn as_batch_header(&self) -> BatchHeader {
        BatchHeader {
            base_offset: self.offset,
            length: self.size,
            leader_epoch: header::NO_LEADER_EPOCH,
            magic: self.magic,
            crc: self.crc,
            attributes: header::attributes(Codec::None, self.timestamp_type(), false, false),
            last_offset_delta: 0,
            base_timestamp: self.timestamp,
            max_timestamp: self.timestamp,
            producer_id: header::NO_PRODUCER_ID,
            producer_epoch: header::NO_PRODUCER_EPOCH,
            base_sequence: header::NO_SEQUENCE,
            record_count: 0,
        }
    }
}

/// Verifies the checksum of a complete message.
pub fn crc_is_valid(message: &[u8]) -> bool {
    match (LegacyHeader::parse(message), message.get(MAGIC_AT..)) {
        (Ok(header), Some(covered)) => {
            let mut crc = flate2::Crc::new();
            crc.update(covered);
            message.len() == header.size_bytes() && crc.sum() == header.crc
        }
        _ => false,
    }
}

/// Returns the message as a record or, if it is compressed, its inner records.
pub(super) fn records(
    header: &LegacyHeader,
    message: &[u8],
    bytes_max: usize,
) -> Result<Vec<Record>, BatchError> {
    let whole = message
        .get(..header.size_bytes())
        .ok_or(BatchError::Truncated)?;
    let (_, outer) = read_message(&Bytes::copy_from_slice(whole))?;
    let codec = header.codec()?;
    if codec == Codec::None {
        return Ok(vec![outer]);
    }

    // A compressed message must have a value. −1 is the length that encodes null.
    let compressed = outer.value.ok_or(BatchError::BadLength(-1))?;
    // With magic 0, Kafka computed the checksum of the LZ4 frame descriptor over the wrong bytes
    // (KIP-57). A standard decoder rejects the frame until that is corrected.
    let set = if codec == Codec::Lz4 && header.magic == 0 {
        let repaired = compression::repair_lz4_descriptor(&compressed);
        compression::decompress(codec, &repaired, bytes_max)?
    } else {
        compression::decompress(codec, &compressed, bytes_max)?
    };

    let inner = read_inner_messages(Bytes::from(set), header.magic)?;
    resolve_inner_offsets(header, inner)
}

/// Returns the messages of a decompressed set, with their offsets as stored. A partial message at
/// the end is ignored.
fn read_inner_messages(mut set: Bytes, outer_magic: i8) -> Result<Vec<Record>, BatchError> {
    let mut records = Vec::new();
    while let Some(message) = split_message(&mut set)? {
        let (header, record) = read_message(&message)?;
        // Like Kafka, reject nested compression, and inner messages of another magic than the set.
        if header.codec()? != Codec::None || header.magic != outer_magic {
            return Err(BatchError::UnsupportedMagic(header.magic));
        }
        records.push(record);
    }
    Ok(records)
}

/// Gives the inner records their absolute offsets, and their timestamp if the set uses
/// LogAppendTime. Inner offsets of magic 1 are relative, and the outer offset is that of the last
/// message.
fn resolve_inner_offsets(
    header: &LegacyHeader,
    mut inner: Vec<Record>,
) -> Result<Vec<Record>, BatchError> {
    let last_inner_offset = inner.last().ok_or(BatchError::BadCount)?.offset;
    // Magic 0 stores absolute inner offsets and has no timestamps.
    if header.magic != 1 {
        return Ok(inner);
    }

    // Some versions of librdkafka wrote compressed message sets with outer offset 0. Their inner
    // offsets are used unchanged.
    let base_offset = if header.offset == 0 {
        0
    } else {
        header.offset.wrapping_sub(last_inner_offset)
    };
    // The outer offset is below the last relative offset, so the offsets are inconsistent.
    if base_offset < 0 {
        return Err(BatchError::BadCount);
    }

    for record in &mut inner {
        record.offset = record.offset.wrapping_add(base_offset);
        if header.timestamp_type() == TimestampType::LogAppendTime {
            record.timestamp = header.timestamp;
        }
    }
    Ok(inner)
}

/// Removes the first message from `set` and returns it. Returns `None` if no complete message is
/// left.
fn split_message(set: &mut Bytes) -> Result<Option<Bytes>, BatchError> {
    if set.len() < LENGTH_PREFIX_BYTES {
        return Ok(None);
    }

    let mut cursor = Cursor::new(set);
    let _offset = cursor.i64()?;
    let size = cursor.i32()?;
    let size = usize::try_from(size).map_err(|_| BatchError::BadLength(size))?;

    let message_bytes = size + LENGTH_PREFIX_BYTES;
    if message_bytes > set.len() {
        return Ok(None);
    }
    Ok(Some(set.split_to(message_bytes)))
}

fn read_message(message: &Bytes) -> Result<(LegacyHeader, Record), BatchError> {
    let mut cursor = Cursor::new(message);
    let header = LegacyHeader::read(&mut cursor)?;
    let key = read_nullable(message, &mut cursor)?;
    let value = read_nullable(message, &mut cursor)?;

    let record = Record {
        offset: header.offset,
        timestamp: header.timestamp,
        key,
        value,
        headers: RecordHeaders::default(),
    };
    Ok((header, record))
}

/// Reads a key or a value, which shares the memory of `message`. Any negative length means null.
fn read_nullable(message: &Bytes, cursor: &mut Cursor<'_>) -> Result<Option<Bytes>, BatchError> {
    match usize::try_from(cursor.i32()?) {
        Ok(len) => Ok(Some(message.slice_ref(cursor.take(len)?))),
        Err(_) => Ok(None),
    }
}

#[cfg(test)]
mod tests {
    use super::super::{AnyBatch, records as all_records};
    use super::*;
    use proptest::prelude::*;

    fn message(magic: u8, attributes: u8, offset: i64, value: &[u8]) -> Vec<u8> {
        crate::tests::message(magic, attributes, offset, None, Some(value))
    }

    fn offsets_and_times(bytes: &[u8]) -> Vec<(i64, i64)> {
        all_records(bytes, 1 << 20)
            .unwrap()
            .map(Result::unwrap)
            .map(|record| (record.offset, record.timestamp))
            .collect()
    }

    #[test]
    fn a_plain_message_is_its_own_record() {
        let bytes = message(0, 0, 7, b"v");
        assert!(crc_is_valid(&bytes));
        assert_eq!(AnyBatch::parse(&bytes).unwrap().next_offset(), 8);
        assert_eq!(offsets_and_times(&bytes), [(7, -1)]);
        assert_eq!(offsets_and_times(&message(1, 0, 7, b"v")), [(7, 1007)]);
    }

    #[test]
    fn a_compressed_set_of_magic_1_has_relative_offsets() {
        let set = [message(1, 0, 0, b"a"), message(1, 0, 1, b"b")].concat();
        for (codec, bits) in [(Codec::Gzip, 1), (Codec::Snappy, 2), (Codec::Lz4, 3)] {
            let packed =
                compression::compress(compression::Compression::of(codec), &mut set.as_slice())
                    .unwrap();
            assert_eq!(
                offsets_and_times(&message(1, bits, 41, &packed)),
                [(40, 1000), (41, 1001)]
            );

            // If the outer message uses LogAppendTime, its timestamp applies to all inner messages.
            assert_eq!(
                offsets_and_times(&message(1, bits | 8, 41, &packed)),
                [(40, 1041), (41, 1041)]
            );
        }
    }

    #[test]
    fn lz4_of_magic_0_may_have_its_wrong_checksum() {
        let set = message(0, 0, 5, b"a");
        let mut packed = compression::compress(
            compression::Compression::of(Codec::Lz4),
            &mut set.as_slice(),
        )
        .unwrap();

        packed[6] ^= 0x55;
        assert_eq!(offsets_and_times(&message(0, 3, 5, &packed)), [(5, -1)]);
    }

    proptest! {
        #[test]
        fn arbitrary_bytes_never_panic(
            mut bytes in proptest::collection::vec(any::<u8>(), 26..200),
            magic in 0u8..2,
        ) {
            bytes[MAGIC_AT] = magic;
            if let Ok(records) = all_records(&bytes, 1 << 20) {
                records.for_each(drop);
            }
        }

        #[test]
        fn every_truncation_is_an_error(cut in 1usize..34, magic in 0u8..2) {
            let whole = message(magic, 0, 3, b"value");
            let cut = &whole[..whole.len() - cut.min(whole.len())];
            prop_assert!(all_records(cut, 1 << 20).is_err());
            prop_assert!(!crc_is_valid(cut));
        }
    }
}

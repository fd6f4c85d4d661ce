//! Header of a record batch of magic 2, 61 bytes:
//!
//! ```text
//!  0 i64 baseOffset
//!  8 i32 length                 size of the batch after this field
//! 12 i32 partitionLeaderEpoch
//! 16 i8  magic                  2
//! 17 u32 crc                    CRC-32C of the bytes from 21 to the end of the batch
//! 21 i16 attributes
//! 23 i32 lastOffsetDelta
//! 27 i64 baseTimestamp
//! 35 i64 maxTimestamp
//! 43 i64 producerId
//! 51 i16 producerEpoch
//! 53 i32 baseSequence
//! 57 i32 recordCount
//! 61 records
//! ```
//! The checksum does not cover base offset, length and leader epoch, so the leader can assign
//! offsets without recomputing it.

#![deny(clippy::indexing_slicing)]

use crc_fast::{CrcAlgorithm, Digest};

use super::cursor::Cursor;
pub use super::error::BatchError;

/// Header size of a batch of magic 2.
pub const HEADER_BYTES: usize = 61;
/// Size of the offset and length fields, which the batch length does not include. It is the same in
/// all formats.
pub const LENGTH_PREFIX_BYTES: usize = 12;
/// Start of the range covered by the checksum.
pub const CRC_FROM: usize = 21;
/// Position of the magic byte, the same in all formats.
pub const MAGIC_AT: usize = 16;
/// Magic of the current format.
pub(crate) const MAGIC: i8 = 2;

/// Header values that mean "none", for example in batches without a producer id.
pub const NO_PRODUCER_ID: i64 = -1;
pub const NO_PRODUCER_EPOCH: i16 = -1;
pub const NO_SEQUENCE: i32 = -1;
pub const NO_LEADER_EPOCH: i32 = -1;
pub const NO_TIMESTAMP: i64 = -1;

// The bits of the attributes.
const CODEC_MASK: i16 = 0x07;
const TIMESTAMP_TYPE: i16 = 0x08;
const TRANSACTIONAL: i16 = 0x10;
const CONTROL: i16 = 0x20;
const DELETE_HORIZON: i16 = 0x40;

/// Compression codec: the low three bits of the attributes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub enum Codec {
    #[default]
    None,
    Gzip,
    Snappy,
    Lz4,
    Zstd,
}

impl Codec {
    pub fn from_attributes(attributes: i16) -> Result<Self, BatchError> {
        match attributes & CODEC_MASK {
            0 => Ok(Self::None),
            1 => Ok(Self::Gzip),
            2 => Ok(Self::Snappy),
            3 => Ok(Self::Lz4),
            4 => Ok(Self::Zstd),
            other => Err(BatchError::UnknownCodec(other)),
        }
    }

    pub const fn bits(self) -> i16 {
        match self {
            Self::None => 0,
            Self::Gzip => 1,
            Self::Snappy => 2,
            Self::Lz4 => 3,
            Self::Zstd => 4,
        }
    }

    /// Name of the codec in `compression.type`.
    pub const fn name(self) -> &'static str {
        match self {
            Self::None => "uncompressed",
            Self::Gzip => "gzip",
            Self::Snappy => "snappy",
            Self::Lz4 => "lz4",
            Self::Zstd => "zstd",
        }
    }
}

/// Source of the timestamps: producer or broker.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub enum TimestampType {
    #[default]
    CreateTime,
    LogAppendTime,
}

/// Fields of a batch header.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BatchHeader {
    pub base_offset: i64,
    pub length: i32,
    pub leader_epoch: i32,
    pub magic: i8,
    pub crc: u32,
    pub attributes: i16,
    pub last_offset_delta: i32,
    pub base_timestamp: i64,
    pub max_timestamp: i64,
    pub producer_id: i64,
    pub producer_epoch: i16,
    pub base_sequence: i32,
    pub record_count: i32,
}

impl BatchHeader {
    /// Parses the header at the start of `bytes`; the records may be missing. Only magic 2 is
    /// accepted; see [`super::legacy`] for older formats. The checksum is not verified: see
    /// [`crc_is_valid`].
    pub fn parse(bytes: &[u8]) -> Result<Self, BatchError> {
        // The magic is checked first, because a message of an older format can be shorter than this
        // header.
        if let Some(magic) = bytes.get(MAGIC_AT).map(|byte| *byte as i8)
            && magic != MAGIC
        {
            return Err(BatchError::UnsupportedMagic(magic));
        }

        let mut cursor = Cursor::new(bytes);
        let header = Self {
            base_offset: cursor.i64()?,
            length: cursor.i32()?,
            leader_epoch: cursor.i32()?,
            magic: cursor.i8()?,
            crc: cursor.u32()?,
            attributes: cursor.i16()?,
            last_offset_delta: cursor.i32()?,
            base_timestamp: cursor.i64()?,
            max_timestamp: cursor.i64()?,
            producer_id: cursor.i64()?,
            producer_epoch: cursor.i16()?,
            base_sequence: cursor.i32()?,
            record_count: cursor.i32()?,
        };

        // With a smaller length, iterating over a log would move backwards or never end.
        let includes_header = usize::try_from(header.length)
            .is_ok_and(|length| length + LENGTH_PREFIX_BYTES >= HEADER_BYTES);
        if !includes_header {
            return Err(BatchError::BadLength(header.length));
        }
        Ok(header)
    }

    /// Size of the complete batch.
    pub fn size_bytes(&self) -> usize {
        usize::try_from(self.length).unwrap_or(0) + LENGTH_PREFIX_BYTES
    }

    pub fn last_offset(&self) -> i64 {
        self.base_offset
            .saturating_add(i64::from(self.last_offset_delta))
    }

    pub fn next_offset(&self) -> i64 {
        self.last_offset().saturating_add(1)
    }

    /// Returns the offset of a record of this batch.
    pub(super) fn offset_of(&self, offset_delta: i32) -> i64 {
        self.base_offset.wrapping_add(i64::from(offset_delta))
    }

    /// Returns the timestamp of a record of this batch.
    pub(super) fn timestamp_of(&self, timestamp_delta: i64) -> i64 {
        match self.timestamp_type() {
            TimestampType::CreateTime => self.base_timestamp.wrapping_add(timestamp_delta),
            TimestampType::LogAppendTime => self.max_timestamp,
        }
    }

    /// Returns the records of the complete `batch`, which may be compressed.
    pub(super) fn body_of<'a>(&self, batch: &'a [u8]) -> Result<&'a [u8], BatchError> {
        batch
            .get(HEADER_BYTES..self.size_bytes())
            .ok_or(BatchError::Truncated)
    }

    /// Sequence of the last record. Sequences wrap from 2^31 − 1 to 0.
    pub fn last_sequence(&self) -> i32 {
        if self.base_sequence == NO_SEQUENCE {
            return NO_SEQUENCE;
        }

        let last = i64::from(self.base_sequence) + i64::from(self.last_offset_delta);
        // Keeping the low 31 bits performs the wrap.
        (last & i64::from(i32::MAX)) as i32
    }

    pub fn codec(&self) -> Result<Codec, BatchError> {
        Codec::from_attributes(self.attributes)
    }

    pub fn timestamp_type(&self) -> TimestampType {
        if self.attributes & TIMESTAMP_TYPE == 0 {
            TimestampType::CreateTime
        } else {
            TimestampType::LogAppendTime
        }
    }

    pub fn set_timestamp_type(&mut self, to: TimestampType) {
        match to {
            TimestampType::CreateTime => self.attributes &= !TIMESTAMP_TYPE,
            TimestampType::LogAppendTime => self.attributes |= TIMESTAMP_TYPE,
        }
    }

    pub fn is_transactional(&self) -> bool {
        self.attributes & TRANSACTIONAL != 0
    }

    pub fn is_control(&self) -> bool {
        self.attributes & CONTROL != 0
    }

    pub fn has_producer_id(&self) -> bool {
        self.producer_id > NO_PRODUCER_ID
    }

    /// Returns the time after which compaction may remove the tombstones or the transaction marker
    /// of the batch. The time is stored as the base timestamp, so the timestamps of the records are
    /// relative to it.
    pub fn delete_horizon_ms(&self) -> Option<i64> {
        (self.attributes & DELETE_HORIZON != 0).then_some(self.base_timestamp)
    }

    pub fn encode(&self) -> [u8; HEADER_BYTES] {
        let mut out = [0; HEADER_BYTES];
        let mut position = 0;
        let mut put = |field: &[u8]| {
            let end = position + field.len();
            // The range always exists: the fields add up to `HEADER_BYTES`, which a test checks.
            if let Some(target) = out.get_mut(position..end) {
                target.copy_from_slice(field);
            }
            position = end;
        };

        put(&self.base_offset.to_be_bytes());
        put(&self.length.to_be_bytes());
        put(&self.leader_epoch.to_be_bytes());
        put(&self.magic.to_be_bytes());
        put(&self.crc.to_be_bytes());
        put(&self.attributes.to_be_bytes());
        put(&self.last_offset_delta.to_be_bytes());
        put(&self.base_timestamp.to_be_bytes());
        put(&self.max_timestamp.to_be_bytes());
        put(&self.producer_id.to_be_bytes());
        put(&self.producer_epoch.to_be_bytes());
        put(&self.base_sequence.to_be_bytes());
        put(&self.record_count.to_be_bytes());
        out
    }

    /// Sets the batch length for a body of this size. Sizes above 2 GiB are stored as `i32::MAX`,
    /// and the log then rejects the batch as too large.
    pub(crate) fn set_body_bytes(&mut self, body_bytes: usize) {
        let length = (HEADER_BYTES - LENGTH_PREFIX_BYTES).saturating_add(body_bytes);
        self.length = i32::try_from(length).unwrap_or(i32::MAX);
    }

    /// Computes the checksum of this header and `body`.
    pub fn compute_crc(&self, body: &[u8]) -> u32 {
        let encoded = self.encode();
        let covered = encoded.get(CRC_FROM..).unwrap_or_default();

        let mut digest = Digest::new(CrcAlgorithm::Crc32Iscsi);
        digest.update(covered);
        digest.update(body);
        digest.finalize() as u32
    }
}

/// Attributes of a new batch.
pub(crate) fn attributes(
    codec: Codec,
    timestamps: TimestampType,
    transactional: bool,
    control: bool,
) -> i16 {
    let mut bits = codec.bits();
    if timestamps == TimestampType::LogAppendTime {
        bits |= TIMESTAMP_TYPE;
    }
    if transactional {
        bits |= TRANSACTIONAL;
    }
    if control {
        bits |= CONTROL;
    }
    bits
}

/// Sets the attribute flag that marks the base timestamp as a delete horizon.
pub(crate) fn with_delete_horizon(attributes: i16) -> i16 {
    attributes | DELETE_HORIZON
}

/// Verifies the checksum of a complete batch.
pub fn crc_is_valid(batch: &[u8]) -> bool {
    match (BatchHeader::parse(batch), batch.get(CRC_FROM..)) {
        (Ok(header), Some(covered)) => {
            batch.len() == header.size_bytes() && crc_fast::crc32_iscsi(covered) == header.crc
        }
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn encode_and_parse_are_inverse(
            mut bytes in proptest::array::uniform32(any::<u8>()),
            tail in proptest::array::uniform29(any::<u8>()),
        ) {
            bytes[8..12].copy_from_slice(&1000i32.to_be_bytes());
            bytes[MAGIC_AT] = 2;
            let all = [bytes.as_slice(), tail.as_slice()].concat();

            let header = BatchHeader::parse(&all).unwrap();
            prop_assert_eq!(header.encode().to_vec(), all);
        }

        #[test]
        fn arbitrary_bytes_never_panic(bytes in proptest::collection::vec(any::<u8>(), 0..100)) {
            let _ = BatchHeader::parse(&bytes);
            prop_assert!(!crc_is_valid(&bytes) || bytes.len() >= HEADER_BYTES);
        }
    }

    /// Adds a byte to the state of a CRC-32C, one bit at a time.
    fn update_bitwise_crc(state: u32, byte: u8) -> u32 {
        const REVERSED_POLYNOMIAL: u32 = 0x82f6_3b78;

        let mut state = state ^ u32::from(byte);
        for _ in 0..8 {
            let is_low_bit_set = state & 1 == 1;
            state >>= 1;
            if is_low_bit_set {
                state ^= REVERSED_POLYNOMIAL;
            }
        }
        state
    }

    /// Compares with a bitwise implementation for many lengths, because the optimized code has
    /// different branches for them.
    #[test]
    fn the_checksum_is_crc32c_whatever_the_length() {
        // Pseudorandom bytes from Knuth's multiplicative hash.
        let bytes: Vec<u8> = (0u32..20_000)
            .map(|i| (i.wrapping_mul(2_654_435_761) >> 24) as u8)
            .collect();

        let mut state = u32::MAX;
        for (len, byte) in bytes.iter().enumerate() {
            // Check all short lengths, and a sample of the long ones.
            if len < 2000 || len % 997 == 0 {
                assert_eq!(crc_fast::crc32_iscsi(&bytes[..len]), !state, "{len} bytes");
            }
            state = update_bitwise_crc(state, *byte);
        }

        // The standard check value of CRC-32C.
        assert_eq!(crc_fast::crc32_iscsi(b"123456789"), 0xe306_9283);
    }

    #[test]
    fn a_length_below_the_header_is_refused() {
        for length in [i32::MIN, -1, 0, 48] {
            let mut bytes = [0u8; HEADER_BYTES];
            bytes[8..12].copy_from_slice(&length.to_be_bytes());
            bytes[MAGIC_AT] = 2;
            assert_eq!(
                BatchHeader::parse(&bytes),
                Err(BatchError::BadLength(length))
            );
        }
    }

    #[test]
    fn sequences_wrap_to_zero() {
        let mut bytes = [0u8; HEADER_BYTES];
        bytes[8..12].copy_from_slice(&49i32.to_be_bytes());
        bytes[MAGIC_AT] = 2;
        let mut header = BatchHeader::parse(&bytes).unwrap();

        header.base_sequence = i32::MAX - 1;
        header.last_offset_delta = 2;
        assert_eq!(header.last_sequence(), 0);
        header.last_offset_delta = 1;
        assert_eq!(header.last_sequence(), i32::MAX);
    }
}

//! Bounds-checked reader for untrusted bytes, and the varint encoding of records.
//!
//! A varint has seven bits per byte, lowest first. The high bit of a byte is set if another one
//! follows. Signed values are zigzag-encoded first, so that small negative numbers are short too.

#![deny(clippy::indexing_slicing)]

use super::error::BatchError;

/// Maximum length of a zigzag varint for `i32` and `i64`. Like Kafka, the reader rejects longer
/// ones.
pub(super) const VARINT_BYTES_MAX: u32 = 5;
pub(super) const VARLONG_BYTES_MAX: u32 = 10;

/// Reads big-endian integers and varints from a slice. Reading beyond its end fails with
/// [`BatchError::Truncated`].
#[derive(Clone, Copy, Debug)]
pub(crate) struct Cursor<'a> {
    rest: &'a [u8],
}

impl<'a> Cursor<'a> {
    pub fn new(bytes: &'a [u8]) -> Self {
        Self { rest: bytes }
    }

    pub fn rest(&self) -> &'a [u8] {
        self.rest
    }

    pub fn is_empty(&self) -> bool {
        self.rest.is_empty()
    }

    #[inline]
    pub fn take(&mut self, len: usize) -> Result<&'a [u8], BatchError> {
        let (taken, rest) = self
            .rest
            .split_at_checked(len)
            .ok_or(BatchError::Truncated)?;
        self.rest = rest;
        Ok(taken)
    }

    #[inline]
    pub fn array<const N: usize>(&mut self) -> Result<[u8; N], BatchError> {
        let (taken, rest) = self
            .rest
            .split_first_chunk::<N>()
            .ok_or(BatchError::Truncated)?;
        self.rest = rest;
        Ok(*taken)
    }

    pub fn i8(&mut self) -> Result<i8, BatchError> {
        self.array().map(i8::from_be_bytes)
    }

    pub fn i16(&mut self) -> Result<i16, BatchError> {
        self.array().map(i16::from_be_bytes)
    }

    pub fn i32(&mut self) -> Result<i32, BatchError> {
        self.array().map(i32::from_be_bytes)
    }

    pub fn u32(&mut self) -> Result<u32, BatchError> {
        self.array().map(u32::from_be_bytes)
    }

    pub fn i64(&mut self) -> Result<i64, BatchError> {
        self.array().map(i64::from_be_bytes)
    }

    /// Reads a zigzag varint of at most five bytes.
    #[inline]
    pub fn varint(&mut self) -> Result<i32, BatchError> {
        let raw = self.base128(VARINT_BYTES_MAX)?;
        Ok(decode_zigzag_i32(raw as u32))
    }

    /// Reads a zigzag varint of at most ten bytes.
    #[inline]
    pub fn varlong(&mut self) -> Result<i64, BatchError> {
        let raw = self.base128(VARLONG_BYTES_MAX)?;
        Ok(decode_zigzag_i64(raw))
    }

    /// Reads an unsigned varint, as used in flexible messages.
    pub fn uvarint(&mut self) -> Result<usize, BatchError> {
        self.base128(VARINT_BYTES_MAX)
            .map(|raw| raw as u32 as usize)
    }

    /// Reads an unsigned varint of at most `bytes_max` bytes. As on the JVM, bits that exceed the
    /// integer type are dropped.
    #[inline]
    fn base128(&mut self, bytes_max: u32) -> Result<u64, BatchError> {
        // Most lengths and deltas have one byte.
        if let Some((byte, rest)) = self.rest.split_first()
            && byte & 0x80 == 0
        {
            self.rest = rest;
            return Ok(u64::from(*byte));
        }

        self.long_base128(bytes_max)
    }

    fn long_base128(&mut self, bytes_max: u32) -> Result<u64, BatchError> {
        let mut value = 0u64;
        for i in 0..bytes_max {
            let (byte, rest) = self.rest.split_first().ok_or(BatchError::Truncated)?;
            self.rest = rest;
            value |= u64::from(byte & 0x7f) << (7 * i);
            if byte & 0x80 == 0 {
                return Ok(value);
            }
        }
        Err(BatchError::OverlongVarint)
    }

    /// Reads a length and that many bytes. −1 means null; like Kafka, the reader accepts any
    /// negative length.
    #[inline]
    pub fn nullable_bytes(&mut self) -> Result<Option<&'a [u8]>, BatchError> {
        match usize::try_from(self.varint()?) {
            Ok(len) => self.take(len).map(Some),
            Err(_) => Ok(None),
        }
    }
}

/// Maps 0, 1, 2, 3, … to 0, −1, 1, −2, …
#[inline(always)]
pub(super) fn decode_zigzag_i32(raw: u32) -> i32 {
    (raw >> 1) as i32 ^ -((raw & 1) as i32)
}

/// Like [`decode_zigzag_i32`].
#[inline(always)]
pub(super) fn decode_zigzag_i64(raw: u64) -> i64 {
    (raw >> 1) as i64 ^ -((raw & 1) as i64)
}

/// Appends a zigzag varint.
pub(crate) fn put_varint(out: &mut Vec<u8>, value: i32) {
    let zigzag = (value << 1) ^ (value >> 31);
    put_base128(out, u64::from(zigzag as u32));
}

/// Appends a zigzag varlong.
pub(crate) fn put_varlong(out: &mut Vec<u8>, value: i64) {
    let zigzag = (value << 1) ^ (value >> 63);
    put_base128(out, zigzag as u64);
}

/// Appends an unsigned varint.
pub(crate) fn put_base128(out: &mut Vec<u8>, mut value: u64) {
    while value >= 0x80 {
        out.push(value as u8 | 0x80);
        value >>= 7;
    }
    out.push(value as u8);
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn varints_go_both_ways(small: i32, large: i64) {
            let mut out = Vec::new();
            put_varint(&mut out, small);
            put_varlong(&mut out, large);

            let mut cursor = Cursor::new(&out);
            prop_assert_eq!(cursor.varint(), Ok(small));
            prop_assert_eq!(cursor.varlong(), Ok(large));
            prop_assert!(cursor.is_empty());
        }
    }

    #[test]
    fn a_varint_of_six_bytes_is_refused() {
        let six = [0x80, 0x80, 0x80, 0x80, 0x80, 0x00];
        assert_eq!(Cursor::new(&six).varint(), Err(BatchError::OverlongVarint));
        assert_eq!(Cursor::new(&six).varlong(), Ok(0));
    }
}

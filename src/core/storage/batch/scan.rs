//! Validates the records of a batch without storing them. It reads from a stream, so that
//! compressed batches are never decompressed into memory as a whole. Records that are complete and
//! valid in the buffer of the stream, which is the common case, take a fast path; all others are
//! read byte by byte.

#![deny(clippy::indexing_slicing)]

use std::io::BufRead;

use super::BatchError;
use super::compression::stream_error;

/// Fields of a record relative to its batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ScannedRecord {
    pub timestamp_delta: i64,
    pub offset_delta: i32,
    pub has_key: bool,
}

/// Reads records from a stream and checks their sizes. `IS_LIMITED` is a constant so that the limit
/// on the record size adds nothing to the fast path of uncompressed batches.
pub(crate) struct Scanner<R, const IS_LIMITED: bool> {
    stream: R,
    /// Maximum size of a record without its length field.
    body_bytes_max: usize,
    /// Number of bytes read.
    read: usize,
    /// Number of bytes after which the scanner pauses, so that the caller can continue on another
    /// thread.
    pause_at: usize,
    /// Size of the current record, if the scanner has read its length field but not its body.
    announced: Option<usize>,
    /// Remaining bytes of the current record. A field that extends beyond them makes the record
    /// invalid.
    left: usize,
}

impl<R: BufRead> Scanner<R, false> {
    /// Creates a scanner that never pauses and accepts records of any size.
    pub fn unlimited(stream: R) -> Self {
        Self::new(stream, usize::MAX, usize::MAX)
    }
}

impl<R: BufRead> Scanner<R, true> {
    /// Creates a scanner that pauses before a record that would exceed `pause_at` bytes. It rejects
    /// a record larger than `body_bytes_max` without reading it.
    pub fn limited(stream: R, pause_at: usize, body_bytes_max: usize) -> Self {
        Self::new(stream, pause_at, body_bytes_max)
    }
}

impl<R: BufRead, const IS_LIMITED: bool> Scanner<R, IS_LIMITED> {
    fn new(stream: R, pause_at: usize, body_bytes_max: usize) -> Self {
        Self {
            stream,
            body_bytes_max,
            read: 0,
            pause_at,
            announced: None,
            left: 0,
        }
    }

    /// Returns the next record, or `None` if `pause_at` is reached.
    #[inline]
    pub fn next_record(&mut self) -> Result<Option<ScannedRecord>, BatchError> {
        if self.read >= self.pause_at {
            return Ok(None);
        }
        if self.announced.is_none() {
            let mut available = self
                .stream
                .fill_buf()
                .map_err(|error| stream_error(&error))?;
            if IS_LIMITED {
                // A record that may exceed the limit appears incomplete, so the slow path checks
                // its size.
                available = available.get(..self.body_bytes_max).unwrap_or(available);
            }
            if let Some((record, behind)) = sound_record(available) {
                let size = available.len() - behind.len();
                self.stream.consume(size);
                self.read += size;
                return Ok(Some(record));
            }
        }
        self.cut_or_faulty_record()
    }

    /// Returns the number of bytes of all records read so far.
    pub fn read_bytes(&self) -> usize {
        self.read
    }

    /// Disables `pause_at`, so that all remaining records can be read.
    pub fn resume(&mut self) {
        self.pause_at = usize::MAX;
    }

    fn cut_or_faulty_record(&mut self) -> Result<Option<ScannedRecord>, BatchError> {
        let body_bytes = match self.announced.take() {
            Some(body_bytes) => body_bytes,
            None => self.body_bytes()?,
        };
        if self.read.saturating_add(body_bytes) > self.pause_at {
            self.announced = Some(body_bytes);
            return Ok(None);
        }
        self.left = body_bytes;
        let record = self.body()?;
        self.read += body_bytes;
        Ok(Some(record))
    }

    fn body_bytes(&mut self) -> Result<usize, BatchError> {
        self.left = usize::MAX;
        let size_bytes = usize::try_from(self.varint()?).map_err(|_| BatchError::NegativeLength)?;
        let max_bytes = self.body_bytes_max;
        if size_bytes > max_bytes {
            return Err(BatchError::RecordTooLarge {
                size_bytes,
                max_bytes,
            });
        }
        Ok(size_bytes)
    }

    fn body(&mut self) -> Result<ScannedRecord, BatchError> {
        let _attributes = self.byte()?;
        let timestamp_delta = self.varlong()?;
        let offset_delta = self.varint()?;
        let has_key = self.skip_nullable()?;
        self.skip_nullable()?;
        let header_count = usize::try_from(self.varint()?).map_err(|_| BatchError::BadCount)?;
        if header_count > self.left {
            return Err(BatchError::BadCount);
        }
        for _ in 0..header_count {
            if !self.skip_nullable()? {
                return Err(BatchError::NullHeaderKey);
            }
            self.skip_nullable()?;
        }
        if self.left != 0 {
            return Err(BatchError::RecordSize);
        }
        Ok(ScannedRecord {
            timestamp_delta,
            offset_delta,
            has_key,
        })
    }

    /// Returns whether the stream ends after the last record.
    pub fn is_at_end(&mut self) -> Result<bool, BatchError> {
        self.stream
            .fill_buf()
            .map(<[u8]>::is_empty)
            .map_err(|error| stream_error(&error))
    }

    /// Skips a nullable field: a length and that many bytes. Returns false for null.
    fn skip_nullable(&mut self) -> Result<bool, BatchError> {
        match usize::try_from(self.varint()?) {
            Ok(len) => self.skip(len).map(|()| true),
            Err(_) => Ok(false),
        }
    }

    fn skip(&mut self, mut len: usize) -> Result<(), BatchError> {
        self.left = self.left.checked_sub(len).ok_or(BatchError::RecordSize)?;
        while len > 0 {
            let available = self
                .stream
                .fill_buf()
                .map_err(|error| stream_error(&error))?
                .len();
            if available == 0 {
                return Err(BatchError::Truncated);
            }
            let now = available.min(len);
            self.stream.consume(now);
            len -= now;
        }
        Ok(())
    }

    fn byte(&mut self) -> Result<u8, BatchError> {
        self.left = self.left.checked_sub(1).ok_or(BatchError::RecordSize)?;
        let available = self
            .stream
            .fill_buf()
            .map_err(|error| stream_error(&error))?;
        let byte = *available.first().ok_or(BatchError::Truncated)?;
        self.stream.consume(1);
        Ok(byte)
    }

    fn varint(&mut self) -> Result<i32, BatchError> {
        let raw = self.base128(5)? as u32;
        Ok((raw >> 1) as i32 ^ -((raw & 1) as i32))
    }

    fn varlong(&mut self) -> Result<i64, BatchError> {
        let raw = self.base128(10)?;
        Ok((raw >> 1) as i64 ^ -((raw & 1) as i64))
    }

    fn base128(&mut self, bytes_max: u32) -> Result<u64, BatchError> {
        let mut value = 0u64;
        for i in 0..bytes_max {
            let byte = self.byte()?;
            value |= u64::from(byte & 0x7f) << (7 * i);
            if byte & 0x80 == 0 {
                return Ok(value);
            }
        }
        Err(BatchError::OverlongVarint)
    }
}

/// Fast path: returns the record at the start of `bytes` and the remaining bytes, if the record is
/// complete and valid. For all other records, the slow path determines the error. Everything is
/// inlined and returned by value to stay in registers.
#[inline(always)]
fn sound_record(bytes: &[u8]) -> Option<(ScannedRecord, &[u8])> {
    let (body_bytes, bytes) = varint(bytes)?;
    let (body, behind) = bytes.split_at_checked(usize::try_from(body_bytes).ok()?)?;
    let (_attributes, rest) = body.split_first()?;
    let (timestamp_delta, rest) = varlong(rest)?;
    let (offset_delta, rest) = varint(rest)?;
    let (has_key, rest) = skip_nullable(rest)?;
    let (_, rest) = skip_nullable(rest)?;
    let (header_count, mut rest) = varint(rest)?;
    for _ in 0..usize::try_from(header_count).ok()? {
        let (has_header_key, value) = skip_nullable(rest)?;
        has_header_key.then_some(())?;
        (_, rest) = skip_nullable(value)?;
    }
    let record = ScannedRecord {
        timestamp_delta,
        offset_delta,
        has_key,
    };
    rest.is_empty().then_some((record, behind))
}

/// Skips a nullable field. Returns whether it is not null, and the rest.
#[inline(always)]
fn skip_nullable(bytes: &[u8]) -> Option<(bool, &[u8])> {
    let (len, rest) = varint(bytes)?;
    match usize::try_from(len) {
        Ok(len) => Some((true, rest.get(len..)?)),
        Err(_) => Some((false, rest)),
    }
}

#[inline(always)]
fn varint(bytes: &[u8]) -> Option<(i32, &[u8])> {
    let (raw, rest) = base128(bytes, 5)?;
    let raw = raw as u32;
    Some(((raw >> 1) as i32 ^ -((raw & 1) as i32), rest))
}

#[inline(always)]
fn varlong(bytes: &[u8]) -> Option<(i64, &[u8])> {
    let (raw, rest) = base128(bytes, 10)?;
    Some(((raw >> 1) as i64 ^ -((raw & 1) as i64), rest))
}

/// Most varints have one byte, nearly all others two.
#[inline(always)]
fn base128(bytes: &[u8], bytes_max: usize) -> Option<(u64, &[u8])> {
    let (first, rest) = bytes.split_first()?;
    if first & 0x80 == 0 {
        return Some((u64::from(*first), rest));
    }
    let (second, rest) = rest.split_first()?;
    if second & 0x80 == 0 {
        return Some((u64::from(first & 0x7f) | u64::from(*second) << 7, rest));
    }
    long_base128(bytes, bytes_max)
}

#[inline(never)]
fn long_base128(bytes: &[u8], bytes_max: usize) -> Option<(u64, &[u8])> {
    let mut value = 0u64;
    for (i, byte) in bytes.iter().enumerate().take(bytes_max) {
        value |= u64::from(byte & 0x7f) << (7 * i);
        if byte & 0x80 == 0 {
            return Some((value, bytes.get(i + 1..)?));
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use std::io::BufReader;

    use proptest::prelude::*;

    use super::*;

    fn scan(stream: impl BufRead, pause_at: usize) -> Vec<Result<ScannedRecord, BatchError>> {
        let mut scanner = Scanner::limited(stream, pause_at, usize::MAX);
        let mut found = Vec::new();
        while found.last().is_none_or(Result::is_ok) && found.len() < 100 {
            match scanner.next_record().transpose() {
                Some(record) => found.push(record),
                None => scanner.resume(),
            }
        }
        found
    }

    proptest! {
        /// The scanner returns the same records and errors for any buffer size and any `pause_at`.
        #[test]
        fn where_the_buffer_cuts_and_the_pause_is_does_not_matter(
            bytes in proptest::collection::vec(prop_oneof![0u8..12, any::<u8>()], 0..200),
            capacity in 1usize..40,
            pause_at in 0usize..250,
        ) {
            let cut = BufReader::with_capacity(capacity, bytes.as_slice());
            prop_assert_eq!(scan(cut, pause_at), scan(bytes.as_slice(), usize::MAX));
        }
    }
}

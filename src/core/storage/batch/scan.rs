//! Validates the records of a batch without storing them. It reads from a stream, so that
//! compressed batches are never decompressed into memory as a whole. Records that are complete and
//! valid in the buffer of the stream, which is the common case, take a fast path; all others are
//! read byte by byte.
//!
//! A small compressed batch can expand to many megabytes. The scanner can therefore *pause* after a
//! given number of bytes, so that the caller can finish the batch where it does not delay other
//! connections. It pauses in two situations:
//!
//! - Between two records, once it has read that many bytes.
//! - After the length field of a record, if the slow path would have to decompress beyond that many
//!   bytes to read its *body*, which is everything after the length field.

#![deny(clippy::indexing_slicing)]

use std::io::BufRead;

use super::BatchError;
use super::compression::stream_error;
use super::cursor::{VARINT_BYTES_MAX, VARLONG_BYTES_MAX, decode_zigzag_i32, decode_zigzag_i64};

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
    /// Number of bytes of the records read so far. The slow path does not count length fields.
    read_bytes: usize,
    /// Number of bytes after which the scanner pauses, so that the caller can continue on another
    /// thread.
    pause_at: usize,
    /// Size of the next body, if the scanner has paused after its length field.
    pending_body_bytes: Option<usize>,
}

impl<R: BufRead> Scanner<R, false> {
    /// Creates a scanner that never pauses and accepts records of any size.
    pub fn unlimited(stream: R) -> Self {
        Self::new(stream, usize::MAX, usize::MAX)
    }
}

impl<R: BufRead> Scanner<R, true> {
    /// Creates a scanner that pauses after about `pause_at` bytes. It rejects a record larger than
    /// `body_bytes_max` without reading it.
    pub fn limited(stream: R, pause_at: usize, body_bytes_max: usize) -> Self {
        Self::new(stream, pause_at, body_bytes_max)
    }
}

impl<R: BufRead, const IS_LIMITED: bool> Scanner<R, IS_LIMITED> {
    fn new(stream: R, pause_at: usize, body_bytes_max: usize) -> Self {
        Self {
            stream,
            body_bytes_max,
            read_bytes: 0,
            pause_at,
            pending_body_bytes: None,
        }
    }

    /// Returns the next record, or `None` if the scanner pauses.
    #[inline]
    pub fn next_record(&mut self) -> Result<Option<ScannedRecord>, BatchError> {
        if self.read_bytes >= self.pause_at {
            return Ok(None);
        }

        // The fast path needs the length field, which a pause inside the record has consumed.
        if self.pending_body_bytes.is_some() {
            return self.next_record_slow();
        }

        let mut buffered = self
            .stream
            .fill_buf()
            .map_err(|error| stream_error(&error))?;
        if IS_LIMITED {
            // The fast path does not check the size limit, so it only gets that many bytes. A
            // larger record then goes to the slow path, which rejects it.
            buffered = buffered.get(..self.body_bytes_max).unwrap_or(buffered);
        }

        let Some((record, rest)) = scan_buffered_record(buffered) else {
            return self.next_record_slow();
        };
        let record_bytes = buffered.len() - rest.len();
        self.stream.consume(record_bytes);
        self.read_bytes += record_bytes;
        Ok(Some(record))
    }

    /// Returns the number of bytes of all records read so far.
    pub fn read_bytes(&self) -> usize {
        self.read_bytes
    }

    /// Disables `pause_at`, so that all remaining records can be read.
    pub fn resume(&mut self) {
        self.pause_at = usize::MAX;
    }

    /// Slow path for a record that is invalid, or not completely in the buffer of the stream.
    fn next_record_slow(&mut self) -> Result<Option<ScannedRecord>, BatchError> {
        let body_bytes = match self.pending_body_bytes.take() {
            Some(body_bytes) => body_bytes,
            None => self.read_length()?,
        };
        // Pause before a body that would cross `pause_at`. Its length field is already consumed, so
        // remember the length for the call after `resume`.
        if self.read_bytes.saturating_add(body_bytes) > self.pause_at {
            self.pending_body_bytes = Some(body_bytes);
            return Ok(None);
        }

        let record = FieldReader::new(&mut self.stream, body_bytes).read_body()?;
        self.read_bytes += body_bytes;
        Ok(Some(record))
    }

    /// Reads the length field of a record, and checks it against the size limit.
    fn read_length(&mut self) -> Result<usize, BatchError> {
        let mut length_field = FieldReader::new(&mut self.stream, VARINT_BYTES_MAX as usize);
        let body_bytes =
            usize::try_from(length_field.varint()?).map_err(|_| BatchError::NegativeLength)?;

        if body_bytes > self.body_bytes_max {
            return Err(BatchError::RecordTooLarge {
                size_bytes: body_bytes,
                max_bytes: self.body_bytes_max,
            });
        }
        Ok(body_bytes)
    }

    /// Returns whether the stream ends after the last record.
    pub fn is_at_end(&mut self) -> Result<bool, BatchError> {
        self.stream
            .fill_buf()
            .map(<[u8]>::is_empty)
            .map_err(|error| stream_error(&error))
    }
}

/// Slow path: reads fields byte by byte from a limited part of the stream.
struct FieldReader<'a, R> {
    stream: &'a mut R,
    /// A field that extends beyond these bytes makes the record invalid.
    remaining_bytes: usize,
}

impl<'a, R: BufRead> FieldReader<'a, R> {
    fn new(stream: &'a mut R, remaining_bytes: usize) -> Self {
        Self {
            stream,
            remaining_bytes,
        }
    }

    /// Reads the fields of a record, which must fill exactly `remaining_bytes`.
    fn read_body(&mut self) -> Result<ScannedRecord, BatchError> {
        let _attributes = self.byte()?;
        let timestamp_delta = self.varlong()?;
        let offset_delta = self.varint()?;
        let has_key = self.skip_nullable()?;
        let _has_value = self.skip_nullable()?;

        let header_count = usize::try_from(self.varint()?).map_err(|_| BatchError::BadCount)?;
        // Like Kafka, reject a count that the rest of the record cannot hold.
        if header_count > self.remaining_bytes {
            return Err(BatchError::BadCount);
        }
        for _ in 0..header_count {
            let has_header_key = self.skip_nullable()?;
            if !has_header_key {
                return Err(BatchError::NullHeaderKey);
            }
            let _has_header_value = self.skip_nullable()?;
        }

        if self.remaining_bytes != 0 {
            return Err(BatchError::RecordSize);
        }
        Ok(ScannedRecord {
            timestamp_delta,
            offset_delta,
            has_key,
        })
    }

    /// Skips a nullable field: a length and that many bytes. Returns false for null, which is any
    /// negative length, as in Kafka.
    fn skip_nullable(&mut self) -> Result<bool, BatchError> {
        let Ok(len) = usize::try_from(self.varint()?) else {
            return Ok(false);
        };
        self.skip(len)?;
        Ok(true)
    }

    fn skip(&mut self, mut len: usize) -> Result<(), BatchError> {
        self.remaining_bytes = self
            .remaining_bytes
            .checked_sub(len)
            .ok_or(BatchError::RecordSize)?;

        while len > 0 {
            let available = self
                .stream
                .fill_buf()
                .map_err(|error| stream_error(&error))?
                .len();
            if available == 0 {
                return Err(BatchError::Truncated);
            }

            let skipped = available.min(len);
            self.stream.consume(skipped);
            len -= skipped;
        }
        Ok(())
    }

    fn byte(&mut self) -> Result<u8, BatchError> {
        self.remaining_bytes = self
            .remaining_bytes
            .checked_sub(1)
            .ok_or(BatchError::RecordSize)?;

        let available = self
            .stream
            .fill_buf()
            .map_err(|error| stream_error(&error))?;
        let byte = *available.first().ok_or(BatchError::Truncated)?;
        self.stream.consume(1);
        Ok(byte)
    }

    fn varint(&mut self) -> Result<i32, BatchError> {
        let raw = self.base128(VARINT_BYTES_MAX)?;
        Ok(decode_zigzag_i32(raw as u32))
    }

    fn varlong(&mut self) -> Result<i64, BatchError> {
        let raw = self.base128(VARLONG_BYTES_MAX)?;
        Ok(decode_zigzag_i64(raw))
    }

    /// Reads an unsigned varint: seven bits per byte, lowest first. The high bit of a byte is set
    /// if another one follows.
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
fn scan_buffered_record(bytes: &[u8]) -> Option<(ScannedRecord, &[u8])> {
    let (body_bytes, bytes) = varint(bytes)?;
    let (body, after_record) = bytes.split_at_checked(usize::try_from(body_bytes).ok()?)?;

    let (_attributes, rest) = body.split_first()?;
    let (timestamp_delta, rest) = varlong(rest)?;
    let (offset_delta, rest) = varint(rest)?;
    let (has_key, rest) = skip_nullable(rest)?;
    let (_has_value, rest) = skip_nullable(rest)?;

    let (header_count, mut rest) = varint(rest)?;
    for _ in 0..usize::try_from(header_count).ok()? {
        let (has_header_key, after_key) = skip_nullable(rest)?;
        if !has_header_key {
            return None;
        }
        (_, rest) = skip_nullable(after_key)?;
    }

    let record = ScannedRecord {
        timestamp_delta,
        offset_delta,
        has_key,
    };
    rest.is_empty().then_some((record, after_record))
}

// The functions below are the fast path's counterparts of the methods of `FieldReader`. Each
// returns its value and the remaining bytes, or `None` if the field is incomplete or invalid.

/// Skips a nullable field. Its value is false for null.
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
    let (raw, rest) = base128(bytes, VARINT_BYTES_MAX as usize)?;
    Some((decode_zigzag_i32(raw as u32), rest))
}

#[inline(always)]
fn varlong(bytes: &[u8]) -> Option<(i64, &[u8])> {
    let (raw, rest) = base128(bytes, VARLONG_BYTES_MAX as usize)?;
    Some((decode_zigzag_i64(raw), rest))
}

/// Reads an unsigned varint. Most have one byte and nearly all others two, so only these cases are
/// inlined.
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
        let mut results = Vec::new();
        loop {
            match scanner.next_record() {
                Ok(Some(record)) => results.push(Ok(record)),
                Ok(None) => scanner.resume(),
                // The end of the stream is an error too, so the loop always ends here.
                Err(error) => {
                    results.push(Err(error));
                    return results;
                }
            }
        }
    }

    proptest! {
        /// The scanner returns the same records and errors for any buffer size and any `pause_at`.
        #[test]
        fn results_do_not_depend_on_buffer_size_or_pause(
            bytes in proptest::collection::vec(prop_oneof![0u8..12, any::<u8>()], 0..200),
            capacity in 1usize..40,
            pause_at in 0usize..250,
        ) {
            let cut = BufReader::with_capacity(capacity, bytes.as_slice());
            prop_assert_eq!(scan(cut, pause_at), scan(bytes.as_slice(), usize::MAX));
        }
    }
}

//! Iterator over the batches of a segment file: headers, or complete batches with verified
//! checksums.
//!
//! [`BatchIter`] reads the file in chunks, so that small batches do not cost one system call each.
//! [`headers_in`] iterates over batches that are already in memory.
//!
//! A *position* is a byte offset in the file. A *damaged range* is a part of the file that is known
//! to lack valid batches; the iterator can be set to skip such ranges.

#![deny(clippy::indexing_slicing)]

use std::fs::File;
use std::io;

use bytes::Bytes;
use crc_fast::{CrcAlgorithm, Digest};

use crate::batch::{AnyBatch, BatchError, HEADER_BYTES, header};
use crate::reads::{Blocking, read_around_bad_sectors, read_up_to};

/// Read-ahead for headers: enough for a few dozen small batches. Of a large batch, only the header
/// is needed.
pub(crate) const HEADER_CHUNK_BYTES: usize = 8 << 10;
/// Read-ahead for complete batches.
const BATCH_CHUNK_BYTES: usize = 256 << 10;
/// Maximum size of a batch that is read into memory before its checksum is verified. A damaged
/// length may announce the rest of the segment.
const UNVERIFIED_BYTES_MAX: usize = 8 << 20;

/// A batch header and the position of the batch in the segment file.
#[derive(Clone, Copy, Debug)]
pub struct PositionedBatch {
    pub batch: AnyBatch,
    pub position: u64,
}

impl PositionedBatch {
    /// Position of the first byte after the batch.
    pub fn end(&self) -> u64 {
        self.position + self.batch.size_bytes() as u64
    }

    /// Returns the offset field of the batch. For compressed messages of magic 0 and 1, it is the
    /// offset of the last record.
    pub fn first_offset(&self) -> i64 {
        match &self.batch {
            AnyBatch::Current(header) => header.base_offset,
            AnyBatch::Legacy(header) => header.offset,
        }
    }
}

/// A part of a segment whose batches are damaged or missing. Reads inside it return an error.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DamagedRange {
    /// Base offset of the segment.
    pub segment_base: i64,
    /// The damaged bytes are `position..end`. The range is empty if batches are only missing, for
    /// example because the end of the file is lost.
    pub position: u64,
    pub end: u64,
    /// First damaged offset. `next_offset` is the first valid one after it.
    pub first_offset: i64,
    pub next_offset: i64,
    /// First offset of the oldest transaction whose abort marker may be in this range without an
    /// entry in the transaction index. Equals `first_offset` if there is none. The outcome of such
    /// a transaction is unknown, so `read_committed` reads treat the range as starting here.
    pub first_undecided_offset: i64,
}

/// Reason why the iteration ended before the end of the file.
#[derive(Debug, thiserror::Error)]
pub enum BatchIterError {
    /// The data is not in the page cache, and the caller has forbidden blocking.
    #[error("the read would block")]
    WouldBlock,
    #[error("failed to read at byte {position}: {source}")]
    Io { position: u64, source: io::Error },
    #[error("invalid batch at byte {position}: {source}")]
    Batch { position: u64, source: BatchError },
}

/// Returns the headers of the batches in memory, without verifying their checksums. An error ends
/// the iteration.
pub fn headers_in(batches: &[u8]) -> impl Iterator<Item = Result<PositionedBatch, BatchIterError>> {
    // Only a valid batch sets the next position, so the iteration ends after an error.
    let mut next_position = Some(0);
    std::iter::from_fn(move || {
        let position = next_position.take()?;
        let rest = batches.get(position as usize..)?;
        if rest.is_empty() {
            return None;
        }

        let parsed = parse_in_memory(rest).map(|batch| PositionedBatch { batch, position });
        next_position = parsed.as_ref().ok().map(PositionedBatch::end);
        Some(parsed.map_err(|source| BatchIterError::Batch { position, source }))
    })
}

/// Parses the header of a batch that must be completely within `bytes`.
fn parse_in_memory(bytes: &[u8]) -> Result<AnyBatch, BatchError> {
    let batch = AnyBatch::parse(bytes)?;
    if batch.size_bytes() > bytes.len() {
        return Err(BatchError::Truncated);
    }
    Ok(batch)
}

/// Iterates over the batches up to `end`. After an error, it stays at the batch that has failed.
pub struct BatchIter<'a> {
    file: &'a File,
    /// Position of the next batch.
    position: u64,
    end: u64,

    /// The read buffer, which contains the bytes of the file from `chunk_position` on.
    chunk: Vec<u8>,
    chunk_position: u64,
    /// Size of the read-ahead. The buffer grows beyond it for a larger batch.
    chunk_bytes: usize,

    damaged_ranges: Vec<DamagedRange>,
    blocking: Blocking,
    tolerates_read_errors: bool,
}

impl<'a> BatchIter<'a> {
    /// Reads headers only.
    pub fn headers(file: &'a File, position: u64, end: u64) -> Self {
        Self::new(file, position, end, HEADER_CHUNK_BYTES)
    }

    /// Creates an iterator with a read-ahead that suits complete batches, for `next_complete`.
    pub fn batches(file: &'a File, position: u64, end: u64) -> Self {
        Self::new(file, position, end, BATCH_CHUNK_BYTES)
    }

    /// Like [`BatchIter::batches`], with a read-ahead of `chunk_bytes`.
    pub(crate) fn batches_by(file: &'a File, position: u64, end: u64, chunk_bytes: usize) -> Self {
        Self::new(file, position, end, chunk_bytes)
    }

    /// Reads a single batch or header without read-ahead.
    pub(crate) fn one(file: &'a File, position: u64, end: u64) -> Self {
        Self::new(file, position, end, HEADER_BYTES)
    }

    fn new(file: &'a File, position: u64, end: u64, chunk_bytes: usize) -> Self {
        Self {
            file,
            position,
            end,
            chunk: Vec::new(),
            chunk_position: position,
            chunk_bytes,
            damaged_ranges: Vec::new(),
            blocking: Blocking::Allowed,
            tolerates_read_errors: false,
        }
    }

    /// Skips damaged ranges.
    pub fn skipping_damage(mut self, damaged_ranges: Vec<DamagedRange>) -> Self {
        self.damaged_ranges = damaged_ranges;
        self
    }

    /// Sets whether reads may block. By default, they may.
    pub fn with_blocking(mut self, blocking: Blocking) -> Self {
        self.blocking = blocking;
        self
    }

    /// Reads unreadable sectors as invalid bytes. By default, they are an error.
    pub(crate) fn tolerating_read_errors(mut self) -> Self {
        self.tolerates_read_errors = true;
        self
    }

    /// Moves to `position`, which must not be before the previous one, and returns up to `len`
    /// bytes from there.
    pub(crate) fn bytes_at(&mut self, position: u64, len: usize) -> Result<&[u8], BatchIterError> {
        self.position = position;
        self.fill(len)?;

        let bytes = self.chunk.get(self.offset_in_chunk()..).unwrap_or_default();
        Ok(bytes.get(..len).unwrap_or(bytes))
    }

    /// Position of the next batch.
    pub fn position(&self) -> u64 {
        self.position
    }

    /// Returns whether the next batch starts with `offset`. Does not advance the iterator.
    pub(crate) fn is_at(&mut self, offset: i64) -> Result<bool, BatchIterError> {
        if self.position >= self.end {
            return Ok(false);
        }

        match self.peek() {
            Ok(next) => Ok(next.first_offset() == offset),
            // A blocking retry can still answer the question.
            Err(BatchIterError::WouldBlock) => Err(BatchIterError::WouldBlock),
            // The caller only tests a guess at the position, so invalid or unreadable bytes mean
            // "no".
            Err(BatchIterError::Io { .. } | BatchIterError::Batch { .. }) => Ok(false),
        }
    }

    /// Returns whether the rest of the file looks like a partially written batch. That is the case
    /// if it is shorter than a header, or if it starts a batch at `offset` that extends beyond
    /// `end`. A complete batch whose length field is damaged does not count.
    pub(crate) fn ends_inside_batch(&mut self, offset: i64) -> Result<bool, BatchIterError> {
        if self.end.saturating_sub(self.position) < HEADER_BYTES as u64 {
            return Ok(true);
        }

        let next = self.peek()?;
        let is_cut_off = next.first_offset() == offset && next.end() > self.end;
        if !is_cut_off {
            return Ok(false);
        }

        // If the remaining bytes match the checksum, the batch is complete and only its length is
        // wrong.
        let is_complete = self.verify_crc_in_file(&next)?;
        Ok(!is_complete)
    }

    /// Returns the next header. The complete batch ends at or before `end`.
    pub fn next_header(&mut self) -> Option<Result<PositionedBatch, BatchIterError>> {
        self.skip_damage();
        if self.position >= self.end {
            return None;
        }
        Some(self.read_header())
    }

    /// Returns the next complete batch with a verified checksum.
    pub fn next_complete(&mut self) -> Option<Result<(PositionedBatch, &[u8]), BatchIterError>> {
        self.skip_damage();
        if self.position >= self.end {
            return None;
        }
        Some(self.read_complete())
    }

    /// Returns the first `len` bytes of `last`, which must be the last returned batch. The checksum
    /// is not verified. Bytes that were read with the header are reused.
    pub(crate) fn front(
        &mut self,
        last: &PositionedBatch,
        len: usize,
    ) -> Result<&[u8], BatchIterError> {
        let len = len.min(last.batch.size_bytes());

        // `fill` reads at the current position, which is already after the batch, so step back.
        self.position = last.position;
        self.fill(len)?;
        let start = self.offset_in_chunk();

        // The iteration continues after the batch.
        self.position = last.end();
        Ok(self.chunk.get(start..start + len).unwrap_or_default())
    }

    fn read_header(&mut self) -> Result<PositionedBatch, BatchIterError> {
        let positioned = self.peek_within_end()?;
        self.position = positioned.end();
        Ok(positioned)
    }

    fn read_complete(&mut self) -> Result<(PositionedBatch, &[u8]), BatchIterError> {
        let positioned = self.peek_within_end()?;

        // Verify a very large batch in chunks first, so that a damaged length cannot cause a huge
        // allocation.
        let size_bytes = positioned.batch.size_bytes();
        if size_bytes > UNVERIFIED_BYTES_MAX && !self.verify_crc_in_file(&positioned)? {
            return Err(self.error(BatchError::BadCrc));
        }

        self.fill(size_bytes)?;
        let start = self.offset_in_chunk();
        let Some(bytes) = self.chunk.get(start..start + size_bytes) else {
            // The file is shorter than `end`. The missing bytes count as damaged ones.
            return Err(self.error(BatchError::BadCrc));
        };
        if !positioned.batch.crc_is_valid(bytes) {
            return Err(self.error(BatchError::BadCrc));
        }

        self.position = positioned.end();
        Ok((positioned, bytes))
    }

    /// Reads a batch one chunk at a time, and returns whether its checksum is valid. Ignores the
    /// part of its length that exceeds the end of the iteration.
    fn verify_crc_in_file(&self, positioned: &PositionedBatch) -> Result<bool, BatchIterError> {
        // Magic 2 uses CRC-32C from the attributes on. Magic 0 and 1 use CRC-32 from the magic on.
        let (algorithm, crc_from, expected_crc) = match positioned.batch {
            AnyBatch::Current(batch) => (CrcAlgorithm::Crc32Iscsi, header::CRC_FROM, batch.crc),
            AnyBatch::Legacy(message) => {
                (CrcAlgorithm::Crc32IsoHdlc, header::MAGIC_AT, message.crc)
            }
        };
        let start = positioned.position + crc_from as u64;
        let end = positioned.end().min(self.end);

        let mut digest = Digest::new(algorithm);
        for position in (start..end).step_by(BATCH_CHUNK_BYTES) {
            digest.update(&self.read_separate_chunk(position, end)?);
        }

        Ok(digest.finalize() == u64::from(expected_crc))
    }

    /// Reads up to [`BATCH_CHUNK_BYTES`] of `position..end`. It uses a second iterator with the
    /// same settings, so that the position and the buffer of this one do not change.
    fn read_separate_chunk(&self, position: u64, end: u64) -> Result<Vec<u8>, BatchIterError> {
        let mut reader = Self {
            blocking: self.blocking,
            tolerates_read_errors: self.tolerates_read_errors,
            ..Self::batches(self.file, position, end)
        };
        reader.fill(BATCH_CHUNK_BYTES)?;
        Ok(reader.chunk)
    }

    /// Moves to the end of the damaged range that starts at the current position, if there is one.
    fn skip_damage(&mut self) {
        let starts_here = |range: &&DamagedRange| range.position == self.position;
        if let Some(range) = self.damaged_ranges.iter().find(starts_here) {
            self.position = range.end;
        }
    }

    /// Like [`Self::peek`], but fails if the batch extends beyond `end`.
    fn peek_within_end(&mut self) -> Result<PositionedBatch, BatchIterError> {
        let positioned = self.peek()?;
        if positioned.end() > self.end {
            return Err(self.error(BatchError::Truncated));
        }
        Ok(positioned)
    }

    /// Reads the header at the current position. Does not advance the iterator.
    fn peek(&mut self) -> Result<PositionedBatch, BatchIterError> {
        self.fill(HEADER_BYTES)?;
        let bytes = self.chunk.get(self.offset_in_chunk()..).unwrap_or_default();
        let batch = AnyBatch::parse(bytes).map_err(|source| self.error(source))?;
        Ok(PositionedBatch {
            batch,
            position: self.position,
        })
    }

    /// Ensures that `len` bytes from the current position are in the buffer, if the file contains
    /// them.
    fn fill(&mut self, len: usize) -> Result<(), BatchIterError> {
        // No read goes beyond `end`, so a buffer that reaches it is sufficient even if it has fewer
        // than `len` bytes.
        let chunk_end = self.chunk_position + self.chunk.len() as u64;
        let buffered_bytes = chunk_end.saturating_sub(self.position);
        let remaining_bytes = self.end - self.position;
        if buffered_bytes >= (len as u64).min(remaining_bytes) {
            return Ok(());
        }

        // Refill from the current position: the read-ahead, or `len` bytes if that is more.
        let read_bytes = (self.chunk_bytes.max(len) as u64).min(remaining_bytes);
        self.chunk
            .resize(usize::try_from(read_bytes).unwrap_or(0), 0);
        self.chunk_position = self.position;

        let filled = self
            .read_chunk(len)
            .map_err(|source| read_failed(self.position, source))?;
        self.chunk.truncate(filled);
        Ok(())
    }

    /// Reads into the whole buffer, of which the caller needs the first `needed_bytes`. Returns the
    /// number of bytes read.
    #[inline]
    fn read_chunk(&mut self, needed_bytes: usize) -> io::Result<usize> {
        if self.tolerates_read_errors {
            return read_around_bad_sectors(self.file, &mut self.chunk, self.position);
        }

        match read_up_to(self.file, &mut self.chunk, self.position, self.blocking) {
            // The unreadable sector may be in the read-ahead, for example in a damaged range that
            // the iteration skips. Retry with only the bytes that the caller needs.
            Err(error) if error.raw_os_error() == Some(nix::libc::EIO) => {
                self.chunk.truncate(needed_bytes);
                read_up_to(self.file, &mut self.chunk, self.position, self.blocking)
            }
            result => result,
        }
    }

    /// Returns the index of the current position in `chunk`. It is beyond the end of the buffer
    /// after skipping a batch that is larger than the read-ahead.
    fn offset_in_chunk(&self) -> usize {
        usize::try_from(self.position - self.chunk_position).unwrap_or(usize::MAX)
    }

    fn error(&self, source: BatchError) -> BatchIterError {
        BatchIterError::Batch {
            position: self.position,
            source,
        }
    }
}

/// Returns the batch at `position`, if a valid header is there and the batch ends at or before
/// `end`. Most fetches need only this one header, so it is read without the buffer of an iterator.
pub(crate) fn header_at(
    file: &File,
    position: u64,
    end: u64,
    blocking: Blocking,
) -> Result<Option<PositionedBatch>, BatchIterError> {
    if position >= end {
        return Ok(None);
    }

    let mut buffer = [0; HEADER_BYTES];
    let wanted_bytes = usize::try_from(end - position).map_or(HEADER_BYTES, |remaining_bytes| {
        remaining_bytes.min(HEADER_BYTES)
    });
    let (header, _) = buffer.split_at_mut(wanted_bytes);
    let filled = repeat_after_eio(|| read_up_to(file, header, position, blocking))
        .map_err(|source| read_failed(position, source))?;

    let Ok(batch) = AnyBatch::parse(header.get(..filled).unwrap_or_default()) else {
        return Ok(None);
    };
    let positioned = PositionedBatch { batch, position };
    Ok((positioned.end() <= end).then_some(positioned))
}

/// Like [`header_at`], but reads and returns all bytes from `position` to `end`. The caller limits
/// that size.
pub(crate) fn batches_at(
    file: &File,
    position: u64,
    end: u64,
    blocking: Blocking,
) -> Result<Option<(PositionedBatch, Bytes)>, BatchIterError> {
    let mut bytes = vec![0; end.saturating_sub(position) as usize];
    let filled = repeat_after_eio(|| read_up_to(file, &mut bytes, position, blocking))
        .map_err(|source| read_failed(position, source))?;

    let batch = match AnyBatch::parse(&bytes) {
        Ok(batch) if filled == bytes.len() && batch.size_bytes() <= filled => batch,
        _ => return Ok(None),
    };
    Ok(Some((PositionedBatch { batch, position }, bytes.into())))
}

/// Repeats a read once after EIO, as the iterator does, so that a transient error does not count as
/// damage.
#[inline]
fn repeat_after_eio(mut read: impl FnMut() -> io::Result<usize>) -> io::Result<usize> {
    match read() {
        Err(error) if error.raw_os_error() == Some(nix::libc::EIO) => read(),
        result => result,
    }
}

fn read_failed(position: u64, source: io::Error) -> BatchIterError {
    match source.kind() {
        io::ErrorKind::WouldBlock => BatchIterError::WouldBlock,
        _ => BatchIterError::Io { position, source },
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::FileExt;

    use super::*;
    use crate::batch::{BatchBuilder, BatchOptions};

    #[test]
    fn a_read_is_repeated_once_and_only_after_eio() {
        let read_after = |errors: &[i32]| {
            let mut errors = errors.iter().copied().map(io::Error::from_raw_os_error);
            repeat_after_eio(|| errors.next().map_or(Ok(1), Err))
        };

        assert!(read_after(&[nix::libc::EIO]).is_ok());
        assert!(read_after(&[nix::libc::EIO, nix::libc::EIO]).is_err());
        assert!(read_after(&[nix::libc::EAGAIN]).is_err());
    }

    #[test]
    fn large_batches_are_verified_before_they_are_read_into_memory() {
        let mut builder = BatchBuilder::new(BatchOptions::default());
        builder.append(0, None, Some(&vec![7; UNVERIFIED_BYTES_MAX]), &[]);
        let legacy = crate::tests::message(0, 0, 0, None, Some(&vec![7; UNVERIFIED_BYTES_MAX]));

        for bytes in [builder.build().to_vec(), legacy] {
            let file = tempfile::tempfile().unwrap();
            let size = bytes.len() as u64;
            file.write_all_at(&bytes, 0).unwrap();
            assert!(
                BatchIter::batches(&file, 0, size)
                    .next_complete()
                    .unwrap()
                    .is_ok()
            );

            file.write_all_at(&[1], 100).unwrap();
            let mut walk = BatchIter::batches(&file, 0, size);
            assert!(walk.next_complete().unwrap().is_err());
            assert!(walk.chunk.capacity() <= BATCH_CHUNK_BYTES);
        }
    }
}

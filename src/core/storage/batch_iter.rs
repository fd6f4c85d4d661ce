//! Iterator over the batches of a segment file: headers, or complete batches with verified
//! checksums.

#![deny(clippy::indexing_slicing)]

use std::fs::File;
use std::io;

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
    pub segment_base: i64,
    pub position: u64,
    pub end: u64,
    /// First damaged offset. `next_offset` is the first valid one after it.
    pub first_offset: i64,
    pub next_offset: i64,
    /// First offset of the oldest transaction whose abort marker may be in this range without an
    /// entry in the transaction index. Equals `first_offset` if there is none.
    pub first_undecided_offset: i64,
}

/// Reason why the iteration ended before the end of the file.
#[derive(Debug, thiserror::Error)]
pub enum BatchIterError {
    /// See [`Blocking::Forbidden`].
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
    let mut next = Some(0);
    std::iter::from_fn(move || {
        let position = next.take()?;
        let rest = batches
            .get(position as usize..)
            .filter(|rest| !rest.is_empty())?;
        let found = AnyBatch::parse(rest).and_then(|batch| {
            let is_complete = batch.size_bytes() <= rest.len();
            is_complete
                .then_some(PositionedBatch { batch, position })
                .ok_or(BatchError::Truncated)
        });
        next = found.as_ref().ok().map(PositionedBatch::end);
        Some(found.map_err(|source| BatchIterError::Batch { position, source }))
    })
}

/// Iterates over the batches up to `end`. An error ends the iteration.
pub struct BatchIter<'a> {
    file: &'a File,
    position: u64,
    end: u64,
    chunk: Vec<u8>,
    chunk_position: u64,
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

    /// Reads complete batches: see [`BatchIter::next_complete`].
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
        match self.parse() {
            Err(BatchIterError::WouldBlock) => Err(BatchIterError::WouldBlock),
            next => Ok(next.is_ok_and(|next| next.first_offset() == offset)),
        }
    }

    /// Returns whether the bytes end inside the next batch, which must start with `offset` if its
    /// header is complete. A complete batch whose length is damaged does not count.
    pub(crate) fn ends_inside_batch(&mut self, offset: i64) -> Result<bool, BatchIterError> {
        if self.end.saturating_sub(self.position) < HEADER_BYTES as u64 {
            return Ok(true);
        }

        let next = self.parse()?;
        Ok(next.first_offset() == offset
            && next.end() > self.end
            && !self.crc_is_valid_in_file(&next)?)
    }

    /// Returns the next header. The complete batch ends at or before `end`.
    pub fn next_header(&mut self) -> Option<Result<PositionedBatch, BatchIterError>> {
        self.skip_damage();
        (self.position < self.end).then(|| {
            let positioned = self.parse()?;
            if positioned.end() > self.end {
                return Err(self.error(BatchError::Truncated));
            }
            self.position = positioned.end();
            Ok(positioned)
        })
    }

    /// Returns the next complete batch with a verified checksum.
    pub fn next_complete(&mut self) -> Option<Result<(PositionedBatch, &[u8]), BatchIterError>> {
        self.skip_damage();
        (self.position < self.end).then(|| self.read_complete())
    }

    /// Returns the first `len` bytes of the last returned batch, without verifying the checksum.
    /// Bytes that were read with the header are reused.
    pub(crate) fn front(
        &mut self,
        last: &PositionedBatch,
        len: usize,
    ) -> Result<&[u8], BatchIterError> {
        let len = len.min(last.batch.size_bytes());
        self.bytes_at(last.position, len)?;
        let start = self.offset_in_chunk();
        self.position = last.end();
        Ok(self.chunk.get(start..start + len).unwrap_or_default())
    }

    fn read_complete(&mut self) -> Result<(PositionedBatch, &[u8]), BatchIterError> {
        let positioned = self.parse()?;
        if positioned.end() > self.end {
            return Err(self.error(BatchError::Truncated));
        }
        if positioned.batch.size_bytes() > UNVERIFIED_BYTES_MAX
            && !self.crc_is_valid_in_file(&positioned)?
        {
            return Err(self.error(BatchError::BadCrc));
        }
        // Read at most as many bytes as the file contains, even if the header claims a larger
        // batch.
        self.fill(positioned.batch.size_bytes())?;
        let start = self.offset_in_chunk();
        let is_valid = self
            .chunk
            .get(start..start + positioned.batch.size_bytes())
            .is_some_and(|bytes| positioned.batch.crc_is_valid(bytes));
        if !is_valid {
            return Err(self.error(BatchError::BadCrc));
        }
        self.position = positioned.end();
        let bytes = self.chunk.get(start..start + positioned.batch.size_bytes());
        Ok((positioned, bytes.unwrap_or_default()))
    }

    /// Verifies the checksum of a batch one chunk at a time. Ignores the part of its length that
    /// exceeds the end of the iteration.
    fn crc_is_valid_in_file(&self, positioned: &PositionedBatch) -> Result<bool, BatchIterError> {
        let (algorithm, from, crc) = match positioned.batch {
            AnyBatch::Current(batch) => (CrcAlgorithm::Crc32Iscsi, header::CRC_FROM, batch.crc),
            AnyBatch::Legacy(message) => {
                (CrcAlgorithm::Crc32IsoHdlc, header::MAGIC_AT, message.crc)
            }
        };
        let mut digest = Digest::new(algorithm);
        let end = positioned.end().min(self.end);
        for position in (positioned.position + from as u64..end).step_by(BATCH_CHUNK_BYTES) {
            let mut part = Self::batches(self.file, position, end).with_blocking(self.blocking);
            part.tolerates_read_errors = self.tolerates_read_errors;
            part.fill(BATCH_CHUNK_BYTES)?;
            digest.update(&part.chunk);
        }
        Ok(digest.finalize() == u64::from(crc))
    }

    fn skip_damage(&mut self) {
        if let Some(range) = self
            .damaged_ranges
            .iter()
            .find(|range| range.position == self.position)
        {
            self.position = range.end;
        }
    }

    fn parse(&mut self) -> Result<PositionedBatch, BatchIterError> {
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
        let have = (self.chunk_position + self.chunk.len() as u64).saturating_sub(self.position);
        let left = self.end - self.position;
        if have >= (len as u64).min(left) {
            return Ok(());
        }
        let wanted = (self.chunk_bytes.max(len) as u64).min(left);
        self.chunk.resize(usize::try_from(wanted).unwrap_or(0), 0);
        self.chunk_position = self.position;
        let read = if self.tolerates_read_errors {
            read_around_bad_sectors(self.file, &mut self.chunk, self.position)
        } else {
            read_up_to(self.file, &mut self.chunk, self.position, self.blocking).or_else(|error| {
                if error.raw_os_error() != Some(nix::libc::EIO) {
                    return Err(error);
                }
                // The unreadable sector may be in the read-ahead, for example in a damaged range
                // that the walk skips.
                self.chunk.truncate(len);
                read_up_to(self.file, &mut self.chunk, self.position, self.blocking)
            })
        };
        let filled = read.map_err(|source| match source.kind() {
            io::ErrorKind::WouldBlock => BatchIterError::WouldBlock,
            _ => BatchIterError::Io {
                position: self.position,
                source,
            },
        })?;
        self.chunk.truncate(filled);
        Ok(())
    }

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

#[cfg(test)]
mod tests {
    use std::os::unix::fs::FileExt;

    use super::*;
    use crate::batch::{BatchBuilder, BatchOptions};

    #[test]
    fn large_batches_are_verified_before_they_are_read_into_memory() {
        let mut builder = BatchBuilder::new(BatchOptions::default());
        builder.append(0, None, Some(&vec![7; UNVERIFIED_BYTES_MAX]), &[]);
        let legacy = crate::tests::message(0, 0, 0, None, Some(&vec![7; UNVERIFIED_BYTES_MAX]));
        for bytes in [builder.build().to_vec(), legacy] {
            let (file, size) = (tempfile::tempfile().unwrap(), bytes.len() as u64);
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

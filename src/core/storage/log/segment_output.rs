//! Writes the segment with which a compaction or a repair replaces a group of segments. Its files
//! are in the same directory and have the suffix `.cleaned` until `segment_swap` renames them.

#![deny(clippy::indexing_slicing)]

use std::io::IoSlice;
use std::path::PathBuf;

use super::Log;
use crate::batch::AnyBatch;
use crate::error::{CleanError, StorageError};
use crate::names::{CLEANED_SUFFIX, FileKind};
use crate::segment::{Segment, SegmentLimits};
use crate::txn_index::AbortedTxn;

/// A new segment that is being written. It collects batches until the buffer is full.
pub(crate) struct Output {
    segment: Segment,
    limits: SegmentLimits,

    /// Data of the next write. `batches` are the batches that it contains.
    buffer: Vec<u8>,
    batches: Vec<AnyBatch>,
    /// Size from which the buffer is written.
    buffer_bytes: usize,

    bytes_written: u64,
}

impl Output {
    /// Creates the files. Removes the files of an earlier, interrupted compaction.
    pub fn create(
        log: &Log,
        base_offset: i64,
        buffer_bytes: usize,
        now_ms: i64,
    ) -> Result<Self, CleanError> {
        let partition_dir = log.partition_dir().with_suffix(CLEANED_SUFFIX);
        Self::remove(log, base_offset)?;

        // The size of the segment does not change after compaction, so no disk space is
        // preallocated.
        let limits = SegmentLimits {
            reserved_bytes: 0,
            ..log.limits()
        };
        Ok(Self {
            segment: Segment::create(&partition_dir, base_offset, limits, now_ms)?,
            limits,
            buffer: Vec::new(),
            batches: Vec::new(),
            buffer_bytes,
            bytes_written: 0,
        })
    }

    /// Appends a complete batch. Returns the number of bytes that this call has written to the
    /// disk, which is 0 while the buffer has room.
    pub fn push(&mut self, batch: &AnyBatch, bytes: &[u8]) -> Result<u64, CleanError> {
        self.buffer.extend_from_slice(bytes);
        self.batches.push(*batch);
        if self.buffer.len() < self.buffer_bytes {
            return Ok(0);
        }
        self.write()
    }

    /// Returns the path of the `.log` file.
    pub fn path(&self) -> PathBuf {
        self.segment.log().path()
    }

    /// Appends an entry to the transaction index.
    pub fn push_aborted(&self, txn: &AbortedTxn) -> Result<(), CleanError> {
        Ok(self.segment.txn_index().append(txn)?)
    }

    /// Removes existing output files.
    pub fn remove(log: &Log, base_offset: i64) -> Result<(), StorageError> {
        let dir = log.partition_dir().with_suffix(CLEANED_SUFFIX);
        let paths = FileKind::ALL.map(|kind| dir.file(kind, base_offset));
        paths
            .iter()
            .filter(|path| path.exists())
            .try_for_each(|path| dir.disk.remove(path))
    }

    /// Removes incomplete output, which would otherwise remain until the next start.
    pub fn discard(log: &Log, base_offset: i64) {
        if let Err(error) = Self::remove(log, base_offset) {
            tracing::debug!(
                partition = %log.topic_partition(),
                %error,
                "failed to delete temporary segment files"
            );
        }
    }

    /// Returns the size of all batches, including those in the buffer.
    pub fn size_bytes(&self) -> u64 {
        self.bytes_written + self.buffer.len() as u64
    }

    pub fn bytes_written(&self) -> u64 {
        self.bytes_written
    }

    /// Completes and syncs the files, and returns the size of the segment. The `.log` file gets the
    /// modification time of `last`, the last replaced segment, because retention and the removal of
    /// old tombstones depend on that time.
    pub fn finish(mut self, last: &Segment) -> Result<u64, CleanError> {
        self.write()?;
        self.segment.seal()?;
        self.segment.sync(true)?;

        let path = self.segment.log().path();
        let modified = last
            .open_log()?
            .metadata()
            .and_then(|metadata| metadata.modified());
        let file = self.segment.open_log()?;
        modified
            .and_then(|modified| file.set_modified(modified))
            .map_err(StorageError::io("date", &path))?;

        Ok(self.bytes_written)
    }

    /// Writes the buffer, and returns its size.
    fn write(&mut self) -> Result<u64, CleanError> {
        if self.buffer.is_empty() {
            return Ok(0);
        }

        let written = self.buffer.len() as u64;
        let parts = &mut [IoSlice::new(&self.buffer)];
        self.segment
            .append(parts, self.batches.iter().copied(), self.limits)?;

        self.bytes_written += written;
        self.buffer.clear();
        self.batches.clear();
        Ok(written)
    }
}

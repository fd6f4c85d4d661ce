//! Look-ups of batches in a segment. [`Blocking`] determines whether they may wait for the disk.
//!
//! A look-up takes the nearest entry of the sparse offset index, and *walks* over the batch headers
//! from there. It skips the `damaged_ranges`, the parts of the log whose batches are known to be
//! invalid or missing. `end` is the file position at which it stops. If the index is wrong, the
//! walk starts at the beginning of the segment.

#![deny(clippy::indexing_slicing)]

use std::fs::File;
use std::sync::Arc;

use bytes::Bytes;

use super::Segment;
use crate::batch::AnyBatch;
use crate::batch_iter::{
    BatchIter, DamagedRange, HEADER_CHUNK_BYTES, PositionedBatch, batches_at, header_at,
};
use crate::error::Result;
use crate::index_file::Split;
use crate::offset_index::OffsetPosition;
use crate::reads::Blocking;

impl Segment {
    /// Like [`Segment::open_log`], for a look-up.
    pub(crate) fn open_log_with(&self, blocking: Blocking) -> Result<Arc<File>> {
        self.touch();
        self.log.open(blocking)
    }

    /// Returns the first batch before position `end` that contains `offset` or a later one.
    pub(crate) fn find(
        &self,
        offset: i64,
        end: u64,
        damaged_ranges: &[DamagedRange],
        blocking: Blocking,
    ) -> Result<Option<PositionedBatch>> {
        // An empty segment may have no file yet.
        if end == 0 {
            return Ok(None);
        }

        let file = self.open_log_with(blocking)?;
        // A batch contains `offset` or a later one if it ends after the previous offset.
        let previous_offset = offset - 1;
        let mut walk = self.batches_after(&file, previous_offset, end, damaged_ranges, blocking)?;
        while let Some(positioned) = walk.next_header() {
            let positioned = positioned.map_err(|error| self.walk_failed(error))?;
            if positioned.batch.last_offset() >= offset {
                return Ok(Some(positioned));
            }
        }
        Ok(None)
    }

    /// Like [`Segment::find`], for reads of records: consumers and followers usually request the
    /// batch after their last one.
    pub(crate) fn find_next_read(
        &self,
        offset: i64,
        end: u64,
        damaged_ranges: &[DamagedRange],
        blocking: Blocking,
    ) -> Result<Option<PositionedBatch>> {
        // The remembered position is only a hint: other readers overwrite it, and it takes no
        // account of damage. It is used only if the batch there starts exactly at `offset`.
        if let Some(position) = self.next_read.position(offset - self.base_offset)
            && damaged_ranges.is_empty()
            && let Some(next) = self.batch_at(position, end, blocking)?
            && next.first_offset() == offset
        {
            return Ok(Some(next));
        }

        self.find(offset, end, damaged_ranges, blocking)
    }

    /// Remembers that a read has returned only this batch, so that the next one continues after it.
    pub(crate) fn set_next_read(&self, last_read: &PositionedBatch) {
        self.next_read.set_after(last_read, self.base_offset);
    }

    /// Returns the position of the batch that starts with `offset`, if it is one of the last ones
    /// that this process has appended.
    pub(crate) fn recent_position(&self, offset: i64) -> Option<u64> {
        self.recent.position(offset - self.base_offset)
    }

    /// Like [`Segment::batch_at`], but also returns all bytes up to `end`, from the same read.
    pub(crate) fn copy_batches(
        &self,
        position: u64,
        end: u64,
        blocking: Blocking,
    ) -> Result<Option<(PositionedBatch, Bytes)>> {
        let file = self.open_log_with(blocking)?;
        batches_at(&file, position, end, blocking).map_err(|error| self.walk_failed(error))
    }

    /// Returns the batch that starts at `position`, if there is one.
    pub(crate) fn batch_at(
        &self,
        position: u64,
        end: u64,
        blocking: Blocking,
    ) -> Result<Option<PositionedBatch>> {
        let file = self.open_log_with(blocking)?;
        header_at(&file, position, end, blocking).map_err(|error| self.walk_failed(error))
    }

    /// Returns the offset of the first record of a batch. The header of a compressed message set of
    /// magic 0 or 1 contains only the last offset.
    pub(super) fn first_record_offset(&self, positioned: &PositionedBatch) -> Result<i64> {
        if let AnyBatch::Current(header) = positioned.batch {
            return Ok(header.base_offset);
        }

        let file = self.open_log()?;
        let mut walk = BatchIter::one(&file, positioned.position, positioned.end());
        let bytes = walk
            .front(positioned, usize::MAX)
            .map_err(|error| self.walk_failed(error))?;
        Ok(positioned.batch.first_offset(bytes))
    }

    /// Iterates over all batches that end after `offset`, possibly starting with earlier ones.
    pub(crate) fn batches_after<'a>(
        &self,
        file: &'a File,
        offset: i64,
        end: u64,
        damaged_ranges: &[DamagedRange],
        blocking: Blocking,
    ) -> Result<BatchIter<'a>> {
        let lookup = self.offset_index.around(offset, blocking);
        let Split { before, after, .. } = self.entries_or_empty_if_truncated(lookup, blocking)?;
        let walk_from = |position: u32| {
            let walk = self.walk_headers(file, u64::from(position), end, damaged_ranges);
            walk.with_blocking(blocking)
        };

        // `before` is the last index entry up to `offset`, and `after` is the next one. The walk
        // normally starts at `before`, although that batch ends too early to be needed. With large
        // batches, the batch of `after` is often the next one, and starting there saves a read.
        if let (Some(before), Some(after)) = (before, after)
            && damaged_ranges.is_empty()
            && are_in_separate_reads(before, after)
        {
            let mut walk = walk_from(after.position);
            let skips_no_batch = walk
                .is_at(before.offset + 1)
                .map_err(|error| self.walk_failed(error))?;
            if skips_no_batch {
                return Ok(walk);
            }
        }

        let position = match before {
            Some(entry) => self.check_start_position(entry, damaged_ranges, blocking)?,
            None => 0,
        };
        Ok(walk_from(position))
    }

    /// Checks an index entry, and returns the position at which a walk from it starts. If the entry
    /// is wrong, requests a new index and returns the start of the segment.
    fn check_start_position(
        &self,
        entry: OffsetPosition,
        damaged_ranges: &[DamagedRange],
        blocking: Blocking,
    ) -> Result<u32> {
        // An entry that points into a damaged range has no batch. The walk starts at that range,
        // and skips it.
        let enclosing_range = damaged_ranges.iter().find(|range| {
            range.segment_base == self.base_offset
                && (range.position..range.end).contains(&u64::from(entry.position))
                && range.first_offset <= entry.offset
        });
        if let Some(range) = enclosing_range {
            return Ok(u32::try_from(range.position).unwrap_or(0));
        }

        if self.is_valid_entry(entry, blocking)? {
            return Ok(entry.position);
        }

        self.report_damaged_index();
        // Iterating from the start of the segment takes long.
        blocking.check()?;
        Ok(0)
    }
}

/// Returns whether a walk from `before` needs more than one read of headers to reach `after`.
fn are_in_separate_reads(before: OffsetPosition, after: OffsetPosition) -> bool {
    let distance_bytes = after.position.saturating_sub(before.position) as usize;
    distance_bytes > HEADER_CHUNK_BYTES
}

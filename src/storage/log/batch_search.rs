//! Decides which batches of a damaged segment belong to the log, and finds the next one after damage.
//!
//! The checksum of a batch covers neither its offset nor its position, so a valid checksum is not sufficient. The offset may
//! be damaged, the batch may be part of a record, or the disk may have written it to the wrong place.

#![deny(clippy::indexing_slicing)]

use std::cell::Cell;
use std::cmp::Ordering;
use std::fs::File;

use super::damaged_batch::{
    SearchStart, after_legacy_message, first_record_offset, header_at, none_if_invalid, search_start,
    search_start_from_header, valid_at,
};
use crate::batch::{AnyBatch, BatchHeader, HEADER_BYTES, header};
use crate::batch_iter::{BatchIter, BatchIterError, PositionedBatch};
use crate::reads::{Blocking, read_up_to};

type Result<T> = std::result::Result<T, BatchIterError>;

/// Number of bytes that are read at a time when searching for the next valid batch after damage.
const SEARCH_CHUNK_BYTES: usize = 1 << 20;
/// Maximum size of a write that the disk is assumed to misplace.
const MISPLACED_BYTES_MAX: u64 = 1 << 20;
/// A batch is large if it exceeds this size: twice the default of `max.message.bytes`.
const LARGE_BATCH_BYTES: u64 = 2 << 20;
/// Limit for the total size of the invalid batches that the search verifies, as a multiple of the segment size. Beyond it, the
/// search ignores large batches. Damaged batches do not overlap, but a record may contain thousands of headers that each declare
/// the rest of the segment.
const INVALID_BYTES_FACTOR_MAX: u64 = 8;

/// A segment file and the constraints for its batches.
pub(super) struct BatchSearch<'a> {
    pub file: &'a File,
    pub size: u64,
    pub base: i64,
    /// Base offset of the next segment, or `None` for the last one.
    pub next_base: Option<i64>,
    /// Whether the log was never compacted.
    pub is_gapless: bool,
    pub recovery_point: i64,
    /// Total size of the batches with an invalid checksum that the search has verified.
    pub invalid_bytes: Cell<u64>,
}

/// Estimated location of a batch that is damaged, torn or out of order.
struct InvalidBatch {
    /// Offset after the previous batch.
    expected: i64,
    /// Offset in the header, or `expected` if the header is not trusted.
    offset: i64,
    /// May be beyond the end of the file. Equals the start position if there is no plausible header.
    end: u64,
}

impl InvalidBatch {
    /// Returns whether `batch` would be out of order after this one. Offsets between `expected` and `offset` prove nothing,
    /// because `offset` may be damaged.
    fn cannot_precede(&self, batch: &PositionedBatch) -> bool {
        batch.first_offset() <= self.expected || batch.first_offset() == self.offset
    }
}

impl BatchSearch<'_> {
    /// Returns whether a batch is valid at a position where offset `expected` should follow. The checksum does not
    /// cover the offset, so a flipped bit in it looks like a gap. Accepting such a batch would make all following ones
    /// invalid.
    pub fn accepts(&self, positioned: &PositionedBatch, expected: i64) -> Result<bool> {
        Ok(self.fits(positioned)
            && match positioned.first_offset().cmp(&expected) {
                Ordering::Less => false,
                Ordering::Equal => true,
                Ordering::Greater => self.accepts_gap(positioned, expected)?,
            })
    }

    /// Returns whether the offset gap before a batch is valid. It is valid if the next batch has a higher offset. Without a
    /// next batch, another segment must follow, the log must be compacted, or the batch must be below the recovery point.
    fn accepts_gap(&self, positioned: &PositionedBatch, expected: i64) -> Result<bool> {
        let next_offset = positioned.batch.next_offset();
        Ok(match header_at(self.file, positioned.end(), self.size)? {
            Some(next_batch) if next_batch.first_offset() >= next_offset => true,
            // The next batch starts between `expected` and the end of this one, so the offset of this one is too high. If
            // it starts at or before `expected`, its own offset is damaged and proves nothing.
            Some(next_batch) if next_batch.first_offset() > expected => false,
            _ => {
                self.next_base.is_some()
                    || !self.is_gapless
                    || next_offset <= self.recovery_point
                    || first_record_offset(self.file, positioned)? == expected
            }
        })
    }

    /// Returns whether the last offset of a batch can be in this segment.
    fn fits(&self, positioned: &PositionedBatch) -> bool {
        i32::try_from(positioned.batch.last_offset().saturating_sub(self.base)).is_ok()
            && self
                .next_base
                .is_none_or(|base| positioned.batch.next_offset() <= base)
    }

    /// Like [`Self::accepts`], for a batch after damage. The damage explains an offset gap before the last batch of the
    /// file if it has at least one byte for each missing offset. A batch in the value of a record does not end with the
    /// file, because the headers of the record follow it.
    fn accepts_after_damage(&self, positioned: &PositionedBatch, start: SearchStart) -> Result<bool> {
        let missing_offsets = u64::try_from(positioned.first_offset().saturating_sub(start.offset));
        let damaged_bytes = positioned.position.saturating_sub(start.offset_position);
        let is_last = positioned.end() == self.size && self.fits(positioned);
        Ok(
            (is_last && missing_offsets.is_ok_and(|missing| missing <= damaged_bytes))
                || self.accepts(positioned, start.offset)?,
        )
    }

    /// Skips valid batches from `position` on, at most until `limit`. Returns the position and the offset after them.
    pub fn skip_valid(&self, position: u64, limit: u64, mut expected: i64) -> Result<(u64, i64)> {
        let mut walk = BatchIter::batches(self.file, position, self.size);
        loop {
            let position = walk.position();
            match none_if_invalid(walk.next_complete())? {
                Some((positioned, _)) if position < limit && self.accepts(&positioned, expected)? => {
                    expected = positioned.batch.next_offset();
                }
                _ => return Ok((position, expected)),
            }
        }
    }

    /// Checks whether `batch` starts a misplaced copy of later batches. If so, returns the first batch after the copy.
    ///
    /// A copy is followed by an invalid batch and then by lower offsets.
    fn after_misplaced_copy(
        &self,
        batch: &PositionedBatch,
        start: SearchStart,
    ) -> Result<Option<PositionedBatch>> {
        let limit = self.size.min(batch.end() + MISPLACED_BYTES_MAX);
        let (position, expected) = self.skip_valid(batch.end(), limit, batch.batch.next_offset())?;
        if position >= limit {
            return Ok(None);
        }
        let next = self.find_valid(SearchStart { position, ..start })?;
        let Some(first_after_copy) = next.filter(|next| next.first_offset() <= batch.first_offset()) else {
            return Ok(None);
        };
        let invalid = self.invalid_batch_at(position, expected)?;
        let is_copy = self.lower_offsets_continue(&first_after_copy, &invalid, start)?;
        Ok(is_copy.then_some(first_after_copy))
    }

    /// Returns whether the lower offsets that start at `first` continue beyond the end of `invalid`. Batches before that end
    /// prove nothing, because they may be part of a record.
    fn lower_offsets_continue(
        &self,
        first: &PositionedBatch,
        invalid: &InvalidBatch,
        start: SearchStart,
    ) -> Result<bool> {
        let mut walk = BatchIter::batches(self.file, first.position, self.size);
        while let Some((next, _)) = none_if_invalid(walk.next_complete())?
            && invalid.cannot_precede(&next)
        {
            // The end of the file also counts: a batch inside a record ends there only if the write was torn at that byte.
            if next.end() > invalid.end || (next.end() == self.size && invalid.end > self.size) {
                return Ok(true);
            }
        }
        // The loop stops at further damage, so also search after the invalid batch.
        let position = invalid.end;
        let next = self.find_valid(SearchStart { position, ..start })?;
        Ok(next.is_some_and(|next| invalid.cannot_precede(&next)))
    }

    /// Locates the invalid batch at `position`, where offset `expected` should follow.
    fn invalid_batch_at(&self, position: u64, expected: i64) -> Result<InvalidBatch> {
        if let Some(batch) = valid_at(self.file, position, self.size)? {
            // Only the offset is wrong.
            return Ok(InvalidBatch {
                expected,
                offset: expected,
                end: batch.end(),
            });
        }
        // Arbitrary bytes often look like a header of magic 0.
        let header = header_at(self.file, position, u64::MAX)?.filter(|header| {
            matches!(header.batch, AnyBatch::Current(_))
                && header.first_offset() >= expected
                && self.fits(header)
        });
        let Some(header) = header else {
            return Ok(InvalidBatch {
                expected,
                offset: expected,
                end: position,
            });
        };
        let offset = header.first_offset();
        // The length may be damaged.
        let end = search_start_from_header(self.file, position, self.size, offset)?
            .map_or(header.end(), |after| after.position);
        Ok(InvalidBatch {
            expected,
            offset,
            end,
        })
    }

    /// Searches the valid batches from `position` on for the start of a misplaced copy of later batches. Returns its position and
    /// the offset that should follow there.
    ///
    /// The copy looks like an offset gap, but the next valid batch after the copy has an offset from that gap.
    pub fn find_misplaced_copy(&self, position: u64, mut expected: i64) -> Result<Option<(u64, i64)>> {
        let (end, _) = self.skip_valid(position, self.size, expected)?;
        if end == self.size {
            return Ok(None);
        }
        let (mut walk, mut after_end) = (BatchIter::headers(self.file, position, end), None);
        while let Some(batch) = walk.next_header().transpose()? {
            // The offset of a compressed message set of magic 0 or 1 always looks like a gap.
            if batch.first_offset() > expected && matches!(batch.batch, AnyBatch::Current(_)) {
                let start = SearchStart {
                    position: end,
                    offset: expected,
                    offset_position: batch.position,
                };
                if after_end.is_none() {
                    after_end = self.find_valid(start)?;
                }
                let Some(next) = after_end.map(|next| next.first_offset()) else {
                    return Ok(None);
                };
                // In a compacted log, two batches with the same offset do not show which one is the copy.
                if (expected..batch.first_offset()).contains(&next)
                    || (self.is_gapless && next == batch.first_offset())
                {
                    let is_copy = self.after_misplaced_copy(&batch, start)?.is_some();
                    return Ok(is_copy.then_some((batch.position, expected)));
                }
            }
            expected = batch.batch.next_offset();
        }
        Ok(None)
    }

    /// Returns the batch with which the log continues after the invalid one at `damage`. The damaged range may contain
    /// a misplaced copy of later batches.
    pub fn resume_after(&self, damage: u64, expected: i64) -> Result<Option<PositionedBatch>> {
        let start = search_start(self.file, damage, self.size, expected)?;
        if let Some(next) = after_legacy_message(self.file, damage, self.size)?
            && self.accepts_after_damage(&next, start)?
        {
            return Ok(Some(next));
        }
        let mut found = self.find_valid(start)?;
        while let Some(candidate) = found
            && let Some(later) = self.after_misplaced_copy(&candidate, start)?
        {
            found = Some(later);
        }
        Ok(found)
    }

    /// Returns the next valid batch at or after `from`.
    fn find_valid(&self, from: SearchStart) -> Result<Option<PositionedBatch>> {
        let mut start = from.position;
        let mut chunk = Vec::new();
        while start + (HEADER_BYTES as u64) <= self.size {
            let available = usize::try_from(self.size - start).unwrap_or(usize::MAX);
            chunk.resize(available.min(SEARCH_CHUNK_BYTES + HEADER_BYTES), 0);
            let filled = read_up_to(self.file, &mut chunk, start, Blocking::Allowed).map_err(|source| {
                BatchIterError::Io {
                    position: start,
                    source,
                }
            })?;
            chunk.truncate(filled);
            for (index, window) in chunk.windows(HEADER_BYTES).enumerate().take(SEARCH_CHUNK_BYTES) {
                if let Some(positioned) = plausible_batch(window, start + index as u64, from.offset)
                    && self.is_valid_candidate(&positioned)?
                    && self.accepts_after_damage(&positioned, from)?
                {
                    return Ok(Some(positioned));
                }
            }
            start += SEARCH_CHUNK_BYTES as u64;
        }
        Ok(None)
    }

    /// Returns whether a batch fits into the segment and has a valid checksum, subject to [`INVALID_BYTES_FACTOR_MAX`].
    fn is_valid_candidate(&self, candidate: &PositionedBatch) -> Result<bool> {
        // Compressed data resembles a batch header every few KiB, but the offset of such a false match is almost never in this
        // segment's range.
        if !self.fits(candidate) || candidate.end() > self.size {
            return Ok(false);
        }
        let size_bytes = candidate.batch.size_bytes() as u64;
        if size_bytes > LARGE_BATCH_BYTES && self.invalid_bytes.get() > self.size * INVALID_BYTES_FACTOR_MAX {
            return Ok(false);
        }
        let is_valid = valid_at(self.file, candidate.position, self.size)?.is_some();
        if !is_valid {
            self.invalid_bytes.set(self.invalid_bytes.get() + size_bytes);
        }
        Ok(is_valid)
    }
}

/// Checks a few header fields, so that a checksum is computed only at positions where a batch may start.
fn plausible_batch(window: &[u8], position: u64, next_offset: i64) -> Option<PositionedBatch> {
    if window.get(header::MAGIC_AT) != Some(&2) {
        return None;
    }
    let header = BatchHeader::parse(window).ok()?;
    let batch = AnyBatch::Current(header);
    (header.base_offset >= next_offset && header.last_offset_delta >= 0 && header.record_count >= 0)
        .then_some(PositionedBatch { batch, position })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::batch::{BatchBuilder, BatchOptions};

    #[test]
    fn read_errors_are_not_mistaken_for_damage() {
        let dir = tempfile::tempdir().unwrap();
        let write_only = File::create(dir.path().join("segment")).unwrap();
        let search = BatchSearch {
            file: &write_only,
            size: 1000,
            base: 0,
            next_base: None,
            is_gapless: true,
            recovery_point: 0,
            invalid_bytes: Cell::new(0),
        };
        let mut builder = BatchBuilder::new(BatchOptions::default());
        builder.append(1, None, Some(b"value"), &[]);
        let mut header = BatchHeader::parse(&builder.build()).unwrap();
        header.base_offset = 5;
        let after_gap = PositionedBatch {
            batch: AnyBatch::Current(header),
            position: 0,
        };
        assert!(search.accepts(&after_gap, 0).is_err());
        assert!(search.is_valid_candidate(&after_gap).is_err());
        assert!(search.invalid_batch_at(0, 0).is_err());
        assert!(after_legacy_message(&write_only, 0, search.size).is_err());
    }
}

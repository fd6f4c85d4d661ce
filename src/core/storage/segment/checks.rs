//! Detects that the files of a segment are wrong or missing, and requests their repair.
//!
//! The offset index and the time index have no checksums, and startup does not read most segments.
//! `Integrity` records what is still unchecked, and the checks run on first use. A wrong index is
//! reported to the *repair*, a background task that writes the segment again with new indexes.
//! Until then, a lookup that finds a wrong entry reads the segment from its start.
//!
//! The file has three parts:
//!
//! 1. Reporting: `report_damaged_index` requests the repair of a wrong or missing index.
//! 2. Wrong indexes: the checks of an index entry, of the length of an index, and of the maximum
//!    timestamp.
//! 3. Lost data: files that another process has removed, batches that are missing at the end of the
//!    log file, and *placeholders*. A placeholder is an empty segment that stands for removed
//!    segments. It takes its modification time from another segment, for time-based retention.

#![deny(clippy::indexing_slicing)]

use std::fs::File;
use std::sync::atomic::Ordering;

use super::integrity::Integrity;
use super::{OFFSET_SPAN_MAX, Segment};
use crate::batch::AnyBatch;
use crate::batch_iter::{BatchIter, DamagedRange};
use crate::error::{Result, StorageError};
use crate::index_file::{Entry, Split};
use crate::offset_index::OffsetPosition;
use crate::reads::Blocking;
use crate::time_index::TimestampOffset;

/// Reporting of damaged indexes.
impl Segment {
    /// Requests a rebuild of the indexes, and logs a warning for the first such request.
    pub(super) fn report_damaged_index(&self) {
        // The argument names the offsets that the repair must fetch from another replica. Only the
        // indexes are wrong here, so the range is empty and the repair copies the local batches.
        let offsets_to_fetch = self.base_offset..self.base_offset;
        let is_first = self.integrity.request_rewrite(offsets_to_fetch);
        if is_first {
            tracing::warn!(
                segment = %self.log.path().display(),
                "index does not match the segment; rebuilding it"
            );
            self.dir.disk.report_damage();
        }
    }

    /// Prevents the use of the transaction index, and requests a new one.
    pub(crate) fn reject_txn_index(&self) {
        self.txn_index.is_wrong.store(true, Ordering::Release);
        self.report_damaged_index();
    }

    pub(crate) fn integrity(&self) -> &Integrity {
        &self.integrity
    }
}

/// Detection of wrong indexes.
impl Segment {
    /// Returns whether an offset index entry points to a batch that starts at or before its offset.
    /// Older versions of Apache Kafka write one entry for several batches, so the batch may also
    /// end before that offset. The entries of an index that is already checked are all valid.
    pub(crate) fn is_valid_entry(&self, entry: OffsetPosition, blocking: Blocking) -> Result<bool> {
        if !self.integrity.has_unchecked_index() {
            return Ok(true);
        }

        let position = u64::from(entry.position);
        let Some(positioned) = self.batch_at(position, self.size_bytes(), blocking)? else {
            return Ok(false);
        };

        let offset_max = match positioned.batch {
            AnyBatch::Current(_) => entry.offset,
            // The entry may contain the first offset of a compressed message set, whose header has
            // only the last one. Any offset that the segment can address is therefore accepted.
            AnyBatch::Legacy(_) => self.base_offset.saturating_add(OFFSET_SPAN_MAX),
        };
        Ok((self.base_offset..=offset_max).contains(&positioned.first_offset()))
    }

    /// Returns whether a time index entry has the maximum timestamp of the batch at its offset.
    /// Otherwise, requests a new index. The entries of an index that is already checked are all
    /// valid.
    pub(crate) fn check_time_entry(
        &self,
        entry: TimestampOffset,
        damaged_ranges: &[DamagedRange],
        blocking: Blocking,
    ) -> Result<bool> {
        if !self.integrity.has_unchecked_index() {
            return Ok(true);
        }

        let found = self.find(entry.offset, self.size_bytes(), damaged_ranges, blocking)?;
        let is_valid = found.is_some_and(|found| found.batch.max_timestamp() == entry.timestamp);
        // A correct entry can refer to a damaged batch.
        if !is_valid && damaged_ranges.is_empty() {
            self.report_damaged_index();
        }
        Ok(is_valid)
    }

    /// Passes on the result of an index lookup. If the index is truncated, requests a new one and
    /// returns no entries, so that the caller iterates from the start of the segment.
    pub(crate) fn entries_or_empty_if_truncated<E>(
        &self,
        lookup: Result<Split<E>>,
        blocking: Blocking,
    ) -> Result<Split<E>> {
        // A lookup reports a corrupt index if the file is shorter than it was.
        if let Some(split) = none_if_corrupt(lookup)? {
            return Ok(split);
        }

        self.report_damaged_index();
        // Iterating from the start takes long, so it needs a thread that may block.
        blocking.check()?;
        Ok(Split {
            count: 0,
            before: None,
            after: None,
        })
    }

    /// Compares the maximum timestamp in the time index with the batches, and corrects it in
    /// memory. The index has no checksum, and retention would delete the segment too early if the
    /// timestamp were too low. Blocks.
    pub(crate) fn check_largest_timestamp(&self) -> Result<()> {
        if !self.integrity.has_unchecked_timestamp() {
            return Ok(());
        }

        // Start at the batch that the index names. Read the whole segment only if the result
        // differs.
        let indexed = self.largest_timestamp(Blocking::Allowed)?;
        let file = self.open_log()?;
        // The bound of `batches_after` is exclusive, and the batch at `indexed.offset` is needed.
        let previous_offset = indexed.offset - 1;
        // The walk only supplies a start position, so it is given no damaged ranges to skip.
        let damaged_ranges = &[];
        let walk = self.batches_after(
            &file,
            previous_offset,
            self.size_bytes(),
            damaged_ranges,
            Blocking::Allowed,
        )?;
        let actual = match self.largest_timestamp_from(&file, walk.position()) {
            Ok(actual) if actual.timestamp == indexed.timestamp => actual,
            // After an error, the offset index may have given a wrong start position.
            _ => self.largest_timestamp_from(&file, 0)?,
        };

        // Only raise the timestamp. One that is too high merely delays retention.
        let mut tail = self.tail.lock();
        let current = self.load_largest(&mut tail)?;
        if actual.timestamp > current.timestamp {
            tail.largest = Some(actual);
            self.report_damaged_index();
        }
        self.integrity.mark_timestamp_checked();
        Ok(())
    }

    /// Returns the maximum timestamp of the batches from `position` on. Fails at a damaged one.
    fn largest_timestamp_from(&self, file: &File, position: u64) -> Result<TimestampOffset> {
        let mut largest = TimestampOffset::start(self.base_offset);
        let mut walk = BatchIter::batches(file, position, self.size_bytes());
        loop {
            match walk.next_complete() {
                Some(Ok((positioned, _))) => largest.raise_to(&positioned.batch),
                None => return Ok(largest),
                Some(Err(error)) => return Err(self.walk_failed(error)),
            }
        }
    }
}

/// Detection of lost files and batches, and placeholders for lost segments.
impl Segment {
    /// Returns whether another process has removed a file. Blocks.
    pub(crate) fn has_missing_file(&self) -> bool {
        // The first segment of a new log has no files at all until its first append.
        let needs_log_file = self.size_bytes() > 0 || self.has_offset_or_time_index();
        (needs_log_file && !self.log.exists())
            || self.offset_index.is_missing()
            || self.time_index.is_missing()
            || (!self.txn_index.is_empty() && !self.txn_index.file().exists())
    }

    /// Replaces a missing offset index or time index by an empty one, and requests a rebuild.
    /// Requires the lock of the log.
    pub(crate) fn replace_missing_indexes(&self) -> Result<()> {
        if self.offset_index.is_missing() {
            self.offset_index.clear()?;
            self.report_damaged_index();
        }
        if self.time_index.is_missing() {
            self.time_index.clear()?;
            self.report_damaged_index();
        }
        Ok(())
    }

    /// Returns whether the last entry of the offset index or the time index is in `first..end`.
    ///
    /// Callers use this to find out whether the log file has lost batches. A gap after the last
    /// batch does not prove a loss, because compaction also removes offsets. An index entry in the
    /// gap does, because entries are written only for batches that were in the file.
    ///
    /// A corrupt index is not reliable, so it is treated as having no such entry.
    pub(crate) fn indexes_refer_to(&self, first: i64, end: i64) -> Result<bool> {
        let missing = first..end;
        let last_by_offset = self.offset_index.last();
        let last_by_time = self.time_index.last();

        // An empty index returns an entry for the start of the segment, and a preallocated one may
        // end with zeros. Neither entry describes a batch, and the `> 0` tests exclude both.
        let in_offset_index = none_if_corrupt(last_by_offset)?
            .is_some_and(|last| last.position > 0 && missing.contains(&last.offset));
        if in_offset_index {
            return Ok(true);
        }

        let in_time_index = none_if_corrupt(last_by_time)?
            .is_some_and(|last| last.timestamp > 0 && missing.contains(&last.offset));
        Ok(in_time_index)
    }

    /// Returns whether the segment has neither records nor indexes. Unless it is the active one, it
    /// holds the place of segments that were removed while the broker was stopped.
    pub(crate) fn is_placeholder(&self) -> bool {
        self.size_bytes() == 0 && !self.has_offset_or_time_index()
    }

    /// Gives the log file the modification time of that of `other`. Retention uses that time for a
    /// segment without records.
    pub(crate) fn copy_modified_time_from(&self, other: &Self) -> Result<()> {
        let modified = other
            .log
            .path()
            .metadata()
            .and_then(|other| other.modified());
        let file = self.open_log()?;
        modified
            .and_then(|modified| file.set_modified(modified))
            .map_err(StorageError::io("date", &self.log.path()))
    }
}

/// Converts the error for a damaged index to `None`.
fn none_if_corrupt<E>(lookup: Result<E>) -> Result<Option<E>> {
    match lookup {
        Ok(entry) => Ok(Some(entry)),
        Err(StorageError::Corrupt { .. }) => Ok(None),
        Err(error) => Err(error),
    }
}

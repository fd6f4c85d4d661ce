//! Checks the index entries and the maximum timestamp of a segment against its batches.
//!
//! The offset index and the time index have no checksums, and startup does not read most segments.
//! `Integrity` records what is still unchecked, and the checks run on first use. A wrong index is
//! reported to the *repair*, a background task that writes the segment again with new indexes.
//! Until then, a lookup that finds a wrong entry reads the segment from its start.

#![deny(clippy::indexing_slicing)]

use std::fs::File;
use std::sync::atomic::Ordering;

use super::integrity::Integrity;
use super::{OFFSET_SPAN_MAX, Segment};
use crate::batch::AnyBatch;
use crate::batch_iter::{BatchIter, BatchIterError};
use crate::error::{Result, StorageError};
use crate::index_file::{Entry, Split};
use crate::offset_index::OffsetPosition;
use crate::reads::Blocking;
use crate::time_index::TimestampOffset;

/// Converts the error for a damaged index to `None`.
fn none_if_corrupt<E>(lookup: Result<E>) -> Result<Option<E>> {
    match lookup {
        Ok(entry) => Ok(Some(entry)),
        Err(StorageError::Corrupt { .. }) => Ok(None),
        Err(error) => Err(error),
    }
}

impl Segment {
    pub(crate) fn integrity(&self) -> &Integrity {
        &self.integrity
    }

    /// Returns whether an offset index entry points to a batch that starts at or before its offset.
    /// Older versions of Apache Kafka write one entry for several batches, so the batch may also
    /// end before that offset.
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
            // only the last one.
            AnyBatch::Legacy(_) => self.base_offset.saturating_add(OFFSET_SPAN_MAX),
        };
        Ok((self.base_offset..=offset_max).contains(&positioned.first_offset()))
    }

    /// Returns whether another process has removed a file. Blocks.
    pub(crate) fn has_missing_file(&self) -> bool {
        // The first segment of a new log has no files at all until its first append.
        let needs_log_file = self.size_bytes() > 0 || self.has_some_index();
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

    /// Returns whether the segment has neither records nor indexes. Unless it is the active one, it
    /// holds the place of segments that were removed while the broker was stopped.
    pub(crate) fn is_placeholder(&self) -> bool {
        self.size_bytes() == 0 && !self.has_some_index()
    }

    /// Gives the log file the modification time of another one. Retention uses that time for a
    /// segment without records.
    pub(crate) fn date_like(&self, other: &Self) -> Result<()> {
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

    /// Requests a rebuild of the indexes, and reports the first such request.
    pub(super) fn report_damaged_index(&self) {
        // With an empty range, the repair takes all batches from this log.
        let is_first = self
            .integrity
            .request_rewrite(self.base_offset..self.base_offset);
        if is_first {
            tracing::warn!(
                segment = %self.log.path().display(),
                "index does not match the segment; rebuilding it"
            );
            self.dir.disk.report_damage();
        }
    }

    /// Passes on the result of an index lookup. If the index is truncated, requests a new one and
    /// returns no entries, so that the caller iterates from the start of the segment.
    pub(crate) fn unless_truncated<E>(
        &self,
        lookup: Result<Split<E>>,
        blocking: Blocking,
    ) -> Result<Split<E>> {
        let Err(StorageError::Corrupt { .. }) = lookup else {
            return lookup;
        };

        self.report_damaged_index();
        // Iterating from the start takes long, so it needs a thread that may block.
        blocking.check()?;
        Ok(Split {
            count: 0,
            before: None,
            after: None,
        })
    }

    /// Prevents the use of the transaction index, and requests a new one.
    pub(crate) fn reject_txn_index(&self) {
        self.txn_index.is_wrong.store(true, Ordering::Release);
        self.report_damaged_index();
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
        let walk = self.batches_after(
            &file,
            indexed.offset - 1,
            self.size_bytes(),
            &[],
            Blocking::Allowed,
        )?;
        let mut actual = self.largest_timestamp_from(&file, walk.position())?;
        if actual.timestamp != indexed.timestamp {
            actual = self.largest_timestamp_from(&file, 0)?;
        }

        // Only raise the timestamp. One that is too high merely delays retention, and `actual`
        // omits the batches after any damage.
        let mut tail = self.tail.lock();
        let current = self.load_largest(&mut tail)?;
        if actual.timestamp > current.timestamp {
            tail.largest = Some(actual);
            self.report_damaged_index();
        }
        self.integrity.mark_timestamp_checked();
        Ok(())
    }

    /// Returns the maximum timestamp of the batches from `position` up to the first damaged one.
    fn largest_timestamp_from(&self, file: &File, position: u64) -> Result<TimestampOffset> {
        let mut largest = TimestampOffset::start(self.base_offset);
        let mut walk = BatchIter::batches(file, position, self.size_bytes());
        loop {
            match walk.next_complete() {
                Some(Ok((positioned, _))) => largest.raise_to(&positioned.batch),
                None | Some(Err(BatchIterError::Batch { .. })) => return Ok(largest),
                Some(Err(error)) => return Err(self.walk_failed(error)),
            }
        }
    }

    /// Returns whether an index refers to an offset from `first` up to `end`. If the last batch
    /// ends before such an offset, the file has lost batches. The missing offsets alone prove
    /// nothing, because compaction removes offsets. Neither does an index that is damaged itself.
    pub(crate) fn indexes_refer_to(&self, first: i64, end: i64) -> Result<bool> {
        let missing = first..end;
        let last_by_offset = self.offset_index.last();
        let last_by_time = self.time_index.last();

        // An empty index returns a stand-in for the start of the segment, and a preallocated one
        // may end with zeros. The `> 0` tests exclude both.
        if let Some(last) = none_if_corrupt(last_by_offset)?
            && last.position > 0
            && missing.contains(&last.offset)
        {
            return Ok(true);
        }
        let last = none_if_corrupt(last_by_time)?;
        Ok(last.is_some_and(|last| last.timestamp > 0 && missing.contains(&last.offset)))
    }
}

//! A segment: a `.log` file with its offset index, time index and transaction index.
//!
//! Appending requires the lock of the log. Readers see the new batches after the segment size is
//! published. The [`Tail`] of the active segment holds the state for the next index entry.
//!
//! This file has the operations that change a segment. `lookup` finds its batches, and `checks`
//! compares its indexes with them.
//!
//! A segment is *completed* (sealed) when the log rolls and it stops growing. A *damaged range* is
//! a part of the `.log` file whose batches are invalid or missing. A *walk* is an iteration over
//! batches. `Blocking` says whether the calling thread may wait for the disk.

#![deny(clippy::indexing_slicing)]

mod checks;
mod integrity;
mod lookup;

use std::fs::File;
use std::io::IoSlice;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::UNIX_EPOCH;

use parking_lot::Mutex;

use crate::batch::AnyBatch;
use crate::batch_iter::{BatchIter, BatchIterError, DamagedRange, PositionedBatch};
use crate::config::LogConfig;
use crate::disk::{Durability, with_suffix};
use crate::error::{Result, StorageError};
use crate::names::{DELETED_SUFFIX, FileKind};
use crate::next_read::NextRead;
use crate::offset_index::{OffsetIndex, OffsetPosition};
use crate::partition_dir::{LazyFile, PartitionDir};
use crate::reads::Blocking;
use crate::recent_batches::RecentBatches;
use crate::time_index::{TimeIndex, TimestampOffset};
use crate::txn_index::{AbortedTxn, TxnIndex};
use integrity::Integrity;

/// Maximum range of offsets in a segment. The indexes store offsets relative to the base offset in
/// 31 bits.
pub(crate) const OFFSET_SPAN_MAX: i64 = i32::MAX as i64;

/// Log settings that affect segments.
#[derive(Clone, Copy, Debug)]
pub(crate) struct SegmentLimits {
    pub index_interval_bytes: u64,
    pub index_bytes_max: usize,
    /// Preallocated bytes for the log file, or 0.
    pub reserved_bytes: u64,
}

impl SegmentLimits {
    pub fn of(config: &LogConfig) -> Self {
        Self {
            index_interval_bytes: config.index_interval_bytes(),
            index_bytes_max: config.segment_index_bytes(),
            reserved_bytes: if config.preallocate {
                config.segment_bytes()
            } else {
                0
            },
        }
    }
}

/// The segments of a log in offset order; never empty.
pub(crate) type Segments = Vec<Arc<Segment>>;

/// Index of the segment that contains `offset`: the last one whose base offset is not greater.
/// Returns 0 if `offset` precedes all segments.
pub(crate) fn index_of(segments: &[Arc<Segment>], offset: i64) -> usize {
    segments
        .partition_point(|segment| segment.base_offset() <= offset)
        .saturating_sub(1)
}

/// The files of a log from one base offset on. They are opened on first use.
pub struct Segment {
    dir: Arc<PartitionDir>,
    base_offset: i64,
    log: LazyFile,
    size_bytes: AtomicU64,

    offset_index: OffsetIndex,
    time_index: TimeIndex,
    txn_index: TxnIndex,

    tail: Mutex<Tail>,
    /// Hint for the position at which a sequential reader continues.
    next_read: NextRead,
    recent: RecentBatches,
    /// Which batches and indexes must still be checked before they are used.
    integrity: Integrity,
    /// Whether the segment was used since the last check for inactive segments.
    touched: AtomicBool,
}

/// State for the next index entry, and the start time of the segment.
#[derive(Clone, Copy)]
struct Tail {
    bytes_since_index_entry: u64,
    /// Maximum timestamp so far; `None` until it is read from the time index.
    largest: Option<TimestampOffset>,
    first_batch_timestamp: Option<i64>,
    created_ms: i64,
}

/// The point from which a truncation removes the batches and the index entries of a segment.
#[derive(Clone, Copy)]
struct Cut {
    position: u64,
    offset: i64,
}

/// Construction and accessors.
impl Segment {
    /// Opens a segment. `exists` returns whether it has the index file of a type.
    pub(crate) fn open(
        dir: &Arc<PartitionDir>,
        base_offset: i64,
        limits: SegmentLimits,
        now_ms: i64,
        exists: impl Fn(FileKind) -> bool,
    ) -> Self {
        let log = LazyFile::new(Arc::clone(dir), FileKind::Log, base_offset);
        let bytes_max = limits.index_bytes_max;
        Self {
            base_offset,
            size_bytes: AtomicU64::new(log.size_on_disk()),
            log,
            offset_index: OffsetIndex::new(
                dir,
                base_offset,
                bytes_max,
                exists(FileKind::OffsetIndex),
            ),
            time_index: TimeIndex::new(dir, base_offset, bytes_max, exists(FileKind::TimeIndex)),
            txn_index: TxnIndex::new(Arc::clone(dir), base_offset, exists(FileKind::TxnIndex)),
            tail: Mutex::new(Tail {
                bytes_since_index_entry: 0,
                largest: None,
                first_batch_timestamp: None,
                created_ms: now_ms,
            }),
            dir: Arc::clone(dir),
            next_read: NextRead::default(),
            recent: RecentBatches::default(),
            integrity: Integrity::default(),
            touched: AtomicBool::new(false),
        }
    }

    /// First segment of a log without records, at offset 0. It has no files until the first append
    /// or a clean shutdown, because creating files takes most of the time when thousands of
    /// partitions are created.
    pub(crate) fn unwritten(dir: &Arc<PartitionDir>, limits: SegmentLimits, now_ms: i64) -> Self {
        Self::open(dir, 0, limits, now_ms, |_| false)
    }

    /// Creates a segment. The log file is created immediately, because its name contains the end
    /// offset of the previous segment; indexes are created with their first entry.
    pub(crate) fn create(
        dir: &Arc<PartitionDir>,
        base_offset: i64,
        limits: SegmentLimits,
        now_ms: i64,
    ) -> Result<Self> {
        // Reuse index files that a crash has left at this offset.
        let exists = |kind| dir.file(kind, base_offset).exists();
        let segment = Self::open(dir, base_offset, limits, now_ms, exists);
        segment.log.open_or_create()?;
        Ok(segment)
    }

    pub fn base_offset(&self) -> i64 {
        self.base_offset
    }

    pub fn size_bytes(&self) -> u64 {
        self.size_bytes.load(Ordering::Acquire)
    }

    pub(crate) fn offset_index(&self) -> &OffsetIndex {
        &self.offset_index
    }

    pub(crate) fn time_index(&self) -> &TimeIndex {
        &self.time_index
    }

    pub fn txn_index(&self) -> &TxnIndex {
        &self.txn_index
    }

    pub(crate) fn log(&self) -> &LazyFile {
        &self.log
    }

    /// Returns whether the segment has no file because it never had a record.
    fn is_unwritten(&self) -> bool {
        self.size_bytes() == 0 && !self.log.exists()
    }

    pub(crate) fn open_log(&self) -> Result<Arc<File>> {
        self.open_log_with(Blocking::Allowed)
    }

    /// Marks the segment as used, so that [`Segment::close_files_if_unused`] keeps its files open.
    fn touch(&self) {
        // Write only if the value changes, to avoid contention on the cache line.
        if !self.touched.load(Ordering::Relaxed) {
            self.touched.store(true, Ordering::Relaxed);
        }
    }
}

/// Appends.
impl Segment {
    /// Writes `batches`, given as `parts`, at the end. If it fails, [`Segment::undo_append`] must
    /// be called.
    pub(crate) fn append(
        &self,
        parts: &mut [IoSlice<'_>],
        batches: impl IntoIterator<Item = AnyBatch>,
        limits: SegmentLimits,
    ) -> Result<()> {
        let start = self.size_bytes();
        self.touch();

        // Only the first append may create the file. If another process has removed it later, a
        // write at `start` to a new file would leave zeros in place of the earlier batches.
        let file = match start {
            0 => self.log.open_or_create()?,
            _ => self.log.open(Blocking::Allowed)?,
        };
        if start == 0 && limits.reserved_bytes > 0 {
            self.dir.disk.preallocate(&file, limits.reserved_bytes);
        }

        self.dir
            .disk
            .write_at(&file, &|| self.log.path(), start, parts)?;

        // The tail and the size change only if all index entries could be added.
        let mut position = start;
        let mut tail = self.tail.lock();
        let mut new_tail = *tail;
        for batch in batches {
            self.add_to_indexes(&mut new_tail, &batch, position, limits)?;
            if let AnyBatch::Current(header) = &batch {
                self.recent
                    .push(header.base_offset - self.base_offset, position);
            }
            position += batch.size_bytes() as u64;
        }
        *tail = new_tail;
        self.size_bytes.store(position, Ordering::Release);
        Ok(())
    }

    /// Reverts a failed append at `start`, which may have left a partial batch or an index entry.
    pub(crate) fn undo_append(
        &self,
        start: u64,
        first_offset: i64,
        damaged_ranges: &[DamagedRange],
    ) -> Result<()> {
        // An append opens each file that it changes, so a closed file needs no undo. Opening it
        // here could fail for the same reason as the append, such as a lack of file descriptors.
        if !self.log.is_open() {
            return Ok(());
        }

        // `Segment::append` changes the size and the tail only if it succeeds. The caller may still
        // have failed in a later step, and then the tail must be restored too.
        let must_restore_tail = self.size_bytes() > start;
        self.cut_at(start)?;
        if self.offset_index.is_open() {
            self.clear_indexes_if_damaged(self.offset_index.truncate_to(first_offset))?;
        }
        if self.time_index.is_open() {
            self.clear_indexes_if_damaged(self.time_index.truncate_to(first_offset))?;
        }
        if self.txn_index.file().is_open() {
            self.truncate_txn_index(first_offset)?;
        }

        if must_restore_tail {
            self.measure_tail(damaged_ranges)?;
        }
        Ok(())
    }

    /// Adds the index entries for a batch at `position`, both for appends and for recovery.
    fn add_to_indexes(
        &self,
        tail: &mut Tail,
        batch: &AnyBatch,
        position: u64,
        limits: SegmentLimits,
    ) -> Result<()> {
        let mut largest = self.load_largest(tail)?;
        largest.raise_to(batch);
        tail.largest = Some(largest);
        if position == 0 {
            tail.first_batch_timestamp = Some(batch.max_timestamp());
        }

        if tail.bytes_since_index_entry > limits.index_interval_bytes {
            let position = u32::try_from(position).map_err(|_| {
                StorageError::corrupt(&self.log.path(), "it is larger than an index can address")
            })?;
            let offset = batch.last_offset();
            self.offset_index
                .append(OffsetPosition { offset, position })?;
            self.time_index.maybe_append(largest)?;
            tail.bytes_since_index_entry = 0;
        }
        tail.bytes_since_index_entry += batch.size_bytes() as u64;
        Ok(())
    }

    /// Completes the segment: adds the maximum timestamp to the time index and creates all files.
    pub(crate) fn seal(&self) -> Result<()> {
        self.recent.clear();

        // The first segment of a log has no file until its first append.
        if self.size_bytes() == 0 {
            self.log.open_or_create()?;
        }

        self.store_largest_timestamp()?;
        self.offset_index.complete()?;
        self.time_index.complete()
    }

    /// Releases preallocated space, by truncating the file to the size of its batches.
    pub(crate) fn release_reserved(&self) -> Result<()> {
        if self.is_unwritten() {
            return Ok(());
        }
        let file = self.open_log()?;
        self.dir
            .disk
            .truncate(&file, &self.log.path(), self.size_bytes())
    }

    /// Syncs the batches, and with `indexes` also the indexes.
    pub(crate) fn sync(&self, indexes: bool) -> Result<()> {
        self.log.sync()?;
        if indexes {
            self.offset_index.sync()?;
            self.time_index.sync()?;
            // An empty file is synced too, because a truncation may have removed its entries.
            self.txn_index.file().sync()?;
        }
        Ok(())
    }
}

/// Rebuild of the indexes.
impl Segment {
    /// Starts a rebuild of the indexes. [`Segment::reindex`] then adds the batches, and
    /// [`Segment::finish_rebuild`] completes it. No file changes until then.
    pub(crate) fn start_rebuild(&self) {
        self.offset_index.start_rebuild();
        self.time_index.start_rebuild();

        let mut tail = self.tail.lock();
        tail.bytes_since_index_entry = 0;
        tail.largest = None;
    }

    /// Adds the next batch to the indexes during a rebuild.
    pub(crate) fn reindex(
        &self,
        positioned: &PositionedBatch,
        limits: SegmentLimits,
    ) -> Result<()> {
        let mut tail = self.tail.lock();
        self.add_to_indexes(&mut tail, &positioned.batch, positioned.position, limits)
    }

    /// Updates the index files after a rebuild. `is_completed` is false for the active segment.
    pub(crate) fn finish_rebuild(
        &self,
        aborts: &[AbortedTxn],
        is_completed: bool,
        durability: Durability,
    ) -> Result<()> {
        // The transaction index comes first: startup trusts a segment as soon as the other two
        // exist.
        self.txn_index.replace(aborts, durability)?;

        if is_completed {
            self.store_largest_timestamp()?;
        }
        self.offset_index.finish_rebuild(durability)?;
        self.time_index.finish_rebuild(durability)?;

        if is_completed {
            self.seal()?;
        }
        Ok(())
    }

    pub(crate) fn has_offset_or_time_index(&self) -> bool {
        self.offset_index.exists() || self.time_index.exists()
    }

    /// Returns whether both index files contain all entries.
    pub(crate) fn has_all_indexes(&self) -> bool {
        self.offset_index.is_complete() && self.time_index.is_complete()
    }
}

/// Timestamps, for rolling and retention.
impl Segment {
    /// Maximum timestamp and the last offset of its batch, or (−1, base offset).
    pub(crate) fn largest_timestamp(&self, blocking: Blocking) -> Result<TimestampOffset> {
        let mut tail = self.tail.lock();
        if tail.largest.is_none() {
            // It must be read from the time index.
            blocking.check()?;
        }
        self.load_largest(&mut tail)
    }

    /// Returns the maximum timestamp of `tail`, which is loaded from the time index on first use.
    fn load_largest(&self, tail: &mut Tail) -> Result<TimestampOffset> {
        if let Some(largest) = tail.largest {
            return Ok(largest);
        }
        let last = self.time_index.last()?;
        tail.largest = Some(last);
        Ok(last)
    }

    /// Adds the maximum timestamp to the time index, unless that has it already.
    fn store_largest_timestamp(&self) -> Result<()> {
        let mut tail = self.tail.lock();
        let largest = self.load_largest(&mut tail)?;
        drop(tail);

        self.time_index.maybe_append(largest)
    }

    /// Maximum timestamp, or the modification time if no record has a timestamp. Used by retention.
    pub fn newest_ms(&self, blocking: Blocking) -> Result<i64> {
        let largest = self.largest_timestamp(blocking)?.timestamp;
        if largest >= 0 {
            return Ok(largest);
        }
        self.modified_ms()
    }

    /// Like [`Self::newest_ms`], but returns the modification time instead of a timestamp after
    /// `now_ms`. Otherwise, one such record would keep all later segments of a tiered topic on the
    /// disk (KAFKA-20609). Blocks.
    pub fn newest_past_ms(&self, now_ms: i64) -> Result<i64> {
        match self.newest_ms(Blocking::Allowed)? {
            newest_ms if newest_ms > now_ms => self.modified_ms(),
            newest_ms => Ok(newest_ms),
        }
    }

    /// Modification time of the log file.
    pub(crate) fn modified_ms(&self) -> Result<i64> {
        let path = self.log.path();
        let modified = path
            .metadata()
            .and_then(|metadata| metadata.modified())
            .map_err(StorageError::io("read", &path))?;

        let since_epoch = modified.duration_since(UNIX_EPOCH).unwrap_or_default();
        Ok(i64::try_from(since_epoch.as_millis()).unwrap_or(i64::MAX))
    }

    /// Returns the age of the segment: the time from its first batch to `batch_timestamp`, or the
    /// time since it was opened if that batch has no timestamp.
    pub(crate) fn age_ms(&self, now_ms: i64, batch_timestamp: i64) -> Result<i64> {
        if self.size_bytes() == 0 {
            return Ok(0);
        }

        let first = self.first_batch_timestamp()?;
        Ok(match first {
            Some(first) if first >= 0 => batch_timestamp.saturating_sub(first),
            _ => now_ms.saturating_sub(self.tail.lock().created_ms),
        })
    }

    /// Maximum timestamp of the first batch, or `None`.
    pub(crate) fn first_batch_timestamp(&self) -> Result<Option<i64>> {
        let mut tail = self.tail.lock();
        if tail.first_batch_timestamp.is_none()
            && let Some(Ok(first)) =
                BatchIter::one(&*self.open_log()?, 0, self.size_bytes()).next_header()
        {
            tail.first_batch_timestamp = Some(first.batch.max_timestamp());
        }
        Ok(tail.first_batch_timestamp)
    }
}

/// Walks over the batches.
impl Segment {
    /// Iterates over the batch headers from `position` to `end`, skipping damaged ranges.
    pub(crate) fn walk_headers<'a>(
        &self,
        file: &'a File,
        position: u64,
        end: u64,
        damaged_ranges: &[DamagedRange],
    ) -> BatchIter<'a> {
        let in_segment = damaged_ranges
            .iter()
            .filter(|range| range.segment_base == self.base_offset);
        BatchIter::headers(file, position, end).skipping_damage(in_segment.copied().collect())
    }

    /// Converts the error of an iteration over this segment. An invalid batch becomes
    /// [`StorageError::Corrupt`].
    pub(crate) fn walk_failed(&self, error: BatchIterError) -> StorageError {
        match error {
            BatchIterError::WouldBlock => StorageError::WouldBlock,
            BatchIterError::Io { source, .. } => StorageError::io("read", &self.log.path())(source),
            damaged @ BatchIterError::Batch { .. } => {
                StorageError::corrupt(&self.log.path(), damaged.to_string())
            }
        }
    }

    /// Returns the offset after the last batch, by iterating from the last index entry. The entry
    /// must match the batch at its position; otherwise records could be hidden and overwritten.
    pub(crate) fn next_offset(&self) -> Result<i64> {
        let size = self.size_bytes();
        let has_entries = self.offset_index.count() > 0;
        // Without entries, this is the start of the segment.
        let last = self.offset_index.last()?;
        let corrupt = |what: &str| StorageError::corrupt(&self.offset_index.path(), what);

        if has_entries {
            // The first batch never has an index entry. An entry with the base offset is therefore
            // invalid: it consists of zeros from a preallocated file.
            if last.offset <= self.base_offset {
                return Err(corrupt("its last entry is none"));
            }
            if u64::from(last.position) >= size {
                return Err(corrupt("its last entry points behind the end of the log"));
            }
        }

        // The offsets of the batches from that entry on must increase, and reach that of the entry.
        let file = self.open_log()?;
        let mut walk = self.walk_headers(&file, u64::from(last.position), size, &[]);
        let mut next = self.base_offset;
        while let Some(positioned) = walk.next_header() {
            let positioned = positioned.map_err(|error| self.walk_failed(error))?;
            if positioned.first_offset() < next {
                return Err(corrupt("its last entry does not point to a batch"));
            }
            next = positioned.batch.next_offset();
        }

        if has_entries && next <= last.offset {
            return Err(corrupt(
                "its last entry names an offset that the log does not reach",
            ));
        }
        Ok(next)
    }
}

/// Truncation.
impl Segment {
    /// Removes the batches that contain `offset` or later ones, and their index entries. Returns
    /// the first removed offset, which is less than `offset` if that is inside a batch or a damaged
    /// range.
    pub(crate) fn truncate_to(&self, offset: i64, damaged_ranges: &[DamagedRange]) -> Result<i64> {
        let Some(cut) = self.find_cut(offset, damaged_ranges)? else {
            return Ok(offset);
        };

        self.clear_indexes_if_damaged(self.offset_index.truncate_to(cut.offset))?;
        self.clear_indexes_if_damaged(self.time_index.truncate_to(cut.offset))?;
        self.truncate_txn_index(cut.offset)?;

        self.cut_at(cut.position)?;
        self.measure_tail(damaged_ranges)?;
        Ok(cut.offset)
    }

    /// Passes on the result of truncating the offset index or the time index. If that has found
    /// damage, empties the indexes instead, and requests new ones.
    fn clear_indexes_if_damaged(&self, truncated: Result<()>) -> Result<()> {
        if !truncated.as_ref().is_err_and(StorageError::is_damage) {
            return truncated;
        }

        // The maximum timestamp is read from the last entry of the offset index on. Without the
        // time index, it must be read from the start.
        self.offset_index.clear()?;
        self.time_index.clear()?;
        self.report_damaged_index();
        Ok(())
    }

    /// A damaged transaction index does not fail the truncation. It is rebuilt later.
    fn truncate_txn_index(&self, offset: i64) -> Result<()> {
        match self.txn_index.truncate_to(offset) {
            Err(error) if error.is_damage() => self.reject_txn_index(),
            truncated => truncated?,
        }
        Ok(())
    }

    /// Returns where a truncation to `offset` cuts the segment. Batches and damaged ranges are
    /// removed as a whole, so the cut moves back to the start of the first one that is affected.
    /// Returns `None` if the segment ends before `offset`.
    fn find_cut(&self, offset: i64, damaged_ranges: &[DamagedRange]) -> Result<Option<Cut>> {
        let first_damage = damaged_ranges
            .iter()
            .filter(|range| range.segment_base == self.base_offset && range.next_offset > offset)
            .min_by_key(|range| range.first_offset);
        let damage_cut = first_damage.map(|range| Cut {
            position: range.position,
            offset: offset.min(range.first_offset),
        });
        // Do not read the batches before the range: the caller has checked only those at `offset`.
        if first_damage.is_some_and(|range| range.first_offset <= offset) {
            return Ok(damage_cut);
        }

        let size = self.size_bytes();
        let Some(batch) = self.find(offset, size, damaged_ranges, Blocking::Allowed)? else {
            return Ok(damage_cut);
        };

        // In a segment of Apache Kafka, a compressed message set of magic 0 or 1 may start before
        // the base offset.
        let batch_offset = self.first_record_offset(&batch)?.max(self.base_offset);
        let position = match damage_cut {
            Some(cut) => cut.position.min(batch.position),
            None => batch.position,
        };
        Ok(Some(Cut {
            position,
            offset: offset.min(batch_offset),
        }))
    }

    /// Truncates the file at `position`. The caller updates the indexes.
    pub(crate) fn cut_at(&self, position: u64) -> Result<()> {
        let file = self.open_log()?;

        self.size_bytes.store(position, Ordering::Release);
        self.next_read.clear();
        self.recent.clear();
        // Later bytes will be written by this process, and so need no check.
        self.integrity.add_checked(position..u64::MAX);

        self.dir.disk.truncate(&file, &self.log.path(), position)
    }

    /// Rebuilds the [`Tail`] from the batches after the last index entry.
    fn measure_tail(&self, damaged_ranges: &[DamagedRange]) -> Result<()> {
        let mut largest = self.time_index.last()?;
        match self.raise_by_unindexed_batches(&mut largest, damaged_ranges) {
            // The file is already truncated, so an error would take the log directory offline. The
            // rebuild of the indexes finds this new damage, and corrects the timestamp.
            Err(error) if error.is_damage() => self.report_damaged_index(),
            raised => raised?,
        }

        let last_indexed = u64::from(self.offset_index.last()?.position);
        let mut tail = self.tail.lock();
        tail.largest = Some(largest);
        tail.bytes_since_index_entry = self.size_bytes().saturating_sub(last_indexed);
        tail.first_batch_timestamp = None;
        Ok(())
    }

    /// Raises `largest` to the timestamps of the intact batches from the last index entry on.
    fn raise_by_unindexed_batches(
        &self,
        largest: &mut TimestampOffset,
        damaged_ranges: &[DamagedRange],
    ) -> Result<()> {
        let file = self.open_log()?;
        let size = self.size_bytes();
        let mut walk =
            self.batches_after(&file, i64::MAX, size, damaged_ranges, Blocking::Allowed)?;

        while let Some(positioned) = walk.next_header() {
            let positioned = positioned.map_err(|error| self.walk_failed(error))?;
            largest.raise_to(&positioned.batch);
        }
        Ok(())
    }
}

/// Closing, deletion and replacement of the files.
impl Segment {
    /// Closes files and memory maps. Requires the lock of the log.
    pub(crate) fn release(&self) {
        self.log.close();
        self.offset_index.release();
        self.time_index.release();
        self.txn_index.file().close();
    }

    /// Like [`Segment::release`], if the segment was not used since the last call. Writes buffered
    /// index entries.
    pub(crate) fn close_files_if_unused(&self) -> Result<()> {
        let was_used = self.touched.swap(false, Ordering::Relaxed);
        if was_used {
            return Ok(());
        }

        self.offset_index.flush_buffer()?;
        self.time_index.flush_buffer()?;
        self.release();
        Ok(())
    }

    /// Renames the files and returns their new names for deletion.
    pub(crate) fn mark_deleted(&self) -> Result<Vec<PathBuf>> {
        self.mark_files_deleted(&FileKind::ALL)
    }

    /// Like [`Segment::mark_deleted`], for some types of files.
    pub(crate) fn mark_files_deleted(&self, kinds: &[FileKind]) -> Result<Vec<PathBuf>> {
        let mut renamed = Vec::new();
        for kind in kinds {
            let path = self.dir.file(*kind, self.base_offset);
            if path.exists() {
                let to = with_suffix(&path, DELETED_SUFFIX);
                self.dir.disk.rename(&path, &to)?;
                renamed.push(to);
            }
        }
        Ok(renamed)
    }

    /// Opens the files before they are replaced, so that current readers can continue to use them.
    pub(crate) fn pin(&self) -> Result<()> {
        self.log.open(Blocking::Allowed)?;

        // Reading an index opens it. A damaged one may be the reason for the replacement.
        let errors = [
            self.offset_index.last().err(),
            self.time_index.last().err(),
            self.txn_index.entries().err(),
        ];
        for error in errors.into_iter().flatten() {
            if !error.is_damage() {
                return Err(error);
            }
        }
        Ok(())
    }
}

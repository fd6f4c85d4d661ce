//! Reads: maps an offset to the file range that a Fetch response contains.
//!
//! No lock is taken, except by the checks of old segments (`integrity`). A read starts with the
//! batch that contains the offset, ends before the limit of the reader, and stays within one
//! segment. The last batch may be truncated, which clients handle.
//!
//! A read normally copies only the header of its first batch. If the reader permits it, a short
//! read at the end of the log copies all of its batches with the same system call.
//!
//! A *damaged range* consists of offsets whose batches are corrupt or lost. A read ends before such
//! a range, and fails if it starts in it. To *check* or *verify* batches means to test their
//! checksums and the order of their offsets, which may reveal new damaged ranges.

#![deny(clippy::indexing_slicing)]

use std::ops::Range;
use std::sync::Arc;

use arc_swap::Guard;
use bytes::Bytes;
use ottla_base::FileSlice;

use super::Log;
use super::state::End;
use crate::batch::{AnyBatch, ValidBatch};
use crate::batch_iter::{DamagedRange, PositionedBatch};
use crate::error::StorageError;
use crate::reads::Blocking;
use crate::segment::{Segment, Segments, index_of};
use crate::txn_index::AbortedTxn;

/// Upper limit of a read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReadBound {
    /// For consumers with `read_uncommitted`.
    HighWatermark,
    /// For consumers with `read_committed`.
    LastStable,
    /// For followers and the broker itself.
    LogEnd,
}

/// Reason for a failed read.
#[derive(Debug, thiserror::Error)]
pub enum ReadError {
    #[error("offset {offset} is outside the range {log_start} to {log_end}")]
    OffsetOutOfRange {
        offset: i64,
        log_start: i64,
        log_end: i64,
    },
    #[error("the records are in remote storage")]
    Tiered,
    /// The read would skip an offset gap, or depend on the transaction markers in it, before
    /// [`Log::compare_gaps_with_remote`] has run.
    #[error("the records may be in remote storage, whose metadata is not loaded yet")]
    RemoteUnknown,
    /// The read would have to skip the records from `first_offset` up to `next_offset`, which are
    /// unreadable because of damage.
    #[error("records from offset {first_offset} to {next_offset} are damaged")]
    Corrupt { first_offset: i64, next_offset: i64 },
    #[error(transparent)]
    Storage(#[from] StorageError),
}

impl ReadError {
    /// Returns the first offset after the requested one that the log may have, if the error shows
    /// it. `i64::MAX` means that there is none, because the request was beyond the log end.
    pub fn next_readable_offset(&self) -> Option<i64> {
        match *self {
            Self::Corrupt { next_offset, .. } => Some(next_offset),
            Self::OffsetOutOfRange {
                offset, log_start, ..
            } if offset < log_start => Some(log_start),
            Self::OffsetOutOfRange { .. } => Some(i64::MAX),
            Self::Tiered | Self::RemoteUnknown | Self::Storage(_) => None,
        }
    }
}

/// Parameters of [`Log::read`].
#[derive(Clone, Copy, Debug)]
pub struct ReadOptions<'a> {
    pub offset: i64,
    pub max_bytes: usize,
    pub bound: ReadBound,
    /// Return the first batch completely, even if it is larger than `max_bytes`.
    pub min_one_batch: bool,
    /// Verify the batches even if this process has written or already checked them. For readers
    /// that copy or load the log.
    pub verify: bool,
    /// An appended batch that the reader has in memory. If it is all that the reader may read, the
    /// file is not read. The log must not have been truncated since the reader received it.
    pub new_batch: Option<&'a ValidBatch>,
    /// Size up to which recently appended batches are returned as [`InMemory::Copy`].
    pub copy_bytes_max: usize,
    pub blocking: Blocking,
}

impl ReadOptions<'_> {
    /// Reads at least one batch, starting with the one that contains `offset`. The read may block.
    pub fn new(offset: i64, max_bytes: usize, bound: ReadBound) -> Self {
        Self {
            offset,
            max_bytes,
            bound,
            min_one_batch: true,
            verify: false,
            new_batch: None,
            copy_bytes_max: 0,
            blocking: Blocking::Allowed,
        }
    }
}

/// An aborted transaction whose data starts at `first_offset`. Clients discard the records of the
/// producer up to the abort marker.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct AbortedRange {
    pub producer_id: i64,
    pub first_offset: i64,
}

/// The content of the file range of a read.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum InMemory {
    /// The range is exactly [`ReadOptions::new_batch`].
    NewBatch(ValidBatch),
    /// The bytes were read from the file.
    Copy(Bytes),
}

/// Result of a read.
#[derive(Clone, Debug)]
pub struct ReadResult {
    /// `None` if there is nothing to read or the first batch does not fit.
    pub slice: Option<FileSlice>,
    /// The content of `slice`, if the reader need not read it from the file.
    pub in_memory: Option<InMemory>,
    /// Batches from remote storage, which are in no file. If they are set, `slice` is `None`.
    pub downloaded: Option<Bytes>,
    /// Base offset of the first batch in `slice`, or the requested offset.
    pub first_offset: i64,
    pub high_watermark: i64,
    pub last_stable_offset: i64,
    pub log_start_offset: i64,
    pub log_end_offset: i64,

    /// The first batch exceeds `max_bytes` and was omitted.
    pub first_batch_too_large: bool,
    /// More data is available in later segments.
    pub has_more: bool,

    /// `Some`, possibly empty, only for [`ReadBound::LastStable`].
    pub aborted: Option<Vec<AbortedRange>>,
    /// Epoch and end offset at which the reader's log diverges from this one. Set by the partition.
    pub diverging_epoch: Option<(i32, i64)>,
}

impl ReadResult {
    /// Returns a result without records and with unknown offsets.
    pub fn empty() -> Self {
        Self {
            slice: None,
            in_memory: None,
            downloaded: None,
            first_offset: -1,
            high_watermark: -1,
            last_stable_offset: -1,
            log_start_offset: -1,
            log_end_offset: -1,
            first_batch_too_large: false,
            has_more: false,
            aborted: None,
            diverging_epoch: None,
        }
    }

    /// Returns the size of the records, whether they are local or downloaded.
    pub fn records_bytes(&self) -> usize {
        match &self.slice {
            Some(slice) => slice.len,
            None => self.downloaded.as_ref().map_or(0, Bytes::len),
        }
    }
}

/// Segment and positions of a read.
struct ReadSpan {
    /// Index of `segment` in the segment list.
    index: usize,
    segment: Arc<Segment>,
    first: PositionedBatch,
    /// Position up to which the reader may read, regardless of `max_bytes`.
    end: u64,
    /// The content of the segment from `first` to `end`. A single batch, or at most `max_bytes`.
    in_memory: Option<InMemory>,
}

/// A span, with the segment list to which its index refers.
type Located = (Guard<Arc<Segments>>, ReadSpan);

impl Log {
    /// Reads up to `max_bytes` from the batch that contains `offset`, below `bound`. Never skips a
    /// known damaged range.
    #[inline]
    pub fn read(&self, options: &ReadOptions<'_>) -> Result<ReadResult, ReadError> {
        let outcome = self.try_read(options);

        // The first batch normally contains the requested offset.
        if matches!(&outcome, Ok(result) if result.first_offset <= options.offset) {
            return outcome;
        }
        self.retry_read(*options, outcome)
    }

    /// Continues a read whose first attempt has failed or has skipped offsets. The read is repeated
    /// as long as an attempt reveals something new about the log.
    #[cold]
    fn retry_read(
        &self,
        mut options: ReadOptions<'_>,
        mut outcome: Result<ReadResult, ReadError>,
    ) -> Result<ReadResult, ReadError> {
        loop {
            // The segment may have been deleted between reading the segment list and opening the
            // file. The second attempt uses the new list.
            if matches!(&outcome, Err(ReadError::Storage(error)) if error.is_not_found()) {
                outcome = self.try_read(&options);
            }

            match outcome {
                Ok(result) if self.needs_verification(&options, &result)? => options.verify = true,
                Ok(result) => return Ok(result),
                Err(ReadError::Storage(error)) => {
                    let is_new_damage = self.record_new_damage(&error, options.blocking)?;
                    if !is_new_damage {
                        return Err(ReadError::Storage(error));
                    }
                }
                Err(error) => return Err(error),
            }

            outcome = self.try_read(&options);
        }
    }

    /// Returns whether a read must be repeated with verification, because damage may be the reason
    /// why `result` starts after the requested offset. Fails if the skipped records may be in
    /// remote storage.
    fn needs_verification(
        &self,
        options: &ReadOptions<'_>,
        result: &ReadResult,
    ) -> Result<bool, ReadError> {
        let skipped = options.offset..result.first_offset;
        if skipped.is_empty() {
            return Ok(false);
        }
        if self.may_be_remote(skipped) {
            return Err(ReadError::RemoteUnknown);
        }
        if options.verify {
            return Ok(false);
        }

        // A damaged index entry or base offset skips records in the same way as compaction. That is
        // suspected if the read has relied on an unchecked index, or if the log was never
        // compacted.
        let was_index_trusted = self.distrust_index_at(options.offset);
        Ok(was_index_trusted || self.is_uncompacted())
    }

    /// Makes later lookups check the index entries of the segment that contains `offset`. Returns
    /// whether they have trusted the entries until now.
    pub(super) fn distrust_index_at(&self, offset: i64) -> bool {
        let segments = self.segments.load();
        match segments.get(index_of(&segments, offset)) {
            Some(segment) => segment.integrity().distrust_index(),
            None => false,
        }
    }

    /// A single attempt of [`Log::read`].
    fn try_read(&self, options: &ReadOptions<'_>) -> Result<ReadResult, ReadError> {
        let offset = options.offset;
        let mut result = self.empty_result(options);
        let end = self.offsets.end();
        self.check_range(offset, &end)?;

        let bound_offset = match options.bound {
            ReadBound::HighWatermark => result.high_watermark,
            ReadBound::LastStable => result.last_stable_offset,
            ReadBound::LogEnd => end.offset,
        };
        if offset >= bound_offset {
            return Ok(result);
        }
        if options.bound == ReadBound::LastStable && self.precedes_uncompared_gap(offset) {
            return Err(ReadError::RemoteUnknown);
        }

        let Some((segments, span)) = self.locate_checked(options, bound_offset, &end)? else {
            return Ok(result);
        };
        let first_bytes = span.first.batch.size_bytes();
        if first_bytes > options.max_bytes && !options.min_one_batch {
            result.first_batch_too_large = true;
            return Ok(result);
        }

        let available_bytes = usize::try_from(span.end - span.first.position).unwrap_or(usize::MAX);
        // Return at least the first batch, and nothing beyond the limit of the reader.
        let len = options.max_bytes.max(first_bytes).min(available_bytes);
        // The read probably has only one complete batch, so the next read starts after that one.
        // Remember the position, which saves that read a lookup.
        if len < 2 * first_bytes {
            span.segment.set_next_read(&span.first);
        }

        if options.bound == ReadBound::LastStable {
            let upper = upper_offset(&segments, &span, len as u64, end.offset, options.blocking)?;
            let aborted = aborted_ranges(&segments, span.index, offset, upper, options.blocking)?;
            result.aborted = Some(aborted);
        }

        result.first_offset = span.first.first_offset();
        result.in_memory = span.in_memory;
        // A read stays within one segment, so the reader must learn if it may read a later one.
        result.has_more = segments
            .last()
            .is_some_and(|last| last.base_offset() > offset && last.base_offset() < bound_offset);
        result.slice = Some(FileSlice {
            file: span.segment.open_log_with(options.blocking)?,
            position: span.first.position,
            len,
        });
        Ok(result)
    }

    /// Checks the batches of a read and finds their positions. The read ends before the first
    /// damaged range, so that only the next read returns an error.
    fn locate_checked(
        &self,
        options: &ReadOptions<'_>,
        bound_offset: i64,
        end: &End,
    ) -> Result<Option<Located>, ReadError> {
        let offset = options.offset;
        let blocking = options.blocking;

        let returns_records = options.max_bytes > 0 || options.min_one_batch;
        if returns_records {
            if options.verify {
                self.verify_before_read(offset, options.max_bytes, blocking)?;
            } else {
                self.check_before_read(offset, options.max_bytes, blocking)?;
            }
        }
        // The position of the bound is looked up as well, so its batch must be checked, too. A size
        // of 0 suffices, because nothing is read from there.
        self.check_before_read(bound_offset, 0, blocking)?;

        let damaged_ranges = self.damage.ranges();
        let damage =
            first_unreadable(&damaged_ranges, options).filter(|damage| damage.start < bound_offset);
        let limit = damage.as_ref().map_or(bound_offset, |damage| damage.start);

        let segments = self.segments.load();
        let mut span = None;
        if offset < limit {
            span = locate(&segments, options, limit, end, &damaged_ranges)?;
        }

        // Retention may have removed the segment during the lookup. It advances the log start
        // offset before it removes files, so checking the offset again detects this.
        self.check_range(offset, end)?;

        match (span, damage) {
            (Some(span), _) => Ok(Some((segments, span))),
            // The offset is damaged, or compaction has removed all records between it and the
            // damage.
            (None, Some(damage)) => Err(ReadError::Corrupt {
                first_offset: damage.start,
                next_offset: damage.end,
            }),
            (None, None) => Ok(None),
        }
    }

    /// Fails unless `offset` is in the local part of the log, or at its end.
    fn check_range(&self, offset: i64, end: &End) -> Result<(), ReadError> {
        if (self.local_start_offset()..=end.offset).contains(&offset) {
            return Ok(());
        }

        let log_start = self.log_start_offset();
        if (log_start..=end.offset).contains(&offset) && self.config.load().remote.is_some() {
            return Err(ReadError::Tiered);
        }
        Err(ReadError::OffsetOutOfRange {
            offset,
            log_start,
            log_end: end.offset,
        })
    }

    /// Returns the current offsets without records.
    pub fn empty_result(&self, options: &ReadOptions<'_>) -> ReadResult {
        // Read the last stable offset first: if the high watermark advances in between, the result
        // is too small, never too large.
        let last_stable_offset = self.last_stable_offset();
        ReadResult {
            first_offset: options.offset,
            high_watermark: self.high_watermark(),
            last_stable_offset,
            log_start_offset: self.log_start_offset(),
            log_end_offset: self.log_end_offset(),
            aborted: (options.bound == ReadBound::LastStable).then(Vec::new),
            ..ReadResult::empty()
        }
    }

    /// Returns the aborted transactions with data in `[from, upper)`.
    pub fn aborted_transactions(
        &self,
        from: i64,
        upper: i64,
    ) -> Result<Vec<AbortedRange>, StorageError> {
        let segments = self.segments.load_full();
        let index = index_of(&segments, from);
        aborted_ranges(&segments, index, from, upper, Blocking::Allowed)
    }
}

/// Returns the first offsets at or after the start of a read that damage makes unreadable.
///
/// With `read_committed`, they begin earlier if the damaged batches may include an abort marker:
/// the outcome of that transaction is unknown, so its records must not be returned.
fn first_unreadable(
    damaged_ranges: &[DamagedRange],
    options: &ReadOptions<'_>,
) -> Option<Range<i64>> {
    let is_read_committed = options.bound == ReadBound::LastStable;
    damaged_ranges
        .iter()
        .filter(|range| range.first_offset.max(options.offset) < range.next_offset)
        .map(|range| {
            let first = if is_read_committed {
                range.first_undecided_offset
            } else {
                range.first_offset
            };
            first..range.next_offset
        })
        .min_by_key(|offsets| offsets.start)
}

/// Repeats a lookup once if its segment was deleted between reading the segment list and opening
/// the file. The second attempt uses the new list.
pub(super) fn retry_if_deleted<T, E>(
    lookup: impl Fn() -> Result<T, E>,
    is_gone: impl Fn(&E) -> bool,
) -> Result<T, E> {
    match lookup() {
        Err(error) if is_gone(&error) => lookup(),
        other => other,
    }
}

/// Finds the first batch of a read, and the position at which the read must end. Returns `None` if
/// there is no batch from the requested offset up to `bound_offset`.
fn locate(
    segments: &Segments,
    options: &ReadOptions<'_>,
    bound_offset: i64,
    log_end: &End,
    damaged_ranges: &[DamagedRange],
) -> Result<Option<ReadSpan>, StorageError> {
    let offset = options.offset;
    let blocking = options.blocking;

    // Compaction may have removed the end of a segment, so the batch may be in a later one.
    for (index, segment) in segments.iter().enumerate().skip(index_of(segments, offset)) {
        if segment.base_offset() >= bound_offset {
            return Ok(None);
        }

        let end_position = bound_position(
            segments,
            index,
            bound_offset,
            log_end,
            damaged_ranges,
            blocking,
        )?;

        // Most reads request one of the last batches of the log, which needs no index lookup.
        if damaged_ranges.is_empty()
            && let Some((first, in_memory)) = recent_batch(segment, options, end_position)?
        {
            return Ok(Some(ReadSpan {
                index,
                segment: Arc::clone(segment),
                first,
                end: end_position,
                in_memory,
            }));
        }

        let first = segment.find_next_read(offset, end_position, damaged_ranges, blocking)?;
        let Some(first) = first else {
            continue;
        };

        // The position of the bound may be after a damaged range, at which the read must end.
        let next_damage = damaged_ranges
            .iter()
            .filter(|range| {
                range.segment_base == segment.base_offset() && range.position >= first.end()
            })
            .map(|range| range.position)
            .min();
        return Ok(Some(ReadSpan {
            index,
            segment: Arc::clone(segment),
            first,
            end: next_damage.map_or(end_position, |position| position.min(end_position)),
            in_memory: None,
        }));
    }
    Ok(None)
}

/// Returns the batch that starts with the requested offset, if it was appended recently and ends at
/// or before `end`. Also returns the bytes up to `end`, if that needs no further system call.
fn recent_batch(
    segment: &Segment,
    options: &ReadOptions<'_>,
    end: u64,
) -> Result<Option<(PositionedBatch, Option<InMemory>)>, StorageError> {
    let position = match segment.recent_position(options.offset) {
        Some(position) if position < end => position,
        _ => return Ok(None),
    };
    let size_bytes = usize::try_from(end - position).unwrap_or(usize::MAX);

    if let Some(new) = options.new_batch
        && new.header.base_offset == options.offset
        && new.size_bytes() == size_bytes
    {
        let batch = AnyBatch::Current(new.header);
        let in_memory = InMemory::NewBatch(new.clone());
        return Ok(Some((PositionedBatch { batch, position }, Some(in_memory))));
    }

    let found = if size_bytes <= options.copy_bytes_max.min(options.max_bytes) {
        let copied = segment.copy_batches(position, end, options.blocking)?;
        copied.map(|(first, bytes)| (first, Some(InMemory::Copy(bytes))))
    } else {
        let first = segment.batch_at(position, end, options.blocking)?;
        first.map(|first| (first, None))
    };

    // After a truncation or damage, a different batch may be at this position.
    Ok(found.filter(|(first, _)| first.first_offset() == options.offset))
}

/// Returns the position in a segment up to which a reader with the limit `bound_offset` may read.
fn bound_position(
    segments: &Segments,
    index: usize,
    bound_offset: i64,
    log_end: &End,
    damaged_ranges: &[DamagedRange],
    blocking: Blocking,
) -> Result<u64, StorageError> {
    let Some(segment) = segments.get(index) else {
        return Ok(0);
    };

    // No lookup is needed if the bound is after the segment or at the log end.
    if let Some(next) = segments.get(index + 1)
        && next.base_offset() <= bound_offset
    {
        return Ok(segment.size_bytes());
    }
    if bound_offset == log_end.offset && segment.base_offset() == log_end.segment_base {
        return Ok(log_end.position);
    }

    // The high watermark is usually a few batches before the log end.
    if damaged_ranges.is_empty()
        && let Some(position) = segment.recent_position(bound_offset)
    {
        return Ok(position);
    }

    let size = segment.size_bytes();
    let bound = segment.find(bound_offset, size, damaged_ranges, blocking)?;
    Ok(bound.map_or(size, |batch| batch.position))
}

/// Returns an offset that is not below the end of the read, as an upper limit when searching for
/// aborted transactions. It need not be exact.
fn upper_offset(
    segments: &Segments,
    span: &ReadSpan,
    len: u64,
    log_end_offset: i64,
    blocking: Blocking,
) -> Result<i64, StorageError> {
    // The first index entry after the read is sufficient. Without one, the end of the segment is.
    let end = span.first.position + len;
    let index = span.segment.offset_index();
    let split = index.split_at(blocking, |entry| u64::from(entry.position) < end);
    if let Some(entry) = span
        .segment
        .entries_or_empty_if_truncated(split, blocking)?
        .after
        && span.segment.is_valid_entry(entry, blocking)?
    {
        return Ok(entry.offset);
    }

    let next = segments.get(span.index + 1);
    Ok(next.map_or(log_end_offset, |next| next.base_offset()))
}

/// Like [`aborted_txns`], with only the fields of a Fetch response.
fn aborted_ranges(
    segments: &Segments,
    first_segment: usize,
    from: i64,
    upper: i64,
    blocking: Blocking,
) -> Result<Vec<AbortedRange>, StorageError> {
    let txns = aborted_txns(segments, first_segment, from, upper, blocking)?;
    let ranges = txns.iter().map(|txn| AbortedRange {
        producer_id: txn.producer_id,
        first_offset: txn.first_offset,
    });
    Ok(ranges.collect())
}

/// Returns the aborted transactions in a range. A transaction is indexed in the segment that
/// contains its marker, which may be later than the segment of its data.
pub(crate) fn aborted_txns(
    segments: &Segments,
    first_segment: usize,
    from: i64,
    upper: i64,
    blocking: Blocking,
) -> Result<Vec<AbortedTxn>, StorageError> {
    let mut txns = Vec::new();
    for segment in segments.iter().skip(first_segment) {
        // The search is complete once an index shows that later segments have no transaction in the
        // range.
        let is_complete = match segment
            .txn_index()
            .collect(from, upper, &mut txns, blocking)
        {
            Err(error) if error.is_damage() => {
                segment.reject_txn_index();
                return Err(StorageError::WrongTxnIndex);
            }
            collected => collected?,
        };
        if is_complete {
            break;
        }
    }
    Ok(txns)
}

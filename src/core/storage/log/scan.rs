//! Finds the intact batches of a segment file.
//!
//! The checksum of a batch covers neither its offset nor its position. A valid batch may therefore
//! have a damaged offset, be part of a record, or be at a position where the disk should not have
//! written it. One rule decides: of the valid batches, the log consists of the largest sequence
//! with increasing offsets. All other bytes are damaged.
//!
//! A `Scan` first groups the valid batches into *runs*: adjacent batches with consecutive offsets.
//! After invalid bytes, it searches byte by byte for the next valid batch. It then chooses the runs
//! of the log, and reports the bytes and offsets between them as *damaged ranges*. A batch is
//! *torn* if a crash has interrupted its write.
//!
//! ```text
//! file     [0..10][10..20] xxxxx [30..40][900..910][50..60]
//! runs     [    0..20    ]       [30..40]          [50..60]    900..910 is an outlier
//! damage                  20..30          40..50
//! ```

#![deny(clippy::indexing_slicing)]

use std::collections::BTreeMap;
use std::fs::File;
use std::ops::Range;

use crc_fast::{CrcAlgorithm, Digest};
use ottla_base::limits::DECOMPRESSED_BATCH_BYTES_MAX;

use crate::batch::{self, AnyBatch, BatchHeader, HEADER_BYTES, header};
use crate::batch_iter::{BatchIter, BatchIterError, DamagedRange, PositionedBatch};
use crate::segment::Segment;

type Result<T> = std::result::Result<T, BatchIterError>;

/// Number of bytes that are read at a time during the search for a valid batch.
const SEARCH_CHUNK_BYTES: usize = 1 << 20;

/// The search skips the records of a damaged batch if it trusts the size in the header. This is the
/// largest size that it trusts: eight times the default of `max.message.bytes`.
const SKIPPED_BYTES_MAX: usize = 8 << 20;

/// A batch ends with a zero and starts with the high bytes of its offset. A misplaced batch can
/// therefore cover this many bytes of the next one without changing them.
const OVERLAP_BYTES_MAX: u64 = 7;

/// Limits the cost of the search. A producer can fill a record with thousands of fake batch headers
/// that each claim the rest of the segment, and each costs a checksum of that size. Once the failed
/// checksums cover this multiple of the segment size, the search ignores candidates above
/// `LARGE_BATCH_BYTES`.
const INVALID_BYTES_FACTOR_MAX: u64 = 8;
const LARGE_BATCH_BYTES: u64 = 2 << 20;

/// From this number of runs on, an offset gap no longer starts a new one. This limits the memory
/// for compacted segments.
const RUNS_MAX: usize = 1 << 18;

/// Adjacent valid batches with consecutive offsets.
#[derive(Clone)]
struct Run {
    positions: Range<u64>,
    offsets: Range<i64>,
    is_single_batch: bool,
}

impl Run {
    /// Returns whether this run is one batch whose offset is too high for both of its neighbours:
    /// the run that ends at the offset `previous_end`, and the batch `next` directly after it.
    ///
    /// Suppose that three adjacent batches have the offsets 10..20, 900..910 and 30..40. The middle
    /// one follows an offset gap, and the third starts before its end. The middle one has a damaged
    /// offset.
    fn is_outlier(&self, previous_end: i64, next: &Self) -> bool {
        let follows_gap = previous_end < self.offsets.start;
        let next_goes_back =
            previous_end < next.offsets.start && next.offsets.start < self.offsets.end;
        self.is_single_batch && self.is_adjacent_to(next) && follows_gap && next_goes_back
    }

    /// Returns whether `batch` directly follows this run, both in the file and with its offsets.
    /// With `ignores_gaps`, it may also start at any later offset.
    fn is_continued_by(&self, batch: &Self, ignores_gaps: bool) -> bool {
        let is_consecutive = self.offsets.end == batch.offsets.start;
        let is_ignored_gap = ignores_gaps && self.offsets.end < batch.offsets.start;
        self.is_adjacent_to(batch) && (is_consecutive || is_ignored_gap)
    }

    fn size_bytes(&self) -> u64 {
        self.positions.end - self.positions.start
    }

    /// Returns whether `next` starts at the position where this run ends.
    fn is_adjacent_to(&self, next: &Self) -> bool {
        self.positions.end == next.positions.start
    }

    /// Returns whether the damage before this run appears to have zeroed the high bytes of its
    /// offset. `next_offset` is the first offset after the run.
    ///
    /// A batch starts with its big-endian base offset. Zeros that reach into this field turn
    /// 0x012345 into 0x45 or 0x2345, and the checksum remains valid.
    fn has_zeroed_offset(&self, next_offset: i64) -> bool {
        // A second batch in the run confirms the offset. So does a next run that follows without a
        // gap.
        if !self.is_single_batch || next_offset <= self.offsets.end {
            return false;
        }

        // Compare the offset with the low one, two or three bytes of the offset that the batch
        // would have if it directly preceded the next run.
        let expected_start = next_offset - (self.offsets.end - self.offsets.start);
        (1..4).any(|low_bytes| expected_start % 256_i64.pow(low_bytes) == self.offsets.start)
    }
}

/// A segment file and the constraints for its batches.
pub(super) struct Scan<'a> {
    pub segment: &'a Segment,
    pub size: u64,
    /// Offset that no batch exceeds, if it is known. The segment was then synced or completed, so
    /// its end is not torn.
    pub end_offset: Option<i64>,
    /// Whether the log was never compacted.
    pub is_uncompacted: bool,
}

/// The position and the offset after a batch.
#[derive(Clone, Copy)]
pub(super) struct Boundary {
    pub position: u64,
    pub offset: i64,
}

/// Result of a [`Scan`].
pub(super) struct Scanned {
    /// Damaged ranges before the last intact batch.
    pub damaged_ranges: Vec<DamagedRange>,
    /// End of the last intact batch, or the start of the segment if there is none.
    pub end: Boundary,
    /// Whether a batch after `end` has a valid checksum, although its offset does not fit.
    pub has_valid_tail: bool,
}

/// The batches of a file that have a valid checksum.
struct ValidBatches {
    /// The batches whose offsets can be in the segment.
    runs: Vec<Run>,
    /// Position after the last batch, even if that is in no run.
    end_position: u64,
}

impl Scan<'_> {
    /// Reads the complete file. Unreadable sectors count as invalid bytes. Blocks.
    pub fn run(&self) -> crate::error::Result<Scanned> {
        let file = self.segment.open_log()?;
        let valid = self
            .read_valid_batches(&file)
            .map_err(|error| self.segment.walk_failed(error))?;

        let mut damaged_ranges = Vec::new();
        let mut end = Boundary {
            position: 0,
            offset: self.segment.base_offset(),
        };
        let chosen = without_overlaps(largest_increasing(&valid.runs));
        let mut chosen = chosen.into_iter().peekable();
        while let Some(run) = chosen.next() {
            let next = chosen.peek().copied();
            if self.has_damaged_offset(end, run, next) {
                continue;
            }

            let follows_damage = run.positions.start > end.position;
            if follows_damage || self.is_misplaced(end, run, next) {
                let positions = end.position..run.positions.start;
                let offsets = end.offset..run.offsets.start;
                damaged_ranges.push(damaged(self.segment, positions, offsets));
            }

            end = Boundary {
                position: run.positions.end,
                offset: run.offsets.end,
            };
        }

        Ok(Scanned {
            damaged_ranges,
            end,
            has_valid_tail: valid.end_position > end.position,
        })
    }

    /// Returns whether the offset of `run` is implausible between the last intact batch, which ends
    /// at `previous`, and the `next` run.
    fn has_damaged_offset(&self, previous: Boundary, run: &Run, next: Option<&Run>) -> bool {
        let skipped_bytes = run.positions.start - previous.position;

        // The next run, or else the end of the segment, shows which offset the run should have.
        let next_offset = next.map(|next| next.offsets.start).or(self.end_offset);
        if let Some(next_offset) = next_offset {
            let follows_damage = skipped_bytes > 0;
            return follows_damage && run.has_zeroed_offset(next_offset);
        }

        // Nothing confirms the offset of a single last batch. In a log without compaction, each
        // skipped offset needs at least one byte in the damage before the batch.
        let skipped_offsets = run.offsets.start.abs_diff(previous.offset);
        run.is_single_batch && self.is_uncompacted && skipped_offsets > skipped_bytes
    }

    /// Returns whether a write to the wrong position appears to have put `run` over the batches
    /// after `previous`. No invalid bytes then precede the run: the signs are an offset gap before
    /// it and invalid bytes after it.
    fn is_misplaced(&self, previous: Boundary, run: &Run, next: Option<&Run>) -> bool {
        let follows_gap = run.offsets.start != previous.offset;
        let precedes_damage = match next {
            Some(next) => next.positions.start > run.positions.end,
            // Without a known end offset, invalid bytes at the end may be only a torn batch.
            None => self.end_offset.is_some() && self.size > run.positions.end,
        };
        self.is_uncompacted && follows_gap && precedes_damage
    }

    /// Reads the file from start to end, and skips its invalid bytes.
    fn read_valid_batches(&self, file: &File) -> Result<ValidBatches> {
        let mut search = Search {
            scan: self,
            file,
            failed_checksum_bytes: 0,
        };
        let mut runs = Vec::new();
        let mut end_position = 0;

        let mut next_valid = Some(0);
        while let Some(position) = next_valid {
            let mut walk = BatchIter::batches(file, position, self.size).tolerating_read_errors();
            while let Some((positioned, bytes)) = none_if_invalid(walk.next_complete())? {
                end_position = positioned.end();
                if self.fits(&positioned) {
                    self.add(&mut runs, &positioned, bytes);
                }
            }

            let invalid = walk.position();
            if invalid == self.size {
                break;
            }
            next_valid = search.skip_invalid(invalid, self.expected_offset(&runs, invalid))?;
        }

        Ok(ValidBatches { runs, end_position })
    }

    /// Returns the offset of the batch at `position`, if all bytes before it are intact: it is the
    /// first of the file, or follows a single run that starts the file. After earlier damage, the
    /// position could be inside a record.
    fn expected_offset(&self, runs: &[Run], position: u64) -> Option<i64> {
        match runs {
            [] if position == 0 => Some(self.segment.base_offset()),
            [only] if only.positions == (0..position) => Some(only.offsets.end),
            _ => None,
        }
    }

    /// Appends a valid batch to the last run, or starts a new run with it.
    fn add(&self, runs: &mut Vec<Run>, positioned: &PositionedBatch, bytes: &[u8]) {
        let base_offset = self.segment.base_offset();
        // In a segment of Apache Kafka, a compressed message set of magic 0 or 1 may start before
        // the base offset.
        let first_offset = positioned.batch.first_offset(bytes).max(base_offset);
        let batch = Run {
            positions: positioned.position..positioned.end(),
            offsets: first_offset..positioned.batch.next_offset(),
            is_single_batch: true,
        };

        // These two values describe the runs before an outlier is removed.
        let ignores_gaps = runs.len() >= RUNS_MAX;
        let second_last_end = match runs.as_slice() {
            [.., second_last, _] => second_last.offsets.end,
            _ => base_offset,
        };

        // The new batch can reveal that the last run is a single batch with a damaged offset.
        let last_is_outlier = runs
            .last()
            .is_some_and(|last| last.is_outlier(second_last_end, &batch));
        if last_is_outlier {
            runs.pop();
        }

        if self.precedes_confirmed_end(runs, first_offset) {
            return;
        }

        // Suppose that a misplaced copy of the batches 10..20 precedes the real batches 10..40.
        // Splitting the real run at 20, the end of the previous run, lets `largest_increasing`
        // choose either copy of 10..20 and keep 20..40.
        let must_start_run = first_offset == second_last_end;
        if !must_start_run
            && let Some(last) = runs.last_mut()
            && last.is_continued_by(&batch, ignores_gaps)
        {
            last.positions.end = batch.positions.end;
            last.offsets.end = batch.offsets.end;
            last.is_single_batch = false;
            return;
        }
        runs.push(batch);
    }

    /// Returns whether `offset` is below the end of a run that starts the file with the base
    /// offset. The file name confirms the offsets of that run, so no later batch can replace it.
    fn precedes_confirmed_end(&self, runs: &[Run], offset: i64) -> bool {
        let Some(first) = runs.first() else {
            return false;
        };
        let is_confirmed =
            first.positions.start == 0 && first.offsets.start == self.segment.base_offset();
        is_confirmed && offset < first.offsets.end
    }

    /// Returns whether the offsets of a batch can be in this segment: not below its base offset,
    /// within the 31 bits that its indexes can address, and below its end offset.
    fn fits(&self, positioned: &PositionedBatch) -> bool {
        let base = self.segment.base_offset();
        let first = positioned.first_offset();
        let last = positioned.batch.last_offset();

        // Zeros that end inside a header leave a valid batch with offset 0.
        let is_zeroed = first <= 0 && positioned.position > 0;
        (base..=last).contains(&first)
            && !is_zeroed
            && i32::try_from(last - base).is_ok()
            && self.end_offset.is_none_or(|end| last < end)
    }
}

/// The search for the valid batches that follow the invalid parts of a file.
struct Search<'a> {
    scan: &'a Scan<'a>,
    file: &'a File,
    /// Total size of the candidates with a wrong checksum: see [`INVALID_BYTES_FACTOR_MAX`].
    failed_checksum_bytes: u64,
}

impl<'a> Search<'a> {
    /// Returns the position of the first valid batch after the invalid one at `invalid`. The header
    /// of the invalid batch is trusted only if it has the `expected_offset`.
    fn skip_invalid(&mut self, invalid: u64, expected_offset: Option<i64>) -> Result<Option<u64>> {
        let mut reader = self.reader_at(invalid);
        // `damaged_size` needs the records too, but is called only for a trusted header.
        let front_bytes = if expected_offset.is_some() {
            SKIPPED_BYTES_MAX
        } else {
            HEADER_BYTES
        };
        let front = reader.bytes_at(invalid, front_bytes)?;

        // If the size of the invalid batch is unknown, the next batch can start at any later byte.
        // If the previous batch is not confirmed either, it may be misplaced and overlap the next.
        let mut from = match expected_offset {
            Some(_) => invalid + 1,
            None => invalid.saturating_sub(OVERLAP_BYTES_MAX),
        };
        match AnyBatch::parse(front) {
            // The search does not find messages of magic 0 and 1, because a compressed set may
            // contain them verbatim. Only the position after this message is tried.
            Ok(AnyBatch::Legacy(message)) => {
                let next = invalid + message.size_bytes() as u64;
                if self.is_valid_at(next)? {
                    return Ok(Some(next));
                }
            }
            // The header is trusted, so the search can skip the records of the batch.
            Ok(AnyBatch::Current(header)) if Some(header.base_offset) == expected_offset => {
                if let Some(size_bytes) = damaged_size(&header, front) {
                    from = invalid + size_bytes as u64;
                }
            }
            _ => {}
        }

        self.try_each_position(from)
    }

    /// Returns the first position from `from` on that has a valid batch of magic 2.
    fn try_each_position(&mut self, from: u64) -> Result<Option<u64>> {
        let mut reader = self.reader_at(from);
        for start in (from..self.scan.size).step_by(SEARCH_CHUNK_BYTES) {
            // The chunks overlap, so that each header is complete in one of them.
            let chunk = reader.bytes_at(start, SEARCH_CHUNK_BYTES + HEADER_BYTES - 1)?;
            let with_magic = (start..)
                .zip(chunk.windows(HEADER_BYTES))
                .filter(|(_, window)| window.get(header::MAGIC_AT) == Some(&2));

            for (position, window) in with_magic {
                let Ok(batch) = AnyBatch::parse(window) else {
                    continue;
                };
                if !self.is_worth_checking(&PositionedBatch { batch, position }) {
                    continue;
                }

                if self.is_valid_at(position)? {
                    return Ok(Some(position));
                }
                self.failed_checksum_bytes += batch.size_bytes() as u64;
            }
        }
        Ok(None)
    }

    /// Returns whether `candidate` can be a batch of the segment, and its checksum is affordable.
    fn is_worth_checking(&self, candidate: &PositionedBatch) -> bool {
        let is_too_expensive = candidate.batch.size_bytes() as u64 > LARGE_BATCH_BYTES
            && self.failed_checksum_bytes > self.scan.size * INVALID_BYTES_FACTOR_MAX;
        self.scan.fits(candidate) && candidate.end() <= self.scan.size && !is_too_expensive
    }

    /// Reads the batch at `position`, and returns whether its checksum is valid.
    fn is_valid_at(&self, position: u64) -> Result<bool> {
        Ok(none_if_invalid(self.reader_at(position).next_complete())?.is_some())
    }

    fn reader_at(&self, position: u64) -> BatchIter<'a> {
        BatchIter::one(self.file, position, self.scan.size).tolerating_read_errors()
    }
}

/// A sequence of runs with increasing offsets.
#[derive(Clone, Copy)]
struct Sequence {
    size_bytes: u64,
    /// Index of the last run.
    last: usize,
}

/// The largest sequence for each end offset. A sequence is kept only if it is larger than all that
/// end earlier, so the sizes increase with the offsets.
#[derive(Default)]
struct BestSequences {
    by_end_offset: BTreeMap<i64, Sequence>,
}

impl BestSequences {
    /// Returns the largest sequence that ends at or before `offset`.
    fn largest_up_to(&self, offset: i64) -> Option<Sequence> {
        let (_, sequence) = self.by_end_offset.range(..=offset).next_back()?;
        Some(*sequence)
    }

    /// Adds a sequence that ends at `end_offset`, unless a larger one ends no later.
    fn insert(&mut self, end_offset: i64, sequence: Sequence) {
        if let Some(other) = self.largest_up_to(end_offset)
            && other.size_bytes > sequence.size_bytes
        {
            return;
        }

        // The new sequence replaces those that end no earlier and are not larger.
        while let Some((&other_end, other)) = self.by_end_offset.range(end_offset..).next()
            && other.size_bytes <= sequence.size_bytes
        {
            self.by_end_offset.remove(&other_end);
        }
        self.by_end_offset.insert(end_offset, sequence);
    }
}

/// Returns the runs with increasing offsets that have the most bytes. Of two equal runs, the later
/// one wins.
///
/// This is the search for a longest increasing subsequence, weighted by size: each run extends the
/// largest sequence that ends before it.
fn largest_increasing(runs: &[Run]) -> Vec<&Run> {
    let mut best = BestSequences::default();
    // For each run, the index of the run before it in its sequence.
    let mut predecessors = Vec::with_capacity(runs.len());

    for (index, run) in runs.iter().enumerate() {
        let prefix = best.largest_up_to(run.offsets.start);
        predecessors.push(prefix.map(|prefix| prefix.last));

        let prefix_bytes = prefix.map_or(0, |prefix| prefix.size_bytes);
        let extended = Sequence {
            size_bytes: prefix_bytes + run.size_bytes(),
            last: index,
        };
        best.insert(run.offsets.end, extended);
    }

    // Follow the largest sequence back from its last run.
    let mut chosen = Vec::new();
    let mut current = best.largest_up_to(i64::MAX).map(|largest| largest.last);
    while let Some(index) = current {
        chosen.extend(runs.get(index));
        current = predecessors.get(index).copied().flatten();
    }
    chosen.reverse();
    chosen
}

/// Of two runs that share bytes, keeps the larger one.
fn without_overlaps(runs: Vec<&Run>) -> Vec<&Run> {
    let mut kept: Vec<&Run> = Vec::with_capacity(runs.len());
    for run in runs {
        match kept.last_mut() {
            Some(last) if run.positions.start < last.positions.end => {
                if run.size_bytes() > last.size_bytes() {
                    *last = run;
                }
            }
            _ => kept.push(run),
        }
    }
    kept
}

/// Returns the size of the damaged or torn batch at the start of `bytes`, unless its header looks
/// damaged. Producers choose the content of records, so the search must not accept a batch inside
/// them.
fn damaged_size(header: &BatchHeader, bytes: &[u8]) -> Option<usize> {
    // A batch as a producer wrote it has one record for each offset. Any other header is damaged or
    // compacted, and is not trusted.
    if header.record_count <= 0 || header.last_offset_delta != header.record_count - 1 {
        return None;
    }

    let size_bytes = size_by_checksum(*header, bytes).unwrap_or(header.size_bytes());
    (size_bytes <= SKIPPED_BYTES_MAX).then_some(size_bytes)
}

/// Returns the actual size of a batch if only its length is damaged. It ends where the checksum
/// matches and a later offset follows.
fn size_by_checksum(mut header: BatchHeader, bytes: &[u8]) -> Option<usize> {
    // A batch starts with its base offset. This batch can therefore end only before eight bytes
    // that are a later offset within the 31-bit span of a segment.
    let later_offsets = header.next_offset()..=header.base_offset.saturating_add(i32::MAX.into());

    // The checksum is extended from one possible end to the next, so each byte is read once.
    let mut digest = Digest::new(CrcAlgorithm::Crc32Iscsi);
    let mut digested_end = header::CRC_FROM;
    for end in HEADER_BYTES..bytes.len() {
        let following_offset = i64::from_be_bytes(*bytes.get(end..)?.first_chunk::<8>()?);
        if !later_offsets.contains(&following_offset) {
            continue;
        }

        digest.update(bytes.get(digested_end..end)?);
        digested_end = end;
        if digest.finalize() != u64::from(header.crc) {
            continue;
        }

        // A producer can make the checksum match in the middle of a record, so the records must be
        // complete, too.
        header.set_body_bytes(end - HEADER_BYTES);
        let whole = [header.encode().as_slice(), bytes.get(HEADER_BYTES..end)?].concat();
        let mut records = batch::records(&whole, DECOMPRESSED_BATCH_BYTES_MAX).ok()?;
        return records.all(|record| record.is_ok()).then_some(end);
    }
    None
}

/// Converts an invalid batch to `None`. A read error remains an error, because the bytes on disk
/// may be intact.
fn none_if_invalid<T>(next: Option<Result<T>>) -> Result<Option<T>> {
    match next {
        Some(Err(BatchIterError::Batch { .. })) => Ok(None),
        next => next.transpose(),
    }
}

/// Logs and returns a damaged range.
pub(super) fn damaged(
    segment: &Segment,
    positions: Range<u64>,
    offsets: Range<i64>,
) -> DamagedRange {
    tracing::error!(
        segment = %segment.log().path().display(),
        ?positions,
        ?offsets,
        "segment contains damaged records"
    );

    DamagedRange {
        segment_base: segment.base_offset(),
        position: positions.start,
        end: positions.end,
        first_offset: offsets.start,
        next_offset: offsets.end,
        first_undecided_offset: offsets.start,
    }
}

/// Returns the damaged ranges in the first `size` bytes of a segment that ends at `end_offset`.
/// Changes no file.
pub(super) fn find_damage(
    segment: &Segment,
    size: u64,
    end_offset: i64,
    is_uncompacted: bool,
) -> crate::error::Result<Vec<DamagedRange>> {
    let scan = Scan {
        segment,
        size,
        end_offset: Some(end_offset),
        is_uncompacted,
    };
    let Scanned {
        mut damaged_ranges,
        end,
        ..
    } = scan.run()?;

    // The end of the segment is damaged if invalid bytes follow the last batch. It is lost if the
    // file ends cleanly, but an index has an entry for a later offset. The range then has no bytes.
    if end.position < size || segment.indexes_refer_to(end.offset, end_offset)? {
        damaged_ranges.push(damaged(segment, end.position..size, end.offset..end_offset));
    }
    Ok(damaged_ranges)
}

/// Returns the start offset for a leader epoch that is not in the leader epoch cache, and whose
/// first intact batch is at `offset`.
///
/// Damaged batches directly before `offset` are assigned to the new epoch. If they were assigned to
/// the previous epoch, a repair could replace them with the records that a diverged replica has in
/// that epoch.
pub(super) fn epoch_start(damaged_ranges: &[DamagedRange], offset: i64) -> i64 {
    let mut start = offset;
    for range in damaged_ranges.iter().rev() {
        if range.next_offset == start {
            start = range.first_offset;
        }
    }
    start
}

/// Replaces the known damaged ranges of a segment by the result of a scan. A range for batches that
/// are missing at the end of the file is kept, because a scan cannot always detect them.
pub(super) fn merge(
    damaged_ranges: &mut Vec<DamagedRange>,
    segment: &Segment,
    mut scanned: Vec<DamagedRange>,
) {
    let is_in_segment = |range: &mut DamagedRange| range.segment_base == segment.base_offset();
    for old in damaged_ranges.extract_if(.., is_in_segment) {
        let touching = scanned
            .iter_mut()
            .find(|new| new.position <= old.end && old.position <= new.end);
        match touching {
            // The first undecided offset is the start of the oldest transaction whose abort marker
            // may be in the range. A scan knows nothing about transactions, so the new range
            // inherits it.
            Some(new) => {
                new.first_undecided_offset =
                    new.first_undecided_offset.min(old.first_undecided_offset);
            }
            // A range without bytes stands for the lost end of the file.
            None if old.position == old.end => scanned.push(old),
            None => {}
        }
    }

    // Index entries may point into the damage, so lookups must check them.
    if !scanned.is_empty() {
        segment.integrity().distrust_index();
    }

    damaged_ranges.append(&mut scanned);
    damaged_ranges.sort_by_key(|range| (range.segment_base, range.position));
}

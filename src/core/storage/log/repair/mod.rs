//! Rewrites damaged segments. The caller passes the batches in offset order, from this log or from
//! other replicas (`replica/repair`). The new segments get new indexes, and replace the old ones
//! [atomically](super::segment_swap). The quarantine keeps the old files, unless the new ones have
//! a copy of each byte.
//!
//! A [`Rewrite`] has three steps:
//!
//! 1. `Log::rewrite` selects the old segments, and loads the producer state at their start.
//! 2. The caller adds intact local batches with `copy`, fetched ones with `append`, and
//!    replacements for records that no replica has with `append_lost`.
//! 3. `finish` corrects the state that was built without the damaged batches (producers,
//!    transaction indexes, leader epochs), and then swaps the segments.
//!
//! Terms:
//!
//! - A *damaged range* is a part of a segment whose batches are invalid or missing.
//! - The *quarantine* is a directory that keeps replaced files, in case the repair was wrong.
//! - A *replay* applies batches to a producer state. It has *skipped damage* if it passed a damaged
//!   range. The state and the transaction indexes built from it may then lack markers.
//! - A transaction is *undecided* if its abort marker may be in a damaged range. Consumers with
//!   `read_committed` cannot read past its start.
//! - Replicas are *compacted differently* if their cleaners have removed different records.

#![deny(clippy::indexing_slicing)]

mod lost;
mod uncommitted;

use std::collections::{BTreeSet, HashSet};
use std::ops::Range;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use super::Log;
use super::integrity::Scope;
use super::listing::offsets_of;
use super::replay::{apply_batch, at_last_segment, replay_around};
use super::scan::Boundary;
use super::segment_output::Output;
use super::state::{CompactionClaim, Writer};
use crate::batch::{AnyBatch, BatchBuilder, BatchHeader, BatchOptions, header};
use crate::batch_iter::{BatchIter, DamagedRange};
use crate::disk::Durability;
use crate::epoch_cache::EpochStart;
use crate::error::{CleanError, StorageError};
use crate::names::FileKind;
use crate::producer_state::ProducerState;
use crate::quarantine::Reason;
use crate::segment::{OFFSET_SPAN_MAX, Segment, Segments, index_of};
use crate::txn_index::AbortedTxn;

type Result<T> = std::result::Result<T, CleanError>;

/// Size of the reads and writes.
const BUFFER_BYTES: usize = 1 << 20;
/// Maximum size of a segment. The batches of a replica that is less compacted may need several.
const SEGMENT_BYTES_MAX: u64 = i32::MAX as u64;

/// The replacement for consecutive segments. Dropping it leaves the log unchanged.
pub struct Rewrite<'a> {
    log: &'a Log,
    /// The segments to replace, with their offsets and their damaged ranges.
    old: Segments,
    offsets: Range<i64>,
    damaged_ranges: Vec<DamagedRange>,
    /// [`Log::truncations`] at the start.
    truncations: u64,

    /// Base offsets of the new segments. `output` is the last one.
    bases: Vec<i64>,
    output: Option<Output>,
    /// Offset after the last batch.
    next_offset: i64,

    /// Size of the batches, except for those that replace lost records.
    size_bytes: u64,
    /// Size of the batches that were taken from the old segments.
    copied_bytes: u64,
    /// Position and offset after the last batch that was read from the old segments.
    read_end: Option<Boundary>,

    /// Producer state after the last batch.
    producers: ProducerState,
    /// Transactions that a marker in a damaged range aborts.
    restored_aborts: Vec<AbortedTxn>,
    /// Offsets at or above the high watermark whose lost records this rewrite has replaced.
    dropped_uncommitted: Vec<Range<i64>>,
    /// The leader epochs of the batches.
    epochs: Vec<EpochStart>,
    /// Whether the epoch of a batch differs from the leader epoch cache.
    has_unknown_epoch: bool,

    now_ms: i64,
    _no_compaction: CompactionClaim<'a>,
}

/// Why the segments after the rewritten ones must be replayed. At least one reason applies.
#[derive(Clone, Copy)]
struct ReplayReasons {
    /// The producer state of the log and its snapshots lack the repaired batches, and are replaced.
    is_state_outdated: bool,
    /// The new segments may contain other records than the old ones.
    is_compacted_differently: bool,
}

impl Log {
    /// Starts to rewrite the segments that contain `offsets`. Rolls the active segment if it is one
    /// of them. Blocks.
    ///
    /// Fails with [`CleanError::Aborted`] while the log is being compacted, and if it does not
    /// contain the offsets.
    pub fn rewrite(&self, offsets: Range<i64>, now_ms: i64) -> Result<Rewrite<'_>> {
        let claim = self
            .cleaning
            .claim_for_repair()
            .ok_or(CleanError::Aborted)?;
        self.replace_missing_files()?;

        let mut writer = self.lock_writer();
        if self.is_closed() {
            return Err(CleanError::Aborted);
        }
        // Only completed segments can be replaced.
        if self.offsets.end().segment_base < offsets.end {
            self.roll(&mut writer, self.log_end_offset(), now_ms)?;
        }
        let segments = self.segments.load_full();
        let truncations = self.truncations();
        drop(writer);

        let first = index_of(&segments, offsets.start);
        let last = index_of(&segments, offsets.end - 1);
        let Some(old @ [oldest, ..]) = segments.get(first..=last) else {
            return Err(CleanError::Aborted);
        };
        let next = segments.get(last + 1).ok_or(CleanError::Aborted)?;
        let offsets = oldest.base_offset()..next.base_offset();

        let old_bytes = old.iter().map(|segment| segment.size_bytes()).sum();
        self.disk().check_free_space(old_bytes)?;
        self.check_segments(offsets.clone())?;

        // The new transaction indexes are built from the producer state at the start of the first
        // segment.
        let mut damaged_ranges = self.damage.ranges().to_vec();
        let up_to_first = segments.get(..=first).unwrap_or_default();
        let producers = self.producers_for_rewrite(up_to_first, &mut damaged_ranges)?;

        damaged_ranges.retain(|range| offsets.contains(&range.segment_base));
        Ok(Rewrite {
            log: self,
            old: old.to_vec(),
            offsets,
            damaged_ranges,
            read_end: None,
            truncations,
            bases: Vec::new(),
            output: None,
            next_offset: oldest.base_offset(),
            size_bytes: 0,
            copied_bytes: 0,
            producers,
            restored_aborts: Vec::new(),
            dropped_uncommitted: Vec::new(),
            epochs: Vec::new(),
            has_unknown_epoch: false,
            now_ms,
            _no_compaction: claim,
        })
    }

    /// Returns the producer state at the start of the last of `segments`. Damage that the replay
    /// finds is added to `damaged_ranges`, and recorded in the log. Blocks.
    fn producers_for_rewrite(
        &self,
        segments: &[Arc<Segment>],
        damaged_ranges: &mut Vec<DamagedRange>,
    ) -> Result<ProducerState> {
        let known_ranges = damaged_ranges.clone();
        // The log is running, so its later snapshots are valid and must be kept.
        let is_synced = true;
        let mut producers = at_last_segment(
            &self.dir,
            segments,
            damaged_ranges,
            is_synced,
            Some(self.log_start_offset()),
        )?;

        // The replay cannot restore producers whose batches are deleted. Take those from the live
        // state, which the replayed one may replace in `finish`.
        let writer = self.lock_writer();
        producers.add_idle_producers(writer.producers());
        drop(writer);

        // The replay may have found new damage, but has added it only to the local copy of the
        // ranges. Scanning those segments again publishes it.
        let new_ranges = damaged_ranges
            .iter()
            .filter(|range| !known_ranges.contains(range));
        self.rescan_all(new_ranges.map(|range| range.segment_base))?;
        if producers.has_skipped_damage {
            self.record_skipped_damage();
        }
        Ok(producers)
    }

    /// Marks the segment that contains `offsets.start` for a repair, although it is readable. The
    /// repair rebuilds its indexes, and takes `offsets` from another replica, also those in later
    /// segments. An empty range takes all batches from this log.
    pub fn request_rewrite(&self, offsets: Range<i64>) {
        let segments = self.segments.load();
        if let Some(segment) = segments.get(index_of(&segments, offsets.start)) {
            segment.integrity().request_rewrite(offsets);
            self.disk().report_damage();
        }
    }

    /// Returns the offsets of the segments that are damaged or marked by [`Log::request_rewrite`],
    /// with the requested offsets.
    pub fn segments_to_repair(&self) -> Vec<(Range<i64>, Option<Range<i64>>)> {
        let segments = self.segments.load();
        let damaged_ranges = self.damage.ranges();

        let mut to_repair = Vec::new();
        for segment in segments.iter() {
            let base = segment.base_offset();
            let requested = segment.integrity().requested_rewrite();
            let is_damaged = damaged_ranges
                .iter()
                .any(|range| range.segment_base == base);
            // A segment without offsets, such as an empty active one, has nothing to fetch.
            if (is_damaged || requested.is_some())
                && let Some((_, end_offset)) = self.extent_of(segment)
                && base < end_offset
            {
                to_repair.push((base..end_offset, requested));
            }
        }
        to_repair
    }

    /// Returns whether [`Log::request_rewrite`] has asked for batches of other replicas.
    pub fn has_requested_offsets(&self) -> bool {
        let mut requests = self.segments_to_repair().into_iter();
        requests.any(|(_, requested)| requested.is_some_and(|offsets| !offsets.is_empty()))
    }

    /// Returns whether a repair or a compaction is replacing segments.
    pub fn is_being_rewritten(&self) -> bool {
        self.cleaning.is_in_progress()
    }

    /// Returns the leader epoch of the batch at `offset` according to the leader epoch cache, or
    /// −1.
    pub fn expected_epoch(&self, offset: i64) -> i32 {
        self.epoch_of(offset.max(self.local_start_offset()))
            .unwrap_or(header::NO_LEADER_EPOCH)
    }

    /// Scans the segment that contains `offset` again, and updates [`Log::damaged_ranges`]. Blocks.
    pub fn rescan(&self, offset: i64) -> crate::error::Result<()> {
        self.rescan_all([offset])
    }

    /// Like [`Log::rescan`], for several offsets. Each segment is scanned once, because a power
    /// failure can leave hundreds of damaged ranges in it. Returns the first error, after it has
    /// tried all segments.
    pub fn rescan_all(&self, offsets: impl IntoIterator<Item = i64>) -> crate::error::Result<()> {
        let mut offsets = offsets.into_iter().peekable();
        if offsets.peek().is_none() {
            return Ok(());
        }
        self.replace_missing_files()?;

        let segments = self.segments.load_full();
        let indexes: BTreeSet<_> = offsets.map(|offset| index_of(&segments, offset)).collect();
        let mut result = Ok(());
        for segment in indexes.into_iter().filter_map(|index| segments.get(index)) {
            result = result.and(self.record_damaged_ranges(segment, Scope::All));
        }
        result
    }
}

impl Rewrite<'_> {
    /// Returns the offsets of the old segments.
    pub fn offsets(&self) -> Range<i64> {
        self.offsets.clone()
    }

    /// Returns the offset after the last appended batch.
    pub fn next_offset(&self) -> i64 {
        self.next_offset
    }

    /// Returns the damaged ranges of the old segments.
    pub fn damaged_ranges(&self) -> &[DamagedRange] {
        &self.damaged_ranges
    }

    /// Appends the batches of the log that start in `offsets`, which must not be damaged. With
    /// `is_single_batch`, only the first one. Returns the offset from which to continue. Does not
    /// use the indexes, which may be damaged as well.
    pub fn copy(&mut self, offsets: Range<i64>, is_single_batch: bool) -> Result<i64> {
        // A truncated segment ends before `offsets`, so the caller would make no progress.
        if self.log.truncations() != self.truncations {
            return Err(CleanError::Aborted);
        }

        let segment = self
            .old
            .get(index_of(&self.old, offsets.start))
            .ok_or(CleanError::Aborted)?
            .clone();
        let (size, end_offset) = self.log.extent_of(&segment).ok_or(CleanError::Aborted)?;
        let base = segment.base_offset();
        let file = segment.open_log()?;

        // Continue after the previous call if that has ended in this segment.
        let mut read_end = match self.read_end {
            Some(previous) if previous.offset > base => previous,
            _ => Boundary {
                position: 0,
                offset: base,
            },
        };
        let damaged_ranges = self
            .damaged_ranges
            .iter()
            .filter(|range| range.segment_base == base)
            .copied()
            .collect();
        let mut walk =
            BatchIter::batches(&file, read_end.position, size).skipping_damage(damaged_ranges);

        while let Some(next) = walk.next_complete() {
            let (positioned, bytes) = next.map_err(|error| segment.walk_failed(error))?;
            let first_offset = positioned.first_offset();
            if first_offset < read_end.offset || positioned.batch.next_offset() > end_offset {
                return Err(out_of_order(&segment.log().path(), first_offset));
            }
            if first_offset >= offsets.end {
                break;
            }

            read_end = Boundary {
                position: positioned.end(),
                offset: positioned.batch.next_offset(),
            };
            self.read_end = Some(read_end);
            // The walk may start before `offsets`. Those batches are only checked for their order.
            if read_end.offset <= offsets.start {
                continue;
            }

            self.append(&positioned.batch, bytes)?;
            self.copied_bytes += bytes.len() as u64;
            if is_single_batch {
                return Ok(read_end.offset);
            }
        }

        // The caller continues at the end of the segment or of `offsets`, whichever comes first. If
        // the last appended batch reaches further, it continues after that batch.
        Ok(end_offset.min(offsets.end).max(self.next_offset))
    }

    /// Appends a batch with a valid checksum. Fails if it does not follow the previous one or
    /// exceeds the old segments.
    pub fn append(&mut self, batch: &AnyBatch, bytes: &[u8]) -> Result<()> {
        let first_offset = match batch {
            AnyBatch::Current(header) => header.base_offset,
            AnyBatch::Legacy(message) => message.offset,
        };
        if first_offset < self.next_offset || batch.next_offset() > self.offsets.end {
            return Err(out_of_order(&self.log.path(), first_offset));
        }

        self.forget_transactions_at_deleted_gap(first_offset);
        self.open_replacements_up_to(batch.last_offset())?;
        self.open_segment_if_out_of_span(batch)?;
        let is_full = self
            .output
            .as_ref()
            .is_some_and(|output| output.size_bytes() + bytes.len() as u64 > SEGMENT_BYTES_MAX);
        if is_full {
            self.open_segment(self.next_offset)?;
        }

        let output = self.output.as_mut().ok_or(CleanError::Aborted)?;
        output.push(batch, bytes)?;
        self.next_offset = batch.next_offset();
        self.size_bytes += bytes.len() as u64;

        // Messages of magic 0 and 1 have neither a leader epoch nor a producer.
        let AnyBatch::Current(header) = batch else {
            return Ok(());
        };
        self.record_epoch(header);
        self.record_if_dropped_uncommitted(batch, header);

        match apply_batch(&mut self.producers, header, bytes) {
            Some(aborted) => self.record_abort(aborted),
            None => Ok(()),
        }
    }

    /// Forgets the open transactions if an offset gap precedes `offset`, and starts below the log
    /// start offset.
    ///
    /// No replica serves deleted batches, so a repair omits the damaged ones. If one was a marker,
    /// its transaction would block the last stable offset forever. All earlier records are deleted
    /// too, and a transaction that continues is opened again by its next batch.
    fn forget_transactions_at_deleted_gap(&mut self, offset: i64) {
        if self.next_offset < offset.min(self.log.log_start_offset()) {
            self.producers.retain_transactions(|_, _| false);
        }
    }

    /// Records the leader epoch of an appended batch.
    fn record_epoch(&mut self, header: &BatchHeader) {
        let epoch = header.leader_epoch;
        let start_offset = header.base_offset;
        self.has_unknown_epoch |= self.log.expected_epoch(start_offset) != epoch;
        if self.epochs.last().is_none_or(|last| last.epoch != epoch) {
            self.epochs.push(EpochStart {
                epoch,
                start_offset,
            });
        }
    }

    /// Adds a transaction that an appended marker aborts to the new transaction index.
    fn record_abort(&mut self, txn: AbortedTxn) -> Result<()> {
        let has_marker = |range: &DamagedRange| {
            (range.first_offset..range.next_offset).contains(&txn.last_offset)
        };
        if self.damaged_ranges.iter().any(has_marker) {
            self.restored_aborts.push(txn);
        }

        let output = self.output.as_ref().ok_or(CleanError::Aborted)?;
        output.push_aborted(&txn)
    }

    /// Fills `offsets` with batches without records, which consumers and followers pass.
    ///
    /// Each leader epoch gets its own batch. A follower would truncate a batch that exceeds the end
    /// of its epoch.
    fn append_empty(&mut self, offsets: Range<i64>, epoch_max: i32) -> Result<()> {
        let log = self.log;
        let mut offset = offsets.start;
        while offset < offsets.end {
            let leader_epoch = log.expected_epoch(offset);
            // End the batch with its epoch if that ends strictly inside the remaining offsets.
            let end = match log.end_offset_for_epoch(leader_epoch) {
                Some((_, epoch_end)) if (offset + 1..offsets.end).contains(&epoch_end) => epoch_end,
                _ => offsets.end,
            };

            self.append_empty_in_epoch(offset..end, leader_epoch.min(epoch_max))?;
            offset = end;
        }
        Ok(())
    }

    /// Fills `offsets` with batches without records, all in one leader epoch. Each segment gets its
    /// own batch.
    pub fn append_empty_in_epoch(&mut self, offsets: Range<i64>, leader_epoch: i32) -> Result<()> {
        let mut offset = offsets.start;
        while offset < offsets.end {
            let next_segment = self.old.get(index_of(&self.old, offset) + 1);
            let end = next_segment.map_or(offsets.end, |next| offsets.end.min(next.base_offset()));

            let options = BatchOptions {
                base_offset: offset,
                leader_epoch,
                ..BatchOptions::default()
            };
            let last_offset_delta = i32::try_from(end - offset - 1).unwrap_or(i32::MAX);
            self.append_built(&BatchBuilder::empty(options, last_offset_delta))?;
            offset = end;
        }
        Ok(())
    }

    /// Returns whether the repair has restored an abort marker that the old transaction indexes
    /// lack.
    ///
    /// Without that marker, the aborted transaction and the next one of its producer were indexed
    /// as a single transaction. The later index entry must be rebuilt to start after the marker,
    /// because consumers stop skipping records there.
    fn has_new_abort(&self) -> bool {
        let indexed: HashSet<_> = self
            .old
            .iter()
            .flat_map(|segment| segment.txn_index().entries().unwrap_or_default())
            .map(|txn| (txn.producer_id, txn.last_offset))
            .collect();
        self.restored_aborts
            .iter()
            .any(|txn| !indexed.contains(&(txn.producer_id, txn.last_offset)))
    }

    /// Appends a batch that the repair has built itself.
    fn append_built(&mut self, bytes: &[u8]) -> Result<()> {
        let batch = AnyBatch::parse(bytes)
            .map_err(|error| StorageError::corrupt(&self.log.path(), error.to_string()))?;
        self.append(&batch, bytes)
    }

    /// Starts a new segment for each old one that starts at or before `offset`.
    fn open_replacements_up_to(&mut self, offset: i64) -> Result<()> {
        loop {
            // Index of the first old segment that has no new one yet.
            let next = self
                .bases
                .last()
                .map_or(0, |base| index_of(&self.old, *base) + 1);
            match self.old.get(next).map(|old| old.base_offset()) {
                Some(base) if base <= offset => self.open_segment(base)?,
                _ => return Ok(()),
            }
        }
    }

    /// Starts a new segment if the indexes of the current one cannot address `batch`. A segment of
    /// a compacted log can end with a gap of any size, in which another replica has batches.
    fn open_segment_if_out_of_span(&mut self, batch: &AnyBatch) -> Result<()> {
        let is_out_of_span = |base: &i64| batch.last_offset() - base > OFFSET_SPAN_MAX;
        if !self.bases.last().is_some_and(is_out_of_span) {
            return Ok(());
        }

        let lowest_offset = match batch {
            AnyBatch::Current(header) => header.base_offset,
            // The header of a compressed message set contains only its last offset.
            AnyBatch::Legacy(message) => message.offset - OFFSET_SPAN_MAX / 2,
        };
        self.open_segment(lowest_offset.max(self.next_offset))
    }

    /// Completes the current output, and starts a segment at `base`.
    fn open_segment(&mut self, base: i64) -> Result<()> {
        self.finish_segment()?;
        self.bases.push(base);
        self.output = Some(Output::create(self.log, base, BUFFER_BYTES, self.now_ms)?);
        Ok(())
    }

    /// Completes the current output, if there is one. It gets the modification time of the old
    /// segment that contains its base offset.
    fn finish_segment(&mut self) -> Result<()> {
        let old = self
            .bases
            .last()
            .and_then(|base| self.old.get(index_of(&self.old, *base)));
        if let Some(output) = self.output.take()
            && let Some(old) = old
        {
            output.finish(old)?;
        }
        Ok(())
    }

    /// Replaces the old segments and returns their number. `is_compacted_differently` is set if the
    /// batches may be compacted differently than those of the old segments. Fails with
    /// [`CleanError::Aborted`] if the log was truncated or has lost one of them.
    pub fn finish(mut self, is_compacted_differently: bool) -> Result<usize> {
        self.forget_transactions_at_deleted_gap(self.offsets.end);

        // Each old segment gets a replacement, even if no batch is left for it.
        self.open_replacements_up_to(i64::MAX)?;
        self.finish_segment()?;
        let log = self.log;

        // The new segments may lack markers below the log start offset. A crash must not lower it,
        // or their transactions would be open again.
        log.lower_checkpoints(&*self.lock_unchanged()?)?;

        self.forget_dropped_uncommitted()?;

        // The segments are replaced last. After a crash, the damage is then still there, and the
        // whole repair is repeated.
        let old_bytes: u64 = self.old.iter().map(|segment| segment.size_bytes()).sum();
        // A larger size is the sign of a filled offset gap, unless different compaction explains
        // it.
        let has_filled_gap = self.size_bytes > old_bytes && !is_compacted_differently;
        let has_requested_batches = self.old.iter().any(|segment| {
            let requested = segment.integrity().requested_rewrite();
            requested.is_some_and(|offsets| !offsets.is_empty())
        });
        let is_state_outdated = log.damage.was_skipped()
            || self.has_new_abort()
            || has_filled_gap
            || has_requested_batches;
        if is_state_outdated || is_compacted_differently {
            self.replay_later_segments(ReplayReasons {
                is_state_outdated,
                is_compacted_differently,
            })?;
        }

        if self.has_unknown_epoch {
            let _writer = self.lock_unchanged()?;
            let log_start = log.log_start_offset();
            log.epochs
                .change(|epochs| epochs.correct(self.offsets(), &self.epochs, log_start))?;
        }

        if is_compacted_differently {
            // The cleaner must see all records again. Otherwise, it could remove a tombstone and
            // keep an older record of its key.
            log.cleaning.truncated(self.offsets.start);
            let writer = self.lock_unchanged()?;
            log.lower_checkpoints(&writer)?;
            self.remove_inner_snapshots(&writer)?;
        }

        // The old files go to the quarantine unless each of their bytes was copied to the new ones.
        let kept = if self.copied_bytes < old_bytes {
            self.quarantine_old_files()?
        } else {
            Vec::new()
        };

        log.exchange_kept_segments(&self.old, &kept, &self.bases, self.truncations, self.now_ms)?;
        if is_compacted_differently || has_filled_gap || has_requested_batches {
            // A move to another log directory must not combine the old batches with the new ones.
            log.segments.count_truncation();
        }

        // The transaction indexes are complete only now. After a failed swap, the next attempt must
        // not infer a commit from an old index that lacks the abort.
        let _writer = log.lock_writer();
        if is_state_outdated && log.damaged_ranges().is_empty() {
            log.damage.clear_skipped();
        }
        Ok(self.old.len())
    }

    /// Removes the producer snapshots inside the rewritten offsets. They may list an open
    /// transaction whose marker the new segments lack, which a replay would leave open forever.
    fn remove_inner_snapshots(&self, _writer: &Writer) -> Result<()> {
        let log = self.log;
        for offset in offsets_of(&log.dir, FileKind::Snapshot)? {
            if self.offsets.start < offset && offset < self.offsets.end {
                let path = log.dir.file(FileKind::Snapshot, offset);
                log.disk().remove(&path)?;
            }
        }
        Ok(())
    }

    /// Links the old `.log` files into the quarantine, and returns their paths there.
    fn quarantine_old_files(&self) -> Result<Vec<PathBuf>> {
        let mut paths = Vec::new();
        for segment in &self.old {
            let path = segment.log().path();
            let Ok(metadata) = path.metadata() else {
                continue;
            };

            // A missing `.log` file was replaced by a sparse one, which has nothing to keep.
            let replaces_missing_file =
                metadata.blocks() == 0 && self.log.missing_segment().is_some();
            if !replaces_missing_file {
                paths.push(path);
            }
        }
        Ok(self.log.quarantine().link(Reason::Repair, paths)?)
    }

    /// Takes the lock of the log. Fails with [`CleanError::Aborted`] if the old segments can no
    /// longer be replaced.
    fn lock_unchanged(&self) -> Result<impl std::ops::DerefMut<Target = Writer> + use<'_>> {
        let writer = self.log.lock_writer();
        self.log.check_unchanged(&self.old, self.truncations)?;
        Ok(writer)
    }

    /// Rebuilds the transaction indexes of the later segments. If the producer state of the log is
    /// outdated, also replaces it and its snapshots. Appends wait only for the last batches.
    fn replay_later_segments(&mut self, reasons: ReplayReasons) -> Result<()> {
        let log = self.log;
        let mut producers = std::mem::take(&mut self.producers);
        let mut base = self.offsets.end;

        // The replay reads only headers, so a damaged one would replace a correct index entry.
        for segment in log.segments().iter() {
            if segment.base_offset() >= base {
                log.record_damaged_ranges(segment, Scope::All)?;
            }
        }

        loop {
            let segments = log.segments();
            let segment = segments
                .get(index_of(&segments, base))
                .ok_or(CleanError::Aborted)?;

            let snapshot_at_base = producers.to_snapshot();
            let oldest_open_offset = producers
                .entries()
                .filter_map(|entry| entry.txn_first_offset)
                .fold(base, i64::min);

            // Replay the segment without the lock, and then the batches that were appended
            // meanwhile.
            let mut aborts = Vec::new();
            let position = self.replay_from(segment, 0, &mut producers, &mut aborts)?;
            let mut writer = self.lock_unchanged()?;
            self.replay_from(segment, position, &mut producers, &mut aborts)?;

            if reasons.is_state_outdated {
                self.mark_undecided_from(base, oldest_open_offset);
            }
            replace_txn_index(segment, aborts, &producers, reasons)?;
            if reasons.is_state_outdated {
                self.correct_snapshot(base, &snapshot_at_base)?;
            }

            // The log may have rolled during the replay, so load the segment list again.
            let segments = log.segments();
            let Some(next) = segments.get(index_of(&segments, base) + 1) else {
                if reasons.is_state_outdated {
                    self.replace_producers(&mut writer, producers)?;
                }
                return Ok(());
            };
            base = next.base_offset();
        }
    }

    /// Replaces the producer snapshot at `offset` if it exists and differs from `replayed`.
    ///
    /// Most are unchanged. Two syncs for each of them, for each repaired segment, would delay the
    /// appends, and the repair of many segments would not keep up with a growing log.
    fn correct_snapshot(&self, offset: i64, replayed: &[u8]) -> Result<()> {
        let path = self.log.dir.file(FileKind::Snapshot, offset);
        let is_correct = std::fs::read(&path).is_ok_and(|stored| stored == replayed);
        if !is_correct && path.exists() {
            self.log.disk().replace(&path, replayed)?;
        }
        Ok(())
    }

    /// Replays a segment from `position` to its current end, and returns the position of that end.
    fn replay_from(
        &self,
        segment: &Segment,
        position: u64,
        producers: &mut ProducerState,
        aborts: &mut Vec<AbortedTxn>,
    ) -> Result<u64> {
        let (size, _) = self.log.extent_of(segment).ok_or(CleanError::Aborted)?;
        let damaged_ranges = self.log.damage_in(segment);
        replay_around(
            segment,
            position..size,
            i64::MAX,
            &damaged_ranges,
            producers,
            aborts,
        )?;
        Ok(size)
    }

    /// Makes the transactions from `first_offset` on undecided if the segment at `base` is damaged.
    /// Requires the lock of the log.
    ///
    /// The replay has missed any markers in the damaged ranges. A transaction that was committed
    /// there looks open, and a later abort of its producer would cover the committed records.
    fn mark_undecided_from(&self, base: i64, first_offset: i64) {
        let mut damaged_ranges = self.log.damaged_ranges().to_vec();
        for range in &mut damaged_ranges {
            if range.segment_base == base {
                range.first_undecided_offset = range.first_undecided_offset.min(first_offset);
            }
        }
        self.log.set_damaged_ranges(damaged_ranges);
    }

    /// Replaces the producer state of the log, and removes the snapshots that
    /// [`Self::replay_later_segments`] has not replaced.
    fn replace_producers(&self, writer: &mut Writer, producers: ProducerState) -> Result<()> {
        let log = self.log;
        let segments = log.segments();

        // The snapshot at the start of the rewrite precedes the repaired batches and stays valid.
        // Of the later ones, only those at the start of a later segment were written again.
        let snapshots = offsets_of(&log.dir, FileKind::Snapshot)?;
        for &offset in snapshots.range(self.offsets.start + 1..) {
            let is_replaced = offset >= self.offsets.end
                && segments
                    .iter()
                    .any(|segment| segment.base_offset() == offset);
            if !is_replaced {
                log.disk()
                    .remove(&log.dir.file(FileKind::Snapshot, offset))?;
            }
        }

        // The new state still lacks the batches of damaged ranges outside this rewrite.
        let has_other_damage = log
            .damaged_ranges()
            .iter()
            .any(|range| !self.offsets.contains(&range.segment_base));
        if has_other_damage {
            log.record_skipped_damage();
        }

        // A snapshot inside the active segment was just removed, so the writer must not count on
        // it.
        let active_base = log.offsets.end().segment_base;
        writer.set_snapshot_offset(writer.snapshot_offset().min(active_base));
        writer.replace_producers(producers);
        log.settle(writer);
        Ok(())
    }
}

impl Drop for Rewrite<'_> {
    fn drop(&mut self) {
        // Remove the segments from the last to the first. As long as the first `.cleaned` file
        // exists, a start after a crash also discards all `.swap` files after it.
        for base in self.bases.iter().rev() {
            Output::discard(self.log, *base);
        }
    }
}

/// Writes the transaction index of a later segment. `replayed` and `producers` are the results of
/// its replay.
fn replace_txn_index(
    segment: &Segment,
    replayed: Vec<AbortedTxn>,
    producers: &ProducerState,
    reasons: ReplayReasons,
) -> Result<()> {
    let old = match segment.txn_index().entries() {
        Err(error) if error.is_transient() => return Err(error.into()),
        intact_or_damaged => intact_or_damaged.unwrap_or_default(),
    };
    let aborts = if producers.has_skipped_damage {
        // The replay may have missed markers, so the old entries are kept and take precedence.
        AbortedTxn::merged(old, replayed)
    } else if reasons.is_compacted_differently {
        // The old segments may contain aborted records that the new ones do not. The old entries
        // are kept, but the replayed ones take precedence.
        AbortedTxn::merged(replayed, old)
    } else {
        replayed
    };

    segment.txn_index().replace(&aborts, Durability::Synced)?;
    Ok(())
}

fn out_of_order(path: &Path, offset: i64) -> CleanError {
    let what = format!("the batch at offset {offset} is out of order");
    StorageError::corrupt(path, what).into()
}

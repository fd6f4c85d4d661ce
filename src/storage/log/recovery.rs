//! Recovery after an unclean shutdown.
//!
//! Everything below the recovery point was synced and is only [checked when it is read](super::integrity). Later
//! segments are read completely: size and checksum of each batch are verified, and the indexes are rebuilt.
//!
//! - An invalid *tail* (an interrupted write) is truncated, except in a completed segment below the recovery point, and after
//!   a clean shutdown.
//! - *Damage* followed by valid batches, in the same or a later segment, is retained as a [`DamagedRange`], and reads
//!   inside it return an error. (Apache Kafka truncates at the first invalid batch and deletes everything after it, so a
//!   flipped bit costs the rest of the partition.)

#![deny(clippy::indexing_slicing)]

use std::cell::Cell;
use std::ops::Range;
use std::sync::Arc;

use super::Segments;
use super::batch_search::BatchSearch;
use super::damaged_batch::first_record_offset;
use super::integrity::{Mark, MarkedSegments};
use super::load::Checkpointed;
use super::producers::{self, apply_batch};
use crate::batch::AnyBatch;
use crate::batch_iter::{BatchIter, BatchIterError, DamagedRange, PositionedBatch};
use crate::disk::Durability;
use crate::epoch_cache::EpochCache;
use crate::error::{Result, StorageError};
use crate::partition_dir::PartitionDir;
use crate::producer_state::ProducerState;
use crate::segment::{Segment, SegmentLimits};
use crate::txn_index::AbortedTxn;

pub(super) struct Recovery<'a> {
    dir: &'a Arc<PartitionDir>,
    limits: SegmentLimits,
    epochs: &'a mut EpochCache,
    /// Producer state at the current position, needed to rebuild the transaction indexes.
    producers: ProducerState,
    /// Whether this or an earlier recovery has found that the end of the previous segment is lost.
    tail_was_cut: bool,
    /// [`DamagedRange::first_undecided_offset`] for a lost end of the previous segment.
    undecided_at_end: i64,
    /// Whether segments must be contiguous, because the log was never compacted. A gap before a segment then means that
    /// the end of the previous one was lost, even if its last batch is complete.
    is_gapless: bool,
    known: Checkpointed,
    /// Base offset of the first segment that is recovered because of an unclean shutdown, or `i64::MAX`.
    pub unclean_from: i64,
    /// Whether the previous segment was read completely, so that `end_offset` is its actual end.
    end_was_recovered: bool,
    /// Whether segments or producer snapshots may have been removed.
    pub may_have_removed: bool,
    /// Whether a transaction index contains entries whose markers may be lost.
    has_kept_aborts: bool,
    pub gaps: Vec<DamagedRange>,
    /// End offset of the last processed segment.
    pub end_offset: i64,
}

impl<'a> Recovery<'a> {
    pub fn new(
        partition_dir: &'a Arc<PartitionDir>,
        limits: SegmentLimits,
        epochs: &'a mut EpochCache,
        was_compacted: bool,
        known: Checkpointed,
    ) -> Self {
        Self {
            dir: partition_dir,
            limits,
            epochs,
            is_gapless: !was_compacted,
            known,
            unclean_from: i64::MAX,
            undecided_at_end: 0,
            producers: ProducerState::default(),
            tail_was_cut: false,
            end_was_recovered: false,
            may_have_removed: false,
            has_kept_aborts: false,
            gaps: Vec::new(),
            end_offset: 0,
        }
    }

    /// Recovers the segments and returns the remaining ones. Afterwards, `end_offset` is the log end offset and `gaps`
    /// contains the damaged ranges. The `marked` segments are never trusted.
    pub fn run(&mut self, segments: Segments, marked: &MarkedSegments) -> Result<Segments> {
        let trusted = trusted_count(&segments, &self.known);
        self.unclean_from = segments
            .get(trusted)
            .map_or(i64::MAX, |first| first.base_offset());
        let mut kept: Segments = Vec::with_capacity(segments.len());
        let bases: Vec<i64> = segments.iter().map(|segment| segment.base_offset()).collect();
        for (index, segment) in segments.into_iter().enumerate() {
            let mark = marked.get(&segment.base_offset());
            let mut is_trusted = index < trusted && mark.is_none() && has_usable_indexes(&segment);
            // Only the end of the last segment is determined, because this requires reading the segment.
            let mut end_offset = segment.base_offset();
            if is_trusted && index + 1 == bases.len() {
                match verified_log_end(&segment, &self.known)? {
                    Some(log_end) => end_offset = log_end,
                    None => is_trusted = false,
                }
            }
            let is_kept = if is_trusted {
                segment.integrity().set_unchecked(segment.size_bytes());
                self.record_gap(&segment, &kept);
                self.end_offset = end_offset;
                true
            } else {
                self.recover_segment(&segment, &kept, bases.get(index + 1).copied())?
            };
            if is_kept {
                self.tail_was_cut |= mark == Some(&Mark::Incomplete);
                kept.push(segment);
            }
        }
        if self.has_kept_aborts
            && let Some(last) = kept.last()
        {
            last.txn_index().truncate_to(self.end_offset)?;
        }
        Ok(kept)
    }

    /// Recovers a segment. Returns false if it was empty and removed.
    fn recover_segment(
        &mut self,
        segment: &Arc<Segment>,
        kept: &Segments,
        next_base: Option<i64>,
    ) -> Result<bool> {
        tracing::debug!(segment = %segment.log().path().display(), "recovering segment");
        let old_aborts = valid_aborts(segment).unwrap_or_default();
        segment.start_rebuild();
        if self.producers.end_offset() != segment.base_offset() {
            self.may_have_removed = true;
            let is_synced = segment.base_offset() < self.unclean_from;
            self.producers = producers::at_segment_start(self.dir, kept, &self.gaps, segment, is_synced)?;
        }
        let search = BatchSearch {
            file: &*segment.open_log()?,
            size: segment.size_bytes(),
            base: segment.base_offset(),
            next_base,
            is_gapless: self.is_gapless,
            recovery_point: self.known.recovery_point,
            invalid_bytes: Cell::new(0),
        };
        let mut progress = Progress {
            next_offset: segment.base_offset(),
            ..Progress::default()
        };
        let (mut gaps, mut is_cut) =
            self.rebuild_around_damage(segment, &search, &old_aborts, &mut progress)?;
        let undecided_at_end = self.first_undecided_offset(&old_aborts, progress.next_offset);
        if is_cut
            && let Some(end) = self
                .synced_end(next_base)
                .filter(|end| progress.next_offset < *end)
        {
            gaps.push(DamagedRange {
                first_undecided_offset: undecided_at_end,
                ..gap(segment, progress.position..search.size, progress.next_offset..end)
            });
            (is_cut, progress.next_offset) = (false, end);
        } else if progress.batches == 0 && self.end_may_be_lost() && segment.base_offset() != self.end_offset
        {
            // The segment contains no valid batch and does not start at the end of the previous one, so it is not part
            // of the log any more.
            self.may_have_removed = true;
            segment.mark_deleted()?;
            return Ok(false);
        }
        if is_cut {
            cut_tail(segment, progress.position)?;
        }
        if !gaps.is_empty() || next_base.is_some_and(|next| progress.next_offset < next) {
            self.keep_aborts(&mut progress.aborts, &old_aborts);
        }
        self.record_gap(segment, kept);
        self.gaps.append(&mut gaps);
        self.write_indexes(segment, &progress, next_base)?;
        (self.tail_was_cut, self.undecided_at_end) = (is_cut, undecided_at_end);
        self.end_was_recovered = true;
        self.end_offset = progress.next_offset;
        Ok(true)
    }

    fn write_indexes(&self, segment: &Segment, progress: &Progress, next_base: Option<i64>) -> Result<()> {
        // Do not create missing index files of the last segment: with thousands of small logs, this would take most of
        // the recovery time. The next roll or clean shutdown creates them.
        let is_closed = next_base.is_some() || segment.has_some_index();
        // No flush syncs a segment below the recovery point again, and the next start trusts its indexes.
        let is_synced =
            segment.base_offset() < self.unclean_from || progress.next_offset <= self.known.recovery_point;
        let durability = if is_synced {
            Durability::Synced
        } else {
            Durability::Unsynced
        };
        segment.finish_rebuild(&progress.aborts, is_closed, durability)
    }

    /// Returns the end offset of a segment if all of it was synced. Its invalid end is then damage, not an interrupted write:
    /// truncating it would make other replicas remove their copies of these records.
    fn synced_end(&self, next_base: Option<i64>) -> Option<i64> {
        if self.known.clean_shutdown {
            return Some(next_base.unwrap_or(self.known.recovery_point));
        }
        next_base.filter(|end| *end <= self.known.recovery_point)
    }

    /// Returns [`DamagedRange::first_undecided_offset`] for damage that starts at the current position, at offset `damaged`.
    /// The absence of a transaction from `old_aborts` proves nothing, because a crash may have lost its entry.
    fn first_undecided_offset(&self, old_aborts: &[AbortedTxn], damaged: i64) -> i64 {
        let later_aborts = old_aborts.iter().filter(|txn| txn.last_offset >= damaged);
        let undecided = self.producers.entries().filter_map(|entry| {
            let first = entry.txn_first_offset?;
            let is_same =
                |txn: &AbortedTxn| txn.producer_id == entry.producer_id && txn.first_offset <= first;
            (!later_aborts.clone().any(is_same)).then_some(first)
        });
        undecided.fold(damaged, i64::min)
    }

    /// Indexes all valid batches. Returns the damaged ranges between them, and whether invalid bytes follow the last one.
    fn rebuild_around_damage(
        &mut self,
        segment: &Segment,
        search: &BatchSearch<'_>,
        old_aborts: &[AbortedTxn],
        progress: &mut Progress,
    ) -> Result<(Vec<DamagedRange>, bool)> {
        let failed = |error| segment.walk_failed(error);
        let mut gaps = Vec::new();
        while let Some(damage) = self.rebuild(segment, search, progress)? {
            let Some(next) = search
                .resume_after(damage, progress.next_offset)
                .map_err(failed)?
            else {
                return Ok((gaps, true));
            };
            let first_offset = first_record_offset(search.file, &next).map_err(failed)?;
            let next_offset = first_offset.max(progress.next_offset);
            gaps.push(DamagedRange {
                first_undecided_offset: self.first_undecided_offset(old_aborts, progress.next_offset),
                ..gap(segment, damage..next.position, progress.next_offset..next_offset)
            });
            (progress.position, progress.next_offset) = (next.position, next_offset);
        }
        Ok((gaps, false))
    }

    /// Restores the entries that the transaction index had before the rebuild. Otherwise, the records of an aborted
    /// transaction whose marker is damaged would count as committed.
    fn keep_aborts(&mut self, rebuilt: &mut Vec<AbortedTxn>, old: &[AbortedTxn]) {
        if let Some(last_old) = old.last().filter(|_| !rebuilt.starts_with(old)) {
            self.has_kept_aborts = true;
            rebuilt.retain(|txn| txn.last_offset > last_old.last_offset);
            rebuilt.splice(..0, old.iter().copied());
        }
    }

    /// Returns whether an offset gap after the previous segment means that the end of that segment was lost.
    fn end_may_be_lost(&self) -> bool {
        self.tail_was_cut || (self.is_gapless && self.end_was_recovered)
    }

    /// If the end of the previous segment was lost and `segment` continues the log, records the missing offsets as a
    /// damaged range.
    fn record_gap(&mut self, segment: &Segment, kept: &Segments) {
        if let Some(previous) = kept.last()
            && self.end_may_be_lost()
            && self.end_offset < segment.base_offset()
        {
            let size = previous.size_bytes();
            self.gaps.push(DamagedRange {
                first_undecided_offset: self.undecided_at_end,
                ..gap(previous, size..size, self.end_offset..segment.base_offset())
            });
        }
        self.tail_was_cut = false;
        self.end_was_recovered = false;
    }

    /// Indexes the batches from `progress` on. Stops at the end of the segment or at a position without a valid batch,
    /// and returns that position.
    fn rebuild(
        &mut self,
        segment: &Segment,
        search: &BatchSearch<'_>,
        progress: &mut Progress,
    ) -> Result<Option<u64>> {
        let mut walk = BatchIter::batches(search.file, progress.position, search.size);
        let failed = |error| segment.walk_failed(error);
        let (mut is_copy_searched, mut copy) = (false, None);
        loop {
            progress.position = walk.position();
            let (positioned, bytes) = match walk.next_complete() {
                None => return Ok(None),
                Some(Ok(found)) => found,
                Some(Err(BatchIterError::Batch { position, .. })) => return Ok(Some(position)),
                Some(Err(error)) => return Err(failed(error)),
            };
            let is_accepted = search.accepts(&positioned, progress.next_offset);
            if !is_accepted.map_err(failed)? {
                return Ok(Some(progress.position));
            }
            // Batches after an offset gap may be a misplaced copy of later ones.
            if positioned.first_offset() > progress.next_offset && !is_copy_searched {
                let found = search.find_misplaced_copy(progress.position, progress.next_offset);
                (is_copy_searched, copy) = (true, found.map_err(failed)?);
            }
            if copy.is_some_and(|(position, _)| position == progress.position) {
                return Ok(Some(progress.position));
            }
            segment.reindex(&positioned, self.limits)?;
            progress
                .aborts
                .extend(self.record_batch(segment, &positioned, bytes));
            progress.next_offset = positioned.batch.next_offset();
            progress.batches += 1;
        }
    }

    /// Applies a batch to the leader epochs and the producer state. Returns the transaction that it aborts.
    fn record_batch(
        &mut self,
        segment: &Segment,
        positioned: &PositionedBatch,
        bytes: &[u8],
    ) -> Option<AbortedTxn> {
        let AnyBatch::Current(header) = positioned.batch else {
            return None;
        };
        if self
            .epochs
            .latest()
            .is_none_or(|latest| header.leader_epoch > latest.epoch)
        {
            self.epochs.assign(header.leader_epoch, header.base_offset);
        }
        match apply_batch(&mut self.producers, &header, bytes) {
            Ok(Some((txn, last_stable_offset))) if txn.aborted => Some(AbortedTxn {
                producer_id: txn.producer_id,
                first_offset: txn.first_offset,
                last_offset: txn.last_offset,
                last_stable_offset,
            }),
            Ok(_) => None,
            Err(error) => {
                tracing::warn!(segment = %segment.log().path().display(), %error, "skipped invalid control batch");
                None
            }
        }
    }
}

fn valid_aborts(segment: &Segment) -> Result<Vec<AbortedTxn>> {
    segment.txn_index().sanity_check()?;
    segment.txn_index().entries()
}

fn has_usable_indexes(segment: &Segment) -> bool {
    segment.has_all_indexes() && segment.txn_index().sanity_check().is_ok()
}

/// Returns the end offset of the last segment, or `None` if the segment needs recovery.
fn verified_log_end(segment: &Segment, known: &Checkpointed) -> Result<Option<i64>> {
    match segment.next_offset() {
        // After a clean shutdown, the log ends at its recovery point. The offset of the last batch has no checksum.
        Ok(end) if known.recovery_point == 0 || known.recovery_point == end => Ok(Some(end)),
        Ok(_) | Err(StorageError::Corrupt { .. }) => Ok(None),
        Err(error) => Err(error),
    }
}

/// Progress of rebuilding a segment.
#[derive(Default)]
struct Progress {
    position: u64,
    next_offset: i64,
    batches: u64,
    /// Entries of the transaction index.
    aborts: Vec<AbortedTxn>,
}

fn gap(segment: &Segment, positions: Range<u64>, offsets: Range<i64>) -> DamagedRange {
    tracing::error!(segment = %segment.log().path().display(), ?positions, ?offsets, "segment contains damaged records");
    DamagedRange {
        segment_base: segment.base_offset(),
        position: positions.start,
        end: positions.end,
        first_offset: offsets.start,
        next_offset: offsets.end,
        first_undecided_offset: offsets.start,
    }
}

/// Returns the damaged ranges in the first `size` bytes of a segment that ends at `end_offset`. Changes no file.
pub(super) fn find_damage(
    segment: &Segment,
    size: u64,
    end_offset: i64,
    is_gapless: bool,
) -> Result<Vec<DamagedRange>> {
    let file = segment.open_log()?;
    let search = BatchSearch {
        file: &file,
        size,
        base: segment.base_offset(),
        next_base: Some(end_offset),
        is_gapless,
        recovery_point: end_offset,
        invalid_bytes: Cell::new(0),
    };
    let failed = |error| segment.walk_failed(error);
    let (mut gaps, mut position, mut expected) = (Vec::new(), 0, segment.base_offset());
    loop {
        (position, expected) = match search.find_misplaced_copy(position, expected).map_err(failed)? {
            Some(copy) => copy,
            None => search.skip_valid(position, size, expected).map_err(failed)?,
        };
        let Some(next) = search.resume_after(position, expected).map_err(failed)? else {
            break;
        };
        let next_offset = first_record_offset(&file, &next).map_err(failed)?.max(expected);
        gaps.push(gap(segment, position..next.position, expected..next_offset));
        (position, expected) = (next.position, next_offset);
    }
    if position < size || segment.indexes_refer_to(expected, end_offset)? {
        gaps.push(gap(segment, position..size, expected..end_offset));
    }
    Ok(gaps)
}

fn cut_tail(segment: &Segment, position: u64) -> Result<()> {
    let cut_bytes = segment.size_bytes() - position;
    tracing::warn!(segment = %segment.log().path().display(), position, cut_bytes,
        "segment ends with an incomplete batch; truncating");
    segment.cut_at(position)
}

/// Number of trusted segments: all after a clean shutdown, otherwise those before the recovery point.
pub(super) fn trusted_count(segments: &Segments, known: &Checkpointed) -> usize {
    if known.clean_shutdown {
        return segments.len();
    }
    segments
        .partition_point(|segment| segment.base_offset() <= known.recovery_point)
        .saturating_sub(1)
}

//! Recovery after an unclean shutdown.
//!
//! Everything below the recovery point was synced and is only [checked when it is
//! read](super::integrity). Later segments are [scanned](super::scan), and their indexes are
//! rebuilt.
//!
//! Recovery truncates a torn tail: invalid, unsynced bytes at the end of the log after an unclean
//! shutdown. It never truncates an intact batch. The quarantine gets a copy if the tail has a
//! complete batch, whose checksum or offset is wrong. Other invalid bytes become a
//! [`DamagedRange`], which keeps its offsets until it is [repaired](super::repair) or
//! [dropped](super::unsynced).

#![deny(clippy::indexing_slicing)]

use std::collections::BTreeSet;
use std::io::{Seek, SeekFrom};
use std::sync::Arc;

use super::checkpointed::Checkpointed;
use super::leftovers::finish_interrupted_changes;
use super::listing::offsets_of;
use super::replay::{at_last_segment, replay};
use super::scan::{Scan, Scanned, damaged, epoch_start};
use crate::batch_iter::{BatchIter, DamagedRange};
use crate::config::LogConfig;
use crate::disk::Durability;
use crate::epoch_cache::EpochCache;
use crate::error::{Result, StorageError};
use crate::names::FileKind;
use crate::partition_dir::PartitionDir;
use crate::producer_state::ProducerState;
use crate::quarantine::{Quarantine, Reason};
use crate::segment::{Segment, SegmentLimits, Segments, index_of};
use crate::txn_index::AbortedTxn;

pub(super) struct Recovery<'a> {
    dir: &'a Arc<PartitionDir>,
    quarantine: Quarantine<'a>,
    limits: SegmentLimits,
    epochs: &'a mut EpochCache,
    /// Producer state at the current position, needed to rebuild the transaction indexes.
    producers: ProducerState,
    /// Whether this replica is not known to be compacted. It may still be the copy of a compacted
    /// log.
    is_uncompacted: bool,
    /// Whether the high watermark covers only synced records.
    syncs_each_batch: bool,
    known: Checkpointed,
    /// The log start offset, if it can be below the first segment.
    tiered_start: Option<i64>,
    /// Base offset of the first segment that is recovered because of an unclean shutdown, or
    /// `i64::MAX`.
    unclean_from: i64,
    /// Whether segments or producer snapshots may have been removed.
    pub may_have_removed: bool,
    pub damaged_ranges: Vec<DamagedRange>,
    /// See [`was_skipped`](super::state::Damage::was_skipped).
    pub has_skipped_damage: bool,
    /// End offset of the last processed segment.
    pub end_offset: i64,
}

impl<'a> Recovery<'a> {
    pub fn new(
        partition_dir: &'a Arc<PartitionDir>,
        quarantine: Quarantine<'a>,
        config: &LogConfig,
        epochs: &'a mut EpochCache,
        known: Checkpointed,
    ) -> Self {
        Self {
            dir: partition_dir,
            quarantine,
            limits: SegmentLimits::of(config),
            epochs,
            is_uncompacted: known.is_uncompacted(config),
            syncs_each_batch: config.flush_messages == 1,
            known,
            tiered_start: config.remote.map(|_| known.log_start),
            unclean_from: i64::MAX,
            producers: ProducerState::default(),
            may_have_removed: false,
            damaged_ranges: Vec::new(),
            has_skipped_damage: false,
            end_offset: 0,
        }
    }

    /// Recovers the segments and returns the remaining ones. Afterwards, `end_offset` is the log
    /// end offset and `damaged_ranges` contains the damaged ranges. `marked` are the base offsets
    /// of segments with known damage.
    pub fn run(&mut self, mut segments: Segments, marked: &BTreeSet<i64>) -> Result<Segments> {
        let trusted = trusted_count(&segments, &self.known);
        self.unclean_from = segments
            .get(trusted)
            .map_or(i64::MAX, |first| first.base_offset());
        self.remove_torn_segments(&mut segments)?;
        for (index, segment) in segments.iter().enumerate() {
            let (base, next_base) = (
                segment.base_offset(),
                segments.get(index + 1).map(|next| next.base_offset()),
            );
            let is_marked = marked.contains(&base);
            let is_trusted = index < trusted && !is_marked && has_usable_indexes(segment);
            let trusted_end = match next_base {
                _ if !is_trusted => None,
                None => verified_log_end(segment, &self.known)?,
                known => known,
            };
            if let Some(end_offset) = trusted_end {
                segment.integrity().set_unchecked(segment.size_bytes());
                self.end_offset = end_offset;
                continue;
            }
            // Unlike a replay, a snapshot includes the effects of damaged batches.
            if self.producers.end_offset() != base || self.producers.has_skipped_damage {
                self.may_have_removed = true;
                let (before, is_synced) = (
                    segments.get(..=index).unwrap_or_default(),
                    base < self.unclean_from,
                );
                self.producers = at_last_segment(
                    self.dir,
                    before,
                    &mut self.damaged_ranges,
                    is_synced,
                    self.tiered_start,
                )?;
            }
            self.recover_segment(segment, next_base, is_marked)?;
        }
        Ok(segments)
    }

    /// Removes the last segments if they belong to the torn tail: they have no intact batch, and
    /// the end of the unsynced segment before them is lost.
    fn remove_torn_segments(&mut self, segments: &mut Segments) -> Result<()> {
        let mut kept = segments.len();
        while let Some([previous, last]) = segments.get(..kept).and_then(|kept| kept.last_chunk())
            && previous.base_offset() >= self.unclean_from
            && !matches!(
                BatchIter::one(&*last.open_log()?, 0, last.size_bytes()).next_complete(),
                Some(Ok(_))
            )
            && let Scanned {
                end: (0, _),
                has_valid_tail: false,
                ..
            } = self.scan(last, None)?
        {
            kept -= 1;
            let (position, offset) = self.scan(previous, Some(last.base_offset()))?.end;
            if offset < last.base_offset()
                && (self.is_uncompacted || position < previous.size_bytes())
            {
                // A read error is not a torn write, and the repair needs the base offset of the
                // next segment.
                match check_readable(previous, position) {
                    Err(error) if error.is_damage() => break,
                    read => read?,
                }
                self.may_have_removed = true;
                segments
                    .drain(kept..)
                    .rev()
                    .try_for_each(|torn| torn.mark_deleted().map(drop))?;
                finish_interrupted_changes(self.dir, self.quarantine)?;
            }
        }
        Ok(())
    }

    fn scan(&self, segment: &Segment, end_offset: Option<i64>) -> Result<Scanned> {
        let scan = Scan {
            segment,
            size: segment.size_bytes(),
            end_offset,
            is_uncompacted: self.is_uncompacted,
        };
        let scanned = scan.run()?;
        // Recovery may truncate the bytes after the last intact batch. They must be readable,
        // because a read error is not a torn write.
        if end_offset.is_none() {
            check_readable(segment, scanned.end.0)?;
        }
        Ok(scanned)
    }

    fn recover_segment(
        &mut self,
        segment: &Segment,
        next_base: Option<i64>,
        is_marked: bool,
    ) -> Result<()> {
        tracing::debug!(segment = %segment.log().path().display(), "recovering segment");
        let (size, is_synced) = (
            segment.size_bytes(),
            segment.base_offset() < self.unclean_from,
        );
        let known_end =
            next_base.map_or_else(|| self.end_at_shutdown(segment), |base| Ok(Some(base)))?;
        let Scanned {
            mut damaged_ranges,
            end,
            has_valid_tail,
        } = self.scan(segment, known_end)?;
        self.end_offset = end.1;
        if let Some(end_offset) =
            known_end.or_else(|| self.end_of_synced_records(end.1, end.0 < size))
        {
            // A gap in the offsets proves nothing, unless a checkpoint shows that a crash could
            // have removed the batches.
            let may_be_torn = self.is_uncompacted && !is_synced && self.known.recovery_point > 0;
            let may_be_lost = may_be_torn || is_marked || next_base.is_none();
            if end.0 < size
                || (end.1 < end_offset
                    && (may_be_lost || segment.indexes_refer_to(end.1, end_offset)?))
            {
                damaged_ranges.push(damaged(segment, end.0..size, end.1..end_offset));
            }
            self.end_offset = end_offset;
        } else if end.0 < size {
            self.truncate_torn_tail(segment, end, has_valid_tail)?;
        }
        let aborts = self.rebuild(segment, damaged_ranges)?;
        // Do not create missing index files of the last segment: with thousands of small logs, this
        // would take most of the recovery time. The next roll or clean shutdown creates them. A
        // placeholder for missing segments never gets them.
        let is_closed = (next_base.is_some() && !(is_marked && segment.is_placeholder()))
            || segment.has_some_index();
        // No flush syncs a segment below the recovery point again, and the next start trusts its
        // indexes.
        let durability = if is_synced || self.end_offset <= self.known.recovery_point {
            Durability::Synced
        } else {
            Durability::Unsynced
        };
        segment.finish_rebuild(&aborts, is_closed, durability)
    }

    /// Truncates the bytes after the last intact batch, which ends at `position` and before
    /// `offset`.
    fn truncate_torn_tail(
        &self,
        segment: &Segment,
        (position, offset): (u64, i64),
        has_valid_batch: bool,
    ) -> Result<()> {
        let path = segment.log().path();
        let size = segment.size_bytes();
        tracing::warn!(segment = %path.display(), offset, position, cut_bytes = size - position,
            "segment ends with a damaged or incomplete batch; truncating");

        // After a power failure, most logs end inside a batch or with zeros. A copy of each would
        // delay the start.
        let first = BatchIter::one(&*segment.open_log()?, position, size).next_header();
        if has_valid_batch {
            self.quarantine.copy(Reason::Recovery, path, 0)?;
        } else if matches!(first, Some(Ok(_))) {
            self.quarantine.copy(Reason::Truncation, path, position)?;
        }
        segment.cut_at(position)
    }

    /// Returns the log end offset of a clean shutdown, if the producer snapshot of that shutdown
    /// confirms the recovery point. Missing batches are then damage: a leader with a shorter log
    /// would make the followers remove their copies.
    fn end_at_shutdown(&self, last: &Segment) -> Result<Option<i64>> {
        let end = self.known.recovery_point;
        if !self.known.clean_shutdown || end <= last.base_offset() {
            return Ok(None);
        }
        Ok(offsets_of(self.dir, FileKind::Snapshot)?
            .last()
            .copied()
            .filter(|newest| *newest == end))
    }

    /// Returns the end offset of the missing records if the log ends at `end`, although later
    /// records were synced. A checkpoint can be damaged, or left from a deleted topic, so invalid
    /// bytes or two other files must confirm it.
    fn end_of_synced_records(&self, end: i64, has_invalid_bytes: bool) -> Option<i64> {
        let known = &self.known;
        if known.clean_shutdown && has_invalid_bytes && end < known.recovery_point {
            return Some(known.recovery_point);
        }
        // The checkpointed recovery point of an open log can be one offset too low, so the damage
        // ends at the high watermark.
        let was_synced = end
            < known
                .recovery_point
                .saturating_add(self.syncs_each_batch.into());
        (was_synced && end < known.high_watermark && self.epochs.latest().is_some())
            .then_some(known.high_watermark)
    }

    /// Applies the intact batches to the indexes, the leader epochs and the producer state. Returns
    /// the entries of the transaction index.
    fn rebuild(
        &mut self,
        segment: &Segment,
        damaged_ranges: Vec<DamagedRange>,
    ) -> Result<Vec<AbortedTxn>> {
        let index = segment.txn_index();
        let old_aborts = index.sanity_check().and_then(|()| index.entries());
        // A synced index has the entries of the damaged markers, too.
        let is_complete = segment.base_offset() < self.unclean_from
            && !self.has_skipped_damage
            && old_aborts.is_ok()
            && segment.has_all_indexes();
        let mut old_aborts = old_aborts.unwrap_or_default();
        segment.start_rebuild();
        let (mut aborts, mut position) = (Vec::new(), 0);
        for range in damaged_ranges.into_iter().map(Some).chain([None]) {
            let positions = position..range.map_or(segment.size_bytes(), |range| range.position);
            replay(
                segment,
                positions,
                i64::MAX,
                &mut self.producers,
                &mut aborts,
                |positioned| {
                    let epoch = positioned.batch.leader_epoch();
                    if self.epochs.is_new(epoch, positioned.batch.last_offset()) {
                        self.epochs.assign(
                            epoch,
                            epoch_start(&self.damaged_ranges, positioned.first_offset()),
                        );
                    }
                    segment.reindex(positioned, self.limits)
                },
            )?;
            if let Some(range) = range {
                let undecided = self.first_undecided_offset(&old_aborts, &range);
                let first_undecided_offset = if is_complete {
                    range.first_offset
                } else {
                    undecided
                };
                self.damaged_ranges.push(DamagedRange {
                    first_undecided_offset,
                    ..range
                });
                self.producers.has_skipped_damage = true;
                position = range.end;
            }
        }
        if !self.producers.has_skipped_damage && !self.has_skipped_damage {
            return Ok(aborts);
        }
        old_aborts.retain(|txn| txn.last_offset < self.end_offset);
        self.has_skipped_damage |= !is_complete;
        Ok(if is_complete {
            old_aborts
        } else {
            AbortedTxn::merged(old_aborts, aborts)
        })
    }

    /// Returns [`DamagedRange::first_undecided_offset`] for damage that starts at the current
    /// position. The absence of a transaction from `old_aborts` proves nothing, because a crash may
    /// have lost its entry.
    fn first_undecided_offset(&self, old_aborts: &[AbortedTxn], range: &DamagedRange) -> i64 {
        // An entry that was written without the damaged markers may include a committed
        // transaction.
        let end = if self.has_skipped_damage {
            range.next_offset
        } else {
            i64::MAX
        };
        let later_aborts = old_aborts
            .iter()
            .filter(|txn| (range.first_offset..end).contains(&txn.last_offset));
        let undecided = self.producers.entries().filter_map(|entry| {
            let first = entry.txn_first_offset?;
            let is_same = |txn: &AbortedTxn| {
                txn.producer_id == entry.producer_id && txn.first_offset <= first
            };
            (!later_aborts.clone().any(is_same)).then_some(first)
        });
        undecided.fold(range.first_offset, i64::min)
    }
}

fn check_readable(segment: &Segment, from_position: u64) -> Result<()> {
    let mut file = &*segment.open_log()?;
    let read = file
        .seek(SeekFrom::Start(from_position))
        .and_then(|_| std::io::copy(&mut file, &mut std::io::sink()));
    read.map(drop)
        .map_err(StorageError::io("read", &segment.log().path()))
}

fn has_usable_indexes(segment: &Segment) -> bool {
    segment.has_all_indexes() && segment.txn_index().sanity_check().is_ok()
}

/// Returns the end offset of the last segment, or `None` if the segment needs recovery.
fn verified_log_end(segment: &Segment, known: &Checkpointed) -> Result<Option<i64>> {
    match segment.next_offset() {
        // After a clean shutdown, the log ends at its recovery point. The offset of the last batch
        // has no checksum.
        Ok(end) if known.recovery_point == 0 || known.recovery_point == end => Ok(Some(end)),
        Err(error) if !error.is_damage() => Err(error),
        _ => Ok(None),
    }
}

/// Number of trusted segments: all after a clean shutdown, otherwise those before the recovery
/// point.
pub(super) fn trusted_count(segments: &Segments, known: &Checkpointed) -> usize {
    if known.clean_shutdown {
        return segments.len();
    }
    index_of(segments, known.recovery_point)
}

//! Verifies the leader epoch cache against the batches. Neither `leader-epoch-checkpoint` nor the
//! epoch of a batch has a checksum, and a wrong epoch makes replicas truncate records or keep
//! diverging ones.
//!
//! Startup compares only the last batch. The other entries are verified before they first decide
//! about a truncation. After a mismatch, the cache is rebuilt from the batches, and the epoch of a
//! single batch that contradicts both neighbours is corrected in its segment, unless it may precede
//! a reset.
//!
//! Epochs can also decrease in an intact log: they start again at 0 after the znodes of a partition
//! were rebuilt. The cache then starts at this *epoch reset*, as in Apache Kafka, and says nothing
//! about the batches before it.

#![deny(clippy::indexing_slicing)]

use std::io::IoSlice;
use std::sync::Arc;

use ottla_base::FileSlice;

use super::Log;
use super::read::{ReadError, retry_if_deleted};
use super::scan::epoch_start;
use crate::batch::header::NO_LEADER_EPOCH;
use crate::batch_iter::{BatchIter, PositionedBatch};
use crate::disk::Durability;
use crate::epoch_cache::EpochStart;
use crate::error::{Result, StorageError};
use crate::reads::Blocking;
use crate::segment::{Segment, index_of};

/// Position of the leader epoch in a batch.
const EPOCH_AT: u64 = 12;

/// Result of [`Log::compare_with_batch`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BatchComparison {
    Agrees,
    /// The local batch, which starts at this offset, has another epoch.
    Differs {
        first_offset: i64,
    },
    /// The cache decides, or no local batch with an epoch covers the offset.
    Undecided,
}

/// A batch and its segment.
type Located = (Arc<Segment>, PositionedBatch);

/// Returns whether the checkpoint starts the epoch of a batch with that batch, or starts after it
/// because of an epoch reset. `previous_offset` is the first offset of the batch before it.
fn is_confirmed(checkpointed: &[EpochStart], batch: EpochStart, previous_offset: i64) -> bool {
    match checkpointed
        .iter()
        .rfind(|entry| entry.start_offset <= batch.start_offset)
    {
        Some(entry) => entry.epoch == batch.epoch && entry.start_offset > previous_offset,
        None => !checkpointed.is_empty(),
    }
}

/// Returns whether a batch may be the last one before an epoch reset: the next batch has a lower
/// epoch, which the checkpoint starts after this batch. A damaged last batch of an epoch looks the
/// same.
fn may_precede_reset(checkpointed: &[EpochStart], batch: EpochStart, next_epoch: i32) -> bool {
    let starts_later =
        |entry: &EpochStart| entry.epoch == next_epoch && entry.start_offset > batch.start_offset;
    batch.epoch > next_epoch && checkpointed.iter().any(starts_later)
}

impl Log {
    /// Verifies the cache if the end offset of `epoch` depends on unverified entries. Returns true
    /// if it was rebuilt.
    pub fn verify_epochs(&self, epoch: i32, blocking: Blocking) -> Result<bool> {
        if self.epochs.is_verified(epoch) {
            return Ok(false);
        }
        blocking.check()?;
        let entries = self.epoch_entries();
        let boundaries = entries
            .iter()
            .flat_map(|entry| [entry.start_offset - 1, entry.start_offset]);
        let reset = self.epoch_reset(&entries)?;
        for offset in boundaries.chain([self.local_start_offset()]) {
            if Some(offset) >= reset && !self.has_cached_epoch(offset)? {
                return self.rebuild_epochs(&entries).map(|()| true);
            }
        }
        self.epochs.mark_verified();
        Ok(false)
    }

    /// Returns the start offset of the first entry if the batch before it has a later epoch.
    fn epoch_reset(&self, entries: &[EpochStart]) -> Result<Option<i64>> {
        let Some(first) = entries.first() else {
            return Ok(None);
        };

        let previous = self.batch_from(first.start_offset - 1)?;
        let is_reset = previous.is_some_and(|(_, previous)| {
            previous.first_offset() < first.start_offset
                && previous.batch.leader_epoch() > first.epoch
        });
        Ok(is_reset.then_some(first.start_offset))
    }

    /// Compares a log that ends at `end_offset` in `epoch` with the local batch there, unless the
    /// cache has that epoch for it. A new replica needs this until it has copied the batches before
    /// an epoch reset.
    pub fn compare_with_batch(
        &self,
        epoch: i32,
        end_offset: i64,
        blocking: Blocking,
    ) -> Result<BatchComparison> {
        let last_offset = end_offset.saturating_sub(1);
        let cached = self.epoch_of(last_offset);
        if cached == Some(epoch) || last_offset < self.local_start_offset() {
            return Ok(BatchComparison::Undecided);
        }

        blocking.check()?;
        let Some((_, found)) = self.batch_from(last_offset)? else {
            return Ok(BatchComparison::Undecided);
        };
        let (first_offset, local_epoch) = (found.first_offset(), found.batch.leader_epoch());

        // Compaction may have removed the batch after the replica has copied it.
        let is_removed = first_offset > last_offset;
        let agrees = if is_removed {
            cached.is_none()
        } else {
            local_epoch == epoch
        };
        Ok(if agrees {
            BatchComparison::Agrees
        } else if cached.is_some() || local_epoch == NO_LEADER_EPOCH {
            BatchComparison::Undecided
        } else {
            BatchComparison::Differs { first_offset }
        })
    }

    /// Corrects the provably damaged epochs in a read, which a follower would take for an epoch
    /// reset. Other batches that contradict the cache may precede a real reset, and stay unchanged.
    /// Blocks.
    pub fn correct_damaged_epochs(
        &self,
        slice: &FileSlice,
        blocking: Blocking,
    ) -> Result<(), ReadError> {
        blocking.check()?;
        let mut walk = BatchIter::headers(
            &slice.file,
            slice.position,
            slice.position + slice.len as u64,
        );
        let mut previous_epoch = NO_LEADER_EPOCH;

        // A slice can end with a partial batch, which followers ignore.
        while let Some(Ok(found)) = walk.next_header() {
            let epoch = found.batch.leader_epoch();
            if epoch != previous_epoch && self.has_wrong_epoch(found.first_offset(), epoch) {
                // The cache may be wrong instead. It is verified only once.
                self.verify_epochs(i32::MIN, blocking)?;
                self.correct_from_neighbours(found.first_offset())?;
            }
            previous_epoch = epoch;
        }
        Ok(())
    }

    /// Gives the batch that starts at `offset` the cached epoch, if both neighbours have that epoch
    /// in the log and in the cache. Blocks.
    fn correct_from_neighbours(&self, offset: i64) -> Result<()> {
        let truncations = self.truncations();
        let (Some(wrong), Some(epoch)) = (self.batch_from(offset)?, self.epoch_of(offset)) else {
            return Ok(());
        };
        if wrong.1.batch.leader_epoch() == epoch {
            return Ok(());
        }

        for neighbour in [offset - 1, wrong.1.batch.next_offset()] {
            let stored = self
                .batch_from(neighbour)?
                .map(|(_, found)| found.batch.leader_epoch());
            if stored != Some(epoch) || self.epoch_of(neighbour) != Some(epoch) {
                return Ok(());
            }
        }

        // Compaction or a repair may have replaced the segment.
        let _writer = self.lock_writer();
        let segments = self.segments.load();
        let is_current = segments
            .iter()
            .any(|segment| Arc::ptr_eq(segment, &wrong.0));
        if is_current && self.truncations() == truncations {
            self.correct_epoch(&wrong, epoch)?;
        }
        Ok(())
    }

    /// Returns whether the append of a batch of `epoch` is an epoch reset, which needs a sync.
    pub fn is_epoch_reset(&self, epoch: i32) -> bool {
        epoch >= 0 && Some(epoch) < self.latest_epoch()
    }

    /// Replaces the cache and its file by one entry. Without the file, a recovery could take the
    /// next batch for damage. Blocks.
    pub(super) fn reset_epochs(&self, epoch: i32, start_offset: i64) -> Result<()> {
        tracing::info!(partition = %self.topic_partition(), offset = start_offset, epoch, "leader epochs of the copied log start again");
        let first = EpochStart {
            epoch,
            start_offset,
        };
        self.epochs
            .change(|epochs| epochs.replace(start_offset..i64::MAX, vec![first]))
    }

    /// Starts the epoch of this leader at the log end. A later epoch in the last batch can only be
    /// damage. The batch then gets `epoch`, so that followers replace their batch at this offset.
    pub fn start_leader_epoch(&self, epoch: i32) -> Result<()> {
        let mut start = self.log_end_offset();
        if self.latest_epoch() > Some(epoch)
            && let Some(last) = self.batch_from(start - 1)?
            && self.epoch_of(last.1.first_offset() - 1) <= Some(epoch)
        {
            self.correct_epoch(&last, epoch)?;
            start = last.1.first_offset().max(self.log_start_offset());
        }
        self.assign_epoch(epoch, start);
        Ok(())
    }

    /// Returns whether `leader-epoch-checkpoint` lacks an epoch that a repair may need. If synced
    /// records at the log end are damaged after a crash, the damaged range reaches the checkpointed
    /// high watermark. Only their epochs identify the copies on other replicas.
    pub(crate) fn has_unwritten_committed_epoch(&self) -> bool {
        self.recovery_point() > 0
            && !self.is_closed()
            && !self.epochs.is_persisted(|| self.high_watermark())
    }

    /// Returns whether the append of a batch of `epoch` must first remove a later epoch from
    /// `leader-epoch-checkpoint`, which needs a sync.
    pub fn precedes_removed_epoch(&self, epoch: i32) -> bool {
        self.epochs.precedes_removed(epoch)
    }

    /// Writes and syncs the epochs of the committed records. Blocks.
    pub(crate) fn write_committed_epochs(&self) -> Result<()> {
        self.epochs
            .persist_current(|| self.high_watermark(), Durability::Synced)
    }

    /// Returns whether the cache must be rebuilt at startup. If no record follows an epoch reset,
    /// it stays empty.
    pub(super) fn contradicts_last_batch(&self, checkpointed: &[EpochStart]) -> Result<bool> {
        let end = self.log_end_offset();
        Ok(!self.has_cached_epoch(end - 1)? && self.epoch_reset(checkpointed)? != Some(end))
    }

    /// Returns whether a batch has another epoch than the cache. Old releases have written batches
    /// without an epoch.
    pub fn has_wrong_epoch(&self, offset: i64, epoch: i32) -> bool {
        epoch != NO_LEADER_EPOCH && self.epoch_of(offset).is_some_and(|cached| cached != epoch)
    }

    /// Returns false if the first batch from `offset` on has another epoch than the cache.
    fn has_cached_epoch(&self, offset: i64) -> Result<bool> {
        Ok(self.batch_from(offset)?.is_none_or(|(_, found)| {
            let epoch = found.batch.leader_epoch();
            epoch < 0 || self.epoch_of(offset.max(found.first_offset())) == Some(epoch)
        }))
    }

    /// Returns the first batch from `offset` on, or `None` if the offset is outside the log or the
    /// segment is damaged.
    fn batch_from(&self, offset: i64) -> Result<Option<Located>> {
        let find = || {
            let (segments, damaged_ranges) = (self.segments.load(), self.damage.ranges());
            for segment in segments.iter().skip(index_of(&segments, offset)) {
                if let Some(found) = segment.find(
                    offset,
                    segment.size_bytes(),
                    &damaged_ranges,
                    Blocking::Allowed,
                )? {
                    return Ok(Some((Arc::clone(segment), found)));
                }
            }
            Ok(None)
        };
        if !(self.local_start_offset()..self.log_end_offset()).contains(&offset) {
            return Ok(None);
        }
        retry_if_deleted(find, StorageError::is_not_found).or_else(|error| {
            if error.is_damage() {
                Ok(None)
            } else {
                Err(error)
            }
        })
    }

    /// Reads the whole log, and replaces the cache and its file. `checkpointed` are the entries
    /// that no recovery has changed. Blocks.
    pub(super) fn rebuild_epochs(&self, checkpointed: &[EpochStart]) -> Result<()> {
        tracing::warn!(partition = %self.topic_partition(), "rebuilding the leader epoch checkpoint from the batches");
        let (truncations, end) = (self.truncations(), self.log_end_offset());
        self.check_segments(0..end)?;
        let (mut found, mut damaged) = (Vec::<EpochStart>::new(), Vec::new());
        let mut contradicting = Vec::new();
        let mut previous_offset = -1;
        let mut add = |batch: Located, next_epoch: i32| {
            let (mut epoch, start_offset) = (batch.1.batch.leader_epoch(), batch.1.first_offset());
            let previous = found.last().map_or(0, |last| last.epoch);
            let stored = EpochStart {
                epoch,
                start_offset,
            };
            let is_ambiguous = may_precede_reset(checkpointed, stored, next_epoch);
            // Only a reset starts the same epoch twice.
            let precedes_reset = is_ambiguous && previous == next_epoch;
            let is_intact = precedes_reset || is_confirmed(checkpointed, stored, previous_offset);
            previous_offset = start_offset;

            if !is_intact && previous <= next_epoch && !(previous..=next_epoch).contains(&epoch) {
                epoch = self
                    .epoch_of(start_offset)
                    .unwrap_or(0)
                    .clamp(previous, next_epoch);
                if !is_ambiguous {
                    damaged.push((batch, epoch));
                }
            } else if contradicting.len() < 2
                && self.epoch_of(start_offset).is_some_and(|old| old != epoch)
            {
                contradicting.push(start_offset..batch.1.batch.next_offset());
            }

            // An epoch reset. The earlier entries would contradict the batches that precede it.
            if epoch < previous {
                found.clear();
            }
            if found.is_empty() || epoch != previous {
                found.push(EpochStart {
                    epoch,
                    start_offset,
                });
            }
        };
        let mut pending = None;
        for segment in self
            .segments()
            .iter()
            .filter(|segment| segment.size_bytes() > 0)
        {
            let file = segment.open_log()?;
            let mut walk =
                segment.walk_headers(&file, 0, segment.size_bytes(), &self.damage.ranges());
            while let Some(next) = walk.next_header() {
                let next = next.map_err(|error| segment.walk_failed(error))?;
                if next.batch.leader_epoch() >= 0
                    && next.first_offset() < end
                    && let Some(batch) = pending.replace((Arc::clone(segment), next))
                {
                    add(batch, next.batch.leader_epoch());
                }
            }
        }
        pending.into_iter().for_each(|last| add(last, i32::MAX));
        self.add_unreadable_epochs(&mut found);

        let _writer = self.lock_writer();
        if self.truncations() == truncations {
            damaged
                .iter()
                .try_for_each(|(batch, epoch)| self.correct_epoch(batch, *epoch))?;
            let written = self
                .epochs
                .change(|epochs| epochs.replace(self.log_start_offset()..end, found));
            self.epochs.mark_verified();
            written?;
            // At the boundary between two epochs, either the cache or a single batch was wrong. The
            // repair fetches that batch again.
            if let [offsets] = contradicting.as_slice() {
                self.request_rewrite(offsets.clone());
            }
        }
        Ok(())
    }

    /// Adds the cached epochs of damaged and remote batches. Without them, followers would truncate
    /// their intact copies.
    fn add_unreadable_epochs(&self, found: &mut Vec<EpochStart>) {
        let damaged_ranges = self.damaged_ranges();
        let is_damaged = |offset| {
            damaged_ranges
                .iter()
                .any(|range| (range.first_offset..range.next_offset).contains(&offset))
        };
        let old = self.epoch_entries();
        for new in found
            .iter_mut()
            .filter(|new| old.iter().all(|old| old.epoch != new.epoch))
        {
            new.start_offset = epoch_start(&damaged_ranges, new.start_offset);
        }
        let remote = self.log_start_offset()..self.local_start_offset();
        let is_unreadable = |offset| is_damaged(offset) || remote.contains(&offset);
        found.extend(old.iter().filter(|old| is_unreadable(old.start_offset)));
        found.sort_by_key(|entry| entry.start_offset);
    }

    /// Overwrites the leader epoch of a batch. The log must not be truncated meanwhile.
    fn correct_epoch(&self, (segment, batch): &Located, epoch: i32) -> Result<()> {
        tracing::warn!(partition = %self.topic_partition(), offset = batch.first_offset(), epoch, "correcting the damaged leader epoch of a batch");
        let (file, path, bytes) = (
            segment.open_log()?,
            segment.log().path(),
            epoch.to_be_bytes(),
        );
        let position = batch.position + EPOCH_AT;
        self.disk().write_at(
            &file,
            &|| path.clone(),
            position,
            &mut [IoSlice::new(&bytes)],
        )?;
        self.disk().sync(&file, &path)
    }
}

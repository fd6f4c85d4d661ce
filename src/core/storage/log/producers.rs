//! The producer state of a log: access for other modules, and its rebuild after a load or a
//! truncation.
//!
//! The state is rebuilt by *replay*: it is loaded from a producer snapshot, and the later batches
//! are applied to it. A replay skips *damaged ranges*, whose batches are corrupt, and may find new
//! ones.

#![deny(clippy::indexing_slicing)]

use std::collections::{BTreeSet, HashMap};
use std::time::Duration;

use super::listing::offsets_of;
use super::replay::Source;
use super::state::Writer;
use super::{AppendError, Log};
use crate::error::Result;
use crate::names::FileKind;
use crate::partition_dir::PartitionDir;
use crate::producer_state::{ProducerState, TransactionStart, VerificationGuard};
use crate::segment::Segments;

/// Data of a producer that compaction must preserve.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct LastRecord {
    /// Last offset of the producer's current epoch, or `None` if the epoch has only a transaction
    /// marker.
    pub data_offset: Option<i64>,
    pub producer_epoch: i16,
}

impl Log {
    /// Returns the last offset and epoch of each known producer.
    pub(crate) fn last_records(&self) -> HashMap<i64, LastRecord> {
        let writer = self.lock_writer();
        writer
            .producers()
            .entries()
            .map(|entry| {
                let last = LastRecord {
                    data_offset: entry.last_batch().map(|batch| batch.last_offset),
                    producer_epoch: entry.epoch,
                };
                (entry.producer_id, last)
            })
            .collect()
    }

    /// Returns the verification guard for the first batch of a transaction, which the coordinator
    /// must then verify (KIP-890). Returns `None` if the transaction is already open in this
    /// partition.
    pub fn start_verification(
        &self,
        start: &TransactionStart,
        now_ms: i64,
    ) -> Result<Option<VerificationGuard>, AppendError> {
        Ok(self.lock_writer().start_verification(start, now_ms)?)
    }

    /// Reads the producer state. Returns `None` if the append lock is not available within
    /// `timeout`.
    pub fn try_read_producers<T>(
        &self,
        timeout: Duration,
        read: impl FnOnce(&ProducerState) -> T,
    ) -> Option<T> {
        self.append_lock
            .try_read_for(timeout, |writer| read(writer.producers()))
    }

    /// Takes over the pending verifications of `from`, which this log replaces after a move between
    /// log directories.
    pub fn move_verifications(&self, from: &Log) {
        let mut writer = self.lock_writer();
        let mut from_writer = from.lock_writer();
        writer.swap_verifications(&mut from_writer);
    }

    /// Ends the open transactions without records, and replaces the producer snapshot at the log
    /// end. `last_offsets` has the last transactional record of each producer.
    ///
    /// Called after a follower has removed the records that its leader no longer has. The markers
    /// of these transactions may never arrive, so they would hold back the last stable offset
    /// forever.
    pub(crate) fn end_empty_transactions(&self, last_offsets: &HashMap<i64, i64>) -> Result<()> {
        let mut writer = self.lock_writer();

        let has_records = |producer_id, first_offset| {
            last_offsets
                .get(&producer_id)
                .is_some_and(|last_offset| *last_offset >= first_offset)
        };
        writer.retain_transactions(has_records);
        self.offsets.publish_first_unstable(writer.producers());

        let end = self.log_end_offset();
        self.write_producer_snapshot(end, writer.producers())?;
        self.sync_snapshot(end)
    }

    /// Loads the producer state at the log end.
    ///
    /// No producer expires here. Expiry uses the timestamps of the records, so a producer that
    /// writes old timestamps may be about to retry a batch.
    pub(super) fn load_producers(&self, mut snapshots: BTreeSet<i64>) -> Result<()> {
        let mut writer = self.lock_writer();
        let end = self.log_end_offset();
        remove_stray_snapshots(&self.dir, &mut snapshots, &self.segments.load(), end)?;
        self.build_producers(&mut writer, &mut snapshots, end)
    }

    /// Rebuilds the producer state for the log end `offset`.
    pub(super) fn rebuild_producers(&self, writer: &mut Writer, offset: i64) -> Result<()> {
        let mut snapshots = offsets_of(&self.dir, FileKind::Snapshot)?;
        self.build_producers(writer, &mut snapshots, offset)
    }

    /// Replays the log up to `offset`, and replaces the producer state of `writer`. `snapshots` has
    /// the offsets of the snapshots on disk.
    fn build_producers(
        &self,
        writer: &mut Writer,
        snapshots: &mut BTreeSet<i64>,
        offset: i64,
    ) -> Result<()> {
        let mut damaged_ranges = self.damage.ranges().to_vec();
        let mut source = Source {
            dir: &self.dir,
            segments: &self.segments.load(),
            damaged_ranges: &mut damaged_ranges,
            log_start: self.log_start_offset(),
            snapshots: &mut *snapshots,
        };

        // Write a snapshot at the start of each replayed segment, as a roll does.
        let mut last_written = None;
        let mut producers = source.producers_at(offset, |base, producers| {
            last_written = Some(base);
            self.write_producer_snapshot(base, producers)
        })?;
        // The writer needs the offset of the newest snapshot to tell whether another one is due.
        let replayed_from = snapshots.range(..=offset).next_back().copied().unwrap_or(0);
        writer.set_snapshot_offset(last_written.unwrap_or(replayed_from));

        self.gaps.record_replay_from(replayed_from);
        if self.gaps.has_replayed_uncompared() {
            self.try_mark_damaged_segments();
        }

        self.set_damaged_ranges(damaged_ranges);
        // The state lacks the effects of the damaged batches, and must be rebuilt after their
        // repair.
        if producers.has_skipped_damage {
            self.record_skipped_damage();
        }

        producers.on_high_watermark(self.high_watermark());
        self.offsets.publish_first_unstable(&producers);
        writer.replace_producers(producers);
        Ok(())
    }
}

/// Removes snapshots that are not needed. Valid ones have the base offset of a segment, or the log
/// end offset of the last shutdown.
fn remove_stray_snapshots(
    partition_dir: &PartitionDir,
    snapshots: &mut BTreeSet<i64>,
    segments: &Segments,
    end: i64,
) -> Result<()> {
    let bases: BTreeSet<i64> = segments
        .iter()
        .map(|segment| segment.base_offset())
        .collect();
    let newest = snapshots.range(..=end).next_back().copied();
    let has_lost_records = snapshots.last().is_some_and(|offset| *offset > end);

    for offset in snapshots.clone() {
        let is_of_last_shutdown =
            Some(offset) == newest && bases.last().is_none_or(|last| offset > *last);
        if !bases.contains(&offset) && !is_of_last_shutdown {
            let path = partition_dir.file(FileKind::Snapshot, offset);
            partition_dir.disk.remove(&path)?;
            snapshots.remove(&offset);
        }
    }

    // Other records will take these offsets, so a power failure must not restore their snapshot.
    if has_lost_records {
        partition_dir.disk.sync_dir(&partition_dir.path())?;
    }
    Ok(())
}

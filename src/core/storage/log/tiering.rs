//! The local part of a log with tiered storage (KIP-405).
//!
//! ```text
//!  log start             local start        tiered end        log end
//!      |   only remote       |   remote and local  |   only local   |
//! ```
//! The log does not access remote storage. The caller copies the segments and reports its progress
//! with [`Log::set_tiered_end`]. The leader epochs reach back to the log start offset, because they
//! identify the remote segments of this log.
//!
//! A *gap* is a range of offsets that is missing between two local segments. It is *uncompared*
//! until the log knows whether remote storage has those offsets. The *repair* is the background
//! task that fetches missing or damaged records from other replicas.

#![deny(clippy::indexing_slicing)]

use std::fs::File;
use std::ops::Range;
use std::sync::Arc;

use super::Log;
use super::read::aborted_txns;
use super::replay::at_last_segment;
use super::state::Writer;
use crate::config::LogConfig;
use crate::disk::Durability;
use crate::epoch_cache::EpochStart;
use crate::error::{Result, StorageError};
use crate::names::FileKind;
use crate::producer_state::ProducerState;
use crate::reads::{Blocking, read_if_exists};
use crate::segment::index_of;
use crate::txn_index::AbortedTxn;

/// A segment that no longer grows, with the state that a copy of it needs.
pub struct SealedSegment {
    pub offsets: Range<i64>,
    pub size_bytes: u64,
    pub file: Arc<File>,
    /// The entries of the transaction index.
    pub aborted: Vec<AbortedTxn>,
    /// The state of the log at the end of the segment.
    pub end: LogPrefix,
}

/// The state that the records before `end_offset` leave in a log. A replica can continue from it
/// without these records.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LogPrefix {
    pub end_offset: i64,
    pub epochs: Vec<EpochStart>,
    /// Contents of the `.snapshot` file for `end_offset`.
    pub producer_snapshot: Vec<u8>,
}

impl Log {
    /// Returns the first offset that is on the local disk. Without tiered storage, it is the log
    /// start offset.
    pub fn local_start_offset(&self) -> i64 {
        self.offsets.local_start()
    }

    /// Returns the offset below which remote storage is known to have all records. It is 0 until
    /// [`Log::set_tiered_end`] is called.
    pub fn tiered_end(&self) -> i64 {
        self.offsets.tiered_end()
    }

    /// Permits local retention to delete the segments below `offset`. Does nothing if
    /// [`Log::truncations`] has changed since the caller compared this log with the remote
    /// segments. Takes the lock of the log.
    pub fn set_tiered_end(&self, offset: i64, truncations: u64) {
        let _writer = self.lock_writer();
        if self.truncations() == truncations && self.config.load().remote.is_some() {
            self.offsets.set_tiered_end(offset);
        }
    }

    /// Advances the log start offset to `offset`, below which the remote segments are deleted. It
    /// never passes a local record. Does nothing if [`Log::truncations`] has changed since the
    /// caller compared this log with the remote segments. Blocks.
    pub fn skip_deleted_remote(&self, offset: i64, truncations: u64) -> Result<()> {
        let writer = self.lock_writer();
        if self.truncations() != truncations || self.is_closed() {
            return Ok(());
        }
        self.raise_log_start(&writer, offset.min(self.local_start_offset()))
    }

    /// Resolves the offset gaps that startup has found between segments
    /// (`docs/developing/repair.md`). [`Log::tiered_end`] must be current. Blocks.
    ///
    /// If remote storage continues into a gap, the segments before it are removed as by local
    /// retention, so that readers get the remote records. Such segments are left by a copy of the
    /// directory that deletes no files. The other gaps are passed to the repair.
    pub fn compare_gaps_with_remote(&self, now_ms: i64) -> Result<()> {
        let gaps = self.gaps.uncompared();
        if gaps.is_empty() {
            return Ok(());
        }

        let writer = self.lock_writer();
        let tiered_end = self.tiered_end();
        let (to_repair, to_remove): (Vec<_>, Vec<_>) = gaps
            .iter()
            .filter(|gap| self.is_remote_gap(gap, tiered_end))
            .partition(|gap| self.must_be_repaired(gap));

        // Removing the segments before the last such gap also removes the earlier gaps.
        if let Some(gap) = to_remove.last() {
            self.remove_before_gap(&writer, gap, tiered_end, now_ms)?;
        }
        drop(writer);

        // The remote records prove the loss, and readers must not skip them until the repair.
        for gap in to_repair {
            self.confirm_gap(gap)?;
        }
        self.suspect_missing_segments(&gaps);

        let _writer = self.lock_writer();
        self.gaps.set_uncompared(Vec::new());
        self.try_mark_damaged_segments();
        Ok(())
    }

    /// Returns whether remote storage can fill `gap`: its readable part starts below `tiered_end`,
    /// and compaction does not explain it.
    fn is_remote_gap(&self, gap: &Range<i64>, tiered_end: i64) -> bool {
        let readable_start = gap.start.max(self.local_start_offset());
        let is_compacted = self
            .cleaned_to()
            .is_some_and(|cleaned_to| gap.end <= cleaned_to);
        readable_start < tiered_end && !is_compacted
    }

    /// Returns whether the producer state may lack the batches of `gap`, or earlier ones. Only the
    /// repair rebuilds that state. Without it, a transaction could stay open forever, or an aborted
    /// one could be indexed without its first records.
    fn must_be_repaired(&self, gap: &Range<i64>) -> bool {
        let was_replayed = gap.end > self.gaps.replayed_from().max(self.log_start_offset());

        was_replayed
            || self
                .first_skipped_segment()
                .is_some_and(|base| base < gap.end)
    }

    /// Returns the base offset of the first segment with damage that the producer state may have
    /// skipped. Damage below the log start offset does not count.
    pub(super) fn first_skipped_segment(&self) -> Option<i64> {
        if !self.damage.was_skipped() {
            return None;
        }

        let log_start = self.log_start_offset();
        let damaged_ranges = self.damage.ranges();
        let first = damaged_ranges
            .iter()
            .find(|it| it.next_offset > log_start)?;
        Some(first.segment_base)
    }

    /// Removes the segments before `gap`, if all their records are below `tiered_end`.
    fn remove_before_gap(
        &self,
        writer: &Writer,
        gap: &Range<i64>,
        tiered_end: i64,
        now_ms: i64,
    ) -> Result<()> {
        let segments = self.segments();
        let count = index_of(&segments, gap.end);
        let Some([.., last]) = segments.get(..count) else {
            return Ok(());
        };
        // Since startup, a repair or a truncation may have put new records into the gap, and those
        // have no remote copy.
        if self.is_closed() || last.next_offset()? > tiered_end {
            return Ok(());
        }

        tracing::warn!(
            partition = %self.topic_partition(),
            offsets = ?gap,
            "log has an offset gap between two segments; serving the offsets up to its end from \
             remote storage"
        );
        let has_copies = true;
        self.remove_oldest(writer, has_copies, count, now_ms)?;

        // The high watermark must not be below the first local offset.
        self.offsets.raise_high_watermark(self.local_start_offset());
        Ok(())
    }

    /// Returns whether remote storage may have records at `offsets`, at which a read has found no
    /// local batch.
    #[cold]
    pub(super) fn may_be_remote(&self, offsets: Range<i64>) -> bool {
        // `compare_gaps_with_remote` may run concurrently. It raises the local start offset before
        // it clears the gaps, so checking them in the opposite order always sees one of the two.
        self.config.load().remote.is_some()
            && (self.gaps.overlaps_uncompared(&offsets)
                || offsets.start < self.local_start_offset())
    }

    /// Returns whether an uncompared gap follows `offset`. It may have the marker of a transaction
    /// at that offset, so reads with `read_committed` must wait.
    ///
    /// Call this before [`Log::damaged_ranges`]: the comparison confirms a gap before it clears it.
    pub fn precedes_uncompared_gap(&self, offset: i64) -> bool {
        // No comparison follows once tiered storage is disabled.
        self.gaps.has_uncompared_after(offset) && self.config.load().remote.is_some()
    }

    /// Returns the segment that contains `offset`, or `None` if that is the active one. Blocks.
    pub fn sealed_segment(&self, offset: i64) -> Result<Option<SealedSegment>> {
        let segments = self.segments.load_full();
        let Some([segment, next, ..]) = segments.get(index_of(&segments, offset)..) else {
            return Ok(None);
        };

        Ok(Some(SealedSegment {
            offsets: segment.base_offset()..next.base_offset(),
            size_bytes: segment.size_bytes(),
            file: segment.open_log()?,
            aborted: segment.txn_index().entries()?,
            end: self.prefix_before(next.base_offset())?,
        }))
    }

    /// Like [`Log::aborted_transactions`], with all fields of the index entries.
    pub fn aborted_entries(&self, from: i64, upper: i64) -> Result<Vec<AbortedTxn>> {
        let segments = self.segments.load_full();
        let first_segment = index_of(&segments, from);
        aborted_txns(&segments, first_segment, from, upper, Blocking::Allowed)
    }

    /// Returns the state at the start of the segment that contains `offset`. Fails if damaged
    /// batches affect it. Blocks.
    pub fn prefix_before(&self, offset: i64) -> Result<LogPrefix> {
        let segments = self.segments.load_full();
        let up_to_segment = segments
            .get(..=index_of(&segments, offset))
            .unwrap_or_default();
        let mut damaged_ranges = self.damage.ranges().to_vec();
        // The log is running, so its later snapshots are valid and must be kept.
        let is_synced = true;
        let producers = at_last_segment(
            &self.dir,
            up_to_segment,
            &mut damaged_ranges,
            is_synced,
            Some(self.log_start_offset()),
        )?;

        // Either this replay has skipped damaged batches, or an earlier one has and the damage is
        // still there. The snapshot from which this replay started may then lack those batches.
        let is_incomplete = producers.has_skipped_damage
            || (self.damage.was_skipped() && self.first_damaged_offset().is_some());
        if is_incomplete {
            let what = "the producer state is incomplete until the damaged batches are repaired";
            return Err(StorageError::corrupt(&self.path(), what));
        }

        let end_offset = producers.end_offset();
        let mut epochs = self.epoch_entries();
        epochs.retain(|entry| entry.start_offset < end_offset);
        Ok(LogPrefix {
            end_offset,
            epochs,
            producer_snapshot: producers.to_snapshot(),
        })
    }

    /// Removes all records, and continues after `prefix`, whose records from `log_start` on are in
    /// remote storage. After a crash, the log either has its first segments, or is empty at its log
    /// start offset. Fails without a change if the producer snapshot is invalid.
    pub fn restart_after(&self, log_start: i64, prefix: &LogPrefix) -> Result<()> {
        let path = self.dir.file(FileKind::Snapshot, prefix.end_offset);
        ProducerState::from_snapshot(&prefix.producer_snapshot, prefix.end_offset)
            .map_err(|error| StorageError::corrupt(&path, error.to_string()))?;

        let log_start = log_start.min(prefix.end_offset);
        self.restart_with(prefix.end_offset, || {
            self.disk().replace(&path, &prefix.producer_snapshot)?;
            self.epochs.change(|epochs| {
                epochs.replace(log_start..i64::MAX, prefix.epochs.clone())?;
                epochs.persist(i64::MAX, Durability::Synced)
            })?;
            Ok(log_start)
        })
    }

    /// Returns whether retention may delete only segments that have a remote copy.
    pub(super) fn needs_remote_copies(&self, config: &LogConfig) -> bool {
        let Some(remote) = config.remote else {
            return false;
        };
        if !remote.is_copy_disabled {
            return true;
        }

        // No further segment gets a copy. Such segments must still stay as long as older records
        // are in remote storage, because the log would otherwise have a gap.
        self.offsets.tiered_start().is_some()
    }

    /// Syncs the state that recovery could no longer rebuild once the segments before `offset` are
    /// deleted.
    pub(super) fn sync_prefix(&self, _writer: &Writer, offset: i64) -> Result<()> {
        // If the removed records are all below the log start offset, no remote records precede the
        // remaining segments, and no state must be kept.
        if offset <= self.log_start_offset() {
            return Ok(());
        }

        // Recovery may have removed the snapshot, or the disk may have damaged it.
        let path = self.dir.file(FileKind::Snapshot, offset);
        let is_valid = read_if_exists(&path)?
            .is_some_and(|bytes| ProducerState::from_snapshot(&bytes, offset).is_ok());
        if !is_valid {
            let prefix = self.prefix_before(offset)?;
            self.disk().replace(&path, &prefix.producer_snapshot)?;
        }
        self.sync_snapshot(offset)?;

        match self.epochs.persist(offset, Durability::Synced) {
            // Retention must work on a full disk. The next flush writes the file.
            Err(error) if error.is_disk_full() => Ok(()),
            persisted => persisted,
        }
    }
}

//! Clean shutdown of a log, in three steps:
//!
//! 1. *Seal*: reject further appends, write a producer snapshot at the log end, and complete the
//!    indexes of the active segment.
//! 2. *Sync* the files, unless they were already complete and synced.
//! 3. *Release* (close) the files, and list the segments with corrupt batches in a file, so that
//!    the next start recovers them.
//!
//! [`Log::close`] runs these steps for a single log. When the node shuts down, `close_logs` in
//! `dirs/closing.rs` runs each step for all logs of a log directory. Syncing each file of thousands
//! of logs would take minutes, so it chooses between two forms of the second step:
//!
//! ```text
//! few logs:   seal -> sync_sealed                                                   -> release
//! many logs:  seal -> prepare_disk_sync -> one disk sync -> mark_synced_and_release -> release
//! ```
//!
//! The log directory then stores the `segments_hash` of each log, with which the next start
//! recognizes an unchanged list of segments.

use super::Log;
use super::overlap::hash_of;
use crate::disk::Durability;
use crate::error::Result;

impl Log {
    /// Completes the files as Apache Kafka does at a clean shutdown, and rejects further appends.
    /// Blocks.
    pub fn close(&self) -> Result<()> {
        if self.seal()? {
            self.sync_sealed()?;
        }

        self.release();
        self.mark_damaged_segments()
    }

    /// First step: rejects further appends and completes the files. Returns whether a sync is
    /// necessary.
    pub(crate) fn seal(&self) -> Result<bool> {
        self.close_for_appends();
        if self.is_deleted() || self.is_complete_and_synced() {
            return Ok(false);
        }

        let mut writer = self.lock_writer();
        self.write_snapshot(&mut writer, self.log_end_offset())?;
        if let Some(active) = self.segments.active() {
            active.seal()?;
        }
        Ok(true)
    }

    /// Second step for one or a few logs: syncs the contents of the files, and then the directory
    /// that names them.
    pub(crate) fn sync_sealed(&self) -> Result<()> {
        let end = self.log_end_offset();

        // `flush` advances the recovery point to the log end, so the indexes that `seal` has
        // completed are synced before it.
        if let Some(active) = self.segments.active() {
            let with_indexes = true;
            active.sync(with_indexes)?;
        }
        self.flush()?;

        // The leader epochs and the producer snapshot describe the records, so they follow them.
        // Neither depends on the other.
        self.epochs.persist(end, Durability::Synced)?;
        self.sync_snapshot(end)?;

        // `flush` syncs a new directory only if there were records to sync. The final sync comes
        // last so that it covers the directory entries of all files above.
        self.dir.sync_new_dir()?;
        self.disk().sync_dir(&self.dir.path())
    }

    /// Second step for many logs, before the sync of the whole disk: writes the leader epochs, so
    /// that the disk sync includes them.
    pub(crate) fn prepare_disk_sync(&self) -> Result<()> {
        self.epochs
            .persist_current(|| self.log_end_offset(), Durability::Unsynced)
    }

    /// Second step for many logs, after the sync of the whole disk: advances the recovery point to
    /// the log end, records that the directory is synced, and closes the files.
    pub(crate) fn mark_synced_and_release(&self) {
        let end = self.offsets.end();
        self.flush_state.advance(end.segment_base, end.offset);
        self.dir.mark_synced();
        self.release();
    }

    /// Returns a hash of the segment list. If the next start computes the same hash, it skips the
    /// search for overlaps and gaps between the segments.
    ///
    /// Returns `None` if the log has damage or unresolved gaps, because that search must then run.
    /// A log with a single segment has nothing to search, and needs no hash either.
    pub(crate) fn segments_hash(&self) -> Option<i64> {
        let segments = self.segments();
        // A suspected gap still has to be compared with the other replicas, and an uncompared gap
        // with remote storage. The next start has to detect both kinds again.
        let is_intact = self.damaged_ranges().is_empty()
            && self.suspected_gaps().is_empty()
            && !self.gaps.has_uncompared();
        if !is_intact || segments.len() <= 1 {
            return None;
        }

        Some(hash_of(self.identity.topic_id, &segments))
    }

    /// Returns whether the files are already complete and synced, which is the case for most logs
    /// of a large node.
    fn is_complete_and_synced(&self) -> bool {
        let end = self.log_end_offset();
        self.dir.is_synced()
            && self.lock_writer().snapshot_offset() >= end
            && self.recovery_point() >= end
            && self.epochs.is_persisted(|| end)
            && self
                .segments
                .active()
                .is_some_and(|active| active.has_all_indexes())
    }
}

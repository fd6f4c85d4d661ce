//! Clean shutdown of a log in two steps: complete the files, then sync them. When thousands of logs
//! are closed, the disk is synced once between the steps, because syncing each file would take
//! minutes.
//!
//! The first step *seals* the log: it writes a producer snapshot at the log end, and completes the
//! indexes of the active segment. After the second step, the files are closed (*released*), and the
//! segments with corrupt batches are listed in a file, so that the next start recovers them.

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

    /// Second step for a single log: syncs the files.
    pub(crate) fn sync_sealed(&self) -> Result<()> {
        let end = self.log_end_offset();
        if let Some(active) = self.segments.active() {
            let with_indexes = true;
            active.sync(with_indexes)?;
        }
        self.flush()?;

        self.epochs.persist(end, Durability::Synced)?;
        self.sync_snapshot(end)?;
        self.dir.sync_new_dir()?;
        self.disk().sync_dir(&self.dir.path())
    }

    /// Writes the leader epochs without syncing them. Called between the two steps if the complete
    /// disk will be synced.
    pub(crate) fn prepare_sync_of_all(&self) -> Result<()> {
        self.epochs
            .persist_current(|| self.log_end_offset(), Durability::Unsynced)
    }

    /// Called after the complete disk was synced.
    pub(crate) fn mark_all_synced(&self) {
        let end = self.offsets.end();
        self.flush_state.advance(end.segment_base, end.offset);
        self.dir.mark_synced();
        self.release();
    }

    /// Returns a hash of the segment list, unless the log has only one segment or needs a repair.
    /// If the next start finds the same list, it need not read the segments to search for overlaps
    /// and gaps.
    pub(crate) fn segments_hash(&self) -> Option<i64> {
        let segments = self.segments();
        // The next start must find the offset gaps again that have not been looked up yet: on other
        // replicas (suspected gaps) or in remote storage (uncompared gaps).
        let is_intact = self.damaged_ranges().is_empty()
            && self.suspected_gaps().is_none()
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

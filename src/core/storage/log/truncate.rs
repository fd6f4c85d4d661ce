//! Truncation of a follower's log that diverged from the leader, and the restart of a log at
//! another offset.
//!
//! The steps that may fail without harm come first: the check of the batches, the copy to the
//! quarantine, and the check for disk space. The files then change under the flush lock and the
//! append lock, and a failure takes the log directory offline. The checkpoint entries are lowered
//! later, but before the next append.
//!
//! - The *quarantine* is a directory that keeps removed batches that may have been committed, so
//!   that an operator can recover them.
//! - The *flush lock* excludes flushes. The *append lock* excludes other writes, and a `Writer`
//!   argument proves that it is held.
//! - The *checkpoint entries* are the offsets of this log in the checkpoint files of its log
//!   directory, such as the recovery point and the high watermark. If they stayed above the new log
//!   end, the next start would apply them to new records.
//! - A *damaged range* is a part of a segment whose batches are invalid or missing.
//! - *Deferred I/O* is a queue of blocking work that runs in the background.

#![deny(clippy::indexing_slicing)]

use std::sync::Arc;

use super::Log;
use super::listing::offsets_of;
use super::read::retry_if_deleted;
use super::state::{End, Writer};
use crate::error::{Result, StorageError};
use crate::names::{DELETED_SUFFIX, FileKind};
use crate::quarantine::Reason;
use crate::reads::Blocking;
use crate::segment::Segment;

/// Disk space for the leader epoch checkpoint and the producer snapshot that a truncation writes.
const SMALL_FILES_BYTES: usize = 64 << 10;

impl Log {
    /// Removes all records from `offset` on, also for concurrent readers. Batches are removed as a
    /// whole, so the log may end before `offset`; the leader sends the rest again.
    pub fn truncate_to(&self, offset: i64) -> Result<()> {
        self.quarantine_and_truncate(offset, || self.keep_committed_records(offset))
    }

    /// Like [`Log::truncate_to`], for records that the quarantine need not keep.
    pub fn truncate_without_copy(&self, offset: i64) -> Result<()> {
        self.quarantine_and_truncate(offset, || Ok(()))
    }

    /// Like [`Log::truncate_to`]. `add_to_quarantine` saves the batches that will be removed. If it
    /// fails, no batch is removed.
    pub(super) fn quarantine_and_truncate(
        &self,
        offset: i64,
        add_to_quarantine: impl FnOnce() -> Result<()>,
    ) -> Result<()> {
        if offset < self.log_end_offset() {
            self.check_before_truncation(offset)?;
        }
        add_to_quarantine()?;

        let _no_flush = self.flush_state.lock();
        let mut writer = self.lock_writer();
        if offset >= self.log_end_offset() {
            // A leader records its epoch before it writes records. If it wrote none, followers of
            // the next leader must not report that epoch.
            return self
                .epochs
                .change(|epochs| epochs.truncate_from_end(self.log_end_offset()));
        }

        self.check_open(&writer)?;
        self.check_resources(self.copied_index_bytes(offset))?;
        self.segments.count_truncation();
        let outcome = self.cut_to(&mut writer, offset);
        self.complete_or_offline(outcome)
    }

    /// Finds any damage in the segment that contains `offset`, because the truncation relies on the
    /// offsets of its batches. Blocks.
    fn check_before_truncation(&self, offset: i64) -> Result<()> {
        self.replace_missing_files()?;
        // A wrong index entry could make the truncation leave diverged batches in the file.
        self.distrust_index_at(offset);

        let check = || {
            self.check_segments(offset..offset + 1)?;
            self.verify_before_read(offset, 1, Blocking::Allowed)
        };
        // Retention may remove the segment during the check.
        retry_if_deleted(check, StorageError::is_not_found)
    }

    /// Adds the batches from `offset` on to the quarantine, if some of them may be committed. A
    /// follower removes committed records only after an unclean election, or if the leader has lost
    /// them. Blocks.
    pub fn keep_committed_records(&self, offset: i64) -> Result<()> {
        let committed_end = self.offsets.possibly_committed_end();
        // The truncation removes only local records, and none of them can be committed.
        if offset.max(self.local_start_offset()) >= committed_end {
            return Ok(());
        }

        let segments = self.segments();
        let (remaining, removed) = split_after(&segments, offset);
        if let Some(last) = remaining.last()
            && let Some(position) = self.earliest_cut_position(last, offset)
        {
            self.quarantine()
                .copy(Reason::Truncation, last.log().path(), position)?;
        }

        // The later segments are removed whole, so hard links keep them without a copy.
        let paths = removed.iter().map(|segment| segment.log().path());
        self.quarantine().link(Reason::Truncation, paths)?;
        Ok(())
    }

    /// Returns the first position of `segment` that a truncation to `offset` may remove, or `None`
    /// if the segment ends before `offset`. Blocks.
    fn earliest_cut_position(&self, segment: &Segment, offset: i64) -> Option<u64> {
        let lookup = segment.find(offset, segment.size_bytes(), &[], Blocking::Allowed);
        match lookup {
            Ok(first_removed) if self.damage_in(segment).is_empty() => {
                first_removed.map(|batch| batch.position)
            }
            // The segment is damaged or the lookup has failed, so the cut may be anywhere.
            _ => Some(0),
        }
    }

    /// Returns the size of the indexes that a truncation to `offset` copies: those of the last
    /// remaining segment.
    fn copied_index_bytes(&self, offset: i64) -> usize {
        let segments = self.segments.load();
        let (remaining, _) = split_after(&segments, offset);
        let Some(last) = remaining.last() else {
            return 0;
        };

        let index_bytes = last.offset_index().size_bytes() + last.time_index().size_bytes();
        usize::try_from(index_bytes).unwrap_or(0)
    }

    /// Fails if the log is closed. A follower can still apply a fetch response after a shutdown has
    /// checkpointed the log end offset as the recovery point.
    fn check_open(&self, _writer: &Writer) -> Result<()> {
        if self.is_closed() {
            return Err(StorageError::Closed);
        }
        Ok(())
    }

    /// Fails if there is too little disk space or there are too few file descriptors for a
    /// truncation that copies `index_bytes`. The log is then unchanged and the caller can retry,
    /// whereas a failure during the truncation takes the directory offline.
    fn check_resources(&self, index_bytes: usize) -> Result<()> {
        self.check_writable(index_bytes + SMALL_FILES_BYTES)
    }

    /// Checks that files can be created in the directory of the log, and that `bytes` can be
    /// written. Blocks.
    pub fn check_writable(&self, bytes: usize) -> Result<()> {
        // After a crash, both Ottla and Apache Kafka remove files with this suffix.
        let path = self.dir.path().join(format!("space-check{DELETED_SUFFIX}"));
        self.disk().check_resources(&path, bytes)
    }

    /// If truncation fails halfway, records may remain after the log end. The log directory
    /// therefore goes offline, and the next start determines the log end from the files.
    fn complete_or_offline(&self, outcome: Result<()>) -> Result<()> {
        // Do not take the log directory offline for a closed log, because its files may no longer
        // exist.
        if let Err(error) = &outcome
            && !self.is_closed()
        {
            tracing::error!(
                name: "incomplete_truncation",
                partition = %self.topic_partition(),
                %error,
                "failed to complete a truncation"
            );
            self.disk().go_offline(error);
        }
        outcome
    }

    /// Removes the segments after `offset`, and truncates the one that contains it.
    fn cut_to(&self, writer: &mut Writer, offset: i64) -> Result<()> {
        let segments = self.segments.load_full();
        let (remaining, removed) = split_after(&segments, offset);
        let Some(last) = remaining.last() else {
            // `offset` precedes all local segments, so the log starts again empty. With tiered
            // storage, the records before `offset` may be remote, and their producer state is not
            // on this disk. The log therefore restarts at its log start offset, from which a
            // follower gets that state again.
            let start = offset.min(self.log_start_offset());
            return self.restart_at(writer, start, || Ok(start));
        };

        self.hide_records_from(offset);
        self.segments.set(remaining.to_vec());
        self.unlink_now(removed)?;
        if !removed.is_empty() {
            // Sync the deletions first. Otherwise, a power failure could restore the deleted
            // segments, and recovery would skip the truncated one.
            self.disk().sync_dir(&self.dir.path())?;
        }

        // The log ends before `offset` if that is inside a batch or a damaged range.
        let end = last.truncate_to(offset, &self.damage.ranges())?;
        self.hide_records_from(end);
        self.retain_damaged_ranges(|range| range.next_offset <= end);
        last.sync(true)?;

        self.finish_truncation(writer, end)
    }

    /// Number of truncations so far. If it changes while the log is being cleaned or copied to
    /// another directory, the result is outdated.
    pub fn truncations(&self) -> u64 {
        self.segments.truncations()
    }

    /// Counts a change of existing records as a truncation, so that a copy starts again.
    pub(crate) fn count_truncation(&self) {
        self.segments.count_truncation();
    }

    /// Removes all records and starts an empty log at `offset`. Used if the leader has already
    /// deleted the records that this follower needs next.
    pub fn truncate_fully_and_start_at(&self, offset: i64) -> Result<()> {
        self.restart_with(offset, || Ok(offset))
    }

    /// Removes all records and starts a segment at `offset`.
    ///
    /// `restore` runs after the old files are deleted, and returns the new log start offset. A
    /// tiered log uses it to write the producer snapshot and the epochs of its remote records.
    pub(super) fn restart_with(
        &self,
        offset: i64,
        restore: impl FnOnce() -> Result<i64>,
    ) -> Result<()> {
        let _no_flush = self.flush_state.lock();
        let mut writer = self.lock_writer();

        self.check_open(&writer)?;
        // No segment remains, so no index is copied.
        self.check_resources(0)?;
        self.segments.count_truncation();
        let outcome = self.restart_at(&mut writer, offset, restore);
        self.complete_or_offline(outcome)
    }

    /// The changes of [`Log::restart_with`], which require the flush lock and the append lock.
    fn restart_at(
        &self,
        writer: &mut Writer,
        offset: i64,
        restore: impl FnOnce() -> Result<i64>,
    ) -> Result<()> {
        self.cap_offsets_at(offset);
        // Remove the old files first, because the new segment may have the same name.
        self.unlink_all_segments()?;

        // The leader epoch of the record before `offset` is unknown. If an old epoch were kept, the
        // leader would report a diverging epoch.
        self.epochs.clear_unpublished()?;
        let log_start = restore()?;

        self.flush_state.reset(offset);
        // The creation time 0 matters only if the first batch has no timestamp. The segment then
        // counts as old, and rolls early.
        let segment = Arc::new(Segment::create(&self.dir, offset, self.limits(), 0)?);
        self.segments.set(vec![segment]);
        self.offsets.reset_start(log_start, offset);
        // Raise the high watermark last, or consumers could read the old uncommitted records.
        self.offsets.reset_high_watermark(offset);

        self.damage.clear_ranges();
        self.disk().log_changes.increment_revision();
        writer.set_snapshot_offset(offset);

        self.finish_truncation(writer, offset)
    }

    /// Durably deletes the files of all segments, and all producer snapshots.
    fn unlink_all_segments(&self) -> Result<()> {
        // After a power failure, the remaining segments must have no gap, and the first one needs
        // its snapshot, which has the producers of the remote records.
        for segment in self.segments.load_full().iter().rev() {
            self.unlink_files(segment, &FileKind::SEGMENT)?;
            self.disk().sync_dir(&self.dir.path())?;
        }

        // The snapshot of the last shutdown belongs to no segment, and may have the offset of the
        // next one.
        for snapshot in offsets_of(&self.dir, FileKind::Snapshot)? {
            let path = self.dir.file(FileKind::Snapshot, snapshot);
            self.disk().remove(&path)?;
        }

        // Sync before the caller raises the offsets, so that a power failure cannot restore the old
        // segments or lose the topic id.
        self.disk().sync_dir(&self.dir.path())?;
        self.dir.sync_new_dir()?;
        Ok(())
    }

    /// Publishes `offset` as the log end, and adjusts the leader epochs, the producer state and the
    /// checkpoints to it.
    fn finish_truncation(&self, writer: &mut Writer, offset: i64) -> Result<()> {
        debug_assert!(
            self.recovery_point() <= offset,
            "the recovery point must not exceed the log end offset after a truncation"
        );
        debug_assert!(
            self.log_start_offset() <= offset && self.local_start_offset() <= offset,
            "the start offsets must not exceed the log end offset after a truncation"
        );

        self.offsets.set_end(End::of(&self.segments.load(), offset));
        self.flush_state
            .reopen_segment(self.offsets.end().segment_base);

        self.epochs
            .change(|epochs| epochs.truncate_from_end(offset))?;
        self.rebuild_producers(writer, offset)?;

        self.try_mark_damaged_segments();
        self.disk().sync_dir(&self.dir.path())?;
        self.invalidate_checkpoints();
        Ok(())
    }

    /// Records that the log has entries in the checkpoint files of its log directory. `lower`
    /// writes those that are too high.
    pub(crate) fn register_checkpoints(
        &self,
        lower: impl Fn() -> Result<()> + Send + Sync + 'static,
    ) {
        self.checkpoints.register(lower);
    }

    /// Records that the checkpoint entries may be above the log end. Deferred I/O lowers them, or
    /// the next append if it comes first, so logs that are truncated together share the writes.
    pub(crate) fn invalidate_checkpoints(&self) {
        if self.checkpoints.invalidate() {
            self.disk().log_changes.set_new_high_watermarks();
            self.deferred_io.lower_checkpoints_later(self.me.clone());
        }
    }

    /// Returns whether the next append may have to write and sync checkpoint files.
    pub fn has_outdated_checkpoints(&self) -> bool {
        self.checkpoints.are_outdated()
    }

    /// Lowers the checkpoint entries after a truncation, so that the next append need not wait for
    /// it. After a failure, that append tries again. Blocks.
    pub fn try_lower_checkpoints(&self) {
        if !self.has_outdated_checkpoints() {
            return;
        }

        let writer = self.lock_writer();
        if let Err(error) = self.lower_checkpoints(&writer) {
            tracing::error!(
                partition = %self.topic_partition(),
                %error,
                "failed to write the checkpoints after a truncation"
            );
        }
    }

    /// Lowers the checkpoint entries, and checkpoints the log start offset. `_writer` proves that
    /// the append lock is held, which prevents a concurrent truncation.
    #[cold]
    pub(super) fn lower_checkpoints(&self, _writer: &Writer) -> Result<()> {
        self.checkpoints.lower()
    }

    /// Limits the offsets of the log in memory to `offset`, except for the log end offset.
    fn cap_offsets_at(&self, offset: i64) {
        self.offsets.lower_high_watermark(offset);
        self.flush_state.lower(offset);
        self.offsets.lower_boundaries(offset);
        self.cleaning.truncated(offset);
    }

    /// Lowers the high watermark and the other offsets to `offset`. Called before records are
    /// removed, so that readers do not access them.
    fn hide_records_from(&self, offset: i64) {
        self.cap_offsets_at(offset);
        self.offsets.lower_end(offset);
    }

    /// Deletes the files of the segments without a delay. Starts with the latest one, so that a
    /// crash leaves no gap.
    fn unlink_now(&self, segments: &[Arc<Segment>]) -> Result<()> {
        for segment in segments.iter().rev() {
            self.unlink_files(segment, &FileKind::ALL)?;
        }
        Ok(())
    }

    fn unlink_files(&self, segment: &Segment, kinds: &[FileKind]) -> Result<()> {
        // Indexes without their `.log` file would count as damage after a crash.
        for kind in kinds.iter().rev() {
            let path = self.dir.file(*kind, segment.base_offset());
            self.disk().remove(&path)?;
        }
        Ok(())
    }
}

/// Splits the segments into those that start at or before `offset`, and the later ones.
pub(super) fn split_after(
    segments: &[Arc<Segment>],
    offset: i64,
) -> (&[Arc<Segment>], &[Arc<Segment>]) {
    segments.split_at(segments.partition_point(|segment| segment.base_offset() <= offset))
}

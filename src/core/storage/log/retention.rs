//! Removal of old records by time, size, or DeleteRecords.
//!
//! Only complete segments below the high watermark are removed, the oldest first. Their files are
//! renamed immediately and deleted after `file.delete.delay.ms`. With tiered storage, only segments
//! with a remote copy are removed, and the log start offset stays.
//!
//! Tiered storage adds two offsets. The *local start offset* is the first one on the local disk,
//! and the *tiered end* is the one below which remote storage has all records. A `Writer` argument
//! proves that the caller holds the lock of the log.

#![deny(clippy::indexing_slicing)]

use std::sync::Arc;

use super::Log;
use super::integrity::Scope;
use super::state::Writer;
use crate::config::LogConfig;
use crate::error::Result;
use crate::names::FileKind;
use crate::reads::Blocking;
use crate::segment::{Segment, Segments, index_of};

/// Maximum number of segments that retention removes while appends wait. Each one needs a sync.
const SEGMENTS_PER_STEP_MAX: usize = 16;

/// Reason for a failed deletion of records.
#[derive(Debug, thiserror::Error)]
pub enum DeleteRecordsError {
    #[error("offset {offset} is outside the log, whose high watermark is {high_watermark}")]
    OffsetOutOfRange { offset: i64, high_watermark: i64 },
    #[error(transparent)]
    Storage(#[from] crate::error::StorageError),
}

/// Returns whether a segment exceeds the local retention time. Blocks.
fn is_too_old(log: &Log, segment: &Segment, config: &LogConfig, now_ms: i64) -> Result<bool> {
    let (retention_ms, _) = config.local_retention();
    // A negative value means no limit.
    if retention_ms < 0 {
        return Ok(false);
    }

    // While segments are copied to remote storage, a timestamp in the future is replaced by the
    // modification time. One such record would otherwise keep all later segments on the local disk.
    let mut newest_ms = match config.remote {
        Some(remote) if !remote.is_copy_disabled => segment.newest_past_ms(now_ms)?,
        _ => segment.newest_ms(Blocking::Allowed)?,
    };

    // The damaged batches may be the newest ones. If the leader deleted this segment early, the
    // followers would delete their intact copies.
    if !log.damage_in(segment).is_empty() {
        newest_ms = newest_ms.max(segment.modified_ms()?);
    }
    Ok(now_ms.saturating_sub(newest_ms) > retention_ms)
}

impl Log {
    /// Advances the log start offset to `offset` (−1 means the high watermark) and returns it. The
    /// files are deleted later by retention.
    pub fn delete_records_before(&self, offset: i64) -> Result<i64, DeleteRecordsError> {
        let high_watermark = self.high_watermark();
        let offset = if offset == -1 { high_watermark } else { offset };
        if offset < 0 || offset > high_watermark {
            return Err(DeleteRecordsError::OffsetOutOfRange {
                offset,
                high_watermark,
            });
        }

        let writer = self.lock_writer();
        self.raise_log_start(&writer, offset)?;
        Ok(self.log_start_offset())
    }

    /// Removes the segments that exceed the retention of the topic, and returns their number.
    pub fn apply_retention(&self, now_ms: i64) -> Result<u32> {
        let config = self.config();

        self.check_before_retention(&config, now_ms)?;

        let mut removed = 0;
        loop {
            let count = self.remove_expired(&config, now_ms)?;
            removed += count;
            if count < SEGMENTS_PER_STEP_MAX {
                return Ok(u32::try_from(removed).unwrap_or(u32::MAX));
            }
        }
    }

    /// Removes up to [`SEGMENTS_PER_STEP_MAX`] expired segments, and returns their number.
    fn remove_expired(&self, config: &LogConfig, now_ms: i64) -> Result<usize> {
        let mut writer = self.lock_writer();
        if self.is_closed() {
            return Ok(0);
        }
        if config.remote.is_none() {
            // If tiered storage was disabled, the remote records are gone and the log starts at its
            // first local record. Otherwise, the two offsets are already equal.
            self.raise_log_start(&writer, self.local_start_offset())?;
        }

        let segments = self.segments.load_full();
        let expired = self.count_expired(&segments, config, now_ms)?;
        let needs_copies = self.needs_remote_copies(config);
        let deletable = if needs_copies {
            if expired == segments.len() {
                self.roll_to_copy(&mut writer, now_ms)?;
            }
            expired.min(self.count_without_pending_copy())
        } else {
            expired
        };
        let deletable = deletable.min(SEGMENTS_PER_STEP_MAX);
        if deletable == 0 {
            return Ok(0);
        }

        if deletable == self.segments.load().len() {
            // A log always has an active segment, so create a new one before the old one is
            // removed.
            self.roll_to_remove(&mut writer, now_ms)?;
        }
        self.remove_oldest(&writer, needs_copies, deletable, now_ms)?;
        Ok(deletable)
    }

    /// Replaces missing files and corrects wrong timestamps, on which retention would otherwise
    /// rely. The caller must not hold the lock of the log.
    fn check_before_retention(&self, config: &LogConfig, now_ms: i64) -> Result<()> {
        // Another process may have removed segment files, which retention must be able to open.
        // A full disk is no reason to stop, because retention frees space.
        if let Err(error) = self.replace_missing_files_if_changed()
            && !error.is_disk_full()
        {
            return Err(error);
        }

        match self.check_expired_timestamps(config, now_ms) {
            // Compaction, a truncation or the deletion of the topic has removed a segment in the
            // meantime.
            Err(error) if error.is_not_found() => Ok(()),
            checked => checked,
        }
    }

    /// Completes an expired active segment, which cannot be copied to remote storage before that.
    fn roll_to_copy(&self, writer: &mut Writer, now_ms: i64) -> Result<()> {
        match self.roll(writer, self.log_end_offset(), now_ms) {
            Ok(_) => Ok(()),
            // The next run tries again, and this one still frees the segments that have a copy.
            Err(error) if error.is_disk_full() => Ok(()),
            Err(error) => Err(error),
        }
    }

    /// Returns the number of oldest segments that need no remote copy any more: they have one, or
    /// are below the log start offset.
    fn count_without_pending_copy(&self) -> usize {
        let segments = self.segments.load();
        let mut end = self.tiered_end().max(self.log_start_offset());

        // Keep a damaged segment until its repair has rebuilt the producer state. Otherwise, an
        // aborted transaction could be indexed without its first records.
        if let Some(base_offset) = self.first_skipped_segment() {
            end = end.min(base_offset);
        }

        index_of(&segments, end)
    }

    /// Compares the maximum timestamps of the segments that appear to be expired with their
    /// batches. The timestamps come from the time index, which has no checksum, and a damaged one
    /// could delete a segment too early. This may read complete segments, so it does not hold the
    /// lock of the log.
    fn check_expired_timestamps(&self, config: &LogConfig, now_ms: i64) -> Result<()> {
        let (retention_ms, _) = config.local_retention();
        if retention_ms < 0 || self.is_closed() {
            return Ok(());
        }

        let is_expired = |segment: &Segment| is_too_old(self, segment, config, now_ms);
        let segments = self.segments.load_full();
        for segment in segments.iter().filter(|segment| segment.size_bytes() > 0) {
            if is_expired(segment)?
                && self.damage_in(segment).is_empty()
                && let Err(error) = segment.check_largest_timestamp()
            {
                // No repair replaces a segment below the log start offset, so its damage must not
                // stop retention.
                if !error.is_damage() {
                    return Err(error);
                }
                self.record_damaged_ranges(segment, Scope::All)?;
            }
            // The check may have raised the timestamp, or found damage.
            if !is_expired(segment)? {
                break;
            }
        }
        Ok(())
    }

    /// Returns the number of segments to remove. Counts from the oldest segment up to the first one
    /// that must be retained.
    fn count_expired(&self, segments: &Segments, config: &LogConfig, now_ms: i64) -> Result<usize> {
        let log_start = self.log_start_offset();
        let high_watermark = self.high_watermark();
        let (_, retention_bytes) = config.local_retention();
        let mut surplus_bytes = match u64::try_from(retention_bytes) {
            Ok(retention_bytes) => self.size_bytes().saturating_sub(retention_bytes),
            // A negative value means no limit.
            Err(_) => 0,
        };

        let mut deletable = 0;
        for (index, segment) in segments.iter().enumerate() {
            let next = segments.get(index + 1);
            let end = next.map_or_else(|| self.log_end_offset(), |next| next.base_offset());
            // Uncommitted records must stay. An empty active segment would only be replaced by
            // another empty one.
            let is_empty_active = next.is_none() && segment.size_bytes() == 0;
            if end > high_watermark || is_empty_active {
                break;
            }

            let is_before_start = next.is_some_and(|next| next.base_offset() <= log_start);
            let is_too_old = is_too_old(self, segment, config, now_ms)?;
            // A segment is removed for its size only if the log still has `retention_bytes` without
            // it.
            let is_surplus = surplus_bytes > 0 && surplus_bytes >= segment.size_bytes();
            if !(is_before_start || is_too_old || is_surplus) {
                break;
            }

            surplus_bytes = surplus_bytes.saturating_sub(segment.size_bytes());
            deletable += 1;
        }
        Ok(deletable)
    }

    /// Removes the `count` oldest segments, unless no segment would remain. If remote storage
    /// `has_copies` of them, the log start offset stays.
    pub(super) fn remove_oldest(
        &self,
        writer: &Writer,
        has_copies: bool,
        count: usize,
        now_ms: i64,
    ) -> Result<()> {
        let segments = self.segments.load_full();
        let Some((deletable, kept @ [first_kept, ..])) = segments.split_at_checked(count) else {
            return Ok(());
        };

        // After a crash during the removal, recovery may start from any of these snapshots.
        if has_copies {
            for segment in deletable.iter().skip(1) {
                self.sync_snapshot(segment.base_offset())?;
            }
            // Recovery may have replaced the snapshots without a sync of the directory.
            self.disk().sync_dir(&self.dir.path())?;
        }

        // Advance the start offsets before removing the files, so that readers do not access
        // missing segments.
        if has_copies {
            // The producer state and the leader epochs of the removed segments are still needed,
            // and recovery can no longer rebuild them from the batches.
            self.sync_prefix(writer, first_kept.base_offset())?;
            self.offsets.raise_local_start(first_kept.base_offset());
        } else {
            self.raise_log_start(writer, first_kept.base_offset())?;
        }

        self.segments.set(kept.to_vec());
        self.retain_damaged_ranges(|range| range.segment_base >= first_kept.base_offset());
        self.discard(deletable, now_ms)
    }

    /// Renames the files of removed segments and schedules their deletion.
    ///
    /// A power failure can undo any rename that is not synced. Each segment is therefore removed
    /// durably before the next one, so that no transaction keeps its records without its marker.
    /// The producer snapshot is removed after its segment, because recovery may need it until then.
    fn discard(&self, segments: &[Arc<Segment>], now_ms: i64) -> Result<()> {
        let delay_ms = self.config.load().file_delete_delay_ms;
        let mark_deleted = |segment: &Segment, kinds: &[FileKind]| -> Result<()> {
            let renamed = segment.mark_files_deleted(kinds)?;
            self.deferred_io
                .unlink_later(self.disk(), renamed, now_ms, delay_ms);
            Ok(())
        };

        // The log no longer has these segments, so a failed sync must not leave their files behind.
        let mut synced = Ok(());
        for segment in segments {
            mark_deleted(segment, &FileKind::SEGMENT)?;
            synced = synced.and(self.disk().sync_dir(&self.dir.path()));
            mark_deleted(segment, &[FileKind::Snapshot])?;
        }
        synced
    }

    /// Advances the log start offset, which never decreases.
    pub(super) fn raise_log_start(&self, writer: &Writer, to: i64) -> Result<()> {
        if !self.offsets.raise_log_start(to) {
            return Ok(());
        }

        let written = self.epochs.change(|epochs| epochs.truncate_from_start(to));
        self.offsets.publish_first_unstable(writer.producers());
        match written {
            // Retention must work on a full disk to free space. The next flush then writes the
            // epoch file. After a crash before that flush, the records that DeleteRecords has
            // deleted are readable again.
            Err(error) if error.is_disk_full() => Ok(()),
            written => written,
        }
    }
}

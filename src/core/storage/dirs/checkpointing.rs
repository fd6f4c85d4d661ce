//! Writes the checkpoints of log directories if their content has changed.
//!
//! An entry that is too low is safe, except for the log start offset after a repair. One that is
//! too high is not. For example:
//!
//! 1. A log has the recovery point 100 in the checkpoint, and is truncated to offset 50.
//! 2. It appends new records from offset 50 on, and the power fails before they are synced.
//! 3. Recovery takes the records below offset 100 for synced, and does not check them.
//!
//! Therefore a truncated log lowers its entries before its next append, and a new log removes the
//! entries of an earlier log with the same name.
//!
//! A file is always written as a whole, from the current offsets of all logs in its directory. That
//! is also how an entry is lowered or removed.
//!
//! A thread holds `LogDir::checkpoints` from reading the offsets to the end of the write, so older
//! offsets never replace newer ones. It takes no lock of a log meanwhile.

use std::sync::Arc;

use ottla_base::TopicPartition;

use super::checkpoint_file::{CheckpointFile, Logs};
use super::{LogDir, LogDirs};
use crate::checkpoints::{CLEANER, HIGH_WATERMARK, LOG_START, Offsets};
use crate::error::Result;
use crate::log::Log;

impl LogDirs {
    /// Writes all checkpoints of a directory, unless it is offline.
    pub fn checkpoint(&self, dir: &LogDir) -> Result<()> {
        dir.write_checkpoints(&self.logs, |_| true)
    }

    /// Writes what depends on the high watermarks of a directory: first the leader epochs of newly
    /// committed records, and then the high watermarks themselves. Called every
    /// `replica.high.watermark.checkpoint.interval.ms`.
    ///
    /// Each log has its own file for the epochs, so the first step can take long. It ends when
    /// `is_time_up` returns true, and the next call continues it.
    pub fn checkpoint_high_watermarks(
        &self,
        dir: &LogDir,
        is_time_up: impl Fn() -> bool,
    ) -> Result<()> {
        let has_new_high_watermarks = dir.disk().log_changes.take_new_high_watermarks();

        // A failure of this step must not prevent the next one, so it is returned at the end.
        let epochs_result = if has_new_high_watermarks && !dir.is_offline() {
            self.checkpoint_leader_epochs(dir, is_time_up)
        } else {
            Ok(())
        };

        dir.write_checkpoints(&self.logs, |file| {
            // `is_written` is false after the start of the process, and after a failed write.
            let may_be_outdated = has_new_high_watermarks || !file.is_written();
            file.name() == HIGH_WATERMARK && may_be_outdated
        })?;

        epochs_result
    }

    /// Writes each `leader-epoch-checkpoint` in `dir` that lacks the epoch of a committed record.
    /// If a crash damages such a record, its repair needs the epoch to identify the same record on
    /// another replica.
    ///
    /// After an error, continues with the other logs unless the disk is full.
    fn checkpoint_leader_epochs(&self, dir: &LogDir, is_time_up: impl Fn() -> bool) -> Result<()> {
        let mut first_error = None;

        for log in self.logs() {
            if log.dir_id() != dir.id() || !log.has_unwritten_committed_epoch() {
                continue;
            }

            // This write may fail, or the time may be up before the last log. The next checkpoint
            // must then continue, even if no high watermark changes in the meantime.
            dir.request_high_watermark_checkpoint();

            match log.write_committed_epochs() {
                Ok(()) => {}
                // The log was deleted or moved in the meantime.
                Err(error) if error.is_not_found() => {}
                // The writes of the other logs would fail, too.
                Err(error) if error.is_disk_full() => return Err(error),
                Err(error) => {
                    first_error.get_or_insert(error);
                }
            }

            if is_time_up() {
                break;
            }
        }

        first_error.map_or(Ok(()), Err)
    }

    /// Writes the log start offsets. If the process crashes before that, records removed by
    /// DeleteRecords reappear.
    pub fn checkpoint_log_starts(&self, dir: &LogDir) -> Result<()> {
        dir.write_checkpoints(&self.logs, |file| file.name() == LOG_START)
    }

    /// Writes the cleaned offsets of the directory that contains `log`.
    pub(crate) fn checkpoint_cleaned(&self, log: &Log) -> Result<()> {
        match self.dir(log.dir_id()) {
            Some(dir) => dir.write_checkpoints(&self.logs, |file| file.name() == CLEANER),
            None => Ok(()),
        }
    }

    /// Removes the entries that a deleted or moved log has left, so that a new log with the same
    /// name does not use them. The old log is no longer in `dir`, so rewriting a file drops its
    /// entry.
    pub(super) fn remove_old_checkpoints(
        &self,
        partition: &TopicPartition,
        dir: &LogDir,
    ) -> Result<()> {
        dir.write_checkpoints(&self.logs, |file| file.has_entry(partition))
    }

    /// Gives `log` the callback with which it lowers its checkpoint entries after a truncation. The
    /// callback rewrites each file of `dir` whose entry for `log` is too high. It also writes an
    /// advanced log start offset, on which a repair relies.
    pub(super) fn register_checkpoints(&self, dir: &Arc<LogDir>, log: &Arc<Log>) {
        // The log owns the callback, so strong references would form a cycle.
        let weak_dir = Arc::downgrade(dir);
        let weak_logs = Arc::downgrade(&self.logs);
        let weak_log = Arc::downgrade(log);

        log.register_checkpoints(move || {
            if let Some(dir) = weak_dir.upgrade()
                && let Some(logs) = weak_logs.upgrade()
                && let Some(log) = weak_log.upgrade()
            {
                dir.write_checkpoints(&logs, |file| file.is_too_high(&log))?;
                dir.write_checkpoints(&logs, |file| file.lacks_log_start(&log))?;
            }
            Ok(())
        });
    }
}

impl LogDir {
    /// Records the entries that a checkpoint file has at startup.
    pub(super) fn set_checkpoint_entries(&self, name: &str, entries: Offsets) {
        let mut files = self.checkpoints.lock();
        if let Some(file) = files.iter_mut().find(|file| file.name() == name) {
            file.set_entries(entries);
        }
    }

    /// Makes the next [`LogDirs::checkpoint_high_watermarks`] run as if a high watermark had
    /// changed.
    pub(super) fn request_high_watermark_checkpoint(&self) {
        self.disk().log_changes.set_new_high_watermarks();
    }

    /// Writes the selected checkpoint files, unless the directory is offline.
    fn write_checkpoints(
        &self,
        logs: &Logs,
        is_selected: impl Fn(&CheckpointFile) -> bool,
    ) -> Result<()> {
        if self.is_offline() {
            return Ok(());
        }

        let mut files = self.checkpoints.lock();
        for file in files.iter_mut().filter(|file| is_selected(file)) {
            file.write(self.disk(), self.id(), &self.promoting, logs)?;
        }
        Ok(())
    }
}

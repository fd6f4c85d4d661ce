//! Writes the checkpoints of log directories if their content has changed.
//!
//! An entry that is too low is safe, but one that is too high is not. For example:
//!
//! 1. A log has the recovery point 100 in the checkpoint, and is truncated to offset 50.
//! 2. It appends new records from offset 50 on, and the power fails before they are synced.
//! 3. Recovery takes the records below offset 100 for synced, and does not check them.
//!
//! Therefore a truncated log lowers its entries before its next append, and a new log removes the
//! entries of an earlier log with the same name.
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

impl LogDir {
    /// Records the entries that a checkpoint file has at startup.
    pub(super) fn set_checkpoint_entries(&self, name: &str, entries: Offsets) {
        let mut files = self.checkpoints.lock();
        if let Some(file) = files.iter_mut().find(|file| file.name() == name) {
            file.set_entries(entries);
        }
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

impl LogDirs {
    /// Gives `log` the callback with which it lowers its checkpoint entries after a truncation. The
    /// callback rewrites each file of `dir` whose entry for `log` is too high. A file is always
    /// written as a whole, so this also updates the entries of all other logs.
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
            }
            Ok(())
        });
    }

    /// Writes all checkpoints of a directory, unless it is offline.
    pub fn checkpoint(&self, dir: &LogDir) -> Result<()> {
        dir.write_checkpoints(&self.logs, |_| true)
    }

    /// Writes the high watermarks. Called every `replica.high.watermark.checkpoint.interval.ms`,
    /// because they change with every append.
    ///
    /// Before that, writes the `leader-epoch-checkpoint` of each log whose file lacks the epoch of
    /// a committed record, unless the log is closed or its recovery point is 0. This step ends when
    /// `is_time_up` returns true, and the next call continues it.
    pub fn checkpoint_high_watermarks(
        &self,
        dir: &LogDir,
        is_time_up: impl Fn() -> bool,
    ) -> Result<()> {
        let has_changed = dir.disk().log_changes.take_new_high_watermarks();
        let epochs_result = if has_changed && !dir.is_offline() {
            self.write_committed_epochs(dir, is_time_up)
        } else {
            Ok(())
        };

        // The first call of a process writes the file even without a change, and so does the call
        // after a failed write. The high watermarks are written even if the epochs have failed.
        dir.write_checkpoints(&self.logs, |file| {
            file.name() == HIGH_WATERMARK && (has_changed || !file.is_written())
        })?;
        epochs_result
    }

    /// Writes the `leader-epoch-checkpoint` files of a directory that lack the epoch of a committed
    /// record. If a crash damages such records, only their epoch identifies the copies on other
    /// replicas from which they can be repaired. Skips closed logs and those with recovery point 0.
    fn write_committed_epochs(&self, dir: &LogDir, is_time_up: impl Fn() -> bool) -> Result<()> {
        let outdated = self
            .logs()
            .into_iter()
            .filter(|log| log.dir_id() == dir.id() && log.has_unwritten_committed_epoch());

        let mut result = Ok(());
        for log in outdated {
            // This loop only runs if the flag is set, and the caller has cleared it. Set it again,
            // so that the next checkpoint continues after a failure or the time limit, even if all
            // logs are idle by then.
            dir.disk().log_changes.set_new_high_watermarks();

            match log.write_committed_epochs() {
                // The log was deleted or moved in the meantime.
                Err(error) if error.is_not_found() => {}
                // The writes of the other logs would fail, too.
                Err(error) if error.is_disk_full() => return Err(error),
                written => result = result.and(written),
            }

            if is_time_up() {
                break;
            }
        }
        result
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
    /// name does not use them.
    pub(super) fn remove_old_checkpoints(
        &self,
        partition: &TopicPartition,
        dir: &LogDir,
    ) -> Result<()> {
        dir.write_checkpoints(&self.logs, |file| file.has_entry(partition))
    }
}

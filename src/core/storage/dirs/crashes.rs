//! Checks whether the logs still have all their records after a crash of the broker
//! (`docs/developing/repair.md`).
//!
//! If only the process crashes, its unsynced writes survive in the page cache. The broker can then
//! register as after a clean shutdown, and stay an eligible leader. But another program may have
//! shortened or replaced a log before the restart. To detect that:
//!
//! 1. Each *run*, that is, each broker process, saves its broker epoch and the end offsets of its
//!    logs in the `.lock` file of each log directory. Appends to replicated partitions update these
//!    *saved end offsets*.
//! 2. The next run reads the file as a `LastRun`, but only if the page cache has survived. See
//!    `last_run.rs` for the format and for that check.
//! 3. It compares each recovered log with its saved end offset.
//!
//! There is nothing to compare after a clean shutdown, or if the file is not valid, for example
//! after a power failure. Both checks in this file then return false, so one is not the negation of
//! the other.

use std::sync::Arc;

use super::LogDirs;
use super::last_run::{LastRun, start_recorder};
use crate::log::Log;

impl LogDirs {
    /// Returns whether the previous run has crashed, and `log` now has damaged batches or ends
    /// before its saved end offset. A log that has grown does not count as changed.
    ///
    /// False does not mean that the log is complete: there may be no saved end offsets.
    pub fn has_changed_since_crash(&self, log: &Log) -> bool {
        let Some(run) = self.crashed_run(log) else {
            return false;
        };

        is_shortened_or_damaged(log, run)
    }

    /// Returns whether the previous run had `broker_epoch` and has crashed, and `log` is undamaged
    /// and reaches its saved end offset.
    ///
    /// True is not a proof that no record is lost. Suppose that an operator takes a backup during
    /// that run, and restores it over the existing files after the crash. The log and its saved end
    /// offset then both return to the time of the backup, and still match.
    pub fn appears_intact_since_crash(&self, log: &Log, broker_epoch: i64) -> bool {
        let Some(run) = self.crashed_run(log) else {
            return false;
        };

        run.broker_epoch() == broker_epoch && !is_shortened_or_damaged(log, run)
    }

    /// Returns the state that the previous run has saved in the directory of `log`. Returns `None`
    /// if that run has shut down cleanly, or has left no valid `.lock` file.
    fn crashed_run(&self, log: &Log) -> Option<&LastRun> {
        let dir = self.dir(log.dir_id())?;
        if dir.was_clean_shutdown() {
            return None;
        }
        dir.last_run.as_ref()
    }

    /// Saves `broker_epoch` and the current log end offsets in each online directory, and installs
    /// the writer that updates the offsets. Called after the broker has registered. Blocks.
    pub fn record_run(&self, broker_epoch: i64) {
        for dir in self.dirs.iter().filter(|dir| !dir.is_offline()) {
            let logs = self.logs_in(dir);
            let recorder = dir
                .lock_file()
                .and_then(|lock| start_recorder(lock, dir.path(), broker_epoch, &logs));
            dir.disk().run_recorder.store(recorder.map(Arc::new));

            // A directory that fails empties `.lock`, because the page cache may have dropped
            // writes. If it has failed during this iteration, `start_recorder` may have filled the
            // file again, and the next run would trust it.
            if dir.is_offline() {
                dir.disk().revoke_last_run();
            }
        }
    }
}

/// Returns whether `log` ends before the end offset that `run` has saved, or has damaged batches.
fn is_shortened_or_damaged(log: &Log, run: &LastRun) -> bool {
    log.log_end_offset() < run.end_offset(log) || !log.damaged_ranges().is_empty()
}

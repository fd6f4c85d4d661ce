//! Compares the logs with the [record of the previous run](super::last_run) after a crash, and
//! starts the record of this run.

use std::sync::Arc;

use super::LogDirs;
use super::last_run::{LastRun, start_recorder};
use crate::log::Log;

impl LogDirs {
    /// Returns whether a log lacks records that it had when the previous process crashed, although
    /// the page cache has survived.
    pub fn has_changed_since_crash(&self, log: &Log) -> bool {
        let Some(run) = self.crashed_run(log) else {
            return false;
        };

        log.log_end_offset() < run.end_offset(log) || !log.damaged_ranges().is_empty()
    }

    /// Returns whether a log has all records that it had when the process with `broker_epoch`
    /// crashed. The result is also true if a backup of that process has overwritten the files in
    /// place.
    pub fn appears_intact_since_crash(&self, log: &Log, broker_epoch: i64) -> bool {
        let Some(run) = self.crashed_run(log) else {
            return false;
        };

        run.broker_epoch() == broker_epoch && !self.has_changed_since_crash(log)
    }

    /// Returns the record of the previous run in the directory of `log`, if that run has crashed.
    fn crashed_run(&self, log: &Log) -> Option<&LastRun> {
        let dir = self.dir(log.dir_id())?;
        if dir.was_clean_shutdown() {
            return None;
        }
        dir.last_run.as_ref()
    }

    /// Starts to record this run, in which the broker has registered with `broker_epoch`. Blocks.
    pub fn record_run(&self, broker_epoch: i64) {
        for dir in self.dirs.iter().filter(|dir| !dir.is_offline()) {
            let logs = self.logs_in(dir);
            let recorder = dir
                .lock_file()
                .and_then(|lock| start_recorder(lock, dir.path(), broker_epoch, &logs));
            dir.disk().run_recorder.store(recorder.map(Arc::new));

            // The directory may have failed while the file was written.
            if dir.is_offline() {
                dir.disk().revoke_last_run();
            }
        }
    }
}

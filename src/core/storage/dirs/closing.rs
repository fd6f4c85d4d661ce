//! Clean shutdown of all logs.
//!
//! For each directory, the logs are first *sealed*: they reject appends and complete their files.
//! Then they are synced, and the checkpoints are written. The clean-shutdown file comes last,
//! because it makes the next start skip recovery.

use parking_lot::Mutex;

use super::{LogDir, LogDirs, clean_shutdown, in_parallel};
use crate::checkpoints::{self, Offsets};
use crate::disk::SYNC_ALL_FROM;
use crate::error::Result;

/// Number of logs closed concurrently per directory.
const CLOSE_THREADS: usize = 4;

impl LogDirs {
    /// Flushes and closes all logs, writes checkpoints and clean-shutdown files, and releases the
    /// locks. A directory with an error gets no such file and will be recovered.
    pub fn close_cleanly(&self, broker_epoch: i64) -> Result<()> {
        let mut first_error = None;
        for dir in &self.dirs {
            if let Err(error) = self.close_dir(dir, broker_epoch) {
                tracing::error!(
                    log_dir = %dir.path().display(),
                    %error,
                    "unclean shutdown of log directory"
                );
                first_error.get_or_insert(error);
            }
            dir.unlock();
        }

        first_error.map_or(Ok(()), Err)
    }

    /// Releases the locks without writing anything, for a node that has not loaded its logs.
    pub fn leave(&self) {
        for dir in &self.dirs {
            dir.unlock();
        }
    }

    fn close_dir(&self, dir: &LogDir, broker_epoch: i64) -> Result<()> {
        dir.disk().check()?;
        self.close_logs(dir)?;
        self.checkpoint(dir)?;

        // A directory that was not loaded completely may still have logs that need recovery.
        if dir.is_loaded() {
            self.write_segment_hashes(dir);
            self.write_segment_counts(dir, broker_epoch);
            clean_shutdown::write(dir.disk(), broker_epoch)?;
        }
        Ok(())
    }

    /// Writes the hash of each log's segment list. If the next start finds the same list, it need
    /// not search the segments for overlaps and gaps. A failure is only logged: without this file,
    /// or with an outdated one, that start only takes longer.
    fn write_segment_hashes(&self, dir: &LogDir) {
        let hashes: Offsets = self
            .logs_in(dir)
            .into_iter()
            .filter_map(|log| Some((log.topic_partition().clone(), log.segments_hash()?)))
            .collect();
        let path = dir.path().join(checkpoints::SEGMENT_HASHES);
        // Do not create an empty file, but do clear the hashes in an existing one.
        if hashes.is_empty() && !path.exists() {
            return;
        }

        if let Err(error) = checkpoints::write_offsets(dir.disk(), &path, &hashes) {
            tracing::warn!(%error, "failed to write the hashes of the segment lists");
        }
    }

    /// Completes, syncs and closes the files of all logs in `dir`.
    fn close_logs(&self, dir: &LogDir) -> Result<()> {
        let logs = self.logs_in(dir);

        let unsynced = Mutex::new(Vec::new());
        in_parallel(&logs, CLOSE_THREADS, |log| {
            let needs_sync = log.seal()?;
            if needs_sync {
                unsynced.lock().push(log.clone());
            }
            Ok(())
        })?;

        // For many logs, one sync of the file system is cheaper than a sync of each file.
        let unsynced = unsynced.into_inner();
        if unsynced.len() < SYNC_ALL_FROM {
            in_parallel(&unsynced, CLOSE_THREADS, |log| log.sync_sealed())?;
        } else {
            in_parallel(&unsynced, CLOSE_THREADS, |log| log.prepare_disk_sync())?;
            dir.disk().sync_all()?;
            for log in &unsynced {
                log.mark_synced_and_release();
            }
        }

        // Close the files. Then list the segments with corrupt batches, which the next start must
        // recover despite the clean shutdown.
        for log in &logs {
            log.release();
        }
        logs.iter().try_for_each(|log| log.mark_damaged_segments())
    }
}

//! Deferred blocking I/O of logs: syncing new directories and rolled segments, deleting files, and
//! rewriting checkpoints after a truncation.
//!
//! `replica/log_maintenance/log_manager.rs` is notified of new entries and processes them per disk,
//! so a disk that hangs does not delay the others.
//!
//! A *round* is one such pass over the pending syncs of a disk. To *lower* the checkpoints means to
//! rewrite the entries that are above the end of a truncated log, which a recovery would otherwise
//! apply to the records that are appended next.

use std::collections::HashSet;
use std::path::PathBuf;
use std::sync::{Arc, Weak};

use parking_lot::{Mutex, MutexGuard};

use super::Log;
use crate::disk::{Disk, SYNC_ALL_FROM};
use crate::error::Result;

/// Delay before a deletion is repeated. Deleting a directory fails if there are no file
/// descriptors.
const UNLINK_RETRY_MS: i64 = 2_000;

/// Callback for new deferred work.
pub type Wake = Arc<dyn Fn() + Send + Sync>;

/// Queue of the disk operations that logs leave to a background thread.
#[derive(Default)]
pub struct DeferredIo {
    lists: Mutex<Lists>,
}

/// The pending work for all disks.
#[derive(Default)]
struct Lists {
    /// Logs whose new directory is not synced yet.
    dirs_to_sync: Vec<Weak<Log>>,
    /// Logs that have rolled, with one entry for each roll.
    flushes: Vec<Weak<Log>>,
    unlinks: Vec<Unlink>,
    /// Logs whose checkpoint entries may be above their end.
    truncated: Vec<Weak<Log>>,
    wake: Option<Wake>,
}

/// A file or directory that is scheduled for deletion.
struct Unlink {
    due_ms: i64,
    delay_ms: i64,
    path: PathBuf,
    disk: Arc<Disk>,
    /// The log in the directory `path`, if there is one.
    log: Weak<Log>,
}

impl DeferredIo {
    /// Sets the callback for new work.
    pub fn set_wake(&self, wake: Wake) {
        self.lists.lock().wake = Some(wake);
    }

    /// Schedules the sync of a new directory for the next round. Does not start a round, so that
    /// many new directories can share one: `start_dir_syncs` does that.
    pub(crate) fn sync_dir_later(&self, log: &Arc<Log>) {
        self.lists.lock().dirs_to_sync.push(Arc::downgrade(log));
    }

    /// Starts a round if there are new directories. Call it after all logs of a metadata change are
    /// created, so that they share one sync. Continuous syncs of the file system would delay those
    /// of the metadata log.
    pub fn start_dir_syncs(&self) {
        let lists = self.lists.lock();
        if !lists.dirs_to_sync.is_empty() {
            unlock_and_wake(lists);
        }
    }

    pub(crate) fn flush_later(&self, log: Weak<Log>) {
        self.add(|lists| lists.flushes.push(log));
    }

    pub(crate) fn lower_checkpoints_later(&self, log: Weak<Log>) {
        self.add(|lists| lists.truncated.push(log));
    }

    /// Schedules files for deletion `delay_ms` after `now_ms`.
    pub(crate) fn unlink_later(
        &self,
        disk: &Arc<Disk>,
        paths: Vec<PathBuf>,
        now_ms: i64,
        delay_ms: i64,
    ) {
        if paths.is_empty() {
            return;
        }

        self.add(|lists| {
            lists.unlinks.extend(paths.into_iter().map(|path| Unlink {
                due_ms: now_ms.saturating_add(delay_ms),
                delay_ms,
                path,
                disk: Arc::clone(disk),
                log: Weak::new(),
            }));
        });
    }

    /// Like [`Self::unlink_later`], for the directory of a closed log. Its files are closed then,
    /// so that their space is free even if a task still refers to the log.
    pub(crate) fn unlink_log_later(&self, log: &Arc<Log>, now_ms: i64, delay_ms: i64) {
        self.add(|lists| {
            lists.unlinks.push(Unlink {
                due_ms: now_ms.saturating_add(delay_ms),
                delay_ms,
                path: log.path(),
                disk: Arc::clone(log.disk()),
                log: Arc::downgrade(log),
            });
        });
    }

    /// Cancels the scheduled deletions of `paths`.
    pub(crate) fn cancel_unlinks(&self, paths: &[PathBuf]) {
        let paths: HashSet<_> = paths.iter().collect();
        let mut lists = self.lists.lock();
        lists.unlinks.retain(|unlink| !paths.contains(&unlink.path));
    }

    /// Returns the time at which the next file of a disk must be deleted.
    pub fn next_unlink_ms(&self, disk: &Arc<Disk>) -> Option<i64> {
        let lists = self.lists.lock();
        lists
            .unlinks
            .iter()
            .filter(|unlink| Arc::ptr_eq(&unlink.disk, disk))
            .map(|unlink| unlink.due_ms)
            .min()
    }

    /// Syncs the new directories and rolled segments of a disk, and lowers its checkpoints. Blocks.
    pub fn run_syncs(&self, disk: &Arc<Disk>) {
        let mut lists = self.lists.lock();
        let truncated = take_for_disk(&mut lists.truncated, disk);
        let dirs_to_sync = take_for_disk(&mut lists.dirs_to_sync, disk);
        let mut flushes = take_for_disk(&mut lists.flushes, disk);
        drop(lists);

        for log in &truncated {
            log.try_lower_checkpoints();
        }

        if let Err(error) = sync_dirs(dirs_to_sync.clone()) {
            tracing::error!(%error, "failed to sync new directories");
            if error.is_transient() {
                for log in &dirs_to_sync {
                    self.sync_dir_later(log);
                }
            }
        }

        // A flush covers all rolled segments of its log. Repeating it for each roll would delay the
        // other logs.
        let mut seen = HashSet::new();
        flushes.retain(|log| seen.insert(Arc::as_ptr(log)));
        for log in flushes {
            flush_and_release_rolled(&log);
        }
    }

    /// Deletes the files of a disk whose delay has expired. Blocks.
    pub fn run_unlinks(&self, disk: &Arc<Disk>, now_ms: i64) {
        for unlink in self.take_due_unlinks(disk, now_ms) {
            let removed = if unlink.path.is_dir() {
                unlink.disk.remove_dir_all(&unlink.path)
            } else {
                unlink.disk.remove(&unlink.path)
            };
            if let Some(log) = unlink.log.upgrade() {
                log.release();
            }

            if let Err(error) = removed {
                tracing::warn!(path = %unlink.path.display(), %error, "failed to delete file");
                if error.is_transient() || error.is_removal_interrupted() {
                    self.unlink_later(disk, vec![unlink.path], now_ms, UNLINK_RETRY_MS);
                }
            }
        }
    }

    /// Takes the deletions of a disk whose delay has expired from the queue.
    fn take_due_unlinks(&self, disk: &Arc<Disk>, now_ms: i64) -> Vec<Unlink> {
        let mut lists = self.lists.lock();

        // If the clock was set back, deletion times may be far in the future. Limit them to the
        // normal delay from now on.
        for unlink in &mut lists.unlinks {
            unlink.due_ms = unlink.due_ms.min(now_ms.saturating_add(unlink.delay_ms));
        }

        let is_due =
            |unlink: &mut Unlink| unlink.due_ms <= now_ms && Arc::ptr_eq(&unlink.disk, disk);
        lists.unlinks.extract_if(.., is_due).collect()
    }

    /// Adds work to the lists, and reports it.
    fn add(&self, put: impl FnOnce(&mut Lists)) {
        let mut lists = self.lists.lock();
        put(&mut lists);
        unlock_and_wake(lists);
    }
}

/// Calls the callback for new work, without holding the lock.
fn unlock_and_wake(lists: MutexGuard<'_, Lists>) {
    let wake = lists.wake.clone();
    drop(lists);

    if let Some(wake) = wake {
        wake();
    }
}

/// Syncs the completed segments of a log and closes their files. Failures are only logged.
fn flush_and_release_rolled(log: &Log) {
    // Missing files are expected if the log was deleted after it rolled.
    if let Err(error) = log.flush_rolled()
        && !(error.is_not_found() && log.is_deleted())
    {
        tracing::error!(
            partition = %log.topic_partition(),
            %error,
            "failed to sync rolled segment"
        );
    }

    // If another process has removed an open file, closing it would lose its content.
    if let Err(error) = log.replace_missing_open_files() {
        tracing::error!(
            partition = %log.topic_partition(),
            %error,
            "failed to replace missing files"
        );
    }
    log.release_rolled();
}

/// Takes the logs of a disk from a list. Also removes dropped logs from it.
fn take_for_disk(list: &mut Vec<Weak<Log>>, disk: &Arc<Disk>) -> Vec<Arc<Log>> {
    let mut taken = Vec::new();
    list.retain(|log| match log.upgrade() {
        Some(log) if Arc::ptr_eq(&log.partition_dir().disk, disk) => {
            taken.push(log);
            false
        }
        Some(_) => true,
        None => false,
    });
    taken
}

/// Syncs new partition directories of a disk: individually, or with one sync of the file system if
/// there are many.
fn sync_dirs(mut logs: Vec<Arc<Log>>) -> Result<()> {
    logs.retain(|log| !log.partition_dir().is_synced());

    if logs.len() >= SYNC_ALL_FROM
        && let Some(first) = logs.first()
    {
        first.partition_dir().disk.sync_all()?;
        for log in &logs {
            log.partition_dir().mark_synced();
        }
        return Ok(());
    }

    for log in &logs {
        match log.partition_dir().sync_new_dir() {
            // The log was deleted in the meantime.
            Err(error) if error.is_not_found() => {}
            synced => synced?,
        }
    }
    Ok(())
}

//! The log directories of a process: their identity, logs and checkpoints.
//!
//! ```text
//! /data
//!   .lock  meta.properties
//!   .kafka_cleanshutdown        only after a clean shutdown
//!   recovery-point-offset-checkpoint  replication-offset-checkpoint  log-start-offset-checkpoint
//!   topic-0/                    partition.metadata  leader-epoch-checkpoint  segments
//!   topic-1.<hex>-delete/       to be deleted (-future, -stray: see names.rs)
//!   __quarantine-0.ottla-stray/ see quarantine.rs
//! ```
//! [`LogDirs::open`] locks the directories and reads their identity. [`LogDirs::load_all`] removes
//! the clean-shutdown files and loads all logs. [`LogDirs::close_cleanly`] leaves everything in the
//! state that Apache Kafka expects.
//!
//! A directory that fails goes *offline* until the next start. A *needed* directory is one without
//! which the process cannot run, such as that of the metadata log. A *stray* partition is on the
//! disk, but not in the cluster metadata. A *damaged range* consists of offsets whose batches are
//! corrupt.
//!
//! This file opens the directories, and finds and removes logs. The other methods of [`LogDirs`]
//! are in:
//!
//! ```text
//! load_all        loading at startup
//! crashes         comparison with the previous run after a crash
//! creation        new logs, and the choice of their directory
//! checkpointing   checkpoint files
//! future          moves between directories
//! closing         clean shutdown
//! ```

mod checkpoint_file;
mod checkpointing;
mod clean_shutdown;
mod closing;
mod crashes;
mod creation;
mod dir;
mod future;
mod inspection;
mod last_run;
mod load_all;
mod lock;
mod meta_properties;
mod segment_counts;
mod subsets;

use std::collections::{BTreeMap, HashMap, HashSet};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::Ordering;

use ottla_base::parallel;
use ottla_base::{TopicPartition, Uuid};
use parking_lot::{Mutex, RwLock};

use crate::config::LogConfig;
use crate::disk::Disk;
use crate::error::{Result, StorageError};
use crate::log::{DeferredIo, Log};
use crate::names::{PartitionDirName, file_name, suffixed_dir_name};
use crate::reads::list;
use checkpoint_file::Logs;
use subsets::Subset;

pub use clean_shutdown::was_closed_cleanly;
pub use dir::LogDir;
pub use inspection::Inspection;
pub use load_all::{Assignment, LoadOptions};
pub use lock::{DirLock, lock_holder};
pub use meta_properties::{
    ClusterIdentity, IMPORT_JOURNAL, MetaProperties, Owner, REHEARSAL_MARKER, new_directory_id,
};

/// All log directories of a process and the logs in them, like Kafka's `LogManager` without its
/// threads.
pub struct LogDirs {
    dirs: Vec<Arc<LogDir>>,
    logs: Arc<Logs>,

    // The logs that periodic jobs apply to.
    compacted: Subset,
    flushed_by_time: Subset,
    damaged: Subset,

    /// Copies that will replace logs in other directories (future replicas).
    futures: RwLock<HashMap<TopicPartition, Arc<Log>>>,
    /// Moves between log directories that were in progress when the last process ended.
    interrupted_moves: Mutex<Vec<(TopicPartition, Uuid)>>,
    /// The copies of these moves. After startup, only those whose original may be offline.
    unfinished_copies: Mutex<Vec<future::UnfinishedCopy>>,
    /// Directories that an operator has selected for logs that do not exist yet.
    preferred_dirs: Mutex<HashMap<TopicPartition, Uuid>>,

    deferred_io: Arc<DeferredIo>,
}

impl LogDirs {
    /// Locks the directories and checks that they belong to the same node, and to `identity` if
    /// given. Fails if any directory cannot be opened.
    pub fn open(paths: &[PathBuf], identity: Option<&ClusterIdentity>) -> Result<Self> {
        Self::open_on(paths, identity, |path| Disk::new(path))
    }

    /// Like [`LogDirs::open`], but the caller creates the disks, for example to inject faults.
    pub fn open_on(
        paths: &[PathBuf],
        identity: Option<&ClusterIdentity>,
        new_disk: impl Fn(&PathBuf) -> Disk,
    ) -> Result<Self> {
        let is_needed = |_: &Path| true;
        Self::open_dirs(paths, identity, new_disk, is_needed)
    }

    /// Opens the directories of a broker, which can run as long as one of them is available. Fails
    /// if the directory `needed` is not available.
    pub fn open_available(
        paths: &[PathBuf],
        needed: Option<&Path>,
        new_disk: impl Fn(&PathBuf) -> Disk,
    ) -> Result<Self> {
        let is_needed = |path: &Path| Some(path) == needed;
        Self::open_dirs(paths, None, new_disk, is_needed)
    }

    /// Opens all directories. One that is unreadable, or has an invalid `meta.properties`, is taken
    /// offline. If `is_needed` returns true for it, the whole call fails instead.
    fn open_dirs(
        paths: &[PathBuf],
        identity: Option<&ClusterIdentity>,
        new_disk: impl Fn(&PathBuf) -> Disk,
        is_needed: impl Fn(&Path) -> bool,
    ) -> Result<Self> {
        let logs = Arc::<Logs>::default();

        let mut outcomes = Vec::new();
        for path in paths {
            let disk = new_disk(path);
            disk.on_exhausted(idle_file_closer(&logs));
            outcomes.push(OpenOutcome::open(Arc::new(disk), is_needed(path))?);
        }

        let dirs = take_failed_dirs_offline(outcomes)?;
        check_identities(&dirs, identity)?;

        Ok(Self {
            dirs,
            logs,
            compacted: Subset::default(),
            flushed_by_time: Subset::default(),
            damaged: Subset::default(),
            futures: RwLock::default(),
            interrupted_moves: Mutex::default(),
            unfinished_copies: Mutex::default(),
            preferred_dirs: Mutex::default(),
            deferred_io: Arc::default(),
        })
    }

    /// Registers a callback for failing directories. Only the first registered callback is used.
    pub fn on_failure(&self, callback: impl Fn() + Clone + Send + Sync + 'static) {
        for dir in &self.dirs {
            dir.disk().on_offline(callback.clone());
        }
    }

    pub fn dirs(&self) -> &[Arc<LogDir>] {
        &self.dirs
    }

    pub fn dir(&self, id: Uuid) -> Option<&Arc<LogDir>> {
        self.dirs.iter().find(|dir| dir.id() == id)
    }

    /// Returns the queue of the syncs and deletions that logs leave to a background thread.
    pub fn deferred_io(&self) -> &Arc<DeferredIo> {
        &self.deferred_io
    }

    pub fn get(&self, partition: &TopicPartition) -> Option<Arc<Log>> {
        self.logs.read().get(partition).cloned()
    }

    /// Returns all logs in the order of their names.
    pub fn logs(&self) -> Vec<Arc<Log>> {
        self.logs.read().values().cloned().collect()
    }

    /// Returns the logs in `dir`, in the order of their names.
    fn logs_in(&self, dir: &LogDir) -> Vec<Arc<Log>> {
        let mut logs = self.logs();
        logs.retain(|log| log.dir_id() == dir.id());
        logs
    }

    /// Returns the logs whose `cleanup.policy` contains `compact`.
    pub fn compacted_logs(&self) -> Vec<Arc<Log>> {
        self.compacted
            .select(&self.dirs, &self.logs, |log| log.config().cleanup_compact)
    }

    /// Returns the logs for which `flush.ms` is set.
    pub fn logs_flushed_by_time(&self) -> Vec<Arc<Log>> {
        self.flushed_by_time.select(&self.dirs, &self.logs, |log| {
            log.config().flush_ms < i64::MAX
        })
    }

    /// Returns the logs with damaged ranges, which may be below the log start offset.
    pub fn damaged_logs(&self) -> Vec<Arc<Log>> {
        self.damaged.select(&self.dirs, &self.logs, |log| {
            !log.damaged_ranges().is_empty()
        })
    }

    /// Adds a log to the list. Returns the log of the same partition that it replaces, if there is
    /// one.
    fn register_log(&self, log: &Arc<Log>) -> Option<Arc<Log>> {
        if let Some(dir) = self.dir(log.dir_id()) {
            self.register_checkpoints(dir, log);
        }

        let replaced = self
            .logs
            .write()
            .insert(log.topic_partition().clone(), Arc::clone(log));

        self.on_logs_changed(log.dir_id(), 1);
        if let Some(replaced) = &replaced {
            self.on_logs_changed(replaced.dir_id(), -1);
        }
        replaced
    }

    fn unregister_log(&self, partition: &TopicPartition) {
        if let Some(log) = self.logs.write().remove(partition) {
            self.on_logs_changed(log.dir_id(), -1);
        }
    }

    /// Updates everything that depends on the set of logs in a directory, after one was added or
    /// removed.
    fn on_logs_changed(&self, dir_id: Uuid, count_change: isize) {
        if let Some(dir) = self.dir(dir_id) {
            dir.log_count.fetch_add(count_change, Ordering::Relaxed);
            // This invalidates each `Subset`.
            dir.disk().log_changes.increment_revision();
            dir.request_high_watermark_checkpoint();
        }
    }

    /// Returns the log of a partition if it exists and has this topic id, and applies `config` to
    /// it.
    pub fn get_and_configure(
        &self,
        partition: &TopicPartition,
        topic_id: Uuid,
        config: &Arc<LogConfig>,
    ) -> Option<Arc<Log>> {
        let log = self
            .get(partition)
            .filter(|log| log.topic_id() == topic_id)?;
        log.set_config(Arc::clone(config));
        Some(log)
    }

    /// Fails if the metadata log is in another directory than `expected`, for example after the
    /// order of `log.dirs` has changed. Otherwise an empty metadata log would be created, and all
    /// partitions would be treated as stray.
    pub fn check_metadata_location(&self, expected: &Path) -> Result<()> {
        Self::check_metadata_location_in(&self.dirs, expected)
    }

    /// Like [`Self::check_metadata_location`], for an [`Inspection`], which has no `LogDirs`.
    fn check_metadata_location_in(dirs: &[Arc<LogDir>], expected: &Path) -> Result<()> {
        let name = TopicPartition::new(ottla_base::ids::METADATA_TOPIC, 0).to_string();
        let is_elsewhere =
            |dir: &&Arc<LogDir>| dir.path() != expected && dir.path().join(&name).exists();

        match dirs.iter().find(is_elsewhere) {
            None => Ok(()),
            Some(dir) => Err(StorageError::Directory(format!(
                "{name} lies in {}, but metadata.log.dir (or the first of log.dirs) is {}",
                dir.path().display(),
                expected.display()
            ))),
        }
    }

    /// Closes the files of all logs that are not being written to. They are opened again when they
    /// are needed.
    pub fn close_idle_files(&self) {
        close_idle_files_of(&self.logs);
    }

    /// Makes `disk` close the idle files of these logs when it runs out of file descriptors. Used
    /// for a separate `metadata.log.dir`, because the descriptor limit applies to the whole
    /// process.
    pub fn share_descriptors_with(&self, disk: Disk) -> Disk {
        disk.on_exhausted(idle_file_closer(&self.logs));
        disk
    }

    /// Removes logs immediately, with one sync for each log directory, and deletes their files
    /// after `file.delete.delay.ms`. Continues after an error, and returns the first one.
    pub fn delete_logs(&self, logs: &[Arc<Log>], now_ms: i64) -> Result<()> {
        let mut result = Ok(());
        let mut renamed = Vec::new();

        for log in logs {
            self.retire(log);
            let outcome = log
                .partition_dir()
                .rename_unsynced(&suffixed_path(log, "delete"));
            match &outcome {
                Ok(()) => renamed.push(log),
                Err(error) => {
                    tracing::warn!(
                        partition = %log.topic_partition(),
                        %error,
                        "log of a deleted partition remains"
                    );
                }
            }
            result = result.and(outcome);
        }

        // One sync of a log directory makes all renames in it durable.
        let disks: BTreeMap<_, _> = renamed
            .iter()
            .map(|log| (log.disk().root(), log.disk()))
            .collect();
        for (root, disk) in disks {
            result = result.and(disk.sync_dir(root));
        }

        for log in renamed {
            let delay_ms = log.config().file_delete_delay_ms;
            self.deferred_io.unlink_log_later(log, now_ms, delay_ms);
        }
        result
    }

    /// Renames the log of a partition that is not in the cluster metadata to `-stray`. It is never
    /// deleted automatically.
    pub fn set_stray(&self, log: &Arc<Log>) -> Result<()> {
        self.retire(log);
        // Close the files. The log is never read again.
        log.release();
        log.partition_dir().rename(&suffixed_path(log, "stray"))
    }

    /// Rejects further appends to a log, and removes it from the list.
    fn retire(&self, log: &Log) {
        log.close_for_appends();
        self.unregister_log(log.topic_partition());
    }
}

/// Returns a new, unique path for the directory of a log.
fn suffixed_path(log: &Log, suffix: &str) -> PathBuf {
    let name = suffixed_dir_name(log.topic_partition(), Uuid::new_v4(), suffix);
    log.path().with_file_name(name)
}

/// Like [`parallel::try_for_each`], but a panic becomes an error.
fn in_parallel<T: Sync>(
    items: &[T],
    threads: usize,
    work: impl Fn(&T) -> Result<()> + Sync,
) -> Result<()> {
    let run = AssertUnwindSafe(|| parallel::try_for_each(items, threads, work));
    match catch_unwind(run) {
        Ok(result) => result,
        Err(_) => Err(StorageError::Directory(
            "a thread that loads or closes logs has failed".to_owned(),
        )),
    }
}

/// Returns the callback with which a disk frees file descriptors when their limit is reached.
fn idle_file_closer(logs: &Arc<Logs>) -> impl Fn() + Send + Sync + use<> {
    // The logs own the disk, so a strong reference would form a cycle.
    let logs = Arc::downgrade(logs);
    move || {
        if let Some(logs) = logs.upgrade() {
            close_idle_files_of(&logs);
        }
    }
}

/// Closes the files of all logs that are not being written to.
fn close_idle_files_of(logs: &Logs) {
    // Do not block on the list of logs: the thread that has locked it may be waiting for a file
    // descriptor.
    let Some(locked) = logs.try_read() else {
        return;
    };
    // Copy the list, because closing a file may wait for the disk, and heartbeats read the list.
    let copied: Vec<_> = locked.values().cloned().collect();
    drop(locked);

    tracing::debug!(
        logs = copied.len(),
        "open file limit reached; closing idle segment files"
    );
    for log in &copied {
        log.release_if_idle();
    }
}

/// The result of opening one log directory, if the process can continue with it.
enum OpenOutcome {
    Opened(Arc<LogDir>),
    Failed {
        disk: Arc<Disk>,
        cause: StorageError,
    },
}

impl OpenOutcome {
    /// Opens a directory. A disk error or a damaged file is fatal only if the directory is needed.
    fn open(disk: Arc<Disk>, is_needed: bool) -> Result<Self> {
        match LogDir::open(disk.clone(), is_needed) {
            Ok(dir) => Ok(Self::Opened(Arc::new(dir))),
            Err(cause @ (StorageError::Io { .. } | StorageError::Corrupt { .. })) if !is_needed => {
                Ok(Self::Failed { disk, cause })
            }
            Err(error) => Err(error),
        }
    }

    fn identity(&self) -> Option<&ClusterIdentity> {
        match self {
            Self::Opened(dir) => Some(dir.identity()),
            Self::Failed { .. } => None,
        }
    }
}

/// Returns all directories, with the failed ones offline, or an error if none could be opened.
fn take_failed_dirs_offline(outcomes: Vec<OpenOutcome>) -> Result<Vec<Arc<LogDir>>> {
    // A failed directory whose `meta.properties` is unreadable gets the identity of a working one.
    let working_identity = outcomes.iter().find_map(OpenOutcome::identity).cloned();

    let mut dirs = Vec::new();
    for outcome in outcomes {
        match outcome {
            OpenOutcome::Opened(dir) => dirs.push(dir),
            OpenOutcome::Failed { disk, cause } => {
                let Some(identity) = working_identity.clone() else {
                    return Err(cause);
                };
                dirs.push(Arc::new(LogDir::failed(disk, identity, &cause)));
            }
        }
    }
    Ok(dirs)
}

/// Checks that the directory ids are unique, and that all directories belong to the node and the
/// cluster in `identity`. Without `identity`, they must match the first directory.
fn check_identities(dirs: &[Arc<LogDir>], identity: Option<&ClusterIdentity>) -> Result<()> {
    let mut ids = HashSet::new();
    for dir in dirs {
        if !ids.insert(dir.id()) {
            let what = format!(
                "{}: another log dir has the same directory.id",
                dir.path().display()
            );
            return Err(StorageError::Directory(what));
        }
    }

    let first = dirs.first().map(|dir| dir.identity());
    let Some(expected) = identity.or(first) else {
        return Err(StorageError::Directory(
            "there is no log directory".to_owned(),
        ));
    };

    for dir in dirs {
        let actual = dir.identity();
        if actual != expected {
            return Err(StorageError::Directory(format!(
                "{} belongs to node {} of cluster {}, not to node {} of cluster {}",
                dir.path().display(),
                actual.node_id,
                actual.cluster_id,
                expected.node_id,
                expected.cluster_id
            )));
        }
    }
    Ok(())
}

/// Returns the partition directories. As in Apache Kafka, any other subdirectory is a fatal error.
fn partition_dirs(dir: &LogDir) -> Result<Vec<(PathBuf, PartitionDirName)>> {
    let mut dirs = Vec::new();
    for entry in list(dir.path())? {
        let path = entry.path();
        // The type of an entry needs no system call, but does not follow symbolic links.
        let is_dir = entry.file_type().is_ok_and(|kind| kind.is_dir()) || path.is_dir();
        if !is_dir {
            continue;
        }

        let Some(name) = PartitionDirName::parse(file_name(&path)) else {
            return Err(StorageError::Directory(format!(
                "{} is not in the form of topic-partition: it does not belong in a log directory",
                path.display()
            )));
        };
        dirs.push((path, name));
    }
    Ok(dirs)
}

#[cfg(test)]
mod checkpoint_tests;
#[cfg(test)]
mod exhaustion_tests;
#[cfg(test)]
mod last_run_tests;
#[cfg(test)]
mod tests;

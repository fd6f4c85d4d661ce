//! One entry of `log.dirs`: its identity, lock and checkpoint files, and how its previous run
//! ended.
//!
//! A *run* is one broker process. It records its broker epoch and its log end offsets in `.lock`,
//! without syncing them. After a crash, the next run uses that record to tell whether the unsynced
//! writes have survived in the page cache (`last_run.rs`).

use std::fs::File;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicIsize, Ordering};

use ottla_base::{TopicPartition, Uuid};
use parking_lot::Mutex;

use super::checkpoint_file::{CheckpointFile, Promoting};
use super::clean_shutdown::{self, UNKNOWN_BROKER_EPOCH};
use super::last_run::LastRun;
use super::lock::DirLock;
use super::meta_properties::{ClusterIdentity, MetaProperties, new_directory_id};
use crate::disk::Disk;
use crate::error::{Result, StorageError};
use crate::log::load::LogIdentity;

/// A log directory, which may be offline. [`super::LogDirs`] owns the logs in it.
pub struct LogDir {
    id: Uuid,
    identity: ClusterIdentity,
    disk: Arc<Disk>,
    /// Whether the process must stop if this directory fails.
    is_needed: bool,

    /// Broker epoch in `.kafka_cleanshutdown`, if the file existed at startup.
    clean_shutdown: Option<i64>,
    /// The content of `.lock` at startup, if it is valid.
    pub(super) last_run: Option<LastRun>,

    /// Whether all logs of the directory have been loaded.
    loaded: AtomicBool,
    /// Whether the directory is cordoned: it receives no new replicas (KIP-1066).
    pub(super) cordoned: AtomicBool,
    /// `None` if the directory could not be opened, or after it was unlocked.
    lock: Mutex<Option<DirLock>>,

    pub(super) checkpoints: Mutex<[CheckpointFile; 4]>,
    /// Complete copies that are about to replace their originals in another log directory. They
    /// already have checkpoint entries here.
    pub(super) promoting: Promoting,
    /// Number of logs in the directory. New logs are created in the directory with the fewest.
    pub(super) log_count: AtomicIsize,
}

impl LogDir {
    /// Locks the directory and reads its identity. Does not load its logs.
    pub(super) fn open(disk: Arc<Disk>, is_needed: bool) -> Result<Self> {
        disk.create_dir(disk.root())?;
        let lock = DirLock::acquire(&disk)?;
        // The disk empties `.lock` when it fails, so that the next run does not trust the record.
        disk.lock_file.get_or_init(|| Arc::downgrade(lock.file()));

        let meta = MetaProperties::read_or_complete(&disk)?;
        let clean_shutdown = clean_shutdown::read(disk.root())?;

        Ok(Self {
            clean_shutdown,
            last_run: LastRun::read(lock.file(), disk.root()),
            lock: Mutex::new(Some(lock)),
            ..Self::new(meta, disk, is_needed)
        })
    }

    /// Creates the entry for a directory that could not be opened. If its directory id cannot be
    /// read, it gets a random one.
    pub(super) fn failed(disk: Arc<Disk>, identity: ClusterIdentity, cause: &StorageError) -> Self {
        disk.go_offline(cause);

        let stored = MetaProperties::read(disk.root()).ok().flatten();
        let meta = stored.unwrap_or_else(|| MetaProperties {
            identity,
            directory_id: new_directory_id(),
        });
        Self::new(meta, disk, false)
    }

    /// Creates the entry without locking or reading the directory.
    pub(super) fn new(meta: MetaProperties, disk: Arc<Disk>, is_needed: bool) -> Self {
        Self {
            id: meta.directory_id,
            identity: meta.identity,
            disk,
            is_needed,
            clean_shutdown: None,
            last_run: None,
            loaded: AtomicBool::new(false),
            cordoned: AtomicBool::new(false),
            lock: Mutex::new(None),
            checkpoints: Mutex::new(CheckpointFile::all()),
            promoting: Mutex::default(),
            log_count: AtomicIsize::new(0),
        }
    }

    pub(super) fn log_identity(&self, partition: &TopicPartition, topic_id: Uuid) -> LogIdentity {
        LogIdentity {
            topic_partition: partition.clone(),
            topic_id,
            dir_id: self.id,
        }
    }

    pub fn is_needed(&self) -> bool {
        self.is_needed
    }

    /// Returns whether the process can continue without this directory after `error`, which is only
    /// possible after disk errors.
    pub(super) fn can_go_offline_after(&self, error: &StorageError) -> bool {
        !self.is_needed && matches!(error, StorageError::Io { .. } | StorageError::Offline(_))
    }

    /// `directory.id`.
    pub fn id(&self) -> Uuid {
        self.id
    }

    pub fn path(&self) -> &Path {
        self.disk.root()
    }

    pub fn identity(&self) -> &ClusterIdentity {
        &self.identity
    }

    pub fn disk(&self) -> &Arc<Disk> {
        &self.disk
    }

    pub fn is_offline(&self) -> bool {
        self.disk.is_offline()
    }

    pub fn is_cordoned(&self) -> bool {
        self.cordoned.load(Ordering::Relaxed)
    }

    pub fn was_clean_shutdown(&self) -> bool {
        self.clean_shutdown.is_some()
    }

    /// Returns whether the previous process has crashed while the operating system kept running.
    pub fn has_process_crashed(&self) -> bool {
        !self.was_clean_shutdown() && self.last_run.is_some()
    }

    /// Broker epoch of the last clean shutdown, or −1.
    pub fn broker_epoch(&self) -> i64 {
        self.clean_shutdown.unwrap_or(UNKNOWN_BROKER_EPOCH)
    }

    /// Returns the broker epoch of the previous process, if the directory has all its writes: it
    /// has shut down cleanly, or the page cache has survived its crash.
    pub fn previous_broker_epoch(&self) -> Option<i64> {
        if self.was_clean_shutdown() {
            return Some(self.broker_epoch());
        }

        let run = self.last_run.as_ref()?;
        let has_all_writes = run.is_untouched() && !self.is_offline();
        has_all_writes.then(|| run.broker_epoch())
    }

    pub fn is_loaded(&self) -> bool {
        self.loaded.load(Ordering::Acquire)
    }

    pub(super) fn set_loaded(&self) {
        self.loaded.store(true, Ordering::Release);
    }

    pub(super) fn lock_file(&self) -> Option<Arc<File>> {
        let lock = self.lock.lock();
        lock.as_ref().map(|lock| Arc::clone(lock.file()))
    }

    /// Stops recording this run, and releases the lock.
    pub(super) fn unlock(&self) {
        self.disk.run_recorder.store(None);
        if let Some(lock) = self.lock.lock().take() {
            lock.release();
        }
    }
}

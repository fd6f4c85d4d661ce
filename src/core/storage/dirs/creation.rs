//! Creates logs. Creating a log does not wait for a sync, because topics can have thousands of
//! partitions and the metadata log records that they exist. After a power failure, a partition
//! directory may be missing or incomplete. It then never contained records and is created again
//! at the next start. The directory is synced by *deferred I/O*, a queue that a background thread
//! processes, or by the first flush of the log.
//!
//! Two inputs influence the choice of the log directory. The *wanted* directory is the one that the
//! cluster metadata assigns to the replica. The *preferred* directory is one that an operator has
//! requested with AlterReplicaLogDirs before the replica existed.

use std::fs::DirEntry;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use ottla_base::{TopicPartition, Uuid, ids, platform};

use super::{LogDir, LogDirs};
use crate::config::LogConfig;
use crate::disk::Durability;
use crate::error::{Result, StorageError};
use crate::log::Log;
use crate::log::load::{Checkpointed, LogIdentity, UnrecoveredLog};
use crate::partition_dir::PartitionDir;
use crate::partition_metadata;
use crate::reads::list;

/// Limits the memory for preferred directories. Beyond the limit, a replica is created in any
/// directory, and moved when the reassignment tool repeats its request.
const PREFERRED_DIRS_MAX: usize = 100_000;

/// Name of the segment with which a new log starts.
const FIRST_SEGMENT: &str = "00000000000000000000.log";

impl LogDirs {
    /// Applies `cordoned.log.dirs`: the listed directories receive no new logs. `*` means all
    /// directories.
    pub fn set_cordoned(&self, cordoned: &[String]) {
        let absolute =
            |path: &Path| std::path::absolute(path).unwrap_or_else(|_| path.to_path_buf());

        for dir in self.dirs() {
            let path = absolute(dir.path());
            let is_cordoned = cordoned
                .iter()
                .any(|name| name == "*" || absolute(Path::new(name)) == path);
            dir.cordoned.store(is_cordoned, Ordering::Relaxed);
        }
    }

    /// Selects the directory for a log that does not exist yet (KIP-113). As in Apache Kafka, the
    /// choice is lost when the process ends.
    pub fn set_preferred_dir(&self, partition: &TopicPartition, dir: Uuid) {
        let mut preferred = self.preferred_dirs.lock();
        if preferred.len() < PREFERRED_DIRS_MAX || preferred.contains_key(partition) {
            preferred.insert(partition.clone(), dir);
        }
    }

    /// Creates an empty log in the directory `wanted`. Without one, selects an online directory
    /// that is not cordoned: the preferred one, or the one with the fewest logs among those with
    /// enough free space. If the selected directory fails during the creation, selects another one.
    pub fn create_log(
        &self,
        partition: &TopicPartition,
        topic_id: Uuid,
        wanted: Option<Uuid>,
        config: Arc<LogConfig>,
        now_ms: i64,
    ) -> Result<Arc<Log>> {
        // During a move, the metadata assigns the target directory while the log is still in the
        // source directory, which may be the offline one.
        if self.has_unfinished_copy(partition)
            && let Some(dir) = self.dirs.iter().find(|dir| dir.is_offline())
        {
            return Err(StorageError::Offline(dir.path().to_path_buf()));
        }

        let preferred = self.preferred_dirs.lock().remove(partition);
        loop {
            let dir = self.choose_dir(wanted, preferred)?;
            match self.create_log_in(&dir, partition, topic_id, config.clone(), now_ms) {
                Ok(log) => return Ok(log),
                // The loop ends, because `choose_dir` skips this directory from now on.
                Err(_) if dir.is_offline() && is_unassigned(wanted) => continue,
                Err(error) => {
                    // If disk space, file descriptors or memory are exhausted, the caller may try
                    // again.
                    if error.is_transient() {
                        remove_unfinished(&dir, partition);
                    }
                    return Err(error);
                }
            }
        }
    }

    /// Creates the directory and the empty log, and leaves their sync to deferred I/O.
    fn create_log_in(
        &self,
        dir: &LogDir,
        partition: &TopicPartition,
        topic_id: Uuid,
        config: Arc<LogConfig>,
        now_ms: i64,
    ) -> Result<Arc<Log>> {
        if platform::IS_PORTABLE {
            self.check_case_collision(dir, partition)?;
        }

        self.remove_old_checkpoints(partition, dir)?;
        let path = dir.path().join(partition.to_string());
        dir.disk().create_dir(&path)?;
        partition_metadata::write(dir.disk(), &path, topic_id, Durability::Unsynced)?;

        let partition_dir = PartitionDir::new_unsynced(Arc::clone(dir.disk()), path);
        let identity = dir.log_identity(partition, topic_id);
        let log = self.open_log(
            partition_dir,
            identity,
            config,
            Checkpointed::NOTHING,
            now_ms,
        )?;

        self.register_log(&log);
        self.deferred_io.sync_dir_later(&log);
        Ok(log)
    }

    /// Fails if the file system ignores case, which is the default on macOS, and the new log would
    /// share the directory of another one.
    fn check_case_collision(&self, dir: &LogDir, partition: &TopicPartition) -> Result<()> {
        let name = partition.to_string();
        if !dir.path().join(&name).exists() {
            return Ok(());
        }

        let colliding_name = self
            .logs_in(dir)
            .iter()
            .map(|log| log.topic_partition().to_string())
            .find(|other| *other != name && other.eq_ignore_ascii_case(&name));
        match colliding_name {
            None => Ok(()),
            Some(other) => Err(StorageError::Directory(format!(
                "{name} would overwrite {other}, because {} ignores case. Use another topic name",
                dir.path().display()
            ))),
        }
    }

    /// Opens or creates the metadata log. It is always recovered completely and has no checkpoint
    /// entries.
    pub fn open_metadata_log(&self, config: Arc<LogConfig>, now_ms: i64) -> Result<Arc<Log>> {
        let first_dir_id = self.dirs.first().map(|dir| dir.id());
        let dir = self.choose_dir(first_dir_id, None)?;
        let identity = dir.log_identity(
            &TopicPartition::new(ids::METADATA_TOPIC, 0),
            ids::METADATA_TOPIC_ID,
        );

        let path = dir.path().join(identity.topic_partition.to_string());
        dir.disk().create_dir(&path)?;
        if partition_metadata::read(&path)?.is_none() {
            make_durable_dir(&dir, &path, identity.topic_id)?;
        } else {
            // The previous process may have crashed before this sync.
            dir.disk().sync_dir(dir.path())?;
        }

        let partition_dir = PartitionDir::new(Arc::clone(dir.disk()), path);
        self.open_log(
            partition_dir,
            identity,
            config,
            Checkpointed::NOTHING,
            now_ms,
        )
    }

    /// Opens and recovers the log in a partition directory. Does not register it.
    pub(super) fn open_log(
        &self,
        partition_dir: Arc<PartitionDir>,
        identity: LogIdentity,
        config: Arc<LogConfig>,
        checkpointed: Checkpointed,
        now_ms: i64,
    ) -> Result<Arc<Log>> {
        let unrecovered = UnrecoveredLog::open(partition_dir, identity, config, now_ms)?;
        unrecovered.recover(checkpointed, Arc::clone(&self.deferred_io), now_ms)
    }

    /// Selects the directory for a new log, as described at [`Self::create_log`].
    fn choose_dir(&self, wanted: Option<Uuid>, preferred: Option<Uuid>) -> Result<Arc<LogDir>> {
        if let Some(dir) = wanted.and_then(|id| self.dir(id)) {
            dir.disk().check()?;
            return Ok(Arc::clone(dir));
        }

        // If the metadata assigns a directory that this node does not know, that may be an offline
        // one whose id could not be read. The log may exist there, so do not create an empty one.
        let is_wanted_unknown = !is_unassigned(wanted);
        if is_wanted_unknown && let Some(dir) = self.dirs.iter().find(|dir| dir.is_offline()) {
            return Err(StorageError::Offline(dir.path().to_path_buf()));
        }

        self.dirs
            .iter()
            .filter(|dir| !dir.is_offline())
            .min_by_key(|dir| Rank::of(dir, preferred))
            .cloned()
            .ok_or_else(|| StorageError::Directory("no log directory is online".to_owned()))
    }
}

/// The directory with the lowest rank receives a new log. The fields are compared in this order,
/// and false is lower than true.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Rank {
    /// A cordoned directory is still used if there is no other: the controller may have assigned
    /// the partition before it knew that all directories are cordoned.
    is_cordoned: bool,
    is_other_than_preferred: bool,
    fullness: Fullness,
    log_count: isize,
}

impl Rank {
    fn of(dir: &LogDir, preferred: Option<Uuid>) -> Self {
        Self {
            is_cordoned: dir.is_cordoned(),
            is_other_than_preferred: Some(dir.id()) != preferred,
            fullness: Fullness::of(dir.path()),
            log_count: dir.log_count.load(Ordering::Relaxed),
        }
    }
}

/// How full a file system is, from the best to the worst. The steps are coarse on purpose, so that
/// most directories are equal in this respect and the number of logs decides.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Fullness {
    /// At least 10 % are free, or the space is unknown.
    Normal,
    /// At least 1 % is free.
    High,
    Critical,
}

impl Fullness {
    fn of(path: &Path) -> Self {
        let Ok(space) = platform::disk_space(path) else {
            return Self::Normal;
        };

        if space.usable_bytes >= space.total_bytes / 10 {
            Self::Normal
        } else if space.usable_bytes >= space.total_bytes / 100 {
            Self::High
        } else {
            Self::Critical
        }
    }
}

/// Removes the directory that a failed creation has left, because the next attempt may choose
/// another log directory. Needs no file descriptor, and never removes records.
fn remove_unfinished(dir: &LogDir, partition: &TopicPartition) {
    let path = dir.path().join(partition.to_string());

    // Errors are ignored, because the next start also removes unfinished directories that have no
    // topic id.
    for name in [
        partition_metadata::FILE_NAME,
        partition_metadata::TEMPORARY_NAME,
    ] {
        let _ = dir.disk().remove(&path.join(name));
    }
    let _ = std::fs::remove_dir(&path);
}

/// Returns whether the metadata does not assign the partition to a log directory.
fn is_unassigned(wanted: Option<Uuid>) -> bool {
    wanted.is_none_or(|id| id == ids::DIRECTORY_UNASSIGNED)
}

/// Creates a partition directory and syncs it immediately. Used for logs that are not created in
/// large numbers.
pub(super) fn make_durable_dir(dir: &LogDir, path: &Path, topic_id: Uuid) -> Result<()> {
    dir.disk().create_dir(path)?;
    partition_metadata::write(dir.disk(), path, topic_id, Durability::Synced)?;
    dir.disk().sync_dir(dir.path())
}

/// Returns whether a partition directory without a topic id is left over from an interrupted
/// creation. Such a directory never contained records.
pub(super) fn is_unfinished(path: &Path) -> Result<bool> {
    let is_from_creation = |entry: &DirEntry| match entry.file_name().to_str() {
        Some(partition_metadata::FILE_NAME | partition_metadata::TEMPORARY_NAME) => true,
        Some(FIRST_SEGMENT) => entry.metadata().is_ok_and(|file| file.len() == 0),
        _ => false,
    };
    Ok(list(path)?.iter().all(is_from_creation))
}

#[cfg(test)]
mod tests {
    use parking_lot::Mutex;

    use super::*;
    use crate::dirs::tests::{Node, TOPIC_ID, append, create, partition};
    use crate::disk::DiskOp;
    use crate::names::file_name;
    use crate::tests::{faults, files};

    /// Returns a node with one directory, and a function that takes the names of the files synced
    /// since its last call.
    fn recording_syncs() -> (Node, impl Fn() -> Vec<String>) {
        let synced = Arc::new(Mutex::new(Vec::new()));
        let names = Arc::clone(&synced);
        let record = faults(move |op, path| {
            match op {
                DiskOp::Sync | DiskOp::SyncDir => names.lock().push(file_name(path).to_owned()),
                DiskOp::SyncAll => names.lock().push("all".to_owned()),
                _ => {}
            }
            Ok(())
        });

        (Node::with_faults(1, record), move || {
            std::mem::take(&mut *synced.lock())
        })
    }

    #[test]
    fn new_logs_are_created_in_a_working_directory() {
        let broken = faults(|_, path| {
            if path.ends_with("dir0/t-0") {
                Err(nix::errno::Errno::EIO.into())
            } else {
                Ok(())
            }
        });
        let node = Node::with_faults(2, broken);
        let dirs = node.start();
        let [failing, other] = [0, 1].map(|n| dirs.dirs()[n].id());
        let create =
            |n, wanted| dirs.create_log(&partition(n), TOPIC_ID, Some(wanted), Arc::default(), 0);

        assert_eq!(
            create(0, ids::DIRECTORY_UNASSIGNED).unwrap().dir_id(),
            other
        );

        // With these assignments, the log may already exist in the failed directory.
        for wanted in [failing, ids::DIRECTORY_LOST] {
            assert!(matches!(create(1, wanted), Err(StorageError::Offline(_))));
        }
    }

    #[test]
    fn topics_that_differ_in_case_do_not_share_a_directory() {
        let node = Node::new(1);
        let dirs = node.start();
        append(&create(&dirs, 0), 1);

        let upper = TopicPartition::new("T", 0);
        let path = node.paths[0].join("T-0");
        let check = || dirs.check_case_collision(&dirs.dirs()[0], &upper);
        if !path.exists() {
            check().unwrap();
            // The link imitates a file system that ignores case.
            std::os::unix::fs::symlink("t-0", path).unwrap();
        }

        assert!(
            check()
                .unwrap_err()
                .to_string()
                .contains("T-0 would overwrite t-0")
        );
        if platform::IS_PORTABLE {
            assert!(
                dirs.create_log(&upper, Uuid::new_v4(), None, Arc::default(), 0)
                    .is_err()
            );
        }
    }

    #[test]
    fn a_deleted_directory_goes_offline_at_its_next_checkpoint() {
        let node = Node::new(1);
        let dirs = node.start();
        append(&create(&dirs, 0), 1);

        std::fs::remove_dir_all(&node.paths[0]).unwrap();
        assert!(
            dirs.checkpoint_high_watermarks(&dirs.dirs()[0], || false)
                .is_err()
        );
        assert!(dirs.dirs()[0].is_offline());
    }

    #[test]
    fn a_new_log_is_created_in_its_preferred_directory() {
        let node = Node::new(2);
        let dirs = node.start();
        let preferred = dirs.dirs()[1].id();

        for n in 0..3 {
            dirs.set_preferred_dir(&partition(n), preferred);
            assert_eq!(create(&dirs, n).dir_id(), preferred);
        }
        assert_ne!(create(&dirs, 3).dir_id(), preferred);
    }

    #[test]
    fn a_cordoned_directory_gets_no_new_log_unless_all_are() {
        let node = Node::new(2);
        let dirs = node.start();
        let [first, second] = [0, 1].map(|n| dirs.dirs()[n].id());
        let first_name = node.paths[0].display().to_string();

        dirs.set_cordoned(&[first_name]);
        let made: Vec<Uuid> = (0..4).map(|n| create(&dirs, n).dir_id()).collect();
        assert_eq!(made, [second; 4]);

        dirs.set_cordoned(&["*".to_owned()]);
        assert_eq!(create(&dirs, 4).dir_id(), first, "the one with fewer");

        dirs.set_cordoned(&[]);
        assert!(dirs.dirs().iter().all(|dir| !dir.is_cordoned()));
    }

    #[test]
    fn a_directory_is_synced_by_deferred_io_or_before_anything_in_it_is_durable() {
        let (node, synced) = recording_syncs();
        let dirs = node.start();
        synced();

        let log = create(&dirs, 0);
        assert!(synced().is_empty(), "a create waits for no sync");

        append(&log, 1);
        log.flush().unwrap();
        let names = synced();
        for name in ["partition.metadata", "t-0", "dir0"] {
            assert!(
                names.iter().any(|synced| synced == name),
                "{name} among {names:?}"
            );
        }

        dirs.deferred_io().run_syncs(dirs.dirs()[0].disk());
        assert!(synced().is_empty(), "the directory is already synced");

        create(&dirs, 1);
        dirs.deferred_io().run_syncs(dirs.dirs()[0].disk());
        assert_eq!(synced(), ["partition.metadata", "t-1", "dir0"]);

        (2..100).for_each(|n| drop(create(&dirs, n)));
        dirs.deferred_io().run_syncs(dirs.dirs()[0].disk());
        assert_eq!(synced(), ["all"]);
    }

    #[test]
    fn many_logs_are_deleted_with_one_sync() {
        let (node, synced) = recording_syncs();
        let dirs = node.start();
        let logs = Vec::from_iter((0..40).map(|n| create(&dirs, n)));
        synced();

        dirs.delete_logs(&logs, 0).unwrap();
        assert_eq!(synced(), ["dir0"]);
        assert_eq!(
            (dirs.logs().len(), files(&node.paths[0], "-delete").len()),
            (0, 40)
        );
    }

    #[test]
    fn many_logs_are_stopped_with_one_sync() {
        let (node, synced) = recording_syncs();
        let dirs = node.start();
        (0..40).for_each(|n| append(&create(&dirs, n), 1));
        synced();

        dirs.close_cleanly(5).unwrap();
        let names = synced();
        assert_eq!(names[0], "all");
        assert!(
            !names.iter().any(|name| name.starts_with("t-")),
            "{names:?}"
        );

        let dirs = node.start();
        assert!(dirs.dirs()[0].was_clean_shutdown());
        for log in dirs.logs() {
            assert_eq!((log.log_end_offset(), log.latest_epoch()), (1, Some(0)));
        }
    }

    #[test]
    fn a_create_that_a_crash_interrupted_leaves_nothing() {
        let node = Node::new(1);
        let [nothing, torn, with_records] =
            ["t-0", "t-1", "t-2"].map(|name| node.paths[0].join(name));
        for dir in [&nothing, &torn, &with_records] {
            std::fs::create_dir(dir).unwrap();
            std::fs::write(dir.join(FIRST_SEGMENT), "").unwrap();
        }
        std::fs::write(torn.join(partition_metadata::FILE_NAME), "").unwrap();
        std::fs::write(with_records.join(FIRST_SEGMENT), "records").unwrap();

        let dirs = node.start();
        assert!(dirs.logs().is_empty());
        assert!(!nothing.exists() && !torn.exists());
        assert_eq!(files(&node.paths[0], "-stray").len(), 1);
    }
}

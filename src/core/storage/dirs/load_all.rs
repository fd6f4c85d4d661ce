//! Loads all logs at startup, with several threads per directory
//! (`num.recovery.threads.per.data.dir`).
//!
//! Each partition directory is first compared with the cluster metadata ([`identify`]). A replica
//! of this node is then recovered from its checkpoint entries, and any other directory is renamed
//! as *stray*: it is no longer loaded, but its files are kept.

use std::collections::BTreeMap;
use std::fs::DirEntry;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use ottla_base::{TopicPartition, Uuid, ids};
use parking_lot::Mutex;

use super::{LogDir, LogDirs, clean_shutdown, creation, in_parallel, partition_dirs};
use crate::checkpoints::{self, Offsets};
use crate::config::LogConfig;
use crate::disk::Durability;
use crate::error::{Result, StorageError};
use crate::log::Log;
use crate::log::load::{Checkpointed, LogIdentity};
use crate::names::{PartitionDirName, suffixed_dir_name};
use crate::partition_dir::PartitionDir;
use crate::partition_metadata;
use crate::reads::list;

/// Parameters for loading logs.
pub struct LoadOptions<'a> {
    pub threads_per_dir: usize,
    pub now_ms: i64,
    pub config_of: &'a (dyn Fn(&TopicPartition) -> Arc<LogConfig> + Sync),
    /// Returns whether the cluster lacks a partition with this name and the topic id of its
    /// directory. This decides about the directories for which there is no `assignment`.
    pub is_stray: &'a (dyn Fn(&TopicPartition, Option<Uuid>) -> bool + Sync),
    /// Returns the assignment of a partition to this node, if there is one. Also receives the topic
    /// id in the directory.
    pub assignment: &'a (dyn Fn(&TopicPartition, Option<Uuid>) -> Option<Assignment> + Sync),
    /// Delay before deleted directories are removed.
    pub file_delete_delay_ms: i64,
}

/// A replica that the cluster metadata assigns to this node.
pub struct Assignment {
    pub topic_id: Uuid,
    /// Whether an empty log may replace a directory with another topic id, or without one. That is
    /// safe if the directory belongs to a deleted topic, or if another replica would be elected as
    /// leader.
    pub is_replaceable: bool,
    pub is_only_replica: bool,
}

/// Content of the checkpoint files of a log directory.
struct DirCheckpoints {
    clean_shutdown: bool,
    recovery_points: Offsets,
    log_starts: Offsets,
    high_watermarks: Offsets,
    cleaned_to: Offsets,
    segment_hashes: Offsets,
}

impl LogDirs {
    /// Removes the clean-shutdown files and loads the logs of all directories. A directory with a
    /// disk error goes offline. This is an error only if it is needed, or if no directory is left.
    pub fn load_all(&self, options: &LoadOptions<'_>) -> Result<()> {
        let failure = Mutex::new(None);
        let handle_failure = |dir: &LogDir, error: StorageError| {
            if !dir.can_go_offline_after(&error) {
                return Err(error);
            }
            dir.disk().go_offline(&error);
            *failure.lock() = Some(error);
            Ok(())
        };

        // All directories are prepared first. An interrupted move looks for its original log in the
        // other directories, and loading may rename that log.
        let mut prepared = Vec::new();
        for dir in self.dirs.iter().filter(|dir| !dir.is_offline()) {
            match self.prepare_partition_dirs(dir, options) {
                Ok(partitions) => prepared.push((dir, partitions)),
                Err(error) => handle_failure(dir, error)?,
            }
        }

        in_parallel(&prepared, self.dirs.len(), |(dir, partitions)| {
            self.load_dir(dir, partitions, options)
                .or_else(|error| handle_failure(dir, error))
        })?;
        self.discard_unfinished_copies(options.now_ms);

        match failure.into_inner() {
            Some(error) if self.dirs.iter().all(|dir| dir.is_offline()) => Err(error),
            _ => Ok(()),
        }
    }

    fn load_dir(
        &self,
        dir: &Arc<LogDir>,
        partitions: &[(TopicPartition, PathBuf)],
        options: &LoadOptions<'_>,
    ) -> Result<()> {
        let stored = DirCheckpoints::read(dir)?;
        if !stored.clean_shutdown && !partitions.is_empty() {
            tracing::info!(
                dir = %dir.path().display(),
                partitions = partitions.len(),
                "recovering logs after an unclean shutdown"
            );
        }

        // The logs may change from here on, so a crash must not look like a clean shutdown.
        clean_shutdown::remove(dir.disk())?;
        // Fill the cached list of the quarantine, which keeps the segment files that were taken
        // from logs.
        dir.disk().list_quarantine();
        in_parallel(partitions, options.threads_per_dir, |(partition, path)| {
            self.load_partition(dir, partition, path, stored.of(partition), options)
        })?;
        self.check_segment_counts(dir);

        dir.set_checkpoint_entries(checkpoints::RECOVERY_POINT, stored.recovery_points);
        dir.set_checkpoint_entries(checkpoints::LOG_START, stored.log_starts);
        dir.set_checkpoint_entries(checkpoints::HIGH_WATERMARK, stored.high_watermarks);
        dir.set_checkpoint_entries(checkpoints::CLEANER, stored.cleaned_to);
        dir.set_loaded();
        Ok(())
    }

    /// Finishes the deletions and moves that the previous process has left, and returns the
    /// partition directories to load.
    fn prepare_partition_dirs(
        &self,
        dir: &LogDir,
        options: &LoadOptions<'_>,
    ) -> Result<Vec<(TopicPartition, PathBuf)>> {
        let mut current = BTreeMap::new();
        for (path, name) in partition_dirs(dir)? {
            match name {
                // `open_metadata_log` opens the metadata log.
                PartitionDirName::Current(partition)
                    if &*partition.topic == ids::METADATA_TOPIC => {}
                PartitionDirName::Current(partition) => {
                    current.insert(partition, path);
                }
                PartitionDirName::Deleted(_) => {
                    let delay_ms = options.file_delete_delay_ms;
                    self.deferred_io
                        .unlink_later(dir.disk(), vec![path], options.now_ms, delay_ms);
                }
                PartitionDirName::Stray(_) => {
                    tracing::warn!(path = %path.display(), "ignored stray partition");
                }
                PartitionDirName::Future(partition) => {
                    if let Some(path) = self.finish_move(dir, &partition, path)? {
                        current.insert(partition, path);
                    }
                }
                PartitionDirName::Other => {}
            }
        }
        Ok(current.into_iter().collect())
    }

    /// Recovers and registers the log in the partition directory `path`, unless it is stray.
    fn load_partition(
        &self,
        dir: &LogDir,
        partition: &TopicPartition,
        path: &Path,
        checkpointed: Checkpointed,
        options: &LoadOptions<'_>,
    ) -> Result<()> {
        let topic_id = match identify(path, partition, checkpointed.recovery_point, options)? {
            Identified::Replica(topic_id) => topic_id,
            Identified::Damaged(topic_id) => {
                tracing::warn!(
                    path = %path.display(),
                    "restoring the topic id in a damaged partition.metadata"
                );
                partition_metadata::write(dir.disk(), path, topic_id, Durability::Synced)?;
                topic_id
            }
            Identified::Stray(topic_id) => return rename_stray(dir, partition, path, topic_id),
        };

        let identity = dir.log_identity(partition, topic_id);
        let log = self.open_and_register(dir, identity, path, checkpointed, options)?;

        // A checkpoint entry is above the log end if the process has crashed after a truncation, or
        // a power failure has removed records. It must be lowered before the log reuses these
        // offsets. After a crash, a recovery point at the log end must be lowered too. Otherwise,
        // recovery would trust the unsynced indexes of the active segment once it has rolled.
        let is_at_log_end = checkpointed.recovery_point == log.log_end_offset();
        let covers_unsynced_indexes = is_at_log_end
            && !checkpointed.clean_shutdown
            && checkpointed.recovery_point > log.recovery_checkpoint();
        if highest_entry(&checkpointed) > log.log_end_offset() || covers_unsynced_indexes {
            log.invalidate_checkpoints();
        }

        if !checkpointed.clean_shutdown {
            drop_unrepairable_damage(&log, checkpointed.high_watermark, options)?;
        }
        Ok(())
    }

    /// Recovers the log in `path`, and adds it to the list of logs. Fails if another log directory
    /// has the same partition.
    fn open_and_register(
        &self,
        dir: &LogDir,
        identity: LogIdentity,
        path: &Path,
        checkpointed: Checkpointed,
        options: &LoadOptions<'_>,
    ) -> Result<Arc<Log>> {
        // The previous process may have created the partition directory and crashed before its
        // sync. Such a directory is synced like a new one, so that a power failure cannot lose it.
        let needs_dir_sync = !checkpointed.clean_shutdown && checkpointed.recovery_point == 0;
        let disk = Arc::clone(dir.disk());
        let partition_dir = if needs_dir_sync {
            PartitionDir::new_unsynced(disk, path)
        } else {
            PartitionDir::new(disk, path)
        };

        let config = (options.config_of)(&identity.topic_partition);
        let log = self.open_log(
            partition_dir,
            identity,
            config,
            checkpointed,
            options.now_ms,
        )?;
        if let Some(other) = self.register_log(&log) {
            return Err(in_two_directories(
                log.topic_partition(),
                &other.path(),
                path,
            ));
        }

        if needs_dir_sync {
            self.deferred_io.sync_dir_later(&log);
        }
        Ok(log)
    }
}

/// Returns the highest of the checkpointed offsets that a truncation must lower.
fn highest_entry(checkpointed: &Checkpointed) -> i64 {
    checkpointed
        .recovery_point
        .max(checkpointed.high_watermark)
        .max(checkpointed.cleaned_to.unwrap_or(0))
}

/// Drops the ranges that a power failure has damaged, if `log` is the only replica of its
/// partition. A replicated log keeps them, and repairs them from another replica.
///
/// Fails only if the directory has gone offline. On a full disk, the intact records are still
/// served.
fn drop_unrepairable_damage(
    log: &Arc<Log>,
    high_watermark: i64,
    options: &LoadOptions<'_>,
) -> Result<()> {
    let partition = log.topic_partition();
    let assignment = (options.assignment)(partition, Some(log.topic_id()));
    let is_only_replica = assignment.is_some_and(|assignment| assignment.is_only_replica);
    if !is_only_replica {
        return Ok(());
    }

    if let Err(error) = log.drop_unsynced_damage(high_watermark, options.now_ms) {
        tracing::error!(
            %partition,
            %error,
            "failed to drop damaged records after an unclean shutdown"
        );
        log.disk().check()?;
    }
    Ok(())
}

/// Renames the directory of a stray partition, or removes it if it is left over from an interrupted
/// creation.
fn rename_stray(
    dir: &LogDir,
    partition: &TopicPartition,
    path: &Path,
    topic_id: Option<Uuid>,
) -> Result<()> {
    if topic_id.is_none() && creation::is_unfinished(path)? {
        return dir.disk().remove_dir_all(path);
    }

    if topic_id.is_some() {
        tracing::warn!(
            path = %path.display(),
            "renamed stray partition: it is not in the cluster metadata"
        );
    } else {
        tracing::warn!(path = %path.display(), "renamed stray partition: it has no topic id");
    }

    let stray_name = suffixed_dir_name(partition, Uuid::new_v4(), "stray");
    dir.disk().rename(path, &dir.path().join(stray_name))?;
    dir.disk().sync_dir(dir.path())
}

impl DirCheckpoints {
    fn read(dir: &LogDir) -> Result<Self> {
        let hashes_path = dir.path().join(checkpoints::SEGMENT_HASHES);
        Ok(Self {
            clean_shutdown: dir.was_clean_shutdown(),
            recovery_points: read_checkpoint(dir.path(), checkpoints::RECOVERY_POINT)?,
            log_starts: read_checkpoint(dir.path(), checkpoints::LOG_START)?,
            high_watermarks: read_checkpoint(dir.path(), checkpoints::HIGH_WATERMARK)?,
            cleaned_to: read_checkpoint(dir.path(), checkpoints::CLEANER)?,
            // The hashes only speed up the start, so any error is ignored.
            segment_hashes: checkpoints::read_offsets(&hashes_path).unwrap_or_default(),
        })
    }

    /// Returns the entries of one partition. A missing or negative offset counts as 0.
    fn of(&self, partition: &TopicPartition) -> Checkpointed {
        let offset = |offsets: &Offsets| offsets.get(partition).copied().unwrap_or(0).max(0);
        Checkpointed {
            clean_shutdown: self.clean_shutdown,
            recovery_point: offset(&self.recovery_points),
            log_start: offset(&self.log_starts),
            high_watermark: offset(&self.high_watermarks),
            cleaned_to: self.cleaned_to.get(partition).copied(),
            segments_hash: self.segment_hashes.get(partition).copied(),
        }
    }
}

/// A partition directory by its relation to the cluster metadata, with the topic id in its
/// `partition.metadata`.
pub(super) enum Identified {
    /// A partition that exists in the cluster with this id.
    Replica(Uuid),
    /// A replica whose `partition.metadata` is damaged, but still resembles the file for this id.
    /// The caller rewrites the file.
    Damaged(Uuid),
    /// The directory has no topic id, or one that does not belong to this partition.
    Stray(Option<Uuid>),
}

/// Compares a partition directory with the cluster metadata. Writes nothing.
pub(super) fn identify(
    path: &Path,
    partition: &TopicPartition,
    recovery_point: i64,
    options: &LoadOptions<'_>,
) -> Result<Identified> {
    let stored_id = match partition_metadata::read(path) {
        Ok(stored_id) => stored_id,
        Err(StorageError::Corrupt { .. }) => None,
        Err(error) => return Err(error),
    };

    let exists_in_cluster = stored_id.is_some() && !(options.is_stray)(partition, stored_id);
    let assignment = (options.assignment)(partition, stored_id);

    match (assignment, stored_id) {
        (Some(assignment), _) => identify_assigned(path, stored_id, &assignment, recovery_point),
        (None, Some(topic_id)) if exists_in_cluster => Ok(Identified::Replica(topic_id)),
        (None, _) => Ok(Identified::Stray(stored_id)),
    }
}

/// Identifies the directory of a partition that is assigned to this node. `stored_id` is the topic
/// id in its `partition.metadata`.
fn identify_assigned(
    path: &Path,
    stored_id: Option<Uuid>,
    assignment: &Assignment,
    recovery_point: i64,
) -> Result<Identified> {
    if stored_id == Some(assignment.topic_id) {
        return Ok(Identified::Replica(assignment.topic_id));
    }
    if partition_metadata::resembles(path, assignment.topic_id) {
        return Ok(Identified::Damaged(assignment.topic_id));
    }

    // The directory has another topic id or none. If it is treated as stray, an empty log takes its
    // place, so the start fails instead if that could lose durable records.
    //
    // `partition.metadata` is synced before any record. A log was therefore never synced if that
    // file has not reached the disk and the recovery point is 0.
    let was_never_synced = recovery_point <= 0 && partition_metadata::is_unwritten(path);
    let is_safe_to_replace = assignment.is_replaceable || was_never_synced || !has_records(path)?;
    if !is_safe_to_replace {
        return Err(lost_topic_id(path, assignment.topic_id));
    }
    Ok(Identified::Stray(stored_id))
}

/// Returns whether a partition directory has a segment that is not empty.
fn has_records(path: &Path) -> Result<bool> {
    let is_segment = |entry: &DirEntry| {
        entry
            .path()
            .extension()
            .is_some_and(|suffix| suffix == "log")
    };
    let has_data = |entry: DirEntry| entry.metadata().is_ok_and(|file| file.len() > 0);
    Ok(list(path)?.into_iter().filter(is_segment).any(has_data))
}

/// Returns the error for a partition directory that has records but not the id of its topic.
fn lost_topic_id(path: &Path, topic_id: Uuid) -> StorageError {
    let file = path.join(partition_metadata::FILE_NAME);
    let what = format!(
        "the topic id is lost, and this may be the only replica with all records. Start again \
         when another replica is the leader. Or, unless the directory is left from a deleted \
         topic of the same name, run: printf 'version: 0\\ntopic_id: {}' >'{}'",
        ids::uuid_to_string(topic_id),
        file.display()
    );
    StorageError::corrupt(&file, what)
}

/// Returns the error for a partition that has a directory in two log directories.
pub(super) fn in_two_directories(
    partition: &TopicPartition,
    first: &Path,
    second: &Path,
) -> StorageError {
    StorageError::Directory(format!(
        "{partition} exists in two log directories: {} and {}. If one of these disks was offline \
         or was restored, move its copy out of the log directory",
        first.display(),
        second.display()
    ))
}

/// Reads a checkpoint file. A damaged one is ignored, which is always safe: recovery reads more
/// segments, and records removed by DeleteRecords may reappear.
pub(super) fn read_checkpoint(dir: &Path, name: &str) -> Result<Offsets> {
    match checkpoints::read_offsets(&dir.join(name)) {
        Err(error @ StorageError::Corrupt { .. }) => {
            tracing::warn!(%error, "ignored invalid checkpoint file");
            Ok(Offsets::new())
        }
        other => other,
    }
}

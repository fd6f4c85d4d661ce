//! The quarantine: a directory that keeps segment files before the broker removes or replaces them
//! because of damage or divergence.
//!
//! A wrong diagnosis could destroy records on all replicas, so the old files stay available to the
//! operator, within limits of age and size (`docs/developing/repair.md`). Retention, compaction and
//! a follower's truncation of uncommitted records keep no copies. `Reason` lists the *operations*
//! that do.
//!
//! ```text
//! <log dir>/__quarantine-0.ottla-stray/orders-3/1-repair/00000000000000000000.log
//! ```
//! Apache Kafka does not start if a log directory has a subdirectory that is not named like a
//! partition. The quarantine therefore has the name of a stray partition, which Apache Kafka
//! neither serves nor deletes. Each operation adds one numbered directory, whose modification time
//! is the time of the operation.

use std::fs;
use std::path::{Path, PathBuf};

use ottla_base::{TopicPartition, ids};

use crate::disk::Disk;
use crate::disk::quarantined_file::{children, describe};
use crate::error::{Result, StorageError};
use crate::names::{QUARANTINE_DIR_NAME, file_name};

pub use crate::disk::quarantine_limits::QuarantineLimits;
pub use crate::disk::quarantined_file::QuarantinedFile;

/// Name of the quarantine in a log directory.
pub const DIR_NAME: &str = QUARANTINE_DIR_NAME;

/// The operation that has taken a file from its log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Reason {
    /// Damaged or missing batches were replaced by those of another replica.
    Repair,
    /// Startup has truncated a damaged segment, or has completed or discarded a replacement of
    /// segments that a crash had interrupted.
    Recovery,
    /// An earlier segment contains the same offsets.
    Overlap,
    /// A follower has removed records that the leader no longer has, for example because the leader
    /// compacted away a record and its tombstone while the follower was offline.
    Reconciliation,
    /// A truncation has removed records that may have been committed, or that follow a hole in the
    /// unsynced part of the log. Also used for a torn tail that starts with a complete batch.
    Truncation,
}

impl Reason {
    fn name(self) -> &'static str {
        match self {
            Self::Repair => "repair",
            Self::Recovery => "recovery",
            Self::Overlap => "overlap",
            Self::Reconciliation => "reconciliation",
            Self::Truncation => "truncation",
        }
    }
}

/// How a file gets into the quarantine.
#[derive(Clone, Copy)]
enum Transfer {
    /// A hard link, or a copy of the whole file if that fails.
    Link,
    /// A copy of the bytes from `position` on.
    Copy { position: u64 },
}

/// Adds files of one partition to the quarantine. The files are durable when a method returns. On a
/// full disk, it keeps no copy and succeeds, because the operation may be the one that frees space.
#[derive(Clone, Copy)]
pub(crate) struct Quarantine<'a> {
    pub disk: &'a Disk,
    pub partition: &'a TopicPartition,
}

impl Quarantine<'_> {
    /// Keeps files that the caller is about to remove or replace, and returns their paths in the
    /// quarantine. Hard links need no space and no time. Blocks.
    pub fn link(
        self,
        reason: Reason,
        files: impl IntoIterator<Item = PathBuf>,
    ) -> Result<Vec<PathBuf>> {
        self.add(reason, files, Transfer::Link)
    }

    /// Keeps the bytes from `position` on of a file that the caller is about to truncate. Blocks.
    pub fn copy(self, reason: Reason, file: PathBuf, position: u64) -> Result<()> {
        self.add(reason, [file], Transfer::Copy { position })?;
        Ok(())
    }

    fn transfer_file(self, from: &Path, to: &Path, transfer: Transfer) -> Result<()> {
        match transfer {
            // Some network file systems have no hard links.
            Transfer::Link => fs::hard_link(from, to).or_else(|_| self.copy_file(from, 0, to)),
            Transfer::Copy { position } => self.copy_file(from, position, to),
        }
    }

    /// Copies `from`, starting at `position`. Fails without writing if the disk lacks the space.
    fn copy_file(self, from: &Path, position: u64, to: &Path) -> Result<()> {
        let source = self.disk.open(from)?;
        let metadata = source.metadata().map_err(StorageError::io("read", from))?;
        let copy_bytes = metadata.len().saturating_sub(position);

        self.disk.check_free_space(copy_bytes)?;
        self.disk.write_copy(&source, position, to)
    }

    /// Transfers each file that is not empty. Returns the paths of the files that have reached the
    /// quarantine.
    fn add(
        self,
        reason: Reason,
        files: impl IntoIterator<Item = PathBuf>,
        transfer: Transfer,
    ) -> Result<Vec<PathBuf>> {
        let has_data = |path: &PathBuf| path.metadata().is_ok_and(|file| file.len() > 0);
        let files: Vec<PathBuf> = files.into_iter().filter(has_data).collect();
        // The cluster metadata log is exempt, because its repair keeps its own copies.
        if files.is_empty() || &*self.partition.topic == ids::METADATA_TOPIC {
            return Ok(Vec::new());
        }

        let dir = self.next_operation_dir(reason);
        let result = self.write_files(&dir, &files, transfer);
        // Some files may have been kept before a failure.
        let added = self.register_files(&dir);

        let partition = self.partition;
        match result {
            Ok(()) => {
                tracing::warn!(
                    %partition,
                    dir = %dir.display(),
                    files = files.len(),
                    "kept segment files in the quarantine"
                );
            }
            Err(error) if error.is_disk_full() => {
                tracing::warn!(
                    %partition,
                    ?files,
                    "disk is full; segment files are not kept in the quarantine"
                );
            }
            Err(error) => return Err(error),
        }
        Ok(added.into_iter().map(|file| file.path).collect())
    }

    /// Returns the path `<number>-<reason>`, with a number above those of the partition's earlier
    /// operations.
    fn next_operation_dir(self, reason: Reason) -> PathBuf {
        let partition_dir = self
            .disk
            .root()
            .join(DIR_NAME)
            .join(self.partition.to_string());
        let number_of = |dir: PathBuf| {
            let (number, _reason) = file_name(&dir).split_once('-')?;
            number.parse::<u64>().ok()
        };

        let last_number = children(&partition_dir).filter_map(number_of).max();
        let number = last_number.unwrap_or(0).saturating_add(1);
        partition_dir.join(format!("{number}-{}", reason.name()))
    }

    /// Creates the directory of an operation, puts the files into it, and syncs it.
    fn write_files(self, dir: &Path, files: &[PathBuf], transfer: Transfer) -> Result<()> {
        self.disk.create_dir(dir)?;
        for file in files {
            self.transfer_file(file, &dir.join(file_name(file)), transfer)?;
        }

        // The directories of the operation, the partition and the quarantine may all be new, so
        // sync them and the log directory.
        for ancestor in dir.ancestors().take(4) {
            self.disk.sync_dir(ancestor)?;
        }
        Ok(())
    }

    /// Adds the files in `dir` to the disk's list of quarantined files, and returns them.
    fn register_files(self, dir: &Path) -> Vec<QuarantinedFile> {
        let mut added: Vec<_> = children(dir).filter_map(describe).collect();
        added.sort_by(|a, b| a.path.cmp(&b.path));

        // Replace any entries for `dir` that the list already has, so that no file appears twice.
        self.disk.quarantined.rcu(|listed| {
            let others = listed.iter().filter(|file| file.path.parent() != Some(dir));
            others.chain(&added).cloned().collect::<Vec<_>>()
        });
        added
    }
}

//! Copies of the segment files that a repair, a recovery or a truncation has taken from a log (decision 41).
//!
//! ```text
//! <log dir>/__quarantine-0.ottla-stray/orders-3/1-repair/00000000000000000000.log
//! ```
//! Apache Kafka does not start if a log directory has a subdirectory that is not named like a partition. The quarantine therefore has
//! the name of a stray partition, which Apache Kafka neither serves nor deletes. Each operation adds one numbered directory, whose
//! modification time is the time of the operation.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::UNIX_EPOCH;

use ottla_base::{TopicPartition, ids};

use crate::disk::Disk;
use crate::error::{Result, StorageError};
use crate::names::{PartitionDirName, file_name};
use crate::reads::list;

/// Name of the quarantine in a log directory.
pub const DIR_NAME: &str = "__quarantine-0.ottla-stray";

/// The quarantine yields to the logs if less than this, and less than a twentieth of the file system, is free.
const FREE_BYTES_MIN: u64 = 4 << 30;

/// The operation that has taken a file from its log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Reason {
    Repair,
    Recovery,
    /// An earlier segment contains the same offsets.
    Overlap,
    Reconciliation,
    /// A follower has removed committed records.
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

/// Limits of the quarantine of one log directory.
#[derive(Clone, Copy, Debug)]
pub struct QuarantineLimits {
    pub retention_ms: i64,
    pub retention_bytes: u64,
}

/// A segment file in the quarantine.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct QuarantinedFile {
    pub partition: TopicPartition,
    pub path: PathBuf,
    /// `repair`, `recovery`, `overlap`, `reconciliation` or `truncation`.
    pub reason: String,
    pub size_bytes: u64,
    /// Wall-clock time at which the file was added.
    pub added_ms: i64,
}

/// Adds files of one partition to the quarantine. The files are durable when a method returns. On a full disk, it keeps no copy
/// and succeeds, because the operation may be the one that frees space.
#[derive(Clone, Copy)]
pub(crate) struct Quarantine<'a> {
    pub disk: &'a Disk,
    pub partition: &'a TopicPartition,
}

impl Quarantine<'_> {
    /// Keeps files that the caller is about to remove or replace. Hard links need no space and no time. Blocks.
    pub fn link(self, reason: Reason, files: impl IntoIterator<Item = PathBuf>) -> Result<()> {
        // Some network file systems have no hard links.
        self.add(reason, files, |from, to| {
            fs::hard_link(from, to).or_else(|_| self.copy_file(from, to))
        })
    }

    /// Keeps a file that the caller is about to truncate. Blocks.
    pub fn copy(self, reason: Reason, file: PathBuf) -> Result<()> {
        self.add(reason, [file], |from, to| self.copy_file(from, to))
    }

    fn copy_file(self, from: &Path, to: &Path) -> Result<()> {
        let source = self.disk.open(from)?;
        let size = source.metadata().map_err(StorageError::io("read", from))?.len();
        self.disk.check_free_space(size)?;
        self.disk.write_copy(&source, 0, to)
    }

    fn add(
        self,
        reason: Reason,
        files: impl IntoIterator<Item = PathBuf>,
        keep: impl Fn(&Path, &Path) -> Result<()>,
    ) -> Result<()> {
        let has_data = |path: &PathBuf| path.metadata().is_ok_and(|file| file.len() > 0);
        let files: Vec<PathBuf> = files.into_iter().filter(has_data).collect();
        // The repair of the metadata log keeps its own copies.
        if files.is_empty() || &*self.partition.topic == ids::METADATA_TOPIC {
            return Ok(());
        }
        let (disk, partition) = (self.disk, self.partition);
        let parent = disk.root().join(DIR_NAME).join(partition.to_string());
        let numbers = children(&parent).filter_map(|dir| file_name(&dir).split_once('-')?.0.parse().ok());
        let number = numbers.max().unwrap_or(0_u64).saturating_add(1);
        let dir = parent.join(format!("{number}-{}", reason.name()));
        let write = || {
            disk.create_dir(&dir)?;
            for file in &files {
                keep(file, &dir.join(file_name(file)))?;
            }
            dir.ancestors().take(4).try_for_each(|dir| disk.sync_dir(dir))
        };
        let written = write();
        disk.list_quarantine();
        match written {
            Ok(()) => {
                tracing::warn!(%partition, dir = %dir.display(), files = files.len(), "kept segment files in the quarantine");
            }
            Err(error) if error.is_disk_full() => {
                tracing::warn!(%partition, ?files, "disk is full; segment files are not kept in the quarantine");
            }
            Err(error) => return Err(error),
        }
        Ok(())
    }
}

impl Disk {
    /// Returns the files in the quarantine, the oldest first. Does not access the disk, so changes by other processes appear
    /// after the next [`Disk::limit_quarantine`].
    pub fn quarantined_files(&self) -> Arc<Vec<QuarantinedFile>> {
        self.quarantined.load_full()
    }

    /// Deletes the oldest files of the quarantine until it is within its limits, and the disk is not almost full. Blocks.
    pub fn limit_quarantine(&self, limits: QuarantineLimits, now_ms: i64) -> Result<()> {
        self.evict(|oldest, total_bytes| {
            let is_almost_full = |(free, size): (u64, u64)| free < FREE_BYTES_MIN.min(size / 20);
            now_ms.saturating_sub(oldest.added_ms) > limits.retention_ms
                || total_bytes > limits.retention_bytes
                || self.free_and_total_bytes().is_some_and(is_almost_full)
        })
    }

    /// Deletes the oldest file while `is_due` returns true for it and the size of all files. Blocks.
    pub(crate) fn evict(&self, is_due: impl Fn(&QuarantinedFile, u64) -> bool) -> Result<()> {
        let files = self.list_quarantine();
        let mut total_bytes = files.iter().map(|file| file.size_bytes).sum();
        let mut deleted = 0;
        for file in files.iter() {
            if !is_due(file, total_bytes) {
                break;
            }
            self.remove_quarantined(&file.path)?;
            tracing::info!(path = %file.path.display(), "deleted a file of the quarantine");
            (total_bytes, deleted) = (total_bytes - file.size_bytes, deleted + 1);
        }
        if deleted > 0 {
            self.list_quarantine();
        }
        Ok(())
    }

    fn remove_quarantined(&self, path: &Path) -> Result<()> {
        let dir = path.parent().unwrap_or(path);
        let added = dir.metadata().and_then(|dir| dir.modified());
        self.remove(path)?;
        // The removal must not extend the retention of the other files. Only empty directories can be removed.
        drop(added.and_then(|added| File::open(dir)?.set_modified(added)));
        drop(dir.ancestors().take(3).try_for_each(fs::remove_dir));
        Ok(())
    }

    /// Reads the directory, and publishes its files. Ignores those that Apache Kafka creates in a stray partition.
    pub(crate) fn list_quarantine(&self) -> Arc<Vec<QuarantinedFile>> {
        let operations = children(&self.root().join(DIR_NAME)).flat_map(|partition| children(&partition));
        let paths = operations.flat_map(|operation| children(&operation));
        let mut files: Vec<_> = paths.filter_map(describe).collect();
        files.sort_by(|a, b| (a.added_ms, &a.path).cmp(&(b.added_ms, &b.path)));
        let files = Arc::new(files);
        self.quarantined.store(Arc::clone(&files));
        files
    }
}

/// Returns the entries of a directory, or none if it cannot be listed.
fn children(dir: &Path) -> impl Iterator<Item = PathBuf> + use<> {
    let entries = list(dir).unwrap_or_default();
    let paths: Vec<PathBuf> = entries.iter().map(fs::DirEntry::path).collect();
    paths.into_iter()
}

fn describe(path: PathBuf) -> Option<QuarantinedFile> {
    let operation = path.parent()?;
    let PartitionDirName::Current(partition) = PartitionDirName::parse(file_name(operation.parent()?))?
    else {
        return None;
    };
    let added = operation.metadata().ok()?.modified().ok()?;
    Some(QuarantinedFile {
        partition,
        reason: file_name(operation).split_once('-')?.1.to_owned(),
        size_bytes: path.metadata().ok().filter(fs::Metadata::is_file)?.len(),
        added_ms: i64::try_from(added.duration_since(UNIX_EPOCH).ok()?.as_millis()).ok()?,
        path,
    })
}

//! Copies of the segment files that a repair, a recovery or a truncation has taken from a log
//! (decision 41).
//!
//! ```text
//! <log dir>/__quarantine-0.ottla-stray/orders-3/1-repair/00000000000000000000.log
//! ```
//! Apache Kafka does not start if a log directory has a subdirectory that is not named like a
//! partition. The quarantine therefore has the name of a stray partition, which Apache Kafka
//! neither serves nor deletes. Each operation adds one numbered directory, whose modification time
//! is the time of the operation.

use std::collections::{BTreeMap, BinaryHeap};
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

/// The quarantine yields to the logs if less than this, and less than a twentieth of the file
/// system, is free.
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
        // Some network file systems have no hard links.
        self.add(reason, files, |from, to| {
            fs::hard_link(from, to).or_else(|_| self.copy_file(from, 0, to))
        })
    }

    /// Keeps the bytes from `position` on of a file that the caller is about to truncate. Blocks.
    pub fn copy(self, reason: Reason, file: PathBuf, position: u64) -> Result<()> {
        self.add(reason, [file], |from, to| {
            self.copy_file(from, position, to)
        })
        .map(drop)
    }

    fn copy_file(self, from: &Path, position: u64, to: &Path) -> Result<()> {
        let source = self.disk.open(from)?;
        let size = source
            .metadata()
            .map_err(StorageError::io("read", from))?
            .len();
        self.disk.check_free_space(size.saturating_sub(position))?;
        self.disk.write_copy(&source, position, to)
    }

    fn add(
        self,
        reason: Reason,
        files: impl IntoIterator<Item = PathBuf>,
        keep: impl Fn(&Path, &Path) -> Result<()>,
    ) -> Result<Vec<PathBuf>> {
        let has_data = |path: &PathBuf| path.metadata().is_ok_and(|file| file.len() > 0);
        let files: Vec<PathBuf> = files.into_iter().filter(has_data).collect();
        // The repair of the metadata log keeps its own copies.
        if files.is_empty() || &*self.partition.topic == ids::METADATA_TOPIC {
            return Ok(Vec::new());
        }
        let (disk, partition) = (self.disk, self.partition);
        let parent = disk.root().join(DIR_NAME).join(partition.to_string());
        let numbers =
            children(&parent).filter_map(|dir| file_name(&dir).split_once('-')?.0.parse().ok());
        let number = numbers.max().unwrap_or(0_u64).saturating_add(1);
        let dir = parent.join(format!("{number}-{}", reason.name()));
        let write = || {
            disk.create_dir(&dir)?;
            for file in &files {
                keep(file, &dir.join(file_name(file)))?;
            }
            dir.ancestors()
                .take(4)
                .try_for_each(|dir| disk.sync_dir(dir))
        };
        let written = write();
        let mut added: Vec<_> = children(&dir).filter_map(describe).collect();
        added.sort_by(|a, b| a.path.cmp(&b.path));
        disk.quarantined.rcu(|listed| {
            let others = listed
                .iter()
                .filter(|file| file.path.parent() != Some(&dir));
            others.chain(&added).cloned().collect::<Vec<_>>()
        });
        match written {
            Ok(()) => {
                tracing::warn!(%partition, dir = %dir.display(), files = files.len(), "kept segment files in the quarantine");
            }
            Err(error) if error.is_disk_full() => {
                tracing::warn!(%partition, ?files, "disk is full; segment files are not kept in the quarantine");
            }
            Err(error) => return Err(error),
        }
        Ok(added.into_iter().map(|file| file.path).collect())
    }
}

impl Disk {
    /// Returns the files in the quarantine, the oldest first. Does not access the disk, so changes
    /// by other processes appear after the next [`Disk::limit_quarantine`].
    pub fn quarantined_files(&self) -> Arc<Vec<QuarantinedFile>> {
        self.quarantined.load_full()
    }

    /// Deletes files of the quarantine until it is within its limits, and the disk is not almost
    /// full. Blocks.
    pub fn limit_quarantine(&self, limits: QuarantineLimits, now_ms: i64) -> Result<()> {
        let files = self.list_quarantine();
        let expired = files
            .iter()
            .filter(|file| now_ms.saturating_sub(file.added_ms) > limits.retention_ms);
        self.delete_quarantined(expired.map(|file| file.path.as_path()))?;
        self.evict(|total_bytes| {
            let is_almost_full = |(free, size): (u64, u64)| free < FREE_BYTES_MIN.min(size / 20);
            total_bytes > limits.retention_bytes
                || self.free_and_total_bytes().is_some_and(is_almost_full)
        })
    }

    /// Deletes files while `is_due` returns true for the size of all files. It takes the oldest
    /// file of the partition that uses the most space, so that one large operation does not
    /// displace the files of the others. Blocks.
    pub(crate) fn evict(&self, is_due: impl Fn(u64) -> bool) -> Result<()> {
        let files = self.quarantined_files();
        let mut partitions: BTreeMap<_, (u64, Vec<_>)> = BTreeMap::new();
        for file in files.iter().rev() {
            let (bytes, newest_first) = partitions.entry(&file.partition).or_default();
            *bytes += file.size_bytes;
            newest_first.push((file.size_bytes, file.path.as_path()));
        }
        let mut largest: BinaryHeap<_> = partitions.into_values().collect();
        let mut total_bytes = files.iter().map(|file| file.size_bytes).sum();
        self.delete_quarantined(std::iter::from_fn(|| {
            let (bytes, mut newest_first) = largest.pop().filter(|_| is_due(total_bytes))?;
            let (size_bytes, path) = newest_first.pop()?;
            total_bytes -= size_bytes;
            if !newest_first.is_empty() {
                largest.push((bytes - size_bytes, newest_first));
            }
            Some(path)
        }))
    }

    /// Deletes files of the quarantine. Takes each path after the previous file is deleted. Blocks.
    pub(crate) fn delete_quarantined<'a>(
        &self,
        paths: impl Iterator<Item = &'a Path>,
    ) -> Result<()> {
        let mut is_changed = false;
        for path in paths {
            self.remove_quarantined(path)?;
            tracing::info!(path = %path.display(), "deleted a file of the quarantine");
            is_changed = true;
        }
        if is_changed {
            self.list_quarantine();
        }
        Ok(())
    }

    fn remove_quarantined(&self, path: &Path) -> Result<()> {
        let dir = path.parent().unwrap_or(path);
        let added = dir.metadata().and_then(|dir| dir.modified());
        self.remove(path)?;
        // The removal must not extend the retention of the other files. Only empty directories can
        // be removed.
        drop(added.and_then(|added| File::open(dir)?.set_modified(added)));
        drop(dir.ancestors().take(3).try_for_each(fs::remove_dir));
        Ok(())
    }

    /// Reads the directory, and publishes its files. Ignores those that Apache Kafka creates in a
    /// stray partition.
    pub(crate) fn list_quarantine(&self) -> Arc<Vec<QuarantinedFile>> {
        let operations =
            children(&self.root().join(DIR_NAME)).flat_map(|partition| children(&partition));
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
    let PartitionDirName::Current(partition) =
        PartitionDirName::parse(file_name(operation.parent()?))?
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

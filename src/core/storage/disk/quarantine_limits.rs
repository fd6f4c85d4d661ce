//! Lists the [quarantine](crate::quarantine) of a disk, and deletes its files when they exceed a
//! limit or the logs need their space.

use std::collections::{BTreeMap, BinaryHeap};
use std::fs::{self, File};
use std::path::Path;
use std::sync::Arc;

use super::Disk;
use super::quarantined_file::{QuarantinedFile, children, describe};
use crate::error::Result;
use crate::names::QUARANTINE_DIR_NAME;

/// The quarantine yields to the logs if less than this, and less than a twentieth of the file
/// system, is free.
const FREE_BYTES_MIN: u64 = 4 << 30;

/// Limits of the quarantine of one log directory.
#[derive(Clone, Copy, Debug)]
pub struct QuarantineLimits {
    pub retention_ms: i64,
    pub retention_bytes: u64,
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
        let operations = children(&self.root().join(QUARANTINE_DIR_NAME))
            .flat_map(|partition| children(&partition));
        let paths = operations.flat_map(|operation| children(&operation));
        let mut files: Vec<_> = paths.filter_map(describe).collect();
        files.sort_by(|a, b| (a.added_ms, &a.path).cmp(&(b.added_ms, &b.path)));
        let files = Arc::new(files);
        self.quarantined.store(Arc::clone(&files));
        files
    }
}

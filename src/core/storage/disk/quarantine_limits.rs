//! Lists the [quarantine](crate::quarantine) of a disk, and deletes its files when they exceed a
//! limit or the logs need their space.
//!
//! The *quarantine* keeps the segment files that an *operation*, such as a repair, a recovery or a
//! truncation, has taken from a log. It has a directory for each partition, and in it one for each
//! operation:
//!
//! ```text
//! __quarantine-0.ottla-stray/orders-3/1-repair/00000000000000000000.log
//! ```

use std::collections::{BTreeMap, BinaryHeap};
use std::fs::{self, File};
use std::path::Path;
use std::sync::Arc;

use super::Disk;
use super::quarantined_file::{QuarantinedFile, children, describe};
use crate::error::Result;
use crate::names::QUARANTINE_DIR_NAME;

/// Files of the quarantine are deleted if the free space is below this limit, and also below a
/// twentieth of the file system. Without the second condition, a small disk would always count as
/// almost full.
const FREE_BYTES_MIN: u64 = 4 << 30;

/// Limits of the quarantine of one log directory.
#[derive(Clone, Copy, Debug)]
pub struct QuarantineLimits {
    pub retention_ms: i64,
    pub retention_bytes: u64,
}

/// The order in which files are evicted: always the oldest file of the partition that uses the
/// most space, so that one large operation does not displace the files of the others.
struct EvictionQueue<'a> {
    partitions: BinaryHeap<PartitionFiles<'a>>,
    /// Size of the files that are still in the queue.
    total_bytes: u64,
}

/// The quarantined files of one partition. Partitions are ordered by their size first.
#[derive(Default, PartialEq, Eq, PartialOrd, Ord)]
struct PartitionFiles<'a> {
    total_bytes: u64,
    /// The size and the path of each file.
    newest_first: Vec<(u64, &'a Path)>,
}

impl<'a> EvictionQueue<'a> {
    fn new(oldest_first: &'a [QuarantinedFile]) -> Self {
        let mut partitions: BTreeMap<_, PartitionFiles<'a>> = BTreeMap::new();
        for file in oldest_first.iter().rev() {
            let partition = partitions.entry(&file.partition).or_default();
            partition.total_bytes += file.size_bytes;
            partition
                .newest_first
                .push((file.size_bytes, file.path.as_path()));
        }

        Self {
            partitions: partitions.into_values().collect(),
            total_bytes: oldest_first.iter().map(|file| file.size_bytes).sum(),
        }
    }

    fn is_empty(&self) -> bool {
        self.partitions.is_empty()
    }

    /// Removes the next file to evict from the queue, and returns its path.
    fn pop(&mut self) -> Option<&'a Path> {
        let mut largest = self.partitions.pop()?;
        let (size_bytes, path) = largest.newest_first.pop()?;
        largest.total_bytes -= size_bytes;
        self.total_bytes -= size_bytes;

        if !largest.newest_first.is_empty() {
            self.partitions.push(largest);
        }
        Some(path)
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

        self.evict_while(|total_bytes| {
            total_bytes > limits.retention_bytes || self.is_almost_full()
        })
    }

    /// Returns whether the logs need the space of the quarantine. Blocks.
    fn is_almost_full(&self) -> bool {
        self.free_and_total_bytes()
            .is_some_and(|(free_bytes, total_bytes)| {
                free_bytes < FREE_BYTES_MIN.min(total_bytes / 20)
            })
    }

    /// Deletes files in the order of [`EvictionQueue`]. Before each deletion, it calls
    /// `needs_space` with the size of the remaining files, and stops if that returns false. The
    /// callback may access the disk. Blocks.
    pub(crate) fn evict_while(&self, needs_space: impl Fn(u64) -> bool) -> Result<()> {
        let files = self.quarantined_files();
        let mut queue = EvictionQueue::new(&files);

        // The iterator is lazy, so `needs_space` sees the space that the previous deletion has
        // freed.
        let paths = std::iter::from_fn(|| {
            if queue.is_empty() || !needs_space(queue.total_bytes) {
                return None;
            }
            queue.pop()
        });
        self.delete_quarantined(paths)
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

    /// Removes a file, and the directories that it leaves empty.
    fn remove_quarantined(&self, path: &Path) -> Result<()> {
        let dir = path.parent().unwrap_or(path);
        let added = dir.metadata().and_then(|dir| dir.modified());
        self.remove(path)?;

        // The modification time of the directory is the time at which its files were added. Restore
        // it, so that the removal does not extend the retention of the other files.
        drop(added.and_then(|added| File::open(dir)?.set_modified(added)));

        // These are the directories of the operation, of the partition and of the quarantine. The
        // removal fails at the first one that is not empty.
        drop(dir.ancestors().take(3).try_for_each(fs::remove_dir));
        Ok(())
    }

    /// Reads the directory, and updates the cached list. Apache Kafka takes the quarantine for a
    /// stray partition and may create files directly in it. Those are ignored.
    pub(crate) fn list_quarantine(&self) -> Arc<Vec<QuarantinedFile>> {
        let mut files: Vec<_> = children(&self.root().join(QUARANTINE_DIR_NAME))
            .flat_map(|partition| children(&partition))
            .flat_map(|operation| children(&operation))
            .filter_map(describe)
            .collect();
        files.sort_by(|a, b| (a.added_ms, &a.path).cmp(&(b.added_ms, &b.path)));

        let files = Arc::new(files);
        self.quarantined.store(Arc::clone(&files));
        files
    }
}

//! Error report for full disks: the file system that is full, and the topics with old segments that
//! can be deleted.
//!
//! A node needs a few kilobytes to start: it writes `quorum-state` and the metadata log before it
//! serves.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use ottla_base::platform::disk_space;
use ottla_storage::names::{FileKind, PartitionDirName};

/// File systems with less free space are reported as full, because large batches may not fit even
/// if small files do.
const FULL_BELOW_BYTES: u64 = 1 << 20;
const TOPICS_SHOWN: usize = 5;

/// Describes the log directories on full file systems. Empty if all file systems have free space.
pub fn report(log_dirs: &[PathBuf]) -> String {
    let mut report = String::new();
    for dir in log_dirs {
        let Ok(space) = disk_space(dir) else { continue };
        if space.usable_bytes < FULL_BELOW_BYTES || !space.has_free_inodes {
            let free = if space.has_free_inodes {
                format!("{} bytes free", space.usable_bytes)
            } else {
                "no inodes free".to_owned()
            };
            report.push_str(&describe(dir, &mount_of(dir), &free));
        }
    }
    report
}

fn describe(dir: &Path, mount: &str, free: &str) -> String {
    let mut text = format!(
        "\n{}: the file system {mount} is full ({free}). To start the node again, enlarge the \
         file system or delete files.",
        dir.display()
    );
    let topics = old_segments(dir);
    if topics.is_empty() {
        text.push_str(
            " No topic has old segments in this directory. Directories whose names end with \
             -stray or -delete can be deleted. So can the directory of a partition that has other \
             in-sync replicas or is expendable, except __cluster_metadata-0.",
        );
        return text;
    }
    text.push_str(
        "\nOld segments by topic (delete the lowest offsets first, each .log with its .index and \
         .timeindex; their records are lost):",
    );
    for (topic, usage) in topics.iter().take(TOPICS_SHOWN) {
        let mib = usage.bytes.div_ceil(1 << 20);
        let _ = write!(
            text,
            "\n  {topic}: {mib} MiB, starting with {}",
            usage.first.display()
        );
    }
    text.push_str(
        "\nNever delete anything in __cluster_metadata-0, nor the newest segment of a partition. \
         If other replicas have the deleted records, the broker stays out of the ISR until it has \
         the space to fetch them. To delete them on all replicas, run `ottla topic trim` or \
         reduce the retention.",
    );
    text
}

/// Inactive segments of a topic.
#[derive(Debug, Default, PartialEq, Eq)]
struct Usage {
    bytes: u64,
    /// Oldest segment of the partition with the most inactive segments.
    first: PathBuf,
    largest_partition_bytes: u64,
}

/// Inactive segments by topic, largest first. Internal topics are excluded, because the cluster
/// needs their records.
fn old_segments(dir: &Path) -> Vec<(String, Usage)> {
    let mut topics: BTreeMap<String, Usage> = BTreeMap::new();
    for entry in fs::read_dir(dir).into_iter().flatten().flatten() {
        let name = entry.file_name();
        let Some(PartitionDirName::Current(partition)) =
            name.to_str().and_then(PartitionDirName::parse)
        else {
            continue;
        };
        let mut segments = segments(&entry.path());
        // The last segment is the active one.
        segments.pop();
        let Some((_, _, first)) = segments.first() else {
            continue;
        };
        if partition.topic.starts_with("__") {
            continue;
        }
        let bytes: u64 = segments.iter().map(|(_, bytes, _)| bytes).sum();
        let usage = topics.entry(partition.topic.to_string()).or_default();
        usage.bytes += bytes;
        if bytes >= usage.largest_partition_bytes {
            usage.largest_partition_bytes = bytes;
            usage.first.clone_from(first);
        }
    }
    let mut topics: Vec<_> = topics.into_iter().collect();
    topics.sort_by_key(|(_, usage)| std::cmp::Reverse(usage.bytes));
    topics
}

/// Returns base offset, size on disk and path of each segment, oldest first.
fn segments(partition: &Path) -> Vec<(i64, u64, PathBuf)> {
    let files = fs::read_dir(partition).into_iter().flatten().flatten();
    let mut segments: Vec<_> = files
        .filter_map(|file| match FileKind::parse(file.file_name().to_str()?)? {
            (FileKind::Log, offset) => {
                Some((offset, file.metadata().ok()?.blocks() * 512, file.path()))
            }
            _ => None,
        })
        .collect();
    segments.sort();
    segments
}

/// Returns device and mount point of a directory's file system, as shown by `df`.
fn mount_of(dir: &Path) -> String {
    let dir = dir.canonicalize().unwrap_or_else(|_| dir.to_path_buf());
    let mounts = fs::read_to_string("/proc/self/mounts").unwrap_or_default();
    let mounts = mounts.lines().filter_map(|line| {
        let mut fields = line.split(' ');
        Some((fields.next()?, fields.next()?))
    });
    let around = mounts.filter(|(_, point)| dir.starts_with(point));
    // If several file systems are mounted on the same directory, the last one is visible.
    let innermost = around.max_by_key(|(_, point)| point.len());
    innermost.map_or_else(String::new, |(device, point)| {
        format!("{device} on {point}")
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn old_segments_are_named_and_nothing_that_the_cluster_needs() {
        let dir = tempfile::tempdir().unwrap();
        for (partition, offset, len) in [
            ("small-0", 0, 5000),
            ("small-0", 9, 5000),
            ("orders-0", 0, 9000),
            ("orders-1", 7, 90_000),
            ("orders-1", 8, 90_000),
            ("orders-1", 9, 90_000),
            ("quiet-0", 0, 900_000),
            ("__consumer_offsets-0", 0, 900_000),
            ("__consumer_offsets-0", 1, 900_000),
            ("__cluster_metadata-0", 0, 900_000),
            ("__cluster_metadata-0", 1, 900_000),
        ] {
            let path = dir.path().join(partition);
            fs::create_dir_all(&path).unwrap();
            fs::write(path.join(FileKind::Log.file_name(offset)), vec![1; len]).unwrap();
        }
        let text = describe(dir.path(), "/dev/sdb1 on /data", "0 bytes free");
        let lines: Vec<&str> = text.lines().filter(|line| line.starts_with("  ")).collect();
        assert_eq!(lines.len(), 2, "{text}");
        let first = dir.path().join("orders-1").join("00000000000000000007.log");
        let first = first.display();
        assert_eq!(lines[0], format!("  orders: 1 MiB, starting with {first}"));
        assert!(lines[1].starts_with("  small: 1 MiB, "), "{text}");
        assert!(
            text.contains("/dev/sdb1 on /data is full (0 bytes free)"),
            "{text}"
        );
    }

    #[test]
    fn a_directory_with_free_space_is_not_reported() {
        assert_eq!(report(&[std::env::temp_dir()]), "");
    }
}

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
const FULL_BELOW_BYTES: u64 = MIB;
const MIB: u64 = 1 << 20;
/// Unit of the block count that `stat` returns.
const STAT_BLOCK_BYTES: u64 = 512;
const TOPICS_SHOWN: usize = 5;

/// Describes the log directories on full file systems. Empty if all file systems have free space.
pub fn report(log_dirs: &[PathBuf]) -> String {
    let mut report = String::new();
    for dir in log_dirs {
        if let Some(free) = shortage(dir) {
            report.push_str(&describe(dir, &mount_of(dir), &free));
        }
    }
    report
}

/// Describes the space that is left for `dir`, if its file system is full.
fn shortage(dir: &Path) -> Option<String> {
    let space = disk_space(dir).ok()?;
    if !space.has_free_inodes {
        Some("no inodes free".to_owned())
    } else if space.usable_bytes < FULL_BELOW_BYTES {
        Some(format!("{} bytes free", space.usable_bytes))
    } else {
        None
    }
}

/// Tells the operator which files in the log directory `dir` can be deleted.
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
        let mib = usage.bytes.div_ceil(MIB);
        let _ = write!(
            text,
            "\n  {topic}: {mib} MiB, starting with {}",
            usage.oldest_segment.display()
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
    /// Oldest segment of the partition whose inactive segments take the most space.
    oldest_segment: PathBuf,
    /// Size of the inactive segments of that partition.
    largest_partition_bytes: u64,
}

impl Usage {
    /// Adds the inactive segments of a partition, oldest first.
    fn add_partition(&mut self, segments: &[SegmentFile]) {
        let bytes: u64 = segments.iter().map(|segment| segment.disk_bytes).sum();
        self.bytes += bytes;

        if bytes >= self.largest_partition_bytes
            && let Some(oldest) = segments.first()
        {
            self.largest_partition_bytes = bytes;
            self.oldest_segment.clone_from(&oldest.path);
        }
    }
}

/// The `.log` file of a segment. Ordered by base offset.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct SegmentFile {
    base_offset: i64,
    disk_bytes: u64,
    path: PathBuf,
}

/// Inactive segments by topic, largest first. Internal topics are excluded, because the cluster
/// needs their records.
fn old_segments(dir: &Path) -> Vec<(String, Usage)> {
    let mut topics: BTreeMap<String, Usage> = BTreeMap::new();
    for entry in fs::read_dir(dir).into_iter().flatten().flatten() {
        let Some(topic) = user_topic_of(&entry) else {
            continue;
        };

        let mut segments = segments(&entry.path());
        // The last segment is the active one.
        segments.pop();
        if !segments.is_empty() {
            topics.entry(topic).or_default().add_partition(&segments);
        }
    }

    let mut topics: Vec<_> = topics.into_iter().collect();
    topics.sort_by_key(|(_, usage)| std::cmp::Reverse(usage.bytes));
    topics
}

/// Returns the topic if `entry` is the current directory of a partition, and the topic is not
/// internal.
fn user_topic_of(entry: &fs::DirEntry) -> Option<String> {
    let name = entry.file_name();
    match PartitionDirName::parse(name.to_str()?)? {
        PartitionDirName::Current(partition) if !partition.topic.starts_with("__") => {
            Some(partition.topic.to_string())
        }
        _ => None,
    }
}

/// Returns the segments of a partition, oldest first.
fn segments(partition_dir: &Path) -> Vec<SegmentFile> {
    let mut segments = Vec::new();
    for file in fs::read_dir(partition_dir).into_iter().flatten().flatten() {
        if let Some((FileKind::Log, base_offset)) =
            file.file_name().to_str().and_then(FileKind::parse)
            && let Ok(metadata) = file.metadata()
        {
            segments.push(SegmentFile {
                base_offset,
                disk_bytes: metadata.blocks() * STAT_BLOCK_BYTES,
                path: file.path(),
            });
        }
    }

    segments.sort();
    segments
}

/// Returns device and mount point of a directory's file system, as shown by `df`. The result is
/// empty if the mount table is unavailable.
fn mount_of(dir: &Path) -> String {
    let dir = dir.canonicalize().unwrap_or_else(|_| dir.to_path_buf());
    let mount_table = fs::read_to_string("/proc/self/mounts").unwrap_or_default();
    let mounts = mount_table.lines().filter_map(|line| {
        let mut fields = line.split(' ');
        let device = fields.next()?;
        let mount_point = fields.next()?;
        Some((device, mount_point))
    });

    // The longest mount point that contains the directory is its file system. If several are
    // mounted on the same directory, the last one is visible, and `max_by_key` returns the last of
    // equals.
    let innermost = mounts
        .filter(|(_, mount_point)| dir.starts_with(mount_point))
        .max_by_key(|(_, mount_point)| mount_point.len());
    match innermost {
        Some((device, mount_point)) => format!("{device} on {mount_point}"),
        None => String::new(),
    }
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

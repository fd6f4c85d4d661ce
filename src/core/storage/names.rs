//! File names of segments and directory names of partitions.
//!
//! The rules follow Kafka. A log directory with an unknown subdirectory is a fatal error, because
//! Apache Kafka would also refuse to start with it.

use std::path::Path;

use ottla_base::{TopicPartition, Uuid};

/// Suffix of deleted files that are not removed yet.
pub const DELETED_SUFFIX: &str = ".deleted";
/// Suffix of unfinished output of the log cleaner.
pub const CLEANED_SUFFIX: &str = ".cleaned";
/// Suffix of finished output that has not replaced the old segments yet.
pub const SWAP_SUFFIX: &str = ".swap";

/// Name of the quarantine: the subdirectory of a log directory that keeps segment files which a
/// repair, a recovery or a truncation has removed. It is named like a stray partition, because
/// Apache Kafka tolerates those and does not delete them.
pub(crate) const QUARANTINE_DIR_NAME: &str = "__quarantine-0.ottla-stray";

/// Maximum length of a file name.
const NAME_BYTES_MAX: usize = 255;

/// Type of a segment file.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum FileKind {
    Log,
    OffsetIndex,
    TimeIndex,
    TxnIndex,
    Snapshot,
}

impl FileKind {
    pub const ALL: [Self; 5] = [
        Self::Log,
        Self::OffsetIndex,
        Self::TimeIndex,
        Self::TxnIndex,
        Self::Snapshot,
    ];

    /// The files of a segment without its producer snapshot, in the order in which they are
    /// renamed.
    pub const SEGMENT: [Self; 4] = [
        Self::Log,
        Self::OffsetIndex,
        Self::TimeIndex,
        Self::TxnIndex,
    ];

    pub const fn suffix(self) -> &'static str {
        match self {
            Self::Log => ".log",
            Self::OffsetIndex => ".index",
            Self::TimeIndex => ".timeindex",
            Self::TxnIndex => ".txnindex",
            Self::Snapshot => ".snapshot",
        }
    }

    /// Returns the name of the file for `offset`, such as `00000000000000000042.log`.
    pub fn file_name(self, offset: i64) -> String {
        format!("{offset:020}{}", self.suffix())
    }

    /// Parses the name of a segment file.
    pub fn parse(name: &str) -> Option<(Self, i64)> {
        Self::ALL.iter().find_map(|kind| {
            let digits = name.strip_suffix(kind.suffix())?;
            // `str::parse` alone would accept a sign.
            if digits.is_empty() || !digits.bytes().all(|byte| byte.is_ascii_digit()) {
                return None;
            }
            Some((*kind, digits.parse().ok()?))
        })
    }
}

/// Type of a directory in a log directory, by its name.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PartitionDirName {
    Current(TopicPartition),
    /// A copy that will replace the partition in another log directory.
    Future(TopicPartition),
    /// A deleted partition whose files are not removed yet.
    Deleted(TopicPartition),
    /// A stray partition, which was not in the cluster metadata when the log directory was loaded.
    /// Its files are retained, but not served.
    Stray(TopicPartition),
    /// A permitted directory that is not a partition: Kafka's cache of remote indexes,
    /// `lost+found`, or the quarantine.
    Other,
}

impl PartitionDirName {
    /// Returns `None` for an invalid name, which is a fatal error.
    pub fn parse(name: &str) -> Option<Self> {
        if is_foreign_but_allowed(name) {
            return Some(Self::Other);
        }

        if let Some(stem) = name.strip_suffix("-delete") {
            return parse_with_unique_id(stem).map(Self::Deleted);
        }
        if let Some(stem) = name.strip_suffix("-future") {
            return parse_with_unique_id(stem).map(Self::Future);
        }
        if let Some(stem) = name.strip_suffix("-stray") {
            return parse_with_unique_id(stem).map(Self::Stray);
        }

        parse_topic_partition(name).map(Self::Current)
    }
}

/// Returns `topic-3.<32 hex digits>-<suffix>`. The topic name is truncated if the result would be
/// too long for a file name.
pub fn suffixed_dir_name(partition: &TopicPartition, unique: Uuid, suffix: &str) -> String {
    let tail = format!("-{}.{}-{suffix}", partition.partition, unique.simple());
    let topic_bytes_max = NAME_BYTES_MAX.saturating_sub(tail.len());
    let topic = partition
        .topic
        .get(..topic_bytes_max)
        .unwrap_or(&partition.topic);
    format!("{topic}{tail}")
}

/// Last component of the path, or an empty string if it is not UTF-8.
pub fn file_name(path: &Path) -> &str {
    path.file_name()
        .and_then(|name| name.to_str())
        .unwrap_or("")
}

/// Parses `topic-3.<unique id>`.
fn parse_with_unique_id(name: &str) -> Option<TopicPartition> {
    let (partition, unique_id) = name.rsplit_once('.')?;
    if unique_id.is_empty() || !unique_id.bytes().all(|byte| byte.is_ascii_alphanumeric()) {
        return None;
    }
    parse_topic_partition(partition)
}

/// Parses `topic-3`. The topic name may itself contain hyphens.
fn parse_topic_partition(name: &str) -> Option<TopicPartition> {
    let (topic, partition) = name.rsplit_once('-')?;
    if topic.is_empty() || !partition.bytes().all(|byte| byte.is_ascii_digit()) {
        return None;
    }
    Some(TopicPartition::new(topic, partition.parse().ok()?))
}

/// Directories that Kafka, Ottla or the file system create next to partitions.
fn is_foreign_but_allowed(name: &str) -> bool {
    matches!(
        name,
        "remote-log-index-cache" | "lost+found" | QUARANTINE_DIR_NAME
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn segment_files_go_both_ways() {
        for kind in FileKind::ALL {
            assert_eq!(FileKind::parse(&kind.file_name(42)), Some((kind, 42)));
        }
        assert_eq!(FileKind::Log.file_name(42), "00000000000000000042.log");

        for foreign in [
            ".log",
            "x.log",
            "00.log.deleted",
            "-1.log",
            "leader-epoch-checkpoint",
        ] {
            assert_eq!(FileKind::parse(foreign), None, "{foreign}");
        }
    }

    #[test]
    fn directory_types_are_distinguished_by_suffix() {
        let tp = TopicPartition::new("a-b.c", 7);
        let parse = PartitionDirName::parse;
        assert_eq!(
            parse("a-b.c-7"),
            Some(PartitionDirName::Current(tp.clone()))
        );

        let name = |suffix| suffixed_dir_name(&tp, Uuid::from_u128(5), suffix);
        assert_eq!(
            parse(&name("delete")),
            Some(PartitionDirName::Deleted(tp.clone()))
        );
        assert_eq!(
            parse(&name("future")),
            Some(PartitionDirName::Future(tp.clone()))
        );
        assert_eq!(parse(&name("stray")), Some(PartitionDirName::Stray(tp)));

        for fatal in [
            "kraft-combined-logs",
            "topic",
            "-1",
            "topic-",
            "topic-x",
            "topic-1-delete",
        ] {
            assert_eq!(parse(fatal), None, "{fatal}");
        }
    }

    #[test]
    fn long_topics_are_cut_to_fit() {
        let tp = TopicPartition::new("t".repeat(249), 12);
        let name = suffixed_dir_name(&tp, Uuid::from_u128(1), "delete");
        assert_eq!(name.len(), 255);
        assert!(matches!(
            PartitionDirName::parse(&name),
            Some(PartitionDirName::Deleted(_))
        ));
    }
}

//! Kafka's checkpoint files: version, number of entries, and one line per entry. They are replaced
//! atomically.
//!
//! ```text
//! 0
//! 2
//! topic-a 0 42
//! topic-b 3 7
//! ```
//! Each log directory has one such file per purpose. `leader-epoch-checkpoint` of a partition has
//! the same format with two fields per line.

#![deny(clippy::indexing_slicing)]

use std::collections::BTreeMap;
use std::fmt::{self, Display, Write as _};
use std::path::Path;
use std::sync::Arc;

use ottla_base::TopicPartition;

use crate::disk::Disk;
use crate::error::{Result, StorageError};
use crate::reads::read_text;

/// Recovery points: offsets up to which the logs are synced.
pub const RECOVERY_POINT: &str = "recovery-point-offset-checkpoint";
/// High watermarks.
pub const HIGH_WATERMARK: &str = "replication-offset-checkpoint";
/// Log start offsets that startup cannot derive from the base offset of the first segment: those
/// that are greater, and those of tiered topics, whose oldest records may be in remote storage.
pub const LOG_START: &str = "log-start-offset-checkpoint";
/// For each log, the first offset that is not compacted yet.
pub const CLEANER: &str = "cleaner-offset-checkpoint";
/// For each log, a hash of the names and sizes of its segments at the last clean shutdown, in place
/// of an offset. If it still matches, startup skips the search for overlapping segments. Apache
/// Kafka ignores this file.
pub const SEGMENT_HASHES: &str = "segment-hash-checkpoint";
/// For each compacted log, the number of its segments at the last clean shutdown, in place of an
/// offset. One more entry has the broker epoch of that shutdown. Apache Kafka ignores this file.
pub const SEGMENT_COUNTS: &str = "segment-count-checkpoint";

const VERSION: &str = "0";

/// The entries of a checkpoint file of a log directory.
pub type Offsets = BTreeMap<TopicPartition, i64>;

/// Reads offsets. A missing or empty file has no entries.
pub fn read_offsets(path: &Path) -> Result<Offsets> {
    let text = read_text(path)?.unwrap_or_default();

    let mut shared_topic = Arc::<str>::default();
    let entries = parse_lines(path, &text, |[topic, partition, offset]| {
        // Successive entries of a topic share its name.
        if *shared_topic != *topic {
            shared_topic = topic.into();
        }
        let partition = TopicPartition::new(shared_topic.clone(), partition.parse().ok()?);
        Some((partition, offset.parse().ok()?))
    })?;

    Ok(entries.into_iter().collect())
}

/// Replaces the file atomically.
pub fn write_offsets(disk: &Disk, path: &Path, offsets: &Offsets) -> Result<()> {
    let lines = offsets.iter().map(|(partition, offset)| {
        fmt::from_fn(move |f| write!(f, "{} {} {offset}", partition.topic, partition.partition))
    });
    disk.replace(path, render(lines).as_bytes())
}

/// Returns the content of a checkpoint file with these entries.
pub(crate) fn render(lines: impl ExactSizeIterator<Item = impl Display>) -> String {
    let mut text = format!("{VERSION}\n{}\n", lines.len());
    for line in lines {
        // Writing to a string cannot fail.
        let _ = writeln!(text, "{line}");
    }
    text
}

/// Parses the `text` of a file, whose entries have `N` fields each. A file with fewer or more
/// entries than its header states is rejected as damaged.
pub(crate) fn parse_lines<const N: usize, T>(
    path: &Path,
    text: &str,
    mut parse: impl FnMut([&str; N]) -> Option<T>,
) -> Result<Vec<T>> {
    let damaged = |what: &str| StorageError::corrupt(path, what);
    let mut lines = text.lines();

    // A missing or empty file has no entries.
    let Some(version) = lines.next() else {
        return Ok(Vec::new());
    };
    if version.trim() != VERSION {
        return Err(damaged("its version is not 0"));
    }
    let count: usize = lines
        .next()
        .and_then(|line| line.trim().parse().ok())
        .ok_or_else(|| damaged("it has no count of entries"))?;

    let mut entries = Vec::new();
    for line in lines {
        let fields: Vec<&str> = line.split_whitespace().collect();
        let fields: [&str; N] = fields
            .try_into()
            .map_err(|_| damaged("a line has the wrong number of fields"))?;
        let entry = parse(fields).ok_or_else(|| damaged("a line does not end in two numbers"))?;
        entries.push(entry);
    }

    if entries.len() != count {
        return Err(damaged("it does not hold as many entries as it announces"));
    }
    Ok(entries)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn offsets_go_both_ways_in_kafkas_text() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join(RECOVERY_POINT);
        assert!(read_offsets(&path).unwrap().is_empty());

        let offsets = Offsets::from([
            (TopicPartition::new("b", 3), 7),
            (TopicPartition::new("a", 0), 42),
        ]);
        write_offsets(&Disk::new(dir.path()), &path, &offsets).unwrap();

        assert_eq!(
            std::fs::read_to_string(&path).unwrap(),
            "0\n2\na 0 42\nb 3 7\n"
        );
        assert_eq!(read_offsets(&path).unwrap(), offsets);
    }

    #[test]
    fn damaged_files_are_errors() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("x");
        for text in [
            "1\n0\n",
            "0\n",
            "0\nx\n",
            "0\n2\na 0 1\n",
            "0\n1\na 0\n",
            "0\n1\na b 1\n",
        ] {
            std::fs::write(&path, text).unwrap();
            assert!(read_offsets(&path).is_err(), "{text:?}");
        }

        std::fs::write(&path, "").unwrap();
        assert!(read_offsets(&path).unwrap().is_empty());
    }
}

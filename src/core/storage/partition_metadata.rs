//! `partition.metadata`: topic id of a partition directory.
//!
//! If this file is missing or its topic id differs from the metadata log, Apache Kafka treats the
//! directory as stray and creates an empty log. The file is therefore written before the first
//! batch and synced before a batch is acknowledged as durable.

use std::path::Path;

use ottla_base::Uuid;
use ottla_base::ids::{uuid_from_string, uuid_to_string};

use crate::disk::{Disk, Durability};
use crate::error::{Result, StorageError};
use crate::reads::{read_if_exists, read_text};

pub const FILE_NAME: &str = "partition.metadata";
/// Temporary name during a write.
pub const TEMPORARY_NAME: &str = "partition.metadata.tmp";

/// Length of a topic id in Base64.
const TOPIC_ID_CHARS: usize = 22;

/// Reads the id, or returns `None` if the file does not exist.
pub fn read(dir: &Path) -> Result<Option<Uuid>> {
    let path = dir.join(FILE_NAME);
    let Some(text) = read_text(&path)? else {
        return Ok(None);
    };
    let field = |name: &str| {
        text.lines()
            .find_map(|line| line.strip_prefix(name)?.strip_prefix(':').map(str::trim))
    };

    if field("version") != Some("0") {
        return Err(StorageError::corrupt(&path, "its version is not 0"));
    }
    match field("topic_id").and_then(uuid_from_string) {
        Some(topic_id) => Ok(Some(topic_id)),
        None => Err(StorageError::corrupt(&path, "it names no topic id")),
    }
}

/// Returns whether a damaged file still has at least half of the characters of `topic_id` at their
/// positions. The random id of another topic practically never matches that many. Startup uses this
/// to tell a damaged file from that of an earlier topic with the same name.
pub(crate) fn resembles(dir: &Path, topic_id: Uuid) -> bool {
    let actual = std::fs::read(dir.join(FILE_NAME)).unwrap_or_default();
    let expected = text_of(topic_id);

    // Compare only the id, which is at the end of the text. `A` (zero in Base64) does not count,
    // because reserved ids consist mostly of it and would resemble each other.
    let matching_chars = expected
        .bytes()
        .zip(actual)
        .skip(expected.len() - TOPIC_ID_CHARS)
        .filter(|(expected, actual)| expected == actual && *expected != b'A')
        .count();
    matching_chars >= TOPIC_ID_CHARS / 2
}

/// Returns whether the file is missing, empty or zeroed, as a power failure before its first sync
/// can leave it.
pub(crate) fn is_unwritten(dir: &Path) -> bool {
    match read_if_exists(&dir.join(FILE_NAME)) {
        Ok(Some(bytes)) => bytes.iter().all(|byte| *byte == 0),
        Ok(None) => true,
        Err(_) => false,
    }
}

/// Replaces the file atomically.
pub(crate) fn write(disk: &Disk, dir: &Path, topic_id: Uuid, durability: Durability) -> Result<()> {
    disk.replace_with(
        &dir.join(FILE_NAME),
        text_of(topic_id).as_bytes(),
        durability,
    )
}

/// Returns the content of the file.
pub fn text_of(topic_id: Uuid) -> String {
    format!("version: 0\ntopic_id: {}", uuid_to_string(topic_id))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_text_is_kafkas() {
        let dir = tempfile::tempdir().unwrap();
        let id = uuid_from_string("pfQHabDoSveVs1T3RkUQXg").unwrap();
        assert_eq!(read(dir.path()).unwrap(), None);

        write(&Disk::new(dir.path()), dir.path(), id, Durability::Synced).unwrap();
        let text = std::fs::read_to_string(dir.path().join(FILE_NAME)).unwrap();
        assert_eq!(text, "version: 0\ntopic_id: pfQHabDoSveVs1T3RkUQXg");
        assert_eq!(read(dir.path()).unwrap(), Some(id));
    }

    #[test]
    fn a_file_without_an_id_is_damaged() {
        let dir = tempfile::tempdir().unwrap();
        std::fs::write(dir.path().join(FILE_NAME), "version: 0\n").unwrap();
        assert!(read(dir.path()).is_err());
    }
}

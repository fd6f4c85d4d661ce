//! Small files of Ottla next to Apache Kafka's, which ignores them. They contain their bytes twice,
//! so that a torn or damaged file is detected.

use std::fs::{self, File, OpenOptions};
use std::io::{self, Write};
use std::path::Path;

use ottla_storage::StorageError;
use ottla_storage::disk::Disk;

/// Returns the contents; `None` if the file is missing, unreadable or damaged.
pub(crate) fn read(path: &Path) -> Option<Vec<u8>> {
    let bytes = fs::read(path).ok()?;
    let (first, second) = bytes.split_at(bytes.len() / 2);

    // The halves of an empty or zeroed file are equal, too.
    let is_intact = first == second && first.iter().any(|byte| *byte != 0);
    is_intact.then(|| first.to_vec())
}

/// Replaces the file atomically and syncs it.
pub(crate) fn replace(disk: &Disk, path: &Path, bytes: &[u8]) -> Result<(), StorageError> {
    disk.replace(path, &bytes.repeat(2))
}

/// Overwrites the file in place, and returns it without a sync. `bytes` must always have the same
/// length.
pub(crate) fn overwrite(path: &Path, bytes: &[u8]) -> io::Result<File> {
    let mut file = OpenOptions::new()
        .write(true)
        .create(true)
        .truncate(false)
        .open(path)?;
    file.write_all(&bytes.repeat(2))?;
    Ok(file)
}

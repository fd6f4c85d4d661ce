//! Files next to the metadata log that each contain one position in it.
//!
//! A position is an end offset and the leader epoch of the last record before it. Each file
//! contains its text twice, so that damage or a torn write is detected (`doubled_file`). Apache
//! Kafka ignores these files.

use std::fs::File;
use std::io;
use std::path::Path;

use ottla_metadata::raft::LogPosition;
use ottla_storage::StorageError;
use ottla_storage::disk::Disk;

use crate::doubled_file;

/// End of the committed records that change the metadata (decision 14). It may be outdated, or
/// ahead of the log after a power failure.
pub(super) const COMMITTED: &str = "committed-offset";
/// End of the synced records, which the node may have acknowledged. It is written after each sync
/// of the log, so it distinguishes a damaged last batch from a torn write
/// (`docs/developing/repair.md`).
pub(super) const SYNCED: &str = "synced-offset";
/// End of the log before damaged records were removed. The file exists until the controller has
/// fetched them again.
pub(super) const LOST: &str = "lost-offset";
/// Optional second line of [`LOST`], which marks an *early end*: the last records of the log were
/// missing, but no bytes were damaged. A backup of a running node looks like this.
const ENDS_EARLY: &str = "ends-early\n";

/// Returns the position in the file `name`; `None` if the file is missing or damaged.
pub(super) fn read(dir: &Path, name: &str) -> Option<LogPosition> {
    let bytes = doubled_file::read(&dir.join(name))?;
    let text = String::from_utf8(bytes).ok()?;
    let (end_offset, epoch) = text.lines().next()?.split_once(' ')?;
    Some(LogPosition {
        epoch: epoch.parse().ok()?,
        end_offset: end_offset.parse().ok()?,
    })
}

/// Writes the position without a sync.
pub(super) fn overwrite(dir: &Path, name: &str, position: LogPosition) -> io::Result<File> {
    doubled_file::overwrite(&dir.join(name), line(position).as_bytes())
}

/// Writes the position atomically and syncs it.
pub(super) fn replace(
    disk: &Disk,
    dir: &Path,
    name: &str,
    position: LogPosition,
) -> Result<(), StorageError> {
    doubled_file::replace(disk, &dir.join(name), line(position).as_bytes())
}

/// Returns whether the file [`LOST`] exists and has the line [`ENDS_EARLY`].
pub(super) fn has_early_end(dir: &Path) -> bool {
    doubled_file::read(&dir.join(LOST)).is_some_and(|bytes| bytes.ends_with(ENDS_EARLY.as_bytes()))
}

/// Atomically writes `lost_end` and the line [`ENDS_EARLY`] to the file [`LOST`], and syncs it.
pub(super) fn replace_with_early_end(
    disk: &Disk,
    dir: &Path,
    lost_end: LogPosition,
) -> Result<(), StorageError> {
    let text = format!("{}{ENDS_EARLY}", line(lost_end));
    doubled_file::replace(disk, &dir.join(LOST), text.as_bytes())
}

/// Formats a position with a fixed width, so that it can be overwritten in place.
fn line(LogPosition { epoch, end_offset }: LogPosition) -> String {
    format!("{end_offset:020} {epoch:010}\n")
}

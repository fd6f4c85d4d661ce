//! Files that an interrupted deletion or [replacement](super::segment_swap) has left in the
//! directory of a log.

#![deny(clippy::indexing_slicing)]

use std::path::Path;

use super::listing::{file_names, segment_files};
use crate::batch_iter::BatchIter;
use crate::error::{Result, StorageError};
use crate::names::{CLEANED_SUFFIX, DELETED_SUFFIX, FileKind, SWAP_SUFFIX};
use crate::partition_dir::PartitionDir;
use crate::quarantine::{Quarantine, Reason};

/// Suffix of the temporary file that an interrupted index replacement leaves, for all index types.
const UNFINISHED_INDEX_SUFFIX: &str = "index.tmp";

/// Suffix of a snapshot of the metadata log that was being written or fetched.
const UNFINISHED_SNAPSHOT_SUFFIX: &str = ".checkpoint.part";

/// Completes interrupted deletions and replacements, and returns the names of the remaining files.
pub(super) fn finish_interrupted_changes(
    partition_dir: &PartitionDir,
    quarantine: Quarantine<'_>,
) -> Result<Vec<String>> {
    let dir = partition_dir.path();
    let names = file_names(&dir)?;
    let is_remnant = |name: &&String| {
        [
            DELETED_SUFFIX,
            CLEANED_SUFFIX,
            SWAP_SUFFIX,
            UNFINISHED_INDEX_SUFFIX,
            UNFINISHED_SNAPSHOT_SUFFIX,
        ]
        .iter()
        .any(|s| name.ends_with(s))
    };
    // Usually there is nothing to complete. Return early then, because a start with ten thousand
    // logs must not sync ten thousand directories.
    if !names.iter().any(|name| is_remnant(&name)) {
        return Ok(names);
    }
    // After a crash of the process, the names that decide what is removed may not be durable yet.
    partition_dir.disk.sync_dir(&dir)?;
    remove_unfinished(partition_dir, &names)?;
    remove_outdated_swap(partition_dir, quarantine)?;
    let replacements: Vec<(String, i64)> = file_names(&dir)?
        .into_iter()
        .filter_map(|name| base_of(&name, SWAP_SUFFIX).map(|base| (name, base)))
        .collect();
    for (name, base) in &replacements {
        if name.contains(FileKind::Log.suffix()) {
            remove_replaced(partition_dir, quarantine, *base, &dir.join(name))?;
        }
    }
    for (name, _) in &replacements {
        if let Some(plain) = name.strip_suffix(SWAP_SUFFIX) {
            partition_dir
                .disk
                .rename(&dir.join(name), &dir.join(plain))?;
        }
    }
    partition_dir.disk.sync_dir(&dir)?;
    file_names(&dir)
}

fn base_of(name: &str, suffix: &str) -> Option<i64> {
    FileKind::parse(name.strip_suffix(suffix)?).map(|(_, base)| base)
}

fn remove_unfinished(partition_dir: &PartitionDir, names: &[String]) -> Result<()> {
    // `.cleaned` files mean that a compaction was interrupted before all its files were renamed to
    // `.swap`. Its `.swap` files, which have the same or a later base offset, are therefore
    // incomplete and must be removed as well.
    let first_unfinished = names
        .iter()
        .filter_map(|name| base_of(name, CLEANED_SUFFIX))
        .min();
    let is_incomplete = |name: &&String| {
        base_of(name, SWAP_SUFFIX)
            .is_some_and(|base| first_unfinished.is_some_and(|min| base >= min))
    };
    // Remove them first: after another crash, a `.swap` file without a `.cleaned` one would count
    // as complete.
    for name in names.iter().filter(is_incomplete) {
        partition_dir
            .disk
            .remove(&partition_dir.path().join(name))?;
        partition_dir.disk.sync_dir(&partition_dir.path())?;
    }
    for name in names {
        let is_unfinished = name.ends_with(UNFINISHED_INDEX_SUFFIX)
            || name.ends_with(UNFINISHED_SNAPSHOT_SUFFIX)
            || base_of(name, CLEANED_SUFFIX).is_some();
        let is_deleted = name.ends_with(DELETED_SUFFIX);
        // If a deletion was interrupted after the `.log` file, the indexes must not remain, or that
        // file would count as lost.
        if let Some((FileKind::Log, base)) =
            name.strip_suffix(DELETED_SUFFIX).and_then(FileKind::parse)
            && !partition_dir.file(FileKind::Log, base).exists()
            && !names.contains(&(FileKind::OffsetIndex.file_name(base) + DELETED_SUFFIX))
        {
            partition_dir
                .disk
                .remove(&partition_dir.file(FileKind::OffsetIndex, base))?;
        }
        if is_unfinished || is_deleted {
            partition_dir
                .disk
                .remove(&partition_dir.path().join(name))?;
        }
    }
    Ok(())
}

/// Removes the `.swap` files of a segment if its `.log` file has later batches. A copy of the
/// directory may have brought them back after a later compaction. If they are from a crash instead,
/// no old segment is removed yet, and the replacement is repeated.
fn remove_outdated_swap(partition_dir: &PartitionDir, quarantine: Quarantine<'_>) -> Result<()> {
    let (names, swaps) = (
        file_names(&partition_dir.path())?,
        partition_dir.with_suffix(SWAP_SUFFIX),
    );
    let files = names
        .iter()
        .filter_map(|name| FileKind::parse(name.strip_suffix(SWAP_SUFFIX)?));
    let logs: Vec<_> = files.filter(|(kind, _)| *kind == FileKind::Log).collect();
    // The segments of a repair replace the old ones together.
    let [(_, base)] = logs[..] else {
        return Ok(());
    };
    let (current, swap) = (
        partition_dir.file(FileKind::Log, base),
        swaps.file(FileKind::Log, base),
    );
    if current.exists() && next_offset(&current, base)? > next_offset(&swap, base)? {
        quarantine.link(Reason::Recovery, [swap])?;
        for kind in FileKind::ALL.into_iter().rev() {
            partition_dir.disk.remove(&swaps.file(kind, base))?;
            partition_dir.disk.sync_dir(&partition_dir.path())?;
        }
    }
    Ok(())
}

/// Removes the segment files that a complete `.swap` file replaces.
fn remove_replaced(
    partition_dir: &PartitionDir,
    quarantine: Quarantine<'_>,
    base: i64,
    swap: &Path,
) -> Result<()> {
    let offsets = base..next_offset(swap, base)?;
    let mut replaced = segment_files(&file_names(&partition_dir.path())?);
    replaced.retain(|(kind, other)| offsets.contains(other) && *kind != FileKind::Snapshot);
    let path = |(kind, other): &(FileKind, i64)| partition_dir.file(*kind, *other);
    let logs = replaced.iter().filter(|(kind, _)| *kind == FileKind::Log);
    quarantine.link(Reason::Recovery, logs.map(path))?;
    replaced
        .iter()
        .try_for_each(|file| partition_dir.disk.remove(&path(file)))
}

/// Returns the offset after the last batch of a file. It is above `base` even if the file is empty.
fn next_offset(path: &Path, base: i64) -> Result<i64> {
    let file = std::fs::File::open(path).map_err(StorageError::io("open", path))?;
    let size = file
        .metadata()
        .map_err(StorageError::io("read", path))?
        .len();
    let mut walk = BatchIter::headers(&file, 0, size);
    let batches = std::iter::from_fn(|| walk.next_header()?.ok());
    Ok(batches.fold(base.saturating_add(1), |end, positioned| {
        end.max(positioned.batch.next_offset())
    }))
}

//! Files that an interrupted deletion or [replacement](super::segment_swap) has left in the
//! directory of a log.
//!
//! A replacement writes the new segment with the suffix `.cleaned`, renames its files to `.swap`,
//! removes the old segments, and finally drops the suffix. It is committed as soon as no `.cleaned`
//! file is left. Startup discards an uncommitted replacement and completes a committed one.
//!
//! Compaction replaces segments, and so does a *repair*, which rewrites corrupt ones. Before
//! startup removes an old or outdated `.log` file here, it links the file into the *quarantine*, a
//! directory from which an operator can recover its records.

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

/// Suffixes of all files that an interrupted change can leave.
const LEFTOVER_SUFFIXES: [&str; 5] = [
    DELETED_SUFFIX,
    CLEANED_SUFFIX,
    SWAP_SUFFIX,
    UNFINISHED_INDEX_SUFFIX,
    UNFINISHED_SNAPSHOT_SUFFIX,
];

/// Completes interrupted deletions and replacements, and returns the names of the remaining files.
pub(super) fn finish_interrupted_changes(
    partition_dir: &PartitionDir,
    quarantine: Quarantine<'_>,
) -> Result<Vec<String>> {
    let dir = partition_dir.path();
    let names = file_names(&dir)?;

    // Usually there is nothing to complete. Return early then, because a start with ten thousand
    // logs must not sync ten thousand directories.
    if !names.iter().any(|name| is_leftover(name)) {
        return Ok(names);
    }

    // After a crash of the process, the names that decide what is removed may not be durable yet.
    partition_dir.disk.sync_dir(&dir)?;

    remove_incomplete_swaps(partition_dir, &names)?;
    remove_unfinished(partition_dir, &names)?;
    remove_outdated_swap(partition_dir, quarantine)?;
    finish_swaps(partition_dir, quarantine)?;

    partition_dir.disk.sync_dir(&dir)?;
    file_names(&dir)
}

fn is_leftover(name: &str) -> bool {
    LEFTOVER_SUFFIXES
        .iter()
        .any(|suffix| name.ends_with(suffix))
}

/// Returns the type and the base offset of a segment file whose name ends with `suffix`.
fn parse_suffixed(name: &str, suffix: &str) -> Option<(FileKind, i64)> {
    FileKind::parse(name.strip_suffix(suffix)?)
}

fn base_of(name: &str, suffix: &str) -> Option<i64> {
    parse_suffixed(name, suffix).map(|(_, base)| base)
}

/// Removes the `.swap` files of an uncommitted replacement. Segments are renamed from the last to
/// the first, so these files start at or after the lowest base offset of a `.cleaned` file.
///
/// This must run before the `.cleaned` files are removed. Otherwise, a crash between the two steps
/// would leave only `.swap` files, and the next start would take them for a committed replacement.
fn remove_incomplete_swaps(partition_dir: &PartitionDir, names: &[String]) -> Result<()> {
    let first_unfinished = names
        .iter()
        .filter_map(|name| base_of(name, CLEANED_SUFFIX))
        .min();
    let Some(first_unfinished) = first_unfinished else {
        return Ok(());
    };

    let dir = partition_dir.path();
    for name in names {
        if base_of(name, SWAP_SUFFIX).is_some_and(|base| base >= first_unfinished) {
            partition_dir.disk.remove(&dir.join(name))?;
            partition_dir.disk.sync_dir(&dir)?;
        }
    }
    Ok(())
}

/// Removes the files that were still being written, and those that were renamed for deletion.
fn remove_unfinished(partition_dir: &PartitionDir, names: &[String]) -> Result<()> {
    let disk = &partition_dir.disk;
    for name in names {
        if let Some((FileKind::Log, base)) = parse_suffixed(name, DELETED_SUFFIX) {
            remove_index_of_deleted_segment(partition_dir, names, base)?;
        }

        let is_unfinished = name.ends_with(UNFINISHED_INDEX_SUFFIX)
            || name.ends_with(UNFINISHED_SNAPSHOT_SUFFIX)
            || base_of(name, CLEANED_SUFFIX).is_some();
        if is_unfinished || name.ends_with(DELETED_SUFFIX) {
            disk.remove(&partition_dir.path().join(name))?;
        }
    }
    Ok(())
}

/// Removes the offset index at `base` if a deletion was interrupted after it had renamed only the
/// `.log` file. Loading would take indexes without a `.log` file as evidence of lost records.
fn remove_index_of_deleted_segment(
    partition_dir: &PartitionDir,
    names: &[String],
    base: i64,
) -> Result<()> {
    // In both cases, an offset index with the plain name belongs to a newer segment.
    let has_new_log_file = partition_dir.file(FileKind::Log, base).exists();
    let renamed_index = FileKind::OffsetIndex.file_name(base) + DELETED_SUFFIX;
    if has_new_log_file || names.contains(&renamed_index) {
        return Ok(());
    }

    let index = partition_dir.file(FileKind::OffsetIndex, base);
    partition_dir.disk.remove(&index)?;
    // The removal of the `.log.deleted` file must not become durable without this one.
    partition_dir.disk.sync_dir(&partition_dir.path())
}

/// Removes the `.swap` files of a segment if the `.log` file with the same base offset ends later.
/// There are two ways to get there:
///
/// - A copy of the directory has brought back the `.swap` files of an old compaction. Completing
///   that replacement would lose the later batches of the `.log` file.
/// - The broker crashed before it removed any old segment. Discarding the `.swap` files then loses
///   nothing, and the replacement is repeated later.
fn remove_outdated_swap(partition_dir: &PartitionDir, quarantine: Quarantine<'_>) -> Result<()> {
    let swap_logs: Vec<_> = file_names(&partition_dir.path())?
        .iter()
        .filter_map(|name| parse_suffixed(name, SWAP_SUFFIX))
        .filter(|(kind, _)| *kind == FileKind::Log)
        .collect();
    // Several `.log.swap` files are from a repair, whose segments replace the old ones together.
    let [(_, base)] = swap_logs[..] else {
        return Ok(());
    };

    let swap_dir = partition_dir.with_suffix(SWAP_SUFFIX);
    let current = partition_dir.file(FileKind::Log, base);
    let swap = swap_dir.file(FileKind::Log, base);
    let is_outdated = current.exists() && next_offset(&current, base)? > next_offset(&swap, base)?;
    if !is_outdated {
        return Ok(());
    }

    quarantine.link(Reason::Recovery, [swap])?;
    // The `.log.swap` file is removed last, and each step is synced. A crash could otherwise leave
    // only its indexes, which the next start would install beside the current `.log` file.
    for kind in FileKind::ALL.into_iter().rev() {
        partition_dir.disk.remove(&swap_dir.file(kind, base))?;
        partition_dir.disk.sync_dir(&partition_dir.path())?;
    }
    Ok(())
}

/// Completes a committed replacement: removes the old segments, and then gives the `.swap` files
/// their final names.
fn finish_swaps(partition_dir: &PartitionDir, quarantine: Quarantine<'_>) -> Result<()> {
    let dir = partition_dir.path();
    let swaps: Vec<(String, i64)> = file_names(&dir)?
        .into_iter()
        .filter_map(|name| base_of(&name, SWAP_SUFFIX).map(|base| (name, base)))
        .collect();

    for (name, base) in &swaps {
        if name.contains(FileKind::Log.suffix()) {
            remove_replaced(partition_dir, quarantine, *base, &dir.join(name))?;
        }
    }

    // Each step must be durable before the next one. Otherwise, the next start could discard the
    // last `.log.swap` file as outdated, keep an old index, or remove a new one.
    let (logs, indexes): (Vec<_>, Vec<_>) = swaps
        .iter()
        .map(|(name, _)| name)
        .partition(|name| name.contains(FileKind::Log.suffix()));
    for names in [logs, indexes] {
        if !names.is_empty() {
            partition_dir.disk.sync_dir(&dir)?;
        }
        for name in names {
            if let Some(final_name) = name.strip_suffix(SWAP_SUFFIX) {
                partition_dir
                    .disk
                    .rename(&dir.join(name), &dir.join(final_name))?;
            }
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

    let mut replaced_files = Vec::new();
    let mut replaced_logs = Vec::new();
    for (kind, file_base) in segment_files(&file_names(&partition_dir.path())?) {
        if !offsets.contains(&file_base) || kind == FileKind::Snapshot {
            continue;
        }

        let path = partition_dir.file(kind, file_base);
        if kind == FileKind::Log {
            replaced_logs.push(path.clone());
        }
        replaced_files.push(path);
    }

    quarantine.link(Reason::Recovery, replaced_logs)?;
    for path in &replaced_files {
        partition_dir.disk.remove(path)?;
    }
    Ok(())
}

/// Returns the offset after the last readable batch of a file. It is above `base` even if the file
/// is empty, so that an empty `.swap` file still replaces the segment with its base offset.
fn next_offset(path: &Path, base: i64) -> Result<i64> {
    let file = std::fs::File::open(path).map_err(StorageError::io("open", path))?;
    let size = file
        .metadata()
        .map_err(StorageError::io("read", path))?
        .len();

    let mut walk = BatchIter::headers(&file, 0, size);
    let mut end = base.saturating_add(1);
    while let Some(Ok(positioned)) = walk.next_header() {
        end = end.max(positioned.batch.next_offset());
    }
    Ok(end)
}

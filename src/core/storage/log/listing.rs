//! Lists the files in the directory of a log.

use std::collections::BTreeSet;
use std::path::Path;

use crate::error::Result;
use crate::names::FileKind;
use crate::partition_dir::PartitionDir;
use crate::reads::list;

/// Returns the base offsets of all files of one type.
pub(super) fn offsets_of(partition_dir: &PartitionDir, kind: FileKind) -> Result<BTreeSet<i64>> {
    let names = file_names(&partition_dir.path())?;
    Ok(bases_of(&segment_files(&names), kind))
}

/// Returns the type and the base offset of each file that belongs to a segment.
pub(super) fn segment_files(names: &[String]) -> BTreeSet<(FileKind, i64)> {
    names
        .iter()
        .filter_map(|name| FileKind::parse(name))
        .collect()
}

/// Returns the base offsets of the `files` of one type.
pub(super) fn bases_of(files: &BTreeSet<(FileKind, i64)>, wanted: FileKind) -> BTreeSet<i64> {
    files
        .iter()
        .filter(|(kind, _)| *kind == wanted)
        .map(|(_, base)| *base)
        .collect()
}

/// Returns the sorted names in a directory, except those that are not UTF-8.
pub(super) fn file_names(dir: &Path) -> Result<Vec<String>> {
    let mut names: Vec<_> = list(dir)?
        .into_iter()
        .filter_map(|entry| entry.file_name().into_string().ok())
        .collect();
    names.sort();
    Ok(names)
}

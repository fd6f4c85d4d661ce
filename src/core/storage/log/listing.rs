//! Lists the files in the directory of a log.

use std::collections::BTreeSet;
use std::path::Path;

use crate::error::Result;
use crate::names::FileKind;
use crate::partition_dir::PartitionDir;
use crate::reads::list;

/// Returns the base offsets of all files of one type.
pub(super) fn offsets_of(partition_dir: &PartitionDir, kind: FileKind) -> Result<BTreeSet<i64>> {
    Ok(bases_of(
        &segment_files(&file_names(&partition_dir.path())?),
        kind,
    ))
}

pub(super) fn segment_files(names: &[String]) -> BTreeSet<(FileKind, i64)> {
    names
        .iter()
        .filter_map(|name| FileKind::parse(name))
        .collect()
}

pub(super) fn bases_of(names: &BTreeSet<(FileKind, i64)>, of: FileKind) -> BTreeSet<i64> {
    names
        .iter()
        .filter(|(kind, _)| *kind == of)
        .map(|(_, base)| *base)
        .collect()
}

pub(super) fn file_names(dir: &Path) -> Result<Vec<String>> {
    let names = list(dir)?
        .into_iter()
        .map(|entry| entry.file_name().into_string());
    let mut names: Vec<_> = names.flatten().collect();
    names.sort();
    Ok(names)
}

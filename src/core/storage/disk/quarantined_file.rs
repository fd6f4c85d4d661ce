//! Describes the files in the [quarantine](crate::quarantine) from their paths and metadata.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::UNIX_EPOCH;

use ottla_base::TopicPartition;

use crate::names::{PartitionDirName, file_name};
use crate::reads::list;

/// A segment file in the quarantine.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct QuarantinedFile {
    pub partition: TopicPartition,
    pub path: PathBuf,
    /// `repair`, `recovery`, `overlap`, `reconciliation` or `truncation`.
    pub reason: String,
    pub size_bytes: u64,
    /// Wall-clock time at which the file was added.
    pub added_ms: i64,
}

/// Returns the entries of a directory, or none if it cannot be listed.
pub(crate) fn children(dir: &Path) -> impl Iterator<Item = PathBuf> + use<> {
    let entries = list(dir).unwrap_or_default();
    let paths: Vec<PathBuf> = entries.iter().map(fs::DirEntry::path).collect();
    paths.into_iter()
}

pub(crate) fn describe(path: PathBuf) -> Option<QuarantinedFile> {
    let operation = path.parent()?;
    let PartitionDirName::Current(partition) =
        PartitionDirName::parse(file_name(operation.parent()?))?
    else {
        return None;
    };
    let added = operation.metadata().ok()?.modified().ok()?;
    Some(QuarantinedFile {
        partition,
        reason: file_name(operation).split_once('-')?.1.to_owned(),
        size_bytes: path.metadata().ok().filter(fs::Metadata::is_file)?.len(),
        added_ms: i64::try_from(added.duration_since(UNIX_EPOCH).ok()?.as_millis()).ok()?,
        path,
    })
}

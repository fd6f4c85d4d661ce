//! Describes the files in the [quarantine](crate::quarantine) from their paths and metadata.
//!
//! The *quarantine* keeps the segment files that an *operation*, such as a repair or a truncation,
//! has taken from a log. The directory of an operation is named after its number and its reason:
//!
//! ```text
//! <quarantine>/orders-3/1-repair/00000000000000000000.log
//! ```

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

/// Describes the file at `path`. Returns `None` unless it is in the directory of an operation,
/// inside that of a partition.
pub(crate) fn describe(path: PathBuf) -> Option<QuarantinedFile> {
    let operation_dir = path.parent()?;
    let partition_dir = operation_dir.parent()?;
    let PartitionDirName::Current(partition) = PartitionDirName::parse(file_name(partition_dir))?
    else {
        return None;
    };

    // A hard link has the times of the original segment, so the directory tells when the file was
    // added.
    let added = operation_dir.metadata().ok()?.modified().ok()?;
    let since_epoch = added.duration_since(UNIX_EPOCH).ok()?;
    let (_, reason) = file_name(operation_dir).split_once('-')?;
    let metadata = path.metadata().ok().filter(fs::Metadata::is_file)?;

    Some(QuarantinedFile {
        partition,
        reason: reason.to_owned(),
        size_bytes: metadata.len(),
        added_ms: i64::try_from(since_epoch.as_millis()).ok()?,
        path,
    })
}

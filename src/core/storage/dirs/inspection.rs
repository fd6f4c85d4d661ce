//! The checks of [`LogDirs::open`] and [`LogDirs::load_all`] without a lock and without any write,
//! so that they can run while another process uses the directories.
//!
//! A *needed* directory is one without which the node cannot start: that of the metadata log. A
//! *stray* partition directory does not match the cluster metadata. Startup sets it aside, so it
//! does not count as a second copy of its partition.

use std::collections::HashMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use ottla_base::{TopicPartition, ids};

use super::load_all::{Identified, identify, in_two_directories, read_checkpoint};
use super::{LoadOptions, LogDir, LogDirs, MetaProperties, check_identities, partition_dirs};
use crate::checkpoints;
use crate::disk::Disk;
use crate::error::{Result, StorageError};
use crate::names::PartitionDirName;

/// The formatted log directories of a node. As at startup, one whose `meta.properties` is
/// unreadable or invalid is skipped, unless it has the metadata log.
pub struct Inspection {
    dirs: Vec<Arc<LogDir>>,
}

impl Inspection {
    /// Checks that the directories belong together, and that the metadata log is in `metadata_dir`.
    pub fn open(log_dirs: &[PathBuf], metadata_dir: &Path) -> Result<Self> {
        let dirs = log_dirs
            .iter()
            .filter_map(|path| read_dir_identity(path, path == metadata_dir).transpose())
            .collect::<Result<Vec<_>>>()?;

        // `check_identities` rejects an empty list, but a node may not be formatted yet.
        if !dirs.is_empty() {
            let metadata = read_dir_identity(metadata_dir, true)?;
            check_identities(&dirs, metadata.as_ref().map(|dir| dir.identity()))?;
        }
        LogDirs::check_metadata_location_in(&dirs, metadata_dir)?;

        Ok(Self { dirs })
    }

    /// Checks the names and topic ids of the partition directories. It does not read their
    /// segments.
    pub fn check_partitions(&self, options: &LoadOptions<'_>) -> Result<()> {
        let mut replicas = HashMap::new();
        for dir in &self.dirs {
            match check_dir(dir, options, &mut replicas) {
                // At startup, this directory would go offline and the node would continue.
                Err(error) if dir.can_go_offline_after(&error) => {}
                checked => checked?,
            }
        }
        Ok(())
    }
}

/// Reads `meta.properties`. Returns `None` if the directory is not formatted, or if it has failed
/// and is not needed.
fn read_dir_identity(path: &Path, is_needed: bool) -> Result<Option<Arc<LogDir>>> {
    let disk = Arc::new(Disk::new(path));
    match MetaProperties::read(path) {
        Ok(Some(meta)) => Ok(Some(Arc::new(LogDir::new(meta, disk, is_needed)))),
        Ok(None) => Ok(None),
        Err(StorageError::Io { .. } | StorageError::Corrupt { .. }) if !is_needed => Ok(None),
        Err(error) => Err(error),
    }
}

/// Checks the partition directories in `dir`, and adds them to `replicas`. Fails if another log
/// directory has one of them too.
fn check_dir(
    dir: &LogDir,
    options: &LoadOptions<'_>,
    replicas: &mut HashMap<TopicPartition, PathBuf>,
) -> Result<()> {
    let recovery_points = read_checkpoint(dir.path(), checkpoints::RECOVERY_POINT)?;

    for (path, name) in partition_dirs(dir)? {
        let PartitionDirName::Current(partition) = name else {
            continue;
        };

        // The metadata log is not a partition in the cluster metadata, and `open` has checked its
        // place.
        if &*partition.topic == ids::METADATA_TOPIC {
            continue;
        }

        let recovery_point = recovery_points.get(&partition).copied().unwrap_or(0);
        if let Identified::Stray(_) = identify(&path, &partition, recovery_point, options)? {
            continue;
        }

        if let Some(other) = replicas.insert(partition.clone(), path.clone()) {
            return Err(in_two_directories(&partition, &other, &path));
        }
    }
    Ok(())
}

//! Restores a damaged `meta.properties` from a copy in the same directory (decision 27). Apache Kafka ignores the copy.

use std::collections::BTreeSet;
use std::fs;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use ottla_base::Uuid;
use ottla_config::BrokerConfig;
use ottla_storage::StorageError;
use ottla_storage::dirs::{ClusterIdentity, MetaProperties, new_directory_id};
use ottla_storage::disk::Disk;
use tracing::{debug, warn};

use crate::doubled_file;
use crate::metadata_log::inspection::StoredMetadata;
use crate::metadata_log::repair::command;

const FILE_NAME: &str = "meta.properties";
/// Name of the copy. It contains the file twice, and is therefore a valid `meta.properties` itself.
pub const COPY_NAME: &str = "meta.properties.copy";
/// Maximum number of changed bytes that count as damage. An id that an operator has replaced differs in far more.
const DAMAGED_BYTES_MAX: usize = 4;

/// Updates the copy in a directory that the node has accepted. A failure is not fatal, and the next start repeats the write.
pub fn save(dir: &Path) {
    let path = dir.join(COPY_NAME);
    if let Ok(bytes) = fs::read(dir.join(FILE_NAME))
        && doubled_file::read(&path).as_ref() != Some(&bytes)
        // A separate `Disk` keeps a failed write from taking the directory offline.
        && let Err(error) = doubled_file::replace(&Disk::new(dir), &path, &bytes)
    {
        debug!(%error, "failed to write the copy of meta.properties");
    }
}

/// Returns the damaged files that the next start restores, with their original contents.
///
/// A file is damaged if it is invalid, or has the size of its copy and differs in a few bytes or in the lengths of its lines. Other
/// differences, and a new node id that matches the configuration, are changes of the operator.
pub fn restorable(config: &BrokerConfig) -> Vec<(PathBuf, Vec<u8>)> {
    let own = ["node", "broker"].map(|key| format!("{key}.id={}", config.node_id));
    let original = |dir: &PathBuf| {
        let copy = doubled_file::read(&dir.join(COPY_NAME))?;
        let bytes = fs::read(dir.join(FILE_NAME)).ok()?;
        let differences = bytes.iter().zip(&copy).filter(|(a, b)| a != b).count();
        let is_overwritten =
            (1..=DAMAGED_BYTES_MAX).contains(&differences) || line_lengths(&bytes) != line_lengths(&copy);
        let is_damaged = (bytes.len() == copy.len() && is_overwritten) || invalid(dir).is_some();
        let is_own = (String::from_utf8_lossy(&copy).lines()).any(|line| own.iter().any(|own| own == line));
        (is_damaged && is_own).then(|| (dir.join(FILE_NAME), copy))
    };
    directories(config).into_iter().filter_map(original).collect()
}

/// Returns the lengths of the lines in ascending order, because the order of properties has no meaning.
fn line_lengths(file: &[u8]) -> Vec<usize> {
    let mut lengths: Vec<_> = file.split(|byte| *byte == b'\n').map(<[u8]>::len).collect();
    lengths.sort_unstable();
    lengths
}

/// Restores the files that [`restorable`] returns. Blocks.
pub fn restore(config: &BrokerConfig) -> Result<(), StorageError> {
    for (path, bytes) in restorable(config) {
        warn!(file = %path.display(), "meta.properties is damaged; restoring it from {COPY_NAME}");
        Disk::new(&path).replace(&path, &bytes)?;
    }
    Ok(())
}

/// Fails with the command that repairs an invalid file, if there is one.
pub fn check(config: &BrokerConfig) -> Result<(), StorageError> {
    let Some(error) = directories(config).into_iter().find_map(|dir| invalid(dir)) else {
        return Ok(());
    };
    let advice = match intact(config).next() {
        Some(meta) => command(config, &format!("--cluster-id {}", meta.identity.cluster_id)),
        None => {
            command(config, "--cluster-id ID") + ", with the cluster.id in meta.properties of another node"
        }
    };
    Err(StorageError::Directory(format!(
        "{error}. To write the file again, run: {advice}"
    )))
}

/// Writes the invalid files again, and returns their directories. The directory ids come from the metadata log if it identifies
/// them. Blocks.
pub fn rewrite(config: &BrokerConfig, cluster_id: &str) -> Result<Vec<PathBuf>, StorageError> {
    for dir in directories(config) {
        if let Ok(Some(meta)) = MetaProperties::read(dir)
            && meta.identity.cluster_id != cluster_id
        {
            return Err(StorageError::Directory(format!(
                "{} is not damaged, and has the cluster id {}. If that id was mistyped, correct cluster.id in each {FILE_NAME} of \
                 this node, and delete each {COPY_NAME}",
                dir.join(FILE_NAME).display(),
                meta.identity.cluster_id
            )));
        }
    }
    let stored = StoredMetadata::read(config).map_err(|error| StorageError::Directory(error.to_string()))?;
    let voter = stored
        .image
        .voters
        .iter()
        .find(|voter| voter.id == config.node_id);
    let broker = stored.image.brokers.get(&config.node_id);
    let damaged = directories(config)
        .into_iter()
        .filter(|dir| invalid(dir).is_some());
    let damaged: Vec<PathBuf> = damaged.cloned().collect();
    for dir in &damaged {
        let mut unused: Vec<Uuid> = broker
            .map(|broker| broker.directories.clone())
            .unwrap_or_default();
        unused.retain(|id| intact(config).all(|meta| meta.directory_id != *id));
        let directory_id = match (voter, unused.as_slice()) {
            (Some(voter), _) if *dir == config.metadata_log_dir => voter.directory_id,
            (_, [id]) if damaged.len() == 1 && config.log_dirs.contains(dir) => *id,
            _ => new_directory_id(),
        };
        let identity = ClusterIdentity {
            cluster_id: cluster_id.to_owned(),
            node_id: config.node_id,
        };
        let meta = MetaProperties {
            identity,
            directory_id,
        };
        meta.write(&Disk::new(dir))?;
    }
    Ok(damaged)
}

/// Returns the error if the file is readable but invalid.
fn invalid(dir: &Path) -> Option<StorageError> {
    MetaProperties::read(dir).err().filter(|error| match error {
        StorageError::Io { source, .. } => source.kind() == ErrorKind::InvalidData,
        _ => true,
    })
}

fn intact(config: &BrokerConfig) -> impl Iterator<Item = MetaProperties> {
    let dirs = directories(config).into_iter();
    dirs.filter_map(|dir| MetaProperties::read(dir).ok().flatten())
}

fn directories(config: &BrokerConfig) -> BTreeSet<&PathBuf> {
    config.log_dirs.iter().chain([&config.metadata_log_dir]).collect()
}

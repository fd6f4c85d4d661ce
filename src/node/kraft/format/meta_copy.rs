//! A copy of `meta.properties` in the same directory, from which an operator restores an invalid or
//! deleted file (decision 27). Apache Kafka ignores the copy.

use std::collections::BTreeSet;
use std::fs;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use ottla_base::Uuid;
use ottla_config::BrokerConfig;
use ottla_storage::StorageError;
use ottla_storage::dirs::{ClusterIdentity, MetaProperties, new_directory_id};
use ottla_storage::disk::Disk;
use tracing::debug;

use crate::doubled_file;
use crate::metadata_log::inspection::StoredMetadata;
use crate::metadata_log::repair::command;

const FILE_NAME: &str = "meta.properties";
/// Name of the copy. It contains the file twice, and is therefore a valid `meta.properties` itself.
pub const COPY_NAME: &str = "meta.properties.copy";

/// Updates the copy in a directory that the node has accepted. A failure is not fatal, and the next
/// start repeats the write.
pub fn save(dir: &Path) {
    let path = dir.join(COPY_NAME);
    let Ok(mut bytes) = fs::read(dir.join(FILE_NAME)) else {
        return;
    };
    // Without a final line break, the two halves of the copy would share a line.
    if !bytes.ends_with(b"\n") {
        bytes.push(b'\n');
    }
    if doubled_file::read(&path).as_ref() != Some(&bytes)
        // A separate `Disk` keeps a failed write from taking the directory offline.
        && let Err(error) = doubled_file::replace(&Disk::new(dir), &path, &bytes)
    {
        debug!(%error, "failed to write the copy of meta.properties");
    }
}

/// Fails with the command that restores a file, if it is invalid and has a copy. Blocks.
pub fn check_against_copies(config: &BrokerConfig) -> Result<(), StorageError> {
    directories(config)
        .into_iter()
        .try_for_each(|dir| check_against_copy(config, dir))
}

/// Ignores the copy of another node, because a directory may be cloned for a new node.
fn check_against_copy(config: &BrokerConfig, dir: &Path) -> Result<(), StorageError> {
    let own = ["node", "broker"].map(|key| format!("{key}.id={}", config.node_id));
    let is_own = |copy: Vec<u8>| {
        String::from_utf8_lossy(&copy)
            .lines()
            .any(|line| own.iter().any(|own| own == line))
    };

    let copy_path = dir.join(COPY_NAME);
    if let Some(error) = invalid(dir)
        && doubled_file::read(&copy_path).is_some_and(is_own)
    {
        return Err(StorageError::Directory(format!(
            "{error}. To restore the file, run: cp {} {}",
            copy_path.display(),
            dir.join(FILE_NAME).display()
        )));
    }
    Ok(())
}

/// Returns the errors of [`check`] for the directories without the metadata log. They stay offline,
/// and the node starts. Blocks.
pub fn data_dir_errors(config: &BrokerConfig) -> Vec<StorageError> {
    let dirs = config
        .log_dirs
        .iter()
        .filter(|dir| **dir != config.metadata_log_dir);
    dirs.filter_map(|dir| check(config, dir).err()).collect()
}

/// Fails with the command that repairs the file in `dir`, if it is damaged. Blocks.
pub fn check(config: &BrokerConfig, dir: &Path) -> Result<(), StorageError> {
    check_against_copy(config, dir)?;
    let Some(error) = invalid(dir) else {
        return Ok(());
    };
    let advice = match intact(config).next() {
        Some(meta) => command(
            config,
            &format!("--cluster-id {}", meta.identity.cluster_id),
        ),
        None => {
            command(config, "--cluster-id ID")
                + ", with the cluster.id in meta.properties of another node"
        }
    };
    Err(StorageError::Directory(format!(
        "{error}. To write the file again, run: {advice}"
    )))
}

/// Writes the invalid files again, and returns their directories. The directory ids come from the
/// metadata log if it identifies them. Blocks.
pub fn rewrite(config: &BrokerConfig, cluster_id: &str) -> Result<Vec<PathBuf>, StorageError> {
    for dir in directories(config) {
        if let Ok(Some(meta)) = MetaProperties::read(dir)
            && meta.identity.cluster_id != cluster_id
        {
            return Err(StorageError::Directory(format!(
                "{} is not damaged, and has the cluster id {}. If that id was mistyped, correct \
                 cluster.id in each {FILE_NAME} of this node",
                dir.join(FILE_NAME).display(),
                meta.identity.cluster_id
            )));
        }
    }
    let stored =
        StoredMetadata::read(config).map_err(|error| StorageError::Directory(error.to_string()))?;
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
    config
        .log_dirs
        .iter()
        .chain([&config.metadata_log_dir])
        .collect()
}

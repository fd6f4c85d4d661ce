//! A copy of `meta.properties` in the same directory, from which an operator restores an invalid or
//! deleted file (decision 27). Apache Kafka ignores the copy.
//!
//! The copy contains the text twice, so that damage to the copy itself is detected. If there is no
//! usable copy, `ottla repair-metadata --cluster-id` writes the file again (`rewrite`).

use std::collections::BTreeSet;
use std::fs;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use ottla_base::Uuid;
use ottla_config::BrokerConfig;
use ottla_metadata::Image;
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
    if doubled_file::read(&path).as_ref() == Some(&bytes) {
        return;
    }

    // A separate `Disk` keeps a failed write from taking the directory offline.
    if let Err(error) = doubled_file::replace(&Disk::new(dir), &path, &bytes) {
        debug!(%error, "failed to write the copy of meta.properties");
    }
}

/// Fails with the command that restores a file, if it is invalid and has a copy. Blocks.
pub fn check_against_copies(config: &BrokerConfig) -> Result<(), StorageError> {
    directories(config)
        .into_iter()
        .try_for_each(|dir| fail_if_restorable(config, dir))
}

/// Fails with a `cp` command if the file in `dir` is invalid and its copy can replace it. The copy
/// of another node does not count, because a directory may be cloned for a new node.
fn fail_if_restorable(config: &BrokerConfig, dir: &Path) -> Result<(), StorageError> {
    let Some(error) = content_error(dir) else {
        return Ok(());
    };

    let copy_path = dir.join(COPY_NAME);
    match doubled_file::read(&copy_path) {
        Some(copy) if has_node_id(&copy, config.node_id) => Err(StorageError::Directory(format!(
            "{error}. To restore the file, run: cp {} {}",
            copy_path.display(),
            dir.join(FILE_NAME).display()
        ))),
        _ => Ok(()),
    }
}

/// Returns whether the contents of a `meta.properties` file belong to this node. Version 0 of the
/// file has the key `broker.id`.
fn has_node_id(contents: &[u8], node_id: i32) -> bool {
    let id_lines = ["node", "broker"].map(|key| format!("{key}.id={node_id}"));
    String::from_utf8_lossy(contents)
        .lines()
        .any(|line| id_lines.iter().any(|id_line| id_line == line))
}

/// Returns the errors of [`check`] for the directories without the metadata log. They stay offline,
/// and the node starts. Blocks.
pub fn data_dir_errors(config: &BrokerConfig) -> Vec<StorageError> {
    config
        .log_dirs
        .iter()
        .filter(|dir| **dir != config.metadata_log_dir)
        .filter_map(|dir| check(config, dir).err())
        .collect()
}

/// Fails with the command that repairs the file in `dir`, if it is damaged. Blocks.
pub fn check(config: &BrokerConfig, dir: &Path) -> Result<(), StorageError> {
    fail_if_restorable(config, dir)?;
    let Some(error) = content_error(dir) else {
        return Ok(());
    };

    // Without a copy, the cluster id has to come from another directory or another node.
    let advice = match intact_files(config).next() {
        Some(meta) => {
            let option = format!("--cluster-id {}", meta.identity.cluster_id);
            command(config, &option)
        }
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
    check_cluster_id(config, cluster_id)?;

    let stored =
        StoredMetadata::read(config).map_err(|error| StorageError::Directory(error.to_string()))?;
    let damaged: Vec<PathBuf> = directories(config)
        .into_iter()
        .filter(|dir| content_error(dir).is_some())
        .cloned()
        .collect();

    for dir in &damaged {
        let previous_id = previous_directory_id(config, &stored.image, dir, damaged.len());
        let meta = MetaProperties {
            identity: ClusterIdentity {
                cluster_id: cluster_id.to_owned(),
                node_id: config.node_id,
            },
            directory_id: previous_id.unwrap_or_else(new_directory_id),
        };
        meta.write(&Disk::new(dir))?;
    }
    Ok(damaged)
}

/// Fails if an intact file of this node has another cluster id.
fn check_cluster_id(config: &BrokerConfig, cluster_id: &str) -> Result<(), StorageError> {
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
    Ok(())
}

/// Returns the id that `dir` had before its file was damaged, if the metadata identifies it.
fn previous_directory_id(
    config: &BrokerConfig,
    image: &Image,
    dir: &PathBuf,
    damaged_count: usize,
) -> Option<Uuid> {
    // A voter is identified by the id of its metadata log directory.
    if *dir == config.metadata_log_dir
        && let Some(voter) = image.voters.iter().find(|voter| voter.id == config.node_id)
    {
        return Some(voter.directory_id);
    }

    // The registration of a broker lists the ids of its log directories, but not their paths. An id
    // can only be assigned by elimination: one directory is damaged, and one id is in no intact
    // file.
    if damaged_count != 1 || !config.log_dirs.contains(dir) {
        return None;
    }
    let mut unused_ids = image.brokers.get(&config.node_id)?.directories.clone();
    unused_ids.retain(|id| intact_files(config).all(|meta| meta.directory_id != *id));
    match unused_ids.as_slice() {
        [id] => Some(*id),
        _ => None,
    }
}

/// Returns the error if the file is readable but invalid. `InvalidData` means that it is not UTF-8.
/// A missing file and other I/O errors say nothing about the contents, and give `None`.
fn content_error(dir: &Path) -> Option<StorageError> {
    match MetaProperties::read(dir) {
        Ok(_) => None,
        Err(StorageError::Io { source, .. }) if source.kind() != ErrorKind::InvalidData => None,
        Err(error) => Some(error),
    }
}

/// Reads the valid `meta.properties` files of this node.
fn intact_files(config: &BrokerConfig) -> impl Iterator<Item = MetaProperties> {
    directories(config)
        .into_iter()
        .filter_map(|dir| MetaProperties::read(dir).ok().flatten())
}

/// Returns the log directories and the metadata log directory, each once.
fn directories(config: &BrokerConfig) -> BTreeSet<&PathBuf> {
    config
        .log_dirs
        .iter()
        .chain([&config.metadata_log_dir])
        .collect()
}

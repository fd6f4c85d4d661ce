//! Checks that the log directories belong to this node before anything in them is changed.
//! Directories that were configured by mistake stay unchanged.
//!
//! Two terms recur. A *stray* is a partition directory that the metadata does not assign to this
//! broker; loading the logs renames it. An *import* (`ottla zookeeper import`) converts a
//! ZooKeeper-based node to KRaft from an *export*, a copy of the metadata in ZooKeeper. It leaves a
//! *journal* in the log directories, with which it can be undone.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::path::{Path, PathBuf};

use ottla_api::Node;
use ottla_base::ids::METADATA_TOPIC;
use ottla_base::{TopicPartition, Uuid};
use ottla_config::{BrokerConfig, SettingError, Settings as _, keys};
use ottla_kraft::lifecycle::previous_broker_epoch;
use ottla_metadata::Image;
use ottla_replica::startup::incomplete_eligible_replica;
use ottla_storage::dirs::{IMPORT_JOURNAL, Owner, REHEARSAL_MARKER};
use ottla_storage::disk::Disk;
use ottla_storage::names::{PartitionDirName, file_name};
use ottla_storage::{StorageError, read_topic_id};
use tracing::{info, warn};

use super::BrokerError;

/// Broker epoch that tells the controller that this broker may have lost records.
const NO_BROKER_EPOCH: i64 = -1;

/// Fails if a directory belongs to another node, or to a ZooKeeper-based broker whose import is not
/// complete. Blocks.
pub(super) fn check(config: &BrokerConfig) -> Result<(), BrokerError> {
    let metadata_log = config
        .metadata_log_dir
        .join(TopicPartition::new(METADATA_TOPIC, 0).to_string());

    for dir in config.log_dirs.iter().chain([&config.metadata_log_dir]) {
        check_rehearsal(config, dir)?;

        // Skip directories without a readable `meta.properties`. Problems with them are reported
        // when they are opened.
        let Ok(Some(owner)) = Owner::read(dir) else {
            continue;
        };

        if owner.node_id != config.node_id {
            let why = format!(
                "this node is {}, but {} belongs to node {} (its meta.properties)",
                config.node_id,
                dir.display(),
                owner.node_id
            );
            return Err(config.locate(SettingError::new("node.id", why)).into());
        }

        if owner.is_of_zookeeper && needs_import(dir, &metadata_log) {
            return Err(BrokerError::Storage(StorageError::Directory(format!(
                "{} belongs to a ZooKeeper-based broker (version 0 in meta.properties). Run \
                 `ottla zookeeper import` first, or again if it was interrupted",
                dir.display()
            ))));
        }
    }

    Ok(())
}

/// Fails if `dir` is a copy for `ottla zookeeper rehearse`, and the node could reach another
/// machine or an object store. With the real configuration, retention would delete real remote
/// segments.
fn check_rehearsal(config: &BrokerConfig, dir: &Path) -> Result<(), StorageError> {
    let marker = dir.join(REHEARSAL_MARKER);
    if !marker.exists() || is_isolated(config) {
        return Ok(());
    }

    Err(StorageError::Directory(format!(
        "{} marks this directory as a copy for a rehearsal, which must have only loopback \
         addresses and no tiered storage. Use the configuration that `ottla zookeeper rehearse` \
         has created",
        marker.display()
    )))
}

fn is_isolated(config: &BrokerConfig) -> bool {
    let listeners = config.listeners.all.iter();
    let bound = listeners.clone().map(|listener| &listener.host);
    let advertised = listeners.filter_map(|listener| Some(&listener.advertised.as_ref()?.host));
    let voters = config.voters.iter().map(|voter| &voter.host);
    let bootstrap = config.bootstrap_controllers.iter().map(|(host, _)| host);

    let is_loopback = |host: &String| host.parse().is_ok_and(|ip: IpAddr| ip.is_loopback());
    let mut hosts = bound.chain(advertised).chain(voters).chain(bootstrap);
    hosts.all(is_loopback) && !config.get(keys::REMOTE_LOG_STORAGE_SYSTEM_ENABLE)
}

/// Returns whether a directory with the `meta.properties` of a ZooKeeper-based broker still needs
/// an import.
///
/// Without a metadata log, no import has run, so all partitions would be treated as strays. With a
/// journal, an import has started but has not converted this directory.
fn needs_import(dir: &Path, metadata_log: &Path) -> bool {
    !metadata_log.exists() || dir.join(IMPORT_JOURNAL).exists()
}

/// Loads the partitions of a broker, if [`check_known_to_cluster`] passes. Returns the broker epoch
/// of the previous process, or -1 if records may have been lost since. Blocks.
pub(super) fn load_partitions(node: &Node, image: &Image) -> Result<i64, BrokerError> {
    let config = &node.config;
    if !config.is_broker {
        return Ok(NO_BROKER_EPOCH);
    }

    commit_import(config, image)?;
    check_known_to_cluster(config, image, |ids| node.controller.has_deleted_any(ids))?;

    node.replicas.load(image)?;
    super::transaction_recovery::schedule(node, image);

    Ok(epoch_for_registration(node, image))
}

/// Returns the broker epoch of the previous process, or -1 if the loaded logs may lack records.
fn epoch_for_registration(node: &Node, image: &Image) -> i64 {
    let config = &node.config;
    let dirs = node.replicas.log_dirs();

    // With its previous epoch, the broker would stay among the eligible leader replicas (KIP-966),
    // and could be elected for a partition whose records it has lost.
    if let Some(partition) = incomplete_eligible_replica(dirs, image, config.node_id) {
        warn!(
            %partition,
            "log of an eligible replica is missing or too short; reporting an unclean shutdown"
        );
        return NO_BROKER_EPOCH;
    }

    // The epoch is known only if the directories have all writes of the previous process. After an
    // unclean shutdown, that means that the process has crashed but the operating system has not.
    let epoch = previous_broker_epoch(dirs.dirs());
    if epoch >= 0 && dirs.dirs().iter().any(|dir| !dir.was_clean_shutdown()) {
        info!(
            "page cache has survived the end of the previous process; this broker stays an \
             eligible leader"
        );
    }

    epoch
}

/// Makes an import from ZooKeeper final, by deleting the journal that allows to undo it. An undo is
/// no longer possible once this broker changes its partitions (decision 46). Blocks.
///
/// Fails if this broker has imported a newer export than the controllers. The journal has the
/// offset at which the metadata log of its export starts, and a newer export starts at a higher
/// offset. An offset beyond the end of the controllers' log therefore shows the mismatch.
fn commit_import(config: &BrokerConfig, image: &Image) -> Result<(), StorageError> {
    for dir in &config.log_dirs {
        let path = dir.join(IMPORT_JOURNAL);
        // A directory has a journal only at the first start after an import.
        let Ok(journal) = std::fs::read(&path) else {
            continue;
        };

        let log_end_offset = image.offset + 1;
        if export_start_offset(&journal).is_some_and(|offset| offset > log_end_offset) {
            return Err(StorageError::Directory(format!(
                "the controllers have imported an older export from ZooKeeper than this broker \
                 ({}). Stop all nodes, move their {METADATA_TOPIC}-0 away, undo the import, and \
                 import the latest export on each",
                path.display()
            )));
        }

        let disk = Disk::new(dir);
        disk.remove(&path)?;
        disk.sync_dir(dir)?;
    }
    Ok(())
}

/// Returns the offset at which the metadata log of the imported export starts, or `None` if the
/// journal is invalid.
fn export_start_offset(journal: &[u8]) -> Option<i64> {
    let journal: serde_json::Value = serde_json::from_slice(journal).ok()?;
    journal["metadata_offset"].as_i64()
}

/// Fails if the controllers seem to have lost their metadata (decision 14). Blocks.
///
/// Controllers that start again with empty disks know no topics. This broker would then rename all
/// of its partitions as strays. The sign of this case is that the broker has partitions on disk,
/// while the metadata contains neither the broker nor any of their topics.
///
/// The topics may also be missing because they were deleted. `has_deleted_any` returns whether the
/// cluster is known to have deleted one of them, in which case the check passes.
pub(super) fn check_known_to_cluster(
    config: &BrokerConfig,
    image: &Image,
    has_deleted_any: impl FnOnce(&BTreeSet<Uuid>) -> bool,
) -> Result<(), BrokerError> {
    if image.brokers.contains_key(&config.node_id) {
        return Ok(());
    }

    let partitions = partitions_on_disk(config);
    let Some((_, example)) = partitions.first() else {
        return Ok(());
    };

    let topic_ids: BTreeSet<Uuid> = partitions.iter().map(|(id, _)| *id).collect();
    let has_known_topic = topic_ids.iter().any(|id| image.topics.by_id(*id).is_some());
    if has_known_topic || has_deleted_any(&topic_ids) {
        return Ok(());
    }

    Err(BrokerError::Storage(StorageError::Directory(format!(
        "the cluster metadata contains neither broker {} nor any of its partitions, such as {}. \
         The controllers have probably lost their metadata log: see \"Several controllers have \
         lost their disks\" in docs/operating/replace-disk.md. If the partitions are no longer \
         needed, delete their directories",
        config.node_id,
        example.display()
    ))))
}

/// Returns the topic id and the path of each partition directory, except for the metadata log.
/// Skips unreadable directories and files, which are reported when they are loaded. Blocks.
fn partitions_on_disk(config: &BrokerConfig) -> Vec<(Uuid, PathBuf)> {
    let mut partitions = Vec::new();
    for entries in config.log_dirs.iter().filter_map(|dir| dir.read_dir().ok()) {
        for path in entries.flatten().map(|entry| entry.path()) {
            if let Some(PartitionDirName::Current(partition)) =
                PartitionDirName::parse(file_name(&path))
                && &*partition.topic != METADATA_TOPIC
                && let Ok(Some(topic_id)) = read_topic_id(&path)
            {
                partitions.push((topic_id, path));
            }
        }
    }
    partitions
}

#[cfg(test)]
mod tests {
    use std::fs;

    use ottla_config::Source;

    use super::*;

    #[test]
    fn directories_of_other_nodes_are_rejected_unchanged() {
        let dir = tempfile::tempdir().expect("a directory");
        let file = dir.path().join("meta.properties");
        let config = BrokerConfig::load(&Source {
            file: None,
            overrides: &[("log.dirs".to_owned(), dir.path().display().to_string())],
            environment: &|_| None,
        });
        let config = config.expect("a configuration");
        check(&config).expect("there is nothing yet");

        for (text, why) in [
            ("version=1\nnode.id=7\ncluster.id=c\n", "belongs to node 7"),
            (
                "version=0\nbroker.id=7\ncluster.id=c\n",
                "belongs to node 7",
            ),
            ("version=0\nbroker.id=1\ncluster.id=c\n", "ZooKeeper-based"),
        ] {
            fs::write(&file, text).expect("written");
            let refusal = check(&config).expect_err("a refusal").to_string();
            assert!(refusal.contains(why), "{refusal}");
            assert_eq!(fs::read_to_string(&file).expect("there"), text);
        }

        // A cluster that was migrated from ZooKeeper to KRaft keeps its old `meta.properties`
        // files, so they are valid if there is a metadata log.
        fs::create_dir(dir.path().join("__cluster_metadata-0")).expect("created");
        check(&config).expect("its own");
    }

    #[test]
    fn a_copy_for_a_rehearsal_needs_an_isolated_node() {
        let dir = tempfile::tempdir().expect("a directory");
        fs::write(dir.path().join(REHEARSAL_MARKER), "").expect("written");

        let is_accepted = |changes: &[(&str, &str)]| {
            let isolated = [
                ("log.dirs", dir.path().to_str().expect("UTF-8")),
                ("process.roles", "broker"),
                ("node.id", "2"),
                ("listeners", "PLAINTEXT://127.0.0.1:19092"),
                ("controller.listener.names", "CONTROLLER"),
                ("controller.quorum.voters", "1@127.0.0.1:19093"),
            ];
            let settings = isolated.iter().chain(changes);
            let overrides: Vec<_> = settings
                .map(|(key, value)| (key.to_string(), value.to_string()))
                .collect();
            let config = BrokerConfig::load(&Source {
                file: None,
                overrides: &overrides,
                environment: &|_| None,
            });
            check(&config.expect("a configuration")).is_ok()
        };

        assert!(is_accepted(&[]));
        assert!(!is_accepted(&[("listeners", "PLAINTEXT://:19092")]));
        assert!(!is_accepted(&[("controller.quorum.voters", "1@real:9093")]));
        assert!(!is_accepted(&[
            ("remote.log.storage.system.enable", "true"),
            ("ottla.tiered.url", "s3://real"),
        ]));
    }
}

//! Checks that the nodes release their resources: CPU, files, objects, connections, throttles and
//! memory.
//!
//! The nodes run on a simulated kernel, whose disks (volumes) and descriptors the checks inspect
//! directly. The object store of tiered storage is a volume too. `must` retries a check, and fails
//! the run if it never passes.

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::{Context as _, Result, bail, ensure};
use ottla_base::TopicPartition;
use ottla_base::ids::{CONSUMER_OFFSETS_TOPIC, uuid_to_string};
use ottla_client::configs::{ConfigResource, ConfigSource, ResourceKind};
use ottla_client::transactions::TransactionFilter;
use tokio::time::sleep;
use tracing::info;

use super::limits::MayTake;
use super::must;
use super::recovery::PROBE_TOPIC;
use crate::c_library::allocated_bytes;
use crate::cluster::{CLIENT_ADDRESS, Cluster, any_result, connect};
use crate::guarantees::require;
use crate::guarantees::tolerances::{
    OBJECTS_OUTLIVE_INTERRUPTED_DELETION, OBJECTS_OUTLIVE_LATE_UPLOAD,
    OFFSETS_OUTLIVE_TOPIC_AFTER_FAILOVER, STRAY_REPLICAS_STAY,
};
use crate::kernel::{self, VolumeId};
use crate::node::{Node, path};
use crate::observer;
use crate::report::fail;

/// Number of times per second that the threads of a node may be scheduled.
const STEPS_PER_S_MAX: u64 = 30_000;
const BUSY_WINDOW_S: u64 = 5;
/// Heap memory of an idle node without topics.
const IDLE_BYTES_MAX: usize = 32 << 20;
const TEMPORARY_SUFFIXES: [&str; 5] = [".deleted", ".cleaned", ".swap", "-delete", "-future"];

/// Ends the run if the threads of a node are scheduled too often.
pub async fn watch_for_busy_loops(cluster: &Cluster) {
    loop {
        sleep(Duration::from_secs(BUSY_WINDOW_S)).await;

        for process in cluster.nodes().into_iter().filter_map(Node::process) {
            let (name, steps) = kernel::with(|kernel| {
                let process = &mut kernel.processes[process];
                (process.name.clone(), std::mem::take(&mut process.steps))
            });
            if steps > STEPS_PER_S_MAX * BUSY_WINDOW_S {
                fail(format!("{name} is in a busy loop"));
            }
        }
    }
}

/// Checks that no transaction is open and no throttle is set.
pub async fn check_transactions_and_throttles(cluster: &Cluster) -> Result<()> {
    let client = connect().await?;

    let transactions = client
        .list_transactions(&TransactionFilter::default())
        .await?;
    for transaction in transactions {
        let has_ended = transaction.state == "Empty" || transaction.state.starts_with("Complete");
        ensure!(has_ended, "{transaction:?}");
    }

    let topics = client
        .all_topics()
        .await?
        .into_iter()
        .map(|topic| ConfigResource::new(ResourceKind::Topic, topic.name));
    let brokers = cluster
        .brokers()
        .into_iter()
        .map(|node| ConfigResource::new(ResourceKind::Broker, node.id.to_string()));
    for resource in topics.chain(brokers) {
        for entry in client.describe_configs(&resource).await? {
            let is_throttle =
                entry.name.contains("throttled") && entry.source != ConfigSource::Default;
            ensure!(
                !is_throttle,
                "{resource:?} has {}={:?}",
                entry.name,
                entry.value
            );
        }
    }
    Ok(())
}

/// Checks that the brokers have only the logs that are assigned to them.
pub fn check_replicas(cluster: &Cluster) -> Result<()> {
    let brokers: Vec<_> = cluster.brokers().iter().map(|node| node.id).collect();
    observer::inspect(|world| {
        for log in world.logs.iter().filter(|log| brokers.contains(&log.node)) {
            let Some(id) = log.partition_id().filter(|_| !log.is_metadata()) else {
                continue;
            };

            let state = world.metadata.partition(id);
            require!(
                UNASSIGNED_REPLICAS_ARE_REMOVED,
                state.is_some_and(|state| state.replicas.contains(&log.node)),
                "{log} still exists, but the partition is {state:?}"
            );
        }
        Ok(())
    })
}

/// Deletes all topics of the clients, and waits until nothing is left of them.
pub async fn check_topic_deletion(cluster: &Cluster) -> Result<()> {
    // The object store is searched only for the topics that exist now. A topic that was deleted
    // during the faults may have left objects, because a crash can interrupt the deletion.
    let topics = connect().await?.all_topics().await?;
    let topic_ids: Vec<_> = topics
        .iter()
        .map(|topic| uuid_to_string(topic.id))
        .collect();

    let offsets = [(TopicPartition::new(PROBE_TOPIC, 0), 1)].into();
    must("commit an offset", async || {
        Ok(connect()
            .await?
            .commit_offsets(PROBE_TOPIC, &offsets)
            .await?)
    })
    .await;
    let coordinators = coordinator_epochs();

    info!("deleting all topics");
    must("delete the topics", async || delete_client_topics().await).await;

    must("delete the offsets", async || {
        check_offsets(&coordinators).await
    })
    .await;

    // The internal logs keep creating temporary files. Such a file is a leak only if it exists now
    // and never disappears.
    let old_files = files(cluster);
    must("release all resources", async || {
        check_files(cluster, &old_files).context(MayTake::CLEANUP)?;
        cluster
            .nodes()
            .into_iter()
            .try_for_each(check_node)
            .context(MayTake::CLEANUP)?;
        check_store(cluster.store, &topic_ids).context(MayTake::CLEANUP)
    })
    .await;

    for (path, is_late) in objects(cluster.store) {
        info!("{path} remains in the store");
        if is_late {
            OBJECTS_OUTLIVE_LATE_UPLOAD.count();
        } else {
            OBJECTS_OUTLIVE_INTERRUPTED_DELETION.count();
        }
    }
    Ok(())
}

/// Returns the leader epoch of each partition of the group coordinators.
fn coordinator_epochs() -> Vec<i32> {
    let image = observer::inspect(|world| world.metadata.image().clone());
    let topic = image.topics.by_name(CONSUMER_OFFSETS_TOPIC);
    let partitions = topic.iter().flat_map(|topic| topic.partitions.values());
    partitions.map(|state| state.leader_epoch).collect()
}

/// Checks that the group with the name of the probe topic has no offsets. `coordinators` has the
/// leader epochs from before the deletion.
async fn check_offsets(coordinators: &[i32]) -> Result<()> {
    let offsets = connect().await?.group_offsets(PROBE_TOPIC).await?;
    require!(
        OFFSETS_END_WITH_TOPIC,
        offsets.is_empty()
            || OFFSETS_OUTLIVE_TOPIC_AFTER_FAILOVER.excuses(coordinator_epochs() != coordinators),
        "a group still has {offsets:?}"
    );
    Ok(())
}

async fn delete_client_topics() -> Result<()> {
    let client = connect().await?;
    for topic in client.all_topics().await? {
        if !topic.name.starts_with("__") {
            any_result(client.delete_topics(&[&topic.name]).await?)?;
        }
    }
    Ok(())
}

/// Checks that no segment and no temporary file of a client's topic remains, and that the internal
/// logs have removed the temporary files among `old_files`.
fn check_files(cluster: &Cluster, old_files: &BTreeSet<String>) -> Result<()> {
    for file in files(cluster) {
        let is_internal = file.contains("/__");
        let is_temporary = TEMPORARY_SUFFIXES
            .iter()
            .any(|suffix| file.ends_with(suffix));
        let is_leaked = if is_internal {
            is_temporary && old_files.contains(&file)
        } else {
            is_temporary || file.ends_with(".log")
        };

        // The quarantine is a stray directory too.
        let is_set_aside = file.contains("-stray");
        ensure!(
            !is_leaked || STRAY_REPLICAS_STAY.excuses(is_set_aside),
            "{file} still exists"
        );
    }
    Ok(())
}

/// Checks that the object store has no object of these topics.
fn check_store(store: VolumeId, topic_ids: &[String]) -> Result<()> {
    let leaked = objects(store)
        .into_iter()
        .find(|(path, is_late)| !is_late && topic_ids.iter().any(|id| path.contains(id)));
    ensure!(leaked.is_none(), "the store still has {leaked:?}");
    Ok(())
}

/// Returns the path of each object, and whether its upload has completed after its deletion. That
/// happens if a former leader is still uploading while the new one deletes the segment.
pub fn objects(store: VolumeId) -> Vec<(String, bool)> {
    kernel::with(|kernel| {
        let volume = &kernel.volumes[store];
        let paths = volume.walk().into_iter().map(|(path, _)| path);
        let mark = |path: String| {
            let is_late = volume.failed_removals.contains(&path);
            (path, is_late)
        };
        paths
            .filter(|path| is_complete_object(path))
            .map(mark)
            .collect()
    })
}

/// The simulated store is a file system. Unlike a real object store, it also lists directories,
/// which have no extension, and incomplete uploads, which have a `#` in their names.
fn is_complete_object(path: &str) -> bool {
    let has_extension = path.contains('.');
    let is_incomplete_upload = path.contains('#');
    has_extension && !is_incomplete_upload
}

/// Returns the paths of the files and directories of all nodes.
fn files(cluster: &Cluster) -> BTreeSet<String> {
    let mut files = BTreeSet::new();
    for node in cluster.nodes() {
        for &volume in &node.volumes {
            let root = path(volume);
            let entries = kernel::with(|kernel| kernel.volumes[volume].walk());
            files.extend(entries.into_iter().map(|(file, _)| format!("{root}{file}")));
        }
    }
    files
}

/// Checks the descriptors and the heap memory of an idle node.
fn check_node(node: &Node) -> Result<()> {
    let Some(process) = node.process() else {
        bail!("{} is down", node.name)
    };

    let deleted = kernel::with(|kernel| kernel.deleted_open_files(process));
    ensure!(
        deleted.is_empty(),
        "{} keeps deleted files open: {deleted:?}",
        node.name
    );

    let mut closed = kernel::with(|kernel| kernel.closed_by_peer(process));
    closed.retain(|connection| *connection.remote.ip() == CLIENT_ADDRESS);
    ensure!(
        closed.is_empty(),
        "{} keeps connections that the clients have closed: {closed:?}",
        node.name
    );

    let bytes = allocated_bytes(process);
    tracing::debug!(bytes, "heap memory of {}", node.name);
    ensure!(
        bytes <= IDLE_BYTES_MAX,
        "{} still has {bytes} bytes of heap memory",
        node.name
    );
    Ok(())
}

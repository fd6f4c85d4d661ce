//! Checks that the nodes release their resources: CPU, files, objects, connections, throttles and
//! memory.

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::{Result, ensure};
use ottla_base::ids::uuid_to_string;
use ottla_client::configs::{ConfigResource, ConfigSource, ResourceKind};
use ottla_client::transactions::TransactionFilter;
use tokio::time::sleep;
use tracing::info;

use super::must;
use crate::c_library::allocated_bytes;
use crate::cluster::{CLIENT_ADDRESS, Cluster, connect};
use crate::kernel::{self, VolumeId};
use crate::node::{Node, path};
use crate::report::fail;

/// Number of times per second that the threads of a node may be scheduled.
const STEPS_PER_S_MAX: u64 = 30_000;
const BUSY_WINDOW_S: u64 = 5;
/// Heap memory of an idle node without topics.
const IDLE_BYTES_MAX: usize = 32 << 20;
const TEMPORARY_SUFFIXES: [&str; 5] = [".deleted", ".cleaned", ".swap", "-delete", "-future"];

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

/// Deletes all topics of the clients, and waits until nothing is left of them.
pub async fn check(cluster: &Cluster) -> Result<()> {
    // Objects may remain if the brokers crash during the deletion of a topic, so only these topics
    // count.
    let ids: Vec<_> = connect()
        .await?
        .all_topics()
        .await?
        .iter()
        .map(|topic| uuid_to_string(topic.id))
        .collect();
    info!("deleting all topics");
    must("delete the topics", async || {
        let client = connect().await?;
        for topic in client
            .all_topics()
            .await?
            .iter()
            .filter(|topic| !topic.name.starts_with("__"))
        {
            crate::cluster::any(client.delete_topics(&[&topic.name]).await?)?.1?;
        }
        Ok(())
    })
    .await;
    // The internal logs keep creating temporary files.
    let old = files(cluster);
    must("release all resources", async || {
        for file in files(cluster) {
            let is_internal = file.contains("/__");
            let is_temporary = TEMPORARY_SUFFIXES
                .iter()
                .any(|suffix| file.ends_with(suffix));
            let is_leaked = if is_internal {
                is_temporary && old.contains(&file)
            } else {
                is_temporary || file.ends_with(".log")
            };
            ensure!(
                !is_leaked || file.contains("-stray") || file.contains("quarantine"),
                "{file} still exists"
            );
        }
        cluster.nodes().into_iter().try_for_each(check_node)?;
        // Names with `#` are incomplete uploads, which only a store in a file system shows.
        let mut objects = kernel::with(|kernel| kernel.volumes[cluster.store].walk());
        // A former leader can complete an upload after its deletion.
        kernel::with(|kernel| {
            objects
                .retain(|(path, _)| !kernel.volumes[cluster.store].failed_removals.contains(path))
        });
        let object = objects.iter().find(|(path, _)| {
            path.contains('.') && !path.contains('#') && ids.iter().any(|id| path.contains(id))
        });
        ensure!(object.is_none(), "the store still has {object:?}");
        Ok(())
    })
    .await;
    Ok(())
}

fn files(cluster: &Cluster) -> BTreeSet<String> {
    let of_volume = |volume: &VolumeId| {
        let (root, files) = (
            path(*volume),
            kernel::with(|kernel| kernel.volumes[*volume].walk()),
        );
        files
            .into_iter()
            .map(move |(file, _)| format!("{root}{file}"))
    };
    cluster
        .nodes()
        .iter()
        .flat_map(|node| &node.volumes)
        .flat_map(of_volume)
        .collect()
}

/// Checks that no transaction is open and no throttle is set.
pub async fn check_state(cluster: &Cluster) -> Result<()> {
    let client = connect().await?;
    for transaction in client
        .list_transactions(&TransactionFilter::default())
        .await?
    {
        ensure!(
            transaction.state == "Empty" || transaction.state.starts_with("Complete"),
            "{transaction:?}"
        );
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

fn check_node(node: &Node) -> Result<()> {
    let Some(process) = node.process() else {
        anyhow::bail!("{} is down", node.name)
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

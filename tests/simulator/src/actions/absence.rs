//! A node misses so much that it cannot catch up from the logs.
//!
//! Other faults end before the quorum leader deletes its log, which it does once a minute. This one
//! lasts until the node needs a metadata snapshot. By then, retention, compaction and uploads have
//! often passed its replicas too.

use std::time::Duration;

use anyhow::Result;
use ottla_client::NewTopic;
use ottla_kraft::metadata_log::snapshot_file::SnapshotId;
use tokio::time::sleep;

use super::impairments::Impairment;
use super::{OPERATIONS, choose};
use crate::checks::recovery::await_recovery;
use crate::cluster::{Cluster, any, connect_to};
use crate::injector::quorum_leader;
use crate::load::{create, new_topic};
use crate::observer::{self, World};
use crate::report::now;
use crate::scenario::run_all;

const ABSENCE_MAX: Duration = Duration::from_secs(70);
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Keeps a node away while a topic is deleted or replaced, and other operations run.
pub async fn long_absence(cluster: &'static Cluster) -> Result<()> {
    let node = any(cluster.nodes_where(|node| cluster.quorum_survives(node)))?;
    let others = cluster.nodes_where(|other| other.is_broker && other.id != node.id);
    let impairment = any([
        Impairment::Crash,
        Impairment::Pause,
        Impairment::CutFromNodes,
        Impairment::CutFromControllers,
    ])?;

    // Other operations expect that a topic with this prefix may disappear.
    let topic = NewTopic {
        partitions: Some(cluster.plan.brokers as i32),
        ..new_topic(cluster, &format!("stream{}", fastrand::u32(..)))
    };
    create(&topic).await;
    sleep(POLL_INTERVAL).await;

    let impaired = impairment.apply(cluster, node).await;
    let end = now() + ABSENCE_MAX;
    let absence = async {
        while now() < end && observer::inspect(|it| needs_snapshot(it, node.id)) != Some(true) {
            sleep(POLL_INTERVAL).await;
        }
        drop(impaired);
    };

    let deletion = async {
        // Until the node is fenced, the client could send its request there.
        sleep(cluster.plan.session_timeout() + 5 * POLL_INTERVAL).await;
        let client = connect_to(&others).await?;
        client.delete_topics(&[&topic.name]).await?;

        if fastrand::bool() {
            let validate_only = false;
            client
                .create_topic(&new_topic(cluster, &topic.name), validate_only)
                .await?;
        }
        Ok(())
    };

    let operations = run_all(cluster, choose(cluster, OPERATIONS, 3..=6));
    let ((), (), result) = tokio::join!(absence, operations, deletion);

    // A restart in a later round would clean up after a wrong load of the snapshot.
    await_recovery(cluster).await;
    result
}

/// Returns whether the quorum leader has deleted the records that a node needs next.
fn needs_snapshot(world: &World<'_>, node: i32) -> Option<bool> {
    let leader = world.logs.metadata_log(quorum_leader(world)?)?;
    let mut names = leader.directory(world.kernel).entries.keys();
    let oldest = names.find_map(|name| SnapshotId::parse(name))?;
    Some(oldest.end_offset > world.logs.metadata_log(node)?.end_offset())
}

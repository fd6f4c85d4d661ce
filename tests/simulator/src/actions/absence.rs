//! A node misses so much that it cannot catch up from the logs.
//!
//! Other faults end before the quorum leader deletes its log, which it does once a minute. This one
//! lasts until the node needs a metadata snapshot. By then, retention, compaction and uploads have
//! often passed its replicas too.

use std::time::Duration;

use anyhow::{Context as _, Result};
use ottla_client::{NewPartitions, NewTopic};
use ottla_kraft::metadata_log::snapshot_file::SnapshotId;
use tokio::time::sleep;

use super::impairments::Impairment;
use super::{OPERATIONS, choose};
use crate::checks::recovery::await_recovery;
use crate::cluster::{Cluster, any, connect, connect_to, one_in};
use crate::injector::quorum_leader;
use crate::load::{Stream, new_topic};
use crate::observer::{self, World};
use crate::report::now;
use crate::scenario::run_all;

const ABSENCE_MAX: Duration = Duration::from_secs(70);
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Keeps a node away while a topic is replaced, and other operations run.
pub async fn long_absence(cluster: &'static Cluster) -> Result<()> {
    // Other operations expect that a topic with this prefix may disappear.
    let name = format!("stream{}", fastrand::u32(..));
    let expires = false;
    let stream = Stream::start(cluster, &name, expires).await;
    stream.may_lose_records.set(true);

    let result = keep_away(cluster, &name).await;
    stream.stop();
    result
}

async fn keep_away(cluster: &'static Cluster, topic: &str) -> Result<()> {
    let image = observer::inspect(|world| world.metadata.image().clone());
    let state = image.topics.by_name(topic).context("the topic is gone")?;
    let replicas = &state.partitions[&0].replicas;

    // The node will find one of its partitions replaced, and this one deleted.
    let further = NewPartitions {
        topic: topic.to_owned(),
        total: state.partitions.len() as i32 + 1,
        assignment: vec![replicas.clone()],
    };
    let validate_only = false;
    connect()
        .await?
        .add_partitions(&[further], validate_only)
        .await?;
    sleep(3 * POLL_INTERVAL).await;

    let wants_controller = one_in(5);
    let node = any(cluster.nodes_where(|node| {
        let is_wanted = if wants_controller {
            node.is_controller
        } else {
            replicas.contains(&node.id)
        };
        is_wanted && cluster.quorum_survives(node)
    }))?;
    let others = cluster.nodes_where(|other| other.is_broker && other.id != node.id);
    let impairment = any([
        Impairment::Crash,
        Impairment::Stop,
        Impairment::Pause,
        Impairment::CutFromNodes,
        Impairment::CutFromControllers,
    ])?;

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
        client.delete_topics(&[topic]).await?;

        let successor = NewTopic {
            partitions: None,
            assignment: vec![replicas.clone()],
            ..new_topic(cluster, topic)
        };
        Ok(client.create_topic(&successor, validate_only).await?)
    };

    // Without a further voter, the quorum could lack a majority for the whole time.
    let mut operations = choose(cluster, OPERATIONS, 3..=6);
    operations.retain(|action| action.name != "change_voters");
    let ((), (), result) = tokio::join!(absence, run_all(cluster, operations), deletion);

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

//! Procedures in which a fault stays while the cluster is checked.
//!
//! A cluster that recovers only after all faults have ended is not available. As in the liveness
//! mode of TigerBeetle's simulator, only a sufficient set of nodes is healed, and must make
//! progress without the others.

use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use futures::future::join_all;
use ottla_base::TopicPartition;
use tokio::time::timeout;

use super::faults::set_faults;
use super::impairments::Impairment;
use super::procedures::with_faults;
use crate::checks::recovery::{self, PROBE_TOPIC};
use crate::checks::{availability, must, must_despite_faults};
use crate::cluster::{Cluster, any, one_in};
use crate::guarantees::table::{HEALTH_NAMES_CAUSE, PROGRESS_WITH_SUFFICIENT_NODES};
use crate::guarantees::tolerances::LEADER_WITH_SESSION_STAYS;
use crate::kernel::{Faults, VolumeId};
use crate::node::Node;
use crate::{injector, observer};

/// The impairments after which the quorum and the controller must replace a node.
const LASTING_IMPAIRMENTS: [Impairment; 6] = [
    Impairment::Crash,
    Impairment::Pause,
    Impairment::Isolation,
    Impairment::CutFromNodes,
    Impairment::CutFromControllers,
    Impairment::CutFromControllers,
];
/// Time after which a write counts as stalled.
const STALLED_AFTER: Duration = Duration::from_secs(8);

/// Some nodes fail during other faults, and stay impaired until the others have made progress.
pub async fn outage(cluster: &'static Cluster) -> Result<()> {
    let absent = choose_dispensable_nodes(cluster);
    ensure!(!absent.is_empty(), "all nodes are needed");
    let mut failures = Vec::new();
    for node in &absent {
        failures.push((*node, any(LASTING_IMPAIRMENTS)?));
    }

    // The first transaction creates the coordinator's topic, which may need all brokers.
    must("commit a transaction", async || {
        recovery::write_to_all_partitions(Some("probe")).await
    })
    .await;

    let impair = || join_all(failures.iter().map(|(node, it)| it.apply(cluster, node)));
    let _impaired = with_faults(cluster, async { impair().await }).await;
    // The other faults may have resumed a node, or changed an address.
    let _still_impaired = impair().await;

    let guarantee = &PROGRESS_WITH_SUFFICIENT_NODES;
    must_despite_faults(guarantee, "continue without some nodes", async || {
        availability::check_without(cluster, &absent).await
    })
    .await;
    Ok(())
}

/// Chooses nodes without which a majority of the voters and the minimum ISR of each partition
/// remain: one node, or as many as possible.
fn choose_dispensable_nodes(cluster: &Cluster) -> Vec<&'static Node> {
    let mut candidates = cluster.nodes();
    fastrand::shuffle(&mut candidates);
    if fastrand::bool() {
        let leader = observer::inspect(injector::quorum_leader);
        candidates.sort_by_key(|node| Some(node.id) != leader);
    }

    let voters = cluster.nodes_where(|node| node.is_voter.get()).len();
    let mut spare_voters = voters.saturating_sub(1) / 2;
    let mut spare_replicas = cluster.plan.replication_factor - cluster.plan.min_isr;
    candidates.retain(|node| {
        let votes = usize::from(node.is_voter.get());
        let replicas = usize::from(node.is_broker);
        let is_dispensable = votes <= spare_voters && replicas <= spare_replicas;
        if is_dispensable {
            spare_voters -= votes;
            spare_replicas -= replicas;
        }
        is_dispensable
    });

    if one_in(3) {
        candidates.truncate(1);
    }
    candidates
}

/// A leader keeps its session, but its disk hangs or its followers cannot reach it. Apache Kafka
/// does not replace such a leader, so the health check must direct the operator to it.
pub async fn stalled_leader(cluster: &'static Cluster) -> Result<()> {
    ensure!(
        cluster.plan.replication_factor > 1,
        "there are no followers"
    );
    let index = fastrand::i32(0..cluster.plan.brokers as i32);
    let (leader, volume) = locate_probe_leader(index).context("the partition has no leader")?;
    let node = any(cluster.nodes_where(|node| node.id == leader))?;

    // A broker whose metadata log hangs fails in another way.
    let has_hanging_disk = volume != node.volumes[0] && !one_in(3);
    let _impaired = if has_hanging_disk {
        let faults = Faults {
            hangs: true,
            ..Faults::default()
        };
        set_faults(volume, faults);
        None
    } else {
        Some(Impairment::CutFromBrokers.apply(cluster, node).await)
    };

    // Neither fault has a symptom without a write.
    let write = async || recovery::write_to_all_partitions(None).await;
    let has_stalled = !matches!(timeout(STALLED_AFTER, write()).await, Ok(Ok(())));
    let can_continue_alone = !has_hanging_disk && cluster.plan.min_isr == 1;
    if has_stalled && !can_continue_alone {
        LEADER_WITH_SESSION_STAYS.count();
    }

    let partition = TopicPartition::new(PROBE_TOPIC, index);
    must_despite_faults(&HEALTH_NAMES_CAUSE, "report a stalled leader", async || {
        let partition = (!has_hanging_disk).then_some(&partition);
        availability::check_stall_is_reported(cluster, node, partition).await
    })
    .await;

    if can_continue_alone {
        let guarantee = &PROGRESS_WITH_SUFFICIENT_NODES;
        must_despite_faults(guarantee, "write without followers", write).await;
    }
    if has_hanging_disk {
        set_faults(volume, Faults::default());
    }
    Ok(())
}

/// Returns the leader of a partition of the probe topic, and the volume of its log.
fn locate_probe_leader(index: i32) -> Option<(i32, VolumeId)> {
    observer::inspect(|world| {
        let leader = world.metadata.image().partition(PROBE_TOPIC, index)?.leader;
        let log = world.logs.iter().find(|log| {
            (log.node, log.topic.as_str(), log.partition) == (leader, PROBE_TOPIC, index)
        })?;
        Some((leader, log.id.0))
    })
}

//! Actions that cut the replication between brokers, while these still reach the controller and the
//! clients. Most use a partition of the probe topic.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use ottla_base::TopicPartition;
use ottla_client::{Client, Election};
use ottla_metadata::image::Partition;
use tokio::task::spawn_local;
use tokio::time::{sleep, timeout};
use tracing::info;

use super::failovers::swap_leaders;
use super::faults::{LinkRules, with_rules};
use crate::checks::recovery::PROBE_TOPIC;
use crate::cluster::{Cluster, any, any_result, connect, one_in};
use crate::guarantees::require;
use crate::kernel::{Effect, Rule};
use crate::load::{ACKS_ALL, Probe};
use crate::node::BROKER_PORT;
use crate::observer;
use crate::report::fail;

/// Time for a change of the ISR. It includes the timeout of a request on a connection that an
/// earlier fault has broken.
const ISR_CHANGE_MAX: Duration = Duration::from_secs(40);
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// Returns the committed state of a partition of the probe topic.
fn state_of(index: i32) -> Result<Arc<Partition>> {
    let image = observer::inspect(|world| world.metadata.image().clone());
    let state = image.partition(PROBE_TOPIC, index);
    state.cloned().context("the partition does not exist")
}

fn any_follower_in_sync(state: &Partition) -> Result<i32> {
    ensure!(state.has_leader(), "the partition is offline");
    any(state.isr.iter().copied().filter(|id| *id != state.leader))
}

/// Returns a rule that resets the connections between some brokers.
fn cut_replication(cluster: &Cluster, brokers: &[i32]) -> Rule {
    let nodes = cluster.nodes_where(|node| brokers.contains(&node.id));
    let addresses: Vec<_> = nodes.iter().map(|node| node.address.get()).collect();
    Rule {
        from: addresses.clone(),
        to: addresses,
        port: Some(BROKER_PORT),
        effect: Effect::Reject,
    }
}

/// Stops all replication, sometimes beyond the write timeout of the coordinators. Afterwards, the
/// waiting writes of all workloads are either committed late, or truncated by new leaders.
pub async fn stall_replication(cluster: &Cluster) -> Result<()> {
    ensure!(
        cluster.plan.replication_factor > 1,
        "there are no followers"
    );
    let brokers: Vec<_> = cluster.brokers().iter().map(|node| node.id).collect();

    let _cut = LinkRules::add(vec![cut_replication(cluster, &brokers)]);
    sleep(Duration::from_secs(any([1, 2, 7])?)).await;
    if !one_in(3) {
        swap_leaders(cluster).await?;
    }
    Ok(())
}

/// Passes the leadership around within an ISR whose members cannot fetch. Each leader writes its
/// own records, so the logs diverge in several epochs that the other replicas lack.
pub async fn alternate_leaders(cluster: &Cluster) -> Result<()> {
    let index = fastrand::i32(0..cluster.plan.brokers as i32);
    let state = state_of(index)?;
    any_follower_in_sync(&state)?;
    let client = connect().await?;

    // The followers learn the high watermark after this write only with their next fetch, so the
    // next leader starts with a lower one.
    Probe::new(state.leader).write(index, ACKS_ALL).await?;

    let mut result = Ok(());
    let alternate = async {
        for _ in 0..fastrand::u8(1..=4) {
            result = write_and_hand_over(&client, index).await;
        }
    };
    with_rules(vec![cut_replication(cluster, &state.replicas)], alternate).await;

    // These writes move the high watermark past the offsets of the requests that still wait.
    sleep(POLL_INTERVAL).await;
    let mut leader = Probe::new(state_of(index)?.leader);
    for _ in 0..6 {
        leader.write(index, 1).await?;
    }
    result
}

/// Leaves uncommitted records and a waiting request on the leader, and elects another replica.
async fn write_and_hand_over(client: &Client, index: i32) -> Result<()> {
    let state = state_of(index)?;
    let successor = any_follower_in_sync(&state)?;

    let leader = state.leader;
    spawn_local(async move { Probe::new(leader).write(index, ACKS_ALL).await });
    let mut old_leader = Probe::new(leader);
    for _ in 0..fastrand::u8(..4) {
        old_leader.write(index, 1).await?;
    }

    hand_over(client, index, &state, successor).await?;

    let mut new_leader = Probe::new(successor);
    for _ in 0..2 {
        new_leader.read_partition(index).await?;
        old_leader.read_partition(index).await?;
    }
    Ok(())
}

/// Makes `successor` the preferred leader of a partition, and requests its election.
async fn hand_over(client: &Client, index: i32, state: &Partition, successor: i32) -> Result<()> {
    let leader = state.leader;
    info!("moving the leader of {PROBE_TOPIC}-{index} from {leader} to {successor}");
    let partition = TopicPartition::new(PROBE_TOPIC, index);
    let mut replicas = state.replicas.clone();
    replicas.sort_by_key(|id| *id != successor);
    let change = (partition.clone(), state.replicas.clone(), Some(replicas));
    any_result(client.reassign_if(&[change]).await?)?;
    client
        .elect_leaders(Election::Preferred, Some(&[partition]))
        .await?;
    Ok(())
}

/// Cuts a follower off from its leader. It must leave the ISR, and return afterwards, within the
/// times that follow from `replica.lag.time.max.ms`.
pub async fn lagging_follower(cluster: &Cluster) -> Result<()> {
    let index = fastrand::i32(0..cluster.plan.brokers as i32);
    let mut state = state_of(index)?;
    let mut follower = any_follower_in_sync(&state)?;
    let cut = LinkRules::add(vec![cut_replication(cluster, &[state.leader, follower])]);

    // If the two brokers swap their roles, the new leader never receives a fetch of its follower.
    if !one_in(3) {
        let client = connect().await?;
        hand_over(&client, index, &state, follower).await?;
        sleep(POLL_INTERVAL).await;

        let swapped = state_of(index)?;
        ensure!(swapped.leader == follower, "the follower was not elected");
        follower = state.leader;
        state = swapped;
    }

    // A follower that has the whole log does not lag. The second batch cannot be part of a
    // response that was in transit.
    let mut result = Ok(());
    let mut leader = Probe::new(state.leader);
    for _ in 0..2 {
        sleep(POLL_INTERVAL).await;
        result = leader.write(index, 1).await;
    }

    // The leader checks its followers twice within the time of the setting.
    if result.is_ok() {
        let limit = cluster.plan.replica_lag_max() * 3 / 2 + ISR_CHANGE_MAX;
        await_isr(index, &state, limit, |isr| !isr.contains(&follower)).await;
    }

    drop(cut);
    await_isr(index, &state, ISR_CHANGE_MAX, |isr| isr.contains(&follower)).await;
    result
}

/// Waits until the ISR is as expected, or until the leader epoch of `start` has ended.
async fn await_isr(
    index: i32,
    start: &Partition,
    limit: Duration,
    is_expected: impl Fn(&[i32]) -> bool,
) {
    let is_pending = |state: Arc<Partition>| {
        state.leader_epoch == start.leader_epoch && !is_expected(&state.isr)
    };
    let changed = timeout(limit, async {
        while state_of(index).is_ok_and(is_pending) {
            sleep(POLL_INTERVAL).await;
        }
    });
    let has_changed = changed.await.is_ok();

    let check = || -> Result<()> {
        require!(
            ISR_FOLLOWS_THE_LAG,
            has_changed,
            "{PROBE_TOPIC}-{index} is still {:?} after {limit:?}",
            state_of(index)?
        );
        Ok(())
    };
    check().unwrap_or_else(|finding| fail(finding));
}

//! Procedures of an operator, and single faults during which the cluster must stay available.
//!
//! Each procedure starts in a healthy simulated cluster. An error only means that it does not apply
//! or was refused. A finding, which is a failed check, is reported with `fail` and ends the run.
//! `must` retries a step, and reports a finding if it never succeeds. A node stays down until its
//! hold, which is named `_down` here, is dropped.
//!
//! The probe topic exists only to test whether writes succeed. Maintenance is the cluster's
//! permission to stop a node without making a partition or the quorum unavailable.

use std::time::Duration;

use anyhow::{Context as _, Result, anyhow, ensure};
use futures::future::join_all;
use ottla_base::ErrorCode;
use ottla_client::quorum::Endpoint;
use ottla_client::{Election, NewTopic};
use ottla_client_operations::balancer::Goal;
use ottla_client_operations::maintenance::roll::{Roll, RollOptions};
use ottla_client_operations::maintenance::{self, Terms, Waiting};
use ottla_config::Address;
use tokio::time::{sleep, timeout};
use tracing::info;

use super::faults::{linger, machines, set_faults, with_rules};
use super::operations::request_goal;
use super::{FAULTS, choose};
use crate::checks::limits::{self, MayTake};
use crate::checks::{must, must_despite_faults, recovery};
use crate::cluster::{BROKER_ID_MAX, Cluster, any, connect, one_in, some, wait_up_to};
use crate::guarantees::table::PROGRESS_WITH_SUFFICIENT_NODES;
use crate::kernel::{self, Crash, Effect, Faults, ProcessId, Rule, VolumeId};
use crate::load::create;
use crate::node::{CONTROLLER_LISTENER, CONTROLLER_PORT, GRACE_PERIOD, Node};
use crate::report::{fail, now};
use crate::scenario::run_all;

const PROMPT_WRITE_MAX: Duration = Duration::from_secs(6);
/// Each maintenance lasts for up to an hour, and must keep all partitions available.
const TERMS: Terms = Terms {
    duration: Duration::from_secs(3600),
    allows_unavailable: false,
};

/// Returns the options to wait for up to `limit` without progress reports.
fn waiting(limit: Duration) -> Waiting<'static> {
    Waiting {
        limit,
        report: &|_| (),
    }
}

fn until_recovery() -> Waiting<'static> {
    waiting(limits::remaining_recovery_time())
}

/// Runs `work` after a random delay, concurrently with up to three faults.
pub async fn with_faults<T>(cluster: &'static Cluster, work: impl Future<Output = T>) -> T {
    let delayed = async {
        wait_up_to(10).await;
        work.await
    };
    let faults = choose(cluster, FAULTS, 0..=3);

    let (result, ()) = tokio::join!(delayed, run_all(cluster, faults));
    result
}

/// Returns whether the quorum and all partitions stay available without this node.
fn is_dispensable(cluster: &Cluster, node: &Node) -> bool {
    let has_spare_replica = cluster.plan.replication_factor > cluster.plan.min_isr;
    cluster.quorum_survives(node) && (!node.is_broker || has_spare_replica)
}

/// Waits until the packets of earlier faults have arrived, and the requests on the connections that
/// they have broken have timed out. The next fault is then the only one.
pub async fn settle() {
    let settled_at = kernel::with(|kernel| kernel.network.settled_at) + limits::REQUEST_TIMEOUT;
    sleep(settled_at.saturating_sub(now()) + Duration::from_secs(4)).await;
}

/// Checks that a write to all partitions of the probe topic succeeds within `PROMPT_WRITE_MAX`, and
/// so has not waited for a session or a request to time out. `when` completes the finding.
async fn write_promptly(when: &str, transactional_id: Option<&str>) {
    let write = recovery::write_to_all_partitions(transactional_id);
    let result = match timeout(PROMPT_WRITE_MAX, write).await {
        Ok(result) => result,
        Err(elapsed) => Err(elapsed.into()),
    };

    if let Err(error) = result {
        fail(error.context(format!("a write failed {when}")));
    }
}

/// Kills a broker and lets it return. Writes must succeed promptly after its return. The time
/// limits are those of `docs/operating/fast-failover.md`, with a wide margin.
pub async fn failover(cluster: &'static Cluster) -> Result<()> {
    let node =
        any(cluster.nodes_where(|node| !node.is_controller && is_dispensable(cluster, node)))?;

    // In half of the runs, the broker has the only replica of a partition, which cannot fail over.
    let unreplicated = NewTopic {
        name: "unreplicated".to_owned(),
        assignment: vec![vec![node.id]],
        ..NewTopic::default()
    };
    if fastrand::bool() {
        create(&unreplicated).await;
    }

    // The first transaction creates the coordinator's topic, which must not delay the timed writes.
    must("commit a transaction", async || {
        recovery::write_to_all_partitions(Some("probe")).await
    })
    .await;
    settle().await;

    kill_and_restart(cluster, node).await;

    recovery::await_recovery(cluster).await;
    connect()
        .await?
        .elect_leaders(Election::Preferred, None)
        .await?;
    write_promptly("after the return of a broker", Some("probe")).await;

    // The result for the topic is ignored, because it may not have been created.
    connect()
        .await?
        .delete_topics(&[&unreplicated.name])
        .await?;
    Ok(())
}

/// Kills a broker and lets its supervisor restart it, at the same address or at a new one.
///
/// With early fencing, the controller moves the leaders as soon as the broker's port refuses
/// connections. If the broker keeps its address, writes must therefore succeed promptly even while
/// it is down.
async fn kill_and_restart(cluster: &Cluster, node: &Node) {
    // Early fencing is the default, and a plan contains the setting only to disable it.
    let is_early_fencing_disabled = cluster
        .plan
        .setting("ottla.broker.early.fencing.enable")
        .is_some();

    if !is_early_fencing_disabled && fastrand::bool() {
        let _down = node.crash(Crash::Kill);
        write_promptly("after the end of a broker", None).await;
    } else {
        // The hold is released at once, so the broker returns immediately with its new address.
        let down = node.relocate();
        drop(down);
    }
}

/// A node lacks disk space or file descriptors until the others have taken over (decisions 19 and
/// 25).
pub async fn exhaustion(cluster: &'static Cluster) -> Result<()> {
    let node = any(cluster.nodes_where(|node| is_dispensable(cluster, node)))?;
    let process = node.process().context("the node is down")?;
    let lacks_descriptors = one_in(4);
    let volume = *any(&node.volumes)?;
    let resource = if lacks_descriptors {
        Resource::Descriptors(process)
    } else {
        Resource::DiskSpace(volume)
    };

    info!("exhausting {}", node.name);
    resource.set_exhausted(true);
    linger(cluster).await;

    must_despite_faults(
        &PROGRESS_WITH_SUFFICIENT_NODES,
        "write without a node",
        async || {
            for _ in 0..20 {
                recovery::write_to_all_partitions(None).await?;
                wait_up_to(4).await;
            }
            Ok(())
        },
    )
    .await;

    resource.set_exhausted(false);
    Ok(())
}

/// A resource that a node can run out of.
#[derive(Clone, Copy)]
enum Resource {
    DiskSpace(VolumeId),
    Descriptors(ProcessId),
}

impl Resource {
    fn set_exhausted(self, is_exhausted: bool) {
        match self {
            Self::DiskSpace(volume) => {
                let faults = Faults {
                    limit_bytes: is_exhausted.then_some(0),
                    ..Faults::default()
                };
                set_faults(volume, faults);
            }
            Self::Descriptors(process) => kernel::with(|kernel| {
                kernel.processes[process].is_out_of_descriptors = is_exhausted;
            }),
        }
    }
}

/// Some brokers refuse connections for less than a session timeout. No partition may fall below its
/// minimum ISR (decision 13).
///
/// The controller takes a refused connection as a hint that the broker has failed, but a restarting
/// proxy causes the same symptom. Runs with other timeouts than the defaults are skipped, because a
/// timeout could also shrink an ISR.
pub async fn proxy_restart(cluster: &'static Cluster) -> Result<()> {
    ensure!(
        cluster.plan.setting("replica.lag.time.max.ms").is_none(),
        "followers may leave the ISR"
    );
    ensure!(
        cluster.plan.setting("broker.session.timeout.ms").is_none(),
        "sessions may expire"
    );
    settle().await;

    refuse_connections_briefly(cluster).await?;
    watch_min_isr(cluster).await
}

/// Resets the connections of some brokers, and refuses new ones for up to a second.
async fn refuse_connections_briefly(cluster: &Cluster) -> Result<()> {
    let brokers = some(cluster.nodes_where(|node| !node.is_controller));
    let to: Vec<_> = brokers.iter().map(|node| node.address.get()).collect();
    let mut connections = kernel::with(|kernel| kernel.network.open_connections());
    connections.retain(|connection| to.contains(connection.local.ip()));
    // A running broker always has connections, so there are none only if no broker was chosen.
    ensure!(!connections.is_empty(), "all brokers are controllers");

    kernel::with(|kernel| {
        for connection in connections {
            kernel.reset(connection);
        }
    });
    let reject = Rule {
        from: machines(cluster),
        to,
        port: None,
        effect: Effect::Reject,
    };
    with_rules(vec![reject], wait_up_to(1)).await;
    Ok(())
}

/// Polls the partitions for several seconds, and reports a finding if an ISR is below its minimum.
async fn watch_min_isr(cluster: &Cluster) -> Result<()> {
    let client = connect().await?;
    for _ in 0..20 {
        for topic in client.all_topics().await? {
            let unavailable = topic
                .partitions
                .iter()
                .find(|partition| partition.isr.len() < cluster.plan.min_isr);
            if let Some(partition) = unavailable {
                fail(format!(
                    "a restart of a proxy has made {} unavailable: {partition:?}",
                    topic.name
                ));
            }
        }
        wait_up_to(1).await;
    }
    Ok(())
}

/// Stops nodes that are in maintenance. Writes must succeed while they are down.
async fn restart(nodes: Vec<&Node>) {
    let start = now();
    let _down = join_all(nodes.iter().map(|node| node.stop())).await;
    if now() >= start + GRACE_PERIOD {
        fail("a node in maintenance has not stopped");
    }

    wait_up_to(20).await;
    if let Err(error) = recovery::write_to_all_partitions(None).await {
        fail(error.context("a write failed during maintenance"));
    }
}

/// Several operators request maintenance at the same time, and each stops its node if that is
/// granted.
pub async fn maintain(cluster: &'static Cluster) -> Result<()> {
    let attempts = some(cluster.nodes()).into_iter().map(maintain_node);
    let mut results = join_all(attempts).await;

    let is_any_granted = results.iter().any(|result| result.is_ok());
    if is_any_granted {
        return Ok(());
    }

    // All requests have failed, so return the error of the last one.
    results.pop().context("no node")?
}

/// Requests maintenance for a node, and restarts the node if that is granted.
async fn maintain_node(node: &Node) -> Result<()> {
    wait_up_to(2).await;

    // The client is closed before the node restarts.
    let granted = {
        let client = connect().await?;
        maintenance::begin(&client, &[node.id], TERMS, waiting(Duration::from_secs(20))).await
    };
    if granted.is_ok() {
        restart(vec![node]).await;
    }

    // A request that has failed may still have taken effect, so the maintenance is always ended.
    must("end the maintenance", async || {
        let client = connect().await?;
        Ok(maintenance::end_when_in_sync(&client, &[node.id], until_recovery()).await?)
    })
    .await;

    granted?;
    Ok(())
}

/// Restarts the dispensable brokers and voters with the steps of a rolling restart, which must
/// succeed.
pub async fn roll(cluster: &'static Cluster) -> Result<()> {
    let nodes: Vec<_> = cluster
        .nodes_where(|node| {
            is_dispensable(cluster, node) && (node.is_broker || node.is_voter.get())
        })
        .iter()
        .map(|node| node.id)
        .collect();
    ensure!(!nodes.is_empty(), "no node can be stopped");

    if let Err(error) = roll_nodes(cluster, nodes).await {
        fail(error.context("a rolling restart failed"));
    }
    Ok(())
}

async fn roll_nodes(cluster: &Cluster, nodes: Vec<i32>) -> Result<()> {
    let client = connect().await?;
    let options = RollOptions {
        nodes,
        by_rack: false,
        terms: TERMS,
    };
    let mut roll = Roll::plan(&client, options).await?;

    while !roll.pending.is_empty() {
        let mut step = roll.begin_step(&client, until_recovery()).await?;
        restart(cluster.nodes_where(|node| step.ids().contains(&node.id))).await;
        step.restarted(&client, until_recovery()).await?;
        roll.end_step(&client, step, until_recovery()).await?;
    }
    Ok(())
}

/// Replaces some or all voters of a dynamic quorum with new machines. Running nodes keep their
/// bootstrap servers.
pub async fn replace_controllers(cluster: &'static Cluster) -> Result<()> {
    ensure!(cluster.plan.has_dynamic_quorum, "the quorum is static");

    for old in some(cluster.nodes_where(|node| node.is_voter.get())) {
        let new = cluster.add_controller();
        new.format(&cluster.plan, &[])?;

        with_faults(cluster, async {
            must("add a voter", async || add_voter(new).await).await;
            must("remove a voter", async || remove_voter(old).await).await;
        })
        .await;
        recovery::await_recovery(cluster).await;

        // The removal counts as done as soon as a leader no longer lists the voter. That leader may
        // have failed before it committed the change, so the removal is repeated in the recovered
        // cluster.
        must("remove a voter", async || remove_voter(old).await).await;
        if !old.is_broker {
            cluster.retire(old).await;
        }
    }
    Ok(())
}

/// Makes an observer a voter, unless it already is one.
async fn add_voter(node: &Node) -> Result<()> {
    let client = connect().await?;
    let quorum = client.describe_quorum().await?;

    let is_voter = quorum.voters.iter().any(|voter| voter.id == node.id);
    if !is_voter {
        let observer = quorum
            .observers
            .iter()
            .find(|observer| observer.id == node.id)
            .context("it is no observer")?;
        let address = Address {
            host: node.name.clone(),
            port: CONTROLLER_PORT,
        };
        let endpoint = Endpoint {
            listener: CONTROLLER_LISTENER.to_owned(),
            address,
        };
        client
            .add_voter(node.id, observer.directory, &[endpoint])
            .await?;
    }

    set_is_voter(node, true);
    Ok(())
}

/// Removes a node from the voters, if it still is one.
async fn remove_voter(node: &Node) -> Result<()> {
    let client = connect().await?;
    let quorum = client.describe_quorum().await?;

    if let Some(voter) = quorum.voters.iter().find(|voter| voter.id == node.id) {
        client.remove_voter(node.id, voter.directory).await?;
    }

    set_is_voter(node, false);
    Ok(())
}

fn set_is_voter(node: &Node, is_voter: bool) {
    info!(is_voter, "changed the role of {}", node.name);
    node.is_voter.set(is_voter);
}

/// Adds a broker, and lets the balancer move replicas to it during faults.
pub async fn add_broker(cluster: &'static Cluster) -> Result<()> {
    // The clients know only the ids up to `BROKER_ID_MAX`.
    let has_free_id = cluster.next_broker_id.get() <= BROKER_ID_MAX;
    let has_grown = cluster.brokers().len() > cluster.plan.brokers;
    ensure!(has_free_id && !has_grown, "there are enough brokers");

    let node = cluster.add_broker();
    node.format(&cluster.plan, &[])?;
    with_faults(cluster, request_goal(Goal::Fill(node.id))).await
}

/// Drains a broker during faults, then stops and unregisters it.
pub async fn decommission(cluster: &'static Cluster) -> Result<()> {
    ensure!(
        cluster.brokers().len() > cluster.plan.replication_factor,
        "all brokers are needed"
    );
    let node = any(cluster.nodes_where(|node| !node.is_controller))?;

    // As in Apache Kafka, partitions that are added during a reassignment can get more replicas.
    let topics = connect().await?.all_topics().await?;
    let fit_on_others = topics
        .iter()
        .flat_map(|topic| &topic.partitions)
        .all(|partition| partition.replicas.len() < cluster.brokers().len());
    ensure!(fit_on_others, "a partition needs all brokers");

    info!("draining {}", node.name);
    let start_drain = must("start a drain", async || {
        request_goal(Goal::Drain(node.id)).await
    });
    with_faults(cluster, start_drain).await;

    must("drain a broker", async || {
        for topic in connect().await?.all_topics().await? {
            let remaining = topic
                .partitions
                .iter()
                .find(|partition| partition.replicas.contains(&node.id));
            if let Some(partition) = remaining {
                return Err(anyhow!("{} has {partition:?}", topic.name).context(MayTake::MOVES));
            }
        }
        Ok(())
    })
    .await;

    cluster.retire(node).await;
    must("unregister a broker", async || {
        match connect().await?.unregister_broker(node.id).await {
            Err(error) if error.code() == Some(ErrorCode::BrokerIdNotRegistered) => Ok(()),
            result => Ok(result?),
        }
    })
    .await;
    Ok(())
}

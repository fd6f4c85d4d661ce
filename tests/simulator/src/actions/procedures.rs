//! Procedures of an operator, and faults during which the cluster must stay available.

use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use futures::future::join_all;
use ottla_client::quorum::Endpoint;
use ottla_client::{Election, NewTopic};
use ottla_client_operations::balancer::Goal;
use ottla_client_operations::maintenance::roll::{Roll, RollOptions};
use ottla_client_operations::maintenance::{self, Terms, Waiting};
use ottla_config::Address;
use tokio::time::{sleep, timeout};
use tracing::info;

use super::faults::{DURATION_MAX_S, harmless_crash, machines, set_faults, with_rules};
use super::operations::request_goal;
use super::{FAULTS, choose};
use crate::checks::{RECOVERY_MAX, RETRY_INTERVAL, must, recovery};
use crate::cluster::{BROKER_ID_MAX, Cluster, any, connect, one_in, some, wait_up_to};
use crate::kernel::{self, Crash, Effect, Faults, Rule};
use crate::load::create;
use crate::node::{CONTROLLER_LISTENER, CONTROLLER_PORT, GRACE_PERIOD, Node};
use crate::report::{fail, now};
use crate::scenario::run_all;

const RETRANSMISSION_MAX: Duration = Duration::from_secs(65);
const PROMPT_WRITE_MAX: Duration = Duration::from_secs(6);
const TERMS: Terms = Terms {
    duration: Duration::from_secs(3600),
    allows_unavailable: false,
};

fn waiting(limit: Duration) -> Waiting<'static> {
    Waiting {
        limit,
        report: &|_| (),
    }
}

async fn with_faults<T>(cluster: &'static Cluster, work: impl Future<Output = T>) -> T {
    let delayed = async {
        wait_up_to(20).await;
        work.await
    };
    tokio::join!(delayed, run_all(cluster, choose(cluster, FAULTS, 0..=3))).0
}

fn is_dispensable(cluster: &Cluster, node: &Node) -> bool {
    cluster.quorum_survives(node)
        && (!node.is_broker || cluster.plan.replication_factor > cluster.plan.min_isr)
}

/// A node fails during other faults, and stays down until the others have recovered without it.
pub async fn outage(cluster: &'static Cluster) -> Result<()> {
    let node = any(cluster.nodes_where(|node| is_dispensable(cluster, node)))?;
    let _down = with_faults(cluster, async { node.crash(harmless_crash(cluster, node)) }).await;
    must("recover without a node", async || {
        recovery::check_without(cluster, node).await
    })
    .await;
    Ok(())
}

/// Waits until TCP has retransmitted all packets that earlier faults have dropped, so that the next
/// fault is the only one.
async fn settle() {
    while kernel::with(|kernel| kernel.now < kernel.network.last_drop + RETRANSMISSION_MAX) {
        sleep(RETRY_INTERVAL).await;
    }
    sleep(2 * RETRY_INTERVAL).await;
}

/// Writes must succeed without waiting for a session or a request to time out.
async fn write_promptly(when: &str, transactional_id: Option<&str>) {
    let written = timeout(
        PROMPT_WRITE_MAX,
        recovery::write_to_all_partitions(transactional_id),
    )
    .await;
    if let Err(error) = written.map_err(Into::into).flatten() {
        fail(error.context(format!("a write failed {when}")));
    }
}

/// A broker ends and returns. The times are those of `docs/operating/fast-failover.md`, with a wide
/// margin.
pub async fn failover(cluster: &'static Cluster) -> Result<()> {
    let node =
        any(cluster.nodes_where(|node| !node.is_controller && is_dispensable(cluster, node)))?;
    let unreplicated = NewTopic {
        name: "unreplicated".to_owned(),
        assignment: vec![vec![node.id]],
        ..NewTopic::default()
    };
    if fastrand::bool() {
        create(&unreplicated).await;
    }
    must("commit a transaction", async || {
        recovery::write_to_all_partitions(Some("probe")).await
    })
    .await;
    settle().await;
    if cluster
        .plan
        .setting("ottla.broker.early.fencing.enable")
        .is_none()
        && fastrand::bool()
    {
        let _down = node.crash(Crash::Kill);
        write_promptly("after the end of a broker", None).await;
    } else {
        drop(node.relocate());
    }
    recovery::await_recovery(cluster).await;
    connect()
        .await?
        .elect_leaders(Election::Preferred, None)
        .await?;
    write_promptly("after the return of a broker", Some("probe")).await;
    connect()
        .await?
        .delete_topics(&[&unreplicated.name])
        .await?;
    Ok(())
}

/// A node lacks disk space or file descriptors until the others have taken over (decisions 19 and
/// 25).
pub async fn exhaustion(cluster: &'static Cluster) -> Result<()> {
    let node = any(cluster.nodes_where(|node| is_dispensable(cluster, node)))?;
    let (process, volume) = (
        node.process().context("the node is down")?,
        (!one_in(4)).then_some(*any(&node.volumes)?),
    );
    let set = |is_exhausted: bool| match volume {
        Some(volume) => set_faults(
            volume,
            Faults {
                limit_bytes: is_exhausted.then_some(0),
                ..Faults::default()
            },
        ),
        None => {
            kernel::with(|kernel| kernel.processes[process].is_out_of_descriptors = is_exhausted)
        }
    };
    info!("exhausting {}", node.name);
    set(true);
    wait_up_to(DURATION_MAX_S).await;
    must("write without a node", async || {
        for _ in 0..20 {
            recovery::write_to_all_partitions(None).await?;
            wait_up_to(4).await;
        }
        Ok(())
    })
    .await;
    set(false);
    Ok(())
}

/// Some brokers refuse connections for less than a session timeout. No partition may fall below its
/// minimum ISR (decision 13).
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
    let brokers = some(cluster.nodes_where(|node| !node.is_controller));
    let to: Vec<_> = brokers.iter().map(|node| node.address.get()).collect();
    let mut connections = kernel::with(|kernel| kernel.network.open_connections());
    connections.retain(|connection| to.contains(connection.local.ip()));
    ensure!(!connections.is_empty(), "all brokers are controllers");
    kernel::with(|kernel| {
        connections
            .into_iter()
            .for_each(|connection| kernel.reset(connection))
    });
    with_rules(
        vec![Rule {
            from: machines(cluster),
            to,
            port: None,
            effect: Effect::Reject,
        }],
        wait_up_to(1),
    )
    .await;
    let client = connect().await?;
    for _ in 0..20 {
        for topic in client.all_topics().await? {
            if let Some(partition) = topic
                .partitions
                .iter()
                .find(|partition| partition.isr.len() < cluster.plan.min_isr)
            {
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
    let results = join_all(some(cluster.nodes()).into_iter().map(async |node| {
        wait_up_to(2).await;
        let granted = maintenance::begin(
            &*connect().await?,
            &[node.id],
            TERMS,
            waiting(Duration::from_secs(20)),
        )
        .await;
        if granted.is_ok() {
            restart(vec![node]).await;
        }
        must("end the maintenance", async || {
            let client = connect().await?;
            Ok(maintenance::end_when_in_sync(&client, &[node.id], waiting(RECOVERY_MAX)).await?)
        })
        .await;
        Ok(granted.map(drop)?)
    }));
    results
        .await
        .into_iter()
        .reduce(Result::or)
        .context("no node")?
}

pub async fn roll(cluster: &'static Cluster) -> Result<()> {
    let nodes: Vec<_> = cluster
        .nodes_where(|node| {
            is_dispensable(cluster, node) && (node.is_broker || node.is_voter.get())
        })
        .iter()
        .map(|node| node.id)
        .collect();
    ensure!(!nodes.is_empty(), "no node can be stopped");
    let steps = async {
        let client = connect().await?;
        let mut roll = Roll::plan(
            &client,
            RollOptions {
                nodes,
                by_rack: false,
                terms: TERMS,
            },
        )
        .await?;
        while !roll.pending.is_empty() {
            let mut step = roll.begin_step(&client, waiting(RECOVERY_MAX)).await?;
            restart(cluster.nodes_where(|node| step.ids().contains(&node.id))).await;
            step.restarted(&client, waiting(RECOVERY_MAX)).await?;
            roll.end_step(&client, step, waiting(RECOVERY_MAX)).await?;
        }
        anyhow::Ok(())
    };
    steps
        .await
        .map_err(|error| fail(error.context("a rolling restart failed")))
}

/// Replaces some or all voters of a dynamic quorum with new machines. Running nodes keep their
/// bootstrap servers.
pub async fn replace_controllers(cluster: &'static Cluster) -> Result<()> {
    ensure!(cluster.plan.has_dynamic_quorum, "the quorum is static");
    for old in some(cluster.nodes_where(|node| node.is_voter.get())) {
        let new = cluster.add_node(false, true);
        new.format(&cluster.plan, &[])?;
        with_faults(cluster, async {
            must("add a voter", async || set_voter(new, true).await).await;
            must("remove a voter", async || set_voter(old, false).await).await;
        })
        .await;
        recovery::await_recovery(cluster).await;
        // The change may not have been committed.
        must("remove a voter", async || set_voter(old, false).await).await;
        if !old.is_broker {
            cluster.retire(old).await;
        }
    }
    Ok(())
}

async fn set_voter(node: &Node, is_voter: bool) -> Result<()> {
    let client = connect().await?;
    let quorum = client.describe_quorum().await?;
    match quorum.voters.iter().find(|voter| voter.id == node.id) {
        None if is_voter => {
            let observer = quorum
                .observers
                .iter()
                .find(|observer| observer.id == node.id)
                .context("it is no observer")?;
            let address = Address {
                host: node.name.clone(),
                port: CONTROLLER_PORT,
            };
            client
                .add_voter(
                    node.id,
                    observer.directory,
                    &[Endpoint {
                        listener: CONTROLLER_LISTENER.to_owned(),
                        address,
                    }],
                )
                .await?;
        }
        Some(voter) if !is_voter => client.remove_voter(node.id, voter.directory).await?,
        _ => {}
    }
    info!(is_voter, "changed the role of {}", node.name);
    node.is_voter.set(is_voter);
    Ok(())
}

pub async fn add_broker(cluster: &'static Cluster) -> Result<()> {
    ensure!(
        cluster.next_broker_id.get() <= BROKER_ID_MAX
            && cluster.brokers().len() <= cluster.plan.brokers,
        "there are enough brokers"
    );
    let node = cluster.add_node(true, false);
    node.format(&cluster.plan, &[])?;
    with_faults(cluster, request_goal(Goal::Fill(node.id))).await
}

pub async fn decommission(cluster: &'static Cluster) -> Result<()> {
    ensure!(
        cluster.brokers().len() > cluster.plan.replication_factor,
        "all brokers are needed"
    );
    let node = any(cluster.nodes_where(|node| !node.is_controller))?;
    // As in Apache Kafka, partitions that are added during a reassignment can get more replicas.
    let topics = connect().await?.all_topics().await?;
    ensure!(
        topics
            .iter()
            .flat_map(|topic| &topic.partitions)
            .all(|partition| partition.replicas.len() < cluster.brokers().len()),
        "a partition needs all brokers"
    );
    info!("draining {}", node.name);
    with_faults(
        cluster,
        must("start a drain", async || {
            request_goal(Goal::Drain(node.id)).await
        }),
    )
    .await;
    must("drain a broker", async || {
        for topic in connect().await?.all_topics().await? {
            let remaining = topic
                .partitions
                .iter()
                .find(|partition| partition.replicas.contains(&node.id));
            ensure!(remaining.is_none(), "{} has {remaining:?}", topic.name);
        }
        Ok(())
    })
    .await;
    cluster.retire(node).await;
    must("unregister a broker", async || {
        match connect().await?.unregister_broker(node.id).await {
            Err(error) if error.code() == Some(ottla_base::ErrorCode::BrokerIdNotRegistered) => {
                Ok(())
            }
            result => Ok(result?),
        }
    })
    .await;
    Ok(())
}

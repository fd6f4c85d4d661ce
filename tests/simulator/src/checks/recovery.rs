//! Checks that the cluster recovers, and that `ottla cluster health` agrees.

use std::cell::Cell;
use std::sync::mpsc;

use anyhow::{Context as _, Result, ensure};
use futures::future::join_all;
use ottla_client::producer::Record;
use ottla_client::{Client, NewTopic, Producer, ProducerSettings};
use ottla_client_operations::balancer::{Directive, read_directives};
use ottla_client_operations::health::{Health, State};
use ottla_client_operations::repairs;
use tracing::info;

use super::must;
use crate::cluster::{Cluster, client_config, connect, feature_level, wait_up_to};
use crate::kernel::Crash;
use crate::load::{create, is_compacted};
use crate::node::Node;

const PROBE_TOPIC: &str = "probe";

pub async fn create_probe_topic(cluster: &Cluster) {
    must("start", async || check_nodes(cluster, None)).await;
    create(&NewTopic {
        name: PROBE_TOPIC.to_owned(),
        partitions: Some(cluster.plan.brokers as i32),
        ..NewTopic::default()
    })
    .await;
    await_recovery(cluster).await;
}

/// Waits until all nodes run, all replicas are in sync, all moves are complete, and writes succeed.
pub async fn await_recovery(cluster: &Cluster) {
    must("recover", async || {
        check_nodes(cluster, None)?;
        let client = connect().await?;
        check_partitions(cluster, &client, None).await?;
        check_moves(cluster, &client).await?;
        write_to_all_partitions(None).await?;

        let health = Health::of(&State::read(&client).await?);
        ensure!(
            health.healthy && health.restarting_node().is_none(),
            "the health check reports {health:?}"
        );
        let quorum = client.describe_quorum().await?;
        for node in cluster.nodes() {
            let mut replicas = quorum
                .voters
                .iter()
                .chain(&quorum.observers)
                .filter(|replica| replica.id == node.id);
            ensure!(
                replicas.any(|replica| replica.log_end_offset >= quorum.high_watermark),
                "{} lacks metadata",
                node.name
            );
            node.is_voter
                .set(quorum.voters.iter().any(|voter| voter.id == node.id));
        }
        Ok(())
    })
    .await;
    info!("the cluster has recovered");
}

/// Waits until a scrub finds no damage. It replaces the weekly pass.
pub async fn await_repair(cluster: &Cluster) {
    // The last leader may have had the only copy of uncommitted records. The clients check that no
    // others are dropped.
    if cluster.is_disturbed.get() {
        must("refill the ISRs", async || {
            check_nodes(cluster, None)?;
            let client = connect().await?;
            repairs::accept_losses(&client, &plan_losses(&client).await?).await?;
            check_partitions(cluster, &client, None).await
        })
        .await;
    }
    await_recovery(cluster).await;
    must("repair all damage", async || check_scrub().await).await;
}

/// Cuts the power of all nodes, which may lose acknowledged records. The cluster must recover, and
/// its replicas must agree. Only replicated topics may need an operator who accepts a loss.
pub async fn check_blackout(cluster: &Cluster) -> Result<()> {
    let has_dropped_keys = Cell::new(false);
    join_all(cluster.nodes().into_iter().map(async |node| {
        let _down = node.crash(Crash::PowerLoss);
        wait_up_to(30).await;
    }))
    .await;
    must("recover from a blackout", async || {
        check_nodes(cluster, None)?;
        let client = connect().await?;
        let lost = plan_losses(&client).await?;
        has_dropped_keys
            .update(|has| has || lost.iter().any(|row| is_compacted(&row.offsets.topic)));
        if cluster.plan.replication_factor > 1 {
            repairs::accept_losses(&client, &lost).await?;
        }
        check_partitions(cluster, &client, None).await?;
        check_scrub().await
    })
    .await;
    await_recovery(cluster).await;
    // Compacted replicas can differ if the repair could not use an outdated one (decision 4), or
    // after an election without ELR.
    let may_differ = (has_dropped_keys.get()
        && cluster
            .plan
            .setting("log.cleaner.delete.retention.ms")
            .is_some())
        || feature_level("eligible.leader.replicas.version").await? == 0;
    super::replicas::compare_batches(|topic| !(may_differ && is_compacted(topic)))
        .await
        .context("after a blackout")
}

async fn plan_losses(client: &Client) -> Result<Vec<repairs::DamageRow>> {
    let all = repairs::Selection::new(client, &[], &[]).await?;
    Ok(repairs::plan_losses(
        &all,
        &repairs::damage(client, &all).await?.damage,
    ))
}

pub async fn check_scrub() -> Result<()> {
    let client = connect().await?;
    let report = repairs::scrub(
        &client,
        &repairs::Selection::new(&client, &[], &[]).await?,
        |_, _| (),
    )
    .await?;
    ensure!(
        report.findings.is_empty() && report.unchecked.is_empty(),
        "{}",
        serde_json::to_string(&report)?
    );
    Ok(())
}

/// Checks a cluster in which one node is down.
pub async fn check_without(cluster: &Cluster, absent: &Node) -> Result<()> {
    check_nodes(cluster, Some(absent.id))?;
    let client = connect().await?;
    let state = State::read(&client).await?;
    let partitions = state.topics.iter().flat_map(|topic| &topic.partitions);
    let hosted: Vec<_> = partitions
        .filter(|partition| partition.replicas.contains(&absent.id))
        .collect();
    let is_missed = !hosted.is_empty() || absent.is_voter.get();
    let health = Health::of(&state);
    ensure!(
        !(is_missed && health.healthy && health.restarting_node().is_none()),
        "the health check passes without {}",
        absent.name
    );
    let names: Vec<_> = state
        .topics
        .iter()
        .map(|topic| topic.name.as_str())
        .collect();
    for (name, topic) in client.topics_with_elr(&names, 1000).await? {
        for partition in topic?
            .partitions
            .iter()
            .filter(|partition| partition.leader.is_none())
        {
            let mut eligible = partition.isr.iter().chain(partition.elr.iter().flatten());
            ensure!(
                eligible.all(|id| *id == absent.id),
                "{name} has no leader: {partition:?}"
            );
        }
    }
    // The node may have been the last eligible replica.
    if hosted.iter().all(|partition| partition.leader.is_some()) {
        check_partitions(cluster, &client, Some(absent.id)).await?;
        write_to_all_partitions(None).await?;
    }
    Ok(())
}

fn check_nodes(cluster: &Cluster, absent: Option<i32>) -> Result<()> {
    for node in cluster.nodes_where(|node| Some(node.id) != absent) {
        ensure!(
            node.is_ready(),
            "{} is not ready: {}",
            node.name,
            node.error().as_deref().unwrap_or("it is starting")
        );
    }
    Ok(())
}

async fn check_partitions(cluster: &Cluster, client: &Client, absent: Option<i32>) -> Result<()> {
    for node in cluster.nodes_where(|node| node.is_broker && Some(node.id) != absent) {
        for topic in client.all_topics_at(node.id).await? {
            for (name, partition) in topic.named_partitions() {
                let is_in_sync = partition
                    .replicas
                    .iter()
                    .all(|id| partition.isr.contains(id) || Some(*id) == absent);
                ensure!(
                    is_in_sync && partition.leader.is_some(),
                    "{} reports {name} as {partition:?}",
                    node.name
                );
            }
        }
    }
    Ok(())
}

async fn check_moves(cluster: &Cluster, client: &Client) -> Result<()> {
    let reassignments = client.reassignments().await?;
    ensure!(
        reassignments.is_empty(),
        "unfinished reassignments: {reassignments:?}"
    );
    for (replica, dirs) in client
        .replica_dirs(&cluster.brokers().iter().map(|node| node.id).collect())
        .await?
    {
        ensure!(
            dirs.future.is_none(),
            "{replica:?} is still moving between log directories"
        );
    }
    let mut directives = read_directives(client).await?;
    directives.retain(|directive| !matches!(directive, Directive::Decommissioned(_)));
    ensure!(
        directives.is_empty(),
        "the balancer has not finished: {directives:?}"
    );
    Ok(())
}

/// Writes a record with `acks=all` to each partition of the probe topic. With an id, it does so in
/// two transactions, of which the second needs the markers of the first.
pub async fn write_to_all_partitions(transactional_id: Option<&str>) -> Result<()> {
    let client = connect().await?;
    let settings = ProducerSettings::new(&client_config(&[
        ("delivery.timeout.ms", "30000"),
        transactional_id.map_or(("enable.idempotence", "false"), |id| {
            ("transactional.id", id)
        }),
    ])?)?;
    let (sender, errors) = mpsc::channel();
    let producer = Producer::open(client.clone(), settings, move |batch| {
        let _ = batch
            .result
            .map_err(|error| sender.send(format!("{}-{}: {error}", batch.topic, batch.partition)));
    })
    .await?;
    let writer = producer.topic(PROBE_TOPIC).await?;
    for _ in 0..=transactional_id.iter().len() {
        if transactional_id.is_some() {
            producer.begin()?;
        }
        for partition in client.topic(PROBE_TOPIC).await?.partitions {
            writer
                .send(
                    Record {
                        partition: Some(partition.index),
                        ..Record::default()
                    },
                    (),
                )
                .await;
        }
        producer.flush().await;
        if transactional_id.is_some() {
            producer.commit().await?;
        }
    }
    errors
        .try_recv()
        .map_or(Ok(()), |error| Err(anyhow::anyhow!(error)))
        .context("failed to write")
}

//! Checks that the cluster recovers, and that `ottla cluster health` agrees.
//!
//! `must` retries a check, and fails the run if it never passes. Other terms:
//!
//! - A scrub verifies the stored batches of replicas, and reports damaged ranges of offsets.
//! - A repair fetches a damaged range from another replica. If none has it, the range is
//!   unrepairable. An operator must then accept its loss, which gives up these records.
//! - A directive is a stored instruction for the balancer, which moves replicas between brokers.
//! - ELR stands for the eligible leader replicas of KIP-966.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::sync::{Arc, mpsc};

use anyhow::{Context as _, Result, anyhow, ensure};
use futures::future::join_all;
use ottla_base::ids::TopicIdPartition;
use ottla_client::configs::{self, ResourceKind};
use ottla_client::producer::{Record, TopicWriter};
use ottla_client::{Client, NewTopic, Producer, ProducerSettings};
use ottla_client_operations::balancer::{Directive, read_directives};
use ottla_client_operations::health::{Health, State};
use ottla_client_operations::repairs::{self, DamageRow};
use ottla_metadata::image::ConfigResource;
use tokio::time::sleep;
use tracing::info;

use super::durability::checkpointed_log_start;
use super::limits::MayTake;
use super::must;
use super::synced_records::SyncedRecords;
use crate::cluster::{Cluster, client_config, connect, feature_level, wait_up_to};
use crate::guarantees::tolerances::{
    COMPACTED_LOSS_IS_ACCEPTED, COMPACTED_REPLICAS_DIFFER_AFTER_BLACKOUT,
    LOSS_WITHOUT_COPY_IS_ACCEPTED, UNSYNCED_RECORDS_IN_BLACKOUT,
};
use crate::kernel::{self, Crash};
use crate::load::{create, is_compacted};
use crate::node::Node;
use crate::observer::{self, Log, World};

/// The topic with which the checks test whether writes succeed.
pub const PROBE_TOPIC: &str = "probe";

/// Waits for the first start of the cluster, and creates the probe topic.
pub async fn create_probe_topic(cluster: &Cluster) {
    must("start", async || check_nodes(cluster)).await;

    let topic = NewTopic {
        name: PROBE_TOPIC.to_owned(),
        partitions: Some(cluster.plan.brokers as i32),
        ..NewTopic::default()
    };
    create(&topic).await;

    await_recovery(cluster).await;
}

/// Waits until all nodes run, all replicas are in sync, all moves are complete, and writes succeed.
pub async fn await_recovery(cluster: &Cluster) {
    // A message that is still delayed could disturb the cluster after it has passed the checks.
    sleep(kernel::with(|kernel| {
        kernel.network.held_until.saturating_sub(kernel.now)
    }))
    .await;

    must("recover", async || {
        let result = check_recovery(cluster).await;
        if cluster.has_loss.get() {
            result.context(MayTake::REPAIR)
        } else {
            result
        }
    })
    .await;

    info!("the cluster has recovered");
}

async fn check_recovery(cluster: &Cluster) -> Result<()> {
    check_nodes(cluster)?;
    let client = connect().await?;
    check_moves(cluster, &client).await?;
    check_partitions(cluster, &client).await?;
    super::leaks::check_replicas(cluster)?;
    write_to_all_partitions(None).await?;

    let state = State::read(&client).await?;
    let health = Health::of(&state);
    resume_copies_of_new_logs(cluster, &client, &health).await?;
    ensure!(passes(&health), "the health check reports {health:?}");

    check_metadata_and_update_voters(cluster, &client).await
}

/// Enables the remote copies of each stream whose whole log an unclean election has replaced. The
/// health check reports the earlier log until the next copy (`docs/operating/tiered-failures.md`).
async fn resume_copies_of_new_logs(
    cluster: &Cluster,
    client: &Client,
    health: &Health,
) -> Result<()> {
    let streams = cluster.streams.borrow().clone();
    for stream in streams {
        let prefix = format!(" {}-", stream.name);
        let is_reported = health.problems.iter().any(|problem| {
            problem.message.contains(&prefix) && problem.message.contains("of an earlier log")
        });
        if is_reported {
            let topic = configs::ConfigResource::new(ResourceKind::Topic, stream.name.clone());
            let setting = (
                "remote.log.copy.disable".to_owned(),
                Some("false".to_owned()),
            );
            let validate_only = false;
            client
                .alter_configs(&topic, &[setting], validate_only)
                .await?;
        }
    }
    Ok(())
}

/// Returns whether the health check reports a healthy cluster in which no node restarts.
fn passes(health: &Health) -> bool {
    health.healthy && health.restarting_node().is_none()
}

/// Checks that each node has all committed metadata, and updates [`Node::is_voter`].
async fn check_metadata_and_update_voters(cluster: &Cluster, client: &Client) -> Result<()> {
    let quorum = client.describe_quorum().await?;

    for node in cluster.nodes() {
        let is_caught_up = quorum
            .voters
            .iter()
            .chain(&quorum.observers)
            .any(|replica| {
                replica.id == node.id && replica.log_end_offset >= quorum.high_watermark
            });
        ensure!(is_caught_up, "{} lacks metadata", node.name);

        let is_voter = quorum.voters.iter().any(|voter| voter.id == node.id);
        node.is_voter.set(is_voter);
    }
    Ok(())
}

/// Waits until the cluster has recovered from a fault that destroyed data of one node, and a scrub
/// finds no damage. The scrub replaces the weekly pass of the background scrubber.
pub async fn await_repair(cluster: &Cluster) {
    // During other faults, the damaged replica may have had the only copy of records that were
    // never committed. No replica can repair these records, so an operator must accept their loss.
    // Dropping a committed record violates `ONLY_UNCOMMITTED_RECORDS_ARE_DROPPED`.
    if cluster.is_disturbed.get() {
        must("refill the ISRs", async || {
            check_nodes(cluster)?;
            let client = connect().await?;
            let ranges = unrepairable_ranges(&client).await?;
            check_are_lost(&ranges).context(MayTake::REPAIR)?;
            repairs::accept_losses(&client, &ranges).await?;
            check_partitions(cluster, &client)
                .await
                .context(MayTake::REPAIR)
        })
        .await;
    }

    await_recovery(cluster).await;
    must("repair all damage", async || check_scrub().await).await;
}

/// Checks that the partition of each range needs an operator. Accepting a loss takes the records
/// from any replica, so it would hide a repair that has overlooked a copy.
fn check_are_lost(ranges: &[DamageRow]) -> Result<()> {
    observer::inspect(|world| {
        for row in ranges {
            let topic = &row.offsets.topic;
            let configs = &world.metadata.image().configs;
            let policy = configs.value(&ConfigResource::topic(topic.as_str()), "cleanup.policy");
            let is_compacted = policy.is_some_and(|policy| policy.contains("compact"));

            // A broker can report all ranges of a segment because of one of them.
            let mut of_partition = ranges.iter().filter(|other| {
                other.offsets.topic == *topic && other.offsets.partition == row.offsets.partition
            });
            let lacks_copy = of_partition.any(|other| !has_copy(world, other));
            ensure!(
                LOSS_WITHOUT_COPY_IS_ACCEPTED.excuses(lacks_copy)
                    || COMPACTED_LOSS_IS_ACCEPTED.excuses(is_compacted),
                "{row:?} is reported as lost, but other replicas have these records"
            );
        }
        Ok(())
    })
}

/// Returns whether other replicas have all records of a range, with the leader epochs that the
/// damaged replica has checkpointed for them.
fn has_copy(world: &World<'_>, row: &DamageRow) -> bool {
    let range = &row.offsets;
    let Some(topic) = world.metadata.image().topics.by_name(&range.topic) else {
        return false;
    };
    let id = TopicIdPartition {
        topic_id: topic.id,
        partition: range.partition,
    };
    let state = world.metadata.partition(id);
    let is_assigned = |log: &&Log| state.is_some_and(|it| it.replicas.contains(&log.node));
    let current = world.logs.of_partition(id).filter(|log| !log.is_future);
    let (damaged, sources): (Vec<&Log>, Vec<&Log>) = current
        .filter(is_assigned)
        .partition(|log| log.node == row.broker);
    let [damaged] = damaged[..] else {
        return false;
    };

    let directory = format!("{}-{}", range.topic, range.partition);
    (range.first_offset..=range.last_offset).all(|offset| {
        let epoch = checkpointed_epoch(world, damaged, offset);
        sources.iter().any(|log| {
            let start = checkpointed_log_start(&world.kernel.volumes[log.id.0], &directory);
            let header = log.batch_at(offset).map(|batch| batch.header);
            start.is_none_or(|start| start <= offset)
                && header.is_some_and(|it| it.record_count > 0 && Some(it.leader_epoch) == epoch)
        })
    })
}

/// Returns the leader epoch that the `leader-epoch-checkpoint` of a log has for an offset.
fn checkpointed_epoch(world: &World<'_>, log: &Log, offset: i64) -> Option<i32> {
    let text = str::from_utf8(log.file(world.kernel, "leader-epoch-checkpoint")?).ok()?;
    text.lines().rev().find_map(|line| {
        let (epoch, start) = line.split_once(' ')?;
        let start: i64 = start.parse().ok()?;
        epoch.parse().ok().filter(|_| start <= offset)
    })
}

/// Cuts the power of all nodes, which may lose acknowledged records. The cluster must recover, its
/// replicas must agree, and the records that all replicas had synced must remain.
pub async fn check_blackout(cluster: &Cluster) -> Result<()> {
    let synced = SyncedRecords::read().await;

    // The loss never ends for the observer. A coordinator that has lost its decision to commit
    // aborts that transaction at its timeout, which may be long after the recovery.
    observer::begin_loss();
    join_all(cluster.nodes().into_iter().map(async |node| {
        let _down = node.crash(Crash::PowerLoss);
        wait_up_to(30).await;
    }))
    .await;

    let dropped = recover_from_blackout(cluster).await;
    must("commit a transaction after a blackout", async || {
        write_to_all_partitions(Some("blackout")).await
    })
    .await;

    // If tombstones expire, a repair cannot restore a range from an outdated replica
    // (`docs/developing/repair.md`).
    let tombstones_expire = cluster
        .plan
        .setting("log.cleaner.delete.retention.ms")
        .is_some();
    // Without ELR, the controller has elected leaders without comparing their logs.
    let lacks_elr = feature_level("eligible.leader.replicas.version").await? == 0;

    let is_tolerated = |topic: &str, partition: i32| {
        let has_range = dropped.contains(&(topic.to_owned(), partition));
        let may_differ =
            !cluster.plan.is_durable && (lacks_elr || (has_range && tombstones_expire));
        COMPACTED_REPLICAS_DIFFER_AFTER_BLACKOUT.excuses(may_differ && is_compacted(topic))
    };
    super::replicas::compare_batches(is_tolerated)
        .await
        .context("after a blackout")?;

    synced.check().await
}

/// Waits until the cluster is healthy again. Meanwhile, it accepts the loss of unrepairable ranges
/// as an operator would. Returns the topics and partitions of these ranges.
async fn recover_from_blackout(cluster: &Cluster) -> BTreeSet<(String, i32)> {
    // The set is shared by all attempts, because a range disappears when its loss is accepted.
    let dropped = RefCell::new(BTreeSet::new());
    must("recover from a blackout", async || {
        check_nodes(cluster)?;
        let client = connect().await?;

        let ranges = unrepairable_ranges(&client).await?;
        for row in &ranges {
            let partition = (row.offsets.topic.clone(), row.offsets.partition);
            if dropped.borrow_mut().insert(partition) {
                UNSYNCED_RECORDS_IN_BLACKOUT.count();
            }
        }
        // With a single replica, the broker must recover without an operator.
        if cluster.plan.replication_factor > 1 {
            repairs::accept_losses(&client, &ranges).await?;
        }

        check_partitions(cluster, &client)
            .await
            .context(MayTake::REPAIR)?;
        check_scrub().await
    })
    .await;
    await_recovery(cluster).await;

    dropped.into_inner()
}

/// Returns the damaged ranges whose loss an operator would have to accept.
async fn unrepairable_ranges(client: &Client) -> Result<Vec<DamageRow>> {
    let all = repairs::Selection::new(client, &[], &[]).await?;
    let report = repairs::damage(client, &all).await?;
    Ok(repairs::plan_losses(&all, &report.damage))
}

/// Checks that a scrub covers all replicas and finds no damage.
pub async fn check_scrub() -> Result<()> {
    let client = connect().await?;
    let all = repairs::Selection::new(&client, &[], &[]).await?;
    let report = repairs::scrub(&client, &all, |_, _| ()).await?;

    if report.findings.is_empty() && report.unchecked.is_empty() {
        return Ok(());
    }
    Err(anyhow!(serde_json::to_string(&report)?).context(MayTake::REPAIR))
}

fn check_nodes(cluster: &Cluster) -> Result<()> {
    cluster.nodes().into_iter().try_for_each(check_ready)
}

pub(super) fn check_ready(node: &Node) -> Result<()> {
    ensure!(
        node.is_ready(),
        "{} is not ready: {}",
        node.name,
        node.error().as_deref().unwrap_or("it is starting")
    );
    ensure!(
        !node.has_offline_dir(),
        "{} has a log directory offline",
        node.name
    );
    Ok(())
}

/// Checks that each broker reports a leader for each partition, and a full ISR.
async fn check_partitions(cluster: &Cluster, client: &Client) -> Result<()> {
    for node in cluster.brokers() {
        for topic in client.all_topics_at(node.id).await? {
            for (name, partition) in topic.named_partitions() {
                let is_in_sync = partition
                    .replicas
                    .iter()
                    .all(|id| partition.isr.contains(id));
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

/// Checks that no reassignment, move between log directories or goal of the balancer remains.
async fn check_moves(cluster: &Cluster, client: &Client) -> Result<()> {
    let reassignments = client.reassignments().await?;
    if !reassignments.is_empty() {
        return Err(anyhow!("unfinished reassignments: {reassignments:?}").context(MayTake::MOVES));
    }

    let brokers = cluster.brokers().iter().map(|node| node.id).collect();
    for (replica, dirs) in client.replica_dirs(&brokers).await? {
        ensure!(
            dirs.future.is_none(),
            "{replica:?} is still moving between log directories"
        );
    }

    let mut directives = read_directives(client).await?;
    // This directive only marks a broker as decommissioned, and is no unfinished work.
    directives.retain(|directive| !matches!(directive, Directive::Decommissioned(_)));
    if !directives.is_empty() {
        return Err(
            anyhow!("the balancer has not finished: {directives:?}").context(MayTake::MOVES)
        );
    }
    Ok(())
}

/// Writes a record with `acks=all` to each partition of the probe topic.
///
/// With a transactional id, it does so in two transactions. The second one can start only when the
/// markers of the first are written, so a success also shows that the coordinator writes markers.
pub async fn write_to_all_partitions(transactional_id: Option<&str>) -> Result<()> {
    write_probes(connect().await?, transactional_id, &[]).await
}

/// Like [`write_to_all_partitions`], but leaves out the `skipped` partitions.
pub async fn write_probes(
    client: Arc<Client>,
    transactional_id: Option<&str>,
    skipped: &[i32],
) -> Result<()> {
    let mode = match transactional_id {
        Some(id) => ("transactional.id", id),
        None => ("enable.idempotence", "false"),
    };
    let config = client_config(&[("delivery.timeout.ms", "30000"), mode])?;
    let settings = ProducerSettings::new(&config)?;

    let (sender, errors) = mpsc::channel();
    let producer = Producer::open(client.clone(), settings, move |batch| {
        if let Err(error) = batch.result {
            let _ = sender.send(format!("{}-{}: {error}", batch.topic, batch.partition));
        }
    })
    .await?;
    let writer = producer.topic(PROBE_TOPIC).await?;

    if transactional_id.is_some() {
        for _ in 0..2 {
            producer.begin()?;
            send_probes(&client, &writer, skipped).await?;
            producer.flush().await;
            producer.commit().await?;
        }
    } else {
        send_probes(&client, &writer, skipped).await?;
        producer.flush().await;
    }

    match errors.try_recv() {
        Ok(error) => Err(anyhow!(error).context("failed to write")),
        Err(_) => Ok(()),
    }
}

/// Sends an empty record to each partition of the probe topic that is not `skipped`.
async fn send_probes(client: &Client, writer: &TopicWriter<()>, skipped: &[i32]) -> Result<()> {
    let mut partitions = client.topic(PROBE_TOPIC).await?.partitions;
    partitions.retain(|partition| !skipped.contains(&partition.index));

    for partition in partitions {
        let record = Record {
            partition: Some(partition.index),
            ..Record::default()
        };
        writer.send(record, ()).await;
    }
    Ok(())
}

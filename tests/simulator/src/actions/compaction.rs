//! Damage to a compacted log whose replicas are compacted differently.
//!
//! One replica, the victim, keeps a value and its tombstone, while the others remove both. The
//! victim then loses the tombstone. Its repair must copy a whole log, because the deleted key would
//! return if it replaced only the damaged batch (rule 2 in `docs/developing/repair.md`). The final
//! comparison of the replicas would show that key.

use std::fs;
use std::io::{Seek as _, SeekFrom, Write as _};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, Result};
use ottla_client::configs::{ConfigResource, ResourceKind};
use ottla_client::producer::{Record, TopicWriter};
use ottla_client::{NewTopic, Producer, ProducerSettings};
use ottla_metadata::image::Partition;
use tokio::time::{sleep, timeout};
use tracing::info;

use super::losses::sync;
use super::operations::scrub;
use crate::checks::must;
use crate::cluster::{Cluster, any, client_config, connect};
use crate::kernel::VolumeId;
use crate::node::{Node, path};
use crate::observer::{self, Batch, Log, World};

/// The prefix marks the topic as [compacted](crate::load::is_compacted).
const TOPIC: &str = "table-repair";
const TOPIC_SETTINGS: [(&str, &str); 4] = [
    ("cleanup.policy", "compact"),
    ("delete.retention.ms", "3000"),
    // A later blackout must not make the replicas differ.
    ("flush.messages", "1"),
    ("internal.segment.bytes", "2000"),
];
const DELETED_KEY: &[u8] = b"deleted";
const FILLER_KEY: &[u8] = b"filler";
/// A segment has room for only one value.
const VALUE: &[u8] = &[b'v'; 1200];

const WRITE_INTERVAL: Duration = Duration::from_secs(2);
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// Limit for the preparation, which needs two compactions and a restart.
const PREPARATION_MAX: Duration = Duration::from_secs(150);

/// Damages a tombstone on the only replica that still has it. The cluster must be undisturbed.
pub async fn damaged_tombstone(cluster: &Cluster) -> Result<()> {
    let topic = NewTopic {
        name: TOPIC.to_owned(),
        partitions: Some(1),
        configs: TOPIC_SETTINGS
            .into_iter()
            .map(|(key, value)| (key.to_owned(), value.to_owned()))
            .collect(),
        ..NewTopic::default()
    };
    let validate_only = false;
    connect().await?.create_topic(&topic, validate_only).await?;

    let state = state()?;
    let is_leader = fastrand::bool();
    let victim = any(cluster.nodes_where(|node| {
        state.replicas.contains(&node.id) && (node.id == state.leader) == is_leader
    }))?;

    let result = async {
        // No log exceeds this ratio, so the victim does not compact the topic.
        set_cleanable_ratio(victim, Some("1")).await?;
        timeout(PREPARATION_MAX, prepare(cluster, victim)).await??;
        damage_tombstone(victim)?;
        scrub(cluster).await
    }
    .await;

    must("restore the cleaner", async || {
        set_cleanable_ratio(victim, None).await
    })
    .await;
    result
}

/// Returns the committed state of the partition.
fn state() -> Result<Arc<Partition>> {
    let state = observer::inspect(|world| world.metadata.image().partition(TOPIC, 0).cloned());
    state.context("the partition does not exist")
}

async fn set_cleanable_ratio(node: &Node, ratio: Option<&str>) -> Result<()> {
    let broker = ConfigResource::new(ResourceKind::Broker, node.id.to_string());
    let key = "log.cleaner.min.cleanable.ratio".to_owned();
    let settings = [(key, ratio.map(str::to_owned))];

    let client = connect().await?;
    let validate_only = false;
    Ok(client
        .alter_configs(&broker, &settings, validate_only)
        .await?)
}

/// Deletes a key, and waits until only the victim has its tombstone. The ISR is full afterwards.
async fn prepare(cluster: &Cluster, victim: &Node) -> Result<()> {
    // The brokers apply the topic and the setting meanwhile.
    sleep(WRITE_INTERVAL).await;

    // With `acks=all`, the write during the restart of a follower could lack the minimum ISR.
    let settings = ProducerSettings::new(&client_config(&[("acks", "1")])?)?;
    let producer = Producer::open(connect().await?, settings, |_| ()).await?;
    let writer = producer.topic(TOPIC).await?;

    write(&producer, &writer, DELETED_KEY, Some(VALUE)).await;
    write(&producer, &writer, DELETED_KEY, None).await;

    // All replicas receive the tombstone first. No cleaner removes it meanwhile, because its
    // segment is still active.
    let is_kept_by = |id: &i32| observer::inspect(|world| find_tombstone(world, *id).is_some());
    let replicas = state()?.replicas.clone();
    while !replicas.iter().all(is_kept_by) {
        sleep(POLL_INTERVAL).await;
    }

    // The cleaner passes the expired tombstone again only if the log has new closed segments.
    let others: Vec<_> = replicas.into_iter().filter(|id| *id != victim.id).collect();
    while others.iter().any(is_kept_by) {
        write(&producer, &writer, FILLER_KEY, Some(VALUE)).await;
    }

    // A leader retains tombstones for a follower that catches up, until its next check of the ISR.
    // It must hand over its leadership before it copies a log in that time.
    let followers =
        cluster.nodes_where(|node| others.contains(&node.id) && cluster.quorum_survives(node));
    if state()?.leader == victim.id
        && let Ok(follower) = any(followers)
    {
        let down = follower.stop().await;
        write(&producer, &writer, FILLER_KEY, Some(VALUE)).await;
        drop(down);

        while !follower.is_ready() {
            sleep(POLL_INTERVAL).await;
        }
    }

    while state()?.isr.len() <= others.len() {
        sleep(POLL_INTERVAL).await;
    }
    Ok(())
}

/// Writes a batch with one record, and gives the followers time to fetch it.
async fn write(
    producer: &Producer<()>,
    writer: &TopicWriter<()>,
    key: &[u8],
    value: Option<&[u8]>,
) {
    let record = Record {
        key: Some(key),
        value,
        ..Record::default()
    };
    writer.send(record, ()).await;
    producer.flush().await;
    sleep(WRITE_INTERVAL).await;
}

/// Returns the volume and the base offset of the segment with the tombstone on a node, and the
/// position of its last byte.
fn find_tombstone(world: &World<'_>, node: i32) -> Option<(VolumeId, i64, u64)> {
    let is_replica = |log: &&Log| log.node == node && log.topic == TOPIC;
    let is_tombstone = |batch: &Batch| {
        let records = batch.records().unwrap_or_default();
        records.iter().any(|record| record.value.is_none())
    };

    let log = world.logs.iter().find(is_replica)?;
    log.segments.iter().find_map(|segment| {
        let index = segment.batches.iter().position(is_tombstone)?;
        let batches = &segment.batches[..=index];
        let end: usize = batches.iter().map(|batch| batch.bytes.len()).sum();
        Some((log.id.0, segment.base_offset, end as u64 - 1))
    })
}

/// Overwrites a byte of the tombstone on a running broker.
fn damage_tombstone(victim: &Node) -> Result<()> {
    let found = observer::inspect(|world| find_tombstone(world, victim.id));
    let (volume, base_offset, position) = found.context("the victim has no tombstone")?;
    let path = format!("{}/{TOPIC}-0/{base_offset:020}.log", path(volume));
    info!("overwritten byte {position} in {path}");

    sync(victim);
    let mut file = fs::File::options().write(true).open(path)?;
    file.seek(SeekFrom::Start(position))?;
    // The last byte of a record without headers is 0.
    file.write_all(&[1])?;
    sync(victim);
    Ok(())
}

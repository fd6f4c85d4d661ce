//! Topics whose records expire, move to the object store or are compacted within seconds.
//!
//! Their producers use old, future and unordered timestamps, and keep transactions open across
//! several segments. The observer checks that no record goes too early. In the end, this module
//! checks that the obsolete ones do go.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{SystemTime, UNIX_EPOCH};

use anyhow::{Context as _, Result};
use futures::future::join_all;
use ottla_base::TopicPartition;
use ottla_client::producer::{Record, TopicWriter};
use ottla_client::{NewTopic, Producer, ProducerSettings};
use ottla_metadata::image::ConfigResource;
use tracing::info;

use super::{create, encode, is_compacted, run_sessions};
use crate::checks::limits::MayTake;
use crate::checks::{leaks, must};
use crate::cluster::{Cluster, any, any_result, client_config, connect, one_in, wait_up_to};
use crate::guarantees::require;
use crate::guarantees::tolerances::{OBJECTS_OUTLIVE_LATE_UPLOAD, OVERLAPPED_SEGMENT_STAYS};
use crate::kernel::{self, ROOT_INODE};
use crate::observer::{self, Batch, Log, World, parse_batches};
use crate::plan::{Plan, Workload};

/// The offset with which DeleteRecords names the high watermark.
const HIGH_WATERMARK: i64 = -1;
/// More than the 436 keys of the smallest offset map that the settings of the cleaner permit.
const MANY_KEYS: u32 = 500;

/// Returns the names of the topics that a seed has.
pub fn topics(plan: &Plan) -> &'static [&'static str] {
    if !plan.runs(Workload::ExpiringTopics) {
        return &[];
    }

    let both = &["expiring", "table-expiring"][..];
    let other = if plan.is_tiered {
        &both[..1]
    } else {
        &both[1..]
    };
    plan.seed.choose("expiring topics", &[both, other])
}

/// Writes and trims a topic until the load ends, and then waits for its cleanup.
pub async fn run(cluster: &Cluster, name: &str) -> Result<()> {
    let topic = choose_topic(&cluster.plan, name)?;
    info!("topic {name}: {:?}", topic.configs);
    create(&topic).await;

    let has_load = || cluster.has_load.get();
    let has_transactions = !one_in(3);
    let is_trimmed = one_in(3);
    let writes = join_all((0..fastrand::u8(1..=2)).map(|slot| {
        run_sessions(name, has_load, async move || {
            produce(cluster, name, slot, has_transactions && !one_in(4)).await
        })
    }));
    let trims = run_sessions(
        name,
        || is_trimmed && has_load(),
        async || trim(cluster, name).await,
    );
    tokio::join!(writes, trims);

    // Only what is obsolete by now has to go, so the check does not wait for the retention time.
    let end_ms = now_ms()?;
    must("remove the obsolete records", async || {
        observer::inspect(|world| check_logs(world, &topic, end_ms)).context(MayTake::CLEANUP)?;
        check_objects(cluster, &topic, end_ms).context(MayTake::CLEANUP)
    })
    .await;
    Ok(())
}

fn choose_topic(plan: &Plan, name: &str) -> Result<NewTopic> {
    let by_time = ("retention.ms", any(["8000", "20000", "45000"])?);
    let by_size = ("retention.bytes", any(["5000", "12000"])?);
    let mut configs = any([vec![by_time], vec![by_size], vec![by_time, by_size]])?;
    configs.push(("internal.segment.bytes", any(["2000", "4000"])?));

    if is_compacted(name) {
        configs.extend([
            ("cleanup.policy", any(["compact", "compact,delete"])?),
            ("min.cleanable.dirty.ratio", "0"),
            ("min.compaction.lag.ms", any(["0", "0", "6000"])?),
            ("delete.retention.ms", any(["3000", "10000"])?),
        ]);
    } else if plan.is_tiered {
        configs.push(("remote.storage.enable", "true"));
        configs.push(any([
            ("local.retention.ms", "1000"),
            ("local.retention.ms", "6000"),
            ("local.retention.bytes", "1"),
            ("local.retention.bytes", "4500"),
        ])?);
    }

    let configs = configs.into_iter();
    Ok(NewTopic {
        name: name.to_owned(),
        partitions: Some(1),
        configs: configs
            .map(|(key, value)| (key.to_owned(), value.to_owned()))
            .collect(),
        ..NewTopic::default()
    })
}

/// Runs a producer for a random number of rounds.
async fn produce(cluster: &Cluster, name: &str, slot: u8, is_transactional: bool) -> Result<()> {
    let mut config = client_config(&[
        ("batch.size", "1000"),
        ("compression.type", any(["none", "none", "lz4"])?),
        ("transaction.timeout.ms", "20000"),
    ])?;
    if is_transactional {
        config.set("transactional.id", &format!("{name}-{slot}"));
    }
    let settings = ProducerSettings::new(&config)?;
    let producer = Producer::open(connect().await?, settings, |_| ()).await?;
    let writer = producer.topic(name).await?;
    let skews_ms = any([0..=0, 0..=0, -15_000..=0, -4000..=4000, -90_000..=-60_000])?;

    while cluster.has_load.get() && !one_in(10) {
        if is_transactional {
            producer.begin()?;
        }
        if is_compacted(name) && one_in(15) {
            send_many_keys(&writer).await;
        }
        for _ in 0..fastrand::u8(1..=8) {
            let timestamp_ms = now_ms()? + fastrand::i64(skews_ms.clone());
            send_batch(&writer, timestamp_ms).await;
            producer.flush().await;
            cluster.pace().await;
        }

        if is_transactional {
            // The cleaner and the uploads get time to pass the open transaction.
            wait_up_to(8).await;
            if one_in(3) {
                producer.abort().await?;
            } else {
                producer.commit().await?;
            }
        }
    }
    Ok(())
}

/// Overflows the offset map of the cleaner, which then has to stop within the dirty segments.
async fn send_many_keys(writer: &TopicWriter<()>) {
    for key in (0..MANY_KEYS).rev() {
        let key = key.to_string();
        let record = Record {
            key: Some(key.as_bytes()),
            value: one_in(3).then_some(&[]),
            ..Record::default()
        };
        writer.send(record, ()).await;
    }
}

async fn send_batch(writer: &TopicWriter<()>, timestamp_ms: i64) {
    for _ in 0..fastrand::u8(1..=8) {
        // Most keys are soon replaced, and the others keep parts of their batches alive.
        let key_count = if one_in(4) { 200 } else { 12 };
        let key = fastrand::u32(..key_count).to_string();
        let value = (!one_in(5)).then(|| encode(fastrand::u64(..)));
        let record = Record {
            timestamp: Some(timestamp_ms - fastrand::i64(0..500)),
            key: Some(key.as_bytes()),
            value: value.as_deref(),
            ..Record::default()
        };
        writer.send(record, ()).await;
    }
}

/// Deletes records, usually a few of the oldest. Some requests must be refused: those above the
/// high watermark, and those for a topic that is only compacted.
async fn trim(cluster: &Cluster, name: &str) -> Result<()> {
    let client = connect().await?;
    let mut start = 0;

    while cluster.has_load.get() {
        let end = observer::inspect(|world| {
            let logs = world.logs.iter().filter(|log| log.topic == name);
            logs.map(Log::end_offset).max().unwrap_or(0)
        });
        let offset = match fastrand::u8(..12) {
            0 => HIGH_WATERMARK,
            1 => end,
            2 => end + 20,
            3 | 4 => fastrand::i64(0..=end),
            _ => start + fastrand::i64(0..20),
        };

        let offsets = BTreeMap::from([(TopicPartition::new(name, 0), offset)]);
        start = any_result(client.delete_records(&offsets).await).unwrap_or(start);
        wait_up_to(15).await;
    }
    Ok(())
}

fn now_ms() -> Result<i64> {
    Ok(SystemTime::now().duration_since(UNIX_EPOCH)?.as_millis() as i64)
}

fn setting(topic: &NewTopic, key: &str) -> Option<i64> {
    topic.configs.get(key)?.parse().ok()
}

/// Returns whether batches exist, and were all older than `retention_ms` at `now_ms`.
fn have_expired(batches: &[Batch], retention_ms: Option<i64>, now_ms: i64) -> bool {
    let newest_ms = batches.iter().map(|batch| batch.header.max_timestamp).max();
    let ages = newest_ms.zip(retention_ms);
    ages.is_some_and(|(newest_ms, retention_ms)| now_ms - newest_ms > retention_ms)
}

/// Checks that no replica has a segment or a record that was obsolete at `end_ms`.
fn check_logs(world: &World<'_>, topic: &NewTopic, end_ms: i64) -> Result<()> {
    let policy = topic.configs.get("cleanup.policy");
    let deletes = policy.is_none_or(|policy| policy.contains("delete"));
    let local = |key: &str| setting(topic, &format!("local.{key}")).or(setting(topic, key));

    // An operation may have raised the ratio.
    let resource = ConfigResource::topic(topic.name.as_str());
    let settings = &world.metadata.image().configs;
    let compacts_all = settings.value(&resource, "min.cleanable.dirty.ratio") == Some("0")
        && setting(topic, "min.compaction.lag.ms") == Some(0)
        && is_compacted(&topic.name);

    for log in world.logs.iter().filter(|log| log.topic == topic.name) {
        // A retired broker keeps its files.
        let state = log
            .partition_id()
            .and_then(|id| world.metadata.partition(id));
        let is_assigned = state.is_some_and(|state| state.replicas.contains(&log.node));
        let Some((first, later)) = log.segments.split_first().filter(|_| is_assigned) else {
            continue;
        };

        // The active segment of the leader is not copied to remote storage. A follower with other
        // segment boundaries must keep a closed segment that has some of those records.
        let is_leader = |other: &&Log| {
            other.partition_id() == log.partition_id()
                && state.is_some_and(|state| state.leader == other.node)
        };
        let leader_log = world.logs.iter().find(is_leader);
        let active = leader_log.and_then(|leader_log| leader_log.segments.last());
        let awaits_copy = topic.configs.contains_key("remote.storage.enable")
            && (active.zip(later.first()))
                .is_some_and(|(active, second)| second.base_offset > active.base_offset);

        let later_bytes: usize = later.iter().map(|segment| segment.size_bytes).sum();
        let is_surplus = !awaits_copy
            && local("retention.bytes").is_some_and(|bytes| later_bytes as i64 > bytes);
        let is_old = have_expired(&first.batches, local("retention.ms"), end_ms);
        require!(
            OBSOLETE_RECORDS_ARE_REMOVED,
            !(deletes && (is_surplus || is_old)),
            "{log} still has the segment at offset {}",
            first.base_offset
        );

        if compacts_all {
            check_compacted(log)?;
        }
    }
    Ok(())
}

/// Checks that each key occurs once in the closed segments of a log.
fn check_compacted(log: &Log) -> Result<()> {
    // The first segment may have records before the log start offset, which the cleaner ignores.
    let closed = log.segments.iter().skip(1).rev().skip(1);
    let batches = closed.flat_map(|segment| &segment.batches);

    let mut keys = BTreeSet::new();
    for batch in batches.filter(|batch| !batch.header.is_control()) {
        for record in batch.records()? {
            require!(
                OBSOLETE_RECORDS_ARE_REMOVED,
                keys.insert(record.key),
                "{log} still has several records with the key of offset {}",
                record.offset
            );
        }
    }
    Ok(())
}

/// Checks that the oldest remote segment of a topic was not obsolete at `end_ms`.
fn check_objects(cluster: &Cluster, topic: &NewTopic, end_ms: i64) -> Result<()> {
    let prefix = format!("/objects/{}-", topic.name);
    let mut objects = leaks::objects(cluster.store);
    objects.retain(|(path, _)| path.starts_with(&prefix) && path.ends_with(".log"));
    objects.sort();

    let read = |path: &str| {
        kernel::with(|kernel| {
            let store = &kernel.volumes[cluster.store];
            let inode = store.find(ROOT_INODE, path);
            inode.map(|inode| parse_batches(store.inode(inode).file.written()))
        })
    };
    let late_count = objects.extract_if(.., |(_, is_late)| *is_late).count();
    let Some(((oldest, _), later)) = objects.split_first() else {
        return Ok(());
    };

    // After a change of the leader, segments may overlap. Each batch counts once.
    let batches = read(oldest)?;
    let oldest_end = batches.last().map_or(0, |last| last.header.next_offset());
    let mut later_sizes = BTreeMap::new();
    let mut disjoint_bytes = 0;
    let mut overlapping = Vec::new();
    for (path, _) in later.iter().rev() {
        let other = read(path)?;
        let newer_start = later_sizes.keys().next().copied().unwrap_or(i64::MAX);
        let is_disjoint = other.iter().all(|it| it.header.base_offset < newer_start);
        for batch in &other {
            let size_bytes = batch.bytes.len() as i64;
            later_sizes.insert(batch.header.base_offset, size_bytes);
            disjoint_bytes += if is_disjoint { size_bytes } else { 0 };
        }
        if other.iter().any(|it| it.header.base_offset < oldest_end) {
            overlapping.push(other);
        }
    }

    let retention_ms = setting(topic, "retention.ms");
    let exceeds = |bytes: i64| setting(topic, "retention.bytes").is_some_and(|limit| bytes > limit);
    let is_surplus = exceeds(later_sizes.values().sum());
    let is_old = have_expired(&batches, retention_ms, end_ms);

    // Only newer records delay an expiry by age. For the size, a leader does not count a segment
    // that overlaps a newer one.
    let is_held_back = if is_old {
        let is_newer = |other: &Vec<Batch>| !have_expired(other, retention_ms, end_ms);
        overlapping.iter().any(is_newer)
    } else {
        !overlapping.is_empty() || !exceeds(disjoint_bytes)
    };
    require!(
        OBSOLETE_RECORDS_ARE_REMOVED,
        !(is_surplus || is_old) || OVERLAPPED_SEGMENT_STAYS.excuses(is_held_back),
        "the store still has {oldest}"
    );

    (0..late_count).for_each(|_| OBJECTS_OUTLIVE_LATE_UPLOAD.count());
    Ok(())
}

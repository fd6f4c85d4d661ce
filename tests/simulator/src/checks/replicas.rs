//! Reads partitions from each replica as a consumer with `read_committed`, and compares the
//! replicas.
//!
//! `must` retries a step after an error. A finding is a failed check: `fail` reports it and ends
//! the run without a retry. A scrub is the brokers' own verification of their stored batches.

use std::collections::BTreeMap;
use std::fmt::Debug;
use std::ops::Range;
use std::time::Duration;

use anyhow::{Context as _, Result, bail, ensure};
use bytes::Bytes;
use ottla_base::TopicPartition;
use ottla_client::{
    Client, ConsumerSettings, FetchedBatch, Isolation, OffsetSpec, Topic, TransactionOutcome,
};
use ottla_client_operations::replica_comparison::{Difference, compare};

use super::{must, recovery};
use crate::cluster::{any, any_result, client_config, connect};
use crate::load::is_compacted;
use crate::observer::{self, Log};
use crate::report::fail;

const FETCH_MAX: Duration = Duration::from_secs(30);
/// Number of timestamps that are looked up on each replica.
const TIMESTAMP_LOOKUPS: usize = 8;

/// The committed records of a replica.
pub struct Content {
    pub partition: TopicPartition,
    pub broker: i32,
    /// The highest log start offset of all replicas. They can differ after a crash that follows
    /// DeleteRecords. The checks of retention justify each of them when it advances.
    pub start: i64,
    /// Timestamps by offset.
    pub timestamps_ms: BTreeMap<i64, i64>,
    /// Keys and values by offset.
    pub records: BTreeMap<i64, (Option<Bytes>, Option<Bytes>)>,
}

impl Content {
    fn new(partition: TopicPartition, broker: i32, start: i64) -> Self {
        Self {
            partition,
            broker,
            start,
            timestamps_ms: BTreeMap::new(),
            records: BTreeMap::new(),
        }
    }

    /// Adds the records of a batch that are within `offsets`. An invalid record is a finding.
    fn add_batch(&mut self, batch: &FetchedBatch, offsets: Range<i64>) -> Result<()> {
        // The argument limits the decompressed size, and is so large that it never applies.
        for record in batch.records(usize::MAX >> 1)? {
            let record =
                record.unwrap_or_else(|error| fail(format!("{}: {error}", self.partition)));
            let offset = record.offset;
            if !offsets.contains(&offset) {
                continue;
            }

            let last_offset = self.records.keys().next_back();
            if last_offset.is_some_and(|last| *last >= offset) {
                fail(format!(
                    "offset {offset} of {} is out of order",
                    self.partition
                ));
            }

            self.timestamps_ms.insert(offset, record.timestamp);
            self.records.insert(offset, (record.key, record.value));
        }
        Ok(())
    }

    /// Checks lookups by timestamp. The partition must have no transactions, and no deleted
    /// records.
    pub async fn check_timestamps(&self) -> Result<()> {
        let client = connect().await?;
        let timestamps_ms = self.timestamps_ms.values().copied();

        for wanted_ms in fastrand::choose_multiple(timestamps_ms, TIMESTAMP_LOOKUPS) {
            let expected = self
                .timestamps_ms
                .iter()
                .find(|(_, timestamp_ms)| **timestamp_ms >= wanted_ms)
                .map(|(offset, _)| *offset);

            let found = must("look up a timestamp", async || {
                let spec = OffsetSpec::Timestamp(wanted_ms);
                Ok(client
                    .replica_offset(self.broker, &self.partition, spec)
                    .await?)
            })
            .await;
            ensure!(
                Some(found) == expected,
                "timestamp {wanted_ms} leads to offset {found} instead of {expected:?}"
            );
        }
        Ok(())
    }

    /// Returns the last value of each key that is not deleted.
    pub fn latest_values(&self) -> BTreeMap<Bytes, Bytes> {
        let latest: BTreeMap<_, _> = self.records.values().cloned().collect();
        latest
            .into_iter()
            .filter_map(|(key, value)| Some((key?, value?)))
            .collect()
    }
}

/// Reads all replicas of a topic up to the end offsets of the leaders. This requires that all
/// transactions have ended.
pub async fn read_topic(name: &str) -> Vec<Content> {
    must("read all replicas", async || try_read_topic(name).await).await
}

async fn try_read_topic(name: &str) -> Result<Vec<Content>> {
    let client = connect().await?;
    let topic = client.topic(name).await?;

    let mut contents = Vec::new();
    for (partition, state) in topic.named_partitions() {
        // The replicas are compared from the first offset that all of them still have.
        let mut start = leader_offset(&client, &partition, OffsetSpec::Earliest).await?;
        for &broker in &state.replicas {
            let log_start = client
                .replica_offset(broker, &partition, OffsetSpec::Earliest)
                .await?;
            start = start.max(log_start);
        }
        let end = leader_offset(&client, &partition, OffsetSpec::Latest).await?;

        for &broker in &state.replicas {
            let mut content = Content::new(partition.clone(), broker, start);
            read_replica(&client, &topic, &mut content, end)
                .await
                .with_context(|| format!("{partition} on broker {broker}"))?;
            contents.push(content);
        }
    }
    Ok(contents)
}

async fn leader_offset(
    client: &Client,
    partition: &TopicPartition,
    spec: OffsetSpec,
) -> Result<i64> {
    let specs = BTreeMap::from([(partition.clone(), spec)]);
    let results = client
        .lookup_offsets(&specs, Isolation::ReadUncommitted)
        .await;
    any_result(results)?.offset.context("no offset")
}

/// Fills `content` with the committed records of its replica before the offset `end`.
async fn read_replica(
    client: &Client,
    topic: &Topic,
    content: &mut Content,
    end: i64,
) -> Result<()> {
    let config = client_config(&[
        ("isolation.level", "read_committed"),
        ("fetch.max.wait.ms", "2000"),
    ])?;
    let settings = ConsumerSettings::new(&config)?;

    let mut next = content.start;
    while next < end {
        let offsets = [(content.partition.partition, next)];
        let results = client
            .fetch_batches(
                content.broker,
                (&topic.name, topic.id),
                &offsets,
                &settings,
                FETCH_MAX,
            )
            .await?;
        let (_, result) = any(results)?;
        let fetched = result.with_context(|| format!("offset {next}"))?;
        ensure!(
            fetched.next_offset > next,
            "no progress before offset {end}: {fetched:?}"
        );

        for batch in &fetched.batches {
            if batch.transaction != Some(TransactionOutcome::Aborted) {
                content.add_batch(batch, next..end)?;
            }
        }
        next = fetched.next_offset;
    }
    Ok(())
}

/// Checks that the replicas of all partitions agree.
pub async fn check_all() -> Result<()> {
    let client = connect().await?;
    for topic in client.all_topics().await? {
        let replicas = read_topic(&topic.name).await;
        for [first, second] in replicas.array_windows() {
            if first.partition == second.partition {
                compare_records(&topic.name, first, second)?;
            }
        }
    }

    compare_batches(|_, _| false).await
}

/// Checks that two replicas of a partition have the same records.
fn compare_records(topic: &str, first: &Content, second: &Content) -> Result<()> {
    // Each replica is compacted at its own time, so only the latest values must agree.
    let difference = if is_compacted(topic) {
        difference(&first.latest_values(), &second.latest_values())
    } else {
        difference(&first.records, &second.records)
    };

    if let Some(difference) = difference {
        bail!(
            "{} differs on brokers {} and {} at {difference:.300}",
            first.partition,
            first.broker,
            second.broker
        );
    }
    Ok(())
}

/// Checks that `ottla scrub --compare` finds differences only in the topics and partitions that
/// `may_differ` accepts.
pub async fn compare_batches(may_differ: impl Fn(&str, i32) -> bool) -> Result<()> {
    let client = connect().await?;
    let topics = client.all_topics().await?;

    let comparison = must("compare the replicas", async || {
        let mut comparison = compare(&client, &topics).await?;
        comparison.unchecked.retain(|reason| {
            !partition_ending_in_gap(reason).is_some_and(|(topic, index)| may_differ(&topic, index))
        });
        ensure!(
            comparison.unchecked.is_empty(),
            "{:?}",
            comparison.unchecked
        );
        Ok(comparison)
    })
    .await;

    let is_tolerated = |it: &Difference| may_differ(&it.offsets.topic, it.offsets.partition);
    ensure!(
        comparison.differences.iter().all(is_tolerated),
        "replicas differ: {}",
        serde_json::to_string(&comparison)?
    );

    recovery::check_scrub()
        .await
        .context("the last scrub has findings")
}

/// Returns the partition of a replica that is unchecked because it has no batches at its last
/// offsets. A truncation into compacted offsets leaves such a gap until the next append.
fn partition_ending_in_gap(reason: &str) -> Option<(String, i32)> {
    let place = reason.strip_suffix(": the broker returns no records")?;
    let ends_there = |log: &&Log| {
        let Log {
            topic,
            partition,
            node,
            ..
        } = log;
        let last = log.batches().next_back();
        let end = last.map_or(0, |batch| batch.header.next_offset());
        place == format!("{topic}-{partition} on broker {node} from offset {end}")
            && log.segments.iter().all(|it| !it.has_invalid_tail)
    };

    observer::inspect(|world| {
        let log = world.logs.iter().find(ends_there)?;
        Some((log.topic.clone(), log.partition))
    })
}

/// Describes a key at which two maps differ, if there is one.
fn difference<K: Ord + Debug, V: Eq + Debug>(
    first: &BTreeMap<K, V>,
    second: &BTreeMap<K, V>,
) -> Option<String> {
    let key = first
        .keys()
        .chain(second.keys())
        .find(|key| first.get(key) != second.get(key))?;
    Some(format!(
        "{key:?}: {:?} and {:?}",
        first.get(key),
        second.get(key)
    ))
}

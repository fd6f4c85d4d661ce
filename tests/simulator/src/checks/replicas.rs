//! Reads partitions from each replica as a consumer with `read_committed`, and compares the
//! replicas.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use bytes::Bytes;
use ottla_base::TopicPartition;
use ottla_client::{Client, ConsumerSettings, Isolation, OffsetSpec, Topic, TransactionOutcome};
use ottla_client_operations::replica_comparison::compare;

use ottla_storage::batch::AnyBatch;

use super::{must, recovery};
use crate::cluster::{any, client_config, connect};
use crate::load::is_compacted;
use crate::report::fail;

const FETCH_MAX: Duration = Duration::from_secs(30);

/// The committed records of a replica.
pub struct Content {
    pub partition: TopicPartition,
    pub broker: i32,
    /// The highest log start offset of all replicas. They can differ after a crash that follows
    /// DeleteRecords.
    pub start: i64,
    /// Producer ids by offset.
    pub producers: BTreeMap<i64, i64>,
    /// Timestamps by offset.
    pub timestamps_ms: BTreeMap<i64, i64>,
    /// Keys and values by offset.
    pub records: BTreeMap<i64, (Option<Bytes>, Option<Bytes>)>,
}

impl Content {
    /// Checks lookups by timestamp. The partition must have no transactions, and no deleted
    /// records.
    pub async fn check_timestamps(&self) -> Result<()> {
        let client = connect().await?;
        for wanted_ms in fastrand::choose_multiple(self.timestamps_ms.values().copied(), 8) {
            let expected = self
                .timestamps_ms
                .iter()
                .find_map(|(offset, ms)| (*ms >= wanted_ms).then_some(*offset));
            let found = must("look up a timestamp", async || {
                Ok(client
                    .replica_offset(
                        self.broker,
                        &self.partition,
                        OffsetSpec::Timestamp(wanted_ms),
                    )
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
            .filter_map(|(key, value)| key.zip(value))
            .collect()
    }
}

/// Reads all replicas of a topic up to the end offsets of the leaders. This requires that all
/// transactions have ended.
pub async fn read_topic(name: &str) -> Vec<Content> {
    must("read all replicas", async || {
        let (client, mut contents) = (connect().await?, Vec::new());
        let topic = client.topic(name).await?;
        for (partition, state) in topic.named_partitions() {
            let mut start = offset(&client, &partition, OffsetSpec::Earliest).await?;
            for &broker in &state.replicas {
                start = start.max(
                    client
                        .replica_offset(broker, &partition, OffsetSpec::Earliest)
                        .await?,
                );
            }
            let end = offset(&client, &partition, OffsetSpec::Latest).await?;
            for &broker in &state.replicas {
                let content = contents.push_mut(Content {
                    partition: partition.clone(),
                    broker,
                    start,
                    records: BTreeMap::new(),
                    producers: BTreeMap::new(),
                    timestamps_ms: BTreeMap::new(),
                });
                read(&client, &topic, content, end)
                    .await
                    .with_context(|| format!("{partition} on broker {broker}"))?;
            }
        }
        Ok(contents)
    })
    .await
}

async fn offset(client: &Client, partition: &TopicPartition, spec: OffsetSpec) -> Result<i64> {
    let found = client
        .lookup_offsets(
            &[(partition.clone(), spec)].into(),
            Isolation::ReadUncommitted,
        )
        .await;
    any(found)?.1?.offset.context("no offset")
}

async fn read(client: &Client, topic: &Topic, content: &mut Content, end: i64) -> Result<()> {
    let settings = ConsumerSettings::new(&client_config(&[
        ("isolation.level", "read_committed"),
        ("fetch.max.wait.ms", "2000"),
    ])?)?;
    let mut next = content.start;
    while next < end {
        let offsets = [(content.partition.partition, next)];
        let fetched = client
            .fetch_batches(
                content.broker,
                (&topic.name, topic.id),
                &offsets,
                &settings,
                FETCH_MAX,
            )
            .await?;
        let fetched = any(fetched)?.1.with_context(|| format!("offset {next}"))?;
        ensure!(
            fetched.next_offset > next,
            "no progress before offset {end}: {fetched:?}"
        );
        for batch in fetched
            .batches
            .iter()
            .filter(|batch| batch.transaction != Some(TransactionOutcome::Aborted))
        {
            for record in batch.records(usize::MAX >> 1)? {
                let record =
                    record.unwrap_or_else(|error| fail(format!("{}: {error}", content.partition)));
                if (next..end).contains(&record.offset) {
                    if content.records.keys().next_back() >= Some(&record.offset) {
                        fail(format!(
                            "offset {} of {} is out of order",
                            record.offset, content.partition
                        ));
                    }
                    content
                        .timestamps_ms
                        .insert(record.offset, record.timestamp);
                    if let AnyBatch::Current(header) = batch.header {
                        content.producers.insert(record.offset, header.producer_id);
                    }
                    content
                        .records
                        .insert(record.offset, (record.key, record.value));
                }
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
        for [first, second] in read_topic(&topic.name).await.array_windows() {
            let difference = match first.partition == second.partition {
                true if is_compacted(&topic.name) => {
                    difference(&first.latest_values(), &second.latest_values())
                }
                true => difference(&first.records, &second.records),
                false => None,
            };
            if let Some(difference) = difference {
                anyhow::bail!(
                    "{} differs on brokers {} and {} at {difference:.300}",
                    first.partition,
                    first.broker,
                    second.broker
                );
            }
        }
    }
    compare_batches(|_| true).await
}

/// Checks that `ottla scrub --compare` finds nothing.
pub async fn compare_batches(includes: impl Fn(&str) -> bool) -> Result<()> {
    let client = connect().await?;
    let mut topics = client.all_topics().await?;
    topics.retain(|topic| includes(&topic.name));
    let comparison = must("compare the replicas", async || {
        let comparison = compare(&client, &topics).await?;
        ensure!(
            comparison.unchecked.is_empty(),
            "{:?}",
            comparison.unchecked
        );
        Ok(comparison)
    })
    .await;
    ensure!(
        comparison.differences.is_empty(),
        "replicas differ: {}",
        serde_json::to_string(&comparison)?
    );
    recovery::check_scrub()
        .await
        .context("the last scrub has findings")
}

fn difference<K: Ord + std::fmt::Debug, V: Eq + std::fmt::Debug>(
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

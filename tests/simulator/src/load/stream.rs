//! A topic with a series of idempotent producers that have several batches in flight.
//!
//! Each record has a unique number as its key and its value. The stream remembers the offset at
//! which each number was acknowledged, and compares all replicas with this at the end of the
//! simulation. Meanwhile, administrative operations may change the topic, or trim it with
//! DeleteRecords.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::mpsc;

use anyhow::{Context as _, Result, ensure};
use bytes::Bytes;
use ottla_base::TopicPartition;
use ottla_client::producer::{Record, TopicWriter};
use ottla_client::{Producer, ProducerSettings};
use tokio::task::{JoinHandle, spawn_local};

use super::producers::pipeline;
use super::{create, decode, encode, new_topic, run_sessions};
use crate::checks::replicas::{Content, read_topic};
use crate::cluster::{Cluster, any, client_config, connect, one_in};
use crate::guarantees::has_broken_sequence;
use crate::guarantees::tolerances::DUPLICATE_OF_FORGOTTEN_BATCH;
use crate::observer::{self, World};
use crate::report::{self, fail};

/// A partition and an offset.
pub type Position = (i32, i64);

/// A topic with its producer, and the records that its replicas must have.
#[derive(Default)]
pub struct Stream {
    pub name: String,
    /// Whether retention may delete any record.
    expires: bool,
    /// Whether a leader may forget a producer during its retries.
    forgets_producers: bool,
    /// Whether the topic permits unclean elections, or may have been replaced by another one.
    pub may_lose_records: Cell<bool>,

    next_value: Cell<u64>,
    /// The values of the acknowledged records. Values increase in the order of sending.
    acknowledged: RefCell<BTreeMap<Position, u64>>,
    /// For each partition, the offset below which an operation may have deleted the records.
    trimmed: RefCell<BTreeMap<i32, i64>>,

    is_stopped: Cell<bool>,
    producer: Cell<Option<JoinHandle<()>>>,
}

pub(super) struct AcknowledgedBatch {
    pub partition: i32,
    pub base_offset: i64,
    pub values: Vec<u64>,
}

impl Stream {
    /// Creates the topic, and starts its producer.
    pub async fn start(cluster: &'static Cluster, name: &str, expires: bool) -> Rc<Self> {
        let stream = Rc::new(Self::create(cluster, name, expires).await);
        let producer = spawn_local(stream.clone().run_producers(cluster));
        stream.producer.set(Some(producer));
        stream
    }

    /// Creates the topic.
    pub async fn create(cluster: &Cluster, name: &str, expires: bool) -> Self {
        let mut topic = new_topic(cluster, name);
        let retention = fastrand::choice([("retention.ms", "30000"), ("retention.bytes", "10000")]);
        if expires && let Some((key, value)) = retention {
            topic.configs.insert(key.to_owned(), value.to_owned());
        }
        create(&topic).await;

        Self {
            name: name.to_owned(),
            expires,
            forgets_producers: cluster.plan.expires_producers(),
            ..Self::default()
        }
    }

    /// Runs one producer after the other, until the load or the stream ends.
    async fn run_producers(self: Rc<Self>, cluster: &Cluster) {
        run_sessions(
            &self.name,
            || self.continues(cluster),
            async || {
                if one_in(4) {
                    self.produce(cluster).await
                } else {
                    pipeline::produce(cluster, &self).await
                }
            },
        )
        .await;
    }

    pub(super) fn continues(&self, cluster: &Cluster) -> bool {
        cluster.has_load.get() && !self.is_stopped()
    }

    pub(super) fn is_stopped(&self) -> bool {
        self.is_stopped.get()
    }

    pub fn stop(&self) {
        self.is_stopped.set(true);
    }

    /// Runs a producer of `ottla-client` with random settings for a random number of rounds.
    async fn produce(&self, cluster: &Cluster) -> Result<()> {
        let compression = any(["none", "none", "none", "gzip", "snappy", "lz4", "zstd"])?;
        let config = client_config(&[
            ("compression.type", compression),
            ("batch.size", any(["200", "1500"])?),
            ("buffer.memory", "20000"),
            ("delivery.timeout.ms", any(["15000", "120000"])?),
        ])?;

        let (sender, completed) = mpsc::channel();
        let client = connect().await?;
        let settings = ProducerSettings::new(&config)?;
        let producer = Producer::open(client, settings, move |batch| {
            if let Ok(base_offset) = batch.result {
                let _ = sender.send(AcknowledgedBatch {
                    partition: batch.partition,
                    base_offset,
                    values: batch.contexts,
                });
            }
        })
        .await?;
        let writer = producer.topic(&self.name).await?;

        while self.continues(cluster) && !one_in(200) {
            for _ in 0..fastrand::u8(1..5) {
                self.send_next(&writer).await;
            }

            cluster.pace().await;
            completed
                .try_iter()
                .for_each(|batch| self.acknowledge(batch));
        }

        producer.flush().await;
        completed
            .try_iter()
            .for_each(|batch| self.acknowledge(batch));
        Ok(())
    }

    /// Sends a record with the next unique number.
    async fn send_next(&self, writer: &TopicWriter<u64>) {
        let value = self.take_value();
        let key = value.to_be_bytes();
        let encoded = encode(value);
        let record = Record {
            key: Some(&key),
            value: Some(&encoded),
            ..Record::default()
        };
        writer.send(record, value).await;
    }

    /// Returns the next unique number.
    pub(super) fn take_value(&self) -> u64 {
        self.next_value.replace(self.next_value.get() + 1)
    }

    /// Returns the number of a record, or `None` if no stream has sent it.
    pub fn number_in(key: Option<&Bytes>, value: Option<&Bytes>) -> Option<u64> {
        decode(value).filter(|number| key.is_some_and(|key| **key == number.to_be_bytes()))
    }

    pub(super) fn acknowledge(&self, batch: AcknowledgedBatch) {
        let partition = batch.partition;
        for (offset, value) in (batch.base_offset..).zip(batch.values) {
            let earlier = self
                .acknowledged
                .borrow_mut()
                .insert((partition, offset), value);
            if earlier.is_some() && !self.may_have_lost_records() {
                fail(format!(
                    "offset {offset} of {}-{partition} was acknowledged twice",
                    self.name
                ));
            }
        }
    }

    /// Chooses an offset below which the caller may delete the records.
    pub fn permit_trim(&self) -> Result<(TopicPartition, i64)> {
        let (partition, offset) = any(self.acknowledged.borrow().keys().copied())?;

        let mut trimmed = self.trimmed.borrow_mut();
        let permitted = trimmed.entry(partition).or_default();
        *permitted = offset.max(*permitted);

        Ok((TopicPartition::new(self.name.as_str(), partition), offset))
    }

    /// Returns whether the topic was deleted, has had an unclean election, or has assigned the
    /// offsets of deleted records again.
    fn may_have_lost_records(&self) -> bool {
        observer::inspect(|World { metadata, .. }| {
            (self.may_lose_records.get() && metadata.may_have_lost_records(&self.name))
                || metadata.has_reused_deleted_offsets(&self.name)
        })
    }

    /// Waits for the producer. Each replica must have each acknowledged record at its offset,
    /// and in the order of sending. Returns the values of all records.
    pub async fn check(&self) -> Result<BTreeMap<Position, Option<u64>>> {
        if let Some(producer) = self.producer.take() {
            producer.await?;
        }
        // After an unclean election or a deletion of the topic, any record may be missing.
        if self.may_have_lost_records() {
            return Ok(BTreeMap::new());
        }

        let acknowledged = self.acknowledged.take();
        let mut all = BTreeMap::new();
        for replica in read_topic(&self.name).await {
            let partition = replica.partition.partition;
            let place = format!("{} on broker {}", replica.partition, replica.broker);

            self.check_start_and_timestamps(&replica, &place).await?;
            check_sent(&replica, &place)?;

            let may_be_reordered = self.forgets_producers
                && observer::inspect(|world| has_broken_sequence(world, &self.name, partition));
            check_acknowledged(&replica, &acknowledged, may_be_reordered, &place)?;

            for (offset, (_, value)) in &replica.records {
                all.insert((partition, *offset), decode(value.as_ref()));
            }
        }

        report::count("verified records", all.len());
        Ok(all)
    }

    /// Checks that only retention or a permitted trim has advanced the log start. Also checks
    /// lookups by timestamp if neither can have deleted a record, because the expected results hold
    /// only then.
    async fn check_start_and_timestamps(&self, replica: &Content, place: &str) -> Result<()> {
        if self.expires {
            return Ok(());
        }

        let partition = replica.partition.partition;
        let trimmed = self.trimmed.borrow().get(&partition).copied().unwrap_or(0);
        ensure!(
            replica.start <= trimmed,
            "{place} has lost the records before offset {}",
            replica.start
        );

        if trimmed == 0 {
            replica.check_timestamps().await.context(place.to_owned())?;
        }
        Ok(())
    }
}

/// Checks that a replica has only records that were sent. The observer looks for duplicates.
fn check_sent(replica: &Content, place: &str) -> Result<()> {
    for (offset, (key, value)) in &replica.records {
        ensure!(
            Stream::number_in(key.as_ref(), value.as_ref()).is_some(),
            "{place} has a record at offset {offset} that was never sent"
        );
    }
    Ok(())
}

/// Checks that a replica has the acknowledged records from its start, in the order of sending.
fn check_acknowledged(
    replica: &Content,
    acknowledged: &BTreeMap<Position, u64>,
    may_be_reordered: bool,
    place: &str,
) -> Result<()> {
    let partition = replica.partition.partition;
    let positions = (partition, replica.start)..(partition + 1, 0);

    let mut previous = None;
    for (&(_, offset), &value) in acknowledged.range(positions) {
        let found = replica
            .records
            .get(&offset)
            .and_then(|(_, value)| decode(value.as_ref()));
        ensure!(
            found == Some(value),
            "{place} has {found:?} at offset {offset} instead of the acknowledged {value}"
        );

        let is_in_order = previous.is_none_or(|previous| previous < value);
        ensure!(
            is_in_order || DUPLICATE_OF_FORGOTTEN_BATCH.excuses(may_be_reordered),
            "{place} has another order at offset {offset}"
        );
        previous = Some(value);
    }
    Ok(())
}

//! A topic with an idempotent producer that has several compressed batches in flight.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::sync::mpsc;

use anyhow::{Context as _, Result, ensure};
use ottla_base::TopicPartition;
use ottla_client::producer::Record;
use ottla_client::{Producer, ProducerSettings};
use tokio::task::{JoinHandle, spawn_local};

use super::{create, decode, encode, new_topic, run_sessions};
use crate::checks::replicas::read_topic;
use crate::cluster::{Cluster, any, client_config, connect, one_in};
use crate::report::{self, fail};

/// A partition and an offset.
pub type Position = (i32, i64);

#[derive(Default)]
pub struct Stream {
    pub name: String,
    /// Whether retention may delete any record.
    expires: bool,
    /// The values of the acknowledged records. Values increase in the order of sending.
    acknowledged: RefCell<BTreeMap<Position, u64>>,

    last_value: Cell<u64>,
    /// For each partition, the offset below which an operation may have deleted the records.
    trimmed: RefCell<BTreeMap<i32, i64>>,

    is_stopped: Cell<bool>,
    /// Whether the topic permits unclean elections, or may have been replaced by another one.
    pub may_lose_records: Cell<bool>,
    producer: Cell<Option<JoinHandle<()>>>,
}

impl Stream {
    pub async fn start(cluster: &'static Cluster, name: &str, expires: bool) -> Rc<Self> {
        let mut topic = new_topic(cluster, name);
        let retention = fastrand::choice([("retention.ms", "30000"), ("retention.bytes", "10000")])
            .filter(|_| expires);
        topic
            .configs
            .extend(retention.map(|(key, value)| (key.to_owned(), value.to_owned())));
        create(&topic).await;
        let stream = Rc::new(Self {
            name: name.to_owned(),
            expires,
            ..Self::default()
        });
        let own = stream.clone();
        stream.producer.set(Some(spawn_local(async move {
            run_sessions(
                &own.name,
                || own.continues(cluster),
                async || own.produce(cluster).await,
            )
            .await;
        })));
        stream
    }

    fn continues(&self, cluster: &Cluster) -> bool {
        cluster.has_load.get() && !self.is_stopped.get()
    }

    pub fn stop(&self) {
        self.is_stopped.set(true);
    }

    async fn produce(&self, cluster: &Cluster) -> Result<()> {
        let config = client_config(&[
            (
                "compression.type",
                any(["none", "none", "none", "gzip", "snappy", "lz4", "zstd"])?,
            ),
            ("batch.size", any(["200", "1500"])?),
            ("buffer.memory", "20000"),
            ("delivery.timeout.ms", any(["15000", "120000"])?),
        ])?;
        let (sender, completed) = mpsc::channel();
        let producer = Producer::open(
            connect().await?,
            ProducerSettings::new(&config)?,
            move |batch| {
                let _ = batch
                    .result
                    .map(|offset| sender.send((batch.partition, offset, batch.contexts)));
            },
        )
        .await?;
        let writer = producer.topic(&self.name).await?;
        while self.continues(cluster) && !one_in(200) {
            for _ in 0..fastrand::u8(1..5) {
                let value = self.last_value.replace(self.last_value.get() + 1);
                writer
                    .send(
                        Record {
                            key: Some(&value.to_be_bytes()),
                            value: Some(&encode(value)),
                            ..Record::default()
                        },
                        value,
                    )
                    .await;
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

    fn acknowledge(&self, (partition, base_offset, values): (i32, i64, Vec<u64>)) {
        for (offset, value) in (base_offset..).zip(values) {
            if self
                .acknowledged
                .borrow_mut()
                .insert((partition, offset), value)
                .is_some()
                && !self.may_lose_records.get()
            {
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

    /// Waits for the producer. Each replica must have each acknowledged record once, at its offset
    /// and in the order of sending. Returns the values of all records.
    pub async fn check(&self) -> Result<BTreeMap<Position, Option<u64>>> {
        if let Some(producer) = self.producer.take() {
            producer.await?;
        }
        if self.may_lose_records.get() {
            return Ok(BTreeMap::new());
        }
        let (acknowledged, mut all) = (self.acknowledged.take(), BTreeMap::new());
        for replica in read_topic(&self.name).await {
            let (index, place) = (
                replica.partition.partition,
                format!("{} on broker {}", replica.partition, replica.broker),
            );
            let trimmed = self.trimmed.borrow().get(&index).copied().unwrap_or(0);
            ensure!(
                self.expires || replica.start <= trimmed,
                "{place} has lost the records before offset {}",
                replica.start
            );
            if !self.expires && trimmed == 0 {
                replica.check_timestamps().await.context(place.clone())?;
            }
            // After OUT_OF_ORDER_SEQUENCE_NUMBER, a producer sends its records again with a new id
            // (decision 9).
            let mut values = BTreeSet::new();
            for (offset, (key, value)) in &replica.records {
                let was_sent = decode(value.as_ref())
                    .is_some_and(|value| key.as_deref() == Some(&value.to_be_bytes()));
                ensure!(
                    was_sent,
                    "{place} has a record at offset {offset} that was never sent"
                );
                ensure!(
                    values.insert((value, replica.producers.get(offset))),
                    "{place} has a duplicate at offset {offset}"
                );
                all.insert((index, *offset), decode(value.as_ref()));
            }
            let mut previous = None;
            for ((_, offset), value) in acknowledged.range((index, replica.start)..(index + 1, 0)) {
                let found = replica
                    .records
                    .get(offset)
                    .and_then(|(_, value)| decode(value.as_ref()));
                ensure!(
                    found == Some(*value),
                    "{place} has {found:?} at offset {offset} instead of the acknowledged {value}"
                );
                ensure!(
                    previous.replace(value) < Some(value),
                    "{place} has another order at offset {offset}"
                );
            }
        }
        report::count("verified records", all.len());
        Ok(all)
    }
}

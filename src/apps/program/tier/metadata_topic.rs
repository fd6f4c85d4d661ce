//! Reads and writes `__remote_log_metadata` as a client.

use std::collections::{BTreeMap, HashSet};
use std::sync::Arc;

use bytes::Bytes;
use ottla_base::ids::REMOTE_LOG_METADATA_TOPIC as TOPIC;
use ottla_base::{ErrorCode, TopicPartition, Uuid};
use ottla_client::producer::{Completed, Record, TopicWriter};
use ottla_client::{
    Client, Consumer, ConsumerSettings, Isolation, Position, Producer, ProducerSettings,
};
use ottla_commands::CommandError;
use ottla_config::ClientConfig;
use ottla_tier::Catalog;
use parking_lot::Mutex;
use tokio::time::timeout;

/// A response must arrive within the request timeout, also on a slow link.
const FETCH_BYTES: i32 = 256 << 10;

pub struct MetadataReader {
    client: Arc<Client>,
    /// The offsets up to which the partitions are read.
    ends: BTreeMap<TopicPartition, i64>,
    pub catalog: Catalog,
}

impl MetadataReader {
    /// Reads the whole topic. The catalog is empty if the topic does not exist.
    pub async fn load(client: Arc<Client>) -> Result<Self, CommandError> {
        let (ends, catalog) = (BTreeMap::new(), Catalog::default());
        let mut reader = Self {
            client,
            ends,
            catalog,
        };
        reader.catch_up(drop).await?;
        Ok(reader)
    }

    /// Returns the number of partitions, which is 0 while the topic does not exist.
    pub fn partitions(&self) -> usize {
        self.ends.len()
    }

    /// Reads the new records.
    pub async fn current(&mut self) -> Result<&Catalog, CommandError> {
        self.catch_up(drop).await?;
        Ok(&self.catalog)
    }

    /// Reads the new records, and returns the ids of their segments.
    pub async fn changes(&mut self) -> Result<HashSet<Uuid>, CommandError> {
        let mut changed = HashSet::new();
        self.catch_up(|id| changed.extend([id])).await?;
        Ok(changed)
    }

    async fn catch_up(&mut self, mut on_change: impl FnMut(Uuid)) -> Result<(), CommandError> {
        let topic = match self.client.topic(TOPIC).await {
            Err(error)
                if error.code() == Some(ErrorCode::UnknownTopicOrPartition)
                    && self.ends.is_empty() =>
            {
                return Ok(());
            }
            topic => topic?,
        };
        let latest = topic
            .topic_partitions()
            .map(|partition| (partition, Position::Latest));
        let ends = self
            .client
            .find_positions(&latest.collect(), Isolation::ReadUncommitted)
            .await?;
        let settings = ConsumerSettings {
            reset: None,
            max_bytes: FETCH_BYTES,
            ..ConsumerSettings::new(&ClientConfig::default())?
        };
        let mut consumer = Consumer::new(self.client.clone(), settings);
        for (partition, end) in &ends {
            let start = self
                .ends
                .get(partition)
                .map_or(Position::Earliest, |end| Position::Offset(*end));
            consumer.assign(partition.clone(), start, Some(*end));
        }
        let stalled =
            |_| CommandError::Failed(format!("{TOPIC} cannot be read: a leader does not respond"));
        while let Some(next) = timeout(self.client.settings().request_timeout, consumer.next())
            .await
            .map_err(stalled)??
        {
            self.catalog
                .apply(&next.record.value.unwrap_or_default())
                .map(&mut on_change);
        }
        self.ends = ends;
        Ok(())
    }
}

pub struct MetadataWriter {
    producer: Producer<()>,
    topic: TopicWriter<()>,
    failure: Arc<Mutex<Option<String>>>,
}

impl MetadataWriter {
    /// The topic must exist.
    pub async fn open(client: Arc<Client>) -> Result<Self, CommandError> {
        let failure = Arc::new(Mutex::new(None));
        let first = failure.clone();
        let on_completed = move |batch: Completed<'_, ()>| {
            if let Err(error) = batch.result {
                first
                    .lock()
                    .get_or_insert(format!("cannot write to {TOPIC}: {error}"));
            }
        };
        let producer = Producer::open(
            client,
            ProducerSettings::new(&ClientConfig::default())?,
            on_completed,
        )
        .await?;
        let topic = producer.topic(TOPIC).await?;
        Ok(Self {
            producer,
            topic,
            failure,
        })
    }

    /// Commits a value to a partition.
    pub async fn write(&self, (partition, value): (i32, Bytes)) -> Result<(), CommandError> {
        let record = Record {
            partition: Some(partition),
            value: Some(&value),
            ..Record::default()
        };
        self.topic.send(record, ()).await;
        self.producer.flush().await;
        self.failure
            .lock()
            .clone()
            .map_or(Ok(()), |why| Err(CommandError::Failed(why)))
    }
}

//! Reads and writes `__remote_log_metadata` as a client.
//!
//! In this topic, brokers record the copy and the deletion of each segment in tiered storage
//! (KIP-405). The *catalog* is the list of remote segments that results from applying these records
//! in order.

use std::collections::{BTreeMap, HashSet};
use std::sync::Arc;

use bytes::Bytes;
use ottla_base::ids::REMOTE_LOG_METADATA_TOPIC as TOPIC;
use ottla_base::{ErrorCode, TopicPartition, Uuid};
use ottla_client::producer::{Completed, Record, TopicWriter};
use ottla_client::{
    Client, ConsumedRecord, Consumer, ConsumerSettings, Isolation, Position, Producer,
    ProducerSettings,
};
use ottla_commands::CommandError;
use ottla_config::ClientConfig;
use ottla_tier::Catalog;
use parking_lot::Mutex;
use tokio::time::timeout;

/// Size limit of a fetch response. It is small, so that a response arrives within the request
/// timeout even on a slow link.
const FETCH_BYTES: i32 = 256 << 10;

/// Builds a [`Catalog`] of the remote segments from the records of the topic, and updates it on
/// request.
pub struct MetadataReader {
    client: Arc<Client>,
    /// The offsets up to which the partitions are read.
    end_offsets: BTreeMap<TopicPartition, i64>,
    pub catalog: Catalog,
}

impl MetadataReader {
    /// Reads the whole topic. The catalog is empty if the topic does not exist.
    pub async fn load(client: Arc<Client>) -> Result<Self, CommandError> {
        let mut reader = Self {
            client,
            end_offsets: BTreeMap::new(),
            catalog: Catalog::default(),
        };
        reader.catch_up(|_segment_id| {}).await?;
        Ok(reader)
    }

    /// Returns the number of partitions, which is 0 while the topic does not exist.
    pub fn partitions(&self) -> usize {
        self.end_offsets.len()
    }

    /// Reads the new records, and returns the updated catalog.
    pub async fn refresh(&mut self) -> Result<&Catalog, CommandError> {
        self.catch_up(|_segment_id| {}).await?;
        Ok(&self.catalog)
    }

    /// Reads the new records, and returns the ids of their segments.
    pub async fn read_changes(&mut self) -> Result<HashSet<Uuid>, CommandError> {
        let mut changed = HashSet::new();
        self.catch_up(|id| changed.extend([id])).await?;
        Ok(changed)
    }

    /// Applies the records up to the current end offsets. Calls `on_change` with the segment id of
    /// each.
    async fn catch_up(&mut self, mut on_change: impl FnMut(Uuid)) -> Result<(), CommandError> {
        let topic = match self.client.topic(TOPIC).await {
            Ok(topic) => topic,
            Err(error) => {
                // A missing topic is an error only if an earlier call has found it.
                let is_missing = error.code() == Some(ErrorCode::UnknownTopicOrPartition);
                if is_missing && self.end_offsets.is_empty() {
                    return Ok(());
                }
                return Err(error.into());
            }
        };

        let latest = topic
            .topic_partitions()
            .map(|partition| (partition, Position::Latest))
            .collect();
        let end_offsets = self
            .client
            .find_positions(&latest, Isolation::ReadUncommitted)
            .await?;
        let mut consumer = self.consumer_until(&end_offsets)?;

        while let Some(next) = self.next_record(&mut consumer).await? {
            let value = next.record.value.unwrap_or_default();
            if let Some(segment_id) = self.catalog.apply(&value) {
                on_change(segment_id);
            }
        }

        self.end_offsets = end_offsets;
        Ok(())
    }

    /// Returns the next record, or `None` at the end offsets. The wait is limited, because the
    /// consumer retries an unreachable leader forever.
    async fn next_record(
        &self,
        consumer: &mut Consumer,
    ) -> Result<Option<ConsumedRecord>, CommandError> {
        let request_timeout = self.client.settings().request_timeout;
        match timeout(request_timeout, consumer.next()).await {
            Ok(record) => Ok(record?),
            Err(_) => Err(CommandError::Failed(format!(
                "{TOPIC} cannot be read: a leader does not respond"
            ))),
        }
    }

    /// Returns a consumer of the unread records before `end_offsets`.
    fn consumer_until(
        &self,
        end_offsets: &BTreeMap<TopicPartition, i64>,
    ) -> Result<Consumer, CommandError> {
        let settings = ConsumerSettings {
            // Fail if an offset is out of range. A reset could skip records and leave the catalog
            // incomplete.
            reset: None,
            max_bytes: FETCH_BYTES,
            ..ConsumerSettings::new(&ClientConfig::default())?
        };
        let mut consumer = Consumer::new(self.client.clone(), settings);

        for (partition, end_offset) in end_offsets {
            let start = match self.end_offsets.get(partition) {
                Some(previous_end) => Position::Offset(*previous_end),
                None => Position::Earliest,
            };
            consumer.assign(partition.clone(), start, Some(*end_offset));
        }

        Ok(consumer)
    }
}

/// Produces records to the topic.
pub struct MetadataWriter {
    producer: Producer<()>,
    topic: TopicWriter<()>,
    /// Message of the first failed batch. Once it is set, every write returns it.
    failure: Arc<Mutex<Option<String>>>,
}

impl MetadataWriter {
    /// Opens a producer for the topic, which must exist.
    pub async fn open(client: Arc<Client>) -> Result<Self, CommandError> {
        let failure = Arc::new(Mutex::new(None));
        let first_failure = failure.clone();
        let on_completed = move |batch: Completed<'_, ()>| {
            if let Err(error) = batch.result {
                let message = format!("cannot write to {TOPIC}: {error}");
                first_failure.lock().get_or_insert(message);
            }
        };

        let settings = ProducerSettings::new(&ClientConfig::default())?;
        let producer = Producer::open(client, settings, on_completed).await?;
        let topic = producer.topic(TOPIC).await?;

        Ok(Self {
            producer,
            topic,
            failure,
        })
    }

    /// Writes a value to a partition, and waits until it is committed.
    pub async fn write(&self, partition: i32, value: Bytes) -> Result<(), CommandError> {
        let record = Record {
            partition: Some(partition),
            value: Some(&value),
            ..Record::default()
        };
        self.topic.send(record, ()).await;
        self.producer.flush().await;

        match self.failure.lock().clone() {
            Some(message) => Err(CommandError::Failed(message)),
            None => Ok(()),
        }
    }
}

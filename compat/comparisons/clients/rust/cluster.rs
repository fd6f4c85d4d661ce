//! Cluster operations of the steps: creating topics, and producing and reading records.

use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant, SystemTime};

use futures_executor::block_on;
use rdkafka::ClientContext;
use rdkafka::admin::{AdminClient, AdminOptions, NewTopic, ResourceSpecifier, TopicReplication};
use rdkafka::client::DefaultClientContext;
use rdkafka::config::ClientConfig;
use rdkafka::consumer::{BaseConsumer, Consumer};
use rdkafka::message::{BorrowedMessage, Header, Headers, Message, OwnedHeaders};
use rdkafka::producer::{BaseProducer, BaseRecord, DeliveryResult, Producer, ProducerContext};
use rdkafka::topic_partition_list::{Offset, TopicPartitionList};

use crate::check::{Outcome, WAIT, equal, wait_until};

/// Number of records with which a step fills a topic.
pub const RECORD_COUNT: usize = 200;
const HOUR_MS: i64 = 3_600_000;

/// The cluster under test.
pub struct Cluster {
    pub bootstrap: String,
    pub admin: AdminClient<DefaultClientContext>,
    /// Timestamp of record number 0, an hour before the start of this program.
    pub base_ms: i64,
}

/// The place in a topic at which the broker has stored a record: its partition and its offset.
pub type Position = (i32, i64);

/// A record to send, or as read back.
#[derive(Clone, Debug, PartialEq)]
pub struct Record {
    pub partition: i32,
    pub key: Option<Vec<u8>>,
    pub value: Vec<u8>,
    pub headers: Vec<(String, Vec<u8>)>,
    pub timestamp_ms: Option<i64>,
}

impl Cluster {
    pub fn new(bootstrap: &str) -> Outcome<Self> {
        let now = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH)?;
        let base_ms = i64::try_from(now.as_millis())? - HOUR_MS;

        let admin = ClientConfig::new()
            .set("bootstrap.servers", bootstrap)
            .create()?;
        Ok(Self {
            bootstrap: bootstrap.to_owned(),
            admin,
            base_ms,
        })
    }

    /// Returns `count` records with consecutive numbers from `first` on, which go to the partitions
    /// in turn.
    pub fn records(&self, first: usize, count: usize, partitions: usize) -> Vec<Record> {
        (first..first + count)
            .map(|number| self.record(number, partitions))
            .collect()
    }

    /// Returns the record with this number. Its timestamp is `number` milliseconds after `base_ms`.
    /// The values have different sizes, and every tenth key is null.
    fn record(&self, number: usize, partitions: usize) -> Record {
        let has_key = number % 10 != 9;
        let padding = "compressible text, ".repeat(number % 20);

        Record {
            partition: (number % partitions) as i32,
            key: has_key.then(|| format!("key-{number}").into_bytes()),
            value: format!("value-{number} {padding}").into_bytes(),
            headers: vec![
                ("n".into(), number.to_string().into_bytes()),
                ("bytes".into(), vec![0, 255, number as u8]),
            ],
            timestamp_ms: Some(self.base_ms + number as i64),
        }
    }

    /// Creates a topic with one replica, and waits until the metadata shows its partitions.
    pub fn create_topic(
        &self,
        topic: &str,
        partitions: i32,
        config: &[(&str, &str)],
    ) -> Outcome<()> {
        let mut new_topic = NewTopic::new(topic, partitions, TopicReplication::Fixed(1));
        for (key, value) in config {
            new_topic = new_topic.set(key, value);
        }

        let options = AdminOptions::new().operation_timeout(Some(WAIT));
        let results = block_on(self.admin.create_topics([&new_topic], &options))?;
        for result in results {
            result.map_err(|(topic, code)| format!("{topic}: {code}"))?;
        }

        wait_until("the topic's partitions", || {
            Ok(self.partition_count(topic)? == partitions as usize)
        })
    }

    /// Deletes a topic, and waits until the metadata no longer shows it.
    pub fn delete_topic(&self, topic: &str) -> Outcome<()> {
        let results = block_on(self.admin.delete_topics(&[topic], &AdminOptions::new()))?;
        for result in results {
            result.map_err(|(topic, code)| format!("{topic}: {code}"))?;
        }

        wait_until("topic gone", || Ok(self.partition_count(topic)? == 0))
    }

    /// Returns the number of partitions of a topic, which is 0 if it does not exist.
    pub fn partition_count(&self, topic: &str) -> Outcome<usize> {
        let metadata = self.admin.inner().fetch_metadata(None, WAIT)?;
        let found = metadata.topics().iter().find(|entry| entry.name() == topic);
        Ok(found.map_or(0, |entry| entry.partitions().len()))
    }

    pub fn topic_config(&self, topic: &str, key: &str) -> Outcome<Option<String>> {
        let resource = ResourceSpecifier::Topic(topic);
        let options = AdminOptions::new();
        let results = block_on(self.admin.describe_configs([&resource], &options))?;

        let result = results.into_iter().next().ok_or("no resource described")?;
        let configs = result?;
        Ok(configs.get(key).and_then(|entry| entry.value.clone()))
    }

    /// Sends records with an idempotent producer. Returns their positions, in the order of the
    /// acknowledgements.
    pub fn produce(&self, topic: &str, records: &[Record], codec: &str) -> Outcome<Vec<Position>> {
        let producer: BaseProducer<Deliveries> = self
            .config()
            .set("enable.idempotence", "true")
            .set("acks", "all")
            .set("compression.type", codec)
            .set("linger.ms", "20")
            .create_with_context(Deliveries::default())?;

        for record in records {
            let message = to_message(topic, record);
            producer.send(message).map_err(|(error, _)| error)?;
        }
        producer.flush(WAIT)?;

        producer.context().take_positions()
    }

    /// Reads the first `partitions` partitions from their beginnings until `count` records have
    /// arrived, and returns them by partition. Fails if offsets are not consecutive.
    pub fn read(&self, topic: &str, partitions: i32, count: usize) -> Outcome<Vec<Vec<Record>>> {
        let consumer: BaseConsumer = self.consumer_config().set("group.id", "unused").create()?;
        let mut assignment = TopicPartitionList::new();
        for partition in 0..partitions {
            assignment.add_partition_offset(topic, partition, Offset::Beginning)?;
        }
        consumer.assign(&assignment)?;

        let mut by_partition = vec![Vec::new(); partitions as usize];
        for received in 0..count {
            let message = next_message(&consumer)
                .map_err(|error| format!("after {received} of {count} records: {error}"))?;
            let records = by_partition
                .get_mut(message.partition() as usize)
                .ok_or("an unknown partition")?;

            let expected_offset = records.len() as i64;
            equal("offset", &message.offset(), &expected_offset)?;
            records.push(to_record(&message));
        }

        let has_more = consumer.poll(Duration::from_millis(150)).is_some();
        equal("a record after the last one", &has_more, &false)?;
        Ok(by_partition)
    }

    /// Returns a consumer configuration with a short fetch wait, because an empty fetch would delay
    /// closing the consumer.
    pub fn consumer_config(&self) -> ClientConfig {
        let mut config = self.config();
        config
            .set("fetch.wait.max.ms", "50")
            .set("enable.auto.commit", "false");
        config
    }

    pub fn config(&self) -> ClientConfig {
        let mut config = ClientConfig::new();
        config
            .set("bootstrap.servers", &self.bootstrap)
            .set("client.id", "compat-rdkafka");
        config
    }
}

/// Returns the next message. A single `poll` may return nothing before its timeout, for example
/// after a rebalance.
pub fn next_message(consumer: &BaseConsumer) -> Outcome<BorrowedMessage<'_>> {
    let start = Instant::now();
    while start.elapsed() < WAIT {
        if let Some(message) = consumer.poll(Duration::from_millis(500)) {
            return Ok(message?);
        }
    }
    Err(format!("silence for {WAIT:?}").into())
}

fn to_message<'a>(topic: &'a str, record: &'a Record) -> BaseRecord<'a, [u8], [u8]> {
    let mut headers = OwnedHeaders::new();
    for (key, value) in &record.headers {
        headers = headers.insert(Header {
            key,
            value: Some(value),
        });
    }

    let mut message = BaseRecord::<[u8], [u8]>::to(topic)
        .partition(record.partition)
        .payload(&record.value)
        .headers(headers);
    message.key = record.key.as_deref();
    message.timestamp = record.timestamp_ms;
    message
}

pub fn to_record(message: &impl Message) -> Record {
    let mut headers = Vec::new();
    if let Some(message_headers) = message.headers() {
        for header in message_headers.iter() {
            let value = header.value.unwrap_or_default();
            headers.push((header.key.to_owned(), value.to_vec()));
        }
    }

    Record {
        partition: message.partition(),
        key: message.key().map(<[u8]>::to_vec),
        value: message.payload().unwrap_or_default().to_vec(),
        headers,
        timestamp_ms: message.timestamp().to_millis(),
    }
}

/// Collects the delivery reports of a producer.
#[derive(Default)]
struct Deliveries {
    reports: Mutex<Vec<Result<Position, String>>>,
}

impl Deliveries {
    /// Removes the reports. Returns the positions of the records, or the first delivery error.
    fn take_positions(&self) -> Outcome<Vec<Position>> {
        let mut reports = self.reports.lock().unwrap_or_else(PoisonError::into_inner);

        let mut positions = Vec::new();
        for report in reports.drain(..) {
            positions.push(report?);
        }
        Ok(positions)
    }
}

impl ClientContext for Deliveries {}

impl ProducerContext for Deliveries {
    type DeliveryOpaque = ();

    fn delivery(&self, result: &DeliveryResult<'_>, (): ()) {
        let report = match result {
            Ok(message) => Ok((message.partition(), message.offset())),
            Err((error, _)) => Err(error.to_string()),
        };
        self.reports
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .push(report);
    }
}

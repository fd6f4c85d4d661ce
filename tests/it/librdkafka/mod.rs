//! Tests with librdkafka, a client that shares no code with Ottla.

mod admin;
mod failover;
mod groups;
mod records;
mod transactions;

use std::ops::Range;
use std::thread::sleep;
use std::time::{Duration, Instant};

use ottla_testing::Cluster;
use parking_lot::Mutex;
use rdkafka::admin::{AdminClient, AdminOptions, NewTopic, TopicReplication};
use rdkafka::client::DefaultClientContext;
use rdkafka::consumer::{BaseConsumer, Consumer};
use rdkafka::error::KafkaError;
use rdkafka::message::OwnedMessage;
use rdkafka::producer::{BaseRecord, DeliveryResult, Producer, ProducerContext, ThreadedProducer};
use rdkafka::{ClientConfig, ClientContext, Message, Offset, TopicPartitionList};

/// Deadline of every operation. Only a test that fails waits this long.
const TIMEOUT: Duration = Duration::from_secs(120);
const POLL_INTERVAL: Duration = Duration::from_millis(20);
const TOPIC: &str = "orders";
const GROUP: &str = "billing";

type Admin = AdminClient<DefaultClientContext>;
type TestProducer = ThreadedProducer<DeliveryErrors>;

/// Collects the errors in the delivery reports of a producer.
#[derive(Default)]
struct DeliveryErrors(Mutex<Vec<KafkaError>>);

impl ClientContext for DeliveryErrors {}

impl ProducerContext for DeliveryErrors {
    type DeliveryOpaque = ();

    fn delivery(&self, result: &DeliveryResult<'_>, (): ()) {
        if let Err((error, _)) = result {
            self.0.lock().push(error.clone());
        }
    }
}

fn config(cluster: &Cluster, settings: &[(&str, &str)]) -> ClientConfig {
    let mut config = ClientConfig::new();
    config.set("bootstrap.servers", cluster.bootstrap_servers());
    config.set("reconnect.backoff.max.ms", "200");
    for (key, value) in settings {
        config.set(*key, *value);
    }
    config
}

fn admin(cluster: &Cluster) -> Admin {
    config(cluster, &[]).create().unwrap()
}

fn producer(cluster: &Cluster, settings: &[(&str, &str)]) -> TestProducer {
    config(cluster, settings)
        .create_with_context(DeliveryErrors::default())
        .unwrap()
}

fn consumer(cluster: &Cluster, settings: &[(&str, &str)]) -> BaseConsumer {
    let defaults = [
        ("group.id", GROUP),
        ("auto.offset.reset", "earliest"),
        ("enable.auto.commit", "false"),
        ("check.crcs", "true"),
    ];
    config(cluster, &[&defaults, settings].concat())
        .create()
        .unwrap()
}

fn until(what: &str, mut is_done: impl FnMut() -> bool) {
    let deadline = Instant::now() + TIMEOUT;
    while !is_done() {
        assert!(Instant::now() < deadline, "not in time: {what}");
        sleep(POLL_INTERVAL);
    }
}

fn block_on<F: Future>(future: F) -> F::Output {
    let runtime = tokio::runtime::Builder::new_current_thread().build();
    runtime.unwrap().block_on(future)
}

fn admin_options() -> AdminOptions {
    AdminOptions::new()
        .request_timeout(Some(TIMEOUT))
        .operation_timeout(Some(TIMEOUT))
}

/// Starts a cluster in which [`TOPIC`] has a replica on every broker.
fn cluster_with_topic(brokers: usize, partitions: i32) -> Cluster {
    let settings = [
        ("group.consumer.heartbeat.interval.ms", "200"),
        ("group.consumer.min.heartbeat.interval.ms", "200"),
    ];
    let cluster = Cluster::start_with(brokers, &settings).unwrap();

    let admin = admin(&cluster);
    let replication = TopicReplication::Fixed(brokers.try_into().unwrap());
    let topic = NewTopic::new(TOPIC, partitions, replication);
    let created = block_on(admin.create_topics([&topic], &admin_options()));
    assert_eq!(created.unwrap(), [Ok(TOPIC.to_owned())]);

    until("the topic is in the metadata", || {
        !leaders(&admin).is_empty()
    });
    cluster
}

/// Returns the leader of each partition of [`TOPIC`].
fn leaders(admin: &Admin) -> Vec<i32> {
    // A request that names the topic would create it.
    let metadata = admin.inner().fetch_metadata(None, TIMEOUT).unwrap();
    metadata
        .topics()
        .iter()
        .filter(|topic| topic.name() == TOPIC)
        .flat_map(|topic| topic.partitions())
        .map(|partition| partition.leader())
        .collect()
}

/// Queues one record for each number, with the number as its value.
fn send(producer: &TestProducer, partition: i32, numbers: Range<i32>) {
    for number in numbers {
        let value = number.to_string();
        let record = BaseRecord::<(), _>::to(TOPIC)
            .partition(partition)
            .payload(&value);
        producer.send(record).unwrap();
    }
}

/// Waits until all queued records are acknowledged.
fn flush(producer: &TestProducer) {
    producer.flush(TIMEOUT).unwrap();
    assert_eq!(*producer.context().0.lock(), []);
}

fn number(record: &impl Message) -> i32 {
    let value = record.payload_view::<str>().unwrap().unwrap();
    value.parse().unwrap()
}

/// Returns the records that have arrived, and whether the end of a partition follows them.
fn poll(consumer: &BaseConsumer) -> (Vec<OwnedMessage>, bool) {
    let mut records = Vec::new();
    while let Some(result) = consumer.poll(POLL_INTERVAL) {
        match result {
            Ok(record) => records.push(record.detach()),
            Err(KafkaError::PartitionEOF(_)) => return (records, true),
            // librdkafka also reports errors from which it recovers, such as a refused connection.
            Err(KafkaError::MessageConsumption(code)) => eprintln!("the consumer reported: {code}"),
            Err(error) => panic!("{error}"),
        }
    }
    (records, false)
}

/// Returns a list with this offset for the first partition of [`TOPIC`].
fn first_partition_at(offset: Offset) -> TopicPartitionList {
    let mut list = TopicPartitionList::new();
    list.add_partition_offset(TOPIC, 0, offset).unwrap();
    list
}

/// Reads the first partition of [`TOPIC`] from its start to its end.
fn read_partition(cluster: &Cluster, settings: &[(&str, &str)]) -> Vec<OwnedMessage> {
    let consumer = consumer(
        cluster,
        &[&[("enable.partition.eof", "true")], settings].concat(),
    );
    consumer
        .assign(&first_partition_at(Offset::Beginning))
        .unwrap();

    let mut records = Vec::new();
    until("the consumer reaches the end of the partition", || {
        let (polled, is_at_end) = poll(&consumer);
        records.extend(polled);
        is_at_end
    });
    records
}

fn read_numbers(cluster: &Cluster, settings: &[(&str, &str)]) -> Vec<i32> {
    read_partition(cluster, settings)
        .iter()
        .map(number)
        .collect()
}

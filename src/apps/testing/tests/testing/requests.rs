//! The requests that several tests need.

use std::time::{Duration, Instant, SystemTime};

use bytes::{Bytes, BytesMut};
use kafka_protocol::messages::create_topics_request::CreatableTopic;
use kafka_protocol::messages::fetch_request::{FetchPartition, FetchTopic};
use kafka_protocol::messages::fetch_response::PartitionData;
use kafka_protocol::messages::metadata_request::MetadataRequestTopic;
use kafka_protocol::messages::produce_request::{PartitionProduceData, TopicProduceData};
use kafka_protocol::messages::{
    CreateTopicsRequest, FetchRequest, FindCoordinatorRequest, MetadataRequest, MetadataResponse,
    ProduceRequest, TopicName,
};
use kafka_protocol::protocol::StrBytes;
use kafka_protocol::records::{
    Compression, Record, RecordBatchDecoder, RecordBatchEncoder, RecordEncodeOptions, TimestampType,
};
use ottla_testing::{Broker, Cluster, ErrorCode};
use test_client::Client;

pub const TOPIC: TopicName = TopicName(StrBytes::from_static_str("orders"));
const WAIT_MAX: Duration = Duration::from_secs(60);

pub fn connect(broker: &Broker) -> Client {
    let address = broker.bootstrap_servers().parse().unwrap();
    Client::connect(address).with_timeout(WAIT_MAX)
}

pub fn connect_to_node(cluster: &Cluster, id: i32) -> Client {
    Client::connect(cluster.address(id).unwrap()).with_timeout(WAIT_MAX)
}

/// Requests of a [`Client`]. Those that need a topic use [`TOPIC`].
pub trait Requests {
    /// Creates [`TOPIC`] with one partition and the default replication factor, and returns its
    /// leader.
    fn create_topic(&mut self) -> i32;

    fn metadata(&mut self) -> MetadataResponse;

    fn leader(&mut self) -> Option<i32>;

    fn brokers(&mut self) -> Vec<i32>;

    /// Writes a record with `acks=all`, and returns the error code.
    fn produce(&mut self, value: &str) -> i16;

    fn fetch(&mut self) -> PartitionData;

    fn values(&mut self) -> Vec<String>;

    /// Waits until the coordinator of a group (key type 0) or a transactional id (1) exists.
    fn find_coordinator(&mut self, key_type: i8, key: &StrBytes);
}

impl Requests for Client {
    fn create_topic(&mut self) -> i32 {
        let topic = CreatableTopic::default()
            .with_name(TOPIC)
            .with_num_partitions(1);
        let request =
            CreateTopicsRequest::default().with_topics(vec![topic.with_replication_factor(-1)]);
        assert_eq!(self.call(7, &request).topics[0].error_code, 0);

        until("the topic has a leader", || self.leader().is_some());
        self.leader().unwrap()
    }

    fn metadata(&mut self) -> MetadataResponse {
        let topic = MetadataRequestTopic::default().with_name(Some(TOPIC));
        let request = MetadataRequest::default().with_topics(Some(vec![topic]));
        self.call(12, &request.with_allow_auto_topic_creation(false))
    }

    fn leader(&mut self) -> Option<i32> {
        let leader = self.metadata().topics[0].partitions.first()?.leader_id.0;
        (leader >= 0).then_some(leader)
    }

    fn brokers(&mut self) -> Vec<i32> {
        let mut ids: Vec<i32> = self
            .metadata()
            .brokers
            .iter()
            .map(|broker| broker.node_id.0)
            .collect();
        ids.sort_unstable();
        ids
    }

    fn produce(&mut self, value: &str) -> i16 {
        self.call(12, &produce_request(value)).responses[0].partition_responses[0].error_code
    }

    fn fetch(&mut self) -> PartitionData {
        self.call(12, &fetch_request()).responses[0].partitions[0].clone()
    }

    fn values(&mut self) -> Vec<String> {
        let batches = RecordBatchDecoder::decode_all(&mut self.fetch().records.unwrap_or_default());
        let records = batches.unwrap().into_iter().flat_map(|batch| batch.records);
        let text = |record: Record| String::from_utf8(record.value.unwrap().to_vec()).unwrap();
        records.map(text).collect()
    }

    fn find_coordinator(&mut self, key_type: i8, key: &StrBytes) {
        let request = FindCoordinatorRequest::default().with_key_type(key_type);
        let request = request.with_key(key.clone());
        until("there is a coordinator", || {
            self.call(3, &request).error_code == ErrorCode::None.code()
        });
    }
}

pub fn produce_request(value: &str) -> ProduceRequest {
    let now = SystemTime::UNIX_EPOCH.elapsed().unwrap();
    let record = Record {
        transactional: false,
        control: false,
        delete_horizon: false,
        partition_leader_epoch: -1,
        producer_id: -1,
        producer_epoch: -1,
        timestamp_type: TimestampType::Creation,
        offset: 0,
        sequence: -1,
        timestamp: i64::try_from(now.as_millis()).unwrap(),
        key: None,
        value: Some(Bytes::copy_from_slice(value.as_bytes())),
        headers: Default::default(),
    };

    let options = RecordEncodeOptions {
        version: 2,
        compression: Compression::None,
    };
    let mut batch = BytesMut::new();
    RecordBatchEncoder::encode(&mut batch, &[record], &options).unwrap();

    let partition = PartitionProduceData::default().with_records(Some(batch.freeze()));
    let topic = TopicProduceData::default().with_name(TOPIC);
    ProduceRequest::default()
        .with_acks(-1)
        .with_timeout_ms(60_000)
        .with_topic_data(vec![topic.with_partition_data(vec![partition])])
}

/// Returns a request without a session that reads from offset 0 and does not wait.
pub fn fetch_request() -> FetchRequest {
    let partition = FetchPartition::default().with_partition_max_bytes(1 << 20);
    let topic = FetchTopic::default().with_topic(TOPIC);
    FetchRequest::default().with_topics(vec![topic.with_partitions(vec![partition])])
}

pub fn until(condition: &str, mut holds: impl FnMut() -> bool) {
    let deadline = Instant::now() + WAIT_MAX;
    while !holds() {
        assert!(
            Instant::now() < deadline,
            "timed out waiting until {condition}"
        );
        std::thread::sleep(Duration::from_millis(5));
    }
}

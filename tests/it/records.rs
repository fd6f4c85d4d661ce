//! Tests for producing and fetching records in every version of the protocol, and after a restart.

use bytes::{Bytes, BytesMut};
use kafka_protocol::messages::create_topics_request::CreatableTopic;
use kafka_protocol::messages::delete_records_request::{
    DeleteRecordsPartition, DeleteRecordsTopic,
};
use kafka_protocol::messages::fetch_request::{FetchPartition, FetchTopic};
use kafka_protocol::messages::fetch_response::PartitionData;
use kafka_protocol::messages::list_offsets_request::{ListOffsetsPartition, ListOffsetsTopic};
use kafka_protocol::messages::metadata_request::MetadataRequestTopic;
use kafka_protocol::messages::produce_request::{PartitionProduceData, TopicProduceData};
use kafka_protocol::messages::produce_response::PartitionProduceResponse;
use kafka_protocol::messages::{
    BrokerId, CreateTopicsRequest, DeleteRecordsRequest, FetchRequest, ListOffsetsRequest,
    MetadataRequest, ProduceRequest, TopicName,
};
use kafka_protocol::protocol::StrBytes;
use kafka_protocol::records::{
    Compression, Record, RecordBatchDecoder, RecordBatchEncoder, RecordEncodeOptions, TimestampType,
};
use test_client::Client;
use uuid::Uuid;

use crate::node::Node;

/// First version of Produce and Fetch that identifies topics by id.
const TOPIC_IDS_FROM: i16 = 13;

pub struct Topic {
    pub name: TopicName,
    pub id: Uuid,
}

pub fn create_topic(client: &mut Client, name: &str) -> Topic {
    let name = TopicName(StrBytes::from_string(name.to_owned()));
    let topic = CreatableTopic::default()
        .with_name(name.clone())
        .with_num_partitions(1)
        .with_replication_factor(1);
    let request = CreateTopicsRequest::default()
        .with_topics(vec![topic])
        .with_timeout_ms(5000);

    let response = client.call(7, &request);
    let created = &response.topics[0];
    assert_eq!(created.error_code, 0, "{:?}", created.error_message);
    Topic {
        name,
        id: created.topic_id,
    }
}

pub fn batch(values: &[&str]) -> Bytes {
    batch_of(values, |_| ())
}

/// Returns a batch without a producer id. `change` modifies each record before it is encoded.
pub fn batch_of(values: &[&str], change: impl Fn(&mut Record)) -> Bytes {
    let record = |(offset, value): (i64, &&str)| {
        let mut record = Record {
            transactional: false,
            control: false,
            delete_horizon: false,
            partition_leader_epoch: -1,
            producer_id: -1,
            producer_epoch: -1,
            timestamp_type: TimestampType::Creation,
            offset,
            // The numbers are consecutive, because the encoder would otherwise start a new batch,
            // and only the first batch is written.
            sequence: -1 + offset as i32,
            timestamp: 1_700_000_000_000 + offset,
            key: None,
            value: Some(Bytes::copy_from_slice(value.as_bytes())),
            headers: Default::default(),
        };
        change(&mut record);
        record
    };
    let records: Vec<Record> = (0..).zip(values).map(record).collect();

    let options = RecordEncodeOptions {
        version: 2,
        compression: Compression::None,
    };
    let mut out = BytesMut::new();
    RecordBatchEncoder::encode(&mut out, &records, &options).unwrap();
    out.freeze()
}

pub fn produce_request(topic: &Topic, version: i16, acks: i16, records: Bytes) -> ProduceRequest {
    let partition = PartitionProduceData::default()
        .with_index(0)
        .with_records(Some(records));
    let data = TopicProduceData::default().with_partition_data(vec![partition]);
    let data = match version {
        TOPIC_IDS_FROM.. => data.with_topic_id(topic.id),
        _ => data.with_name(topic.name.clone()),
    };

    ProduceRequest::default()
        .with_acks(acks)
        .with_timeout_ms(5000)
        .with_topic_data(vec![data])
}

fn produce(
    client: &mut Client,
    topic: &Topic,
    version: i16,
    values: &[&str],
) -> PartitionProduceResponse {
    let response = client.call(version, &produce_request(topic, version, -1, batch(values)));
    response.responses[0].partition_responses[0].clone()
}

pub fn fetch_request(topic: &Topic, version: i16, offset: i64, max_wait_ms: i32) -> FetchRequest {
    let partition = FetchPartition::default()
        .with_partition(0)
        .with_fetch_offset(offset)
        .with_partition_max_bytes(1 << 20);
    let topics = FetchTopic::default().with_partitions(vec![partition]);
    let topics = match version {
        TOPIC_IDS_FROM.. => topics.with_topic_id(topic.id),
        _ => topics.with_topic(topic.name.clone()),
    };

    let request = FetchRequest::default()
        .with_max_wait_ms(max_wait_ms)
        .with_min_bytes(1)
        .with_max_bytes(1 << 20)
        .with_session_epoch(-1)
        .with_topics(vec![topics]);
    if version < 15 {
        request.with_replica_id(BrokerId(-1))
    } else {
        request
    }
}

fn fetch(client: &mut Client, topic: &Topic, version: i16, offset: i64) -> PartitionData {
    let response = client.call(version, &fetch_request(topic, version, offset, 100));
    assert_eq!(response.error_code, 0);
    response.responses[0].partitions[0].clone()
}

/// Decodes the record values of a fetched partition.
pub fn values(partition: &PartitionData) -> Vec<String> {
    let mut records = partition.records.clone().unwrap_or_default();
    let batches = RecordBatchDecoder::decode_all(&mut records).unwrap();
    let text = |record: &Record| String::from_utf8(record.value.clone().unwrap().to_vec()).unwrap();
    batches
        .iter()
        .flat_map(|batch| batch.records.iter().map(text))
        .collect()
}

pub fn end_offset(client: &mut Client, topic: &Topic, version: i16) -> i64 {
    let response = client.call(version, &end_offset_request(topic));
    response.topics[0].partitions[0].offset
}

fn end_offset_request(topic: &Topic) -> ListOffsetsRequest {
    let partition = ListOffsetsPartition::default()
        .with_partition_index(0)
        .with_timestamp(-1);
    let topics = ListOffsetsTopic::default()
        .with_name(topic.name.clone())
        .with_partitions(vec![partition]);
    ListOffsetsRequest::default()
        .with_replica_id(BrokerId(-1))
        .with_topics(vec![topics])
}

#[test]
fn every_version_of_produce_and_fetch_handles_the_same_records() {
    let node = Node::start();
    let mut client = node.client();
    let topic = create_topic(&mut client, "versions");

    let mut expected = Vec::new();
    for version in 3..=13 {
        let base_offset = expected.len() as i64;
        let first = format!("{version}-a");
        let second = format!("{version}-b");
        let response = produce(&mut client, &topic, version, &[&first, &second]);
        assert_eq!(
            (response.error_code, response.base_offset),
            (0, base_offset),
            "produce {version}"
        );
        expected.extend([first, second]);
    }

    for version in 4..=18 {
        let partition = fetch(&mut client, &topic, version, 0);
        assert_eq!(
            (partition.error_code, partition.high_watermark),
            (0, 22),
            "fetch {version}"
        );
        assert_eq!(values(&partition), expected, "fetch {version}");
    }

    for version in 1..=10 {
        assert_eq!(
            end_offset(&mut client, &topic, version),
            22,
            "list offsets {version}"
        );
    }
}

#[test]
fn pipelined_requests_see_earlier_effects() {
    let node = Node::start();
    let mut client = node.client();

    let name = TopicName(StrBytes::from_static_str("in-a-row"));
    let topic = CreatableTopic::default()
        .with_name(name.clone())
        .with_num_partitions(1)
        .with_replication_factor(1);
    let create = CreateTopicsRequest::default()
        .with_topics(vec![topic])
        .with_timeout_ms(5000);
    let wanted = MetadataRequestTopic::default().with_name(Some(name.clone()));
    let describe = MetadataRequest::default().with_topics(Some(vec![wanted]));
    let topic = Topic {
        name,
        id: Uuid::nil(),
    };

    let [created, described, produced, listed] = client.together(|client| {
        [
            client.send(7, &create),
            client.send(9, &describe),
            client.send(9, &produce_request(&topic, 9, -1, batch(&["one"]))),
            client.send(7, &end_offset_request(&topic)),
        ]
    });

    let response = client.receive::<CreateTopicsRequest>(7, created);
    assert_eq!(response.topics[0].error_code, 0);

    let response = client.receive::<MetadataRequest>(9, described);
    assert_eq!(response.topics[0].error_code, 0);

    let response = client.receive::<ProduceRequest>(9, produced);
    let partition = &response.responses[0].partition_responses[0];
    assert_eq!((partition.error_code, partition.base_offset), (0, 0));

    let response = client.receive::<ListOffsetsRequest>(7, listed);
    assert_eq!(response.topics[0].partitions[0].offset, 1);
}

#[test]
fn a_partition_that_is_named_twice_has_one_response() {
    let node = Node::start();
    let mut client = node.client();
    let topic = create_topic(&mut client, "twice");

    let mut request = end_offset_request(&topic);
    let asked = request.topics[0].partitions[0].clone();
    request.topics[0].partitions.push(asked);

    let response = client.call(7, &request);
    let partitions = response.topics.iter().flat_map(|topic| &topic.partitions);
    let errors: Vec<i16> = partitions.map(|partition| partition.error_code).collect();
    assert_eq!(errors, [42]);
}

/// Sends each batch in a topic entry of its own. Returns the error code and the base offset of each
/// result.
fn produce_entries(
    client: &mut Client,
    version: i16,
    entries: &[(&Topic, Bytes)],
) -> Vec<(i16, i64)> {
    let mut request = ProduceRequest::default()
        .with_acks(-1)
        .with_timeout_ms(5000);
    for (topic, records) in entries {
        let single = produce_request(topic, version, -1, records.clone());
        request.topic_data.extend(single.topic_data);
    }

    let topics = client.call(version, &request).responses;
    let partitions = topics.iter().flat_map(|topic| &topic.partition_responses);
    partitions
        .map(|result| (result.error_code, result.base_offset))
        .collect()
}

#[test]
fn produce_appends_only_the_last_entry_of_a_partition() {
    let node = Node::start();
    let client = &mut node.client();

    for version in [9, TOPIC_IDS_FROM] {
        let topic = create_topic(client, &format!("repeated-{version}"));
        let other = create_topic(client, &format!("other-{version}"));
        let entries = [
            (&topic, batch(&["first"])),
            (&other, batch(&["other"])),
            (&topic, batch(&["last"])),
        ];

        assert_eq!(produce_entries(client, version, &entries), [(0, 0), (0, 0)]);
        assert_eq!(values(&fetch(client, &topic, 12, 0)), ["last"]);
        assert_eq!(values(&fetch(client, &other, 12, 0)), ["other"]);
    }
}

/// Apache Kafka 4.4 returns the same results, and appends the same batches.
#[test]
fn produce_reports_a_malformed_entry_of_a_repeated_partition() {
    let node = Node::start();
    let client = &mut node.client();
    let topic = create_topic(client, "repeated");
    let valid = batch(&["value"]);
    let two_batches = Bytes::from(valid.repeat(2));
    let mut bad_checksum = valid.to_vec();
    *bad_checksum.last_mut().unwrap() ^= 1;
    let bad_checksum = Bytes::from(bad_checksum);

    for (first, last, result, log_end) in [
        (&valid, &two_batches, (87, -1), 1),
        (&two_batches, &valid, (87, -1), 2),
        // Only the batch that is appended has its checksum verified.
        (&valid, &bad_checksum, (2, -1), 2),
        (&bad_checksum, &valid, (0, 2), 3),
    ] {
        let entries = [(&topic, first.clone()), (&topic, last.clone())];
        assert_eq!(produce_entries(client, 9, &entries), [result]);
        assert_eq!(end_offset(client, &topic, 7), log_end);
    }
}

#[test]
fn delete_records_applies_only_the_last_entry_of_a_partition() {
    let node = Node::start();
    let client = &mut node.client();
    let topic = create_topic(client, "repeated");
    assert_eq!(
        produce(client, &topic, 9, &["a", "b", "c", "d"]).error_code,
        0
    );

    let entry = |offsets: [i64; 2]| {
        let partitions =
            offsets.map(|offset| DeleteRecordsPartition::default().with_offset(offset));
        DeleteRecordsTopic::default()
            .with_name(topic.name.clone())
            .with_partitions(partitions.into())
    };
    let request = DeleteRecordsRequest::default()
        .with_topics(vec![entry([2, 4]), entry([3, 1])])
        .with_timeout_ms(5000);
    let topics = client.call(2, &request).topics;

    assert_eq!(topics.len(), 1);
    let results = topics[0].partitions.iter();
    let low_watermarks: Vec<i64> = results.map(|result| result.low_watermark).collect();
    assert_eq!(low_watermarks, [1]);
}

#[test]
fn records_outlive_a_restart() {
    let mut node = Node::start();
    let topic = create_topic(&mut node.client(), "kept");
    for round in 0..3 {
        let response = produce(&mut node.client(), &topic, 12, &["one", "two"]);
        assert_eq!((response.error_code, response.base_offset), (0, round * 2));

        node.restart();
        let partition = fetch(&mut node.client(), &topic, 13, 0);
        assert_eq!(
            (partition.error_code, partition.high_watermark),
            (0, (round + 1) * 2)
        );
        assert_eq!(
            values(&partition),
            ["one", "two"].repeat((round + 1) as usize)
        );
    }
}

#[test]
fn fetches_wait_for_new_records() {
    let node = Node::start();
    let topic = create_topic(&mut node.client(), "awaited");

    let mut consumer = node.client();
    let waiting = consumer.send(16, &fetch_request(&topic, 16, 0, 15_000));
    let response = produce(&mut node.client(), &topic, 9, &["there"]);
    assert_eq!(response.error_code, 0);

    let response = consumer.receive::<FetchRequest>(16, waiting);
    assert_eq!(values(&response.responses[0].partitions[0]), ["there"]);
}

#[test]
fn fetches_do_not_delay_later_requests() {
    let node = Node::start();
    let mut client = node.client();
    let topic = create_topic(&mut client, "empty");

    // Longer than the client waits for a response.
    let fetching = client.send(16, &fetch_request(&topic, 16, 0, 600_000));
    let describing = client.send(9, &MetadataRequest::default());

    let response = client.receive::<FetchRequest>(16, fetching);
    assert_eq!(response.responses[0].partitions[0].error_code, 0);
    client.receive::<MetadataRequest>(9, describing);
}

#[test]
fn a_produce_without_acks_is_appended_without_a_response() {
    let node = Node::start();
    let mut client = node.client();
    let topic = create_topic(&mut client, "silent");

    for i in 0..10 {
        client.send(9, &produce_request(&topic, 9, 0, batch(&[&format!("{i}")])));
    }
    // There are no responses with acks=0, so the next response belongs to this request, which is
    // processed after the ten Produce requests.
    assert_eq!(end_offset(&mut client, &topic, 7), 10);

    // With acks=0, the broker can report an error only by closing the connection.
    let nowhere = Topic {
        name: TopicName(StrBytes::from_static_str("nowhere")),
        id: Uuid::nil(),
    };
    client.send(9, &produce_request(&nowhere, 9, 0, batch(&["lost"])));
    assert!(client.is_closed());
}

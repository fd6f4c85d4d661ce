//! Tests for records in the internal topics that the coordinators cannot decode.

use bytes::Bytes;
use kafka_protocol::messages::read_share_group_state_summary_request::{
    PartitionData, ReadStateSummaryData,
};
use kafka_protocol::messages::*;
use kafka_protocol::protocol::StrBytes;
use ottla_base::Uuid;

use crate::cluster::until;
use crate::groups::{commit_offset, fetch_offset, find_coordinator};
use crate::node::Node;
use crate::records::{Topic, batch_of, create_topic, produce_request};

const SETTINGS: [(&str, &str); 3] = [
    ("offsets.topic.num.partitions", "1"),
    ("transaction.state.log.num.partitions", "1"),
    ("share.coordinator.state.topic.num.partitions", "1"),
];

/// Writes a record whose key has a known type, but no fields.
fn write_invalid_record(node: &Node, topic: &'static str) {
    let topic = Topic {
        name: TopicName(StrBytes::from_static_str(topic)),
        id: Uuid::nil(),
    };
    let batch = batch_of(&["value"], |record| {
        record.key = Some(Bytes::from_static(&[0, 0]))
    });
    let request = produce_request(&topic, 12, -1, batch);

    let mut client = node.client();
    client.client_id = "__admin_client";
    until("the record is written", || {
        client.call(12, &request).responses[0].partition_responses[0].error_code == 0
    });
}

/// Creates the internal topic of the coordinator with this key type.
fn create_internal_topic(node: &Node, key_type: i8, key: String) {
    let request = FindCoordinatorRequest::default()
        .with_key_type(key_type)
        .with_coordinator_keys(vec![StrBytes::from_string(key)]);
    until("the topic is created", || {
        node.client().call(6, &request).coordinators[0].error_code == 0
    });
}

/// Returns the producer id and the epoch.
fn init_producer(node: &Node, id: &'static str) -> (i64, i16) {
    let request = InitProducerIdRequest::default()
        .with_transactional_id(Some(TransactionalId(StrBytes::from_static_str(id))))
        .with_transaction_timeout_ms(60_000);

    let mut response = InitProducerIdResponse::default();
    until("the producer is initialized", || {
        response = node.client().call(4, &request);
        response.error_code == 0
    });
    (response.producer_id.0, response.producer_epoch)
}

#[test]
fn transactional_ids_before_and_after_an_invalid_record_are_loaded() {
    let mut node = Node::start_with(&SETTINGS);
    create_internal_topic(&node, 1, "before".to_owned());

    let (before, _) = init_producer(&node, "before");
    write_invalid_record(&node, "__transaction_state");
    let (after, _) = init_producer(&node, "after");

    node.restart();
    assert_eq!(init_producer(&node, "before"), (before, 1));
    assert_eq!(init_producer(&node, "after"), (after, 1));
}

#[test]
fn offsets_before_and_after_an_invalid_record_are_loaded() {
    let mut node = Node::start_with(&SETTINGS);
    create_topic(&mut node.client(), "t");
    find_coordinator(&mut node.client());
    let commit = |group, offset| {
        until("committed", || {
            commit_offset(&mut node.client(), 8, group, "t", offset) == 0
        })
    };

    commit("before", 1);
    write_invalid_record(&node, "__consumer_offsets");
    commit("after", 2);

    node.restart();
    for (group, offset) in [("before", 1), ("after", 2)] {
        until(group, || {
            fetch_offset(&mut node.client(), 7, group, "t") == (offset, 0)
        });
    }
}

#[test]
fn the_share_coordinator_is_loaded_after_an_invalid_record() {
    let mut node = Node::start_with(&SETTINGS);
    let topic = create_topic(&mut node.client(), "t");
    create_internal_topic(
        &node,
        2,
        format!("g:{}:0", ottla_base::ids::uuid_to_string(topic.id)),
    );

    write_invalid_record(&node, "__share_group_state");
    node.restart();

    let topic = ReadStateSummaryData::default()
        .with_topic_id(topic.id)
        .with_partitions(vec![PartitionData::default()]);
    let request = ReadShareGroupStateSummaryRequest::default()
        .with_group_id(StrBytes::from_static_str("g"))
        .with_topics(vec![topic]);
    until("the coordinator answers", || {
        node.client().call(0, &request).results[0].partitions[0].error_code == 0
    });
}

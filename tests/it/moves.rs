//! Tests of the throttle for the moves of the balancer. They write its directives and reassignments
//! themselves.

use std::time::{Duration, Instant};

use kafka_protocol::messages::alter_partition_reassignments_request::{
    ReassignablePartition, ReassignableTopic,
};
use kafka_protocol::messages::incremental_alter_configs_request::{
    AlterConfigsResource, AlterableConfig,
};
use kafka_protocol::messages::{
    AlterPartitionReassignmentsRequest, BrokerId, IncrementalAlterConfigsRequest,
};
use kafka_protocol::protocol::StrBytes;
use ottla_base::TopicIdPartition;
use ottla_config::balancer::{Directive, MoveDirective};

use crate::cluster::{
    NO_RETENTION, controller_with, create_with, free_address, join_with, until, wait_until_led,
    write,
};
use crate::node::Node;
use crate::records::{Topic, fetch_request};

const TOPIC: i8 = 2;
const BROKER: i8 = 4;
const BATCH_BYTES: usize = 10_000;

/// Starts brokers 1 and 2.
fn start() -> (Node, Node) {
    let at = free_address();
    let source = controller_with(&at, "broker,controller", &[NO_RETENTION]);
    (source, join_with(&at, "2", &[NO_RETENTION]))
}

/// Creates a topic with 20 batches on broker 1.
fn create(source: &Node, name: &str) -> Topic {
    let topic = create_with(&mut source.client(), name, &[1], 1);
    wait_until_led(&[source], &topic, 1, &[1]);
    (0..20).for_each(|_| write(source, &topic, &"x".repeat(BATCH_BYTES)));
    topic
}

fn set_config(node: &Node, (kind, resource): (i8, &str), name: &str, value: &str) {
    let config = AlterableConfig::default()
        .with_name(StrBytes::from_string(name.to_owned()))
        .with_value(Some(StrBytes::from_string(value.to_owned())));
    let resource = AlterConfigsResource::default()
        .with_resource_type(kind)
        .with_resource_name(StrBytes::from_string(resource.to_owned()))
        .with_configs(vec![config]);

    let request = IncrementalAlterConfigsRequest::default().with_resources(vec![resource]);
    let response = &node.client().call(1, &request).responses[0];
    assert_eq!(response.error_code, 0, "{:?}", response.error_message);
}

/// Moves the topic to broker 2.
fn reassign(node: &Node, topic: &Topic) {
    let partition = ReassignablePartition::default().with_replicas(Some(vec![BrokerId(2)]));
    let moved = ReassignableTopic::default()
        .with_name(topic.name.clone())
        .with_partitions(vec![partition]);
    let request = AlterPartitionReassignmentsRequest::default().with_topics(vec![moved]);
    assert_eq!(
        node.client().call(0, &request).responses[0].partitions[0].error_code,
        0
    );
}

/// Like [`reassign`], with the directive of the balancer and a throttle on broker 1.
fn start_move(node: &Node, topic: &Topic, rate: usize) {
    set_config(
        node,
        (BROKER, "1"),
        "leader.replication.throttled.rate",
        &rate.to_string(),
    );
    set_config(
        node,
        (TOPIC, topic.name.as_str()),
        "leader.replication.throttled.replicas",
        "0:1",
    );

    let directive = Directive::Move(MoveDirective {
        partition: TopicIdPartition {
            topic_id: topic.id,
            partition: 0,
        },
        target: vec![2],
        throttled_leaders: Vec::new(),
        throttled_followers: Vec::new(),
    });
    set_config(node, (BROKER, ""), &directive.to_string(), Directive::VALUE);
    reassign(node, topic);
}

/// The destination could be Apache Kafka, which does not pause itself.
#[test]
fn the_source_responds_as_soon_as_the_rate_permits() {
    let (source, mut destination) = start();
    let topic = create(&source, "t");
    destination.close();

    start_move(&source, &topic, 2 * BATCH_BYTES);
    until("broker 2 is a replica", || {
        let request = fetch_request(&topic, 12, 0, 0).with_replica_id(BrokerId(2));
        let response = source.client().call(12, &request.with_max_bytes(1));
        response.responses[0].partitions[0].error_code == 0
    });

    let mut client = source.client();
    let started_at = Instant::now();
    // The throttle permits a burst of two batches.
    for offset in 0..5 {
        let request = fetch_request(&topic, 12, offset, 600_000).with_replica_id(BrokerId(2));
        let response = client.call(12, &request.with_max_bytes(1));
        let records = response.responses[0].partitions[0]
            .records
            .as_ref()
            .unwrap();
        assert!(records.len() > BATCH_BYTES);
    }
    assert!(started_at.elapsed() > Duration::from_millis(800));
}

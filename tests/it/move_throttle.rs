//! Tests of the throttle for the moves of the balancer. They write its markers and reassignments themselves.

use std::time::{Duration, Instant};

use kafka_protocol::messages::alter_partition_reassignments_request::{
    ReassignablePartition, ReassignableTopic,
};
use kafka_protocol::messages::incremental_alter_configs_request::{AlterConfigsResource, AlterableConfig};
use kafka_protocol::messages::{
    AlterPartitionReassignmentsRequest, BrokerId, IncrementalAlterConfigsRequest,
};
use kafka_protocol::protocol::StrBytes;
use ottla_base::TopicIdPartition;
use ottla_config::balancer::{Marker, MoveMarker};

use crate::cluster::{
    NO_RETENTION, controller_with, create_with, free_address, join_with, state, until, wait_until_led, write,
};
use crate::console::{HERE, metrics};
use crate::node::Node;
use crate::records::{Topic, fetch_request};

const BATCH_BYTES: usize = 10_000;

/// Starts brokers 1 and 2. Each fetch of broker 2 returns one batch.
fn start() -> (Node, Node) {
    let at = free_address();
    let source = controller_with(&at, "broker,controller", &[HERE, NO_RETENTION]);
    (
        source,
        join_with(&at, "2", &[HERE, NO_RETENTION, ("replica.fetch.max.bytes", "1")]),
    )
}

/// Creates a topic with 20 batches on broker 1.
fn create(source: &Node, name: &str) -> Topic {
    let topic = create_with(&mut source.client(), name, &[1], 1);
    wait_until_led(&[source], &topic, 1, &[1]);
    (0..20).for_each(|_| write(source, &topic, &"x".repeat(BATCH_BYTES)));
    topic
}

fn set_default(node: &Node, name: &str, value: &str) {
    let config = AlterableConfig::default()
        .with_name(StrBytes::from_string(name.to_owned()))
        .with_value(Some(StrBytes::from_string(value.to_owned())));
    let resource = AlterConfigsResource::default()
        .with_resource_type(4)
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

/// Like [`reassign`], with the marker of the balancer and these rates.
fn start_move(node: &Node, topic: &Topic, rate_min: usize, rate_max: usize) {
    set_default(node, "ottla.balancer.rate.min", &rate_min.to_string());
    set_default(node, "ottla.balancer.rate.max", &rate_max.to_string());
    let marker = Marker::Move(MoveMarker {
        partition: TopicIdPartition {
            topic_id: topic.id,
            partition: 0,
        },
        target: vec![2],
        throttled_leaders: Vec::new(),
        throttled_followers: Vec::new(),
    });
    set_default(node, &marker.to_string(), Marker::VALUE);
    reassign(node, topic);
}

fn rate(node: &Node) -> usize {
    metrics(node)["ottla_balancer_rate_bytes_per_second"] as usize
}

#[test]
fn only_the_moves_of_the_balancer_are_limited() {
    let (source, destination) = start();
    let [own, foreign] = ["own", "foreign"].map(|name| create(&source, name));
    start_move(&source, &own, 1, 1);
    until("both brokers limit the move", || {
        (rate(&source), rate(&destination)) == (1, 1)
    });
    reassign(&source, &foreign);
    wait_until_led(&[&source], &foreign, 2, &[2]);
    assert_eq!(state(&source, &own), Some((1, vec![1])));

    set_default(&source, "ottla.balancer.rate.max", "100000000");
    set_default(&source, "ottla.balancer.rate.min", "100000000");
    wait_until_led(&[&source], &own, 2, &[2]);
    until("no move is limited", || {
        (rate(&source), rate(&destination)) == (0, 0)
    });
}

/// The destination could be Apache Kafka, which does not pause itself.
#[test]
fn the_source_responds_as_soon_as_the_rate_permits() {
    let (source, mut destination) = start();
    let topic = create(&source, "t");
    destination.close();
    start_move(&source, &topic, 2 * BATCH_BYTES, 2 * BATCH_BYTES);
    until("the move has started", || rate(&source) > 0);
    let (mut client, started_at) = (source.client(), Instant::now());
    for offset in 0..3 {
        let request = fetch_request(&topic, 12, offset, 600_000).with_replica_id(BrokerId(2));
        let response = client.call(12, &request.with_max_bytes(1));
        assert!(
            response.responses[0].partitions[0]
                .records
                .as_ref()
                .unwrap()
                .len()
                > BATCH_BYTES
        );
    }
    assert!(started_at.elapsed() > Duration::from_millis(800));
}

#[test]
fn the_first_produce_request_starts_a_measurement_at_the_minimum_rate() {
    let (source, mut destination) = start();
    let topic = create(&source, "t");
    destination.close();
    start_move(&source, &topic, 1000, 1_000_000);
    until("the rate rises", || rate(&source) > 1000);
    write(&source, &topic, "x");
    until("the rate falls", || rate(&source) == 1000);
}

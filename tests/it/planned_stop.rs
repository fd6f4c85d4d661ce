//! Tests of the controlled shutdown and of other planned leader changes, as clients see it.

use std::io::Read;
use std::net::TcpStream;
use std::sync::Arc;
use std::time::{Duration, Instant};

use kafka_protocol::messages::alter_partition_reassignments_request::{
    ReassignablePartition, ReassignableTopic,
};
use kafka_protocol::messages::metadata_request::MetadataRequestTopic;
use kafka_protocol::messages::{AlterPartitionReassignmentsRequest, BrokerId, MetadataRequest};
use ottla_base::{Clock, ErrorCode, ManualClock, SystemClock};
use ottla_broker::Environment;
use ottla_storage::disk::DiskOp;

use crate::cluster::{
    controller_with, create, free_address, join_with, listed, until, wait_until_led, write,
};
use crate::frozen_dir::{Freezer, Thaw};
use crate::records::{batch, produce_request};

/// The first broker has no replica of the partition, so only the metadata shows it that the leader
/// has stopped.
#[test]
fn producers_get_metadata_with_a_broker_that_has_just_stopped() {
    let at = free_address();
    let mut first = controller_with(&at, "broker,controller", &[]);
    let clock = Arc::new(ManualClock::at(SystemClock.now_ms()));
    first.restart_in(Environment {
        clock: clock.clone(),
        ..Environment::default()
    });
    let mut second = join_with(&at, "2", &[]);
    let third = join_with(&at, "3", &[]);
    let topic = create(&mut first.client(), "moved", &[2, 3]);
    wait_until_led(&[&first, &second, &third], &topic, 2, &[2, 3]);

    second.close();
    let mut client = first.client();
    let named = MetadataRequestTopic::default().with_name(Some(topic.name.clone()));
    let producer = MetadataRequest::default().with_topics(Some(vec![named]));
    let consumer = producer.clone().with_allow_auto_topic_creation(false);
    until("the broker is fenced", || {
        listed(&mut client, &consumer) == [1, 3]
    });
    assert_eq!(listed(&mut client, &producer), [1, 2, 3]);

    clock.advance(2_000);
    assert_eq!(listed(&mut client, &producer), [1, 3]);
}

/// Load can only prolong the stop. `client_redirection.rs` tests the upper limits with a paused
/// clock.
#[test]
fn a_stopping_leader_keeps_its_connections_open_for_its_clients() {
    let at = free_address();
    let first = controller_with(&at, "broker,controller", &[]);
    let mut second = join_with(&at, "2", &[]);
    let topic = create(&mut first.client(), "moved", &[2, 1]);
    wait_until_led(&[&first, &second], &topic, 2, &[1, 2]);
    write(&second, &topic, "before");

    let mut connection = TcpStream::connect(second.address()).unwrap();
    let start = Instant::now();
    std::thread::scope(|scope| {
        scope.spawn(|| second.close());
        assert!(!matches!(connection.read(&mut [0]), Ok(1)));
        assert!(start.elapsed() >= Duration::from_millis(250));
    });
}

/// The deletion of the log hangs, so the former leader has applied only a part of the metadata
/// change.
#[test]
fn the_first_rejection_of_a_former_leader_names_the_new_leader() {
    let at = free_address();
    let first = controller_with(&at, "broker,controller", &[]);
    let mut second = join_with(&at, "2", &[]);
    let freezer = Arc::new(Freezer::default());
    second.restart_in(Environment {
        faults: Some(freezer.clone()),
        ..Environment::default()
    });
    let topic = create(&mut first.client(), "moved", &[2, 1]);
    wait_until_led(&[&first, &second], &topic, 2, &[1, 2]);

    freezer.freeze(&second.data().join("moved-0"), &[DiskOp::Rename]);
    let _thaw = Thaw(freezer.clone());
    let partition = ReassignablePartition::default().with_replicas(Some(vec![BrokerId(1)]));
    let moved = ReassignableTopic::default()
        .with_name(topic.name.clone())
        .with_partitions(vec![partition]);
    let request = AlterPartitionReassignmentsRequest::default().with_topics(vec![moved]);
    assert_eq!(first.client().call(0, &request).error_code, 0);
    until("the deletion hangs", || freezer.hanging() > 0);

    let response = second
        .client()
        .call(12, &produce_request(&topic, 12, -1, batch(&["late"])));
    let rejected = &response.responses[0].partition_responses[0];
    assert_eq!(rejected.error_code, ErrorCode::NotLeaderOrFollower.code());
    assert_eq!(rejected.current_leader.leader_id, BrokerId(1));
}

#[test]
fn the_expected_replicas_of_a_reassignment_reach_the_controller() {
    let at = free_address();
    let first = controller_with(&at, "broker,controller", &[]);
    let second = join_with(&at, "2", &[]);
    let topic = create(&mut first.client(), "moved", &[2, 1]);

    // The private tagged field holds the expected replicas, as 32-bit broker ids.
    let reassign = |expected: &'static [u8]| {
        let partition = ReassignablePartition::default()
            .with_replicas(Some(vec![BrokerId(1), BrokerId(2)]))
            .with_unknown_tagged_field(20308, expected.into());
        let topic = ReassignableTopic::default()
            .with_name(topic.name.clone())
            .with_partitions(vec![partition]);
        let request = AlterPartitionReassignmentsRequest::default().with_topics(vec![topic]);
        second.client().call(0, &request).responses[0].partitions[0].error_code
    };

    let conflict = ErrorCode::InvalidUpdateVersion.code();
    // The field is truncated.
    assert_eq!(reassign(&[0, 0, 0, 2, 0]), conflict);
    // The replicas are [2, 1] as expected, but only until the reassignment.
    assert_eq!(reassign(&[0, 0, 0, 2, 0, 0, 0, 1]), 0);
    assert_eq!(reassign(&[0, 0, 0, 2, 0, 0, 0, 1]), conflict);
}

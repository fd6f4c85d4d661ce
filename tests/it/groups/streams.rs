//! Tests for Kafka Streams groups: the broker creates the internal topics of the topology and
//! assigns its tasks, a restart preserves them, and invalid topologies are rejected.

use std::time::{Duration, Instant};

use bytes::Bytes;
use kafka_protocol::messages::ResponseHeader;
use kafka_protocol::protocol::Decodable;
use ottla_base::ErrorCode;
use ottla_base::schema::{Reader, Schema, Writer};
use ottla_wire::messages::streams_group_describe::{
    StreamsGroupDescribeRequest, StreamsGroupDescribeResponse,
};
use ottla_wire::messages::streams_group_heartbeat::*;
use test_client::{Client, TIMEOUT};

use super::{code, create_topic, find_coordinator, is_starting};
use crate::node::Node;

const HEARTBEAT: i16 = 88;
const DESCRIBE: i16 = 89;

fn start(settings: &[(&str, &str)]) -> Node {
    let prompt = [
        ("offsets.topic.num.partitions", "4"),
        ("group.streams.initial.rebalance.delay.ms", "0"),
        ("group.streams.assignment.interval.ms", "0"),
    ];
    Node::start_with(&[&prompt[..], settings].concat())
}

/// Sends a request of version 0 with Ottla's own codec, and returns the response.
fn call<R: Schema>(client: &mut Client, key: i16, request: &impl Schema) -> R {
    let mut body = Writer::new();
    request.encode(&mut body, 0).unwrap();
    client.send_body(key, 0, 2, &body.into_bytes());

    let mut frame: Bytes = client.receive_frame().expect("the broker answers");
    ResponseHeader::decode(&mut frame, 1).unwrap();
    let mut reader = Reader::new(&frame);
    let response = R::decode(&mut reader, 0).unwrap();
    reader.expect_end().unwrap();
    response
}

/// Returns the heartbeat of a joining member whose topology reads `input` and has a state store.
fn joins(input: &str) -> StreamsGroupHeartbeatRequest {
    let store = TopicInfo {
        name: "app-store-changelog".to_owned(),
        topic_configs: vec![KeyValue {
            key: "cleanup.policy".to_owned(),
            value: "compact".to_owned(),
        }],
        ..TopicInfo::default()
    };
    let subtopology = Subtopology {
        subtopology_id: "0".to_owned(),
        source_topics: vec![input.to_owned()],
        state_changelog_topics: vec![store],
        ..Subtopology::default()
    };

    StreamsGroupHeartbeatRequest {
        rebalance_timeout_ms: 60_000,
        topology: Some(Topology {
            epoch: 0,
            subtopologies: vec![subtopology],
        }),
        process_id: Some("p".to_owned()),
        ..beats(0, Vec::new())
    }
}

fn beats(member_epoch: i32, active: Vec<TaskIds>) -> StreamsGroupHeartbeatRequest {
    StreamsGroupHeartbeatRequest {
        group_id: "app".to_owned(),
        member_id: "a".to_owned(),
        member_epoch,
        active_tasks: Some(active),
        standby_tasks: Some(Vec::new()),
        warmup_tasks: Some(Vec::new()),
        ..StreamsGroupHeartbeatRequest::default()
    }
}

/// Sends heartbeats until the condition holds or the time is up.
fn beat_until(
    client: &mut Client,
    request: &StreamsGroupHeartbeatRequest,
    is_done: impl Fn(&StreamsGroupHeartbeatResponse) -> bool,
) -> StreamsGroupHeartbeatResponse {
    let deadline = Instant::now() + TIMEOUT;
    loop {
        let response: StreamsGroupHeartbeatResponse = call(client, HEARTBEAT, request);
        if is_done(&response) || Instant::now() > deadline {
            return response;
        }
        std::thread::sleep(Duration::from_millis(20));
    }
}

#[test]
fn a_topology_gets_its_topics_and_its_tasks() {
    let mut node = start(&[]);
    let mut client = node.client();
    find_coordinator(&mut client);
    create_topic(&mut client, "input");

    let joined: StreamsGroupHeartbeatResponse = call(&mut client, HEARTBEAT, &joins("input"));
    assert_eq!((joined.error_code, joined.member_epoch), (0, 2));
    const MISSING_INTERNAL_TOPICS: i8 = 3;
    assert_eq!(
        joined.status.unwrap()[0].status_code,
        MISSING_INTERNAL_TOPICS
    );

    let assigned = beat_until(&mut client, &beats(2, Vec::new()), |response| {
        response.member_epoch == 3
    });
    let tasks = assigned.active_tasks.unwrap();
    assert_eq!(
        (&*tasks[0].subtopology_id, &tasks[0].partitions[..]),
        ("0", &[0, 1][..])
    );
    assert_eq!(assigned.status, Some(Vec::new()));

    let request = StreamsGroupDescribeRequest {
        group_ids: vec!["app".to_owned(), "nobody".to_owned()],
        include_authorized_operations: true,
        include_topology_description: false,
    };
    let before: StreamsGroupDescribeResponse = call(&mut client, DESCRIBE, &request);
    let group = before
        .groups
        .iter()
        .find(|group| group.group_id == "app")
        .unwrap();
    assert_eq!((&*group.group_state, group.members.len()), ("Stable", 1));
    let topology = group.topology.as_ref().unwrap();
    let subtopologies = topology.subtopologies.as_ref().unwrap();
    assert_eq!(subtopologies[0].state_changelog_topics[0].partitions, 2);

    let nobody = before
        .groups
        .iter()
        .find(|group| group.group_id == "nobody")
        .unwrap();
    assert_eq!(nobody.error_code, code(ErrorCode::GroupIdNotFound));

    node.restart();
    let mut client = node.client();
    let goes_on = beat_until(&mut client, &beats(3, tasks), |response| {
        !is_starting(response.error_code)
    });
    assert_eq!(
        (
            goes_on.error_code,
            goes_on.member_epoch,
            goes_on.active_tasks
        ),
        (0, 3, None)
    );

    let after: StreamsGroupDescribeResponse = call(&mut client, DESCRIBE, &request);
    assert_eq!(after, before);
}

#[test]
fn invalid_topologies_are_rejected() {
    let node = start(&[]);
    let mut client = node.client();
    find_coordinator(&mut client);

    for topic in ["__consumer_offsets", "a/b", ""] {
        let response: StreamsGroupHeartbeatResponse = call(&mut client, HEARTBEAT, &joins(topic));
        assert_eq!(
            response.error_code,
            code(ErrorCode::StreamsInvalidTopology),
            "{topic}"
        );
        assert!(response.error_message.is_some());
    }
}

#[test]
fn without_the_protocol_its_requests_are_refused() {
    let node = start(&[("group.coordinator.rebalance.protocols", "classic,consumer")]);
    let mut client = node.client();
    let response: StreamsGroupHeartbeatResponse = call(&mut client, HEARTBEAT, &joins("input"));
    assert_eq!(response.error_code, code(ErrorCode::UnsupportedVersion));
}

//! Dropped, delayed and failed requests.

use std::time::{Duration, Instant};

use bytes::BytesMut;
use kafka_protocol::messages::{
    ConsumerGroupHeartbeatRequest, EndTxnRequest, FindCoordinatorRequest, HeartbeatRequest,
    InitProducerIdRequest, JoinGroupRequest, ProduceRequest, SyncGroupRequest,
};
use ottla_testing::{Broker, Cluster, ErrorCode, Fault};
use ottla_wire::PeerRequest;
use ottla_wire::header::{ResponseHeader, is_flexible};
use ottla_wire::messages::offset_commit::{
    OffsetCommitRequest, OffsetCommitRequestPartition, OffsetCommitRequestTopic,
};
use ottla_wire::peer_call::read_response;
use test_client::Client;

use crate::requests::{Requests, connect, connect_to_node, fetch_request, produce_request, until};

/// An error that the broker itself never returns in these tests.
const INJECTED: ErrorCode = ErrorCode::PolicyViolation;

/// Like [`Client::call`], but also for the versions that kafka-protocol lacks.
fn call<Q: PeerRequest>(client: &mut Client, version: i16, request: &Q) -> Q::Response {
    let mut body = BytesMut::new();
    request.write_body(version, &mut body).unwrap();
    let header_version = if is_flexible(Q::KEY, version) { 2 } else { 1 };
    let correlation_id = client.send_body(Q::KEY, version, header_version, &body);

    let mut frame = client.receive_frame().expect("the connection stays open");
    let responded_id = ResponseHeader::read(Q::KEY, version, &mut frame).unwrap();
    assert_eq!(responded_id, correlation_id);
    read_response::<Q>(version, frame).unwrap()
}

fn broker_with_topic() -> (Broker, Client) {
    let broker = Broker::start().unwrap();
    let mut client = connect(&broker);
    client.create_topic();
    (broker, client)
}

/// Checks for every version that the first response has the injected error, and the second does
/// not.
fn check_error<Q: PeerRequest>(
    broker: &Broker,
    request: impl Fn(i16) -> Q,
    code: impl Fn(Q::Response) -> i16,
) {
    let row = ottla_api::table::row(Q::KEY).unwrap();
    let mut client = connect(broker);
    for version in row.versions.clone() {
        broker.inject(Fault::error(row.name, INJECTED)).unwrap();
        let codes = [(); 2].map(|()| code(call(&mut client, version, &request(version))));
        assert_eq!(
            codes.map(|code| code == INJECTED.code()),
            [true, false],
            "{} {version}",
            row.name
        );
    }
}

#[test]
fn errors_are_returned_once_in_every_version() {
    let (broker, _) = broker_with_topic();
    check_error(
        &broker,
        |_| produce_request("a"),
        |r| r.responses[0].partition_responses[0].error_code,
    );
    check_error(
        &broker,
        |_| fetch_request(),
        |r| r.responses[0].partitions[0].error_code,
    );

    let commit = OffsetCommitRequest {
        topics: vec![OffsetCommitRequestTopic {
            partitions: vec![OffsetCommitRequestPartition::default()],
            ..OffsetCommitRequestTopic::default()
        }],
        ..OffsetCommitRequest::default()
    };
    check_error(
        &broker,
        |_| commit.clone(),
        |r| r.topics[0].partitions[0].error_code,
    );

    let find = |version| match version {
        4.. => FindCoordinatorRequest::default().with_coordinator_keys(vec!["group".into()]),
        _ => FindCoordinatorRequest::default().with_key("group".into()),
    };
    check_error(&broker, find, |r| {
        r.coordinators
            .first()
            .map_or(r.error_code, |one| one.error_code)
    });

    check_error(&broker, |_| JoinGroupRequest::default(), |r| r.error_code);
    check_error(&broker, |_| SyncGroupRequest::default(), |r| r.error_code);
    check_error(&broker, |_| HeartbeatRequest::default(), |r| r.error_code);
    check_error(
        &broker,
        |_| ConsumerGroupHeartbeatRequest::default(),
        |r| r.error_code,
    );
    check_error(
        &broker,
        |_| InitProducerIdRequest::default(),
        |r| r.error_code,
    );
    check_error(&broker, |_| EndTxnRequest::default(), |r| r.error_code);
}

#[test]
fn faults_apply_in_order_and_failed_requests_are_not_executed() {
    let (broker, mut client) = broker_with_topic();
    let first = ErrorCode::NotEnoughReplicas;
    let second = ErrorCode::RequestTimedOut;
    broker
        .inject(Fault::error("Produce", first).times(2))
        .unwrap();
    broker
        .inject(Fault::error("Produce", second).always())
        .unwrap();
    assert_eq!(broker.pending_faults(), 2);

    let codes = ["a", "b", "c", "d"].map(|value| client.produce(value));
    assert_eq!(codes, [first, first, second, second].map(ErrorCode::code));
    assert_eq!(broker.pending_faults(), 1);

    broker.clear_faults();
    assert_eq!(client.produce("e"), 0);
    assert_eq!(client.values(), ["e"]);
}

#[test]
fn a_fetch_session_ends_before_its_partitions_get_the_error() {
    let (broker, mut client) = broker_with_topic();
    let session_id = client
        .call(12, &fetch_request().with_session_epoch(0))
        .session_id;
    broker.inject(Fault::error("Fetch", INJECTED)).unwrap();

    let incremental = fetch_request()
        .with_session_id(session_id)
        .with_session_epoch(1);
    let response = client.call(12, &incremental.with_topics(Vec::new()));
    assert_eq!(
        response.error_code,
        ErrorCode::FetchSessionIdNotFound.code()
    );
    assert_eq!(client.fetch().error_code, INJECTED.code());
}

#[test]
fn only_requests_whose_response_is_dropped_are_executed() {
    let (broker, mut reader) = broker_with_topic();
    for (fault, request) in [
        (Fault::drop_request("Produce"), produce_request("lost")),
        (
            Fault::error("Produce", INJECTED),
            produce_request("failed").with_acks(0),
        ),
        (Fault::drop_response("Produce"), produce_request("written")),
    ] {
        broker.inject(fault).unwrap();
        let mut client = connect(&broker);
        client.send(12, &request);
        assert!(client.is_closed());
    }

    assert_eq!(reader.values(), ["written"]);
}

#[test]
fn a_delayed_request_is_not_overtaken() {
    let (broker, mut client) = broker_with_topic();
    let delay = Duration::from_millis(100);
    let started = Instant::now();
    broker.inject(Fault::delay("Produce", delay)).unwrap();

    let sent = ["first", "second"].map(|value| client.send(12, &produce_request(value)));
    for correlation_id in sent {
        client.receive::<ProduceRequest>(12, correlation_id);
        assert!(started.elapsed() >= delay);
    }
    assert_eq!(client.values(), ["first", "second"]);
}

#[test]
fn faults_affect_neither_replication_nor_other_brokers() {
    let cluster = Cluster::start_with(2, &[("min.insync.replicas", "2")]).unwrap();
    let leader = connect_to_node(&cluster, 1).create_topic();
    cluster
        .inject(Fault::error("Fetch", INJECTED).always().on_broker(leader))
        .unwrap();

    let mut client = connect_to_node(&cluster, leader);
    until("the record is replicated", || client.produce("a") == 0);
    assert_eq!(client.produce("b"), 0);
    assert_eq!(client.fetch().error_code, INJECTED.code());
    assert_ne!(
        connect_to_node(&cluster, 3 - leader).fetch().error_code,
        INJECTED.code()
    );
}

#[test]
fn invalid_faults_are_rejected() {
    let broker = Broker::start().unwrap();
    for (fault, expected) in [
        (
            Fault::error("Metadata", INJECTED),
            "only into Produce, Fetch",
        ),
        (
            Fault::error("Produce", ErrorCode::None),
            "NONE is not an error",
        ),
        (Fault::drop_request("produce"), "\"produce\" is not an API"),
        (
            Fault::drop_request("BrokerHeartbeat"),
            "is not an API for clients",
        ),
        (
            Fault::drop_request("Fetch").times(0),
            "at least one request",
        ),
        (
            Fault::drop_request("Fetch").on_broker(2),
            "there is no broker 2",
        ),
    ] {
        let error = broker.inject(fault).unwrap_err();
        assert!(error.to_string().contains(expected), "{error}");
    }
    assert_eq!(broker.pending_faults(), 0);
}

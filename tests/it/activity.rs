//! Tests of client monitoring: the table of applications, the refusals, and the private request
//! that returns them.

use std::time::{Duration, Instant};

use bytes::{Buf, Bytes};
use kafka_protocol::messages::join_group_request::JoinGroupRequestProtocol;
use kafka_protocol::messages::{
    ApiKey, ApiVersionsRequest, BrokerId, FindCoordinatorRequest, GetTelemetrySubscriptionsRequest,
    GroupId, JoinGroupRequest, MetadataRequest, PushTelemetryRequest,
};
use kafka_protocol::protocol::StrBytes;
use ottla_activity::{Application, Cause, Metric, Query, Report, ResourceKind, SeriesName};
use ottla_base::ErrorCode;
use ottla_wire::activity::{KEY, TAG};
use test_client::Client;

use crate::acls::{self, AUTHORIZER, CLUSTER, LITERAL, TOPIC, acl};
use crate::node::Node;
use crate::records::{Topic, batch, create_topic, fetch_request, produce_request};
use crate::sasl;

// Codes of an ACL permission and two ACL operations in the Kafka protocol.
const ALLOW: i8 = 3;
const DESCRIBE: i8 = 8;
const CLUSTER_ACTION: i8 = 9;

/// Sends the private request with this body, and returns the report or the error code.
fn send(client: &mut Client, body: &[u8]) -> Result<Report, i16> {
    let correlation_id = client.send_body(KEY, 0, 1, body);
    let mut frame = client.receive_frame().expect("the broker responds");
    assert_eq!(frame.get_i32(), correlation_id);
    match frame.get_i16() {
        0 => Ok(serde_json::from_slice(&frame).unwrap()),
        code => Err(code),
    }
}

fn query(client: &mut Client, query: &Query) -> Result<Report, i16> {
    send(client, &serde_json::to_vec(query).unwrap())
}

fn everything() -> Query {
    Query {
        applications: true,
        refusals: true,
        rebalances: true,
        traffic: true,
        ..Query::default()
    }
}

fn report(node: &Node) -> Report {
    query(&mut node.client(), &everything()).unwrap()
}

fn bytes_in(topic: &str) -> SeriesName {
    SeriesName {
        metric: Metric::TopicBytesIn,
        subject: Some(topic.to_owned()),
    }
}

fn application<'a>(report: &'a Report, client_id: &str) -> Option<&'a Application> {
    report
        .applications
        .iter()
        .find(|one| one.client_id.as_deref() == Some(client_id))
}

fn connect(node: &Node, client_id: &'static str) -> Client {
    let mut client = node.client();
    client.client_id = client_id;
    client
}

fn produce(client: &mut Client, topic: &Topic, values: &[&str]) -> i16 {
    let response = client.call(9, &produce_request(topic, 9, 1, batch(values)));
    response.responses[0].partition_responses[0].error_code
}

/// Repeats `attempt` until it returns a value.
fn eventually<T>(mut attempt: impl FnMut() -> Option<T>) -> T {
    let deadline = Instant::now() + test_client::TIMEOUT;
    loop {
        if let Some(value) = attempt() {
            return value;
        }
        assert!(Instant::now() < deadline, "timed out");
        std::thread::sleep(Duration::from_millis(50));
    }
}

#[test]
fn producers_and_consumers_are_listed_but_followers_are_not() {
    let node = Node::start_with(&[("message.max.bytes", "1000")]);
    let topic = create_topic(&mut node.client(), "orders");

    let mut producer = connect(&node, "shop-1");
    assert_eq!(produce(&mut producer, &topic, &["a", "b"]), 0);
    assert_eq!(produce(&mut connect(&node, "shop-2"), &topic, &["c"]), 0);
    let large = "x".repeat(2000);
    assert_eq!(
        produce(&mut producer, &topic, &[&large]),
        ErrorCode::MessageTooLarge.code()
    );

    connect(&node, "billing").call(12, &fetch_request(&topic, 12, 0, 0));
    connect(&node, "follower").call(
        12,
        &fetch_request(&topic, 12, 0, 0).with_replica_id(BrokerId(7)),
    );

    let report = report(&node);
    let shop = application(&report, "shop").unwrap();
    assert_eq!(
        (
            shop.connections,
            shop.instances.len(),
            shop.oldest_versions["Produce"]
        ),
        (2, 2, 9)
    );

    let writes = &shop.writes[0];
    assert_eq!(
        (writes.topic.as_deref(), writes.replicas),
        (Some("orders"), Some(1))
    );
    assert_eq!(
        (
            writes.batches,
            writes.records,
            writes.errors["MESSAGE_TOO_LARGE"]
        ),
        (2, 3, 1)
    );
    assert!(writes.acks.contains(&1) && writes.compression.contains("none"));

    let reads = &application(&report, "billing").unwrap().reads[0];
    assert_eq!((reads.bytes, reads.lag_max), (writes.bytes, Some(3)));
    assert!(application(&report, "follower").is_none());

    assert_eq!(
        report.refusals[0].cause,
        Cause::RecordTooLarge {
            topic: "orders".to_owned()
        }
    );

    let history = Query {
        series: vec![bytes_in("orders")],
        ..Query::default()
    };
    eventually(|| {
        let report = query(&mut producer, &history).unwrap();
        let bytes: f64 = report.series[0].values.iter().flatten().sum();
        (bytes == writes.bytes as f64).then_some(())
    });
}

#[test]
fn traffic_is_reported_for_the_partitions_that_have_any() {
    let node = Node::start();
    let mut client = node.client();
    let [small, large, _] = ["small", "large", "idle"].map(|name| create_topic(&mut client, name));

    assert_eq!(produce(&mut client, &small, &[&"x".repeat(10_000)]), 0);
    assert_eq!(produce(&mut client, &large, &[&"x".repeat(900_000)]), 0);

    let report = report(&node);
    let topics: Vec<&str> = report
        .traffic
        .iter()
        .map(|row| row.topic.as_str())
        .collect();
    assert_eq!((report.has_traffic, topics), (true, vec!["large", "small"]));
    assert!(!query(&mut client, &Query::default()).unwrap().has_traffic);
}

#[test]
fn rebalances_have_a_reason() {
    let node = Node::start_with(&[
        ("group.initial.rebalance.delay.ms", "0"),
        ("offsets.topic.num.partitions", "1"),
    ]);
    let mut member = connect(&node, "billing");
    let group = StrBytes::from_static_str("g");
    let protocol =
        JoinGroupRequestProtocol::default().with_name(StrBytes::from_static_str("range"));
    let join = JoinGroupRequest::default()
        .with_group_id(GroupId(group.clone()))
        .with_session_timeout_ms(60_000)
        .with_rebalance_timeout_ms(60_000)
        .with_protocol_type(StrBytes::from_static_str("consumer"))
        .with_protocols(vec![protocol]);
    let find = FindCoordinatorRequest::default().with_key(group);

    eventually(|| {
        member.call(2, &find);
        (member.call(3, &join).error_code == 0).then_some(())
    });

    // The sampler may be moving the rebalance from the coordinator to the table.
    let report = eventually(|| Some(report(&node)).filter(|report| !report.rebalances.is_empty()));
    assert!(
        application(&report, "billing")
            .unwrap()
            .groups
            .contains("g")
    );
    assert_eq!(report.rebalances[0].group, "g");
    assert!(
        report.rebalances[0].reason.contains("member"),
        "{:?}",
        report.rebalances
    );
}

#[test]
fn reports_name_only_topics_that_the_client_may_describe() {
    let node = sasl::start(&[AUTHORIZER, ("super.users", "User:alice")]);
    let mut alice = sasl::connect(&node);
    sasl::handshake(&mut alice, 1, "PLAIN");
    sasl::authenticate(&mut alice, 2, "\0alice\0secret");
    let public = create_topic(&mut alice, "public");
    let hidden = create_topic(&mut alice, "hidden");

    assert_eq!(produce(&mut alice, &public, &["a"]), 0);
    assert_eq!(produce(&mut alice, &hidden, &[&"a".repeat(10_000)]), 0);

    let mut guest = connect(&node, "guest");
    assert_eq!(
        produce(&mut guest, &hidden, &["a"]),
        ErrorCode::TopicAuthorizationFailed.code()
    );

    let all = Query {
        series: vec![bytes_in("public"), bytes_in("hidden")],
        ..everything()
    };
    assert_eq!(
        query(&mut guest, &all),
        Err(ErrorCode::ClusterAuthorizationFailed.code())
    );

    // With Describe on the cluster, the guest gets a report without the hidden topic.
    let describe = vec![
        acl(TOPIC, "public", LITERAL, DESCRIBE, ALLOW),
        acl(CLUSTER, "kafka-cluster", LITERAL, DESCRIBE, ALLOW),
    ];
    assert_eq!(acls::create(&mut alice, describe), [0, 0]);
    let filtered = eventually(|| query(&mut guest, &all).ok());
    let text = serde_json::to_string(&filtered).unwrap();
    assert!(
        text.contains("public") && !text.contains("hidden"),
        "{text}"
    );

    let of_hidden = Query {
        topic: Some("hidden".to_owned()),
        ..everything()
    };
    assert!(
        query(&mut guest, &of_hidden)
            .unwrap()
            .applications
            .is_empty()
    );

    // With ClusterAction, the guest gets the complete report, like another node.
    let as_node = vec![acl(
        CLUSTER,
        "kafka-cluster",
        LITERAL,
        CLUSTER_ACTION,
        ALLOW,
    )];
    assert_eq!(acls::create(&mut alice, as_node), [0]);

    let complete = eventually(|| {
        query(&mut guest, &of_hidden)
            .ok()
            .filter(|report| !report.refusals.is_empty())
    });
    let denial = Cause::Acl {
        operation: "Write".to_owned(),
        resource: ResourceKind::Topic,
        name: "hidden".to_owned(),
    };
    assert_eq!(complete.refusals[0].cause, denial);
    assert_eq!(complete.applications.len(), 2);
}

#[test]
fn failed_logins_and_wrong_protocols_are_refusals() {
    let node = sasl::start(&[]);
    for _ in 0..2 {
        let mut client = sasl::connect(&node);
        sasl::handshake(&mut client, 1, "PLAIN");
        assert_ne!(
            sasl::authenticate(&mut client, 2, "\0alice\0guessed").error_code,
            0
        );
    }

    let refusals = report(&node).refusals;
    assert!(
        matches!(refusals[0].cause, Cause::Sasl { .. }),
        "{refusals:?}"
    );
    assert_eq!(
        (
            refusals.len(),
            refusals[0].count,
            refusals[0].client.listener.as_str()
        ),
        (1, 2, "SAFE")
    );
    assert!(!format!("{refusals:?}").contains("guessed"));

    let mut unauthenticated = sasl::connect(&node);
    unauthenticated.send_body(KEY, 0, 1, b"{}");
    assert!(unauthenticated.is_closed());

    // The start of a TLS handshake, sent to a plaintext listener.
    node.client().send_bytes(&[0x16, 3, 1, 0, 100, 1, 0, 0]);
    eventually(|| {
        report(&node)
            .refusals
            .into_iter()
            .find(|one| matches!(one.cause, Cause::Tls { .. }))
    });
}

#[test]
fn a_client_that_is_too_old_is_a_refusal_with_its_id() {
    let node = Node::start();
    let mut client = connect(&node, "legacy-7");

    // A client may try any version of ApiVersions.
    client.send_body(ApiKey::ApiVersions as i16, 99, 2, &[]);
    client.send_body(ApiKey::Produce as i16, 2, 1, &[]);

    let refusals = eventually(|| Some(report(&node).refusals).filter(|found| !found.is_empty()));
    let [refusal] = &refusals[..] else {
        panic!("{refusals:?}");
    };
    assert_eq!(
        refusal.cause.to_string(),
        "unsupported version 2 of Produce"
    );
    assert_eq!(refusal.client.client_id.as_deref(), Some("legacy"));
    assert_eq!(refusal.client.principal.as_deref(), Some("User:ANONYMOUS"));
}

#[test]
fn hostile_client_ids_and_queries_are_bounded() {
    let node = Node::start();
    for number in 0..1100 {
        let client_id = format!("{number}{}", "\u{1}€".repeat(2000));
        connect(&node, client_id.leak()).call(12, &MetadataRequest::default());
    }

    let applications = report(&node).applications;
    assert_eq!(applications.len(), 1001);
    assert_eq!(
        applications.iter().map(|one| one.connections).sum::<u64>(),
        1100
    );
    let mut instances = applications.iter().flat_map(|one| &one.instances);
    assert!(instances.all(|instance| instance.client_id.len() <= 256));

    let mut client = node.client();
    let invalid = Err(ErrorCode::InvalidRequest.code());
    let nested = format!("{{\"topic\":{}", "[".repeat(100_000));
    for body in ["", "{", nested.as_str()] {
        assert_eq!(send(&mut client, body.as_bytes()), invalid);
    }

    let many = Query {
        series: vec![bytes_in("t"); Query::SERIES_MAX + 1],
        ..Query::default()
    };
    assert_eq!(query(&mut client, &many), invalid);
    assert!(send(&mut client, br#"{"of_a_newer_version":1}"#).is_ok());
}

#[test]
fn only_ottla_learns_of_the_private_request() {
    let node = Node::start();
    for (software, is_announced) in [("ottla", true), ("apache-kafka-java", false)] {
        let request = ApiVersionsRequest::default()
            .with_client_software_name(StrBytes::from_static_str(software))
            .with_client_software_version(StrBytes::from_static_str("1"));
        let response = node.client().call(3, &request);
        assert_eq!(
            response.unknown_tagged_fields.contains_key(&TAG),
            is_announced
        );
        assert!(response.api_keys.iter().all(|api| api.api_key != KEY));
    }
}

#[test]
fn pushed_metrics_are_kept_only_if_telemetry_is_enabled() {
    for is_enabled in [false, true] {
        let node = Node::start_with(&[(
            "ottla.client.telemetry.enable",
            is_enabled.to_string().as_str(),
        )]);
        let mut client = connect(&node, "shop");
        let apis = client.call(0, &ApiVersionsRequest::default()).api_keys;
        assert_eq!(apis.iter().any(|api| api.api_key == 72), is_enabled);

        let subscription = client.call(0, &GetTelemetrySubscriptionsRequest::default());
        let push = PushTelemetryRequest::default()
            .with_client_instance_id(subscription.client_instance_id)
            .with_subscription_id(subscription.subscription_id)
            .with_metrics(Bytes::from_static(include_bytes!(
                "../../src/core/activity/testdata/push.otlp"
            )));
        assert_eq!(client.call(0, &push).error_code, 0);

        let report = report(&node);
        let telemetry = application(&report, "shop").unwrap().telemetry.first();
        let retries = telemetry.map(|instance| instance.metrics["producer.record.retry.total"]);
        assert_eq!(retries, is_enabled.then_some(7.0));
    }
}

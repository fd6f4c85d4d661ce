//! Tests of the metrics that alerts depend on, and of the listener that serves only metrics.

use kafka_protocol::messages::metadata_request::MetadataRequestTopic;
use kafka_protocol::messages::offset_fetch_request::OffsetFetchRequestTopic;
use kafka_protocol::messages::{
    ApiVersionsRequest, DeleteGroupsRequest, GroupId, HeartbeatRequest, MetadataRequest,
    OffsetFetchRequest, SaslAuthenticateRequest, WriteTxnMarkersRequest,
};
use kafka_protocol::protocol::StrBytes;
use ottla_base::Uuid;
use ottla_storage::batch::{BatchHeader, HEADER_BYTES};
use test_client::Client;

use crate::acls::AUTHORIZER;
use crate::cluster::{
    NO_RETENTION, controller_with, create_with, free_address, join_with, until, wait_until_led,
    write,
};
use crate::console::{HERE, commit, get_as, metrics, metrics_at};
use crate::node::Node;
use crate::records::{batch, create_topic, fetch_request, produce_request};
use crate::tls::Authority;
use crate::{quotas, sasl};

const ONE_COORDINATOR: [(&str, &str); 3] = [
    HERE,
    ("offsets.topic.num.partitions", "1"),
    ("offsets.topic.replication.factor", "1"),
];

#[test]
fn the_coordinator_reports_the_lag_of_partitions_on_other_brokers() {
    let at = free_address();
    let first = controller_with(&at, "broker,controller", &ONE_COORDINATOR);
    create_topic(&mut first.client(), "local");
    commit(&mut first.client(), "local", 0);

    let mut second = join_with(&at, "2", &[]);
    let topic = create_with(&mut first.client(), "remote", &[2], 1);
    wait_until_led(&[&first, &second], &topic, 2, &[2]);
    for value in ["a", "b", "c"] {
        write(&second, &topic, value);
    }
    commit(&mut first.client(), "remote", 1);

    let lags = || {
        let samples = metrics(&first);
        [
            r#"kafka_consumergroup_lag{consumergroup="readers",topic="remote",partition="0"}"#,
            r#"kafka_consumergroup_lag_sum{consumergroup="readers",topic="remote"}"#,
        ]
        .map(|name| samples[name])
    };
    until("the metrics have the lag", || lags() == [2.0, 2.0]);

    second.close();
    assert!(lags().iter().all(|lag| lag.is_nan()), "{:?}", lags());
    let leader = r#"kafka_topic_partition_leader{topic="remote",partition="0"}"#;
    until("another broker reports the offline partition", || {
        metrics(&first).get(leader) == Some(&-1.0)
    });
}

#[test]
fn followers_report_the_partition_metrics_of_kafka() {
    let at = free_address();
    let leader = controller_with(&at, "broker,controller", &[HERE]);
    let follower = join_with(&at, "2", &[HERE]);
    let topic = create_with(&mut leader.client(), "t", &[1, 2], 2);
    wait_until_led(&[&leader, &follower], &topic, 1, &[1, 2]);

    let samples = [metrics(&leader), metrics(&follower)];
    for (name, on_leader, on_follower) in [
        ("cluster_partition_replicascount", 2.0, Some(0.0)),
        ("cluster_partition_insyncreplicascount", 2.0, Some(0.0)),
        ("cluster_partition_underreplicated", 0.0, Some(0.0)),
        ("cluster_partition_underminisr", 0.0, Some(0.0)),
        ("cluster_partition_atminisr", 1.0, Some(0.0)),
        ("cluster_partition_laststableoffsetlag", 0.0, Some(0.0)),
        ("topic_partition_current_offset", 0.0, None),
        ("topic_partition_replicas", 2.0, None),
    ] {
        let series = format!(r#"kafka_{name}{{topic="t",partition="0"}}"#);
        let values = samples.each_ref().map(|node| node.get(&series).copied());
        assert_eq!(values, [Some(on_leader), on_follower], "{name}");
    }
}

#[test]
fn the_requests_of_nodes_count_as_exempt_time() {
    let node = Node::start_with(&[HERE, ("quota.window.size.seconds", "60")]);
    let mut client = node.client();
    let code = quotas::set(
        &mut client,
        &[("user", None)],
        "request_percentage",
        Some(100.0),
    );
    assert_eq!(code, 0);

    let exempt_time = || metrics(&node)["kafka_server_request_exempt_request_time"];
    assert_eq!(exempt_time(), 0.0);
    client.call(1, &WriteTxnMarkersRequest::default());
    assert!(exempt_time() > 0.0);
}

#[test]
fn a_negative_offset_has_no_lag() {
    let node = Node::start_with(&ONE_COORDINATOR);
    let mut client = node.client();

    for (topic, offset) in [("reset", -1), ("read", 0)] {
        create_topic(&mut client, topic);
        commit(&mut client, topic, offset);
    }

    let lag = |topic: &str| {
        let name =
            format!(r#"kafka_consumergroup_lag_sum{{consumergroup="readers",topic="{topic}"}}"#);
        metrics(&node).get(&name).copied()
    };
    until("the metrics have the lag", || lag("read") == Some(0.0));
    assert_eq!(lag("reset"), None);
}

#[test]
fn errors_are_counted_by_request_and_code() {
    let node = Node::start_with(&ONE_COORDINATOR);
    let mut client = node.client();
    let topic = create_topic(&mut client, "t");

    // There is no coordinator yet. Version 1 returns the error for each partition, and version 2
    // for the group.
    let partitions = OffsetFetchRequestTopic::default().with_partition_indexes(vec![0, 1]);
    let offsets = OffsetFetchRequest::default()
        .with_group_id(GroupId("readers".into()))
        .with_topics(Some(vec![partitions]));
    for version in [1, 2] {
        client.call(version, &offsets);
    }

    commit(&mut client, "t", 0);
    for acks in [1, 5, 5] {
        client.call(12, &produce_request(&topic, 12, acks, batch(&["a"])));
    }

    client.call(13, &fetch_request(&topic, 13, 99, 0));

    let heartbeat =
        HeartbeatRequest::default().with_group_id(GroupId(StrBytes::from_static_str("readers")));
    client.call(
        4,
        &heartbeat.with_member_id(StrBytes::from_static_str("unknown")),
    );

    let unknown = MetadataRequestTopic::default().with_topic_id(Uuid::from_u128(7));
    client.call(
        12,
        &MetadataRequest::default().with_topics(Some(vec![unknown])),
    );

    // A response of 100 KB.
    let groups = (0..1000).map(|number| GroupId(format!("{number:0100}").into()));
    client.call(
        2,
        &DeleteGroupsRequest::default().with_groups_names(groups.collect()),
    );

    let samples = metrics(&node);
    let count = |request: &str, error: &str| {
        let name = format!(
            r#"kafka_network_requestmetrics_errors_total{{request="{request}",error="{error}"}}"#
        );
        samples.get(&name).copied()
    };
    assert_eq!(count("Produce", "INVALID_REQUIRED_ACKS"), Some(2.0));
    assert_eq!(
        samples[r#"kafka_server_group_coordinator_metrics_num_partitions{state="active"}"#],
        1.0
    );
    assert_eq!(count("Produce", "NONE"), None);
    assert_eq!(count("Fetch", "OFFSET_OUT_OF_RANGE"), Some(1.0));
    assert_eq!(count("Heartbeat", "UNKNOWN_MEMBER_ID"), Some(1.0));
    assert_eq!(count("Metadata", "UNKNOWN_TOPIC_ID"), Some(1.0));
    assert_eq!(count("OffsetFetch", "NOT_COORDINATOR"), Some(3.0));
    assert_eq!(count("DeleteGroups", "GROUP_ID_NOT_FOUND"), Some(1000.0));
}

#[test]
fn throttled_requests_are_counted() {
    let node = Node::start_with(&[HERE, ("quota.window.num", "61")]);
    let mut client = node.client();
    let topic = create_topic(&mut client, "t");
    let code = quotas::set(
        &mut client,
        &[("user", None)],
        "producer_byte_rate",
        Some(1000.0),
    );
    assert_eq!(code, 0);

    let throttle_ms = quotas::produce(&mut client, &topic, 100_000);

    let samples = metrics(&node);
    assert_eq!(
        samples[r#"ottla_throttled_requests_total{request="Produce"}"#],
        1.0
    );
    let seconds = samples[r#"ottla_throttle_time_seconds_total{request="Produce"}"#];
    assert_eq!(seconds, f64::from(throttle_ms) / 1000.0);

    // The first Produce request is always timed.
    let series = r#"kafka_network_requestmetrics_throttletimems_sum{request="Produce"}"#;
    assert!((samples[series] / f64::from(throttle_ms) - 1.0).abs() < 0.1);

    let of_quota =
        |name| samples[&format!(r#"kafka_server_produce_{name}{{user="ANONYMOUS",client_id=""}}"#)];
    assert!(of_quota("byte_rate") > 0.0);
    assert_eq!(of_quota("throttle_time").round(), f64::from(throttle_ms));
}

#[test]
fn failed_logins_are_counted_by_listener() {
    let address = free_address();
    let node = sasl::start(&[("ottla.metrics.listeners", &address)]);

    assert_ne!(sasl::handshake(&mut sasl::connect(&node), 1, "GSSAPI"), 0);

    let mut client = sasl::connect(&node);
    assert_eq!(sasl::handshake(&mut client, 1, "PLAIN"), 0);
    let wrong = SaslAuthenticateRequest::default().with_auth_bytes("\0alice\0wrong".into());
    assert_ne!(client.call(2, &wrong).error_code, 0);

    assert_eq!(failed_authentications(&address, "SAFE"), 2.0);
    assert_eq!(failed_authentications(&address, "PLAINTEXT"), 0.0);
}

#[test]
fn reauthentications_and_expired_sessions_are_counted() {
    let address = free_address();
    let node = sasl::start(&[
        ("ottla.metrics.listeners", &address),
        ("connections.max.reauth.ms", "1"),
    ]);
    let log_in = |client: &mut Client, password: &str| {
        assert_eq!(sasl::handshake(client, 1, "PLAIN"), 0);
        sasl::authenticate(client, 2, format!("\0alice\0{password}"));
    };

    let mut clients = ["secret", "secret", "wrong"].map(|second_password| {
        let mut client = sasl::connect(&node);
        log_in(&mut client, "secret");
        log_in(&mut client, second_password);
        client
    });

    // The sessions expire after 1 ms.
    std::thread::sleep(std::time::Duration::from_millis(2));
    clients[0].send(12, &MetadataRequest::default());
    assert!(clients[0].is_closed());

    let samples = metrics_at(address.parse().unwrap());
    for (name, count) in [
        ("successful_authentication_total", 3.0),
        ("failed_authentication_total", 0.0),
        ("successful_reauthentication_total", 2.0),
        ("failed_reauthentication_total", 1.0),
        ("expired_connections_killed_count", 1.0),
    ] {
        let name = format!(r#"kafka_server_socket_server_metrics_{name}{{listener="SAFE"}}"#);
        assert_eq!(samples[&name], count, "{name}");
    }
}

#[test]
fn invalid_records_are_counted_by_reason() {
    let node = Node::start_with(&[HERE, ("log.cleanup.policy", "compact")]);
    let mut client = node.client();
    let topic = create_topic(&mut client, "t");

    let without_keys = batch(&["a", "b"]);
    let mut corrupt = without_keys.to_vec();
    *corrupt.last_mut().unwrap() ^= 1;
    let wrong_offsets = changed_batch(|header| header.last_offset_delta = 7);
    for records in [without_keys, corrupt.into(), wrong_offsets] {
        client.call(12, &produce_request(&topic, 12, 1, records));
    }

    let samples = metrics(&node);
    let counts = [
        "nokeycompactedtopic",
        "invalidmessagecrc",
        "invalidoffsetorsequence",
    ]
    .map(|reason| samples[&format!("kafka_server_brokertopicmetrics_{reason}records_total")]);
    assert_eq!(counts, [2.0, 1.0, 1.0]);
}

#[test]
fn oversized_batches_count_as_rejected_bytes() {
    let node = Node::start_with(&[HERE, ("message.max.bytes", "1000")]);
    let mut client = node.client();
    let topic = create_topic(&mut client, "t");

    let oversized = batch(&[&"v".repeat(2000)]);
    let wrong_offsets = changed_batch(|header| header.last_offset_delta = 7);
    for records in [oversized.clone(), wrong_offsets, batch(&["a"])] {
        client.call(12, &produce_request(&topic, 12, 1, records));
    }

    let series = r#"kafka_server_brokertopicmetrics_bytesrejected_total{topic="t"}"#;
    assert_eq!(metrics(&node)[series], oversized.len() as f64);
}

#[test]
fn a_node_reports_its_version_and_its_election() {
    let node = Node::start_with(&[HERE]);
    let samples = metrics(&node);

    let version = concat!("ottla-", env!("CARGO_PKG_VERSION"));
    for series in [
        format!(r#"kafka_server_app_info{{version="{version}"}}"#),
        format!(r#"kafka_server_app_info_version{{id="1",version="{version}"}}"#),
        "kafka_controller_kafkacontroller_newactivecontrollerscount".to_owned(),
    ] {
        assert_eq!(samples.get(&series), Some(&1.0), "{series}");
    }
}

#[test]
fn snapshots_and_cleaner_scans_reset_their_ages() {
    let node = Node::start_with(&[
        HERE,
        ("metadata.log.max.snapshot.interval.ms", "500"),
        ("log.cleaner.backoff.ms", "500"),
    ]);

    for series in [
        "kafka_server_snapshotemitter_latestsnapshotgeneratedagems",
        "kafka_log_logcleanermanager_time_since_last_run_ms",
    ] {
        let mut previous_ms = 0.0;
        until(series, || {
            let age_ms = metrics(&node)[series];
            age_ms < std::mem::replace(&mut previous_ms, age_ms)
        });
    }
}

#[test]
fn producer_ids_and_late_transactions_are_counted() {
    let node = Node::start_with(&[
        HERE,
        NO_RETENTION,
        ("transaction.partition.verification.enable", "false"),
    ]);
    let mut client = node.client();

    for (name, timestamp_ms) in [("late", 1), ("without-timestamp", -1)] {
        const TRANSACTIONAL: i16 = 0x10;
        let records = changed_batch(|header| {
            header.producer_id = 7;
            header.producer_epoch = 0;
            header.base_sequence = 0;
            header.base_timestamp = timestamp_ms;
            header.attributes |= TRANSACTIONAL;
        });
        let request = produce_request(&create_topic(&mut client, name), 11, 1, records);
        let response = client.call(
            11,
            &request.with_transactional_id(Some(StrBytes::from("id").into())),
        );
        assert_eq!(response.responses[0].partition_responses[0].error_code, 0);
    }

    let samples = metrics(&node);
    assert_eq!(samples["kafka_server_replicamanager_produceridcount"], 2.0);
    assert_eq!(
        samples["kafka_server_replicamanager_partitionswithlatetransactionscount"],
        1.0
    );
    assert!(samples["kafka_controller_kafkacontroller_lastappliedrecordtimestamp"] > 0.0);
}

/// Returns a batch with one record, a changed header and a valid checksum.
fn changed_batch(change: impl FnOnce(&mut BatchHeader)) -> bytes::Bytes {
    let original = batch(&["a"]);
    let mut header = BatchHeader::parse(&original).unwrap();
    change(&mut header);
    header.crc = header.compute_crc(&original[HEADER_BYTES..]);
    [&header.encode(), &original[HEADER_BYTES..]]
        .concat()
        .into()
}

fn failed_authentications(address: &str, listener: &str) -> f64 {
    let samples = metrics_at(address.parse().unwrap());
    samples[&format!(
        r#"kafka_server_socket_server_metrics_failed_authentication_total{{listener="{listener}"}}"#
    )]
}

#[test]
fn tls_listeners_report_failed_handshakes_and_the_expiry_of_certificates() {
    let authority = Authority::new();
    let folder = tempfile::tempdir().unwrap();
    let keystore = folder.path().join("broker.pem");
    std::fs::write(&keystore, authority.sign("broker").pem).unwrap();
    let address = free_address();
    let node = authority.node(&keystore, &[("ottla.metrics.listeners", &address)]);

    let mut without_tls = Client::connect(node.address_of("SSL"));
    without_tls.send(0, &ApiVersionsRequest::default());
    until("the handshake has failed", || {
        failed_authentications(&address, "SSL") == 1.0
    });

    let series = r#"ottla_certificate_expiry_time_seconds{listener="SSL",subject="CN=broker"}"#;
    let expiry = metrics_at(address.parse().unwrap())[series];
    // The default of rcgen is 1 January 4096.
    assert_eq!(expiry, 67_090_118_400.0);
}

#[test]
fn the_metrics_listener_serves_nothing_else() {
    let address = free_address();
    let _node = Node::start_with(&[("ottla.metrics.listeners", &address)]);
    let get = |path| {
        get_as(
            address.parse().unwrap(),
            "node-1.kafka.svc.example.com",
            path,
        )
    };

    assert!(
        get("/metrics")
            .body
            .contains("\nottla_log_directory_usable_bytes{")
    );
    for path in [
        "/",
        "/api/v1/session",
        "/api/v1/topics",
        "/metrics/../api/v1/topics",
    ] {
        assert_eq!(get(path).status, 404, "{path}");
    }
}

#[test]
fn the_console_port_of_a_secured_cluster_serves_no_metrics() {
    for node in [
        sasl::start(&[HERE]),
        Node::start_with(&[HERE, AUTHORIZER]),
        Node::start_with(&[
            HERE,
            AUTHORIZER,
            ("ottla.console.principal", "User:console"),
        ]),
    ] {
        let response = get_as(node.console_address(), "localhost", "/metrics");
        assert_eq!(response.status, 403);
        assert!(
            response.body.contains("ottla.metrics.listeners"),
            "{}",
            response.body
        );
    }
}

#[test]
fn a_rule_file_is_reloaded_and_rejected_if_it_requires_authentication() {
    let address = free_address();
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, "httpServer: {authentication: {basic: {}}}").unwrap();
    let _node = Node::start_with(&[
        ("ottla.metrics.listeners", &address),
        ("ottla.metrics.exporter.file", file.path().to_str().unwrap()),
    ]);
    let get = |path| get_as(address.parse().unwrap(), "localhost", path);

    assert_eq!(
        [
            get("/metrics").status,
            get("/metrics?names=confluent").status
        ],
        [500, 500]
    );

    for (name, served) in [
        ("first", "first"),
        ("second", "second"),
        ("[invalid", "second"),
    ] {
        std::fs::write(
            &file,
            format!("rules: [{{pattern: BrokerState, name: {name}}}]"),
        )
        .unwrap();
        let page = get("/").body;
        assert!(
            page.contains(&format!("\n{served} 3\n")) && !page.contains("\nkafka_"),
            "{page}"
        );
    }
}

#[test]
fn waiting_fetches_and_closed_connections_are_counted() {
    let node = Node::start_with(&[HERE]);
    let mut client = node.client();
    let topic = create_topic(&mut client, "t");

    client.send(12, &fetch_request(&topic, 12, 0, 600_000).with_min_bytes(1));
    let waiting =
        r#"kafka_server_delayedoperationpurgatory_numdelayedoperations{delayedOperation="Fetch"}"#;
    let closed =
        r#"kafka_server_socket_server_metrics_connection_close_total{listener="PLAINTEXT"}"#;
    until("the fetch waits", || metrics(&node)[waiting] == 1.0);

    let before = metrics(&node)[closed];
    write(&node, &topic, "a");
    until("the fetch has ended", || {
        metrics(&node)[waiting] == 0.0 && metrics(&node)[closed] > before
    });
}

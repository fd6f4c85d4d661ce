//! Tests with records, names and request patterns that try to exhaust the node or to reveal hidden
//! names.

use std::io::Write;
use std::net::TcpListener;

use bytes::Bytes;
use kafka_protocol::protocol::StrBytes;
use ottla_storage::batch::{BatchBuilder, BatchOptions, Codec};
use serde_json::{Value, json};

use super::records::Stream;
use super::stand_in::StandIn;
use super::{Browser, HERE, commit, connect, metrics, produce};
use crate::acls::{self, ALLOW, AUTHORIZER, CLUSTER, DENY, DESCRIBE, LITERAL, READ, TOPIC};
use crate::cluster::{controller_with, create, free_address, join_with, until, wait_until_led};
use crate::command_line::{FREE_PORTS, Running};
use crate::groups::join_request;
use crate::node::Node;
use crate::records::{batch, create_topic};
use crate::sasl;

const GROUP: i8 = 3;

fn compressed(value: &[u8], header_count: usize) -> Bytes {
    let mut builder = BatchBuilder::new(BatchOptions {
        codec: Codec::Gzip,
        ..BatchOptions::default()
    });
    builder.append(1, None, Some(value), &vec![(&b""[..], None); header_count]);
    builder.build()
}

#[test]
fn a_compression_bomb_is_an_error_for_its_batch() {
    let node = Node::start_with(&[HERE]);
    let topic = create_topic(&mut node.client(), "t");
    for records in [compressed(&vec![0; 40 << 20], 0), batch(&["harmless"])] {
        produce(&mut node.client(), &topic, records);
    }

    let mut page = Browser::open(&node);
    let found = page.post("records/search", &json!({"topic": "t"})).body;
    assert!(found.contains("harmless") && found.contains(r#""undecodable":"1""#));

    for route in [
        "record?topic=t&partition=0&offset=0",
        "connect/status-topic?topic=t",
    ] {
        let body = page.get(route).body;
        assert!(
            body.contains("Failed to read the batch at offset 0"),
            "{route}: {body}"
        );
    }
}

#[test]
fn a_record_cannot_expand_in_an_export() {
    let node = Node::start_with(&[HERE]);
    for (name, records) in [
        ("escapes", compressed(&vec![1; 3 << 20], 0)),
        ("headers", compressed(b"", 200_000)),
    ] {
        let topic = create_topic(&mut node.client(), name);
        produce(&mut node.client(), &topic, records);

        let export = json!({"search": {"topic": name}, "format": "json"});
        let body = Browser::open(&node).post("records/export", &export).body;
        assert!(body.contains("too large for an export"), "{name}");
    }
}

#[test]
fn abandoned_changes_count_towards_the_limit_of_their_user() {
    let worker = TcpListener::bind("127.0.0.1:0").unwrap();
    let url = format!("http://{}", worker.local_addr().unwrap());
    let budget = ("ottla.console.memory.bytes", "67108864");
    let node = sasl::start(&[HERE, budget, ("ottla.console.connect.main.url", &url)]);
    let mut page = Browser::logged_in(&node, "alice", "secret");
    let pause = json!({"change": {"cluster": "main", "connector": "db", "action": "pause"}});
    let request = page.request(
        "POST",
        "changes/operate-connector/apply",
        &pause.to_string(),
    );

    // Each change holds a little more than 1 MiB of the 32 MiB of its user.
    let waiting = [(); 31].map(|()| {
        let mut abandoned = connect(page.address);
        abandoned.write_all(request.as_bytes()).unwrap();
        worker.accept().unwrap()
    });

    let create = |page: &mut Browser, topic: &str| {
        page.change("create-topic/apply", &json!({"topic": topic}))
            .status
    };
    assert_eq!(create(&mut page, "a"), 429);
    assert_eq!(create(&mut Browser::logged_in(&node, "bob", "b"), "b"), 200);

    drop(waiting);
    until("the changes have failed", || create(&mut page, "a") == 200);
}

#[test]
fn an_error_quotes_only_the_start_of_a_request() {
    let node = Node::start_with(&[HERE]);
    let refused = Browser::open(&node).post("records/search", &json!({("x".repeat(1 << 20)): 1}));
    assert!(
        refused.status == 400 && refused.body.len() < 20_000,
        "{}",
        refused.body.len()
    );
}

#[test]
fn a_long_name_is_refused_and_not_logged() {
    let folder = tempfile::tempdir().unwrap();
    let address = free_address();
    let console = format!("--override=ottla.console.listeners={address}");
    let node = Running::start(
        folder.path(),
        &[&FREE_PORTS[..], &[console.as_str()]].concat(),
    );
    let mut page = Browser::at(address.parse().unwrap());

    let name = "x".repeat(100_000);
    let searched = page.post("records/search", &json!({"topic": name}));
    assert_eq!(searched.error(), "400 invalid_request");
    assert_ne!(
        page.change("delete-topic/apply", &json!({"topic": name}))
            .status,
        200
    );

    let log = node.stop_and_read_log();
    assert!(log.contains("topic/xxx") && log.len() < name.len());
}

#[test]
fn the_reason_of_a_rebalance_names_no_hidden_topic() {
    let node = sasl::start(&[
        HERE,
        AUTHORIZER,
        ("super.users", "User:ANONYMOUS"),
        ("offsets.topic.num.partitions", "1"),
        ("group.initial.rebalance.delay.ms", "0"),
    ]);
    let mut client = node.client();
    let visible =
        [(CLUSTER, "kafka-cluster"), (GROUP, "g"), (TOPIC, "orders")].map(|(kind, name)| {
            acls::acl(kind, name, LITERAL, DESCRIBE, ALLOW)
                .with_principal(StrBytes::from_static_str("User:alice"))
        });
    assert_eq!(acls::create(&mut client, visible.into()), [0; 3]);
    for name in ["orders", "salaries"] {
        create_topic(&mut client, name);
    }
    commit(&mut client, "orders", 0);

    let member_id = client.call(9, &join_request("g", "")).member_id;
    let reason = StrBytes::from_static_str("assigned [orders-0, salaries-0]");
    let request = join_request("g", &member_id).with_reason(Some(reason));
    assert_eq!(client.call(9, &request).error_code, 0);

    let mut page = Browser::logged_in(&node, "alice", "secret");
    // The sampler may be moving the rebalance from the coordinator to the table.
    until("the reason is shown", || {
        let body = page.get("group?group=g").body;
        assert!(!body.contains("salaries"), "{body}");
        body.contains("[orders-0, (hidden)-0]")
    });
}

#[test]
fn only_a_context_can_precede_the_topic_in_a_subject() {
    let registry = StandIn::with_topics(vec![
        "payroll:orders".to_owned(),
        ":.test:orders".to_owned(),
    ]);
    let node = Node::start_with(&[HERE, ("ottla.console.schema.registry.url", &registry.url)]);
    let listed = Browser::open(&node).get("subjects?topic=orders").json();
    assert_eq!(
        json!([listed["total"], listed["items"][0]["name"]]),
        json!([1, ":.test:orders-value"])
    );
}

/// Confluent's registry looks up a name that starts with `:*:` in all contexts.
#[test]
fn another_name_does_not_reveal_a_hidden_subject() {
    let registry = StandIn::start(|request, _| {
        let request = request.replace("%3A%2A%3A", "");
        match request.split('/').collect::<Vec<_>>()[1..] {
            ["subjects", _, "versions"] => (200, json!([1])),
            ["subjects", subject, "versions", "1" | "latest"] => (
                200,
                json!({"subject": subject, "version": 1, "id": 1, "schema": "{}"}),
            ),
            _ => (404, json!({})),
        }
    });

    let url = ("ottla.console.schema.registry.url", registry.url.as_str());
    let node = sasl::start(&[HERE, AUTHORIZER, ("super.users", "User:ANONYMOUS"), url]);
    let rules = [("salaries", DENY), ("*", ALLOW)].map(|(name, permission)| {
        acls::acl(TOPIC, name, LITERAL, READ, permission)
            .with_principal(StrBytes::from_static_str("User:alice"))
    });
    assert_eq!(acls::create(&mut node.client(), rules.into()), [0; 2]);

    let mut page = Browser::logged_in(&node, "alice", "secret");
    until("the ACLs apply", || {
        page.get("subject?subject=:*:orders-value").status == 200
    });

    for query in [
        "salaries-value",
        ":*:salaries-value",
        ":*:salaries-value&version=2",
    ] {
        let body = page.get(&format!("subject?subject={query}")).body;
        assert!(
            body.contains("does not exist, or you may not see it"),
            "{query}: {body}"
        );
    }
}

/// `benches/run console` measures the latency of Produce under such a load.
#[test]
fn metrics_and_produce_are_served_beside_20_searches_and_20_tails() {
    let node = Node::start_with(&[HERE]);
    let searched = create_topic(&mut node.client(), "searched");
    let followed = create_topic(&mut node.client(), "followed");
    // The results exceed the buffers of a connection, so the searches stay open.
    let large = "x".repeat(32_000);
    for _ in 0..20 {
        produce(&mut node.client(), &searched, batch(&[large.as_str(); 25]));
    }

    let page = Browser::open(&node);
    let open = |route: &str, query: Value| {
        Vec::from_iter((0..20).map(|_| Stream::open(&page, route, &query)))
    };
    let mut tails = open("records/tail", json!({"topic": "followed"}));
    for tail in &mut tails {
        until("the tail is ready", || {
            tail.next_line()["item"]["status"]["is_ready"] == true
        });
    }

    let searches = open(
        "records/search",
        json!({"topic": "searched", "limit": 1000}),
    );
    assert!(searches.iter().all(|search| search.status == 200));

    assert!(!metrics(&node).is_empty());
    produce(&mut node.client(), &followed, batch(&["new"]));
    drop(searches);

    for tail in &mut tails {
        until("the tail has the record", || {
            tail.next_line()["item"]["record"].is_object()
        });
    }
}

#[test]
fn a_broker_without_the_controller_reads_no_records_of_other_brokers() {
    let at = free_address();
    let secured = [AUTHORIZER, ("super.users", "User:ANONYMOUS")];
    let mut controller = controller_with(&at, "controller", &secured);
    let leader = join_with(&at, "2", &secured);
    let console = [HERE, ("ottla.console.principal", "User:ANONYMOUS")];
    let node = join_with(&at, "3", &[&secured[..], &console].concat());
    let topic = create(&mut leader.client(), "t", &[2]);
    wait_until_led(&[&leader, &node], &topic, 2, &[2]);
    produce(&mut leader.client(), &topic, batch(&["salary"]));

    let mut page = Browser::open(&node);
    let mut record = || page.get("record?topic=t&partition=0&offset=0").body;
    until("the record is read", || record().contains("salary"));

    controller.close();
    until("the ACLs are stale", || {
        record().contains("may be out of date")
    });
    assert!(!record().contains("salary"));

    controller.restart();
    until("the record is read again", || record().contains("salary"));
}

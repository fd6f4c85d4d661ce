//! Tests of situations from the bug reports of other Kafka UIs. Each names its report on GitHub.

use std::io::{Read, Write};

use serde_json::{Value, json};

use super::cluster::hang;
use super::groups::commit;
use super::records::{Stream, search};
use super::stand_in::StandIn;
use super::{Browser, HERE, connect, produce};
use crate::acls::AUTHORIZER;
use crate::cluster::until;
use crate::node::Node;
use crate::records::{batch, create_topic};
use crate::sasl;

/// tchiotludo/akhq#152
#[test]
fn a_search_reports_that_an_open_transaction_hides_records() {
    let node = Node::start_with(&[HERE, ("transaction.partition.verification.enable", "false")]);
    let topic = create_topic(&mut node.client(), "t");
    let page = Browser::open(&node);
    let outcome = |includes_uncommitted: bool| {
        let query =
            json!({"topic": "t", "filter": "plain", "includes_uncommitted": includes_uncommitted});
        let (found, progress) = search(&page, &query);
        json!([
            found.len(),
            progress["partitions"][0]["ends_at_open_transaction"]
        ])
    };

    produce(&mut node.client(), &topic, batch(&["plain"]));
    assert_eq!(outcome(false), json!([1, false]));

    hang(&node, &topic);
    produce(&mut node.client(), &topic, batch(&["plain"]));
    assert_eq!(outcome(false), json!([1, true]));
    assert_eq!(outcome(true), json!([2, false]));
}

/// tchiotludo/akhq#1977
#[test]
fn a_search_does_not_continue_in_a_new_topic_with_the_same_name() {
    let node = Node::start_with(&[HERE]);
    let topic = create_topic(&mut node.client(), "t");
    // The responses exceed the buffers of the connection, so the search waits until the test reads
    // them.
    let large = "x".repeat(32_000);
    for _ in 0..40 {
        produce(&mut node.client(), &topic, batch(&[large.as_str(); 25]));
    }

    let mut page = Browser::open(&node);
    let mut stream = Stream::open(
        &page,
        "records/search",
        &json!({"topic": "t", "limit": 1000}),
    );
    let mut progress = stream.next_line()["item"]["progress"].take();
    let next = json!({"topic": "t", "cursor": progress["cursor"]});

    page.change("delete-topic/apply", &json!({"topic": "t"}))
        .json();
    until("the topic is deleted", || {
        page.get("topic?topic=t").status == 404
    });
    create_topic(&mut node.client(), "t");

    while let Value::Object(mut item) = stream.next_line()["item"].take() {
        progress = item["progress"].take();
    }
    assert_eq!(progress["partitions"][0]["problem"], "Topic t was deleted.");
    assert_eq!(page.post("records/search", &next).status, 400);
}

/// provectus/kafka-ui#992, tchiotludo/akhq#399
#[test]
fn the_preview_of_a_trim_refuses_compacted_topics_and_negative_times() {
    let node = Node::start_with(&[HERE]);
    let mut page = Browser::open(&node);

    for (topic, policy, before, status) in [
        ("a", "compact", json!("end"), 400),
        ("b", "compact,delete", json!("end"), 200),
        ("c", "delete", json!({"time_ms": "-1"}), 400),
    ] {
        let create = json!({"topic": topic, "settings": {"cleanup.policy": policy}});
        page.change("create-topic/apply", &create).json();
        until("the topic exists", || {
            page.get(&format!("topic?topic={topic}")).status == 200
        });

        let response = page.change(
            "trim-topic/preview",
            &json!({"topic": topic, "before": before}),
        );
        assert_eq!(response.status, status, "{}", response.body);
    }
}

/// confluentinc/kafka#1617
#[test]
fn the_preview_of_an_acl_warns_of_an_asterisk_that_is_no_wildcard() {
    let node = sasl::start(&[
        HERE,
        AUTHORIZER,
        ("super.users", "User:alice;User:ANONYMOUS"),
    ]);
    let mut page = Browser::logged_in(&node, "alice", "secret");

    for (name, pattern_type, warns) in [
        ("*", "prefixed", true),
        ("a*", "literal", true),
        ("*", "literal", false),
    ] {
        let resource =
            json!({"resource_type": "topic", "name": name, "pattern_type": pattern_type});
        let grants = json!([{"resource": resource, "operations": ["read"]}]);
        let change =
            json!({"principal": "bob", "permission": "allow", "host": "*", "grants": grants});
        let preview = page
            .change("create-acls/preview", &change)
            .json()
            .to_string();
        assert_eq!(preview.contains("not a wildcard"), warns, "{preview}");
    }
}

/// provectus/kafka-ui#4381
#[test]
fn the_offsets_of_one_topic_are_deleted() {
    let nodes = [Node::start_with(&[
        HERE,
        ("offsets.topic.num.partitions", "1"),
    ])];
    for topic in ["kept", "old"] {
        create_topic(&mut nodes[0].client(), topic);
        commit(&nodes, "g", topic, 0);
    }

    let mut page = Browser::open(&nodes[0]);
    let change = json!({"group": "g", "topic": "old"});
    let applied = page.change("delete-offsets/apply", &change).json();
    assert_eq!(applied["command"], "ottla group delete g --topic=old");
    assert_eq!(
        page.get("group?group=g").json()["group"]["topics"],
        json!(["kept"])
    );

    assert_eq!(
        page.change("delete-offsets/preview", &change).error(),
        "404 not_found"
    );
}

/// kafbat/kafka-ui#1126
#[test]
fn a_session_survives_the_headers_of_proxies_and_other_applications() {
    let node = sasl::start(&[HERE]);
    let page = Browser::logged_in(&node, "alice", "secret");
    let request = page.request("GET", "topics", "");
    let (before, after) = request.split_once("cookie: ").unwrap();
    let token = "x".repeat(12_000);
    let large = format!("authorization: Bearer {token}\r\ncookie: proxy={token}; ");

    for headers in [
        large.as_bytes(),
        b"cookie: a=b\r\ncookie: ",
        b"cookie: city=K\xf6ln; ",
    ] {
        let mut stream = connect(page.address);
        stream
            .write_all(&[before.as_bytes(), headers, after.as_bytes()].concat())
            .unwrap();

        let mut status_line = [0; 12];
        stream.read_exact(&mut status_line).unwrap();
        assert_eq!(str::from_utf8(&status_line), Ok("HTTP/1.1 200"));
    }
}

/// kafbat/kafka-ui#238, provectus/kafka-ui#1194
#[test]
fn a_restarting_connector_is_listed_without_topic_tracking() {
    let worker = StandIn::start(|request, _| {
        if request.ends_with("/topics") {
            return (403, json!({"message": "Topic tracking is disabled."}));
        }
        let status = json!({"connector": {"state": "RESTARTING"}, "tasks": []});
        (
            200,
            json!({"db": {"info": {"config": {}}, "status": status}}),
        )
    });
    let node = Node::start_with(&[HERE, ("ottla.console.connect.main.url", &worker.url)]);
    let mut page = Browser::open(&node);

    let listed = super::connect::connectors(&mut page);
    assert_eq!(listed["items"][0]["state"], "restarting");
    let omission = listed["omissions"][0].to_string();
    assert!(
        omission.contains("topic.tracking.enable") && !omission.contains("username"),
        "{omission}"
    );

    let found = page.get("search?q=db").body;
    assert!(
        found.contains("connector") && !found.contains("tracking"),
        "{found}"
    );
}

/// redpanda-data/console#1743
#[test]
fn the_error_of_a_misconfigured_registry_names_the_setting() {
    for (status, advice) in [
        (404, "/apis/ccompat/v7"),
        (401, "ottla.console.schema.registry.username"),
    ] {
        let registry = StandIn::start(move |_, _| (status, json!({})));
        let node = Node::start_with(&[HERE, ("ottla.console.schema.registry.url", &registry.url)]);
        let body = Browser::open(&node).get("subjects").body;
        assert!(body.contains(advice), "{body}");
    }
}

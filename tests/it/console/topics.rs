//! Tests of the topic routes, on one node and in a cluster in which the console's node has no
//! replica.

use serde_json::{Value, json};

use super::{Browser, HERE, produce};
use crate::acls::AUTHORIZER;
use crate::cluster::{
    controller_with, create_with, free_address, join_with, until, wait_until_led, write,
};
use crate::node::Node;
use crate::records::{batch, create_topic};

fn names(page: &Value) -> Vec<&str> {
    let items = page["items"].as_array().unwrap().iter();
    items.map(|item| item["name"].as_str().unwrap()).collect()
}

#[test]
fn lists_are_filtered_sorted_and_paged() {
    let node = Node::start_with(&[HERE]);
    let mut client = node.client();
    for (name, values) in [
        ("reorders", &["a"][..]),
        ("Orders", &["a", "b", "c"]),
        ("other", &["a", "b"]),
    ] {
        let topic = create_topic(&mut client, name);
        produce(&mut client, &topic, batch(values));
    }

    let mut page = Browser::open(&node);
    for (route, expected) in [
        ("topics", &["Orders", "other", "reorders"][..]),
        ("topics?filter=ORD&internal=true", &["Orders", "reorders"]),
        ("topics?sort=size_bytes", &["reorders", "other", "Orders"]),
        ("topics?order=desc&offset=1&limit=1", &["other"]),
        ("search?q=orders", &["Orders", "reorders"]),
        (
            "search?q=cleanup.p",
            &["cleanup.policy", "log.cleanup.policy"],
        ),
    ] {
        assert_eq!(names(&page.get(route).json()), expected, "{route}");
    }

    let first = page.get("topics?limit=1").json();
    assert_eq!(
        json!([
            first["total"],
            first["items"][0]["records"],
            first["omissions"]
        ]),
        json!([3, "3", []])
    );

    assert_eq!(
        page.get("topics?sort=colour").error(),
        "400 invalid_request"
    );
    assert_eq!(page.get("topic?topic=none").error(), "404 not_found");
}

#[test]
fn a_preview_changes_nothing_and_a_destructive_change_needs_the_name() {
    let node = Node::start_with(&[HERE]);
    let mut page = Browser::open(&node);

    let create =
        json!({"topic": "t", "partitions": 2, "settings": {"retention.ms": "9007199254740993"}});
    let preview = page.change("create-topic/preview", &create).json();
    assert_eq!(
        preview["command"],
        "ottla topic create t --partitions 2 -c retention.ms=9007199254740993"
    );
    assert_eq!(page.get("topic?topic=t").status, 404);

    page.change("create-topic/apply", &create).json();
    assert_eq!(
        page.change("create-topic/preview", &create).error(),
        "409 conflict"
    );
    assert_eq!(
        page.get("topic?topic=t").json()["topic"]["retention_ms"],
        "9007199254740993"
    );

    let invalid = json!({"topic": "t", "settings": {"retention.ms": "soon"}});
    assert_eq!(
        page.change("edit-topic-settings/preview", &invalid).error(),
        "400 invalid_request"
    );

    let lower = json!({"topic": "t", "settings": {"retention.ms": "86400000"}});
    let preview = page.change("edit-topic-settings/preview", &lower).json();
    let difference = json!({"name": "retention.ms", "old": "9007199254740993", "new": "86400000"});
    assert_eq!(
        json!([preview["differences"], preview["confirm"]]),
        json!([[difference], "t"])
    );

    for (name, change) in [
        ("edit-topic-settings", &lower),
        ("delete-topic", &json!({"topic": "t"})),
    ] {
        let body = json!({"change": change, "confirm": "T"});
        let response = page.post(&format!("changes/{name}/apply"), &body);
        assert_eq!(response.error(), "400 confirmation_required");
    }

    page.change("edit-topic-settings/apply", &lower).json();
    until("the setting has its new value", || {
        let listed = page.get("topic/settings?topic=t").json();
        let settings = listed["settings"].as_array().unwrap();
        settings.iter().any(|setting| {
            setting["name"] == "retention.ms"
                && setting["value"] == "86400000"
                && setting["default"] == "604800000"
                && setting["source"] == "topic"
        })
    });

    page.change("add-partitions/apply", &json!({"topic": "t", "total": 3}))
        .json();
    assert_eq!(page.get("topic?topic=t").json()["topic"]["partitions"], 3);

    page.change("delete-topic/apply", &json!({"topic": "t"}))
        .json();
    assert_eq!(page.get("topic?topic=t").status, 404);
}

#[test]
fn the_reset_of_a_misspelled_setting_is_refused() {
    let node = Node::start_with(&[HERE]);
    create_topic(&mut node.client(), "t");

    let change = json!({"topic": "t", "settings": {"retension.ms": null}});
    let response = Browser::open(&node).change("edit-topic-settings/preview", &change);
    assert_eq!(response.error(), "400 invalid_request");
    assert!(
        response.body.contains("did you mean retention.ms?"),
        "{}",
        response.body
    );
}

#[test]
fn figures_come_from_other_brokers_and_are_unknown_without_them() {
    let at = free_address();
    let controller = controller_with(&at, "controller", &[HERE]);
    let own = join_with(&at, "2", &[HERE, ("auto.create.topics.enable", "false")]);
    let mut other = join_with(&at, "3", &[("auto.create.topics.enable", "false")]);
    let topic = create_with(&mut own.client(), "far", &[3], 1);
    wait_until_led(&[&own, &other], &topic, 3, &[3]);
    for value in ["a", "b", "c"] {
        write(&other, &topic, value);
    }

    let mut page = Browser::open(&own);
    let trim = json!({"topic": "far", "before": {"offset": "2"}});
    let applied = page.change("trim-topic/apply", &trim).json();
    assert_eq!(applied["consequences"], json!(["Deletes about 2 records."]));

    let shown = page.get("topic?topic=far").json();
    let partition = &shown["partitions"][0];
    assert_eq!(
        json!([
            partition["start_offset"],
            partition["end_offset"],
            shown["omissions"]
        ]),
        json!(["2", "3", []])
    );
    assert!(partition["size_bytes"].is_string());

    let mut of_controller = Browser::open(&controller);
    let nodes = of_controller.get("node").json();
    assert_eq!(
        json!([nodes["brokers"][1]["id"], nodes["quorum"]["leader_id"]]),
        json!([3, 1])
    );
    assert_eq!(of_controller.get("topics").error(), "503 unavailable");

    other.close();
    let listed = page.get("topics").json();
    let row = &listed["items"][0];
    assert_eq!(
        json!([
            row["records"],
            row["size_bytes"],
            listed["omissions"][0]["partitions"]
        ]),
        json!([null, null, 1])
    );
}

#[test]
fn an_omission_names_the_permission_that_the_node_lacks() {
    const SUPER: (&str, &str) = ("super.users", "User:ANONYMOUS;User:console");
    let at = free_address();
    let _controller = controller_with(&at, "controller", &[AUTHORIZER, SUPER]);
    let console = ("ottla.console.principal", "User:console");
    let own = join_with(
        &at,
        "2",
        &[
            HERE,
            AUTHORIZER,
            SUPER,
            console,
            ("auto.create.topics.enable", "false"),
        ],
    );
    // This broker denies everything to the other one.
    let _other = join_with(&at, "3", &[AUTHORIZER]);
    let topic = create_with(&mut own.client(), "far", &[3], 1);
    wait_until_led(&[&own], &topic, 3, &[3]);

    let shown = Browser::open(&own).get("topic?topic=far").json();
    for (index, permission) in [(0_usize, "Describe on cluster"), (1, "Describe on topic")] {
        let omission = &shown["omissions"][index];
        assert_eq!(
            json!([omission["broker"], omission["code"]]),
            json!([3, "node_forbidden"]),
            "{shown}"
        );
        assert!(
            omission["message"].as_str().unwrap().contains(permission),
            "{omission}"
        );
    }
}

#[test]
fn a_change_is_refused_if_its_preview_is_out_of_date() {
    let node = Node::start_with(&[HERE]);
    let topic = create_topic(&mut node.client(), "t");
    let mut page = Browser::open(&node);
    let previewed = |page: &mut Browser, name: &str, change: &Value| {
        let preview = page.change(&format!("{name}/preview"), change).json();
        json!({"change": change, "confirm": "t", "fingerprint": preview["fingerprint"]})
    };

    // New records do not make the preview of a trim out of date.
    let trim = previewed(
        &mut page,
        "trim-topic",
        &json!({"topic": "t", "before": "end"}),
    );
    produce(&mut node.client(), &topic, batch(&["a"]));
    let applied = page.post("changes/trim-topic/apply", &trim).json();
    assert!(applied.to_string().contains("until you confirm"));

    // A new partition makes the preview of a deletion out of date.
    let delete = json!({"topic": "t"});
    let stale = previewed(&mut page, "delete-topic", &delete);
    page.change("add-partitions/apply", &json!({"topic": "t", "total": 2}))
        .json();
    until("the topic has two partitions", || {
        page.get("topic?topic=t").json()["topic"]["partitions"] == 2
    });
    assert_eq!(
        page.post("changes/delete-topic/apply", &stale).error(),
        "409 conflict"
    );

    let current = previewed(&mut page, "delete-topic", &delete);
    page.post("changes/delete-topic/apply", &current).json();
}

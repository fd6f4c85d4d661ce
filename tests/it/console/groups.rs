//! Tests of the routes for groups, and of the columns that they add to the list of topics.

use serde_json::{Value, json};

use super::{Browser, HERE, produce};
use crate::cluster::{
    controller_with, create_with, free_address, join_with, until, wait_until_led,
};
use crate::groups::{commit_offset, find_coordinator, join_share_group};
use crate::node::Node;
use crate::records::{Topic, batch, create_topic};

/// An id that is HTML, an option, a path, a second log line and a shell command.
const HOSTILE: &str = "-<b>/..\n'$(x)";

/// Commits an offset of partition 0 at the one of the `brokers` that coordinates the group.
pub(super) fn commit(brokers: &[Node], group: &str, topic: &str, offset: i64) {
    find_coordinator(&mut brokers[0].client());
    until("a coordinator accepts the offset", || {
        let mut brokers = brokers.iter();
        brokers.any(|broker| commit_offset(&mut broker.client(), 9, group, topic, offset) == 0)
    });
}

/// Starts a node with five records in topic `t`. Their timestamps are 1_700_000_000_000 plus their
/// offset.
fn start() -> ([Node; 1], Topic) {
    let node = Node::start_with(&[
        HERE,
        ("offsets.topic.num.partitions", "1"),
        ("share.coordinator.state.topic.num.partitions", "1"),
        ("group.share.assignment.interval.ms", "0"),
    ]);
    let topic = create_topic(&mut node.client(), "t");
    produce(
        &mut node.client(),
        &topic,
        batch(&["a", "b", "c", "d", "e"]),
    );
    ([node], topic)
}

/// Returns these fields of each item of a list.
fn columns(page: &mut Browser, route: &str, fields: &[&str]) -> Value {
    let list = page.get(route).json();
    let items = list["items"].as_array().unwrap().iter();
    let row = |item: &Value| Value::from_iter(fields.iter().map(|field| item[field].clone()));
    items.map(row).collect()
}

#[test]
fn groups_are_listed_with_their_lag_and_counted_for_their_topics() {
    let (nodes, _) = start();
    let other = create_topic(&mut nodes[0].client(), "other");
    produce(&mut nodes[0].client(), &other, batch(&["a", "b", "c"]));
    create_topic(&mut nodes[0].client(), "unused");
    for (group, topic, offset) in [("a", "t", 1), ("b", "t", 2), ("b", "other", 0)] {
        commit(&nodes, group, topic, offset);
    }

    let page = &mut Browser::open(&nodes[0]);
    for (route, expected) in [
        (
            "groups?sort=lag&order=desc",
            json!([["b", "6"], ["a", "4"]]),
        ),
        (
            "groups?sort=lag&order=desc&topic=t",
            json!([["a", "4"], ["b", "3"]]),
        ),
        ("groups?topic=other", json!([["b", "3"]])),
        ("groups?filter=B&type=classic", json!([["b", "6"]])),
        ("groups?type=share", json!([])),
    ] {
        assert_eq!(columns(page, route, &["name", "lag"]), expected, "{route}");
    }

    let fields = ["name", "producers", "groups", "lag_max", "lag_max_group"];
    assert_eq!(
        columns(page, "topics?sort=lag_max&order=desc", &fields),
        json!([
            ["t", 1, 2, "4", "a"],
            ["other", 1, 1, "3", "b"],
            ["unused", 0, 0, null, null]
        ])
    );

    // The console waits only a second for the groups of a search, and for the first unread records.
    until("the group is found", || {
        columns(page, "search?q=b", &["kind", "name"])[0] == json!(["group", "b"])
    });

    let mut shown = Value::Null;
    until("the first unread record is read in time", || {
        shown = page.get("group?group=a").json();
        shown["group"]["expires_in_ms"].is_string()
            && columns(page, "groups", &["time_lag_ms"])[0][0].is_string()
    });
    let group = &shown["group"];
    let partition = &shown["partitions"][0];
    assert_eq!(
        json!([
            group["diagnosis"]["verdict"],
            group["expires_in_ms"],
            partition["first_unread"],
            shown["omissions"]
        ]),
        json!(["no_members", "0", "1", []])
    );
    assert_eq!(page.get("group?group=none").error(), "404 not_found");

    until("the coordinator has sampled the group", || {
        // Each sample covers only the groups with requests since the previous one.
        commit(&nodes, "a", "t", 1);
        columns(page, "groups?filter=a", &["recent_lags"])[0][0][0] == "4"
    });
}

#[test]
fn a_group_shows_whether_a_size_limit_can_delete_its_unread_records() {
    for (bytes, expected) in [("1000000", true), ("-1", false)] {
        let nodes = [Node::start_with(&[
            HERE,
            ("offsets.topic.num.partitions", "1"),
            ("log.retention.ms", "-1"),
            ("log.retention.bytes", bytes),
        ])];
        let topic = create_topic(&mut nodes[0].client(), "t");
        produce(&mut nodes[0].client(), &topic, batch(&["a"]));
        commit(&nodes, "g", "t", 0);

        let page = &mut Browser::open(&nodes[0]);
        let mut shown = Value::Null;
        until("the first unread record is read in time", || {
            shown = page.get("group?group=g").json();
            shown["partitions"][0]["expiry"] == "no_time_limit"
        });
        assert_eq!(shown["group"]["has_size_limit"], expected, "{bytes}");
    }
}

#[test]
fn offsets_are_reset_and_skipped_as_previewed() {
    let (nodes, _) = start();
    commit(&nodes, HOSTILE, "t", 4);
    let page = &mut Browser::open(&nodes[0]);
    let lag = |page: &mut Browser| columns(page, "groups", &["lag"])[0][0].clone();
    let reset = |to: Value| json!({"group": HOSTILE, "to": to});

    let by_time = reset(json!({"time_ms": "1700000000001"}));
    let preview = page.change("reset-offsets/preview", &by_time).json();
    assert_eq!(
        json!([
            preview["differences"],
            preview["consequences"],
            preview["command"],
            lag(page)
        ]),
        json!([
            [{"name": "offset in t-0", "old": "4", "new": "1"}],
            ["The group reads up to 3 records again."],
            "ottla group seek --to=@1700000000001 --topic=t -- '-<b>/..\n'\\''$(x)'",
            "1",
        ])
    );

    for (change, expected) in [
        (by_time, "4"),
        (reset(json!("end")), "0"),
        (reset(json!({"shift": i64::MIN.to_string()})), "5"),
        (reset(json!({"offset": "2"})), "3"),
    ] {
        page.change("reset-offsets/apply", &change).json();
        assert_eq!(lag(page), expected, "{change}");
    }

    for (change, expected) in [
        (reset(json!({"time_ms": "-1"})), "400 invalid_request"),
        (
            json!({"group": HOSTILE, "to": "end", "topic": "t:0"}),
            "404 not_found",
        ),
        (
            json!({"group": HOSTILE, "to": "end", "topic": "t", "partition": 1}),
            "400 invalid_request",
        ),
    ] {
        assert_eq!(
            page.change("reset-offsets/apply", &change).error(),
            expected,
            "{change}"
        );
    }

    let skip = json!({"group": HOSTILE, "topic": "t", "partition": 0, "offset": "2"});
    page.change("skip-record/apply", &skip).json();
    assert_eq!(
        page.change("skip-record/apply", &skip).error(),
        "409 conflict"
    );
    assert_eq!(lag(page), "2");

    let delete = json!({"group": HOSTILE});
    assert_eq!(
        page.change("delete-group/apply", &delete).error(),
        "400 confirmation_required"
    );
    let confirmed = json!({"change": delete, "confirm": HOSTILE});
    page.post("changes/delete-group/apply", &confirmed).json();
    assert_eq!(page.get("groups").json()["total"], 0);
}

#[test]
fn a_share_group_with_a_member_is_shown_but_not_changed() {
    let ([node], topic) = start();
    commit(std::slice::from_ref(&node), "loaded", "t", 0);
    join_share_group(&mut node.client(), &topic);

    let mut page = Browser::open(&node);
    let shown = page.get("group?group=g").json();
    assert_eq!(
        json!([
            shown["group"]["type"],
            shown["group"]["topics"],
            shown["dead_letters"]
        ]),
        json!(["share", ["t"], {"topic": "", "records": "0"}])
    );

    for (route, change) in [
        (
            "reset-offsets/preview",
            json!({"group": "g", "to": "start"}),
        ),
        ("delete-group/preview", json!({"group": "g"})),
    ] {
        assert_eq!(page.change(route, &change).error(), "409 conflict");
    }
}

#[test]
fn the_groups_of_a_failed_coordinator_are_reported_as_missing() {
    let settings = [
        HERE,
        ("offsets.topic.num.partitions", "2"),
        ("offsets.topic.replication.factor", "1"),
    ];
    let at = free_address();
    let _controller = controller_with(&at, "controller", &[]);
    let mut brokers = ["2", "3"].map(|id| join_with(&at, id, &settings));
    let topic = create_with(&mut brokers[0].client(), "t", &[2], 1);
    wait_until_led(&[&brokers[0], &brokers[1]], &topic, 2, &[2]);
    // These ids have different coordinators.
    for group in ["a", "b"] {
        commit(&brokers, group, "t", 0);
    }

    let page = &mut Browser::open(&brokers[0]);
    assert_eq!(
        columns(page, "groups", &["name", "lag"]),
        json!([["a", "0"], ["b", "0"]])
    );
    assert_eq!(columns(page, "topics", &["groups"]), json!([[2]]));

    brokers[1].close();
    let list = page.get("groups").json();
    assert_eq!(
        json!([list["total"], list["omissions"][0]["subject"]]),
        json!([1, "groups"]),
        "{list}"
    );
    assert_eq!(columns(page, "topics", &["groups"]), json!([[null]]));
}

//! Comparisons of the routes for groups. Their coordinators are spread over the console's broker
//! and the others.

use kafka_protocol::messages::{DeleteGroupsRequest, DescribeGroupsRequest, GroupId};
use serde_json::json;

use super::cluster::may_alter_broker_configs;
use super::{User, is_authorized, text};
use crate::cluster::{create_with, wait_until_led, write};
use crate::console::groups::commit;
use crate::groups::{commit_offset, fetch_offset};
use crate::records::fetch_request;

/// A topic that all groups read and that no user may describe.
const HIDDEN: &str = "hidden-input";

pub(super) fn compare(user: &mut User) {
    // The users share the cluster, so only the first one creates the hidden topic.
    if user.prefix == "t0-" {
        create_with(&mut user.admin(), HIDDEN, &[3], 1);
    }

    let group = format!("{}readers", user.prefix);
    let name = format!("{}input", user.prefix);
    let topic = create_with(&mut user.admin(), &name, &[3], 1);
    wait_until_led(&Vec::from_iter(&user.nodes[1..]), &topic, 3, &[3]);
    write(&user.nodes[2], &topic, "unread");
    for (topic, offset) in [(HIDDEN, 7), (&name, 0)] {
        commit(&user.nodes[1..], &group, topic, offset);
    }

    let request = DescribeGroupsRequest::default().with_groups(vec![GroupId(text(&group))]);
    let describe = is_authorized(user.kafka.call(5, &request).groups[0].error_code);
    let describe_topic = describe && user.may_describe_topic();
    let fetched = user.kafka.call(12, &fetch_request(&topic, 12, 0, 0));
    let read_topic = describe_topic && is_authorized(fetched.responses[0].partitions[0].error_code);

    let list = user.page.get("groups?filter=-readers").json();
    let listed = &list["items"][0];
    assert!(
        list["items"][1].is_null() && (listed.is_null() || listed["name"] == group),
        "{list}"
    );
    user.compare("groups", !listed.is_null(), describe);
    user.compare("groups?lag", listed["lag"] == "1", describe_topic);
    user.compare(
        "groups?time_lag_ms",
        listed["time_lag_ms"].is_string(),
        read_topic,
    );

    let found = user.page.get("search?q=-readers").json();
    assert!(found["items"][1].is_null(), "{found}");
    user.compare("search?group", found["items"][0]["name"] == group, describe);

    let topics = user.page.get("topics?filter=-input").json();
    user.compare(
        "topics?groups",
        topics["items"][0]["groups"] == 1,
        describe_topic,
    );

    let route = format!("group?group={group}");
    user.compare_get(&route, describe);

    let of_hidden = user.page.get(&format!("groups?topic={HIDDEN}")).json();
    assert_eq!(of_hidden["total"], 0);
    let problems = user.page.get("application-problems").json();
    let bodies = format!("{list} {problems} {}", user.page.get(&route).body);
    assert!(!bodies.contains(HIDDEN), "{bodies}");

    // The groups of all users have the same unread record.
    let mut subjects = (problems["problems"].as_array().unwrap().iter())
        .filter_map(|problem| problem["subject"].as_str());
    assert!(
        subjects.all(|subject| !subject.ends_with("-readers") || subject == group),
        "{problems}"
    );
    user.compare("application-problems", problems["total"] != 0, describe);

    let allow_delay = describe && may_alter_broker_configs(user);
    let change = json!({"group": group, "delay_ms": "60000"});
    user.compare_change("allow-delay", &change, allow_delay);

    compare_changes(user, &group, &name, describe, describe_topic, read_topic);
}

/// A Kafka client also needs Describe on the group to find its coordinator, and on the topic to
/// find its offsets.
fn compare_changes(
    user: &mut User,
    group: &str,
    topic: &str,
    describe: bool,
    describe_topic: bool,
    read_topic: bool,
) {
    let move_group =
        describe_topic && is_authorized(commit_offset(&mut user.kafka, 9, group, topic, 0));
    let skip = json!({"group": group, "topic": topic, "partition": 0, "offset": "0"});
    user.compare_change("skip-record", &skip, move_group);
    user.compare_change(
        "reset-offsets",
        &json!({"group": group, "topic": topic, "to": "start"}),
        move_group,
    );
    user.compare_change(
        "reset-offsets",
        &json!({"group": group, "topic": HIDDEN, "to": "start"}),
        false,
    );

    if move_group {
        user.compare_change("reset-offsets", &json!({"group": group, "to": "end"}), true);
        let mut offsets = user.nodes[1..]
            .iter()
            .map(|node| fetch_offset(&mut node.client(), 7, group, HIDDEN));
        assert!(
            offsets.any(|found| found == (7, 0)),
            "the hidden offset has changed"
        );
    }

    let absent = GroupId(text(&format!("{}absent", user.prefix)));
    let response = user.kafka.call(
        2,
        &DeleteGroupsRequest::default().with_groups_names(vec![absent]),
    );
    let delete = describe && is_authorized(response.results[0].error_code);
    // OffsetDelete needs Delete on the group and Read on the topic.
    for (topic, is_allowed) in [(HIDDEN, false), (topic, delete && read_topic)] {
        user.compare_change(
            "delete-offsets",
            &json!({"group": group, "topic": topic}),
            is_allowed,
        );
    }
    user.compare_change("delete-group", &json!({"group": group}), delete);
}

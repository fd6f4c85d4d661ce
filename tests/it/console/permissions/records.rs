//! Comparisons of the routes for records.

use kafka_protocol::messages::TopicName;
use serde_json::json;

use super::{User, is_authorized, is_served, text};
use crate::console::produce;
use crate::console::records::Stream;
use crate::records::{Topic, batch, batch_of, fetch_request, produce_request};

pub(super) fn compare(user: &mut User) {
    let name = user.topic.clone();
    let topic = Topic {
        name: TopicName(text(&name)),
        id: Default::default(),
    };
    let letter = batch_of(&["a"], |record| {
        record.key = Some(17_i32.to_be_bytes().to_vec().into());
        let origin = Some(name.clone().into());
        record.headers.insert(text("dead-letter-topic"), origin);
    });
    produce(&mut user.nodes[2].client(), &topic, letter);

    // Broker 2 is not the leader, but it checks the ACLs first. A Kafka client also needs Describe,
    // to find the leader.
    let describe = user.may_describe_topic();
    let fetched = user.kafka.call(12, &fetch_request(&topic, 12, 0, 0));
    let read = describe && is_authorized(fetched.responses[0].partitions[0].error_code);
    let produced = user
        .kafka
        .call(12, &produce_request(&topic, 12, -1, batch(&["b"])));
    let write = describe && is_authorized(produced.responses[0].partition_responses[0].error_code);

    user.compare_get(&format!("record?topic={name}&partition=0&offset=0"), read);

    let query = json!({"topic": name});
    let export = json!({"search": query, "format": "json"});
    let download = json!({"topic": name, "partition": 0, "offset": "0"});
    for (route, body) in [
        ("records/download", &download),
        ("records/search", &query),
        ("records/export", &export),
    ] {
        let by_console = is_served(&user.page.post(route, body));
        user.compare(route, by_console, read);
    }

    let tail = Stream::open(&user.page, "records/tail", &query);
    user.compare("records/tail", tail.status != 403, read);

    let record = json!({"topic": name, "value": {"text": "c"}});
    user.compare_change("produce-record", &record, write);
    let copy = json!({"topic": name, "to": name, "records": [{"partition": 0, "offset": "0"}]});
    user.compare_change("send-again", &copy, read && write);
    user.compare_change("return-dead-letters", &copy, read && write);

    // The permissions on the user's own topic are not enough for either side of a copy.
    for side in ["topic", "to"] {
        let mut copy = copy.clone();
        copy[side] = json!("foreign");
        user.compare_change("send-again", &copy, false);
        user.compare_change("return-dead-letters", &copy, false);
    }
}

//! Comparisons of the routes for topics, the node and the quick search.

use kafka_protocol::messages::create_partitions_request::CreatePartitionsTopic;
use kafka_protocol::messages::create_topics_request::CreatableTopic;
use kafka_protocol::messages::delete_records_request::{
    DeleteRecordsPartition, DeleteRecordsTopic,
};
use kafka_protocol::messages::describe_configs_request::DescribeConfigsResource;
use kafka_protocol::messages::incremental_alter_configs_request::AlterConfigsResource;
use kafka_protocol::messages::{
    CreatePartitionsRequest, CreateTopicsRequest, DeleteRecordsRequest, DeleteTopicsRequest,
    DescribeConfigsRequest, IncrementalAlterConfigsRequest, TopicName,
};
use serde_json::{Value, json};

use super::{TOPIC, User, is_authorized, text};
use crate::cluster::create_with;

pub(super) fn compare(user: &mut User) {
    compare_reads(user);
    compare_changes(user);

    // DeleteTopics cannot only validate, so the Kafka API deletes another topic with the prefix.
    let doomed = create_with(
        &mut user.admin(),
        &format!("{}doomed", user.prefix),
        &[3],
        1,
    );
    let request = DeleteTopicsRequest::default()
        .with_topic_names(vec![doomed.name])
        .with_timeout_ms(5000);
    let delete = is_authorized(user.kafka.call(5, &request).responses[0].error_code);
    user.compare_change("delete-topic", &json!({"topic": user.topic}), delete);
}

/// Returns the item of the user's topic, or null. Panics if the list names a resource of another
/// user.
fn own_item(user: &mut User, route: &str) -> Value {
    let list = user.page.get(route).json();
    let items = list["items"].as_array().unwrap();
    let is_own = |item: &Value| item["name"].as_str().unwrap().starts_with(&user.prefix);
    assert!(items.iter().all(is_own), "{list}");

    let own = items.iter().find(|item| item["name"] == user.topic);
    own.cloned().unwrap_or_default()
}

fn compare_reads(user: &mut User) {
    let topic = user.topic.clone();
    let describe = user.may_describe_topic();
    let cluster = user.may_describe_cluster();
    let resource = DescribeConfigsResource::default()
        .with_resource_type(TOPIC)
        .with_resource_name(text(&topic));
    let request = DescribeConfigsRequest::default().with_resources(vec![resource]);
    let configs = is_authorized(user.kafka.call(4, &request).results[0].error_code);

    let listed = own_item(user, "topics?filter=-old");
    user.compare("topics", !listed.is_null(), describe);
    for (field, by_kafka) in [
        ("records", describe),
        ("retention_ms", describe && configs),
        ("size_bytes", describe && cluster),
    ] {
        user.compare(
            &format!("topics?{field}"),
            !listed[field].is_null(),
            by_kafka,
        );
    }

    let found = own_item(user, "search?q=-old");
    user.compare("search", !found.is_null(), describe);

    let node = user.page.get("node").json();
    assert_eq!(node["listeners"][0].is_null(), node["quorum"].is_null());
    user.compare("node", !node["quorum"].is_null(), cluster);

    user.compare_get(&format!("topic?topic={topic}"), describe);
    user.compare_get(&format!("topic/settings?topic={topic}"), configs);
    user.compare_stream(&format!("topic/watch?topic={topic}"), describe);
}

/// The requests to the Kafka API have no effect.
fn compare_changes(user: &mut User) {
    let old = user.topic.clone();
    let new = format!("{}new", user.prefix);

    let topic = CreatableTopic::default()
        .with_name(TopicName(text(&new)))
        .with_num_partitions(1)
        .with_replication_factor(1);
    let request = CreateTopicsRequest::default()
        .with_topics(vec![topic])
        .with_validate_only(true);
    let create = is_authorized(user.kafka.call(7, &request).topics[0].error_code);
    user.compare_change("create-topic", &json!({"topic": new}), create);

    let resource = AlterConfigsResource::default()
        .with_resource_type(TOPIC)
        .with_resource_name(text(&old));
    let request = IncrementalAlterConfigsRequest::default()
        .with_resources(vec![resource])
        .with_validate_only(true);
    let edit = is_authorized(user.kafka.call(1, &request).responses[0].error_code);
    let change = json!({"topic": old, "settings": {"segment.ms": "86400000"}});
    user.compare_change("edit-topic-settings", &change, edit);

    let topic = DeleteRecordsTopic::default()
        .with_name(TopicName(text(&old)))
        .with_partitions(vec![DeleteRecordsPartition::default()]);
    let request = DeleteRecordsRequest::default().with_topics(vec![topic]);
    let trim = is_authorized(user.kafka.call(2, &request).topics[0].partitions[0].error_code);
    // A Kafka client also needs Describe, to find the leaders.
    let trim = trim && user.may_describe_topic();
    user.compare_change("trim-topic", &json!({"topic": old, "before": "end"}), trim);

    let topic = CreatePartitionsTopic::default()
        .with_name(TopicName(text(&old)))
        .with_count(2)
        .with_assignments(None);
    let request = CreatePartitionsRequest::default()
        .with_topics(vec![topic])
        .with_validate_only(true)
        .with_timeout_ms(5000);
    let add = is_authorized(user.kafka.call(3, &request).results[0].error_code);
    user.compare_change("add-partitions", &json!({"topic": old, "total": 2}), add);
}

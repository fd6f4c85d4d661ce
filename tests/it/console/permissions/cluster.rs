//! Comparisons of the routes for brokers, the quorum and transactions.

use kafka_protocol::messages::describe_configs_request::DescribeConfigsResource;
use kafka_protocol::messages::describe_producers_request::TopicRequest;
use kafka_protocol::messages::incremental_alter_configs_request::AlterConfigsResource;
use kafka_protocol::messages::{
    AlterPartitionReassignmentsRequest, BrokerId, DescribeConfigsRequest, DescribeProducersRequest,
    DescribeTransactionsRequest, IncrementalAlterConfigsRequest, InitProducerIdRequest, TopicName,
    TransactionalId, UnregisterBrokerRequest,
};
use serde_json::{Value, json};

use super::{User, is_authorized, text};
use crate::console::cluster::{begin_transaction, create_transaction_log};

const BROKER: i8 = 4;

pub(super) fn compare(user: &mut User) {
    reads(user);
    settings(user);
    partitions(user);
    transactions(user);
}

/// Compares a change that is invalid, so that a permitted attempt fails with another error than
/// 403.
#[track_caller]
pub(super) fn compare_invalid(user: &mut User, name: &str, change: &Value, by_kafka: bool) {
    for step in ["preview", "apply"] {
        let route = format!("changes/{name}/{step}");
        let response = user.page.post(&route, &json!({"change": change}));
        assert!(
            [400, 403, 404].contains(&response.status),
            "{}",
            response.body
        );
        user.compare(&route, response.status != 403, by_kafka);
    }
}

fn may_alter_cluster(user: &mut User) -> bool {
    let request = AlterPartitionReassignmentsRequest::default();
    is_authorized(user.kafka.call(0, &request).error_code)
}

pub(super) fn may_alter_broker_configs(user: &mut User) -> bool {
    let resource = AlterConfigsResource::default().with_resource_type(BROKER);
    let request = IncrementalAlterConfigsRequest::default()
        .with_resources(vec![resource])
        .with_validate_only(true);
    is_authorized(user.kafka.call(1, &request).responses[0].error_code)
}

fn reads(user: &mut User) {
    let cluster = user.may_describe_cluster();
    let topic = user.may_describe_topic();

    for route in [
        "cluster",
        "cluster/quorum",
        "cluster/reassignments",
        "cluster/reports?broker=5",
    ] {
        user.compare_get(route, cluster);
    }
    // ApiVersions returns the features to every client.
    user.compare_get("cluster/features", true);

    if cluster {
        let reports = user.page.get("cluster/reports?broker=3").json();
        let largest = reports["reports"][0]["largest_topics"].as_array().unwrap();
        assert!(
            largest
                .iter()
                .all(|usage| usage["topic"].as_str().unwrap().starts_with(&user.prefix)),
            "{reports}"
        );
        user.compare("cluster/reports", !largest.is_empty(), topic);
    }

    let health = user.page.get("cluster/health").json();
    let unchecked = health["unchecked"].to_string();
    assert!(unchecked.contains("other topics"), "{health}");
    user.compare("cluster/health", health["topics"] != 0, topic);
    user.compare(
        "cluster/health",
        !unchecked.contains("controllers"),
        cluster,
    );
}

fn settings(user: &mut User) {
    let resource = DescribeConfigsResource::default()
        .with_resource_type(BROKER)
        .with_resource_name(text("2"));
    let request = DescribeConfigsRequest::default().with_resources(vec![resource]);
    let describe = is_authorized(user.kafka.call(4, &request).results[0].error_code);
    user.compare_get("cluster/settings?broker=3", describe);
    user.compare_get("cluster/loggers?broker=3", describe);

    let alter = may_alter_broker_configs(user);
    let change = json!({"broker": 3, "settings": {"log.cleaner.backoff.ms": "20000"}});
    user.compare_change("edit-broker-settings", &change, alter);
    let change = json!({"broker": 3, "logger": "root", "level": "LOUD"});
    compare_invalid(user, "set-log-level", &change, alter);
}

fn partitions(user: &mut User) {
    let request = UnregisterBrokerRequest::default().with_broker_id(BrokerId(99));
    let unregister = is_authorized(user.kafka.call(0, &request).error_code);
    compare_invalid(user, "unregister-broker", &json!({"broker": 3}), unregister);

    // A Kafka client also needs Describe, to find the partitions.
    let alter = may_alter_cluster(user) && user.may_describe_topic();
    let change = json!({"topic": user.topic});
    user.compare_change("elect-leaders", &change, alter);
    user.compare_change("cancel-reassignment", &change, alter);
}

fn transactions(user: &mut User) {
    // The users share the cluster, so only the first one creates the transaction log.
    if user.prefix == "t0-" {
        create_transaction_log(&mut user.admin(), 3);
    }
    let id = format!("{}txn", user.prefix);
    begin_transaction(&user.nodes[2], &id, &user.topic);

    let request = DescribeTransactionsRequest::default()
        .with_transactional_ids(vec![TransactionalId(text(&id))]);
    let describe = is_authorized(user.kafka.call(0, &request).transaction_states[0].error_code);
    let request =
        InitProducerIdRequest::default().with_transactional_id(Some(TransactionalId(text(&id))));
    // Broker 2 is not the coordinator, so this has no effect.
    let write = is_authorized(user.kafka.call(4, &request).error_code);
    let topic = user.may_describe_topic();

    let listed = user.page.get("cluster/transactions").json();
    let own = &listed["transactions"][0];
    assert!(
        listed["transactions"][1].is_null() && listed["omissions"] == json!([]),
        "{listed}"
    );
    user.compare(
        "cluster/transactions",
        own["transactional_id"] == id,
        describe,
    );
    user.compare(
        "cluster/transactions",
        !own["partitions"][0].is_null(),
        describe && topic,
    );

    let change = json!({"transactional_id": id});
    let preview = user.page.change("abort-transaction/preview", &change).body;
    assert!(topic || !preview.contains("1 partition"), "{preview}");
    user.compare_change("abort-transaction", &change, write && describe);

    let named = TopicRequest::default()
        .with_name(TopicName(text(&user.topic)))
        .with_partition_indexes(vec![0]);
    let response = user.kafka.call(
        0,
        &DescribeProducersRequest::default().with_topics(vec![named]),
    );
    let read = is_authorized(response.topics[0].partitions[0].error_code) && topic;

    // `hanging_transactions_need_read_on_their_topic` tests the filter.
    user.compare_get("cluster/transactions/hanging", true);
    let change = json!({"topic": user.topic, "partition": 0, "start_offset": "1000000"});
    let alter = may_alter_cluster(user);
    compare_invalid(user, "abort-hanging-transaction", &change, read && alter);
}

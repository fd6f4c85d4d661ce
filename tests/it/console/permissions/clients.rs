//! Comparisons of the routes for clients, history and lineage.

use kafka_protocol::messages::describe_configs_request::DescribeConfigsResource;
use kafka_protocol::messages::incremental_alter_configs_request::AlterConfigsResource;
use kafka_protocol::messages::{DescribeConfigsRequest, IncrementalAlterConfigsRequest};
use serde_json::json;

use super::{User, is_authorized, text};
use crate::cluster::until;

const CLIENT_METRICS: i8 = 16;

pub(super) fn compare(user: &mut User) {
    let on_cluster = user.may_describe_cluster();
    let on_topic = user.may_describe_topic();
    let topic = user.topic.clone();

    user.compare_get("clients", on_cluster);
    user.compare_get("refusals", on_cluster);
    user.compare_get("client?principal=User:ANONYMOUS&client_id=it", on_cluster);
    user.compare_get(&format!("topic/producers?topic={topic}"), on_topic);

    user.compare_get("history?metrics=node_requests", on_cluster);
    let history = format!("history?metrics=topic_bytes_in&subject={topic}");
    user.compare_get(&history, on_cluster && on_topic);

    user.compare_get(&format!("lineage?topic={topic}"), on_cluster && on_topic);
    user.compare_get("lineage/topics?without=readers", on_cluster);
    user.compare_get("lineage/acls", on_cluster);

    let may_subscribe = may_subscribe(user);
    let change = json!({"client_id": user.prefix});
    user.compare_change("collect-telemetry", &change, may_subscribe);

    until("the subscription has reached the console's broker", || {
        user.page.change("stop-telemetry/preview", &change).status != 404
    });
    user.compare_change("stop-telemetry", &change, may_subscribe);
}

/// Returns whether the Kafka API lets the user describe and alter a client metrics subscription.
fn may_subscribe(user: &mut User) -> bool {
    let resource = DescribeConfigsResource::default()
        .with_resource_type(CLIENT_METRICS)
        .with_resource_name(text("any"));
    let describe = DescribeConfigsRequest::default().with_resources(vec![resource]);

    let resource = AlterConfigsResource::default()
        .with_resource_type(CLIENT_METRICS)
        .with_resource_name(text("any"));
    let alter = IncrementalAlterConfigsRequest::default()
        .with_resources(vec![resource])
        .with_validate_only(true);

    is_authorized(user.kafka.call(4, &describe).results[0].error_code)
        && is_authorized(user.kafka.call(1, &alter).responses[0].error_code)
}

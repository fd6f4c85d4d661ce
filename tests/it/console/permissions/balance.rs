//! Comparisons of the routes of the balancer. Most of them need permissions on all topics, which
//! the users receive step by step.

use kafka_protocol::messages::describe_configs_request::DescribeConfigsResource;
use kafka_protocol::messages::incremental_alter_configs_request::{
    AlterConfigsResource, AlterableConfig,
};
use kafka_protocol::messages::{
    DeleteAclsRequest, DescribeAclsRequest, DescribeConfigsRequest, IncrementalAlterConfigsRequest,
    MetadataRequest,
};
use serde_json::json;
use test_client::Client;

use super::cluster::compare_invalid;
use super::{ALTER_CONFIGS, DESCRIBE_CONFIGS, User, is_authorized, text};
use crate::acls::{self, ALLOW, CLUSTER, DESCRIBE, LITERAL, TOPIC};
use crate::cluster::until;

const BROKER: i8 = 4;
const ANY: i8 = 1;
/// Distinguishes the additional ACLs from the user's own, which apply to all hosts.
const HOST: &str = "127.0.0.1";

/// Resource type, resource name and operation of the additional ACLs, in the order of their
/// creation.
const GRANTS: [(i8, &str, i8); 5] = [
    (TOPIC, "*", DESCRIBE),
    (TOPIC, "*", DESCRIBE_CONFIGS),
    (CLUSTER, "kafka-cluster", DESCRIBE),
    (CLUSTER, "kafka-cluster", DESCRIBE_CONFIGS),
    (TOPIC, "*", ALTER_CONFIGS),
];

pub(super) fn compare(user: &mut User) {
    controls(user);
    whole_cluster(user);

    if user.acls.iter().all(|(resource, ..)| *resource != CLUSTER) {
        return;
    }

    let mut admin = user.admin();
    let principal = user.page.session()["user"]["principal"].clone();
    for (earlier, (resource, name, operation)) in GRANTS.into_iter().enumerate() {
        let acl = acls::acl(resource, name, LITERAL, operation, ALLOW)
            .with_principal(text(principal.as_str().unwrap()))
            .with_host(text(HOST));
        assert_eq!(acls::create(&mut admin, vec![acl]), [0]);
        wait_for_grants(&mut admin, earlier + 1);
        whole_cluster(user);
    }

    let granted = acls::filter(None).with_host_filter(Some(text(HOST)));
    admin.call(3, &DeleteAclsRequest::default().with_filters(vec![granted]));
    wait_for_grants(&mut admin, 0);
}

fn wait_for_grants(admin: &mut Client, count: usize) {
    let request = DescribeAclsRequest::default()
        .with_resource_type_filter(ANY)
        .with_resource_name_filter(None)
        .with_pattern_type_filter(ANY)
        .with_principal_filter(None)
        .with_host_filter(Some(text(HOST)))
        .with_operation(ANY)
        .with_permission_type(ANY);

    until("the broker has the ACLs", || {
        let resources = admin.call(3, &request).resources;
        resources.iter().map(|one| one.acls.len()).sum::<usize>() == count
    });
}

fn topic_names(client: &mut Client) -> Vec<String> {
    let topics = client
        .call(12, &MetadataRequest::default().with_topics(None))
        .topics;
    topics
        .into_iter()
        .map(|topic| topic.name.unwrap().to_string())
        .collect()
}

fn may_describe_configs(user: &mut User, kind: i8, name: &str) -> bool {
    let resource = DescribeConfigsResource::default()
        .with_resource_type(kind)
        .with_resource_name(text(name));
    let request = DescribeConfigsRequest::default().with_resources(vec![resource]);
    is_authorized(user.kafka.call(4, &request).results[0].error_code)
}

fn may_set(user: &mut User, kind: i8, name: &str, key: &str, value: &str) -> bool {
    let config = AlterableConfig::default()
        .with_name(text(key))
        .with_value(Some(text(value)));
    let resource = AlterConfigsResource::default()
        .with_resource_type(kind)
        .with_resource_name(text(name))
        .with_configs(vec![config]);
    let request = IncrementalAlterConfigsRequest::default()
        .with_resources(vec![resource])
        .with_validate_only(true);
    is_authorized(user.kafka.call(1, &request).responses[0].error_code)
}

fn may_write_directives(user: &mut User) -> bool {
    may_set(user, BROKER, "", "ottla.balancer.paused", "true")
}

fn controls(user: &mut User) {
    let write = may_write_directives(user);
    let read = may_describe_configs(user, BROKER, "");
    user.compare_change("pause-balancer", &json!({"is_paused": false}), write);
    user.compare_change("end-maintenance", &json!({"broker": 3}), write);

    // The preview shows the previous value.
    let automate = write && read && user.may_describe_cluster();
    user.compare_change("automate-balancer", &json!({"kinds": []}), automate);

    if user.may_describe_cluster() {
        let markers = user.page.get("cluster").json()["brokers"][0]["directives"].clone();
        user.compare("cluster", !markers.is_null(), read);
    }
}

fn whole_cluster(user: &mut User) {
    let topics = topic_names(&mut user.admin());
    let visible = topic_names(&mut user.kafka);
    let observe = user.may_describe_cluster()
        && may_describe_configs(user, BROKER, "")
        && topics
            .iter()
            .all(|name| visible.contains(name) && may_describe_configs(user, TOPIC, name));

    user.compare_get("balance", observe);
    if !observe {
        let refusal = user.page.get("balance").body;
        assert!(
            topics.iter().all(|name| !refusal.contains(name)),
            "{refusal}"
        );
    }

    let request = observe && may_write_directives(user);
    compare_invalid(user, "balance", &json!({"scope": {"fill": [99]}}), request);
    for name in ["decommission", "cancel-decommission"] {
        compare_invalid(user, name, &json!({"broker": 99}), request);
    }
    let change = json!({"broker": 99, "duration_ms": "1000"});
    compare_invalid(user, "begin-maintenance", &change, request);

    let change = json!({"topic": user.topic, "replication_factor": 3});
    user.compare_change("set-replication-factor", &change, request);

    let key = "leader.replication.throttled.replicas";
    let stop = request
        && topics
            .iter()
            .all(|name| may_set(user, TOPIC, name, key, "0:3"));
    user.compare_change("stop-balancer", &json!({}), stop);
}

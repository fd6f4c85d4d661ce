//! Compares each route with the Kafka API, for many sets of ACLs. The console's broker has no replica of the topics, so their
//! figures come through the node's own connections.

use std::collections::{BTreeMap, BTreeSet};

use kafka_protocol::messages::create_partitions_request::CreatePartitionsTopic;
use kafka_protocol::messages::create_topics_request::CreatableTopic;
use kafka_protocol::messages::delete_records_request::{DeleteRecordsPartition, DeleteRecordsTopic};
use kafka_protocol::messages::describe_configs_request::DescribeConfigsResource;
use kafka_protocol::messages::incremental_alter_configs_request::AlterConfigsResource;
use kafka_protocol::messages::metadata_request::MetadataRequestTopic;
use kafka_protocol::messages::{
    CreatePartitionsRequest, CreateTopicsRequest, DeleteRecordsRequest, DeleteTopicsRequest,
    DescribeConfigsRequest, DescribeLogDirsRequest, IncrementalAlterConfigsRequest, MetadataRequest,
    TopicName,
};
use kafka_protocol::protocol::StrBytes;
use ottla_base::ErrorCode;
use serde_json::json;

use super::{Browser, HERE, HttpResponse};
use crate::acls::{
    self, ALLOW, AUTHORIZER, CLUSTER, CREATE, DENY, DESCRIBE, LITERAL, PREFIXED, READ, TOPIC, WRITE,
};
use crate::client::Client;
use crate::cluster::{controller_with, create_with, free_address, join_with, wait_until_led};
use crate::node::Node;
use crate::sasl;

const ALL: i8 = 2;
const DELETE: i8 = 6;
const ALTER: i8 = 7;
const DESCRIBE_CONFIGS: i8 = 10;
const ALTER_CONFIGS: i8 = 11;

/// The ACLs of each user: resource type, operation and permission type.
const ACL_SETS: [&[(i8, i8, i8)]; 20] = [
    &[],
    &[(TOPIC, ALL, ALLOW)],
    &[(TOPIC, READ, ALLOW)],
    &[(TOPIC, WRITE, ALLOW)],
    &[(TOPIC, CREATE, ALLOW)],
    &[(TOPIC, DELETE, ALLOW)],
    &[(TOPIC, ALTER, ALLOW)],
    &[(TOPIC, DESCRIBE, ALLOW)],
    &[(TOPIC, DESCRIBE_CONFIGS, ALLOW)],
    &[(TOPIC, ALTER_CONFIGS, ALLOW)],
    &[(CLUSTER, ALL, ALLOW)],
    &[(CLUSTER, CREATE, ALLOW)],
    &[(CLUSTER, DESCRIBE, ALLOW)],
    &[(CLUSTER, DESCRIBE, ALLOW), (TOPIC, DESCRIBE, ALLOW)],
    &[(CLUSTER, ALL, ALLOW), (TOPIC, ALL, ALLOW)],
    &[(CLUSTER, ALL, ALLOW), (TOPIC, ALL, DENY)],
    &[(TOPIC, ALL, ALLOW), (TOPIC, DESCRIBE, DENY)],
    &[(TOPIC, ALL, ALLOW), (TOPIC, DELETE, DENY)],
    &[(TOPIC, ALL, ALLOW), (TOPIC, DESCRIBE_CONFIGS, DENY)],
    &[
        (TOPIC, ALL, ALLOW),
        (TOPIC, ALTER, DENY),
        (TOPIC, ALTER_CONFIGS, DENY),
    ],
];

/// The routes that need no login.
const PUBLIC: [&str; 5] = ["/login", "/login/callback", "/login/oidc", "/logout", "/session"];

/// Whether each route is allowed, by path. A name without a slash is a field of the topic list.
type Allowed = BTreeMap<String, bool>;

fn text(text: &str) -> StrBytes {
    StrBytes::from_string(text.to_owned())
}

/// Starts a controller and the brokers 2 to 5. The user `uN` has the Nth set of ACLs on the topics with the prefix `tN-`.
fn start_cluster() -> Vec<Node> {
    let common = [
        AUTHORIZER,
        ("super.users", "User:ANONYMOUS"),
        ("auto.create.topics.enable", "false"),
    ];
    let users: Vec<String> = (0..ACL_SETS.len()).map(|n| format!("user_u{n}=\"p\"")).collect();
    let users = format!(
        "org.apache.kafka.common.security.plain.PlainLoginModule required {};",
        users.join(" ")
    );
    let with_logins = [
        HERE,
        ("listeners", "PLAINTEXT://127.0.0.1:0,SAFE://127.0.0.1:0"),
        (
            "listener.security.protocol.map",
            "PLAINTEXT:PLAINTEXT,SAFE:SASL_PLAINTEXT,CONTROLLER:PLAINTEXT",
        ),
        ("sasl.enabled.mechanisms", "PLAIN"),
        ("listener.name.safe.plain.sasl.jaas.config", users.as_str()),
    ];
    let at = free_address();
    let mut nodes = vec![controller_with(&at, "controller", &common)];
    nodes.push(join_with(&at, "2", &[&common[..], &with_logins[..]].concat()));
    nodes.extend(["3", "4", "5"].map(|id| join_with(&at, id, &common)));
    let mut admin = nodes[1].client();
    for (n, set) in ACL_SETS.into_iter().enumerate() {
        for &(resource, operation, permission) in set {
            let acl = match resource {
                TOPIC => acls::acl(TOPIC, &format!("t{n}-"), PREFIXED, operation, permission),
                _ => acls::acl(CLUSTER, "kafka-cluster", LITERAL, operation, permission),
            };
            let acl = acl.with_principal(text(&format!("User:u{n}")));
            assert_eq!(acls::create(&mut admin, vec![acl]), [0]);
        }
        let topic = create_with(&mut admin, &format!("t{n}-old"), &[3, 4, 5], 1);
        wait_until_led(&[&nodes[1], &nodes[2]], &topic, 3, &[3, 4, 5]);
    }
    nodes
}

fn is_authorized(code: i16) -> bool {
    code != ErrorCode::TopicAuthorizationFailed.code() && code != ErrorCode::ClusterAuthorizationFailed.code()
}

/// Returns which routes the Kafka API allows for reading.
fn reads_by_kafka(client: &mut Client, topic: &str) -> Allowed {
    let named = MetadataRequestTopic::default().with_name(Some(TopicName(text(topic))));
    let response = client.call(12, &MetadataRequest::default().with_topics(Some(vec![named])));
    let describe = is_authorized(response.topics[0].error_code);
    let resource = DescribeConfigsResource::default()
        .with_resource_type(TOPIC)
        .with_resource_name(text(topic));
    let response = client.call(
        4,
        &DescribeConfigsRequest::default().with_resources(vec![resource]),
    );
    let configs = is_authorized(response.results[0].error_code);
    let cluster = is_authorized(client.call(4, &DescribeLogDirsRequest::default()).error_code);
    let allowed = [
        ("/node", cluster),
        ("/search", describe),
        ("/topic", describe),
        ("/topic/settings", configs),
        ("/topic/watch", describe),
        ("/topics", describe),
        ("records", describe),
        ("retention_ms", describe && configs),
        ("size_bytes", describe && cluster),
    ];
    allowed
        .map(|(path, is_allowed)| (path.to_owned(), is_allowed))
        .into()
}

/// Returns which changes the Kafka API allows, with requests that have no effect.
fn changes_by_kafka(client: &mut Client, prefix: &str, may_describe: bool) -> Allowed {
    let name = |suffix: &str| TopicName(text(&format!("{prefix}{suffix}")));
    let topic = CreatableTopic::default()
        .with_name(name("new"))
        .with_num_partitions(1)
        .with_replication_factor(1);
    let request = CreateTopicsRequest::default()
        .with_topics(vec![topic])
        .with_validate_only(true);
    let create = is_authorized(client.call(7, &request).topics[0].error_code);
    let topic = CreatePartitionsTopic::default()
        .with_name(name("old"))
        .with_count(2)
        .with_assignments(None);
    let request = CreatePartitionsRequest::default()
        .with_topics(vec![topic])
        .with_validate_only(true);
    let add = is_authorized(client.call(3, &request.with_timeout_ms(5000)).results[0].error_code);
    let topic = DeleteRecordsTopic::default().with_name(name("old"));
    let topic = topic.with_partitions(vec![DeleteRecordsPartition::default()]);
    let response = client.call(2, &DeleteRecordsRequest::default().with_topics(vec![topic]));
    let trim = is_authorized(response.topics[0].partitions[0].error_code);
    let resource = AlterConfigsResource::default()
        .with_resource_type(TOPIC)
        .with_resource_name(name("old").0);
    let request = IncrementalAlterConfigsRequest::default().with_resources(vec![resource]);
    let edit = is_authorized(client.call(1, &request.with_validate_only(true)).responses[0].error_code);
    let changes = [
        both_steps("create-topic", create),
        both_steps("add-partitions", add),
        // A Kafka client also needs Describe, to find the leaders.
        both_steps("trim-topic", trim && may_describe),
        both_steps("edit-topic-settings", edit),
    ];
    changes.into_iter().flatten().collect()
}

/// DeleteTopics cannot only validate, so this creates another topic with the prefix.
fn may_delete_by_kafka(client: &mut Client, admin: &mut Client, prefix: &str) -> bool {
    let topic = create_with(admin, &format!("{prefix}doomed"), &[3], 1);
    let request = DeleteTopicsRequest::default()
        .with_topic_names(vec![topic.name])
        .with_timeout_ms(5000);
    is_authorized(client.call(5, &request).responses[0].error_code)
}

fn both_steps(change: &str, is_allowed: bool) -> [(String, bool); 2] {
    ["preview", "apply"].map(|step| (format!("/changes/{change}/{step}"), is_allowed))
}

fn is_served(response: &HttpResponse) -> bool {
    assert!(
        response.status == 200 || response.error() == "403 forbidden",
        "{}",
        response.body
    );
    response.status == 200
}

fn by_console(page: &mut Browser, prefix: &str) -> Allowed {
    let topic = format!("{prefix}old");
    let (listed, found) = (page.get("topics").json(), page.get("search?q=-old").json());
    for items in [&listed["items"], &found["items"]] {
        assert!(
            items[1].is_null() && (items[0].is_null() || items[0]["name"] == topic),
            "{items}"
        );
    }
    let mut allowed = Allowed::new();
    allowed.insert("/topics".to_owned(), listed["total"] == 1);
    allowed.insert("/search".to_owned(), !found["items"][0].is_null());
    allowed.insert("/node".to_owned(), !page.get("node").json()["quorum"].is_null());
    for field in ["records", "retention_ms", "size_bytes"] {
        allowed.insert(field.to_owned(), !listed["items"][0][field].is_null());
    }
    for route in ["topic", "topic/settings"] {
        allowed.insert(
            format!("/{route}"),
            is_served(&page.get(&format!("{route}?topic={topic}"))),
        );
    }
    // HEAD runs the same checks as GET, and does not wait for the end of the stream.
    let watched = page.exchange("HEAD", &format!("topic/watch?topic={topic}"), "");
    allowed.insert("/topic/watch".to_owned(), watched.status != 403);
    for (name, change) in [
        ("create-topic", json!({"topic": format!("{prefix}new")})),
        (
            "edit-topic-settings",
            json!({"topic": topic, "settings": {"segment.ms": "86400000"}}),
        ),
        ("trim-topic", json!({"topic": topic, "before": "end"})),
        ("add-partitions", json!({"topic": topic, "total": 2})),
        ("delete-topic", json!({"topic": topic})),
    ] {
        for step in ["preview", "apply"] {
            let route = format!("{name}/{step}");
            allowed.insert(
                format!("/changes/{route}"),
                is_served(&page.change(&route, &change)),
            );
        }
    }
    allowed
}

/// Returns the paths of the routes with declared checks, or of those without.
fn paths(with_checks: bool) -> BTreeSet<String> {
    let api = ottla_console::openapi();
    let mut paths = BTreeSet::new();
    for (path, methods) in api["paths"].as_object().unwrap() {
        let mut routes = methods.as_object().unwrap().values();
        if routes.any(|route| route["x-authorization"][0].is_string() == with_checks) {
            paths.insert(path.clone());
        }
    }
    paths
}

#[test]
fn only_the_login_routes_have_no_checks() {
    assert_eq!(paths(false), BTreeSet::from(PUBLIC.map(str::to_owned)));
}

#[test]
fn each_route_allows_what_the_kafka_api_allows() {
    let mut nodes = start_cluster();
    for (n, set) in ACL_SETS.into_iter().enumerate() {
        let (user, prefix) = (format!("u{n}"), format!("t{n}-"));
        let mut client = sasl::connect(&nodes[1]);
        assert_eq!(sasl::handshake(&mut client, 1, "PLAIN"), 0);
        assert_eq!(
            sasl::authenticate(&mut client, 2, format!("\0{user}\0p")).error_code,
            0
        );
        let mut expected = reads_by_kafka(&mut client, &format!("{prefix}old"));
        let changes = changes_by_kafka(&mut client, &prefix, expected["/topic"]);
        expected.extend(changes);
        let found = by_console(&mut Browser::logged_in(&nodes[1], &user, "p"), &prefix);
        let may_delete = may_delete_by_kafka(&mut client, &mut nodes[1].client(), &prefix);
        expected.extend(both_steps("delete-topic", may_delete));
        assert_eq!(found, expected, "{set:?}");
        let compared = expected.into_keys().filter(|key| key.starts_with('/'));
        assert_eq!(
            compared.collect::<BTreeSet<_>>(),
            paths(true),
            "each route needs a comparison"
        );
    }
    // Stop the brokers while the controller is still running.
    while nodes.pop().is_some() {}
}

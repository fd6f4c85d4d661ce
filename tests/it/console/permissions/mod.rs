//! Compares each route with the Kafka API, for many sets of ACLs. The console's broker has no
//! replica of the topics, so their figures come through the node's own connections.
//!
//! Each area of the API has a module with a function `compare`, which runs once for each [`User`].

mod access;
mod balance;
mod clients;
mod cluster;
mod connect;
mod groups;
mod records;
mod topics;

use std::collections::BTreeSet;

use campaign_size::campaign_size;
use kafka_protocol::messages::metadata_request::MetadataRequestTopic;
use kafka_protocol::messages::{DescribeLogDirsRequest, MetadataRequest, TopicName};
use kafka_protocol::protocol::StrBytes;
use ottla_base::ErrorCode;
use serde_json::{Value, json};
use test_client::Client;

use super::{Browser, HERE, HttpResponse};
use crate::acls::{
    self, ALLOW, AUTHORIZER, CLUSTER, CREATE, DENY, DESCRIBE, LITERAL, PREFIXED, READ, TOPIC, WRITE,
};
use crate::cluster::{controller_with, create_with, free_address, join_with, wait_until_led};
use crate::node::Node;
use crate::sasl;

// Resource types of ACLs.
const GROUP: i8 = 3;
const TRANSACTIONAL_ID: i8 = 5;

// Operations of ACLs.
const ALL: i8 = 2;
const DELETE: i8 = 6;
const ALTER: i8 = 7;
const CLUSTER_ACTION: i8 = 9;
const DESCRIBE_CONFIGS: i8 = 10;
const ALTER_CONFIGS: i8 = 11;

/// The comparisons, in the order in which they run. The last one deletes the user's topic.
const AREAS: [fn(&mut User); 8] = [
    records::compare,
    groups::compare,
    clients::compare,
    cluster::compare,
    access::compare,
    connect::compare,
    balance::compare,
    topics::compare,
];

/// Resource type, operation and permission type of each ACL of a user.
type AclSet = &'static [(i8, i8, i8)];

const EVERYTHING: AclSet = &[
    (CLUSTER, ALL, ALLOW),
    (TOPIC, ALL, ALLOW),
    (GROUP, ALL, ALLOW),
    (TRANSACTIONAL_ID, ALL, ALLOW),
];

const ACL_SETS: &[AclSet] = &[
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
    EVERYTHING,
    &[(CLUSTER, ALL, ALLOW), (TOPIC, ALL, DENY)],
    &[(TOPIC, ALL, ALLOW), (TOPIC, DESCRIBE, DENY)],
    &[(TOPIC, ALL, ALLOW), (TOPIC, DELETE, DENY)],
    &[(TOPIC, ALL, ALLOW), (TOPIC, DESCRIBE_CONFIGS, DENY)],
    &[
        (TOPIC, ALL, ALLOW),
        (TOPIC, ALTER, DENY),
        (TOPIC, ALTER_CONFIGS, DENY),
    ],
    &[(CLUSTER, ALTER, ALLOW)],
    &[(CLUSTER, DESCRIBE_CONFIGS, ALLOW)],
    &[(CLUSTER, ALTER_CONFIGS, ALLOW)],
    &[(CLUSTER, CLUSTER_ACTION, ALLOW)],
    &[
        (CLUSTER, ALL, ALLOW),
        (CLUSTER, DESCRIBE, DENY),
        (CLUSTER, DESCRIBE_CONFIGS, DENY),
    ],
    &[(GROUP, ALL, ALLOW)],
    &[(GROUP, DESCRIBE, ALLOW), (TOPIC, DESCRIBE, ALLOW)],
    &[(GROUP, READ, ALLOW), (TOPIC, READ, ALLOW)],
    &[(GROUP, DELETE, ALLOW), (TOPIC, READ, ALLOW)],
    &[(TRANSACTIONAL_ID, DESCRIBE, ALLOW)],
    &[(TRANSACTIONAL_ID, WRITE, ALLOW)],
    &[(TRANSACTIONAL_ID, WRITE, ALLOW), (TOPIC, WRITE, ALLOW)],
];

const QUICK_ACL_SETS: &[AclSet] = &[
    &[],
    &[(TOPIC, READ, ALLOW)],
    &[(CLUSTER, ALL, ALLOW), (TOPIC, ALL, DENY)],
    EVERYTHING,
];

fn acl_sets() -> &'static [AclSet] {
    campaign_size(QUICK_ACL_SETS, ACL_SETS)
}

/// The routes that need no login.
const PUBLIC: [&str; 6] = [
    "/login",
    "/login/callback",
    "/login/oidc",
    "/logout",
    "/session",
    "/session/keep-alive",
];

fn text(text: &str) -> StrBytes {
    StrBytes::from_string(text.to_owned())
}

/// Starts a controller and the brokers 2 to 5. The user `uN` has the Nth set of ACLs on the topics,
/// groups and transactional ids with the prefix `tN-`.
fn start_cluster() -> Vec<Node> {
    let common = [
        AUTHORIZER,
        ("super.users", "User:ANONYMOUS;User:admin"),
        ("delegation.token.secret.key", "known to all nodes"),
        ("auto.create.topics.enable", "false"),
    ];
    let users: Vec<String> = (0..acl_sets().len())
        .map(|n| format!("user_u{n}=\"p\""))
        .collect();
    let users = format!(
        "org.apache.kafka.common.security.plain.PlainLoginModule required user_admin=\"p\" {};",
        users.join(" ")
    );
    let with_logins = [
        HERE,
        ("ottla.client.telemetry.enable", "true"),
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
    nodes.push(join_with(
        &at,
        "2",
        &[&common[..], &with_logins[..], &connect::settings()[..]].concat(),
    ));
    nodes.extend(["3", "4", "5"].map(|id| join_with(&at, id, &common)));

    let mut admin = nodes[1].client();
    for (n, &set) in acl_sets().iter().enumerate() {
        for &(resource, operation, permission) in set {
            let acl = match resource {
                CLUSTER => acls::acl(CLUSTER, "kafka-cluster", LITERAL, operation, permission),
                _ => acls::acl(resource, &format!("t{n}-"), PREFIXED, operation, permission),
            };
            let acl = acl.with_principal(text(&format!("User:u{n}")));
            assert_eq!(acls::create(&mut admin, vec![acl]), [0]);
        }

        let topic = create_with(&mut admin, &format!("t{n}-old"), &[3, 4, 5], 1);
        wait_until_led(&[&nodes[1], &nodes[2]], &topic, 3, &[3, 4, 5]);
    }

    nodes
}

/// Returns whether an error code of the Kafka API is anything but a refusal by the authorizer.
fn is_authorized(code: i16) -> bool {
    let refusals = [
        ErrorCode::TopicAuthorizationFailed,
        ErrorCode::GroupAuthorizationFailed,
        ErrorCode::ClusterAuthorizationFailed,
        ErrorCode::TransactionalIdAuthorizationFailed,
        ErrorCode::DelegationTokenAuthorizationFailed,
    ];
    refusals.iter().all(|refusal| refusal.code() != code)
}

/// Returns whether the console has served a request. Panics if it has failed for another reason
/// than a missing ACL.
#[track_caller]
fn is_served(response: &HttpResponse) -> bool {
    assert!(
        response.status == 200 || response.error() == "403 forbidden",
        "{}",
        response.body
    );
    response.status == 200
}

/// A user with one set of ACLs, logged in at the Kafka API and at the console of broker 2.
struct User<'a> {
    /// The controller and the brokers 2 to 5.
    nodes: &'a [Node],
    acls: AclSet,
    /// The prefix of the topics, groups and transactional ids to which the ACLs apply.
    prefix: String,
    /// An existing topic with the prefix. Its partition is led by broker 3 and has replicas on the
    /// brokers 4 and 5.
    topic: String,
    kafka: Client,
    page: Browser,
    /// The paths of the routes that have been compared.
    compared: BTreeSet<String>,
}

impl<'a> User<'a> {
    fn log_in(nodes: &'a [Node], n: usize) -> Self {
        let name = format!("u{n}");
        let mut kafka = sasl::connect(&nodes[1]);
        assert_eq!(sasl::handshake(&mut kafka, 1, "PLAIN"), 0);
        let response = sasl::authenticate(&mut kafka, 2, format!("\0{name}\0p"));
        assert_eq!(response.error_code, 0);

        Self {
            nodes,
            acls: acl_sets()[n],
            prefix: format!("t{n}-"),
            topic: format!("t{n}-old"),
            kafka,
            page: Browser::logged_in(&nodes[1], &name, "p"),
            compared: BTreeSet::new(),
        }
    }

    /// Connects to broker 2 as a super user.
    fn admin(&self) -> Client {
        self.nodes[1].client()
    }

    /// Returns whether the Kafka API grants Describe on the user's topic.
    fn may_describe_topic(&mut self) -> bool {
        let named = MetadataRequestTopic::default().with_name(Some(TopicName(text(&self.topic))));
        let request = MetadataRequest::default().with_topics(Some(vec![named]));
        is_authorized(self.kafka.call(12, &request).topics[0].error_code)
    }

    /// Returns whether the Kafka API grants Describe on the cluster.
    fn may_describe_cluster(&mut self) -> bool {
        let response = self.kafka.call(4, &DescribeLogDirsRequest::default());
        is_authorized(response.error_code)
    }

    /// Asserts that the console and the Kafka API agree on `route`, such as `topic?topic=t`. A
    /// route can be compared repeatedly.
    #[track_caller]
    fn compare(&mut self, route: &str, by_console: bool, by_kafka: bool) {
        assert_eq!(
            by_console, by_kafka,
            "{route} with the ACLs {:?}",
            self.acls
        );

        let path = route.split('?').next().unwrap();
        self.compared.insert(format!("/{path}"));
    }

    #[track_caller]
    fn compare_get(&mut self, route: &str, by_kafka: bool) {
        let by_console = is_served(&self.page.get(route));
        self.compare(route, by_console, by_kafka);
    }

    /// Sends HEAD, which runs the same checks as GET and does not wait for the end of the stream.
    #[track_caller]
    fn compare_stream(&mut self, route: &str, by_kafka: bool) {
        let by_console = self.page.exchange("HEAD", route, "").status != 403;
        self.compare(route, by_console, by_kafka);
    }

    /// Previews and applies the change `name`, with the confirmation that the preview requires.
    #[track_caller]
    fn compare_change(&mut self, name: &str, change: &Value, by_kafka: bool) {
        let mut body = json!({"change": change, "confirm": null});
        for step in ["preview", "apply"] {
            let route = format!("changes/{name}/{step}");
            let response = self.page.post(&route, &body);
            self.compare(&route, is_served(&response), by_kafka);
            if by_kafka {
                body["confirm"] = response.json()["confirm"].clone();
            }
        }
    }
}

/// Returns the paths of the routes with declared checks, or of those without.
fn paths(with_checks: bool) -> BTreeSet<String> {
    // A unit test of the console compares this file with the route table.
    let api: serde_json::Value =
        serde_json::from_str(include_str!("../../../../docs/console-api.json")).unwrap();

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

    let mut compared = BTreeSet::new();
    for n in 0..acl_sets().len() {
        let mut user = User::log_in(&nodes, n);
        for compare in AREAS {
            compare(&mut user);
        }
        compared.append(&mut user.compared);
    }

    assert_eq!(compared, paths(true), "each route needs a comparison");

    // Stop the brokers while the controller is still running.
    while nodes.pop().is_some() {}
}

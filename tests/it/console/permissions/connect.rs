//! Comparisons of the routes for Kafka Connect and schemas. These services have no ACLs, so each
//! route is compared with the permissions that the Kafka API reports for the cluster and the topic.

use std::sync::LazyLock;

use kafka_protocol::messages::describe_configs_request::DescribeConfigsResource;
use kafka_protocol::messages::metadata_request::MetadataRequestTopic;
use kafka_protocol::messages::{DescribeConfigsRequest, MetadataRequest, TopicName};
use serde_json::json;

use super::{ACL_SETS, GROUP, User, is_authorized, text};
use crate::acls::{self, ALLOW, DESCRIBE, LITERAL, READ, TOPIC, WRITE};
use crate::cluster::until;
use crate::console::connect::connectors;
use crate::console::stand_in::StandIn;

const BROKER_CONFIG: i8 = 4;

/// Its connector reads the topics of all users.
static SERVICE: LazyLock<StandIn> = LazyLock::new(|| {
    StandIn::with_topics((0..ACL_SETS.len()).map(|n| format!("t{n}-old")).collect())
});

pub(super) fn settings() -> [(&'static str, &'static str); 3] {
    [
        ("ottla.console.connect.main.url", &SERVICE.url),
        ("ottla.console.connect.main.edit", "true"),
        ("ottla.console.schema.registry.url", &SERVICE.url),
    ]
}

/// Permissions according to the Kafka API.
struct Granted {
    /// DescribeConfigs on the cluster.
    view: bool,
    /// DescribeConfigs and Alter on the cluster.
    operate: bool,
    /// Describe on the user's topic. `read` and `write` also require it.
    describe: bool,
    read: bool,
    write: bool,
}

impl Granted {
    fn to(user: &mut User) -> Self {
        let broker = DescribeConfigsResource::default()
            .with_resource_type(BROKER_CONFIG)
            .with_resource_name(text("2"));
        let response = user.kafka.call(
            4,
            &DescribeConfigsRequest::default().with_resources(vec![broker]),
        );
        let view = is_authorized(response.results[0].error_code);

        // The controller checks the permission before it rejects the principal.
        let acl = acls::acl(TOPIC, "unused", LITERAL, READ, ALLOW).with_principal(text("invalid"));
        let alter = is_authorized(acls::create(&mut user.kafka, vec![acl])[0]);

        let named = MetadataRequestTopic::default().with_name(Some(TopicName(text(&user.topic))));
        let request = MetadataRequest::default()
            .with_topics(Some(vec![named]))
            .with_include_topic_authorized_operations(true);
        let topic = user.kafka.call(12, &request).topics.remove(0);
        let describe = is_authorized(topic.error_code);
        let allows =
            |operation: i8| describe && topic.topic_authorized_operations & (1 << operation) != 0;

        Self {
            view,
            operate: view && alter,
            describe,
            read: allows(READ),
            write: allows(WRITE),
        }
    }
}

pub(super) fn compare(user: &mut User) {
    let granted = Granted::to(user);
    compare_connect(user, &granted);
    compare_schemas(user, &granted);
}

/// Asserts that a response names no topic, except that of the user if it is visible.
#[track_caller]
fn check_names(user: &mut User, route: &str, is_visible: bool) {
    let body = user.page.get(route).body;
    assert_eq!(body.contains(&user.topic), is_visible, "{route}: {body}");
    assert!(
        !body.replace(&user.topic, "").contains("-old"),
        "{route}: {body}"
    );
}

/// The offsets of the sink are hidden until the user may describe its group.
fn check_and_allow_group(user: &mut User) {
    let route = "connector/offsets?cluster=main&connector=db";
    assert_eq!(user.page.get(route).json()["items"], json!([]));

    let principal = user.page.session()["user"]["principal"].take();
    let acl = acls::acl(GROUP, "readers", LITERAL, DESCRIBE, ALLOW)
        .with_principal(text(principal.as_str().unwrap()));
    assert_eq!(acls::create(&mut user.admin(), vec![acl]), [0]);
    until("the ACL applies", || {
        user.page.get(route).json()["omissions"] == json!([])
    });
}

fn compare_connect(user: &mut User, granted: &Granted) {
    if granted.view {
        connectors(&mut user.page);
        check_and_allow_group(user);
    }

    for route in ["connectors", "connector", "connector/offsets"] {
        let route = format!("{route}?cluster=main&connector=db");
        user.compare_get(&route, granted.view);
        check_names(user, &route, granted.view && granted.describe);
        // The exception could quote a record of any of the connector's topics.
        assert!(
            !user.page.get(&route).body.contains("cannot write"),
            "{route}"
        );
    }

    user.compare_get("connect/plugins?cluster=main", granted.view);
    user.compare_get("connect/plugin?cluster=main&class=Jdbc", granted.view);
    let found = user.page.get("search?q=db").body.contains("connector");
    user.compare("search", found, granted.view);

    // The topic can have records of other comparisons, which are not states.
    let route = format!("connect/status-topic?topic={}", user.topic);
    let status = user.page.get(&route).status;
    assert!(matches!(status, 200 | 400 | 403), "{status}");
    user.compare(&route, status != 403, granted.view && granted.read);

    let pause = json!({"cluster": "main", "connector": "db", "action": "pause"});
    user.compare_change("operate-connector", &pause, granted.operate);
    for (name, connector) in [("create-connector", "new"), ("edit-connector", "db")] {
        let settings = json!({"connector.class": "Jdbc", "table": "t"});
        let change = json!({"cluster": "main", "connector": connector, "settings": settings});
        user.compare_change(name, &change, granted.operate);
    }

    let partition = json!({"kafka_topic": user.topic, "kafka_partition": 0}).to_string();
    let change =
        json!({"cluster": "main", "connector": "db", "partition": partition, "offset": null});
    user.compare_change(
        "set-connector-offset",
        &change,
        granted.operate && granted.describe,
    );
}

fn compare_schemas(user: &mut User, granted: &Granted) {
    let subject = format!("{}-value", user.topic);
    let is_visible = granted.describe && (granted.view || granted.read || granted.write);

    let listed = user.page.get("subjects").json()["total"] == 1;
    user.compare("subjects", listed, is_visible);
    check_names(user, "subjects", is_visible);

    let has_default = user.page.get("subjects").json()["default_compatibility"] == "BACKWARD";
    user.compare("subjects?default_compatibility", has_default, granted.view);
    let of_registry = json!({"subject": null, "level": "FULL"});
    user.compare_change("set-schema-compatibility", &of_registry, granted.operate);

    let route = format!("subject?subject={subject}");
    let status = user.page.get(&route).status;
    user.compare(&route, status == 200, is_visible);
    // An error repeats the name in the request.
    check_names(user, &route, true);

    for (name, change) in [
        (
            "register-schema",
            json!({"subject": subject, "type": "AVRO", "schema": "\"bytes\""}),
        ),
        (
            "set-schema-compatibility",
            json!({"subject": subject, "level": "FULL"}),
        ),
        ("delete-schema", json!({"subject": subject})),
    ] {
        if granted.operate && !is_visible {
            let response = user.page.change(&format!("{name}/apply"), &change);
            assert_eq!(response.error(), "404 not_found");
        } else {
            user.compare_change(name, &change, granted.operate);
        }
    }
}

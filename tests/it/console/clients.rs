//! Tests of the routes for clients, refusals, telemetry, history and lineage.

use kafka_protocol::messages::incremental_alter_configs_request::{
    AlterConfigsResource, AlterableConfig,
};
use kafka_protocol::messages::{
    GetTelemetrySubscriptionsRequest, IncrementalAlterConfigsRequest, MetadataRequest,
};
use kafka_protocol::protocol::StrBytes;
use serde_json::{Value, json};
use test_client::Client;

use super::{Browser, HERE, produce};
use crate::acls::{self, ALLOW, AUTHORIZER, CLUSTER, DENY, DESCRIBE, LITERAL, READ, TOPIC, WRITE};
use crate::cluster::{
    controller_with, create_with, free_address, join_with, until, wait_until_led,
};
use crate::node::Node;
use crate::records::{batch, batch_of, create_topic, fetch_request, produce_request};
use crate::sasl;

/// The config resource type `CLIENT_METRICS`.
const CLIENT_METRICS: i8 = 16;
const DELETE: i8 = 6;
const TELEMETRY: (&str, &str) = ("ottla.client.telemetry.enable", "true");

fn connect(node: &Node, client_id: &'static str) -> Client {
    let mut client = node.client();
    client.client_id = client_id;
    client
}

fn column<'a>(rows: &'a Value, field: &str) -> Vec<&'a str> {
    let rows = rows.as_array().unwrap().iter();
    rows.map(|row| row[field].as_str().unwrap()).collect()
}

fn grant(
    admin: &mut Client,
    principal: &'static str,
    resource: i8,
    name: &str,
    operation: i8,
    permission: i8,
) {
    let acl = acls::acl(resource, name, LITERAL, operation, permission);
    let acl = acl.with_principal(StrBytes::from_static_str(principal));
    assert_eq!(acls::create(admin, vec![acl]), [0]);
}

/// Starts a controller and the brokers 2 and 3. Broker 2 has the console and the user `guest`, and
/// no partitions.
fn start_cluster() -> [Node; 3] {
    let common = [AUTHORIZER, ("super.users", "User:ANONYMOUS")];
    let with_login = [
        HERE,
        ("listeners", "PLAINTEXT://127.0.0.1:0,SAFE://127.0.0.1:0"),
        (
            "listener.security.protocol.map",
            "PLAINTEXT:PLAINTEXT,SAFE:SASL_PLAINTEXT,CONTROLLER:PLAINTEXT",
        ),
        ("sasl.enabled.mechanisms", "PLAIN"),
        (
            "listener.name.safe.plain.sasl.jaas.config",
            "org.apache.kafka.common.security.plain.PlainLoginModule required user_guest=\"p\";",
        ),
    ];

    let at = free_address();
    let controller = controller_with(&at, "controller", &common);
    let console = join_with(&at, "2", &[&common[..], &with_login[..]].concat());
    // An array drops its elements in order, and the brokers need the controller to stop.
    [console, join_with(&at, "3", &common), controller]
}

/// `shop` writes `orders`, which `billing` turns into `invoices`. Both also write `secret`, which
/// `guest` may not describe.
fn send_traffic(console: &Node, leader: &Node) {
    let mut admin = console.client();
    grant(
        &mut admin,
        "User:guest",
        CLUSTER,
        "kafka-cluster",
        DESCRIBE,
        ALLOW,
    );
    grant(&mut admin, "User:guest", TOPIC, "*", DESCRIBE, ALLOW);
    grant(&mut admin, "User:guest", TOPIC, "secret", DESCRIBE, DENY);
    grant(&mut admin, "User:idle", TOPIC, "orders", READ, ALLOW);
    grant(&mut admin, "User:idle", TOPIC, "secret", READ, ALLOW);

    let [orders, invoices, secret] = ["orders", "invoices", "secret"].map(|name| {
        let topic = create_with(&mut admin, name, &[3], 1);
        wait_until_led(&[console, leader], &topic, 3, &[3]);
        topic
    });

    produce(&mut connect(leader, "shop-1"), &orders, batch(&["a", "b"]));
    produce(&mut connect(leader, "shop-2"), &secret, batch(&["c"]));
    let mut billing = connect(leader, "billing");
    billing.call(12, &fetch_request(&orders, 12, 0, 0));
    produce(&mut billing, &invoices, batch(&["d"]));
    produce(&mut billing, &secret, batch(&["e"]));

    let mut guest = sasl::connect(console);
    sasl::handshake(&mut guest, 1, "PLAIN");
    sasl::authenticate(&mut guest, 2, "\0guest\0p");
    for topic in [&orders, &secret] {
        guest.call(9, &produce_request(topic, 9, 1, batch(&["f"])));
    }
}

#[test]
fn clients_of_other_brokers_are_listed_without_hidden_topics() {
    let nodes = start_cluster();
    let console = &nodes[0];
    let mut admin = nodes[0].client();
    send_traffic(console, &nodes[1]);

    let mut page = Browser::logged_in(console, "guest", "p");
    let mut get = |route: &str| {
        let response = page.get(route);
        assert!(
            !response.body.contains("secret"),
            "{route}: {}",
            response.body
        );
        response.json()
    };

    let found = get("clients?filter=invoices");
    assert_eq!(
        (column(&found["items"], "client_id"), &found["omissions"]),
        (vec!["billing"], &json!([]))
    );
    assert_eq!(get("clients?filter=secret")["total"], 0);
    assert_eq!(get("clients?client_id=shop-2")["items"][0]["instances"], 2);
    let shop = get("client?principal=User:ANONYMOUS&client_id=shop");
    assert_eq!(column(&shop["application"]["writes"], "topic"), ["orders"]);

    // The search waits only a second for the brokers.
    until("the client is found", || {
        column(&get("search?q=bill")["items"], "kind") == ["client"]
    });

    let producers = get("topic/producers?topic=orders");
    let rows = producers["producers"].as_array().unwrap();
    assert!(
        rows.iter()
            .any(|row| row["client_id"] == "shop" && row["writes"]["records"] == 2),
        "{producers}"
    );
    assert_eq!(
        producers["refusals"][0]["client"]["principal"],
        "User:guest"
    );

    let history = get("history?metrics=topic_bytes_in,node_produce_p99_ms&subject=orders");
    assert_eq!(history["series"].as_array().unwrap().len(), 3, "{history}");
    check_lineage(&mut get);

    assert_eq!(
        get("refusals?filter=guest")["items"][0]["is_allowed_now"],
        false
    );
    grant(&mut admin, "User:guest", TOPIC, "orders", WRITE, ALLOW);
    until("the refusal is allowed", || {
        get("refusals?filter=orders")["items"][0]["is_allowed_now"] == true
    });

    check_deletion(console);
}

fn check_lineage(get: &mut impl FnMut(&str) -> Value) {
    let graph = get("lineage?topic=orders&steps=255");
    let names = ["orders", "billing", "User:idle", "shop", "invoices"];
    assert_eq!(column(&graph["nodes"], "name"), names);
    assert_eq!(graph["edges"][1]["evidence"], json!(["acl"]));

    assert_eq!(get("lineage")["nodes"][0]["name"], "orders");
    assert_eq!(
        column(&get("lineage/topics?without=readers")["items"], "name"),
        ["invoices"]
    );
    assert_eq!(get("lineage/topics?without=writers")["total"], 0);
    assert_eq!(column(&get("lineage/acls")["items"], "topic"), ["orders"]);
}

fn check_deletion(console: &Node) {
    grant(
        &mut console.client(),
        "User:guest",
        TOPIC,
        "orders",
        DELETE,
        ALLOW,
    );
    let mut page = Browser::logged_in(console, "guest", "p");
    let change = json!({"topic": "orders"});
    until("the ACL applies", || {
        page.change("delete-topic/preview", &change).status == 200
    });

    let preview = page.change("delete-topic/preview", &change).json();
    let expected = [
        "Breaks its writers: shop (User:ANONYMOUS).",
        "Breaks its readers: billing (User:ANONYMOUS).",
        "Its readers write to other topics, such as invoices.",
    ];
    assert_eq!(preview["consequences"].as_array().unwrap()[2..], expected);
}

#[test]
fn without_client_data_a_topic_shows_its_producer_ids() {
    let nodes = start_cluster();
    let mut admin = nodes[0].client();
    grant(&mut admin, "User:guest", TOPIC, "orders", READ, ALLOW);
    let orders = create_with(&mut admin, "orders", &[3], 1);
    wait_until_led(&[&nodes[0], &nodes[1]], &orders, 3, &[3]);
    let idempotent = batch_of(&["a"], |record| {
        (record.producer_id, record.producer_epoch, record.sequence) = (17, 0, 0);
    });
    produce(&mut nodes[1].client(), &orders, idempotent);

    let mut page = Browser::logged_in(&nodes[0], "guest", "p");
    let found = page.get("topic/producers?topic=orders").json();
    assert_eq!(column(&found["producer_ids"], "producer_id"), ["17"]);
    assert_eq!(
        (column(&found["omissions"], "code"), &found["producers"]),
        (vec!["forbidden"], &json!([]))
    );
}

fn requested_metrics(node: &Node, client_id: &'static str) -> usize {
    let response = connect(node, client_id).call(0, &GetTelemetrySubscriptionsRequest::default());
    response.requested_metrics.len()
}

#[test]
fn a_subscription_is_removed_after_its_end_also_after_a_restart() {
    let mut node = Node::start_with(&[HERE, TELEMETRY]);
    let change = json!({"client_id": "shop.v2"});
    Browser::open(&node)
        .change("collect-telemetry/apply", &change)
        .json();
    until("the subscription applies", || {
        requested_metrics(&node, "shop.v2-7") == 2
    });
    assert_eq!(requested_metrics(&node, "billing"), 0);

    let config = AlterableConfig::default()
        .with_name(StrBytes::from_static_str("metrics"))
        .with_value(Some(StrBytes::from_static_str("expired")));
    let expired = AlterConfigsResource::default()
        .with_resource_type(CLIENT_METRICS)
        .with_resource_name(StrBytes::from_static_str(
            "console-until-1-from-127.0.0.1-by-User:ANONYMOUS",
        ))
        .with_configs(vec![config]);
    let request = IncrementalAlterConfigsRequest::default().with_resources(vec![expired]);
    assert_eq!(node.client().call(1, &request).responses[0].error_code, 0);

    node.restart();
    until("the expired subscription is removed", || {
        requested_metrics(&node, "billing") == 0
    });

    assert_eq!(requested_metrics(&node, "shop.v2-7"), 2);
    let mut page = Browser::open(&node);
    assert_eq!(
        page.change("collect-telemetry/preview", &change).error(),
        "409 conflict"
    );

    page.change("stop-telemetry/apply", &change).json();
    until("the subscription is removed", || {
        requested_metrics(&node, "shop.v2-7") == 0
    });
}

#[test]
fn invalid_requests_are_refused() {
    let node = Node::start_with(&[HERE]);
    create_topic(&mut node.client(), "orders");
    let mut page = Browser::open(&node);

    let many = ["node_requests"; 9].join(",");
    for metrics in ["", "colour", "group_lag", "node_requests&range=year", &many] {
        assert_eq!(
            page.get(&format!("history?metrics={metrics}")).error(),
            "400 invalid_request"
        );
    }

    assert_eq!(
        page.get("client?principal=a&client_id=b").error(),
        "404 not_found"
    );
    let collect = page.change("collect-telemetry/preview", &json!({"client_id": "shop"}));
    assert_eq!(collect.error(), "403 disabled");
}

#[test]
fn a_topic_is_not_unused_because_the_table_of_clients_is_full() {
    let node = Node::start_with(&[HERE]);
    let topic = create_topic(&mut node.client(), "t");
    for number in 0..1000 {
        connect(&node, format!("{number}-app").leak()).call(12, &MetadataRequest::default());
    }
    produce(&mut connect(&node, "shop"), &topic, batch(&["a"]));

    let mut page = Browser::open(&node);
    let unused = page.get("lineage/topics?without=writers").json();
    let topics = page.get("topics").json();
    assert_eq!(
        json!([
            unused["total"],
            unused["omissions"][0]["broker"],
            topics["items"][0]["name"],
            topics["items"][0]["producers"]
        ]),
        json!([0, 1, "t", null])
    );
}

//! Tests that connections between nodes follow the settings: addresses of voters, fetch limits, and
//! dynamic key stores.

use std::fs;

use kafka_protocol::messages::fetch_request::{FetchPartition, FetchTopic};
use kafka_protocol::messages::incremental_alter_configs_request::{
    AlterConfigsResource, AlterableConfig,
};
use kafka_protocol::messages::{FetchRequest, IncrementalAlterConfigsRequest};
use kafka_protocol::protocol::StrBytes;
use ottla_base::ids::METADATA_TOPIC_ID;
use test_client::Client;

use crate::cluster::{
    controller_with, create, create_with, free_address, join_with, until, wait_until_led, write,
};
use crate::node::Node;
use crate::tls::Authority;

fn free_port() -> String {
    free_address().replace("127.0.0.1:", "")
}

/// With `metadata.version` 3.6, controllers do not register, like a new controller right after its
/// election.
#[test]
fn an_unregistered_leader_without_a_listener_host_announces_its_address_as_a_voter() {
    let port = free_port();
    let listeners = format!("CONTROLLER://:{port}");
    let voters = format!("1@localhost:{port}");
    let settings = [
        ("process.roles", "controller"),
        ("listeners", &listeners),
        ("controller.quorum.voters", &voters),
    ];
    let _controller = Node::start_formatted(&settings, &[("metadata.version", 14)]);

    let partition = FetchPartition::default()
        .with_current_leader_epoch(0)
        .with_last_fetched_epoch(0);
    let topic = FetchTopic::default()
        .with_topic_id(METADATA_TOPIC_ID)
        .with_partitions(vec![partition]);

    let mut client = Client::connect(format!("127.0.0.1:{port}").parse().unwrap());
    let response = client.call(17, &FetchRequest::default().with_topics(vec![topic]));
    assert_eq!(&*response.node_endpoints[0].host, "localhost");
}

#[test]
fn brokers_reach_a_static_voter_whose_advertised_address_is_unreachable() {
    let at = free_address();
    let voters = format!("1@{at}");
    let voters = ("controller.quorum.voters", voters.as_str());
    let unreachable = ("advertised.listeners", "CONTROLLER://127.0.0.1:1");
    let _controller = controller_with(&at, "controller", &[voters, unreachable]);
    let broker = join_with("", "2", &[voters]);

    let topic = create(&mut broker.client(), "t", &[2]);
    wait_until_led(&[&broker], &topic, 2, &[2]);
}

#[test]
fn a_follower_catches_up_with_a_response_above_100_mib() {
    let at = free_address();
    let keys = [
        "fetch.max.bytes",
        "replica.fetch.max.bytes",
        "replica.fetch.response.max.bytes",
    ];
    let settings = keys.map(|key| (key, "200000000"));
    let leader = controller_with(&at, "broker,controller", &settings);
    let mut follower = join_with(&at, "2", &settings);
    let topic = create_with(&mut leader.client(), "t", &[1, 2], 1);

    follower.close();
    wait_until_led(&[&leader], &topic, 1, &[1]);
    let value = "x".repeat(1_000_000);
    (0..106).for_each(|_| write(&leader, &topic, &value));

    follower.restart();
    wait_until_led(&[&leader], &topic, 1, &[1, 2]);
}

/// Sets a dynamic setting of the node. A store is rejected until the node has applied the previous
/// change.
fn alter(node: &Node, id: &'static str, key: String, value: String) {
    let config = AlterableConfig::default()
        .with_name(StrBytes::from_string(key))
        .with_value(Some(StrBytes::from_string(value)));
    let resource = AlterConfigsResource::default()
        .with_resource_type(4)
        .with_resource_name(StrBytes::from_static_str(id))
        .with_configs(vec![config]);
    let request = IncrementalAlterConfigsRequest::default().with_resources(vec![resource]);

    until("the store is accepted", || {
        node.client().call(1, &request).responses[0].error_code == 0
    });
}

#[test]
fn nodes_move_to_another_certificate_authority_with_dynamic_settings() {
    let old = Authority::new();
    let new = Authority::new();
    let folder = tempfile::tempdir().unwrap();
    let file = |name: &str, content: String| {
        let path = folder.path().join(name);
        fs::write(&path, content).unwrap();
        path.to_string_lossy().into_owned()
    };
    let keystore = file("old", old.sign("node").pem);
    let truststore = file("old-ca", old.pem());

    let at = format!("localhost:{}", free_port());
    let listeners = "PLAINTEXT://127.0.0.1:0,TLS://localhost:0";
    let settings = [
        (
            "listener.security.protocol.map",
            "PLAINTEXT:PLAINTEXT,TLS:SSL,CONTROLLER:SSL",
        ),
        ("inter.broker.listener.name", "TLS"),
        ("ssl.client.auth", "required"),
        ("ssl.keystore.type", "PEM"),
        ("ssl.keystore.location", &keystore),
        ("ssl.truststore.type", "PEM"),
        ("ssl.truststore.location", &truststore),
    ];
    let combined = format!("{listeners},CONTROLLER://{at}");
    let with = |listeners| [&settings[..], &[("listeners", listeners)]].concat();
    let first = controller_with(&at, "broker,controller", &with(combined.as_str()));
    let mut second = join_with(&at, "2", &with(listeners));

    // Trust both authorities, replace the certificate, and then trust only the new authority.
    let steps = [
        ("truststore", file("both-ca", old.pem() + &new.pem())),
        ("keystore", file("new", new.sign("node").pem)),
        ("truststore", file("new-ca", new.pem())),
    ];
    for (store, path) in steps {
        for listener in ["tls", "controller"] {
            let key = format!("listener.name.{listener}.ssl.{store}.location");
            alter(&first, "1", key.clone(), path.clone());
            alter(&second, "2", key, path.clone());
        }
    }

    // When both nodes know this topic, they have all changes in their logs.
    let before = create(&mut first.client(), "before", &[1]);
    wait_until_led(&[&first, &second], &before, 1, &[1]);

    // One node connects with the settings that it has applied while running, the other with those
    // in its log.
    second.restart();
    for (name, leader, replicas) in [("a", &first, [1, 2]), ("b", &second, [2, 1])] {
        let topic = create(&mut first.client(), name, &replicas);
        wait_until_led(&[&first, &second], &topic, replicas[0], &[1, 2]);
        write(leader, &topic, "replicated");
    }
}

#[test]
fn a_node_starts_with_the_stores_of_its_file_if_a_dynamic_one_is_missing() {
    let authority = Authority::new();
    let folder = tempfile::tempdir().unwrap();
    let [of_file, dynamic] = ["file.pem", "dynamic.pem"].map(|name| {
        let path = folder.path().join(name);
        fs::write(&path, authority.sign("node").pem).unwrap();
        path.to_string_lossy().into_owned()
    });
    let mut node = Node::start_with(&[
        (
            "listeners",
            "PLAINTEXT://127.0.0.1:0,SSL://localhost:0,CONTROLLER://127.0.0.1:0",
        ),
        (
            "listener.security.protocol.map",
            "PLAINTEXT:PLAINTEXT,SSL:SSL,CONTROLLER:PLAINTEXT",
        ),
        ("ssl.keystore.type", "PEM"),
        ("ssl.keystore.location", &of_file),
    ]);

    let key = "listener.name.ssl.ssl.keystore.location";
    alter(&node, "1", key.to_owned(), dynamic.clone());
    node.restart_after(|_| fs::remove_file(&dynamic).unwrap());
    alter(&node, "1", key.to_owned(), of_file);
}

#[test]
fn the_only_broker_starts_without_an_oauth_identity() {
    let at = free_address();
    let _controller = controller_with(&at, "controller", &[]);
    let module = "org.apache.kafka.common.security.oauthbearer.OAuthBearerLoginModule required;";
    let settings = [
        (
            "listener.security.protocol.map",
            "PLAINTEXT:SASL_PLAINTEXT,CONTROLLER:PLAINTEXT",
        ),
        ("inter.broker.listener.name", "PLAINTEXT"),
        ("sasl.enabled.mechanisms", "OAUTHBEARER"),
        ("sasl.mechanism.inter.broker.protocol", "OAUTHBEARER"),
        (
            "listener.name.plaintext.oauthbearer.sasl.jaas.config",
            module,
        ),
    ];

    let broker = join_with(&at, "2", &settings);
    assert_eq!(
        crate::sasl::handshake(&mut broker.client(), 1, "OAUTHBEARER"),
        0
    );
}

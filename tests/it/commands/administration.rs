//! Commands in a cluster with more brokers than replicas, and with several replication factors.

use std::io::{BufRead as _, BufReader};

use serde_json::Value;

use super::{Commands, wait_until};
use crate::cluster::{controller_with, create_with, free_address, join_with, wait_until_led};
use crate::console;
use crate::node::Node;

pub const SETTINGS: [(&str, &str); 6] = [
    ("broker.session.timeout.ms", "30000"),
    ("group.initial.rebalance.delay.ms", "0"),
    ("offsets.topic.num.partitions", "4"),
    ("offsets.topic.replication.factor", "2"),
    ("ottla.console.listeners", "127.0.0.1:0"),
    ("auto.create.topics.enable", "false"),
];

/// Starts the controller 1 and the brokers 2 to 5, in this order.
fn start_cluster() -> (Vec<Node>, Commands) {
    let at = free_address();
    let mut nodes = vec![controller_with(&at, "controller", &SETTINGS)];
    nodes.extend(["2", "3", "4", "5"].map(|id| join_with(&at, id, &SETTINGS)));
    let ottla = Commands(nodes[1].address());
    wait_until(|| ottla.ok("cluster info").contains("2,3,4,5"));
    (nodes, ottla)
}

/// Stops the nodes while the controller is still running.
pub fn stop(mut nodes: Vec<Node>) {
    while nodes.pop().is_some() {}
}

#[test]
fn health_depends_on_the_replicas_of_each_partition() {
    let (mut nodes, ottla) = start_cluster();
    for (name, replicas) in [("one", &[2][..]), ("two", &[2, 3]), ("four", &[2, 3, 4, 5])] {
        let topic = create_with(&mut nodes[1].client(), name, replicas, 2);
        wait_until_led(&[&nodes[1]], &topic, 2, replicas);
    }

    let info: Value = serde_json::from_str(&ottla.ok("cluster info -o json")).expect("JSON");
    assert_eq!(
        info["cluster_id"],
        console::json(&nodes[1], "session")["node"]["cluster_id"]
    );

    ottla.ok("cluster health --wait 50s");
    ottla.ok("cluster health --can-stop 4");
    ottla.fails(
        "cluster health --can-stop 3",
        1,
        "1 partition would become unavailable: two-0",
    );
    ottla.fails("cluster health --can-stop 1", 1, "lose their majority");
    ottla.fails("cluster health --can-stop 9 --wait", 2, "no node 9");

    nodes[4].close();
    ottla.fails("cluster health --can-stop 4 --wait 1s", 1, "problem");
    wait_until(|| ottla.ok("cluster brokers").contains("fenced"));
    ottla.fails(
        "cluster unregister 5",
        1,
        "replicas of 1 topic, such as four",
    );

    let mut waiting = ottla.spawn("cluster health --can-stop 4 --wait");
    let mut lines = BufReader::with_capacity(1, waiting.0.stderr.as_mut().expect("a pipe")).lines();
    let mut line = || lines.next().expect("a line").expect("text");
    assert!(line().starts_with("waiting:"));
    assert!(line().starts_with("  Broker 5 is fenced"));
    assert_eq!(line(), "    1 partition under-replicated: four-0");

    nodes[4].restart();
    let (code, out, error) = waiting.finish();
    assert!(
        code == Some(0) && out.contains("Node 4 can be stopped."),
        "{out} {error}"
    );

    stop(nodes);
}

#[test]
fn a_missing_controller_is_not_blamed_on_a_broker() {
    let at = free_address();
    let mut controller = controller_with(&at, "controller", &SETTINGS);
    let broker = join_with(&at, "2", &SETTINGS);
    let ottla = Commands(broker.address());
    assert!(ottla.ok("cluster quorum").contains("DIRECTORY ID"));

    controller.close();
    // The check takes longer than the wait, so it is not repeated.
    let (code, out, error) = ottla.spawn("cluster health --wait 1s").finish();
    assert!(code == Some(1) && !error.contains("waiting"), "{error}");
    assert!(
        out.contains(&format!("controller at {at} is down")) && !out.contains("Broker 2"),
        "{out}"
    );

    let error = ottla.fails(
        "cluster quorum -X default.api.timeout.ms=2000",
        3,
        "broker 2 is running, but",
    );
    assert!(error.contains("majority of the controllers"), "{error}");

    controller.restart();
    stop(vec![controller, broker]);
}

#[test]
fn a_broker_is_removed_with_its_replicas_of_internal_topics() {
    let (mut nodes, ottla) = start_cluster();
    ottla.create("-p 4 -r 1");
    ottla.ok("produce t a");
    assert_eq!(ottla.ok("consume t -g g -e"), "a\n");
    ottla.fails("reassign plan --to 2", 1, "too-few-brokers");

    ottla.fails("cluster unregister 5", 1, "still active");

    let plan = ottla.ok("reassign plan --to 2,3,4");
    let mut apply = ottla.spawn("reassign apply - --yes --throttle 50MB");
    apply.write(&plan);
    let (code, _, error) = apply.finish();
    assert_eq!(code, Some(0), "{error}");
    ottla.ok("cluster health --can-stop 5 --wait 50s");

    nodes[4].close();
    wait_until(|| {
        let (_, report, _) = ottla.spawn("cluster health").finish();
        report.contains("ottla cluster unregister 5")
    });

    ottla.ok("cluster unregister 5 -y");
    ottla.fails("cluster unregister 5", 1, "not currently registered");
    ottla.ok("cluster health --wait 50s");
    assert_eq!(ottla.ok("consume t -g g -e"), "");

    stop(nodes);
}

#[test]
fn clients_and_refusals_are_listed() {
    let (_node, commands) = super::start();
    commands.create("--topic-config max.message.bytes=200");
    commands.ok("produce t small");
    assert!(!commands.succeeds(&format!("produce t {}", "x".repeat(300))));

    assert!(commands.ok("client list").contains("User:ANONYMOUS"));
    let of_topic = commands.ok("client list --topic t");
    for part in ["producer", "acks=all", "MESSAGE_TOO_LARGE"] {
        assert!(of_topic.contains(part), "{of_topic}");
    }
    assert_eq!(
        commands.ok("client list --topic other -o json").trim(),
        "[]"
    );

    let refusals = commands.ok("client refusals");
    assert!(refusals.contains("record too large for topic t"));
}

//! Start, pause, kill, restart and drop.

use std::fs;
use std::net::TcpStream;
use std::path::Path;

use kafka_protocol::messages::ProduceRequest;
use ottla_testing::{Broker, Cluster};

use crate::requests::{Requests, connect, connect_to_node, produce_request, until};

/// With this setting, a test fails if it depends on the expiry of a broker session.
const ENDLESS_SESSIONS: [(&str, &str); 1] = [("broker.session.timeout.ms", "3600000")];

#[test]
fn brokers_are_independent_and_use_their_settings() {
    let first = Broker::start().unwrap();
    let second = Broker::start_with(&[("message.max.bytes", "100")]).unwrap();
    let mut first = connect(&first);
    let mut second = connect(&second);

    first.create_topic();
    assert_eq!(second.leader(), None);
    second.create_topic();

    let value = "x".repeat(200);
    assert_eq!(first.produce(&value), 0);
    assert_eq!(
        second.produce(&value),
        ottla_testing::ErrorCode::MessageTooLarge.code()
    );
}

#[tokio::test]
async fn all_operations_work_in_an_asynchronous_test() {
    let cluster = Cluster::start(2).unwrap();
    cluster.pause(1).unwrap();
    cluster.resume(1).unwrap();
    cluster.restart(2).unwrap();
    assert_eq!(connect_to_node(&cluster, 1).brokers(), [1, 2]);
}

fn open_files_in(dir: &Path) -> Vec<std::path::PathBuf> {
    let descriptors = fs::read_dir("/proc/self/fd").unwrap().flatten();
    let files = descriptors.filter_map(|entry| fs::read_link(entry.path()).ok());
    files.filter(|file| file.starts_with(dir)).collect()
}

#[test]
fn dropping_releases_data_and_files() {
    for brokers in [1, 3] {
        let cluster = Cluster::start(brokers).unwrap();
        let leader = connect_to_node(&cluster, 1).create_topic();
        until("the record is written", || {
            connect_to_node(&cluster, leader).produce("a") == 0
        });
        connect_to_node(&cluster, 1).find_coordinator(0, &"group".into());
        connect_to_node(&cluster, 1).find_coordinator(1, &"transaction".into());

        let dir = cluster.data_dir().to_owned();
        assert!(!open_files_in(&dir).is_empty());

        cluster.pause(1).unwrap();
        drop(cluster);
        assert!(!dir.exists());
        assert_eq!(open_files_in(&dir), [] as [&Path; 0], "{brokers} brokers");
    }
}

#[test]
fn a_killed_broker_restarts_with_its_port_and_data() {
    let broker = Broker::start_with(&ENDLESS_SESSIONS).unwrap();
    let mut client = connect(&broker);
    client.create_topic();
    assert_eq!(client.produce("before"), 0);

    broker.kill().unwrap();
    assert!(client.is_closed());
    assert!(TcpStream::connect(broker.bootstrap_servers()).is_err());
    let log_dir = broker.data_dir().join("node-1");
    assert!(log_dir.join("orders-0").exists() && !log_dir.join(".kafka_cleanshutdown").exists());

    broker.restart().unwrap();
    let mut client = connect(&broker);
    until("the record is written", || client.produce("after") == 0);
    assert_eq!(client.values(), ["before", "after"]);
}

#[test]
fn a_paused_broker_handles_requests_only_after_it_is_resumed() {
    let broker = Broker::start().unwrap();
    let mut client = connect(&broker);
    client.create_topic();

    broker.pause().unwrap();
    let resumed = client.send(12, &produce_request("resumed"));
    // Use the startup of another broker as a delay, during which the first broker would respond if
    // the pause had no effect.
    connect(&Broker::start().unwrap()).create_topic();
    assert!(!client.has_response());

    broker.resume().unwrap();
    client.receive::<ProduceRequest>(12, resumed);

    // A request that is waiting at a restart is never executed.
    broker.pause().unwrap();
    client.send(12, &produce_request("killed"));
    broker.restart().unwrap();
    let mut client = connect(&broker);
    until("the partition is readable", || {
        client.fetch().error_code == 0
    });
    assert_eq!(client.values(), ["resumed"]);
}

#[test]
fn a_paused_broker_is_fenced_and_returns() {
    let cluster = Cluster::start_with(2, &[("broker.session.timeout.ms", "1000")]).unwrap();
    let mut client = connect_to_node(&cluster, 1);

    cluster.pause(2).unwrap();
    until("broker 2 is fenced", || client.brokers() == [1]);

    cluster.resume(2).unwrap();
    until("broker 2 is unfenced", || client.brokers() == [1, 2]);
}

#[test]
fn killing_the_leader_moves_the_partition() {
    let cluster = Cluster::start_with(3, &ENDLESS_SESSIONS).unwrap();
    for id in 1..=3 {
        assert_eq!(connect_to_node(&cluster, id).brokers(), [1, 2, 3]);
    }

    let old = connect_to_node(&cluster, 1).create_topic();
    until("the record is written", || {
        connect_to_node(&cluster, old).produce("a") == 0
    });

    cluster.kill(old).unwrap();
    let new = connect_to_node(&cluster, old % 3 + 1).leader().unwrap();
    assert_ne!(new, old);

    let mut client = connect_to_node(&cluster, new);
    assert_eq!(client.produce("b"), 0);
    assert_eq!(client.values(), ["a", "b"]);

    cluster.restart(old).unwrap();
    assert_eq!(client.brokers(), [1, 2, 3]);
    until("the replica is in sync", || {
        client.metadata().topics[0].partitions[0].isr_nodes.len() == 3
    });
}

#[test]
fn all_brokers_can_be_killed_and_restarted() {
    let cluster = Cluster::start_with(3, &ENDLESS_SESSIONS).unwrap();
    let leader = connect_to_node(&cluster, 1).create_topic();
    until("the record is written", || {
        connect_to_node(&cluster, leader).produce("a") == 0
    });

    (1..=3).for_each(|id| cluster.kill(id).unwrap());
    (1..=3).rev().for_each(|id| cluster.restart(id).unwrap());

    until("the record is readable", || {
        let leader = connect_to_node(&cluster, 1).leader();
        leader.is_some_and(|id| connect_to_node(&cluster, id).values() == ["a"])
    });
}

#[test]
fn invalid_use_is_an_error() {
    let start_error =
        |brokers, key, value| Cluster::start_with(brokers, &[(key, value)]).err().unwrap();
    let cluster = Cluster::start(1).unwrap();
    cluster.kill(1).unwrap();

    for (error, expected) in [
        (
            start_error(0, "num.partitions", "1"),
            "1 to 32 brokers, not 0",
        ),
        (start_error(3, "num.partitions", "many"), "num.partitions"),
        (
            start_error(1, "log.dirs", "/data"),
            "log.dirs cannot be overridden",
        ),
        (cluster.kill(2).unwrap_err(), "there is no broker 2"),
        (cluster.restart(-1).unwrap_err(), "there is no broker -1"),
        (cluster.kill(1).unwrap_err(), "broker 1 was killed"),
        (cluster.pause(1).unwrap_err(), "broker 1 was killed"),
        (
            cluster.advance_clock(std::time::Duration::MAX).unwrap_err(),
            "at most 100 years",
        ),
    ] {
        assert!(error.to_string().contains(expected), "{error}");
    }
}

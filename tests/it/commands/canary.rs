//! Tests of `ottla canary`. Broker 4 is the canary. `compat/comparisons/migration/test_canary.py`
//! has brokers of Apache Kafka, and their metrics.

use std::fs;

use kafka_protocol::messages::ApiKey;
use serde_json::{Value, json};
use test_client::Client;

use super::scrub::{BATCH_BYTES, replicated, segment};
use super::{Commands, wait_until};

impl Commands {
    /// Waits until the only partition of `t` has this leader and these replicas.
    fn wait_for_placement(&self, leader: i32, replicas: &[i32]) {
        wait_until(|| {
            let (_, topics) = self.json("topic describe t");
            let partition = &topics[0]["partitions"][0];
            partition["leader"] == leader && partition["replicas"] == json!(replicas)
        });
    }

    fn problems(&self, options: &str) -> Value {
        let (code, mut report) = self.json(&format!("canary report 4 {options}"));
        assert_eq!(code == 0, report["problems"] == json!([]), "{report}");
        report["problems"].take()
    }
}

#[test]
fn each_stage_has_a_way_back() {
    let (_cluster, ottla) = replicated(&[]);
    ottla.fails("canary report 4", 1, "has no replica");
    ottla.fails("canary lead 4 t --yes", 1, "must follow the topic first");
    ottla.fails("canary follow 4 t", 2, "confirm the changes");

    for (command, leader, replicas) in [
        ("follow", 1, &[1, 2, 3, 4][..]),
        ("follow", 1, &[1, 2, 3, 4]),
        ("lead", 4, &[4, 1, 2, 3]),
        ("follow", 1, &[1, 2, 3, 4]),
    ] {
        ottla.ok(&format!("canary {command} 4 t --yes"));
        ottla.wait_for_placement(leader, replicas);
        ottla.ok("produce t more");
        wait_until(|| ottla.problems("") == json!([]));
    }

    ottla.fails("canary report 4 --since 1h", 1, "started only");

    let changes = ottla.ok("canary leave 4 t --yes");
    assert!(changes.contains("replication factor of t from 4 to 3"));
    ottla.wait_for_placement(1, &[1, 2, 3]);
}

#[test]
fn the_canary_stays_while_another_replica_is_down() {
    let (cluster, ottla) = replicated(&[]);
    ottla.ok("canary follow 4 t --yes");
    ottla.ok("canary lead 4 t --yes");
    cluster.kill(3).unwrap();

    ottla.fails("canary leave 4 t --yes", 1, "until broker 3 is in its ISR");
    ottla.ok("canary follow 4 t --yes");
    ottla.wait_for_placement(1, &[1, 2, 3, 4]);
}

#[test]
fn a_failed_canary_can_leave() {
    let (cluster, ottla) = replicated(&[]);
    ottla.ok("canary follow 4 t --yes");
    ottla.ok("canary lead 4 t --yes");
    cluster.kill(4).unwrap();

    let ottla = Commands(cluster.address(1).unwrap());
    ottla.fails("canary report 4", 1, "broker 4 is not running");
    ottla.ok("canary leave 4 t --yes");
    ottla.wait_for_placement(1, &[1, 2, 3]);
}

#[test]
fn the_report_finds_a_replica_that_differs() {
    let (cluster, ottla) = replicated(&[]);
    ottla.ok("canary follow 4 t --yes");
    wait_until(|| fs::read(segment(&cluster, 4)).ok() == fs::read(segment(&cluster, 1)).ok());

    cluster.kill(4).unwrap();
    let mut bytes = fs::read(segment(&cluster, 4)).unwrap();
    bytes.drain(BATCH_BYTES as usize..2 * BATCH_BYTES as usize);
    fs::write(segment(&cluster, 4), bytes).unwrap();
    cluster.restart(4).unwrap();

    let difference = json!("the replicas have 1 difference");
    wait_until(|| ottla.problems("").as_array().unwrap().contains(&difference));
    ottla.fails("canary report 4 --no-compare", 1, "the canary has crashed");
}

#[test]
fn the_report_finds_a_refused_client_and_a_removal_from_the_isr() {
    let (cluster, ottla) = replicated(&[("broker.session.timeout.ms", "2000")]);
    ottla.ok("canary follow 4 t --yes");

    Client::connect(ottla.0).send_body(ApiKey::Produce as i16, 2, 1, &[]);
    wait_until(|| {
        let (_, out, _) = ottla.spawn("canary report 4").finish();
        out.contains("unsupported version 2 of Produce")
    });

    let leader = Commands(cluster.address(1).unwrap());
    let isr = || leader.json("topic describe t").1[0]["partitions"][0]["isr"].take();
    let is_in_isr = || isr().as_array().unwrap().contains(&json!(4));
    cluster.pause(4).unwrap();
    wait_until(|| !is_in_isr());
    cluster.resume(4).unwrap();
    wait_until(is_in_isr);

    wait_until(|| {
        let (code, _, error) = ottla.spawn("canary report 4").finish();
        code == Some(1) && error.contains("was removed from an ISR")
    });
}

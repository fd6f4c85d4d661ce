//! Tests of clusters with damaged KRaft files (`docs/developing/repair.md`).

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use ottla_kraft::metadata_log::repair::manual;
use ottla_kraft::metadata_log::store::list_snapshots;

use crate::cluster::{
    controller_with, create, free_address, join_with, read, state, until, wait_until_led, write,
};
use crate::node::Node;
use crate::quorum::{quorum, start_three_with, start_together, wait_until_all_keep_up};
use crate::records::Topic;

pub const SEGMENT: &str = "00000000000000000000.log";
/// Otherwise, the Metadata requests of a test would create a lost topic again.
const NO_AUTO_CREATION: (&str, &str) = ("auto.create.topics.enable", "false");

pub fn log_dir(node: &Node) -> PathBuf {
    node.data().join("__cluster_metadata-0")
}

/// Flips a bit in the first occurrence of `text`.
pub fn damage(path: &Path, text: &str) {
    let bytes = fs::read(path).unwrap();
    let position = bytes
        .windows(text.len())
        .position(|window| window == text.as_bytes())
        .unwrap();

    fs::set_permissions(path, fs::Permissions::from_mode(0o600)).unwrap();
    let file = fs::OpenOptions::new().write(true).open(path).unwrap();
    std::os::unix::fs::FileExt::write_all_at(&file, &[bytes[position] ^ 1], position as u64)
        .unwrap();
}

fn create_with_record(node: &Node, name: &str, id: i32) -> Topic {
    let topic = create(&mut node.client(), name, &[id]);
    wait_until_led(&[node], &topic, id, &[id]);
    write(node, &topic, "kept");
    topic
}

#[test]
fn each_node_restores_its_files_in_a_rolling_restart() {
    let mut nodes = start_three_with(&[NO_AUTO_CREATION]);
    let topic = create_with_record(&nodes[0], "damaged-record", 1);

    for node in &mut nodes {
        until("the node has the topic", || state(node, &topic).is_some());
        let dir = log_dir(node);
        node.restart_after(|_| {
            damage(&dir.join(SEGMENT), "damaged-record");
            damage(&dir.join("quorum-state"), "leaderEpoch");
        });
        until("the repair is complete", || {
            !dir.join("lost-offset").exists()
        });
        wait_until_all_keep_up(node);
    }

    wait_until_led(&[&nodes[0], &nodes[1], &nodes[2]], &topic, 1, &[1]);
    assert_eq!(read(&nodes[0], &topic), ["kept"]);
}

/// Returns three stopped nodes. Only the first two have the records of the topic.
fn commit_without_the_third() -> (Vec<Node>, Topic) {
    let mut nodes = start_three_with(&[
        ("controller.quorum.election.timeout.ms", "300"),
        NO_AUTO_CREATION,
    ]);

    nodes[2].close();
    until("a leader is elected", || {
        (1..=2).contains(&quorum(&nodes[0]).leader_id.0)
    });
    let topic = create_with_record(&nodes[0], "on-two-voters", 1);
    until("both have the topic", || state(&nodes[1], &topic).is_some());
    nodes.iter_mut().for_each(Node::close);
    (nodes, topic)
}

#[test]
fn a_damaged_voter_does_not_elect_a_leader_that_lacks_its_records() {
    let (mut nodes, topic) = commit_without_the_third();
    damage(&log_dir(&nodes[1]).join(SEGMENT), "on-two-voters");

    let (intact, others) = nodes.split_at_mut(1);
    std::thread::scope(|scope| {
        scope.spawn(|| start_together(others));
        // Without the protection, the two would elect a leader in this time.
        std::thread::sleep(std::time::Duration::from_secs(4));
        intact[0].try_start().unwrap();
    });

    wait_until_led(&[&nodes[0], &nodes[1], &nodes[2]], &topic, 1, &[1]);
    assert_eq!(read(&nodes[0], &topic), ["kept"]);
}

#[test]
fn a_damaged_majority_continues_once_the_loss_is_accepted() {
    let (mut nodes, topic) = commit_without_the_third();
    for node in &nodes[..2] {
        damage(&log_dir(node).join(SEGMENT), "on-two-voters");
        manual::accept_loss(node.config()).unwrap();
    }

    start_together(&mut nodes);
    wait_until_all_keep_up(&nodes[0]);
    assert_eq!(state(&nodes[0], &topic), None);
}

#[test]
fn voters_whose_copies_end_before_a_committed_change_elect_a_leader() {
    let (mut nodes, topic) = commit_without_the_third();
    let name = b"on-two-voters";
    for node in &nodes[..2] {
        let path = log_dir(node).join(SEGMENT);
        let bytes = fs::read(&path).unwrap();
        let end = bytes.windows(name.len()).position(|found| found == name);
        fs::write(&path, &bytes[..end.unwrap()]).unwrap();
    }

    start_together(&mut nodes);

    wait_until_all_keep_up(&nodes[0]);
    assert_eq!(state(&nodes[0], &topic), None);
}

#[test]
fn a_broker_fetches_its_damaged_log_again() {
    let at = free_address();
    let _controller = controller_with(&at, "controller", &[]);
    let mut broker = join_with(&at, "2", &[]);
    let topic = create_with_record(&broker, "damaged-record", 2);

    let dir = log_dir(&broker);
    broker.restart_after(|_| {
        damage(&dir.join(SEGMENT), "damaged-record");
        fs::remove_file(dir.join("quorum-state.copy")).unwrap();
        fs::write(dir.join("quorum-state"), [0xff; 20]).unwrap();
    });

    wait_until_led(&[&broker], &topic, 2, &[2]);
    assert_eq!(read(&broker, &topic), ["kept"]);
}

#[test]
fn the_active_controller_replaces_damage_that_a_follower_needs() {
    let at = free_address();
    let mut controller = controller_with(&at, "broker,controller", &[]);
    let topic = create_with_record(&controller, "damaged-record", 1);
    let dir = log_dir(&controller);

    // The first broker needs a damaged segment.
    damage(&dir.join(SEGMENT), "damaged-record");
    let first = join_with(&at, "2", &[]);
    wait_until_led(&[&first], &topic, 1, &[1]);

    // The second broker needs a damaged snapshot.
    let (_, snapshot) = list_snapshots(&dir).unwrap().pop().unwrap();
    damage(&snapshot, "damaged-record");
    let second = join_with(&at, "3", &[]);
    wait_until_led(&[&second], &topic, 1, &[1]);

    controller.restart();
    wait_until_led(&[&controller], &topic, 1, &[1]);
    assert_eq!(read(&controller, &topic), ["kept"]);
}

//! Tests of `ottla broker maintenance` and `ottla cluster roll`.
//!
//! The command of a roll only creates a file with the id of the node. The test restarts the node
//! when it finds the file.

use std::path::Path;

use nix::sys::signal::Signal;
use tempfile::TempDir;

use super::{Commands, Running, wait_until};
use crate::cluster::{
    controller_with, create, create_with, free_address, join_with, state, wait_until_led,
};
use crate::node::Node;
use crate::quorum::{quorum, start_three_with};
use crate::records::Topic;

const NO_REBALANCE: (&str, &str) = ("auto.leader.rebalance.enable", "false");

/// Starts three combined nodes with a topic that needs two of them.
fn start() -> (Vec<Node>, Topic) {
    let nodes = start_three_with(&[NO_REBALANCE]);
    let topic = create_with(&mut nodes[0].client(), "t", &[1, 2, 3], 2);
    wait_for_all(&nodes, &topic, 1, &[1, 2, 3]);
    (nodes, topic)
}

fn wait_for_all(nodes: &[Node], topic: &Topic, leader: i32, isr: &[i32]) {
    let running: Vec<&Node> = nodes.iter().filter(|node| node.is_up()).collect();
    wait_until_led(&running, topic, leader, isr);
}

fn roll(commands: &Commands, dir: &TempDir, options: &str) -> Running {
    commands.spawn(&format!(
        "cluster roll --yes --exec >{}/{{id}} {options}",
        dir.path().display()
    ))
}

/// Waits until the roll has run the command for `count` nodes, and returns their ids.
fn requested(dir: &TempDir, count: usize) -> Vec<i32> {
    let files = || {
        std::fs::read_dir(dir.path())
            .unwrap()
            .map(|file| file.unwrap().path())
    };
    wait_until(|| files().count() >= count);

    let take = |path: &Path| {
        std::fs::remove_file(path).unwrap();
        path.file_name().unwrap().to_str().unwrap().parse().unwrap()
    };
    let mut ids: Vec<i32> = files().map(|path| take(&path)).collect();
    ids.sort_unstable();
    ids
}

fn restart(nodes: &mut [Node], id: i32) {
    nodes[usize::try_from(id - 1).unwrap()].restart();
}

fn wait_for_no_maintenance(commands: &Commands) {
    wait_until(|| {
        commands
            .ok("broker maintenance list")
            .starts_with("No node")
    });
}

#[test]
fn maintenance_is_a_lock_and_moves_the_leaders() {
    let (nodes, topic) = start();
    let commands = Commands(nodes[2].address());

    commands.fails(
        "broker maintenance begin 9",
        2,
        "no broker or voter with the id 9",
    );
    commands.fails("broker maintenance begin 1,2", 1, "t-0");

    let output = commands.ok("broker maintenance begin 1 --wait");
    assert!(output.starts_with("node 1 can be stopped"));
    wait_for_all(&nodes, &topic, 2, &[1, 2, 3]);
    let list = commands.ok("broker maintenance list -o json");
    assert!(list.contains("\"id\": 1"));

    commands.fails(
        "broker maintenance begin 2",
        1,
        "t-0; already in maintenance: 1",
    );
    // The controller makes the same check for other clients.
    commands.fails(
        "config set broker/default ottla.balancer.maintenance.2=9000000000000",
        1,
        "t-0",
    );

    commands.ok("broker maintenance end 1");
    wait_for_all(&nodes, &topic, 1, &[1, 2, 3]);

    // The controller accepts the second node only after it has deleted the expired directive of the
    // first.
    commands.ok("broker maintenance begin 1 --for 10s --wait");
    commands.ok("broker maintenance begin 2 --wait");
    wait_for_all(&nodes, &topic, 1, &[1, 2, 3]);
}

#[test]
fn the_controller_notices_a_voter_that_has_just_stopped() {
    let mut nodes = start_three_with(&[]);
    let leader = quorum(&nodes[0]).leader_id.0;
    let stopped = leader % 3 + 1;
    nodes[usize::try_from(stopped - 1).unwrap()].close();
    let commands = Commands(nodes[usize::try_from(leader - 1).unwrap()].address());

    let set =
        format!("config set broker/default ottla.balancer.maintenance.{leader}=9000000000000");
    commands.fails(&set, 1, "the quorum would lose its majority");
    commands.fails(
        &format!("broker maintenance begin {leader}"),
        1,
        "the quorum would lose its majority",
    );

    commands.ok(&format!("broker maintenance begin {stopped} --wait"));
    commands.fails(
        &format!("broker maintenance end {stopped} --wait 0"),
        1,
        &format!("broker {stopped}"),
    );
}

#[test]
fn a_roll_restarts_the_active_controller_last_and_returns_the_leaders() {
    let (mut nodes, topic) = start();
    let commands = Commands(nodes[0].address());
    let dir = TempDir::new().unwrap();

    let running = roll(&commands, &dir, "");
    let mut order = Vec::new();
    for _ in 0..3 {
        let ids = requested(&dir, 1);
        assert_eq!(ids.len(), 1);
        let is_active = quorum(&nodes[0]).leader_id.0 == ids[0];
        assert!(!is_active || order.len() == 2, "{order:?} {ids:?}");
        wait_until(|| {
            state(&nodes[0], &topic).is_some_and(|(leader, isr)| leader != ids[0] && isr.len() == 3)
        });

        restart(&mut nodes, ids[0]);
        order.extend(ids);
    }

    let (code, out, error) = running.finish();
    assert!(
        code == Some(0) && out.ends_with("restarted 3 nodes\n"),
        "{out}{error}"
    );
    order.sort_unstable();
    assert_eq!(order, [1, 2, 3]);
    wait_for_all(&nodes, &topic, 1, &[1, 2, 3]);
    wait_for_no_maintenance(&Commands(nodes[0].address()));
}

#[test]
fn a_roll_stops_at_a_failure_and_another_one_continues() {
    let (mut nodes, _topic) = start();
    let commands = Commands(nodes[0].address());
    let dir = TempDir::new().unwrap();

    commands.fails("cluster roll --exec true --yes", 2, "the same command");
    commands.fails("cluster roll --exec {id}", 2, "--yes");
    assert_eq!(
        commands.ok("cluster roll --exec {host}:{id} --nodes 2 --dry-run"),
        "node 2: 127.0.0.1:2\n"
    );

    let error = commands.fails(
        "cluster roll --exec false --nodes 2 --yes",
        1,
        "the command for node 2 has failed",
    );
    assert!(error.contains("run it again with: --nodes 2"), "{error}");
    wait_for_no_maintenance(&commands);

    // The command succeeds, but does not restart the node.
    let error = commands.fails(
        "cluster roll --exec true --nodes 2 --timeout 5s --yes",
        1,
        "node 2 has not restarted",
    );
    assert!(error.contains("the maintenance continues"), "{error}");

    let interrupted = roll(&commands, &dir, "--nodes 2");
    assert_eq!(requested(&dir, 1), [2]);
    interrupted.signal(Signal::SIGINT);
    assert_eq!(interrupted.finish().0, Some(130));
    // The restart may still happen.
    commands.fails("broker maintenance begin 3", 1, "already in maintenance: 2");

    // A roll does not shorten a maintenance.
    commands.ok("config set broker/default ottla.balancer.maintenance.2=9000000000000");
    let has_expiry = |text: &str| {
        commands
            .ok("broker maintenance list -o json")
            .contains(text)
    };
    wait_until(|| has_expiry("9000000000000"));
    commands.fails("cluster roll --exec false --nodes 2 --yes", 1, "has failed");
    wait_until(|| has_expiry("9000000000001"));
    commands.ok("broker maintenance end 2");
    wait_for_no_maintenance(&commands);

    // A killed roll leaves its directive, so the next one must begin with that node.
    let killed = roll(&commands, &dir, "--nodes 3");
    assert_eq!(requested(&dir, 1), [3]);
    drop(killed);
    nodes[2].close();
    wait_until(|| commands.ok("cluster brokers").contains("fenced"));

    let running = roll(&commands, &dir, "--nodes 2,3");
    for id in [3, 2] {
        assert_eq!(requested(&dir, 1), [id]);
        restart(&mut nodes, id);
    }
    let (code, _, error) = running.finish();
    assert_eq!(code, Some(0), "{error}");
}

#[test]
fn a_roll_by_rack_includes_a_dedicated_controller_and_skips_a_removed_broker() {
    let at = free_address();
    let mut nodes = vec![controller_with(&at, "controller", &[NO_REBALANCE])];
    for (id, rack) in [("2", "a"), ("3", "b"), ("4", "a"), ("5", "b"), ("6", "b")] {
        nodes.push(join_with(&at, id, &[("broker.rack", rack)]));
    }
    nodes[5].close();

    let spread = create_with(&mut nodes[1].client(), "spread", &[2, 3], 1);
    let in_one_rack = create(&mut nodes[1].client(), "in-one-rack", &[3, 5]);
    wait_for_all(&nodes[1..], &in_one_rack, 3, &[3, 5]);
    let commands = Commands(nodes[1].address());
    let dir = TempDir::new().unwrap();

    let error = commands.fails("cluster roll --exec {id} --yes", 1, "--allow-unavailable");
    assert!(error.contains("in-one-rack-0"), "{error}");
    commands.fails(
        "cluster roll --exec {id} --nodes 1 --yes",
        1,
        "fewer than 3 voters",
    );

    let running = roll(&commands, &dir, "--by-rack --allow-unavailable");
    for step in [&[2, 4][..], &[3], &[5], &[1]] {
        assert_eq!(requested(&dir, step.len()), step);
        step.iter().for_each(|id| restart(&mut nodes, *id));
    }
    let (code, _, error) = running.finish();
    assert!(
        code == Some(0) && error.contains("broker 6 is skipped"),
        "{error}"
    );
    wait_for_all(&nodes[1..], &spread, 2, &[2, 3]);
}

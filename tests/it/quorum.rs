//! Tests with several controllers: acknowledged changes outlive the active controller, and a
//! restarted controller catches up.

use std::sync::Arc;

use bytes::Bytes;
use kafka_protocol::messages::describe_quorum_request::{PartitionData, TopicData};
use kafka_protocol::messages::describe_quorum_response;
use kafka_protocol::messages::{DescribeQuorumRequest, EnvelopeRequest, TopicName};
use kafka_protocol::protocol::StrBytes;
use ottla_base::ErrorCode;
use ottla_broker::Environment;
use ottla_kraft::metadata_log::batches::{Entry, decode_first};
use ottla_kraft::metadata_log::quorum_state::QuorumState;
use ottla_metadata::Record;
use ottla_storage::disk::DiskOp;
use test_client::Client;

use crate::cluster::{
    INTERNAL, NO_CONTROLLED_SHUTDOWN, controller_with, create, free_address, join_with, read,
    until, wait_until_led, write,
};
use crate::frozen_dir::{Freezer, Thaw};
use crate::node::Node;
use crate::records::Topic;

const IDS: [i32; 3] = [1, 2, 3];

fn start(id: i32, at: &str, voters: &str, settings: &[(&str, &str)]) -> Node {
    let id = id.to_string();
    let listeners = format!("PLAINTEXT://127.0.0.1:0,CONTROLLER://{at}");
    let own = [
        ("process.roles", "broker,controller"),
        ("node.id", id.as_str()),
        ("listeners", &listeners),
        ("controller.quorum.voters", voters),
    ];
    Node::start_with(&[&INTERNAL[..], &own, settings].concat())
}

/// Returns the leader and the voters of the quorum, as the active controller reports them through a
/// broker.
pub fn quorum(node: &Node) -> describe_quorum_response::PartitionData {
    let topic = TopicData::default()
        .with_topic_name(TopicName(StrBytes::from_static_str("__cluster_metadata")))
        .with_partitions(vec![PartitionData::default()]);
    let response = node.client().call(
        2,
        &DescribeQuorumRequest::default().with_topics(vec![topic]),
    );
    response.topics[0].partitions[0].clone()
}

/// Sends a forwarded DescribeQuorum request to a controller and returns its error code.
fn pass_on(node: &Node) -> i16 {
    let request = EnvelopeRequest::default()
        .with_request_data(Bytes::from_static(&[
            0, 55, 0, 0, 0, 0, 0, 1, 0xff, 0xff, 0, 0, 0,
        ]))
        .with_request_principal(Some(Bytes::from_static(b"\0\0\x05User\x0aANONYMOUS\0\0")))
        .with_client_host_address(Bytes::from_static(&[127, 0, 0, 1]));
    let mut client = Client::connect(node.controller_address());
    client.call(0, &request).error_code
}

/// Waits until all three voters are less than ten records behind the high watermark.
pub fn wait_until_all_keep_up(node: &Node) {
    until("every voter has the log", || {
        let described = quorum(node);
        let keeps_up = |voter: &describe_quorum_response::ReplicaState| {
            voter.log_end_offset >= 0 && described.high_watermark - voter.log_end_offset < 10
        };
        described.error_code == 0
            && described.current_voters.len() == 3
            && described.current_voters.iter().all(keeps_up)
    });
}

fn start_three() -> Vec<Node> {
    start_three_with(&[])
}

/// Starts three nodes that are both brokers and voters, in the order of [`IDS`].
pub fn start_three_with(settings: &[(&str, &str)]) -> Vec<Node> {
    let at = IDS.map(|_| free_address());
    let voters: Vec<String> = IDS
        .iter()
        .zip(&at)
        .map(|(id, at)| format!("{id}@{at}"))
        .collect();
    let voters = voters.join(",");

    // A start completes only when a majority of the nodes is running, so start them in parallel.
    let nodes: Vec<Node> = std::thread::scope(|scope| {
        let starts: Vec<_> = IDS
            .iter()
            .zip(&at)
            .map(|(id, at)| scope.spawn(|| start(*id, at, &voters, settings)))
            .collect();
        starts
            .into_iter()
            .map(|start| start.join().unwrap())
            .collect()
    });

    wait_until_all_keep_up(&nodes[0]);
    nodes
}

#[test]
fn three_nodes_elect_another_when_the_disk_of_their_leader_hangs() {
    let mut nodes = start_three();
    let freezer = Arc::new(Freezer::default());
    for node in &mut nodes {
        node.restart_in(Environment {
            faults: Some(freezer.clone()),
            ..Environment::default()
        });
    }
    let _thaw = Thaw(freezer.clone());
    wait_until_all_keep_up(&nodes[0]);

    let before = quorum(&nodes[0]);
    let leader = IDS.iter().position(|id| *id == before.leader_id.0).unwrap();
    let others: Vec<usize> = (0..3).filter(|index| *index != leader).collect();

    // Only fsync hangs: the process still responds to requests, but its writes do not become
    // durable.
    freezer.freeze(&nodes[leader].data(), &[DiskOp::Sync, DiskOp::SyncDir]);
    until("another controller leads", || {
        let now = quorum(&nodes[others[0]]);
        now.error_code == 0
            && now.leader_id != before.leader_id
            && now.leader_epoch > before.leader_epoch
    });

    let ids: Vec<i32> = others.iter().map(|index| IDS[*index]).collect();
    let topic = create(&mut nodes[others[0]].client(), "without-the-leader", &ids);
    wait_until_led(
        &[&nodes[others[0]], &nodes[others[1]]],
        &topic,
        ids[0],
        &ids,
    );
    assert_eq!(pass_on(&nodes[leader]), ErrorCode::NotController.code());

    freezer.thaw();
    // Wait until the old leader follows the new one and has replicated its records.
    wait_until_led(&[&nodes[leader]], &topic, ids[0], &ids);
    wait_until_all_keep_up(&nodes[leader]);
}

#[test]
fn three_nodes_elect_another_when_their_leader_stops() {
    let mut nodes = start_three();
    let names = ["first", "second", "third"];
    let mut epoch = 0;
    for round in 0..names.len() {
        let described = quorum(&nodes[round]);
        assert!(
            described.leader_epoch > epoch,
            "another leadership each time"
        );
        epoch = described.leader_epoch;

        let leader = IDS
            .iter()
            .position(|id| *id == described.leader_id.0)
            .unwrap();
        let others: Vec<usize> = (0..3).filter(|index| *index != leader).collect();
        until("who does not lead sends brokers on", || {
            ErrorCode::NotController.code() == pass_on(&nodes[others[0]])
        });

        nodes[leader].close();
        let ids: Vec<i32> = others.iter().map(|index| IDS[*index]).collect();
        let topic = create(&mut nodes[others[0]].client(), names[round], &ids);
        wait_until_led(
            &[&nodes[others[0]], &nodes[others[1]]],
            &topic,
            ids[0],
            &ids,
        );
        write(&nodes[others[0]], &topic, names[round]);
        assert_eq!(read(&nodes[others[0]], &topic), [names[round]]);

        nodes[leader].restart();
        // Wait until the restarted node has replicated the metadata of the topic that was created
        // while it was down.
        wait_until_led(&[&nodes[leader]], &topic, ids[0], &ids);
        wait_until_all_keep_up(&nodes[leader]);
    }
}

/// Returns the number of RegisterController records in the metadata log of a node.
fn registrations(node: &Node) -> usize {
    let segment = node
        .data()
        .join("__cluster_metadata-0/00000000000000000000.log");
    let log = std::fs::read(segment).unwrap();

    let mut rest = &log[..];
    let mut count = 0;
    while let Ok(Some((header, entries))) = decode_first(rest) {
        let is_registration =
            |entry: &&Entry| matches!(entry, Entry::Record(Record::RegisterController(_)));
        count += entries.iter().filter(is_registration).count();
        rest = &rest[header.size_bytes()..];
    }
    count
}

#[test]
fn each_controller_process_registers_once() {
    let nodes = start_three();
    until("all controllers are registered", || {
        registrations(&nodes[0]) >= 3
    });

    // Standby controllers check their registration every second. The leader appends two NoOpRecords
    // per second.
    let end = quorum(&nodes[0]).high_watermark;
    until("the log grows", || {
        quorum(&nodes[0]).high_watermark >= end + 6
    });
    assert_eq!(registrations(&nodes[0]), 3);
}

#[test]
fn a_voter_with_a_new_disk_is_described_by_its_latest_fetch() {
    let mut nodes = start_three();
    let leader = IDS
        .iter()
        .position(|id| *id == quorum(&nodes[0]).leader_id.0)
        .unwrap();
    let follower = (leader + 1) % 3;

    // The leader sorts its followers by their random directory ids.
    for _ in 0..3 {
        nodes[follower].replace_disk();
        let end = quorum(&nodes[leader]).high_watermark;
        nodes[follower].try_start().unwrap();
        until("the voter is described with its new log", || {
            let voters = quorum(&nodes[leader]).current_voters;
            voters.len() == 3 && voters[follower].log_end_offset > end
        });
    }
}

/// Each fetch returns one batch, so the first high watermark of the new leader covers only its
/// LeaderChange record.
#[test]
fn a_new_leader_loads_its_logs_with_all_committed_metadata() {
    let mut nodes = start_three_with(&[("controller.quorum.fetch.max.bytes", "1")]);
    let topics = IDS.map(|id| create(&mut nodes[0].client(), &format!("on-{id}"), &[id]));
    for ((node, topic), id) in nodes.iter().zip(&topics).zip(IDS) {
        wait_until_led(&[node], topic, id, &[id]);
        write(node, topic, "old");
    }

    nodes.iter_mut().for_each(Node::close);
    start_together(&mut nodes);

    for ((node, topic), id) in nodes.iter().zip(&topics).zip(IDS) {
        wait_until_led(&[node], topic, id, &[id]);
        assert_eq!(read(node, topic), ["old"]);
    }
}

/// Writes a record to a topic on the third node, stops all nodes, and replaces the disks of the
/// other two.
fn lose_two_disks(settings: &[(&str, &str)]) -> (Vec<Node>, Topic) {
    let mut nodes = start_three_with(settings);
    let topic = create(&mut nodes[2].client(), "kept", &[3]);
    wait_until_led(&[&nodes[2]], &topic, 3, &[3]);
    write(&nodes[2], &topic, "old");

    nodes[2].close();
    nodes[0].replace_disk();
    nodes[1].replace_disk();
    (nodes, topic)
}

/// Starts closed nodes in parallel, because a start completes only when the quorum has a leader.
pub fn start_together(nodes: &mut [Node]) {
    std::thread::scope(|scope| {
        for node in nodes {
            scope.spawn(|| node.try_start().unwrap());
        }
    });
}

#[test]
fn voters_with_new_disks_wait_for_the_voter_that_has_the_metadata() {
    // Without the first setting, the two would elect a leader long before the third starts.
    let (mut nodes, topic) = lose_two_disks(&[
        ("ottla.first.election.requires.all.voters", "true"),
        ("controller.quorum.election.timeout.ms", "300"),
    ]);

    let (new, intact) = nodes.split_at_mut(2);
    std::thread::scope(|scope| {
        scope.spawn(|| start_together(new));
        std::thread::sleep(std::time::Duration::from_secs(2));
        intact[0].try_start().unwrap();
    });

    wait_until_led(&[&nodes[0], &nodes[2]], &topic, 3, &[3]);
    assert_eq!(read(&nodes[2], &topic), ["old"]);
}

#[test]
fn a_voter_keeps_its_data_if_the_majority_has_started_a_new_log() {
    let (mut nodes, topic) = lose_two_disks(&[NO_CONTROLLED_SHUTDOWN]);
    start_together(&mut nodes[..2]);

    // The new log must have the higher epoch. Otherwise the third node may win an election, and the
    // others stop.
    let epoch_of = |node: &Node| {
        let state = QuorumState::read(&node.data().join("__cluster_metadata-0"));
        state.unwrap().unwrap().leader_epoch
    };
    while epoch_of(&nodes[0]) <= epoch_of(&nodes[2]) {
        nodes[..2].iter_mut().for_each(Node::close);
        start_together(&mut nodes[..2]);
    }

    let refusal = nodes[2].try_start().unwrap_err();
    assert!(refusal.contains("the controller stopped"), "{refusal}");

    // A single voter with a new disk can only elect the third node.
    nodes[0].replace_disk();
    nodes[1].replace_disk();
    start_together(&mut nodes[1..]);
    wait_until_led(&[&nodes[2]], &topic, 3, &[3]);
    assert_eq!(read(&nodes[2], &topic), ["old"]);
}

#[test]
fn brokers_keep_their_data_if_the_controller_has_a_new_disk() {
    let at = free_address();
    let mut controller = controller_with(
        &at,
        "controller",
        &[("metadata.max.idle.interval.ms", "20")],
    );
    let mut stopped = join_with(&at, "2", &[]);
    let running = join_with(&at, "3", &[]);
    let topic = create(&mut stopped.client(), "kept", &[2]);
    wait_until_led(&[&stopped], &topic, 2, &[2]);
    stopped.close();

    let end = quorum(&running).high_watermark;
    controller.replace_disk();
    controller.try_start().unwrap();
    until("the running broker stops", || running.has_failed());

    // The new log has the same epoch and is longer, so the Fetch request of the broker shows no
    // divergence.
    let new = join_with(&at, "4", &[]);
    until("the new log is longer", || {
        quorum(&new).high_watermark > end
    });
    let refusal = stopped.try_start().unwrap_err();
    assert!(
        refusal.contains("lacks metadata that was committed"),
        "{refusal}"
    );

    std::fs::remove_dir_all(stopped.data().join("__cluster_metadata-0")).unwrap();
    let refusal = stopped.try_start().unwrap_err();
    assert!(
        refusal.contains("neither broker 2 nor any of its partitions"),
        "{refusal}"
    );
    assert!(stopped.data().join("kept-0").exists());
}

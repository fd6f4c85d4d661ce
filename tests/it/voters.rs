//! Tests for changing the voters of a running quorum: it grows from one node to three and shrinks
//! to a different one, without restarts.

use kafka_protocol::messages::add_raft_voter_request::Listener;
use kafka_protocol::messages::describe_quorum_response::ReplicaState;
use kafka_protocol::messages::update_features_request::FeatureUpdateKey;
use kafka_protocol::messages::{
    AddRaftVoterRequest, RemoveRaftVoterRequest, UpdateFeaturesRequest,
};
use kafka_protocol::protocol::StrBytes;
use ottla_base::{ErrorCode, Uuid};
use ottla_kraft::metadata_log::repair::manual;

use crate::cluster::{
    INTERNAL, NO_CONTROLLED_SHUTDOWN, create, free_address, read, until, wait_until_led, write,
};
use crate::metadata_damage::{SEGMENT, damage, log_dir};
use crate::node::Node;
use crate::quorum::{quorum, start_together};

/// Returns the settings of a node that is both controller and broker. `controllers` is the setting
/// with the addresses of the controllers.
fn settings<'a>(
    id: &'a str,
    listeners: &'a str,
    controllers: (&'a str, &'a str),
) -> Vec<(&'a str, &'a str)> {
    let node = [
        ("process.roles", "broker,controller"),
        ("node.id", id),
        ("listeners", listeners),
        controllers,
    ];
    [&INTERNAL[..], &node].concat()
}

fn listeners(at: &str) -> String {
    format!("PLAINTEXT://127.0.0.1:0,CONTROLLER://{at}")
}

/// Starts a node that is not a voter and follows the controller at `bootstrap`.
fn join(id: i32, at: &str, bootstrap: &str, auto_join: &str) -> Node {
    let id = id.to_string();
    let listeners = listeners(at);
    let controllers = ("controller.quorum.bootstrap.servers", bootstrap);
    let mut settings = settings(&id, &listeners, controllers);
    settings.push(("controller.quorum.auto.join.enable", auto_join));
    Node::start_without_vote(&settings)
}

fn ids(replicas: &[ReplicaState]) -> Vec<i32> {
    let mut ids: Vec<i32> = replicas
        .iter()
        .map(|replica| replica.replica_id.0)
        .collect();
    ids.sort_unstable();
    ids
}

/// Returns the `directory.id` of a node as the leader reports it.
fn directory_id(through: &Node, id: i32) -> Uuid {
    let mut found = None;
    until("the leader knows the node", || {
        let described = quorum(through);
        let mut replicas = described.current_voters.iter().chain(&described.observers);
        found = replicas.find(|replica| replica.replica_id.0 == id).cloned();
        found.is_some()
    });
    found.unwrap().replica_directory_id
}

/// Repeats a request while it fails with REQUEST_TIMED_OUT, with which Kafka's leader reports that
/// it is not ready yet.
fn again(what: &str, mut ask: impl FnMut() -> i16) -> i16 {
    let mut code = 0;
    until(what, || {
        code = ask();
        code != ErrorCode::RequestTimedOut.code()
    });
    code
}

fn add(through: &Node, id: i32, at: &str) -> i16 {
    let (host, port) = at.split_once(':').unwrap();
    let listener = Listener::default()
        .with_name(StrBytes::from_static_str("CONTROLLER"))
        .with_host(StrBytes::from_string(host.to_owned()))
        .with_port(port.parse().unwrap());
    let request = AddRaftVoterRequest::default()
        .with_cluster_id(None)
        .with_timeout_ms(5000)
        .with_voter_id(id)
        .with_voter_directory_id(directory_id(through, id))
        .with_listeners(vec![listener]);

    again("a voter is added", || {
        through.client().call(0, &request).error_code
    })
}

fn remove(through: &Node, id: i32) -> i16 {
    let request = RemoveRaftVoterRequest::default()
        .with_cluster_id(None)
        .with_voter_id(id)
        .with_voter_directory_id(directory_id(through, id));
    again("a voter is removed", || {
        through.client().call(0, &request).error_code
    })
}

fn wait_for_voters(through: &Node, wanted: &[i32]) {
    until(&format!("voters {wanted:?}"), || {
        let described = quorum(through);
        described.error_code == 0 && ids(&described.current_voters) == wanted
    });
}

#[test]
fn one_node_grows_to_three_and_shrinks_to_another_one() {
    let at = [1, 2, 3].map(|_| free_address());
    let own = listeners(&at[0]);
    let mut first = Node::start_with(&settings(
        "1",
        &own,
        ("controller.quorum.bootstrap.servers", &at[0]),
    ));
    let alone = create(&mut first.client(), "alone", &[1]);
    write(&first, &alone, "a");
    assert_eq!(
        remove(&first, 1),
        ErrorCode::VoterNotFound.code(),
        "the last voter cannot be removed"
    );

    let second = join(2, &at[1], &at[0], "false");
    assert_eq!(add(&first, 2, &at[1]), 0);
    assert_eq!(add(&second, 2, &at[1]), ErrorCode::DuplicateVoter.code());
    let third = join(3, &at[2], &at[0], "false");
    assert_eq!(add(&second, 3, &at[2]), 0, "any broker passes it on");
    wait_for_voters(&third, &[1, 2, 3]);

    let shared = create(&mut first.client(), "shared", &[1, 2, 3]);
    wait_until_led(&[&first, &second, &third], &shared, 1, &[1, 2, 3]);
    write(&first, &shared, "b");

    // Remove the leader from the voters: the other voters elect a new one, and the removed node
    // continues as an observer.
    assert_eq!(quorum(&first).leader_id.0, 1);
    assert_eq!(remove(&second, 1), 0);
    wait_for_voters(&first, &[2, 3]);
    let later = create(&mut first.client(), "later", &[1, 2]);
    wait_until_led(&[&first, &second], &later, 1, &[1, 2]);
    first.close();

    let leader = quorum(&second).leader_id.0;
    assert_eq!(remove(&second, leader), 0);
    let (mut left, mut gone, left_id) = match leader {
        2 => (third, second, 3),
        _ => (second, third, 2),
    };
    wait_for_voters(&left, &[left_id]);
    gone.close();

    let last = create(&mut left.client(), "last", &[left_id]);
    write(&left, &last, "c");
    left.restart();
    wait_until_led(&[&left], &last, left_id, &[left_id]);
    assert_eq!(read(&left, &last), ["c"]);
    wait_until_led(&[&left], &shared, left_id, &[left_id]);
    assert_eq!(read(&left, &shared), ["b"]);
}

#[test]
fn a_voter_that_gives_up_the_records_of_the_other_voters_does_not_elect_itself() {
    let at = [1, 2].map(|_| free_address());
    let own = listeners(&at[0]);
    let known = ("controller.quorum.bootstrap.servers", &*at[0]);
    let first = Node::start_with(&settings("1", &own, known));
    let topic = create(&mut first.client(), "before-the-second-voter", &[1]);
    write(&first, &topic, "kept");

    let second = join(2, &at[1], &at[0], "false");
    assert_eq!(add(&first, 2, &at[1]), 0);
    let mut nodes = [second, first];
    nodes.iter_mut().for_each(Node::close);

    damage(&log_dir(&nodes[1]).join(SEGMENT), "before-the-second-voter");
    manual::accept_loss(nodes[1].config()).unwrap();
    start_together(&mut nodes);
    wait_until_led(&[&nodes[0], &nodes[1]], &topic, 1, &[1]);
    assert_eq!(read(&nodes[1], &topic), ["kept"]);

    // No voter has the records any more.
    nodes.iter_mut().for_each(Node::close);
    let first = &mut nodes[1];
    damage(&log_dir(first).join(SEGMENT), "before-the-second-voter");
    for _ in 0..2 {
        manual::accept_loss(first.config()).unwrap();
    }

    first.try_start().unwrap();
    wait_for_voters(first, &[1]);
}

/// Tests automatic joining (KIP-1186), and the upgrade of a cluster whose voters are in
/// `controller.quorum.voters`.
#[test]
fn a_quorum_of_settings_is_upgraded_and_joined() {
    let at = [1, 2].map(|_| free_address());
    let own = listeners(&at[0]);
    let voters = format!("1@{}", at[0]);
    let mut first_settings = settings("1", &own, ("controller.quorum.voters", &voters));
    first_settings.push(NO_CONTROLLED_SHUTDOWN);
    let mut first = Node::start_with(&first_settings);

    let upgrade = |validate_only| {
        let update = FeatureUpdateKey::default()
            .with_feature(StrBytes::from_static_str("kraft.version"))
            .with_max_version_level(1)
            .with_upgrade_type(1);
        let request = UpdateFeaturesRequest::default()
            .with_timeout_ms(5000)
            .with_feature_updates(vec![update])
            .with_validate_only(validate_only);
        let response = first.client().call(2, &request);
        (response.error_code, response.error_message)
    };

    assert_eq!(upgrade(true), (0, None));
    let why = "who votes by a setting is known without a directory";
    assert_eq!(remove(&first, 1), ErrorCode::InvalidRequest.code(), "{why}");
    assert_eq!(upgrade(false), (0, None));
    assert_eq!(remove(&first, 1), ErrorCode::VoterNotFound.code());

    let mut second = join(2, &at[1], &at[0], "true");
    wait_for_voters(&first, &[1, 2]);

    // After a restart, both nodes read the voters from their own log.
    second.close();
    first.close();
    let restarted = std::thread::scope(|scope| {
        let starts = [&mut first, &mut second].map(|node| scope.spawn(move || node.restart()));
        starts.map(|start| start.join().is_ok())
    });
    assert_eq!(restarted, [true, true]);
    wait_for_voters(&second, &[1, 2]);

    // A removed controller joins again only after a restart (decision 37).
    let both = create(&mut first.client(), "both", &[1, 2]);
    wait_until_led(&[&first, &second], &both, 1, &[1, 2]);
    assert_eq!(remove(&first, 2), 0);
    wait_for_voters(&first, &[1]);

    // A controller would request to join within `controller.quorum.fetch.timeout.ms`.
    std::thread::sleep(std::time::Duration::from_secs(5));
    assert_eq!(ids(&quorum(&first).current_voters), [1]);

    second.restart();
    wait_for_voters(&first, &[1, 2]);
}

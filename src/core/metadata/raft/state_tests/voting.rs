//! Tests of votes in each state, of the accepted leaders, and of the responses.

use super::*;
use crate::raft::FetchFrom;

/// The high watermark in the responses of the leader. Its value does not affect these tests.
const HIGH_WATERMARK: i64 = 3;
/// Delay of the first voter's pre-vote after the leader has refused a connection.
const REFUSAL_DELAY_MS: i64 = 20;

type NodeFactory = fn() -> Node;

/// A follower that has received a response from its leader.
fn active_follower() -> Node {
    let mut node = Node::follower();
    node.quorum.fetched(node.now, Some(HIGH_WATERMARK));
    node
}

/// A prospective node that still knows its leader, because its fetch timeout has expired.
fn prospective_with_leader() -> Node {
    let mut node = active_follower();
    node.pass(FETCH_MS);
    node
}

/// A node without a leader that has voted for node `id`.
fn voted(id: i32) -> Node {
    Node::start(saved(None, Some(id)), voters(&[1, 2, 3]))
}

/// Asserts that the last step has sent pre-vote requests to both other voters, and nothing else.
#[track_caller]
fn assert_requests_pre_votes(node: &Node, epoch: i32) {
    let request = Request::Vote {
        epoch,
        last_epoch: EPOCH - 1,
        end_offset: END,
        pre_vote: true,
    };
    assert_eq!(node.sent(), [(2, &request), (3, &request)]);
}

/// Asserts that the last step has sent vote requests to both other voters, and nothing else.
#[track_caller]
fn assert_requests_votes(node: &Node, epoch: i32) {
    let request = Request::Vote {
        epoch,
        last_epoch: EPOCH - 1,
        end_offset: END,
        pre_vote: false,
    };
    assert_eq!(node.sent(), [(2, &request), (3, &request)]);
}

/// Passes a Fetch response that names a leader to the node. Returns whether the node may use the
/// records of the response.
fn receive_fetch_response(node: &mut Node, error: ErrorCode, epoch: i32, leader_id: i32) -> bool {
    let response = PartitionResponse {
        epoch,
        leader_id: Some(leader_id),
        ..node.response(error)
    };
    let (is_valid, actions) = node.quorum.update_leader(node.now, &response);
    node.actions = actions;
    is_valid
}

#[test]
fn each_state_votes_as_it_does_in_apache_kafka() {
    let states: [(&str, NodeFactory, bool, bool); 11] = [
        // State, whether it grants a pre-vote, and whether it grants a vote.
        ("unattached", Node::unattached, true, true),
        ("has voted for another", || voted(2), true, false),
        ("has voted for it", || voted(3), true, true),
        ("follower that has not fetched", Node::follower, true, false),
        ("follower", active_follower, false, false),
        ("prospective", Node::prospective, true, true),
        (
            "prospective with a leader",
            prospective_with_leader,
            true,
            false,
        ),
        ("candidate", Node::candidate, true, false),
        ("candidate before a restart", || voted(1), true, false),
        ("leader", Node::leader, false, false),
        ("resigned", Node::resigned, true, false),
    ];

    for (name, state, grants_pre_vote, grants_vote) in states {
        assert_eq!(
            state().votes(pre_vote(EPOCH)),
            (ErrorCode::None, grants_pre_vote),
            "{name}, pre-vote"
        );
        assert_eq!(
            state().votes(vote(EPOCH)),
            (ErrorCode::None, grants_vote),
            "{name}"
        );
        assert_eq!(
            state().votes(vote(EPOCH + 1)),
            (ErrorCode::None, true),
            "{name}, new epoch"
        );
        assert_eq!(
            state().votes(pre_vote(EPOCH + 1)),
            (ErrorCode::None, true),
            "{name}, pre-vote in a new epoch"
        );

        let behind = VoteRequest {
            end_offset: END - 1,
            ..vote(EPOCH + 1)
        };
        let mut node = state();
        assert_eq!(
            node.votes(behind),
            (ErrorCode::None, false),
            "{name}, shorter log"
        );
        assert_eq!(
            node.quorum.leader(),
            (EPOCH + 1, None),
            "{name} adopts the epoch despite the rejection"
        );
    }
}

#[test]
fn a_vote_is_saved_before_it_is_given() {
    let mut node = Node::unattached();
    node.votes(vote(EPOCH));
    assert_eq!(
        node.actions.first(),
        Some(&Action::Save(saved(None, Some(3))))
    );

    let other = VoteRequest {
        candidate: key(2),
        ..vote(EPOCH)
    };
    assert_eq!(node.votes(other), (ErrorCode::None, false));

    let new_disk = VoteRequest {
        candidate: ReplicaKey {
            id: 3,
            directory_id: key(9).directory_id,
        },
        ..vote(EPOCH)
    };
    assert_eq!(
        node.votes(new_disk),
        (ErrorCode::None, false),
        "that is another replica"
    );
}

#[test]
fn votes_are_refused_with_apache_kafkas_errors() {
    let assert_refused = |epoch, change: fn(&mut VoteRequest), error| {
        let mut request = vote(epoch);
        change(&mut request);
        let mut node = Node::follower();
        let (response, _) = node.quorum.vote(node.now, &request);
        assert_eq!(
            (response.error, response.vote_granted),
            (error, false),
            "{request:?}"
        );
        response
    };

    let response = assert_refused(
        EPOCH - 1,
        |request| request.last_epoch = 0,
        ErrorCode::FencedLeaderEpoch,
    );
    assert_eq!((response.epoch, response.leader_id), (EPOCH, Some(2)));
    assert_eq!(
        response.address.map(|address| address.host).as_deref(),
        Some("node-2")
    );

    assert_refused(
        EPOCH,
        |request| request.last_epoch = EPOCH,
        ErrorCode::InvalidRequest,
    );
    assert_refused(
        EPOCH,
        |request| request.last_epoch = -1,
        ErrorCode::InvalidRequest,
    );
    assert_refused(
        EPOCH,
        |request| request.end_offset = -1,
        ErrorCode::InvalidRequest,
    );
    assert_refused(
        EPOCH,
        |request| request.candidate.id = -1,
        ErrorCode::InvalidRequest,
    );
    // Invalid requests are rejected in any epoch.
    assert_refused(
        EPOCH - 1,
        |request| request.end_offset = -1,
        ErrorCode::InvalidRequest,
    );

    // The node adopts the epoch of the candidate, although the request is addressed to another
    // voter.
    let response = assert_refused(
        EPOCH + 1,
        |request| request.voter = Some(key(2)),
        ErrorCode::InvalidVoterKey,
    );
    assert_eq!((response.epoch, response.leader_id), (EPOCH + 1, None));

    let old_disk = |request: &mut VoteRequest| {
        request.voter = Some(ReplicaKey {
            id: 1,
            directory_id: key(7).directory_id,
        });
    };
    assert_refused(EPOCH + 1, old_disk, ErrorCode::InvalidVoterKey);

    // In a pre-vote the candidate still has the epoch of its last records.
    let mut node = Node::unattached();
    let request = VoteRequest {
        last_epoch: EPOCH,
        ..pre_vote(EPOCH)
    };
    assert_eq!(node.votes(request), (ErrorCode::None, true));
}

#[test]
fn version_0_names_neither_voter_nor_directories() {
    let request = VoteRequest {
        voter: None,
        candidate: ReplicaKey {
            id: 3,
            directory_id: Uuid::nil(),
        },
        ..vote(EPOCH)
    };
    let mut node = Node::unattached();

    assert_eq!(node.votes(request), (ErrorCode::None, true));
    assert_eq!(
        node.votes(request),
        (ErrorCode::None, true),
        "repeated request"
    );
}

#[test]
fn nodes_follow_an_announced_leader() {
    let mut node = Node::unattached();
    assert_eq!(node.begins(claim(EPOCH, 2)), ErrorCode::None);
    assert_eq!(node.quorum.leader(), (EPOCH, Some(2)));
    assert!(matches!(
        node.actions[..],
        [Action::Save(_), Action::Follow { leader_id: 2, .. }]
    ));

    assert_eq!(node.begins(claim(EPOCH, 2)), ErrorCode::None);
    assert_eq!(node.actions, [], "a repeated request causes no actions");

    assert_eq!(
        node.begins(claim(EPOCH - 1, 3)),
        ErrorCode::FencedLeaderEpoch
    );
    assert_eq!(node.begins(claim(EPOCH, -1)), ErrorCode::InvalidRequest);

    // A second leader in the same epoch: Apache Kafka's nodes terminate in this case.
    assert_eq!(
        node.begins(claim(EPOCH, 3)),
        ErrorCode::InconsistentVoterSet
    );
    assert_eq!(node.quorum.leader(), (EPOCH, Some(2)));

    let mistaken = LeaderAnnouncement {
        voter: Some(key(2)),
        ..claim(EPOCH + 1, 3)
    };
    assert_eq!(node.begins(mistaken), ErrorCode::InvalidVoterKey);
    assert_eq!(
        node.quorum.leader(),
        (EPOCH + 1, Some(3)),
        "the leader is adopted despite the error"
    );
}

#[test]
fn unknown_leaders_need_an_endpoint() {
    let mut node = Node::unattached();
    assert_eq!(node.begins(claim(EPOCH, 7)), ErrorCode::None);
    assert_eq!(node.quorum.fetch_from(), FetchFrom::AnyVoter);

    let address = ottla_config::Address {
        host: "node-7".to_owned(),
        port: 9093,
    };
    let claim = LeaderAnnouncement {
        address: Some(address.clone()),
        ..claim(EPOCH, 7)
    };

    assert_eq!(node.begins(claim), ErrorCode::None);
    let leader = FetchFrom::Leader { id: 7, address };
    assert_eq!(node.quorum.fetch_from(), leader);
}

#[test]
fn the_preferred_successor_starts_its_election_first() {
    // Each case has the preferred successors and the delay of node 1. The first successor starts at
    // once, and the delay doubles with each position up to 500 ms for the last one. A voter that is
    // not listed waits for the maximum of 1000 ms, as in Apache Kafka.
    let cases: [(&[i32], i64); 6] = [
        (&[], 0),
        (&[1, 3], 0),
        (&[3, 1], 500),
        (&[3, 1, 4], 250),
        (&[3, 4, 1], 500),
        (&[3, 4], 1000),
    ];
    for (order, wait_ms) in cases {
        let mut node = active_follower();
        let preferred: Vec<ReplicaKey> = order.iter().copied().map(key).collect();

        let (response, actions) =
            node.quorum
                .end_quorum_epoch(node.now, &claim(EPOCH, 2), &preferred);
        assert_eq!(
            (response.error, response.leader_id),
            (ErrorCode::None, Some(2))
        );

        node.actions = actions;
        if wait_ms > 0 {
            assert_eq!(node.sent(), [], "{order:?}");
            assert_eq!(node.quorum.next_due_ms(), Some(wait_ms), "{order:?}");
            node.pass(wait_ms);
        }

        assert_requests_pre_votes(&node, EPOCH);
    }
}

#[test]
fn the_quorum_state_determines_the_state_after_a_restart() {
    let restart = |state: PersistedState| Node::start(state, voters(&[1, 2, 3]));
    let is_following = |node: &Node| matches!(node.quorum.fetch_from(), FetchFrom::Leader { .. });

    let node = restart(saved(None, None));
    assert_eq!(node.quorum.leader(), (EPOCH, None));
    assert!(!is_following(&node));

    let node = restart(saved(Some(2), None));
    assert_eq!(node.quorum.leader(), (EPOCH, Some(2)));
    assert!(is_following(&node));

    // Node 7 is not a voter, so its address is unknown.
    let node = restart(saved(Some(7), None));
    assert_eq!(node.quorum.leader(), (EPOCH, Some(7)));
    assert!(!is_following(&node));

    // If the log is ahead of the saved state, the epoch of the log is used, and its leader is
    // unknown.
    let old = PersistedState {
        epoch: EPOCH - 2,
        ..saved(Some(2), None)
    };
    let node = restart(old);
    assert_eq!(node.quorum.leader(), (EPOCH - 1, None));
    assert!(!is_following(&node));

    // A restarted leader sends EndQuorumEpoch, and starts a new epoch for the next election.
    let mut node = restart(saved(Some(1), None));
    assert_eq!(node.quorum.leader(), (EPOCH, Some(1)));
    assert!(!is_following(&node));
    assert!(matches!(
        node.sent()[..],
        [
            (2, Request::EndQuorumEpoch { .. }),
            (3, Request::EndQuorumEpoch { .. })
        ]
    ));

    node.pass(2 * ELECTION_MS);
    assert_eq!(node.quorum.leader(), (EPOCH + 1, None));
}

#[test]
fn a_lone_voter_leads_without_waiting() {
    for saved in [
        saved(None, None),
        saved(Some(1), None),
        saved(None, Some(1)),
    ] {
        let node = Node::start(saved, voters(&[1]));
        assert!(node.quorum.is_leader());
        assert!(matches!(
            node.actions[..],
            [Action::Save(_), Action::Lead(_)]
        ));
    }
}

#[test]
fn elections_start_with_a_pre_vote() {
    let mut node = active_follower();
    node.pass(FETCH_MS - 1);
    assert_eq!(node.sent(), []);

    node.pass(1);
    assert_requests_pre_votes(&node, EPOCH);

    // The other voters still have a leader, so they reject the pre-vote.
    node.hears_vote(2, false);
    node.hears_vote(3, false);
    assert_eq!(node.quorum.leader(), (EPOCH, Some(2)));
    assert!(matches!(
        node.quorum.fetch_from(),
        FetchFrom::Leader { id: 2, .. }
    ));

    // The next pre-vote succeeds, so the node becomes a candidate in a new epoch.
    node.pass(FETCH_MS);
    node.hears_vote(3, true);
    assert_eq!(node.quorum.leader(), (EPOCH + 1, None));
    let candidate = PersistedState {
        epoch: EPOCH + 1,
        leader_id: None,
        voted: Some(key(1)),
    };
    assert_eq!(node.actions.first(), Some(&Action::Save(candidate)));

    assert_requests_votes(&node, EPOCH + 1);

    // The election is lost. The node waits for its election timeout, and starts a pre-vote in the
    // same epoch.
    node.hears_vote(2, false);
    node.hears_vote(3, false);
    assert_eq!(node.sent(), []);
    node.pass(2 * ELECTION_MS);
    assert_requests_pre_votes(&node, EPOCH + 1);
    assert_eq!(node.quorum.leader(), (EPOCH + 1, None));
}

#[test]
fn voters_without_pre_vote_get_vote_requests() {
    let mut node = Node::prospective();
    let call = node.first_call().expect("no vote request");

    node.actions = node
        .quorum
        .call_completed(node.now, &call, Response::Unsupported);
    assert_requests_votes(&node, EPOCH + 1);

    // A duplicate response has no effect, because the node is already a candidate.
    let epoch = node.quorum.leader().0;
    node.quorum
        .call_completed(node.now, &call, Response::Unsupported);
    assert_eq!(node.quorum.leader().0, epoch);
}

#[test]
fn a_node_that_finds_the_leader_by_a_fetch_uses_the_records() {
    let mut node = Node::unattached();
    assert!(receive_fetch_response(&mut node, ErrorCode::None, EPOCH, 2));
}

#[test]
fn an_error_response_redirects_to_the_leader_of_a_newer_epoch() {
    for error in [ErrorCode::FencedLeaderEpoch, ErrorCode::NotLeaderOrFollower] {
        let mut node = Node::follower();
        let is_valid = receive_fetch_response(&mut node, error, EPOCH + 2, 3);

        assert!(!is_valid, "an error response has no records");
        assert_eq!(node.quorum.leader(), (EPOCH + 2, Some(3)));
    }
}

#[test]
fn outdated_and_contradicting_responses_do_not_change_the_leader() {
    let mut node = Node::follower();
    for (error, epoch) in [
        (ErrorCode::UnknownLeaderEpoch, EPOCH + 1),
        (ErrorCode::None, EPOCH - 1),
        // Two leaders in one epoch: Apache Kafka's nodes terminate in this case.
        (ErrorCode::None, EPOCH),
    ] {
        let is_valid = receive_fetch_response(&mut node, error, epoch, 3);

        assert!(!is_valid, "{error:?}");
        assert_eq!(node.quorum.leader(), (EPOCH, Some(2)), "{error:?}");
    }
}

#[test]
fn a_response_after_the_fetch_timeout_keeps_the_leader() {
    // The timeout of the first node has expired during a pause, so it has not run its timers yet.
    // The second node has already started a pre-vote.
    let mut paused = active_follower();
    paused.now.ms += FETCH_MS;

    for mut node in [paused, prospective_with_leader()] {
        assert!(receive_fetch_response(&mut node, ErrorCode::None, EPOCH, 2));
        assert_eq!(node.actions, []);
        assert!(matches!(
            node.quorum.fetch_from(),
            FetchFrom::Leader { id: 2, .. }
        ));
    }
}

#[test]
fn observers_switch_from_an_unresponsive_leader() {
    // Node 1 is not among the voters.
    let mut node = Node::start(saved(Some(2), None), voters(&[2, 3]));
    node.quorum.fetched(node.now, Some(HIGH_WATERMARK));

    node.pass(FETCH_MS - 1);
    assert_eq!(node.votes(pre_vote(EPOCH)), (ErrorCode::None, false));

    node.pass(1);
    assert_eq!(node.votes(pre_vote(EPOCH)), (ErrorCode::None, true));
    assert_eq!(node.sent(), [], "an observer starts no pre-vote");
}

#[test]
fn voters_vote_after_their_leader_has_resigned() {
    let mut node = active_follower();
    let preferred = [key(3), key(1)];
    node.quorum
        .end_quorum_epoch(node.now, &claim(EPOCH, 2), &preferred);

    assert_eq!(node.votes(pre_vote(EPOCH)), (ErrorCode::None, true));
}

#[test]
fn a_part_of_a_response_delays_an_election_unless_the_leader_has_resigned() {
    let mut node = active_follower();
    node.pass(FETCH_MS - 1);
    node.quorum.fetch_progressed(node.now);
    node.pass(FETCH_MS - 1);
    assert_eq!(node.votes(pre_vote(EPOCH)), (ErrorCode::None, false));

    node.quorum
        .end_quorum_epoch(node.now, &claim(EPOCH, 2), &[key(3), key(1)]);
    let due_ms = node.quorum.next_due_ms();
    node.quorum.fetch_progressed(node.now);
    assert_eq!(node.quorum.next_due_ms(), due_ms);
    assert_eq!(node.votes(pre_vote(EPOCH)), (ErrorCode::None, true));
}

#[test]
fn a_leader_that_refuses_connections_is_replaced_without_a_timeout() {
    let mut node = active_follower();
    node.actions = node.quorum.leader_refused(node.now);
    assert_eq!(node.votes(pre_vote(EPOCH)), (ErrorCode::None, true));

    node.pass(REFUSAL_DELAY_MS);
    assert_requests_pre_votes(&node, EPOCH);

    // Node 3 still receives responses from the leader. The next attempts follow at growing
    // intervals.
    node.hears_vote(2, false);
    node.hears_vote(3, false);
    node.actions = node.quorum.leader_refused(node.now);
    assert_eq!(
        node.quorum.next_due_ms(),
        Some(node.now.ms + 2 * REFUSAL_DELAY_MS)
    );

    // A successful fetch resets the interval.
    node.quorum.fetched(node.now, Some(HIGH_WATERMARK));
    node.quorum.leader_refused(node.now);
    assert_eq!(
        node.quorum.next_due_ms(),
        Some(node.now.ms + REFUSAL_DELAY_MS)
    );
}

#[test]
fn a_pre_vote_is_repeated_when_a_voter_with_a_shorter_log_loses_the_leader_later() {
    let mut node = active_follower();
    node.quorum.leader_refused(node.now);
    node.pass(REFUSAL_DELAY_MS);
    node.hears_vote(3, false);

    // The request shows that node 3 has now lost the leader too, so node 1 asks it again.
    let behind = VoteRequest {
        end_offset: END - 1,
        ..pre_vote(EPOCH)
    };
    assert_eq!(node.votes(behind), (ErrorCode::None, false));

    node.hears_vote(3, true);
    assert_eq!(
        node.quorum.leader(),
        (EPOCH + 1, None),
        "the election has begun"
    );
}

#[test]
fn a_late_rejection_does_not_block_a_repeated_pre_vote() {
    let mut node = active_follower();
    node.quorum.leader_refused(node.now);
    node.pass(REFUSAL_DELAY_MS);

    let behind = VoteRequest {
        end_offset: END - 1,
        ..pre_vote(EPOCH)
    };
    assert_eq!(node.votes(behind), (ErrorCode::None, false));

    // The responses to the first and to the repeated pre-vote.
    node.hears_vote(3, false);
    node.hears_vote(3, true);
    assert_eq!(
        node.quorum.leader(),
        (EPOCH + 1, None),
        "the election has begun"
    );
}

#[test]
fn voters_do_not_compete_after_their_leader_has_refused_connections() {
    // Node 1 is second in the order of the ids, whatever the order in its settings is. It therefore
    // waits twice as long as node 0.
    let mut node = Node::start(saved(Some(2), None), voters(&[3, 4, 2, 1, 0]));
    node.quorum.leader_refused(node.now);
    assert_eq!(
        node.quorum.next_due_ms(),
        Some(node.now.ms + 2 * REFUSAL_DELAY_MS)
    );

    node.pass(2 * REFUSAL_DELAY_MS);
    let from_earlier = VoteRequest {
        candidate: key(0),
        ..pre_vote(EPOCH)
    };
    assert_eq!(node.votes(from_earlier), (ErrorCode::None, true));

    node.hears_vote(0, true);
    node.hears_vote(3, true);
    assert_eq!(
        node.quorum.leader(),
        (EPOCH, Some(2)),
        "node 0 starts the election"
    );
}

#[test]
fn pre_votes_without_response_are_followed_by_a_search_for_the_leader() {
    let mut node = Node::prospective();
    assert_eq!(node.quorum.fetch_from(), FetchFrom::Nowhere);

    node.pass(2 * ELECTION_MS);
    assert_eq!(node.quorum.fetch_from(), FetchFrom::AnyVoter);
    assert!(node.quorum.next_due_ms() >= Some(node.now.ms + ELECTION_MS));
}

#[test]
fn responses_never_name_the_receiver_or_an_unknown_leader() {
    // Node 2 was the leader, has resigned, and now receives the response to an earlier vote
    // request.
    let mut node = Node::follower();
    let late = VoteRequest {
        candidate: key(2),
        last_epoch: 0,
        ..vote(EPOCH - 1)
    };

    let (response, _) = node.quorum.vote(node.now, &late);
    let expected = (ErrorCode::FencedLeaderEpoch, EPOCH, None, None);
    assert_eq!(
        (
            response.error,
            response.epoch,
            response.leader_id,
            response.address
        ),
        expected
    );

    let unreachable = Node::start(saved(Some(7), None), voters(&[1, 2, 3]));
    assert_eq!(unreachable.quorum.leader(), (EPOCH, Some(7)));
    assert_eq!(
        unreachable
            .quorum
            .partition_response(ErrorCode::NotLeaderOrFollower)
            .leader_id,
        None
    );
}

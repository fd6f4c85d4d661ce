//! Tests of votes in each state, of the accepted leaders, and of the responses.

use super::*;

type Make = fn() -> Node;

/// A follower that has received a response from its leader.
fn settled() -> Node {
    let mut node = Node::follower();
    node.quorum.fetched(node.now, Some(3));
    node
}

/// A prospective node that still knows its leader, because its fetch timeout has expired.
fn doubtful() -> Node {
    let mut node = settled();
    node.pass(FETCH_MS);
    node
}

fn voted(id: i32) -> Node {
    Node::start(saved(None, Some(id)), voters(&[1, 2, 3]))
}

#[test]
fn each_state_votes_as_it_does_in_apache_kafka() {
    let states: [(&str, Make, bool, bool); 11] = [
        // State, whether it grants a pre-vote, and whether it grants a vote.
        ("unattached", Node::unattached, true, true),
        ("has voted for another", || voted(2), true, false),
        ("has voted for it", || voted(3), true, true),
        ("follower that has not fetched", Node::follower, true, false),
        ("follower", settled, false, false),
        ("prospective", Node::prospective, true, true),
        ("prospective with a leader", doubtful, true, false),
        ("candidate", Node::candidate, true, false),
        ("candidate before a restart", || voted(1), true, false),
        ("leader", Node::leader, false, false),
        ("resigned", Node::resigned, true, false),
    ];

    for (name, state, grants_pre_vote, grants_vote) in states {
        assert_eq!(
            state().votes(pre_vote(EPOCH)),
            (ErrorCode::None, grants_pre_vote),
            "{name}, on trial"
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
            "{name}, new trial"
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
            "{name} takes the epoch all the same"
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
    let refused = |epoch, change: fn(&mut VoteRequest), error| {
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

    let response = refused(
        EPOCH - 1,
        |r| r.last_epoch = 0,
        ErrorCode::FencedLeaderEpoch,
    );
    assert_eq!((response.epoch, response.leader_id), (EPOCH, Some(2)));
    assert_eq!(
        response.address.map(|address| address.host).as_deref(),
        Some("node-2")
    );

    refused(EPOCH, |r| r.last_epoch = EPOCH, ErrorCode::InvalidRequest);
    refused(EPOCH, |r| r.last_epoch = -1, ErrorCode::InvalidRequest);
    refused(EPOCH, |r| r.end_offset = -1, ErrorCode::InvalidRequest);
    refused(EPOCH, |r| r.candidate.id = -1, ErrorCode::InvalidRequest);
    // Invalid requests are rejected in any epoch.
    refused(EPOCH - 1, |r| r.end_offset = -1, ErrorCode::InvalidRequest);

    // The node adopts the epoch of the candidate, although the request is addressed to another
    // voter.
    let response = refused(
        EPOCH + 1,
        |r| r.voter = Some(key(2)),
        ErrorCode::InvalidVoterKey,
    );
    assert_eq!((response.epoch, response.leader_id), (EPOCH + 1, None));

    let old_disk = |r: &mut VoteRequest| {
        r.voter = Some(ReplicaKey {
            id: 1,
            directory_id: key(7).directory_id,
        });
    };
    refused(EPOCH + 1, old_disk, ErrorCode::InvalidVoterKey);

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
    assert_eq!(node.actions, [], "nothing new");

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
        "it leads all the same"
    );
}

#[test]
fn unknown_leaders_need_an_endpoint() {
    let mut node = Node::unattached();
    assert_eq!(node.begins(claim(EPOCH, 7)), ErrorCode::None);
    assert_eq!(node.quorum.fetch_from(), super::super::FetchFrom::AnyVoter);

    let address = ottla_config::Address {
        host: "node-7".to_owned(),
        port: 9093,
    };
    let claim = LeaderAnnouncement {
        address: Some(address.clone()),
        ..claim(EPOCH, 7)
    };

    assert_eq!(node.begins(claim), ErrorCode::None);
    let leader = super::super::FetchFrom::Leader { id: 7, address };
    assert_eq!(node.quorum.fetch_from(), leader);
}

#[test]
fn the_preferred_successor_starts_its_election_first() {
    // The maximum delay is 1000 ms, as for followers in Apache Kafka.
    let cases: [(&[i32], i64); 6] = [
        (&[], 0),
        (&[1, 3], 0),
        (&[3, 1], 500),
        (&[3, 1, 4], 250),
        (&[3, 4, 1], 500),
        (&[3, 4], 1000),
    ];
    for (order, wait_ms) in cases {
        let mut node = settled();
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

        assert!(matches!(
            node.sent()[..],
            [
                (
                    2,
                    Request::Vote {
                        pre_vote: true,
                        epoch: EPOCH,
                        ..
                    }
                ),
                (3, _)
            ]
        ));
    }
}

#[test]
fn the_quorum_state_determines_the_state_after_a_restart() {
    let restart = |saved: PersistedState, leader: (i32, Option<i32>), follows: bool| {
        let node = Node::start(saved, voters(&[1, 2, 3]));
        let fetches_from_leader = matches!(
            node.quorum.fetch_from(),
            super::super::FetchFrom::Leader { .. }
        );
        assert_eq!(
            (node.quorum.leader(), fetches_from_leader),
            (leader, follows)
        );
        node
    };

    restart(saved(None, None), (EPOCH, None), false);
    restart(saved(Some(2), None), (EPOCH, Some(2)), true);
    restart(saved(Some(7), None), (EPOCH, Some(7)), false);

    // If the log is ahead of the saved state, the epoch of the log is used, and its leader is
    // unknown.
    let old = PersistedState {
        epoch: EPOCH - 2,
        ..saved(Some(2), None)
    };
    restart(old, (EPOCH - 1, None), false);

    // A restarted leader sends EndQuorumEpoch, and starts a new epoch for the next election.
    let mut node = restart(saved(Some(1), None), (EPOCH, Some(1)), false);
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
    let mut node = settled();
    node.pass(FETCH_MS - 1);
    assert_eq!(node.sent(), []);

    node.pass(1);
    assert!(matches!(
        node.sent()[..],
        [
            (
                2,
                Request::Vote {
                    pre_vote: true,
                    epoch: EPOCH,
                    ..
                }
            ),
            (3, _)
        ]
    ));

    // The other voters still have a leader, so they reject the pre-vote.
    node.hears_vote(2, false);
    node.hears_vote(3, false);
    assert_eq!(node.quorum.leader(), (EPOCH, Some(2)));
    assert!(matches!(
        node.quorum.fetch_from(),
        super::super::FetchFrom::Leader { id: 2, .. }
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

    assert!(matches!(
        node.sent()[..],
        [
            (
                2,
                Request::Vote {
                    pre_vote: false,
                    ..
                }
            ),
            (3, _)
        ]
    ));

    // The election is lost. The node waits for its election timeout, and starts a pre-vote in the
    // same epoch.
    node.hears_vote(2, false);
    node.hears_vote(3, false);
    assert_eq!(node.sent(), []);
    node.pass(2 * ELECTION_MS);
    assert!(matches!(
        node.sent()[..],
        [(2, Request::Vote { pre_vote: true, .. }), (3, _)]
    ));
    assert_eq!(node.quorum.leader(), (EPOCH + 1, None));
}

#[test]
fn voters_without_pre_vote_get_vote_requests() {
    let mut node = Node::prospective();
    let call = node.first_call().expect("no vote request");

    node.actions = node
        .quorum
        .call_completed(node.now, &call, Response::Unsupported);
    assert!(matches!(
        node.sent()[..],
        [
            (
                2,
                Request::Vote {
                    pre_vote: false,
                    ..
                }
            ),
            (3, _)
        ]
    ));

    // A duplicate response has no effect, because the node is already a candidate.
    let epoch = node.quorum.leader().0;
    node.quorum
        .call_completed(node.now, &call, Response::Unsupported);
    assert_eq!(node.quorum.leader().0, epoch);
}

#[test]
fn responses_contain_the_leader() {
    let from = |node: &Node, error, epoch, leader_id| PartitionResponse {
        epoch,
        leader_id,
        ..node.response(error)
    };

    // A node that finds the leader by a fetch also uses the records of the response.
    let mut node = Node::unattached();
    let response = from(&node, ErrorCode::None, EPOCH, Some(2));
    assert!(node.quorum.update_leader(node.now, &response).0);

    for error in [ErrorCode::FencedLeaderEpoch, ErrorCode::NotLeaderOrFollower] {
        let mut node = Node::follower();
        let response = from(&node, error, EPOCH + 2, Some(3));
        assert!(
            !node.quorum.update_leader(node.now, &response).0,
            "nothing to append"
        );
        assert_eq!(node.quorum.leader(), (EPOCH + 2, Some(3)));
    }

    let mut node = Node::follower();
    for (error, epoch, leader_id) in [
        (ErrorCode::UnknownLeaderEpoch, EPOCH + 1, Some(3)),
        (ErrorCode::None, EPOCH - 1, Some(3)),
        // Two leaders in one epoch: Apache Kafka's nodes terminate in this case.
        (ErrorCode::None, EPOCH, Some(3)),
    ] {
        let response = from(&node, error, epoch, leader_id);
        assert!(
            !node.quorum.update_leader(node.now, &response).0,
            "{error:?}"
        );
        assert_eq!(node.quorum.leader(), (EPOCH, Some(2)), "{error:?}");
    }
}

#[test]
fn a_response_that_was_late_keeps_the_leader() {
    for is_noticed in [false, true] {
        let mut node = settled();
        node.now.ms += FETCH_MS;
        if is_noticed {
            node.pass(0);
        }

        let response = PartitionResponse {
            leader_id: Some(2),
            ..node.response(ErrorCode::None)
        };
        let (counts, actions) = node.quorum.update_leader(node.now, &response);
        assert!(counts && actions.is_empty(), "{is_noticed}: {actions:?}");
        assert!(matches!(
            node.quorum.fetch_from(),
            super::super::FetchFrom::Leader { id: 2, .. }
        ));
    }
}

#[test]
fn observers_switch_from_an_unresponsive_leader() {
    let in_log = voters(&[2, 3]);
    let mut node = Node::start(saved(Some(2), None), in_log);
    node.quorum.fetched(node.now, Some(3));

    node.pass(FETCH_MS - 1);
    assert_eq!(node.votes(pre_vote(EPOCH)), (ErrorCode::None, false));

    node.pass(1);
    assert_eq!(node.votes(pre_vote(EPOCH)), (ErrorCode::None, true));
    assert_eq!(node.sent(), [], "it does not stand itself");
}

#[test]
fn voters_vote_after_their_leader_has_resigned() {
    let mut node = settled();
    let preferred = [key(3), key(1)];
    node.quorum
        .end_quorum_epoch(node.now, &claim(EPOCH, 2), &preferred);

    assert_eq!(node.votes(pre_vote(EPOCH)), (ErrorCode::None, true));
}

#[test]
fn a_part_of_a_response_delays_an_election_unless_the_leader_has_resigned() {
    let mut node = settled();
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
    let mut node = settled();
    node.actions = node.quorum.leader_refused(node.now);
    assert_eq!(node.votes(pre_vote(EPOCH)), (ErrorCode::None, true));

    node.pass(20);
    assert!(matches!(
        node.sent()[..],
        [(2, Request::Vote { pre_vote: true, .. }), (3, _)]
    ));

    // Node 3 still receives responses from the leader. The next attempts follow at growing
    // intervals.
    node.hears_vote(2, false);
    node.hears_vote(3, false);
    node.actions = node.quorum.leader_refused(node.now);
    assert_eq!(node.quorum.next_due_ms(), Some(node.now.ms + 40));

    // A successful fetch resets the interval.
    node.quorum.fetched(node.now, Some(3));
    node.quorum.leader_refused(node.now);
    assert_eq!(node.quorum.next_due_ms(), Some(node.now.ms + 20));
}

#[test]
fn a_pre_vote_is_repeated_when_a_voter_with_a_shorter_log_loses_the_leader_later() {
    let mut node = settled();
    node.quorum.leader_refused(node.now);
    node.pass(20);
    node.hears_vote(3, false);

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
    let mut node = settled();
    node.quorum.leader_refused(node.now);
    node.pass(20);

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
    // The order in the settings of this node does not matter.
    let mut node = Node::start(saved(Some(2), None), voters(&[3, 4, 2, 1, 0]));
    node.quorum.leader_refused(node.now);
    assert_eq!(node.quorum.next_due_ms(), Some(node.now.ms + 40));

    node.pass(40);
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
    assert_eq!(node.quorum.fetch_from(), super::super::FetchFrom::Nowhere);

    node.pass(2 * ELECTION_MS);
    assert_eq!(node.quorum.fetch_from(), super::super::FetchFrom::AnyVoter);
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

//! Tests of a voter whose log ends before records that it has acknowledged.

use super::*;
use crate::raft::LogPosition;

const LOST_END: i64 = END + 5;

fn short_voter(may_give_up_lost: bool, ids: &[i32]) -> Node {
    short_voter_with(may_give_up_lost, ids, saved(None, None))
}

fn short_voter_with(may_give_up_lost: bool, ids: &[i32], state: PersistedState) -> Node {
    let lost_end = LogPosition {
        epoch: EPOCH - 1,
        end_offset: LOST_END,
    };
    let settings = Settings {
        may_give_up_lost,
        lost_end: Some(lost_end),
        ..settings()
    };
    Node::start_with(settings, state, QuorumHistory::new(1, 1, voters(ids)))
}

/// Returns whether the node grants a pre-vote to node `id`, whose log ends at `end_offset`.
fn grants(node: &mut Node, id: i32, end_offset: i64) -> bool {
    let request = VoteRequest {
        candidate: key(id),
        end_offset,
        ..pre_vote(EPOCH)
    };
    node.votes(request).1
}

#[test]
fn a_short_log_votes_for_the_longest_one_when_it_knows_all_voters() {
    for may_give_up_lost in [true, false] {
        let mut node = short_voter(may_give_up_lost, &[1, 2, 3]);
        assert!(!grants(&mut node, 4, END), "node 4 is no voter");
        assert!(
            !grants(&mut node, 3, END + 1),
            "voter 2 may have the records"
        );

        assert_eq!(grants(&mut node, 2, END + 2), may_give_up_lost);
        assert!(!grants(&mut node, 3, END + 1), "voter 2 has more records");
    }
}

#[test]
fn a_short_log_is_a_candidate_only_with_the_pre_votes_of_all_voters() {
    let mut node = short_voter(true, &[1, 2, 3]);
    node.pass(2 * ELECTION_MS);

    node.hears_vote(2, true);
    assert_eq!(node.quorum.leader(), (EPOCH, None));

    node.hears_vote(3, true);
    assert_eq!(node.quorum.leader(), (EPOCH + 1, None));
}

#[test]
fn a_short_log_without_other_voters_does_not_elect_itself() {
    let mut node = short_voter(true, &[1]);
    node.pass(2 * ELECTION_MS);

    assert!(!grants(&mut node, 2, END));
    assert!(!node.quorum.is_leader());
}

#[test]
fn a_majority_suffices_once_the_lost_records_are_fetched() {
    let mut node = short_voter(true, &[1, 2, 3]);
    node.now.end_offset = LOST_END;
    node.pass(2 * ELECTION_MS);

    node.hears_vote(3, true);
    assert_eq!(node.quorum.leader(), (EPOCH + 1, None));
}

#[test]
fn the_log_end_of_a_silent_voter_expires() {
    let mut node = short_voter(true, &[1, 2, 3]);
    assert!(!grants(&mut node, 3, END));

    node.pass(10 * ELECTION_MS);
    assert!(
        !grants(&mut node, 2, END + 2),
        "voter 3 may have fetched the records"
    );

    node.pass(4 * ELECTION_MS + FETCH_MS);
    assert!(
        grants(&mut node, 3, END + 2),
        "the request of voter 2 is recent"
    );
}

#[test]
fn no_records_are_given_up_if_the_saved_state_names_an_unknown_voter() {
    let abstention = Some(ReplicaKey::ABSTENTION.id);
    for (leader_id, voted, gives_up) in [
        (Some(4), None, false),
        (None, Some(4), false),
        (Some(2), Some(2), true),
        (None, abstention, true),
    ] {
        let mut node = short_voter_with(true, &[1, 2, 3], saved(leader_id, voted));
        assert!(!grants(&mut node, 3, END));
        assert_eq!(
            grants(&mut node, 2, END),
            gives_up,
            "{leader_id:?} {voted:?}"
        );
    }
}

//! A leader offers its leadership to the other voters.

use super::*;

/// Returns the IDs of the voters that receive the offer after the voters in `fetching` have
/// fetched.
fn offer(node: &mut Node, fetching: &[i32]) -> Vec<i32> {
    for id in fetching {
        node.quorum.follower_fetched(node.now, key(*id), END);
    }

    node.actions = node.quorum.offer_leadership(node.now);
    assert!(node.quorum.is_leader());

    let mut sent = node.sent();
    sent.retain(|(_, request)| matches!(request, Request::EndQuorumEpoch { .. }));
    sent.into_iter().map(|(id, _)| id).collect()
}

#[test]
fn the_leadership_is_offered_only_to_a_majority_that_fetches() {
    let mut node = Node::leader();
    assert_eq!(offer(&mut node, &[2, 3]), [2, 3]);

    // The last fetch of node 3 is now too old, and node 2 alone is not a majority.
    node.pass(FETCH_MS + 1);
    assert_eq!(offer(&mut node, &[2]), []);

    let mut lone = Node::start(saved(None, None), voters(&[1]));
    assert_eq!(offer(&mut lone, &[]), []);
}

#[test]
fn a_voter_follows_the_leader_again_if_its_pre_vote_fails() {
    let mut node = Node::follower();
    (_, node.actions) = node
        .quorum
        .end_quorum_epoch(node.now, &claim(EPOCH, 2), &[]);
    assert_eq!(node.sent().len(), 2);

    node.hears_vote(2, false);
    node.hears_vote(3, false);
    assert!(node.quorum.follows(Some(2)));
    assert_eq!(node.quorum.leader(), (EPOCH, Some(2)));
}

#[test]
fn voters_that_start_at_once_do_not_split_the_vote() {
    // Leader 2 names no successors, so nodes 0 and 1 both start a pre-vote.
    let mut node = Node::start(saved(Some(2), None), voters(&[0, 1, 2]));
    node.quorum
        .end_quorum_epoch(node.now, &claim(EPOCH, 2), &[]);

    let request = VoteRequest {
        candidate: key(0),
        ..pre_vote(EPOCH)
    };
    let (_, is_granted) = node.votes(request);
    assert!(is_granted);

    // Node 1 has withdrawn in favor of the lower id. It starts no election in a new epoch, although
    // its own pre-vote is granted too.
    node.hears_vote(0, true);
    assert_eq!(node.quorum.leader().0, EPOCH);
}

//! Tests of the address at which a follower reaches the leader.

use super::*;
use crate::raft::FetchFrom;

/// Returns the address from which the node fetches after leader 2 has announced `pod-2`.
fn followed_host(mut node: Node) -> String {
    let claim = LeaderAnnouncement {
        address: "pod-2:9093".parse().ok(),
        ..claim(EPOCH, 2)
    };
    assert_eq!(node.begins(claim), ErrorCode::None);

    match node.quorum.fetch_from() {
        FetchFrom::Leader { address, .. } => address.host,
        other => panic!("{other:?}"),
    }
}

#[test]
fn static_voters_are_reached_at_their_configured_address() {
    let history = QuorumHistory::new(1, 0, voters(&[1, 2, 3]));
    let node = Node::start_with(settings(), saved(None, None), history);
    assert_eq!(followed_host(node), "node-2");
}

#[test]
fn the_announced_address_replaces_the_one_in_the_log() {
    assert_eq!(followed_host(Node::unattached()), "pod-2");
    assert_eq!(followed_host(Node::follower()), "pod-2");
}

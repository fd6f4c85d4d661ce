//! Invariants that are checked in every simulation run.

use std::collections::{BTreeMap, BTreeSet};

use ottla_base::ErrorCode;

use super::super::{PartitionResponse, ReplicaKey};
use super::node::{Body, Node, Record};
use crate::image::Voter;

/// Global history that no single node knows: all committed records, and the leaders of all epochs.
#[derive(Default)]
pub struct Checks {
    pub committed: Vec<Record>,
    /// Number of committed records by the epoch of the leader that committed them.
    committed_ends: BTreeMap<i32, usize>,
    /// Node and incarnation of the leader by epoch.
    leaders: BTreeMap<i32, (i32, u64)>,
    /// Candidate that a replica voted for, by epoch.
    votes: BTreeMap<(ReplicaKey, i32), ReplicaKey>,
    /// Highest high watermark sent to followers, by epoch.
    sent_high_watermarks: BTreeMap<i32, Option<i64>>,
}

impl Checks {
    /// Checks that an epoch has one leader, in one incarnation, and that it has all records
    /// committed in earlier epochs. A delayed leader may lack records of later epochs; no node
    /// follows it.
    pub fn check_new_leader(&mut self, node: &Node, epoch: i32) {
        let leader = (node.id, node.incarnation);
        let earlier_leader = self.leaders.insert(epoch, leader);
        assert!(
            earlier_leader.is_none(),
            "epoch {epoch} has two leaders: {leader:?} and {earlier_leader:?}"
        );

        let earlier_epochs = self.committed_ends.range(..epoch);
        let committed_end = earlier_epochs.map(|(_, end)| *end).max().unwrap_or(0);
        assert!(
            node.log.get(..committed_end) == self.committed.get(..committed_end),
            "the new leader {leader:?} lacks committed records"
        );
    }

    /// Checks that a replica votes once per epoch, even if it restarts.
    pub fn check_vote(&mut self, voter: ReplicaKey, epoch: i32, candidate: ReplicaKey) {
        let before = *self.votes.entry((voter, epoch)).or_insert(candidate);
        assert_eq!(before, candidate, "{voter:?} votes twice in epoch {epoch}");
    }

    /// Checks that a new leader never sends a lower high watermark than earlier leaders.
    pub fn check_high_watermark(&mut self, epoch: i32, high_watermark: Option<i64>) {
        if high_watermark.is_none() {
            return;
        }

        let before = self
            .sent_high_watermarks
            .range(..=epoch)
            .filter_map(|(_, sent)| *sent)
            .max();
        assert!(
            before <= high_watermark,
            "the high watermark falls from {before:?} to {high_watermark:?}"
        );
        self.sent_high_watermarks.insert(epoch, high_watermark);
    }

    /// Checks that the high watermark never decreases, on each node and globally, and that
    /// committed records never change.
    pub fn check_commit(&mut self, node: &Node, high_watermark: usize) {
        let before = node.high_watermark;
        assert!(
            before < high_watermark,
            "the high watermark of node {} does not rise from {before} to {high_watermark}",
            node.id
        );
        assert!(
            high_watermark <= node.log.len(),
            "the high watermark of node {} is beyond its log end",
            node.id
        );

        let epoch = node.quorum.as_ref().map_or(0, |quorum| quorum.leader().0);
        for (offset, record) in node.log[..high_watermark].iter().enumerate().skip(before) {
            match self.committed.get(offset) {
                Some(known) => assert_eq!(known, record, "two records were committed at {offset}"),
                None => {
                    self.committed.push(record.clone());
                    self.committed_ends.insert(epoch, self.committed.len());
                }
            }
        }
    }

    /// Checks a change of the voters that the leader is about to append.
    pub fn check_voter_change(&self, leader: &Node, voters: &[Voter]) {
        let last_change_offset = leader
            .log
            .iter()
            .rposition(|record| matches!(record.body, Body::Voters(_)));
        assert!(
            last_change_offset.is_none_or(|offset| offset < leader.high_watermark),
            "the last change of the voters is not committed"
        );

        let keys = |voters: &[Voter]| voters.iter().map(ReplicaKey::of).collect::<BTreeSet<_>>();
        let changed = keys(voters)
            .symmetric_difference(&keys(leader.history().voters()))
            .count();
        assert!(changed <= 1, "{changed} voters change at a time");
    }

    /// Checks that a response does not name a leader that makes Apache Kafka's nodes terminate: the
    /// receiver itself, a second leader in the same epoch, or one without an address.
    pub fn check_named_leader(&self, receiver: &Node, response: &PartitionResponse) {
        let Some(quorum) = &receiver.quorum else {
            return;
        };
        let Some(named_id) = response.leader_id else {
            return;
        };
        let (epoch, known_leader_id) = quorum.leader();

        // The receiver ignores the leader in the response of a node that is behind its epoch.
        let is_stale = response.epoch < epoch || response.error == ErrorCode::UnknownLeaderEpoch;
        if is_stale {
            return;
        }

        // Within the receiver's epoch, only the errors that redirect it to a leader are checked.
        let is_redirect = matches!(
            response.error,
            ErrorCode::FencedLeaderEpoch | ErrorCode::NotLeaderOrFollower
        );
        let is_same_epoch = response.epoch == epoch;
        if is_same_epoch && !is_redirect {
            return;
        }

        let id = receiver.id;
        assert!(
            response.address.is_some(),
            "node {id} received a leader without an address: {response:?}"
        );
        if named_id == id {
            assert!(
                quorum.is_leader(),
                "node {id} is wrongly named as the leader: {response:?}"
            );
        } else if is_same_epoch {
            assert!(
                known_leader_id.is_none_or(|known_id| known_id == named_id),
                "node {id} received a second leader of its epoch: {response:?}"
            );
        }
    }

    /// Checks that the voters of the state machine match those in the log.
    pub fn check_known_voters(&self, node: &Node) {
        if let Some(quorum) = &node.quorum {
            let known = quorum.voters();
            let logged = node.history();
            assert_eq!(
                known,
                logged.voters(),
                "the voters of node {} differ from those in its log",
                node.id
            );
        }
    }

    /// Checks that all nodes have the same log after all failures have ended.
    pub fn check_converged(&self, nodes: &[Node]) {
        let leaders: Vec<&Node> = nodes.iter().filter(|node| node.is_leader()).collect();
        let &[leader] = leaders.as_slice() else {
            let leaders: Vec<i32> = leaders.iter().map(|node| node.id).collect();
            panic!("expected one leader after the recovery, found {leaders:?}")
        };

        assert_eq!(
            self.committed.len(),
            leader.log.len(),
            "the leader cannot commit"
        );

        for node in nodes {
            self.check_known_voters(node);
            assert!(
                node.log == leader.log,
                "{} has another log than the leader {}",
                node.id,
                leader.id
            );
            assert_eq!(
                node.high_watermark,
                node.log.len(),
                "the high watermark of node {} has not reached its log end",
                node.id
            );
        }
    }
}

/// Returns whether there is a leader and all other nodes have its log.
pub fn is_settled(nodes: &[Node]) -> bool {
    let Some(leader) = nodes.iter().find(|node| node.is_leader()) else {
        return false;
    };

    let end = leader.log.len();
    nodes
        .iter()
        .all(|node| node.log.len() == end && node.high_watermark == end)
}

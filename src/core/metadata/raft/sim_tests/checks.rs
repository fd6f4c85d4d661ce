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
    ends: BTreeMap<i32, usize>,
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
    pub fn leads(&mut self, node: &Node, epoch: i32) {
        let who = (node.id, node.life);
        let other = self.leaders.insert(epoch, who);
        assert!(
            other.is_none(),
            "{who:?} and {other:?} lead in epoch {epoch}"
        );

        let end = self
            .ends
            .range(..epoch)
            .map(|(_, end)| *end)
            .max()
            .unwrap_or(0);
        assert!(
            node.log.get(..end) == self.committed.get(..end),
            "{who:?} leads and lacks something committed"
        );
    }

    /// Checks that a replica votes once per epoch, even if it restarts.
    pub fn votes(&mut self, voter: ReplicaKey, epoch: i32, candidate: ReplicaKey) {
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
    pub fn commits(&mut self, node: &Node, high_watermark: usize) {
        let before = node.high_watermark;
        assert!(
            before < high_watermark,
            "{} goes back from {before} to {high_watermark}",
            node.id
        );
        assert!(
            high_watermark <= node.log.len(),
            "{} commits what it does not have",
            node.id
        );

        let epoch = node.quorum.as_ref().map_or(0, |quorum| quorum.leader().0);
        for offset in before..high_watermark {
            let record = &node.log[offset];
            match self.committed.get(offset) {
                Some(known) => assert_eq!(known, record, "two records were committed at {offset}"),
                None => {
                    self.committed.push(record.clone());
                    self.ends.insert(epoch, self.committed.len());
                }
            }
        }
    }

    /// Checks a change of the voters that the leader is about to append.
    pub fn changes_voters(&self, leader: &Node, voters: &[Voter]) {
        let last = leader
            .log
            .iter()
            .rposition(|record| matches!(record.body, Body::Voters(_)));
        assert!(
            last < Some(leader.high_watermark),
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
    pub fn check_leader(&self, node: &Node, response: &PartitionResponse) {
        let Some(quorum) = &node.quorum else { return };
        let (epoch, leader_id) = quorum.leader();

        let is_error = matches!(
            response.error,
            ErrorCode::FencedLeaderEpoch | ErrorCode::NotLeaderOrFollower
        );
        let is_stale = response.epoch < epoch || response.error == ErrorCode::UnknownLeaderEpoch;
        let confirms_epoch = response.epoch == epoch && !is_error;
        if is_stale || confirms_epoch {
            return;
        }

        let is_possible = match response.leader_id {
            Some(_) if response.address.is_none() => false,
            Some(id) if id == node.id => quorum.is_leader(),
            Some(id) => response.epoch > epoch || leader_id.is_none_or(|known| known == id),
            None => true,
        };
        assert!(
            is_possible,
            "{} received an impossible leader: {response:?}",
            node.id
        );
    }

    /// Checks that the voters of the state machine match those in the log.
    pub fn knows_voters(&self, node: &Node) {
        if let Some(quorum) = &node.quorum {
            let known = quorum.voters();
            let logged = node.history();
            assert_eq!(
                known,
                logged.voters(),
                "{} is mistaken in the voters",
                node.id
            );
        }
    }

    /// Checks that all nodes have the same log after all failures have ended.
    pub fn ends_well(&self, nodes: &[Node]) {
        let leaders: Vec<&Node> = nodes.iter().filter(|node| node.is_leader()).collect();
        let &[leader] = leaders.as_slice() else {
            let leaders: Vec<i32> = leaders.iter().map(|node| node.id).collect();
            panic!("{leaders:?} lead when all is well")
        };

        assert_eq!(
            self.committed.len(),
            leader.log.len(),
            "the leader cannot commit"
        );

        for node in nodes {
            self.knows_voters(node);
            assert!(
                node.log == leader.log,
                "{} has another log than the leader {}",
                node.id,
                leader.id
            );
            assert_eq!(
                node.high_watermark,
                node.log.len(),
                "{} does not hear what is committed",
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

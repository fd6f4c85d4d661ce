//! A request sent to every voter until it responds: a vote, a pre-vote, or the leader's
//! resignation.

use std::collections::BTreeMap;

use super::ReplicaKey;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum VoterProgress {
    /// Send or repeat the request at this time.
    Open {
        ask_ms: i64,
    },
    Yes,
    No,
}

#[derive(Clone, Debug)]
pub(super) struct VoterRequests {
    voters: BTreeMap<ReplicaKey, VoterProgress>,
    /// Whether all voters must agree, not just a majority.
    pub needs_all: bool,
}

impl VoterRequests {
    /// Creates a request to these voters. If this node is one of them, it counts as a positive
    /// response.
    pub fn new(voters: impl Iterator<Item = ReplicaKey>, me: &ReplicaKey) -> Self {
        let progress = |voter: &ReplicaKey| {
            if voter.matches(me) {
                VoterProgress::Yes
            } else {
                VoterProgress::Open { ask_ms: i64::MIN }
            }
        };
        Self {
            voters: voters.map(|voter| (voter, progress(&voter))).collect(),
            needs_all: false,
        }
    }

    /// Returns the voters to send the request to now. It is repeated at `again_ms` if there is no
    /// response.
    pub fn requests_due(&mut self, now_ms: i64, again_ms: i64) -> Vec<ReplicaKey> {
        let mut due = Vec::new();
        for (voter, progress) in &mut self.voters {
            if matches!(progress, VoterProgress::Open { ask_ms } if *ask_ms <= now_ms) {
                *progress = VoterProgress::Open { ask_ms: again_ms };
                due.push(*voter);
            }
        }
        due
    }

    pub fn next_due_ms(&self) -> Option<i64> {
        let due = |progress: &VoterProgress| match progress {
            VoterProgress::Open { ask_ms } => Some(*ask_ms),
            _ => None,
        };
        self.voters.values().filter_map(due).min()
    }

    /// Records the response of a voter. A grant is final. It replaces a rejection, which may be the
    /// late response to an earlier pre-vote in the same epoch.
    pub fn record(&mut self, voter: &ReplicaKey, is_yes: bool) {
        if let Some(progress @ (VoterProgress::Open { .. } | VoterProgress::No)) =
            self.voters.get_mut(voter)
        {
            *progress = if is_yes {
                VoterProgress::Yes
            } else {
                VoterProgress::No
            };
        }
    }

    pub fn schedule_retry(&mut self, voter: &ReplicaKey, at_ms: i64) {
        if let Some(VoterProgress::Open { ask_ms }) = self.voters.get_mut(voter) {
            *ask_ms = at_ms;
        }
    }

    pub fn granted(&self) -> impl Iterator<Item = ReplicaKey> {
        let is_yes =
            |(_, progress): &(&ReplicaKey, &VoterProgress)| **progress == VoterProgress::Yes;
        self.voters.iter().filter(is_yes).map(|(voter, _)| *voter)
    }

    pub fn is_won(&self) -> bool {
        self.granted().count() >= self.needed()
    }

    pub fn is_lost(&self) -> bool {
        let against = self
            .voters
            .values()
            .filter(|s| **s == VoterProgress::No)
            .count();
        self.voters.len() - against < self.needed()
    }

    fn needed(&self) -> usize {
        if self.needs_all {
            self.voters.len()
        } else {
            self.voters.len() / 2 + 1
        }
    }
}

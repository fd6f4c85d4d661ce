//! A request sent to every voter until it responds: a vote, a pre-vote, or the leader's
//! resignation.

use std::collections::BTreeMap;

use super::ReplicaKey;

/// State of the request to one voter.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum VoterProgress {
    /// The voter has not responded. The request is sent or repeated at `send_ms`.
    Pending {
        send_ms: i64,
    },
    /// The voter has granted its vote, or has acknowledged the resignation.
    Granted,
    Rejected,
}

/// The responses of all voters to one request, and the times of the retries.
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
                VoterProgress::Granted
            } else {
                // The earliest possible time makes the first request due at once.
                VoterProgress::Pending { send_ms: i64::MIN }
            }
        };

        Self {
            voters: voters.map(|voter| (voter, progress(&voter))).collect(),
            needs_all: false,
        }
    }

    /// Returns the voters to send the request to now, and schedules its repetition for `again_ms`
    /// in case there is no response.
    pub fn take_due(&mut self, now_ms: i64, again_ms: i64) -> Vec<ReplicaKey> {
        let mut due = Vec::new();
        for (voter, progress) in &mut self.voters {
            if let VoterProgress::Pending { send_ms } = progress
                && *send_ms <= now_ms
            {
                *send_ms = again_ms;
                due.push(*voter);
            }
        }
        due
    }

    /// Returns when the next request is due; `None` if all voters have responded.
    pub fn next_due_ms(&self) -> Option<i64> {
        let due = |progress: &VoterProgress| match progress {
            VoterProgress::Pending { send_ms } => Some(*send_ms),
            _ => None,
        };
        self.voters.values().filter_map(due).min()
    }

    /// Records the response of a voter. A grant is final. It replaces a rejection, which may be the
    /// late response to an earlier pre-vote in the same epoch.
    pub fn record(&mut self, voter: &ReplicaKey, is_granted: bool) {
        let Some(progress) = self.voters.get_mut(voter) else {
            return;
        };

        if is_granted {
            *progress = VoterProgress::Granted;
        } else if *progress != VoterProgress::Granted {
            *progress = VoterProgress::Rejected;
        }

        debug_assert!(
            !(self.is_won() && self.is_lost()),
            "an election must not be both won and lost"
        );
    }

    /// Repeats the request at `at_ms`, unless the voter has responded.
    pub fn schedule_retry(&mut self, voter: &ReplicaKey, at_ms: i64) {
        if let Some(VoterProgress::Pending { send_ms }) = self.voters.get_mut(voter) {
            *send_ms = at_ms;
        }
    }

    pub fn granted(&self) -> impl Iterator<Item = ReplicaKey> {
        self.voters
            .iter()
            .filter(|(_, progress)| **progress == VoterProgress::Granted)
            .map(|(voter, _)| *voter)
    }

    pub fn is_won(&self) -> bool {
        self.granted().count() >= self.needed()
    }

    /// Returns whether so many voters have rejected the request that the others are not enough.
    pub fn is_lost(&self) -> bool {
        let rejections = self
            .voters
            .values()
            .filter(|progress| **progress == VoterProgress::Rejected)
            .count();
        self.voters.len() - rejections < self.needed()
    }

    /// Returns the number of grants that wins the vote.
    fn needed(&self) -> usize {
        if self.needs_all {
            self.voters.len()
        } else {
            self.voters.len() / 2 + 1
        }
    }
}

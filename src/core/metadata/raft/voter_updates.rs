//! Updates that a follower sends to the leader: its addresses and supported levels if they have
//! changed, and, with `controller.quorum.auto.join.enable`, the request to become a voter.
//!
//! "Supported levels" are those of `kraft.version`. With level 0, the voters are static: they come
//! from `controller.quorum.voters`. With level 1 (KIP-853), they are stored in the log, and each is
//! identified by its node id and the id of its metadata directory, which changes with a new disk.

use ottla_base::{ErrorCode, Uuid};

use super::states::State;
use super::voter_changes::VOTERS_IN_LOG;
use super::voters::is_same;
use super::{Call, PartitionResponse, Quorum, ReplicaKey, Request};

/// Update that the leader needs from this node.
#[derive(Clone, Copy, Debug)]
enum VoterUpdate {
    /// This node's addresses or supported levels.
    Update,
    /// This node, as a new voter.
    Add,
    /// The removal of this node's old entry, with its previous directory id.
    Remove(ReplicaKey),
}

impl Quorum {
    /// Returns when to send an update to the leader; `None` if it has the current data.
    pub(super) fn update_due_ms(&self) -> Option<i64> {
        match &self.state {
            State::Follower(following) if self.pending_update().is_some() => {
                Some(following.update_due_ms)
            }
            _ => None,
        }
    }

    /// Sends the pending update to the leader if it is due, and schedules its repetition.
    pub(super) fn send_update(&mut self) {
        let is_due = self.update_due_ms().is_some_and(|ms| ms <= self.now.ms);
        if !is_due {
            return;
        }
        let Some(update) = self.pending_update() else {
            return;
        };
        let Some(leader_id) = self.leader_id() else {
            return;
        };

        let voter = self.settings.me.clone();
        let request = match update {
            VoterUpdate::Update => Request::UpdateRaftVoter {
                epoch: self.term.epoch,
                voter,
            },
            VoterUpdate::Add => Request::AddRaftVoter { voter },
            VoterUpdate::Remove(voter) => Request::RemoveRaftVoter { voter },
        };

        // The voters in this node's log may not include the leader yet. The nil directory id then
        // stands for an unknown one.
        let leader_key = self.history.keys().find(|voter| voter.id == leader_id);
        let to = leader_key.unwrap_or(ReplicaKey {
            id: leader_id,
            directory_id: Uuid::nil(),
        });
        self.calls.push(Call { to, request });

        let next_ms = self.after_ms(self.settings.fetch_timeout_ms);
        if let State::Follower(following) = &mut self.state {
            following.update_due_ms = next_ms;
        }
    }

    /// Handles the response to UpdateRaftVoter. If the leader does not support the request, it is
    /// not sent again.
    pub(super) fn handle_update_response(&mut self, epoch: i32, response: &PartitionResponse) {
        let is_accepted = matches!(
            response.error,
            ErrorCode::None | ErrorCode::UnsupportedVersion
        );
        let is_current = epoch == self.term.epoch && epoch == response.epoch;
        if !is_accepted || !is_current {
            return;
        }

        // Like a Fetch response, this one shows that the leader is alive.
        let next_ms = self.after_ms(self.settings.fetch_timeout_ms);
        if let State::Follower(following) = &mut self.state {
            following.fetch_by_ms = next_ms;
            following.has_fetched = true;
            following.has_updated_leader = true;
        }
    }

    /// If this node is a voter, notes that it has joined the quorum. It then does not join again
    /// automatically, which would undo an operator's removal at once (decision 37).
    ///
    /// Call it only if the log contains all committed records. An older part of the log may list
    /// this node as a voter although it has been removed since.
    pub(super) fn record_membership(&mut self) {
        if self.kraft_version() >= VOTERS_IN_LOG && self.is_voter() {
            self.has_joined = true;
        }
    }

    /// Compares this node with its entry among the voters, and returns the update that it needs.
    fn pending_update(&self) -> Option<VoterUpdate> {
        let State::Follower(following) = &self.state else {
            return None;
        };
        let me = &self.settings.me;
        let entry = self.voters().iter().find(|voter| voter.id == me.id);

        // With static voters, the leader keeps this node's data only in memory, so each new
        // leader needs it again.
        if self.kraft_version() < VOTERS_IN_LOG {
            let is_needed = entry.is_some() && !following.has_updated_leader;
            return is_needed.then_some(VoterUpdate::Update);
        }

        let may_join = self.settings.auto_join && !self.has_joined;
        match entry {
            Some(entry) if is_same(entry, me) => None,
            Some(entry) if entry.directory_id == me.directory_id => Some(VoterUpdate::Update),
            // The entry has this node's id, but another directory id. It must be removed before
            // this node can be added.
            Some(entry) if may_join => Some(VoterUpdate::Remove(ReplicaKey::of(entry))),
            None if may_join => Some(VoterUpdate::Add),
            _ => None,
        }
    }
}

//! Updates that a follower sends to the leader: its addresses and supported levels if they have
//! changed, and, with `controller.quorum.auto.join.enable`, the request to become a voter.

use ottla_base::ErrorCode;

use super::states::State;
use super::voter_changes::VOTERS_IN_LOG;
use super::voters::is_same;
use super::{Call, PartitionResponse, Quorum, ReplicaKey, Request};

/// Update that the leader needs from this node.
#[derive(Clone, Copy, Debug)]
enum VoterUpdate {
    Update,
    Add,
    /// This node's old entry, with its previous directory id.
    Remove(ReplicaKey),
}

impl Quorum {
    /// Returns when to send an update to the leader; `None` if it has the current data.
    pub(super) fn update_due_ms(&self) -> Option<i64> {
        match &self.state {
            State::Follower { update_due_ms, .. } if self.pending_update().is_some() => {
                Some(*update_due_ms)
            }
            _ => None,
        }
    }

    pub(super) fn send_update(&mut self) {
        let is_due = self.update_due_ms().is_some_and(|ms| ms <= self.now.ms);
        let Some(update) = self.pending_update().filter(|_| is_due) else {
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
        let next_ms = self.after_ms(self.settings.fetch_timeout_ms);
        if let State::Follower { update_due_ms, .. } = &mut self.state
            && let Some(leader) = &self.term.leader
        {
            *update_due_ms = next_ms;
            let key = self.history.keys().find(|voter| voter.id == leader.id);
            let to = key.unwrap_or(ReplicaKey {
                id: leader.id,
                directory_id: Default::default(),
            });
            self.calls.push(Call { to, request });
        }
    }

    /// Handles the response to UpdateRaftVoter. If the leader does not support the request, it is
    /// not sent again.
    pub(super) fn handle_update_response(&mut self, epoch: i32, response: &PartitionResponse) {
        let is_accepted = matches!(
            response.error,
            ErrorCode::None | ErrorCode::UnsupportedVersion
        );
        let next_ms = self.after_ms(self.settings.fetch_timeout_ms);
        if let State::Follower {
            fetch_by_ms,
            has_fetched,
            has_introduced,
            ..
        } = &mut self.state
            && is_accepted
            && epoch == self.term.epoch
            && epoch == response.epoch
        {
            (*fetch_by_ms, *has_fetched, *has_introduced) = (next_ms, true, true);
        }
    }

    /// Records that this node is a voter. The log must contain all committed records.
    pub(super) fn record_membership(&mut self) {
        self.has_joined |= self.kraft_version() >= VOTERS_IN_LOG && self.is_voter();
    }

    fn pending_update(&self) -> Option<VoterUpdate> {
        let State::Follower { has_introduced, .. } = &self.state else {
            return None;
        };
        let me = &self.settings.me;
        let registered = self.voters().iter().find(|voter| voter.id == me.id);
        match registered {
            // With static voters, the leader keeps this node's data only in memory, so each new
            // leader needs it again.
            _ if self.kraft_version() < VOTERS_IN_LOG => {
                (registered.is_some() && !has_introduced).then_some(VoterUpdate::Update)
            }
            Some(registered) if is_same(registered, me) => None,
            Some(registered) if registered.directory_id == me.directory_id => {
                Some(VoterUpdate::Update)
            }
            _ if !self.settings.auto_join || self.has_joined => None,
            Some(registered) => Some(VoterUpdate::Remove(ReplicaKey::of(registered))),
            None => Some(VoterUpdate::Add),
        }
    }
}

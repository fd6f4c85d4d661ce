//! SyncGroup: the leader sends the assignment, and each member receives its part.
//!
//! The requests of a classic group wait, each represented by its `Token`, until the assignment is
//! durable. The leader's request starts the write of the group's record. When the write ends,
//! `complete_assignment` answers all waiting requests.

use std::collections::BTreeMap;

use bytes::Bytes;
use ottla_base::ErrorCode;

use super::group::State;
use super::transitions::{GroupTransition, TimerKey};
use crate::command::{Response, SyncGroup, Synced};
use crate::machine::Token;
use crate::shard::Resume;

/// An assignment whose record is being written.
#[derive(Clone, Debug)]
pub struct Assignment {
    generation: i32,
    by_member: BTreeMap<String, Bytes>,
}

impl Assignment {
    /// A member that the leader has omitted receives an empty assignment.
    fn of_member(&self, member_id: &str) -> Bytes {
        self.by_member.get(member_id).cloned().unwrap_or_default()
    }
}

impl GroupTransition<'_> {
    /// Handles SyncGroup. The response is delayed until the leader's assignment is committed.
    pub fn sync(&mut self, request: SyncGroup, token: Token) {
        if let Err(error) = self.validate_sync(&request) {
            return self.fail_sync(token, error);
        }

        match self.group.state() {
            State::Empty => self.fail_sync(token, ErrorCode::UnknownMemberId),
            State::PreparingRebalance => self.fail_sync(token, ErrorCode::RebalanceInProgress),
            State::CompletingRebalance => self.await_assignment(request, token),
            State::Stable => self.respond_with_assignment(&request.member_id, token),
        }
    }

    fn validate_sync(&self, request: &SyncGroup) -> Result<(), ErrorCode> {
        if self.group.is_in(State::Empty) {
            return Err(ErrorCode::UnknownMemberId);
        }

        let instance_id = request.group_instance_id.as_deref();
        self.group
            .validate_member(&request.member_id, instance_id)?;
        if request.generation_id != self.group.generation {
            return Err(ErrorCode::IllegalGeneration);
        }

        // Requests before version 5 contain neither the protocol type nor the protocol name.
        let differ = |requested: &Option<String>, current: &Option<String>| {
            requested.is_some() && current.is_some() && requested != current
        };
        if differ(&request.protocol_type, &self.group.protocol_type)
            || differ(&request.protocol_name, &self.group.protocol)
        {
            return Err(ErrorCode::InconsistentGroupProtocol);
        }

        Ok(())
    }

    /// Responds to a member whose request arrives after the assignment was committed.
    fn respond_with_assignment(&mut self, member_id: &str, token: Token) {
        self.sync_arrived(member_id);

        let member = self.group.member(member_id);
        let assignment = member.map(|member| member.assignment.clone());
        let synced = Synced {
            error: ErrorCode::None,
            protocol_type: self.group.protocol_type.clone(),
            protocol_name: self.group.protocol.clone(),
            assignment: assignment.unwrap_or_default(),
        };
        self.respond(token, Response::Synced(synced));
    }

    /// Stores the request as the member's pending SyncGroup request. The leader's request also
    /// starts the write of the assignment.
    fn await_assignment(&mut self, request: SyncGroup, token: Token) {
        let member = self.group.member_mut(&request.member_id);
        let replaced = member.and_then(|member| member.awaiting_sync.replace(token));
        // The member has repeated its request. Only one can wait, so the earlier one fails.
        if let Some(replaced) = replaced {
            self.fail_sync(replaced, ErrorCode::RebalanceInProgress);
        }
        self.sync_arrived(&request.member_id);

        if !self.group.is_leader(&request.member_id) {
            return;
        }

        let assignment = Assignment {
            generation: self.group.generation,
            by_member: request.assignments.into_iter().collect(),
        };
        let record = self
            .group
            .metadata_record(|member| assignment.of_member(&member.id));
        self.resume_with(record, Resume::Assigned(self.group.id.clone(), assignment));
    }

    /// Completes an assignment after its record was written or failed. The assignment is ignored if
    /// a new rebalance has started in the meantime.
    pub fn complete_assignment(&mut self, assignment: Assignment, appended: Result<(), ErrorCode>) {
        let is_current = assignment.generation == self.group.generation;
        if !self.group.is_in(State::CompletingRebalance) || !is_current {
            return;
        }

        if let Err(error) = appended {
            self.fail_assignment(error);
            return self.rebalance_or_complete_join("failed to persist the assignment");
        }

        for member in self.group.members_mut() {
            member.assignment = assignment.of_member(&member.id);
        }
        self.propagate_assignment(ErrorCode::None);
        self.group.transition_to(State::Stable, self.now.wall_ms);
    }

    /// Notes that the member has sent SyncGroup. The last member cancels the timer that removes
    /// members that never send it.
    fn sync_arrived(&mut self, member_id: &str) {
        self.group.pending_sync.remove(member_id);
        if self.group.pending_sync.is_empty() {
            self.timers.cancel(&TimerKey::Sync(self.group.id.clone()));
        }
    }
}

//! SyncGroup: the leader sends the assignment, and each member receives its part.

use std::collections::BTreeMap;
use std::sync::Arc;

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

impl GroupTransition<'_> {
    pub fn sync(&mut self, request: SyncGroup, token: Token) {
        if let Err(error) = self.validate_sync(&request) {
            return self.respond(token, Response::Synced(Synced::error(error)));
        }
        match self.group.state() {
            State::Empty => self.respond(
                token,
                Response::Synced(Synced::error(ErrorCode::UnknownMemberId)),
            ),
            State::PreparingRebalance => {
                self.respond(
                    token,
                    Response::Synced(Synced::error(ErrorCode::RebalanceInProgress)),
                );
            }
            State::CompletingRebalance => self.await_assignment(request, token),
            State::Stable => {
                self.sync_arrived(&request.member_id);
                let assignment = self
                    .group
                    .member(&request.member_id)
                    .map(|member| member.assignment.clone());
                let synced = Synced {
                    error: ErrorCode::None,
                    protocol_type: self.group.protocol_type.clone(),
                    protocol_name: self.group.protocol.clone(),
                    assignment: assignment.unwrap_or_default(),
                };
                self.respond(token, Response::Synced(synced));
            }
        }
    }

    fn validate_sync(&self, request: &SyncGroup) -> Result<(), ErrorCode> {
        if self.group.is_in(State::Empty) {
            return Err(ErrorCode::UnknownMemberId);
        }
        self.group
            .validate_member(&request.member_id, request.group_instance_id.as_deref())?;
        if request.generation_id != self.group.generation {
            return Err(ErrorCode::IllegalGeneration);
        }
        let differ = |requested: &Option<String>, current: &Option<String>| {
            requested.is_some() && current.is_some() && requested != current
        };
        let inconsistent = differ(&request.protocol_type, &self.group.protocol_type)
            || differ(&request.protocol_name, &self.group.protocol);
        if inconsistent {
            Err(ErrorCode::InconsistentGroupProtocol)
        } else {
            Ok(())
        }
    }

    fn await_assignment(&mut self, request: SyncGroup, token: Token) {
        let replaced = self
            .group
            .member_mut(&request.member_id)
            .and_then(|member| member.awaiting_sync.replace(token));
        if let Some(replaced) = replaced {
            self.respond(
                replaced,
                Response::Synced(Synced::error(ErrorCode::RebalanceInProgress)),
            );
        }
        self.sync_arrived(&request.member_id);
        if !self.group.is_leader(&request.member_id) {
            return;
        }
        let by_member: BTreeMap<String, Bytes> = request.assignments.into_iter().collect();
        let assigned = |id: &Arc<str>| by_member.get(id.as_ref()).cloned().unwrap_or_default();
        let record = self.group.metadata_record(|member| assigned(&member.id));
        let assignment = Assignment {
            generation: self.group.generation,
            by_member,
        };
        self.resume_with(record, Resume::Assigned(self.group.id.clone(), assignment));
    }

    /// Completes an assignment after its record was written or failed. The assignment is ignored if
    /// a new rebalance has started in the meantime.
    pub fn assigned(&mut self, assignment: Assignment, appended: Result<(), ErrorCode>) {
        let is_current = assignment.generation == self.group.generation;
        if !self.group.is_in(State::CompletingRebalance) || !is_current {
            return;
        }
        if let Err(error) = appended {
            self.fail_assignment(error);
            return self.rebalance_or_complete_join("failed to persist the assignment");
        }
        for member in self.group.members_mut() {
            member.assignment = assignment
                .by_member
                .get(member.id.as_ref())
                .cloned()
                .unwrap_or_default();
        }
        self.propagate_assignment(ErrorCode::None);
        self.group.transition_to(State::Stable, self.now.wall_ms);
    }

    fn sync_arrived(&mut self, member_id: &str) {
        self.group.pending_sync.remove(member_id);
        if self.group.pending_sync.is_empty() {
            self.timers.cancel(&TimerKey::Sync(self.group.id.clone()));
        }
    }
}

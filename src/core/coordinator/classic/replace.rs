//! Replacement of a static member that rejoins without its member id (KIP-345).

use std::sync::Arc;

use ottla_base::ErrorCode;

use super::group::{MemberProperties, State};
use super::transitions::GroupTransition;
use crate::command::{JoinGroup, Joined};
use crate::machine::Token;
use crate::shard::Resume;

/// Pending replacement of a static member in a stable group. The record with the new member id is
/// being written; the other members are not affected.
#[derive(Clone, Debug)]
pub struct Replacement {
    pub(super) old_id: Arc<str>,
    pub(super) new_id: Arc<str>,
    pub(super) old_terms: MemberProperties,
    pub(super) old_leader: Option<Arc<str>>,
    pub(super) supports_skipping_assignment: bool,
}

impl GroupTransition<'_> {
    pub(super) fn replace_static_member(
        &mut self,
        request: JoinGroup,
        old_id: &Arc<str>,
        new_id: Arc<str>,
        token: Token,
    ) {
        let old_leader = self.group.leader.clone();
        let supports_skipping_assignment = request.supports_skipping_assignment;
        let Some(old) = self.group.replace_static_member(old_id, new_id.clone()) else {
            return;
        };
        self.fail_requests(&old, old_id, ErrorCode::FencedInstanceId);
        self.reset_session(&new_id);
        let old_terms = MemberProperties {
            protocols: old.protocols,
            rebalance_timeout_ms: old.rebalance_timeout_ms,
            session_timeout_ms: old.session_timeout_ms,
        };
        self.set_terms(&new_id, request.into(), token);
        match self.group.state() {
            State::Stable if self.group.select_protocol() == self.group.protocol => {
                // The other members are not affected, so no rebalance is necessary. The new id must
                // be persisted.
                let record = self
                    .group
                    .metadata_record(|member| member.assignment.clone());
                let replacement = Replacement {
                    old_id: old_id.clone(),
                    new_id,
                    old_terms,
                    old_leader,
                    supports_skipping_assignment,
                };
                self.resume_with(record, Resume::Replaced(self.group.id.clone(), replacement));
            }
            State::Stable => {
                self.rebalance_or_complete_join("static member rejoined with another protocol")
            }
            // The leader may already have computed an assignment for the old id.
            State::CompletingRebalance => self.prepare_rebalance("static member rejoined"),
            State::PreparingRebalance => self.maybe_complete_join(),
            State::Empty => {}
        }
    }

    pub fn replaced(&mut self, replacement: Replacement, appended: Result<(), ErrorCode>) {
        let Some(token) = self.group.take_awaiting_join(&replacement.new_id) else {
            return;
        };
        let id = replacement.new_id.clone();
        let joined = match appended {
            Err(error) => self.undo_replacement(replacement, error),
            // Clients that do not support `skip_assignment` must not see themselves as the leader,
            // because they would compute a new assignment.
            Ok(()) if !replacement.supports_skipping_assignment => {
                let leader = replacement
                    .old_leader
                    .as_deref()
                    .unwrap_or_default()
                    .to_owned();
                Joined {
                    leader,
                    ..self.joined(&id, Vec::new())
                }
            }
            Ok(()) => {
                let skip_assignment = self.group.is_leader(&id);
                Joined {
                    skip_assignment,
                    ..self.joined(&id, self.members_for(&id))
                }
            }
        };
        self.respond_joined(token, joined);
    }

    fn undo_replacement(&mut self, replacement: Replacement, error: ErrorCode) -> Joined {
        let Replacement {
            old_id,
            new_id,
            old_terms,
            old_leader,
            ..
        } = replacement;
        self.group.update_member(&new_id, old_terms, None);
        self.group.replace_static_member(&new_id, old_id.clone());
        self.reset_session(&old_id);
        Joined {
            error,
            leader: old_leader.as_deref().unwrap_or_default().to_owned(),
            ..self.joined("", Vec::new())
        }
    }
}

//! Replacement of a static member that rejoins without its member id (KIP-345).
//!
//! The member receives a new id, which fences its previous instance. A stable group continues
//! without a rebalance: it writes the new id and then responds, or restores the old id if the write
//! fails.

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
    pub(super) old_properties: MemberProperties,
    /// The leader before the replacement, which may be `old_id`.
    pub(super) old_leader: Option<Arc<str>>,
    /// The client understands `skip_assignment` in the response (JoinGroup version 9).
    pub(super) supports_skipping_assignment: bool,
}

impl GroupTransition<'_> {
    /// Replaces the static member `old_id` by the sender of the request.
    pub(super) fn replace_static_member(
        &mut self,
        request: JoinGroup,
        old_id: &Arc<str>,
        new_id: Arc<str>,
        token: Token,
    ) {
        let old_leader = self.group.leader.clone();
        let supports_skipping_assignment = request.supports_skipping_assignment;

        // The caller found `old_id` among the static members, so it exists.
        let Some(old) = self.group.replace_static_member(old_id, new_id.clone()) else {
            return;
        };
        self.fail_requests(&old, old_id, ErrorCode::FencedInstanceId);
        self.reset_session(&new_id);

        // Kept to undo the replacement if the write fails.
        let old_properties = MemberProperties {
            protocols: old.protocols,
            rebalance_timeout_ms: old.rebalance_timeout_ms,
            session_timeout_ms: old.session_timeout_ms,
        };
        self.update_member(&new_id, request.into(), token);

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
                    old_properties,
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
            // The running rebalance may have been waiting only for this member.
            State::PreparingRebalance => self.maybe_complete_join(),
            // Not reachable: the group has at least this member.
            State::Empty => {}
        }
    }

    /// Responds to the JoinGroup request of a replacement after its record was written or failed.
    pub fn complete_replacement(
        &mut self,
        replacement: Replacement,
        appended: Result<(), ErrorCode>,
    ) {
        // A rebalance, or the removal of the member, may have answered the request while the record
        // was being written.
        let Some(token) = self.group.take_awaiting_join(&replacement.new_id) else {
            return;
        };

        let joined = match appended {
            Ok(()) => self.replacement_response(&replacement),
            Err(error) => self.undo_replacement(replacement, error),
        };
        self.respond_joined(token, joined);
    }

    /// Returns the response to a successful replacement. The group is stable, so a leader must not
    /// compute a new assignment.
    fn replacement_response(&self, replacement: &Replacement) -> Joined {
        let id = &replacement.new_id;
        if replacement.supports_skipping_assignment {
            return Joined {
                skip_assignment: self.group.is_leader(id),
                ..self.join_response(id, self.members_if_leader(id))
            };
        }

        // An older client does not know `skip_assignment` (KIP-814). If it found its own id as the
        // leader, it would compute an assignment that a stable group never distributes. The
        // response therefore names the leader from before the replacement, which is never the new
        // id.
        let old_leader = replacement.old_leader.as_deref().unwrap_or_default();
        Joined {
            leader: old_leader.to_owned(),
            ..self.join_response(id, Vec::new())
        }
    }

    /// Restores the old id and properties of the member, and returns the error response.
    fn undo_replacement(&mut self, replacement: Replacement, error: ErrorCode) -> Joined {
        let Replacement {
            old_id,
            new_id,
            old_properties,
            old_leader,
            ..
        } = replacement;

        self.group.update_member(&new_id, old_properties, None);
        self.group.replace_static_member(&new_id, old_id.clone());
        self.reset_session(&old_id);

        // The member id is empty, because the new id is void and the old one belongs to the
        // previous instance.
        Joined {
            error,
            leader: old_leader.as_deref().unwrap_or_default().to_owned(),
            ..self.join_response("", Vec::new())
        }
    }
}

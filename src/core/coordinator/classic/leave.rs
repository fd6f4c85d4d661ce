//! LeaveGroup: members that leave, or that an administrator removes.
//!
//! A *pending member* is an id that was returned with MEMBER_ID_REQUIRED and not used to join yet.
//! It can leave like a member.

use ottla_activity::{Departure, shortened};
use ottla_base::ErrorCode;
use tracing::info;

use super::group::State;
use super::transitions::GroupTransition;
use crate::command::{LeavingMember, LeftMember};

impl GroupTransition<'_> {
    /// Removes the members and returns a result for each. The remaining members rebalance once.
    pub fn leave(&mut self, members: Vec<LeavingMember>) -> Vec<LeftMember> {
        let client_reason = members.first().and_then(|member| member.reason.as_deref());
        let reason = match client_reason.filter(|reason| !reason.is_empty()) {
            Some(client_reason) => format!("members left: {}", shortened(client_reason)),
            None => "members left".to_owned(),
        };

        let results: Vec<LeftMember> = members
            .into_iter()
            .map(|member| self.leave_one(member))
            .collect();

        let any_left = results.iter().any(|result| result.error == ErrorCode::None);
        if any_left {
            match self.group.state() {
                State::Stable | State::CompletingRebalance => {
                    self.rebalance_or_complete_join(&reason)
                }
                // The rebalance may have been waiting only for the members that left.
                State::PreparingRebalance => self.maybe_complete_join(),
                State::Empty => {}
            }
        }

        results
    }

    fn leave_one(&mut self, member: LeavingMember) -> LeftMember {
        let error = match self.leaving_id(&member) {
            Ok(id) => {
                let reason = member.reason.as_deref();
                info!(
                    group = &*self.group.id,
                    member = id,
                    reason,
                    "member left group"
                );
                self.remove_member(&id, Departure::of_request(reason, self.now.wall_ms));
                ErrorCode::None
            }
            Err(error) => error,
        };

        LeftMember {
            member_id: member.member_id,
            group_instance_id: member.group_instance_id,
            error,
        }
    }

    /// Returns the id of the member or pending member to remove. Administrators identify a static
    /// member by its instance id only.
    fn leaving_id(&self, member: &LeavingMember) -> Result<String, ErrorCode> {
        let instance_id = member.group_instance_id.as_deref();
        if member.member_id.is_empty() {
            return instance_id
                .and_then(|instance_id| self.group.static_member_id(instance_id))
                .map(|id| id.to_string())
                .ok_or(ErrorCode::UnknownMemberId);
        }

        // A pending member is not in the member list, so the validation would reject it.
        if !self.group.is_pending_member(&member.member_id) {
            self.group.validate_member(&member.member_id, instance_id)?;
        }
        Ok(member.member_id.clone())
    }
}

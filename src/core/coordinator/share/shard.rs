//! ShareGroupHeartbeat in the state machine of a `__consumer_offsets` partition.

use std::sync::Arc;

use ottla_base::ErrorCode;

use super::admin;
use super::group::ShareGroup;
use super::heartbeat::{HeartbeatResult, MemberUpdate};
use crate::command::{HeartbeatError, Response, ShareHeartbeat, ShareHeartbeatResponse};
use crate::machine::{Now, Outcome, Token};
use crate::modern_group::{GroupOutcome, LEAVE_EPOCH, Wait};
use crate::shard::GroupShard;

impl GroupShard {
    pub(crate) fn share_heartbeat(
        &mut self,
        request: &ShareHeartbeat,
        token: Token,
        now: Now,
    ) -> Outcome<Self> {
        let id: Arc<str> = request.group_id.as_str().into();
        let step = if request.member_epoch == LEAVE_EPOCH {
            self.share_leave(&id, request)
        } else {
            self.share_beat(&id, request, now)
        };
        let (step, result) = match step {
            Ok((step, response)) => (step, Ok(response)),
            Err(error) => {
                let error = match error {
                    ErrorCode::GroupIdNotFound => {
                        self.no_group_for_heartbeat("Share", &id, request.member_epoch)
                    }
                    _ => HeartbeatError::of_member(error, &id, &request.member_id),
                };
                (GroupOutcome::default(), Err(error))
            }
        };
        let response = Some((token, Response::ShareHeartbeat(result)));
        self.write_outcome(id, GroupOutcome { response, ..step })
    }

    fn share_leave(
        &self,
        id: &Arc<str>,
        request: &ShareHeartbeat,
    ) -> Result<(GroupOutcome, ShareHeartbeatResponse), ErrorCode> {
        let group = self
            .share
            .groups
            .get(id)
            .ok_or(ErrorCode::GroupIdNotFound)?;
        let member = group
            .member(&request.member_id)
            .ok_or(ErrorCode::UnknownMemberId)?;
        let step = GroupOutcome::records(admin::removal(group, member, &self.topics));
        let response = ShareHeartbeatResponse {
            member_epoch: LEAVE_EPOCH,
            heartbeat_interval_ms: 0,
            assignment: None,
            new_states: None,
        };
        Ok((step, response))
    }

    fn share_beat(
        &mut self,
        id: &Arc<str>,
        request: &ShareHeartbeat,
        now: Now,
    ) -> Result<(GroupOutcome, ShareHeartbeatResponse), ErrorCode> {
        let config = self.managed_config(id);
        let config = &config.share;
        let new_group = match self.share.groups.get(id) {
            Some(_) => None,
            // Groups of other types are not replaced, even if they are empty.
            None if request.member_epoch != 0 || self.has_group(id) => {
                return Err(ErrorCode::GroupIdNotFound);
            }
            None => Some(ShareGroup::new(id.clone())),
        };
        let group = new_group.as_ref().or_else(|| self.share.groups.get(id));
        let update = MemberUpdate {
            group: group.ok_or(ErrorCode::GroupIdNotFound)?,
            topics: &self.topics,
            config,
            executor: self.config.executor,
            now_ms: now.wall_ms,
            records: Vec::new(),
        };
        let HeartbeatResult {
            records,
            response,
            is_settled,
        } = update.heartbeat(request)?;
        let settled_at = is_settled.then(|| self.topics.version());
        if let Some(group) = self.share.groups.get_mut(id) {
            group.details.settled_at = settled_at;
        }
        let member_id = request.member_id.as_str().into();
        let timeout_ms = config.session_timeout_ms;
        self.member_timers
            .start(Wait::Session, id, &member_id, timeout_ms, now);
        Ok((GroupOutcome::records(records), response))
    }
}

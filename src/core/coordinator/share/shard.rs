//! ShareGroupHeartbeat in the state machine of a `__consumer_offsets` partition.
//!
//! `MemberUpdate` computes the records and the response of a heartbeat without changing anything.
//! This file finds or creates the share group (KIP-932) for that computation, extends the member's
//! session, and starts the write. The response to the request that `token` identifies is sent when
//! the records are committed.

use std::sync::Arc;

use ottla_base::ErrorCode;

use super::admin;
use super::group::ShareGroup;
use super::heartbeat::MemberUpdate;
use crate::command::{HeartbeatError, Response, ShareHeartbeat, ShareHeartbeatResponse};
use crate::machine::{Now, Outcome, Token};
use crate::modern_group::{GroupOutcome, JOIN_EPOCH, LEAVE_EPOCH, Wait};
use crate::shard::GroupShard;

/// The outcome of a heartbeat, and the response to send after its records are written.
type OutcomeAndResponse = (GroupOutcome, ShareHeartbeatResponse);

impl GroupShard {
    /// Handles ShareGroupHeartbeat.
    pub(crate) fn share_heartbeat(
        &mut self,
        request: &ShareHeartbeat,
        token: Token,
        now: Now,
    ) -> Outcome<Self> {
        let id: Arc<str> = request.group_id.as_str().into();
        let result = if request.member_epoch == LEAVE_EPOCH {
            self.share_leave(&id, request)
        } else {
            self.update_share_member(&id, request, now)
        };

        let (mut outcome, response) = match result {
            Ok((outcome, response)) => (outcome, Ok(response)),
            Err(error) => {
                let error = self.share_heartbeat_error(error, request);
                (GroupOutcome::default(), Err(error))
            }
        };

        outcome.response = Some((token, Response::ShareHeartbeat(response)));
        self.write_outcome(id, outcome)
    }

    /// Adds the error message to an error code.
    fn share_heartbeat_error(&self, error: ErrorCode, request: &ShareHeartbeat) -> HeartbeatError {
        let id = &request.group_id;
        match error {
            ErrorCode::GroupIdNotFound => {
                self.no_group_for_heartbeat("Share", id, request.member_epoch)
            }
            _ => HeartbeatError::of_member(error, id, &request.member_id),
        }
    }

    /// Handles a heartbeat with which a member leaves the group.
    fn share_leave(
        &self,
        id: &Arc<str>,
        request: &ShareHeartbeat,
    ) -> Result<OutcomeAndResponse, ErrorCode> {
        let Some(group) = self.share.groups.get(id) else {
            return Err(ErrorCode::GroupIdNotFound);
        };
        let Some(member) = group.member(&request.member_id) else {
            return Err(ErrorCode::UnknownMemberId);
        };

        let records = admin::removal(group, member, &self.topics);
        let response = ShareHeartbeatResponse {
            member_epoch: LEAVE_EPOCH,
            heartbeat_interval_ms: 0,
            assignment: None,
            new_states: None,
        };
        Ok((GroupOutcome::records(records), response))
    }

    /// Handles a heartbeat with which a member joins or stays in the group, and extends its
    /// session.
    fn update_share_member(
        &mut self,
        id: &Arc<str>,
        request: &ShareHeartbeat,
        now: Now,
    ) -> Result<OutcomeAndResponse, ErrorCode> {
        let managed_config = self.managed_config(id);
        let config = &managed_config.share;

        // A join creates the group, unless `has_group` finds a classic, consumer or streams group
        // with this id. Such a group is not replaced, even if it is empty.
        let group = match self.share.groups.get(id) {
            Some(group) => group,
            None if request.member_epoch == JOIN_EPOCH && !self.has_group(id) => {
                &ShareGroup::new(id.clone())
            }
            None => return Err(ErrorCode::GroupIdNotFound),
        };

        let update = MemberUpdate {
            group,
            topics: &self.topics,
            config,
            executor: self.config.executor,
            now_ms: now.wall_ms,
            records: Vec::new(),
        };
        let result = update.heartbeat(request)?;

        // If nothing is pending, later heartbeats skip the checks of all members and partitions
        // until a subscription or the version of the topic metadata changes.
        if let Some(group) = self.share.groups.get_mut(id) {
            group.details.settled_topics_version =
                result.is_settled.then_some(self.topics.version());
        }

        let member_id = request.member_id.as_str().into();
        let timeout_ms = config.session_timeout_ms;
        self.member_timers
            .start(Wait::Session, id, &member_id, timeout_ms, now);

        Ok((GroupOutcome::records(result.records), result.response))
    }
}

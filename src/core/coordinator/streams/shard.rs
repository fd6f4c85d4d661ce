//! StreamsGroupHeartbeat in the state machine of a `__consumer_offsets` partition.

use std::sync::Arc;

use ottla_base::ErrorCode;

use super::admin;
use super::group::StreamsGroup;
use super::heartbeat::{MemberUpdate, sender};
use crate::classic::State;
use crate::command::{
    HeartbeatError, JoinGroup, Joined, Response, StreamsHeartbeat, StreamsHeartbeatResponse,
};
use crate::machine::{Now, Outcome, Token};
use crate::modern_group::{GroupOutcome, LEAVE_STATIC_EPOCH, Wait};
use crate::records::{GroupKey, Record};
use crate::shard::GroupShard;

/// The outcome of a heartbeat, and the response to send after its records are written.
type OutcomeAndResponse = (GroupOutcome, StreamsHeartbeatResponse);

impl GroupShard {
    /// Handles StreamsGroupHeartbeat.
    pub(crate) fn streams_heartbeat(
        &mut self,
        request: &StreamsHeartbeat,
        token: Token,
        now: Now,
    ) -> Outcome<Self> {
        let id: Arc<str> = request.group_id.as_str().into();
        let result = if request.member_epoch < 0 {
            self.streams_leave(&id, request)
        } else {
            self.update_streams_member(&id, request, now)
        };

        let (mut outcome, response) = match result {
            Ok((outcome, response)) => (outcome, Ok(Box::new(response))),
            Err(error) => (GroupOutcome::default(), Err(error)),
        };

        outcome.response = Some((token, Response::StreamsHeartbeat(response)));
        self.write_outcome(id, outcome)
    }

    fn no_streams_group(&self, request: &StreamsHeartbeat) -> HeartbeatError {
        self.no_group_for_heartbeat("Streams", &request.group_id, request.member_epoch)
    }

    /// Handles a heartbeat with which a member leaves the group. A static member that leaves
    /// temporarily keeps its tasks.
    fn streams_leave(
        &mut self,
        id: &Arc<str>,
        request: &StreamsHeartbeat,
    ) -> Result<OutcomeAndResponse, HeartbeatError> {
        let Some(group) = self.streams.groups.get_mut(id) else {
            return Err(self.no_streams_group(request));
        };
        let member = sender(group, request)?;

        let records = match request.member_epoch {
            LEAVE_STATIC_EPOCH => vec![member.after_static_leave().current_assignment_record(id)],
            _ => admin::removal(group, member),
        };

        if request.shutdown_application {
            let member_id = member.id.clone();
            group.details.volatile.request_shutdown(&member_id);
        }

        let response = StreamsHeartbeatResponse {
            member_epoch: request.member_epoch,
            heartbeat_interval_ms: 0,
            task_offset_interval_ms: 0,
            acceptable_recovery_lag: -1,
            status: Vec::new(),
            tasks: None,
            endpoint_epoch: 0,
            endpoints: None,
            missing_topics: Vec::new(),
        };
        Ok((GroupOutcome::records(records), response))
    }

    /// Handles a heartbeat with which a member joins or stays in the group, and updates its timers.
    fn update_streams_member(
        &mut self,
        id: &Arc<str>,
        request: &StreamsHeartbeat,
        now: Now,
    ) -> Result<OutcomeAndResponse, HeartbeatError> {
        let managed_config = self.managed_config(id);
        let config = &managed_config.streams;

        let mut records = Vec::new();
        let group = match self.streams.groups.get(id) {
            Some(group) => group,
            None => &self.new_streams_group(id, request, &mut records)?,
        };

        // The first member starts the initial rebalance delay, so that the members of a starting
        // application receive their tasks in one assignment.
        let needs_delay = group.is_empty() && config.initial_rebalance_delay_ms > 0;
        let is_delay_running = self.member_timers.is_running(Wait::FirstAssignment, id, id);

        let update = MemberUpdate {
            group,
            is_new_group: !self.streams.contains(id) && !self.groups.contains_key(id),
            topics: &self.topics,
            config,
            executor: self.config.executor,
            now_ms: now.wall_ms,
            is_delayed: needs_delay || is_delay_running,
            is_oversized: self.is_oversized(id, now),
            records,
            status: Vec::new(),
            offsets: None,
        };
        let result = update.heartbeat(request)?;
        let member = &result.member;

        if needs_delay && !is_delay_running {
            let delay_ms = config.initial_rebalance_delay_ms;
            self.member_timers
                .start(Wait::FirstAssignment, id, id, delay_ms, now);
        }

        // State without records takes effect immediately. A new group only exists after its records
        // are replayed.
        if let Some(group) = self.streams.groups.get_mut(id) {
            group.details.volatile = result.volatile;
            if let Some(offsets) = result.offsets {
                group.store_offsets(member.id.clone(), offsets);
            }
        }

        let timeout_ms = config.session_timeout_ms;
        self.member_timers
            .start(Wait::Session, id, &member.id, timeout_ms, now);
        if result.has_new_assignment {
            self.member_timers.revocation(id, member, now);
        }

        Ok((GroupOutcome::records(result.records), result.response))
    }

    /// Returns the group that a join creates. An empty classic group with the same id is replaced:
    /// its tombstone is added to `records`.
    fn new_streams_group(
        &self,
        id: &Arc<str>,
        request: &StreamsHeartbeat,
        records: &mut Vec<Record>,
    ) -> Result<StreamsGroup, HeartbeatError> {
        let is_join = request.member_epoch == 0;
        let has_other_type = self.consumer.contains(id) || self.share.contains(id);
        if !is_join || has_other_type {
            return Err(self.no_streams_group(request));
        }

        if let Some(classic) = self.groups.get(id) {
            if !classic.is_in(State::Empty) {
                return Err(self.no_streams_group(request));
            }
            let key = GroupKey {
                group: id.to_string(),
            };
            records.push(Record::GroupMetadata(key, None));
        }

        Ok(StreamsGroup::new(id.clone()))
    }

    /// Handles JoinGroup for a streams group. An empty group is replaced by a classic one;
    /// otherwise the request fails.
    pub(crate) fn join_streams_group(
        &mut self,
        request: JoinGroup,
        token: Token,
        now: Now,
    ) -> Outcome<Self> {
        let id: Arc<str> = request.group_id.as_str().into();
        match self.streams.groups.get(&id) {
            Some(group) if group.is_empty() => {
                let records = group.tombstones(None);
                self.make_classic(id, records, request, token, now)
            }
            _ => {
                let joined = Joined::error("", ErrorCode::InconsistentGroupProtocol);
                Outcome::respond(token, Response::Joined(joined))
            }
        }
    }

    /// Computes the first assignment after the initial rebalance delay. If the tasks are not known
    /// yet, the next heartbeat computes it.
    pub(crate) fn first_assignment(&mut self, id: Arc<str>, now: Now) -> Outcome<Self> {
        let Some(group) = self.streams.groups.get(&id) else {
            return Outcome::default();
        };
        if group.is_empty() || group.assignment_epoch >= group.epoch {
            return Outcome::default();
        }
        let Some(configured) = &group.details.volatile.configured else {
            return Outcome::default();
        };

        let config = self.managed_config(&id);
        let update = MemberUpdate {
            group,
            is_new_group: false,
            topics: &self.topics,
            config: &config.streams,
            executor: self.config.executor,
            now_ms: now.wall_ms,
            is_delayed: false,
            is_oversized: false,
            records: Vec::new(),
            status: Vec::new(),
            offsets: None,
        };
        let records = update.first_assignment(configured);

        self.write_outcome(id, GroupOutcome::records(records))
    }
}

//! StreamsGroupHeartbeat in the state machine of a `__consumer_offsets` partition.
//!
//! `MemberUpdate` computes the records and the response of a heartbeat without changing anything.
//! This file finds or creates the group for that computation, and applies the effects that have no
//! records: the timers and the in-memory state.
//!
//! All group types share one namespace of group ids. A join can replace an empty classic group by a
//! streams group, and the reverse.
//!
//! The member epoch of a heartbeat is 0 for a join, -1 for a leave, and -2 (`LEAVE_STATIC_EPOCH`)
//! for a static member that leaves temporarily (KIP-1071). An `Outcome` holds the records to append
//! and the response to the request that `token` identifies.

use std::sync::Arc;

use ottla_base::ErrorCode;

use super::admin;
use super::group::StreamsGroup;
use super::heartbeat::{
    AssignmentHold, HeartbeatResult, MemberUpdate, find_sender, first_assignment_records,
};
use crate::classic::State;
use crate::command::{
    HeartbeatError, JoinGroup, Joined, Response, StreamsHeartbeat, StreamsHeartbeatResponse,
};
use crate::config::StreamsGroupConfig;
use crate::machine::{Now, Outcome, Token};
use crate::modern_group::{GroupOutcome, JOIN_EPOCH, LEAVE_STATIC_EPOCH, Wait};
use crate::records::Record;
use crate::shard::GroupShard;

/// The outcome of a heartbeat, and the response to send after its records are written.
type OutcomeAndResponse = (GroupOutcome, StreamsHeartbeatResponse);

/// State of the initial rebalance delay when a heartbeat arrives. The first member of an empty
/// group starts the delay, so that the members of a starting application receive their tasks in one
/// assignment.
#[derive(Clone, Copy, PartialEq, Eq)]
enum InitialDelay {
    /// This heartbeat starts the delay.
    Starting,
    Running,
    /// The delay is over or disabled.
    Inactive,
}

impl GroupShard {
    /// Handles StreamsGroupHeartbeat.
    pub(crate) fn streams_heartbeat(
        &mut self,
        request: &StreamsHeartbeat,
        token: Token,
        now: Now,
    ) -> Outcome<Self> {
        let id: Arc<str> = request.group_id.as_str().into();
        let is_leaving = request.member_epoch < 0;
        let result = if is_leaving {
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

    /// Returns the error for a group id that is unknown or belongs to a group of another type.
    fn no_streams_group_error(&self, request: &StreamsHeartbeat) -> HeartbeatError {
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
            return Err(self.no_streams_group_error(request));
        };
        let member = find_sender(group, request)?;

        let records = match request.member_epoch {
            LEAVE_STATIC_EPOCH => vec![member.after_static_leave().current_assignment_record(id)],
            _ => admin::removal(group, member),
        };

        if request.shutdown_application {
            let member_id = member.id.clone();
            group.details.volatile.request_shutdown(&member_id);
        }

        let response = leave_response(request.member_epoch);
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

        let group = match self.streams.groups.get(id) {
            Some(group) => group,
            None if self.may_create_streams_group(request) => &StreamsGroup::new(id.clone()),
            None => return Err(self.no_streams_group_error(request)),
        };

        // If the join replaces an empty classic group, the tombstone of that group comes first.
        let has_streams_group = self.streams.contains(id);
        let has_classic_group = self.groups.contains_key(id);
        let mut records = Vec::new();
        if !has_streams_group && has_classic_group {
            records.push(Record::GroupMetadata(group.key(), None));
        }

        let delay = self.initial_rebalance_delay(group, config);
        let hold = if delay != InitialDelay::Inactive {
            Some(AssignmentHold::InitialDelay)
        } else if self.is_oversized(id, now) {
            Some(AssignmentHold::Oversized)
        } else {
            None
        };

        let update = MemberUpdate {
            group,
            is_new_group: !has_streams_group && !has_classic_group,
            topics: &self.topics,
            config,
            executor: self.config.executor,
            now_ms: now.wall_ms,
            hold,
            records,
            status: Vec::new(),
            volatile: group.details.volatile.clone(),
            offsets: None,
        };
        let result = update.heartbeat(request)?;

        // Only an accepted heartbeat changes the timers and the in-memory state.
        if delay == InitialDelay::Starting {
            self.start_initial_rebalance_delay(id, config, now);
        }
        self.update_streams_member_timers(id, &result, config, now);
        Ok(self.accept_streams_heartbeat(id, result))
    }

    /// Returns the state of the group's initial rebalance delay for a heartbeat that arrives now.
    fn initial_rebalance_delay(
        &self,
        group: &StreamsGroup,
        config: &StreamsGroupConfig,
    ) -> InitialDelay {
        let is_running = self
            .member_timers
            .is_running(Wait::FirstAssignment, &group.id, &group.id);

        if is_running {
            InitialDelay::Running
        } else if group.is_empty() && config.initial_rebalance_delay_ms > 0 {
            InitialDelay::Starting
        } else {
            InitialDelay::Inactive
        }
    }

    /// Starts the timer that calls `first_assignment`. Timers are keyed by a group id and a member
    /// id. This one belongs to no member, so its key has the group id twice.
    fn start_initial_rebalance_delay(
        &mut self,
        id: &Arc<str>,
        config: &StreamsGroupConfig,
        now: Now,
    ) {
        let delay_ms = config.initial_rebalance_delay_ms;
        self.member_timers
            .start(Wait::FirstAssignment, id, id, delay_ms, now);
    }

    /// Extends the member's session. A new assignment also starts the revocation timeout if the
    /// member has tasks to revoke, and cancels that timeout otherwise.
    fn update_streams_member_timers(
        &mut self,
        id: &Arc<str>,
        result: &HeartbeatResult,
        config: &StreamsGroupConfig,
        now: Now,
    ) {
        let member = &result.member;
        let timeout_ms = config.session_timeout_ms;
        self.member_timers
            .start(Wait::Session, id, &member.id, timeout_ms, now);

        if result.has_new_assignment {
            self.member_timers.update_revocation(id, member, now);
        }
    }

    /// Stores the parts of a heartbeat's result that have no records and therefore take effect
    /// immediately. Returns the rest: the records to write, and the response.
    fn accept_streams_heartbeat(
        &mut self,
        id: &Arc<str>,
        result: HeartbeatResult,
    ) -> OutcomeAndResponse {
        // A group that this heartbeat creates only exists after its records are replayed, so the
        // in-memory state of its first heartbeat is dropped.
        if let Some(group) = self.streams.groups.get_mut(id) {
            group.details.volatile = result.volatile;
            if let Some(offsets) = result.offsets {
                group.store_offsets(result.member.id.clone(), offsets);
            }
        }

        (GroupOutcome::records(result.records), result.response)
    }

    /// Returns whether a heartbeat creates the group that it names. Only a join does, and only if
    /// the id is unused or belongs to an empty classic group.
    fn may_create_streams_group(&self, request: &StreamsHeartbeat) -> bool {
        let id = request.group_id.as_str();
        if request.member_epoch != JOIN_EPOCH {
            return false;
        }
        if self.consumer.contains(id) || self.share.contains(id) {
            return false;
        }

        let classic_group = self.groups.get(id);
        classic_group.is_none_or(|group| group.is_in(State::Empty))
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
                let replaced_member = None;
                let records = group.tombstones(replaced_member);
                self.make_classic(id, records, request, token, now)
            }
            _ => {
                let no_member_id = "";
                let joined = Joined::error(no_member_id, ErrorCode::InconsistentGroupProtocol);
                Outcome::respond(token, Response::Joined(joined))
            }
        }
    }

    /// Computes the first assignment after the initial rebalance delay. The tasks are only known
    /// after a heartbeat has configured the topology of the stored group. If none has, the next
    /// heartbeat computes the assignment instead.
    pub(crate) fn first_assignment(&mut self, id: Arc<str>, now: Now) -> Outcome<Self> {
        let Some(group) = self.streams.groups.get(&id) else {
            return Outcome::default();
        };
        // During the delay, all members may have left, or nothing may have required a new
        // assignment.
        let is_target_current = group.assignment_epoch >= group.epoch;
        if group.is_empty() || is_target_current {
            return Outcome::default();
        }
        let Some(configured) = &group.details.volatile.configured else {
            return Outcome::default();
        };

        let records =
            first_assignment_records(group, configured, self.config.executor, now.wall_ms);
        self.write_outcome(id, GroupOutcome::records(records))
    }
}

/// Returns the response to a member that leaves. Only the member epoch has a meaning.
fn leave_response(member_epoch: i32) -> StreamsHeartbeatResponse {
    StreamsHeartbeatResponse {
        member_epoch,
        heartbeat_interval_ms: 0,
        task_offset_interval_ms: 0,
        acceptable_recovery_lag: -1,
        status: Vec::new(),
        tasks: None,
        endpoint_epoch: 0,
        endpoints: None,
        missing_topics: Vec::new(),
    }
}

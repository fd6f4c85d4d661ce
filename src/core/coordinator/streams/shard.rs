//! StreamsGroupHeartbeat in the state machine of a `__consumer_offsets` partition.

use std::sync::Arc;

use ottla_base::ErrorCode;

use super::admin;
use super::group::StreamsGroup;
use super::heartbeat::{HeartbeatResult, MemberUpdate, sender};
use crate::classic::State;
use crate::command::{HeartbeatError, StreamsHeartbeat, StreamsHeartbeatResponse};
use crate::command::{JoinGroup, Joined, Response};
use crate::machine::{Now, Outcome, Token};
use crate::modern_group::{GroupOutcome, LEAVE_STATIC_EPOCH, Wait};
use crate::records::{GroupKey, Record};
use crate::shard::GroupShard;

/// Outcome of a heartbeat and its response.
type RecordsAndResponse = (GroupOutcome, StreamsHeartbeatResponse);

impl GroupShard {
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
            self.streams_beat(&id, request, now)
        };
        let (step, response) = match result {
            Ok((step, response)) => (step, Ok(Box::new(response))),
            Err(refusal) => (GroupOutcome::default(), Err(refusal)),
        };
        let response = Some((token, Response::StreamsHeartbeat(response)));
        self.write_outcome(id, GroupOutcome { response, ..step })
    }

    fn no_streams_group(&self, request: &StreamsHeartbeat) -> HeartbeatError {
        self.no_group_for_heartbeat("Streams", &request.group_id, request.member_epoch)
    }

    fn streams_leave(
        &mut self,
        id: &Arc<str>,
        request: &StreamsHeartbeat,
    ) -> Result<RecordsAndResponse, HeartbeatError> {
        let Some(group) = self.streams.groups.get_mut(id) else {
            return Err(self.no_streams_group(request));
        };
        let member = sender(group, request)?;
        let step = GroupOutcome::records(match request.member_epoch {
            LEAVE_STATIC_EPOCH => vec![member.after_static_leave().current_assignment_record(id)],
            _ => admin::removal(group, member),
        });
        if request.shutdown_application {
            let member = member.id.clone();
            group
                .details
                .memory
                .shutdown_requested_by
                .get_or_insert(member);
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
        Ok((step, response))
    }

    fn streams_beat(
        &mut self,
        id: &Arc<str>,
        request: &StreamsHeartbeat,
        now: Now,
    ) -> Result<RecordsAndResponse, HeartbeatError> {
        let config = self.managed_config(id);
        let config = &config.streams;
        let (new_group, records) = self.group_for_streams_join(id, request)?;
        let group = match &new_group {
            Some(group) => group,
            None => self
                .streams
                .groups
                .get(id)
                .ok_or_else(|| self.no_streams_group(request))?,
        };
        let begins = group.is_empty() && config.initial_rebalance_delay_ms > 0;
        let is_waiting = self.member_timers.is_running(Wait::FirstAssignment, id, id);
        let update = MemberUpdate {
            group,
            is_new_group: new_group.is_some() && !self.groups.contains_key(id),
            topics: &self.topics,
            config,
            executor: self.config.executor,
            now_ms: now.wall_ms,
            is_delayed: begins || is_waiting,
            is_oversized: self.is_oversized(id, now),
            records,
            status: Vec::new(),
            offsets: None,
        };
        let HeartbeatResult {
            records,
            response,
            member,
            reconciled,
            memory,
            offsets,
        } = update.heartbeat(request)?;
        if begins && !is_waiting {
            let delay_ms = config.initial_rebalance_delay_ms;
            self.member_timers
                .start(Wait::FirstAssignment, id, id, delay_ms, now);
        }
        if let Some(group) = self.streams.groups.get_mut(id) {
            group.details.memory = memory;
            if let Some(offsets) = offsets {
                group.store_offsets(member.id.clone(), offsets);
            }
        }
        let timeout_ms = config.session_timeout_ms;
        self.member_timers
            .start(Wait::Session, id, &member.id, timeout_ms, now);
        if reconciled {
            self.member_timers.revocation(id, &member, now);
        }
        Ok((GroupOutcome::records(records), response))
    }

    /// Returns the new group if the join has to create one, and the records for it. An empty
    /// classic group is replaced.
    fn group_for_streams_join(
        &self,
        id: &Arc<str>,
        request: &StreamsHeartbeat,
    ) -> Result<(Option<StreamsGroup>, Vec<Record>), HeartbeatError> {
        if self.streams.contains(id) {
            return Ok((None, Vec::new()));
        }
        let is_taken = self.consumer.contains(id) || self.share.contains(id);
        let classic = self.groups.get(id);
        if request.member_epoch != 0
            || is_taken
            || classic.is_some_and(|group| !group.is_in(State::Empty))
        {
            return Err(self.no_streams_group(request));
        }
        let key = GroupKey {
            group: id.to_string(),
        };
        let records = classic.map(|_| Record::GroupMetadata(key, None));
        Ok((
            Some(StreamsGroup::new(id.clone())),
            records.into_iter().collect(),
        ))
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
        match self
            .streams
            .groups
            .get(&id)
            .filter(|group| group.is_empty())
        {
            Some(group) => {
                let records = group.tombstones(None);
                self.make_classic(id, records, request, token, now)
            }
            None => {
                let joined = Joined::error("", ErrorCode::InconsistentGroupProtocol);
                Outcome::respond(token, Response::Joined(joined))
            }
        }
    }

    /// Computes the first assignment after the initial rebalance delay. If the tasks are not known
    /// yet, the next heartbeat computes it.
    pub(crate) fn first_assignment(&mut self, id: Arc<str>, now: Now) -> Outcome<Self> {
        let config = self.managed_config(&id);
        let waiting = self.streams.groups.get(&id);
        let waiting =
            waiting.filter(|group| !group.is_empty() && group.epoch > group.assignment_epoch);
        let ready =
            waiting.and_then(|group| Some((group, group.details.memory.configured.clone()?)));
        let Some((group, configured)) = ready else {
            return Outcome::default();
        };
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
        let step = GroupOutcome::records(update.first_assignment(&configured));
        self.write_outcome(id, step)
    }
}

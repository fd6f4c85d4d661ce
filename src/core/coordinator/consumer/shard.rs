//! ConsumerGroupHeartbeat in the state machine of a `__consumer_offsets` partition.
//!
//! `heartbeat` and `leave` compute the records of a request from the state of a group. This file
//! finds or creates that group, maintains the timers of its members, and starts the write.
//!
//! A *step* (`GroupOutcome`) is the effect of one request: its records and its response. The group
//! only changes when the records are committed and replayed. An *upgrade* converts a classic group
//! into a consumer group, and a *downgrade* does the reverse. The *metadata hash* covers the
//! subscribed topics; a change of it starts a new group epoch.

use std::sync::Arc;

use ottla_base::ErrorCode;

use super::group::ConsumerGroup;
use super::leave::{self, Leaving};
use super::member::Member;
use super::member_update::MemberUpdate;
use super::migration;
use crate::classic::State;
use crate::command::{ConsumerHeartbeat, ConsumerHeartbeatResponse, HeartbeatError, Response};
use crate::config::ConsumerGroupConfig;
use crate::machine::{Now, Outcome, Token};
use crate::modern_group::{GroupOutcome, JOIN_EPOCH, Wait};
use crate::records::Record;
use crate::shard::GroupShard;

impl GroupShard {
    /// Handles ConsumerGroupHeartbeat. The response is sent after the records, if any, are
    /// committed.
    pub(crate) fn consumer_heartbeat(
        &mut self,
        request: ConsumerHeartbeat,
        token: Token,
        now: Now,
    ) -> Outcome<Self> {
        let id: Arc<str> = request.group_id.as_str().into();

        let (mut step, result) = match self.consumer_heartbeat_step(&id, &request, now) {
            Ok((step, response)) => (step, Ok(response)),
            Err(error) => (GroupOutcome::default(), Err(error)),
        };
        step.response = Some((token, Response::ConsumerHeartbeat(result)));
        self.write_outcome(id, step)
    }

    /// Returns the step and the response of a heartbeat that the group accepts.
    fn consumer_heartbeat_step(
        &mut self,
        id: &Arc<str>,
        request: &ConsumerHeartbeat,
        now: Now,
    ) -> Result<(GroupOutcome, ConsumerHeartbeatResponse), HeartbeatError> {
        let is_leaving = request.member_epoch < 0;
        if is_leaving {
            return self
                .consumer_leave(id, request, now)
                .map_err(|error| self.consumer_error(error, request));
        }

        let (step, response) = self.consumer_join_or_update(id, request, now)?;
        self.refresh_regexes(id, request, now);
        Ok((step, response))
    }

    /// Adds the message for the client to an error code.
    fn consumer_error(&self, error: ErrorCode, request: &ConsumerHeartbeat) -> HeartbeatError {
        match error {
            ErrorCode::GroupIdNotFound => {
                self.no_group_for_heartbeat("Consumer", &request.group_id, request.member_epoch)
            }
            _ => HeartbeatError::of_member(error, &request.group_id, &request.member_id),
        }
    }

    /// Handles a heartbeat with which a member leaves the group.
    fn consumer_leave(
        &self,
        id: &Arc<str>,
        request: &ConsumerHeartbeat,
        now: Now,
    ) -> Result<(GroupOutcome, ConsumerHeartbeatResponse), ErrorCode> {
        let Some(group) = self.consumer.groups.get(id) else {
            return Err(ErrorCode::GroupIdNotFound);
        };

        let step = match leave::leaving(group, request)? {
            Leaving::Permanently(member) => self.consumer_removal(group, &[member], now),
            Leaving::Temporarily(member) => {
                let absent = leave::after_static_leave(member);
                GroupOutcome::records(vec![absent.current_assignment_record(id)])
            }
        };
        Ok((step, leave::response(request)))
    }

    /// Returns the step that removes members from a group. If only members of the classic protocol
    /// are left, the group becomes a classic one.
    pub(crate) fn consumer_removal(
        &self,
        group: &ConsumerGroup,
        leaving: &[&Member],
        now: Now,
    ) -> GroupOutcome {
        // `downgrade` returns `None` if the metadata of a classic member cannot be parsed. The
        // group then stays a consumer group.
        let may_downgrade = self.config.consumer_migration.allows_downgrade()
            && migration::can_downgrade_without(group, leaving, self.config.max_size);
        if may_downgrade && let Some(step) = migration::downgrade(group, leaving, &self.topics, now)
        {
            return step;
        }

        GroupOutcome::records(leave::remove(group, leaving, &self.topics))
    }

    /// Handles the heartbeat of a member that joins or stays in the group.
    fn consumer_join_or_update(
        &mut self,
        id: &Arc<str>,
        request: &ConsumerHeartbeat,
        now: Now,
    ) -> Result<(GroupOutcome, ConsumerHeartbeatResponse), HeartbeatError> {
        let managed_config = self.managed_config(id);
        let config = &managed_config.consumer;
        let session_ms = config.session_timeout_ms;

        // A new group is only stored in the shard when its records are replayed.
        let mut new_group = None;
        let (group, records) = match self.consumer.groups.get(id) {
            Some(group) => (group, Vec::new()),
            None => {
                let (group, records) = self.create_consumer_group(id, request, config)?;
                let group: &ConsumerGroup = new_group.insert(group);
                (group, records)
            }
        };

        let update = MemberUpdate {
            group,
            topics: &self.topics,
            config,
            executor: self.config.executor,
            now_ms: now.wall_ms,
            is_oversized: self.is_oversized(id, now),
            records,
        };

        // Most heartbeats only extend the session.
        if let Some((member, response)) = update.unchanged_response(request) {
            self.member_timers
                .start(Wait::Session, id, &member.id, session_ms, now);
            return Ok((GroupOutcome::default(), response));
        }

        let result = update
            .heartbeat(request)
            .map_err(|error| self.consumer_error(error, request))?;
        self.mark_hash_checked(id, &result.records);

        let member = &result.member;
        self.member_timers
            .start(Wait::Session, id, &member.id, session_ms, now);
        if result.has_new_assignment {
            self.member_timers.update_revocation(id, member, now);
        }

        // A new group that already has members was converted from a classic group, whose waiting
        // JoinGroup and SyncGroup requests must be failed.
        let upgraded_group = new_group.filter(|group| !group.is_empty());
        let mut step = GroupOutcome::records(result.records);
        if let Some(group) = upgraded_group {
            step.rejections = self.begin_upgrade(&group, &member.id, now);
        }

        Ok((step, result.response))
    }

    /// Notes that the stored metadata hash matches the current topics, so that later heartbeats
    /// skip its computation.
    ///
    /// Does nothing if `records` contain a new group epoch. The stored hash may then be outdated,
    /// and remains so if the write fails. A later heartbeat must therefore check it again.
    pub(super) fn mark_hash_checked(&mut self, id: &str, records: &[Record]) {
        let has_new_epoch = records
            .iter()
            .any(|record| matches!(record, Record::ConsumerGroupMetadata(..)));
        if has_new_epoch {
            return;
        }

        if let Some(group) = self.consumer.groups.get_mut(id) {
            group.details.hash_checked_at = Some(self.topics.version());
        }
    }

    /// Returns the consumer group that this heartbeat creates, and the records that must
    /// precede those of the member. Both depend on the current use of the group id:
    ///
    /// - Unused: an empty group and no records.
    /// - An empty classic group: an empty group, and the tombstone of the classic group.
    /// - A classic group with members: the converted group, the tombstone, and the records of the
    ///   converted group.
    fn create_consumer_group(
        &self,
        id: &Arc<str>,
        request: &ConsumerHeartbeat,
        config: &ConsumerGroupConfig,
    ) -> Result<(ConsumerGroup, Vec<Record>), HeartbeatError> {
        // Only a join creates a group, and it never takes over the id of a streams or share group.
        let has_other_type = self.streams.contains(id) || self.share.contains(id);
        if request.member_epoch != JOIN_EPOCH || has_other_type {
            return Err(self.consumer_error(ErrorCode::GroupIdNotFound, request));
        }

        let Some(classic) = self.groups.get(id) else {
            return Ok((ConsumerGroup::new(id.clone()), Vec::new()));
        };

        let mut records = vec![Record::GroupMetadata(classic.key(), None)];
        if classic.is_in(State::Empty) {
            return Ok((ConsumerGroup::new(id.clone()), records));
        }

        let policy = self.config.consumer_migration;
        let group = migration::upgrade(classic, policy, config.max_size, &self.topics)?;
        records.extend(group.creation_records());
        Ok((group, records))
    }
}

//! ConsumerGroupHeartbeat in the state machine of a `__consumer_offsets` partition.

use std::sync::Arc;

use ottla_base::ErrorCode;

use super::group::ConsumerGroup;
use super::heartbeat::HeartbeatResult;
use super::leave;
use super::member::Member;
use super::member_update::MemberUpdate;
use super::migration;
use crate::classic::State;
use crate::command::{ConsumerHeartbeat, ConsumerHeartbeatResponse, HeartbeatError, Response};
use crate::config::ConsumerGroupConfig;
use crate::machine::{Now, Outcome, Token};
use crate::modern_group::{GroupOutcome, Wait};
use crate::records::{GroupKey, Record};
use crate::shard::GroupShard;

impl GroupShard {
    pub(crate) fn consumer_heartbeat(
        &mut self,
        request: ConsumerHeartbeat,
        token: Token,
        now: Now,
    ) -> Outcome<Self> {
        let id: Arc<str> = request.group_id.as_str().into();
        let step = if request.member_epoch < 0 {
            self.consumer_leave(&id, &request, now)
                .map_err(|error| self.consumer_error(error, &request))
        } else {
            self.consumer_beat(&id, &request, now)
        };
        if step.is_ok() && request.member_epoch >= 0 {
            self.refresh_regexes(&id, &request, now);
        }
        let (step, result) = match step {
            Ok((step, response)) => (step, Ok(response)),
            Err(error) => (GroupOutcome::default(), Err(error)),
        };
        let response = Some((token, Response::ConsumerHeartbeat(result)));
        self.write_outcome(id, GroupOutcome { response, ..step })
    }

    fn consumer_error(&self, error: ErrorCode, request: &ConsumerHeartbeat) -> HeartbeatError {
        match error {
            ErrorCode::GroupIdNotFound => {
                self.no_group_for_heartbeat("Consumer", &request.group_id, request.member_epoch)
            }
            _ => HeartbeatError::of_member(error, &request.group_id, &request.member_id),
        }
    }

    fn consumer_leave(
        &self,
        id: &Arc<str>,
        request: &ConsumerHeartbeat,
        now: Now,
    ) -> Result<(GroupOutcome, ConsumerHeartbeatResponse), ErrorCode> {
        let group = self
            .consumer
            .groups
            .get(id)
            .ok_or(ErrorCode::GroupIdNotFound)?;
        let step = match leave::leaving(group, request)? {
            leave::Leaving::ForGood(member) => self.without(group, &[member], now),
            leave::Leaving::ForAWhile(member) => GroupOutcome::records(vec![
                leave::after_static_leave(member).current_assignment_record(id),
            ]),
        };
        Ok((step, leave::response(request)))
    }

    /// Removes members from a group. The group epoch is incremented, so their partitions are
    /// assigned to other members. If only members of the classic protocol are left, the group
    /// becomes a classic one.
    pub(crate) fn without(
        &self,
        group: &ConsumerGroup,
        leaving: &[&Member],
        now: Now,
    ) -> GroupOutcome {
        let downgrade = self.config.consumer_migration.allows_downgrade()
            && migration::only_classic_without(group, leaving, self.config.max_size);
        if downgrade && let Some(step) = migration::downgrade(group, leaving, &self.topics, now) {
            return step;
        }
        GroupOutcome::records(leave::remove(group, leaving, &self.topics))
    }

    fn consumer_beat(
        &mut self,
        id: &Arc<str>,
        request: &ConsumerHeartbeat,
        now: Now,
    ) -> Result<(GroupOutcome, ConsumerHeartbeatResponse), HeartbeatError> {
        let config = self.managed_config(id);
        let config = &config.consumer;
        let (new_group, records) = self.group_for_join(id, request, config)?;
        let is_upgrade = new_group.as_ref().is_some_and(|group| !group.is_empty());
        let group = new_group.as_ref().or_else(|| self.consumer.groups.get(id));
        let group =
            group.ok_or_else(|| self.consumer_error(ErrorCode::GroupIdNotFound, request))?;
        let update = MemberUpdate {
            group,
            topics: &self.topics,
            config,
            executor: self.config.executor,
            now_ms: now.wall_ms,
            is_oversized: self.is_oversized(id, now),
            records,
        };
        let session_ms = config.session_timeout_ms;
        if let Some((member, response)) = update.unchanged_response(request) {
            self.member_timers
                .start(Wait::Session, id, &member.id, session_ms, now);
            return Ok((GroupOutcome::default(), response));
        }
        let HeartbeatResult {
            records,
            response,
            member,
            reconciled,
        } = update
            .heartbeat(request)
            .map_err(|error| self.consumer_error(error, request))?;
        self.hash_checked(id, &records);
        self.member_timers
            .start(Wait::Session, id, &member.id, session_ms, now);
        if reconciled {
            self.member_timers.revocation(id, &member, now);
        }
        let mut step = GroupOutcome::records(records);
        if let Some(group) = new_group.filter(|_| is_upgrade) {
            step.rejections = self.upgraded(&group, &member.id, now);
        }
        Ok((step, response))
    }

    /// Marks the metadata hash as valid for the current topics. This is the case if the step did
    /// not increment the group epoch.
    pub(super) fn hash_checked(&mut self, id: &str, records: &[Record]) {
        let checked_at = self.topics.version();
        let has_new_epoch = records
            .iter()
            .any(|record| matches!(record, Record::ConsumerGroupMetadata(..)));
        if let Some(group) = self.consumer.groups.get_mut(id).filter(|_| !has_new_epoch) {
            group.details.hash_checked_at = Some(checked_at);
        }
    }

    /// Returns the group that a join creates if no consumer group exists, and the records that
    /// create it. An existing classic group is deleted if it is empty, and converted if it has
    /// members.
    fn group_for_join(
        &self,
        id: &Arc<str>,
        request: &ConsumerHeartbeat,
        config: &ConsumerGroupConfig,
    ) -> Result<(Option<ConsumerGroup>, Vec<Record>), HeartbeatError> {
        if self.consumer.contains(id) {
            return Ok((None, Vec::new()));
        }
        if request.member_epoch != 0 || self.streams.contains(id) || self.share.contains(id) {
            return Err(self.consumer_error(ErrorCode::GroupIdNotFound, request));
        }
        let Some(classic) = self.groups.get(id) else {
            return Ok((Some(ConsumerGroup::new(id.clone())), Vec::new()));
        };
        let key = GroupKey {
            group: id.to_string(),
        };
        let mut records = vec![Record::GroupMetadata(key, None)];
        if classic.is_in(State::Empty) {
            return Ok((Some(ConsumerGroup::new(id.clone())), records));
        }
        let policy = self.config.consumer_migration;
        let group = migration::upgrade(classic, policy, config.max_size, &self.topics)?;
        records.extend(group.creation_records());
        Ok((Some(group), records))
    }
}

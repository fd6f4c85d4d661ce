//! One step of a share group on behalf of one member.
//!
//! The subscriptions and the initialized partitions determine the group epoch, and the group epoch
//! determines the target assignment. The member takes its new assignment immediately. The state
//! only changes when the resulting records are replayed.

use std::collections::{BTreeMap, BTreeSet};

use ottla_base::ErrorCode;

use super::assignor::{self, MemberSpec, Members};
use super::group::ShareGroup;
use super::member::Member;
use super::states::all_of;
use crate::command::{NewStates, ShareHeartbeat, ShareHeartbeatResponse};
use crate::config::ShareGroupConfig;
use crate::modern_group::assignment::Partitions;
use crate::modern_group::topics::Topics;
use crate::modern_group::{AssignorExecutor, metadata_hash};
use crate::records::Record;

pub(super) struct MemberUpdate<'a> {
    pub group: &'a ShareGroup,
    pub topics: &'a Topics,
    pub config: &'a ShareGroupConfig,
    pub executor: AssignorExecutor,
    pub now_ms: i64,
    pub records: Vec<Record>,
}

/// Result of a heartbeat.
pub(super) struct HeartbeatResult {
    pub records: Vec<Record>,
    pub response: ShareHeartbeatResponse,
    /// No further step is necessary until the members or the topics change.
    pub is_settled: bool,
}

impl MemberUpdate<'_> {
    pub fn heartbeat(mut self, request: &ShareHeartbeat) -> Result<HeartbeatResult, ErrorCode> {
        let group = self.group;
        let stored = self.member(request)?;
        let mut member = stored.clone();
        member.apply(request);
        if member != stored {
            self.records.push(member.metadata_record(&group.id));
        }
        let has_new_subscription = member.topics != stored.topics;
        let was_settled =
            !has_new_subscription && group.details.settled_at == Some(self.topics.version());
        let epoch = if was_settled {
            group.epoch
        } else {
            self.epoch(has_new_subscription, &member)
        };
        let (target_epoch, target) = self.target_assignment(epoch, &member);
        self.reconcile(&mut member, target_epoch, target, epoch != group.epoch);
        let new_states = if was_settled {
            None
        } else {
            self.new_states(epoch, &member)
        };
        let has_assignment = request.member_epoch == 0
            || request.topic_names.is_some()
            || member.assigned != stored.assigned;
        let waits = group
            .details
            .states
            .as_ref()
            .is_some_and(|states| !states.initializing.is_empty());
        Ok(HeartbeatResult {
            is_settled: self.records.is_empty() && group.assignment_epoch >= group.epoch && !waits,
            records: self.records,
            response: ShareHeartbeatResponse {
                member_epoch: member.epoch,
                heartbeat_interval_ms: self.config.heartbeat_interval_ms,
                assignment: has_assignment.then_some(member.assigned),
                new_states,
            },
        })
    }

    fn member(&self, request: &ShareHeartbeat) -> Result<Member, ErrorCode> {
        let Some(member) = self.group.member(&request.member_id) else {
            if self.group.members().len() >= self.config.max_size {
                return Err(ErrorCode::GroupMaxSizeReached);
            }
            return if request.member_epoch == 0 {
                Ok(Member::new(request.member_id.as_str().into()))
            } else {
                Err(ErrorCode::UnknownMemberId)
            };
        };
        if member.accepts_epoch(request.member_epoch, || true) {
            Ok(member.clone())
        } else {
            Err(ErrorCode::FencedMemberEpoch)
        }
    }

    /// Returns the group epoch after this heartbeat.
    fn epoch(&mut self, has_new_subscription: bool, member: &Member) -> i32 {
        let group = self.group;
        let is_assigned = group.assignment_epoch >= group.epoch;
        let needs_assignment =
            has_new_subscription || (is_assigned && group.has_unassigned(self.topics));
        let subscribed = group.subscribed(&member.id, Some(member));
        let hash = metadata_hash::of_topics(subscribed, self.topics);
        if !needs_assignment && hash == group.metadata_hash {
            return group.epoch;
        }
        let epoch = group.epoch.saturating_add(1);
        self.records.push(group.epoch_record(epoch, hash));
        epoch
    }

    /// Returns the target assignment of the member and its epoch. Recomputes it if the group epoch
    /// has advanced and the assignment interval has passed.
    fn target_assignment(&mut self, epoch: i32, updated: &Member) -> (i32, Partitions) {
        let group = self.group;
        let is_too_early =
            group.is_assignment_recent(self.now_ms, self.config.assignment_interval_ms);
        if group.assignment_epoch >= epoch || is_too_early {
            return (group.assignment_epoch, group.target_assignment(&updated.id));
        }
        let spec = |member: &Member| MemberSpec {
            subscribed: self.topics.ids(member.topics.iter().map(String::as_str)),
            target: group.target_assignment(&member.id),
        };
        let assignable = group
            .details
            .states
            .as_ref()
            .map(|states| states.assignable());
        let assignable = assignable.unwrap_or_default();
        let size = group.members().count() + assignable.values().map(BTreeSet::len).sum::<usize>();
        self.executor.run(size, || {
            let mut members: Members = group
                .members()
                .map(|member| (member.id.clone(), spec(member)))
                .collect();
            members.insert(updated.id.clone(), spec(updated));
            let mut assignment = assignor::assign(&members, &assignable);
            self.records
                .extend(group.assignment_records(&assignment, epoch, self.now_ms));
            (epoch, assignment.remove(&updated.id).unwrap_or_default())
        })
    }

    /// Assigns the target partitions to the member. This takes effect with a single heartbeat,
    /// because several members may read a partition and no revocation is necessary.
    fn reconcile(
        &mut self,
        member: &mut Member,
        target_epoch: i32,
        mut target: Partitions,
        has_changed: bool,
    ) {
        if !has_changed && member.epoch == target_epoch {
            return;
        }
        // The target assignment may be older than the subscription, so topics that are no longer
        // subscribed to are removed from it.
        let subscribed: BTreeSet<_> = self.topics.ids(member.topics.iter().map(String::as_str));
        target.retain(|topic, _| subscribed.contains(topic));
        let before = member.clone();
        member.assigned = target;
        if member.epoch != target_epoch {
            member.advance_to(target_epoch);
        }
        if *member != before {
            self.records
                .push(member.current_assignment_record(&self.group.id));
        }
    }

    /// Returns the subscribed partitions without a state. An initialization that has been pending
    /// for longer than the retry interval counts as failed and is repeated.
    fn new_states(&mut self, epoch: i32, member: &Member) -> Option<NewStates> {
        let group = self.group;
        let mut states = group.details.states.clone().unwrap_or_default();
        let age_ms = self.now_ms.saturating_sub(states.known_since_ms);
        let is_under_way = age_ms < i64::from(self.config.initialize_retry_interval_ms);
        let subscribed = self.topics.ids(group.subscribed(&member.id, Some(member)));
        let missing = subscribed.into_iter().map(|topic| {
            let mut partitions = all_of(topic, self.topics);
            partitions.retain(|partition| !states.has_state(topic, *partition, is_under_way));
            (topic, partitions)
        });
        let missing: Partitions = missing
            .filter(|(_, partitions)| !partitions.is_empty())
            .collect();
        if missing.is_empty() {
            return None;
        }
        let start_offsets = missing.iter().map(|(topic, partitions)| {
            // New partitions of a topic that the group already reads start at 0, so that no record
            // is skipped. With -1, the partition leader applies `share.auto.offset.reset`. Kafka
            // also uses 0 when it repeats the first initialization of a topic, so that a group with
            // `latest` would read the whole topic.
            let is_known = states.initialized.contains_key(topic);
            let start_offset = if is_known { 0 } else { -1 };
            let partitions = partitions
                .iter()
                .map(|partition| (*partition, start_offset));
            (*topic, partitions.collect())
        });
        let start_offsets: BTreeMap<_, _> = start_offsets.collect();
        states.start_initialization(&missing, self.topics);
        self.records.push(group.states_record(&states, self.topics));
        Some(NewStates {
            state_epoch: epoch,
            start_offsets,
        })
    }
}

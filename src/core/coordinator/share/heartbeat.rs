//! Computes the records and the response of one ShareGroupHeartbeat request (KIP-932).
//!
//! The subscriptions and the initialized partitions determine the group epoch, and the group epoch
//! determines the target assignment. The member takes its new assignment immediately. The state
//! only changes when the resulting records are replayed.
//!
//! A partition can only be assigned after the share coordinator has initialized its *state*: the
//! start offset and the delivery state of its records for this group. A heartbeat that finds
//! subscribed partitions without a state requests their initialization.
//!
//! A group is *settled* if its last heartbeat wrote no records, and neither a target assignment nor
//! an initialization is pending.

use std::collections::{BTreeMap, BTreeSet};

use ottla_base::{ErrorCode, Uuid};

use super::assignor::{self, MemberSpec, Members};
use super::group::ShareGroup;
use super::member::Member;
use super::states::{States, all_partitions};
use crate::command::{NewStates, ShareHeartbeat, ShareHeartbeatResponse};
use crate::config::ShareGroupConfig;
use crate::modern_group::assignment::Partitions;
use crate::modern_group::topics::Topics;
use crate::modern_group::{AssignorExecutor, JOIN_EPOCH, metadata_hash};
use crate::records::Record;
use crate::share_state::NO_START_OFFSET;

/// The inputs of one heartbeat, and the records that it has produced so far.
pub(super) struct MemberUpdate<'a> {
    pub group: &'a ShareGroup,
    pub topics: &'a Topics,
    pub config: &'a ShareGroupConfig,
    /// Runs the assignor, so that a large assignment does not block other async tasks.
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
    /// Handles a heartbeat with which a member joins or stays in the group.
    pub fn heartbeat(mut self, request: &ShareHeartbeat) -> Result<HeartbeatResult, ErrorCode> {
        let stored = self.stored_member(request)?;
        let mut member = stored.clone();
        member.apply(request);
        if member != stored {
            self.records.push(member.metadata_record(&self.group.id));
        }

        // Most heartbeats find the subscriptions and the topics unchanged. They skip the two steps
        // that visit all members and partitions: the group epoch and the missing states.
        let has_new_subscription = member.topics != stored.topics;
        let new_states = if self.was_settled() && !has_new_subscription {
            self.update_assignment(self.group.epoch, &mut member);
            None
        } else {
            let group_epoch = self.update_group_epoch(has_new_subscription, &member);
            self.update_assignment(group_epoch, &mut member);
            self.initialize_missing_states(group_epoch, &member)
        };

        let sends_assignment = may_lack_assignment(request) || member.assigned != stored.assigned;
        let response = ShareHeartbeatResponse {
            member_epoch: member.epoch,
            heartbeat_interval_ms: self.config.heartbeat_interval_ms,
            assignment: sends_assignment.then_some(member.assigned),
            new_states,
        };

        let is_settled = self.is_settled();
        Ok(HeartbeatResult {
            is_settled,
            records: self.records,
            response,
        })
    }

    /// Returns whether an earlier heartbeat found the group settled, and the topics are unchanged
    /// since.
    fn was_settled(&self) -> bool {
        self.group.details.settled_topics_version == Some(self.topics.version())
    }

    /// Returns whether the group is settled after this heartbeat.
    fn is_settled(&self) -> bool {
        let is_target_current = self.group.assignment_epoch >= self.group.epoch;
        self.records.is_empty() && is_target_current && !self.group.is_initializing()
    }

    /// Updates the target assignment for the group epoch, and then the assignment of the member.
    fn update_assignment(&mut self, group_epoch: i32, member: &mut Member) {
        let (target_epoch, target) = self.update_target_assignment(group_epoch, member);

        // A new group epoch matters even while its target assignment is delayed: the member may
        // have unsubscribed from a topic, and then loses those partitions immediately.
        let has_new_group_epoch = group_epoch != self.group.epoch;
        let has_new_target = member.epoch != target_epoch;
        if has_new_group_epoch || has_new_target {
            self.reconcile(member, target_epoch, target);
        }
    }

    /// Returns the member as it was before this heartbeat, or a new member for a join.
    fn stored_member(&self, request: &ShareHeartbeat) -> Result<Member, ErrorCode> {
        let Some(member) = self.group.member(&request.member_id) else {
            return self.new_member(request);
        };

        // Share members do not report their partitions, so the previous epoch is always accepted.
        let owns_only_assigned = || true;
        if !member.accepts_epoch(request.member_epoch, owns_only_assigned) {
            return Err(ErrorCode::FencedMemberEpoch);
        }

        Ok(member.clone())
    }

    /// Creates the member for a request with an unknown member id.
    fn new_member(&self, request: &ShareHeartbeat) -> Result<Member, ErrorCode> {
        if self.group.members().len() >= self.config.max_size {
            return Err(ErrorCode::GroupMaxSizeReached);
        }
        // Only a join may use an unknown member id.
        if request.member_epoch != JOIN_EPOCH {
            return Err(ErrorCode::UnknownMemberId);
        }

        Ok(Member::new(request.member_id.as_str().into()))
    }

    /// Increments the group epoch if the group needs a new target assignment. Returns the group
    /// epoch after this heartbeat.
    fn update_group_epoch(&mut self, has_new_subscription: bool, member: &Member) -> i32 {
        let group = self.group;

        // While a target assignment is pending, unassigned partitions need no further epoch.
        let is_target_current = group.assignment_epoch >= group.epoch;
        let needs_assignment = has_new_subscription
            || (is_target_current && group.has_unassigned_partitions(self.topics));

        let subscribed = group.subscribed_names_with(member);
        let hash = metadata_hash::of_topics(subscribed, self.topics);
        if !needs_assignment && hash == group.metadata_hash {
            return group.epoch;
        }

        let epoch = group.epoch.saturating_add(1);
        self.records.push(group.epoch_record(epoch, hash));
        epoch
    }

    /// Returns the assignment epoch and the target assignment of the member. Recomputes the
    /// assignment if the group epoch has advanced and the assignment interval has passed.
    fn update_target_assignment(
        &mut self,
        group_epoch: i32,
        updated: &Member,
    ) -> (i32, Partitions) {
        let group = self.group;

        let is_too_early =
            group.is_assignment_recent(self.now_ms, self.config.assignment_interval_ms);
        if group.assignment_epoch >= group_epoch || is_too_early {
            return (group.assignment_epoch, group.target_assignment(&updated.id));
        }

        let assignable = group.assignable_partitions();
        let partition_count: usize = assignable.values().map(BTreeSet::len).sum();
        // The executor uses the size as an estimate of the assignor's work.
        let size = group.members().count() + partition_count;

        self.executor.run(size, || {
            let members = self.member_specs(updated);
            let mut assignment = assignor::assign(&members, &assignable);

            let records = group.assignment_records(&assignment, group_epoch, self.now_ms);
            self.records.extend(records);

            let target = assignment.remove(&updated.id).unwrap_or_default();
            (group_epoch, target)
        })
    }

    /// Returns the members as input for the assignor. `updated` replaces the stored version of that
    /// member.
    fn member_specs(&self, updated: &Member) -> Members {
        let spec = |member: &Member| MemberSpec {
            subscribed: self.subscribed_ids(member),
            target: self.group.target_assignment(&member.id),
        };

        let mut members: Members = self
            .group
            .members()
            .map(|member| (member.id.clone(), spec(member)))
            .collect();
        members.insert(updated.id.clone(), spec(updated));
        members
    }

    fn subscribed_ids(&self, member: &Member) -> BTreeSet<Uuid> {
        self.topics.ids(member.topics.iter().map(String::as_str))
    }

    /// Assigns the target partitions to the member. This takes effect with a single heartbeat,
    /// because several members may read a partition and no revocation is necessary.
    fn reconcile(&mut self, member: &mut Member, target_epoch: i32, mut target: Partitions) {
        // The target assignment may be older than the subscription, so topics that are no longer
        // subscribed to are removed from it.
        let subscribed = self.subscribed_ids(member);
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

    /// Marks the subscribed partitions without a state as initializing. Returns the states that the
    /// share coordinator must initialize.
    fn initialize_missing_states(
        &mut self,
        group_epoch: i32,
        member: &Member,
    ) -> Option<NewStates> {
        let mut states = self.group.details.states.clone().unwrap_or_default();
        let missing = self.partitions_without_state(&states, member);
        if missing.is_empty() {
            return None;
        }

        let mut start_offsets = BTreeMap::new();
        for (topic, partitions) in &missing {
            let start_offset = start_offset(&states, *topic);
            let offsets = partitions
                .iter()
                .map(|partition| (*partition, start_offset))
                .collect();
            start_offsets.insert(*topic, offsets);
        }

        states.start_initialization(&missing, self.topics);
        self.records
            .push(self.group.states_record(&states, self.topics));

        Some(NewStates {
            state_epoch: group_epoch,
            start_offsets,
        })
    }

    /// Returns the subscribed partitions without a state. An initialization that has been pending
    /// for longer than the retry interval counts as failed and is repeated.
    fn partitions_without_state(&self, states: &States, member: &Member) -> Partitions {
        let age_ms = self.now_ms.saturating_sub(states.replayed_at_ms);
        let is_initialization_recent = age_ms < i64::from(self.config.initialize_retry_interval_ms);
        let needs_state = |topic: Uuid, partition: i32| {
            let is_in_progress =
                is_initialization_recent && states.is_initializing(topic, partition);
            !is_in_progress && !states.is_initialized(topic, partition)
        };

        let subscribed = self.group.subscribed_names_with(member);
        let mut missing = Partitions::new();
        for topic in self.topics.ids(subscribed) {
            let mut partitions = all_partitions(topic, self.topics);
            partitions.retain(|partition| needs_state(topic, *partition));
            if !partitions.is_empty() {
                missing.insert(topic, partitions);
            }
        }
        missing
    }
}

/// Returns whether the sender may not know its assignment, which is the case for a join and for a
/// request with the full subscription.
fn may_lack_assignment(request: &ShareHeartbeat) -> bool {
    request.member_epoch == JOIN_EPOCH || request.topic_names.is_some()
}

/// Returns the start offset for the partitions of a topic that have no state yet.
///
/// New partitions of a topic that the group already reads start at 0, so that no record is skipped.
/// Other topics receive no start offset, and the partition leader applies
/// `share.auto.offset.reset`.
///
/// This differs from Kafka if the first initialization of a topic fails and is repeated. Kafka then
/// uses 0, so a group with `share.auto.offset.reset=latest` reads the whole topic.
fn start_offset(states: &States, topic: Uuid) -> i64 {
    if states.initialized.contains_key(&topic) {
        0
    } else {
        NO_START_OFFSET
    }
}

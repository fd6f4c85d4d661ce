//! One step of a consumer group on behalf of one member.
//!
//! The member's new subscription determines the group epoch, the group epoch determines the target
//! assignment, and the member then moves towards its target. The state only changes when the
//! resulting records are replayed.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;

use ottla_base::{ErrorCode, Uuid};
use ottla_pattern::Re2Pattern;

use super::assignor::{Assignor, MemberSpec, Members};
use super::group::ConsumerGroup;
use super::member::Member;
use super::reconcile::Reconciliation;
use super::regex::regex_key;
use crate::config::ConsumerGroupConfig;
use crate::modern_group::assignment::Partitions;
use crate::modern_group::topics::Topics;
use crate::modern_group::{AssignorExecutor, metadata_hash};
use crate::records::Record;

pub(super) struct MemberUpdate<'a> {
    pub group: &'a ConsumerGroup,
    pub topics: &'a Topics,
    pub config: &'a ConsumerGroupConfig,
    pub executor: AssignorExecutor,
    pub now_ms: i64,
    /// The last target assignment was too large to be written, so the previous one stays in use for
    /// now.
    pub is_oversized: bool,
    pub records: Vec<Record>,
}

/// A member with its updated subscription, before the assignment step.
pub(super) struct Subscribed {
    pub member: Member,
    /// The new group epoch.
    pub epoch: i32,
    has_changed: bool,
}

impl MemberUpdate<'_> {
    /// Applies the subscription of a member. `before` is the stored member.
    pub fn subscribe(&mut self, before: &Member, member: Member) -> Result<Subscribed, ErrorCode> {
        if member != *before {
            self.records.push(member.metadata_record(&self.group.id));
        }
        let has_new_topics = before.topics != member.topics;
        let has_new_regex = before.regex() != member.regex();
        // A new regular expression does not change the assignment until its matching topics are
        // known.
        let is_resolved = has_new_regex && self.change_regex(before, &member)?;
        let has_new_assignor = before.details.assignor != member.details.assignor
            && self.assignor_name(None) != self.assignor_name(Some(&member));
        let epoch = self.update_epoch(&member, has_new_topics || is_resolved || has_new_assignor);
        Ok(Subscribed {
            member,
            epoch,
            has_changed: has_new_topics || has_new_regex,
        })
    }

    /// Returns the name of the group's assignor, with the preference of `updated` if it is given.
    fn assignor_name<'a>(&'a self, updated: Option<&'a Member>) -> &'a str {
        let preferred = self.group.preferred_assignor(updated);
        preferred.unwrap_or(self.config.default_assignor.name())
    }

    /// Moves the member towards its target assignment, which is recomputed if necessary. `owned`
    /// contains the partitions that the member reports, if any.
    pub fn assign(
        &mut self,
        subscribed: &mut Subscribed,
        owned: Option<&Partitions>,
    ) -> Result<(), ErrorCode> {
        let (target_epoch, target) = self.update_target(subscribed)?;
        self.reconcile(subscribed, target_epoch, &target, owned)
    }

    /// Moves the member towards the existing target assignment.
    pub fn assign_as_is(
        &mut self,
        subscribed: &mut Subscribed,
        owned: Option<&Partitions>,
    ) -> Result<(), ErrorCode> {
        let target = self.group.inherited_target(&subscribed.member);
        self.reconcile(subscribed, self.group.assignment_epoch, &target, owned)
    }

    /// Replaces the previous instance of a static member and keeps its assignment.
    pub fn replace(&mut self, old: &Member, new_id: Arc<str>) -> Member {
        let (group, member) = (self.group, old.successor(new_id));
        let metadata = member.metadata_record(&group.id);
        let current = member.current_assignment_record(&group.id);
        self.records
            .extend(group.replacement_records(&old.id, &member.id, metadata, current));
        member
    }

    fn reconcile(
        &mut self,
        subscribed: &mut Subscribed,
        target_epoch: i32,
        target: &Partitions,
        owned: Option<&Partitions>,
    ) -> Result<(), ErrorCode> {
        let before = subscribed.member.clone();
        Reconciliation {
            group: self.group,
            target_epoch,
            target,
            subscribed: &self.topics.ids(self.group.subscribed_names(&before)),
            subscription_changed: subscribed.has_changed,
            owned,
        }
        .apply(&mut subscribed.member)
        .map_err(|_| ErrorCode::FencedMemberEpoch)?;
        if subscribed.member != before {
            let record = subscribed.member.current_assignment_record(&self.group.id);
            self.records.push(record);
        }
        Ok(())
    }

    /// Handles a changed regular expression: deletes the old one if no other member uses it, and
    /// validates the new one if the group does not have it yet. Returns whether the matching topics
    /// of the new one are already known.
    fn change_regex(&mut self, old: &Member, new: &Member) -> Result<bool, ErrorCode> {
        if let Some(left) = old.regex()
            && self.group.count_regex(left) == 1
        {
            let key = regex_key(&self.group.id, left);
            self.records
                .push(Record::ConsumerGroupRegularExpression(key, None));
        }
        let Some(regex) = new.regex() else {
            return Ok(true);
        };
        let is_resolved = self.group.details.regexes.contains_key(regex);
        if !is_resolved && self.group.count_regex(regex) == 0 {
            Re2Pattern::for_topics(regex).map_err(|_| ErrorCode::InvalidRegularExpression)?;
        }
        Ok(is_resolved)
    }

    /// Returns the group epoch after this heartbeat.
    fn update_epoch(&mut self, updated: &Member, bumps: bool) -> i32 {
        let group = self.group;
        if !bumps && group.details.hash_checked_at == Some(self.topics.version()) {
            return group.epoch;
        }
        let others = group.other_members(updated);
        let names = group.names_subscribed_by(others.chain([updated]));
        let hash = metadata_hash::of_topics(names, self.topics);
        if !bumps && hash == group.metadata_hash {
            return group.epoch;
        }
        let epoch = group.epoch.saturating_add(1);
        self.records.push(group.epoch_record(epoch, hash));
        if group.details.has_partition_metadata {
            let key = group.key();
            self.records
                .push(Record::ConsumerGroupPartitionMetadata(key, None));
        }
        epoch
    }

    /// Returns the target assignment of the member and its epoch. Recomputes it if the group epoch
    /// has advanced and the assignment interval has passed.
    fn update_target(&mut self, subscribed: &Subscribed) -> Result<(i32, Partitions), ErrorCode> {
        let Subscribed {
            member: updated,
            epoch,
            ..
        } = subscribed;
        let (group, epoch) = (self.group, *epoch);
        let is_too_early =
            group.is_assignment_recent(self.now_ms, self.config.assignment_interval_ms);
        if group.assignment_epoch >= epoch || is_too_early || self.is_oversized {
            return Ok((group.assignment_epoch, group.inherited_target(updated)));
        }
        let assignor = Assignor::by_name(self.assignor_name(Some(updated)));
        let assignor = assignor.ok_or(ErrorCode::UnknownServerError)?;
        let mut subscriptions = Subscriptions::new(group, self.topics);
        Ok(self.executor.run(self.assignment_size(updated), || {
            let mut members: Members = group
                .other_members(updated)
                .map(|member| {
                    let spec = subscriptions.spec(member, group.target_assignment(&member.id));
                    (member.id.clone(), spec)
                })
                .collect();
            let spec = subscriptions.spec(updated, group.inherited_target(updated));
            members.insert(updated.id.clone(), spec);
            let assignment = assignor.assign(&members, self.topics);
            self.records
                .extend(group.assignment_records(&assignment, epoch, self.now_ms));
            (
                epoch,
                assignment.get(&updated.id).cloned().unwrap_or_default(),
            )
        }))
    }

    /// Estimates the number of members plus partitions, without reading the subscriptions of all
    /// members.
    fn assignment_size(&self, updated: &Member) -> usize {
        let topics = self
            .group
            .subscribed_names(updated)
            .filter_map(|name| self.topics.by_name(name));
        let subscribed: usize = topics.map(|topic| topic.partition_racks.len()).sum();
        let assigned = self
            .group
            .members()
            .flat_map(|member| member.assigned.values());
        self.group.members().count() + subscribed.max(assigned.map(BTreeMap::len).sum())
    }
}

/// Topic ids that members subscribe to. Members with the same subscription share one set, because a
/// group can have thousands of members and topics.
struct Subscriptions<'a> {
    group: &'a ConsumerGroup,
    topics: &'a Topics,
    ids: HashMap<Subscription<'a>, Arc<BTreeSet<Uuid>>>,
}

/// Topic names and regular expression.
type Subscription<'a> = (&'a BTreeSet<String>, Option<&'a str>);

impl<'a> Subscriptions<'a> {
    fn new(group: &'a ConsumerGroup, topics: &'a Topics) -> Self {
        Self {
            group,
            topics,
            ids: HashMap::new(),
        }
    }

    fn spec(&mut self, member: &'a Member, target: Partitions) -> MemberSpec {
        let (group, topics) = (self.group, self.topics);
        let ids = self.ids.entry((&member.topics, member.regex()));
        let ids = ids.or_insert_with(|| Arc::new(topics.ids(group.subscribed_names(member))));
        MemberSpec {
            instance_id: member.instance_id.clone(),
            subscribed: ids.clone(),
            target,
        }
    }
}

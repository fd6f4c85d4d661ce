//! One step of a consumer group on behalf of one member.
//!
//! A heartbeat, or the JoinGroup request of a classic member, passes through two stages:
//!
//! 1. `subscribe` applies the member's new subscription, and increments the group epoch if the
//!    group needs a new assignment.
//! 2. `assign` computes a new target assignment if the group epoch is ahead of it, and then moves
//!    the member towards its part of the target assignment.
//!
//! The stages only collect records; the group changes when these are committed and replayed. The
//! group therefore still contains the old version of the member. Functions that must see the new
//! version take it as the parameter `updated`.
//!
//! The *target assignment* is the assignor's result for the whole group (KIP-848), and
//! `assignment_epoch` is the group epoch for which it was computed. The *metadata hash* covers the
//! subscribed topics, so it reveals changes such as new partitions. A regular expression is
//! *resolved* once a background job has matched it against the topic names.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;

use ottla_base::{ErrorCode, Uuid};
use ottla_pattern::Re2Pattern;

use super::assignor::{Assignor, MemberSpec, Members};
use super::group::ConsumerGroup;
use super::member::Member;
use super::reconcile::{MustRejoin, Reconciliation};
use super::regex::regex_tombstone;
use crate::config::ConsumerGroupConfig;
use crate::modern_group::assignment::Partitions;
use crate::modern_group::topics::Topics;
use crate::modern_group::{AssignorExecutor, metadata_hash};
use crate::records::Record;

/// Context of the step. Callers run [`MemberUpdate::subscribe`], then [`MemberUpdate::assign`], and
/// write the collected records.
pub(super) struct MemberUpdate<'a> {
    pub group: &'a ConsumerGroup,
    pub topics: &'a Topics,
    pub config: &'a ConsumerGroupConfig,
    pub executor: AssignorExecutor,
    /// Wall clock time, which is stored with the target assignment.
    pub now_ms: i64,
    /// The last target assignment was too large to be written, so the previous one stays in use for
    /// now.
    pub is_oversized: bool,
    /// Records that the step has produced so far.
    pub records: Vec<Record>,
}

/// The new version of a member, which `subscribe` creates and `assign` completes.
pub(super) struct MemberDraft {
    pub member: Member,
    /// The new group epoch.
    pub epoch: i32,
    /// The member's topic names or its regular expression have changed.
    subscription_changed: bool,
}

impl MemberUpdate<'_> {
    /// Applies the new properties of a member and determines the group epoch. `old` is the stored
    /// member.
    pub fn subscribe(&mut self, old: &Member, member: Member) -> Result<MemberDraft, ErrorCode> {
        if member != *old {
            self.records.push(member.metadata_record(&self.group.id));
        }

        let has_new_topics = old.topics != member.topics;
        let has_new_regex = old.regex() != member.regex();
        if has_new_regex {
            self.delete_unused_regex(old);
            self.validate_regex(&member)?;
        }

        // The topics of an unresolved regular expression are not known yet, so it does not affect
        // the assignment. `regex_refresh` increments the group epoch once they are known.
        let awaits_resolution = member.regex().is_some_and(|regex| !self.is_resolved(regex));
        let regex_affects_assignment = has_new_regex && !awaits_resolution;

        // The member's preference only matters if it changes the majority.
        let has_new_assignor = old.details.assignor != member.details.assignor
            && self.assignor_name(None) != self.assignor_name(Some(&member));

        // A new group epoch starts if the member requires a new assignment, or else if the metadata
        // of the subscribed topics has changed.
        let needs_assignment = has_new_topics || regex_affects_assignment || has_new_assignor;
        let next_epoch_hash = if needs_assignment {
            Some(self.hash_subscribed_topics(&member))
        } else {
            self.changed_metadata_hash(&member)
        };
        let epoch = match next_epoch_hash {
            Some(hash) => self.start_epoch(hash),
            None => self.group.epoch,
        };

        Ok(MemberDraft {
            member,
            epoch,
            subscription_changed: has_new_topics || has_new_regex,
        })
    }

    /// Returns the name of the group's assignor, with the preference of `updated` if it is given.
    fn assignor_name<'a>(&'a self, updated: Option<&'a Member>) -> &'a str {
        let preferred = self.group.preferred_assignor(updated);
        preferred.unwrap_or(self.config.default_assignor.name())
    }

    /// Moves the member towards its target assignment, which is recomputed if necessary. `owned`
    /// contains the partitions that the member reports, if any. Returns whether the member has
    /// changed.
    pub fn assign(
        &mut self,
        draft: &mut MemberDraft,
        owned: Option<&Partitions>,
    ) -> Result<bool, ErrorCode> {
        let (target_epoch, target) = self.update_target(draft)?;
        self.reconcile(draft, target_epoch, &target, owned)
    }

    /// Moves the member towards the existing target assignment, even if that is outdated.
    pub fn assign_existing_target(
        &mut self,
        draft: &mut MemberDraft,
        owned: Option<&Partitions>,
    ) -> Result<(), ErrorCode> {
        let target = self.group.inherited_target(&draft.member);
        self.reconcile(draft, self.group.assignment_epoch, &target, owned)?;
        Ok(())
    }

    /// Replaces the previous instance of a static member and keeps its assignment.
    pub fn replace_static_member(&mut self, old: &Member, new_id: Arc<str>) -> Member {
        let group = self.group;
        let member = old.successor(new_id);

        let metadata = member.metadata_record(&group.id);
        let current = member.current_assignment_record(&group.id);
        let records = group.replacement_records(&old.id, &member.id, metadata, current);
        self.records.extend(records);

        member
    }

    /// Moves the member one step towards `target`. If that changes the member, adds its record and
    /// returns true.
    fn reconcile(
        &mut self,
        draft: &mut MemberDraft,
        target_epoch: i32,
        target: &Partitions,
        owned: Option<&Partitions>,
    ) -> Result<bool, ErrorCode> {
        let before = draft.member.clone();
        let topic_ids = self.topics.ids(self.group.subscribed_names(&before));

        let reconciliation = Reconciliation {
            group: self.group,
            target_epoch,
            target,
            subscribed: &topic_ids,
            subscription_changed: draft.subscription_changed,
            owned,
        };
        reconciliation
            .apply(&mut draft.member)
            .map_err(|MustRejoin| ErrorCode::FencedMemberEpoch)?;

        let has_changed = draft.member != before;
        if has_changed {
            let record = draft.member.current_assignment_record(&self.group.id);
            self.records.push(record);
        }
        Ok(has_changed)
    }

    /// Deletes the previous regular expression of a member if no other member uses it.
    fn delete_unused_regex(&mut self, old: &Member) {
        // The group still contains the old member, so a count of 1 is this member itself.
        if let Some(regex) = old.regex()
            && self.group.regex_subscriber_count(regex) == 1
        {
            self.records.push(regex_tombstone(&self.group.id, regex));
        }
    }

    /// Rejects a member whose regular expression does not compile.
    fn validate_regex(&self, updated: &Member) -> Result<(), ErrorCode> {
        let Some(regex) = updated.regex() else {
            return Ok(());
        };
        // If the group already has the expression, it has passed this check before.
        if self.is_resolved(regex) || self.group.regex_subscriber_count(regex) > 0 {
            return Ok(());
        }

        Re2Pattern::for_topics(regex).map_err(|_| ErrorCode::InvalidRegularExpression)?;
        Ok(())
    }

    fn is_resolved(&self, regex: &str) -> bool {
        self.group.details.regexes.contains_key(regex)
    }

    /// Returns the current metadata hash if it differs from the one that the group has stored.
    fn changed_metadata_hash(&self, updated: &Member) -> Option<i64> {
        // The hash covers the subscriptions of all members, so it is not computed again for the
        // same topic metadata.
        if self.group.details.hash_checked_at == Some(self.topics.version()) {
            return None;
        }

        let hash = self.hash_subscribed_topics(updated);
        (hash != self.group.metadata_hash).then_some(hash)
    }

    /// Computes the metadata hash of the topics that any member subscribes to.
    fn hash_subscribed_topics(&self, updated: &Member) -> i64 {
        let members = self.group.other_members(updated).chain([updated]);
        let names = self.group.names_subscribed_by(members);
        metadata_hash::of_topics(names, self.topics)
    }

    /// Adds the records of the next group epoch, which has this metadata hash. Returns that epoch.
    fn start_epoch(&mut self, hash: i64) -> i32 {
        let group = self.group;
        let epoch = group.epoch.saturating_add(1);
        self.records.push(group.epoch_record(epoch, hash));

        // The hash replaces the partition metadata that older releases of Kafka wrote.
        if group.details.has_partition_metadata {
            let tombstone = Record::ConsumerGroupPartitionMetadata(group.key(), None);
            self.records.push(tombstone);
        }

        epoch
    }

    /// Returns the target assignment of the member and its epoch. Recomputes it if the group epoch
    /// has advanced and the assignment interval has passed.
    fn update_target(&mut self, draft: &MemberDraft) -> Result<(i32, Partitions), ErrorCode> {
        let group = self.group;
        let updated = &draft.member;
        let epoch = draft.epoch;

        // The previous target stays in use in three cases: it is up to date, it is younger than
        // `group.consumer.assignment.interval.ms`, or its successor did not fit into a batch. In
        // the last two cases, a later heartbeat computes the new target.
        let is_current = group.assignment_epoch >= epoch;
        let is_too_early =
            group.is_assignment_recent(self.now_ms, self.config.assignment_interval_ms);
        if is_current || is_too_early || self.is_oversized {
            return Ok((group.assignment_epoch, group.inherited_target(updated)));
        }

        let assignor_name = self.assignor_name(Some(updated));
        let assignor = Assignor::by_name(assignor_name).ok_or(ErrorCode::UnknownServerError)?;
        let size = self.assignment_size(updated);
        let target = self
            .executor
            .run(size, || self.compute_target(assignor, updated, epoch));

        Ok((epoch, target))
    }

    /// Computes the target assignment of the whole group and adds its records. Returns the target
    /// of `updated`.
    fn compute_target(&mut self, assignor: Assignor, updated: &Member, epoch: i32) -> Partitions {
        let group = self.group;

        let mut subscriptions = Subscriptions::new(group, self.topics);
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
        let records = group.assignment_records(&assignment, epoch, self.now_ms);
        self.records.extend(records);

        assignment.get(&updated.id).cloned().unwrap_or_default()
    }

    /// Estimates the number of members plus partitions, from which the executor decides whether the
    /// assignor runs inline. The estimate avoids reading the subscriptions of all members.
    fn assignment_size(&self, updated: &Member) -> usize {
        let group = self.group;
        let subscribed_partitions: usize = group
            .subscribed_names(updated)
            .filter_map(|name| self.topics.by_name(name))
            .map(|topic| topic.partition_racks.len())
            .sum();
        let assigned_partitions: usize = group
            .members()
            .flat_map(|member| member.assigned.values())
            .map(BTreeMap::len)
            .sum();

        // Both counts can be too low: the first omits the topics of other members, and the second
        // is 0 in a new group.
        group.members().len() + subscribed_partitions.max(assigned_partitions)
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

    /// Returns the assignor's input for a member whose previous target assignment is `target`.
    fn spec(&mut self, member: &'a Member, target: Partitions) -> MemberSpec {
        let subscription = (&member.topics, member.regex());
        let ids = self.ids.entry(subscription).or_insert_with(|| {
            let names = self.group.subscribed_names(member);
            Arc::new(self.topics.ids(names))
        });

        MemberSpec {
            instance_id: member.instance_id.clone(),
            subscribed: ids.clone(),
            target,
        }
    }
}

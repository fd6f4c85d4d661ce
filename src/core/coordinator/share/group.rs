//! State and records that are specific to share groups (KIP-932).
//!
//! `ModernGroup` holds what consumer, share and streams groups have in common: the members, the
//! epochs and the target assignment. A share group also tracks which partitions have a *state* in
//! the share coordinator: the start offset of the group and the delivery states of the records
//! after it. A partition can only be assigned after its state has been initialized.

use std::collections::BTreeSet;

use super::member::Member;
use super::states::{self, States};
use crate::modern_group::assignment::{self, Partitions};
use crate::modern_group::topics::Topics;
use crate::modern_group::{GroupState, GroupType, ModernGroup};
use crate::records::{
    GroupKey, MemberKey, Record, ShareGroupMetadataValue, TargetAssignmentMemberValue,
    TargetAssignmentMetadataValue,
};

/// Group type of share groups.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Share;

pub type ShareGroup = ModernGroup<Share>;

/// Group state that only share groups have.
#[derive(Debug, Default)]
pub struct ShareGroupDetails {
    /// `None` until the first initialization of a partition state starts.
    pub states: Option<States>,
    /// Version of the topic metadata for which all partitions were initialized and assigned. While
    /// this version is current, heartbeats skip the checks of all members and partitions. Kept in
    /// memory only.
    pub settled_topics_version: Option<i64>,
}

impl GroupType for Share {
    const NAME: &'static str = "share";

    type GroupDetails = ShareGroupDetails;
    type MemberDetails = ();
    type Owned = Partitions;
    type Target = Partitions;

    fn target_record(key: MemberKey, target: &Partitions) -> Record {
        let value = TargetAssignmentMemberValue {
            topic_partitions: assignment::to_record(target),
        };
        Record::ShareGroupTargetAssignmentMember(key, Some(value))
    }

    fn target_metadata_record(
        key: GroupKey,
        value: Option<TargetAssignmentMetadataValue>,
    ) -> Record {
        Record::ShareGroupTargetAssignmentMetadata(key, value)
    }

    fn member_tombstones(key: MemberKey) -> [Record; 3] {
        [
            Record::ShareGroupCurrentMemberAssignment(key.clone(), None),
            Record::ShareGroupTargetAssignmentMember(key.clone(), None),
            Record::ShareGroupMemberMetadata(key, None),
        ]
    }

    fn group_tombstones(group: &ShareGroup) -> Vec<Record> {
        vec![
            Record::ShareGroupStatePartitionMetadata(group.key(), None),
            Record::ShareGroupMetadata(group.key(), None),
        ]
    }

    /// Members take and release partitions immediately, so the group has no intermediate states.
    fn state(group: &ShareGroup) -> GroupState {
        if group.is_empty() {
            GroupState::Empty
        } else {
            GroupState::Stable
        }
    }

    /// Any record may change the subscriptions or the partition states, so the next heartbeat must
    /// check them again.
    fn before_replay(group: &mut ShareGroupDetails) {
        group.settled_topics_version = None;
    }
}

impl ShareGroup {
    /// Returns the topics that the group subscribes to once the records of `updated` are replayed.
    pub fn subscribed_names_with<'a>(&'a self, updated: &'a Member) -> BTreeSet<&'a str> {
        let others = self.members().filter(|member| member.id != updated.id);
        subscribed_names(others.chain([updated]))
    }

    /// Returns the topics that the group subscribes to once the removal of a member is replayed.
    pub fn subscribed_names_without(&self, removed: &Member) -> BTreeSet<&str> {
        subscribed_names(self.members().filter(|member| member.id != removed.id))
    }

    /// Returns the partitions whose state is initialized. Only these can be assigned to members.
    pub fn assignable_partitions(&self) -> Partitions {
        match &self.details.states {
            Some(states) => states::partitions(&states.initialized),
            None => Partitions::new(),
        }
    }

    /// Returns whether the initialization of a partition state is pending.
    pub fn is_initializing(&self) -> bool {
        self.details
            .states
            .as_ref()
            .is_some_and(|states| !states.initializing.is_empty())
    }

    /// Returns whether there are assignable partitions that belong to no target assignment.
    pub fn has_unassigned_partitions(&self, topics: &Topics) -> bool {
        let Some(states) = &self.details.states else {
            return false;
        };
        if states.initialized.is_empty() {
            return false;
        }

        let subscribed = subscribed_names(self.members());

        let mut assigned = Partitions::new();
        for (topic, partitions) in self.targets.values().flatten() {
            assigned.entry(*topic).or_default().extend(partitions);
        }

        // A topic keeps its states when the members unsubscribe, and a deleted topic may still be
        // listed. No assignment can contain either, so they must not count as unassigned.
        states.initialized.iter().any(|(topic_id, initialized)| {
            subscribed.contains(initialized.name.as_str())
                && topics.by_id(*topic_id).is_some()
                && assigned.get(topic_id) != Some(&initialized.partitions)
        })
    }

    pub fn epoch_record(&self, epoch: i32, metadata_hash: i64) -> Record {
        let value = ShareGroupMetadataValue {
            epoch,
            metadata_hash,
        };
        Record::ShareGroupMetadata(self.key(), Some(value))
    }

    pub fn states_record(&self, states: &States, topics: &Topics) -> Record {
        Record::ShareGroupStatePartitionMetadata(self.key(), Some(states.to_record(topics)))
    }
}

/// Returns the topics that any of the members subscribes to.
fn subscribed_names<'a>(members: impl Iterator<Item = &'a Member>) -> BTreeSet<&'a str> {
    members
        .flat_map(|member| member.topics.iter().map(String::as_str))
        .collect()
}

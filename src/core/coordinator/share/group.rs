//! Share group: the partitions that have a state, in addition to what all modern groups have.

use std::collections::BTreeSet;

use super::member::Member;
use super::states::States;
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

#[derive(Debug, Default)]
pub struct ShareGroupDetails {
    /// `None` until the first initialization of a partition state starts.
    pub states: Option<States>,
    /// Version of the topic metadata for which all partitions were initialized and assigned. Kept
    /// in memory only.
    pub settled_at: Option<i64>,
}

impl GroupType for Share {
    const NAME: &'static str = "share";

    type GroupDetails = ShareGroupDetails;
    type MemberDetails = ();
    type Owned = Partitions;
    type Target = Partitions;

    fn target_record(key: MemberKey, target: &Partitions) -> Record {
        let topic_partitions = assignment::to_record(target);
        Record::ShareGroupTargetAssignmentMember(
            key,
            Some(TargetAssignmentMemberValue { topic_partitions }),
        )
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

    fn before_replay(group: &mut ShareGroupDetails) {
        group.settled_at = None;
    }
}

impl ShareGroup {
    /// Returns the subscribed topics of all members. `changed` replaces the stored member with the
    /// id `without`.
    pub fn subscribed<'a>(
        &'a self,
        without: &str,
        changed: Option<&'a Member>,
    ) -> BTreeSet<&'a str> {
        let others = self.members().filter(|member| *member.id != *without);
        let members = others.chain(changed);
        members
            .flat_map(|member| member.topics.iter().map(String::as_str))
            .collect()
    }

    /// Returns whether there are assignable partitions that belong to no target assignment.
    pub fn has_unassigned(&self, topics: &Topics) -> bool {
        let Some(states) = self
            .details
            .states
            .as_ref()
            .filter(|states| !states.initialized.is_empty())
        else {
            return false;
        };
        let subscribed = self.subscribed("", None);
        let mut assigned = Partitions::new();
        for (topic, partitions) in self.targets.values().flatten() {
            assigned.entry(*topic).or_default().extend(partitions);
        }
        states.initialized.iter().any(|(topic, of_topic)| {
            subscribed.contains(of_topic.name.as_str())
                && topics.by_id(*topic).is_some()
                && assigned.get(topic) != Some(&of_topic.partitions)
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

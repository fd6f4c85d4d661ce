//! Replay of committed streams group records (KIP-1071): applies them to the groups in memory.
//!
//! A record without a value is a tombstone. `ModernGroups` implements the replay that consumer,
//! share and streams groups have in common. This file adds the *details*: the group state that only
//! streams groups have. Their *volatile* part has no records, so the replay only clears what has
//! become outdated.

use std::sync::Arc;

use super::group::{DescriptionEpochs, Streams};
use super::member::{self, Member};
use super::tasks::{self, TaskSets};
use super::topology::Topology;
use crate::modern_group::ModernGroups;
use crate::records::{
    GroupKey, MemberKey, Record, StreamsGroupMemberMetadataValue, StreamsGroupMetadataValue,
    StreamsGroupTargetAssignmentMemberValue, StreamsGroupTopologyValue,
};

/// Returns the group id if this is a streams group record other than a tombstone. Such a record
/// replaces a classic group with the same id.
pub fn group_of(record: &Record) -> Option<&str> {
    match record {
        Record::StreamsGroupMetadata(key, Some(_)) => Some(&key.group),
        Record::StreamsGroupTopology(key, Some(_)) => Some(&key.group),
        Record::StreamsGroupTargetAssignmentMetadata(key, Some(_)) => Some(&key.group),
        Record::StreamsGroupMemberMetadata(key, Some(_)) => Some(&key.group),
        Record::StreamsGroupTargetAssignmentMember(key, Some(_)) => Some(&key.group),
        Record::StreamsGroupCurrentMemberAssignment(key, Some(_)) => Some(&key.group),
        _ => None,
    }
}

impl ModernGroups<Streams> {
    /// Applies a record. Returns the record as an error if it does not belong to a streams group,
    /// so that the caller can pass it to the next group type.
    pub fn replay(&mut self, record: Record) -> Result<(), Box<Record>> {
        match record {
            Record::StreamsGroupMetadata(key, value) => self.replay_group_metadata(&key, value),
            Record::StreamsGroupTopology(key, value) => self.replay_topology(&key, value),
            Record::StreamsGroupTargetAssignmentMetadata(key, value) => {
                self.replay_target_metadata(&key, value);
            }
            Record::StreamsGroupTargetAssignmentMember(key, value) => {
                self.replay_target(&key, value.map(target_assignment));
            }
            Record::StreamsGroupMemberMetadata(key, value) => {
                self.replay_member_metadata(&key, value);
            }
            Record::StreamsGroupCurrentMemberAssignment(key, value) => {
                let update = value
                    .map(|value| |member: &mut Member| member.replay_current_assignment(value));
                self.replay_current_assignment(&key, update);
            }
            other => return Err(Box::new(other)),
        }
        Ok(())
    }

    fn replay_group_metadata(&mut self, key: &GroupKey, value: Option<StreamsGroupMetadataValue>) {
        let epoch_and_hash = value
            .as_ref()
            .map(|value| (value.epoch, value.metadata_hash));
        self.replay_epoch(key, epoch_and_hash);

        // A tombstone has removed the group, so it has no details to update.
        let Some(value) = value else {
            return;
        };
        let may_create = false;
        self.change(&key.group, may_create, |group| {
            let configs = value.last_assignment_configs.unwrap_or_default();
            group.details.validated_topology_epoch = value.validated_topology_epoch;
            group.details.assignment_configs = member::from_key_values(configs);
            group.details.description_epochs = DescriptionEpochs {
                stored: value.stored_description_topology_epoch,
                failed: value.failed_description_topology_epoch,
            };
        });
    }

    fn replay_topology(&mut self, key: &GroupKey, value: Option<StreamsGroupTopologyValue>) {
        // The topology can be the first record of its group, so a value creates the group. A
        // tombstone must not bring a deleted group back.
        let may_create = value.is_some();
        self.change(&key.group, may_create, |group| {
            group.details.topology = value.map(Topology::from_record).map(Arc::new);

            // The cached configuration was derived from the previous topology.
            group.details.volatile.configured = None;
        });
    }

    fn replay_member_metadata(
        &mut self,
        key: &MemberKey,
        value: Option<StreamsGroupMemberMetadataValue>,
    ) {
        let update = value.map(|value| |member: &mut Member| member.replay_metadata(value));
        self.replay_member(key, update);

        let may_create = false;
        self.change(&key.group, may_create, |group| {
            // Reported offsets have no record of their own, so they are removed with the member.
            if group.member(&key.member).is_none() {
                group.details.task_offsets.remove(key.member.as_str());
            }

            // A requested shutdown ends when the last member has left.
            if group.is_empty() {
                group.details.volatile.shutdown_requested_by = None;
            }
        });
    }
}

fn target_assignment(value: StreamsGroupTargetAssignmentMemberValue) -> TaskSets {
    TaskSets {
        active: tasks::from_record(value.active_tasks),
        standby: tasks::from_record(value.standby_tasks),
        warmup: tasks::from_record(value.warmup_tasks),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::streams::group::StreamsGroup;
    use crate::{GroupShard, Machine};

    #[test]
    fn description_epochs_are_preserved() {
        let rewritten = |group: &StreamsGroup| {
            let record = group.epoch_record(3, 0, 0, &group.details.assignment_configs);
            let encoded = record.encode().unwrap();
            match GroupShard::decode(&encoded.key, encoded.value.as_deref()).unwrap() {
                Record::StreamsGroupMetadata(_, Some(value)) => (
                    value.stored_description_topology_epoch,
                    value.failed_description_topology_epoch,
                ),
                other => panic!("{other:?}"),
            }
        };

        assert_eq!(rewritten(&StreamsGroup::new("g".into())), (-1, -1));

        let value = StreamsGroupMetadataValue {
            stored_description_topology_epoch: -2,
            failed_description_topology_epoch: 4,
            ..StreamsGroupMetadataValue::default()
        };
        let mut groups = ModernGroups::<Streams>::default();
        let key = GroupKey {
            group: "g".to_owned(),
        };
        groups
            .replay(Record::StreamsGroupMetadata(key, Some(value)))
            .unwrap();
        assert_eq!(rewritten(&groups.groups["g"]), (-2, 4));
    }
}

//! Replay of committed share group records: applies them to the groups in memory.
//!
//! A record without a value is a tombstone. `ModernGroups` implements the replay that consumer,
//! share and streams groups have in common, and this file converts the values for it.

use super::group::Share;
use super::member::Member;
use super::states::States;
use crate::modern_group::{ModernGroups, assignment};
use crate::records::Record;

impl ModernGroups<Share> {
    /// Applies a record. Ignores records of other group types.
    pub fn replay(&mut self, record: Record, now_ms: i64) {
        match record {
            Record::ShareGroupMetadata(key, value) => {
                let epoch_and_hash = value.map(|value| (value.epoch, value.metadata_hash));
                self.replay_epoch(&key, epoch_and_hash);
            }
            Record::ShareGroupMemberMetadata(key, value) => {
                let update = value.map(|value| |member: &mut Member| member.replay_metadata(value));
                self.replay_member(&key, update);
            }

            Record::ShareGroupTargetAssignmentMetadata(key, value) => {
                self.replay_target_metadata(&key, value);
            }
            Record::ShareGroupTargetAssignmentMember(key, value) => {
                let target = value.map(|value| assignment::from_record(value.topic_partitions));
                self.replay_target(&key, target);
            }
            Record::ShareGroupCurrentMemberAssignment(key, value) => {
                let update = value
                    .map(|value| |member: &mut Member| member.replay_current_assignment(value));
                self.replay_current_assignment(&key, update);
            }

            Record::ShareGroupStatePartitionMetadata(key, value) => {
                // After compaction, this can be the first record of its group, so a value creates
                // the group. A tombstone must not bring a deleted group back.
                let may_create = value.is_some();
                self.change(&key.group, may_create, |group| {
                    group.details.states = value.map(|value| States::from_record(value, now_ms));
                });
            }
            _ => {}
        }
    }
}

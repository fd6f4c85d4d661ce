//! Replay of committed consumer group records.
//!
//! After compaction, any record can be the first of its group, so any record with a value creates a
//! missing group. A tombstone, which has no value, never does.

use super::group::Consumer;
use super::member::Member;
use super::regex::StoredRegex;
use crate::modern_group::{ModernGroups, assignment};
use crate::records::{
    ConsumerGroupCurrentMemberAssignmentValue, ConsumerGroupMemberMetadataValue,
    ConsumerGroupRegularExpressionValue, Record, RegularExpressionKey,
};

impl ModernGroups<Consumer> {
    /// Applies a record. Returns it as an error if it does not belong to a consumer group, so that
    /// the caller can offer it to the next group type.
    pub fn replay(&mut self, record: Record) -> Result<(), Box<Record>> {
        match record {
            Record::ConsumerGroupMetadata(key, value) => {
                self.replay_epoch(&key, value.map(|value| (value.epoch, value.metadata_hash)));
            }
            // An obsolete record type. Only its existence is noted, so that it can be deleted
            // later.
            Record::ConsumerGroupPartitionMetadata(key, value) => {
                let may_create = value.is_some();
                self.change(&key.group, may_create, |group| {
                    group.details.has_partition_metadata = value.is_some();
                });
            }
            Record::ConsumerGroupMemberMetadata(key, value) => {
                self.replay_member(&key, value.map(metadata_update));
            }
            Record::ConsumerGroupTargetAssignmentMetadata(key, value) => {
                self.replay_target_metadata(&key, value);
            }
            Record::ConsumerGroupTargetAssignmentMember(key, value) => {
                let target = value.map(|value| assignment::from_record(value.topic_partitions));
                self.replay_target(&key, target);
            }
            Record::ConsumerGroupCurrentMemberAssignment(key, value) => {
                self.replay_current_assignment(&key, value.map(assignment_update));
            }
            Record::ConsumerGroupRegularExpression(key, value) => self.replay_regex(key, value),
            other => return Err(Box::new(other)),
        }

        Ok(())
    }

    fn replay_regex(
        &mut self,
        key: RegularExpressionKey,
        value: Option<ConsumerGroupRegularExpressionValue>,
    ) {
        let regex = key.regular_expression;
        let may_create = value.is_some();
        self.change(&key.group, may_create, |group| match value {
            Some(value) => {
                let resolved = StoredRegex::from_record(value);
                group.details.regexes.insert(regex, resolved);
            }
            None => {
                group.details.regexes.remove(&regex);
                // `matches` caches the last result in memory. With an entry left there, a new
                // subscription to this expression would wait for the next refresh instead of being
                // resolved at once.
                group.details.matches.remove(&regex);
            }
        });
    }
}

/// Returns the update that applies a metadata record to its member.
fn metadata_update(value: ConsumerGroupMemberMetadataValue) -> impl FnOnce(&mut Member) {
    move |member: &mut Member| member.replay_metadata(value)
}

/// Returns the update that applies a current assignment record to its member.
fn assignment_update(value: ConsumerGroupCurrentMemberAssignmentValue) -> impl FnOnce(&mut Member) {
    move |member: &mut Member| member.replay_current_assignment(value)
}

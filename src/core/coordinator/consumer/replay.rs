//! Replay of committed consumer group records.
//!
//! A record without a value is a tombstone. The second argument of `change` says whether a missing
//! group is created: after compaction, any record can be the first of its group, but a tombstone
//! must not create one.

use super::group::Consumer;
use super::member::Member;
use super::regex::ResolvedRegex;
use crate::modern_group::{ModernGroups, assignment};
use crate::records::{ConsumerGroupRegularExpressionValue, Record, RegularExpressionKey};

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
                self.change(&key.group, value.is_some(), |group| {
                    group.details.has_partition_metadata = value.is_some();
                });
            }
            Record::ConsumerGroupMemberMetadata(key, value) => {
                let update = value.map(|value| |member: &mut Member| member.replay_metadata(value));
                self.replay_member(&key, update);
            }
            Record::ConsumerGroupTargetAssignmentMetadata(key, value) => {
                self.replay_target_metadata(&key, value);
            }
            Record::ConsumerGroupTargetAssignmentMember(key, value) => {
                let target = value.map(|value| assignment::from_record(value.topic_partitions));
                self.replay_target(&key, target);
            }
            Record::ConsumerGroupCurrentMemberAssignment(key, value) => {
                let update = value
                    .map(|value| |member: &mut Member| member.replay_current_assignment(value));
                self.replay_current_assignment(&key, update);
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
        self.change(&key.group, value.is_some(), |group| match value {
            Some(value) => {
                let resolved = ResolvedRegex::from_record(value);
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

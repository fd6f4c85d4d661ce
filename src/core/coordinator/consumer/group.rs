//! Consumer group: what it has in addition to other modern groups. The state is derived from
//! records.

use std::collections::{BTreeMap, BTreeSet, HashMap};

use ottla_base::Uuid;

use super::member::{ConsumerMemberDetails, Member};
use super::regex::{Matches, ResolvedRegex, regex_key};
use crate::command::Protocol;
use crate::consumer_protocol::PROTOCOL_TYPE;
use crate::modern_group::assignment::{self, Owned, Partitions};
use crate::modern_group::{GroupType, ModernGroup};
use crate::records::{
    ConsumerGroupMetadataValue, GroupKey, MemberKey, Record, TargetAssignmentMemberValue,
    TargetAssignmentMetadataValue,
};

/// Group type of the consumer protocol.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Consumer;

pub type ConsumerGroup = ModernGroup<Consumer>;

#[derive(Debug, Default)]
pub struct ConsumerGroupDetails {
    /// The log contains a `ConsumerGroupPartitionMetadata` record of the group. This record type is
    /// obsolete, so the record must be deleted with a tombstone.
    pub has_partition_metadata: bool,
    /// Version of the topic metadata for which the metadata hash was last confirmed. Kept in memory
    /// only.
    pub hash_checked_at: Option<i64>,
    pub regexes: BTreeMap<String, ResolvedRegex>,
    /// Last result of matching each regular expression against the topic names; kept in memory
    /// only.
    pub matches: BTreeMap<String, Matches>,
    /// Time when the last resolution of regular expressions ended, even if its records could not be
    /// written; kept in memory only.
    pub regexes_tried_at_ms: Option<i64>,
    /// Epoch of the owner of each partition. While a partition has an entry, it cannot be assigned
    /// to another member.
    partition_epochs: HashMap<(Uuid, i32), i32>,
    /// Number of members that use the classic protocol.
    classic_members: usize,
    /// Number of members of the classic protocol that support each assignor.
    classic_protocols: HashMap<String, usize>,
}

impl GroupType for Consumer {
    const NAME: &'static str = PROTOCOL_TYPE;
    /// The first subscription increments the group epoch to 2; no record is written before that.
    const FIRST_ASSIGNMENT_EPOCH: i32 = 0;

    type GroupDetails = ConsumerGroupDetails;
    type MemberDetails = ConsumerMemberDetails;
    type Owned = Owned;
    type Target = Partitions;

    fn target_record(key: MemberKey, target: &Partitions) -> Record {
        let topic_partitions = assignment::to_record(target);
        Record::ConsumerGroupTargetAssignmentMember(
            key,
            Some(TargetAssignmentMemberValue { topic_partitions }),
        )
    }

    fn target_metadata_record(
        key: GroupKey,
        value: Option<TargetAssignmentMetadataValue>,
    ) -> Record {
        Record::ConsumerGroupTargetAssignmentMetadata(key, value)
    }

    fn member_tombstones(key: MemberKey) -> [Record; 3] {
        [
            Record::ConsumerGroupCurrentMemberAssignment(key.clone(), None),
            Record::ConsumerGroupTargetAssignmentMember(key.clone(), None),
            Record::ConsumerGroupMemberMetadata(key, None),
        ]
    }

    fn group_tombstones(group: &ConsumerGroup) -> Vec<Record> {
        let regexes = group.details.regexes.keys();
        regexes
            .map(|regex| Record::ConsumerGroupRegularExpression(regex_key(&group.id, regex), None))
            .chain([
                Record::ConsumerGroupPartitionMetadata(group.key(), None),
                Record::ConsumerGroupMetadata(group.key(), None),
            ])
            .collect()
    }

    fn member_added(group: &mut ConsumerGroupDetails, member: &Member) {
        group.claim(&member.assigned, member.epoch);
        group.claim(&member.pending_revocation, member.epoch);
        group.count_classic(member, true);
    }

    fn member_removed(group: &mut ConsumerGroupDetails, member: &Member) {
        group.release(&member.assigned, member.epoch);
        group.release(&member.pending_revocation, member.epoch);
        group.count_classic(member, false);
    }
}

impl ConsumerGroup {
    pub fn is_owned(&self, topic: Uuid, partition: i32) -> bool {
        self.details
            .partition_epochs
            .contains_key(&(topic, partition))
    }

    pub fn classic_members(&self) -> usize {
        self.details.classic_members
    }

    /// Returns whether all members of the classic protocol support one of these protocols.
    pub fn supports_classic(&self, protocols: &[Protocol]) -> bool {
        let count = |protocol: &Protocol| self.details.classic_protocols.get(&protocol.name);
        protocols.iter().any(|protocol| {
            count(protocol).copied().unwrap_or_default() == self.details.classic_members
        })
    }

    /// Returns whether other members still own partitions of the member's target assignment.
    pub fn waits_for_others(&self, member: &Member) -> bool {
        let target = self.targets.get(&member.id).into_iter().flatten();
        let mut missing = target
            .flat_map(|(topic, partitions)| partitions.iter().map(|partition| (*topic, *partition)))
            .filter(|(topic, partition)| {
                !assignment::contains(&member.assigned, *topic, *partition)
            });
        missing.any(|(topic, partition)| self.is_owned(topic, partition))
    }

    pub fn owned_count(&self) -> usize {
        self.details.partition_epochs.len()
    }

    /// Returns the topics that a member subscribes to, by name and by resolved regular expression.
    pub fn subscribed_names<'a>(&'a self, member: &'a Member) -> impl Iterator<Item = &'a str> {
        let resolved = member
            .regex()
            .and_then(|regex| self.details.regexes.get(regex));
        let by_regex = resolved.into_iter().flat_map(|resolved| &resolved.topics);
        member.topics.iter().chain(by_regex).map(String::as_str)
    }

    /// Returns all topic names that these members subscribe to. Members share expressions, so each
    /// expression is evaluated once.
    pub fn names_subscribed_by<'a>(
        &'a self,
        members: impl Iterator<Item = &'a Member>,
    ) -> BTreeSet<&'a str> {
        let (mut names, mut regexes) = (BTreeSet::new(), BTreeSet::new());
        for member in members {
            names.extend(member.topics.iter().map(String::as_str));
            regexes.extend(member.regex());
        }
        let resolved = regexes
            .into_iter()
            .filter_map(|regex| self.details.regexes.get(regex));
        names.extend(
            resolved
                .flat_map(|resolved| &resolved.topics)
                .map(String::as_str),
        );
        names
    }

    pub fn count_regex(&self, regex: &str) -> usize {
        self.members()
            .filter(|member| member.regex() == Some(regex))
            .count()
    }

    /// Returns the assignor that most members prefer. `changed` replaces the stored version of that
    /// member.
    pub fn preferred_assignor<'a>(&'a self, changed: Option<&'a Member>) -> Option<&'a str> {
        let mut votes: BTreeMap<&str, usize> = BTreeMap::new();
        let members: Vec<&Member> = match changed {
            Some(changed) => self.other_members(changed).chain([changed]).collect(),
            None => self.members().collect(),
        };
        for assignor in members.iter().filter_map(|m| m.details.assignor.as_deref()) {
            *votes.entry(assignor).or_default() += 1;
        }
        let most = votes.values().max().copied()?;
        votes
            .into_iter()
            .find(|(_, count)| *count == most)
            .map(|(name, _)| name)
    }

    pub fn epoch_record(&self, epoch: i32, metadata_hash: i64) -> Record {
        let value = ConsumerGroupMetadataValue {
            epoch,
            metadata_hash,
        };
        Record::ConsumerGroupMetadata(self.key(), Some(value))
    }
}

impl ConsumerGroupDetails {
    fn count_classic(&mut self, member: &Member, is_added: bool) {
        let Some(classic) = &member.details.classic else {
            return;
        };
        let step = |count: usize| {
            if is_added {
                count + 1
            } else {
                count.saturating_sub(1)
            }
        };
        self.classic_members = step(self.classic_members);
        for protocol in &classic.supported_protocols {
            let count = self.classic_protocols.get(&protocol.name).copied();
            match step(count.unwrap_or_default()) {
                0 => self.classic_protocols.remove(&protocol.name),
                count => self.classic_protocols.insert(protocol.name.clone(), count),
            };
        }
    }

    fn claim(&mut self, owned: &Owned, epoch: i32) {
        for (topic, partition, _) in assignment::iter(owned) {
            let owner = self
                .partition_epochs
                .entry((topic, partition))
                .or_insert(epoch);
            *owner = epoch.max(*owner);
        }
    }

    /// Removes partition owners. After compaction, the record of the new owner can precede the
    /// record in which the previous owner releases the partition. The partition then stays with the
    /// new owner.
    fn release(&mut self, owned: &Owned, epoch: i32) {
        for (topic, partition, _) in assignment::iter(owned) {
            if self.partition_epochs.get(&(topic, partition)) == Some(&epoch) {
                self.partition_epochs.remove(&(topic, partition));
            }
        }
    }
}

//! State that a consumer group (KIP-848) has in addition to that of the other *modern* groups, the
//! share and streams groups: the owner of each partition, the resolved regular expressions, and
//! counts of the members that use the classic protocol.
//!
//! To *resolve* a regular expression is to match it against all topic names, which happens in the
//! background. The *metadata hash* covers the subscribed topics; a change of it starts a new group
//! epoch.
//!
//! Unless a field says otherwise, the state is derived from records.

use std::collections::{BTreeMap, BTreeSet, HashMap};

use ottla_base::Uuid;

use super::member::{ConsumerMemberDetails, Member};
use super::regex::{Matches, StoredRegex, regex_tombstone};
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

/// Group state that only consumer groups have.
#[derive(Debug, Default)]
pub struct ConsumerGroupDetails {
    /// The log contains a `ConsumerGroupPartitionMetadata` record of the group. This record type is
    /// obsolete, so the record must be deleted with a tombstone.
    pub has_partition_metadata: bool,
    /// Version of the topic metadata for which `metadata_hash` was last computed and found
    /// unchanged. While this is the current version, heartbeats need not compute the hash. Kept in
    /// memory only.
    pub hash_checked_at: Option<i64>,

    /// Topics of each resolved regular expression.
    pub regexes: BTreeMap<String, StoredRegex>,
    /// Last result of matching each regular expression against the topic names; kept in memory
    /// only.
    pub matches: BTreeMap<String, Matches>,
    /// Time when the last resolution of regular expressions ended, even if its records could not be
    /// written; kept in memory only.
    pub regexes_tried_at_ms: Option<i64>,

    /// Member epoch of the owner, by topic id and partition. While a partition has an entry, it
    /// cannot be assigned to another member.
    partition_epochs: HashMap<(Uuid, i32), i32>,

    /// Number of members that use the classic protocol.
    classic_members: usize,
    /// Number of members of the classic protocol that support each assignor.
    classic_protocols: HashMap<String, usize>,
}

impl GroupType for Consumer {
    const NAME: &'static str = PROTOCOL_TYPE;
    /// Lower than the initial group epoch 1, so the first heartbeat computes a target assignment
    /// even if it subscribes to nothing and does not increment the group epoch.
    const FIRST_ASSIGNMENT_EPOCH: i32 = 0;

    type GroupDetails = ConsumerGroupDetails;
    type MemberDetails = ConsumerMemberDetails;
    type Owned = Owned;
    type Target = Partitions;

    fn target_record(key: MemberKey, target: &Partitions) -> Record {
        let value = TargetAssignmentMemberValue {
            topic_partitions: assignment::to_record(target),
        };
        Record::ConsumerGroupTargetAssignmentMember(key, Some(value))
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
        group
            .details
            .regexes
            .keys()
            .map(|regex| regex_tombstone(&group.id, regex))
            .chain([
                Record::ConsumerGroupPartitionMetadata(group.key(), None),
                Record::ConsumerGroupMetadata(group.key(), None),
            ])
            .collect()
    }

    fn member_added(group: &mut ConsumerGroupDetails, member: &Member) {
        group.claim(&member.assigned, member.epoch);
        group.claim(&member.pending_revocation, member.epoch);
        group.add_classic(member);
    }

    fn member_removed(group: &mut ConsumerGroupDetails, member: &Member) {
        group.release(&member.assigned, member.epoch);
        group.release(&member.pending_revocation, member.epoch);
        group.remove_classic(member);
    }
}

impl ConsumerGroup {
    /// Returns whether a member owns the partition or has not finished revoking it.
    pub fn is_owned(&self, topic: Uuid, partition: i32) -> bool {
        self.details
            .partition_epochs
            .contains_key(&(topic, partition))
    }

    pub fn classic_members(&self) -> usize {
        self.details.classic_members
    }

    /// Returns whether one of these protocols (assignor names) is supported by all members of the
    /// classic protocol. Without such members, any protocol qualifies.
    pub fn supports_classic(&self, protocols: &[Protocol]) -> bool {
        let details = &self.details;
        protocols.iter().any(|protocol| {
            let supporters = details.classic_protocols.get(&protocol.name);
            supporters.copied().unwrap_or(0) == details.classic_members
        })
    }

    /// Returns whether other members still own partitions of the member's target assignment.
    pub fn waits_for_others(&self, member: &Member) -> bool {
        let Some(target) = self.targets.get(&member.id) else {
            return false;
        };

        assignment::pairs(target).any(|(topic, partition)| {
            !assignment::contains(&member.assigned, topic, partition)
                && self.is_owned(topic, partition)
        })
    }

    /// Returns the number of partitions that have an owner.
    pub fn owned_count(&self) -> usize {
        self.details.partition_epochs.len()
    }

    /// Returns the topics that a member subscribes to, by name and by resolved regular expression.
    pub fn subscribed_names<'a>(&'a self, member: &'a Member) -> impl Iterator<Item = &'a str> {
        let by_regex = member
            .regex()
            .into_iter()
            .flat_map(|regex| self.topics_of_regex(regex));
        member.topics.iter().map(String::as_str).chain(by_regex)
    }

    /// Returns all topic names that these members subscribe to. Members share expressions, so each
    /// expression is evaluated once.
    pub fn names_subscribed_by<'a>(
        &'a self,
        members: impl Iterator<Item = &'a Member>,
    ) -> BTreeSet<&'a str> {
        let mut names = BTreeSet::new();
        let mut regexes = BTreeSet::new();
        for member in members {
            names.extend(member.topics.iter().map(String::as_str));
            regexes.extend(member.regex());
        }

        for regex in regexes {
            names.extend(self.topics_of_regex(regex));
        }
        names
    }

    /// Returns the topics that match a regular expression; none if it is not resolved yet.
    fn topics_of_regex<'a>(&'a self, regex: &str) -> impl Iterator<Item = &'a str> + use<'a> {
        let resolved = self.details.regexes.get(regex);
        resolved
            .into_iter()
            .flat_map(|resolved| &resolved.topics)
            .map(String::as_str)
    }

    /// Returns the number of members that subscribe to this regular expression.
    pub fn regex_subscriber_count(&self, regex: &str) -> usize {
        self.members()
            .filter(|member| member.regex() == Some(regex))
            .count()
    }

    /// Returns the assignor that most members prefer. `updated` replaces the stored version of that
    /// member.
    pub fn preferred_assignor<'a>(&'a self, updated: Option<&'a Member>) -> Option<&'a str> {
        let members: Vec<&Member> = match updated {
            Some(updated) => self.other_members(updated).chain([updated]).collect(),
            None => self.members().collect(),
        };

        let mut votes: BTreeMap<&str, usize> = BTreeMap::new();
        for member in members {
            if let Some(assignor) = &member.details.assignor {
                *votes.entry(assignor).or_default() += 1;
            }
        }

        // The alphabetically first name wins a tie.
        let most_votes = votes.values().max().copied()?;
        votes
            .into_iter()
            .find(|(_, count)| *count == most_votes)
            .map(|(name, _)| name)
    }

    /// Returns the record of a group epoch, with the hash of the topics that are subscribed in it.
    pub fn epoch_record(&self, epoch: i32, metadata_hash: i64) -> Record {
        let value = ConsumerGroupMetadataValue {
            epoch,
            metadata_hash,
        };
        Record::ConsumerGroupMetadata(self.key(), Some(value))
    }
}

impl ConsumerGroupDetails {
    /// Counts a member of the classic protocol and its assignors. Ignores other members.
    fn add_classic(&mut self, member: &Member) {
        let Some(classic) = &member.details.classic else {
            return;
        };

        self.classic_members += 1;
        for protocol in &classic.supported_protocols {
            *self
                .classic_protocols
                .entry(protocol.name.clone())
                .or_default() += 1;
        }
    }

    /// Reverts `add_classic`. An assignor that no member supports has no entry.
    fn remove_classic(&mut self, member: &Member) {
        let Some(classic) = &member.details.classic else {
            return;
        };

        self.classic_members = self.classic_members.saturating_sub(1);
        for protocol in &classic.supported_protocols {
            match self.classic_protocols.get_mut(&protocol.name) {
                Some(count) if *count > 1 => *count -= 1,
                _ => {
                    self.classic_protocols.remove(&protocol.name);
                }
            }
        }
    }

    /// Registers a member with this epoch as the owner of the partitions. If a partition already
    /// has an owner, the higher epoch wins; `release` describes how that happens.
    fn claim(&mut self, owned: &Owned, epoch: i32) {
        for (topic, partition, _) in assignment::iter(owned) {
            let owner_epoch = self
                .partition_epochs
                .entry((topic, partition))
                .or_insert(epoch);
            *owner_epoch = epoch.max(*owner_epoch);
        }
    }

    /// Releases the partitions of a member with this epoch, unless they have a newer owner.
    ///
    /// While a compacted log is loaded, a partition can have two owners:
    ///
    /// 1. Member A owns the partition.
    /// 2. A releases it. Compaction has removed this record, because A has a later one.
    /// 3. Member B receives the partition in a higher epoch.
    /// 4. The later record of A is replayed, and A's old partitions are released.
    ///
    /// Without the comparison of the epochs, step 4 would mark B's partition as free.
    fn release(&mut self, owned: &Owned, epoch: i32) {
        for (topic, partition, _) in assignment::iter(owned) {
            if self.partition_epochs.get(&(topic, partition)) == Some(&epoch) {
                self.partition_epochs.remove(&(topic, partition));
            }
        }
    }
}

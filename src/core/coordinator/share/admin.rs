//! Description of share groups for administrators, and the removal of members.

use super::assignor;
use super::group::{Share, ShareGroup};
use super::member::Member;
use crate::command::{DescribedShareGroup, DescribedShareMember};
use crate::consumer::named;
use crate::modern_group::ModernGroups;
use crate::modern_group::metadata_hash;
use crate::modern_group::topics::Topics;
use crate::records::Record;

impl ModernGroups<Share> {
    pub fn describe(&self, id: &str, topics: &Topics) -> Option<DescribedShareGroup> {
        Some(self.groups.get(id)?.described(topics))
    }
}

impl ShareGroup {
    fn described(&self, topics: &Topics) -> DescribedShareGroup {
        DescribedShareGroup {
            group_id: self.id.to_string(),
            state: self.state().name(),
            epoch: self.epoch,
            assignment_epoch: self.assignment_epoch,
            assignor: assignor::NAME,
            members: self
                .members()
                .map(|member| described_member(member, topics))
                .collect(),
        }
    }
}

fn described_member(member: &Member, topics: &Topics) -> DescribedShareMember {
    DescribedShareMember {
        member_id: member.id.to_string(),
        rack_id: member.rack_id.clone(),
        member_epoch: member.epoch,
        client_id: member.client_id.clone(),
        client_host: member.client_host.clone(),
        topic_names: member.topics.iter().cloned().collect(),
        assignment: named(member.assigned.clone(), topics),
    }
}

/// Returns the records that remove a member. The group epoch is incremented, so its partitions are
/// assigned to other members.
pub(crate) fn removal(group: &ShareGroup, member: &Member, topics: &Topics) -> Vec<Record> {
    let remaining_topics = group.subscribed_names_without(member);
    let hash = metadata_hash::of_topics(remaining_topics, topics);
    let epoch = group.epoch.saturating_add(1);

    let mut records = group.member_tombstones(&member.id).to_vec();
    records.push(group.epoch_record(epoch, hash));

    // If this is the last member, no later heartbeat would compute a target assignment. The
    // assignment epoch then advances together with the group epoch.
    let removed_count = 1;
    records.extend(group.empty_assignment_record(removed_count, epoch));
    records
}

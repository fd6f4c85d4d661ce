//! Description of a consumer group for administrators.

use std::collections::BTreeSet;

use ottla_base::Uuid;

use super::assignor::Assignor;
use super::group::{Consumer, ConsumerGroup};
use super::member::Member;
use crate::command::{DescribedConsumerGroup, DescribedConsumerMember, DescribedTopic};
use crate::modern_group::ModernGroups;
use crate::modern_group::assignment::{self, Partitions};
use crate::modern_group::topics::Topics;

impl ModernGroups<Consumer> {
    /// Returns the group's entry in a ConsumerGroupDescribe response, or `None` if it does not
    /// exist.
    pub fn describe(
        &self,
        id: &str,
        topics: &Topics,
        default_assignor: Assignor,
    ) -> Option<DescribedConsumerGroup> {
        let group = self.groups.get(id)?;
        Some(group.described(topics, default_assignor))
    }
}

impl ConsumerGroup {
    fn described(&self, topics: &Topics, default_assignor: Assignor) -> DescribedConsumerGroup {
        let assignor = self
            .preferred_assignor(None)
            .unwrap_or(default_assignor.name());
        let members = self
            .members()
            .map(|member| self.described_member(member, topics))
            .collect();

        DescribedConsumerGroup {
            group_id: self.id.to_string(),
            state: self.state().name(),
            epoch: self.epoch,
            assignment_epoch: self.assignment_epoch,
            assignor: assignor.to_owned(),
            members,
        }
    }

    fn described_member(&self, member: &Member, topics: &Topics) -> DescribedConsumerMember {
        // The member owns a partition until it has confirmed the revocation.
        let current = assignment::partitions(&[&member.assigned, &member.pending_revocation]);

        DescribedConsumerMember {
            member_id: member.id.to_string(),
            instance_id: member.instance_id.clone(),
            rack_id: member.rack_id.clone(),
            member_epoch: member.epoch,
            client_id: member.client_id.clone(),
            client_host: member.client_host.clone(),
            topic_names: member.topics.iter().cloned().collect(),
            topic_regex: member.details.regex.clone(),
            assignment: named(current, topics),
            target_assignment: named(self.target_assignment(&member.id), topics),
            is_classic: member.details.classic.is_some(),
        }
    }
}

/// Returns the partitions with topic names. Deleted topics have no name and are omitted.
pub(crate) fn named(partitions: Partitions, topics: &Topics) -> Vec<DescribedTopic> {
    let with_name = |(topic_id, partitions): (Uuid, BTreeSet<i32>)| {
        let topic = topics.by_id(topic_id)?;
        Some(DescribedTopic {
            topic_id,
            name: topic.name.to_string(),
            partitions: partitions.into_iter().collect(),
        })
    };
    partitions.into_iter().filter_map(with_name).collect()
}

//! Description of streams groups for administrators, and the removal of members.

use super::configure::Configured;
use super::group::{Streams, StreamsGroup};
use super::member::{Member, pairs};
use super::topology::Topology;
use crate::command::{DescribedStreamsGroup, DescribedStreamsMember, DescribedTopology};
use crate::modern_group::ModernGroups;
use crate::records::{InternalTopic, Record, Subtopology};

impl ModernGroups<Streams> {
    pub fn describe(&self, id: &str) -> Option<DescribedStreamsGroup> {
        Some(self.groups.get(id)?.described())
    }
}

impl StreamsGroup {
    fn described(&self) -> DescribedStreamsGroup {
        let configured = self
            .details
            .memory
            .configured
            .as_deref()
            .filter(|one| one.is_ready());
        let topology = self.details.topology.as_deref();
        DescribedStreamsGroup {
            group_id: self.id.to_string(),
            state: self.state().name(),
            epoch: self.epoch,
            assignment_epoch: self.assignment_epoch,
            topology: topology.map(|topology| described_topology(topology, configured)),
            members: self
                .members()
                .map(|member| self.described_member(member))
                .collect(),
        }
    }

    fn described_member(&self, member: &Member) -> DescribedStreamsMember {
        DescribedStreamsMember {
            member_id: member.id.to_string(),
            member_epoch: member.epoch,
            instance_id: member.instance_id.clone(),
            rack_id: member.rack_id.clone(),
            client_id: member.client_id.clone(),
            client_host: member.client_host.clone(),
            topology_epoch: member.details.topology_epoch,
            process_id: member.details.process_id.to_string(),
            user_endpoint: member.details.user_endpoint.clone(),
            client_tags: pairs(&member.details.client_tags),
            offsets: self
                .details
                .task_offsets
                .get(&member.id)
                .cloned()
                .unwrap_or_default(),
            assignment: member.assigned.sets(),
            target_assignment: self.target_assignment(&member.id),
        }
    }
}

fn described_topology(topology: &Topology, configured: Option<&Configured>) -> DescribedTopology {
    let internal = |topics: &[InternalTopic]| {
        let sized =
            |topic: &InternalTopic| configured.map_or_else(|| topic.clone(), |c| c.sized(topic));
        let mut topics: Vec<InternalTopic> = topics.iter().map(sized).collect();
        topics.sort_by(|a, b| a.name.cmp(&b.name));
        topics
    };
    let sorted = |names: &[String]| {
        let mut names = names.to_vec();
        names.sort();
        names
    };
    let subtopology = |one: &Subtopology| Subtopology {
        subtopology_id: one.subtopology_id.clone(),
        source_topics: sorted(&one.source_topics),
        repartition_sink_topics: sorted(&one.repartition_sink_topics),
        state_changelog_topics: internal(&one.state_changelog_topics),
        repartition_source_topics: internal(&one.repartition_source_topics),
        ..Subtopology::default()
    };
    DescribedTopology {
        epoch: topology.epoch,
        subtopologies: topology.subtopologies.values().map(subtopology).collect(),
    }
}

/// Returns the records that remove a member. The group epoch is incremented, so its tasks are
/// assigned to other members.
pub(crate) fn removal(group: &StreamsGroup, member: &Member) -> Vec<Record> {
    let mut records = group.member_tombstones(&member.id).to_vec();
    let epoch = group.epoch.saturating_add(1);
    records.push(group.epoch_record(
        epoch,
        group.metadata_hash,
        group.details.validated_topology_epoch,
        &group.details.assignment_configs,
    ));
    records.extend(group.empty_assignment_record(1, epoch));
    records
}

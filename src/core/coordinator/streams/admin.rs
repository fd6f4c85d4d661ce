//! Description of streams groups for administrators, and the removal of members.
//!
//! A streams group (KIP-1071) stores the topology of a Kafka Streams application. The *configured*
//! topology adds the partition counts that the coordinator has derived from the existing topics.
//! It is kept in memory only, and is missing until a heartbeat has computed it.

use super::configure::Configured;
use super::group::{Streams, StreamsGroup};
use super::member::{Member, to_key_values};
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
        let topology = self.details.topology.as_deref();
        let configured = self.details.volatile.configured.as_deref();

        // The computed partition counts are only shown once all internal topics exist.
        let configured = configured.filter(|configured| configured.is_ready());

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
        let offsets = self.details.task_offsets.get(&member.id);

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
            client_tags: to_key_values(&member.details.client_tags),
            offsets: offsets.cloned().unwrap_or_default(),
            assignment: member.assigned.sets(),
            target_assignment: self.target_assignment(&member.id),
        }
    }
}

fn described_topology(topology: &Topology, configured: Option<&Configured>) -> DescribedTopology {
    let subtopologies = topology
        .subtopologies
        .values()
        .map(|subtopology| described_subtopology(subtopology, configured))
        .collect();

    DescribedTopology {
        epoch: topology.epoch,
        subtopologies,
    }
}

fn described_subtopology(
    subtopology: &Subtopology,
    configured: Option<&Configured>,
) -> Subtopology {
    Subtopology {
        subtopology_id: subtopology.subtopology_id.clone(),
        source_topics: sorted(&subtopology.source_topics),
        repartition_sink_topics: sorted(&subtopology.repartition_sink_topics),
        state_changelog_topics: described_topics(&subtopology.state_changelog_topics, configured),
        repartition_source_topics: described_topics(
            &subtopology.repartition_source_topics,
            configured,
        ),
        ..Subtopology::default()
    }
}

/// Returns internal topics sorted by name, with their partition counts if these are known.
fn described_topics(
    topics: &[InternalTopic],
    configured: Option<&Configured>,
) -> Vec<InternalTopic> {
    let mut topics = match configured {
        Some(configured) => topics
            .iter()
            .map(|topic| configured.with_partition_count(topic))
            .collect(),
        None => topics.to_vec(),
    };
    topics.sort_by(|a, b| a.name.cmp(&b.name));
    topics
}

fn sorted(names: &[String]) -> Vec<String> {
    let mut names = names.to_vec();
    names.sort();
    names
}

/// Returns the records that remove a member. The group epoch is incremented, so its tasks are
/// assigned to other members.
pub(crate) fn removal(group: &StreamsGroup, member: &Member) -> Vec<Record> {
    let epoch = group.epoch.saturating_add(1);
    let epoch_record = group.epoch_record(
        epoch,
        group.metadata_hash,
        group.details.validated_topology_epoch,
        &group.details.assignment_configs,
    );

    let mut records = group.member_tombstones(&member.id).to_vec();
    records.push(epoch_record);

    // If this is the last member, no later heartbeat would compute a target assignment. The
    // assignment epoch then advances together with the group epoch.
    let removed_count = 1;
    records.extend(group.empty_assignment_record(removed_count, epoch));
    records
}

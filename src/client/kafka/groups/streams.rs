//! Streams groups (KIP-1071): their topology, members and tasks.
//!
//! The coordinator always keeps the *subtopologies*, which list the topics that each part of the
//! application uses. The *topology description* is the full graph of sources, processors and sinks.
//! Only brokers with a plugin for it store it (KIP-1331).

use std::collections::BTreeSet;

use ottla_base::{ErrorCode, TopicPartition};
pub use ottla_wire::messages::streams_group_describe::{
    Assignment, Member, TopologyDescription, TopologyDescriptionGlobalStore,
    TopologyDescriptionNode, TopologyDescriptionSubtopology,
};
use ottla_wire::messages::streams_group_describe::{
    DescribedGroup, StreamsGroupDescribeRequest, Subtopology,
};
pub use ottla_wire::messages::streams_group_heartbeat::TaskIds;

use super::{Group, GroupKind, GroupMember, GroupResults, GroupState, keep_permanent};
use crate::partitions::topic_partitions;
use crate::versions::AtLeast;
use crate::{ApiError, Client, ClientError, CoordinatorKind, Node, check, text};

/// Value of `TopologyDescriptionStatus` if the broker's plugin has failed.
const TOPOLOGY_ERROR: i8 = 2;
/// First version of StreamsGroupDescribe that can return the topology description.
const TOPOLOGY_SINCE: i16 = 1;

/// Result of a request for the topology description of a streams group (KIP-1331).
#[derive(Clone, Debug)]
pub enum StoredTopology {
    Available(TopologyDescription),
    /// The brokers have no plugin for topologies, or no member has sent its topology.
    NotStored,
    PluginFailed,
}

/// A streams group with its tasks, which belong to subtopologies rather than to topics.
#[derive(Clone, Debug)]
pub struct StreamsGroup {
    pub coordinator: Node,
    pub description: DescribedGroup,
}

impl Client {
    /// Describes a streams group, without its topology description.
    pub async fn describe_streams_group(&self, id: &str) -> Result<StreamsGroup, ClientError> {
        let with_topology = false;
        self.streams_group(id, with_topology).await
    }

    /// Returns the sources, processors and sinks of a streams group.
    pub async fn streams_topology(&self, id: &str) -> Result<StoredTopology, ClientError> {
        let with_topology = true;
        let group = self.streams_group(id, with_topology).await?.description;
        Ok(match group.topology_description {
            Some(topology) => StoredTopology::Available(topology),
            None if group.topology_description_status == TOPOLOGY_ERROR => {
                StoredTopology::PluginFailed
            }
            None => StoredTopology::NotStored,
        })
    }

    /// Describes streams groups that have the same coordinator, as generic groups.
    pub(super) async fn describe_streams_groups_on(
        &self,
        node: &Node,
        ids: &[String],
    ) -> Result<GroupResults<Group>, ClientError> {
        let request = StreamsGroupDescribeRequest {
            group_ids: ids.to_vec(),
            ..Default::default()
        };

        let mut groups = GroupResults::new();
        for description in self.broker(node.id, &request).await?.groups {
            let message = description.error_message.clone().map(text);
            let result = keep_permanent(check(description.error_code, message.as_ref()))?;

            let id = description.group_id.clone();
            let group = StreamsGroup {
                coordinator: node.clone(),
                description,
            };
            groups.insert(id, result.map(|()| group.as_group()));
        }
        Ok(groups)
    }

    async fn streams_group(
        &self,
        id: &str,
        with_topology: bool,
    ) -> Result<StreamsGroup, ClientError> {
        let request = AtLeast {
            version: if with_topology { TOPOLOGY_SINCE } else { 0 },
            request: StreamsGroupDescribeRequest {
                group_ids: vec![id.to_owned()],
                include_topology_description: with_topology,
                ..Default::default()
            },
        };

        self.retry(|| async {
            let coordinator_id = self.coordinator(CoordinatorKind::Group, id).await?;
            let coordinator = self.node(coordinator_id).await?;
            let mut response = self.broker(coordinator.id, &request).await?;

            let missing = || ApiError::new(ErrorCode::GroupIdNotFound, None);
            let description = response.groups.pop().ok_or_else(missing)?;
            let message = description.error_message.clone().map(text);
            check(description.error_code, message.as_ref())?;

            Ok(StreamsGroup {
                coordinator,
                description,
            })
        })
        .await
    }
}

impl StreamsGroup {
    pub fn state(&self) -> GroupState {
        GroupState::parse(&self.description.group_state)
    }

    /// Returns the subtopologies, or none if the coordinator has not reported them.
    pub fn subtopologies(&self) -> &[Subtopology] {
        let Some(topology) = &self.description.topology else {
            return &[];
        };
        topology.subtopologies.as_deref().unwrap_or_default()
    }

    /// Topics that the application reads and does not create itself.
    pub fn source_topics(&self) -> BTreeSet<&str> {
        self.subtopologies()
            .iter()
            .flat_map(|subtopology| &subtopology.source_topics)
            .map(String::as_str)
            .collect()
    }

    /// Topics that the application creates: for repartitioning, and as changelogs of its state
    /// stores.
    pub fn internal_topics(&self) -> BTreeSet<&str> {
        let topics = self.subtopologies().iter().flat_map(|subtopology| {
            subtopology
                .repartition_source_topics
                .iter()
                .chain(&subtopology.state_changelog_topics)
        });
        topics.map(|topic| topic.name.as_str()).collect()
    }

    /// Returns the partitions that the active tasks of an assignment read. A task reads the
    /// partition with its own number in each input topic of its subtopology. Tasks of a subtopology
    /// that the coordinator has not reported are omitted, because their topics are unknown.
    pub fn partitions(&self, assignment: &Assignment) -> Vec<TopicPartition> {
        let mut partitions = Vec::new();
        for tasks in &assignment.active_tasks {
            let subtopology = self
                .subtopologies()
                .iter()
                .find(|subtopology| subtopology.subtopology_id == tasks.subtopology_id);
            let Some(subtopology) = subtopology else {
                continue;
            };

            let repartitioned = subtopology
                .repartition_source_topics
                .iter()
                .map(|topic| &topic.name);
            for topic in subtopology.source_topics.iter().chain(repartitioned) {
                partitions.extend(topic_partitions(topic, &tasks.partitions));
            }
        }
        partitions
    }

    /// Converts the streams group to a generic [`Group`], in which members are assigned partitions
    /// instead of tasks.
    pub fn as_group(&self) -> Group {
        let group = &self.description;
        let member = |member: &Member| GroupMember {
            id: member.member_id.clone(),
            instance_id: member.instance_id.clone(),
            client_id: member.client_id.clone(),
            host: member.client_host.clone(),
            epoch: Some(member.member_epoch),
            assignment: self.partitions(&member.assignment),
            target: Some(self.partitions(&member.target_assignment)),
            is_upgraded: None,
        };

        Group {
            id: group.group_id.clone(),
            kind: GroupKind::Streams,
            protocol: "streams".to_owned(),
            state: self.state(),
            assignor: group.assignor_name.clone().unwrap_or_default(),
            coordinator: self.coordinator.clone(),
            epoch: Some(group.group_epoch),
            assignment_epoch: Some(group.assignment_epoch),
            members: group.members.iter().map(member).collect(),
        }
    }
}

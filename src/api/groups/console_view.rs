//! Overview of groups for the console: members, assignments and committed offsets.

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;

use futures::future::join_all;
use ottla_base::ErrorCode;
use ottla_coordinator::command::{
    DescribedConsumerGroup, DescribedGroup, DescribedShareGroup, DescribedStreamsGroup, FetchOffsets,
    ListGroups, ListedGroup, Partitions,
};
use ottla_coordinator::consumer_protocol::{self, Assignment, PROTOCOL_TYPE};
use ottla_coordinator::request::{
    CountOffsets, DescribeConsumerGroups, DescribeGroups, DescribeShareGroups, DescribeStreamsGroups,
};
use ottla_coordinator::streams::tasks::{self, Tasks};
use ottla_metadata::Image;

use super::group_lag::{self, GroupOffset, is_share};
use super::list_groups;
use crate::Ctx;
use crate::authorizer::{Operation, Resource};
use crate::ctx::Node;

/// Maximum number of committed offsets for which metrics are reported.
const OFFSETS_MAX: usize = 100_000;

/// A group with its members.
#[derive(Clone, Debug, PartialEq)]
pub struct Group {
    pub id: String,
    pub state: &'static str,
    /// Group type: "Classic", "Consumer", "Streams" or "Share".
    pub kind: &'static str,
    pub assignor: String,
    pub members: Vec<Member>,
}

#[derive(Clone, Debug, PartialEq)]
pub struct Member {
    pub id: String,
    pub instance_id: Option<String>,
    pub client_id: String,
    pub host: String,
    /// Assigned topics and their partitions.
    pub assigned: Vec<(String, Vec<i32>)>,
}

/// Committed offsets of a group.
#[derive(Clone, Debug, PartialEq)]
pub struct Committed {
    pub group: ListedGroup,
    pub members: usize,
    pub offsets: Vec<GroupOffset>,
}

/// Returns the groups that the principal may describe.
pub async fn list(ctx: &Ctx) -> Result<Vec<ListedGroup>, ErrorCode> {
    list_groups::listed(ctx, ListGroups::default()).await
}

/// Describes a group of this coordinator. Topics that the principal may not describe are left out.
pub async fn describe(ctx: &Ctx, id: &str) -> Result<Group, ErrorCode> {
    if !ctx.authorize(Operation::Describe, Resource::Group, id) {
        return Err(ErrorCode::GroupAuthorizationFailed);
    }
    let mut group = members(&ctx.node, id).await?;
    for member in &mut group.members {
        let may_describe = |topic: &str| ctx.allows(Operation::Describe, Resource::Topic, topic);
        member.assigned.retain(|(topic, _)| may_describe(topic));
    }
    Ok(group)
}

/// Sends the describe commands of all group types, because the type of the group is unknown.
async fn members(node: &Node, id: &str) -> Result<Group, ErrorCode> {
    let ids = || vec![id.to_owned()];
    let classic = node.groups.submit(id, DescribeGroups(ids()));
    let consumer = node.groups.submit(id, DescribeConsumerGroups(ids()));
    let streams = node.groups.submit(id, DescribeStreamsGroups(ids()));
    let share = node.groups.submit(id, DescribeShareGroups(ids()));
    if let Ok(groups) = consumer.await
        && let Some(group) = groups.into_iter().find(|group| group.error == ErrorCode::None)
    {
        return Ok(of_consumers(group));
    }
    if let Ok(groups) = streams.await
        && let Some(group) = groups.into_iter().find_map(|(_, group)| group)
    {
        return Ok(of_streams(group, &node.image.load()));
    }
    if let Ok(groups) = share.await
        && let Some(group) = groups.into_iter().find_map(|(_, group)| group)
    {
        return Ok(of_share(group));
    }
    let group = classic
        .await?
        .into_iter()
        .find(|group| group.error == ErrorCode::None);
    group.map(classic_group).ok_or(ErrorCode::GroupIdNotFound)
}

fn of_consumers(group: DescribedConsumerGroup) -> Group {
    let members = group.members.into_iter().map(|member| {
        let assigned = member.assignment.into_iter();
        Member {
            id: member.member_id,
            instance_id: member.instance_id,
            client_id: member.client_id,
            host: member.client_host,
            assigned: assigned.map(|topic| (topic.name, topic.partitions)).collect(),
        }
    });
    Group {
        id: group.group_id,
        state: group.state,
        kind: "Consumer",
        assignor: group.assignor,
        members: members.collect(),
    }
}

/// Converts a Streams group. A task is assigned the partitions of all source topics of its subtopology.
fn of_streams(group: DescribedStreamsGroup, image: &Image) -> Group {
    let subtopologies = group.topology.map(|topology| topology.subtopologies);
    let subtopologies = subtopologies.unwrap_or_default();
    let read_by = |id: &str| {
        let part = subtopologies.iter().find(|part| part.subtopology_id == id);
        part.into_iter().flat_map(|part| {
            let between = part.repartition_source_topics.iter().map(|topic| &topic.name);
            part.source_topics.iter().chain(between)
        })
    };
    let assigned = |active: &Tasks| {
        let tasks = tasks::to_record(active).into_iter();
        let topics = tasks.flat_map(|tasks| {
            let topics = read_by(&tasks.subtopology_id).map(|topic| {
                let exists = |partition: &i32| image.partition(topic, *partition).is_some();
                (
                    topic.clone(),
                    tasks.partitions.iter().copied().filter(exists).collect(),
                )
            });
            topics.collect::<Vec<_>>()
        });
        topics.collect()
    };
    let members = group.members.into_iter().map(|member| Member {
        assigned: assigned(&member.assignment.active),
        id: member.member_id,
        instance_id: member.instance_id,
        client_id: member.client_id,
        host: member.client_host,
    });
    Group {
        id: group.group_id,
        state: group.state,
        kind: "Streams",
        assignor: String::new(),
        members: members.collect(),
    }
}

/// Converts a share group. Several members can have the same partition.
fn of_share(group: DescribedShareGroup) -> Group {
    let members = group.members.into_iter().map(|member| {
        let assigned = member.assignment.into_iter();
        Member {
            id: member.member_id,
            instance_id: None,
            client_id: member.client_id,
            host: member.client_host,
            assigned: assigned.map(|topic| (topic.name, topic.partitions)).collect(),
        }
    });
    Group {
        id: group.group_id,
        state: group.state,
        kind: "Share",
        assignor: group.assignor.to_owned(),
        members: members.collect(),
    }
}

fn classic_group(group: DescribedGroup) -> Group {
    let is_of_consumers = group.protocol_type == PROTOCOL_TYPE;
    let assigned = |assignment: &[u8]| {
        let decoded = consumer_protocol::decode::<Assignment>(assignment).ok();
        let topics = decoded.filter(|_| is_of_consumers).into_iter();
        topics
            .flat_map(|(_, assignment)| assignment.assigned_partitions)
            .map(|topic| (topic.topic, topic.partitions))
            .collect()
    };
    let members = group.members.into_iter().map(|member| Member {
        assigned: assigned(&member.assignment),
        id: member.member_id,
        instance_id: member.group_instance_id,
        client_id: member.client_id,
        host: member.client_host,
    });
    Group {
        id: group.group_id,
        state: group.state,
        kind: "Classic",
        assignor: group.protocol_data,
        members: members.collect(),
    }
}

/// The groups that this node coordinates, for metrics.
#[derive(Debug, Default)]
pub struct Coordinated {
    pub groups: Vec<Committed>,
    /// Number of groups that are not in `groups` because of the limit. The counts below include them.
    pub left_out: usize,
    pub offset_count: usize,
    /// Number of classic groups by state.
    pub classic_groups: HashMap<&'static str, usize>,
}

/// Returns all groups on this node with their committed offsets, without checking permissions.
pub async fn coordinated(node: &Node) -> Coordinated {
    let (mut all, mut offsets) = (Coordinated::default(), 0);
    let mut shared = Vec::new();
    for partition in node.groups.led_partitions() {
        let list = Arc::new(ListGroups::default());
        let Ok(groups) = node.groups.submit_to(partition, list).await else {
            // The group is loading or has moved to another broker.
            continue;
        };
        let members = member_counts(node, partition, &groups).await;
        if let Ok(count) = node.groups.submit_to(partition, CountOffsets).await {
            all.offset_count += count;
        }
        for group in groups {
            if group.group_type.eq_ignore_ascii_case("classic") {
                *all.classic_groups.entry(group.state).or_default() += 1;
            }
            if offsets >= OFFSETS_MAX {
                all.left_out += 1;
                continue;
            }
            let members = members.get(&group.group_id).copied().unwrap_or(0);
            if is_share(group.group_type) {
                let partitions = group_lag::read_by(node, &group.group_id)
                    .await
                    .unwrap_or_default();
                offsets += partitions.values().map(BTreeSet::len).sum::<usize>();
                shared.push(of_share_group(node, group, members, partitions));
                continue;
            }
            let fetch = all_offsets(&group.group_id);
            let Ok(topics) = node.groups.submit_to(partition, fetch).await else {
                continue;
            };
            let positions = group_lag::committed(topics);
            offsets += positions.len();
            all.groups.push(Committed {
                group,
                members,
                offsets: positions,
            });
        }
    }
    // Query all share groups concurrently, because each query may wait for other nodes.
    all.groups.extend(join_all(shared).await);
    all
}

async fn of_share_group(
    node: &Node,
    group: ListedGroup,
    members: usize,
    partitions: Partitions,
) -> Committed {
    let positions = group_lag::shared(node, &group.group_id, partitions).await;
    Committed {
        group,
        members,
        offsets: positions,
    }
}

pub(crate) fn all_offsets(group_id: &str) -> FetchOffsets {
    FetchOffsets {
        group_id: group_id.to_owned(),
        topics: None,
        require_stable: false,
        member_id: None,
        member_epoch: -1,
    }
}

async fn member_counts(node: &Node, partition: i32, groups: &[ListedGroup]) -> HashMap<String, usize> {
    let ids = || groups.iter().map(|group| group.group_id.clone()).collect();
    let classic = node.groups.submit_to(partition, DescribeGroups(ids()));
    let consumer = node.groups.submit_to(partition, DescribeConsumerGroups(ids()));
    let streams = node.groups.submit_to(partition, DescribeStreamsGroups(ids()));
    let share = node.groups.submit_to(partition, DescribeShareGroups(ids()));
    let mut counts = HashMap::new();
    // The type of the group is unknown, so four commands were sent. Each finds only groups of its own type.
    if let Ok(groups) = classic.await {
        let described = groups.into_iter().filter(|group| group.error == ErrorCode::None);
        counts.extend(described.map(|group| (group.group_id, group.members.len())));
    }
    if let Ok(groups) = consumer.await {
        let described = groups.into_iter().filter(|group| group.error == ErrorCode::None);
        counts.extend(described.map(|group| (group.group_id, group.members.len())));
    }
    if let Ok(groups) = streams.await {
        let described = groups
            .into_iter()
            .filter_map(|(id, group)| Some((id, group?.members.len())));
        counts.extend(described);
    }
    if let Ok(groups) = share.await {
        let described = groups
            .into_iter()
            .filter_map(|(id, group)| Some((id, group?.members.len())));
        counts.extend(described);
    }
    counts
}

#[cfg(test)]
mod tests {
    use ottla_base::Uuid;
    use ottla_coordinator::command::{DescribedStreamsMember, DescribedTopology};
    use ottla_coordinator::records::{InternalTopic, Subtopology};
    use ottla_coordinator::streams::task_offsets::ReportedOffsets;
    use ottla_coordinator::streams::tasks::{TaskId, TaskSets};
    use ottla_metadata::Delta;
    use ottla_metadata::records::{PartitionRecord, Record, TopicRecord};

    use super::*;

    fn image(topics: &[(&str, i32)]) -> Image {
        let mut image = Image::empty();
        for (number, (name, partitions)) in (1..).zip(topics) {
            let topic_id = Uuid::from_u128(number);
            let topic = Record::Topic(TopicRecord {
                name: (*name).to_owned(),
                topic_id,
            });
            let partitions = (0..*partitions).map(|partition_id| {
                Record::Partition(PartitionRecord {
                    partition_id,
                    topic_id,
                    ..PartitionRecord::default()
                })
            });
            for record in std::iter::once(topic).chain(partitions) {
                image
                    .apply(&record, image.offset + 1, &mut Delta::default())
                    .unwrap();
            }
        }
        image
    }

    #[test]
    fn members_of_streams_groups_have_the_partitions_that_their_tasks_read() {
        let task = |partition| TaskId {
            subtopology: "0".into(),
            partition,
        };
        let part = Subtopology {
            subtopology_id: "0".into(),
            source_topics: vec!["wide".into(), "narrow".into()],
            repartition_source_topics: vec![InternalTopic {
                name: "between".into(),
                ..InternalTopic::default()
            }],
            ..Subtopology::default()
        };
        let member = DescribedStreamsMember {
            member_id: "m".into(),
            member_epoch: 1,
            instance_id: None,
            rack_id: None,
            client_id: "c".into(),
            client_host: "/127.0.0.1".into(),
            topology_epoch: 0,
            process_id: "p".into(),
            user_endpoint: None,
            client_tags: Vec::new(),
            offsets: ReportedOffsets::default(),
            assignment: TaskSets {
                active: [1, 3].map(task).into(),
                ..TaskSets::default()
            },
            target_assignment: TaskSets::default(),
        };
        let group = DescribedStreamsGroup {
            group_id: "g".into(),
            state: "Stable",
            epoch: 1,
            assignment_epoch: 1,
            topology: Some(DescribedTopology {
                epoch: 0,
                subtopologies: vec![part],
            }),
            members: vec![member],
        };
        let group = of_streams(group, &image(&[("wide", 4), ("narrow", 2), ("between", 4)]));
        let expected = [("wide", vec![1, 3]), ("narrow", vec![1]), ("between", vec![1, 3])];
        let expected = expected.map(|(topic, partitions)| (topic.to_owned(), partitions));
        assert_eq!(group.members[0].assigned, expected);
    }
}

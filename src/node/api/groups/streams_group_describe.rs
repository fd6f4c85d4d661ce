//! StreamsGroupDescribe, versions 0-1: state, epochs, topology and members of Kafka Streams groups.

use ottla_base::ErrorCode;
use ottla_base::key_hash::listing_order;
use ottla_coordinator::command::{
    DescribedStreamsGroup, DescribedStreamsMember, DescribedTopology,
};
use ottla_coordinator::records::{self, InternalTopic};
use ottla_coordinator::request::DescribeStreamsGroups;
use ottla_coordinator::streams::ASSIGNOR_NAME;
use ottla_coordinator::streams::task_offsets::TaskOffsets;
use ottla_coordinator::streams::tasks::{TaskId, TaskSets};
use ottla_wire::messages::streams_group_describe::{
    Assignment, DescribedGroup, Endpoint, KeyValue, Member, StreamsGroupDescribeRequest,
    StreamsGroupDescribeResponse, Subtopology, TaskOffset, TopicInfo, Topology,
};

use super::common::{is_streams_protocol_enabled, submit_by_partition, task_ids};
use crate::authorizer::{Operation, Resource};
use crate::conversions::shortened;
use crate::{Ctx, MaybeReady, operations};

// Values of TopologyDescriptionStatus. Kafka stores topology descriptions only with a Java plugin
// (KIP-1331).
const DESCRIPTION_NOT_REQUESTED: i8 = 0;
const DESCRIPTION_NOT_STORED: i8 = 1;

pub fn handle(
    ctx: &Ctx,
    request: StreamsGroupDescribeRequest,
) -> MaybeReady<StreamsGroupDescribeResponse> {
    let ids = request.group_ids;
    if !is_streams_protocol_enabled(ctx) {
        let groups = ids
            .into_iter()
            .map(|id| failed(id, ErrorCode::UnsupportedVersion));
        return MaybeReady::Now(response(groups.collect()));
    }

    let mut groups = Vec::new();
    let mut allowed = Vec::new();
    for id in ids {
        if !ctx.authorize(Operation::Describe, Resource::Group, &id) {
            groups.push(failed(id, ErrorCode::GroupAuthorizationFailed));
        } else if id.is_empty() {
            groups.push(failed(id, ErrorCode::InvalidGroupId));
        } else {
            allowed.push(id);
        }
    }

    let with_operations = request.include_authorized_operations;
    let description_status = if request.include_topology_description {
        DESCRIPTION_NOT_STORED
    } else {
        DESCRIPTION_NOT_REQUESTED
    };
    let by_partition = submit_by_partition(ctx, allowed, DescribeStreamsGroups);
    let ctx = ctx.clone();

    MaybeReady::later(async move {
        let describe = |(id, result): (String, Result<_, String>)| match result {
            Ok(described) => {
                let operations = operations::group_operations(&ctx, with_operations, &id);
                check_topic_access(&ctx, group(described, operations, description_status))
            }
            Err(message) => not_found(id, message),
        };

        for (group_ids, result) in by_partition.await {
            match result {
                Ok(described) => groups.extend(described.into_iter().map(describe)),
                Err(error) => groups.extend(group_ids.into_iter().map(|id| failed(id, error))),
            }
        }
        response(groups)
    })
}

fn response(groups: Vec<DescribedGroup>) -> StreamsGroupDescribeResponse {
    StreamsGroupDescribeResponse {
        groups,
        ..StreamsGroupDescribeResponse::default()
    }
}

fn failed(group_id: String, error: ErrorCode) -> DescribedGroup {
    DescribedGroup {
        group_id,
        error_code: error.code(),
        ..DescribedGroup::default()
    }
}

fn not_found(group_id: String, message: String) -> DescribedGroup {
    DescribedGroup {
        error_message: Some(shortened(message)),
        ..failed(group_id, ErrorCode::GroupIdNotFound)
    }
}

/// Replaces the description by an error if the topology contains topics that the client may not
/// describe.
fn check_topic_access(ctx: &Ctx, group: DescribedGroup) -> DescribedGroup {
    let may_describe_all = group
        .topology
        .iter()
        .flat_map(|topology| &topology.subtopologies)
        .flatten()
        .flat_map(topic_names)
        .all(|topic| ctx.authorize(Operation::Describe, Resource::Topic, topic));
    if may_describe_all {
        return group;
    }

    let message = "The group subscribes to topics that the client is not authorized to describe.";
    DescribedGroup {
        error_message: Some(message.to_owned()),
        ..failed(group.group_id, ErrorCode::TopicAuthorizationFailed)
    }
}

fn topic_names(subtopology: &Subtopology) -> impl Iterator<Item = &String> {
    let internal_topics = subtopology
        .state_changelog_topics
        .iter()
        .chain(&subtopology.repartition_source_topics);
    subtopology
        .source_topics
        .iter()
        .chain(&subtopology.repartition_sink_topics)
        .chain(internal_topics.map(|topic| &topic.name))
}

fn group(
    mut group: DescribedStreamsGroup,
    authorized_operations: i32,
    description_status: i8,
) -> DescribedGroup {
    // List the members in the order of Apache Kafka's hash table.
    group
        .members
        .sort_by_cached_key(|member| listing_order(&member.member_id));

    DescribedGroup {
        error_code: ErrorCode::None.code(),
        error_message: None,
        group_id: group.group_id,
        group_state: group.state.to_owned(),
        group_epoch: group.epoch,
        assignment_epoch: group.assignment_epoch,
        topology: group.topology.map(topology),
        members: group.members.into_iter().map(member).collect(),
        authorized_operations,
        topology_description_status: description_status,
        assignor_name: Some(ASSIGNOR_NAME.to_owned()),
        ..DescribedGroup::default()
    }
}

fn topology(topology: DescribedTopology) -> Topology {
    let subtopologies = topology.subtopologies.into_iter().map(subtopology);
    Topology {
        epoch: topology.epoch,
        subtopologies: Some(subtopologies.collect()),
    }
}

fn subtopology(record: records::Subtopology) -> Subtopology {
    let topic_infos = |topics: Vec<InternalTopic>| topics.into_iter().map(topic_info).collect();
    Subtopology {
        subtopology_id: record.subtopology_id,
        source_topics: record.source_topics,
        repartition_sink_topics: record.repartition_sink_topics,
        state_changelog_topics: topic_infos(record.state_changelog_topics),
        repartition_source_topics: topic_infos(record.repartition_source_topics),
    }
}

fn topic_info(topic: InternalTopic) -> TopicInfo {
    TopicInfo {
        name: topic.name,
        partitions: topic.partitions,
        replication_factor: topic.replication_factor,
        topic_configs: topic.topic_configs.into_iter().map(key_value).collect(),
    }
}

fn key_value(pair: records::KeyValue) -> KeyValue {
    KeyValue {
        key: pair.key,
        value: pair.value,
    }
}

fn member(member: DescribedStreamsMember) -> Member {
    Member {
        member_id: member.member_id,
        member_epoch: member.member_epoch,
        instance_id: member.instance_id,
        rack_id: member.rack_id,
        client_id: member.client_id,
        client_host: member.client_host,
        topology_epoch: member.topology_epoch,
        process_id: member.process_id,
        user_endpoint: member.user_endpoint.map(|endpoint| Endpoint {
            host: endpoint.host,
            port: endpoint.port,
        }),
        client_tags: member.client_tags.into_iter().map(key_value).collect(),
        task_offsets: task_offsets(member.offsets.offsets),
        task_end_offsets: task_offsets(member.offsets.end_offsets),
        assignment: assignment(&member.assignment),
        target_assignment: assignment(&member.target_assignment),
        ..Member::default()
    }
}

fn task_offsets(offsets: TaskOffsets) -> Vec<TaskOffset> {
    let offset = |(task, offset): (TaskId, i64)| TaskOffset {
        subtopology_id: task.subtopology.to_string(),
        partition: task.partition,
        offset,
    };
    offsets.into_iter().map(offset).collect()
}

fn assignment(tasks: &TaskSets) -> Assignment {
    Assignment {
        active_tasks: task_ids(&tasks.active),
        standby_tasks: task_ids(&tasks.standby),
        warmup_tasks: task_ids(&tasks.warmup),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_error_for_the_longest_group_id_can_be_encoded() {
        let group = not_found("g".repeat(32_767), "g".repeat(32_767));
        assert!(ottla_wire::encode(1, response(vec![group])).is_ok());
    }
}

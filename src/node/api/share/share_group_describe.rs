//! ShareGroupDescribe, version 1: state, epochs and members of share groups.

use kafka_protocol::messages::share_group_describe_response::{
    Assignment, DescribedGroup, Member, TopicPartitions,
};
use kafka_protocol::messages::{
    GroupId, ShareGroupDescribeRequest, ShareGroupDescribeResponse, TopicName,
};
use ottla_base::ErrorCode;
use ottla_base::key_hash::listing_order;
use ottla_coordinator::command::{DescribedShareGroup, DescribedShareMember, DescribedTopic};
use ottla_coordinator::request::DescribeShareGroups;

use super::common::is_share_protocol_enabled;
use crate::authorizer::{Operation, Resource};
use crate::conversions::{error_message, text};
use crate::groups::common::{owned, submit_by_partition};
use crate::{Ctx, MaybeReady, operations};

pub fn handle(
    ctx: &Ctx,
    request: ShareGroupDescribeRequest,
) -> MaybeReady<ShareGroupDescribeResponse> {
    let ids = request.group_ids.iter().map(|id| owned(id));
    if !is_share_protocol_enabled(ctx) {
        let groups = ids.map(|id| failed(id, ErrorCode::UnsupportedVersion));
        return MaybeReady::Now(response(groups.collect()));
    }

    let mut groups = Vec::new();
    let mut group_ids = Vec::new();
    for id in ids {
        if !ctx.authorize(Operation::Describe, Resource::Group, &id) {
            groups.push(failed(id, ErrorCode::GroupAuthorizationFailed));
        } else if id.is_empty() {
            groups.push(failed(id, ErrorCode::InvalidGroupId));
        } else {
            group_ids.push(id);
        }
    }

    let with_operations = request.include_authorized_operations;
    let by_partition = submit_by_partition(ctx, group_ids, DescribeShareGroups);
    let ctx = ctx.clone();

    MaybeReady::later(async move {
        let describe = |(id, result)| group_response(&ctx, id, result, with_operations);
        for (group_ids, result) in by_partition.await {
            match result {
                Ok(described) => groups.extend(described.into_iter().map(describe)),
                Err(error) => {
                    for id in group_ids {
                        groups.push(failed(id, error).with_error_message(error_message(error)));
                    }
                }
            }
        }
        response(groups)
    })
}

fn response(groups: Vec<DescribedGroup>) -> ShareGroupDescribeResponse {
    ShareGroupDescribeResponse::default().with_groups(groups)
}

/// Converts the coordinator's result for one group. Its error says why the group was not found.
fn group_response(
    ctx: &Ctx,
    group_id: String,
    result: Result<DescribedShareGroup, String>,
    with_operations: bool,
) -> DescribedGroup {
    let described = match result {
        Ok(described) => described,
        Err(message) => {
            return failed(group_id, ErrorCode::GroupIdNotFound)
                .with_error_message(Some(text(message)));
        }
    };

    if !may_describe_topics(ctx, &described) {
        let message =
            "The group subscribes to topics that the client is not authorized to describe.";
        return failed(group_id, ErrorCode::TopicAuthorizationFailed)
            .with_error_message(Some(text(message)));
    }

    let operations = operations::group_operations(ctx, with_operations, &described.group_id);
    group(described).with_authorized_operations(operations)
}

/// Returns whether the client may describe all topics that are assigned to the members.
fn may_describe_topics(ctx: &Ctx, group: &DescribedShareGroup) -> bool {
    group
        .members
        .iter()
        .flat_map(|member| &member.assignment)
        .all(|topic| ctx.authorize(Operation::Describe, Resource::Topic, &topic.name))
}

fn group(mut group: DescribedShareGroup) -> DescribedGroup {
    // List the members in the order of Apache Kafka's hash table.
    group
        .members
        .sort_by_cached_key(|member| listing_order(&member.member_id));

    DescribedGroup::default()
        .with_group_id(GroupId(text(group.group_id)))
        .with_group_state(text(group.state))
        .with_group_epoch(group.epoch)
        .with_assignment_epoch(group.assignment_epoch)
        .with_assignor_name(text(group.assignor))
        .with_members(group.members.into_iter().map(member).collect())
}

fn member(member: DescribedShareMember) -> Member {
    let names = member
        .topic_names
        .into_iter()
        .map(|name| TopicName(text(name)));
    let topic = |topic: DescribedTopic| {
        TopicPartitions::default()
            .with_topic_id(topic.topic_id)
            .with_topic_name(TopicName(text(topic.name)))
            .with_partitions(topic.partitions)
    };
    let topics = member.assignment.into_iter().map(topic);

    Member::default()
        .with_member_id(text(member.member_id))
        .with_rack_id(member.rack_id.map(text))
        .with_member_epoch(member.member_epoch)
        .with_client_id(text(member.client_id))
        .with_client_host(text(member.client_host))
        .with_subscribed_topic_names(names.collect())
        .with_assignment(Assignment::default().with_topic_partitions(topics.collect()))
}

fn failed(group_id: String, error: ErrorCode) -> DescribedGroup {
    DescribedGroup::default()
        .with_group_id(GroupId(text(group_id)))
        .with_error_code(error.code())
}

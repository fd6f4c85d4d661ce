//! ConsumerGroupDescribe, versions 0-1: state, epochs and members of consumer groups. After
//! GROUP_ID_NOT_FOUND clients try DescribeGroups, because the group may be a classic one.

use std::collections::BTreeSet;

use kafka_protocol::messages::consumer_group_describe_response::{
    Assignment, DescribedGroup, Member, TopicPartitions,
};
use kafka_protocol::messages::{
    ConsumerGroupDescribeRequest, ConsumerGroupDescribeResponse, GroupId, TopicName,
};
use ottla_base::ErrorCode;
use ottla_base::key_hash::listing_order;
use ottla_coordinator::command::{DescribedConsumerGroup, DescribedConsumerMember, DescribedTopic};
use ottla_coordinator::request::DescribeConsumerGroups;

use super::common::{is_consumer_protocol_enabled, owned, submit_by_partition};
use crate::authorizer::{Operation, Resource};
use crate::conversions::text;
use crate::{Ctx, MaybeReady, operations};

pub fn handle(
    ctx: &Ctx,
    request: ConsumerGroupDescribeRequest,
) -> MaybeReady<ConsumerGroupDescribeResponse> {
    let ids: Vec<String> = request.group_ids.iter().map(|id| owned(id)).collect();
    if !is_consumer_protocol_enabled(ctx) {
        let groups = ids
            .into_iter()
            .map(|id| failed(id, ErrorCode::UnsupportedVersion));
        return MaybeReady::Now(response(groups.collect()));
    }

    // The response lists the groups that fail these checks first.
    let mut groups = Vec::new();
    let (ids, unauthorized): (Vec<String>, Vec<String>) = ids
        .into_iter()
        .partition(|id| ctx.authorize(Operation::Describe, Resource::Group, id));
    for id in unauthorized {
        groups.push(failed(id, ErrorCode::GroupAuthorizationFailed));
    }
    let (empty_ids, ids): (Vec<String>, Vec<String>) = ids.into_iter().partition(String::is_empty);
    for id in empty_ids {
        groups.push(failed(id, ErrorCode::InvalidGroupId));
    }

    let with_operations = request.include_authorized_operations;
    let by_partition = submit_by_partition(ctx, ids, DescribeConsumerGroups);
    let ctx = ctx.clone();

    MaybeReady::later(async move {
        let describe = |(id, result)| group_response(&ctx, id, result, with_operations);
        for (group_ids, result) in by_partition.await {
            match result {
                Ok(described) => groups.extend(described.into_iter().map(describe)),
                Err(error) => groups.extend(group_ids.into_iter().map(|id| failed(id, error))),
            }
        }
        response(groups)
    })
}

fn response(groups: Vec<DescribedGroup>) -> ConsumerGroupDescribeResponse {
    ConsumerGroupDescribeResponse::default().with_groups(groups)
}

/// Converts the coordinator's result for one group. Its error says why the group was not found.
fn group_response(
    ctx: &Ctx,
    group_id: String,
    result: Result<DescribedConsumerGroup, String>,
    with_operations: bool,
) -> DescribedGroup {
    match result {
        Ok(described) => {
            let operations = operations::group_operations(ctx, with_operations, &group_id);
            let group = group(described, ctx.api_version, operations);
            check_topic_access(ctx, group)
        }
        Err(message) => {
            failed(group_id, ErrorCode::GroupIdNotFound).with_error_message(Some(text(message)))
        }
    }
}

fn group(mut group: DescribedConsumerGroup, version: i16, operations: i32) -> DescribedGroup {
    // List the members in the order of Apache Kafka's hash table.
    group
        .members
        .sort_by_cached_key(|member| listing_order(&member.member_id));
    let members = group
        .members
        .into_iter()
        .map(|described| member(described, version));

    DescribedGroup::default()
        .with_group_id(GroupId(text(group.group_id)))
        .with_group_state(text(group.state))
        .with_group_epoch(group.epoch)
        .with_assignment_epoch(group.assignment_epoch)
        .with_assignor_name(text(group.assignor))
        .with_members(members.collect())
        .with_authorized_operations(operations)
}

/// Replaces the description by an error if the members use topics that the client may not describe.
fn check_topic_access(ctx: &Ctx, group: DescribedGroup) -> DescribedGroup {
    let topics: BTreeSet<&str> = group
        .members
        .iter()
        .flat_map(|member| [&member.assignment, &member.target_assignment])
        .flat_map(|assignment| &assignment.topic_partitions)
        .map(|topic| topic.topic_name.as_str())
        .collect();

    let may_describe = |topic: &&str| ctx.authorize(Operation::Describe, Resource::Topic, topic);
    if topics.iter().all(may_describe) {
        return group;
    }

    let message = "The group subscribes to topics that the client is not authorized to describe.";
    DescribedGroup::default()
        .with_group_id(group.group_id)
        .with_error_code(ErrorCode::TopicAuthorizationFailed.code())
        .with_error_message(Some(text(message)))
}

fn member(member: DescribedConsumerMember, version: i16) -> Member {
    const CLASSIC: i8 = 0;
    const CONSUMER: i8 = 1;
    const UNKNOWN: i8 = -1;

    // A consumer group can have members that still use the classic protocol. Version 0 has no field
    // for the type, which must then keep its default.
    let member_type = match version {
        0 => UNKNOWN,
        _ if member.is_classic => CLASSIC,
        _ => CONSUMER,
    };
    let names = member
        .topic_names
        .into_iter()
        .map(|name| TopicName(text(name)));

    Member::default()
        .with_member_id(text(member.member_id))
        .with_instance_id(member.instance_id.map(text))
        .with_rack_id(member.rack_id.map(text))
        .with_member_epoch(member.member_epoch)
        .with_client_id(text(member.client_id))
        .with_client_host(text(member.client_host))
        .with_subscribed_topic_names(names.collect())
        .with_subscribed_topic_regex(member.topic_regex.map(text))
        .with_assignment(assignment(member.assignment))
        .with_target_assignment(assignment(member.target_assignment))
        .with_member_type(member_type)
}

fn assignment(topics: Vec<DescribedTopic>) -> Assignment {
    let topic = |topic: DescribedTopic| {
        TopicPartitions::default()
            .with_topic_id(topic.topic_id)
            .with_topic_name(TopicName(text(topic.name)))
            .with_partitions(topic.partitions)
    };
    Assignment::default().with_topic_partitions(topics.into_iter().map(topic).collect())
}

fn failed(group_id: String, error: ErrorCode) -> DescribedGroup {
    DescribedGroup::default()
        .with_group_id(GroupId(text(group_id)))
        .with_error_code(error.code())
}

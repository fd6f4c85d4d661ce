//! AlterShareGroupOffsets, version 0: sets the start offsets of an empty group, which is created if
//! it does not exist. Error messages are left empty, so clients use their own.

use std::collections::BTreeMap;

use kafka_protocol::messages::alter_share_group_offsets_request::AlterShareGroupOffsetsRequestTopic;
use kafka_protocol::messages::alter_share_group_offsets_response::{
    AlterShareGroupOffsetsResponsePartition, AlterShareGroupOffsetsResponseTopic,
};
use kafka_protocol::messages::{AlterShareGroupOffsetsRequest, AlterShareGroupOffsetsResponse};
use ottla_base::{ErrorCode, TopicIdPartition, Uuid};
use ottla_coordinator::command::AlterTopic;
use ottla_coordinator::request::AlterShareStates;

use super::common::{initialize_states, is_share_protocol_enabled};
use crate::authorizer::{Operation, Resource};
use crate::conversions::{error_message, message, topic_name};
use crate::groups::common::owned;
use crate::{Ctx, MaybeReady};

pub fn handle(
    ctx: &Ctx,
    request: AlterShareGroupOffsetsRequest,
) -> MaybeReady<AlterShareGroupOffsetsResponse> {
    if !is_share_protocol_enabled(ctx) {
        return MaybeReady::Now(failed(ErrorCode::UnsupportedVersion));
    }
    if !ctx.authorize(Operation::Read, Resource::Group, &request.group_id) {
        return MaybeReady::Now(failed(ErrorCode::GroupAuthorizationFailed));
    }
    if request.group_id.is_empty() {
        return MaybeReady::Now(failed(ErrorCode::InvalidGroupId));
    }
    let image = ctx.image();
    let id_of = move |topic: &str| {
        image
            .topics
            .by_name(topic)
            .map_or(Uuid::nil(), |topic| topic.id)
    };
    let (mut topics, mut altered) = (Vec::new(), Vec::new());
    for topic in request.topics {
        let error = match id_of(&topic.topic_name) {
            _ if !ctx.authorize(Operation::Read, Resource::Topic, &topic.topic_name) => {
                ErrorCode::TopicAuthorizationFailed
            }
            id if id.is_nil() => ErrorCode::UnknownTopicOrPartition,
            _ => {
                altered.push(topic_to_alter(&topic));
                continue;
            }
        };
        let partitions = topic.partitions.iter();
        let errors = partitions.map(|partition| (partition.partition_index, error));
        topics.push(topic_response(
            &topic.topic_name,
            id_of(&topic.topic_name),
            errors.collect(),
        ));
    }
    let group_id = owned(&request.group_id);
    let altering = ctx
        .node
        .groups
        .submit(&group_id, AlterShareStates(group_id.clone(), altered));
    let node = ctx.node.clone();
    MaybeReady::later(async move {
        let (results, states) = match altering.await {
            Ok(altering) => altering,
            // A missing group is created, so this group has another type. Apache Kafka's tool
            // prints the message.
            Err(error @ ErrorCode::GroupIdNotFound) => {
                let reason = format!("Group {group_id} is not a share group.");
                return failed(error).with_error_message(message(&reason));
            }
            Err(error) => return failed(error),
        };
        let problems = initialize_states(&node, &group_id, states).await;
        for (name, mut partitions) in results {
            let topic_id = id_of(&name);
            for (partition, error) in &mut partitions {
                let id = TopicIdPartition {
                    topic_id,
                    partition: *partition,
                };
                if let Some(problem) = problems.get(&id) {
                    *error = *problem;
                }
            }
            topics.push(topic_response(
                &name,
                topic_id,
                partitions.into_iter().collect(),
            ));
        }
        AlterShareGroupOffsetsResponse::default().with_responses(topics)
    })
}

fn topic_to_alter(topic: &AlterShareGroupOffsetsRequestTopic) -> AlterTopic {
    let partitions = topic.partitions.iter();
    AlterTopic {
        name: owned(&topic.topic_name),
        partitions: partitions
            .map(|partition| (partition.partition_index, partition.start_offset))
            .collect(),
    }
}

fn topic_response(
    name: &str,
    topic_id: Uuid,
    partitions: BTreeMap<i32, ErrorCode>,
) -> AlterShareGroupOffsetsResponseTopic {
    let partition = |(index, error): (i32, ErrorCode)| {
        AlterShareGroupOffsetsResponsePartition::default()
            .with_partition_index(index)
            .with_error_code(error.code())
            .with_error_message(error_message(error))
    };
    AlterShareGroupOffsetsResponseTopic::default()
        .with_topic_name(topic_name(name))
        .with_topic_id(topic_id)
        .with_partitions(partitions.into_iter().map(partition).collect())
}

fn failed(error: ErrorCode) -> AlterShareGroupOffsetsResponse {
    AlterShareGroupOffsetsResponse::default()
        .with_error_code(error.code())
        .with_error_message(error_message(error))
}

//! AlterShareGroupOffsets, version 0: sets the start offsets of an empty group, which is created if
//! it does not exist.
//!
//! The group coordinator validates the change first. The share coordinators, which store the start
//! offsets, then initialize the state of each partition again with its new offset.

use std::collections::BTreeMap;

use kafka_protocol::messages::alter_share_group_offsets_request as offsets_request;
use kafka_protocol::messages::alter_share_group_offsets_response::{
    AlterShareGroupOffsetsResponsePartition, AlterShareGroupOffsetsResponseTopic,
};
use kafka_protocol::messages::{AlterShareGroupOffsetsRequest, AlterShareGroupOffsetsResponse};
use ottla_base::{ErrorCode, TopicIdPartition, Uuid};
use ottla_coordinator::command::AlterTopic;
use ottla_coordinator::request::AlterShareStates;
use ottla_metadata::Image;

use super::common::{PartitionErrors, alter_states, is_share_protocol_enabled};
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
    let (mut responses, to_alter) = split_request(ctx, &image, &request.topics);

    let group_id = owned(&request.group_id);
    let command = AlterShareStates(group_id.clone(), to_alter);
    let result = ctx.node.groups.submit(&group_id, command);

    let node = ctx.node.clone();
    MaybeReady::later(async move {
        let (results, states) = match result.await {
            Ok(accepted) => accepted,
            // A missing group is created, so this group has another type. Apache Kafka's tool
            // prints the message.
            Err(error @ ErrorCode::GroupIdNotFound) => {
                let reason = format!("Group {group_id} is not a share group.");
                return failed(error).with_error_message(message(&reason));
            }
            Err(error) => return failed(error),
        };

        let state_errors = alter_states(&node, &group_id, states).await;
        for (name, partitions) in results {
            let topic_id = topic_id(&image, &name);
            let errors = final_errors(topic_id, partitions, &state_errors);
            responses.push(topic_response(&name, topic_id, errors));
        }

        AlterShareGroupOffsetsResponse::default().with_responses(responses)
    })
}

/// Splits the topics into those that already have a result and those that go to the group
/// coordinator.
fn split_request(
    ctx: &Ctx,
    image: &Image,
    topics: &[offsets_request::AlterShareGroupOffsetsRequestTopic],
) -> (Vec<AlterShareGroupOffsetsResponseTopic>, Vec<AlterTopic>) {
    let mut refused = Vec::new();
    let mut accepted = Vec::new();

    for topic in topics {
        let id = topic_id(image, &topic.topic_name);
        if !ctx.authorize(Operation::Read, Resource::Topic, &topic.topic_name) {
            refused.push(failed_topic(topic, id, ErrorCode::TopicAuthorizationFailed));
        } else if id.is_nil() {
            refused.push(failed_topic(topic, id, ErrorCode::UnknownTopicOrPartition));
        } else {
            accepted.push(topic_to_alter(topic));
        }
    }

    (refused, accepted)
}

/// Returns the result of each partition of a topic. Errors of the share coordinators replace the
/// results of the group coordinator.
fn final_errors(
    topic_id: Uuid,
    group_results: impl IntoIterator<Item = (i32, ErrorCode)>,
    state_errors: &PartitionErrors,
) -> BTreeMap<i32, ErrorCode> {
    let errors = group_results.into_iter().map(|(partition, error)| {
        let id = TopicIdPartition {
            topic_id,
            partition,
        };
        (partition, state_errors.get(&id).copied().unwrap_or(error))
    });
    errors.collect()
}

/// Returns the nil id for an unknown topic.
fn topic_id(image: &Image, name: &str) -> Uuid {
    image
        .topics
        .by_name(name)
        .map_or(Uuid::nil(), |topic| topic.id)
}

fn failed_topic(
    topic: &offsets_request::AlterShareGroupOffsetsRequestTopic,
    topic_id: Uuid,
    error: ErrorCode,
) -> AlterShareGroupOffsetsResponseTopic {
    let errors = topic
        .partitions
        .iter()
        .map(|partition| (partition.partition_index, error));
    topic_response(&topic.topic_name, topic_id, errors.collect())
}

fn topic_to_alter(topic: &offsets_request::AlterShareGroupOffsetsRequestTopic) -> AlterTopic {
    let start_offsets = topic
        .partitions
        .iter()
        .map(|partition| (partition.partition_index, partition.start_offset));
    AlterTopic {
        name: owned(&topic.topic_name),
        partitions: start_offsets.collect(),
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

//! OffsetDelete, version 0: deletes committed offsets of topics to which the group is no longer
//! subscribed.

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};

use kafka_protocol::messages::offset_delete_request::OffsetDeleteRequestTopic;
use kafka_protocol::messages::offset_delete_response::{
    OffsetDeleteResponsePartition, OffsetDeleteResponseTopic,
};
use kafka_protocol::messages::{OffsetDeleteRequest, OffsetDeleteResponse, TopicName};
use ottla_base::ErrorCode;
use ottla_coordinator::command::DeleteOffsets;
use ottla_metadata::Image;

use super::common::owned;
use crate::authorizer::{Operation, Resource};
use crate::{Ctx, MaybeReady};

pub fn handle(ctx: &Ctx, request: OffsetDeleteRequest) -> MaybeReady<OffsetDeleteResponse> {
    if !ctx.authorize(Operation::Delete, Resource::Group, &request.group_id) {
        return MaybeReady::Now(failed(ErrorCode::GroupAuthorizationFailed));
    }
    if request.group_id.is_empty() {
        return MaybeReady::Now(failed(ErrorCode::InvalidGroupId));
    }

    let image = ctx.image();
    let unauthorized: HashSet<TopicName> = request
        .topics
        .iter()
        .map(|topic| topic.name.clone())
        .filter(|name| !ctx.authorize(Operation::Read, Resource::Topic, name))
        .collect();

    // Send the command even if there is nothing to delete, because the group may not exist or may
    // reject it.
    let delete = DeleteOffsets {
        group_id: owned(&request.group_id),
        topics: deletable_partitions(&image, &request, &unauthorized),
    };
    let result = ctx.node.groups.submit(&request.group_id, delete);

    MaybeReady::later(async move {
        match result.await {
            Ok(results) => {
                let errors = results
                    .into_iter()
                    .map(|topic| (topic.name, HashMap::from_iter(topic.partitions)))
                    .collect();
                response(&request, &unauthorized, &errors)
            }
            Err(error) => failed(error),
        }
    })
}

/// Returns the existing partitions of the authorized topics, without duplicates.
fn deletable_partitions(
    image: &Image,
    request: &OffsetDeleteRequest,
    unauthorized: &HashSet<TopicName>,
) -> Vec<(String, Vec<i32>)> {
    let mut by_topic: BTreeMap<String, BTreeSet<i32>> = BTreeMap::new();
    for topic in &request.topics {
        if unauthorized.contains(&topic.name) {
            continue;
        }

        let mut partitions = topic
            .partitions
            .iter()
            .map(|partition| partition.partition_index)
            .filter(|index| exists(image, &topic.name, *index))
            .peekable();
        if partitions.peek().is_some() {
            by_topic
                .entry(owned(&topic.name))
                .or_default()
                .extend(partitions);
        }
    }

    by_topic
        .into_iter()
        .map(|(topic, partitions)| (topic, partitions.into_iter().collect()))
        .collect()
}

fn exists(image: &Image, topic: &str, partition: i32) -> bool {
    image
        .topics
        .by_name(topic)
        .is_some_and(|topic| topic.partitions.contains_key(&partition))
}

/// Builds the response in request order. Partitions that were not sent to the group are unknown,
/// unless their topic is in `unauthorized`.
fn response(
    request: &OffsetDeleteRequest,
    unauthorized: &HashSet<TopicName>,
    errors: &HashMap<String, HashMap<i32, ErrorCode>>,
) -> OffsetDeleteResponse {
    let topics = request.topics.iter().map(|topic| {
        let default_error = if unauthorized.contains(&topic.name) {
            ErrorCode::TopicAuthorizationFailed
        } else {
            ErrorCode::UnknownTopicOrPartition
        };
        topic_response(topic, errors.get(topic.name.as_str()), default_error)
    });
    OffsetDeleteResponse::default().with_topics(topics.collect())
}

fn topic_response(
    topic: &OffsetDeleteRequestTopic,
    errors: Option<&HashMap<i32, ErrorCode>>,
    default_error: ErrorCode,
) -> OffsetDeleteResponseTopic {
    let partitions = topic.partitions.iter().map(|partition| {
        let index = partition.partition_index;
        let error = errors.and_then(|errors| errors.get(&index)).copied();
        OffsetDeleteResponsePartition::default()
            .with_partition_index(index)
            .with_error_code(error.unwrap_or(default_error).code())
    });

    OffsetDeleteResponseTopic::default()
        .with_name(topic.name.clone())
        .with_partitions(partitions.collect())
}

fn failed(error: ErrorCode) -> OffsetDeleteResponse {
    OffsetDeleteResponse::default().with_error_code(error.code())
}

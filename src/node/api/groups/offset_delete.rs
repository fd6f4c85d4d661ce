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
    let names = request.topics.iter().map(|topic| topic.name.clone());
    let refused: HashSet<TopicName> = names
        .filter(|name| !ctx.authorize(Operation::Read, Resource::Topic, name))
        .collect();
    // Duplicate partitions are deleted once.
    let mut existing: BTreeMap<String, BTreeSet<i32>> = BTreeMap::new();
    for topic in request
        .topics
        .iter()
        .filter(|topic| !refused.contains(&topic.name))
    {
        let partitions = topic
            .partitions
            .iter()
            .map(|partition| partition.partition_index);
        let mut partitions = partitions
            .filter(|index| exists(&image, &topic.name, *index))
            .peekable();
        if partitions.peek().is_some() {
            existing
                .entry(owned(&topic.name))
                .or_default()
                .extend(partitions);
        }
    }
    let existing = existing.into_iter();
    // Send the command even if there is nothing to delete, because the group may not exist or may
    // reject it.
    let delete = DeleteOffsets {
        group_id: owned(&request.group_id),
        topics: existing
            .map(|(topic, partitions)| (topic, partitions.into_iter().collect()))
            .collect(),
    };
    let result = ctx.node.groups.submit(&request.group_id, delete);
    MaybeReady::later(async move {
        match result.await {
            Ok(results) => {
                let errors = results
                    .into_iter()
                    .map(|topic| (topic.name, HashMap::from_iter(topic.partitions)));
                response(&request, &refused, &errors.collect())
            }
            Err(error) => failed(error),
        }
    })
}

fn exists(image: &Image, topic: &str, partition: i32) -> bool {
    image
        .topics
        .by_name(topic)
        .is_some_and(|topic| topic.partitions.contains_key(&partition))
}

/// Builds the response in request order. Partitions that were not sent to the group are unknown or,
/// if their topic is in `refused`, not authorized.
fn response(
    request: &OffsetDeleteRequest,
    refused: &HashSet<TopicName>,
    errors: &HashMap<String, HashMap<i32, ErrorCode>>,
) -> OffsetDeleteResponse {
    let topic = |topic: &OffsetDeleteRequestTopic| {
        let missing = if refused.contains(&topic.name) {
            ErrorCode::TopicAuthorizationFailed
        } else {
            ErrorCode::UnknownTopicOrPartition
        };
        let errors = errors.get(topic.name.as_str());
        let partition = |index: i32| {
            let error = errors.and_then(|errors| errors.get(&index)).copied();
            OffsetDeleteResponsePartition::default()
                .with_partition_index(index)
                .with_error_code(error.unwrap_or(missing).code())
        };
        let partitions = topic
            .partitions
            .iter()
            .map(|one| partition(one.partition_index));
        OffsetDeleteResponseTopic::default()
            .with_name(topic.name.clone())
            .with_partitions(partitions.collect())
    };
    OffsetDeleteResponse::default().with_topics(request.topics.iter().map(topic).collect())
}

fn failed(error: ErrorCode) -> OffsetDeleteResponse {
    OffsetDeleteResponse::default().with_error_code(error.code())
}

//! DeleteShareGroupOffsets, version 0: deletes the offsets of an empty group for some topics.
//!
//! The group coordinator first records that the deletion has begun, and returns the partitions. The
//! share coordinators then delete the state of these partitions, which contains the offsets.
//! Finally, the group coordinator records the topics whose deletion is complete.

use std::collections::{BTreeMap, BTreeSet};

use kafka_protocol::messages::{
    DeleteShareGroupOffsetsRequest, DeleteShareGroupOffsetsResponse,
    delete_share_group_offsets_response,
};
use ottla_base::{ErrorCode, Uuid};
use ottla_coordinator::command::{NothingToDelete, Partitions, ShareStatesStep};
use ottla_coordinator::request::BeginShareStateDeletion;

use super::common::{delete_states, is_share_protocol_enabled, report_step};
use crate::authorizer::{Operation, Resource};
use crate::conversions::{error_message, text, topic_name};
use crate::groups::common::owned;
use crate::{Ctx, MaybeReady, Node};

type TopicResponse = delete_share_group_offsets_response::DeleteShareGroupOffsetsResponseTopic;

pub fn handle(
    ctx: &Ctx,
    request: DeleteShareGroupOffsetsRequest,
) -> MaybeReady<DeleteShareGroupOffsetsResponse> {
    if !is_share_protocol_enabled(ctx) {
        return MaybeReady::Now(failed(ErrorCode::UnsupportedVersion));
    }
    if !ctx.authorize(Operation::Delete, Resource::Group, &request.group_id) {
        return MaybeReady::Now(failed(ErrorCode::GroupAuthorizationFailed));
    }
    if request.group_id.is_empty() {
        return MaybeReady::Now(failed(ErrorCode::InvalidGroupId));
    }

    let (names, unauthorized): (Vec<String>, Vec<String>) = request
        .topics
        .iter()
        .map(|topic| owned(&topic.topic_name))
        .partition(|name| ctx.authorize(Operation::Read, Resource::Topic, name));
    let mut topics: Vec<_> = unauthorized
        .iter()
        .map(|name| topic_response(name, Uuid::nil(), ErrorCode::TopicAuthorizationFailed))
        .collect();

    let group_id = owned(&request.group_id);
    let begin = BeginShareStateDeletion(group_id.clone(), names);
    let result = ctx.node.groups.submit(&group_id, begin);

    let node = ctx.node.clone();
    MaybeReady::later(async move {
        let (without_offsets, partitions) = match result.await {
            Ok(begun) => begun,
            Err(error) => return failed(error),
        };
        match delete(&node, &group_id, partitions).await {
            Ok(deleted) => topics.extend(deleted),
            Err(error) => return failed(error),
        }

        topics.extend(without_offsets.into_iter().map(nothing_to_delete));
        DeleteShareGroupOffsetsResponse::default().with_responses(topics)
    })
}

/// Deletes the state of the partitions, and reports the fully deleted topics to the group
/// coordinator. Those come first in the result.
async fn delete(
    node: &Node,
    group_id: &str,
    partitions: Partitions,
) -> Result<Vec<TopicResponse>, ErrorCode> {
    let topic_ids: BTreeSet<Uuid> = partitions.keys().copied().collect();
    let partition_errors = delete_states(node, group_id, partitions).await;
    // The response has one error per topic. If several partitions have failed, the last one counts.
    let topic_errors: BTreeMap<Uuid, ErrorCode> = partition_errors
        .iter()
        .map(|(partition, error)| (partition.topic_id, *error))
        .collect();
    let topic_error = |id: Uuid| topic_errors.get(&id).copied().unwrap_or(ErrorCode::None);

    let (deleted, remaining): (BTreeSet<Uuid>, BTreeSet<Uuid>) = topic_ids
        .into_iter()
        .partition(|id| topic_error(*id) == ErrorCode::None);
    if !deleted.is_empty() {
        report_step(node, group_id, ShareStatesStep::Deleted(deleted.clone())).await?;
    }

    let image = node.image.load_full();
    let topics = deleted.into_iter().chain(remaining).map(|id| {
        // The name is empty if the topic no longer exists.
        let name = image.topics.by_id(id).map(|topic| &*topic.name);
        topic_response(name.unwrap_or_default(), id, topic_error(id))
    });
    Ok(topics.collect())
}

/// Returns the result of a topic that does not exist, or for which the group has no offsets. Only
/// the message distinguishes the two cases.
fn nothing_to_delete(nothing: NothingToDelete) -> TopicResponse {
    let response = topic_response(
        &nothing.topic,
        Uuid::nil(),
        ErrorCode::UnknownTopicOrPartition,
    );
    if nothing.is_unknown {
        response
    } else {
        response.with_error_message(Some(text("The group has no offsets for this topic.")))
    }
}

fn topic_response(name: &str, topic_id: Uuid, error: ErrorCode) -> TopicResponse {
    TopicResponse::default()
        .with_topic_name(topic_name(name))
        .with_topic_id(topic_id)
        .with_error_code(error.code())
        .with_error_message(error_message(error))
}

fn failed(error: ErrorCode) -> DeleteShareGroupOffsetsResponse {
    DeleteShareGroupOffsetsResponse::default()
        .with_error_code(error.code())
        .with_error_message(error_message(error))
}

//! DeleteShareGroupOffsets, version 0: deletes the offsets of an empty group for some topics.

use std::collections::{BTreeMap, BTreeSet};

use kafka_protocol::messages::delete_share_group_offsets_response::DeleteShareGroupOffsetsResponseTopic;
use kafka_protocol::messages::{DeleteShareGroupOffsetsRequest, DeleteShareGroupOffsetsResponse};
use ottla_base::{ErrorCode, Uuid};
use ottla_coordinator::command::{NothingToDelete, Partitions, ShareStatesStep};
use ottla_coordinator::request::BeginShareStateDeletion;

use super::common::{delete_states, is_share_protocol_enabled, step};
use crate::authorizer::{Operation, Resource};
use crate::conversions::{error_message, text, topic_name};
use crate::groups::common::owned;
use crate::{Ctx, MaybeReady, Node};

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
    let names = request.topics.iter().map(|topic| owned(&topic.topic_name));
    let (names, refused): (Vec<String>, Vec<String>) =
        names.partition(|name| ctx.authorize(Operation::Read, Resource::Topic, name));
    let mut topics: Vec<_> = refused
        .iter()
        .map(|name| topic_response(name, Uuid::nil(), ErrorCode::TopicAuthorizationFailed))
        .collect();
    let group_id = owned(&request.group_id);
    let deleting = ctx
        .node
        .groups
        .submit(&group_id, BeginShareStateDeletion(group_id.clone(), names));
    let node = ctx.node.clone();
    MaybeReady::later(async move {
        match delete(&node, &group_id, deleting.await).await {
            Ok(deleted) => topics.extend(deleted),
            Err(error) => return failed(error),
        }
        DeleteShareGroupOffsetsResponse::default().with_responses(topics)
    })
}

async fn delete(
    node: &Node,
    group_id: &str,
    started: Result<(Vec<NothingToDelete>, Partitions), ErrorCode>,
) -> Result<Vec<DeleteShareGroupOffsetsResponseTopic>, ErrorCode> {
    let (nothing, partitions) = started?;
    let ids: BTreeSet<Uuid> = partitions.keys().copied().collect();
    let problems = delete_states(node, group_id, partitions).await;
    let problems = problems
        .iter()
        .map(|(partition, error)| (partition.topic_id, *error));
    let problems: BTreeMap<Uuid, ErrorCode> = problems.collect();
    let problem = |id: Uuid| problems.get(&id).copied().unwrap_or(ErrorCode::None);
    let (done, left): (BTreeSet<Uuid>, BTreeSet<Uuid>) = ids
        .into_iter()
        .partition(|id| problem(*id) == ErrorCode::None);
    if !done.is_empty() {
        step(node, group_id, ShareStatesStep::Deleted(done.clone())).await?;
    }
    let image = node.image.load_full();
    let topics = done.into_iter().chain(left).map(|id| {
        let name = image.topics.by_id(id).map(|topic| &*topic.name);
        topic_response(name.unwrap_or_default(), id, problem(id))
    });
    Ok(topics
        .chain(nothing.into_iter().map(nothing_to_delete))
        .collect())
}

fn nothing_to_delete(nothing: NothingToDelete) -> DeleteShareGroupOffsetsResponseTopic {
    let topic_response = topic_response(
        &nothing.topic,
        Uuid::nil(),
        ErrorCode::UnknownTopicOrPartition,
    );
    if nothing.is_unknown {
        topic_response
    } else {
        topic_response.with_error_message(Some(text("The group has no offsets for this topic.")))
    }
}

fn topic_response(
    name: &str,
    topic_id: Uuid,
    error: ErrorCode,
) -> DeleteShareGroupOffsetsResponseTopic {
    DeleteShareGroupOffsetsResponseTopic::default()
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

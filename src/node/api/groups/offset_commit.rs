//! OffsetCommit, versions 2-10: commits offsets of a group. Versions 2 to 4 have a retention time.
//! Version 10 has topic ids instead of names.

use kafka_protocol::messages::OffsetCommitResponse;
use kafka_protocol::messages::offset_commit_response::{
    OffsetCommitResponsePartition, OffsetCommitResponseTopic,
};
use ottla_base::ErrorCode;
use ottla_coordinator::command::{CommitOffsets, CommitPartition, CommitTopic, TopicErrors};
use ottla_wire::messages::offset_commit::{OffsetCommitRequest, OffsetCommitRequestTopic};

use super::commit_topics::CommitResults;
use crate::conversions::topic_name;
use crate::{Ctx, MaybeReady};

pub fn handle(ctx: &Ctx, request: OffsetCommitRequest) -> MaybeReady<OffsetCommitResponse> {
    let may_commit = ctx.authorize_member(&request.group_id);
    let refusal = (!may_commit).then_some(ErrorCode::GroupAuthorizationFailed);
    let topics = request.topics.into_iter().map(commit_topic);
    let by_id = ctx.api_version >= 10;
    let (results, topics) = CommitResults::check(ctx, topics, by_id, refusal);
    if topics.is_empty() {
        return MaybeReady::Now(response(results.into_errors()));
    }

    // -1 selects the retention time of the broker.
    let retention_ms = if ctx.api_version <= 4 {
        request.retention_time_ms
    } else {
        -1
    };
    let commit = CommitOffsets {
        group_id: request.group_id.clone(),
        member_id: request.member_id,
        group_instance_id: request.group_instance_id,
        generation_id: request.generation_id_or_member_epoch,
        // These clients know GROUP_ID_NOT_FOUND and STALE_MEMBER_EPOCH. Older ones get
        // ILLEGAL_GENERATION for a missing group, and cannot commit with a member epoch.
        supports_epoch_errors: ctx.api_version >= 9,
        retention_ms,
        is_transactional: false,
        topics,
    };

    let result = ctx.node.groups.submit(&request.group_id, commit);
    MaybeReady::later(async move { response(results.complete(result.await)) })
}

fn commit_topic(topic: OffsetCommitRequestTopic) -> CommitTopic {
    let partitions = topic
        .partitions
        .into_iter()
        .map(|partition| CommitPartition {
            partition: partition.partition_index,
            offset: partition.committed_offset,
            leader_epoch: partition.committed_leader_epoch,
            metadata: partition.committed_metadata,
        });

    CommitTopic {
        topic_id: topic.topic_id,
        name: topic.name,
        partitions: partitions.collect(),
    }
}

fn response(results: Vec<TopicErrors>) -> OffsetCommitResponse {
    let partition = |(index, error): (i32, ErrorCode)| {
        OffsetCommitResponsePartition::default()
            .with_partition_index(index)
            .with_error_code(error.code())
    };
    let topics = results.into_iter().map(|topic| {
        OffsetCommitResponseTopic::default()
            .with_name(topic_name(&topic.name))
            .with_topic_id(topic.topic_id)
            .with_partitions(topic.partitions.into_iter().map(partition).collect())
    });

    OffsetCommitResponse::default().with_topics(topics.collect())
}

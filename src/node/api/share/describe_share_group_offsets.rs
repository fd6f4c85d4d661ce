//! DescribeShareGroupOffsets, versions 0-1: start offsets of share groups. Version 1 adds the lag.
//!
//! Unknown offsets are −1 and not an error, both for partitions that the group has not read and if
//! the share coordinator does not respond.

use std::collections::hash_map::Entry;
use std::collections::{BTreeMap, BTreeSet, HashMap};

use futures::future::join_all;
use kafka_protocol::messages::DescribeShareGroupOffsetsRequest;
use kafka_protocol::messages::describe_share_group_offsets_request::{
    DescribeShareGroupOffsetsRequestGroup, DescribeShareGroupOffsetsRequestTopic,
};
use ottla_base::{ErrorCode, TopicIdPartition, TopicPartition, Uuid};
use ottla_coordinator::request::{ListShareStates, SummarizeState};
use ottla_coordinator::share_state::command::StateSummary;
use ottla_metadata::Image;
use ottla_wire::messages::describe_share_group_offsets::{
    DescribeShareGroupOffsetsResponse, DescribeShareGroupOffsetsResponseGroup as DescribedOffsets,
    DescribeShareGroupOffsetsResponsePartition as DescribedPartition,
    DescribeShareGroupOffsetsResponseTopic as DescribedTopic,
};

use super::common::is_share_protocol_enabled;
use crate::authorizer::{Operation, Resource};
use crate::groups::common::{merge_topics, owned};
use crate::{Ctx, MaybeReady};

/// Start offset of partitions that the group has not read, and unknown lag.
const UNKNOWN: i64 = -1;

pub fn handle(
    ctx: &Ctx,
    request: DescribeShareGroupOffsetsRequest,
) -> MaybeReady<DescribeShareGroupOffsetsResponse> {
    let descriptions: Vec<_> = merge_duplicate_groups(request.groups)
        .into_iter()
        .map(|group| describe_group(ctx.clone(), group))
        .collect();
    let groups = join_all(descriptions);

    MaybeReady::later(async move {
        DescribeShareGroupOffsetsResponse {
            groups: groups.await,
            ..DescribeShareGroupOffsetsResponse::default()
        }
    })
}

/// Returns each group once, with the topics of all its entries. An entry of a few bytes can request
/// all offsets of a group, so repeated entries would let a small request cause a huge response.
fn merge_duplicate_groups(
    entries: Vec<DescribeShareGroupOffsetsRequestGroup>,
) -> Vec<DescribeShareGroupOffsetsRequestGroup> {
    let mut groups: Vec<DescribeShareGroupOffsetsRequestGroup> = Vec::new();
    let mut positions = HashMap::new();

    for entry in entries {
        match positions.entry(entry.group_id.clone()) {
            Entry::Vacant(position) => {
                position.insert(groups.len());
                groups.push(entry);
            }
            Entry::Occupied(position) => {
                if let Some(first) = groups.get_mut(*position.get()) {
                    merge_topics(&mut first.topics, entry.topics);
                }
            }
        }
    }

    groups
}

async fn describe_group(
    ctx: Ctx,
    group: DescribeShareGroupOffsetsRequestGroup,
) -> DescribedOffsets {
    let group_id = owned(&group.group_id);
    if let Err(error) = admit(&ctx, &group_id) {
        return DescribedOffsets {
            group_id,
            error_code: error.code(),
            ..DescribedOffsets::default()
        };
    }

    let result = match group.topics {
        Some(requested) => Ok(describe_requested(&ctx, &group_id, requested).await),
        None => describe_all(&ctx, &group_id).await,
    };
    match result {
        Ok(topics) => DescribedOffsets {
            group_id,
            topics,
            ..DescribedOffsets::default()
        },
        Err(error) => DescribedOffsets {
            group_id,
            error_code: error.code(),
            error_message: Some(error.message().to_owned()),
            ..DescribedOffsets::default()
        },
    }
}

fn admit(ctx: &Ctx, group_id: &str) -> Result<(), ErrorCode> {
    if !is_share_protocol_enabled(ctx) {
        return Err(ErrorCode::UnsupportedVersion);
    }
    if !ctx.authorize(Operation::Describe, Resource::Group, group_id) {
        return Err(ErrorCode::GroupAuthorizationFailed);
    }
    Ok(())
}

/// Describes all topics that the group reads. Topics that the client may not describe are left out.
async fn describe_all(ctx: &Ctx, group_id: &str) -> Result<Vec<DescribedTopic>, ErrorCode> {
    let image = ctx.image();
    let list = ListShareStates(group_id.to_owned());
    let by_topic_id = ctx.node.groups.submit(group_id, list).await?;

    let mut allowed = Vec::new();
    for (topic_id, partitions) in by_topic_id {
        if let Some(topic) = image.topics.by_id(topic_id)
            && ctx.audit(Operation::Describe, Resource::Topic, &topic.name)
        {
            allowed.push((topic.name.to_string(), partitions));
        }
    }

    Ok(describe_topics(ctx, &image, group_id, allowed).await)
}

/// Describes the topics of the request. Topics that the client may not describe get an error.
async fn describe_requested(
    ctx: &Ctx,
    group_id: &str,
    requested: Vec<DescribeShareGroupOffsetsRequestTopic>,
) -> Vec<DescribedTopic> {
    let image = ctx.image();
    let (allowed, unauthorized): (Vec<_>, Vec<_>) = deduplicate(requested)
        .into_iter()
        .partition(|(name, _)| ctx.authorize(Operation::Describe, Resource::Topic, name));

    let mut topics = describe_topics(ctx, &image, group_id, allowed).await;
    for (topic_name, partitions) in unauthorized {
        let partitions = partitions
            .into_iter()
            .map(|index| failed(index, ErrorCode::TopicAuthorizationFailed));
        topics.push(DescribedTopic {
            topic_name,
            topic_id: Uuid::nil(),
            partitions: partitions.collect(),
        });
    }

    topics
}

/// Removes duplicates, because each partition costs requests to other brokers.
fn deduplicate(
    requested: Vec<DescribeShareGroupOffsetsRequestTopic>,
) -> BTreeMap<String, BTreeSet<i32>> {
    let mut topics: BTreeMap<String, BTreeSet<i32>> = BTreeMap::new();
    for topic in requested {
        let partitions = topics.entry(owned(&topic.topic_name)).or_default();
        partitions.extend(topic.partitions);
    }
    topics
}

/// Describes the offsets of a share group for these topics. Unknown topics come last.
async fn describe_topics(
    ctx: &Ctx,
    image: &Image,
    group_id: &str,
    topics: Vec<(String, BTreeSet<i32>)>,
) -> Vec<DescribedTopic> {
    let descriptions = topics
        .into_iter()
        .map(|(name, partitions)| describe_topic(ctx, image, group_id, name, partitions));
    let mut described = join_all(descriptions).await;

    // The sort is stable, and moves the unknown topics to the end.
    let is_unknown = |topic: &DescribedTopic| topic.topic_id.is_nil();
    described.sort_by_key(is_unknown);
    described
}

/// Describes the offsets of a share group for one topic. Unknown partitions come last.
async fn describe_topic(
    ctx: &Ctx,
    image: &Image,
    group_id: &str,
    topic_name: String,
    partitions: BTreeSet<i32>,
) -> DescribedTopic {
    let topic = image.topics.by_name(&topic_name);
    let topic_id = topic.map_or(Uuid::nil(), |topic| topic.id);
    let exists = |index: &i32| topic.is_some_and(|topic| topic.partitions.contains_key(index));
    let (existing, unknown): (Vec<i32>, Vec<i32>) = partitions.into_iter().partition(exists);

    let operations = existing.into_iter().map(|partition| {
        let id = TopicIdPartition {
            topic_id,
            partition,
        };
        (id, SummarizeState)
    });
    let states = ctx
        .node
        .share_persister
        .submit_all(group_id, operations.collect())
        .await;

    let descriptions = states.into_iter().map(|(id, state)| {
        let partition = TopicPartition::new(topic_name.as_str(), id.partition);
        async move { describe_partition(ctx, &partition, state).await }
    });
    let mut partitions = join_all(descriptions).await;
    partitions.extend(unknown.into_iter().map(without_offset));

    DescribedTopic {
        topic_name,
        topic_id,
        partitions,
    }
}

async fn describe_partition(
    ctx: &Ctx,
    partition: &TopicPartition,
    state: Result<StateSummary, ErrorCode>,
) -> DescribedPartition {
    let index = partition.partition;
    let Ok(summary) = state else {
        return without_offset(index);
    };

    match lag(ctx, partition, &summary).await {
        Ok(lag) => DescribedPartition {
            partition_index: index,
            start_offset: summary.start_offset,
            leader_epoch: summary.leader_epoch,
            lag,
            ..DescribedPartition::default()
        },
        // The end offset of the partition could not be read. The response has only the error, and
        // its start offset is 0, unlike that of an authorization error.
        Err(error) => DescribedPartition {
            start_offset: 0,
            ..failed(index, error)
        },
    }
}

/// Returns the number of records from the start offset on that the group has not processed yet, or
/// `UNKNOWN` if the share coordinator lacks one of the two inputs.
///
/// Members acknowledge records in any order, so some records after the start offset may already be
/// processed. `delivery_complete_count` is their number.
async fn lag(
    ctx: &Ctx,
    partition: &TopicPartition,
    summary: &StateSummary,
) -> Result<i64, ErrorCode> {
    let processed = i64::from(summary.delivery_complete_count);
    if summary.start_offset == UNKNOWN || processed == UNKNOWN {
        return Ok(UNKNOWN);
    }

    let end_offset = ctx.node.share_persister.end_offset(partition).await?;
    Ok(end_offset
        .saturating_sub(summary.start_offset)
        .saturating_sub(processed))
}

fn without_offset(partition_index: i32) -> DescribedPartition {
    DescribedPartition {
        partition_index,
        start_offset: UNKNOWN,
        ..DescribedPartition::default()
    }
}

fn failed(partition_index: i32, error: ErrorCode) -> DescribedPartition {
    DescribedPartition {
        error_code: error.code(),
        error_message: Some(error.message().to_owned()),
        ..without_offset(partition_index)
    }
}

#[cfg(test)]
mod tests {
    use kafka_protocol::messages::TopicName;
    use kafka_protocol::protocol::StrBytes;

    use super::*;

    #[test]
    fn duplicate_partitions_are_requested_once() {
        let topic = |name, partitions: &[i32]| {
            DescribeShareGroupOffsetsRequestTopic::default()
                .with_topic_name(TopicName(StrBytes::from_static_str(name)))
                .with_partitions(partitions.to_vec())
        };
        let requested = vec![
            topic("t", &[1, 0, 0]),
            topic("s", &[0]),
            topic("t", &[0, 2]),
        ];

        let expected = [
            ("s".to_owned(), [0].into()),
            ("t".to_owned(), [0, 1, 2].into()),
        ];
        assert_eq!(deduplicate(requested), BTreeMap::from(expected));
    }
}

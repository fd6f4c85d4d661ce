//! DescribeShareGroupOffsets, versions 0-1: start offsets of share groups. Version 1 adds the lag.
//!
//! Unknown offsets are −1 and not an error, both for partitions that the group has not read and if
//! the share coordinator does not respond.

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
use crate::groups::common::owned;
use crate::{Ctx, MaybeReady};

/// Start offset of partitions that the group has not read, and unknown lag.
const UNKNOWN: i64 = -1;

pub fn handle(
    ctx: &Ctx,
    request: DescribeShareGroupOffsetsRequest,
) -> MaybeReady<DescribeShareGroupOffsetsResponse> {
    let groups = merged(request.groups)
        .into_iter()
        .map(|group| describe(ctx.clone(), group));
    let groups = join_all(groups.collect::<Vec<_>>());
    MaybeReady::later(async move {
        DescribeShareGroupOffsetsResponse {
            groups: groups.await,
            ..DescribeShareGroupOffsetsResponse::default()
        }
    })
}

/// Returns each group once, with the topics of all its entries. An entry of a few bytes can request
/// all offsets.
fn merged(
    entries: Vec<DescribeShareGroupOffsetsRequestGroup>,
) -> Vec<DescribeShareGroupOffsetsRequestGroup> {
    let mut groups: Vec<DescribeShareGroupOffsetsRequestGroup> = Vec::new();
    let mut positions = HashMap::new();

    for entry in entries {
        let position = *positions
            .entry(entry.group_id.clone())
            .or_insert(groups.len());
        match groups.get_mut(position) {
            None => groups.push(entry),
            Some(first) => match (&mut first.topics, entry.topics) {
                (Some(topics), Some(more)) => topics.extend(more),
                (topics, _) => *topics = None,
            },
        }
    }
    groups
}

async fn describe(ctx: Ctx, group: DescribeShareGroupOffsetsRequestGroup) -> DescribedOffsets {
    let group_id = owned(&group.group_id);
    if let Some(error) = refusal(&ctx, &group_id) {
        return DescribedOffsets {
            group_id,
            error_code: error.code(),
            ..DescribedOffsets::default()
        };
    }
    match topics(&ctx, &group_id, group.topics).await {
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

fn refusal(ctx: &Ctx, group_id: &str) -> Option<ErrorCode> {
    if !is_share_protocol_enabled(ctx) {
        return Some(ErrorCode::UnsupportedVersion);
    }
    let is_authorized = ctx.authorize(Operation::Describe, Resource::Group, group_id);
    (!is_authorized).then_some(ErrorCode::GroupAuthorizationFailed)
}

async fn topics(
    ctx: &Ctx,
    group_id: &str,
    requested: Option<Vec<DescribeShareGroupOffsetsRequestTopic>>,
) -> Result<Vec<DescribedTopic>, ErrorCode> {
    let image = ctx.image();
    let Some(requested) = requested else {
        let known = ctx
            .node
            .groups
            .submit(group_id, ListShareStates(group_id.to_owned()))
            .await?;
        let named = known.into_iter().filter_map(|(id, partitions)| {
            let name = image.topics.by_id(id)?.name.to_string();
            Some((name, partitions))
        });
        let authorized =
            named.filter(|(name, _)| ctx.audit(Operation::Describe, Resource::Topic, name));
        return Ok(of_topics(ctx, &image, group_id, authorized.collect()).await);
    };
    let (allowed, refused): (Vec<_>, Vec<_>) = deduplicate(requested)
        .into_iter()
        .partition(|(name, _)| ctx.authorize(Operation::Describe, Resource::Topic, name));
    let mut topics = of_topics(ctx, &image, group_id, allowed).await;
    topics.extend(refused.into_iter().map(|(topic_name, partitions)| {
        DescribedTopic {
            topic_name,
            topic_id: Uuid::nil(),
            partitions: partitions
                .into_iter()
                .map(|index| failed(index, ErrorCode::TopicAuthorizationFailed))
                .collect(),
        }
    }));
    Ok(topics)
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

/// Describes the offsets of a share group for these topics. In each topic, unknown partitions come
/// last.
async fn of_topics(
    ctx: &Ctx,
    image: &Image,
    group_id: &str,
    topics: Vec<(String, BTreeSet<i32>)>,
) -> Vec<DescribedTopic> {
    let mut described: Vec<DescribedTopic> =
        join_all(topics.into_iter().map(|(topic_name, partitions)| {
            let topic = image.topics.by_name(&topic_name);
            let topic_id = topic.map_or(Uuid::nil(), |topic| topic.id);
            let exists =
                |index: &i32| topic.is_some_and(|topic| topic.partitions.contains_key(index));
            let (existing, unknown): (Vec<i32>, Vec<i32>) =
                partitions.into_iter().partition(exists);
            async move {
                let id = |partition| {
                    (
                        TopicIdPartition {
                            topic_id,
                            partition,
                        },
                        SummarizeState,
                    )
                };
                let persister = &ctx.node.share_persister;
                let states = persister.submit_all(group_id, existing.into_iter().map(id).collect());
                let known = states.await.into_iter().map(|(id, state)| {
                    let partition = TopicPartition::new(topic_name.as_str(), id.partition);
                    async move { of_partition(ctx, &partition, state).await }
                });
                let mut partitions = join_all(known).await;
                partitions.extend(unknown.into_iter().map(without_offset));
                DescribedTopic {
                    topic_name,
                    topic_id,
                    partitions,
                }
            }
        }))
        .await;
    described.sort_by_key(|topic| topic.topic_id.is_nil());
    described
}

async fn of_partition(
    ctx: &Ctx,
    partition: &TopicPartition,
    state: Result<StateSummary, ErrorCode>,
) -> DescribedPartition {
    let index = partition.partition;
    let Ok(StateSummary {
        leader_epoch,
        start_offset,
        delivery_complete_count,
        ..
    }) = state
    else {
        return without_offset(index);
    };
    let is_counted = start_offset != UNKNOWN && i64::from(delivery_complete_count) != UNKNOWN;
    let lag = if is_counted {
        match ctx.node.share_persister.end_offset(partition).await {
            Ok(end_offset) => end_offset
                .saturating_sub(start_offset)
                .saturating_sub(delivery_complete_count.into()),
            Err(error) => {
                return DescribedPartition {
                    start_offset: 0,
                    ..failed(index, error)
                };
            }
        }
    } else {
        UNKNOWN
    };
    DescribedPartition {
        partition_index: index,
        start_offset,
        leader_epoch,
        lag,
        ..DescribedPartition::default()
    }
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

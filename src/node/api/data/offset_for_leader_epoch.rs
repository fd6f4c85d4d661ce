//! OffsetForLeaderEpoch, versions 2-4: returns the end offset of a leader epoch, which clients use
//! to detect log truncation (KIP-320).

use kafka_protocol::messages::offset_for_leader_epoch_request::OffsetForLeaderPartition;
use kafka_protocol::messages::offset_for_leader_epoch_response::{
    EpochEndOffset, OffsetForLeaderTopicResult,
};
use kafka_protocol::messages::{OffsetForLeaderEpochRequest, OffsetForLeaderEpochResponse};
use ottla_base::ErrorCode;
use ottla_metadata::Image;

use super::partition_lookup;
use crate::authorizer::{Operation, Resource};
use crate::{Ctx, MaybeReady};

/// Leader epoch and end offset in the response if the epoch is unknown or there is an error.
const UNDEFINED: (i32, i64) = (-1, -1);

pub fn handle(
    ctx: &Ctx,
    request: OffsetForLeaderEpochRequest,
) -> MaybeReady<OffsetForLeaderEpochResponse> {
    let image = ctx.image();
    // Brokers can query any topic.
    let is_broker = ctx.allows_on_cluster(Operation::ClusterAction);

    let topics = request.topics.into_iter().map(|topic| {
        let is_allowed =
            is_broker || ctx.authorize(Operation::Describe, Resource::Topic, &topic.topic);
        let partitions = topic.partitions.iter().map(|partition| {
            let found = if is_allowed {
                end_offset(ctx, &image, &topic.topic, partition)
            } else {
                Err(ErrorCode::TopicAuthorizationFailed)
            };
            partition_response(partition.partition, found)
        });

        OffsetForLeaderTopicResult::default()
            .with_partitions(partitions.collect())
            .with_topic(topic.topic)
    });

    MaybeReady::Now(OffsetForLeaderEpochResponse::default().with_topics(topics.collect()))
}

/// Returns the largest leader epoch up to the requested one, with its end offset.
fn end_offset(
    ctx: &Ctx,
    image: &Image,
    topic: &str,
    requested: &OffsetForLeaderPartition,
) -> Result<Option<(i32, i64)>, ErrorCode> {
    let partition = partition_lookup::by_name(ctx, image, topic, requested.partition)?;
    partition
        .end_offset_for_epoch(requested.current_leader_epoch, requested.leader_epoch)
        .map_err(|error| error.code())
}

fn partition_response(
    partition: i32,
    found: Result<Option<(i32, i64)>, ErrorCode>,
) -> EpochEndOffset {
    let (error, (epoch, end_offset)) = match found {
        Ok(found) => (ErrorCode::None, found.unwrap_or(UNDEFINED)),
        Err(error) => (error, UNDEFINED),
    };

    EpochEndOffset::default()
        .with_partition(partition)
        .with_error_code(error.code())
        .with_leader_epoch(epoch)
        .with_end_offset(end_offset)
}

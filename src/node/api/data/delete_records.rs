//! DeleteRecords, versions 0-2: advances the log start offset. Earlier records become invisible
//! immediately; their segments are deleted later.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;
use std::time::Duration;

use kafka_protocol::messages::delete_records_response::{
    DeleteRecordsPartitionResult, DeleteRecordsTopicResult,
};
use kafka_protocol::messages::{DeleteRecordsRequest, DeleteRecordsResponse, TopicName};
use ottla_base::ErrorCode;
use ottla_base::ids::{REMOTE_LOG_METADATA_TOPIC, is_internal_topic};
use ottla_metadata::Image;
use ottla_replica::{Partition, ReplicaError};
use ottla_tasks::spawn_blocking;
use tokio::time::Instant;

use super::partition_lookup;
use crate::authorizer::{Operation, Resource};
use crate::{Ctx, MaybeReady};

/// Low watermark in error responses.
const NO_LOW_WATERMARK: i64 = -1;

/// Deletes the records, and responds when all live followers have done so too. Followers receive
/// the new log start offset with their next fetch and confirm it with the one after.
///
/// The deletion runs on a blocking thread, because the log may be locked by a roll or an fsync.
pub fn handle(ctx: &Ctx, request: DeleteRecordsRequest) -> MaybeReady<DeleteRecordsResponse> {
    let ctx = ctx.clone();
    let timeout_ms = u64::try_from(request.timeout_ms).unwrap_or(0);
    let deadline = Instant::now() + Duration::from_millis(timeout_ms);

    MaybeReady::later(async move {
        let deleted = spawn_blocking(move || delete_all(&ctx, request)).await;

        let mut topics = Vec::new();
        for (name, partitions) in deleted.unwrap_or_default() {
            let mut results = Vec::new();
            for (index, deleted) in partitions {
                results.push(wait_for_followers(index, deleted, deadline).await);
            }

            topics.push(
                DeleteRecordsTopicResult::default()
                    .with_partitions(results)
                    .with_name(name),
            );
        }

        DeleteRecordsResponse::default().with_topics(topics)
    })
}

/// A partition and its new log start offset.
type Deleted = Result<(Arc<Partition>, i64), ErrorCode>;

/// Advances the log start offsets on this leader, without waiting for the followers.
fn delete_all(
    ctx: &Ctx,
    mut request: DeleteRecordsRequest,
) -> Vec<(TopicName, Vec<(i32, Deleted)>)> {
    keep_last_entries(&mut request);

    let image = ctx.image();
    let topics = request.topics.into_iter().map(|topic| {
        let is_allowed = ctx.authorize(Operation::Delete, Resource::Topic, &topic.name);
        let partitions = topic.partitions.iter().map(|partition| {
            let index = partition.partition_index;
            let deleted = if is_allowed {
                delete(ctx, &image, &topic.name, index, partition.offset)
            } else {
                Err(ErrorCode::TopicAuthorizationFailed)
            };
            (index, deleted)
        });

        let partitions: Vec<_> = partitions.collect();
        (topic.name, partitions)
    });

    topics
        .filter(|(_, partitions)| !partitions.is_empty())
        .collect()
}

/// As in Kafka, only the last entry of a partition counts, even if an earlier one has a higher
/// offset.
fn keep_last_entries(request: &mut DeleteRecordsRequest) {
    let mut seen: HashMap<TopicName, HashSet<i32>> = HashMap::new();
    for topic in request.topics.iter_mut().rev() {
        let seen = seen.entry(topic.name.clone()).or_default();

        let partitions = &mut topic.partitions;
        partitions.reverse();
        partitions.retain(|partition| seen.insert(partition.partition_index));
        partitions.reverse();
    }
}

fn delete(ctx: &Ctx, image: &Image, topic: &str, partition: i32, offset: i64) -> Deleted {
    let partition = partition_lookup::by_name(ctx, image, topic, partition)?;
    // Coordinators rebuild their state from the internal topics. Without the records of
    // `__remote_log_metadata`, the records in remote storage would be unreadable for good.
    if is_internal_topic(topic) || topic == REMOTE_LOG_METADATA_TOPIC {
        return Err(ErrorCode::InvalidTopicException);
    }

    let log_start_offset = partition
        .delete_records_before(offset)
        .map_err(|error| error.code())?;
    Ok((partition, log_start_offset))
}

/// Returns the result of a partition when its followers have deleted the records too, or at the
/// deadline.
async fn wait_for_followers(
    index: i32,
    deleted: Deleted,
    deadline: Instant,
) -> DeleteRecordsPartitionResult {
    let (error, low_watermark) = match deleted {
        Err(error) => (error, NO_LOW_WATERMARK),
        Ok((partition, start)) => match partition.wait_deleted(start, deadline).await {
            Ok(low_watermark) => (ErrorCode::None, low_watermark),
            Err(error @ ReplicaError::TimedOut) => (
                error.code(),
                partition.low_watermark().unwrap_or(NO_LOW_WATERMARK),
            ),
            Err(error) => (error.code(), NO_LOW_WATERMARK),
        },
    };

    DeleteRecordsPartitionResult::default()
        .with_partition_index(index)
        .with_error_code(error.code())
        .with_low_watermark(low_watermark)
}

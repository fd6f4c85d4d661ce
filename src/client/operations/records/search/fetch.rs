//! Requests of a search: the offsets of its range, and the batches of one partition.

use std::collections::BTreeMap;
use std::slice;
use std::time::Duration;

use futures::future::join_all;
use ottla_base::{ErrorCode, TopicPartition};
use ottla_client::{
    ApiError, Client, ClientError, ConsumerSettings, FetchedBatches, Isolation, Position,
    topic_names,
};
use tokio::time::{Instant, sleep};

use super::partition::PartitionSearch;
use super::{Order, SearchOffsets, SearchRequest};
use crate::OperationError;
use crate::lookup::find_topic;
use crate::records::{Bound, Missing, ScanOptions, offsets};

const RETRY_BACKOFF: Duration = Duration::from_millis(100);
const THROTTLED_ATTEMPTS_MAX: u32 = 10;

/// Looks up the leaders, and the ranges that the cursor does not have.
pub(super) async fn open(
    client: &Client,
    request: &SearchRequest,
) -> Result<Vec<PartitionSearch>, OperationError> {
    let mut topics = BTreeMap::new();
    for name in topic_names(&request.partitions) {
        topics.insert(name, find_topic(client, name).await?);
    }
    let mut partitions = Vec::new();
    let mut by_leader: BTreeMap<i32, Vec<TopicPartition>> = BTreeMap::new();
    for name in &request.partitions {
        let topic = topics.get(&*name.topic);
        let Some((topic, found)) =
            topic.and_then(|topic| Some((topic, topic.partition(name.partition)?)))
        else {
            return Err(OperationError::Invalid(format!(
                "there is no partition {name}"
            )));
        };
        partitions.push(PartitionSearch::new(
            name.clone(),
            topic.id,
            found.leader,
            request.order,
        ));
        if let Some(leader) = found.leader {
            by_leader.entry(leader).or_default().push(name.clone());
        }
    }
    // A search with a cursor also sends these requests, so that it waits for all unresponsive
    // leaders at the same time.
    let mut lookups = Vec::new();
    for names in by_leader.values() {
        lookups.push(request.options.in_time(find_ranges(client, names, request)));
    }
    let ranges: BTreeMap<_, _> = by_leader
        .keys()
        .copied()
        .zip(join_all(lookups).await)
        .collect();
    for (at, partition) in partitions.iter_mut().enumerate() {
        partition.offsets = request
            .cursor
            .as_ref()
            .and_then(|cursor| cursor.0.get(at)?.1);
        match partition.leader.and_then(|leader| ranges.get(&leader)) {
            Some(Ok(ranges)) => {
                if let Some(&(offsets, uncommitted_end)) = ranges.get(&partition.name) {
                    partition.offsets.get_or_insert(offsets);
                    partition.ends_at_open_transaction = offsets.end < uncommitted_end;
                }
            }
            Some(Err(OperationError::Client(error))) => {
                partition.missing = Some(Missing::failed(partition.leader, error))
            }
            Some(Err(error)) => partition.missing = Some(Missing::new(partition.leader, error)),
            None => partition.missing = Some(Missing::without_leader()),
        }
    }
    Ok(partitions)
}

/// Returns the range of each partition, and the offset at which it would end with
/// `read_uncommitted`.
async fn find_ranges(
    client: &Client,
    partitions: &[TopicPartition],
    request: &SearchRequest,
) -> Result<BTreeMap<TopicPartition, (SearchOffsets, i64)>, OperationError> {
    let starts = offsets(client, partitions, request.from, request.options.isolation).await?;
    // This request comes first, so that records that arrive between the two are not taken for an
    // open transaction.
    let uncommitted_ends = offsets(
        client,
        partitions,
        request.until,
        Isolation::ReadUncommitted,
    )
    .await?;
    let ends = match request.options.isolation {
        Isolation::ReadUncommitted => uncommitted_ends.clone(),
        isolation => offsets(client, partitions, request.until, isolation).await?,
    };
    let ranges = starts
        .into_iter()
        .zip(ends.into_values().zip(uncommitted_ends.into_values()))
        .map(|((name, start), (end, uncommitted_end))| {
            let end = end.max(start);
            let position = match request.order {
                Order::NewestFirst => end,
                Order::OldestFirst => start,
            };
            (
                name,
                (
                    SearchOffsets {
                        start,
                        position,
                        end,
                    },
                    uncommitted_end,
                ),
            )
        });
    Ok(ranges.collect())
}

/// Fetches from one partition, and follows its leader.
pub(super) struct Fetcher<'a> {
    pub client: &'a Client,
    pub options: &'a ScanOptions,
    pub partition: &'a mut PartitionSearch,
    pub fetch_bytes: i32,
}

impl Fetcher<'_> {
    /// Returns batches at the fetch offset of the partition, or `None` if its range has shrunk
    /// because records were deleted. Retries until the leader timeout is over.
    pub async fn fetch(self) -> Result<Option<FetchedBatches>, ClientError> {
        let deadline = Instant::now() + self.options.leader_timeout;
        let (name, offset) = (self.partition.name.clone(), self.partition.fetch_offset());
        let mut attempts = 0;
        loop {
            attempts += 1;
            let error = match self.attempt(offset).await {
                Ok(fetched) => return Ok(Some(fetched)),
                Err(error) => error,
            };
            if error.code() == Some(ErrorCode::OffsetOutOfRange) {
                let earliest = Bound::At(Position::Earliest);
                let lookup = offsets(
                    self.client,
                    slice::from_ref(&name),
                    earliest,
                    Isolation::ReadUncommitted,
                );
                let starts = self.options.in_time(lookup).await.unwrap_or_default();
                if starts
                    .get(&name)
                    .is_some_and(|start| self.partition.skip_deleted(*start))
                {
                    return Ok(None);
                }
            }
            // The throttle time of a single response can exceed the timeout.
            let may_be_throttled = error.code() == Some(ErrorCode::OffsetNotAvailable)
                && attempts < THROTTLED_ATTEMPTS_MAX;
            if !error.is_temporary() || (Instant::now() >= deadline && !may_be_throttled) {
                return Err(error);
            }
            sleep(RETRY_BACKOFF).await;
            match self.options.in_time(self.client.topic(&name.topic)).await {
                Ok(topic) if topic.id == self.partition.topic_id => {
                    self.partition.leader = topic.leader(name.partition).ok();
                }
                Err(error) if error.code() != Some(ErrorCode::UnknownTopicOrPartition) => {}
                _ => {
                    let message = format!("topic {} was deleted", name.topic);
                    return Err(ApiError::new(ErrorCode::UnknownTopicId, Some(&message)).into());
                }
            }
        }
    }

    async fn attempt(&self, offset: i64) -> Result<FetchedBatches, ClientError> {
        // Only a `read_committed` response lists the aborted transactions, so it is used up to the
        // last stable offset.
        let mut fetched = self.send(offset, Isolation::ReadCommitted).await?;
        if fetched.next_offset == offset && self.options.isolation == Isolation::ReadUncommitted {
            fetched = self.send(offset, Isolation::ReadUncommitted).await?;
        }
        if fetched.next_offset == offset {
            return Err(no_records(offset));
        }
        Ok(fetched)
    }

    async fn send(&self, offset: i64, isolation: Isolation) -> Result<FetchedBatches, ClientError> {
        let name = &self.partition.name;
        let no_leader = || ApiError::new(ErrorCode::LeaderNotAvailable, None);
        let leader = self.partition.leader.ok_or_else(no_leader)?;
        let settings = ConsumerSettings {
            isolation,
            reset: None,
            max_wait_ms: 0,
            min_bytes: 1,
            max_bytes: self.fetch_bytes,
            partition_bytes: self.fetch_bytes,
        };
        let (topic, offsets) = (
            (&*name.topic, self.partition.topic_id),
            [(name.partition, offset)],
        );
        let limit = self.options.leader_timeout;
        let mut results = self
            .client
            .fetch_batches(leader, topic, &offsets, &settings, limit)
            .await?;
        results
            .remove(&name.partition)
            .unwrap_or_else(|| Err(no_records(offset)))
    }
}

/// Returns the retriable error for an empty response. The client is throttled, or the high
/// watermark of a new leader is behind.
fn no_records(offset: i64) -> ClientError {
    let message = format!("the leader returns no records at offset {offset}");
    ApiError::new(ErrorCode::OffsetNotAvailable, Some(&message)).into()
}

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
/// Number of attempts up to which empty responses are retried even after the leader timeout.
const THROTTLED_ATTEMPTS_MAX: u32 = 10;

/// The range of a search in one partition, as its leader reports it.
struct PartitionRange {
    offsets: SearchOffsets,
    /// Offset at which the range would end with `read_uncommitted`.
    uncommitted_end: i64,
}

impl PartitionRange {
    fn apply_to(&self, partition: &mut PartitionSearch) {
        // The offsets of the cursor take precedence, so that all pages cover the same range.
        partition.offsets.get_or_insert(self.offsets);
        partition.ends_at_open_transaction = self.offsets.end < self.uncommitted_end;
    }
}

type Ranges = BTreeMap<TopicPartition, PartitionRange>;

/// Looks up the leaders, and the ranges that the cursor does not have.
pub(super) async fn open(
    client: &Client,
    request: &SearchRequest,
) -> Result<Vec<PartitionSearch>, OperationError> {
    let mut partitions = find_leaders(client, request).await?;

    if let Some(cursor) = &request.cursor {
        for (partition, (_, offsets)) in partitions.iter_mut().zip(&cursor.entries) {
            partition.offsets = *offsets;
        }
    }

    // A search with a cursor already has its ranges, but sends these requests too. They find all
    // unresponsive leaders within one timeout, whereas the fetches might wait for one after the
    // other.
    let by_leader = group_by_leader(&partitions);
    let mut lookups = Vec::new();
    for names in by_leader.values() {
        lookups.push(request.options.in_time(find_ranges(client, names, request)));
    }
    let results = join_all(lookups).await;
    let ranges_by_leader: BTreeMap<_, _> = by_leader.keys().copied().zip(results).collect();

    for partition in &mut partitions {
        let leader = partition.leader;
        match leader.and_then(|leader| ranges_by_leader.get(&leader)) {
            Some(Ok(ranges)) => {
                if let Some(range) = ranges.get(&partition.name) {
                    range.apply_to(partition);
                }
            }
            Some(Err(error)) => partition.missing = Some(lookup_failure(leader, error)),
            None => partition.missing = Some(Missing::without_leader()),
        }
    }

    Ok(partitions)
}

/// Returns the names of the partitions of each leader. Omits the partitions without one.
fn group_by_leader(partitions: &[PartitionSearch]) -> BTreeMap<i32, Vec<TopicPartition>> {
    let mut by_leader: BTreeMap<i32, Vec<TopicPartition>> = BTreeMap::new();
    for partition in partitions {
        if let Some(leader) = partition.leader {
            let names = by_leader.entry(leader).or_default();
            names.push(partition.name.clone());
        }
    }
    by_leader
}

/// Describes a failed lookup of ranges, with the error code of the leader if there is one.
fn lookup_failure(leader: Option<i32>, error: &OperationError) -> Missing {
    match error {
        OperationError::Client(error) => Missing::failed(leader, error),
        _ => Missing::new(leader, error),
    }
}

/// Returns the requested partitions with their leaders, but without their ranges. Fails if a topic
/// or partition does not exist.
async fn find_leaders(
    client: &Client,
    request: &SearchRequest,
) -> Result<Vec<PartitionSearch>, OperationError> {
    let mut topics = BTreeMap::new();
    for name in topic_names(&request.partitions) {
        topics.insert(name, find_topic(client, name).await?);
    }

    let mut partitions = Vec::new();
    for name in &request.partitions {
        let no_partition = || OperationError::Invalid(format!("there is no partition {name}"));
        let topic = topics.get(&*name.topic).ok_or_else(no_partition)?;
        let metadata = topic.partition(name.partition).ok_or_else(no_partition)?;

        let partition =
            PartitionSearch::new(name.clone(), topic.id, metadata.leader, request.order);
        partitions.push(partition);
    }
    Ok(partitions)
}

/// Resolves the bounds of the request to the range of each partition.
async fn find_ranges(
    client: &Client,
    partitions: &[TopicPartition],
    request: &SearchRequest,
) -> Result<Ranges, OperationError> {
    let find = |bound, isolation| offsets(client, partitions, bound, isolation);
    let starts = find(request.from, request.options.isolation).await?;

    // The uncommitted ends are requested first, so that records that arrive between the two
    // requests are not taken for an open transaction.
    let uncommitted_ends = find(request.until, Isolation::ReadUncommitted).await?;
    let ends = match request.options.isolation {
        Isolation::ReadUncommitted => uncommitted_ends.clone(),
        isolation => find(request.until, isolation).await?,
    };

    // The three maps have the same partitions, and thus the same order.
    let mut ranges = Ranges::new();
    let both_ends = ends.into_values().zip(uncommitted_ends.into_values());
    for ((name, start), (end, uncommitted_end)) in starts.into_iter().zip(both_ends) {
        // The bounds can be reversed in a partition, for example if the start is after the last
        // stable offset. The range is then empty.
        let end = end.max(start);
        let position = match request.order {
            Order::NewestFirst => end,
            Order::OldestFirst => start,
        };
        let range = PartitionRange {
            offsets: SearchOffsets {
                start,
                position,
                end,
            },
            uncommitted_end,
        };
        ranges.insert(name, range);
    }
    Ok(ranges)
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
    pub async fn fetch(mut self) -> Result<Option<FetchedBatches>, ClientError> {
        let deadline = Instant::now() + self.options.leader_timeout;
        let offset = self.partition.fetch_offset();

        let mut attempts = 0;
        loop {
            attempts += 1;
            let error = match self.attempt(offset).await {
                Ok(fetched) => return Ok(Some(fetched)),
                Err(error) => error,
            };

            if error.code() == Some(ErrorCode::OffsetOutOfRange)
                && let Some(log_start_offset) = self.log_start_offset().await
                && log_start_offset > offset
            {
                self.partition.skip_deleted(log_start_offset);
                return Ok(None);
            }

            // A throttled client gets empty responses, which `attempt` reports as
            // OFFSET_NOT_AVAILABLE. A single throttle time can exceed the leader timeout, so these
            // responses get a minimum number of attempts.
            let may_be_throttled = error.code() == Some(ErrorCode::OffsetNotAvailable)
                && attempts < THROTTLED_ATTEMPTS_MAX;
            let has_timed_out = Instant::now() >= deadline && !may_be_throttled;
            if !error.is_temporary() || has_timed_out {
                return Err(error);
            }

            sleep(RETRY_BACKOFF).await;
            self.refresh_leader().await?;
        }
    }

    /// Looks up the log start offset. Returns `None` if the lookup fails.
    async fn log_start_offset(&self) -> Option<i64> {
        let name = &self.partition.name;
        let lookup = offsets(
            self.client,
            slice::from_ref(name),
            Bound::At(Position::Earliest),
            Isolation::ReadUncommitted,
        );
        let starts = self.options.in_time(lookup).await.ok()?;
        starts.get(name).copied()
    }

    /// Looks up the current leader. Fails if the topic was deleted, even if it has been created
    /// again.
    async fn refresh_leader(&mut self) -> Result<(), ClientError> {
        let name = &self.partition.name;
        let deleted = || {
            let message = format!("topic {} was deleted", name.topic);
            ClientError::from(ApiError::new(ErrorCode::UnknownTopicId, Some(&message)))
        };

        let topic = match self.options.in_time(self.client.topic(&name.topic)).await {
            Ok(topic) => topic,
            Err(error) if error.code() == Some(ErrorCode::UnknownTopicOrPartition) => {
                return Err(deleted());
            }
            // The next attempt goes to the previous leader.
            Err(_) => return Ok(()),
        };
        if topic.id != self.partition.topic_id {
            return Err(deleted());
        }

        self.partition.leader = topic.leader(name.partition).ok();
        Ok(())
    }

    /// Fetches at `offset` once. A response without records is an error.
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
        let topic = (&*name.topic, self.partition.topic_id);
        let offsets = [(name.partition, offset)];
        let timeout = self.options.leader_timeout;

        let mut results = self
            .client
            .fetch_batches(leader, topic, &offsets, &settings, timeout)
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

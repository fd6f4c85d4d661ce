//! ListOffsets, versions 1-11: finds the offset for a timestamp or a special value.
//!
//! | timestamp | since version | result |
//! |---|---|---|
//! | -1 latest | 1 | last stable offset, high watermark or log end offset, by type of client |
//! | -2 earliest | 1 | log start offset |
//! | -4 earliest local | 8 | first offset on the disk |
//! | -3 max timestamp | 7 | offset of the local record with the largest timestamp |
//! | -5 latest tiered | 9 | last offset in remote storage |
//! | -6 earliest pending upload | 11 | first committed offset that is not in remote storage |
//! | a timestamp | 1 | first record with at least this timestamp |
//!
//! Version 2 adds READ_COMMITTED, 4 leader epochs, 5 OFFSET_NOT_AVAILABLE, 10 a timeout for lookups
//! in tiered storage.
//!
//! A request is answered at once if it is small and all data is in memory. Otherwise all of its
//! lookups start again in `Lookup::respond_waiting`, which may wait for the disk and for remote
//! storage. The *tiered end* of a log is the offset below which remote storage has all records.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;
use std::time::Duration;

use futures::{FutureExt as _, StreamExt as _, stream};
use kafka_protocol::messages::list_offsets_request::{ListOffsetsPartition, ListOffsetsTopic};
use kafka_protocol::messages::list_offsets_response::{
    ListOffsetsPartitionResponse, ListOffsetsTopicResponse,
};
use kafka_protocol::messages::{ListOffsetsRequest, ListOffsetsResponse, TopicName};
use ottla_base::ErrorCode;
use ottla_config::{Settings, keys};
use ottla_metadata::Image;
use ottla_replica::{Partition, ReplicaError};
use ottla_storage::{Blocking, FoundTimestamp, Log, StorageError};
use tokio::time::{Instant, timeout_at};

use super::partition_lookup;
use crate::authorizer::{Operation, Resource};
use crate::{Ctx, MaybeReady};

const LATEST: i64 = -1;
const EARLIEST: i64 = -2;
const MAX_TIMESTAMP: i64 = -3;
const EARLIEST_LOCAL: i64 = -4;
const LATEST_TIERED: i64 = -5;
const EARLIEST_PENDING_UPLOAD: i64 = -6;

/// Replica ids of consumers, and of debugging tools that can read any replica.
const CONSUMER: i32 = -1;
const DEBUGGING: i32 = -2;

const READ_COMMITTED: i8 = 1;

/// First versions with leader epochs, and with the error OFFSET_NOT_AVAILABLE.
const LEADER_EPOCH_FROM: i16 = 4;
const OFFSET_NOT_AVAILABLE_FROM: i16 = 5;

/// Requests with more partitions than this yield to other tasks between lookups, each of which may
/// read a large batch.
const IMMEDIATE_PARTITIONS_MAX: usize = 64;
/// Maximum number of concurrent lookups of a request in tiered partitions. Tiered storage limits
/// their memory.
const TIERED_LOOKUPS_MAX: usize = 256;

pub fn handle(ctx: &Ctx, mut request: ListOffsetsRequest) -> MaybeReady<ListOffsetsResponse> {
    let lookup = Lookup::new(ctx, &mut request);
    let topics = request.topics;
    let partitions: usize = topics.iter().map(|topic| topic.partitions.len()).sum();

    if partitions <= IMMEDIATE_PARTITIONS_MAX
        && let Some(response) = lookup.try_respond(&topics)
    {
        return MaybeReady::Now(response);
    }

    MaybeReady::later(Arc::new(lookup).respond_waiting(topics))
}

/// An offset with the timestamp and leader epoch of its record; −1 if unknown.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct ListedOffset {
    timestamp: i64,
    offset: i64,
    leader_epoch: i32,
}

const NO_OFFSET: ListedOffset = ListedOffset {
    timestamp: -1,
    offset: -1,
    leader_epoch: -1,
};

/// Outcome of a lookup in the local log.
enum Attempt {
    Done(Result<ListedOffset, ErrorCode>),
    /// The lookup needs remote storage, or it needs the disk or decompression and may not block.
    MustWait,
}

/// The parameters of a request that apply to all of its partitions.
struct Lookup {
    ctx: Ctx,
    image: Arc<Image>,
    replica_id: i32,
    isolation_level: i8,
    /// Time limit of the lookups in remote storage, or 0 for the limit of the broker.
    timeout_ms: i32,
    /// Partitions that the request names more than once. The response has each of them once, with
    /// an error.
    duplicates: HashMap<TopicName, HashSet<i32>>,
}

/// The checks that depend on the topic name. They run once for all partitions, because the name may
/// be long.
#[derive(Clone, Copy)]
struct CheckedTopic<'a> {
    is_allowed: bool,
    duplicates: Option<&'a HashSet<i32>>,
}

/// A lookup by timestamp that may need remote storage.
struct TieredLookup {
    /// Positions of the topic and of the partition in the response.
    topic_position: usize,
    partition_position: usize,
    partition: Arc<Partition>,
    requested: ListOffsetsPartition,
}

impl Lookup {
    /// Removes the repeated partitions from the request, so that the response has each of them
    /// once.
    fn new(ctx: &Ctx, request: &mut ListOffsetsRequest) -> Self {
        let duplicates = remove_duplicates(&mut request.topics);

        Self {
            ctx: ctx.clone(),
            image: ctx.image(),
            replica_id: request.replica_id.0,
            isolation_level: request.isolation_level,
            timeout_ms: request.timeout_ms,
            duplicates,
        }
    }

    /// Responds without blocking. Returns `None` if data of a partition is not in memory or must be
    /// decompressed.
    fn try_respond(&self, topics: &[ListOffsetsTopic]) -> Option<ListOffsetsResponse> {
        let mut responses = Vec::with_capacity(topics.len());
        for topic in topics {
            let checked = self.check_topic(&topic.name);

            let mut partitions = Vec::with_capacity(topic.partitions.len());
            for requested in &topic.partitions {
                let found = match self.partition(&topic.name, requested, checked) {
                    Ok(partition) => {
                        match self.find_local(&partition, requested, Blocking::Forbidden) {
                            Attempt::Done(found) => found,
                            Attempt::MustWait => return None,
                        }
                    }
                    Err(error) => Err(error),
                };
                partitions.push(self.partition_response(requested.partition_index, found));
            }

            responses.push(topic_response(topic.name.clone(), partitions));
        }

        Some(ListOffsetsResponse::default().with_topics(responses))
    }

    /// Like [`Self::try_respond`], but waits for the disk, for decompression and for remote
    /// storage. Partitions that are not tiered are looked up sequentially, so they hold at most one
    /// batch in memory. The lookups in tiered partitions overlap (KIP-1075).
    async fn respond_waiting(
        self: Arc<Self>,
        topics: Vec<ListOffsetsTopic>,
    ) -> ListOffsetsResponse {
        let mut responses = Vec::with_capacity(topics.len());
        let mut tiered = Vec::new();

        for topic in topics {
            let checked = self.check_topic(&topic.name);

            let mut partitions = Vec::with_capacity(topic.partitions.len());
            for requested in topic.partitions {
                tokio::task::yield_now().await;

                let index = requested.partition_index;
                let found = match self.partition(&topic.name, &requested, checked) {
                    Ok(partition) if may_need_remote(&partition, &requested) => {
                        tiered.push(TieredLookup {
                            topic_position: responses.len(),
                            partition_position: partitions.len(),
                            partition,
                            requested,
                        });
                        // The result of the lookup replaces this error if it arrives in time.
                        Err(ErrorCode::RequestTimedOut)
                    }
                    Ok(partition) => self.clone().find_waiting(partition, requested).await,
                    Err(error) => Err(error),
                };
                partitions.push(self.partition_response(index, found));
            }

            responses.push(topic_response(topic.name, partitions));
        }

        self.run_tiered_lookups(tiered, &mut responses).await;
        ListOffsetsResponse::default().with_topics(responses)
    }

    /// Runs the lookups concurrently. `responses` has a timeout error in the place of each. A
    /// lookup that finishes before the deadline replaces its error.
    async fn run_tiered_lookups(
        &self,
        lookups: Vec<TieredLookup>,
        responses: &mut [ListOffsetsTopicResponse],
    ) {
        let mut searches = Vec::with_capacity(lookups.len());
        for lookup in lookups {
            let position = (lookup.topic_position, lookup.partition_position);
            let search = self.find_tiered(lookup.partition, lookup.requested);
            searches.push(search.map(move |response| (position, response)));
        }

        let mut searches = stream::iter(searches).buffer_unordered(TIERED_LOOKUPS_MAX);
        let deadline = Instant::now() + self.tiered_timeout();
        while let Ok(Some((position, response))) = timeout_at(deadline, searches.next()).await {
            let (topic_position, partition_position) = position;
            responses[topic_position].partitions[partition_position] = response;
        }
    }

    fn tiered_timeout(&self) -> Duration {
        let timeout_ms = if self.timeout_ms > 0 {
            i64::from(self.timeout_ms)
        } else {
            let config = self.ctx.node.replicas.config();
            config.get(keys::REMOTE_LIST_OFFSETS_REQUEST_TIMEOUT_MS)
        };

        // The broker's setting has 64 bits. It is limited to the range of the request's field,
        // about 25 days, so that the deadline cannot overflow.
        Duration::from_millis(timeout_ms.min(i32::MAX.into()).unsigned_abs())
    }

    /// Looks up a timestamp in a partition with tiered storage, in remote storage if necessary.
    async fn find_tiered(
        &self,
        partition: Arc<Partition>,
        requested: ListOffsetsPartition,
    ) -> ListOffsetsPartitionResponse {
        // The local attempt cannot find the record, but reports errors such as a wrong leader
        // before a download starts.
        let found = match self.find_local(&partition, &requested, Blocking::Forbidden) {
            Attempt::Done(found) => found,
            Attempt::MustWait => {
                let record = partition.offset_for_timestamp(requested.timestamp).await;

                // The leader and the visible offsets may have changed during the search, so its
                // result passes through the same checks as that of a local search.
                let finished_search = |_: &Log| record;
                self.resolve(&partition, &requested, finished_search)
                    .map_err(|error| error.code())
            }
        };

        self.partition_response(requested.partition_index, found)
    }

    /// Looks up an offset in the local log. If that would block, repeats the lookup on a thread
    /// that may wait for the disk.
    async fn find_waiting(
        self: Arc<Self>,
        partition: Arc<Partition>,
        requested: ListOffsetsPartition,
    ) -> Result<ListedOffset, ErrorCode> {
        if let Attempt::Done(found) = self.find_local(&partition, &requested, Blocking::Forbidden) {
            return found;
        }

        let looked_up = partition.clone();
        let find = move |_: &Log| {
            self.ctx
                .run_timed(|| self.find_local(&looked_up, &requested, Blocking::Allowed))
        };

        match partition.cold_read(find).await {
            Some(Attempt::Done(found)) => found,
            // The lookup has panicked, or reports that it must wait although it may block.
            None | Some(Attempt::MustWait) => Err(ErrorCode::UnknownServerError),
        }
    }

    fn check_topic(&self, topic: &TopicName) -> CheckedTopic<'_> {
        let is_allowed = self
            .ctx
            .authorize(Operation::Describe, Resource::Topic, topic);
        CheckedTopic {
            is_allowed,
            duplicates: self.duplicates.get(topic),
        }
    }

    /// Validates the entry of a partition in the request, and returns the local replica.
    fn partition(
        &self,
        topic: &TopicName,
        requested: &ListOffsetsPartition,
        checked: CheckedTopic<'_>,
    ) -> Result<Arc<Partition>, ErrorCode> {
        if !checked.is_allowed {
            return Err(ErrorCode::TopicAuthorizationFailed);
        }

        let index = requested.partition_index;
        // The isolation level matters only for consumers. 0 is READ_UNCOMMITTED.
        let is_isolation_unknown =
            self.replica_id == CONSUMER && !matches!(self.isolation_level, 0 | READ_COMMITTED);
        let is_duplicate = checked
            .duplicates
            .is_some_and(|indexes| indexes.contains(&index));
        if is_isolation_unknown || is_duplicate {
            return Err(ErrorCode::InvalidRequest);
        }

        if !is_supported(requested.timestamp, self.ctx.api_version) {
            return Err(ErrorCode::UnsupportedVersion);
        }

        partition_lookup::by_name(&self.ctx, &self.image, topic, index)
    }

    /// Looks up an offset without using remote storage.
    fn find_local(
        &self,
        partition: &Partition,
        requested: &ListOffsetsPartition,
        blocking: Blocking,
    ) -> Attempt {
        let search = |log: &Log| search_local_log(log, requested.timestamp, blocking);
        match self.resolve(partition, requested, search) {
            Ok(offset) => Attempt::Done(Ok(offset)),
            Err(error) if error.would_block() => Attempt::MustWait,
            Err(error) => {
                error.log_failed_read();
                Attempt::Done(Err(error.code()))
            }
        }
    }

    /// Returns the offset for a timestamp or a special value. Calls `search` if that needs the
    /// timestamps of records.
    fn resolve(
        &self,
        partition: &Partition,
        requested: &ListOffsetsPartition,
        search: impl FnOnce(&Log) -> Result<Option<FoundTimestamp>, ReplicaError>,
    ) -> Result<ListedOffset, ReplicaError> {
        if self.replica_id == DEBUGGING {
            partition.check_epoch(requested.current_leader_epoch)?;
        } else {
            partition.check_leader(requested.current_leader_epoch)?;
        }

        let log = partition.log();
        let is_consumer = self.replica_id == CONSUMER;
        // The high watermark of a new leader can be lower than that of its predecessor, so
        // consumers could see offsets go backwards (KIP-207). The check must precede the read of
        // `bound`, but its error is returned only for the results that depend on `bound`.
        let offsets_available = if is_consumer {
            partition.check_offsets_available()
        } else {
            Ok(())
        };
        let bound = match (is_consumer, self.isolation_level) {
            (false, _) => log.log_end_offset(),
            (true, READ_COMMITTED) => log.last_stable_offset(),
            (true, _) => log.high_watermark(),
        };

        match requested.timestamp {
            LATEST => {
                offsets_available?;
                Ok(ListedOffset {
                    timestamp: -1,
                    offset: bound,
                    leader_epoch: partition.leader_epoch(),
                })
            }
            EARLIEST => Ok(with_epoch(&log, log.log_start_offset())),
            EARLIEST_LOCAL => Ok(with_epoch(&log, log.local_start_offset())),
            LATEST_TIERED => Ok(latest_tiered(partition, &log)),
            EARLIEST_PENDING_UPLOAD => Ok(earliest_pending_upload(&log)),
            _ => {
                if let Some(record) = search(&log)?
                    && record.offset < bound
                {
                    return Ok(ListedOffset {
                        timestamp: record.timestamp,
                        offset: record.offset,
                        leader_epoch: record.leader_epoch,
                    });
                }

                // Records at or after `bound` are invisible to this client. If the high watermark
                // of a new leader still lags, the result is an error instead.
                offsets_available?;
                Ok(NO_OFFSET)
            }
        }
    }

    fn partition_response(
        &self,
        index: i32,
        found: Result<ListedOffset, ErrorCode>,
    ) -> ListOffsetsPartitionResponse {
        let version = self.ctx.api_version;
        let (error, found) = match found {
            Ok(found) => (ErrorCode::None, found),
            Err(ErrorCode::OffsetNotAvailable) if version < OFFSET_NOT_AVAILABLE_FROM => {
                (ErrorCode::LeaderNotAvailable, NO_OFFSET)
            }
            Err(error) => (error, NO_OFFSET),
        };
        let leader_epoch = if version >= LEADER_EPOCH_FROM {
            found.leader_epoch
        } else {
            -1
        };

        ListOffsetsPartitionResponse::default()
            .with_partition_index(index)
            .with_error_code(error.code())
            .with_timestamp(found.timestamp)
            .with_offset(found.offset)
            .with_leader_epoch(leader_epoch)
    }
}

/// Keeps only the first entry of each partition. Returns the partitions that had more.
fn remove_duplicates(topics: &mut [ListOffsetsTopic]) -> HashMap<TopicName, HashSet<i32>> {
    let mut seen: HashMap<TopicName, HashSet<i32>> = HashMap::new();
    let mut duplicates: HashMap<TopicName, HashSet<i32>> = HashMap::new();

    for topic in topics {
        let seen_indexes = seen.entry(topic.name.clone()).or_default();
        let repeated: Vec<i32> = topic
            .partitions
            .extract_if(.., |requested| {
                !seen_indexes.insert(requested.partition_index)
            })
            .map(|requested| requested.partition_index)
            .collect();

        if !repeated.is_empty() {
            duplicates
                .entry(topic.name.clone())
                .or_default()
                .extend(repeated);
        }
    }

    duplicates
}

fn topic_response(
    name: TopicName,
    partitions: Vec<ListOffsetsPartitionResponse>,
) -> ListOffsetsTopicResponse {
    ListOffsetsTopicResponse::default()
        .with_name(name)
        .with_partitions(partitions)
}

/// Returns whether this is a lookup by timestamp in a partition with tiered storage.
fn may_need_remote(partition: &Partition, requested: &ListOffsetsPartition) -> bool {
    requested.timestamp >= 0 && partition.log().config().remote.is_some()
}

/// Returns whether this version supports the timestamp. Negative timestamps are special values that
/// were added over time; an unknown one comes from a newer client.
fn is_supported(timestamp: i64, version: i16) -> bool {
    match timestamp {
        0.. | LATEST | EARLIEST => true,
        MAX_TIMESTAMP => version >= 7,
        EARLIEST_LOCAL => version >= 8,
        LATEST_TIERED => version >= 9,
        EARLIEST_PENDING_UPLOAD => version >= 11,
        _ => false,
    }
}

/// Returns an offset with its leader epoch, and without a timestamp.
fn with_epoch(log: &Log, offset: i64) -> ListedOffset {
    ListedOffset {
        timestamp: -1,
        offset,
        leader_epoch: log.epoch_of(offset).unwrap_or(-1),
    }
}

/// Returns the last offset in remote storage.
fn latest_tiered(partition: &Partition, log: &Log) -> ListedOffset {
    if log.tiered_end() > log.log_start_offset() {
        return with_epoch(log, log.tiered_end() - 1);
    }

    // Remote storage has no records of the log: none were copied, or all have been deleted. Like
    // Kafka, this still returns the last offset that was copied.
    let copied_end = partition.remote_stats().map_or(0, |stats| stats.copied_end);
    let end = copied_end.min(log.tiered_end());

    // If nothing was copied, `end` is 0. The offset is then -1, which means that there is none.
    ListedOffset {
        offset: end - 1,
        ..NO_OFFSET
    }
}

/// Returns the first committed offset that is not in remote storage yet, if there is one.
fn earliest_pending_upload(log: &Log) -> ListedOffset {
    if log.config().remote.is_none() {
        return NO_OFFSET;
    }

    // The tiered end can be below the first local offset, for example while it is still 0 because
    // nothing has been copied. Only local records can be uploaded.
    let offset = log.tiered_end().max(log.local_start_offset());
    if offset < log.high_watermark() {
        with_epoch(log, offset)
    } else {
        NO_OFFSET
    }
}

/// Finds the record for a timestamp or for [`MAX_TIMESTAMP`] in the local segments.
fn search_local_log(
    log: &Log,
    timestamp: i64,
    blocking: Blocking,
) -> Result<Option<FoundTimestamp>, ReplicaError> {
    if timestamp == MAX_TIMESTAMP {
        return Ok(log.max_timestamp_offset(blocking)?);
    }

    // In a tiered log, the record may be in remote storage. Only `Lookup::find_tiered` can wait for
    // that.
    if log.config().remote.is_some() {
        return Err(StorageError::WouldBlock.into());
    }

    Ok(log.offset_for_timestamp(timestamp, blocking)?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn special_timestamps_need_their_version() {
        // Timestamp, and the first version that supports it.
        for (timestamp, from) in [
            (0, 1),
            (LATEST, 1),
            (EARLIEST, 1),
            (-3, 7),
            (-4, 8),
            (-5, 9),
            (-6, 11),
            (-7, 12),
        ] {
            for version in 1..=11 {
                assert_eq!(
                    is_supported(timestamp, version),
                    version >= from,
                    "{timestamp} {version}"
                );
            }
        }
    }
}

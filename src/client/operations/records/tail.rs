//! Live tail: the new records of a topic that match a filter, sampled to a rate that a person can
//! follow.
//!
//! Each leader has one Fetch request at a time, in a task of its own, so a leader that does not
//! respond delays no other.
//!
//! A partition starts at the position `Latest`. The task resolves such a position to an offset
//! before it fetches, and returns that offset even if the fetch fails. The tail stores it, so that
//! it misses no records that are written before the next attempt.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use ottla_base::{ErrorCode, TopicPartition};
use ottla_client::{Client, ClientError, ConsumerSettings, FetchedBatches, Position, Topic};
use serde::Serialize;
use tokio::task::{JoinSet, yield_now};
use tokio::time::{Instant, sleep, sleep_until};

use super::scan::{Scan, ScanError};
use super::{
    FoundRecord, METADATA_INTERVAL, Missing, RecordMatcher, ScanOptions, select_partitions,
};
use crate::OperationError;
use crate::lookup::find_topic;

/// Maximum rate of matches. Further matches are skipped.
const RECORDS_PER_SECOND: u32 = 100;
/// Limit for the matches that the caller has not taken yet. Further matches are skipped.
const QUEUED_BYTES_MAX: usize = 16 << 20;
const STATUS_INTERVAL: Duration = Duration::from_secs(1);
/// Time between two metadata requests while partitions are missing.
const METADATA_RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// Pause after each request to a leader. Together with the size of a response, it limits the load
/// on the leader.
const FETCH_PAUSE: Duration = Duration::from_millis(50);
const FETCH_BYTES_MAX: i32 = 4 << 20;
const FETCH_WAIT_MS: u16 = 500;

#[derive(Debug)]
pub enum TailEvent {
    Match(FoundRecord),
    /// Sent every second, even without new records.
    Status(TailStatus),
}

/// State of a live tail. The counts are totals since its start.
#[derive(Clone, Debug, Default, Serialize)]
pub struct TailStatus {
    /// Whether the start offsets of all partitions that are not missing are known, so that no later
    /// record is missed.
    pub is_ready: bool,
    /// Matches that sampling has left out.
    pub skipped: u64,
    pub undecodable: u64,
    /// Number of offsets between the positions of the tail and the high watermarks, as of the last
    /// responses.
    pub lag: u64,
    /// Partitions whose last request has failed, by index. They are tried again.
    pub missing: BTreeMap<i32, Missing>,
}

/// Fetch state of one partition.
struct TailPartition {
    /// `Latest` or `Earliest` until the leader has returned that offset.
    position: Position,
    lag: u64,
    is_in_flight: bool,
    /// Time of the last response with records. Leaders fill a response in request order, so the
    /// partition that has waited longest comes first in a request.
    last_data: Instant,
}

/// A partition that goes into the next request to its leader.
struct IdlePartition {
    index: i32,
    position: Position,
    last_data: Instant,
}

/// The contents of a Fetch response by partition index.
type PartitionResults = BTreeMap<i32, Result<FetchedBatches, ClientError>>;

/// Result of a task.
enum Completed {
    Metadata(Result<Topic, ClientError>),
    Fetch {
        leader: i32,
        /// Requested positions by partition index. Those that could be resolved are offsets.
        positions: Vec<(i32, Position)>,
        result: Result<PartitionResults, ClientError>,
    },
}

/// The batches that a Fetch response has for one partition.
struct PartitionData {
    index: i32,
    fetch_offset: i64,
    fetched: FetchedBatches,
}

/// A running live tail. Dropping it cancels its requests.
pub struct Tail {
    client: Arc<Client>,
    options: ScanOptions,
    topic: Arc<Topic>,
    /// Whether partitions that are added to the topic are read too.
    is_whole_topic: bool,
    partitions: BTreeMap<i32, TailPartition>,

    tasks: JoinSet<Completed>,
    /// Leaders with a Fetch request in flight.
    busy_leaders: BTreeSet<i32>,
    /// Time of the last metadata response, or `None` while a request is in flight.
    metadata_at: Option<Instant>,

    /// Matches that the caller has not taken yet.
    queue: VecDeque<FoundRecord>,
    sampler: Sampler,
    status: TailStatus,
    /// Time at which the next status is due.
    status_at: Instant,
}

impl Tail {
    /// Starts at the current end of the partitions with these indexes. An empty list selects all.
    /// Fails if the topic or a partition does not exist.
    pub async fn start(
        client: Arc<Client>,
        topic: &str,
        indexes: &[i32],
        options: ScanOptions,
    ) -> Result<Self, OperationError> {
        let topic = find_topic(&client, topic).await?;
        let now = Instant::now();

        let selected = select_partitions(std::slice::from_ref(&topic), indexes)?;
        let partitions = selected
            .into_iter()
            .map(|name| (name.partition, TailPartition::new(Position::Latest)));

        let mut tail = Self {
            partitions: partitions.collect(),
            client,
            options,
            topic: Arc::new(topic),
            is_whole_topic: indexes.is_empty(),
            tasks: JoinSet::new(),
            busy_leaders: BTreeSet::new(),
            metadata_at: Some(now),
            queue: VecDeque::new(),
            sampler: Sampler { full_at: now },
            status: TailStatus::default(),
            status_at: now + STATUS_INTERVAL,
        };
        tail.start_requests();
        Ok(tail)
    }

    /// Returns the next event. Fails if the matcher fails or the topic is deleted. If this method
    /// fails or is cancelled, drop the tail.
    pub async fn next<M: RecordMatcher>(&mut self, matcher: &mut M) -> Result<TailEvent, M::Error> {
        loop {
            if let Some(found) = self.queue.pop_front() {
                return Ok(TailEvent::Match(found));
            }

            if Instant::now() >= self.status_at {
                self.status_at = Instant::now() + STATUS_INTERVAL;
                return Ok(TailEvent::Status(self.current_status()));
            }

            self.start_requests();
            let completed = tokio::select! {
                Some(Ok(completed)) = self.tasks.join_next() => completed,
                () = sleep_until(self.status_at) => continue,
            };

            match completed {
                Completed::Metadata(topic) => self.accept_metadata(topic)?,
                Completed::Fetch {
                    leader,
                    positions,
                    result,
                } => {
                    for data in self.accept_fetch(leader, positions, result) {
                        self.scan(data, matcher).await?;
                    }
                }
            }
        }
    }

    fn current_status(&self) -> TailStatus {
        let mut status = self.status.clone();
        status.is_ready = self.partitions.iter().all(|(index, partition)| {
            matches!(partition.position, Position::Offset(_)) || status.missing.contains_key(index)
        });
        status.lag = self
            .partitions
            .values()
            .map(|partition| partition.lag)
            .fold(0, u64::saturating_add);
        status
    }

    /// Starts a metadata request if one is due, and a Fetch request for each leader that has none
    /// in flight.
    fn start_requests(&mut self) {
        self.refresh_metadata_if_due();

        let mut by_leader: BTreeMap<i32, Vec<IdlePartition>> = BTreeMap::new();
        for (&index, partition) in &mut self.partitions {
            let Ok(leader) = self.topic.leader(index) else {
                self.status.missing.insert(index, Missing::without_leader());
                continue;
            };
            if partition.is_in_flight || self.busy_leaders.contains(&leader) {
                continue;
            }

            partition.is_in_flight = true;
            let partitions = by_leader.entry(leader).or_default();
            partitions.push(IdlePartition {
                index,
                position: partition.position,
                last_data: partition.last_data,
            });
        }

        for (leader, mut partitions) in by_leader {
            partitions.sort_by_key(|partition| partition.last_data);
            let positions = partitions
                .into_iter()
                .map(|partition| (partition.index, partition.position))
                .collect();
            self.start_fetch(leader, positions);
        }
    }

    fn refresh_metadata_if_due(&mut self) {
        let interval = if self.status.missing.is_empty() {
            METADATA_INTERVAL
        } else {
            METADATA_RETRY_INTERVAL
        };
        let is_due = self.metadata_at.is_some_and(|at| at.elapsed() >= interval);
        if !is_due {
            return;
        }

        let client = self.client.clone();
        let topic = self.topic.clone();
        self.metadata_at = None;
        self.tasks
            .spawn(async move { Completed::Metadata(client.topic(&topic.name).await) });
    }

    fn start_fetch(&mut self, leader: i32, mut positions: Vec<(i32, Position)>) {
        let client = self.client.clone();
        let topic = self.topic.clone();
        let options = self.options.clone();

        self.busy_leaders.insert(leader);
        self.tasks.spawn(async move {
            let result = fetch(&client, &topic, leader, &mut positions, &options).await;
            sleep(FETCH_PAUSE).await;
            Completed::Fetch {
                leader,
                positions,
                result,
            }
        });
    }

    /// Applies a metadata response. Fails if the topic was deleted, even if it has been created
    /// again.
    fn accept_metadata(&mut self, topic: Result<Topic, ClientError>) -> Result<(), OperationError> {
        self.metadata_at = Some(Instant::now());

        let deleted = || OperationError::Failed(format!("topic {} was deleted", self.topic.name));
        let topic = match topic {
            Ok(topic) if topic.id == self.topic.id => topic,
            Ok(_) => return Err(deleted()),
            Err(error) if error.code() == Some(ErrorCode::UnknownTopicOrPartition) => {
                return Err(deleted());
            }
            // The Fetch requests report the outage.
            Err(_) => return Ok(()),
        };

        // All records of a new partition were written after the start of the tail.
        if self.is_whole_topic {
            for partition in &topic.partitions {
                let entry = self.partitions.entry(partition.index);
                entry.or_insert_with(|| TailPartition::new(Position::Earliest));
            }
        }

        self.topic = Arc::new(topic);
        Ok(())
    }

    /// Updates the positions and the missing partitions. Returns the data of the partitions that
    /// were fetched successfully.
    fn accept_fetch(
        &mut self,
        leader: i32,
        positions: Vec<(i32, Position)>,
        mut response: Result<PartitionResults, ClientError>,
    ) -> Vec<PartitionData> {
        self.busy_leaders.remove(&leader);

        let mut fetched = Vec::new();
        for (index, position) in positions {
            let Some(partition) = self.partitions.get_mut(&index) else {
                continue;
            };
            partition.position = position;
            partition.is_in_flight = false;

            let results = match &mut response {
                Ok(results) => results,
                Err(error) => {
                    let missing = Missing::failed(Some(leader), error);
                    self.status.missing.insert(index, missing);
                    continue;
                }
            };
            if let Some(result) = results.remove(&index) {
                fetched.extend(self.accept_partition(leader, index, result));
            }
        }
        fetched
    }

    /// Applies the part of a Fetch response for one partition. Returns its data, unless it has an
    /// error or its position is not resolved yet.
    fn accept_partition(
        &mut self,
        leader: i32,
        index: i32,
        result: Result<FetchedBatches, ClientError>,
    ) -> Option<PartitionData> {
        let partition = self.partitions.get_mut(&index)?;

        let fetched = match result {
            Ok(fetched) => fetched,
            Err(error) => {
                if error.code() == Some(ErrorCode::OffsetOutOfRange) {
                    // Retention or a truncation has removed the position. A tail shows new
                    // records, so it continues at the end.
                    partition.position = Position::Latest;
                }
                let missing = Missing::failed(Some(leader), &error);
                self.status.missing.insert(index, missing);
                return None;
            }
        };
        let Position::Offset(fetch_offset) = partition.position else {
            return None;
        };

        partition.advance(fetch_offset, &fetched);
        self.status.missing.remove(&index);
        Some(PartitionData {
            index,
            fetch_offset,
            fetched,
        })
    }

    /// Queues the matches among the fetched records, as far as the sampler and the size of the
    /// queue allow.
    async fn scan<M: RecordMatcher>(
        &mut self,
        data: PartitionData,
        matcher: &mut M,
    ) -> Result<(), M::Error> {
        let name = TopicPartition::new(self.topic.name.as_str(), data.index);
        let unread = data.fetch_offset..data.fetched.next_offset;
        let mut queued_bytes: usize = self.queue.iter().map(FoundRecord::memory_bytes).sum();

        for scanned in Scan::new(name, unread, &self.options, data.fetched.batches) {
            let found = match scanned {
                Ok(found) => found,
                Err(ScanError::Memory(error)) => return Err(OperationError::from(error).into()),
                Err(ScanError::Unreadable { offsets, .. }) => {
                    let count = offsets.end.max(offsets.start).abs_diff(offsets.start);
                    self.status.undecodable = self.status.undecodable.saturating_add(count);
                    // The batch may have been a compression bomb, and the response can have
                    // hundreds of them.
                    yield_now().await;
                    continue;
                }
            };

            let verdict = matcher.check(&found.consumed).await?;
            if verdict.is_undecodable {
                self.status.undecodable = self.status.undecodable.saturating_add(1);
            }
            if !verdict.is_match {
                continue;
            }

            if queued_bytes < QUEUED_BYTES_MAX && self.sampler.try_acquire(Instant::now()) {
                queued_bytes += found.memory_bytes();
                let detached = found
                    .detached(&self.options.memory)
                    .map_err(OperationError::from)?;
                self.queue.push_back(detached);
            } else {
                self.status.skipped += 1;
            }
        }
        Ok(())
    }
}

impl TailPartition {
    fn new(position: Position) -> Self {
        Self {
            position,
            lag: 0,
            is_in_flight: false,
            last_data: Instant::now(),
        }
    }

    /// Moves the position past the response to a fetch at `fetch_offset`.
    fn advance(&mut self, fetch_offset: i64, fetched: &FetchedBatches) {
        let lag = fetched.high_watermark.saturating_sub(fetched.next_offset);
        self.lag = u64::try_from(lag).unwrap_or(0);
        self.position = Position::Offset(fetched.next_offset);

        if fetched.next_offset > fetch_offset {
            self.last_data = Instant::now();
        }
    }
}

/// Replaces `positions` by their offsets, and waits for new records at them.
async fn fetch(
    client: &Client,
    topic: &Topic,
    leader: i32,
    positions: &mut [(i32, Position)],
    options: &ScanOptions,
) -> Result<PartitionResults, ClientError> {
    let name: Arc<str> = topic.name.as_str().into();
    let named = |index: i32| TopicPartition::new(name.clone(), index);

    let targets = positions
        .iter()
        .map(|(index, position)| (named(*index), *position))
        .collect();
    let resolved = options
        .in_time(client.find_positions(&targets, options.isolation))
        .await?;
    let mut offsets = Vec::new();
    for (index, position) in positions {
        if let Some(&offset) = resolved.get(&named(*index)) {
            *position = Position::Offset(offset);
            offsets.push((*index, offset));
        }
    }

    let settings = ConsumerSettings {
        isolation: options.isolation,
        reset: None,
        max_wait_ms: FETCH_WAIT_MS.into(),
        min_bytes: 1,
        max_bytes: FETCH_BYTES_MAX,
        partition_bytes: FETCH_BYTES_MAX,
    };
    let timeout = options.leader_timeout + Duration::from_millis(FETCH_WAIT_MS.into());
    client
        .fetch_batches(
            leader,
            (&topic.name, topic.id),
            &offsets,
            &settings,
            timeout,
        )
        .await
}

/// Token bucket that holds the records of one second. Instead of a number of tokens, it stores when
/// it will be full: each record postpones that time, and the bucket is empty when the time is a
/// second away.
struct Sampler {
    /// Time at which the bucket is full again.
    full_at: Instant,
}

impl Sampler {
    /// Takes the token for one record. Returns false if the bucket is empty.
    fn try_acquire(&mut self, now: Instant) -> bool {
        const SECOND: Duration = Duration::from_secs(1);

        let full_at = self.full_at.max(now) + SECOND / RECORDS_PER_SECOND;
        if full_at > now + SECOND {
            return false;
        }

        self.full_at = full_at;
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_records_above_the_rate_are_skipped() {
        let allowed = |count: u32, interval: Duration| {
            let start = Instant::now();
            let mut sampler = Sampler { full_at: start };
            (0..count)
                .filter(|i| sampler.try_acquire(start + interval * *i))
                .count()
        };

        assert_eq!(allowed(1000, Duration::from_millis(10)), 1000);
        assert_eq!(allowed(1000, Duration::ZERO), 100);
        assert_eq!(allowed(10_001, Duration::from_millis(1)), 1100);
    }
}

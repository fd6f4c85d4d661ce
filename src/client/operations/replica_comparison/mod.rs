//! Compares the replicas of partitions with ordinary Fetch requests, so it also works with Apache
//! Kafka's brokers.
//!
//! It finds differences that no checksum covers: missing batches, wrong offsets and leader epochs,
//! and different records at the same offset. `differences` has the rules.

mod differences;

use std::collections::VecDeque;
use std::time::Duration;

use bytes::Bytes;
use futures::future::join_all;
use ottla_base::{ErrorCode, TopicPartition};
use ottla_client::repairs::Offsets;
use ottla_client::{Client, ClientError, OffsetSpec, Partition, Topic};
use ottla_storage::batch::AnyBatch;
use serde::Serialize;
use tokio::time::{Instant, sleep};

pub use self::differences::DifferenceKind;
use self::differences::{Batch, Differences};
use crate::OperationError;

const CLEANUP_POLICY: &str = "cleanup.policy";
const FETCH_BYTES: i32 = 4 << 20;
/// Delay after a response without records. A broker sends one while it repairs them, and if a quota
/// is exceeded.
const RETRY_DELAY: Duration = Duration::from_millis(100);

/// Result of [`compare`].
#[derive(Debug, Default, Serialize)]
pub struct Comparison {
    /// Number of partitions with more than one replica.
    pub partitions: usize,
    pub read_bytes: u64,
    pub differences: Vec<Difference>,
    /// Replicas and offsets that were not compared, with the reason.
    pub unchecked: Vec<String>,
}

/// A range of offsets in which the replicas of a partition differ.
#[derive(Debug, PartialEq, Eq, Serialize)]
pub struct Difference {
    #[serde(flatten)]
    pub offsets: Offsets,
    pub kind: DifferenceKind,
    /// The replicas that lack the records, or that differ from the majority. Without a majority,
    /// the leader is the reference.
    pub brokers: Vec<i32>,
}

/// Compares the records below the high watermarks. Requires Read and DescribeConfigs on the topics.
pub async fn compare(client: &Client, topics: &[Topic]) -> Result<Comparison, OperationError> {
    let names: Vec<&str> = topics.iter().map(|topic| topic.name.as_str()).collect();
    let mut configs = client.topic_configs(&names, Some(CLEANUP_POLICY)).await?;

    let mut comparison = Comparison::default();
    for topic in topics {
        let policy = configs.remove(&topic.name).transpose()?.unwrap_or_default();
        let is_compacted = policy
            .iter()
            .filter_map(|entry| entry.value.as_deref())
            .any(|policy| policy.contains("compact"));

        let replicated = topic
            .partitions
            .iter()
            .filter(|partition| partition.replicas.len() > 1);
        for partition in replicated {
            compare_partition(client, topic, partition, is_compacted, &mut comparison).await?;
            comparison.partitions += 1;
        }
    }
    Ok(comparison)
}

/// Compares the replicas of one partition, and adds the result to `comparison`.
async fn compare_partition(
    client: &Client,
    topic: &Topic,
    partition: &Partition,
    is_compacted: bool,
    comparison: &mut Comparison,
) -> Result<(), ClientError> {
    let name = TopicPartition::new(topic.name.as_str(), partition.index);

    // The leader comes first, because it is the reference if there is no majority.
    let mut brokers = partition.replicas.clone();
    brokers.sort_by_key(|id| Some(*id) != partition.leader);
    let mut replicas: Vec<_> = brokers
        .iter()
        .map(|id| Replica::new(client, topic, &name, *id))
        .collect();

    let cluster = client.current_cluster().await;
    for replica in &mut replicas {
        if !cluster.nodes.contains_key(&replica.broker) {
            replica.failure = Some(Failure::Other("the broker is not running".to_owned()));
        }
    }

    let mut differences = Differences::new(name.clone(), is_compacted);
    compare_batches(&mut replicas, &mut differences).await?;
    supersede_by_new_records(&mut replicas, &mut differences).await?;

    for replica in replicas {
        comparison.read_bytes += replica.read_bytes;

        let broker = replica.broker;
        let offset = replica.next_offset;
        let reason = match replica.failure {
            None if partition.isr.contains(&broker) => continue,
            None => "the replica is not in sync".to_owned(),
            Some(Failure::Damaged) => {
                differences.add(DifferenceKind::Damaged, offset..offset + 1, vec![broker]);
                "the replica is damaged".to_owned()
            }
            Some(Failure::Other(reason)) => reason,
        };
        let unchecked = format!("{name} on broker {broker} from offset {offset}: {reason}");
        comparison.unchecked.push(unchecked);
    }

    differences.finish(comparison);
    Ok(())
}

/// Reads the replicas in step, and compares the batches that start at the same offset.
async fn compare_batches(
    replicas: &mut [Replica<'_>],
    differences: &mut Differences,
) -> Result<(), ClientError> {
    loop {
        if replicas.iter().any(Replica::needs_fetch) {
            let results = join_all(replicas.iter_mut().map(Replica::fill)).await;
            results.into_iter().collect::<Result<(), _>>()?;
        }

        let lowest_offset = replicas
            .iter()
            .filter_map(|replica| replica.batches.front())
            .map(|batch| batch.offsets.start)
            .min();
        let Some(offset) = lowest_offset else {
            return Ok(());
        };

        let mut copies = Vec::new();
        for replica in replicas.iter_mut() {
            let batch = replica
                .batches
                .pop_front_if(|batch| batch.offsets.start == offset);
            // A replica without the batch counts only if its log covers the offset. One that lags,
            // has failed or has deleted the offset by retention is not missing anything.
            if batch.is_some() || replica.should_contain(offset) {
                copies.push((replica.broker, batch));
            }
        }
        differences.compare(&copies);
    }
}

/// Reads the records that were appended during the comparison, while a compacted topic has keys
/// whose latest known record only some replicas contain.
///
/// The comparison stops at the high watermark of the first response. A producer may since have
/// written a key again, and the cleaner of one replica may have removed the older record before the
/// comparison read it. Without the new record, that would look like a loss.
async fn supersede_by_new_records(
    replicas: &mut [Replica<'_>],
    differences: &mut Differences,
) -> Result<(), ClientError> {
    for replica in replicas {
        if replica.failure.is_some() {
            continue;
        }

        // The next response sets the end to the current high watermark.
        replica.end_offset = None;
        while differences.has_missing_keys() && replica.needs_fetch() {
            replica.fill().await?;
            for batch in replica.batches.drain(..) {
                differences.supersede_keys(&batch);
            }
        }
    }
    Ok(())
}

/// Reads the batches of one replica in order.
struct Replica<'a> {
    client: &'a Client,
    topic: &'a Topic,
    name: &'a TopicPartition,
    broker: i32,

    /// Batches that have been fetched, but not compared yet.
    batches: VecDeque<Batch>,
    /// Log start offset in the latest response.
    start_offset: i64,
    next_offset: i64,
    /// High watermark in the first response.
    end_offset: Option<i64>,
    read_bytes: u64,
    /// Reason why the replica cannot be read from `next_offset` on.
    failure: Option<Failure>,
}

enum Failure {
    Damaged,
    Other(String),
}

/// The result of one fetch from a replica.
struct Fetched {
    /// The log start offset, or a later offset if the records before it are only in remote storage.
    start_offset: i64,
    high_watermark: i64,
    batches: Bytes,
}

impl<'a> Replica<'a> {
    fn new(client: &'a Client, topic: &'a Topic, name: &'a TopicPartition, broker: i32) -> Self {
        Self {
            client,
            topic,
            name,
            broker,
            batches: VecDeque::new(),
            start_offset: 0,
            next_offset: 0,
            end_offset: None,
            read_bytes: 0,
            failure: None,
        }
    }

    fn needs_fetch(&self) -> bool {
        self.batches.is_empty() && self.failure.is_none() && !self.has_reached_end()
    }

    fn has_reached_end(&self) -> bool {
        self.end_offset.is_some_and(|end| self.next_offset >= end)
    }

    /// Returns whether the offset is in the part of the log that has been read.
    fn should_contain(&self, offset: i64) -> bool {
        (self.start_offset..self.next_offset).contains(&offset)
    }

    /// Fetches until the replica has a batch, or has reached its end. Only a denial is an error.
    async fn fill(&mut self) -> Result<(), ClientError> {
        let deadline = Instant::now() + self.client.settings().request_timeout;
        while self.needs_fetch() {
            match self.client.retry(|| self.fetch()).await {
                Ok(fetched) => self.accept(fetched),
                Err(error) => match error.code() {
                    Some(ErrorCode::TopicAuthorizationFailed) => return Err(error),
                    Some(ErrorCode::CorruptMessage) => self.failure = Some(Failure::Damaged),
                    _ => self.failure = Some(Failure::Other(error.to_string())),
                },
            }

            if self.needs_fetch() {
                sleep(RETRY_DELAY).await;
                if Instant::now() >= deadline {
                    self.failure = Some(Failure::Other("the broker returns no records".to_owned()));
                }
            }
        }
        Ok(())
    }

    /// Advances the replica by the result of a fetch.
    fn accept(&mut self, fetched: Fetched) {
        self.start_offset = self.start_offset.max(fetched.start_offset);
        self.end_offset.get_or_insert(fetched.high_watermark);
        self.add_batches(fetched.batches);

        // The log start offset may have passed the batches during the request.
        self.next_offset = self.next_offset.max(fetched.start_offset);
    }

    /// Fetches the next batches. Skips the records that are not on the disk.
    async fn fetch(&self) -> Result<Fetched, ClientError> {
        let fetch_at = |offset| self.fetch_at(offset);
        let log_start_offset = || {
            self.client
                .replica_offset(self.broker, self.name, OffsetSpec::Earliest)
        };

        match fetch_retained(self.next_offset, fetch_at, log_start_offset).await {
            Err(error) if error.code() == Some(ErrorCode::ReplicaNotAvailable) => {
                self.fetch_first_local().await
            }
            result => result,
        }
    }

    /// Skips the records in remote storage, which all replicas share, and fetches those after them.
    async fn fetch_first_local(&self) -> Result<Fetched, ClientError> {
        let local_start_offset = self
            .client
            .replica_offset(self.broker, self.name, OffsetSpec::EarliestLocal)
            .await?;
        let offset = local_start_offset.max(self.next_offset);

        let mut fetched = self.fetch_at(offset).await?;
        fetched.start_offset = fetched.start_offset.max(offset);
        Ok(fetched)
    }

    async fn fetch_at(&self, offset: i64) -> Result<Fetched, ClientError> {
        let index = self.name.partition;
        let response = self
            .client
            .fetch_replica(self.broker, self.topic, index, offset, FETCH_BYTES)
            .await?;

        Ok(Fetched {
            start_offset: response.log_start_offset,
            high_watermark: response.high_watermark,
            batches: response.batches,
        })
    }

    /// Queues the complete batches of a response. A batch with a wrong checksum or offset marks the
    /// replica as damaged.
    fn add_batches(&mut self, mut bytes: Bytes) {
        self.read_bytes += bytes.len() as u64;

        while !bytes.is_empty() && !self.has_reached_end() {
            let header = match AnyBatch::parse(&bytes) {
                Ok(header) if header.size_bytes() <= bytes.len() => header,
                _ => {
                    // The size limit of a fetch can cut off the last batch, which the next fetch
                    // then returns. A broker always sends the first batch whole, so an incomplete
                    // first batch is damaged.
                    let is_first = self.batches.is_empty();
                    self.failure = is_first.then_some(Failure::Damaged);
                    return;
                }
            };

            let batch_bytes = bytes.split_to(header.size_bytes());
            match Batch::new(header, batch_bytes) {
                Some(batch) if batch.offsets.end > self.next_offset => {
                    self.next_offset = batch.offsets.end;
                    self.batches.push_back(batch);
                }
                _ => {
                    self.failure = Some(Failure::Damaged);
                    return;
                }
            }
        }
    }
}

/// Fetches at `offset`. While retention has deleted the requested offset, repeats the request at
/// the log start offset.
async fn fetch_retained<T, F, S>(
    mut offset: i64,
    fetch: impl Fn(i64) -> F,
    start_offset: impl Fn() -> S,
) -> Result<T, ClientError>
where
    F: Future<Output = Result<T, ClientError>>,
    S: Future<Output = Result<i64, ClientError>>,
{
    loop {
        let error = match fetch(offset).await {
            Err(error) if error.code() == Some(ErrorCode::OffsetOutOfRange) => error,
            fetched => return fetched,
        };

        match start_offset().await? {
            start_offset if start_offset > offset => offset = start_offset,
            _ => return Err(error),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;
    use std::future::ready;

    use futures::FutureExt as _;
    use ottla_client::ApiError;

    use super::*;

    #[test]
    fn a_fetch_is_repeated_while_the_log_start_offset_advances() {
        let log_start = Cell::new(10);
        let fetch = |offset| {
            let is_in_range = (log_start.get()..100).contains(&offset);
            let error = ApiError::new(ErrorCode::OffsetOutOfRange, None);
            ready(is_in_range.then_some(offset).ok_or(error.into()))
        };
        // Retention deletes another segment after each of the first four responses.
        let start_offset = || ready(Ok(log_start.replace(50.min(log_start.get() + 10))));
        let fetched = |offset| {
            fetch_retained(offset, fetch, start_offset)
                .now_or_never()
                .unwrap()
        };

        assert_eq!(fetched(0).unwrap(), 50);
        assert_eq!(
            fetched(200).unwrap_err().code(),
            Some(ErrorCode::OffsetOutOfRange)
        );
    }
}

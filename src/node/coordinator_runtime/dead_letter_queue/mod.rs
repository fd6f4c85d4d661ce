//! Writer for the dead-letter queues of share groups (KIP-1191).
//! `ottla_replica::share::dead_letters` selects the records.
//!
//! A *dead letter* is a record that a consumer has rejected or that has reached the delivery limit.
//! The *source* is the partition that contains it, and the *queue* is the topic to which it is
//! reported. Afterwards the record is *archived*, that is, never delivered again, even if the write
//! to the queue has failed.
//!
//! `topic` checks the group's queue, `batch` builds the records, and `originals` reads their keys
//! and values from the source partition. Every attempt repeats all three, so a write that waits for
//! a retry holds no records in memory.
//!
//! Writes need the permissions of the broker, not those of the group's members:
//!
//! - With an authorizer, the writer sends Produce and CreateTopics requests to the inter-broker
//!   listener, even if this broker is the recipient. The ACLs of the broker's principal then apply,
//!   as in Kafka.
//! - Without an authorizer, the writer appends to local partitions directly. This avoids a
//!   connection of the broker to itself, which the advertised address of a container may not allow.

mod batch;
mod originals;
#[cfg(test)]
mod tests;
mod topic;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::FutureExt;
use futures::future::BoxFuture;
use ottla_base::log_limit::LogLimit;
use ottla_base::{Clock, ErrorCode};
use ottla_config::AuthorizerSettings;
use ottla_kraft::ControllerLink;
use ottla_kraft::controller_client::RESPONSE_WAIT_MAX;
use ottla_metadata::Image;
use ottla_metadata::controller::unlimited;
use ottla_peers::PeerError;
use ottla_replica::share::dead_letters::{DeadLetterQueues, DeadLetters};
use ottla_replica::share::offset_ranges::DeadLetterRange;
use ottla_replica::{Acks, ReplicaError, ReplicaManager};
use ottla_storage::AppendOrigin;
use ottla_storage::batch::{ValidationError, WorkBudget, validate};
use ottla_storage::batch_iter::headers_in;
use ottla_tasks::spawn_blocking;
use parking_lot::Mutex;
use tokio::sync::Semaphore;
use tokio::time::{Instant, sleep};
use tracing::{error, info};

use self::batch::{Batch, BatchSpec};
use self::originals::Originals;
use self::topic::{Queue, QueueError};
use crate::OtherBrokers;
use crate::other_brokers::OtherBroker;

/// Attempts for each batch, as in Kafka.
const ATTEMPTS_MAX: u32 = 5;
/// Delay before the second attempt. It doubles for each further one.
const FIRST_BACKOFF: Duration = Duration::from_secs(1);
/// Maximum number of batches in memory for each group. The limit is not shared, so that a queue
/// with a hanging disk or slow replicas does not delay other groups.
const BATCHES_IN_FLIGHT_MAX: usize = 4;

/// Writes to the dead-letter queues of all share groups that read from this node.
pub struct DeadLetterWriter {
    node_id: i32,
    has_authorizer: bool,
    replicas: Arc<ReplicaManager>,
    /// `None` if this node has no settings with which it can connect to the inter-broker listener.
    others: Option<OtherBrokers>,
    controller: ControllerLink,
    clock: Arc<dyn Clock>,
    /// How long an append waits for its replicas: `request.timeout.ms`.
    timeout: Duration,

    groups: Mutex<BTreeMap<String, Group>>,
    log_limit: LogLimit,
}

/// A group that has used its queue on this node.
struct Group {
    /// Enforces [`BATCHES_IN_FLIGHT_MAX`].
    batch_permits: Arc<Semaphore>,
    counts: DeadLetterCounts,
}

/// Metrics of one group.
#[derive(Clone, Copy, Debug, Default)]
pub struct DeadLetterCounts {
    pub written_records: u64,
    /// Records that were archived although they could not be written.
    pub dropped_records: u64,
    /// Attempts to append a batch.
    pub produce_requests: u64,
    /// Batches whose last attempt has failed.
    pub failed_produce_requests: u64,
}

#[derive(Debug, thiserror::Error)]
enum WriteError {
    #[error(transparent)]
    Queue(#[from] QueueError),
    #[error("failed to create the topic: {0}")]
    Create(ErrorCode),
    #[error("failed to append to the topic: {0}")]
    Produce(ErrorCode),
    #[error(transparent)]
    Peer(#[from] PeerError),
    #[error("the topic does not accept the records: {0}")]
    Invalid(#[from] ValidationError),
    #[error("the read of the source partition was cancelled")]
    ReadCancelled,
    #[error("this broker no longer leads the source partition")]
    SourceMoved,
    #[error("this broker has no credentials for the inter-broker listener")]
    NoCredentials,
}

impl WriteError {
    fn is_retriable(&self) -> bool {
        match self {
            Self::Queue(error) => {
                matches!(error, QueueError::NoLeader(_) | QueueError::NotCreated(_))
            }
            // Kafka retries fewer errors, and loses the records if the leader does not know a new
            // topic yet.
            Self::Create(code) | Self::Produce(code) => matches!(
                code,
                ErrorCode::NotLeaderOrFollower
                    | ErrorCode::LeaderNotAvailable
                    | ErrorCode::UnknownTopicOrPartition
                    | ErrorCode::NotEnoughReplicas
                    | ErrorCode::NotEnoughReplicasAfterAppend
                    | ErrorCode::KafkaStorageError
                    | ErrorCode::RequestTimedOut
                    | ErrorCode::NetworkException
                    | ErrorCode::NotController
                    | ErrorCode::ThrottlingQuotaExceeded
            ),
            // A refused TLS handshake or login would be refused again; a broken connection may
            // recover.
            Self::Peer(error) => !error.is_refusal(),
            Self::ReadCancelled => true,
            Self::Invalid(_) | Self::SourceMoved | Self::NoCredentials => false,
        }
    }
}

impl DeadLetterQueues for DeadLetterWriter {
    fn write(self: Arc<Self>, mut letters: DeadLetters) -> BoxFuture<'static, ()> {
        async move {
            while !letters.ranges.is_empty() {
                match with_retries(|| self.write_batch(&letters)).await {
                    Ok(remaining) => letters.ranges = remaining,
                    Err(error) => return self.give_up(&letters, &error),
                }
            }
        }
        .boxed()
    }
}

impl DeadLetterWriter {
    pub fn new(
        node_id: i32,
        replicas: Arc<ReplicaManager>,
        others: Option<OtherBrokers>,
        controller: ControllerLink,
        clock: Arc<dyn Clock>,
        timeout: Duration,
    ) -> Self {
        Self {
            node_id,
            has_authorizer: AuthorizerSettings::of(replicas.config().node()).is_some(),
            replicas,
            others,
            controller,
            clock,
            timeout,
            groups: Mutex::default(),
            log_limit: LogLimit::default(),
        }
    }

    /// Returns the metrics of each group that has used its queue on this node.
    pub fn counts(&self) -> BTreeMap<String, DeadLetterCounts> {
        let groups = self.groups.lock();
        groups
            .iter()
            .map(|(id, group)| (id.clone(), group.counts))
            .collect()
    }

    /// Makes one attempt to write the first records. Returns the records that did not fit into the
    /// batch.
    async fn write_batch(&self, letters: &DeadLetters) -> Result<Vec<DeadLetterRange>, WriteError> {
        check_source(letters)?;
        let queue = self.find_or_create_queue(letters).await?;

        let permits = self.with_group(&letters.group_id, |group| group.batch_permits.clone());
        let _permit = permits.acquire().await;
        let batch = self.build_batch(letters, &queue).await?;

        // After a leader change, the source log may have been truncated while it was read.
        check_source(letters)?;

        self.update_counts(&letters.group_id, |counts| counts.produce_requests += 1);
        if queue.leader == self.node_id && !self.has_authorizer {
            self.append(&queue, batch.bytes).await?;
        } else {
            self.produce(&queue, batch.bytes).await?;
        }

        self.update_counts(&letters.group_id, |counts| {
            counts.written_records += batch.record_count;
        });
        Ok(batch.remaining)
    }

    /// Returns the queue for these records, and creates its topic if that is necessary and allowed.
    async fn find_or_create_queue(&self, letters: &DeadLetters) -> Result<Queue, WriteError> {
        let name = match self.find_queue(letters) {
            Ok(queue) => return Ok(queue),
            Err(QueueError::NotCreated(name)) => name,
            Err(error) => return Err(error.into()),
        };

        self.create_topic(name, &letters.group_id).await?;
        Ok(self.find_queue(letters)?)
    }

    fn find_queue(&self, letters: &DeadLetters) -> Result<Queue, QueueError> {
        let config = self.replicas.config();
        let partition = letters.source.id().partition;
        Queue::find(&config, &self.image(), &letters.group_id, partition)
    }

    /// Creates the topic of a queue, unless it exists by now.
    async fn create_topic(&self, name: String, group_id: &str) -> Result<(), WriteError> {
        let topics = vec![topic::create(name)];
        let created = if self.has_authorizer {
            // The request goes through the listener, so that the ACLs apply.
            let this_broker = self.broker(self.node_id)?;
            this_broker
                .peer
                .create_topics(&topics, this_broker.limit)
                .await?
        } else if let Some(controllers) = self.controller.remote_controllers() {
            // Use the long timeout. With the short one for client requests, a controller outage
            // would exhaust the retries.
            let created = controllers
                .requests()
                .create_topics(&topics, None, RESPONSE_WAIT_MAX);
            created.await.map_err(WriteError::Create)?
        } else {
            // The controller runs in this process. No quota applies to this creation.
            let created = self.controller.create_topics(topics, None, unlimited);
            created.await.map_err(WriteError::Create)?
        };

        for (topic, result) in created {
            match result {
                Ok(_) => info!(topic, group_id, "created dead-letter queue"),
                Err(problem) if problem.code == ErrorCode::TopicAlreadyExists => {}
                Err(problem) => return Err(WriteError::Create(problem.code)),
            }
        }
        Ok(())
    }

    /// Builds the next batch on a thread that may block on the disk.
    async fn build_batch(&self, letters: &DeadLetters, queue: &Queue) -> Result<Batch, WriteError> {
        let downloaded = if queue.copies_records {
            originals::download(letters, self.timeout).await
        } else {
            Bytes::new()
        };

        let spec = BatchSpec {
            group_id: letters.group_id.clone(),
            source: letters.source.name().clone(),
            ranges: letters.ranges.clone(),
            end_offset: batch_end_offset(&downloaded),
            bytes_max: queue.batch_bytes_max,
            now_ms: self.clock.now_ms(),
        };

        let copies_records = queue.copies_records;
        let batch = letters.source.cold_read(move |log| {
            if !copies_records {
                return spec.build(|_| None);
            }

            let mut originals = Originals::new(log, downloaded, spec.bytes_max);
            spec.build(|offset| originals.get(offset))
        });
        batch.await.ok_or(WriteError::ReadCancelled)
    }

    /// Appends a batch to a partition of this broker, under the same rules as the batch of a
    /// producer.
    async fn append(&self, queue: &Queue, batch: Bytes) -> Result<(), WriteError> {
        let partition = self
            .replicas
            .by_name(&queue.partition.topic, queue.partition.partition)
            .ok_or(WriteError::Produce(ErrorCode::NotLeaderOrFollower))?;

        let rules = partition.client_rules();
        let now_ms = self.clock.now_ms();
        // The validation compresses the batch if the topic has a `compression.type`.
        let validated =
            spawn_blocking(move || validate(batch, &rules, now_ms, &mut WorkBudget::unlimited()));
        let cancelled = |_| WriteError::Produce(ErrorCode::RequestTimedOut);
        let batch = validated.await.map_err(cancelled)??;

        let deadline = Instant::now() + self.timeout;
        let failed = |error: ReplicaError| WriteError::Produce(error.code());
        let appended = partition.append_queued(batch, AppendOrigin::Client, Acks::All, now_ms);
        let info = appended.await.map_err(failed)?;
        partition.sync_if_required(&info).await.map_err(failed)?;
        partition
            .wait_committed(&info, deadline)
            .await
            .map_err(WriteError::Produce)
    }

    /// Sends a batch to the leader of the queue in a Produce request.
    async fn produce(&self, queue: &Queue, batch: Bytes) -> Result<(), WriteError> {
        let leader = self.broker(queue.leader)?;
        let request = leader.peer.produce(&queue.partition, batch, leader.limit);
        leader
            .unless_fenced(request)
            .await?
            .map_err(WriteError::Produce)
    }

    /// Returns the connection to the inter-broker listener of a broker, which may be this one.
    fn broker(&self, id: i32) -> Result<OtherBroker, WriteError> {
        let others = self.others.as_ref().ok_or(WriteError::NoCredentials)?;
        let broker = others.get(&self.image(), id);
        broker.ok_or(WriteError::Produce(ErrorCode::LeaderNotAvailable))
    }

    /// Counts and logs the records that could not be written.
    fn give_up(&self, letters: &DeadLetters, error: &WriteError) {
        if check_source(letters).is_err() {
            // The records are not lost: the next leader writes them.
            return;
        }

        let records: u64 = letters
            .ranges
            .iter()
            .map(|range| range.last_offset.abs_diff(range.first_offset) + 1)
            .sum();

        // Only errors of the append or of a request to a broker count as failed produce requests.
        let has_produced = matches!(
            error,
            WriteError::Produce(_) | WriteError::Peer(_) | WriteError::Invalid(_)
        );
        self.update_counts(&letters.group_id, |counts| {
            counts.dropped_records += records;
            counts.failed_produce_requests += u64::from(has_produced);
        });

        if let Some(suppressed) = self.log_limit.admit(std::time::Instant::now()) {
            error!(
                group_id = letters.group_id,
                partition = %letters.source.name(),
                first_offset = letters.ranges.first().map(|range| range.first_offset),
                records,
                %error,
                suppressed,
                "failed to write to the dead-letter queue; archiving the records anyway"
            );
        }
    }

    fn update_counts(&self, group_id: &str, change: impl FnOnce(&mut DeadLetterCounts)) {
        self.with_group(group_id, |group| change(&mut group.counts));
    }

    /// Runs `action` on the state of a group, which is created on first use.
    ///
    /// Before a group is added, the groups that no longer have a queue are removed. The number of
    /// group configurations therefore limits the size of the map.
    fn with_group<T>(&self, group_id: &str, action: impl FnOnce(&mut Group) -> T) -> T {
        let image = self.image();
        let mut groups = self.groups.lock();
        if !groups.contains_key(group_id) {
            groups.retain(|group_id, _| topic::is_configured(&image, group_id));
        }

        let group = groups.entry(group_id.to_owned()).or_insert_with(|| Group {
            batch_permits: Arc::new(Semaphore::new(BATCHES_IN_FLIGHT_MAX)),
            counts: DeadLetterCounts::default(),
        });
        action(group)
    }

    fn image(&self) -> Arc<Image> {
        self.controller.published().borrow().clone()
    }
}

/// Returns the offset before which the next batch of dead letters must end.
///
/// Records in remote storage are downloaded a part at a time, so a batch covers only the downloaded
/// records. Without a download, the offsets are unlimited.
fn batch_end_offset(downloaded: &Bytes) -> i64 {
    match headers_in(downloaded).map_while(Result::ok).last() {
        Some(last) => last.batch.next_offset(),
        None => i64::MAX,
    }
}

/// Fails if the leader epoch in which the records were selected has ended.
fn check_source(letters: &DeadLetters) -> Result<(), WriteError> {
    let checked = letters.source.check_leader(letters.leader_epoch);
    checked.map_err(|_| WriteError::SourceMoved)
}

/// Makes up to [`ATTEMPTS_MAX`] attempts, as long as they fail with retriable errors.
async fn with_retries<T, F>(mut attempt: impl FnMut() -> F) -> Result<T, WriteError>
where
    F: Future<Output = Result<T, WriteError>>,
{
    let mut backoff = FIRST_BACKOFF;
    for _ in 1..ATTEMPTS_MAX {
        match attempt().await {
            Err(error) if error.is_retriable() => {}
            result => return result,
        }

        sleep(backoff).await;
        backoff *= 2;
    }
    attempt().await
}

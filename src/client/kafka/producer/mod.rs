//! Producer: writes records to topics.
//!
//! ```text
//! TopicWriter::send
//!   -> queue of a partition
//!   -> task per busy partition: builds and retries batches -> Completed
//!   -> task per broker: Produce requests with batches of all partitions
//! ```
//!
//! Records that arrive while a partition waits for a response form its next batches, so batches
//! grow with the load and no timer delays a record. An idempotent producer has up to five batches
//! of a partition in flight. Other producers have one, so that retries keep the order. A batch is
//! sent again, with the same sequence, until the leader acknowledges it or `delivery.timeout.ms` is
//! over.
//!
//! The first batch of a queue is *open* while more records fit into it. If `linger.ms` is set, an
//! open batch *lingers* for that long before it is sent. Records with neither a partition nor a key
//! go to the *sticky partition*, which changes after about one batch.
//!
//! Background tasks send the batches. On a single-threaded runtime, these tasks only run while the
//! caller awaits, so a caller that blocks or computes for long needs a runtime with a worker
//! thread.
//!
//! Reading order: `settings`, `destination`, [`partitioner`], `queue`, `delivery`, `sender`,
//! `transactions`.

mod delivery;
mod destination;
pub mod partitioner;
mod queue;
mod sender;
mod settings;
mod transactions;

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use ottla_base::ErrorCode;
use ottla_storage::batch::{BatchOptions, HEADER_BYTES};
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::timeout;

use crate::{ApiError, Client, ClientError};
use delivery::Delivery;
use destination::{Destination, keep_current};
use partitioner::{StickyPartition, partition_of_key};
use queue::{Partition, TaskState};
use sender::Senders;
pub use settings::ProducerSettings;
use transactions::Transactions;

/// Maximum encoding overhead of a record.
const RECORD_OVERHEAD_BYTES: usize = 32;
/// Maximum encoding overhead of each record header.
const HEADER_OVERHEAD_BYTES: usize = 10;

/// A record to write.
#[derive(Clone, Copy, Debug, Default)]
pub struct Record<'a> {
    /// By default, the key selects the partition.
    pub partition: Option<i32>,
    /// Milliseconds since 1970; now by default.
    pub timestamp: Option<i64>,
    pub key: Option<&'a [u8]>,
    pub value: Option<&'a [u8]>,
    pub headers: &'a [(&'a [u8], Option<&'a [u8]>)],
}

impl Record<'_> {
    /// Maximum size of the encoded record.
    fn size_bytes(&self) -> usize {
        let length = |bytes: Option<&[u8]>| bytes.map_or(0, <[u8]>::len);
        let header_bytes: usize = self
            .headers
            .iter()
            .map(|(key, value)| key.len() + length(*value) + HEADER_OVERHEAD_BYTES)
            .sum();
        RECORD_OVERHEAD_BYTES + length(self.key) + length(self.value) + header_bytes
    }
}

/// Records that were written together, or failed together.
pub struct Completed<'a, T> {
    pub topic: &'a str,
    /// −1 if the records failed before a partition was chosen.
    pub partition: i32,
    /// Offset of the first record. The others follow it. −1 if the broker did not return it, as
    /// with `acks=0`.
    pub result: Result<i64, &'a ClientError>,
    /// Values that the caller passed with the records, in the same order.
    pub contexts: Vec<T>,
}

type OnCompleted<T> = dyn Fn(Completed<'_, T>) + Send + Sync;

/// Writes records. `T` is a context value that the caller passes with each record and gets back
/// when the record is written or has failed. Use `T = ()` if no context is needed.
pub struct Producer<T> {
    core: Arc<Core<T>>,
}

/// State that the tasks of all partitions share. `sender` and `transactions` add their methods to
/// it.
struct Core<T> {
    client: Arc<Client>,
    settings: ProducerSettings,
    /// Producer id and epoch, and the state of the current transaction.
    transactions: Transactions,
    /// Channels to the task of each broker.
    senders: Senders,
    on_completed: Box<OnCompleted<T>>,

    /// Total size of the records that have been neither acknowledged nor failed.
    buffered_bytes: AtomicUsize,
    /// Notified when `buffered_bytes` decreases.
    memory_freed: Notify,
    /// Notified when batches need not wait for `linger.ms`.
    linger_ended: Notify,
    /// Number of callers that wait for a flush or for free memory. While there is such a caller,
    /// batches do not wait for `linger.ms`.
    flushing_callers: AtomicUsize,

    /// See [`Producer::retry_reason`].
    retry_reason: Mutex<Option<ApiError>>,
}

/// Guard that counts a caller in [`Core::flushing_callers`], so that the count is also decremented
/// if its future is dropped.
struct FlushGuard<'a>(&'a AtomicUsize);

impl<'a> FlushGuard<'a> {
    fn new(count: &'a AtomicUsize) -> Self {
        count.fetch_add(1, Ordering::SeqCst);
        Self(count)
    }
}

impl Drop for FlushGuard<'_> {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::SeqCst);
    }
}

impl<T: Send + 'static> Producer<T> {
    /// Obtains a producer id if the settings require it. `on_completed` is called for each batch.
    pub async fn open(
        client: Arc<Client>,
        settings: ProducerSettings,
        on_completed: impl Fn(Completed<'_, T>) + Send + Sync + 'static,
    ) -> Result<Self, ClientError> {
        let core = Arc::new(Core {
            client,
            transactions: Transactions::new(settings.transaction_timeout_ms),
            senders: Senders::default(),
            settings,
            on_completed: Box::new(on_completed),
            buffered_bytes: AtomicUsize::new(0),
            memory_freed: Notify::new(),
            linger_ended: Notify::new(),
            flushing_callers: AtomicUsize::new(0),
            retry_reason: Mutex::new(None),
        });

        core.open().await?;
        Ok(Self { core })
    }

    /// Finds the partitions of a topic. Brokers create the topic if `auto.create.topics.enable` is
    /// set.
    pub async fn topic(&self, name: &str) -> Result<TopicWriter<T>, ClientError> {
        let core = &self.core;
        let find = || core.client.topic_or_create(name);
        let metadata = core.client.retry_for(core.settings.max_block, find).await?;
        let topic = Arc::new(Destination::new(core, &metadata));

        tokio::spawn(keep_current(
            Arc::downgrade(core),
            Arc::downgrade(&topic),
            core.settings.metadata_age,
        ));

        Ok(TopicWriter {
            core: core.clone(),
            sticky: Mutex::new(StickyPartition::new(metadata.partitions.len())),
            topic,
        })
    }

    /// Waits until all records are written or have failed.
    pub async fn flush(&self) {
        self.core.flush().await;
    }

    /// Returns the broker's error for the last attempt to write a batch. `None` if that attempt
    /// succeeded or got no response.
    pub fn retry_reason(&self) -> Option<ApiError> {
        self.core.retry_reason.lock().clone()
    }

    /// Begins a transaction. Requires `transactional.id`.
    pub fn begin(&self) -> Result<(), ClientError> {
        self.core.begin()
    }

    /// Commits the transaction. After an error, it can only be aborted.
    pub async fn commit(&self) -> Result<(), ClientError> {
        self.core.commit().await
    }

    /// Aborts the transaction. Records that have not been sent yet fail.
    pub async fn abort(&self) -> Result<(), ClientError> {
        self.core.abort().await
    }
}

impl<T> Core<T> {
    async fn flush(&self) {
        self.until_buffered(|bytes| bytes == 0).await;
    }

    /// Returns whether batches are sent without waiting for `linger.ms`.
    fn is_flushing(&self) -> bool {
        self.flushing_callers.load(Ordering::SeqCst) > 0
    }

    /// Waits until `is_reached` accepts the number of buffered bytes. Meanwhile, batches are sent
    /// without lingering.
    async fn until_buffered(&self, is_reached: impl Fn(usize) -> bool) {
        let _flushing = FlushGuard::new(&self.flushing_callers);
        self.linger_ended.notify_waiters();

        while !is_reached(self.buffered_bytes.load(Ordering::SeqCst)) {
            // Register first and then check again, so that no notification in between is missed.
            let mut freed = std::pin::pin!(self.memory_freed.notified());
            freed.as_mut().enable();
            if !is_reached(self.buffered_bytes.load(Ordering::SeqCst)) {
                freed.await;
            }
        }
    }

    /// Reports the outcome of records, and then frees their memory. In this order, a flush returns
    /// only after the callback has run.
    fn complete(&self, completed: Completed<'_, T>, memory_bytes: usize) {
        (self.on_completed)(completed);
        self.buffered_bytes
            .fetch_sub(memory_bytes, Ordering::SeqCst);
        self.memory_freed.notify_waiters();
    }

    fn batch_options(&self) -> BatchOptions {
        BatchOptions {
            codec: self.settings.compression.codec,
            level: self.settings.compression.level,
            transactional: self.is_transactional(),
            ..BatchOptions::default()
        }
    }
}

/// Writes records to one topic.
pub struct TopicWriter<T> {
    core: Arc<Core<T>>,
    topic: Arc<Destination<T>>,
    sticky: Mutex<StickyPartition>,
}

impl<T: Send + 'static> TopicWriter<T> {
    pub fn partition_count(&self) -> usize {
        self.topic.partition_count()
    }

    /// Adds a record to the batch of its partition. Waits only while `buffer.memory` is exhausted.
    pub async fn send(&self, record: Record<'_>, context: T) {
        let bytes = record.size_bytes();
        let partition = match self.accept(&record, bytes).await {
            Ok(partition) => partition,
            Err(error) => return self.reject(&record, context, error.into()),
        };

        self.core.buffered_bytes.fetch_add(bytes, Ordering::SeqCst);
        let options = self.core.batch_options();
        match partition.push(options, &record, bytes, context) {
            TaskState::MustStart(progress) => {
                let delivery = Delivery {
                    core: self.core.clone(),
                    topic: self.topic.clone(),
                    partition,
                };
                tokio::spawn(delivery.run(progress));
            }
            TaskState::Running => self.end_linger_if_full(&partition),
        }
    }

    /// Wakes the task of a partition if it may be lingering although its first batch is full.
    fn end_linger_if_full(&self, partition: &Partition<T>) {
        let may_linger = !self.core.settings.linger.is_zero();
        if may_linger && partition.open_since().is_none() {
            self.core.linger_ended.notify_waiters();
        }
    }

    /// Reports a record as failed that was never added to a batch.
    fn reject(&self, record: &Record<'_>, context: T, error: ClientError) {
        // Fail the transaction, so that it cannot be committed without this record.
        self.core.transactions.fail(&error);

        let completed = Completed {
            topic: &self.topic.name,
            partition: record.partition.unwrap_or(-1),
            result: Err(&error),
            contexts: vec![context],
        };
        // The record was never counted in `buffered_bytes`.
        let memory_bytes = 0;
        self.core.complete(completed, memory_bytes);
    }

    /// Checks the record, waits for memory and chooses the partition.
    async fn accept(
        &self,
        record: &Record<'_>,
        bytes: usize,
    ) -> Result<Arc<Partition<T>>, ApiError> {
        self.validate(record, bytes)?;
        self.wait_for_memory(bytes).await?;

        // The partition may have been added since the last refresh.
        if let Some(index) = record.partition
            && self.topic.partition(index).is_none()
        {
            self.topic.refresh(&self.core).await;
        }
        self.choose_partition(record, bytes)
    }

    fn validate(&self, record: &Record<'_>, bytes: usize) -> Result<(), ApiError> {
        let settings = &self.core.settings;
        if bytes + HEADER_BYTES > settings.record_bytes_max {
            let problem = format!(
                "The message has {bytes} bytes, more than max.request.size ({}) allows.",
                settings.record_bytes_max
            );
            return Err(ApiError::new(ErrorCode::MessageTooLarge, Some(&problem)));
        }

        if record.timestamp.is_some_and(|timestamp| timestamp < 0) {
            let problem = "The timestamp is negative.";
            return Err(ApiError::new(ErrorCode::InvalidTimestamp, Some(problem)));
        }
        Ok(())
    }

    /// Waits until `bytes` fit into `buffer.memory`, for at most `max.block.ms`.
    async fn wait_for_memory(&self, bytes: usize) -> Result<(), ApiError> {
        let settings = &self.core.settings;
        // An empty buffer accepts any record, even one that is larger than `buffer.memory`.
        let has_capacity = |used: usize| used == 0 || used + bytes <= settings.memory_bytes;
        if has_capacity(self.core.buffered_bytes.load(Ordering::SeqCst)) {
            return Ok(());
        }

        let freed = self.core.until_buffered(has_capacity);
        timeout(settings.max_block, freed).await.map_err(|_| {
            let problem =
                "buffer.memory is exhausted, and no batch was acknowledged within max.block.ms.";
            ApiError::new(ErrorCode::RequestTimedOut, Some(problem))
        })
    }

    /// Chooses the partition for a record. An explicit partition takes precedence over the hash of
    /// the key. A record with neither goes to the sticky partition.
    fn choose_partition(
        &self,
        record: &Record<'_>,
        bytes: usize,
    ) -> Result<Arc<Partition<T>>, ApiError> {
        let count = self.topic.partition_count();
        let chosen = match (record.partition, record.key) {
            (Some(partition), _) => partition,
            (None, Some(key)) => partition_of_key(key, count),
            (None, None) => {
                let mut sticky = self.sticky.lock();
                sticky.next(bytes, self.core.settings.batch_bytes, count) as i32
            }
        };

        self.topic.partition(chosen).ok_or_else(|| {
            let topic = &self.topic.name;
            let problem = format!(
                "Topic {topic} has no partition {chosen}, only 0 to {}.",
                count.saturating_sub(1)
            );
            ApiError::new(ErrorCode::UnknownTopicOrPartition, Some(&problem))
        })
    }
}

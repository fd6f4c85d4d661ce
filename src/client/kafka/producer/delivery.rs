//! Sends the batches of one partition in order, until each is acknowledged or its delivery timeout
//! expires.
//!
//! A `Delivery` task works in three steps:
//!
//! 1. `deliver` sends the first batch alone. A leader without state for the producer accepts any
//!    sequence number, so a second batch could be written although the first one has failed.
//! 2. Once that batch is acknowledged, the leader rejects sequence gaps, and `pipeline` keeps
//!    several batches in flight.
//! 3. If a pipelined batch fails, `recover` waits for the other responses and sends the
//!    unacknowledged batches again, one at a time.
//!
//! There are two kinds of retry. To *resend* a batch is to send the same bytes with the same
//! sequence number, so that the leader can detect a duplicate. To *rebuild* a batch is to decode
//! its records and queue them again as new batches, which get their producer id and sequence number
//! when they are sent. A batch is rebuilt if the leader has rejected its size or its sequence.
//!
//! The task's `Progress` holds the producer id, the epoch and the sequence number after the last
//! acknowledged record. To *complete* a batch is to report its result to the caller, together with
//! its *contexts*: the values that the caller has passed, one for each record.
//!
//! Three layers put a batch on the network. `send_with_retries` repeats `send_once`, which looks up
//! the leader and waits for the response. Below that, `submit` only hands the batch to the task of
//! the leader's broker. The pipeline calls `submit` directly.

use std::collections::VecDeque;
use std::sync::Arc;

use bytes::Bytes;
use ottla_base::{ErrorCode, TopicPartition};
use ottla_storage::batch::{self, BatchBuilder, Codec};
use ottla_tasks::spawn_blocking;
use tokio::time::{Instant, timeout_at};

use super::queue::{Batch, Partition, Progress};
use super::sender::Response;
use super::transactions::ProducerIdentity;
use super::{Completed, Core, Destination};
use crate::cluster::Retries;
use crate::{ApiError, ClientError};

/// Number of batches of a producer that a partition leader keeps to detect duplicates.
const BATCHES_IN_FLIGHT_MAX: usize = 5;

/// The bytes of a batch, or the error of its compression.
type EncodeResult = Result<Bytes, ApiError>;

/// An encoded batch with its producer id and sequence.
struct EncodedBatch<T> {
    records: EncodeResult,
    /// Size before compression.
    size_bytes: usize,
    /// One for each record, so the length is also the record count.
    contexts: Vec<T>,
    /// Start of the delivery timeout.
    created: Instant,
    /// Part of `buffer.memory` that is freed when the batch is completed.
    memory_bytes: usize,
}

/// Batches that wait for the response to their first attempt, oldest first.
type InFlight<T> = VecDeque<(EncodedBatch<T>, Response)>;

/// A batch that the leader has written.
struct AcknowledgedBatch<T> {
    batch: EncodedBatch<T>,
    base_offset: i64,
}

/// A pipelined batch whose first attempt has ended.
struct AttemptedBatch<T> {
    batch: EncodedBatch<T>,
    /// `None` if the leader has not acknowledged the batch.
    base_offset: Option<i64>,
}

/// Task that sends the batches of a partition.
pub(super) struct Delivery<T> {
    pub core: Arc<Core<T>>,
    pub topic: Arc<Destination<T>>,
    pub partition: Arc<Partition<T>>,
}

impl<T: Send + 'static> Delivery<T> {
    /// Sends batches until the queue is empty.
    pub async fn run(self, mut progress: Progress) {
        loop {
            self.linger().await;
            let Some(batch) = self.partition.pop_or_idle(progress) else {
                return;
            };
            self.deliver(batch, &mut progress).await;
        }
    }

    /// Waits until the first batch is full, has waited for `linger.ms`, or is flushed.
    async fn linger(&self) {
        let linger = self.core.settings.linger;
        if linger.is_zero() {
            return;
        }

        loop {
            // Register before the checks, so that no notification after them is missed.
            let mut woken = std::pin::pin!(self.core.linger_ended.notified());
            woken.as_mut().enable();

            // The queue is empty or its first batch is full, so waiting would add no records to the
            // batch.
            let Some(since) = self.partition.open_since() else {
                return;
            };
            if self.core.is_flushing() {
                return;
            }

            // A notification may be for another partition, so it only starts the next check.
            if timeout_at(since + linger, woken).await.is_err() {
                return;
            }
        }
    }

    /// Sends one batch and waits for its acknowledgement, then pipelines the following batches.
    async fn deliver(&self, batch: Batch<T>, progress: &mut Progress) {
        if let Err(error) = self.prepare(batch.created, progress).await {
            progress.fail(self.core.is_transactional());
            let error = self.core.transactions.explain(error);
            return self.complete(batch.contexts, batch.memory_bytes, Err(&error));
        }

        let batch = self.build(batch, *progress).await;
        let result = self
            .send_with_retries(&batch.records, batch.created, progress)
            .await;
        match result {
            Ok(base_offset) => {
                let acknowledged = AcknowledgedBatch { batch, base_offset };
                self.pipeline(acknowledged, progress).await;
            }
            Err(error) => {
                let rebuilt = self.rebuild_or_fail(batch, error, progress);
                self.partition.push_front(rebuilt);
            }
        }
    }

    /// Admits the batch that `deliver` sends alone, and selects its producer id.
    async fn prepare(&self, created: Instant, progress: &mut Progress) -> Result<(), ClientError> {
        self.admit(created)?;
        self.select_producer_id(progress).await
    }

    /// Admits a batch for sending, and registers it with the transaction. Fails if the batch has
    /// expired or the transaction has failed.
    fn admit(&self, created: Instant) -> Result<(), ClientError> {
        let limit = self.core.settings.delivery_timeout;
        // Without this check, all batches in the queue would wait for an unreachable leader, one
        // after another. A zero limit only disables retries, and does not expire batches.
        if !limit.is_zero() && created.elapsed() >= limit {
            let why = "The records were not sent within delivery.timeout.ms.";
            return Err(ApiError::new(ErrorCode::RequestTimedOut, Some(why)).into());
        }

        if self.core.is_transactional() {
            self.core.transactions.register_batch()?;
        }
        Ok(())
    }

    /// Sets the producer id and epoch for the next batch. If either changes, the sequence numbers
    /// start again at 0.
    async fn select_producer_id(&self, progress: &mut Progress) -> Result<(), ClientError> {
        let core = &self.core;
        if !core.settings.is_idempotent {
            return Ok(());
        }

        let current = if core.is_transactional() {
            // The call returns the id and epoch of the open transaction. Registering a batch again
            // after `admit` changes nothing.
            core.transactions.register_batch()?
        } else if progress.producer == ProducerIdentity::NONE {
            // A failed batch has left the sequence number of this partition unknown, so the
            // partition gets a new producer id. The other partitions keep their id and sequence
            // numbers.
            core.init_producer_id(ProducerIdentity::NONE).await?
        } else {
            progress.producer
        };

        if current != progress.producer {
            progress.producer = current;
            progress.next_sequence = 0;
        }
        Ok(())
    }

    /// Keeps further batches in flight after the first one was acknowledged. Each pass of the loop
    /// refills the pipeline, completes one batch, and waits for the next acknowledgement.
    ///
    /// Returns when no batch is in flight, or after the recovery from a failed batch.
    async fn pipeline(&self, mut acknowledged: AcknowledgedBatch<T>, progress: &mut Progress) {
        let mut in_flight = InFlight::new();
        loop {
            let AcknowledgedBatch { batch, base_offset } = acknowledged;
            progress.advance(batch.contexts.len());

            // The next batches are sent before this batch is completed. In the other order, the
            // completion could end a flush, and the caller could commit and begin a transaction
            // with a new producer epoch. This task would then send the records of the new
            // transaction with the old epoch in `progress`.
            self.fill_pipeline(&mut in_flight, *progress).await;
            self.complete(batch.contexts, batch.memory_bytes, Ok(base_offset));

            let Some((batch, response)) = in_flight.pop_front() else {
                return;
            };
            // The error is dropped, because `recover` resends the batch and handles the result of
            // that attempt.
            let Ok(base_offset) = response.offset().await else {
                return self.recover(batch, in_flight, progress).await;
            };
            acknowledged = AcknowledgedBatch { batch, base_offset };
        }
    }

    /// Sends queued batches until the in-flight limit is reached, or the next batch has to wait for
    /// `linger.ms`.
    ///
    /// `next` is a copy of the task's progress, which only counts acknowledged records. The new
    /// batches get the sequence numbers after the records that are already in flight.
    async fn fill_pipeline(&self, in_flight: &mut InFlight<T>, mut next: Progress) {
        let settings = &self.core.settings;
        // Pipelining is only safe if `recover` can send a failed batch again without a duplicate.
        let may_retry = settings.is_idempotent && !settings.delivery_timeout.is_zero();
        if !may_retry {
            return;
        }
        // The batches stay queued for `deliver`, which looks up the leader.
        let Some(leader) = self.partition.leader() else {
            return;
        };

        let records_in_flight = in_flight
            .iter()
            .map(|(batch, _)| batch.contexts.len())
            .sum();
        next.advance(records_in_flight);

        let in_flight_max = settings.in_flight_max.min(BATCHES_IN_FLIGHT_MAX);
        while in_flight.len() < in_flight_max && !self.must_linger() {
            let Some(batch) = self.partition.pop() else {
                return;
            };
            if self.admit(batch.created).is_err() {
                // `deliver` reports the error after the batches in flight have completed.
                return self.partition.push_front(vec![batch]);
            }

            let batch = self.build(batch, next).await;
            next.advance(batch.contexts.len());
            let response = self.submit(leader, &batch.records).await;
            in_flight.push_back((batch, response));
        }
    }

    /// Returns whether the first batch in the queue should wait for more records.
    fn must_linger(&self) -> bool {
        !self.core.settings.linger.is_zero()
            && !self.core.is_flushing()
            && self.partition.open_since().is_some()
    }

    /// Retries a failed batch and the later in-flight batches with their original sequence numbers,
    /// so that the leader can detect duplicates. If one batch has to be rebuilt, all later batches
    /// are rebuilt too, to preserve the order.
    ///
    /// The acknowledgement of a later batch does not prove that an earlier one is written, because
    /// a leader without state for the producer accepts a gap. As with the Java producer, records
    /// may therefore be written twice after OUT_OF_ORDER_SEQUENCE_NUMBER.
    async fn recover(
        &self,
        failed: EncodedBatch<T>,
        in_flight: InFlight<T>,
        progress: &mut Progress,
    ) {
        // The failure may be due to a leader change, so the next attempt looks up the leader.
        self.partition.set_leader(None);

        // Wait for all responses first, so that no batch is in flight during the retries.
        let mut attempts = vec![AttemptedBatch {
            batch: failed,
            base_offset: None,
        }];
        for (batch, response) in in_flight {
            let base_offset = response.offset().await.ok();
            attempts.push(AttemptedBatch { batch, base_offset });
        }

        let mut remaining = attempts.into_iter();
        while let Some(attempt) = remaining.next() {
            let mut rebuilt = self.recover_batch(attempt, progress).await;
            if rebuilt.is_empty() {
                continue;
            }

            // The rebuilt batch returns to the queue, so all later batches must follow it there.
            for successor in remaining {
                rebuilt.extend(self.rebuild_successor(successor.batch));
            }
            self.partition.push_front(rebuilt);
            return;
        }
    }

    /// Completes a batch during the recovery, and first resends it if it was not acknowledged.
    /// Returns the batches that replace it if it has to be rebuilt instead.
    async fn recover_batch(
        &self,
        attempt: AttemptedBatch<T>,
        progress: &mut Progress,
    ) -> Vec<Batch<T>> {
        let AttemptedBatch { batch, base_offset } = attempt;
        let result = match base_offset {
            // A written batch succeeds, even if it has expired meanwhile.
            Some(offset) => Ok(offset),
            None => self.resend(&batch.records, batch.created, progress).await,
        };

        match result {
            Ok(offset) => {
                progress.advance(batch.contexts.len());
                self.complete(batch.contexts, batch.memory_bytes, Ok(offset));
                Vec::new()
            }
            Err(error) => self.rebuild_or_fail(batch, error, progress),
        }
    }

    /// Sends a batch again with its original sequence number, and returns its base offset.
    async fn resend(
        &self,
        records: &EncodeResult,
        created: Instant,
        progress: &mut Progress,
    ) -> Result<i64, ClientError> {
        self.admit(created)?;
        self.send_with_retries(records, created, progress).await
    }

    /// Handles a failed batch. Returns the batches that replace it if a retry can succeed, and
    /// otherwise completes it with the error.
    fn rebuild_or_fail(
        &self,
        batch: EncodedBatch<T>,
        error: ClientError,
        progress: &mut Progress,
    ) -> Vec<Batch<T>> {
        let error = self.core.transactions.explain(error);
        progress.fail(self.core.is_transactional());

        if let Some(parts) = self.parts_for_retry(&batch, &error)
            && let Some(records) = decode(&batch.records)
        {
            if parts > 1 {
                // Keep later batches from being rejected for the same reason.
                self.partition.limit_batches(batch.size_bytes / parts);
            }
            return self.rebuild(batch, &records, parts);
        }

        self.complete(batch.contexts, batch.memory_bytes, Err(&error));
        Vec::new()
    }

    /// Returns the number of batches into which a rejected batch is rebuilt, or `None` if a retry
    /// cannot succeed.
    fn parts_for_retry(&self, batch: &EncodedBatch<T>, error: &ClientError) -> Option<usize> {
        match error.code()? {
            // Halve the batch. A half that is still too large is split again; a single record
            // cannot be. If the halves have expired, `admit` fails them.
            ErrorCode::MessageTooLarge | ErrorCode::RecordListTooLarge => {
                (batch.contexts.len() > 1).then_some(2)
            }
            // The leader has lost the previous batches, so the records are written with a new
            // producer id. A transactional producer must keep its id, and fails the transaction
            // instead.
            ErrorCode::OutOfOrderSequenceNumber | ErrorCode::UnknownProducerId => {
                let may_retry = !self.core.is_transactional() && self.has_time_left(batch);
                may_retry.then_some(1)
            }
            _ => None,
        }
    }

    /// Rebuilds a batch that follows a rebuilt one, even if the leader has acknowledged it. An
    /// expired batch fails instead.
    ///
    /// A transactional producer keeps its producer id, and only rebuilds a batch that was too
    /// large. The parts of that batch use up the same sequence numbers as the original, so this
    /// batch gets its original sequence number again.
    fn rebuild_successor(&self, batch: EncodedBatch<T>) -> Vec<Batch<T>> {
        if self.has_time_left(&batch)
            && let Some(records) = decode(&batch.records)
        {
            return self.rebuild(batch, &records, 1);
        }

        let error = ClientError::from(ApiError::new(ErrorCode::OutOfOrderSequenceNumber, None));
        self.complete(batch.contexts, batch.memory_bytes, Err(&error));
        Vec::new()
    }

    /// Returns whether `delivery.timeout.ms` allows another attempt.
    fn has_time_left(&self, batch: &EncodedBatch<T>) -> bool {
        batch.created.elapsed() < self.core.settings.delivery_timeout
    }

    /// Reports the outcome of a batch to the caller. An error also fails the transaction.
    fn complete(&self, contexts: Vec<T>, memory_bytes: usize, result: Result<i64, &ClientError>) {
        if let Err(error) = result {
            self.core.transactions.fail(error);
        }

        let completed = Completed {
            topic: &self.topic.name,
            partition: self.partition.index,
            result,
            contexts,
        };
        self.core.complete(completed, memory_bytes);
    }

    /// Encodes and compresses a batch with the producer id and the sequence number in `progress`.
    async fn build(&self, batch: Batch<T>, progress: Progress) -> EncodedBatch<T> {
        let Batch {
            mut builder,
            contexts,
            created,
            memory_bytes,
        } = batch;
        let size_bytes = builder.size_bytes();

        let options = builder.options_mut();
        options.producer_id = progress.producer.id;
        options.producer_epoch = progress.producer.epoch;
        if self.core.settings.is_idempotent {
            options.base_sequence = progress.next_sequence;
        }

        let records = if options.codec == Codec::None {
            Ok(builder.build())
        } else {
            // Compress on a blocking thread, so that the other tasks of this worker thread are not
            // delayed.
            let compressed = spawn_blocking(move || builder.build()).await;
            compressed.map_err(|_| {
                ApiError::new(ErrorCode::UnknownServerError, Some("compression failed"))
            })
        };

        EncodedBatch {
            records,
            size_bytes,
            contexts,
            created,
            memory_bytes,
        }
    }

    /// Sends a batch until the leader acknowledges it. Returns its base offset.
    async fn send_with_retries(
        &self,
        records: &EncodeResult,
        created: Instant,
        progress: &mut Progress,
    ) -> Result<i64, ClientError> {
        let time_left = self
            .core
            .settings
            .delivery_timeout
            .saturating_sub(created.elapsed());
        let mut retries = Retries::new(time_left);
        loop {
            let result = self.send_once(records, progress).await;

            // Keep the broker's error, so that `Producer::retry_reason` can tell why records are
            // delayed.
            let retry_reason = match &result {
                Err(ClientError::Api(error)) => Some(error.clone()),
                _ => None,
            };
            *self.core.retry_reason.lock() = retry_reason;

            match result {
                Ok(offset) => return Ok(offset),
                Err(error) => retries.wait(error).await?,
            }
        }
    }

    /// Sends a batch once and returns its base offset.
    async fn send_once(
        &self,
        records: &EncodeResult,
        progress: &mut Progress,
    ) -> Result<i64, ClientError> {
        let core = &self.core;

        // Before KIP-890, each transaction must register the partition before its first batch.
        let transaction = core.transactions.number();
        if core.adds_partitions_explicitly() && progress.transaction != transaction {
            core.add_partition(&self.topic.name, self.partition.index)
                .await?;
            progress.transaction = transaction;
        }

        let leader = match self.partition.leader() {
            Some(leader) => leader,
            None => self.find_leader().await?,
        };

        let response = self.submit(leader, records).await;
        let result = response.offset().await;
        // Any error may be due to a leader change, so the next attempt looks up the leader.
        if result.is_err() {
            self.partition.set_leader(None);
        }
        result
    }

    /// Refreshes the metadata of the cluster and of the topic, and returns the partition's leader.
    async fn find_leader(&self) -> Result<i32, ClientError> {
        let client = &self.core.client;
        client.refresh().await?;
        let metadata = client.topic_or_create(&self.topic.name).await?;
        self.topic.update(&self.core, &metadata);

        self.partition.leader().ok_or_else(|| {
            let why = "the partition has no leader";
            ApiError::new(ErrorCode::LeaderNotAvailable, Some(why)).into()
        })
    }

    /// Passes a batch to the sender of its leader.
    async fn submit(&self, leader: i32, records: &EncodeResult) -> Response {
        let records = match records {
            Ok(records) => records,
            Err(error) => return Response::Failed(error.clone().into()),
        };

        let partition = TopicPartition::new(self.topic.name.as_str(), self.partition.index);
        match self.core.client.broker_peer(leader).await {
            Ok(peer) => self.core.submit(leader, peer, partition, records.clone()),
            Err(error) => Response::Failed(error),
        }
    }

    /// Distributes the records of a rejected batch over `parts` new batches for a retry.
    fn rebuild(
        &self,
        rejected: EncodedBatch<T>,
        records: &[batch::Record],
        parts: usize,
    ) -> Vec<Batch<T>> {
        // A batch is never empty. Both `max(1)` only rule out a panic in `chunks` and in the
        // division.
        let records_per_part = records.len().div_ceil(parts).max(1);
        // Each part accounts for its share of the buffer memory, so that a flush waits for all
        // parts even if one fails early.
        let record_bytes = rejected.memory_bytes / records.len().max(1);

        let mut contexts = rejected.contexts.into_iter();
        let mut batches = Vec::new();
        for chunk in records.chunks(records_per_part) {
            let mut batch = Batch::new(self.core.batch_options(), rejected.created);
            for record in chunk {
                append_decoded(&mut batch.builder, record);
            }
            batch.contexts = contexts.by_ref().take(chunk.len()).collect();
            batch.memory_bytes = record_bytes * chunk.len();
            batches.push(batch);
        }

        // The last part also takes the remainder of the division.
        if let Some(last) = batches.last_mut() {
            last.memory_bytes += rejected.memory_bytes - record_bytes * records.len();
        }
        batches
    }
}

fn append_decoded(builder: &mut BatchBuilder, record: &batch::Record) {
    let owned_headers: Vec<_> = record.headers.iter().collect();
    let headers: Vec<_> = owned_headers
        .iter()
        .map(|(key, value)| (&**key, value.as_deref()))
        .collect();
    builder.append(
        record.timestamp,
        record.key.as_deref(),
        record.value.as_deref(),
        &headers,
    );
}

/// Decodes the records of a batch that this producer has built.
fn decode(encoded: &EncodeResult) -> Option<Vec<batch::Record>> {
    let bytes = encoded.as_ref().ok()?;
    // The batch is the producer's own, so its decompressed size needs no limit.
    let records = batch::records(bytes, usize::MAX).ok()?;
    records.collect::<Result<_, _>>().ok()
}

#[cfg(test)]
mod tests {
    use ottla_config::ClientConfig;
    use ottla_testing::Cluster;
    use parking_lot::Mutex;

    use super::*;
    use crate::{Client, ClientSettings, NewTopic, Producer, ProducerSettings};

    type Offsets = Arc<Mutex<Vec<Option<i64>>>>;

    /// Returns the task for a new partition without starting it, and the offsets of its completed
    /// batches.
    async fn delivery(cluster: &Cluster) -> (Delivery<()>, Offsets) {
        let config = ClientConfig::default();
        let settings =
            ClientSettings::new(&cluster.bootstrap_servers(), &config).expect("settings");
        let client = Arc::new(Client::connect(settings).await.expect("connected"));
        let topic = NewTopic {
            name: "t".to_owned(),
            ..NewTopic::default()
        };
        client.create_topic(&topic, false).await.expect("created");

        let offsets = Offsets::default();
        let completed = offsets.clone();
        let on_completed = move |batch: Completed<'_, ()>| completed.lock().push(batch.result.ok());
        let settings = ProducerSettings::new(&config).expect("settings");
        let producer = Producer::open(client, settings, on_completed)
            .await
            .expect("opened");

        let writer = producer.topic("t").await.expect("found");
        let delivery = Delivery {
            partition: writer.topic.partition(0).expect("a partition"),
            core: writer.core,
            topic: writer.topic,
        };
        (delivery, offsets)
    }

    async fn build(
        delivery: &Delivery<()>,
        records: usize,
        progress: Progress,
    ) -> EncodedBatch<()> {
        let mut batch = Batch::new(delivery.core.batch_options(), Instant::now());
        for _ in 0..records {
            batch.builder.append(crate::time::now_ms(), None, None, &[]);
            batch.contexts.push(());
        }
        delivery.build(batch, progress).await
    }

    /// The leader has no state for the producer and has accepted the second batch. The first one
    /// has never arrived.
    #[tokio::test]
    async fn a_later_acknowledgement_does_not_complete_a_batch_that_is_out_of_order() {
        let cluster = Cluster::start(1).expect("started");
        let (delivery, offsets) = delivery(&cluster).await;

        let mut progress = Progress::new(delivery.core.transactions.identity());
        let first = build(&delivery, 1, progress).await;
        let mut next = progress;
        next.advance(1);
        let second = build(&delivery, 2, next).await;
        let written = delivery
            .send_with_retries(&second.records, second.created, &mut next)
            .await;
        written.expect("written");

        let in_flight = InFlight::from([(second, Response::Failed(ClientError::NoBroker(1)))]);
        delivery.recover(first, in_flight, &mut progress).await;

        assert_eq!(*offsets.lock(), []);
        let queued = std::iter::from_fn(|| delivery.partition.pop());
        assert_eq!(
            queued.map(|batch| batch.contexts.len()).collect::<Vec<_>>(),
            [1, 2]
        );
        assert_eq!(progress.producer, ProducerIdentity::NONE);
    }

    /// A flush returns as soon as no buffer memory is in use, so it would not wait for a part
    /// without memory.
    #[tokio::test]
    async fn each_part_of_a_divided_batch_occupies_memory() {
        let cluster = Cluster::start(1).expect("started");
        let (delivery, _) = delivery(&cluster).await;
        let mut batch = build(&delivery, 3, Progress::new(ProducerIdentity::NONE)).await;
        batch.memory_bytes = 100;
        let records = decode(&batch.records).expect("valid");

        let parts = delivery.rebuild(batch, &records, 2);

        let memory: Vec<_> = parts.iter().map(|part| part.memory_bytes).collect();
        assert_eq!(memory, [66, 34]);
    }

    /// With a different sequence number, the leader would reject the batch or treat it as a
    /// duplicate.
    #[test]
    fn a_transaction_keeps_its_sequence_when_a_batch_is_divided() {
        let producer = ProducerIdentity { id: 7, epoch: 1 };
        let mut progress = Progress::new(producer);
        progress.advance(3);

        progress.fail(true);
        assert_eq!((progress.producer, progress.next_sequence), (producer, 3));

        progress.fail(false);
        assert_eq!(progress.producer, ProducerIdentity::NONE);
    }
}

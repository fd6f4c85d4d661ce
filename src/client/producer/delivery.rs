//! Sends the batches of one partition: one at a time, until the leader has acknowledged it or its time is up.

use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use kafka_protocol::messages::produce_request::{PartitionProduceData, TopicProduceData};
use kafka_protocol::messages::{ProduceRequest, ProduceResponse, TopicName, TransactionalId};
use ottla_base::ErrorCode;
use ottla_storage::batch::{self, BatchBuilder, Codec};
use ottla_wire::{PeerRequest, WireError};
use tokio::task::spawn_blocking;
use tokio::time::{Instant, timeout_at};

use super::queue::{Batch, Partition};
use super::transactions::ProducerIdentity;
use super::{Completed, Core, Destination};
use crate::cluster::Retries;
use crate::{ApiError, ClientError, check, text};

/// Latest Produce version that names topics, and the latest one before KIP-890, which adds partitions to transactions
/// implicitly.
const VERSION_MAX: i16 = 12;
const VERSION_MAX_EXPLICIT: i16 = 11;
/// Space for the fields of a Produce request besides the records.
const REQUEST_BYTES: usize = 512;

/// Sequence of the next batch of a partition.
#[derive(Clone, Copy, Debug)]
pub(super) struct Progress {
    producer: ProducerIdentity,
    next_sequence: i32,
    /// Last transaction to which the partition was added.
    transaction: u64,
}

impl Progress {
    pub fn new(producer: ProducerIdentity) -> Self {
        Self {
            producer,
            next_sequence: 0,
            transaction: 0,
        }
    }

    /// Prepares for the next batch after an error. The failed batch may have been written, so the next sequence is
    /// uncertain, and the partition gets a new producer id. A transaction keeps its producer and the sequence: it only
    /// continues if the leader has rejected the batch because of its size. The next transaction has another epoch.
    fn fail(&mut self, is_transactional: bool) {
        if !is_transactional {
            self.producer = ProducerIdentity::NONE;
        }
    }

    fn advance(&mut self, records: usize) {
        // Sequences continue with 0 after the largest number.
        self.next_sequence = ((i64::from(self.next_sequence) + records as i64) & 0x7fff_ffff) as i32;
    }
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
            let Some((batch, state)) = self.partition.pop(progress) else {
                return;
            };
            progress = state;
            self.deliver(batch, &mut progress).await;
        }
    }

    /// Waits until the first batch is full, has waited for `linger.ms`, or is flushed.
    async fn linger(&self) {
        let linger = self.core.settings.linger;
        while !linger.is_zero() {
            let mut woken = std::pin::pin!(self.core.woken.notified());
            woken.as_mut().enable();
            let Some(since) = self.partition.open_since() else {
                return;
            };
            if self.core.is_flushing() || timeout_at(since + linger, woken).await.is_err() {
                return;
            }
        }
    }

    async fn deliver(&self, batch: Batch<T>, progress: &mut Progress) {
        let Batch {
            builder,
            contexts,
            created,
            memory_bytes,
        } = batch;
        let core = &self.core;
        let size_bytes = builder.size_bytes();
        let deadline = created + core.settings.delivery_timeout;
        let mut records = Bytes::new();
        let written = self.write(builder, &mut records, deadline, progress).await;
        let result = written.map_err(|error| core.transactions.explain(error));
        match &result {
            Ok(_) => progress.advance(contexts.len()),
            Err(error) => {
                progress.fail(core.is_transactional());
                let may_repeat = !core.is_transactional() && Instant::now() < deadline;
                let parts = recovery(error.code(), contexts.len());
                if let Some(parts) = parts.filter(|parts| *parts > 1 || may_repeat)
                    && let Some(decoded) = decode(&records)
                {
                    let batches = self.rebuild(&decoded, contexts, parts, (created, memory_bytes));
                    let bytes_max = (parts > 1).then_some(size_bytes / parts);
                    return self.partition.push_front(batches, bytes_max);
                }
                core.transactions.fail(error);
            }
        }
        core.complete(
            Completed {
                topic: &self.topic.name,
                partition: self.partition.index,
                result: result.as_ref().copied(),
                contexts,
            },
            memory_bytes,
        );
    }

    /// Builds the batch into `records` and sends it until the leader acknowledges it. Returns its base offset.
    async fn write(
        &self,
        mut builder: BatchBuilder,
        records: &mut Bytes,
        deadline: Instant,
        progress: &mut Progress,
    ) -> Result<i64, ClientError> {
        // Without this check, all batches in the queue would wait for an unreachable leader, one after another.
        if Instant::now() >= deadline && !self.core.settings.delivery_timeout.is_zero() {
            let why = "The records were not sent within delivery.timeout.ms.";
            return Err(ApiError::new(ErrorCode::RequestTimedOut, Some(why)).into());
        }
        self.identify(progress).await?;
        let options = builder.options_mut();
        options.producer_id = progress.producer.id;
        options.producer_epoch = progress.producer.epoch;
        if self.core.settings.is_idempotent {
            options.base_sequence = progress.next_sequence;
        }
        *records = if options.codec == Codec::None {
            builder.build()
        } else {
            // Compression would delay the other tasks of this thread.
            let built = spawn_blocking(move || builder.build()).await;
            built.map_err(|_| ApiError::new(ErrorCode::UnknownServerError, Some("compression failed")))?
        };
        let mut retries = Retries::new(deadline.saturating_duration_since(Instant::now()));
        loop {
            let result = self.attempt(records, progress).await;
            *self.core.retry_reason.lock() = match &result {
                Err(ClientError::Api(error)) => Some(error.clone()),
                _ => None,
            };
            match result {
                Ok(offset) => return Ok(offset),
                Err(error) => retries.wait(error).await?,
            }
        }
    }

    /// Sets the producer id and epoch for the next batch.
    async fn identify(&self, progress: &mut Progress) -> Result<(), ClientError> {
        let core = &self.core;
        if !core.settings.is_idempotent {
            return Ok(());
        }
        let current = if core.is_transactional() {
            core.transactions.identity_for_batch()?
        } else if progress.producer == ProducerIdentity::NONE {
            // A new producer id only for this partition. The sequences of the others continue.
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

    /// Sends a batch once and returns its base offset.
    async fn attempt(&self, records: &Bytes, progress: &mut Progress) -> Result<i64, ClientError> {
        let core = &self.core;
        let transaction = core.transactions.number();
        if core.is_transactional() && !core.transactions.is_implicit() && progress.transaction != transaction
        {
            core.add_partition(&self.topic.name, self.partition.index).await?;
            progress.transaction = transaction;
        }
        let leader = match self.partition.leader() {
            Some(leader) => leader,
            None => self.find_leader().await?,
        };
        let result = self.produce(leader, records).await;
        if result.is_err() {
            self.partition.set_leader(None);
        }
        result
    }

    async fn find_leader(&self) -> Result<i32, ClientError> {
        let client = &self.core.client;
        client.refresh().await?;
        let found = client.topic_or_create(&self.topic.name).await?;
        self.topic.update(&self.core, &found);
        let none = || ApiError::new(ErrorCode::LeaderNotAvailable, Some("the partition has no leader"));
        Ok(self.partition.leader().ok_or_else(none)?)
    }

    async fn produce(&self, leader: i32, records: &Bytes) -> Result<i64, ClientError> {
        let core = &self.core;
        let limit = core.client.settings().request_timeout;
        let data = PartitionProduceData::default()
            .with_index(self.partition.index)
            .with_records(Some(records.clone()));
        let topic = TopicProduceData::default()
            .with_name(TopicName(text(self.topic.name.as_str())))
            .with_partition_data(vec![data]);
        let transactional_id = core.settings.transactional_id.as_deref();
        let request = ProduceRequest::default()
            .with_transactional_id(transactional_id.map(|id| TransactionalId(text(id))))
            .with_acks(core.settings.acks)
            .with_timeout_ms(core.client.request_timeout_ms())
            .with_topic_data(vec![topic]);
        let request = Produce {
            request,
            size_bytes: records.len() + self.topic.name.len() + REQUEST_BYTES,
        };
        let version_max = if core.is_transactional() && !core.transactions.is_implicit() {
            VERSION_MAX_EXPLICIT
        } else {
            VERSION_MAX
        };
        let peer = core.client.broker_peer(leader).await?;
        if core.settings.acks == 0 {
            peer.send(version_max, &request, limit).await?;
            return Ok(-1);
        }
        let result = offset(&peer.call_up_to(version_max, &request, limit).await?);
        peer.reconnect_if_misrouted(result.as_ref().err().and_then(ClientError::code));
        result
    }

    /// Creates batches with the same records, which are sent again.
    fn rebuild(
        &self,
        records: &[batch::Record],
        contexts: Vec<T>,
        parts: usize,
        (created, memory_bytes): (Instant, usize),
    ) -> Vec<Batch<T>> {
        let mut contexts = contexts.into_iter();
        let chunks = records.chunks(records.len().div_ceil(parts).max(1));
        let mut batches: Vec<Batch<T>> = chunks
            .map(|chunk| {
                let mut batch = Batch::new(self.core.batch_options(), created);
                for record in chunk {
                    let headers: Vec<_> = record.headers.iter().collect();
                    let headers: Vec<_> = headers
                        .iter()
                        .map(|(key, value)| (&**key, value.as_deref()))
                        .collect();
                    let (key, value) = (record.key.as_deref(), record.value.as_deref());
                    batch.builder.append(record.timestamp, key, value, &headers);
                }
                batch.contexts = contexts.by_ref().take(chunk.len()).collect();
                batch
            })
            .collect();
        if let Some(last) = batches.last_mut() {
            last.memory_bytes = memory_bytes;
        }
        batches
    }
}

/// Returns into how many batches a rejected batch is divided before it is sent again. `None` if that does not help.
fn recovery(code: Option<ErrorCode>, records: usize) -> Option<usize> {
    match code? {
        ErrorCode::MessageTooLarge | ErrorCode::RecordListTooLarge if records > 1 => Some(2),
        // The leader has lost the previous batches. The records are written with a new producer id.
        ErrorCode::OutOfOrderSequenceNumber | ErrorCode::UnknownProducerId => Some(1),
        _ => None,
    }
}

fn decode(records: &Bytes) -> Option<Vec<batch::Record>> {
    batch::records(records, usize::MAX)
        .ok()?
        .collect::<Result<_, _>>()
        .ok()
}

/// Returns the base offset of a written batch.
fn offset(answer: &ProduceResponse) -> Result<i64, ClientError> {
    let topic = answer.responses.first();
    let partition = topic.and_then(|topic| topic.partition_responses.first());
    let missing = || {
        ApiError::new(
            ErrorCode::UnknownServerError,
            Some("the response has no partition"),
        )
    };
    let partition = partition.ok_or_else(missing)?;
    // An earlier attempt has written the batch.
    if partition.error_code != ErrorCode::DuplicateSequenceNumber.code() {
        // The message of the partition only counts the record errors (KIP-467).
        let mut record_errors = partition.record_errors.iter();
        let reason = record_errors.find_map(|error| error.batch_index_error_message.as_ref());
        check(partition.error_code, reason.or(partition.error_message.as_ref()))?;
    }
    Ok(partition.base_offset)
}

/// Produce request that is encoded into a buffer of the right size.
struct Produce {
    request: ProduceRequest,
    size_bytes: usize,
}

impl PeerRequest for Produce {
    const KEY: i16 = <ProduceRequest as PeerRequest>::KEY;
    const VERSION_MAX: i16 = VERSION_MAX;
    type Answer = ProduceResponse;

    fn write_body(&self, version: i16, frame: &mut BytesMut) -> Result<(), WireError> {
        frame.reserve(self.size_bytes);
        self.request.write_body(version, frame)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The leader rejects a batch that begins with another sequence, or takes it for a duplicate of an earlier one.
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

//! Task per broker that combines the batches of all its partitions into Produce requests.
//!
//! Each partition has a *delivery task*, which *submits* encoded batches to the sender of its
//! leader and waits for a `Response` for each. The sender does not retry; the delivery task submits
//! a failed batch again. `Core` is the state that all tasks of a producer share.

use std::collections::{BTreeSet, HashMap};
use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use kafka_protocol::messages::produce_request::{PartitionProduceData, TopicProduceData};
use kafka_protocol::messages::produce_response::PartitionProduceResponse;
use kafka_protocol::messages::{ProduceRequest, ProduceResponse, TransactionalId};
use ottla_base::{ErrorCode, TopicPartition};
use ottla_peers::{Peer, PeerError};
use ottla_wire::{PeerRequest, WireError};
use parking_lot::Mutex;
use tokio::sync::{mpsc, oneshot};
use tokio::task::yield_now;
use tokio::time::Instant;

use super::{Core, ProducerSettings};
use crate::partitions::{api_error, by_topic};
use crate::{ApiError, ClientError, check, millis, text};

/// Highest Produce version that identifies topics by name.
const VERSION_MAX: i16 = 12;
/// Highest Produce version with which the producer adds partitions to transactions explicitly
/// (before KIP-890).
const VERSION_MAX_EXPLICIT: i16 = 11;

/// Bytes reserved for the encoding overhead of a Produce request, and of each partition in it.
const REQUEST_OVERHEAD_BYTES: usize = 512;
const PARTITION_OVERHEAD_BYTES: usize = 32;

/// Channel to the sender task of each broker, by broker id. The tasks end when the channels are
/// dropped.
pub(super) type Senders = Mutex<HashMap<i32, mpsc::UnboundedSender<Submitted>>>;

/// One attempt to write a batch.
pub(super) struct Submitted {
    peer: Arc<Peer>,
    partition: TopicPartition,
    records: Bytes,
    /// Start of the request timeout.
    since: Instant,
    response_sender: oneshot::Sender<Result<i64, ClientError>>,
}

impl Submitted {
    fn size_bytes(&self) -> usize {
        self.records.len() + self.partition.topic.len() + PARTITION_OVERHEAD_BYTES
    }
}

/// Result of an attempt to write a batch.
pub(super) enum Response {
    Pending(oneshot::Receiver<Result<i64, ClientError>>),
    Failed(ClientError),
}

impl Response {
    /// Waits for the base offset of the batch.
    pub async fn offset(self) -> Result<i64, ClientError> {
        match self {
            // The channel closes without a result if `complete_batches` drops the batch.
            Self::Pending(receiver) => receiver.await.unwrap_or_else(|_| {
                let why = "the response does not contain the partition";
                Err(ApiError::new(ErrorCode::UnknownServerError, Some(why)).into())
            }),
            Self::Failed(error) => Err(error),
        }
    }
}

impl<T> Core<T> {
    /// Queues a batch for the next request to a broker. The batches of a partition are sent in the
    /// order of the calls.
    pub fn submit(
        &self,
        broker: i32,
        peer: Arc<Peer>,
        partition: TopicPartition,
        records: Bytes,
    ) -> Response {
        let (response_sender, receiver) = oneshot::channel();

        let mut senders = self.senders.lock();
        let channel = senders.entry(broker).or_insert_with(|| self.spawn_sender());
        let _ = channel.send(Submitted {
            peer,
            partition,
            records,
            since: Instant::now(),
            response_sender,
        });

        Response::Pending(receiver)
    }

    /// Starts the sender task for a broker, and returns the channel to it.
    fn spawn_sender(&self) -> mpsc::UnboundedSender<Submitted> {
        let version_max = if self.adds_partitions_explicitly() {
            VERSION_MAX_EXPLICIT
        } else {
            VERSION_MAX
        };
        let sender = Sender {
            settings: self.settings.clone(),
            timeout: self.client.settings().request_timeout,
            version_max,
        };

        let (channel, submitted) = mpsc::unbounded_channel();
        tokio::spawn(sender.run(submitted));
        channel
    }
}

/// Task that sends the Produce requests to one broker.
struct Sender {
    settings: ProducerSettings,
    /// `request.timeout.ms`
    timeout: Duration,
    version_max: i16,
}

impl Sender {
    /// Sends the submitted batches until the producer is dropped.
    async fn run(self, mut submitted: mpsc::UnboundedReceiver<Submitted>) {
        // `max.request.size` limits a request as well as a single record.
        let request_bytes_max = self.settings.record_bytes_max;

        let mut queue = Vec::new();
        let mut in_flight = FuturesUnordered::new();
        loop {
            while let Ok(batch) = submitted.try_recv() {
                queue.push(batch);
            }

            while !queue.is_empty() && in_flight.len() < self.settings.in_flight_max {
                let batches = take_batches(&mut queue, request_bytes_max);
                in_flight.push(self.send(batches));
            }

            tokio::select! {
                Some(()) = in_flight.next() => {}
                batch = submitted.recv() => match batch {
                    Some(batch) => queue.push(batch),
                    None => return,
                },
            }

            // Yield, so that the tasks of other partitions can submit their batches in time for the
            // same request.
            yield_now().await;
        }
    }

    /// Sends one request, and passes the result for each batch to its delivery task.
    async fn send(&self, batches: Vec<Submitted>) {
        // `take_batches` takes at least one batch, and keeps the order of submission.
        let Some(oldest) = batches.first() else {
            return;
        };
        let peer = oldest.peer.clone();

        // The time in the queue counts toward the timeout. Otherwise the requests that wait for an
        // unresponsive broker would use up one full timeout after another.
        let limit = self.timeout.saturating_sub(oldest.since.elapsed());
        let request = self.request(&batches);

        // The broker does not respond to a request with `acks=0`.
        if self.settings.acks == 0 {
            match peer.send(self.version_max, &request, limit).await {
                Ok(()) => complete_without_offsets(batches),
                Err(error) => fail(batches, error.into()),
            }
            return;
        }

        match peer.call_up_to(self.version_max, &request, limit).await {
            Ok(response) => complete_batches(&peer, batches, &response),
            Err(error) => fail(batches, error.into()),
        }
    }

    fn request(&self, batches: &[Submitted]) -> Produce {
        let entries = batches.iter().map(|batch| {
            let data = PartitionProduceData::default()
                .with_index(batch.partition.partition)
                .with_records(Some(batch.records.clone()));
            (&batch.partition, data)
        });
        let topics = by_topic(entries).map(|(name, data)| {
            TopicProduceData::default()
                .with_name(name)
                .with_partition_data(data)
        });
        let transactional_id = self.settings.transactional_id.as_deref();
        let request = ProduceRequest::default()
            .with_transactional_id(transactional_id.map(|id| TransactionalId(text(id))))
            .with_acks(self.settings.acks)
            .with_timeout_ms(millis(self.timeout))
            .with_topic_data(topics.collect());

        let batch_bytes: usize = batches.iter().map(Submitted::size_bytes).sum();
        Produce {
            request,
            size_bytes: REQUEST_OVERHEAD_BYTES + batch_bytes,
        }
    }
}

/// Takes the batches for the next request from the queue: the oldest batch of each partition, up to
/// `bytes_max` in total. The first batch is taken regardless of its size.
fn take_batches(queue: &mut Vec<Submitted>, bytes_max: usize) -> Vec<Submitted> {
    let mut selection = Selection {
        seen_partitions: BTreeSet::new(),
        bytes: 0,
        bytes_max,
    };
    queue
        .extract_if(.., |batch| selection.try_add(batch))
        .collect()
}

/// Selects the batches of one request during a pass over the queue.
struct Selection {
    seen_partitions: BTreeSet<TopicPartition>,
    /// Total size of the selected batches.
    bytes: usize,
    bytes_max: usize,
}

impl Selection {
    /// Adds the next batch of the queue if it is the oldest of its partition and fits. Returns
    /// whether it was added.
    fn try_add(&mut self, batch: &Submitted) -> bool {
        // A partition counts as seen even if its oldest batch does not fit. Otherwise a smaller,
        // later batch of the partition could overtake that batch.
        let is_oldest = self.seen_partitions.insert(batch.partition.clone());
        let is_request_empty = self.bytes == 0;
        let fits = is_request_empty || self.bytes + batch.size_bytes() <= self.bytes_max;
        if !is_oldest || !fits {
            return false;
        }

        self.bytes += batch.size_bytes();
        true
    }
}

/// Passes the result of each partition to its batch. A batch that the response omits is dropped,
/// which [`Response::offset`] reports as an error.
fn complete_batches(peer: &Peer, batches: Vec<Submitted>, response: &ProduceResponse) {
    let mut results: HashMap<(&str, i32), &PartitionProduceResponse> = HashMap::new();
    for topic in &response.responses {
        for partition in &topic.partition_responses {
            results.insert((topic.name.as_str(), partition.index), partition);
        }
    }

    // If a broker keeps answering that it leads none of the partitions, the connection may go to
    // the wrong node, for example after a stale DNS record. The peer then reconnects.
    let error_codes = results
        .values()
        .filter_map(|result| ErrorCode::from_code(result.error_code));
    peer.reconnect_if_misrouted(error_codes);

    for batch in batches {
        let key = (&*batch.partition.topic, batch.partition.partition);
        if let Some(result) = results.get(&key) {
            let _ = batch.response_sender.send(base_offset(result));
        }
    }
}

/// Reports the batches of a request with `acks=0` as written, with the offset -1.
fn complete_without_offsets(batches: Vec<Submitted>) {
    for batch in batches {
        let _ = batch.response_sender.send(Ok(-1));
    }
}

/// Returns the offset at which a batch was written, or the error of its partition.
fn base_offset(partition: &PartitionProduceResponse) -> Result<i64, ClientError> {
    // DUPLICATE_SEQUENCE_NUMBER counts as success: an earlier attempt has written the batch.
    if partition.error_code == ErrorCode::DuplicateSequenceNumber.code() {
        return Ok(partition.base_offset);
    }

    // Prefer the message of a record error. The partition's message only gives their number
    // (KIP-467).
    let record_message = partition
        .record_errors
        .iter()
        .find_map(|error| error.batch_index_error_message.as_ref());
    let message = record_message.or(partition.error_message.as_ref());
    check(partition.error_code, message)?;

    Ok(partition.base_offset)
}

/// Reports the error of a request for all its batches.
fn fail(batches: Vec<Submitted>, error: ClientError) {
    let mut batches = batches.into_iter();
    let Some(first) = batches.next() else {
        return;
    };

    // Only one batch can get the original error. The others get copies, which may lack details.
    for other in batches {
        let _ = other.response_sender.send(Err(clone_error(&error)));
    }
    let _ = first.response_sender.send(Err(error));
}

/// Clones the error of a request. TLS, SASL and encoding errors cannot be cloned, so only their
/// message is kept.
fn clone_error(error: &ClientError) -> ClientError {
    ClientError::Peer(match error {
        ClientError::Peer(PeerError::Connect { address, source }) => PeerError::Connect {
            address: address.clone(),
            source: io::Error::new(source.kind(), source.to_string()),
        },
        ClientError::Peer(PeerError::Disconnected { address, why }) => PeerError::Disconnected {
            address: address.clone(),
            why: why.clone(),
        },
        ClientError::Peer(PeerError::TimedOut { address }) => PeerError::TimedOut {
            address: address.clone(),
        },
        _ => return api_error(error).into(),
    })
}

/// Produce request with its estimated size, so that the frame buffer is allocated once.
struct Produce {
    request: ProduceRequest,
    size_bytes: usize,
}

impl PeerRequest for Produce {
    const KEY: i16 = <ProduceRequest as PeerRequest>::KEY;
    const VERSION_MAX: i16 = VERSION_MAX;
    type Response = ProduceResponse;

    fn write_body(&self, version: i16, frame: &mut BytesMut) -> Result<(), WireError> {
        frame.reserve(self.size_bytes);
        self.request.write_body(version, frame)
    }
}

//! Parts that a search and a live tail share: the selection of records, and the records in a Fetch
//! response.

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;
use std::vec;

use bytes::Bytes;
use ottla_base::background;
use ottla_base::{ErrorCode, TopicPartition};
use ottla_client::{
    ApiError, ClientError, ConsumedRecord, FetchedBatch, Isolation, Topic, TransactionOutcome,
};
use ottla_peers::{Memory, MemoryExhausted, Reservation};
use ottla_storage::batch::{AnyBatch, BatchError, Codec, Records};
use serde::Serialize;
use tokio::time::timeout;

use super::Partitioner;

/// Minimum size of a match that may keep its decompressed batch in memory instead of being copied.
const SHARED_BYTES_MIN: usize = 1 << 20;
/// The batch of such a match may exceed it by less than this fraction of its size.
const SHARED_OVERHEAD_DIVISOR: usize = 8;
/// Number of offsets between two checks whether the thread should yield.
const YIELD_INTERVAL: i64 = 16;

/// Options of a search or a live tail.
#[derive(Clone, Debug)]
pub struct ScanOptions {
    /// With `ReadUncommitted`, records of aborted and open transactions are included.
    pub isolation: Isolation,
    /// Selects only records whose undecoded key has exactly these bytes. See [`partitions_of_key`].
    pub key: Option<Bytes>,
    /// Time after which the partitions of a leader that does not respond are reported as missing.
    pub leader_timeout: Duration,
    /// Limit for the decompressed size of a batch. The records of a larger batch count as
    /// undecodable.
    pub batch_bytes_max: usize,
    /// Limit for the decompressed batch and for the matches. A search or tail that exceeds it
    /// fails.
    pub memory: Memory,
}

impl Default for ScanOptions {
    fn default() -> Self {
        Self {
            isolation: Isolation::ReadCommitted,
            key: None,
            leader_timeout: Duration::from_secs(5),
            batch_bytes_max: 64 << 20,
            memory: Memory::default(),
        }
    }
}

impl ScanOptions {
    /// Fails if a request does not complete within the leader timeout.
    pub(super) async fn in_time<T, E: From<ClientError>>(
        &self,
        request: impl Future<Output = Result<T, E>>,
    ) -> Result<T, E> {
        match timeout(self.leader_timeout, request).await {
            Ok(result) => result,
            Err(_) => {
                let message = format!("no successful response within {:?}", self.leader_timeout);
                let error = ApiError::new(ErrorCode::RequestTimedOut, Some(&message));
                Err(ClientError::from(error).into())
            }
        }
    }
}

/// Returns the one or two partitions to which the default partitioners write a key: murmur2 in
/// Kafka's Java client, and CRC-32 in librdkafka. Records can be elsewhere if partitions were
/// added, or if the producer has another partitioner.
pub fn partitions_of_key(topic: &Topic, key: &[u8]) -> Vec<TopicPartition> {
    let indexes =
        Partitioner::ALL.map(|partitioner| partitioner.partition(key, topic.partitions.len()));
    topic
        .topic_partitions()
        .filter(|partition| indexes.contains(&partition.partition))
        .collect()
}

/// A record that matches. It is not decoded, because decoded records can be much larger.
#[derive(Clone, Debug)]
pub struct FoundRecord {
    pub consumed: ConsumedRecord,
    /// `None` if the record is not part of a transaction.
    pub transaction: Option<TransactionOutcome>,
    /// Covers the decompressed batch or the copy that has the data of the record.
    reservation: Arc<Reservation>,
}

/// Properties of the batch of a record.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[cfg_attr(feature = "json-schema", derive(schemars::JsonSchema))]
pub struct BatchSummary {
    /// `None` if the producer is not idempotent.
    pub producer_id: Option<i64>,
    pub producer_epoch: Option<i16>,
    /// Name of the codec in `compression.type`, such as `zstd` or `uncompressed`.
    pub compression: &'static str,
    pub transaction: Option<TransactionOutcome>,
}

impl FoundRecord {
    pub fn batch(&self) -> BatchSummary {
        let attributes = match &self.consumed.batch {
            AnyBatch::Current(header) => header.attributes,
            AnyBatch::Legacy(header) => header.attributes.into(),
        };
        let codec = Codec::from_attributes(attributes).unwrap_or_default();

        let idempotent_header = match &self.consumed.batch {
            AnyBatch::Current(header) if header.has_producer_id() => Some(header),
            _ => None,
        };

        BatchSummary {
            producer_id: idempotent_header.map(|header| header.producer_id),
            producer_epoch: idempotent_header.map(|header| header.producer_epoch),
            compression: codec.name(),
            transaction: self.transaction,
        }
    }

    /// Copies the data of the record, so that it does not keep its whole response or batch in
    /// memory. A record that is most of its decompressed batch needs no copy.
    pub(super) fn detached(mut self, memory: &Memory) -> Result<Self, MemoryExhausted> {
        let batch_bytes = self.reservation.bytes();
        let data_bytes = self.consumed.record.data_bytes();

        // An uncompressed batch has a reservation of 0 bytes, so its records are always copied out
        // of the response.
        let is_most_of_batch = match batch_bytes.checked_sub(data_bytes) {
            Some(overhead_bytes) => overhead_bytes < data_bytes / SHARED_OVERHEAD_DIVISOR,
            None => false,
        };
        if data_bytes >= SHARED_BYTES_MIN && is_most_of_batch {
            return Ok(self);
        }

        self.reservation = Arc::new(memory.reserve(self.memory_bytes())?);
        self.consumed.record = self.consumed.record.detached();
        Ok(self)
    }

    pub(super) fn memory_bytes(&self) -> usize {
        size_of::<Self>() + self.consumed.record.data_bytes()
    }
}

/// Reason why a partition cannot be read.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Missing {
    /// `None` if the partition has no leader.
    pub leader: Option<i32>,
    pub reason: String,
    /// Error code of the leader's response, if there was one.
    #[serde(skip)]
    pub code: Option<ErrorCode>,
}

impl Missing {
    pub(super) fn new(leader: Option<i32>, reason: impl ToString) -> Self {
        Self {
            leader,
            reason: reason.to_string(),
            code: None,
        }
    }

    pub(super) fn failed(leader: Option<i32>, error: &ClientError) -> Self {
        Self {
            code: error.code(),
            ..Self::new(leader, error)
        }
    }

    pub(super) fn without_leader() -> Self {
        Self::new(None, "the partition has no leader")
    }
}

/// Reason why a [`Scan`] cannot return a record.
pub(super) enum ScanError {
    /// Records of a batch that is damaged or too large. The scan continues after them.
    Unreadable {
        offsets: Range<i64>,
        error: BatchError,
    },
    Memory(MemoryExhausted),
}

/// Iterator over the records of fetched batches that are in a range of offsets and that the options
/// select. It decompresses one batch at a time.
pub(super) struct Scan<'a> {
    partition: TopicPartition,
    /// Offsets that have not been returned yet.
    offsets: Range<i64>,
    options: &'a ScanOptions,
    batches: vec::IntoIter<FetchedBatch>,
    current: Option<OpenBatch>,
    /// Timestamps of the first and the last record so far, including records with other keys.
    pub timestamps: Option<(i64, i64)>,
}

/// The batch whose records a [`Scan`] is reading.
struct OpenBatch {
    batch: FetchedBatch,
    records: Records,
    /// Covers the decompressed records.
    reservation: Arc<Reservation>,
}

impl<'a> Scan<'a> {
    pub fn new(
        partition: TopicPartition,
        offsets: Range<i64>,
        options: &'a ScanOptions,
        mut batches: Vec<FetchedBatch>,
    ) -> Self {
        batches.retain(|batch| {
            let is_hidden = options.isolation == Isolation::ReadCommitted
                && batch.transaction == Some(TransactionOutcome::Aborted);
            !is_hidden && base_offset(&batch.header) < offsets.end
        });

        Self {
            partition,
            offsets,
            options,
            batches: batches.into_iter(),
            current: None,
            timestamps: None,
        }
    }

    /// Returns the next selected record of the current batch, or `None` if it has no more.
    fn next_in_batch(&mut self) -> Option<Result<FoundRecord, ScanError>> {
        let current = self.current.as_mut()?;
        let header = current.batch.header;

        loop {
            let record = match current.records.next()? {
                Ok(record) => record,
                Err(error) => return Some(Err(self.skip_unreadable(header, error))),
            };
            if !self.offsets.contains(&record.offset) {
                continue;
            }
            if record.offset % YIELD_INTERVAL == 0 {
                background::yield_if_due();
            }

            // Records with other keys advance the scan too.
            self.offsets.start = record.offset + 1;
            let first_timestamp = self.timestamps.map_or(record.timestamp, |(first, _)| first);
            self.timestamps = Some((first_timestamp, record.timestamp));

            let is_selected = self.options.key.is_none() || self.options.key == record.key;
            if is_selected {
                return Some(Ok(FoundRecord {
                    consumed: ConsumedRecord {
                        partition: self.partition.clone(),
                        record,
                        batch: header,
                    },
                    transaction: current.batch.transaction,
                    reservation: current.reservation.clone(),
                }));
            }
        }
    }

    /// Skips the rest of a batch, and returns the error for the skipped offsets.
    fn skip_unreadable(&mut self, header: AnyBatch, error: BatchError) -> ScanError {
        let start = self.offsets.start.max(base_offset(&header));
        let end = self.offsets.end.min(header.next_offset());

        self.offsets.start = self.offsets.start.max(end);
        self.current = None;
        ScanError::Unreadable {
            offsets: start..end,
            error,
        }
    }

    /// Decompresses a batch and makes it the current one.
    fn open(&mut self, batch: FetchedBatch) -> Result<(), ScanError> {
        let records = batch
            .records(self.options.batch_bytes_max)
            .map_err(|error| self.skip_unreadable(batch.header, error))?;

        let bytes = match batch.header {
            // These records are part of the response.
            AnyBatch::Current(header) if header.codec() == Ok(Codec::None) => 0,
            _ => records.memory_bytes(),
        };
        let reservation = self
            .options
            .memory
            .reserve(bytes)
            .map_err(ScanError::Memory)?;

        self.current = Some(OpenBatch {
            batch,
            records,
            reservation: Arc::new(reservation),
        });
        Ok(())
    }
}

impl Iterator for Scan<'_> {
    type Item = Result<FoundRecord, ScanError>;

    fn next(&mut self) -> Option<Self::Item> {
        loop {
            if let Some(result) = self.next_in_batch() {
                return Some(result);
            }

            // The batch is freed before the next one is decompressed.
            self.current = None;
            background::yield_if_due();
            let batch = self.batches.next()?;
            if let Err(error) = self.open(batch) {
                return Some(Err(error));
            }
        }
    }
}

/// Returns a lower bound for the offsets of a batch. The header of magic 0 and 1 has only the last
/// offset.
fn base_offset(header: &AnyBatch) -> i64 {
    match header {
        AnyBatch::Current(header) => header.base_offset,
        AnyBatch::Legacy(_) => 0,
    }
}

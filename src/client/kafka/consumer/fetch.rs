//! Fetch requests of consumers, and the records in their responses.
//!
//! `Fetch` builds and sends a request. `FetchedRecords` iterates over the records of one partition
//! in the response. It *opens* one batch at a time, that is, verifies its checksum and starts to
//! decode it. `TransactionTracker` recognizes the batches that a consumer must not see.

use std::collections::{HashSet, VecDeque};
use std::time::Duration;

use bytes::{Buf, Bytes, BytesMut};
use kafka_protocol::messages::fetch_request::{FetchPartition, FetchTopic};
use kafka_protocol::messages::fetch_response::{AbortedTransaction, PartitionData};
use kafka_protocol::messages::{FetchRequest, FetchResponse, TopicName};
use ottla_base::{ErrorCode, TopicPartition, Uuid};
use ottla_peers::{Peer, PeerError};
use ottla_storage::batch::control::{EndTxn, end_txn_of};
use ottla_storage::batch::{AnyBatch, BatchError, Record, Records, records_shared};
use ottla_wire::{PeerRequest, WireError};

use super::{ConsumedRecord, ConsumerSettings};
use crate::groups::NO_LEADER_EPOCH;
use crate::{ClientError, Isolation, OffsetAndEpoch, text};

/// Session epoch of a Fetch request that does not use a fetch session (KIP-227).
pub(super) const SESSIONLESS_EPOCH: i32 = -1;
/// Limit for the decompressed size of one batch.
const DECOMPRESSED_BYTES_MAX: usize = 1 << 30;
/// First version that identifies topics by id.
const TOPIC_IDS_SINCE: i16 = 13;

/// A Fetch request outside of a fetch session. Topics have both name and id; the version decides
/// which one is sent.
pub(super) struct Fetch(FetchRequest);

impl Fetch {
    pub fn new(settings: &ConsumerSettings) -> Self {
        let request = FetchRequest::default()
            .with_max_wait_ms(settings.max_wait_ms)
            .with_min_bytes(settings.min_bytes)
            .with_max_bytes(settings.max_bytes)
            .with_isolation_level(settings.isolation as i8)
            .with_session_epoch(SESSIONLESS_EPOCH);
        Self(request)
    }

    /// Appends a partition. The leader fills the response in request order, so the request keeps
    /// the order of the calls. A topic therefore gets a second entry if a partition of another
    /// topic was added in between.
    pub fn add(&mut self, name: &TopicPartition, topic_id: Uuid, partition: FetchPartition) {
        let topics = &mut self.0.topics;
        if let Some(last) = topics.last_mut()
            && *last.topic.0 == *name.topic
        {
            last.partitions.push(partition);
            return;
        }

        let topic = FetchTopic::default()
            .with_topic(TopicName(text(&*name.topic)))
            .with_topic_id(topic_id)
            .with_partitions(vec![partition]);
        topics.push(topic);
    }

    /// Sends the request to the leader of its partitions.
    pub async fn send(&self, leader: &Peer, limit: Duration) -> Result<FetchResponse, PeerError> {
        let response = leader.call_up_to(self.version_max(), self, limit).await?;

        // If a broker keeps answering that it leads none of the partitions, the connection may go
        // to the wrong node, for example after a stale DNS record. The peer then reconnects.
        let partitions = response
            .responses
            .iter()
            .flat_map(|topic| &topic.partitions);
        let errors = partitions.filter_map(|partition| ErrorCode::from_code(partition.error_code));
        leader.reconnect_if_misrouted(errors);

        Ok(response)
    }

    /// Returns the highest usable Fetch version. If a topic has no id, the version must identify
    /// topics by name.
    fn version_max(&self) -> i16 {
        if self.0.topics.iter().any(|topic| topic.topic_id.is_nil()) {
            TOPIC_IDS_SINCE - 1
        } else {
            Self::VERSION_MAX
        }
    }
}

impl PeerRequest for Fetch {
    const KEY: i16 = <FetchRequest as PeerRequest>::KEY;
    const VERSION_MAX: i16 = <FetchRequest as PeerRequest>::VERSION_MAX;
    type Response = FetchResponse;

    fn write_body(&self, version: i16, frame: &mut BytesMut) -> Result<(), WireError> {
        let mut request = self.0.clone();
        for topic in &mut request.topics {
            if version >= TOPIC_IDS_SINCE {
                topic.topic = TopicName::default();
            } else {
                topic.topic_id = Uuid::nil();
            }
        }

        request.write_body(version, frame)
    }
}

/// Fetched batches of one partition. The records are decoded when they are read.
pub(super) struct FetchedRecords {
    /// Broker that has sent the batches.
    broker: i32,
    pub partition: TopicPartition,

    /// Offset after the last returned record, or after the last batch once all records are read.
    pub position: i64,
    /// Leader epoch of the last batch that was opened or skipped, or -1.
    leader_epoch: i32,
    /// Records from this offset on are not returned.
    stop: Option<i64>,

    /// Batches that have not been opened yet.
    unopened: Bytes,
    open: Option<OpenBatch>,
    transactions: TransactionTracker,
}

/// The batch whose records are being read.
struct OpenBatch {
    header: AnyBatch,
    records: Records,
}

impl FetchedRecords {
    /// `position` is the fetch offset. The first batch may begin before it.
    pub fn new(
        broker: i32,
        partition: TopicPartition,
        position: i64,
        stop: Option<i64>,
        isolation: Isolation,
        data: PartitionData,
    ) -> Self {
        let aborted = match isolation {
            Isolation::ReadCommitted => data.aborted_transactions.unwrap_or_default(),
            Isolation::ReadUncommitted => Vec::new(),
        };

        Self {
            broker,
            partition,
            position,
            leader_epoch: NO_LEADER_EPOCH,
            stop,
            unopened: data.records.unwrap_or_default(),
            open: None,
            transactions: TransactionTracker::new(aborted),
        }
    }

    /// Returns the error for records at the current position that cannot be decoded.
    pub fn invalid(&self, source: BatchError) -> ClientError {
        ClientError::Records {
            broker: self.broker,
            partition: self.partition.clone(),
            offset: self.position,
            source,
        }
    }

    /// Returns the offset and the leader epoch to commit for the records read so far.
    pub fn consumed(&self) -> OffsetAndEpoch {
        OffsetAndEpoch::new(self.position, self.leader_epoch)
    }

    /// Returns the size of the batches that have not been opened yet.
    pub fn size_bytes(&self) -> usize {
        self.unopened.len()
    }

    /// Returns the offset after the last complete batch, where the next fetch continues, and the
    /// leader epoch of that batch.
    pub fn next_fetch_offset(&self) -> Result<OffsetAndEpoch, BatchError> {
        let mut rest = &self.unopened[..];
        let mut next = self.consumed();
        while let Some(header) = complete_batch(rest)? {
            // The fetch offset never moves back, even if a batch ends before it.
            let offset = next.offset.max(header.next_offset());
            next = OffsetAndEpoch::new(offset, header.leader_epoch());
            rest = rest.get(header.size_bytes()..).unwrap_or_default();
        }
        Ok(next)
    }

    /// Like [`Self::next_record`], but adds the partition to the record and to an error.
    pub fn read_record(&mut self) -> Result<Option<ConsumedRecord>, ClientError> {
        let next = self.next_record().map_err(|source| self.invalid(source))?;
        Ok(next.map(|(record, batch)| ConsumedRecord {
            partition: self.partition.clone(),
            record,
            batch,
        }))
    }

    /// Returns the next record that the isolation level allows.
    fn next_record(&mut self) -> Result<Option<(Record, AnyBatch)>, BatchError> {
        loop {
            if self.open.is_none() {
                self.open = self.open_next_batch()?;
            }
            let Some(batch) = &mut self.open else {
                return Ok(None);
            };

            let Some(record) = batch.records.next().transpose()? else {
                // The batch is exhausted. Move to its end offset, which lies beyond the last record
                // if compaction has removed records.
                self.position = self.position.max(batch.header.next_offset());
                self.open = None;
                continue;
            };

            // Brokers return whole batches, so the first batch can begin before the fetch offset.
            if record.offset < self.position {
                continue;
            }
            // Offsets only increase, so all remaining records are past the stop offset too.
            if self.stop.is_some_and(|stop| record.offset >= stop) {
                self.open = None;
                self.unopened.clear();
                return Ok(None);
            }

            self.position = record.offset + 1;
            return Ok(Some((record, batch.header)));
        }
    }

    /// Opens the next batch that a consumer receives. Returns `None` at the end.
    fn open_next_batch(&mut self) -> Result<Option<OpenBatch>, BatchError> {
        while let Some(header) = complete_batch(&self.unopened)? {
            let batch = self.unopened.split_to(header.size_bytes());
            if !header.crc_is_valid(&batch) {
                return Err(BatchError::BadCrc);
            }

            self.leader_epoch = header.leader_epoch();
            let kind = self.transactions.advance(&header, &batch)?;
            if kind == BatchKind::Visible {
                let records = records_shared(&batch, DECOMPRESSED_BYTES_MAX)?;
                return Ok(Some(OpenBatch { header, records }));
            }
            // The position also moves past a skipped control batch or aborted batch.
            self.position = self.position.max(header.next_offset());
        }

        // Drop the incomplete batch at the end, if there is one.
        self.unopened.advance(self.unopened.len());
        Ok(None)
    }
}

/// Returns the header of the first batch. The last batch of a response can be incomplete.
pub(super) fn complete_batch(batches: &[u8]) -> Result<Option<AnyBatch>, BatchError> {
    match AnyBatch::parse(batches) {
        Ok(header) if header.size_bytes() <= batches.len() => Ok(Some(header)),
        Ok(_) | Err(BatchError::Truncated) => Ok(None),
        Err(error) => Err(error),
    }
}

/// Meaning of a batch for a consumer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum BatchKind {
    /// The consumer receives the records.
    Visible,
    /// The batch belongs to a transaction that the response lists as aborted.
    Aborted,
    /// A control batch, such as a transaction marker.
    Control,
}

/// Follows the aborted transactions through the batches of a response.
///
/// A Fetch response lists only the producer id and the first offset of each aborted transaction.
/// The transactional batches of that producer are aborted from the first offset on, up to the
/// producer's abort marker.
pub(super) struct TransactionTracker {
    /// Aborted transactions whose first offset has not been reached yet, sorted by first offset.
    upcoming: VecDeque<AbortedTransaction>,
    /// Producers whose current transaction is aborted.
    aborted_producers: HashSet<i64>,
}

impl TransactionTracker {
    pub fn new(mut transactions: Vec<AbortedTransaction>) -> Self {
        transactions.sort_by_key(|transaction| transaction.first_offset);
        Self {
            upcoming: transactions.into(),
            aborted_producers: HashSet::new(),
        }
    }

    /// Moves past the next batch of the response, and returns its kind. The caller must pass all
    /// batches in order.
    pub fn advance(&mut self, header: &AnyBatch, batch: &Bytes) -> Result<BatchKind, BatchError> {
        // Messages in the formats before Kafka 0.11 cannot be transactional.
        let AnyBatch::Current(header) = header else {
            return Ok(BatchKind::Visible);
        };

        while let Some(transaction) = self.upcoming.front()
            && transaction.first_offset <= header.last_offset()
        {
            self.aborted_producers.insert(transaction.producer_id.0);
            self.upcoming.pop_front();
        }

        if header.is_control() {
            if let Some((EndTxn::Abort, _)) = end_txn_of(header, batch)? {
                self.aborted_producers.remove(&header.producer_id);
            }
            return Ok(BatchKind::Control);
        }

        if header.is_transactional() && self.aborted_producers.contains(&header.producer_id) {
            return Ok(BatchKind::Aborted);
        }
        Ok(BatchKind::Visible)
    }
}

#[cfg(test)]
mod tests {
    use kafka_protocol::messages::ProducerId;
    use ottla_storage::batch::control::end_txn_marker;
    use ottla_storage::batch::{BatchBuilder, BatchOptions};

    use super::*;

    fn batch(base_offset: i64, producer_id: i64, values: &[&str]) -> Vec<u8> {
        let mut builder = BatchBuilder::new(BatchOptions {
            base_offset,
            producer_id,
            producer_epoch: 0,
            base_sequence: 0,
            transactional: true,
            ..BatchOptions::default()
        });
        for value in values {
            builder.append(1, None, Some(value.as_bytes()), &[]);
        }
        builder.build().to_vec()
    }

    fn marker(offset: i64, kind: EndTxn, producer_id: i64) -> Vec<u8> {
        let mut marker = end_txn_marker(kind, producer_id, 0, 0, 1).to_vec();
        marker[..8].copy_from_slice(&offset.to_be_bytes());
        marker
    }

    #[test]
    fn aborted_transactions_are_skipped() {
        let log = [
            batch(0, 7, &["a", "b"]),
            batch(2, 8, &["c"]),
            marker(3, EndTxn::Abort, 7),
            batch(4, 7, &["d", "e", "f"]),
            marker(7, EndTxn::Commit, 7),
        ]
        .concat();

        let read = |isolation, position, stop| {
            let aborted = AbortedTransaction::default().with_producer_id(ProducerId(7));
            let data = PartitionData::default()
                .with_records(Some(log.clone().into()))
                .with_aborted_transactions(Some(vec![aborted]));
            let partition = TopicPartition::new("t", 0);
            let mut fetched = FetchedRecords::new(1, partition, position, stop, isolation, data);
            assert_eq!(fetched.next_fetch_offset().map(|next| next.offset), Ok(8));

            let mut values = String::new();
            while let Some((record, _)) = fetched.next_record().expect("valid records") {
                values += std::str::from_utf8(&record.value.expect("a value")).expect("text");
            }
            (values, fetched.position)
        };

        assert_eq!(
            read(Isolation::ReadCommitted, 0, None),
            ("cdef".to_owned(), 8)
        );
        assert_eq!(
            read(Isolation::ReadUncommitted, 1, None),
            ("bcdef".to_owned(), 8)
        );
        assert_eq!(
            read(Isolation::ReadCommitted, 0, Some(5)),
            ("cd".to_owned(), 5)
        );
    }
}

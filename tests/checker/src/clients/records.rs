//! Encodes values as records, and decodes the records of a fetch. A record contains only its value.

use std::collections::BTreeSet;

use anyhow::{Context, Result};
use bytes::{Buf, Bytes, BytesMut};
use kafka_protocol::messages::fetch_response::PartitionData;
use kafka_protocol::records::{
    Compression, NO_PARTITION_LEADER_EPOCH, Record, RecordBatchDecoder, RecordBatchEncoder,
    RecordEncodeOptions, TimestampType,
};

use crate::history::{Isolation, Value};

const BASE_OFFSET_BYTES: usize = 8;
/// Size of the base offset and the batch length.
const BATCH_PREFIX_BYTES: usize = 12;
/// Key of the control record that aborts a transaction: version 0 and type 0.
const ABORT_MARKER_KEY: [u8; 4] = [0, 0, 0, 0];

/// The producer fields of a batch header.
#[derive(Clone, Copy, Debug)]
pub struct Sender {
    pub producer_id: i64,
    pub producer_epoch: i16,
    pub is_transactional: bool,
}

/// The records that a fetch delivers to the application.
pub struct Fetched {
    /// Offset and value of each record.
    pub records: Vec<(i64, Value)>,
    /// Offset at which to continue. It also advances over markers and aborted records.
    pub next_offset: i64,
}

/// Encodes the values as one uncompressed batch.
pub fn encode(sender: Sender, first_sequence: i32, values: &[Value], now_ms: i64) -> Result<Bytes> {
    let records: Vec<Record> = values
        .iter()
        .zip(0..)
        .map(|(value, delta)| Record {
            transactional: sender.is_transactional,
            control: false,
            delete_horizon: false,
            partition_leader_epoch: NO_PARTITION_LEADER_EPOCH,
            producer_id: sender.producer_id,
            producer_epoch: sender.producer_epoch,
            timestamp_type: TimestampType::Creation,
            offset: i64::from(delta),
            sequence: first_sequence + delta,
            timestamp: now_ms,
            key: None,
            value: Some(Bytes::from(value.to_string())),
            headers: Default::default(),
        })
        .collect();

    let options = RecordEncodeOptions {
        version: 2,
        compression: Compression::None,
    };
    let mut batch = BytesMut::new();
    RecordBatchEncoder::encode(&mut batch, &records, &options)?;
    Ok(batch.freeze())
}

/// Tracks the aborted transactions of a Fetch response while its records are read in order.
///
/// As in Kafka's consumer, a producer's records are aborted from the first offset of an entry in
/// the response's list of aborted transactions up to the producer's next abort marker.
struct AbortedTxns {
    /// First offset and producer id of the transactions that begin later, with the earliest at the
    /// end.
    upcoming: Vec<(i64, i64)>,
    /// The producers that are in an aborted transaction at the current record.
    producer_ids: BTreeSet<i64>,
}

impl AbortedTxns {
    fn new(data: &PartitionData) -> Self {
        let mut upcoming: Vec<(i64, i64)> = data
            .aborted_transactions
            .iter()
            .flatten()
            .map(|txn| (txn.first_offset, txn.producer_id.0))
            .collect();
        upcoming.sort_unstable_by(|first, second| second.cmp(first));

        Self {
            upcoming,
            producer_ids: BTreeSet::new(),
        }
    }

    /// Makes this record the current one.
    fn advance_to(&mut self, record: &Record) {
        while let Some(&(first_offset, producer_id)) = self.upcoming.last()
            && first_offset <= record.offset
        {
            self.upcoming.pop();
            self.producer_ids.insert(producer_id);
        }

        let is_abort_marker = record.control && record.key.as_deref() == Some(&ABORT_MARKER_KEY);
        if is_abort_marker {
            self.producer_ids.remove(&record.producer_id);
        }
    }

    /// Returns whether the current record belongs to an aborted transaction.
    fn contains(&self, record: &Record) -> bool {
        record.transactional && self.producer_ids.contains(&record.producer_id)
    }
}

/// Returns the records from offset `from` on that are visible at this isolation level.
pub fn decode(data: &PartitionData, isolation: Isolation, from: i64) -> Result<Fetched> {
    let mut aborted = AbortedTxns::new(data);

    let mut bytes = complete_batches(data.records.clone().unwrap_or_default());
    let batches = RecordBatchDecoder::decode_all(&mut bytes)?;

    let mut records = Vec::new();
    let mut next_offset = from;
    for record in batches.into_iter().flat_map(|batch| batch.records) {
        aborted.advance_to(&record);
        next_offset = next_offset.max(record.offset + 1);

        let is_hidden = isolation == Isolation::Committed && aborted.contains(&record);
        if record.control || is_hidden || record.offset < from {
            continue;
        }

        let text = record
            .value
            .as_deref()
            .context("a record without a value")?;
        let value = std::str::from_utf8(text)?.parse()?;
        records.push((record.offset, value));
    }

    Ok(Fetched {
        records,
        next_offset,
    })
}

/// Removes the partial batch with which a fetch may end.
fn complete_batches(bytes: Bytes) -> Bytes {
    let mut end = 0;
    while let Some(mut prefix) = bytes.get(end..end + BATCH_PREFIX_BYTES) {
        prefix.advance(BASE_OFFSET_BYTES);
        let batch_length = prefix.get_u32() as usize;

        let remaining_bytes = bytes.len() - end - BATCH_PREFIX_BYTES;
        if remaining_bytes < batch_length {
            break;
        }
        end += BATCH_PREFIX_BYTES + batch_length;
    }
    bytes.slice(..end)
}

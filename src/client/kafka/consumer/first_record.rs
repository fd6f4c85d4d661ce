//! Finds the first record in a range of offsets, with a bounded number of Fetch requests.

use std::ops::Range;

use bytes::BytesMut;
use kafka_protocol::messages::fetch_request::{FetchPartition, FetchTopic};
use kafka_protocol::messages::fetch_response::PartitionData;
use kafka_protocol::messages::{FetchRequest, FetchResponse, TopicName};
use ottla_base::{ErrorCode, TopicPartition};
use ottla_storage::batch::{BatchError, find_record};
use ottla_wire::{PeerRequest, WireError};

use super::fetch::{BatchKind, SESSIONLESS_EPOCH, TransactionTracker, complete_batch};
use crate::{ApiError, Client, ClientError, Isolation, check, text};

/// Size limits of the successive Fetch requests of one search. The first limit is small, because
/// the first batch usually contains the record, and brokers return the first batch even if it
/// exceeds the limit.
const FETCH_SIZES_BYTES: [i32; 6] = [4 << 10, 64 << 10, 1 << 20, 1 << 20, 1 << 20, 1 << 20];
/// Limit for the decompressed part of a batch up to the record.
const DECOMPRESSED_BYTES_MAX: usize = 64 << 20;

/// Result of [`Client::first_record`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FirstRecord {
    /// `timestamp_ms` is negative if the record has no timestamp.
    At { offset: i64, timestamp_ms: i64 },
    /// The range has no record that a consumer receives.
    Absent,
    /// The search has reached its size limit. There is no record before `next_offset`.
    Undecided { next_offset: i64 },
}

impl Client {
    /// Returns the first record in `offsets` that a consumer with this isolation level receives.
    /// Skips transaction markers, and aborted records with [`Isolation::ReadCommitted`].
    ///
    /// Reads at most about 4 MiB, or six batches if they are larger. Sends no request for an empty
    /// range, and does not retry. Decompresses on the calling thread, so that the caller can limit
    /// the memory and the threads of concurrent searches.
    pub async fn first_record(
        &self,
        leader: i32,
        partition: &TopicPartition,
        offsets: Range<i64>,
        isolation: Isolation,
    ) -> Result<FirstRecord, ClientError> {
        if offsets.is_empty() {
            return Ok(FirstRecord::Absent);
        }

        let mut offset = offsets.start;
        for size_bytes in FETCH_SIZES_BYTES {
            let request = FetchByName::new(partition, offset, size_bytes, isolation);
            let response = self.broker(leader, &request).await?;
            let data = partition_data(response)?;

            let invalid = |source| ClientError::Records {
                broker: leader,
                partition: partition.clone(),
                offset,
                source,
            };
            match scan(data, offset, offsets.end).map_err(invalid)? {
                FirstRecord::Undecided { next_offset } => offset = next_offset,
                decided => return Ok(decided),
            }
        }

        Ok(FirstRecord::Undecided {
            next_offset: offset,
        })
    }
}

/// Returns the only partition of a response, or the error of the response.
fn partition_data(mut response: FetchResponse) -> Result<PartitionData, ApiError> {
    check(response.error_code, None)?;

    let data = response
        .responses
        .pop()
        .and_then(|mut topic| topic.partitions.pop());
    // The response to a throttled request has no partitions.
    let data = data.ok_or_else(|| ApiError::new(ErrorCode::ThrottlingQuotaExceeded, None))?;
    check(data.error_code, None)?;
    Ok(data)
}

/// Searches the batches of one response for a record from `offset` on and before `end`.
fn scan(data: PartitionData, mut offset: i64, end: i64) -> Result<FirstRecord, BatchError> {
    // With `read_uncommitted`, the response lists no aborted transactions, so only transaction
    // markers are skipped.
    let mut transactions = TransactionTracker::new(data.aborted_transactions.unwrap_or_default());
    let mut batches = data.records.unwrap_or_default();

    while let Some(header) = complete_batch(&batches)? {
        let batch = batches.split_to(header.size_bytes());
        if !header.crc_is_valid(&batch) {
            return Err(BatchError::BadCrc);
        }

        let kind = transactions.advance(&header, &batch)?;
        if kind == BatchKind::Visible {
            let is_wanted = move |record_offset: i64, _timestamp_ms: i64| {
                (offset..end).contains(&record_offset)
            };
            let record = find_record(&batch, DECOMPRESSED_BYTES_MAX, is_wanted)?;
            if let Some((record_offset, timestamp_ms)) = record {
                return Ok(FirstRecord::At {
                    offset: record_offset,
                    timestamp_ms,
                });
            }
        }

        // The batch has no wanted record, so the search continues after it.
        offset = offset.max(header.next_offset());
        if offset >= end {
            return Ok(FirstRecord::Absent);
        }
    }

    Ok(FirstRecord::Undecided {
        next_offset: offset,
    })
}

/// Fetch request for one partition. It does not wait for records.
struct FetchByName(FetchRequest);

impl FetchByName {
    fn new(partition: &TopicPartition, offset: i64, size_bytes: i32, isolation: Isolation) -> Self {
        let fetch_partition = FetchPartition::default()
            .with_partition(partition.partition)
            .with_fetch_offset(offset)
            .with_partition_max_bytes(size_bytes);
        let topic = FetchTopic::default()
            .with_topic(TopicName(text(&*partition.topic)))
            .with_partitions(vec![fetch_partition]);
        let request = FetchRequest::default()
            .with_max_bytes(size_bytes)
            .with_isolation_level(isolation as i8)
            .with_session_epoch(SESSIONLESS_EPOCH)
            .with_topics(vec![topic]);
        Self(request)
    }
}

impl PeerRequest for FetchByName {
    const KEY: i16 = <FetchRequest as PeerRequest>::KEY;
    /// Last version that identifies topics by name.
    const VERSION_MAX: i16 = 12;
    type Response = FetchResponse;

    fn write_body(&self, version: i16, frame: &mut BytesMut) -> Result<(), WireError> {
        self.0.write_body(version, frame)
    }
}

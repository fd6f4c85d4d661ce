//! Single Fetch requests, for callers that choose the offsets of each request and need the outcome
//! of transactions.
//!
//! A transaction ends with a *marker*, a control batch that commits or aborts it. With
//! `read_committed`, the leader returns only ended transactions and lists the aborted ones. With
//! `read_uncommitted`, the outcome has to be read from the markers in the same response.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use kafka_protocol::messages::FetchResponse;
use kafka_protocol::messages::fetch_request::FetchPartition;
use kafka_protocol::messages::fetch_response::PartitionData;
use ottla_base::{TopicPartition, Uuid};
use ottla_storage::batch::control::{EndTxn, end_txn_of};
use ottla_storage::batch::{AnyBatch, BatchError, BatchHeader, Records, records_shared};
use serde::Serialize;
use tokio::time::sleep;

use super::ConsumerSettings;
use super::fetch::{BatchKind, Fetch, TransactionTracker, complete_batch};
use crate::{Client, ClientError, Isolation, check};

/// Outcome of the transaction that a batch belongs to, at the time of the fetch.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[cfg_attr(feature = "json-schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "snake_case")]
pub enum TransactionOutcome {
    Committed,
    Aborted,
    Open,
    /// The batch is after the last stable offset, and the response ends before its marker and
    /// before the high watermark.
    Unknown,
}

/// A batch of records, which are not decompressed yet.
#[derive(Clone, Debug)]
pub struct FetchedBatch {
    pub header: AnyBatch,
    /// `None` if the batch is not transactional.
    pub transaction: Option<TransactionOutcome>,
    bytes: Bytes,
}

impl FetchedBatch {
    /// Verifies the checksum and returns the records. `bytes_max` limits their decompressed size.
    pub fn records(&self, bytes_max: usize) -> Result<Records, BatchError> {
        if !self.header.crc_is_valid(&self.bytes) {
            return Err(BatchError::BadCrc);
        }
        records_shared(&self.bytes, bytes_max)
    }
}

/// Response of a leader for one partition.
#[derive(Clone, Debug)]
pub struct FetchedBatches {
    /// Includes aborted batches, but no control batches. The first batch can begin before the fetch
    /// offset.
    pub batches: Vec<FetchedBatch>,
    /// Offset at which the next fetch continues.
    pub next_offset: i64,
    pub high_watermark: i64,
    pub last_stable_offset: i64,
}

/// Transaction markers of a response, by producer id and offset.
type Markers = BTreeMap<(i64, i64), EndTxn>;

/// Adds a control batch to `markers` if it ends a transaction.
fn record_marker(
    markers: &mut Markers,
    header: &AnyBatch,
    bytes: &Bytes,
) -> Result<(), BatchError> {
    if let AnyBatch::Current(control) = header
        && let Some((end, _)) = end_txn_of(control, bytes)?
    {
        markers.insert((control.producer_id, control.base_offset), end);
    }
    Ok(())
}

fn is_transactional(header: &AnyBatch) -> bool {
    matches!(header, AnyBatch::Current(batch) if batch.is_transactional())
}

impl FetchedBatches {
    /// Splits the response for the fetch offset `offset` into batches, and determines their
    /// outcomes.
    fn new(offset: i64, isolation: Isolation, data: PartitionData) -> Result<Self, BatchError> {
        let mut fetched = Self {
            batches: Vec::new(),
            next_offset: offset,
            high_watermark: data.high_watermark,
            last_stable_offset: data.last_stable_offset,
        };

        let mut transactions =
            TransactionTracker::new(data.aborted_transactions.unwrap_or_default());
        let mut markers = Markers::new();
        let mut rest = data.records.unwrap_or_default();
        while let Some(header) = complete_batch(&rest)? {
            let bytes = rest.split_to(header.size_bytes());
            fetched.next_offset = fetched.next_offset.max(header.next_offset());

            let kind = transactions.advance(&header, &bytes)?;
            let transaction = match kind {
                BatchKind::Control => {
                    record_marker(&mut markers, &header, &bytes)?;
                    continue;
                }
                BatchKind::Aborted => Some(TransactionOutcome::Aborted),
                BatchKind::Visible if !is_transactional(&header) => None,
                BatchKind::Visible => match isolation {
                    // Every transaction in the response has ended, and this one is not aborted.
                    Isolation::ReadCommitted => Some(TransactionOutcome::Committed),
                    // The marker comes later in the response, if at all.
                    Isolation::ReadUncommitted => Some(TransactionOutcome::Unknown),
                },
            };
            fetched.batches.push(FetchedBatch {
                header,
                transaction,
                bytes,
            });
        }

        if isolation == Isolation::ReadUncommitted {
            let evidence = OutcomeEvidence {
                markers,
                reaches_high_watermark: fetched.next_offset >= fetched.high_watermark,
                last_stable_offset: fetched.last_stable_offset,
            };
            fetched.set_outcomes(&evidence);
        }
        Ok(fetched)
    }

    /// Sets the outcomes for `read_uncommitted`, whose responses do not list the aborted
    /// transactions.
    fn set_outcomes(&mut self, evidence: &OutcomeEvidence) {
        for batch in &mut self.batches {
            if let AnyBatch::Current(header) = &batch.header
                && batch.transaction.is_some()
            {
                batch.transaction = Some(evidence.outcome_of(header));
            }
        }
    }
}

/// What a `read_uncommitted` response reveals about the outcomes of its transactions.
struct OutcomeEvidence {
    markers: Markers,
    reaches_high_watermark: bool,
    last_stable_offset: i64,
}

impl OutcomeEvidence {
    /// Returns the outcome of a transactional batch.
    fn outcome_of(&self, batch: &BatchHeader) -> TransactionOutcome {
        // The producer's next marker ends the transaction.
        let later = (batch.producer_id, batch.base_offset)..=(batch.producer_id, i64::MAX);
        match self.markers.range(later).next() {
            Some((_, EndTxn::Commit)) => TransactionOutcome::Committed,
            Some((_, EndTxn::Abort)) => TransactionOutcome::Aborted,
            // The response would contain the marker if there was one.
            None if self.reaches_high_watermark => TransactionOutcome::Open,
            // The batch at the last stable offset begins the oldest open transaction.
            None if batch.base_offset == self.last_stable_offset => TransactionOutcome::Open,
            None => TransactionOutcome::Unknown,
        }
    }
}

impl Client {
    /// Sends one Fetch request for partitions of one topic, with the fetch offset for each
    /// partition index. The leader fills the response in this order. `limit` is the request
    /// timeout.
    ///
    /// If the leader returns no partitions because it throttles the client, waits for the throttle
    /// time.
    pub async fn fetch_batches(
        &self,
        leader: i32,
        (topic, topic_id): (&str, Uuid),
        offsets: &[(i32, i64)],
        settings: &ConsumerSettings,
        limit: Duration,
    ) -> Result<BTreeMap<i32, Result<FetchedBatches, ClientError>>, ClientError> {
        let mut fetch = Fetch::new(settings);
        for (index, offset) in offsets {
            let partition = FetchPartition::default()
                .with_partition(*index)
                .with_fetch_offset(*offset)
                .with_partition_max_bytes(settings.partition_bytes);
            fetch.add(&TopicPartition::new(topic, *index), topic_id, partition);
        }

        let peer = self.broker_peer(leader).await?;
        let response = fetch.send(&peer, limit).await;
        let response = response.map_err(|error| self.node_failed(error))?;
        check(response.error_code, None)?;

        // Without this pause, a caller that fetches in a loop would repeat the throttled request at
        // once.
        if let Some(throttle_time) = throttle_time_if_empty(&response) {
            sleep(throttle_time).await;
        }

        let offsets: BTreeMap<i32, i64> = offsets.iter().copied().collect();
        let partitions = response
            .responses
            .into_iter()
            .flat_map(|topic| topic.partitions);
        let mut results = BTreeMap::new();
        for data in partitions {
            let index = data.partition_index;
            // Ignore a partition that was not requested.
            let Some(&offset) = offsets.get(&index) else {
                continue;
            };

            let invalid = |source| ClientError::Records {
                broker: leader,
                partition: TopicPartition::new(topic, index),
                offset,
                source,
            };
            let result = match check(data.error_code, None) {
                Ok(()) => FetchedBatches::new(offset, settings.isolation, data).map_err(invalid),
                Err(error) => Err(error.into()),
            };
            results.insert(index, result);
        }
        Ok(results)
    }
}

/// Returns the throttle time if the leader has returned no partitions because of a quota.
fn throttle_time_if_empty(response: &FetchResponse) -> Option<Duration> {
    if response.throttle_time_ms <= 0 || !response.responses.is_empty() {
        return None;
    }
    Some(Duration::from_millis(response.throttle_time_ms as u64))
}

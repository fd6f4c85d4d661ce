//! Requests between brokers for transactions: a coordinator sends markers to partition leaders, and
//! a partition leader verifies with the coordinator that a transaction is open.

use std::collections::BTreeMap;
use std::time::Duration;

use kafka_protocol::messages::add_partitions_to_txn_request::{
    AddPartitionsToTxnTopic, AddPartitionsToTxnTransaction,
};
use kafka_protocol::messages::{
    AddPartitionsToTxnRequest, AddPartitionsToTxnResponse, ProducerId, TopicName, TransactionalId,
};
use kafka_protocol::protocol::StrBytes;
use ottla_base::{ErrorCode, TopicPartition};
use ottla_wire::WireError;
use ottla_wire::messages::write_txn_markers::{
    WritableTxnMarker, WritableTxnMarkerTopic, WriteTxnMarkersRequest,
};

use super::controller_calls::text;
use super::error::decode_error;
use super::{Peer, PeerError};

/// A completed transaction whose markers must be written.
#[derive(Clone, Copy, Debug)]
pub struct EndedTransaction {
    pub producer_id: i64,
    pub producer_epoch: i16,
    pub committed: bool,
    /// Leader epoch of the coordinator's partition.
    pub coordinator_epoch: i32,
    pub transaction_version: i8,
}

/// A transaction that is about to write to partitions.
#[derive(Clone, Debug)]
pub struct OpenTransaction {
    pub transactional_id: String,
    pub producer_id: i64,
    pub producer_epoch: i16,
    /// Whether to add the partitions to the transaction. If `false`, a partition that is not part
    /// of the transaction is an error.
    pub adds_partitions: bool,
}

/// Error codes of a response, by topic name and partition index.
type PartitionCodes = BTreeMap<(String, i32), ErrorCode>;

impl Peer {
    /// Asks the leader of the partitions to write the commit or abort markers. Returns one error
    /// code per partition, in the same order.
    pub async fn write_txn_markers(
        &self,
        ended: &EndedTransaction,
        partitions: &[TopicPartition],
        limit: Duration,
    ) -> Result<Vec<ErrorCode>, PeerError> {
        let topic = |(name, partition_indexes)| WritableTxnMarkerTopic {
            name,
            partition_indexes,
        };
        let marker = WritableTxnMarker {
            producer_id: ended.producer_id,
            producer_epoch: ended.producer_epoch,
            transaction_result: ended.committed,
            topics: by_topic(partitions).into_iter().map(topic).collect(),
            coordinator_epoch: ended.coordinator_epoch,
            transaction_version: ended.transaction_version,
        };
        let request = WriteTxnMarkersRequest {
            markers: vec![marker],
        };

        let response = self.call(&request, limit).await?;

        let mut reported = PartitionCodes::new();
        for topic in response.markers.iter().flat_map(|marker| &marker.topics) {
            for partition in &topic.partitions {
                let key = (topic.name.to_string(), partition.partition_index);
                reported.insert(key, decode_error(partition.error_code));
            }
        }

        let codes = codes_in_order(partitions, &reported, ErrorCode::UnknownServerError);
        self.check_errors(codes.iter().copied());
        Ok(codes)
    }

    /// Asks the coordinator to add the partitions to the transaction, or to verify that it contains
    /// them. Returns one error code per partition, in the same order.
    pub async fn add_partitions_to_txn(
        &self,
        open: &OpenTransaction,
        partitions: &[TopicPartition],
        limit: Duration,
    ) -> Result<Vec<ErrorCode>, PeerError> {
        let request = add_partitions_request(open, partitions);

        let response = match self.call(&request, limit).await {
            // Verification (KIP-890) needs version 4, which coordinators before Apache Kafka 3.6
            // lack. The request cannot be encoded for such a coordinator, so the partitions are
            // accepted without verification.
            Err(PeerError::Wire {
                source: WireError::Unencodable(_),
                ..
            }) if !open.adds_partitions => return Ok(vec![ErrorCode::None; partitions.len()]),
            response => response?,
        };

        let codes = add_partitions_codes(&response, partitions);
        self.check_errors(codes.iter().copied());
        Ok(codes)
    }
}

fn add_partitions_request(
    open: &OpenTransaction,
    partitions: &[TopicPartition],
) -> AddPartitionsToTxnRequest {
    let topics = by_topic(partitions).into_iter().map(|(name, indexes)| {
        AddPartitionsToTxnTopic::default()
            .with_name(TopicName(StrBytes::from_string(name)))
            .with_partitions(indexes)
    });
    let transaction = AddPartitionsToTxnTransaction::default()
        .with_transactional_id(TransactionalId(text(&open.transactional_id)))
        .with_producer_id(ProducerId(open.producer_id))
        .with_producer_epoch(open.producer_epoch)
        .with_verify_only(!open.adds_partitions)
        .with_topics(topics.collect());

    AddPartitionsToTxnRequest::default().with_transactions(vec![transaction])
}

/// Returns the error codes of a response in the order of `partitions`.
fn add_partitions_codes(
    response: &AddPartitionsToTxnResponse,
    partitions: &[TopicPartition],
) -> Vec<ErrorCode> {
    let topics = response
        .results_by_transaction
        .iter()
        .flat_map(|transaction| &transaction.topic_results);

    let mut reported = PartitionCodes::new();
    for topic in topics {
        for partition in &topic.results_by_partition {
            let key = (topic.name.to_string(), partition.partition_index);
            reported.insert(key, decode_error(partition.partition_error_code));
        }
    }

    // A partition that the response omits gets the top-level error, if there is one.
    let missing_code = match decode_error(response.error_code) {
        ErrorCode::None => ErrorCode::UnknownServerError,
        code => code,
    };
    codes_in_order(partitions, &reported, missing_code)
}

fn by_topic(partitions: &[TopicPartition]) -> BTreeMap<String, Vec<i32>> {
    let mut topics: BTreeMap<String, Vec<i32>> = BTreeMap::new();
    for partition in partitions {
        let indexes = topics.entry(partition.topic.to_string()).or_default();
        indexes.push(partition.partition);
    }
    topics
}

/// Returns the error codes in the order of `partitions`. `missing` is used for partitions that the
/// response does not contain.
fn codes_in_order(
    partitions: &[TopicPartition],
    codes: &PartitionCodes,
    missing: ErrorCode,
) -> Vec<ErrorCode> {
    let code = |partition: &TopicPartition| {
        let key = (partition.topic.to_string(), partition.partition);
        codes.get(&key).copied().unwrap_or(missing)
    };
    partitions.iter().map(code).collect()
}

//! A transactional producer that sends exactly the requested steps, with the protocol from before
//! or after KIP-890.
//!
//! Methods that begin with `ask` try once and return the broker's error. The others retry while the
//! error is retriable.

use std::thread::sleep;
use std::time::{Duration, Instant, SystemTime};

use bytes::Bytes;
use kafka_protocol::messages::add_partitions_to_txn_request::AddPartitionsToTxnTopic;
use kafka_protocol::messages::produce_request::{PartitionProduceData, TopicProduceData};
use kafka_protocol::messages::txn_offset_commit_request::{
    TxnOffsetCommitRequestPartition, TxnOffsetCommitRequestTopic,
};
use kafka_protocol::messages::*;
use kafka_protocol::protocol::StrBytes;
use ottla_base::ErrorCode;
use test_client::{Client, TIMEOUT};

use super::{describe, id, topic_name, until};
use crate::node::Node;
use crate::records::batch_of;

const RETRIABLE_ERRORS: [ErrorCode; 7] = [
    ErrorCode::ConcurrentTransactions,
    ErrorCode::CoordinatorLoadInProgress,
    ErrorCode::CoordinatorNotAvailable,
    ErrorCode::NotCoordinator,
    ErrorCode::NotEnoughReplicas,
    ErrorCode::NotLeaderOrFollower,
    ErrorCode::UnknownTopicOrPartition,
];

pub fn is_retriable(error: ErrorCode) -> bool {
    RETRIABLE_ERRORS.contains(&error)
}

pub struct Producer {
    pub client: Client,
    pub transactional_id: TransactionalId,
    pub producer_id: i64,
    pub epoch: i16,
    pub version: TxnProtocol,
    timeout_ms: i32,
    /// Next sequence number of each partition.
    sequences: [i32; 2],
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TxnProtocol {
    Before890,
    Since890,
}

impl Producer {
    /// Returns a producer that is not initialized yet.
    pub fn new(
        client: Client,
        transactional_id: &'static str,
        version: TxnProtocol,
        timeout_ms: i32,
    ) -> Self {
        Self {
            client,
            transactional_id: id(transactional_id),
            producer_id: -1,
            epoch: -1,
            version,
            timeout_ms,
            sequences: [0; 2],
        }
    }

    /// Initializes a producer as clients do, and retries while an earlier transaction is being
    /// completed.
    pub fn begin(node: &Node, transactional_id: &'static str, timeout_ms: i32) -> Self {
        let mut producer = Self::new(
            node.client(),
            transactional_id,
            TxnProtocol::Since890,
            timeout_ms,
        );
        producer
            .retry(Self::ask_to_begin)
            .expect("the transaction before ends");
        producer
    }

    pub fn add(&mut self) -> Result<(), ErrorCode> {
        self.retry(|producer| producer.ask_to_add(0))
    }

    pub fn send(&mut self, values: &[&str]) -> Result<(), ErrorCode> {
        self.retry(|producer| producer.ask_to_append(0, values))
    }

    /// Commits or aborts the transaction, and waits until its markers are written.
    pub fn end(&mut self, committed: bool) -> Result<(), ErrorCode> {
        self.retry(|producer| producer.ask_to_end(committed))?;
        until(|| self.is_complete());
        Ok(())
    }

    pub fn ask_to_begin(&mut self) -> Result<(), ErrorCode> {
        let request = InitProducerIdRequest::default()
            .with_transactional_id(Some(self.transactional_id.clone()))
            .with_transaction_timeout_ms(self.timeout_ms)
            .with_producer_id(ProducerId(-1))
            .with_producer_epoch(-1);

        let version = match self.version {
            TxnProtocol::Before890 => 4,
            TxnProtocol::Since890 => 5,
        };
        let response = self.client.call(version, &request);
        check(response.error_code)?;

        self.producer_id = response.producer_id.0;
        self.epoch = response.producer_epoch;
        self.sequences = [0; 2];
        Ok(())
    }

    pub fn ask_to_add(&mut self, partition: i32) -> Result<(), ErrorCode> {
        let topic = AddPartitionsToTxnTopic::default()
            .with_name(topic_name())
            .with_partitions(vec![partition]);
        let request = AddPartitionsToTxnRequest::default()
            .with_v3_and_below_transactional_id(self.transactional_id.clone())
            .with_v3_and_below_producer_id(ProducerId(self.producer_id))
            .with_v3_and_below_producer_epoch(self.epoch)
            .with_v3_and_below_topics(vec![topic]);

        let response = self.client.call(3, &request);
        let result = &response.results_by_topic_v3_and_below[0].results_by_partition[0];
        check(result.partition_error_code)
    }

    /// Sends a batch. With the protocol from before KIP-890, adds the partition to the transaction
    /// first.
    pub fn ask_to_send(&mut self, partition: i32, values: &[&str]) -> Result<(), ErrorCode> {
        if self.version == TxnProtocol::Before890 {
            self.ask_to_add(partition)?;
        }
        self.ask_to_append(partition, values)
    }

    pub fn ask_to_append(&mut self, partition: i32, values: &[&str]) -> Result<(), ErrorCode> {
        let data = PartitionProduceData::default()
            .with_index(partition)
            .with_records(Some(self.batch(partition, values)));
        let data = TopicProduceData::default()
            .with_name(topic_name())
            .with_partition_data(vec![data]);
        let request = ProduceRequest::default()
            .with_transactional_id(Some(self.transactional_id.clone()))
            .with_acks(-1)
            .with_timeout_ms(5000)
            .with_topic_data(vec![data]);

        let version = match self.version {
            TxnProtocol::Before890 => 10,
            TxnProtocol::Since890 => 12,
        };
        let response = self.client.call(version, &request);
        check(response.responses[0].partition_responses[0].error_code)?;
        self.sequences[partition as usize] += values.len() as i32;
        Ok(())
    }

    /// Commits the group's offset for partition 0 in the transaction.
    pub fn ask_to_move(&mut self, group: &'static str, offset: i64) -> Result<(), ErrorCode> {
        let group = GroupId(StrBytes::from_static_str(group));
        let version = match self.version {
            TxnProtocol::Before890 => 3,
            TxnProtocol::Since890 => 5,
        };

        if self.version == TxnProtocol::Before890 {
            let request = AddOffsetsToTxnRequest::default()
                .with_transactional_id(self.transactional_id.clone())
                .with_producer_id(ProducerId(self.producer_id))
                .with_producer_epoch(self.epoch)
                .with_group_id(group.clone());
            check(self.client.call(3, &request).error_code)?;
        }

        let partition = TxnOffsetCommitRequestPartition::default().with_committed_offset(offset);
        let topic = TxnOffsetCommitRequestTopic::default()
            .with_name(topic_name())
            .with_partitions(vec![partition]);
        let request = TxnOffsetCommitRequest::default()
            .with_transactional_id(self.transactional_id.clone())
            .with_group_id(group)
            .with_producer_id(ProducerId(self.producer_id))
            .with_producer_epoch(self.epoch)
            .with_topics(vec![topic]);

        let response = self.client.call(version, &request);
        check(response.topics[0].partitions[0].error_code)
    }

    /// Ends the transaction. The response arrives after the decision; the markers are written
    /// later.
    pub fn ask_to_end(&mut self, committed: bool) -> Result<(), ErrorCode> {
        let request = EndTxnRequest::default()
            .with_transactional_id(self.transactional_id.clone())
            .with_producer_id(ProducerId(self.producer_id))
            .with_producer_epoch(self.epoch)
            .with_committed(committed);

        if self.version == TxnProtocol::Before890 {
            return check(self.client.call(4, &request).error_code);
        }

        let response = self.client.call(5, &request);
        check(response.error_code)?;

        // Since KIP-890, each transaction has a new epoch, whose sequence numbers start at 0.
        self.producer_id = response.producer_id.0;
        self.epoch = response.producer_epoch;
        self.sequences = [0; 2];
        Ok(())
    }

    pub fn is_complete(&mut self) -> bool {
        let state = describe(&mut self.client, &self.transactional_id);
        state.transaction_state.starts_with("Complete")
    }

    /// Retries while the coordinator is loading or completing an earlier transaction, and returns
    /// any other result.
    fn retry(
        &mut self,
        mut ask: impl FnMut(&mut Self) -> Result<(), ErrorCode>,
    ) -> Result<(), ErrorCode> {
        let deadline = Instant::now() + TIMEOUT;
        loop {
            match ask(self) {
                Err(error) if is_retriable(error) && Instant::now() < deadline => {
                    sleep(Duration::from_millis(5))
                }
                response => return response,
            }
        }
    }

    fn batch(&self, partition: i32, values: &[&str]) -> Bytes {
        let since_epoch = SystemTime::UNIX_EPOCH.elapsed().unwrap();
        let now_ms = i64::try_from(since_epoch.as_millis()).unwrap();
        let first_sequence = self.sequences[partition as usize];

        batch_of(values, |record| {
            record.transactional = true;
            record.producer_id = self.producer_id;
            record.producer_epoch = self.epoch;
            record.sequence = first_sequence + record.offset as i32;
            // Use the current time, as the markers do; otherwise the log would roll a new segment
            // for each marker.
            record.timestamp = now_ms;
        })
    }
}

fn check(code: i16) -> Result<(), ErrorCode> {
    match ErrorCode::from_code(code).expect("a known error") {
        ErrorCode::None => Ok(()),
        error => Err(error),
    }
}

//! Idempotent or transactional producer that uses the protocol from before or after KIP-890. Since
//! KIP-890, the broker adds partitions to transactions itself and each EndTxn bumps the epoch;
//! before it, the client adds the partitions.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{SystemTime, UNIX_EPOCH};

use anyhow::Result;
use kafka_protocol::messages::add_partitions_to_txn_request::AddPartitionsToTxnTopic;
use kafka_protocol::messages::produce_request::{PartitionProduceData, TopicProduceData};
use kafka_protocol::messages::txn_offset_commit_request::{
    TxnOffsetCommitRequestPartition, TxnOffsetCommitRequestTopic,
};
use kafka_protocol::messages::{
    AddOffsetsToTxnRequest, AddPartitionsToTxnRequest, EndTxnRequest, InitProducerIdRequest,
    ProduceRequest, ProducerId, TransactionalId, TxnOffsetCommitRequest,
};
use kafka_protocol::protocol::StrBytes;

use crate::history::{Action, Outcome, Partition, Producer as Name, Send, TxnId, Value};

use super::link::Link;
use super::records::{self, Sender};
use super::routes::To;
use super::shared::Shared;

/// Longer than any run, so that the coordinator never aborts a transaction because of its timeout.
const TRANSACTION_TIMEOUT_MS: i32 = 600_000;
const ALL_REPLICAS: i16 = -1;
/// On a single node, acks=1 gives the same guarantee, because a killed process loses no data.
const LEADER: i16 = 1;
const PRODUCE_TIMEOUT_MS: i32 = 10_000;

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum TxnProtocol {
    Before890,
    Since890,
}

pub struct Producer {
    shared: Shared,
    link: Link,
    name: Name,
    transactional_id: Option<TransactionalId>,
    protocol: TxnProtocol,
    producer_id: i64,
    epoch: i16,
    sequences: BTreeMap<Partition, i32>,
    added: BTreeSet<Partition>,
    /// Partitions that the client added to a transaction, for the last transaction with any.
    last_added: BTreeSet<Partition>,
    offsets_are_added: bool,
}

impl Producer {
    pub fn new(shared: &Shared, transactional_id: Option<StrBytes>, protocol: TxnProtocol) -> Self {
        let id = u32::try_from(shared.number()).unwrap_or(u32::MAX);
        Self {
            shared: shared.clone(),
            link: Link::new(shared.clone()),
            name: Name { id, incarnation: 0 },
            transactional_id: transactional_id.map(TransactionalId),
            protocol,
            producer_id: -1,
            epoch: -1,
            sequences: BTreeMap::new(),
            added: BTreeSet::new(),
            last_added: BTreeSet::new(),
            offsets_are_added: false,
        }
    }

    /// Returns a copy of this incarnation that keeps sending after the next one has started.
    pub fn zombie(&self) -> Self {
        Self {
            shared: self.shared.clone(),
            link: Link::new(self.shared.clone()),
            transactional_id: self.transactional_id.clone(),
            sequences: self.sequences.clone(),
            added: self.last_added.clone(),
            last_added: BTreeSet::new(),
            ..*self
        }
    }

    /// Returns a partition of the last transaction if the client added any. A delayed batch for it
    /// may still arrive.
    pub fn last_partition(&self) -> Option<Partition> {
        self.added.first().copied()
    }

    pub fn is_initialized(&self) -> bool {
        self.producer_id >= 0
    }

    /// Starts the next incarnation with InitProducerId.
    pub async fn init(&mut self) -> Outcome {
        self.name.incarnation += 1;
        let request = InitProducerIdRequest::default()
            .with_transactional_id(self.transactional_id.clone())
            .with_transaction_timeout_ms(TRANSACTION_TIMEOUT_MS)
            .with_producer_id(ProducerId(-1))
            .with_producer_epoch(-1);
        let version = self.version(4, 5);
        let called = self.shared.tick();
        let result = self
            .link
            .ask(&self.coordinator(), version, &request, true, |it| {
                it.error_code
            })
            .await;
        if let Some(response) = result.response.filter(|_| result.outcome == Outcome::Ok) {
            (self.producer_id, self.epoch) = (response.producer_id.0, response.producer_epoch);
            self.sequences.clear();
            self.forget_partitions();
            if result.has_unknown_attempt {
                // The request is not idempotent, so that attempt is an incarnation of its own.
                self.shared.record(
                    called,
                    Action::Init {
                        producer: self.name,
                    },
                    Outcome::Unknown,
                );
                self.name.incarnation += 1;
            }
        }
        let producer = self.name;
        self.shared
            .record(called, Action::Init { producer }, result.outcome);
        result.outcome
    }

    pub async fn send(
        &mut self,
        txn: Option<TxnId>,
        partition: Partition,
        values: Vec<Value>,
        sources: Vec<Value>,
    ) -> Result<Outcome> {
        let called = self.shared.tick();
        let (outcome, offset) = if txn.is_some() && !self.add_partition(partition).await {
            // The partition could not be added to the transaction, so the batch was not sent.
            (Outcome::Failed, None)
        } else {
            self.produce(partition, &values).await?
        };
        if outcome == Outcome::Ok {
            *self.sequences.entry(partition).or_default() += i32::try_from(values.len())?;
        }
        let send = Send {
            producer: self.name,
            txn,
            partition,
            values,
            sources,
            offset,
        };
        self.shared.record(called, Action::Send(send), outcome);
        Ok(outcome)
    }

    async fn produce(
        &mut self,
        partition: Partition,
        values: &[Value],
    ) -> Result<(Outcome, Option<i64>)> {
        let since = SystemTime::now().duration_since(UNIX_EPOCH)?;
        let sender = Sender {
            producer_id: self.producer_id,
            producer_epoch: self.epoch,
            is_transactional: self.transactional_id.is_some(),
        };
        let sequence = self.sequences.get(&partition).copied().unwrap_or(0);
        let batch = records::pack(sender, sequence, values, i64::try_from(since.as_millis())?)?;
        let (topic, number) = self.shared.topic_partition(partition);
        let data = PartitionProduceData::default()
            .with_index(number)
            .with_records(Some(batch));
        let is_content_with_one = self.transactional_id.is_none() && !self.shared.is_cluster();
        let acks = if is_content_with_one && self.shared.below(2) == 0 {
            LEADER
        } else {
            ALL_REPLICAS
        };
        let request = ProduceRequest::default()
            .with_transactional_id(self.transactional_id.clone())
            .with_acks(acks)
            .with_timeout_ms(PRODUCE_TIMEOUT_MS)
            .with_topic_data(vec![
                TopicProduceData::default()
                    .with_name(topic)
                    .with_partition_data(vec![data]),
            ]);
        let again = self.chooses_to_retry();
        let result = self
            .link
            .ask(
                &To::Leader(partition),
                self.version(11, 12),
                &request,
                again,
                |response| {
                    let partitions = response
                        .responses
                        .iter()
                        .flat_map(|it| &it.partition_responses);
                    partitions.map(|it| it.error_code).next().unwrap_or(-1)
                },
            )
            .await;
        let responses = result.response.iter().flat_map(|it| &it.responses);
        let offset = responses
            .flat_map(|it| &it.partition_responses)
            .map(|it| it.base_offset)
            .next();
        let has_offset = result.outcome == Outcome::Ok && offset >= Some(0);
        Ok((result.outcome, offset.filter(|_| has_offset)))
    }

    async fn add_partition(&mut self, partition: Partition) -> bool {
        if self.protocol == TxnProtocol::Since890 || self.added.contains(&partition) {
            return true;
        }
        let (topic, number) = self.shared.topic_partition(partition);
        let topic = AddPartitionsToTxnTopic::default()
            .with_name(topic)
            .with_partitions(vec![number]);
        let request = AddPartitionsToTxnRequest::default()
            .with_v3_and_below_transactional_id(self.transactional_id.clone().unwrap_or_default())
            .with_v3_and_below_producer_id(ProducerId(self.producer_id))
            .with_v3_and_below_producer_epoch(self.epoch)
            .with_v3_and_below_topics(vec![topic]);
        let result = self
            .link
            .ask(
                &self.coordinator(),
                3,
                &request,
                self.may_repeat(),
                |response| {
                    let topics = response.results_by_topic_v3_and_below.iter();
                    let errors = topics.flat_map(|it| &it.results_by_partition);
                    errors
                        .map(|it| it.partition_error_code)
                        .next()
                        .unwrap_or(-1)
                },
            )
            .await;
        if result.outcome == Outcome::Ok {
            self.added.insert(partition);
        }
        result.outcome == Outcome::Ok
    }

    pub async fn commit_offset(
        &mut self,
        txn: TxnId,
        partition: Partition,
        offset: i64,
    ) -> Outcome {
        let called = self.shared.tick();
        let outcome = if self.add_offsets().await {
            self.send_offset(partition, offset).await
        } else {
            Outcome::Failed
        };
        let action = Action::CommitOffset {
            producer: self.name,
            txn,
            partition,
            offset,
        };
        self.shared.record(called, action, outcome);
        outcome
    }

    async fn add_offsets(&mut self) -> bool {
        if self.protocol == TxnProtocol::Since890 || self.offsets_are_added {
            return true;
        }
        let request = AddOffsetsToTxnRequest::default()
            .with_transactional_id(self.transactional_id.clone().unwrap_or_default())
            .with_producer_id(ProducerId(self.producer_id))
            .with_producer_epoch(self.epoch)
            .with_group_id(self.shared.group());
        let result = self
            .link
            .ask(&self.coordinator(), 3, &request, self.may_repeat(), |it| {
                it.error_code
            })
            .await;
        self.offsets_are_added = result.outcome == Outcome::Ok;
        self.offsets_are_added
    }

    async fn send_offset(&mut self, partition: Partition, offset: i64) -> Outcome {
        let (topic, number) = self.shared.topic_partition(partition);
        let committed = TxnOffsetCommitRequestPartition::default()
            .with_partition_index(number)
            .with_committed_offset(offset);
        let topic = TxnOffsetCommitRequestTopic::default()
            .with_name(topic)
            .with_partitions(vec![committed]);
        let request = TxnOffsetCommitRequest::default()
            .with_transactional_id(self.transactional_id.clone().unwrap_or_default())
            .with_group_id(self.shared.group())
            .with_producer_id(ProducerId(self.producer_id))
            .with_producer_epoch(self.epoch)
            .with_generation_id(-1)
            .with_topics(vec![topic]);
        let (version, again) = (self.version(3, 5), self.may_repeat());
        let result = self
            .link
            .ask(&To::Group, version, &request, again, |response| {
                let partitions = response.topics.iter().flat_map(|it| &it.partitions);
                partitions.map(|it| it.error_code).next().unwrap_or(-1)
            });
        result.await.outcome
    }

    pub async fn end(&mut self, txn: TxnId, commit: bool) -> Outcome {
        let request = EndTxnRequest::default()
            .with_transactional_id(self.transactional_id.clone().unwrap_or_default())
            .with_producer_id(ProducerId(self.producer_id))
            .with_producer_epoch(self.epoch)
            .with_committed(commit);
        let (version, again) = (
            self.version(4, 5),
            self.chooses_to_retry() && self.may_repeat(),
        );
        let called = self.shared.tick();
        let result = self
            .link
            .ask(&self.coordinator(), version, &request, again, |it| {
                it.error_code
            })
            .await;
        if let Some(response) = result.response.filter(|_| result.outcome == Outcome::Ok) {
            if self.protocol == TxnProtocol::Since890 {
                (self.producer_id, self.epoch) = (response.producer_id.0, response.producer_epoch);
                // Sequence numbers start at 0 in a new epoch.
                self.sequences.clear();
            }
            self.forget_partitions();
        }
        let action = Action::End {
            producer: self.name,
            txn,
            commit,
        };
        self.shared.record(called, action, result.outcome);
        result.outcome
    }

    fn forget_partitions(&mut self) {
        let added = std::mem::take(&mut self.added);
        if !added.is_empty() {
            self.last_added = added;
        }
        self.offsets_are_added = false;
    }

    /// Returns whether to retry a request without a response. Some requests are not retried, so
    /// that the history contains unknown outcomes.
    fn chooses_to_retry(&self) -> bool {
        self.shared.below(3) > 0
    }

    /// Returns whether transaction requests are safe to repeat. Before KIP-890, coordinators cannot
    /// distinguish a delayed request from one of the next transaction, and a frozen node of a
    /// cluster may execute a request long after another node has executed its retry. Only a new
    /// incarnation prevents this.
    fn may_repeat(&self) -> bool {
        self.protocol == TxnProtocol::Since890 || !self.shared.is_cluster()
    }

    fn coordinator(&self) -> To {
        match &self.transactional_id {
            Some(id) => To::Transactions(id.0.clone()),
            None => To::AnyBroker,
        }
    }

    fn version(&self, before_890: i16, since_890: i16) -> i16 {
        match self.protocol {
            TxnProtocol::Before890 => before_890,
            TxnProtocol::Since890 => since_890,
        }
    }
}

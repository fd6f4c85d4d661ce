//! Idempotent or transactional producer that uses the protocol from before or after KIP-890. Since
//! KIP-890, the broker adds partitions to transactions itself and each EndTxn bumps the epoch;
//! before it, the client adds the partitions.
//!
//! Each operation is recorded in the history, which is checked after the run. Its outcome is ok,
//! failed, or unknown if it may have taken effect without a definite response. `called` is the
//! logical time of its start. An incarnation lasts from one InitProducerId request to the next, and
//! a zombie is a fenced incarnation. The link sends and retries the requests.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{SystemTime, UNIX_EPOCH};

use anyhow::Result;
use kafka_protocol::messages::add_partitions_to_txn_request::AddPartitionsToTxnTopic;
use kafka_protocol::messages::produce_request::{PartitionProduceData, TopicProduceData};
use kafka_protocol::messages::produce_response::PartitionProduceResponse;
use kafka_protocol::messages::txn_offset_commit_request::{
    TxnOffsetCommitRequestPartition, TxnOffsetCommitRequestTopic,
};
use kafka_protocol::messages::{
    AddOffsetsToTxnRequest, AddPartitionsToTxnRequest, AddPartitionsToTxnResponse, EndTxnRequest,
    InitProducerIdRequest, ProduceRequest, ProduceResponse, ProducerId, TransactionalId,
    TxnOffsetCommitRequest, TxnOffsetCommitResponse,
};
use kafka_protocol::protocol::StrBytes;

use crate::history::{self, Action, Outcome, Partition, Send, TxnId, Value};

use super::link::{Link, Resend, UNKNOWN_SERVER_ERROR};
use super::records::{self, Sender};
use super::routes::Destination;
use super::shared::Shared;

/// Longer than any run, so that the coordinator never aborts a transaction because of its timeout.
const TRANSACTION_TIMEOUT_MS: i32 = 600_000;
const PRODUCE_TIMEOUT_MS: i32 = 10_000;

const ACKS_ALL: i16 = -1;
const ACKS_LEADER: i16 = 1;

const ADD_PARTITIONS_TO_TXN_VERSION: i16 = 3;
const ADD_OFFSETS_TO_TXN_VERSION: i16 = 3;

const INIT_PRODUCER_ID_VERSIONS: Versions = Versions {
    before_890: 4,
    since_890: 5,
};
const PRODUCE_VERSIONS: Versions = Versions {
    before_890: 11,
    since_890: 12,
};
const TXN_OFFSET_COMMIT_VERSIONS: Versions = Versions {
    before_890: 3,
    since_890: 5,
};
const END_TXN_VERSIONS: Versions = Versions {
    before_890: 4,
    since_890: 5,
};

/// The version of a request in each [`TxnProtocol`].
#[derive(Clone, Copy)]
struct Versions {
    before_890: i16,
    since_890: i16,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum TxnProtocol {
    Before890,
    Since890,
}

/// A producer that records its operations in the history.
pub struct Producer {
    shared: Shared,
    link: Link,
    /// Identifies the current incarnation in the history.
    identity: history::Producer,
    transactional_id: Option<TransactionalId>,
    protocol: TxnProtocol,

    producer_id: i64,
    epoch: i16,
    /// The next sequence number of each partition.
    sequences: BTreeMap<Partition, i32>,

    /// Partitions that the client added to the open transaction.
    txn_partitions: BTreeSet<Partition>,
    /// Partitions of the latest ended transaction that had any. Only [`Self::zombie`] uses them.
    previous_txn_partitions: BTreeSet<Partition>,
    /// Whether AddOffsetsToTxn has succeeded in the open transaction.
    is_group_added: bool,
}

impl Producer {
    pub fn new(shared: &Shared, transactional_id: Option<StrBytes>, protocol: TxnProtocol) -> Self {
        let id = u32::try_from(shared.number()).unwrap_or(u32::MAX);
        Self {
            shared: shared.clone(),
            link: Link::new(shared.clone()),
            identity: history::Producer { id, incarnation: 0 },
            transactional_id: transactional_id.map(TransactionalId),
            protocol,
            producer_id: -1,
            epoch: -1,
            sequences: BTreeMap::new(),
            txn_partitions: BTreeSet::new(),
            previous_txn_partitions: BTreeSet::new(),
            is_group_added: false,
        }
    }

    /// Returns a copy of this incarnation that keeps sending after the next one has started.
    ///
    /// The copy regards the partitions of the last transaction as added. It then skips
    /// AddPartitionsToTxn, so its batch reaches the partition leader like a delayed request.
    pub fn zombie(&self) -> Self {
        Self {
            shared: self.shared.clone(),
            link: Link::new(self.shared.clone()),
            transactional_id: self.transactional_id.clone(),
            sequences: self.sequences.clone(),
            txn_partitions: self.previous_txn_partitions.clone(),
            previous_txn_partitions: BTreeSet::new(),
            ..*self
        }
    }

    /// Returns a partition to which this producer sends without another AddPartitionsToTxn request.
    pub fn first_txn_partition(&self) -> Option<Partition> {
        self.txn_partitions.first().copied()
    }

    pub fn is_initialized(&self) -> bool {
        self.producer_id >= 0
    }

    /// Starts the next incarnation with InitProducerId.
    pub async fn init(&mut self) -> Outcome {
        self.identity.incarnation += 1;

        let request = InitProducerIdRequest::default()
            .with_transactional_id(self.transactional_id.clone())
            .with_transaction_timeout_ms(TRANSACTION_TIMEOUT_MS)
            .with_producer_id(ProducerId(-1))
            .with_producer_epoch(-1);
        let version = self.version(INIT_PRODUCER_ID_VERSIONS);

        let called = self.shared.tick();
        let result = self
            .link
            .call(
                &self.coordinator(),
                version,
                &request,
                Resend::Allowed,
                |response| response.error_code,
            )
            .await;

        if let Some(response) = result.success() {
            self.producer_id = response.producer_id.0;
            self.epoch = response.producer_epoch;
            self.sequences.clear();
            self.reset_transaction();
        }

        // InitProducerId is not idempotent: an attempt without a response may also have bumped the
        // epoch, or may still do so. The history therefore gets two incarnations, one for that
        // attempt and the next one for the attempt that has succeeded.
        if result.outcome == Outcome::Ok && result.has_unknown_attempt {
            self.record_init(called, Outcome::Unknown);
            self.identity.incarnation += 1;
        }

        self.record_init(called, result.outcome);
        result.outcome
    }

    fn record_init(&self, called: u64, outcome: Outcome) {
        let producer = self.identity;
        self.shared
            .record(called, Action::Init { producer }, outcome);
    }

    /// Sends the values as one batch, after adding the partition to the transaction if necessary.
    ///
    /// If the values are copies of other records, `sources` has the original values for the
    /// history.
    pub async fn send(
        &mut self,
        txn: Option<TxnId>,
        partition: Partition,
        values: Vec<Value>,
        sources: Vec<Value>,
    ) -> Result<Outcome> {
        let called = self.shared.tick();
        let may_produce = match txn {
            Some(_) => self.add_partition(partition).await,
            None => true,
        };
        let (outcome, offset) = if may_produce {
            self.produce(partition, &values).await?
        } else {
            // The partition could not be added to the transaction, so the batch was not sent.
            (Outcome::Failed, None)
        };

        // A batch with an unknown outcome may be stored. If a zombie used its sequence number for
        // other values, a leader that does not know of the fencing would acknowledge a duplicate.
        if outcome != Outcome::Failed {
            *self.sequences.entry(partition).or_default() += i32::try_from(values.len())?;
        }

        let send = Send {
            producer: self.identity,
            txn,
            partition,
            values,
            sources,
            offset,
        };
        self.shared.record(called, Action::Send(send), outcome);
        Ok(outcome)
    }

    /// Sends a Produce request. Returns its outcome, and the base offset if the broker returned
    /// one.
    async fn produce(
        &mut self,
        partition: Partition,
        values: &[Value],
    ) -> Result<(Outcome, Option<i64>)> {
        let request = self.produce_request(partition, values)?;
        let leader = Destination::Leader(partition);
        let version = self.version(PRODUCE_VERSIONS);
        let resend = Resend::allowed_if(self.resends_by_chance());

        let result = self
            .link
            .call(&leader, version, &request, resend, produce_error)
            .await;

        let base_offset = result
            .success()
            .and_then(produced_partition)
            .map(|partition| partition.base_offset)
            // A response with DUPLICATE_SEQUENCE_NUMBER counts as a success, but may have the
            // offset -1.
            .filter(|offset| *offset >= 0);
        Ok((result.outcome, base_offset))
    }

    fn produce_request(&self, partition: Partition, values: &[Value]) -> Result<ProduceRequest> {
        let now = SystemTime::now().duration_since(UNIX_EPOCH)?;
        let now_ms = i64::try_from(now.as_millis())?;
        let sender = Sender {
            producer_id: self.producer_id,
            producer_epoch: self.epoch,
            is_transactional: self.transactional_id.is_some(),
        };
        let sequence = self.sequences.get(&partition).copied().unwrap_or(0);
        let batch = records::encode(sender, sequence, values, now_ms)?;

        // On a single node, acks=1 gives the same guarantee, because a killed process loses no
        // data.
        let may_use_leader_ack = self.transactional_id.is_none() && !self.shared.is_cluster();
        let acks = if may_use_leader_ack && self.shared.one_in(2) {
            ACKS_LEADER
        } else {
            ACKS_ALL
        };

        let (topic, partition_index) = self.shared.topic_partition(partition);
        let partition_data = PartitionProduceData::default()
            .with_index(partition_index)
            .with_records(Some(batch));
        let topic_data = TopicProduceData::default()
            .with_name(topic)
            .with_partition_data(vec![partition_data]);
        Ok(ProduceRequest::default()
            .with_transactional_id(self.transactional_id.clone())
            .with_acks(acks)
            .with_timeout_ms(PRODUCE_TIMEOUT_MS)
            .with_topic_data(vec![topic_data]))
    }

    /// Adds the partition to the transaction if necessary. Returns whether a batch may be sent.
    async fn add_partition(&mut self, partition: Partition) -> bool {
        if self.protocol == TxnProtocol::Since890 || self.txn_partitions.contains(&partition) {
            return true;
        }

        let (topic, partition_index) = self.shared.topic_partition(partition);
        let topic = AddPartitionsToTxnTopic::default()
            .with_name(topic)
            .with_partitions(vec![partition_index]);
        let request = AddPartitionsToTxnRequest::default()
            .with_v3_and_below_transactional_id(self.transactional_id.clone().unwrap_or_default())
            .with_v3_and_below_producer_id(ProducerId(self.producer_id))
            .with_v3_and_below_producer_epoch(self.epoch)
            .with_v3_and_below_topics(vec![topic]);

        let resend = Resend::allowed_if(self.is_txn_resend_safe());
        let result = self
            .link
            .call(
                &self.coordinator(),
                ADD_PARTITIONS_TO_TXN_VERSION,
                &request,
                resend,
                add_partition_error,
            )
            .await;

        let is_added = result.outcome == Outcome::Ok;
        if is_added {
            self.txn_partitions.insert(partition);
        }
        is_added
    }

    /// Commits the group's offset of a partition as part of the transaction.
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
            producer: self.identity,
            txn,
            partition,
            offset,
        };
        self.shared.record(called, action, outcome);
        outcome
    }

    /// Adds the group to the transaction if necessary. Returns whether offsets may be sent.
    async fn add_offsets(&mut self) -> bool {
        if self.protocol == TxnProtocol::Since890 || self.is_group_added {
            return true;
        }

        let request = AddOffsetsToTxnRequest::default()
            .with_transactional_id(self.transactional_id.clone().unwrap_or_default())
            .with_producer_id(ProducerId(self.producer_id))
            .with_producer_epoch(self.epoch)
            .with_group_id(self.shared.group());

        let resend = Resend::allowed_if(self.is_txn_resend_safe());
        let result = self
            .link
            .call(
                &self.coordinator(),
                ADD_OFFSETS_TO_TXN_VERSION,
                &request,
                resend,
                |response| response.error_code,
            )
            .await;

        self.is_group_added = result.outcome == Outcome::Ok;
        self.is_group_added
    }

    async fn send_offset(&mut self, partition: Partition, offset: i64) -> Outcome {
        let (topic, partition_index) = self.shared.topic_partition(partition);
        let committed = TxnOffsetCommitRequestPartition::default()
            .with_partition_index(partition_index)
            .with_committed_offset(offset);
        let topic = TxnOffsetCommitRequestTopic::default()
            .with_name(topic)
            .with_partitions(vec![committed]);
        let request = TxnOffsetCommitRequest::default()
            .with_transactional_id(self.transactional_id.clone().unwrap_or_default())
            .with_group_id(self.shared.group())
            .with_producer_id(ProducerId(self.producer_id))
            .with_producer_epoch(self.epoch)
            .with_generation_id_or_member_epoch(-1)
            .with_topics(vec![topic]);

        let version = self.version(TXN_OFFSET_COMMIT_VERSIONS);
        let resend = Resend::allowed_if(self.is_txn_resend_safe());
        let result = self
            .link
            .call(
                &Destination::Group,
                version,
                &request,
                resend,
                offset_commit_error,
            )
            .await;
        result.outcome
    }

    /// Commits or aborts the transaction with EndTxn.
    pub async fn end(&mut self, txn: TxnId, commit: bool) -> Outcome {
        let request = EndTxnRequest::default()
            .with_transactional_id(self.transactional_id.clone().unwrap_or_default())
            .with_producer_id(ProducerId(self.producer_id))
            .with_producer_epoch(self.epoch)
            .with_committed(commit);
        let version = self.version(END_TXN_VERSIONS);
        let resend = Resend::allowed_if(self.resends_by_chance() && self.is_txn_resend_safe());

        let called = self.shared.tick();
        let result = self
            .link
            .call(&self.coordinator(), version, &request, resend, |response| {
                response.error_code
            })
            .await;

        if let Some(response) = result.success() {
            if self.protocol == TxnProtocol::Since890 {
                self.producer_id = response.producer_id.0;
                self.epoch = response.producer_epoch;
                // Sequence numbers start at 0 in a new epoch.
                self.sequences.clear();
            }
            self.reset_transaction();
        }

        let action = Action::End {
            producer: self.identity,
            txn,
            commit,
        };
        self.shared.record(called, action, result.outcome);
        result.outcome
    }

    /// Clears the state of the transaction that has ended.
    fn reset_transaction(&mut self) {
        let added = std::mem::take(&mut self.txn_partitions);
        if !added.is_empty() {
            self.previous_txn_partitions = added;
        }
        self.is_group_added = false;
    }

    /// Decides at random whether to resend a request whose response is lost. A third of them are
    /// not resent, so that the history contains unknown outcomes.
    fn resends_by_chance(&self) -> bool {
        !self.shared.one_in(3)
    }

    /// Returns whether transaction requests are safe to repeat. In a cluster, they are not safe
    /// before KIP-890:
    ///
    /// 1. A frozen node receives a request, and the client times out.
    /// 2. Another node executes the retry, and the client starts its next transaction.
    /// 3. The frozen node resumes and executes the first request. The epoch has not changed, so the
    ///    request counts for the wrong transaction.
    ///
    /// Only a new incarnation, which has a new epoch, prevents this. Since KIP-890, each
    /// transaction has its own epoch.
    fn is_txn_resend_safe(&self) -> bool {
        self.protocol == TxnProtocol::Since890 || !self.shared.is_cluster()
    }

    /// Any broker serves the InitProducerId request of a producer without a transactional id.
    fn coordinator(&self) -> Destination {
        match &self.transactional_id {
            Some(id) => Destination::Transactions(id.0.clone()),
            None => Destination::AnyBroker,
        }
    }

    /// Selects the request version for this producer's protocol.
    fn version(&self, versions: Versions) -> i16 {
        match self.protocol {
            TxnProtocol::Before890 => versions.before_890,
            TxnProtocol::Since890 => versions.since_890,
        }
    }
}

fn produced_partition(response: &ProduceResponse) -> Option<&PartitionProduceResponse> {
    response
        .responses
        .iter()
        .find_map(|topic| topic.partition_responses.first())
}

fn produce_error(response: &ProduceResponse) -> i16 {
    produced_partition(response).map_or(UNKNOWN_SERVER_ERROR, |partition| partition.error_code)
}

fn add_partition_error(response: &AddPartitionsToTxnResponse) -> i16 {
    response
        .results_by_topic_v3_and_below
        .iter()
        .find_map(|topic| topic.results_by_partition.first())
        .map_or(UNKNOWN_SERVER_ERROR, |partition| {
            partition.partition_error_code
        })
}

fn offset_commit_error(response: &TxnOffsetCommitResponse) -> i16 {
    response
        .topics
        .iter()
        .find_map(|topic| topic.partitions.first())
        .map_or(UNKNOWN_SERVER_ERROR, |partition| partition.error_code)
}

#[cfg(test)]
mod tests {
    use std::net::TcpListener;

    use clap::{Args, Command, FromArgMatches};

    use super::*;
    use crate::clients::run::Options;

    #[tokio::test]
    async fn a_zombie_does_not_reuse_the_sequence_of_a_batch_that_may_be_stored() {
        // The broker closes the first connection without a response, and refuses the others.
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let bootstrap = format!("--bootstrap={}", listener.local_addr().unwrap());
        std::thread::spawn(move || drop(listener.accept()));

        let arguments = ["checker", &bootstrap, "--seconds=0", "--patience=0"];
        let matches = Options::augment_args(Command::new("checker")).get_matches_from(arguments);
        let shared = Shared::new(&Options::from_arg_matches(&matches).unwrap());
        let mut producer = Producer::new(&shared, None, TxnProtocol::Since890);

        let outcome = producer.send(None, 0, vec![1, 2], vec![]).await.unwrap();
        assert_eq!(outcome, Outcome::Unknown);
        assert_eq!(producer.zombie().sequences.get(&0), Some(&2));
    }
}

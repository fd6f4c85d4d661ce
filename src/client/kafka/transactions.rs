//! Transactions and the producers of partitions: list, describe and abort them, and find
//! transactions that hang.
//!
//! A transaction ends in a partition when its coordinator writes a commit or abort *marker* there.
//! It *hangs* if it is open in a partition that the coordinator does not count as part of it, so
//! that no marker will be written (KIP-664).

use std::collections::BTreeMap;
use std::time::Duration;

use kafka_protocol::messages::describe_producers_request::TopicRequest;
use kafka_protocol::messages::describe_producers_response::ProducerState;
use kafka_protocol::messages::write_txn_markers_request::{
    WritableTxnMarker, WritableTxnMarkerTopic,
};
use kafka_protocol::messages::{
    DescribeProducersRequest, DescribeTransactionsRequest, InitProducerIdRequest,
    ListTransactionsRequest, ProducerId, TopicName, TransactionalId, WriteTxnMarkersRequest,
};
use ottla_base::{ErrorCode, TopicPartition};

use crate::partitions::{indexes_by_topic, topic_partitions};
use crate::time::now_ms;
use crate::versions::AtLeast;
use crate::{ApiError, Client, ClientError, CoordinatorKind, Topic, check, non_negative, text};

/// Maximum number of partitions in a DescribeProducers request.
const PARTITIONS_MAX: usize = 500;
/// Duration filter of ListTransactions that selects all transactions.
const ANY_DURATION: i64 = -1;

/// Selects transactions. The default selects all.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TransactionFilter {
    pub producer_ids: Vec<i64>,
    /// Only transactions that have been open for longer than this. Requires Kafka 3.8.
    pub min_duration_ms: Option<i64>,
    /// Regular expression that must match the whole transactional id. Requires Kafka 4.1.
    pub id_pattern: Option<String>,
}

impl TransactionFilter {
    /// Returns the first version of ListTransactions that has all fields of this filter.
    fn version_min(&self) -> i16 {
        if self.id_pattern.is_some() {
            2
        } else if self.min_duration_ms.is_some() {
            1
        } else {
            0
        }
    }
}

/// A transactional id with the state of its latest transaction.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TransactionListing {
    pub transactional_id: String,
    pub coordinator: i32,
    pub producer_id: i64,
    pub state: String,
}

/// The latest transaction of a transactional id, as its coordinator describes it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Transaction {
    pub coordinator: i32,
    pub producer_id: i64,
    pub producer_epoch: i16,
    pub state: String,
    pub timeout_ms: i32,
    /// `None` if no transaction has started.
    pub start_ms: Option<i64>,
    /// Partitions in the transaction that have no transaction marker yet.
    pub partitions: Vec<TopicPartition>,
}

/// A transaction that is open in a partition.
#[derive(Clone, Debug)]
pub struct OpenTransaction {
    pub partition: TopicPartition,
    pub producer: ProducerState,
}

/// Identifies the open transaction of a producer in a partition.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AbortTarget {
    pub partition: TopicPartition,
    pub producer_id: i64,
    pub producer_epoch: i16,
    pub coordinator_epoch: i32,
}

impl From<&OpenTransaction> for AbortTarget {
    fn from(open: &OpenTransaction) -> Self {
        Self {
            partition: open.partition.clone(),
            producer_id: open.producer.producer_id.0,
            producer_epoch: open.producer.producer_epoch as i16,
            // The coordinator epoch is -1 until the producer's first marker is written. Use 0, the
            // lowest valid epoch, instead.
            coordinator_epoch: open.producer.coordinator_epoch.max(0),
        }
    }
}

impl Client {
    /// Returns the transactions of all coordinators.
    pub async fn list_transactions(
        &self,
        filter: &TransactionFilter,
    ) -> Result<Vec<TransactionListing>, ClientError> {
        let coordinators: Vec<i32> = self.current_cluster().await.nodes.keys().copied().collect();

        let mut transactions = Vec::new();
        for coordinator in coordinators {
            transactions.extend(self.list_transactions_on(coordinator, filter).await?);
        }
        Ok(transactions)
    }

    /// Returns the transactions that one broker coordinates.
    pub async fn list_transactions_on(
        &self,
        coordinator: i32,
        filter: &TransactionFilter,
    ) -> Result<Vec<TransactionListing>, ClientError> {
        let ids = filter.producer_ids.iter().copied().map(ProducerId);
        let request = ListTransactionsRequest::default()
            .with_producer_id_filters(ids.collect())
            .with_duration_filter(filter.min_duration_ms.unwrap_or(ANY_DURATION))
            .with_transactional_id_pattern(filter.id_pattern.as_ref().map(text));
        let request = AtLeast {
            version: filter.version_min(),
            request,
        };

        let states = self
            .retry(|| async {
                let response = self.broker(coordinator, &request).await?;
                check(response.error_code, None)?;
                Ok(response.transaction_states)
            })
            .await?;

        let transactions = states.into_iter().map(|state| TransactionListing {
            transactional_id: state.transactional_id.to_string(),
            coordinator,
            producer_id: state.producer_id.0,
            state: state.transaction_state.to_string(),
        });
        Ok(transactions.collect())
    }

    /// Returns the latest transaction of a transactional id from its coordinator.
    pub async fn describe_transaction(
        &self,
        transactional_id: &str,
    ) -> Result<Transaction, ClientError> {
        let request = DescribeTransactionsRequest::default()
            .with_transactional_ids(vec![TransactionalId(text(transactional_id))]);

        self.retry(|| async {
            let coordinator = self
                .coordinator(CoordinatorKind::Transaction, transactional_id)
                .await?;
            let mut response = self.broker(coordinator, &request).await?;

            let Some(state) = response.transaction_states.pop() else {
                return Err(ApiError::new(ErrorCode::TransactionalIdNotFound, None).into());
            };
            check(state.error_code, None)?;

            let partitions = state
                .topics
                .iter()
                .flat_map(|topic| topic_partitions(&topic.topic, &topic.partitions));
            Ok(Transaction {
                coordinator,
                producer_id: state.producer_id.0,
                producer_epoch: state.producer_epoch,
                state: state.transaction_state.to_string(),
                timeout_ms: state.transaction_timeout_ms,
                start_ms: non_negative(state.transaction_start_time_ms),
                partitions: partitions.collect(),
            })
        })
        .await
    }

    /// Aborts the open transaction of a transactional id, if there is one, and fences its producer.
    pub async fn terminate_transaction(&self, transactional_id: &str) -> Result<(), ClientError> {
        // InitProducerId bumps the producer epoch, which has both effects.
        let request = InitProducerIdRequest::default()
            .with_transactional_id(Some(TransactionalId(text(transactional_id))))
            .with_transaction_timeout_ms(self.request_timeout_ms());

        self.retry(|| async {
            let coordinator = self
                .coordinator(CoordinatorKind::Transaction, transactional_id)
                .await?;
            let response = self.broker(coordinator, &request).await?;
            Ok(check(response.error_code, None)?)
        })
        .await
    }

    /// Returns the active producers of a partition, as reported by `broker`, or by the leader if
    /// `broker` is `None`.
    pub async fn producers(
        &self,
        partition: &TopicPartition,
        broker: Option<i32>,
    ) -> Result<Vec<ProducerState>, ClientError> {
        let broker = match broker {
            Some(broker) => broker,
            None => self.leader(partition).await?,
        };

        let by_partition = self
            .producers_on(broker, std::slice::from_ref(partition))
            .await?;
        Ok(by_partition
            .into_iter()
            .flat_map(|(_, producers)| producers)
            .collect())
    }

    async fn leader(&self, partition: &TopicPartition) -> Result<i32, ClientError> {
        let topic = self.topic(&partition.topic).await?;
        Ok(topic.leader(partition.partition)?)
    }

    /// Returns the active producers of each partition, as reported by one broker. Does not retry.
    async fn producers_on(
        &self,
        broker: i32,
        partitions: &[TopicPartition],
    ) -> Result<Vec<(TopicPartition, Vec<ProducerState>)>, ClientError> {
        let topics = indexes_by_topic(partitions).map(|(topic, partitions)| {
            TopicRequest::default()
                .with_name(topic)
                .with_partition_indexes(partitions)
        });
        let request = DescribeProducersRequest::default().with_topics(topics.collect());
        let response = self.broker(broker, &request).await?;

        let mut producers = Vec::new();
        for topic in response.topics {
            for partition in topic.partitions {
                check(partition.error_code, partition.error_message.as_ref())?;
                let name = TopicPartition::new(topic.name.as_str(), partition.partition_index);
                producers.push((name, partition.active_producers));
            }
        }
        Ok(producers)
    }

    /// Aborts an open transaction in one partition only. Its coordinator is not involved.
    pub async fn abort_transaction(&self, target: &AbortTarget) -> Result<(), ClientError> {
        let topic = WritableTxnMarkerTopic::default()
            .with_name(TopicName(text(&*target.partition.topic)))
            .with_partition_indexes(vec![target.partition.partition]);
        // The transaction result keeps its default, `false`, which means abort.
        let marker = WritableTxnMarker::default()
            .with_producer_id(ProducerId(target.producer_id))
            .with_producer_epoch(target.producer_epoch)
            .with_coordinator_epoch(target.coordinator_epoch)
            .with_topics(vec![topic]);
        let request = WriteTxnMarkersRequest::default().with_markers(vec![marker]);

        let leader = self.leader(&target.partition).await?;
        let response = self.broker(leader, &request).await?;

        let topics = response
            .markers
            .into_iter()
            .flat_map(|marker| marker.topics);
        for partition in topics.flat_map(|topic| topic.partitions) {
            check(partition.error_code, None)?;
        }
        Ok(())
    }

    /// Returns the hanging transactions in these topics: open transactions that no coordinator will
    /// end, and whose producer has not written for longer than `min_age`. They block
    /// `read_committed` consumers. If `broker` is given, only its replicas are searched.
    pub async fn hanging_transactions(
        &self,
        topics: &[Topic],
        broker: Option<i32>,
        min_age: Duration,
    ) -> Result<Vec<OpenTransaction>, ClientError> {
        let open = self.open_transactions(topics, broker, min_age).await?;
        self.retain_hanging(open).await
    }

    /// Removes the open transactions that a running coordinator will end.
    pub async fn retain_hanging(
        &self,
        mut candidates: Vec<OpenTransaction>,
    ) -> Result<Vec<OpenTransaction>, ClientError> {
        // A filter without producer ids would select all transactions of the cluster.
        if candidates.is_empty() {
            return Ok(candidates);
        }

        let filter = TransactionFilter {
            producer_ids: candidates
                .iter()
                .map(|open| open.producer.producer_id.0)
                .collect(),
            ..TransactionFilter::default()
        };

        for listed in self.list_transactions(&filter).await? {
            let awaiting_marker = match self.describe_transaction(&listed.transactional_id).await {
                Ok(transaction) => transaction.partitions,
                // The id has expired since it was listed, so its coordinator will write no more
                // markers.
                Err(error) if error.code() == Some(ErrorCode::TransactionalIdNotFound) => {
                    Vec::new()
                }
                Err(error) => return Err(error),
            };

            // A transaction is not hanging if its coordinator still lists the partition, because
            // the coordinator will write the marker.
            candidates.retain(|open| {
                let is_same_producer = open.producer.producer_id.0 == listed.producer_id;
                let will_end = is_same_producer && awaiting_marker.contains(&open.partition);
                !will_end
            });
        }
        Ok(candidates)
    }

    /// Returns the open transactions whose producer has not written for longer than `min_age`.
    /// Searches the replicas on `broker`, or the leaders if it is `None`.
    async fn open_transactions(
        &self,
        topics: &[Topic],
        broker: Option<i32>,
        min_age: Duration,
    ) -> Result<Vec<OpenTransaction>, ClientError> {
        let by_broker = partitions_to_search(topics, broker);

        let mut open = Vec::new();
        for (id, partitions) in &by_broker {
            for chunk in partitions.chunks(PARTITIONS_MAX) {
                let by_partition = self.retry(|| self.producers_on(*id, chunk)).await?;

                let now = now_ms();
                let is_old = |producer: &ProducerState| {
                    now - producer.last_timestamp > min_age.as_millis() as i64
                };
                for (partition, producers) in by_partition {
                    let producers = producers.into_iter().filter(is_open).filter(is_old);
                    open.extend(producers.map(|producer| OpenTransaction {
                        partition: partition.clone(),
                        producer,
                    }));
                }
            }
        }
        Ok(open)
    }
}

/// Groups the partitions by the broker to search: `broker` for those with a replica on it, or each
/// leader if `broker` is `None`.
fn partitions_to_search(
    topics: &[Topic],
    broker: Option<i32>,
) -> BTreeMap<i32, Vec<TopicPartition>> {
    let mut by_broker: BTreeMap<i32, Vec<TopicPartition>> = BTreeMap::new();
    for (name, partition) in topics.iter().flat_map(Topic::named_partitions) {
        let replica = match broker {
            Some(broker) => partition.replicas.contains(&broker).then_some(broker),
            None => partition.leader,
        };
        if let Some(id) = replica {
            by_broker.entry(id).or_default().push(name);
        }
    }
    by_broker
}

/// Returns whether the producer has an open transaction in the partition.
pub fn is_open(producer: &ProducerState) -> bool {
    producer.current_txn_start_offset >= 0
}

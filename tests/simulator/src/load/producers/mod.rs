//! Producers that speak the protocol directly, so that they can do what no client library does.
//!
//! - `pipeline` is the idempotent producer of most streams.
//! - `transactional` producers replace each other and abandon transactions.
//! - `erratic` sends wrong, repeated and late requests, and asks the replicas for their state.
//!
//! The checks of the [`guarantees`](crate::guarantees) judge the responses, so these clients need
//! not know which of their requests have taken effect.

mod erratic;
mod link;
pub mod pipeline;
mod transactional;

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::time::{SystemTime, UNIX_EPOCH};

use anyhow::{Context as _, Result, ensure};
use bytes::Bytes;
use kafka_protocol::messages::produce_request::{PartitionProduceData, TopicProduceData};
use kafka_protocol::messages::{
    FindCoordinatorRequest, InitProducerIdRequest, ProduceRequest, ProduceResponse, ProducerId,
    TopicName,
};
use ottla_base::TopicPartition;
use ottla_client::transactions::TransactionFilter;
use ottla_client::{NewTopic, text};
use ottla_storage::batch::{BatchBuilder, BatchOptions};
use tokio::time::sleep;

use self::link::Router;
use super::{create, encode, new_topic, run_sessions};
use crate::checks::limits::MayTake;
use crate::checks::must;
use crate::cluster::{Cluster, connect};
use crate::guarantees::table::ABANDONED_TRANSACTIONS_END;

pub const TOPIC: &str = "ledger";
const PARTITIONS: i32 = 3;
/// Number of sent requests that may be repeated.
const REPEATABLE_MAX: usize = 40;

const ACKS_ALL: i16 = -1;
const FIND_COORDINATOR_VERSION: i16 = 3;
const INIT_PRODUCER_ID_VERSION: i16 = 4;
/// The key types of FindCoordinator: groups and transactional ids.
const COORDINATOR_TYPES: [i8; 2] = [0, 1];

/// A producer id and its epoch.
type Producer = (i64, i16);
const NO_PRODUCER: Producer = (-1, -1);

/// The state that the clients of the topic share.
struct Ledger {
    cluster: &'static Cluster,
    /// The last number that was used for a name, a record or a committed offset.
    last_number: Cell<u64>,
    /// The latest transactional id, which a new producer may take over.
    transactional_id: RefCell<Option<transactional::Id>>,
    /// The latest requests of the transactional producers, each with the partition whose leader
    /// serves it.
    repeatable: RefCell<VecDeque<(TopicPartition, Bytes)>>,
}

/// Runs the transactional and the erratic clients until the load ends.
pub async fn run(cluster: &'static Cluster) -> Result<()> {
    let topic = NewTopic {
        partitions: Some(PARTITIONS),
        ..new_topic(cluster, TOPIC)
    };
    create(&topic).await;
    must("create the topics of the coordinators", find_coordinators).await;

    let ledger = Ledger {
        cluster,
        last_number: Cell::new(0),
        transactional_id: RefCell::default(),
        repeatable: RefCell::default(),
    };
    let has_load = || cluster.has_load.get();
    let transactions = || run_sessions(TOPIC, has_load, async || transactional::run(&ledger).await);
    tokio::join!(
        transactions(),
        transactions(),
        run_sessions(TOPIC, has_load, async || erratic::produce(&ledger).await),
        run_sessions(TOPIC, has_load, async || erratic::probe(&ledger).await),
    );

    must("commit a transaction", async || {
        transactional::commit_one(&ledger).await
    })
    .await;
    must("abort the abandoned transactions", async || {
        check_timeouts().await.context(MayTake::CLEANUP)
    })
    .await;
    Ok(())
}

async fn find_coordinators() -> Result<()> {
    for key_type in COORDINATOR_TYPES {
        let request = FindCoordinatorRequest::default()
            .with_key(text(TOPIC))
            .with_key_type(key_type);
        Router::default()
            .call(&any_partition(), FIND_COORDINATOR_VERSION, &request, |it| {
                it.error_code
            })
            .await?;
    }
    Ok(())
}

async fn check_timeouts() -> Result<()> {
    let client = connect().await?;
    let all = TransactionFilter::default();

    for transaction in client.list_transactions(&all).await? {
        let is_abandoned =
            transaction.state == "Ongoing" && transaction.transactional_id.starts_with(TOPIC);
        ABANDONED_TRANSACTIONS_END.count();
        ensure!(
            !is_abandoned,
            "{}: {transaction:?}",
            ABANDONED_TRANSACTIONS_END.name
        );
    }
    Ok(())
}

impl Ledger {
    fn next_number(&self) -> u64 {
        self.last_number.update(|number| number + 1);
        self.last_number.get()
    }

    /// Waits for a number of the usual pauses between two requests.
    async fn rest(&self, pauses: u32) {
        sleep((self.cluster.plan.pause * pauses).mul_f64(2.0 * fastrand::f64())).await;
    }

    /// Returns a batch of new records.
    fn batch(&self, options: BatchOptions, records: i32) -> Result<Bytes> {
        let mut builder = BatchBuilder::new(options);
        for _ in 0..records {
            builder.append(now_ms()?, None, Some(&encode(self.next_number())), &[]);
        }
        Ok(builder.build())
    }

    /// Keeps a request, which will arrive again like one that the network has delayed.
    fn keep(&self, target: &TopicPartition, frame: Bytes) {
        let mut repeatable = self.repeatable.borrow_mut();
        repeatable.push_front((target.clone(), frame));
        repeatable.truncate(REPEATABLE_MAX);
    }
}

fn any_partition() -> TopicPartition {
    TopicPartition::new(TOPIC, fastrand::i32(0..PARTITIONS))
}

fn topic_name(partition: &TopicPartition) -> TopicName {
    TopicName(text(&*partition.topic))
}

fn now_ms() -> Result<i64> {
    Ok(SystemTime::now().duration_since(UNIX_EPOCH)?.as_millis() as i64)
}

/// Gets an id for a producer without transactions from the leader of a partition.
async fn new_producer(router: &mut Router, partition: &TopicPartition) -> Result<Producer> {
    let request = init_request(NO_PRODUCER).with_transactional_id(None);
    let response = router
        .call(partition, INIT_PRODUCER_ID_VERSION, &request, |it| {
            it.error_code
        })
        .await?;
    Ok((response.producer_id.0, response.producer_epoch))
}

fn init_request((producer_id, epoch): Producer) -> InitProducerIdRequest {
    InitProducerIdRequest::default()
        .with_producer_id(ProducerId(producer_id))
        .with_producer_epoch(epoch)
}

fn batch_options((producer_id, producer_epoch): Producer, base_sequence: i32) -> BatchOptions {
    BatchOptions {
        producer_id,
        producer_epoch,
        base_sequence,
        ..BatchOptions::default()
    }
}

fn produce_request(partition: &TopicPartition, batch: Bytes, timeout_ms: i32) -> ProduceRequest {
    let data = PartitionProduceData::default()
        .with_index(partition.partition)
        .with_records(Some(batch));
    let topic = TopicProduceData::default()
        .with_name(topic_name(partition))
        .with_partition_data(vec![data]);

    ProduceRequest::default()
        .with_transactional_id(None)
        .with_acks(ACKS_ALL)
        .with_timeout_ms(timeout_ms)
        .with_topic_data(vec![topic])
}

/// Returns the error code and the base offset in the response to a [`produce_request`].
fn produce_result(response: &ProduceResponse) -> (i16, i64) {
    let topics = response.responses.iter();
    let result = topics.flat_map(|topic| &topic.partition_responses).next();
    result.map_or((-1, -1), |result| (result.error_code, result.base_offset))
}

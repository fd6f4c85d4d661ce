//! Transactional producers with one connection each. Each transaction consists of some batches and
//! an EndTxn request. The requests are sent one at a time, with the protocol of KIP-890.

use std::rc::Rc;
use std::time::Duration;

use anyhow::{Context, Result, bail};
use bytes::Bytes;
use clap::Args;
use kafka_protocol::messages::produce_request::{PartitionProduceData, TopicProduceData};
use kafka_protocol::messages::{
    EndTxnRequest, FindCoordinatorRequest, InitProducerIdRequest, ProduceRequest, ProducerId,
    TopicName, TransactionalId,
};
use kafka_protocol::protocol::StrBytes;
use ottla_storage::batch::{BatchBuilder, BatchOptions};
use tokio::time::{Instant, sleep};

use crate::connection::Connection;
use crate::errors;
use crate::fill::{Random, now_ms, value};
use crate::histogram::Histogram;
use crate::process::{Cpu, Processes, Work};
use crate::produce::first_error_code;

const FIND_COORDINATOR_VERSION: i16 = 4;
const INIT_PRODUCER_ID_VERSION: i16 = 5;
/// The first versions in which the broker adds partitions to transactions itself and EndTxn bumps
/// the epoch.
const PRODUCE_VERSION: i16 = 12;
const END_TXN_VERSION: i16 = 5;

const KEY_TYPE_TRANSACTION: i8 = 1;
const TIMEOUT_MS: i32 = 60_000;
const TIMEOUT: Duration = Duration::from_secs(60);

#[derive(Args)]
pub struct TransactionOptions {
    /// Process id of the broker, for its CPU time.
    #[arg(long)]
    pid: u32,
    #[arg(long)]
    bootstrap: String,
    /// An existing topic.
    #[arg(long)]
    topic: String,
    /// Number of partitions of the topic.
    #[arg(long, default_value_t = 1)]
    partitions: u64,
    #[arg(long, default_value_t = 1)]
    producers: u64,
    /// Transactions per producer.
    #[arg(long, default_value_t = 1000)]
    transactions: u64,
    /// Batches per transaction, each for a different partition.
    #[arg(long, default_value_t = 1)]
    batches: u64,
    /// Records per batch.
    #[arg(long, default_value_t = 10)]
    records: usize,
    #[arg(long, default_value_t = 100)]
    record_bytes: usize,
    /// Percentage of transactions that are aborted.
    #[arg(long, default_value_t = 0)]
    aborted_percent: u64,
    /// Backoff before retrying while the coordinator is loading or completing the previous
    /// transaction.
    #[arg(long, default_value_t = 20)]
    backoff_ms: u64,
}

struct Producer {
    connection: Connection,
    topic: TopicName,
    transactional_id: TransactionalId,
    producer_id: i64,
    epoch: i16,
    backoff: Duration,
}

/// Latencies of complete transactions, and of EndTxn alone.
#[derive(Default)]
struct Latencies {
    transactions: Histogram,
    ends: Histogram,
}

/// Initializes the producers, then measures their transactions. The phase `ends` has latencies
/// only.
pub async fn run(options: TransactionOptions) -> Result<()> {
    let options = Rc::new(options);
    let mut producers = Vec::new();
    for number in 0..options.producers {
        let producer = Producer::init(&options, number).await?;
        producers.push(producer);
    }

    let meter = Processes::new(&[options.pid]).start_meter()?;
    let started_at = Instant::now();
    let mut tasks = Vec::new();
    for (number, producer) in (0..).zip(producers) {
        let options = options.clone();
        let task = tokio::task::spawn_local(async move { producer.run(&options, number).await });
        tasks.push(task);
    }

    let mut total = Latencies::default();
    for task in tasks {
        let latencies = task.await??;
        total.transactions.add(&latencies.transactions);
        total.ends.add(&latencies.ends);
    }
    let elapsed = started_at.elapsed();

    meter.end("transactions", Work::timed(total.transactions))?;
    Work::timed(total.ends).print("ends", elapsed, Cpu::default(), None)
}

impl Producer {
    /// Connects and obtains a producer id.
    async fn init(options: &TransactionOptions, number: u64) -> Result<Self> {
        let id = StrBytes::from_string(format!("{}-{number}", options.topic));
        let mut producer = Self {
            connection: Connection::open(&options.bootstrap, "bench").await?,
            topic: TopicName(StrBytes::from_string(options.topic.clone())),
            transactional_id: TransactionalId(id.clone()),
            producer_id: -1,
            epoch: -1,
            backoff: Duration::from_millis(options.backoff_ms),
        };

        let find = FindCoordinatorRequest::default()
            .with_key_type(KEY_TYPE_TRANSACTION)
            .with_coordinator_keys(vec![id]);
        let init = InitProducerIdRequest::default()
            .with_transactional_id(Some(producer.transactional_id.clone()))
            .with_transaction_timeout_ms(TIMEOUT_MS)
            .with_producer_id(ProducerId(-1))
            .with_producer_epoch(-1);

        let deadline = Instant::now() + TIMEOUT;
        loop {
            // The first FindCoordinator request creates the coordinator's internal topic.
            producer
                .connection
                .call(FIND_COORDINATOR_VERSION, &find)
                .await?;
            let response = producer
                .connection
                .call(INIT_PRODUCER_ID_VERSION, &init)
                .await?;
            if response.error_code == errors::NONE {
                producer.producer_id = response.producer_id.0;
                producer.epoch = response.producer_epoch;
                return Ok(producer);
            }
            producer
                .back_off(response.error_code, deadline)
                .await
                .context("InitProducerId")?;
        }
    }

    async fn run(mut self, options: &TransactionOptions, number: u64) -> Result<Latencies> {
        let mut latencies = Latencies::default();
        let mut random = Random(number);

        for transaction in 0..options.transactions {
            let started_at = Instant::now();
            for batch in 0..options.batches {
                // Each producer cycles through the partitions, starting at its own number.
                let partition =
                    (number + transaction * options.batches + batch) % options.partitions;
                let records = self.batch(options, &mut random);
                self.send(i32::try_from(partition)?, records).await?;
            }

            let end_started_at = Instant::now();
            let commit = transaction % 100 >= options.aborted_percent;
            self.end(commit).await?;
            latencies.ends.record(end_started_at.elapsed());
            latencies.transactions.record(started_at.elapsed());
        }
        Ok(latencies)
    }

    /// A transaction has at most one batch per partition, so every batch is the first of its epoch
    /// and has sequence number 0.
    fn batch(&self, options: &TransactionOptions, random: &mut Random) -> Bytes {
        let mut batch = BatchBuilder::new(BatchOptions {
            producer_id: self.producer_id,
            producer_epoch: self.epoch,
            base_sequence: 0,
            transactional: true,
            ..BatchOptions::default()
        });

        let now_ms = now_ms();
        for _ in 0..options.records {
            let value = value(random, options.record_bytes);
            batch.append(now_ms, None, Some(&value), &[]);
        }
        batch.build()
    }

    async fn send(&mut self, partition: i32, records: Bytes) -> Result<()> {
        let partition_data = PartitionProduceData::default()
            .with_index(partition)
            .with_records(Some(records));
        let topic_data = TopicProduceData::default()
            .with_name(self.topic.clone())
            .with_partition_data(vec![partition_data]);
        let request = ProduceRequest::default()
            .with_transactional_id(Some(self.transactional_id.clone()))
            .with_acks(-1)
            .with_timeout_ms(TIMEOUT_MS)
            .with_topic_data(vec![topic_data]);

        let deadline = Instant::now() + TIMEOUT;
        loop {
            let response = self.connection.call(PRODUCE_VERSION, &request).await?;
            match first_error_code(&response).context("an answer about nothing")? {
                errors::NONE => return Ok(()),
                error => self.back_off(error, deadline).await.context("Produce")?,
            }
        }
    }

    /// Commits or aborts the transaction, and adopts the bumped epoch.
    async fn end(&mut self, committed: bool) -> Result<()> {
        let request = EndTxnRequest::default()
            .with_transactional_id(self.transactional_id.clone())
            .with_producer_id(ProducerId(self.producer_id))
            .with_producer_epoch(self.epoch)
            .with_committed(committed);

        let deadline = Instant::now() + TIMEOUT;
        loop {
            let response = self.connection.call(END_TXN_VERSION, &request).await?;
            if response.error_code == errors::NONE {
                self.producer_id = response.producer_id.0;
                self.epoch = response.producer_epoch;
                return Ok(());
            }
            self.back_off(response.error_code, deadline)
                .await
                .context("EndTxn")?;
        }
    }

    /// Sleeps for the backoff after a retriable error, and returns any other error.
    async fn back_off(&self, error: i16, deadline: Instant) -> Result<()> {
        let is_retriable = matches!(
            error,
            errors::UNKNOWN_TOPIC_OR_PARTITION
                | errors::NOT_LEADER_OR_FOLLOWER
                | errors::COORDINATOR_LOAD_IN_PROGRESS
                | errors::COORDINATOR_NOT_AVAILABLE
                | errors::NOT_COORDINATOR
                | errors::NOT_ENOUGH_REPLICAS
                | errors::CONCURRENT_TRANSACTIONS
        );
        if !is_retriable || Instant::now() > deadline {
            bail!("error {error}");
        }

        sleep(self.backoff).await;
        Ok(())
    }
}

//! `kafka-transactions`: list, describe and abort transactions, and find those that hang.
//!
//! A transaction *hangs* if a partition considers it open but no coordinator will end it (KIP-664).
//! It holds back the last stable offset, and thereby blocks `read_committed` consumers.

use std::time::Duration;

use kafka_protocol::messages::describe_producers_response::ProducerState;
use ottla_base::TopicPartition;
use ottla_client::time::now_ms;
use ottla_client::transactions::{AbortTarget, OpenTransaction, TransactionFilter, is_open};
use ottla_client::{Client, ClientError, join};

use super::connect::{BOOTSTRAP_SERVER, SERVER, block_on, connect};
use super::table::Table;
use super::{Options, Stop, bail};

const COMMANDS: &str = "\
list                                List the transactions of all coordinators.
--duration-filter <MS>              Only transactions that have been open for longer.
--transactional-id-pattern <REGEX>  Only transactional ids that match the expression.
describe                            Show the transaction of a transactional id.
--transactional-id <ID>             The transactional id.
describe-producers                  List the producers that have written to a partition.
--topic <NAME>                      Name of the topic.
--partition <NUMBER>                Number of the partition.
--broker-id <ID>                    Send the request to this broker instead of the leader.
abort                               Abort a hanging transaction in one partition.
--topic <NAME>                      Name of the topic.
--partition <NUMBER>                Number of the partition.
--start-offset <OFFSET>             First offset of the transaction.
--producer-id <ID>                  Before Kafka 3.0: the producer id.
--producer-epoch <EPOCH>            Before Kafka 3.0: the producer epoch.
--coordinator-epoch <EPOCH>         Before Kafka 3.0: the coordinator epoch.
find-hanging                        List open transactions that no coordinator will end.
--topic <NAME>                      Name of the topic.
--partition <NUMBER>                Number of the partition.
--broker-id <ID>                    Only search the replicas on this broker.
--max-transaction-timeout <MINUTES>  Ignore transactions that have been open for less. Default: 15.
forceTerminateTransaction           Abort the open transaction of a transactional id and fence its \
                        producer.
--transactionalId <ID>              The transactional id.";

pub fn run(arguments: &[String]) -> Result<(), Stop> {
    let (command, options) = Options::parse_command(
        "Shows and aborts transactions.",
        COMMANDS,
        &[SERVER],
        arguments,
    )?;
    options.required(BOOTSTRAP_SERVER)?;

    block_on(async {
        match command {
            "list" => list(&options).await,
            "describe" => describe(&options).await,
            "describe-producers" => describe_producers(&options).await,
            "abort" => abort(&options).await,
            "find-hanging" => find_hanging(&options).await,
            _ => terminate(&options).await,
        }
    })
}

async fn list(options: &Options) -> Result<(), Stop> {
    let filter = TransactionFilter {
        // A negative duration disables the filter.
        min_duration_ms: options
            .number("duration-filter")?
            .filter(|duration| *duration >= 0),
        id_pattern: options.value("transactional-id-pattern").map(str::to_owned),
        ..TransactionFilter::default()
    };

    let client = connect(options).await?;
    let transactions = client
        .list_transactions(&filter)
        .await
        .map_err(failed("Failed to list transactions"))?;

    let mut table = Table::new(&transactions);
    table.tabbed("TransactionalId", |listed| &listed.transactional_id);
    table.tabbed("Coordinator", |listed| listed.coordinator);
    table.tabbed("ProducerId", |listed| listed.producer_id);
    table.tabbed("TransactionState", |listed| &listed.state);
    println!("{table}");
    Ok(())
}

async fn describe(options: &Options) -> Result<(), Stop> {
    let id = options.required("transactional-id")?;
    let client = connect(options).await?;
    let transaction = client
        .describe_transaction(id)
        .await
        .map_err(failed(format!(
            "Failed to describe the transaction of {id}"
        )))?;

    let rows = [transaction];
    let mut table = Table::new(&rows);
    table.tabbed("CoordinatorId", |row| row.coordinator);
    table.tabbed("TransactionalId", |_| id);
    table.tabbed("ProducerId", |row| row.producer_id);
    table.tabbed("ProducerEpoch", |row| row.producer_epoch);
    table.tabbed("TransactionState", |row| &row.state);
    table.tabbed("TransactionTimeoutMs", |row| row.timeout_ms);
    table.tabbed("CurrentTransactionStartTimeMs", |row| or_none(row.start_ms));
    table.tabbed("TransactionDurationMs", |row| {
        or_none(row.start_ms.map(|start| now_ms() - start))
    });
    table.tabbed("TopicPartitions", |row| join(&row.partitions, ","));
    println!("{table}");
    Ok(())
}

fn or_none(value: Option<i64>) -> String {
    value.map_or("None".to_owned(), |value| value.to_string())
}

async fn describe_producers(options: &Options) -> Result<(), Stop> {
    let partition = partition(options)?;
    let broker = options.number("broker-id")?;
    let client = connect(options).await?;
    let producers = producers(&client, &partition, broker).await?;

    let mut table = Table::new(&producers);
    table.tabbed("ProducerId", |producer| producer.producer_id.0);
    table.tabbed("ProducerEpoch", |producer| producer.producer_epoch);
    table.tabbed("LatestCoordinatorEpoch", |producer| {
        producer.coordinator_epoch
    });
    table.tabbed("LastSequence", |producer| producer.last_sequence);
    table.tabbed("LastTimestamp", |producer| producer.last_timestamp);
    table.tabbed("CurrentTransactionStartOffset", |producer| {
        or_none(is_open(producer).then_some(producer.current_txn_start_offset))
    });
    println!("{table}");
    Ok(())
}

/// Returns the producer states of a partition from `broker`, or by default from the leader.
async fn producers(
    client: &Client,
    partition: &TopicPartition,
    broker: Option<i32>,
) -> Result<Vec<ProducerState>, Stop> {
    let result = client.producers(partition, broker).await;
    result.map_err(failed(format!(
        "Failed to describe the producers of {partition}"
    )))
}

/// How the command line identifies the transaction to abort.
enum Selector {
    StartOffset(i64),
    ProducerId(i64),
}

/// Aborts a transaction in one partition. With `--start-offset`, the tool looks up the producer id
/// and the epochs. Brokers before Kafka 3.0 lack the DescribeProducers API for that, so the user
/// can also specify these values.
async fn abort(options: &Options) -> Result<(), Stop> {
    let partition = partition(options)?;
    let start_offset = options.number("start-offset")?;
    let producer_id = options.number("producer-id")?;
    let selector = match (start_offset, producer_id) {
        (Some(offset), _) => Selector::StartOffset(offset),
        (None, Some(id)) => Selector::ProducerId(id),
        (None, None) => {
            bail!(
                "Specify the transaction with --start-offset, or before Kafka 3.0 with \
                 --producer-id, --producer-epoch and --coordinator-epoch."
            );
        }
    };

    let client = connect(options).await?;
    let target = match selector {
        Selector::StartOffset(offset) => {
            let transaction = open_transaction_at(&client, partition, offset).await?;
            AbortTarget::from(&transaction)
        }
        Selector::ProducerId(producer_id) => AbortTarget {
            partition,
            producer_id,
            producer_epoch: options.required_number("producer-epoch")?,
            // The coordinator epoch of a producer is -1 until its first marker is written. 0, the
            // lowest valid epoch, is sent instead.
            coordinator_epoch: options.required_number::<i32>("coordinator-epoch")?.max(0),
        },
    };

    let result = client.abort_transaction(&target).await;
    result.map_err(failed("Failed to abort the transaction"))
}

/// Finds the open transaction whose first offset is `start`.
async fn open_transaction_at(
    client: &Client,
    partition: TopicPartition,
    start: i64,
) -> Result<OpenTransaction, Stop> {
    for producer in producers(client, &partition, None).await? {
        if is_open(&producer) && producer.current_txn_start_offset == start {
            return Ok(OpenTransaction {
                partition,
                producer,
            });
        }
    }
    bail!("{partition} has no open transaction that starts at offset {start}.");
}

async fn find_hanging(options: &Options) -> Result<(), Stop> {
    let topic = options.value("topic");
    let broker = options.number("broker-id")?;
    let partition: Option<i32> = options.number("partition")?;

    if topic.is_none() && broker.is_none() {
        bail!("Specify --topic or --broker-id to limit the search.");
    }
    if partition.is_some() && topic.is_none() {
        bail!("--partition requires --topic.");
    }
    let minutes: u32 = options.number("max-transaction-timeout")?.unwrap_or(15);

    let client = connect(options).await?;
    let mut topics = match topic {
        Some(name) => vec![client.topic(name).await?],
        None => client.all_topics().await?,
    };
    if let Some(index) = partition {
        for topic in &mut topics {
            topic
                .partitions
                .retain(|partition| partition.index == index);
        }
    }

    let min_age = Duration::from_secs(60 * u64::from(minutes));
    let hanging = client
        .hanging_transactions(&topics, broker, min_age)
        .await?;

    let mut table = Table::new(&hanging);
    table.tabbed("Topic", |open| &open.partition.topic);
    table.tabbed("Partition", |open| open.partition.partition);
    table.tabbed("ProducerId", |open| open.producer.producer_id.0);
    table.tabbed("ProducerEpoch", |open| open.producer.producer_epoch);
    table.tabbed("CoordinatorEpoch", |open| open.producer.coordinator_epoch);
    table.tabbed("StartOffset", |open| open.producer.current_txn_start_offset);
    table.tabbed("LastTimestamp", |open| open.producer.last_timestamp);
    table.tabbed("Duration(min)", |open| {
        (now_ms() - open.producer.last_timestamp) / 60_000
    });
    println!("{table}");
    Ok(())
}

async fn terminate(options: &Options) -> Result<(), Stop> {
    let id = options.required("transactionalId")?;
    let client = connect(options).await?;
    let result = client.terminate_transaction(id).await;
    result.map_err(failed(format!(
        "Failed to terminate the transaction of {id}"
    )))
}

fn partition(options: &Options) -> Result<TopicPartition, Stop> {
    let topic = options.required("topic")?;
    let index = options.required_number("partition")?;
    Ok(TopicPartition::new(topic, index))
}

/// Returns a function that prefixes an error with `what`, the description of the failed operation.
fn failed(what: impl Into<String>) -> impl FnOnce(ClientError) -> Stop {
    let what = what.into();
    move |error| Stop::failed(format!("{what}: {error}"))
}

//! `ottla txn`: lists, describes and aborts transactions, including hanging ones (KIP-664).

use std::time::Duration;

use clap::Subcommand;
use ottla_base::TopicPartition;
use ottla_client::Client;
use ottla_client::time::now_ms;
use ottla_client::transactions::{AbortTarget, OpenTransaction, TransactionFilter};
use ottla_client_operations::transactions;
use serde::Serialize;

use super::connection::Verbs;
use super::output::{Output, Table, count};
use super::times::parse_minutes;
use super::{CommandError, Confirm};

pub const EXAMPLES: &str = "\
Examples:
  ottla txn list
  ottla txn list --hanging       # they block consumers that read only committed records
  ottla txn describe payments-1
  ottla txn abort payments-1     # its producer is fenced
  ottla txn abort --partition orders-0 --start-offset 1234";

#[derive(Subcommand)]
pub enum Verb {
    /// List transactional ids with the state of their latest transaction.
    #[command(visible_alias = "ls", after_help = EXAMPLES)]
    List {
        /// List transactions that no coordinator will end.
        #[arg(long)]
        hanging: bool,
        /// With --hanging: ignore transactions that have been open for less. A number is in
        /// minutes.
        #[arg(
            long,
            value_name = "DURATION",
            default_value = "15m",
            value_parser = parse_minutes,
            requires = "hanging"
        )]
        min_age: Duration,
    },
    /// Show the latest transaction of a transactional id.
    #[command(after_help = EXAMPLES)]
    Describe {
        /// Transactional id of the producer.
        id: String,
    },
    /// Abort an open transaction.
    #[command(after_help = EXAMPLES)]
    Abort {
        /// Transactional id of the producer.
        #[arg(required_unless_present = "partition", conflicts_with = "partition")]
        id: Option<String>,
        /// Partition with a hanging transaction.
        #[arg(
            long,
            value_name = "TOPIC-NUMBER",
            value_parser = parse_partition,
            requires = "start_offset"
        )]
        partition: Option<TopicPartition>,
        /// First offset of the hanging transaction.
        #[arg(long, value_name = "OFFSET", requires = "partition")]
        start_offset: Option<i64>,
        #[command(flatten)]
        confirm: Confirm,
    },
}

#[derive(Serialize)]
struct Listed {
    id: String,
    state: String,
    producer_id: i64,
    coordinator: i32,
}

#[derive(Serialize)]
struct Described {
    id: String,
    state: String,
    producer_id: i64,
    producer_epoch: i16,
    coordinator: i32,
    timeout_ms: i32,
    open_for_ms: Option<i64>,
    partitions: Vec<String>,
}

/// A transaction that is open in a partition, and that no coordinator will end.
#[derive(Serialize)]
struct Hanging {
    partition: String,
    start_offset: i64,
    producer_id: i64,
    last_record_ms_ago: i64,
}

impl Verbs for Verb {
    async fn run(self, client: &Client, output: Output) -> Result<(), CommandError> {
        match self {
            Self::List {
                hanging: true,
                min_age,
            } => list_hanging(client, output, min_age).await,
            Self::List { .. } => list(client, output).await,
            Self::Describe { id } => describe(client, output, &id).await,
            Self::Abort {
                partition: Some(partition),
                start_offset,
                confirm,
                ..
            } => {
                // clap requires `--start-offset` with `--partition`, and the id without it.
                let start_offset = start_offset.unwrap_or_default();
                abort_hanging(client, output, partition, start_offset, confirm).await
            }
            Self::Abort { id, confirm, .. } => {
                abort(client, output, &id.unwrap_or_default(), confirm).await
            }
        }
    }
}

async fn list(client: &Client, output: Output) -> Result<(), CommandError> {
    let mut listings = client
        .list_transactions(&TransactionFilter::default())
        .await?;
    listings.sort_by(|a, b| a.transactional_id.cmp(&b.transactional_id));

    let rows: Vec<Listed> = listings
        .into_iter()
        .map(|listing| Listed {
            id: listing.transactional_id,
            state: listing.state,
            producer_id: listing.producer_id,
            coordinator: listing.coordinator,
        })
        .collect();
    output.list(&rows, |table| {
        table
            .column("ID", |row| &row.id)
            .column("STATE", |row| &row.state)
            .column("PRODUCER", |row| row.producer_id)
            .column("COORDINATOR", |row| row.coordinator)
    })
}

async fn list_hanging(
    client: &Client,
    output: Output,
    min_age: Duration,
) -> Result<(), CommandError> {
    let topics = client.all_topics().await?;
    let hanging = client.hanging_transactions(&topics, None, min_age).await?;

    let rows: Vec<Hanging> = hanging.into_iter().map(hanging_row).collect();
    output.list(&rows, |table| {
        table
            .column("PARTITION", |row| &row.partition)
            .column("START OFFSET", |row| row.start_offset)
            .column("PRODUCER", |row| row.producer_id)
            .column("LAST RECORD", |row| {
                format!("{} min ago", row.last_record_ms_ago / 60_000)
            })
    })
}

fn hanging_row(open: OpenTransaction) -> Hanging {
    Hanging {
        partition: open.partition.to_string(),
        start_offset: open.producer.current_txn_start_offset,
        producer_id: open.producer.producer_id.0,
        last_record_ms_ago: now_ms() - open.producer.last_timestamp,
    }
}

async fn describe(client: &Client, output: Output, id: &str) -> Result<(), CommandError> {
    let transaction = client.describe_transaction(id).await?;
    let partitions = transaction
        .partitions
        .iter()
        .map(TopicPartition::to_string)
        .collect();

    let described = Described {
        id: id.to_owned(),
        state: transaction.state,
        producer_id: transaction.producer_id,
        producer_epoch: transaction.producer_epoch,
        coordinator: transaction.coordinator,
        timeout_ms: transaction.timeout_ms,
        open_for_ms: transaction.start_ms.map(|start_ms| now_ms() - start_ms),
        partitions,
    };
    output.print(&described, || print_described(&described))
}

fn print_described(described: &Described) {
    let open_for = described.open_for_ms.map(|ms| format!("{} s", ms / 1000));
    let fields = [
        ("id", described.id.clone()),
        ("state", described.state.clone()),
        ("open for", open_for.unwrap_or_default()),
        ("timeout", format!("{} s", described.timeout_ms / 1000)),
        ("partitions", described.partitions.join(", ")),
        ("producer id", described.producer_id.to_string()),
        ("producer epoch", described.producer_epoch.to_string()),
        ("coordinator", described.coordinator.to_string()),
    ];

    Table::new(&fields)
        .column("FIELD", |(name, _)| name)
        .column("VALUE", |(_, value)| value)
        .print();
}

/// Aborts the transaction of a transactional id through its coordinator, which fences the producer.
async fn abort(
    client: &Client,
    output: Output,
    id: &str,
    confirm: Confirm,
) -> Result<(), CommandError> {
    // Describe the transaction first, which fails for an unknown id. `terminate_transaction` would
    // create that id.
    let transaction = client.describe_transaction(id).await?;

    let partitions = count(transaction.partitions.len(), "partition");
    let change = format!(
        "abort the transaction of {id} (state {}, {partitions}) and fence its producer",
        transaction.state
    );
    let aborted = [Listed {
        id: id.to_owned(),
        state: transaction.state,
        producer_id: transaction.producer_id,
        coordinator: transaction.coordinator,
    }];
    if !confirm.ask(client, output, &aborted, &[change])? {
        return Ok(());
    }

    client.terminate_transaction(id).await?;
    output.print(&aborted, || println!("aborted the transaction of {id}"))
}

/// Aborts the transaction that starts at an offset of one partition, without its coordinator.
async fn abort_hanging(
    client: &Client,
    output: Output,
    partition: TopicPartition,
    start_offset: i64,
    confirm: Confirm,
) -> Result<(), CommandError> {
    let open = transactions::starting_at(client, partition, start_offset).await?;
    let target = AbortTarget::from(&open);
    let id = open.producer.producer_id.0;
    let partition = &open.partition;

    let change = format!(
        "abort the transaction of producer {id} in {partition}, from offset {start_offset}"
    );
    let aborted = [hanging_row(open)];
    if !confirm.ask(client, output, &aborted, &[change])? {
        return Ok(());
    }

    client.abort_transaction(&target).await?;
    output.print(&aborted, || {
        println!("aborted the transaction of producer {id}")
    })
}

/// Parses a partition as Kafka prints it, such as `orders-0`.
fn parse_partition(text: &str) -> Result<TopicPartition, String> {
    if let Some((topic, index)) = text.rsplit_once('-')
        && let Ok(index) = index.parse()
    {
        return Ok(TopicPartition::new(topic, index));
    }
    Err("expected TOPIC-NUMBER, such as orders-0".to_owned())
}

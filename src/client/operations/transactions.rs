//! Open and hanging transactions of a whole cluster. A broker that fails does not hide the
//! transactions of the others.

use std::time::Duration;

use futures::future::join_all;
use ottla_base::{ErrorCode, TopicPartition};
use ottla_client::transactions::{OpenTransaction, Transaction, TransactionFilter, is_open};
use ottla_client::{Client, Topic};

use crate::OperationError;

/// Maximum number of open transactions that are described for each coordinator.
const DESCRIBED_MAX: usize = 500;
/// The default of `transaction.max.timeout.ms`. No coordinator keeps a transaction open for longer.
pub const HANGING_AGE_MIN: Duration = Duration::from_secs(15 * 60);

/// The result of a search on all brokers.
#[derive(Debug)]
pub struct Found<T> {
    pub items: Vec<T>,
    /// The brokers whose part is missing or incomplete.
    pub failures: Vec<(i32, OperationError)>,
}

/// The items that one broker has returned, and the reason why they are incomplete, if they are.
type BrokerResult<T> = (Vec<T>, Option<OperationError>);

impl<T> Found<T> {
    /// Combines the results of `brokers`, which are in the same order.
    fn merge(brokers: &[i32], results: Vec<BrokerResult<T>>) -> Self {
        let mut items = Vec::new();
        let mut failures = Vec::new();
        for (&broker, (broker_items, error)) in brokers.iter().zip(results) {
            items.extend(broker_items);
            if let Some(error) = error {
                failures.push((broker, error));
            }
        }
        Self { items, failures }
    }
}

/// Returns whether a transaction in this state still needs markers.
pub fn is_unfinished(state: &str) -> bool {
    state == "Ongoing" || state.starts_with("Prepare")
}

/// Returns the unfinished transactions whose ids pass `is_wanted`, the oldest first.
pub async fn open(
    client: &Client,
    is_wanted: &(dyn Fn(&str) -> bool + Sync),
) -> Found<(String, Transaction)> {
    let brokers = running_brokers(client).await;
    let mut searches = Vec::new();
    for broker in &brokers {
        searches.push(open_on(client, *broker, is_wanted));
    }
    let results = join_all(searches).await;

    let mut found = Found::merge(&brokers, results);
    found
        .items
        .sort_by_key(|(_, transaction)| transaction.start_ms);
    found
}

async fn running_brokers(client: &Client) -> Vec<i32> {
    let cluster = client.current_cluster().await;
    cluster.nodes.keys().copied().collect()
}

/// Like [`open`], for the transactions that one broker coordinates.
async fn open_on(
    client: &Client,
    broker: i32,
    is_wanted: &(dyn Fn(&str) -> bool + Sync),
) -> BrokerResult<(String, Transaction)> {
    let filter = TransactionFilter::default();
    let mut listed = match client.list_transactions_on(broker, &filter).await {
        Ok(listed) => listed,
        Err(error) => return (Vec::new(), Some(error.into())),
    };

    listed.retain(|entry| is_unfinished(&entry.state) && is_wanted(&entry.transactional_id));
    let omitted = listed.len().saturating_sub(DESCRIBED_MAX);
    listed.truncate(DESCRIBED_MAX);

    let mut transactions = Vec::new();
    for entry in listed {
        match client.describe_transaction(&entry.transactional_id).await {
            Ok(transaction) if is_unfinished(&transaction.state) => {
                transactions.push((entry.transactional_id, transaction));
            }
            // The transaction has ended since it was listed.
            Ok(_) => {}
            Err(error) if error.code() == Some(ErrorCode::TransactionalIdNotFound) => {}
            Err(error) => return (transactions, Some(error.into())),
        }
    }

    if omitted > 0 {
        let message = format!("{omitted} more open transactions are not listed");
        return (transactions, Some(OperationError::Failed(message)));
    }
    (transactions, None)
}

/// Returns the transactions in `topics` that no coordinator will end, and whose last record is
/// older than `age_min`.
pub async fn hanging(
    client: &Client,
    topics: &[Topic],
    age_min: Duration,
) -> Found<OpenTransaction> {
    let brokers = running_brokers(client).await;
    let mut searches = Vec::new();
    for broker in &brokers {
        let led = led_by(topics, *broker);
        searches.push(async move {
            match client.hanging_transactions(&led, None, age_min).await {
                Ok(transactions) => (transactions, None),
                Err(error) => (Vec::new(), Some(OperationError::Client(error))),
            }
        });
    }
    let results = join_all(searches).await;

    Found::merge(&brokers, results)
}

/// Returns the topics with only the partitions that a broker leads.
fn led_by(topics: &[Topic], broker: i32) -> Vec<Topic> {
    let mut led = Vec::new();
    for topic in topics {
        let partitions: Vec<_> = topic
            .partitions
            .iter()
            .filter(|partition| partition.leader == Some(broker))
            .cloned()
            .collect();
        if !partitions.is_empty() {
            led.push(Topic {
                name: topic.name.clone(),
                partitions,
                ..*topic
            });
        }
    }
    led
}

/// Returns the open transaction that starts at an offset of a partition.
pub async fn starting_at(
    client: &Client,
    partition: TopicPartition,
    offset: i64,
) -> Result<OpenTransaction, OperationError> {
    let producers = client.producers(&partition, None).await?;
    let producer = producers
        .into_iter()
        .find(|producer| is_open(producer) && producer.current_txn_start_offset == offset);

    match producer {
        Some(producer) => Ok(OpenTransaction {
            partition,
            producer,
        }),
        None => Err(OperationError::Failed(format!(
            "{partition} has no open transaction that starts at offset {offset}"
        ))),
    }
}

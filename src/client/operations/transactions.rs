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

impl<T> Found<T> {
    fn merge(parts: impl IntoIterator<Item = (i32, (Vec<T>, Option<OperationError>))>) -> Self {
        let (mut items, mut failures) = (Vec::new(), Vec::new());
        for (broker, (found, error)) in parts {
            items.extend(found);
            failures.extend(error.map(|error| (broker, error)));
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
    let brokers: Vec<i32> = client
        .current_cluster()
        .await
        .nodes
        .keys()
        .copied()
        .collect();
    let mut searches = Vec::new();
    for broker in &brokers {
        searches.push(open_on(client, *broker, is_wanted));
    }
    let mut found = Found::merge(brokers.into_iter().zip(join_all(searches).await));
    found
        .items
        .sort_by_key(|(_, transaction)| transaction.start_ms);
    found
}

async fn open_on(
    client: &Client,
    broker: i32,
    is_wanted: &(dyn Fn(&str) -> bool + Sync),
) -> (Vec<(String, Transaction)>, Option<OperationError>) {
    let mut listed = match client
        .list_transactions_on(broker, &TransactionFilter::default())
        .await
    {
        Ok(listed) => listed,
        Err(error) => return (Vec::new(), Some(error.into())),
    };
    listed.retain(|one| is_unfinished(&one.state) && is_wanted(&one.transactional_id));
    let omitted = listed.len().saturating_sub(DESCRIBED_MAX);
    listed.truncate(DESCRIBED_MAX);
    let mut found = Vec::new();
    for one in listed {
        match client.describe_transaction(&one.transactional_id).await {
            Ok(transaction) if is_unfinished(&transaction.state) => {
                found.push((one.transactional_id, transaction));
            }
            Ok(_) => {}
            Err(error) if error.code() == Some(ErrorCode::TransactionalIdNotFound) => {}
            Err(error) => return (found, Some(error.into())),
        }
    }
    let message = format!("{omitted} more open transactions are not listed");
    (
        found,
        (omitted > 0).then_some(OperationError::Failed(message)),
    )
}

/// Returns the transactions in `topics` that no coordinator will end, and whose last record is
/// older than `age_min`.
pub async fn hanging(
    client: &Client,
    topics: &[Topic],
    age_min: Duration,
) -> Found<OpenTransaction> {
    let brokers: Vec<i32> = client
        .current_cluster()
        .await
        .nodes
        .keys()
        .copied()
        .collect();
    let mut searches = Vec::new();
    for broker in &brokers {
        let led = led_by(topics, *broker);
        searches.push(async move {
            match client.hanging_transactions(&led, None, age_min).await {
                Ok(found) => (found, None),
                Err(error) => (Vec::new(), Some(OperationError::Client(error))),
            }
        });
    }
    Found::merge(brokers.into_iter().zip(join_all(searches).await))
}

/// Returns the topics with only the partitions that a broker leads.
fn led_by(topics: &[Topic], broker: i32) -> Vec<Topic> {
    let led = topics.iter().filter_map(|topic| {
        let partitions = topic
            .partitions
            .iter()
            .filter(|partition| partition.leader == Some(broker));
        let partitions: Vec<_> = partitions.cloned().collect();
        (!partitions.is_empty()).then(|| Topic {
            name: topic.name.clone(),
            partitions,
            ..*topic
        })
    });
    led.collect()
}

/// Returns the open transaction that starts at an offset of a partition.
pub async fn starting_at(
    client: &Client,
    partition: TopicPartition,
    offset: i64,
) -> Result<OpenTransaction, OperationError> {
    let mut producers = client.producers(&partition, None).await?.into_iter();
    match producers
        .find(|producer| is_open(producer) && producer.current_txn_start_offset == offset)
    {
        Some(producer) => Ok(OpenTransaction {
            partition,
            producer,
        }),
        None => Err(OperationError::Failed(format!(
            "{partition} has no open transaction that starts at offset {offset}"
        ))),
    }
}

//! Reconciles the partitions of a single node with its transaction coordinators after a power failure (decision 4).
//!
//! A partition and `__transaction_state` lose their unsynced records independently, which has two effects:
//!
//! - A transaction is open in a partition, although its coordinator has completed it or has never stored it. It would block
//!   `read_committed` consumers, and the next commit of its producer would include its records.
//! - A partition knows a later producer epoch than the coordinator. It would reject the batches of the next producers, or take them
//!   for duplicates.

use std::collections::{BTreeMap, HashMap};
use std::time::Duration;

use ottla_api::Node;
use ottla_base::{ErrorCode, TopicPartition};
use ottla_coordinator_runtime::TxnMarker;
use ottla_coordinator_runtime::group_coordinator::internal_topics::TRANSACTION_STATE;
use ottla_storage::ProducerSummary;
use ottla_storage::batch::control::EndTxn;
use tokio::time::{sleep, timeout};
use tracing::warn;

/// Maximum delay of the start. A coordinator cannot load a partition with damaged records.
const WAIT_MAX: Duration = Duration::from_secs(10);
const RETRY_INTERVAL: Duration = Duration::from_millis(10);

/// Does nothing after a clean shutdown, or unless this node has all coordinators. Must run before the client ports are opened, so
/// that no producer continues meanwhile.
pub(super) async fn run(node: &Node) {
    let dirs = node.replicas.log_dirs().dirs();
    if dirs.iter().all(|dir| dir.was_clean_shutdown()) || !has_all_coordinators(node) {
        return;
    }

    let reconciled = async {
        while reconcile(node).await.is_err() {
            sleep(RETRY_INTERVAL).await;
        }
    };
    if timeout(WAIT_MAX, reconciled).await.is_err() {
        warn!(
            "failed to compare the transactions with their coordinators; `ottla txn list --hanging` finds hanging ones"
        );
    }
}

fn has_all_coordinators(node: &Node) -> bool {
    let image = node.image.load();
    let Some(topic) = image.topics.by_name(TRANSACTION_STATE) else {
        return false;
    };
    let mut partitions = topic.partitions.iter();
    partitions.all(|(_, state)| state.replicas == [node.config.node_id])
}

async fn reconcile(node: &Node) -> Result<(), ErrorCode> {
    let mut latest_epochs = BTreeMap::new();
    for (_, producer) in transactional_producers(node).await {
        let latest = latest_epochs.entry(producer.producer_id).or_insert(0);
        *latest = producer.producer_epoch.max(*latest);
    }
    if latest_epochs.is_empty() {
        return Ok(());
    }

    // This also ends the outdated transactions of these producers, so the remaining ones are those of the partitions.
    node.transactions.skip_epochs(&latest_epochs).await?;
    let known = node
        .transactions
        .describe_producers(latest_epochs.into_keys().collect())
        .await?;
    let known: HashMap<_, _> = known.into_iter().map(|txn| (txn.producer_id, txn)).collect();

    // Search again, because a coordinator may have written markers since the first search.
    let mut open = transactional_producers(node).await;
    open.retain(|(_, producer)| producer.current_txn_start_offset >= 0);

    let mut result = Ok(());
    for (partition, producer) in open {
        let stored = known.get(&producer.producer_id);
        let txn = stored.filter(|txn| {
            let indexes = txn.partitions.get(&*partition.topic);
            indexes.is_some_and(|indexes| indexes.contains(&partition.partition))
        });
        match txn.map(|txn| txn.state) {
            Some("Ongoing") => {}
            // The partition rejects the marker if it belongs to an earlier transaction.
            Some("PrepareCommit" | "PrepareAbort") => result = Err(ErrorCode::ConcurrentTransactions),
            _ => {
                // Otherwise, the producer could commit the rest of its transaction without these records.
                if let Some(stored) = stored
                    && stored.producer_epoch == producer.producer_epoch
                {
                    node.transactions.fence(&stored.transactional_id).await?;
                }
                abort(node, partition, producer).await?;
            }
        }
    }
    result
}

/// Returns the transactional producers in the partitions of which this node has the only replica.
async fn transactional_producers(node: &Node) -> Vec<(TopicPartition, ProducerSummary)> {
    let mut partitions = node.replicas.all();
    partitions.retain(|partition| {
        !partition.is_offline() && partition.state().is_some_and(|state| state.replicas.len() == 1)
    });

    let mut found = Vec::new();
    for partition in partitions {
        let producers = partition.active_producers().done().await.unwrap_or_default();
        let transactional = producers.into_iter().filter(ProducerSummary::is_transactional);
        found.extend(transactional.map(|producer| (partition.name().clone(), producer)));
    }
    found
}

async fn abort(node: &Node, partition: TopicPartition, producer: ProducerSummary) -> Result<(), ErrorCode> {
    let marker = TxnMarker {
        producer_id: producer.producer_id,
        producer_epoch: producer.producer_epoch,
        kind: EndTxn::Abort,
        coordinator_epoch: producer.coordinator_epoch.max(0),
        transaction_version: 0,
    };
    let errors = node.markers.write(marker, std::slice::from_ref(&partition)).await;
    if let Some(error) = errors.into_iter().find(|error| *error != ErrorCode::None) {
        return Err(error);
    }

    warn!(%partition, producer_id = producer.producer_id, first_offset = producer.current_txn_start_offset,
        "aborted a transaction that its coordinator does not know after an unclean shutdown");
    Ok(())
}

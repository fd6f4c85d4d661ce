//! Reconciles the partitions of a single node with its transaction coordinators after a power
//! failure (`docs/developing/repair.md`).
//!
//! A power failure removes the unsynced end of each log. A data partition and
//! `__transaction_state` can lose different amounts, and then disagree in three ways:
//!
//! 1. The coordinator has lost a producer epoch that a partition has already seen. It would assign
//!    that epoch or an older one again, and the partition would reject the batches of the new
//!    producer, or take them for duplicates.
//! 2. The partition has lost records, so log recovery has aborted its open transactions. For the
//!    coordinator, such a transaction is still open, and the producer could commit it without the
//!    aborted records.
//! 3. A transaction is open in a partition, but its coordinator has completed it or has never
//!    stored it. This hanging transaction would block `read_committed` consumers, and the next
//!    commit of its producer would include its records.
//!
//! `reconcile` corrects the three cases in this order. It runs only on a node that has the only
//! replica of `__transaction_state`, and only for partitions without other replicas. In this file,
//! `recovered` is the state of the producers in these partitions after log recovery, before any
//! client has connected.
//!
//! Startup calls `schedule` after log recovery, and `run` before it opens the client ports.
//! `schedule` creates a file that `run` removes once it has succeeded. The reconciliation is
//! therefore repeated even if the node is stopped cleanly in between.

use std::collections::{BTreeMap, HashMap};
use std::sync::{Arc, Weak};
use std::time::Duration;

use ottla_api::Node;
use ottla_base::{ErrorCode, TopicPartition};
use ottla_coordinator::transaction::command::Description;
use ottla_coordinator_runtime::TxnMarker;
use ottla_coordinator_runtime::group_coordinator::internal_topics::TRANSACTION_STATE;
use ottla_metadata::Image;
use ottla_storage::ProducerSummary;
use ottla_storage::batch::control::EndTxn;
use ottla_tasks::spawn_blocking;
use tokio::time::{sleep, timeout};
use tracing::warn;

/// How long the reconciliation may delay the start before it continues in the background. It needs
/// a limit, because a coordinator cannot load a partition with damaged records.
const WAIT_MAX: Duration = Duration::from_secs(10);
const RETRY_INTERVAL: Duration = Duration::from_millis(10);
const BACKGROUND_RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// Empty file in a log directory that exists until the reconciliation is complete, also across a
/// clean shutdown.
const PENDING_FILE: &str = ".ottla_unreconciled";

/// Transactional producers, each with the partition that has its state.
type Producers = Vec<(TopicPartition, ProducerSummary)>;

/// Records that a reconciliation is due, if the shutdown was unclean and this node has all
/// coordinators. Blocks.
pub(super) fn schedule(node: &Node, image: &Image) {
    let dirs = node.replicas.log_dirs().dirs();
    let was_unclean = dirs.iter().any(|dir| !dir.was_clean_shutdown());
    if !was_unclean || !has_all_coordinators(node, image) {
        return;
    }

    if let Some(dir) = dirs.iter().find(|dir| !dir.is_offline())
        && let Err(error) = dir.disk().create(&dir.path().join(PENDING_FILE))
    {
        warn!(
            %error,
            "failed to record that transactions must be compared with their coordinators"
        );
    }
}

/// Does nothing unless a reconciliation is due. Must run before the client ports are opened, so
/// that it finds the producers as recovery has left them.
pub(super) async fn run(node: &Arc<Node>) {
    let image = node.image.load_full();
    if !has_all_coordinators(node, &image) {
        return;
    }

    let check = spawn_blocking({
        let node = node.clone();
        move || is_due(&node)
    });
    // If the check itself fails, reconcile anyway: an unnecessary run changes nothing.
    if !check.await.unwrap_or(true) {
        return;
    }

    let recovered = transactional_producers(node).await;
    let reconciled = async {
        loop {
            match reconcile(node, &recovered).await {
                Ok(()) => return,
                Err(_) => sleep(RETRY_INTERVAL).await,
            }
        }
    };
    if timeout(WAIT_MAX, reconciled).await.is_ok() {
        return complete(node.clone()).await;
    }

    warn!("failed to compare the transactions with their coordinators; retrying in the background");
    tokio::spawn(retry(Arc::downgrade(node), recovered));
}

/// Repeats the reconciliation until it succeeds or the node is dropped.
async fn retry(node: Weak<Node>, recovered: Producers) {
    loop {
        sleep(BACKGROUND_RETRY_INTERVAL).await;

        let Some(node) = node.upgrade() else { return };
        if reconcile(&node, &recovered).await.is_ok() {
            return complete(node).await;
        }
    }
}

/// Returns whether the last shutdown was unclean, or an earlier reconciliation is incomplete.
/// Blocks.
fn is_due(node: &Node) -> bool {
    let dirs = node.replicas.log_dirs().dirs();
    dirs.iter()
        .any(|dir| !dir.was_clean_shutdown() || dir.path().join(PENDING_FILE).exists())
}

/// Removes [`PENDING_FILE`]. Errors are ignored: if the file remains, the next start merely repeats
/// the reconciliation.
async fn complete(node: Arc<Node>) {
    let removed = spawn_blocking(move || {
        for dir in node.replicas.log_dirs().dirs() {
            let path = dir.path().join(PENDING_FILE);
            if path.exists() {
                drop(dir.disk().remove(&path));
            }
        }
    });
    drop(removed.await);
}

/// Returns whether this node has the only replica of each partition of `__transaction_state`.
fn has_all_coordinators(node: &Node, image: &Image) -> bool {
    let Some(topic) = image.topics.by_name(TRANSACTION_STATE) else {
        return false;
    };
    topic
        .partitions
        .values()
        .all(|state| state.replicas == [node.config.node_id])
}

/// Corrects the three cases of the module documentation for the `recovered` producers.
///
/// A retry in the background runs while clients are connected. It ignores the transactions that
/// they have started, because these may be newer than the description from the coordinator, and
/// would then look like hanging transactions.
async fn reconcile(
    node: &Node,
    recovered: &[(TopicPartition, ProducerSummary)],
) -> Result<(), ErrorCode> {
    // The highest epoch that any partition has seen, by producer id.
    let mut latest_epochs = BTreeMap::new();
    for (_, producer) in recovered {
        let latest = latest_epochs.entry(producer.producer_id).or_insert(0);
        *latest = producer.producer_epoch.max(*latest);
    }
    if latest_epochs.is_empty() {
        return Ok(());
    }

    // Case 1: raise the epochs of the coordinators above those in the partitions. This fences the
    // affected producers, which also ends the transactions that they have open in an outdated
    // epoch.
    node.transactions.skip_epochs(&latest_epochs).await?;

    let producer_ids = latest_epochs.into_keys().collect();
    let descriptions = node.transactions.describe_producers(producer_ids).await?;
    let transactions: HashMap<i64, Description> = descriptions
        .into_iter()
        .map(|txn| (txn.producer_id, txn))
        .collect();

    // Case 2: fence the producer, so that it cannot commit the rest of its transaction.
    for (partition, producer) in recovered {
        if let Some(txn) = transactions.get(&producer.producer_id)
            && is_aborted_by_recovery(node, txn, partition, producer).await
        {
            node.transactions.fence(&txn.transactional_id).await?;
        }
    }

    // Case 3.
    abort_hanging_transactions(node, recovered, &transactions).await
}

/// Aborts the `recovered` transactions that are open in a partition, but not for their coordinator.
/// `transactions` has the state of the coordinators by producer id.
///
/// Fails with CONCURRENT_TRANSACTIONS while a coordinator is still completing one of them, so that
/// the caller checks again.
async fn abort_hanging_transactions(
    node: &Node,
    recovered: &[(TopicPartition, ProducerSummary)],
    transactions: &HashMap<i64, Description>,
) -> Result<(), ErrorCode> {
    let was_recovered = |partition: &TopicPartition, producer: &ProducerSummary| {
        recovered.iter().any(|(old_partition, old_producer)| {
            is_same_transaction(old_producer, producer) && old_partition == partition
        })
    };

    // Read the current state of the partitions, because a coordinator may have ended some of the
    // `recovered` transactions in the meantime.
    let mut open = transactional_producers(node).await;
    open.retain(|(partition, producer)| {
        has_open_transaction(producer) && was_recovered(partition, producer)
    });

    let mut must_check_again = false;
    for (partition, producer) in open {
        let txn = transactions.get(&producer.producer_id);
        match CoordinatorView::of(txn, &partition) {
            CoordinatorView::Open => {}

            // The coordinator may be completing an earlier transaction of this producer. The
            // partition would reject that marker, so it is not known yet whether this one hangs.
            CoordinatorView::Completing => must_check_again = true,

            CoordinatorView::NotOpen => {
                // Without the fencing, the producer could commit the rest of its transaction
                // without these records. If the coordinator does not know the producer in this
                // epoch, it already rejects such a commit.
                if let Some(txn) = txn
                    && txn.producer_epoch == producer.producer_epoch
                {
                    node.transactions.fence(&txn.transactional_id).await?;
                }
                abort(node, partition, producer).await?;
            }
        }
    }

    if must_check_again {
        return Err(ErrorCode::ConcurrentTransactions);
    }
    Ok(())
}

/// The state of a producer's transaction in one partition, according to its coordinator.
#[derive(PartialEq, Eq)]
enum CoordinatorView {
    Open,
    /// The coordinator is writing the commit or abort markers.
    Completing,
    /// The coordinator will write no marker to the partition.
    NotOpen,
}

impl CoordinatorView {
    /// `txn` is `None` if no coordinator knows the producer.
    fn of(txn: Option<&Description>, partition: &TopicPartition) -> Self {
        let Some(txn) = txn.filter(|txn| includes(txn, partition)) else {
            return Self::NotOpen;
        };

        match txn.state {
            "Ongoing" => Self::Open,
            "PrepareCommit" | "PrepareAbort" => Self::Completing,
            _ => Self::NotOpen,
        }
    }
}

/// Returns whether the producer has an open transaction in the partition. Without one, the start
/// offset is -1.
fn has_open_transaction(producer: &ProducerSummary) -> bool {
    producer.current_txn_start_offset >= 0
}

/// Returns whether the partition has an abort marker for a transaction that the coordinator still
/// considers open. Log recovery writes such a marker when it finds that records are missing.
async fn is_aborted_by_recovery(
    node: &Node,
    txn: &Description,
    partition: &TopicPartition,
    producer: &ProducerSummary,
) -> bool {
    let is_open_for_coordinator =
        CoordinatorView::of(Some(txn), partition) == CoordinatorView::Open;
    if !is_open_for_coordinator || has_open_transaction(producer) {
        return false;
    }

    // Only a marker that was written after the start of the transaction can belong to it.
    let since_ms = txn.start_ms.saturating_add(1);
    let marker = node
        .markers
        .last_marker_after_loss(partition, txn.producer_id, since_ms)
        .await;

    // A commit marker is harmless: the coordinator has only lost its decision to commit, and the
    // producer can continue.
    marker == Some(EndTxn::Abort)
}

/// Returns whether the coordinator has added the partition to the transaction.
fn includes(txn: &Description, partition: &TopicPartition) -> bool {
    let indexes = txn.partitions.get(&*partition.topic);
    indexes.is_some_and(|indexes| indexes.contains(&partition.partition))
}

fn is_same_transaction(a: &ProducerSummary, b: &ProducerSummary) -> bool {
    a.producer_id == b.producer_id
        && a.producer_epoch == b.producer_epoch
        && a.current_txn_start_offset == b.current_txn_start_offset
}

/// Returns the transactional producers in the partitions of which this node has the only replica.
async fn transactional_producers(node: &Node) -> Producers {
    let mut partitions = node.replicas.all();
    partitions.retain(|partition| {
        !partition.is_offline()
            && partition
                .state()
                .is_some_and(|state| state.replicas.len() == 1)
    });

    let mut transactional = Vec::new();
    for partition in partitions {
        let producers = partition.active_producers().done().await;
        for producer in producers.unwrap_or_default() {
            if producer.is_transactional() {
                transactional.push((partition.name().clone(), producer));
            }
        }
    }
    transactional
}

/// Writes an abort marker for the open transaction of `producer` to the partition.
async fn abort(
    node: &Node,
    partition: TopicPartition,
    producer: ProducerSummary,
) -> Result<(), ErrorCode> {
    let marker = TxnMarker {
        producer_id: producer.producer_id,
        producer_epoch: producer.producer_epoch,
        kind: EndTxn::Abort,
        // The partition stores -1 until it has received the first marker of this producer.
        coordinator_epoch: producer.coordinator_epoch.max(0),
        // Version 0 allows a marker with the current producer epoch. Version 2 would require a
        // higher one.
        transaction_version: 0,
    };

    let partitions = std::slice::from_ref(&partition);
    let errors = node.markers.write(marker, partitions).await;
    if let Some(error) = errors.into_iter().find(|error| *error != ErrorCode::None) {
        return Err(error);
    }

    warn!(
        %partition,
        producer_id = producer.producer_id,
        first_offset = producer.current_txn_start_offset,
        "aborted a transaction that its coordinator does not know after an unclean shutdown"
    );
    Ok(())
}

//! ISR changes: detects followers that have fallen behind and sends AlterPartition requests to the
//! controller.

use std::sync::Arc;
use std::time::Duration;

use super::IsrController;
use crate::ReplicaManager;
use crate::manager::cluster_view::Cluster;
use crate::partition::isr::IsrChangeResult;

/// Delay before a change is sent again.
const RETRY: Duration = Duration::from_millis(50);

/// Checks the followers of all partitions that this node leads, twice within
/// `replica.lag.time.max.ms`.
pub(super) async fn watch(manager: Arc<ReplicaManager>) {
    let every = Duration::from_millis(manager.cluster.lag_check_ms());
    loop {
        tokio::time::sleep(every).await;
        if manager.cluster.is_only_broker() {
            continue;
        }
        for partition in manager.all() {
            partition.check_isr();
        }
    }
}

/// Sends ISR changes to the controller. All pending changes share one request; the next request is
/// sent after the response.
pub(super) async fn run(cluster: Arc<Cluster>, controller: Arc<dyn IsrController>) {
    loop {
        let waiting = cluster.isr_changes.next().await;
        // Skip changes that newer metadata has made obsolete.
        let changes = waiting.into_iter().filter_map(|partition| {
            let change = partition.isr_change()?;
            Some((partition, change))
        });
        let (partitions, changes): (Vec<_>, Vec<_>) = changes.unzip();
        if changes.is_empty() {
            continue;
        }
        let broker_epoch = cluster.now().broker_epoch();
        let responses = controller
            .alter_partitions(broker_epoch, changes.clone())
            .await;
        let responses = responses.unwrap_or_else(|error| {
            tracing::warn!(error = error.name(), "AlterPartition request failed");
            vec![Err(error); changes.len()]
        });
        let results = partitions.into_iter().zip(&changes).zip(responses);
        let again: Vec<_> = results
            .filter(|((partition, change), response)| {
                partition.handle_isr_response(change, response) == IsrChangeResult::Retry
            })
            .map(|((partition, _), _)| partition)
            .collect();
        if !again.is_empty() {
            tokio::time::sleep(RETRY).await;
            for partition in again {
                cluster.isr_changes.submit(partition);
            }
        }
    }
}

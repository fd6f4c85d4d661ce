//! Reports to the controller which log directory contains each replica of this broker, if the
//! metadata differs. This happens after a replica was created on a broker with several directories,
//! or was found in another directory at startup (KIP-858).
//!
//! Without this report, the controller would not know which replicas a failed log directory
//! contained, and would keep them as leaders. Replicas that cannot write, for example on a full
//! disk, are reported as lost for the same reason.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use ottla_api::Node;
use ottla_base::retry::has_spare_descriptors;
use ottla_base::{ErrorCode, TopicIdPartition, Uuid};
use ottla_kraft::ControllerLink;
use ottla_kraft::metadata_publisher::Subscriber;
use ottla_metadata::{Delta, Image};
use ottla_replica::ReplicaManager;
use ottla_storage::dirs::LogDir;
use ottla_tasks::{critical, spawn_blocking};
use tokio::task::JoinSet;
use tokio::time::sleep;
use tracing::warn;

/// Delay before a rejected assignment is sent again. During startup, the controller rejects it
/// until this broker is registered.
const RETRY_BACKOFF: Duration = Duration::from_millis(500);
/// Controllers limit the number of records that one request may cause.
const ASSIGNMENTS_PER_REQUEST_MAX: usize = 2000;
/// Interval between checks of whether unwritable replicas can write again, of the free space, and
/// of the file descriptors.
const WRITE_CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Number of successive checks without spare file descriptors after which the broker hands over its
/// partitions.
const FAILED_CHECKS_MAX: u32 = 3;

/// Metadata subscriber that sends AssignReplicasToDirs requests. It runs after the replica manager
/// has applied a change.
pub struct AssignmentsManager {
    replicas: Arc<ReplicaManager>,
    controller: ControllerLink,
    runtime: tokio::runtime::Handle,
}

impl Subscriber for AssignmentsManager {
    fn apply(&mut self, image: &Arc<Image>, delta: &Delta) {
        self.send(self.replicas.misplaced(image, delta));
    }
}

impl AssignmentsManager {
    /// Must be called on the runtime of the node.
    pub fn new(node: &Node) -> Self {
        Self {
            replicas: node.replicas.clone(),
            controller: node.controller.clone(),
            runtime: tokio::runtime::Handle::current(),
        }
    }

    /// Reports replicas that become unwritable, and those that can write again, until the future is
    /// dropped.
    ///
    /// Three checks decide whether a replica counts as writable:
    ///
    /// - `watch_space` checks the free space of one log directory.
    /// - `watch_descriptors` checks the file descriptors of the process.
    /// - `test_writes_after_pause` tests whether the unwritable replicas can write again.
    ///
    /// The replica manager signals each change, and this loop sends it to the controller.
    pub async fn report_unwritable(self) {
        // The checks that access a disk have their own tasks, so that a disk that hangs does not
        // delay the reports for other disks. Dropping a set aborts its tasks.
        let mut write_checks = JoinSet::new();
        let mut space_checks = JoinSet::new();
        for dir in self.replicas.log_dirs().dirs() {
            let watch = watch_space(self.replicas.clone(), dir.clone());
            space_checks.spawn(critical("disk space checks", watch));
        }
        let mut descriptor_checks = pin!(watch_descriptors(&self.replicas));

        loop {
            tokio::select! {
                // This future never completes. Polling it runs the checks.
                () = &mut descriptor_checks => {}
                () = self.replicas.writability_changed() => {
                    self.send(self.replicas.pending_assignments());
                }
                // A write test has ended, so the next one can be scheduled below.
                Some(_) = write_checks.join_next() => {}
            }

            // Keep exactly one write test scheduled while any replica is unwritable.
            if write_checks.is_empty() && self.replicas.find_unwritable() {
                write_checks.spawn(test_writes_after_pause(self.replicas.clone()));
            }
        }
    }

    /// Sends the assignments from a separate task. The controller waits until its subscribers have
    /// applied a change, so a subscriber that waited for the controller would deadlock. If requests
    /// are reordered, the resulting metadata change triggers another report.
    fn send(&self, assignments: Vec<(TopicIdPartition, Uuid)>) {
        if assignments.is_empty() {
            return;
        }

        let broker_id = self.replicas.node_id();
        let controller = self.controller.clone();
        let task = async move {
            tokio::select! {
                () = send_in_chunks(&controller, broker_id, &assignments) => {}
                () = controller.stopped() => {}
            }
        };
        self.runtime.spawn(critical("directory assignments", task));
    }
}

/// Sends the assignments in as many requests as necessary, and retries each until it is accepted.
async fn send_in_chunks(
    controller: &ControllerLink,
    broker_id: i32,
    assignments: &[(TopicIdPartition, Uuid)],
) {
    for chunk in assignments.chunks(ASSIGNMENTS_PER_REQUEST_MAX) {
        let send = || controller.assign_replicas_to_dirs(broker_id, chunk.to_vec());
        retry_until_accepted(send).await;
    }
}

/// Waits for one interval, and then tests whether the unwritable replicas can write again.
async fn test_writes_after_pause(replicas: Arc<ReplicaManager>) {
    sleep(WRITE_CHECK_INTERVAL).await;
    let _ = spawn_blocking(move || replicas.check_unwritable()).await;
}

/// Finds a full disk before a write fails, so that the controller does not choose it for leaders
/// and new replicas. Never returns.
async fn watch_space(replicas: Arc<ReplicaManager>, dir: Arc<LogDir>) {
    loop {
        sleep(WRITE_CHECK_INTERVAL).await;

        // The controller has no choice in a cluster with one broker.
        if replicas.image().has_several_brokers() {
            let replicas = replicas.clone();
            let dir = dir.clone();
            let _ = spawn_blocking(move || replicas.check_space(&dir)).await;
        }
    }
}

/// Closes idle files if this process lacks file descriptors. Never returns.
///
/// If that does not help, it marks all replicas as unwritable, so that other brokers take over
/// their partitions (decision 25). Waiting for a write to fail is not enough: without descriptors,
/// the broker cannot accept connections, so a Produce request may never arrive.
async fn watch_descriptors(replicas: &ReplicaManager) {
    let mut failed_checks = 0_u32;
    loop {
        sleep(WRITE_CHECK_INTERVAL).await;

        if ensure_spare_descriptors(replicas).await {
            failed_checks = 0;
            continue;
        }

        failed_checks = failed_checks.saturating_add(1);
        // Warn only once, but mark the replicas after each failed check: a write test may have made
        // some of them writable again.
        if failed_checks == FAILED_CHECKS_MAX {
            warn!("too many open files; leaving all ISRs that have another member");
        }
        if failed_checks >= FAILED_CHECKS_MAX {
            replicas.set_all_unwritable();
        }
    }
}

/// Closes idle files if the process has no spare file descriptors. Returns whether it has some
/// afterwards.
async fn ensure_spare_descriptors(replicas: &ReplicaManager) -> bool {
    if has_spare_descriptors() {
        return true;
    }

    let dirs = replicas.log_dirs().clone();
    let recheck = spawn_blocking(move || {
        dirs.close_idle_files();
        has_spare_descriptors()
    });
    // A check whose task has panicked or was cancelled proves no shortage, so it counts as passed.
    recheck.await.unwrap_or(true)
}

/// Retries until the controller has accepted the assignment, or the error is permanent.
async fn retry_until_accepted<F: Future<Output = Result<(), ErrorCode>>>(
    mut send: impl FnMut() -> F,
) {
    loop {
        match send().await {
            Ok(()) => return,
            // The metadata version of the cluster does not support directory assignments yet.
            Err(ErrorCode::UnsupportedVersion) => return,
            Err(error) => warn!(error = error.name(), "AssignReplicasToDirs request failed"),
        }
        sleep(RETRY_BACKOFF).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn assignments_are_sent_until_acknowledged() {
        for last in [Ok(()), Err(ErrorCode::UnsupportedVersion)] {
            let mut responses = vec![
                last,
                Err(ErrorCode::StaleBrokerEpoch),
                Err(ErrorCode::NotController),
            ];
            let response = || std::future::ready(responses.pop().unwrap_or(Ok(())));

            retry_until_accepted(response).await;
            assert!(responses.is_empty());
        }
    }
}

//! Transaction markers: a prepared transaction is complete when all of its partitions have received
//! the marker. Failed writes are retried.
//!
//! A transaction is *prepared* when its PrepareCommit or PrepareAbort record is committed. The
//! state machine performs no I/O: it queues the markers as `Work` for the runtime, which sends them
//! to the partition leaders and passes the results to `markers_written`.

use std::sync::Arc;

use ottla_base::ErrorCode;
use tracing::{debug, info, warn};

use super::command::{Markers, MarkersWritten, Work};
use super::shard::{Entry, TransactionShard};
use super::state::{EPOCH_BUMP_VERSION, Partitions, State};
use crate::machine::{Now, Outcome};

/// Meaning of a partition's response for the transaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum MarkerResult {
    /// The partition has the marker or does not need it.
    Done,
    /// The marker must be sent again.
    Retry,
    /// A newer coordinator exists and completes the transaction.
    Superseded,
}

/// Number of retries for each log line: about one minute at the default `retry_backoff_ms`.
const RETRIES_PER_LINE: u32 = 600;

impl TransactionShard {
    /// Continues a prepared transaction: sends markers to the remaining partitions, or writes the
    /// Complete state if there are none.
    pub(super) fn complete(&mut self, id: &Arc<str>, now: Now) -> Outcome<Self> {
        let Some(entry) = self.entries.get(id) else {
            return Outcome::default();
        };
        // A retry can fire after the transaction has completed, or while its Complete record is
        // being written.
        if !entry.current.state.is_prepared() || entry.is_writing {
            return Outcome::default();
        }

        let current = &entry.current;
        if current.partitions.is_empty() {
            let next = current.completed(now.wall_ms);
            return self.write(id, next, None);
        }

        let markers = Markers {
            transactional_id: id.clone(),
            producer_id: current.producer_id,
            producer_epoch: current.producer_epoch,
            committed: current.state == State::PrepareCommit,
            coordinator_epoch: self.coordinator_epoch,
            transaction_version: current.client_version,
            partitions: current.partitions.clone(),
            written_since_ms: self.written_since_ms(entry),
        };
        self.queue_work(Work::WriteMarkers(markers));
        Outcome::default()
    }

    /// Returns the timestamp from which a partition's marker counts as that of this transaction. It
    /// protects against this sequence:
    ///
    /// 1. A producer commits transaction A and starts transaction B. Before `transaction.version`
    ///    2, both have the same producer epoch.
    /// 2. A power failure removes the end of the only replica of this log. The last remaining
    ///    record of the producer is the PrepareCommit of A.
    /// 3. The coordinator loads that record and sends the commit markers of A again. A partition
    ///    cannot tell A from B, so the marker would commit B.
    ///
    /// A partition that has a marker of the producer with at least the returned timestamp has
    /// already ended A, and is skipped. Returns `None` if the sequence is impossible.
    fn written_since_ms(&self, entry: &Entry) -> Option<i64> {
        let current = &entry.current;
        let may_be_outdated = entry.is_loaded && !self.is_replicated;
        let marker_fits_later_transactions =
            current.state == State::PrepareCommit && current.client_version < EPOCH_BUMP_VERSION;

        // The markers of A are written after its PrepareCommit record, which has the time
        // `last_update_ms`. If A started in that same millisecond, the marker of the transaction
        // before A can have this timestamp too. It must not be taken for the marker of A, so the
        // result is at least one millisecond after the start.
        let since_ms = current
            .last_update_ms
            .max(current.start_ms.saturating_add(1));
        (may_be_outdated && marker_fits_later_transactions).then_some(since_ms)
    }

    /// Removes the partitions that have received their marker from the transaction. Completes it if
    /// none are left, and otherwise schedules a retry.
    pub(super) fn markers_written(&mut self, written: &MarkersWritten, now: Now) -> Outcome<Self> {
        let id = &written.transactional_id;
        let Some(entry) = self.entries.get_mut(id) else {
            return Outcome::default();
        };

        // Results are outdated if they do not belong to the prepared transaction, or if its
        // Complete record is already being written.
        let current = &mut entry.current;
        let is_same_transaction = current.state.is_prepared()
            && current.producer_id == written.producer_id
            && current.producer_epoch == written.producer_epoch;
        if !is_same_transaction || entry.is_writing {
            return Outcome::default();
        }

        // Log the first attempt, and after that only some of the retries.
        if entry.retries.is_multiple_of(RETRIES_PER_LINE) {
            log_failures(written);
        }

        let mut is_superseded = false;
        for (topic, partition, error) in &written.results {
            match marker_result(*error) {
                MarkerResult::Done => {
                    let remaining = Arc::make_mut(&mut current.partitions);
                    remove_partition(remaining, topic, *partition);
                }
                MarkerResult::Retry => {}
                MarkerResult::Superseded => is_superseded = true,
            }
        }

        if is_superseded {
            warn!(transactional_id = %id, "a newer coordinator is completing the transaction");
            return Outcome::default();
        }
        if current.partitions.is_empty() {
            return self.complete(id, now);
        }

        debug!(
            transactional_id = %id,
            partitions = current.partitions.len(),
            "retrying transaction markers later"
        );
        self.retry_later(id.clone(), now);
        Outcome::default()
    }
}

/// Logs the markers that were not written, in one line regardless of the number of partitions.
fn log_failures(written: &MarkersWritten) {
    let mut failures = written
        .results
        .iter()
        .filter(|(_, _, error)| *error != ErrorCode::None);
    let Some((topic, partition, error)) = failures.next() else {
        return;
    };

    let others = failures.count();
    info!(
        transactional_id = %written.transactional_id,
        %topic,
        partition,
        error = error.name(),
        others,
        "transaction markers not written"
    );
}

fn marker_result(error: ErrorCode) -> MarkerResult {
    match error {
        ErrorCode::None => MarkerResult::Done,

        // The partition does not support transactions, so it cannot contain data of this one.
        ErrorCode::UnsupportedForMessageFormat | ErrorCode::UnsupportedVersion => {
            MarkerResult::Done
        }

        // The partition contains a newer producer epoch, which is only possible after the end of
        // this transaction. Kafka stops here, and the transactional id remains unusable until its
        // coordinator moves (KAFKA-19999).
        ErrorCode::InvalidProducerEpoch => MarkerResult::Done,

        ErrorCode::TransactionCoordinatorFenced => MarkerResult::Superseded,
        _ => MarkerResult::Retry,
    }
}

/// Removes a partition, and its topic if that was the last partition.
fn remove_partition(partitions: &mut Partitions, topic: &str, partition: i32) {
    if let Some(indexes) = partitions.get_mut(topic) {
        indexes.remove(&partition);
        if indexes.is_empty() {
            partitions.remove(topic);
        }
    }
}

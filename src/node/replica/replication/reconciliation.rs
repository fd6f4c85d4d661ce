//! Reconciliation of a follower with a leader that has compacted records which the follower has not
//! fetched yet (decision 26).
//!
//! Such a follower receives batches with offset gaps. A gap may have contained a tombstone or a
//! transaction marker for records that the follower already has. Before it appends across the gap,
//! the follower therefore reads the leader's log up to its own log end, and removes the records
//! that the leader no longer has. Nothing is stored: after a restart, it finds the same gap again.
//!
//! This is not necessary in two cases:
//!
//! - The newest local record is younger than `delete.retention.ms`. Later tombstones and markers
//!   cannot have expired.
//! - The follower was empty or reconciled in this leader epoch, and has been catching up since. The
//!   leader retains tombstones and markers meanwhile.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use ottla_base::limits::DECOMPRESSED_BATCH_BYTES_MAX;
use ottla_base::{ErrorCode, TopicIdPartition};
use ottla_storage::Log;
use ottla_storage::batch::{AnyBatch, visit_records};
use ottla_storage::batch_iter::headers_in;
use ottla_storage::cleaner::CleanError;
use ottla_tasks::spawn_blocking;
use parking_lot::Mutex;
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep_until};

use super::Leader;
use super::fetcher::{Fetcher, Registration};
use super::schedule::{RequestedPartition, SessionChanges};
use crate::{FetchPosition, LeaderData, NO_EPOCH, Partition, ReplicaError};

/// Time for which a leader retains expired tombstones and markers after an out-of-sync follower has
/// made progress.
pub(crate) const TOMBSTONES_RETAINED_MS: i64 = 2 * 3_600_000;
/// Longest pause between two appends during which a follower relies on [`TOMBSTONES_RETAINED_MS`].
const PAUSE_MAX_MS: i64 = TOMBSTONES_RETAINED_MS / 2;
/// Time without records after which a reconciliation fails, so that other partitions get their
/// turn.
const RECORDS_WAIT_MAX: Duration = Duration::from_secs(300);

/// Reconciliation state of a fetcher.
#[derive(Default)]
pub(super) struct Reconciliation {
    /// Partitions that were empty or reconciled and have not caught up yet.
    catching_up: Mutex<HashMap<TopicIdPartition, Progress>>,
    /// The lock is held during a reconciliation, so that a fetcher runs one at a time.
    connection: tokio::sync::Mutex<Option<Connection>>,
}

/// The latest fetch position of a partition, and the wall-clock time of its first response.
#[derive(Clone, Copy)]
struct Progress {
    position: FetchPosition,
    at_ms: i64,
}

/// A second connection to the leader, so that the other partitions of the fetcher are not delayed.
struct Connection {
    registration: Registration,
    leader: Arc<dyn Leader>,
    /// The partition that was last in the fetch session.
    partition: Option<TopicIdPartition>,
}

/// Complete batches of the leader. `None` follows the last ones.
type Chunk = Option<Vec<(AnyBatch, Bytes)>>;

impl Fetcher {
    /// Returns whether the records may be appended. If not, the log has been reconciled, and they
    /// must be fetched again.
    pub(super) async fn may_append(
        &self,
        fetch: &RequestedPartition,
        data: &LeaderData,
    ) -> Result<bool, ReplicaError> {
        let (partition, position) = (&fetch.partition, &fetch.position);
        let (log, now_ms) = (partition.log(), self.cluster.wall_ms());
        if data.records.is_empty() || !log.config().cleanup_compact {
            return Ok(true);
        }
        let batches = split(&data.records);
        let progress = self
            .reconciliation
            .catching_up
            .lock()
            .remove(&partition.id());
        let progress = progress.filter(|progress| {
            progress.position.leader_epoch == position.leader_epoch
                && (0..PAUSE_MAX_MS).contains(&(now_ms - progress.at_ms))
        });
        if position.offset == 0 || progress.is_some() {
            // An outdated response is not appended, so it does not count as progress.
            if position.offset == log.log_end_offset()
                && batches
                    .last()
                    .is_some_and(|(last, _)| last.next_offset() < data.high_watermark)
            {
                // If the previous append has failed, the leader has seen no progress.
                let stalled =
                    progress.filter(|progress| progress.position.offset == position.offset);
                self.record_progress(fetch, stalled.map_or(now_ms, |stalled| stalled.at_ms));
            }
            return Ok(true);
        }
        if !has_gap(position.offset, &batches) {
            return Ok(true);
        }
        let may_have_expired = partition.queue(move || may_have_expired(&log, now_ms));
        if !may_have_expired.await.ok_or(ReplicaError::Offline)??
            || !self.may_remove_records(partition)?
        {
            return Ok(true);
        }
        self.reconcile(fetch, data.log_start_offset).await?;
        self.record_progress(fetch, self.cluster.wall_ms());
        Ok(false)
    }

    fn record_progress(&self, fetch: &RequestedPartition, at_ms: i64) {
        let progress = Progress {
            position: fetch.position,
            at_ms,
        };
        let mut catching_up = self.reconciliation.catching_up.lock();
        catching_up.insert(fetch.partition.id(), progress);
    }

    /// Returns false if the controller may elect this replica. Fails for a member of the ISR:
    /// either its metadata is outdated, or the leader is about to remove it.
    fn may_remove_records(&self, partition: &Partition) -> Result<bool, ReplicaError> {
        let (image, name, id) = (
            self.cluster.image(),
            partition.name(),
            &self.cluster.node_id,
        );
        match image.partition(&name.topic, name.partition) {
            Some(state) if !state.isr.contains(id) => {
                Ok(!state.elr.contains(id) && !state.last_known_elr.contains(id))
            }
            _ => Err(failed("the replica is still in the ISR")),
        }
    }

    async fn reconcile(
        &self,
        fetch: &RequestedPartition,
        leader_start: i64,
    ) -> Result<(), ReplicaError> {
        let mut connection = self.reconciliation.connection.lock().await;
        let registration = self
            .registration()
            .ok_or_else(|| failed("the leader is not registered"))?;
        connection.take_if(|connection| connection.registration != registration);
        let connection = connection.get_or_insert_with(|| Connection {
            leader: (self.connect)(&registration.1),
            registration,
            partition: None,
        });
        let (partition, position) = (&fetch.partition, &fetch.position);
        // The first request precedes all disk work, which a leader with a damaged first batch would
        // cause at every retry.
        let start = leader_start.max(position.log_start_offset);
        let mut chunk = self.read_leader(connection, fetch, start).await?;
        tracing::info!(partition = %partition.name(), offset = position.offset,
            "follower may have missed tombstones or transaction markers; removing the records that \
             the leader has compacted");
        let (sender, receiver) = mpsc::channel(1);
        let (log, now_ms) = (partition.log(), self.cluster.wall_ms());
        let removal = spawn_blocking(move || log.reconcile(offsets(receiver), now_ms));
        let read = async move {
            loop {
                let next = chunk
                    .iter()
                    .flatten()
                    .last()
                    .map(|(last, _)| last.next_offset());
                match (sender.send(chunk).await, next) {
                    (Ok(()), Some(next)) => {
                        chunk = self.read_leader(connection, fetch, next).await?
                    }
                    _ => return Ok::<(), ReplicaError>(()),
                }
            }
        };
        let read = read.await;
        match removal.await.map_err(failed)? {
            Ok(()) => Ok(()),
            Err(CleanError::Storage(error)) => Err(error.into()),
            Err(_) => read.and(Err(failed(
                "the log is being compacted, or the leader sent an invalid batch",
            ))),
        }
    }

    /// Returns at least one batch of the leader from `offset` on, or `None` if `offset` has reached
    /// the local log end.
    async fn read_leader(
        &self,
        connection: &mut Connection,
        fetch: &RequestedPartition,
        offset: i64,
    ) -> Result<Chunk, ReplicaError> {
        let (partition, id) = (&fetch.partition, fetch.partition.id());
        let position = FetchPosition {
            offset,
            last_fetched_epoch: NO_EPOCH,
            ..fetch.position
        };
        let changes = SessionChanges {
            updated: vec![(id, position)],
            ..SessionChanges::default()
        };
        let deadline = Instant::now() + RECORDS_WAIT_MAX;
        while Instant::now() < deadline {
            let current = partition.fetch_position(self.leader_id);
            if current.is_none_or(|current| current.leader_epoch != position.leader_epoch)
                || partition.log().is_closed()
            {
                return Err(failed("the leader has changed"));
            }
            if offset >= fetch.position.offset {
                return Ok(None);
            }
            let throttle = &self.cluster.throttles.fetched;
            if let Some(until) = throttle.closed_until().filter(|_| partition.is_throttled()) {
                sleep_until(until).await;
            }
            let removed = Vec::from_iter(
                connection
                    .partition
                    .replace(id)
                    .filter(|previous| *previous != id),
            );
            let response = connection.leader.fetch(
                self.request(&changes),
                removed,
                self.settings.response_wait_max,
            );
            let response = response.await.map_err(failed)?;
            let found = response
                .partitions
                .into_iter()
                .find(|found| found.partition == id);
            let (error, records) = found.map_or((response.error, Bytes::new()), |found| {
                (found.error, found.records)
            });
            if error != ErrorCode::None {
                return Err(failed(format_args!("{} at offset {offset}", error.name())));
            }
            if partition.throttled.as_follower() {
                throttle.record(records.len());
            }
            // A leader sends no records while it throttles this replica, or waits for a repair.
            if !records.is_empty() {
                return in_order(split(&records), offset).map(Some);
            }
        }
        Err(failed(format_args!(
            "the leader sends no records at offset {offset}"
        )))
    }
}

/// Returns whether a tombstone or marker that was appended after the newest record of `log` may
/// have been removed. Blocks.
fn may_have_expired(log: &Log, now_ms: i64) -> Result<bool, ReplicaError> {
    let config = log.config();
    // A leader accepts timestamps that are ahead of its clock by this much.
    let age_max_ms = config
        .delete_retention_ms
        .saturating_sub(config.timestamp_after_max_ms);
    let newest_ms = log.newest_record_ms()?;
    Ok(newest_ms.is_none_or(|newest_ms| now_ms.saturating_sub(newest_ms).max(0) >= age_max_ms))
}

/// Returns the complete batches at the start of `records`.
fn split(records: &Bytes) -> Vec<(AnyBatch, Bytes)> {
    headers_in(records)
        .map_while(Result::ok)
        .map(|at| {
            (
                at.batch,
                records.slice(at.position as usize..at.end() as usize),
            )
        })
        .collect()
}

/// Returns whether an offset between `offset` and the end of the batches has no record. The header
/// of a message set of magic 0 or 1 does not show this, so it counts as a gap.
fn has_gap(mut offset: i64, batches: &[(AnyBatch, Bytes)]) -> bool {
    batches.iter().any(|(batch, _)| {
        let AnyBatch::Current(header) = batch else {
            return true;
        };
        offset = offset.saturating_add(header.record_count.into());
        offset < header.next_offset()
    })
}

/// Checks the order of the batches. The checksum does not cover their offsets, and one that is too
/// high would make the following records appear to be removed. The last batch of several is left
/// for the next response, which also has its successor.
fn in_order(
    mut batches: Vec<(AnyBatch, Bytes)>,
    offset: i64,
) -> Result<Vec<(AnyBatch, Bytes)>, ReplicaError> {
    let starts_at_offset = batches
        .first()
        .is_some_and(|(first, _)| first.last_offset() >= offset);
    if !starts_at_offset
        || !batches.is_sorted_by(|(a, _), (b, _)| a.last_offset() < b.last_offset())
    {
        return Err(failed(format_args!("invalid batches at offset {offset}")));
    }
    batches.truncate(batches.len().max(2) - 1);
    Ok(batches)
}

/// Returns the offsets of the received records, for [`Log::reconcile`]. Ends early at a damaged
/// batch. Blocks.
fn offsets(mut receiver: mpsc::Receiver<Chunk>) -> impl Iterator<Item = i64> {
    let of_batch = |(batch, bytes): (AnyBatch, Bytes)| {
        let mut offsets = Vec::new();
        let visit = || {
            visit_records(&bytes, DECOMPRESSED_BATCH_BYTES_MAX, |record| {
                offsets.push(record.offset)
            })
        };
        batch.crc_is_valid(&bytes).then(visit)?.ok()?;
        Some(offsets)
    };
    let chunks = std::iter::from_fn(move || receiver.blocking_recv());
    let batches = chunks.flat_map(|chunk| {
        chunk.map_or(vec![None], |batches| {
            batches.into_iter().map(Some).collect()
        })
    });
    batches
        .map_while(move |batch| batch.map_or(Some(vec![i64::MAX]), of_batch))
        .flatten()
        .fuse()
}

fn failed(why: impl ToString) -> ReplicaError {
    ReplicaError::NotReconciled(why.to_string())
}

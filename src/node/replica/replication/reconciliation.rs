//! Reconciliation of a follower with a leader that has compacted records which the follower has not
//! fetched yet (decision 26).
//!
//! Apache Kafka has no such step. It prevents this failure:
//!
//! 1. A follower has a record with key `k`, and goes offline.
//! 2. The leader appends a tombstone for `k`. Compaction removes the record and, after
//!    `delete.retention.ms`, the tombstone.
//! 3. The follower returns. It receives an offset gap in place of the tombstone, and keeps `k`.
//! 4. The follower becomes the leader, and the deleted key is visible again.
//!
//! A missed abort marker similarly makes aborted records count as committed.
//!
//! Before it appends across a gap, the follower therefore *reconciles* its log: it reads the
//! leader's log up to its own log end, and removes the records that the leader no longer has.
//! Nothing is stored: after a restart, it finds the same gap again.
//!
//! This is not necessary in two cases:
//!
//! - The newest local record is younger than `delete.retention.ms`. Later tombstones and markers
//!   cannot have expired.
//! - The follower was empty or reconciled in this leader epoch, and has been catching up since. The
//!   leader retains tombstones and markers meanwhile. The follower tracks this with a `Progress`
//!   entry for the partition, which each response renews until the follower has caught up.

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
/// Longest pause between two appends during which a follower relies on `TOMBSTONES_RETAINED_MS`. It
/// is half of that time, to leave a margin.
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

/// A complete batch of the leader.
struct Batch {
    header: AnyBatch,
    /// The whole batch, including its header.
    bytes: Bytes,
}

/// A part of the leader's log, which the fetcher passes to the thread that removes the records.
enum Chunk {
    /// At least one batch.
    Batches(Vec<Batch>),
    /// The leader's log has been read up to the local log end.
    End,
}

/// Whether the controller may elect this replica as the leader.
enum Candidacy {
    /// It is in the ISR, or the metadata does not have the partition.
    InSync,
    /// It is an eligible leader replica (ELR), or a last known one.
    Eligible,
    NotElectable,
}

/// What the follower does with the records of a response.
pub(super) enum RecordsAction {
    Append,
    /// Discards them, because it has reconciled its log since it received them.
    FetchAgain,
}

impl Fetcher {
    /// Reconciles the log if the fetched records require it.
    pub(super) async fn reconcile_if_needed(
        &self,
        fetch: &RequestedPartition,
        data: &LeaderData,
    ) -> Result<RecordsAction, ReplicaError> {
        let partition = &fetch.partition;
        let position = &fetch.position;
        let log = partition.log();
        let now_ms = self.cluster.wall_ms();
        if data.records.is_empty() || !log.config().cleanup_compact {
            return Ok(RecordsAction::Append);
        }

        // The leader retains tombstones and markers for a follower that has been catching up since
        // it was empty or reconciled. The entry that shows this is valid for one response.
        let batches = split(&data.records);
        let progress = self.take_progress(fetch, now_ms);
        let is_empty = position.offset == 0;
        if is_empty || progress.is_some() {
            // An outdated response is not appended, so it does not count as progress.
            let is_current = position.offset == log.log_end_offset();
            let is_still_behind = ends_before(&batches, data.high_watermark);
            if is_current && is_still_behind {
                self.renew_progress(fetch, progress, now_ms);
            }
            return Ok(RecordsAction::Append);
        }

        // Without a gap, the follower has missed nothing.
        if !has_gap(position.offset, &batches) {
            return Ok(RecordsAction::Append);
        }

        // With a gap, it has missed a tombstone or marker only if that can have expired.
        let age_check = partition.queue(move || may_have_expired(&log, now_ms));
        let may_have_missed_tombstones = age_check.await.ok_or(ReplicaError::Offline)??;
        if !may_have_missed_tombstones {
            return Ok(RecordsAction::Append);
        }

        // A replica must not remove records while the controller may elect it as the leader.
        match self.candidacy(partition) {
            // The fetch is retried: either the metadata of this node is outdated, or the leader is
            // about to remove this replica from the ISR.
            Candidacy::InSync => Err(failed("the replica is still in the ISR")),
            Candidacy::Eligible => Ok(RecordsAction::Append),
            Candidacy::NotElectable => {
                self.reconcile(fetch, data.log_start_offset).await?;
                self.record_progress(fetch, self.cluster.wall_ms());
                Ok(RecordsAction::FetchAgain)
            }
        }
    }

    /// Records that a follower is still catching up with the high watermark.
    fn renew_progress(&self, fetch: &RequestedPartition, previous: Option<Progress>, now_ms: i64) {
        let at_ms = match previous {
            // If the previous append has failed, the leader has seen no progress.
            Some(previous) if previous.position.offset == fetch.position.offset => previous.at_ms,
            _ => now_ms,
        };
        self.record_progress(fetch, at_ms);
    }

    /// Removes the recorded progress of a partition. Returns it if the follower may still rely on
    /// it: the leader epoch is the same, and the pause was short enough.
    fn take_progress(&self, fetch: &RequestedPartition, now_ms: i64) -> Option<Progress> {
        let id = fetch.partition.id();
        let progress = self.reconciliation.catching_up.lock().remove(&id)?;

        // A negative pause means that the clock was set back, so the real pause is unknown.
        let is_valid = progress.position.leader_epoch == fetch.position.leader_epoch
            && (0..PAUSE_MAX_MS).contains(&(now_ms - progress.at_ms));
        is_valid.then_some(progress)
    }

    fn record_progress(&self, fetch: &RequestedPartition, at_ms: i64) {
        let progress = Progress {
            position: fetch.position,
            at_ms,
        };
        let mut catching_up = self.reconciliation.catching_up.lock();
        catching_up.insert(fetch.partition.id(), progress);
    }

    fn candidacy(&self, partition: &Partition) -> Candidacy {
        let image = self.cluster.image();
        let name = partition.name();
        let Some(state) = image.partition(&name.topic, name.partition) else {
            return Candidacy::InSync;
        };

        let id = &self.cluster.node_id;
        if state.isr.contains(id) {
            Candidacy::InSync
        } else if state.elr.contains(id) || state.last_known_elr.contains(id) {
            Candidacy::Eligible
        } else {
            Candidacy::NotElectable
        }
    }

    /// Removes the local records that the leader no longer has. This task reads the leader's log,
    /// and a blocking thread compares its offsets with the local log.
    async fn reconcile(
        &self,
        fetch: &RequestedPartition,
        leader_start: i64,
    ) -> Result<(), ReplicaError> {
        let mut connection = self.reconciliation.connection.lock().await;
        let registration = self
            .registration()
            .ok_or_else(|| failed("the leader is not registered"))?;
        // Connect again if the leader has restarted or changed its address.
        connection.take_if(|connection| connection.registration != registration);
        let connection = connection.get_or_insert_with(|| Connection {
            leader: (self.connect)(&registration.endpoint),
            registration,
            partition: None,
        });
        let partition = &fetch.partition;
        let position = &fetch.position;

        // Compare from the first offset that both logs have. Read from the leader before starting
        // the removal: if the leader's first batch is damaged, every attempt fails here, without
        // any work on the local disk.
        let start = leader_start.max(position.log_start_offset);
        let first_chunk = self.read_leader(connection, fetch, start).await?;
        tracing::info!(
            partition = %partition.name(),
            offset = position.offset,
            "follower may have missed tombstones or transaction markers; removing the records that \
             the leader has compacted"
        );

        let (sender, receiver) = mpsc::channel(1);
        let replica = partition.clone();
        let log = partition.log();
        let now_ms = self.cluster.wall_ms();
        let removal = spawn_blocking(move || {
            // A damaged log must be repaired first, and its repair cannot fetch the offsets that
            // the leader has deleted. After a failure, the next attempt repeats this.
            if !log.damaged_ranges().is_empty() {
                log.raise_high_watermark(start);
                drop(log.delete_records_before(start.min(log.high_watermark())));
            }
            replica.reconcile(&log, LeaderOffsets::new(receiver), now_ms)
        });
        let read_result = self
            .send_chunks(connection, fetch, first_chunk, sender)
            .await;

        // Wait for the blocking thread even after a failed read. The failure has closed the channel
        // early, which aborts the removal.
        let removal_result = removal.await.map_err(failed)?;
        // Report the cause. A removal that was merely aborted is the consequence of a failed read,
        // if there is one.
        match (removal_result, read_result) {
            (Ok(()), _) => Ok(()),
            (Err(CleanError::Storage(error)), _) => Err(error.into()),
            (Err(_), Err(read_error)) => Err(read_error),
            (Err(_), Ok(())) => Err(failed(
                "the log is being compacted, or the leader sent an invalid batch",
            )),
        }
    }

    /// Sends `chunk` and the following chunks of the leader, until the last one is sent or the
    /// receiver is gone.
    async fn send_chunks(
        &self,
        connection: &mut Connection,
        fetch: &RequestedPartition,
        mut chunk: Chunk,
        sender: mpsc::Sender<Chunk>,
    ) -> Result<(), ReplicaError> {
        loop {
            let next_offset = match &chunk {
                Chunk::Batches(batches) => batches.last().map(|last| last.header.next_offset()),
                Chunk::End => None,
            };
            if sender.send(chunk).await.is_err() {
                return Ok(());
            }

            let Some(next_offset) = next_offset else {
                return Ok(());
            };
            chunk = self.read_leader(connection, fetch, next_offset).await?;
        }
    }

    /// Returns the chunk of the leader's log that starts at `offset`.
    async fn read_leader(
        &self,
        connection: &mut Connection,
        fetch: &RequestedPartition,
        offset: i64,
    ) -> Result<Chunk, ReplicaError> {
        let partition = &fetch.partition;
        let position = FetchPosition {
            offset,
            // This is not the end of the local log, so the leader must not check it for divergence.
            last_fetched_epoch: NO_EPOCH,
            ..fetch.position
        };
        let throttle = &self.cluster.throttles.fetched;

        let deadline = Instant::now() + RECORDS_WAIT_MAX;
        while Instant::now() < deadline {
            self.check_same_leader(fetch)?;
            if offset >= fetch.position.offset {
                return Ok(Chunk::End);
            }

            if let Some(until) = throttle.closed_until()
                && partition.is_throttled()
            {
                sleep_until(until).await;
            }
            let records = self
                .fetch_records(connection, partition.id(), position)
                .await?;
            if partition.throttled.as_follower() {
                throttle.record(records.len());
            }

            // A leader sends no records while it throttles this replica, or waits for a repair.
            if !records.is_empty() {
                return trusted_batches(&records, offset).map(Chunk::Batches);
            }
        }

        Err(failed(format_args!(
            "the leader sends no records at offset {offset}"
        )))
    }

    /// Fails unless the replica still follows this leader in the leader epoch of `fetch`.
    fn check_same_leader(&self, fetch: &RequestedPartition) -> Result<(), ReplicaError> {
        let current = fetch.partition.fetch_position(self.leader_id);
        let is_same_epoch =
            current.is_some_and(|current| current.leader_epoch == fetch.position.leader_epoch);
        if !is_same_epoch || fetch.partition.log().is_closed() {
            return Err(failed("the leader has changed"));
        }
        Ok(())
    }

    /// Sends one Fetch request for a partition, and returns its records, which may be empty.
    async fn fetch_records(
        &self,
        connection: &mut Connection,
        id: TopicIdPartition,
        position: FetchPosition,
    ) -> Result<Bytes, ReplicaError> {
        // The session of this connection contains only the partition that is being reconciled.
        let previous = connection.partition.replace(id);
        let removed = match previous {
            Some(previous) if previous != id => vec![previous],
            _ => Vec::new(),
        };
        let request = self.request(&SessionChanges {
            updated: vec![(id, position)],
            ..SessionChanges::default()
        });

        let in_flight = connection
            .leader
            .fetch(request, removed, self.settings.response_wait_max);
        let response = in_flight.await.map_err(failed)?;

        let fetched = response
            .partitions
            .into_iter()
            .find(|fetched| fetched.partition == id);
        let (error, records) = match fetched {
            Some(fetched) => (fetched.error, fetched.records),
            None => (response.error, Bytes::new()),
        };
        if error != ErrorCode::None {
            let offset = position.offset;
            return Err(failed(format_args!("{} at offset {offset}", error.name())));
        }
        Ok(records)
    }
}

/// Returns whether a tombstone or marker that was appended after the newest record of `log` may
/// have been removed. Blocks.
fn may_have_expired(log: &Log, now_ms: i64) -> Result<bool, ReplicaError> {
    let config = log.config();
    // A leader accepts timestamps that are ahead of its clock by `timestamp_after_max_ms`, so the
    // newest record may be that much older than it appears.
    let age_max_ms = config
        .delete_retention_ms
        .saturating_sub(config.timestamp_after_max_ms);

    // Without records, the age is unknown, so assume the worst.
    let Some(newest_ms) = log.newest_record_ms()? else {
        return Ok(true);
    };

    // A timestamp in the future counts as the current time.
    let age_ms = now_ms.saturating_sub(newest_ms).max(0);
    Ok(age_ms >= age_max_ms)
}

/// Returns the complete batches at the start of `records`.
fn split(records: &Bytes) -> Vec<Batch> {
    headers_in(records)
        .map_while(Result::ok)
        .map(|positioned| {
            let range = positioned.position as usize..positioned.end() as usize;
            Batch {
                header: positioned.batch,
                bytes: records.slice(range),
            }
        })
        .collect()
}

/// Returns whether there are batches, and more offsets lie between their end and `offset`.
fn ends_before(batches: &[Batch], offset: i64) -> bool {
    batches
        .last()
        .is_some_and(|last| last.header.next_offset() < offset)
}

/// Returns whether an offset between `offset` and the end of the batches has no record. The header
/// of a message set of magic 0 or 1 does not show this, so it counts as a gap.
fn has_gap(mut offset: i64, batches: &[Batch]) -> bool {
    for batch in batches {
        let AnyBatch::Current(header) = &batch.header else {
            return true;
        };

        offset = offset.saturating_add(header.record_count.into());
        if offset < header.next_offset() {
            return true;
        }
    }
    false
}

/// Returns the batches of a response for `offset` that can be trusted. Fails unless they ascend.
///
/// The checksum of a batch does not cover its base offset. If damage has raised that offset, the
/// records in between appear to be compacted, and the follower would remove them. Only the
/// following batch reveals this. The last of several batches is therefore dropped here; the next
/// request reads it again, together with its successor.
fn trusted_batches(records: &Bytes, offset: i64) -> Result<Vec<Batch>, ReplicaError> {
    let mut batches = split(records);

    let starts_at_offset = batches
        .first()
        .is_some_and(|first| first.header.last_offset() >= offset);
    let is_ascending =
        batches.is_sorted_by(|one, next| one.header.last_offset() < next.header.last_offset());
    if !starts_at_offset || !is_ascending {
        return Err(failed(format_args!("invalid batches at offset {offset}")));
    }

    if batches.len() > 1 {
        batches.pop();
    }
    Ok(batches)
}

/// The offsets of the leader's records, for [`Log::reconcile`]. The iterator blocks until the next
/// chunk arrives. It ends early at a damaged batch, or if the fetcher stops sending chunks.
struct LeaderOffsets {
    /// `None` after a damaged batch.
    chunks: Option<mpsc::Receiver<Chunk>>,
    /// The rest of the current chunk.
    batches: std::vec::IntoIter<Batch>,
    /// The rest of the current batch.
    offsets: std::vec::IntoIter<i64>,
}

impl LeaderOffsets {
    /// The last offset of a complete sequence. Without it, the log aborts the removal.
    const END_MARKER: i64 = i64::MAX;

    fn new(chunks: mpsc::Receiver<Chunk>) -> Self {
        Self {
            chunks: Some(chunks),
            batches: Vec::new().into_iter(),
            offsets: Vec::new().into_iter(),
        }
    }
}

impl Iterator for LeaderOffsets {
    type Item = i64;

    fn next(&mut self) -> Option<i64> {
        loop {
            if let Some(offset) = self.offsets.next() {
                return Some(offset);
            }

            let chunks = self.chunks.as_mut()?;
            if let Some(batch) = self.batches.next() {
                match record_offsets(&batch) {
                    Some(offsets) => self.offsets = offsets.into_iter(),
                    None => self.chunks = None,
                }
                continue;
            }

            match chunks.blocking_recv()? {
                Chunk::Batches(batches) => self.batches = batches.into_iter(),
                Chunk::End => return Some(Self::END_MARKER),
            }
        }
    }
}

/// Returns the offsets of the records in a batch, or `None` if it is damaged.
fn record_offsets(Batch { header, bytes }: &Batch) -> Option<Vec<i64>> {
    if !header.crc_is_valid(bytes) {
        return None;
    }

    let mut offsets = Vec::new();
    let visited = visit_records(bytes, DECOMPRESSED_BATCH_BYTES_MAX, |record| {
        offsets.push(record.offset);
    });
    visited.ok()?;
    Some(offsets)
}

fn failed(why: impl ToString) -> ReplicaError {
    ReplicaError::NotReconciled(why.to_string())
}

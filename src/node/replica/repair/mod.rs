//! Repairs damaged segments with the records of other replicas (`docs/developing/repair.md`).
//!
//! *Damage* is a range of offsets whose batches are corrupt or missing on the disk. Recovery, a
//! read or the *scrubber*, which verifies all logs in the background, can find it. A *round* is one
//! attempt to repair all damage of a partition, and its *sources* are the other replicas. Offsets
//! that no replica has are *lost*. A round drops them only after their loss is *accepted*, by an
//! operator or because they had not been synced before a crash. A *suspected gap* is a range of
//! offsets without records that may be either a loss or the result of compaction.
//!
//! ```text
//! recovery, a read or the scrubber finds damage
//!   -> Repairs::run starts a task for the partition
//!   -> each Round fetches the damaged offsets from the Sources
//!   -> Log::rewrite replaces the segment
//! ```
//!
//! The Fetch requests have the replica id [`REPAIR_REPLICA_ID`]. Leaders and followers of Ottla and
//! of Apache Kafka serve them up to their log end offset, and change no replication state. The
//! damaged replica keeps its role: it replicates new records, and serves its intact ones to clients
//! and to the repairs of other replicas. It leaves the ISR only if it lacks a whole segment, or if
//! it cannot replace its compacted log while it leads.

mod latest_values;
mod log_copy;
mod missing;
mod round;
mod sources;
#[cfg(test)]
mod tests;

use std::collections::HashMap;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use ottla_base::retry::Backoff;
use ottla_base::{ErrorCode, Uuid};
use ottla_metadata::image;
use ottla_peers::PeerError;
use ottla_peers::fetch::{Fetch, PartitionToFetch};
use ottla_peers::list_offsets::OffsetSpec;
use ottla_storage::{Blocking, Log, ReadBound, ReadError, ReadOptions};
use ottla_tasks::{critical, spawn_blocking};
use parking_lot::Mutex;
use tokio::sync::{Notify, Semaphore, mpsc, oneshot};
use tokio::task::JoinSet;
use tokio::time::Instant;

use crate::log_dirs::dir_moves::may_fill_gap;
use crate::remote::RemoteReader;
use crate::replication::{Connect, Leader, OffsetQuery};
use crate::scrub::VerifiedAborts;
use crate::{NO_EPOCH, Partition, ReplicaError, ReplicaManager};
use log_copy::CatchUpReads;
use missing::FilledGaps;
use round::{AcceptedLoss, Outcome, Round, overlaps};
pub(crate) use sources::Response;
use sources::{REMOTE_STORAGE, Source, Sources, offsets_of};

/// Replica id of a repair in Fetch requests. Apache Kafka uses it to copy a replica to another log
/// directory.
pub const REPAIR_REPLICA_ID: i32 = -3;

/// Replica id with which followers, too, respond to ListOffsets.
pub const DEBUGGING_REPLICA_ID: i32 = -2;

/// Maximum number of partitions that a node repairs at the same time.
const CONCURRENT_ROUNDS_MAX: usize = 4;
/// Maximum size of a Fetch response.
const FETCH_BYTES: i32 = 1 << 20;
/// Bytes that are fetched after a damaged range. The next batch confirms the offsets and the epochs
/// of the range.
const FETCH_MARGIN_BYTES: u64 = 4 << 10;
const FETCH_TIMEOUT: Duration = Duration::from_secs(10);
/// Delay after a round that a prompt retry cannot improve: records are lost, or the local disk is
/// full.
const SLOW_RETRY: Duration = Duration::from_secs(30);
/// Limit for the average traffic of rounds that repair nothing.
const RETRY_BYTES_PER_MS: u64 = 10_000;
const RETRY_DELAY_MAX: Duration = Duration::from_secs(600);
/// Time for which a log waits for an intact in-sync replica, before it reports an unmatched range
/// as lost. The other replicas may still be catching up, or repairing their own logs.
const SOURCE_WAIT_MS: i64 = 30_000;

/// Damaged offsets of a replica.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Damage {
    pub offsets: Range<i64>,
    pub state: DamageState,
}

/// Progress of the repair of a [`Damage`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DamageState {
    Repairing,
    /// The last attempt has failed, usually because a replica that may have the records is not
    /// reachable.
    Waiting,
    /// All replicas have responded, and none has an intact copy.
    Lost,
}

/// Totals of a node since its start.
#[derive(Debug, Default)]
pub struct RepairCounts {
    segments: AtomicU64,
    fetched_bytes: AtomicU64,
    dropped_offsets: AtomicU64,
}

impl RepairCounts {
    /// Returns the number of rewritten segments.
    pub fn segments(&self) -> u64 {
        self.segments.load(Ordering::Relaxed)
    }

    /// Returns the size of the batches that were taken from other replicas.
    pub fn fetched_bytes(&self) -> u64 {
        self.fetched_bytes.load(Ordering::Relaxed)
    }

    /// Returns the number of lost offsets that the repair has dropped.
    pub fn dropped_offsets(&self) -> u64 {
        self.dropped_offsets.load(Ordering::Relaxed)
    }

    fn record_fetched(&self, bytes: usize) {
        self.fetched_bytes
            .fetch_add(bytes as u64, Ordering::Relaxed);
    }

    fn record_rewrite(&self, segments: usize, dropped: &[Range<i64>]) {
        self.segments.fetch_add(segments as u64, Ordering::Relaxed);

        let dropped_offsets = dropped
            .iter()
            .map(|offsets| offsets.end.abs_diff(offsets.start))
            .sum();
        self.dropped_offsets
            .fetch_add(dropped_offsets, Ordering::Relaxed);
    }
}

/// State of the repair of a partition.
#[derive(Default)]
pub(crate) struct RepairState {
    /// Whether a task repairs the partition.
    is_running: AtomicBool,
    /// Result of [`Partition::is_incomplete`] at the last call of `report_completeness`.
    was_incomplete: AtomicBool,
    /// Whether another replica has returned the first batch of a missing segment to the current
    /// round, or to the previous one.
    has_source: AtomicBool,
    /// Whether an in-sync replica has records that are neither on this disk nor in remote storage.
    lacks_uncopied_records: AtomicBool,

    /// The unfinished searches of the last round, and the partition epoch for which they are valid.
    searched: Mutex<(i32, Vec<Range<i64>>)>,
    /// Time since which all rounds have ended with unmatched ranges.
    unmatched_since_ms: Mutex<Option<i64>>,
    /// Ends the delay before the next round.
    retry: Notify,
    last_round: Mutex<Outcome>,
    accepted: Mutex<Vec<AcceptedLoss>>,
    filled_gaps: FilledGaps,

    /// The offsets whose aborted transactions have been compared with the markers in the log.
    pub verified_aborts: VerifiedAborts,
    pub catch_up_reads: CatchUpReads,
}

impl RepairState {
    /// Forgets everything about the damage that a round has just repaired.
    fn end_round(&self, log: &Log, outcome: &mut Outcome) {
        let damaged_ranges = log.damaged_ranges();
        if damaged_ranges.is_empty() && log.suspected_gaps().is_empty() {
            *self.searched.lock() = Default::default();
        }

        if !may_fill_gap(log) {
            self.filled_gaps.set_pending(false);
        }

        // The source of a restored segment says nothing about a segment that is missing later.
        if log.missing_segment().is_none() {
            self.has_source.store(false, Ordering::Release);
        }

        let is_damaged = |offsets: &Range<i64>| {
            damaged_ranges
                .iter()
                .any(|range| overlaps(&offsets_of(range), offsets))
        };
        self.accepted
            .lock()
            .retain(|loss| is_damaged(&loss.offsets));
        outcome.lost.retain(is_damaged);
    }

    /// Reports the unmatched ranges as waiting, and as lost after [`SOURCE_WAIT_MS`].
    fn classify_unmatched(&self, outcome: &mut Outcome, now_ms: i64) {
        let mut since_ms = self.unmatched_since_ms.lock();
        if outcome.unmatched.is_empty() {
            *since_ms = None;
            return;
        }

        let Outcome {
            lost, unmatched, ..
        } = outcome;
        lost.retain(|part| !unmatched.iter().any(|range| overlaps(range, part)));

        let waited_ms = now_ms - *since_ms.get_or_insert(now_ms);
        if (0..SOURCE_WAIT_MS).contains(&waited_ms) {
            outcome.is_waiting = true;
        } else {
            lost.append(unmatched);
        }
    }
}

impl Partition {
    /// Returns the damaged offsets from the log start offset on. If parts of a damaged range are
    /// lost, the result has only these parts instead of the range.
    pub fn damage(&self) -> Vec<Damage> {
        let log = self.log();
        let last_round = self.repair.last_round.lock();

        // Lost offsets prevent the rewrite of their segment, so they can hold up other damage too.
        let is_blocked =
            last_round.is_waiting || last_round.has_failed || !last_round.lost.is_empty();
        let state = if is_blocked {
            DamageState::Waiting
        } else {
            DamageState::Repairing
        };

        let mut damage = Vec::new();
        for range in log.damaged_ranges().iter() {
            let offsets = range.first_offset.max(log.local_start_offset())..range.next_offset;

            let lost_parts: Vec<_> = last_round
                .lost
                .iter()
                .filter(|lost| overlaps(lost, &offsets))
                .collect();

            if !lost_parts.is_empty() {
                damage.extend(lost_parts.into_iter().map(|lost| Damage {
                    offsets: lost.clone(),
                    state: DamageState::Lost,
                }));
            } else if !offsets.is_empty() {
                damage.push(Damage { offsets, state });
            }
        }

        // The removed segments can be anywhere in the log.
        let offsets = log.local_start_offset()..log.log_end_offset();
        if damage.is_empty() && !offsets.is_empty() && log.lacks_compacted_segments() {
            damage.push(Damage { offsets, state });
        }

        damage
    }

    /// Returns the number of offsets in the state [`DamageState::Lost`].
    pub fn lost_offsets(&self) -> u64 {
        self.damage()
            .into_iter()
            .filter(|damage| damage.state == DamageState::Lost)
            .map(|damage| damage.offsets.end.abs_diff(damage.offsets.start))
            .sum()
    }

    /// Returns the number of rewrites that may have added records at offsets which readers had
    /// skipped. State that was loaded from the log is outdated when this number changes.
    pub fn filled_gaps(&self) -> u64 {
        self.repair.filled_gaps.count()
    }

    /// Permits the repair to drop the records at `offsets` if no replica has them. A segment is
    /// rewritten when all of its lost offsets are accepted. The permission ends with the damage, or
    /// with the process.
    pub fn accept_loss(&self, offsets: Range<i64>) {
        self.accept(AcceptedLoss {
            offsets,
            is_by_operator: true,
        });
    }

    fn accept(&self, loss: AcceptedLoss) {
        // All offsets are searched again before they are dropped.
        *self.repair.searched.lock() = Default::default();
        self.repair.accepted.lock().push(loss);
        self.repair_if_damaged();
    }

    /// Starts the next round at once. Called when the role of the replica, the ISR or the remote
    /// segments have changed.
    pub fn repair_if_damaged(&self) {
        let log = self.log();
        if !log.damaged_ranges().is_empty() || has_unexamined_gaps(&log) {
            self.repair.retry.notify_one();
            self.cluster.damage_found.notify_one();
        }
    }

    /// Returns whether a read has failed at damaged or missing offsets that are expected to be
    /// resolved without an operator.
    pub(crate) fn awaits_repair(&self, error: &ReplicaError) -> bool {
        match error {
            ReplicaError::Read(ReadError::Corrupt { .. }) => self.expects_repair(),
            // The read has reached an offset gap, and the metadata of remote storage, which may
            // have these records, is still being loaded.
            ReplicaError::Read(ReadError::RemoteUnknown) => true,
            _ => false,
        }
    }

    /// Returns whether there are other replicas, and no damaged offset is known to be lost.
    fn expects_repair(&self) -> bool {
        let has_other_replicas = self.state().is_some_and(|state| state.replicas.len() > 1);
        let is_lost = |damage: &Damage| damage.state == DamageState::Lost;
        has_other_replicas && !self.damage().iter().any(is_lost)
    }

    fn needs_repair(&self) -> bool {
        let log = self.log();
        let has_work = has_unexamined_gaps(&log) || !log.segments_to_repair().is_empty();
        has_work && !log.is_closed() && !log.is_offline()
    }

    /// Returns whether this replica must stay out of the ISR, because it lacks records that another
    /// replica can serve.
    pub(crate) fn is_incomplete(&self, state: &image::Partition) -> bool {
        // The former leader stays out until its next round ends. A preferred leader election would
        // otherwise interrupt a long copy again and again.
        if self.repair.last_round.lock().needs_handover {
            return true;
        }
        self.lacks_uncopied_records() || self.awaits_missing_segment(state)
    }

    /// Returns whether this replica lacks a whole segment that the repair is expected to restore.
    ///
    /// Leaving the ISR helps only if another replica has the segment. Otherwise, another leader
    /// would be no better, and the smaller ISR could stop the producers.
    fn awaits_missing_segment(&self, state: &image::Partition) -> bool {
        if self.log().missing_segment().is_none() {
            return false;
        }

        // A member of the ISR stays until another replica has sent the first missing batch.
        let has_source = self.repair.has_source.load(Ordering::Acquire);
        let is_in_isr = state.isr.contains(&self.cluster.node_id);
        if is_in_isr && !has_source {
            return false;
        }

        // The replica may join again if the repair cannot proceed: records are lost, or the replica
        // that may have them does not respond.
        let last_round = self.repair.last_round.lock();
        last_round.lost.is_empty() && !last_round.is_waiting
    }

    /// See [`Self::set_lacks_uncopied_records`].
    pub fn lacks_uncopied_records(&self) -> bool {
        self.repair.lacks_uncopied_records.load(Ordering::Acquire)
            && self.log().config().remote.is_some()
    }

    /// Records whether an in-sync replica has records that are neither on the disk of this one nor
    /// in remote storage. This replica stays out of the ISR meanwhile, so that the other one leads
    /// and copies them.
    pub fn set_lacks_uncopied_records(&self, lacks_records: bool) {
        let lacked_records = self
            .repair
            .lacks_uncopied_records
            .swap(lacks_records, Ordering::AcqRel);
        if lacked_records != lacks_records {
            self.report_completeness();
        }
    }

    /// Triggers a report to the controller if `is_incomplete` has changed. An incomplete replica
    /// leaves the ISR by being assigned to the reserved directory LOST (KIP-858). The task that
    /// sends directory assignments waits for `writability_changed`.
    fn report_completeness(&self) {
        let is_incomplete = self.state().is_some_and(|state| self.is_incomplete(&state));
        let was_incomplete = self
            .repair
            .was_incomplete
            .swap(is_incomplete, Ordering::AcqRel);
        if was_incomplete != is_incomplete {
            self.cluster.writability_changed.notify_one();
        }
    }

    /// Returns the replicas, the ISR and the leader according to the current metadata.
    pub fn state(&self) -> Option<Arc<image::Partition>> {
        let image = self.cluster.image();
        let topic = image.topics.by_id(self.id().topic_id)?;
        topic.partitions.get(&self.id().partition).cloned()
    }

    /// Runs a round with the replicas of `state`, and publishes its outcome. Blocks.
    pub(crate) fn repair_round(
        &self,
        state: &image::Partition,
        fetch: &mut dyn FnMut(i32, i64) -> Response,
    ) {
        let log = self.log();
        let replicas = self.other_replicas(state);
        let consistent_end = self.consistent_end(state, &log);

        // This replica may have accepted a loss while it was the leader.
        if self.awaits_markers_of_leader(state) {
            let mut accepted = self.repair.accepted.lock();
            accepted.retain(|loss| loss.is_by_operator);
        }
        let accepted = self.repair.accepted.lock().clone();

        let searched = match std::mem::take(&mut *self.repair.searched.lock()) {
            (partition_epoch, searched) if partition_epoch == state.partition_epoch => searched,
            _ => Vec::new(),
        };

        let mut round = Round {
            log: &log,
            sources: Sources {
                log: &log,
                replicas,
                consistent_end,
                searched,
                fetch,
            },
            accepted,
            catch_up_reads: &self.repair.catch_up_reads,
            filled_gaps: &self.repair.filled_gaps,
            counts: &self.cluster.repair_counts,
            now_ms: self.cluster.wall_ms(),
            outcome: Outcome::default(),
        };

        // Leave the ISR before the long part of the round, if a whole segment must be fetched.
        let has_source = round.finds_missing_segment();
        self.repair.has_source.store(has_source, Ordering::Release);
        self.report_completeness();

        round.run();

        let Round {
            mut outcome,
            mut sources,
            ..
        } = round;
        *self.repair.searched.lock() = (state.partition_epoch, sources.searched.clone());
        self.repair.end_round(&log, &mut outcome);
        self.accept_unsynced_losses(state, &mut sources, &mut outcome);
        self.repair
            .classify_unmatched(&mut outcome, self.cluster.wall_ms());
        self.publish_outcome(outcome);
    }

    /// Returns the offset below which the local log equals the leader's, or `None` if this replica
    /// is outside the ISR and may have diverged anywhere.
    fn consistent_end(&self, state: &image::Partition, log: &Log) -> Option<i64> {
        if state.leader == self.cluster.node_id {
            Some(i64::MAX)
        } else if state.isr.contains(&self.cluster.node_id) {
            Some(log.high_watermark())
        } else {
            None
        }
    }

    /// Returns the other replicas in the order of preference: the leader, the ISR, and the rest.
    fn other_replicas(&self, state: &image::Partition) -> Vec<Source> {
        let mut replicas: Vec<_> = state
            .replicas
            .iter()
            .filter(|id| **id != self.cluster.node_id)
            .map(|id| Source {
                broker_id: *id,
                is_in_sync: state.isr.contains(id),
            })
            .collect();

        replicas.sort_by_key(|source| (source.broker_id != state.leader, !source.is_in_sync));
        replicas
    }

    /// Stores the outcome of a round, logs what is new, and wakes the fetches that wait for the
    /// repair.
    fn publish_outcome(&self, outcome: Outcome) {
        let mut last_round = self.repair.last_round.lock();

        for offsets in &outcome.lost {
            if !last_round.lost.contains(offsets) {
                tracing::error!(
                    partition = %self.name(),
                    ?offsets,
                    "no replica has an intact copy of damaged records; see `ottla repair`"
                );
            }
        }

        if outcome.is_waiting && !last_round.is_waiting {
            tracing::warn!(partition = %self.name(), "repair is waiting for another replica");
        }

        *last_round = outcome;
        drop(last_round);

        self.wake_waiters();
    }

    /// Returns whether this replica must not drop unsynced records itself.
    ///
    /// A rewrite puts markers for the open transactions into a dropped range. Each replica could
    /// choose different markers, so only the leader drops the range, and the followers copy the
    /// result.
    fn awaits_markers_of_leader(&self, state: &image::Partition) -> bool {
        state.leader != self.cluster.node_id && self.log().has_transactional_producers()
    }

    /// Accepts the loss of records that no replica has, if this replica had not synced them before
    /// it crashed. Their durability was not promised, so no operator is needed.
    ///
    /// A loss is not accepted while a copy may still exist: a replica has not responded, or has a
    /// batch at these offsets that the round has rejected because of its leader epoch.
    fn accept_unsynced_losses(
        &self,
        state: &image::Partition,
        sources: &mut Sources<'_>,
        outcome: &mut Outcome,
    ) {
        let log = sources.log;
        let is_unsynced =
            |lost: &Range<i64>| log.was_unsynced(lost.start) && log.was_unsynced(lost.end - 1);
        if outcome.is_waiting || !outcome.lost.iter().any(is_unsynced) {
            return;
        }

        // The report of the loss is delayed, so that no operator accepts it meanwhile.
        if self.awaits_markers_of_leader(state) {
            let unsynced = outcome.lost.extract_if(.., |lost| is_unsynced(lost));
            outcome.unmatched.extend(unsynced);
            return;
        }

        let already_accepted = self.repair.accepted.lock().clone();
        for offsets in std::mem::take(&mut outcome.lost) {
            // A loss that was accepted before this round is reported: other damage in its segment,
            // or a failure, has prevented the rewrite.
            let is_acceptable = is_unsynced(&offsets)
                && !already_accepted.iter().any(|loss| loss.offsets == offsets)
                && !sources.may_have_rejected_copy(&offsets);
            if !is_acceptable {
                outcome.lost.push(offsets);
                continue;
            }

            // The next round drops these offsets, so they are not reported as lost.
            tracing::warn!(
                partition = %self.name(),
                ?offsets,
                "dropping unsynced records that no replica has"
            );
            self.accept(AcceptedLoss {
                offsets,
                is_by_operator: false,
            });
        }
    }
}

/// Returns whether other replicas may have records at offset gaps that are not known damage.
fn has_unexamined_gaps(log: &Log) -> bool {
    !log.suspected_gaps().is_empty() || log.lacks_compacted_segments()
}

impl ReplicaManager {
    pub fn repair_counts(&self) -> &RepairCounts {
        &self.cluster.repair_counts
    }
}

/// Shared by the repairs of a node.
pub(crate) struct Repairs {
    connect: Connect,
    /// `inter.broker.listener.name`
    listener: String,
    /// Limits the rounds to [`CONCURRENT_ROUNDS_MAX`].
    rounds: Semaphore,
    /// Time until which the rounds skip a broker. After a failed request, a broker is skipped for
    /// as long as that request took. Otherwise, each partition would wait for its own timeout
    /// before it uses the next replica.
    skipped_until: Mutex<HashMap<i32, Instant>>,
}

/// A fetch that a round, which runs on a blocking thread, passes to its task.
struct RoundFetch {
    broker_id: i32,
    offset: i64,
    respond: oneshot::Sender<Response>,
}

impl Repairs {
    fn new(connect: Connect, listener: String) -> Self {
        Self {
            connect,
            listener,
            rounds: Semaphore::new(CONCURRENT_ROUNDS_MAX),
            skipped_until: Mutex::default(),
        }
    }

    /// Starts a task for each damaged partition. Never returns.
    pub async fn run(manager: Arc<ReplicaManager>, connect: Connect, listener: String) {
        let repairs = Arc::new(Self::new(connect, listener));
        let mut tasks = JoinSet::new();

        let damage_found = manager.cluster.damage_found.clone();
        for dir in manager.dirs.dirs() {
            let damage_found = damage_found.clone();
            dir.disk().on_damage(move || damage_found.notify_one());
        }

        loop {
            for partition in manager.all() {
                if !partition.needs_repair() {
                    continue;
                }

                let was_running = partition.repair.is_running.swap(true, Ordering::AcqRel);
                if !was_running {
                    tasks.spawn(critical("repair", repairs.clone().repair(partition)));
                }
            }

            tokio::select! {
                () = damage_found.notified() => {}
                Some(_) = tasks.join_next() => {}
            }
        }
    }

    /// Runs rounds until the partition needs no more repair.
    async fn repair(self: Arc<Self>, partition: Arc<Partition>) {
        let mut backoff = Backoff::default();
        loop {
            let damage_before = partition.log().damaged_ranges();
            partition.report_completeness();
            let fetched_bytes = match partition.state() {
                Some(state) => self.round(&partition, state).await,
                None => 0,
            };
            partition.report_completeness();

            if !partition.needs_repair() {
                // Retention may have deleted the damage, and no further round ends the handover.
                partition.repair.last_round.lock().needs_handover = false;
                partition.report_completeness();

                partition.repair.is_running.store(false, Ordering::Release);
                return;
            }

            // If the damage has changed, the next round may end differently, so it follows
            // promptly.
            let needs_slow_retry = partition.repair.last_round.lock().needs_slow_retry();
            let throttle =
                Duration::from_millis(fetched_bytes / RETRY_BYTES_PER_MS).min(RETRY_DELAY_MAX);
            let delay = if partition.log().damaged_ranges() != damage_before {
                backoff.next_delay()
            } else if needs_slow_retry {
                SLOW_RETRY.max(throttle)
            } else {
                backoff.next_delay().max(throttle)
            };
            let _ = tokio::time::timeout(delay, partition.repair.retry.notified()).await;
        }
    }

    /// Runs a round on a blocking thread. The round passes its Fetch requests to this task, which
    /// sends them. If this future is dropped, the remaining requests fail, and the round ends.
    /// Returns the size of the responses in bytes.
    async fn round(&self, partition: &Arc<Partition>, state: Arc<image::Partition>) -> u64 {
        let _permit = self.rounds.acquire().await;

        let (sender, requests) = mpsc::unbounded_channel();
        let replica = partition.clone();
        let leader_epoch = state.leader_epoch;
        let round = spawn_blocking(move || {
            replica.repair_round(&state, &mut |broker_id, offset| {
                fetch_through_task(&sender, broker_id, offset)
            });
        });

        let fetched_bytes = self.send_fetches(partition, leader_epoch, requests).await;

        if let Err(error) = round.await
            && error.is_panic()
        {
            std::panic::resume_unwind(error.into_panic());
        }
        fetched_bytes
    }

    /// Sends the Fetch requests of a round and passes the responses back, until the round ends.
    /// Returns their size in bytes.
    async fn send_fetches(
        &self,
        partition: &Arc<Partition>,
        leader_epoch: i32,
        mut requests: mpsc::UnboundedReceiver<RoundFetch>,
    ) -> u64 {
        let mut fetched_bytes = 0;

        // The entry of a broker becomes `None` when it fails, so that it is not contacted again in
        // this round.
        let mut clients: HashMap<i32, Option<Arc<dyn Leader>>> = HashMap::new();
        while let Some(RoundFetch {
            broker_id,
            offset,
            respond,
        }) = requests.recv().await
        {
            let client = clients
                .entry(broker_id)
                .or_insert_with(|| self.client_of(partition, broker_id));
            let response = match client {
                None if broker_id == REMOTE_STORAGE.broker_id => {
                    fetch_remote(partition, offset).await
                }
                Some(client) => {
                    let request = fetch(&**client, partition, leader_epoch, offset);
                    self.send_unless_skipped(broker_id, request).await
                }
                None => Response::Unavailable,
            };

            match &response {
                Response::Records { records, .. } => fetched_bytes += records.len() as u64,
                Response::Missing { .. } | Response::Deleted { .. } => {}
                Response::Unavailable => *client = None,
            }
            drop(respond.send(response));
        }
        fetched_bytes
    }

    /// Returns a client for a broker, or `None` if it is fenced or lacks the inter-broker listener.
    fn client_of(&self, partition: &Partition, broker_id: i32) -> Option<Arc<dyn Leader>> {
        let image = partition.cluster.image();
        let broker = image
            .brokers
            .get(&broker_id)
            .filter(|broker| !broker.fenced)?;
        let endpoint = broker.endpoint(&self.listener)?;
        Some((self.connect)(endpoint))
    }

    /// Sends the request unless the broker has failed recently. After a failure, all rounds skip
    /// the broker for as long as the failed request took.
    async fn send_unless_skipped(
        &self,
        broker_id: i32,
        request: impl Future<Output = Result<Response, PeerError>>,
    ) -> Response {
        let start = Instant::now();
        let is_skipped = self
            .skipped_until
            .lock()
            .get(&broker_id)
            .is_some_and(|until| *until > start);
        if is_skipped {
            return Response::Unavailable;
        }

        if let Ok(response) = request.await {
            return response;
        }

        // A concurrent round may have recorded a later time, which must not be shortened.
        let until = Instant::now() + start.elapsed();
        let mut skipped_until = self.skipped_until.lock();
        let latest = skipped_until.entry(broker_id).or_insert(until);
        *latest = until.max(*latest);
        Response::Unavailable
    }
}

/// Passes a fetch of a round to [`Repairs::send_fetches`], and blocks until it has a response.
fn fetch_through_task(
    task: &mpsc::UnboundedSender<RoundFetch>,
    broker_id: i32,
    offset: i64,
) -> Response {
    let (respond, response) = oneshot::channel();
    drop(task.send(RoundFetch {
        broker_id,
        offset,
        respond,
    }));
    response.blocking_recv().unwrap_or(Response::Unavailable)
}

/// Returns the size of the fetch at `offset`. The first fetch of a damaged range asks for little
/// more than the damaged bytes. A segment can have many small ranges, and a full response for each
/// would mostly contain batches that are not needed.
fn fetch_bytes(partition: &Partition, offset: i64) -> i32 {
    let ranges = partition.log().damaged_ranges();
    let Some(range) = ranges.iter().find(|range| range.first_offset == offset) else {
        return FETCH_BYTES;
    };

    let bytes = range.end - range.position + FETCH_MARGIN_BYTES;
    i32::try_from(bytes).unwrap_or(i32::MAX).min(FETCH_BYTES)
}

/// Builds the Fetch request of a repair for `offset`.
fn repair_request(partition: &Partition, leader_epoch: i32, offset: i64) -> Fetch {
    let metadata_version = partition.cluster.image().features.metadata_version();

    // This is not a follower's fetch. It must return at once, and reports no broker epoch, last
    // fetched epoch or log start offset: -1 means unknown.
    Fetch {
        version_max: metadata_version.fetch_version(),
        cluster_id: None,
        replica_id: REPAIR_REPLICA_ID,
        replica_epoch: -1,
        max_wait_ms: 0,
        min_bytes: 0,
        max_bytes: FETCH_BYTES,
        partitions: vec![PartitionToFetch {
            partition: partition.id(),
            current_leader_epoch: leader_epoch,
            offset,
            last_fetched_epoch: NO_EPOCH,
            log_start_offset: -1,
            max_bytes: fetch_bytes(partition, offset),
            directory_id: Uuid::nil(),
            high_watermark: None,
        }],
    }
}

/// Fetches from another replica at `offset`, and translates its errors into a [`Response`].
async fn fetch(
    client: &dyn Leader,
    partition: &Partition,
    leader_epoch: i32,
    offset: i64,
) -> Result<Response, PeerError> {
    let request = repair_request(partition, leader_epoch, offset);
    let fetched = client.fetch_without_session(request, FETCH_TIMEOUT).await?;
    let Some(fetched) = fetched.partitions.into_iter().next() else {
        return Ok(Response::Unavailable);
    };

    Ok(match fetched.error {
        ErrorCode::None => Response::Records {
            records: fetched.records,
            high_watermark: fetched.high_watermark,
        },

        // Apache Kafka returns UNKNOWN_SERVER_ERROR for some damaged headers.
        ErrorCode::CorruptMessage | ErrorCode::OffsetOutOfRange | ErrorCode::UnknownServerError => {
            let next_offset = if fetched.log_start_offset > offset {
                // Ottla reports the next offset that it may have in this field.
                Some(fetched.log_start_offset)
            } else if fetched.error == ErrorCode::OffsetOutOfRange {
                next_offset_in_range(client, partition, leader_epoch, offset).await?
            } else {
                None
            };

            let is_out_of_range = fetched.error == ErrorCode::OffsetOutOfRange;
            match next_offset {
                Some(log_start) if is_out_of_range && log_start < i64::MAX => {
                    Response::Deleted { log_start }
                }
                _ => Response::Missing { next_offset },
            }
        }

        error @ ErrorCode::TopicAuthorizationFailed => {
            tracing::warn!(
                partition = %partition.name(),
                error = error.name(),
                "replica rejected the fetch of a repair"
            );
            Response::Unavailable
        }
        _ => Response::Unavailable,
    })
}

/// Reads the remote copy of the batches from `offset` on.
async fn fetch_remote(partition: &Arc<Partition>, offset: i64) -> Response {
    let tiered_end = partition.log().tiered_end();
    if offset >= tiered_end {
        return Response::Missing { next_offset: None };
    }

    let options = ReadOptions {
        blocking: Blocking::Forbidden,
        ..ReadOptions::new(offset, FETCH_BYTES as usize, ReadBound::LogEnd)
    };
    let reader = RemoteReader {
        replaces_local_records: true,
        ..RemoteReader::default()
    };

    let downloaded = Arc::new(Notify::new());
    let _registration = partition.register(&downloaded);
    let read = async {
        loop {
            match partition.read_remote(&options, reader) {
                Err(ReplicaError::RemotePending) => downloaded.notified().await,
                result => return result.map(|read| read.downloaded),
            }
        }
    };

    match tokio::time::timeout(FETCH_TIMEOUT, read).await {
        Ok(Ok(Some(records))) => Response::Records {
            records,
            high_watermark: tiered_end,
        },
        Ok(Err(ReplicaError::Read(ReadError::Corrupt { next_offset, .. }))) => Response::Missing {
            next_offset: Some(next_offset),
        },
        Ok(Ok(None) | Err(_)) | Err(_) => Response::Unavailable,
    }
}

/// Returns the next offset that a replica may have after it has rejected `offset` as out of range,
/// or `None` if that is unknown.
///
/// Apache Kafka does not report whether the offset is below its log start or beyond its log end, so
/// this asks for its log start offset.
async fn next_offset_in_range(
    client: &dyn Leader,
    partition: &Partition,
    leader_epoch: i32,
    offset: i64,
) -> Result<Option<i64>, PeerError> {
    let query = OffsetQuery {
        replica_id: DEBUGGING_REPLICA_ID,
        partition: partition.log().topic_partition().clone(),
        leader_epoch,
        spec: OffsetSpec::Earliest,
    };
    let log_start = client.offset(query).await?;

    Ok(match log_start {
        Ok(start) if start > offset => Some(start),
        // The offset is beyond the log end of that replica, so it has no later offset either.
        Ok(start) if start >= 0 => Some(i64::MAX),
        _ => None,
    })
}

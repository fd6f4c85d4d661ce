//! A partition on this node: its log, its role as leader or follower, and the requests that wait
//! for changes.
//!
//! Locks: appends and reads take the read lock of `role`, metadata changes take the write lock.
//! While it is held, only the locks of the log and of the ISR may be taken, and nothing is awaited.
//! Therefore the leadership cannot change during an append. Anything that takes the log's lock may
//! wait for the disk, so it goes through the I/O queue of the log directory
//! ([`crate::log_dirs::dir_io`]).
//!
//! With `flush.messages`, records must be synced before they are committed. The *replicated end* of
//! the log is its end without the records that still wait for such a sync. Concurrent appends share
//! one sync, which is called a *round*.
//!
//! This file has the role changes, the leader's append and the high watermark. The other methods of
//! [`Partition`] are in these modules:
//!
//! - `leading` and `following`: the two sides of replication.
//! - `reading`: fetches and offset lookups.
//! - `stall`: followers that make no progress.
//! - `crate::log_dirs::unwritable`, `crate::remote` and `crate::repair`: full disks, tiered storage
//!   and damaged segments.

mod following;
pub(crate) mod group_commit;
pub(crate) mod isr;
mod leading;
pub mod purgatory;
mod reading;
mod role;
mod stall;
pub mod verification;

use std::sync::Arc;
use std::time::Duration;

use arc_swap::ArcSwap;
use ottla_base::{ErrorCode, TopicIdPartition, TopicPartition, Uuid};
use ottla_metadata::image;
use ottla_metadata::image::topics::NO_LEADER;
use ottla_storage::batch::{ValidBatch, ValidationRules};
use ottla_storage::cleaner::CleanError;
use ottla_storage::{
    AppendInfo, AppendOrigin, Blocking, Log, ProducerSummary, TransactionStart, VerificationGuard,
};
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::Instant;

use self::group_commit::{GroupCommit, Round, Syncers};
use self::isr::{Isr, LeaderEnd};
use self::purgatory::{
    Change, DelayedRequests, PartitionVersion, PartitionWatcher, Purgatory, Registration,
};
use self::role::{Leadership, Role, RoleLock, check_epoch};
use self::stall::Stall;
use crate::error::ReplicaError;
use crate::log_dirs::dir_io::{DirIo, Queued, QueuedJobs, SubmittedJob};
use crate::log_dirs::unwritable::Unwritable;
use crate::manager::cluster_view::Cluster;
use crate::metrics::topic_metrics::{TrafficCounters, TrafficCounts};
use crate::remote::RemoteStats;
use crate::repair::RepairState;
use crate::replication::moves::MoveState;
use crate::replication::throttle::Throttled;
use crate::sync;

pub use following::{FetchPosition, LeaderData};
pub use reading::ReadRequest;
pub use stall::StallCause;

/// Leader epoch of requests that do not contain one.
pub const NO_EPOCH: i32 = -1;

/// Maximum wait for the log's lock. An append that holds it for longer is waiting for its disk.
const LOCK_WAIT_MAX: Duration = Duration::from_millis(2);

/// This node's replica of a partition.
pub struct Partition {
    id: TopicIdPartition,
    name: TopicPartition,
    pub(super) cluster: Arc<Cluster>,

    /// Replaced when the replica moves to another log directory.
    log: ArcSwap<Log>,
    role: RoleLock,
    /// Held while a follower applies a Fetch response, and taken after `role`. When the partition
    /// moves to another fetcher, both fetchers may have a response for the same offset.
    fetched_changes: Mutex<()>,

    /// Requests that wait for a change of this partition.
    waiters: Arc<Purgatory>,
    /// Work in the I/O queue of the log directory, which later work must not overtake.
    queued_jobs: QueuedJobs,
    /// The sync rounds of this partition.
    commits: GroupCommit,
    threads: DiskThreads,

    traffic: TrafficCounters,

    // State of the features that other modules implement.
    /// Whether the replication throttles apply to this replica.
    pub(super) throttled: Throttled,
    /// Whether this replica is the source or the destination of an automatic reassignment.
    pub(super) moving: MoveState,
    /// The log directory whose copy of this replica is about to replace the log.
    pub(super) next_dir: Mutex<Option<Uuid>>,
    /// Whether a write has failed, usually because the disk is full.
    pub(super) unwritable: Unwritable,
    /// Progress of restoring damaged records from other replicas.
    pub(super) repair: RepairState,
    /// Whether this follower repeats a step without getting closer to its leader.
    pub(super) stall: Stall,
    /// Metrics of tiered storage.
    pub(super) remote_stats: Mutex<Option<Box<RemoteStats>>>,
}

/// Threads for operations that may wait for a disk.
#[derive(Clone)]
pub(super) struct DiskThreads {
    pub dir_io: Arc<DirIo>,
    pub syncers: Arc<Syncers>,
}

/// Acknowledgements that an append requires. `All` also requires enough in-sync replicas.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Acks {
    Leader,
    All,
}

impl Partition {
    pub(super) fn new(
        id: TopicIdPartition,
        cluster: Arc<Cluster>,
        log: Arc<Log>,
        threads: DiskThreads,
    ) -> Arc<Self> {
        Arc::new(Self {
            id,
            name: log.topic_partition().clone(),
            traffic: TrafficCounters::new(cluster.clock.clone()),
            cluster,
            log: ArcSwap::new(log),
            role: RoleLock::new(Role::Idle { epoch: NO_EPOCH }),
            fetched_changes: Mutex::new(()),
            waiters: Arc::new(Purgatory::default()),
            queued_jobs: QueuedJobs::default(),
            commits: GroupCommit::default(),
            threads,
            throttled: Throttled::default(),
            moving: MoveState::default(),
            next_dir: Mutex::new(None),
            unwritable: Unwritable::default(),
            repair: RepairState::default(),
            stall: Stall::default(),
            remote_stats: Mutex::new(None),
        })
    }

    pub fn id(&self) -> TopicIdPartition {
        self.id
    }

    pub fn name(&self) -> &TopicPartition {
        &self.name
    }

    pub fn log(&self) -> Arc<Log> {
        self.log.load_full()
    }

    /// Adds the requests that wait for this partition.
    pub fn count_delayed(&self, delayed: &mut DelayedRequests) {
        delayed.add(&self.waiters);
    }

    /// Returns the traffic counters.
    pub fn traffic(&self) -> &TrafficCounters {
        &self.traffic
    }

    pub fn traffic_counts(&self) -> TrafficCounts {
        self.traffic.counts(self.log.load().log_end_offset())
    }

    /// Whether the log directory has failed.
    pub fn is_offline(&self) -> bool {
        self.log.load().is_offline()
    }

    /// Returns the validation rules for batches from clients.
    pub fn client_rules(&self) -> ValidationRules {
        self.log.load().client_rules()
    }

    pub fn leader_epoch(&self) -> i32 {
        self.role.read_briefly().epoch()
    }

    pub fn is_leader(&self) -> bool {
        self.role.read_briefly().leadership().is_ok()
    }

    /// Applies the partition's state from the metadata. Returns the leader if this node has started
    /// to follow it. Ignores states with an older leader epoch.
    pub(super) fn apply(&self, state: &image::Partition) -> Result<Option<i32>, ReplicaError> {
        let mut role = self.role.write();
        if state.leader_epoch < role.epoch() {
            return Ok(None);
        }

        // The counters derive the number of produced records from the log end offset, so they must
        // stop before a truncation changes it.
        if state.leader != self.cluster.node_id {
            self.traffic.resign(self.log.load().log_end_offset());
        }

        // Followers rely on retained tombstones only within one leader epoch.
        if state.leader != self.cluster.node_id {
            self.release_tombstones();
        }

        let new_leader = self.change_role(&mut role, state)?;
        debug_assert_eq!(
            role.epoch(),
            state.leader_epoch,
            "the role must have the leader epoch of the metadata"
        );
        debug_assert_eq!(
            role.leadership().is_ok(),
            state.leader == self.cluster.node_id,
            "this node must lead exactly if the metadata names it as the leader"
        );
        drop(role);

        self.waiters.wake();
        self.repair_if_damaged();
        Ok(new_leader)
    }

    /// Gives this node the role that `state` assigns to it. Returns the leader if this node has
    /// started to follow it.
    fn change_role(
        &self,
        role: &mut Role,
        state: &image::Partition,
    ) -> Result<Option<i32>, ReplicaError> {
        if state.leader == NO_LEADER {
            self.prepare_for_election(state)?;
            *role = Role::Idle {
                epoch: state.leader_epoch,
            };
            return Ok(None);
        }

        if state.leader == self.cluster.node_id {
            self.apply_as_leader(role, state)?;
            return Ok(None);
        }

        let is_already_following =
            matches!(&*role, Role::Follower { epoch, .. } if *epoch == state.leader_epoch);
        if is_already_following {
            return Ok(None);
        }

        self.prepare_to_follow()?;
        *role = Role::Follower {
            epoch: state.leader_epoch,
            leader: state.leader,
        };
        Ok(Some(state.leader))
    }

    /// Verifies the leader epoch cache against the batches, if an election may depend on it.
    ///
    /// If the ISR is empty, the brokers report the leader epochs of their logs, and the controller
    /// compares them to find a replica with all records (`docs/developing/repair.md`). The cache
    /// has no checksum, and a wrong entry could elect the wrong replica. An only replica or a
    /// member of the ELR (KIP-966) is elected without that comparison.
    fn prepare_for_election(&self, state: &image::Partition) -> Result<(), ReplicaError> {
        let may_be_compared = state.isr.is_empty()
            && state.replicas.len() > 1
            && !state.elr.contains(&self.cluster.node_id);
        if may_be_compared {
            // `i32::MIN` covers all epochs.
            self.log.load().verify_epochs(i32::MIN, Blocking::Allowed)?;
        }
        Ok(())
    }

    /// Makes this node the leader, or updates its leadership.
    fn apply_as_leader(
        &self,
        role: &mut Role,
        state: &image::Partition,
    ) -> Result<(), ReplicaError> {
        match role {
            // In the same leader epoch, only the ISR and the replicas can change.
            Role::Leader(leadership) if leadership.epoch == state.leader_epoch => {
                let isr = leadership.isr.get_mut();
                self.cluster.isr_counts.note(isr.members(), &state.isr);
                isr.update(state);
                leadership.is_only_replica = isr.is_only_replica();
            }

            Role::Leader(leadership) => {
                debug_assert!(
                    leadership.epoch < state.leader_epoch,
                    "the leader epoch must not decrease"
                );
                // `since` is the first epoch of this leadership. Keeping it lets `is_committed`
                // still acknowledge the appends of the earlier epochs.
                let since = leadership.since;

                // The known offsets of the followers stay valid only in the directly following
                // epoch. If an epoch was skipped, another node may have led in between, and
                // followers may have truncated their logs.
                let is_next_epoch = state.leader_epoch == leadership.epoch + 1;
                let previous_isr = is_next_epoch.then_some(&*leadership.isr.get_mut());
                let mut next = self.lead(state, previous_isr)?;
                if is_next_epoch {
                    next.consecutive_since = leadership.consecutive_since;
                }
                *role = Role::Leader(Leadership { since, ..next });
            }

            _ => *role = Role::Leader(self.lead(state, None)?),
        }

        if let Role::Leader(leadership) = role {
            self.raise_high_watermark(leadership);
        }
        Ok(())
    }

    /// Starts a leader epoch at the log end. The followers keep their offsets from `previous_isr`.
    fn lead(
        &self,
        state: &image::Partition,
        previous_isr: Option<&Isr>,
    ) -> Result<Leadership, ReplicaError> {
        let log = self.log.load();
        let epoch_start = log.log_end_offset();

        if log.replicated_end() < epoch_start {
            // Flush records that a crash left unsynced. Otherwise they would be invisible until the
            // next append.
            log.flush()?;
        }

        // After a truncation as a follower, the checkpoint files must be rewritten before the next
        // append. Do it now, so that the first Produce request does not wait for it.
        log.try_lower_checkpoints();
        log.start_leader_epoch(state.leader_epoch)?;

        let now_ms = self.cluster.now_ms();
        let isr = Isr::new(
            self.cluster.node_id,
            state,
            epoch_start,
            previous_isr,
            now_ms,
        );
        self.traffic.lead(epoch_start);

        Ok(Leadership {
            consecutive_since: state.leader_epoch,
            epoch: state.leader_epoch,
            since: state.leader_epoch,
            epoch_start,
            is_only_replica: isr.is_only_replica(),
            isr: Mutex::new(isr),
        })
    }

    /// Marks the partition as removed from this node and wakes all waiting requests, which then
    /// fail.
    pub(super) fn retire(&self, is_topic_deleted: bool) {
        let mut role = self.role.write();
        *role = Role::Gone { is_topic_deleted };
        self.traffic.resign(self.log.load().log_end_offset());
        drop(role);

        self.waiters.wake();
    }

    /// Calls `exchange` while no append or read runs. If it returns true, `to` becomes the log of
    /// this partition.
    pub(super) fn replace_log(
        &self,
        to: &Arc<Log>,
        exchange: impl FnOnce() -> Result<bool, ReplicaError>,
    ) -> Result<bool, ReplicaError> {
        let _role = self.role.write();

        let is_replaced = exchange()?;
        if is_replaced {
            self.log.store(to.clone());
        }
        Ok(is_replaced)
    }

    /// Calls [`Log::reconcile`]. Fails if a move has replaced `log` meanwhile, because its copy may
    /// still have the removed records. Blocks.
    pub(crate) fn reconcile(
        &self,
        log: &Arc<Log>,
        retained: impl Iterator<Item = i64>,
        now_ms: i64,
    ) -> Result<(), CleanError> {
        log.reconcile(retained, now_ms)?;

        // Wait for a move that is replacing the log. Any other move starts its copy again.
        let _role = self.role.read_briefly();
        if Arc::ptr_eq(log, &self.log()) {
            Ok(())
        } else {
            Err(CleanError::Aborted)
        }
    }

    /// Returns an error if this node is not the leader or if the leader epoch of a request does not
    /// match.
    pub fn check_leader(&self, current_leader_epoch: i32) -> Result<(), ReplicaError> {
        let role = self.role.read_briefly();
        check_epoch(&role, current_leader_epoch)?;
        role.leadership().map(|_| ())
    }

    /// Like [`Partition::check_leader`], for requests that any replica may serve.
    pub fn check_epoch(&self, current_leader_epoch: i32) -> Result<(), ReplicaError> {
        check_epoch(&self.role.read_briefly(), current_leader_epoch)
    }

    /// Like [`Self::append_blocking`], but appends in the order of the calls, and runs on the
    /// current thread only if the partition has no queued work and its disk does not hang.
    pub fn append(
        self: &Arc<Self>,
        batch: ValidBatch,
        origin: AppendOrigin,
        acks: Acks,
        now_ms: i64,
    ) -> SubmittedJob<Result<AppendInfo, ReplicaError>> {
        let partition = self.clone();
        self.run_in_dir_queue(move || partition.append_blocking(batch, origin, acks, now_ms))
    }

    /// Like [`Self::append`] with [`Acks::All`], for records that result from state which was
    /// loaded in `loaded_epoch`. Fails if another node may have led the partition since then.
    pub fn append_from_state(
        self: &Arc<Self>,
        batch: ValidBatch,
        origin: AppendOrigin,
        loaded_epoch: i32,
        now_ms: i64,
    ) -> SubmittedJob<Result<AppendInfo, ReplicaError>> {
        let partition = self.clone();
        self.run_in_dir_queue(move || {
            partition.append_and_count(batch, origin, Acks::All, Some(loaded_epoch), now_ms)
        })
    }

    /// Like [`Self::append`], but never runs on the current thread. For callers that other tasks
    /// wait for, so that a hanging disk does not block those tasks too.
    pub fn append_queued(
        self: &Arc<Self>,
        batch: ValidBatch,
        origin: AppendOrigin,
        acks: Acks,
        now_ms: i64,
    ) -> impl Future<Output = Result<AppendInfo, ReplicaError>> + Send + use<> {
        let partition = self.clone();
        let queued = self.queue(move || partition.append_blocking(batch, origin, acks, now_ms));
        async move { queued.await.unwrap_or(Err(ReplicaError::Offline)) }
    }

    /// Appends a batch as the leader. If no other replica is in the ISR, the batch is visible to
    /// readers when this returns. If [`AppendInfo::flush_due`] is set, the caller must await
    /// [`Self::sync_if_required`] before acknowledging the append.
    pub fn append_blocking(
        &self,
        batch: ValidBatch,
        origin: AppendOrigin,
        acks: Acks,
        now_ms: i64,
    ) -> Result<AppendInfo, ReplicaError> {
        self.append_and_count(batch, origin, acks, None, now_ms)
    }

    fn append_and_count(
        &self,
        batch: ValidBatch,
        origin: AppendOrigin,
        acks: Acks,
        loaded_epoch: Option<i32>,
        now_ms: i64,
    ) -> Result<AppendInfo, ReplicaError> {
        let bytes = batch.size_bytes();
        let appended = self.try_append(batch, origin, acks, loaded_epoch, now_ms);

        let error = appended.as_ref().err().map(ReplicaError::code);
        self.traffic.produced(bytes, error);
        if let Err(error) = &appended {
            self.record_failed_write(error);
        }
        appended
    }

    /// Appends the batch, raises the high watermark and wakes the waiting requests.
    fn try_append(
        &self,
        batch: ValidBatch,
        origin: AppendOrigin,
        acks: Acks,
        loaded_epoch: Option<i32>,
        now_ms: i64,
    ) -> Result<AppendInfo, ReplicaError> {
        let role = self.role.read();
        let leadership = role.leadership()?;
        if loaded_epoch.is_some_and(|epoch| epoch < leadership.consecutive_since) {
            return Err(ReplicaError::NotLeader);
        }

        let log = self.log.load();
        if acks == Acks::All {
            leadership.check_min_isr(&log)?;
        }

        // Waiting readers receive the batch from memory. The append consumes it, so clone it first.
        let shared_batch = self.waiters.is_watched().then(|| batch.clone());
        let info = log.append_as_leader(batch, leadership.epoch, origin, now_ms)?;
        debug_assert_eq!(
            info.leader_epoch, leadership.epoch,
            "a leader must append in its own epoch"
        );
        if !leadership.is_only_replica {
            // Save the log end offset. After a crash, it shows whether the log is still complete,
            // which matters only in an election among several replicas.
            log.record_end();
        }

        let has_advanced = self.raise_high_watermark(leadership);
        let new_batch =
            shared_batch.and_then(|batch| self.for_readers(batch, &info, leadership.epoch));
        drop(role);

        let change = Change {
            is_append: true,
            batch: new_batch.as_ref(),
            high_watermark: has_advanced.then(|| log.high_watermark()),
        };
        let has_woken = self.waiters.wake_for(change);
        if has_woken {
            // Tokio runs a woken task on this thread next. If this request goes on to write to
            // another disk, which may hang, that task must first be released to other threads.
            self.threads.dir_io.record_woken(log.dir_id());
        }

        Ok(info)
    }

    /// Returns the guard for the first batch of a producer's transaction in this partition, or
    /// `None` if the log already contains data of the transaction. Must be called before the
    /// coordinator verifies that the transaction is open.
    pub fn start_verification(
        self: &Arc<Self>,
        start: TransactionStart,
        now_ms: i64,
    ) -> SubmittedJob<Result<Option<VerificationGuard>, ReplicaError>> {
        let partition = self.clone();
        self.run_in_dir_queue(move || {
            let role = partition.role.read();
            role.leadership()?;
            Ok(partition.log.load().start_verification(&start, now_ms)?)
        })
    }

    /// Makes an append durable if `flush.messages` requires it. Concurrent appends share one sync.
    /// The sync is requested immediately, even if the future is polled later.
    pub fn sync_if_required(
        self: &Arc<Self>,
        info: &AppendInfo,
    ) -> impl Future<Output = Result<(), ReplicaError>> + Send + use<> {
        let round = if info.flush_due {
            Some(self.request_sync())
        } else {
            None
        };
        self.clone().wait_synced(round, info.last_offset + 1)
    }

    /// Makes all records durable if the partition has no other replica.
    pub fn sync_if_only_replica(
        self: &Arc<Self>,
    ) -> impl Future<Output = Result<(), ReplicaError>> + Send + use<> {
        let is_only_replica = self
            .role
            .read_briefly()
            .leadership()
            .is_ok_and(|leadership| leadership.is_only_replica);
        let end = self.log.load().log_end_offset();

        let round = if is_only_replica {
            Some(self.request_sync())
        } else {
            None
        };
        self.clone().wait_synced(round, end)
    }

    /// Requests a sync of all records in the log, and returns the round that will run it.
    fn request_sync(self: &Arc<Self>) -> Round {
        let round = self.commits.request_round();
        // If a round is already running or queued, its sync thread also schedules this one.
        if round.is_first {
            self.threads.syncers.submit(self.clone());
        }
        round
    }

    /// Waits for `round`, if a sync was requested. Fails if the records before `end` are not
    /// durable afterwards.
    async fn wait_synced(
        self: Arc<Self>,
        round: Option<Round>,
        end: i64,
    ) -> Result<(), ReplicaError> {
        let Some(round) = round else { return Ok(()) };

        self.commits.wait(round).await;
        if self.log.load().recovery_point() >= end {
            return Ok(());
        }

        // The append is still not on disk. Either this node is no longer the leader and the
        // records may have been truncated, or the sync has failed.
        self.role.read_briefly().leadership()?;
        Err(ReplicaError::Offline)
    }

    /// Runs one sync for all waiting appends and raises the high watermark. Returns true if another
    /// sync is requested. Blocks.
    pub(super) fn sync_round(&self) -> bool {
        self.commits.start_round();
        self.sync();
        self.commits.end()
    }

    /// Syncs the log and raises the high watermark. Blocks.
    pub(crate) fn sync(&self) {
        if let Err(error) = self.log().flush() {
            tracing::error!(
                partition = %self.name,
                %error,
                "fsync failed; durable writes are not acknowledged"
            );
            // A sync also writes files, so it can fail on a full disk.
            self.record_failed_write(&error.into());
        }

        if let Role::Leader(leadership) = &*self.role.read() {
            self.raise_high_watermark(leadership);
        }
        self.waiters.wake();
    }

    /// Raises the high watermark after a configuration change. A new `min.insync.replicas` may
    /// permit this, and there may be no later append or fetch that would do it.
    pub(super) fn settings_changed(&self) {
        let role = self.role.read_briefly();
        let has_advanced = match role.leadership() {
            Ok(leadership) => self.raise_high_watermark(leadership),
            Err(_) => false,
        };
        drop(role);

        if has_advanced {
            self.waiters.wake();
        }
    }

    /// Raises the high watermark as far as the ISR and the leader's own log permit. Records that
    /// must be durable before they are visible count after their sync. Returns true if it has
    /// changed.
    fn raise_high_watermark(&self, leadership: &Leadership) -> bool {
        let log = self.log.load();
        if leadership.is_only_replica {
            return self.set_high_watermark_nonblocking(&log, log.replicated_end());
        }

        // The ISR stays locked until the high watermark is raised; see `Leadership::isr`.
        let isr = leadership.isr.lock();
        let leader_end = LeaderEnd {
            log_end: log.log_end_offset(),
            settled: log.replicated_end(),
        };
        let min_insync_replicas = log.setting(|config| config.min_insync_replicas);
        let allowed = isr.high_watermark(leader_end, min_insync_replicas, &self.cluster.now());

        match allowed {
            Some(to) => self.set_high_watermark_nonblocking(&log, to),
            None => false,
        }
    }

    /// Sets the high watermark to `to` if that is higher, and returns whether it has changed.
    ///
    /// Never waits for the disk. The caller may be a runtime thread that handles a follower's
    /// fetch, while an append whose disk hangs holds the log's lock.
    fn set_high_watermark_nonblocking(&self, log: &Arc<Log>, to: i64) -> bool {
        let before = log.high_watermark();
        let raised = log.raise_high_watermark_without_lock(to);

        // While transactions are open, the last stable offset needs an update of its own. That
        // requires the log's lock, so the update is queued if the lock is not free soon.
        if !raised.is_last_stable_current {
            let is_updated = log.try_advance_last_stable_offset(LOCK_WAIT_MAX);
            if !is_updated {
                self.queue_last_stable_offset_update(log);
            }
        }

        raised.high_watermark > before
    }

    /// Advances the last stable offset in the I/O queue, which may wait for the log's lock.
    fn queue_last_stable_offset_update(&self, log: &Arc<Log>) {
        let log = log.clone();
        let waiters = self.waiters.clone();
        let dir_io = &self.threads.dir_io;
        dir_io.queue_detached(log.dir_id(), &self.queued_jobs, move || {
            log.advance_last_stable_offset();
            waiters.wake();
        });
    }

    /// Whether all in-sync replicas have the appended records and everything before them.
    pub fn is_committed(&self, appended: &AppendInfo) -> Result<bool, ErrorCode> {
        let role = self.role.read_briefly();
        let leadership = role.leadership().map_err(|error| error.code())?;
        if appended.leader_epoch < leadership.since {
            // Another node was the leader in between and may have replaced the records.
            return Err(ErrorCode::NotLeaderOrFollower);
        }

        let log = self.log.load();
        if log.high_watermark() <= appended.last_offset {
            return Ok(false);
        }
        if log.has_dropped(appended) {
            // As after a truncation, the producer must send the records again.
            return Err(ErrorCode::NotLeaderOrFollower);
        }
        if leadership.is_only_replica {
            return Ok(true);
        }

        // The ISR may have shrunk since the append. The records are then committed, but on fewer
        // replicas than required.
        let isr = leadership.isr.lock();
        let min_insync_replicas = log.setting(|config| config.min_insync_replicas);
        match isr.check_min_isr_after_append(min_insync_replicas) {
            Ok(()) => Ok(true),
            Err(_) => Err(ErrorCode::NotEnoughReplicasAfterAppend),
        }
    }

    /// Waits until all in-sync replicas have the appended records and everything before them.
    pub async fn wait_committed(
        &self,
        appended: &AppendInfo,
        deadline: Instant,
    ) -> Result<(), ErrorCode> {
        if self.is_committed(appended)? {
            return Ok(());
        }

        // Check again after the registration, so that no wakeup is lost.
        let waiter = Arc::new(Notify::new());
        let _registration = self.waiters.register_commit(&waiter, appended.last_offset);
        while !self.is_committed(appended)? {
            let woken = tokio::time::timeout_at(deadline, waiter.notified()).await;
            if woken.is_err() {
                return Err(ErrorCode::RequestTimedOut);
            }
        }
        Ok(())
    }

    /// Wakes `waiter` whenever the log end offset, the high watermark or the leadership changes.
    pub fn register(&self, waiter: &Arc<Notify>) -> Registration {
        self.waiters.register(waiter)
    }

    /// Returns the current version. A read after this call shows all changes up to that version.
    pub fn version(&self) -> PartitionVersion {
        self.waiters.version()
    }

    /// Reports a change after `version` to `watcher`, with the number `slot`, unless the
    /// registration is dropped before.
    pub fn watch(
        &self,
        watcher: &Arc<PartitionWatcher>,
        slot: usize,
        version: PartitionVersion,
    ) -> Registration {
        self.waiters.watch(watcher, slot, version)
    }

    /// Returns the state of the producers that have written to this partition.
    pub fn active_producers(self: &Arc<Self>) -> SubmittedJob<Vec<ProducerSummary>> {
        let partition = self.clone();
        self.run_in_dir_queue(move || partition.log.load().active_producers())
    }

    /// Runs a lookup in the log on a blocking thread. Lookups that decompress batches are limited
    /// in number.
    pub async fn cold_read<T: Send + 'static>(
        &self,
        lookup: impl FnOnce(&Log) -> T + Send + 'static,
    ) -> Option<T> {
        let log = self.log();
        let dir = log.dir_id();
        self.threads
            .dir_io
            .cold_read(dir, move || lookup(&log))
            .await
    }

    /// Runs `work` through the I/O queue of the log directory. Required for everything that takes
    /// the log's lock, because an append may hold that lock while it waits for the disk.
    pub(super) fn run_in_dir_queue<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> SubmittedJob<T> {
        let dir = self.log.load().dir_id();
        self.threads.dir_io.run(dir, &self.queued_jobs, work)
    }

    /// Like [`Self::run_in_dir_queue`], but never runs on the current thread. For work that always
    /// waits for the disk, and for tasks that other tasks wait for.
    pub(crate) fn queue<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Queued<T> {
        let dir = self.log.load().dir_id();
        self.threads.dir_io.queue(dir, &self.queued_jobs, work)
    }
}

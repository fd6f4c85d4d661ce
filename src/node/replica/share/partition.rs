//! Share partition: one partition for one share group, on the partition's leader. It connects the
//! state machine of [`super::records`] to a log, a clock, a coordinator and a dead-letter queue.
//!
//! A share partition is first `Loading`, then `Active`, and finally `Ended`. Later requests then
//! create a new one ([`super::partitions`]). It ends when:
//!
//! - its state cannot be loaded (`load_state`);
//! - its leader epoch ends, or one of its tasks panics (`retire`);
//! - the coordinator reports that the state was changed elsewhere (`end_write`);
//! - the group has no members left on this node (`leave`). With pending writes, it is *abandoned*
//!   first, and ends after the last of them (`end_write`) or when the dead-letter queue takes too
//!   long (`end_if_queue_is_slow`).
//!
//! A *write* persists changes of the delivery state in the share coordinator. Writes are numbered,
//! and one is in flight at a time. A request that has made a change waits for the write with the
//! number that the state machine has returned. A record in the state `Archiving` must be copied to
//! the group's dead-letter queue (KIP-1191) before it is archived.
//!
//! The lock of `state` is held during computations, but never while the log is read or the state is
//! written. Therefore two members may read the same records; the first one acquires them.

use std::ops::DerefMut;
use std::panic::AssertUnwindSafe;
use std::sync::{Arc, Weak};
use std::time::Duration;

use futures::FutureExt;
use futures::future::BoxFuture;
use ottla_base::{Clock, ErrorCode, poison};
use ottla_config::ShareOffsetReset;
use ottla_storage::Log;
use parking_lot::Mutex;
use tokio::sync::{Notify, oneshot};
use tokio::time::sleep;

use super::acknowledge::{AcknowledgedBatch, InvalidAcknowledgement};
use super::acquire::{AcquireRequest, AcquiredRecords, LogBatch};
use super::dead_letters::{DeadLetterQueues, DeadLetters};
use super::partitions::SharePartitions;
use super::records::Records;
use super::settings::ShareSettings;
use super::states::{SharePartitionKey, ShareState, ShareStateChange, ShareStates};
use crate::error::ReplicaError;
use crate::partition::Partition;
use crate::partition::purgatory::{Purgatory, Registration};
use crate::share::offset_ranges::DeadLetterRange;

/// How long a share partition without members waits for its write to the dead-letter queue. Retries
/// can take minutes, and an administrator may meanwhile delete the group or change its offsets.
const DEAD_LETTER_WAIT: Duration = Duration::from_secs(1);

/// The delivery of one partition's records to the members of one share group.
pub struct SharePartition {
    key: SharePartitionKey,
    /// A weak reference, so that the files of a deleted partition are closed even if share groups
    /// have read it.
    partition: Weak<Partition>,
    leader_epoch: i32,

    coordinator: Arc<dyn ShareStates>,
    dead_letters: Arc<dyn DeadLetterQueues>,
    clock: Arc<dyn Clock>,
    /// Registry from which this share partition is removed when it ends.
    registry: Weak<SharePartitions>,

    state: Mutex<State>,
    /// Fetches that wait for the load to finish or for released records.
    waiters: Arc<Purgatory>,
}

/// Lifecycle of a share partition.
enum State {
    /// The state was requested from the coordinator and has not arrived yet.
    Loading,
    Active(Active),
    /// No more records are acquired or acknowledged. Contains the reason.
    Ended(ErrorCode),
}

/// A share partition whose state is loaded.
struct Active {
    records: Records,
    /// The epoch of the loaded state. The coordinator rejects writes with it once the state has
    /// been initialized again.
    state_epoch: i32,
    /// Settings from the latest request.
    settings: ShareSettings,
    /// Requests that wait until their changes are persisted.
    write_waiters: Vec<WriteWaiter>,
    /// Time at which the expiry task checks the locks, if one is running. A task that was scheduled
    /// for another time has been replaced, and ends when it wakes up.
    next_expiry_check_ms: Option<i64>,
    /// The group has no members left on this node. The share partition ends after the last write.
    is_abandoned: bool,
}

impl Active {
    /// Sends the result of write `number` to the requests that wait for it.
    fn notify_write_waiters(&mut self, number: u64, result: Result<(), ErrorCode>) {
        for waiter in self
            .write_waiters
            .extract_if(.., |waiter| waiter.number == number)
        {
            let _ = waiter.sender.send(result);
        }
    }
}

/// A request that waits for a write to the coordinator.
struct WriteWaiter {
    /// Number of the write.
    number: u64,
    sender: oneshot::Sender<Result<(), ErrorCode>>,
}

/// Receives the result of a write to the coordinator.
type WriteReceiver = oneshot::Receiver<Result<(), ErrorCode>>;

/// Reason why an acknowledgement is rejected.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum AcknowledgeError {
    #[error(transparent)]
    Refused(#[from] InvalidAcknowledgement),
    #[error("Failed to persist the acknowledgement state: {0}.")]
    Unwritten(ErrorCode),
}

impl AcknowledgeError {
    pub fn code(self) -> ErrorCode {
        match self {
            Self::Refused(refusal) => refusal.code(),
            Self::Unwritten(error) => error,
        }
    }
}

impl SharePartition {
    /// Creates a share partition and starts loading its state from the coordinator.
    pub(super) fn load(
        key: SharePartitionKey,
        partition: &Arc<Partition>,
        leader_epoch: i32,
        settings: ShareSettings,
        registry: &Arc<SharePartitions>,
    ) -> Arc<Self> {
        let share = Arc::new(Self {
            key,
            partition: Arc::downgrade(partition),
            leader_epoch,
            coordinator: Arc::clone(&registry.states),
            dead_letters: Arc::clone(&registry.dead_letters),
            clock: Arc::clone(&registry.clock),
            registry: Arc::downgrade(registry),
            state: Mutex::new(State::Loading),
            waiters: Arc::default(),
        });

        share.spawn(Arc::clone(&share).load_state(settings));
        share
    }

    pub fn key(&self) -> &SharePartitionKey {
        &self.key
    }

    /// Wakes `waiter` when more records may be available: after an append or a release.
    pub fn register(&self, waiter: &Arc<Notify>) -> (Registration, Option<Registration>) {
        let partition = self.partition.upgrade();
        let appended = partition.map(|partition| partition.register(waiter));
        (self.waiters.register(waiter), appended)
    }

    /// Whether this share partition can still serve requests.
    pub(super) fn is_current(&self) -> bool {
        self.led_partition().is_ok() && !matches!(*self.lock_state(), State::Ended(_))
    }

    /// Returns the partition if this node still leads it in the same leader epoch.
    pub(super) fn led_partition(&self) -> Result<Arc<Partition>, ErrorCode> {
        match self.partition.upgrade() {
            Some(partition) if partition.check_leader(self.leader_epoch).is_ok() => Ok(partition),
            // Share fetches contain no leader epoch, so FENCED_LEADER_EPOCH does not apply. With
            // NOT_LEADER_OR_FOLLOWER, the client refreshes its metadata.
            _ => Err(ErrorCode::NotLeaderOrFollower),
        }
    }

    /// Prepares a fetch: applies its settings and the current log start offset. Returns the offset
    /// from which to read, or `None` if no records can be acquired now.
    pub fn next_read_offset(&self, settings: &ShareSettings) -> Result<Option<i64>, ErrorCode> {
        let log_start = self.led_partition()?.log().log_start_offset();

        match &mut *self.lock_state() {
            State::Loading => Ok(None),
            // Return no records instead of this error, which share consumers treat as fatal. The
            // next fetch creates a new share partition, which loads the state again.
            State::Ended(ErrorCode::CoordinatorNotAvailable) => Ok(None),
            State::Ended(error) => Err(*error),
            State::Active(active) => {
                // A fetch shows that the group has a member again, which cancels a pending `leave`.
                active.is_abandoned = false;
                active.settings = *settings;
                active.records.log_starts_at(log_start);
                Ok(active.records.next_read_offset(settings))
            }
        }
    }

    /// Acquires the available records in `batches`, which contains the batches of the log starting
    /// at offset `from`.
    pub fn acquire(
        self: &Arc<Self>,
        request: &AcquireRequest,
        settings: &ShareSettings,
        from: i64,
        batches: &[LogBatch],
    ) -> Vec<AcquiredRecords> {
        let mut state = self.lock_state();
        let State::Active(active) = &mut *state else {
            return Vec::new();
        };

        active.settings = *settings;
        let acquired = active.records.acquire(request, settings, from, batches);
        self.watch_locks(active);
        acquired
    }

    /// Applies a member's acknowledgements. The future resolves when they are persisted.
    pub fn acknowledge(
        self: &Arc<Self>,
        member: &str,
        batches: &[AcknowledgedBatch],
        settings: &ShareSettings,
    ) -> impl Future<Output = Result<(), AcknowledgeError>> + Send + use<> {
        // The acknowledgements are applied now, even if the caller never polls the future.
        let applied = self.apply_acknowledgements(member, batches, settings);

        async move {
            match applied? {
                Some(written) => wait_written(written)
                    .await
                    .map_err(AcknowledgeError::Unwritten),
                None => Ok(()),
            }
        }
    }

    /// Applies acknowledgements and starts their write. Returns `None` if they need none.
    fn apply_acknowledgements(
        self: &Arc<Self>,
        member: &str,
        batches: &[AcknowledgedBatch],
        settings: &ShareSettings,
    ) -> Result<Option<WriteReceiver>, AcknowledgeError> {
        let mut state = self.lock_state();
        let active = match &mut *state {
            State::Active(active) => active,
            // Acquisitions are not persisted, so no member holds a record before the load has
            // ended.
            State::Loading => return Err(InvalidAcknowledgement::NotHeld.into()),
            State::Ended(error) => return Err(AcknowledgeError::Unwritten(*error)),
        };

        active.settings = *settings;
        let now_ms = self.clock.monotonic_ms();
        let Some(number) = active
            .records
            .acknowledge(member, batches, settings, now_ms)?
        else {
            return Ok(None);
        };
        Ok(Some(self.request_write(active, number)))
    }

    /// Releases the records of a member that has left. The future resolves when other members can
    /// acquire them.
    pub fn release(self: &Arc<Self>, member: &str) -> impl Future<Output = ()> + Send + use<> {
        let written = match &mut *self.lock_state() {
            State::Active(active) => {
                let settings = active.settings;
                let write = active.records.release(member, &settings);
                write.map(|number| self.request_write(active, number))
            }
            _ => None,
        };

        async move {
            if let Some(written) = written {
                // Ignore errors: if the write fails, the records become available when their locks
                // expire.
                let _ = wait_written(written).await;
            }
        }
    }

    /// Ends the share partition when the group has no members left on this node. An administrator
    /// may then change the group's offsets, so members that return must load the state from the
    /// coordinator again. Returns false if a write must finish first.
    pub(super) fn leave(self: &Arc<Self>) -> bool {
        let mut state = self.lock_state();
        if let State::Active(active) = &mut *state
            && !active.records.has_no_pending_writes()
        {
            if !active.is_abandoned {
                active.is_abandoned = true;
                self.spawn(Arc::clone(self).end_if_queue_is_slow());
            }
            return false;
        }

        *state = State::Ended(ErrorCode::NotLeaderOrFollower);
        true
    }

    /// Ends a share partition without members that still waits for the dead-letter queue. The
    /// records keep their state, so the next load writes them again.
    async fn end_if_queue_is_slow(self: Arc<Self>) {
        loop {
            sleep(DEAD_LETTER_WAIT).await;

            let state = self.lock_state();
            let State::Active(active) = &*state else {
                return;
            };
            if !active.is_abandoned {
                return;
            }
            // A write to the coordinator is always awaited; only the queue is given up.
            if active.records.is_writing_dead_letters() {
                break;
            }
        }

        self.retire_and_remove();
    }

    /// Locks the state. A panic under this lock ends the share partition, so the next request loads
    /// the stored state.
    fn lock_state(&self) -> impl DerefMut<Target = State> {
        poison::on_panic(self.state.lock(), move |state: &mut State| {
            *state = State::Ended(ErrorCode::NotLeaderOrFollower);
            self.waiters.wake();
        })
    }

    /// Starts a task of this share partition. If the task panics, the share partition ends.
    fn spawn(self: &Arc<Self>, task: impl Future<Output = ()> + Send + 'static) {
        let share = Arc::clone(self);
        let task = AssertUnwindSafe(task).catch_unwind().map(move |result| {
            if result.is_err() {
                tracing::error!(
                    group_id = %share.key.group_id,
                    partition = ?share.key.partition,
                    "share partition panicked; unloading it"
                );
                share.retire_and_remove();
            }
        });
        tokio::spawn(task.boxed());
    }

    fn retire_and_remove(self: &Arc<Self>) {
        self.retire();
        if let Some(registry) = self.registry.upgrade() {
            registry.remove(self);
        }
    }

    /// Ends this share partition after its leader epoch has ended or a new one has replaced it.
    pub(super) fn retire(&self) {
        *self.lock_state() = State::Ended(ErrorCode::NotLeaderOrFollower);
        self.waiters.wake();
    }

    /// Reads the state from the coordinator. Afterwards, the share partition is active or has
    /// ended.
    async fn load_state(self: Arc<Self>, settings: ShareSettings) {
        let read = self
            .coordinator
            .clone()
            .read(self.key.clone(), self.leader_epoch);
        let loaded = match read.await {
            Ok(stored) => self.restore(&stored, settings).await,
            Err(error) => Err(member_error(error)),
        };
        if let Err(error) = &loaded
            && let Some(registry) = self.registry.upgrade()
        {
            registry.log_failed_load(&self.key, *error);
        }

        // The share partition may have ended during the load.
        let mut state = self.lock_state();
        if matches!(*state, State::Loading) {
            *state = match loaded {
                Ok(active) => State::Active(active),
                Err(error) => State::Ended(error),
            };
        }

        // The previous leader may have left records in the state `Archiving`.
        if let State::Active(active) = &mut *state {
            self.write_dead_letters(active);
        }
        drop(state);

        self.waiters.wake();
    }

    /// Builds the in-memory state from the coordinator's.
    async fn restore(
        &self,
        stored: &ShareState,
        settings: ShareSettings,
    ) -> Result<Active, ErrorCode> {
        // The start offset is -1 if it was never set for this group.
        let start = if stored.start_offset >= 0 {
            stored.start_offset
        } else {
            let partition = self.led_partition()?;
            let now_ms = self.clock.now_ms();
            first_offset(&partition, settings.offset_reset, now_ms)
                .await
                .map_err(|error| error.code())?
        };

        let records =
            Records::load(start, stored, &settings).ok_or(ErrorCode::UnknownServerError)?;
        Ok(Active {
            records,
            state_epoch: stored.state_epoch,
            settings,
            write_waiters: Vec::new(),
            next_expiry_check_ms: None,
            is_abandoned: false,
        })
    }

    /// Starts a task that releases records when their acquisition locks expire, unless a running
    /// task wakes up in time for the earliest lock.
    fn watch_locks(self: &Arc<Self>, active: &mut Active) {
        let Some(next_ms) = active.records.next_expiry_ms() else {
            return;
        };

        let is_watched = active
            .next_expiry_check_ms
            .is_some_and(|check_ms| check_ms <= next_ms);
        if !is_watched {
            active.next_expiry_check_ms = Some(next_ms);
            self.spawn(Arc::clone(self).expire_locks(next_ms));
        }
    }

    /// The expiry task: sleeps until the earliest acquisition lock expires, releases its records,
    /// and repeats.
    async fn expire_locks(self: Arc<Self>, mut next_ms: i64) {
        loop {
            // Sleep even if the time has passed, so that the loop always yields.
            let wait_ms = next_ms.saturating_sub(self.clock.monotonic_ms()).max(1);
            sleep(Duration::from_millis(wait_ms.unsigned_abs())).await;
            match self.expire(next_ms) {
                Some(later_ms) => next_ms = later_ms,
                None => return,
            }
        }
    }

    /// Releases records with expired locks, for the task that was scheduled for `check_ms`. Returns
    /// the time of its next check, or `None` if the task must end.
    ///
    /// The task ends if no locks are left, or if another task has replaced it. That happens when
    /// the group's lock duration is reduced: a new lock then expires before `check_ms`, and
    /// `watch_locks` starts a task for the earlier time.
    fn expire(self: &Arc<Self>, check_ms: i64) -> Option<i64> {
        let mut state = self.lock_state();
        let State::Active(active) = &mut *state else {
            return None;
        };
        let is_replaced = active.next_expiry_check_ms != Some(check_ms);
        if is_replaced {
            return None;
        }

        let now_ms = self.clock.monotonic_ms();
        let has_expired = active.records.expire(now_ms, &active.settings);
        self.start_write(active);

        let next_ms = active.records.next_expiry_ms();
        active.next_expiry_check_ms = next_ms;
        drop(state);

        if has_expired {
            self.waiters.wake();
        }
        next_ms
    }

    /// Starts a write if none is in flight, and returns a receiver for the result of write
    /// `number`.
    fn request_write(self: &Arc<Self>, active: &mut Active, number: u64) -> WriteReceiver {
        let (sender, receiver) = oneshot::channel();
        active.write_waiters.push(WriteWaiter { number, sender });
        self.start_write(active);
        receiver
    }

    /// Sends pending changes to the coordinator. If a write is in flight, they wait until it
    /// finishes.
    fn start_write(self: &Arc<Self>, active: &mut Active) {
        let Some(write) = active.records.take_write() else {
            return;
        };

        let change = ShareStateChange {
            state_epoch: active.state_epoch,
            leader_epoch: self.leader_epoch,
            start_offset: write.start_offset,
            delivery_complete_count: write.delivery_complete_count,
            batches: write.batches,
        };
        let response = self.coordinator.clone().write(self.key.clone(), change);
        self.spawn(Arc::clone(self).await_write(write.number, response));
    }

    /// Waits for the coordinator's response to a write, and applies it.
    async fn await_write(
        self: Arc<Self>,
        number: u64,
        response: BoxFuture<'static, Result<(), ErrorCode>>,
    ) {
        let result = response.await.map_err(member_error);

        let has_ended = self.end_write(number, result);
        if has_ended && let Some(registry) = self.registry.upgrade() {
            registry.remove(&self);
        }
        self.waiters.wake();
    }

    /// Completes a write and notifies the waiting requests. Returns true if the share partition has
    /// ended.
    fn end_write(self: &Arc<Self>, number: u64, result: Result<(), ErrorCode>) -> bool {
        let mut state = self.lock_state();
        let State::Active(active) = &mut *state else {
            return false;
        };

        active.records.written(number, result.is_ok());
        active.notify_write_waiters(number, result);

        if let Err(error) = result
            && means_outdated_state(error)
        {
            *state = State::Ended(error);
            return true;
        }

        // Start the work that has waited for this write. If the write has failed, its
        // acknowledgements are void and the members still hold the records, so these locks must be
        // watched again.
        self.start_write(active);
        self.write_dead_letters(active);
        self.watch_locks(active);

        let has_ended = active.is_abandoned && active.records.has_no_pending_writes();
        if has_ended {
            *state = State::Ended(ErrorCode::NotLeaderOrFollower);
        }
        has_ended
    }

    /// Sends records to the dead-letter queue. If such a write is in flight, they wait until it
    /// finishes.
    fn write_dead_letters(self: &Arc<Self>, active: &mut Active) {
        if let Some(ranges) = active.records.take_dead_letters() {
            self.spawn(Arc::clone(self).archive(ranges));
        }
    }

    /// Writes records to the dead-letter queue, and then archives them.
    async fn archive(self: Arc<Self>, ranges: Vec<DeadLetterRange>) {
        if let Ok(source) = self.led_partition() {
            let letters = DeadLetters {
                group_id: self.key.group_id.clone(),
                source,
                leader_epoch: self.leader_epoch,
                ranges,
            };
            self.dead_letters.clone().write(letters).await;
        }

        if self.led_partition().is_err() {
            // The write may have stopped early. The records keep their state, so that the next
            // leader writes them.
            self.retire_and_remove();
        } else if let State::Active(active) = &mut *self.lock_state() {
            active.records.dead_letters_written();
            self.start_write(active);
            self.write_dead_letters(active);
        }
    }
}

/// Returns the start offset of a group without a stored one, according to its reset strategy.
async fn first_offset(
    partition: &Arc<Partition>,
    reset: ShareOffsetReset,
    now_ms: i64,
) -> Result<i64, ReplicaError> {
    let log = partition.log();
    match reset {
        ShareOffsetReset::Earliest => Ok(log.log_start_offset()),
        ShareOffsetReset::Latest => checked_high_watermark(partition, &log),
        ShareOffsetReset::ByDuration { duration_ms } => {
            let end = checked_high_watermark(partition, &log)?;
            let since_ms = now_ms.saturating_sub(duration_ms);
            let found = partition.offset_for_timestamp(since_ms).await?;

            // Start at the high watermark if no record is recent enough, or if the first such
            // record is not committed yet.
            Ok(found.map_or(end, |found| found.offset.min(end)))
        }
    }
}

/// Returns the high watermark. Fails while that of a new leader may still be behind that of the
/// previous one, because the group would start too early.
fn checked_high_watermark(partition: &Partition, log: &Log) -> Result<i64, ReplicaError> {
    partition.check_offsets_available()?;
    Ok(log.high_watermark())
}

async fn wait_written(written: WriteReceiver) -> Result<(), ErrorCode> {
    // The channel is closed without a result if the share partition has ended. The new leader does
    // not know about the acknowledgement, so the client must refresh its metadata.
    written.await.unwrap_or(Err(ErrorCode::NotLeaderOrFollower))
}

/// Converts an error of the group's coordinator to an error for the member.
fn member_error(error: ErrorCode) -> ErrorCode {
    match error {
        ErrorCode::NotCoordinator
        | ErrorCode::CoordinatorNotAvailable
        | ErrorCode::CoordinatorLoadInProgress => ErrorCode::CoordinatorNotAvailable,
        ErrorCode::GroupIdNotFound | ErrorCode::UnknownTopicOrPartition => error,
        // Another leader has loaded the state, or it was initialized again. The member refreshes
        // its metadata and retries.
        ErrorCode::FencedLeaderEpoch | ErrorCode::FencedStateEpoch => {
            ErrorCode::NotLeaderOrFollower
        }
        _ => ErrorCode::UnknownServerError,
    }
}

/// Whether the error means that the state on this node is outdated.
fn means_outdated_state(error: ErrorCode) -> bool {
    matches!(
        error,
        ErrorCode::NotLeaderOrFollower
            | ErrorCode::GroupIdNotFound
            | ErrorCode::UnknownTopicOrPartition
    )
}

//! Loop of one coordinator partition: processes commands, writes their records, and sends the
//! responses when they are committed.
//!
//! The *machine* is the coordinator's state machine, which performs no I/O. For each command or
//! expired timer, it returns an *outcome*: responses, records to append, and the action after their
//! commit. That action may be to *resume* the machine with the result of the write. A *token*
//! matches a response to its caller. The machine and its task together are a *shard*, and one
//! iteration of the loop is a *round*.
//!
//! A command passes through these queues of the [`Task`]:
//!
//! 1. `commands`: the channel from the handles.
//! 2. `pending_commands`: the task has received the command but has not passed it to the machine
//!    yet. A command that can be processed immediately skips this queue.
//! 3. `units`: the machine has handled it, and its records wait for the append of this round. A
//!    *unit* is a group of records that must go into the same batch.
//! 4. `uncommitted`: the records are in the log and wait for the high watermark.
//!
//! An *exclusive* command, such as a deletion, must see the effects of all earlier commands, and
//! runs alone. It waits until the last two queues are empty, and later commands wait until its own
//! records are committed. During both waits, the loop is *blocked*: it processes no commands, and
//! the timers wait for the queued commands.
//!
//! A caller can wait in three places, and gets an error after the commit timeout in each of them:
//!
//! - Its command is *pending* (queue 2). After a timeout, the command still runs, unless too many
//!   commands are pending.
//! - Its command is *deferred*: the machine has accepted it, but keeps it internally until another
//!   write is committed. It is in none of the queues above.
//! - Its records are *uncommitted* (queue 4), and its response is in the `delayed_responses` of
//!   their unit. After a timeout, the records may still be committed.
//!
//! The methods of the task are grouped by subject: main loop, command processing, exclusive
//! commands, write pipeline, timers of the machine, commit timeouts, and time and deadlines.

use std::collections::{HashMap, VecDeque};
use std::panic::AssertUnwindSafe;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use ottla_base::ErrorCode;
use ottla_coordinator::{AfterCommit, Machine, Now, Outcome, Token};
use ottla_storage::AppendOrigin;
use ottla_storage::batch::ValidBatch;
use ottla_storage::batch::control::EndTxn;
use ottla_tasks::{release_lifo_slot, run_blocking};
use tokio::sync::{Notify, mpsc, oneshot};
use tokio::task::yield_now;
use tokio::time::{Instant, Sleep, sleep_until};
use tracing::{error, warn};

use super::batches::{self, FailedWrite, Unit};
use super::pending_commands::PendingCommands;
use super::transaction::{self, InTransaction};
use super::{
    CoordinatorLog, Lifecycle, LoopOptions, MarkerResultSender, Phase, Queued, drain,
    send_marker_result,
};
use crate::local_markers::TxnMarker;

/// Maximum number of commands that are processed before their records are appended.
const COMMANDS_PER_ROUND_MAX: usize = 512;
/// Longest block that does not postpone the timers again. It is far below any session timeout.
const SHORT_BLOCK_MAX: Duration = Duration::from_millis(500);
/// Sleep time of a task without deadlines.
const IDLE_SLEEP: Duration = Duration::from_secs(24 * 60 * 60);
/// Number of checks per commit timeout for overdue commands that the machine has deferred.
const DEFERRED_CHECKS_PER_TIMEOUT: u32 = 8;

/// Owner of the state machine of a loaded partition.
pub(super) struct Task<M: Machine, J: CoordinatorLog> {
    machine: M,
    log: Arc<J>,
    options: LoopOptions,
    commands: mpsc::UnboundedReceiver<Queued<M>>,
    lifecycle: Arc<Lifecycle>,
    /// Origin of the machine's uptime.
    started: Instant,

    /// Notified when records may have been committed.
    log_changed: Arc<Notify>,
    _watch: J::Watch,

    /// Callers that have no response yet.
    callers: HashMap<Token, oneshot::Sender<M::Response>>,
    /// The token of the latest command.
    last_token: u64,

    /// Records to append in this round.
    units: Vec<Unit<M>>,
    /// Appended but uncommitted records, in log order.
    uncommitted: VecDeque<UncommittedWrite<M>>,
    /// Commands that were taken from `commands` but are not processed yet: the one that has woken
    /// the task, or those that wait while the loop is blocked.
    pending_commands: PendingCommands<M>,

    /// Whether the records to commit are those of an exclusive command, which blocks all later
    /// commands. Only `begin_exclusive_write` and `end_exclusive_write_if_done` change it.
    has_exclusive_write: bool,
    commands_before_timers: CommandsBeforeTimers,
    lifo_slot: LifoSlot,
}

/// Main loop: waits for an event and runs a round, until the shard is closed.
impl<M: Machine, J: CoordinatorLog> Task<M, J> {
    pub(super) fn new(
        machine: M,
        log: Arc<J>,
        options: LoopOptions,
        commands: mpsc::UnboundedReceiver<Queued<M>>,
        lifecycle: Arc<Lifecycle>,
    ) -> Self {
        let log_changed = Arc::new(Notify::new());
        Self {
            machine,
            _watch: log.watch(&log_changed),
            log,
            options,
            commands,
            lifecycle,
            started: Instant::now(),
            log_changed,
            callers: HashMap::new(),
            last_token: 0,
            units: Vec::new(),
            uncommitted: VecDeque::new(),
            pending_commands: PendingCommands::new(),
            commands_before_timers: CommandsBeforeTimers::default(),
            has_exclusive_write: false,
            lifo_slot: LifoSlot::default(),
        }
    }

    /// Serves the shard until it is closed or panics, and then fails all unanswered commands.
    pub(super) async fn run(mut self) {
        if AssertUnwindSafe(self.serve()).catch_unwind().await.is_err() {
            self.lifecycle.request_reload();
            error!(
                partition = %self.options.name,
                "coordinator panicked; reloading it from its log"
            );
        }

        for (_, sender) in self.callers.drain() {
            let _ = sender.send(M::failure(ErrorCode::NotCoordinator));
        }
        self.pending_commands.clear();
        drain(&mut self.commands).await;
    }

    async fn serve(&mut self) {
        if self.reload_if_outdated() {
            return;
        }

        let outcome = self.machine.loaded(self.now());
        self.apply_outcome(outcome);
        self.append_and_complete().await;

        let mut timer = pin!(sleep_until(self.next_deadline()));
        while self.lifecycle.phase() == Phase::Active {
            self.wait(timer.as_mut()).await;
            if !self.reload_if_outdated() {
                self.round().await;
            }
        }

        for (token, response) in self.machine.unloaded() {
            self.respond(token, response);
        }
    }

    /// Ends the shard if the machine may lack records of the log, and returns whether it has.
    fn reload_if_outdated(&self) -> bool {
        let is_outdated = self.log.has_restored_records();
        if is_outdated {
            self.lifecycle.request_reload();
            warn!(
                partition = %self.options.name,
                "repair has filled an offset gap; reloading the coordinator from its log"
            );
        }
        is_outdated
    }

    /// Sleeps until there may be work: a command, a commit, a deadline, or the end of the shard.
    async fn wait(&mut self, mut timer: Pin<&mut Sleep>) {
        // A pending command can run now, and no event would announce it.
        if !self.pending_commands.is_empty() && !self.is_blocked() {
            return;
        }

        let deadline = self.next_deadline();
        // The timer is reused, because a new or an earlier timer takes a lock that all threads
        // share. If it fires early, the round finds nothing due.
        if deadline < timer.deadline() || timer.is_elapsed() {
            timer.as_mut().reset(deadline);
        }

        tokio::select! {
            queued = self.commands.recv() => match queued {
                Some(queued) => self.receive(queued),
                // All handles have been dropped, so no more commands can arrive.
                None => self.lifecycle.close(),
            },
            () = self.log_changed.notified(), if !self.uncommitted.is_empty() => {}
            () = self.lifecycle.closed.notified() => {}
            () = timer => {}
        }
    }

    /// Stores the command that has woken the task.
    ///
    /// If the loop is blocked, the rest of the channel is moved to `pending_commands` too. Only
    /// pending commands have a deadline, and their callers must get a timeout error if the block
    /// lasts.
    fn receive(&mut self, queued: Queued<M>) {
        let was_blocked = self.is_blocked();
        let deadline = self.new_deadline();
        self.pending_commands.push_back(queued, deadline);

        if was_blocked {
            while let Ok(queued) = self.commands.try_recv() {
                self.pending_commands.push_back(queued, deadline);
            }
        }
    }

    /// Processes the available commands and the expired timers, and appends their records.
    async fn round(&mut self) {
        self.process_commands().await;
        if !self.units.is_empty() {
            // Other tasks can now submit the requests that they have already received, so that
            // their records go into the same batch. A task that a response has woken also runs.
            yield_now().await;
            self.lifo_slot.record_yield();
            self.process_commands().await;
        }

        self.expire_timers_after_queued_commands();
        self.append_and_complete().await;

        self.time_out_callers();
    }
}

/// Command processing: passes commands to the machine in order of arrival, and sends responses.
impl<M: Machine, J: CoordinatorLog> Task<M, J> {
    async fn process_commands(&mut self) {
        for _ in 0..COMMANDS_PER_ROUND_MAX {
            let Some(queued) = self.take_command() else {
                break;
            };
            self.commands_before_timers.record_command();
            self.handle(queued).await;
        }
    }

    /// Takes the next command if it may be processed now.
    fn take_command(&mut self) -> Option<Queued<M>> {
        if self.is_blocked() {
            return None;
        }
        if let Some(next) = self.pending_commands.pop_front() {
            return Some(next);
        }

        let next = self.commands.try_recv().ok()?;
        if self.must_wait_for_commits(&next) {
            // As the first pending command, it blocks the loop until the earlier records are
            // committed.
            let deadline = self.new_deadline();
            self.pending_commands.push_back(next, deadline);
            return None;
        }
        Some(next)
    }

    async fn handle(&mut self, queued: Queued<M>) {
        let is_exclusive = is_exclusive(&queued);
        debug_assert!(
            !(is_exclusive && self.has_records_to_commit()),
            "an exclusive command must wait until all earlier records are committed"
        );

        // The deferred commands may write records, which an exclusive command must not overlap.
        if !is_exclusive {
            self.run_ready_commands();
        }

        match queued {
            Queued::Command {
                command,
                transaction,
                sender,
            } => {
                let outcome = self.run_command(command, sender);
                self.apply_outcome_in(transaction, outcome);
            }
            Queued::EndTransaction { marker, sender } => self.end_transaction(marker, sender).await,
            Queued::AdvanceTimers(by) => {
                // An earlier start increases the uptime, by which the machine measures its timers.
                self.started = self.started.checked_sub(by).unwrap_or(self.started);
                self.expire_timers();
            }
        }

        if is_exclusive {
            self.begin_exclusive_write();
        }
    }

    /// Runs the deferred commands whose wait has ended, so that a new command cannot overtake them.
    /// Otherwise, an old heartbeat could run after its retry, and release partitions that the
    /// member has received in the meantime.
    fn run_ready_commands(&mut self) {
        while let Some(outcome) = self.machine.run_ready(self.now()) {
            self.apply_outcome(outcome);
        }
    }

    /// Passes a command to the machine, and registers its caller for the response.
    fn run_command(
        &mut self,
        command: M::Command,
        sender: Option<oneshot::Sender<M::Response>>,
    ) -> Outcome<M> {
        self.last_token += 1;
        let token = Token(self.last_token);
        if let Some(sender) = sender {
            self.callers.insert(token, sender);
        }

        let now = self.now();
        if self.machine.is_long_running(&command) {
            run_blocking(|| self.machine.handle(command, token, now))
        } else {
            self.machine.handle(command, token, now)
        }
    }

    fn respond(&mut self, token: Token, response: M::Response) {
        if let Some(sender) = self.callers.remove(&token) {
            // The caller may have stopped waiting; the command has been executed anyway.
            let _ = sender.send(response);
            self.lifo_slot.record_wake();
        }
    }
}

/// Exclusive commands: decides when the loop is blocked.
impl<M: Machine, J: CoordinatorLog> Task<M, J> {
    /// Returns whether an exclusive command prevents the loop from processing commands: it waits
    /// either for the commit of its own records or for that of earlier ones.
    fn is_blocked(&self) -> bool {
        if self.has_exclusive_write {
            return true;
        }
        let next = self.pending_commands.next();
        next.is_some_and(|next| self.must_wait_for_commits(next))
    }

    fn must_wait_for_commits(&self, queued: &Queued<M>) -> bool {
        is_exclusive(queued) && self.has_records_to_commit()
    }

    /// Returns whether records of processed commands still wait for their append or their commit.
    fn has_records_to_commit(&self) -> bool {
        !self.uncommitted.is_empty() || !self.units.is_empty()
    }

    /// Blocks later commands if the exclusive command that has just run has produced records. There
    /// were no records to commit before it ran, so any such records are its own.
    fn begin_exclusive_write(&mut self) {
        self.has_exclusive_write = self.has_records_to_commit();
    }

    /// Lets later commands run again once all records are committed or have failed.
    fn end_exclusive_write_if_done(&mut self) {
        if !self.has_records_to_commit() {
            self.has_exclusive_write = false;
        }
    }
}

/// Write pipeline: the records of an outcome are queued in `units`, appended and moved to
/// `uncommitted`, and completed when the high watermark passes them. A failed write is reported to
/// its callers.
impl<M: Machine, J: CoordinatorLog> Task<M, J> {
    fn apply_outcome(&mut self, outcome: Outcome<M>) {
        self.apply_outcome_in(None, outcome);
    }

    /// Sends the responses that need no commit, and queues the records.
    fn apply_outcome_in(&mut self, transaction: Option<InTransaction>, mut outcome: Outcome<M>) {
        for (token, response) in std::mem::take(&mut outcome.responses) {
            self.respond(token, response);
        }
        // Delayed responses and the action after the commit apply only to an outcome with records.
        if outcome.records.is_empty() {
            return;
        }

        match batches::units(outcome, transaction, self.log.batch_bytes_max()) {
            Ok(units) => self.units.extend(units),
            Err(failed) => self.fail(failed),
        }
    }

    /// Appends the queued records and processes committed ones until nothing is left to do.
    async fn append_and_complete(&mut self) {
        // A machine that is resumed after a commit can return further records.
        loop {
            self.append().await;
            self.complete_committed();
            if self.units.is_empty() {
                break;
            }
        }

        self.end_exclusive_write_if_done();
    }

    /// Appends all queued records, in as few batches as possible.
    async fn append(&mut self) {
        let batch_bytes_max = self.log.batch_bytes_max();
        while !self.units.is_empty() {
            let mut units = batches::next_batch(&mut self.units, batch_bytes_max);
            let batch = batches::build(&units, self.options.codec, self.options.clock.now_ms());

            self.lifo_slot.release();
            let origin = transaction::origin(units.first().and_then(|unit| unit.transaction));
            let appended = match ValidBatch::trusted(&batch) {
                Ok(batch) => append_if_active(&*self.log, &self.lifecycle, batch, origin).await,
                Err(_) => Err(ErrorCode::UnknownServerError),
            };

            match appended {
                Ok(first_offset) => self.add_uncommitted(units, first_offset),
                Err(error) => {
                    batches::take_continuation(&mut units, &mut self.units);
                    self.fail_units(units, client_error(error));
                }
            }
        }
    }

    fn add_uncommitted(&mut self, units: Vec<Unit<M>>, mut first_offset: i64) {
        let deadline = self.new_deadline();
        for unit in units {
            let write = UncommittedWrite {
                content: WriteContent::Records(unit),
                first_offset,
                deadline,
            };
            first_offset = write.next_offset();
            self.uncommitted.push_back(write);
        }
    }

    /// Appends a transaction marker. It must follow the records of its transaction, so those are
    /// appended first.
    async fn end_transaction(&mut self, marker: TxnMarker, sender: Option<MarkerResultSender>) {
        self.append().await;

        self.lifo_slot.release();
        let appended = match marker.batch(self.options.clock.now_ms()) {
            Ok(batch) => {
                append_if_active(&*self.log, &self.lifecycle, batch, marker.origin()).await
            }
            Err(error) => Err(error),
        };

        let first_offset = match appended {
            Ok(first_offset) => first_offset,
            Err(error) => {
                send_marker_result(sender, Err(client_error(error)));
                return;
            }
        };

        let write = UncommittedWrite {
            content: WriteContent::Marker {
                producer_id: marker.producer_id,
                is_commit: marker.kind == EndTxn::Commit,
                sender,
            },
            first_offset,
            deadline: self.new_deadline(),
        };
        self.uncommitted.push_back(write);
    }

    /// Completes the writes that the high watermark has passed, in log order.
    fn complete_committed(&mut self) {
        // If this node is no longer the leader, it cannot know whether the appended records will be
        // committed. The next metadata update closes the shard.
        let Ok(committed_end) = self.log.committed_end() else {
            return;
        };
        // A closed shard must not trust the high watermark. This node may have become a follower,
        // truncated the records, and become the leader again. The high watermark would then cover
        // other records at the same offsets.
        if self.lifecycle.phase() != Phase::Active {
            return;
        }

        let is_committed = |write: &mut UncommittedWrite<M>| write.next_offset() <= committed_end;
        while let Some(write) = self.uncommitted.pop_front_if(is_committed) {
            match write.content {
                WriteContent::Records(unit) => self.complete_unit(unit, write.first_offset),
                WriteContent::Marker {
                    producer_id,
                    is_commit,
                    sender,
                } => {
                    self.machine.end_transaction(producer_id, is_commit);
                    send_marker_result(sender, Ok(()));
                }
            }
        }
    }

    /// Applies committed records to the machine, and sends the responses that have waited for them.
    fn complete_unit(&mut self, unit: Unit<M>, first_offset: i64) {
        let producer_id = transaction::producer_id(unit.transaction);
        let now = self.now();

        match unit.then {
            AfterCommit::Replay => {
                for (offset, record) in (first_offset..).zip(unit.records) {
                    self.machine.replay(offset, producer_id, record, now);
                }
            }
            AfterCommit::Nothing => {}
            AfterCommit::Resume(resume) => {
                let outcome = self.machine.resume(resume, Ok(first_offset), now);
                self.apply_outcome(outcome);
            }
        }

        for (token, response) in unit.delayed_responses {
            self.respond(token, response);
        }
    }

    fn fail_units(&mut self, units: Vec<Unit<M>>, error: ErrorCode) {
        for unit in units {
            self.fail(FailedWrite {
                delayed_responses: unit.delayed_responses,
                then: unit.then,
                error,
            });
        }
    }

    /// Reports a failed write to its callers and, if it waits for the result, to the machine.
    fn fail(&mut self, write: FailedWrite<M>) {
        for (token, _) in write.delayed_responses {
            self.respond(token, M::failure(write.error));
        }

        if let AfterCommit::Resume(resume) = write.then {
            let outcome = self.machine.resume(resume, Err(write.error), self.now());
            self.apply_outcome(outcome);
        }
    }
}

/// Timers of the machine, such as session timeouts. [`CommandsBeforeTimers`] explains why the
/// queued commands run first.
impl<M: Machine, J: CoordinatorLog> Task<M, J> {
    /// Expires the timers that are due, unless commands have to run first.
    fn expire_timers_after_queued_commands(&mut self) {
        if self.is_blocked() && self.commands_before_timers.record_block() > SHORT_BLOCK_MAX {
            // More commands will queue up, so they are counted when the block has ended.
            self.commands_before_timers.reset();
            return;
        }

        let queued_count = self.commands.len() + self.pending_commands.len();
        self.commands_before_timers.count(queued_count);
        if self.commands_before_timers.is_processed() && !self.has_exclusive_write {
            self.commands_before_timers.reset();
            self.expire_timers();
        }
    }

    fn expire_timers(&mut self) {
        while let Some(outcome) = self.machine.expire(self.now()) {
            self.apply_outcome(outcome);
        }
    }
}

/// Commit timeouts: sends an error to the callers that have waited too long.
impl<M: Machine, J: CoordinatorLog> Task<M, J> {
    /// Checks the three places in which a caller can wait.
    fn time_out_callers(&mut self) {
        self.time_out_uncommitted();
        let now = Instant::now();
        self.pending_commands.time_out(now, timeout_error());
        self.time_out_deferred(now);
    }

    /// Sends a timeout error to the callers whose records are not committed in time. The records
    /// may still be committed later, so the machine replays them then; otherwise its state would
    /// differ from the log.
    fn time_out_uncommitted(&mut self) {
        let now = Instant::now();

        let mut failed_writes = Vec::new();
        for write in &mut self.uncommitted {
            if write.deadline > now || !write.must_report_timeout() {
                continue;
            }
            match &mut write.content {
                WriteContent::Records(unit) => failed_writes.push(take_timed_out(unit)),
                WriteContent::Marker { sender, .. } => {
                    send_marker_result(sender.take(), Err(timeout_error()));
                }
            }
        }

        for failed in failed_writes {
            self.fail(failed);
        }
    }

    /// Sends a timeout error to the callers whose commands the machine itself has deferred until
    /// the commit of a write, if a write is overdue.
    fn time_out_deferred(&mut self, now: Instant) {
        if !self.has_overdue_write(now) {
            return;
        }

        let timeout_ms = i64::try_from(self.options.commit_timeout.as_millis()).unwrap_or(i64::MAX);
        let cutoff_uptime_ms = self.now().uptime_ms - timeout_ms;
        for token in self.machine.deferred_before(cutoff_uptime_ms) {
            self.respond(token, M::failure(timeout_error()));
        }
    }

    fn has_overdue_write(&self, now: Instant) -> bool {
        self.uncommitted
            .front()
            .is_some_and(|oldest| oldest.deadline <= now)
    }
}

/// Time and deadlines: determines how long the loop may sleep.
impl<M: Machine, J: CoordinatorLog> Task<M, J> {
    /// Returns when the loop must run again without a command or a commit.
    fn next_deadline(&self) -> Instant {
        let deadlines = [
            self.timer_deadline(),
            self.commit_deadline(),
            self.deferred_check_deadline(),
            self.pending_commands.deadline(),
        ];
        let earliest = deadlines.into_iter().flatten().min();
        earliest.unwrap_or_else(|| Instant::now() + IDLE_SLEEP)
    }

    /// Returns when the next timer of the machine is due. While the loop is blocked, the timers
    /// wait for the queued commands.
    fn timer_deadline(&self) -> Option<Instant> {
        let uptime_ms = self.machine.next_deadline_ms()?;
        if self.is_blocked() {
            return None;
        }
        Some(self.started + Duration::from_millis(u64::try_from(uptime_ms).unwrap_or(0)))
    }

    /// Returns when the next uncommitted write must be reported as timed out.
    fn commit_deadline(&self) -> Option<Instant> {
        let write = self
            .uncommitted
            .iter()
            .find(|write| write.must_report_timeout())?;
        Some(write.deadline)
    }

    /// Returns when `time_out_deferred` must run next. The machine does not report the deadlines of
    /// its deferred commands, so the loop checks them periodically while a write is overdue.
    fn deferred_check_deadline(&self) -> Option<Instant> {
        let oldest = self.uncommitted.front()?;
        let now = Instant::now();
        (oldest.deadline <= now)
            .then(|| now + self.options.commit_timeout / DEFERRED_CHECKS_PER_TIMEOUT)
    }

    /// Returns the deadline of a command or a write that starts to wait now.
    fn new_deadline(&self) -> Instant {
        Instant::now() + self.options.commit_timeout
    }

    fn now(&self) -> Now {
        let uptime_ms = i64::try_from(self.started.elapsed().as_millis()).unwrap_or(i64::MAX);
        Now {
            wall_ms: self.options.clock.now_ms(),
            uptime_ms,
        }
    }
}

/// The commands that must be processed before the timers expire. This prevents the following:
///
/// 1. The loop is blocked for longer than a session timeout, and heartbeats queue up.
/// 2. The block ends, and the session timers are overdue.
/// 3. The timers expire first, and remove members whose heartbeats are in the queue.
///
/// The queued commands are counted once, and the timers wait until that many are processed. Later
/// commands do not count, because a steady load would then postpone the timers forever. For the
/// same reason, only a long block restarts the count.
#[derive(Default)]
struct CommandsBeforeTimers {
    /// Number of counted commands that are not processed yet; `None` until they are counted.
    remaining: Option<usize>,
    /// Start of the current block. Processing a command ends it.
    blocked_since: Option<Instant>,
}

impl CommandsBeforeTimers {
    /// Starts a count unless one is running. A full queue can also drop counted commands.
    fn count(&mut self, queued_count: usize) {
        self.remaining = Some(self.remaining.unwrap_or(usize::MAX).min(queued_count));
    }

    /// Returns how long the current block has lasted.
    fn record_block(&mut self) -> Duration {
        self.blocked_since
            .get_or_insert_with(Instant::now)
            .elapsed()
    }

    fn record_command(&mut self) {
        // A slow append can end a long block before a round has noticed its length.
        let blocked_since = self.blocked_since.take();
        if blocked_since.is_some_and(|since| since.elapsed() > SHORT_BLOCK_MAX) {
            self.reset();
        }

        if let Some(remaining) = &mut self.remaining {
            *remaining = remaining.saturating_sub(1);
        }
    }

    fn is_processed(&self) -> bool {
        self.remaining == Some(0)
    }

    fn reset(&mut self) {
        self.remaining = None;
    }
}

/// Tracks whether a response may have put the task of its caller into tokio's LIFO slot.
///
/// tokio keeps the most recently woken task in a slot of the current thread, from which other
/// threads cannot steal. An append may block this thread and thus delay the response, so the loop
/// releases the slot before each append.
#[derive(Default)]
struct LifoSlot {
    may_be_occupied: bool,
}

impl LifoSlot {
    /// Records that a response has woken the task of its caller.
    fn record_wake(&mut self) {
        self.may_be_occupied = true;
    }

    /// Records that the loop has yielded, which has let the woken task run.
    fn record_yield(&mut self) {
        self.may_be_occupied = false;
    }

    /// Lets another thread run the woken task, if there is one.
    fn release(&mut self) {
        if self.may_be_occupied {
            self.may_be_occupied = false;
            release_lifo_slot();
        }
    }
}

/// Records in the log that the high watermark has not passed yet.
struct UncommittedWrite<M: Machine> {
    content: WriteContent<M>,
    first_offset: i64,
    /// When the waiting callers get a timeout error.
    deadline: Instant,
}

enum WriteContent<M: Machine> {
    Records(Unit<M>),
    /// End of a transaction. The sender is `None` if its caller has already received a timeout.
    Marker {
        producer_id: i64,
        is_commit: bool,
        sender: Option<MarkerResultSender>,
    },
}

impl<M: Machine> UncommittedWrite<M> {
    fn next_offset(&self) -> i64 {
        let record_count = match &self.content {
            WriteContent::Records(unit) => unit.records.len() as i64,
            WriteContent::Marker { .. } => 1,
        };
        self.first_offset + record_count
    }

    /// Returns whether a timeout of this write must still be reported, to a caller or to the
    /// machine.
    fn must_report_timeout(&self) -> bool {
        match &self.content {
            WriteContent::Records(unit) => {
                !unit.delayed_responses.is_empty() || resumes_with_error_on_timeout(&unit.then)
            }
            WriteContent::Marker { sender, .. } => sender.is_some(),
        }
    }
}

/// Appends a batch and returns its first offset. Fails if the shard is closed, because its
/// state may be outdated.
async fn append_if_active(
    log: &impl CoordinatorLog,
    lifecycle: &Lifecycle,
    batch: ValidBatch,
    origin: AppendOrigin,
) -> Result<i64, ErrorCode> {
    if lifecycle.phase() != Phase::Active {
        return Err(ErrorCode::NotCoordinator);
    }
    log.append(batch, origin).await
}

/// Takes from a unit what has to fail when its write times out, so that a later commit does not
/// respond or resume the machine a second time.
fn take_timed_out<M: Machine>(unit: &mut Unit<M>) -> FailedWrite<M> {
    let mut failed = FailedWrite {
        delayed_responses: std::mem::take(&mut unit.delayed_responses),
        then: AfterCommit::Nothing,
        error: timeout_error(),
    };

    // Any other action stays in the unit and runs after the commit.
    if resumes_with_error_on_timeout(&unit.then) {
        failed.then = std::mem::replace(&mut unit.then, AfterCommit::Nothing);
    }
    failed
}

/// Returns whether the machine resumes with an error when the write times out, instead of waiting
/// for the commit.
fn resumes_with_error_on_timeout<M: Machine>(then: &AfterCommit<M>) -> bool {
    matches!(then, AfterCommit::Resume(resume) if M::continues_after_timeout(resume))
}

fn is_exclusive<M: Machine>(queued: &Queued<M>) -> bool {
    matches!(queued, Queued::Command { command, .. } if M::is_exclusive(command))
}

/// Returns the error for callers that have waited longer than the commit timeout.
fn timeout_error() -> ErrorCode {
    client_error(ErrorCode::RequestTimedOut)
}

/// Converts the error of a failed append to one that makes clients look up the coordinator again or
/// retry. A retry cannot help with oversized records, so those become UNKNOWN_SERVER_ERROR.
fn client_error(error: ErrorCode) -> ErrorCode {
    match error {
        ErrorCode::UnknownTopicOrPartition
        | ErrorCode::NotEnoughReplicas
        | ErrorCode::RequestTimedOut => ErrorCode::CoordinatorNotAvailable,
        ErrorCode::NotLeaderOrFollower | ErrorCode::KafkaStorageError => ErrorCode::NotCoordinator,
        ErrorCode::MessageTooLarge
        | ErrorCode::RecordListTooLarge
        | ErrorCode::InvalidFetchSize => ErrorCode::UnknownServerError,
        other => other,
    }
}

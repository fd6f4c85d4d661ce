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
//! 1. `commands`, or `held` if it cannot be processed at once.
//! 2. `units`: the machine has handled it, and its records wait for the append of this round. A
//!    *unit* is a group of records that must go into the same batch.
//! 3. `uncommitted`: the records are in the log and wait for the high watermark.
//!
//! An *exclusive* command, such as a deletion, must see the effects of all earlier commands, and
//! runs alone. It waits until the last two queues are empty, and later commands wait until its own
//! records are committed. During both waits, the loop is *blocked*: it processes no commands and
//! expires no timers.

use std::collections::{HashMap, VecDeque};
use std::panic::AssertUnwindSafe;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use ottla_base::ErrorCode;
use ottla_coordinator::{AfterCommit, Machine, Now, Outcome, Token};
use ottla_storage::batch::ValidBatch;
use ottla_storage::batch::control::EndTxn;
use ottla_tasks::{release_lifo_slot, run_blocking};
use tokio::sync::{Notify, mpsc, oneshot};
use tokio::task::yield_now;
use tokio::time::{Instant, Sleep, sleep_until};
use tracing::error;

use super::batches::{self, FailedWrite, Unit};
use super::pending_commands::PendingCommands;
use super::transaction::{self, InTransaction};
use super::{
    ACTIVE, CoordinatorLog, LoopOptions, MarkerResultSender, Phase, Queued, drain,
    send_marker_result,
};
use crate::local_markers::TxnMarker;

/// Maximum number of commands that are processed before their records are appended.
const COMMANDS_PER_ROUND_MAX: usize = 512;
/// Sleep time of a task without deadlines.
const IDLE_SLEEP: Duration = Duration::from_secs(24 * 60 * 60);

/// Owner of the state machine of a loaded partition.
pub(super) struct Task<M: Machine, J: CoordinatorLog> {
    machine: M,
    log: Arc<J>,
    options: LoopOptions,
    commands: mpsc::UnboundedReceiver<Queued<M>>,
    phase: Arc<Phase>,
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
    /// Commands to process next. The first one has woken the task, or is an exclusive command that
    /// waits until all appended records are committed.
    held: PendingCommands<M>,

    /// Whether the uncommitted records include those of an exclusive command, which blocks all
    /// later commands.
    has_exclusive_write: bool,
    /// Whether a response was sent since the task last yielded to the other tasks of this thread.
    has_responded: bool,
    /// Number of queued commands to process before the expired timers, because they arrived
    /// earlier.
    commands_before_timers: Option<usize>,
}

/// Records in the log that the high watermark has not passed yet.
struct UncommittedWrite<M: Machine> {
    written: Written<M>,
    first_offset: i64,
    /// When the waiting callers get a timeout error.
    deadline: Instant,
}

enum Written<M: Machine> {
    Records(Unit<M>),
    /// End of a transaction. The sender is `None` if its caller has already received a timeout.
    End {
        producer_id: i64,
        committed: bool,
        sender: Option<MarkerResultSender>,
    },
}

impl<M: Machine> UncommittedWrite<M> {
    fn next_offset(&self) -> i64 {
        let record_count = match &self.written {
            Written::Records(unit) => unit.records.len() as i64,
            Written::End { .. } => 1,
        };
        self.first_offset + record_count
    }

    /// Returns whether a timeout of this write must still be reported, to a caller or to the
    /// machine.
    fn has_waiting_callers(&self) -> bool {
        match &self.written {
            Written::Records(unit) => {
                !unit.delayed_responses.is_empty() || continues_after_timeout(&unit.then)
            }
            Written::End { sender, .. } => sender.is_some(),
        }
    }

    /// Removes everything that a timeout fails, so that the commit does not respond or resume a
    /// second time. The caller of a marker gets `error` here; for records, the failure is returned.
    fn time_out(&mut self, error: ErrorCode) -> Option<FailedWrite<M>> {
        let unit = match &mut self.written {
            Written::Records(unit) => unit,
            Written::End { sender, .. } => {
                send_marker_result(sender.take(), Err(error));
                return None;
            }
        };

        // Any other action still waits for the commit.
        let then = if continues_after_timeout(&unit.then) {
            std::mem::replace(&mut unit.then, AfterCommit::Nothing)
        } else {
            AfterCommit::Nothing
        };
        let delayed_responses = std::mem::take(&mut unit.delayed_responses);
        Some(FailedWrite {
            delayed_responses,
            then,
            error,
        })
    }
}

impl<M: Machine, J: CoordinatorLog> Task<M, J> {
    pub(super) fn new(
        machine: M,
        log: Arc<J>,
        options: LoopOptions,
        commands: mpsc::UnboundedReceiver<Queued<M>>,
        phase: Arc<Phase>,
    ) -> Self {
        let log_changed = Arc::new(Notify::new());
        Self {
            machine,
            _watch: log.watch(&log_changed),
            log,
            options,
            commands,
            phase,
            started: Instant::now(),
            log_changed,
            callers: HashMap::new(),
            last_token: 0,
            units: Vec::new(),
            uncommitted: VecDeque::new(),
            held: PendingCommands::new(),
            has_exclusive_write: false,
            has_responded: false,
            commands_before_timers: None,
        }
    }

    /// Serves the shard until it is closed or panics, and then fails the pending commands.
    pub(super) async fn run(mut self) {
        if AssertUnwindSafe(self.serve()).catch_unwind().await.is_err() {
            self.phase.set_panicked();
            error!(
                partition = %self.options.name,
                "coordinator panicked; reloading it from its log"
            );
        }

        for (_, sender) in self.callers.drain() {
            let _ = sender.send(M::failure(ErrorCode::NotCoordinator));
        }
        self.held.clear();
        drain(&mut self.commands).await;
    }

    async fn serve(&mut self) {
        let outcome = self.machine.loaded(self.now());
        self.apply_outcome(outcome);
        self.append_and_complete().await;

        let mut timer = pin!(sleep_until(self.next_deadline()));
        while self.phase.get() == ACTIVE {
            self.wait(timer.as_mut()).await;
            self.round().await;
        }

        for (token, response) in self.machine.unloaded() {
            self.respond(token, response);
        }
    }

    /// Sleeps until there may be work: a command, a commit, a deadline, or the end of the shard.
    async fn wait(&mut self, mut timer: Pin<&mut Sleep>) {
        // A held command can run now, and no event would announce it.
        if !self.held.is_empty() && !self.is_blocked() {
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
                Some(queued) => self.hold(queued),
                // All handles have been dropped, so no more commands can arrive.
                None => self.phase.close(),
            },
            () = self.log_changed.notified(), if !self.uncommitted.is_empty() => {}
            () = self.phase.closed.notified() => {}
            () = timer => {}
        }
    }

    /// Processes the available commands and the expired timers, and appends their records.
    async fn round(&mut self) {
        self.process_commands().await;
        if !self.units.is_empty() {
            // Lets other tasks submit the requests that they have already received, so that their
            // records go into the same batch.
            yield_now().await;

            // The tasks that earlier responses have woken have had their turn.
            self.has_responded = false;
            self.process_commands().await;
        }

        self.count_commands_before_timers();
        if self.may_expire_timers() {
            self.expire_timers();
        }

        self.append_and_complete().await;
        self.time_out_uncommitted();
        self.time_out_held();
    }

    fn expire_timers(&mut self) {
        while let Some(outcome) = self.machine.expire(self.now()) {
            self.apply_outcome(outcome);
        }
    }

    /// Adds a command to `held`. If the loop is blocked, this also moves the rest of the channel
    /// there: only commands in `held` have a deadline, and their callers must get a timeout error
    /// if the block lasts.
    fn hold(&mut self, queued: Queued<M>) {
        let was_blocked = self.is_blocked();
        let deadline = Instant::now() + self.options.commit_timeout;
        self.held.push_back(queued, deadline);

        if was_blocked {
            while let Ok(queued) = self.commands.try_recv() {
                self.held.push_back(queued, deadline);
            }
        }
    }

    /// Updates `commands_before_timers`, which prevents the following:
    ///
    /// 1. The loop is blocked for longer than a session timeout, and heartbeats queue up.
    /// 2. The block ends, and the session timers are overdue.
    /// 3. The timers expire first, and remove members whose heartbeats are in the queue.
    ///
    /// So the queued commands are counted once, and the timers wait until that many are processed.
    /// Later commands do not count, because a steady load would then postpone the timers forever.
    fn count_commands_before_timers(&mut self) {
        if self.is_blocked() {
            self.commands_before_timers = None;
            return;
        }

        let remaining = match self.commands_before_timers {
            Some(remaining) => remaining,
            None => self.commands.len() + self.held.len(),
        };
        self.commands_before_timers = (remaining > 0).then_some(remaining);
    }

    fn may_expire_timers(&self) -> bool {
        !self.is_blocked() && self.commands_before_timers.is_none()
    }

    /// Returns whether commands are blocked by uncommitted records.
    fn is_blocked(&self) -> bool {
        if self.has_exclusive_write {
            return true;
        }
        self.held.next().is_some_and(is_exclusive) && !self.is_idle()
    }

    async fn process_commands(&mut self) {
        for _ in 0..COMMANDS_PER_ROUND_MAX {
            let Some(queued) = self.take_command() else {
                break;
            };
            self.handle(queued).await;
        }
    }

    /// Takes the next command if it may be processed now.
    ///
    /// An exclusive command is put into `held` until all earlier records are committed, and all
    /// later commands wait behind it.
    fn take_command(&mut self) -> Option<Queued<M>> {
        if self.is_blocked() {
            return None;
        }

        let next = match self.held.pop_front() {
            Some(next) => next,
            None => self.commands.try_recv().ok()?,
        };
        if is_exclusive(&next) && !self.is_idle() {
            self.hold(next);
            return None;
        }

        if let Some(remaining) = &mut self.commands_before_timers {
            *remaining = remaining.saturating_sub(1);
        }
        Some(next)
    }

    async fn handle(&mut self, queued: Queued<M>) {
        let is_exclusive = is_exclusive(&queued);
        debug_assert!(
            !is_exclusive || self.is_idle(),
            "an exclusive command must wait until all earlier records are committed"
        );

        match queued {
            Queued::Command {
                command,
                transaction,
                sender,
            } => {
                let outcome = self.run_command(command, sender);
                self.apply_outcome_in(transaction, outcome);
            }
            Queued::End { marker, sender } => self.end_transaction(marker, sender).await,
            Queued::AdvanceTimers(by) => {
                // An earlier start increases the uptime, by which the machine measures its timers.
                self.started = self.started.checked_sub(by).unwrap_or(self.started);
                self.expire_timers();
            }
        }

        // The loop was idle before an exclusive command, so any pending records are its own.
        self.has_exclusive_write = is_exclusive && !self.is_idle();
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

    /// Appends a transaction marker. It must follow the records of its transaction, so those are
    /// appended first.
    async fn end_transaction(&mut self, marker: TxnMarker, sender: Option<MarkerResultSender>) {
        self.append().await;

        self.release_woken_task();
        let appended = match marker.batch(self.options.clock.now_ms()) {
            Ok(batch) => self.log.append(batch, marker.origin()).await,
            Err(error) => Err(error),
        };

        match appended {
            Ok(first_offset) => self.uncommitted.push_back(UncommittedWrite {
                written: Written::End {
                    producer_id: marker.producer_id,
                    committed: marker.kind == EndTxn::Commit,
                    sender,
                },
                first_offset,
                deadline: Instant::now() + self.options.commit_timeout,
            }),
            Err(error) => send_marker_result(sender, Err(client_error(error))),
        }
    }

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

        if self.is_idle() {
            self.has_exclusive_write = false;
        }
    }

    /// Returns whether all records of the processed commands are committed or have failed.
    fn is_idle(&self) -> bool {
        self.uncommitted.is_empty() && self.units.is_empty()
    }

    /// Appends all queued records, in as few batches as possible.
    async fn append(&mut self) {
        let batch_bytes_max = self.log.batch_bytes_max();
        while !self.units.is_empty() {
            let units = batches::next_batch(&mut self.units, batch_bytes_max);
            let batch = batches::build(&units, self.options.codec, self.options.clock.now_ms());

            self.release_woken_task();
            let origin = transaction::origin(units.first().and_then(|unit| unit.transaction));
            let appended = match ValidBatch::trusted(&batch) {
                Ok(batch) => self.log.append(batch, origin).await,
                Err(_) => Err(ErrorCode::UnknownServerError),
            };

            match appended {
                Ok(first_offset) => self.add_uncommitted(units, first_offset),
                Err(error) => {
                    for unit in units {
                        self.fail(FailedWrite {
                            delayed_responses: unit.delayed_responses,
                            then: unit.then,
                            error: client_error(error),
                        });
                    }
                }
            }
        }
    }

    /// Lets another thread run the task that the last response has woken. tokio keeps that task in
    /// a slot of this thread, from which other threads cannot steal, and an append may block this
    /// thread.
    fn release_woken_task(&mut self) {
        if std::mem::take(&mut self.has_responded) {
            release_lifo_slot();
        }
    }

    fn add_uncommitted(&mut self, units: Vec<Unit<M>>, mut first_offset: i64) {
        let deadline = Instant::now() + self.options.commit_timeout;
        for unit in units {
            let write = UncommittedWrite {
                written: Written::Records(unit),
                first_offset,
                deadline,
            };
            first_offset = write.next_offset();
            self.uncommitted.push_back(write);
        }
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
        if self.phase.get() != ACTIVE {
            return;
        }

        let is_committed = |write: &mut UncommittedWrite<M>| write.next_offset() <= committed_end;
        while let Some(write) = self.uncommitted.pop_front_if(is_committed) {
            match write.written {
                Written::Records(unit) => self.complete_unit(unit, write.first_offset),
                Written::End {
                    producer_id,
                    committed,
                    sender,
                } => {
                    self.machine.end_transaction(producer_id, committed);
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

    /// Sends a timeout error to the callers whose records are not committed in time. The records
    /// may still be committed later, so the machine replays them then; otherwise its state would
    /// differ from the log.
    fn time_out_uncommitted(&mut self) {
        let now = Instant::now();
        let error = client_error(ErrorCode::RequestTimedOut);

        let mut failed_writes = Vec::new();
        for write in &mut self.uncommitted {
            if write.deadline <= now && write.has_waiting_callers() {
                let failed = write.time_out(error);
                failed_writes.extend(failed);
            }
        }

        for failed in failed_writes {
            self.fail(failed);
        }
    }

    /// Sends a timeout error to callers whose commands wait behind uncommitted records. The
    /// commands are still executed, as in Kafka: a member that has sent LeaveGroup leaves the
    /// group.
    fn time_out_held(&mut self) {
        let now = Instant::now();
        let error = client_error(ErrorCode::RequestTimedOut);
        self.held.time_out(now, error);

        // The machine itself may have deferred commands until an overdue write is committed.
        if self.has_overdue_write(now) {
            let timeout_ms =
                i64::try_from(self.options.commit_timeout.as_millis()).unwrap_or(i64::MAX);
            let late = self
                .machine
                .deferred_before(self.now().uptime_ms - timeout_ms);
            for token in late {
                self.respond(token, M::failure(error));
            }
        }
    }

    fn has_overdue_write(&self, now: Instant) -> bool {
        self.uncommitted
            .front()
            .is_some_and(|oldest| oldest.deadline <= now)
    }

    fn respond(&mut self, token: Token, response: M::Response) {
        if let Some(sender) = self.callers.remove(&token) {
            // The caller may have stopped waiting; the command has been executed anyway.
            let _ = sender.send(response);
            self.has_responded = true;
        }
    }

    fn now(&self) -> Now {
        let uptime_ms = i64::try_from(self.started.elapsed().as_millis()).unwrap_or(i64::MAX);
        Now {
            wall_ms: self.options.clock.now_ms(),
            uptime_ms,
        }
    }

    /// Returns when the loop must run again without a command or a commit.
    fn next_deadline(&self) -> Instant {
        let deadlines = [
            self.timer_deadline(),
            self.commit_deadline(),
            self.deferred_check_deadline(),
            self.held.deadline(),
        ];
        let earliest = deadlines.into_iter().flatten().min();
        earliest.unwrap_or_else(|| Instant::now() + IDLE_SLEEP)
    }

    /// Returns when the next timer of the machine is due. Timers do not expire while the loop is
    /// blocked.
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
            .find(|write| write.has_waiting_callers())?;
        Some(write.deadline)
    }

    /// The machine may have deferred commands until an overdue write is committed. Their deadlines
    /// are not known here, so the loop wakes up periodically for `time_out_held`. Their errors are
    /// then at most an eighth of the timeout late.
    fn deferred_check_deadline(&self) -> Option<Instant> {
        let oldest = self.uncommitted.front()?;
        let now = Instant::now();
        (oldest.deadline <= now).then(|| now + self.options.commit_timeout / 8)
    }
}

/// Returns whether the machine resumes with an error when the write times out, instead of waiting
/// for the commit.
fn continues_after_timeout<M: Machine>(then: &AfterCommit<M>) -> bool {
    matches!(then, AfterCommit::Resume(resume) if M::continues_after_timeout(resume))
}

fn is_exclusive<M: Machine>(queued: &Queued<M>) -> bool {
    matches!(queued, Queued::Command { command, .. } if M::is_exclusive(command))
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

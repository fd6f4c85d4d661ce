//! Loop of one coordinator partition: processes commands, writes their records, and sends the
//! responses when they are committed.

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

use super::batches::{self, Refused, Unit};
use super::pending_commands::PendingCommands;
use super::transaction::{self, InTransaction};
use super::{ACTIVE, CoordinatorLog, LoopOptions, MarkerResultSender, Phase, Queued, drain};
use crate::local_markers::TxnMarker;

/// Maximum number of commands that are processed before their records are appended.
const COMMANDS_PER_ROUND_MAX: usize = 512;
/// Sleep time of a task without deadlines.
const LONG: Duration = Duration::from_secs(24 * 60 * 60);

pub(super) struct Task<M: Machine, J: CoordinatorLog> {
    machine: M,
    log: Arc<J>,
    options: LoopOptions,
    commands: mpsc::UnboundedReceiver<Queued<M>>,
    phase: Arc<Phase>,
    started: Instant,
    /// Notified when records may have been committed.
    moved: Arc<Notify>,
    _watch: J::Watch,
    waiting: HashMap<Token, oneshot::Sender<M::Response>>,
    tokens: u64,
    /// Records to append in this round.
    units: Vec<Unit<M>>,
    /// Appended but uncommitted records, in log order.
    uncommitted: VecDeque<UncommittedWrite<M>>,
    /// Commands to process next. The first one has woken the task, or is an exclusive command that
    /// waits until all appended records are committed.
    held: PendingCommands<M>,
    /// Whether the uncommitted records include those of an exclusive command, which blocks all
    /// later commands.
    is_blocked: bool,
    /// Whether a response was sent since the task last yielded to the other tasks of this thread.
    has_responded: bool,
    /// Number of queued commands to process before the expired timers, because they arrived
    /// earlier.
    commands_before_timers: Option<usize>,
}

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
        self.first_offset
            + match &self.written {
                Written::Records(unit) => unit.records.len() as i64,
                Written::End { .. } => 1,
            }
    }

    fn has_waiting_callers(&self) -> bool {
        match &self.written {
            Written::Records(unit) => {
                !unit.delayed_responses.is_empty() || continues_after_timeout(&unit.then)
            }
            Written::End { sender, .. } => sender.is_some(),
        }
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
        let moved = Arc::new(Notify::new());
        Self {
            machine,
            _watch: log.watch(&moved),
            log,
            options,
            commands,
            phase,
            started: Instant::now(),
            moved,
            waiting: HashMap::new(),
            tokens: 0,
            units: Vec::new(),
            uncommitted: VecDeque::new(),
            held: PendingCommands::new(),
            is_blocked: false,
            has_responded: false,
            commands_before_timers: None,
        }
    }

    /// Serves the shard until it is closed or panics, and then fails the pending commands.
    pub(super) async fn run(mut self) {
        if AssertUnwindSafe(self.serve()).catch_unwind().await.is_err() {
            self.phase.set_panicked();
            error!(partition = %self.options.name, "coordinator panicked; reloading it from its log");
        }
        for (_, sender) in self.waiting.drain() {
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

    async fn wait(&mut self, mut timer: Pin<&mut Sleep>) {
        if !self.held.is_empty() && !self.is_blocked() {
            return;
        }
        let deadline = self.next_deadline();
        // A new or an earlier timer takes a lock that all threads share. If this one fires early,
        // the round finds nothing due.
        if deadline < timer.deadline() || timer.is_elapsed() {
            timer.as_mut().reset(deadline);
        }
        tokio::select! {
            queued = self.commands.recv() => match queued {
                Some(queued) => self.queue_command(queued),
                // All handles have been dropped, so no more commands can arrive.
                None => self.phase.close(),
            },
            () = self.moved.notified(), if !self.uncommitted.is_empty() => {}
            () = self.phase.closed.notified() => {}
            () = timer => {}
        }
    }

    async fn round(&mut self) {
        self.process_commands().await;
        if !self.units.is_empty() {
            // Lets other tasks submit the requests that they have already received, so that their
            // records go into the same batch.
            yield_now().await;
            self.has_responded = false;
            self.process_commands().await;
        }
        if self.has_processed_earlier_commands() {
            self.expire_timers();
        }
        self.append_and_complete().await;
        self.time_out_uncommitted();
        self.time_out_queued();
    }

    fn expire_timers(&mut self) {
        while let Some(outcome) = self.machine.expire(self.now()) {
            self.apply_outcome(outcome);
        }
    }

    /// While the loop is blocked, later commands wait in `held`, where they have a deadline.
    fn queue_command(&mut self, queued: Queued<M>) {
        let was_held_up = self.is_blocked();
        let deadline = Instant::now() + self.options.commit_timeout;
        self.held.push_back(queued, deadline);
        while was_held_up && let Ok(queued) = self.commands.try_recv() {
            self.held.push_back(queued, deadline);
        }
    }

    /// Returns whether all commands that arrived before the timers were due have been processed.
    /// Timers expire the sessions of members without heartbeats. If the log has blocked the
    /// commands, the missing heartbeats may be among them, so the queued commands are processed
    /// first.
    fn has_processed_earlier_commands(&mut self) -> bool {
        if self.is_blocked() {
            self.commands_before_timers = None;
            return false;
        }
        let left = self
            .commands_before_timers
            .unwrap_or_else(|| self.commands.len() + self.held.len());
        self.commands_before_timers = (left > 0).then_some(left);
        left == 0
    }

    /// Returns whether commands are blocked by uncommitted records.
    fn is_blocked(&self) -> bool {
        self.is_blocked
            || self
                .held
                .next()
                .is_some_and(|next| is_exclusive(next) && !self.is_idle())
    }

    async fn process_commands(&mut self) {
        for _ in 0..COMMANDS_PER_ROUND_MAX {
            let Some(queued) = self.next_command() else {
                break;
            };
            self.handle(queued).await;
        }
    }

    /// A command that deletes state must see the complete state. So it waits until all earlier
    /// records are committed, and all later commands wait for it.
    fn next_command(&mut self) -> Option<Queued<M>> {
        if self.is_blocked() {
            return None;
        }
        let next = match self.held.pop_front() {
            Some(next) => next,
            None => self.commands.try_recv().ok()?,
        };
        if is_exclusive(&next) && !self.is_idle() {
            self.queue_command(next);
            return None;
        }
        self.commands_before_timers = self
            .commands_before_timers
            .map(|left| left.saturating_sub(1));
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
                self.tokens += 1;
                let token = Token(self.tokens);
                if let Some(sender) = sender {
                    self.waiting.insert(token, sender);
                }
                let now = self.now();
                let outcome = if self.machine.is_long_running(&command) {
                    run_blocking(|| self.machine.handle(command, token, now))
                } else {
                    self.machine.handle(command, token, now)
                };
                self.apply_outcome_in(transaction, outcome);
            }
            Queued::End { marker, sender } => self.end_transaction(marker, sender).await,
            Queued::AdvanceTimers(by) => {
                self.started = self.started.checked_sub(by).unwrap_or(self.started);
                self.expire_timers();
            }
        }
        self.is_blocked = is_exclusive && !self.is_idle();
    }

    /// The marker must follow the records of its transaction, so those are appended first.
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
            Err(error) => drop(sender.map(|sender| sender.send(Err(client_error(error))))),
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
        if outcome.records.is_empty() {
            return;
        }
        match batches::units(outcome, transaction, self.log.batch_bytes_max()) {
            Ok(units) => self.units.extend(units),
            Err(Refused {
                delayed_responses,
                then,
                error,
            }) => self.fail(delayed_responses, then, error),
        }
    }

    /// Appends the queued records and processes committed ones until nothing is left to do.
    async fn append_and_complete(&mut self) {
        loop {
            self.append().await;
            self.complete_committed();
            if self.units.is_empty() {
                break;
            }
        }
        if self.is_idle() {
            self.is_blocked = false;
        }
    }

    fn is_idle(&self) -> bool {
        self.uncommitted.is_empty() && self.units.is_empty()
    }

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
                        self.fail(unit.delayed_responses, unit.then, client_error(error));
                    }
                }
            }
        }
    }

    /// Lets another thread run the task that the last response has woken, because an append may
    /// block this thread.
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

    fn complete_committed(&mut self) {
        // If this node is no longer the leader, it cannot know whether the appended records will be
        // committed. The next metadata update closes the shard. Since the shard was closed, this
        // node may have truncated the records and become the leader again.
        let (Ok(committed_end), ACTIVE) = (self.log.committed_end(), self.phase.get()) else {
            return;
        };
        while self
            .uncommitted
            .front()
            .is_some_and(|write| write.next_offset() <= committed_end)
        {
            let Some(write) = self.uncommitted.pop_front() else {
                return;
            };
            match write.written {
                Written::Records(unit) => self.complete_unit(unit, write.first_offset),
                Written::End {
                    producer_id,
                    committed,
                    sender,
                } => {
                    self.machine.end_transaction(producer_id, committed);
                    // The caller may have stopped waiting; the transaction has ended anyway.
                    let _ = sender.map(|sender| sender.send(Ok(())));
                }
            }
        }
    }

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

    fn fail(
        &mut self,
        delayed_responses: Vec<(Token, M::Response)>,
        then: AfterCommit<M>,
        error: ErrorCode,
    ) {
        for (token, _) in delayed_responses {
            self.respond(token, M::failure(error));
        }
        if let AfterCommit::Resume(resume) = then {
            let outcome = self.machine.resume(resume, Err(error), self.now());
            self.apply_outcome(outcome);
        }
    }

    /// Sends a timeout error to the callers whose records are not committed in time. The records
    /// may still be committed later, so the machine replays them then; otherwise its state would
    /// differ from the log.
    fn time_out_uncommitted(&mut self) {
        let now = Instant::now();
        let mut late = Vec::new();
        for write in self
            .uncommitted
            .iter_mut()
            .filter(|write| write.deadline <= now && write.has_waiting_callers())
        {
            let unit = match &mut write.written {
                Written::Records(unit) => unit,
                Written::End { sender, .. } => {
                    let _ = sender
                        .take()
                        .map(|sender| sender.send(Err(client_error(ErrorCode::RequestTimedOut))));
                    continue;
                }
            };
            let then = if continues_after_timeout(&unit.then) {
                std::mem::replace(&mut unit.then, AfterCommit::Nothing)
            } else {
                AfterCommit::Nothing
            };
            late.push((std::mem::take(&mut unit.delayed_responses), then));
        }
        for (delayed_responses, then) in late {
            self.fail(
                delayed_responses,
                then,
                client_error(ErrorCode::RequestTimedOut),
            );
        }
    }

    /// Sends a timeout error to callers whose commands wait behind uncommitted records. The
    /// commands are still executed, as in Kafka: a member that has sent LeaveGroup leaves the
    /// group.
    fn time_out_queued(&mut self) {
        let now = Instant::now();
        self.held
            .time_out(now, client_error(ErrorCode::RequestTimedOut));
        if self
            .uncommitted
            .front()
            .is_some_and(|oldest| oldest.deadline <= now)
        {
            let limit_ms =
                i64::try_from(self.options.commit_timeout.as_millis()).unwrap_or(i64::MAX);
            let late = self
                .machine
                .deferred_before(self.now().uptime_ms - limit_ms);
            for token in late {
                self.respond(token, M::failure(client_error(ErrorCode::RequestTimedOut)));
            }
        }
    }

    fn respond(&mut self, token: Token, response: M::Response) {
        if let Some(waiting) = self.waiting.remove(&token) {
            // The caller may have stopped waiting; the command has been executed anyway.
            let _ = waiting.send(response);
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

    fn next_deadline(&self) -> Instant {
        let timer = self
            .machine
            .next_deadline_ms()
            .filter(|_| !self.is_blocked());
        let timer = timer
            .map(|at_ms| self.started + Duration::from_millis(u64::try_from(at_ms).unwrap_or(0)));
        let late = self
            .uncommitted
            .iter()
            .find(|write| write.has_waiting_callers())
            .map(|write| write.deadline);
        // Commands that wait behind an overdue record arrived later and so time out later. It is
        // enough to check them periodically.
        let behind = self
            .uncommitted
            .front()
            .filter(|oldest| oldest.deadline <= Instant::now());
        let behind = behind.map(|_| Instant::now() + self.options.commit_timeout / 8);
        [timer, late, behind, self.held.deadline()]
            .into_iter()
            .flatten()
            .min()
            .unwrap_or_else(|| Instant::now() + LONG)
    }
}

fn continues_after_timeout<M: Machine>(then: &AfterCommit<M>) -> bool {
    matches!(then, AfterCommit::Resume(resume) if M::continues_after_timeout(resume))
}

fn is_exclusive<M: Machine>(queued: &Queued<M>) -> bool {
    matches!(queued, Queued::Command { command, .. } if M::is_exclusive(command))
}

/// Converts the error of a failed append to one that makes clients look up the coordinator again or
/// retry.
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

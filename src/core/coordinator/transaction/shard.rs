//! Transaction coordinator for one partition of `__transaction_state`.
//!
//! Each transactional id has at most one transition in flight. `write` starts it, and
//! `write_committed` applies the next state when its record is committed.
//!
//! The state machine cannot send markers or allocate producer ids itself. It queues such [`Work`]
//! for a worker in the runtime, which passes the results back as commands.
//!
//! A transaction is *prepared* when its PrepareCommit or PrepareAbort record is committed, and
//! *complete* when all its partitions have the marker and the Complete record is committed.
//!
//! The runtime drives the shard through the `Machine` trait. Each call returns an `Outcome` with
//! the records to append and the responses to send, and a `Token` identifies the request that a
//! response belongs to. Timers use the *uptime*, a monotonic clock, unless their deadline must
//! survive a change of the coordinator.

use std::collections::{HashMap, VecDeque};
use std::sync::Arc;

use ottla_base::ErrorCode;
use ottla_base::schema::{Schema, SchemaError};

use super::command::{AddPartitions, Command, Response, Work};
use super::state::{State, Transaction};
use crate::machine::{AfterCommit, Machine, Now, Outcome, Token};
use crate::records::transaction::{TransactionKey, TransactionRecord, TransactionValue};
use crate::records::{self, Encoded, RecordError};
use crate::timers::Timers;

/// Delay before the first retry of a prepared transaction. It doubles with each further retry.
const RETRY_BACKOFF_MIN_MS: i64 = 5;

/// Maximum number of times that the delay doubles, which keeps the shift from overflowing.
const RETRY_DOUBLINGS_MAX: u32 = 16;

/// Transaction coordinator settings with Kafka's defaults.
#[derive(Clone, Debug)]
pub struct TransactionConfig {
    /// `transaction.max.timeout.ms`
    pub max_timeout_ms: i32,
    /// `transactional.id.expiration.ms`
    pub id_expiration_ms: i64,
    /// `transaction.abort.timed.out.transaction.cleanup.interval.ms`
    pub abort_interval_ms: i64,
    /// `transaction.two.phase.commit.enable`
    pub two_phase_commit: bool,
    /// Maximum delay before rejected markers and failed writes are retried.
    pub retry_backoff_ms: i64,
    /// Time that a new transaction waits for the end of the previous one:
    /// `add.partitions.to.txn.retry.backoff.max.ms`.
    pub concurrent_transactions_wait_ms: i64,
}

impl Default for TransactionConfig {
    fn default() -> Self {
        Self {
            max_timeout_ms: 15 * 60 * 1000,
            id_expiration_ms: 7 * 24 * 60 * 60 * 1000,
            abort_interval_ms: 10_000,
            two_phase_commit: false,
            retry_backoff_ms: 100,
            concurrent_transactions_wait_ms: 100,
        }
    }
}

/// The state of a transactional id, or its tombstone.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StateRecord {
    pub transactional_id: Arc<str>,
    pub transaction: Option<Transaction>,
    /// Version in which the value is written.
    pub value_version: i16,
}

/// The next state of a transactional id, which takes effect when its record is committed.
#[derive(Clone, Debug)]
pub struct Transition {
    pub(super) transactional_id: Arc<str>,
    pub(super) next: Transaction,
}

/// A transactional id: its committed state, and the progress of its next transition.
#[derive(Debug)]
pub(super) struct Entry {
    /// The state in the last committed record.
    pub current: Transaction,
    /// The record of the next state is being written. No other transition can start until this
    /// completes.
    pub is_writing: bool,
    /// `current` was read from the log when the shard was loaded. It may then be outdated, if a
    /// power failure has removed the end of the log.
    pub is_loaded: bool,
    /// Number of successive retries of the current state.
    pub retries: u32,
    /// Requests that start the next transaction as soon as the current one is complete.
    pub waiting: VecDeque<(Token, AddPartitions)>,
}

impl Entry {
    pub fn new(current: Transaction) -> Self {
        Self {
            current,
            is_writing: false,
            is_loaded: false,
            retries: 0,
            waiting: VecDeque::new(),
        }
    }

    /// Returns whether a transition is in progress. Requests that add partitions then wait. Other
    /// requests that change the transactional id are rejected, and the clients retry.
    pub fn has_pending_transition(&self) -> bool {
        self.is_writing || self.current.state.is_prepared()
    }
}

/// The state machine of the transaction coordinator.
#[derive(Debug)]
pub struct TransactionShard {
    pub(super) config: Arc<TransactionConfig>,
    /// Leader epoch of the coordinator partition. Partitions reject markers of an older
    /// coordinator.
    pub(super) coordinator_epoch: i32,
    /// Finalized level of `transaction.version`.
    pub(super) version: i16,
    /// Other brokers have replicas of this partition, so one of them may already be the
    /// coordinator.
    pub(super) is_replicated: bool,

    /// State by transactional id.
    pub(super) entries: HashMap<Arc<str>, Entry>,

    /// Timeouts of open transactions, in wall clock time as in the records.
    timeouts: Timers<Arc<str>, ()>,
    /// When to check for timeouts next, as uptime; `None` if there are no open transactions.
    next_abort_check_ms: Option<i64>,
    /// Timed-out transactions that the last check found.
    overdue: Vec<Arc<str>>,

    /// Retries of transactions that could not be completed, by uptime.
    retry_timers: Timers<Arc<str>, ()>,
    /// Time limits of the requests that wait for a transactional id, by uptime.
    pub(super) request_timeouts: Timers<Arc<str>, ()>,

    /// Work that has not been sent to the worker yet.
    work: Vec<Work>,
    /// The worker's pending [`Command::NextWork`].
    worker: Option<Token>,
}

impl TransactionShard {
    pub fn new(config: Arc<TransactionConfig>, coordinator_epoch: i32, version: i16) -> Self {
        Self {
            config,
            coordinator_epoch,
            version,
            is_replicated: false,
            entries: HashMap::new(),
            timeouts: Timers::new(),
            next_abort_check_ms: None,
            overdue: Vec::new(),
            retry_timers: Timers::new(),
            request_timeouts: Timers::new(),
            work: Vec::new(),
            worker: None,
        }
    }

    /// Sets whether other brokers have replicas of the partition.
    pub fn replicated(self, is_replicated: bool) -> Self {
        Self {
            is_replicated,
            ..self
        }
    }

    /// Returns the key of an existing entry, whose allocation the timers and records share.
    pub(super) fn shared_id(&self, id: &str) -> Option<Arc<str>> {
        self.entries.get_key_value(id).map(|(id, _)| id.clone())
    }

    /// Writes the next state of a transactional id. The response is sent after the commit.
    pub(super) fn write(
        &mut self,
        id: &str,
        next: Transaction,
        response: Option<(Token, Response)>,
    ) -> Outcome<Self> {
        let Some(id) = self.shared_id(id) else {
            return Outcome::default();
        };

        if let Some(entry) = self.entries.get_mut(&id) {
            debug_assert!(
                !entry.is_writing,
                "a transactional id must have only one transition in flight"
            );
            debug_assert!(
                entry.current.may_change_to(next.state),
                "invalid transaction state transition"
            );
            debug_assert!(
                next.producer_id != entry.current.producer_id
                    || next.producer_epoch >= entry.current.producer_epoch
                    || entry.current.is_epoch_exhausted()
                    || entry.current.next_producer_id == next.producer_id,
                "the producer epoch must not decrease before the producer id is replaced"
            );
            entry.is_writing = true;
        }

        // The timeout starts again when the write has completed, if the transaction is still open.
        self.timeouts.cancel(&id);

        let record = self.record(id.clone(), next.clone());
        let transition = Transition {
            transactional_id: id,
            next,
        };
        Outcome {
            records: vec![record],
            delayed_responses: response.into_iter().collect(),
            then: AfterCommit::Resume(transition),
            ..Outcome::default()
        }
    }

    pub(super) fn record(
        &self,
        transactional_id: Arc<str>,
        transaction: Transaction,
    ) -> StateRecord {
        StateRecord {
            transactional_id,
            transaction: Some(transaction),
            value_version: self.value_version(),
        }
    }

    /// Returns the version in which values are written. The flexible version 1 requires
    /// `transaction.version` 1 or later.
    pub(super) fn value_version(&self) -> i16 {
        self.version.clamp(0, 1)
    }

    pub(super) fn queue_work(&mut self, work: Work) {
        self.work.push(work);
    }

    /// Schedules the next attempt to complete a prepared transaction. After a change of a partition
    /// leader, the first retries usually succeed.
    pub(super) fn retry_later(&mut self, id: Arc<str>, now: Now) {
        let Some(entry) = self.entries.get_mut(&id) else {
            return;
        };

        let exponential_ms = RETRY_BACKOFF_MIN_MS << entry.retries.min(RETRY_DOUBLINGS_MAX);
        let backoff_ms = exponential_ms.min(self.config.retry_backoff_ms);
        entry.retries += 1;

        self.retry_timers
            .schedule(id, now.uptime_ms + backoff_ms, ());
    }

    /// Starts the timeout of an open transaction, unless a transition is in progress.
    pub(super) fn watch_timeout(&mut self, id: &Arc<str>, now: Now) {
        let deadline_ms = match self.entries.get(id) {
            Some(entry) if !entry.is_writing => entry.current.deadline_ms(),
            _ => None,
        };
        let Some(deadline_ms) = deadline_ms else {
            self.timeouts.cancel(id);
            return;
        };

        self.timeouts.schedule(id.clone(), deadline_ms, ());
        if self.next_abort_check_ms.is_none() {
            self.next_abort_check_ms = Some(now.uptime_ms + self.config.abort_interval_ms);
        }
    }

    /// Checks for timed-out transactions at the configured interval, and aborts one transaction per
    /// call. A failed abort is retried at the next check.
    fn expire_transaction(&mut self, now: Now) -> Option<Outcome<Self>> {
        if let Some(check_ms) = self.next_abort_check_ms
            && check_ms <= now.uptime_ms
        {
            self.collect_overdue(now);
        }

        let id = self.overdue.pop()?;
        Some(self.abort_timed_out(&id, None, now))
    }

    /// Moves the timed-out transactions to `overdue`, and schedules the next check if one is
    /// needed.
    fn collect_overdue(&mut self, now: Now) {
        // A transaction only times out after its deadline, not at it.
        while let Some((id, ())) = self.timeouts.pop_due(now.wall_ms - 1) {
            self.overdue.push(id);
        }

        let has_open_transactions =
            !self.overdue.is_empty() || self.timeouts.next_deadline_ms().is_some();
        self.next_abort_check_ms =
            has_open_transactions.then_some(now.uptime_ms + self.config.abort_interval_ms);
    }

    /// Applies the next state after its record was committed.
    fn write_committed(&mut self, transition: Transition, now: Now) -> Outcome<Self> {
        let id = transition.transactional_id;
        let Some(entry) = self.entries.get_mut(&id) else {
            return Outcome::default();
        };

        entry.current = transition.next;
        entry.is_writing = false;
        entry.is_loaded = false;
        entry.retries = 0;

        if entry.current.state.is_prepared() {
            return self.complete(&id, now);
        }

        self.watch_timeout(&id, now);
        self.admit_waiting(&id, now)
    }

    /// Continues with the current state after the record of the next state could not be written.
    fn write_failed(&mut self, id: Arc<str>, now: Now) -> Outcome<Self> {
        let Some(entry) = self.entries.get_mut(&id) else {
            return Outcome::default();
        };
        entry.is_writing = false;

        // If this was the first record of the transactional id, no producer uses the id.
        let was_first_record = entry.current.producer_epoch < 0;
        if was_first_record {
            let rejections = self.reject_waiting(&id);
            self.entries.remove(&id);
            return rejections;
        }

        // The outcome of a prepared transaction is decided, so it must still be completed.
        if entry.current.state.is_prepared() {
            self.retry_later(id, now);
            return Outcome::default();
        }

        self.watch_timeout(&id, now);
        self.admit_waiting(&id, now)
    }

    /// Sends new work to the pending request of the worker, if there is one.
    fn deliver_work(&mut self, mut outcome: Outcome<Self>) -> Outcome<Self> {
        if !self.work.is_empty()
            && let Some(worker) = self.worker.take()
        {
            let work = std::mem::take(&mut self.work);
            outcome.responses.push((worker, Response::Work(work)));
        }
        outcome
    }

    /// Continues the abort of a timed-out transaction that needed a new producer id. After an
    /// error, the next check for timeouts tries again.
    fn producer_id_fetched(
        &mut self,
        id: &Arc<str>,
        fetched: Result<i64, ErrorCode>,
        now: Now,
    ) -> Outcome<Self> {
        match fetched {
            Ok(producer_id) => self.abort_timed_out(id, Some(producer_id), now),
            Err(_) => {
                self.watch_timeout(id, now);
                Outcome::default()
            }
        }
    }

    fn execute(&mut self, command: Command, token: Token, now: Now) -> Outcome<Self> {
        match command {
            Command::InitProducerId(request) => self.init_producer_id(&request, token, now),
            Command::AddPartitions(request) => self.add_partitions(request, token, now),
            Command::VerifyPartitions(request) => {
                Outcome::respond(token, self.verify_partitions(&request))
            }
            Command::EndTransaction(request) => self.handle_end_transaction(&request, token, now),

            Command::Describe(id) => Outcome::respond(token, self.describe(id)),
            Command::List(filters) => Outcome::respond(token, self.list(&filters, now)),

            Command::ExpireIds => self.expire_ids(token, now),
            Command::SetVersion(version) => {
                self.version = version;
                Outcome::respond(token, Response::Done)
            }

            Command::NextWork => {
                self.worker = Some(token);
                Outcome::default()
            }
            Command::MarkersWritten(written) => {
                let mut outcome = self.markers_written(&written, now);
                outcome.responses.push((token, Response::Done));
                outcome
            }
            Command::ProducerIdFetched(id, fetched) => {
                let mut outcome = self.producer_id_fetched(&id, fetched, now);
                outcome.responses.push((token, Response::Done));
                outcome
            }
        }
    }
}

impl Machine for TransactionShard {
    type Command = Command;
    type Response = Response;
    type Record = StateRecord;
    type Resume = Transition;

    /// Values of newer releases are skipped, as in Kafka. A later record of the same id contains
    /// the complete state.
    fn decode(key: &[u8], value: Option<&[u8]>) -> Result<StateRecord, RecordError> {
        // The loader treats a malformed record as an error, but an unknown type as written by a
        // newer release. An unknown value version is therefore reported as an unknown type.
        let record = TransactionRecord::decode(key, value).map_err(|error| match error {
            RecordError::Malformed(SchemaError::UnsupportedVersion { version, .. }) => {
                RecordError::UnknownType(version)
            }
            other => other,
        })?;

        Ok(StateRecord {
            transactional_id: record.key.transactional_id.into(),
            transaction: record.value.map(Transaction::try_from).transpose()?,
            // Only `encode` uses the version, and a decoded record is never written again.
            value_version: 0,
        })
    }

    fn encode(record: &StateRecord) -> Result<Encoded, RecordError> {
        let key = TransactionKey {
            transactional_id: record.transactional_id.to_string(),
        };
        let value = record.transaction.as_ref().map(TransactionValue::from);
        TransactionRecord { key, value }.encode(record.value_version)
    }

    fn failure(error: ErrorCode) -> Response {
        Response::Failed(error)
    }

    fn is_exclusive(command: &Command) -> bool {
        matches!(command, Command::ExpireIds)
    }

    fn is_listing(command: &Command) -> bool {
        matches!(command, Command::List(_))
    }

    /// [`Command::NextWork`] has no time limit: the worker's request waits until there is work.
    fn may_wait_indefinitely(command: &Command) -> bool {
        matches!(command, Command::NextWork)
    }

    fn handle(&mut self, command: Command, token: Token, now: Now) -> Outcome<Self> {
        let outcome = self.execute(command, token, now);
        self.deliver_work(outcome)
    }

    /// Values of newer releases are skipped, so the previous value remains valid.
    fn replaces_earlier(_key: &[u8], value: &[u8]) -> bool {
        records::value_version(value).is_ok_and(|version| version <= TransactionValue::VERSION_MAX)
    }

    fn next_deadline_ms(&self) -> Option<i64> {
        let deadlines = [
            self.retry_timers.next_deadline_ms(),
            self.request_timeouts.next_deadline_ms(),
            self.next_abort_check_ms,
        ];
        deadlines.into_iter().flatten().min()
    }

    fn expire(&mut self, now: Now) -> Option<Outcome<Self>> {
        let outcome = if let Some((id, ())) = self.retry_timers.pop_due(now.uptime_ms) {
            self.complete(&id, now)
        } else if let Some((id, ())) = self.request_timeouts.pop_due(now.uptime_ms) {
            self.reject_waiting(&id)
        } else {
            self.expire_transaction(now)?
        };

        Some(self.deliver_work(outcome))
    }

    fn replay(&mut self, _offset: i64, _producer_id: i64, record: StateRecord, _now: Now) {
        match record.transaction {
            Some(current) => {
                let entry = Entry {
                    is_loaded: true,
                    ..Entry::new(current)
                };
                self.entries.insert(record.transactional_id, entry);
            }
            None => {
                self.entries.remove(&record.transactional_id);
            }
        }
    }

    /// `__transaction_state` is never part of a transaction.
    fn end_transaction(&mut self, _producer_id: i64, _committed: bool) {}

    /// A write whose request has timed out may still be committed. The transactional id therefore
    /// stays blocked until the result of the write is known.
    fn continues_after_timeout(_: &Transition) -> bool {
        false
    }

    fn resume(
        &mut self,
        transition: Transition,
        appended: Result<i64, ErrorCode>,
        now: Now,
    ) -> Outcome<Self> {
        let outcome = match appended {
            Ok(_offset) => self.write_committed(transition, now),
            Err(_) => self.write_failed(transition.transactional_id, now),
        };
        self.deliver_work(outcome)
    }

    /// Continues prepared transactions, and restarts the timeouts of open ones.
    fn loaded(&mut self, now: Now) -> Outcome<Self> {
        let mut states: Vec<(Arc<str>, State)> = self
            .entries
            .iter()
            .map(|(id, entry)| (id.clone(), entry.current.state))
            .collect();
        // The order of a hash map is random. Sorting keeps the state machine deterministic.
        states.sort_unstable_by(|(a, _), (b, _)| a.cmp(b));

        for (id, state) in states {
            if state.is_prepared() {
                // Completing a transaction can write a record, and an outcome carries only one
                // transition. A retry that is due immediately gives each transaction its own
                // outcome.
                self.retry_timers.schedule(id, now.uptime_ms, ());
            } else {
                self.watch_timeout(&id, now);
            }
        }

        Outcome::default()
    }

    fn unloaded(&mut self) -> Vec<(Token, Response)> {
        let mut tokens = Vec::new();
        for entry in self.entries.values_mut() {
            tokens.extend(entry.waiting.drain(..).map(|(token, _)| token));
        }
        tokens.extend(self.worker.take());

        tokens
            .into_iter()
            .map(|token| (token, Response::Failed(ErrorCode::NotCoordinator)))
            .collect()
    }
}

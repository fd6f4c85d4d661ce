//! The active controller: turns queued commands and its own periodic tasks into records. The
//! records of several commands are proposed together. They take effect, and the callers get their
//! responses, once the quorum has committed them.
//!
//! The work is done in *rounds*. A round runs the queued operations of brokers, then the periodic
//! tasks that are due, and then the operations of clients. All its records form one *proposal* and
//! share one fsync. The proposal holds the responses until the high watermark has passed it.
//!
//! The *consensus module* is the Raft state machine, which runs on the same thread. *Subscribers*
//! are the components of this node that act on metadata changes. *Maintenance* is a mode with an
//! expiry time that an operator sets for a node, so that the controller moves partition leaders off
//! it. The *balancer* is Ottla's component that moves replicas between brokers.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::{Duration, Instant};

use ottla_base::{Clock, ErrorCode};
use ottla_config::{BrokerConfig, Settings as _, keys};
use ottla_metadata::features::METADATA_VERSION;
use ottla_metadata::image::ImageError;
use ottla_metadata::records::{
    BeginTransactionRecord, EndTransactionRecord, NoOpRecord, RegisterControllerRecord,
};
use ottla_metadata::{Controller, Delta, Image, MetadataVersion, Outcome, Problem, Record, Replay};
use ottla_storage::batch::control::ControlRecord;
use tokio::sync::{mpsc, oneshot};
use tracing::{info, warn};

use super::clock_jumps::ClockJumps;
use super::record_batches::split_into_batches;
use super::{Command, Job, OpenError, Options, QUEUED_MAX, RespondAfter, Responder};
use crate::metadata_log::leading::LeaderLog;
use crate::metadata_log::store::{MetadataLog, MetadataLogError, apply_control};
use crate::metadata_publisher::thread::PendingResponses;

/// Maximum number of commands that share one fsync.
const COMMANDS_PER_ROUND_MAX: usize = 256;
/// Time after which a round starts no further command. This thread also runs the consensus module,
/// and the voters elect a new leader if a round takes too long.
const ROUND_MS_MAX: i64 = 50;
/// Number of checks for expired sessions within `broker.session.timeout.ms`, as in Kafka.
const FENCING_CHECKS_PER_SESSION: i64 = 8;
/// Upper limit of the interval between these checks.
const FENCING_INTERVAL_MS: i64 = 1_000;
/// Interval of [`Controller::run_maintenance`].
const MAINTENANCE_INTERVAL_MS: i64 = 1_000;

/// State of the leader. It exists for one leader epoch; dropping it fails all pending operations.
pub(super) struct Active {
    epoch: i32,
    log: MetadataLog,
    /// Serves the log to the other nodes.
    served: Arc<LeaderLog>,
    /// End of the log that is durable on this node's disk.
    durable_end: i64,
    unsynced: Unsynced,

    controller: Controller,
    /// Metadata state including all proposed records.
    replay: Replay,
    /// Proposals that are not committed yet, oldest first.
    proposed: VecDeque<Proposed>,
    /// Bytes appended since the last proposal.
    appended_bytes: u64,
    /// Operations of clients that were taken from the command queue and have not run yet, oldest
    /// first.
    admin_jobs: VecDeque<Job>,

    clock: Arc<dyn Clock>,
    clock_jumps: ClockJumps,
    /// `metadata.max.idle.interval.ms`; 0 disables NoOpRecords.
    idle_max_ms: i64,
    last_append_ms: i64,
    periodic_tasks: Vec<PeriodicTask>,
}

/// Records that were proposed together, and the responses to send once they are committed.
pub(super) struct Proposed {
    /// Log end offset after the last record of the proposal.
    end_offset: i64,
    /// Resulting metadata and its changes; `None` if no records were written.
    pub changes: Option<(Replay, Delta)>,
    pub size_bytes: u64,
    /// Responses to send as soon as the records are committed.
    pub early_responses: PendingResponses,
    /// Responses to send after this node's subscribers have applied the change.
    pub responses: PendingResponses,
}

/// A round in progress.
#[derive(Default)]
struct Round {
    /// Monotonic time after which the round starts no further command.
    deadline_ms: i64,
    /// See [`Proposed::early_responses`].
    early_responses: PendingResponses,
    /// See [`Proposed::responses`].
    responses: PendingResponses,
    /// Submission time of the last operation that was taken from the command queue.
    last_submitted: Option<Instant>,
    /// The sender of a [`Command::Stop`].
    stop_request: Option<oneshot::Sender<()>>,
}

impl Round {
    /// Returns an upper limit for the time that the commands still in the queue have waited. They
    /// were all submitted after the last command that was taken.
    fn queue_time(&self, commands: &mpsc::Receiver<Command>) -> Duration {
        match self.last_submitted {
            Some(submitted) if !commands.is_empty() => submitted.elapsed(),
            _ => Duration::ZERO,
        }
    }
}

/// Kind of records that have been written since the last fsync.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Unsynced {
    Nothing,
    /// Only a NoOpRecord.
    NoOp,
    Records,
}

/// A periodic task of the controller.
struct PeriodicTask {
    kind: PeriodicTaskKind,
    interval_ms: i64,
    due_ms: i64,
}

#[derive(Clone, Copy)]
enum PeriodicTaskKind {
    FenceStaleBrokers,
    Maintenance,
    BalanceLeaders,
    ElectUncleanLeaders,
    RemoveOldTokens,
}

impl Active {
    /// `replay` must include the whole log. The last `uncommitted_bytes` of the log become part of
    /// the first proposal.
    pub(super) fn new(
        log: MetadataLog,
        served: Arc<LeaderLog>,
        replay: Replay,
        uncommitted_bytes: u64,
        epoch: i32,
        options: &Options,
    ) -> Self {
        let config = &options.config;
        let now_ms = options.clock.now_ms();

        // Use a different random seed in each leader epoch: a repeated id would overwrite an
        // existing ACL.
        let seed = options.seed ^ u64::from(epoch.unsigned_abs());

        Self {
            log,
            served,
            durable_end: 0,
            replay,
            proposed: VecDeque::new(),
            admin_jobs: VecDeque::new(),
            controller: Controller::new(Arc::clone(config), seed),
            epoch,
            clock: Arc::clone(&options.clock),
            clock_jumps: ClockJumps::watch(&*options.clock),
            idle_max_ms: config.get(keys::METADATA_MAX_IDLE_INTERVAL_MS).into(),
            last_append_ms: now_ms,
            appended_bytes: uncommitted_bytes,
            unsynced: Unsynced::Nothing,
            periodic_tasks: periodic_tasks(config, now_ms),
        }
    }

    pub(super) fn served(&self) -> &Arc<LeaderLog> {
        &self.served
    }

    pub(super) fn in_transaction(&self) -> bool {
        self.replay.in_transaction()
    }

    /// Starts the session timeouts of the brokers. They start only now, because brokers cannot send
    /// heartbeats during the election and the recovery of the logs.
    pub(super) fn activate(&mut self) {
        let now_ms = self.read_clock();
        self.controller.activate(self.replay.image(), now_ms);
    }

    /// Appends the bootstrap records that the log lacks.
    pub(super) fn bootstrap(
        &mut self,
        bootstrap: Vec<Record>,
        now_ms: i64,
    ) -> Result<(), OpenError> {
        if bootstrap.is_empty() {
            return Ok(());
        }

        let outcome = self.controller.bootstrap(self.replay.image(), bootstrap)?;
        self.append(&outcome.records, now_ms)?;
        Ok(())
    }

    /// Appends records that skip the leader epochs and producer ids that the cluster may have used
    /// after its backup was taken. Called by the first leader after a restore.
    pub(super) fn skip_used_ids(&mut self, now_ms: i64) -> Result<(), MetadataLogError> {
        let records = Controller::skip_used_ids(self.replay.image());
        self.split_and_append(&records, now_ms)
    }

    /// Suspends the stored requests for maintenance and balancing if the previous leader may have
    /// been Apache Kafka, which stores them without Ottla's authorization checks. Any maintenance
    /// ends, and the requests to the balancer wait for a confirmation.
    ///
    /// `predecessors` are the ids of all nodes that can have been the previous leader.
    pub(super) fn hold_unchecked_requests(
        &mut self,
        predecessors: &[i32],
        now_ms: i64,
    ) -> Result<(), OpenError> {
        let outcome = self
            .controller
            .hold_unchecked_requests(self.replay.image(), predecessors);
        if !outcome.records.is_empty() {
            warn!(
                "the previous controller may have been Apache Kafka; ended any maintenance, and \
                 requests to the balancer need `ottla balance confirm`"
            );
        }

        Ok(self.append(&outcome.records, now_ms)?)
    }

    /// Appends the registration of this controller, which a follower would send to the leader.
    pub(super) fn register_controller(
        &mut self,
        registration: RegisterControllerRecord,
        now_ms: i64,
    ) -> Result<(), OpenError> {
        let outcome = self
            .controller
            .register_controller(self.replay.image(), registration);
        self.append(&outcome.records, now_ms)?;
        Ok(())
    }

    /// Appends one batch and applies it to the image that the next operation sees. Records that may
    /// not fit into one batch go through [`Self::split_and_append`].
    pub(super) fn append(
        &mut self,
        records: &[Record],
        now_ms: i64,
    ) -> Result<(), MetadataLogError> {
        if records.is_empty() {
            return Ok(());
        }

        let version = version_for(self.replay.image(), records);
        let appended = self.log.append(records, version, self.epoch, now_ms)?;

        for (offset, record) in (appended.first_offset..).zip(records) {
            let applied = self.replay.apply(record, offset, self.epoch);
            applied.map_err(|source| MetadataLogError::Apply { offset, source })?;
        }

        self.record_append(appended.size_bytes, now_ms);
        Ok(())
    }

    /// Appends control records and returns the offset of the first one.
    pub(super) fn append_control(
        &mut self,
        records: &[ControlRecord],
        now_ms: i64,
    ) -> Result<i64, MetadataLogError> {
        let appended = self.log.append_control(records, self.epoch, now_ms)?;

        for (offset, record) in (appended.first_offset..).zip(records) {
            apply_control(self.replay.image_mut(), record);
            self.replay.advance(offset, self.epoch);
        }

        self.record_append(appended.size_bytes, now_ms);
        Ok(appended.first_offset)
    }

    /// Runs the queued commands and the periodic tasks that are due, up to the limit for one fsync.
    /// Returns the sender to notify if a stop was requested.
    pub(super) fn round(
        &mut self,
        first: Option<Command>,
        commands: &mut mpsc::Receiver<Command>,
    ) -> Result<Option<oneshot::Sender<()>>, MetadataLogError> {
        let mut round = Round {
            deadline_ms: self.clock.monotonic_ms() + ROUND_MS_MAX,
            ..Round::default()
        };

        // The order of these three steps keeps a broker from being fenced while its heartbeat waits
        // in the queue. The queued heartbeats run first. The periodic check for expired sessions
        // follows directly. Admin operations come last, because they can be slow, and further
        // heartbeats queue up while they run.
        self.take_commands(&mut round, first, commands)?;
        self.run_periodic_tasks(round.queue_time(commands))?;
        self.run_admin_jobs(&mut round)?;

        self.write_no_op_if_idle()?;
        self.propose(round.early_responses, round.responses);
        Ok(round.stop_request)
    }

    /// Takes commands from the queue until the round is full or a stop is requested. Runs the
    /// operations of brokers, and moves those of clients to `admin_jobs`.
    fn take_commands(
        &mut self,
        round: &mut Round,
        first: Option<Command>,
        commands: &mut mpsc::Receiver<Command>,
    ) -> Result<(), MetadataLogError> {
        let mut next = first.or_else(|| commands.try_recv().ok());
        while let Some(command) = next {
            match command {
                Command::Write(job, respond_after, submitted) => {
                    round.last_submitted = Some(submitted);
                    let response = self.run_job(job)?;
                    match respond_after {
                        RespondAfter::Published => round.responses.push(response),
                        RespondAfter::Committed => round.early_responses.push(response),
                    }
                }
                Command::AdminWrite(job, submitted) => {
                    round.last_submitted = Some(submitted);
                    self.admin_jobs.push_back(job);
                }
                Command::Stop(sender) => {
                    round.stop_request = Some(sender);
                    break;
                }
            }

            // `admin_jobs` is limited like the command queue. Otherwise moving jobs there would
            // remove the backpressure on clients.
            let is_admin_queue_full = self.admin_jobs.len() >= QUEUED_MAX;
            let command_count = round.responses.len() + round.early_responses.len();
            if is_admin_queue_full || self.is_round_full(command_count, round.deadline_ms) {
                break;
            }
            next = commands.try_recv().ok();
        }
        Ok(())
    }

    /// Runs operations of clients until the round is full, but at least one, so that they cannot
    /// starve.
    fn run_admin_jobs(&mut self, round: &mut Round) -> Result<(), MetadataLogError> {
        while let Some(job) = self.admin_jobs.pop_front() {
            let response = self.run_job(job)?;
            round.responses.push(response);
            if self.is_round_full(round.responses.len(), round.deadline_ms) {
                break;
            }
        }
        Ok(())
    }

    fn is_round_full(&self, command_count: usize, deadline_ms: i64) -> bool {
        command_count >= COMMANDS_PER_ROUND_MAX || self.clock.monotonic_ms() >= deadline_ms
    }

    /// Proposes all records written since the last call. Read-only operations also get their
    /// responses only after the commit, because they may have read uncommitted records.
    pub(super) fn propose(
        &mut self,
        early_responses: PendingResponses,
        responses: PendingResponses,
    ) {
        let size_bytes = std::mem::take(&mut self.appended_bytes);
        if size_bytes == 0 && early_responses.is_empty() && responses.is_empty() {
            return;
        }

        // A proposal without records only holds its responses until the earlier proposals are
        // committed.
        let delta = self.replay.take_delta();
        let changes = (size_bytes > 0).then(|| (self.replay.clone(), delta));
        self.proposed.push_back(Proposed {
            end_offset: self.replay.image().offset + 1,
            changes,
            size_bytes,
            early_responses,
            responses,
        });
    }

    /// Removes and returns the oldest proposal if it is committed.
    pub(super) fn take_committed(&mut self, high_watermark: i64) -> Option<Proposed> {
        self.proposed
            .pop_front_if(|oldest| oldest.end_offset <= high_watermark)
    }

    /// Syncs the written records and returns the end offset of the durable log, or `None` if no
    /// sync was needed. Blocks. A NoOpRecord that no other node fetches is committed without a
    /// sync.
    pub(super) fn sync(&mut self, is_only_voter: bool) -> Result<Option<i64>, MetadataLogError> {
        match std::mem::replace(&mut self.unsynced, Unsynced::Nothing) {
            Unsynced::Nothing => Ok(None),
            Unsynced::NoOp if is_only_voter && !self.served.is_followed(self.clock.now_ms()) => {
                self.log.commit_in_memory();
                Ok(None)
            }
            Unsynced::NoOp | Unsynced::Records => {
                self.durable_end = self.log.sync()?;
                Ok(Some(self.durable_end))
            }
        }
    }

    /// Makes the durable part of the log and the high watermark available to the followers.
    pub(super) fn serve(&self, high_watermark: Option<i64>) {
        self.served.advance(self.durable_end, high_watermark);
    }

    /// Returns the current time, and shifts broker sessions and periodic tasks if the system clock
    /// has jumped. Sessions must be compared with this value: after a later jump, a new reading
    /// would make them appear expired.
    fn read_clock(&mut self) -> i64 {
        let (now_ms, jump_ms) = self.clock_jumps.read(&*self.clock);
        self.controller.shift_sessions(jump_ms);

        // A clock that was set back must not delay anything by more than its interval.
        self.last_append_ms = self.last_append_ms.min(now_ms);
        for task in &mut self.periodic_tasks {
            task.due_ms = task.due_ms.min(now_ms.saturating_add(task.interval_ms));
        }

        now_ms
    }

    /// Runs one operation. Records that cannot be encoded or applied are never appended; then only
    /// the operation fails, not the log.
    fn run_job(
        &mut self,
        job: Job,
    ) -> Result<(Responder, Result<(), ErrorCode>), MetadataLogError> {
        let now_ms = self.read_clock();
        let (records, respond) = job(&mut self.controller, self.replay.image(), now_ms);

        if let Err(error) = check_applicable(self.replay.image(), &records) {
            warn!(%error, "controller operation failed: its records contradict the metadata image");
            self.log.meters.failed();
            return Ok((respond, Err(ErrorCode::UnknownServerError)));
        }

        let version = self.replay.image().features.metadata_version();
        let batches = match split_into_batches(&records, version) {
            Ok(batches) => batches,
            Err(error) => {
                warn!(%error, "controller operation failed: its records cannot be encoded");
                return Ok((respond, Err(ErrorCode::InvalidRequest)));
            }
        };

        self.append_atomically(&batches, now_ms)?;
        Ok((respond, Ok(())))
    }

    /// Appends records for which no caller waits, such as those of a periodic task. Unlike in
    /// `run_job`, a record that cannot be encoded stops the controller.
    fn split_and_append(
        &mut self,
        records: &[Record],
        now_ms: i64,
    ) -> Result<(), MetadataLogError> {
        let version = self.replay.image().features.metadata_version();
        let batches = split_into_batches(records, version)?;
        self.append_atomically(&batches, now_ms)
    }

    /// Appends the batches. Several batches are written as a metadata transaction, so that they are
    /// applied completely or not at all.
    fn append_atomically(
        &mut self,
        batches: &[&[Record]],
        now_ms: i64,
    ) -> Result<(), MetadataLogError> {
        let version = self.replay.image().features.metadata_version();
        // Older metadata versions have no transactions. Each batch is then applied on its own.
        let in_transaction = batches.len() > 1 && version.has_transactions();

        if in_transaction {
            self.append(&[BeginTransactionRecord { name: None }.into()], now_ms)?;
        }
        for batch in batches {
            self.append(batch, now_ms)?;
        }
        if in_transaction {
            self.append(&[EndTransactionRecord {}.into()], now_ms)?;
        }
        Ok(())
    }

    /// Runs one step of each task that is due. An unfinished task continues in the next round, so
    /// that heartbeats and the consensus module do not wait for all its steps. `queue_time` is the
    /// longest time that a command in the queue can have waited.
    fn run_periodic_tasks(&mut self, queue_time: Duration) -> Result<(), MetadataLogError> {
        let now_ms = self.read_clock();

        // A full round leaves heartbeats in the queue, which may renew their sessions. Sessions are
        // therefore checked at the time up to which all heartbeats have been processed.
        let queue_time_ms = i64::try_from(queue_time.as_millis()).unwrap_or(i64::MAX);
        let session_check_ms = now_ms.saturating_sub(queue_time_ms);

        // The tasks are moved out because each step borrows all of `self`.
        let mut tasks = std::mem::take(&mut self.periodic_tasks);
        let result = tasks
            .iter_mut()
            .filter(|task| task.due_ms <= now_ms)
            .try_for_each(|task| self.run_step(task, now_ms, session_check_ms));
        self.periodic_tasks = tasks;
        result
    }

    /// Runs one step of a task and appends its records. The task stays due if it has more steps.
    fn run_step(
        &mut self,
        task: &mut PeriodicTask,
        now_ms: i64,
        session_check_ms: i64,
    ) -> Result<(), MetadataLogError> {
        let controller = &mut self.controller;
        let image = self.replay.image();
        let Outcome {
            records,
            response: has_more,
        } = match task.kind {
            PeriodicTaskKind::FenceStaleBrokers => {
                fence_stale_broker(controller, image, session_check_ms)
            }
            PeriodicTaskKind::Maintenance => run_maintenance(controller, image, now_ms),
            PeriodicTaskKind::BalanceLeaders => controller.balance_leaders(image),
            PeriodicTaskKind::ElectUncleanLeaders => controller.elect_unclean_where_allowed(image),
            PeriodicTaskKind::RemoveOldTokens => controller.remove_old_tokens(image, now_ms),
        };

        // A step without records has changed nothing, so an immediate repetition would make the
        // thread spin.
        if !has_more || records.is_empty() {
            task.due_ms = now_ms.saturating_add(task.interval_ms);
        }
        self.split_and_append(&records, now_ms)
    }

    /// Appends a NoOpRecord if the log is idle, so that every node can detect that its metadata is
    /// up to date.
    fn write_no_op_if_idle(&mut self) -> Result<(), MetadataLogError> {
        let now_ms = self.clock.now_ms();
        if self.idle_max_ms <= 0 || now_ms - self.last_append_ms < self.idle_max_ms {
            return Ok(());
        }

        if self.log.is_disk_full() {
            // The log is using the disk space that is reserved for it. Keep that for changes that
            // free space, such as the deletion of a topic. The next attempt follows after one
            // interval.
            self.last_append_ms = now_ms;
            return Ok(());
        }

        // If the NoOpRecord is the only unsynced record, `sync` may be able to skip the fsync.
        let unsynced_after_append = match self.unsynced {
            Unsynced::Nothing | Unsynced::NoOp => Unsynced::NoOp,
            Unsynced::Records => Unsynced::Records,
        };
        self.append(&[NoOpRecord {}.into()], now_ms)?;
        self.unsynced = unsynced_after_append;
        Ok(())
    }

    fn record_append(&mut self, size_bytes: u64, now_ms: i64) {
        self.last_append_ms = now_ms;
        self.appended_bytes += size_bytes;
        self.unsynced = Unsynced::Records;
    }

    /// Returns the time until the next round is due without a new command; 0 if it is due now.
    pub(super) fn wait_ms(&self) -> u64 {
        if !self.admin_jobs.is_empty() {
            return 0;
        }

        let now_ms = self.clock.now_ms();
        let no_op_due_ms = (self.idle_max_ms > 0).then_some(self.last_append_ms + self.idle_max_ms);
        let next_due_ms = self
            .periodic_tasks
            .iter()
            .map(|task| task.due_ms)
            .chain(no_op_due_ms)
            .min();

        // An overdue task gives 0. The upper limit bounds the wait if the system clock was set
        // back.
        let wait_ms = next_due_ms.map_or(FENCING_INTERVAL_MS, |due_ms| due_ms - now_ms);
        u64::try_from(wait_ms.clamp(0, FENCING_INTERVAL_MS)).unwrap_or(0)
    }
}

/// Stops serving the log however the leadership ends, including errors and panics. Followers that
/// still got responses would not elect another leader.
impl Drop for Active {
    fn drop(&mut self) {
        self.served.end();
    }
}

/// Applies the records to a copy of the image, to find out whether they are consistent with it.
fn check_applicable(image: &Image, records: &[Record]) -> Result<(), ImageError> {
    let mut trial = image.clone();
    let mut ignored = Delta::default();
    for record in records {
        trial.apply(record, trial.offset + 1, &mut ignored)?;
    }
    Ok(())
}

/// Fences one broker whose session had expired at `session_check_ms`. The response is true if there
/// may be more.
fn fence_stale_broker(
    controller: &mut Controller,
    image: &Image,
    session_check_ms: i64,
) -> Outcome<bool> {
    match controller.fence_stale(image, session_check_ms) {
        Ok(outcome) => {
            if let Some(broker_id) = outcome.response {
                warn!(broker_id, "broker session expired; fencing broker");
            }
            outcome.map(|fenced| fenced.is_some())
        }
        Err(Problem { message, .. }) => {
            warn!(message, "failed to fence broker after session expiry");
            Outcome::nothing(false)
        }
    }
}

/// Runs [`Controller::run_maintenance`]. The response is false, because this task has only one
/// step.
fn run_maintenance(controller: &mut Controller, image: &Image, now_ms: i64) -> Outcome<bool> {
    let outcome = controller.run_maintenance(image, now_ms);
    for node_id in &outcome.response {
        info!(node_id, "maintenance of node expired");
    }
    outcome.map(|_| false)
}

/// Returns the metadata version with which the records are encoded: the current one or, if the log
/// has none yet, the one that the records set.
fn version_for(image: &Image, records: &[Record]) -> MetadataVersion {
    let current = image.features.metadata_version();
    if !image.features.is_empty() {
        return current;
    }

    // The log has no metadata version yet. Its first records set the version and are already
    // encoded with it.
    let bootstrapped = records.iter().find_map(|record| match record {
        Record::FeatureLevel(feature) if feature.name == METADATA_VERSION => {
            Some(MetadataVersion(feature.feature_level))
        }
        _ => None,
    });
    bootstrapped.unwrap_or(current)
}

/// Returns the enabled tasks. Each is first due after its interval.
fn periodic_tasks(config: &BrokerConfig, now_ms: i64) -> Vec<PeriodicTask> {
    let task = |kind, interval_ms: i64| PeriodicTask {
        kind,
        interval_ms,
        due_ms: now_ms.saturating_add(interval_ms),
    };

    let fencing_ms =
        i64::from(config.get(keys::BROKER_SESSION_TIMEOUT_MS)) / FENCING_CHECKS_PER_SESSION;
    let balance_ms = config
        .get(keys::LEADER_IMBALANCE_CHECK_INTERVAL_SECONDS)
        .saturating_mul(1000);
    let unclean_ms = config.get(keys::UNCLEAN_LEADER_ELECTION_INTERVAL_MS);
    let tokens_ms = config.get(keys::DELEGATION_TOKEN_EXPIRY_CHECK_INTERVAL_MS);

    let mut tasks = vec![
        task(
            PeriodicTaskKind::FenceStaleBrokers,
            fencing_ms.clamp(1, FENCING_INTERVAL_MS),
        ),
        task(PeriodicTaskKind::Maintenance, MAINTENANCE_INTERVAL_MS),
        task(PeriodicTaskKind::ElectUncleanLeaders, unclean_ms),
        task(PeriodicTaskKind::RemoveOldTokens, tokens_ms),
    ];
    if config.get(keys::AUTO_LEADER_REBALANCE_ENABLE) {
        tasks.push(task(PeriodicTaskKind::BalanceLeaders, balance_ms));
    }
    tasks
}

#[cfg(test)]
mod tests {
    use ottla_config::{BrokerConfig, Source};

    use super::periodic_tasks;

    #[test]
    fn tasks_with_the_largest_interval_are_never_due() {
        let overrides = [
            "leader.imbalance.check.interval.seconds",
            "delegation.token.expiry.check.interval.ms",
            "unclean.leader.election.interval.ms",
        ]
        .map(|key| (key.to_owned(), i64::MAX.to_string()));
        let source = Source {
            file: None,
            overrides: &overrides,
            environment: &|_| None,
        };

        let tasks = periodic_tasks(&BrokerConfig::load(&source).unwrap(), 1000);
        assert_eq!(
            tasks.iter().filter(|task| task.due_ms == i64::MAX).count(),
            3
        );
    }
}

//! Common loop of all coordinators: runs a [`Machine`] of `ottla_coordinator` on a partition of its
//! topic.
//!
//! ```text
//! commands ─┐                       ┌─► responses without records
//! timers  ──┼─► machine ─► outcomes ┤
//! commits ──┘                       └─► records ─► batch ─► append ─► commit ─► replay, responses
//! ```
//!
//! A *machine* is the state machine of a coordinator. It performs no I/O: for each command or
//! expired timer, it returns an *outcome*, which consists of records to append and responses to
//! send. A *shard* is the machine of one partition, together with the task that runs it.
//!
//! Each loaded partition has its own task, so a partition that loads or writes slowly does not
//! delay the members of others. Before it writes, the task yields to the other tasks of its thread,
//! so that their commands go into the same batch. There is no polling: the task sleeps until a
//! command arrives, the machine's next deadline is due, or the partition changes.
//!
//! Reading order: [`partition_log`] (the log interface), [`loader`] (replay),
//! [`superseded_records`] (records that the replay can skip), [`batches`] (outcomes to batches),
//! [`transaction`] (transactional records), [`task`] (the loop itself), [`pending_commands`]
//! (commands that have to wait), [`shards`] (all partitions of a topic). Other modules use only
//! [`ShardHandle`].
//!
//! Invariant: the state of a machine contains only committed records, plus the in-memory state that
//! the machine manages itself. A failed append is reported to the waiting callers and has no other
//! effect.

mod batches;
mod loader;
pub mod partition_log;
mod pending_commands;
pub mod shards;
mod superseded_records;
mod task;
mod transaction;

#[cfg(test)]
mod golden_tests;
#[cfg(test)]
mod tests;

use std::ops::Range;
use std::sync::atomic::{AtomicU8, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use futures::FutureExt;
use futures::future::{BoxFuture, Either, OptionFuture, ready};
use ottla_base::retry::Backoff;
use ottla_base::{Clock, ErrorCode};
use ottla_coordinator::{Machine, Now, Token};
use ottla_storage::batch::Codec;
use ottla_tasks::{critical, spawn_blocking};
use parking_lot::Mutex;
use tokio::sync::{Notify, mpsc, oneshot};
use tokio::task::JoinHandle;
use tracing::{error, info, warn};

use super::local_markers::TxnMarker;

pub use partition_log::CoordinatorLog;
use task::Task;
pub use transaction::InTransaction;

/// Options of a loop besides its machine and its log.
#[derive(Clone)]
pub struct LoopOptions {
    /// Name of the partition for log lines.
    pub name: Arc<str>,
    pub clock: Arc<dyn Clock>,
    /// Compression of the appended batches.
    pub codec: Codec,
    /// How long a response waits for its records to be committed.
    pub commit_timeout: Duration,
    /// Maximum size of a read during the load. A larger batch is still read completely.
    pub load_buffer_bytes: usize,
}

/// The task of the latest shard of a partition.
///
/// A shard can be closed while its append waits for the disk. The next shard waits for the end of
/// this task before it reads the log end offset, so that the load includes these records.
pub type LatestTask = Arc<Mutex<Option<JoinHandle<()>>>>;

/// Handle to the state machine of one partition.
pub struct ShardHandle<M: Machine> {
    commands: mpsc::UnboundedSender<Queued<M>>,
    lifecycle: Arc<Lifecycle>,
    /// State loaded from the committed records only, while the shard waits for the high watermark
    /// to reach the log end. It serves list requests, which would otherwise fail for all partitions
    /// of this node.
    listing: Arc<Mutex<Option<ListingMachine<M>>>>,
}

impl<M: Machine> Clone for ShardHandle<M> {
    fn clone(&self) -> Self {
        Self {
            commands: self.commands.clone(),
            lifecycle: self.lifecycle.clone(),
            listing: self.listing.clone(),
        }
    }
}

/// A command and the sender for its response. The queue needs no limit of its own, because the
/// number of requests in flight is already limited for each connection.
enum Queued<M: Machine> {
    Command {
        command: M::Command,
        transaction: Option<InTransaction>,
        sender: Option<oneshot::Sender<M::Response>>,
    },
    /// End of a producer's transaction.
    EndTransaction {
        marker: TxnMarker,
        sender: Option<MarkerResultSender>,
    },
    /// Advances the uptime of the state machine, for tests.
    AdvanceTimers(Duration),
}

/// Receives the result when the marker is committed or has failed.
type MarkerResultSender = oneshot::Sender<Result<(), ErrorCode>>;

/// Sends the result of a marker, unless its caller has timed out or stopped waiting.
fn send_marker_result(sender: Option<MarkerResultSender>, result: Result<(), ErrorCode>) {
    if let Some(sender) = sender {
        let _ = sender.send(result);
    }
}

/// Phase of a shard. It never returns to an earlier one.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Phase {
    /// The log is being replayed, or its last records are not committed yet.
    Loading = 0,
    /// The shard serves requests.
    Active = 1,
    /// The task has panicked, or a repair has restored records that the machine lacks. A new shard
    /// replaces this one after [`RELOAD_DELAY`].
    Reloading = 2,
    /// The log could not be read, or this node no longer leads the partition. Clients have to look
    /// up the coordinator again.
    Closed = 3,
}

/// Limits the rate of reloads if the same command or timer panics each time.
const RELOAD_DELAY: Duration = Duration::from_secs(1);

/// The phase of a shard, shared by its task and its handles.
#[derive(Default)]
struct Lifecycle {
    /// The number of the current [`Phase`]. The default is that of `Loading`.
    phase: AtomicU8,
    /// Wakes the task when the shard is closed.
    closed: Notify,
    /// Start and end of the load. An empty log is not loaded.
    load: OnceLock<Range<Instant>>,
}

impl Lifecycle {
    fn phase(&self) -> Phase {
        match self.phase.load(Ordering::Acquire) {
            0 => Phase::Loading,
            1 => Phase::Active,
            2 => Phase::Reloading,
            _ => Phase::Closed,
        }
    }

    /// Returns false if the shard was closed while it was loading.
    fn activate(&self) -> bool {
        self.transition(Phase::Loading, Phase::Active)
    }

    /// A shard that is already closed stays closed.
    fn request_reload(&self) {
        self.transition(Phase::Active, Phase::Reloading);
    }

    fn close(&self) {
        self.phase.store(Phase::Closed as u8, Ordering::Release);
        self.closed.notify_one();
    }

    /// Changes the phase if it is `from`, and returns whether it was.
    fn transition(&self, from: Phase, to: Phase) -> bool {
        self.phase
            .compare_exchange(from as u8, to as u8, Ordering::AcqRel, Ordering::Acquire)
            .is_ok()
    }
}

impl<M: Machine> ShardHandle<M> {
    /// Loads the partition and serves it until the handle is [closed](Self::close). `new_machine`
    /// returns an empty machine for each attempt to load it. If the shard panics or is outdated, it
    /// calls `reload`, which must replace it. No earlier shard of the partition may be active.
    pub fn open(
        new_machine: impl Fn() -> M + Send + Sync + 'static,
        log: impl CoordinatorLog,
        latest_task: &LatestTask,
        options: LoopOptions,
        runtime: &tokio::runtime::Handle,
        reload: impl FnOnce() + Send + 'static,
    ) -> Self {
        let (sender, commands) = mpsc::unbounded_channel();
        let lifecycle = Arc::new(Lifecycle::default());
        let listing = Arc::new(Mutex::new(None));
        let handle = Self {
            commands: sender,
            lifecycle: lifecycle.clone(),
            listing: listing.clone(),
        };

        let mut latest_task = latest_task.lock();
        let previous_task = latest_task.take().filter(|task| !task.is_finished());

        let log = Arc::new(log);
        let shard_task = if previous_task.is_none() && log.start_offset() == log.end_offset() {
            // An empty log does not need to be loaded. This is common, because the first request to
            // a coordinator creates the topic and then waits for the coordinator. The activation
            // cannot fail, because the caller has no handle yet to close the shard.
            lifecycle.activate();
            let task = Task::new(new_machine(), log, options, commands, lifecycle);
            task.run().boxed()
        } else {
            let load = load_and_serve(new_machine, log, options, commands, lifecycle, listing);
            OptionFuture::from(previous_task).then(|_| load).boxed()
        };

        // The task catches the panics of a serving machine, and `reload` then replaces the shard.
        // Any other panic stops the node, because the task is `critical`.
        let supervised = supervise(shard_task, handle.lifecycle.clone(), reload);
        *latest_task = Some(runtime.spawn(critical("coordinator", supervised)));

        handle
    }

    /// Submits a command. It is in the queue when this returns; the returned future resolves with
    /// the response.
    pub fn submit(&self, command: M::Command) -> impl Future<Output = M::Response> + Send + use<M> {
        self.submit_in(None, command)
    }

    /// Like [`Self::submit`], but writes the records of the command as part of the transaction.
    pub fn submit_in(
        &self,
        transaction: Option<InTransaction>,
        command: M::Command,
    ) -> impl Future<Output = M::Response> + Send + use<M> {
        // `listing` is set only while the load waits for the high watermark. A list request is then
        // answered from it, and does not fail with COORDINATOR_LOAD_IN_PROGRESS.
        if M::is_listing(&command)
            && let Some(listing) = &mut *self.listing.lock()
        {
            return Either::Left(ready(listing.respond(command)));
        }

        let queued = self.enqueue(|sender| Queued::Command {
            command,
            transaction,
            sender: Some(sender),
        });
        Either::Right(async move {
            match queued {
                // If the task ends without a response, this node no longer coordinates the
                // partition.
                Ok(response) => response
                    .await
                    .unwrap_or_else(|_| M::failure(ErrorCode::NotCoordinator)),
                Err(error) => M::failure(error),
            }
        })
    }

    /// Ends a producer's transaction: writes the marker after the records of all commands submitted
    /// before.
    pub fn end_transaction(
        &self,
        marker: TxnMarker,
    ) -> impl Future<Output = Result<(), ErrorCode>> + Send + use<M> {
        let queued = self.enqueue(|sender| Queued::EndTransaction {
            marker,
            sender: Some(sender),
        });
        async move { queued?.await.unwrap_or(Err(ErrorCode::NotCoordinator)) }
    }

    /// Expires the timers that are due within `by` before any later command runs, and shortens the
    /// others. For tests.
    pub fn advance_timers(&self, by: Duration) {
        // A shard whose task has ended has no timers.
        let _ = self.commands.send(Queued::AdvanceTimers(by));
    }

    /// Like [`Self::submit`], but if the partition is loading, the command waits until it is
    /// loaded.
    pub fn submit_after_load(
        &self,
        command: M::Command,
    ) -> impl Future<Output = M::Response> + Send + use<M> {
        let (sender, response) = oneshot::channel();
        let queued = Queued::Command {
            command,
            transaction: None,
            sender: Some(sender),
        };

        // If the task has ended, the command is dropped together with its response sender, and the
        // caller gets an error.
        let _ = self.commands.send(queued);
        async move {
            response
                .await
                .unwrap_or_else(|_| M::failure(ErrorCode::NotCoordinator))
        }
    }

    /// Submits a command without a response. If the partition is loading, the command waits until
    /// it is loaded, because it may concern state that is just being loaded, such as that of a
    /// deleted topic.
    pub fn notify(&self, command: M::Command) {
        if self.lifecycle.phase() != Phase::Closed {
            // If the task has ended, its state is unloaded and the command is not needed.
            let _ = self.commands.send(Queued::Command {
                command,
                transaction: None,
                sender: None,
            });
        }
    }

    #[cfg(test)]
    pub fn is_loading(&self) -> bool {
        self.lifecycle.phase() == Phase::Loading
    }

    /// Returns whether the shard serves no more requests, because it was closed or could not be
    /// loaded.
    pub fn is_closed(&self) -> bool {
        self.lifecycle.phase() == Phase::Closed
    }

    fn needs_reload(&self) -> bool {
        self.lifecycle.phase() == Phase::Reloading
    }

    /// Closes the shard when this node no longer leads the partition: waiting callers get an error,
    /// and the task ends.
    pub fn close(&self) {
        self.lifecycle.close();
    }

    /// Queues a command if the shard is active, and returns the receiver of its response.
    fn enqueue<R>(
        &self,
        queued: impl FnOnce(oneshot::Sender<R>) -> Queued<M>,
    ) -> Result<oneshot::Receiver<R>, ErrorCode> {
        match self.lifecycle.phase() {
            Phase::Loading | Phase::Reloading => return Err(ErrorCode::CoordinatorLoadInProgress),
            Phase::Active => {}
            Phase::Closed => return Err(ErrorCode::NotCoordinator),
        }

        let (sender, response) = oneshot::channel();
        self.commands
            .send(queued(sender))
            .map_err(|_| ErrorCode::NotCoordinator)?;
        Ok(response)
    }
}

/// Task of a shard whose log is not empty: loads the log, waits until all of it is committed, and
/// serves commands.
async fn load_and_serve<M: Machine>(
    new_machine: impl Fn() -> M + Send + Sync + 'static,
    log: Arc<impl CoordinatorLog>,
    options: LoopOptions,
    mut commands: mpsc::UnboundedReceiver<Queued<M>>,
    lifecycle: Arc<Lifecycle>,
    listing: Arc<Mutex<Option<ListingMachine<M>>>>,
) {
    let started = Instant::now();
    // Only this task appends to the log, so the log does not grow while it is loaded.
    let end = log.end_offset();
    let new_machine = Arc::new(new_machine);

    // A closed shard abandons its load, because the next shard waits for the end of this task.
    let loaded = tokio::select! {
        loaded = load_with_retries(&new_machine, &log, &options, &lifecycle) => loaded,
        () = lifecycle.closed.notified() => Err(loader::LoadError::Stopped),
    };
    let machine = match loaded {
        Ok(machine) => machine,
        Err(error) => {
            // If the shard was closed during the load, the failure is expected and not logged.
            if lifecycle.phase() != Phase::Closed {
                lifecycle.close();
                error!(
                    partition = %options.name,
                    %error,
                    "the coordinator's records cannot be loaded"
                );
            }
            drain(&mut commands).await;
            return;
        }
    };

    // Only the first branch completes. The second one runs meanwhile and is then cancelled.
    tokio::select! {
        () = wait_committed(&*log, end, &lifecycle) => {}
        () = offer_listing(new_machine, &log, &options, &listing) => {}
    }
    *listing.lock() = None;

    // The wait also ends when the shard is closed.
    let is_activated = lifecycle.activate();
    if !is_activated {
        drain(&mut commands).await;
        return;
    }

    lifecycle.load.get_or_init(|| started..Instant::now());
    let task = Task::new(machine, log, options, commands, lifecycle);
    task.run().await;
}

/// Runs the task of a shard, and calls `reload` if it must be replaced.
async fn supervise(task: BoxFuture<'static, ()>, lifecycle: Arc<Lifecycle>, reload: impl FnOnce()) {
    task.await;

    if lifecycle.phase() == Phase::Reloading {
        tokio::time::sleep(RELOAD_DELAY).await;
        reload();
    }
}

/// Drops the remaining commands, so that their callers get an error. Dropping the queue is not
/// enough: a command that is sent at that moment stays in the queue as long as there are handles.
async fn drain<M: Machine>(commands: &mut mpsc::UnboundedReceiver<Queued<M>>) {
    commands.close();
    while commands.recv().await.is_some() {}
}

/// Waits until all records before `end` are committed, or the shard is closed. The log of a new
/// leader may end with records that its predecessor never acknowledged and that the next leader may
/// not have. Clients must not see offsets or transaction results from such records.
async fn wait_committed(log: &impl CoordinatorLog, end: i64, lifecycle: &Lifecycle) {
    let log_changed = Arc::new(Notify::new());
    let _watch = log.watch(&log_changed);

    // `committed_end` fails if this node has lost the leadership. The shard is then closed soon.
    let is_committed = || log.committed_end().is_ok_and(|committed| committed >= end);
    while lifecycle.phase() == Phase::Loading && !is_committed() {
        tokio::select! {
            () = log_changed.notified() => {}
            () = lifecycle.closed.notified() => {}
        }
    }
}

/// A state machine loaded from the committed records of a log. It serves only list requests.
struct ListingMachine<M> {
    machine: M,
    clock: Arc<dyn Clock>,
}

impl<M: Machine> ListingMachine<M> {
    fn respond(&mut self, command: M::Command) -> M::Response {
        // This machine runs no timers and has one request at a time, so the uptime and the token,
        // which matches a response to its request, are arbitrary.
        let now = Now {
            wall_ms: self.clock.now_ms(),
            uptime_ms: 0,
        };
        let mut responses = self.machine.handle(command, Token(0), now).responses;
        match responses.pop() {
            Some((_, response)) => response,
            None => M::failure(ErrorCode::CoordinatorLoadInProgress),
        }
    }
}

/// Lets the shard serve list requests if its load is stuck. Never returns.
///
/// A shard becomes active only when its whole log is committed. Below `min.insync.replicas`, the
/// high watermark does not advance, so that may take long. Meanwhile, this one partition would make
/// list requests fail for the whole node. After the commit timeout, this function therefore loads a
/// second machine from the committed records only, and stores it in `listing`.
async fn offer_listing<M: Machine>(
    new_machine: Arc<impl Fn() -> M + Send + Sync + 'static>,
    log: &Arc<impl CoordinatorLog>,
    options: &LoopOptions,
    listing: &Mutex<Option<ListingMachine<M>>>,
) {
    tokio::time::sleep(options.commit_timeout).await;

    // If the leadership is lost or this second load fails, list requests keep failing like all
    // other requests.
    if let Ok(end) = log.committed_end() {
        warn!(
            partition = %options.name,
            "coordinator waits until its last records are committed; check the ISR"
        );
        if let Ok(machine) = load(new_machine, log.clone(), end, options.clone()).await {
            let clock = options.clock.clone();
            *listing.lock() = Some(ListingMachine { machine, clock });
        }
    }

    std::future::pending().await
}

/// Repeats the loading while file descriptors or memory are exhausted, until the shard is closed.
/// Meanwhile, clients get COORDINATOR_LOAD_IN_PROGRESS.
async fn load_with_retries<M: Machine>(
    new_machine: &Arc<impl Fn() -> M + Send + Sync + 'static>,
    log: &Arc<impl CoordinatorLog>,
    options: &LoopOptions,
    lifecycle: &Lifecycle,
) -> Result<M, loader::LoadError> {
    let mut backoff = Backoff::default();
    while lifecycle.phase() == Phase::Loading {
        let end = log.end_offset();
        match load(new_machine.clone(), log.clone(), end, options.clone()).await {
            Err(loader::LoadError::Log(error)) if error.is_transient() => {
                warn!(partition = %options.name, %error, "failed to load coordinator; retrying");
            }
            loaded => return loaded,
        }

        tokio::time::sleep(backoff.next_delay()).await;
    }

    Err(loader::LoadError::Stopped)
}

/// Replays the log up to `end` on a blocking thread.
async fn load<M: Machine>(
    new_machine: Arc<impl Fn() -> M + Send + Sync + 'static>,
    log: Arc<impl CoordinatorLog>,
    end: i64,
    options: LoopOptions,
) -> Result<M, loader::LoadError> {
    let name = options.name.clone();
    let started = Instant::now();

    let loading = spawn_blocking(move || loader::load(&*new_machine, &*log, end, &options));
    let (machine, summary) = loading.await.map_err(loader::LoadError::Task)??;

    info!(
        partition = %name,
        records = summary.records,
        bytes = summary.bytes,
        elapsed_ms = started.elapsed().as_millis(),
        "coordinator loaded"
    );
    Ok(machine)
}

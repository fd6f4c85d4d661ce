//! Group commit: appends that must be durable before they are acknowledged share their syncs.
//!
//! A sync that is in progress may have started before an append, so the append waits for the next
//! sync, together with all appends that arrive in the meantime ([`GroupCommit`]). Syncs run on
//! blocking threads, with a limit for each log directory ([`Syncers`]): concurrent syncs of several
//! files share one commit of the file system's journal, and a directory whose disk hangs blocks
//! only its own threads.
//!
//! A *round* is one sync of a partition's log, for all appends that requested it before it started.

use std::collections::{HashMap, VecDeque};
use std::pin::pin;
use std::sync::Arc;

use ottla_base::Uuid;
use ottla_tasks::{critical_blocking, spawn_blocking};
use parking_lot::Mutex;
use tokio::sync::Notify;

use crate::partition::Partition;

/// Maximum number of concurrent syncs per log directory. Twice as many would share the same disk
/// flushes and finish no earlier.
const THREADS_PER_DIR_MAX: usize = 32;

/// Sync rounds of one partition. They run one after the other and are numbered.
#[derive(Default)]
pub(crate) struct GroupCommit {
    rounds: Mutex<Rounds>,
    /// Notifies when a round ends. Even and odd rounds have separate notifiers, so that waiters for
    /// the next round are not woken by the end of the current one.
    round_ends: [Notify; 2],
}

#[derive(Default)]
struct Rounds {
    /// Number of the last round that has started.
    started: u64,
    /// Number of the last round that has ended.
    ended: u64,
    /// Whether an append waits for the round that has not started yet.
    is_requested: bool,
    /// Whether a round is running or queued.
    is_scheduled: bool,
}

/// A round that has not started yet. When it succeeds, everything that was in the log when the
/// round was requested is on disk.
#[derive(Clone, Copy)]
pub(crate) struct Round {
    number: u64,
    /// Whether no round was running or queued. The caller must then submit the partition to
    /// [`Syncers`].
    pub is_first: bool,
}

impl GroupCommit {
    /// Requests the round after the last one that has started.
    pub fn request_round(&self) -> Round {
        let mut rounds = self.rounds.lock();
        rounds.is_requested = true;
        let was_scheduled = std::mem::replace(&mut rounds.is_scheduled, true);

        Round {
            number: rounds.started + 1,
            is_first: !was_scheduled,
        }
    }

    /// Starts the requested round. Later requests are for the next one.
    pub fn start_round(&self) {
        let mut rounds = self.rounds.lock();
        debug_assert!(
            rounds.is_requested && rounds.is_scheduled,
            "only a requested round may start"
        );
        debug_assert_eq!(
            rounds.started, rounds.ended,
            "the rounds of a partition must not overlap"
        );

        rounds.started += 1;
        rounds.is_requested = false;
    }

    /// Ends the current round. Returns true if another one is already requested.
    pub fn end(&self) -> bool {
        let mut rounds = self.rounds.lock();
        debug_assert_eq!(
            rounds.started,
            rounds.ended + 1,
            "exactly one round must be running"
        );

        rounds.ended = rounds.started;
        rounds.is_scheduled = rounds.is_requested;
        let number = rounds.ended;
        let is_requested = rounds.is_requested;
        drop(rounds);

        self.end_of_round(number).notify_waiters();
        is_requested
    }

    /// Waits until the round has ended, whether or not its sync has succeeded.
    pub async fn wait(&self, round: Round) {
        let notify = self.end_of_round(round.number);
        let mut ended = pin!(notify.notified());

        loop {
            // Register the waiter now, so that no notification from here on is lost.
            ended.as_mut().enable();
            if self.rounds.lock().ended >= round.number {
                return;
            }

            ended.as_mut().await;
            ended.set(notify.notified());
        }
    }

    fn end_of_round(&self, round: u64) -> &Notify {
        &self.round_ends[usize::from(round.is_multiple_of(2))]
    }
}

/// Sync threads, by log directory.
#[derive(Default)]
pub(crate) struct Syncers {
    dirs: Mutex<HashMap<Uuid, Syncer>>,
}

/// The partitions of one log directory that wait for a sync, and the number of threads that sync
/// them.
#[derive(Default)]
struct Syncer {
    waiting: VecDeque<Arc<Partition>>,
    threads: usize,
}

impl Syncers {
    /// Runs the requested rounds of the partition one after the other.
    pub fn submit(self: &Arc<Self>, partition: Arc<Partition>) {
        let dir_id = partition.log().dir_id();
        let mut dirs = self.dirs.lock();
        let syncer = dirs.entry(dir_id).or_default();
        syncer.waiting.push_back(partition);

        if syncer.threads < THREADS_PER_DIR_MAX {
            syncer.threads += 1;
            let syncers = self.clone();
            spawn_blocking(critical_blocking("log sync", move || syncers.run(dir_id)));
        }
    }

    /// Syncs the waiting partitions of a directory until there are none. Blocks.
    fn run(&self, dir_id: Uuid) {
        let mut again = None;
        while let Some(partition) = self.next(dir_id, again.take()) {
            let is_requested_again = partition.sync_round();
            if is_requested_again {
                again = Some(partition);
            }
        }
    }

    /// Returns the next partition to sync. A partition that needs another round (`again`) goes to
    /// the end of the queue. If the queue is empty, the calling thread must stop.
    fn next(&self, dir_id: Uuid, again: Option<Arc<Partition>>) -> Option<Arc<Partition>> {
        let mut dirs = self.dirs.lock();
        let syncer = dirs.entry(dir_id).or_default();
        debug_assert!(
            (1..=THREADS_PER_DIR_MAX).contains(&syncer.threads),
            "the calling thread must be counted, within the limit of the log directory"
        );
        syncer.waiting.extend(again);

        let next = syncer.waiting.pop_front();
        if next.is_none() {
            syncer.threads -= 1;
        }
        next
    }
}

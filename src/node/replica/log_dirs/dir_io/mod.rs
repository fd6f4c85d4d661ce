//! Per-directory scheduling of log I/O, so that a hanging disk blocks only its own log directory.
//!
//! A write to a log takes microseconds while the page cache accepts the data, which is less than
//! the cost of handing it to another thread. Therefore it runs directly on the runtime thread that
//! handles the request (*inline*), unless other work for the partition is queued ([`DirIo::run`]).
//! But any write may hang because the disk is slow, busy or frozen. Three rules limit the damage:
//!
//! - The number of runtime threads that write is limited, for each directory and in total, so that
//!   at least one thread is always free ([`watch`]; each thread occupies a slot while it writes).
//! - A directory is stuck if a thread has been writing there for more than a moment. All further
//!   writes go to the directory's own thread ([`queue`]), and the requests wait without occupying a
//!   thread.
//! - Operations on a partition run in the order in which a caller submits them: nothing runs
//!   directly while the partition has [`QueuedJobs`], and the queue is processed in order. Other
//!   partitions bypass the queue while it makes progress, so a request with hundreds of queued
//!   appends rarely delays other requests. Transaction markers always use the queue.
//!
//! A runtime thread that hangs in a write can also block unrelated work, in two ways:
//!
//! - It may have been the thread that polls the sockets. A watchdog thread, which checks the slots
//!   every few milliseconds, then wakes another runtime thread.
//! - It may have woken a task before the write. Tokio keeps that task in the thread's LIFO slot,
//!   from which other threads cannot steal it. [`DirIo::release_woken`] frees the task first.

mod queue;
mod queued_jobs;
#[cfg(test)]
mod tests;
mod watch;

use std::cell::Cell;
use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use ottla_base::Uuid;
use ottla_base::background;
use ottla_base::per_core::CachePadded;
use ottla_tasks::{release_lifo_slot, spawn_blocking};
use parking_lot::Mutex;
use tokio::runtime::Handle;
use tokio::sync::Semaphore;
use tokio::task;

use queue::Queue;
pub use queue::Queued;
pub(crate) use queued_jobs::QueuedJobs;
use watch::{Watch, WriteId};

use crate::sync;

/// Maximum number of concurrent lookups per directory. Each may hold a batch and a decoder, whose
/// window is up to 128 MiB.
const LOOKUPS_MAX: usize = 4;
/// A directory is stuck if a queued job runs for this long. Creating a segment takes about a
/// millisecond. Linux typically pauses a thread for 10 ms or more if there are too many dirty
/// pages.
const QUEUE_STUCK_TIMEOUT: Duration = Duration::from_millis(10);

/// I/O queues of all log directories.
pub(crate) struct DirIo {
    /// The index of a directory in this list is its number.
    queues: Vec<DirQueue>,
    watch: Arc<Watch>,
    /// Maximum number of runtime threads that may write to one directory concurrently. `None` if
    /// the slots are the only limit.
    inline_writers_max: Option<usize>,
    /// [`QUEUE_STUCK_TIMEOUT`], except in tests.
    queue_stuck_timeout: Duration,
}

/// I/O state of one log directory.
struct DirQueue {
    dir: Uuid,
    /// Number of runtime threads that are writing to the directory, if it has a limit.
    inline_writers: CachePadded<AtomicUsize>,
    /// The writes of runtime threads that the last call of [`DirIo::is_hanging`] has seen, and
    /// when a call first saw each.
    seen_writes: Mutex<HashMap<WriteId, Instant>>,
    queue: Arc<Queue>,
    /// Permits for [`DirIo::cold_read`]. Each directory has its own, because lookups on a hanging
    /// disk do not release theirs.
    lookups: Arc<Semaphore>,
}

/// State of submitted work: finished, or queued.
pub enum SubmittedJob<T> {
    Done(T),
    Queued(Queued<T>),
}

impl<T> SubmittedJob<T> {
    /// Waits for the result. Returns `None` if the work panicked or no thread could be started.
    pub async fn done(self) -> Option<T> {
        match self {
            Self::Done(outcome) => Some(outcome),
            Self::Queued(queued) => queued.await,
        }
    }
}

/// A task that has woken another task during its work in a log directory.
#[derive(Clone, Copy)]
struct WakingTask {
    id: task::Id,
    dir_number: usize,
}

thread_local! {
    /// Set if the LIFO slot of this thread may hold a woken task. [`DirIo::record_woken`] sets the
    /// value, and [`DirIo::release_woken`] takes it before the next inline write.
    static WAKING_TASK: Cell<Option<WakingTask>> = const { Cell::new(None) };
}

impl DirIo {
    /// Creates the I/O queues for the directories with these ids, on the caller's runtime. Without
    /// a runtime, all work is queued.
    pub fn new(dirs: &[Uuid]) -> Self {
        let runtime = Handle::try_current().ok();
        let threads = match &runtime {
            Some(runtime) => runtime.metrics().num_workers(),
            None => 1,
        };

        // One thread must always be free.
        let slots = threads - 1;
        // Leave half of the threads for the other directories.
        let inline_writers_max = (dirs.len() > 1).then(|| threads.div_ceil(2));

        let queues = dirs.iter().enumerate().map(|(number, dir)| DirQueue {
            dir: *dir,
            inline_writers: CachePadded::default(),
            seen_writes: Mutex::default(),
            queue: Queue::new(format!("log-dir-{number}")),
            lookups: Arc::new(Semaphore::new(LOOKUPS_MAX)),
        });
        Self {
            queues: queues.collect(),
            watch: Watch::new(dirs.len(), slots, runtime),
            inline_writers_max,
            queue_stuck_timeout: QUEUE_STUCK_TIMEOUT,
        }
    }

    /// Runs `work` for a partition: directly if possible, otherwise in a queue. In both cases, it
    /// runs after the partition's queued `jobs`.
    pub fn run<T: Send + 'static>(
        &self,
        dir: Uuid,
        jobs: &QueuedJobs,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> SubmittedJob<T> {
        match self.enter(self.number_of(dir), jobs) {
            Some(_guard) => SubmittedJob::Done(work()),
            None => SubmittedJob::Queued(self.queue(dir, jobs, work)),
        }
    }

    /// Like [`Self::run`], but always queues the work. For callers that have woken other tasks,
    /// which could not run while a write blocks this thread.
    pub fn queue<T: Send + 'static>(
        &self,
        dir: Uuid,
        jobs: &QueuedJobs,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Queued<T> {
        // After a move to another directory, the partition keeps its previous queue until its jobs
        // there are finished. So `jobs` selects the queue.
        let (queue_number, job) = jobs.add(self.number_of(dir), work);
        self.queues[queue_number].queue.push(job)
    }

    /// Like [`Self::queue`], for work without a result.
    pub fn queue_detached(
        &self,
        dir: Uuid,
        jobs: &QueuedJobs,
        work: impl FnOnce() + Send + 'static,
    ) {
        let (queue_number, job) = jobs.add(self.number_of(dir), work);
        self.queues[queue_number].queue.push_detached(job);
    }

    /// Runs a lookup that may wait for the disk or decompress a batch on a blocking thread, at most
    /// [`LOOKUPS_MAX`] at a time in each directory. A lookup keeps its permit until it ends, even
    /// if the client has disconnected. Returns `None` if the lookup panicked.
    pub async fn cold_read<T: Send + 'static>(
        &self,
        dir: Uuid,
        lookup: impl FnOnce() -> T + Send + 'static,
    ) -> Option<T> {
        let lookups = self.queues[self.number_of(dir)].lookups.clone();
        let permit = lookups.acquire_owned().await.ok()?;

        let task = spawn_blocking(move || {
            let _permit = permit;
            background::run(lookup)
        });
        task.await.ok()
    }

    /// Records the running writes to the directory, and returns whether one has lasted for
    /// `timeout`. Runtime threads do not read the clock, so the time of their writes counts from
    /// the first call that sees them.
    pub fn is_hanging(&self, dir: Uuid, timeout: Duration, now: Instant) -> bool {
        let number = self.number_of(dir);
        let dir_queue = &self.queues[number];

        // Forget the writes that have ended, and keep the start times of the others.
        let mut seen = dir_queue.seen_writes.lock();
        let mut running = HashMap::new();
        for write in self.watch.writes(number) {
            let first_seen = seen.get(&write).copied().unwrap_or(now);
            running.insert(write, first_seen);
        }
        *seen = running;

        let has_timed_out = |start: &Instant| now.duration_since(*start) >= timeout;
        dir_queue.queue.is_stuck(timeout) || seen.values().any(has_timed_out)
    }

    /// Remembers that the current task has woken other tasks while it worked in this directory.
    /// Used by `release_woken`.
    pub fn record_woken(&self, dir: Uuid) {
        if let Some(id) = task::try_id() {
            let dir_number = self.number_of(dir);
            WAKING_TASK.set(Some(WakingTask { id, dir_number }));
        }
    }

    /// Permits the current thread to write to the directory until the guard is dropped. Returns
    /// `None` if the work must be queued.
    fn enter(&self, number: usize, jobs: &QueuedJobs) -> Option<InlineWriteGuard<'_>> {
        let dir_queue = &self.queues[number];
        // An inline write must not overtake the queued jobs of its partition.
        if !jobs.is_empty() {
            return None;
        }

        let is_stuck =
            dir_queue.queue.is_stuck(self.queue_stuck_timeout) || self.watch.is_stuck(number);
        if is_stuck {
            return None;
        }

        // The slot enforces the limit for all directories together.
        let slot = self.watch.enter(number)?;
        let mut guard = InlineWriteGuard {
            slot,
            writers: None,
        };

        if let Some(writers_max) = self.inline_writers_max {
            let other_writers = guard.join_writers(&dir_queue.inline_writers);
            if other_writers >= writers_max {
                // Dropping the guard frees the slot and decrements the counter.
                return None;
            }
        }

        self.release_woken(number);
        Some(guard)
    }

    /// Called before a write to the directory `number`. If the current task has woken another task
    /// during work in a different directory, lets other threads run that task. Otherwise, a request
    /// for a healthy disk would wait for this write.
    fn release_woken(&self, number: usize) {
        let Some(waking_task) = WAKING_TASK.take() else {
            return;
        };

        let is_other_dir = waking_task.dir_number != number;
        if is_other_dir && task::try_id() == Some(waking_task.id) {
            release_lifo_slot();
        }
    }

    /// Returns the index of a directory in `queues`. Unknown directories share the queue of the
    /// first one.
    fn number_of(&self, dir: Uuid) -> usize {
        self.queues
            .iter()
            .position(|queue| queue.dir == dir)
            .unwrap_or(0)
    }
}

/// Guard of a runtime thread that writes to a directory.
struct InlineWriteGuard<'a> {
    /// The counter that this thread has incremented, if the directory has a limit.
    writers: Option<&'a AtomicUsize>,
    slot: watch::Slot<'a>,
}

impl<'a> InlineWriteGuard<'a> {
    /// Counts this thread in `writers` until the guard is dropped. Returns the previous count.
    fn join_writers(&mut self, writers: &'a AtomicUsize) -> usize {
        self.writers = Some(writers);
        writers.fetch_add(1, Ordering::AcqRel)
    }
}

impl Drop for InlineWriteGuard<'_> {
    fn drop(&mut self) {
        self.slot.leave();
        if let Some(writers) = self.writers {
            writers.fetch_sub(1, Ordering::AcqRel);
        }
    }
}

//! Work queue of a log directory, with its own thread that processes the jobs in order.
//!
//! The thread starts with the first job and exits after an idle period. The queue has no limit of
//! its own: it is bounded by the operations that callers may have in flight, and jobs are cancelled
//! when their caller is dropped.

use std::collections::VecDeque;
use std::future::Future;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::task::{Context, Poll};
use std::time::{Duration, Instant};

use parking_lot::{Condvar, Mutex};
use tokio::sync::oneshot;

/// Idle time after which the thread exits.
const IDLE_MAX: Duration = Duration::from_secs(10);
/// Stack size of the thread: the default of Rust.
const STACK_BYTES: usize = 2 << 20;

/// The queued jobs of one log directory, and the state of the thread that runs them.
pub(super) struct Queue {
    thread_name: String,
    /// Number of unfinished jobs.
    unfinished: AtomicUsize,
    /// Time at which the latest job started, or at which a job was added to the empty queue.
    last_progress: Mutex<Instant>,
    state: Mutex<QueueState>,
    /// Notified when a job is added while the thread is asleep.
    wake: Condvar,
}

struct QueueState {
    waiting: VecDeque<Arc<dyn Job>>,
    thread: QueueThread,
    /// [`STACK_BYTES`], except in tests.
    stack_bytes: usize,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum QueueThread {
    Absent,
    Asleep,
    Busy,
}

impl Queue {
    pub fn new(thread_name: String) -> Arc<Self> {
        Arc::new(Self {
            thread_name,
            unfinished: AtomicUsize::new(0),
            last_progress: Mutex::new(Instant::now()),
            state: Mutex::new(QueueState {
                waiting: VecDeque::new(),
                thread: QueueThread::Absent,
                stack_bytes: STACK_BYTES,
            }),
            wake: Condvar::new(),
        })
    }

    /// Returns whether there are unfinished jobs, and the queue has made no progress within
    /// `timeout`.
    pub fn is_stuck(&self, timeout: Duration) -> bool {
        self.unfinished.load(Ordering::Acquire) > 0
            && self.last_progress.lock().elapsed() >= timeout
    }

    /// Queues `work` after all previous jobs.
    pub fn push<T: Send + 'static>(
        self: &Arc<Self>,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Queued<T> {
        let (sender, outcome) = oneshot::channel();
        let job = ClosureJob::new(move || {
            // The caller may have been dropped. Work that has started is completed anyway.
            let _ = sender.send(work());
        });

        self.submit(job.clone());
        Queued { job, outcome }
    }

    /// Like [`Self::push`], for work without a result.
    pub fn push_detached(self: &Arc<Self>, work: impl FnOnce() + Send + 'static) {
        self.submit(ClosureJob::new(work));
    }

    fn submit(self: &Arc<Self>, job: Arc<dyn Job>) {
        // The time during which the queue was empty must not count as a lack of progress.
        let was_empty = self.unfinished.fetch_add(1, Ordering::AcqRel) == 0;
        if was_empty {
            *self.last_progress.lock() = Instant::now();
        }

        let mut state = self.state.lock();
        state.waiting.push_back(job);
        match state.thread {
            QueueThread::Busy => {}
            QueueThread::Asleep => {
                self.wake.notify_one();
            }
            QueueThread::Absent => self.start_thread(&mut state),
        }
    }

    fn start_thread(self: &Arc<Self>, state: &mut QueueState) {
        let queue = self.clone();
        let started = std::thread::Builder::new()
            .name(self.thread_name.clone())
            .stack_size(state.stack_bytes)
            .spawn(move || queue.run_until_idle());

        match started {
            Ok(_) => state.thread = QueueThread::Busy,
            Err(error) => {
                tracing::error!(
                    thread = %self.thread_name,
                    %error,
                    "failed to start log directory I/O thread"
                );

                // Cancelling the jobs closes their channels, so that callers receive `None`.
                self.unfinished
                    .fetch_sub(state.waiting.len(), Ordering::AcqRel);
                for job in state.waiting.drain(..) {
                    job.cancel();
                }
            }
        }
    }

    /// Main loop of the thread.
    fn run_until_idle(&self) {
        while let Some(jobs) = self.wait_for_jobs() {
            for job in jobs {
                self.run_job(&*job);
            }
        }
    }

    /// Waits for jobs and takes all of them. Returns `None` if the thread was idle for too long and
    /// must exit.
    fn wait_for_jobs(&self) -> Option<VecDeque<Arc<dyn Job>>> {
        let mut state = self.state.lock();
        while state.waiting.is_empty() {
            state.thread = QueueThread::Asleep;
            let timed_out = self.wake.wait_for(&mut state, IDLE_MAX).timed_out();
            if timed_out && state.waiting.is_empty() {
                state.thread = QueueThread::Absent;
                return None;
            }
        }

        state.thread = QueueThread::Busy;
        Some(std::mem::take(&mut state.waiting))
    }

    fn run_job(&self, job: &dyn Job) {
        *self.last_progress.lock() = Instant::now();

        // A job that panics while it changes a log has taken the directory offline.
        let outcome = catch_unwind(AssertUnwindSafe(|| job.run()));
        if outcome.is_err() {
            tracing::error!(thread = %self.thread_name, "log directory write panicked");
        }

        self.unfinished.fetch_sub(1, Ordering::AcqRel);
    }
}

/// Future result of a queued job. `None` if the job panicked or no thread could be started.
/// Dropping it cancels the job if it has not started.
pub struct Queued<T> {
    job: Arc<dyn Job>,
    outcome: oneshot::Receiver<T>,
}

impl<T> Future for Queued<T> {
    type Output = Option<T>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<T>> {
        Pin::new(&mut self.outcome).poll(context).map(Result::ok)
    }
}

impl<T> Drop for Queued<T> {
    fn drop(&mut self) {
        self.job.cancel();
    }
}

/// Work that the queue shares with the [`Queued`] that can cancel it.
trait Job: Send + Sync {
    fn run(&self);

    /// Cancels the job and frees its data if it has not started.
    fn cancel(&self);
}

/// A job that calls a closure.
struct ClosureJob<W> {
    /// `None` after the job has started or was cancelled.
    work: Mutex<Option<W>>,
}

impl<W> ClosureJob<W> {
    fn new(work: W) -> Arc<Self> {
        Arc::new(Self {
            work: Mutex::new(Some(work)),
        })
    }
}

impl<W: FnOnce() + Send> Job for ClosureJob<W> {
    fn run(&self) {
        // Release the lock before the work runs, so that `cancel` never waits for the disk.
        let work = self.work.lock().take();
        if let Some(work) = work {
            work();
        }
    }

    fn cancel(&self) {
        drop(self.work.lock().take());
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;

    use tokio::sync::oneshot::error::TryRecvError;

    use super::*;
    use crate::log_dirs::dir_io::QueuedJobs;

    #[test]
    fn jobs_fail_if_the_thread_cannot_start() {
        let queue = Queue::new("test".to_owned());
        let jobs = QueuedJobs::default();

        queue.state.lock().stack_bytes = 1 << 60;
        // Dropping `failed` would cancel the job, so it has to outlive the assertions.
        let mut failed = queue.push(jobs.add(0, || ()).1);
        assert_eq!(failed.outcome.try_recv(), Err(TryRecvError::Closed));
        assert!(jobs.is_empty());
        assert!(!queue.is_stuck(Duration::ZERO));

        queue.state.lock().stack_bytes = STACK_BYTES;
        let (sender, ran) = mpsc::channel();
        queue.push_detached(move || sender.send(()).unwrap());
        ran.recv().unwrap();
    }

    #[test]
    fn each_job_has_its_own_timeout() {
        let queue = Queue::new("test".to_owned());
        let timeout = Duration::from_secs(20);
        let expired = Instant::now() - timeout;
        *queue.last_progress.lock() = expired;
        assert!(!queue.is_stuck(timeout));

        let (started, starts) = mpsc::channel();
        let gates = [(); 2].map(|()| {
            let started = started.clone();
            let (gate, opened) = mpsc::channel::<()>();
            queue.push_detached(move || {
                started.send(()).unwrap();
                let _ = opened.recv();
            });
            gate
        });
        assert!(!queue.is_stuck(timeout));

        for _gate in gates {
            starts.recv().unwrap();
            assert!(!queue.is_stuck(timeout));
            *queue.last_progress.lock() = expired;
            assert!(queue.is_stuck(timeout));
        }
    }
}

//! Work queue of a log directory, with its own thread that processes the jobs in order.
//!
//! The thread starts with the first job and exits after an idle period. The queue has no limit of its own: it is
//! bounded by the operations that callers may have in flight, and jobs are cancelled when their caller is dropped.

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

pub(super) struct Queue {
    thread_name: String,
    /// Number of unfinished jobs.
    open: AtomicUsize,
    /// Time at which the latest job started, or at which a job was added to the empty queue.
    last_progress: Mutex<Instant>,
    jobs: Mutex<Jobs>,
    wake: Condvar,
}

struct Jobs {
    waiting: VecDeque<Arc<dyn Job>>,
    thread: QueueThread,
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
            open: AtomicUsize::new(0),
            last_progress: Mutex::new(Instant::now()),
            jobs: Mutex::new(Jobs {
                waiting: VecDeque::new(),
                thread: QueueThread::Absent,
            }),
            wake: Condvar::new(),
        })
    }

    /// Returns whether there are unfinished jobs, and the queue has made no progress within `timeout`.
    pub fn is_stuck(&self, timeout: Duration) -> bool {
        self.open.load(Ordering::Acquire) > 0 && self.last_progress.lock().elapsed() >= timeout
    }

    /// Queues `work` after all previous jobs.
    pub fn push<T: Send + 'static>(self: &Arc<Self>, work: impl FnOnce() -> T + Send + 'static) -> Queued<T> {
        let (sender, outcome) = oneshot::channel();
        let job = Arc::new(JobOf(Mutex::new(Some(move || {
            // The caller may have been dropped. Work that has started is completed anyway.
            let _ = sender.send(work());
        }))));
        self.submit(job.clone());
        Queued { job, outcome }
    }

    /// Like [`Self::push`], for work without a result.
    pub fn push_detached(self: &Arc<Self>, work: impl FnOnce() + Send + 'static) {
        self.submit(Arc::new(JobOf(Mutex::new(Some(work)))));
    }

    fn submit(self: &Arc<Self>, job: Arc<dyn Job>) {
        if self.open.fetch_add(1, Ordering::AcqRel) == 0 {
            *self.last_progress.lock() = Instant::now();
        }
        let mut jobs = self.jobs.lock();
        jobs.waiting.push_back(job);
        match jobs.thread {
            QueueThread::Busy => {}
            QueueThread::Asleep => {
                self.wake.notify_one();
            }
            QueueThread::Absent => self.start(&mut jobs),
        }
    }

    fn start(self: &Arc<Self>, jobs: &mut Jobs) {
        let queue = self.clone();
        let started = std::thread::Builder::new()
            .name(self.thread_name.clone())
            .spawn(move || while queue.run_jobs() {});
        match started {
            Ok(_) => jobs.thread = QueueThread::Busy,
            Err(error) => {
                tracing::error!(thread = %self.thread_name, %error, "failed to start log directory I/O thread");
                // Cancelling the jobs closes their channels, so that callers receive `None`.
                self.open.fetch_sub(jobs.waiting.len(), Ordering::AcqRel);
                jobs.waiting.drain(..).for_each(|job| job.cancel());
            }
        }
    }

    /// Runs the queued jobs. Returns false if the thread was idle for too long and must exit.
    fn run_jobs(&self) -> bool {
        let mut jobs = self.jobs.lock();
        while jobs.waiting.is_empty() {
            jobs.thread = QueueThread::Asleep;
            let is_over = self.wake.wait_for(&mut jobs, IDLE_MAX).timed_out();
            if is_over && jobs.waiting.is_empty() {
                jobs.thread = QueueThread::Absent;
                return false;
            }
        }
        jobs.thread = QueueThread::Busy;
        let due = std::mem::take(&mut jobs.waiting);
        drop(jobs);
        for job in due {
            *self.last_progress.lock() = Instant::now();
            if catch_unwind(AssertUnwindSafe(|| job.run())).is_err() {
                tracing::error!(thread = %self.thread_name, "log directory write panicked");
            }
            self.open.fetch_sub(1, Ordering::AcqRel);
        }
        true
    }
}

/// Future result of a queued job. `None` if the job panicked or no thread could be started. Dropping it cancels the job
/// if it has not started.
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

trait Job: Send + Sync {
    fn run(&self);
    /// Cancels the job and frees its data if it has not started.
    fn cancel(&self);
}

struct JobOf<W>(Mutex<Option<W>>);

impl<W: FnOnce() + Send> Job for JobOf<W> {
    fn run(&self) {
        let work = self.0.lock().take();
        if let Some(work) = work {
            work();
        }
    }

    fn cancel(&self) {
        drop(self.0.lock().take());
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;

    use super::*;

    #[test]
    fn each_job_has_its_own_timeout() {
        let queue = Queue::new("test".to_owned());
        let timeout = Duration::from_secs(20);
        let expired = Instant::now() - timeout;
        *queue.last_progress.lock() = expired;
        assert!(!queue.is_stuck(timeout));

        let (started, starts) = mpsc::channel();
        let gates = [(); 2].map(|()| {
            let (started, (gate, opened)) = (started.clone(), mpsc::channel::<()>());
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

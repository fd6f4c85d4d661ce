//! Threads for work that takes a long time or blocks on disk I/O, so that it does not delay
//! requests of Kafka clients.
//!
//! The threads are not those of tokio's pool. The allocator keeps freed memory for each thread, so
//! large buffers must stay on a few of them.

use std::sync::{Arc, mpsc};
use std::thread;

use parking_lot::Mutex;
use tokio::runtime::Handle;
use tokio::sync::oneshot;

use crate::fair_semaphore::{FairPermit, FairSemaphore, Owner};

type Job = Box<dyn FnOnce() + Send>;
/// The threads without work. A thread ends when its sender is dropped.
type IdleThreads = Arc<Mutex<Vec<mpsc::Sender<Job>>>>;

/// A pool with at most one thread for each permit. The threads start on demand.
pub struct BlockingPermits {
    permits: FairSemaphore,
    idle: IdleThreads,
}

/// Permit for one piece of work.
pub struct BlockingPermit {
    _permit: FairPermit,
    idle: IdleThreads,
}

impl BlockingPermits {
    pub fn new(count: usize) -> Self {
        Self {
            permits: FairSemaphore::new(count),
            idle: IdleThreads::default(),
        }
    }

    /// Waits until a permit is available. Owners, which are users or client networks, take turns.
    pub async fn acquire(&self, owner: &Owner) -> BlockingPermit {
        BlockingPermit {
            _permit: self.permits.acquire(owner).await,
            idle: self.idle.clone(),
        }
    }
}

impl BlockingPermit {
    /// Runs the work on a thread. Returns `None` if it panicked, or if no thread can be started. If
    /// the caller is dropped, the work continues and keeps its permit until it is finished.
    /// Otherwise a client that repeatedly sends a request and disconnects could occupy any number
    /// of threads.
    pub async fn run<T: Send + 'static>(
        self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Option<T> {
        let (sender, result) = oneshot::channel();
        let job = move || {
            // The send fails if the caller was dropped.
            let _ = sender.send(work());
        };

        self.start(Box::new(job))?;
        result.await.ok()
    }

    /// Passes `work` to an idle or a new thread. Returns `None` if there is none.
    fn start(self, work: Job) -> Option<()> {
        let idle = self.idle.lock().pop();
        let thread = idle.or_else(start_thread)?;

        let runtime = Handle::current();

        // The job returns this sender to the idle list. If the work panics, the sender is dropped
        // with the thread, and a later job starts a new one.
        let own_sender = thread.clone();
        let job = move || {
            // The whole permit moves into the job, so it is held until the work is finished.
            let permit = self;
            let _context = runtime.enter();
            work();

            // The thread becomes idle before the permit is released, so that the next job finds it.
            permit.idle.lock().push(own_sender);
        };

        thread.send(Box::new(job)).ok()
    }
}

/// Starts a thread that runs the jobs that it receives.
fn start_thread() -> Option<mpsc::Sender<Job>> {
    let (sender, jobs) = mpsc::channel::<Job>();
    let run_jobs = move || {
        for job in jobs {
            job();
        }
    };

    match thread::Builder::new()
        .name("http".to_owned())
        .spawn(run_jobs)
    {
        Ok(_) => Some(sender),
        Err(error) => {
            tracing::error!(%error, "failed to start a thread for an HTTP request");
            None
        }
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;

    use super::*;

    fn owner(name: &str) -> Owner {
        Owner::Principal(name.into())
    }

    #[tokio::test]
    async fn permits_are_released_when_the_work_is_done() {
        let permits = BlockingPermits::new(1);
        let owner = owner("a");
        let (end, ended) = mpsc::channel::<()>();

        let work = permits.acquire(&owner).await.run(move || ended.recv());
        assert!(work.now_or_never().is_none(), "it is under way");
        assert!(
            permits.acquire(&owner).now_or_never().is_none(),
            "it is still under way"
        );

        drop(end);
        assert_eq!(permits.acquire(&owner).await.run(|| 1).await, Some(1));
    }
}

//! Threads for work that takes a long time or blocks on disk I/O, so that it does not delay
//! requests of Kafka clients.
//!
//! The threads are not those of tokio's pool. The allocator keeps freed memory in the arena of each
//! thread for a while, so the buffers should stay on a few of them.

use std::sync::{Arc, mpsc};
use std::thread;

use parking_lot::Mutex;
use tokio::runtime::Handle;
use tokio::sync::oneshot;

use crate::fair_semaphore::{FairPermit, FairSemaphore, Owner};

type Job = Box<dyn FnOnce() + Send>;
/// The job queue of one thread. The thread ends when the last sender is dropped.
type ThreadQueue = mpsc::Sender<Job>;
/// The queues of the threads without work.
type IdleThreads = Arc<Mutex<Vec<ThreadQueue>>>;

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
    /// Runs the work on a thread. Returns `None` if it panicked, or if no thread can be started.
    ///
    /// The work keeps the permit until it is finished, even if the caller is dropped. A client that
    /// repeatedly sends a request and disconnects therefore cannot occupy more threads.
    pub async fn run<T: Send + 'static>(
        self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Option<T> {
        let idle_queue = self.idle.lock().pop();
        let queue = idle_queue.or_else(start_thread)?;

        let runtime = Handle::current();
        let (result_sender, result) = oneshot::channel();
        let own_queue = queue.clone();
        let job = move || {
            let permit = self;
            let _context = runtime.enter();
            // The send fails if the caller was dropped.
            let _ = result_sender.send(work());
            permit.release(own_queue);
        };

        queue.send(Box::new(job)).ok()?;
        // From here on, only the job keeps the thread alive.
        drop(queue);
        result.await.ok()
    }

    /// Marks a thread as idle, and then releases the permit, so that its next holder finds the
    /// thread. A thread whose work has panicked does not get here, and a later job replaces it.
    fn release(self, queue: ThreadQueue) {
        self.idle.lock().push(queue);
    }
}

/// Starts a thread that runs the jobs that it receives.
fn start_thread() -> Option<ThreadQueue> {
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

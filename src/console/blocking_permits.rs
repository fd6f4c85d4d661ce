//! Threads for work that takes a long time or blocks on disk I/O, so that it does not delay requests of Kafka clients.
//!
//! The threads are not those of tokio's pool. The allocator keeps freed memory for each thread, so large buffers must stay on
//! a few of them.

use std::collections::HashMap;
use std::sync::{Arc, Weak, mpsc};
use std::thread;

use parking_lot::Mutex;
use tokio::runtime::Handle;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, oneshot};

use crate::budget::Owner;

type Job = Box<dyn FnOnce() + Send>;
/// The threads without work. A thread ends when its sender is dropped.
type IdleThreads = Arc<Mutex<Vec<mpsc::Sender<Job>>>>;

pub struct BlockingPermits {
    count: usize,
    shared: Arc<Semaphore>,
    /// An owner has at most `count` places in the queue of `shared`, so its other requests do not delay other owners.
    by_owner: Mutex<HashMap<Owner, Weak<Semaphore>>>,
    idle: IdleThreads,
}

/// Permit for one piece of work.
pub struct BlockingPermit {
    _permits: [Option<OwnedSemaphorePermit>; 2],
    idle: IdleThreads,
}

impl BlockingPermits {
    pub fn new(count: usize) -> Self {
        Self {
            count,
            shared: Arc::new(Semaphore::new(count)),
            by_owner: Mutex::default(),
            idle: IdleThreads::default(),
        }
    }

    /// Waits until a permit is available. Owners take turns.
    pub async fn acquire(&self, owner: &Owner) -> BlockingPermit {
        // Acquiring a permit only fails if the semaphore is closed, which never happens.
        let place = self.places_of(owner).acquire_owned().await.ok();
        BlockingPermit {
            _permits: [self.shared.clone().acquire_owned().await.ok(), place],
            idle: self.idle.clone(),
        }
    }

    fn places_of(&self, owner: &Owner) -> Arc<Semaphore> {
        let mut by_owner = self.by_owner.lock();
        if let Some(places) = by_owner.get(owner).and_then(Weak::upgrade) {
            return places;
        }
        by_owner.retain(|_, places| places.strong_count() > 0);
        let places = Arc::new(Semaphore::new(self.count));
        by_owner.insert(owner.clone(), Arc::downgrade(&places));
        places
    }
}

impl BlockingPermit {
    /// Runs the work on a thread. Returns `None` if it panicked, or if no thread can be started. If the caller is dropped, the
    /// work continues and keeps its permit until it is finished. Otherwise a client that repeatedly sends a request and
    /// disconnects could occupy any number of threads.
    pub async fn run<T: Send + 'static>(self, work: impl FnOnce() -> T + Send + 'static) -> Option<T> {
        let (sender, result) = oneshot::channel();
        self.start(Box::new(move || drop(sender.send(work()))))?;
        result.await.ok()
    }

    fn start(self, work: Job) -> Option<()> {
        let idle = self.idle.lock().pop();
        let thread = idle.or_else(start_thread)?;
        let (runtime, finished) = (Handle::current(), thread.clone());
        let job = move || {
            let (permit, _context) = (self, runtime.enter());
            work();
            permit.idle.lock().push(finished);
        };
        thread.send(Box::new(job)).ok()
    }
}

fn start_thread() -> Option<mpsc::Sender<Job>> {
    let (sender, jobs) = mpsc::channel::<Job>();
    let builder = thread::Builder::new().name("console".to_owned());
    match builder.spawn(move || jobs.into_iter().for_each(|job| job())) {
        Ok(_) => Some(sender),
        Err(error) => {
            tracing::error!(%error, "failed to start a thread for the console");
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
        let (permits, owner) = (BlockingPermits::new(1), owner("a"));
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

    #[tokio::test]
    async fn the_queue_of_one_owner_does_not_delay_another() {
        let (permits, busy, other) = (BlockingPermits::new(1), owner("busy"), owner("other"));
        let running = permits.acquire(&busy).await;
        let mut queue = [&busy, &busy, &other].map(|owner| Box::pin(permits.acquire(owner)));
        let mut poll = || queue.each_mut().map(|waiting| waiting.now_or_never().is_some());
        assert_eq!(poll(), [false; 3]);
        drop(running);
        assert_eq!(poll(), [false, false, true]);
    }
}

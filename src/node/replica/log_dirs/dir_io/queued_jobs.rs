//! Tracks the queued jobs of a partition, so that its later operations do not overtake them.
//!
//! Each log directory has a numbered queue of disk operations (*jobs*), which run in order. An
//! operation may bypass the queue only while its partition has no unfinished job.

use std::sync::Arc;

use parking_lot::Mutex;

/// The unfinished jobs of one partition.
#[derive(Default)]
pub struct QueuedJobs(Arc<Mutex<State>>);

#[derive(Default)]
struct State {
    count: usize,
    /// Number of the queue that contains the jobs.
    queue: usize,
}

impl QueuedJobs {
    pub(super) fn is_empty(&self) -> bool {
        self.0.lock().count == 0
    }

    /// Registers `work`. Returns the number of the queue to use, and a job that is unfinished until
    /// it has run or is dropped.
    ///
    /// `queue` belongs to the partition's current log directory. After a move, the partition keeps
    /// its previous queue until it has no unfinished jobs.
    pub(super) fn add<T, W: FnOnce() -> T>(
        &self,
        queue: usize,
        work: W,
    ) -> (usize, impl FnOnce() -> T + use<T, W>) {
        let mut state = self.0.lock();
        if state.count == 0 {
            state.queue = queue;
        }
        state.count += 1;

        let guard = JobGuard(self.0.clone());
        let job = move || {
            let _guard = guard;
            work()
        };
        (state.queue, job)
    }
}

/// Counts a job as unfinished until the guard is dropped.
struct JobGuard(Arc<Mutex<State>>);

impl Drop for JobGuard {
    fn drop(&mut self) {
        self.0.lock().count -= 1;
    }
}

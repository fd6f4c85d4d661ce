//! CPU work: long computations of requests, scheduled so that they do not block other tasks.
//!
//! A *reactor thread* of the async runtime serves many connections, so a long computation on it
//! delays them all. Long work therefore needs a *permit*, which limits how many such computations
//! run at once. Each `Pool` has its own permits.
//!
//! There are three ways to run such work:
//!
//! - `Ctx::run_with_permit` is for work that is known to be long, such as a request with very many
//!   elements. It waits for a permit without occupying a thread, because many waiting clients could
//!   otherwise exhaust the threads.
//! - `CpuPermits::try_run_steps` is for the batches of Produce, which usually take less time than a
//!   handoff to another thread. The work starts on the reactor thread. If it turns out to be long
//!   and a permit is free, it continues on that thread, and the runtime moves the other tasks to
//!   another one (`run_blocking`). If a long validation finds no free permit, it is abandoned, and
//!   the caller repeats it with `Ctx::run_with_permit`.
//! - `CpuPermits::build_response` is for responses that contain much of a coordinator's state. It
//!   uses separate *response permits*, which are not mandatory: a request that has waited too long
//!   continues without one.
//!
//! None of this is background work, which yields its core: clients wait for the results.

use std::future::poll_fn;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use futures::FutureExt;
use futures::future::BoxFuture;

use ottla_base::per_core::cores;
use ottla_storage::batch::{LongWork, WorkBudget};
use ottla_tasks::run_blocking;
use tokio::sync::{Semaphore, SemaphorePermit};
use tokio::task::JoinSet;
use tokio::time::timeout;

use crate::Ctx;

/// Maximum decompressed size for validating the batches of a request inline. This takes about a
/// quarter of a millisecond, and a thread switch costs about 40 microseconds.
const QUICK_BYTES: usize = 256 << 10;

/// Maximum time for the steps of a request on a reactor thread. An append takes microseconds, but
/// creating a segment takes almost a millisecond.
const QUICK_STEPS_MAX: Duration = Duration::from_millis(1);

/// A request stops waiting for a response permit if none has been granted for this long.
const RESPONSE_WAIT_PERIOD: Duration = Duration::from_secs(1);
/// Maximum number of such periods that a request waits.
const RESPONSE_WAIT_PERIODS_MAX: usize = 5;

/// Maximum memory of a task: the largest window of a zstd decoder.
const TASK_BYTES_MAX: usize = 128 << 20;
/// The tasks of one pool use at most the available memory divided by this number.
const MEMORY_DIVISOR: usize = 4;

/// Result of one step of [`CpuPermits::try_run_steps`].
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Step {
    More,
    Done,
    /// The step exceeds the budget and no permit is available. It has had no effect.
    NeedsPermit,
}

/// Kinds of work with separate permits, so that none waits behind another.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Pool {
    /// Produce, Fetch and all other requests.
    General,
    /// Large Metadata responses. After a failover, all clients request one.
    Metadata,
    Admin,
    /// Large requests of brokers to the controller, such as heartbeats and ISR changes after an
    /// outage.
    Control,
}

/// Permits for long-running work: one per core for general work and half as many for each other
/// kind, or fewer if the memory is small.
pub struct CpuPermits {
    general: Arc<Semaphore>,
    metadata: Arc<Semaphore>,
    admin: Arc<Semaphore>,
    control: Arc<Semaphore>,

    /// Permits for responses that contain much of a coordinator's state. They are separate, because
    /// such a request holds its permit while it waits for the coordinators.
    responses: Semaphore,
    /// Total since the start of the node. A change shows a waiting request that the queue advances.
    granted_response_permits: AtomicU64,
}

impl CpuPermits {
    /// `memory_bytes` is the memory that this process may use, if it is known.
    pub fn new(memory_bytes: Option<usize>) -> Self {
        let cores = cores();
        let half_of_cores = cores.div_ceil(2);
        let pool = |cores| Arc::new(Semaphore::new(tasks_max(cores, memory_bytes)));

        Self {
            general: pool(cores),
            metadata: pool(half_of_cores),
            admin: pool(half_of_cores),
            control: pool(half_of_cores),
            responses: Semaphore::new(half_of_cores),
            granted_response_permits: AtomicU64::new(0),
        }
    }

    /// Runs `work` when a permit of `pool` is available. Returns `None` if it panics.
    async fn run_in<T: Send + 'static>(
        &self,
        pool: Pool,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Option<T> {
        let permits = Arc::clone(match pool {
            Pool::General => &self.general,
            Pool::Metadata => &self.metadata,
            Pool::Admin => &self.admin,
            Pool::Control => &self.control,
        });

        // A separate task waits for the permit. If the task of the connection did, this could
        // happen:
        //
        // 1. The client stops reading its responses, so the connection stops polling this future.
        // 2. The semaphore grants the permit to this future, which does not run.
        // 3. The permit stays unused, and the requests of other clients wait for it.
        let mut tasks = JoinSet::new();
        tasks.spawn(async move {
            let _permit = permits.acquire_owned().await;
            run_blocking(work)
        });
        tasks.join_next().await?.ok()
    }

    /// Calls `step` on this thread until it returns `Step::Done`.
    ///
    /// Two limits protect the other tasks of this thread:
    ///
    /// - Time: if steps remain after `QUICK_STEPS_MAX` and a permit is free, the runtime moves the
    ///   other tasks to another thread. Without a free permit, the steps continue anyway.
    /// - Bytes: the steps share a budget of `QUICK_BYTES` for decompression. A step that exceeds it
    ///   must have a permit, and returns `Step::NeedsPermit` if none is free.
    ///
    /// Returns false after `Step::NeedsPermit`. The caller must then pass the remaining steps to
    /// [`Ctx::run_with_permit`].
    pub(crate) fn try_run_steps<'a>(
        &'a self,
        mut step: impl FnMut(&mut WorkBudget<&'a Self>) -> Step,
    ) -> bool {
        let mut budget = WorkBudget::new(QUICK_BYTES, self);
        let mut step_within_budget = || step(&mut budget);

        let mut result = run_quick_steps(&mut step_within_budget);
        if result == Step::More {
            result = match self.general.try_acquire() {
                Ok(_permit) => run_blocking(|| run_remaining_steps(step_within_budget)),
                Err(_) => run_remaining_steps(step_within_budget),
            };
        }

        result == Step::Done
    }

    /// Runs a future that builds a large response, when a permit is available.
    pub async fn build_response<T>(&self, response: BoxFuture<'_, T>) -> T {
        let _permit = self.response_permit().await;
        poll_blocking(response).await
    }

    /// Waits for a response permit. Returns `None` if the request should continue without one.
    ///
    /// A request keeps its permit while it waits for the coordinators, so one slow coordinator
    /// could occupy all permits and block unrelated requests. The wait therefore ends after a
    /// second in which no request has received a permit, and after five seconds at the latest.
    async fn response_permit(&self) -> Option<SemaphorePermit<'_>> {
        // All rounds poll the same future, so the request keeps its place in the queue.
        let mut acquire = pin!(self.responses.acquire());
        for _ in 0..RESPONSE_WAIT_PERIODS_MAX {
            let granted_before = self.granted_response_permits.load(Ordering::Relaxed);
            if let Ok(permit) = timeout(RESPONSE_WAIT_PERIOD, &mut acquire).await {
                self.granted_response_permits
                    .fetch_add(1, Ordering::Relaxed);
                return permit.ok();
            }

            let granted_after = self.granted_response_permits.load(Ordering::Relaxed);
            let is_queue_stuck = granted_after == granted_before;
            if is_queue_stuck {
                break;
            }
        }

        None
    }
}

impl Ctx {
    /// Runs `work` in another task when a permit of `pool` is available. Its time counts towards
    /// the request quota of the client. Returns `None` if it panics.
    pub(crate) async fn run_with_permit<T: Send + 'static>(
        &self,
        pool: Pool,
        work: impl FnOnce(&Self) -> T + Send + 'static,
    ) -> Option<T> {
        let ctx = self.clone();
        let timed = move || ctx.run_timed(|| work(&ctx));
        self.node.cpu_permits.run_in(pool, timed).await
    }
}

/// Lets the validation of a batch continue beyond its budget. `run` returns `None`, without running
/// the work, if no general permit is free.
impl LongWork for &CpuPermits {
    fn run<T>(&self, work: impl FnOnce() -> T) -> Option<T> {
        let _permit = self.general.try_acquire().ok()?;
        Some(run_blocking(work))
    }
}

/// Like [`run_remaining_steps`], but returns `Step::More` after [`QUICK_STEPS_MAX`].
fn run_quick_steps(mut step: impl FnMut() -> Step) -> Step {
    // Most requests have a single step, so the clock is not read before the second step.
    let mut result = step();
    if result != Step::More {
        return result;
    }

    let started = Instant::now();
    while result == Step::More && started.elapsed() < QUICK_STEPS_MAX {
        result = step();
    }
    result
}

/// Calls `step` until it is done or needs a permit.
fn run_remaining_steps(mut step: impl FnMut() -> Step) -> Step {
    loop {
        let result = step();
        if result != Step::More {
            return result;
        }
    }
}

/// Polls a future that computes for a long time between its waits, without delaying the other tasks
/// of the thread.
pub(crate) async fn poll_blocking<T>(mut future: BoxFuture<'_, T>) -> T {
    poll_fn(move |context| run_blocking(|| future.poll_unpin(context))).await
}

/// Returns the number of permits of a pool: one per core, unless the memory allows fewer. A pool
/// has at least one, because its work could otherwise never run.
fn tasks_max(cores: usize, memory_bytes: Option<usize>) -> usize {
    let by_memory = match memory_bytes {
        Some(bytes) => bytes / MEMORY_DIVISOR / TASK_BYTES_MAX,
        None => cores,
    };
    by_memory.clamp(1, cores)
}

#[cfg(test)]
mod tests {
    use ottla_base::background;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn responses_wait_for_a_permit_while_the_queue_advances() {
        let permits = CpuPermits {
            responses: Semaphore::new(1),
            ..CpuPermits::new(None)
        };

        for (duration, expected) in [
            (RESPONSE_WAIT_PERIOD / 3, 10),
            (RESPONSE_WAIT_PERIOD * 9 / 10, 6),
            (RESPONSE_WAIT_PERIOD * 3, 1),
        ] {
            let responses = (0..10).map(|_| async {
                let permit = permits.response_permit().await;
                tokio::time::sleep(duration).await;
                usize::from(permit.is_some())
            });
            let with_permit: usize = futures::future::join_all(responses).await.into_iter().sum();
            assert_eq!(with_permit, expected, "{duration:?}");
        }
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn admin_requests_delay_no_other_work() {
        let permits = CpuPermits::new(Some(0));
        let (started, mut has_started) = tokio::sync::mpsc::unbounded_channel();
        let (finish, may_finish) = std::sync::mpsc::channel();

        let admin = permits.run_in(Pool::Admin, move || {
            started.send(()).unwrap();
            may_finish.recv_timeout(Duration::from_secs(60))
        });
        let others = async {
            has_started.recv().await;
            for pool in [Pool::General, Pool::Metadata, Pool::Control] {
                permits.run_in(pool, || ()).await;
            }
            finish.send(())
        };

        assert_eq!(tokio::join!(admin, others), (Some(Ok(())), Ok(())));
    }

    /// On a saturated core, background work gets a fifth of the time. Producers with large batches
    /// would get no more.
    #[tokio::test(flavor = "multi_thread")]
    async fn validation_does_not_yield_its_core() {
        let validate = || {
            // Longer than any turn of background work.
            std::thread::sleep(Duration::from_millis(1));
            background::measure_yields(background::yield_if_due).1
        };

        let permits = CpuPermits::new(None);
        assert_eq!(LongWork::run(&&permits, validate), Some(Duration::ZERO));
        assert_eq!(
            permits.run_in(Pool::General, validate).await,
            Some(Duration::ZERO)
        );
    }

    /// Without this limit, a small container with many cores runs out of memory when one client per
    /// core sends batches whose zstd frames have the largest window.
    #[test]
    fn a_small_memory_permits_fewer_tasks() {
        for (cores, megabytes, expected) in [
            (16, 256, 1),
            (16, 512, 1),
            (16, 2048, 4),
            (16, 1 << 20, 16),
            (2, 4096, 2),
        ] {
            assert_eq!(
                tasks_max(cores, Some(megabytes << 20)),
                expected,
                "{cores} cores, {megabytes} MiB"
            );
        }
        assert_eq!(tasks_max(4, None), 4);
    }
}

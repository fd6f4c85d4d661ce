//! A cache for data about remote segments, such as manifests and indexes. It has a limit in bytes,
//! and evicts the least recently used values.
//!
//! All readers of a value share one download. It runs to its end even if their requests have ended,
//! so a reader makes progress however slow the store is.

use std::collections::HashMap;
use std::hash::Hash;
use std::num::NonZero;
use std::panic::AssertUnwindSafe;
use std::sync::Arc;

use futures::FutureExt as _;
use futures::future::{BoxFuture, Shared};
use lru::LruCache;
use ottla_base::log_limit::LogLimit;
use ottla_replica::Partition;
use ottla_replica::remote::WaitKind;
use parking_lot::Mutex;
use tokio::runtime::Handle;
use tokio::time::Instant;

use crate::error::{Result, TierError};
use crate::schedule::RETRY_BACKOFF;
use crate::waits::Waits;

/// Maximum number of downloads that run or wait for memory.
const LOADS_MAX: usize = 1024;
/// Number of values that stay even if they exceed the capacity. Otherwise, an oversized value would
/// be evicted before its readers return for it, and be downloaded again and again.
const VALUES_MIN: usize = 3;
/// Number of failed downloads whose errors are remembered.
const FAILURES_MAX: NonZero<usize> = NonZero::new(1024).unwrap();

/// A value that a [`Cache`] can hold.
pub trait Weighted: Send + Sync + 'static {
    /// Returns the size for the limit of the cache, or `None` if the value is not kept.
    fn weight_bytes(&self) -> Option<u64>;
}

/// A download in progress, which any number of readers can await.
type Load<V> = Shared<BoxFuture<'static, Result<Arc<V>>>>;

/// The values by key, with the running downloads and the recent failures.
pub struct Cache<K, V> {
    capacity_bytes: u64,
    state: Arc<Mutex<State<K, V>>>,
    reporter: Arc<Reporter>,
    runtime: Handle,
}

/// Reports the results of downloads in the log and in the status.
pub struct Reporter {
    /// Tracks the running downloads, so that the status commands can show slow ones.
    waits: Waits,
    log_limit: LogLimit,
}

impl Reporter {
    pub fn new(waits: Waits) -> Self {
        let log_limit = LogLimit::default();
        Self { waits, log_limit }
    }

    /// Reports the end of a download. Only a retry sets or clears the read error of the partition,
    /// so a single failure is only logged.
    pub fn report(&self, partition: &Partition, error: Option<&TierError>, is_retry: bool) {
        let now = std::time::Instant::now();

        if let Some(error) = error
            && let Some(suppressed) = self.log_limit.admit(now)
        {
            tracing::error!(
                partition = %partition.name(),
                %error,
                suppressed,
                "failed to read from remote storage"
            );
        }

        if is_retry {
            let read_error = error.map(|error| (error.to_string(), now));
            partition.update_remote_stats(|stats| stats.read_error = read_error);
        }
    }
}

/// Turns a panic into an error, so that the readers of the download do not wait forever.
pub async fn without_panic<T>(load: impl Future<Output = Result<T>>) -> Result<T> {
    let result = AssertUnwindSafe(load).catch_unwind().await;
    result.unwrap_or_else(|_| Err(TierError::local("the download panicked")))
}

struct State<K, V> {
    values: LruCache<K, Arc<V>>,
    /// Total weight of `values`.
    used_bytes: u64,
    loads: HashMap<K, Load<V>>,
    /// The error of each key whose last download has failed, and the time of the failure.
    failures: LruCache<K, (TierError, Instant)>,
}

/// Result of a lookup.
pub enum Entry<V> {
    Ready(Arc<V>),
    /// A download is in progress. The error is that of the previous attempt.
    Loading(Load<V>, Option<TierError>),
    /// No download was started: the last one has just failed, or too many are running.
    Failed(TierError),
}

impl<V: Weighted> Entry<V> {
    /// Returns the value without waiting, or `None` during its first download. During a retry,
    /// returns the previous error.
    pub fn now(self) -> Result<Option<Arc<V>>> {
        match self {
            Self::Ready(value) => Ok(Some(value)),
            Self::Loading(_, None) => Ok(None),
            Self::Loading(_, Some(error)) | Self::Failed(error) => Err(error),
        }
    }

    /// Returns the value, and waits for its download if necessary.
    pub async fn wait(self) -> Result<Arc<V>> {
        match self {
            Self::Ready(value) => Ok(value),
            Self::Loading(load, _) => load.await,
            Self::Failed(error) => Err(error),
        }
    }
}

impl<K: Copy + Eq + Hash + Send + 'static, V: Weighted> Cache<K, V> {
    /// Must be called on the runtime.
    pub fn new(capacity_bytes: u64, reporter: &Arc<Reporter>) -> Self {
        let state = State {
            values: LruCache::unbounded(),
            used_bytes: 0,
            loads: HashMap::new(),
            failures: LruCache::new(FAILURES_MAX),
        };

        Self {
            capacity_bytes,
            state: Arc::new(Mutex::new(state)),
            reporter: reporter.clone(),
            runtime: Handle::current(),
        }
    }

    /// Looks up a value, and starts `load` if necessary. Its end wakes the requests that wait for
    /// `partition`.
    pub fn get<F>(&self, key: K, partition: &Arc<Partition>, load: impl FnOnce() -> F) -> Entry<V>
    where
        F: Future<Output = Result<V>> + Send + 'static,
    {
        let mut state = self.state.lock();
        if let Some(value) = state.values.get(&key) {
            return Entry::Ready(value.clone());
        }

        let (error, failed_at) = state.failures.get(&key).cloned().unzip();
        if let Some(load) = state.loads.get(&key) {
            return Entry::Loading(load.clone(), error);
        }

        let is_backing_off = failed_at.is_some_and(|at| at.elapsed() < RETRY_BACKOFF);
        if is_backing_off || state.loads.len() >= LOADS_MAX {
            return Entry::Failed(error.unwrap_or(TierError::Busy));
        }

        let is_retry = error.is_some();
        let load = self.spawn(key, partition.clone(), is_retry, load().boxed());
        state.loads.insert(key, load.clone());

        Entry::Loading(load, error)
    }

    /// Runs a download in its own task, which stores the result.
    fn spawn(
        &self,
        key: K,
        partition: Arc<Partition>,
        is_retry: bool,
        load: BoxFuture<'static, Result<V>>,
    ) -> Load<V> {
        let state = self.state.clone();
        let reporter = self.reporter.clone();
        let capacity_bytes = self.capacity_bytes;

        let task = self.runtime.spawn(async move {
            let wait = reporter.waits.begin(&partition, WaitKind::Read);
            let result = wait.during(without_panic(load)).await.map(Arc::new);
            reporter.report(&partition, result.as_ref().err(), is_retry);

            // The result is stored first, so that the woken requests find it.
            state.lock().finish(key, &result, capacity_bytes);
            partition.wake_waiters();

            result
        });

        task.map(|joined| joined.map_err(TierError::local)?)
            .boxed()
            .shared()
    }
}

impl<K: Eq + Hash, V: Weighted> State<K, V> {
    /// Stores the result of a download, and evicts values that exceed the capacity.
    fn finish(&mut self, key: K, result: &Result<Arc<V>>, capacity_bytes: u64) {
        self.loads.remove(&key);
        self.failures.pop(&key);

        match result {
            Ok(value) => {
                if let Some(weight_bytes) = value.weight_bytes() {
                    self.used_bytes += weight_bytes;
                    self.values.put(key, value.clone());
                }
            }
            Err(error) => {
                self.failures.put(key, (error.clone(), Instant::now()));
            }
        }

        while self.used_bytes > capacity_bytes
            && self.values.len() > VALUES_MIN
            && let Some((_, value)) = self.values.pop_lru()
        {
            self.used_bytes -= value.weight_bytes().unwrap_or(0);
        }
    }
}

//! Notification of requests that wait for a partition: fetches wait for bytes, produce requests for
//! replicas, and coordinators for their own records.
//!
//! A waiter is registered with every partition that it waits for. An append or a new high watermark
//! wakes only the waiters that depend on it, and any other change wakes all of them. Each waiter
//! then checks its own condition and continues to wait if it is not met. This needs no polling, and
//! a partition without waiters only checks an empty list.
//!
//! To avoid lost wakeups, callers must register first, then check the condition, then wait. A
//! change between the check and the wait leaves a permit in the `Notify`, and the wait returns
//! immediately.
//!
//! Fetches have many partitions, of which few change. They use a [`PartitionWatcher`], which lists
//! the changed ones. A fetch reads a partition first, and registers only if it has to. It passes
//! the [`PartitionVersion`] from before the read, so that no change in between is lost.
//!
//! A fetch that waits at the log end is about to send the next batch. Therefore an append passes
//! the batch to it in memory: locating it in the file and reading it back would take longer than
//! the rest of the fetch. This is only an optimization. A fetch that receives no batch, or not the
//! one it needs, reads from the log.
//!
//! After a small append, the fetches of the followers wake each other in a *chain*. The append
//! links the waiting fetches into a list and wakes only its head. Each fetch wakes the next one
//! when its own wait ends. If the append woke them all at once, the runtime would wake other
//! threads for them, which takes more CPU time than sending the responses in sequence.

use std::collections::HashSet;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use ottla_base::TopicIdPartition;
use ottla_storage::ReadBound;
use ottla_storage::batch::ValidBatch;

use super::sync::{AtomicUsize, Mutex, Notify};

/// Maximum size of a batch that the followers receive one after another. Larger ones are worth
/// sending in parallel.
const CHAINED_BYTES_MAX: usize = 32 << 10;

/// Waiters of one partition.
#[derive(Debug, Default)]
pub struct Purgatory {
    list: Mutex<Vec<Waiter>>,
    /// Number of changes so far. Advances while `list` is locked.
    version: AtomicUsize,
    /// Number of watches in `list`. An outdated value is harmless, because fetches that receive no
    /// batch read from the log.
    watch_count: AtomicUsize,
}

/// Identifies the state of a partition between two changes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct PartitionVersion(usize);

/// An entry of a [`Purgatory`].
#[derive(Clone, Debug)]
enum Waiter {
    /// Waits for any change.
    Any(Arc<Notify>),
    /// Waits until the high watermark has passed this offset.
    Commit(Arc<Notify>, i64),
    Watch(Watch),
}

/// Reports the next change of a partition to a watcher.
#[derive(Clone, Debug)]
struct Watch {
    watcher: Arc<PartitionWatcher>,
    slot: usize,
    /// Whether a follower's watch has reported a new high watermark. It then waits for an append.
    has_reported: bool,
}

/// What has changed in a partition.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Change<'a> {
    pub is_append: bool,
    /// The appended batch, if readers may receive it.
    pub batch: Option<&'a NewBatch>,
    /// The high watermark, if it has advanced.
    pub high_watermark: Option<i64>,
}

impl Change<'_> {
    /// A change that wakes every waiter: it counts as an append, and its high watermark passes
    /// every offset.
    pub(crate) const ANY: Self = Self {
        is_append: true,
        batch: None,
        high_watermark: Some(i64::MAX),
    };
}

/// Collects the changed partitions of a fetch, or of all fetches of a session. Only one task may
/// wait for it at a time.
#[derive(Debug)]
pub struct PartitionWatcher {
    /// The offset up to which the fetches may read. Followers read up to the log end.
    bound: ReadBound,
    wakeup: Notify,
    state: Mutex<WatcherState>,
}

#[derive(Debug, Default)]
struct WatcherState {
    changed: Vec<ChangedPartition>,
    /// Whether one of the `changed` partitions may have records or an error to send.
    is_ready: bool,
    /// Whether [`PartitionWatcher::ready`] is in progress. Only then may the watcher keep batches
    /// or join a chain. At other times its fetch may be waiting for a disk, or its session may have
    /// been abandoned.
    is_waiting: bool,
    /// The watcher that this one wakes when its wait ends.
    next: Option<Arc<PartitionWatcher>>,
}

/// A partition that has changed since it was read.
#[derive(Debug)]
pub struct ChangedPartition {
    /// The number with which the partition was watched.
    pub slot: usize,
    /// The appended batch, if the fetch was waiting for it.
    pub new_batch: Option<Box<NewBatch>>,
}

/// A newly appended batch and its partition.
#[derive(Clone, Debug)]
pub struct NewBatch {
    pub partition: TopicIdPartition,
    pub batch: ValidBatch,
}

/// A wait in progress. It wakes the next watcher of the chain however it ends, also by a timeout or
/// a closed connection.
struct Wait<'a>(&'a PartitionWatcher);

impl Drop for Wait<'_> {
    fn drop(&mut self) {
        let mut state = self.0.state.lock();
        state.is_waiting = false;
        if let Some(next) = state.next.take() {
            next.wakeup.notify_one();
        }
    }
}

/// The tasks that one change wakes.
#[derive(Default)]
struct Wakeups {
    is_any: bool,
    /// The first watcher of the chain, which is woken after the chain is complete. A watcher joins
    /// at the front: the previous head becomes its [`WatcherState::next`].
    chain_head: Option<Arc<PartitionWatcher>>,
}

impl PartitionWatcher {
    /// Creates a watcher that becomes ready when `bound` advances.
    pub fn new(bound: ReadBound) -> Arc<Self> {
        Arc::new(Self {
            bound,
            wakeup: Notify::new(),
            state: Mutex::default(),
        })
    }

    /// Waits until a changed partition may have records or an error to send. May return earlier.
    pub async fn ready(&self) {
        if let Some(_wait) = self.start_wait() {
            self.wakeup.notified().await;
        }
    }

    /// Returns `None` if the watcher is ready already.
    fn start_wait(&self) -> Option<Wait<'_>> {
        let mut state = self.state.lock();
        state.is_waiting = !state.is_ready;
        state.is_waiting.then(|| Wait(self))
    }

    /// Returns the partitions that have changed since the previous call. One may occur twice.
    pub fn take_changed(&self) -> Vec<ChangedPartition> {
        let mut state = self.state.lock();
        state.is_ready = false;
        std::mem::take(&mut state.changed)
    }

    /// Records a change that the next response must contain, but that ends no wait.
    fn report(&self, slot: usize) {
        self.state.lock().changed.push(ChangedPartition {
            slot,
            new_batch: None,
        });
    }

    /// Records a change, and wakes the waiting fetch or adds it to the chain.
    fn report_ready(
        self: &Arc<Self>,
        slot: usize,
        batch: Option<&NewBatch>,
        wakeups: &mut Wakeups,
    ) {
        let mut state = self.state.lock();
        let new_batch = batch.filter(|_| state.is_waiting).cloned().map(Box::new);
        state.changed.push(ChangedPartition { slot, new_batch });

        // Only the first change ends the wait, so a watcher is in one chain at most.
        let was_ready = std::mem::replace(&mut state.is_ready, true);
        if was_ready || !state.is_waiting {
            return;
        }

        wakeups.is_any = true;
        let is_follower = self.bound == ReadBound::LogEnd;
        if is_follower && batch.is_some_and(|new| new.batch.size_bytes() <= CHAINED_BYTES_MAX) {
            state.next = wakeups.chain_head.replace(self.clone());
        } else {
            drop(state);
            self.wakeup.notify_one();
        }
    }
}

impl Purgatory {
    /// Wakes `waiter` at every change until the registration is dropped.
    pub fn register(self: &Arc<Self>, waiter: &Arc<Notify>) -> Registration {
        self.add(Waiter::Any(waiter.clone()))
    }

    /// Like [`Self::register`], but ignores appends, and high watermarks that do not pass `offset`.
    pub(crate) fn register_commit(
        self: &Arc<Self>,
        waiter: &Arc<Notify>,
        offset: i64,
    ) -> Registration {
        self.add(Waiter::Commit(waiter.clone(), offset))
    }

    fn add(self: &Arc<Self>, waiter: Waiter) -> Registration {
        self.list.lock().push(waiter.clone());

        Registration {
            waiters: self.clone(),
            waiter,
        }
    }

    pub(crate) fn version(&self) -> PartitionVersion {
        PartitionVersion(self.version.load(Ordering::Acquire))
    }

    /// Reports the changes after `version` that a response shows to `watcher`, with the number
    /// `slot`.
    ///
    /// The registration ends by itself when it makes the watcher ready. An abandoned session
    /// therefore slows down only one append.
    pub(crate) fn watch(
        self: &Arc<Self>,
        watcher: &Arc<PartitionWatcher>,
        slot: usize,
        version: PartitionVersion,
    ) -> Registration {
        let waiter = Waiter::Watch(Watch {
            watcher: watcher.clone(),
            slot,
            has_reported: false,
        });

        let mut list = self.list.lock();
        if self.version() == version {
            list.push(waiter.clone());
            self.watch_count.fetch_add(1, Ordering::Relaxed);
        } else {
            watcher.report_ready(slot, None, &mut Wakeups::default());
        }
        drop(list);

        Registration {
            waiters: self.clone(),
            waiter,
        }
    }

    fn uncount_watch(&self) {
        let previous = self.watch_count.fetch_sub(1, Ordering::Relaxed);
        debug_assert!(
            previous > 0,
            "a watch must be counted while it is in the list"
        );
    }

    #[cfg(test)]
    pub(crate) fn waiter_count(&self) -> usize {
        self.list.lock().len()
    }

    /// Returns whether a waiter may receive an appended batch.
    pub fn is_watched(&self) -> bool {
        self.watch_count.load(Ordering::Relaxed) > 0
    }

    /// Wakes all waiters. Returns whether a task was woken.
    pub fn wake(&self) -> bool {
        self.wake_for(Change::ANY)
    }

    /// Wakes the waiters that depend on the change. Returns whether a task was woken.
    pub(crate) fn wake_for(&self, change: Change<'_>) -> bool {
        let mut wakeups = Wakeups::default();

        let mut list = self.list.lock();
        self.version.fetch_add(1, Ordering::Release);
        list.retain_mut(|waiter| {
            let is_finished = waiter.notify(change, &mut wakeups);
            if is_finished {
                self.uncount_watch();
            }
            !is_finished
        });
        drop(list);

        if let Some(head) = wakeups.chain_head {
            head.wakeup.notify_one();
        }
        wakeups.is_any
    }
}

/// The requests that wait for a set of partitions, for the metrics.
#[derive(Default)]
pub struct DelayedRequests {
    /// Writes that wait for replicas. A write waits for one partition at a time.
    pub writes: usize,
    /// Addresses of the watchers whose fetches are waiting.
    watchers: HashSet<usize>,
}

impl DelayedRequests {
    /// Counts the waiters of one partition.
    pub(super) fn add(&mut self, purgatory: &Purgatory) {
        for waiter in purgatory.list.lock().iter() {
            match waiter {
                Waiter::Commit(..) => self.writes += 1,
                Waiter::Watch(Watch { watcher, .. }) if watcher.state.lock().is_waiting => {
                    self.watchers.insert(Arc::as_ptr(watcher).addr());
                }
                Waiter::Any(_) | Waiter::Watch(_) => {}
            }
        }
    }

    /// Returns the number of waiting fetches. A fetch of several partitions counts once.
    pub fn fetches(&self) -> usize {
        self.watchers.len()
    }
}

/// Registration of a waiter with a partition. Dropping it removes the waiter.
#[derive(Debug)]
pub struct Registration {
    waiters: Arc<Purgatory>,
    waiter: Waiter,
}

impl Drop for Registration {
    fn drop(&mut self) {
        let mut list = self.waiters.list.lock();
        // A finished watch is no longer in the list.
        let Some(index) = list.iter().position(|waiter| waiter.is(&self.waiter)) else {
            return;
        };

        if let Waiter::Watch(_) = list.swap_remove(index) {
            self.waiters.uncount_watch();
        }
    }
}

impl Waiter {
    /// Passes the change on if this waiter depends on it. Returns whether it is a finished watch.
    fn notify(&mut self, change: Change<'_>, wakeups: &mut Wakeups) -> bool {
        let task = match self {
            Self::Watch(watch) => return watch.notify(change, wakeups),
            Self::Any(task) => task,
            Self::Commit(task, offset) if change.high_watermark > Some(*offset) => task,
            Self::Commit(..) => return false,
        };

        task.notify_one();
        wakeups.is_any = true;
        false
    }

    /// Returns whether both entries notify the same waiter.
    fn is(&self, other: &Self) -> bool {
        match (self, other) {
            (Self::Any(one), Self::Any(other)) | (Self::Commit(one, _), Self::Commit(other, _)) => {
                Arc::ptr_eq(one, other)
            }
            (Self::Watch(one), Self::Watch(other)) => {
                Arc::ptr_eq(&one.watcher, &other.watcher) && one.slot == other.slot
            }
            _ => false,
        }
    }
}

impl Watch {
    /// Reports the change if a response shows it. Returns whether the watcher has become ready.
    fn notify(&mut self, change: Change<'_>, wakeups: &mut Wakeups) -> bool {
        let has_new_high_watermark = change.high_watermark.is_some();
        let is_ready = match self.watcher.bound {
            ReadBound::LogEnd => change.is_append,
            ReadBound::HighWatermark | ReadBound::LastStable => has_new_high_watermark,
        };

        if is_ready {
            self.watcher.report_ready(self.slot, change.batch, wakeups);
        } else if has_new_high_watermark && !self.has_reported {
            // A follower learns the high watermark with its next response.
            self.watcher.report(self.slot);
            self.has_reported = true;
        }
        is_ready
    }
}

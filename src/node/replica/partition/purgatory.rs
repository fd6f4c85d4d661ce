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
//! A fetch that waits at the log end is about to send the next batch. Therefore an append passes
//! the batch to it in memory ([`WaitingReader`]): locating it in the file and reading it back would
//! take longer than the rest of the fetch. This is only an optimization. A reader that receives no
//! batch, or not the one it needs, reads from the log.
//!
//! After a small append, the fetches of the followers wake each other in a *chain*. The append
//! links the waiting fetches into a list and wakes only its head. Each fetch wakes the next one
//! when its own wait ends. If the append woke them all at once, the runtime would wake other
//! threads for them, which takes more CPU time than sending the responses in sequence.

use std::collections::HashSet;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};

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
    /// Number of waiters in `list` that receive batches. An outdated value is harmless, because
    /// readers that receive no batch read from the log.
    readers: AtomicUsize,
}

/// An entry of a [`Purgatory`].
#[derive(Clone, Debug)]
enum Waiter {
    /// Waits for any change.
    Any(Arc<Notify>),
    /// Waits until the high watermark has passed this offset.
    Commit(Arc<Notify>, i64),
    /// Waits for records that it can read.
    Reader(Arc<WaitingReader>),
    /// Records that the partition with this id has changed, and notifies its reader.
    Watcher(Arc<PartitionWatcher>, TopicIdPartition),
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

/// A fetch that waits for records to send to its client.
#[derive(Debug)]
pub struct WaitingReader {
    /// The offset up to which the fetch may read. Followers read up to the log end.
    bound: ReadBound,
    wakeup: Notify,
    state: Mutex<ReaderState>,
}

#[derive(Debug, Default)]
struct ReaderState {
    /// The batch that was appended last, until the reader takes it.
    batch: Option<NewBatch>,
    /// Whether [`WaitingReader::woken`] is in progress. Only then may the reader join a chain. At
    /// other times it may be waiting for a disk, and would delay the readers after it.
    is_waiting: bool,
    /// The reader that this one wakes when its wait ends.
    next: Option<Arc<WaitingReader>>,
}

/// A wait in progress. It wakes the next reader of the chain however it ends, also by a timeout or
/// a closed connection.
struct Wait<'a>(&'a WaitingReader);

impl Drop for Wait<'_> {
    fn drop(&mut self) {
        let mut state = self.0.state.lock();
        state.is_waiting = false;
        if let Some(next) = state.next.take() {
            next.wake();
        }
    }
}

/// The chain that one change builds, as a linked list. A reader joins at the front: the previous
/// head becomes its [`ReaderState::next`], and the reader becomes the head.
#[derive(Default)]
struct Chain {
    /// The first reader, which is woken after the chain is complete.
    head: Option<Arc<WaitingReader>>,
}

impl Chain {
    /// Returns whether a reader in this state can become the head.
    fn accepts(&self, reader: &ReaderState) -> bool {
        if !reader.is_waiting {
            return false;
        }

        let Some(successor) = &reader.next else {
            return true;
        };

        // The reader is still in the chain of an earlier append. Joining overwrites that link and
        // would leave its successor asleep, unless the new link is the same. It is the same when a
        // Produce request appends to several partitions, and each append builds the same chain.
        self.head
            .as_ref()
            .is_some_and(|head| Arc::ptr_eq(successor, head))
    }
}

/// Collects the partitions of a follower's fetch session that change, so that the next fetch can
/// skip the others. Unlike a reader, it stays registered between the fetches of the session.
#[derive(Debug, Default)]
pub struct PartitionWatcher {
    changed: Mutex<HashSet<TopicIdPartition>>,
    /// The current fetch of the session, if there is one.
    reader: Mutex<Weak<WaitingReader>>,
}

/// A newly appended batch and its partition.
#[derive(Clone, Debug)]
pub struct NewBatch {
    pub partition: TopicIdPartition,
    pub batch: ValidBatch,
}

impl WaitingReader {
    /// Creates a reader that is woken when `bound` advances.
    pub fn new(bound: ReadBound) -> Arc<Self> {
        Arc::new(Self {
            bound,
            wakeup: Notify::new(),
            state: Mutex::default(),
        })
    }

    /// Wakes the reader although no partition has changed.
    pub fn wake(&self) {
        self.wakeup.notify_one();
    }

    /// Waits until one of the partitions changes. Returns the batch that was appended last, if it
    /// was passed on.
    pub async fn woken(&self) -> Option<NewBatch> {
        self.state.lock().is_waiting = true;
        let _wait = Wait(self);

        self.wakeup.notified().await;
        self.state.lock().batch.take()
    }

    /// Wakes the reader or adds it to the chain. Returns false, and does neither, if the change
    /// makes no records readable for this reader.
    fn notify(self: &Arc<Self>, change: Change<'_>, chain: &mut Chain) -> bool {
        let is_readable = match self.bound {
            ReadBound::LogEnd => change.is_append,
            ReadBound::HighWatermark | ReadBound::LastStable => change.high_watermark.is_some(),
        };
        if !is_readable {
            return false;
        }

        match change.batch {
            Some(batch) => self.deliver(batch, chain),
            None => self.wake(),
        }
        true
    }

    /// Stores the batch, and then inserts this reader at the front of the chain or wakes it.
    fn deliver(self: &Arc<Self>, new: &NewBatch, chain: &mut Chain) {
        let mut state = self.state.lock();
        state.batch = Some(new.clone());

        let is_follower = self.bound == ReadBound::LogEnd;
        let is_small = new.batch.size_bytes() <= CHAINED_BYTES_MAX;
        if is_follower && is_small && chain.accepts(&state) {
            state.next = chain.head.replace(self.clone());
        } else {
            drop(state);
            self.wake();
        }
    }
}

impl PartitionWatcher {
    /// Passes later changes to this reader, as if it were registered with the partitions.
    pub fn set_reader(&self, reader: &Arc<WaitingReader>) {
        *self.reader.lock() = Arc::downgrade(reader);
    }

    /// Returns the partitions that have changed since the previous call.
    pub fn take_changed(&self) -> HashSet<TopicIdPartition> {
        std::mem::take(&mut self.changed.lock())
    }

    /// Records the change, and passes it on to the reader. Returns whether that wakes the reader.
    fn notify(&self, partition: TopicIdPartition, change: Change<'_>, chain: &mut Chain) -> bool {
        self.changed.lock().insert(partition);

        let reader = self.reader.lock().upgrade();
        match reader {
            Some(reader) => reader.notify(change, chain),
            None => false,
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

    /// Like [`Self::register`], for a reader that also receives appended batches.
    pub(crate) fn register_reader(self: &Arc<Self>, reader: &Arc<WaitingReader>) -> Registration {
        self.add(Waiter::Reader(reader.clone()))
    }

    /// Reports changes to `watcher` with the id `partition`. The registration ends by itself after
    /// the first append or call of `wake`.
    pub(crate) fn register_watcher(
        self: &Arc<Self>,
        watcher: &Arc<PartitionWatcher>,
        partition: TopicIdPartition,
    ) -> Registration {
        self.add(Waiter::Watcher(watcher.clone(), partition))
    }

    fn add(self: &Arc<Self>, waiter: Waiter) -> Registration {
        if waiter.receives_batches() {
            self.readers.fetch_add(1, Ordering::Relaxed);
        }
        self.list.lock().push(waiter.clone());

        Registration {
            waiters: self.clone(),
            waiter,
        }
    }

    fn uncount_reader(&self) {
        let previous = self.readers.fetch_sub(1, Ordering::Relaxed);
        debug_assert!(
            previous > 0,
            "a reader must be counted while it is in the list"
        );
    }

    #[cfg(test)]
    pub(crate) fn waiter_count(&self) -> usize {
        self.list.lock().len()
    }

    /// Returns whether a waiter would receive an appended batch.
    pub fn has_readers(&self) -> bool {
        self.readers.load(Ordering::Relaxed) > 0
    }

    /// Wakes all waiters. Returns false if there are none.
    pub fn wake(&self) -> bool {
        self.wake_for(Change::ANY)
    }

    /// Wakes the waiters that depend on the change. Returns whether a task was woken.
    pub(crate) fn wake_for(&self, change: Change<'_>) -> bool {
        let mut has_woken = false;
        let mut chain = Chain::default();

        // This runs for every append, so one pass both notifies the waiters and removes the
        // watchers.
        self.list.lock().retain(|waiter| {
            has_woken |= waiter.notify(change, &mut chain);

            // The watcher has now marked this partition as changed, so further reports would add
            // nothing. Remove it, because its fetch session may have been abandoned.
            let is_finished_watcher = change.is_append && matches!(waiter, Waiter::Watcher(..));
            if is_finished_watcher {
                self.uncount_reader();
            }
            !is_finished_watcher
        });

        if let Some(head) = chain.head {
            head.wake();
        }
        has_woken
    }
}

/// The requests that wait for a set of partitions, for the metrics.
#[derive(Default)]
pub struct DelayedRequests {
    /// Writes that wait for replicas. A write waits for one partition at a time.
    pub writes: usize,
    /// Addresses of the readers.
    readers: HashSet<usize>,
}

impl DelayedRequests {
    /// Counts the waiters of one partition.
    pub(super) fn add(&mut self, purgatory: &Purgatory) {
        for waiter in purgatory.list.lock().iter() {
            match waiter {
                Waiter::Any(_) => {}
                Waiter::Commit(..) => self.writes += 1,
                Waiter::Reader(reader) => self.add_reader(reader),
                Waiter::Watcher(watcher, _) => {
                    if let Some(reader) = watcher.reader.lock().upgrade() {
                        self.add_reader(&reader);
                    }
                }
            }
        }
    }

    fn add_reader(&mut self, reader: &Arc<WaitingReader>) {
        self.readers.insert(Arc::as_ptr(reader).addr());
    }

    /// Returns the number of waiting fetches. A fetch of several partitions counts once.
    pub fn fetches(&self) -> usize {
        self.readers.len()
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
        // A watcher is no longer in the list after an append.
        let Some(index) = list.iter().position(|waiter| waiter.is(&self.waiter)) else {
            return;
        };

        let removed = list.swap_remove(index);
        if removed.receives_batches() {
            self.waiters.uncount_reader();
        }
    }
}

impl Waiter {
    /// Passes the change on if this waiter depends on it. Returns whether that wakes a task.
    fn notify(&self, change: Change<'_>, chain: &mut Chain) -> bool {
        match self {
            Self::Any(waiter) => {
                waiter.notify_one();
                true
            }
            Self::Commit(waiter, offset) => {
                let is_committed = change.high_watermark.is_some_and(|end| end > *offset);
                if is_committed {
                    waiter.notify_one();
                }
                is_committed
            }
            Self::Reader(reader) => reader.notify(change, chain),
            Self::Watcher(watcher, partition) => watcher.notify(*partition, change, chain),
        }
    }

    fn receives_batches(&self) -> bool {
        matches!(self, Self::Reader(_) | Self::Watcher(..))
    }

    /// Returns whether both entries notify the same waiter.
    fn is(&self, other: &Self) -> bool {
        match (self, other) {
            (Self::Any(one), Self::Any(other)) | (Self::Commit(one, _), Self::Commit(other, _)) => {
                Arc::ptr_eq(one, other)
            }
            (Self::Watcher(one, _), Self::Watcher(other, _)) => Arc::ptr_eq(one, other),
            (Self::Reader(one), Self::Reader(other)) => Arc::ptr_eq(one, other),
            _ => false,
        }
    }
}

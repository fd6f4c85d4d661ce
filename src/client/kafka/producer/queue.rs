//! Queue of the batches for one partition.
//!
//! A *delivery task* takes the batches from the queue and sends them to the leader. It ends when
//! the queue is empty, and its producer id and sequence number, the `Progress`, must outlive it.
//!
//! The queue therefore also decides when a delivery task runs. [`Partition::push`] hands the saved
//! [`Progress`] to a new task, and [`Partition::pop_or_idle`] takes it back. Both hold the lock of
//! the queue, so a partition with queued batches has exactly one task.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicI32, Ordering};

use ottla_storage::batch::{BatchBuilder, BatchOptions};
use parking_lot::Mutex;
use tokio::time::Instant;

use super::Record;
use super::transactions::ProducerIdentity;
use crate::time::now_ms;

/// Value of [`Partition::leader`] if it must be looked up.
const NO_LEADER: i32 = -1;

/// Producer id, epoch and next sequence number of a partition.
#[derive(Clone, Copy, Debug)]
pub(super) struct Progress {
    pub producer: ProducerIdentity,
    pub next_sequence: i32,
    /// Number of the last transaction to which the partition was added, as counted by
    /// `Transactions::number`. 0 before the first transaction.
    pub transaction: u64,
}

impl Progress {
    pub fn new(producer: ProducerIdentity) -> Self {
        Self {
            producer,
            next_sequence: 0,
            transaction: 0,
        }
    }

    /// Updates the state after a batch has failed. The batch may have been written, so the next
    /// sequence number is unknown, and the partition needs a new producer id.
    ///
    /// A transactional producer cannot change its id, and does not need to. If the batch was too
    /// large, it was not written, so the sequence number is still valid. Any other failure leads to
    /// an abort, after which the sequence numbers start again with a new epoch.
    pub fn fail(&mut self, is_transactional: bool) {
        if !is_transactional {
            self.producer = ProducerIdentity::NONE;
        }
    }

    /// Advances the sequence number by a number of records. It wraps around to 0 after `i32::MAX`.
    pub fn advance(&mut self, records: usize) {
        let unwrapped = i64::from(self.next_sequence) + records as i64;
        self.next_sequence = (unwrapped & i64::from(i32::MAX)) as i32;
    }
}

/// Records that are written together.
pub(super) struct Batch<T> {
    pub builder: BatchBuilder,
    /// Values that the caller has passed with the records, one for each record.
    pub contexts: Vec<T>,
    pub created: Instant,
    /// Part of `buffer.memory` that the batch occupies.
    pub memory_bytes: usize,
}

impl<T> Batch<T> {
    pub fn new(options: BatchOptions, created: Instant) -> Self {
        Self {
            builder: BatchBuilder::new(options),
            contexts: Vec::new(),
            created,
            memory_bytes: 0,
        }
    }
}

/// A partition that the producer writes to: its leader and its queued batches.
pub(super) struct Partition<T> {
    pub index: i32,
    leader: AtomicI32,
    queue: Mutex<Queue<T>>,
}

/// State of the delivery task of a partition after a record was queued.
pub(super) enum TaskState {
    /// The running task will send the record.
    Running,
    /// No task is running. The caller must start one with this progress.
    MustStart(Progress),
}

struct Queue<T> {
    batches: VecDeque<Batch<T>>,
    /// `batch.size`, or less after the leader has rejected a batch as too large.
    batch_bytes_max: usize,
    /// Progress of the last delivery task, for the next one. `None` while a task is running.
    saved_progress: Option<Progress>,
}

impl<T> Partition<T> {
    pub fn new(index: i32, batch_bytes_max: usize, progress: Progress) -> Self {
        Self {
            index,
            leader: AtomicI32::new(NO_LEADER),
            queue: Mutex::new(Queue {
                batches: VecDeque::new(),
                batch_bytes_max,
                saved_progress: Some(progress),
            }),
        }
    }

    pub fn leader(&self) -> Option<i32> {
        match self.leader.load(Ordering::Relaxed) {
            NO_LEADER => None,
            id => Some(id),
        }
    }

    pub fn set_leader(&self, id: Option<i32>) {
        self.leader
            .store(id.unwrap_or(NO_LEADER), Ordering::Relaxed);
    }

    /// Appends a record to the last batch, or to a new batch if the record does not fit. `bytes` is
    /// the maximum size of the encoded record. A new batch accepts a record of any size.
    pub fn push(
        &self,
        options: BatchOptions,
        record: &Record<'_>,
        bytes: usize,
        context: T,
    ) -> TaskState {
        let mut queue = self.queue.lock();

        let bytes_max = queue.batch_bytes_max;
        let has_capacity = |batch: &Batch<T>| batch.builder.size_bytes() + bytes <= bytes_max;
        if !queue.batches.back().is_some_and(has_capacity) {
            queue.batches.push_back(Batch::new(options, Instant::now()));
        }

        if let Some(batch) = queue.batches.back_mut() {
            let timestamp = record.timestamp.unwrap_or_else(now_ms);
            batch
                .builder
                .append(timestamp, record.key, record.value, record.headers);
            batch.contexts.push(context);
            batch.memory_bytes += bytes;
        }

        match queue.saved_progress.take() {
            Some(progress) => TaskState::MustStart(progress),
            None => TaskState::Running,
        }
    }

    /// Removes the first batch. If the queue is empty, saves `progress` for the next delivery task;
    /// the current task must end.
    pub fn pop_or_idle(&self, progress: Progress) -> Option<Batch<T>> {
        let mut queue = self.queue.lock();
        let batch = queue.batches.pop_front();
        if batch.is_none() {
            queue.saved_progress = Some(progress);
        }
        batch
    }

    pub fn pop(&self) -> Option<Batch<T>> {
        self.queue.lock().batches.pop_front()
    }

    /// Lowers the size limit for new batches after the leader has rejected one as too large.
    pub fn limit_batches(&self, bytes: usize) {
        let mut queue = self.queue.lock();
        queue.batch_bytes_max = queue.batch_bytes_max.min(bytes);
    }

    /// Returns batches to the front of the queue.
    pub fn push_front(&self, batches: Vec<Batch<T>>) {
        let mut queue = self.queue.lock();
        for batch in batches.into_iter().rev() {
            queue.batches.push_front(batch);
        }
    }

    /// Returns the creation time of the first batch if that batch is still open: it is below the
    /// size limit, and no later batch has been started. Only an open batch waits for `linger.ms`.
    pub fn open_since(&self) -> Option<Instant> {
        let queue = self.queue.lock();
        let first = queue.batches.front()?;
        let is_open =
            queue.batches.len() == 1 && first.builder.size_bytes() < queue.batch_bytes_max;
        is_open.then_some(first.created)
    }
}

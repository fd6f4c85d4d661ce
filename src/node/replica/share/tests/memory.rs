//! In-memory share coordinator that stores the state of every offset, and a dead-letter queue that
//! the test controls.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use futures::FutureExt;
use futures::future::BoxFuture;
use ottla_base::ErrorCode;
use parking_lot::Mutex;
use tokio::sync::{mpsc, oneshot};

use crate::share::dead_letters::{DeadLetterQueues, DeadLetters};
use crate::share::offset_ranges::DeadLetterRange;
use crate::share::states::{
    SharePartitionKey, ShareState, ShareStateChange, ShareStates, StateBatch,
};

/// Stored state of one partition.
#[derive(Clone, Debug, Default)]
pub struct Remembered {
    pub start_offset: i64,
    pub leader_epoch: i32,
    /// State and delivery count, by offset.
    pub offsets: BTreeMap<i64, (i8, i16)>,
}

impl Remembered {
    pub fn change(&mut self, change: &ShareStateChange) {
        if change.start_offset >= 0 {
            self.start_offset = change.start_offset;
        }
        for batch in &change.batches {
            for offset in batch.first_offset..=batch.last_offset {
                self.offsets
                    .insert(offset, (batch.delivery_state, batch.delivery_count));
            }
        }
        self.offsets = self.offsets.split_off(&self.start_offset);
    }

    pub fn state(&self) -> ShareState {
        let batches = self
            .offsets
            .iter()
            .map(|(offset, (state, count))| StateBatch {
                first_offset: *offset,
                last_offset: *offset,
                delivery_state: *state,
                delivery_count: *count,
            });
        ShareState {
            state_epoch: 0,
            start_offset: self.start_offset,
            batches: batches.collect(),
        }
    }
}

/// Accepts requests for every group unless an error is set.
#[derive(Clone, Default)]
pub struct MemoryStates {
    pub partitions: Arc<Mutex<HashMap<SharePartitionKey, Remembered>>>,
    pub refuses: Arc<Mutex<Option<ErrorCode>>>,
}

impl MemoryStates {
    pub fn refuse(&self, error: Option<ErrorCode>) {
        *self.refuses.lock() = error;
    }

    fn check(&self) -> Result<(), ErrorCode> {
        self.refuses.lock().map_or(Ok(()), Err)
    }
}

impl ShareStates for MemoryStates {
    fn read(
        self: Arc<Self>,
        key: SharePartitionKey,
        leader_epoch: i32,
    ) -> BoxFuture<'static, Result<ShareState, ErrorCode>> {
        async move {
            tokio::task::yield_now().await;
            self.check()?;

            let mut partitions = self.partitions.lock();
            let fresh = || Remembered {
                start_offset: -1,
                ..Remembered::default()
            };
            let remembered = partitions.entry(key).or_insert_with(fresh);
            remembered.leader_epoch = leader_epoch;
            Ok(remembered.state())
        }
        .boxed()
    }

    fn write(
        self: Arc<Self>,
        key: SharePartitionKey,
        change: ShareStateChange,
    ) -> BoxFuture<'static, Result<(), ErrorCode>> {
        async move {
            tokio::task::yield_now().await;
            self.check()?;

            let mut partitions = self.partitions.lock();
            let remembered = partitions.get_mut(&key).ok_or(ErrorCode::GroupIdNotFound)?;
            if change.leader_epoch < remembered.leader_epoch {
                return Err(ErrorCode::FencedLeaderEpoch);
            }

            remembered.change(&change);
            Ok(())
        }
        .boxed()
    }
}

/// A write to the dead-letter queue. It returns when the sender is dropped.
pub type QueueWrite = (Vec<DeadLetterRange>, oneshot::Sender<()>);

/// Passes every write to the test.
pub struct ManualQueue(pub mpsc::Sender<QueueWrite>);

impl DeadLetterQueues for ManualQueue {
    fn write(self: Arc<Self>, letters: DeadLetters) -> BoxFuture<'static, ()> {
        let (done, is_done) = oneshot::channel();
        self.0.try_send((letters.ranges, done)).unwrap();
        is_done.map(drop).boxed()
    }
}

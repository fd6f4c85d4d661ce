//! The leader epoch cache of a log, and the copies of it that readers and appends use without a
//! lock.
//!
//! The cache is loaded from `leader-epoch-checkpoint`, which leaves two tasks for later:
//!
//! - The file may be wrong. Its entries are *verified* against the batches when the end offset of
//!   an old epoch is first requested.
//! - Startup *removes* the epochs beyond the log end from the cache, but not from the file. Suppose
//!   that the file says "epoch 7 starts at offset 100", and records of epoch 6 are appended there.
//!   The next start would assign them to epoch 7, so such an append must first call
//!   `purge_removed`.

use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};

use arc_swap::{ArcSwap, Guard};
use parking_lot::Mutex;

use crate::disk::Durability;
use crate::epoch_cache::{EpochCache, EpochStart};
use crate::error::Result;

/// A value below all epochs. In `first_verified`, it makes every epoch verified. In `removed`, it
/// makes no epoch precede a removed one.
const NONE: i64 = i64::MIN;

pub(crate) struct LeaderEpochs {
    cache: Mutex<EpochCache>,
    /// Copy of `cache` for readers, because `cache` remains locked while a change is written to the
    /// disk.
    entries: ArcSwap<Vec<EpochStart>>,
    /// Latest epoch in `cache`, or −1. Appends compare it with the epoch of the batch, so that they
    /// rarely need to lock `cache`.
    latest: AtomicI64,

    /// The entries before this epoch are from the file, and not verified against the batches yet.
    first_verified: AtomicI64,
    /// Largest epoch that was removed at startup but is still in the checkpoint file, or [`NONE`].
    removed: AtomicI64,
}

impl LeaderEpochs {
    /// `removed` is the largest epoch that startup has removed from the end of `cache`.
    pub fn new(cache: EpochCache, removed: Option<i32>) -> Self {
        let latest = latest_of(&cache);
        Self {
            entries: ArcSwap::new(Arc::clone(cache.entries())),
            cache: Mutex::new(cache),
            latest: AtomicI64::new(latest),
            first_verified: AtomicI64::new(latest),
            removed: AtomicI64::new(removed.map_or(NONE, i64::from)),
        }
    }

    #[inline]
    pub fn entries(&self) -> Guard<Arc<Vec<EpochStart>>> {
        self.entries.load()
    }

    #[inline]
    pub fn latest(&self) -> Option<i32> {
        i32::try_from(self.latest.load(Ordering::Acquire))
            .ok()
            .filter(|epoch| *epoch >= 0)
    }

    /// Returns whether `epoch` is later than all entries.
    #[inline]
    pub fn is_new(&self, epoch: i32) -> bool {
        i64::from(epoch) > self.latest.load(Ordering::Acquire)
    }

    /// Changes the cache and publishes it to readers, even if its file could not be written.
    pub fn change<T>(&self, change: impl FnOnce(&mut EpochCache) -> T) -> T {
        let mut cache = self.cache.lock();
        let result = change(&mut cache);

        self.latest.store(latest_of(&cache), Ordering::Release);
        self.entries.store(Arc::clone(cache.entries()));
        result
    }

    /// Removes all entries. Readers see the old ones until the next [`Self::change`].
    pub fn clear_unpublished(&self) -> Result<()> {
        self.cache.lock().truncate_from_end(0)
    }

    /// Writes the file, unless it already has all epochs that started before `offset`.
    pub fn persist(&self, offset: i64, durability: Durability) -> Result<()> {
        self.cache.lock().persist(offset, durability)
    }

    /// Like [`Self::persist`], for an offset that is read after the cache is locked.
    pub fn persist_current(
        &self,
        offset: impl FnOnce() -> i64,
        durability: Durability,
    ) -> Result<()> {
        let mut cache = self.cache.lock();
        cache.persist(offset(), durability)
    }

    /// Returns whether the file has all epochs that started before `offset`, which is read after
    /// the cache is locked.
    pub fn is_persisted(&self, offset: impl FnOnce() -> i64) -> bool {
        let cache = self.cache.lock();
        cache.is_persisted(offset())
    }

    /// Returns whether the end offset of `epoch` depends only on verified entries.
    pub fn is_verified(&self, epoch: i32) -> bool {
        i64::from(epoch) >= self.first_verified.load(Ordering::Acquire)
    }

    /// Records that all entries agree with the batches.
    pub fn mark_verified(&self) {
        self.first_verified.store(NONE, Ordering::Release);
    }

    /// Returns whether the file still has a later epoch than `epoch` that startup has removed.
    #[inline]
    pub fn precedes_removed(&self, epoch: i32) -> bool {
        i64::from(epoch) < self.removed.load(Ordering::Acquire)
    }

    /// Writes the file without the epochs that startup has removed. Blocks.
    pub fn purge_removed(&self) -> Result<()> {
        self.cache.lock().write()?;
        self.removed.store(NONE, Ordering::Release);
        Ok(())
    }
}

fn latest_of(cache: &EpochCache) -> i64 {
    cache.latest().map_or(-1, |entry| i64::from(entry.epoch))
}

//! Compaction state of a log: the cleaned offset, and whether a thread is compacting it.
//!
//! A compaction and a repair of damaged segments both replace segments, so each must first take the
//! `CompactionClaim`. A log is *uncleanable* after a failed compaction: the cleaner skips it until
//! a restart or a repair.

use std::sync::atomic::{AtomicI64, AtomicU8, Ordering};

// The values of `CompactionState::state`.
const IDLE: u8 = 0;
const IN_PROGRESS: u8 = 1;
const UNCLEANABLE: u8 = 2;

/// An offset or a time that was never set.
const NEVER: i64 = -1;

pub(crate) struct CompactionState {
    /// First offset that is not compacted yet, as in `cleaner-offset-checkpoint`.
    cleaned_to: AtomicI64,
    state: AtomicU8,
    /// Wall-clock time until which tombstones and markers outlive their delete horizon.
    retained_until_ms: AtomicI64,
}

impl Default for CompactionState {
    fn default() -> Self {
        Self {
            cleaned_to: AtomicI64::new(NEVER),
            state: AtomicU8::new(IDLE),
            retained_until_ms: AtomicI64::new(NEVER),
        }
    }
}

impl CompactionState {
    pub fn cleaned_to(&self) -> Option<i64> {
        let offset = self.cleaned_to.load(Ordering::Acquire);
        (offset >= 0).then_some(offset)
    }

    pub fn set_cleaned_to(&self, offset: i64) {
        self.cleaned_to.store(offset, Ordering::Release);
    }

    /// Must be called after the log was truncated to `offset`, because records appended from there
    /// on are not compacted yet.
    pub fn truncated(&self, offset: i64) {
        self.cleaned_to.fetch_min(offset, Ordering::AcqRel);
    }

    /// Makes compaction keep expired tombstones and markers until `until_ms`. A time in the past
    /// ends that.
    ///
    /// The leader calls this while a follower catches up. The follower may have copied a value but
    /// not yet its tombstone, and would keep the value forever if the tombstone were removed now.
    pub fn retain_tombstones_until(&self, until_ms: i64) {
        self.retained_until_ms.store(until_ms, Ordering::Release);
    }

    pub fn retains_tombstones(&self, now_ms: i64) -> bool {
        now_ms < self.retained_until_ms.load(Ordering::Acquire)
    }

    pub fn is_idle(&self) -> bool {
        self.state.load(Ordering::Acquire) == IDLE
    }

    pub fn is_in_progress(&self) -> bool {
        self.state.load(Ordering::Acquire) == IN_PROGRESS
    }

    pub fn is_uncleanable(&self) -> bool {
        self.state.load(Ordering::Acquire) == UNCLEANABLE
    }

    /// Returns `None` if another thread is compacting the log or compaction failed before.
    pub fn claim(&self) -> Option<CompactionClaim<'_>> {
        match self
            .state
            .compare_exchange(IDLE, IN_PROGRESS, Ordering::AcqRel, Ordering::Acquire)
        {
            Ok(_) => Some(CompactionClaim(self)),
            Err(_) => None,
        }
    }

    /// Like [`CompactionState::claim`], also after a failed compaction, which the repair may make
    /// possible again.
    pub fn claim_for_repair(&self) -> Option<CompactionClaim<'_>> {
        match self.state.swap(IN_PROGRESS, Ordering::AcqRel) {
            IN_PROGRESS => None,
            _ => Some(CompactionClaim(self)),
        }
    }
}

/// Exclusive right to compact a log. If the thread panics, the log is excluded from further
/// compactions, because the same panic would occur again.
pub(crate) struct CompactionClaim<'a>(&'a CompactionState);

impl CompactionClaim<'_> {
    /// Excludes the log from compaction until the broker restarts.
    pub fn mark_uncleanable(self) {
        self.0.state.store(UNCLEANABLE, Ordering::Release);
        // Dropping the claim would make the state idle again.
        std::mem::forget(self);
    }
}

impl Drop for CompactionClaim<'_> {
    fn drop(&mut self) {
        let state = if std::thread::panicking() {
            UNCLEANABLE
        } else {
            IDLE
        };
        self.0.state.store(state, Ordering::Release);
    }
}

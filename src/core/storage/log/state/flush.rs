//! How much of a log is synced, and when the next flush is due.
//!
//! Records and indexes have separate marks, the recovery point and the indexed point, because a
//! flush syncs the indexes of a segment only after its roll.

use std::sync::atomic::{AtomicI64, Ordering};

use parking_lot::{Mutex, MutexGuard};

use super::offsets::Offsets;

pub(crate) struct FlushState {
    /// Offset below which all records are synced.
    recovery_point: AtomicI64,
    /// Base offset of the first segment whose indexes are not synced.
    indexed_point: AtomicI64,

    /// Copy of `flush.messages`, because it is read whenever the high watermark advances.
    flush_messages: AtomicI64,
    last_flush_ms: AtomicI64,

    flushing: Mutex<()>,
}

impl FlushState {
    pub fn new(recovery_point: i64, indexed_point: i64, flush_messages: i64, now_ms: i64) -> Self {
        Self {
            recovery_point: AtomicI64::new(recovery_point),
            indexed_point: AtomicI64::new(indexed_point),
            flush_messages: AtomicI64::new(flush_messages),
            last_flush_ms: AtomicI64::new(now_ms),
            flushing: Mutex::new(()),
        }
    }

    /// Takes the flush lock, which excludes other flushes and truncations. A truncation takes it
    /// before the append lock.
    pub fn lock(&self) -> MutexGuard<'_, ()> {
        self.flushing.lock()
    }

    /// Returns the offset below which all records are synced.
    #[inline]
    pub fn recovery_point(&self) -> i64 {
        self.recovery_point.load(Ordering::Acquire)
    }

    /// Returns the base offset of the first segment whose indexes are not synced.
    pub fn indexed_point(&self) -> i64 {
        self.indexed_point.load(Ordering::Acquire)
    }

    /// Returns whether everything below `offset` is synced. After a roll, the records of the
    /// completed segment may be synced while its indexes are not.
    pub fn is_flushed(&self, offset: i64, offsets: &Offsets) -> bool {
        let indexed = self.indexed_point();
        // The indexes of the active segment are not synced before its roll, so they are required
        // only up to its base offset.
        self.recovery_point() >= offset && indexed >= offsets.end().segment_base.min(offset)
    }

    /// Returns the offset for the checkpoint file, at which recovery starts after a crash. Recovery
    /// trusts the records and the indexes of all earlier segments, so this can be lower than the
    /// recovery point. `is_closed` returns whether the log is closed, and is called after the
    /// offsets are read.
    pub fn recovery_checkpoint(&self, offsets: &Offsets, is_closed: impl FnOnce() -> bool) -> i64 {
        // Read `indexed_point` before the log end: if the log rolls in between, the completed
        // segment is still recovered.
        let indexed = self.indexed_point();
        let synced = self.recovery_point();
        let end = offsets.end();

        // A completed segment has unsynced indexes, which recovery must rebuild.
        if indexed < end.segment_base {
            return synced.min(indexed);
        }
        // A closed log cannot roll, so the limit below is not needed.
        if is_closed() {
            return synced;
        }

        // Stay below the log end offset. If the log rolls there and then crashes, recovery would
        // start at the new segment, and trust this one although its indexes are not synced.
        let is_active_empty = end.offset <= end.segment_base;
        let last_in_active_segment = if is_active_empty {
            end.segment_base
        } else {
            end.offset - 1
        };
        synced.min(last_in_active_segment)
    }

    /// Returns the end offset with which this replica counts for the high watermark. That is the
    /// log end offset, unless at least `flush.messages` records are unsynced. It is then the
    /// recovery point, so that these records are not acknowledged before their sync.
    #[inline]
    pub fn replicated_end(&self, offsets: &Offsets) -> i64 {
        // Read the log end offset before the recovery point: if a sync advances the recovery point
        // in between, the result is too small, never too large.
        let end = offsets.end().offset;
        let synced = self.recovery_point();

        if end - synced < self.flush_messages.load(Ordering::Relaxed) {
            end
        } else {
            synced
        }
    }

    pub fn set_flush_messages(&self, flush_messages: i64) {
        self.flush_messages.store(flush_messages, Ordering::Relaxed);
    }

    /// Starts the next interval of `flush.ms` and returns true, if the previous one has passed.
    pub fn restart_interval_if_due(&self, flush_ms: i64, now_ms: i64) -> bool {
        let last_ms = self.last_flush_ms.load(Ordering::Acquire);
        // If the clock was set back, the time since the last flush is unknown, so a flush is due.
        if now_ms >= last_ms && now_ms.saturating_sub(last_ms) < flush_ms {
            return false;
        }

        self.last_flush_ms.store(now_ms, Ordering::Release);
        true
    }

    /// Advances both marks after a successful sync.
    pub fn advance(&self, indexed_point: i64, recovery_point: i64) {
        self.indexed_point
            .fetch_max(indexed_point, Ordering::AcqRel);
        self.recovery_point
            .fetch_max(recovery_point, Ordering::AcqRel);
    }

    /// Lowers both marks, before the records from `offset` on are removed.
    pub fn lower(&self, offset: i64) {
        self.debug_assert_locked();
        self.recovery_point.fetch_min(offset, Ordering::AcqRel);
        self.indexed_point.fetch_min(offset, Ordering::AcqRel);
    }

    /// Records that a truncation has made the segment at `base_offset` active again, so that the
    /// next roll changes its indexes.
    pub fn reopen_segment(&self, base_offset: i64) {
        self.debug_assert_locked();
        self.indexed_point.fetch_min(base_offset, Ordering::AcqRel);
    }

    /// Sets both marks for an empty log that starts at `offset`.
    pub fn reset(&self, offset: i64) {
        self.debug_assert_locked();
        self.recovery_point.store(offset, Ordering::Release);
        self.indexed_point.store(offset, Ordering::Release);
    }

    /// Without the lock, a flush could advance the marks past records that a truncation removes.
    fn debug_assert_locked(&self) {
        debug_assert!(
            self.flushing.is_locked(),
            "a truncation must hold the flush lock"
        );
    }
}

//! The offsets that a log publishes to its readers, which take no lock.
//!
//! The high watermark advances without a lock, and the tiered end is cleared without one. All other
//! changes require the lock of the log.
//!
//! With tiered storage, the records from the log start offset to the *local start* are only in
//! remote storage. The *tiered end* is the offset up to which segments have been copied there, or 0
//! while that is unknown.

use std::sync::atomic::{AtomicI64, Ordering};

use super::end::{End, LogEnd};
use crate::producer_state::ProducerState;

/// Value of `first_unstable` if no transaction limits the last stable offset.
const STABLE: i64 = i64::MAX;

pub(crate) struct Offsets {
    end: LogEnd,
    high_watermark: AtomicI64,
    /// First offset of the oldest transaction that is open or whose marker is not below the high
    /// watermark. It limits the last stable offset.
    first_unstable: AtomicI64,

    log_start: AtomicI64,
    /// First offset on the local disk.
    local_start: AtomicI64,
    /// Offset below which remote storage is known to have all records.
    tiered_end: AtomicI64,
    /// End of the records that are from before startup. The checkpointed high watermark may not
    /// cover all committed ones.
    loaded_end: AtomicI64,
}

impl Offsets {
    /// Returns the offsets of a loaded log. `high_watermark` is the checkpointed one, which may be
    /// outside the log.
    pub fn new(log_start: i64, local_start: i64, high_watermark: i64, end: End) -> Self {
        Self {
            end: LogEnd::new(end),
            high_watermark: AtomicI64::new(high_watermark.clamp(local_start, end.offset)),
            first_unstable: AtomicI64::new(STABLE),
            log_start: AtomicI64::new(log_start),
            local_start: AtomicI64::new(local_start),
            tiered_end: AtomicI64::new(0),
            loaded_end: AtomicI64::new(end.offset),
        }
    }

    #[inline]
    pub fn end(&self) -> End {
        self.end.load()
    }

    /// Publishes the log end. The bytes before it must be written.
    #[inline]
    pub fn set_end(&self, end: End) {
        self.end.store(end);
    }

    /// Hides the records from `offset` on. Segment and position stay until [`Self::set_end`].
    pub fn lower_end(&self, offset: i64) {
        let end = self.end.load();
        self.end.store(End {
            offset: end.offset.min(offset),
            ..end
        });
    }

    #[inline]
    pub fn high_watermark(&self) -> i64 {
        self.high_watermark.load(Ordering::Acquire)
    }

    /// Advances the high watermark, and returns its previous value.
    #[inline]
    pub fn raise_high_watermark(&self, to: i64) -> i64 {
        self.high_watermark.fetch_max(to, Ordering::AcqRel)
    }

    pub fn lower_high_watermark(&self, to: i64) {
        self.high_watermark.fetch_min(to, Ordering::AcqRel);
    }

    /// Sets the high watermark of an empty log that starts at `offset`.
    pub fn reset_high_watermark(&self, offset: i64) {
        self.high_watermark.store(offset, Ordering::Release);
    }

    /// Returns the offset below which records may be committed. This includes all records from
    /// before startup, because the checkpoint of the high watermark lags.
    pub fn possibly_committed_end(&self) -> i64 {
        self.high_watermark()
            .max(self.loaded_end.load(Ordering::Acquire))
    }

    #[inline]
    pub fn last_stable(&self) -> i64 {
        // The order matters: a transaction is published in `first_unstable` before the high
        // watermark passes its first batch.
        let high_watermark = self.high_watermark();
        self.first_unstable
            .load(Ordering::Acquire)
            .min(high_watermark)
    }

    /// Returns whether no transaction limits the last stable offset, which then follows the high
    /// watermark.
    #[inline]
    pub fn is_stable(&self) -> bool {
        self.first_unstable.load(Ordering::Acquire) == STABLE
    }

    /// Limits the last stable offset to the first unstable transaction of `producers`.
    pub fn publish_first_unstable(&self, producers: &ProducerState) {
        // DeleteRecords may have removed the start of the transaction, and the last stable offset
        // must not be below the log start offset.
        let first = producers
            .first_unstable_offset()
            .map_or(STABLE, |first| first.max(self.log_start()));
        self.first_unstable.store(first, Ordering::Release);
    }

    #[inline]
    pub fn log_start(&self) -> i64 {
        self.log_start.load(Ordering::Acquire)
    }

    #[inline]
    pub fn local_start(&self) -> i64 {
        self.local_start.load(Ordering::Acquire)
    }

    /// Returns the log start offset if records before the first segment are in remote storage.
    pub fn tiered_start(&self) -> Option<i64> {
        let log_start = self.log_start();
        (log_start < self.local_start()).then_some(log_start)
    }

    pub fn tiered_end(&self) -> i64 {
        self.tiered_end.load(Ordering::Acquire)
    }

    pub fn set_tiered_end(&self, offset: i64) {
        self.tiered_end.store(offset, Ordering::Release);
    }

    /// Advances the log start offset, and the local start offset with it. Returns false if the log
    /// already starts at `to` or later.
    pub fn raise_log_start(&self, to: i64) -> bool {
        let previous = self.log_start.fetch_max(to, Ordering::AcqRel);
        if previous >= to {
            return false;
        }

        self.raise_local_start(to);
        true
    }

    pub fn raise_local_start(&self, to: i64) {
        self.local_start.fetch_max(to, Ordering::AcqRel);
    }

    /// Lowers both start offsets, the tiered end and `loaded_end` for a truncation to `to`. The
    /// records that are appended from there on are new: they are local, have no remote copy, and
    /// are not from before startup.
    pub fn lower_boundaries(&self, to: i64) {
        self.log_start.fetch_min(to, Ordering::AcqRel);
        self.local_start.fetch_min(to, Ordering::AcqRel);
        self.tiered_end.fetch_min(to, Ordering::AcqRel);
        self.loaded_end.fetch_min(to, Ordering::AcqRel);
    }

    /// Sets the start offsets of a log without local records. It must be compared with remote
    /// storage again.
    pub fn reset_start(&self, log_start: i64, local_start: i64) {
        debug_assert!(
            log_start <= local_start,
            "the log start offset must not exceed the local start offset"
        );
        self.local_start.store(local_start, Ordering::Release);
        self.log_start.store(log_start, Ordering::Release);
        self.set_tiered_end(0);
    }
}

//! The append lock, also called the lock of the log, and the state that it protects.
//!
//! That state is the `Writer`. Besides the producer state, it has:
//!
//! - The pending *verifications*. The transaction coordinator must confirm a transaction before its
//!   first batch is appended (KIP-890). A *guard* is the token that ties the append to that
//!   confirmation.
//! - The *failed writes*. If a batch cannot be written, the batches that its producer has in flight
//!   behind it must fail in the same way.

use std::collections::HashMap;
use std::ops::{DerefMut, Range};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use ottla_base::{Uuid, poison};
use parking_lot::{Mutex, MutexGuard};

use crate::batch::{BatchHeader, header};
use crate::config::LogConfig;
use crate::disk::Disk;
use crate::error::StorageError;
use crate::log::ProducerSummary;
use crate::producer_state::{
    AppendOrigin, BatchMark, Marker, ProducerEntry, ProducerError, ProducerState, TransactionStart,
    VerificationGuard, Verifications,
};

/// For this long after a failed write, a sequence gap of its producer is answered with a storage
/// error. The window is long because the producer's next request is processed only after the failed
/// one, which may wait for the replication of its other partitions.
const FAILED_WRITE_WINDOW_MS: u64 = 300_000;

/// Serializes appends, rolls, truncations and the removal of segments.
pub(crate) struct AppendLock {
    writer: Mutex<Writer>,
    /// Set when the partition is deleted or the log is closed. Appends are then rejected.
    closed: AtomicBool,
}

impl AppendLock {
    pub fn new(writer: Writer) -> Self {
        Self {
            writer: Mutex::new(writer),
            closed: AtomicBool::new(false),
        }
    }

    /// Takes the lock. A panic of its holder takes `disk` offline.
    #[inline]
    pub fn lock(&self, disk: &Disk) -> impl DerefMut<Target = Writer> {
        offline_on_panic(self.writer.lock(), disk)
    }

    /// Like [`Self::lock`]. Returns `None` if the lock is not available within `timeout`.
    pub fn try_lock_for(
        &self,
        disk: &Disk,
        timeout: Duration,
    ) -> Option<impl DerefMut<Target = Writer>> {
        let writer = self.writer.try_lock_for(timeout)?;
        Some(offline_on_panic(writer, disk))
    }

    /// Calls `read` under the lock, unless that is not available within `timeout`.
    pub fn try_read_for<T>(&self, timeout: Duration, read: impl FnOnce(&Writer) -> T) -> Option<T> {
        let writer = self.writer.try_lock_for(timeout)?;
        Some(read(&writer))
    }

    /// Calls `run` under the lock, unless that is held.
    pub fn if_idle(&self, run: impl FnOnce()) {
        if let Some(_writer) = self.writer.try_lock() {
            run();
        }
    }

    #[inline]
    pub fn is_closed(&self) -> bool {
        self.closed.load(Ordering::Acquire)
    }

    /// Rejects further appends, and waits for one that is in progress.
    pub fn close(&self, disk: &Disk) {
        self.closed.store(true, Ordering::Release);
        drop(self.lock(disk));
    }
}

/// After a panic under the append lock, the files and the state in memory may disagree, so the log
/// directory goes offline and is recovered at the next start.
fn offline_on_panic(writer: MutexGuard<'_, Writer>, disk: &Disk) -> impl DerefMut<Target = Writer> {
    poison::on_panic(writer, move |_: &mut Writer| {
        disk.go_offline(&StorageError::Directory(
            "a write to a log panicked".to_owned(),
        ));
    })
}

/// State protected by the append lock. A reference to it proves that the lock is held.
pub(crate) struct Writer {
    producers: ProducerState,
    /// Whether the log had transactional producers before the last expiration of producers.
    had_transactional_producers: bool,
    verifications: Verifications,
    /// Producers whose last batch the leader failed to write, for example on a full disk, with the
    /// time of the failure.
    failed_writes: HashMap<i64, i64>,
    /// Offset of the latest producer snapshot on disk.
    snapshot_offset: i64,

    /// Random value that determines how much earlier than `segment.ms` the log rolls, so that not
    /// all logs roll at the same time.
    jitter_seed: u64,
    /// Log end offset at the last call of [`Self::replace_previous_end`].
    previous_end_offset: i64,
}

impl Writer {
    /// Returns the state of a log whose producers are not loaded yet.
    pub fn new(end_offset: i64) -> Self {
        let (jitter_seed, guard_seed) = Uuid::new_v4().as_u64_pair();
        Self {
            producers: ProducerState::default(),
            had_transactional_producers: false,
            verifications: Verifications::new(guard_seed),
            failed_writes: HashMap::new(),
            snapshot_offset: 0,
            jitter_seed,
            previous_end_offset: end_offset,
        }
    }

    #[inline]
    pub fn producers(&self) -> &ProducerState {
        &self.producers
    }

    /// Returns whether a current or expired producer has an open transaction or a marker.
    pub fn has_transactional_producers(&self) -> bool {
        let mut producers = self.producers.entries().map(ProducerSummary::from);
        self.had_transactional_producers || producers.any(|producer| producer.is_transactional())
    }

    pub fn replace_producers(&mut self, producers: ProducerState) {
        self.producers = producers;
    }

    /// Checks the producer epoch, the sequence and the verification of a batch. If it is a
    /// duplicate, returns the sequence and the offsets of the original.
    #[inline]
    pub fn check_producer(
        &self,
        config: &LogConfig,
        header: &BatchHeader,
        marker: Option<Marker>,
        origin: AppendOrigin,
    ) -> Result<Option<BatchMark>, ProducerError> {
        let is_verified = !config.transaction_verification
            || self
                .verifications
                .is_guarded_by(header.producer_id, origin.guard());
        let duplicate = self.producers.check(header, marker, origin, is_verified)?;

        if duplicate.is_none() && origin.is_client() {
            let entry = self.producers.get(header.producer_id);
            let last_sequence = entry.map_or(header::NO_SEQUENCE, ProducerEntry::last_sequence);
            self.verifications.check_sequence(header, last_sequence)?;
        }
        Ok(duplicate)
    }

    /// Applies a written batch to the producer state and to the pending verifications.
    #[inline]
    pub fn apply(&mut self, header: &BatchHeader, marker: Option<Marker>) {
        self.producers.apply(header, marker);
        if header.is_transactional() {
            self.verifications.record_written(header);
        }
    }

    /// Forgets the completed transactions whose markers are below the high watermark.
    pub fn on_high_watermark(&mut self, high_watermark: i64) {
        self.producers.on_high_watermark(high_watermark);
    }

    /// Ends the open transactions for whose producer id and first offset `is_retained` is false.
    pub fn retain_transactions(&mut self, is_retained: impl Fn(i64, i64) -> bool) {
        self.producers.retain_transactions(is_retained);
    }

    /// See [`ProducerState::forget_batches`].
    pub fn forget_batches(&mut self, dropped: &[Range<i64>], replayed: &ProducerState) {
        self.producers.forget_batches(dropped, replayed);
    }

    /// Removes expired verifications, failed writes and producers. Returns the number of removed
    /// producers.
    pub fn expire(&mut self, now_ms: i64, expiration_ms: i64) -> usize {
        self.verifications.expire(now_ms, expiration_ms);
        self.failed_writes
            .retain(|_, failed_ms| is_recent_failure(*failed_ms, now_ms));

        self.had_transactional_producers = self.has_transactional_producers();
        self.producers.expire(now_ms, expiration_ms)
    }

    /// Returns the guard for the first batch of a transaction, or `None` if it is already open.
    pub fn start_verification(
        &mut self,
        start: &TransactionStart,
        now_ms: i64,
    ) -> Result<Option<VerificationGuard>, ProducerError> {
        let starts_transaction = self
            .producers
            .starts_transaction(start.producer_id, start.producer_epoch)?;
        if !starts_transaction {
            return Ok(None);
        }

        Ok(Some(self.verifications.start(start, now_ms)))
    }

    /// Lets a log take over the pending verifications of the log that it replaces.
    pub fn swap_verifications(&mut self, other: &mut Self) {
        std::mem::swap(&mut self.verifications, &mut other.verifications);
    }

    /// Remembers the producer of a batch that was not written: see [`Self::follows_failed_write`].
    pub fn record_failed_write(&mut self, header: &BatchHeader, now_ms: i64) {
        if header.has_producer_id() {
            self.failed_writes.insert(header.producer_id, now_ms);
        }
    }

    #[inline]
    pub fn forget_failed_write(&mut self, producer_id: i64) {
        // The map is almost always empty, and `remove` would still hash the key.
        if !self.failed_writes.is_empty() {
            self.failed_writes.remove(&producer_id);
        }
    }

    /// Returns whether the batch may have been in flight behind one that could not be written.
    /// `checked` is the result of [`Self::check_producer`]. The batch must get a storage error too,
    /// for two reasons:
    ///
    /// - After OUT_OF_ORDER_SEQUENCE_NUMBER, librdkafka bumps its epoch and resends its
    ///   unacknowledged batches in all partitions, which creates duplicates.
    /// - If the failed batch was the producer's first, the log would accept any sequence number and
    ///   reorder the batches.
    #[inline]
    pub fn follows_failed_write(
        &self,
        header: &BatchHeader,
        checked: &Result<Option<BatchMark>, ProducerError>,
        now_ms: i64,
    ) -> bool {
        let Some(&failed_ms) = self.failed_writes.get(&header.producer_id) else {
            return false;
        };
        if !is_recent_failure(failed_ms, now_ms) {
            return false;
        }

        matches!(checked, Err(ProducerError::OutOfOrderSequence { .. }))
            || (header.base_sequence > 0 && self.producers.get(header.producer_id).is_none())
    }

    /// Returns the offset of the latest producer snapshot on disk.
    pub fn snapshot_offset(&self) -> i64 {
        self.snapshot_offset
    }

    pub fn set_snapshot_offset(&mut self, offset: i64) {
        self.snapshot_offset = offset;
    }

    /// Returns how much earlier than `segment.ms` the log rolls.
    #[inline]
    pub fn roll_jitter_ms(&self, config: &LogConfig) -> i64 {
        let jitter_max_ms = config.segment_jitter_ms.min(config.segment_ms);
        if jitter_max_ms <= 0 {
            return 0;
        }
        i64::try_from(self.jitter_seed % jitter_max_ms.unsigned_abs()).unwrap_or(0)
    }

    /// Remembers the log end offset, and returns that of the previous call or of startup.
    pub fn replace_previous_end(&mut self, end_offset: i64) -> i64 {
        std::mem::replace(&mut self.previous_end_offset, end_offset)
    }
}

fn is_recent_failure(failed_ms: i64, now_ms: i64) -> bool {
    now_ms.abs_diff(failed_ms) < FAILED_WRITE_WINDOW_MS
}

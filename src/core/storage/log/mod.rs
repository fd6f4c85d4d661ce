//! Log of a partition: segments in offset order, log offsets, and producer state.
//!
//! ```text
//!  log start          last stable offset     high watermark       log end
//!      |  committed data      |   open txns        |  not replicated   |
//!      [ segment ][ segment ][        active segment                   ]
//! ```
//! Invariants: log start <= last stable offset <= high watermark <= log end. Everything below the
//! recovery point is synced. Only the last segment grows.
//!
//! Locks: `writer` is held for appends, rolls, truncations and the removal of segments; `epochs`
//! and the checkpoint files may be locked while `writer` is held. `flushing` is held for a flush,
//! which also locks `epochs`. Readers take no lock: the segment list is in an `ArcSwap`, offsets
//! are atomics, and the log end is published consistently (`end::LogEnd`).
//!
//! A log is created empty or by [`load`]. Reading order: [`append`], [`read`], `timestamps`, `roll`
//! (and flushing), `close`, `retention`, `truncate`, [`load`], `leftovers`, `overlap`, `recovery`,
//! `scan`, `integrity`, `missing`, `producers`, `segment_swap`, `repair`, `tiering`.

pub mod append;
mod close;
mod end;
mod epochs;
mod extent;
mod integrity;
mod leftovers;
pub mod load;
mod missing;
mod overlap;
mod producers;
pub mod read;
mod recovery;
mod repair;
mod retention;
mod roll;
mod scan;
mod segment_swap;
mod tiering;
mod timestamps;
mod truncate;
mod unsynced;

use std::collections::HashMap;
use std::ops::{DerefMut, Range, RangeInclusive};
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock, Weak};
use std::time::{Duration, SystemTime};

use arc_swap::ArcSwap;
use ottla_base::{TopicPartition, Uuid, poison};
use parking_lot::{Mutex, MutexGuard};

use crate::batch::ValidationRules;
use crate::batch_iter::DamagedRange;
use crate::cleaner::CompactionState;
use crate::config::LogConfig;
use crate::deferred_io::DeferredIo;
use crate::dirs::DirCheckpoints;
use crate::disk::Disk;
use crate::epoch_cache::{self, EpochCache, EpochStart};
use crate::error::StorageError;
use crate::partition_dir::PartitionDir;
use crate::producer_state::{ProducerEntry, ProducerState, Verifications};
use crate::quarantine::Quarantine;
use crate::segment::{Segment, SegmentLimits};
use end::LogEnd;

pub use append::{AppendError, AppendInfo};
pub use epochs::BatchComparison;
pub use extent::SegmentExtent;
pub(crate) use producers::LastRecord;
pub use read::{AbortedRange, ReadBound, ReadError, ReadOptions, ReadResult};
pub use repair::Rewrite;
pub use retention::DeleteRecordsError;
pub use tiering::{LogPrefix, SealedSegment};
pub use timestamps::FoundTimestamp;

/// Segments in offset order; never empty.
pub(crate) type Segments = Vec<Arc<Segment>>;

pub struct Log {
    topic_partition: TopicPartition,
    topic_id: Uuid,
    dir_id: Uuid,
    dir: Arc<PartitionDir>,
    deferred_io: Arc<DeferredIo>,
    config: ArcSwap<LogConfig>,
    /// Copy of `flush.messages` from `config`, because it is read whenever the high watermark
    /// advances.
    flush_messages: AtomicI64,
    segments: ArcSwap<Segments>,
    /// Damaged ranges found by recovery or by reads; usually empty.
    damaged_ranges: ArcSwap<Vec<DamagedRange>>,
    /// See [`Log::has_skipped_damage`].
    has_skipped_damage: AtomicBool,
    /// See [`Log::suspected_gaps`].
    suspected_gaps: Mutex<Option<RangeInclusive<i64>>>,
    /// Whether startup has found one of `suspected_gaps`.
    has_gap_between_segments: AtomicBool,
    /// Offset gaps between the segments of a tiered log, until [`Log::compare_gaps_with_remote`]
    /// has run.
    uncompared_gaps: Mutex<Vec<Range<i64>>>,
    /// See [`Log::has_lost_its_end`].
    has_lost_its_end: bool,
    /// Offsets that were not known to be synced at this start.
    unsynced_at_start: Range<i64>,
    /// The unsynced parts of the readable damaged ranges that recovery has found. See
    /// [`Log::was_unsynced`].
    damage_at_start: Mutex<Vec<DamagedRange>>,
    /// Modification time of the directory at the last search for missing files.
    checked_dir_time: Mutex<Option<SystemTime>>,
    /// Position at which [`Log::record_end`] writes, or 0 if it has none yet.
    pub(crate) run_entry: AtomicU64,
    /// End of the records that are from before startup. The checkpointed high watermark may not
    /// cover all committed ones.
    loaded_end: AtomicI64,
    /// Reads from this offset on need no check.
    unchecked_end: AtomicI64,
    end: LogEnd,
    log_start: AtomicI64,
    /// See [`Log::local_start_offset`].
    local_start: AtomicI64,
    /// See [`Log::tiered_end`].
    tiered_end: AtomicI64,
    high_watermark: AtomicI64,
    /// First offset of the oldest transaction that is open or whose marker is not below the high
    /// watermark. It limits the last stable offset.
    first_unstable: AtomicI64,
    recovery_point: AtomicI64,
    /// Base offset of the first completed segment whose indexes are not synced.
    indexed_point: AtomicI64,
    last_flush_ms: AtomicI64,
    truncations: AtomicU64,
    /// Not set for the metadata log and for future replicas, which have no checkpoint entries.
    checkpoints: OnceLock<DirCheckpoints>,
    has_outdated_checkpoints: AtomicBool,
    /// Largest leader epoch that was removed at startup but is still in the checkpoint file, or
    /// `i64::MIN`. See [`EpochCache::confine`].
    removed_epoch: AtomicI64,
    /// Set when the partition is deleted or the log is closed. Appends are then rejected.
    closed: AtomicBool,
    epochs: Mutex<EpochCache>,
    /// Copy of `epochs` for readers, because `epochs` remains locked while a change is written to
    /// the disk.
    known_epochs: ArcSwap<Vec<EpochStart>>,
    /// Latest epoch in `epochs`, or −1. Appends compare it with the epoch of the batch, so that
    /// they rarely need to lock `epochs`.
    latest_epoch: AtomicI64,
    /// The entries of `epochs` before this epoch are from the file, and not verified against the
    /// batches yet.
    first_verified_epoch: AtomicI64,
    flushing: Mutex<()>,
    writer: Mutex<Writer>,
    cleaning: CompactionState,
    me: Weak<Log>,
}

/// State protected by the lock of the log.
struct Writer {
    producers: ProducerState,
    verifications: Verifications,
    /// Offset of the latest producer snapshot on disk.
    snapshot_offset: i64,
    /// Random value that determines how much earlier than `segment.ms` the log rolls, so that not
    /// all logs roll at the same time.
    jitter_seed: u64,
    /// Producers whose last batch the leader failed to write, for example on a full disk, with the
    /// time of the failure.
    failed_writes: HashMap<i64, i64>,
    /// Log end offset at the last call of [`Log::close_unused_files`].
    previous_end_offset: i64,
}

/// Value of `first_unstable` if no transaction limits the last stable offset.
const STABLE: i64 = i64::MAX;

/// State of a producer for DescribeProducers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ProducerSummary {
    pub producer_id: i64,
    pub producer_epoch: i16,
    pub last_sequence: i32,
    pub last_timestamp_ms: i64,
    pub coordinator_epoch: i32,
    /// First offset of the open transaction, or −1 if there is none.
    pub current_txn_start_offset: i64,
}

impl ProducerSummary {
    /// Returns whether the partition has an open transaction or a marker of this producer.
    pub fn is_transactional(&self) -> bool {
        self.current_txn_start_offset >= 0 || self.coordinator_epoch >= 0
    }
}

impl From<&ProducerEntry> for ProducerSummary {
    fn from(entry: &ProducerEntry) -> Self {
        Self {
            producer_id: entry.producer_id,
            producer_epoch: entry.epoch,
            last_sequence: entry.last_sequence(),
            last_timestamp_ms: entry.last_timestamp_ms,
            coordinator_epoch: entry.coordinator_epoch,
            current_txn_start_offset: entry.txn_first_offset.unwrap_or(-1),
        }
    }
}

impl Log {
    pub fn topic_partition(&self) -> &TopicPartition {
        &self.topic_partition
    }

    pub fn topic_id(&self) -> Uuid {
        self.topic_id
    }

    /// Returns the `directory.id` of the log directory.
    pub fn dir_id(&self) -> Uuid {
        self.dir_id
    }

    pub fn path(&self) -> PathBuf {
        self.dir.path().to_path_buf()
    }

    pub fn config(&self) -> Arc<LogConfig> {
        self.config.load_full()
    }

    /// Reads a setting without writing the reference count that all logs of the topic share.
    pub fn setting<T>(&self, read: impl FnOnce(&LogConfig) -> T) -> T {
        read(&self.config.load())
    }

    pub fn set_config(&self, config: Arc<LogConfig>) {
        self.flush_messages
            .store(config.flush_messages, Ordering::Relaxed);
        if config.remote.is_none() {
            // The remote segments are deleted when tiered storage is disabled.
            self.tiered_end.store(0, Ordering::Release);
        }
        self.config.store(config);
        self.disk().log_changes.increment_revision();
    }

    /// Validation rules for batches of clients.
    pub fn client_rules(&self) -> ValidationRules {
        self.config.load().client_rules()
    }

    /// Returns the first offset that consumers can read.
    pub fn log_start_offset(&self) -> i64 {
        self.log_start.load(Ordering::Acquire)
    }

    /// Returns the offset of the next record.
    pub fn log_end_offset(&self) -> i64 {
        self.end.load().offset
    }

    pub fn high_watermark(&self) -> i64 {
        self.high_watermark.load(Ordering::Acquire)
    }

    /// Returns the last stable offset, up to which consumers with `read_committed` can read.
    pub fn last_stable_offset(&self) -> i64 {
        // The order matters: a transaction is published in `first_unstable` before the high
        // watermark passes its first batch.
        let high_watermark = self.high_watermark();
        self.first_unstable
            .load(Ordering::Acquire)
            .min(high_watermark)
    }

    /// Returns the offset below which all records are synced.
    pub fn recovery_point(&self) -> i64 {
        self.recovery_point.load(Ordering::Acquire)
    }

    /// Returns the offset at which recovery starts after a crash. Recovery trusts all earlier
    /// segments, so this is at most the base offset of the first completed segment whose indexes
    /// are not synced.
    pub fn recovery_checkpoint(&self) -> i64 {
        // Read `indexed_point` before the log end: if the log rolls in between, the completed
        // segment is still recovered.
        let indexed = self.indexed_point.load(Ordering::Acquire);
        let synced = self.recovery_point();
        let end = self.end.load();
        if indexed < end.segment_base {
            return synced.min(indexed);
        }
        if self.is_closed() {
            return synced;
        }
        // The checkpoint must be below the log end offset. Otherwise, if the next segment starts
        // there, recovery would trust this segment although its indexes are not synced.
        synced.min((end.offset - 1).max(end.segment_base))
    }

    /// Returns the end offset of this replica for computing the high watermark: the log end offset
    /// or, if at least `flush.messages` records are not synced yet, the offset up to which the log
    /// is synced.
    pub fn replicated_end(&self) -> i64 {
        // Read the log end offset before the recovery point: if a sync advances the recovery point
        // in between, the result is too small, never too large.
        let end = self.log_end_offset();
        let synced = self.recovery_point();
        if end - synced < self.flush_messages.load(Ordering::Relaxed) {
            end
        } else {
            synced
        }
    }

    /// Advances the high watermark, at most to the log end, and returns it.
    pub fn raise_high_watermark(&self, to: i64) -> i64 {
        let (high_watermark, is_settled) = self.lift_high_watermark(to);
        if !is_settled {
            self.advance_last_stable_offset();
        }
        high_watermark
    }

    /// Like [`Log::raise_high_watermark`], without taking a lock. If the second value is false, the
    /// last stable offset may have to advance, and the caller must call
    /// [`Log::advance_last_stable_offset`].
    pub fn lift_high_watermark(&self, to: i64) -> (i64, bool) {
        let to = to.min(self.log_end_offset());
        let before = self.high_watermark.fetch_max(to, Ordering::AcqRel);
        if to > before && self.checkpoints.get().is_some() {
            self.disk().log_changes.set_new_high_watermarks();
        }
        // Without open transactions, the last stable offset follows the high watermark and does not
        // need an update.
        let is_settled = to <= before || self.first_unstable.load(Ordering::Acquire) == STABLE;
        (to.max(before), is_settled)
    }

    /// Advances the last stable offset past transactions whose markers are below the high
    /// watermark. Blocks while an append holds the lock of the log.
    pub fn advance_last_stable_offset(&self) {
        self.settle(&mut self.lock_writer());
    }

    /// Like [`Log::advance_last_stable_offset`]. Returns false if the lock is not available within
    /// `timeout`.
    pub fn try_advance_last_stable_offset(&self, timeout: Duration) -> bool {
        let writer = self.writer.try_lock_for(timeout);
        writer
            .map(|writer| self.settle(&mut self.offline_on_panic(writer)))
            .is_some()
    }

    /// Takes the append lock.
    fn lock_writer(&self) -> impl DerefMut<Target = Writer> {
        self.offline_on_panic(self.writer.lock())
    }

    /// After a panic under the append lock, the files and the state in memory may disagree, so the
    /// log directory goes offline and is recovered at the next start.
    fn offline_on_panic<'a>(
        &'a self,
        writer: MutexGuard<'a, Writer>,
    ) -> impl DerefMut<Target = Writer> {
        poison::on_panic(writer, move |_: &mut Writer| {
            self.disk().go_offline(&StorageError::Directory(
                "a write to a log panicked".to_owned(),
            ));
        })
    }

    fn settle(&self, writer: &mut Writer) {
        writer.producers.on_high_watermark(self.high_watermark());
        self.publish_first_unstable(&writer.producers);
    }

    fn publish_first_unstable(&self, producers: &ProducerState) {
        let first = producers
            .first_unstable_offset()
            .map_or(STABLE, |first| first.max(self.log_start_offset()));
        self.first_unstable.store(first, Ordering::Release);
    }

    /// Returns the latest leader epoch, from a batch or from [`Log::assign_epoch`].
    pub fn latest_epoch(&self) -> Option<i32> {
        i32::try_from(self.latest_epoch.load(Ordering::Acquire))
            .ok()
            .filter(|epoch| *epoch >= 0)
    }

    /// Records that `epoch` starts at offset `start`. The entry is written to the disk together
    /// with the first records of the epoch: see `crate::epoch_cache`.
    pub fn assign_epoch(&self, epoch: i32, start: i64) {
        self.change_epochs(|epochs| epochs.assign(epoch, start));
    }

    /// Changes the leader epoch cache and publishes it to readers, even if its file could not be
    /// written.
    fn change_epochs<T>(&self, change: impl FnOnce(&mut EpochCache) -> T) -> T {
        let mut epochs = self.epochs.lock();
        let result = change(&mut epochs);
        let latest = epochs.latest().map_or(-1, |entry| i64::from(entry.epoch));
        self.latest_epoch.store(latest, Ordering::Release);
        self.known_epochs.store(Arc::clone(epochs.entries()));
        result
    }

    /// Returns the largest known epoch that is not greater than `epoch`, and its end offset.
    pub fn end_offset_for_epoch(&self, epoch: i32) -> Option<(i32, i64)> {
        epoch_cache::end_offset_for(&self.known_epochs.load(), epoch, self.log_end_offset())
    }

    /// Returns the leader epoch of the record at `offset`.
    pub fn epoch_of(&self, offset: i64) -> Option<i32> {
        epoch_cache::epoch_of(&self.known_epochs.load(), offset)
    }

    pub fn epoch_entries(&self) -> Vec<EpochStart> {
        self.known_epochs.load().to_vec()
    }

    /// Returns the total size of all segments.
    pub fn size_bytes(&self) -> u64 {
        self.segments
            .load()
            .iter()
            .map(|segment| segment.size_bytes())
            .sum()
    }

    pub fn segments(&self) -> Arc<Segments> {
        self.segments.load_full()
    }

    pub fn active_producers(&self) -> Vec<ProducerSummary> {
        let writer = self.lock_writer();
        let mut all: Vec<_> = writer
            .producers
            .entries()
            .map(ProducerSummary::from)
            .collect();
        all.sort_unstable_by_key(|producer| producer.producer_id);
        all
    }

    /// Removes expired producers and returns their number.
    pub fn expire_producers(&self, now_ms: i64) -> usize {
        let expiration_ms = self.config.load().producer_id_expiration_ms;
        let mut writer = self.lock_writer();
        writer.verifications.expire(now_ms, expiration_ms);
        writer
            .failed_writes
            .retain(|_, failed_ms| append::is_recent_failure(*failed_ms, now_ms));
        writer.producers.expire(now_ms, expiration_ms)
    }

    pub fn is_closed(&self) -> bool {
        self.closed.load(Ordering::Acquire)
    }

    /// Returns whether the log directory has failed.
    pub fn is_offline(&self) -> bool {
        self.dir.disk.is_offline()
    }

    /// Returns the known damaged ranges, in the order of their offsets.
    pub fn damaged_ranges(&self) -> Arc<Vec<DamagedRange>> {
        self.damaged_ranges.load_full()
    }

    /// Forgets the damaged ranges of removed records. Requires the lock of the log.
    fn retain_damaged_ranges(&self, is_retained: impl Fn(&DamagedRange) -> bool) {
        let mut damaged_ranges = self.damaged_ranges.load().to_vec();
        damaged_ranges.retain(is_retained);
        self.set_damaged_ranges(damaged_ranges);
    }

    /// Returns the first offset from the log start offset on that is known to be damaged.
    pub fn first_damaged_offset(&self) -> Option<i64> {
        first_damaged_offset(self.damaged_ranges.load().iter(), self.local_start_offset())
    }

    pub(crate) fn partition_dir(&self) -> &Arc<PartitionDir> {
        &self.dir
    }

    pub(crate) fn close_for_appends(&self) {
        self.closed.store(true, Ordering::Release);
        // Wait for an append that is in progress. Later ones are rejected, because the log is
        // marked as closed.
        drop(self.lock_writer());
    }

    pub fn disk(&self) -> &Arc<Disk> {
        &self.dir.disk
    }

    pub(crate) fn quarantine(&self) -> Quarantine<'_> {
        Quarantine {
            disk: &self.dir.disk,
            partition: &self.topic_partition,
        }
    }

    pub(crate) fn cleaning(&self) -> &CompactionState {
        &self.cleaning
    }

    pub(crate) fn limits(&self) -> SegmentLimits {
        limits_of(&self.config.load())
    }

    fn active(&self) -> Option<Arc<Segment>> {
        self.segments.load().last().cloned()
    }
}

fn first_damaged_offset<'a>(
    damaged_ranges: impl Iterator<Item = &'a DamagedRange>,
    log_start: i64,
) -> Option<i64> {
    let offsets = damaged_ranges.map(|range| range.first_offset.max(log_start)..range.next_offset);
    offsets
        .filter(|offsets| !offsets.is_empty())
        .map(|offsets| offsets.start)
        .min()
}

fn limits_of(config: &LogConfig) -> SegmentLimits {
    SegmentLimits {
        index_interval_bytes: config.index_interval_bytes(),
        index_bytes_max: config.segment_index_bytes(),
        reserved_bytes: if config.preallocate {
            config.segment_bytes()
        } else {
            0
        },
    }
}

#[cfg(test)]
mod tests;

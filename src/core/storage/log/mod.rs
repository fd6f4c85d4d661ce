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
//! A *damaged range* consists of offsets whose batches are corrupt or lost on the disk. The log
//! keeps these offsets until a *repair* fetches them from another replica. Segment files that such
//! an operation replaces are kept for a while in the *quarantine* directory.
//!
//! # Parts
//!
//! [`Log`] is composed of the types in `state`, which own their fields:
//!
//! ```text
//! SegmentList         the segments, and the number of truncations
//! Offsets             log start, high watermark, last stable offset, log end, tiered offsets
//! LeaderEpochs        the leader epoch cache, with copies for readers
//! AppendLock          the lock of the log; its Writer has the producer state
//! FlushState          the recovery point, and the flush lock
//! CompactionState     the cleaned offset, and the right to compact or repair
//! Damage, Gaps        damaged ranges, and offsets that are missing without a sign of damage
//! CheckpointEntries   whether the entries in the checkpoint files must be lowered
//! ```
//!
//! # Layers
//!
//! Each layer imports only from those below it. The files are listed in reading order.
//!
//! ```text
//! loading      load
//! operations   append, read, timestamps, roll (and flushing), close, retention, truncate,
//!              producers, epochs, tiering, segment_output, segment_swap;
//!              for damage: integrity, damaged_segments, extent, missing, unsynced, repair
//! Log          this file, and deferred_io
//! parts        state
//! files        listing, checkpointed, leftovers, scan, overlap, replay, recovery
//! ```
//! The operations are methods of [`Log`] that order the changes of the parts and of the disk. The
//! lowest layer works on segments and files, before or beside a log. `Log` and `deferred_io` import
//! each other, because a log adds itself to the queue that later calls it.
//!
//! # Locks
//!
//! The append lock is held for appends, rolls, truncations and the removal of segments. The leader
//! epochs and the checkpoint files may be locked while it is held. The flush lock is held for a
//! flush, which also locks the leader epochs. A truncation takes the flush lock before the append
//! lock. Readers take no lock: the segment list is in an `ArcSwap`, offsets are atomics, and the
//! log end is published consistently (`state/end.rs`).

pub mod append;
mod checkpointed;
mod close;
mod compaction_end;
mod damaged_segments;
mod deferred_io;
mod epochs;
mod extent;
mod integrity;
mod leftovers;
mod listing;
pub mod load;
mod missing;
mod overlap;
mod producers;
pub mod read;
mod recovery;
mod repair;
mod replay;
mod retention;
mod roll;
mod scan;
mod segment_output;
mod segment_swap;
mod state;
mod tiering;
mod timestamps;
mod truncate;
mod unsynced;

use std::ops::DerefMut;
use std::path::PathBuf;
use std::sync::{Arc, Weak};
use std::time::Duration;

use arc_swap::ArcSwap;
use ottla_base::{TopicPartition, Uuid};

use crate::batch::ValidationRules;
use crate::batch_iter::DamagedRange;
use crate::config::LogConfig;
use crate::disk::{Disk, RunEntry};
use crate::epoch_cache::{self, EpochStart};
use crate::partition_dir::PartitionDir;
use crate::producer_state::ProducerEntry;
use crate::quarantine::Quarantine;
use crate::segment::{SegmentLimits, Segments};
use state::{
    AppendLock, CheckpointEntries, CompactionState, Damage, FlushState, Gaps, LeaderEpochs,
    Offsets, SegmentList, Writer,
};

pub use append::{AppendError, AppendInfo};
pub(crate) use deferred_io::DeferredIo;
pub use epochs::BatchComparison;
pub use extent::SegmentExtent;
pub(crate) use producers::LastRecord;
pub use read::{AbortedRange, InMemory, ReadBound, ReadError, ReadOptions, ReadResult};
pub use repair::Rewrite;
pub use retention::DeleteRecordsError;
pub(crate) use segment_output::Output;
pub(crate) use state::CompactionClaim;
pub use tiering::{LogPrefix, SealedSegment};
pub use timestamps::FoundTimestamp;

/// The log of a partition. The module documentation describes its parts and locks.
pub struct Log {
    identity: LogIdentity,
    dir: Arc<PartitionDir>,
    config: ArcSwap<LogConfig>,

    segments: SegmentList,
    offsets: Offsets,
    epochs: LeaderEpochs,
    append_lock: AppendLock,
    flush_state: FlushState,
    cleaning: CompactionState,
    damage: Damage,
    gaps: Gaps,

    checkpoints: CheckpointEntries,
    /// Position in `.lock` at which the log end offset is recorded, for the next start after a
    /// crash.
    run_entry: RunEntry,
    /// Queue of the syncs and deletions that the log leaves to a background thread.
    deferred_io: Arc<DeferredIo>,
    /// The reference with which the log adds itself to `deferred_io`.
    me: Weak<Log>,
}

/// Partition, topic id and directory of a log.
#[derive(Clone)]
pub struct LogIdentity {
    pub topic_partition: TopicPartition,
    pub topic_id: Uuid,
    pub dir_id: Uuid,
}

/// Result of [`Log::raise_high_watermark_without_lock`].
pub struct RaisedHighWatermark {
    pub high_watermark: i64,
    /// If this is false, the caller must call [`Log::advance_last_stable_offset`].
    pub is_last_stable_current: bool,
}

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
        // The coordinator epoch is −1 until the first marker of the producer.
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
        &self.identity.topic_partition
    }

    pub fn topic_id(&self) -> Uuid {
        self.identity.topic_id
    }

    /// Returns the `directory.id` of the log directory.
    pub fn dir_id(&self) -> Uuid {
        self.identity.dir_id
    }

    pub fn path(&self) -> PathBuf {
        self.dir.path().to_path_buf()
    }

    pub fn config(&self) -> Arc<LogConfig> {
        self.config.load_full()
    }

    /// Reads one setting. This is cheaper than [`Log::config`], which clones an `Arc` that all logs
    /// of the topic share.
    pub fn setting<T>(&self, read: impl FnOnce(&LogConfig) -> T) -> T {
        read(&self.config.load())
    }

    /// Applies a changed configuration of the topic.
    pub fn set_config(&self, config: Arc<LogConfig>) {
        self.flush_state.set_flush_messages(config.flush_messages);
        if config.remote.is_none() {
            // The remote segments are deleted when tiered storage is disabled.
            self.offsets.set_tiered_end(0);
        }

        self.config.store(config);
        // Periodic jobs cache their lists of logs, which depend on the configuration.
        self.disk().log_changes.increment_revision();
    }

    /// Validation rules for batches of clients.
    pub fn client_rules(&self) -> ValidationRules {
        self.config.load().client_rules()
    }

    /// Returns the first offset that consumers can read.
    pub fn log_start_offset(&self) -> i64 {
        self.offsets.log_start()
    }

    /// Returns the offset of the next record.
    pub fn log_end_offset(&self) -> i64 {
        self.offsets.end().offset
    }

    pub fn high_watermark(&self) -> i64 {
        self.offsets.high_watermark()
    }

    /// Returns the last stable offset, up to which consumers with `read_committed` can read.
    pub fn last_stable_offset(&self) -> i64 {
        self.offsets.last_stable()
    }

    /// Returns the offset below which all records are synced.
    pub fn recovery_point(&self) -> i64 {
        self.flush_state.recovery_point()
    }

    /// Returns the offset at which recovery starts after a crash. Recovery trusts all earlier
    /// segments, so this is at most the base offset of the first completed segment whose indexes
    /// are not synced.
    pub fn recovery_checkpoint(&self) -> i64 {
        self.flush_state
            .recovery_checkpoint(&self.offsets, || self.is_closed())
    }

    /// Returns the end offset of this replica for computing the high watermark: the log end offset
    /// or, if at least `flush.messages` records are not synced yet, the offset up to which the log
    /// is synced.
    pub fn replicated_end(&self) -> i64 {
        self.flush_state.replicated_end(&self.offsets)
    }

    /// Advances the high watermark, at most to the log end, and returns it.
    pub fn raise_high_watermark(&self, to: i64) -> i64 {
        let raised = self.raise_high_watermark_without_lock(to);
        if !raised.is_last_stable_current {
            self.advance_last_stable_offset();
        }

        raised.high_watermark
    }

    /// Like [`Log::raise_high_watermark`], but leaves the update of the last stable offset, which
    /// needs the append lock, to the caller.
    pub fn raise_high_watermark_without_lock(&self, to: i64) -> RaisedHighWatermark {
        let to = to.min(self.log_end_offset());
        let previous = self.offsets.raise_high_watermark(to);
        // Request a checkpoint, unless the log has no checkpoint entries, like the metadata log.
        if to > previous && self.checkpoints.exist() {
            self.disk().log_changes.set_new_high_watermarks();
        }

        // Without open transactions, the last stable offset follows the high watermark and does not
        // need an update.
        RaisedHighWatermark {
            high_watermark: to.max(previous),
            is_last_stable_current: to <= previous || self.offsets.is_stable(),
        }
    }

    /// Advances the last stable offset past transactions whose markers are below the high
    /// watermark. Blocks while an append holds the lock of the log.
    pub fn advance_last_stable_offset(&self) {
        let mut writer = self.lock_writer();
        self.settle(&mut writer);
    }

    /// Like [`Log::advance_last_stable_offset`]. Returns false if the lock is not available within
    /// `timeout`.
    pub fn try_advance_last_stable_offset(&self, timeout: Duration) -> bool {
        let Some(mut writer) = self.append_lock.try_lock_for(self.disk(), timeout) else {
            return false;
        };
        self.settle(&mut writer);
        true
    }

    /// Takes the append lock.
    fn lock_writer(&self) -> impl DerefMut<Target = Writer> {
        self.append_lock.lock(self.disk())
    }

    /// Forgets the transactions whose markers are below the high watermark, and publishes the
    /// resulting limit of the last stable offset.
    fn settle(&self, writer: &mut Writer) {
        writer.on_high_watermark(self.high_watermark());
        self.offsets.publish_first_unstable(writer.producers());
    }

    /// Returns the latest leader epoch, from a batch or from [`Log::assign_epoch`].
    pub fn latest_epoch(&self) -> Option<i32> {
        self.epochs.latest()
    }

    /// Records that `epoch` starts at offset `start`. The entry is written to the disk together
    /// with the first records of the epoch: see `crate::epoch_cache`.
    pub fn assign_epoch(&self, epoch: i32, start: i64) {
        self.epochs.change(|epochs| epochs.assign(epoch, start));
    }

    /// Returns the largest known epoch that is not greater than `epoch`, and its end offset.
    pub fn end_offset_for_epoch(&self, epoch: i32) -> Option<(i32, i64)> {
        epoch_cache::end_offset_for(&self.epochs.entries(), epoch, self.log_end_offset())
    }

    /// Returns the leader epoch of the record at `offset`.
    pub fn epoch_of(&self, offset: i64) -> Option<i32> {
        epoch_cache::epoch_of(&self.epochs.entries(), offset)
    }

    pub fn epoch_entries(&self) -> Vec<EpochStart> {
        self.epochs.entries().to_vec()
    }

    /// Returns the total size of all segments.
    pub fn size_bytes(&self) -> u64 {
        self.segments.size_bytes()
    }

    pub fn segments(&self) -> Arc<Segments> {
        self.segments.load_full()
    }

    /// Returns the known producers in the order of their ids. Takes the lock of the log.
    pub fn active_producers(&self) -> Vec<ProducerSummary> {
        let writer = self.lock_writer();
        let mut producers: Vec<_> = writer
            .producers()
            .entries()
            .map(ProducerSummary::from)
            .collect();
        producers.sort_unstable_by_key(|producer| producer.producer_id);
        producers
    }

    /// Removes expired producers and returns their number.
    pub fn expire_producers(&self, now_ms: i64) -> usize {
        let expiration_ms = self.config.load().producer_id_expiration_ms;
        self.lock_writer().expire(now_ms, expiration_ms)
    }

    pub fn is_closed(&self) -> bool {
        self.append_lock.is_closed()
    }

    /// Returns whether the log directory has failed.
    pub fn is_offline(&self) -> bool {
        self.dir.disk.is_offline()
    }

    /// Returns the known damaged ranges, in the order of their offsets.
    pub fn damaged_ranges(&self) -> Arc<Vec<DamagedRange>> {
        self.damage.owned_ranges()
    }

    /// Forgets the damaged ranges of removed records. Requires the lock of the log.
    fn retain_damaged_ranges(&self, is_retained: impl Fn(&DamagedRange) -> bool) {
        let mut damaged_ranges = self.damage.ranges().to_vec();
        damaged_ranges.retain(is_retained);
        self.set_damaged_ranges(damaged_ranges);
    }

    /// Returns the first offset from the log start offset on that is known to be damaged.
    pub fn first_damaged_offset(&self) -> Option<i64> {
        let log_start = self.local_start_offset();
        self.damage
            .ranges()
            .iter()
            .map(|range| range.first_offset.max(log_start)..range.next_offset)
            .filter(|offsets| !offsets.is_empty())
            .map(|offsets| offsets.start)
            .min()
    }

    pub(crate) fn partition_dir(&self) -> &Arc<PartitionDir> {
        &self.dir
    }

    /// Rejects further appends, and waits for one that is in progress.
    pub(crate) fn close_for_appends(&self) {
        self.append_lock.close(self.disk());
    }

    pub fn disk(&self) -> &Arc<Disk> {
        &self.dir.disk
    }

    pub(crate) fn quarantine(&self) -> Quarantine<'_> {
        Quarantine {
            disk: &self.dir.disk,
            partition: &self.identity.topic_partition,
        }
    }

    /// First offset that is not compacted yet, or `None` before the first compaction.
    pub fn cleaned_to(&self) -> Option<i64> {
        self.cleaning.cleaned_to()
    }

    pub(crate) fn run_entry(&self) -> &RunEntry {
        &self.run_entry
    }

    pub(crate) fn cleaning(&self) -> &CompactionState {
        &self.cleaning
    }

    pub(crate) fn limits(&self) -> SegmentLimits {
        SegmentLimits::of(&self.config.load())
    }
}

#[cfg(test)]
mod tests;

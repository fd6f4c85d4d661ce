//! Loads a log from its directory. The type system separates the states: an [`UnrecoveredLog`]
//! cannot be read or written; only `UnrecoveredLog::recover` returns a [`Log`].
//!
//! Loading can be interrupted and repeated at any point: it removes deleted and unfinished files,
//! completes finished replacements (`.swap`), and removes indexes without a segment, unless they
//! show that its `.log` file is lost.
//!
//! Segment files can disappear while the broker is stopped. Loading puts an empty segment in their
//! place, so that their offsets count as damaged and are fetched from other replicas:
//!
//! - A *lost* segment still has its indexes, but no `.log` file.
//! - A *placeholder* stands for the first segments of a log, of which no file is left. Only the
//!   leader epoch checkpoint shows that the log started earlier.
//!
//! A *damaged range* consists of offsets whose batches are corrupt or lost. A *marked* segment is
//! known to have one, so recovery scans it even after a clean shutdown. The *quarantine* is a
//! directory that keeps the segment files which loading removes.
//!
//! `recover` has four steps:
//!
//! 1. It reads the small files: the list of marked segments, and the leader epochs.
//! 2. It corrects the segment list for lost files and overlapping segments.
//! 3. It recovers the segments, which determines the start and the end of the log.
//! 4. It builds the `Log`, and restores the state that needs one: producers, epochs and damage.

#![deny(clippy::indexing_slicing)]

use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::Arc;
use std::time::SystemTime;

use arc_swap::ArcSwap;
use ottla_base::ids;

use super::Log;
use super::damaged_segments::{self, MarkedDamage};
use super::deferred_io::DeferredIo;
use super::leftovers::finish_interrupted_changes;
use super::listing::{bases_of, offsets_of, segment_files};
use super::overlap::{Overlaps, hash_of};
use super::recovery::{Recovery, trusted_count};
use super::state::{
    AppendLock, CheckpointEntries, CompactionState, Damage, End, FlushState, Gaps, LeaderEpochs,
    Offsets, SegmentList, Writer,
};
use crate::batch::HEADER_BYTES;
use crate::batch_iter::{BatchIter, DamagedRange};
use crate::config::LogConfig;
use crate::disk::RunEntry;
use crate::epoch_cache::{self, EpochCache};
use crate::error::{Result, StorageError};
use crate::names::FileKind;
use crate::partition_dir::PartitionDir;
use crate::quarantine::{Quarantine, Reason};
use crate::segment::{Segment, SegmentLimits, Segments, index_of};

pub use super::LogIdentity;
pub use super::checkpointed::Checkpointed;

/// A log whose files are listed but not checked yet.
pub struct UnrecoveredLog {
    identity: LogIdentity,
    dir: Arc<PartitionDir>,
    config: Arc<LogConfig>,
    segments: Segments,
    /// Base offsets of the index files that have no `.log` file.
    orphans: BTreeSet<i64>,
    /// Offsets of the producer snapshots.
    snapshots: BTreeSet<i64>,
    /// Names of all files. Looking up a missing file costs about as much as reading a small one.
    names: Vec<String>,
}

impl UnrecoveredLog {
    /// Completes interrupted changes of the directory, and lists its files. Reads no segment
    /// otherwise.
    pub(crate) fn open(
        partition_dir: Arc<PartitionDir>,
        identity: LogIdentity,
        config: Arc<LogConfig>,
        now_ms: i64,
    ) -> Result<Self> {
        let quarantine = quarantine_of(&partition_dir, &identity);
        let names = finish_interrupted_changes(&partition_dir, quarantine)?;

        let files = segment_files(&names);
        let bases = bases_of(&files, FileKind::Log);
        let snapshots = bases_of(&files, FileKind::Snapshot);
        let orphans = files
            .iter()
            .filter(|(kind, base)| *kind != FileKind::Snapshot && !bases.contains(base))
            .map(|(_, base)| *base)
            .collect();

        let limits = SegmentLimits::of(&config);
        let open = |base: &i64| {
            let exists = |kind| files.contains(&(kind, *base));
            Arc::new(Segment::open(&partition_dir, *base, limits, now_ms, exists))
        };
        let segments = bases.iter().map(open).collect();

        Ok(Self {
            identity,
            dir: partition_dir,
            config,
            segments,
            orphans,
            snapshots,
            names,
        })
    }

    fn has_file(&self, name: &str) -> bool {
        self.names.iter().any(|listed| listed == name)
    }

    /// Reads the list of damaged segments that the previous process has left, if there is one.
    fn marked_damage(&self) -> Result<MarkedDamage> {
        if !self.has_file(damaged_segments::DAMAGED_SEGMENTS_FILE_NAME) {
            return Ok(MarkedDamage::default());
        }
        damaged_segments::marked_damage(&self.dir)
    }

    /// Recovers the log if necessary and makes it available. `as_written` has the entries of the
    /// checkpoint files, whose log start offset is not confirmed yet.
    pub(crate) fn recover(
        mut self,
        as_written: Checkpointed,
        deferred_io: Arc<DeferredIo>,
        now_ms: i64,
    ) -> Result<Arc<Log>> {
        let mut marked = self.marked_damage()?;
        let valid_epochs = self.load_epochs()?;
        let has_invalid_epochs = valid_epochs.is_none();
        let epochs = valid_epochs.unwrap_or_else(|| EpochCache::empty(Arc::clone(&self.dir)));
        // Recovery changes the cache, but the later comparison needs the entries of the file.
        let checkpointed_epochs = Arc::clone(epochs.entries());
        let checkpointed = Checkpointed {
            log_start: self.confirmed_log_start(&as_written, &epochs),
            ..as_written
        };

        // Complete the segment list. The segments that stand for lost files are marked, so that
        // recovery reports their offsets as damaged.
        let lost = self.restore_lost_files(&checkpointed, &epochs, now_ms)?;
        marked.segments.extend(lost);
        let gaps = self.resolve_overlaps(&checkpointed, now_ms)?;
        let placeholder = self.create_placeholder(&as_written, &epochs, now_ms)?;
        marked.segments.extend(placeholder);

        let recovered = self.recover_segments(epochs, &marked, &checkpointed, now_ms)?;
        let snapshots = if recovered.may_have_removed {
            offsets_of(&self.dir, FileKind::Snapshot)?
        } else {
            std::mem::take(&mut self.snapshots)
        };

        let log = self.build(recovered, &checkpointed, deferred_io, now_ms);
        if let Some(cleaned_to) = checkpointed.cleaned_to {
            log.restore_cleaned_offset(cleaned_to);
        }
        log.load_producers(snapshots)?;

        // The epoch file has no checksum. Comparing it with the last batch is the only check at
        // startup.
        if has_invalid_epochs || log.contradicts_last_batch(&checkpointed_epochs)? {
            log.rebuild_epochs(&checkpointed_epochs)?;
        }

        if let Some(offset) = marked.replayed_from {
            log.gaps.record_replay_from(offset);
        }
        log.record_gaps_between_segments(gaps)?;

        // This changes the damaged ranges, of which the next step stores copies.
        if marked.has_skipped_damage {
            log.distrust_indexed_aborts()?;
        }
        log.record_damage_at_start(&marked.unsynced);

        let was_marked = !marked.segments.is_empty() || marked.replayed_from.is_some();
        if was_marked || !log.damaged_ranges().is_empty() || log.gaps.has_replayed_uncompared() {
            log.try_mark_damaged_segments();
        }

        // Close the files, because a broker may have more segments than file descriptors.
        log.release();
        Ok(log)
    }

    /// Runs the [`Recovery`], makes sure that there is an active segment, and determines the start
    /// and the end of the log.
    fn recover_segments(
        &self,
        mut epochs: EpochCache,
        marked: &MarkedDamage,
        checkpointed: &Checkpointed,
        now_ms: i64,
    ) -> Result<Recovered> {
        let quarantine = quarantine_of(&self.dir, &self.identity);
        let mut recovery = Recovery::new(
            &self.dir,
            quarantine,
            &self.config,
            &mut epochs,
            *checkpointed,
        );
        let mut segments = recovery.run(self.segments.clone(), marked)?;
        let Recovery {
            mut damaged_ranges,
            mut end_offset,
            mut may_have_removed,
            has_incomplete_state,
            ..
        } = recovery;

        self.warn_of_short_log(end_offset, checkpointed);
        // All remaining records are below the log start offset, so the log starts again there,
        // empty.
        if end_offset < checkpointed.log_start {
            self.remove_all(std::mem::take(&mut segments))?;
            damaged_ranges.clear();
            may_have_removed = true;
        }

        if segments.is_empty() {
            end_offset = checkpointed.log_start;
        }
        let active = self.new_active_segment(&segments, &damaged_ranges, end_offset, now_ms)?;
        segments.extend(active.map(Arc::new));

        // Only a tiered log can start before its first segment.
        let first_base = segments.first().map_or(0, |first| first.base_offset());
        let local_start = checkpointed.log_start.max(first_base);
        let log_start = if self.config.remote.is_some() {
            checkpointed.log_start
        } else {
            local_start
        };
        let removed_epoch = epochs.confine(log_start, end_offset);

        Ok(Recovered {
            segments,
            // Once the damage is gone, no repair can complete the state.
            has_skipped_damage: has_incomplete_state && !damaged_ranges.is_empty(),
            damaged_ranges,
            marked_segments: marked.segments.clone(),
            may_have_removed,
            epochs,
            removed_epoch,
            log_start,
            local_start,
            end_offset,
        })
    }

    fn warn_of_short_log(&self, end_offset: i64, checkpointed: &Checkpointed) {
        let partition = &self.identity.topic_partition;
        if end_offset < checkpointed.recovery_point {
            tracing::warn!(
                %partition,
                end_offset,
                recovery_point = checkpointed.recovery_point,
                "log ends before its recovery point; synced records may be lost"
            );
        }
        if end_offset < checkpointed.log_start {
            tracing::warn!(
                %partition,
                end_offset,
                log_start = checkpointed.log_start,
                "log end offset is below the log start offset; starting an empty log"
            );
        }
    }

    /// Moves segments to the quarantine.
    fn remove_all(&self, segments: Segments) -> Result<()> {
        let quarantine = quarantine_of(&self.dir, &self.identity);
        let paths = segments.iter().map(|segment| segment.log().path());
        quarantine.link(Reason::Recovery, paths)?;

        for segment in segments {
            segment.mark_deleted()?;
        }
        finish_interrupted_changes(&self.dir, quarantine)?;
        Ok(())
    }

    /// The metadata log has its own repair, which runs before the log is loaded.
    fn is_metadata_log(&self) -> bool {
        self.identity.topic_id == ids::METADATA_TOPIC_ID
    }

    /// Removes the segments that start inside an earlier one, which a copy of the log directory can
    /// bring back. Returns the offsets that are missing between the remaining segments.
    ///
    /// This reads the end of each closed segment, so it is skipped if the segment list is the same
    /// as at the last clean shutdown.
    fn resolve_overlaps(
        &mut self,
        checkpointed: &Checkpointed,
        now_ms: i64,
    ) -> Result<Vec<Range<i64>>> {
        let is_unchanged = |hash| hash == hash_of(self.identity.topic_id, &self.segments);
        if self.is_metadata_log() || checkpointed.segments_hash.is_some_and(is_unchanged) {
            return Ok(Vec::new());
        }

        let overlaps = Overlaps {
            dir: &self.dir,
            quarantine: quarantine_of(&self.dir, &self.identity),
            limits: SegmentLimits::of(&self.config),
            is_uncompacted: checkpointed.is_uncompacted(&self.config),
            now_ms,
        };
        overlaps.resolve(&mut self.segments)
    }

    /// Creates a placeholder if the leader epochs start before the first segment, and returns its
    /// base offset. Otherwise, the log would start later, and as a leader make its followers delete
    /// their copies. See [`Log::missing_start`].
    fn create_placeholder(
        &mut self,
        checkpointed: &Checkpointed,
        epochs: &EpochCache,
        now_ms: i64,
    ) -> Result<Option<i64>> {
        let Some(first_epoch) = epochs.entries().first() else {
            return Ok(None);
        };

        // Records below the checkpointed log start offset were deleted on purpose, and are not
        // missing.
        let start = first_epoch.start_offset.max(checkpointed.log_start);
        let first_segment = self.segments.first();
        // Without any segment, only a clean shutdown shows where the log ended: at its recovery
        // point.
        let end = match first_segment {
            Some(first) => first.base_offset(),
            None if checkpointed.clean_shutdown => checkpointed.recovery_point,
            None => start,
        };
        // A tiered log normally starts before its first local segment.
        if start >= end || self.config.remote.is_some() || self.is_metadata_log() {
            return Ok(None);
        }

        tracing::warn!(
            partition = %self.identity.topic_partition,
            offsets = ?start..end,
            "first segments are missing; searching the other replicas for their records"
        );
        let limits = SegmentLimits::of(&self.config);
        let placeholder = match Segment::create(&self.dir, start, limits, now_ms) {
            Err(error) if error.is_disk_full() => return Ok(None),
            created => created?,
        };
        if let Some(first) = first_segment {
            placeholder.copy_modified_time_from(first)?;
        }

        self.segments.insert(0, Arc::new(placeholder));
        Ok(Some(start))
    }

    /// Creates an empty `.log` file for each segment of which only the indexes are left, and
    /// returns their base offsets. Recovery then reports the records as damaged. Otherwise, the log
    /// would start later or end earlier, and as a leader make its followers delete their copies.
    /// Removes the indexes of segments that the log does not need.
    fn restore_lost_files(
        &mut self,
        checkpointed: &Checkpointed,
        epochs: &EpochCache,
        now_ms: i64,
    ) -> Result<Vec<i64>> {
        // The leader epochs reach back to the first offset that the log must have.
        let first_epoch_start = epochs
            .entries()
            .first()
            .map_or(0, |first| first.start_offset);

        // Start with the last one, so that a restored segment gives the end of the one before it.
        let mut lost = Vec::new();
        for base in self.orphans.iter().rev().copied() {
            let index = self
                .segments
                .partition_point(|segment| segment.base_offset() < base);
            let is_needed = self.needs_orphan(base, index, first_epoch_start, checkpointed);

            match self.indexes_modified(base) {
                Some(modified) if is_needed => {
                    let segment = self.create_lost_segment(base, modified, now_ms)?;
                    self.segments.insert(index, Arc::new(segment));
                    lost.push(base);
                }
                _ => self.remove_indexes(base)?,
            }
        }
        Ok(lost)
    }

    /// Returns whether the log needs the segment at `base`, of which only indexes are left. `index`
    /// is the place that it would have in the segment list. Reads the end of the previous segment.
    fn needs_orphan(
        &self,
        base: i64,
        index: usize,
        first_epoch_start: i64,
        checkpointed: &Checkpointed,
    ) -> bool {
        // Compaction may have merged the records into the previous segment.
        let previous = index
            .checked_sub(1)
            .and_then(|previous| self.segments.get(previous));
        let is_merged =
            previous.is_some_and(|previous| previous.next_offset().is_ok_and(|end| end > base));
        // The repair of the metadata log removes `.log` files and leaves their indexes.
        if is_merged || self.is_metadata_log() {
            return false;
        }

        // The segment is needed only if it had offsets that the leader epochs cover. It ended at
        // the next segment or, if it was the last one, no earlier than the recovery point.
        let next = self.segments.get(index);
        let end = next.map_or(checkpointed.recovery_point, |next| next.base_offset());
        end > base.max(first_epoch_start)
    }

    /// Returns the modification time of the time index at `base`, or `None` if that or the offset
    /// index is missing.
    fn indexes_modified(&self, base: i64) -> Option<SystemTime> {
        let modified = |kind| self.dir.file(kind, base).metadata()?.modified();
        match [FileKind::OffsetIndex, FileKind::TimeIndex].map(modified) {
            [Ok(_), Ok(modified)] => Some(modified),
            _ => None,
        }
    }

    /// Creates an empty `.log` file with the modification time `modified`, which retention uses for
    /// a segment without records.
    fn create_lost_segment(&self, base: i64, modified: SystemTime, now_ms: i64) -> Result<Segment> {
        let segment = Segment::create(&self.dir, base, SegmentLimits::of(&self.config), now_ms)?;
        segment
            .open_log()?
            .set_modified(modified)
            .map_err(StorageError::io("date", &segment.log().path()))?;
        Ok(segment)
    }

    fn remove_indexes(&self, base: i64) -> Result<()> {
        for kind in [
            FileKind::OffsetIndex,
            FileKind::TimeIndex,
            FileKind::TxnIndex,
        ] {
            self.dir.disk.remove(&self.dir.file(kind, base))?;
        }
        Ok(())
    }

    /// Returns a new segment at `end_offset` if the log has none, or if its last one ends with
    /// damage: batches after a damaged header could be mistaken for its records.
    fn new_active_segment(
        &self,
        segments: &Segments,
        damaged_ranges: &[DamagedRange],
        end_offset: i64,
        now_ms: i64,
    ) -> Result<Option<Segment>> {
        let limits = SegmentLimits::of(&self.config);
        if segments.is_empty() && end_offset == 0 {
            // A new log gets its files with the first append, which makes creating many partitions
            // faster.
            Ok(Some(Segment::unwritten(&self.dir, limits, now_ms)))
        } else if segments.is_empty() || ends_with_damage(segments, damaged_ranges, end_offset) {
            Segment::create(&self.dir, end_offset, limits, now_ms).map(Some)
        } else {
            Ok(None)
        }
    }

    /// Loads the leader epochs. Returns `None` if their file is invalid.
    fn load_epochs(&self) -> Result<Option<EpochCache>> {
        if !self.has_file(epoch_cache::FILE_NAME) {
            return Ok(Some(EpochCache::empty(Arc::clone(&self.dir))));
        }

        match EpochCache::load(Arc::clone(&self.dir)) {
            Ok(epochs) => Ok(Some(epochs)),
            Err(error) if error.is_damage() => {
                let partition = &self.identity.topic_partition;
                tracing::warn!(%partition, %error, "discarded invalid leader epoch checkpoint");
                Ok(None)
            }
            Err(error) => Err(error),
        }
    }

    /// Returns the checkpointed log start offset, as far as the leader epochs confirm it.
    ///
    /// If damage had raised the checkpointed offset, this replica would delete records, and as a
    /// leader make its followers delete them, too. DeleteRecords also moves the start of the first
    /// leader epoch and writes the epoch file, so the lower of the two offsets is safe. A log that
    /// has no epochs and was never synced starts at 0.
    fn confirmed_log_start(&self, checkpointed: &Checkpointed, epochs: &EpochCache) -> i64 {
        let confirmed = match epochs.entries().first() {
            Some(first) => checkpointed.log_start.min(first.start_offset),
            None if checkpointed.recovery_point > 0 => checkpointed.log_start,
            None => 0,
        };

        if confirmed < checkpointed.log_start {
            tracing::warn!(
                partition = %self.identity.topic_partition,
                checkpointed = checkpointed.log_start,
                confirmed,
                "log start offset contradicts the leader epoch checkpoint; using the lower offset"
            );
        }
        confirmed
    }

    /// Assembles the log. Its producer state is not loaded yet.
    fn build(
        self,
        parts: Recovered,
        checkpointed: &Checkpointed,
        deferred_io: Arc<DeferredIo>,
        now_ms: i64,
    ) -> Arc<Log> {
        let end = End::of(&parts.segments, parts.end_offset);
        let offsets = Offsets::new(
            parts.log_start,
            parts.local_start,
            checkpointed.high_watermark,
            end,
        );

        // Recovery has rebuilt the indexes of all segments after the trusted ones, and they are not
        // synced yet.
        let first_rebuilt = parts
            .segments
            .get(trusted_count(&parts.segments, checkpointed));
        let indexed_point = first_rebuilt.map_or(end.segment_base, |segment| segment.base_offset());
        let recovery_point = checkpointed.recovery_point_at(end.offset);
        let flush_state = FlushState::new(
            recovery_point,
            indexed_point,
            self.config.flush_messages,
            now_ms,
        );

        let unsynced_offsets = parts.synced_end(checkpointed, &self.config)..end.offset;
        let unchecked_end = parts.unchecked_end();
        let damage = Damage::new(
            parts.damaged_ranges,
            parts.has_skipped_damage,
            unsynced_offsets,
            unchecked_end,
        );
        let has_lost_end = end.offset < checkpointed.recovery_point;

        Arc::new_cyclic(|me| Log {
            identity: self.identity,
            dir: self.dir,
            config: ArcSwap::new(self.config),
            segments: SegmentList::new(parts.segments),
            offsets,
            epochs: LeaderEpochs::new(parts.epochs, parts.removed_epoch),
            append_lock: AppendLock::new(Writer::new(end.offset)),
            flush_state,
            cleaning: CompactionState::default(),
            damage,
            gaps: Gaps::new(has_lost_end),
            checkpoints: CheckpointEntries::default(),
            run_entry: RunEntry::default(),
            deferred_io,
            me: me.clone(),
        })
    }
}

/// Result of the recovery.
struct Recovered {
    segments: Segments,
    damaged_ranges: Vec<DamagedRange>,
    /// Base offsets of the segments whose damage was known before the recovery.
    marked_segments: BTreeSet<i64>,
    /// Whether the producer state or the transaction indexes were built without the damaged
    /// batches.
    has_skipped_damage: bool,
    /// Whether segments or producer snapshots may have been removed since the files were listed.
    may_have_removed: bool,

    epochs: EpochCache,
    /// The largest epoch that was removed from the cache because it has no records before the log
    /// end. The file still has it.
    removed_epoch: Option<i32>,

    log_start: i64,
    local_start: i64,
    end_offset: i64,
}

impl Recovered {
    /// Returns the offset below which the records are known to be synced. After a clean shutdown
    /// that applies to all records, and the result is `i64::MAX`.
    fn synced_end(&self, checkpointed: &Checkpointed, config: &LogConfig) -> i64 {
        if checkpointed.clean_shutdown {
            return i64::MAX;
        }

        // If each batch is synced, the high watermark covers only synced records.
        let synced_end = match config.flush_messages {
            1 => checkpointed.recovery_point.max(checkpointed.high_watermark),
            _ => checkpointed.recovery_point,
        };

        // A backup of a running node can copy the last segment first and the checkpoints later. The
        // checkpoints then cover records that the copy of the segment never had, and these records
        // count as unsynced.
        match self.start_of_missing_end() {
            Some(first_missing) => first_missing.min(synced_end),
            None => synced_end,
        }
    }

    /// Returns the first missing offset if the last file of the log only ends early. Ignores a
    /// marked segment, whose damage an earlier run has already classified. Blocks.
    fn start_of_missing_end(&self) -> Option<i64> {
        let range = self.damaged_ranges.last()?;
        let reaches_log_end = range.next_offset == self.end_offset;
        if !reaches_log_end || self.marked_segments.contains(&range.segment_base) {
            return None;
        }
        is_missing_end(&self.segments, range).then_some(range.first_offset)
    }

    /// Returns the end offset of the last segment that was loaded without recovery, or 0 if there
    /// is none. Reads below that offset must verify the batches first.
    fn unchecked_end(&self) -> i64 {
        let is_unchecked = |segment: &Arc<Segment>| segment.integrity().has_unchecked_batches();
        let Some(last) = self.segments.iter().rposition(is_unchecked) else {
            return 0;
        };

        let next = self.segments.get(last + 1);
        next.map_or(self.end_offset, |next| next.base_offset())
    }
}

fn quarantine_of<'a>(dir: &'a PartitionDir, identity: &'a LogIdentity) -> Quarantine<'a> {
    Quarantine {
        disk: &dir.disk,
        partition: &identity.topic_partition,
    }
}

/// Returns whether the last damaged range is in the last segment and reaches the log end.
fn ends_with_damage(segments: &Segments, damaged_ranges: &[DamagedRange], end_offset: i64) -> bool {
    match (segments.last(), damaged_ranges.last()) {
        (Some(segment), Some(range)) => {
            range.segment_base == segment.base_offset() && range.next_offset == end_offset
        }
        _ => false,
    }
}

/// Returns whether the file of `range` only ends early, after an intact batch or inside the next
/// one, like the copy of a growing file. Damage rarely has this form. A file without a complete
/// header does not count. Blocks.
fn is_missing_end(segments: &Segments, range: &DamagedRange) -> bool {
    let Some(segment) = segments.get(index_of(segments, range.segment_base)) else {
        return false;
    };
    if range.position == 0 && range.end < HEADER_BYTES as u64 {
        return false;
    }

    segment.open_log().is_ok_and(|file| {
        let mut rest = BatchIter::one(&file, range.position, range.end);
        rest.ends_inside_batch(range.first_offset).unwrap_or(false)
    })
}

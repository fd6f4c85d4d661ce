//! Rolls segments and flushes the log.
//!
//! A roll does not wait for the disk: the completed segment is synced later by deferred I/O. The
//! recovery point advances only after a successful sync, and recovery starts no later than the
//! first completed segment whose indexes are not synced. Concurrent flushes share one sync (group
//! commit): after waiting for another flush, a caller often finds that its records are already
//! synced.
//!
//! - A *completed* segment is one that is no longer active.
//! - *Deferred I/O* is a queue of blocking work that the log manager runs in the background.
//! - The *indexed point* is the base offset of the first segment whose indexes are not synced. It
//!   can be below the recovery point, because a flush syncs only the records of the active segment.
//! - A `Writer` is the state under the lock of the log, so a reference to it proves that the lock
//!   is held.
//!
//! This file also closes the files of idle segments, to save file descriptors.

use std::sync::Arc;

use super::Log;
use super::state::{End, Writer};
use crate::batch::BatchHeader;
use crate::config::LogConfig;
use crate::disk::Durability;
use crate::error::Result;
use crate::names::FileKind;
use crate::producer_state::ProducerState;
use crate::segment::{OFFSET_SPAN_MAX, Segment, index_of};

/// The offsets below which a flush has made the log durable.
struct Synced {
    /// The next recovery point.
    records_end: i64,
    /// The next indexed point.
    indexes_end: i64,
}

impl Log {
    /// Returns the segment for the next batch: the active one, or a new one if a roll is due.
    pub(super) fn segment_for(
        &self,
        writer: &mut Writer,
        config: &LogConfig,
        size_bytes: u64,
        header: &BatchHeader,
        now_ms: i64,
    ) -> Result<Arc<Segment>> {
        if let Some(active) = self.segments.active()
            && !must_roll(writer, config, &active, size_bytes, header, now_ms)?
        {
            return Ok(active);
        }

        // On a follower of a compacted log, the batch may start far after the log end. The segment
        // starts near the batch, so that its indexes can address the offsets.
        let base_offset = self.log_end_offset().max(lowest_offset(header));
        self.roll(writer, base_offset, now_ms)
    }

    /// Completes the active segment and starts a new one at `base_offset`, unless the active one
    /// starts there.
    pub(super) fn roll(
        &self,
        writer: &mut Writer,
        base_offset: i64,
        now_ms: i64,
    ) -> Result<Arc<Segment>> {
        if let Some(active) = self.segments.active()
            && active.base_offset() == base_offset
        {
            return Ok(active);
        }

        self.finish_active(writer, base_offset)?;
        self.create_segment(base_offset, now_ms)
    }

    /// Starts a new segment at the log end, unless the active one is empty or the log is closed.
    pub fn roll_now(&self, now_ms: i64) -> Result<()> {
        let mut writer = self.lock_writer();
        if self.is_closed() {
            return Ok(());
        }

        self.roll(&mut writer, self.log_end_offset(), now_ms)?;
        Ok(())
    }

    /// Like [`Log::roll`], for removing all existing segments. If the disk is full, the active
    /// segment is not completed, so that its removal can still free space.
    pub(super) fn roll_to_remove(&self, writer: &mut Writer, now_ms: i64) -> Result<()> {
        let end = self.log_end_offset();
        match self.finish_active(writer, end) {
            Err(error) if error.is_disk_full() => {}
            finished => finished?,
        }

        self.create_segment(end, now_ms)?;
        Ok(())
    }

    /// Completes the files of the active segment, and writes the producer snapshot for the offset
    /// `end`.
    fn finish_active(&self, writer: &mut Writer, end: i64) -> Result<()> {
        if let Some(active) = self.segments.active() {
            active.seal()?;
            // Release preallocated space even if `preallocate` is off now, because it may have been
            // on when the segment was created.
            active.release_reserved()?;
        }

        self.write_snapshot(writer, end)
    }

    /// Adds an empty active segment, and schedules the sync of the previous one.
    fn create_segment(&self, base_offset: i64, now_ms: i64) -> Result<Arc<Segment>> {
        let segment = Segment::create(&self.dir, base_offset, self.limits(), now_ms)?;
        let segment = Arc::new(segment);

        // Readers that see the new log end must find its segment in the list.
        self.segments.push(Arc::clone(&segment));
        self.offsets.set_end(End {
            offset: self.log_end_offset(),
            segment_base: base_offset,
            position: 0,
        });

        self.deferred_io.flush_later(self.me.clone());
        Ok(segment)
    }

    /// Writes a producer snapshot for `offset`, unless there is one for that or a later offset.
    pub(super) fn write_snapshot(&self, writer: &mut Writer, offset: i64) -> Result<()> {
        if writer.snapshot_offset() >= offset {
            return Ok(());
        }

        self.write_producer_snapshot(offset, writer.producers())?;
        writer.set_snapshot_offset(offset);
        Ok(())
    }

    /// Writes a producer snapshot. The next flush syncs it.
    pub(super) fn write_producer_snapshot(
        &self,
        offset: i64,
        producers: &ProducerState,
    ) -> Result<()> {
        let path = self.dir.file(FileKind::Snapshot, offset);
        self.disk().overwrite(&path, &producers.to_snapshot())?;
        Ok(())
    }

    /// Syncs all records of the log. Blocks.
    pub fn flush(&self) -> Result<()> {
        self.flush_up_to(self.log_end_offset())
    }

    /// Syncs the completed segments; called after a roll.
    pub(crate) fn flush_rolled(&self) -> Result<()> {
        match self.segments.active() {
            Some(active) => self.flush_up_to(active.base_offset()),
            None => Ok(()),
        }
    }

    /// Syncs the segments that start before `offset`, and advances the recovery point. Blocks.
    fn flush_up_to(&self, offset: i64) -> Result<()> {
        if self.flush_state.is_flushed(offset, &self.offsets) {
            return Ok(());
        }

        // The flush that held the lock may have synced these records, too.
        let _flushing = self.flush_state.lock();
        if self.flush_state.is_flushed(offset, &self.offsets) || self.is_deleted() {
            return Ok(());
        }

        // Startup does not accept records without their topic id.
        self.dir.sync_new_dir()?;

        let synced = self.sync_segments_before(offset)?;

        // Recovery does not read the synced batches again, so leader epochs must be durable before
        // the recovery point advances.
        self.epochs
            .persist(synced.records_end, Durability::Synced)?;
        self.flush_state
            .advance(synced.indexes_end, synced.records_end);
        Ok(())
    }

    /// Syncs the segments that start before `offset` and have unsynced records or indexes. Requires
    /// the flush lock.
    fn sync_segments_before(&self, offset: i64) -> Result<Synced> {
        let recovery_point = self.recovery_point();
        // Read the log end before the segment list: if the log rolls in between, the list contains
        // one more segment, but always the one with this log end.
        let log_end = self.offsets.end().offset;
        let segments = self.segments.load_full();

        // A segment below the recovery point still needs a sync if it was completed after its
        // records were synced.
        let unsynced_start = recovery_point.min(self.flush_state.indexed_point());
        let first = index_of(&segments, unsynced_start);
        // Deferred I/O passes the base offset of the active segment, which it does not sync.
        let count = segments.partition_point(|segment| segment.base_offset() < offset);

        let mut indexes_end = unsynced_start;
        for (index, segment) in segments.iter().enumerate().take(count).skip(first) {
            let next = segments.get(index + 1);
            let is_completed = next.is_some();
            self.sync_segment(segment, is_completed, recovery_point)?;

            indexes_end = match next {
                Some(next) => next.base_offset(),
                // This is the active segment, whose indexes were not synced.
                None => segment.base_offset(),
            };
        }

        let first_unsynced = segments.get(count);
        Ok(Synced {
            records_end: first_unsynced.map_or(log_end, |segment| segment.base_offset()),
            indexes_end,
        })
    }

    /// Syncs a segment, and its indexes if it `is_completed`. A segment that was never synced also
    /// needs its producer snapshot and its name to be durable.
    fn sync_segment(
        &self,
        segment: &Segment,
        is_completed: bool,
        recovery_point: i64,
    ) -> Result<()> {
        match segment.sync(is_completed) {
            // Retention has removed the segment in the meantime, so there is nothing to sync.
            Err(error) if error.is_not_found() => return Ok(()),
            synced => synced?,
        }

        let is_new = segment.base_offset() >= recovery_point;
        if is_new {
            self.sync_snapshot(segment.base_offset())?;
        }

        // Completing the segment may have created an index file, so the directory must be synced.
        if is_new || is_completed {
            self.disk().sync_dir(&self.dir.path())?;
        }
        Ok(())
    }

    /// Syncs the producer snapshot for `offset`, if there is one.
    pub(super) fn sync_snapshot(&self, offset: i64) -> Result<()> {
        let path = self.dir.file(FileKind::Snapshot, offset);
        match self.disk().open(&path) {
            Ok(file) => self.disk().sync(&file, &path),
            Err(error) if error.is_not_found() => Ok(()),
            Err(error) => Err(error),
        }
    }

    /// Flushes if `flush.ms` has passed since the last flush. Called by the log manager.
    pub fn flush_if_due(&self, now_ms: i64) -> Result<()> {
        let flush_ms = self.config.load().flush_ms;
        if !self.flush_state.restart_interval_if_due(flush_ms, now_ms) {
            return Ok(());
        }
        self.flush()
    }

    /// Closes all file descriptors and memory maps. They are opened again on use.
    pub fn release(&self) {
        let _writer = self.lock_writer();
        for segment in self.segments.load().iter() {
            segment.release();
        }
    }

    /// Like [`Log::release`], unless the log is being written to. Called when the file descriptor
    /// limit is reached.
    pub(crate) fn release_if_idle(&self) {
        self.append_lock.if_idle(|| {
            for segment in self.segments.load().iter() {
                segment.release();
            }
        });
    }

    /// Closes the files of completed segments. A log that rolls often would otherwise keep all of
    /// them open for minutes.
    pub(crate) fn release_rolled(&self) {
        let _writer = self.lock_writer();
        if let Some((_active, rolled)) = self.segments.load().split_last() {
            for segment in rolled {
                segment.release();
            }
        }
    }

    /// Closes the files of segments that were not used since the last call. Called by the log
    /// manager.
    ///
    /// Batches that were written before the last call may have left the page cache, and the disk
    /// may return other bytes. They are therefore marked as unchecked, so that the next read
    /// verifies their checksums.
    pub fn close_unused_files(&self) -> Result<()> {
        let mut writer = self.lock_writer();
        // Do not create files in a closed log: its files are complete or about to be deleted.
        if self.is_closed() {
            return Ok(());
        }

        let end = self.offsets.end();
        let end_at_last_call = writer.replace_previous_end(end.offset);
        for segment in self.segments.load().iter() {
            let predates_last_call = segment.base_offset() < end_at_last_call;
            if predates_last_call {
                mark_unchecked(segment, end);
            }
            segment.close_files_if_unused()?;
        }

        self.damage.raise_unchecked_end(end_at_last_call);
        Ok(())
    }

    /// Returns whether the directory of the log was renamed for deletion.
    pub(crate) fn is_deleted(&self) -> bool {
        self.dir
            .path()
            .to_str()
            .is_some_and(|path| path.ends_with("-delete"))
    }
}

/// Makes reads check the batches of a segment again, and its indexes if it is completed.
fn mark_unchecked(segment: &Segment, log_end: End) {
    let is_completed = segment.base_offset() < log_end.segment_base;
    if is_completed {
        segment.integrity().set_unchecked(segment.size_bytes());
    } else {
        // Checking the index would slow down the reads at the log end.
        segment.integrity().set_unchecked_batches(log_end.position);
    }
}

/// Returns an offset that is not above the first record of the batch, and close enough to be the
/// base offset of its segment.
fn lowest_offset(header: &BatchHeader) -> i64 {
    match header.magic {
        // The header of a compressed message set contains only its last offset. Going back half the
        // span that a segment can address leaves one half for the earlier records of the set, and
        // the other for later batches.
        0 | 1 => header.base_offset.saturating_sub(OFFSET_SPAN_MAX / 2),
        _ => header.base_offset,
    }
}

/// Returns whether the segment takes `count` batches that end with `last`, without a roll in
/// between. The age of an empty segment is unknown, so it takes only one batch.
pub(super) fn fits_without_roll(
    writer: &Writer,
    config: &LogConfig,
    active: &Segment,
    count: usize,
    size_bytes: u64,
    last: &BatchHeader,
    now_ms: i64,
) -> Result<bool> {
    // Each batch adds at most one entry to each index.
    Ok(active.size_bytes() > 0
        && count < active.offset_index().free_count()
        && count < active.time_index().free_count()
        && !must_roll(writer, config, active, size_bytes, last, now_ms)?)
}

/// Returns whether a write of `size_bytes` that ends with the batch `header` needs a new segment,
/// because of its offsets, or the size, the indexes or the age of the active one.
fn must_roll(
    writer: &Writer,
    config: &LogConfig,
    active: &Segment,
    size_bytes: u64,
    header: &BatchHeader,
    now_ms: i64,
) -> Result<bool> {
    // This also applies to an empty segment: on a follower of a compacted log, the first batch may
    // have any offset.
    if header.last_offset() - active.base_offset() > OFFSET_SPAN_MAX {
        return Ok(true);
    }

    // The last entry of the time index is reserved for the maximum timestamp, which is added when
    // the segment is completed.
    let is_full = active.size_bytes() + size_bytes > config.segment_bytes()
        || active.offset_index().free_count() == 0
        || active.time_index().free_count() <= 1;
    if is_full {
        // An empty segment takes even a batch that is too large, because a new one would be no
        // better.
        return Ok(active.size_bytes() > 0);
    }

    let jitter_ms = writer.roll_jitter_ms(config);
    Ok(active.size_bytes() > 0
        && active.age_ms(now_ms, header.max_timestamp)? > config.roll_after_ms() - jitter_ms)
}

//! Files that another process has removed from a running log, and offsets that are missing without
//! a sign of damage (`docs/developing/repair.md`).
//!
//! - A *damaged range* consists of offsets whose batches are known to be corrupt or lost. Reads
//!   fail there until the *repair*, a background task, has fetched them from another replica.
//! - An offset *gap* has no batches, which is normal after compaction. A *suspected* gap is one
//!   that compaction may not explain. Reads skip it, while the repair asks the other replicas for
//!   it.
//! - A *placeholder* is an empty segment that startup creates in place of the first segments of a
//!   log if all their files are gone.
//!
//! Records can disappear in three ways, and this file has one `impl` block for each:
//!
//! 1. A file is removed while the broker runs. It is restored from its open descriptor, or its
//!    offsets become a damaged range.
//! 2. Segments at the start or the end are removed while the broker is stopped. Startup detects
//!    that, and the repair asks the log which offsets are affected.
//! 3. Offsets are missing in the middle of the log. They are a suspected gap until the repair has
//!    compared them with the other replicas.

#![deny(clippy::indexing_slicing)]

use std::ops::Range;
use std::os::unix::fs::MetadataExt;
use std::time::{Duration, SystemTime};

use super::Log;
use super::scan::{damaged, merge};
use super::state::Writer;
use crate::batch::AnyBatch;
use crate::batch_iter::DamagedRange;
use crate::disk::{Durability, with_suffix};
use crate::error::Result;
use crate::names::DELETED_SUFFIX;
use crate::partition_dir::LazyFile;
use crate::partition_metadata;
use crate::reads::Blocking;
use crate::segment::{Segment, index_of};

/// Changes of a directory within this time may have the same modification time.
const TIMESTAMP_RESOLUTION: Duration = Duration::from_secs(2);

/// Files that were removed from the running log.
impl Log {
    /// Replaces the missing files of all segments, and returns whether there were any. A file that
    /// is still open is written again. Otherwise, the records of a `.log` file become a damaged
    /// range, and an index is marked for a rebuild. Blocks.
    pub fn replace_missing_files(&self) -> Result<bool> {
        self.replace_missing_files_of(|_| true)
    }

    /// Like [`Log::replace_missing_files`], only for open segments, whose content is lost when they
    /// are closed.
    pub fn replace_missing_open_files(&self) -> Result<bool> {
        self.replace_missing_files_of(|segment| {
            segment.log().is_open() && is_unlinked(segment.log())
        })
    }

    /// Like [`Log::replace_missing_files`], unless the directory is unchanged since the last call.
    pub(super) fn replace_missing_files_if_changed(&self) -> Result<()> {
        let modified = self
            .dir
            .path()
            .metadata()
            .and_then(|dir| dir.modified())
            .ok();
        if self.damage.is_dir_checked(modified) {
            return Ok(());
        }

        // A recent time is not remembered, because the next change of the directory could have the
        // same one.
        let is_final =
            |time: &SystemTime| time.elapsed().is_ok_and(|age| age > TIMESTAMP_RESOLUTION);
        let modified = modified.filter(is_final);

        self.replace_missing_files()?;
        self.damage.set_dir_checked(modified);
        Ok(())
    }

    /// Like [`Log::replace_missing_files`], for the segments for which `is_selected` returns true.
    fn replace_missing_files_of(&self, is_selected: impl Fn(&Segment) -> bool) -> Result<bool> {
        let is_affected = |segment: &Segment| is_selected(segment) && segment.has_missing_file();
        if !self.segments().iter().any(|segment| is_affected(segment)) {
            return Ok(false);
        }

        // The broker itself removes and renames files only under this lock.
        let writer = self.lock_writer();
        // The files of a closed or deleted log must not be created again.
        if self.is_closed() || !self.dir.path().exists() {
            return Ok(false);
        }

        if !self.dir.path().join(partition_metadata::FILE_NAME).exists() {
            partition_metadata::write(
                self.disk(),
                &self.dir.path(),
                self.identity.topic_id,
                Durability::Synced,
            )?;
        }

        // Start with the last segment, because each one may take its modification time from the
        // next one.
        let segments = self.segments();
        for (index, segment) in segments.iter().enumerate().rev() {
            if is_affected(segment) {
                let next = segments.get(index + 1).map(|next| &**next);
                self.replace_files(&writer, segment, next)?;
            }
        }

        self.disk().sync_dir(&self.dir.path())?;
        Ok(true)
    }

    /// Replaces the missing files of one segment. `next` is the segment after it.
    fn replace_files(
        &self,
        _writer: &Writer,
        segment: &Segment,
        next: Option<&Segment>,
    ) -> Result<()> {
        let log_file = segment.log();
        let txn_file = segment.txn_index().file();
        tracing::error!(
            segment = %log_file.path().display(),
            "files of a segment were removed by another process"
        );

        // A segment without aborted transactions needs no transaction index. One whose content is
        // lost is created empty, and rejected so that lookups fail until it is rebuilt.
        let lacks_txn_index = !segment.txn_index().is_empty() && !txn_file.exists();
        if lacks_txn_index {
            let is_restored = self.restore_from_descriptor(txn_file)?;
            if !is_restored {
                txn_file.open_or_create()?;
                segment.reject_txn_index();
            }
        }

        if !log_file.exists() {
            let is_restored = self.restore_from_descriptor(log_file)?;
            if !is_restored {
                self.replace_lost_log_file(segment, next)?;
            }
        }

        segment.replace_missing_indexes()
    }

    /// Replaces a `.log` file whose content is lost, and records all its offsets as damaged.
    /// Requires the lock of the log.
    fn replace_lost_log_file(&self, segment: &Segment, next: Option<&Segment>) -> Result<()> {
        // A sparse file of the same size keeps all positions valid, and the repair compares the
        // size with the fetched batches.
        let file = segment.log().open_or_create()?;
        let size = segment.size_bytes();
        self.disk().truncate(&file, &segment.log().path(), size)?;
        // Retention uses the modification time for a segment without readable timestamps.
        if let Some(next) = next {
            segment.copy_modified_time_from(next)?;
        }

        if size > 0
            && let Some((_, end_offset)) = self.extent_of(segment)
        {
            let mut damaged_ranges = self.damage.ranges().to_vec();
            damaged_ranges.retain(|range| range.segment_base != segment.base_offset());
            let lost = damaged(segment, 0..size, segment.base_offset()..end_offset);
            merge(&mut damaged_ranges, segment, vec![lost]);
            self.set_damaged_ranges(damaged_ranges);
        }
        Ok(())
    }

    /// Copies the content of a removed file to its path. Returns false if the file is not open.
    /// Requires the lock of the log.
    fn restore_from_descriptor(&self, file: &LazyFile) -> Result<bool> {
        let Ok(open) = file.open(Blocking::Forbidden) else {
            return Ok(false);
        };

        // After a crash, both Ottla and Apache Kafka remove files with this suffix.
        let temporary = with_suffix(&file.path(), DELETED_SUFFIX);
        self.disk().write_copy(&open, 0, &temporary)?;
        self.disk().rename(&temporary, &file.path())?;

        // The descriptor still refers to the removed file. The next access opens the copy.
        file.close();
        Ok(true)
    }
}

/// Whole segments that are missing.
impl Log {
    /// Returns offsets that show that the log lacks a whole segment. The repair looks them up on
    /// the other replicas.
    pub fn missing_segment(&self) -> Option<Range<i64>> {
        let damaged_ranges = self.damage.ranges();
        let segments = self.segments.load();
        let start = self.local_start_offset();

        // A gap between two segments counts until the repair has examined it.
        let is_between_segments = |gap: &Range<i64>| {
            let next = segments.get(index_of(&segments, gap.end));
            gap.end > start && next.is_some_and(|next| next.base_offset() == gap.end)
        };
        if let Some(gap) = self.suspected_gaps().into_iter().find(is_between_segments) {
            return Some(gap.start.max(start)..gap.end);
        }

        // Otherwise, a segment is missing if a damaged range covers its file, or lies between two.
        let covers_segment = |range: &&DamagedRange| {
            let segment = segments.get(index_of(&segments, range.segment_base));
            let is_gap = range.position == range.end && range.next_offset < self.log_end_offset();
            (range.position == 0 || is_gap)
                && range.next_offset > start
                && segment.is_some_and(|segment| segment.size_bytes() == range.end)
        };
        let range = damaged_ranges.iter().find(covers_segment)?;
        Some(range.first_offset.max(start)..range.next_offset)
    }

    /// Returns whether the log ended before its checkpointed recovery point at startup. Its last
    /// segments may have been removed.
    pub fn has_lost_its_end(&self) -> bool {
        self.gaps.has_lost_end()
    }

    /// Returns whether segments of this compacted log were removed while the broker was stopped.
    /// Their offsets are unknown, so readers skip them until the repair has replaced the log.
    pub fn lacks_compacted_segments(&self) -> bool {
        self.gaps.lacks_segments()
    }

    pub fn set_lacks_compacted_segments(&self, lacks_segments: bool) {
        self.gaps.set_lacks_segments(lacks_segments);
    }

    /// Returns the damaged offsets at the start of the log, if only the leader epochs show that it
    /// had them. Their segments were removed with the indexes while the broker was stopped,
    /// possibly on purpose.
    pub fn missing_start(&self) -> Option<Range<i64>> {
        let segments = self.segments.load();
        let damaged_ranges = self.damage.ranges();

        let first = segments.first().filter(|first| first.is_placeholder())?;
        let range = damaged_ranges
            .first()
            .filter(|range| range.segment_base == first.base_offset())?;
        Some(range.first_offset.max(self.local_start_offset())..range.next_offset)
    }

    /// Advances the log start offset to `offset`, at most to the end of [`Log::missing_start`].
    /// Blocks.
    pub fn skip_missing_start(&self, offset: i64, now_ms: i64) -> Result<()> {
        let writer = self.lock_writer();
        let Some(missing) = self.missing_start() else {
            return Ok(());
        };
        if self.is_closed() {
            return Ok(());
        }

        // The high watermark is raised first, because the log start offset must not exceed it.
        let offset = offset.min(missing.end);
        self.offsets.raise_high_watermark(offset);
        if offset < missing.end {
            return self.raise_log_start(&writer, offset);
        }

        // All missing offsets are skipped, so remove the placeholder, which is the oldest segment.
        // Without a remote copy, that advances the log start offset.
        let has_remote_copies = false;
        let segment_count = 1;
        self.remove_oldest(&writer, has_remote_copies, segment_count, now_ms)
    }
}

/// Offset gaps.
impl Log {
    /// Asks the repair to search the other replicas for the records of `gap`. It is no proof of a
    /// loss, because the log may have been compacted on another broker, or under another cleanup
    /// policy. Readers skip it meanwhile.
    pub fn suspect_offset_gap(&self, gap: Range<i64>) {
        self.gaps.suspect(gap);
        self.disk().report_damage();
    }

    /// Suspects the ascending `gaps` of a segment that is about to be copied to remote storage, and
    /// returns whether the copy must wait for that. Each gap is suspected only once, so that the
    /// copy proceeds if no replica has its records.
    pub fn suspect_gaps_before_copy(&self, gaps: &[Range<i64>]) -> bool {
        let mut is_suspected = false;
        for gap in gaps {
            if gap.end > self.local_start_offset() && self.gaps.raise_reported_end(gap.end) {
                self.suspect_offset_gap(gap.clone());
                is_suspected = true;
            }
        }
        is_suspected
    }

    /// Records the offset gaps that startup has found. Those of a tiered log are compared with
    /// remote storage first.
    pub(super) fn record_gaps_between_segments(&self, mut missing: Vec<Range<i64>>) -> Result<()> {
        // The end of a damaged segment is known only after its recovery.
        for segment in self.segments().iter() {
            match self.gap_after_damaged(segment) {
                Ok(Some(gap)) if missing.iter().all(|it| it.end != gap.end) => missing.push(gap),
                Err(error) if error.is_transient() => return Err(error),
                // A fetch of these offsets reports a lasting read error.
                Ok(_) | Err(_) => {}
            }
        }
        missing.sort_by_key(|gap| gap.start);

        if self.config.load().remote.is_some() {
            self.gaps.set_uncompared(missing);
        } else {
            self.suspect_missing_segments(&missing);
        }
        Ok(())
    }

    /// Returns the offsets between the last batch of a damaged segment and the next segment, unless
    /// they are damaged themselves.
    fn gap_after_damaged(&self, segment: &Segment) -> Result<Option<Range<i64>>> {
        let damage = self.damage_in(segment);
        let Some((last, (size, end_offset))) = damage.last().zip(self.extent_of(segment)) else {
            return Ok(None);
        };

        let file = segment.open_log()?;
        let mut walk = segment.walk_headers(&file, 0, size, &damage);
        let mut start = last.next_offset;
        while let Some(next) = walk.next_header() {
            let batch = next.map_err(|error| segment.walk_failed(error))?.batch;
            start = start.max(batch.next_offset());
        }
        Ok((start < end_offset).then_some(start..end_offset))
    }

    /// Suspects the offsets that startup has found `missing` between segments, unless compaction or
    /// known damage explains them.
    pub(super) fn suspect_missing_segments(&self, missing: &[Range<i64>]) {
        let damaged_ranges = self.damaged_ranges();
        let local_offsets = self.local_start_offset()..self.log_end_offset();

        for gap in missing {
            let is_compacted = self.may_have_compacted(gap.start);
            let is_damaged = damaged_ranges
                .iter()
                .any(|range| range.next_offset == gap.end);
            // A gap whose last offset is outside the local log no longer matters.
            if is_compacted || is_damaged || !local_offsets.contains(&(gap.end - 1)) {
                continue;
            }

            tracing::warn!(
                partition = %self.topic_partition(),
                offsets = ?gap,
                "log has an offset gap between two segments"
            );
            self.suspect_offset_gap(gap.clone());
        }
    }

    /// Passes a suspected gap to the repair, unless the log has changed there. Returns whether it
    /// has become a damaged range, which only a gap between two segments can. Blocks.
    pub fn confirm_gap(&self, gap: &Range<i64>) -> Result<bool> {
        let _writer = self.lock_writer();
        let segments = self.segments();

        let Some(segment) = segments.get(index_of(&segments, gap.end - 1)) else {
            return Ok(false);
        };
        let Some((size, end_offset)) = self.extent_of(segment) else {
            return Ok(false);
        };
        if gap.end < end_offset {
            self.request_rewrite(gap.clone());
            return Ok(false);
        }

        let mut in_segment = self.damage_in(segment);
        let is_known = in_segment
            .iter()
            .any(|range| range.next_offset == end_offset);
        if is_known {
            return Ok(false);
        }

        let missing = segment.next_offset()?..end_offset;
        if missing.is_empty() || missing.end != gap.end {
            return Ok(false);
        }

        // The range has offsets but no bytes, and lies at the end of the file. It may have had the
        // marker of any earlier transaction.
        in_segment.push(DamagedRange {
            first_undecided_offset: self.log_start_offset().min(missing.start),
            ..damaged(segment, size..size, missing)
        });
        let mut damaged_ranges = self.damage.ranges().to_vec();
        merge(&mut damaged_ranges, segment, in_segment);
        self.set_damaged_ranges(damaged_ranges);

        // Startup may have built the producer state across the gap.
        self.record_skipped_damage();
        Ok(true)
    }

    /// Returns the gaps that [`Log::suspect_offset_gap`] has received, in ascending order.
    pub fn suspected_gaps(&self) -> Vec<Range<i64>> {
        self.gaps.suspected()
    }

    /// Forgets the suspected gaps that the repair has `examined`.
    pub fn clear_suspected_gaps(&self, examined: &[Range<i64>]) {
        self.gaps.clear_suspected(examined);
    }

    /// Returns whether a cleaner may have removed records from `offset` on, in this log or in the
    /// one that it was copied from. Damaged ranges and suspected gaps do not count. Reads all later
    /// batch headers, and blocks.
    pub fn is_compacted_from(&self, offset: i64) -> Result<bool> {
        if self.may_have_compacted(offset) {
            return Ok(true);
        }

        let mut explained_ends: Vec<_> = self.suspected_gaps().iter().map(|gap| gap.end).collect();
        explained_ends.extend(self.damage.ranges().iter().map(|range| range.next_offset));
        let is_new_gap = |gap: Range<i64>| !gap.is_empty() && !explained_ends.contains(&gap.end);

        let segments = self.segments();
        let mut expected = offset.max(self.local_start_offset());
        for segment in segments.iter().skip(index_of(&segments, expected)) {
            let Some((size, end_offset)) = self.extent_of(segment) else {
                continue;
            };
            let file = segment.open_log()?;
            let mut walk = segment.walk_headers(&file, 0, size, &self.damage_in(segment));

            while let Some(next) = walk.next_header() {
                let batch = next.map_err(|error| segment.walk_failed(error))?.batch;
                // The header of a compressed message set of magic 0 or 1 has no first offset.
                if let AnyBatch::Current(header) = batch
                    && batch.next_offset() > expected
                    && (batch.is_compacted() || is_new_gap(expected..header.base_offset))
                {
                    return Ok(true);
                }
                expected = expected.max(batch.next_offset());
            }

            if is_new_gap(expected..end_offset) {
                return Ok(true);
            }
            expected = expected.max(end_offset);
        }
        Ok(false)
    }
}

/// Returns whether a file is open, but has no name any more.
fn is_unlinked(file: &LazyFile) -> bool {
    let Ok(open) = file.open(Blocking::Forbidden) else {
        return false;
    };
    open.metadata().is_ok_and(|metadata| metadata.nlink() == 0)
}

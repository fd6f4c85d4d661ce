//! Segments whose offsets overlap (`docs/developing/repair.md`).
//!
//! A copy of a log directory that deletes nothing, such as two passes of rsync, brings back
//! segments that compaction has merged or a truncation has removed. An earlier segment then
//! continues beyond their base offsets. Apache Kafka serves a consumer that segment up to its end,
//! and then the segment that contains the next offset. Startup arranges the files so that the log
//! has exactly these batches. It moves the covered files to the *quarantine*, a directory from
//! which an operator can recover their records.
//!
//! ```text
//! segment 0     [0 ............ 150)              overlaps the next two
//! segment 100           [100 120)                 covered
//! segment 120                [120 ....... 200)    covered; 150..200 is its remainder
//! ```
//! A segment is *covered* if it starts before the end of an earlier one. The *remainder* of the
//! last covered segment is copied to a new segment.
//!
//! The offset of a batch has no checksum, so one batch with a later offset does not prove an
//! overlap. An index, the previous batch or a copy in a later segment must *confirm* it.

#![deny(clippy::indexing_slicing)]

use std::hash::Hasher;
use std::ops::Range;
use std::sync::Arc;

use ottla_base::Uuid;
use siphasher::sip::SipHasher13;

use super::scan::Scan;
use crate::batch::AnyBatch;
use crate::batch::header::NO_LEADER_EPOCH;
use crate::batch_iter::{BatchIter, PositionedBatch};
use crate::disk::with_suffix;
use crate::error::Result;
use crate::names::{DELETED_SUFFIX, FileKind};
use crate::partition_dir::PartitionDir;
use crate::quarantine::{Quarantine, Reason};
use crate::reads::Blocking;
use crate::segment::{OFFSET_SPAN_MAX, Segment, SegmentLimits, Segments, index_of};

/// Returns a hash of the base offsets and sizes of the segments, with which startup recognizes an
/// unchanged log.
pub(super) fn hash_of(topic_id: Uuid, segments: &Segments) -> i64 {
    let mut hasher = SipHasher13::new();
    hasher.write(topic_id.as_bytes());
    for segment in segments {
        hasher.write(&segment.base_offset().to_be_bytes());
        hasher.write(&segment.size_bytes().to_be_bytes());
    }
    hasher.finish().cast_signed()
}

/// Resolves the overlaps in the directory of one log.
pub(super) struct Overlaps<'a> {
    pub dir: &'a Arc<PartitionDir>,
    pub quarantine: Quarantine<'a>,
    pub limits: SegmentLimits,
    /// Whether the log is not known to be compacted.
    pub is_uncompacted: bool,
    pub now_ms: i64,
}

impl Overlaps<'_> {
    /// Removes the covered segments, and returns the offsets that are missing between the remaining
    /// ones. Reads the last batches of each segment but the active one. Can be interrupted and
    /// repeated.
    pub fn resolve(&self, segments: &mut Segments) -> Result<Vec<Range<i64>>> {
        let mut missing = Vec::new();
        let mut index = 0;
        while let Some([segment, later @ ..]) = segments.get(index..) {
            let Some(next) = later.first() else {
                break;
            };
            let next_base = next.base_offset();

            if let Some(end) = self.confirmed_end(segment, later, next_base)? {
                if end > next_base {
                    let remaining = self.remove_covered(segment, end, later, &mut missing)?;
                    segments.truncate(index + 1);
                    segments.extend(remaining);
                    // Examine the same segment again, because a gap may follow it now.
                    continue;
                }
                if end < next_base {
                    missing.push(end..next_base);
                }
            }

            segment.release();
            index += 1;
        }
        Ok(missing)
    }

    /// Returns the offset after the last batch, or `None` if the segment may be damaged.
    fn confirmed_end(
        &self,
        segment: &Segment,
        later: &[Arc<Segment>],
        next_base: i64,
    ) -> Result<Option<i64>> {
        match self.end_by_indexes_or_batches(segment, later, next_base) {
            Err(error) if error.is_damage() => Ok(None),
            end => end,
        }
    }

    /// Like [`Self::confirmed_end`], but damage may also be an error. Reads the complete segment
    /// only if the indexes do not confirm an overlap.
    fn end_by_indexes_or_batches(
        &self,
        segment: &Segment,
        later: &[Arc<Segment>],
        next_base: i64,
    ) -> Result<Option<i64>> {
        match segment.next_offset() {
            // Either there is no overlap, or an index confirms it.
            Ok(end) if end <= next_base || segment.indexes_refer_to(next_base, end)? => {
                Ok(Some(end))
            }
            Err(error) if !error.is_damage() => Err(error),
            // The indexes may be missing, or belong to an earlier version of the file.
            _ => self.end_by_batches(segment, later, next_base),
        }
    }

    /// Verifies all batches. An offset from `next_base` on counts if the previous batch or a later
    /// segment confirms it.
    fn end_by_batches(
        &self,
        segment: &Segment,
        later: &[Arc<Segment>],
        next_base: i64,
    ) -> Result<Option<i64>> {
        let file = segment.open_log()?;
        let mut walk = BatchIter::batches(&file, 0, segment.size_bytes());

        let mut end = segment.base_offset();
        // The latest batch, if only its own offset field says that it reaches the next segment.
        let mut unconfirmed = None;
        while let Some(next) = walk.next_complete() {
            let (positioned, _) = next.map_err(|error| segment.walk_failed(error))?;
            let first = positioned.first_offset();
            let last = positioned.batch.last_offset();
            // The offsets decrease, or are too far from the base offset for one segment, so one is
            // damaged.
            if first < end || last - segment.base_offset() > OFFSET_SPAN_MAX {
                return Ok(None);
            }

            // A batch that skips offsets to reach the next segment may only have a damaged offset.
            // A further batch in the right order confirms it.
            let follows_gap = first > end;
            let crosses_next_base = end <= next_base && next_base <= last;
            unconfirmed = (follows_gap && crosses_next_base).then_some(positioned);
            end = positioned.batch.next_offset();
        }

        // Only the last batch can remain unconfirmed. Its jump is real if compaction has merged it
        // into this segment, and a later segment then has its original.
        let is_confirmed = match unconfirmed {
            Some(last) => !self.is_uncompacted && has_original(later, &last)?,
            None => true,
        };
        Ok(is_confirmed.then_some(end))
    }

    /// Moves the `later` segments that start before `end` to the quarantine, and those that the
    /// same truncation has removed. Returns the remaining ones, after a new segment with the
    /// covered batches from `end` on. A gap before those batches is added to `missing`.
    fn remove_covered(
        &self,
        segment: &Segment,
        end: i64,
        later: &[Arc<Segment>],
        missing: &mut Vec<Range<i64>>,
    ) -> Result<Segments> {
        let covered_count = later.partition_point(|later| later.base_offset() < end);
        let (covered, rest) = later.split_at(covered_count);

        let epoch = last_epoch(segment, end)?;
        let truncated_epochs = truncated_epochs(segment, covered, epoch)?;
        let (truncated, mut remaining) = partition_by_first_epoch(rest, &truncated_epochs)?;

        let removed = || covered.iter().chain(&truncated);
        let bases: Vec<i64> = removed().map(|removed| removed.base_offset()).collect();
        tracing::warn!(
            segment = %segment.log().path().display(),
            end_offset = end,
            covered = ?bases,
            "segment overlaps later ones, probably after a copy of the log directory; moving them \
             to the quarantine"
        );
        let paths = removed().map(|removed| removed.log().path());
        self.quarantine.link(Reason::Overlap, paths)?;

        // Remove the truncated segments before the covered ones. After a crash in between, the next
        // start needs the covered segments to find the divergence again.
        self.remove(&truncated)?;

        let has_segment_at_end = remaining
            .first()
            .is_some_and(|next| next.base_offset() <= end);
        if !has_segment_at_end
            && let Some(last) = covered.last()
            && let Some(remainder) = self.keep_remainder(last, end, epoch, missing)?
        {
            remaining.insert(0, remainder);
        }

        self.remove(covered)?;
        Ok(remaining)
    }

    /// Copies the batches of a covered segment from the offset `end` on to a new segment, and adds
    /// a gap before them to `missing`. Returns `None` if no batch continues the log, which ends in
    /// `epoch` there, or if the disk is full.
    fn keep_remainder(
        &self,
        covered: &Segment,
        end: i64,
        epoch: i32,
        missing: &mut Vec<Range<i64>>,
    ) -> Result<Option<Arc<Segment>>> {
        let Some(first) = first_intact(covered, end)? else {
            return Ok(None);
        };
        // If the batch has an earlier epoch than the log at `end`, it is not a continuation, but
        // left from before a truncation.
        if first.batch.leader_epoch() < epoch {
            return Ok(None);
        }

        let remainder = match self.copy_remainder(covered, first.position, end) {
            Err(error) if error.is_disk_full() => {
                tracing::warn!(
                    segment = %covered.log().path().display(),
                    offset = end,
                    "disk is full; the later batches of an overlapping segment are missing from \
                     the log"
                );
                return Ok(None);
            }
            copied => copied?,
        };

        if end < first.first_offset() {
            missing.push(end..first.first_offset());
        }
        Ok(Some(remainder))
    }

    /// Deletes the files of the segments, and syncs the directory.
    fn remove(&self, segments: &[Arc<Segment>]) -> Result<()> {
        for segment in segments {
            // Indexes without their `.log` file would count as damage after a crash.
            for kind in [
                FileKind::TxnIndex,
                FileKind::TimeIndex,
                FileKind::OffsetIndex,
                FileKind::Log,
            ] {
                let path = self.dir.file(kind, segment.base_offset());
                self.dir.disk.remove(&path)?;
            }
        }

        self.dir.disk.sync_dir(&self.dir.path())
    }

    /// Copies the bytes from `position` on to a new segment at `base`.
    fn copy_remainder(&self, covered: &Segment, position: u64, base: i64) -> Result<Arc<Segment>> {
        let disk = &self.dir.disk;
        let path = self.dir.file(FileKind::Log, base);

        // After a crash, both Ottla and Apache Kafka remove files with this suffix.
        let temporary = with_suffix(&path, DELETED_SUFFIX);
        disk.write_copy(&*covered.open_log()?, position, &temporary)?;
        disk.rename(&temporary, &path)?;
        disk.sync_dir(&self.dir.path())?;

        let exists = |kind| self.dir.file(kind, base).exists();
        let remainder = Segment::open(self.dir, base, self.limits, self.now_ms, exists);
        Ok(Arc::new(remainder))
    }
}

/// Returns the segments whose first batch has one of the `epochs`, and the others.
fn partition_by_first_epoch(
    segments: &[Arc<Segment>],
    epochs: &Range<i32>,
) -> Result<(Segments, Segments)> {
    let mut matching = Vec::new();
    let mut others = Vec::new();
    for segment in segments {
        let is_matching = !epochs.is_empty()
            && find(segment, segment.base_offset())?
                .is_some_and(|first| epochs.contains(&first.batch.leader_epoch()));
        segment.release();

        if is_matching {
            matching.push(Arc::clone(segment));
        } else {
            others.push(Arc::clone(segment));
        }
    }
    Ok((matching, others))
}

/// Returns the first intact batch from `offset` on. Reads the complete segment.
fn first_intact(segment: &Segment, offset: i64) -> Result<Option<PositionedBatch>> {
    let scan = Scan {
        segment,
        size: segment.size_bytes(),
        end_offset: None,
        is_uncompacted: false,
    };
    let scanned = scan.run()?;

    let file = segment.open_log()?;
    let mut walk =
        BatchIter::headers(&file, 0, scanned.end.position).skipping_damage(scanned.damaged_ranges);
    while let Some(next) = walk.next_header() {
        let next = next.map_err(|error| segment.walk_failed(error))?;
        if next.first_offset() >= offset {
            return Ok(Some(next));
        }
    }
    Ok(None)
}

/// Returns the leader epochs whose segments a truncation had removed before the copy brought them
/// back. `final_epoch` is the epoch in which `segment` ends.
///
/// Suppose that a follower had segments of epochs 3 and 4, truncated them, and then appended
/// batches of epoch 5 to `segment`. A covered segment has epoch 3 where `segment` has epoch 5, and
/// the result is `3..5`.
///
/// Without such a divergence, the range is empty. A lower epoch alone proves nothing, because
/// epochs also decrease after a restore of older metadata.
fn truncated_epochs(
    segment: &Segment,
    covered: &[Arc<Segment>],
    final_epoch: i32,
) -> Result<Range<i32>> {
    for candidate in covered {
        if let Some(first_epoch) = first_epoch_if_diverged(candidate, segment)? {
            return Ok(first_epoch..final_epoch);
        }
    }
    Ok(final_epoch..final_epoch)
}

/// Returns the first leader epoch of `covered`, if it and `covering` have different epochs at the
/// same offset.
fn first_epoch_if_diverged(covered: &Segment, covering: &Segment) -> Result<Option<i32>> {
    let Some(first) = find(covered, covered.base_offset())? else {
        return Ok(None);
    };

    // Compaction may have removed batches from either segment, and `find` then returns a later one.
    // So look up the offset in both directions, and compare the epochs only if the batches overlap.
    let Some(in_covering) = find(covering, first.first_offset())? else {
        return Ok(None);
    };
    let Some(in_covered) = find(covered, in_covering.first_offset())? else {
        return Ok(None);
    };

    let batches_overlap = in_covered.first_offset() <= in_covering.batch.last_offset();
    let epochs_differ = in_covered.batch.leader_epoch() != in_covering.batch.leader_epoch();
    Ok((batches_overlap && epochs_differ).then_some(first.batch.leader_epoch()))
}

/// Returns the leader epoch of the batch that ends at `end`, or −1 if it cannot be found.
fn last_epoch(segment: &Segment, end: i64) -> Result<i32> {
    let last = find(segment, end - 1)?;
    Ok(last.map_or(NO_LEADER_EPOCH, |last| last.batch.leader_epoch()))
}

/// Returns whether one of `segments` has the batch, or the batch from which compaction has made it.
fn has_original(segments: &[Arc<Segment>], compacted: &PositionedBatch) -> Result<bool> {
    let offset = compacted.first_offset();
    let Some(segment) = segments.get(index_of(segments, offset)) else {
        return Ok(false);
    };
    let Some(candidate) = find(segment, offset)? else {
        return Ok(false);
    };

    match (candidate.batch, compacted.batch) {
        (AnyBatch::Current(original), AnyBatch::Current(compacted)) => {
            // Compaction keeps the offsets of a batch. It changes the maximum timestamp only by
            // removing records.
            let has_same_offsets = original.base_offset == offset
                && original.last_offset_delta == compacted.last_offset_delta;
            let has_matching_records = original.max_timestamp == compacted.max_timestamp
                || original.record_count > compacted.record_count;
            Ok(has_same_offsets && has_matching_records)
        }
        _ => Ok(false),
    }
}

/// Like [`Segment::find`], in the whole segment. Returns `None` for damage.
fn find(segment: &Segment, offset: i64) -> Result<Option<PositionedBatch>> {
    match segment.find(offset, segment.size_bytes(), &[], Blocking::Allowed) {
        Err(error) if error.is_damage() => Ok(None),
        found => found,
    }
}

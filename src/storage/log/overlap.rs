//! Segments whose offsets overlap (decision 41).
//!
//! A copy of a log directory that deletes nothing, such as two passes of rsync, brings back segments that compaction has merged or a
//! truncation has removed. An earlier segment then continues beyond their base offsets. Apache Kafka serves a consumer that segment up
//! to its end, and then the segment that contains the next offset. Startup arranges the files so that the log has exactly these
//! batches, and moves the covered files to the quarantine.
//!
//! The offset of a batch has no checksum, so one batch with a later offset does not prove an overlap.

#![deny(clippy::indexing_slicing)]

use std::ops::Range;
use std::sync::Arc;

use super::Segments;
use super::read::index_of;
use crate::batch::AnyBatch;
use crate::batch_iter::{BatchIter, PositionedBatch};
use crate::disk::with_suffix;
use crate::error::Result;
use crate::names::{DELETED_SUFFIX, FileKind};
use crate::partition_dir::PartitionDir;
use crate::quarantine::{Quarantine, Reason};
use crate::reads::Blocking;
use crate::segment::{OFFSET_SPAN_MAX, Segment, SegmentLimits};

pub(super) struct Overlaps<'a> {
    pub dir: &'a Arc<PartitionDir>,
    pub quarantine: Quarantine<'a>,
    pub limits: SegmentLimits,
    /// Whether the log is not known to be compacted.
    pub is_gapless: bool,
    pub now_ms: i64,
}

impl Overlaps<'_> {
    /// Removes the covered segments, and returns the offsets that are missing between the remaining ones. Reads the last batches of
    /// each segment but the active one. Can be interrupted and repeated.
    pub fn resolve(&self, segments: &mut Segments) -> Result<Vec<Range<i64>>> {
        let (mut index, mut missing) = (0, Vec::new());
        while let Some([segment, later @ ..]) = segments.get(index..)
            && let Some(next_base) = later.first().map(|next| next.base_offset())
        {
            let end = self.confirmed_end(segment, later, next_base)?;
            let covered = later.partition_point(|later| later.base_offset() < end.unwrap_or(0));
            let remainder = match end {
                Some(end) if end > next_base => self.remove_covered(segment, end, later, covered)?,
                Some(end) if end < next_base => {
                    missing.push(end..next_base);
                    None
                }
                _ => None,
            };
            segment.release();
            index += 1;
            segments.splice(index..index + covered, remainder);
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
        let confirm = || match segment.next_offset() {
            Ok(end) if end <= next_base || segment.indexes_refer_to(next_base, end)? => Ok(Some(end)),
            Err(error) if !error.is_damage() => Err(error),
            // The indexes may be missing, or belong to an earlier version of the file.
            _ => self.end_by_batches(segment, later, next_base),
        };
        confirm().or_else(|error| if error.is_damage() { Ok(None) } else { Err(error) })
    }

    /// Verifies all batches. An offset from `next_base` on counts if the previous batch or a later segment confirms it.
    fn end_by_batches(
        &self,
        segment: &Segment,
        later: &[Arc<Segment>],
        next_base: i64,
    ) -> Result<Option<i64>> {
        let file = segment.open_log()?;
        let mut walk = BatchIter::batches(&file, 0, segment.size_bytes());
        let (mut end, mut unconfirmed) = (segment.base_offset(), None);
        while let Some(next) = walk.next_complete() {
            let (positioned, _) = next.map_err(|error| segment.walk_failed(error))?;
            let (first, last) = (positioned.first_offset(), positioned.batch.last_offset());
            if first < end || last - segment.base_offset() > OFFSET_SPAN_MAX {
                return Ok(None);
            }
            unconfirmed = (last >= next_base && first > end && end <= next_base).then_some(positioned);
            end = positioned.batch.next_offset();
        }
        let is_confirmed = match unconfirmed {
            Some(last) => !self.is_gapless && has_original(later, &last)?,
            None => true,
        };
        Ok(is_confirmed.then_some(end))
    }

    /// Moves the first `covered` of the `later` segments to the quarantine. Returns a new segment with their batches from `end` on.
    fn remove_covered(
        &self,
        segment: &Segment,
        end: i64,
        later: &[Arc<Segment>],
        covered: usize,
    ) -> Result<Option<Arc<Segment>>> {
        let (covered, rest) = later.split_at_checked(covered).unwrap_or((later, &[]));
        let bases: Vec<i64> = covered.iter().map(|covered| covered.base_offset()).collect();
        tracing::warn!(segment = %segment.log().path().display(), end_offset = end, covered = ?bases,
            "segment overlaps later ones, probably after a copy of the log directory; moving them to the quarantine");
        let paths = covered.iter().map(|covered| covered.log().path());
        self.quarantine.link(Reason::Overlap, paths)?;
        let remainder = match covered.last() {
            Some(last) if rest.first().is_none_or(|next| next.base_offset() > end) => {
                let epoch = last_epoch(segment, end)?;
                self.copy_remainder(last, end, epoch)?
            }
            _ => None,
        };
        for covered in covered {
            // Indexes without their `.log` file would count as damage after a crash.
            for kind in [
                FileKind::TxnIndex,
                FileKind::TimeIndex,
                FileKind::OffsetIndex,
                FileKind::Log,
            ] {
                self.dir
                    .disk
                    .remove(&self.dir.file(kind, covered.base_offset()))?;
            }
        }
        self.dir.disk.sync_dir(&self.dir.path())?;
        Ok(remainder)
    }

    /// Copies the batches from `base` on to a new segment, unless they are from before `epoch`: a truncation has then removed them.
    fn copy_remainder(&self, covered: &Segment, base: i64, epoch: i32) -> Result<Option<Arc<Segment>>> {
        let file = covered.open_log()?;
        let mut walk = BatchIter::headers(&file, 0, covered.size_bytes());
        let mut batches = std::iter::from_fn(|| walk.next_header()?.ok());
        let first = batches.find(|batch| batch.first_offset() >= base);
        let Some(first) = first.filter(|first| first.batch.leader_epoch() >= epoch) else {
            return Ok(None);
        };
        let (disk, path) = (&self.dir.disk, self.dir.file(FileKind::Log, base));
        // After a crash, both Ottla and Apache Kafka remove files with this suffix.
        let temporary = with_suffix(&path, DELETED_SUFFIX);
        disk.write_copy(&file, first.position, &temporary)?;
        disk.rename(&temporary, &path)?;
        disk.sync_dir(&self.dir.path())?;
        let exists = |kind| self.dir.file(kind, base).exists();
        let remainder = Segment::open(self.dir, base, self.limits, self.now_ms, exists);
        Ok(Some(Arc::new(remainder)))
    }
}

/// Returns the leader epoch of the batch that ends at `end`, or −1 if it cannot be found.
fn last_epoch(segment: &Segment, end: i64) -> Result<i32> {
    let last = find(segment, end - 1)?;
    Ok(last.map_or(-1, |last| last.batch.leader_epoch()))
}

/// Returns whether one of `segments` has the batch, or the batch from which compaction has made it.
fn has_original(segments: &[Arc<Segment>], compacted: &PositionedBatch) -> Result<bool> {
    let offset = compacted.first_offset();
    let segment = segments.get(index_of(segments, offset));
    let found = segment.map_or(Ok(None), |segment| find(segment, offset))?;
    Ok(match (found.map(|found| found.batch), compacted.batch) {
        (Some(AnyBatch::Current(original)), AnyBatch::Current(compacted)) => {
            (original.base_offset, original.last_offset_delta) == (offset, compacted.last_offset_delta)
                && (original.max_timestamp == compacted.max_timestamp
                    || original.record_count > compacted.record_count)
        }
        _ => false,
    })
}

fn find(segment: &Segment, offset: i64) -> Result<Option<PositionedBatch>> {
    match segment.find(offset, segment.size_bytes(), &[], Blocking::Allowed) {
        Err(error) if error.is_damage() => Ok(None),
        found => found,
    }
}

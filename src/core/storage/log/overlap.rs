//! Segments whose offsets overlap (decision 41).
//!
//! A copy of a log directory that deletes nothing, such as two passes of rsync, brings back
//! segments that compaction has merged or a truncation has removed. An earlier segment then
//! continues beyond their base offsets. Apache Kafka serves a consumer that segment up to its end,
//! and then the segment that contains the next offset. Startup arranges the files so that the log
//! has exactly these batches, and moves the covered files to the quarantine.
//!
//! The offset of a batch has no checksum, so one batch with a later offset does not prove an
//! overlap.

#![deny(clippy::indexing_slicing)]

use std::hash::Hasher;
use std::ops::Range;
use std::sync::Arc;

use ottla_base::Uuid;
use siphasher::sip::SipHasher13;

use super::scan::Scan;
use crate::batch::AnyBatch;
use crate::batch_iter::{BatchIter, PositionedBatch};
use crate::disk::with_suffix;
use crate::error::Result;
use crate::names::{DELETED_SUFFIX, FileKind};
use crate::partition_dir::PartitionDir;
use crate::quarantine::{Quarantine, Reason};
use crate::reads::Blocking;
use crate::segment::{OFFSET_SPAN_MAX, Segment, SegmentLimits, Segments, index_of};

pub(super) fn hash_of(topic_id: Uuid, segments: &Segments) -> i64 {
    let mut hasher = SipHasher13::new();
    hasher.write(topic_id.as_bytes());
    for segment in segments {
        hasher.write(&segment.base_offset().to_be_bytes());
        hasher.write(&segment.size_bytes().to_be_bytes());
    }
    hasher.finish().cast_signed()
}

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
        let (mut index, mut missing) = (0, Vec::new());
        while let Some([segment, later @ ..]) = segments.get(index..)
            && let Some(next_base) = later.first().map(|next| next.base_offset())
        {
            match self.confirmed_end(segment, later, next_base)? {
                Some(end) if end > next_base => {
                    let remaining = self.remove_covered(segment, end, later, &mut missing)?;
                    segments.splice(index + 1.., remaining);
                    // A gap may follow the segment now.
                    continue;
                }
                Some(end) if end < next_base => missing.push(end..next_base),
                _ => {}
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
        let confirm = || match segment.next_offset() {
            Ok(end) if end <= next_base || segment.indexes_refer_to(next_base, end)? => {
                Ok(Some(end))
            }
            Err(error) if !error.is_damage() => Err(error),
            // The indexes may be missing, or belong to an earlier version of the file.
            _ => self.end_by_batches(segment, later, next_base),
        };
        confirm().or_else(|error| {
            if error.is_damage() {
                Ok(None)
            } else {
                Err(error)
            }
        })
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
        let (mut end, mut unconfirmed) = (segment.base_offset(), None);
        while let Some(next) = walk.next_complete() {
            let (positioned, _) = next.map_err(|error| segment.walk_failed(error))?;
            let (first, last) = (positioned.first_offset(), positioned.batch.last_offset());
            if first < end || last - segment.base_offset() > OFFSET_SPAN_MAX {
                return Ok(None);
            }
            unconfirmed =
                (last >= next_base && first > end && end <= next_base).then_some(positioned);
            end = positioned.batch.next_offset();
        }
        let is_confirmed = match unconfirmed {
            Some(last) => !self.is_uncompacted && has_original(later, &last)?,
            None => true,
        };
        Ok(is_confirmed.then_some(end))
    }

    /// Moves the `later` segments that start before `end` to the quarantine, and those that the
    /// same truncation has removed. Returns the remaining ones, after a new segment with the
    /// covered batches from `end` on.
    fn remove_covered(
        &self,
        segment: &Segment,
        end: i64,
        later: &[Arc<Segment>],
        missing: &mut Vec<Range<i64>>,
    ) -> Result<Segments> {
        let (covered, rest) =
            later.split_at(later.partition_point(|later| later.base_offset() < end));
        let epoch = last_epoch(segment, end)?;
        // The epochs of a log also decrease after a restore of older metadata, so a lower one alone
        // proves nothing.
        let truncated_epochs = diverged_epoch(segment, covered)?.unwrap_or(epoch)..epoch;
        let (mut truncated, mut remaining) = (Vec::new(), Vec::new());
        for later in rest.iter().cloned() {
            let is_truncated = !truncated_epochs.is_empty()
                && find(&later, later.base_offset())?
                    .is_some_and(|first| truncated_epochs.contains(&first.batch.leader_epoch()));
            later.release();
            if is_truncated {
                &mut truncated
            } else {
                &mut remaining
            }
            .push(later);
        }
        let removed = || covered.iter().chain(&truncated);
        let bases: Vec<i64> = removed().map(|removed| removed.base_offset()).collect();
        tracing::warn!(segment = %segment.log().path().display(), end_offset = end, covered = ?bases,
            "segment overlaps later ones, probably after a copy of the log directory; moving them \
             to the quarantine");
        self.quarantine.link(
            Reason::Overlap,
            removed().map(|removed| removed.log().path()),
        )?;
        // After a crash, only the covered segments identify these.
        self.remove(&truncated)?;
        if let Some(last) = covered.last()
            && remaining.first().is_none_or(|next| next.base_offset() > end)
            && let Some(first) = first_intact(last, end)?
            // A truncation has removed the batches of an earlier epoch.
            && first.batch.leader_epoch() >= epoch
        {
            match self.copy_remainder(last, first.position, end) {
                Ok(remainder) => {
                    missing.extend((end < first.first_offset()).then(|| end..first.first_offset()));
                    remaining.insert(0, remainder);
                }
                Err(error) if error.is_disk_full() => {
                    tracing::warn!(segment = %last.log().path().display(), offset = end,
                        "disk is full; the later batches of an overlapping segment are missing \
                         from the log");
                }
                Err(error) => return Err(error),
            }
        }
        self.remove(covered)?;
        Ok(remaining)
    }

    fn remove(&self, segments: &[Arc<Segment>]) -> Result<()> {
        for segment in segments {
            // Indexes without their `.log` file would count as damage after a crash.
            for kind in [
                FileKind::TxnIndex,
                FileKind::TimeIndex,
                FileKind::OffsetIndex,
                FileKind::Log,
            ] {
                self.dir
                    .disk
                    .remove(&self.dir.file(kind, segment.base_offset()))?;
            }
        }
        self.dir.disk.sync_dir(&self.dir.path())
    }

    /// Copies the bytes from `position` on to a new segment at `base`.
    fn copy_remainder(&self, covered: &Segment, position: u64, base: i64) -> Result<Arc<Segment>> {
        let (disk, path) = (&self.dir.disk, self.dir.file(FileKind::Log, base));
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

/// Returns the first intact batch from `offset` on. Reads the complete segment.
fn first_intact(segment: &Segment, offset: i64) -> Result<Option<PositionedBatch>> {
    let scan = Scan {
        segment,
        size: segment.size_bytes(),
        end_offset: None,
        is_uncompacted: false,
    };
    let (scanned, file) = (scan.run()?, segment.open_log()?);
    let mut walk =
        BatchIter::headers(&file, 0, scanned.end.0).skipping_damage(scanned.damaged_ranges);
    while let Some(next) = walk.next_header() {
        let next = next.map_err(|error| segment.walk_failed(error))?;
        if next.first_offset() >= offset {
            return Ok(Some(next));
        }
    }
    Ok(None)
}

/// Returns the first leader epoch of a covered segment, if `segment` has a batch of another epoch
/// at the same offset. A truncation has then removed the covered one.
fn diverged_epoch(segment: &Segment, covered: &[Arc<Segment>]) -> Result<Option<i32>> {
    for covered in covered {
        if let Some(old) = find(covered, covered.base_offset())?
            && let Some(new) = find(segment, old.first_offset())?
            && let Some(same_offset) = find(covered, new.first_offset())?
            && same_offset.first_offset() <= new.batch.last_offset()
            && same_offset.batch.leader_epoch() != new.batch.leader_epoch()
        {
            return Ok(Some(old.batch.leader_epoch()));
        }
    }
    Ok(None)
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
            (original.base_offset, original.last_offset_delta)
                == (offset, compacted.last_offset_delta)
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

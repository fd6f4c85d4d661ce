//! Repair of offsets that a log lacks although no batch is corrupt: missing first segments, and
//! offset gaps.
//!
//! Both can be harmless. An operator may have removed the first segments on purpose, and compaction
//! leaves gaps. A gap is therefore only *suspected*, and readers skip it. Only the records of
//! another replica prove that the offsets were lost (decision 41). Offsets that are recorded as
//! *damage* are different: readers stop there until they are repaired.
//!
//! These functions are steps of a `Round`, one attempt to repair a log. Its `sources` are the other
//! replicas. A step fails with `Stop::Waiting` if a replica that may have the records does not
//! respond, and a later round repeats it.

use std::ops::Range;

use ottla_storage::cleaner::CleanError;

use super::round::{Plan, Round, Stop};
use super::sources::{Found, Local, NO_FLOOR};

impl Round<'_> {
    /// Advances the log start offset to the first of the [missing first
    /// records](ottla_storage::Log::missing_start) that another replica has. The missing records
    /// from there on are then repaired like other damage.
    pub(super) fn confirm_start(&mut self) -> Result<(), Stop> {
        let Some(missing) = self.log.missing_start() else {
            return Ok(());
        };

        let start = self.first_available(missing.clone())?;
        let has_unavailable_records = start > missing.start;
        // An empty placeholder segment stands for the missing records. Once the log start offset
        // has passed all of them, `skip_missing_start` only removes that segment.
        let is_placeholder_obsolete = missing.is_empty();

        if has_unavailable_records || is_placeholder_obsolete {
            tracing::warn!(
                partition = %self.log.topic_partition(),
                offsets = ?missing.start..start,
                "first records are on no other replica; the log starts after them"
            );
            self.log
                .skip_missing_start(start, self.now_ms)
                .map_err(CleanError::from)?;
        }
        Ok(())
    }

    /// Fills the [suspected offset gaps](ottla_storage::Log::suspect_offset_gap) as far as the
    /// other replicas have their records, and then clears the suspicion.
    pub(super) fn fill_offset_gaps(&mut self) -> Result<(), Stop> {
        let Some(suspected) = self.log.suspected_gaps() else {
            return Ok(());
        };
        let first_suspected = *suspected.start();

        // The search for gaps reads the log, so it is skipped if no replica returns a batch for the
        // last known gap.
        let last_suspected = (*suspected.end()).max(self.log.local_start_offset());
        if self.has_first_batch(last_suspected..i64::MAX)? {
            self.fill_gaps_backwards(first_suspected)?;
        }

        // Once a segment is uploaded to remote storage, all replicas delete their records at its
        // offsets. If another replica has even a part of a gap, that part must be fetched before
        // the upload.
        if self.log.config().remote.is_some() && self.log.is_uncompacted() {
            self.record_gaps_as_damage(first_suspected)?;
        }

        self.log.clear_suspected_gaps(&suspected);
        Ok(())
    }

    /// Fills the gaps of one segment after the other, from the log end back to `first_suspected`.
    /// Stops at a gap for which the other replicas do not have every record.
    ///
    /// The order matters if the log is compacted. A gap that cannot be filled may have contained
    /// the tombstones or abort markers for the records of an earlier gap. Filling the earlier gap
    /// would then bring back deleted or aborted records.
    fn fill_gaps_backwards(&mut self, first_suspected: i64) -> Result<(), Stop> {
        let mut remaining = first_suspected..i64::MAX;

        while !remaining.is_empty() {
            let Some(gaps_span) = self.last_fillable_gaps(&remaining)? else {
                break;
            };
            remaining.end = gaps_span.start;

            let plan = Plan::Segment {
                damaged_ranges: Vec::new(),
                preferred: gaps_span.clone(),
            };
            self.rewrite(gaps_span, &plan)?;
        }
        Ok(())
    }

    /// Finds the last segment with gaps in `remaining`, and returns the offsets from its first to
    /// its last gap. Returns `None` if there is no such segment, or if its gaps must stay.
    fn last_fillable_gaps(&mut self, remaining: &Range<i64>) -> Result<Option<Range<i64>>, Stop> {
        // If the local cleaner has compacted these offsets, that explains their gaps.
        let cleaned_to = self.log.cleaned_to();
        if cleaned_to.is_some_and(|cleaned_to| cleaned_to > remaining.start) {
            return Ok(None);
        }

        let gaps = self
            .log
            .last_offset_gaps(remaining.clone())
            .map_err(CleanError::from)?;
        let (Some(first), Some(last)) = (gaps.first(), gaps.last()) else {
            return Ok(None);
        };

        // The previous rewrite has left a gap if the other replica has compacted these offsets in
        // the meantime. That gap cannot be filled.
        let is_left_by_previous_rewrite = last.end > remaining.end;
        if is_left_by_previous_rewrite {
            return Ok(None);
        }

        for gap in &gaps {
            if !self.has_every_record(gap.clone())? {
                return Ok(None);
            }
        }
        Ok(Some(first.start..last.end))
    }

    /// Records the gaps between segments from `start` on as damage, if another replica has any of
    /// their records.
    fn record_gaps_as_damage(&mut self, start: i64) -> Result<(), Stop> {
        let gaps = self
            .log
            .gaps_between_segments(start)
            .map_err(CleanError::from)?;
        for gap in gaps {
            if self.has_any_record(gap.clone())? {
                self.log
                    .record_gap_as_damage(gap)
                    .map_err(CleanError::from)?;
            }
        }
        Ok(())
    }

    /// Returns whether another replica has a record at one of `offsets`.
    fn has_any_record(&mut self, mut offsets: Range<i64>) -> Result<bool, Stop> {
        offsets.start = offsets.start.max(self.log.local_start_offset());

        while !offsets.is_empty() {
            offsets.start = match self.sources.find(offsets.clone(), NO_FLOOR, Local::Damaged) {
                // The other replicas have a gap here too, so continue after it.
                Found::Batches(copy) if copy.batches.is_empty() => copy.next_offset,
                Found::Batches(_) => return Ok(true),
                Found::Missing { next_offset } => self.first_available(next_offset..offsets.end)?,
                Found::Unavailable => return Err(Stop::Waiting),
            };
        }
        Ok(false)
    }

    /// Returns whether another replica has the first batch of the first segment that this log lacks
    /// completely, or of a suspected gap between two segments. A replica that does not respond
    /// counts as not having it.
    pub(super) fn finds_missing_segment(&mut self) -> bool {
        let Some(offsets) = self.log.missing_segment() else {
            return false;
        };
        self.has_first_batch(offsets).unwrap_or(false)
    }

    /// Returns whether the first response to a search for `offsets` contains a batch. An empty
    /// range needs no batch, so it counts as available.
    fn has_first_batch(&mut self, offsets: Range<i64>) -> Result<bool, Stop> {
        if offsets.is_empty() {
            return Ok(true);
        }

        match self.sources.find(offsets, NO_FLOOR, Local::Damaged) {
            Found::Batches(copy) => Ok(!copy.batches.is_empty()),
            Found::Missing { .. } => Ok(false),
            Found::Unavailable => Err(Stop::Waiting),
        }
    }

    /// Returns whether other replicas have a record at each of `offsets`.
    fn has_every_record(&mut self, mut offsets: Range<i64>) -> Result<bool, Stop> {
        while !offsets.is_empty() {
            match self.sources.find(offsets.clone(), NO_FLOOR, Local::Damaged) {
                // `is_compacted` means that the copy lacks some of the offsets.
                Found::Batches(copy) if !copy.is_compacted => offsets.start = copy.next_offset,
                Found::Batches(_) | Found::Missing { .. } => return Ok(false),
                Found::Unavailable => return Err(Stop::Waiting),
            }
        }
        Ok(true)
    }
}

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
use super::sources::{Found, Local};

/// Makes `Sources::find` accept a batch that starts before the requested offset. The searches here
/// only test whether records exist, so such an overlap does no harm.
const NO_FLOOR: i64 = i64::MIN;

impl Round<'_> {
    /// Advances the log start offset to the first of the [missing first
    /// records](ottla_storage::Log::missing_start) that another replica has. The missing records
    /// from there on are then repaired like other damage.
    pub(super) fn confirm_start(&mut self) -> Result<(), Stop> {
        let Some(missing) = self.log.missing_start() else {
            return Ok(());
        };

        // An empty placeholder segment stands for the missing records. If `missing` is empty, the
        // log start offset has already passed them, and the call below only removes that segment.
        let start = self.first_available(missing.clone())?;
        if start > missing.start || missing.is_empty() {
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

    /// Fills the [suspected offset gaps](ottla_storage::Log::suspect_offset_gap) from the log end
    /// backwards, and stops at a gap for which the other replicas do not have every record.
    ///
    /// The order matters if the log is compacted. A gap that cannot be filled may have contained
    /// the tombstones or abort markers for the records of an earlier gap. Filling the earlier gap
    /// would then bring back deleted or aborted records.
    pub(super) fn fill_offset_gaps(&mut self) -> Result<(), Stop> {
        let Some(suspected) = self.log.suspected_gaps() else {
            return Ok(());
        };
        let first_suspected = *suspected.start();

        // `end` is the offset below which gaps are still to be filled. It starts above all offsets,
        // and each rewrite lowers it. The search for gaps reads the log, so it is skipped if no
        // replica returns a batch for the last known gap: `i64::MIN` ends the loop at once.
        let last_suspected = (*suspected.end()).max(self.log.local_start_offset());
        let is_worth_searching = self.has_first_batch(last_suspected..i64::MAX)?;
        let mut end = if is_worth_searching {
            i64::MAX
        } else {
            i64::MIN
        };

        while end > first_suspected {
            // The cleaner has compacted this log up to `cleaned_to`, which explains the gaps there.
            let cleaned_to = self.log.cleaned_to();
            if cleaned_to.is_some_and(|cleaned_to| cleaned_to > first_suspected) {
                break;
            }

            let gaps = self
                .log
                .last_offset_gaps(first_suspected..end)
                .map_err(CleanError::from)?;
            let (Some(first), Some(last)) = (gaps.first(), gaps.last()) else {
                break;
            };

            // A gap beyond `end` is in the segment that was just rewritten: the other replica has
            // compacted it in the meantime. Stop there, as at any gap that cannot be filled.
            if last.end > end || !self.can_fill_gaps(&gaps)? {
                break;
            }

            // Rewrite the segment with the batches of another replica from its first to its last
            // gap.
            let preferred = first.start..last.end;
            let plan = Plan::Segment {
                damaged_ranges: Vec::new(),
                preferred: preferred.clone(),
            };
            end = preferred.start;
            self.rewrite(preferred, &plan)?;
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

    /// Returns whether the first response to a search for `offsets` contains a batch. True for an
    /// empty range.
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

    /// Returns whether other replicas have a record at each offset of `gaps`.
    fn can_fill_gaps(&mut self, gaps: &[Range<i64>]) -> Result<bool, Stop> {
        for gap in gaps {
            if !self.has_records(gap.clone())? {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Returns whether other replicas have a record at each of `offsets`.
    fn has_records(&mut self, mut offsets: Range<i64>) -> Result<bool, Stop> {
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

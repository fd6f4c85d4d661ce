//! A *round*: one attempt to repair all damaged segments of a log with the batches of other
//! replicas, its *sources*. A *damaged range* is a part of a segment whose batches are corrupt or
//! missing. The round blocks, and the caller sends its Fetch requests.
//!
//! A round first *surveys* a segment: it fetches the damaged offsets without writing them. If all
//! are available, it rewrites the segment: intact batches come from the local file, the others from
//! another replica. Offsets that no replica has are *lost*. They block the rewrite until their loss
//! is *accepted*, by an operator or because the records had not been synced before a crash.
//!
//! Compacted logs need more care, because replicas compact at different times:
//!
//! 1. This replica has a value at offset 10, and its tombstone at offset 20 is damaged.
//! 2. Another replica has compacted the value away, and later removed the expired tombstone.
//! 3. A repair that takes only offset 20 from that replica finds nothing there and keeps offset 10,
//!    so the deleted key returns.
//!
//! A missing abort marker exposes aborted records in the same way. For a compacted log, the round
//! therefore uses the first of these plans that is safe:
//!
//! - `Plan::Segment`, if the fetched batches have the size of the damaged bytes. Compaction has
//!   then removed nothing that this replica had.
//! - `Plan::OneReplica`, which takes all committed records from one other replica. That replica
//!   must have the latest value of each local key.
//! - `Plan::Combination`, which mixes the replicas, if no tombstone or marker can have expired.
//!   Otherwise, the range counts as lost until an operator accepts the risk.

use std::ops::Range;

use ottla_storage::batch::AnyBatch;
use ottla_storage::batch_iter::DamagedRange;
use ottla_storage::cleaner::CleanError;
use ottla_storage::log::Rewrite;
use ottla_storage::{Blocking, Log, ReadError};

use super::RepairCounts;
use super::latest_values::{LatestValues, first_timestamp_ms};
use super::sources::{Batches, Found, Local, NO_FLOOR, Sources, offsets_of};

/// Maximum number of steps of one search for the end of missing offsets. A replica that does not
/// report the end of its damage needs one for each offset. The next round continues the search.
pub(super) const SEARCH_STEPS_MAX: usize = 10_000;

/// An empty range: no intact batch is taken from another replica.
const NO_OFFSETS: Range<i64> = 0..0;

/// Results of earlier rounds that would be expensive to get again.
#[derive(Default)]
pub(super) struct Progress {
    pub version: ProgressVersion,
    /// Offsets that an unfinished search has found missing on all replicas. The search stopped
    /// after [`SEARCH_STEPS_MAX`] steps, and the next round continues at the end of the range.
    searched: Vec<Range<i64>>,
    oversized: Vec<OversizedSegment>,
    refused: Vec<RefusedLoss>,
}

impl Progress {
    /// Returns these results if they are valid for `version`, and otherwise empty ones.
    pub fn valid_for(self, version: ProgressVersion) -> Self {
        if self.version == version {
            return self;
        }
        Self {
            version,
            ..Self::default()
        }
    }
}

/// The state for which a [`Progress`] is valid.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct ProgressVersion {
    pub partition_epoch: i32,
    pub accepted_losses: usize,
}

/// A segment whose fetched batches did not fit on the disk.
struct OversizedSegment {
    offsets: Range<i64>,
    fetched_bytes: u64,
}

/// Lost offsets that a rewrite could not drop without the risk of exposing aborted records.
struct RefusedLoss {
    offsets: Range<i64>,
    /// The damage of the log at that time.
    damage: Vec<DamagedRange>,
}

/// Offsets that a round has left damaged, by reason.
#[derive(Debug, Default)]
pub(super) struct Outcome {
    /// Offsets of which no replica has an intact copy.
    pub lost: Vec<Range<i64>>,
    /// Whether a replica that may have the records did not respond, or the search for them is
    /// unfinished.
    pub is_waiting: bool,
    /// Whether a local file could not be read or written.
    pub has_failed: bool,
}

impl Outcome {
    /// Returns whether a prompt retry would end in the same way.
    pub fn needs_slow_retry(&self) -> bool {
        self.has_failed || (!self.lost.is_empty() && !self.is_waiting)
    }
}

/// The state of one attempt; see [`Round::run`].
pub(super) struct Round<'a> {
    pub log: &'a Log,
    pub sources: Sources<'a>,
    /// Offsets whose loss the operator has accepted, or that were not synced.
    pub accepted: &'a [Range<i64>],
    /// The part of `accepted` that comes from the operator. These offsets are dropped even if that
    /// may expose aborted records.
    pub accepted_by_operator: Vec<Range<i64>>,
    pub counts: &'a RepairCounts,
    pub now_ms: i64,
    pub progress: Progress,
    /// The latest local values of the keys that the source has not sent yet. Empty except during a
    /// rewrite with [`Plan::OneReplica`].
    pub unconfirmed: LatestValues,
}

/// Availability of a range of offsets on the other replicas.
#[derive(Default)]
struct Survey {
    /// Size of the available batches.
    bytes: u64,
    /// Whether compaction has removed records from the range.
    is_compacted: bool,
    /// Offsets that no replica has.
    lost: Vec<Range<i64>>,
    /// Whether the range has any offset from the log start offset on.
    has_offsets: bool,
    /// Timestamp of the first batch.
    first_ms: Option<i64>,
}

impl Survey {
    fn add(&mut self, copy: &Batches) {
        for (batch, bytes) in &copy.batches {
            self.bytes += bytes.len() as u64;
            self.first_ms.get_or_insert_with(|| batch.max_timestamp());
        }
        self.is_compacted |= copy.is_compacted;
    }

    /// Returns whether the batches can replace `range` without a difference in compaction, which
    /// is the case if they have the size of the damaged bytes.
    fn fits(&self, range: &DamagedRange) -> bool {
        if self.bytes == 0 {
            // No batches are expected if the offsets are lost or below the log start offset.
            // Otherwise, the other replicas have compacted the whole range away.
            !self.lost.is_empty() || !self.has_offsets
        } else {
            self.bytes == range.end - range.position
        }
    }
}

/// How the batches of other replicas compare with the damaged batches of a segment.
enum Copies {
    /// They are the batches that this replica had.
    Exact,
    /// They differ, usually because the replicas have compacted at different times.
    Different,
}

/// How the repair of one segment affects the rest of the round.
enum SegmentResult {
    /// The round has nothing more to do for the segment.
    Handled,
    /// The other replicas have compacted it differently, so it cannot be repaired on its own.
    CompactedDifferently,
    /// The survey has failed, so no rewrite may include the segment.
    Blocked,
}

/// Where a rewrite takes the batches that are not damaged. Damaged batches always come from other
/// replicas. `damaged_ranges` is the damage for which the plan was made.
#[derive(Clone, PartialEq)]
pub(super) enum Plan {
    /// From the local segment. The `preferred` offsets come from another replica if it has them.
    Segment {
        damaged_ranges: Vec<DamagedRange>,
        preferred: Range<i64>,
    },
    /// From the local segment, although the other replicas are compacted differently.
    Combination { damaged_ranges: Vec<DamagedRange> },
    /// From one other replica, which is the only entry of `Sources::replicas` meanwhile.
    OneReplica,
}

impl Plan {
    /// Returns whether the damage has changed since the plan was made.
    fn is_outdated(&self, current: &[DamagedRange]) -> bool {
        match self {
            Self::Segment { damaged_ranges, .. } | Self::Combination { damaged_ranges } => {
                damaged_ranges != current
            }
            Self::OneReplica => false,
        }
    }

    /// Returns the part of the `rewritten` offsets that is taken from another replica even if it is
    /// intact.
    fn preferred(&self, rewritten: &Range<i64>) -> Range<i64> {
        match self {
            Self::Segment { preferred, .. } => preferred.clone(),
            Self::Combination { .. } => NO_OFFSETS,
            Self::OneReplica => rewritten.clone(),
        }
    }
}

/// Reason why a segment stays damaged.
pub(super) enum Stop {
    /// A replica that may have the records has not responded, or the search is unfinished.
    Waiting,
    /// No usable replica has the records, and their loss is not accepted.
    Lost,
    /// The local rewrite has failed or was aborted.
    Local(CleanError),
}

impl From<CleanError> for Stop {
    fn from(error: CleanError) -> Self {
        Self::Local(error)
    }
}

impl Round<'_> {
    /// Repairs the start of the log, then the damaged segments, and finally the offset gaps.
    pub fn run(&mut self) -> Outcome {
        let mut outcome = Outcome::default();

        self.rescan_accepted_losses();
        self.repair_segments(&mut outcome);

        if self.log.damaged_ranges().is_empty() {
            let filled = self.fill_offset_gaps();
            self.add_to_outcome(filled, &mut outcome);
        }

        outcome
    }

    /// Scans the accepted losses once more before they are dropped, because the damage may have
    /// been a read error that has ended.
    fn rescan_accepted_losses(&self) {
        for offsets in self.accepted {
            if !self.needs_operator(offsets) {
                // A failed scan can be ignored, because the rewrite then fails too.
                drop(self.log.rescan(offsets.start));
            }
        }
    }

    /// Repairs each segment on its own where that is possible. The segments that the other replicas
    /// have compacted differently are then replaced together, as a *prefix* of the log.
    fn repair_segments(&mut self, outcome: &mut Outcome) {
        // The offsets below this one are in no blocked segment.
        let mut repairable_end = i64::MAX;

        // If the first segments are missing, an empty placeholder segment stands for them. It
        // cannot be repaired until the other replicas have confirmed where the log starts.
        let mut blocked_placeholder_end = None;
        if let Err(stop) = self.confirm_start() {
            repairable_end = self.log.local_start_offset();
            blocked_placeholder_end = self.log.missing_start().map(|missing| missing.end);
            self.add_to_outcome(Err(stop), outcome);
        }

        let mut compacted_end = None;
        for (segment, distrusted) in self.log.segments_to_repair() {
            if blocked_placeholder_end == Some(segment.end) {
                continue;
            }

            match self.repair_segment(&segment, distrusted.unwrap_or(NO_OFFSETS), outcome) {
                SegmentResult::Handled => {}
                SegmentResult::CompactedDifferently => compacted_end = Some(segment.end),
                SegmentResult::Blocked => repairable_end = repairable_end.min(segment.start),
            }
        }
        let Some(compacted_end) = compacted_end else {
            return;
        };

        // The prefix reaches at least to the high watermark. Even records that the local cleaner
        // has not reached may be compacted, if they were copied from another replica.
        let prefix_end = compacted_end.max(self.log.high_watermark());
        if prefix_end <= repairable_end {
            let repaired = self.rewrite_compacted(i64::MIN..prefix_end, &mut outcome.lost);
            self.add_to_outcome(repaired, outcome);
        }
    }

    /// Surveys a segment, and rewrites it with [`Plan::Segment`] if that is safe.
    ///
    /// The segment is damaged, or a check has requested its rewrite. `distrusted` has the offsets
    /// that are readable, but that such a check wants to be taken from another replica.
    fn repair_segment(
        &mut self,
        segment: &Range<i64>,
        distrusted: Range<i64>,
        outcome: &mut Outcome,
    ) -> SegmentResult {
        let damaged_ranges = self.damage_in(segment);
        let surveyed =
            self.survey_segment(segment, &damaged_ranges, &distrusted, &mut outcome.lost);
        let copies = match surveyed {
            Ok(copies) => copies,
            Err(stop) => {
                self.add_to_outcome(Err(stop), outcome);
                return SegmentResult::Blocked;
            }
        };

        // An earlier rewrite could not drop the lost offsets without exposing aborted records.
        // Another attempt would fail in the same way until the operator accepts that.
        if self.is_refused(segment, &outcome.lost) {
            return SegmentResult::Handled;
        }

        // Choose the readable offsets that are taken from another replica.
        let is_uncompacted = self.log.is_uncompacted();
        let preferred = match copies {
            Copies::Exact if is_uncompacted => distrusted,
            // A compacted log keeps its readable batches, so that it does not mix two states of
            // compaction.
            Copies::Exact => NO_OFFSETS,
            // Compaction cannot explain the difference, so the batches that surround the damage may
            // not be the original ones either.
            Copies::Different if is_uncompacted => segment.clone(),
            Copies::Different => return SegmentResult::CompactedDifferently,
        };

        let plan = Plan::Segment {
            damaged_ranges,
            preferred,
        };
        let repaired = self.rewrite(segment.clone(), &plan);
        self.add_to_outcome(repaired, outcome);
        SegmentResult::Handled
    }

    /// Adds the result of one step to the outcome. Lost offsets are already in it.
    fn add_to_outcome(&self, repaired: Result<(), Stop>, outcome: &mut Outcome) {
        match repaired {
            // An aborted rewrite is no failure: the log or its damage has changed, and the next
            // round starts from the new state.
            Ok(()) | Err(Stop::Lost | Stop::Local(CleanError::Aborted)) => {}
            Err(Stop::Waiting) => outcome.is_waiting = true,
            Err(Stop::Local(error)) => {
                // The rewrite may have hit damage that was unknown. The next round includes it.
                if let CleanError::Storage(cause) = &error {
                    let is_new_damage = self.log.record_new_damage(cause, Blocking::Allowed);
                    if matches!(is_new_damage, Ok(true)) {
                        return;
                    }
                }

                let partition = self.log.topic_partition();
                tracing::warn!(%partition, %error, "failed to rewrite a damaged segment");
                outcome.has_failed = true;
            }
        }
    }

    /// Fetches the damaged batches of a segment without writing them, and compares their size with
    /// the damage. Adds the offsets that no replica has to `lost`. Fails if such a loss is not
    /// accepted, or if the disk has no space for the batches.
    fn survey_segment(
        &mut self,
        segment: &Range<i64>,
        damaged_ranges: &[DamagedRange],
        distrusted: &Range<i64>,
        lost: &mut Vec<Range<i64>>,
    ) -> Result<Copies, Stop> {
        let offsets = segment.start.max(self.log.local_start_offset())..segment.end;
        self.retry_oversized(&offsets)?;

        let mut copies = Copies::Exact;
        let mut are_losses_accepted = true;
        let mut fetched_bytes = 0;
        for range in damaged_ranges {
            let survey = self.survey(offsets_of(range))?;
            fetched_bytes += survey.bytes;
            if !self.has_original_batches(&survey, range, segment.end) {
                copies = Copies::Different;
            }
            are_losses_accepted &= survey.lost.iter().all(|offsets| self.is_accepted(offsets));
            lost.extend(survey.lost);
        }

        // In a compacted log, any batch that replaces a readable one would mix two states of
        // compaction.
        if !distrusted.is_empty() && !self.log.is_uncompacted() {
            let survey = self.survey(distrusted.start..distrusted.end.min(segment.end))?;
            if survey.bytes > 0 {
                copies = Copies::Different;
            }
        }

        if !are_losses_accepted {
            return Err(Stop::Lost);
        }

        // Check the space for the fetched batches. The local size of the segment is no estimate,
        // because its file may be missing.
        if let Err(error) = self.log.disk().check_free_space(fetched_bytes) {
            self.progress.oversized.push(OversizedSegment {
                offsets,
                fetched_bytes,
            });
            return Err(Stop::Local(error.into()));
        }

        Ok(copies)
    }

    /// Removes the segment at `offsets` from the oversized ones. Fails instead if the disk still
    /// has no space for its batches, so that they are not fetched in vain.
    fn retry_oversized(&mut self, offsets: &Range<i64>) -> Result<(), Stop> {
        let oversized = &mut self.progress.oversized;
        if let Some(segment) = oversized.iter().find(|segment| segment.offsets == *offsets) {
            self.log
                .disk()
                .check_free_space(segment.fetched_bytes)
                .map_err(CleanError::from)?;
        }

        // Compare only the end, because the start advances with the log start offset.
        oversized.retain(|segment| segment.offsets.end != offsets.end);
        Ok(())
    }

    /// Returns whether the surveyed batches are the ones that this replica had in `range`.
    fn has_original_batches(
        &self,
        survey: &Survey,
        range: &DamagedRange,
        segment_end: i64,
    ) -> bool {
        if survey.fits(range) {
            return true;
        }

        // Damage at the end of a segment may be smaller than its batches were, for example if the
        // file was cut off. Without compaction, complete copies are the original batches whatever
        // their size.
        let is_at_segment_end = range.next_offset == segment_end;
        let is_complete_copy = survey.bytes > 0 && !survey.is_compacted;
        is_at_segment_end && is_complete_copy && self.log.is_uncompacted()
    }

    /// Returns whether all of `lost` may be dropped.
    fn is_accepted(&self, lost: &Range<i64>) -> bool {
        self.accepted
            .iter()
            .any(|accepted| accepted.start <= lost.start && lost.end <= accepted.end)
    }

    /// Returns whether the operator has accepted any part of `lost`.
    fn is_accepted_by_operator(&self, lost: &Range<i64>) -> bool {
        self.accepted_by_operator
            .iter()
            .any(|offsets| overlaps(offsets, lost))
    }

    /// Returns whether a rewrite has refused to drop `lost`, and the damage of the log has not
    /// changed since.
    fn needs_operator(&self, lost: &Range<i64>) -> bool {
        let current = self.log.damaged_ranges();
        let is_unchanged =
            |refused: &RefusedLoss| refused.offsets == *lost && refused.damage == *current;
        !self.is_accepted_by_operator(lost) && self.progress.refused.iter().any(is_unchanged)
    }

    /// Returns whether a rewrite of `segment` would stop at one of the `lost` ranges again.
    fn is_refused(&self, segment: &Range<i64>, lost: &[Range<i64>]) -> bool {
        lost.iter()
            .any(|lost| overlaps(segment, lost) && self.needs_operator(lost))
    }

    /// Returns whether a loss in one of `damaged_ranges` is accepted, by the operator or because
    /// the records were not synced.
    fn has_accepted_loss(&self, damaged_ranges: &[DamagedRange]) -> bool {
        let is_damaged = |accepted| {
            damaged_ranges
                .iter()
                .any(|range| overlaps(&offsets_of(range), accepted))
        };
        self.accepted.iter().any(is_damaged)
    }

    /// Returns the damaged ranges of the segments that start in `offsets`.
    fn damage_in(&self, offsets: &Range<i64>) -> Vec<DamagedRange> {
        let damaged_ranges = self.log.damaged_ranges();
        damaged_ranges
            .iter()
            .filter(|range| offsets.contains(&range.segment_base))
            .copied()
            .collect()
    }

    /// Repairs the segments of `prefix`, which the other replicas have compacted differently. Tries
    /// `Plan::OneReplica`, and then `Plan::Combination`.
    ///
    /// A replica is outdated if it is outside the ISR and its high watermark is below the end of
    /// `prefix`: it may have values whose tombstones it has not received. Adds to `lost` the
    /// offsets that only outdated replicas have, or all damaged offsets if neither plan is safe.
    fn rewrite_compacted(
        &mut self,
        prefix: Range<i64>,
        lost: &mut Vec<Range<i64>>,
    ) -> Result<(), Stop> {
        let oldest_ms = self.oldest_timestamp_ms(&prefix)?;
        let may_have_expired_tombstones = !self.is_recent(oldest_ms);

        // Exclude the outdated replicas from all following fetches.
        self.sources.high_watermark_min = Some(prefix.end);
        if may_have_expired_tombstones {
            // They stay excluded, so the batches that only they have are lost.
            self.check_no_further_losses(&prefix, lost)?;
        }

        match self.rewrite_from_one_replica(&prefix) {
            // No single replica can replace this one, so a combination is the last option.
            Err(Stop::Lost) => {}
            replaced => return replaced,
        }

        if may_have_expired_tombstones {
            self.combine_where_accepted(&prefix, lost)
        } else {
            self.combine_all_replicas()
        }
    }

    /// Surveys the damage in `prefix` again. Adds the losses that are not accepted to `lost`, and
    /// fails if there are any.
    fn check_no_further_losses(
        &mut self,
        prefix: &Range<i64>,
        lost: &mut Vec<Range<i64>>,
    ) -> Result<(), Stop> {
        let mut result = Ok(());
        for range in self.damage_in(prefix) {
            let survey = self.survey(offsets_of(&range))?;
            for offsets in survey.lost {
                if !self.is_accepted(&offsets) {
                    lost.push(offsets);
                    result = Err(Stop::Lost);
                }
            }
        }
        result
    }

    /// Rewrites each segment with [`Plan::Combination`]. No tombstone can have expired, so this is
    /// safe even with the batches of outdated replicas.
    fn combine_all_replicas(&mut self) -> Result<(), Stop> {
        self.sources.high_watermark_min = None;

        for (segment, _) in self.log.segments_to_repair() {
            let damaged_ranges = self.damage_in(&segment);
            self.rewrite(segment, &Plan::Combination { damaged_ranges })?;
        }
        Ok(())
    }

    /// Rewrites the segments with [`Plan::Combination`] that have no damage or an accepted loss.
    /// Adds the damage of the other segments in `prefix` to `lost`.
    fn combine_where_accepted(
        &mut self,
        prefix: &Range<i64>,
        lost: &mut Vec<Range<i64>>,
    ) -> Result<(), Stop> {
        for (segment, _) in self.log.segments_to_repair() {
            let damaged_ranges = self.damage_in(&segment);
            if damaged_ranges.is_empty() || self.has_accepted_loss(&damaged_ranges) {
                self.rewrite(segment, &Plan::Combination { damaged_ranges })?;
            } else if segment.start < prefix.end {
                // Report the damage as lost, so that an operator can accept the risk of a
                // combination.
                let damaged = damaged_ranges.iter().map(offsets_of);
                lost.extend(damaged.filter(|offsets| !offsets.is_empty()));
            }
        }
        Ok(())
    }

    /// Returns the oldest timestamp of the first intact batch, and of the first copy of each
    /// damaged range in `prefix`.
    fn oldest_timestamp_ms(&mut self, prefix: &Range<i64>) -> Result<i64, Stop> {
        let mut oldest_ms = first_timestamp_ms(self.log);
        for range in self.damage_in(prefix) {
            let survey = self.survey(offsets_of(&range))?;
            if let Some(first_ms) = survey.first_ms {
                oldest_ms = oldest_ms.min(first_ms);
            }
        }
        Ok(oldest_ms)
    }

    /// Tries each replica as the only source of `prefix`. Fails with [`Stop::Lost`] if none
    /// qualifies, unless the round must wait for an in-sync one.
    fn rewrite_from_one_replica(&mut self, prefix: &Range<i64>) -> Result<(), Stop> {
        let replicas = self.sources.replicas.clone();
        let mut is_waiting = false;

        for replica in &replicas {
            self.sources.replicas = vec![*replica];
            let replaced = self.rewrite(prefix.clone(), &Plan::OneReplica);
            self.sources.replicas.clone_from(&replicas);

            match replaced {
                Err(Stop::Waiting) => is_waiting |= replica.is_in_sync,
                Err(Stop::Lost) => {}
                Ok(()) | Err(Stop::Local(_)) => return replaced,
            }
        }

        Err(if is_waiting {
            Stop::Waiting
        } else {
            Stop::Lost
        })
    }

    /// Returns whether no tombstone or marker after a record with this timestamp can have expired
    /// on any replica.
    fn is_recent(&self, timestamp_ms: i64) -> bool {
        let delete_retention_ms = self.log.config().delete_retention_ms;
        timestamp_ms > self.now_ms.saturating_sub(delete_retention_ms)
    }

    /// Returns the latest local value of each key before `end`. The source of `Plan::OneReplica`
    /// must have each of them, or a later record of its key.
    ///
    /// Returns no values while this replica is catching up. The source may have removed a value
    /// because of a later record that this replica has not fetched, and that the rewrite does not
    /// read.
    fn values_to_confirm(&mut self, end: i64) -> Result<LatestValues, Stop> {
        if self.sources.is_catching_up() {
            return Ok(LatestValues::default());
        }

        LatestValues::read(self.log, end, self.now_ms).map_err(|error| match error {
            ReadError::Storage(error) => Stop::Local(error.into()),
            _ => Stop::Local(CleanError::Aborted),
        })
    }

    /// Rewrites the segments that contain `offsets`. Damaged offsets come from other replicas.
    pub(super) fn rewrite(&mut self, offsets: Range<i64>, plan: &Plan) -> Result<(), Stop> {
        let mut rewrite = self.log.rewrite(offsets, self.now_ms)?;
        let offsets = rewrite.offsets();
        let damaged_ranges = rewrite.damaged_ranges().to_vec();
        if plan.is_outdated(&damaged_ranges) {
            return Err(CleanError::Aborted.into());
        }

        self.unconfirmed = match plan {
            Plan::OneReplica => self.values_to_confirm(offsets.end)?,
            Plan::Segment { .. } | Plan::Combination { .. } => LatestValues::default(),
        };

        // Records below the log start offset are deleted, so they are not fetched.
        let mut preferred = plan.preferred(&offsets);
        preferred.start = preferred.start.max(self.log.local_start_offset());

        // Whether the result may be compacted differently than the old segments. `finish` then
        // makes the cleaner process all records again.
        let is_compacted_differently = !matches!(plan, Plan::Segment { .. })
            || (!preferred.is_empty() && !self.log.is_uncompacted());

        // Each step appends the intact batches before a damaged range, and then that range.
        let mut offset = offsets.start;
        let mut dropped = Vec::new();
        for range in &damaged_ranges {
            let intact = offset..range.first_offset;
            offset = self.append_intact(&mut rewrite, intact, &preferred, plan)?;
            let fetched = self.fetch_damaged(offset..range.next_offset, Some(&mut rewrite))?;

            // The source may differ from the one in the survey, or may have been compacted since.
            let must_fit = !is_compacted_differently && !self.log.is_uncompacted();
            if must_fit && !fetched.fits(range) {
                return Err(CleanError::Aborted.into());
            }
            self.check_plan_holds(plan, &fetched)?;
            dropped.extend(fetched.lost);

            // The last appended batch may reach beyond the range.
            offset = range.next_offset.max(rewrite.next_offset());
        }
        self.append_intact(&mut rewrite, offset..offsets.end, &preferred, plan)?;
        self.check_values_confirmed()?;

        let segments = rewrite.finish(is_compacted_differently)?;
        let is_damaged = !damaged_ranges.is_empty();
        self.report_rewrite(&offsets, segments, is_damaged, &dropped);
        Ok(())
    }

    /// Fails if the batches that were fetched for a damaged range violate the condition under which
    /// `plan` is safe.
    fn check_plan_holds(&self, plan: &Plan, fetched: &Survey) -> Result<(), Stop> {
        match plan {
            Plan::Segment { .. } => {}
            // Outdated replicas were admitted if the surveyed batches were too recent for an
            // expired tombstone. This fetch may have been served by another replica than the
            // survey, with older batches, so check their age again.
            Plan::Combination { .. } => {
                let admits_outdated = self.sources.high_watermark_min.is_none();
                if admits_outdated && fetched.first_ms.is_some_and(|ms| !self.is_recent(ms)) {
                    return Err(Stop::Waiting);
                }
            }
            // The only source must have everything. Even if the loss is accepted, the next replica
            // may have these offsets.
            Plan::OneReplica => {
                let lacks_offsets = !fetched.lost.is_empty();
                if lacks_offsets {
                    return Err(Stop::Lost);
                }
            }
        }
        Ok(())
    }

    /// Fails if the source of [`Plan::OneReplica`] has not sent the latest value of a local key.
    fn check_values_confirmed(&self) -> Result<(), Stop> {
        let Some(offset) = self.unconfirmed.first_unconfirmed() else {
            return Ok(());
        };

        let source = self.sources.replicas.first().map(|source| source.broker_id);
        tracing::warn!(
            partition = %self.log.topic_partition(),
            offset,
            ?source,
            "another replica lacks the latest value of a key; not using it for the repair"
        );
        Err(Stop::Lost)
    }

    /// Logs and counts a finished rewrite.
    fn report_rewrite(
        &self,
        offsets: &Range<i64>,
        segments: usize,
        is_damaged: bool,
        dropped: &[Range<i64>],
    ) {
        let partition = self.log.topic_partition();
        if is_damaged {
            tracing::info!(%partition, ?offsets, segments, "repaired damaged segments");
        } else {
            tracing::info!(%partition, ?offsets, segments, "rewrote segments with new indexes");
        }
        for offsets in dropped {
            tracing::warn!(%partition, ?offsets, "dropped lost records");
        }

        self.counts.record_rewrite(segments, dropped);
    }

    /// Appends all batches of `intact`, which has no damaged range. Returns the offset from which
    /// to continue.
    fn append_intact(
        &mut self,
        rewrite: &mut Rewrite<'_>,
        intact: Range<i64>,
        preferred: &Range<i64>,
        plan: &Plan,
    ) -> Result<i64, Stop> {
        let mut offset = intact.start;
        while offset < intact.end {
            if preferred.contains(&offset) {
                offset = self.append_preferred(rewrite, offset..intact.end, preferred.end, plan)?;
                continue;
            }

            // Copy the local batches, but stop where the preferred offsets begin.
            let local_end = if offset < preferred.start {
                intact.end.min(preferred.start)
            } else {
                intact.end
            };
            let is_single_batch = false;
            offset = rewrite.copy(offset..local_end, is_single_batch)?;
        }
        Ok(offset)
    }

    /// Appends the next batches of `intact` from another replica, at most up to `preferred_end`.
    /// Returns the offset from which to continue.
    fn append_preferred(
        &mut self,
        rewrite: &mut Rewrite<'_>,
        intact: Range<i64>,
        preferred_end: i64,
        plan: &Plan,
    ) -> Result<i64, Stop> {
        // With `Plan::OneReplica`, the source replaces the local batches, so there is no fallback
        // to them.
        let has_fallback = *plan != Plan::OneReplica;
        let offset = intact.start;
        let wanted = offset..intact.end.min(preferred_end);

        let usable_copy = match self.sources.find(wanted, offset, Local::Readable) {
            // A copy from which compaction has removed records is not better than the local batch.
            Found::Batches(copy) if has_fallback && copy.is_compacted => None,
            Found::Batches(copy) => Some(copy),
            Found::Missing { .. } => None,
            Found::Unavailable => return Err(Stop::Waiting),
        };
        if let Some(copy) = usable_copy {
            let end = rewrite.offsets().end;
            return self.append(rewrite, &copy, offset..end);
        }
        if !has_fallback {
            return Err(Stop::Lost);
        }

        // Keep one local batch. The other replicas may have the next one.
        let is_single_batch = true;
        Ok(rewrite.copy(intact, is_single_batch)?)
    }

    /// Finds out which of `offsets` the other replicas have. Writes nothing.
    fn survey(&mut self, offsets: Range<i64>) -> Result<Survey, Stop> {
        self.fetch_damaged(offsets, None)
    }

    /// Fetches damaged offsets, and appends them if there is a `rewrite`.
    fn fetch_damaged(
        &mut self,
        offsets: Range<i64>,
        mut rewrite: Option<&mut Rewrite<'_>>,
    ) -> Result<Survey, Stop> {
        // `floor` is the lowest offset at which the next batch may start. At first it can be below
        // `offset`, because the batch that contains the log start offset may start before it.
        let mut floor = offsets.start;
        let mut offset = offsets.start.max(self.log.local_start_offset());
        let mut survey = Survey {
            has_offsets: offset < offsets.end,
            ..Survey::default()
        };

        while offset < offsets.end {
            match self
                .sources
                .find(offset..offsets.end, floor, Local::Damaged)
            {
                Found::Batches(copy) => {
                    survey.add(&copy);
                    offset = match rewrite.as_deref_mut() {
                        Some(rewrite) => self.append(rewrite, &copy, floor..offsets.end)?,
                        None => copy.next_offset,
                    };
                }
                Found::Missing { next_offset } => {
                    let lost = offset..self.first_available(next_offset..offsets.end)?;
                    if let Some(rewrite) = rewrite.as_deref_mut() {
                        self.append_lost(rewrite, &lost)?;
                    }
                    offset = lost.end;
                    survey.lost.push(lost);
                }
                Found::Unavailable => return Err(Stop::Waiting),
            }
            floor = offset;
        }

        Ok(survey)
    }

    /// Drops the `lost` offsets from the rewrite. Fails unless their loss is accepted. Only the
    /// operator can accept a loss that may expose aborted records.
    fn append_lost(&mut self, rewrite: &mut Rewrite<'_>, lost: &Range<i64>) -> Result<(), Stop> {
        if !self.is_accepted(lost) {
            return Err(Stop::Lost);
        }

        let hides_aborted = rewrite.append_lost(lost.clone())?;
        if !hides_aborted && !self.is_accepted_by_operator(lost) {
            let damage = self.log.damaged_ranges().to_vec();
            self.progress.refused.push(RefusedLoss {
                offsets: lost.clone(),
                damage,
            });
            return Err(Stop::Lost);
        }
        Ok(())
    }

    /// Returns the first of `offsets` that a replica has, or their end. Skips only offsets that all
    /// replicas have reported as missing.
    pub(super) fn first_available(&mut self, offsets: Range<i64>) -> Result<i64, Stop> {
        // Continue an unfinished search of an earlier round.
        let searched = &self.progress.searched;
        let earlier_search = searched
            .iter()
            .position(|range| range.contains(&offsets.start));
        let mut offset = earlier_search.map_or(offsets.start, |index| searched[index].end);

        for _ in 0..SEARCH_STEPS_MAX {
            // Retention continues during the search.
            offset = offset.max(self.log.local_start_offset());
            if offset >= offsets.end {
                return Ok(offsets.end);
            }

            match self
                .sources
                .find(offset..offsets.end, NO_FLOOR, Local::Damaged)
            {
                Found::Unavailable => return Err(Stop::Waiting),
                Found::Batches(_) => return Ok(offset),
                Found::Missing { next_offset } => offset = next_offset,
            }
        }

        // The search has reached its limit of steps. Save its position for the next round.
        match earlier_search {
            Some(index) => self.progress.searched[index].end = offset,
            None => self.progress.searched.push(offsets.start..offset),
        }
        Err(Stop::Waiting)
    }

    /// Appends fetched batches, and returns the offset from which to continue.
    fn append(
        &mut self,
        rewrite: &mut Rewrite<'_>,
        copy: &Batches,
        bounds: Range<i64>,
    ) -> Result<i64, Stop> {
        for (batch, bytes) in &copy.batches {
            self.counts.record_fetched(bytes.len());
            self.unconfirmed.confirm(batch, bytes);

            // The source may have replaced lost records by an empty batch, which can reach beyond
            // the offsets that are repaired here. Only the part within `bounds` is appended.
            if let AnyBatch::Current(header) = batch
                && header.record_count == 0
            {
                let offsets = header.base_offset..header.next_offset();
                let trimmed = offsets.start.max(bounds.start)..offsets.end.min(bounds.end);
                if trimmed != offsets {
                    rewrite.append_empty(trimmed)?;
                    continue;
                }
            }
            rewrite.append(batch, bytes)?;
        }

        Ok(copy.next_offset.max(rewrite.next_offset()))
    }
}

pub(super) fn overlaps(a: &Range<i64>, b: &Range<i64>) -> bool {
    a.start.max(b.start) < a.end.min(b.end)
}

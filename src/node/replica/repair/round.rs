//! A *round*: one attempt to repair all damaged segments of a log with the batches of other
//! replicas, its *sources*. A *damaged range* is a part of a segment whose batches are corrupt or
//! missing. The round blocks, and the caller sends its Fetch requests.
//!
//! There are two rules:
//!
//! 1. A damaged range is replaced if the sources have exactly its batches.
//! 2. Otherwise, the replica is fetched again. The old files stay until the new ones are complete.
//!
//! A compacted log is fetched as a whole from one in-sync replica, because replicas compact at
//! different times. A mixture could have a value without its tombstone, or aborted records without
//! their marker. In any other log, each batch is the same on all replicas, so only the affected
//! segment is fetched.
//!
//! A *survey* first fetches the damaged offsets, and discards the batches. Offsets that no
//! replica has are *lost*. They block the repair of their segment until their loss is *accepted*,
//! by an operator or because the records had not been synced before a crash.

use std::ops::Range;

use ottla_storage::batch::AnyBatch;
use ottla_storage::batch_iter::DamagedRange;
use ottla_storage::cleaner::CleanError;
use ottla_storage::log::Rewrite;
use ottla_storage::{Blocking, Log, StorageError};

use super::RepairCounts;
use super::log_copy::CatchUpReads;
use super::missing::FilledGaps;
use super::sources::{Batches, Found, Local, NO_FLOOR, Sources, offsets_of};

/// Offsets that a round has left damaged, by reason.
#[derive(Debug, Default)]
pub(super) struct Outcome {
    /// Offsets of which no replica has an intact copy.
    pub lost: Vec<Range<i64>>,
    /// Damaged ranges to which neither rule applies, or which the leader is expected to drop.
    pub unmatched: Vec<Range<i64>>,
    /// Whether a replica that may have the records did not respond, or the search for them is
    /// unfinished.
    pub is_waiting: bool,
    /// Whether a local file could not be read or written.
    pub has_failed: bool,
    /// Whether this replica must hand over its leadership before it can copy a compacted log.
    pub needs_handover: bool,
    /// Whether a requested rewrite or a suspected gap stays pending, and is costly to try again.
    pub is_postponed: bool,
}

impl Outcome {
    /// Returns whether a prompt retry would end in the same way.
    pub fn needs_slow_retry(&self) -> bool {
        if self.is_postponed {
            return true;
        }
        self.has_failed || (!self.lost.is_empty() && !self.is_waiting)
    }
}

/// Offsets that a round may drop if no replica has them.
#[derive(Clone)]
pub(super) struct AcceptedLoss {
    pub offsets: Range<i64>,
    /// Only an operator can accept a loss that may expose aborted records.
    pub is_by_operator: bool,
}

/// The state of one attempt; see [`Round::run`].
pub(super) struct Round<'a> {
    pub log: &'a Log,
    pub sources: Sources<'a>,
    pub accepted: Vec<AcceptedLoss>,
    pub catch_up_reads: &'a CatchUpReads,
    pub filled_gaps: &'a FilledGaps,
    pub counts: &'a RepairCounts,
    pub now_ms: i64,
    pub outcome: Outcome,
}

/// The rewrite of a segment. Intact batches come from the local file, except for `refetched`.
struct Plan {
    offsets: Range<i64>,
    damaged: Vec<(DamagedRange, Survey)>,
    /// Readable offsets that are taken from another replica if it has them.
    refetched: Range<i64>,
    /// Whether the fetched batches may be compacted differently than the local ones.
    is_compacted_differently: bool,
    /// Whether the requested offsets reach the log end.
    is_log_end_requested: bool,
}

/// Availability of a range of offsets on the other replicas.
#[derive(Default, PartialEq)]
struct Survey {
    /// Size of the available batches.
    bytes: u64,
    /// Offset up to which the sources have been searched.
    end_offset: i64,
    /// Whether compaction has removed records from the range.
    is_compacted: bool,
    /// Whether a source has dropped a part of the range as lost.
    has_dropped: bool,
    /// Offsets that no replica has.
    lost: Vec<Range<i64>>,
}

impl Survey {
    fn add(&mut self, copy: &Batches) {
        for (batch, bytes) in &copy.batches {
            self.bytes += bytes.len() as u64;
            self.has_dropped |= batch.replaces_lost_records();
        }
        self.is_compacted |= copy.is_compacted;
        self.end_offset = copy.next_offset;
    }
}

/// Reason why a segment stays damaged.
pub(super) enum Stop {
    /// A replica that may have the records has not responded, or the search is unfinished.
    Waiting,
    /// No usable replica has the records, and their loss is not accepted.
    Lost,
    /// A source is intact, but this replica can copy its log only as a follower.
    Leading,
    /// The local rewrite has failed or was aborted.
    Local(CleanError),
}

impl From<CleanError> for Stop {
    fn from(error: CleanError) -> Self {
        Self::Local(error)
    }
}

impl From<StorageError> for Stop {
    fn from(error: StorageError) -> Self {
        Self::Local(error.into())
    }
}

impl Round<'_> {
    /// Repairs as much as possible, and records the rest in `outcome`.
    pub fn run(&mut self) {
        // The damage may have been a read error that has ended. If this scan fails, the rewrite
        // fails too.
        let accepted = self.accepted.iter().map(|loss| loss.offsets.start);
        drop(self.log.rescan_all(accepted));

        if self.log.lacks_compacted_segments() {
            self.filled_gaps.set_pending(true);
        }
        self.attempt(Self::confirm_gaps);
        let is_start_confirmed = self.attempt(Self::confirm_start).is_some();
        let unconfirmed = self.log.missing_start().filter(|_| !is_start_confirmed);

        let mut unmatched = Vec::new();
        for (segment, requested) in self.log.segments_to_repair() {
            if unconfirmed
                .as_ref()
                .is_some_and(|missing| missing.end == segment.end)
            {
                continue;
            }

            match self.attempt(|round| round.plan(segment, requested.unwrap_or_default())) {
                Some(plan) if plan.is_compacted_differently => unmatched.push(plan),
                Some(plan) => _ = self.attempt(|round| round.rewrite(&plan)),
                None => {}
            }
        }

        if !unmatched.is_empty() {
            self.attempt(|round| match round.copy_log() {
                Err(Stop::Lost) => round.mix_where_accepted(&unmatched),
                copied => copied,
            });
        } else if self.log.lacks_compacted_segments() {
            self.attempt(Self::restore_compacted_segments);
        }
    }

    /// Runs one step, and adds its failure to the outcome. Lost offsets are already in it.
    fn attempt<T>(&mut self, step: impl FnOnce(&mut Self) -> Result<T, Stop>) -> Option<T> {
        match step(self) {
            Ok(result) => return Some(result),
            // An aborted rewrite is no failure: the log or its damage has changed, and the next
            // round starts from the new state.
            Err(Stop::Lost | Stop::Local(CleanError::Aborted)) => {}
            Err(Stop::Waiting) => self.outcome.is_waiting = true,
            Err(Stop::Leading) => {
                let partition = self.log.topic_partition();
                tracing::info!(%partition, "handing over the leadership to copy a compacted log");
                self.outcome.needs_handover = true;
            }
            Err(Stop::Local(error)) => {
                // The rewrite may have hit damage that was unknown. The next round includes it.
                if let CleanError::Storage(cause) = &error
                    && let Ok(true) = self.log.record_new_damage(cause, Blocking::Allowed)
                {
                    return None;
                }

                let partition = self.log.topic_partition();
                tracing::warn!(%partition, %error, "failed to rewrite a damaged segment");
                self.outcome.has_failed = true;
            }
        }
        None
    }

    /// Surveys a segment, and chooses the rule. `requested` has readable offsets that may be wrong.
    /// Fails if the segment has a loss that is not accepted.
    fn plan(&mut self, segment: Range<i64>, requested: Range<i64>) -> Result<Plan, Stop> {
        let offsets = segment.start
            ..segment
                .end
                .max(requested.end.min(self.log.log_end_offset()));

        let mut damaged = Vec::new();
        let mut is_exact = true;
        for range in self.log.damaged_ranges().iter() {
            if offsets.contains(&range.segment_base) {
                let survey = self.fetch_damaged(offsets_of(range), None)?;
                self.outcome.lost.extend_from_slice(&survey.lost);
                is_exact &= self.is_exact(&survey, range, segment.end)?;
                damaged.push((*range, survey));
            }
        }

        let mut lost = damaged.iter().flat_map(|(_, survey)| &survey.lost);
        if !lost.all(|lost| self.acceptances(lost).next().is_some()) {
            return Err(Stop::Lost);
        }

        let mut plan = Plan {
            offsets,
            damaged,
            refetched: Range::default(),
            is_compacted_differently: false,
            is_log_end_requested: requested.contains(&(self.log.log_end_offset() - 1)),
        };
        if !self.log.is_uncompacted() {
            plan.is_compacted_differently = !is_exact || !requested.is_empty();
        } else if is_exact {
            plan.refetched = requested;
        } else {
            // Without compaction, an offset gap of the sources does not explain the damaged bytes.
            let drops_batches = plan.damaged.iter().any(|(range, survey)| {
                // A range without bytes has lost its file, which had at least one batch.
                survey.is_compacted && survey.bytes < (range.end - range.position).max(1)
            });
            if drops_batches && !self.accept_or_report(&plan) {
                return Err(Stop::Lost);
            }
            plan.refetched = plan.offsets.clone();
        }
        Ok(plan)
    }

    /// Returns whether the surveyed batches are the ones that this replica had in `range`. The
    /// sources have already compared their offsets and epochs.
    fn is_exact(
        &self,
        survey: &Survey,
        range: &DamagedRange,
        segment_end: i64,
    ) -> Result<bool, Stop> {
        if survey.bytes == 0 {
            return Ok(!survey.is_compacted);
        }
        if survey.bytes == range.end - range.position {
            return Ok(true);
        }

        // The sizes are not comparable if the file may have been cut off, or if a part of the
        // records no longer exists. Only batches that neither replica has compacted match then.
        let is_size_unknown = range.next_offset == segment_end
            || range.first_offset < self.log.local_start_offset()
            || survey.has_dropped
            || !survey.lost.is_empty();
        if !is_size_unknown || survey.is_compacted {
            return Ok(false);
        }
        Ok(self.log.is_uncompacted() || !self.log.is_compacted_from(range.first_offset)?)
    }

    /// Returns the accepted losses that include all of `lost`.
    fn acceptances(&self, lost: &Range<i64>) -> impl Iterator<Item = &AcceptedLoss> {
        self.accepted
            .iter()
            .filter(|loss| loss.offsets.start <= lost.start && lost.end <= loss.offsets.end)
    }

    /// Handles the segments of a compacted log that no replica can replace. An accepted loss
    /// permits the mixture of the replicas. A segment without damage keeps its batches.
    fn mix_where_accepted(&mut self, plans: &[Plan]) -> Result<(), Stop> {
        for plan in plans {
            // A follower whose log ends inside a dropped batch would repeat its request at once.
            if plan.damaged.is_empty() && plan.is_log_end_requested && !self.sources.is_leader() {
                self.outcome.is_postponed = true;
                continue;
            }

            if self.accept_or_report(plan) {
                self.rewrite(plan)?;
            }
        }
        Ok(())
    }

    /// Returns whether a plan may run although neither rule applies. Otherwise, reports its damaged
    /// ranges, so that an operator can accept the risk.
    fn accept_or_report(&mut self, plan: &Plan) -> bool {
        let damaged = plan.damaged.iter().map(|(range, _)| offsets_of(range));
        let damaged: Vec<_> = damaged.filter(|offsets| !offsets.is_empty()).collect();
        let is_accepted = self.accepted.iter().any(|loss| {
            loss.is_by_operator && damaged.iter().any(|range| overlaps(range, &loss.offsets))
        });
        if is_accepted || damaged.is_empty() {
            return true;
        }

        self.outcome.unmatched.extend(damaged);
        false
    }

    /// Writes the new segment, and replaces the old one.
    fn rewrite(&mut self, plan: &Plan) -> Result<(), Stop> {
        // The local size of the segment is no estimate, because its file may be missing.
        let fetched_bytes = plan.damaged.iter().map(|(_, survey)| survey.bytes).sum();
        self.log.disk().check_free_space(fetched_bytes)?;

        let mut rewrite = self.log.rewrite(plan.offsets.clone(), self.now_ms)?;
        let offsets = rewrite.offsets();
        let surveyed_ranges = plan.damaged.iter().map(|(range, _)| range);
        if !surveyed_ranges.eq(rewrite.damaged_ranges()) {
            return Err(CleanError::Aborted.into());
        }

        // Records below the log start offset are deleted, so they are not fetched.
        let refetched = plan.refetched.start.max(self.log.local_start_offset())..plan.refetched.end;

        // Each step appends the intact batches before a damaged range, and then that range.
        let mut offset = offsets.start;
        let mut dropped = Vec::new();
        for (range, survey) in &plan.damaged {
            offset = self.append_intact(&mut rewrite, offset..range.first_offset, &refetched)?;
            let fetched = self.fetch_damaged(offset..range.next_offset, Some(&mut rewrite))?;

            // The source may differ from the one in the survey, or may have been compacted since.
            let must_be_exact = refetched.is_empty() && !plan.is_compacted_differently;
            if must_be_exact && fetched != *survey {
                return Err(CleanError::Aborted.into());
            }
            dropped.extend(fetched.lost);

            // The last appended batch may reach beyond the range.
            offset = range.next_offset.max(rewrite.next_offset());
        }
        self.append_intact(&mut rewrite, offset..offsets.end, &refetched)?;
        let segments = rewrite.finish(plan.is_compacted_differently)?;
        self.filled_gaps.record_rewrite();

        let partition = self.log.topic_partition();
        if plan.damaged.is_empty() {
            tracing::info!(%partition, ?offsets, segments, "rewrote segments with new indexes");
        } else {
            tracing::info!(%partition, ?offsets, segments, "repaired damaged segments");
        }
        for offsets in &dropped {
            tracing::warn!(%partition, ?offsets, "dropped lost records");
        }
        self.counts.record_rewrite(segments, &dropped);
        Ok(())
    }

    /// Appends all batches of `intact`, which has no damaged range. Returns the offset from which
    /// to continue.
    pub(super) fn append_intact(
        &mut self,
        rewrite: &mut Rewrite<'_>,
        intact: Range<i64>,
        refetched: &Range<i64>,
    ) -> Result<i64, Stop> {
        let mut offset = intact.start;
        while offset < intact.end {
            let is_single_batch = false;
            offset = if refetched.contains(&offset) {
                self.refetch(rewrite, offset..intact.end.min(refetched.end))?
            } else if offset < refetched.start {
                rewrite.copy(offset..intact.end.min(refetched.start), is_single_batch)?
            } else {
                rewrite.copy(offset..intact.end, is_single_batch)?
            };
        }
        Ok(offset)
    }

    /// Appends the next batches of the readable `offsets` from another replica. Returns the offset
    /// from which to continue.
    fn refetch(&mut self, rewrite: &mut Rewrite<'_>, offsets: Range<i64>) -> Result<i64, Stop> {
        let bounds = offsets.start..rewrite.offsets().end;
        match self
            .sources
            .find(offsets.clone(), offsets.start, Local::Readable)
        {
            Found::Batches(copy) if !copy.is_compacted => {
                self.append(rewrite, &copy, bounds)?;
                Ok(rewrite.next_offset())
            }
            // The local batch may be the last complete copy. The sources may have the next one.
            Found::Batches(Batches { next_offset, .. }) | Found::Missing { next_offset } => {
                let is_single_batch = true;
                Ok(rewrite.copy(offsets.start..next_offset.min(offsets.end), is_single_batch)?)
            }
            Found::Unavailable => Err(Stop::Waiting),
        }
    }

    /// Fetches damaged offsets from any replica, and appends them if there is a `rewrite`.
    fn fetch_damaged(
        &mut self,
        offsets: Range<i64>,
        mut rewrite: Option<&mut Rewrite<'_>>,
    ) -> Result<Survey, Stop> {
        // `floor` is the lowest offset at which the next batch may start. The batch that contains
        // the log start offset may start before it.
        let mut floor = offsets.start;
        let mut survey = Survey {
            end_offset: offsets.start.max(self.log.local_start_offset()),
            ..Survey::default()
        };

        let mut offset = survey.end_offset;
        while offset < offsets.end {
            match self
                .sources
                .find(offset..offsets.end, floor, Local::Damaged)
            {
                Found::Batches(copy) => {
                    // A source serves the whole batch that contains its log start offset, although
                    // it has reported the first offsets of that batch as deleted.
                    let lost_end = match copy.batches.first() {
                        Some((batch, bytes)) => batch.first_offset(bytes).min(offset),
                        None => offset,
                    };
                    self.add_lost(&mut survey, lost_end, rewrite.as_deref_mut())?;

                    if let Some(rewrite) = rewrite.as_deref_mut() {
                        self.append(rewrite, &copy, floor..offsets.end)?;
                    }
                    survey.add(&copy);
                    offset = survey.end_offset;
                    floor = offset;
                }
                Found::Missing { next_offset } => {
                    offset = self.first_available(next_offset..offsets.end)?;
                }
                Found::Unavailable => return Err(Stop::Waiting),
            }
        }

        self.add_lost(&mut survey, offsets.end, rewrite)?;
        Ok(survey)
    }

    /// Records the offsets from the end of `survey` up to `end` as lost, if there are any.
    fn add_lost(
        &mut self,
        survey: &mut Survey,
        end: i64,
        rewrite: Option<&mut Rewrite<'_>>,
    ) -> Result<(), Stop> {
        let lost = survey.end_offset..end;
        if lost.is_empty() {
            return Ok(());
        }

        if let Some(rewrite) = rewrite {
            self.append_lost(rewrite, &lost)?;
        }
        survey.end_offset = lost.end;
        survey.lost.push(lost);
        Ok(())
    }

    /// Returns the first of `offsets` that a replica has, or their end.
    pub(super) fn first_available(&mut self, offsets: Range<i64>) -> Result<i64, Stop> {
        self.sources.first_available(offsets).ok_or(Stop::Waiting)
    }

    /// Drops the `lost` offsets from the rewrite. Fails unless their loss is accepted.
    fn append_lost(&mut self, rewrite: &mut Rewrite<'_>, lost: &Range<i64>) -> Result<(), Stop> {
        // Recovery assigns a damaged range to the leader epoch of the next intact batch. The
        // fetched batches may have an earlier epoch, and the epochs must not decrease.
        let epoch_max = self.next_fetched_epoch(lost.end)?.unwrap_or(i32::MAX);
        let hides_aborted = rewrite.append_lost(lost.clone(), epoch_max)?;
        let mut acceptances = self.acceptances(lost);
        if acceptances.any(|loss| hides_aborted || loss.is_by_operator) {
            Ok(())
        } else {
            Err(Stop::Lost)
        }
    }

    /// Returns the leader epoch of the first batch that another replica has from `offset` on, or
    /// `None` if an intact local batch comes first.
    fn next_fetched_epoch(&mut self, mut offset: i64) -> Result<Option<i32>, Stop> {
        for range in self.log.damaged_ranges().iter() {
            while offsets_of(range).contains(&offset) {
                let offsets = offset..range.next_offset;
                offset = match self.sources.find(offsets, NO_FLOOR, Local::Damaged) {
                    Found::Batches(copy) => match copy.batches.first() {
                        Some((batch, _)) => return Ok(Some(batch.leader_epoch())),
                        None => copy.next_offset,
                    },
                    Found::Missing { next_offset } => {
                        self.first_available(next_offset..range.next_offset)?
                    }
                    Found::Unavailable => return Err(Stop::Waiting),
                };
            }
        }
        Ok(None)
    }

    /// Appends fetched batches.
    pub(super) fn append(
        &self,
        rewrite: &mut Rewrite<'_>,
        copy: &Batches,
        bounds: Range<i64>,
    ) -> Result<(), Stop> {
        for (batch, bytes) in &copy.batches {
            self.counts.record_fetched(bytes.len());

            // A batch that replaces lost records can reach beyond the offsets that are repaired
            // here, and across local segments.
            match batch {
                AnyBatch::Current(header) if batch.replaces_lost_records() => {
                    let start = header.base_offset.max(bounds.start);
                    let offsets = start..header.next_offset().min(bounds.end);
                    rewrite.append_empty_in_epoch(offsets, header.leader_epoch)?;
                }
                _ => rewrite.append(batch, bytes)?,
            }
        }
        Ok(())
    }
}

pub(super) fn overlaps(a: &Range<i64>, b: &Range<i64>) -> bool {
    a.start.max(b.start) < a.end.min(b.end)
}

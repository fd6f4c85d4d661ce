//! One attempt to repair all damaged segments of a log. It blocks, and the caller sends its Fetch requests.
//!
//! A round first fetches the damaged offsets without writing them. If all are available, it rewrites the segment: intact
//! batches come from the local file, the others from another replica.
//!
//! Replicas compact at different times. A batch from another replica could therefore lack the tombstone or the abort marker for a
//! local record, or the reverse. Unless the fetched batches are the ones that were lost, the round takes the whole compacted part
//! of the log from the other replica.

use std::ops::Range;

use ottla_storage::batch::AnyBatch;
use ottla_storage::batch_iter::DamagedRange;
use ottla_storage::cleaner::CleanError;
use ottla_storage::log::Rewrite;
use ottla_storage::{Blocking, Log};

use super::RepairCounts;
use super::sources::{Copy, Found, Local, Sources};

/// Maximum number of Fetch requests per replica for each level of the search for the end of a lost range.
const PROBES_MAX: usize = 1024;

/// Offsets that a round has left damaged, by reason.
#[derive(Debug, Default)]
pub(super) struct Outcome {
    /// Offsets of which no replica has an intact copy.
    pub lost: Vec<Range<i64>>,
    /// Whether a replica that may have the records did not respond.
    pub is_waiting: bool,
    /// Whether a local file could not be read or written.
    pub has_failed: bool,
}

pub(super) struct Round<'a> {
    pub log: &'a Log,
    pub sources: Sources<'a>,
    /// Offsets whose loss the operator has accepted.
    pub accepted: &'a [Range<i64>],
    pub counts: &'a RepairCounts,
    pub now_ms: i64,
}

/// Availability of a range of offsets on the other replicas.
#[derive(Default)]
struct Survey {
    bytes: u64,
    /// Whether compaction has removed records from the range.
    is_compacted: bool,
    lost: Vec<Range<i64>>,
}

/// Reason why a segment stays damaged.
enum Stop {
    Waiting,
    Lost,
    Local(CleanError),
}

impl From<CleanError> for Stop {
    fn from(error: CleanError) -> Self {
        Self::Local(error)
    }
}

impl Round<'_> {
    pub fn run(&mut self) -> Outcome {
        let mut outcome = Outcome::default();
        let (mut blocked_from, mut prefix_end) = (i64::MAX, None);
        for (segment, requested) in self.log.segments_to_repair() {
            let repaired = match self.is_exact(&segment, requested.clone(), &mut outcome.lost) {
                Ok(true) => self.rewrite(segment.clone(), requested.unwrap_or_default(), false),
                // The batches that surround the damage may not be the original ones either.
                Ok(false) if self.log.is_gapless() => self.rewrite(segment.clone(), segment.clone(), false),
                Ok(false) => {
                    prefix_end = Some(segment.end);
                    continue;
                }
                Err(stop) => {
                    blocked_from = blocked_from.min(segment.start);
                    Err(stop)
                }
            };
            self.record(repaired, &mut outcome);
        }
        if let Some(end) = prefix_end {
            let prefix = i64::MIN..end.max(self.log.cleaned_to().unwrap_or(end));
            if prefix.end <= blocked_from {
                let repaired = self.rewrite(prefix.clone(), prefix.clone(), true);
                self.record(repaired, &mut outcome);
            }
        }
        outcome
    }

    fn record(&self, repaired: Result<(), Stop>, outcome: &mut Outcome) {
        let partition = self.log.topic_partition();
        match repaired {
            Ok(()) | Err(Stop::Lost | Stop::Local(CleanError::Aborted)) => {}
            Err(Stop::Waiting) => outcome.is_waiting = true,
            Err(Stop::Local(error)) => {
                let is_new_damage = |error| {
                    self.log
                        .record_new_damage(error, Blocking::Allowed)
                        .unwrap_or(false)
                };
                if !matches!(&error, CleanError::Storage(error) if is_new_damage(error)) {
                    tracing::warn!(%partition, %error, "failed to rewrite a damaged segment");
                    outcome.has_failed = true;
                }
            }
        }
    }

    /// Returns whether the other replicas have the damaged batches of a segment as this replica had them. Adds the offsets that
    /// none of them has to `lost`.
    fn is_exact(
        &mut self,
        segment: &Range<i64>,
        requested: Option<Range<i64>>,
        lost: &mut Vec<Range<i64>>,
    ) -> Result<bool, Stop> {
        if self.accepted.iter().any(|accepted| overlaps(accepted, segment)) {
            // The damage may have been a read error that has ended.
            self.log.rescan(segment.start).map_err(CleanError::from)?;
        }
        let is_dirty = self
            .log
            .cleaned_to()
            .is_none_or(|cleaned| cleaned <= segment.start);
        let (mut is_exact, mut is_accepted) = (true, true);
        for gap in self
            .log
            .gaps()
            .iter()
            .filter(|gap| gap.segment_base == segment.start)
        {
            let survey = self.fetch(offsets_of(gap), None)?;
            let is_original =
                is_dirty && gap.next_offset == segment.end && !survey.is_compacted && survey.bytes > 0;
            let is_all_lost = survey.bytes == 0 && !survey.lost.is_empty();
            is_exact &=
                (survey.bytes > 0 && survey.bytes == gap.end - gap.position) || is_original || is_all_lost;
            is_accepted &= survey.lost.iter().all(|offsets| self.is_accepted(offsets));
            lost.extend(survey.lost);
        }
        if let Some(requested) = requested.filter(|requested| !requested.is_empty()) {
            let survey = self.fetch(requested.start..requested.end.min(segment.end), None)?;
            is_exact &= survey.bytes == 0 || (is_dirty && !survey.is_compacted);
        }
        if is_accepted {
            Ok(is_exact)
        } else {
            Err(Stop::Lost)
        }
    }

    fn is_accepted(&self, lost: &Range<i64>) -> bool {
        self.accepted
            .iter()
            .any(|accepted| accepted.start <= lost.start && lost.end <= accepted.end)
    }

    /// Rewrites the segments that contain `offsets`. Damaged offsets come from other replicas, and so do the `preferred` ones
    /// if they are available.
    fn rewrite(
        &mut self,
        offsets: Range<i64>,
        preferred: Range<i64>,
        is_other_compaction: bool,
    ) -> Result<(), Stop> {
        let mut rewrite = self.log.rewrite(offsets, self.now_ms)?;
        let offsets = rewrite.offsets();
        let gaps: Vec<_> = rewrite.gaps().iter().map(offsets_of).collect();
        let preferred = preferred.start.max(self.log.log_start_offset())..preferred.end;
        let preferred = if is_other_compaction {
            preferred.start..offsets.end
        } else {
            preferred
        };
        let (mut offset, mut dropped) = (offsets.start, Vec::new());
        for gap in gaps.into_iter().chain(std::iter::once(offsets.end..offsets.end)) {
            while offset < gap.start {
                offset = if preferred.contains(&offset) {
                    match self
                        .sources
                        .find(offset..gap.start.min(preferred.end), offset, Local::Readable)
                    {
                        Found::Copy(copy) => self.append(&mut rewrite, &copy, offset..offsets.end)?,
                        Found::Missing => rewrite.copy(offset..gap.start, true)?,
                        Found::Unavailable => return Err(Stop::Waiting),
                    }
                } else if offset < preferred.start && preferred.start < gap.start {
                    rewrite.copy(offset..preferred.start, false)?
                } else {
                    rewrite.copy(offset..gap.start, false)?
                };
            }
            dropped.extend(self.fetch(offset..gap.end, Some(&mut rewrite))?.lost);
            offset = gap.end.max(rewrite.next_offset());
        }
        let segments = rewrite.finish(is_other_compaction)?;
        let partition = self.log.topic_partition();
        tracing::info!(%partition, ?offsets, segments, "repaired damaged segments");
        for offsets in &dropped {
            tracing::warn!(%partition, ?offsets, "dropped lost records, as the operator has requested");
        }
        self.counts.record_rewrite(segments, &dropped);
        Ok(())
    }

    /// Fetches damaged offsets, and appends them if there is a `rewrite`.
    fn fetch(&mut self, offsets: Range<i64>, mut rewrite: Option<&mut Rewrite<'_>>) -> Result<Survey, Stop> {
        let mut survey = Survey::default();
        // The batch that contains the log start offset may start before it.
        let (mut floor, mut offset) = (offsets.start, offsets.start.max(self.log.log_start_offset()));
        while offset < offsets.end {
            offset = match (
                self.sources.find(offset..offsets.end, floor, Local::Damaged),
                rewrite.as_deref_mut(),
            ) {
                (Found::Unavailable, _) => return Err(Stop::Waiting),
                (Found::Copy(copy), Some(rewrite)) => self.append(rewrite, &copy, floor..offsets.end)?,
                (Found::Copy(copy), None) => {
                    survey.bytes += copy
                        .batches
                        .iter()
                        .map(|(_, bytes)| bytes.len() as u64)
                        .sum::<u64>();
                    survey.is_compacted |= copy.is_compacted;
                    copy.next_offset
                }
                (Found::Missing, rewrite) => {
                    let lost = offset..self.first_available(offset + 1..offsets.end, offsets.end)?;
                    if let Some(rewrite) = rewrite {
                        self.is_accepted(&lost).then_some(()).ok_or(Stop::Lost)?;
                        rewrite.append_lost(lost.clone())?;
                    }
                    survey.lost.push(lost.clone());
                    lost.end
                }
            };
            floor = offset;
        }
        Ok(survey)
    }

    /// Returns the first of `offsets` that a replica has, or their end. A large range is sampled.
    fn first_available(&mut self, offsets: Range<i64>, end: i64) -> Result<i64, Stop> {
        let stride = offsets.size_hint().0.div_ceil(PROBES_MAX).max(1);
        let mut unknown_from = offsets.start;
        for offset in offsets.clone().step_by(stride) {
            match self.sources.find(offset..end, i64::MIN, Local::Damaged) {
                Found::Unavailable => return Err(Stop::Waiting),
                Found::Copy(_) => return self.first_available(unknown_from..offset, end),
                Found::Missing => unknown_from = offset + 1,
            }
        }
        if unknown_from < offsets.end {
            self.first_available(unknown_from..offsets.end, end)
        } else {
            Ok(offsets.end)
        }
    }

    /// Appends fetched batches, and returns the offset from which to continue.
    fn append(&self, rewrite: &mut Rewrite<'_>, copy: &Copy, bounds: Range<i64>) -> Result<i64, Stop> {
        for (batch, bytes) in &copy.batches {
            self.counts.record_fetched(bytes.len());
            match batch {
                // The replacement for a lost range may exceed the segment.
                AnyBatch::Current(header)
                    if header.record_count == 0
                        && (header.base_offset < bounds.start || header.next_offset() > bounds.end) =>
                {
                    rewrite.append_lost(
                        header.base_offset.max(bounds.start)..header.next_offset().min(bounds.end),
                    )?;
                }
                _ => rewrite.append(batch, bytes)?,
            }
        }
        Ok(copy.next_offset.max(rewrite.next_offset()))
    }
}

pub(super) fn offsets_of(gap: &DamagedRange) -> Range<i64> {
    gap.first_offset..gap.next_offset
}

pub(super) fn overlaps(a: &Range<i64>, b: &Range<i64>) -> bool {
    a.start.max(b.start) < a.end.min(b.end)
}

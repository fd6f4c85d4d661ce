//! One attempt to repair all damaged segments of a log. It blocks, and the caller sends its Fetch requests.
//!
//! A round first fetches the damaged offsets without writing them. If all are available, it rewrites the segment: intact
//! batches come from the local file, the others from another replica.
//!
//! Replicas compact at different times. A batch from another replica could therefore lack the tombstone or the abort marker for a
//! local record, or the reverse. Unless the fetched batches are the ones that were lost, the round takes all committed
//! records from one other replica. It combines several only if all of them are damaged.

use std::ops::Range;

use ottla_storage::batch::AnyBatch;
use ottla_storage::batch_iter::DamagedRange;
use ottla_storage::cleaner::CleanError;
use ottla_storage::log::Rewrite;
use ottla_storage::{Blocking, Log};

use super::RepairCounts;
use super::sources::{Batches, Found, Local, Sources};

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

impl Survey {
    /// Returns whether the batches can replace `gap` without a difference in compaction.
    fn fits(&self, gap: &DamagedRange) -> bool {
        if self.bytes == 0 {
            !self.lost.is_empty()
        } else {
            self.bytes == gap.end - gap.position
        }
    }
}

/// Origin of the batches that are not damaged.
#[derive(Clone, PartialEq)]
enum Plan {
    /// The local segment, which has these damaged ranges, except for the `preferred` offsets if another replica has them.
    Segment {
        gaps: Vec<DamagedRange>,
        preferred: Range<i64>,
    },
    /// The only replica of the sources.
    OneReplica,
    /// The first replica that has them, and this one last.
    AnyReplica,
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
        // The damage may have been a read error that has ended. If the scan fails, so does the rewrite.
        self.accepted
            .iter()
            .for_each(|offsets| drop(self.log.rescan(offsets.start)));
        for (segment, requested) in self.log.segments_to_repair() {
            let (gaps, preferred) = (self.gaps_in(&segment), requested.unwrap_or_default());
            let repaired = match self.is_exact(&segment, &gaps, &preferred, &mut outcome.lost) {
                Ok(true) => {
                    let preferred = if self.log.is_gapless() { preferred } else { 0..0 };
                    self.rewrite(segment.clone(), &Plan::Segment { gaps, preferred })
                }
                // The batches that surround the damage may not be the original ones either.
                Ok(false) if self.log.is_gapless() => self.rewrite(
                    segment.clone(),
                    &Plan::Segment {
                        gaps,
                        preferred: segment.clone(),
                    },
                ),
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
            // Records above the cleaner offset may be compacted, too, if they were copied from another replica.
            let prefix = i64::MIN..end.max(self.log.high_watermark());
            if prefix.end <= blocked_from {
                let repaired = self.rewrite_compacted(prefix, &mut outcome.lost);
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
        gaps: &[DamagedRange],
        preferred: &Range<i64>,
        lost: &mut Vec<Range<i64>>,
    ) -> Result<bool, Stop> {
        let (mut is_exact, mut is_accepted) = (true, true);
        for gap in gaps {
            let survey = self.fetch(offsets_of(gap), None)?;
            let is_original = self.log.is_gapless()
                && gap.next_offset == segment.end
                && !survey.is_compacted
                && survey.bytes > 0;
            is_exact &= survey.fits(gap) || is_original;
            is_accepted &= survey.lost.iter().all(|offsets| self.is_accepted(offsets));
            lost.extend(survey.lost);
        }
        if !preferred.is_empty() && !self.log.is_gapless() {
            let survey = self.fetch(preferred.start..preferred.end.min(segment.end), None)?;
            is_exact &= survey.bytes == 0;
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

    /// Returns the damaged ranges of the segments that start in `offsets`.
    fn gaps_in(&self, offsets: &Range<i64>) -> Vec<DamagedRange> {
        let gaps = self.log.gaps();
        gaps.iter()
            .filter(|gap| offsets.contains(&gap.segment_base))
            .copied()
            .collect()
    }

    /// Replaces the segments of `prefix` by those of another replica. Adds the offsets that only outdated replicas have to `lost`.
    fn rewrite_compacted(&mut self, prefix: Range<i64>, lost: &mut Vec<Range<i64>>) -> Result<(), Stop> {
        self.sources.high_watermark_min = prefix.end;
        let known = lost.len();
        for gap in self.gaps_in(&prefix) {
            let survey = self.fetch(offsets_of(&gap), None)?;
            lost.extend(
                survey
                    .lost
                    .into_iter()
                    .filter(|offsets| !self.is_accepted(offsets)),
            );
        }
        if lost.len() > known {
            return Err(Stop::Lost);
        }
        let (replicas, mut is_waiting) = (self.sources.replicas.clone(), false);
        for replica in &replicas {
            self.sources.replicas = vec![*replica];
            match self.rewrite(prefix.clone(), &Plan::OneReplica) {
                Err(Stop::Waiting) => is_waiting |= replica.is_in_sync,
                Err(Stop::Lost) => {}
                done => return done,
            }
        }
        if is_waiting {
            return Err(Stop::Waiting);
        }
        self.sources.replicas = replicas;
        self.rewrite(prefix, &Plan::AnyReplica)
    }

    /// Rewrites the segments that contain `offsets`. Damaged offsets come from other replicas.
    fn rewrite(&mut self, offsets: Range<i64>, plan: &Plan) -> Result<(), Stop> {
        let mut rewrite = self.log.rewrite(offsets, self.now_ms)?;
        let offsets = rewrite.offsets();
        let preferred = match plan {
            Plan::Segment { gaps, .. } if gaps != rewrite.gaps() => return Err(CleanError::Aborted.into()),
            Plan::Segment { preferred, .. } => preferred,
            Plan::OneReplica | Plan::AnyReplica => &offsets,
        };
        let preferred = preferred.start.max(self.log.local_start_offset())..preferred.end;
        let gaps = rewrite.gaps().to_vec();
        let (mut offset, mut dropped, is_damaged) = (offsets.start, Vec::new(), !gaps.is_empty());
        for damaged in gaps.iter().map(Some).chain([None]) {
            let gap = damaged.map_or(offsets.end..offsets.end, offsets_of);
            while offset < gap.start {
                offset = if preferred.contains(&offset) {
                    match self
                        .sources
                        .find(offset..gap.start.min(preferred.end), offset, Local::Readable)
                    {
                        Found::Batches(copy) => self.append(&mut rewrite, &copy, offset..offsets.end)?,
                        Found::Missing if *plan == Plan::OneReplica => return Err(Stop::Lost),
                        Found::Missing => rewrite.copy(offset..gap.start, true)?,
                        Found::Unavailable => return Err(Stop::Waiting),
                    }
                } else if offset < preferred.start && preferred.start < gap.start {
                    rewrite.copy(offset..preferred.start, false)?
                } else {
                    rewrite.copy(offset..gap.start, false)?
                };
            }
            let fetched = self.fetch(offset..gap.end, Some(&mut rewrite))?;
            // The source may differ from the one in the survey, or may have been compacted since.
            let is_mixed =
                matches!(plan, Plan::Segment { .. }) && damaged.is_some_and(|gap| !fetched.fits(gap));
            if is_mixed && !self.log.is_gapless() {
                return Err(CleanError::Aborted.into());
            }
            dropped.extend(fetched.lost);
            if *plan == Plan::OneReplica && !dropped.is_empty() {
                return Err(Stop::Lost);
            }
            offset = gap.end.max(rewrite.next_offset());
        }
        let segments = rewrite.finish(!matches!(plan, Plan::Segment { .. }))?;
        let partition = self.log.topic_partition();
        if is_damaged {
            tracing::info!(%partition, ?offsets, segments, "repaired damaged segments");
        } else {
            tracing::info!(%partition, ?offsets, segments, "rewrote segments with new indexes");
        }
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
        let (mut floor, mut offset) = (offsets.start, offsets.start.max(self.log.local_start_offset()));
        while offset < offsets.end {
            offset = match (
                self.sources.find(offset..offsets.end, floor, Local::Damaged),
                rewrite.as_deref_mut(),
            ) {
                (Found::Unavailable, _) => return Err(Stop::Waiting),
                (Found::Batches(copy), rewrite) => {
                    survey.bytes += copy
                        .batches
                        .iter()
                        .map(|(_, bytes)| bytes.len() as u64)
                        .sum::<u64>();
                    survey.is_compacted |= copy.is_compacted;
                    match rewrite {
                        Some(rewrite) => self.append(rewrite, &copy, floor..offsets.end)?,
                        None => copy.next_offset,
                    }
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
                Found::Batches(_) => return self.first_available(unknown_from..offset, end),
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
    fn append(&self, rewrite: &mut Rewrite<'_>, copy: &Batches, bounds: Range<i64>) -> Result<i64, Stop> {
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

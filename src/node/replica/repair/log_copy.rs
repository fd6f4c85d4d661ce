//! The second rule of the repair for a compacted log: it is replaced by that of an in-sync replica.
//!
//! The log of the source is fetched twice. The *survey* shows that it is intact and fits on the
//! disk, and the second pass writes the new segments. The local log stays in use until they are
//! complete, and keeps the records that are appended meanwhile.

use std::ops::Range;
use std::sync::atomic::{AtomicI64, Ordering};

use ottla_storage::ReadError;
use ottla_storage::batch_iter::DamagedRange;
use ottla_storage::cleaner::CleanError;
use parking_lot::{RwLock, RwLockReadGuard, RwLockWriteGuard};

use super::latest_values::LatestValues;
use super::round::{Round, Stop};
use super::sources::{Batches, Found, Response, Source, split_valid_batch};
use crate::replication::TOMBSTONES_RETAINED_MS;

/// Reads of committed records by followers, which are therefore catching up. Such a follower relies
/// on the later tombstones and markers of its leader (decision 26), but a copy may lack them.
///
/// The retention for the cleaner cannot protect it, because that starts only after the read.
#[derive(Default)]
pub(crate) struct CatchUpReads {
    /// Shared by the reads, and exclusive while a copy replaces the segments.
    lock: RwLock<()>,
    /// Wall-clock time until which a follower may rely on the current segments.
    relied_on_until_ms: AtomicI64,
}

impl CatchUpReads {
    /// Returns `None` while a copy replaces the segments.
    pub fn try_start(&self) -> Option<RwLockReadGuard<'_, ()>> {
        self.lock.try_read()
    }

    /// Records a read that has returned records. Call it before dropping the guard of that read.
    pub fn record(&self, now_ms: i64) {
        let until_ms = now_ms + TOMBSTONES_RETAINED_MS;
        self.relied_on_until_ms.store(until_ms, Ordering::Release);
    }

    /// Forgets the recorded reads, because no follower relies on them any longer.
    pub fn clear(&self) {
        self.relied_on_until_ms.store(i64::MIN, Ordering::Release);
    }

    /// Prevents further reads until the guard is dropped. Fails if a follower relies on an earlier
    /// one, which ends with a leader change. Blocks.
    fn pause(&self, now_ms: i64) -> Result<RwLockWriteGuard<'_, ()>, Stop> {
        let guard = self.lock.write();
        if now_ms < self.relied_on_until_ms.load(Ordering::Acquire) {
            return Err(Stop::Leading);
        }
        Ok(guard)
    }
}

/// The part of its log that a source has sent.
#[derive(PartialEq)]
struct Fetched {
    bytes: u64,
    end_offset: i64,
}

impl Round<'_> {
    /// Replaces the log. Fails with [`Stop::Lost`] if no in-sync replica is intact.
    pub(super) fn copy_log(&mut self) -> Result<(), Stop> {
        let mut failure = Stop::Lost;

        // A replica outside the ISR continues the copy with the log of the leader, which is the
        // first source. That log may lack tombstones and markers for the records of the others.
        let is_behind = self.sources.consistent_end.is_none();
        let count = if is_behind { 1 } else { usize::MAX };
        for source in self.sources.replicas.clone().into_iter().take(count) {
            if source.is_in_sync {
                match self.copy_log_of(source) {
                    Err(Stop::Lost) => {}
                    Err(Stop::Waiting) => failure = Stop::Waiting,
                    copied => return copied,
                }
            }
        }
        Err(failure)
    }

    fn copy_log_of(&mut self, source: Source) -> Result<(), Stop> {
        let log = self.log;
        log.disk().check_free_space(log.size_bytes())?;
        let survey = self.survey_log(source)?;
        log.disk().check_free_space(survey.bytes)?;
        // Hand over before the second download if the swap is already impossible.
        drop(self.catch_up_reads.pause(self.now_ms)?);

        let end = survey.end_offset;
        let mut rewrite = log.rewrite(i64::MIN..end, self.now_ms)?;
        // The local cleaner may have removed later tombstones during the survey.
        if log.cleaned_to() > Some(end) {
            return Err(CleanError::Aborted.into());
        }

        let start = log.local_start_offset();
        let copy = self.fetch_log(source, start..end, |round, batches, bounds| {
            round.append(&mut rewrite, batches, bounds)
        })?;

        // The source can remove a value that it has sent, and then its tombstone. Even a short copy
        // is at risk, because the delete horizon may have expired before the source received it.
        let may_lack_tombstones = copy != survey;
        let is_later = |range: &DamagedRange| range.next_offset > end;
        let has_new_damage = rewrite.damaged_ranges().iter().any(is_later);
        if copy.end_offset < end || may_lack_tombstones || has_new_damage {
            return Err(CleanError::Aborted.into());
        }

        let offsets = rewrite.offsets();
        self.append_intact(&mut rewrite, end..offsets.end, &Range::default())?;
        let paused_reads = self.catch_up_reads.pause(self.now_ms)?;
        let is_compacted_differently = true;
        let segments = rewrite.finish(is_compacted_differently)?;
        drop(paused_reads);
        log.set_lacks_compacted_segments(false);
        self.filled_gaps.record_rewrite();

        tracing::info!(
            partition = %log.topic_partition(),
            ?offsets,
            source = source.broker_id,
            "replaced a damaged compacted log with that of another replica"
        );
        self.counts.record_rewrite(segments, &[]);
        Ok(())
    }

    /// Returns whether this replica leads, and `source` is intact up to `end`, but its retention
    /// has deleted more records. As a follower, this replica adopts the later log start offset.
    fn source_starts_later(&mut self, source: Source, end: i64) -> Result<bool, Stop> {
        if !self.sources.is_leader() || !self.log.config().cleanup_delete {
            return Ok(false);
        }

        match (self.sources.fetch)(source.broker_id, self.log.local_start_offset()) {
            Response::Deleted { log_start } => {
                let rest = self.fetch_log(source, log_start..end, |_, _, _| Ok(()))?;
                Ok(rest.end_offset >= end)
            }
            Response::Records { .. } | Response::Missing { .. } => Ok(false),
            Response::Unavailable => Err(Stop::Waiting),
        }
    }

    /// Fails with [`Stop::Lost`] unless the log of `source` can replace the local one.
    fn survey_log(&mut self, source: Source) -> Result<Fetched, Stop> {
        let log = self.log;
        let is_behind = self.sources.consistent_end.is_none();
        let mut unconfirmed = match LatestValues::read(log, is_behind, self.now_ms) {
            Ok(values) => values,
            Err(ReadError::Storage(error)) => return Err(error.into()),
            Err(_) => return Err(CleanError::Aborted.into()),
        };

        // The source may lack the latest records, but none that is committed or damaged.
        let damage_end = log.damaged_ranges().last().map(|range| range.next_offset);
        let required_end = log.high_watermark().max(damage_end.unwrap_or(0));
        let offsets = log.local_start_offset()..log.log_end_offset();
        let survey = self.fetch_log(source, offsets, |_, copy, _| {
            for (batch, bytes) in &copy.batches {
                unconfirmed.confirm(batch, bytes);
            }
            Ok(())
        })?;
        if survey.bytes == 0 && self.source_starts_later(source, required_end)? {
            return Err(Stop::Leading);
        }
        if survey.end_offset < required_end {
            return Err(Stop::Lost);
        }

        self.confirm_by_later_records(source, survey.end_offset, &mut unconfirmed)?;
        match unconfirmed.first_unconfirmed() {
            Some(offset) if offset < survey.end_offset => {
                tracing::warn!(
                    partition = %log.topic_partition(),
                    offset,
                    source = source.broker_id,
                    "another replica lacks the latest value of a key; not using it for the repair"
                );
                Err(Stop::Lost)
            }
            _ => Ok(survey),
        }
    }

    /// Reads the records of `source` from `offset` on, because its cleaner may have replaced local
    /// values by them.
    fn confirm_by_later_records(
        &mut self,
        source: Source,
        mut offset: i64,
        unconfirmed: &mut LatestValues,
    ) -> Result<(), Stop> {
        while !unconfirmed.is_empty() {
            let (mut records, high_watermark) = match (self.sources.fetch)(source.broker_id, offset)
            {
                Response::Records {
                    records,
                    high_watermark,
                } => (records, high_watermark),
                Response::Missing { .. } | Response::Deleted { .. } => break,
                Response::Unavailable => return Err(Stop::Waiting),
            };

            let fetch_offset = offset;
            while let Some((batch, bytes)) = split_valid_batch(&mut records) {
                unconfirmed.confirm(&batch, &bytes);
                offset = batch.next_offset();
            }
            if offset <= fetch_offset || offset >= high_watermark {
                break;
            }
        }
        Ok(())
    }

    /// Fetches `offsets` from one replica, up to the first offset that it cannot serve.
    /// Passes each response to `consume`, with the offsets that its batches may have.
    fn fetch_log(
        &mut self,
        source: Source,
        offsets: Range<i64>,
        mut consume: impl FnMut(&Self, &Batches, Range<i64>) -> Result<(), Stop>,
    ) -> Result<Fetched, Stop> {
        // The batch that contains the log start offset may start before it.
        let mut floor = self
            .log
            .segments()
            .first()
            .map_or(0, |first| first.base_offset());
        let mut offset = offsets.start;
        let end = offsets.end;
        let mut bytes = 0;

        while offset < end {
            let copy = match self.sources.find_on(source, &(offset..end), floor) {
                Found::Batches(copy) => copy,
                Found::Missing { .. } => break,
                Found::Unavailable => return Err(Stop::Waiting),
            };
            consume(self, &copy, floor..end)?;

            bytes += copy
                .batches
                .iter()
                .map(|(_, batch)| batch.len() as u64)
                .sum::<u64>();
            offset = copy.next_offset.min(end);
            floor = offset;
        }

        Ok(Fetched {
            bytes,
            end_offset: offset,
        })
    }
}

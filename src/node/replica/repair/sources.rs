//! Decides which batches of other replicas, the *sources*, may replace damaged batches of the local
//! log. A *damaged range* is a part of a segment whose batches are corrupt or missing, and a
//! *round* is one attempt to repair all of them.
//!
//! Another replica may have diverged, and then has different records at the same offsets. A leader
//! epoch and an offset identify a batch (KIP-101), so a batch of any replica is accepted if its
//! epoch matches the local leader epoch cache.
//!
//! That cache can be damaged or incomplete, too. A batch with an unexpected epoch is therefore also
//! accepted where both logs are known to be equal: it is committed and both replicas are in sync,
//! or a later batch of that replica has the expected epoch.
//!
//! `Sources::find` is the entry point. It fetches from each replica in turn (`find_on`), takes the
//! batches of the response as long as their offsets and epochs pass these checks
//! (`accept_batches`), and returns the best result. Remote storage is the last source of a tiered
//! log.

use std::ops::Range;

use bytes::Bytes;
use ottla_storage::Log;
use ottla_storage::batch::AnyBatch;
use ottla_storage::batch_iter::DamagedRange;

/// The `floor` with which [`Sources::find`] accepts a batch wherever it starts.
pub(super) const NO_FLOOR: i64 = i64::MIN;

/// Maximum number of steps of one search for the end of missing offsets. A replica that does not
/// report the end of its damage needs one for each offset. The next round continues the search.
pub(super) const SEARCH_STEPS_MAX: usize = 10_000;

/// Another replica of the partition.
#[derive(Clone, Copy, Debug)]
pub(super) struct Source {
    pub broker_id: i32,
    pub is_in_sync: bool,
}

/// The remote segments of this log. They have only committed records.
pub(super) const REMOTE_STORAGE: Source = Source {
    broker_id: -1,
    is_in_sync: true,
};

/// Response of a replica to a Fetch request.
pub(crate) enum Response {
    Records {
        records: Bytes,
        high_watermark: i64,
    },
    /// The offset is damaged or beyond the log end, and so are all offsets before `next_offset`, if
    /// the replica has reported it.
    Missing {
        next_offset: Option<i64>,
    },
    /// The offset is below the log start offset of the replica.
    Deleted {
        log_start: i64,
    },
    /// The replica did not respond, or is in another leader epoch.
    Unavailable,
}

/// The other replicas of a partition, from which a round fetches batches.
pub(super) struct Sources<'a> {
    pub log: &'a Log,
    /// In the order of preference.
    pub replicas: Vec<Source>,
    /// Offset below which the local log is the same as the leader's. `None` if this replica is
    /// outside the ISR, because it may then have diverged anywhere.
    pub consistent_end: Option<i64>,
    /// Offsets that an unfinished search has found missing on all replicas.
    pub searched: Vec<Range<i64>>,
    /// Fetches from a broker at an offset.
    pub fetch: &'a mut dyn FnMut(i32, i64) -> Response,
}

/// Batches of another replica.
#[derive(Default)]
pub(super) struct Batches {
    pub batches: Vec<(AnyBatch, Bytes)>,
    /// Offset at which the search continues. `batches` has all batches of the replica between the
    /// requested offset and this one. It is empty if the replica has only an offset gap there.
    pub next_offset: i64,
    /// Whether offsets or records are missing.
    pub is_compacted: bool,
    /// Whether the epoch of a batch differs from the local leader epoch cache.
    has_other_epoch: bool,
}

/// State of the local batches that [`Sources::find`] replaces.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Local {
    Damaged,
    Readable,
    /// The log has an offset gap, which may be a loss.
    Absent,
}

/// Result of [`Sources::find`].
pub(super) enum Found {
    Batches(Batches),
    /// All replicas have responded, and none has the offset, or any other one before `next_offset`.
    Missing {
        next_offset: i64,
    },
    /// A replica that may have the offset has not responded, or has not committed its batch yet.
    Unavailable,
}

/// The results of the replicas that have no batch with the expected epoch. [`Sources::find`] falls
/// back on them after it has tried all replicas.
struct Fallbacks {
    /// The first copy with an unexpected, but proven, epoch.
    other_epoch: Option<Batches>,
    /// The ends of the offset gaps that replicas have at the requested offset.
    gap_ends: Vec<i64>,
    /// The first offset that may exist on one of the replicas that lack the requested offset.
    missing_end: i64,
    /// Whether a replica that is worth waiting for is unavailable.
    must_wait: bool,
}

/// Result of the search for a batch that another replica shares with the local log.
enum Comparison {
    /// The batch at this offset has the expected epoch, so both logs are equal before it (KIP-101).
    EqualBefore(i64),
    /// No batch has the expected epoch up to this offset, where the search has ended.
    UnprovenBefore(i64),
}

/// A replica has stopped responding.
struct NoResponse;

impl Sources<'_> {
    /// Returns whether the local replica is the leader.
    pub fn is_leader(&self) -> bool {
        self.consistent_end == Some(i64::MAX)
    }

    /// Returns the next batches of `offsets` from the first replica that has them. A batch with
    /// records is rejected if it starts before `floor`.
    pub fn find(&mut self, offsets: Range<i64>, floor: i64, local: Local) -> Found {
        let mut fallbacks = Fallbacks {
            other_epoch: None,
            gap_ends: Vec::new(),
            missing_end: offsets.end,
            must_wait: false,
        };

        for source in self.replicas.clone() {
            match self.find_on(source, &offsets, floor) {
                Found::Batches(copy) if copy.batches.is_empty() => {
                    fallbacks.gap_ends.push(copy.next_offset);
                }
                Found::Batches(copy) if copy.has_other_epoch => {
                    fallbacks.other_epoch.get_or_insert(copy);
                }
                Found::Batches(copy) => return Found::Batches(copy),
                Found::Missing { next_offset } => {
                    fallbacks.missing_end = fallbacks.missing_end.min(next_offset);
                }
                Found::Unavailable => {
                    // If the local batches are readable, only an in-sync replica is worth waiting
                    // for.
                    fallbacks.must_wait |= source.is_in_sync || local != Local::Readable;
                }
            }
        }

        if local == Local::Damaged && offsets.start < self.log.tiered_end() {
            match self.find_on(REMOTE_STORAGE, &offsets, floor) {
                Found::Batches(copy) if !copy.batches.is_empty() => return Found::Batches(copy),
                // The gap may be an earlier loss, so another replica may still have the records.
                Found::Batches(Batches { next_offset, .. }) | Found::Missing { next_offset } => {
                    fallbacks.missing_end = next_offset.min(fallbacks.missing_end);
                }
                Found::Unavailable => fallbacks.must_wait = true,
            }
        }

        self.best_fallback(fallbacks, offsets.start, local)
    }

    /// Returns the result for `offset` if no replica has a batch with the expected epoch there.
    fn best_fallback(&self, fallbacks: Fallbacks, offset: i64, local: Local) -> Found {
        if let Some(copy) = fallbacks.other_epoch {
            return Found::Batches(copy);
        }

        // The other replicas may have copied a local gap, so their gaps do not explain it.
        if local == Local::Absent && fallbacks.must_wait {
            return Found::Unavailable;
        }

        let mut next_offset = fallbacks.missing_end;
        if let Some(&gap_end) = fallbacks.gap_ends.iter().min() {
            // In a log without compaction, an offset gap may be damage of that replica, so it
            // counts only if all replicas have it.
            let is_on_all_replicas = fallbacks.gap_ends.len() == self.replicas.len();
            if !self.log.is_uncompacted() || (is_on_all_replicas && local != Local::Readable) {
                let mut gap = Batches::default();
                gap.skip_gap(gap_end);
                return Found::Batches(gap);
            }
            next_offset = next_offset.min(gap_end);
        }

        if fallbacks.must_wait {
            return Found::Unavailable;
        }

        // Skip only the offsets that every replica lacks, but at least one, so that the search
        // advances.
        Found::Missing {
            next_offset: next_offset.max(offset + 1),
        }
    }

    /// Returns the first of `offsets` that a replica has, or their end. Skips only offsets that all
    /// replicas have reported as missing. Returns `None` if a later round must continue the search.
    pub fn first_available(&mut self, offsets: Range<i64>) -> Option<i64> {
        let earlier_searches = self
            .searched
            .iter()
            .filter(|range| range.contains(&offsets.start));
        let mut offset = earlier_searches.fold(offsets.start, |end, range| end.max(range.end));

        for _ in 0..SEARCH_STEPS_MAX {
            // Retention continues during the search.
            offset = offset.max(self.log.local_start_offset());
            if offset >= offsets.end {
                return Some(offsets.end);
            }

            match self.find(offset..offsets.end, NO_FLOOR, Local::Damaged) {
                Found::Unavailable => return None,
                Found::Batches(_) => return Some(offset),
                Found::Missing { next_offset } => offset = next_offset,
            }
        }

        self.searched.push(offsets.start..offset);
        None
    }

    /// Like [`Self::find`], for one replica.
    pub fn find_on(&mut self, source: Source, offsets: &Range<i64>, floor: i64) -> Found {
        let (records, high_watermark) = match (self.fetch)(source.broker_id, offsets.start) {
            Response::Records {
                records,
                high_watermark,
            } => (records, high_watermark),
            // If the replica has not reported where the missing offsets end, nothing is known about
            // the later ones. `find` then advances by one offset.
            Response::Missing { next_offset } => {
                let next_offset = next_offset.unwrap_or(offsets.start);
                return Found::Missing { next_offset };
            }
            Response::Deleted { log_start } => {
                return Found::Missing {
                    next_offset: log_start,
                };
            }
            Response::Unavailable => return Found::Unavailable,
        };

        // Without records, the offset is the log end of that replica.
        if records.is_empty() {
            return Found::Missing {
                next_offset: offsets.end,
            };
        }

        let committed_end = source.is_in_sync.then_some(high_watermark);
        self.accept_batches(source, records, committed_end, offsets, floor)
    }

    /// Returns the batches at the start of a response that belong to the local log. Each batch is
    /// validated here, because Apache Kafka sends damaged batches as they are.
    ///
    /// The result ends before the first batch that fails a check. The caller's next search starts
    /// there, so only a failure of the first batch must decide between `Missing` and `Unavailable`.
    /// `committed_end` is the high watermark of the source if it is in sync.
    fn accept_batches(
        &mut self,
        source: Source,
        mut records: Bytes,
        committed_end: Option<i64>,
        offsets: &Range<i64>,
        floor: i64,
    ) -> Found {
        let mut copy = Batches {
            next_offset: offsets.start,
            ..Batches::default()
        };

        // The offset below which both logs are known to be equal.
        let mut shared_end = committed_end.min(self.consistent_end);

        while copy.next_offset < offsets.end {
            let Some((batch, bytes)) = split_valid_batch(&mut records) else {
                break;
            };
            let first_offset = batch.first_offset(&bytes);
            if !copy.is_continued_by(&batch, first_offset, floor, &records) {
                break;
            }

            // A batch after a committed range only shows that the range is an offset gap, so its
            // epoch is not compared. A follower may be unable to fetch that epoch before this
            // repair ends.
            let ends_committed_gap =
                first_offset >= offsets.end && committed_end >= Some(offsets.end);
            let is_first = copy.batches.is_empty();

            if !ends_committed_gap && !self.has_expected_epoch(&batch) {
                let batch_end = Some(batch.next_offset().min(offsets.end));
                let mut rejected_end = batch.next_offset();
                if is_first && shared_end < batch_end {
                    match self.compare_after(source, &batch) {
                        Ok(Comparison::EqualBefore(end)) => shared_end = Some(end),
                        Ok(Comparison::UnprovenBefore(end)) => rejected_end = end,
                        Err(NoResponse) => return Found::Unavailable,
                    }
                }

                // Batches with the expected epoch are returned separately, because `find` prefers
                // them.
                if shared_end >= batch_end && (is_first || copy.has_other_epoch) {
                    copy.has_other_epoch = true;
                } else if is_first && source.is_in_sync {
                    // The replica soon commits the batch, which is a proof, or truncates it.
                    return Found::Unavailable;
                } else if is_first && first_offset <= offsets.start {
                    // The replica has diverged: it has other records at these offsets.
                    let next_offset = rejected_end;
                    return Found::Missing { next_offset };
                } else {
                    break;
                }
            }

            let follows_gap = first_offset > copy.next_offset;
            if follows_gap && self.log.is_uncompacted() {
                // Without compaction, a gap is a result of its own, without batches, so that `find`
                // can compare it with the other replicas.
                if is_first {
                    copy.skip_gap(first_offset.min(offsets.end));
                }
                break;
            }
            if first_offset >= offsets.end {
                // The rest of the requested offsets is a gap.
                copy.skip_gap(offsets.end);
                break;
            }
            copy.push(batch, bytes, first_offset);
        }

        found_or_missing(copy, offsets)
    }

    /// Returns whether the local leader epoch cache agrees with a batch. Messages of magic 0 and 1
    /// have no epoch.
    fn has_expected_epoch(&self, batch: &AnyBatch) -> bool {
        match batch {
            AnyBatch::Current(header) => {
                self.log.expected_epoch(header.base_offset) == header.leader_epoch
            }
            AnyBatch::Legacy(_) => true,
        }
    }

    /// Searches `source` for a batch after `batch` that has the expected epoch. It tries the first
    /// one that is intact in the local log, and then the earlier ones.
    fn compare_after(
        &mut self,
        source: Source,
        batch: &AnyBatch,
    ) -> Result<Comparison, NoResponse> {
        let mut intact = batch.next_offset();
        for range in self.log.damaged_ranges().iter() {
            if offsets_of(range).contains(&intact) {
                intact = range.next_offset;
            }
        }

        match self.compare(source, intact..intact + 1)? {
            Comparison::UnprovenBefore(_) => self.compare(source, batch.next_offset()..intact),
            equal => Ok(equal),
        }
    }

    /// Reads `offsets` from `source` up to the first batch with the expected epoch. It stops at the
    /// log end of the source, and at damage whose end is unknown.
    fn compare(&mut self, source: Source, offsets: Range<i64>) -> Result<Comparison, NoResponse> {
        let mut offset = offsets.start;
        while offset < offsets.end {
            let requested = offset;
            let mut records = Bytes::new();
            match (self.fetch)(source.broker_id, offset) {
                Response::Records { records: read, .. } => records = read,
                Response::Missing { next_offset } => offset = offset.max(next_offset.unwrap_or(0)),
                Response::Deleted { .. } => {}
                Response::Unavailable => return Err(NoResponse),
            }

            while offset < offsets.end
                && let Some((batch, _)) = split_valid_batch(&mut records)
            {
                let is_in_log = batch.last_offset() < self.log.log_end_offset();
                if is_in_log && self.has_expected_epoch(&batch) {
                    return Ok(Comparison::EqualBefore(offset));
                }
                offset = offset.max(batch.next_offset());
            }

            if offset == requested {
                break;
            }
        }

        Ok(Comparison::UnprovenBefore(offset))
    }

    /// Returns whether a replica may have a batch at the start of `lost` that `find` has rejected
    /// because of its leader epoch. A replica that does not respond may have one.
    pub fn may_have_rejected_copy(&mut self, lost: &Range<i64>) -> bool {
        // A batch that reaches beyond the lost offsets cannot be the one that was there.
        let is_copy = |batch: AnyBatch| batch.last_offset() < lost.end;

        for source in &self.replicas {
            let may_have_copy = match (self.fetch)(source.broker_id, lost.start) {
                Response::Records { records, .. } => AnyBatch::parse(&records).is_ok_and(is_copy),
                Response::Deleted { .. } | Response::Missing { .. } => false,
                Response::Unavailable => true,
            };
            if may_have_copy {
                return true;
            }
        }
        false
    }
}

impl Batches {
    /// Returns whether the offsets of `batch` are plausible after the batches so far. `following`
    /// has the batches after it in the response.
    fn is_continued_by(
        &self,
        batch: &AnyBatch,
        first_offset: i64,
        floor: i64,
        following: &[u8],
    ) -> bool {
        if batch.next_offset() <= self.next_offset {
            return false;
        }

        // Only a batch that replaces lost records may overlap earlier offsets. The round trims it.
        let lowest_offset = if self.batches.is_empty() {
            floor
        } else {
            self.next_offset
        };
        if first_offset < lowest_offset && !batch.replaces_lost_records() {
            return false;
        }

        // The checksum does not cover the offset. If damage has raised it, the batch appears to
        // follow a gap, and the next batch then has lower offsets and contradicts it.
        let follows_gap = first_offset > self.next_offset;
        let is_contradicted = follows_gap
            && AnyBatch::parse(following)
                .is_ok_and(|next| next.last_offset() < batch.next_offset());
        !is_contradicted
    }

    /// Records that the replica has no records from `next_offset` up to `gap_end`.
    fn skip_gap(&mut self, gap_end: i64) {
        self.is_compacted = true;
        self.next_offset = gap_end;
    }

    /// Adds a batch that has passed all checks.
    fn push(&mut self, batch: AnyBatch, bytes: Bytes, first_offset: i64) {
        let follows_gap = first_offset > self.next_offset;
        self.is_compacted |= follows_gap || batch.is_compacted();

        self.next_offset = batch.next_offset();
        self.batches.push((batch, bytes));
    }
}

/// Returns `copy` as the result for `offsets`, unless it covers none of them.
fn found_or_missing(copy: Batches, offsets: &Range<i64>) -> Found {
    if copy.next_offset > offsets.start {
        Found::Batches(copy)
    } else {
        Found::Missing {
            next_offset: offsets.start + 1,
        }
    }
}

/// Removes the first batch from `records`, if it is complete and has a valid checksum.
pub(super) fn split_valid_batch(records: &mut Bytes) -> Option<(AnyBatch, Bytes)> {
    let batch = AnyBatch::parse(records).ok()?;
    if !batch.crc_is_valid(records.get(..batch.size_bytes())?) {
        return None;
    }

    let bytes = records.split_to(batch.size_bytes());
    Some((batch, bytes))
}

pub(super) fn offsets_of(range: &DamagedRange) -> Range<i64> {
    range.first_offset..range.next_offset
}

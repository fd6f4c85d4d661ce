//! Decides which batches of other replicas, the *sources*, may replace damaged batches of the local
//! log. A *damaged range* is a part of a segment whose batches are corrupt or missing, and a
//! *round* is one attempt to repair all of them.
//!
//! Another replica may have diverged, and then has different records at the same offsets. A leader
//! epoch and an offset identify a batch (KIP-101), so a batch of any replica is accepted if its
//! epoch matches the local leader epoch cache.
//!
//! That cache can be damaged or incomplete, too. A batch with an unexpected epoch is therefore
//! accepted with one of three other proofs:
//!
//! - It is committed on an in-sync replica, at an offset where the local log cannot have diverged.
//! - A later batch of the same replica has the expected epoch. Two logs are equal before such a
//!   *shared* batch.
//! - The damaged local bytes still contain its header.
//!
//! `Sources::find` is the entry point. It fetches from each replica in turn (`find_on`), takes the
//! batches of the response as long as their offsets and epochs pass these checks
//! (`accept_batches`), and returns the best result.

use std::fs::File;
use std::ops::Range;
use std::os::unix::fs::FileExt;

use bytes::Bytes;
use ottla_storage::Log;
use ottla_storage::batch::{AnyBatch, BatchHeader, HEADER_BYTES};
use ottla_storage::batch_iter::DamagedRange;
use ottla_storage::names::FileKind;

/// The `floor` with which [`Sources::find`] accepts a batch wherever it starts.
pub(super) const NO_FLOOR: i64 = i64::MIN;

/// Maximum number of requests in the search for a batch that both logs have.
const SHARED_BATCH_FETCHES_MAX: usize = 16;
/// Number of those requests after which the search skips to the end of the damaged range.
const FETCHES_IN_RANGE_MAX: usize = 4;

/// Another replica of the partition.
#[derive(Clone, Copy, Debug)]
pub(super) struct Source {
    pub broker_id: i32,
    pub is_in_sync: bool,
}

/// Response of a replica to a Fetch request.
pub(crate) enum Response {
    Records {
        records: Bytes,
        high_watermark: i64,
    },
    /// The offset is damaged or outside the log, and so are all offsets before `next_offset`, if
    /// the replica has reported it.
    Missing {
        next_offset: Option<i64>,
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
    /// If set, a replica outside the ISR is used only if its high watermark has reached this
    /// offset. Otherwise, it may have records whose tombstones it has not received.
    pub high_watermark_min: Option<i64>,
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
/// back on them after it has asked all replicas.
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

/// What is known about one replica when the epochs of its batches are checked.
struct EpochEvidence {
    /// End of the requested offsets.
    range_end: i64,
    /// Whether the replica is in sync, and has committed all requested offsets.
    is_range_committed: bool,
    /// Offset below which its batches belong to the local log, whatever their epoch.
    shared_end: Option<i64>,
}

/// Result of the check of the leader epoch of a fetched batch.
enum EpochCheck {
    /// The local leader epoch cache does not contradict the batch.
    Expected,
    /// The epoch is unexpected, but there is another proof that the batch belongs to the local log.
    Proven,
    /// The epoch is unexpected, and there is no such proof.
    Unproven,
}

/// A replica has stopped responding during the search for a shared batch.
struct NoResponse;

impl Sources<'_> {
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
                Found::Batches(copy) if copy.batches.is_empty() && self.log.is_uncompacted() => {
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
                    fallbacks.must_wait |= source.is_in_sync || local == Local::Damaged;
                }
            }
        }

        self.best_fallback(fallbacks, offsets.start, local)
    }

    /// Returns the result for `offset` if no replica has a batch with the expected epoch there.
    fn best_fallback(&self, fallbacks: Fallbacks, offset: i64, local: Local) -> Found {
        if let Some(copy) = fallbacks.other_epoch {
            return Found::Batches(copy);
        }

        let mut next_offset = fallbacks.missing_end;
        if let Some(&gap_end) = fallbacks.gap_ends.iter().min() {
            // In a log without compaction, an offset gap may be damage of that replica, so it
            // counts only if all replicas have it.
            let is_on_all_replicas = fallbacks.gap_ends.len() == self.replicas.len();
            if is_on_all_replicas && local == Local::Damaged {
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

    /// Like [`Self::find`], for one replica.
    fn find_on(&mut self, source: Source, offsets: &Range<i64>, floor: i64) -> Found {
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
            Response::Unavailable => return Found::Unavailable,
        };

        // Without records, the offset is the log end of that replica. An outdated replica must not
        // be used. Neither can supply any of `offsets`.
        let is_outdated = !source.is_in_sync
            && self
                .high_watermark_min
                .is_some_and(|min| high_watermark < min);
        if records.is_empty() || is_outdated {
            return Found::Missing {
                next_offset: offsets.end,
            };
        }

        let Ok(shared_end) = self.shared_end(source, &records, high_watermark, offsets.end) else {
            return Found::Unavailable;
        };
        let evidence = EpochEvidence {
            range_end: offsets.end,
            is_range_committed: source.is_in_sync && offsets.end <= high_watermark,
            shared_end,
        };
        self.accept_batches(source, records, &evidence, offsets, floor)
    }

    /// Returns the batches at the start of a response that belong to the local log. Each batch is
    /// validated here, because Apache Kafka sends damaged batches as they are.
    ///
    /// The result ends before the first batch that fails a check. The caller's next search starts
    /// there, so only a failure of the first batch must decide between `Missing` and `Unavailable`.
    fn accept_batches(
        &self,
        source: Source,
        mut records: Bytes,
        evidence: &EpochEvidence,
        offsets: &Range<i64>,
        floor: i64,
    ) -> Found {
        let mut copy = Batches {
            next_offset: offsets.start,
            ..Batches::default()
        };

        while copy.next_offset < offsets.end {
            let Some((batch, bytes)) = split_valid_batch(&mut records) else {
                break;
            };
            let first_offset = batch.first_offset(&bytes);
            if !copy.is_continued_by(&batch, first_offset, floor, &records) {
                break;
            }

            let is_first = copy.batches.is_empty();
            match self.check_epoch(&batch, &bytes, first_offset, evidence) {
                EpochCheck::Expected => {}
                EpochCheck::Proven if is_first || copy.has_other_epoch => {
                    copy.has_other_epoch = true;
                }
                // The batches so far have the expected epoch. They are returned separately, because
                // `find` prefers such batches.
                EpochCheck::Proven => break,
                // An in-sync replica soon commits the batch, which is a proof, or truncates it.
                EpochCheck::Unproven if is_first && source.is_in_sync => return Found::Unavailable,
                // The replica has diverged: it has other records at the offsets of this batch.
                EpochCheck::Unproven if is_first && first_offset <= offsets.start => {
                    let next_offset = batch.next_offset();
                    return Found::Missing { next_offset };
                }
                EpochCheck::Unproven => break,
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

    /// Compares the epoch of a batch with the local leader epoch cache, and looks for another proof
    /// if they differ.
    fn check_epoch(
        &self,
        batch: &AnyBatch,
        bytes: &[u8],
        first_offset: i64,
        evidence: &EpochEvidence,
    ) -> EpochCheck {
        // A batch after a committed range is not copied. It only shows that the range is an offset
        // gap, so its epoch is not compared: a follower may be unable to fetch that epoch before
        // this repair ends, and would then wait forever.
        if evidence.is_range_committed && first_offset >= evidence.range_end {
            return EpochCheck::Expected;
        }

        let has_epoch = matches!(batch, AnyBatch::Current(_));
        if !has_epoch || self.log.expected_epoch(first_offset) == batch.leader_epoch() {
            return EpochCheck::Expected;
        }

        let end_in_range = batch.next_offset().min(evidence.range_end);
        let is_shared = evidence.shared_end.is_some_and(|end| end_in_range <= end);
        if is_shared || has_header(self.log, bytes, first_offset) {
            EpochCheck::Proven
        } else {
            EpochCheck::Unproven
        }
    }

    /// Returns the offset below which the batches of `source` belong to the local log, whatever
    /// their epoch, or `None` if there is no proof for any offset.
    fn shared_end(
        &mut self,
        source: Source,
        records: &Bytes,
        high_watermark: i64,
        range_end: i64,
    ) -> Result<Option<i64>, NoResponse> {
        // A batch that is committed on an in-sync replica is the leader's, and so is the local one
        // below `consistent_end`.
        let committed_end = match self.consistent_end {
            Some(consistent_end) if source.is_in_sync => Some(high_watermark.min(consistent_end)),
            _ => None,
        };

        // If that covers the whole range, the fetches of a search are not needed.
        if committed_end.is_some_and(|end| range_end <= end) {
            return Ok(committed_end);
        }

        let shared_offset = self.find_shared_batch(source, records.clone(), range_end)?;
        Ok(shared_offset.max(committed_end))
    }

    /// Returns the offset of the first batch of `source` that has the locally expected epoch, if
    /// the search finds one. The two logs are equal before it.
    ///
    /// Usually this is the first batch of `records`. But recovery may have had to guess where an
    /// epoch starts in a damaged range. The right batches then have an unexpected epoch, and the
    /// search fetches further ones, up to the first batch after `range_end`.
    fn find_shared_batch(
        &mut self,
        source: Source,
        mut records: Bytes,
        range_end: i64,
    ) -> Result<Option<i64>, NoResponse> {
        // The offset of the next fetch, if the latest response shows one.
        let mut continue_at = None;
        let mut fetches = 0;

        loop {
            while let Some((AnyBatch::Current(batch), _)) = split_valid_batch(&mut records) {
                let is_shared = batch.base_offset < self.log.log_end_offset()
                    && self.log.expected_epoch(batch.base_offset) == batch.leader_epoch;
                if is_shared {
                    return Ok(Some(batch.base_offset));
                }
                // The local epoch after the damaged range is certain. If even that differs, the
                // replica has diverged.
                if batch.base_offset >= range_end {
                    return Ok(None);
                }
                continue_at = Some(batch.next_offset());
            }

            let Some(mut offset) = continue_at else {
                return Ok(None);
            };
            // A long search skips to the end of the range, where the epoch is certain.
            if fetches == FETCHES_IN_RANGE_MAX {
                offset = offset.max(range_end);
            }
            let has_local_epoch = offset < self.log.log_end_offset();
            if !has_local_epoch || fetches == SHARED_BATCH_FETCHES_MAX {
                return Ok(None);
            }

            fetches += 1;
            match (self.fetch)(source.broker_id, offset) {
                Response::Records {
                    records: fetched, ..
                } => {
                    records = fetched;
                    continue_at = None;
                }
                Response::Missing { next_offset } => continue_at = next_offset,
                Response::Unavailable => return Err(NoResponse),
            }
        }
    }

    /// Returns whether a replica may have a batch at the start of `lost` that `find` has rejected
    /// because of its leader epoch. A replica that does not respond may have one.
    pub fn may_have_rejected_copy(&mut self, lost: &Range<i64>) -> bool {
        // A batch that reaches beyond the lost offsets cannot be the one that was there.
        let is_copy = |batch: AnyBatch| batch.last_offset() < lost.end;

        for source in &self.replicas {
            let may_have_copy = match (self.fetch)(source.broker_id, lost.start) {
                Response::Records { records, .. } => AnyBatch::parse(&records).is_ok_and(is_copy),
                Response::Missing { .. } => false,
                Response::Unavailable => true,
            };
            if may_have_copy {
                return true;
            }
        }
        false
    }

    /// Returns whether this replica is outside the ISR, and lacks committed records of the first
    /// source. False if that source does not report its high watermark.
    pub fn is_catching_up(&mut self) -> bool {
        let is_in_isr = self.consistent_end.is_some();
        if is_in_isr {
            return false;
        }
        let Some(source) = self.replicas.first() else {
            return false;
        };

        let log_end = self.log.log_end_offset();
        match (self.fetch)(source.broker_id, log_end) {
            Response::Records { high_watermark, .. } => high_watermark > log_end,
            Response::Missing { .. } | Response::Unavailable => false,
        }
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

        // Only a batch without records, which stands for dropped offsets, may overlap earlier
        // offsets. The round trims it.
        let lowest_offset = if self.batches.is_empty() {
            floor
        } else {
            self.next_offset
        };
        if first_offset < lowest_offset && record_count(batch, first_offset) > 0 {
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
        let lacks_records = record_count(&batch, first_offset) < batch.next_offset() - first_offset;
        self.is_compacted |= follows_gap || lacks_records;

        self.next_offset = batch.next_offset();
        self.batches.push((batch, bytes));
    }
}

/// Returns whether a damaged range of the log contains the header of `batch`, which starts at
/// `offset`. The header has the leader epoch and the checksum, so this is the batch that was
/// damaged. Blocks.
fn has_header(log: &Log, batch: &[u8], offset: i64) -> bool {
    let damaged_ranges = log.damaged_ranges();
    let Some(range) = damaged_ranges
        .iter()
        .find(|range| offsets_of(range).contains(&offset))
    else {
        return false;
    };

    let path = log.path().join(FileKind::Log.file_name(range.segment_base));
    let Ok(file) = File::open(path) else {
        return false;
    };

    // Follow the lengths in the headers from the start of the range, as far as they can be parsed.
    let mut position = range.position;
    let mut bytes = [0; HEADER_BYTES];
    while position < range.end
        && file.read_exact_at(&mut bytes, position).is_ok()
        && let Ok(header) = BatchHeader::parse(&bytes)
    {
        if header.base_offset >= offset {
            return batch.starts_with(&bytes);
        }
        position += header.size_bytes() as u64;
    }
    false
}

/// Returns the number of records of a batch. A legacy message counts one for each of its offsets.
fn record_count(batch: &AnyBatch, first_offset: i64) -> i64 {
    match batch {
        AnyBatch::Current(header) => i64::from(header.record_count),
        AnyBatch::Legacy(_) => batch.next_offset() - first_offset,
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
fn split_valid_batch(records: &mut Bytes) -> Option<(AnyBatch, Bytes)> {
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

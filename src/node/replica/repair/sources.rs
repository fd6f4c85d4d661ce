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

use std::fs::File;
use std::ops::Range;
use std::os::unix::fs::FileExt;

use bytes::Bytes;
use ottla_storage::Log;
use ottla_storage::batch::{AnyBatch, BatchHeader, HEADER_BYTES};
use ottla_storage::batch_iter::DamagedRange;
use ottla_storage::names::FileKind;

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
    /// Offset below which the local log is the same as the leader's: `i64::MAX` on the leader, the
    /// high watermark on an in-sync follower, and `i64::MIN` outside the ISR.
    pub consistent_end: i64,
    /// A replica outside the ISR is used only if its high watermark has reached this offset.
    /// Otherwise, it may have records whose tombstones it has not received.
    pub high_watermark_min: i64,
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

impl Sources<'_> {
    /// Returns whether a replica may have a batch at the start of `lost` that `find` has rejected
    /// because of its leader epoch. A replica that does not respond may have one.
    pub fn may_have_rejected_copy(&mut self, lost: &Range<i64>) -> bool {
        // A batch that reaches beyond the lost offsets cannot be the one that was there.
        let is_copy = |batch: AnyBatch| batch.last_offset() < lost.end;

        self.replicas.iter().any(|source| {
            let response = (self.fetch)(source.broker_id, lost.start);
            match response {
                Response::Records { records, .. } => AnyBatch::parse(&records).is_ok_and(is_copy),
                Response::Missing { .. } => false,
                Response::Unavailable => true,
            }
        })
    }

    /// Returns whether this replica is outside the ISR, and lacks committed records of the first
    /// source. False if that source does not report its high watermark.
    pub fn is_catching_up(&mut self) -> bool {
        let is_in_isr = self.consistent_end != i64::MIN;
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

    /// Returns the next batches of `offsets` from the first replica that has them. A batch with
    /// records is rejected if it starts before `floor`; `i64::MIN` accepts any start.
    pub fn find(&mut self, offsets: Range<i64>, floor: i64, local: Local) -> Found {
        // The first copy with an unexpected epoch. It is used only if no replica has a matching
        // one.
        let mut other_epoch = None;
        // The ends of the offset gaps that replicas have at the start of `offsets`.
        let mut gap_ends = Vec::new();
        // The first offset that may exist on one of the replicas that lack the start of `offsets`.
        let mut missing_end = offsets.end;
        let mut is_unavailable = false;

        for source in self.replicas.clone() {
            match self.find_on(source, &offsets, floor) {
                Found::Batches(copy) if copy.batches.is_empty() && self.log.is_uncompacted() => {
                    gap_ends.push(copy.next_offset);
                }
                Found::Batches(copy) if copy.has_other_epoch => {
                    other_epoch.get_or_insert(copy);
                }
                Found::Batches(copy) => return Found::Batches(copy),
                Found::Missing { next_offset } => missing_end = missing_end.min(next_offset),
                Found::Unavailable => {
                    // If the local batches are readable, only an in-sync replica is worth waiting
                    // for.
                    is_unavailable |= source.is_in_sync || local == Local::Damaged;
                }
            }
        }

        if let Some(copy) = other_epoch {
            return Found::Batches(copy);
        }

        // In a log without compaction, an offset gap may be damage of that replica, so it counts
        // only if all replicas have it.
        let is_common_gap = local == Local::Damaged && gap_ends.len() == self.replicas.len();
        let gap_end = gap_ends.into_iter().min();
        if is_common_gap && let Some(next_offset) = gap_end {
            return Found::Batches(Batches {
                next_offset,
                is_compacted: true,
                ..Batches::default()
            });
        }

        if is_unavailable {
            return Found::Unavailable;
        }

        // Skip only the offsets that every replica lacks, but at least one, so that the search
        // advances.
        let next_offset = missing_end.min(gap_end.unwrap_or(i64::MAX));
        Found::Missing {
            next_offset: next_offset.max(offsets.start + 1),
        }
    }

    /// Like [`Self::find`], for one replica.
    fn find_on(&mut self, source: Source, offsets: &Range<i64>, floor: i64) -> Found {
        match (self.fetch)(source.broker_id, offsets.start) {
            Response::Records {
                records,
                high_watermark,
            } => {
                // Without records, the offset is the log end of that replica. A replica below
                // `high_watermark_min` must not be used. Neither can supply any of `offsets`.
                let is_outdated = !source.is_in_sync && high_watermark < self.high_watermark_min;
                if records.is_empty() || is_outdated {
                    return Found::Missing {
                        next_offset: offsets.end,
                    };
                }

                self.accept_batches(source, records, high_watermark, offsets, floor)
            }
            // If the replica has not reported where the missing offsets end, nothing is known about
            // the later ones. `find` then advances by one offset.
            Response::Missing { next_offset } => Found::Missing {
                next_offset: next_offset.unwrap_or(offsets.start),
            },
            Response::Unavailable => Found::Unavailable,
        }
    }

    /// Returns the offset below which the batches of `source` belong to the local log, whatever
    /// their epoch. Returns `None` if the replica stops responding.
    fn shared_end(
        &mut self,
        source: Source,
        records: &Bytes,
        high_watermark: i64,
        range_end: i64,
    ) -> Option<i64> {
        // A batch that is committed on an in-sync replica is the leader's, and so is the local one
        // below `consistent_end`. For any other replica, this proves nothing: `i64::MIN`.
        let committed_end = if source.is_in_sync {
            high_watermark.min(self.consistent_end)
        } else {
            i64::MIN
        };

        // That covers the whole range, so the fetches of a search are not needed.
        if range_end <= committed_end {
            return Some(committed_end);
        }

        let shared_offset = self.find_shared_batch(source, records.clone(), range_end)?;
        Some(shared_offset.max(committed_end))
    }

    /// Returns the offset of the first batch of `source` that has the locally expected epoch. The
    /// two logs are equal before it. Returns `i64::MIN` without such a batch, and `None` if the
    /// replica stops responding.
    ///
    /// Usually this is the first batch of `records`. But recovery may have had to guess where an
    /// epoch starts in a damaged range. The right batches then have an unexpected epoch, and the
    /// search fetches further ones, up to the first batch after `range_end`.
    fn find_shared_batch(
        &mut self,
        source: Source,
        mut records: Bytes,
        range_end: i64,
    ) -> Option<i64> {
        let mut next_offset = None;
        let mut fetches = 0;

        loop {
            while let Some((AnyBatch::Current(batch), _)) = split_valid_batch(&mut records) {
                if batch.base_offset < self.log.log_end_offset()
                    && self.log.expected_epoch(batch.base_offset) == batch.leader_epoch
                {
                    return Some(batch.base_offset);
                }
                // The local epoch after the damaged range is certain. If even that differs, the
                // replica has diverged.
                if batch.base_offset >= range_end {
                    return Some(i64::MIN);
                }
                next_offset = Some(batch.next_offset());
            }

            // The epoch after the range is certain, so a long search continues there.
            if fetches == FETCHES_IN_RANGE_MAX {
                next_offset = next_offset.map(|next| next.max(range_end));
            }

            // Give up if the last response shows no offset at which to continue, if the local log
            // has no epoch to compare there, or at the limit of requests.
            let Some(offset) = next_offset.take() else {
                return Some(i64::MIN);
            };
            if offset >= self.log.log_end_offset() || fetches == SHARED_BATCH_FETCHES_MAX {
                return Some(i64::MIN);
            }

            fetches += 1;
            match (self.fetch)(source.broker_id, offset) {
                Response::Records { records: next, .. } => records = next,
                Response::Missing { next_offset: next } => next_offset = next,
                Response::Unavailable => return None,
            }
        }
    }

    /// Returns the batches at the start of a response that belong to the local log. Each batch is
    /// validated here, because Apache Kafka sends damaged batches as they are.
    ///
    /// The result ends before the first batch that fails a check. The caller's next search starts
    /// there, so only a failure of the first batch must decide between `Missing` and `Unavailable`.
    fn accept_batches(
        &mut self,
        source: Source,
        mut records: Bytes,
        high_watermark: i64,
        offsets: &Range<i64>,
        floor: i64,
    ) -> Found {
        let Some(shared_end) = self.shared_end(source, &records, high_watermark, offsets.end)
        else {
            return Found::Unavailable;
        };

        let mut copy = Batches {
            next_offset: offsets.start,
            ..Batches::default()
        };
        while copy.next_offset < offsets.end
            && let Some((batch, bytes)) = split_valid_batch(&mut records)
        {
            let first_offset = batch.first_offset(&bytes);
            let record_count = record_count(&batch, first_offset);
            let is_first = copy.batches.is_empty();

            // The batch must continue the previous one. Only a batch without records, which stands
            // for dropped offsets, may start earlier; the caller trims it.
            //
            // The checksum does not cover the offset. If damage has raised it, the batch appears to
            // follow a gap, and the next batch then has lower offsets and contradicts it.
            let lowest_offset = if is_first { floor } else { copy.next_offset };
            let advances = batch.next_offset() > copy.next_offset;
            let starts_too_early = first_offset < lowest_offset && record_count > 0;
            let follows_gap = first_offset > copy.next_offset;
            let is_contradicted = follows_gap
                && AnyBatch::parse(&records)
                    .is_ok_and(|next| next.last_offset() < batch.next_offset());
            if !advances || starts_too_early || is_contradicted {
                break;
            }

            // A committed batch after the range is not copied. It only shows that the range is an
            // offset gap, so its epoch is not compared: a follower may be unable to fetch that
            // epoch before this repair ends, and would then wait forever.
            let ends_committed_gap =
                source.is_in_sync && offsets.end <= first_offset.min(high_watermark);
            let is_other_epoch = !ends_committed_gap
                && matches!(batch, AnyBatch::Current(_))
                && self.log.expected_epoch(first_offset) != batch.leader_epoch();

            // A batch with an unexpected epoch needs another proof that it belongs to the local
            // log.
            let is_shared = batch.next_offset().min(offsets.end) <= shared_end;
            if is_other_epoch && !is_shared && !has_header(self.log, &bytes, first_offset) {
                if is_first && source.is_in_sync {
                    // An in-sync replica soon commits the batch, which is a proof, or truncates it.
                    // Wait for that.
                    return Found::Unavailable;
                }
                if is_first && first_offset <= offsets.start {
                    // The replica has diverged: it has other records at the offsets of this batch.
                    return Found::Missing {
                        next_offset: batch.next_offset(),
                    };
                }
                break;
            }

            // Return the matching batches separately, because `find` prefers them.
            if is_other_epoch && !is_first && !copy.has_other_epoch {
                break;
            }
            copy.has_other_epoch |= is_other_epoch;

            // In a log without compaction, a gap is returned without batches, so that `find` can
            // compare it with the other replicas.
            if follows_gap {
                if self.log.is_uncompacted() && !is_first {
                    break;
                }
                copy.is_compacted = true;
                copy.next_offset = first_offset.min(offsets.end);
                if self.log.is_uncompacted() || first_offset >= offsets.end {
                    break;
                }
            }

            // Compaction can also remove records from within a batch.
            copy.is_compacted |= record_count < batch.next_offset() - first_offset;
            copy.next_offset = batch.next_offset();
            copy.batches.push((batch, bytes));
        }

        found_or_missing(copy, offsets)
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

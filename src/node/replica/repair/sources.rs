//! Decides which batches of other replicas belong to the local log.
//!
//! A leader epoch and an offset identify a batch (KIP-101), so a batch of any replica is accepted
//! if its epoch matches the local leader epoch cache. That cache can be damaged or incomplete, too.
//! A batch is therefore also accepted if it is committed on an in-sync replica, at an offset where
//! the local log cannot have diverged, if a later batch of that replica matches, or if the damaged
//! bytes still contain its header.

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

pub(super) struct Sources<'a> {
    pub log: &'a Log,
    /// In the order of preference.
    pub replicas: Vec<Source>,
    /// Offset below which the local log is the same as the leader's.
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
    /// Offset up to which the replica has no other batches.
    pub next_offset: i64,
    /// Whether offsets or records are missing.
    pub is_compacted: bool,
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
    Unavailable,
}

impl Sources<'_> {
    /// Returns whether a replica may have a batch at the start of `lost`, although it does not fit
    /// the local leader epochs.
    pub fn may_have_rejected_copy(&mut self, lost: &Range<i64>) -> bool {
        let is_copy = |batch: AnyBatch| batch.last_offset() < lost.end;
        let mut replicas = self.replicas.iter();
        replicas.any(|source| match (self.fetch)(source.broker_id, lost.start) {
            Response::Records { records, .. } => AnyBatch::parse(&records).is_ok_and(is_copy),
            Response::Missing { .. } => false,
            Response::Unavailable => true,
        })
    }

    /// Returns whether this replica is outside the ISR, and lacks committed records of the first
    /// source.
    pub fn is_catching_up(&mut self) -> bool {
        let (Some(source), i64::MIN) = (self.replicas.first(), self.consistent_end) else {
            return false;
        };
        let end = self.log.log_end_offset();
        matches!((self.fetch)(source.broker_id, end), Response::Records { high_watermark, .. } if high_watermark > end)
    }

    /// Returns the next batches of `offsets` from the first replica that has them. No batch with
    /// records starts before `floor`.
    pub fn find(&mut self, offsets: Range<i64>, floor: i64, local: Local) -> Found {
        let (mut other_epoch, mut gap_ends, mut is_unavailable) = (None, Vec::new(), false);
        let mut missing_end = offsets.end;
        for source in self.replicas.clone() {
            let found = match (self.fetch)(source.broker_id, offsets.start) {
                // Without records, the offset is the log end of that replica.
                Response::Records {
                    records,
                    high_watermark,
                } if records.is_empty()
                    || (!source.is_in_sync && high_watermark < self.high_watermark_min) =>
                {
                    Found::Missing {
                        next_offset: offsets.end,
                    }
                }
                Response::Records {
                    records,
                    high_watermark,
                } => self.check(source, records, high_watermark, &offsets, floor),
                Response::Missing { next_offset } => Found::Missing {
                    next_offset: next_offset.unwrap_or(offsets.start),
                },
                Response::Unavailable => Found::Unavailable,
            };
            match found {
                Found::Batches(copy) if copy.batches.is_empty() && self.log.is_uncompacted() => {
                    gap_ends.push(copy.next_offset)
                }
                Found::Batches(copy) if copy.has_other_epoch => {
                    other_epoch = other_epoch.or(Some(copy))
                }
                Found::Batches(copy) => return Found::Batches(copy),
                Found::Missing { next_offset } => missing_end = missing_end.min(next_offset),
                Found::Unavailable => {
                    is_unavailable |= source.is_in_sync || local == Local::Damaged
                }
            }
        }
        // In a log without compaction, an offset gap may be damage of that replica.
        let is_common_gap = local == Local::Damaged && gap_ends.len() == self.replicas.len();
        let gap_end = gap_ends.into_iter().min();
        let gap = gap_end
            .filter(|_| is_common_gap)
            .map(|next_offset| Batches {
                next_offset,
                is_compacted: true,
                ..Batches::default()
            });
        match other_epoch.or(gap) {
            Some(copy) => Found::Batches(copy),
            None if is_unavailable => Found::Unavailable,
            None => Found::Missing {
                next_offset: missing_end
                    .min(gap_end.unwrap_or(i64::MAX))
                    .max(offsets.start + 1),
            },
        }
    }

    /// Returns the offset below which the batches of `source` belong to the local log, whatever
    /// their epoch.
    fn shared_end(
        &mut self,
        source: Source,
        records: &Bytes,
        high_watermark: i64,
        range_end: i64,
    ) -> Option<i64> {
        let committed_end = if source.is_in_sync {
            high_watermark.min(self.consistent_end)
        } else {
            i64::MIN
        };
        if range_end <= committed_end {
            return Some(committed_end);
        }
        Some(
            self.find_shared_batch(source, records.clone(), range_end)?
                .max(committed_end),
        )
    }

    /// Returns the offset of a batch of `source` that the local log also has; the two logs are
    /// equal before it. Searches only if `records` start with an unexpected epoch: recovery may
    /// have had to guess where an epoch starts in a damaged range. Returns `i64::MIN` without such
    /// a batch, and `None` if the replica stops responding.
    fn find_shared_batch(
        &mut self,
        source: Source,
        mut records: Bytes,
        range_end: i64,
    ) -> Option<i64> {
        let (mut next_offset, mut fetches) = (None, 0..SHARED_BATCH_FETCHES_MAX);
        loop {
            while let Some((AnyBatch::Current(batch), _)) = split_valid_batch(&mut records) {
                if batch.base_offset < self.log.log_end_offset()
                    && self.log.expected_epoch(batch.base_offset) == batch.leader_epoch
                {
                    return Some(batch.base_offset);
                }
                if batch.base_offset >= range_end {
                    return Some(i64::MIN);
                }
                next_offset = Some(batch.next_offset());
            }
            // The epoch after the range is certain, so a long search continues there.
            if fetches.start == FETCHES_IN_RANGE_MAX {
                next_offset = next_offset.map(|next| next.max(range_end));
            }
            let offset = next_offset
                .take()
                .filter(|offset| *offset < self.log.log_end_offset());
            match offset
                .zip(fetches.next())
                .map(|(offset, _)| (self.fetch)(source.broker_id, offset))
            {
                Some(Response::Records { records: next, .. }) => records = next,
                Some(Response::Missing { next_offset: next }) => next_offset = next,
                Some(Response::Unavailable) => return None,
                None => return Some(i64::MIN),
            }
        }
    }

    /// Returns the acceptable batches at the start of a response. Apache Kafka sends damaged
    /// batches as they are.
    fn check(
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
            let (first, is_first) = (batch.first_offset(&bytes), copy.batches.is_empty());
            let record_count = record_count(&batch, first);
            let lowest = if is_first { floor } else { copy.next_offset };
            // The checksum does not cover the offset, so the next batch must not contradict it.
            let is_contradicted = first > copy.next_offset
                && AnyBatch::parse(&records)
                    .is_ok_and(|next| next.last_offset() < batch.next_offset());
            if batch.next_offset() <= copy.next_offset
                || (first < lowest && record_count > 0)
                || is_contradicted
            {
                break;
            }
            // A batch after the range only shows that the range is empty. Its epoch may be one that
            // a follower cannot fetch before this repair.
            let ends_committed_gap = source.is_in_sync && offsets.end <= first.min(high_watermark);
            let is_other_epoch = !ends_committed_gap
                && matches!(batch, AnyBatch::Current(_))
                && self.log.expected_epoch(first) != batch.leader_epoch();
            if is_other_epoch
                && batch.next_offset().min(offsets.end) > shared_end
                && !has_header(self.log, &bytes, first)
            {
                // An in-sync replica commits or truncates the batch soon.
                return match (is_first, source.is_in_sync) {
                    (true, true) => Found::Unavailable,
                    (true, false) if first <= offsets.start => Found::Missing {
                        next_offset: batch.next_offset(),
                    },
                    _ => finished(copy, offsets),
                };
            }
            if is_other_epoch && !is_first && !copy.has_other_epoch {
                break;
            }
            copy.has_other_epoch |= is_other_epoch;
            if first > copy.next_offset {
                if self.log.is_uncompacted() && !is_first {
                    break;
                }
                (copy.is_compacted, copy.next_offset) = (true, first.min(offsets.end));
                if self.log.is_uncompacted() || first >= offsets.end {
                    break;
                }
            }
            copy.is_compacted |= record_count < batch.next_offset() - first;
            copy.next_offset = batch.next_offset();
            copy.batches.push((batch, bytes));
        }
        finished(copy, offsets)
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
    let Ok(file) = File::open(log.path().join(FileKind::Log.file_name(range.segment_base))) else {
        return false;
    };
    let (mut position, mut bytes) = (range.position, [0; HEADER_BYTES]);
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

fn record_count(batch: &AnyBatch, first_offset: i64) -> i64 {
    match batch {
        AnyBatch::Current(header) => i64::from(header.record_count),
        AnyBatch::Legacy(_) => batch.next_offset() - first_offset,
    }
}

fn finished(copy: Batches, offsets: &Range<i64>) -> Found {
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
    let is_valid = batch.crc_is_valid(records.get(..batch.size_bytes())?);
    is_valid.then(|| (batch, records.split_to(batch.size_bytes())))
}

pub(super) fn offsets_of(range: &DamagedRange) -> Range<i64> {
    range.first_offset..range.next_offset
}

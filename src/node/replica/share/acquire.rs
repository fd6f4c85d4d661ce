//! Acquisition of records: selects the records that a member receives from the batches read from
//! the log.
//!
//! As in Kafka, members receive complete batches, which may be slightly more records than
//! requested, unless the member requires a strict limit (KIP-1206). A record that was released
//! repeatedly is delivered with fewer and fewer other records, and alone in the last attempt. A
//! record that crashes its consumers therefore does not prevent the delivery of others.

use std::ops::ControlFlow;
use std::sync::Arc;

use super::offset_ranges::{DeliveryState, OffsetRange};
use super::records::Records;
use super::settings::ShareSettings;

/// Offset range of a batch in the log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LogBatch {
    pub first: i64,
    pub last: i64,
    /// The batch belongs to an aborted transaction, and the group only reads committed data.
    pub is_aborted: bool,
}

/// Parameters of a member's fetch.
#[derive(Clone, Debug)]
pub struct AcquireRequest {
    pub member: Arc<str>,
    pub records_max: i64,
    /// Number of records after which a new acquired batch starts. Smaller batches of the log are
    /// combined.
    pub batch_size: i64,
    /// Whether `records_max` is a strict limit, even if this splits a batch.
    pub counts_records: bool,
    /// Monotonic time ([`ottla_base::Clock::monotonic_ms`]), so that changes of the system clock do
    /// not affect the duration of acquisition locks.
    pub now_ms: i64,
}

/// Range of records that a member has acquired. Both offsets are inclusive.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct AcquiredRecords {
    pub first_offset: i64,
    pub last_offset: i64,
    pub delivery_count: i16,
}

impl Records {
    /// Acquires the available records in `batches`, which contains the batches of the log starting
    /// at offset `from`.
    pub fn acquire(
        &mut self,
        request: &AcquireRequest,
        settings: &ShareSettings,
        from: i64,
        batches: &[LogBatch],
    ) -> Vec<AcquiredRecords> {
        let (Some(first), Some(last)) = (batches.first(), batches.last()) else {
            return Vec::new();
        };
        self.mark_absent(from, first.first);
        let first = first.first.max(self.start);
        let Some((last, records_max)) = self.allowed(request, settings, from, last.last) else {
            return Vec::new();
        };
        let pieces = self.pieces(first, last);
        let mut taking = Acquisition {
            records: self,
            request,
            settings,
            batches,
            first,
            last,
            left: records_max,
            acquired: Vec::new(),
        };
        for piece in pieces {
            if taking.left <= 0 || taking.acquire_piece(piece).is_break() {
                break;
            }
        }
        let acquired = taking.acquired;
        self.without_aborted(acquired, batches)
    }

    /// Returns the last offset that may be acquired, and the maximum number of records.
    fn allowed(
        &self,
        request: &AcquireRequest,
        settings: &ShareSettings,
        from: i64,
        last: i64,
    ) -> Option<(i64, i64)> {
        let locks_remaining = settings.record_locks_max - self.in_flight();
        let allowed = if locks_remaining > 0 {
            (last, request.records_max.min(locks_remaining))
        } else {
            // Released records can be acquired again even if the limit of record locks is reached.
            (
                last.min(self.next - 1),
                request.records_max.min(self.next - from),
            )
        };
        (allowed.1 > 0).then_some(allowed)
    }

    /// Marks the offsets from `first` up to but not including `end` as absent, because compaction
    /// has removed their records.
    fn mark_absent(&mut self, first: i64, end: i64) {
        let first = first.max(self.start);
        if first >= end {
            return;
        }
        self.runs.change(first, end - 1, |run| {
            if run.is_open() {
                run.state = DeliveryState::Archived;
            }
        });
        for piece in self.pieces(first, end - 1) {
            if let Piece::New(first, last) = piece {
                let absent = OffsetRange {
                    last,
                    batch: (first, last),
                    state: DeliveryState::Absent,
                    delivery_count: 0,
                    acknowledgement: None,
                    is_unsaved: false,
                };
                self.runs.insert(first, absent);
            }
        }
        self.next = self.next.max(end);
        self.advance();
    }

    fn pieces(&self, first: i64, last: i64) -> Vec<Piece> {
        let mut pieces = Vec::new();
        let mut expected = first;
        for (first, last, run) in self.runs.within(first, last) {
            if first > expected {
                pieces.push(Piece::New(expected, first - 1));
            }
            let known = Piece::Known(run.batch.0, run.batch.1);
            if pieces.last() != Some(&known) {
                pieces.push(known);
            }
            expected = last + 1;
        }
        if expected <= last {
            pieces.push(Piece::New(expected, last));
        }
        pieces
    }

    /// Removes the records of aborted transactions, which are never delivered.
    fn without_aborted(
        &mut self,
        acquired: Vec<AcquiredRecords>,
        batches: &[LogBatch],
    ) -> Vec<AcquiredRecords> {
        let aborted: Vec<&LogBatch> = batches.iter().filter(|batch| batch.is_aborted).collect();
        if aborted.is_empty() {
            return acquired;
        }
        let mut remaining = Vec::new();
        for records in acquired {
            let mut first = records.first_offset;
            let from = aborted.partition_point(|batch| batch.last < first);
            let overlapping = aborted.iter().skip(from);
            for batch in overlapping.take_while(|batch| batch.first <= records.last_offset) {
                let (from, to) = (batch.first.max(first), batch.last.min(records.last_offset));
                self.runs
                    .change(from, to, |run| run.state = DeliveryState::Archived);
                remaining.extend(records.part(first, from - 1));
                first = to + 1;
            }
            remaining.extend(records.part(first, records.last_offset));
        }
        self.advance();
        remaining
    }
}

/// Part of the offset range that was read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Piece {
    /// First and last offset of a batch that was acquired before.
    Known(i64, i64),
    New(i64, i64),
}

impl AcquiredRecords {
    fn part(self, first_offset: i64, last_offset: i64) -> Option<Self> {
        (first_offset <= last_offset).then_some(Self {
            first_offset,
            last_offset,
            ..self
        })
    }
}

/// State of one acquisition by a member.
struct Acquisition<'a> {
    records: &'a mut Records,
    request: &'a AcquireRequest,
    settings: &'a ShareSettings,
    batches: &'a [LogBatch],
    first: i64,
    last: i64,
    /// Remaining number of records that the member may acquire.
    left: i64,
    acquired: Vec<AcquiredRecords>,
}

impl Acquisition<'_> {
    fn acquire_piece(&mut self, piece: Piece) -> ControlFlow<()> {
        match piece {
            Piece::Known(first, last) => self.reacquire(first, last),
            Piece::New(first, last) => {
                self.acquire_new(first, last);
                ControlFlow::Continue(())
            }
        }
    }

    fn acquire_new(&mut self, first: i64, last: i64) {
        let last_needed = last.min(first + self.left - 1);
        let last = end_of_batch(self.batches, last_needed).min(last);
        if self.request.counts_records {
            self.add((first, last), last_needed);
            self.left -= last_needed - first + 1;
            return;
        }
        let batch_size = self.request.batch_size.max(1);
        let mut begin = first;
        if last - first >= batch_size {
            let from = self.batches.partition_point(|batch| batch.first <= first);
            let behind = self.batches.iter().skip(from);
            for batch in behind.take_while(|batch| batch.first <= last) {
                if batch.first - begin >= batch_size {
                    self.add((begin, batch.first - 1), batch.first - 1);
                    begin = batch.first;
                }
            }
        }
        self.add((begin, last), last);
        self.left -= last - first + 1;
    }

    /// Acquires a batch up to `last_taken`. The rest remains available and stays part of the batch.
    fn add(&mut self, batch: (i64, i64), last_taken: i64) {
        let (first, last) = batch;
        let taken = OffsetRange {
            last: last_taken,
            batch,
            state: self.lock(),
            delivery_count: 1,
            acknowledgement: None,
            is_unsaved: false,
        };
        if last_taken < last {
            let rest = OffsetRange {
                last,
                state: DeliveryState::Available,
                delivery_count: 0,
                ..taken.clone()
            };
            self.records.runs.insert(last_taken + 1, rest);
        }
        self.records.runs.insert(first, taken);
        self.records.next = self.records.next.max(last + 1);
        self.acquired.push(AcquiredRecords {
            first_offset: first,
            last_offset: last_taken,
            delivery_count: 1,
        });
    }

    fn lock(&self) -> DeliveryState {
        DeliveryState::Acquired {
            member: self.request.member.clone(),
            until_ms: self.request.now_ms + i64::from(self.settings.lock_duration_ms),
        }
    }

    /// Acquires the available records of a batch that was delivered before.
    fn reacquire(&mut self, batch_first: i64, batch_last: i64) -> ControlFlow<()> {
        let (first, last) = (batch_first.max(self.first), batch_last.min(self.last));
        let within = self.records.runs.within(first, last);
        let open: Vec<(i64, i64, i16)> = within
            .filter(|(_, _, run)| run.is_open())
            .map(|(first, last, run)| (first, last, run.delivery_count))
            .collect();
        let delivery_count_max = self.settings.delivery_count_max;
        let suspect_from = suspicious_delivery_count(delivery_count_max);
        let is_suspect = open.iter().any(|(_, _, count)| *count >= suspect_from);
        if is_suspect && !self.acquired.is_empty() {
            return ControlFlow::Break(());
        }
        let mut most = if self.request.counts_records {
            self.left
        } else {
            i64::MAX
        };
        let mut has_shrunk = false;
        let (mut taken, begin) = (0, self.acquired.len());
        for (first, last, count) in open {
            let is_last_time = delivery_count_max > 2 && count == delivery_count_max - 1;
            if count >= suspect_from && !has_shrunk {
                has_shrunk = true;
                let size = batch_last - batch_first + 1;
                most = most.min((size >> (count - suspect_from + 1).min(62)).max(1));
            }
            if taken >= most || (is_last_time && taken > 0) {
                break;
            }
            let allowed = if is_last_time { 1 } else { most - taken };
            let end = last.min(first.saturating_add(allowed - 1));
            self.acquire_range(first, end, count.saturating_add(1), begin);
            taken += end - first + 1;
            if is_last_time || end < last {
                break;
            }
        }
        self.left -= taken;
        if is_suspect && taken > 0 {
            ControlFlow::Break(())
        } else {
            ControlFlow::Continue(())
        }
    }

    /// Acquires the offsets from `first` to `last`. They are merged with the preceding acquired
    /// range if both belong to the same batch; the acquired ranges of that batch start at index
    /// `begin`.
    fn acquire_range(&mut self, first: i64, last: i64, delivery_count: i16, begin: usize) {
        let lock = self.lock();
        self.records.runs.change(first, last, |run| {
            run.state = lock.clone();
            run.delivery_count = delivery_count;
        });
        let has_before = self.acquired.len() > begin;
        match self.acquired.last_mut().filter(|_| has_before) {
            Some(before)
                if before.last_offset + 1 == first && before.delivery_count == delivery_count =>
            {
                before.last_offset = last;
            }
            _ => self.acquired.push(AcquiredRecords {
                first_offset: first,
                last_offset: last,
                delivery_count,
            }),
        }
    }
}

/// Returns the delivery count at which a record is first suspected of crashing its consumers.
fn suspicious_delivery_count(delivery_count_max: i16) -> i16 {
    (delivery_count_max / 2 + delivery_count_max % 2).max(2)
}

/// Returns the last offset of the batch that contains `offset`.
fn end_of_batch(batches: &[LogBatch], offset: i64) -> i64 {
    let at = batches.partition_point(|batch| batch.first <= offset);
    let holder = at.checked_sub(1).and_then(|at| batches.get(at));
    holder.map_or(offset, |batch| batch.last.max(offset))
}

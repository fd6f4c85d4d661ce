//! Acquisition of records: selects the records that a member receives from the batches read from
//! the log.
//!
//! As in Kafka, members receive complete batches, which may be slightly more records than
//! requested, unless the member requires a strict limit (KIP-1206). A record that was released
//! repeatedly is delivered with fewer and fewer other records, and alone in the last attempt. A
//! record that crashes its consumers therefore does not prevent the delivery of others.
//!
//! Terms:
//!
//! - A *log batch* is a record batch in the log.
//! - An *acquired batch* is a range of offsets that was first delivered as a unit. It may span
//!   several log batches, and keeps its bounds when its records are delivered again.
//! - A *run* is a range of offsets with the same delivery state, within one acquired batch.
//! - `Records` has the runs from `start`, the first unfinished offset, to `next`, the offset after
//!   the last delivered one. The records between them are *in flight*, and `record_locks_max`
//!   limits their number.
//! - A record is *suspect* once it has used half of its delivery attempts, and at least two.
//!
//! `Records::acquire` divides the offsets that were read into *pieces*, and acquires them in order
//! until the member has enough records. A piece is either an acquired batch, whose available runs
//! are delivered again (`reacquire`), or a range that becomes new acquired batches (`acquire_new`).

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
        let Some(first_batch) = batches.first() else {
            return Vec::new();
        };
        let last_batch = batches.last().unwrap_or(first_batch);

        // If the first batch starts after the requested offset, compaction has left a gap.
        self.mark_absent(from, first_batch.first);

        // The first batch may begin with records that are already finished.
        let first = first_batch.first.max(self.start);
        let Limits { last, records_max } = self.limits(request, settings, from, last_batch.last);
        if records_max <= 0 {
            return Vec::new();
        }

        let pieces = self.pieces(first, last);
        let mut acquisition = Acquisition {
            records: self,
            request,
            settings,
            batches,
            first,
            last,
            remaining: records_max,
            acquired: Vec::new(),
        };
        for piece in pieces {
            let flow = acquisition.acquire_piece(piece);
            if flow.is_break() || acquisition.remaining <= 0 {
                break;
            }
        }

        let acquired = acquisition.acquired;
        self.archive_aborted(acquired, batches)
    }

    /// Returns the limits for a read of the offsets from `from` to `last_read`.
    fn limits(
        &self,
        request: &AcquireRequest,
        settings: &ShareSettings,
        from: i64,
        last_read: i64,
    ) -> Limits {
        let locks_remaining = settings.record_locks_max - self.in_flight();
        if locks_remaining > 0 {
            return Limits {
                last: last_read,
                records_max: request.records_max.min(locks_remaining),
            };
        }

        // The limit of record locks is reached. Only the records before `next` can be acquired,
        // because they already count towards it.
        let delivered_count = self.next - from;
        Limits {
            last: last_read.min(self.next - 1),
            records_max: request.records_max.min(delivered_count),
        }
    }

    /// Marks the offsets from `first` up to but not including `end` as absent, because compaction
    /// has removed their records.
    fn mark_absent(&mut self, first: i64, end: i64) {
        let first = first.max(self.start);
        if first >= end {
            return;
        }

        // Records that were waiting for another delivery no longer exist.
        self.runs.change(first, end - 1, |run| {
            if run.is_available() {
                run.state = DeliveryState::Archived;
            }
        });

        for piece in self.pieces(first, end - 1) {
            if let Piece::New { first, last } = piece {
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

    /// Divides the offsets from `first` to `last` into batches that were delivered before and
    /// ranges without a state.
    fn pieces(&self, first: i64, last: i64) -> Vec<Piece> {
        let mut pieces = Vec::new();
        let mut expected = first;

        for (run_first, run_last, run) in self.runs.within(first, last) {
            if run_first > expected {
                pieces.push(Piece::New {
                    first: expected,
                    last: run_first - 1,
                });
            }

            // Several runs may belong to the same batch.
            let (batch_first, batch_last) = run.batch;
            let delivered = Piece::Delivered {
                first: batch_first,
                last: batch_last,
            };
            if pieces.last() != Some(&delivered) {
                pieces.push(delivered);
            }
            expected = run_last + 1;
        }

        if expected <= last {
            pieces.push(Piece::New {
                first: expected,
                last,
            });
        }
        pieces
    }

    /// Archives the acquired records of aborted transactions, which are never delivered. Returns
    /// the other acquired records.
    fn archive_aborted(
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
            let preceding = aborted.partition_point(|batch| batch.last < first);
            let overlapping = aborted
                .iter()
                .skip(preceding)
                .take_while(|batch| batch.first <= records.last_offset);

            for batch in overlapping {
                let aborted_first = batch.first.max(first);
                let aborted_last = batch.last.min(records.last_offset);
                self.runs.change(aborted_first, aborted_last, |run| {
                    run.state = DeliveryState::Archived
                });

                remaining.extend(records.part(first, aborted_first - 1));
                first = aborted_last + 1;
            }
            remaining.extend(records.part(first, records.last_offset));
        }

        self.advance();
        remaining
    }
}

/// Bounds of one acquisition.
struct Limits {
    /// The last offset that may be acquired.
    last: i64,
    records_max: i64,
}

/// Part of the offset range that was read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Piece {
    /// A batch that was acquired before.
    Delivered { first: i64, last: i64 },
    /// Offsets that are in no run.
    New { first: i64, last: i64 },
}

impl AcquiredRecords {
    /// Returns these offsets with the same delivery count, or `None` if the range is empty.
    fn part(self, first_offset: i64, last_offset: i64) -> Option<Self> {
        (first_offset <= last_offset).then_some(Self {
            first_offset,
            last_offset,
            ..self
        })
    }
}

/// A run whose records can be delivered again. Both offsets are inclusive.
struct AvailableRun {
    first: i64,
    last: i64,
    /// Number of deliveries so far.
    delivery_count: i16,
}

impl AvailableRun {
    fn is_suspect(&self, settings: &ShareSettings) -> bool {
        self.delivery_count >= suspicious_delivery_count(settings.delivery_count_max)
    }

    /// Whether the records must be delivered one by one, because this is their last attempt. That
    /// does not apply to a delivery limit of 2, with which every redelivery is the last attempt.
    fn is_delivered_alone(&self, settings: &ShareSettings) -> bool {
        settings.delivery_count_max > 2 && self.delivery_count == settings.delivery_count_max - 1
    }

    /// Returns how many of the `batch_len` records of a batch are delivered together once this run
    /// is suspect: half of them, and half of that with each further attempt.
    ///
    /// With a delivery limit of 5, a batch of 100 records is delivered whole three times, then 50
    /// records at a time, and finally one by one.
    fn suspect_limit(&self, batch_len: i64, settings: &ShareSettings) -> i64 {
        let suspect_from = suspicious_delivery_count(settings.delivery_count_max);
        // The limit of 62 only keeps the shift from overflowing.
        let halvings = (self.delivery_count - suspect_from + 1).min(62);
        (batch_len >> halvings).max(1)
    }
}

/// State of one acquisition by a member.
struct Acquisition<'a> {
    records: &'a mut Records,
    request: &'a AcquireRequest,
    settings: &'a ShareSettings,
    batches: &'a [LogBatch],

    /// The offsets that may be acquired. Both are inclusive.
    first: i64,
    last: i64,
    /// Remaining number of records that the member may acquire.
    remaining: i64,
    acquired: Vec<AcquiredRecords>,
}

impl Acquisition<'_> {
    fn acquire_piece(&mut self, piece: Piece) -> ControlFlow<()> {
        match piece {
            Piece::Delivered { first, last } => self.reacquire(first, last),
            Piece::New { first, last } => {
                self.acquire_new(first, last);
                ControlFlow::Continue(())
            }
        }
    }

    /// Acquires records that have no state yet, up to the end of the log batch in which the
    /// member's limit is reached.
    fn acquire_new(&mut self, first: i64, last: i64) {
        // The member has enough records at `last_needed`. The new acquired batches extend to the
        // end of that log batch, but not beyond the given offsets.
        let last_needed = last.min(first + self.remaining - 1);
        let last_in_batch = end_of_batch(self.batches, last_needed).min(last);

        let has_strict_limit = self.request.counts_records;
        if has_strict_limit {
            self.create_acquired_batch(first, last_in_batch, last_needed);
            self.remaining -= last_needed - first + 1;
        } else {
            self.acquire_whole_batches(first, last_in_batch);
            self.remaining -= last_in_batch - first + 1;
        }
    }

    /// Acquires all offsets from `first` to `last`. A new acquired batch starts at the first
    /// boundary of the log's batches after every `batch_size` offsets.
    fn acquire_whole_batches(&mut self, first: i64, last: i64) {
        let batch_size = self.request.batch_size.max(1);
        let log_batches = self.batches;
        let second_index = log_batches.partition_point(|batch| batch.first <= first);

        let mut acquired_first = first;
        for log_batch in &log_batches[second_index..] {
            if log_batch.first > last {
                break;
            }
            if log_batch.first - acquired_first >= batch_size {
                self.acquire_as_one_batch(acquired_first, log_batch.first - 1);
                acquired_first = log_batch.first;
            }
        }
        self.acquire_as_one_batch(acquired_first, last);
    }

    fn acquire_as_one_batch(&mut self, first: i64, last: i64) {
        self.create_acquired_batch(first, last, last);
    }

    /// Creates an acquired batch from `first` to `last`. The member acquires its records up to
    /// `last_taken`; the rest remains available.
    fn create_acquired_batch(&mut self, first: i64, last: i64, last_taken: i64) {
        debug_assert!(
            (first..=last).contains(&last_taken),
            "a member must acquire at least one record, and none beyond the batch"
        );
        debug_assert!(
            first >= self.records.start,
            "records before the start offset must not be delivered again"
        );

        let taken = OffsetRange {
            last: last_taken,
            batch: (first, last),
            state: self.acquired_state(),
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

    fn acquired_state(&self) -> DeliveryState {
        DeliveryState::Acquired {
            member: self.request.member.clone(),
            until_ms: self.request.now_ms + i64::from(self.settings.lock_duration_ms),
        }
    }

    /// Acquires the available records of a batch that was delivered before. Breaks if the response
    /// must contain no further records, because some are suspected of crashing their consumers.
    fn reacquire(&mut self, batch_first: i64, batch_last: i64) -> ControlFlow<()> {
        let available = self.available_runs(batch_first, batch_last);

        // Suspect records do not share a response with the records of other batches.
        let has_suspects = available.iter().any(|run| run.is_suspect(self.settings));
        if has_suspects && !self.acquired.is_empty() {
            return ControlFlow::Break(());
        }

        let taken = self.acquire_runs(&available, batch_last - batch_first + 1);
        self.remaining -= taken;

        if has_suspects && taken > 0 {
            ControlFlow::Break(())
        } else {
            ControlFlow::Continue(())
        }
    }

    /// Returns the available runs of a batch, clipped to the offsets that may be acquired.
    fn available_runs(&self, batch_first: i64, batch_last: i64) -> Vec<AvailableRun> {
        let first = batch_first.max(self.first);
        let last = batch_last.min(self.last);

        self.records
            .runs
            .within(first, last)
            .filter(|(_, _, run)| run.is_available())
            .map(|(first, last, run)| AvailableRun {
                first,
                last,
                delivery_count: run.delivery_count,
            })
            .collect()
    }

    /// Acquires records from the available runs of a batch of `batch_len` offsets. Returns their
    /// number.
    fn acquire_runs(&mut self, runs: &[AvailableRun], batch_len: i64) -> i64 {
        let settings = self.settings;
        let first_entry = self.acquired.len();
        let suspect_index = runs.iter().position(|run| run.is_suspect(settings));
        let (before_suspect, from_suspect) = runs.split_at(suspect_index.unwrap_or(runs.len()));

        // Without a strict limit, the member gets all available records of the batch.
        let has_strict_limit = self.request.counts_records;
        let member_limit = if has_strict_limit {
            self.remaining
        } else {
            i64::MAX
        };

        let mut taken = 0;
        for run in before_suspect {
            if taken >= member_limit {
                return taken;
            }
            taken += self.acquire_from_run(run, member_limit - taken, first_entry);
        }

        // The first suspect run lowers the limit for the rest of the batch.
        let Some(first_suspect) = from_suspect.first() else {
            return taken;
        };
        let limit = member_limit.min(first_suspect.suspect_limit(batch_len, settings));

        for run in from_suspect {
            let is_delivered_alone = run.is_delivered_alone(settings);
            if taken >= limit || (is_delivered_alone && taken > 0) {
                break;
            }
            if is_delivered_alone {
                return self.acquire_from_run(run, 1, first_entry);
            }
            taken += self.acquire_from_run(run, limit - taken, first_entry);
        }
        taken
    }

    /// Acquires up to `count_max` records from the start of a run, and adds them to the response.
    /// Returns their number.
    ///
    /// The entries of `self.acquired` from `first_entry` on belong to the current batch. Only such
    /// an entry is extended, so that no range in the response spans two batches.
    fn acquire_from_run(
        &mut self,
        available: &AvailableRun,
        count_max: i64,
        first_entry: usize,
    ) -> i64 {
        let first = available.first;
        let last = available.last.min(first.saturating_add(count_max - 1));
        let delivery_count = available.delivery_count.saturating_add(1);

        let state = self.acquired_state();
        self.records.runs.change(first, last, |run| {
            debug_assert!(run.is_available(), "only available records may be acquired");
            debug_assert!(
                run.acknowledgement.is_none(),
                "records must not be acquired while their acknowledgement is pending"
            );
            run.state = state.clone();
            run.delivery_count = delivery_count;
        });

        if let Some(previous) = self.acquired[first_entry..].last_mut()
            && previous.last_offset + 1 == first
            && previous.delivery_count == delivery_count
        {
            previous.last_offset = last;
        } else {
            self.acquired.push(AcquiredRecords {
                first_offset: first,
                last_offset: last,
                delivery_count,
            });
        }

        last - first + 1
    }
}

/// Returns the delivery count at which a record is first suspected of crashing its consumers: half
/// of the limit, rounded up, and at least 2.
fn suspicious_delivery_count(delivery_count_max: i16) -> i16 {
    (delivery_count_max / 2 + delivery_count_max % 2).max(2)
}

/// Returns the last offset of the log batch that contains `offset`, or `offset` itself if it is in
/// a gap between batches.
fn end_of_batch(batches: &[LogBatch], offset: i64) -> i64 {
    let started = batches.partition_point(|batch| batch.first <= offset);
    match batches[..started].last() {
        Some(batch) => batch.last.max(offset),
        None => offset,
    }
}

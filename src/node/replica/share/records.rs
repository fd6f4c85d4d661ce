//! Delivery state of a partition's records for a share group. A state machine without I/O: the time
//! and the batches of the log are passed in.
//!
//! ```text
//!  start                                                         next
//!    | acquired by a | finished | available | acquired by b | ... |  not delivered yet
//! ```
//! `start` advances past finished records; the state before it is dropped. `next` follows the last
//! offset that was ever delivered. Each offset between them is in a *run*, a range of offsets with
//! the same state, or in a gap that a previous leader delivered and no member acknowledged. Gaps
//! are read and delivered again.
//!
//! A *write* persists changes in the share coordinator. Writes are numbered, and one is in flight
//! at a time; changes that arrive meanwhile go into the next one. There are two kinds of change:
//!
//! - An acknowledgement takes effect when its write succeeds. Until then the member keeps the
//!   record, and no other member can acquire it.
//! - An expired lock, or the end of a write to the dead-letter queue, takes effect at once. The run
//!   is marked `is_unsaved` until a write takes it.
//!
//! An expiry that leads to `Archiving` is stored like an acknowledgement, because the record must
//! not go to the dead-letter queue before the write has completed.
//!
//! Delivery is implemented in [`super::acquire`], acknowledgement in [`super::acknowledge`], and
//! archiving with a dead-letter queue in [`super::dead_letters`].

use super::offset_ranges::{
    Cause, DeadLetterRange, DeliveryState, OffsetRange, OffsetRanges, Outcome,
};
use super::settings::ShareSettings;
use super::states::{ShareState, StateBatch};

/// The records between the start offset and the end offset of a share partition.
#[derive(Clone, Debug)]
pub struct Records {
    /// The share-partition start offset (SPSO) of KIP-932: all records before it are finished.
    pub(super) start: i64,
    /// The offset after the last one that was ever delivered.
    pub(super) next: i64,
    pub(super) runs: OffsetRanges,

    /// Number of the next write, which will contain new acknowledgements.
    pub(super) write: u64,
    /// Whether there are changes for the next write.
    pub(super) has_unwritten_changes: bool,
    /// Whether a write to the coordinator is in flight.
    is_writing: bool,
    /// Records that are being written to the dead-letter queue.
    pub(super) dead_letters_in_flight: Vec<DeadLetterRange>,
}

/// Changes to persist. They take effect when the write succeeds.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Write {
    pub number: u64,
    pub start_offset: i64,
    pub delivery_complete_count: i32,
    pub batches: Vec<StateBatch>,
}

impl Records {
    /// Creates the state of a partition from which the group has not read any records. It starts at
    /// offset `start`.
    pub fn new(start: i64) -> Self {
        Self {
            start,
            next: start,
            runs: OffsetRanges::default(),
            write: 0,
            has_unwritten_changes: false,
            is_writing: false,
            dead_letters_in_flight: Vec::new(),
        }
    }

    /// Restores the state that the coordinator has stored. Returns `None` if it is inconsistent.
    /// `start` is the group's start offset.
    pub fn load(start: i64, state: &ShareState, settings: &ShareSettings) -> Option<Self> {
        let mut records = Self::new(start);
        for batch in &state.batches {
            // The batches must ascend from the start offset, and must not overlap or be empty.
            if batch.first_offset < records.next || batch.last_offset < batch.first_offset {
                return None;
            }

            // The cause is not stored. Kafka derives it from the delivery count as well.
            let cause = if batch.delivery_count >= settings.delivery_count_max {
                Cause::DeliveryLimit
            } else {
                Cause::Rejected
            };
            let run = OffsetRange {
                last: batch.last_offset,
                batch: (batch.first_offset, batch.last_offset),
                state: Outcome::of_code(batch.delivery_state, cause)?.into(),
                delivery_count: batch.delivery_count,
                acknowledgement: None,
                is_unsaved: false,
            };
            records.runs.insert(batch.first_offset, run);
            records.next = batch.last_offset.checked_add(1)?;
        }

        records.advance();
        Some(records)
    }

    pub fn start(&self) -> i64 {
        self.start
    }

    pub fn next(&self) -> i64 {
        self.next
    }

    /// Returns the offset for the next read, if there are records to deliver again or the limit of
    /// record locks is not reached.
    pub fn next_read_offset(&self, settings: &ShareSettings) -> Option<i64> {
        let offset = self.first_available();
        let is_redelivery = offset < self.next;
        let may_acquire = is_redelivery || self.in_flight() < settings.record_locks_max;
        may_acquire.then_some(offset)
    }

    /// Returns the number of records between `start` and `next`, excluding offsets without a
    /// record.
    pub fn in_flight(&self) -> i64 {
        let absent: i64 = self
            .runs
            .iter()
            .filter(|(_, run)| run.state == DeliveryState::Absent)
            .map(|(first, run)| run.last - first + 1)
            .sum();
        self.next - self.start - absent
    }

    /// Returns the first offset that is neither acquired nor finished.
    fn first_available(&self) -> i64 {
        let mut expected = self.start;
        for (first, run) in self.runs.iter() {
            // A gap before this run has no state, so its records are available too.
            if first > expected || run.is_available() {
                return expected;
            }
            expected = run.last + 1;
        }
        self.next
    }

    /// Returns the time at which the next lock expires.
    pub fn next_expiry_ms(&self) -> Option<i64> {
        let held = self.runs.iter().filter_map(|(_, run)| run.acquired_by());
        held.map(|(_, until_ms)| until_ms).min()
    }

    /// Releases records whose locks have expired. Returns whether there were any.
    pub fn expire(&mut self, now_ms: i64, settings: &ShareSettings) -> bool {
        let write = self.write;
        let mut has_expired = false;

        self.runs.change_all(|run| {
            let is_expired = run
                .acquired_by()
                .is_some_and(|(_, until_ms)| until_ms <= now_ms);
            if !is_expired {
                return;
            }

            let outcome = released_state(run.delivery_count, settings);
            run.state = outcome.into();
            match outcome {
                // The state `Archiving` must be persisted before the record goes to the dead-letter
                // queue. Marking it as a pending acknowledgement holds the record back until then.
                Outcome::Archiving(_) => run.acknowledgement = Some((write, outcome)),
                _ => run.is_unsaved = true,
            }
            has_expired = true;
        });

        self.has_unwritten_changes |= has_expired;
        has_expired
    }

    /// Applies a new log start offset. The records before it are dropped, even if members have
    /// acquired them.
    ///
    /// `start` stops at the first record that must still be written to the dead-letter queue. A
    /// later call advances it.
    pub fn log_starts_at(&mut self, offset: i64) {
        if offset <= self.start {
            return;
        }

        let archiving = self.runs.iter().find(|(_, run)| run.is_archiving());
        let offset = archiving.map_or(offset, |(first, _)| first.min(offset));

        self.runs.remove_before(offset);
        self.start = offset;
        self.next = self.next.max(offset);
        self.advance();
    }

    /// Returns the changes to write, or `None` if there are none or a write is in flight. The
    /// caller must then call [`Self::written`].
    pub fn take_write(&mut self) -> Option<Write> {
        if self.is_writing || !self.has_unwritten_changes {
            return None;
        }

        debug_assert!(
            self.runs
                .iter()
                .filter_map(|(_, run)| run.acknowledgement)
                .all(|(write, _)| write == self.write),
            "all pending acknowledgements must belong to this write"
        );

        let write = Write {
            number: self.write,
            start_offset: self.start,
            delivery_complete_count: self.complete_count(),
            batches: self.unwritten_changes(),
        };

        self.runs.change_all(|run| run.is_unsaved = false);
        self.is_writing = true;
        self.has_unwritten_changes = false;
        self.write += 1;
        self.advance();

        Some(write)
    }

    /// Whether no changes and no writes to the dead-letter queue are pending. Changes of a failed
    /// write do not count.
    pub fn has_no_pending_writes(&self) -> bool {
        !self.is_writing && !self.has_unwritten_changes && !self.is_writing_dead_letters()
    }

    pub fn is_writing_dead_letters(&self) -> bool {
        !self.dead_letters_in_flight.is_empty()
    }

    /// Completes a write. If it failed, members keep the records that they had acquired.
    pub fn written(&mut self, number: u64, has_succeeded: bool) {
        debug_assert!(
            self.is_writing && number + 1 == self.write,
            "only the write in flight may complete"
        );
        self.is_writing = false;

        self.runs.change_all(|run| {
            if let Some((write, outcome)) = run.acknowledgement
                && write == number
            {
                debug_assert!(
                    matches!(
                        run.state,
                        DeliveryState::Acquired { .. } | DeliveryState::Archiving(_)
                    ),
                    "acknowledged records must not be released before the write completes"
                );
                run.acknowledgement = None;
                if has_succeeded {
                    run.state = outcome.into();
                }
            }
        });

        self.advance();
    }

    /// Advances `start` past finished records.
    pub(super) fn advance(&mut self) {
        while let Some((first, run)) = self.runs.first()
            && first == self.start
            && run.is_final()
        {
            self.start = run.last + 1;
            self.runs.remove_first();
        }

        self.debug_assert_invariants();
    }

    /// Asserts that all runs are between `start` and `next`.
    fn debug_assert_invariants(&self) {
        debug_assert!(
            self.start <= self.next,
            "the start offset of a share partition must not exceed its end offset"
        );
        debug_assert!(
            self.runs
                .first()
                .is_none_or(|(first, _)| first >= self.start),
            "records before the start offset must have no state"
        );
        debug_assert!(
            self.runs.within(self.next, i64::MAX).next().is_none(),
            "records from the end offset on must have no state"
        );
    }

    /// Returns the state batches of the next write. Adjacent runs with the same change are merged.
    fn unwritten_changes(&self) -> Vec<StateBatch> {
        let mut batches: Vec<StateBatch> = Vec::new();
        for (first_offset, run) in self.runs.iter() {
            let Some((outcome, delivery_count)) = unwritten_change(run, self.write) else {
                continue;
            };

            let batch = StateBatch {
                first_offset,
                last_offset: run.last,
                delivery_state: outcome.code(),
                delivery_count,
            };
            match batches.last_mut() {
                Some(last) if continues(last, &batch) => last.last_offset = batch.last_offset,
                _ => batches.push(batch),
            }
        }

        batches
    }

    /// Returns the number of acknowledged and archived offsets, including those in the current
    /// write.
    fn complete_count(&self) -> i32 {
        let is_complete = |run: &OffsetRange| match run.acknowledgement {
            Some((_, outcome)) => matches!(outcome, Outcome::Acknowledged | Outcome::Archived),
            None => matches!(
                run.state,
                DeliveryState::Acknowledged | DeliveryState::Archived
            ),
        };

        let count: i64 = self
            .runs
            .iter()
            .filter(|(_, run)| is_complete(run))
            .map(|(first, run)| run.last - first + 1)
            .sum();
        i32::try_from(count).unwrap_or(i32::MAX)
    }

    /// Asserts the invariants between calls.
    #[cfg(test)]
    pub(super) fn check(&self) {
        let mut expected = self.start;
        for (first, run) in self.runs.iter() {
            assert!(first >= expected && run.last >= first, "{self:?}");
            expected = run.last + 1;
        }
        assert_eq!(expected, self.next, "{self:?}");

        if let Some((first, run)) = self.runs.first() {
            assert!(first != self.start || !run.is_final());
        }
    }
}

/// Returns the new state of a record that was released or whose lock expired.
pub(super) fn released_state(delivery_count: i16, settings: &ShareSettings) -> Outcome {
    if delivery_count >= settings.delivery_count_max {
        discarded_state(Cause::DeliveryLimit, settings)
    } else {
        Outcome::Available
    }
}

/// Returns the new state of a record that was not processed and is not delivered again.
pub(super) fn discarded_state(cause: Cause, settings: &ShareSettings) -> Outcome {
    if settings.has_dead_letter_queue {
        Outcome::Archiving(cause)
    } else {
        Outcome::Archived
    }
}

/// Returns the state and the delivery count of a range if they must be written to the coordinator.
fn unwritten_change(run: &OffsetRange, write: u64) -> Option<(Outcome, i16)> {
    let count = run.delivery_count;
    if let Some((number, outcome)) = run.acknowledgement
        && number == write
    {
        return Some((outcome, count));
    }
    if !run.is_unsaved {
        return None;
    }

    match run.state {
        DeliveryState::Available => Some((Outcome::Available, count)),
        DeliveryState::Archived => Some((Outcome::Archived, count)),
        // The lock expired, and a member acquired the record again before the expiry was written.
        // Acquisitions are not persisted, so write the state from before the new one.
        DeliveryState::Acquired { .. } => Some((Outcome::Available, count - 1)),
        // `Acknowledged` and `Archiving` are written as pending acknowledgements. `Absent` is never
        // written.
        DeliveryState::Acknowledged | DeliveryState::Archiving(_) | DeliveryState::Absent => None,
    }
}

/// Whether `next` directly follows `last` and has the same state.
fn continues(last: &StateBatch, next: &StateBatch) -> bool {
    last.last_offset + 1 == next.first_offset
        && last.delivery_state == next.delivery_state
        && last.delivery_count == next.delivery_count
}

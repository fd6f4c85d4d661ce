//! Acknowledgements of share group members for acquired records: accept, release, reject or renew.
//!
//! A request is applied completely or not at all.
//!
//! `Records` has the delivery state from `start`, the first unfinished offset, to `next`, the
//! offset after the last delivered one. It consists of *runs*: ranges of offsets with the same
//! state. A *write* persists changes in the share coordinator, and writes are numbered. An
//! acknowledgement is stored in its runs with the number of the next write, and takes effect when
//! that write succeeds. Only a renewal takes effect at once, because locks are not persisted.

use std::ops::RangeInclusive;
use std::sync::Arc;

use ottla_base::ErrorCode;

use super::offset_ranges::{Cause, DeliveryState, OffsetRange, Outcome};
use super::records::{Records, discarded_state, released_state};
use super::settings::ShareSettings;

/// Acknowledgement type of a record, with Kafka's numbers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(i8)]
pub enum Acknowledgement {
    /// There is no record at this offset.
    Gap = 0,
    Accept = 1,
    Release = 2,
    Reject = 3,
    /// The member needs more time and renews its lock (KIP-1222).
    Renew = 4,
}

impl Acknowledgement {
    pub fn from_code(code: i8) -> Option<Self> {
        let all = [
            Self::Gap,
            Self::Accept,
            Self::Release,
            Self::Reject,
            Self::Renew,
        ];
        all.into_iter().find(|kind| *kind as i8 == code)
    }
}

/// Acknowledgement of a range of offsets, with one type for all of them or one for each.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AcknowledgedBatch {
    pub first_offset: i64,
    pub last_offset: i64,
    pub acknowledgements: Vec<Acknowledgement>,
}

/// Reason why an acknowledgement is rejected.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum InvalidAcknowledgement {
    #[error("The offsets were not acquired yet.")]
    NotDelivered,
    #[error("The member has not acquired these records.")]
    NotHeld,
    #[error("An earlier acknowledgement is still being persisted.")]
    AlreadyAcknowledged,
    #[error("The group does not allow renewing acquisition locks.")]
    NotRenewable,
}

impl InvalidAcknowledgement {
    pub fn code(self) -> ErrorCode {
        match self {
            Self::NotDelivered => ErrorCode::InvalidRequest,
            _ => ErrorCode::InvalidRecordState,
        }
    }
}

impl Records {
    /// Applies a member's acknowledgements. Returns the number of the write that makes them
    /// effective, or `None` if there is nothing to write.
    pub fn acknowledge(
        &mut self,
        member: &str,
        batches: &[AcknowledgedBatch],
        settings: &ShareSettings,
        now_ms: i64,
    ) -> Result<Option<u64>, InvalidAcknowledgement> {
        // Check all batches before the first change.
        self.check_batches(member, batches, settings)?;

        let mut must_write = false;
        for batch in batches {
            for (offsets, acknowledgement) in batch.ranges() {
                must_write |=
                    self.apply_acknowledgement(offsets, acknowledgement, settings, now_ms);
            }
        }

        self.has_unwritten_changes |= must_write;
        Ok(must_write.then_some(self.write))
    }

    /// Releases all records of a member that has left. Returns the number of the write after which
    /// other members can acquire them.
    pub fn release(&mut self, member: &str, settings: &ShareSettings) -> Option<u64> {
        let write = self.write;
        let mut has_released = false;

        self.runs.change_all(|run| {
            if let Some((holder, _)) = run.acquired_by()
                && **holder == *member
            {
                run.acknowledgement = Some((write, released_state(run.delivery_count, settings)));
                has_released = true;
            }
        });

        self.has_unwritten_changes |= has_released;
        has_released.then_some(write)
    }

    /// Checks that the member may acknowledge all batches of a request.
    fn check_batches(
        &self,
        member: &str,
        batches: &[AcknowledgedBatch],
        settings: &ShareSettings,
    ) -> Result<(), InvalidAcknowledgement> {
        // Records before the start offset are finished or deleted, so their acknowledgements are
        // ignored.
        let unfinished = batches
            .iter()
            .filter(|batch| batch.last_offset >= self.start);

        let mut acknowledged_until = i64::MIN;
        for batch in unfinished {
            // The batches must ascend without overlaps, or a record could be acknowledged twice.
            if batch.first_offset <= acknowledged_until {
                return Err(InvalidAcknowledgement::AlreadyAcknowledged);
            }
            self.check_acquired(member, batch, settings)?;
            acknowledged_until = batch.last_offset;
        }
        Ok(())
    }

    /// Checks that the member has acquired all records of the batch, and has not acknowledged them
    /// yet.
    fn check_acquired(
        &self,
        member: &str,
        batch: &AcknowledgedBatch,
        settings: &ShareSettings,
    ) -> Result<(), InvalidAcknowledgement> {
        // Without runs, no member holds any record, for example after a change of the leader. That
        // is an invalid record state, not the invalid request of the next check.
        if self.runs.is_empty() {
            return Err(InvalidAcknowledgement::NotHeld);
        }
        if batch.last_offset >= self.next {
            return Err(InvalidAcknowledgement::NotDelivered);
        }
        if batch.acknowledgements.contains(&Acknowledgement::Renew) && !settings.may_renew {
            return Err(InvalidAcknowledgement::NotRenewable);
        }

        // The runs must cover the batch without a gap.
        let mut expected = batch.first_offset.max(self.start);
        for (first, last, run) in self.runs.within(expected, batch.last_offset) {
            if first > expected {
                return Err(InvalidAcknowledgement::NotHeld);
            }
            check_run(member, run)?;
            expected = last + 1;
        }
        if expected <= batch.last_offset {
            return Err(InvalidAcknowledgement::NotHeld);
        }

        Ok(())
    }

    /// Records an acknowledgement. Returns whether it must be written.
    fn apply_acknowledgement(
        &mut self,
        offsets: RangeInclusive<i64>,
        acknowledgement: Acknowledgement,
        settings: &ShareSettings,
        now_ms: i64,
    ) -> bool {
        let write = self.write;
        let first = self.start.max(*offsets.start());
        let mut must_write = false;

        self.runs.change(first, *offsets.end(), |run| {
            // After `check_acquired`, any other run consists of offsets without records.
            let DeliveryState::Acquired { until_ms, .. } = &mut run.state else {
                return;
            };

            let outcome = match acknowledgement {
                Acknowledgement::Renew => {
                    *until_ms = now_ms + i64::from(settings.lock_duration_ms);
                    return;
                }
                Acknowledgement::Accept => Outcome::Acknowledged,
                Acknowledgement::Release => released_state(run.delivery_count, settings),
                Acknowledgement::Reject => discarded_state(Cause::Rejected, settings),
                Acknowledgement::Gap => Outcome::Archived,
            };

            run.acknowledgement = Some((write, outcome));
            must_write = true;
        });

        must_write
    }
}

/// Checks that the member may acknowledge the offsets of a run.
fn check_run(member: &str, run: &OffsetRange) -> Result<(), InvalidAcknowledgement> {
    match &run.state {
        // A range may span offsets whose records compaction has removed.
        DeliveryState::Absent => Ok(()),
        DeliveryState::Acquired { member: holder, .. } if Arc::as_ref(holder) != member => {
            Err(InvalidAcknowledgement::NotHeld)
        }
        DeliveryState::Acquired { .. } if run.acknowledgement.is_some() => {
            Err(InvalidAcknowledgement::AlreadyAcknowledged)
        }
        DeliveryState::Acquired { .. } => Ok(()),
        DeliveryState::Available
        | DeliveryState::Acknowledged
        | DeliveryState::Archiving(_)
        | DeliveryState::Archived => Err(InvalidAcknowledgement::NotHeld),
    }
}

impl AcknowledgedBatch {
    /// Splits the batch into ranges with the same acknowledgement type.
    fn ranges(&self) -> Vec<(RangeInclusive<i64>, Acknowledgement)> {
        if let [acknowledgement] = self.acknowledgements.as_slice() {
            return vec![(self.first_offset..=self.last_offset, *acknowledgement)];
        }

        let mut ranges = Vec::new();
        let mut first = self.first_offset;
        for chunk in self.acknowledgements.chunk_by(|a, b| a == b) {
            let last = first + chunk.len() as i64 - 1;
            ranges.push((first..=last.min(self.last_offset), chunk[0]));
            first = last + 1;
        }
        ranges
    }
}

//! Dead-letter queues (KIP-1191): the state transitions of archived records, and the interface to
//! the queue.
//!
//! If the group has a queue, a record that is rejected or reaches the delivery limit is archived in
//! three steps:
//!
//! 1. The state `Archiving` is persisted. The start offset does not pass such a record.
//! 2. The record is written to the queue.
//! 3. The state `Archived` is persisted, even if step 2 has failed.
//!
//! A leader that loads the state `Archiving` continues with step 2, so the queue may receive a
//! record twice.
//!
//! `Records` keeps the delivery state in *runs*: ranges of offsets with the same state. The
//! `acknowledgement` of a run is a change whose write to the share coordinator has not completed.
//! `is_unsaved` marks a state that is in effect already, and that the next such write must contain.

use std::sync::Arc;

use futures::future::BoxFuture;

use super::offset_ranges::{DeadLetterRange, DeliveryState};
use super::records::Records;
use crate::partition::Partition;

/// Records of one share partition for the dead-letter queue.
pub struct DeadLetters {
    pub group_id: String,
    pub source: Arc<Partition>,
    /// Leader epoch of `source`. The write stops when the epoch ends, because the next leader
    /// repeats it.
    pub leader_epoch: i32,
    /// Sorted by offset, without overlaps.
    pub ranges: Vec<DeadLetterRange>,
}

/// Writer for the dead-letter queues of all groups.
pub trait DeadLetterQueues: Send + Sync {
    /// Returns when the records are committed in the group's queue, or when the implementation has
    /// given up. The caller has at most one write in flight for each share partition.
    fn write(self: Arc<Self>, letters: DeadLetters) -> BoxFuture<'static, ()>;
}

impl Records {
    /// Returns the records to write to the queue, or `None` if there are none or such a write is in
    /// flight. The caller must then call [`Self::dead_letters_written`].
    pub fn take_dead_letters(&mut self) -> Option<Vec<DeadLetterRange>> {
        if self.is_writing_dead_letters() {
            return None;
        }

        for (first_offset, run) in self.runs.iter() {
            // A pending acknowledgement means that the state `Archiving` is not persisted yet.
            if let DeliveryState::Archiving(cause) = run.state
                && run.acknowledgement.is_none()
            {
                self.dead_letters_in_flight.push(DeadLetterRange {
                    first_offset,
                    last_offset: run.last,
                    delivery_count: run.delivery_count,
                    cause,
                });
            }
        }

        if self.dead_letters_in_flight.is_empty() {
            return None;
        }
        Some(self.dead_letters_in_flight.clone())
    }

    /// Archives the records of the last [`Self::take_dead_letters`], even if the write to the queue
    /// has failed.
    pub fn dead_letters_written(&mut self) {
        for range in std::mem::take(&mut self.dead_letters_in_flight) {
            self.runs
                .change(range.first_offset, range.last_offset, |run| {
                    debug_assert!(
                        matches!(run.state, DeliveryState::Archiving(_)),
                        "records must keep their state while they are written to the queue"
                    );
                    run.state = DeliveryState::Archived;
                    run.is_unsaved = true;
                });
            self.has_unwritten_changes = true;
        }
    }
}

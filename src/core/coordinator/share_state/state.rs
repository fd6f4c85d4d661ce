//! State of one share partition and its conversion from and to records.
//!
//! A *share partition* is a topic partition as read by one share group (KIP-932). Its state is the
//! start offset and *state batches*: ranges of later offsets with the same delivery state. The
//! *delivery-complete count* is the number of offsets from the start offset whose delivery is
//! complete. The *state epoch* increases when an administrator resets the start offset.
//!
//! The log contains a snapshot of each state, followed by updates. The methods that return a record
//! do not change the state; it changes when the committed record is replayed.

use std::cmp::Ordering;

use super::NO_START_OFFSET;
use super::batches::combine;
use super::command::{StateChange, StateRead, StateSummary};
use crate::records::share_state::{
    ShareSnapshotValue, ShareStateKey, ShareStateRecord, ShareUpdateValue,
};

/// Leader epoch of a state that no partition leader has read yet.
const INITIAL_LEADER_EPOCH: i32 = 0;

/// Leader epoch of an update that keeps the previous leader epoch.
const UNCHANGED_LEADER_EPOCH: i32 = -1;

/// Delivery-complete count of a state without a start offset.
const UNKNOWN_COMPLETE_COUNT: i32 = -1;

/// Maximum number of state batches in a snapshot. Each takes 20 bytes, and a record of more than 1
/// MB cannot be written with the default settings. Larger states are changed by updates until they
/// have shrunk.
const SNAPSHOT_BATCHES_MAX: usize = 40_000;

/// The committed state of one share partition.
#[derive(Clone, Debug, Default)]
pub struct PartitionState {
    /// The last snapshot with all later updates applied.
    pub current: ShareSnapshotValue,
    /// Requests with a lower leader epoch are fenced. Unlike the leader epoch in `current`, this
    /// one survives a reset of the state.
    pub highest_leader_epoch: i32,
    /// Requests with a lower state epoch are fenced.
    pub highest_state_epoch: i32,
    /// Number of updates since the update limit last triggered a snapshot. Snapshots that are
    /// written for other reasons do not reset it.
    pub updates: i32,
    /// Offset of the last snapshot in the log.
    pub snapshot_offset: Option<i64>,
}

impl PartitionState {
    pub fn read(&self) -> StateRead {
        StateRead {
            state_epoch: self.current.state_epoch,
            start_offset: self.current.start_offset,
            batches: self.current.state_batches.clone(),
        }
    }

    pub fn summary(&self) -> StateSummary {
        StateSummary {
            state_epoch: self.current.state_epoch,
            leader_epoch: self.current.leader_epoch,
            start_offset: self.current.start_offset,
            delivery_complete_count: self.current.delivery_complete_count,
        }
    }

    /// Returns the record of a write by the partition leader. It keeps the stored leader epoch,
    /// which only the read of a new leader advances.
    pub fn write_record(
        &self,
        key: ShareStateKey,
        change: &StateChange,
        context: WriteContext,
    ) -> ShareStateRecord {
        self.change_record(key, change, self.current.leader_epoch, context)
    }

    /// Returns the record that stores a change together with `leader_epoch`: usually an update with
    /// the change only, and a complete snapshot after `updates_per_snapshot` updates.
    fn change_record(
        &self,
        key: ShareStateKey,
        change: &StateChange,
        leader_epoch: i32,
        context: WriteContext,
    ) -> ShareStateRecord {
        let current = &self.current;

        // A write that arrives late must not undo the progress of a newer one, so the start offset
        // never decreases.
        let start_offset = change.start_offset.max(current.start_offset);
        let delivery_complete_count = self.complete_count_after(change);

        // A snapshot is due. If it would be too large to write, the change becomes another update.
        if self.updates >= context.updates_per_snapshot {
            let state_batches = combine(&current.state_batches, &change.batches, start_offset);
            if state_batches.len() <= SNAPSHOT_BATCHES_MAX {
                let snapshot = ShareSnapshotValue {
                    snapshot_epoch: self.next_snapshot_epoch(),
                    state_epoch: current.state_epoch,
                    leader_epoch,
                    start_offset,
                    delivery_complete_count,
                    create_timestamp: context.now_ms,
                    write_timestamp: context.now_ms,
                    state_batches,
                };
                return ShareStateRecord::Snapshot(key, Some(snapshot));
            }
        }

        let update = ShareUpdateValue {
            snapshot_epoch: current.snapshot_epoch,
            leader_epoch,
            start_offset,
            delivery_complete_count,
            state_batches: combine(&[], &change.batches, start_offset),
        };
        ShareStateRecord::Update(key, Some(update))
    }

    /// Returns the delivery-complete count after a change. The count is relative to the start
    /// offset, so it comes from the side with the higher one.
    fn complete_count_after(&self, change: &StateChange) -> i32 {
        let stored_count = self.current.delivery_complete_count;
        match change.start_offset.cmp(&self.current.start_offset) {
            Ordering::Less => stored_count,
            // At the same start offset, the count only grows, so the larger count is the newer one.
            Ordering::Equal => change.delivery_complete_count.max(stored_count),
            Ordering::Greater => change.delivery_complete_count,
        }
    }

    /// Returns the record that stores a new leader epoch and changes nothing else.
    pub fn leader_epoch_record(
        &self,
        key: ShareStateKey,
        leader_epoch: i32,
        context: WriteContext,
    ) -> ShareStateRecord {
        let no_change = StateChange {
            start_offset: self.current.start_offset,
            delivery_complete_count: self.current.delivery_complete_count,
            ..StateChange::default()
        };
        self.change_record(key, &no_change, leader_epoch, context)
    }

    /// Returns whether the last snapshot was written by [`Self::refresh_record`]. A refresh keeps
    /// the creation time and advances the write time. In all other snapshots, the two are equal.
    pub fn is_refreshed(&self) -> bool {
        self.current.create_timestamp != self.current.write_timestamp
    }

    pub fn fits_into_snapshot(&self) -> bool {
        self.current.state_batches.len() <= SNAPSHOT_BATCHES_MAX
    }

    /// Returns a new snapshot of the unchanged state, to be written at the end of the log.
    pub fn refresh_record(&self, key: ShareStateKey, now_ms: i64) -> ShareStateRecord {
        let value = ShareSnapshotValue {
            snapshot_epoch: self.next_snapshot_epoch(),
            write_timestamp: now_ms,
            ..self.current.clone()
        };
        ShareStateRecord::Snapshot(key, Some(value))
    }

    fn next_snapshot_epoch(&self) -> i32 {
        self.current.snapshot_epoch.saturating_add(1)
    }

    /// Applies a committed snapshot. `offset` is the offset of its record.
    pub fn replay_snapshot(
        &mut self,
        value: ShareSnapshotValue,
        offset: i64,
        updates_per_snapshot: i32,
    ) {
        // The epochs that fence requests never decrease, although the snapshot of a reset starts
        // again at `INITIAL_LEADER_EPOCH`. A previous leader thus stays fenced after a reset.
        self.highest_leader_epoch = self.highest_leader_epoch.max(value.leader_epoch);
        self.highest_state_epoch = self.highest_state_epoch.max(value.state_epoch);

        self.current = value;
        self.snapshot_offset = Some(offset);

        // Only a snapshot that was due restarts the count; a refresh or a reset can come earlier.
        let was_due = self.updates >= updates_per_snapshot;
        if was_due {
            self.updates = 0;
        }
    }

    /// Applies a committed update.
    pub fn replay_update(&mut self, value: &ShareUpdateValue) {
        self.highest_leader_epoch = self.highest_leader_epoch.max(value.leader_epoch);
        self.updates = self.updates.saturating_add(1);

        let current = &mut self.current;
        if value.start_offset != NO_START_OFFSET {
            current.start_offset = value.start_offset;
        }
        if value.leader_epoch != UNCHANGED_LEADER_EPOCH {
            current.leader_epoch = value.leader_epoch;
        }
        current.delivery_complete_count = value.delivery_complete_count;
        current.state_batches = combine(
            &current.state_batches,
            &value.state_batches,
            current.start_offset,
        );
    }
}

/// The inputs of a write that come from the shard: its snapshot setting and the time.
#[derive(Clone, Copy)]
pub struct WriteContext {
    pub updates_per_snapshot: i32,
    pub now_ms: i64,
}

/// Returns the snapshot that initializes or resets a state.
pub fn initial_snapshot(
    previous: Option<&PartitionState>,
    state_epoch: i32,
    start_offset: i64,
    now_ms: i64,
) -> ShareSnapshotValue {
    let delivery_complete_count = match start_offset {
        NO_START_OFFSET => UNKNOWN_COMPLETE_COUNT,
        _ => 0,
    };

    ShareSnapshotValue {
        snapshot_epoch: previous.map_or(0, PartitionState::next_snapshot_epoch),
        state_epoch,
        leader_epoch: INITIAL_LEADER_EPOCH,
        start_offset,
        delivery_complete_count,
        create_timestamp: now_ms,
        write_timestamp: now_ms,
        state_batches: Vec::new(),
    }
}

#[cfg(test)]
mod tests {
    use ottla_base::share::StateBatch;

    use super::*;

    #[test]
    fn a_state_that_is_too_large_for_a_snapshot_is_changed_by_updates() {
        let mut state = PartitionState::default();
        let batch = |index: i64| StateBatch {
            first_offset: 2 * index,
            last_offset: 2 * index,
            delivery_state: 2,
            delivery_count: 1,
        };
        state.current.state_batches = (0..60_000).map(batch).collect();

        let context = WriteContext {
            updates_per_snapshot: 0,
            now_ms: 0,
        };
        let record = |start_offset| {
            let change = StateChange {
                start_offset,
                ..StateChange::default()
            };
            state.change_record(ShareStateKey::default(), &change, 0, context)
        };

        assert!(matches!(record(0), ShareStateRecord::Update(..)));
        assert!(matches!(record(100_000), ShareStateRecord::Snapshot(..)));
    }
}

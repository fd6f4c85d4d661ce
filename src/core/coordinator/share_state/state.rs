//! State of one share partition and its conversion from and to records.

use std::cmp::Ordering;

use super::batches::combine;
use super::command::{StateChange, StateRead, StateSummary};
use crate::records::share_state::{
    ShareSnapshotValue, ShareStateKey, ShareStateRecord, ShareUpdateValue,
};

/// Leader epoch of a state that no partition leader has read yet.
const NO_LEADER_EPOCH: i32 = 0;
/// Delivery-complete count of a state without a start offset.
const NOTHING_COUNTED: i32 = -1;
/// Maximum number of state batches in a snapshot. Each takes 20 bytes, and a record of more than 1
/// MB cannot be written with the default settings. Larger states are changed by updates until they
/// have shrunk.
const SNAPSHOT_BATCHES_MAX: usize = 40_000;

#[derive(Clone, Debug, Default)]
pub struct PartitionState {
    /// The last snapshot with all later updates applied.
    pub current: ShareSnapshotValue,
    /// The highest leader epoch so far; requests with a lower one are fenced.
    pub leader_epoch: i32,
    pub state_epoch: i32,
    /// Number of updates since the update limit last triggered a snapshot. Snapshots that are
    /// written for other reasons do not reset it.
    pub updates: i32,
    /// Offset of the last snapshot in the log.
    pub snapshot_at: Option<i64>,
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

    /// Returns the record of a change: usually an update with the change only, and a complete
    /// snapshot after `updates_per_snapshot` updates.
    pub fn changed(
        &self,
        key: ShareStateKey,
        change: &StateChange,
        leader_epoch: i32,
        limits: Limits,
    ) -> ShareStateRecord {
        let current = &self.current;
        // A write that arrives late must not undo the progress of a newer one.
        let start_offset = change.start_offset.max(current.start_offset);
        let delivery_complete_count = match change.start_offset.cmp(&current.start_offset) {
            Ordering::Less => current.delivery_complete_count,
            Ordering::Equal => change
                .delivery_complete_count
                .max(current.delivery_complete_count),
            Ordering::Greater => change.delivery_complete_count,
        };
        let is_snapshot_due = self.updates >= limits.updates_per_snapshot;
        let all_batches =
            is_snapshot_due.then(|| combine(&current.state_batches, &change.batches, start_offset));
        let Some(state_batches) =
            all_batches.filter(|batches| batches.len() <= SNAPSHOT_BATCHES_MAX)
        else {
            let value = ShareUpdateValue {
                snapshot_epoch: current.snapshot_epoch,
                leader_epoch,
                start_offset,
                delivery_complete_count,
                state_batches: combine(&[], &change.batches, start_offset),
            };
            return ShareStateRecord::Update(key, Some(value));
        };
        let value = ShareSnapshotValue {
            snapshot_epoch: current.snapshot_epoch.saturating_add(1),
            state_epoch: current.state_epoch,
            leader_epoch,
            start_offset,
            delivery_complete_count,
            create_timestamp: limits.now_ms,
            write_timestamp: limits.now_ms,
            state_batches,
        };
        ShareStateRecord::Snapshot(key, Some(value))
    }

    pub fn fits_into_snapshot(&self) -> bool {
        self.current.state_batches.len() <= SNAPSHOT_BATCHES_MAX
    }

    /// Returns a new snapshot of the unchanged state, to be written at the end of the log.
    pub fn refreshed(&self, key: ShareStateKey, now_ms: i64) -> ShareStateRecord {
        let value = ShareSnapshotValue {
            snapshot_epoch: self.current.snapshot_epoch.saturating_add(1),
            write_timestamp: now_ms,
            ..self.current.clone()
        };
        ShareStateRecord::Snapshot(key, Some(value))
    }

    pub fn replay_snapshot(
        &mut self,
        value: ShareSnapshotValue,
        offset: i64,
        updates_per_snapshot: i32,
    ) {
        self.leader_epoch = self.leader_epoch.max(value.leader_epoch);
        self.state_epoch = self.state_epoch.max(value.state_epoch);
        self.current = value;
        self.snapshot_at = Some(offset);
        if self.updates >= updates_per_snapshot {
            self.updates = 0;
        }
    }

    pub fn replay_update(&mut self, value: &ShareUpdateValue) {
        let current = &mut self.current;
        self.leader_epoch = self.leader_epoch.max(value.leader_epoch);
        self.updates = self.updates.saturating_add(1);
        current.start_offset = moved(current.start_offset, value.start_offset);
        if value.leader_epoch != -1 {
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

/// Parameters that determine whether a change is written as an update or as a snapshot.
#[derive(Clone, Copy)]
pub struct Limits {
    pub updates_per_snapshot: i32,
    pub now_ms: i64,
}

/// Returns the snapshot that initializes or resets a state.
pub fn beginning(
    before: Option<&PartitionState>,
    state_epoch: i32,
    start_offset: i64,
    now_ms: i64,
) -> ShareSnapshotValue {
    ShareSnapshotValue {
        snapshot_epoch: before.map_or(0, |before| before.current.snapshot_epoch.saturating_add(1)),
        state_epoch,
        leader_epoch: NO_LEADER_EPOCH,
        start_offset,
        delivery_complete_count: if start_offset == -1 {
            NOTHING_COUNTED
        } else {
            0
        },
        create_timestamp: now_ms,
        write_timestamp: now_ms,
        state_batches: Vec::new(),
    }
}

/// Returns the new start offset; -1 keeps the previous one.
fn moved(before: i64, to: i64) -> i64 {
    if to == -1 { before } else { to }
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
        let limits = Limits {
            updates_per_snapshot: 0,
            now_ms: 0,
        };
        let record = |start_offset| {
            let change = StateChange {
                start_offset,
                ..StateChange::default()
            };
            state.changed(ShareStateKey::default(), &change, 0, limits)
        };
        assert!(matches!(record(0), ShareStateRecord::Update(..)));
        assert!(matches!(record(100_000), ShareStateRecord::Snapshot(..)));
    }
}

//! Commands and responses of the share coordinator.
//!
//! A *share partition* is a topic partition as read by one share group (KIP-932). Its *state* is
//! the start offset and the delivery states of the records after it. `__share_group_state` stores
//! each state as a snapshot, followed by updates.
//!
//! Two epochs fence outdated writers: the *leader epoch* of the partition, and the *state epoch*,
//! which increases when an administrator resets the start offset.

use std::collections::BTreeSet;

use ottla_base::{ErrorCode, Uuid};

use crate::records::share_state::{ShareStateKey, StateBatch};

#[derive(Clone, Debug)]
pub enum Command {
    /// Reads or changes the state of one share partition.
    OfPartition(PartitionCommand),
    /// Topics were deleted; their states are deleted as well.
    TopicsDeleted(BTreeSet<Uuid>),
    /// Writes new snapshots of states that have not been written for a long time, so the start of
    /// the log can be deleted.
    RefreshOld,
    /// Finds the offset before which the log can be deleted. Responds with `Response::FirstNeeded`.
    FindFirstNeeded,
}

/// An operation on the state of one share partition.
#[derive(Clone, Debug)]
pub struct PartitionCommand {
    pub key: ShareStateKey,
    /// The partition exists in the cluster.
    pub exists: bool,
    pub operation: StateOperation,
}

#[derive(Clone, Debug)]
pub enum StateOperation {
    /// Initializes the state and replaces an existing one. With a start offset of -1, the partition
    /// leader determines the start offset.
    Initialize { state_epoch: i32, start_offset: i64 },
    /// Returns the state. A new leader epoch fences writes of the previous leader.
    Read { leader_epoch: i32 },
    /// Applies the changes of the partition leader.
    Write(StateChange),
    /// Deletes the state, if there is one.
    Delete,
    /// Returns the epochs and the start offset. Unlike a read, this fences no leader.
    Summarize,
}

/// Changes since the last write.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct StateChange {
    pub state_epoch: i32,
    pub leader_epoch: i32,
    /// Ignored if it is less than the current start offset.
    pub start_offset: i64,
    /// -1 if the caller does not count completed deliveries.
    pub delivery_complete_count: i32,
    pub batches: Vec<StateBatch>,
}

#[derive(Clone, Debug, PartialEq)]
pub enum Response {
    Done,
    State(StateRead),
    Summary(StateSummary),
    /// Records before this offset are obsolete and can be deleted; `None` if the offset is not
    /// known.
    FirstNeeded(Option<i64>),
    Failed(ErrorCode),
}

/// Response to [`StateOperation::Read`].
#[derive(Clone, Debug, Default, PartialEq)]
pub struct StateRead {
    pub state_epoch: i32,
    /// -1 if it was never set.
    pub start_offset: i64,
    pub batches: Vec<StateBatch>,
}

/// Response to [`StateOperation::Summarize`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct StateSummary {
    pub state_epoch: i32,
    pub leader_epoch: i32,
    pub start_offset: i64,
    /// Number of offsets from the start offset for which delivery is complete; -1 if unknown.
    pub delivery_complete_count: i32,
}

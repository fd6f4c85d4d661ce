//! Interface of a partition leader to the persisted state of share partitions.
//!
//! The share coordinator of the group stores the state in `__share_group_state`, on this node or on
//! another one. The crates of the leader and the coordinator do not depend on each other: the
//! broker passes in an implementation of `ShareStates` when it starts.

use std::sync::Arc;

use futures::future::BoxFuture;
pub use ottla_base::share::StateBatch;
use ottla_base::{ErrorCode, TopicIdPartition};

/// Identifies a partition of a share group.
#[derive(Clone, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct SharePartitionKey {
    pub group_id: String,
    pub partition: TopicIdPartition,
}

/// State of a share partition, as stored by the coordinator.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ShareState {
    /// Increases when the state is initialized again, which fences the writes of leaders that still
    /// have the old state.
    pub state_epoch: i32,
    /// -1 if it was never set.
    pub start_offset: i64,
    /// Sorted by offset, without overlaps.
    pub batches: Vec<StateBatch>,
}

/// Changes since the last write.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ShareStateChange {
    pub state_epoch: i32,
    pub leader_epoch: i32,
    /// -1 keeps the current start offset.
    pub start_offset: i64,
    /// Number of offsets from the start offset on that need no further delivery.
    pub delivery_complete_count: i32,
    pub batches: Vec<StateBatch>,
}

/// Client for the share coordinators of all groups. Errors are the codes of `ReadShareGroupState`
/// and `WriteShareGroupState`, after the implementation has retried where useful. Implementations
/// may combine several calls into one request.
pub trait ShareStates: Send + Sync {
    /// Reads the state for a leader. Afterwards, the coordinator rejects writes of leaders with an
    /// older epoch.
    fn read(
        self: Arc<Self>,
        key: SharePartitionKey,
        leader_epoch: i32,
    ) -> BoxFuture<'static, Result<ShareState, ErrorCode>>;

    /// Returns when the change is as durable as a committed offset. The caller has at most one
    /// write in flight for each key.
    fn write(
        self: Arc<Self>,
        key: SharePartitionKey,
        change: ShareStateChange,
    ) -> BoxFuture<'static, Result<(), ErrorCode>>;
}

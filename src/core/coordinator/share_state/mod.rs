//! Share coordinator: persists the state of share partitions in `__share_group_state`, so it
//! survives a change of the partition leader.
//!
//! The state consists of the start offset of the group and the delivery states of the records after
//! it.
//!
//! - [`command`]: commands and responses.
//! - `batches`: merging of delivery states.
//! - `state`: the state of one share partition and its conversion from and to records.
//! - [`shard`]: the state machine for one partition of `__share_group_state`.
//!
//! Two epochs fence outdated writers. The **leader epoch** increases when a new partition leader
//! reads the state. The **state epoch** increases when an administrator changes the start offset of
//! the group.

mod batches;
pub mod command;
pub mod shard;
mod state;

pub use command::{Command, Response};
pub use shard::{ShareStateConfig, ShareStateShard};

/// Start offset that is not set. In a new state, the partition leader determines the start offset.
/// In an update, the previous one stays valid.
pub(crate) const NO_START_OFFSET: i64 = -1;

#[cfg(test)]
mod script_tests;

//! State machines of the group, transaction and share coordinators, and the records of their
//! internal topics.
//!
//! The crate has no I/O and no clock. A state machine receives commands, the time, and the outcome
//! of earlier writes; it returns records, responses and timers. `coordinator_runtime` runs one
//! state machine per partition of the internal topics.
//!
//! - [`records`]: record types and versions of the internal topics.
//! - `machine`: the interface of all state machines.
//! - [`command`]: commands and responses of the group coordinator.
//! - [`request`]: the response type of each command.
//! - `shard`: the group coordinator of one partition, with `classic`, [`consumer`], [`streams`] and
//!   `share` groups and their `offsets`.
//! - [`modern_group`]: what consumer, streams and share groups have in common.
//! - [`transaction`]: the transaction coordinator.
//! - [`share_state`]: the share coordinator.
//! - [`consumer_protocol`]: subscriptions and assignments of classic consumer groups.
//! - `timers`: the deadlines that a state machine requests.
//!
//! Invariant: state that is not in the records (waiting requests, session deadlines) can be lost at
//! any time. After loading, a group with members is stable, and its members have a full session
//! timeout to send a heartbeat.

mod admin;
mod classic;
pub mod command;
pub mod config;
pub mod consumer;
pub mod consumer_protocol;
mod machine;
mod membership;
pub mod modern_group;
mod offsets;
pub mod records;
pub mod request;
mod shard;
mod share;
pub mod share_state;
pub mod streams;
mod timers;
pub mod transaction;

pub use command::{Command, Response};
pub use config::GroupConfig;
pub use machine::{AfterCommit, Machine, Now, Outcome, Token};
pub use shard::GroupShard;
pub use share_state::{ShareStateConfig, ShareStateShard};
pub use transaction::{TransactionConfig, TransactionShard};

#[cfg(test)]
mod script_tests;
#[cfg(test)]
mod sim_tests;

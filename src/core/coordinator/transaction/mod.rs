//! Transaction coordinator: the state of each transactional id and its records in
//! `__transaction_state`.
//!
//! - [`state`]: the states and their transitions.
//! - [`command`]: commands and responses.
//! - [`shard`]: the state machine for one partition of `__transaction_state`. `init`, `partitions`,
//!   `end` and `markers` contain the steps of a transaction in order, `admin` the read-only
//!   requests.
//!
//! ```text
//!  InitProducerId ─► Empty ─ partitions ─► Ongoing ─ EndTxn ─► Prepare* ─ markers ─► Complete*
//!                                             ▲                                          │
//!                                             └─────────────── partitions ───────────────┘
//! ```
//!
//! Each transition is a record, and there is no other persistent state: a new coordinator continues
//! where the records end. The Prepare record decides the outcome of a transaction. After that, the
//! transaction can only be completed, with as many retries as necessary.
//!
//! With `transaction.version` 2 (KIP-890), the end of each transaction increments the producer
//! epoch, which fences late requests of the previous transaction. The EndTxn response contains the
//! new epoch.

mod admin;
pub mod command;
mod end;
mod init;
mod markers;
mod partitions;
pub mod shard;
pub mod state;

#[cfg(test)]
mod script_tests;

pub use command::{Command, Response};
pub use shard::{TransactionConfig, TransactionShard};

//! Share groups (KIP-932) on the leaders of their partitions. The members of a group share the
//! records of a partition, and each record goes to one member.
//!
//! Reading order:
//!
//! 1. [`records`]: the delivery state of the records, a state machine without I/O. Its transitions
//!    are in [`acquire`], [`acknowledge`] and [`dead_letters`], and its data in [`offset_ranges`].
//! 2. [`settings`], and [`states`], the interface to the persisted state.
//! 3. [`partition`]: connects the state machine to the coordinator. [`reading`] connects it to the
//!    log.
//! 4. [`partitions`]: all share partitions of the node.

pub mod acknowledge;
pub mod acquire;
pub mod dead_letters;
pub mod offset_ranges;
pub mod partition;
pub mod partitions;
pub mod reading;
pub mod records;
pub mod settings;
pub mod states;

pub use acknowledge::{AcknowledgedBatch, Acknowledgement};
pub use acquire::{AcquireRequest, AcquiredRecords};
pub use dead_letters::DeadLetterQueues;
pub use partition::{AcknowledgeError, SharePartition};
pub use partitions::SharePartitions;
pub use reading::{AcquiredData, Batches, ShareRead, UnacquiredBatches};
pub use settings::ShareSettings;
pub use states::ShareStates;

#[cfg(test)]
mod tests;

//! Replica manager: the partitions of this node, as leader or follower.
//!
//! Reading order: `manager` (which partitions this node hosts), `partition` (one partition), `isr` (the leader's
//! state of its followers), [`replication`] (replica fetchers and ISR changes), `dir_io` (isolation of log directories
//! whose disk hangs), `group_commit` (shared fsync), [`purgatory`] (requests that wait for records or replicas),
//! [`verification`] (transaction verification, KIP-890), [`dir_moves`] (moves between log directories), `throttle`
//! [`log_manager`] (retention and flushing), [`log_cleaner`] (compaction), `topic_metrics`,
//! `traffic_average`, `repair` (damaged segments), `report` (state of the logs, for the controller),
//! [`scrub`], [`remote`] (tiered storage), `unwritable` (replicas on a full disk), [`log_config`], [`scheduler`], `error`.
//!
//! The crate reads the metadata image and never changes it. Its requests to the controller go through traits that the caller
//! implements.

mod cluster_view;
mod dir_io;
pub mod dir_moves;
mod error;
mod group_commit;
mod isr;
pub mod log_cleaner;
pub mod log_config;
pub mod log_manager;
mod manager;
mod partition;
pub mod purgatory;
pub mod remote;
mod repair;
pub mod replication;
mod report;
pub mod scrub;
pub mod share;
pub mod startup;
mod sync;
mod throttle;
pub mod tiered;
mod topic_metrics;
mod traffic_average;
mod unwritable;
pub mod verification;

pub use dir_io::{Queued, SubmittedJob};
pub use error::ReplicaError;
pub use isr::FollowerFetch;
pub use manager::ReplicaManager;
pub use partition::{Acks, FetchPosition, LeaderData, NO_EPOCH, Partition, ReadRequest};
pub use purgatory::{NewBatch, PartitionWatcher, WaitingReader};
pub use repair::{DEBUGGING_REPLICA_ID, Damage, DamageState, REPAIR_REPLICA_ID, RepairCounts};
pub use topic_metrics::{ReadBy, TrafficCounters, TrafficCounts};
pub use traffic_average::TrafficRates;
pub use verification::{TransactionVerifier, VerifyTransaction};

#[cfg(test)]
mod checkpoint_damage_tests;
#[cfg(test)]
mod damage_tests;
#[cfg(test)]
mod group_commit_tests;
#[cfg(test)]
mod isr_tests;
#[cfg(test)]
mod loom_tests;
#[cfg(test)]
mod purgatory_tests;
#[cfg(test)]
mod sim_tests;
#[cfg(any(test, feature = "test-util"))]
pub mod test_dirs;
#[cfg(any(test, feature = "test-util"))]
pub mod test_node;
#[cfg(test)]
mod tests;

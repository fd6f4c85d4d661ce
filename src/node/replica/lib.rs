//! Replica manager: the partitions of this node, as leader or follower.
//!
//! | module | job |
//! |---|---|
//! | `manager` | hosts the partitions that the metadata assigns to this node; start reading here |
//! | `partition` | appends, reads, the ISR, and requests that wait |
//! | [`replication`] | replica fetchers, ISR changes and throttles |
//! | `log_dirs` | isolates disks that hang or are full, and moves replicas between them |
//! | `log_maintenance` | retention, flushing and compaction |
//! | [`scrub`], `repair` | find damaged segments, and restore them from other replicas |
//! | [`share`] | share partitions (KIP-932) |
//! | [`remote`] | interface to tiered storage |
//! | `metrics` | traffic of the partitions |
//!
//! The crate reads the metadata image and never changes it. Its requests to the controller go
//! through traits that the caller implements.

mod error;
mod log_dirs;
mod log_maintenance;
mod manager;
mod metrics;
mod partition;
pub mod remote;
mod repair;
pub mod replication;
pub mod scrub;
pub mod share;
mod sync;
#[cfg(any(test, feature = "test-util"))]
mod test_util;
#[cfg(test)]
mod tests;

pub use error::ReplicaError;
pub use log_dirs::dir_io::{Queued, SubmittedJob};
pub use log_dirs::dir_moves;
pub use log_maintenance::{log_cleaner, log_config, log_manager};
pub use manager::{ReplicaManager, startup};
pub use metrics::topic_metrics::{ReadBy, TrafficCounters, TrafficCounts};
pub use metrics::traffic_average::TrafficRates;
pub use partition::isr::FollowerFetch;
pub use partition::purgatory::{self, NewBatch, PartitionVersion, PartitionWatcher};
pub use partition::verification::{self, TransactionVerifier, VerifyTransaction};
pub use partition::{
    Acks, FetchPosition, LeaderData, NO_EPOCH, Partition, ReadRequest, StallCause,
};
pub use remote::tiered;
pub use repair::{DEBUGGING_REPLICA_ID, Damage, DamageState, REPAIR_REPLICA_ID, RepairCounts};
#[cfg(any(test, feature = "test-util"))]
pub use test_util::{test_dirs, test_node};

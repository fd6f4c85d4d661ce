//! Runs the group, transaction and share coordinators of `ottla_coordinator` on the partitions of
//! their internal topics.
//!
//! Reading order:
//!
//! 1. `coordinator_loop`: one task per partition, which loads it, appends records, and responds
//!    after their commit.
//! 2. [`group_coordinator`], [`transaction_coordinator`] and [`share_coordinator`]: route requests
//!    and metadata changes to these tasks.
//! 3. Their I/O: `other_brokers` (requests to other nodes), `local_markers` (transaction markers
//!    for partitions of this node), `end_offsets` (for the lag of groups) and `dead_letter_queue`
//!    (records that share groups could not process).

mod coordinator_loop;
mod dead_letter_queue;
mod end_offsets;
pub mod group_coordinator;
mod local_markers;
mod other_brokers;
pub mod share_coordinator;
pub mod transaction_coordinator;

pub use coordinator_loop::InTransaction;
pub use dead_letter_queue::{DeadLetterCounts, DeadLetterWriter};
pub use end_offsets::EndOffsets;
pub use group_coordinator::{GroupCoordinator, GroupOptions};
pub use local_markers::{MarkerWriter, TxnMarker};
pub use other_brokers::OtherBrokers;
pub use share_coordinator::{ShareCoordinator, ShareOptions, SharePersister};
pub use transaction_coordinator::{TransactionCoordinator, TransactionOptions};

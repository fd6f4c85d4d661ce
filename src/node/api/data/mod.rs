//! Produce, Fetch and other APIs for the records of partitions.
//!
//! Each API has one file. Produce and Fetch have further files with their name as a prefix, which
//! the documentation of [`produce`] and [`fetch`] introduces.

pub mod alter_replica_log_dirs;
pub mod delete_records;
pub mod describe_log_dirs;
pub mod describe_producers;
pub mod fetch;
mod fetch_duplicates;
mod fetch_read;
pub(super) mod fetch_response;
mod fetch_session;
mod fetch_session_cache;
pub mod list_offsets;
pub mod offset_for_leader_epoch;
pub(super) mod partition_lookup;
pub mod produce;
mod produce_completion;
mod produce_partition;
mod produce_repetitions;
mod produce_response;
#[cfg(test)]
mod tests;

pub use fetch::FetchState;
pub use ottla_replica::remote::RemoteStats;
pub use ottla_replica::{Partition, TrafficCounts};

//! Operations on a Kafka cluster that take several requests, for the command line and the console.
//!
//! They print nothing and return typed results, and their futures are `Send`. A change has two
//! steps, so that the caller can show the plan before it is applied.

pub mod access;
pub mod balancer;
pub mod canary;
pub mod clients;
pub mod cluster;
pub mod configs;
mod controller_addresses;
pub mod elections;
mod error;
pub mod fingerprint;
pub mod groups;
pub mod health;
pub mod lineage;
pub mod log_dirs;
pub mod lookup;
pub mod maintenance;
pub mod measurement;
pub mod reassignment;
pub mod records;
pub mod repairs;
pub mod replica_comparison;
pub mod seek;
pub mod sizes;
pub mod tiering;
pub mod transactions;

pub use error::OperationError;

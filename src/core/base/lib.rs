//! Basic types shared by all crates.
//!
//! The most widely used modules, in reading order:
//!
//! - [`ids`]: topic partitions and UUIDs.
//! - [`ErrorCode`]: Kafka's error codes.
//! - [`Clock`]: time as a parameter.
//! - [`FileSlice`]: record bytes that remain in a file until `sendfile`.
//! - [`platform`]: system calls of Linux and macOS.
//! - [`schema`]: Kafka's record serialization.
//! - [`limits`]: limits that several modules share.
//! - [`per_core`] and [`background`]: use of the cores.

pub mod address;
pub mod background;
mod clock;
mod error;
mod file_slice;
pub mod ids;
pub mod key_hash;
pub mod limits;
pub mod listener;
pub mod log_limit;
pub mod parallel;
pub mod per_core;
pub mod platform;
pub mod poison;
pub mod process;
pub mod quote;
pub mod retry;
pub mod schema;
pub mod share;
pub mod topic_name;

pub use clock::{Clock, ManualClock, SystemClock};
pub use error::ErrorCode;
pub use file_slice::FileSlice;
pub use ids::{TopicIdPartition, TopicPartition, Uuid};

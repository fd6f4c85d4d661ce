//! Kafka's log on disk: record batches, segments, indexes, producer state, checkpoints and log
//! directories.
//!
//! The crate has no async runtime, no clock (the caller passes the time) and no protocol types. All
//! bytes from disk or clients are untrusted input: invalid data is an error, never a panic.
//!
//! ```text
//! dirs            log directories: locks, identity, checkpoints, parallel loading, creation and deletion of logs
//!  └ log          one partition: append, read, roll, flush, retention, truncation, recovery
//!     ├ segment   one `.log` file with its indexes
//!     │  ├ offset_index, time_index   sparse, memory-mapped (index_file.rs)
//!     │  └ txn_index                  aborted transactions
//!     ├ producer_state                sequences, epochs, open transactions, `.snapshot`
//!     └ epoch_cache                   `leader-epoch-checkpoint`
//! cleaner         compaction            offset_map      last offset of each key
//! batch           record batch format   batch_iter      iteration over the batches of a file
//! disk            writes to disks       deferred_io     work that may block, done later
//! reads           reads that may be forbidden to block
//! quarantine      copies of the segment files that repairs and recoveries remove
//! ```

pub mod batch;
pub mod batch_iter;
mod checkpoints;
pub mod cleaner;
mod config;
mod deferred_io;
pub mod dirs;
pub mod disk;
mod epoch_cache;
mod error;
mod index_file;
pub mod log;
mod log_changes;
pub mod names;
mod next_read;
pub mod offset_index;
pub mod offset_map;
mod partition_dir;
pub mod partition_metadata;
pub mod producer_state;
pub mod quarantine;
mod reads;
mod segment;
pub mod time_index;
pub mod txn_index;

pub use config::{LogConfig, RemoteConfig};
pub use dirs::LogDirs;
pub use epoch_cache::EpochStart;
pub use error::StorageError;
pub use log::{
    AbortedRange, AppendError, AppendInfo, FoundTimestamp, Log, LogPrefix, ProducerSummary,
    ReadBound, ReadError, ReadOptions, ReadResult, SealedSegment,
};
pub use partition_metadata::read as read_topic_id;
pub use producer_state::{AppendOrigin, TransactionStart, VerificationGuard};
pub use reads::Blocking;

#[cfg(test)]
mod tests;

//! Kafka's log on disk: record batches, segments, indexes, producer state, checkpoints and log
//! directories.
//!
//! The crate has no async runtime, no clock (the caller passes the time) and no protocol types. All
//! bytes from disk or clients are untrusted input: invalid data is an error, never a panic.
//!
//! The modules form layers, and each imports only from those listed below it:
//!
//! ```text
//! cleaner              compaction, with `offset_map`: the last offset of each key
//! dirs                 log directories: locks, identity, checkpoints, loading and creation of logs
//! log                  one partition: append, read, roll, flush, retention, truncation, recovery
//!
//! segment              one `.log` file with its indexes
//! producer_state       sequences, epochs, open transactions, `.snapshot`
//! epoch_cache          `leader-epoch-checkpoint`
//! txn_index            aborted transactions
//! index_file           sparse, memory-mapped indexes: `offset_index` and `time_index`
//!
//! partition_dir        the directory of a log, with `partition_metadata`
//! checkpoints          the format of checkpoint files
//! quarantine           copies of the segment files that repairs and recoveries remove
//! disk                 all writes to disks
//!
//! config               topic settings
//! batch_iter           iteration over the batches of a file
//! batch                record batch format
//! reads                reads that may be forbidden to block
//! names, error         file names and errors
//! ```
//!
//! A lower layer reaches a higher one only through callbacks. For example, a truncation can leave
//! the entries of a log in the checkpoint files above its end. Those files belong to `dirs`, so the
//! log lowers its entries through a callback.

pub mod batch;
pub mod batch_iter;
mod checkpoints;
pub mod cleaner;
mod config;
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
mod recent_batches;
mod segment;
pub mod time_index;
pub mod txn_index;

pub use config::{LogConfig, RemoteConfig};
pub use dirs::LogDirs;
pub use epoch_cache::EpochStart;
pub use error::StorageError;
pub use log::{
    AbortedRange, AppendError, AppendInfo, FoundTimestamp, InMemory, Log, LogPrefix,
    ProducerSummary, ReadBound, ReadError, ReadOptions, ReadResult, SealedSegment,
};
pub use partition_metadata::read as read_topic_id;
pub use producer_state::{AppendOrigin, TransactionStart, VerificationGuard};
pub use reads::Blocking;

#[cfg(test)]
mod tests;

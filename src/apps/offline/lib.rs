//! Offline tools: the commands that work on the configuration and the log directories of a node,
//! and need no running broker.
//!
//! `format` and `info` have the options and the output of `kafka-storage.sh`, and `dump-log` those
//! of `kafka-dump-log.sh`. The start of a node uses this crate to load its configuration, to format
//! new directories, and to explain errors of the disk.

pub mod config;
pub mod dump_log;
pub mod format;
pub mod full_disk;
pub mod info;
pub mod repair_metadata;
pub mod system_error;

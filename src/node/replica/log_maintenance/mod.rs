//! Background work on the logs: retention, flushing and compaction, and their configuration.

pub mod log_cleaner;
pub mod log_config;
pub mod log_manager;

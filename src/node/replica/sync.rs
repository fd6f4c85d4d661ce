//! Synchronization primitives of the code that `loom_tests` checks. Those tests compile the same
//! files with loom's primitives.

pub(crate) use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize};
pub(crate) use std::thread;
pub(crate) use std::time::Instant;

pub(crate) use parking_lot::Mutex;
pub(crate) use tokio::sync::Notify;

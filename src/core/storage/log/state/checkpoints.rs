//! The entries of a log in the checkpoint files of its log directory: offsets such as its recovery
//! point and its high watermark.
//!
//! After a truncation, they may describe records that no longer exist. They must be lowered before
//! the next append, or recovery would apply them to the new records.

use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, Ordering};

use crate::error::Result;

/// Callback that writes the checkpoint files whose entry for the log is too high.
type Lower = Box<dyn Fn() -> Result<()> + Send + Sync>;

#[derive(Default)]
pub(crate) struct CheckpointEntries {
    /// Not set for the metadata log and for future replicas, which have no checkpoint entries.
    lower: OnceLock<Lower>,
    are_outdated: AtomicBool,
}

impl CheckpointEntries {
    /// Records that the log has entries, which `lower` corrects. Only the first callback is used.
    pub fn register(&self, lower: impl Fn() -> Result<()> + Send + Sync + 'static) {
        self.lower.get_or_init(|| Box::new(lower));
    }

    pub fn exist(&self) -> bool {
        self.lower.get().is_some()
    }

    pub fn are_outdated(&self) -> bool {
        self.are_outdated.load(Ordering::Acquire)
    }

    /// Records that the entries may be above the log end. Returns false if the log has none.
    pub fn invalidate(&self) -> bool {
        if !self.exist() {
            return false;
        }
        self.are_outdated.store(true, Ordering::Release);
        true
    }

    /// Writes the entries that are too high. After a failure, they remain outdated. Blocks.
    pub fn lower(&self) -> Result<()> {
        if let Some(lower) = self.lower.get() {
            lower()?;
        }
        self.are_outdated.store(false, Ordering::Release);
        Ok(())
    }
}

//! Change tracking for the logs of a directory. Frequent periodic jobs use it to avoid a scan of
//! all logs.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

/// Indicates which kinds of changes have happened to the logs of one directory.
#[derive(Default)]
pub(crate) struct LogChanges {
    revision: AtomicU64,
    has_new_high_watermarks: AtomicBool,
}

impl LogChanges {
    /// Must be called after a log was added or removed, or after its configuration or its list of
    /// damaged byte ranges has changed. Jobs cache the list of logs that concern them, and rebuild
    /// it only when the revision changes.
    pub fn increment_revision(&self) {
        self.revision.fetch_add(1, Ordering::Release);
    }

    /// Returns a counter that grows with each [`Self::increment_revision`].
    pub fn revision(&self) -> u64 {
        self.revision.load(Ordering::Acquire)
    }

    /// Records that the checkpoint of the high watermarks is outdated.
    ///
    /// The call may see the flag still set just as `take_new_high_watermarks` clears it, and then
    /// has no effect. This only delays the write until the next change, or until the next time that
    /// all checkpoint files are written, which ignores the flag.
    #[inline]
    pub fn set_new_high_watermarks(&self) {
        // Write only if the value changes, because all appends to the directory share this cache
        // line.
        if !self.has_new_high_watermarks.load(Ordering::Relaxed) {
            self.has_new_high_watermarks.store(true, Ordering::Release);
        }
    }

    /// Returns whether a high watermark has changed since the last call.
    pub fn take_new_high_watermarks(&self) -> bool {
        self.has_new_high_watermarks.swap(false, Ordering::AcqRel)
    }
}

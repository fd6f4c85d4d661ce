//! Records the end offset of each log in the `.lock` file of its log directory.
//!
//! After a crash of the broker process (a *run*), the next one compares the logs with these offsets
//! to detect lost records. The file has a header line, followed by one *entry* of fixed size for
//! each log. It is never synced. `dirs/last_run.rs` defines the content and reads it.

use std::fs::File;
use std::os::unix::fs::FileExt;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

/// The entry of a log in the file.
#[derive(Default)]
pub(crate) struct RunEntry {
    /// Position in bytes, or 0 if the log has no entry yet. No entry is at 0, where the header is.
    position: AtomicU64,
}

impl RunEntry {
    pub fn set_position(&self, position: u64) {
        self.position.store(position, Ordering::Relaxed);
    }
}

/// Writes the file for the next process. Failures are ignored, because that process can also start
/// without the entries.
pub(crate) struct RunRecorder {
    /// The `.lock` file.
    lock: Arc<File>,
    /// Length of the file, which is the position of the next new entry.
    len: AtomicU64,
}

impl RunRecorder {
    /// Replaces the content of the file by `bytes`. After a failure, empties it and returns `None`.
    pub fn start(lock: Arc<File>, bytes: &[u8]) -> Option<Self> {
        // Overwrite first and shorten afterwards. After a truncation to zero, ext4 would write the
        // file to the disk when it is closed.
        let len = bytes.len() as u64;
        let written = lock.write_all_at(bytes, 0).and_then(|()| lock.set_len(len));
        if written.is_err() {
            drop(lock.set_len(0));
            return None;
        }

        Some(Self {
            lock,
            len: len.into(),
        })
    }

    /// Overwrites an entry with the result of `content`. A new entry goes to the end of the file.
    pub fn write<const N: usize>(&self, entry: &RunEntry, content: impl FnOnce() -> [u8; N]) {
        let mut position = entry.position.load(Ordering::Relaxed);
        if position == 0 {
            position = self.len.fetch_add(N as u64, Ordering::Relaxed);
            entry.set_position(position);
        }

        drop(self.lock.write_all_at(&content(), position));
    }
}

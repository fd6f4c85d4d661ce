//! Access to the metadata log while disk space, file descriptors or memory are exhausted.
//!
//! On a full disk, a failed operation is repeated with space from the reserve of the disk. If that
//! does not help, the thread waits and retries. For the quorum, this is the same as a disk that
//! hangs: the node acknowledges nothing and does not vote, and the other voters elect a new leader.
//! Its broker sends no heartbeats, so it is fenced, and closes the connections of clients if there
//! are other brokers. A failed fsync takes the log directory offline and is never retried.
//!
//! The *reserve* is a file of preallocated space next to the metadata log. It is released in steps,
//! so that topics can still be deleted on a full disk.

use std::io::{self, ErrorKind};
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use ottla_base::retry::{Backoff, is_out_of_descriptors, is_transient};
use ottla_storage::{AppendError, ReadError, StorageError};
use tracing::{debug, info, warn};

use super::snapshot_file::SnapshotError;
use super::store::{MetadataLog, MetadataLogError};

/// Interval at which the reserve is refilled. It also delays the creation of the reserve until
/// after the startup.
pub(super) const RESERVE_INTERVAL_MS: i64 = 1_000;

/// State that all clones of a [`MetadataLog`] share.
#[derive(Default)]
pub(super) struct ResourceState {
    /// See [`MetadataLog::set_waits_for_resources`].
    may_wait: AtomicBool,
    is_disk_full: AtomicBool,
    /// Number of operations that have failed and are being retried.
    blocked: AtomicUsize,
}

/// Counts an operation as blocked until it is dropped.
struct Blocked<'a>(&'a AtomicUsize);

impl<'a> Blocked<'a> {
    fn new(count: &'a AtomicUsize) -> Self {
        count.fetch_add(1, Ordering::AcqRel);
        Self(count)
    }
}

impl Drop for Blocked<'_> {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::AcqRel);
    }
}

impl MetadataLog {
    /// Sets whether operations wait for exhausted resources. They must not during startup and
    /// shutdown, which would hang. A waiting operation fails after its next attempt once this is
    /// disabled.
    pub(crate) fn set_waits_for_resources(&self, may_wait: bool) {
        self.resources.may_wait.store(may_wait, Ordering::Release);
    }

    /// Returns whether there is too little disk space to refill the reserve.
    pub(crate) fn is_disk_full(&self) -> bool {
        self.resources.is_disk_full.load(Ordering::Acquire)
    }

    /// Returns whether an operation waits for a resource, so that this node applies no metadata
    /// changes.
    pub(crate) fn is_blocked(&self) -> bool {
        self.resources.blocked.load(Ordering::Acquire) > 0
    }

    /// Creates or refills the reserve. Blocks.
    pub(crate) fn fill_reserve(&self) {
        match self.log().disk().fill_reserve() {
            Ok(()) => self.set_disk_full(false),
            Err(error) if is_disk_full(&error) => self.set_disk_full(true),
            // For example, the file system does not support `fallocate`.
            Err(error) => {
                debug!(%error, "failed to reserve disk space for the metadata log");
                self.set_disk_full(false);
            }
        }
    }

    /// Runs `operation`, and repeats it while it fails for lack of a resource. Blocks.
    pub(super) fn retry<T, E: Into<MetadataLogError>>(
        &self,
        mut operation: impl FnMut() -> Result<T, E>,
    ) -> Result<T, MetadataLogError> {
        let mut backoff = Backoff::default();
        let mut blocked = None;
        let mut has_closed_files = false;

        loop {
            let error = match operation() {
                Ok(value) => return Ok(value),
                Err(error) => error.into(),
            };
            let cause = match io_cause(&error) {
                Some(cause) if is_transient(cause) && !self.log().is_offline() => cause,
                _ => return Err(error),
            };

            // Free the resource if that is possible, and retry at once.
            if is_disk_full(cause) {
                let has_freed_space = self.log().disk().release_reserve();
                if has_freed_space {
                    self.set_disk_full(true);
                    continue;
                }
            }
            // This is tried only once. If it does not help, the descriptors are in use elsewhere.
            if is_out_of_descriptors(cause) && !has_closed_files {
                has_closed_files = true;
                self.log().disk().close_idle_files();
                continue;
            }

            // Waiting is the last resort.
            if !self.resources.may_wait.load(Ordering::Acquire) {
                return Err(error);
            }
            warn!(%error, "metadata log is blocked; retrying");
            blocked.get_or_insert_with(|| Blocked::new(&self.resources.blocked));
            std::thread::sleep(backoff.next_delay());
        }
    }

    fn set_disk_full(&self, is_full: bool) {
        let dir = self.dir().display();
        let was_full = self.resources.is_disk_full.swap(is_full, Ordering::AcqRel);
        match (was_full, is_full) {
            (false, true) => warn!(%dir, "disk of the metadata log is full; using its reserve"),
            (true, false) => info!(%dir, "disk of the metadata log has free space again"),
            _ => {}
        }
    }
}

fn is_disk_full(error: &io::Error) -> bool {
    matches!(
        error.kind(),
        ErrorKind::StorageFull | ErrorKind::QuotaExceeded
    )
}

/// Returns the error of the operating system that has caused `error`, if there is one.
fn io_cause(error: &MetadataLogError) -> Option<&io::Error> {
    match error {
        MetadataLogError::Storage(StorageError::Io { source, .. })
        | MetadataLogError::Append(AppendError::Storage(StorageError::Io { source, .. }))
        | MetadataLogError::Read(ReadError::Storage(StorageError::Io { source, .. }))
        | MetadataLogError::Snapshot(SnapshotError::Io { source, .. })
        | MetadataLogError::Io { source, .. } => Some(source),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use ottla_replica::test_dirs;

    use super::*;

    #[test]
    fn a_snapshot_is_read_again_after_a_lack_of_file_descriptors() {
        const EMFILE: i32 = 24;
        let dir = tempfile::tempdir().unwrap();
        let dirs = test_dirs::open(dir.path());
        let log = MetadataLog::of(dirs.open_metadata_log(Arc::default(), 0).unwrap());
        log.set_waits_for_resources(true);

        let path = dir.path().to_owned();
        let source = io::Error::from_raw_os_error(EMFILE);
        let mut failure = Some(SnapshotError::Io { path, source });
        log.retry(|| failure.take().map_or(Ok(()), Err)).unwrap();
    }
}

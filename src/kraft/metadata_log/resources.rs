//! Access to the metadata log while disk space, file descriptors or memory are exhausted.
//!
//! On a full disk, a failed operation is repeated with space from the reserve of the disk. If that does not help, the
//! thread waits and retries. For the quorum, this is the same as a disk that hangs: the node acknowledges nothing and
//! does not vote, and the other voters elect a new leader. Its broker sends no heartbeats, so it is fenced,
//! and closes the connections of clients if there are other brokers.
//! A failed fsync takes the log directory offline and is never retried.

use std::io::ErrorKind;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use ottla_base::retry::Backoff;
use ottla_storage::{AppendError, ReadError, StorageError};
use tracing::{debug, info, warn};

use super::store::{MetadataLog, MetadataLogError};

/// Interval at which the reserve is refilled. It also delays the creation of the reserve until after the startup.
pub(super) const RESERVE_INTERVAL_MS: i64 = 1_000;

/// State that all clones of a [`MetadataLog`] share.
#[derive(Default)]
pub(super) struct ResourceState {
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
    /// Sets whether operations wait for exhausted resources. They must not during startup and shutdown, which would
    /// hang. A waiting operation fails after its next attempt once this is disabled.
    pub(crate) fn set_waits_for_resources(&self, may_wait: bool) {
        self.resources.may_wait.store(may_wait, Ordering::Release);
    }

    /// Returns whether there is too little disk space to refill the reserve.
    pub(crate) fn is_disk_full(&self) -> bool {
        self.resources.is_disk_full.load(Ordering::Acquire)
    }

    /// Returns whether an operation waits for a resource, so that this node applies no metadata changes.
    pub(crate) fn is_blocked(&self) -> bool {
        self.resources.blocked.load(Ordering::Acquire) > 0
    }

    /// Creates or refills the reserve. Blocks.
    pub(crate) fn fill_reserve(&self) {
        match self.log().disk().fill_reserve() {
            Ok(()) => self.set_disk_full(false),
            Err(error) if matches!(error.kind(), ErrorKind::StorageFull | ErrorKind::QuotaExceeded) => {
                self.set_disk_full(true);
            }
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
        loop {
            let error = match operation() {
                Ok(done) => return Ok(done),
                Err(error) => error.into(),
            };
            let cause = storage_error(&error).filter(|cause| cause.is_transient());
            let Some(cause) = cause.filter(|_| !self.log().is_offline()) else {
                return Err(error);
            };
            if cause.is_disk_full() && self.log().disk().release_reserve() {
                self.set_disk_full(true);
            } else if self.resources.may_wait.load(Ordering::Acquire) {
                warn!(%error, "metadata log is blocked; retrying");
                blocked.get_or_insert_with(|| Blocked::new(&self.resources.blocked));
                std::thread::sleep(backoff.next_delay());
            } else {
                return Err(error);
            }
        }
    }

    fn set_disk_full(&self, is_full: bool) {
        let dir = self.dir().display();
        match (
            self.resources.is_disk_full.swap(is_full, Ordering::AcqRel),
            is_full,
        ) {
            (false, true) => warn!(%dir, "disk of the metadata log is full; using its reserve"),
            (true, false) => info!(%dir, "disk of the metadata log has free space again"),
            _ => {}
        }
    }
}

fn storage_error(error: &MetadataLogError) -> Option<&StorageError> {
    match error {
        MetadataLogError::Storage(error)
        | MetadataLogError::Append(AppendError::Storage(error))
        | MetadataLogError::Read(ReadError::Storage(error)) => Some(error),
        _ => None,
    }
}

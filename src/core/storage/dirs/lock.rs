//! `.lock`: ensures that only one broker, Ottla or Apache Kafka, uses a log directory.
//!
//! Java's `FileChannel.tryLock` takes a POSIX record lock on the complete file, so this lock must
//! be of the same type: a `flock` would not conflict with it. The kernel releases the lock when the
//! process ends.

use std::fs::File;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use nix::errno::Errno;
use nix::fcntl::{FcntlArg, fcntl};
use nix::libc;

use crate::disk::Disk;
use crate::error::{Result, StorageError};

const FILE_NAME: &str = ".lock";

/// The lock of a log directory.
pub struct DirLock {
    file: Arc<File>,
    path: PathBuf,
}

impl DirLock {
    /// Locks the log directory of `disk`. Fails without waiting if another process has the lock.
    pub fn acquire(disk: &Disk) -> Result<Self> {
        let path = disk.root().join(FILE_NAME);
        let file = disk.create(&path)?;

        let request = exclusive_lock_request();
        match fcntl(&file, FcntlArg::F_SETLK(&request)) {
            Ok(_) => Ok(Self {
                file: Arc::new(file),
                path,
            }),
            Err(Errno::EACCES | Errno::EAGAIN) => Err(StorageError::Directory(format!(
                "{} is in use: {} holds {}. Stop it first, or set log.dirs to another directory",
                disk.root().display(),
                describe_locking_process(&file),
                path.display()
            ))),
            Err(errno) => Err(StorageError::io("lock", &path)(errno.into())),
        }
    }

    pub(super) fn file(&self) -> &Arc<File> {
        &self.file
    }

    /// Releases the lock and removes the file, as Apache Kafka does at a clean shutdown.
    pub fn release(self) {
        if let Err(error) = std::fs::remove_file(&self.path) {
            tracing::warn!(path = %self.path.display(), %error, "failed to delete lock file");
        }
        drop(self.file);
    }
}

/// Describes the process that uses a log directory. Returns `None` if there is none.
pub fn lock_holder(dir: &Path) -> Option<String> {
    let file = File::open(dir.join(FILE_NAME)).ok()?;
    conflicting_lock(&file).map(|_| describe_locking_process(&file))
}

/// Describes the process that has locked `file`, for a message to the operator.
fn describe_locking_process(file: &File) -> String {
    match conflicting_lock(file) {
        Some(lock) if lock.l_pid > 0 => ottla_base::process::describe(lock.l_pid.unsigned_abs()),
        // The process is not visible, for example because it runs in another container.
        _ => "another broker".to_owned(),
    }
}

/// Returns the lock that another process has on `file`. Returns `None` if there is none, or if the
/// query fails.
fn conflicting_lock(file: &File) -> Option<libc::flock> {
    // The kernel replaces the request by the conflicting lock, or sets its type to `F_UNLCK`.
    let mut lock = exclusive_lock_request();
    fcntl(file, FcntlArg::F_GETLK(&mut lock)).ok()?;

    let is_locked = lock.l_type != libc::F_UNLCK as libc::c_short;
    is_locked.then_some(lock)
}

/// Returns the request for an exclusive lock. A length of 0 covers the file at any size.
fn exclusive_lock_request() -> libc::flock {
    libc::flock {
        l_type: libc::F_WRLCK as libc::c_short,
        l_whence: libc::SEEK_SET as libc::c_short,
        l_start: 0,
        l_len: 0,
        l_pid: 0,
    }
}

//! Storage errors: disk errors, damaged files, invalid directories.

use std::io;
use std::path::{Path, PathBuf};

/// An error of the storage layer. Clients receive `KAFKA_STORAGE_ERROR`.
#[derive(Debug, thiserror::Error)]
pub enum StorageError {
    #[error("cannot {action} {path}: {source}")]
    Io {
        action: &'static str,
        path: PathBuf,
        source: io::Error,
    },

    /// The directory went offline after a failed write or sync. The kernel may report success for a
    /// repeated fsync although it has discarded the modified pages, so nothing is written to the
    /// directory until the process restarts.
    #[error("log directory {0} is offline after a disk failure")]
    Offline(PathBuf),

    /// The partition was deleted or moved, or the node is shutting down.
    #[error("the log is closed")]
    Closed,

    #[error("{path} is damaged: {what}")]
    Corrupt { path: PathBuf, what: String },

    /// An invalid log directory, which Kafka would refuse as well.
    #[error("{0}")]
    Directory(String),

    /// A look-up without blocking needs data that is not in memory. This is not a failure of the
    /// disk: the caller repeats the look-up on a thread that may block.
    #[error("the look-up would block")]
    WouldBlock,

    /// The entries of a transaction index differ from the abort markers, so a read could expose
    /// aborted records. Reads that need the index fail until it is rebuilt.
    #[error("a transaction index is damaged and not rebuilt yet")]
    WrongTxnIndex,
}

impl StorageError {
    /// Returns a function for `map_err` that adds the failed action and its path to an I/O error.
    pub(crate) fn io(action: &'static str, path: &Path) -> impl FnOnce(io::Error) -> Self {
        move |source| Self::Io {
            action,
            path: path.to_path_buf(),
            source,
        }
    }

    /// Like [`Self::io`], for a read that may be forbidden to block. A file that ends too early is
    /// damaged.
    pub(crate) fn read(path: &Path) -> impl FnOnce(io::Error) -> Self {
        move |source| match source.kind() {
            io::ErrorKind::WouldBlock => Self::WouldBlock,
            io::ErrorKind::UnexpectedEof => Self::corrupt(path, "its end is missing"),
            _ => Self::io("read", path)(source),
        }
    }

    pub(crate) fn corrupt(path: &Path, what: impl Into<String>) -> Self {
        Self::Corrupt {
            path: path.to_path_buf(),
            what: what.into(),
        }
    }

    /// Returns whether the disk is full. The log directory remains online in this case, because
    /// space can become available without a restart.
    pub fn is_disk_full(&self) -> bool {
        matches!(self, Self::Io { source, .. }
            if matches!(source.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded))
    }

    /// Returns whether disk space, file descriptors or memory are exhausted. The operation may
    /// succeed later, unless the error has taken the log directory offline.
    pub fn is_transient(&self) -> bool {
        matches!(self, Self::Io { source, .. } if ottla_base::retry::is_transient(source))
    }

    /// Returns whether a file has invalid content or an unreadable sector.
    pub fn is_damage(&self) -> bool {
        match self {
            Self::Io {
                action: "read",
                source,
                ..
            } => source.raw_os_error() == Some(nix::libc::EIO),
            error => matches!(error, Self::Corrupt { .. }),
        }
    }

    /// Returns whether a directory was not removed because a file was created in it meanwhile. A
    /// sync that began before its log was deleted can do that.
    pub(crate) fn is_removal_interrupted(&self) -> bool {
        matches!(self, Self::Io { action: "remove", source, .. }
            if source.kind() == io::ErrorKind::DirectoryNotEmpty)
    }

    pub fn is_not_found(&self) -> bool {
        matches!(self, Self::Io { source, .. } if source.kind() == io::ErrorKind::NotFound)
    }
}

pub type Result<T, E = StorageError> = std::result::Result<T, E>;

/// Reason for an incomplete compaction.
#[derive(Debug, thiserror::Error)]
pub enum CleanError {
    /// The log was closed, deleted or truncated, or the node is shutting down. Segments that were
    /// already replaced remain valid.
    #[error("compaction was cancelled")]
    Aborted,

    #[error(
        "log.cleaner.dedupe.buffer.size is too small: {0} bytes cannot hold the keys of one batch"
    )]
    BufferTooSmall(usize),

    #[error(transparent)]
    Storage(#[from] StorageError),
}

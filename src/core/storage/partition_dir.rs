//! Directory of a partition. It can be renamed or moved while its files are open.
//!
//! New directories are not synced immediately, because thousands of partitions may be created at
//! once. A background job syncs them later, or the first flush of the log does.

use std::fs::File;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use arc_swap::{ArcSwap, ArcSwapOption};

use crate::disk::Disk;
use crate::error::Result;
use crate::names::FileKind;
use crate::partition_metadata;
use crate::reads::Blocking;

/// The directory of a partition.
pub(crate) struct PartitionDir {
    pub disk: Arc<Disk>,
    /// Shared with the handles of [`Self::with_suffix`], so that they follow a rename.
    path: Arc<ArcSwap<PathBuf>>,
    /// Appended to the names of segment files that are not part of the log yet, such as `.cleaned`
    /// for the output of compaction. Empty for the files of the log.
    suffix: &'static str,
    /// Whether the directory and its `partition.metadata` file are synced.
    is_synced: AtomicBool,
}

impl PartitionDir {
    pub fn new(disk: Arc<Disk>, path: impl Into<PathBuf>) -> Arc<Self> {
        Arc::new(Self {
            disk,
            path: Arc::new(ArcSwap::from_pointee(path.into())),
            suffix: "",
            is_synced: AtomicBool::new(true),
        })
    }

    /// Creates the handle of a new directory that is not synced yet.
    pub fn new_unsynced(disk: Arc<Disk>, path: impl Into<PathBuf>) -> Arc<Self> {
        let partition_dir = Self::new(disk, path);
        partition_dir.is_synced.store(false, Ordering::Release);
        partition_dir
    }

    pub fn is_synced(&self) -> bool {
        self.is_synced.load(Ordering::Acquire)
    }

    /// Marks the directory as synced. Called after a sync of the whole file system.
    pub fn mark_synced(&self) {
        self.is_synced.store(true, Ordering::Release);
    }

    /// Syncs a new directory and its `partition.metadata` file. Must precede the first flush of
    /// records, because startup does not accept records without the topic id in that file.
    pub fn sync_new_dir(&self) -> Result<()> {
        if self.is_synced() {
            return Ok(());
        }

        let dir = self.path();
        let path = dir.join(partition_metadata::FILE_NAME);
        self.disk.sync(&self.disk.open(&path)?, &path)?;
        // The entry of the file is in the partition directory, and the entry of that directory is
        // in the log directory.
        self.disk.sync_dir(&dir)?;
        self.disk.sync_dir(self.disk.root())?;

        self.mark_synced();
        Ok(())
    }

    /// Returns a handle of the same directory that appends `suffix` to the names of segment files.
    /// It counts as synced, because the original handle tracks the sync of the directory.
    pub fn with_suffix(&self, suffix: &'static str) -> Arc<Self> {
        Arc::new(Self {
            disk: Arc::clone(&self.disk),
            path: Arc::clone(&self.path),
            suffix,
            is_synced: AtomicBool::new(true),
        })
    }

    pub fn path(&self) -> Arc<PathBuf> {
        self.path.load_full()
    }

    /// Returns the path of a segment file or producer snapshot.
    pub fn file(&self, kind: FileKind, offset: i64) -> PathBuf {
        let dir = self.path.load();
        dir.join(format!("{}{}", kind.file_name(offset), self.suffix))
    }

    /// Renames the directory. Open files remain open; other files are found under the new name.
    pub fn rename(&self, to: &Path) -> Result<()> {
        self.rename_unsynced(to)?;
        match to.parent() {
            Some(log_dir) => self.disk.sync_dir(log_dir),
            None => Ok(()),
        }
    }

    /// Like [`Self::rename`]. The caller must sync the log directory.
    pub fn rename_unsynced(&self, to: &Path) -> Result<()> {
        self.disk.rename(&self.path(), to)?;
        self.path.store(Arc::new(to.to_path_buf()));
        Ok(())
    }
}

/// A file of a segment that is opened on first use, so inactive partitions use no file descriptors.
pub(crate) struct LazyFile {
    pub dir: Arc<PartitionDir>,
    pub kind: FileKind,
    pub base_offset: i64,
    file: ArcSwapOption<File>,
}

impl LazyFile {
    pub fn new(partition_dir: Arc<PartitionDir>, kind: FileKind, base_offset: i64) -> Self {
        Self {
            dir: partition_dir,
            kind,
            base_offset,
            file: ArcSwapOption::empty(),
        }
    }

    pub fn path(&self) -> PathBuf {
        self.dir.file(self.kind, self.base_offset)
    }

    pub fn exists(&self) -> bool {
        self.path().exists()
    }

    pub fn is_open(&self) -> bool {
        self.file.load().is_some()
    }

    /// Size of the file on disk, or 0 if it does not exist.
    pub fn size_on_disk(&self) -> u64 {
        self.path().metadata().map_or(0, |metadata| metadata.len())
    }

    /// Opens the existing file for reading and writing.
    pub fn open(&self, blocking: Blocking) -> Result<Arc<File>> {
        if let Some(file) = self.file.load_full() {
            return Ok(file);
        }

        blocking.check()?;
        let file = self.dir.disk.open(&self.path())?;
        Ok(self.cache_file(file))
    }

    pub fn open_or_create(&self) -> Result<Arc<File>> {
        if let Some(file) = self.file.load_full() {
            return Ok(file);
        }

        let file = self.dir.disk.create(&self.path())?;
        Ok(self.cache_file(file))
    }

    /// Releases the file descriptor. Readers that are using the file keep it open until they are
    /// done.
    pub fn close(&self) {
        // Check first: a store into an `ArcSwap` synchronizes with all threads, which is expensive,
        // and most files are already closed.
        if self.is_open() {
            self.file.store(None);
        }
    }

    /// Syncs the file, and opens it if necessary. Does nothing if it does not exist.
    pub fn sync(&self) -> Result<()> {
        let file = match self.file.load_full() {
            Some(file) => file,
            None if self.exists() => self.open(Blocking::Allowed)?,
            None => return Ok(()),
        };
        self.dir.disk.sync(&file, &self.path())
    }

    fn cache_file(&self, file: File) -> Arc<File> {
        let file = Arc::new(file);
        self.file.store(Some(Arc::clone(&file)));
        file
    }
}

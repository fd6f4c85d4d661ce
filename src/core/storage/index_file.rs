//! File of fixed-size, ascending entries: the common part of the offset index and the time index.
//!
//! The file is not preallocated, so its length always determines the number of entries, as Apache
//! Kafka expects after a clean shutdown. Entries are appended under the lock of the log and read
//! without it, through a memory map that is created on first use.
//!
//! The last entries of the active segment are buffered in memory, to avoid a system call for every
//! batch. They are written when `BUFFERED_MAX` is reached, when the segment is *completed* (rolled,
//! so that it gets no more appends), and when it is idle; lookups include them. After a crash,
//! recovery rebuilds the index of that segment in memory, as a *draft*, and writes only if the file
//! differs. (Writing through the memory map would not need a buffer, but the kernel kills the
//! process if the disk is full.)
//!
//! Accessing a mapped page that is unreadable or beyond the end of the file kills the process with
//! SIGBUS. Lookups therefore use the map only for pages in memory, and read the others from the
//! file. Truncation writes the remaining entries to a new file, renames it over the old one, and
//! starts a new *generation*: one version of the file with its descriptor and map. Lookups in
//! progress continue with the old one.

#![deny(clippy::indexing_slicing)]

use std::fs::File;
use std::io::IoSlice;
use std::marker::PhantomData;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};

use arc_swap::{ArcSwap, ArcSwapOption};
use memmap2::{Mmap, MmapOptions};
use parking_lot::Mutex;

use crate::disk::Durability;
use crate::error::{Result, StorageError};
use crate::names::FileKind;
use crate::partition_dir::PartitionDir;
use crate::reads::{self, Blocking, ResidentPages};

/// Minimum size of the memory map. It doubles as the file grows.
const MAP_BYTES_MIN: usize = 64 << 10;

/// Maximum number of buffered entries: enough to make writes cheap, and few enough for thousands of
/// active partitions.
const BUFFERED_MAX: usize = 32;

/// Value of `count` before the entries have been counted.
const NOT_COUNTED: usize = usize::MAX;

/// An index entry, which has `N` bytes in the file.
pub(crate) trait Entry<const N: usize>: Copy {
    const KIND: FileKind;

    /// Returns the entry that stands for the start of a segment. It is not in the file.
    fn start(base_offset: i64) -> Self;

    fn offset(&self) -> i64;
    /// The file stores the offset relative to the base offset of the segment.
    fn encode(&self, relative_offset: i32) -> [u8; N];
    fn decode(bytes: [u8; N], base_offset: i64) -> Self;
}

/// The index of one segment, with entries of type `E` that have `N` bytes in the file.
pub(crate) struct Index<E, const N: usize> {
    dir: Arc<PartitionDir>,
    base_offset: i64,
    /// Number of entries that fit into `segment.index.bytes`.
    count_max: usize,
    generation: ArcSwap<Generation<N>>,
    /// Whether the file existed at startup or has been created since then.
    exists: AtomicBool,
    entry: PhantomData<E>,
}

/// One version of the index file, with its entries, file descriptor and memory map.
struct Generation<const N: usize> {
    /// Number of entries in the file and in the buffer. Once the entries have been counted, it only
    /// changes while `buffered` is locked.
    count: AtomicUsize,
    /// The last entries, which are not in the file yet. The lock is never held while waiting for a
    /// disk.
    buffered: Mutex<Vec<[u8; N]>>,
    /// Whether recovery is rebuilding the index. All entries are then buffered, and compared with
    /// the file at the end.
    is_draft: bool,
    file: OnceLock<Arc<File>>,
    map: ArcSwapOption<Mmap>,
}

impl<E: Entry<N>, const N: usize> Index<E, N> {
    /// Opens an index file, which may be missing. Its entries are counted on first use: most
    /// segments are never read, and a start with thousands of logs should not access their files.
    pub fn new(dir: &Arc<PartitionDir>, base_offset: i64, bytes_max: usize, exists: bool) -> Self {
        let count = if exists { NOT_COUNTED } else { 0 };
        Self {
            dir: Arc::clone(dir),
            base_offset,
            count_max: bytes_max / N,
            generation: ArcSwap::from_pointee(Generation::new(count, Vec::new())),
            exists: AtomicBool::new(exists),
            entry: PhantomData,
        }
    }

    pub fn path(&self) -> PathBuf {
        self.dir.file(E::KIND, self.base_offset)
    }

    /// Returns the number of entries. The first call may wait for the disk.
    pub fn count(&self) -> usize {
        let generation = self.generation.load();
        self.ensure_counted(&generation);
        generation.count()
    }

    /// Derives the number of entries from the size of the file, unless it is already known. A
    /// partial entry at the end of the file is ignored.
    fn ensure_counted(&self, generation: &Generation<N>) {
        if !generation.is_counted() {
            let size_bytes = usize::try_from(file_size(&self.path())).unwrap_or(0);
            generation.init_count(size_bytes / N);
        }
    }

    /// Returns the number of entries that can still be added.
    pub fn free_count(&self) -> usize {
        self.count_max.saturating_sub(self.count())
    }

    pub fn size_bytes(&self) -> u64 {
        (self.count() * N) as u64
    }

    /// Returns whether the file is open, as it is after each [`Index::append`].
    pub fn is_open(&self) -> bool {
        self.generation.load().file.get().is_some()
    }

    /// Returns whether the index file exists.
    pub fn exists(&self) -> bool {
        self.exists.load(Ordering::Acquire)
    }

    /// Returns whether another process has removed the file. Blocks.
    pub fn is_missing(&self) -> bool {
        self.exists() && !self.path().exists()
    }

    /// Replaces the file by an empty one. Requires the lock of the log.
    pub fn clear(&self) -> Result<()> {
        self.replace(&[], Durability::Unsynced)
    }

    /// Returns whether the file exists and contains all entries.
    pub fn is_complete(&self) -> bool {
        self.exists() && self.generation.load().buffered.lock().is_empty()
    }

    /// Writes buffered entries and creates a missing file, even without entries. Requires the lock
    /// of the log.
    pub fn complete(&self) -> Result<()> {
        if self.is_complete() {
            return Ok(());
        }

        self.flush_buffer()?;
        self.open_file(&self.generation.load(), OpenMode::Create)?;
        Ok(())
    }

    /// Appends an entry. Requires the lock of the log.
    pub fn append(&self, entry: E) -> Result<()> {
        // Segments are rolled before the relative offset exceeds 31 bits.
        let Ok(relative_offset @ 0..) = i32::try_from(entry.offset() - self.base_offset) else {
            let what = format!("offset {} does not belong to it", entry.offset());
            return Err(StorageError::corrupt(&self.path(), what));
        };

        let generation = self.generation.load();
        self.ensure_counted(&generation);
        if generation.is_draft {
            // A draft stays in memory until `finish_rebuild`.
            generation.push(entry.encode(relative_offset));
            return Ok(());
        }

        // Create the file together with the first entry: if the file descriptor limit is reached,
        // this append must fail, not a later one.
        self.open_file(&generation, OpenMode::Create)?;
        let buffered_count = generation.push(entry.encode(relative_offset));
        if buffered_count < BUFFERED_MAX {
            return Ok(());
        }

        match self.flush_buffer() {
            // On a full disk, the append succeeds, and the entries stay in the buffer. An error
            // would make the caller revert the append. That can require rewriting the segment's
            // other index file, for which there is no space either.
            Err(error) if error.is_disk_full() => Ok(()),
            flushed => flushed,
        }
    }

    /// Writes the buffered entries to the file. Requires the lock of the log.
    pub fn flush_buffer(&self) -> Result<()> {
        let generation = self.generation.load();
        // Write a copy, so that lookups can read the buffer without waiting for the disk.
        let snapshot = generation.snapshot();
        if snapshot.buffered.is_empty() {
            return Ok(());
        }

        let disk = &self.dir.disk;
        let file = self.open_file(&generation, OpenMode::Create)?;
        let position = snapshot.written_bytes() as u64;
        let parts = &mut [IoSlice::new(snapshot.buffered.as_flattened())];
        if let Err(error) = disk.write_at(file, &|| self.path(), position, parts) {
            // If the disk is full, part of the entries may have been written. Truncating the file
            // is safe, because no reader accesses this part.
            if error.is_disk_full() {
                disk.truncate(file, &self.path(), position)?;
            }
            return Err(error);
        }

        generation.buffered.lock().clear();
        Ok(())
    }

    /// Returns the last entry, or the start of the segment.
    pub fn last(&self) -> Result<E> {
        let buffered = self.generation.load().buffered.lock().last().copied();
        let last = match buffered {
            Some(bytes) => Some(self.decode(bytes)),
            None => self.split_at(Blocking::Allowed, |_| true)?.before,
        };
        Ok(last.unwrap_or(E::start(self.base_offset)))
    }

    /// Returns the last entry for which `is_before` returns true and the first for which it returns
    /// false. All entries with true must precede those with false.
    pub fn split_at(&self, blocking: Blocking, is_before: impl Fn(&E) -> bool) -> Result<Split<E>> {
        let mut reader = self.reader(blocking)?;
        let count = reader.partition_point(is_before)?;

        let before = match count.checked_sub(1) {
            Some(last_before) => reader.read_entry(last_before)?,
            None => None,
        };
        let after = reader.read_entry(count)?;
        Ok(Split {
            count,
            before,
            after,
        })
    }

    fn decode(&self, bytes: [u8; N]) -> E {
        E::decode(bytes, self.base_offset)
    }

    /// Removes the entries from `offset` on. Writes the remaining ones to a new file, unless only
    /// buffered entries are removed. Requires the lock of the log.
    pub fn truncate_to(&self, offset: i64) -> Result<()> {
        let kept_count = self
            .split_at(Blocking::Allowed, |entry| entry.offset() < offset)?
            .count;

        let path = self.path();
        let generation = self.generation.load();
        let snapshot = generation.snapshot();
        // The file can stay if all its entries are kept and it contains nothing else. It is longer
        // than the written entries if it ends with a partial entry, or if a failed write has left
        // entries in it that still count as buffered. The next start would count such entries
        // again.
        let keeps_written = kept_count >= snapshot.written_count;
        if keeps_written && file_size(&path) == snapshot.written_bytes() as u64 {
            generation.truncate_buffer(kept_count - snapshot.written_count);
            return Ok(());
        }

        // Readers may have mapped the file, so it must not shrink.
        let kept = self.reader(Blocking::Allowed)?.read_first(kept_count)?;
        self.replace(&kept, Durability::Unsynced)
    }

    /// Replaces the file by a new one with these entries.
    fn replace(&self, entries: &[[u8; N]], durability: Durability) -> Result<()> {
        let disk = &self.dir.disk;
        disk.replace_with(&self.path(), entries.as_flattened(), durability)?;

        self.exists.store(true, Ordering::Release);
        self.generation
            .store(Arc::new(Generation::new(entries.len(), Vec::new())));
        Ok(())
    }

    /// Starts rebuilding the index from an empty list. The file does not change before
    /// [`Index::finish_rebuild`], so recovery can be interrupted and repeated.
    pub fn start_rebuild(&self) {
        let draft = Generation {
            is_draft: true,
            ..Generation::new(0, Vec::new())
        };
        self.generation.store(Arc::new(draft));
    }

    /// Updates the file if it differs from the rebuilt entries. After most crashes it is correct,
    /// so thousands of logs can be recovered without writing their indexes.
    pub fn finish_rebuild(&self, durability: Durability) -> Result<()> {
        let entries = self.generation.load().snapshot().buffered;
        let Some(written_count) = self.compare_with_file(&entries)? else {
            return self.replace(&entries, durability);
        };

        // Entries that the file lacks at its end are appended, unless the caller needs a sync:
        // `flush_buffer` does not sync, but `replace` can.
        let missing = entries.get(written_count..).unwrap_or_default();
        if !missing.is_empty() && durability != Durability::Unsynced {
            return self.replace(&entries, durability);
        }

        let finished = Generation::new(entries.len(), missing.to_vec());
        self.generation.store(Arc::new(finished));
        self.flush_buffer()
    }

    /// Returns the number of entries in the file if they equal the first ones of `entries`,
    /// otherwise `None`.
    fn compare_with_file(&self, entries: &[[u8; N]]) -> Result<Option<usize>> {
        // A missing file is treated like an empty one: all entries remain to be appended.
        if !self.exists() {
            return Ok(Some(0));
        }

        // The size alone shows a mismatch if the file ends with a partial entry or has too many.
        let path = self.path();
        let size_bytes = usize::try_from(file_size(&path)).unwrap_or(usize::MAX);
        if !size_bytes.is_multiple_of(N) {
            return Ok(None);
        }
        let Some(expected) = entries.as_flattened().get(..size_bytes) else {
            return Ok(None);
        };
        if expected.is_empty() {
            return Ok(Some(0));
        }

        let actual = std::fs::read(&path).map_err(StorageError::io("read", &path))?;
        Ok((actual == expected).then_some(size_bytes / N))
    }

    /// Syncs the file, which contains all entries once the segment is completed.
    pub fn sync(&self) -> Result<()> {
        // The file is created with the first entry, so an empty index may have none.
        if self.count() == 0 && !self.path().exists() {
            return Ok(());
        }

        let generation = self.generation.load();
        let file = self.open_file(&generation, OpenMode::Existing)?;
        self.dir.disk.sync(file, &self.path())
    }

    /// Closes the file and the memory map. Buffered entries are not written but remain in memory,
    /// because this is called to free file descriptors and must not wait for a disk. Requires the
    /// lock of the log.
    pub fn release(&self) {
        let generation = self.generation.load();
        if generation.file.get().is_none() {
            return;
        }

        // A `OnceLock` cannot be emptied while it is shared, so start a generation without the
        // file. The descriptor and the map close when the last lookup drops the old one.
        let buffered = generation.buffered.lock().clone();
        let count = generation.count();
        self.generation
            .store(Arc::new(Generation::new(count, buffered)));
    }

    /// Returns the file of `generation`, and opens it on first use.
    fn open_file<'a>(
        &self,
        generation: &'a Generation<N>,
        mode: OpenMode,
    ) -> Result<&'a Arc<File>> {
        if let Some(file) = generation.file.get() {
            return Ok(file);
        }

        let path = self.path();
        let file = match mode {
            OpenMode::Existing => self.dir.disk.open(&path)?,
            OpenMode::Create => {
                let file = self.dir.disk.create(&path)?;
                self.exists.store(true, Ordering::Release);
                file
            }
        };
        Ok(generation.file.get_or_init(|| Arc::new(file)))
    }

    /// Returns a view of the current entries, which later appends and truncations do not change.
    fn reader(&self, blocking: Blocking) -> Result<Reader<'_, E, N>> {
        loop {
            let generation = self.generation.load_full();
            self.ensure_counted(&generation);
            let snapshot = generation.snapshot();

            match self.prepare_access(&generation, snapshot.written_bytes(), blocking)? {
                Access::Ready(source) => {
                    return Ok(Reader {
                        index: self,
                        generation,
                        snapshot,
                        source,
                        blocking,
                        resident: ResidentPages::default(),
                    });
                }
                Access::FileTooShort => {
                    // If a truncation has replaced the file before it was opened here, try again
                    // with the new generation. Otherwise, the file has lost data.
                    let is_current = Arc::ptr_eq(&generation, &self.generation.load_full());
                    if is_current {
                        return Err(self.shrunk_error());
                    }
                }
            }
        }
    }

    /// Opens and maps the file as far as necessary to read its first `written_bytes`.
    fn prepare_access(
        &self,
        generation: &Generation<N>,
        written_bytes: usize,
        blocking: Blocking,
    ) -> Result<Access> {
        // An index without written entries may have no file, so it is not opened or mapped.
        if written_bytes == 0 {
            return Ok(Access::Ready(Source::File));
        }
        if let Some(map) = generation.map.load_full()
            && map.len() >= written_bytes
        {
            return Ok(Access::Ready(Source::Map(map)));
        }

        // Opening a file may wait for the disk.
        if generation.file.get().is_none() {
            blocking.check()?;
        }
        let file = self.open_file(generation, OpenMode::Existing)?;
        let metadata = file
            .metadata()
            .map_err(|error| StorageError::io("read", &self.path())(error))?;
        if metadata.len() < written_bytes as u64 {
            return Ok(Access::FileTooShort);
        }

        // Mapping can fail, because the kernel limits the number of memory maps.
        let Ok(map) = map_file(file, written_bytes) else {
            return Ok(Access::Ready(Source::File));
        };
        let map = Arc::new(map);
        generation.map.store(Some(Arc::clone(&map)));
        Ok(Access::Ready(Source::Map(map)))
    }

    fn shrunk_error(&self) -> StorageError {
        StorageError::corrupt(&self.path(), "it is shorter than it was")
    }
}

/// Result of [`Index::prepare_access`].
enum Access {
    Ready(Source),
    /// The file has fewer entries than the generation has written.
    FileTooShort,
}

/// Whether opening the index file may create it.
#[derive(Clone, Copy)]
enum OpenMode {
    Existing,
    Create,
}

/// Result of [`Index::split_at`]: the entries before and after the position at which the condition
/// changes.
pub(crate) struct Split<E> {
    /// Number of entries before the position.
    pub count: usize,
    pub before: Option<E>,
    pub after: Option<E>,
}

impl<const N: usize> Generation<N> {
    fn new(count: usize, buffered: Vec<[u8; N]>) -> Self {
        debug_assert!(
            buffered.len() <= count,
            "the count includes the buffered entries"
        );

        Self {
            count: AtomicUsize::new(count),
            buffered: Mutex::new(buffered),
            is_draft: false,
            file: OnceLock::new(),
            map: ArcSwapOption::empty(),
        }
    }

    fn is_counted(&self) -> bool {
        self.count() != NOT_COUNTED
    }

    /// Returns the number of entries. Requires [`Index::ensure_counted`].
    fn count(&self) -> usize {
        self.count.load(Ordering::Acquire)
    }

    /// Stores the number of entries, unless another thread has already stored it. That number
    /// stays, because the log may have grown since then.
    fn init_count(&self, count: usize) {
        let _ =
            self.count
                .compare_exchange(NOT_COUNTED, count, Ordering::AcqRel, Ordering::Acquire);
    }

    /// Adds an entry to the buffer, and returns the number of buffered entries. Requires
    /// [`Index::ensure_counted`].
    fn push(&self, entry: [u8; N]) -> usize {
        let mut buffered = self.buffered.lock();
        buffered.push(entry);
        self.count.store(self.count() + 1, Ordering::Release);
        buffered.len()
    }

    /// Copies the buffer. The number of written entries is only valid after
    /// [`Index::ensure_counted`].
    fn snapshot(&self) -> Snapshot<N> {
        let buffered = self.buffered.lock();
        Snapshot {
            written_count: self.count() - buffered.len(),
            buffered: buffered.clone(),
        }
    }

    /// Drops all buffered entries except the first `kept`.
    fn truncate_buffer(&self, kept: usize) {
        let mut buffered = self.buffered.lock();
        let written_count = self.count() - buffered.len();
        buffered.truncate(kept);
        self.count
            .store(written_count + buffered.len(), Ordering::Release);
    }
}

/// The entries of a generation at one point in time.
struct Snapshot<const N: usize> {
    /// Number of entries in the file.
    written_count: usize,
    /// Copy of the entries after those in the file.
    buffered: Vec<[u8; N]>,
}

impl<const N: usize> Snapshot<N> {
    fn count(&self) -> usize {
        self.written_count + self.buffered.len()
    }

    fn written_bytes(&self) -> usize {
        self.written_count * N
    }
}

/// Consistent view of a generation for one lookup. Entries are numbered from 0.
struct Reader<'a, E, const N: usize> {
    index: &'a Index<E, N>,
    generation: Arc<Generation<N>>,
    snapshot: Snapshot<N>,
    source: Source,
    blocking: Blocking,
    resident: ResidentPages,
}

/// Where a lookup reads the entries that are in the file.
enum Source {
    Map(Arc<Mmap>),
    File,
}

impl<E: Entry<N>, const N: usize> Reader<'_, E, N> {
    /// Returns the number of leading entries for which `is_before` returns true, by binary search.
    fn partition_point(&mut self, is_before: impl Fn(&E) -> bool) -> Result<usize> {
        let count = self.snapshot.count();
        if count == 0 {
            return Ok(0);
        }

        // Most lookups are at the end of the index, so compare with the last entry first.
        let last = self.read_entry(count - 1)?;
        if last.as_ref().is_some_and(&is_before) {
            return Ok(count);
        }

        let mut low = 0;
        let mut high = count;
        while low < high {
            let middle = low + (high - low) / 2;
            let entry = self.read_entry(middle)?;
            if entry.as_ref().is_some_and(&is_before) {
                low = middle + 1;
            } else {
                high = middle;
            }
        }
        Ok(low)
    }

    /// Returns the first `count` entries, encoded. They must exist.
    fn read_first(&mut self, count: usize) -> Result<Vec<[u8; N]>> {
        let mut entries = Vec::with_capacity(count);
        for number in 0..count {
            let entry = self.read_encoded(number)?;
            entries.push(entry.ok_or_else(|| self.index.shrunk_error())?);
        }
        Ok(entries)
    }

    /// Returns an entry, or `None` after the last one.
    fn read_entry(&mut self, number: usize) -> Result<Option<E>> {
        let encoded = self.read_encoded(number)?;
        Ok(encoded.map(|bytes| self.index.decode(bytes)))
    }

    /// Returns an entry from the buffer, the memory map or the file, or `None` after the last one.
    fn read_encoded(&mut self, number: usize) -> Result<Option<[u8; N]>> {
        if let Some(number_in_buffer) = number.checked_sub(self.snapshot.written_count) {
            return Ok(self.snapshot.buffered.get(number_in_buffer).copied());
        }

        let position = number * N;
        // Use the map only for pages in memory. A page fault would block, and on a bad sector it
        // would kill the process with SIGBUS, whereas the read below returns an error.
        if let Source::Map(map) = &self.source {
            let written = map.get(..self.snapshot.written_bytes()).unwrap_or_default();
            // An entry can span two pages, so check its first and its last byte.
            let is_resident = self.resident.probe(written, position)
                && self.resident.probe(written, position + N - 1);
            if is_resident {
                let entry = written.get(position..).and_then(|rest| rest.first_chunk());
                return Ok(entry.copied());
            }
        }

        let mut entry = [0; N];
        let file = self.index.open_file(&self.generation, OpenMode::Existing)?;
        reads::read_exact_at(file, &mut entry, position as u64, self.blocking)
            .map_err(|error| StorageError::read(&self.index.path())(error))?;
        Ok(Some(entry))
    }
}

/// Returns the size of a file, or 0 if it is missing or inaccessible.
fn file_size(path: &Path) -> u64 {
    path.metadata().map_or(0, |metadata| metadata.len())
}

/// Maps the first `bytes` of the file and additional space, so that a growing file rarely needs a
/// new map. Pages beyond the end of the file are mapped but not accessed, because readers stop
/// after the written entries.
#[allow(unsafe_code)]
fn map_file(file: &File, bytes: usize) -> std::io::Result<Mmap> {
    let len = bytes.next_power_of_two().max(MAP_BYTES_MIN);
    // SAFETY: the map is shared and read-only. Entries are written once, before readers can access
    // them, and this process never shrinks the file (see the module documentation).
    unsafe { MmapOptions::new().len(len).map(file) }
}

#[cfg(test)]
mod tests {
    //! Tests of the entries in memory and in the file.

    use std::io;

    use super::*;
    use crate::disk::{Disk, DiskOp};
    use crate::offset_index::{OffsetIndex, OffsetPosition};
    use crate::tests::{faults, partition_dir};

    fn entries(disk: Disk) -> OffsetIndex {
        OffsetIndex::new(&partition_dir(disk), 0, 8 * 1000, false)
    }

    fn entry(number: usize) -> OffsetPosition {
        OffsetPosition {
            offset: number as i64,
            position: number as u32 * 10,
        }
    }

    fn bytes(numbers: std::ops::Range<usize>) -> Vec<u8> {
        numbers
            .flat_map(|number| entry(number).encode(number as i32))
            .collect()
    }

    fn append(entries: &OffsetIndex, numbers: std::ops::Range<usize>) {
        numbers.for_each(|number| entries.append(entry(number)).unwrap());
    }

    fn in_file(entries: &OffsetIndex) -> usize {
        let found = std::fs::read(entries.path()).unwrap();
        assert_eq!(found, bytes(0..found.len() / 8));
        found.len() / 8
    }

    /// Checks that the entries are `0..count`, with all lookup methods.
    fn assert_holds(entries: &OffsetIndex, count: usize) {
        assert_eq!(entries.count(), count);
        assert_eq!(entries.last().unwrap(), entry(count.saturating_sub(1)));
        for number in 0..count {
            let split = entries.around(number as i64, Blocking::Allowed).unwrap();
            assert_eq!(split.count, number + 1);
            assert_eq!(split.before, Some(entry(number)));
            assert_eq!(split.after, (number + 1 < count).then(|| entry(number + 1)));
        }
    }

    #[test]
    fn lookups_include_buffered_entries() {
        let dir = tempfile::tempdir().unwrap();
        let entries = entries(Disk::new(dir.path()));
        assert_holds(&entries, 0);

        for count in 1..=3 * BUFFERED_MAX {
            append(&entries, count - 1..count);
            assert_holds(&entries, count);
            assert_eq!(in_file(&entries), count / BUFFERED_MAX * BUFFERED_MAX);
            assert_eq!(entries.is_complete(), count % BUFFERED_MAX == 0);
        }

        append(&entries, 3 * BUFFERED_MAX..100);
        entries.complete().unwrap();
        assert!(entries.is_complete());
        assert_eq!(in_file(&entries), 100);
        assert_holds(&entries, 100);
    }

    #[test]
    fn released_indexes_keep_buffered_entries() {
        let dir = tempfile::tempdir().unwrap();
        let entries = entries(Disk::new(dir.path()));
        append(&entries, 0..40);

        entries.release();
        assert_eq!(in_file(&entries), BUFFERED_MAX);
        assert_holds(&entries, 40);

        entries.release();
        append(&entries, 40..41);
        entries.flush_buffer().unwrap();
        assert_eq!(in_file(&entries), 41);

        entries.release();
        assert_holds(&entries, 41);
    }

    #[test]
    fn truncation_within_and_below_the_buffer() {
        let dir = tempfile::tempdir().unwrap();
        let entries = entries(Disk::new(dir.path()));
        append(&entries, 0..50);

        for (kept, written) in [(60, 32), (45, 32), (32, 32), (20, 20), (0, 0)] {
            entries.truncate_to(kept as i64).unwrap();
            assert_holds(&entries, kept.min(50));
            assert_eq!(in_file(&entries), written);
        }

        append(&entries, 0..35);
        assert_holds(&entries, 35);
    }

    #[test]
    fn a_full_disk_loses_nothing_and_leaves_nothing() {
        for part in [&[][..], &[9; 3], &[9; 24]] {
            let dir = tempfile::tempdir().unwrap();
            let is_full = Arc::new(AtomicBool::new(false));
            let is_full_now = Arc::clone(&is_full);
            // The disk writes part of the data before it returns an error.
            let full = faults(move |op, path| {
                if op != DiskOp::Write || !is_full_now.load(Ordering::SeqCst) {
                    return Ok(());
                }
                io::Write::write_all(&mut File::options().append(true).open(path)?, part)?;
                Err(io::ErrorKind::StorageFull.into())
            });
            let entries = entries(Disk::with_faults(dir.path(), full));
            append(&entries, 0..2 * BUFFERED_MAX - 1);

            is_full.store(true, Ordering::SeqCst);
            entries.append(entry(63)).unwrap();
            assert_holds(&entries, 64);
            assert_eq!(in_file(&entries), BUFFERED_MAX);

            // The log also truncates the index in this way when an append fails.
            entries.truncate_to(63).unwrap();
            assert_holds(&entries, 63);
            assert!(entries.complete().unwrap_err().is_disk_full());
            assert_holds(&entries, 63);

            is_full.store(false, Ordering::SeqCst);
            append(&entries, 63..65);
            assert_eq!(in_file(&entries), 2 * BUFFERED_MAX);
            entries.complete().unwrap();
            assert_eq!(in_file(&entries), 65);
            assert_holds(&entries, 65);
        }
    }

    #[test]
    fn concurrent_readers_see_a_growing_prefix() {
        let dir = tempfile::tempdir().unwrap();
        let entries = entries(Disk::new(dir.path()));
        let done = AtomicBool::new(false);

        std::thread::scope(|scope| {
            for _ in 0..2 {
                scope.spawn(|| {
                    let mut seen = 0;
                    while !done.load(Ordering::Relaxed) {
                        let split = entries.split_at(Blocking::Allowed, |_| true).unwrap();
                        assert!(split.count >= seen, "{} after {seen}", split.count);
                        assert_eq!(split.before, split.count.checked_sub(1).map(entry));
                        seen = split.count;
                        // The writer runs concurrently, so the index may still be empty.
                        if seen > 0 {
                            let middle =
                                entries.around(seen as i64 / 2, Blocking::Allowed).unwrap();
                            assert_eq!(middle.before, Some(entry(seen / 2)));
                        }
                    }
                });
            }

            for number in 0..1000 {
                append(&entries, number..number + 1);
                match number % 50 {
                    10 => entries.release(),
                    20 => entries.complete().unwrap(),
                    _ => {}
                }
            }
            done.store(true, Ordering::Relaxed);
        });

        assert_holds(&entries, 1000);
    }

    /// Rebuilds an index of five entries. Each case contains the previous content of the file, and
    /// whether the file can remain unchanged.
    #[test]
    fn a_rebuild_replaces_only_a_file_that_is_wrong() {
        let cases = [
            (bytes(0..5), true),
            (bytes(0..2), true),
            (Vec::new(), true),
            (bytes(0..6), false),
            (bytes(1..6), false),
            (bytes(0..5).split_off(1), false),
            ([bytes(0..3), vec![0; 2 * 8]].concat(), false),
        ];

        for (found, is_right) in cases {
            let dir = tempfile::tempdir().unwrap();
            let entries =
                OffsetIndex::new(&partition_dir(Disk::new(dir.path())), 0, 8 * 1000, true);
            std::fs::write(entries.path(), &found).unwrap();
            let inode = || std::os::unix::fs::MetadataExt::ino(&entries.path().metadata().unwrap());
            let before = inode();

            entries.start_rebuild();
            append(&entries, 0..5);
            assert_eq!(
                std::fs::read(entries.path()).unwrap(),
                found,
                "it waits for the end"
            );

            entries.finish_rebuild(Durability::Unsynced).unwrap();
            assert_eq!(inode() == before, is_right, "{found:?}");
            assert_eq!(std::fs::read(entries.path()).unwrap(), bytes(0..5));

            append(&entries, 5..100);
            assert_holds(&entries, 100);
        }
    }
}

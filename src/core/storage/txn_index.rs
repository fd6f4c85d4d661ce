//! `.txnindex`: aborted transactions whose marker is in the segment.
//!
//! ```text
//! entry: i16 version 0 | i64 producer id | i64 first offset | i64 last offset (the marker)
//!        | i64 last stable offset
//! ```
//! The file is created with the first abort. Fetches with `read_committed` return all aborted
//! transactions that overlap their records; the last stable offset of an entry shows when later
//! segments cannot contain another one.

#![deny(clippy::indexing_slicing)]

use std::io::IoSlice;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use parking_lot::RwLock;
use thiserror::Error;

use crate::disk::Durability;
use crate::error::{Result, StorageError};
use crate::names::FileKind;
use crate::partition_dir::{LazyFile, PartitionDir};
use crate::reads::{self, Blocking};

pub const ENTRY_BYTES: usize = 34;
const VERSION: i16 = 0;
/// Number of entries per read.
const ENTRIES_PER_READ: u64 = 64;

/// An aborted transaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct AbortedTxn {
    pub producer_id: i64,
    pub first_offset: i64,
    /// Offset of the abort marker.
    pub last_offset: i64,
    /// Last stable offset of the log after the abort. All transactions that started before it have
    /// ended.
    pub last_stable_offset: i64,
}

#[derive(Debug, Error)]
#[error("an entry has an unknown version")]
pub struct UnknownVersionError;

impl AbortedTxn {
    /// Returns the entries of both lists in the order of their markers. If both have one for a
    /// marker, `preferred` is used.
    pub(crate) fn merged(mut preferred: Vec<Self>, other: Vec<Self>) -> Vec<Self> {
        preferred.extend(other);
        // The sort is stable, and `dedup` retains the first of equal entries.
        preferred.sort_by_key(|txn| txn.last_offset);
        preferred.dedup_by_key(|txn| txn.last_offset);
        preferred
    }

    pub fn encode(&self) -> [u8; ENTRY_BYTES] {
        let mut out = [0; ENTRY_BYTES];
        let (version, fields) = out.split_at_mut(size_of::<i16>());
        version.copy_from_slice(&VERSION.to_be_bytes());

        let values = [
            self.producer_id,
            self.first_offset,
            self.last_offset,
            self.last_stable_offset,
        ];
        for (field, value) in fields.as_chunks_mut().0.iter_mut().zip(values) {
            *field = value.to_be_bytes();
        }

        out
    }

    pub fn decode(entry: &[u8; ENTRY_BYTES]) -> Result<Self, UnknownVersionError> {
        let (version, fields) = entry.split_at(size_of::<i16>());
        if version != VERSION.to_be_bytes() {
            return Err(UnknownVersionError);
        }

        // The size of an entry is fixed, so the pattern always matches.
        let (&[producer_id, first_offset, last_offset, last_stable_offset], _) =
            fields.as_chunks::<8>()
        else {
            return Err(UnknownVersionError);
        };
        Ok(Self {
            producer_id: i64::from_be_bytes(producer_id),
            first_offset: i64::from_be_bytes(first_offset),
            last_offset: i64::from_be_bytes(last_offset),
            last_stable_offset: i64::from_be_bytes(last_stable_offset),
        })
    }

    /// Returns whether this entry proves that no later one starts before `offset`. All transactions
    /// that started before its last stable offset had ended by then.
    fn rules_out_starts_before(&self, offset: i64) -> bool {
        // A last stable offset beyond the end of the marker may be damaged. Trusting it could hide
        // later aborts, whereas continuing the search only costs time.
        let is_plausible = self.last_stable_offset <= self.last_offset + 1;
        is_plausible && self.last_stable_offset >= offset
    }

    /// Returns whether the transaction has a producer id, no negative offsets, and starts at or
    /// before its marker.
    fn has_valid_fields(&self) -> bool {
        // The last stable offset has no upper bound here: in the log of an Apache Kafka follower,
        // it may be far above the marker.
        self.producer_id >= 0
            && (0..=self.last_offset).contains(&self.first_offset)
            && self.last_stable_offset >= 0
    }
}

/// The transaction index of one segment. Its entries are sorted by the offset of their markers.
pub struct TxnIndex {
    file: LazyFile,
    size_bytes: AtomicU64,
    /// Checksum of each entry that this process has written or loaded, starting with the first
    /// entry. Kafka's file format has no checksums, and a damaged entry could expose aborted
    /// records to consumers, so each read is compared with this list.
    checksums: RwLock<Vec<u16>>,
    /// Whether the entries are known to differ from the abort markers in the segment. The segment
    /// sets it and requests a rebuild; `collect` fails meanwhile, so that no aborted records are
    /// exposed.
    pub(crate) is_wrong: AtomicBool,
}

impl TxnIndex {
    pub(crate) fn new(partition_dir: Arc<PartitionDir>, base_offset: i64, exists: bool) -> Self {
        let file = LazyFile::new(partition_dir, FileKind::TxnIndex, base_offset);
        let size_bytes = if exists { file.size_on_disk() } else { 0 };
        Self {
            file,
            size_bytes: AtomicU64::new(size_bytes),
            checksums: RwLock::default(),
            is_wrong: AtomicBool::new(false),
        }
    }

    pub(crate) fn file(&self) -> &LazyFile {
        &self.file
    }

    pub fn is_empty(&self) -> bool {
        self.size_bytes.load(Ordering::Acquire) == 0
    }

    pub(crate) fn append(&self, txn: &AbortedTxn) -> Result<()> {
        let size = self.size_bytes.load(Ordering::Acquire);
        let file = self.file.open_or_create()?;

        let entry = txn.encode();
        let path = || self.file.path();
        let parts = &mut [IoSlice::new(&entry)];
        self.file.dir.disk.write_at(&file, &path, size, parts)?;

        // Readers access the entry as soon as the size includes it, so store the size last.
        self.set_checksums_from(size / ENTRY_BYTES as u64, [txn]);
        self.size_bytes
            .store(size + ENTRY_BYTES as u64, Ordering::Release);
        Ok(())
    }

    /// Returns all entries in the order of their markers. Fails if the file is incomplete.
    pub fn entries(&self) -> Result<Vec<AbortedTxn>> {
        let size = self.size_bytes.load(Ordering::Acquire);
        if !size.is_multiple_of(ENTRY_BYTES as u64) {
            let what = "its size is not a multiple of an entry's";
            return Err(StorageError::corrupt(&self.file.path(), what));
        }

        self.read(0, size / ENTRY_BYTES as u64, Blocking::Allowed)
    }

    /// Reads `count` entries starting at index `first`.
    fn read(&self, first: u64, count: u64, blocking: Blocking) -> Result<Vec<AbortedTxn>> {
        if count == 0 {
            return Ok(Vec::new());
        }

        let path = self.file.path();
        let damaged = |what: &str| StorageError::corrupt(&path, what);
        let size =
            usize::try_from(count * ENTRY_BYTES as u64).map_err(|_| damaged("it is too large"))?;
        let mut bytes = vec![0; size];
        let file = self.file.open(blocking)?;
        reads::read_exact_at(&file, &mut bytes, first * ENTRY_BYTES as u64, blocking)
            .map_err(StorageError::read(&path))?;

        let (entries, _) = bytes.as_chunks::<ENTRY_BYTES>();
        if !self.checksums_match(first, entries) {
            return Err(damaged("an entry has changed"));
        }

        entries
            .iter()
            .map(|entry| AbortedTxn::decode(entry).map_err(|error| damaged(&error.to_string())))
            .collect()
    }

    /// Compares `entries`, which start at index `first`, with their checksums. Entries beyond the
    /// list of checksums have not been loaded by this process and pass unchecked.
    fn checksums_match(&self, first: u64, entries: &[[u8; ENTRY_BYTES]]) -> bool {
        let checksums = self.checksums.read();
        checksums
            .iter()
            .skip(first as usize)
            .zip(entries)
            .all(|(expected, entry)| *expected == checksum(entry))
    }

    /// Replaces the checksums from index `first` on by those of `entries`. Does nothing if an
    /// earlier entry has no checksum, because the list cannot have gaps.
    fn set_checksums_from<'a>(
        &self,
        first: u64,
        entries: impl IntoIterator<Item = &'a AbortedTxn>,
    ) {
        let mut checksums = self.checksums.write();
        if checksums.len() as u64 >= first {
            checksums.truncate(first as usize);
            checksums.extend(entries.into_iter().map(|txn| checksum(&txn.encode())));
        }
    }

    /// Index of the first entry whose marker is at or after `offset`. Entries are sorted by marker
    /// offset.
    fn first_ending_at_or_after(&self, offset: i64, count: u64, blocking: Blocking) -> Result<u64> {
        let mut low = 0;
        let mut high = count;
        while low < high {
            let middle = low + (high - low) / 2;
            let entries = self.read(middle, 1, blocking)?;
            if entries.first().is_some_and(|txn| txn.last_offset < offset) {
                low = middle + 1;
            } else {
                high = middle;
            }
        }
        Ok(low)
    }

    /// Adds the transactions that overlap `[from, upper)` to `found`. Returns true if later
    /// segments cannot contain more.
    pub fn collect(
        &self,
        from: i64,
        upper: i64,
        found: &mut Vec<AbortedTxn>,
        blocking: Blocking,
    ) -> Result<bool> {
        if self.is_wrong.load(Ordering::Acquire) {
            return Err(StorageError::WrongTxnIndex);
        }

        let count = self.size_bytes.load(Ordering::Acquire) / ENTRY_BYTES as u64;
        // Skip the transactions that ended before `from`.
        let start = self.first_ending_at_or_after(from, count, blocking)?;
        for first in (start..count).step_by(ENTRIES_PER_READ as usize) {
            let entries = self.read(first, ENTRIES_PER_READ.min(count - first), blocking)?;
            for txn in entries {
                if txn.last_offset >= from && txn.first_offset < upper {
                    found.push(txn);
                }
                if txn.rules_out_starts_before(upper) {
                    return Ok(true);
                }
            }
        }
        Ok(false)
    }

    /// Validates an index that recovery does not rebuild, and records its checksums for later
    /// reads. The last entry must be complete, marker offsets must increase from the base offset of
    /// the segment on, and each transaction must have a producer id and start at or before its
    /// marker.
    pub fn sanity_check(&self) -> Result<()> {
        let entries = self.entries()?;
        self.set_checksums_from(0, &entries);

        let mut previous_marker = None;
        for txn in entries {
            let follows_previous =
                previous_marker.is_none_or(|marker: i64| txn.last_offset > marker);
            if txn.last_offset < self.file.base_offset || !follows_previous {
                let what = format!("the abort at offset {} is out of order", txn.last_offset);
                return Err(StorageError::corrupt(&self.file.path(), what));
            }

            if !txn.has_valid_fields() {
                let what = format!("the abort at offset {} has invalid values", txn.last_offset);
                return Err(StorageError::corrupt(&self.file.path(), what));
            }

            previous_marker = Some(txn.last_offset);
        }
        Ok(())
    }

    /// Removes the entries whose marker is at or after `offset`.
    pub(crate) fn truncate_to(&self, offset: i64) -> Result<()> {
        if self.is_empty() {
            return Ok(());
        }

        let kept_count = self
            .entries()?
            .iter()
            .filter(|txn| txn.last_offset < offset)
            .count();

        let size = (kept_count * ENTRY_BYTES) as u64;
        let file = self.file.open(Blocking::Allowed)?;
        // Lower the size first, so that new readers do not access the removed entries.
        self.size_bytes.store(size, Ordering::Release);
        self.file.dir.disk.truncate(&file, &self.file.path(), size)
    }

    /// Replaces the file atomically if it differs from the rebuilt entries.
    ///
    /// Recovery must not empty the file and then append to it. An empty index is valid, so after a
    /// crash between these steps, the aborted records would be served as committed.
    pub(crate) fn replace(&self, rebuilt: &[AbortedTxn], durability: Durability) -> Result<()> {
        if self.entries().is_ok_and(|entries| entries == rebuilt) {
            return Ok(());
        }

        // The old checksums do not apply to the new file.
        self.set_checksums_from(0, []);
        let bytes: Vec<u8> = rebuilt.iter().flat_map(AbortedTxn::encode).collect();
        let disk = &self.file.dir.disk;
        disk.replace_file(&self.file.path(), &bytes, durability)?;

        // An open descriptor still refers to the replaced file.
        self.file.close();
        self.size_bytes.store(bytes.len() as u64, Ordering::Release);
        self.set_checksums_from(0, rebuilt);

        match durability {
            Durability::Synced => disk.sync_dir(&self.file.dir.path()),
            Durability::Unsynced => Ok(()),
        }
    }
}

/// Returns the low 16 bits of the CRC-32C, which keeps the list in memory at two bytes per abort.
fn checksum(entry: &[u8; ENTRY_BYTES]) -> u16 {
    crc_fast::checksum(crc_fast::CrcAlgorithm::Crc32Iscsi, entry) as u16
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::disk::Disk;

    fn txn(
        producer_id: i64,
        first_offset: i64,
        last_offset: i64,
        last_stable_offset: i64,
    ) -> AbortedTxn {
        AbortedTxn {
            producer_id,
            first_offset,
            last_offset,
            last_stable_offset,
        }
    }

    fn index(dir: &std::path::Path) -> TxnIndex {
        TxnIndex::new(PartitionDir::new(Arc::new(Disk::new(dir)), dir), 0, true)
    }

    #[test]
    fn the_bytes_are_kafkas() {
        let golden = include_bytes!("../../../tests/golden/storage/txnindex.bin");
        let dir = tempfile::tempdir().unwrap();
        let one = txn(8, 1, 6, 0);
        let two = txn(7, 8, 9, 10);

        let written = index(dir.path());
        written.append(&one).unwrap();
        written.append(&two).unwrap();

        assert_eq!(std::fs::read(written.file().path()).unwrap(), golden);
        assert_eq!(index(dir.path()).entries().unwrap(), [one, two]);
    }

    #[test]
    fn collects_overlapping_transactions() {
        let dir = tempfile::tempdir().unwrap();
        let index = index(dir.path());
        for entry in [txn(1, 0, 9, 10), txn(2, 12, 20, 15), txn(3, 15, 30, 31)] {
            index.append(&entry).unwrap();
        }

        let ids = |from, upper| {
            let mut found = vec![];
            let done = index
                .collect(from, upper, &mut found, Blocking::Allowed)
                .unwrap();
            (
                found.iter().map(|t| t.producer_id).collect::<Vec<_>>(),
                done,
            )
        };

        assert_eq!(ids(0, 10), (vec![1], true));
        assert_eq!(ids(10, 14), (vec![2], true));
        assert_eq!(ids(5, 40), (vec![1, 2, 3], false));

        index.truncate_to(30).unwrap();
        assert_eq!(ids(5, 40), (vec![1, 2], false));
    }

    #[test]
    fn searches_equal_a_full_scan() {
        let dir = tempfile::tempdir().unwrap();
        let index = index(dir.path());
        let all: Vec<AbortedTxn> = (0..300i64)
            .map(|n| txn(n, n * 10 - n % 7 * 5, n * 10 + 9, n * 10 - n % 5 * 8))
            .collect();
        all.iter().for_each(|entry| index.append(entry).unwrap());

        for from in (0..3020).step_by(7) {
            for upper in [from + 1, from + 33, from + 900, 4000] {
                let mut found = vec![];
                let is_done = index
                    .collect(from, upper, &mut found, Blocking::Allowed)
                    .unwrap();

                let stop = all.iter().position(|txn| txn.last_stable_offset >= upper);
                let seen = &all[..stop.map_or(all.len(), |at| at + 1)];
                let overlaps =
                    |txn: &&AbortedTxn| txn.last_offset >= from && txn.first_offset < upper;
                let expected: Vec<AbortedTxn> = seen.iter().filter(overlaps).copied().collect();
                assert_eq!(
                    (found, is_done),
                    (expected, stop.is_some()),
                    "{from} {upper}"
                );
            }
        }
    }

    #[test]
    fn impossible_entries_are_an_error() {
        for entry in [txn(-5, 0, 9, 10), txn(1, 256, 9, 10), txn(1, 0, 9, -1)] {
            let dir = tempfile::tempdir().unwrap();
            let index = index(dir.path());
            index.append(&entry).unwrap();
            assert!(index.sanity_check().is_err(), "{entry:?}");
        }
    }

    #[test]
    fn the_last_stable_offset_may_be_above_the_marker() {
        let dir = tempfile::tempdir().unwrap();
        let index = index(dir.path());
        index.append(&txn(1, 0, 9, 266)).unwrap();
        index.sanity_check().unwrap();
    }

    #[test]
    fn a_torn_file_is_an_error() {
        let dir = tempfile::tempdir().unwrap();
        std::fs::write(dir.path().join("00000000000000000000.txnindex"), [0; 40]).unwrap();
        assert!(index(dir.path()).sanity_check().is_err());
    }

    #[test]
    fn a_replacement_applies_although_the_sync_of_its_directory_fails() {
        let dir = tempfile::tempdir().unwrap();
        let faults = Arc::new(crate::tests::Exhausted::default());
        let disk = Disk::with_faults(dir.path(), faults.clone());
        let index = TxnIndex::new(PartitionDir::new(Arc::new(disk), dir.path()), 0, true);
        index.append(&txn(1, 0, 9, 10)).unwrap();

        let rebuilt = [txn(1, 0, 9, 10), txn(2, 10, 19, 20)];
        faults.set(crate::disk::DiskOp::SyncDir, nix::errno::Errno::EMFILE);
        index.replace(&rebuilt, Durability::Synced).unwrap_err();
        assert_eq!(index.entries().unwrap(), rebuilt);
    }
}

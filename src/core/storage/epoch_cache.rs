//! `leader-epoch-checkpoint`: start offset of each leader epoch of a partition.
//!
//! Followers and consumers use it to find where their log diverges from the leader (KIP-101,
//! KIP-320). Epochs and offsets are strictly increasing.
//!
//! Each batch contains its leader epoch, so recovery finds all epochs after the recovery point in
//! the batches. The file therefore needs an epoch only when the recovery point advances past its
//! first record ([`EpochCache::persist`]). This way, a broker can become leader of thousands of
//! partitions without writing files. A damaged batch no longer shows its epoch, so the periodic job
//! that checkpoints the high watermarks also writes this file if it lacks the epoch of a committed
//! record and the recovery point is above 0.
//!
//! An *epoch reset* is a batch with a lower epoch than the batches before it. It occurs in intact
//! logs: epochs start again at 0 after the ZooKeeper state of a partition was rebuilt. The cache
//! then drops the conflicting entries, so that its epochs still increase. `log/epochs.rs` verifies
//! the cache against the batches.

#![deny(clippy::indexing_slicing)]

use std::ops::Range;
use std::path::PathBuf;
use std::sync::Arc;

use crate::checkpoints;
use crate::disk::Durability;
use crate::error::{Result, StorageError};
use crate::partition_dir::PartitionDir;
use crate::reads::read_text;

pub const FILE_NAME: &str = "leader-epoch-checkpoint";

/// Start offset of a leader epoch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct EpochStart {
    pub epoch: i32,
    pub start_offset: i64,
}

/// The leader epochs of a log in ascending order, and the state of their file.
pub(crate) struct EpochCache {
    dir: Arc<PartitionDir>,
    /// Readers share this list, so they do not wait while a change is written to the disk.
    entries: Arc<Vec<EpochStart>>,
    /// Number of entries, from the first one on, that the file contains. After them, the file may
    /// contain outdated entries.
    persisted_count: usize,
}

impl EpochCache {
    /// Returns a cache without entries. Does not read the file.
    pub fn empty(partition_dir: Arc<PartitionDir>) -> Self {
        Self {
            dir: partition_dir,
            entries: Arc::default(),
            persisted_count: 0,
        }
    }

    /// Reads the file. A missing file has no entries; a damaged one is an error.
    pub fn load(partition_dir: Arc<PartitionDir>) -> Result<Self> {
        let mut cache = Self::empty(partition_dir);
        let path = cache.path();
        let text = read_text(&path)?.unwrap_or_default();
        let parse = |[epoch, offset]: [&str; 2]| Some((epoch.parse().ok()?, offset.parse().ok()?));
        let lines: Vec<(i32, i64)> = checkpoints::parse_lines(&path, &text, parse)?;

        // The last offset may have lost digits. If it is in remote storage, no batch can show that.
        if !lines.is_empty() && !text.ends_with('\n') {
            return Err(StorageError::corrupt(&path, "its last line is incomplete"));
        }

        // A new entry removes the conflicting ones before the file is written, so a decrease can
        // only be damage. `insert` would drop the intact entries.
        if !lines.is_sorted_by_key(|(epoch, _)| *epoch) {
            return Err(StorageError::corrupt(&path, "its epochs decrease"));
        }
        if !lines.is_sorted_by_key(|(_, offset)| *offset) {
            return Err(StorageError::corrupt(&path, "its offsets decrease"));
        }

        for (epoch, start_offset) in lines {
            cache.insert(EpochStart {
                epoch,
                start_offset,
            });
        }
        cache.persisted_count = cache.entries.len();
        Ok(cache)
    }

    pub fn latest(&self) -> Option<EpochStart> {
        self.entries.last().copied()
    }

    pub fn entries(&self) -> &Arc<Vec<EpochStart>> {
        &self.entries
    }

    /// Returns whether recovery must add an entry for a batch of `epoch` that ends at
    /// `last_offset`.
    ///
    /// A batch before the first entry never gets one, even if its epoch is greater than the latest.
    /// It may precede an epoch reset, and its entry would replace the valid entries after the
    /// reset.
    pub fn is_new(&self, epoch: i32, last_offset: i64) -> bool {
        match (self.entries.first(), self.entries.last()) {
            (Some(first), Some(latest)) => {
                epoch > latest.epoch && last_offset >= first.start_offset
            }
            _ => true,
        }
    }

    /// Records that `epoch` starts at `start_offset`, and removes conflicting entries.
    pub fn assign(&mut self, epoch: i32, start_offset: i64) {
        self.insert(EpochStart {
            epoch,
            start_offset,
        });
    }

    /// Returns whether the file contains all epochs that started before `offset`.
    pub fn is_persisted(&self, offset: i64) -> bool {
        let first_unwritten = self.entries.get(self.persisted_count);
        first_unwritten.is_none_or(|entry| entry.start_offset >= offset)
    }

    /// Writes the epochs that started before `offset`. They may be unsynced if the caller syncs the
    /// complete disk afterwards.
    pub fn persist(&mut self, offset: i64, durability: Durability) -> Result<()> {
        if self.is_persisted(offset) {
            Ok(())
        } else {
            self.write_with(durability)
        }
    }

    /// Removes the epochs that started at or after `offset`.
    pub fn truncate_from_end(&mut self, offset: i64) -> Result<()> {
        let has_changed = self.drop_from_end(offset);
        if has_changed {
            self.write()?;
        }
        Ok(())
    }

    /// Removes the epochs that ended before `offset`. The epoch that contains `offset` then starts
    /// there.
    pub fn truncate_from_start(&mut self, offset: i64) -> Result<()> {
        let has_changed = self.drop_from_start(offset);
        if has_changed {
            self.write_changed_entries()?;
        }
        Ok(())
    }

    /// Rebuilds the cache from `starts`, the epochs of the records at `offsets`, and writes the
    /// file.
    ///
    /// The cache then begins no earlier than `offsets.start`. Of the old entries, only those from
    /// `offsets.end` on remain. A full disk is not an error: the next flush then writes the file.
    pub fn replace(&mut self, offsets: Range<i64>, starts: Vec<EpochStart>) -> Result<()> {
        let old = std::mem::take(&mut self.entries);
        let later = old.iter().filter(|entry| entry.start_offset >= offsets.end);
        for entry in starts.iter().chain(later) {
            self.insert(*entry);
        }
        self.drop_from_start(offsets.start);

        match self.write_changed_entries() {
            Err(error) if error.is_disk_full() => Ok(()),
            result => result,
        }
    }

    /// Removes epochs outside the log, in memory only, so that a start with many logs does not sync
    /// a file for each. The file is corrected when it is next written; until then, each load must
    /// call this again.
    ///
    /// Returns the largest epoch that was removed from the end. The caller must write the file
    /// before it appends records of an earlier epoch. For example, the file says that epoch 7
    /// starts at offset 100, but the log ends there. If a follower now appended records of epoch 6,
    /// the next load would find the old entry inside the log, and attribute these records to epoch
    /// 7.
    pub fn confine(&mut self, log_start: i64, log_end: i64) -> Option<i32> {
        let latest_epoch = self.latest().map(|entry| entry.epoch);
        let is_latest_removed = self.drop_from_end(log_end);
        self.drop_from_start(log_start);

        if is_latest_removed {
            latest_epoch
        } else {
            None
        }
    }

    /// Replaces the entries for `offsets` by `starts`, the epochs of the batches there. Called
    /// after damaged batches were replaced by those of another replica, which may show epochs that
    /// the cache lacks. Does nothing if the resulting epochs would decrease or be negative, because
    /// look-ups rely on increasing, valid epochs.
    ///
    /// A segment can have batches before `log_start`. They get no entries, because the next load
    /// would lower the log start offset to the first entry.
    pub fn correct(
        &mut self,
        offsets: Range<i64>,
        starts: &[EpochStart],
        log_start: i64,
    ) -> Result<()> {
        let entries = splice_epochs(&self.entries, offsets, starts);
        let is_valid = entries.is_sorted_by_key(|entry| entry.epoch)
            && entries.iter().all(|entry| entry.epoch >= 0);
        if !is_valid {
            return Ok(());
        }

        self.entries = Arc::new(entries);
        self.drop_from_start(log_start);
        self.write_changed_entries()
    }

    /// Like [`Self::truncate_from_end`], in memory only. Returns whether the entries have changed.
    fn drop_from_end(&mut self, offset: i64) -> bool {
        let count_before = self.entries.len();
        Arc::make_mut(&mut self.entries).retain(|entry| entry.start_offset < offset);
        self.persisted_count = self.persisted_count.min(self.entries.len());
        self.entries.len() < count_before
    }

    /// Like [`Self::truncate_from_start`], in memory only. Returns whether the entries have
    /// changed.
    fn drop_from_start(&mut self, offset: i64) -> bool {
        // The entries before the epoch that contains `offset` are dropped. If there is no such
        // epoch, all epochs start later and stay.
        let is_at_or_before = |entry: &EpochStart| entry.start_offset <= offset;
        let Some(dropped_count) = self.entries.iter().rposition(is_at_or_before) else {
            return false;
        };

        let entries = Arc::make_mut(&mut self.entries);
        entries.drain(..dropped_count);
        self.persisted_count = self.persisted_count.saturating_sub(dropped_count);

        let mut has_changed = dropped_count > 0;
        if let Some(first) = entries.first_mut()
            && first.start_offset < offset
        {
            first.start_offset = offset;
            has_changed = true;
        }
        has_changed
    }

    /// Appends an entry. First removes the conflicting entries, whose epoch or start offset is at
    /// least as high as the new one. Ignores negative values, such as the epoch of messages of
    /// magic 0 and 1.
    fn insert(&mut self, new: EpochStart) {
        if new.epoch < 0 || new.start_offset < 0 {
            return;
        }

        // If the epoch is already known, its earlier start offset remains valid.
        if let Some(last) = self.entries.last()
            && last.epoch == new.epoch
            && last.start_offset <= new.start_offset
        {
            return;
        }

        let entries = Arc::make_mut(&mut self.entries);
        entries.retain(|entry| entry.epoch < new.epoch && entry.start_offset < new.start_offset);
        self.persisted_count = self.persisted_count.min(entries.len());
        entries.push(new);
    }

    /// Writes the file after any of its entries may have changed. None counts as persisted until
    /// the write succeeds, so the next flush repeats a failed write.
    fn write_changed_entries(&mut self) -> Result<()> {
        self.persisted_count = 0;
        self.write()
    }

    /// Writes and syncs all epochs.
    pub fn write(&mut self) -> Result<()> {
        self.write_with(Durability::Synced)
    }

    fn write_with(&mut self, durability: Durability) -> Result<()> {
        debug_assert!(
            self.entries.is_sorted_by(|a, b| a.epoch < b.epoch),
            "the leader epochs of a checkpoint must increase"
        );

        let line = |entry: &EpochStart| format!("{} {}", entry.epoch, entry.start_offset);
        let text = checkpoints::render(self.entries.iter().map(line));
        self.dir
            .disk
            .replace_with(&self.path(), text.as_bytes(), durability)?;
        self.persisted_count = self.entries.len();
        Ok(())
    }

    fn path(&self) -> PathBuf {
        self.dir.path().join(FILE_NAME)
    }
}

/// Returns `entries` with `starts` in place of the epochs for `offsets`. The epochs of the result
/// may decrease. For example, with entries written as `epoch@start_offset`:
///
/// ```text
/// entries   1@0         3@20   4@50
/// starts        1@10  2@15             for the offsets 10..30
/// result    1@0       2@15  3@30  4@50
/// ```
fn splice_epochs(
    entries: &[EpochStart],
    offsets: Range<i64>,
    starts: &[EpochStart],
) -> Vec<EpochStart> {
    let before = entries
        .iter()
        .filter(|entry| entry.start_offset < offsets.start);
    let mut spliced: Vec<EpochStart> = before.chain(starts).copied().collect();

    // The record directly after the range keeps its epoch. If `starts` does not reach that epoch,
    // the epoch now starts with this record.
    if let Some(epoch) = epoch_of(entries, offsets.end)
        && starts.last().is_none_or(|last| epoch > last.epoch)
    {
        spliced.push(EpochStart {
            epoch,
            start_offset: offsets.end,
        });
    }

    let after = entries
        .iter()
        .filter(|entry| entry.start_offset > offsets.end);
    spliced.extend(after);

    // An epoch that began before the range appears in `starts` again. Keep its earliest start.
    spliced.dedup_by_key(|entry| entry.epoch);
    spliced
}

/// Returns the largest known epoch that is not greater than `epoch`, and its end offset, as
/// OffsetForLeaderEpoch does. For example, if epoch 2 starts at offset 10 and epoch 5 at offset 30:
///
/// ```text
/// epoch 1        (1, 10)   unknown earlier epochs end where the first known one starts
/// epochs 2 to 4  (2, 30)
/// epoch 5        (5, log_end_offset)
/// epoch 6        None
/// ```
pub(crate) fn end_offset_for(
    entries: &[EpochStart],
    epoch: i32,
    log_end_offset: i64,
) -> Option<(i32, i64)> {
    let latest = entries.last()?;
    if epoch == latest.epoch {
        return Some((epoch, log_end_offset));
    }

    let next = entries.iter().find(|entry| entry.epoch > epoch)?;
    let floor = entries.iter().rev().find(|entry| entry.epoch <= epoch);
    Some((floor.map_or(epoch, |entry| entry.epoch), next.start_offset))
}

/// Returns the leader epoch of the record at `offset`.
pub(crate) fn epoch_of(entries: &[EpochStart], offset: i64) -> Option<i32> {
    entries
        .iter()
        .rfind(|entry| entry.start_offset <= offset)
        .map(|entry| entry.epoch)
}

#[cfg(test)]
mod tests {
    use nix::errno::Errno;

    use super::*;
    use crate::disk::{Disk, DiskOp};
    use crate::tests::Exhausted;

    fn cache(dir: &std::path::Path) -> EpochCache {
        EpochCache::load(PartitionDir::new(Arc::new(Disk::new(dir)), dir)).unwrap()
    }

    fn cache_with(dir: &std::path::Path, entries: &[(i32, i64)]) -> EpochCache {
        let mut cache = cache(dir);
        for (epoch, start) in entries {
            cache.assign(*epoch, *start);
        }
        cache.persist(i64::MAX, Durability::Synced).unwrap();
        cache
    }

    fn pairs(cache: &EpochCache) -> Vec<(i32, i64)> {
        cache
            .entries
            .iter()
            .map(|e| (e.epoch, e.start_offset))
            .collect()
    }

    #[test]
    fn the_file_is_kafkas_and_survives() {
        let dir = tempfile::tempdir().unwrap();
        cache_with(dir.path(), &[(0, 0), (2, 10), (2, 15), (5, 20)]);

        let text = std::fs::read_to_string(dir.path().join(FILE_NAME)).unwrap();
        assert_eq!(text, "0\n3\n0 0\n2 10\n5 20\n");
        assert_eq!(pairs(&cache(dir.path())), [(0, 0), (2, 10), (5, 20)]);
    }

    #[test]
    fn a_file_that_no_broker_can_have_written_is_damaged() {
        let dir = tempfile::tempdir().unwrap();
        for (text, is_valid) in [
            ("0\n3\n0 0\n1 37\n7 1476\n", true),
            // Before release 2.1, an epoch without records kept its entry.
            ("0\n3\n0 0\n1 37\n7 37\n", true),
            ("0\n3\n0 0\n1 37\n7 147", false),
            ("0\n3\n0 0\n1 37\n7 0014\n", false),
            ("0\n3\n0 0\n9 37\n7 1476\n", false),
        ] {
            std::fs::write(dir.path().join(FILE_NAME), text).unwrap();
            let disk = Arc::new(Disk::new(dir.path()));

            let loaded = EpochCache::load(PartitionDir::new(disk, dir.path()));
            assert_eq!(loaded.is_ok(), is_valid, "{text:?}");
        }
    }

    #[test]
    fn the_file_waits_until_an_epoch_has_records() {
        let dir = tempfile::tempdir().unwrap();
        let mut cache = cache_with(dir.path(), &[(0, 0)]);

        cache.assign(3, 10);
        cache.persist(10, Durability::Synced).unwrap();
        assert_eq!(text_of_file(dir.path()), "0\n1\n0 0\n");
        assert!(cache.is_persisted(10) && !cache.is_persisted(11));

        cache.persist(11, Durability::Synced).unwrap();
        assert_eq!(text_of_file(dir.path()), "0\n2\n0 0\n3 10\n");

        // Epoch 4 replaces epoch 3, which is already in the file, so the file must be written
        // again.
        cache.assign(4, 10);
        assert!(!cache.is_persisted(11));
        cache.persist(11, Durability::Synced).unwrap();
        assert_eq!(text_of_file(dir.path()), "0\n2\n0 0\n4 10\n");
    }

    #[test]
    fn an_epoch_without_records_is_replaced_by_the_next() {
        let dir = tempfile::tempdir().unwrap();
        assert_eq!(
            pairs(&cache_with(dir.path(), &[(0, 0), (1, 10), (2, 10)])),
            [(0, 0), (2, 10)]
        );
    }

    #[test]
    fn end_offsets_follow_kip_101() {
        let dir = tempfile::tempdir().unwrap();
        let cache = cache_with(dir.path(), &[(1, 0), (3, 10), (5, 20)]);
        let end = |epoch| end_offset_for(cache.entries(), epoch, 30);

        assert_eq!(end(5), Some((5, 30)));
        assert_eq!(end(4), Some((3, 20)));
        assert_eq!(end(3), Some((3, 20)));
        assert_eq!(end(2), Some((1, 10)));
        assert_eq!(end(0), Some((0, 0)));
        assert_eq!(end(6), None);
        assert_eq!(epoch_of(cache.entries(), 15), Some(3));
    }

    #[test]
    fn truncation_keeps_the_floor_at_the_start() {
        let dir = tempfile::tempdir().unwrap();
        let mut cache = cache_with(dir.path(), &[(0, 0), (2, 10), (5, 20)]);

        cache.truncate_from_start(15).unwrap();
        assert_eq!(pairs(&cache), [(2, 15), (5, 20)]);

        cache.truncate_from_end(20).unwrap();
        assert_eq!(pairs(&cache), [(2, 15)]);
        assert_eq!(text_of_file(dir.path()), "0\n1\n2 15\n");
    }

    #[test]
    fn a_correction_that_could_not_be_written_is_persisted_later() {
        let dir = tempfile::tempdir().unwrap();
        cache_with(dir.path(), &[(0, 0), (2, 10)]);
        let faults = Arc::new(Exhausted::default());
        let disk = Arc::new(Disk::with_faults(dir.path(), faults.clone()));
        let mut cache = EpochCache::load(PartitionDir::new(disk, dir.path())).unwrap();
        let corrected = EpochStart {
            epoch: 2,
            start_offset: 5,
        };

        faults.set(DiskOp::Write, Errno::ENOSPC);
        assert!(cache.correct(5..20, &[corrected], 0).is_err());
        faults.clear();

        cache.persist(20, Durability::Synced).unwrap();
        assert_eq!(text_of_file(dir.path()), "0\n2\n0 0\n2 5\n");
    }

    fn text_of_file(dir: &std::path::Path) -> String {
        std::fs::read_to_string(dir.join(FILE_NAME)).unwrap()
    }
}

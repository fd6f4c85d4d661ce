//! One checkpoint file of a log directory, such as the one for the recovery points.
//!
//! The entries of the file are also kept in memory, for two purposes. A write is skipped if no
//! offset has changed. And a truncated log can find out whether the file has an entry above its new
//! offsets, which it must lower (see `checkpointing.rs`).

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use ottla_base::{TopicPartition, Uuid};
use parking_lot::{Mutex, RwLock};

use crate::checkpoints::{self, CLEANER, HIGH_WATERMARK, LOG_START, Offsets, RECOVERY_POINT};
use crate::disk::Disk;
use crate::error::Result;
use crate::log::Log;

/// The logs in the order of the checkpoint files.
pub(super) type Logs = RwLock<BTreeMap<TopicPartition, Arc<Log>>>;

/// The copies in a directory that are about to replace a log in another directory (see
/// `future.rs`). They need checkpoint entries, although they are not in `Logs` yet.
pub(super) type Promoting = Mutex<HashMap<TopicPartition, Arc<Log>>>;

/// A checkpoint file of a log directory.
pub(super) struct CheckpointFile {
    name: &'static str,
    /// Returns the value that this file stores for a log, or `None` if the log needs no entry.
    offset_of: fn(&Log) -> Option<i64>,
    /// The entries of the file. After a failed write, the file may have its old or its new content,
    /// and this has the higher offset of the two for each partition.
    entries: Offsets,
    /// Whether this process has written exactly `entries`.
    is_written: bool,
}

impl CheckpointFile {
    /// Returns the checkpoint files of a log directory, without entries.
    pub(super) fn all() -> [Self; 4] {
        [
            Self::new(RECOVERY_POINT, |log| Some(log.recovery_checkpoint())),
            Self::new(HIGH_WATERMARK, |log| Some(log.high_watermark())),
            Self::new(CLEANER, Log::cleaned_to),
            Self::new(LOG_START, checkpointed_log_start),
        ]
    }

    fn new(name: &'static str, offset_of: fn(&Log) -> Option<i64>) -> Self {
        Self {
            name,
            offset_of,
            entries: Offsets::new(),
            is_written: false,
        }
    }

    pub(super) fn name(&self) -> &'static str {
        self.name
    }

    pub(super) fn is_written(&self) -> bool {
        self.is_written
    }

    /// Records the entries that the file has at startup.
    pub(super) fn set_entries(&mut self, entries: Offsets) {
        self.entries = entries;
    }

    pub(super) fn has_entry(&self, partition: &TopicPartition) -> bool {
        self.entries.contains_key(partition)
    }

    /// Returns whether the entry for `log` is above its current offset.
    pub(super) fn is_too_high(&self, log: &Log) -> bool {
        let Some(&stored_offset) = self.entries.get(log.topic_partition()) else {
            return false;
        };

        match (self.offset_of)(log) {
            Some(current_offset) => stored_offset > current_offset,
            // The log should have no entry at all.
            None => true,
        }
    }

    /// Returns whether this is the file for the log start offsets, and may lack that of `log`.
    pub(super) fn lacks_log_start(&self, log: &Log) -> bool {
        let is_stored =
            |offset| self.is_written && self.entries.get(log.topic_partition()) == Some(&offset);
        self.name == LOG_START && !checkpointed_log_start(log).is_none_or(is_stored)
    }

    /// Writes the offsets of the logs in the directory `dir_id`, unless the file already has them.
    pub(super) fn write(
        &mut self,
        disk: &Disk,
        dir_id: Uuid,
        promoting: &Promoting,
        logs: &Logs,
    ) -> Result<()> {
        // Read `promoting` before `logs`. A promotion first adds its log to `logs`, and then
        // removes it from `promoting`, so the opposite order could miss the log in both.
        let promoting: Vec<_> = promoting.lock().values().cloned().collect();
        let Some(offsets) = self.offsets_to_write(dir_id, &promoting, logs) else {
            return Ok(());
        };

        let result = checkpoints::write_offsets(disk, &disk.root().join(self.name), &offsets);
        self.is_written = result.is_ok();
        match &result {
            Ok(()) => self.entries = offsets,
            // The file now has either its old or its new content.
            Err(error) if error.is_transient() => self.raise_entries(offsets),
            // The directory has been unmounted, deleted or made inaccessible. Appends to open
            // segments would not notice that, so the directory is taken offline here.
            Err(error) => disk.go_offline(error),
        }
        result
    }

    /// Returns the current offsets of the logs in the directory `dir_id`, or `None` if the file
    /// already has them.
    fn offsets_to_write(
        &self,
        dir_id: Uuid,
        promoting: &[Arc<Log>],
        logs: &Logs,
    ) -> Option<Offsets> {
        let logs = logs.read();
        let current = logs
            .values()
            .chain(promoting)
            .filter(|log| log.dir_id() == dir_id)
            .filter_map(|log| Some((log.topic_partition(), (self.offset_of)(log)?)));

        // Compare the iterators, so that an unchanged file costs no copy of its entries.
        let stored = self
            .entries
            .iter()
            .map(|(partition, offset)| (partition, *offset));
        if self.is_written && current.clone().eq(stored) {
            return None;
        }

        let offsets: Offsets = current
            .map(|(partition, offset)| (partition.clone(), offset))
            .collect();
        Some(offsets)
    }

    /// Merges `offsets` into the entries, and keeps the higher offset of each partition.
    fn raise_entries(&mut self, offsets: Offsets) {
        for (partition, offset) in offsets {
            let entry = self.entries.entry(partition).or_insert(offset);
            *entry = offset.max(*entry);
        }
    }
}

/// Returns the log start offset if it can differ from the base offset of the first segment.
/// Otherwise, the next start derives it from that segment.
///
/// It is higher after DeleteRecords has moved it into the segment, and can be lower with tiered
/// storage, where the oldest segments are only remote.
fn checkpointed_log_start(log: &Log) -> Option<i64> {
    let log_start = log.log_start_offset();

    // No base offset is negative, so the segment list need not be loaded for a log start of 0.
    let is_above_first_base = log_start > 0 && log_start > first_base_offset(log);
    let needs_entry = is_above_first_base || log.config().remote.is_some();
    needs_entry.then_some(log_start)
}

fn first_base_offset(log: &Log) -> i64 {
    log.segments()
        .first()
        .map_or(0, |first| first.base_offset())
}

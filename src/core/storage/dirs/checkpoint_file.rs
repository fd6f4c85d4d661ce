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
        // `None` is less than any offset, so an entry is also too high if the log needs none.
        self.entries.get(log.topic_partition()).copied() > (self.offset_of)(log)
    }

    /// Writes the offsets of the logs in the directory `dir_id`, unless the file already has them.
    pub(super) fn write(
        &mut self,
        disk: &Disk,
        dir_id: Uuid,
        promoting: &Promoting,
        logs: &Logs,
    ) -> Result<()> {
        // A promoted log is first added to `logs`, and then removed from `promoting`. If `logs`
        // were read first, both steps could happen between the two reads, and the file would lack
        // the log.
        let promoting: Vec<_> = promoting.lock().values().cloned().collect();
        let logs = logs.read();
        let current = logs
            .values()
            .chain(&promoting)
            .filter(|log| log.dir_id() == dir_id)
            .filter_map(|log| Some((log.topic_partition(), (self.offset_of)(log)?)));

        let previous = self
            .entries
            .iter()
            .map(|(partition, offset)| (partition, *offset));
        if self.is_written && current.clone().eq(previous) {
            return Ok(());
        }

        let offsets: Offsets = current
            .map(|(partition, offset)| (partition.clone(), offset))
            .collect();
        // Release the list of logs before waiting for the disk.
        drop(logs);

        let written = checkpoints::write_offsets(disk, &disk.root().join(self.name), &offsets);
        self.is_written = written.is_ok();
        match &written {
            Ok(()) => self.entries = offsets,
            // The file now has either its old or its new content, so remember the higher of each
            // entry.
            Err(error) if error.is_transient() => {
                for (partition, offset) in offsets {
                    let entry = self.entries.entry(partition).or_insert(offset);
                    *entry = offset.max(*entry);
                }
            }
            // The directory has been unmounted, deleted or made inaccessible. Appends to open
            // segments would still succeed.
            Err(error) => disk.go_offline(error),
        }
        written
    }
}

/// Returns the log start offset if it can differ from the base offset of the first segment.
/// Otherwise, the next start derives it from that segment.
///
/// It is higher after DeleteRecords has moved it into the segment, and can be lower with tiered
/// storage, where the oldest segments are only remote.
fn checkpointed_log_start(log: &Log) -> Option<i64> {
    let log_start = log.log_start_offset();
    let first_base_offset = || {
        log.segments()
            .first()
            .map_or(0, |first| first.base_offset())
    };

    // The test for 0 only saves loading the segment list.
    let is_above_first_base = log_start > 0 && log_start > first_base_offset();
    let needs_entry = is_above_first_base || log.config().remote.is_some();
    needs_entry.then_some(log_start)
}

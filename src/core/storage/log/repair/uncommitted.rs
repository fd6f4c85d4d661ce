//! Batches that a repair drops before they are committed.
//!
//! A repair replaces lost records by empty batches and transaction markers. Once the followers have
//! fetched these, the high watermark passes the lost offsets. The leader must then acknowledge
//! neither the original request nor its retry, because the batch itself was never committed.
//!
//! A committed batch stays in the producer state. Its producer has probably received the response,
//! and continues with the next sequence number.

use super::{Result, Rewrite};
use crate::batch::{AnyBatch, BatchHeader};
use crate::batch_iter::DamagedRange;
use crate::error::StorageError;
use crate::log::listing::offsets_of;
use crate::log::{AppendInfo, Log};
use crate::names::FileKind;
use crate::producer_state::ProducerState;

impl Log {
    /// Returns whether a repair has dropped the records of an append before they were committed.
    #[inline]
    pub fn has_dropped(&self, appended: &AppendInfo) -> bool {
        self.damage
            .has_dropped(appended.last_offset, appended.leader_epoch)
    }
}

impl Rewrite<'_> {
    /// Records the offsets of an appended batch if it replaces uncommitted records. The replacement
    /// may have been built here, or fetched from another replica.
    ///
    /// A marker that the repair restores looks like a replacement, and counts as one. A pending
    /// request for it fails, and the transaction coordinator sends it again.
    pub(super) fn record_if_dropped_uncommitted(&mut self, batch: &AnyBatch, header: &BatchHeader) {
        if !batch.replaces_lost_records() && !header.is_control() {
            return;
        }

        let offsets = header.base_offset.max(self.log.high_watermark())..header.next_offset();
        let overlaps = |range: &DamagedRange| {
            range.first_offset.max(offsets.start) < range.next_offset.min(offsets.end)
        };
        if self.damaged_ranges.iter().any(overlaps) {
            self.dropped_uncommitted.push(offsets);
        }
    }

    /// Removes the dropped batches from the producer state and its snapshots, and publishes them
    /// for [`Log::has_dropped`]. Call it before the segments are replaced. Blocks.
    ///
    /// A replay would also remove them, but would lose the outcomes of the transactions in other
    /// damaged segments.
    pub(super) fn forget_dropped_uncommitted(&self) -> Result<()> {
        let dropped = self.dropped_uncommitted.as_slice();
        let Some(first) = dropped.first() else {
            return Ok(());
        };
        let log = self.log;
        let mut writer = self.lock_unchanged()?;

        for &offset in offsets_of(&log.dir, FileKind::Snapshot)?.range(first.start + 1..) {
            let path = log.dir.file(FileKind::Snapshot, offset);
            let bytes = std::fs::read(&path).map_err(StorageError::io("read", &path))?;
            // An invalid snapshot is never loaded.
            if let Ok(mut producers) = ProducerState::from_snapshot(&bytes, offset) {
                producers.forget_batches(dropped, &self.producers);
                self.correct_snapshot(offset, &producers.to_snapshot())?;
            }
        }

        writer.forget_batches(dropped, &self.producers);
        if let Some(leader_epoch) = log.latest_epoch() {
            log.damage.record_dropped(dropped, leader_epoch);
        }
        Ok(())
    }
}

//! Holes that a power failure has left in the unsynced part of a log (decision 4).
//!
//! The only replica of a partition cannot fetch these records, and their durability was not promised. It truncates at the first
//! hole, as Apache Kafka does. Unlike a log with holes, a prefix is a state that the partition and its coordinators once had.

use super::Log;
use crate::batch::ValidBatch;
use crate::batch::control::{EndTxn, end_txn_marker};
use crate::batch_iter::DamagedRange;
use crate::{AppendError, AppendOrigin};

impl Log {
    /// Returns whether the record at `offset` is from before the last start, and was not known to be synced at that time.
    pub fn was_unsynced(&self, offset: i64) -> bool {
        self.unsynced_at_start.contains(&offset)
    }

    /// Removes the damage that a power failure can have caused. The quarantine keeps the truncated batches. `high_watermark` is
    /// the checkpointed one. Called for the only replica of a partition, after an unclean shutdown. Blocks.
    pub(crate) fn drop_unsynced_damage(&self, high_watermark: i64, now_ms: i64) -> Result<(), AppendError> {
        let end_offset = self.log_end_offset();
        let missing_start = self.missing_start();
        let is_unsynced = |range: &&DamagedRange| {
            // The repair advances the log start offset over these.
            let is_missing_start = missing_start
                .as_ref()
                .is_some_and(|start| start.end == range.next_offset);
            self.was_unsynced(range.first_offset) && !is_missing_start
        };
        let dropped: Vec<_> = self
            .damaged_ranges()
            .iter()
            .filter(is_unsynced)
            .copied()
            .collect();

        // Apache Kafka keeps the segments after one that only ends early. That is safe unless the gap may have had a marker.
        let is_hole = |range: &&DamagedRange| {
            range.position < range.end || range.first_undecided_offset < range.first_offset
        };
        let hole = dropped.iter().find(is_hole).map(|hole| hole.first_offset);
        if let Some(offset) = hole {
            self.truncate_to(offset)?;
        }

        for gap in dropped
            .iter()
            .filter(|gap| gap.first_offset < hole.unwrap_or(end_offset))
        {
            self.report_dropped(gap.first_offset, gap.next_offset);
            let _writer = self.lock_writer();
            let mut remaining = self.damaged_ranges().to_vec();
            remaining.retain(|range| range != gap);
            self.set_damaged_ranges(remaining);
        }

        let lost_from = hole.unwrap_or(end_offset);
        let lost_end = end_offset.max(high_watermark);
        if lost_from < lost_end {
            self.report_dropped(lost_from, lost_end);
            self.abort_open_transactions(now_ms)?;
        }
        Ok(())
    }

    fn report_dropped(&self, first_offset: i64, next_offset: i64) {
        tracing::warn!(partition = %self.topic_partition, offsets = ?first_offset..next_offset,
            "dropped unsynced records that a power failure has damaged; the partition has no other replica");
    }

    /// Aborts the transactions whose marker may be lost. Otherwise, the next marker of their producer would decide about them, and
    /// could commit aborted records.
    fn abort_open_transactions(&self, now_ms: i64) -> Result<(), AppendError> {
        let mut open = self.active_producers();
        open.retain(|producer| producer.current_txn_start_offset >= 0);
        if open.is_empty() {
            return Ok(());
        }

        // The epochs stay the same, so that the partition still accepts the markers of the coordinator.
        let origin = AppendOrigin::TxnMarker {
            transaction_version: 0,
        };
        let leader_epoch = self.latest_epoch().unwrap_or(0);
        for producer in open {
            tracing::warn!(partition = %self.topic_partition, producer_id = producer.producer_id,
                first_offset = producer.current_txn_start_offset, "aborting a transaction whose end is lost");
            let marker = end_txn_marker(
                EndTxn::Abort,
                producer.producer_id,
                producer.producer_epoch,
                producer.coordinator_epoch.max(0),
                now_ms,
            );
            self.append_as_leader(ValidBatch::trusted(&marker)?, leader_epoch, origin, now_ms)?;
        }

        Ok(self.flush()?)
    }
}

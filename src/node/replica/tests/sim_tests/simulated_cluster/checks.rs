//! Comparisons of the replicas with the committed records.

use super::*;

impl SimulatedCluster {
    /// Records the batches below each high watermark, and asserts that none differs from the batch
    /// that was first seen at its offset.
    pub(super) fn check_committed(&mut self) {
        for broker in self.brokers.iter_mut().filter(|broker| broker.is_up) {
            let Some(partition) = broker.partition() else {
                continue;
            };
            let log = partition.log();

            // `checked_to` can be above the high watermark if the replica was recreated or its log
            // truncated.
            let checked_to = broker.checked_to.min(log.high_watermark());
            let from = checked_to.max(log.log_start_offset());

            for batch in batches(&log, from, ReadBound::HighWatermark) {
                let committed_crc = *self
                    .committed
                    .entry(batch.last_offset())
                    .or_insert(batch.crc);
                let id = broker.id;
                assert_eq!(
                    committed_crc, batch.crc,
                    "broker {id} has another batch at {}",
                    batch.base_offset
                );
                broker.checked_to = batch.next_offset();
            }
        }
    }

    /// Verifies that all replicas are identical and contain all committed records that were not
    /// deleted.
    pub fn check_replicas(&mut self) {
        let logs = self.logs();
        let start = logs.iter().map(|log| log.log_start_offset()).max().unwrap();
        let all: Vec<_> = logs
            .iter()
            .map(|log| batches(log, start, ReadBound::LogEnd))
            .collect();
        assert!(
            all.windows(2).all(|pair| pair[0] == pair[1]),
            "the replicas differ"
        );

        let stored: BTreeMap<i64, u32> = all[0]
            .iter()
            .map(|batch| (batch.last_offset(), batch.crc))
            .collect();
        for (last_offset, checksum) in self.committed.range(start..) {
            assert_eq!(
                stored.get(last_offset),
                Some(checksum),
                "lost: {last_offset}"
            );
        }
    }
}

//! Epochs and ids after a restore of the controllers from a backup (decision 14).
//!
//! The brokers keep their logs, which can contain leader epochs and producer ids that the cluster
//! assigned after the backup. The restored controller must not assign these again:
//! - A follower rejects a leader whose epoch is lower than the epoch of the follower's records.
//! - A leader drops the batches of a new producer as duplicates if its log has that producer id.

use super::Controller;
use crate::image::Image;
use crate::records::{PartitionRecord, ProducerIdsRecord, Record};

/// More leader epochs than a partition uses between a backup and its restore. An `i32` has room for
/// 20,000 such skips.
const SKIPPED_EPOCHS: i32 = 100_000;
/// More producer ids than a cluster allocates between a backup and its restore.
const SKIPPED_PRODUCER_IDS: i64 = 1_000_000_000;

impl Controller {
    /// Returns the records that skip the leader epochs and producer ids that the cluster may have
    /// used after the backup.
    pub fn skip_used_ids(image: &Image) -> Vec<Record> {
        let version = image.features.metadata_version();
        let mut records = Vec::new();

        for topic in image.topics.iter() {
            for (index, partition) in &topic.partitions {
                // A change record can raise the leader epoch only by one, so the whole partition is
                // written again. An epoch that would overflow stays as it is. The partition epoch
                // increases as in every change.
                let skipped_epoch = partition.leader_epoch.checked_add(SKIPPED_EPOCHS);
                records.push(Record::from(PartitionRecord {
                    leader_epoch: skipped_epoch.unwrap_or(partition.leader_epoch),
                    partition_epoch: partition.partition_epoch.saturating_add(1),
                    ..partition.to_record(topic.id, *index, version)
                }));
            }
        }

        let next_producer_id = image.next_producer_id.unwrap_or(0);
        records.push(Record::from(ProducerIdsRecord {
            // No broker owns the skipped ids.
            broker_id: -1,
            broker_epoch: -1,
            next_producer_id: next_producer_id.saturating_add(SKIPPED_PRODUCER_IDS),
        }));

        records
    }
}

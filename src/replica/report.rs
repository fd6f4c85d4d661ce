//! The report about the replicas of this node that each heartbeat sends to the controller (decision 31).

use ottla_base::TopicIdPartition;
use ottla_metadata::controller::{DamagedReplica, ReplicaReport, ReportedEpoch, ReportedLog};

use crate::{Partition, ReplicaManager};

/// Maximum number of leader epochs in the report of a log. The controller cannot compare it with a log that ends before them.
const EPOCHS_MAX: usize = 8;

impl ReplicaManager {
    /// Returns the current report. Does not block.
    pub fn report(&self) -> ReplicaReport {
        let mut report = ReplicaReport::default();
        if self.cluster.is_only_broker() {
            return report;
        }
        let image = self.image();
        for partition in self.all().into_iter().filter(|partition| !partition.is_offline()) {
            let id = partition.id();
            let topic = image.topics.by_id(id.topic_id);
            let state = topic.and_then(|topic| topic.partitions.get(&id.partition));
            let Some(state) = state.filter(|state| state.replicas.len() > 1) else {
                continue;
            };

            if state.isr.is_empty() {
                report.leaderless.push(reported_log(id, &partition));
            }
            if partition.log().first_damaged_offset().is_some() {
                let TopicIdPartition { topic_id, partition } = id;
                report.damaged.push(DamagedReplica { topic_id, partition });
            }
        }
        report
    }
}

fn reported_log(id: TopicIdPartition, partition: &Partition) -> ReportedLog {
    // Read the epoch of the role first, not that of the image: the log can grow until the partition has applied the image.
    let (leader_epoch, log) = (partition.leader_epoch(), partition.log());
    let (end_offset, mut entries) = (log.log_end_offset(), log.epoch_entries());
    // After a crash, the log may start with deleted records again. The leader epochs still start after them.
    let first_epoch_start = entries.first().map_or(0, |first| first.start_offset);
    let start_offset = log.log_start_offset().max(first_epoch_start);
    entries.retain(|entry| entry.start_offset < end_offset || start_offset >= end_offset);
    let latest = entries.iter().skip(entries.len().saturating_sub(EPOCHS_MAX));
    let epochs = latest.map(|entry| ReportedEpoch {
        epoch: entry.epoch,
        start_offset: entry.start_offset,
    });
    ReportedLog {
        topic_id: id.topic_id,
        partition: id.partition,
        leader_epoch,
        start_offset,
        end_offset,
        epochs: epochs.collect(),
    }
}

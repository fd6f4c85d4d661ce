//! Eligible leaders of offline partitions during a change of `min.insync.replicas`
//! (`docs/developing/repair.md`).
//!
//! The eligible leader replicas (ELR, KIP-966) of a partition are outside its ISR, but have all
//! committed records, and can therefore be elected without data loss.
//!
//! A change of `min.insync.replicas` writes a ClearElrRecord. With a lower minimum, a leader could
//! commit records that the members of the ELR lack, so they must no longer be eligible.
//!
//! That record also clears the ELR and the last known leader of offline partitions. In Apache
//! Kafka, such a partition then stays offline when its brokers return, until an unclean election.
//! But a partition without a leader commits nothing, so its ELR is still valid. This controller
//! therefore writes both fields back after the ClearElrRecord.

use super::{Controller, Draft};
use crate::image::{Image, Partition};
use crate::records::{PartitionChangeRecord, Record};

impl Controller {
    /// Adds the records that restore the ELR and the last known leader of each offline partition
    /// after a ClearElrRecord in `records`.
    pub(super) fn keep_eligible_leaders(&self, before: &Image, records: &mut Vec<Record>) {
        let clears_elrs = records
            .iter()
            .any(|record| matches!(record, Record::ClearElr(_)));
        if !clears_elrs {
            return;
        }

        // Apply the records to a copy of the image, to see what they clear. If they contradict the
        // image, they cannot take effect, and there is nothing to restore.
        let mut draft = Draft::new(before);
        if draft.extend(records.clone()).is_err() {
            return;
        }
        let after = &draft.image;
        let rules = self.rules(after);

        for topic in before.topics.offline_or_reassigning() {
            let min_isr = rules.for_topic(after, topic).min_isr;
            for (index, partition) in &topic.partitions {
                let is_cleared = after.partition(&topic.name, *index).is_some_and(|cleared| {
                    cleared.elr != partition.elr
                        || cleared.last_known_elr != partition.last_known_elr
                });
                if partition.has_leader() || !is_cleared {
                    continue;
                }

                let record = PartitionChangeRecord {
                    topic_id: topic.id,
                    partition_id: *index,
                    eligible_leader_replicas: Some(restored_elr(partition, min_isr)),
                    last_known_elr: Some(partition.last_known_elr.clone()),
                    ..PartitionChangeRecord::default()
                };
                records.push(record.into());
            }
        }
    }
}

/// Returns the ELR of an offline partition under the new `min_isr`.
///
/// With a minimum of 1, the next leader commits records alone. Its election does not remove the
/// other members from the ELR, also in Apache Kafka, so they would stay eligible although they lack
/// the newly committed records. Only one member is therefore restored, preferably the last known
/// leader.
fn restored_elr(partition: &Partition, min_isr: usize) -> Vec<i32> {
    let mut elr = partition.elr.clone();
    if min_isr <= 1 {
        // `false` sorts first, so this moves the last known leader to the front.
        elr.sort_by_key(|id| !partition.last_known_elr.contains(id));
        elr.truncate(1);
    }
    elr
}

#[cfg(test)]
mod tests {
    use ottla_base::Uuid;
    use ottla_config::alter::{Change, Op};

    use super::*;
    use crate::controller::AlterOptions;
    use crate::controller::configs::MIN_ISR;
    use crate::controller::tests::{config, elr_cluster};
    use crate::image::ConfigResource;
    use crate::records::{PartitionRecord, TopicRecord};

    /// Returns the ELRs and last known leaders of an offline and an online partition after the
    /// change.
    fn change_min_isr(resource: ConfigResource, min_isr: &str) -> Vec<(Vec<i32>, Vec<i32>)> {
        let mut draft = Draft::new(&elr_cluster(&[(1, true), (2, true), (3, false)]));
        let name = "t".to_owned();
        let topic_id = Uuid::from_u128(1000);
        draft.push(TopicRecord { name, topic_id }).unwrap();
        for (partition_id, leader, isr, last_leader) in
            [(0, -1, vec![], vec![2]), (1, 3, vec![3], vec![])]
        {
            let partition = PartitionRecord {
                partition_id,
                topic_id,
                replicas: vec![1, 2, 3],
                isr,
                leader,
                eligible_leader_replicas: Some(vec![1, 2]),
                last_known_elr: Some(last_leader),
                ..PartitionRecord::default()
            };
            draft.push(partition).unwrap();
        }

        let change = Change {
            key: MIN_ISR.into(),
            op: Op::Set,
            value: Some(min_isr.into()),
        };
        let changes = [(resource, vec![change])];
        let options = AlterOptions::default();
        let outcome = Controller::new(config(), 1).incremental_alter_configs(
            &draft.image,
            &changes,
            &options,
        );
        draft.extend(outcome.records).unwrap();

        let partitions = draft.image.topics.by_name("t").unwrap().partitions.values();
        partitions
            .map(|partition| (partition.elr.clone(), partition.last_known_elr.clone()))
            .collect()
    }

    #[test]
    fn offline_partitions_keep_their_eligible_leaders() {
        for resource in [
            ConfigResource::cluster_default(),
            ConfigResource::topic("t"),
        ] {
            let online = (vec![], vec![]);
            assert_eq!(
                change_min_isr(resource.clone(), "2"),
                [(vec![1, 2], vec![2]), online.clone()]
            );
            assert_eq!(change_min_isr(resource, "1"), [(vec![2], vec![2]), online]);
        }
    }
}

//! Counter of unclean leader elections, which can lose acknowledged records. Operators should be
//! alerted on the first one.

use std::sync::atomic::{AtomicU64, Ordering};

use ottla_metadata::image::Partition;
use ottla_metadata::image::topics::NO_LEADER;
use ottla_metadata::{Delta, Image};

/// Number of unclean elections since this node started to follow the metadata log.
#[derive(Debug, Default)]
pub struct UncleanElections(AtomicU64);

impl UncleanElections {
    /// Counts the unclean elections between two metadata images.
    pub(super) fn count_elections(&self, before: &Image, after: &Image, delta: &Delta) {
        let changes = changed_partitions(before, after, delta);
        let unclean = changes.filter(|(old, new)| is_unclean(old, new)).count();
        self.0.fetch_add(unclean as u64, Ordering::Relaxed);
    }

    pub fn count(&self) -> u64 {
        self.0.load(Ordering::Relaxed)
    }
}

/// Returns the old and the new state of each changed partition that both images contain.
pub(super) fn changed_partitions<'a>(
    before: &'a Image,
    after: &'a Image,
    delta: &'a Delta,
) -> impl Iterator<Item = (&'a Partition, &'a Partition)> {
    delta.topics.iter().flat_map(move |(id, changed)| {
        let topics = before.topics.by_id(*id).zip(after.topics.by_id(*id));
        changed.partitions.iter().filter_map(move |index| {
            let (old, new) = topics?;
            Some((&**old.partitions.get(index)?, &**new.partitions.get(index)?))
        })
    })
}

/// Returns whether the new leader may lack committed records: it was neither in the ISR nor an
/// eligible leader replica (KIP-966).
fn is_unclean(old: &Partition, new: &Partition) -> bool {
    let is_elected = new.leader != NO_LEADER && new.leader_epoch != old.leader_epoch;
    is_elected && !old.isr.contains(&new.leader) && !old.elr.contains(&new.leader)
}

#[cfg(test)]
mod tests {
    use ottla_base::Uuid;
    use ottla_metadata::records::{PartitionChangeRecord, PartitionRecord, Record, TopicRecord};

    use super::*;

    const TOPIC: Uuid = Uuid::from_u128(7);

    #[test]
    fn only_unclean_elections_are_counted() {
        let elections = UncleanElections::default();
        let mut image = Image::empty();
        let mut apply = |record: Record| {
            let before = image.clone();
            let mut delta = Delta::default();
            image.apply(&record, image.offset + 1, &mut delta).unwrap();
            elections.count_elections(&before, &image, &delta);
            elections.count()
        };

        let topic = TopicRecord {
            name: "t".into(),
            topic_id: TOPIC,
        };
        apply(Record::Topic(topic));
        let partition = PartitionRecord {
            topic_id: TOPIC,
            replicas: vec![1, 2, 3],
            isr: vec![1, 2],
            leader: 1,
            ..PartitionRecord::default()
        };
        assert_eq!(apply(Record::Partition(partition)), 0);

        let change = |leader, isr: &[i32]| {
            Record::PartitionChange(PartitionChangeRecord {
                topic_id: TOPIC,
                leader,
                isr: Some(isr.to_vec()),
                ..PartitionChangeRecord::default()
            })
        };
        assert_eq!(apply(change(2, &[2])), 0);
        assert_eq!(apply(change(NO_LEADER, &[2])), 0);
        assert_eq!(apply(change(3, &[3])), 1);
        assert_eq!(apply(change(3, &[3, 1])), 1);
    }
}

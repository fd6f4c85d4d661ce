//! Index of the replicas of a topic, with which the controller finds the partitions of one broker.
//!
//! A search still reads all entries of the topic, but they are contiguous, whereas the state of a
//! partition costs two cache misses. A map from brokers to partitions would need several times the
//! memory on every node.

use std::sync::Arc;

use imbl::OrdMap;

use super::Partition;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Replica {
    partition: i32,
    broker_id: i32,
}

/// The replicas of one topic.
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct ReplicaIndex {
    /// Sorted and without duplicates. Images share the entries until an assignment changes.
    entries: Arc<Vec<Replica>>,
}

impl ReplicaIndex {
    /// Returns the partitions of a broker in ascending order.
    pub fn partitions_on(&self, broker_id: i32) -> impl Iterator<Item = i32> {
        self.entries
            .iter()
            .filter(move |replica| replica.broker_id == broker_id)
            .map(|replica| replica.partition)
    }

    /// Replaces the entries of a partition, and updates `counts`. If the number of its entries
    /// changes, all later entries are moved, which copies up to 240 KB in a topic with 10,000
    /// partitions.
    pub fn update(&mut self, partition: i32, state: &Partition, counts: &mut ReplicaCounts) {
        // The records do not guarantee that the members of the ISR and the ELR are replicas. Index
        // them too, so that the controller finds every partition from which it has to remove a
        // broker.
        let brokers = state.replicas.iter().chain(&state.isr).chain(&state.elr);
        let mut new = Vec::from_iter(brokers.map(|&broker_id| Replica {
            partition,
            broker_id,
        }));
        new.sort_unstable();
        new.dedup();

        // The entries are sorted by partition first, so those of this partition are adjacent.
        let entries = &self.entries;
        let start = entries.partition_point(|replica| replica.partition < partition);
        let end = entries.partition_point(|replica| replica.partition <= partition);
        let old = entries.get(start..end).unwrap_or_default();
        // Most changes affect only the leader or the ISR. They must not copy the shared entries.
        if old == new {
            return;
        }

        counts.add(old, -1);
        counts.add(&new, 1);
        Arc::make_mut(&mut self.entries).splice(start..end, new);
    }
}

/// Number of replicas of all topics, for each broker that has any.
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct ReplicaCounts {
    by_broker: OrdMap<i32, usize>,
}

impl ReplicaCounts {
    pub fn get(&self, broker_id: i32) -> usize {
        self.by_broker.get(&broker_id).copied().unwrap_or(0)
    }

    pub fn broker_count(&self) -> usize {
        self.by_broker.len()
    }

    pub fn remove_topic(&mut self, topic: &ReplicaIndex) {
        self.add(&topic.entries, -1);
    }

    /// Adds `change` to the count of the broker of each replica.
    fn add(&mut self, replicas: &[Replica], change: isize) {
        for Replica { broker_id, .. } in replicas {
            match self.get(*broker_id).saturating_add_signed(change) {
                0 => self.by_broker.remove(broker_id),
                count => self.by_broker.insert(*broker_id, count),
            };
        }
    }
}

#[cfg(test)]
mod tests {
    use ottla_base::Uuid;

    use crate::controller::Random;
    use crate::records::{
        ClearElrRecord, PartitionChangeRecord, PartitionRecord, RemoveTopicRecord, TopicRecord,
    };
    use crate::{Delta, Image, Record};

    const BROKERS: [i32; 6] = [0, 1, 2, 3, 4, 5];

    /// Returns a record for one of two topics with up to six partitions. It may be invalid, for
    /// example because its topic does not exist.
    fn random_record(random: &mut Random, step: usize) -> Record {
        let mut numbers = [0_i32, 1, 2, 3, 4, 5];
        random.shuffle(&mut numbers);
        let topic = numbers[0].unsigned_abs() % 2;
        let partition_id = numbers[1];
        let name = topic.to_string();
        let topic_id = Uuid::from_u128(topic.into());

        // The ISR and the ELR contain brokers that are not replicas, which the index must list too.
        let mut ids = BROKERS;
        random.shuffle(&mut ids);
        let replicas = ids[..3].to_vec();
        let isr = ids[2..4].to_vec();
        let elr = ids[5..].to_vec();

        // Each cycle of 50 steps removes a topic, creates topics, adds partitions and changes them.
        match step % 50 {
            0 => RemoveTopicRecord { topic_id }.into(),
            1..4 => TopicRecord { name, topic_id }.into(),
            4..20 => PartitionRecord {
                topic_id,
                partition_id,
                replicas,
                isr,
                ..PartitionRecord::default()
            }
            .into(),
            20..49 => PartitionChangeRecord {
                topic_id,
                partition_id,
                replicas: step.is_multiple_of(2).then_some(replicas),
                eligible_leader_replicas: Some(elr),
                ..PartitionChangeRecord::default()
            }
            .into(),
            _ => ClearElrRecord::default().into(),
        }
    }

    /// Compares the index and the count of one broker with a scan of all partitions.
    fn assert_matches_scan(image: &Image, broker_id: i32, last_record: &Record) {
        let mut count = 0;
        for topic in image.topics.iter() {
            let mut scanned = Vec::from_iter(&topic.partitions);
            scanned.retain(|(_, state)| {
                state.replicas.contains(&broker_id)
                    || state.isr.contains(&broker_id)
                    || state.elr.contains(&broker_id)
            });

            let indexed = Vec::from_iter(topic.partitions_on(broker_id));
            assert_eq!(indexed, scanned, "{last_record:?}");
            count += scanned.len();
        }
        assert_eq!(
            image.topics.replica_count(broker_id),
            count,
            "{last_record:?}"
        );
    }

    #[test]
    fn the_index_and_the_counts_agree_with_a_scan() {
        let mut image = Image::empty();
        let mut random = Random::new(1);
        let mut applied = 0;

        for step in 0..1000 {
            let record = random_record(&mut random, step);
            let result = image.apply(&record, 1, &mut Delta::default());
            if result.is_ok() {
                applied += 1;
            }

            for broker_id in BROKERS {
                assert_matches_scan(&image, broker_id, &record);
            }
        }

        assert!(applied > 500, "only {applied} records were valid");
    }
}

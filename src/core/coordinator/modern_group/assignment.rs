//! Sets of partitions: owned partitions with the epoch in which they were assigned, and target
//! partitions without an epoch.

use std::collections::{BTreeMap, BTreeSet};

use ottla_base::Uuid;

use crate::records::{AssignedPartitions, TopicIdPartitions};

/// Partitions by topic. Topics without partitions are omitted.
pub type Partitions = BTreeMap<Uuid, BTreeSet<i32>>;

/// Partitions by topic, each with the member epoch in which it was assigned.
pub type Owned = BTreeMap<Uuid, BTreeMap<i32, i32>>;

pub fn contains(owned: &Owned, topic: Uuid, partition: i32) -> bool {
    epoch_of(owned, topic, partition).is_some()
}

/// Returns the member epoch in which the partition was assigned, if it is owned.
pub fn epoch_of(owned: &Owned, topic: Uuid, partition: i32) -> Option<i32> {
    owned.get(&topic)?.get(&partition).copied()
}

pub fn insert(owned: &mut Owned, topic: Uuid, partition: i32, epoch: i32) {
    owned.entry(topic).or_default().insert(partition, epoch);
}

/// Adds the partitions of `other`. For a partition in both sets, the epoch of `other` applies.
pub fn merge(owned: &mut Owned, other: &Owned) {
    for (topic, partition, epoch) in iter(other) {
        insert(owned, topic, partition, epoch);
    }
}

/// Iterates over the topic id, the partition and the epoch of each owned partition.
pub fn iter(owned: &Owned) -> impl Iterator<Item = (Uuid, i32, i32)> + '_ {
    owned.iter().flat_map(|(topic, partitions)| {
        partitions
            .iter()
            .map(move |(partition, epoch)| (*topic, *partition, *epoch))
    })
}

/// Iterates over the topic id and the partition of each partition.
pub fn pairs(partitions: &Partitions) -> impl Iterator<Item = (Uuid, i32)> + '_ {
    partitions
        .iter()
        .flat_map(|(topic, partitions)| partitions.iter().map(|partition| (*topic, *partition)))
}

/// Returns the union of several sets, without the epochs.
pub fn partitions(sets: &[&Owned]) -> Partitions {
    let mut union = Partitions::new();
    for (topic, partition, _) in sets.iter().flat_map(|owned| iter(owned)) {
        union.entry(topic).or_default().insert(partition);
    }
    union
}

/// Returns the same partitions, all with the given epoch.
pub fn reset_epochs(owned: &Owned, epoch: i32) -> Owned {
    let mut updated = Owned::new();
    for (topic, partition, _) in iter(owned) {
        insert(&mut updated, topic, partition, epoch);
    }
    updated
}

/// Returns the partitions as owned partitions that were assigned in the given epoch.
pub fn to_owned_in_epoch(partitions: &Partitions, epoch: i32) -> Owned {
    let mut owned = Owned::new();
    for (topic, partitions) in partitions {
        let epochs = partitions.iter().map(|partition| (*partition, epoch));
        owned.insert(*topic, epochs.collect());
    }
    owned
}

/// Converts owned partitions for the record of a current assignment.
pub fn owned_to_record(owned: &Owned) -> Vec<AssignedPartitions> {
    let topic = |(topic_id, partitions): (&Uuid, &BTreeMap<i32, i32>)| AssignedPartitions {
        topic_id: *topic_id,
        partitions: partitions.keys().copied().collect(),
        assignment_epochs: Some(partitions.values().copied().collect()),
    };
    owned.iter().map(topic).collect()
}

/// Restores owned partitions from a record. Records of older releases have no epoch per partition;
/// the member epoch is used instead, or 0 for a static member that has left temporarily.
pub fn owned_from_record(topics: Vec<AssignedPartitions>, member_epoch: i32) -> Owned {
    let mut owned = Owned::new();
    for topic in topics {
        let epochs = match topic.assignment_epochs {
            Some(epochs) if epochs.len() == topic.partitions.len() => epochs,
            _ => vec![member_epoch.max(0); topic.partitions.len()],
        };

        for (partition, epoch) in topic.partitions.into_iter().zip(epochs) {
            insert(&mut owned, topic.topic_id, partition, epoch);
        }
    }
    owned
}

/// Converts partitions for the record of a target assignment.
pub fn to_record(partitions: &Partitions) -> Vec<TopicIdPartitions> {
    let topic = |(topic_id, partitions): (&Uuid, &BTreeSet<i32>)| TopicIdPartitions {
        topic_id: *topic_id,
        partitions: partitions.iter().copied().collect(),
    };
    partitions.iter().map(topic).collect()
}

/// Restores partitions from the record of a target assignment.
pub fn from_record(topics: Vec<TopicIdPartitions>) -> Partitions {
    let mut partitions = Partitions::new();
    for topic in topics {
        partitions
            .entry(topic.topic_id)
            .or_default()
            .extend(topic.partitions);
    }

    partitions.retain(|_, partitions| !partitions.is_empty());
    partitions
}

//! Merges the partitions of a Fetch request into a list without duplicates.
//!
//! A partition keeps the position of its first entry, and gets the parameters of its last one, such
//! as the fetch offset. New partitions are added at the end of the list.

use std::collections::HashMap;
use std::collections::hash_map::Entry;

use kafka_protocol::protocol::StrBytes;
use ottla_wire::messages::FetchPartition;
use ottla_wire::{PartitionKey, TopicKey};

/// Up to this number of changed partitions, searching the list for each is faster than hashing all
/// partitions.
pub(super) const SEARCHED_MAX: usize = 16;

/// Merges `changes` into `partitions`. The list does not refer to the buffer of the request
/// afterwards, so a session can store it.
pub(super) fn merge(partitions: &mut Vec<FetchPartition>, changes: Vec<FetchPartition>) {
    if changes.len() <= SEARCHED_MAX {
        merge_by_searching(partitions, changes);
    } else {
        merge_by_hashing(partitions, changes);
    }
}

fn merge_by_searching(partitions: &mut Vec<FetchPartition>, changes: Vec<FetchPartition>) {
    for change in changes {
        let position = partitions.iter().position(|known| known.key == change.key);
        match position {
            Some(position) => replace_parameters(&mut partitions[position], change),
            None => push_with_copied_name(partitions, change),
        }
    }
}

fn merge_by_hashing(partitions: &mut Vec<FetchPartition>, changes: Vec<FetchPartition>) {
    let mut positions: HashMap<PartitionKey, usize> = partitions
        .iter()
        .enumerate()
        .map(|(position, partition)| (partition.key.clone(), position))
        .collect();

    for change in changes {
        match positions.entry(change.key.clone()) {
            Entry::Occupied(known) => replace_parameters(&mut partitions[*known.get()], change),
            Entry::Vacant(new) => {
                new.insert(partitions.len());
                push_with_copied_name(partitions, change);
            }
        }
    }
}

/// Removes the duplicates from a request that has an overlong topic name. [`merge`] would hash that
/// name once for each partition, whereas this function hashes it once for each topic entry.
///
/// Such a request gets no session, so the names are not copied.
#[cold]
pub(super) fn merge_with_long_names(requested: &[FetchPartition]) -> Vec<FetchPartition> {
    let mut merged: Vec<FetchPartition> = Vec::new();
    let mut positions_by_topic: HashMap<TopicKey, HashMap<i32, usize>> = HashMap::new();

    for topic_entry in requested.chunk_by(|one, next| one.key.topic == next.key.topic) {
        let topic = topic_entry[0].key.topic.clone();
        let positions = positions_by_topic.entry(topic).or_default();

        for partition in topic_entry.iter().cloned() {
            match positions.entry(partition.key.index) {
                Entry::Occupied(known) => replace_parameters(&mut merged[*known.get()], partition),
                Entry::Vacant(new) => {
                    new.insert(merged.len());
                    merged.push(partition);
                }
            }
        }
    }

    merged
}

/// Replaces everything except the key. The keys are equal, but the topic name in `change` may
/// point into the request buffer, which the session must not keep alive.
#[inline]
fn replace_parameters(existing: &mut FetchPartition, change: FetchPartition) {
    let key = existing.key.clone();
    *existing = FetchPartition { key, ..change };
}

/// Adds a partition with a copy of its topic name. A session outlives the request, and a reference
/// to the name would keep the whole request or its read buffer in memory. Adjacent partitions of
/// the same topic share a copy.
fn push_with_copied_name(partitions: &mut Vec<FetchPartition>, mut partition: FetchPartition) {
    if let TopicKey::Name(name) = &partition.key.topic {
        partition.key.topic = match partitions.last() {
            Some(last) if last.key.topic == partition.key.topic => last.key.topic.clone(),
            _ => TopicKey::Name(StrBytes::from_string(name.to_string())),
        };
    }
    partitions.push(partition);
}

//! Removes the duplicates from the partitions of a full fetch.

use std::collections::HashMap;

use ottla_wire::TopicKey;
use ottla_wire::messages::FetchPartition;

/// An entry of a request. Sorting these brings duplicates together, in the order of the request.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Entry {
    /// A number for the topic, and the index of the partition.
    partition: (usize, i32),
    position: usize,
}

/// Keeps the first entry of each partition, with the parameters of its last one.
pub(super) fn remove_duplicates(partitions: &mut Vec<FetchPartition>) {
    if partitions.len() <= 1 {
        return;
    }

    // Clients list the partitions almost in order, so sorting costs less than hashing each of them.
    let mut entries = entries_of(partitions);
    entries.sort();

    let mut removed_positions = Vec::new();
    for duplicates in entries.chunk_by(|one, next| one.partition == next.partition) {
        if let [first, .., last] = duplicates {
            partitions.swap(first.position, last.position);
            removed_positions.extend(duplicates[1..].iter().map(|entry| entry.position));
        }
    }
    if removed_positions.is_empty() {
        return;
    }

    removed_positions.sort_unstable();
    let mut is_kept = (0..).map(|position| removed_positions.binary_search(&position).is_err());
    partitions.retain(|_| is_kept.next() == Some(true));
}

/// A topic name may have 32 KiB, so it is hashed only once for all adjacent partitions.
fn entries_of(partitions: &[FetchPartition]) -> Vec<Entry> {
    let mut topic_numbers: HashMap<&TopicKey, usize> = HashMap::new();
    let mut entries = Vec::with_capacity(partitions.len());

    for adjacent in partitions.chunk_by(|one, next| one.key.topic == next.key.topic) {
        let unused_number = topic_numbers.len();
        let topic = &adjacent[0].key.topic;
        let topic_number = *topic_numbers.entry(topic).or_insert(unused_number);

        for partition in adjacent {
            entries.push(Entry {
                partition: (topic_number, partition.key.index),
                position: entries.len(),
            });
        }
    }
    entries
}

#[cfg(test)]
mod tests {
    use ottla_base::Uuid;
    use ottla_wire::PartitionKey;

    use super::*;

    fn partitions(entries: &[(u128, i32, i64)]) -> Vec<FetchPartition> {
        let partition = |&(topic, index, offset)| {
            let topic = TopicKey::Id(Uuid::from_u128(topic));
            FetchPartition::new(PartitionKey { topic, index }, offset, 0)
        };
        entries.iter().map(partition).collect()
    }

    #[test]
    fn a_partition_keeps_its_first_position_and_its_last_offset() {
        let mut requested = partitions(&[
            (2, 1, 10),
            (2, 0, 11),
            (1, 1, 12),
            (2, 1, 13),
            (1, 0, 14),
            (1, 1, 15),
            (2, 1, 16),
        ]);

        remove_duplicates(&mut requested);
        let expected = partitions(&[(2, 1, 16), (2, 0, 11), (1, 1, 15), (1, 0, 14)]);
        assert_eq!(requested, expected);
    }
}

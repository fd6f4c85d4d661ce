//! Produce requests with several entries for one partition. Client libraries do not send them.
//!
//! As in Kafka, only the last well-formed entry is validated and appended, and the response has one
//! result for the partition. That result is the error of the last malformed entry if there is one,
//! even if a batch was appended.

use std::collections::HashMap;
use std::collections::hash_map::Entry;
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::mem;

use ottla_base::ErrorCode;
use ottla_wire::TopicKey;
use smallvec::SmallVec;

use super::produce::Produce;
use super::produce_partition::{Failure, ProducePartition, State};

/// Whether an earlier entry of the request has named the same partition.
enum Occurrence {
    First,
    /// `position` is that of the partition in the list without repetitions.
    Repeated {
        position: usize,
    },
}

impl Produce {
    /// Leaves one entry for each partition. Must be called before the first batch is verified or
    /// appended.
    pub fn merge_repetitions(&mut self) {
        if self.partitions.len() > 1 && may_have_repetitions(&self.partitions) {
            self.keep_last_entries();
        }
    }

    #[cold]
    fn keep_last_entries(&mut self) {
        let entries = mem::take(&mut self.partitions);
        let occurrences = occurrences(&entries);

        for (entry, occurrence) in entries.into_iter().zip(occurrences) {
            match occurrence {
                Occurrence::First => self.partitions.push(entry),
                Occurrence::Repeated { position } => self.merge_repetition(position, entry),
            }
        }
    }

    /// Merges a later entry of the partition at `position` with the one that is there.
    fn merge_repetition(&mut self, position: usize, later: ProducePartition) {
        let state = match later.state {
            // A malformed entry does not replace an earlier one, but its error is reported.
            State::Failed(failure) if is_malformed(&failure) => {
                self.malformed_repetitions.insert(position, failure);
                return;
            }
            state => state,
        };

        let merged = &mut self.partitions[position];
        merged.summary = later.summary;
        let replaced = mem::replace(&mut merged.state, state);

        // The replaced entry can be malformed only if it was the first one of the partition. Any
        // error that is already stored is therefore from a later entry, and takes precedence.
        if let State::Failed(first_failure) = replaced
            && is_malformed(&first_failure)
        {
            self.malformed_repetitions
                .entry(position)
                .or_insert(first_failure);
        }
    }

    /// Replaces the result of each partition that also had a malformed entry.
    pub fn report_malformed_repetitions(&mut self) {
        while let Some((position, failure)) = self.malformed_repetitions.pop_first() {
            if let Some(partition) = self.partitions.get_mut(position) {
                partition.state = State::Failed(failure);
            }
        }
    }
}

/// Returns false if all entries name different partitions. Compares 64-bit fingerprints of topic
/// and index, which is cheaper than a map. A collision only causes an unnecessary merge.
fn may_have_repetitions(entries: &[ProducePartition]) -> bool {
    let hasher = BuildHasherDefault::<DefaultHasher>::default();
    let mut fingerprints = SmallVec::<u64, 64>::with_capacity(entries.len());

    for topic in entries.chunk_by(|one, next| one.topic == next.topic) {
        let topic_hash = hasher.hash_one(&topic[0].topic);
        let indexes = topic
            .iter()
            .map(|entry| u64::from(entry.index.cast_unsigned()));
        fingerprints.extend(indexes.map(|index| topic_hash.wrapping_add(index)));
    }

    fingerprints.sort_unstable();
    fingerprints.windows(2).any(|pair| pair[0] == pair[1])
}

/// Returns for each entry whether it is the first one of its partition.
fn occurrences(entries: &[ProducePartition]) -> Vec<Occurrence> {
    let mut positions_by_topic: HashMap<TopicKey, HashMap<i32, usize>> = HashMap::new();
    let mut partition_count = 0;
    let mut occurrences = Vec::with_capacity(entries.len());

    // A topic name may be long, so it is not hashed for each partition.
    for topic_entries in entries.chunk_by(|one, next| one.topic == next.topic) {
        let topic = topic_entries[0].topic.clone();
        let positions = positions_by_topic.entry(topic).or_default();

        for entry in topic_entries {
            match positions.entry(entry.index) {
                Entry::Vacant(new) => {
                    new.insert(partition_count);
                    partition_count += 1;
                    occurrences.push(Occurrence::First);
                }
                Entry::Occupied(known) => {
                    let position = *known.get();
                    occurrences.push(Occurrence::Repeated { position });
                }
            }
        }
    }

    occurrences
}

/// Returns whether the entry was rejected because it is not exactly one batch that the request
/// version supports.
fn is_malformed(failure: &Failure) -> bool {
    matches!(
        failure.code,
        ErrorCode::InvalidRecord
            | ErrorCode::CorruptMessage
            | ErrorCode::UnsupportedCompressionType
    )
}

//! Produce requests with several entries for one partition. Client libraries do not send them.
//!
//! As in Kafka, only the last well-formed entry is validated and appended, and the response has one
//! result for the partition. That result is the error of the last malformed entry if there is one,
//! even if a batch was appended.

use std::collections::HashMap;
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::mem;

use ottla_base::ErrorCode;
use ottla_wire::TopicKey;
use smallvec::SmallVec;

use super::produce::Produce;
use super::produce_partition::{Failure, ProducePartition, State};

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
        let positions = merged_positions(&entries);

        for (entry, position) in entries.into_iter().zip(positions) {
            // Positions are assigned in request order, so the first entry of a partition has the
            // position just past the end.
            if position == self.partitions.len() {
                self.partitions.push(entry);
            } else {
                self.merge_repetition(position, entry);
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

        // The first entry of a partition is kept even if it is malformed. Its error must still be
        // reported, unless a later malformed entry has already stored its own.
        if let State::Failed(failure) = replaced
            && is_malformed(&failure)
        {
            self.malformed_repetitions
                .entry(position)
                .or_insert(failure);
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
    let mut fingerprints = SmallVec::<[u64; 64]>::with_capacity(entries.len());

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

/// Returns for each entry the position of its partition among the distinct partitions, in request
/// order.
fn merged_positions(entries: &[ProducePartition]) -> Vec<usize> {
    let mut by_topic: HashMap<TopicKey, HashMap<i32, usize>> = HashMap::new();
    let mut distinct = 0;
    let mut positions = Vec::with_capacity(entries.len());

    // A topic name may be long, so it is not hashed for each partition.
    for topic in entries.chunk_by(|one, next| one.topic == next.topic) {
        let by_index = by_topic.entry(topic[0].topic.clone()).or_default();
        for entry in topic {
            let position = *by_index.entry(entry.index).or_insert(distinct);
            let is_first_entry = position == distinct;
            if is_first_entry {
                distinct += 1;
            }
            positions.push(position);
        }
    }

    positions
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

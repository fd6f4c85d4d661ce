//! Chooses the partition of a record, as Kafka's clients do.

use std::hash::{BuildHasher as _, RandomState};

pub use ottla_base::key_hash::partition_of_key;

/// Partition for records without a key. It changes after about a batch of data, so that batches are
/// large.
pub(super) struct StickyPartition {
    current: usize,
    /// Size of the records that have gone to `current`.
    bytes: usize,
}

impl StickyPartition {
    /// Starts with a random partition, so that many short-lived producers use all partitions.
    pub fn new(partitions: usize) -> Self {
        // Each `RandomState` has random keys, so hashing a constant yields a random number.
        let random = RandomState::new().hash_one(0) as usize;
        Self {
            current: random % partitions.max(1),
            bytes: 0,
        }
    }

    /// Returns the partition for a record of `bytes`. Moves on to the next partition once the
    /// current one has received `batch_bytes`.
    pub fn next(&mut self, bytes: usize, batch_bytes: usize, partitions: usize) -> usize {
        if self.bytes >= batch_bytes {
            self.current = (self.current + 1) % partitions.max(1);
            self.bytes = 0;
        }

        self.bytes += bytes;

        // The topic may have been recreated with fewer partitions since `current` was chosen.
        self.current % partitions.max(1)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn records_without_a_key_stay_with_a_partition_for_a_batch() {
        let mut sticky = StickyPartition {
            current: 1,
            bytes: 0,
        };
        let chosen: Vec<usize> = (0..7).map(|_| sticky.next(50, 100, 3)).collect();
        assert_eq!(chosen, [1, 1, 2, 2, 0, 0, 1]);
    }
}

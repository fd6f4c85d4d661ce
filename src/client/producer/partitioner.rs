//! Chooses the partition of a record, as Kafka's clients do.

use std::hash::{BuildHasher as _, RandomState};

/// Returns the partition for a key. All clients must agree on it, so that records with the same key stay in order.
pub fn partition_of_key(key: &[u8], partitions: usize) -> i32 {
    let hash = murmur2(key) & 0x7fff_ffff;
    (hash as usize % partitions.max(1)) as i32
}

/// MurmurHash2 with the seed of Kafka's clients.
fn murmur2(data: &[u8]) -> u32 {
    const SEED: u32 = 0x9747_b28c;
    const FACTOR: u32 = 0x5bd1_e995;
    let mut hash = SEED ^ data.len() as u32;
    let (words, rest) = data.as_chunks::<4>();
    for word in words {
        let mut word = u32::from_le_bytes(*word).wrapping_mul(FACTOR);
        word ^= word >> 24;
        hash = hash.wrapping_mul(FACTOR) ^ word.wrapping_mul(FACTOR);
    }
    if !rest.is_empty() {
        for (position, byte) in rest.iter().enumerate() {
            hash ^= u32::from(*byte) << (8 * position);
        }
        hash = hash.wrapping_mul(FACTOR);
    }
    hash ^= hash >> 13;
    hash = hash.wrapping_mul(FACTOR);
    hash ^ (hash >> 15)
}

/// Partition for records without a key. It changes after about a batch of data, so that batches are large.
pub(super) struct StickyPartition {
    current: usize,
    bytes: usize,
}

impl StickyPartition {
    /// Starts with a random partition, so that many short-lived producers use all partitions.
    pub fn new(partitions: usize) -> Self {
        let random = RandomState::new().hash_one(0) as usize;
        Self {
            current: random % partitions.max(1),
            bytes: 0,
        }
    }

    /// Returns the partition for a record of `bytes`.
    pub fn next(&mut self, bytes: usize, batch_bytes: usize, partitions: usize) -> usize {
        if self.bytes >= batch_bytes {
            self.current = (self.current + 1) % partitions.max(1);
            self.bytes = 0;
        }
        self.bytes += bytes;
        self.current % partitions.max(1)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Values from the tests of Kafka's clients.
    #[test]
    fn hashes_are_those_of_kafka() {
        for (key, hash) in [
            ("21", -973932308_i32),
            ("foobar", -790332482),
            ("a-little-bit-long-string", -985981536),
            ("a-little-bit-longer-string", -1486304829),
            ("lkjh234lh9fiuh90y23oiuhsafujhadof229phr9h19h89h8", -58897971),
            ("abc", 479470107),
        ] {
            assert_eq!(murmur2(key.as_bytes()) as i32, hash, "{key}");
        }
    }

    #[test]
    fn records_without_a_key_stay_with_a_partition_for_a_batch() {
        let mut sticky = StickyPartition { current: 1, bytes: 0 };
        let chosen: Vec<usize> = (0..7).map(|_| sticky.next(50, 100, 3)).collect();
        assert_eq!(chosen, [1, 1, 2, 2, 0, 0, 1]);
    }
}

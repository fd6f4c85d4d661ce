//! Hashes of keys that must equal those of Apache Kafka and its clients.

/// Returns the partition for a key. All clients must agree on it, so that records with the same key
/// stay in order.
pub fn partition_of_key(key: &[u8], partitions: usize) -> i32 {
    // The Java client makes the hash positive by clearing its sign bit (`Utils.toPositive`).
    let hash = murmur2(key) & 0x7fff_ffff;
    (hash as usize % partitions.max(1)) as i32
}

/// Returns the result of Java's `String.hashCode`.
pub fn java_hash_code(text: &str) -> i32 {
    extend_java_hash_code(0, text)
}

/// Returns the hash code of a string that consists of a prefix with this hash code, and `text`.
pub fn extend_java_hash_code(prefix: i32, text: &str) -> i32 {
    text.encode_utf16().fold(prefix, |hash, unit| {
        hash.wrapping_mul(31).wrapping_add(i32::from(unit))
    })
}

/// Returns the sort key for the order in which Kafka's coordinators list groups and members.
///
/// They iterate over hash tables that use Fibonacci hashing: the slot of an id is given by the
/// highest bits of this product. Sorting by the product therefore gives the order of the slots for
/// any table size. Ids that share a slot may have another order in Kafka.
pub fn listing_order(id: &str) -> u64 {
    // 2^64 divided by the golden ratio.
    const GOLDEN_RATIO: u64 = 0x9e37_79b9_7f4a_7c15;
    i64::from(java_hash_code(id))
        .cast_unsigned()
        .wrapping_mul(GOLDEN_RATIO)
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ids_are_listed_in_the_order_of_kafka() {
        assert!(listing_order("grp-4") < listing_order("grp-1"));
        assert!(listing_order("member-2") < listing_order("member-1"));
    }

    #[test]
    fn hashes_are_those_of_kafka() {
        for (key, hash) in [
            ("21", -973932308_i32),
            ("foobar", -790332482),
            ("a-little-bit-long-string", -985981536),
            ("a-little-bit-longer-string", -1486304829),
            (
                "lkjh234lh9fiuh90y23oiuhsafujhadof229phr9h19h89h8",
                -58897971,
            ),
            ("abc", 479470107),
        ] {
            assert_eq!(murmur2(key.as_bytes()) as i32, hash, "{key}");
        }
    }
}

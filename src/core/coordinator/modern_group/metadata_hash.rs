//! Hash of the topic metadata on which the assignment of a group depends. If it changes, the group
//! epoch is incremented.
//!
//! The hash is stored with the group and must match the one that Kafka computes. Otherwise every
//! group would rebalance once when the partition moves between Kafka and Ottla.

use std::collections::BTreeSet;

use twox_hash::XxHash3_64;

use super::topics::{Topic, Topics};

/// First byte of the hashed layout.
const MAGIC: u8 = 0;

/// Returns the hash of the existing topics in the order of their names, or 0 if none exists.
pub fn of_topics<'a>(names: impl IntoIterator<Item = &'a str>, topics: &Topics) -> i64 {
    let names: BTreeSet<&str> = names.into_iter().collect();

    let mut bytes = Vec::new();
    for topic in names.into_iter().filter_map(|name| topics.by_name(name)) {
        bytes.extend_from_slice(&of_topic(topic).to_le_bytes());
    }

    if bytes.is_empty() {
        0
    } else {
        XxHash3_64::oneshot(&bytes).cast_signed()
    }
}

/// Hashes the id, the name, the partition count and the racks of a topic, in Kafka's layout.
fn of_topic(topic: &Topic) -> u64 {
    let mut bytes = vec![MAGIC];

    let (high_bits, low_bits) = topic.id.as_u64_pair();
    bytes.extend_from_slice(&high_bits.to_le_bytes());
    bytes.extend_from_slice(&low_bits.to_le_bytes());
    put_text(&mut bytes, &topic.name);
    put_count(&mut bytes, topic.partition_racks.len());

    for (partition, racks) in topic.partition_racks.iter().enumerate() {
        put_count(&mut bytes, partition);

        // The racks are sorted, so that the order of the replicas does not affect the hash.
        let mut racks: Vec<&String> = racks.iter().collect();
        racks.sort();
        for rack in racks {
            // In Kafka's layout, a rack has its length both before and after the text.
            put_count(&mut bytes, rack.encode_utf16().count());
            put_text(&mut bytes, rack);
        }
    }

    XxHash3_64::oneshot(&bytes)
}

/// Appends the text as UTF-16, followed by its length, because Kafka hashes Java strings that way.
fn put_text(bytes: &mut Vec<u8>, text: &str) {
    for unit in text.encode_utf16() {
        bytes.extend_from_slice(&unit.to_le_bytes());
    }
    put_count(bytes, text.encode_utf16().count());
}

/// Appends a number as a 32-bit integer.
fn put_count(bytes: &mut Vec<u8>, count: usize) {
    let count = i32::try_from(count).unwrap_or(i32::MAX);
    bytes.extend_from_slice(&count.to_le_bytes());
}

#[cfg(test)]
mod tests {
    use ottla_base::Uuid;

    use super::*;

    /// Expected value: the hash that Kafka 4.3.1 wrote for the group `consumer-live` of the golden
    /// log.
    #[test]
    fn the_hash_is_that_of_kafka() {
        let topic = Topic {
            id: Uuid::from_u128(0x318d_db44_c506_46ff_984c_47af_d77a_26a9),
            name: "numbers".into(),
            partition_racks: vec![Vec::new(); 2],
        };
        let hash = of_topics(["numbers", "gone"], &Topics::new(1, [topic]));
        assert_eq!(hash.cast_unsigned(), 0x9843_259a_ab20_b183);
    }

    #[test]
    fn missing_topics_do_not_change_the_hash() {
        assert_eq!(of_topics(["t"], &Topics::default()), 0);
    }
}

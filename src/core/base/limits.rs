//! Limits that several modules share. Limits of a single module are defined there.

/// Maximum length of a topic name, as in Kafka's `Topic.validate`. With its suffix, the name of a
/// partition directory then fits into 255 bytes.
pub const TOPIC_NAME_LENGTH_MAX: usize = 249;
/// Maximum number of partitions in one CreateTopics or CreatePartitions request.
pub const PARTITIONS_PER_REQUEST_MAX: usize = 10_000;
/// Maximum decompressed size of a record batch, to protect against decompression bombs.
pub const DECOMPRESSED_BATCH_BYTES_MAX: usize = 256 << 20;
/// Maximum number of elements of an array in a message, as in Kafka. Byte fields and records are
/// not limited.
pub const ARRAY_ELEMENTS_MAX: usize = 1_000_000;
/// Maximum number of tagged fields of one struct, as in Kafka.
pub const TAGGED_FIELDS_MAX: u32 = 10_000;

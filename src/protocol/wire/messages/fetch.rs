//! Hand-written decoder for all versions of Fetch requests.
//!
//! Lengths in the request are not trusted: memory is allocated only for as many partitions as the
//! remaining bytes can contain.

use bytes::Bytes;
use kafka_protocol::protocol::StrBytes;
use ottla_base::Uuid;
use ottla_base::schema::SchemaError;

use super::fields::Fields;
use crate::{PartitionKey, RequestBody, TopicKey, WireError};

// The first version with each field.
const LOG_START_FROM: i16 = 5;
const SESSIONS_FROM: i16 = 7;
const LEADER_EPOCH_FROM: i16 = 9;
const RACK_FROM: i16 = 11;
/// First flexible version, and the first with the last fetched epoch.
const FLEXIBLE_FROM: i16 = 12;
const TOPIC_IDS_FROM: i16 = 13;
const REPLICA_STATE_FROM: i16 = 15;
const DIRECTORY_ID_FROM: i16 = 17;
const HIGH_WATERMARK_FROM: i16 = 18;

// Tagged fields of the request.
const CLUSTER_ID_TAG: u32 = 0;
const REPLICA_STATE_TAG: u32 = 1;

// Tagged fields of a partition.
const DIRECTORY_ID_TAG: u32 = 0;
const HIGH_WATERMARK_TAG: u32 = 1;

/// Minimum size of a partition in a request: its index, offset and maximum size.
const PARTITION_BYTES_MIN: usize = 16;
/// Size of a forgotten partition, which consists of its index.
const INDEX_BYTES: usize = 4;

/// A Fetch request of any version. Fields that the version lacks have their defaults.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FetchRequest {
    pub cluster_id: Option<StrBytes>,
    /// −1 for consumers.
    pub replica_id: i32,
    pub replica_epoch: i64,

    pub max_wait_ms: i32,
    pub min_bytes: i32,
    pub max_bytes: i32,
    pub isolation_level: i8,

    pub session_id: i32,
    pub session_epoch: i32,

    /// Whether the version identifies topics by id.
    pub uses_topic_ids: bool,
    /// In request order, grouped by topic.
    pub partitions: Vec<FetchPartition>,
    /// Partitions to remove from the fetch session.
    pub forgotten: Vec<PartitionKey>,
    pub rack_id: StrBytes,
}

/// A partition to fetch. Epochs and the log start offset are −1 if the request does not contain
/// them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FetchPartition {
    pub key: PartitionKey,
    pub current_leader_epoch: i32,
    pub fetch_offset: i64,
    pub last_fetched_epoch: i32,
    pub log_start_offset: i64,
    pub max_bytes: i32,
    /// Only replicas of the metadata log send this and the high watermark.
    pub replica_directory_id: Uuid,
    /// High watermark that the replica knows. `i64::MAX` if the request has none, so that the
    /// leader's is never higher and causes no early response (KIP-1166).
    pub high_watermark: i64,
}

impl Default for FetchRequest {
    fn default() -> Self {
        Self {
            cluster_id: None,
            replica_id: -1,
            replica_epoch: -1,
            max_wait_ms: 0,
            min_bytes: 0,
            max_bytes: i32::MAX,
            isolation_level: 0,
            session_id: 0,
            // With session id 0, this is a full fetch that opens no session (KIP-227).
            session_epoch: -1,
            uses_topic_ids: false,
            partitions: Vec::new(),
            forgotten: Vec::new(),
            rack_id: StrBytes::default(),
        }
    }
}

impl FetchRequest {
    pub fn is_from_follower(&self) -> bool {
        self.replica_id >= 0
    }
}

impl FetchPartition {
    pub fn new(key: PartitionKey, fetch_offset: i64, max_bytes: i32) -> Self {
        Self {
            key,
            current_leader_epoch: -1,
            fetch_offset,
            last_fetched_epoch: -1,
            log_start_offset: -1,
            max_bytes,
            replica_directory_id: Uuid::nil(),
            high_watermark: i64::MAX,
        }
    }
}

impl RequestBody for FetchRequest {
    const CHECKS_LENGTHS: bool = true;

    fn decode_body(version: i16, body: &mut Bytes) -> Result<Self, WireError> {
        let mut fields = Fields::new(body, version, version >= FLEXIBLE_FROM);
        fields.fetch_request(version).map_err(WireError::malformed)
    }
}

impl Fields<'_> {
    fn fetch_request(&mut self, version: i16) -> Result<FetchRequest, SchemaError> {
        let mut request = FetchRequest {
            uses_topic_ids: version >= TOPIC_IDS_FROM,
            ..FetchRequest::default()
        };

        // Later versions have the replica id in a tagged field (KIP-903).
        if version < REPLICA_STATE_FROM {
            request.replica_id = self.reader.i32()?;
        }
        request.max_wait_ms = self.reader.i32()?;
        request.min_bytes = self.reader.i32()?;
        request.max_bytes = self.reader.i32()?;
        request.isolation_level = self.reader.i8()?;
        if version >= SESSIONS_FROM {
            request.session_id = self.reader.i32()?;
            request.session_epoch = self.reader.i32()?;
        }

        for _ in 0..self.count()? {
            self.fetched_topic(version, &mut request.partitions)?;
        }
        if version >= SESSIONS_FROM {
            for _ in 0..self.count()? {
                self.forgotten_topic(&mut request.forgotten)?;
            }
        }
        if version >= RACK_FROM {
            request.rack_id = self.text()?;
        }

        self.request_tags(version, &mut request)?;
        Ok(request)
    }

    /// Reads a topic, and appends its partitions to `partitions`.
    fn fetched_topic(
        &mut self,
        version: i16,
        partitions: &mut Vec<FetchPartition>,
    ) -> Result<(), SchemaError> {
        let topic = self.topic_key(TOPIC_IDS_FROM)?;
        let count = self.bounded_count(partitions.len(), PARTITION_BYTES_MIN)?;
        partitions.reserve(count);

        for _ in 0..count {
            let partition = self.fetched_partition(version, topic.clone())?;
            partitions.push(partition);
        }

        self.skip_tags()
    }

    #[inline]
    fn fetched_partition(
        &mut self,
        version: i16,
        topic: TopicKey,
    ) -> Result<FetchPartition, SchemaError> {
        let index = self.reader.i32()?;
        let current_leader_epoch = if version >= LEADER_EPOCH_FROM {
            self.reader.i32()?
        } else {
            -1
        };
        let fetch_offset = self.reader.i64()?;
        let last_fetched_epoch = if version >= FLEXIBLE_FROM {
            self.reader.i32()?
        } else {
            -1
        };
        let log_start_offset = if version >= LOG_START_FROM {
            self.reader.i64()?
        } else {
            -1
        };
        let max_bytes = self.reader.i32()?;

        let mut partition = FetchPartition {
            current_leader_epoch,
            last_fetched_epoch,
            log_start_offset,
            ..FetchPartition::new(PartitionKey { topic, index }, fetch_offset, max_bytes)
        };
        self.partition_tags(version, &mut partition)?;
        Ok(partition)
    }

    /// Reads a topic of `forgotten_topics_data`, and appends its partitions to `forgotten`.
    fn forgotten_topic(&mut self, forgotten: &mut Vec<PartitionKey>) -> Result<(), SchemaError> {
        let topic = self.topic_key(TOPIC_IDS_FROM)?;
        let count = self.bounded_count(forgotten.len(), INDEX_BYTES)?;
        forgotten.reserve(count);

        for _ in 0..count {
            let topic = topic.clone();
            let index = self.reader.i32()?;
            forgotten.push(PartitionKey { topic, index });
        }

        self.skip_tags()
    }

    fn partition_tags(
        &mut self,
        version: i16,
        partition: &mut FetchPartition,
    ) -> Result<(), SchemaError> {
        if !self.layout.is_flexible() {
            return Ok(());
        }

        self.reader.tagged_fields(|tag, value| {
            match tag {
                DIRECTORY_ID_TAG if version >= DIRECTORY_ID_FROM => {
                    partition.replica_directory_id = value.uuid()?;
                }
                HIGH_WATERMARK_TAG if version >= HIGH_WATERMARK_FROM => {
                    partition.high_watermark = value.i64()?;
                }
                _ => return Ok(()),
            }
            value.expect_end()
        })
    }

    fn request_tags(
        &mut self,
        version: i16,
        request: &mut FetchRequest,
    ) -> Result<(), SchemaError> {
        let layout = self.layout;
        if !layout.is_flexible() {
            return Ok(());
        }

        self.reader.tagged_fields(|tag, value| {
            match tag {
                CLUSTER_ID_TAG => {
                    request.cluster_id = value.nullable_string(layout)?.map(StrBytes::from_string);
                }
                REPLICA_STATE_TAG if version >= REPLICA_STATE_FROM => {
                    request.replica_id = value.i32()?;
                    request.replica_epoch = value.i64()?;
                    // ReplicaState is a structure, so it ends with tagged fields of its own.
                    value.tagged_fields(|_, _| Ok(()))?;
                }
                _ => return Ok(()),
            }
            value.expect_end()
        })
    }
}

#[cfg(test)]
mod tests {
    use counting_allocator::allocated;
    use kafka_protocol::messages::FetchRequest as GeneratedRequest;
    use kafka_protocol::protocol::Decodable;
    use proptest::prelude::*;

    use super::*;
    use crate::TopicKey;
    use crate::messages::fields::PARTITIONS_MAX;
    use crate::schema::sample::{sample, with_many_elements};
    use crate::schema::{self, Problem, memory_limit_bytes};

    const KEY: i16 = 1;

    fn read(version: i16, body: &[u8]) -> Result<FetchRequest, WireError> {
        crate::decode(KEY, version, Bytes::copy_from_slice(body))
    }

    /// Decodes the request with kafka-protocol and converts it to this type.
    fn generated(version: i16, body: &[u8]) -> Option<FetchRequest> {
        let request = GeneratedRequest::decode(&mut Bytes::copy_from_slice(body), version).ok()?;
        let key = |name: &StrBytes, id: Uuid, index| PartitionKey {
            topic: if version >= TOPIC_IDS_FROM {
                TopicKey::Id(id)
            } else {
                TopicKey::Name(name.clone())
            },
            index,
        };

        let partitions = request.topics.iter().flat_map(|topic| {
            topic.partitions.iter().map(|partition| FetchPartition {
                key: key(&topic.topic.0, topic.topic_id, partition.partition),
                current_leader_epoch: partition.current_leader_epoch,
                fetch_offset: partition.fetch_offset,
                last_fetched_epoch: partition.last_fetched_epoch,
                log_start_offset: partition.log_start_offset,
                max_bytes: partition.partition_max_bytes,
                replica_directory_id: partition.replica_directory_id,
                high_watermark: partition.high_watermark,
            })
        });
        let forgotten = request.forgotten_topics_data.iter().flat_map(|topic| {
            let indexes = topic.partitions.iter();
            indexes.map(|index| key(&topic.topic.0, topic.topic_id, *index))
        });

        let replica = &request.replica_state;
        let (replica_id, replica_epoch) = if version >= REPLICA_STATE_FROM {
            (replica.replica_id.0, replica.replica_epoch)
        } else {
            (request.replica_id.0, -1)
        };

        Some(FetchRequest {
            cluster_id: request.cluster_id.clone(),
            replica_id,
            replica_epoch,
            max_wait_ms: request.max_wait_ms,
            min_bytes: request.min_bytes,
            max_bytes: request.max_bytes,
            isolation_level: request.isolation_level,
            session_id: request.session_id,
            session_epoch: request.session_epoch,
            uses_topic_ids: version >= TOPIC_IDS_FROM,
            partitions: partitions.collect(),
            forgotten: forgotten.collect(),
            rack_id: request.rack_id.clone(),
        })
    }

    fn samples() -> impl Iterator<Item = (i16, Vec<u8>)> {
        let message = schema::message(KEY).unwrap();
        (message.first..=message.last).flat_map(|version| {
            [false, true].map(|with_nulls| (version, sample(message, version, with_nulls).body))
        })
    }

    #[test]
    fn every_version_is_read_as_the_generated_type_reads_it() {
        for (version, body) in samples() {
            let request = read(version, &body).unwrap();
            assert_eq!(request.partitions.len(), 4, "version {version}");
            assert_eq!(
                Some(request),
                generated(version, &body),
                "version {version}"
            );
        }
    }

    #[test]
    fn memory_is_proportional_to_the_request_size() {
        let message = schema::message(KEY).unwrap();
        for version in [message.first, 7, 12, message.last] {
            for depth in 0..3 {
                let body = with_many_elements(message, version, depth, 15_000, false);

                let (read, bytes) = allocated(|| read(version, &body));
                let limit = memory_limit_bytes(body.len());
                assert!(
                    read.is_ok() && bytes <= limit,
                    "{version}, {depth}: {bytes} of {limit}"
                );
            }
        }
    }

    #[test]
    fn the_number_of_partitions_is_limited() {
        let message = schema::message(KEY).unwrap();
        let read = |count| {
            let body = with_many_elements(message, message.last, 1, count, false);
            read(message.last, &body)
        };

        assert!(
            read(PARTITIONS_MAX).is_ok_and(|request| request.partitions.len() == PARTITIONS_MAX)
        );
        assert!(read(PARTITIONS_MAX + 1).is_err());
    }

    proptest! {
        #[test]
        fn changed_requests_are_read_or_refused_as_by_the_check_and_the_generated_type(
            at_sample in 0usize..30,
            changes in prop::collection::vec((any::<prop::sample::Index>(), any::<u8>()), 1..4),
            cut in prop::option::of(any::<prop::sample::Index>()),
        ) {
            let (version, mut body) = samples().nth(at_sample).unwrap();
            for (at, byte) in changes {
                let at = at.index(body.len());
                body[at] = byte;
            }
            if let Some(cut) = cut {
                body.truncate(cut.index(body.len()));
            }

            let ours = read(version, &body);
            match schema::check(KEY, version, &body) {
                Ok(_) => {
                    // The generated type rejects known tags in versions that do not have them; this
                    // decoder skips them.
                    if let Some(generated) = generated(version, &body) {
                        prop_assert_eq!(ours.ok(), Some(generated));
                    }
                }
                // Unlike the schema check, this decoder accepts overlong varints, as the JVM does,
                // and does not limit the memory of unknown fields.
                Err(WireError::Field {
                    problem: Problem::OverlongVarint | Problem::TooExpensive,
                    ..
                }) => {}
                Err(error) => prop_assert!(ours.is_err(), "{error}"),
            }
        }
    }
}

//! Hand-written decoder for all versions of Produce requests. Topics and records are references to
//! the bytes of the request, not copies.
//!
//! Lengths in the request are not trusted: memory is allocated only for as many partitions as the
//! remaining bytes can contain.

use bytes::Bytes;
use kafka_protocol::protocol::StrBytes;
use ottla_base::schema::SchemaError;
use smallvec::SmallVec;

use super::fields::Fields;
use crate::{RequestBody, TopicKey, WireError};

const FLEXIBLE_FROM: i16 = 9;
const TOPIC_IDS_FROM: i16 = 13;
/// Minimum size of a partition in a request: its index, the length of its records, and in flexible
/// versions one byte for tagged fields.
const PARTITION_BYTES_MIN: usize = 6;

/// A Produce request of any version.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ProduceRequest {
    pub transactional_id: Option<StrBytes>,
    pub acks: i16,
    pub timeout_ms: i32,
    /// In request order, grouped by topic. Most requests have a single partition.
    pub partitions: SmallVec<PartitionRecords, 1>,
}

/// Records for one partition.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PartitionRecords {
    pub topic: TopicKey,
    pub index: i32,
    /// Empty if the partition has no records.
    pub records: Bytes,
}

impl RequestBody for ProduceRequest {
    const CHECKS_LENGTHS: bool = true;

    fn decode_body(version: i16, body: &mut Bytes) -> Result<Self, WireError> {
        let mut fields = Fields::new(body, version, version >= FLEXIBLE_FROM);
        fields.produce_request().map_err(WireError::malformed)
    }
}

impl Fields<'_> {
    fn produce_request(&mut self) -> Result<ProduceRequest, SchemaError> {
        let mut request = ProduceRequest {
            transactional_id: self.nullable_text()?,
            acks: self.reader.i16()?,
            timeout_ms: self.reader.i32()?,
            partitions: SmallVec::new(),
        };

        for _ in 0..self.count()? {
            self.produced_topic(&mut request.partitions)?;
        }

        self.skip_tags()?;
        Ok(request)
    }

    /// Reads a topic, and appends its partitions to `partitions`.
    fn produced_topic(
        &mut self,
        partitions: &mut SmallVec<PartitionRecords, 1>,
    ) -> Result<(), SchemaError> {
        let topic = self.topic_key(TOPIC_IDS_FROM)?;
        let count = self.bounded_count(partitions.len(), PARTITION_BYTES_MIN)?;
        partitions.reserve(count);

        for _ in 0..count {
            partitions.push(PartitionRecords {
                topic: topic.clone(),
                index: self.reader.i32()?,
                records: self.nullable_bytes()?,
            });
            self.skip_tags()?;
        }

        self.skip_tags()
    }
}

#[cfg(test)]
mod tests {
    use counting_allocator::allocated;
    use kafka_protocol::messages::ProduceRequest as LibraryRequest;
    use kafka_protocol::protocol::Decodable;
    use proptest::prelude::*;

    use super::*;
    use crate::messages::fields::PARTITIONS_MAX;
    use crate::schema::sample::{sample, with_many_elements};
    use crate::schema::{self, Problem, memory_limit_bytes};

    const KEY: i16 = 0;
    /// Nesting depth of the partition arrays. The array of topics has the depth 0.
    const PARTITIONS_DEPTH: usize = 1;

    fn decode(version: i16, body: &[u8]) -> Result<ProduceRequest, WireError> {
        crate::decode(KEY, version, Bytes::copy_from_slice(body))
    }

    /// Decodes the request with kafka-protocol and converts it to this type.
    fn decode_with_library(version: i16, body: &[u8]) -> Option<ProduceRequest> {
        let request = LibraryRequest::decode(&mut Bytes::copy_from_slice(body), version).ok()?;
        let partitions = request.topic_data.iter().flat_map(|topic| {
            topic
                .partition_data
                .iter()
                .map(|partition| PartitionRecords {
                    topic: if version >= TOPIC_IDS_FROM {
                        TopicKey::Id(topic.topic_id)
                    } else {
                        TopicKey::Name(topic.name.0.clone())
                    },
                    index: partition.index,
                    records: partition.records.clone().unwrap_or_default(),
                })
        });

        Some(ProduceRequest {
            transactional_id: request.transactional_id.clone().map(|id| id.0),
            acks: request.acks,
            timeout_ms: request.timeout_ms,
            partitions: partitions.collect(),
        })
    }

    /// Returns two request bodies for each version, one without nulls and one with them.
    fn samples() -> impl Iterator<Item = (i16, Vec<u8>)> {
        let message = schema::message(KEY).unwrap();
        (message.first..=message.last).flat_map(|version| {
            [false, true].map(|with_nulls| (version, sample(message, version, with_nulls).body))
        })
    }

    #[test]
    fn every_version_is_read_as_the_generated_type_reads_it() {
        for (version, body) in samples() {
            let request = decode(version, &body).unwrap();
            // A sample has two topics with two partitions each.
            assert_eq!(request.partitions.len(), 4, "version {version}");
            assert_eq!(
                Some(request),
                decode_with_library(version, &body),
                "version {version}"
            );
        }
    }

    #[test]
    fn memory_is_proportional_to_the_request_size() {
        let message = schema::message(KEY).unwrap();
        let element_count = 15_000;
        let has_unknown_tags = false;

        for version in [message.first, message.last] {
            for depth in 0..3 {
                let body =
                    with_many_elements(message, version, depth, element_count, has_unknown_tags);

                let (result, bytes) = allocated(|| decode(version, &body));
                let limit = memory_limit_bytes(body.len());
                assert!(
                    result.is_ok() && bytes <= limit,
                    "{version}, {depth}: {bytes} of {limit}"
                );
            }
        }
    }

    /// Generates a request with `count` partitions in one topic, and decodes it.
    fn decode_with_partitions(count: usize) -> Result<ProduceRequest, WireError> {
        let message = schema::message(KEY).unwrap();
        let version = message.last;
        let has_unknown_tags = false;
        let body = with_many_elements(message, version, PARTITIONS_DEPTH, count, has_unknown_tags);
        decode(version, &body)
    }

    #[test]
    fn the_number_of_partitions_is_limited() {
        let largest = decode_with_partitions(PARTITIONS_MAX).unwrap();
        assert_eq!(largest.partitions.len(), PARTITIONS_MAX);

        assert!(decode_with_partitions(PARTITIONS_MAX + 1).is_err());
    }

    proptest! {
        #[test]
        fn changed_requests_are_read_or_refused_as_by_the_check_and_the_generated_type(
            sample_index in 0..samples().count(),
            changes in prop::collection::vec((any::<prop::sample::Index>(), any::<u8>()), 1..4),
            cut in prop::option::of(any::<prop::sample::Index>()),
        ) {
            let (version, mut body) = samples().nth(sample_index).unwrap();
            for (at, byte) in changes {
                let at = at.index(body.len());
                body[at] = byte;
            }
            if let Some(cut) = cut {
                body.truncate(cut.index(body.len()));
            }

            let ours = decode(version, &body);
            match schema::check(KEY, version, &body) {
                Ok(_) => prop_assert_eq!(ours.ok(), decode_with_library(version, &body)),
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

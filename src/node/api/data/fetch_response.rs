//! Encoder for Fetch responses, versions 4 to 18. Hand-written, because the records stay in the
//! segment files until they are sent.
//!
//! Optional tagged fields (version 12 and newer) are omitted if they have their default value.

use bytes::Bytes;
use ottla_base::{ErrorCode, FileSlice};
use ottla_storage::InMemory;
use ottla_storage::batch::HEADER_BYTES;
use ottla_wire::{Body, Chunk, PartitionKey, ResponseWriter};
use smallvec::SmallVec;

use super::fetch_read::PartitionResult;
use super::fetch_session::SessionResponse;
use super::partition_lookup;
use crate::endpoints::Endpoint;

/// First versions that have the named field or feature. From `FLEXIBLE_FROM` on, the encoding has
/// compact lengths and tagged fields.
const LOG_START_FROM: i16 = 5;
/// Older clients do not know KAFKA_STORAGE_ERROR. They get NOT_LEADER_OR_FOLLOWER, which also makes
/// them refresh their metadata and retry.
const STORAGE_ERROR_FROM: i16 = 6;
const SESSIONS_FROM: i16 = 7;
const PREFERRED_REPLICA_FROM: i16 = 11;
const FLEXIBLE_FROM: i16 = 12;
const TOPIC_IDS_FROM: i16 = 13;
const NODE_ENDPOINTS_FROM: i16 = 16;

/// Encodes the response body in the version of the request. Adjacent partitions of the same topic
/// are written as one topic entry.
pub fn encode<'a>(
    version: i16,
    session: &SessionResponse,
    results: impl IntoIterator<Item = (&'a PartitionKey, &'a mut PartitionResult)>,
    node_endpoints: &[Endpoint],
) -> Body {
    let mut out = ResponseWriter::new(version >= FLEXIBLE_FROM);

    // The throttle time. If a quota applies, it is overwritten in the encoded response.
    out.i32(0);
    if version >= SESSIONS_FROM {
        out.i16(session.error.code());
        out.i32(session.session_id);
    }

    let mut included: SmallVec<(&PartitionKey, &mut PartitionResult), 4> = results
        .into_iter()
        .filter(|(_, result)| !result.is_unchanged)
        .collect();
    let is_same_topic =
        |(one, _): &(&PartitionKey, _), (other, _): &(&PartitionKey, _)| one.topic == other.topic;

    out.length(included.chunk_by(is_same_topic).count());
    for topic in included.chunk_by_mut(is_same_topic) {
        if let Some((first, _)) = topic.first() {
            out.topic(&first.topic, version >= TOPIC_IDS_FROM);
        }

        out.length(topic.len());
        for (partition, result) in topic {
            write_partition(&mut out, version, partition.index, result);
        }

        out.tags(0);
    }

    if version >= NODE_ENDPOINTS_FROM {
        partition_lookup::write_endpoints(&mut out, node_endpoints)
    } else {
        out.tags(0)
    }

    out.finish()
}

fn write_partition(
    out: &mut ResponseWriter,
    version: i16,
    index: i32,
    result: &mut PartitionResult,
) {
    let error = match result.error {
        ErrorCode::KafkaStorageError if version < STORAGE_ERROR_FROM => {
            ErrorCode::NotLeaderOrFollower
        }
        error => error,
    };

    out.i32(index);
    out.i16(error.code());
    out.i64(result.read.high_watermark);
    out.i64(result.read.last_stable_offset);
    if version >= LOG_START_FROM {
        out.i64(result.read.log_start_offset);
    }

    write_aborted(out, result);
    if version >= PREFERRED_REPLICA_FROM {
        out.i32(result.preferred_replica.unwrap_or(-1));
    }

    match result.read.downloaded.take() {
        Some(batches) => write_downloaded(out, batches),
        None => write_records(out, result.read.slice.take(), result.read.in_memory.take()),
    }

    if version >= FLEXIBLE_FROM {
        write_partition_tags(out, result.read.diverging_epoch, result.current_leader);
    }
}

/// Writes the aborted transactions, or null for READ_UNCOMMITTED.
fn write_aborted(out: &mut ResponseWriter, result: &PartitionResult) {
    let Some(aborted) = &result.read.aborted else {
        // As in Kafka, the list is empty instead of null if the partition was not looked up.
        return match result.error {
            ErrorCode::UnknownTopicOrPartition
            | ErrorCode::UnknownTopicId
            | ErrorCode::TopicAuthorizationFailed => out.length(0),
            _ => out.null(),
        };
    };

    out.length(aborted.len());
    for transaction in aborted {
        out.i64(transaction.producer_id);
        out.i64(transaction.first_offset);
        out.tags(0);
    }
}

/// Writes records from remote storage, which are in memory.
pub fn write_downloaded(out: &mut ResponseWriter, batches: Bytes) {
    out.length(batches.len());
    out.records(Chunk::Bytes(batches));
}

/// Writes the records in a range of a segment file.
///
/// Those `in_memory` are sent from there if the socket takes them at once, and otherwise from the
/// file, so that a slow consumer holds no memory.
pub fn write_records(
    out: &mut ResponseWriter,
    records: Option<FileSlice>,
    in_memory: Option<InMemory>,
) {
    out.length(records.as_ref().map_or(0, |slice| slice.len));
    let Some(slice) = records else { return };

    let batch = match in_memory {
        None => return out.records(Chunk::File(slice)),
        Some(InMemory::Copy(bytes)) => return out.records(Chunk::New(bytes, slice)),
        Some(InMemory::NewBatch(batch)) => batch,
    };

    // The header is written separately, because the leader has changed fields such as the base
    // offset since it received the batch.
    out.bytes(&batch.header_bytes());
    let body_in_file = FileSlice {
        position: slice.position + HEADER_BYTES as u64,
        len: batch.body.len(),
        ..slice
    };
    out.records(Chunk::New(batch.body, body_in_file));
}

/// Writes the tagged fields of a partition: 0 is the diverging epoch with its end offset, and 1 the
/// current leader with its epoch.
fn write_partition_tags(
    out: &mut ResponseWriter,
    diverging_epoch: Option<(i32, i64)>,
    current_leader: Option<(i32, i32)>,
) {
    out.tags(usize::from(diverging_epoch.is_some()) + usize::from(current_leader.is_some()));

    if let Some((epoch, end_offset)) = diverging_epoch {
        // The size covers both numbers and the empty tagged fields of the structure.
        out.tag(0, 4 + 8 + 1);
        out.i32(epoch);
        out.i64(end_offset);
        out.tags(0);
    }

    if let Some(leader) = current_leader {
        partition_lookup::write_leader(out, 1, leader);
    }
}

#[cfg(test)]
mod tests {
    use std::io::Write;
    use std::os::unix::fs::FileExt;
    use std::sync::Arc;

    use kafka_protocol::messages::FetchResponse;
    use kafka_protocol::protocol::{Decodable, StrBytes};
    use ottla_base::Uuid;
    use ottla_storage::{AbortedRange, ReadResult};
    use ottla_wire::TopicKey;

    use super::*;

    fn flat(body: Body) -> Bytes {
        let mut out = Vec::new();
        for chunk in body.into_chunks() {
            match chunk {
                Chunk::Bytes(bytes) | Chunk::New(bytes, _) => out.extend_from_slice(&bytes),
                Chunk::File(slice) => {
                    let mut records = vec![0; slice.len];
                    slice
                        .file
                        .read_exact_at(&mut records, slice.position)
                        .unwrap();
                    out.extend_from_slice(&records);
                }
            }
        }
        out.into()
    }

    fn slice_of(text: &str) -> FileSlice {
        let mut file = tempfile::tempfile().unwrap();
        write!(file, "before{text}after").unwrap();
        FileSlice {
            file: Arc::new(file),
            position: 6,
            len: text.len(),
        }
    }

    fn sample(version: i16) -> Body {
        let partition = |topic: u128, index| {
            let topic = if version >= TOPIC_IDS_FROM {
                TopicKey::Id(Uuid::from_u128(topic))
            } else {
                TopicKey::Name(StrBytes::from_string(format!("t{topic}")))
            };
            PartitionKey { topic, index }
        };

        let read = ReadResult {
            high_watermark: 9,
            last_stable_offset: 8,
            log_start_offset: 2,
            diverging_epoch: (version >= 12).then_some((3, 7)),
            aborted: Some(vec![AbortedRange {
                producer_id: 11,
                first_offset: 12,
            }]),
            slice: Some(slice_of("the records")),
            ..ReadResult::empty()
        };
        let full = PartitionResult {
            preferred_replica: Some(13),
            current_leader: (version >= 12).then_some((1, 5)),
            ..PartitionResult::new(read)
        };
        let empty = PartitionResult::failed(ErrorCode::NotLeaderOrFollower);
        let unchanged = PartitionResult {
            is_unchanged: true,
            ..empty.clone()
        };

        let endpoint = Endpoint {
            id: 1,
            host: StrBytes::from_static_str("here"),
            port: 9092,
            rack: None,
            fenced: false,
        };
        let session = SessionResponse {
            error: ErrorCode::None,
            session_id: 77,
        };

        let partitions = [
            partition(1, 4),
            partition(3, 1),
            partition(1, 5),
            partition(2, 5),
        ];
        let mut results = [full, unchanged, empty.clone(), empty];
        let results = partitions.iter().zip(&mut results);
        encode(version, &session, results, &[endpoint])
    }

    #[test]
    fn every_version_is_read_back_by_the_library() {
        for version in 4..=18 {
            let mut bytes = flat(sample(version));
            let read = FetchResponse::decode(&mut bytes, version).unwrap();
            assert!(bytes.is_empty(), "version {version}");
            assert_eq!(read.session_id, if version >= 7 { 77 } else { 0 });
            assert_eq!(read.responses.len(), 2);

            let [full, empty] = read.responses[0].partitions.as_slice() else {
                panic!()
            };
            assert_eq!(
                (
                    full.partition_index,
                    full.high_watermark,
                    full.last_stable_offset
                ),
                (4, 9, 8)
            );
            assert_eq!(full.log_start_offset, if version >= 5 { 2 } else { -1 });
            assert_eq!(full.records.as_deref(), Some(b"the records".as_slice()));
            let aborted = full.aborted_transactions.as_ref().unwrap();
            assert_eq!(
                (aborted[0].producer_id.0, aborted[0].first_offset),
                (11, 12)
            );
            assert_eq!(
                full.preferred_read_replica.0,
                if version >= 11 { 13 } else { -1 }
            );

            if version >= 12 {
                assert_eq!(
                    (full.diverging_epoch.epoch, full.diverging_epoch.end_offset),
                    (3, 7)
                );
                assert_eq!(
                    (
                        full.current_leader.leader_id.0,
                        full.current_leader.leader_epoch
                    ),
                    (1, 5)
                );
            }

            assert_eq!(empty.error_code, ErrorCode::NotLeaderOrFollower.code());
            assert!(empty.aborted_transactions.is_none());
            assert_eq!(empty.records.as_deref(), Some(b"".as_slice()));
            assert_eq!(read.node_endpoints.len(), usize::from(version >= 16));
        }
    }
}

//! `.rsm-manifest`: JSON with the layout of the other two objects of a remote segment. These are
//! `.log`, the segment file in *chunks* that are compressed and encrypted one by one, and
//! `.indexes`.
//!
//! The format is that of the *plugin*, Aiven's `RemoteStorageManager` for Apache Kafka, which
//! cannot read a manifest with additional fields. A *restore* (`ottla tier restore`) rebuilds the
//! metadata of a topic from its manifests.

use std::collections::BTreeMap;
use std::ops::Range;

use ottla_base::ids::uuid_to_string;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::records::{SegmentEpoch, SegmentRecord};

/// The contents of a manifest, with the field names of the plugin.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Manifest {
    pub version: Version,
    pub chunk_index: ChunkIndex,
    pub segment_indexes: IndexRanges,
    pub compression: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub encryption: Option<WrappedKey>,
    /// A [`Description`]. It is decoded only for a restore, so its damage does not prevent reads.
    #[serde(default)]
    pub remote_log_segment_metadata: Value,
}

/// The copy of the metadata of a segment in its manifest.
#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Description {
    start_offset: i64,
    end_offset: i64,
    max_timestamp_ms: i64,
    segment_leader_epochs: BTreeMap<i32, i64>,
}

impl Description {
    /// Returns the description of a segment as JSON. It has more fields than a restore reads.
    pub fn of(record: &SegmentRecord) -> Value {
        let partition = &record.id.partition;
        let epochs = record
            .epochs
            .iter()
            .map(|entry| (entry.epoch.to_string(), entry.start_offset.into()));

        json!({
            "remoteLogSegmentId": {
                "topicIdPartition": {
                    "topicId": uuid_to_string(partition.topic_id),
                    "topicPartition": {
                        "topic": partition.topic,
                        "partition": partition.partition,
                    },
                },
                "id": uuid_to_string(record.id.id),
            },
            "startOffset": record.start_offset,
            "endOffset": record.end_offset,
            "maxTimestampMs": record.max_timestamp_ms,
            "brokerId": record.broker_id,
            "eventTimestampMs": record.event_timestamp_ms,
            "segmentLeaderEpochs": epochs.collect::<serde_json::Map<_, _>>(),
            "txnIdxEmpty": record.is_txn_index_empty,
        })
    }
}

impl Manifest {
    /// Returns the metadata of the segment without its ids, or `None` if the description is missing
    /// or impossible.
    pub fn segment_record(&self) -> Option<SegmentRecord> {
        let described = Description::deserialize(&self.remote_log_segment_metadata).ok()?;
        let Description {
            start_offset,
            end_offset,
            ..
        } = described;
        let epochs: Vec<_> = described
            .segment_leader_epochs
            .into_iter()
            .map(|(epoch, start_offset)| SegmentEpoch {
                epoch,
                start_offset,
            })
            .collect();

        // The indexes store offsets relative to the start of the segment in 32 bits. The end offset
        // is inclusive, so the offset after it must be representable too.
        let last_relative_offset = end_offset.checked_sub(start_offset)?;
        let has_valid_offsets =
            end_offset < i64::MAX && (0..=i32::MAX.into()).contains(&last_relative_offset);

        // The map has sorted the entries by epoch, and a later epoch cannot start earlier.
        let has_valid_epochs = epochs.is_sorted_by_key(|entry| entry.start_offset)
            && epochs.first().is_some_and(|first| first.epoch >= 0);
        if !has_valid_offsets || !has_valid_epochs {
            return None;
        }

        let (_, file_bytes) = self.chunk_index.sizes();
        Some(SegmentRecord {
            start_offset,
            end_offset,
            max_timestamp_ms: described.max_timestamp_ms,
            epochs,
            size_bytes: file_bytes.try_into().ok()?,
            is_txn_index_empty: self.segment_indexes.transaction.is_none(),
            ..SegmentRecord::default()
        })
    }
}

#[derive(Debug, Serialize, Deserialize)]
pub enum Version {
    #[serde(rename = "1")]
    One,
}

/// Sizes of the chunks in bytes. "Original" refers to the segment file, and "transformed" to the
/// object.
#[derive(Debug, Serialize, Deserialize)]
#[serde(
    tag = "type",
    rename_all = "camelCase",
    rename_all_fields = "camelCase"
)]
pub enum ChunkIndex {
    /// Without compression, all chunks but the last have the same size.
    Fixed {
        original_chunk_size: u32,
        original_file_size: u32,
        transformed_chunk_size: u32,
        final_transformed_chunk_size: u32,
    },
    /// With compression, the sizes are listed. [`super::chunks`] describes their encoding.
    Variable {
        original_chunk_size: u32,
        original_file_size: u32,
        transformed_chunks: String,
    },
}

impl ChunkIndex {
    /// Returns the original sizes of a chunk and of the file.
    pub fn sizes(&self) -> (u32, u32) {
        match *self {
            Self::Fixed {
                original_chunk_size,
                original_file_size,
                ..
            }
            | Self::Variable {
                original_chunk_size,
                original_file_size,
                ..
            } => (original_chunk_size, original_file_size),
        }
    }
}

/// The places of the indexes in `.indexes`.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct IndexRanges {
    pub offset: IndexRange,
    pub timestamp: IndexRange,
    pub producer_snapshot: IndexRange,
    pub leader_epoch: IndexRange,
    /// Can be null, but must be present: a damaged name would otherwise hide the aborted
    /// transactions.
    #[serde(deserialize_with = "Option::deserialize")]
    pub transaction: Option<IndexRange>,
}

/// The indexes, in the order of the object.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum IndexKind {
    Offset,
    Timestamp,
    ProducerSnapshot,
    LeaderEpoch,
    Transaction,
}

impl IndexRanges {
    /// Returns the place of an index. A missing transaction index is empty.
    pub fn of(&self, kind: IndexKind) -> IndexRange {
        match kind {
            IndexKind::Offset => self.offset,
            IndexKind::Timestamp => self.timestamp,
            IndexKind::ProducerSnapshot => self.producer_snapshot,
            IndexKind::LeaderEpoch => self.leader_epoch,
            IndexKind::Transaction => self.transaction.unwrap_or_default(),
        }
    }

    /// Returns the position after the last index.
    pub fn end(&self) -> u64 {
        self.transaction.unwrap_or(self.leader_epoch).bytes().end
    }
}

/// The place of one index in `.indexes`, in bytes as they are stored.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub struct IndexRange {
    pub position: u32,
    pub size: u32,
}

impl IndexRange {
    pub fn bytes(self) -> Range<u64> {
        let start = u64::from(self.position);
        start..start + u64::from(self.size)
    }
}

/// The encrypted data key as `<key pair id>:<base64>`, and the additional authenticated data in
/// base64.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct WrappedKey {
    pub data_key: String,
    pub aad: String,
}

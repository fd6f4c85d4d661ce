//! `.rsm-manifest`: JSON with the layout of the other two objects. The plugin cannot read a manifest with additional fields.

use std::ops::Range;

use serde::{Deserialize, Serialize};

#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Manifest {
    pub version: Version,
    pub chunk_index: ChunkIndex,
    pub segment_indexes: IndexRanges,
    pub compression: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub encryption: Option<WrappedKey>,
    /// A copy of the metadata of the segment. Reads do not use it.
    #[serde(skip_deserializing)]
    pub remote_log_segment_metadata: serde_json::Value,
}

#[derive(Debug, Serialize, Deserialize)]
pub enum Version {
    #[serde(rename = "1")]
    One,
}

/// Sizes of the chunks in bytes. "Original" refers to the segment file, and "transformed" to the object.
#[derive(Debug, Serialize, Deserialize)]
#[serde(tag = "type", rename_all = "camelCase", rename_all_fields = "camelCase")]
pub enum ChunkIndex {
    Fixed {
        original_chunk_size: u32,
        original_file_size: u32,
        transformed_chunk_size: u32,
        final_transformed_chunk_size: u32,
    },
    Variable {
        original_chunk_size: u32,
        original_file_size: u32,
        transformed_chunks: String,
    },
}

/// The places of the indexes in `.indexes`.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct IndexRanges {
    pub offset: IndexRange,
    pub timestamp: IndexRange,
    pub producer_snapshot: IndexRange,
    pub leader_epoch: IndexRange,
    /// Can be null, but must be present: a damaged name would otherwise hide the aborted transactions.
    #[serde(deserialize_with = "Option::deserialize")]
    pub transaction: Option<IndexRange>,
}

#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub struct IndexRange {
    pub position: u32,
    pub size: u32,
}

impl IndexRange {
    pub fn bytes(self) -> Range<u64> {
        self.position.into()..u64::from(self.position) + u64::from(self.size)
    }
}

/// The encrypted data key as `<key pair id>:<base64>`, and the additional authenticated data in base64.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct WrappedKey {
    pub data_key: String,
    pub aad: String,
}

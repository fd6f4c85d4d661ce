//! FetchSnapshot (59): fetches a snapshot of the metadata log in chunks, whose boundaries are
//! arbitrary.

use std::time::Duration;

use bytes::Bytes;
use kafka_protocol::messages::fetch_snapshot_request::{
    PartitionSnapshot, SnapshotId, TopicSnapshot,
};
use kafka_protocol::messages::{BrokerId, FetchSnapshotRequest, FetchSnapshotResponse, TopicName};
use kafka_protocol::protocol::StrBytes;
use ottla_base::ids::METADATA_TOPIC;
use ottla_base::{ErrorCode, Uuid};

use super::error::decode_error;
use super::{Peer, PeerError};

/// Request for one chunk of a snapshot.
#[derive(Clone, Debug)]
pub struct FetchSnapshot {
    pub cluster_id: String,
    pub replica_id: i32,
    pub directory_id: Uuid,
    pub current_leader_epoch: i32,
    /// End offset of the snapshot. Together with `epoch`, it identifies the snapshot.
    pub end_offset: i64,
    pub epoch: i32,
    /// Position in the snapshot file at which the chunk starts.
    pub position: i64,
    pub max_bytes: i32,
}

/// One chunk of a snapshot.
#[derive(Clone, Debug)]
pub struct SnapshotPiece {
    /// Size of the whole snapshot.
    pub size_bytes: i64,
    pub position: i64,
    pub bytes: Bytes,
}

impl Peer {
    /// Fetches one chunk. The inner error is the error code of the leader's response.
    pub async fn fetch_snapshot(
        &self,
        fetch: &FetchSnapshot,
        limit: Duration,
    ) -> Result<Result<SnapshotPiece, ErrorCode>, PeerError> {
        let response = self.call(&request(fetch), limit).await?;
        Ok(snapshot_piece(response))
    }
}

fn snapshot_piece(response: FetchSnapshotResponse) -> Result<SnapshotPiece, ErrorCode> {
    decode_error(response.error_code).into_result()?;

    let topic = response.topics.into_iter().next();
    let partition = topic
        .and_then(|topic| topic.partitions.into_iter().next())
        .ok_or(ErrorCode::UnknownServerError)?;
    decode_error(partition.error_code).into_result()?;

    Ok(SnapshotPiece {
        size_bytes: partition.size,
        position: partition.position,
        bytes: partition.unaligned_records,
    })
}

fn request(fetch: &FetchSnapshot) -> FetchSnapshotRequest {
    let id = SnapshotId::default()
        .with_end_offset(fetch.end_offset)
        .with_epoch(fetch.epoch);
    let partition = PartitionSnapshot::default()
        .with_current_leader_epoch(fetch.current_leader_epoch)
        .with_snapshot_id(id)
        .with_position(fetch.position)
        .with_replica_directory_id(fetch.directory_id);
    let topic = TopicSnapshot::default()
        .with_name(TopicName(StrBytes::from_static_str(METADATA_TOPIC)))
        .with_partitions(vec![partition]);

    FetchSnapshotRequest::default()
        .with_cluster_id(Some(StrBytes::from_string(fetch.cluster_id.clone())))
        .with_replica_id(BrokerId(fetch.replica_id))
        .with_max_bytes(fetch.max_bytes)
        .with_topics(vec![topic])
}

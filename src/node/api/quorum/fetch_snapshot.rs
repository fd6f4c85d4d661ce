//! FetchSnapshot (59), versions 0-1: returns a metadata snapshot in chunks of arbitrary size, for
//! replicas that need records which are no longer in the log. The Fetch response contains the
//! snapshot id.

use kafka_protocol::messages::fetch_snapshot_request::PartitionSnapshot as RequestedSnapshot;
use kafka_protocol::messages::fetch_snapshot_response::{
    LeaderIdAndEpoch, NodeEndpoint, PartitionSnapshot, SnapshotId as ResponseSnapshotId,
    TopicSnapshot,
};
use kafka_protocol::messages::{BrokerId, FetchSnapshotRequest, FetchSnapshotResponse, TopicName};
use ottla_base::ErrorCode;
use ottla_kraft::metadata_log::leading::Piece;
use ottla_kraft::metadata_log::snapshot_file::SnapshotId;
use ottla_metadata::raft::ReplicaKey;

use super::{Leader, check_replica, is_metadata, leader_log, only, with_endpoint};
use crate::{Ctx, MaybeReady};

pub fn handle(ctx: &Ctx, request: FetchSnapshotRequest) -> MaybeReady<FetchSnapshotResponse> {
    // Return at least one byte, so that the replica makes progress whatever limit it sends.
    let max_bytes = usize::try_from(request.max_bytes).unwrap_or(0).max(1);
    let replica_id = request.replica_id;
    let (topic, requested) = match parse_request(ctx, request) {
        Ok(requested) => requested,
        Err(error) => {
            return MaybeReady::Now(FetchSnapshotResponse::default().with_error_code(error.code()));
        }
    };

    let ctx = ctx.clone();
    MaybeReady::later(async move {
        let piece = if is_metadata(&topic, requested.partition) {
            read_piece(&ctx, replica_id, &requested, max_bytes).await
        } else {
            Err(ErrorCode::UnknownTopicOrPartition)
        };

        let leader = Leader::for_requester(&ctx, replica_id, piece.is_err());
        partition_response(&ctx, leader, topic, &requested, piece)
    })
}

/// Checks the sender, and returns the only topic and partition of the request.
fn parse_request(
    ctx: &Ctx,
    request: FetchSnapshotRequest,
) -> Result<(TopicName, RequestedSnapshot), ErrorCode> {
    check_replica(ctx, request.cluster_id.as_ref())?;

    let topic = only(request.topics)?;
    let partition = only(topic.partitions)?;
    Ok((topic.name, partition))
}

/// Reads the requested chunk of the snapshot, if this node is the leader in the epoch of the
/// request.
async fn read_piece(
    ctx: &Ctx,
    replica_id: BrokerId,
    requested: &RequestedSnapshot,
    max_bytes: usize,
) -> Result<Piece, ErrorCode> {
    let epoch = requested.current_leader_epoch;
    let log = leader_log(ctx, epoch)?;
    log.record_snapshot_fetch(ReplicaKey {
        id: replica_id.0,
        directory_id: requested.replica_directory_id,
    });

    let id = SnapshotId {
        end_offset: requested.snapshot_id.end_offset,
        epoch: requested.snapshot_id.epoch,
    };
    let piece = log
        .snapshot_piece(epoch, id, requested.position, max_bytes)
        .await?;

    // The leadership may have changed during the read.
    leader_log(ctx, epoch)?;
    Ok(piece)
}

fn partition_response(
    ctx: &Ctx,
    leader: Leader,
    topic: TopicName,
    requested: &RequestedSnapshot,
    piece: Result<Piece, ErrorCode>,
) -> FetchSnapshotResponse {
    let current_leader = LeaderIdAndEpoch::default()
        .with_leader_id(leader.id)
        .with_leader_epoch(leader.epoch);
    let partition = PartitionSnapshot::default()
        .with_index(requested.partition)
        .with_current_leader(current_leader);

    let partition = match piece {
        Ok(piece) => {
            let id = ResponseSnapshotId::default()
                .with_end_offset(requested.snapshot_id.end_offset)
                .with_epoch(requested.snapshot_id.epoch);
            partition
                .with_snapshot_id(id)
                .with_size(piece.size_bytes)
                .with_position(requested.position)
                .with_unaligned_records(piece.bytes)
        }
        Err(error) => partition.with_error_code(error.code()),
    };

    let topic = TopicSnapshot::default()
        .with_name(topic)
        .with_partitions(vec![partition]);
    let response = FetchSnapshotResponse::default().with_topics(vec![topic]);
    with_endpoint!(ctx, leader, response, NodeEndpoint)
}

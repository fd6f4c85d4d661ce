//! Fetch (1) on controller listeners, versions 12-18: replicates the metadata log to brokers and
//! controllers.
//!
//! - The request contains the epoch of this leader and the epoch of the last fetched record. If the
//!   logs diverge, the response contains the diverging epoch and its end offset. If the offset is
//!   below the log start offset, it contains the id of the snapshot to fetch.
//! - The response waits until there are new records or a new high watermark (KIP-1166, version 18).
//! - Partition limits and the minimum size are ignored, as in Kafka: replicas of this log send 0.
//! - From version 16 on, the response contains the endpoint of the leader.

use std::time::Duration;

use kafka_protocol::messages::fetch_response::{
    EpochEndOffset, FetchableTopicResponse, LeaderIdAndEpoch, NodeEndpoint, PartitionData,
    SnapshotId,
};
use kafka_protocol::messages::{BrokerId, FetchResponse, TopicName};
use ottla_base::ErrorCode;
use ottla_base::ids::METADATA_TOPIC_ID;
use ottla_kraft::metadata_log::leading::{BatchRange, FetchResult, FollowerFetch};
use ottla_metadata::raft::ReplicaKey;
use ottla_wire::TopicKey;
use ottla_wire::messages::{FetchPartition, FetchRequest};
use tracing::error;

use super::{Leader, check_replica, is_metadata, leader_log, only};
use crate::{Ctx, MaybeReady, Response};

/// First version with the last fetched epoch in the request and the current leader in the response.
const EPOCHS_FROM: i16 = 12;
/// First version whose responses contain the endpoint of the leader.
const ENDPOINTS_FROM: i16 = 16;

pub fn handle(ctx: &Ctx, request: FetchRequest) -> MaybeReady<Response> {
    let wait_ms = request.max_wait_ms;
    let max_bytes = usize::try_from(request.max_bytes).unwrap_or(0);
    let replica_id = request.replica_id;

    let (topic, requested) = match parse_request(ctx, request) {
        Ok(requested) => requested,
        Err(error) => {
            let response = FetchResponse::default().with_error_code(error.code());
            return MaybeReady::Now(encoded(ctx, response));
        }
    };

    let ctx = ctx.clone();
    MaybeReady::later(async move {
        let key = ReplicaKey {
            id: replica_id,
            directory_id: requested.replica_directory_id,
        };
        let fetched = match to_raft_fetch(&requested, key, wait_ms, max_bytes) {
            Some(follower_fetch) => fetch(&ctx, key, follower_fetch).await,
            None => Err(ErrorCode::InvalidRequest),
        };

        let leader = Leader::for_requester(&ctx, BrokerId(replica_id), fetched.is_err());
        let topic = topic.with_partitions(vec![partition_response(&ctx, &leader, fetched)]);
        let response = FetchResponse::default().with_responses(vec![topic]);
        encoded(&ctx, with_endpoint(&ctx, leader, response))
    })
}

/// Checks the sender. Returns the topic entry for the response, and the requested partition.
fn parse_request(
    ctx: &Ctx,
    request: FetchRequest,
) -> Result<(FetchableTopicResponse, FetchPartition), ErrorCode> {
    check_replica(ctx, request.cluster_id.as_ref())?;
    let partition = only(request.partitions)?;

    let response = FetchableTopicResponse::default();
    let response = match &partition.key.topic {
        TopicKey::Id(id) if *id == METADATA_TOPIC_ID && partition.key.index == 0 => {
            response.with_topic_id(*id)
        }
        TopicKey::Name(name) if is_metadata(name, partition.key.index) => {
            response.with_topic(TopicName(name.clone()))
        }
        _ => return Err(ErrorCode::InvalidRequest),
    };

    Ok((response, partition))
}

/// Converts the request for the raft layer. Returns `None` if the parameters are invalid.
fn to_raft_fetch(
    requested: &FetchPartition,
    key: ReplicaKey,
    wait_ms: i32,
    max_bytes: usize,
) -> Option<FollowerFetch> {
    // The last record of the replica cannot be from a later epoch than the current leader's.
    let is_valid_position = requested.fetch_offset >= 0
        && requested.last_fetched_epoch >= 0
        && requested.last_fetched_epoch <= requested.current_leader_epoch;
    if !is_valid_position {
        return None;
    }
    let wait_ms = u64::try_from(wait_ms).ok()?;

    Some(FollowerFetch {
        leader_epoch: requested.current_leader_epoch,
        offset: requested.fetch_offset,
        last_epoch: requested.last_fetched_epoch,
        high_watermark: requested.high_watermark,
        max_bytes,
        wait_max: Duration::from_millis(wait_ms),
        // Clients that only read the log have a negative replica id.
        replica: (key.id >= 0).then_some(key),
    })
}

/// Records the progress of the replica, and waits for its next records.
async fn fetch(
    ctx: &Ctx,
    key: ReplicaKey,
    follower_fetch: FollowerFetch,
) -> Result<BatchRange, ErrorCode> {
    let log = leader_log(ctx, follower_fetch.leader_epoch)?;
    log.record_follower(key, follower_fetch.offset, ctx.now_ms());
    let range = log.fetch(follower_fetch).await?;

    // The response contains the current leader. The records are only valid if this node still leads
    // in the same epoch.
    leader_log(ctx, follower_fetch.leader_epoch)?;
    Ok(range)
}

fn partition_response(
    ctx: &Ctx,
    leader: &Leader,
    fetched: Result<BatchRange, ErrorCode>,
) -> PartitionData {
    // -1 means that an offset is unknown. The metadata log has no transactional producers, and
    // therefore no last stable offset.
    let mut partition = PartitionData::default()
        .with_last_stable_offset(-1)
        .with_records(Some(bytes::Bytes::new()));
    if ctx.api_version >= EPOCHS_FROM {
        partition.current_leader = LeaderIdAndEpoch::default()
            .with_leader_id(leader.id)
            .with_leader_epoch(leader.epoch);
    }

    let range = match fetched {
        Ok(range) => range,
        Err(error) => {
            return partition
                .with_error_code(error.code())
                .with_high_watermark(-1)
                .with_log_start_offset(-1);
        }
    };

    let partition = partition
        .with_high_watermark(range.high_watermark)
        .with_log_start_offset(range.log_start_offset);
    match range.result {
        FetchResult::Records(records) => partition.with_records(Some(records)),
        FetchResult::Diverging { epoch, end_offset } => {
            let diverging = EpochEndOffset::default()
                .with_epoch(epoch)
                .with_end_offset(end_offset);
            partition.with_diverging_epoch(diverging)
        }
        FetchResult::Snapshot(id) => {
            let id = SnapshotId::default()
                .with_end_offset(id.end_offset)
                .with_epoch(id.epoch);
            partition.with_snapshot_id(id)
        }
    }
}

fn with_endpoint(ctx: &Ctx, leader: Leader, response: FetchResponse) -> FetchResponse {
    match leader.endpoint {
        Some((host, port)) if ctx.api_version >= ENDPOINTS_FROM => {
            let endpoint = NodeEndpoint::default()
                .with_node_id(leader.id)
                .with_host(host)
                .with_port(port.into());
            response.with_node_endpoints(vec![endpoint])
        }
        _ => response,
    }
}

/// Encodes a Fetch response. If that fails, the connection closes.
fn encoded(ctx: &Ctx, response: FetchResponse) -> Response {
    match ottla_wire::encode(ctx.api_version, response) {
        Ok(body) => body.into(),
        Err(error) => {
            error!(%error, "failed to encode metadata log response");
            Response::close("failed to encode metadata log response")
        }
    }
}

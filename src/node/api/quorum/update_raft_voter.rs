//! UpdateRaftVoter (82), version 0: a voter sends its endpoints and its supported versions of
//! `kraft.version` to the leader (KIP-853).
//!
//! While the voters are configured statically, each voter sends this request to every new leader,
//! and the leader writes nothing to the log.

use kafka_protocol::messages::update_raft_voter_response::CurrentLeader;
use kafka_protocol::messages::{BrokerId, UpdateRaftVoterRequest, UpdateRaftVoterResponse};
use ottla_base::ErrorCode;
use ottla_metadata::image::Voter;
use ottla_metadata::raft::PartitionResponse;

use super::{Leader, check_replica};
use crate::{Ctx, MaybeReady};

pub fn handle(ctx: &Ctx, request: UpdateRaftVoterRequest) -> MaybeReady<UpdateRaftVoterResponse> {
    let ctx = ctx.clone();
    let voter_id = BrokerId(request.voter_id);
    MaybeReady::later(async move {
        match update(&ctx, request).await {
            Ok(result) => response(result.error, Leader::from_response(&ctx, &result)),
            Err(error) => {
                let is_refused = true;
                response(error, Leader::for_requester(&ctx, voter_id, is_refused))
            }
        }
    })
}

/// Validates the request, and passes it to the local controller.
async fn update(
    ctx: &Ctx,
    request: UpdateRaftVoterRequest,
) -> Result<PartitionResponse, ErrorCode> {
    check_replica(ctx, request.cluster_id.as_ref())?;
    let controller = ctx
        .node
        .controller
        .local_handle()
        .map_err(|problem| problem.code)?;

    let version_min = request.k_raft_version_feature.min_supported_version;
    let version_max = request.k_raft_version_feature.max_supported_version;
    if version_min < 0 || version_max < version_min {
        return Err(ErrorCode::InvalidRequest);
    }

    let endpoints = request.listeners.iter().map(|listener| {
        (
            listener.name.to_string(),
            listener.host.to_string(),
            listener.port,
        )
    });
    let voter = Voter {
        id: request.voter_id,
        directory_id: request.voter_directory_id,
        endpoints: endpoints.collect(),
        kraft_versions: (version_min, version_max),
    };

    controller
        .update_voter(request.current_leader_epoch, voter)
        .await
}

fn response(error: ErrorCode, leader: Leader) -> UpdateRaftVoterResponse {
    let (host, port) = leader.endpoint.unwrap_or_default();
    let current_leader = CurrentLeader::default()
        .with_leader_id(leader.id)
        .with_leader_epoch(leader.epoch)
        .with_host(host)
        .with_port(port.into());

    UpdateRaftVoterResponse::default()
        .with_error_code(error.code())
        .with_current_leader(current_leader)
}

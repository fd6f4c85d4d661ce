//! UpdateRaftVoter (82), version 0: a voter sends its endpoints and its supported versions of
//! `kraft.version` to the leader (KIP-853).
//!
//! While the voters are configured statically, each voter sends this request to every new leader,
//! and the leader writes nothing to the log.

use kafka_protocol::messages::update_raft_voter_response::CurrentLeader;
use kafka_protocol::messages::{BrokerId, UpdateRaftVoterRequest, UpdateRaftVoterResponse};
use kafka_protocol::protocol::StrBytes;
use ottla_base::ErrorCode;
use ottla_metadata::image::Voter;

use super::{Leader, check};
use crate::{Ctx, MaybeReady};

pub fn handle(ctx: &Ctx, request: UpdateRaftVoterRequest) -> MaybeReady<UpdateRaftVoterResponse> {
    let ctx = ctx.clone();
    let voter_id = BrokerId(request.voter_id);
    MaybeReady::later(async move {
        let (error, leader) = match update(&ctx, request).await {
            Ok((error, leader)) => (error, leader),
            Err(error) => (error, Leader::of(&ctx, voter_id, true)),
        };
        let (host, port) = leader.at.unwrap_or((StrBytes::default(), 0));
        let leader = CurrentLeader::default()
            .with_leader_id(leader.id)
            .with_leader_epoch(leader.epoch)
            .with_host(host)
            .with_port(port.into());
        UpdateRaftVoterResponse::default()
            .with_error_code(error.code())
            .with_current_leader(leader)
    })
}

async fn update(
    ctx: &Ctx,
    request: UpdateRaftVoterRequest,
) -> Result<(ErrorCode, Leader), ErrorCode> {
    check(ctx, request.cluster_id.as_ref())?;
    let controller = ctx
        .node
        .controller
        .local_handle()
        .map_err(|problem| problem.code)?;
    let levels = &request.k_raft_version_feature;
    let (min, max) = (levels.min_supported_version, levels.max_supported_version);
    if min < 0 || max < min {
        return Err(ErrorCode::InvalidRequest);
    }
    let endpoints = request.listeners.iter();
    let voter = Voter {
        id: request.voter_id,
        directory_id: request.voter_directory_id,
        endpoints: endpoints
            .map(|e| (e.name.to_string(), e.host.to_string(), e.port))
            .collect(),
        kraft_versions: (min, max),
    };
    let response = controller
        .update_voter(request.current_leader_epoch, voter)
        .await?;
    Ok((response.error, Leader::from_response(ctx, &response)))
}

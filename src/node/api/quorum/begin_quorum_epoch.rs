//! BeginQuorumEpoch (53), versions 0-1: a new leader of the metadata log announces itself.
//!
//! Version 1 adds directory ids and the endpoints of the leader.

use kafka_protocol::messages::begin_quorum_epoch_request::PartitionData as RequestPartition;
use kafka_protocol::messages::{
    BeginQuorumEpochRequest, BeginQuorumEpochResponse, begin_quorum_epoch_response,
};
use ottla_base::ErrorCode;
use ottla_kraft::ControllerHandle;
use ottla_metadata::raft::{LeaderAnnouncement, PartitionResponse};

use super::{address_in, addressed_voter, reject_other_leader, respond};
use crate::{Ctx, MaybeReady};

pub fn handle(ctx: &Ctx, request: BeginQuorumEpochRequest) -> MaybeReady<BeginQuorumEpochResponse> {
    respond!(
        ctx,
        request,
        BeginQuorumEpochResponse,
        begin_quorum_epoch_response,
        begin,
        |partition, _: &PartitionResponse| partition
    )
}

async fn begin(
    ctx: &Ctx,
    controller: &ControllerHandle,
    request: BeginQuorumEpochRequest,
    partition: RequestPartition,
) -> Result<PartitionResponse, ErrorCode> {
    // If this node is the only voter, the sender leads another quorum and must be ignored.
    if let Some(refused) = reject_other_leader(controller, partition.leader_epoch) {
        return Ok(refused);
    }

    let announcement = LeaderAnnouncement {
        epoch: partition.leader_epoch,
        leader_id: partition.leader_id.0,
        address: address_in!(ctx, request.leader_endpoints),
        voter: addressed_voter(request.voter_id, partition.voter_directory_id),
    };
    controller.begin_quorum_epoch(announcement).await
}

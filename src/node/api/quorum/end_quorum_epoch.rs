//! EndQuorumEpoch (54), versions 0-1: the leader of the metadata log resigns and names its
//! preferred successors.
//!
//! Version 1 adds the directory ids of the successors and the endpoints of the resigning leader.

use kafka_protocol::messages::end_quorum_epoch_request::PartitionData as RequestPartition;
use kafka_protocol::messages::{
    EndQuorumEpochRequest, EndQuorumEpochResponse, end_quorum_epoch_response,
};
use ottla_base::{ErrorCode, Uuid};
use ottla_kraft::ControllerHandle;
use ottla_metadata::raft::{LeaderAnnouncement, PartitionResponse, ReplicaKey};

use super::{address_in, reject_other_leader, respond};
use crate::{Ctx, MaybeReady};

pub fn handle(ctx: &Ctx, request: EndQuorumEpochRequest) -> MaybeReady<EndQuorumEpochResponse> {
    // Unlike Vote, this API adds no fields to the response partition that `respond!` builds.
    let add_no_fields = |partition, _: &PartitionResponse| partition;
    respond!(
        ctx,
        request,
        EndQuorumEpochResponse,
        end_quorum_epoch_response,
        submit_resignation,
        add_no_fields
    )
}

/// Passes the resignation of the leader to the local controller.
async fn submit_resignation(
    ctx: &Ctx,
    controller: &ControllerHandle,
    request: EndQuorumEpochRequest,
    partition: RequestPartition,
) -> Result<PartitionResponse, ErrorCode> {
    // If this node is the only voter, the sender has led another quorum and must be ignored.
    if let Some(refused) = reject_other_leader(controller, partition.leader_epoch) {
        return Ok(refused);
    }

    let announcement = LeaderAnnouncement {
        epoch: partition.leader_epoch,
        leader_id: partition.leader_id.0,
        address: address_in!(ctx, request.leader_endpoints),
        voter: None,
    };
    let successors = preferred_successors(partition);
    controller.end_quorum_epoch(announcement, successors).await
}

/// Returns the preferred successors in the order in which they should start an election.
fn preferred_successors(partition: RequestPartition) -> Vec<ReplicaKey> {
    // One of the two lists is empty: version 0 has `preferred_successors`, without directory ids,
    // and version 1 has `preferred_candidates`.
    let successors = partition
        .preferred_successors
        .into_iter()
        .map(|id| ReplicaKey {
            id,
            directory_id: Uuid::nil(),
        });
    let candidates = partition
        .preferred_candidates
        .into_iter()
        .map(|candidate| ReplicaKey {
            id: candidate.candidate_id.0,
            directory_id: candidate.candidate_directory_id,
        });

    successors.chain(candidates).collect()
}

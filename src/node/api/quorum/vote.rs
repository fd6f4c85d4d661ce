//! Vote (52), versions 0-2: a candidate for the leadership of the metadata log requests a vote.
//!
//! Version 1 adds directory ids, version 2 the pre-vote, which does not change any state (KIP-996).

use kafka_protocol::messages::vote_request::PartitionData as RequestPartition;
use kafka_protocol::messages::vote_response::PartitionData;
use kafka_protocol::messages::{VoteRequest, VoteResponse, vote_response};
use ottla_base::ErrorCode;
use ottla_kraft::ControllerHandle;
use ottla_metadata::raft::{PartitionResponse, ReplicaKey, VoteRequest as Candidacy};

use super::{addressed_voter, reject_other_leader, respond};
use crate::{Ctx, MaybeReady};

pub fn handle(ctx: &Ctx, request: VoteRequest) -> MaybeReady<VoteResponse> {
    let granted = |partition: PartitionData, response: &PartitionResponse| {
        partition.with_vote_granted(response.vote_granted)
    };
    respond!(ctx, request, VoteResponse, vote_response, vote, granted)
}

async fn vote(
    _: &Ctx,
    controller: &ControllerHandle,
    request: VoteRequest,
    partition: RequestPartition,
) -> Result<PartitionResponse, ErrorCode> {
    // If this node is the only voter, the candidate belongs to another quorum and gets no vote.
    if let Some(refused) = reject_other_leader(controller, partition.replica_epoch) {
        // A rejected vote is not an error unless the epoch is outdated.
        let error = match refused.error {
            ErrorCode::FencedLeaderEpoch => ErrorCode::FencedLeaderEpoch,
            _ => ErrorCode::None,
        };
        return Ok(PartitionResponse { error, ..refused });
    }

    let candidacy = Candidacy {
        epoch: partition.replica_epoch,
        candidate: ReplicaKey {
            id: partition.replica_id.0,
            directory_id: partition.replica_directory_id,
        },
        voter: addressed_voter(request.voter_id, partition.voter_directory_id),
        last_epoch: partition.last_offset_epoch,
        end_offset: partition.last_offset,
        pre_vote: partition.pre_vote,
    };
    controller.vote(candidacy).await
}

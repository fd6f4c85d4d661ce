//! RemoveRaftVoter (81), version 0: removes a controller from the voters (KIP-853). The controller
//! may be offline or continue as an observer. A leader resigns after its own removal.

use kafka_protocol::messages::{RemoveRaftVoterRequest, RemoveRaftVoterResponse};
use ottla_metadata::Problem;
use ottla_metadata::raft::ReplicaKey;

use super::check_operator;
use crate::conversions::message;
use crate::{Ctx, MaybeReady};

pub fn handle(ctx: &Ctx, request: RemoveRaftVoterRequest) -> MaybeReady<RemoveRaftVoterResponse> {
    let ctx = ctx.clone();
    MaybeReady::later(async move {
        match remove(&ctx, request).await {
            Ok(()) => RemoveRaftVoterResponse::default(),
            Err(problem) => RemoveRaftVoterResponse::default()
                .with_error_code(problem.code.code())
                .with_error_message(message(&problem.message)),
        }
    })
}

async fn remove(ctx: &Ctx, request: RemoveRaftVoterRequest) -> Result<(), Problem> {
    check_operator(ctx, request.cluster_id.as_deref())?;

    let voter = ReplicaKey {
        id: request.voter_id,
        directory_id: request.voter_directory_id,
    };
    let controller = ctx.node.controller.local_handle()?;
    controller.remove_voter(voter).await
}

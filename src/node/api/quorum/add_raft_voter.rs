//! AddRaftVoter (80), versions 0-1: adds a controller to the voters (KIP-853). The controller must
//! be running and have caught up with the metadata log.
//!
//! The response is sent after the change is committed. From version 1 on, the request can choose
//! not to wait.

use kafka_protocol::messages::AddRaftVoterResponse;
use ottla_metadata::Problem;
use ottla_metadata::image::Voter;
use ottla_wire::messages::add_raft_voter::AddRaftVoterRequest;

use super::check_operator;
use crate::conversions::message;
use crate::{Ctx, MaybeReady};

pub fn handle(ctx: &Ctx, request: AddRaftVoterRequest) -> MaybeReady<AddRaftVoterResponse> {
    let ctx = ctx.clone();
    MaybeReady::later(async move {
        match add(&ctx, request).await {
            Ok(()) => AddRaftVoterResponse::default(),
            Err(problem) => AddRaftVoterResponse::default()
                .with_error_code(problem.code.code())
                .with_error_message(message(&problem.message)),
        }
    })
}

async fn add(ctx: &Ctx, request: AddRaftVoterRequest) -> Result<(), Problem> {
    check_operator(ctx, request.cluster_id.as_deref())?;

    let endpoints = request
        .listeners
        .into_iter()
        .map(|listener| (listener.name, listener.host, listener.port));
    let voter = Voter {
        id: request.voter_id,
        directory_id: request.voter_directory_id,
        endpoints: endpoints.collect(),
        // Not known yet: the controller queries the new voter for its supported versions.
        kraft_versions: (0, 0),
    };

    let controller = ctx.node.controller.local_handle()?;
    controller
        .add_voter(voter, request.ack_when_committed)
        .await
}

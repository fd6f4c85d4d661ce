//! Heartbeat, versions 0-4: keeps a member of a classic group alive. The response contains
//! REBALANCE_IN_PROGRESS if the member must rejoin.

use kafka_protocol::messages::{HeartbeatRequest, HeartbeatResponse};
use ottla_base::ErrorCode;
use ottla_coordinator::command::Heartbeat;

use super::common::{owned, owned_option};
use crate::{Ctx, MaybeReady};

pub fn handle(ctx: &Ctx, request: HeartbeatRequest) -> MaybeReady<HeartbeatResponse> {
    if !ctx.authorize_member(&request.group_id) {
        return MaybeReady::Now(response(ErrorCode::GroupAuthorizationFailed));
    }
    if request.group_id.is_empty() {
        return MaybeReady::Now(response(ErrorCode::InvalidGroupId));
    }

    let heartbeat = Heartbeat {
        group_id: owned(&request.group_id),
        member_id: owned(&request.member_id),
        group_instance_id: owned_option(&request.group_instance_id),
        generation_id: request.generation_id,
    };
    let result = ctx.node.groups.submit(&request.group_id, heartbeat);

    MaybeReady::later(async move {
        let error = match result.await {
            Ok(error) => error,
            // Session timeouts do not run while the group is loading, so the heartbeat succeeds.
            Err(ErrorCode::CoordinatorLoadInProgress) => ErrorCode::None,
            Err(error) => error,
        };
        response(error)
    })
}

fn response(error: ErrorCode) -> HeartbeatResponse {
    HeartbeatResponse::default().with_error_code(error.code())
}

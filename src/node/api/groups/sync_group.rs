//! SyncGroup, versions 0-5: the leader sends the assignment of the generation, and every member
//! receives its part.
//!
//! From version 5 on, the request must contain protocol type and protocol name.

use kafka_protocol::messages::{SyncGroupRequest, SyncGroupResponse};
use ottla_base::ErrorCode;
use ottla_coordinator::command::{SyncGroup, Synced};

use super::common::{copied, owned, owned_option};
use crate::authorizer::{Operation, Resource};
use crate::conversions::text;
use crate::{Ctx, MaybeReady};

pub fn handle(ctx: &Ctx, request: SyncGroupRequest) -> MaybeReady<SyncGroupResponse> {
    let has_protocol = request.protocol_type.is_some() && request.protocol_name.is_some();
    if ctx.api_version >= 5 && !has_protocol {
        return MaybeReady::Now(failed(ErrorCode::InconsistentGroupProtocol));
    }
    if !ctx.authorize(Operation::Read, Resource::Group, &request.group_id) {
        return MaybeReady::Now(failed(ErrorCode::GroupAuthorizationFailed));
    }
    if request.group_id.is_empty() {
        return MaybeReady::Now(failed(ErrorCode::InvalidGroupId));
    }

    let assignments = request
        .assignments
        .iter()
        .map(|member| (owned(&member.member_id), copied(&member.assignment)));
    let sync = SyncGroup {
        group_id: owned(&request.group_id),
        member_id: owned(&request.member_id),
        group_instance_id: owned_option(&request.group_instance_id),
        generation_id: request.generation_id,
        protocol_type: owned_option(&request.protocol_type),
        protocol_name: owned_option(&request.protocol_name),
        assignments: assignments.collect(),
    };
    let result = ctx.node.groups.submit(&request.group_id, sync);

    MaybeReady::later(async move {
        match result.await {
            Ok(synced) => response(synced),
            Err(error) => failed(error),
        }
    })
}

fn response(synced: Synced) -> SyncGroupResponse {
    SyncGroupResponse::default()
        .with_error_code(synced.error.code())
        .with_protocol_type(synced.protocol_type.map(text))
        .with_protocol_name(synced.protocol_name.map(text))
        .with_assignment(synced.assignment)
}

fn failed(error: ErrorCode) -> SyncGroupResponse {
    response(Synced::error(error))
}

//! LeaveGroup, versions 0-5: members leave a group, or an administrator removes them. From version
//! 3 on, a request can contain several members, each with its own error. Before, the error is at
//! the top level.

use kafka_protocol::messages::leave_group_request::MemberIdentity;
use kafka_protocol::messages::leave_group_response::MemberResponse;
use kafka_protocol::messages::{LeaveGroupRequest, LeaveGroupResponse};
use ottla_base::ErrorCode;
use ottla_coordinator::command::{LeaveGroup, LeavingMember, LeftMember};

use super::common::{owned, owned_option};
use crate::conversions::text;
use crate::{Ctx, MaybeReady};

pub fn handle(ctx: &Ctx, request: LeaveGroupRequest) -> MaybeReady<LeaveGroupResponse> {
    if !ctx.authorize_member(&request.group_id) {
        return MaybeReady::Now(top_level_response(ErrorCode::GroupAuthorizationFailed));
    }
    if request.group_id.is_empty() {
        return MaybeReady::Now(top_level_response(ErrorCode::InvalidGroupId));
    }

    let is_batched = ctx.api_version >= 3;
    let members = if is_batched {
        request.members.iter().map(leaving_member).collect()
    } else {
        vec![LeavingMember {
            member_id: owned(&request.member_id),
            group_instance_id: None,
            reason: None,
        }]
    };
    let leave = LeaveGroup {
        group_id: owned(&request.group_id),
        members,
    };
    let result = ctx.node.groups.submit(&request.group_id, leave);

    MaybeReady::later(async move {
        match result.await {
            Ok(members) if is_batched => {
                let members = members.into_iter().map(member_response).collect();
                LeaveGroupResponse::default().with_members(members)
            }
            Ok(members) => {
                let first_error = members
                    .into_iter()
                    .map(|member| member.error)
                    .find(|error| *error != ErrorCode::None);
                top_level_response(first_error.unwrap_or(ErrorCode::None))
            }
            Err(error) => top_level_response(error),
        }
    })
}

fn leaving_member(member: &MemberIdentity) -> LeavingMember {
    LeavingMember {
        member_id: owned(&member.member_id),
        group_instance_id: owned_option(&member.group_instance_id),
        reason: owned_option(&member.reason),
    }
}

fn member_response(member: LeftMember) -> MemberResponse {
    MemberResponse::default()
        .with_member_id(text(member.member_id))
        .with_group_instance_id(member.group_instance_id.map(text))
        .with_error_code(member.error.code())
}

fn top_level_response(error: ErrorCode) -> LeaveGroupResponse {
    LeaveGroupResponse::default().with_error_code(error.code())
}

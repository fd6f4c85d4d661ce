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
        return MaybeReady::Now(failed(ErrorCode::GroupAuthorizationFailed));
    }
    if request.group_id.is_empty() {
        return MaybeReady::Now(failed(ErrorCode::InvalidGroupId));
    }
    let has_members = ctx.api_version >= 3;
    let members = if has_members {
        request.members.iter().map(leaving).collect()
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
            Ok(members) if has_members => {
                LeaveGroupResponse::default().with_members(members.into_iter().map(left).collect())
            }
            Ok(members) => {
                let first = members
                    .into_iter()
                    .map(|member| member.error)
                    .find(|error| *error != ErrorCode::None);
                failed(first.unwrap_or(ErrorCode::None))
            }
            Err(error) => failed(error),
        }
    })
}

fn leaving(member: &MemberIdentity) -> LeavingMember {
    LeavingMember {
        member_id: owned(&member.member_id),
        group_instance_id: owned_option(&member.group_instance_id),
        reason: owned_option(&member.reason),
    }
}

fn left(member: LeftMember) -> MemberResponse {
    MemberResponse::default()
        .with_member_id(text(member.member_id))
        .with_group_instance_id(member.group_instance_id.map(text))
        .with_error_code(member.error.code())
}

fn failed(error: ErrorCode) -> LeaveGroupResponse {
    LeaveGroupResponse::default().with_error_code(error.code())
}

//! JoinGroup, versions 0-9: a member joins the next generation of a classic group. The response is
//! sent when the generation starts.
//!
//! Version 0 has no rebalance timeout. From version 4 on, new members first request a member id.
//! Version 5 adds static members, 7 the protocol type and a nullable protocol name, 8 a reason, 9 a
//! leader that may skip the assignment.

use kafka_protocol::messages::join_group_request::JoinGroupRequestProtocol;
use kafka_protocol::messages::join_group_response::JoinGroupResponseMember;
use kafka_protocol::messages::{JoinGroupRequest, JoinGroupResponse};
use ottla_base::{ErrorCode, Uuid};
use ottla_config::{Settings, keys};
use ottla_coordinator::command::{JoinGroup, Joined, JoinedMember, Protocol};

use super::common::{client_host, copied, owned, owned_option};
use crate::conversions::text;
use crate::{Ctx, MaybeReady};

pub fn handle(ctx: &Ctx, request: JoinGroupRequest) -> MaybeReady<JoinGroupResponse> {
    let version = ctx.api_version;
    if !ctx.authorize_member(&request.group_id) {
        let joined = Joined::error("", ErrorCode::GroupAuthorizationFailed);
        return MaybeReady::Now(response(joined, version));
    }
    if request.group_id.is_empty() {
        let joined = Joined::error(&request.member_id, ErrorCode::InvalidGroupId);
        return MaybeReady::Now(response(joined, version));
    }

    // As in Kafka, the session timeout is checked even if this broker is not the coordinator.
    let config = &ctx.node.config;
    let timeout_min_ms = config.get(keys::GROUP_MIN_SESSION_TIMEOUT_MS);
    let timeout_max_ms = config.get(keys::GROUP_MAX_SESSION_TIMEOUT_MS);
    if !(timeout_min_ms..=timeout_max_ms).contains(&request.session_timeout_ms) {
        let joined = Joined::error(&request.member_id, ErrorCode::InvalidSessionTimeout);
        return MaybeReady::Now(response(joined, version));
    }

    let join = command(ctx, &request);
    let result = ctx.node.groups.submit(&request.group_id, join);
    MaybeReady::later(async move {
        match result.await {
            Ok(joined) => response(joined, version),
            Err(error) => response(Joined::error("", error), version),
        }
    })
}

fn command(ctx: &Ctx, request: &JoinGroupRequest) -> JoinGroup {
    let protocol = |protocol: &JoinGroupRequestProtocol| Protocol {
        name: owned(&protocol.name),
        metadata: copied(&protocol.metadata),
    };
    let rebalance_timeout_ms = match ctx.api_version {
        0 => request.session_timeout_ms,
        _ => request.rebalance_timeout_ms,
    };

    // The coordinator is deterministic, so the command carries the random part of a new member id.
    // Known members need none, and random numbers from the operating system are expensive.
    let fresh_id = if request.member_id.is_empty() {
        Uuid::new_v4()
    } else {
        Uuid::nil()
    };

    JoinGroup {
        group_id: owned(&request.group_id),
        member_id: owned(&request.member_id),
        group_instance_id: owned_option(&request.group_instance_id),
        client_id: ctx.client_id().to_owned(),
        client_host: client_host(ctx),
        protocol_type: owned(&request.protocol_type),
        protocols: request.protocols.iter().map(protocol).collect(),
        session_timeout_ms: request.session_timeout_ms,
        rebalance_timeout_ms,
        reason: owned_option(&request.reason),
        requires_known_member_id: ctx.api_version >= 4,
        supports_skipping_assignment: ctx.api_version >= 9,
        fresh_id,
    }
}

fn response(joined: Joined, version: i16) -> JoinGroupResponse {
    let member = |member: JoinedMember| {
        JoinGroupResponseMember::default()
            .with_member_id(text(member.member_id))
            .with_group_instance_id(member.group_instance_id.map(text))
            .with_metadata(member.metadata)
    };

    // The protocol name is nullable from version 7 on.
    let protocol_name = if version >= 7 {
        joined.protocol_name.filter(|name| !name.is_empty())
    } else {
        Some(joined.protocol_name.unwrap_or_default())
    };

    JoinGroupResponse::default()
        .with_error_code(joined.error.code())
        .with_generation_id(joined.generation_id)
        .with_protocol_type(joined.protocol_type.map(text))
        .with_protocol_name(protocol_name.map(text))
        .with_leader(text(joined.leader))
        .with_skip_assignment(joined.skip_assignment)
        .with_member_id(text(joined.member_id))
        .with_members(joined.members.into_iter().map(member).collect())
}

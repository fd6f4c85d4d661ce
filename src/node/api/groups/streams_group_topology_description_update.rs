//! StreamsGroupTopologyDescriptionUpdate (93), version 0: a member uploads a description of its
//! topology (KIP-1331).
//!
//! Apache Kafka passes the description to a Java plugin. Like a broker without that plugin, Ottla
//! never requests a description in its heartbeat responses, and rejects this request.

use ottla_base::ErrorCode;
use ottla_wire::messages::streams_group_topology_description_update::{
    StreamsGroupTopologyDescriptionUpdateRequest as Request,
    StreamsGroupTopologyDescriptionUpdateResponse as Response,
};

use super::common::is_streams_protocol_enabled;
use crate::authorizer::{Operation, Resource};
use crate::{Ctx, MaybeReady};

pub fn handle(ctx: &Ctx, request: Request) -> MaybeReady<Response> {
    if !is_streams_protocol_enabled(ctx) {
        return failed(ErrorCode::UnsupportedVersion, None);
    }
    if !ctx.authorize(Operation::Read, Resource::Group, &request.group_id) {
        return failed(ErrorCode::GroupAuthorizationFailed, None);
    }

    let message = "The broker has no streams group topology description plugin configured.";
    failed(ErrorCode::UnsupportedVersion, Some(message))
}

fn failed(error: ErrorCode, message: Option<&str>) -> MaybeReady<Response> {
    MaybeReady::Now(Response {
        throttle_time_ms: 0,
        error_code: error.code(),
        error_message: message.map(str::to_owned),
    })
}

//! Forwards client requests to the active controller if that is another node, with the principal
//! and address of the client (KIP-590).
//!
//! Most requests and responses are forwarded unchanged, and the controller authorizes them.
//! Configuration changes are first validated here, because only a broker knows its own
//! configuration file.

use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use ottla_base::ErrorCode;
use ottla_kraft::controller_client::{Controllers, RESPONSE_WAIT_MAX};
use ottla_wire::header::{RequestHeader, ResponseHeader};
use ottla_wire::{Body, Next, PeerRequest, ThrottleField, peer_call};
use tracing::warn;

use super::table::Handler;
use super::{Ctx, MaybeReady, Response};

/// Forwards a request. If no controller responds, the client gets the response of the handler on
/// this node.
pub fn forward(
    controllers: &Arc<Controllers>,
    ctx: &Ctx,
    body: Bytes,
    handler: Handler,
    throttle_field: ThrottleField,
) -> MaybeReady<Response> {
    let controllers = controllers.clone();
    let ctx = ctx.clone();

    MaybeReady::later(async move {
        let mut frame = request_header(&ctx);
        frame.extend_from_slice(&body);

        match send(&controllers, &ctx, frame).await {
            Ok(bytes) => relayed_response(&ctx, bytes, throttle_field),
            // The controller is older than this node. Closing the connection makes the client
            // request the API versions again.
            Err(ErrorCode::UnsupportedVersion) => {
                Response::close("the active controller does not support this version")
            }
            Err(error) => {
                warn!(
                    error = error.name(),
                    "failed to forward request to the active controller"
                );
                handler(&ctx, body).ready().await
            }
        }
    })
}

/// Turns the body of the controller's response into the response for the client.
fn relayed_response(ctx: &Ctx, body: Bytes, throttle_field: ThrottleField) -> Response {
    let body = Body::from(body);
    let throttle_ms = throttle_field.get(&body, ctx.api_version).unwrap_or(0);
    let mut response = Response::from(body.with_header(ctx.response_header()));

    // The controller has throttled the client, but only this node can mute the connection.
    if let Ok(throttle_ms @ 1..) = u64::try_from(throttle_ms) {
        response.then = Next::Mute(throttle_ms);
    }

    response
}

/// Sends a request to the active controller on behalf of the client, in the version that the client
/// used.
pub async fn call_controller<C: PeerRequest>(
    ctx: &Ctx,
    controllers: &Controllers,
    request: &C,
) -> Result<C::Response, ErrorCode> {
    let unreadable = |_| ErrorCode::UnknownServerError;
    let mut frame = request_header(ctx);
    request
        .write_body(ctx.api_version, &mut frame)
        .map_err(unreadable)?;

    let response = send(controllers, ctx, frame).await?;
    peer_call::read_response::<C>(ctx.api_version, response).map_err(unreadable)
}

/// Returns the header of the client's request.
fn request_header(ctx: &Ctx) -> BytesMut {
    let header = RequestHeader {
        api_key: ctx.api_key,
        api_version: ctx.api_version,
        correlation_id: ctx.correlation_id,
        client_id: ctx.client_id.clone(),
    };

    let mut frame = BytesMut::new();
    header.write(&mut frame);
    frame
}

/// Sends a request and returns the body of the response.
async fn send(controllers: &Controllers, ctx: &Ctx, frame: BytesMut) -> Result<Bytes, ErrorCode> {
    let principal = &ctx.connection.principal;
    let client = ctx.connection.peer_addr.ip();
    let requests = controllers.requests();
    let forwarded = requests.forward(frame.freeze(), principal, client, RESPONSE_WAIT_MAX);
    let mut response = forwarded.await?;

    ResponseHeader::read(ctx.api_key, ctx.api_version, &mut response)
        .map_err(|_| ErrorCode::UnknownServerError)?;
    Ok(response)
}

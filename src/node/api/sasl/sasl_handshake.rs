//! SaslHandshake (17), versions 0-1: selects the SASL mechanism. Clients that use version 0 then
//! send their tokens without request headers, clients that use version 1 send them with
//! SaslAuthenticate. On an authenticated connection with a limited session, the request starts a
//! reauthentication.

use kafka_protocol::messages::{SaslHandshakeRequest, SaslHandshakeResponse};
use ottla_base::ErrorCode;

use super::login::{Handshake, Login};
use crate::conversions::text;
use crate::{Ctx, MaybeReady, Response};

pub fn handle(
    ctx: &Ctx,
    request: SaslHandshakeRequest,
) -> MaybeReady<Response<SaslHandshakeResponse>> {
    let enabled = ctx.node.logins.enabled_mechanisms(&ctx.connection.listener);
    if enabled.is_empty() {
        // The listener does not use SASL.
        return MaybeReady::Now(failed(ErrorCode::IllegalSaslState).into());
    }

    let requested = enabled
        .iter()
        .copied()
        .find(|mechanism| mechanism.name() == &*request.mechanism);
    let are_bare = ctx.api_version == 0;
    let handshake = ctx
        .connection
        .state
        .with(|login: &mut Login| login.start(requested, are_bare));

    let mechanisms = enabled
        .iter()
        .map(|mechanism| text(mechanism.name()))
        .collect();
    match handshake {
        Handshake::Started => {
            let response = SaslHandshakeResponse::default().with_mechanisms(mechanisms);
            MaybeReady::Now(response.into())
        }
        Handshake::UnsupportedMechanism => {
            let response = failed(ErrorCode::UnsupportedSaslMechanism).with_mechanisms(mechanisms);
            super::refuse(ctx, response, "SASL mechanism is not enabled")
        }
        // The connection stays open, and its session continues.
        Handshake::LoggedIn => MaybeReady::Now(failed(ErrorCode::IllegalSaslState).into()),
        Handshake::Repeated => {
            let response = failed(ErrorCode::IllegalSaslState);
            super::refuse(ctx, response, "a second SASL handshake")
        }
    }
}

fn failed(error: ErrorCode) -> SaslHandshakeResponse {
    SaslHandshakeResponse::default().with_error_code(error.code())
}

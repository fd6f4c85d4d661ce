//! SaslHandshake (17), versions 0-1: selects the SASL mechanism. Clients that use version 0 then
//! send their tokens without request headers, clients that use version 1 send them with
//! SaslAuthenticate. On an authenticated connection with a limited session, the request starts a
//! reauthentication.

use kafka_protocol::messages::{SaslHandshakeRequest, SaslHandshakeResponse};
use ottla_base::ErrorCode;
use ottla_config::SaslMechanism;

use super::login::{Handshake, Login};
use crate::conversions::text;
use crate::{Ctx, MaybeReady, Response};

pub fn handle(
    ctx: &Ctx,
    request: SaslHandshakeRequest,
) -> MaybeReady<Response<SaslHandshakeResponse>> {
    let logins = &ctx.node.logins;
    let offer = logins.offer(&ctx.connection.listener).into_iter();
    let offered = offer.flat_map(|offer| offer.mechanisms.iter().map(|(mechanism, _)| *mechanism));
    let offered: Vec<SaslMechanism> = offered.collect();
    let refusal = |code: ErrorCode| SaslHandshakeResponse::default().with_error_code(code.code());
    if offered.is_empty() {
        // The listener does not use SASL.
        return MaybeReady::Now(refusal(ErrorCode::IllegalSaslState).into());
    }
    let requested = offered
        .iter()
        .copied()
        .find(|mechanism| mechanism.name() == &*request.mechanism);
    let are_bare = ctx.api_version == 0;
    let started = ctx
        .connection
        .state
        .with(|login: &mut Login| login.start(requested, are_bare));
    let mechanisms = offered
        .iter()
        .map(|mechanism| text(mechanism.name()))
        .collect();
    let (response, reason) = match (started, requested) {
        (Handshake::LoggedIn, _) => {
            return MaybeReady::Now(refusal(ErrorCode::IllegalSaslState).into());
        }
        (Handshake::GoOn, Some(_)) => {
            let response = SaslHandshakeResponse::default().with_mechanisms(mechanisms);
            return MaybeReady::Now(response.into());
        }
        (Handshake::GoOn, None) => (
            refusal(ErrorCode::UnsupportedSaslMechanism).with_mechanisms(mechanisms),
            "SASL mechanism is not enabled",
        ),
        (Handshake::Again, _) => (
            refusal(ErrorCode::IllegalSaslState),
            "a second SASL handshake",
        ),
    };
    super::refuse(ctx, response, reason)
}

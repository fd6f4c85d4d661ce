//! SaslAuthenticate (36), versions 0-2: a token of the mechanism selected by SaslHandshake, and the
//! server's response. From version 1 on, the response contains the session lifetime.

use std::time::Duration;

use bytes::Bytes;
use kafka_protocol::messages::{SaslAuthenticateRequest, SaslAuthenticateResponse};
use ottla_base::ErrorCode;
use tokio::time::sleep;

use super::exchange::VerificationData;
use super::login::{FailedLogin, Login};
use crate::conversions::message;
use crate::{Ctx, MaybeReady, Response};

pub fn handle(
    ctx: &Ctx,
    request: SaslAuthenticateRequest,
) -> MaybeReady<Response<SaslAuthenticateResponse>> {
    let message = request.auth_bytes;
    let listener = &ctx.connection.listener;
    let (awaits_token, verification_data) = ctx.connection.state.with(|login: &mut Login| {
        let verification_data = login.verification_data(&message, &ctx.node, listener);
        (login.awaits_token(), verification_data)
    });
    if !awaits_token {
        let text = "SaslAuthenticate request received after successful authentication";
        return MaybeReady::Now(refusal(ErrorCode::IllegalSaslState, text).into());
    }

    // Most messages are verified at once. For the others, `verification_data` is a future that does
    // the slow work, such as checking a signature. An `exclusive` response makes later requests of
    // the connection wait, because they depend on the result of the login.
    let Some(verification_data) = verification_data else {
        return match process_token(ctx, &message, None) {
            Ok(response) => MaybeReady::Now(response.into()),
            Err(refused) => MaybeReady::exclusive(refuse(refused, ctx.node.logins.failure_delay)),
        };
    };

    let ctx = ctx.clone();
    MaybeReady::exclusive(async move {
        match process_token(&ctx, &message, verification_data.await) {
            Ok(response) => response.into(),
            Err(refused) => refuse(refused, ctx.node.logins.failure_delay).await,
        }
    })
}

fn process_token(
    ctx: &Ctx,
    message: &[u8],
    verification_data: Option<VerificationData>,
) -> Result<SaslAuthenticateResponse, FailedLogin> {
    let step = ctx.connection.state.with(|login: &mut Login| {
        login.process(message, verification_data, &ctx.node, &ctx.connection)
    })?;

    let response = SaslAuthenticateResponse::default()
        .with_auth_bytes(Bytes::from(step.response))
        .with_session_lifetime_ms(i64::try_from(step.session_ms).unwrap_or(i64::MAX));
    Ok(response)
}

/// Waits for `delay`, sends the error if the failure has a message, and closes the connection.
async fn refuse(refused: FailedLogin, delay: Duration) -> Response<SaslAuthenticateResponse> {
    sleep(delay).await;
    match &refused.message {
        Some(text) => {
            let response = refusal(ErrorCode::SaslAuthenticationFailed, text);
            Response::from(response).and_close(refused.reason())
        }
        None => Response::close(refused.reason()),
    }
}

fn refusal(code: ErrorCode, text: &str) -> SaslAuthenticateResponse {
    SaslAuthenticateResponse::default()
        .with_error_code(code.code())
        .with_error_message(message(text))
}

//! SaslAuthenticate (36), versions 0-2: a token of the mechanism selected by SaslHandshake, and the
//! server's response. From version 1 on, the response contains the session lifetime.

use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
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
    let token = request.auth_bytes;
    let next_step = ctx.connection.state.with(|login: &mut Login| {
        if !login.awaits_token() {
            return NextStep::RejectRequest;
        }
        match login.start_verification(&token, &ctx.node, &ctx.connection.listener) {
            Some(verification) => NextStep::AwaitVerification(verification),
            None => NextStep::ProcessToken,
        }
    });

    match next_step {
        NextStep::RejectRequest => {
            let text = "SaslAuthenticate request received after successful authentication";
            MaybeReady::Now(failed(ErrorCode::IllegalSaslState, text).into())
        }
        NextStep::ProcessToken => match process_token(ctx, &token, None) {
            Ok(response) => MaybeReady::Now(response.into()),
            Err(failure) => MaybeReady::exclusive(refuse(failure, ctx.node.logins.failure_delay)),
        },
        NextStep::AwaitVerification(verification) => {
            respond_after_verification(ctx, token, verification)
        }
    }
}

/// The slow part of verifying a token, such as checking a signature.
type Verification = BoxFuture<'static, Option<VerificationData>>;

/// How a request continues, depending on the state of the login.
enum NextStep {
    /// The login expects no token.
    RejectRequest,
    /// The token can be verified at once, as most can.
    ProcessToken,
    AwaitVerification(Verification),
}

/// The response is `exclusive`, so later requests of the connection wait. They depend on the result
/// of the login.
fn respond_after_verification(
    ctx: &Ctx,
    token: Bytes,
    verification: Verification,
) -> MaybeReady<Response<SaslAuthenticateResponse>> {
    let ctx = ctx.clone();
    MaybeReady::exclusive(async move {
        match process_token(&ctx, &token, verification.await) {
            Ok(response) => response.into(),
            Err(failure) => refuse(failure, ctx.node.logins.failure_delay).await,
        }
    })
}

fn process_token(
    ctx: &Ctx,
    token: &[u8],
    verification_data: Option<VerificationData>,
) -> Result<SaslAuthenticateResponse, FailedLogin> {
    let reply = ctx.connection.state.with(|login: &mut Login| {
        login.process(token, verification_data, &ctx.node, &ctx.connection)
    })?;

    let response = SaslAuthenticateResponse::default()
        .with_auth_bytes(Bytes::from(reply.response))
        .with_session_lifetime_ms(i64::try_from(reply.session_ms).unwrap_or(i64::MAX));
    Ok(response)
}

/// Waits for `delay`, sends the error if the failure has a message, and closes the connection.
async fn refuse(failure: FailedLogin, delay: Duration) -> Response<SaslAuthenticateResponse> {
    sleep(delay).await;
    match &failure.message {
        Some(text) => {
            let response = failed(ErrorCode::SaslAuthenticationFailed, text);
            Response::from(response).and_close(failure.reason())
        }
        None => Response::close(failure.reason()),
    }
}

fn failed(code: ErrorCode, text: &str) -> SaslAuthenticateResponse {
    SaslAuthenticateResponse::default()
        .with_error_code(code.code())
        .with_error_message(message(text))
}

//! ExpireDelegationToken (40), versions 1-2: changes the expiry time of a token, or expires it
//! immediately.

use kafka_protocol::messages::{ExpireDelegationTokenRequest, ExpireDelegationTokenResponse};
use ottla_base::ErrorCode;
use ottla_metadata::Controller;

use super::respond_to_change;
use crate::{Ctx, MaybeReady};

pub fn handle(
    ctx: &Ctx,
    request: ExpireDelegationTokenRequest,
) -> MaybeReady<ExpireDelegationTokenResponse> {
    let fields =
        |request: ExpireDelegationTokenRequest| (request.hmac, request.expiry_time_period_ms);
    respond_to_change(ctx, request, fields, Controller::expire_token, response)
}

fn response(code: ErrorCode, end_ms: i64) -> ExpireDelegationTokenResponse {
    ExpireDelegationTokenResponse::default()
        .with_error_code(code.code())
        .with_expiry_timestamp_ms(end_ms)
}

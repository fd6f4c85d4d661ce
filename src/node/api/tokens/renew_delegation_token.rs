//! RenewDelegationToken (39), versions 1-2: extends the expiry time of a token, up to its maximum
//! lifetime.

use kafka_protocol::messages::{RenewDelegationTokenRequest, RenewDelegationTokenResponse};
use ottla_base::ErrorCode;
use ottla_metadata::Controller;

use super::respond_to_change;
use crate::{Ctx, MaybeReady};

pub fn handle(
    ctx: &Ctx,
    request: RenewDelegationTokenRequest,
) -> MaybeReady<RenewDelegationTokenResponse> {
    let fields = |request: RenewDelegationTokenRequest| (request.hmac, request.renew_period_ms);
    respond_to_change(ctx, request, fields, Controller::renew_token, response)
}

fn response(code: ErrorCode, end_ms: i64) -> RenewDelegationTokenResponse {
    RenewDelegationTokenResponse::default()
        .with_error_code(code.code())
        .with_expiry_timestamp_ms(end_ms)
}

//! Delegation tokens (KIP-48, KIP-373): secrets that authenticate other clients as the owner for a
//! limited time. One file per API.
//!
//! Clients must be authenticated, but not with a delegation token. For forwarded requests, the
//! forwarding broker has checked this.

pub mod create_delegation_token;
pub mod describe_delegation_token;
pub mod expire_delegation_token;
pub mod renew_delegation_token;

use bytes::Bytes;
use kafka_protocol::protocol::StrBytes;
use ottla_base::ErrorCode;
use ottla_config::ANONYMOUS;
use ottla_metadata::controller::TokenChange;
use ottla_metadata::{Controller, Image, Outcome, Problem};
use ottla_wire::PeerRequest;
use ottla_wire::service::ConnectionInfo;

use super::conversions::text;
use super::cpu_permits::Pool;
use super::{Ctx, MaybeReady, forwarding, sasl};

/// Expiry time in error responses of the broker. Error responses of the controller contain 0.
const NO_TIME_MS: i64 = -1;

fn check_requester(ctx: &Ctx) -> Result<(), ErrorCode> {
    if may_manage_tokens(&ctx.connection) {
        Ok(())
    } else {
        Err(ErrorCode::DelegationTokenRequestNotAllowed)
    }
}

/// Returns whether the client is authenticated, and not with a delegation token.
pub(super) fn may_manage_tokens(connection: &ConnectionInfo) -> bool {
    // A SASL listener admits requests only after a login. On a TLS listener, a client without a
    // certificate is anonymous. The client of a forwarded request was checked by the forwarding
    // broker.
    let protocol = connection.listener.protocol;
    let has_certificate = || protocol.has_tls() && **connection.principal != *ANONYMOUS;
    let is_authenticated = protocol.has_sasl() || has_certificate() || connection.is_forwarded;
    is_authenticated && !sasl::is_by_token(connection)
}

/// Controller operation that changes a token. The last argument is the current time, and the result
/// is the new expiry time.
type TokenOperation = fn(&Controller, &Image, &TokenChange, i64) -> Result<Outcome<i64>, Problem>;

/// Handles a request that changes the expiry time of a token, locally or on the active controller.
/// `fields` extracts the secret and the period from the request. `response` builds the response
/// from error and expiry time.
fn respond_to_change<Q>(
    ctx: &Ctx,
    request: Q,
    fields: fn(Q) -> (Bytes, i64),
    operation: TokenOperation,
    response: fn(ErrorCode, i64) -> Q::Response,
) -> MaybeReady<Q::Response>
where
    Q: PeerRequest + Send + Sync + 'static,
    Q::Response: Send + 'static,
{
    if let Err(code) = check_requester(ctx) {
        return MaybeReady::Now(response(code, NO_TIME_MS));
    }

    let ctx = ctx.clone();
    MaybeReady::later(async move {
        // `controllers` returns `None` if the request is for the controller of this process.
        if let Some(controllers) = ctx.controllers() {
            let forwarded = forwarding::call_controller(&ctx, controllers, &request).await;
            return forwarded.unwrap_or_else(|code| response(code, NO_TIME_MS));
        }

        let (secret, period_ms) = fields(request);
        match change_token(&ctx, secret, period_ms, operation).await {
            Ok(end_ms) => response(ErrorCode::None, end_ms),
            Err(code) => response(code, 0),
        }
    })
}

/// Changes the token with this secret on the local controller. Returns the new expiry time.
async fn change_token(
    ctx: &Ctx,
    secret: Bytes,
    period_ms: i64,
    operation: TokenOperation,
) -> Result<i64, ErrorCode> {
    let Some(key) = ctx.node.logins.token_key.clone() else {
        return Err(ErrorCode::DelegationTokenAuthDisabled);
    };

    // The request identifies the token by its secret. Secrets are not stored but derived from the
    // token id, so the search computes the secret of each token. That can take long, so it runs in
    // another task, with a CPU permit that limits how many such tasks run at once.
    let find_token = move |ctx: &Ctx| {
        ctx.image()
            .delegation_tokens
            .keys()
            .find(|id| key.is_secret_of(id, &secret))
            .cloned()
    };
    let token_id = ctx
        .run_with_permit(Pool::General, find_token)
        .await
        .flatten();

    let token_change = TokenChange {
        // An unknown secret results in an empty id, for which the controller reports an unknown
        // token.
        token_id: token_id.unwrap_or_default(),
        principal: ctx.connection.principal.to_string(),
        period_ms,
    };
    let changed = ctx
        .node
        .controller
        .try_write(move |controller, image, now_ms| {
            operation(controller, image, &token_change, now_ms)
        });
    changed.await.map_err(|problem| problem.code)
}

fn principal(kind: &str, name: &str) -> String {
    format!("{kind}:{name}")
}

/// Splits a principal into type and name.
fn split_principal(principal: &str) -> (StrBytes, StrBytes) {
    let (kind, name) = principal.split_once(':').unwrap_or(("", principal));
    (text(kind), text(name))
}

//! CreateDelegationToken (38), versions 1-3: creates a token for the client itself or, from version
//! 3 on, for another user (KIP-373).

use kafka_protocol::messages::{CreateDelegationTokenRequest, CreateDelegationTokenResponse};
use ottla_base::ErrorCode;
use ottla_metadata::controller::CreateToken;
use ottla_metadata::records::DelegationTokenRecord;

use super::{NO_TIME_MS, check_requester, principal, split_principal};
use crate::authorizer::{Operation, Resource};
use crate::conversions::text;
use crate::{Ctx, MaybeReady, forwarding};

pub fn handle(
    ctx: &Ctx,
    request: CreateDelegationTokenRequest,
) -> MaybeReady<CreateDelegationTokenResponse> {
    let new_token = token_to_create(ctx, &request);
    let blank = blank_response(ctx, &new_token);
    if let Err(code) = check(ctx, &request, &new_token) {
        return MaybeReady::Now(refused(blank, code));
    }

    let ctx = ctx.clone();
    MaybeReady::later(async move {
        // `controllers` returns `None` if the request is for the controller of this process.
        if let Some(controllers) = ctx.controllers() {
            let response = forwarding::call_controller(&ctx, controllers, &request).await;
            return response.unwrap_or_else(|code| refused(blank, code));
        }

        match create(&ctx, new_token).await {
            Ok((token, secret)) => blank
                .with_issue_timestamp_ms(token.issue_timestamp)
                .with_expiry_timestamp_ms(token.expiration_timestamp)
                .with_max_timestamp_ms(token.max_timestamp)
                .with_token_id(text(token.token_id))
                .with_hmac(secret.into()),
            // Errors of the controller have 0 in the timestamps, unlike those of `refused`.
            Err(code) => blank.with_error_code(code.code()),
        }
    })
}

fn token_to_create(ctx: &Ctx, request: &CreateDelegationTokenRequest) -> CreateToken {
    let requester = ctx.connection.principal.to_string();
    // A request without an owner creates the token for the client itself.
    let owner = match request.owner_principal_name.as_deref() {
        Some(name) if !name.is_empty() => {
            let kind = request.owner_principal_type.as_deref().unwrap_or_default();
            principal(kind, name)
        }
        _ => requester.clone(),
    };
    let renewers = request
        .renewers
        .iter()
        .map(|renewer| principal(&renewer.principal_type, &renewer.principal_name));

    CreateToken {
        owner,
        requester,
        renewers: renewers.collect(),
        lifetime_ms: request.max_lifetime_ms,
    }
}

/// Checks that the client may create a token for this owner, and that the principal types are
/// valid.
fn check(
    ctx: &Ctx,
    request: &CreateDelegationTokenRequest,
    new_token: &CreateToken,
) -> Result<(), ErrorCode> {
    check_requester(ctx)?;

    let CreateToken {
        owner, requester, ..
    } = new_token;
    if owner != requester && !ctx.authorize(Operation::CreateTokens, Resource::User, owner) {
        return Err(ErrorCode::DelegationTokenAuthorizationFailed);
    }

    let lacks_owner_type = request.owner_principal_type.is_none() && owner != requester;
    let are_renewers_users = request
        .renewers
        .iter()
        .all(|renewer| &*renewer.principal_type == "User");
    if lacks_owner_type || !are_renewers_users {
        return Err(ErrorCode::InvalidPrincipalType);
    }

    Ok(())
}

/// Creates a token and returns it with its secret.
async fn create(
    ctx: &Ctx,
    new_token: CreateToken,
) -> Result<(DelegationTokenRecord, Vec<u8>), ErrorCode> {
    let Some(key) = &ctx.node.logins.token_key else {
        return Err(ErrorCode::DelegationTokenAuthDisabled);
    };

    let created = ctx
        .node
        .controller
        .try_write(move |controller, image, now_ms| {
            controller.create_token(image, new_token, now_ms)
        });
    let token = created.await.map_err(|problem| problem.code)?;

    let secret = key.secret(&token.token_id);
    Ok((token, secret))
}

/// Returns a response with only the owner and the requester.
fn blank_response(ctx: &Ctx, new_token: &CreateToken) -> CreateDelegationTokenResponse {
    let (kind, name) = split_principal(&new_token.owner);
    let response = CreateDelegationTokenResponse::default()
        .with_principal_type(kind)
        .with_principal_name(name);
    if ctx.api_version < 3 {
        return response;
    }

    let (kind, name) = split_principal(&new_token.requester);
    response
        .with_token_requester_principal_type(kind)
        .with_token_requester_principal_name(name)
}

/// Returns the response for an error of the broker, with -1 in the timestamps.
fn refused(blank: CreateDelegationTokenResponse, code: ErrorCode) -> CreateDelegationTokenResponse {
    blank
        .with_error_code(code.code())
        .with_issue_timestamp_ms(NO_TIME_MS)
        .with_expiry_timestamp_ms(NO_TIME_MS)
        .with_max_timestamp_ms(NO_TIME_MS)
}

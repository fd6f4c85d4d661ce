//! DescribeDelegationToken (41), versions 1-3: returns tokens with their secrets. The client gets
//! the tokens of which it is the owner, requester or renewer, and the tokens that it has permission
//! to describe.

use std::collections::HashSet;

use kafka_protocol::messages::describe_delegation_token_response::{
    DescribedDelegationToken, DescribedDelegationTokenRenewer,
};
use kafka_protocol::messages::{DescribeDelegationTokenRequest, DescribeDelegationTokenResponse};
use ottla_base::ErrorCode;
use ottla_metadata::records::DelegationTokenRecord;
use ottla_security::tokens::TokenKey;

use super::{check_requester, principal, split_principal};
use crate::authorizer::{Operation, Resource};
use crate::conversions::text;
use crate::cpu_permits::Pool;
use crate::{Ctx, MaybeReady};

pub fn handle(
    ctx: &Ctx,
    request: DescribeDelegationTokenRequest,
) -> MaybeReady<DescribeDelegationTokenResponse> {
    if let Err(code) = check_requester(ctx) {
        return MaybeReady::Now(failed(code));
    }
    let Some(key) = ctx.node.logins.token_key.clone() else {
        return MaybeReady::Now(failed(ErrorCode::DelegationTokenAuthDisabled));
    };

    // A null list selects the tokens of all owners, an empty one none.
    let owners: Option<HashSet<String>> = request.owners.map(|owners| {
        owners
            .iter()
            .map(|owner| principal(&owner.principal_type, &owner.principal_name))
            .collect()
    });

    let ctx = ctx.clone();
    MaybeReady::later(async move {
        // Runs on a blocking thread, because the secret of each token must be computed.
        let described = ctx.run_with_permit(Pool::General, move |ctx| {
            ctx.image()
                .delegation_tokens
                .values()
                .filter(|token| is_selected(owners.as_ref(), token) && may_describe(ctx, token))
                .map(|token| describe(ctx, &key, token))
                .collect()
        });

        match described.await {
            Some(tokens) => DescribeDelegationTokenResponse::default().with_tokens(tokens),
            // The task has panicked.
            None => failed(ErrorCode::UnknownServerError),
        }
    })
}

fn failed(code: ErrorCode) -> DescribeDelegationTokenResponse {
    DescribeDelegationTokenResponse::default().with_error_code(code.code())
}

/// Returns the renewers, the owner and the requester of a token.
fn principals(token: &DelegationTokenRecord) -> impl Iterator<Item = &str> {
    let renewers = token.renewers.iter().map(String::as_str);
    renewers.chain([&*token.owner, &*token.requester])
}

/// Returns whether the token passes the filter of the request. Despite its name, the filter also
/// matches requesters and renewers.
fn is_selected(owners: Option<&HashSet<String>>, token: &DelegationTokenRecord) -> bool {
    match owners {
        Some(owners) => principals(token).any(|principal| owners.contains(principal)),
        None => true,
    }
}

fn may_describe(ctx: &Ctx, token: &DelegationTokenRecord) -> bool {
    principals(token).any(|principal| principal == &**ctx.connection.principal)
        || ctx.audit(
            Operation::Describe,
            Resource::DelegationToken,
            &token.token_id,
        )
        || ctx.audit(Operation::DescribeTokens, Resource::User, &token.owner)
}

fn describe(ctx: &Ctx, key: &TokenKey, token: &DelegationTokenRecord) -> DescribedDelegationToken {
    let renewer = |renewer: &String| {
        let (kind, name) = split_principal(renewer);
        DescribedDelegationTokenRenewer::default()
            .with_principal_type(kind)
            .with_principal_name(name)
    };

    let (kind, name) = split_principal(&token.owner);
    let described = DescribedDelegationToken::default()
        .with_principal_type(kind)
        .with_principal_name(name)
        .with_issue_timestamp(token.issue_timestamp)
        .with_expiry_timestamp(token.expiration_timestamp)
        .with_max_timestamp(token.max_timestamp)
        .with_token_id(text(&*token.token_id))
        .with_hmac(key.secret(&token.token_id).into())
        .with_renewers(token.renewers.iter().map(renewer).collect());
    if ctx.api_version < 3 {
        return described;
    }

    let (kind, name) = split_principal(&token.requester);
    described
        .with_token_requester_principal_type(kind)
        .with_token_requester_principal_name(name)
}

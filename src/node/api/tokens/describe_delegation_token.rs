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

use super::{check_requester, parts, principal};
use crate::authorizer::{Operation, Resource};
use crate::conversions::text;
use crate::cpu_permits::Pool;
use crate::{Ctx, MaybeReady};

pub fn handle(
    ctx: &Ctx,
    request: DescribeDelegationTokenRequest,
) -> MaybeReady<DescribeDelegationTokenResponse> {
    let key = check_requester(ctx).and_then(|()| {
        let key = ctx.node.logins.token_key.clone();
        key.ok_or(ErrorCode::DelegationTokenAuthDisabled)
    });
    let key = match key {
        Ok(key) => key,
        Err(code) => {
            return MaybeReady::Now(
                DescribeDelegationTokenResponse::default().with_error_code(code.code()),
            );
        }
    };
    // A null list selects the tokens of all owners, an empty one none.
    let owners = request.owners.map(|owners| {
        let owners = owners.iter();
        let owners = owners.map(|owner| principal(&owner.principal_type, &owner.principal_name));
        owners.collect::<HashSet<String>>()
    });
    let ctx = ctx.clone();
    // Runs on a blocking thread, because the secret of each token must be computed.
    MaybeReady::later(async move {
        let described = ctx.run_with_permit(Pool::General, move |ctx| {
            let image = ctx.image();
            let tokens = image.delegation_tokens.values();
            tokens
                .filter(|token| is_shown(ctx, owners.as_ref(), token))
                .map(|token| describe(ctx, &key, token))
                .collect()
        });
        match described.await {
            Some(tokens) => DescribeDelegationTokenResponse::default().with_tokens(tokens),
            None => DescribeDelegationTokenResponse::default()
                .with_error_code(ErrorCode::UnknownServerError.code()),
        }
    })
}

fn is_shown(ctx: &Ctx, owners: Option<&HashSet<String>>, token: &DelegationTokenRecord) -> bool {
    let principals = || {
        let renewers = token.renewers.iter().map(String::as_str);
        renewers.chain([&*token.owner, &*token.requester])
    };
    if owners.is_some_and(|owners| !principals().any(|principal| owners.contains(principal))) {
        return false;
    }
    principals().any(|principal| principal == &**ctx.connection.principal)
        || ctx.audit(
            Operation::Describe,
            Resource::DelegationToken,
            &token.token_id,
        )
        || ctx.audit(Operation::DescribeTokens, Resource::User, &token.owner)
}

fn describe(ctx: &Ctx, key: &TokenKey, token: &DelegationTokenRecord) -> DescribedDelegationToken {
    let renewer = |renewer: &String| {
        let (kind, name) = parts(renewer);
        DescribedDelegationTokenRenewer::default()
            .with_principal_type(kind)
            .with_principal_name(name)
    };
    let (kind, name) = parts(&token.owner);
    let described = DescribedDelegationToken::default()
        .with_principal_type(kind)
        .with_principal_name(name)
        .with_issue_timestamp(token.issue_timestamp)
        .with_expiry_timestamp(token.expiration_timestamp)
        .with_max_timestamp(token.max_timestamp)
        .with_token_id(text(&*token.token_id))
        .with_hmac(key.secret(&token.token_id).into())
        .with_renewers(token.renewers.iter().map(renewer).collect());
    let (kind, name) = parts(&token.requester);
    match ctx.api_version {
        ..3 => described,
        _ => described
            .with_token_requester_principal_type(kind)
            .with_token_requester_principal_name(name),
    }
}

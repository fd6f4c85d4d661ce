//! Signed tokens with the rules of Strimzi's OAuth library. Unlike Kafka's validator, it allows no
//! clock skew, and ignores `iat` and `nbf`.

use ottla_config::sasl::oauth::strimzi::{StrimziRules, UsernameClaim};
use serde_json::Value;

use super::keys::KeySet;
use super::signed::{claim_seconds, header, verified_claims, wanted_key};
use super::{Bearer, BearerError, Claims};

pub fn check(
    token: &str,
    keys: &KeySet,
    rules: &StrimziRules,
    now_ms: i64,
) -> Result<Bearer, BearerError> {
    let header = header(token)?;
    let claims = verified_claims(token, keys, &wanted_key(&header)?)?;
    let ends_s = claim_seconds(&claims, "exp")?.ok_or(Claims::wrong("exp", "it is missing"))?;
    let ends_ms = ends_s
        .checked_mul(1000)
        .ok_or(Claims::wrong("exp", "out of range"))?;
    if now_ms > ends_ms {
        return Err(Claims::wrong("exp", "the token has expired"));
    }
    if rules.issuer.is_some() && claims.text("iss")? != rules.issuer.as_deref() {
        return Err(Claims::wrong(
            "iss",
            "does not match oauth.valid.issuer.uri",
        ));
    }
    let kind = claims.0.get("typ").or(claims.get("token_type"));
    if rules.checks_type && kind.and_then(Value::as_str) != Some("Bearer") {
        return Err(Claims::wrong(
            "typ",
            "is not Bearer (oauth.check.access.token.type)",
        ));
    }
    if let Some(expected) = &rules.audience
        && !has_audience(&claims, expected)
    {
        return Err(Claims::wrong("aud", "does not contain oauth.client.id"));
    }
    let principal = rules
        .usernames
        .iter()
        .find_map(|name| username(&claims, name));
    let first = rules.usernames.first().map_or("sub", |name| &name.claim);
    let principal = principal.ok_or(Claims::wrong(first, "it is missing"))?;
    Ok(Bearer { principal, ends_ms })
}

fn has_audience(claims: &Claims, expected: &str) -> bool {
    match claims.get("aud") {
        Some(Value::String(text)) => text.split(' ').any(|audience| audience == expected),
        Some(Value::Array(all)) => all.iter().any(|audience| audience == expected),
        _ => false,
    }
}

fn username(claims: &Claims, UsernameClaim { claim, prefix }: &UsernameClaim) -> Option<String> {
    match claims.get(claim)? {
        Value::String(name) if !name.is_empty() => Some(format!("{prefix}{name}")),
        Value::Number(number) => Some(format!("{prefix}{number}")),
        _ => None,
    }
}

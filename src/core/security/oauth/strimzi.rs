//! Validation of signed OAuth tokens with the rules of Strimzi's OAuth library, for listeners that
//! are configured with its callback handler.
//!
//! It checks these *claims* (fields) of a token: the expiry `exp` and, if configured, the issuer
//! `iss`, the type `typ` and the audiences `aud`. Unlike Kafka's validator, it allows no clock
//! skew, and ignores the issue time `iat` and the start of the validity `nbf`.

use ottla_config::sasl::oauth::strimzi::{StrimziRules, UsernameClaim};
use serde_json::Value;

use super::keys::KeySet;
use super::signed::{expiry_ms, header, required_seconds, verified_claims, wanted_key};
use super::{Bearer, BearerError, Claims};

/// Validates a token with the rules of Strimzi's validator.
pub fn check(
    token: &str,
    keys: &KeySet,
    rules: &StrimziRules,
    now_ms: i64,
) -> Result<Bearer, BearerError> {
    let header = header(token)?;
    let claims = verified_claims(token, keys, &wanted_key(&header)?)?;

    let ends_ms = expiry_ms(required_seconds(&claims, "exp")?)?;
    if now_ms > ends_ms {
        return Err(Claims::invalid("exp", "the token has expired"));
    }

    if let Some(expected) = &rules.issuer
        && claims.text("iss")? != Some(expected)
    {
        return Err(Claims::invalid(
            "iss",
            "does not match oauth.valid.issuer.uri",
        ));
    }
    if rules.checks_type && token_type(&claims) != Some("Bearer") {
        return Err(Claims::invalid(
            "typ",
            "is not Bearer (oauth.check.access.token.type)",
        ));
    }
    if let Some(expected) = &rules.audience
        && !has_audience(&claims, expected)
    {
        return Err(Claims::invalid("aud", "does not contain oauth.client.id"));
    }

    // The claims for the user name are in the order of preference; the first usable one applies.
    let principal = rules
        .usernames
        .iter()
        .find_map(|name| username(&claims, name));
    let Some(principal) = principal else {
        let preferred_claim = rules.usernames.first().map_or("sub", |name| &name.claim);
        return Err(Claims::missing(preferred_claim));
    };

    Ok(Bearer { principal, ends_ms })
}

/// Returns `typ`, or `token_type` if there is no `typ`. `Claims::get` treats null as missing, so
/// `typ` is read from the map directly: a `typ` of null must not fall back to `token_type`.
fn token_type(claims: &Claims) -> Option<&str> {
    let value = claims.0.get("typ").or(claims.get("token_type"))?;
    value.as_str()
}

/// Returns whether `aud` contains this audience. Spaces separate the audiences in a string.
fn has_audience(claims: &Claims, expected: &str) -> bool {
    match claims.get("aud") {
        Some(Value::String(text)) => text.split(' ').any(|audience| audience == expected),
        Some(Value::Array(audiences)) => audiences.iter().any(|audience| audience == expected),
        _ => false,
    }
}

/// Returns the value of the claim after its prefix, if it is a non-empty string or a number.
fn username(claims: &Claims, UsernameClaim { claim, prefix }: &UsernameClaim) -> Option<String> {
    match claims.get(claim)? {
        Value::String(name) if !name.is_empty() => Some(format!("{prefix}{name}")),
        Value::Number(number) => Some(format!("{prefix}{number}")),
        _ => None,
    }
}

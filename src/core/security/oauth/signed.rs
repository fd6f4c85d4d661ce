//! Validation of signed OAuth tokens (JSON Web Tokens, RFC 7519) with the rules of Apache Kafka.
//!
//! A token has the form `header.claims.signature`. The header selects the key, and the *claims* are
//! the statements of the issuer. They are only read after the signature has been verified:
//!
//! - `exp`, `iat` and `nbf`: the times of expiry, of issue, and before which the token is invalid.
//! - `iss` and `aud`: the issuer, and the audiences for which the token is meant.
//! - `sub` and `jti`: the user, and the id of the token.

use std::collections::BTreeSet;

use base64::Engine as _;
use ottla_config::java_trim;
use ottla_config::sasl::oauth::SignedRules;
use serde_json::Value;

use super::keys::{KeySet, WantedKey};
use super::{BASE64, Bearer, BearerError, Claims, decode_part};

/// Content types that announce another token in place of the claims.
const NESTED_TYPES: [&str; 2] = ["jwt", "application/jwt"];

/// Validates a token with the rules of Kafka's validator.
pub fn check(
    token: &str,
    keys: &KeySet,
    rules: &SignedRules,
    now_ms: i64,
) -> Result<Bearer, BearerError> {
    let header = header(token)?;
    let content_type = header.text("cty")?.unwrap_or_default();
    let is_nested = NESTED_TYPES
        .iter()
        .any(|nested| nested.eq_ignore_ascii_case(content_type));
    if is_nested {
        return Err(BearerError::Malformed("nested tokens are not supported"));
    }

    // Unlike Strimzi's validator, Kafka's also selects the key by its thumbprints.
    let wanted = WantedKey {
        sha1_thumbprint: header.text("x5t")?,
        sha256_thumbprint: header.text("x5t#S256")?,
        ..wanted_key(&header)?
    };
    let claims = verified_claims(token, keys, &wanted)?;

    check_claims(&claims, rules, now_ms / 1000)
}

/// Reads the header of a token (RFC 7515). It is a JSON object without repeated keys, like the
/// claims, so the type `Claims` represents it too.
pub(super) fn header(token: &str) -> Result<Claims, BearerError> {
    let encoded = token.split('.').next().unwrap_or_default();
    let header: Claims = decode_part(encoded)?;

    // `b64: false` announces claims that are not in base64url (RFC 7797).
    if header.get("b64").and_then(Value::as_bool) == Some(false) {
        return Err(BearerError::Malformed("unencoded claims are not supported"));
    }

    // `crit` lists the parameters that the recipient must support.
    let is_supported = match header.get("crit") {
        None => true,
        Some(Value::Array(names)) => names.iter().all(|name| name == "b64"),
        Some(_) => false,
    };
    if !is_supported {
        return Err(BearerError::Malformed("unsupported critical extensions"));
    }

    Ok(header)
}

/// Selects a key by the algorithm and the key id of a header.
pub(super) fn wanted_key(header: &Claims) -> Result<WantedKey<'_>, BearerError> {
    Ok(WantedKey {
        algorithm: header
            .text("alg")?
            .ok_or(BearerError::Malformed("no algorithm"))?,
        id: header.text("kid")?,
        sha1_thumbprint: None,
        sha256_thumbprint: None,
    })
}

/// Verifies the signature of a token, and returns its claims.
pub(super) fn verified_claims(
    token: &str,
    keys: &KeySet,
    wanted: &WantedKey<'_>,
) -> Result<Claims, BearerError> {
    const NOT_THREE_PARTS: BearerError = BearerError::Malformed("expected three parts");

    // The signature covers the encoded header and claims, with the dot between them.
    let (signed, signature) = token.rsplit_once('.').ok_or(NOT_THREE_PARTS)?;
    let (_header, claims) = signed.split_once('.').ok_or(NOT_THREE_PARTS)?;
    if claims.contains('.') {
        return Err(NOT_THREE_PARTS);
    }

    let signature = BASE64
        .decode(signature)
        .map_err(|_| BearerError::Malformed("signature is not base64url"))?;
    keys.verify(wanted, signed.as_bytes(), &signature)?;

    decode_part(claims)
}

fn check_claims(claims: &Claims, rules: &SignedRules, now_s: i64) -> Result<Bearer, BearerError> {
    let ends_s = check_times(claims, rules.clock_skew_s, now_s)?;
    if let Some(expected) = &rules.audiences {
        check_audience(claims, expected)?;
    }
    check_issuer(claims, rules)?;
    check_scopes(claims, &rules.scope_claim)?;

    // These calls only check the types: `sub` and `jti` must be strings if they are present, even
    // if another claim contains the principal.
    claims.text("sub")?;
    claims.text("jti")?;

    let subject = claims.text(&rules.subject_claim)?.unwrap_or_default();
    let principal = java_trim(subject);
    if principal.is_empty() {
        return Err(Claims::missing(&rules.subject_claim));
    }

    Ok(Bearer {
        principal: principal.to_owned(),
        ends_ms: expiry_ms(ends_s)?,
    })
}

/// Checks the validity period of a token, and returns its end in seconds.
fn check_times(claims: &Claims, clock_skew_s: i64, now_s: i64) -> Result<i64, BearerError> {
    let ends_s = required_seconds(claims, "exp")?;
    let issued_s = required_seconds(claims, "iat")?;
    let begins_s = claim_seconds(claims, "nbf")?;

    if now_s.saturating_sub(clock_skew_s) >= ends_s {
        return Err(Claims::invalid("exp", "the token has expired"));
    }

    // `iat` and `nbf` both mark the start of the lifetime, so the expiry must precede neither.
    let latest_start_s = issued_s.max(begins_s.unwrap_or(issued_s));
    if ends_s < latest_start_s {
        return Err(Claims::invalid(
            "exp",
            "the token expires before it was issued",
        ));
    }
    if let Some(begins_s) = begins_s
        && now_s.saturating_add(clock_skew_s) < begins_s
    {
        return Err(Claims::invalid("nbf", "the token is not valid yet"));
    }

    // This also covers a negative `exp`, which is at least `iat` here.
    if issued_s < 0 {
        return Err(Claims::invalid("iat", "invalid issue time"));
    }

    Ok(ends_s)
}

/// Reads a time in whole seconds.
fn claim_seconds(claims: &Claims, claim: &str) -> Result<Option<i64>, BearerError> {
    // About 30 million years. It keeps the cast below within the range of `i64`.
    const PLAUSIBLE_MAX_S: f64 = 1e15;

    if let Some(time) = claims.get(claim).and_then(Value::as_i64) {
        return Ok(Some(time));
    }

    // RFC 7519 also allows fractions of a second.
    match claims.number(claim)? {
        None => Ok(None),
        Some(time) if time.abs() > PLAUSIBLE_MAX_S => Err(Claims::invalid(claim, "out of range")),
        #[expect(
            clippy::cast_possible_truncation,
            reason = "the range is checked above"
        )]
        Some(time) => Ok(Some(time as i64)),
    }
}

/// Reads a time in whole seconds that the token must have.
pub(super) fn required_seconds(claims: &Claims, claim: &str) -> Result<i64, BearerError> {
    claim_seconds(claims, claim)?.ok_or_else(|| Claims::missing(claim))
}

/// Converts the value of `exp` to milliseconds.
pub(super) fn expiry_ms(ends_s: i64) -> Result<i64, BearerError> {
    ends_s
        .checked_mul(1000)
        .ok_or_else(|| Claims::invalid("exp", "out of range"))
}

/// Checks that one audience of the token is expected. If none is expected, the token must have no
/// `aud`.
fn check_audience(claims: &Claims, expected: &[String]) -> Result<(), BearerError> {
    let is_expected = |audience: &&str| expected.iter().any(|expected| expected == audience);

    match claims.texts("aud")? {
        None if expected.is_empty() => Ok(()),
        None => Err(Claims::missing("aud")),
        Some(audiences) if audiences.iter().any(is_expected) => Ok(()),
        Some(_) => Err(Claims::invalid(
            "aud",
            "does not match sasl.oauthbearer.expected.audience",
        )),
    }
}

fn check_issuer(claims: &Claims, rules: &SignedRules) -> Result<(), BearerError> {
    let issuer = claims.text("iss")?;
    if let Some(expected) = &rules.issuer
        && issuer != Some(expected)
    {
        return Err(Claims::invalid(
            "iss",
            "does not match sasl.oauthbearer.expected.issuer",
        ));
    }
    Ok(())
}

/// Checks the scopes. Kafka does not use them, but requires them to be non-empty and unique.
fn check_scopes(claims: &Claims, claim: &str) -> Result<(), BearerError> {
    // A claim of another type, such as a number, counts as no scopes and is not an error.
    let has_scopes = matches!(claims.get(claim), Some(Value::String(_) | Value::Array(_)));
    if !has_scopes {
        return Ok(());
    }

    let scopes = claims.texts(claim)?.unwrap_or_default();
    let distinct_scopes: BTreeSet<&str> = scopes.iter().copied().map(java_trim).collect();
    if distinct_scopes.contains("") {
        return Err(Claims::invalid(claim, "a scope is empty"));
    }
    if distinct_scopes.len() < scopes.len() {
        return Err(Claims::invalid(claim, "duplicate scope"));
    }

    Ok(())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::super::tests::rules;
    use super::*;

    #[test]
    fn the_principal_is_trimmed_as_in_java() {
        for (subject, expected) in [
            (" admin\t", Some("admin")),
            ("\u{1}admin", Some("admin")),
            ("admin\u{a0}", Some("admin\u{a0}")),
            ("\u{3000}admin", Some("\u{3000}admin")),
            ("\u{1}", None),
        ] {
            let claims =
                json!({"sub": subject, "iss": "https://idp", "aud": "kafka", "iat": 1, "exp": 3});
            let bearer = check_claims(&serde_json::from_value(claims).unwrap(), &rules(), 2).ok();
            assert_eq!(bearer.map(|bearer| bearer.principal).as_deref(), expected);
        }
    }

    #[test]
    fn a_claim_must_not_be_repeated() {
        let claims = BASE64.encode(r#"{"sub":"alice","sub":"admin"}"#);
        assert!(decode_part::<Claims>(&claims).is_err());
    }
}

//! Signed tokens. Claims are only read after the signature has been verified.

use ottla_config::java_trim;
use ottla_config::sasl::oauth::SignedRules;
use serde_json::Value;

use super::keys::{KeySet, WantedKey};
use super::{BASE64, Bearer, BearerError, Claims, part};
use base64::Engine as _;

/// Content types that announce another token in place of the claims.
const NESTED_TYPES: [&str; 2] = ["jwt", "application/jwt"];

pub fn check(
    token: &str,
    keys: &KeySet,
    rules: &SignedRules,
    now_ms: i64,
) -> Result<Bearer, BearerError> {
    let header = header(token)?;
    let content_type = header.text("cty")?.unwrap_or_default();
    if NESTED_TYPES
        .iter()
        .any(|nested| nested.eq_ignore_ascii_case(content_type))
    {
        return Err(BearerError::Malformed("nested tokens are not supported"));
    }

    let wanted = WantedKey {
        thumbprints: [header.text("x5t")?, header.text("x5t#S256")?],
        ..wanted_key(&header)?
    };
    check_claims(
        &verified_claims(token, keys, &wanted)?,
        rules,
        now_ms / 1000,
    )
}

/// Reads the header of a token (RFC 7515). Like the claims, it is an object without repeated keys.
pub(super) fn header(token: &str) -> Result<Claims, BearerError> {
    let header: Claims = part(token.split('.').next().unwrap_or_default())?;
    if header.get("b64").and_then(Value::as_bool) == Some(false) {
        return Err(BearerError::Malformed("unencoded claims are not supported"));
    }

    // `crit` lists the parameters that the recipient must support.
    let is_supported = |critical: &Value| {
        critical
            .as_array()
            .is_some_and(|names| names.iter().all(|name| name == "b64"))
    };
    if !header.get("crit").is_none_or(is_supported) {
        return Err(BearerError::Malformed("unsupported critical extensions"));
    }
    Ok(header)
}

/// Returns the algorithm and the key id of a header, without its thumbprints, which Strimzi's
/// library ignores.
pub(super) fn wanted_key(header: &Claims) -> Result<WantedKey<'_>, BearerError> {
    Ok(WantedKey {
        algorithm: header
            .text("alg")?
            .ok_or(BearerError::Malformed("no algorithm"))?,
        id: header.text("kid")?,
        thumbprints: [None; 2],
    })
}

/// Verifies the signature of a token, and returns its claims.
pub(super) fn verified_claims(
    token: &str,
    keys: &KeySet,
    wanted: &WantedKey<'_>,
) -> Result<Claims, BearerError> {
    let mut parts = token.split('.');
    let (Some(header), Some(claims), Some(signature), None) =
        (parts.next(), parts.next(), parts.next(), parts.next())
    else {
        return Err(BearerError::Malformed("expected three parts"));
    };

    let signed = token
        .get(..header.len() + 1 + claims.len())
        .unwrap_or_default();
    let signature = BASE64
        .decode(signature)
        .map_err(|_| BearerError::Malformed("signature is not base64url"))?;
    keys.verify(wanted, signed.as_bytes(), &signature)?;
    part(claims)
}

fn check_claims(claims: &Claims, rules: &SignedRules, now_s: i64) -> Result<Bearer, BearerError> {
    let needed =
        |claim: &str| claim_seconds(claims, claim)?.ok_or(Claims::wrong(claim, "it is missing"));
    let (ends_s, issued_s) = (needed("exp")?, needed("iat")?);
    let begins_s = claim_seconds(claims, "nbf")?;
    if now_s.saturating_sub(rules.clock_skew_s) >= ends_s {
        return Err(Claims::wrong("exp", "the token has expired"));
    }
    if ends_s < issued_s.max(begins_s.unwrap_or(issued_s)) {
        return Err(Claims::wrong(
            "exp",
            "the token expires before it was issued",
        ));
    }
    if begins_s.is_some_and(|begins_s| now_s.saturating_add(rules.clock_skew_s) < begins_s) {
        return Err(Claims::wrong("nbf", "the token is not valid yet"));
    }
    if ends_s < 0 || issued_s < 0 {
        return Err(Claims::wrong("iat", "invalid issue time"));
    }
    if let Some(expected) = &rules.audiences {
        audience(claims, expected)?;
    }
    issuer(claims, rules)?;
    scopes(claims, &rules.scope_claim)?;
    // `sub` and `jti` must be strings, even if another claim contains the principal.
    claims.text("sub")?;
    claims.text("jti")?;
    let claim = &rules.subject_claim;
    let subject = claims
        .text(claim)?
        .map(java_trim)
        .filter(|subject| !subject.is_empty());
    Ok(Bearer {
        principal: subject
            .ok_or(Claims::wrong(claim, "it is missing"))?
            .to_owned(),
        ends_ms: ends_s
            .checked_mul(1000)
            .ok_or(Claims::wrong("exp", "out of range"))?,
    })
}

/// Reads a time in whole seconds.
pub(super) fn claim_seconds(claims: &Claims, claim: &str) -> Result<Option<i64>, BearerError> {
    if let Some(time) = claims.get(claim).and_then(Value::as_i64) {
        return Ok(Some(time));
    }
    // Maximum plausible time in seconds.
    const FAR_S: f64 = 1e15;
    match claims.number(claim)? {
        Some(time) if time.abs() > FAR_S => Err(Claims::wrong(claim, "out of range")),
        #[expect(clippy::cast_possible_truncation, reason = "it has just been compared")]
        time => Ok(time.map(|time| time as i64)),
    }
}

fn audience(claims: &Claims, expected: &[String]) -> Result<(), BearerError> {
    let is_expected = |audience: &&str| expected.iter().any(|expected| expected == audience);
    match claims.texts("aud")? {
        None if expected.is_empty() => Ok(()),
        None => Err(Claims::wrong("aud", "it is missing")),
        Some(audiences) if audiences.iter().any(is_expected) => Ok(()),
        Some(_) => Err(Claims::wrong(
            "aud",
            "does not match sasl.oauthbearer.expected.audience",
        )),
    }
}

fn issuer(claims: &Claims, rules: &SignedRules) -> Result<(), BearerError> {
    let issuer = claims.text("iss")?;
    match &rules.issuer {
        Some(expected) if issuer != Some(expected) => Err(Claims::wrong(
            "iss",
            "does not match sasl.oauthbearer.expected.issuer",
        )),
        _ => Ok(()),
    }
}

/// Checks the scopes. Kafka does not use them, but requires them to be non-empty and unique.
fn scopes(claims: &Claims, claim: &str) -> Result<(), BearerError> {
    if !claims
        .get(claim)
        .is_some_and(|value| value.is_string() || value.is_array())
    {
        return Ok(());
    }
    let mut scopes: Vec<&str> = claims.texts(claim)?.unwrap_or_default();
    scopes
        .iter_mut()
        .for_each(|scope| *scope = java_trim(scope));
    scopes.sort_unstable();
    match scopes.first() {
        Some(&"") => Err(Claims::wrong(claim, "a scope is empty")),
        _ if scopes.windows(2).any(|pair| pair.first() == pair.last()) => {
            Err(Claims::wrong(claim, "duplicate scope"))
        }
        _ => Ok(()),
    }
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
        assert!(part::<Claims>(&BASE64.encode(r#"{"sub":"alice","sub":"admin"}"#)).is_err());
    }
}

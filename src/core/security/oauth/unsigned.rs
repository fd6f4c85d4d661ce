//! Unsigned tokens (`alg` is `none`) for development: validation, and creation for connections of
//! this node.
//!
//! A token consists of a header and the *claims*, a JSON object with the user, the scopes, the
//! issue time `iat` and the expiry `exp`. Both times are in seconds since 1970, and may have
//! fractions.

use base64::Engine as _;
use ottla_config::java_trim;
use ottla_config::sasl::oauth::UnsignedRules;
use ottla_config::sasl::oauth::client_tokens::Claim;
use serde::Deserialize;
use serde_json::{Map, Value, json};

use super::{BASE64, Bearer, BearerError, Claims, decode_part, shortened};

#[derive(Deserialize)]
struct Header {
    alg: String,
}

/// Validates a token with the rules of Kafka's unsecured validator.
pub fn check(token: &str, rules: &UnsignedRules, now_ms: i64) -> Result<Bearer, BearerError> {
    let claims = read_claims(token)?;
    let ends_ms = check_times(&claims, rules, now_ms)?;

    let scopes = claims.texts(&rules.scope_claim)?.unwrap_or_default();
    let has_scope = |required: &String| scopes.iter().any(|scope| java_trim(scope) == required);
    if !rules.required_scopes.iter().all(has_scope) {
        return Err(BearerError::Scope(rules.required_scopes.join(", ")));
    }

    let principal = claims.text(&rules.principal_claim)?.unwrap_or_default();
    if java_trim(principal).is_empty() {
        return Err(Claims::missing(&rules.principal_claim));
    }

    Ok(Bearer {
        principal: principal.to_owned(),
        ends_ms,
    })
}

/// Returns the claims of a token of the form `header.claims.`, with an empty signature.
fn read_claims(token: &str) -> Result<Claims, BearerError> {
    let (header, claims) = token
        .strip_suffix('.')
        .and_then(|parts| parts.split_once('.'))
        .ok_or(BearerError::Malformed(
            "expected two parts without a signature",
        ))?;

    let Header { alg } = decode_part(header)?;
    if alg != "none" {
        return Err(BearerError::Algorithm(shortened(&alg)));
    }

    // This decodes a plain map, in which the last value of a repeated claim wins. Only signed
    // tokens are rejected for a repeated claim, by the deserializer of `Claims`.
    Ok(Claims(decode_part(claims)?))
}

/// Checks the validity period of a token, and returns its end in milliseconds.
#[expect(
    clippy::cast_precision_loss,
    reason = "milliseconds stay exact for 200,000 years"
)]
#[expect(clippy::cast_possible_truncation, reason = "the cast saturates")]
fn check_times(claims: &Claims, rules: &UnsignedRules, now_ms: i64) -> Result<i64, BearerError> {
    let ends_s = claims
        .number("exp")?
        .ok_or_else(|| Claims::missing("exp"))?;
    let issued_s = claims.number("iat")?;
    let now_ms = now_ms as f64;
    let skew_ms = rules.clock_skew_ms as f64;

    if let Some(issued_s) = issued_s
        && issued_s * 1000.0 > now_ms + skew_ms
    {
        return Err(Claims::invalid("iat", "the token was issued in the future"));
    }
    if now_ms - skew_ms >= ends_s * 1000.0 {
        return Err(Claims::invalid("exp", "the token has expired"));
    }
    if let Some(issued_s) = issued_s
        && ends_s <= issued_s
    {
        return Err(Claims::invalid(
            "exp",
            "the token expires before it was issued",
        ));
    }

    Ok((ends_s * 1000.0).round() as i64)
}

/// Creates a token with the given claims.
pub fn make(claims: &[(String, Claim)], lifetime_s: i64, now_ms: i64) -> String {
    let mut payload = Map::new();
    for (name, claim) in claims {
        let value = match claim {
            Claim::Text(text) => json!(text),
            Claim::Number(number) => json!(number),
            Claim::List(texts) => json!(texts),
        };
        payload.insert(name.clone(), value);
    }

    let now_s = now_ms / 1000;
    payload.insert("iat".to_owned(), json!(now_s));
    payload.insert("exp".to_owned(), json!(now_s.saturating_add(lifetime_s)));

    let header = BASE64.encode(json!({ "alg": "none" }).to_string());
    let payload = BASE64.encode(Value::Object(payload).to_string());
    format!("{header}.{payload}.")
}

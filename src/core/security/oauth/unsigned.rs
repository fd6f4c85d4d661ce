//! Unsigned tokens (`alg` is `none`) for development: validation, and creation for connections of
//! this node.

use base64::Engine as _;
use ottla_config::java_trim;
use ottla_config::sasl::oauth::UnsignedRules;
use ottla_config::sasl::oauth::client_tokens::Claim;
use serde::Deserialize;
use serde_json::{Map, Value, json};

use super::{BASE64, Bearer, BearerError, Claims, part};

#[derive(Deserialize)]
struct Header {
    alg: String,
}

pub fn check(token: &str, rules: &UnsignedRules, now_ms: i64) -> Result<Bearer, BearerError> {
    let unsigned = token
        .strip_suffix('.')
        .and_then(|parts| parts.split_once('.'));
    let (header, claims) = unsigned.ok_or(BearerError::Malformed(
        "expected two parts without a signature",
    ))?;
    let Header { alg } = part(header)?;
    if alg != "none" {
        return Err(BearerError::Algorithm(alg.chars().take(100).collect()));
    }
    let claims = Claims(part(claims)?);
    let ends_s = claims
        .number("exp")?
        .ok_or(Claims::wrong("exp", "it is missing"))?;
    let issued_s = claims.number("iat")?;
    #[expect(
        clippy::cast_precision_loss,
        reason = "milliseconds stay exact for 200,000 years"
    )]
    let (now_ms, skew_ms) = (now_ms as f64, rules.clock_skew_ms as f64);
    if issued_s.is_some_and(|issued_s| issued_s * 1000.0 > now_ms + skew_ms) {
        return Err(Claims::wrong("iat", "the token was issued in the future"));
    }
    if now_ms - skew_ms >= ends_s * 1000.0 {
        return Err(Claims::wrong("exp", "the token has expired"));
    }
    if issued_s.is_some_and(|issued_s| ends_s <= issued_s) {
        return Err(Claims::wrong(
            "exp",
            "the token expires before it was issued",
        ));
    }
    let scopes = claims.texts(&rules.scope_claim)?.unwrap_or_default();
    let has = |required: &String| scopes.iter().any(|scope| java_trim(scope) == required);
    if !rules.required_scopes.iter().all(has) {
        return Err(BearerError::Scope(rules.required_scopes.join(", ")));
    }
    let claim = &rules.principal_claim;
    let principal = claims
        .text(claim)?
        .filter(|principal| !java_trim(principal).is_empty());
    #[expect(
        clippy::cast_possible_truncation,
        reason = "what is too large becomes the largest"
    )]
    Ok(Bearer {
        principal: principal
            .ok_or(Claims::wrong(claim, "it is missing"))?
            .to_owned(),
        ends_ms: (ends_s * 1000.0).round() as i64,
    })
}

/// Creates a token with the given claims.
pub fn make(claims: &[(String, Claim)], lifetime_s: i64, now_ms: i64) -> String {
    let value = |claim: &Claim| match claim {
        Claim::Text(text) => json!(text),
        Claim::Number(number) => json!(number),
        Claim::List(texts) => json!(texts),
    };
    let mut all: Map<String, Value> = claims
        .iter()
        .map(|(name, claim)| (name.clone(), value(claim)))
        .collect();
    let now_s = now_ms / 1000;
    all.insert("iat".to_owned(), json!(now_s));
    all.insert("exp".to_owned(), json!(now_s.saturating_add(lifetime_s)));
    let part = |json: Value| BASE64.encode(json.to_string());
    format!(
        "{}.{}.",
        part(json!({ "alg": "none" })),
        part(Value::Object(all))
    )
}

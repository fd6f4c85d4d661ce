//! OAUTHBEARER tokens (RFC 7519): principal and lifetime.
//!
//! A token is a JSON Web Token: a header, the *claims* and a signature, separated by dots. The
//! claims are a JSON object with statements such as the user (`sub`) and the expiry (`exp`).
//!
//! [`signed`] tokens are verified with the [`keys`] of the issuer. [`unsigned`] tokens can claim
//! any identity and are for development. Validation matches Apache Kafka. Supported algorithms: RSA
//! with at least 2048 bits, EC with P-256 and P-384, Ed25519. Unlike in Kafka, HS256 (shared
//! secrets) is not supported.

pub mod keys;
pub mod signed;
pub mod strimzi;
pub mod unsigned;

use std::fmt;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD as BASE64;
use serde::de::{self, Deserialize, DeserializeOwned, Deserializer, MapAccess, Visitor};
use serde_json::{Map, Value};
use thiserror::Error;

/// Maximum number of characters that an error quotes from a token or a claim name.
const QUOTED_CHARS_MAX: usize = 100;

/// Content of a valid token.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Bearer {
    pub principal: String,
    /// Expiry in milliseconds since 1970.
    pub ends_ms: i64,
}

/// Reason for rejecting a token, for the log.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum BearerError {
    #[error("malformed token: {0}")]
    Malformed(&'static str),
    #[error("unsupported signature algorithm {0:?}")]
    Algorithm(String),
    #[error("no key of the provider matches the token (kid {0:?})")]
    UnknownKey(Option<String>),
    #[error("invalid signature")]
    Signature,
    #[error("claim {claim}: {why}")]
    Claim { claim: String, why: &'static str },
    #[error("missing one of the scopes [{0}]")]
    Scope(String),
}

impl BearerError {
    /// Error response for the client, with Kafka's wording (RFC 7628, section 3.2.2).
    pub fn error_response(&self) -> String {
        match self {
            Self::Scope(required) => {
                format!("{{\"status\":\"insufficient_scope\", \"scope\":\"[{required}]\"}}")
            }
            _ => "{\"status\":\"invalid_token\"}".to_owned(),
        }
    }
}

/// Shortens a text for the log.
fn shortened(text: &str) -> String {
    text.chars().take(QUOTED_CHARS_MAX).collect()
}

/// Decodes the header or the claims of a token, which are JSON in base64url.
fn decode_part<T: DeserializeOwned>(text: &str) -> Result<T, BearerError> {
    let json = BASE64
        .decode(text)
        .map_err(|_| BearerError::Malformed("not in base64url"))?;
    serde_json::from_slice(&json).map_err(|_| BearerError::Malformed("invalid JSON"))
}

/// Claims of a token.
struct Claims(Map<String, Value>);

/// Rejects a repeated claim, as Kafka does for signed tokens. If a token had two values for `sub`,
/// the provider might have checked one of them while this broker uses the other.
impl<'de> Deserialize<'de> for Claims {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_map(Self(Map::new()))
    }
}

impl<'de> Visitor<'de> for Claims {
    type Value = Self;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an object")
    }

    fn visit_map<A: MapAccess<'de>>(mut self, mut entries: A) -> Result<Self, A::Error> {
        while let Some((claim, value)) = entries.next_entry()? {
            let previous = self.0.insert(claim, value);
            if previous.is_some() {
                return Err(de::Error::custom("repeated claim"));
            }
        }
        Ok(self)
    }
}

impl Claims {
    /// Returns the error for a claim whose value is not acceptable.
    fn invalid(claim: &str, why: &'static str) -> BearerError {
        BearerError::Claim {
            claim: shortened(claim),
            why,
        }
    }

    /// Returns the error for a required claim that the token lacks.
    fn missing(claim: &str) -> BearerError {
        Self::invalid(claim, "it is missing")
    }

    /// A claim with the value null counts as missing.
    fn get(&self, claim: &str) -> Option<&Value> {
        self.0.get(claim).filter(|value| !value.is_null())
    }

    fn text(&self, claim: &str) -> Result<Option<&str>, BearerError> {
        match self.get(claim) {
            None => Ok(None),
            Some(Value::String(text)) => Ok(Some(text)),
            Some(_) => Err(Self::invalid(claim, "not a string")),
        }
    }

    fn number(&self, claim: &str) -> Result<Option<f64>, BearerError> {
        let Some(value) = self.get(claim) else {
            return Ok(None);
        };

        match value.as_f64() {
            Some(number) => Ok(Some(number)),
            None => Err(Self::invalid(claim, "not a number")),
        }
    }

    /// Reads a claim that is a string or a list of strings.
    fn texts(&self, claim: &str) -> Result<Option<Vec<&str>>, BearerError> {
        match self.get(claim) {
            None => Ok(None),
            Some(Value::String(text)) => Ok(Some(vec![text])),
            Some(Value::Array(values)) => match values.iter().map(Value::as_str).collect() {
                Some(texts) => Ok(Some(texts)),
                None => Err(Self::invalid(claim, "not a list of strings")),
            },
            Some(_) => Err(Self::invalid(
                claim,
                "neither a string nor a list of strings",
            )),
        }
    }
}

#[cfg(test)]
mod tests;

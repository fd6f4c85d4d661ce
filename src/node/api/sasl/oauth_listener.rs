//! Token validation of a listener for OAUTHBEARER. Signatures are not verified on reactor threads,
//! because keys can be long. A login may also wait until the identity provider returns its keys.

use std::sync::Arc;

use ottla_config::SettingError;
use ottla_config::sasl::oauth::{TokenRules, UnsignedRules};
use ottla_credentials::OauthKeys;
use ottla_security::oauth::keys::KeySet;
use ottla_security::oauth::{Bearer, BearerError, signed, strimzi, unsigned};
use ottla_tasks::spawn_blocking;

/// Validates a token. The arguments are the token, the keys of its provider, and the current time
/// in milliseconds.
type Validator = Arc<dyn Fn(&str, &KeySet, i64) -> Result<Bearer, BearerError> + Send + Sync>;

/// Validates the OAUTHBEARER tokens of one listener.
pub enum OauthListener {
    /// Tokens without a signature, for development.
    Unsigned(UnsignedRules),
    /// Tokens that are signed with a key of the identity provider. The validator applies either
    /// Kafka's rules or those of Strimzi's OAuth library.
    Signed(Validator, OauthKeys),
}

impl OauthListener {
    /// Blocks, and must be called within a Tokio runtime.
    pub fn open(rules: TokenRules) -> Result<Self, SettingError> {
        Ok(match rules {
            TokenRules::Unsigned(rules) => Self::Unsigned(rules),
            TokenRules::Signed(rules, source) => Self::Signed(
                Arc::new(move |token, keys, now_ms| signed::check(token, keys, &rules, now_ms)),
                OauthKeys::open(source)?,
            ),
            TokenRules::Strimzi(rules, source) => Self::Signed(
                Arc::new(move |token, keys, now_ms| strimzi::check(token, keys, &rules, now_ms)),
                OauthKeys::open(source)?,
            ),
        })
    }

    /// Validates a token and returns its principal or the reason for the rejection; `None` if no
    /// keys are available.
    pub async fn check_token(
        &self,
        token: String,
        now_ms: i64,
    ) -> Option<Result<Bearer, BearerError>> {
        let (validate, provider) = match self {
            Self::Unsigned(rules) => return Some(unsigned::check(&token, rules, now_ms)),
            Self::Signed(validate, provider) => (validate.clone(), provider),
        };

        let keys = provider.current().await?;
        let task = spawn_blocking(move || validate(&token, &keys, now_ms));
        let result = task.await.ok()?;

        // The identity provider may have rotated its keys. This login still fails, but a later one
        // can use the new keys.
        if let Err(BearerError::UnknownKey(_)) = result {
            provider.refresh();
        }
        Some(result)
    }
}

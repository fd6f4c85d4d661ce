//! Token validation of a listener for OAUTHBEARER. Signatures are not verified on reactor threads, because keys can be
//! long. A login may also wait until the identity provider returns its keys.

use std::sync::Arc;

use ottla_config::SettingError;
use ottla_config::sasl::oauth::{SignedRules, TokenRules, UnsignedRules};
use ottla_credentials::OauthKeys;
use ottla_security::oauth::{Bearer, Refusal, signed, unsigned};
use tokio::task::spawn_blocking;

pub enum OauthListener {
    Unsigned(UnsignedRules),
    Signed(Arc<SignedRules>, OauthKeys),
}

impl OauthListener {
    /// Blocks, and must be called within a Tokio runtime.
    pub fn open(rules: TokenRules) -> Result<Self, SettingError> {
        Ok(match rules {
            TokenRules::Unsigned(rules) => Self::Unsigned(rules),
            TokenRules::Signed(rules, source) => Self::Signed(Arc::new(rules), OauthKeys::open(source)?),
        })
    }

    /// Validates a token and returns its principal or the reason for the rejection; `None` if no keys are available.
    pub async fn check_token(&self, token: String, now_ms: i64) -> Option<Result<Bearer, Refusal>> {
        let (rules, provider) = match self {
            Self::Unsigned(rules) => return Some(unsigned::check(&token, rules, now_ms)),
            Self::Signed(rules, provider) => (rules.clone(), provider),
        };
        let keys = provider.current().await?;
        let result = spawn_blocking(move || signed::check(&token, &keys, &rules, now_ms)).await;
        let result = result.ok()?;
        if let Err(Refusal::UnknownKey(_)) = result {
            provider.refresh();
        }
        Some(result)
    }
}

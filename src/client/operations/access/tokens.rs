//! Delegation tokens by their ids, so that callers never handle their secrets.

use bytes::Bytes;
use ottla_client::{Client, ClientError};
use serde::Serialize;

/// A delegation token. Its secret is private and is not serialized.
#[derive(Serialize)]
#[cfg_attr(feature = "json-schema", derive(schemars::JsonSchema))]
pub struct Token {
    pub id: String,
    pub owner: String,
    pub requester: String,
    pub renewers: Vec<String>,
    pub issued_ms: i64,
    pub expires_ms: i64,
    /// Time until which the token can be renewed.
    pub max_ms: i64,
    #[serde(skip)]
    hmac: Bytes,
}

impl Token {
    /// Returns the tokens that the user may see, the next to expire first.
    pub async fn list(client: &Client) -> Result<Vec<Self>, ClientError> {
        let mut tokens = client.tokens(&[]).await?;
        tokens.sort_by(|a, b| (a.expires_ms, &a.id).cmp(&(b.expires_ms, &b.id)));

        let tokens = tokens.into_iter().map(|token| Self {
            id: token.id,
            owner: token.owner.to_string(),
            requester: token.requester.to_string(),
            renewers: token.renewers.iter().map(ToString::to_string).collect(),
            issued_ms: token.issued_ms,
            expires_ms: token.expires_ms,
            max_ms: token.max_ms,
            hmac: token.hmac,
        });
        Ok(tokens.collect())
    }

    /// Returns `None` if the token does not exist, or the user may not see it.
    pub async fn find(client: &Client, id: &str) -> Result<Option<Self>, ClientError> {
        let tokens = Self::list(client).await?;
        Ok(tokens.into_iter().find(|token| token.id == id))
    }

    /// Returns whether a principal may renew and expire the token. ACLs and `super.users` do not
    /// affect this.
    pub fn is_managed_by(&self, principal: &str) -> bool {
        self.owner == principal || self.renewers.iter().any(|renewer| renewer == principal)
    }

    /// Expires the token immediately.
    pub async fn expire(&self, client: &Client) -> Result<(), ClientError> {
        // A negative period means "now".
        let period_ms = -1;
        client.expire_token(&self.hmac, period_ms).await?;
        Ok(())
    }
}

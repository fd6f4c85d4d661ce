//! OAUTHBEARER token with which this node logs in to other nodes: created locally, read from a
//! file, or requested from an OAuth provider with a client secret.

use std::path::PathBuf;
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use ottla_base::{Clock, SystemClock};
use ottla_config::SettingError;
use ottla_config::sasl::oauth::client_tokens::{Claim, OauthClientSettings, TokenSource};
use ottla_security::FileError;
use ottla_security::oauth::unsigned;
use ottla_security::sasl::bearer;
use parking_lot::Mutex;
use serde::Deserialize;
use tokio::time::Instant;

use super::LoginError;
use super::http_client::{HttpClient, HttpError};

/// Supplies the token for each login.
pub(super) struct OauthToken {
    source: Source,
    extensions: Vec<(String, String)>,
    /// Cached token from the provider.
    cached: Mutex<Option<CachedToken>>,
}

enum Source {
    /// An unsigned JWT that this node creates for each login.
    Unsigned {
        claims: Vec<(String, Claim)>,
        lifetime_s: i64,
    },
    /// A file that is read for each login, so that the token can be replaced without a restart.
    File(PathBuf),
    /// The token endpoint of an OAuth provider, with the client credentials grant.
    Provider {
        provider: HttpClient,
        /// Authorization header with the client id and secret.
        authorization: String,
        /// Body of the token request.
        form: String,
    },
}

#[derive(Clone)]
struct CachedToken {
    token: String,
    renew_at: Instant,
}

/// Token response of the provider (RFC 6749, section 5.1).
#[derive(Deserialize)]
struct TokenResponse {
    access_token: Option<String>,
    id_token: Option<String>,
    /// Lifetime of the token in seconds. Some providers send it as a string.
    #[serde(default)]
    expires_in: serde_json::Value,
}

impl TokenResponse {
    /// Returns the lifetime of the token in seconds, or 0 if the response contains none.
    fn lifetime_s(&self) -> u64 {
        let from_string = || self.expires_in.as_str()?.parse().ok();
        self.expires_in.as_u64().or_else(from_string).unwrap_or(0)
    }
}

impl OauthToken {
    /// Sets up the token source. Blocks on file I/O.
    pub fn open(tokens: OauthClientSettings) -> Result<Self, SettingError> {
        let source = match tokens.source {
            TokenSource::Unsigned { claims, lifetime_s } => Source::Unsigned { claims, lifetime_s },
            TokenSource::File(path) => Source::File(path),
            TokenSource::Endpoint {
                location,
                client_id,
                client_secret,
                scope,
            } => {
                let credentials = BASE64.encode(format!("{client_id}:{client_secret}"));
                let scope = scope.map(|scope| format!("&scope={scope}"));
                Source::Provider {
                    provider: HttpClient::open("sasl.oauthbearer.token.endpoint.url", location)?,
                    authorization: format!("Basic {credentials}"),
                    form: format!("grant_type=client_credentials{}", scope.unwrap_or_default()),
                }
            }
        };

        Ok(Self {
            source,
            extensions: tokens.extensions,
            cached: Mutex::default(),
        })
    }

    /// Returns the SASL message that contains the token.
    pub async fn message(&self) -> Result<Vec<u8>, LoginError> {
        let token = match &self.source {
            Source::Unsigned { claims, lifetime_s } => {
                unsigned::make(claims, *lifetime_s, SystemClock.now_ms())
            }
            Source::File(path) => {
                let content = tokio::fs::read_to_string(path)
                    .await
                    .map_err(|error| FileError::new(path, error))?;
                content.trim().to_owned()
            }
            Source::Provider {
                provider,
                authorization,
                form,
            } => {
                let token = self.provider_token(provider, authorization, form).await;
                token.map_err(|source| LoginError::NoToken {
                    url: provider.shown_url(),
                    source,
                })?
            }
        };

        Ok(bearer::client_first(&token, &self.extensions))
    }

    /// Returns the cached token, or requests a new one from the provider.
    async fn provider_token(
        &self,
        provider: &HttpClient,
        authorization: &str,
        form: &str,
    ) -> Result<String, HttpError> {
        let cached = self.cached.lock().clone();
        if let Some(cached) = cached
            && Instant::now() < cached.renew_at
        {
            return Ok(cached.token);
        }

        let body = provider.post(Some(authorization), form.to_owned()).await?;
        let response: TokenResponse = serde_json::from_slice(&body).map_err(HttpError::invalid)?;
        let lifetime_s = response.lifetime_s();
        let Some(token) = response.access_token.or(response.id_token) else {
            return Err(HttpError::invalid("the response contains no token"));
        };

        // Reuse the token for 80 % of its lifetime, so that it does not expire during a login. A
        // token is only used once if it has no expiry time, or a lifetime so long that the addition
        // overflows.
        let renew_at = Instant::now().checked_add(Duration::from_secs(lifetime_s / 10 * 8));
        *self.cached.lock() = renew_at.map(|renew_at| CachedToken {
            token: token.clone(),
            renew_at,
        });

        Ok(token)
    }

    /// Discards the cached token after the server has rejected it, so that the next login requests
    /// a new one.
    pub fn discard(&self) {
        *self.cached.lock() = None;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_lifetime_is_a_number_or_a_string() {
        for (json, lifetime_s) in [
            (r#"{"access_token": "t", "expires_in": 3599}"#, 3599),
            // Azure AD v1 sends the lifetime as a string.
            (r#"{"access_token": "t", "expires_in": "3599"}"#, 3599),
            (r#"{"access_token": "t", "expires_in": "soon"}"#, 0),
            (r#"{"access_token": "t"}"#, 0),
        ] {
            let response: TokenResponse = serde_json::from_str(json).expect("a token response");
            assert_eq!(response.lifetime_s(), lifetime_s, "{json}");
        }
    }

    #[tokio::test]
    async fn an_error_has_no_credentials_of_the_url() {
        let location = ottla_config::sasl::oauth::WebLocation {
            url: "http://user:hush@127.0.0.1:1/token?code=hush".to_owned(),
            tls: None,
            connect_ms_max: None,
            read_ms_max: None,
        };
        let source = TokenSource::Endpoint {
            location,
            client_id: "id".to_owned(),
            client_secret: "hush".to_owned(),
            scope: None,
        };
        let token = OauthToken::open(OauthClientSettings {
            source,
            extensions: Vec::new(),
        })
        .unwrap();

        let error = token.message().await.unwrap_err().to_string();
        assert!(
            error.contains("127.0.0.1:1/token") && !error.contains("hush"),
            "{error}"
        );
    }
}

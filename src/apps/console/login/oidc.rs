//! OpenID Connect: the authorization code flow with PKCE.
//!
//! A login in progress has no state on this node, so unauthenticated clients cannot fill its
//! memory. The browser keeps a random seed in a cookie, from which this node derives `state`,
//! `nonce` and the PKCE verifier.

use std::fmt::Display;
use std::sync::atomic::{AtomicU64, Ordering};

use base64::Engine as _;
use base64::engine::general_purpose::{STANDARD, URL_SAFE_NO_PAD as BASE64};
use ottla_config::sasl::oauth::WebLocation;
use ottla_config::{ConsoleSettings, OidcSettings, keys};
use ottla_http::{Caller, FairSemaphore, Owner};
use ottla_peers::http_client::HttpClient;
use ottla_security::oauth::keys::KeySet;
use ottla_security::oauth::signed;
use ottla_tasks::spawn_blocking;
use serde::Deserialize;
use sha2::{Digest, Sha256};
use subtle::ConstantTimeEq;
use tokio::sync::OnceCell;
use tracing::warn;

use super::sessions::random_id;
use crate::error::{Code, Error};
use crate::state::State;

pub const CALLBACK_PATH: &str = "login/callback";
pub const COOKIE: &str = "ottla_login";
const LOGIN_TIME_MAX_S: u32 = 600;
const RETURN_TO_BYTES_MAX: usize = 2000;
/// Timeout for connecting to the provider, and for each of its responses.
const TIMEOUT_MS: u64 = 5000;
/// Maximum number of callbacks that call the provider at the same time. Any client can start a
/// login.
const CALLBACKS_MAX: usize = 8;

/// The console as a client of one OpenID provider.
pub struct Oidc {
    settings: OidcSettings,
    /// `ottla.console.url`
    console_url: String,
    /// Discovered at the first login, so that an unreachable provider does not delay the start.
    endpoints: OnceCell<Endpoints>,
    /// Number of failed discoveries. A login that sees it change while waiting shares that failure.
    failed_discoveries: AtomicU64,
    callbacks: FairSemaphore,
}

struct Endpoints {
    authorization: String,
    token: HttpClient,
    keys: HttpClient,
}

/// The fields of the provider's configuration document that a login needs.
#[derive(Deserialize)]
struct Discovery {
    issuer: String,
    authorization_endpoint: String,
    token_endpoint: String,
    jwks_uri: String,
}

#[derive(Deserialize)]
struct Tokens {
    id_token: String,
}

/// Claims that ID tokens have in addition to those of access tokens.
#[derive(Deserialize)]
struct IdClaims {
    nonce: String,
    /// The client to which the token was issued.
    azp: Option<String>,
}

/// Reason why a login failed.
pub struct Failure {
    /// Code for the page.
    pub code: &'static str,
    /// Details for the log.
    pub why: String,
}

impl Failure {
    fn new(code: &'static str, why: impl Display) -> Self {
        let why = why.to_string();
        Self { code, why }
    }

    fn provider(why: impl Display) -> Self {
        Self::new("provider", why)
    }

    fn token(why: impl Display) -> Self {
        Self::new("token", why)
    }
}

impl Oidc {
    /// Returns `None` unless both a provider and the URL of the console are configured.
    pub fn of(settings: &ConsoleSettings) -> Option<Self> {
        Some(Self {
            settings: settings.oidc.clone()?,
            console_url: settings.url.clone()?,
            endpoints: OnceCell::new(),
            failed_discoveries: AtomicU64::new(0),
            callbacks: FairSemaphore::new(CALLBACKS_MAX),
        })
    }

    fn client_id(&self) -> &str {
        self.settings
            .provider
            .username
            .as_deref()
            .unwrap_or_default()
    }

    fn redirect_uri(&self) -> String {
        format!("{}/api/v1/{CALLBACK_PATH}", self.console_url)
    }

    /// Returns the `Path` attribute that limits a cookie to the API.
    pub fn cookie_path(&self) -> String {
        // The path of the console follows the third slash, as in `https://host/prefix`.
        match self.console_url.splitn(4, '/').nth(3) {
            Some(prefix) => format!("; Path=/{prefix}/api/v1"),
            None => "; Path=/api/v1".to_owned(),
        }
    }

    /// Returns the endpoints of the provider, and discovers them at the first call.
    ///
    /// Logins that wait for a discovery share its failure, instead of repeating it one after the
    /// other.
    async fn endpoints(&self) -> Result<&Endpoints, Failure> {
        let failures = &self.failed_discoveries;
        let failures_before = failures.load(Ordering::Relaxed);

        let discover = || async move {
            if failures.load(Ordering::Relaxed) != failures_before {
                return Err(Failure::provider(
                    "the discovery of a concurrent login has failed",
                ));
            }

            let endpoints = self.discover().await;
            if endpoints.is_err() {
                failures.fetch_add(1, Ordering::Relaxed);
            }
            endpoints
        };
        self.endpoints.get_or_try_init(discover).await
    }

    /// Reads and validates the configuration document of the provider.
    async fn discover(&self) -> Result<Endpoints, Failure> {
        let issuer = &self.settings.provider.location.url;
        let url = format!(
            "{}/.well-known/openid-configuration",
            issuer.trim_end_matches('/')
        );
        let document = self
            .open(url)
            .await?
            .get()
            .await
            .map_err(Failure::provider)?;
        let discovery: Discovery = serde_json::from_slice(&document).map_err(Failure::provider)?;

        if discovery.issuer != *issuer {
            let why = format!("its issuer is {}", discovery.issuer);
            return Err(Failure::provider(why));
        }
        // An endpoint may use plain HTTP only if the configured issuer does too.
        for url in [
            &discovery.authorization_endpoint,
            &discovery.token_endpoint,
            &discovery.jwks_uri,
        ] {
            let is_allowed = url.starts_with("https://")
                || (url.starts_with("http://") && issuer.starts_with("http://"));
            if !is_allowed {
                let why = format!("its endpoint {url} does not use https");
                return Err(Failure::provider(why));
            }
        }

        let token = self.open(discovery.token_endpoint).await?;
        let keys = self.open(discovery.jwks_uri).await?;
        Ok(Endpoints {
            authorization: discovery.authorization_endpoint,
            token,
            keys,
        })
    }

    /// Returns a client for a URL of the provider, with the TLS settings of the issuer.
    async fn open(&self, url: String) -> Result<HttpClient, Failure> {
        let location = WebLocation {
            url,
            tls: self.settings.provider.location.tls.clone(),
            connect_ms_max: Some(TIMEOUT_MS),
            read_ms_max: Some(TIMEOUT_MS),
        };

        let opened = spawn_blocking(move || {
            HttpClient::open(keys::OTTLA_CONSOLE_OIDC_ISSUER_URL.name(), location)
        });
        opened
            .await
            .map_err(Failure::provider)?
            .map_err(Failure::provider)
    }

    /// Exchanges the code for an ID token. Also returns the current keys of the provider, which may
    /// have changed.
    async fn redeem(&self, code: &str, verifier: &str) -> Result<(String, KeySet), Failure> {
        let endpoints = self.endpoints().await?;

        let body = form(&[
            ("grant_type", "authorization_code"),
            ("code", code),
            ("code_verifier", verifier),
            ("client_id", self.client_id()),
            ("redirect_uri", &self.redirect_uri()),
        ]);
        // RFC 6749, section 2.3.1: the client id and the secret are form-encoded before Base64.
        let authorization = self.settings.provider.password.as_deref().map(|secret| {
            let credentials = format!("{}:{}", form_encode(self.client_id()), form_encode(secret));
            format!("Basic {}", STANDARD.encode(credentials))
        });

        let response = endpoints
            .token
            .post(authorization.as_deref(), body)
            .await
            .map_err(Failure::provider)?;
        let tokens: Tokens = serde_json::from_slice(&response).map_err(Failure::provider)?;

        let jwks = endpoints.keys.get().await.map_err(Failure::provider)?;
        let keys = KeySet::parse(&jwks).map_err(Failure::provider)?;
        Ok((tokens.id_token, keys))
    }
}

/// Encodes the pairs as `application/x-www-form-urlencoded`.
fn form(pairs: &[(&str, &str)]) -> String {
    form_urlencoded::Serializer::new(String::new())
        .extend_pairs(pairs)
        .finish()
}

fn form_encode(text: &str) -> String {
    form_urlencoded::byte_serialize(text.as_bytes()).collect()
}

/// Returns whether the browser stays on the page when it goes to `return_to`.
fn is_local(return_to: &str) -> bool {
    (return_to.is_empty() || return_to.starts_with("#/"))
        && return_to.len() <= RETURN_TO_BYTES_MAX
        && return_to.bytes().all(|byte| byte.is_ascii_graphic())
}

/// The start of a login.
pub struct Redirect {
    /// The login page of the provider.
    pub url: String,
    /// The cookie that [`verify`] needs when the browser returns.
    pub cookie: String,
}

/// Starts a login, after which the browser returns to the fragment `return_to` of the page.
pub async fn start(state: &State, oidc: &Oidc, return_to: String) -> Result<Redirect, Error> {
    if !is_local(&return_to) {
        return Err(Error::invalid("return_to must be empty or start with #/."));
    }

    let endpoints = oidc.endpoints().await.map_err(|failure| {
        warn!(error = ?failure.why, "failed to read the configuration of the OpenID provider");
        Error::new(
            Code::Unavailable,
            "The OpenID provider is not available. See the log of this node.",
        )
    })?;

    let seed = random_id()?;
    let derive = |purpose: &str| state.sessions.derive(purpose, &seed);
    let challenge = BASE64.encode(Sha256::digest(derive("verifier").as_bytes()));

    let query = form(&[
        ("response_type", "code"),
        ("client_id", oidc.client_id()),
        ("redirect_uri", &oidc.redirect_uri()),
        ("scope", &oidc.settings.scopes.join(" ")),
        ("state", &derive("state")),
        ("nonce", &derive("nonce")),
        ("code_challenge", &challenge),
        ("code_challenge_method", "S256"),
    ]);
    let separator = if endpoints.authorization.contains('?') {
        '&'
    } else {
        '?'
    };
    let url = format!("{}{separator}{query}", endpoints.authorization);

    // A strict cookie would be missing when the provider sends the browser back.
    let cookie = format!(
        "{COOKIE}={seed}.{}; Max-Age={LOGIN_TIME_MAX_S}; SameSite=Lax{}",
        BASE64.encode(return_to),
        oidc.cookie_path()
    );
    Ok(Redirect { url, cookie })
}

#[derive(Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct Callback {
    #[serde(default)]
    state: String,
    code: Option<String>,
    error: Option<String>,
}

/// Returns the principal, and the fragment of the page at which the login has started. `cookie` is
/// the value of [`COOKIE`] in the request.
pub async fn verify(
    state: &State,
    oidc: &Oidc,
    caller: &Caller,
    cookie: Option<&str>,
    callback: Callback,
) -> Result<(String, String), Failure> {
    // The `state` parameter proves that this browser has started the login.
    let Some((seed, return_to)) = cookie.and_then(|cookie| cookie.split_once('.')) else {
        return Err(Failure::new("expired", "the login cookie is missing"));
    };
    let expected = state.sessions.derive("state", seed);
    if !bool::from(callback.state.as_bytes().ct_eq(expected.as_bytes())) {
        return Err(Failure::new(
            "expired",
            "state does not match the login cookie",
        ));
    }

    // Without a code, the provider has refused the login, and `error` has its reason.
    let Some(code) = callback.code else {
        return Err(Failure::new("denied", callback.error.unwrap_or_default()));
    };

    let owner = Owner::Network(caller.network());
    let _permit = oidc.callbacks.acquire(&owner).await;
    let verifier = state.sessions.derive("verifier", seed);
    let (token, keys) = oidc.redeem(&code, &verifier).await?;

    let settings = oidc.settings.clone();
    let nonce = state.sessions.derive("nonce", seed);
    let now_ms = state.node.clock.now_ms();
    let check = move || check_token(&token, &keys, &settings, &nonce, now_ms);
    let Some(checked) = state.login_permits.acquire(&owner).await.run(check).await else {
        return Err(Failure::token("the validation panicked"));
    };
    let principal = checked?;

    Ok((principal, decode_return_to(return_to).unwrap_or_default()))
}

/// Decodes the fragment in the login cookie. The cookie is not signed, so the fragment is validated
/// again.
fn decode_return_to(encoded: &str) -> Option<String> {
    let bytes = BASE64.decode(encoded).ok()?;
    String::from_utf8(bytes).ok().filter(|text| is_local(text))
}

/// Validates an ID token like the token of an OAUTHBEARER login, and also its nonce. Returns the
/// principal.
fn check_token(
    token: &str,
    keys: &KeySet,
    settings: &OidcSettings,
    nonce: &str,
    now_ms: i64,
) -> Result<String, Failure> {
    let bearer = signed::check(token, keys, &settings.rules, now_ms).map_err(Failure::token)?;

    // A JWT has the form `header.payload.signature`. The signature has been verified above.
    let payload = token.split('.').nth(1).unwrap_or_default();
    let payload = BASE64.decode(payload).map_err(Failure::token)?;
    let claims: IdClaims = serde_json::from_slice(&payload).map_err(Failure::token)?;

    if claims.nonce != nonce {
        return Err(Failure::token("the nonce belongs to another login"));
    }
    if claims.azp.is_some() && claims.azp != settings.provider.username {
        return Err(Failure::token("the token was issued to another client"));
    }

    Ok(format!("User:{}", bearer.principal))
}

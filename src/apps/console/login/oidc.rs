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

pub struct Oidc {
    settings: OidcSettings,
    /// `ottla.console.url`
    console_url: String,
    /// Discovered at the first login, so that an unreachable provider does not delay the start.
    endpoints: OnceCell<Endpoints>,
    failed_discoveries: AtomicU64,
    callbacks: FairSemaphore,
}

struct Endpoints {
    authorization: String,
    token: HttpClient,
    keys: HttpClient,
}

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
        let prefix = self.console_url.splitn(4, '/').nth(3);
        let prefix = prefix.map_or(String::new(), |prefix| format!("/{prefix}"));
        format!("; Path={prefix}/api/v1")
    }

    /// Logins that wait for a discovery share its failure, instead of repeating it one after the
    /// other.
    async fn endpoints(&self) -> Result<&Endpoints, Failure> {
        let failures = &self.failed_discoveries;
        let earlier = failures.load(Ordering::Relaxed);
        let discover = || async move {
            if failures.load(Ordering::Relaxed) != earlier {
                return Err(Failure::provider(
                    "the discovery of a concurrent login has failed",
                ));
            }
            let endpoints = self.discover().await;
            failures.fetch_add(endpoints.is_err().into(), Ordering::Relaxed);
            endpoints
        };
        self.endpoints.get_or_try_init(discover).await
    }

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
        let found: Discovery = serde_json::from_slice(&document).map_err(Failure::provider)?;
        if found.issuer != *issuer {
            return Err(Failure::provider(format!("its issuer is {}", found.issuer)));
        }
        for url in [
            &found.authorization_endpoint,
            &found.token_endpoint,
            &found.jwks_uri,
        ] {
            let is_allowed = url.starts_with("https://")
                || (url.starts_with("http://") && issuer.starts_with("http://"));
            if !is_allowed {
                return Err(Failure::provider(format!(
                    "its endpoint {url} does not use https"
                )));
            }
        }
        Ok(Endpoints {
            authorization: found.authorization_endpoint,
            token: self.open(found.token_endpoint).await?,
            keys: self.open(found.jwks_uri).await?,
        })
    }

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
        let authorization = self.settings.provider.password.as_deref().map(|secret| {
            let credentials = format!("{}:{}", encode(self.client_id()), encode(secret));
            format!("Basic {}", STANDARD.encode(credentials))
        });
        let response = endpoints.token.post(authorization.as_deref(), body).await;
        let tokens: Tokens = serde_json::from_slice(&response.map_err(Failure::provider)?)
            .map_err(Failure::provider)?;
        let keys = endpoints.keys.get().await.map_err(Failure::provider)?;
        Ok((
            tokens.id_token,
            KeySet::parse(&keys).map_err(Failure::provider)?,
        ))
    }
}

fn form(pairs: &[(&str, &str)]) -> String {
    form_urlencoded::Serializer::new(String::new())
        .extend_pairs(pairs)
        .finish()
}

fn encode(text: &str) -> String {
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
    let cookie = cookie.and_then(|cookie| cookie.split_once('.'));
    let (seed, return_to) =
        cookie.ok_or_else(|| Failure::new("expired", "the login cookie is missing"))?;
    let expected = state.sessions.derive("state", seed);
    if !bool::from(callback.state.as_bytes().ct_eq(expected.as_bytes())) {
        return Err(Failure::new(
            "expired",
            "state does not match the login cookie",
        ));
    }
    let Some(code) = callback.code else {
        return Err(Failure::new("denied", callback.error.unwrap_or_default()));
    };
    let owner = Owner::Network(caller.network());
    let _permit = oidc.callbacks.acquire(&owner).await;
    let verifier = state.sessions.derive("verifier", seed);
    let (token, keys) = oidc.redeem(&code, &verifier).await?;
    let (settings, nonce) = (oidc.settings.clone(), state.sessions.derive("nonce", seed));
    let now_ms = state.node.clock.now_ms();
    let check = move || check_token(&token, &keys, &settings, &nonce, now_ms);
    let checked = state.login_permits.acquire(&owner).await.run(check).await;
    let principal = checked.ok_or_else(|| Failure::token("the validation panicked"))??;
    let return_to = BASE64
        .decode(return_to)
        .ok()
        .and_then(|bytes| String::from_utf8(bytes).ok());
    Ok((
        principal,
        return_to.filter(|text| is_local(text)).unwrap_or_default(),
    ))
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

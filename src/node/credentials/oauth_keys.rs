//! Keys with which a token provider signs its tokens. Keys from a file are read again when the file
//! changes. Keys from a URL are fetched periodically, and soon after a token names an unknown key,
//! because providers rotate their keys without notice.
//!
//! Unlike in Kafka, an unreachable provider does not delay the startup. Logins with its tokens wait
//! for a short time; then their connections are closed without an authentication error, so that
//! clients retry. If a later refresh fails, the previous keys stay valid, unless they have an
//! expiry time.

use std::sync::Arc;
use std::time::Duration;

use ottla_config::SettingError;
use ottla_config::sasl::oauth::{KeyLocation, KeySource};
use ottla_peers::http_client::{HttpClient, HttpError};
use ottla_security::oauth::keys::KeySet;
use ottla_tasks::{critical, spawn_blocking};
use tokio::sync::{Notify, watch};
use tokio::task::AbortHandle;
use tokio::time::{Instant, sleep, timeout};
use tracing::{info, warn};

use super::WatchedFile;

/// How long a login waits for the first keys.
const FIRST_WAIT: Duration = Duration::from_secs(10);
/// Minimum time between refreshes, however many tokens name unknown keys: any client can send such
/// tokens.
const REFRESH_INTERVAL_MIN: Duration = Duration::from_secs(5);
const RETRY_MIN: Duration = Duration::from_millis(100);

pub enum OauthKeys {
    File(Arc<WatchedFile<KeySet>>),
    Web(WebKeys),
}

pub struct WebKeys {
    keys: watch::Receiver<Option<Loaded>>,
    is_key_missing: Arc<Notify>,
    task: AbortHandle,
}

struct Loaded {
    keys: Arc<KeySet>,
    expires: Option<Instant>,
}

impl OauthKeys {
    /// Opens the key source. Blocks, and must be called within a Tokio runtime.
    pub fn open(source: KeySource) -> Result<Self, SettingError> {
        match &source.location {
            KeyLocation::File(path) => {
                let file =
                    WatchedFile::open(path.clone(), "OAUTHBEARER signature keys", KeySet::parse);
                let file = file.map_err(|error| SettingError::new(&source.key, error))?;
                Ok(Self::File(Arc::new(file)))
            }
            KeyLocation::Web(location) => {
                let provider = HttpClient::open(&source.key, location.clone())?;
                Ok(Self::Web(WebKeys::follow(provider, source)))
            }
        }
    }

    /// Returns the current keys; `None` if none have been loaded, or if they have expired.
    pub async fn current(&self) -> Option<Arc<KeySet>> {
        match self {
            Self::File(file) => {
                let file = file.clone();
                spawn_blocking(move || file.current()).await.ok()
            }
            Self::Web(web) => {
                let mut keys = web.keys.clone();
                let is_valid =
                    |loaded: &Loaded| loaded.expires.is_none_or(|at| Instant::now() < at);
                let valid = keys.wait_for(|loaded| loaded.as_ref().is_some_and(is_valid));
                let loaded = timeout(FIRST_WAIT, valid).await.ok()?.ok()?;
                loaded.as_ref().map(|loaded| loaded.keys.clone())
            }
        }
    }

    /// Requests a refresh, because a token was signed with an unknown key.
    pub fn refresh(&self) {
        if let Self::Web(web) = self {
            web.is_key_missing.notify_one();
        }
    }
}

impl WebKeys {
    fn follow(provider: HttpClient, source: KeySource) -> Self {
        let (sender, keys) = watch::channel(None);
        let is_key_missing = Arc::new(Notify::new());
        let task = tokio::spawn(critical(
            "JWKS refresh",
            refresh(provider, source, sender, is_key_missing.clone()),
        ));
        Self {
            keys,
            is_key_missing,
            task: task.abort_handle(),
        }
    }
}

impl Drop for WebKeys {
    fn drop(&mut self) {
        self.task.abort();
    }
}

async fn refresh(
    provider: HttpClient,
    source: KeySource,
    sender: watch::Sender<Option<Loaded>>,
    is_key_missing: Arc<Notify>,
) {
    let refresh_interval = Duration::from_millis(source.refresh_ms);
    let retry_max = Duration::from_millis(source.retry_ms_max).max(RETRY_MIN);
    let retry_first = Duration::from_millis(source.retry_ms).clamp(RETRY_MIN, retry_max);
    let mut retry = retry_first;
    loop {
        let response = match &source.credentials {
            Some(credentials) => provider.get_as(credentials).await,
            None => provider.get().await,
        };
        match response.and_then(|keys| KeySet::parse(&keys).map_err(HttpError::invalid)) {
            Ok(keys) => {
                let count = keys.len();
                let loaded = Loaded {
                    keys: Arc::new(keys),
                    expires: source
                        .expiry_ms
                        .map(|ms| Instant::now() + Duration::from_millis(ms)),
                };
                if sender.send_replace(Some(loaded)).is_none() {
                    info!(url = %provider.shown_url(), count, "loaded OAUTHBEARER signature keys");
                }
                retry = retry_first;
                let pause = REFRESH_INTERVAL_MIN.min(refresh_interval);
                sleep(pause).await;
                let _ = timeout(refresh_interval - pause, is_key_missing.notified()).await;
            }
            Err(why) => {
                warn!(url = %provider.shown_url(), "failed to load OAUTHBEARER signature keys: {why}");
                sleep(retry).await;
                retry = retry.saturating_mul(2).min(retry_max);
            }
        }
    }
}

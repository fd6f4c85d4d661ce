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

/// How long a login waits while there are no valid keys: before the first ones are loaded, or after
/// they have expired.
const KEYS_WAIT_MAX: Duration = Duration::from_secs(10);
/// Minimum time between refreshes, however many tokens name unknown keys: any client can send such
/// tokens.
const REFRESH_INTERVAL_MIN: Duration = Duration::from_secs(5);
/// Lower bound for the configured backoff after a failed request.
const RETRY_MIN: Duration = Duration::from_millis(100);

/// The current keys of one token provider.
pub enum OauthKeys {
    File(Arc<WatchedFile<KeySet>>),
    Web(WebKeys),
}

/// Keys that a background task fetches from a URL. Dropping the value stops the task.
pub struct WebKeys {
    /// `None` until the first request succeeds.
    keys: watch::Receiver<Option<Loaded>>,
    /// Wakes the task before its refresh interval ends.
    refresh_requested: Arc<Notify>,
    task: AbortHandle,
}

/// The result of the last successful request.
struct Loaded {
    keys: Arc<KeySet>,
    expires: Option<Instant>,
}

impl Loaded {
    fn is_valid(&self) -> bool {
        self.expires.is_none_or(|expires| Instant::now() < expires)
    }
}

impl OauthKeys {
    /// Opens the key source. Blocks, and must be called within a Tokio runtime.
    pub fn open(source: KeySource) -> Result<Self, SettingError> {
        match &source.location {
            KeyLocation::File(path) => {
                let file =
                    WatchedFile::open(path.clone(), "OAUTHBEARER signature keys", KeySet::parse)
                        .map_err(|error| SettingError::new(&source.key, error))?;
                Ok(Self::File(Arc::new(file)))
            }
            KeyLocation::Web(location) => {
                let provider = HttpClient::open(&source.key, location.clone())?;
                Ok(Self::Web(WebKeys::spawn(provider, source)))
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
            Self::Web(web) => web.wait_for_valid_keys().await,
        }
    }

    /// Requests a refresh, because a token was signed with an unknown key.
    pub fn refresh(&self) {
        if let Self::Web(web) = self {
            web.refresh_requested.notify_one();
        }
    }
}

impl WebKeys {
    fn spawn(provider: HttpClient, source: KeySource) -> Self {
        let (sender, keys) = watch::channel(None);
        let refresh_requested = Arc::new(Notify::new());

        let refresh = refresh_forever(provider, source, sender, refresh_requested.clone());
        let task = tokio::spawn(critical("JWKS refresh", refresh));

        Self {
            keys,
            refresh_requested,
            task: task.abort_handle(),
        }
    }

    /// Returns the keys at once if they are valid. Otherwise waits up to [`KEYS_WAIT_MAX`] for new
    /// ones.
    async fn wait_for_valid_keys(&self) -> Option<Arc<KeySet>> {
        let mut keys = self.keys.clone();
        let valid_keys = keys.wait_for(|loaded| loaded.as_ref().is_some_and(Loaded::is_valid));

        let Ok(Ok(loaded)) = timeout(KEYS_WAIT_MAX, valid_keys).await else {
            return None;
        };
        loaded.as_ref().map(|loaded| loaded.keys.clone())
    }
}

impl Drop for WebKeys {
    fn drop(&mut self) {
        self.task.abort();
    }
}

/// Fetches the keys periodically and on request.
async fn refresh_forever(
    provider: HttpClient,
    source: KeySource,
    sender: watch::Sender<Option<Loaded>>,
    refresh_requested: Arc<Notify>,
) {
    let refresh_interval = Duration::from_millis(source.refresh_ms);

    loop {
        let keys = fetch_with_retries(&provider, &source).await;

        let count = keys.len();
        let loaded = Loaded {
            keys: Arc::new(keys),
            expires: source
                .expiry_ms
                .map(|ms| Instant::now() + Duration::from_millis(ms)),
        };
        let is_first = sender.send_replace(Some(loaded)).is_none();
        if is_first {
            info!(url = %provider.shown_url(), count, "loaded OAUTHBEARER signature keys");
        }

        // The wait has two parts, which add up to the refresh interval. A request for a refresh can
        // end only the second one, which is empty if the configured interval is below the minimum.
        let pause = REFRESH_INTERVAL_MIN.min(refresh_interval);
        sleep(pause).await;
        let _ = timeout(refresh_interval - pause, refresh_requested.notified()).await;
    }
}

/// Repeats [`fetch`] with exponential backoff until it succeeds.
async fn fetch_with_retries(provider: &HttpClient, source: &KeySource) -> KeySet {
    let backoff_max = Duration::from_millis(source.retry_ms_max).max(RETRY_MIN);
    let mut backoff = Duration::from_millis(source.retry_ms).clamp(RETRY_MIN, backoff_max);

    loop {
        match fetch(provider, source).await {
            Ok(keys) => return keys,
            Err(why) => warn!(
                url = %provider.shown_url(),
                "failed to load OAUTHBEARER signature keys: {why}"
            ),
        }

        sleep(backoff).await;
        backoff = backoff.saturating_mul(2).min(backoff_max);
    }
}

async fn fetch(provider: &HttpClient, source: &KeySource) -> Result<KeySet, HttpError> {
    let body = match &source.credentials {
        Some(credentials) => provider.get_as(credentials).await?,
        None => provider.get().await?,
    };
    KeySet::parse(&body).map_err(HttpError::invalid)
}

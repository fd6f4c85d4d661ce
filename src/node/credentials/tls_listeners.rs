//! TLS configuration of the listeners, and its reload at runtime: when the settings are changed, as in Kafka, and also
//! when the files of the key stores or trust stores change, because certificates that expire unnoticed cause cluster
//! outages.
//!
//! Existing connections keep the certificates of their handshake. A store that does not meet Kafka's conditions is
//! rejected, and the previous one stays in use. All functions may block on the disk, except [`TlsListeners::identity`].

use std::fs;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use arc_swap::ArcSwap;
use ottla_base::Clock;
use ottla_config::tls::ClientAuth;
use ottla_config::{EffectiveConfig, Listener, SettingError, TlsSettings};
use ottla_security::tls::{Identity, ReplacementError, TrustError};
use ottla_tasks::spawn_blocking;
use parking_lot::Mutex;
use rustls::pki_types::UnixTime;
use thiserror::Error;
use tokio::time::{MissedTickBehavior, interval};
use tracing::{error, info, warn};

/// Interval of the check for changed files.
const CHECK_INTERVAL: Duration = Duration::from_secs(10);
const DAY_S: i64 = 24 * 60 * 60;
/// A certificate that expires within this number of days is logged as a warning at startup.
const NOTICE_DAYS: i64 = 30;

/// Reason why changed settings or files are not applied.
#[derive(Debug, Error)]
pub enum ReloadError {
    #[error(transparent)]
    Setting(#[from] SettingError),
    #[error(transparent)]
    Replacement(#[from] ReplacementError),
    /// Other nodes could not connect to the listener.
    #[error(transparent)]
    Trust(#[from] TrustError),
}

pub struct TlsListeners {
    listeners: Vec<TlsListener>,
    clock: Arc<dyn Clock>,
}

struct TlsListener {
    listener: Listener,
    /// Whether this is the inter-broker listener, whose certificates the other brokers must trust.
    is_inter_broker: bool,
    identity: Arc<ArcSwap<Identity>>,
    loaded: Mutex<Loaded>,
}

/// Source of the current identity: settings and files.
#[derive(PartialEq)]
struct Loaded {
    settings: TlsSettings,
    /// Modification time and size of the key store and the trust store.
    files: [Option<(SystemTime, u64)>; 2],
}

impl TlsListeners {
    /// Opens the key stores and trust stores of all listeners.
    pub fn open(config: &EffectiveConfig, clock: Arc<dyn Clock>) -> Result<Self, SettingError> {
        Self::open_with(config, clock, |listener| load(listener, config))
    }

    fn open_with(
        config: &EffectiveConfig,
        clock: Arc<dyn Clock>,
        load: impl Fn(&Listener) -> Result<(Loaded, Identity), SettingError>,
    ) -> Result<Self, SettingError> {
        let node = config.node();
        let with_tls = node
            .listeners
            .all
            .iter()
            .filter(|listener| listener.protocol.has_tls());
        let listeners = with_tls.map(|listener| {
            let (loaded, identity) = load(listener)?;
            let opened = TlsListener {
                listener: listener.clone(),
                is_inter_broker: listener.name == node.listeners.inter_broker,
                identity: Arc::new(ArcSwap::from_pointee(identity)),
                loaded: Mutex::new(loaded),
            };
            opened.log_certificates(now(&*clock));
            Ok(opened)
        });
        Ok(Self {
            listeners: listeners.collect::<Result<_, SettingError>>()?,
            clock,
        })
    }

    /// Like [`Self::open`], but a listener uses the stores of the configuration file if its dynamic ones are unusable. The node must run to
    /// accept a correction of its dynamic settings.
    pub fn open_or_from_file(config: &EffectiveConfig, clock: Arc<dyn Clock>) -> Result<Self, SettingError> {
        let of_file = EffectiveConfig::of_file(config.node().clone());
        Self::open_with(config, clock, |listener| {
            load(listener, config).or_else(|why| {
                // The fallback must not admit clients without a certificate.
                let client_auth = config.tls_client_auth(listener);
                let fallback = load(listener, &of_file).ok();
                let Some(fallback) =
                    fallback.filter(|(loaded, _)| loaded.settings.client_auth == client_auth)
                else {
                    return Err(why);
                };
                error!("ignored dynamic TLS settings, using those of the configuration file: {why}");
                Ok(fallback)
            })
        })
    }

    pub fn is_empty(&self) -> bool {
        self.listeners.is_empty()
    }

    /// Returns the current TLS identity of this listener, which is updated on a reload; `None` if the listener does not
    /// use TLS.
    pub fn identity(&self, listener: &str) -> Option<Arc<ArcSwap<Identity>>> {
        let mut found = self.listeners.iter().filter(|tls| tls.listener.name == listener);
        found.next().map(|tls| tls.identity.clone())
    }

    /// Returns why another node with the same stores could not connect to this listener. Its certificate must be valid for
    /// `host`, if one is given.
    pub fn check_connection(&self, listener: &str, host: Option<&str>) -> Result<(), TrustError> {
        let Some(identity) = self.identity(listener).map(|identity| identity.load_full()) else {
            return Ok(());
        };
        let now = now(&*self.clock);
        identity.check_mutual_trust(&identity, now)?;
        identity
            .check_default_trust(now)
            .map_err(TrustError::NoTrustStore)?;
        host.map_or(Ok(()), |host| {
            identity.check_host(host).map_err(TrustError::Server)
        })
    }

    /// Checks whether these settings could be applied, without applying them.
    pub fn check(&self, config: &EffectiveConfig) -> Result<(), ReloadError> {
        let now = now(&*self.clock);
        self.listeners
            .iter()
            .try_for_each(|tls| tls.next(config, now).map(|_| ()))
    }

    /// Applies changed settings and files.
    pub fn apply(&self, config: &EffectiveConfig) {
        let now = now(&*self.clock);
        for tls in &self.listeners {
            match tls.next_to_apply(config, now) {
                Ok(None) => {}
                Ok(Some((loaded, identity))) => {
                    let changed = loaded.changed_stores(&tls.loaded.lock());
                    *tls.loaded.lock() = loaded;
                    tls.identity.store(Arc::new(identity));
                    for store in changed {
                        info!(listener = %tls.listener.name, "{store} reloaded");
                    }
                    tls.log_certificates(now);
                }
                Err(why) => error!(listener = %tls.listener.name, "keeping the previous key store: {why}"),
            }
        }
    }

    /// Checks the files periodically, forever.
    pub async fn watch(self: Arc<Self>, config: impl Fn() -> Arc<EffectiveConfig>) {
        let mut ticks = interval(CHECK_INTERVAL);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        while !self.is_empty() {
            ticks.tick().await;
            let (listeners, config) = (self.clone(), config());
            // If a check fails, the changes are applied by the next one.
            let _ = spawn_blocking(move || listeners.apply(&config)).await;
        }
    }
}

impl TlsListener {
    /// Returns the identity of the listener with these settings, if it differs from the current one.
    fn next(
        &self,
        config: &EffectiveConfig,
        now: UnixTime,
    ) -> Result<Option<(Loaded, Identity)>, ReloadError> {
        let current = Loaded::read_settings(&self.listener, config)?;
        if current == *self.loaded.lock() {
            return Ok(None);
        }
        let (loaded, next) = load(&self.listener, config)?;
        let had_trust_store = self.loaded.lock().settings.truststore.is_some();
        if had_trust_store
            && loaded.settings.truststore.is_none()
            && loaded.settings.client_auth != ClientAuth::None
        {
            return Err(ReplacementError::RemovedTrustStore.into());
        }
        let before = self.identity.load();
        next.check_replaces(&before, &loaded.settings)?;
        if self.is_inter_broker {
            next.check_mutual_trust(&before, now)?;
        }
        Ok(Some((loaded, next)))
    }

    /// Like [`Self::next`], but a controller listener rejects replaced store files whose certificate authority is
    /// incompatible with the current one, because other nodes replace their files at different times. Validation of a
    /// configuration change skips this check, because the change may concern another listener.
    fn next_to_apply(
        &self,
        config: &EffectiveConfig,
        now: UnixTime,
    ) -> Result<Option<(Loaded, Identity)>, ReloadError> {
        let (next, before) = (self.next(config, now)?, self.identity.load());
        if let Some((loaded, identity)) = &next
            && self.listener.is_controller
            && loaded.settings == self.loaded.lock().settings
            && before.check_mutual_trust(&before, now).is_ok()
        {
            identity.check_mutual_trust(&before, now)?;
        }
        Ok(next)
    }

    /// Logs the expiry of each certificate, and a warning if the brokers would not trust each other's certificates.
    /// Apache Kafka does not start in that case.
    fn log_certificates(&self, now: UnixTime) {
        let (identity, listener) = (self.identity.load(), &self.listener.name);
        let now_s = i64::try_from(now.as_secs()).unwrap_or(i64::MAX);
        for (alias, certificate) in identity.certificates() {
            let (subject, days) = (
                &certificate.subject,
                certificate.ends_s.saturating_sub(now_s) / DAY_S,
            );
            match days {
                ..NOTICE_DAYS => {
                    warn!(%listener, %alias, %subject, days, "certificate expired or expires soon")
                }
                _ => info!(%listener, %alias, %subject, days, "certificate loaded"),
            }
        }
        for warning in identity.warnings() {
            warn!(%listener, "{warning}");
        }
        if let Err(why) = identity.check_mutual_trust(&identity, now)
            && self.is_inter_broker
        {
            warn!(%listener, "Apache Kafka would not start with these stores: {why}");
        }
    }
}

impl Loaded {
    /// Returns the names of the stores whose file or location has changed.
    fn changed_stores(&self, before: &Self) -> Vec<&'static str> {
        let ([keys, trust], [old_keys, old_trust]) = (self.files, before.files);
        let (new, old) = (&self.settings, &before.settings);
        let keys = (keys != old_keys || new.keystore != old.keystore).then_some("key store");
        let trust = (trust != old_trust || new.truststore != old.truststore).then_some("trust store");
        keys.into_iter().chain(trust).collect()
    }

    fn read_settings(listener: &Listener, config: &EffectiveConfig) -> Result<Self, SettingError> {
        let settings = config.tls(listener);
        let settings = settings.map_err(|error| config.locate_tls(listener, error))?;
        let truststore = settings.truststore.as_ref();
        Ok(Self {
            files: [
                settings.keystore.stamp(),
                truststore.and_then(|store| store.stamp()),
            ],
            settings,
        })
    }
}

fn load(listener: &Listener, config: &EffectiveConfig) -> Result<(Loaded, Identity), SettingError> {
    // The file metadata is read before the contents, so a change in between is detected by the next check.
    let loaded = Loaded::read_settings(listener, config)?;
    let read = |path: &Path| fs::read(path);
    let identity = Identity::load(&loaded.settings, &read);
    let identity = identity.map_err(|error| config.locate_tls(listener, error))?;
    Ok((loaded, identity))
}

fn now(clock: &dyn Clock) -> UnixTime {
    let now_ms = u64::try_from(clock.now_ms()).unwrap_or(0);
    UnixTime::since_unix_epoch(Duration::from_millis(now_ms))
}

#[cfg(test)]
mod tests {
    use ottla_base::SystemClock;
    use ottla_config::{BrokerConfig, Source};

    use super::*;

    fn write_store(path: &Path, owner: &str) {
        let mut parameters = rcgen::CertificateParams::new(Vec::new()).unwrap();
        parameters
            .distinguished_name
            .push(rcgen::DnType::CommonName, owner);
        let key = rcgen::KeyPair::generate().unwrap();
        let certificate = parameters.self_signed(&key).unwrap();
        fs::write(path, format!("{}{}", key.serialize_pem(), certificate.pem())).unwrap();
    }

    fn config(path: &Path) -> EffectiveConfig {
        let path = path.to_string_lossy().into_owned();
        let overrides = [
            ("listeners", "PLAINTEXT://:9092,SAFE://:9094,CONTROLLER://:9093"),
            (
                "listener.security.protocol.map",
                "PLAINTEXT:PLAINTEXT,SAFE:SSL,CONTROLLER:PLAINTEXT",
            ),
            ("ssl.keystore.type", "PEM"),
            ("listener.name.safe.ssl.keystore.location", &path),
        ];
        let overrides = overrides.map(|(key, value)| (key.to_owned(), value.to_owned()));
        let loaded = BrokerConfig::load(&Source {
            file: None,
            overrides: &overrides,
            environment: &|_| None,
        });
        EffectiveConfig::of_file(Arc::new(loaded.unwrap()))
    }

    #[test]
    fn replaced_key_stores_are_reloaded_if_valid() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("key.pem");
        let config = config(&path);
        let refusal = TlsListeners::open(&config, Arc::new(SystemClock))
            .err()
            .unwrap()
            .to_string();
        assert!(
            refusal.starts_with("--override: listener.name.safe.ssl.keystore.location: cannot read"),
            "{refusal}"
        );

        write_store(&path, "broker");
        let listeners = TlsListeners::open(&config, Arc::new(SystemClock)).unwrap();
        assert!(listeners.identity("PLAINTEXT").is_none() && !listeners.is_empty());
        let identity = listeners.identity("SAFE").unwrap();
        let first = identity.load_full();
        listeners.apply(&config);
        assert!(Arc::ptr_eq(&first, &identity.load()), "nothing has changed");

        for unfit in ["", "half a fi"] {
            fs::write(&path, unfit).unwrap();
            listeners.apply(&config);
            assert!(Arc::ptr_eq(&first, &identity.load()));
        }
        write_store(&path, "somebody else");
        assert!(matches!(
            listeners.check(&config),
            Err(ReloadError::Replacement(
                ReplacementError::DistinguishedName { .. }
            ))
        ));
        write_store(&path, "broker");
        listeners.check(&config).unwrap();
        listeners.apply(&config);
        assert!(!Arc::ptr_eq(&first, &identity.load()), "the new certificate");
    }

    #[test]
    fn dynamic_client_authentication_is_never_weakened() {
        let folder = tempfile::tempdir().unwrap();
        let (keys, trusted) = (folder.path().join("key.pem"), folder.path().join("trusted.pem"));
        write_store(&keys, "broker");
        let (node, location) = (config(&keys).node().clone(), trusted.to_string_lossy());
        let settings = [
            ("listener.name.safe.ssl.client.auth", "required"),
            ("listener.name.safe.ssl.truststore.type", "PEM"),
            ("listener.name.safe.ssl.truststore.location", &location),
        ];
        let dynamic = |count| EffectiveConfig::new(node.clone(), [], settings.into_iter().take(count));
        let open = || TlsListeners::open_or_from_file(&dynamic(3), Arc::new(SystemClock));
        assert!(open().is_err(), "the trust store is missing");

        let authority = rcgen::generate_simple_self_signed(Vec::new()).unwrap();
        fs::write(&trusted, authority.cert.pem()).unwrap();
        assert!(matches!(
            open().unwrap().check(&dynamic(2)),
            Err(ReloadError::Replacement(ReplacementError::RemovedTrustStore))
        ));
    }
}

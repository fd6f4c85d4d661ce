//! TLS configuration of the listeners, and its reload at runtime: when the settings are changed, as
//! in Kafka, and also when the files of the key stores, trust stores or revocation lists change,
//! because certificates that expire unnoticed cause cluster outages.
//!
//! Existing connections keep the certificates of their handshake. A store that does not meet
//! Kafka's conditions is rejected, and the previous one stays in use. All functions may block on
//! the disk, except [`TlsListeners::identity`].
//!
//! The *identity* of a listener is its loaded stores and the TLS configuration built from them.
//! *Dynamic* settings come from the cluster metadata, and override the configuration file. If their
//! stores are unusable at startup, a listener can *fall back* to the stores of that file.

use std::sync::Arc;
use std::time::{Duration, SystemTime};

use arc_swap::ArcSwap;
use ottla_base::Clock;
use ottla_config::tls::{ClientAuth, StoreLocation, file_stamp};
use ottla_config::{EffectiveConfig, Listener, SettingError, TlsSettings, read_bounded};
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

/// The listeners of a node that use TLS.
pub struct TlsListeners {
    listeners: Vec<TlsListener>,
    /// Held during a reload. Of two concurrent ones, the slower could restore the previous
    /// revocation lists.
    reloading: Mutex<()>,
    clock: Arc<dyn Clock>,
}

/// One listener with its current identity.
struct TlsListener {
    listener: Listener,
    /// Whether this is the inter-broker listener, whose certificates the other brokers must trust.
    is_inter_broker: bool,
    identity: Arc<ArcSwap<Identity>>,
    sources: Mutex<Sources>,
}

/// Modification time and size of a file; `None` if there is no file.
type Stamp = Option<(SystemTime, u64)>;

/// Source of the current identity: settings and files.
#[derive(Clone, PartialEq)]
struct Sources {
    settings: TlsSettings,
    key_store: Stamp,
    trust_store: Stamp,
    revocation_lists: Stamp,
}

/// An identity that is not in use yet, and the sources from which it was loaded.
struct LoadedIdentity {
    sources: Sources,
    identity: Identity,
}

impl TlsListeners {
    /// Opens the key stores and trust stores of all listeners.
    pub fn open(config: &EffectiveConfig, clock: Arc<dyn Clock>) -> Result<Self, SettingError> {
        Self::open_with(config, clock, |listener| load(listener, config))
    }

    fn open_with(
        config: &EffectiveConfig,
        clock: Arc<dyn Clock>,
        load: impl Fn(&Listener) -> Result<LoadedIdentity, SettingError>,
    ) -> Result<Self, SettingError> {
        let node = config.node();

        let mut listeners = Vec::new();
        for listener in &node.listeners.all {
            if !listener.protocol.has_tls() {
                continue;
            }

            let LoadedIdentity { sources, identity } = load(listener)?;
            let tls = TlsListener {
                listener: listener.clone(),
                is_inter_broker: listener.name == node.listeners.inter_broker,
                identity: Arc::new(ArcSwap::from_pointee(identity)),
                sources: Mutex::new(sources),
            };
            tls.log_certificates(now(&*clock));
            listeners.push(tls);
        }

        Ok(Self {
            listeners,
            reloading: Mutex::default(),
            clock,
        })
    }

    /// Like [`Self::open`], but a listener uses the stores of the configuration file if its dynamic
    /// ones are unusable. The node must run to accept a correction of its dynamic settings.
    pub fn open_or_from_file(
        config: &EffectiveConfig,
        clock: Arc<dyn Clock>,
    ) -> Result<Self, SettingError> {
        let file_config = EffectiveConfig::of_file(config.validated_start_config()?);
        Self::open_with(config, clock, |listener| {
            load_or_fall_back(listener, config, &file_config)
        })
    }

    pub fn is_empty(&self) -> bool {
        self.listeners.is_empty()
    }

    /// Returns the current TLS identity of this listener, which is updated on a reload; `None` if
    /// the listener does not use TLS.
    pub fn identity(&self, listener: &str) -> Option<Arc<ArcSwap<Identity>>> {
        let tls = self
            .listeners
            .iter()
            .find(|tls| tls.listener.name == listener)?;
        Some(tls.identity.clone())
    }

    /// Checks that another node with the same stores could connect to this listener. If `host` is
    /// given, the certificate of the listener must be valid for it.
    pub fn check_connection(&self, listener: &str, host: Option<&str>) -> Result<(), TrustError> {
        let Some(identity) = self.identity(listener) else {
            return Ok(());
        };
        let identity = identity.load_full();
        let now = now(&*self.clock);

        check_trusts_itself(&identity, now)?;
        identity.check_revocation(now)?;
        identity
            .check_default_trust(now)
            .map_err(TrustError::NoTrustStore)?;

        if let Some(host) = host {
            identity.check_host(host).map_err(TrustError::Server)?;
        }
        Ok(())
    }

    /// Checks whether these settings could be applied, without applying them.
    pub fn check(&self, config: &EffectiveConfig) -> Result<(), ReloadError> {
        let now = now(&*self.clock);
        for tls in &self.listeners {
            tls.load_replacement(config, now)?;
        }
        Ok(())
    }

    /// Applies changed settings and files.
    pub fn apply(&self, config: &EffectiveConfig) {
        let _reloading = self.reloading.lock();
        let now = now(&*self.clock);

        for tls in &self.listeners {
            tls.reload_lists(now);
            if let Err(why) = tls.reload_stores(config, now) {
                error!(listener = %tls.listener.name, "keeping the previous key store: {why}");
            }
        }
    }

    /// Checks the files periodically, forever.
    pub async fn watch(self: Arc<Self>, config: impl Fn() -> Arc<EffectiveConfig>) {
        let mut ticks = interval(CHECK_INTERVAL);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);

        while !self.is_empty() {
            ticks.tick().await;

            let listeners = self.clone();
            let config = config();
            // If a check fails, the changes are applied by the next one.
            let _ = spawn_blocking(move || listeners.apply(&config)).await;
        }
    }
}

impl TlsListener {
    /// Applies changed key stores and trust stores. If they are rejected, the previous ones stay in
    /// use.
    fn reload_stores(&self, config: &EffectiveConfig, now: UnixTime) -> Result<(), ReloadError> {
        let Some(replacement) = self.load_replacement(config, now)? else {
            return Ok(());
        };
        if self.listener.is_controller {
            self.check_controller_files(&replacement, now)?;
        }

        let mut sources = self.sources.lock();
        let changed_stores = replacement.sources.changed_stores(&sources);
        *sources = replacement.sources;
        self.identity.store(Arc::new(replacement.identity));
        drop(sources);

        for store in changed_stores {
            info!(listener = %self.listener.name, "{store} reloaded");
        }
        self.log_certificates(now);
        Ok(())
    }

    /// Loads the stores of `config`, and checks that they may replace the current ones. Returns
    /// `None` if they have not changed. The new identity keeps the current revocation lists.
    fn load_replacement(
        &self,
        config: &EffectiveConfig,
        now: UnixTime,
    ) -> Result<Option<LoadedIdentity>, ReloadError> {
        let running = self.sources.lock().clone();
        let locate = |error| config.locate_tls(&self.listener, error);
        let settings = config
            .reloaded_tls(&self.listener, &running.settings)
            .map_err(locate)?;

        // A change of the revocation lists does not count here, because `reload_lists` applies it.
        let mut sources = Sources::stamp(settings);
        sources.revocation_lists = running.revocation_lists;
        if sources == running {
            return Ok(None);
        }

        let before = self.identity.load_full();
        let identity = before
            .with_reloaded_stores(&sources.settings, &read_bounded)
            .map_err(locate)?;

        // Without the trust store, client certificates would no longer be checked against the
        // operator's certificate authorities.
        let removes_trust_store =
            running.settings.truststore.is_some() && sources.settings.truststore.is_none();
        if removes_trust_store && sources.settings.client_auth != ClientAuth::None {
            return Err(ReplacementError::RemovedTrustStore.into());
        }

        // Kafka's conditions: the same number of entries and the same subjects, with no alternative
        // name removed.
        identity.check_replaces(&before, &sources.settings)?;

        // Other brokers still use the previous stores, so the old and the new ones must trust each
        // other.
        if self.is_inter_broker {
            identity.check_mutual_trust(&before, now)?;
        }

        Ok(Some(LoadedIdentity { sources, identity }))
    }

    /// Checks that the replaced files of a controller listener and its current ones trust each
    /// other. The nodes replace their files at different times, and this node must still connect to
    /// those that have the old files.
    ///
    /// [`TlsListeners::check`] omits this check, so that a rejected file does not block a
    /// configuration change for another listener.
    fn check_controller_files(
        &self,
        replacement: &LoadedIdentity,
        now: UnixTime,
    ) -> Result<(), TrustError> {
        let current = self.identity.load();

        // The check applies only to files that were replaced in place.
        let has_new_settings = self.sources.lock().settings != replacement.sources.settings;
        if has_new_settings {
            return Ok(());
        }

        // If the current stores are already unusable, as with an expired certificate, the check
        // would only block their renewal.
        if check_trusts_itself(&current, now).is_err() {
            return Ok(());
        }

        replacement.identity.check_mutual_trust(&current, now)
    }

    /// Applies changed revocation lists to the current stores. Lists and stores are reloaded
    /// separately, so that a damaged file of one kind does not delay a change of the other.
    fn reload_lists(&self, now: UnixTime) {
        let listener = &self.listener.name;
        let mut sources = self.sources.lock();

        let path = sources.settings.revocation_lists.as_deref();
        let stamp = path.and_then(file_stamp);
        if stamp == sources.revocation_lists {
            return;
        }

        let before = self.identity.load_full();
        match before.with_reloaded_lists(&sources.settings, &read_bounded) {
            Ok(identity) => {
                sources.revocation_lists = stamp;
                self.identity.store(Arc::new(identity));
                info!(%listener, "revocation lists reloaded");
                self.log_expiring_lists(now);
            }
            Err(why) => error!(%listener, "keeping the previous revocation lists: {why}"),
        }
    }

    fn log_expiring_lists(&self, now: UnixTime) {
        for warning in self.identity.load().revocation_warnings(now.as_secs()) {
            warn!(listener = %self.listener.name, "{warning}");
        }
    }

    /// Logs the expiry of each certificate, and a warning if the brokers would not trust each
    /// other's certificates. Apache Kafka does not start in that case.
    fn log_certificates(&self, now: UnixTime) {
        let identity = self.identity.load();
        let listener = &self.listener.name;
        let now_s = i64::try_from(now.as_secs()).unwrap_or(i64::MAX);

        for (alias, certificate) in identity.certificates() {
            let subject = &certificate.subject;
            let days = certificate.ends_s.saturating_sub(now_s) / DAY_S;
            if days < NOTICE_DAYS {
                warn!(%listener, %alias, %subject, days, "certificate expired or expires soon");
            } else {
                info!(%listener, %alias, %subject, days, "certificate loaded");
            }
        }

        for warning in identity.warnings() {
            warn!(%listener, "{warning}");
        }
        self.log_expiring_lists(now);

        if let Err(why) = check_trusts_itself(&identity, now)
            && self.is_inter_broker
        {
            warn!(%listener, "Apache Kafka would not start with these stores: {why}");
        }
    }
}

impl Sources {
    /// Returns the names of the stores whose file or location has changed.
    fn changed_stores(&self, before: &Self) -> Vec<&'static str> {
        let mut changed = Vec::new();
        if self.key_store != before.key_store || self.settings.keystore != before.settings.keystore
        {
            changed.push("key store");
        }
        if self.trust_store != before.trust_store
            || self.settings.truststore != before.settings.truststore
        {
            changed.push("trust store");
        }
        changed
    }

    /// Records the current stamps of the files. Call this before reading them, so that the next
    /// check detects a change in between.
    fn stamp(settings: TlsSettings) -> Self {
        Self {
            key_store: settings.keystore.stamp(),
            trust_store: settings.truststore.as_ref().and_then(StoreLocation::stamp),
            revocation_lists: settings.revocation_lists.as_deref().and_then(file_stamp),
            settings,
        }
    }
}

/// Checks that two nodes that both have this identity can connect to each other.
fn check_trusts_itself(identity: &Identity, now: UnixTime) -> Result<(), TrustError> {
    identity.check_mutual_trust(identity, now)
}

/// Reads the stores of a listener. An error names the source of the invalid setting.
fn load(listener: &Listener, config: &EffectiveConfig) -> Result<LoadedIdentity, SettingError> {
    let locate = |error| config.locate_tls(listener, error);
    let sources = Sources::stamp(config.tls(listener).map_err(locate)?);
    let identity = Identity::load(&sources.settings, &read_bounded).map_err(locate)?;
    Ok(LoadedIdentity { sources, identity })
}

/// Like [`load`], but uses the stores of `file_config` if those of `config` are unusable.
fn load_or_fall_back(
    listener: &Listener,
    config: &EffectiveConfig,
    file_config: &EffectiveConfig,
) -> Result<LoadedIdentity, SettingError> {
    let why = match load(listener, config) {
        Ok(dynamic) => return Ok(dynamic),
        Err(why) => why,
    };
    let Ok(fallback) = load(listener, file_config) else {
        return Err(why);
    };

    if !is_fallback_safe(config.tls(listener).ok(), &fallback.sources.settings) {
        let problem = format!(
            "{}. The trust store of the configuration file may accept other clients than the \
             dynamic one. To start with it anyway, remove the file of the dynamic one, or set \
             ssl.client.auth=none for listener {}",
            why.problem, listener.name
        );
        return Err(SettingError::new(why.key, problem));
    }

    error!("ignored dynamic TLS settings, using those of the configuration file: {why}");
    Ok(fallback)
}

/// Returns whether the `fallback` settings admit only clients that Apache Kafka would admit with
/// the same configuration. `dynamic` is `None` if the dynamic settings are invalid.
fn is_fallback_safe(dynamic: Option<TlsSettings>, fallback: &TlsSettings) -> bool {
    // Without client authentication, the trust store does not select the clients.
    if fallback.client_auth == ClientAuth::None {
        return true;
    }
    let Some(dynamic) = dynamic else {
        return false;
    };

    // The same trust store admits the same clients.
    if dynamic.truststore == fallback.truststore {
        return true;
    }
    // Without a trust store, the listener would trust the certificate authorities of the system.
    if fallback.truststore.is_none() {
        return false;
    }

    // Apache Kafka also falls back if a dynamic store is missing. If both exist, it may use them
    // instead, because it reads more store formats than Ottla.
    is_missing(&dynamic.keystore) || dynamic.truststore.as_ref().is_some_and(is_missing)
}

/// Returns whether a store is a file that is certain not to exist.
fn is_missing(store: &StoreLocation) -> bool {
    let Some(path) = store.path() else {
        return false;
    };

    // Apache Kafka replaces `${...}` with a value from a config provider, and the resulting path
    // may exist.
    if path.to_string_lossy().contains("${") {
        return false;
    }
    !path.exists()
}

fn now(clock: &dyn Clock) -> UnixTime {
    let now_ms = u64::try_from(clock.now_ms()).unwrap_or(0);
    UnixTime::since_unix_epoch(Duration::from_millis(now_ms))
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::path::Path;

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

        fs::write(
            path,
            format!("{}{}", key.serialize_pem(), certificate.pem()),
        )
        .unwrap();
    }

    fn config(path: &Path, more: &[(&str, &str)]) -> EffectiveConfig {
        let path = path.to_string_lossy().into_owned();
        let overrides = [
            (
                "listeners",
                "PLAINTEXT://:9092,SAFE://:9094,CONTROLLER://:9093",
            ),
            (
                "listener.security.protocol.map",
                "PLAINTEXT:PLAINTEXT,SAFE:SSL,CONTROLLER:PLAINTEXT",
            ),
            ("ssl.keystore.type", "PEM"),
            ("listener.name.safe.ssl.keystore.location", &path),
        ];
        let owned = |(key, value): &(&str, &str)| ((*key).to_owned(), (*value).to_owned());
        let overrides = Vec::from_iter(overrides.iter().chain(more).map(owned));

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
        let config = config(&path, &[]);

        let refusal = TlsListeners::open(&config, Arc::new(SystemClock))
            .err()
            .unwrap()
            .to_string();
        assert!(
            refusal
                .starts_with("--override: listener.name.safe.ssl.keystore.location: cannot read"),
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
        assert!(
            !Arc::ptr_eq(&first, &identity.load()),
            "the new certificate"
        );
    }

    const TRUST_STORE: &str = "listener.name.safe.ssl.truststore.location";
    const MUTUAL: [(&str, &str); 2] = [
        ("ssl.client.auth", "required"),
        ("ssl.truststore.type", "PEM"),
    ];

    /// Returns the file of a node that trusts its own key store.
    fn trusting_itself(folder: &Path) -> Arc<BrokerConfig> {
        let keys = folder.join("key.pem");
        write_store(&keys, "broker");
        let trust = ("ssl.truststore.location", keys.to_str().unwrap());
        config(&keys, &[MUTUAL[0], MUTUAL[1], trust]).node().clone()
    }

    #[test]
    fn dynamic_client_authentication_is_never_weakened() {
        let folder = tempfile::tempdir().unwrap();
        let keys = folder.path().join("key.pem");
        let trusted = folder.path().join("trusted.pem");
        write_store(&keys, "broker");

        let file = config(&keys, &MUTUAL);
        let dynamic = EffectiveConfig::new(
            file.node().clone(),
            [],
            [(TRUST_STORE, trusted.to_str().unwrap())],
        );

        let open = || TlsListeners::open_or_from_file(&dynamic, Arc::new(SystemClock));
        assert!(open().is_err(), "the trust store is missing");

        write_store(&trusted, "authority");
        assert!(matches!(
            open().unwrap().check(&file),
            Err(ReloadError::Replacement(
                ReplacementError::RemovedTrustStore
            ))
        ));
    }

    #[test]
    fn the_trust_store_of_the_file_replaces_only_a_missing_dynamic_one() {
        let folder = tempfile::tempdir().unwrap();
        let trusted = folder.path().join("trusted.pem");
        let dynamic = [(TRUST_STORE, trusted.to_str().unwrap())];
        let dynamic = EffectiveConfig::new(trusting_itself(folder.path()), [], dynamic);
        let open = || TlsListeners::open_or_from_file(&dynamic, Arc::new(SystemClock));
        assert!(open().is_ok());

        fs::write(&trusted, "a format that only Java reads").unwrap();
        assert!(open().is_err());
    }

    #[test]
    fn other_settings_than_stores_do_not_change_at_runtime() {
        let folder = tempfile::tempdir().unwrap();
        let node = trusting_itself(folder.path());
        let listeners = TlsListeners::open(
            &EffectiveConfig::of_file(node.clone()),
            Arc::new(SystemClock),
        )
        .unwrap();
        let identity = listeners.identity("SAFE").unwrap();
        let first = identity.load_full();

        for key in ["ssl.client.auth", "listener.name.safe.ssl.client.auth"] {
            listeners.apply(&EffectiveConfig::new(node.clone(), [], [(key, "none")]));
            assert!(Arc::ptr_eq(&first, &identity.load()), "{key}");
        }
    }

    #[test]
    fn dynamic_stores_are_regular_files_of_a_limited_size() {
        let folder = tempfile::tempdir().unwrap();
        let node = trusting_itself(folder.path());
        let listeners = TlsListeners::open(
            &EffectiveConfig::of_file(node.clone()),
            Arc::new(SystemClock),
        )
        .unwrap();
        let large = folder.path().join("large");
        fs::File::create(&large).unwrap().set_len(17 << 20).unwrap();

        for key in [TRUST_STORE, "listener.name.safe.ssl.keystore.location"] {
            for (path, reason) in [
                ("/dev/null", "not a regular file"),
                (large.to_str().unwrap(), "larger than 16 MiB"),
            ] {
                let refusal =
                    listeners.check(&EffectiveConfig::new(node.clone(), [], [(key, path)]));
                assert!(
                    refusal.unwrap_err().to_string().contains(reason),
                    "{key} {path}"
                );
            }
        }
    }

    /// Returns a revocation list in PEM with these serial numbers.
    fn revoke(
        authority: &rcgen::CertifiedIssuer<'static, rcgen::KeyPair>,
        serials: &[u64],
    ) -> String {
        let entry = |serial: &u64| rcgen::RevokedCertParams {
            serial_number: (*serial).into(),
            revocation_time: rcgen::date_time_ymd(2020, 1, 1),
            reason_code: None,
            invalidity_date: None,
        };
        let list = rcgen::CertificateRevocationListParams {
            this_update: rcgen::date_time_ymd(2020, 1, 1),
            next_update: rcgen::date_time_ymd(3000, 1, 1),
            crl_number: 1.into(),
            issuing_distribution_point: None,
            revoked_certs: serials.iter().map(entry).collect(),
            key_identifier_method: rcgen::KeyIdMethod::Sha256,
        };
        list.signed_by(authority).unwrap().pem().unwrap()
    }

    #[test]
    fn stores_and_revocation_lists_are_reloaded_independently() {
        let mut parameters = rcgen::CertificateParams::default();
        parameters.is_ca = rcgen::IsCa::Ca(rcgen::BasicConstraints::Unconstrained);
        let authority =
            rcgen::CertifiedIssuer::self_signed(parameters, rcgen::KeyPair::generate().unwrap())
                .unwrap();

        let key_store = |serial: u64| {
            let mut parameters =
                rcgen::CertificateParams::new(vec!["localhost".to_owned()]).unwrap();
            parameters
                .distinguished_name
                .push(rcgen::DnType::CommonName, "broker");
            parameters.serial_number = Some(serial.into());
            let key = rcgen::KeyPair::generate().unwrap();
            let certificate = parameters.signed_by(&key, &authority).unwrap();
            format!("{}{}", key.serialize_pem(), certificate.pem())
        };

        let folder = tempfile::tempdir().unwrap();
        let [keys, trusted, list] =
            ["key.pem", "trusted.pem", "revoked.pem"].map(|name| folder.path().join(name));
        fs::write(&keys, key_store(7)).unwrap();
        fs::write(&trusted, authority.pem()).unwrap();
        fs::write(&list, revoke(&authority, &[8])).unwrap();

        let trust = (TRUST_STORE, trusted.to_str().unwrap());
        let lists = ("ottla.ssl.crl.location", list.to_str().unwrap());
        let config = config(&keys, &[MUTUAL[0], MUTUAL[1], trust, lists]);
        let listeners = TlsListeners::open(&config, Arc::new(SystemClock)).unwrap();
        listeners.check_connection("SAFE", None).unwrap();

        fs::write(&keys, "half a fi").unwrap();
        fs::write(&list, revoke(&authority, &[7, 8])).unwrap();
        listeners.apply(&config);
        let revoked = TrustError::Server(rustls::CertificateError::Revoked.into());
        assert_eq!(
            listeners.check_connection("SAFE", None),
            Err(revoked.clone())
        );

        // The last valid list applies to renewed certificates. The padding changes the size of the
        // file.
        fs::write(&list, "half a li").unwrap();
        for (serial, padding, expected) in [(9, 100, Ok(())), (8, 200, Err(revoked))] {
            fs::write(&keys, key_store(serial) + &"\n".repeat(padding)).unwrap();
            listeners.apply(&config);
            assert_eq!(listeners.check_connection("SAFE", None), expected);
        }
    }
}

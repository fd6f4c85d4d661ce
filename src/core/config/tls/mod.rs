//! TLS settings of a listener: key store, trust store, protocol versions and client authentication.
//!
//! Each key is first looked up with the listener prefix in lower case
//! (`listener.name.<listener>.<key>`). This module only validates the settings and returns the
//! location of the stores; it does not open them. The settings for connections to other nodes are
//! in [`client`].
//!
//! A listener gets its settings from [`EffectiveConfig::tls`] when it starts, and from
//! [`EffectiveConfig::reloaded_tls`] when its stores change. `check` validates the settings when
//! the configuration is loaded. All three parse the keys with `Reader`.
//!
//! Revocation lists are Ottla's own addition: the file in `ottla.ssl.crl.location` lists the
//! certificates of clients and nodes that are no longer accepted.

pub mod client;

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use super::broker::BrokerConfig;
use super::classes;
use super::def::ConfigDef;
use super::effective::EffectiveConfig;
use super::error::SettingError;
use super::keys::{self, Key};
use super::listeners::{Listener, SecurityProtocol};
use super::providers::resolve_tls_secret;
use super::sasl::Findings;
use super::settings::Settings;
use super::synonyms::store_key;
use super::value::{Value, parse_value};

/// Whether a listener requests a client certificate (`ssl.client.auth`).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ClientAuth {
    None,
    Requested,
    Required,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TlsVersion {
    Tls12,
    Tls13,
}

/// Location of a key store or trust store.
#[derive(Clone, PartialEq, Eq)]
pub enum StoreLocation {
    /// JKS or PKCS12. As in Java, the format is detected from the file.
    Java {
        path: PathBuf,
        password: Option<String>,
    },
    /// A file, or for a key store also a directory with [`PEM_DIRECTORY_FILES`].
    Pem(PathBuf),
    /// PEM in the configuration itself. A trust store has no private key.
    Text { certificates: String, key: String },
}

/// The certificate chain and the key in the volume of a Kubernetes Secret of the type
/// `kubernetes.io/tls`.
pub const PEM_DIRECTORY_FILES: [&str; 2] = ["tls.crt", "tls.key"];

impl StoreLocation {
    pub fn path(&self) -> Option<&Path> {
        match self {
            Self::Java { path, .. } | Self::Pem(path) => Some(path),
            Self::Text { .. } => None,
        }
    }

    /// Returns the modification time and size of the store's file, to detect changes. Blocks on
    /// disk I/O.
    pub fn stamp(&self) -> Option<(SystemTime, u64)> {
        let path = self.path()?;
        if !path.is_dir() {
            return file_stamp(path);
        }

        // Combine both files, so that replacing either one changes the result.
        let [chain, key] = PEM_DIRECTORY_FILES.map(|name| file_stamp(&path.join(name)));
        let (chain_modified, chain_bytes) = chain?;
        let (key_modified, key_bytes) = key?;
        Some((chain_modified.max(key_modified), chain_bytes + key_bytes))
    }
}

/// Returns the modification time and size of a file, to detect changes. Blocks on disk I/O.
pub fn file_stamp(path: &Path) -> Option<(SystemTime, u64)> {
    let metadata = fs::metadata(path).ok()?;
    Some((metadata.modified().ok()?, metadata.len()))
}

/// TLS settings of one listener. The type does not implement `Debug`, because it contains
/// passwords.
#[derive(Clone, PartialEq, Eq)]
pub struct TlsSettings {
    pub keystore: StoreLocation,
    /// `ssl.key.password`
    pub key_password: Option<String>,
    /// If `None`, the certificate authorities of the operating system are trusted.
    pub truststore: Option<StoreLocation>,
    /// `ottla.ssl.crl.location`
    pub revocation_lists: Option<PathBuf>,
    pub client_auth: ClientAuth,
    pub versions: Vec<TlsVersion>,
    /// Java's names of the enabled cipher suites, from [`CIPHER_SUITES`]. If empty, all of them are
    /// enabled.
    pub cipher_suites: Vec<String>,
    /// `ssl.principal.mapping.rules`
    pub principal_rules: String,
    /// Whether a reloaded key store can have another distinguished name.
    pub allows_dn_changes: bool,
    /// Whether a reloaded key store can have other subject alternative names.
    pub allows_san_changes: bool,
}

/// Java's names of the supported cipher suites.
pub const CIPHER_SUITES: &[&str] = &[
    "TLS_AES_256_GCM_SHA384",
    "TLS_AES_128_GCM_SHA256",
    "TLS_CHACHA20_POLY1305_SHA256",
    "TLS_ECDHE_ECDSA_WITH_AES_256_GCM_SHA384",
    "TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256",
    "TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305_SHA256",
    "TLS_ECDHE_RSA_WITH_AES_256_GCM_SHA384",
    "TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256",
    "TLS_ECDHE_RSA_WITH_CHACHA20_POLY1305_SHA256",
];

/// Protocol versions that Java supports and Ottla rejects.
const OLD_VERSIONS: &[&str] = &["SSLv2Hello", "SSLv3", "TLSv1", "TLSv1.1"];

/// Protocol names of Java's `SSLContext`. Each context supports all TLS versions, so the choice has
/// no effect.
const PROTOCOLS: &[&str] = &[
    "TLS", "TLSv1", "TLSv1.1", "TLSv1.2", "TLSv1.3", "SSL", "SSLv2", "SSLv3",
];

const DEFAULT_ENGINE: &str = "org.apache.kafka.common.security.ssl.DefaultSslEngineFactory";
/// Names of the algorithms with which Java's own provider validates certificates.
const TRUST_ALGORITHMS: &[&str] = &["PKIX", "SunPKIX", "SunX509", "X509", "X.509"];

const VERSIONS: Key<Vec<String>> = keys::SSL_ENABLED_PROTOCOLS;
const SUITES: Key<Vec<String>> = keys::SSL_CIPHER_SUITES;
const CLIENT_AUTH: Key<String> = keys::SSL_CLIENT_AUTH;

const PEM: &str = "PEM";

/// Keys that define the location of a store.
struct StoreKeys {
    kind: Key<String>,
    location: Key<Option<String>>,
    password: Key<Option<String>>,
    needs_password: bool,
}

const KEYSTORE: StoreKeys = StoreKeys {
    kind: keys::SSL_KEYSTORE_TYPE,
    location: keys::SSL_KEYSTORE_LOCATION,
    password: keys::SSL_KEYSTORE_PASSWORD,
    needs_password: true,
};
const TRUSTSTORE: StoreKeys = StoreKeys {
    kind: keys::SSL_TRUSTSTORE_TYPE,
    location: keys::SSL_TRUSTSTORE_LOCATION,
    password: keys::SSL_TRUSTSTORE_PASSWORD,
    needs_password: false,
};

impl BrokerConfig {
    /// Returns the `ssl.client.auth` of a listener, even if its other TLS settings are invalid.
    pub fn tls_client_auth(&self, listener: &Listener) -> ClientAuth {
        let config = self.for_listener(listener);
        let lookup = &|key: &str| config.raw_value(key);
        Reader { lookup, listener }.client_auth()
    }
}

impl EffectiveConfig {
    /// Returns the dynamic settings for the stores of the listeners that `prefix` selects, with the
    /// secrets from config providers. Blocks.
    pub(super) fn dynamic_tls(
        &self,
        prefix: &str,
    ) -> impl Iterator<Item = Result<(&str, String), SettingError>> {
        self.broker_pairs()
            .filter(move |(key, _)| key.starts_with(prefix) && store_key(key).is_some())
            .map(|(key, value)| Ok((key, resolve_tls_secret(self.node(), key, value)?)))
    }

    /// Returns the TLS settings with which a listener starts. Blocks if they refer to a config
    /// provider.
    pub fn tls(&self, listener: &Listener) -> Result<TlsSettings, SettingError> {
        // The start configuration is the file with the dynamic values that take effect only at a
        // restart.
        self.tls_with_dynamic_stores(self.start_config().for_listener(listener), listener)
    }

    /// Returns the settings of a running listener with the current stores. As in Kafka, nothing
    /// else changes at runtime.
    pub fn reloaded_tls(
        &self,
        listener: &Listener,
        running: &TlsSettings,
    ) -> Result<TlsSettings, SettingError> {
        let current = self.tls_with_dynamic_stores(self.node(), listener)?;
        Ok(TlsSettings {
            keystore: current.keystore,
            key_password: current.key_password,
            truststore: current.truststore,
            ..running.clone()
        })
    }

    /// Reads the settings of a listener from `config`, with the dynamic stores in place of the
    /// configured ones.
    fn tls_with_dynamic_stores(
        &self,
        config: &BrokerConfig,
        listener: &Listener,
    ) -> Result<TlsSettings, SettingError> {
        let prefix = format!("listener.name.{}.", listener.name.to_lowercase());
        let stores: BTreeMap<_, _> = self.dynamic_tls(&prefix).collect::<Result<_, _>>()?;
        let lookup = &|key: &str| {
            stores
                .get(key)
                .map(String::as_str)
                .or_else(|| config.raw_value(key))
        };

        let mut settings = Reader { lookup, listener }.settings()?;
        settings.truststore = settings.truststore.or_else(|| config.java.truststore());
        Ok(settings)
    }

    /// Adds the source of the value to an error in the TLS settings of a listener, and the listener
    /// prefix to its key if the listener has its own value.
    pub fn locate_tls(&self, listener: &Listener, error: SettingError) -> SettingError {
        let lookup = &|key: &str| self.text(key);
        let error = Reader { lookup, listener }.with_effective_key(error);
        self.node().locate(error)
    }
}

/// Validates the settings of all TLS listeners.
pub(super) fn check(config: &BrokerConfig) -> Findings {
    let mut findings = Findings::default();
    for listener in tls_listeners(config) {
        let reader = Reader {
            lookup: &|key| config.for_listener(listener).raw_value(key),
            listener,
        };

        match reader.settings() {
            Ok(settings) => {
                let mut notices = reader.notices();
                notices.extend(verification_warnings(config, listener, &settings));
                for notice in notices {
                    findings.notices.push(reader.with_effective_key(notice));
                }
            }
            Err(error) => findings.problems.push(reader.with_effective_key(error)),
        }
    }

    findings
}

/// Warns if a listener verifies client certificates without a trust store, or has revocation lists
/// that nothing applies.
fn verification_warnings(
    config: &BrokerConfig,
    listener: &Listener,
    settings: &TlsSettings,
) -> Vec<SettingError> {
    let mut warnings = Vec::new();

    let has_truststore = settings.truststore.is_some() || config.java.truststore().is_some();
    if settings.client_auth != ClientAuth::None && !has_truststore {
        warnings.push(missing_truststore_warning(listener));
    }
    if let Some(path) = &settings.revocation_lists {
        warnings.extend(unused_lists_warning(config, listener, path));
    }

    warnings
}

fn missing_truststore_warning(listener: &Listener) -> SettingError {
    let why = format!(
        "not set, so listener {} accepts client certificates of every certificate authority of \
         the operating system",
        listener.name
    );
    SettingError::new(TRUSTSTORE.location, why)
}

/// Warns if the listener has a file of revocation lists that has no effect. The file can be shared,
/// so it has an effect if any listener verifies certificates with it.
fn unused_lists_warning(
    config: &BrokerConfig,
    listener: &Listener,
    path: &Path,
) -> Option<SettingError> {
    let is_used = verifying_listeners(config)
        .iter()
        .any(|other| other.revocation_lists.as_deref() == Some(path));
    if is_used {
        return None;
    }

    let name = &listener.name;
    let why =
        format!("no effect, because listener {name} requests no certificates (ssl.client.auth)");
    Some(SettingError::new(keys::OTTLA_SSL_CRL_LOCATION.name(), why))
}

/// Returns whether any listener enables this version of TLS.
pub(super) fn offers(config: &BrokerConfig, version: TlsVersion) -> bool {
    tls_listeners(config).any(|listener| {
        let config = config.for_listener(listener);
        let lookup = &|key: &str| config.raw_value(key);
        let versions = Reader { lookup, listener }.versions();
        versions.is_ok_and(|versions| versions.contains(&version))
    })
}

/// Returns whether the listener refuses clients without a certificate.
pub(super) fn requires_certificates(config: &BrokerConfig, listener: &Listener) -> bool {
    let lookup = &|key: &str| config.raw_value(key);
    listener.protocol.has_tls() && Reader { lookup, listener }.client_auth() == ClientAuth::Required
}

fn tls_listeners(config: &BrokerConfig) -> impl Iterator<Item = &Listener> {
    config
        .listeners
        .all
        .iter()
        .filter(|listener| listener.protocol.has_tls())
}

/// Returns the name of a listener that verifies certificates without revocation lists.
pub(super) fn listener_without_revocation(config: &BrokerConfig) -> Option<String> {
    verifying_listeners(config)
        .into_iter()
        .find(|listener| listener.revocation_lists.is_none())
        .map(|listener| listener.name)
}

/// A listener that verifies certificates of clients or other nodes.
struct VerifyingListener {
    name: String,
    revocation_lists: Option<PathBuf>,
}

/// Returns the TLS listeners that request client certificates or connect the nodes.
fn verifying_listeners(config: &BrokerConfig) -> Vec<VerifyingListener> {
    // A broker does not bind the controller listener, but it verifies the certificates of the
    // controllers when it connects to that listener.
    let to_controllers = config.controller_link().ok().map(|link| link.listener);

    let mut verifying = Vec::new();
    for listener in config.listeners.all.iter().chain(&to_controllers) {
        if !listener.protocol.has_tls() {
            continue;
        }

        let config = config.for_listener(listener);
        let lookup = &|key: &str| config.raw_value(key);
        let reader = Reader { lookup, listener };
        let is_between_nodes =
            listener.is_controller || listener.name == config.listeners.inter_broker;
        if is_between_nodes || reader.client_auth() != ClientAuth::None {
            verifying.push(VerifyingListener {
                name: listener.name.clone(),
                revocation_lists: reader.revocation_lists(),
            });
        }
    }

    verifying
}

/// Reads the TLS settings of one listener, for a server or for a [`client`].
struct Reader<'a> {
    /// Returns the unparsed value of a key, by its full name.
    lookup: &'a dyn Fn(&str) -> Option<&'a str>,
    listener: &'a Listener,
}

impl Reader<'_> {
    fn settings(&self) -> Result<TlsSettings, SettingError> {
        self.check_engine()?;
        self.check_providers()?;

        let client_auth = self.client_auth();
        let truststore = self.truststore()?;
        // An empty location, as from an undefined template variable, would otherwise fall back to
        // the default certificate authorities and admit every client that has a certificate from
        // them.
        let has_empty_location = self.get(TRUSTSTORE.location).as_deref() == Some("");
        if client_auth != ClientAuth::None && has_empty_location {
            let why =
                "the value is empty; name the file with the certificate authorities of the clients";
            return Err(SettingError::new(TRUSTSTORE.location, why));
        }

        let Some(keystore) = self.keystore()? else {
            let why = format!("listener {} requires a key store", self.listener.name);
            return Err(SettingError::new(KEYSTORE.location, why));
        };

        Ok(TlsSettings {
            keystore,
            key_password: self.get(keys::SSL_KEY_PASSWORD),
            truststore,
            revocation_lists: self.revocation_lists(),
            client_auth,
            versions: self.versions()?,
            cipher_suites: self.cipher_suites()?,
            principal_rules: self.get(keys::SSL_PRINCIPAL_MAPPING_RULES),
            allows_dn_changes: self.get(keys::SSL_ALLOW_DN_CHANGES),
            allows_san_changes: self.get(keys::SSL_ALLOW_SAN_CHANGES),
        })
    }

    /// Validates the settings that refer to Java's TLS implementation.
    fn check_engine(&self) -> Result<(), SettingError> {
        const KEY: Key<Option<String>> = keys::SSL_ENGINE_FACTORY_CLASS;

        if let Some(class) = self.get(KEY)
            && class != DEFAULT_ENGINE
        {
            let replacement = "key stores and trust stores";
            return Err(classes::unsupported(KEY, &class, replacement));
        }

        let protocol = self.get(keys::SSL_PROTOCOL);
        if !PROTOCOLS.contains(&protocol.as_str()) {
            let supported = PROTOCOLS.join(", ");
            let why = format!("unsupported protocol {protocol}; supported are {supported}");
            return Err(SettingError::new("ssl.protocol", why));
        }

        Ok(())
    }

    /// Rejects other implementations of TLS than that of Java, which can have their own rules for
    /// certificates.
    fn check_providers(&self) -> Result<(), SettingError> {
        let unsupported = |key: &str, value: &str| {
            let why = format!(
                "Ottla does not support \"{value}\", which may refuse certificates that the trust \
                 store verifies. Remove the setting if the trust store is sufficient, or keep \
                 this node on Apache Kafka"
            );
            Err(SettingError::new(key, why))
        };

        let algorithm = self.get(keys::SSL_TRUSTMANAGER_ALGORITHM);
        if !TRUST_ALGORITHMS
            .iter()
            .any(|name| name.eq_ignore_ascii_case(&algorithm))
        {
            return unsupported(keys::SSL_TRUSTMANAGER_ALGORITHM.name(), &algorithm);
        }

        if let Some(provider) = self.get(keys::SSL_PROVIDER)
            && provider != "SunJSSE"
        {
            return unsupported(keys::SSL_PROVIDER.name(), &provider);
        }

        if let Some(providers) = self.get(keys::SECURITY_PROVIDERS)
            && !providers.is_empty()
        {
            return unsupported(keys::SECURITY_PROVIDERS.name(), &providers);
        }

        Ok(())
    }

    fn revocation_lists(&self) -> Option<PathBuf> {
        self.get(keys::OTTLA_SSL_CRL_LOCATION).map(PathBuf::from)
    }

    /// Returns the key store: PEM text in the configuration, or else a file.
    fn keystore(&self) -> Result<Option<StoreLocation>, SettingError> {
        const KEY: Key<Option<String>> = keys::SSL_KEYSTORE_KEY;
        const CHAIN: Key<Option<String>> = keys::SSL_KEYSTORE_CERTIFICATE_CHAIN;

        match (self.get(KEY), self.get(CHAIN)) {
            (Some(key), Some(certificates)) => {
                self.check_text(&KEYSTORE, KEY)?;
                Ok(Some(StoreLocation::Text { certificates, key }))
            }
            (Some(_), None) => {
                let why = format!("the key requires its certificate chain in {CHAIN}");
                Err(SettingError::new(KEY, why))
            }
            (None, Some(_)) => {
                let why = format!("the certificate chain requires its key in {KEY}");
                Err(SettingError::new(CHAIN, why))
            }
            (None, None) => self.file(&KEYSTORE),
        }
    }

    /// Returns the trust store: PEM text in the configuration, or else a file.
    fn truststore(&self) -> Result<Option<StoreLocation>, SettingError> {
        const CERTIFICATES: Key<Option<String>> = keys::SSL_TRUSTSTORE_CERTIFICATES;

        match self.get(CERTIFICATES) {
            Some(certificates) => {
                self.check_text(&TRUSTSTORE, CERTIFICATES)?;
                let key = String::new();
                Ok(Some(StoreLocation::Text { certificates, key }))
            }
            None => self.file(&TRUSTSTORE),
        }
    }

    /// Checks that PEM text in the configuration is not combined with a file, a password or another
    /// store type.
    fn check_text(&self, store: &StoreKeys, key: Key<Option<String>>) -> Result<(), SettingError> {
        if self.get(store.kind) != PEM {
            let why = format!("requires {}=PEM", store.kind);
            return Err(SettingError::new(key, why));
        }

        for other in [store.location, store.password] {
            if self.get(other).is_some() {
                let why = format!("cannot be combined with {other}");
                return Err(SettingError::new(key, why));
            }
        }

        Ok(())
    }

    /// Returns the file of a store, or `None` if its location is not set or empty.
    fn file(&self, store: &StoreKeys) -> Result<Option<StoreLocation>, SettingError> {
        let kind = self.get(store.kind);
        let location = self.get(store.location).filter(|path| !path.is_empty());
        let password = self.get(store.password);

        let Some(path) = location.map(PathBuf::from) else {
            if password.is_some() {
                let why = format!("the password is set, but not {}", store.location);
                return Err(SettingError::new(store.password, why));
            }
            return Ok(None);
        };

        if kind == PEM {
            if password.is_some() {
                let why = "PEM stores have no password (use ssl.key.password for the key)";
                return Err(SettingError::new(store.password, why));
            }
            return Ok(Some(StoreLocation::Pem(path)));
        }

        if !kind.eq_ignore_ascii_case("JKS") && !kind.eq_ignore_ascii_case("PKCS12") {
            let why = format!("unsupported store type {kind}; supported are JKS, PKCS12 and PEM");
            return Err(SettingError::new(store.kind, why));
        }
        if password.is_none() && store.needs_password {
            let why = format!("{} requires its password", store.location);
            return Err(SettingError::new(store.password, why));
        }

        Ok(Some(StoreLocation::Java { path, password }))
    }

    /// Returns whether the listener ignores `ssl.client.auth`. As in Kafka, SASL_SSL listeners only
    /// use the listener-specific key.
    fn ignores_client_auth(&self) -> bool {
        let has_listener_value = (self.lookup)(&self.listener_key(CLIENT_AUTH.name())).is_some();
        self.listener.protocol == SecurityProtocol::SaslSsl && !has_listener_value
    }

    fn client_auth(&self) -> ClientAuth {
        if self.ignores_client_auth() {
            return ClientAuth::None;
        }

        match self.get(CLIENT_AUTH).as_str() {
            "none" => ClientAuth::None,
            "requested" => ClientAuth::Requested,
            _ => ClientAuth::Required,
        }
    }

    /// Returns the enabled versions. An empty list enables all of them, and old versions are
    /// skipped.
    fn versions(&self) -> Result<Vec<TlsVersion>, SettingError> {
        let names = self.get(VERSIONS);
        if names.is_empty() {
            return Ok(vec![TlsVersion::Tls12, TlsVersion::Tls13]);
        }

        let mut versions = Vec::new();
        for name in &names {
            match name.as_str() {
                "TLSv1.2" => versions.push(TlsVersion::Tls12),
                "TLSv1.3" => versions.push(TlsVersion::Tls13),
                old if is_old(old) => {}
                unknown => {
                    let why = format!("unknown TLS version {unknown}");
                    return Err(SettingError::new(VERSIONS, why));
                }
            }
        }

        if versions.is_empty() {
            let why = format!(
                "unsupported TLS version {}; supported are TLSv1.2 and TLSv1.3",
                names.join(", ")
            );
            return Err(SettingError::new(VERSIONS, why));
        }

        Ok(versions)
    }

    /// Returns the configured cipher suites that Ottla supports. At least one must remain.
    fn cipher_suites(&self) -> Result<Vec<String>, SettingError> {
        let names = self.get(SUITES);
        let suites: Vec<String> = names
            .iter()
            .filter(|name| is_suite(name))
            .cloned()
            .collect();

        if suites.is_empty() && !names.is_empty() {
            let why = format!(
                "no supported cipher suite; supported are {}",
                CIPHER_SUITES.join(", ")
            );
            return Err(SettingError::new(SUITES, why));
        }

        Ok(suites)
    }

    /// Returns warnings for valid values that Ottla does not support: old protocol versions and
    /// cipher suites, which Java also disables by default.
    fn notices(&self) -> Vec<SettingError> {
        let listener = &self.listener.name;
        let mut old_versions = self.get(VERSIONS);
        old_versions.retain(|name| is_old(name));
        let mut other_suites = self.get(SUITES);
        other_suites.retain(|name| !is_suite(name));

        let mut notices = Vec::new();
        for (key, names) in [(VERSIONS, old_versions), (SUITES, other_suites)] {
            if !names.is_empty() {
                let why = format!(
                    "listener {listener} does not offer {}: Ottla does not support it",
                    names.join(", ")
                );
                notices.push(SettingError::new(key, why));
            }
        }

        if self.ignores_client_auth() && self.get(CLIENT_AUTH) != "none" {
            let why = format!(
                "listener {listener} uses SASL and requests client certificates only if \
                 ssl.client.auth is set for this listener"
            );
            notices.push(SettingError::new(CLIENT_AUTH, why));
        }

        notices
    }

    /// Returns the key with the prefix of the listener.
    fn listener_key(&self, key: &str) -> String {
        format!("listener.name.{}.{key}", self.listener.name.to_lowercase())
    }

    /// Adds the listener prefix to the key of an error if the listener has its own value.
    fn with_effective_key(&self, error: SettingError) -> SettingError {
        let key = self.listener_key(&error.key);
        match (self.lookup)(&key) {
            Some(_) => SettingError { key, ..error },
            None => error,
        }
    }
}

impl Settings for Reader<'_> {
    fn value(&self, def: &ConfigDef) -> Option<Value> {
        let text = (self.lookup)(&self.listener_key(def.name))
            .or_else(|| (self.lookup)(def.name))
            .or_else(|| def.default.value())?;
        parse_value(def, text).ok()
    }
}

fn is_old(name: &str) -> bool {
    OLD_VERSIONS.contains(&name)
}

fn is_suite(name: &str) -> bool {
    CIPHER_SUITES.contains(&name)
}

#[cfg(test)]
mod tests;

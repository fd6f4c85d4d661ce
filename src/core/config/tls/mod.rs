//! TLS settings of a listener: key store, trust store, protocol versions and client authentication.
//!
//! Each key is first looked up with the listener prefix in lower case
//! (`listener.name.<listener>.<key>`). This module only validates the settings and returns the
//! location of the stores; it does not open them. The settings for connections to other nodes are
//! in [`client`].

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
        let [chain, key] = PEM_DIRECTORY_FILES.map(|name| file_stamp(&path.join(name)));
        Some((chain?.0.max(key?.0), chain?.1 + key?.1))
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
    pub allows_dn_changes: bool,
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

/// Validates the settings of all TLS listeners.
pub(super) fn check(config: &BrokerConfig) -> Findings {
    let mut findings = Findings::default();
    for listener in config.listeners.all.iter().filter(|l| l.protocol.has_tls()) {
        let reader = Reader {
            lookup: &|key| config.for_listener(listener).raw_value(key),
            listener,
        };
        match reader.settings() {
            Ok(settings) => {
                let has_truststore = settings
                    .truststore
                    .or_else(|| config.java.truststore())
                    .is_some();
                let is_open = settings.client_auth != ClientAuth::None && !has_truststore;
                let notices = reader.notices().into_iter();
                let notices = notices.chain(is_open.then(|| public_clients(listener)));
                let lists = settings.revocation_lists.as_deref();
                let notices =
                    notices.chain(lists.and_then(|path| unused_lists(config, listener, path)));
                findings
                    .notices
                    .extend(notices.map(|notice| reader.with_effective_key(notice)));
            }
            Err(error) => findings.problems.push(reader.with_effective_key(error)),
        }
    }
    findings
}

/// Returns the name of a listener that verifies certificates without revocation lists.
pub(super) fn listener_without_revocation(config: &BrokerConfig) -> Option<String> {
    let mut listeners = verifying_listeners(config).into_iter();
    listeners.find_map(|(name, lists)| lists.is_none().then_some(name))
}

/// Returns the names and revocation lists of the listeners that verify certificates of clients or
/// other nodes.
fn verifying_listeners(config: &BrokerConfig) -> Vec<(String, Option<PathBuf>)> {
    let to_controllers = config.controller_link().ok().map(|link| link.listener);

    let listeners = config.listeners.all.iter().chain(&to_controllers);
    let verifying = listeners.filter_map(|listener| {
        let config = config.for_listener(listener);
        let lookup = &|key: &str| config.raw_value(key);
        let reader = Reader { lookup, listener };
        let is_between_nodes =
            listener.is_controller || listener.name == config.listeners.inter_broker;
        let verifies = is_between_nodes || reader.client_auth() != ClientAuth::None;
        (listener.protocol.has_tls() && verifies)
            .then(|| (listener.name.clone(), reader.revocation_lists()))
    });
    verifying.collect()
}

/// Returns a warning if no listener applies the revocation lists of this one.
fn unused_lists(config: &BrokerConfig, listener: &Listener, path: &Path) -> Option<SettingError> {
    let verifying = verifying_listeners(config);
    let is_used = verifying
        .iter()
        .any(|(_, lists)| lists.as_deref() == Some(path));

    let name = &listener.name;
    let why =
        format!("no effect, because listener {name} requests no certificates (ssl.client.auth)");
    (!is_used).then(|| SettingError::new(keys::OTTLA_SSL_CRL_LOCATION.name(), why))
}

/// Returns whether any listener enables this version of TLS.
pub(super) fn offers(config: &BrokerConfig, version: TlsVersion) -> bool {
    config.listeners.all.iter().any(|listener| {
        let config = config.for_listener(listener);
        let lookup = &|key: &str| config.raw_value(key);
        let versions = Reader { lookup, listener }.versions();
        listener.protocol.has_tls() && versions.is_ok_and(|versions| versions.contains(&version))
    })
}

/// Returns whether the listener refuses clients without a certificate.
pub(super) fn requires_certificates(config: &BrokerConfig, listener: &Listener) -> bool {
    let lookup = &|key: &str| config.raw_value(key);
    listener.protocol.has_tls() && Reader { lookup, listener }.client_auth() == ClientAuth::Required
}

fn public_clients(listener: &Listener) -> SettingError {
    let why = format!(
        "not set, so listener {} accepts client certificates of every certificate authority of \
         the operating system",
        listener.name
    );
    SettingError::new(TRUSTSTORE.location, why)
}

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
        let pairs = self
            .broker_pairs()
            .filter(move |(key, _)| key.starts_with(prefix) && store_key(key).is_some());
        pairs.map(|(key, value)| Ok((key, resolve_tls_secret(self.node(), key, value)?)))
    }

    /// Returns the TLS settings with which a listener starts. Blocks if they refer to a config
    /// provider.
    pub fn tls(&self, listener: &Listener) -> Result<TlsSettings, SettingError> {
        self.tls_of(self.at_start().for_listener(listener), listener)
    }

    /// Returns the settings of a running listener with the current stores. As in Kafka, nothing
    /// else changes at runtime.
    pub fn reloaded_tls(
        &self,
        listener: &Listener,
        running: &TlsSettings,
    ) -> Result<TlsSettings, SettingError> {
        let current = self.tls_of(self.node(), listener)?;
        Ok(TlsSettings {
            keystore: current.keystore,
            key_password: current.key_password,
            truststore: current.truststore,
            ..running.clone()
        })
    }

    fn tls_of(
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

struct Reader<'a> {
    lookup: &'a dyn Fn(&str) -> Option<&'a str>,
    listener: &'a Listener,
}

impl Reader<'_> {
    fn settings(&self) -> Result<TlsSettings, SettingError> {
        self.check_engine()?;
        self.check_providers()?;

        let client_auth = self.client_auth();
        let truststore = self.truststore()?;
        if client_auth != ClientAuth::None
            && truststore.is_none()
            && self.get(TRUSTSTORE.location).is_some()
        {
            let why =
                "the value is empty; name the file with the certificate authorities of the clients";
            return Err(SettingError::new(TRUSTSTORE.location, why));
        }

        let keystore = self.keystore()?.ok_or_else(|| {
            let why = format!("listener {} requires a key store", self.listener.name);
            SettingError::new(KEYSTORE.location, why)
        })?;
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
        if let Some(class) = self.get(KEY).filter(|class| class != DEFAULT_ENGINE) {
            return Err(classes::unsupported(
                KEY,
                &class,
                "key stores and trust stores",
            ));
        }
        let protocol = self.get(keys::SSL_PROTOCOL);
        if !PROTOCOLS.contains(&protocol.as_str()) {
            return Err(SettingError::new(
                "ssl.protocol",
                format!(
                    "unsupported protocol {protocol}; supported are {}",
                    PROTOCOLS.join(", ")
                ),
            ));
        }
        Ok(())
    }

    /// Rejects other implementations of TLS than that of Java, which can have their own rules for
    /// certificates.
    fn check_providers(&self) -> Result<(), SettingError> {
        let algorithm = self.get(keys::SSL_TRUSTMANAGER_ALGORITHM);
        let is_known = TRUST_ALGORITHMS
            .iter()
            .any(|known| known.eq_ignore_ascii_case(&algorithm));
        let custom = [
            (
                keys::SSL_TRUSTMANAGER_ALGORITHM.name(),
                (!is_known).then_some(algorithm),
            ),
            (
                keys::SSL_PROVIDER.name(),
                self.get(keys::SSL_PROVIDER)
                    .filter(|name| name != "SunJSSE"),
            ),
            (
                keys::SECURITY_PROVIDERS.name(),
                self.get(keys::SECURITY_PROVIDERS)
                    .filter(|names| !names.is_empty()),
            ),
        ];

        let Some((key, value)) = custom
            .into_iter()
            .find_map(|(key, value)| Some((key, value?)))
        else {
            return Ok(());
        };
        let why = format!(
            "Ottla does not support \"{value}\", which may refuse certificates that the trust \
             store verifies. Remove the setting if the trust store is sufficient, or keep this \
             node on Apache Kafka"
        );
        Err(SettingError::new(key, why))
    }

    fn revocation_lists(&self) -> Option<PathBuf> {
        self.get(keys::OTTLA_SSL_CRL_LOCATION).map(PathBuf::from)
    }

    fn keystore(&self) -> Result<Option<StoreLocation>, SettingError> {
        const KEY: Key<Option<String>> = keys::SSL_KEYSTORE_KEY;
        const CHAIN: Key<Option<String>> = keys::SSL_KEYSTORE_CERTIFICATE_CHAIN;
        match (self.get(KEY), self.get(CHAIN)) {
            (Some(key), Some(certificates)) => {
                self.check_text(&KEYSTORE, KEY)?;
                Ok(Some(StoreLocation::Text { certificates, key }))
            }
            (Some(_), None) => Err(SettingError::new(
                KEY,
                format!("the key requires its certificate chain in {CHAIN}"),
            )),
            (None, Some(_)) => Err(SettingError::new(
                CHAIN,
                format!("the certificate chain requires its key in {KEY}"),
            )),
            (None, None) => self.file(&KEYSTORE),
        }
    }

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
            return Err(SettingError::new(
                key,
                format!("requires {}=PEM", store.kind),
            ));
        }
        let both = [store.location, store.password]
            .into_iter()
            .find(|other| self.get(*other).is_some());
        both.map_or(Ok(()), |other| {
            Err(SettingError::new(
                key,
                format!("cannot be combined with {other}"),
            ))
        })
    }

    fn file(&self, keys: &StoreKeys) -> Result<Option<StoreLocation>, SettingError> {
        let kind = self.get(keys.kind);
        let location = self.get(keys.location).filter(|path| !path.is_empty());
        let password = self.get(keys.password);
        let Some(path) = location.map(PathBuf::from) else {
            let why = format!("the password is set, but not {}", keys.location);
            return password.map_or(Ok(None), |_| Err(SettingError::new(keys.password, why)));
        };
        if kind == PEM {
            let why = "PEM stores have no password (use ssl.key.password for the key)".to_owned();
            return match password {
                None => Ok(Some(StoreLocation::Pem(path))),
                Some(_) => Err(SettingError::new(keys.password, why)),
            };
        }
        if !["JKS", "PKCS12"]
            .iter()
            .any(|known| known.eq_ignore_ascii_case(&kind))
        {
            return Err(SettingError::new(
                keys.kind,
                format!("unsupported store type {kind}; supported are JKS, PKCS12 and PEM"),
            ));
        }
        if password.is_none() && keys.needs_password {
            let why = format!("{} requires its password", keys.location);
            return Err(SettingError::new(keys.password, why));
        }
        Ok(Some(StoreLocation::Java { path, password }))
    }

    /// Returns the client authentication mode. As in Kafka, SASL_SSL listeners only use the
    /// listener-specific key.
    fn client_auth(&self) -> ClientAuth {
        let has_own = (self.lookup)(&self.own(CLIENT_AUTH.name())).is_some();
        if self.listener.protocol == SecurityProtocol::SaslSsl && !has_own {
            return ClientAuth::None;
        }

        match self.get(CLIENT_AUTH).as_str() {
            "none" => ClientAuth::None,
            "requested" => ClientAuth::Requested,
            _ => ClientAuth::Required,
        }
    }

    fn versions(&self) -> Result<Vec<TlsVersion>, SettingError> {
        let names = self.get(VERSIONS);
        let version = |name: &String| match name.as_str() {
            "TLSv1.2" => Some(TlsVersion::Tls12),
            "TLSv1.3" => Some(TlsVersion::Tls13),
            _ => None,
        };
        let versions: Vec<TlsVersion> = names.iter().filter_map(version).collect();
        match names
            .iter()
            .find(|name| version(name).is_none() && !is_old(name))
        {
            Some(unknown) => Err(SettingError::new(
                VERSIONS,
                format!("unknown TLS version {unknown}"),
            )),
            None if names.is_empty() => Ok(vec![TlsVersion::Tls12, TlsVersion::Tls13]),
            None if versions.is_empty() => {
                let why = format!(
                    "unsupported TLS version {}; supported are TLSv1.2 and TLSv1.3",
                    names.join(", ")
                );
                Err(SettingError::new(VERSIONS, why))
            }
            None => Ok(versions),
        }
    }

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
        let mut notices = Vec::new();
        let left_out = [
            (
                VERSIONS,
                self.get(VERSIONS)
                    .into_iter()
                    .filter(|name| is_old(name))
                    .collect::<Vec<_>>(),
            ),
            (
                SUITES,
                self.get(SUITES)
                    .into_iter()
                    .filter(|name| !is_suite(name))
                    .collect(),
            ),
        ];
        for (key, names) in left_out.into_iter().filter(|(_, names)| !names.is_empty()) {
            notices.push(SettingError::new(
                key,
                format!(
                    "listener {listener} does not offer {}: Ottla does not support it",
                    names.join(", ")
                ),
            ));
        }
        let is_general = (self.lookup)(&self.own(CLIENT_AUTH.name())).is_none();
        if self.listener.protocol == SecurityProtocol::SaslSsl
            && is_general
            && self.get(CLIENT_AUTH) != "none"
        {
            let why = format!(
                "listener {listener} uses SASL and requests client certificates only if \
                 ssl.client.auth is set for this listener"
            );
            notices.push(SettingError::new(CLIENT_AUTH, why));
        }
        notices
    }

    fn own(&self, key: &str) -> String {
        format!("listener.name.{}.{key}", self.listener.name.to_lowercase())
    }

    /// Adds the listener prefix to the key of an error if the listener has its own value.
    fn with_effective_key(&self, error: SettingError) -> SettingError {
        let own = self.own(&error.key);
        match (self.lookup)(&own) {
            Some(_) => SettingError { key: own, ..error },
            None => error,
        }
    }
}

impl Settings for Reader<'_> {
    fn value(&self, def: &ConfigDef) -> Option<Value> {
        let text = (self.lookup)(&self.own(def.name)).or_else(|| (self.lookup)(def.name));
        parse_value(def, text.or_else(|| def.default.value())?).ok()
    }
}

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

fn is_old(name: &str) -> bool {
    OLD_VERSIONS.contains(&name)
}

fn is_suite(name: &str) -> bool {
    CIPHER_SUITES.contains(&name)
}

#[cfg(test)]
mod tests;

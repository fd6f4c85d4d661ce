//! Opened stores and TLS parameters, shared by listeners and clients.

use std::io;
use std::path::Path;
use std::sync::Arc;

use ottla_config::SettingError;
use ottla_config::tls::{StoreLocation, TlsVersion};
use rustls::crypto::CryptoProvider;
use rustls::crypto::ring::sign::any_supported_type;
use rustls::sign::CertifiedKey;
use rustls::{SupportedCipherSuite, SupportedProtocolVersion};

use super::store::{KeyEntry, Store, StoreError};
use super::trust::Trust;
use super::{cryptography, ec};
use crate::FileError;

/// Reads the content of a store file.
pub type ReadFile<'a> = &'a dyn Fn(&Path) -> io::Result<Vec<u8>>;

/// Returns the cryptography provider with the configured cipher suites.
pub(super) fn provider(cipher_suites: &[String]) -> CryptoProvider {
    let mut provider = cryptography();
    if !cipher_suites.is_empty() {
        provider
            .cipher_suites
            .retain(|suite| cipher_suites.contains(&java_name(suite)));
    }
    provider
}

/// Java's names of TLS 1.3 cipher suites lack the version.
pub(super) fn java_name(suite: &SupportedCipherSuite) -> String {
    let name = suite.suite().as_str().unwrap_or_default();
    name.replacen("TLS13_", "TLS_", 1)
}

pub(super) fn versions(enabled: &[TlsVersion]) -> Vec<&'static SupportedProtocolVersion> {
    let version = |version: &TlsVersion| match version {
        TlsVersion::Tls12 => &rustls::version::TLS12,
        TlsVersion::Tls13 => &rustls::version::TLS13,
    };
    enabled.iter().map(version).collect()
}

/// Returns the keys of a store, ready for signing.
pub(super) fn certified(store: &Store) -> Result<Vec<Arc<CertifiedKey>>, SettingError> {
    store.keys.iter().map(certified_one).collect()
}

fn certified_one(entry: &KeyEntry) -> Result<Arc<CertifiedKey>, SettingError> {
    let fail = |why: &str| SettingError::new("ssl.keystore.location", format!("key {}: {why}", entry.alias));
    let with_public_key = || ec::completed(&entry.key, entry.chain.first()?);
    let key = any_supported_type(&entry.key)
        .ok()
        .or_else(|| any_supported_type(&with_public_key()?).ok())
        .ok_or_else(|| fail("Ottla knows RSA from 2048 bits on, EC on P-256 and P-384, and Ed25519"))?;
    let certified = CertifiedKey::new(entry.chain.clone(), key);
    match certified.keys_match() {
        Err(rustls::Error::InconsistentKeys(rustls::InconsistentKeys::KeyMismatch)) => {
            Err(fail("the certificate belongs to another key"))
        }
        Err(rustls::Error::NoCertificatesPresented) => Err(fail("it has no certificate")),
        Ok(()) | Err(_) => Ok(Arc::new(certified)),
    }
}

pub(super) fn keystore(
    location: &StoreLocation,
    key_password: Option<&str>,
    read: ReadFile<'_>,
) -> Result<Store, SettingError> {
    const LOCATION: &str = "ssl.keystore.location";
    let (store, key) = match location {
        StoreLocation::Java { path, password } => {
            let bytes = file(LOCATION, path, read)?;
            (
                Store::from_java(&bytes, password.as_deref(), key_password),
                LOCATION,
            )
        }
        StoreLocation::Pem(path) => {
            let text = String::from_utf8_lossy(&file(LOCATION, path, read)?).into_owned();
            (Store::from_pem(&text, &text, key_password), LOCATION)
        }
        StoreLocation::Text { certificates, key } => (
            Store::from_pem(certificates, key, key_password),
            "ssl.keystore.key",
        ),
    };
    store.map_err(|error| match error {
        StoreError::KeyPassword => SettingError::new("ssl.key.password", error),
        _ => SettingError::new(key, error),
    })
}

/// Reads the trust store. With `needs_certificate`, clients must present a certificate.
pub(super) fn trust(
    location: &StoreLocation,
    read: ReadFile<'_>,
    provider: &Arc<CryptoProvider>,
    needs_certificate: bool,
) -> Result<Trust, SettingError> {
    const LOCATION: &str = "ssl.truststore.location";
    let (store, key) = match location {
        StoreLocation::Java { path, password } => {
            let bytes = file(LOCATION, path, read)?;
            (Store::trusted_from_java(&bytes, password.as_deref()), LOCATION)
        }
        StoreLocation::Pem(path) => {
            let bytes = file(LOCATION, path, read)?;
            (
                Store::trusted_from_pem(&String::from_utf8_lossy(&bytes)),
                LOCATION,
            )
        }
        StoreLocation::Text { certificates, .. } => (
            Store::trusted_from_pem(certificates),
            "ssl.truststore.certificates",
        ),
    };
    let store = store.map_err(|error| SettingError::new(key, error))?;
    Trust::new(&store, provider, needs_certificate).map_err(|error| {
        SettingError::new(
            key,
            format!("no certificate of the store can be trusted: {error}"),
        )
    })
}

fn file(key: &'static str, path: &Path, read: ReadFile<'_>) -> Result<Vec<u8>, SettingError> {
    read(path).map_err(|error| SettingError::new(key, FileError::new(path, error)))
}

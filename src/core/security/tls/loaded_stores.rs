//! Opened stores and TLS parameters, shared by listeners and clients.

use std::io;
use std::path::Path;
use std::sync::Arc;

use ottla_config::tls::PEM_DIRECTORY_FILES;
use ottla_config::tls::{StoreLocation, TlsVersion};
use ottla_config::{SettingError, keys};
use rustls::crypto::CryptoProvider;
use rustls::crypto::ring::sign::any_supported_type;
use rustls::sign::CertifiedKey;
use rustls::{SupportedCipherSuite, SupportedProtocolVersion};

use super::certificate::EncodedCertificate;
use super::legacy_rsa::ShortKey;
use super::profile::{self, UnusableCertificate};
use super::revocation::RevocationLists;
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
    let fail = |why: &str| {
        SettingError::new(
            "ssl.keystore.location",
            format!("key {}: {why}", entry.alias),
        )
    };
    let der = entry
        .chain
        .first()
        .ok_or_else(|| fail("it has no certificate"))?;
    let certificate =
        EncodedCertificate::read(der).map_err(|_| fail("its certificate is damaged"))?;
    profile::check_key(&certificate)
        .map_err(|reason| fail(&UnusableCertificate::of(&certificate, reason).to_string()))?;
    let key = any_supported_type(&entry.key)
        .ok()
        .or_else(|| any_supported_type(&ec::completed(&entry.key, der)?).ok())
        .or_else(|| Some(Arc::new(ShortKey::read(&entry.key)?)))
        .ok_or_else(|| {
            fail(
                "unsupported key; supported are RSA with 1024 to 4096 bits, EC on P-256 and \
                 P-384, and Ed25519",
            )
        })?;
    if key
        .public_key()
        .is_some_and(|key| *key != *certificate.public_key.encoded)
    {
        return Err(fail("the certificate belongs to another key"));
    }
    Ok(Arc::new(CertifiedKey::new(entry.chain.clone(), key)))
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
            let text = |path: &Path| {
                file(LOCATION, path, read).map(|bytes| String::from_utf8_lossy(&bytes).into_owned())
            };
            let [chain, key] = if path.is_dir() {
                PEM_DIRECTORY_FILES.map(|name| text(&path.join(name)))
            } else {
                let text = text(path)?;
                [Ok(text.clone()), Ok(text)]
            };
            (Store::from_pem(&chain?, &key?, key_password), LOCATION)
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

/// Reads the trust store, or the certificates of the operating system if there is none. With
/// `needs_certificate`, clients must present a certificate.
pub(super) fn trust(
    location: Option<&StoreLocation>,
    read: ReadFile<'_>,
    needs_certificate: bool,
) -> Result<Trust, SettingError> {
    const LOCATION: &str = "ssl.truststore.location";
    let Some(location) = location else {
        return Ok(Trust::of_system(needs_certificate));
    };
    let (store, key) = match location {
        StoreLocation::Java { path, password } => {
            let bytes = file(LOCATION, path, read)?;
            (
                Store::trusted_from_java(&bytes, password.as_deref()),
                LOCATION,
            )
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
    Trust::new(&store, needs_certificate)
        .ok_or_else(|| SettingError::new(key, "the store holds no valid certificate"))
}

pub(super) fn revocation(
    path: Option<&Path>,
    read: ReadFile<'_>,
) -> Result<Option<Arc<RevocationLists>>, SettingError> {
    let key = keys::OTTLA_SSL_CRL_LOCATION.name();
    let parse = |path: &Path| {
        let lists = RevocationLists::parse(&file(key, path, read)?).map(Arc::new);
        lists.map_err(|error| SettingError::new(key, FileError::new(path, io::Error::other(error))))
    };
    path.map(parse).transpose()
}

fn file(key: &'static str, path: &Path, read: ReadFile<'_>) -> Result<Vec<u8>, SettingError> {
    read(path).map_err(|error| SettingError::new(key, FileError::new(path, error)))
}

//! Loads key stores, trust stores and revocation lists, and converts TLS settings for rustls. Both
//! listeners and clients use it. Each error names the setting that the operator has to correct.

use std::io;
use std::path::Path;
use std::sync::Arc;

use ottla_config::tls::{PEM_DIRECTORY_FILES, StoreLocation, TlsVersion};
use ottla_config::{SettingError, keys};
use rustls::crypto::CryptoProvider;
use rustls::crypto::ring::sign::any_supported_type;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::sign::{CertifiedKey, SigningKey};
use rustls::{SignatureScheme, SupportedCipherSuite, SupportedProtocolVersion};

use super::certificate::EncodedCertificate;
use super::legacy_rsa::ShortKey;
use super::profile::{self, UnusableCertificate};
use super::revocation::RevocationLists;
use super::store::{KeyEntry, Store, StoreError};
use super::trust::Trust;
use super::{cryptography, ec};
use crate::FileError;

// The settings that errors name.
const KEY_STORE_LOCATION: &str = "ssl.keystore.location";
const TRUST_STORE_LOCATION: &str = "ssl.truststore.location";

/// Reads the content of a store file.
pub type ReadFile<'a> = &'a dyn Fn(&Path) -> io::Result<Vec<u8>>;

/// Returns the cryptography provider with the configured cipher suites, or with all if none is
/// configured.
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

/// Converts the enabled TLS versions for rustls.
pub(super) fn versions(enabled: &[TlsVersion]) -> Vec<&'static SupportedProtocolVersion> {
    let version = |version: &TlsVersion| match version {
        TlsVersion::Tls12 => &rustls::version::TLS12,
        TlsVersion::Tls13 => &rustls::version::TLS13,
    };
    enabled.iter().map(version).collect()
}

/// Converts the error with which rustls refuses the combination of cipher suites and versions.
pub(super) fn incompatible_versions(error: rustls::Error) -> SettingError {
    SettingError::new(
        "ssl.cipher.suites",
        format!("incompatible with the enabled TLS versions: {error}"),
    )
}

/// Returns the first key that supports one of the signature schemes of the peer.
pub(super) fn first_usable_key(
    keys: &[Arc<CertifiedKey>],
    schemes: &[SignatureScheme],
) -> Option<Arc<CertifiedKey>> {
    keys.iter()
        .find(|certified| certified.key.choose_scheme(schemes).is_some())
        .cloned()
}

/// Returns the keys of a store, ready for signing.
pub(super) fn certified_keys(store: &Store) -> Result<Vec<Arc<CertifiedKey>>, SettingError> {
    store.keys.iter().map(certified_key).collect()
}

/// Checks that the key of an entry is supported and belongs to its certificate.
fn certified_key(entry: &KeyEntry) -> Result<Arc<CertifiedKey>, SettingError> {
    let invalid =
        |why: &str| SettingError::new(KEY_STORE_LOCATION, format!("key {}: {why}", entry.alias));

    let Some(der) = entry.chain.first() else {
        return Err(invalid("it has no certificate"));
    };
    let Ok(certificate) = EncodedCertificate::read(der) else {
        return Err(invalid("its certificate is damaged"));
    };
    if let Err(reason) = profile::check_key(&certificate) {
        let unusable = UnusableCertificate::of(&certificate, reason);
        return Err(invalid(&unusable.to_string()));
    }

    let Some(key) = signing_key(&entry.key, der) else {
        return Err(invalid(
            "unsupported key; supported are RSA with 1024 to 4096 bits, EC on P-256 and P-384, \
             and Ed25519",
        ));
    };
    if let Some(public_key) = key.public_key()
        && *public_key != *certificate.public_key.encoded
    {
        return Err(invalid("the certificate belongs to another key"));
    }

    Ok(Arc::new(CertifiedKey::new(entry.chain.clone(), key)))
}

/// Parses a private key. Returns `None` if it is not supported.
fn signing_key(
    key: &PrivateKeyDer<'_>,
    certificate: &CertificateDer<'_>,
) -> Option<Arc<dyn SigningKey>> {
    if let Ok(key) = any_supported_type(key) {
        return Some(key);
    }

    // Java accepts two kinds of keys that ring refuses: EC keys without their public key, and short
    // RSA keys.
    if let Some(completed) = ec::with_public_key(key, certificate)
        && let Ok(key) = any_supported_type(&completed)
    {
        return Some(key);
    }
    Some(Arc::new(ShortKey::read(key)?))
}

/// Reads the key store and decrypts its keys.
pub(super) fn load_key_store(
    location: &StoreLocation,
    key_password: Option<&str>,
    read: ReadFile<'_>,
) -> Result<Store, SettingError> {
    let (store, setting) = match location {
        StoreLocation::Java { path, password } => {
            let bytes = read_bytes(KEY_STORE_LOCATION, path, read)?;
            let store = Store::from_java(&bytes, password.as_deref(), key_password);
            (store, KEY_STORE_LOCATION)
        }
        // A directory has the certificate chain and the key in two files with fixed names.
        StoreLocation::Pem(path) if path.is_dir() => {
            let [chain, key] = PEM_DIRECTORY_FILES
                .map(|name| read_text(KEY_STORE_LOCATION, &path.join(name), read));
            let store = Store::from_pem(&chain?, &key?, key_password);
            (store, KEY_STORE_LOCATION)
        }
        StoreLocation::Pem(path) => {
            let chain_and_key = read_text(KEY_STORE_LOCATION, path, read)?;
            let store = Store::from_pem(&chain_and_key, &chain_and_key, key_password);
            (store, KEY_STORE_LOCATION)
        }
        StoreLocation::Text { certificates, key } => {
            let store = Store::from_pem(certificates, key, key_password);
            (store, "ssl.keystore.key")
        }
    };

    store.map_err(|error| match error {
        StoreError::KeyPassword => SettingError::new("ssl.key.password", error),
        _ => SettingError::new(setting, error),
    })
}

/// Reads the trust store, or the certificates of the operating system if there is none. With
/// `needs_certificate`, clients must present a certificate.
pub(super) fn load_trust(
    location: Option<&StoreLocation>,
    read: ReadFile<'_>,
    needs_certificate: bool,
) -> Result<Trust, SettingError> {
    let Some(location) = location else {
        return Ok(Trust::of_system(needs_certificate));
    };

    let (store, setting) = match location {
        StoreLocation::Java { path, password } => {
            let bytes = read_bytes(TRUST_STORE_LOCATION, path, read)?;
            let store = Store::trusted_from_java(&bytes, password.as_deref());
            (store, TRUST_STORE_LOCATION)
        }
        StoreLocation::Pem(path) => {
            let certificates = read_text(TRUST_STORE_LOCATION, path, read)?;
            let store = Store::trusted_from_pem(&certificates);
            (store, TRUST_STORE_LOCATION)
        }
        StoreLocation::Text { certificates, .. } => {
            let store = Store::trusted_from_pem(certificates);
            (store, "ssl.truststore.certificates")
        }
    };
    let store = store.map_err(|error| SettingError::new(setting, error))?;

    Trust::new(&store, needs_certificate)
        .ok_or_else(|| SettingError::new(setting, "the store holds no valid certificate"))
}

/// Reads the file of revocation lists, if one is configured.
pub(super) fn load_revocation_lists(
    path: Option<&Path>,
    read: ReadFile<'_>,
) -> Result<Option<Arc<RevocationLists>>, SettingError> {
    let Some(path) = path else {
        return Ok(None);
    };

    let setting = keys::OTTLA_SSL_CRL_LOCATION.name();
    let bytes = read_bytes(setting, path, read)?;
    match RevocationLists::parse(&bytes) {
        Ok(lists) => Ok(Some(Arc::new(lists))),
        Err(error) => Err(file_error(setting, path, io::Error::other(error))),
    }
}

fn read_bytes(
    setting: &'static str,
    path: &Path,
    read: ReadFile<'_>,
) -> Result<Vec<u8>, SettingError> {
    read(path).map_err(|error| file_error(setting, path, error))
}

fn read_text(
    setting: &'static str,
    path: &Path,
    read: ReadFile<'_>,
) -> Result<String, SettingError> {
    let bytes = read_bytes(setting, path, read)?;
    Ok(String::from_utf8_lossy(&bytes).into_owned())
}

fn file_error(setting: &'static str, path: &Path, error: io::Error) -> SettingError {
    SettingError::new(setting, FileError::new(path, error))
}

//! TLS settings for connections from this node to controllers and other brokers.
//!
//! The keys have the prefix of the listener that the node connects to. This node does not need to
//! have that listener.

use std::path::PathBuf;

use super::{Reader, StoreLocation, TlsVersion};
use crate::keys::{self, Key};
use crate::{Listener, SettingError, Settings as _};

/// TLS settings of a client. The type does not implement `Debug`, because it contains passwords.
#[derive(Clone, PartialEq, Eq)]
pub struct TlsClientSettings {
    /// Client certificate, sent if the server requests one.
    pub keystore: Option<StoreLocation>,
    /// `ssl.key.password`
    pub key_password: Option<String>,
    /// If `None`, the certificate authorities of the operating system are trusted, like Java's
    /// `cacerts`.
    pub truststore: Option<StoreLocation>,
    /// `ottla.ssl.crl.location`
    pub revocation_lists: Option<PathBuf>,
    pub versions: Vec<TlsVersion>,
    /// Java's names of the enabled cipher suites. If empty, all of them are enabled.
    pub cipher_suites: Vec<String>,
    /// `ssl.endpoint.identification.algorithm`: whether the server's certificate must match its
    /// host name.
    pub checks_names: bool,
}

/// Returns the settings for connections to a listener. `lookup` returns the text of a key. The
/// error contains the key that sets the invalid value.
pub(crate) fn settings<'a>(
    lookup: &'a dyn Fn(&str) -> Option<&'a str>,
    listener: &'a Listener,
) -> Result<TlsClientSettings, SettingError> {
    let reader = Reader { lookup, listener };
    reader
        .client()
        .map_err(|error| reader.with_effective_key(error))
}

impl Reader<'_> {
    fn client(&self) -> Result<TlsClientSettings, SettingError> {
        self.check_engine()?;

        Ok(TlsClientSettings {
            keystore: self.keystore()?,
            key_password: self.get(keys::SSL_KEY_PASSWORD),
            truststore: self.truststore()?,
            revocation_lists: self.revocation_lists(),
            versions: self.versions()?,
            cipher_suites: self.cipher_suites()?,
            checks_names: self.checks_names()?,
        })
    }

    fn checks_names(&self) -> Result<bool, SettingError> {
        const KEY: Key<String> = keys::SSL_ENDPOINT_IDENTIFICATION_ALGORITHM;

        match self.get(KEY).as_str() {
            "" => Ok(false),
            algorithm if algorithm.eq_ignore_ascii_case("https") => Ok(true),
            other => {
                let why = format!(
                    "unsupported algorithm {other}; supported are https and an empty value"
                );
                Err(SettingError::new(KEY, why))
            }
        }
    }
}

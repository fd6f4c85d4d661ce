//! TLS settings for connections of this node to others: trusted certificates and its own
//! certificate.

use std::sync::Arc;

use ottla_config::{SettingError, TlsClientSettings};
use rustls::client::ResolvesClientCert;
use rustls::sign::CertifiedKey;
use rustls::{ClientConfig, SignatureScheme};

use super::cryptography;
use super::loaded_stores::{
    ReadFile, certified_keys, first_usable_key, incompatible_versions, load_key_store,
    load_revocation_lists, load_trust, provider, versions,
};
use super::revocation::RevocationLists;
use super::trust::{ServerTrust, Trust};

/// The argument `needs_certificate` of `Trust`. It applies only to the clients of a listener, so it
/// has no effect on connections that this node opens.
const NEEDS_CLIENT_CERTIFICATE: bool = false;

/// Keys, trusted certificates and revocation lists of a client. It is immutable, so sessions are
/// never resumed after a reload.
pub struct ClientIdentity {
    config: Arc<ClientConfig>,
    keys: Vec<Arc<CertifiedKey>>,
    server_trust: Arc<ServerTrust>,
}

impl ClientIdentity {
    /// Reads the stores and the revocation lists. The error names the invalid setting.
    pub fn load(settings: &TlsClientSettings, read: ReadFile<'_>) -> Result<Self, SettingError> {
        let lists = load_revocation_lists(settings.revocation_lists.as_deref(), read)?;
        Self::load_stores(settings, lists, read)
    }

    /// For HTTPS servers without TLS settings: trusts the certificate authorities of the operating
    /// system.
    pub fn for_web() -> Result<Self, rustls::Error> {
        let server_trust = Arc::new(ServerTrust {
            trust: Trust::of_system(NEEDS_CLIENT_CERTIFICATE),
            checks_names: true,
        });

        let config = ClientConfig::builder_with_provider(Arc::new(cryptography()))
            .with_safe_default_protocol_versions()?
            .dangerous()
            .with_custom_certificate_verifier(server_trust.clone())
            .with_no_client_auth();

        Ok(Self {
            config: Arc::new(config),
            keys: Vec::new(),
            server_trust,
        })
    }

    /// Reads the stores of these settings, and keeps the revocation lists.
    pub fn with_reloaded_stores(
        &self,
        settings: &TlsClientSettings,
        read: ReadFile<'_>,
    ) -> Result<Self, SettingError> {
        Self::load_stores(settings, self.server_trust.trust.revocation(), read)
    }

    /// Reads only the revocation lists again. `settings` must be the settings with which this
    /// identity was loaded.
    pub fn with_reloaded_lists(
        &self,
        settings: &TlsClientSettings,
        read: ReadFile<'_>,
    ) -> Result<Self, SettingError> {
        let lists = load_revocation_lists(settings.revocation_lists.as_deref(), read)?;
        let trust = self.server_trust.trust.copy_with_revocation(lists);
        Self::new(settings, self.keys.clone(), trust)
    }

    /// Configuration for TLS handshakes.
    pub fn config(&self) -> Arc<ClientConfig> {
        self.config.clone()
    }

    fn load_stores(
        settings: &TlsClientSettings,
        lists: Option<Arc<RevocationLists>>,
        read: ReadFile<'_>,
    ) -> Result<Self, SettingError> {
        let key_password = settings.key_password.as_deref();
        let keys = match &settings.keystore {
            Some(location) => {
                let key_store = load_key_store(location, key_password, read)?;
                certified_keys(&key_store)?
            }
            None => Vec::new(),
        };

        let trust = load_trust(settings.truststore.as_ref(), read, NEEDS_CLIENT_CERTIFICATE)?;
        Self::new(settings, keys, trust.with_revocation(lists))
    }

    fn new(
        settings: &TlsClientSettings,
        keys: Vec<Arc<CertifiedKey>>,
        trust: Trust,
    ) -> Result<Self, SettingError> {
        let server_trust = Arc::new(ServerTrust {
            trust,
            checks_names: settings.checks_names,
        });

        // rustls calls every custom verifier dangerous. This one applies Java's rules.
        let provider = Arc::new(provider(&settings.cipher_suites));
        let builder = ClientConfig::builder_with_provider(provider)
            .with_protocol_versions(&versions(&settings.versions))
            .map_err(incompatible_versions)?
            .dangerous()
            .with_custom_certificate_verifier(server_trust.clone());
        let config = if keys.is_empty() {
            builder.with_no_client_auth()
        } else {
            builder.with_client_cert_resolver(Arc::new(Keys(keys.clone())))
        };

        Ok(Self {
            config: Arc::new(config),
            keys,
            server_trust,
        })
    }
}

/// Presents the first certificate whose key supports a signature algorithm of the server.
#[derive(Debug)]
struct Keys(Vec<Arc<CertifiedKey>>);

impl ResolvesClientCert for Keys {
    fn resolve(
        &self,
        _issuers: &[&[u8]],
        schemes: &[SignatureScheme],
    ) -> Option<Arc<CertifiedKey>> {
        first_usable_key(&self.0, schemes)
    }

    fn has_certs(&self) -> bool {
        !self.0.is_empty()
    }
}

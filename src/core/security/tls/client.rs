//! TLS settings for connections of this node to others: trusted certificates and its own
//! certificate.

use std::sync::Arc;

use ottla_config::{SettingError, TlsClientSettings};
use rustls::client::ResolvesClientCert;
use rustls::sign::CertifiedKey;
use rustls::{ClientConfig, SignatureScheme};

use super::cryptography;
use super::loaded_stores::{ReadFile, certified, keystore, provider, revocation, trust, versions};
use super::revocation::RevocationLists;
use super::trust::{ServerTrust, Trust};

/// Keys, trusted certificates and revocation lists of a client. It is immutable, so sessions are
/// never resumed after a reload.
pub struct ClientIdentity {
    config: Arc<ClientConfig>,
    keys: Vec<Arc<CertifiedKey>>,
    servers: Arc<ServerTrust>,
}

impl ClientIdentity {
    /// Reads the stores and the revocation lists. The error names the invalid setting.
    pub fn load(settings: &TlsClientSettings, read: ReadFile<'_>) -> Result<Self, SettingError> {
        let lists = revocation(settings.revocation_lists.as_deref(), read)?;
        Self::load_stores(settings, lists, read)
    }

    /// For HTTPS servers without TLS settings: trusts the certificate authorities of the operating
    /// system.
    pub fn for_web() -> Result<Self, rustls::Error> {
        let servers = Arc::new(ServerTrust {
            trust: Trust::of_system(false),
            checks_names: true,
        });
        let builder = ClientConfig::builder_with_provider(Arc::new(cryptography()));
        let builder = builder.with_safe_default_protocol_versions()?.dangerous();
        let config = builder
            .with_custom_certificate_verifier(servers.clone())
            .with_no_client_auth();

        Ok(Self {
            config: Arc::new(config),
            keys: Vec::new(),
            servers,
        })
    }

    /// Reads the stores of these settings, and keeps the revocation lists.
    pub fn with_reloaded_stores(
        &self,
        settings: &TlsClientSettings,
        read: ReadFile<'_>,
    ) -> Result<Self, SettingError> {
        Self::load_stores(settings, self.servers.trust.revocation(), read)
    }

    /// Reads only the revocation lists again. `settings` are those of this identity.
    pub fn with_reloaded_lists(
        &self,
        settings: &TlsClientSettings,
        read: ReadFile<'_>,
    ) -> Result<Self, SettingError> {
        let lists = revocation(settings.revocation_lists.as_deref(), read)?;
        let trust = self.servers.trust.copy_with_revocation(lists);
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
            Some(location) => certified(&keystore(location, key_password, read)?)?,
            None => Vec::new(),
        };
        let trust = trust(settings.truststore.as_ref(), read, false)?;
        Self::new(settings, keys, trust.with_revocation(lists))
    }

    fn new(
        settings: &TlsClientSettings,
        keys: Vec<Arc<CertifiedKey>>,
        trust: Trust,
    ) -> Result<Self, SettingError> {
        let servers = Arc::new(ServerTrust {
            trust,
            checks_names: settings.checks_names,
        });

        let builder =
            ClientConfig::builder_with_provider(Arc::new(provider(&settings.cipher_suites)))
                .with_protocol_versions(&versions(&settings.versions))
                .map_err(|error| {
                    SettingError::new(
                        "ssl.cipher.suites",
                        format!("incompatible with the enabled TLS versions: {error}"),
                    )
                })?;
        let builder = builder
            .dangerous()
            .with_custom_certificate_verifier(servers.clone());
        let config = if keys.is_empty() {
            builder.with_no_client_auth()
        } else {
            builder.with_client_cert_resolver(Arc::new(Keys(keys.clone())))
        };

        Ok(Self {
            config: Arc::new(config),
            keys,
            servers,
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
        let mut fitting = self
            .0
            .iter()
            .filter(|key| key.key.choose_scheme(schemes).is_some());
        fitting.next().cloned()
    }

    fn has_certs(&self) -> bool {
        !self.0.is_empty()
    }
}

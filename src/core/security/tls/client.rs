//! TLS settings for connections of this node to others: trusted certificates and its own certificate.

use std::sync::Arc;

use ottla_config::{SettingError, TlsClientSettings};
use rustls::client::ResolvesClientCert;
use rustls::sign::CertifiedKey;
use rustls::{ClientConfig, SignatureScheme};

use super::cryptography;
use super::loaded_stores::{ReadFile, certified, keystore, provider, revocation, trust, versions};
use super::trust::{ServerTrust, Trust};

/// Reads the stores. The error names the invalid setting.
pub fn load(settings: &TlsClientSettings, read: ReadFile<'_>) -> Result<ClientConfig, SettingError> {
    let provider = Arc::new(provider(&settings.cipher_suites));
    let key_password = settings.key_password.as_deref();
    let keys = match &settings.keystore {
        Some(location) => certified(&keystore(location, key_password, read)?)?,
        None => Vec::new(),
    };
    let trust = trust(settings.truststore.as_ref(), read, false)?;
    let trust = trust.with_revocation(revocation(settings.revocation_lists.as_deref(), read)?);
    let servers = ServerTrust {
        trust,
        checks_names: settings.checks_names,
    };
    let builder = ClientConfig::builder_with_provider(provider)
        .with_protocol_versions(&versions(&settings.versions))
        .map_err(|error| {
            SettingError::new(
                "ssl.cipher.suites",
                format!("incompatible with the enabled TLS versions: {error}"),
            )
        })?;
    let builder = builder
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(servers));
    Ok(if keys.is_empty() {
        builder.with_no_client_auth()
    } else {
        builder.with_client_cert_resolver(Arc::new(Keys(keys)))
    })
}

/// For HTTPS servers without TLS settings: trusts the certificate authorities of the operating system.
pub fn for_web() -> Result<ClientConfig, rustls::Error> {
    let servers = ServerTrust {
        trust: Trust::of_system(false),
        checks_names: true,
    };
    let builder = ClientConfig::builder_with_provider(Arc::new(cryptography()));
    let builder = builder.with_safe_default_protocol_versions()?.dangerous();
    Ok(builder
        .with_custom_certificate_verifier(Arc::new(servers))
        .with_no_client_auth())
}

/// Presents the first certificate whose key supports a signature algorithm of the server.
#[derive(Debug)]
struct Keys(Vec<Arc<CertifiedKey>>);

impl ResolvesClientCert for Keys {
    fn resolve(&self, _issuers: &[&[u8]], schemes: &[SignatureScheme]) -> Option<Arc<CertifiedKey>> {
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

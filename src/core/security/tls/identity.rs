//! TLS identity of a listener: its key, trusted client certificates, and mapping of client names.
//! It is immutable; changed settings or stores create a new one.

use std::collections::BTreeSet;
use std::sync::Arc;

use ottla_config::SettingError;
use ottla_config::tls::{ClientAuth, TlsSettings};
use rustls::ServerConfig;
use rustls::crypto::CryptoProvider;
use rustls::crypto::ring::Ticketer;
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::{ClientHello, ResolvesServerCert};
use rustls::sign::CertifiedKey;
use thiserror::Error;

use super::certificate::{Certificate, subject};
use super::loaded_stores::{ReadFile, certified, keystore, provider, revocation, trust, versions};
use super::principals::Rules;
use super::profile::Side;
use super::revocation::RevocationLists;
use super::trust::{Trust, check_name};

/// Reason why a key store cannot replace the previous one at runtime.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum ReplacementError {
    #[error("a trust store cannot be added to a listener that had none")]
    NewTrustStore,
    #[error(
        "the trust store cannot be removed while ssl.client.auth is set: clients of any public \
         certificate authority would be accepted"
    )]
    RemovedTrustStore,
    #[error("the key store had {old} entries, the new one has {new}")]
    Entries { old: usize, new: usize },
    #[error(
        "the distinguished name of {alias} was {old}, the new one is {new} (ssl.allow.dn.changes)"
    )]
    DistinguishedName {
        alias: String,
        old: String,
        new: String,
    },
    #[error(
        "the alternative names of {alias} were {old:?}, the new ones are {new:?} \
         (ssl.allow.san.changes)"
    )]
    AlternativeNames {
        alias: String,
        old: BTreeSet<String>,
        new: BTreeSet<String>,
    },
}

/// Reason why brokers cannot connect to each other with these certificates.
#[derive(Clone, Debug, PartialEq, Error)]
pub enum TrustError {
    #[error("other brokers do not trust this server certificate: {0}")]
    Server(rustls::Error),
    #[error("other brokers do not trust this client certificate: {0}")]
    Client(rustls::Error),
    #[error(
        "there is no trust store, and the certificate authorities of the operating system do not \
         verify this certificate: {0}; set ssl.truststore.location"
    )]
    NoTrustStore(rustls::Error),
}

/// The distinguished name of a client certificate that has no user name.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[error("no rule of ssl.principal.mapping.rules matches the client certificate of {0}")]
pub struct UnmappedName(pub String);

pub struct Identity {
    server: Arc<ServerConfig>,
    rules: Arc<Rules>,
    keys: Vec<Arc<CertifiedKey>>,
    /// Certificates in the key store with their aliases.
    certificates: Vec<(String, Certificate)>,
    /// Certificate chain of the first key.
    chain: Vec<CertificateDer<'static>>,
    /// `None` if the listener has no trust store and requests no client certificates.
    trust: Option<Arc<Trust>>,
    requests_certificates: bool,
}

impl Identity {
    /// Reads the stores. The error names the invalid setting.
    pub fn load(settings: &TlsSettings, read: ReadFile<'_>) -> Result<Self, SettingError> {
        let lists = revocation(settings.revocation_lists.as_deref(), read)?;
        Self::load_stores(settings, lists, read)
    }

    /// Reads the stores of these settings, and keeps the revocation lists.
    pub fn with_reloaded_stores(
        &self,
        settings: &TlsSettings,
        read: ReadFile<'_>,
    ) -> Result<Self, SettingError> {
        let lists = self.trust.as_ref().and_then(|trust| trust.revocation());
        Self::load_stores(settings, lists, read)
    }

    fn load_stores(
        settings: &TlsSettings,
        lists: Option<Arc<RevocationLists>>,
        read: ReadFile<'_>,
    ) -> Result<Self, SettingError> {
        let rules = Rules::parse(&settings.principal_rules)
            .map_err(|error| SettingError::new("ssl.principal.mapping.rules", error))?;
        let provider = Arc::new(provider(&settings.cipher_suites));
        let keystore = keystore(&settings.keystore, settings.key_password.as_deref(), read)?;
        let keys = certified(&keystore)?;
        let Some(first) = keys.first() else {
            return Err(SettingError::new(
                "ssl.keystore.location",
                "the store holds no private key",
            ));
        };
        let chain = first.cert.clone();
        let needs_certificate = settings.client_auth == ClientAuth::Required;
        let has_trust = settings.truststore.is_some() || settings.client_auth != ClientAuth::None;
        let trust = has_trust.then(|| trust(settings.truststore.as_ref(), read, needs_certificate));
        let trust = trust
            .transpose()?
            .map(|trust| Arc::new(trust.with_revocation(lists)));
        let certificates = keystore
            .certificates()
            .filter_map(|(alias, der)| Some((alias.to_owned(), Certificate::read(der)?)))
            .collect();
        let client_trust = trust
            .clone()
            .filter(|_| settings.client_auth != ClientAuth::None);
        Ok(Self {
            server: Arc::new(server(settings, provider, client_trust, keys.clone())?),
            rules: Arc::new(rules),
            keys,
            certificates,
            chain,
            trust,
            requests_certificates: settings.client_auth != ClientAuth::None,
        })
    }

    /// Reads only the revocation lists again. `settings` are those of this identity. Earlier
    /// session tickets are not valid for the result.
    pub fn with_reloaded_lists(
        &self,
        settings: &TlsSettings,
        read: ReadFile<'_>,
    ) -> Result<Self, SettingError> {
        let lists = revocation(settings.revocation_lists.as_deref(), read)?;
        let trust = self
            .trust
            .as_ref()
            .map(|trust| Arc::new(trust.copy_with_revocation(lists)));
        let client_trust = trust.clone().filter(|_| self.requests_certificates);
        let provider = Arc::new(provider(&settings.cipher_suites));

        Ok(Self {
            server: Arc::new(server(settings, provider, client_trust, self.keys.clone())?),
            rules: self.rules.clone(),
            keys: self.keys.clone(),
            certificates: self.certificates.clone(),
            chain: self.chain.clone(),
            trust,
            requests_certificates: self.requests_certificates,
        })
    }

    /// Configuration for TLS handshakes.
    pub fn server(&self) -> &Arc<ServerConfig> {
        &self.server
    }

    /// Returns the certificates of the key store by alias.
    pub fn certificates(&self) -> &[(String, Certificate)] {
        &self.certificates
    }

    /// Returns the user name of a client certificate. It depends only on the subject.
    pub fn user(&self, certificate: &CertificateDer<'_>) -> Result<String, UnmappedName> {
        let subject =
            subject(certificate).map_err(|_| UnmappedName("<invalid subject>".to_owned()))?;
        match self.rules.name(&subject) {
            Ok(name) => name.ok_or(UnmappedName(subject)),
            Err(error) => Err(UnmappedName(format!("{subject}: {error}"))),
        }
    }

    /// Returns the user name of a node that connects with the certificate of this listener; `None`
    /// if the listener requests no certificates.
    pub fn own_user(&self) -> Option<Result<String, UnmappedName>> {
        let certificate = self.chain.first().filter(|_| self.requests_certificates)?;
        Some(self.user(certificate))
    }

    /// Checks that the certificate is valid for a host name or address.
    pub fn check_host(&self, host: &str) -> Result<(), rustls::Error> {
        match (self.chain.first(), ServerName::try_from(host)) {
            (Some(certificate), Ok(host)) => check_name(certificate, &host),
            _ => Ok(()),
        }
    }

    /// Returns a warning for each certificate of the trust store whose key is too weak or not
    /// supported.
    pub fn warnings(&self) -> Vec<String> {
        let unusable = self.trust.iter().flat_map(|trust| trust.unusable_keys());
        unusable
            .map(|refusal| format!("an entry of the trust store is ignored: {refusal}"))
            .collect()
    }

    /// Returns a warning for each revocation list that has expired or expires soon.
    pub fn revocation_warnings(&self, now_s: u64) -> Vec<String> {
        let lists = self.trust.as_ref().and_then(|trust| trust.revocation());
        lists.map(|lists| lists.warnings(now_s)).unwrap_or_default()
    }

    /// Checks whether a broker with this identity and one with `other` can connect to each other.
    /// The check is skipped for an identity without a trust store.
    pub fn check_mutual_trust(&self, other: &Self, now: UnixTime) -> Result<(), TrustError> {
        for (client, server) in [(self, other), (other, self)] {
            let Some(trust) = &client.trust else { continue };
            trust
                .check_chain(&server.chain, Side::Server, now)
                .map_err(TrustError::Server)?;
            if let Some(trust) = server
                .trust
                .as_ref()
                .filter(|trust| trust.needs_certificate())
            {
                trust
                    .check_chain(&client.chain, Side::Client, now)
                    .map_err(TrustError::Client)?;
            }
        }
        Ok(())
    }

    /// Checks that the revocation lists accept the certificate of this listener, which
    /// [`Self::check_mutual_trust`] skips.
    pub fn check_revocation(&self, now: UnixTime) -> Result<(), TrustError> {
        let check = |trust: &Arc<Trust>| trust.check_handshake(&self.chain, Side::Server, now);
        self.trust
            .as_ref()
            .map_or(Ok(()), check)
            .map_err(TrustError::Server)
    }

    /// Checks that a node without a trust store accepts this certificate, which
    /// [`Self::check_mutual_trust`] skips. Blocks on file I/O.
    pub fn check_default_trust(&self, now: UnixTime) -> Result<(), rustls::Error> {
        match self.trust {
            Some(_) => Ok(()),
            None => Trust::of_system(false).check_chain(&self.chain, Side::Server, now),
        }
    }

    /// Kafka's conditions for replacing a key store at runtime: same aliases and subjects, and no
    /// alternative name removed.
    pub fn check_replaces(
        &self,
        before: &Self,
        settings: &TlsSettings,
    ) -> Result<(), ReplacementError> {
        if before.trust.is_none() && self.trust.is_some() {
            return Err(ReplacementError::NewTrustStore);
        }
        let (new, old) = (&self.certificates, &before.certificates);
        if (settings.allows_dn_changes && settings.allows_san_changes)
            || (new.is_empty() && old.is_empty())
        {
            return Ok(());
        }
        if new.len() != old.len() {
            return Err(ReplacementError::Entries {
                old: old.len(),
                new: new.len(),
            });
        }
        for ((alias, new), (_, old)) in new.iter().zip(old) {
            if !settings.allows_dn_changes && !new.subject.eq_ignore_ascii_case(&old.subject) {
                return Err(ReplacementError::DistinguishedName {
                    alias: alias.clone(),
                    old: old.subject.clone(),
                    new: new.subject.clone(),
                });
            }
            if !settings.allows_san_changes
                && !new.alternative_names.is_superset(&old.alternative_names)
            {
                return Err(ReplacementError::AlternativeNames {
                    alias: alias.clone(),
                    old: old.alternative_names.clone(),
                    new: new.alternative_names.clone(),
                });
            }
        }
        Ok(())
    }
}

fn server(
    settings: &TlsSettings,
    provider: Arc<CryptoProvider>,
    client_trust: Option<Arc<Trust>>,
    keys: Vec<Arc<CertifiedKey>>,
) -> Result<ServerConfig, SettingError> {
    let builder = ServerConfig::builder_with_provider(provider)
        .with_protocol_versions(&versions(&settings.versions))
        .map_err(|error| {
            SettingError::new(
                "ssl.cipher.suites",
                format!("incompatible with the enabled TLS versions: {error}"),
            )
        })?;
    let builder = match client_trust {
        Some(trust) => builder.with_client_cert_verifier(trust),
        None => builder.with_no_client_auth(),
    };
    let mut config = builder.with_cert_resolver(Arc::new(Keys(keys)));
    // Clients resume sessions with tickets; the server stores no sessions.
    config.ticketer =
        Ticketer::new().map_err(|error| SettingError::new("ssl.keystore.location", error))?;
    Ok(config)
}

/// Presents the first certificate whose key supports a signature algorithm of the client.
#[derive(Debug)]
struct Keys(Vec<Arc<CertifiedKey>>);

impl ResolvesServerCert for Keys {
    fn resolve(&self, hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        let schemes = hello.signature_schemes();
        let mut fitting = self
            .0
            .iter()
            .filter(|key| key.key.choose_scheme(schemes).is_some());
        fitting.next().cloned()
    }
}

//! TLS identity of a listener: its key, trusted client certificates, and mapping of client names.
//! It is immutable; changed settings or stores create a new one.
//!
//! Brokers also connect to each other with this identity. Three checks detect in advance that such
//! connections would fail:
//!
//! - `check_mutual_trust`: the trust stores accept the certificates of both sides.
//! - `check_revocation`: the revocation lists accept the certificate.
//! - `check_default_trust`: without a trust store, the operating system accepts the certificate.

use std::collections::BTreeSet;
use std::sync::Arc;

use ottla_config::SettingError;
use ottla_config::tls::{ClientAuth, TlsSettings};
use rustls::ServerConfig;
use rustls::crypto::ring::Ticketer;
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::{ClientHello, ResolvesServerCert};
use rustls::sign::CertifiedKey;
use thiserror::Error;

use super::certificate::{Certificate, subject};
use super::loaded_stores::{
    ReadFile, certified_keys, first_usable_key, incompatible_versions, load_key_store,
    load_revocation_lists, load_trust, provider, versions,
};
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

/// No mapping rule gives a user name to the client certificate with this distinguished name.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[error("no rule of ssl.principal.mapping.rules matches the client certificate of {0}")]
pub struct UnmappedName(pub String);

/// The loaded stores of a listener, and the rustls configuration that is built from them.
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
        let lists = load_revocation_lists(settings.revocation_lists.as_deref(), read)?;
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

        let key_store = load_key_store(&settings.keystore, settings.key_password.as_deref(), read)?;
        let keys = certified_keys(&key_store)?;
        let Some(first_key) = keys.first() else {
            return Err(SettingError::new(
                "ssl.keystore.location",
                "the store holds no private key",
            ));
        };
        let chain = first_key.cert.clone();
        let certificates = key_store
            .certificates()
            .filter_map(|(alias, der)| Some((alias.to_owned(), Certificate::read(der)?)))
            .collect();

        let trust = load_listener_trust(settings, lists, read)?;
        let requests_certificates = settings.client_auth != ClientAuth::None;
        let verifier = client_verifier(trust.as_ref(), requests_certificates);
        let server = server_config(settings, verifier, keys.clone())?;

        Ok(Self {
            server: Arc::new(server),
            rules: Arc::new(rules),
            keys,
            certificates,
            chain,
            trust,
            requests_certificates,
        })
    }

    /// Reads only the revocation lists again. `settings` must be the settings with which this
    /// identity was loaded.
    ///
    /// The new identity does not accept earlier session tickets. A client whose certificate is now
    /// revoked therefore cannot avoid the check by resuming its session.
    pub fn with_reloaded_lists(
        &self,
        settings: &TlsSettings,
        read: ReadFile<'_>,
    ) -> Result<Self, SettingError> {
        let lists = load_revocation_lists(settings.revocation_lists.as_deref(), read)?;
        let trust = self
            .trust
            .as_ref()
            .map(|trust| Arc::new(trust.copy_with_revocation(lists)));
        let verifier = client_verifier(trust.as_ref(), self.requests_certificates);
        let server = server_config(settings, verifier, self.keys.clone())?;

        Ok(Self {
            server: Arc::new(server),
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
            Ok(Some(name)) => Ok(name),
            Ok(None) => Err(UnmappedName(subject)),
            Err(error) => Err(UnmappedName(format!("{subject}: {error}"))),
        }
    }

    /// Returns the user name of a node that connects with the certificate of this listener; `None`
    /// if the listener requests no certificates.
    pub fn own_user(&self) -> Option<Result<String, UnmappedName>> {
        if !self.requests_certificates {
            return None;
        }

        let certificate = self.chain.first()?;
        Some(self.user(certificate))
    }

    /// Checks that the certificate is valid for a host name or address. A `host` that is neither is
    /// not checked.
    pub fn check_host(&self, host: &str) -> Result<(), rustls::Error> {
        match (self.chain.first(), ServerName::try_from(host)) {
            (Some(certificate), Ok(host)) => check_name(certificate, &host),
            _ => Ok(()),
        }
    }

    /// Returns a warning for each certificate of the trust store whose key is too weak or not
    /// supported.
    pub fn warnings(&self) -> Vec<String> {
        self.trust
            .iter()
            .flat_map(|trust| trust.unusable_keys())
            .map(|refusal| format!("an entry of the trust store is ignored: {refusal}"))
            .collect()
    }

    /// Returns a warning for each revocation list that has expired or expires soon.
    pub fn revocation_warnings(&self, now_s: u64) -> Vec<String> {
        let lists = self.trust.as_ref().and_then(|trust| trust.revocation());
        lists.map(|lists| lists.warnings(now_s)).unwrap_or_default()
    }

    /// Checks whether a broker with this identity and one with `other` can connect to each other. A
    /// direction is skipped if its client has no trust store. Revocation lists do not apply.
    pub fn check_mutual_trust(&self, other: &Self, now: UnixTime) -> Result<(), TrustError> {
        self.check_connects_to(other, now)?;
        other.check_connects_to(self, now)
    }

    /// Checks the certificates of a handshake in which this identity is the client.
    fn check_connects_to(&self, server: &Self, now: UnixTime) -> Result<(), TrustError> {
        let Some(client_trust) = &self.trust else {
            return Ok(());
        };
        client_trust
            .check_chain(&server.chain, Side::Server, now)
            .map_err(TrustError::Server)?;

        // The certificate of the client only matters with `ssl.client.auth=required`.
        if let Some(server_trust) = &server.trust
            && server_trust.needs_certificate()
        {
            server_trust
                .check_chain(&self.chain, Side::Client, now)
                .map_err(TrustError::Client)?;
        }
        Ok(())
    }

    /// Checks the certificate of this listener as another broker does in a handshake, which
    /// includes the revocation lists.
    pub fn check_revocation(&self, now: UnixTime) -> Result<(), TrustError> {
        let Some(trust) = &self.trust else {
            return Ok(());
        };

        trust
            .check_handshake(&self.chain, Side::Server, now)
            .map_err(TrustError::Server)
    }

    /// If there is no trust store, checks that the certificate authorities of the operating system
    /// accept the certificate of this listener. Blocks on file I/O.
    pub fn check_default_trust(&self, now: UnixTime) -> Result<(), rustls::Error> {
        if self.trust.is_some() {
            return Ok(());
        }

        let needs_certificate = false;
        Trust::of_system(needs_certificate).check_chain(&self.chain, Side::Server, now)
    }

    /// Checks Kafka's conditions for replacing a key store at runtime: the same number of entries,
    /// the same subjects, and no alternative name removed. Entries are compared by position, not by
    /// alias.
    ///
    /// `ssl.allow.dn.changes` and `ssl.allow.san.changes` lift the last two conditions. With both,
    /// the number of entries may change too. A trust store can never be added.
    pub fn check_replaces(
        &self,
        before: &Self,
        settings: &TlsSettings,
    ) -> Result<(), ReplacementError> {
        if before.trust.is_none() && self.trust.is_some() {
            return Err(ReplacementError::NewTrustStore);
        }
        if settings.allows_dn_changes && settings.allows_san_changes {
            return Ok(());
        }

        let new = &self.certificates;
        let old = &before.certificates;
        if new.len() != old.len() {
            return Err(ReplacementError::Entries {
                old: old.len(),
                new: new.len(),
            });
        }

        for ((alias, new), (_, old)) in new.iter().zip(old) {
            let keeps_subject = new.subject.eq_ignore_ascii_case(&old.subject);
            if !keeps_subject && !settings.allows_dn_changes {
                return Err(ReplacementError::DistinguishedName {
                    alias: alias.clone(),
                    old: old.subject.clone(),
                    new: new.subject.clone(),
                });
            }

            let keeps_names = new.alternative_names.is_superset(&old.alternative_names);
            if !keeps_names && !settings.allows_san_changes {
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

/// Returns the verifier for client certificates, or `None` if the listener requests none.
fn client_verifier(trust: Option<&Arc<Trust>>, requests_certificates: bool) -> Option<Arc<Trust>> {
    if requests_certificates {
        trust.cloned()
    } else {
        None
    }
}

/// Reads the certificates that a listener trusts, or returns `None` if it needs none.
fn load_listener_trust(
    settings: &TlsSettings,
    lists: Option<Arc<RevocationLists>>,
    read: ReadFile<'_>,
) -> Result<Option<Arc<Trust>>, SettingError> {
    // A listener that requests no certificates still uses its trust store to check the certificates
    // of other brokers.
    if settings.client_auth == ClientAuth::None && settings.truststore.is_none() {
        return Ok(None);
    }

    let needs_certificate = settings.client_auth == ClientAuth::Required;
    let trust = load_trust(settings.truststore.as_ref(), read, needs_certificate)?;
    Ok(Some(Arc::new(trust.with_revocation(lists))))
}

/// Builds the configuration for rustls. With `client_verifier`, the server requests client
/// certificates.
fn server_config(
    settings: &TlsSettings,
    client_verifier: Option<Arc<Trust>>,
    keys: Vec<Arc<CertifiedKey>>,
) -> Result<ServerConfig, SettingError> {
    let provider = Arc::new(provider(&settings.cipher_suites));
    let builder = ServerConfig::builder_with_provider(provider)
        .with_protocol_versions(&versions(&settings.versions))
        .map_err(incompatible_versions)?;
    let builder = match client_verifier {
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
        first_usable_key(&self.0, hello.signature_schemes())
    }
}

//! Trusted certificates: those signed by a certificate in the trust store and, as in Java, the
//! certificates in the trust store themselves.
//!
//! [`Trust`] verifies certificate chains, and is the verifier of rustls for client certificates.
//! [`ServerTrust`] is the verifier for server certificates, and also checks the host name.
//!
//! A peer sends its own certificate, the *end entity*, and further certificates from which a *path*
//! to a trusted certificate is built. The verification has these steps:
//!
//! 1. An end entity that is itself in the trust store is accepted if its key is usable.
//! 2. Otherwise `profile` checks each certificate by the rules of Java, and makes a *copy* of it in
//!    a form that webpki can parse (see `normalize`).
//! 3. webpki, the validator of rustls, builds a path from the copies. Their names are *canonical*:
//!    lower-case text, so that they compare as in Java.
//! 4. If there are revocation lists, they must accept a path.

use std::sync::Arc;

use ottla_config::tls::TlsVersion;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{verify_server_cert_signed_by_trust_anchor, verify_server_name};
use rustls::crypto::{WebPkiSupportedAlgorithms, verify_tls12_signature, verify_tls13_signature};
use rustls::pki_types::{
    CertificateDer, ServerName, SignatureVerificationAlgorithm, TrustAnchor, UnixTime,
};
use rustls::server::ParsedCertificate;
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::{
    CertificateError, DigitallySignedStruct, DistinguishedName, Error, RootCertStore,
    SignatureScheme,
};
use webpki::{EndEntityCert, KeyUsage, VerifiedPath};

use super::asn1::{Element, InvalidDer, SEQUENCE};
use super::certificate::{EncodedCertificate, common_name_matches};
use super::normalize::{self, Algorithm, canonical_name};
use super::profile::{self, Reason, Side, UnusableCertificate};
use super::revocation::RevocationLists;
use super::store::Store;
use super::{cryptography, legacy_rsa};

/// Schemes for the signature of a handshake with an RSA key.
const RSA_PSS_SCHEMES: [SignatureScheme; 3] = [
    SignatureScheme::RSA_PSS_SHA256,
    SignatureScheme::RSA_PSS_SHA384,
    SignatureScheme::RSA_PSS_SHA512,
];
/// Further schemes that only TLS 1.2 allows.
const RSA_PKCS1_SCHEMES: [SignatureScheme; 3] = [
    SignatureScheme::RSA_PKCS1_SHA256,
    SignatureScheme::RSA_PKCS1_SHA384,
    SignatureScheme::RSA_PKCS1_SHA512,
];

/// The default of Java's `jdk.tls.maxCertificateChainLength`. It limits the work of building a
/// path.
const CHAIN_LENGTH_MAX: usize = 10;
/// The default of Java's `jdk.tls.maxHandshakeMessageSize`.
const MESSAGE_BYTES_MAX: usize = 32_768;

/// The certificates of a trust store or of the operating system, with the revocation lists.
#[derive(Debug)]
pub struct Trust {
    /// Trusted certificates that may sign others, with canonical names.
    roots: RootCertStore,
    /// Trusted certificates that may not sign others.
    unusable_roots: Vec<UnusableIssuer>,
    /// Certificates in the trust store. They are accepted without further checks, even if expired.
    store_certificates: Vec<CertificateDer<'static>>,
    /// The subjects of `store_certificates`, from which clients select their certificate.
    subjects: Vec<DistinguishedName>,

    /// Algorithms for the signatures of certificates and revocation lists.
    path_algorithms: Vec<Algorithm>,
    handshake_algorithms: WebPkiSupportedAlgorithms,

    needs_certificate: bool,
    revocation: Option<Arc<RevocationLists>>,
}

/// A certificate that may not sign others. It is kept to explain why a chain is refused.
#[derive(Clone, Debug)]
struct UnusableIssuer {
    canonical_name: Vec<u8>,
    refusal: UnusableCertificate,
}

impl Trust {
    /// Trusts the certificates of a store. Returns `None` if it has none.
    pub fn new(store: &Store, needs_certificate: bool) -> Option<Self> {
        let store_certificates: Vec<_> = store.certificates().map(|(_, der)| der.clone()).collect();
        let subjects: Vec<_> = store_certificates
            .iter()
            .filter_map(|der| EncodedCertificate::read(der).ok())
            .map(|certificate| certificate.subject.encoded.to_vec().into())
            .collect();
        if subjects.is_empty() {
            return None;
        }

        // Java accepts SHA-1 below the authorities of a trust store, and existing clusters may
        // depend on it.
        let allows_sha1 = true;
        let algorithms = Algorithm::all(allows_sha1);
        let trust = Self::with_roots(&store_certificates, algorithms, needs_certificate);
        Some(Self {
            store_certificates,
            subjects,
            ..trust
        })
    }

    /// Trusts the certificate authorities of the operating system, or those of Mozilla if it has
    /// none, as in an empty container. `SSL_CERT_FILE` and `SSL_CERT_DIR` replace the default
    /// locations. Like Java with its `cacerts`, it accepts no SHA-1. Blocks on file I/O.
    pub fn of_system(needs_certificate: bool) -> Self {
        let installed = rustls_native_certs::load_native_certs().certs;
        let allows_sha1 = false;
        let algorithms = Algorithm::all(allows_sha1);
        let mut trust = Self::with_roots(&installed, algorithms, needs_certificate);

        if installed.is_empty() {
            let roots = webpki_roots::TLS_SERVER_ROOTS.iter();
            trust.roots.extend(roots.filter_map(with_canonical_name));
        }
        trust
    }

    fn with_roots(
        trusted: &[CertificateDer<'_>],
        path_algorithms: Vec<Algorithm>,
        needs_certificate: bool,
    ) -> Self {
        let (roots, unusable_roots) = partition_issuers(trusted, profile::anchor);

        Self {
            roots: RootCertStore { roots },
            unusable_roots,
            store_certificates: Vec::new(),
            subjects: Vec::new(),
            path_algorithms,
            handshake_algorithms: cryptography().signature_verification_algorithms,
            needs_certificate,
            revocation: None,
        }
    }

    /// Makes handshakes refuse the certificates that these lists revoke or do not cover.
    pub fn with_revocation(self, revocation: Option<Arc<RevocationLists>>) -> Self {
        Self { revocation, ..self }
    }

    /// Returns a copy with the same trusted certificates and other revocation lists.
    pub fn copy_with_revocation(&self, revocation: Option<Arc<RevocationLists>>) -> Self {
        Self {
            roots: self.roots.clone(),
            unusable_roots: self.unusable_roots.clone(),
            store_certificates: self.store_certificates.clone(),
            subjects: self.subjects.clone(),
            path_algorithms: self.path_algorithms.clone(),
            handshake_algorithms: self.handshake_algorithms,
            needs_certificate: self.needs_certificate,
            revocation,
        }
    }

    pub(super) fn revocation(&self) -> Option<Arc<RevocationLists>> {
        self.revocation.clone()
    }

    /// Returns whether clients must present a certificate.
    pub fn needs_certificate(&self) -> bool {
        self.needs_certificate
    }

    /// Returns the certificates of the trust store whose keys are too weak or not supported.
    pub fn unusable_keys(&self) -> impl Iterator<Item = &UnusableCertificate> {
        // Without a trust store, the roots are those of the operating system, which are not
        // reported.
        let has_trust_store = !self.store_certificates.is_empty();
        let unusable_roots = if has_trust_store {
            self.unusable_roots.as_slice()
        } else {
            &[]
        };

        unusable_roots
            .iter()
            .map(|root| &root.refusal)
            .filter(|refusal| {
                matches!(refusal.reason, Reason::ShortKey(_) | Reason::UnsupportedKey)
            })
    }

    /// Checks a certificate chain that starts with the certificate of a client or server.
    ///
    /// Revocation lists do not apply. Otherwise an expired list would fail this check, and with it
    /// the reload that is meant to replace the list.
    pub fn check_chain(
        &self,
        chain: &[CertificateDer<'_>],
        side: Side,
        now: UnixTime,
    ) -> Result<(), Error> {
        let (end_entity, others) = chain.split_first().ok_or(Error::NoCertificatesPresented)?;
        self.verify(end_entity, others, side, None, now)
    }

    /// Like [`Self::check_chain`], with the revocation lists.
    pub fn check_handshake(
        &self,
        chain: &[CertificateDer<'_>],
        side: Side,
        now: UnixTime,
    ) -> Result<(), Error> {
        let (end_entity, others) = chain.split_first().ok_or(Error::NoCertificatesPresented)?;
        self.verify(end_entity, others, side, self.revocation.as_deref(), now)
    }

    /// Verifies the certificate of a peer. `others` are the further certificates that the peer has
    /// sent.
    fn verify(
        &self,
        end_entity: &CertificateDer<'_>,
        others: &[CertificateDer<'_>],
        side: Side,
        revocation: Option<&RevocationLists>,
        now: UnixTime,
    ) -> Result<(), Error> {
        check_size(end_entity, others, side)?;

        let certificate = EncodedCertificate::read(end_entity).map_err(bad_encoding)?;
        let refuse = |reason| Error::from(UnusableCertificate::of(&certificate, reason));
        // A certificate that is itself trusted needs no path. As in Java, it may even be expired.
        if self.store_certificates.contains(end_entity) {
            return profile::check_key(&certificate).map_err(refuse);
        }

        let copy =
            profile::end_entity(&certificate, side, &self.path_algorithms).map_err(refuse)?;
        let (intermediates, unusable_intermediates) = partition_issuers(others, |other| {
            profile::intermediate(other, &self.path_algorithms)
        });
        let algorithms: Vec<_> = self
            .path_algorithms
            .iter()
            .map(|algorithm| algorithm as &dyn SignatureVerificationAlgorithm)
            .collect();

        if let Err(error) = self.check_path(&copy, &intermediates, &algorithms, now) {
            return Err(match error {
                Error::InvalidCertificate(CertificateError::UnknownIssuer) => {
                    self.explain_unknown_issuer(end_entity, others, &unusable_intermediates)
                }
                other => other,
            });
        }

        if let Some(lists) = revocation {
            self.check_revocation(lists, &copy, &intermediates, &algorithms, now)
                .map_err(revocation_error)?;
        }
        Ok(())
    }

    /// Checks that there is a path from the copy of a certificate to a trusted one.
    fn check_path(
        &self,
        copy: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        algorithms: &[&dyn SignatureVerificationAlgorithm],
        now: UnixTime,
    ) -> Result<(), Error> {
        // rustls has this function only for server certificates. It works for clients too:
        // `profile` has checked the extended key usage and left it out of the copies.
        let parsed = ParsedCertificate::try_from(copy)?;
        verify_server_cert_signed_by_trust_anchor(
            &parsed,
            &self.roots,
            intermediates,
            now,
            algorithms,
        )
    }

    /// Checks that the lists accept a path from the copy of a certificate to a trusted one.
    ///
    /// rustls does not return the path that it has found, so webpki builds it again. It tries other
    /// paths if the lists refuse one.
    fn check_revocation(
        &self,
        lists: &RevocationLists,
        copy: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        algorithms: &[&dyn SignatureVerificationAlgorithm],
        now: UnixTime,
    ) -> Result<(), webpki::Error> {
        let check_lists = |path: &VerifiedPath<'_>| lists.check(path, &self.path_algorithms, now);

        // The copies have no extended key usage, so `client_auth` accepts server certificates too.
        let end_entity = EndEntityCert::try_from(copy)?;
        end_entity.verify_for_usage(
            algorithms,
            &self.roots.roots,
            intermediates,
            now,
            KeyUsage::client_auth(),
            None,
            Some(&check_lists),
        )?;
        Ok(())
    }

    /// Returns the error for a chain without a path to a trusted certificate. If one of its issuers
    /// is known but unusable, the error names the reason.
    fn explain_unknown_issuer(
        &self,
        end_entity: &CertificateDer<'_>,
        others: &[CertificateDer<'_>],
        unusable_intermediates: &[UnusableIssuer],
    ) -> Error {
        let issuer_names: Vec<_> = [end_entity]
            .into_iter()
            .chain(others)
            .filter_map(|der| EncodedCertificate::read(der).ok())
            .filter_map(|certificate| canonical_name(certificate.issuer).ok())
            .collect();

        let mut unusable = self.unusable_roots.iter().chain(unusable_intermediates);
        match unusable.find(|issuer| issuer_names.contains(&issuer.canonical_name)) {
            Some(issuer) => issuer.refusal.clone().into(),
            None => CertificateError::UnknownIssuer.into(),
        }
    }

    /// Verifies the signature with which a peer proves that it has the key of its certificate.
    fn verify_handshake(
        &self,
        version: TlsVersion,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let certificate = EncodedCertificate::read(certificate).map_err(bad_encoding)?;
        if let Some(key) = profile::rsa_key(&certificate)
            && legacy_rsa::is_short(key)
        {
            return verify_handshake_with_short_key(version, message, key, signed);
        }

        // rustls reads only the public key, but parses the whole certificate with webpki.
        let copy = normalize::copy(&certificate, &[], &[]).map_err(bad_encoding)?;
        let algorithms = &self.handshake_algorithms;
        match version {
            TlsVersion::Tls12 => verify_tls12_signature(message, &copy, signed, algorithms),
            TlsVersion::Tls13 => verify_tls13_signature(message, &copy, signed, algorithms),
        }
    }
}

/// Verifies the signature of a handshake with an RSA key that is too short for ring.
fn verify_handshake_with_short_key(
    version: TlsVersion,
    message: &[u8],
    key: &[u8],
    signed: &DigitallySignedStruct,
) -> Result<HandshakeSignatureValid, Error> {
    let scheme = signed.scheme;
    let is_allowed = match version {
        TlsVersion::Tls12 => {
            RSA_PSS_SCHEMES.contains(&scheme) || RSA_PKCS1_SCHEMES.contains(&scheme)
        }
        TlsVersion::Tls13 => RSA_PSS_SCHEMES.contains(&scheme),
    };

    if is_allowed && legacy_rsa::is_valid(scheme, key, message, signed.signature()) {
        Ok(HandshakeSignatureValid::assertion())
    } else {
        Err(CertificateError::BadSignature.into())
    }
}

/// Applies Java's limits for the number of certificates and, for clients, their total size.
fn check_size(
    end_entity: &CertificateDer<'_>,
    others: &[CertificateDer<'_>],
    side: Side,
) -> Result<(), Error> {
    // The end entity counts too, hence `>=`.
    if others.len() >= CHAIN_LENGTH_MAX {
        return Err(Error::General(format!(
            "the chain has more than {CHAIN_LENGTH_MAX} certificates"
        )));
    }

    // In the message, the list and each certificate have a length field of three bytes.
    let chain = [end_entity].into_iter().chain(others);
    let message_bytes = 3 + chain.map(|der| 3 + der.len()).sum::<usize>();
    if matches!(side, Side::Client) && message_bytes > MESSAGE_BYTES_MAX {
        return Err(Error::General(format!(
            "the chain has more than {MESSAGE_BYTES_MAX} bytes"
        )));
    }

    Ok(())
}

/// Separates the certificates that pass `check`, as it converts them, from those that fail it.
/// Certificates that cannot be parsed are dropped.
fn partition_issuers<T>(
    certificates: &[CertificateDer<'_>],
    check: impl Fn(&EncodedCertificate<'_>) -> Result<T, Reason>,
) -> (Vec<T>, Vec<UnusableIssuer>) {
    let mut usable = Vec::new();
    let mut unusable = Vec::new();

    for der in certificates {
        let Ok(certificate) = EncodedCertificate::read(der) else {
            continue;
        };

        match check(&certificate) {
            Ok(converted) => usable.push(converted),
            Err(reason) => unusable.push(UnusableIssuer {
                canonical_name: canonical_name(certificate.subject).unwrap_or_default(),
                refusal: UnusableCertificate::of(&certificate, reason),
            }),
        }
    }

    (usable, unusable)
}

/// Converts the subject of a built-in root, so that it equals the issuer in copies of certificates.
fn with_canonical_name(root: &TrustAnchor<'static>) -> Option<TrustAnchor<'static>> {
    // A built-in root has only the content of its subject, which is all that `canonical_name`
    // reads.
    let name = Element {
        tag: SEQUENCE,
        content: &root.subject,
        encoded: &[],
    };
    Some(TrustAnchor {
        subject: canonical_name(name).ok()?.into(),
        ..root.clone()
    })
}

fn revocation_error(error: webpki::Error) -> Error {
    Error::from(match error {
        webpki::Error::CertRevoked => CertificateError::Revoked,
        webpki::Error::CrlExpired { time, next_update } => {
            CertificateError::ExpiredRevocationListContext { time, next_update }
        }
        _ => CertificateError::UnknownRevocationStatus,
    })
}

fn bad_encoding(_: InvalidDer) -> Error {
    CertificateError::BadEncoding.into()
}

/// Checks that the certificate of a server is valid for its host name or address.
pub fn check_name(der: &CertificateDer<'_>, host: &ServerName<'_>) -> Result<(), Error> {
    let certificate = EncodedCertificate::read(der).map_err(bad_encoding)?;
    let names = certificate.alternative_names().map_err(bad_encoding)?;
    let names: Vec<&[u8]> = names.iter().map(|name| name.encoded).collect();
    let copy = normalize::copy(&certificate, &names.concat(), &[]).map_err(bad_encoding)?;
    let parsed = ParsedCertificate::try_from(&copy)?;

    // webpki only matches alternative names. Java falls back to the common name of the subject if
    // the certificate has no host name among them.
    match verify_server_name(&parsed, host) {
        Err(_) if common_name_matches(der, host) => Ok(()),
        checked => checked,
    }
}

impl ClientCertVerifier for Trust {
    fn client_auth_mandatory(&self) -> bool {
        self.needs_certificate
    }

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &self.subjects
    }

    fn verify_client_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        let revocation = self.revocation.as_deref();
        self.verify(end_entity, intermediates, Side::Client, revocation, now)?;
        Ok(ClientCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.verify_handshake(TlsVersion::Tls12, message, certificate, signature)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.verify_handshake(TlsVersion::Tls13, message, certificate, signature)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.handshake_algorithms.supported_schemes()
    }
}

/// Verifies server certificates for connections of this node to other servers.
#[derive(Debug)]
pub struct ServerTrust {
    pub trust: Trust,
    /// Whether the certificate must match the host name.
    pub checks_names: bool,
}

impl ServerCertVerifier for ServerTrust {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        server_name: &ServerName<'_>,
        _ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let revocation = self.trust.revocation.as_deref();
        self.trust
            .verify(end_entity, intermediates, Side::Server, revocation, now)?;

        if self.checks_names {
            check_name(end_entity, server_name)?;
        }
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.trust
            .verify_tls12_signature(message, certificate, signature)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.trust
            .verify_tls13_signature(message, certificate, signature)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.trust.supported_verify_schemes()
    }
}

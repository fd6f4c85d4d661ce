//! Java's rules for a single certificate, by its role in a chain: key, signature algorithm and
//! extensions.
//!
//! There are three roles. The [`end_entity`] is the certificate of the peer itself. The [`anchor`]
//! is the trusted certificate at which the chain ends. Each certificate between the two is an
//! [`intermediate`]. The function of each role checks a certificate, and returns it in the form
//! that webpki, the validator of rustls, needs to link the certificates to a chain. Except for the
//! anchor, that is a *copy* without the extensions that are checked here (see `normalize`).
//!
//! A certificate must be refused if it has an extension that is marked *critical* and is not
//! understood (RFC 5280). The *key usage* limits what a key may sign. The *extended key usage* and
//! its predecessor, the *Netscape type*, limit a certificate to clients or to servers.

use std::fmt;
use std::sync::Arc;

use rustls::pki_types::{CertificateDer, SignatureVerificationAlgorithm as _, TrustAnchor, alg_id};
use rustls::{CertificateError, OtherError};

use super::asn1::{BOOLEAN, Element, InvalidDer, bits, elements, fields, object_identifier};
use super::certificate::{ALTERNATIVE_NAMES, EncodedCertificate, Extension, distinguished_name};
use super::legacy_rsa;
use super::normalize::{self, Algorithm, canonical_name};

// Object identifiers of extensions.
const KEY_USAGE: &str = "2.5.29.15";
const BASIC_CONSTRAINTS: &str = "2.5.29.19";
const NAME_CONSTRAINTS: &str = "2.5.29.30";
const POLICIES: &str = "2.5.29.32";
const POLICY_MAPPINGS: &str = "2.5.29.33";
const POLICY_CONSTRAINTS: &str = "2.5.29.36";
const EXTENDED_KEY_USAGE: &str = "2.5.29.37";
const INHIBIT_ANY_POLICY: &str = "2.5.29.54";
const NETSCAPE_TYPE: &str = "2.16.840.1.113730.1.1";

/// Extensions that may be critical. Policies have no effect unless a certificate requires an
/// explicit one.
const KNOWN_EXTENSIONS: [&str; 9] = [
    KEY_USAGE,
    ALTERNATIVE_NAMES,
    BASIC_CONSTRAINTS,
    NAME_CONSTRAINTS,
    POLICIES,
    POLICY_MAPPINGS,
    POLICY_CONSTRAINTS,
    EXTENDED_KEY_USAGE,
    INHIBIT_ANY_POLICY,
];

// Purposes in the extended key usage.
const ANY_EXTENDED_KEY_USAGE: &str = "2.5.29.37.0";
const SERVER_AUTH: &str = "1.3.6.1.5.5.7.3.1";
const CLIENT_AUTH: &str = "1.3.6.1.5.5.7.3.2";

// Bits of the key usage.
const DIGITAL_SIGNATURE: u8 = 0x80;
const SIGNS_CERTIFICATES: u8 = 0x04;
const SIGNS_LISTS: u8 = 0x02;

// Bits of the Netscape certificate type.
const NETSCAPE_CLIENT: u8 = 0x80;
const NETSCAPE_SERVER: u8 = 0x40;

/// Tag in the policy constraints.
const REQUIRE_EXPLICIT_POLICY: u8 = 0x80;

/// The side of a connection that presents a certificate.
#[derive(Clone, Copy, Debug)]
pub enum Side {
    Client,
    Server,
}

/// A certificate that cannot be used.
#[derive(Clone, thiserror::Error)]
#[error("the certificate of {subject:?} {reason}")]
pub struct UnusableCertificate {
    subject: String,
    pub reason: Reason,
}

/// rustls prints the errors of a verifier with `Debug`.
impl fmt::Debug for UnusableCertificate {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

impl UnusableCertificate {
    pub fn of(certificate: &EncodedCertificate<'_>, reason: Reason) -> Self {
        let subject = distinguished_name(certificate.subject).unwrap_or_default();
        Self { subject, reason }
    }
}

impl From<UnusableCertificate> for rustls::Error {
    fn from(refusal: UnusableCertificate) -> Self {
        CertificateError::Other(OtherError(Arc::new(refusal))).into()
    }
}

/// The reason why a certificate cannot be used. Its text completes that of [`UnusableCertificate`].
#[derive(Clone, Debug, thiserror::Error)]
pub enum Reason {
    #[error("is not valid DER")]
    Encoding(#[from] InvalidDer),
    #[error("has an RSA key of {0} bits; at least 1024 are required")]
    ShortKey(usize),
    #[error("has an unsupported key; supported are RSA, EC on P-256 and P-384, and Ed25519")]
    UnsupportedKey,
    #[error("is signed with {0}, which is not accepted; have it signed with SHA-256")]
    Signature(String),
    #[error("has the unknown critical extension {0}")]
    CriticalExtension(String),
    #[error(
        "requires an explicit policy or has critical policy qualifiers, which are not supported"
    )]
    Policy,
    #[error("is not that of a certificate authority, but has signed another certificate")]
    NotAuthority,
    #[error("has a key usage that does not allow digital signatures")]
    KeyUsage,
    #[error("has an extended key usage or a type that does not allow {0} authentication")]
    Purpose(&'static str),
}

/// Checks the certificate of a client or server, and returns its copy for webpki. As in Java, it
/// may be that of a certificate authority.
pub fn end_entity(
    certificate: &EncodedCertificate<'_>,
    side: Side,
    algorithms: &[Algorithm],
) -> Result<CertificateDer<'static>, Reason> {
    let extensions = checked_extensions(certificate, algorithms)?;
    if !allows(&extensions, KEY_USAGE, DIGITAL_SIGNATURE)? {
        return Err(Reason::KeyUsage);
    }
    check_purpose(&extensions, side)?;

    let names = certificate.constrained_names()?;
    Ok(normalize::copy(certificate, &names, &[])?)
}

/// Checks the certificate of an intermediate authority, and returns its copy for webpki. As in
/// Java, its extended key usage does not matter.
pub fn intermediate(
    certificate: &EncodedCertificate<'_>,
    algorithms: &[Algorithm],
) -> Result<CertificateDer<'static>, Reason> {
    let extensions = checked_extensions(certificate, algorithms)?;
    check_authority(&extensions)?;

    // webpki evaluates the path length and the name constraints, so the copy keeps these two.
    let mut constraints = Vec::new();
    for id in [BASIC_CONSTRAINTS, NAME_CONSTRAINTS] {
        if let Some(extension) = find(&extensions, id) {
            constraints.extend_from_slice(extension.encoded);
        }
    }

    let names = certificate.constrained_names()?;
    Ok(normalize::copy(certificate, &names, &constraints)?)
}

/// Checks whether a trusted certificate may act as a certificate authority. As in Java, version 1
/// certificates may, and the validity period, signature and constraints are ignored.
pub fn anchor(certificate: &EncodedCertificate<'_>) -> Result<TrustAnchor<'static>, Reason> {
    check_key(certificate)?;
    if certificate.is_version_3 {
        check_authority(&certificate.extensions()?)?;
    }

    Ok(TrustAnchor {
        subject: canonical_name(certificate.subject)?.into(),
        subject_public_key_info: certificate.public_key.content.to_vec().into(),
        name_constraints: None,
    })
}

/// Returns the encoded RSAPublicKey of a certificate; `None` if it has another type of key.
pub fn rsa_key<'a>(certificate: &EncodedCertificate<'a>) -> Option<&'a [u8]> {
    let [algorithm, key] = fields(certificate.public_key.content).ok()?;
    if algorithm.content != &*alg_id::RSA_ENCRYPTION {
        return None;
    }
    bits(key).ok()
}

/// Checks that the public key has a supported type and is long enough.
pub fn check_key(certificate: &EncodedCertificate<'_>) -> Result<(), Reason> {
    let [algorithm, _key] = fields(certificate.public_key.content)?;
    let curves = [alg_id::ECDSA_P256, alg_id::ECDSA_P384, alg_id::ED25519];
    let is_supported_curve = curves.iter().any(|id| **id == *algorithm.content);

    match rsa_key(certificate).and_then(legacy_rsa::key_bits) {
        Some(bits) if bits < legacy_rsa::BITS_MIN => Err(Reason::ShortKey(bits)),
        Some(_) => Ok(()),
        None if is_supported_curve => Ok(()),
        None => Err(Reason::UnsupportedKey),
    }
}

/// Checks the rules that end entities and intermediates have in common, and returns the extensions.
fn checked_extensions<'a>(
    certificate: &EncodedCertificate<'a>,
    algorithms: &[Algorithm],
) -> Result<Vec<Extension<'a>>, Reason> {
    check_key(certificate)?;

    let is_used =
        |algorithm: &Algorithm| *algorithm.signature_alg_id() == *certificate.algorithm.content;
    if !algorithms.iter().any(is_used) {
        return Err(Reason::Signature(algorithm_name(certificate.algorithm)?));
    }

    let extensions = certificate.extensions()?;
    let is_unknown = |extension: &&Extension<'_>| {
        extension.is_critical && !KNOWN_EXTENSIONS.contains(&extension.id.as_str())
    };
    if let Some(unknown) = extensions.iter().find(is_unknown) {
        return Err(Reason::CriticalExtension(unknown.id.clone()));
    }
    check_policies(&extensions)?;

    Ok(extensions)
}

/// Refuses the certificates whose policies would have to be evaluated, which is not implemented.
///
/// A policy identifies the terms under which a certificate was issued. It can be ignored, unless
/// the certificate requires a policy for the chain, or a critical policy has additional terms
/// (qualifiers).
fn check_policies(extensions: &[Extension<'_>]) -> Result<(), Reason> {
    let constraints = list(extensions, POLICY_CONSTRAINTS)?.unwrap_or_default();
    let requires_explicit_policy = constraints
        .iter()
        .any(|constraint| constraint.tag == REQUIRE_EXPLICIT_POLICY);

    let critical_policies = match find(extensions, POLICIES) {
        Some(policies) if policies.is_critical => list(extensions, POLICIES)?.unwrap_or_default(),
        _ => Vec::new(),
    };
    // The qualifiers of a policy are an optional second field after its identifier.
    let has_qualifiers = |policy: &Element<'_>| fields::<2>(policy.content).is_ok();

    if requires_explicit_policy || critical_policies.iter().any(has_qualifiers) {
        return Err(Reason::Policy);
    }
    Ok(())
}

/// Checks that the extended key usage and the Netscape type allow authentication on this side. A
/// missing extension allows both sides.
fn check_purpose(extensions: &[Extension<'_>], side: Side) -> Result<(), Reason> {
    let (side_name, purpose, netscape_type) = match side {
        Side::Client => ("client", CLIENT_AUTH, NETSCAPE_CLIENT),
        Side::Server => ("server", SERVER_AUTH, NETSCAPE_SERVER),
    };

    let is_purpose = |id: &Element<'_>| {
        object_identifier(id.content).is_ok_and(|id| id == purpose || id == ANY_EXTENDED_KEY_USAGE)
    };
    let has_purpose = match list(extensions, EXTENDED_KEY_USAGE)? {
        Some(ids) => ids.iter().any(is_purpose),
        None => true,
    };

    if !has_purpose || !allows(extensions, NETSCAPE_TYPE, netscape_type)? {
        return Err(Reason::Purpose(side_name));
    }
    Ok(())
}

/// Returns whether the basic constraints are those of a certificate authority.
pub fn is_authority(extensions: &[Extension<'_>]) -> Result<bool, InvalidDer> {
    let constraints = list(extensions, BASIC_CONSTRAINTS)?.unwrap_or_default();
    match constraints.first() {
        Some(flag) if flag.tag == BOOLEAN => Ok(flag.content != [0]),
        // DER omits the flag if it has its default value, false.
        _ => Ok(false),
    }
}

/// Returns whether an intermediate authority may sign revocation lists. Java requires a key usage
/// that says so.
pub fn may_sign_lists(extensions: &[Extension<'_>]) -> Result<bool, InvalidDer> {
    Ok(find(extensions, KEY_USAGE).is_some() && allows(extensions, KEY_USAGE, SIGNS_LISTS)?)
}

fn check_authority(extensions: &[Extension<'_>]) -> Result<(), Reason> {
    if is_authority(extensions)? && allows(extensions, KEY_USAGE, SIGNS_CERTIFICATES)? {
        Ok(())
    } else {
        Err(Reason::NotAuthority)
    }
}

/// Describes a signature algorithm that is not accepted, for [`Reason::Signature`].
fn algorithm_name(algorithm: Element<'_>) -> Result<String, InvalidDer> {
    let [id] = fields(algorithm.content)?;
    let id = object_identifier(id.content)?;

    let name = match id.as_str() {
        "1.2.840.113549.1.1.4" => "MD5",
        // RSA with SHA-1 is accepted with a trust store, so only this case gets here.
        "1.2.840.113549.1.1.5" => "SHA-1 for a certificate authority of the operating system",
        "1.2.840.10045.4.1" => "ECDSA and SHA-1",
        "1.2.840.10045.4.3.4" => "ECDSA and SHA-512",
        _ => return Ok(format!("the algorithm {id}")),
    };
    Ok(name.to_owned())
}

fn find<'a, 'der>(extensions: &'a [Extension<'der>], id: &str) -> Option<&'a Extension<'der>> {
    extensions.iter().find(|extension| extension.id == id)
}

/// Returns the elements of an extension whose value is a sequence.
pub fn list<'a>(
    extensions: &[Extension<'a>],
    id: &str,
) -> Result<Option<Vec<Element<'a>>>, InvalidDer> {
    let Some(extension) = find(extensions, id) else {
        return Ok(None);
    };

    let [list] = fields(extension.value)?;
    Ok(Some(elements(list.content)?))
}

/// Returns whether an extension whose value is a bit string is missing, or has this bit in its
/// first byte.
fn allows(extensions: &[Extension<'_>], id: &str, bit: u8) -> Result<bool, InvalidDer> {
    let Some(extension) = find(extensions, id) else {
        return Ok(true);
    };

    let [value] = fields(extension.value)?;
    Ok(bits(value)?.first().is_some_and(|byte| byte & bit != 0))
}

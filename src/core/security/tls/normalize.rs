//! Copies of certificates in the form that webpki requires, and the verification of their
//! signatures.
//!
//! webpki is the certificate validator of rustls. It builds the *path* from the certificate of a
//! peer to a trusted one, and checks validity periods, path lengths and name constraints. It parses
//! only certificates that follow the rules of the public web, while Java accepts more. It therefore
//! receives copies: version 3, names in a canonical form, and only the extensions that it has to
//! evaluate. [`super::profile`] checks the other extensions.
//!
//! A copy has other bytes than its original, so the signature of the issuer does not match it. The
//! signature is verified as follows instead:
//!
//! 1. `copy` stores the complete original certificate in the signature field of the copy.
//! 2. webpki passes that field to an [`Algorithm`] as if it were a signature.
//! 3. The algorithm parses the field as a certificate, and verifies the signature of that original.
//!
//! This is sound because every field of a copy derives from the signed part of its original. webpki
//! must never receive anything but copies: a peer could otherwise forge a certificate and put any
//! genuine certificate of the same issuer into its signature field.

use rustls::SignatureScheme;
use rustls::pki_types::{
    AlgorithmIdentifier, CertificateDer, InvalidSignature, SignatureVerificationAlgorithm, alg_id,
};

use super::asn1::{BIT_STRING, Element, InvalidDer, OCTET_STRING, SEQUENCE, bits, encode, fields};
use super::certificate::{EXTENSIONS, EncodedCertificate, VERSION_3, distinguished_name};
use super::{cryptography, legacy_rsa};

/// The object identifier of the extension with the alternative names, 2.5.29.17, in DER.
const ALTERNATIVE_NAMES: &[u8] = &[0x06, 3, 0x55, 0x1d, 0x11];

/// sha1WithRSAEncryption, with and without its empty parameters.
const RSA_SHA1: [&[u8]; 2] = [
    b"\x06\x09\x2a\x86\x48\x86\xf7\x0d\x01\x01\x05\x05\x00",
    b"\x06\x09\x2a\x86\x48\x86\xf7\x0d\x01\x01\x05",
];

/// Returns the copy of a certificate. Its only extensions are `alternative_names` and
/// `other_extensions`, which both consist of zero or more elements in DER.
pub fn copy(
    original: &EncodedCertificate<'_>,
    alternative_names: &[u8],
    other_extensions: &[u8],
) -> Result<CertificateDer<'static>, InvalidDer> {
    let extensions = extensions_field(alternative_names, other_extensions)?;

    // The names contain plain text instead of attributes. webpki only compares their bytes.
    let issuer = sequence(&[&canonical_name(original.issuer)?])?;
    let subject = sequence(&[&canonical_name(original.subject)?])?;
    let signed = sequence(&[
        VERSION_3,
        original.serial.encoded,
        original.algorithm.encoded,
        &issuer,
        original.validity.encoded,
        &subject,
        original.public_key.encoded,
        &extensions,
    ])?;

    // The original takes the place of the signature. A bit string starts with its number of unused
    // bits.
    let signature = element(BIT_STRING, &[&[0], original.der])?;
    let certificate = sequence(&[&signed, original.algorithm.encoded, &signature])?;
    Ok(certificate.into())
}

/// Encodes the field of a copy that has its extensions.
fn extensions_field(
    alternative_names: &[u8],
    other_extensions: &[u8],
) -> Result<Vec<u8>, InvalidDer> {
    let mut extensions = other_extensions.to_vec();
    if !alternative_names.is_empty() {
        let name_list = sequence(&[alternative_names])?;
        let value = element(OCTET_STRING, &[&name_list])?;
        extensions.extend(sequence(&[ALTERNATIVE_NAMES, &value])?);
    }

    let extension_list = sequence(&[&extensions])?;
    element(EXTENSIONS, &[&extension_list])
}

/// Encodes an element whose content is the concatenation of `parts`.
fn element(tag: u8, parts: &[&[u8]]) -> Result<Vec<u8>, InvalidDer> {
    encode(tag, parts).ok_or(InvalidDer)
}

fn sequence(parts: &[&[u8]]) -> Result<Vec<u8>, InvalidDer> {
    element(SEQUENCE, parts)
}

/// Returns the certificate from which [`copy`] has made this one.
pub fn original(copy: &[u8]) -> Result<EncodedCertificate<'_>, InvalidDer> {
    let [certificate] = fields(copy)?;
    let [_signed, _algorithm, signature] = fields(certificate.content)?;
    EncodedCertificate::read(bits(signature)?)
}

/// Returns a name in a form that does not depend on case and string types. Java ignores both when
/// it looks for an issuer, and webpki compares bytes.
pub fn canonical_name(name: Element<'_>) -> Result<Vec<u8>, InvalidDer> {
    Ok(distinguished_name(name)?.to_lowercase().into_bytes())
}

/// A signature algorithm for copies.
#[derive(Clone, Debug)]
pub struct Algorithm {
    public_key: AlgorithmIdentifier,
    signature: AlgorithmIdentifier,
    /// The implementation in ring, the cryptography library of rustls. `None` for SHA-1, which
    /// rustls does not offer.
    ring: Option<&'static dyn SignatureVerificationAlgorithm>,
}

impl Algorithm {
    /// Returns the supported algorithms.
    pub fn all(allows_sha1: bool) -> Vec<Self> {
        let ring_algorithms = cryptography().signature_verification_algorithms.all;
        let mut algorithms: Vec<Self> = ring_algorithms
            .iter()
            .map(|algorithm| Self {
                public_key: algorithm.public_key_alg_id(),
                signature: algorithm.signature_alg_id(),
                ring: Some(*algorithm),
            })
            .collect();

        if allows_sha1 {
            algorithms.extend(RSA_SHA1.map(|id| Self {
                public_key: alg_id::RSA_ENCRYPTION,
                signature: AlgorithmIdentifier::from_slice(id),
                ring: None,
            }));
        }
        algorithms
    }

    /// Returns the scheme for [`legacy_rsa`], or `None` if this is not an RSA algorithm.
    fn rsa_scheme(&self) -> Option<SignatureScheme> {
        let schemes: [(&[u8], _); 7] = [
            (RSA_SHA1[0], SignatureScheme::RSA_PKCS1_SHA1),
            (&alg_id::RSA_PKCS1_SHA256, SignatureScheme::RSA_PKCS1_SHA256),
            (&alg_id::RSA_PKCS1_SHA384, SignatureScheme::RSA_PKCS1_SHA384),
            (&alg_id::RSA_PKCS1_SHA512, SignatureScheme::RSA_PKCS1_SHA512),
            (&alg_id::RSA_PSS_SHA256, SignatureScheme::RSA_PSS_SHA256),
            (&alg_id::RSA_PSS_SHA384, SignatureScheme::RSA_PSS_SHA384),
            (&alg_id::RSA_PSS_SHA512, SignatureScheme::RSA_PSS_SHA512),
        ];

        // The identifiers above end with parameters, which the identifier of this algorithm may
        // omit if they are empty. It is therefore compared as a prefix.
        schemes
            .into_iter()
            .find(|(id, _)| id.starts_with(&self.signature))
            .map(|(_, scheme)| scheme)
    }

    /// Verifies a signature with ring, or with `legacy_rsa` for SHA-1 and for RSA keys of less than
    /// 2,048 bits.
    fn is_valid(&self, public_key: &[u8], message: &[u8], signature: &[u8]) -> bool {
        let is_sha1 = self.ring.is_none();
        let needs_legacy_rsa = is_sha1 || legacy_rsa::is_short(public_key);
        if needs_legacy_rsa && let Some(scheme) = self.rsa_scheme() {
            return legacy_rsa::is_valid(scheme, public_key, message, signature);
        }

        match self.ring {
            Some(ring) => ring
                .verify_signature(public_key, message, signature)
                .is_ok(),
            None => false,
        }
    }

    /// Verifies the signature of a complete certificate or revocation list. Both are a sequence of
    /// the signed part, the algorithm and the signature.
    pub fn verify_signed_der(&self, public_key: &[u8], der: &[u8]) -> Result<(), InvalidSignature> {
        let [outer] = fields(der).map_err(|_| InvalidSignature)?;
        let [signed, algorithm, signature] = fields(outer.content).map_err(|_| InvalidSignature)?;

        // The signature is a bit string without unused bits.
        let Element {
            tag: BIT_STRING,
            content: [0, signature @ ..],
            ..
        } = signature
        else {
            return Err(InvalidSignature);
        };

        // webpki has selected this algorithm by the identifier in the signed part. The one next to
        // the signature must be the same.
        if algorithm.tag != SEQUENCE || algorithm.content != &*self.signature {
            return Err(InvalidSignature);
        }

        if self.is_valid(public_key, signed.encoded, signature) {
            Ok(())
        } else {
            Err(InvalidSignature)
        }
    }
}

impl SignatureVerificationAlgorithm for Algorithm {
    /// webpki passes the signed part and the signature field of a copy. The latter is the original
    /// certificate, whose own signature is verified.
    fn verify_signature(
        &self,
        public_key: &[u8],
        _copy: &[u8],
        original: &[u8],
    ) -> Result<(), InvalidSignature> {
        self.verify_signed_der(public_key, original)
    }

    fn public_key_alg_id(&self) -> AlgorithmIdentifier {
        self.public_key
    }

    fn signature_alg_id(&self) -> AlgorithmIdentifier {
        self.signature
    }
}

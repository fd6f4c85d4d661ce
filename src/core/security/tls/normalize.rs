//! Copies of certificates in the form that webpki requires, and the verification of their
//! signatures.
//!
//! webpki builds the path and checks validity periods, path lengths and name constraints. It parses
//! only certificates that follow the rules of the public web, so it receives copies: version 3,
//! names in a canonical form, and only the extensions that it has to evaluate. [`super::profile`]
//! checks the other extensions.
//!
//! The signature field of a copy contains the complete original, and [`Algorithm`] verifies that.
//! This is sound because every field of a copy derives from the signed part of its original. webpki
//! must never receive anything but copies.

use rustls::SignatureScheme;
use rustls::pki_types::{
    AlgorithmIdentifier, CertificateDer, InvalidSignature, SignatureVerificationAlgorithm, alg_id,
};

use super::asn1::{BIT_STRING, Element, InvalidDer, OCTET_STRING, SEQUENCE, bits, encode, fields};
use super::certificate::{EXTENSIONS, EncodedCertificate, VERSION_3, distinguished_name};
use super::{cryptography, legacy_rsa};

/// The encoded object identifier of the extension with the alternative names.
const ALTERNATIVE_NAMES: &[u8] = &[0x06, 3, 0x55, 0x1d, 0x11];

/// sha1WithRSAEncryption, with and without its empty parameters.
const RSA_SHA1: [&[u8]; 2] = [
    b"\x06\x09\x2a\x86\x48\x86\xf7\x0d\x01\x01\x05\x05\x00",
    b"\x06\x09\x2a\x86\x48\x86\xf7\x0d\x01\x01\x05",
];

/// Returns the copy of a certificate with these encoded alternative names and extensions.
pub fn copy(
    original: &EncodedCertificate<'_>,
    names: &[u8],
    extensions: &[u8],
) -> Result<CertificateDer<'static>, InvalidDer> {
    let element = |tag, parts: &[&[u8]]| encode(tag, parts).ok_or(InvalidDer);
    let mut extensions = extensions.to_vec();
    if !names.is_empty() {
        let value = element(OCTET_STRING, &[&element(SEQUENCE, &[names])?])?;
        extensions.extend(element(SEQUENCE, &[ALTERNATIVE_NAMES, &value])?);
    }
    let signed = [
        VERSION_3,
        original.serial.encoded,
        original.algorithm.encoded,
        &element(SEQUENCE, &[&canonical_name(original.issuer)?])?,
        original.validity.encoded,
        &element(SEQUENCE, &[&canonical_name(original.subject)?])?,
        original.public_key.encoded,
        &element(EXTENSIONS, &[&element(SEQUENCE, &[&extensions])?])?,
    ];
    let signature = element(BIT_STRING, &[&[0], original.der])?;
    let parts = [
        &element(SEQUENCE, &signed)?,
        original.algorithm.encoded,
        &signature,
    ];
    Ok(element(SEQUENCE, &parts)?.into())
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
    /// `None` if rustls lacks the algorithm.
    ring: Option<&'static dyn SignatureVerificationAlgorithm>,
}

impl Algorithm {
    /// Returns the supported algorithms.
    pub fn all(allows_sha1: bool) -> Vec<Self> {
        let of_ring = cryptography().signature_verification_algorithms.all.iter();
        let of_ring = of_ring.map(|algorithm| Self {
            public_key: algorithm.public_key_alg_id(),
            signature: algorithm.signature_alg_id(),
            ring: Some(*algorithm),
        });
        let sha1 = RSA_SHA1.into_iter().filter(|_| allows_sha1).map(|id| Self {
            public_key: alg_id::RSA_ENCRYPTION,
            signature: AlgorithmIdentifier::from_slice(id),
            ring: None,
        });
        of_ring.chain(sha1).collect()
    }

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
        // The identifier of this algorithm may lack the empty parameters at the end.
        let mut schemes = schemes.into_iter();
        schemes.find_map(|(id, scheme)| id.starts_with(&self.signature).then_some(scheme))
    }
}

impl SignatureVerificationAlgorithm for Algorithm {
    fn verify_signature(
        &self,
        public_key: &[u8],
        _copy: &[u8],
        original: &[u8],
    ) -> Result<(), InvalidSignature> {
        let parts = fields(original).and_then(|[certificate]| fields(certificate.content));
        let [signed, algorithm, signature] = parts.map_err(|_| InvalidSignature)?;
        let (BIT_STRING, [0, signature @ ..]) = (signature.tag, signature.content) else {
            return Err(InvalidSignature);
        };
        if (algorithm.tag, algorithm.content) != (SEQUENCE, &*self.signature) {
            return Err(InvalidSignature);
        }
        let is_short =
            legacy_rsa::key_bits(public_key).is_some_and(|bits| bits < legacy_rsa::RING_BITS_MIN);
        match (self.ring, self.rsa_scheme()) {
            (Some(ring), scheme) if !is_short || scheme.is_none() => {
                ring.verify_signature(public_key, signed.encoded, signature)
            }
            (_, Some(scheme))
                if legacy_rsa::is_valid(scheme, public_key, signed.encoded, signature) =>
            {
                Ok(())
            }
            _ => Err(InvalidSignature),
        }
    }

    fn public_key_alg_id(&self) -> AlgorithmIdentifier {
        self.public_key
    }

    fn signature_alg_id(&self) -> AlgorithmIdentifier {
        self.signature
    }
}

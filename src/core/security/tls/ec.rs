//! EC private keys in Java's format. They do not contain the public key, which ring requires, so it
//! is copied from the certificate.

use rustls::pki_types::{CertificateDer, PrivateKeyDer, PrivateSec1KeyDer};

use super::asn1::{SEQUENCE, encode, fields};
use super::certificate::EncodedCertificate;

/// Tag of the public key in an ECPrivateKey (RFC 5915).
const PUBLIC_KEY: u8 = 0xa1;
/// The version of an ECPrivateKey in DER: an integer (tag 2) of one byte, with the value 1.
const VERSION: &[u8] = &[0x02, 1, 1];

/// Returns the private key with the public key of its certificate added, or `None` if it is not a
/// PKCS #8 EC key.
pub fn with_public_key(
    key: &PrivateKeyDer<'_>,
    certificate: &CertificateDer<'_>,
) -> Option<PrivateKeyDer<'static>> {
    let PrivateKeyDer::Pkcs8(key) = key else {
        return None;
    };

    // PrivateKeyInfo: version, algorithm, and an octet string with another version and the private
    // key.
    let [info] = fields(key.secret_pkcs8_der()).ok()?;
    let [_version, _algorithm, octets] = fields(info.content).ok()?;
    let [ec_key] = fields(octets.content).ok()?;
    let [_version, private_key] = fields(ec_key.content).ok()?;

    let certificate = EncodedCertificate::read(certificate).ok()?;
    let [_algorithm, point] = fields(certificate.public_key.content).ok()?;

    // The result is a bare ECPrivateKey, the format that rustls calls SEC 1.
    let public_key = encode(PUBLIC_KEY, &[point.encoded])?;
    let key = encode(SEQUENCE, &[VERSION, private_key.encoded, &public_key])?;
    Some(PrivateKeyDer::Sec1(PrivateSec1KeyDer::from(key)))
}

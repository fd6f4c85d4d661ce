//! RSA signatures that Java accepts and rustls does not: those with keys of less than 2,048 bits,
//! and those with SHA-1.
//!
//! Existing clusters may still have such certificates. rustls uses the library ring, which refuses
//! *short keys* (1,024 to 2,047 bits) for these schemes, so the crate `rsa` signs and verifies with
//! them. Public keys are passed as an *RSAPublicKey*: a DER sequence of modulus and exponent.

use std::io;
use std::sync::Arc;

use ring::signature::{
    RSA_PKCS1_1024_8192_SHA1_FOR_LEGACY_USE_ONLY as RSA_SHA1, UnparsedPublicKey,
};
use rsa::rand_core::{TryCryptoRng, TryRng};
use rsa::{BoxedUint, Pkcs1v15Sign, PrivateKey, Pss, PublicKey};
use rustls::pki_types::{PrivateKeyDer, SubjectPublicKeyInfoDer, alg_id};
use rustls::sign::{Signer, SigningKey, public_key_to_spki};
use rustls::{Error, SignatureAlgorithm, SignatureScheme};
use sha2::{Digest as _, Sha256, Sha384, Sha512};

use super::asn1::{Element, SEQUENCE, encode, fields};
use super::{cryptography, random};

/// Smallest key that Java accepts.
pub const BITS_MIN: usize = 1024;
/// Smallest key that ring accepts.
const RING_BITS_MIN: usize = 2048;

/// Returns the size of an encoded RSAPublicKey; `None` for other keys.
pub fn key_bits(public_key: &[u8]) -> Option<usize> {
    let [key] = fields(public_key).ok()?;
    if key.tag != SEQUENCE {
        return None;
    }

    let [modulus, _exponent] = fields(key.content).ok()?;
    let digits = significant_digits(modulus);
    let first = digits.first()?;
    Some(digits.len() * 8 - first.leading_zeros() as usize)
}

/// Returns whether this is an encoded RSAPublicKey that is too short for ring.
pub fn is_short(public_key: &[u8]) -> bool {
    key_bits(public_key).is_some_and(|bits| bits < RING_BITS_MIN)
}

/// Returns whether `signature` is a valid signature of `message` by an encoded RSAPublicKey.
pub fn is_valid(
    scheme: SignatureScheme,
    public_key: &[u8],
    message: &[u8],
    signature: &[u8],
) -> bool {
    // ring can verify SHA-1, even with short keys; rustls merely does not offer it.
    if scheme == SignatureScheme::RSA_PKCS1_SHA1 {
        return UnparsedPublicKey::new(&RSA_SHA1, public_key)
            .verify(message, signature)
            .is_ok();
    }

    let Some(key) = read_public_key(public_key) else {
        return false;
    };
    let verified = match scheme {
        SignatureScheme::RSA_PKCS1_SHA256 => key.verify(
            Pkcs1v15Sign::new::<Sha256>(),
            &Sha256::digest(message),
            signature,
        ),
        SignatureScheme::RSA_PKCS1_SHA384 => key.verify(
            Pkcs1v15Sign::new::<Sha384>(),
            &Sha384::digest(message),
            signature,
        ),
        SignatureScheme::RSA_PKCS1_SHA512 => key.verify(
            Pkcs1v15Sign::new::<Sha512>(),
            &Sha512::digest(message),
            signature,
        ),
        SignatureScheme::RSA_PSS_SHA256 => {
            key.verify(Pss::<Sha256>::new(), &Sha256::digest(message), signature)
        }
        SignatureScheme::RSA_PSS_SHA384 => {
            key.verify(Pss::<Sha384>::new(), &Sha384::digest(message), signature)
        }
        SignatureScheme::RSA_PSS_SHA512 => {
            key.verify(Pss::<Sha512>::new(), &Sha512::digest(message), signature)
        }
        _ => return false,
    };
    verified.is_ok()
}

fn read_public_key(encoded: &[u8]) -> Option<PublicKey> {
    let [key] = fields(encoded).ok()?;
    let [modulus, exponent] = fields(key.content).ok()?;
    PublicKey::new(number(modulus), number(exponent)).ok()
}

/// Converts an unsigned DER integer.
fn number(integer: Element<'_>) -> BoxedUint {
    match significant_digits(integer) {
        // The number zero has no significant digits.
        [] => BoxedUint::from_be_slice_vartime(&[0]),
        digits => BoxedUint::from_be_slice_vartime(digits),
    }
}

/// Returns the big-endian bytes of an integer without leading zeros.
fn significant_digits(integer: Element<'_>) -> &[u8] {
    let zeros = integer
        .content
        .iter()
        .take_while(|byte| **byte == 0)
        .count();
    integer.content.get(zeros..).unwrap_or_default()
}

/// A private key of less than 2,048 bits.
#[derive(Clone)]
pub struct ShortKey {
    key: Arc<PrivateKey>,
    public_key: SubjectPublicKeyInfoDer<'static>,
}

/// Omits the private key from the output.
impl std::fmt::Debug for ShortKey {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("ShortKey").finish_non_exhaustive()
    }
}

impl ShortKey {
    /// Returns `None` unless the key is an RSA key with 1,024 to 2,047 bits.
    pub fn read(key: &PrivateKeyDer<'_>) -> Option<Self> {
        // PKCS #8 wraps the RSAPrivateKey of PKCS #1 in an octet string.
        let [mut rsa_key] = fields(key.secret_der()).ok()?;
        if let PrivateKeyDer::Pkcs8(_) = key {
            let [_version, _algorithm, octets] = fields(rsa_key.content).ok()?;
            [rsa_key] = fields(octets.content).ok()?;
        }

        // The modulus, the public and the private exponent, and the two primes.
        let [_version, n, e, d, p, q] = fields(rsa_key.content).ok()?;
        let public_key = encode(SEQUENCE, &[n.encoded, e.encoded])?;
        if !(BITS_MIN..RING_BITS_MIN).contains(&key_bits(&public_key)?) {
            return None;
        }

        let primes = vec![number(p), number(q)];
        let key = PrivateKey::from_components(number(n), number(e), number(d), primes).ok()?;
        Some(Self {
            key: Arc::new(key),
            public_key: public_key_to_spki(&alg_id::RSA_ENCRYPTION, public_key),
        })
    }
}

impl SigningKey for ShortKey {
    fn choose_scheme(&self, offered: &[SignatureScheme]) -> Option<Box<dyn Signer>> {
        let schemes = [
            SignatureScheme::RSA_PSS_SHA256,
            SignatureScheme::RSA_PKCS1_SHA256,
        ];
        let scheme = schemes
            .into_iter()
            .find(|scheme| offered.contains(scheme))?;

        Some(Box::new(ShortKeySigner {
            short_key: self.clone(),
            scheme,
        }))
    }

    fn public_key(&self) -> Option<SubjectPublicKeyInfoDer<'_>> {
        Some(self.public_key.clone())
    }

    fn algorithm(&self) -> SignatureAlgorithm {
        SignatureAlgorithm::RSA
    }
}

#[derive(Debug)]
struct ShortKeySigner {
    short_key: ShortKey,
    /// PSS or PKCS #1, both with SHA-256.
    scheme: SignatureScheme,
}

impl Signer for ShortKeySigner {
    fn sign(&self, message: &[u8]) -> Result<Vec<u8>, Error> {
        let key = &self.short_key.key;
        let hash = Sha256::digest(message);

        let signature = if self.scheme == SignatureScheme::RSA_PSS_SHA256 {
            key.sign_with_rng(&mut SystemRandom, Pss::<Sha256>::new(), &hash)
        } else {
            key.sign_with_rng(&mut SystemRandom, Pkcs1v15Sign::new::<Sha256>(), &hash)
        };
        signature
            .map_err(|error| Error::General(format!("failed to sign with the RSA key: {error}")))
    }

    fn scheme(&self) -> SignatureScheme {
        self.scheme
    }
}

/// Random numbers of the operating system, for the salt and for blinding.
struct SystemRandom;

impl TryRng for SystemRandom {
    type Error = io::Error;

    fn try_next_u32(&mut self) -> io::Result<u32> {
        random()
            .map(u32::from_ne_bytes)
            .ok_or_else(no_random_numbers)
    }

    fn try_next_u64(&mut self) -> io::Result<u64> {
        random()
            .map(u64::from_ne_bytes)
            .ok_or_else(no_random_numbers)
    }

    fn try_fill_bytes(&mut self, bytes: &mut [u8]) -> io::Result<()> {
        cryptography()
            .secure_random
            .fill(bytes)
            .map_err(|_| no_random_numbers())
    }
}

impl TryCryptoRng for SystemRandom {}

fn no_random_numbers() -> io::Error {
    io::Error::other("the operating system returned no random numbers")
}

//! JSON Web Key Sets (RFC 7517, RFC 7518) of token providers: public keys with supported
//! algorithms. Invalid keys are skipped.
//!
//! The header of a token names its signature algorithm, and may select a key by its id or by a
//! *thumbprint*, which is a hash of the certificate of the key.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use ring::digest::{SHA1_FOR_LEGACY_USE_ONLY, SHA256, digest};
use ring::signature::{
    self, RsaParameters, RsaPublicKeyComponents, UnparsedPublicKey, VerificationAlgorithm,
};
use serde::Deserialize;
use serde_json::Value;
use thiserror::Error;

use super::{BASE64, BearerError, shortened};

/// First byte of an EC point with both coordinates (SEC 1, section 2.3.3).
const UNCOMPRESSED_POINT: u8 = 4;

/// The keys of a provider that can verify signatures, in the order of its document.
#[derive(Clone, Debug, Default)]
pub struct KeySet(Vec<Key>);

#[derive(Debug, Error)]
#[error("invalid JWKS: {0}")]
pub struct KeySetError(serde_json::Error);

/// The fields of a token header that select a key.
pub(super) struct WantedKey<'a> {
    pub algorithm: &'a str,
    pub id: Option<&'a str>,
    pub sha1_thumbprint: Option<&'a str>,
    pub sha256_thumbprint: Option<&'a str>,
}

/// A public key, with the fields by which a token header selects it.
#[derive(Clone, Debug)]
struct Key {
    id: Option<String>,
    algorithm: Option<String>,
    sha1_thumbprint: Option<String>,
    sha256_thumbprint: Option<String>,
    material: Material,
}

#[derive(Clone, Debug)]
enum Material {
    Rsa { modulus: Vec<u8>, exponent: Vec<u8> },
    Curve { name: String, point: Vec<u8> },
}

/// The JSON document. Its keys are decoded one by one, so that an invalid key does not affect the
/// others.
#[derive(Deserialize)]
struct Set {
    keys: Vec<Value>,
}

/// A JSON Web Key. The fields have the names of RFC 7517 and RFC 7518.
#[derive(Deserialize)]
struct Jwk {
    kty: String,
    kid: Option<String>,
    alg: Option<String>,

    // The certificate of the key: its thumbprints and its chain.
    x5t: Option<String>,
    #[serde(rename = "x5t#S256")]
    x5t_s256: Option<String>,
    x5c: Option<Vec<String>>,

    // The permitted uses.
    #[serde(rename = "use")]
    usage: Option<String>,
    key_ops: Option<Vec<String>>,

    // Modulus and exponent of an RSA key.
    n: Option<String>,
    e: Option<String>,

    // Curve and coordinates of an EC key. An Ed25519 key has no `y`.
    crv: Option<String>,
    x: Option<String>,
    y: Option<String>,
}

/// The signature algorithm of a token, with the type of key that it requires.
enum Verifier {
    Rsa(&'static RsaParameters),
    Curve {
        name: &'static str,
        algorithm: &'static dyn VerificationAlgorithm,
    },
}

impl KeySet {
    pub fn parse(json: &[u8]) -> Result<Self, KeySetError> {
        let set: Set = serde_json::from_slice(json).map_err(KeySetError)?;

        let keys = set
            .keys
            .into_iter()
            .filter_map(|json| serde_json::from_value(json).ok())
            .filter_map(Key::from_jwk);
        Ok(Self(keys.collect()))
    }

    pub fn len(&self) -> usize {
        self.0.len()
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Verifies a signature with the key that the token header selects.
    ///
    /// As in Kafka, only the first matching key is tried, and the algorithm that a key declares
    /// matters only if several keys match.
    pub(super) fn verify(
        &self,
        wanted: &WantedKey<'_>,
        message: &[u8],
        signature: &[u8],
    ) -> Result<(), BearerError> {
        let algorithm = wanted.algorithm;
        let verifier =
            verifier(algorithm).ok_or_else(|| BearerError::Algorithm(shortened(algorithm)))?;

        let mut candidates: Vec<&Key> = self
            .0
            .iter()
            .filter(|key| key.is_named_by(wanted) && key.is_for(&verifier))
            .collect();
        if candidates.len() > 1 {
            candidates.retain(|key| key.allows_algorithm(algorithm));
        }
        let key = candidates
            .first()
            .ok_or_else(|| BearerError::UnknownKey(wanted.id.map(shortened)))?;

        if key.verifies(&verifier, message, signature) {
            Ok(())
        } else {
            Err(BearerError::Signature)
        }
    }
}

impl Jwk {
    /// Returns whether the key may verify signatures. A key that declares no use may.
    fn is_for_verification(&self) -> bool {
        let usage_allows = self.usage.as_deref().is_none_or(|usage| usage == "sig");
        let operations_allow = self
            .key_ops
            .as_ref()
            .is_none_or(|ops| ops.iter().any(|op| op == "verify"));
        usage_allows && operations_allow
    }

    /// Decodes the public key. Returns `None` if it is invalid or of an unsupported type.
    fn material(&self) -> Option<Material> {
        let decode = |field: &Option<String>| {
            let text = field.as_deref()?;
            BASE64.decode(text.trim_end_matches('=')).ok()
        };

        match self.kty.as_str() {
            "RSA" => Some(Material::Rsa {
                modulus: without_zeros(&decode(&self.n)?).to_vec(),
                exponent: without_zeros(&decode(&self.e)?).to_vec(),
            }),
            "EC" => {
                let name = self.crv.clone()?;
                // ring requires coordinates of the full size of the curve. The only other supported
                // curve is P-256; a key on any further curve matches no algorithm and is never
                // used.
                let coordinate_bytes = if name == "P-384" { 48 } else { 32 };
                let x = padded(&decode(&self.x)?, coordinate_bytes)?;
                let y = padded(&decode(&self.y)?, coordinate_bytes)?;

                let point = [&[UNCOMPRESSED_POINT], x.as_slice(), &y].concat();
                Some(Material::Curve { name, point })
            }
            // "Octet key pair" (RFC 8037), the type of Ed25519 keys.
            "OKP" => Some(Material::Curve {
                name: self.crv.clone()?,
                point: decode(&self.x)?,
            }),
            _ => None,
        }
    }

    /// Returns the certificate of the key in DER. Unlike the other fields, it is in standard
    /// Base64.
    fn certificate(&self) -> Option<Vec<u8>> {
        let chain = self.x5c.as_ref()?;
        STANDARD.decode(chain.first()?).ok()
    }
}

impl Key {
    /// Returns `None` if the key cannot verify signatures.
    fn from_jwk(jwk: Jwk) -> Option<Self> {
        if !jwk.is_for_verification() {
            return None;
        }
        let material = jwk.material()?;

        // A thumbprint that the provider omits is computed from the certificate.
        let certificate = jwk.certificate();
        let thumbprint = |hash| Some(BASE64.encode(digest(hash, certificate.as_ref()?)));
        let sha1_thumbprint = jwk.x5t.or_else(|| thumbprint(&SHA1_FOR_LEGACY_USE_ONLY));
        let sha256_thumbprint = jwk.x5t_s256.or_else(|| thumbprint(&SHA256));

        Some(Self {
            id: jwk.kid,
            algorithm: jwk.alg,
            sha1_thumbprint,
            sha256_thumbprint,
            material,
        })
    }

    /// Returns whether the token header selects this key.
    ///
    /// If the header has a key id, the key must have the same id. A thumbprint is compared only if
    /// both the header and the key have it.
    fn is_named_by(&self, wanted: &WantedKey<'_>) -> bool {
        let has_id = wanted.id.is_none() || self.id.as_deref() == wanted.id;

        has_id
            && !thumbprints_differ(self.sha1_thumbprint.as_deref(), wanted.sha1_thumbprint)
            && !thumbprints_differ(self.sha256_thumbprint.as_deref(), wanted.sha256_thumbprint)
    }

    fn allows_algorithm(&self, algorithm: &str) -> bool {
        self.algorithm
            .as_deref()
            .is_none_or(|declared| declared == algorithm)
    }

    /// Returns whether the key has the type and the curve that the algorithm requires.
    fn is_for(&self, verifier: &Verifier) -> bool {
        match (&self.material, verifier) {
            (Material::Rsa { .. }, Verifier::Rsa(_)) => true,
            (Material::Curve { name, .. }, Verifier::Curve { name: required, .. }) => {
                name == required
            }
            _ => false,
        }
    }

    fn verifies(&self, verifier: &Verifier, message: &[u8], signature: &[u8]) -> bool {
        let verified = match (&self.material, verifier) {
            (Material::Rsa { modulus, exponent }, Verifier::Rsa(parameters)) => {
                let key = RsaPublicKeyComponents {
                    n: modulus,
                    e: exponent,
                };
                key.verify(parameters, message, signature)
            }
            (Material::Curve { point, .. }, Verifier::Curve { algorithm, .. }) => {
                UnparsedPublicKey::new(*algorithm, point).verify(message, signature)
            }
            _ => return false,
        };
        verified.is_ok()
    }
}

fn thumbprints_differ(of_key: Option<&str>, of_token: Option<&str>) -> bool {
    match (of_key, of_token) {
        (Some(of_key), Some(of_token)) => of_key != of_token,
        _ => false,
    }
}

/// Returns the verifier for the `alg` of a token header, or `None` if it is not supported.
fn verifier(algorithm: &str) -> Option<Verifier> {
    let curve = |name, algorithm| Verifier::Curve { name, algorithm };

    Some(match algorithm {
        "RS256" => Verifier::Rsa(&signature::RSA_PKCS1_2048_8192_SHA256),
        "RS384" => Verifier::Rsa(&signature::RSA_PKCS1_2048_8192_SHA384),
        "RS512" => Verifier::Rsa(&signature::RSA_PKCS1_2048_8192_SHA512),
        "PS256" => Verifier::Rsa(&signature::RSA_PSS_2048_8192_SHA256),
        "PS384" => Verifier::Rsa(&signature::RSA_PSS_2048_8192_SHA384),
        "PS512" => Verifier::Rsa(&signature::RSA_PSS_2048_8192_SHA512),
        "ES256" => curve("P-256", &signature::ECDSA_P256_SHA256_FIXED),
        "ES384" => curve("P-384", &signature::ECDSA_P384_SHA384_FIXED),
        "EdDSA" => curve("Ed25519", &signature::ED25519),
        _ => return None,
    })
}

/// Some providers write a leading zero byte, which ring does not accept.
fn without_zeros(number: &[u8]) -> &[u8] {
    let zeros = number.iter().take_while(|byte| **byte == 0).count();
    number.get(zeros..).unwrap_or_default()
}

/// Extends a big-endian number with leading zeros to `len` bytes. Returns `None` if it is too
/// large.
fn padded(number: &[u8], len: usize) -> Option<Vec<u8>> {
    let number = without_zeros(number);
    let mut padded = vec![0; len.checked_sub(number.len())?];
    padded.extend_from_slice(number);
    Some(padded)
}

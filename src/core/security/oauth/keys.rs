//! JSON Web Key Sets (RFC 7517, RFC 7518) of token providers: public keys with supported
//! algorithms. Invalid keys are skipped.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use ring::digest::{SHA1_FOR_LEGACY_USE_ONLY, SHA256, digest};
use ring::signature::{
    self, RsaParameters, RsaPublicKeyComponents, UnparsedPublicKey, VerificationAlgorithm,
};
use serde::Deserialize;
use serde_json::Value;
use thiserror::Error;

use super::{BASE64, BearerError};

#[derive(Clone, Debug, Default)]
pub struct KeySet(Vec<Key>);

#[derive(Debug, Error)]
#[error("invalid JWKS: {0}")]
pub struct KeySetError(serde_json::Error);

/// The fields of a token header that select a key.
pub(super) struct WantedKey<'a> {
    pub algorithm: &'a str,
    pub id: Option<&'a str>,
    /// SHA-1 and SHA-256 of the certificate of the key.
    pub thumbprints: [Option<&'a str>; 2],
}

#[derive(Clone, Debug)]
struct Key {
    id: Option<String>,
    algorithm: Option<String>,
    thumbprints: [Option<String>; 2],
    material: Material,
}

#[derive(Clone, Debug)]
enum Material {
    Rsa { modulus: Vec<u8>, exponent: Vec<u8> },
    Curve { name: String, point: Vec<u8> },
}

#[derive(Deserialize)]
struct Set {
    keys: Vec<Value>,
}

#[derive(Deserialize)]
struct Jwk {
    kty: String,
    kid: Option<String>,
    alg: Option<String>,
    x5t: Option<String>,
    #[serde(rename = "x5t#S256")]
    x5t_s256: Option<String>,
    x5c: Option<Vec<String>>,
    #[serde(rename = "use")]
    usage: Option<String>,
    key_ops: Option<Vec<String>>,
    n: Option<String>,
    e: Option<String>,
    crv: Option<String>,
    x: Option<String>,
    y: Option<String>,
}

enum Verifier {
    Rsa(&'static RsaParameters),
    Curve(&'static str, &'static dyn VerificationAlgorithm),
}

impl KeySet {
    pub fn parse(json: &[u8]) -> Result<Self, KeySetError> {
        let set: Set = serde_json::from_slice(json).map_err(KeySetError)?;
        let keys = set
            .keys
            .into_iter()
            .filter_map(|key| Key::new(serde_json::from_value(key).ok()?));
        Ok(Self(keys.collect()))
    }

    pub fn len(&self) -> usize {
        self.0.len()
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// As in Kafka, only the first matching key is tried. The algorithm of a key matters only if
    /// several keys match.
    pub(super) fn verify(
        &self,
        wanted: &WantedKey<'_>,
        message: &[u8],
        signature: &[u8],
    ) -> Result<(), BearerError> {
        let algorithm = wanted.algorithm;
        let verifier =
            verifier(algorithm).ok_or_else(|| BearerError::Algorithm(shortened(algorithm)))?;

        let fits = |key: &&Key| key.is_named_by(wanted) && key.is_for(&verifier);
        let mut fitting: Vec<&Key> = self.0.iter().filter(fits).collect();
        if fitting.len() > 1 {
            fitting.retain(|key| key.algorithm.as_deref().is_none_or(|own| own == algorithm));
        }
        let key = fitting
            .first()
            .ok_or_else(|| BearerError::UnknownKey(wanted.id.map(shortened)))?;

        if key.verifies(&verifier, message, signature) {
            Ok(())
        } else {
            Err(BearerError::Signature)
        }
    }
}

/// Shortens a text for the log.
fn shortened(text: &str) -> String {
    text.chars().take(100).collect()
}

impl Key {
    fn new(jwk: Jwk) -> Option<Self> {
        let is_to_verify = jwk.usage.as_deref().is_none_or(|usage| usage == "sig")
            && jwk
                .key_ops
                .is_none_or(|ops| ops.iter().any(|op| op == "verify"));
        let bytes = |text: Option<String>| BASE64.decode(text?.trim_end_matches('=')).ok();
        let material = match jwk.kty.as_str() {
            "RSA" => Material::Rsa {
                modulus: without_zeros(&bytes(jwk.n)?).to_vec(),
                exponent: without_zeros(&bytes(jwk.e)?).to_vec(),
            },
            "EC" => {
                let name = jwk.crv?;
                let len = if name == "P-384" { 48 } else { 32 };
                let (x, y) = (padded(&bytes(jwk.x)?, len)?, padded(&bytes(jwk.y)?, len)?);
                let point = [&[4], x.as_slice(), &y].concat();
                Material::Curve { name, point }
            }
            "OKP" => Material::Curve {
                name: jwk.crv?,
                point: bytes(jwk.x)?,
            },
            _ => return None,
        };

        let certificate = jwk
            .x5c
            .and_then(|chain| STANDARD.decode(chain.first()?).ok());
        let [sha1, sha256] = [&SHA1_FOR_LEGACY_USE_ONLY, &SHA256].map(|hash| {
            certificate
                .as_ref()
                .map(|der| BASE64.encode(digest(hash, der)))
        });

        is_to_verify.then_some(Self {
            id: jwk.kid,
            algorithm: jwk.alg,
            thumbprints: [jwk.x5t.or(sha1), jwk.x5t_s256.or(sha256)],
            material,
        })
    }

    /// A key must have the id of the token. It may lack the thumbprints.
    fn is_named_by(&self, wanted: &WantedKey<'_>) -> bool {
        let mut thumbprints = self.thumbprints.iter().zip(wanted.thumbprints);
        let has_other_thumbprint = thumbprints.any(|(own, named)| {
            own.as_deref()
                .zip(named)
                .is_some_and(|(own, named)| own != named)
        });
        !has_other_thumbprint && (wanted.id.is_none() || self.id.as_deref() == wanted.id)
    }

    fn is_for(&self, verifier: &Verifier) -> bool {
        match (&self.material, verifier) {
            (Material::Rsa { .. }, Verifier::Rsa(_)) => true,
            (Material::Curve { name, .. }, Verifier::Curve(curve, _)) => name == curve,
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
            (Material::Curve { point, .. }, Verifier::Curve(_, algorithm)) => {
                UnparsedPublicKey::new(*algorithm, point).verify(message, signature)
            }
            _ => return false,
        };
        verified.is_ok()
    }
}

fn verifier(algorithm: &str) -> Option<Verifier> {
    Some(match algorithm {
        "RS256" => Verifier::Rsa(&signature::RSA_PKCS1_2048_8192_SHA256),
        "RS384" => Verifier::Rsa(&signature::RSA_PKCS1_2048_8192_SHA384),
        "RS512" => Verifier::Rsa(&signature::RSA_PKCS1_2048_8192_SHA512),
        "PS256" => Verifier::Rsa(&signature::RSA_PSS_2048_8192_SHA256),
        "PS384" => Verifier::Rsa(&signature::RSA_PSS_2048_8192_SHA384),
        "PS512" => Verifier::Rsa(&signature::RSA_PSS_2048_8192_SHA512),
        "ES256" => Verifier::Curve("P-256", &signature::ECDSA_P256_SHA256_FIXED),
        "ES384" => Verifier::Curve("P-384", &signature::ECDSA_P384_SHA384_FIXED),
        "EdDSA" => Verifier::Curve("Ed25519", &signature::ED25519),
        _ => return None,
    })
}

/// Some providers write a leading zero byte, which ring does not accept.
fn without_zeros(number: &[u8]) -> &[u8] {
    let zeros = number.iter().take_while(|byte| **byte == 0).count();
    number.get(zeros..).unwrap_or_default()
}

fn padded(number: &[u8], len: usize) -> Option<Vec<u8>> {
    let number = without_zeros(number);
    let mut padded = vec![0; len.checked_sub(number.len())?];
    padded.extend_from_slice(number);
    Some(padded)
}

//! Encryption of segments: AES-256-GCM with a random data key for each segment, which RSA-OAEP with
//! SHA3-512 encrypts.
//!
//! ```text
//! chunk or index: 12 bytes IV | ciphertext | 16 bytes tag
//! ```

use std::collections::HashMap;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use ring::aead::{AES_256_GCM, Aad, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};
use ring::rand::{SecureRandom as _, SystemRandom};
use rsa::{PrivateKey, PublicKey};
use sha3::Sha3_512;

use super::Result;
use super::manifest::WrappedKey;

/// Size of the IV and the tag.
pub const OVERHEAD_BYTES: u32 = 28;

/// The RSA key pairs by id.
#[derive(Default)]
pub struct KeyRing(pub HashMap<String, (PublicKey, PrivateKey)>);

/// The data key of a segment.
pub struct Cipher {
    key: LessSafeKey,
    aad: Vec<u8>,
}

impl KeyRing {
    /// Creates the data key for a new segment.
    pub fn generate(&self, id: &str) -> Result<WrappedKey> {
        let (key, aad) = (random::<32>()?, random::<32>()?);
        let encrypted = self.pair(id)?.0.oaep_encrypt::<Sha3_512>(&key);
        let encrypted = encrypted
            .map_err(|error| format!("key pair {id} cannot encrypt a data key: {error}"))?;
        Ok(WrappedKey {
            data_key: format!("{id}:{}", STANDARD.encode(encrypted)),
            aad: STANDARD.encode(aad),
        })
    }

    /// Decrypts the data key of a segment. Takes milliseconds.
    pub fn open(&self, wrapped: &WrappedKey) -> Result<Cipher> {
        let decode = |text: &str| STANDARD.decode(text).map_err(|error| error.to_string());
        let (id, encrypted) = wrapped
            .data_key
            .split_once(':')
            .ok_or("the data key has no id")?;
        let key = self
            .pair(id)?
            .1
            .oaep_decrypt::<Sha3_512>(&decode(encrypted)?);
        let key =
            key.map_err(|_| format!("the private key of pair {id} does not decrypt the data key"))?;
        Cipher::new(&key, decode(&wrapped.aad)?)
    }

    fn pair(&self, id: &str) -> Result<&(PublicKey, PrivateKey)> {
        let pair = self.0.get(id);
        pair.ok_or_else(|| format!("key pair {id} is not in encryption.key.pairs"))
    }
}

impl Cipher {
    fn new(key: &[u8], aad: Vec<u8>) -> Result<Self> {
        let key =
            UnboundKey::new(&AES_256_GCM, key).map_err(|_| "the data key has a wrong length")?;
        let key = LessSafeKey::new(key);
        Ok(Self { key, aad })
    }

    /// Appends the encrypted form of `plain` to `out`.
    pub fn encrypt(&self, plain: &[u8], out: &mut Vec<u8>) -> Result<()> {
        let iv = random::<NONCE_LEN>()?;
        out.extend_from_slice(&iv);
        let start = out.len();
        out.extend_from_slice(plain);
        let (nonce, data) = (Nonce::assume_unique_for_key(iv), out.split_at_mut(start).1);
        let tag = self
            .key
            .seal_in_place_separate_tag(nonce, Aad::from(&self.aad), data);
        out.extend_from_slice(tag.map_err(|_| "encryption failed")?.as_ref());
        Ok(())
    }

    pub fn decrypt(&self, stored: &[u8]) -> Result<Vec<u8>> {
        let (iv, rest) = stored
            .split_first_chunk()
            .ok_or("encrypted data is truncated")?;
        let (nonce, mut data) = (Nonce::assume_unique_for_key(*iv), rest.to_vec());
        let plain = self
            .key
            .open_in_place(nonce, Aad::from(&self.aad), &mut data);
        let len = plain
            .map_err(|_| "authentication of encrypted data failed")?
            .len();
        data.truncate(len);
        Ok(data)
    }
}

fn random<const N: usize>() -> Result<[u8; N]> {
    let mut bytes = [0; N];
    let filled = SystemRandom::new().fill(&mut bytes);
    filled.map_err(|_| "the system has no random numbers")?;
    Ok(bytes)
}

//! Encryption of remote segments. Each segment has a random *data key* for AES-256-GCM, which
//! encrypts each index and each chunk (a fixed-size range of the segment file) separately.
//!
//! The data key is stored with the segment in *wrapped* form: encrypted with one of the configured
//! RSA key pairs, by RSA-OAEP with SHA3-512.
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
pub struct KeyRing {
    pairs: HashMap<String, KeyPair>,
}

/// An RSA key pair, which encrypts and decrypts data keys.
pub struct KeyPair {
    pub public: PublicKey,
    pub private: PrivateKey,
}

/// The data key of a segment.
pub struct Cipher {
    key: LessSafeKey,
    /// The additional authenticated data of AES-GCM.
    aad: Vec<u8>,
}

impl KeyRing {
    pub fn insert(&mut self, id: String, pair: KeyPair) {
        self.pairs.insert(id, pair);
    }

    /// Creates the data key for a new segment.
    pub fn generate(&self, id: &str) -> Result<WrappedKey> {
        let key = random::<32>()?;
        let aad = random::<32>()?;

        let encrypted = self
            .pair(id)?
            .public
            .oaep_encrypt::<Sha3_512>(&key)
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

        let pair = self.pair(id)?;
        let key = pair
            .private
            .oaep_decrypt::<Sha3_512>(&decode(encrypted)?)
            .map_err(|_| format!("the private key of pair {id} does not decrypt the data key"))?;

        Cipher::new(&key, decode(&wrapped.aad)?)
    }

    /// Like [`Self::open`], for a segment that may have no data key.
    pub fn open_if_encrypted(&self, wrapped: Option<&WrappedKey>) -> Result<Option<Cipher>> {
        wrapped.map(|wrapped| self.open(wrapped)).transpose()
    }

    fn pair(&self, id: &str) -> Result<&KeyPair> {
        let pair = self.pairs.get(id);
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
        let (_, data) = out.split_at_mut(start);

        let nonce = Nonce::assume_unique_for_key(iv);
        let tag = self
            .key
            .seal_in_place_separate_tag(nonce, Aad::from(&self.aad), data)
            .map_err(|_| "encryption failed")?;
        out.extend_from_slice(tag.as_ref());

        Ok(())
    }

    /// Authenticates and decrypts the output of [`Self::encrypt`].
    pub fn decrypt(&self, stored: &[u8]) -> Result<Vec<u8>> {
        let (iv, rest) = stored
            .split_first_chunk()
            .ok_or("encrypted data is truncated")?;
        let nonce = Nonce::assume_unique_for_key(*iv);

        let mut data = rest.to_vec();
        let plain = self
            .key
            .open_in_place(nonce, Aad::from(&self.aad), &mut data)
            .map_err(|_| "authentication of encrypted data failed")?;

        // The buffer still ends with the tag.
        let len = plain.len();
        data.truncate(len);
        Ok(data)
    }
}

fn random<const N: usize>() -> Result<[u8; N]> {
    let mut bytes = [0; N];
    SystemRandom::new()
        .fill(&mut bytes)
        .map_err(|_| "the system has no random numbers")?;
    Ok(bytes)
}

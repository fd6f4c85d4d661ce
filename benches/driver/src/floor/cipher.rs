//! The least work of TLS: one pass of AES-GCM over the bytes, in place. Decryption costs the same.
//! The clients ignore the contents.

use std::hint::black_box;

use anyhow::{Result, anyhow};
use ring::aead::{AES_256_GCM, Aad, LessSafeKey, Nonce, UnboundKey};

/// Size of a TLS record.
const RECORD_BYTES: usize = 16 << 10;

/// AES-256-GCM with a fixed key and nonce. It has the cost of encryption, but is not secure.
pub struct Cipher(LessSafeKey);

impl Cipher {
    pub fn new() -> Result<Self> {
        let key = UnboundKey::new(&AES_256_GCM, &[0; 32]).map_err(|_| anyhow!("invalid key"))?;
        Ok(Self(LessSafeKey::new(key)))
    }

    pub fn apply(&self, bytes: &mut [u8]) {
        for record in bytes.chunks_mut(RECORD_BYTES) {
            let nonce = Nonce::assume_unique_for_key([0; 12]);
            let tag = self
                .0
                .seal_in_place_separate_tag(nonce, Aad::empty(), record);
            let _ = black_box(tag);
        }
    }
}

//! Decodes the dynamic passwords of brokers, which ZooKeeper stores encrypted with
//! `password.encoder.secret` (KIP-226).

use aes::{Aes128, Aes192, Aes256};
use anyhow::{Context as _, Result, bail, ensure};
use base64::prelude::*;
use cbc::cipher::block_padding::Pkcs7;
use cbc::cipher::{BlockCipherDecrypt, BlockModeDecrypt as _, KeyInit, KeyIvInit as _};
use pbkdf2::pbkdf2_hmac;
use ring::aead::{AES_128_GCM, AES_256_GCM, Aad, LessSafeKey, Nonce, UnboundKey};

/// Limits the time that the derivation of a key can take.
const ITERATIONS_MAX: u32 = 10_000_000;

/// Returns whether the value of a dynamic setting is an encrypted password.
pub fn is_encoded(value: &str) -> bool {
    field(value, "encryptedPassword:").is_ok()
}

/// Returns the value after `prefix` in a list with commas.
pub fn field<'a>(list: &'a str, prefix: &str) -> Result<&'a str> {
    list.split(',')
        .find_map(|field| field.strip_prefix(prefix))
        .with_context(|| format!("\"{prefix}\" is missing"))
}

/// Decrypts a password. `value` is a list of fields with the ciphertext and all parameters of the
/// encryption. Returns `None` if none of the secrets fits.
pub fn decode(value: &str, secrets: &[String]) -> Result<Option<String>> {
    let encrypted = EncryptedPassword::parse(value)?;
    Ok(secrets.iter().find_map(|secret| encrypted.decrypt(secret)))
}

/// Derives a key from a secret, a salt and a number of iterations.
type DeriveKey = fn(&[u8], &[u8], u32, &mut [u8]);
/// Takes a key, an initialization vector and the ciphertext, and returns the plaintext.
type Cipher = fn(&[u8], &[u8], &[u8]) -> Option<Vec<u8>>;

/// A password with the parameters of its encryption.
struct EncryptedPassword {
    ciphertext: Vec<u8>,
    salt: Vec<u8>,
    iv: Vec<u8>,
    iterations: u32,
    key_bits: u32,
    /// Length of the plaintext in UTF-16 code units, as Java counts it.
    password_length: u32,
    derive_key: DeriveKey,
    cipher: Cipher,
}

impl EncryptedPassword {
    fn parse(value: &str) -> Result<Self> {
        let bytes = |prefix| anyhow::Ok(BASE64_STANDARD.decode(field(value, prefix)?)?);
        let number = |prefix| anyhow::Ok(field(value, prefix)?.parse::<u32>()?);

        let ciphertext = bytes("encryptedPassword:")?;
        let salt = bytes("salt:")?;
        let iv = bytes("initializationVector:")?;
        let iterations = number("iterations:")?;
        let key_bits = number("keyLength:")?;
        let password_length = number("passwordLength:")?;
        ensure!(iterations <= ITERATIONS_MAX, "too many iterations");

        Ok(Self {
            ciphertext,
            salt,
            iv,
            iterations,
            key_bits,
            password_length,
            derive_key: key_derivation_named(field(value, "keyFactoryAlgorithm:")?)?,
            cipher: cipher_named(field(value, "cipherAlgorithm:")?, key_bits)?,
        })
    }

    /// Returns `None` if the password was encrypted with another secret.
    fn decrypt(&self, secret: &str) -> Option<String> {
        let mut key = vec![0; self.key_bits as usize / 8];
        (self.derive_key)(secret.as_bytes(), &self.salt, self.iterations, &mut key);
        let plaintext = (self.cipher)(&key, &self.iv, &self.ciphertext)?;
        let password = String::from_utf8(plaintext).ok()?;

        // CBC has no authentication, so a wrong key can give a valid padding. The length is a
        // second check.
        let has_expected_length = password.encode_utf16().count() == self.password_length as usize;
        has_expected_length.then_some(password)
    }
}

fn key_derivation_named(algorithm: &str) -> Result<DeriveKey> {
    let derive_key: DeriveKey = match algorithm.to_uppercase().as_str() {
        "PBKDF2WITHHMACSHA1" => pbkdf2_hmac::<sha1::Sha1>,
        "PBKDF2WITHHMACSHA256" => pbkdf2_hmac::<sha2::Sha256>,
        "PBKDF2WITHHMACSHA512" => pbkdf2_hmac::<sha2::Sha512>,
        other => bail!("{other} is not supported; move the setting into server.properties"),
    };
    Ok(derive_key)
}

fn cipher_named(algorithm: &str, key_bits: u32) -> Result<Cipher> {
    let cipher: Cipher = match (algorithm.to_uppercase().as_str(), key_bits) {
        ("AES/CBC/PKCS5PADDING", 128) => cbc::<Aes128>,
        ("AES/CBC/PKCS5PADDING", 192) => cbc::<Aes192>,
        ("AES/CBC/PKCS5PADDING", 256) => cbc::<Aes256>,
        ("AES/GCM/NOPADDING", 128 | 256) => gcm,
        (other, _) => {
            bail!(
                "{other} with {key_bits} bits is not supported; move the setting into \
                 server.properties"
            )
        }
    };
    Ok(cipher)
}

/// Decrypts AES-CBC. Returns `None` if the padding is invalid, as it usually is with a wrong key.
/// Java calls the PKCS #7 padding `PKCS5Padding`.
fn cbc<C: KeyInit + BlockCipherDecrypt>(
    key: &[u8],
    iv: &[u8],
    encrypted: &[u8],
) -> Option<Vec<u8>> {
    let decryptor = cbc::Decryptor::<C>::new_from_slices(key, iv).ok()?;
    decryptor.decrypt_padded_vec::<Pkcs7>(encrypted).ok()
}

/// Decrypts AES-GCM. Returns `None` if the authentication fails, as it does with a wrong key.
fn gcm(key: &[u8], iv: &[u8], encrypted: &[u8]) -> Option<Vec<u8>> {
    // Each algorithm accepts only keys of its own length.
    let key = UnboundKey::new(&AES_128_GCM, key)
        .or_else(|_| UnboundKey::new(&AES_256_GCM, key))
        .ok()?;
    let nonce = Nonce::try_assume_unique_for_key(iv).ok()?;

    let mut buffer = encrypted.to_vec();
    let plaintext = LessSafeKey::new(key)
        .open_in_place(nonce, Aad::empty(), &mut buffer)
        .ok()?;
    Some(plaintext.to_vec())
}

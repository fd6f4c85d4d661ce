//! Password-based encryption of private keys and PKCS #12 stores: PBES2 (RFC 8018), and the older
//! methods of RFC 7292.
//!
//! Encrypted data comes with a description of its algorithm in DER: an object identifier, such as
//! the constants below, and parameters such as the salt. *PBES2* combines any key derivation
//! function with any cipher. Each of the older methods has a fixed cipher, and derives its key with
//! `derive_key`.

use aes::{Aes128, Aes192, Aes256};
use cbc::Decryptor;
use cbc::cipher::block_padding::Pkcs7;
use cbc::cipher::{BlockCipherDecrypt, BlockModeDecrypt, KeyInit, KeyIvInit};
use des::{TdesEde2, TdesEde3};
use pbkdf2::pbkdf2_hmac;
use rc2::Rc2;
use sha1::Sha1;
use sha1::digest::Digest;
use sha1::digest::block_api::BlockSizeUser;
use sha2::{Sha224, Sha256, Sha384, Sha512, Sha512_224, Sha512_256};

use super::asn1::{Element, SEQUENCE, elements, fields, object_identifier};
use super::jks::utf16;
use super::store::StoreError;

/// Limits the time that a damaged store can take. Java has the same limit.
const MAX_ITERATIONS: u32 = 5_000_000;

/// scrypt uses 128 bytes of memory per block, so this is 1 GiB.
const MAX_SCRYPT_BLOCKS: u32 = 1 << 23;

// Encryption schemes.
const PBES2: &str = "1.2.840.113549.1.5.13";
const PBE_SHA1_TDES_3KEY: &str = "1.2.840.113549.1.12.1.3";
const PBE_SHA1_TDES_2KEY: &str = "1.2.840.113549.1.12.1.4";
const PBE_SHA1_RC2_128: &str = "1.2.840.113549.1.12.1.5";
const PBE_SHA1_RC2_40: &str = "1.2.840.113549.1.12.1.6";

// Ciphers of PBES2.
const TDES_CBC: &str = "1.2.840.113549.3.7";
const AES128_CBC: &str = "2.16.840.1.101.3.4.1.2";
const AES192_CBC: &str = "2.16.840.1.101.3.4.1.22";
const AES256_CBC: &str = "2.16.840.1.101.3.4.1.42";

// Key derivation functions of PBES2.
const PBKDF2: &str = "1.2.840.113549.1.5.12";
const SCRYPT: &str = "1.3.6.1.4.1.11591.4.11";

// Pseudorandom functions of PBKDF2.
const HMAC_SHA1: &str = "1.2.840.113549.2.7";
const HMAC_SHA224: &str = "1.2.840.113549.2.8";
const HMAC_SHA256: &str = "1.2.840.113549.2.9";
const HMAC_SHA384: &str = "1.2.840.113549.2.10";
const HMAC_SHA512: &str = "1.2.840.113549.2.11";
const HMAC_SHA512_224: &str = "1.2.840.113549.2.12";
const HMAC_SHA512_256: &str = "1.2.840.113549.2.13";

/// Block size of Triple DES and RC2.
const LEGACY_BLOCK_BYTES: usize = 8;

/// Purpose of a derived key (RFC 7292, appendix B.3).
#[derive(Clone, Copy)]
pub enum Purpose {
    Encryption = 1,
    InitializationVector = 2,
    Authentication = 3,
}

/// A password in the encodings of PBES2 and RFC 7292.
pub struct Password<'a> {
    text: &'a str,
    /// UTF-16 with a final zero.
    pub utf16: Vec<u8>,
}

impl<'a> Password<'a> {
    pub fn new(text: &'a str) -> Self {
        let utf16 = [utf16(text), vec![0, 0]].concat();
        Self { text, utf16 }
    }

    /// Returns OpenSSL's encoding of a missing password. Unlike an empty one, it has no final zero.
    pub fn missing() -> Self {
        let utf16 = Vec::new();
        Self { text: "", utf16 }
    }
}

/// Decrypts data. The algorithm contains an identifier and parameters.
pub fn decrypt(
    algorithm: Element<'_>,
    data: Element<'_>,
    password: &Password<'_>,
) -> Result<Vec<u8>, StoreError> {
    let [kind, parameters] = fields(algorithm.content)?;

    // The numbers are the key sizes in bytes.
    match object_identifier(kind.content)?.as_str() {
        PBES2 => decrypt_pbes2(parameters, data, password),
        PBE_SHA1_TDES_3KEY => decrypt_legacy::<TdesEde3>(24, parameters, data, password),
        PBE_SHA1_TDES_2KEY => decrypt_legacy::<TdesEde2>(16, parameters, data, password),
        PBE_SHA1_RC2_128 => decrypt_legacy::<Rc2>(16, parameters, data, password),
        PBE_SHA1_RC2_40 => decrypt_legacy::<Rc2>(5, parameters, data, password),
        other => Err(unsupported(other)),
    }
}

/// Decrypts a private key. `info` contains the algorithm and the data. A key can have another
/// password than its store, so a wrong one is reported as `StoreError::KeyPassword`.
pub fn decrypt_key(info: Element<'_>, password: &Password<'_>) -> Result<Vec<u8>, StoreError> {
    let [algorithm, data] = fields(info.content)?;
    decrypt(algorithm, data, password).map_err(|error| match error {
        StoreError::Password => StoreError::KeyPassword,
        other => other,
    })
}

fn unsupported(algorithm: &str) -> StoreError {
    StoreError::Unsupported(algorithm.to_owned())
}

/// Decrypts data with PBES2, whose parameters name a key derivation function and a cipher.
fn decrypt_pbes2(
    parameters: Element<'_>,
    data: Element<'_>,
    password: &Password<'_>,
) -> Result<Vec<u8>, StoreError> {
    let [derivation, cipher] = fields(parameters.content)?;
    let [kind, iv] = fields(cipher.content)?;
    let iv = iv.content;
    let key = |len| derive_pbes2_key(derivation, password.text.as_bytes(), len);

    match object_identifier(kind.content)?.as_str() {
        TDES_CBC => decrypt_cbc::<TdesEde3>(&key(24)?, iv, data),
        AES128_CBC => decrypt_cbc::<Aes128>(&key(16)?, iv, data),
        AES192_CBC => decrypt_cbc::<Aes192>(&key(24)?, iv, data),
        AES256_CBC => decrypt_cbc::<Aes256>(&key(32)?, iv, data),
        other => Err(unsupported(other)),
    }
}

fn derive_pbes2_key(
    derivation: Element<'_>,
    password: &[u8],
    len: usize,
) -> Result<Vec<u8>, StoreError> {
    let [kind, parameters] = fields(derivation.content)?;
    let mut key = vec![0; len];

    match object_identifier(kind.content)?.as_str() {
        PBKDF2 => fill_with_pbkdf2(parameters, password, &mut key)?,
        SCRYPT => fill_with_scrypt(parameters, password, &mut key).ok_or(StoreError::Damaged)?,
        other => return Err(unsupported(other)),
    }
    Ok(key)
}

fn fill_with_pbkdf2(
    parameters: Element<'_>,
    password: &[u8],
    key: &mut [u8],
) -> Result<(), StoreError> {
    let [salt, count] = fields(parameters.content)?;

    // Two optional fields follow: the key length, which is an integer, and the pseudorandom
    // function, which is a sequence. The default function is HMAC-SHA-1.
    let function = match elements(parameters.content)?.last() {
        Some(function) if function.tag == SEQUENCE => {
            let [kind] = fields(function.content)?;
            object_identifier(kind.content)?
        }
        _ => HMAC_SHA1.to_owned(),
    };

    let derive = match function.as_str() {
        HMAC_SHA1 => pbkdf2_hmac::<Sha1>,
        HMAC_SHA224 => pbkdf2_hmac::<Sha224>,
        HMAC_SHA256 => pbkdf2_hmac::<Sha256>,
        HMAC_SHA384 => pbkdf2_hmac::<Sha384>,
        HMAC_SHA512 => pbkdf2_hmac::<Sha512>,
        HMAC_SHA512_224 => pbkdf2_hmac::<Sha512_224>,
        HMAC_SHA512_256 => pbkdf2_hmac::<Sha512_256>,
        other => return Err(unsupported(other)),
    };
    derive(password, salt.content, iterations(count)?, key);
    Ok(())
}

/// Returns `None` if the parameters are invalid or too expensive.
fn fill_with_scrypt(parameters: Element<'_>, password: &[u8], key: &mut [u8]) -> Option<()> {
    let [salt, cost, block_size, parallelism] = fields(parameters.content).ok()?;
    let cost = number(cost);
    let block_size = number(block_size);
    let parallelism = number(parallelism);

    let blocks = cost.checked_mul(block_size)?.checked_mul(parallelism)?;
    if blocks > MAX_SCRYPT_BLOCKS {
        return None;
    }

    let log_cost = u8::try_from(cost.checked_ilog2()?).ok()?;
    let parameters = scrypt::Params::new(log_cost, block_size, parallelism).ok()?;
    scrypt::scrypt(password, salt.content, &parameters, key).ok()
}

/// Decrypts data of stores created by Java before version 17 and OpenSSL before version 3.
fn decrypt_legacy<C: KeyInit + BlockCipherDecrypt>(
    key_bytes: usize,
    parameters: Element<'_>,
    data: Element<'_>,
    password: &Password<'_>,
) -> Result<Vec<u8>, StoreError> {
    let [salt, count] = fields(parameters.content)?;
    let count = iterations(count)?;
    let derive =
        |purpose, len| derive_key::<Sha1>(purpose, &password.utf16, salt.content, count, len);

    let key = derive(Purpose::Encryption, key_bytes);
    let iv = derive(Purpose::InitializationVector, LEGACY_BLOCK_BYTES);
    decrypt_cbc::<C>(&key, &iv, data)
}

/// Decrypts data. The ciphers have no authentication, so a result that is not DER indicates a wrong
/// password.
fn decrypt_cbc<C: KeyInit + BlockCipherDecrypt>(
    key: &[u8],
    iv: &[u8],
    data: Element<'_>,
) -> Result<Vec<u8>, StoreError> {
    let cipher = Decryptor::<C>::new_from_slices(key, iv).map_err(|_| StoreError::Damaged)?;
    let decrypted = cipher
        .decrypt_padded_vec::<Pkcs7>(data.content)
        .map_err(|_| StoreError::Password)?;

    // One of 256 wrong passwords results in valid padding. A correct result, whether a key or a
    // group of PKCS #12 entries, is a single DER sequence.
    match elements(&decrypted).as_deref() {
        Ok([only]) if only.tag == SEQUENCE => Ok(decrypted),
        _ => Err(StoreError::Password),
    }
}

/// Decodes a number of iterations.
pub fn iterations(count: Element<'_>) -> Result<u32, StoreError> {
    let count = number(count);
    if count <= MAX_ITERATIONS {
        Ok(count)
    } else {
        Err(StoreError::Damaged)
    }
}

/// Decodes an unsigned integer. Values that are too large saturate.
fn number(integer: Element<'_>) -> u32 {
    let mut number = 0_u32;
    for digit in integer.content {
        number = number.saturating_mul(256) | u32::from(*digit);
    }
    number
}

/// Derives a key from a password (RFC 7292, appendix B.2).
pub fn derive_key<D: Digest + BlockSizeUser>(
    purpose: Purpose,
    password: &[u8],
    salt: &[u8],
    iterations: u32,
    len: usize,
) -> Vec<u8> {
    let block_bytes = D::block_size();
    // This block makes the key, the initialization vector and the authentication key differ,
    // although they have the same password and salt.
    let diversifier = vec![purpose as u8; block_bytes];
    let whole_blocks = |text: &[u8]| repeated(text, text.len().next_multiple_of(block_bytes));
    let mut input = [whole_blocks(salt), whole_blocks(password)].concat();

    let mut key = Vec::new();
    while key.len() < len {
        let mut hash = D::new()
            .chain_update(&diversifier)
            .chain_update(&input)
            .finalize();
        for _ in 1..iterations {
            hash = D::digest(&hash);
        }
        key.extend_from_slice(&hash);

        // The input of the next round depends on this hash.
        let addend = repeated(&hash, block_bytes);
        for block in input.chunks_mut(block_bytes) {
            add_plus_one(block, &addend);
        }
    }

    key.truncate(len);
    key
}

/// Repeats the bytes up to a length of `len`.
fn repeated(bytes: &[u8], len: usize) -> Vec<u8> {
    bytes.iter().copied().cycle().take(len).collect()
}

/// Adds `addend + 1` to `number` and discards an overflow. Both are big-endian and have the same
/// length.
fn add_plus_one(number: &mut [u8], addend: &[u8]) {
    let mut carry = 1;
    for (digit, added) in number.iter_mut().zip(addend).rev() {
        let sum = u16::from(*digit) + u16::from(*added) + u16::from(carry);
        [carry, *digit] = sum.to_be_bytes();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn valid_padding_does_not_prove_the_password() {
        // "not DER", encrypted with a key and an initialization vector of zeros.
        let content = &[
            0x01, 0xa2, 0xaa, 0x81, 0x4c, 0x54, 0x64, 0x5a, 0x27, 0x76, 0xbc, 0x46, 0x6a, 0xe3,
            0xf7, 0x44,
        ];
        let data = Element {
            tag: 4,
            content,
            encoded: content,
        };

        assert_eq!(
            decrypt_cbc::<Aes128>(&[0; 16], &[0; 16], data),
            Err(StoreError::Password)
        );
    }
}

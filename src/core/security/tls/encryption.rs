//! Password-based encryption of private keys and PKCS #12 stores: PBES2 (RFC 8018), and the older
//! methods of RFC 7292.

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

const PBES2: &str = "1.2.840.113549.1.5.13";
const PBKDF2: &str = "1.2.840.113549.1.5.12";
const SCRYPT: &str = "1.3.6.1.4.1.11591.4.11";
const HMAC_SHA1: &str = "1.2.840.113549.2.7";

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
    match object_identifier(kind.content)?.as_str() {
        PBES2 => decrypt_pbes2(parameters, data, password),
        "1.2.840.113549.1.12.1.3" => decrypt_legacy::<TdesEde3>(24, parameters, data, password),
        "1.2.840.113549.1.12.1.4" => decrypt_legacy::<TdesEde2>(16, parameters, data, password),
        "1.2.840.113549.1.12.1.5" => decrypt_legacy::<Rc2>(16, parameters, data, password),
        "1.2.840.113549.1.12.1.6" => decrypt_legacy::<Rc2>(5, parameters, data, password),
        other => Err(unsupported(other)),
    }
}

/// Decrypts a private key. `info` contains the algorithm and the data.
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
        "1.2.840.113549.3.7" => decrypt_cbc::<TdesEde3>(&key(24)?, iv, data),
        "2.16.840.1.101.3.4.1.2" => decrypt_cbc::<Aes128>(&key(16)?, iv, data),
        "2.16.840.1.101.3.4.1.22" => decrypt_cbc::<Aes192>(&key(24)?, iv, data),
        "2.16.840.1.101.3.4.1.42" => decrypt_cbc::<Aes256>(&key(32)?, iv, data),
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
        PBKDF2 => {
            let [salt, count] = fields(parameters.content)?;
            let function = match elements(parameters.content)?.last() {
                Some(function) if function.tag == SEQUENCE => {
                    let [kind] = fields(function.content)?;
                    object_identifier(kind.content)?
                }
                _ => HMAC_SHA1.to_owned(),
            };
            let derive = match function.as_str() {
                HMAC_SHA1 => pbkdf2_hmac::<Sha1>,
                "1.2.840.113549.2.8" => pbkdf2_hmac::<Sha224>,
                "1.2.840.113549.2.9" => pbkdf2_hmac::<Sha256>,
                "1.2.840.113549.2.10" => pbkdf2_hmac::<Sha384>,
                "1.2.840.113549.2.11" => pbkdf2_hmac::<Sha512>,
                "1.2.840.113549.2.12" => pbkdf2_hmac::<Sha512_224>,
                "1.2.840.113549.2.13" => pbkdf2_hmac::<Sha512_256>,
                other => return Err(unsupported(other)),
            };
            derive(password, salt.content, iterations(count)?, &mut key);
        }
        SCRYPT => {
            let [salt, cost, block_size, parallelism] = fields(parameters.content)?;
            let parameters = [cost, block_size, parallelism].map(number);
            scrypt_key(password, salt.content, parameters, &mut key).ok_or(StoreError::Damaged)?;
        }
        other => return Err(unsupported(other)),
    }
    Ok(key)
}

fn scrypt_key(password: &[u8], salt: &[u8], parameters: [u32; 3], key: &mut [u8]) -> Option<()> {
    let [cost, block_size, parallelism] = parameters;
    let blocks = cost.checked_mul(block_size)?.checked_mul(parallelism)?;
    let log_cost = u8::try_from(cost.checked_ilog2()?).ok()?;
    let parameters = scrypt::Params::new(log_cost, block_size, parallelism).ok()?;
    (blocks <= MAX_SCRYPT_BLOCKS).then_some(())?;
    scrypt::scrypt(password, salt, &parameters, key).ok()
}

/// Decrypts data of stores created by Java before version 17 and OpenSSL before version 3.
fn decrypt_legacy<C: KeyInit + BlockCipherDecrypt>(
    key_len: usize,
    parameters: Element<'_>,
    data: Element<'_>,
    password: &Password<'_>,
) -> Result<Vec<u8>, StoreError> {
    let [salt, count] = fields(parameters.content)?;
    let count = iterations(count)?;
    let derive =
        |purpose, len| derive_key::<Sha1>(purpose, &password.utf16, salt.content, count, len);
    let key = derive(Purpose::Encryption, key_len);
    let iv = derive(Purpose::InitializationVector, 8);
    decrypt_cbc::<C>(&key, &iv, data)
}

fn decrypt_cbc<C: KeyInit + BlockCipherDecrypt>(
    key: &[u8],
    iv: &[u8],
    data: Element<'_>,
) -> Result<Vec<u8>, StoreError> {
    let cipher = Decryptor::<C>::new_from_slices(key, iv).map_err(|_| StoreError::Damaged)?;
    let decrypted = cipher
        .decrypt_padded_vec::<Pkcs7>(data.content)
        .map_err(|_| StoreError::Password)?;
    // One of 256 wrong passwords results in valid padding. Keys and safes are a single sequence.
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

fn number(integer: Element<'_>) -> u32 {
    let digits = integer.content.iter();
    digits.fold(0, |number, digit| {
        number.saturating_mul(256) | u32::from(*digit)
    })
}

/// Derives a key from a password (RFC 7292, appendix B.2).
pub fn derive_key<D: Digest + BlockSizeUser>(
    purpose: Purpose,
    password: &[u8],
    salt: &[u8],
    iterations: u32,
    len: usize,
) -> Vec<u8> {
    let block = D::block_size();
    let repeated =
        |text: &[u8], len: usize| -> Vec<u8> { text.iter().copied().cycle().take(len).collect() };
    let padded = |text: &[u8]| repeated(text, text.len().next_multiple_of(block));
    let mut input = [padded(salt), padded(password)].concat();
    let mut key = Vec::new();
    while key.len() < len {
        let first = D::new().chain_update(vec![purpose as u8; block]);
        let mut hash = first.chain_update(&input).finalize();
        for _ in 1..iterations {
            hash = D::digest(&hash);
        }
        key.extend_from_slice(&hash);
        // Each block of the input is a big-endian number, to which the repeated hash and 1 are
        // added.
        let addend = repeated(&hash, block);
        for number in input.chunks_mut(block) {
            let mut carry = 1;
            for (digit, added) in number.iter_mut().zip(&addend).rev() {
                [carry, *digit] =
                    (u16::from(*digit) + u16::from(*added) + u16::from(carry)).to_be_bytes();
            }
        }
    }
    key.truncate(len);
    key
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

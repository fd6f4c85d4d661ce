//! Decodes the dynamic passwords of brokers, which ZooKeeper stores encrypted with
//! `password.encoder.secret` (KIP-226).

use aes::{Aes128, Aes192, Aes256};
use anyhow::{Context as _, Result, bail, ensure};
use base64::prelude::*;
use cbc::cipher::block_padding::Pkcs7;
use cbc::cipher::{BlockCipherDecrypt, BlockModeDecrypt as _, KeyInit, KeyIvInit as _};
use pbkdf2::pbkdf2_hmac;
use ring::aead::{AES_128_GCM, AES_256_GCM, Aad, Algorithm, LessSafeKey, Nonce, UnboundKey};

const ITERATIONS_MAX: u32 = 10_000_000;

pub fn is_encoded(value: &str) -> bool {
    field(value, "encryptedPassword:").is_ok()
}

/// Returns the value after `prefix` in a list with commas.
pub fn field<'a>(list: &'a str, prefix: &str) -> Result<&'a str> {
    list.split(',')
        .find_map(|field| field.strip_prefix(prefix))
        .with_context(|| format!("\"{prefix}\" is missing"))
}

/// Returns `None` if none of the secrets fits.
pub fn decode(value: &str, secrets: &[String]) -> Result<Option<String>> {
    let bytes = |prefix| anyhow::Ok(BASE64_STANDARD.decode(field(value, prefix)?)?);
    let number = |prefix| anyhow::Ok(field(value, prefix)?.parse::<u32>()?);
    let (encrypted, salt, iv) = (
        bytes("encryptedPassword:")?,
        bytes("salt:")?,
        bytes("initializationVector:")?,
    );
    let (iterations, key_bits, length) = (
        number("iterations:")?,
        number("keyLength:")?,
        number("passwordLength:")?,
    );
    ensure!(iterations <= ITERATIONS_MAX, "too many iterations");
    let derive = match field(value, "keyFactoryAlgorithm:")?
        .to_uppercase()
        .as_str()
    {
        "PBKDF2WITHHMACSHA1" => pbkdf2_hmac::<sha1::Sha1>,
        "PBKDF2WITHHMACSHA256" => pbkdf2_hmac::<sha2::Sha256>,
        "PBKDF2WITHHMACSHA512" => pbkdf2_hmac::<sha2::Sha512>,
        other => bail!("{other} is not supported; move the setting into server.properties"),
    };
    let decrypt = match (
        field(value, "cipherAlgorithm:")?.to_uppercase().as_str(),
        key_bits,
    ) {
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
    Ok(secrets.iter().find_map(|secret| {
        let mut key = vec![0; key_bits as usize / 8];
        derive(secret.as_bytes(), &salt, iterations, &mut key);
        let text = String::from_utf8(decrypt(&key, &iv, &encrypted)?).ok()?;
        // CBC has no authentication, so a wrong key can give a valid padding.
        (text.encode_utf16().count() == length as usize).then_some(text)
    }))
}

fn cbc<C: KeyInit + BlockCipherDecrypt>(
    key: &[u8],
    iv: &[u8],
    encrypted: &[u8],
) -> Option<Vec<u8>> {
    cbc::Decryptor::<C>::new_from_slices(key, iv)
        .ok()?
        .decrypt_padded_vec::<Pkcs7>(encrypted)
        .ok()
}

fn gcm(key: &[u8], iv: &[u8], encrypted: &[u8]) -> Option<Vec<u8>> {
    let algorithms: [&Algorithm; 2] = [&AES_128_GCM, &AES_256_GCM];
    let key = LessSafeKey::new(
        algorithms
            .into_iter()
            .find_map(|algorithm| UnboundKey::new(algorithm, key).ok())?,
    );
    Some(
        key.open_in_place(
            Nonce::try_assume_unique_for_key(iv).ok()?,
            Aad::empty(),
            &mut encrypted.to_vec(),
        )
        .ok()?
        .to_vec(),
    )
}

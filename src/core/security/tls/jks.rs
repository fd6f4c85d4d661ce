//! JKS, Java's proprietary key store format: a list of entries and a digest of password and
//! content. Keys are encrypted with a digest-based stream cipher. Both are weak; this format is
//! only read.
//!
//! ```text
//! magic u32, version u32, count u32, then for each entry: tag u32, alias, time u64, and
//!   a key (1):          length u32, encrypted key, count u32, that many certificates
//!   a certificate (2):  type, length u32, bytes
//! SHA-1 of the password, "Mighty Aphrodite" and everything before
//! ```

use rustls::pki_types::CertificateDer;
use sha1::{Digest, Sha1};

use super::asn1::fields;
use super::store::{JavaEntries, JavaKeyEntry, KeyAccess, StoreError};

const MAGIC: [u8; 4] = [0xfe, 0xed, 0xfe, 0xed];
const DIGEST_BYTES: usize = 20;

// Tags of entries.
const KEY_ENTRY: u32 = 1;
const CERTIFICATE_ENTRY: u32 = 2;

pub fn is_jks(bytes: &[u8]) -> bool {
    bytes.starts_with(&MAGIC)
}

/// Reads a store. As in Java, certificates can be read without a password, but the integrity of the
/// store is then not verified.
pub(super) fn read(
    bytes: &[u8],
    password: Option<&str>,
    key_password: Option<&str>,
    access: KeyAccess,
) -> Result<JavaEntries, StoreError> {
    let mut reader = Reader(verified_content(bytes, password)?);
    reader.take(MAGIC.len())?;
    let version = reader.number()?;
    if !matches!(version, 1 | 2) {
        return Err(StoreError::Damaged);
    }
    let entry_count = reader.number()?;

    // A key without a password of its own is encrypted with that of the store.
    let key_password = key_password.or(password);
    let mut entries = JavaEntries::default();
    for _ in 0..entry_count {
        let tag = reader.number()?;
        let alias = reader.text()?;
        let _time = reader.take(size_of::<u64>())?;

        match tag {
            KEY_ENTRY => {
                let encrypted_key = reader.bytes()?;
                let chain = reader.chain(version)?;

                let pkcs8 = match (access, key_password) {
                    (KeyAccess::CertificatesOnly, _) => None,
                    (KeyAccess::Decrypt, Some(password)) => {
                        Some(decrypt_key(encrypted_key, password)?)
                    }
                    // Without any password, the entry is skipped.
                    (KeyAccess::Decrypt, None) => continue,
                };
                entries.keys.push(JavaKeyEntry {
                    alias,
                    pkcs8,
                    chain,
                });
            }
            CERTIFICATE_ENTRY => {
                let certificate = reader.certificate(version)?;
                entries.trusted.push((alias, certificate));
            }
            _ => return Err(StoreError::Damaged),
        }
    }

    Ok(entries)
}

/// Returns the store without its final digest, which is verified if there is a password.
fn verified_content<'a>(bytes: &'a [u8], password: Option<&str>) -> Result<&'a [u8], StoreError> {
    let (content, digest) = bytes
        .split_last_chunk::<DIGEST_BYTES>()
        .ok_or(StoreError::Damaged)?;

    if let Some(password) = password
        && sha1(&[&utf16(password), b"Mighty Aphrodite", content]) != *digest
    {
        return Err(StoreError::Password);
    }
    Ok(content)
}

/// Decrypts the key in an `EncryptedPrivateKeyInfo`: salt, encrypted key, digest of the key.
fn decrypt_key(encrypted: &[u8], password: &str) -> Result<Vec<u8>, StoreError> {
    let [info] = fields(encrypted)?;
    let [_algorithm, data] = fields(info.content)?;
    let (salt, rest) = data
        .content
        .split_first_chunk::<DIGEST_BYTES>()
        .ok_or(StoreError::Damaged)?;
    let (ciphertext, digest) = rest
        .split_last_chunk::<DIGEST_BYTES>()
        .ok_or(StoreError::Damaged)?;

    // Each block of the key stream is the digest of the password and the previous block.
    let password = utf16(password);
    let mut stream = *salt;
    let mut key = Vec::with_capacity(ciphertext.len());
    for block in ciphertext.chunks(DIGEST_BYTES) {
        stream = sha1(&[&password, &stream]);
        key.extend(block.iter().zip(stream).map(|(byte, mask)| byte ^ mask));
    }

    if sha1(&[&password, &key]) == *digest {
        Ok(key)
    } else {
        Err(StoreError::KeyPassword)
    }
}

fn sha1(parts: &[&[u8]]) -> [u8; DIGEST_BYTES] {
    let mut digest = Sha1::new();
    for part in parts {
        digest.update(part);
    }
    digest.finalize().into()
}

/// Encodes a password in UTF-16, as Java does.
pub fn utf16(text: &str) -> Vec<u8> {
    text.encode_utf16().flat_map(u16::to_be_bytes).collect()
}

/// The bytes of a store that are not parsed yet. Numbers are big-endian.
struct Reader<'a>(&'a [u8]);

impl<'a> Reader<'a> {
    fn take(&mut self, len: usize) -> Result<&'a [u8], StoreError> {
        let (taken, rest) = self.0.split_at_checked(len).ok_or(StoreError::Damaged)?;
        self.0 = rest;
        Ok(taken)
    }

    fn number(&mut self) -> Result<u32, StoreError> {
        let bytes = self.take(4)?.first_chunk().ok_or(StoreError::Damaged)?;
        Ok(u32::from_be_bytes(*bytes))
    }

    /// Reads a 32-bit length and that many bytes.
    fn bytes(&mut self) -> Result<&'a [u8], StoreError> {
        let len = self.number()?;
        self.take(usize::try_from(len).map_err(|_| StoreError::Damaged)?)
    }

    /// Reads a string with a 16-bit length.
    fn text(&mut self) -> Result<String, StoreError> {
        let len = self.take(2)?.first_chunk().ok_or(StoreError::Damaged)?;
        let text = self.take(usize::from(u16::from_be_bytes(*len)))?;
        Ok(String::from_utf8_lossy(text).into_owned())
    }

    fn chain(&mut self, version: u32) -> Result<Vec<CertificateDer<'static>>, StoreError> {
        let count = self.number()?;
        (0..count).map(|_| self.certificate(version)).collect()
    }

    fn certificate(&mut self, version: u32) -> Result<CertificateDer<'static>, StoreError> {
        // Only version 2 of the format names the type, which is "X.509" in practice.
        if version == 2 {
            let _certificate_type = self.text()?;
        }
        Ok(CertificateDer::from(self.bytes()?.to_vec()))
    }
}

//! Content of key stores and trust stores, independent of the format. The modules `jks`, `pkcs12`
//! and `pem` parse the formats.

use rustls::pki_types::{
    CertificateDer, PrivateKeyDer, PrivatePkcs1KeyDer, PrivatePkcs8KeyDer, PrivateSec1KeyDer,
};
use thiserror::Error;

use super::asn1::{InvalidDer, fields};
use super::encryption::{Password, decrypt_key};
use super::{jks, pem, pkcs12};

/// Reason for failing to read a store.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum StoreError {
    #[error("wrong password, or damaged store")]
    Password,
    #[error("wrong key password (ssl.key.password)")]
    KeyPassword,
    #[error("the store has no entries that can be read without ssl.truststore.password")]
    MissingPassword,
    #[error("the store is damaged or is neither JKS nor PKCS12")]
    Damaged,
    /// The object identifier of an algorithm or of a type of content.
    #[error("unsupported algorithm or content type {0}")]
    Unsupported(String),
    #[error("{0}")]
    Pem(&'static str),
}

impl From<InvalidDer> for StoreError {
    fn from(_: InvalidDer) -> Self {
        Self::Damaged
    }
}

/// A key and its certificate chain, starting with its own certificate.
#[derive(Debug)]
pub struct KeyEntry {
    pub alias: String,
    pub key: PrivateKeyDer<'static>,
    pub chain: Vec<CertificateDer<'static>>,
}

/// Whether the private keys of a store are read.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum KeyAccess {
    #[default]
    Decrypt,
    /// Encrypted keys stay unread, and their entries have only certificates.
    CertificatesOnly,
}

/// The entries of a JKS or PKCS12 file.
#[derive(Default)]
pub(super) struct JavaEntries {
    pub keys: Vec<JavaKeyEntry>,
    /// Trusted certificates with their aliases.
    pub trusted: Vec<(String, CertificateDer<'static>)>,
}

/// A [`KeyEntry`] whose key may not have been decrypted.
pub(super) struct JavaKeyEntry {
    pub alias: String,
    /// The key in PKCS #8. `None` for an encrypted key with [`KeyAccess::CertificatesOnly`].
    pub pkcs8: Option<Vec<u8>>,
    pub chain: Vec<CertificateDer<'static>>,
}

impl JavaEntries {
    pub fn is_empty(&self) -> bool {
        self.keys.is_empty() && self.trusted.is_empty()
    }
}

impl JavaKeyEntry {
    fn into_key_entry(self) -> Option<KeyEntry> {
        Some(KeyEntry {
            alias: self.alias,
            key: PrivateKeyDer::Pkcs8(PrivatePkcs8KeyDer::from(self.pkcs8?)),
            chain: self.chain,
        })
    }

    /// Returns the alias and the certificate of the key, without its issuers.
    fn into_certificate(self) -> Option<(String, CertificateDer<'static>)> {
        let certificate = self.chain.into_iter().next()?;
        Some((self.alias, certificate))
    }
}

/// Entries by alias.
#[derive(Debug, Default)]
pub struct Store {
    pub keys: Vec<KeyEntry>,
    /// Trusted certificates with their aliases.
    pub trusted: Vec<(String, CertificateDer<'static>)>,
}

impl Store {
    /// Reads JKS or PKCS12. Like Java, it detects the format from the content and ignores the
    /// configured type.
    ///
    /// Without a password, the integrity of the store is not verified, and encrypted entries are
    /// skipped. The default password of keys is that of the store.
    pub fn from_java(
        bytes: &[u8],
        password: Option<&str>,
        key_password: Option<&str>,
    ) -> Result<Self, StoreError> {
        let entries = Self::read_java(bytes, password, key_password, KeyAccess::Decrypt)?;
        let keys = entries
            .keys
            .into_iter()
            .filter_map(JavaKeyEntry::into_key_entry);

        Ok(Self {
            keys: keys.collect(),
            trusted: entries.trusted,
        })
    }

    /// Reads JKS or PKCS12 as a trust store. As in Java, the certificates of keys are trusted too.
    /// The keys are not decrypted, because they can have another password.
    pub fn trusted_from_java(bytes: &[u8], password: Option<&str>) -> Result<Self, StoreError> {
        let entries = Self::read_java(bytes, password, None, KeyAccess::CertificatesOnly)?;
        let trusted = entries
            .keys
            .into_iter()
            .filter_map(JavaKeyEntry::into_certificate)
            .chain(entries.trusted);

        Ok(Self {
            keys: Vec::new(),
            trusted: trusted.collect(),
        })
    }

    fn read_java(
        bytes: &[u8],
        password: Option<&str>,
        key_password: Option<&str>,
        access: KeyAccess,
    ) -> Result<JavaEntries, StoreError> {
        if jks::is_jks(bytes) {
            jks::read(bytes, password, key_password, access)
        } else {
            pkcs12::read(bytes, password, key_password, access)
        }
    }

    /// Reads a key and its certificates, which may be in the same text.
    pub fn from_pem(
        certificates: &str,
        key: &str,
        key_password: Option<&str>,
    ) -> Result<Self, StoreError> {
        let keys = pem::sections(key, "PRIVATE KEY")
            .ok_or(StoreError::Pem("a section of the PEM is damaged"))?;
        let [key] = <[_; 1]>::try_from(keys)
            .map_err(|_| StoreError::Pem("the PEM has to hold one private key"))?;

        // PEM has no aliases. This one is the alias that Apache Kafka gives the entry.
        let entry = KeyEntry {
            alias: "kafka".to_owned(),
            key: pem_key(key, key_password)?,
            chain: pem_certificates(certificates)?,
        };
        Ok(Self {
            keys: vec![entry],
            trusted: Vec::new(),
        })
    }

    /// Reads trusted certificates.
    pub fn trusted_from_pem(certificates: &str) -> Result<Self, StoreError> {
        let trusted = pem_certificates(certificates)?
            .into_iter()
            .enumerate()
            .map(|(index, certificate)| (format!("kafka{index}"), certificate))
            .collect();

        Ok(Self {
            keys: Vec::new(),
            trusted,
        })
    }

    /// Returns the certificate of each alias.
    pub fn certificates(&self) -> impl Iterator<Item = (&str, &CertificateDer<'static>)> {
        let of_keys = self
            .keys
            .iter()
            .filter_map(|entry| Some((entry.alias.as_str(), entry.chain.first()?)));
        let trusted = self
            .trusted
            .iter()
            .map(|(alias, certificate)| (alias.as_str(), certificate));
        of_keys.chain(trusted)
    }
}

/// Reads all certificates of a text, which must have at least one.
fn pem_certificates(text: &str) -> Result<Vec<CertificateDer<'static>>, StoreError> {
    let sections = pem::sections(text, "CERTIFICATE")
        .ok_or(StoreError::Pem("a section of the PEM is damaged"))?;
    if sections.is_empty() {
        return Err(StoreError::Pem("the PEM holds no certificate"));
    }

    let certificates = sections
        .into_iter()
        .map(|section| CertificateDer::from(section.bytes));
    Ok(certificates.collect())
}

/// Reads a private key. There must be a password exactly if the key is encrypted.
fn pem_key(
    key: pem::Section,
    password: Option<&str>,
) -> Result<PrivateKeyDer<'static>, StoreError> {
    let is_encrypted = key.label.starts_with("ENCRYPTED");

    match (is_encrypted, password) {
        (false, None) => Ok(unencrypted_pem_key(key)),
        (true, Some(password)) => decrypt_pem_key(&key, password),
        (true, None) => Err(StoreError::Pem(
            "the key is encrypted, and ssl.key.password is not given",
        )),
        (false, Some(_)) => Err(StoreError::Pem(
            "ssl.key.password is given, and the key is not encrypted PKCS8",
        )),
    }
}

/// Returns the key in the format that the label of its section announces.
fn unencrypted_pem_key(key: pem::Section) -> PrivateKeyDer<'static> {
    match key.label.as_str() {
        "RSA PRIVATE KEY" => PrivateKeyDer::Pkcs1(PrivatePkcs1KeyDer::from(key.bytes)),
        "EC PRIVATE KEY" => PrivateKeyDer::Sec1(PrivateSec1KeyDer::from(key.bytes)),
        _ => PrivateKeyDer::Pkcs8(PrivatePkcs8KeyDer::from(key.bytes)),
    }
}

fn decrypt_pem_key(
    key: &pem::Section,
    password: &str,
) -> Result<PrivateKeyDer<'static>, StoreError> {
    // The text of `StoreError::Damaged` refers to JKS and PKCS12, which would mislead here.
    const DAMAGED: StoreError = StoreError::Pem("the encrypted key is damaged");

    let [info] = fields(&key.bytes).map_err(|_| DAMAGED)?;
    match decrypt_key(info, &Password::new(password)) {
        Ok(key) => Ok(PrivateKeyDer::Pkcs8(PrivatePkcs8KeyDer::from(key))),
        Err(StoreError::Damaged) => Err(DAMAGED),
        Err(other) => Err(other),
    }
}

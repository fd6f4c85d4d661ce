//! PKCS #12 (RFC 7292), the default format of Java's key stores: groups of entries, called safes,
//! and a message authentication code. Each safe and each key can be encrypted, usually with the
//! password of the store.
//!
//! A key and its certificate usually have the same key ID. Java marks trusted certificates with an
//! attribute of its own.

use hmac::{KeyInit, Mac, SimpleHmac};
use rustls::pki_types::{CertificateDer, PrivateKeyDer, PrivatePkcs8KeyDer};
use sha1::Sha1;
use sha1::digest::Digest;
use sha1::digest::block_api::BlockSizeUser;
use sha2::{Sha224, Sha256, Sha384, Sha512, Sha512_224, Sha512_256};

use super::asn1::{Element, elements, fields, object_identifier};
use super::certificate::{EncodedCertificate, distinguished_name, text};
use super::encryption::{Password, Purpose, decrypt, decrypt_key, derive_key, iterations};
use super::store::{KeyAccess, KeyEntry, Store, StoreError};

// Types of safes.
const DATA: &str = "1.2.840.113549.1.7.1";
const ENCRYPTED_DATA: &str = "1.2.840.113549.1.7.6";
// Types of entries.
const KEY: &str = "1.2.840.113549.1.12.10.1.1";
const ENCRYPTED_KEY: &str = "1.2.840.113549.1.12.10.1.2";
const CERTIFICATE: &str = "1.2.840.113549.1.12.10.1.3";
// Attributes of entries.
const FRIENDLY_NAME: &str = "1.2.840.113549.1.9.20";
const LOCAL_KEY_ID: &str = "1.2.840.113549.1.9.21";
const TRUSTED_KEY_USAGE: &str = "2.16.840.1.113894.746875.1.1";

/// Reads a store. Without a password, encrypted entries are skipped, as in Java.
pub fn read(
    bytes: &[u8],
    password: Option<&str>,
    key_password: Option<&str>,
    access: KeyAccess,
) -> Result<Store, StoreError> {
    let key_password = key_password.or(password);
    let store = read_safes(
        bytes,
        password.map(Password::new),
        key_password.map(Password::new),
        access,
    );
    if store.is_err() && password == Some("") {
        // OpenSSL encodes a missing password without the final zeros.
        let key_password = key_password.filter(|password| !password.is_empty());
        let key_password = key_password.map_or_else(Password::missing, Password::new);
        return read_safes(bytes, Some(Password::missing()), Some(key_password), access).or(store);
    }
    let store = store?;
    if password.is_none() && store.certificates().next().is_none() {
        return Err(StoreError::MissingPassword);
    }
    Ok(store)
}

#[derive(Default)]
struct Safes {
    keys: Vec<(Attributes, Vec<u8>)>,
    certificates: Vec<Certificate>,
}

#[derive(Default)]
struct Attributes {
    alias: Option<String>,
    key_id: Option<Vec<u8>>,
    is_trusted: bool,
}

struct Certificate {
    attributes: Attributes,
    der: CertificateDer<'static>,
    subject: String,
    issuer: String,
}

fn read_safes(
    bytes: &[u8],
    password: Option<Password<'_>>,
    key_password: Option<Password<'_>>,
    access: KeyAccess,
) -> Result<Store, StoreError> {
    let [pfx] = fields(bytes)?;
    let [_version, info] = fields(pfx.content)?;
    let [_type, content] = fields(info.content)?;
    let [content] = fields(content.content)?;
    if let Some(mac) = elements(pfx.content)?.get(2)
        && let Some(password) = &password
    {
        authenticate(*mac, content.content, password)?;
    }
    let mut found = Safes::default();
    let [safes] = fields(content.content)?;
    for safe in elements(safes.content)? {
        let [kind, content] = fields(safe.content)?;
        let [content] = fields(content.content)?;
        let entries = match object_identifier(kind.content)?.as_str() {
            DATA => content.content.to_vec(),
            ENCRYPTED_DATA => {
                let Some(password) = &password else { continue };
                let [_version, encrypted] = fields(content.content)?;
                let [_type, algorithm, data] = fields(encrypted.content)?;
                decrypt(algorithm, data, password)?
            }
            other => return Err(StoreError::Unsupported(other.to_owned())),
        };
        let [entries] = fields(&entries)?;
        for entry in elements(entries.content)? {
            found.add(entry, key_password.as_ref(), access)?;
        }
    }
    Ok(found.into_store())
}

impl Safes {
    fn add(
        &mut self,
        entry: Element<'_>,
        key_password: Option<&Password<'_>>,
        access: KeyAccess,
    ) -> Result<(), StoreError> {
        let [kind, value] = fields(entry.content)?;
        let [value] = fields(value.content)?;
        let attributes = match elements(entry.content)?.get(2) {
            Some(attributes) => Attributes::read(*attributes)?,
            None => Attributes::default(),
        };
        match object_identifier(kind.content)?.as_str() {
            KEY => self.keys.push((attributes, value.encoded.to_vec())),
            ENCRYPTED_KEY if access == KeyAccess::CertificatesOnly => {
                self.keys.push((attributes, Vec::new()))
            }
            ENCRYPTED_KEY => {
                if let Some(password) = key_password {
                    self.keys.push((attributes, decrypt_key(value, password)?));
                }
            }
            CERTIFICATE => {
                let [_type, certificate] = fields(value.content)?;
                let [certificate] = fields(certificate.content)?;
                let encoded = EncodedCertificate::read(certificate.content)?;
                self.certificates.push(Certificate {
                    attributes,
                    der: CertificateDer::from(certificate.content.to_vec()),
                    subject: distinguished_name(encoded.subject)?,
                    issuer: distinguished_name(encoded.issuer)?,
                });
            }
            // Secret keys and revocation lists.
            _ => {}
        }
        Ok(())
    }

    /// Keys without a certificate and certificates that are neither trusted nor in the chain of a
    /// key are ignored.
    fn into_store(self) -> Store {
        let mut store = Store::default();
        let is_only_key = self.keys.len() == 1;
        for (attributes, key) in self.keys {
            let Some(own) = own_certificate(&attributes, is_only_key, &self.certificates) else {
                continue;
            };
            store.keys.push(KeyEntry {
                alias: attributes.alias.unwrap_or_else(|| own.subject.clone()),
                key: PrivateKeyDer::Pkcs8(PrivatePkcs8KeyDer::from(key)),
                chain: chain(own, &self.certificates),
            });
        }
        for found in self.certificates {
            if found.attributes.is_trusted {
                let alias = found.attributes.alias.unwrap_or(found.subject);
                store.trusted.push((alias, found.der));
            }
        }
        store.keys.sort_by(|a, b| a.alias.cmp(&b.alias));
        store.trusted.sort_by(|a, b| a.0.cmp(&b.0));
        store
    }
}

/// Finds the certificate of a key like Java: by key ID and alias, otherwise by key ID, otherwise by
/// alias. Keys that were created in the same millisecond have the same ID. In a store with one key,
/// the ID may be missing.
fn own_certificate<'a>(
    key: &Attributes,
    is_only_key: bool,
    all: &'a [Certificate],
) -> Option<&'a Certificate> {
    let rank = |found: &&Certificate| {
        let found = &found.attributes;
        let same_id = found.key_id == key.key_id && (is_only_key || key.key_id.is_some());
        let aliases = found.alias.as_ref().zip(key.alias.as_ref());
        let same_alias = aliases.is_some_and(|(found, key)| found.eq_ignore_ascii_case(key));
        (same_id, same_alias)
    };
    let candidates = all
        .iter()
        .filter(|found| !found.attributes.is_trusted && rank(found) != (false, false));
    // Certificates precede their issuers, so the first of several is chosen. `max_by_key` returns
    // the last.
    candidates.rev().max_by_key(rank)
}

/// Returns a certificate and those of its issuers.
fn chain<'a>(mut last: &'a Certificate, all: &'a [Certificate]) -> Vec<CertificateDer<'static>> {
    let mut chain = vec![last.der.clone()];
    // A self-signed certificate ends the chain, even if another certificate has the same name.
    while last.issuer != last.subject
        && let Some(issuer) = all.iter().find(|other| other.subject == last.issuer)
        && !chain.contains(&issuer.der)
    {
        chain.push(issuer.der.clone());
        last = issuer;
    }
    chain
}

impl Attributes {
    fn read(list: Element<'_>) -> Result<Self, StoreError> {
        let mut attributes = Self::default();
        for attribute in elements(list.content)? {
            let [kind, values] = fields(attribute.content)?;
            let Ok([value]) = fields(values.content) else {
                continue;
            };
            match object_identifier(kind.content)?.as_str() {
                FRIENDLY_NAME => attributes.alias = text(value),
                LOCAL_KEY_ID => attributes.key_id = Some(value.content.to_vec()),
                TRUSTED_KEY_USAGE => attributes.is_trusted = true,
                _ => {}
            }
        }
        Ok(attributes)
    }
}

/// Verifies the message authentication code of the store.
fn authenticate(
    mac: Element<'_>,
    content: &[u8],
    password: &Password<'_>,
) -> Result<(), StoreError> {
    let [digest, salt] = fields(mac.content)?;
    let [algorithm, expected] = fields(digest.content)?;
    let [algorithm] = fields(algorithm.content)?;
    let iterations = match elements(mac.content)?.get(2) {
        Some(count) => iterations(*count)?,
        None => 1,
    };
    let verify = match object_identifier(algorithm.content)?.as_str() {
        "1.3.14.3.2.26" => is_authentic::<Sha1>,
        "2.16.840.1.101.3.4.2.1" => is_authentic::<Sha256>,
        "2.16.840.1.101.3.4.2.2" => is_authentic::<Sha384>,
        "2.16.840.1.101.3.4.2.3" => is_authentic::<Sha512>,
        "2.16.840.1.101.3.4.2.4" => is_authentic::<Sha224>,
        "2.16.840.1.101.3.4.2.5" => is_authentic::<Sha512_224>,
        "2.16.840.1.101.3.4.2.6" => is_authentic::<Sha512_256>,
        other => return Err(StoreError::Unsupported(other.to_owned())),
    };
    if verify(
        &password.utf16,
        salt.content,
        iterations,
        content,
        expected.content,
    ) {
        Ok(())
    } else {
        Err(StoreError::Password)
    }
}

fn is_authentic<D: Digest + BlockSizeUser>(
    password: &[u8],
    salt: &[u8],
    iterations: u32,
    content: &[u8],
    expected: &[u8],
) -> bool {
    let len = <D as Digest>::output_size();
    let key = derive_key::<D>(Purpose::Authentication, password, salt, iterations, len);
    SimpleHmac::<D>::new_from_slice(&key)
        .is_ok_and(|mac| mac.chain_update(content).verify_slice(expected).is_ok())
}

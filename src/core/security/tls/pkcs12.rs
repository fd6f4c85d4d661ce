//! PKCS #12 (RFC 7292), the default format of Java's key stores: groups of entries, called safes,
//! and a message authentication code. Each safe and each key can be encrypted, usually with the
//! password of the store.
//!
//! A key and its certificate usually have the same key ID. Java marks trusted certificates with an
//! attribute of its own.
//!
//! The file is nested DER. In the code, `tagged` is a wrapper that holds just one element:
//!
//! ```text
//! store (pfx):  version, (type, tagged list of safes), optional message authentication code
//! safe:         type, tagged list of entries, which may be encrypted
//! entry:        type, tagged key or certificate, optional attributes
//! ```

use hmac::{KeyInit, Mac, SimpleHmac};
use rustls::pki_types::CertificateDer;
use sha1::Sha1;
use sha1::digest::Digest;
use sha1::digest::block_api::BlockSizeUser;
use sha2::{Sha224, Sha256, Sha384, Sha512, Sha512_224, Sha512_256};

use super::asn1::{Element, elements, fields, object_identifier};
use super::certificate::{EncodedCertificate, distinguished_name, text};
use super::encryption::{Password, Purpose, decrypt, decrypt_key, derive_key, iterations};
use super::store::{JavaEntries, JavaKeyEntry, KeyAccess, StoreError};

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

// Hash functions of the message authentication code.
const SHA1: &str = "1.3.14.3.2.26";
const SHA256: &str = "2.16.840.1.101.3.4.2.1";
const SHA384: &str = "2.16.840.1.101.3.4.2.2";
const SHA512: &str = "2.16.840.1.101.3.4.2.3";
const SHA224: &str = "2.16.840.1.101.3.4.2.4";
const SHA512_224: &str = "2.16.840.1.101.3.4.2.5";
const SHA512_256: &str = "2.16.840.1.101.3.4.2.6";

/// Reads a store. Without a password, encrypted entries are skipped, as in Java.
pub(super) fn read(
    bytes: &[u8],
    password: Option<&str>,
    key_password: Option<&str>,
    access: KeyAccess,
) -> Result<JavaEntries, StoreError> {
    let key_password = key_password.or(password);
    let first_attempt = read_store(
        bytes,
        password.map(Password::new),
        key_password.map(Password::new),
        access,
    );

    match first_attempt {
        // The certificates are usually in an encrypted safe, which was skipped. An empty store
        // would hide that the password is the problem.
        Ok(entries) if password.is_none() && entries.is_empty() => Err(StoreError::MissingPassword),
        Ok(entries) => Ok(entries),

        // An empty password has two encodings, so try the other one. If that fails too, the error
        // of the first attempt is reported.
        Err(error) if password == Some("") => {
            read_with_openssl_empty_password(bytes, key_password, access).or(Err(error))
        }
        Err(error) => Err(error),
    }
}

/// Reads a store whose password is empty in OpenSSL's encoding, which omits the final zeros.
fn read_with_openssl_empty_password(
    bytes: &[u8],
    key_password: Option<&str>,
    access: KeyAccess,
) -> Result<JavaEntries, StoreError> {
    let key_password = match key_password {
        None | Some("") => Password::missing(),
        Some(text) => Password::new(text),
    };
    read_store(bytes, Some(Password::missing()), Some(key_password), access)
}

/// The entries of all safes, before keys and certificates are matched.
#[derive(Default)]
struct Safes {
    keys: Vec<Key>,
    certificates: Vec<Certificate>,
}

/// The attributes of a key or a certificate.
#[derive(Default)]
struct Attributes {
    alias: Option<String>,
    key_id: Option<Vec<u8>>,
    is_trusted: bool,
}

struct Key {
    attributes: Attributes,
    /// `None` if the key was not decrypted, because only its certificates are needed.
    pkcs8: Option<Vec<u8>>,
}

struct Certificate {
    attributes: Attributes,
    der: CertificateDer<'static>,
    subject: String,
    issuer: String,
}

/// Reads a store with one encoding of the passwords.
fn read_store(
    bytes: &[u8],
    password: Option<Password<'_>>,
    key_password: Option<Password<'_>>,
    access: KeyAccess,
) -> Result<JavaEntries, StoreError> {
    let [pfx] = fields(bytes)?;
    let [_version, content_info] = fields(pfx.content)?;
    let [_type, tagged] = fields(content_info.content)?;
    let [octet_string] = fields(tagged.content)?;
    let encoded_safes = octet_string.content;

    // The message authentication code is an optional third field.
    if let Some(mac) = elements(pfx.content)?.get(2)
        && let Some(password) = &password
    {
        verify_mac(*mac, encoded_safes, password)?;
    }

    let mut safes = Safes::default();
    let [safe_list] = fields(encoded_safes)?;
    for safe in elements(safe_list.content)? {
        let Some(plaintext) = open_safe(safe, password.as_ref())? else {
            continue;
        };

        let [entries] = fields(&plaintext)?;
        for entry in elements(entries.content)? {
            safes.add(entry, key_password.as_ref(), access)?;
        }
    }

    Ok(safes.into_entries())
}

/// Returns the encoded entries of a safe, or `None` if they are encrypted and there is no password.
fn open_safe(
    safe: Element<'_>,
    password: Option<&Password<'_>>,
) -> Result<Option<Vec<u8>>, StoreError> {
    let [kind, tagged] = fields(safe.content)?;
    let [body] = fields(tagged.content)?;

    match object_identifier(kind.content)?.as_str() {
        DATA => Ok(Some(body.content.to_vec())),
        ENCRYPTED_DATA => {
            let Some(password) = password else {
                return Ok(None);
            };

            let [_version, encrypted] = fields(body.content)?;
            let [_type, algorithm, data] = fields(encrypted.content)?;
            Ok(Some(decrypt(algorithm, data, password)?))
        }
        other => Err(StoreError::Unsupported(other.to_owned())),
    }
}

impl Safes {
    /// Adds an entry of a safe, which RFC 7292 calls a bag.
    fn add(
        &mut self,
        entry: Element<'_>,
        key_password: Option<&Password<'_>>,
        access: KeyAccess,
    ) -> Result<(), StoreError> {
        let [kind, tagged] = fields(entry.content)?;
        let [value] = fields(tagged.content)?;
        let attributes = match elements(entry.content)?.get(2) {
            Some(attributes) => Attributes::read(*attributes)?,
            None => Attributes::default(),
        };

        match object_identifier(kind.content)?.as_str() {
            KEY => {
                let pkcs8 = Some(value.encoded.to_vec());
                self.keys.push(Key { attributes, pkcs8 });
            }
            ENCRYPTED_KEY => {
                let pkcs8 = match (access, key_password) {
                    (KeyAccess::CertificatesOnly, _) => None,
                    (KeyAccess::Decrypt, Some(password)) => Some(decrypt_key(value, password)?),
                    // Without any password, the entry is skipped.
                    (KeyAccess::Decrypt, None) => return Ok(()),
                };
                self.keys.push(Key { attributes, pkcs8 });
            }
            CERTIFICATE => {
                let certificate = Certificate::read(value, attributes)?;
                self.certificates.push(certificate);
            }
            // Secret keys and revocation lists.
            _ => {}
        }
        Ok(())
    }

    /// Keys without a certificate and certificates that are neither trusted nor in the chain of a
    /// key are ignored.
    fn into_entries(self) -> JavaEntries {
        let mut entries = JavaEntries::default();

        let is_only_key = self.keys.len() == 1;
        for Key { attributes, pkcs8 } in self.keys {
            let Some(certificate) =
                certificate_of_key(&attributes, is_only_key, &self.certificates)
            else {
                continue;
            };
            entries.keys.push(JavaKeyEntry {
                alias: attributes
                    .alias
                    .unwrap_or_else(|| certificate.subject.clone()),
                pkcs8,
                chain: chain(certificate, &self.certificates),
            });
        }

        for certificate in self.certificates {
            if certificate.attributes.is_trusted {
                let alias = certificate.attributes.alias.unwrap_or(certificate.subject);
                entries.trusted.push((alias, certificate.der));
            }
        }

        entries.keys.sort_by(|a, b| a.alias.cmp(&b.alias));
        entries.trusted.sort_by(|(a, _), (b, _)| a.cmp(b));
        entries
    }
}

impl Certificate {
    /// Reads the value of a certificate entry.
    fn read(value: Element<'_>, attributes: Attributes) -> Result<Self, StoreError> {
        let [_type, tagged] = fields(value.content)?;
        let [octets] = fields(tagged.content)?;
        let encoded = EncodedCertificate::read(octets.content)?;

        Ok(Self {
            attributes,
            der: CertificateDer::from(octets.content.to_vec()),
            subject: distinguished_name(encoded.subject)?,
            issuer: distinguished_name(encoded.issuer)?,
        })
    }
}

/// Finds the certificate of a key like Java: by key ID and alias, otherwise by key ID, otherwise by
/// alias.
///
/// The ID alone can be ambiguous, because keys that were created in the same millisecond have the
/// same ID.
fn certificate_of_key<'a>(
    key: &Attributes,
    is_only_key: bool,
    certificates: &'a [Certificate],
) -> Option<&'a Certificate> {
    let mut match_by_id = None;
    let mut match_by_alias = None;

    // Several certificates of one chain can match, for example if none has an ID. A certificate
    // precedes its issuers in the store, so the first match of each kind belongs to the key.
    for certificate in certificates {
        let candidate = &certificate.attributes;
        if candidate.is_trusted {
            continue;
        }

        let has_same_id = match (&candidate.key_id, &key.key_id) {
            (Some(id), Some(key_id)) => id == key_id,
            // A store with one key needs no IDs.
            (None, None) => is_only_key,
            _ => false,
        };
        let has_same_alias = match (&candidate.alias, &key.alias) {
            (Some(alias), Some(key_alias)) => alias.eq_ignore_ascii_case(key_alias),
            _ => false,
        };

        if has_same_id && has_same_alias {
            return Some(certificate);
        }
        if has_same_id && match_by_id.is_none() {
            match_by_id = Some(certificate);
        }
        if has_same_alias && match_by_alias.is_none() {
            match_by_alias = Some(certificate);
        }
    }

    match_by_id.or(match_by_alias)
}

/// Returns the chain from `first` through its issuers. It ends where an issuer is missing or would
/// be repeated.
fn chain(first: &Certificate, certificates: &[Certificate]) -> Vec<CertificateDer<'static>> {
    let mut chain = vec![first.der.clone()];
    let mut last = first;

    // A self-signed certificate ends the chain, even if another certificate has the same name.
    while last.issuer != last.subject
        && let Some(issuer) = certificates
            .iter()
            .find(|other| other.subject == last.issuer)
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
            // An attribute has a set of values, of which only the first is used. The set may be
            // empty.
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
fn verify_mac(mac: Element<'_>, content: &[u8], password: &Password<'_>) -> Result<(), StoreError> {
    let [digest, salt] = fields(mac.content)?;
    let [algorithm, expected] = fields(digest.content)?;
    let [algorithm_id] = fields(algorithm.content)?;
    // The number of iterations is an optional third field, with a default of 1.
    let iteration_count = match elements(mac.content)?.get(2) {
        Some(count) => iterations(*count)?,
        None => 1,
    };

    let verify = match object_identifier(algorithm_id.content)?.as_str() {
        SHA1 => is_authentic::<Sha1>,
        SHA256 => is_authentic::<Sha256>,
        SHA384 => is_authentic::<Sha384>,
        SHA512 => is_authentic::<Sha512>,
        SHA224 => is_authentic::<Sha224>,
        SHA512_224 => is_authentic::<Sha512_224>,
        SHA512_256 => is_authentic::<Sha512_256>,
        other => return Err(StoreError::Unsupported(other.to_owned())),
    };

    let is_valid = verify(
        &password.utf16,
        salt.content,
        iteration_count,
        content,
        expected.content,
    );
    if is_valid {
        Ok(())
    } else {
        Err(StoreError::Password)
    }
}

/// Returns whether `expected` is the HMAC of the content, with a key derived from the password.
fn is_authentic<D: Digest + BlockSizeUser>(
    password: &[u8],
    salt: &[u8],
    iterations: u32,
    content: &[u8],
    expected: &[u8],
) -> bool {
    let len = <D as Digest>::output_size();
    let key = derive_key::<D>(Purpose::Authentication, password, salt, iterations, len);

    match SimpleHmac::<D>::new_from_slice(&key) {
        Ok(mac) => mac.chain_update(content).verify_slice(expected).is_ok(),
        Err(_) => false,
    }
}

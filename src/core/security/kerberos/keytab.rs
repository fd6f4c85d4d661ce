//! Keytab files, which contain the secret keys of Kerberos principals. A principal has one key for
//! each encryption type, and each change of its keys increases their *key version*.
//!
//! Only version 2 of the format is read, as written by `ktadd` and `ktutil`: the bytes `05 02`,
//! then entries that start with their length. A negative length marks a deleted entry. All numbers
//! are big-endian.
//!
//! ```text
//! principal:  u16 number of components | realm | components... | u32 name type
//! key:        u32 time | u8 version | u16 encryption type | key | u32 version (optional)
//! ```
//!
//! Strings and keys have a preceding u16 length.

use thiserror::Error;

use super::Principal;
use super::cipher::{self, Cipher, Key};

/// The first bytes of a keytab of version 2.
const MAGIC: [u8; 2] = [5, 2];

/// Keys of a service principal. The type does not implement `Debug`, so the keys cannot be logged.
#[derive(Clone)]
pub struct Keytab {
    /// Keys with their key version numbers, in the order of the file.
    keys: Vec<(u32, Key)>,
    /// Numbers of the encryption types that clients may use. `None` if all are permitted.
    permitted: Option<Vec<i32>>,
}

/// Reason why a file contains no keys of a principal.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum KeytabError {
    #[error("not a keytab of version 2, or damaged")]
    Damaged,
    #[error("no key for {principal}, only for [{}]", .listed.join(", "))]
    Missing {
        principal: String,
        listed: Vec<String>,
    },
    #[error(
        "the keys for {principal} have insecure types ({}); create the keytab with AES keys",
        .ciphers.join(", ")
    )]
    Insecure {
        principal: String,
        ciphers: Vec<String>,
    },
}

/// An entry of the file. Its encryption type may be unsupported.
struct Entry {
    principal: Principal,
    version: u32,
    cipher_number: i32,
    key: Vec<u8>,
}

impl Entry {
    /// Returns the key version number and the key, or `None` if the key cannot be used.
    fn usable_key(&self) -> Option<(u32, Key)> {
        let cipher = Cipher::from_number(self.cipher_number)?;
        let key = Key::new(cipher, &self.key)?;
        Some((self.version, key))
    }
}

impl Keytab {
    /// Reads the keys of `principal`.
    pub fn parse(file: &[u8], principal: &str) -> Result<Self, KeytabError> {
        let entries = parse_entries(file).ok_or(KeytabError::Damaged)?;

        let matching: Vec<&Entry> = entries
            .iter()
            .filter(|entry| entry.principal.name() == principal)
            .collect();
        if matching.is_empty() {
            let principals = entries.iter().map(|entry| entry.principal.to_string());
            return Err(KeytabError::Missing {
                principal: principal.to_owned(),
                listed: sorted_unique(principals),
            });
        }

        let keys: Vec<(u32, Key)> = matching
            .iter()
            .filter_map(|entry| entry.usable_key())
            .collect();
        if keys.is_empty() {
            let ciphers = matching
                .iter()
                .map(|entry| cipher::name(entry.cipher_number));
            return Err(KeytabError::Insecure {
                principal: principal.to_owned(),
                ciphers: sorted_unique(ciphers),
            });
        }

        Ok(Self {
            keys,
            permitted: None,
        })
    }

    /// Limits the encryption types of tickets and sessions, as `permitted_enctypes` in `krb5.conf`
    /// does.
    pub fn permitting(self, permitted: Option<Vec<i32>>) -> Self {
        Self { permitted, ..self }
    }

    pub(super) fn permits(&self, cipher_number: i32) -> bool {
        self.permitted
            .as_ref()
            .is_none_or(|numbers| numbers.contains(&cipher_number))
    }

    /// Returns the keys of this encryption type, starting with the requested key version. Other
    /// versions follow, because some key distribution centers store only eight bits of the version.
    pub fn keys(&self, cipher: Cipher, version: Option<i64>) -> impl Iterator<Item = &Key> {
        let is_requested =
            move |stored: u32| version.is_none_or(|version| version == i64::from(stored));
        let of_cipher = self
            .keys
            .iter()
            .filter(move |(_, key)| key.cipher() == cipher);

        let requested = of_cipher
            .clone()
            .filter(move |(stored, _)| is_requested(*stored));
        let others = of_cipher.filter(move |(stored, _)| !is_requested(*stored));
        requested.chain(others).map(|(_, key)| key)
    }

    /// Returns the keys of the latest version in the order of the file.
    pub fn newest(&self) -> Vec<&Key> {
        let newest = self.keys.iter().map(|(version, _)| *version).max();

        self.keys
            .iter()
            .filter(|(version, _)| Some(*version) == newest)
            .map(|(_, key)| key)
            .collect()
    }
}

fn sorted_unique(names: impl Iterator<Item = String>) -> Vec<String> {
    let mut names: Vec<String> = names.collect();
    names.sort_unstable();
    names.dedup();
    names
}

/// Returns the entries of all principals, or `None` if the file is damaged.
fn parse_entries(file: &[u8]) -> Option<Vec<Entry>> {
    let mut reader = Reader(file.strip_prefix(&MAGIC)?);
    let mut entries = Vec::new();

    while !reader.is_empty() {
        let len = i32::from_be_bytes(reader.array()?);
        // Some keytab files are padded with zeros, so a length of zero marks the end of the
        // entries.
        if len == 0 {
            break;
        }

        let entry = reader.take(usize::try_from(len.unsigned_abs()).ok()?)?;
        let is_deleted = len < 0;
        if !is_deleted {
            entries.push(Reader(entry).entry()?);
        }
    }

    Some(entries)
}

/// The bytes of a keytab or of one entry that are not parsed yet.
struct Reader<'a>(&'a [u8]);

impl<'a> Reader<'a> {
    fn entry(&mut self) -> Option<Entry> {
        let part_count = u16::from_be_bytes(self.array()?);
        let realm = self.text()?;
        let parts = (0..part_count)
            .map(|_| self.text())
            .collect::<Option<_>>()?;
        let _name_type: [u8; 4] = self.array()?;
        let _time: [u8; 4] = self.array()?;

        let [short_version] = self.array()?;
        let cipher_number = u16::from_be_bytes(self.array()?);
        let key = self.bytes()?.to_vec();

        // The optional 32-bit version replaces the 8-bit one, unless it is zero.
        let version = match self.array().map(u32::from_be_bytes) {
            None | Some(0) => u32::from(short_version),
            Some(version) => version,
        };

        Some(Entry {
            principal: Principal { parts, realm },
            version,
            cipher_number: i32::from(cipher_number),
            key,
        })
    }

    fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    fn array<const N: usize>(&mut self) -> Option<[u8; N]> {
        let (array, rest) = self.0.split_first_chunk()?;
        self.0 = rest;
        Some(*array)
    }

    fn take(&mut self, len: usize) -> Option<&'a [u8]> {
        let (bytes, rest) = self.0.split_at_checked(len)?;
        self.0 = rest;
        Some(bytes)
    }

    /// Reads a length and that many bytes.
    fn bytes(&mut self) -> Option<&'a [u8]> {
        let len = u16::from_be_bytes(self.array()?);
        self.take(usize::from(len))
    }

    fn text(&mut self) -> Option<String> {
        str::from_utf8(self.bytes()?).ok().map(str::to_owned)
    }
}

#[cfg(test)]
pub mod tests {
    use proptest::prelude::*;

    use super::*;

    /// Returns a keytab entry as `ktutil` writes it.
    pub fn entry(name: &str, version: u32, kind: u16, key: &[u8]) -> Vec<u8> {
        let (parts, realm) = name.split_once('@').unwrap();
        let parts: Vec<&str> = parts.split('/').collect();
        let counted = |bytes: &[u8]| [&(bytes.len() as u16).to_be_bytes(), bytes].concat();

        let mut entry = (parts.len() as u16).to_be_bytes().to_vec();
        entry.extend(counted(realm.as_bytes()));
        entry.extend(parts.iter().flat_map(|part| counted(part.as_bytes())));
        entry.extend([0, 0, 0, 1, 0, 0, 0, 0, version as u8]);
        entry.extend(kind.to_be_bytes());
        entry.extend(counted(key));
        entry.extend(version.to_be_bytes());

        [&(entry.len() as i32).to_be_bytes()[..], &entry].concat()
    }

    #[test]
    fn a_service_has_its_own_keys() {
        let hole = [&(-3i32).to_be_bytes()[..], &[1, 2, 3]].concat();
        let file = [
            vec![5, 2],
            entry("kafka/a@R", 300, 18, &[1; 32]),
            hole,
            entry("kafka/a@R", 301, 18, &[2; 32]),
            entry("kafka/a@R", 301, 17, &[3; 16]),
            entry("http/a@R", 1, 18, &[4; 32]),
            entry("old/a@R", 1, 23, &[5; 16]),
            entry("old/a@R", 1, 3, &[6; 8]),
        ]
        .concat();

        let keys = |principal: &str, cipher, version| {
            let keytab = Keytab::parse(&file, principal).map_err(|error| error.to_string())?;
            let keys = keytab.keys(cipher, version).map(|key| key.bytes()[0]);
            Ok::<Vec<u8>, String>(keys.collect())
        };

        assert_eq!(keys("kafka/a@R", Cipher::Aes256Sha1, None).unwrap(), [1, 2]);
        assert_eq!(
            keys("kafka/a@R", Cipher::Aes256Sha1, Some(301)).unwrap(),
            [2, 1]
        );
        assert_eq!(keys("kafka/a@R", Cipher::Aes128Sha1, Some(9)).unwrap(), [3]);

        let missing = keys("kafka/b@R", Cipher::Aes256Sha1, None).unwrap_err();
        assert!(
            missing.contains("only for [http/a@R, kafka/a@R, old/a@R]"),
            "{missing}"
        );

        let unsafe_keys = keys("old/a@R", Cipher::Aes256Sha1, None).unwrap_err();
        assert!(unsafe_keys.contains("(arcfour-hmac, des)"), "{unsafe_keys}");

        for cut in [1, 3, 20, file.len() - 1] {
            let damaged = Keytab::parse(&file[..cut], "kafka/a@R").err();
            assert_eq!(damaged, Some(KeytabError::Damaged), "{cut}");
        }
    }

    proptest! {
        #[test]
        fn any_file_is_read_or_refused(rest in prop::collection::vec(any::<u8>(), 0..100)) {
            let _ = Keytab::parse(&[&[5, 2, 0, 0, 0], &rest[..]].concat(), "@");
        }
    }
}

//! Keytab files, version 2, as written by `ktadd` and `ktutil`: the bytes `05 02`, then entries
//! that start with their length. A negative length marks a deleted entry. All numbers are
//! big-endian.
//!
//! ```text
//! u16 number of components | realm | components... | u32 name type | u32 time | u8 version | u16 encryption type | key | u32 version (optional)
//! ```
//! Strings and keys have a preceding u16 length.

use thiserror::Error;

use super::Principal;
use super::cipher::{self, Cipher, Key};

/// Keys of a service principal. The type does not implement `Debug`, so the keys cannot be logged.
#[derive(Clone)]
pub struct Keytab {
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
    #[error("the keys for {principal} have insecure types ({}); create the keytab with AES keys", .ciphers.join(", "))]
    Insecure {
        principal: String,
        ciphers: Vec<String>,
    },
}

struct Entry {
    principal: Principal,
    version: u32,
    kind: i32,
    key: Vec<u8>,
}

impl Keytab {
    /// Reads the keys of `principal`.
    pub fn parse(file: &[u8], principal: &str) -> Result<Self, KeytabError> {
        let entries = entries(file).ok_or(KeytabError::Damaged)?;
        let is_ours = |entry: &&Entry| entry.principal.name() == principal;
        let ours: Vec<&Entry> = entries.iter().filter(is_ours).collect();
        let usable = |entry: &&Entry| {
            let key = Key::new(Cipher::from_number(entry.kind)?, &entry.key)?;
            Some((entry.version, key))
        };
        let keys: Vec<(u32, Key)> = ours.iter().filter_map(usable).collect();
        if !keys.is_empty() {
            return Ok(Self {
                keys,
                permitted: None,
            });
        }
        let listed = |mut names: Vec<String>| {
            names.sort_unstable();
            names.dedup();
            names
        };
        let principal = principal.to_owned();
        Err(if ours.is_empty() {
            KeytabError::Missing {
                principal,
                listed: listed(
                    entries
                        .iter()
                        .map(|entry| entry.principal.to_string())
                        .collect(),
                ),
            }
        } else {
            KeytabError::Insecure {
                principal,
                ciphers: listed(ours.iter().map(|entry| cipher::name(entry.kind)).collect()),
            }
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
        let is_named = move |of: u32| version.is_none_or(|version| version == i64::from(of));
        let keys = move |named: bool| {
            let keys = self.keys.iter();
            keys.filter(move |(of, key)| key.cipher() == cipher && is_named(*of) == named)
        };
        keys(true).chain(keys(false)).map(|(_, key)| key)
    }
}

impl Keytab {
    /// Returns the keys of the latest version in the order of the file.
    pub fn newest(&self) -> Vec<&Key> {
        let newest = self.keys.iter().map(|(version, _)| *version).max();
        let keys = self
            .keys
            .iter()
            .filter(|(version, _)| Some(*version) == newest);
        keys.map(|(_, key)| key).collect()
    }
}

fn entries(file: &[u8]) -> Option<Vec<Entry>> {
    let mut rest = file.strip_prefix(&[5, 2])?;
    let mut entries = Vec::new();
    while !rest.is_empty() {
        let (bytes, behind) = rest.split_first_chunk()?;
        let bytes = i32::from_be_bytes(*bytes);
        let (entry, behind) =
            behind.split_at_checked(usize::try_from(bytes.unsigned_abs()).ok()?)?;
        rest = behind;
        match bytes {
            // Some keytab files are padded with zeros, so a length of zero marks the end of the
            // entries.
            0 => break,
            1.. => entries.push(Fields(entry).entry()?),
            _ => {}
        }
    }
    Some(entries)
}

/// The bytes of a keytab entry that are not parsed yet.
struct Fields<'a>(&'a [u8]);

impl<'a> Fields<'a> {
    fn entry(&mut self) -> Option<Entry> {
        let parts = u16::from_be_bytes(self.number()?);
        let realm = self.text()?;
        let parts: Option<Vec<String>> = (0..parts).map(|_| self.text()).collect();
        let _kind_of_name: [u8; 4] = self.number()?;
        let _time: [u8; 4] = self.number()?;
        let [short_version] = self.number()?;
        let kind = u16::from_be_bytes(self.number()?);
        let key = self.bytes()?.to_vec();
        let version = self
            .number()
            .map(u32::from_be_bytes)
            .filter(|version| *version > 0);
        Some(Entry {
            principal: Principal {
                parts: parts?,
                realm,
            },
            version: version.unwrap_or(u32::from(short_version)),
            kind: i32::from(kind),
            key,
        })
    }

    fn number<const N: usize>(&mut self) -> Option<[u8; N]> {
        let (number, rest) = self.0.split_first_chunk()?;
        self.0 = rest;
        Some(*number)
    }

    fn bytes(&mut self) -> Option<&'a [u8]> {
        let len = u16::from_be_bytes(self.number()?);
        let (bytes, rest) = self.0.split_at_checked(usize::from(len))?;
        self.0 = rest;
        Some(bytes)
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

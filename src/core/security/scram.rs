//! SCRAM credentials (RFC 5802) and their text form for `format --add-scram`.
//!
//! Only keys derived from the password are stored. The password cannot be computed from them:
//!
//! ```text
//! salted password = Hi(password, salt, iterations)
//! client key      = HMAC(salted password, "Client Key")
//! stored key      = H(client key)                          stored
//! server key      = HMAC(salted password, "Server Key")    stored
//! ```

use base64::engine::{DecodePaddingMode, GeneralPurpose, GeneralPurposeConfig};
use base64::{Engine as _, alphabet};
use hmac::{Hmac, KeyInit, Mac};
use ottla_config::java_trim;
use sha2::{Digest, Sha256, Sha512};
use subtle::ConstantTimeEq;
use thiserror::Error;

/// Kafka's minimum and default number of iterations. With fewer, passwords could easily be guessed
/// from stolen credentials.
pub const ITERATIONS_MIN: u32 = 4096;
/// Maximum number of iterations. With more, clients could overload the server with authentications.
pub const ITERATIONS_MAX: u32 = 16_384;

/// Java does not require the padding.
const BASE64: GeneralPurpose = GeneralPurpose::new(
    &alphabet::STANDARD,
    GeneralPurposeConfig::new().with_decode_padding_mode(DecodePaddingMode::Indifferent),
);

/// A SCRAM mechanism, named after its hash function.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mechanism {
    Sha256,
    Sha512,
}

/// Credential of a user for one mechanism.
#[derive(Clone, PartialEq, Eq)]
pub struct Credential {
    pub user: String,
    pub mechanism: Mechanism,
    pub salt: Vec<u8>,
    /// Hash of the client key. It verifies the proof of a client.
    pub stored_key: Vec<u8>,
    /// Key with which the server proves to the client that it has the credential.
    pub server_key: Vec<u8>,
    pub iterations: u32,
}

/// Error messages do not contain the input, because it includes a password.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum ScramError {
    #[error("expected a SCRAM credential in the form MECHANISM=[name=...,password=...]")]
    Form,
    #[error("the SCRAM mechanism must be SCRAM-SHA-256 or SCRAM-SHA-512")]
    Mechanism,
    #[error("the SCRAM credential lacks {0}")]
    Missing(&'static str),
    #[error(
        "unknown key in the SCRAM credential; expected name, password, saltedpassword, salt or \
         iterations, without spaces. A password cannot contain a comma"
    )]
    UnknownKey,
    #[error("{0} is not base64")]
    NotBase64(&'static str),
    #[error("iterations must be between {ITERATIONS_MIN} and {ITERATIONS_MAX}")]
    Iterations,
    #[error("saltedpassword has {0} bytes, which does not match the mechanism")]
    SaltedPasswordLength(usize),
}

impl Mechanism {
    /// Parses Kafka's name for a mechanism.
    pub fn parse(name: &str) -> Option<Self> {
        match name {
            "SCRAM-SHA-256" => Some(Self::Sha256),
            "SCRAM-SHA-512" => Some(Self::Sha512),
            _ => None,
        }
    }

    /// Returns Kafka's name for the mechanism.
    pub fn name(self) -> &'static str {
        match self {
            Self::Sha256 => "SCRAM-SHA-256",
            Self::Sha512 => "SCRAM-SHA-512",
        }
    }

    /// Returns the mechanism with this code, or `None` if there is none.
    pub fn from_code(code: i8) -> Option<Self> {
        [Self::Sha256, Self::Sha512]
            .into_iter()
            .find(|mechanism| mechanism.code() == code)
    }

    /// Returns Kafka's code for the mechanism in records and requests.
    pub fn code(self) -> i8 {
        match self {
            Self::Sha256 => 1,
            Self::Sha512 => 2,
        }
    }

    /// `Hi` of RFC 5802, which is PBKDF2: derives the salted password in `iterations` rounds.
    pub fn salted_password(self, password: &[u8], salt: &[u8], iterations: u32) -> Vec<u8> {
        match self {
            Self::Sha256 => {
                pbkdf2::pbkdf2_hmac_array::<Sha256, 32>(password, salt, iterations).to_vec()
            }
            Self::Sha512 => {
                pbkdf2::pbkdf2_hmac_array::<Sha512, 64>(password, salt, iterations).to_vec()
            }
        }
    }

    fn hash_bytes(self) -> usize {
        match self {
            Self::Sha256 => 32,
            Self::Sha512 => 64,
        }
    }

    /// `H` of RFC 5802.
    pub fn hash(self, data: &[u8]) -> Vec<u8> {
        match self {
            Self::Sha256 => Sha256::digest(data).to_vec(),
            Self::Sha512 => Sha512::digest(data).to_vec(),
        }
    }

    /// `HMAC` of RFC 5802.
    pub fn hmac(self, key: &[u8], data: &[u8]) -> Vec<u8> {
        match self {
            Self::Sha256 => mac::<Hmac<Sha256>>(key, data),
            Self::Sha512 => mac::<Hmac<Sha512>>(key, data),
        }
    }
}

fn mac<M: Mac + KeyInit>(key: &[u8], data: &[u8]) -> Vec<u8> {
    // HMAC accepts keys of any length. The error exists only because the trait also covers other
    // algorithms.
    let Ok(mut mac) = <M as KeyInit>::new_from_slice(key) else {
        return Vec::new();
    };

    mac.update(data);
    mac.finalize().into_bytes().to_vec()
}

/// `XOR` of RFC 5802, for two values of the same length.
pub(crate) fn xor(left: &[u8], right: &[u8]) -> Vec<u8> {
    left.iter().zip(right).map(|(a, b)| a ^ b).collect()
}

impl Credential {
    /// Derives the stored keys from the salted password.
    pub fn derive(
        user: String,
        mechanism: Mechanism,
        salted_password: &[u8],
        salt: Vec<u8>,
        iterations: u32,
    ) -> Self {
        let client_key = mechanism.hmac(salted_password, b"Client Key");

        Self {
            user,
            mechanism,
            salt,
            stored_key: mechanism.hash(&client_key),
            server_key: mechanism.hmac(salted_password, b"Server Key"),
            iterations,
        }
    }

    /// Returns whether the credential was derived from this password. Takes milliseconds of CPU
    /// time.
    pub fn matches(&self, password: &[u8]) -> bool {
        let mechanism = self.mechanism;
        let salted = mechanism.salted_password(password, &self.salt, self.iterations);
        let client_key = mechanism.hmac(&salted, b"Client Key");
        let stored_key = mechanism.hash(&client_key);

        stored_key.ct_eq(&self.stored_key).into()
    }

    /// Parses the argument of `format --add-scram`:
    ///
    /// ```text
    /// SCRAM-SHA-256=[name=alice,iterations=8192,salt="..",password=..]
    /// ```
    ///
    /// `fresh_salt` is used if the text contains no salt. As in Apache Kafka, white space inside
    /// the text belongs to a key or a value.
    pub fn parse(text: &str, fresh_salt: &[u8]) -> Result<Self, ScramError> {
        let (mechanism, rest) = java_trim(text).split_once('=').ok_or(ScramError::Form)?;
        let mechanism = Mechanism::parse(mechanism).ok_or(ScramError::Mechanism)?;

        let pairs = rest
            .strip_prefix('[')
            .and_then(|rest| rest.strip_suffix(']'))
            .ok_or(ScramError::Form)?;
        Parts::read(pairs)?.into_credential(mechanism, fresh_salt)
    }
}

/// The values between the brackets of the text form, before they are validated.
#[derive(Default)]
struct Parts {
    name: Option<String>,
    password: Option<String>,
    salted_password: Option<String>,
    salt: Option<String>,
    iterations: Option<String>,
}

impl Parts {
    fn read(text: &str) -> Result<Self, ScramError> {
        let mut parts = Self::default();

        // Java's `split` drops empty items at the end.
        for part in text.trim_end_matches(',').split(',') {
            let (key, value) = part.split_once('=').ok_or(ScramError::Form)?;
            let value = unquoted(value).to_owned();
            let slot = match key {
                "name" => &mut parts.name,
                "password" => &mut parts.password,
                "saltedpassword" => &mut parts.salted_password,
                "salt" => &mut parts.salt,
                "iterations" => &mut parts.iterations,
                _ => return Err(ScramError::UnknownKey),
            };
            *slot = Some(value);
        }

        Ok(parts)
    }

    fn into_credential(
        self,
        mechanism: Mechanism,
        fresh_salt: &[u8],
    ) -> Result<Credential, ScramError> {
        let name = self
            .name
            .filter(|name| !name.is_empty())
            .ok_or(ScramError::Missing("name"))?;

        let iterations = match self.iterations {
            Some(text) => text.parse().map_err(|_| ScramError::Iterations)?,
            None => ITERATIONS_MIN,
        };
        if !(ITERATIONS_MIN..=ITERATIONS_MAX).contains(&iterations) {
            return Err(ScramError::Iterations);
        }

        let salt = match self.salt {
            Some(text) => Some(decode_base64("salt", &text)?),
            None => None,
        };

        // As in Apache Kafka, a password takes precedence over a salted password.
        let (salted_password, salt) = match (self.password, self.salted_password) {
            (Some(password), _) => {
                let salt = salt.unwrap_or_else(|| fresh_salt.to_vec());
                let salted = mechanism.salted_password(password.as_bytes(), &salt, iterations);
                (salted, salt)
            }
            (None, Some(text)) => {
                let salt =
                    salt.ok_or(ScramError::Missing("salt, since saltedpassword is given"))?;
                let salted = decode_base64("saltedpassword", &text)?;
                (salted, salt)
            }
            (None, None) => return Err(ScramError::Missing("password or saltedpassword")),
        };
        if salted_password.len() != mechanism.hash_bytes() {
            return Err(ScramError::SaltedPasswordLength(salted_password.len()));
        }

        Ok(Credential::derive(
            name,
            mechanism,
            &salted_password,
            salt,
            iterations,
        ))
    }
}

/// Decodes the value of `key`. The error names only the key, because the value may be a secret.
fn decode_base64(key: &'static str, value: &str) -> Result<Vec<u8>, ScramError> {
    BASE64.decode(value).map_err(|_| ScramError::NotBase64(key))
}

fn unquoted(text: &str) -> &str {
    text.strip_prefix('"')
        .and_then(|text| text.strip_suffix('"'))
        .unwrap_or(text)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Test vector of RFC 7677, section 3: user "user", password "pencil".
    #[test]
    fn derived_keys_equal_the_rfc() {
        let salt = BASE64.decode("W22ZaJ0SNY7soEsUEjb6gQ==").unwrap();
        let salted = Mechanism::Sha256.salted_password(b"pencil", &salt, 4096);
        let credential = Credential::derive("user".into(), Mechanism::Sha256, &salted, salt, 4096);

        let auth_message =
            b"n=user,r=rOprNGfwEbeRWgbNEkqO,r=rOprNGfwEbeRWgbNEkqO%hvYDpWUa2RaTCAfuxFIlj)hNlF$k0,\
              s=W22ZaJ0SNY7soEsUEjb6gQ==,i=4096,\
              c=biws,r=rOprNGfwEbeRWgbNEkqO%hvYDpWUa2RaTCAfuxFIlj)hNlF$k0";
        let signature = Mechanism::Sha256.hmac(&credential.server_key, auth_message);
        assert_eq!(
            BASE64.encode(signature),
            "6rriTRBi23WpRR/wtup+mMhUZUn/dB5nLTJRsjl95G4="
        );
    }

    #[test]
    fn the_text_form_is_read() {
        let text = "SCRAM-SHA-256=[name=alice,salt=\"MTdwMjBvNzM1cnVhaWtiZ2E=\",iterations=8192,\
                    password=secret]";
        let credential = Credential::parse(text, b"").unwrap();
        assert_eq!(credential.user, "alice");
        assert_eq!(credential.iterations, 8192);
        assert_eq!(credential.salt, b"17p20o735ruaikbga");
        assert_eq!(credential.stored_key.len(), 32);

        let fresh = Credential::parse("SCRAM-SHA-512=[name=bob,password=\"x\"]", b"fresh").unwrap();
        assert_eq!(fresh.salt, b"fresh");
        assert_eq!(fresh.iterations, 4096);
        assert_eq!(fresh.stored_key.len(), 64);
    }

    #[test]
    fn errors_do_not_contain_the_password() {
        let cases = [
            ("SCRAM-SHA-256", ScramError::Form),
            ("SCRAM-SHA-1=[name=a,password=hush]", ScramError::Mechanism),
            ("SCRAM-SHA-256=name=a,password=hush", ScramError::Form),
            ("SCRAM-SHA-256=[password=hush]", ScramError::Missing("name")),
            (
                "SCRAM-SHA-256=[name=a]",
                ScramError::Missing("password or saltedpassword"),
            ),
            (
                "SCRAM-SHA-256=[name=a,password=hush,iterations=4095]",
                ScramError::Iterations,
            ),
            (
                "SCRAM-SHA-256=[name=a,password=hush,salt=***]",
                ScramError::NotBase64("salt"),
            ),
            (
                "SCRAM-SHA-256=[name=a,password=hush,colour=red]",
                ScramError::UnknownKey,
            ),
            (
                "SCRAM-SHA-256=[name=a,saltedpassword=aGk=,salt=aGk=]",
                ScramError::SaltedPasswordLength(2),
            ),
        ];

        for (text, error) in cases {
            let got = Credential::parse(text, b"salt").err();
            assert_eq!(got.as_ref(), Some(&error), "{text}");
            assert!(!error.to_string().contains("hush"));
        }
    }

    #[test]
    fn the_text_form_is_read_as_by_apache_kafka() {
        let parse =
            |parts: &str| Credential::parse(&format!("\x01 SCRAM-SHA-256=[{parts}]\n"), b"salt");

        let spaced = parse("name=admin\u{a0},password= a b ,salt=aGk,,").unwrap();
        assert_eq!(spaced.user, "admin\u{a0}");
        assert_eq!(spaced.salt, b"hi");
        assert!(spaced.matches(b" a b "));
        assert!(
            parse("name=a,password=b,saltedpassword=c")
                .unwrap()
                .matches(b"b")
        );

        for invalid in ["name=a, password=b", "name=a,,password=b"] {
            assert!(parse(invalid).is_err(), "{invalid}");
        }
    }

    #[test]
    fn the_part_of_a_password_after_a_comma_is_not_quoted() {
        let error = Credential::parse("SCRAM-SHA-256=[name=a,password=b,hush=c]", b"salt").err();
        assert!(!error.unwrap().to_string().contains("hush"));
    }
}

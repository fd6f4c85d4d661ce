//! OAUTHBEARER (RFC 7628, KIP-255): the client sends a token in one message. If the token is
//! rejected, the server sends the error as a challenge, the client confirms it with a single byte,
//! and the authentication then fails.
//!
//! ```text
//! n,a=alice,^Aauth=Bearer TOKEN^Aextension=value^A^A
//! ```
//!
//! `^A` is the separator, the byte 1. The part before the first one is the *GS2 header* (RFC 5801):
//! `n` for no channel binding, and optionally the *authorization id*, the user as which the client
//! wants to act.
//!
//! The same characters are allowed as in Kafka. SASL extensions (KIP-342) are accepted and not
//! used.

use super::Failure;

/// Single byte with which the client confirms an error response.
pub const ERROR_ACKNOWLEDGEMENT: &[u8] = &[SEPARATOR as u8];
const SEPARATOR: char = '\u{1}';

/// The initial response of a client, with its token.
#[derive(Debug, PartialEq, Eq)]
pub struct ClientFirst<'a> {
    pub token: &'a str,
    /// Authorization id. If it is not empty, it must equal the principal of the token.
    pub authorization_id: &'a str,
}

impl<'a> ClientFirst<'a> {
    pub fn read(message: &'a [u8]) -> Result<Self, Failure> {
        Self::parse(message).ok_or(Failure::Bearer)
    }

    /// Rejects an authorization id other than the principal of the token.
    pub fn check_is(&self, principal: &str) -> Result<(), Failure> {
        if self.authorization_id.is_empty() || self.authorization_id == principal {
            return Ok(());
        }

        Err(Failure::OtherPrincipal {
            authorization_id: self.authorization_id.to_owned(),
            principal: principal.to_owned(),
        })
    }

    fn parse(message: &'a [u8]) -> Option<Self> {
        let message = str::from_utf8(message).ok()?;

        // The GS2 header: no channel binding, and an optional authorization id.
        let (authorization_id, pairs) = message.strip_prefix("n,")?.split_once(',')?;
        let authorization_id = match authorization_id {
            "" => "",
            attribute => attribute.strip_prefix("a=").filter(|name| is_name(name))?,
        };

        let (scheme, token) = auth_value(pairs)?.split_once(' ')?;
        let token = token.trim_start_matches(' ');
        if !scheme.eq_ignore_ascii_case("bearer") || !is_token(token) {
            return None;
        }

        Some(Self {
            token,
            authorization_id,
        })
    }
}

/// Returns the last value of the key `auth`, or `None` if there is none or if any pair is invalid.
fn auth_value(pairs: &str) -> Option<&str> {
    // Every key-value pair ends with a separator, in addition to the separators before and after
    // the list.
    let pairs = pairs
        .strip_prefix(SEPARATOR)?
        .strip_suffix(SEPARATOR)?
        .strip_suffix(SEPARATOR)?;

    let mut auth = None;
    for pair in pairs.split(SEPARATOR) {
        let (key, value) = pair.split_once('=')?;
        if !is_key(key) || !is_value(value) {
            return None;
        }
        if key == "auth" {
            auth = Some(value);
        }
    }
    auth
}

fn is_key(key: &str) -> bool {
    !key.is_empty() && key.bytes().all(|byte| byte.is_ascii_alphabetic())
}

fn is_value(value: &str) -> bool {
    let is_allowed = |byte| matches!(byte, b'\t' | b'\r' | b'\n' | b' '..=b'~');
    !value.is_empty() && value.bytes().all(is_allowed)
}

/// Returns whether the text is a `b64token` (RFC 6750, section 2.1).
fn is_token(token: &str) -> bool {
    let unpadded = token.trim_end_matches('=');
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"-_~+/.".contains(&byte);
    !unpadded.is_empty() && unpadded.bytes().all(is_allowed)
}

/// Returns whether a name is valid: commas are encoded as `=2C` and equals signs as `=3D`. Like
/// Kafka, the broker compares the name without decoding it.
fn is_name(name: &str) -> bool {
    let without_escapes = name.replace("=2C", "").replace("=3D", "");
    let is_allowed = |byte: u8| byte.is_ascii() && byte != 0 && byte != b'=';
    !name.is_empty() && without_escapes.bytes().all(is_allowed)
}

/// Returns the message with which this node authenticates to another one.
pub fn client_first(token: &str, extensions: &[(String, String)]) -> Vec<u8> {
    let mut message = format!("n,,{SEPARATOR}auth=Bearer {token}{SEPARATOR}");
    for (name, value) in extensions {
        message.push_str(&format!("{name}={value}{SEPARATOR}"));
    }
    message.push(SEPARATOR);
    message.into_bytes()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn messages_are_read_as_kafka_reads_them() {
        let read = |message: &'static str| {
            let first = ClientFirst::read(message.as_bytes()).ok();
            first.map(|first| (first.authorization_id, first.token))
        };

        for (message, expected) in [
            ("n,,\u{1}auth=Bearer a.b.c\u{1}\u{1}", Some(("", "a.b.c"))),
            (
                "n,a=bob,\u{1}x=y z\u{1}auth=bearer   a==\u{1}\u{1}",
                Some(("bob", "a==")),
            ),
            (
                "n,a=b=2Cb,\u{1}auth=Bearer a\u{1}\u{1}",
                Some(("b=2Cb", "a")),
            ),
            ("n,a=b=b,\u{1}auth=Bearer a\u{1}\u{1}", None),
            ("n,bob,\u{1}auth=Bearer a\u{1}\u{1}", None),
            ("y,,\u{1}auth=Bearer a\u{1}\u{1}", None),
            ("n,,\u{1}auth=Bearer a\u{1}", None),
            ("n,,\u{1}auth=Basic a\u{1}\u{1}", None),
            ("n,,\u{1}auth=Bearer a b\u{1}\u{1}", None),
            ("n,,\u{1}auth=Bearer \u{1}\u{1}", None),
            ("n,,\u{1}x1=y\u{1}auth=Bearer a\u{1}\u{1}", None),
            ("n,,\u{1}x=\u{1}auth=Bearer a\u{1}\u{1}", None),
            ("n,,\u{1}x=y\u{1}\u{1}", None),
            ("n,,\u{1}\u{1}", None),
            ("", None),
        ] {
            assert_eq!(read(message), expected, "{message:?}");
        }
    }

    proptest! {
        #[test]
        fn own_messages_can_be_parsed(
            token in "[a-zA-Z0-9._-]{1,40}",
            extensions in prop::collection::vec(("[b-z]{1,5}", "[ -~]{1,9}"), 0..3),
        ) {
            let message = client_first(&token, &extensions);
            prop_assert_eq!(ClientFirst::read(&message).unwrap().token, token);
        }

        #[test]
        fn any_message_is_read_or_refused(message in "[na,=\u{1}uthBeare ]{0,40}") {
            let _ = ClientFirst::read(message.as_bytes());
        }
    }
}

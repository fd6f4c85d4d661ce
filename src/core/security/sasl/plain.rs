//! PLAIN (RFC 4616): user name and password in one message. Only password hashes are stored. They
//! all have the same length, so comparing them does not reveal the length of a password.
//!
//! The message is `authorization id NUL user NUL password`. The optional *authorization id* is the
//! user as which the client wants to act.

use std::collections::HashMap;

use sha2::{Digest, Sha256};
use subtle::ConstantTimeEq;

use super::Failure;

/// Users of a listener with their password hashes.
#[derive(Clone, Default)]
pub struct Users(HashMap<String, [u8; 32]>);

impl<S: Into<String>, P: AsRef<[u8]>> FromIterator<(S, P)> for Users {
    fn from_iter<T: IntoIterator<Item = (S, P)>>(users: T) -> Self {
        let hashed = |(name, password): (S, P)| (name.into(), hash(password.as_ref()));
        Self(users.into_iter().map(hashed).collect())
    }
}

impl Users {
    /// Checks a message and returns the user name.
    pub fn check(&self, message: &[u8]) -> Result<String, Failure> {
        // A valid message has three parts. Splitting into at most four is sufficient to detect
        // additional ones.
        let parts: Vec<&[u8]> = message.splitn(4, |byte| *byte == 0).collect();
        let [authorization_id, user, password] = parts.as_slice() else {
            return Err(Failure::Tokens(parts.len()));
        };

        if user.is_empty() {
            return Err(Failure::NoUser);
        }
        if password.is_empty() {
            return Err(Failure::NoPassword);
        }

        let name = str::from_utf8(user).map_err(|_| Failure::Password)?;
        // Unknown users are compared with an all-zero hash, which matches no password, so the check
        // takes the same time as for a wrong password.
        let expected = self.0.get(name).copied().unwrap_or([0; 32]);
        if !bool::from(hash(password).ct_eq(&expected)) {
            return Err(Failure::Password);
        }

        // A client cannot act as another user.
        if !authorization_id.is_empty() && authorization_id != user {
            return Err(Failure::AuthorizationId);
        }

        Ok(name.to_owned())
    }
}

fn hash(password: &[u8]) -> [u8; 32] {
    Sha256::digest(password).into()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn users() -> Users {
        [("alice", "wonder land"), ("b\u{f6}b", "p\u{e4}ss")]
            .into_iter()
            .collect()
    }

    #[test]
    fn messages_get_the_responses_of_kafka() {
        let check = |message: &str| users().check(message.as_bytes());
        assert_eq!(check("\0alice\0wonder land").as_deref(), Ok("alice"));
        assert_eq!(check("alice\0alice\0wonder land").as_deref(), Ok("alice"));
        assert_eq!(check("\0b\u{f6}b\0p\u{e4}ss").as_deref(), Ok("b\u{f6}b"));

        for (message, failure) in [
            ("", Failure::Tokens(1)),
            ("alice\0wonder land", Failure::Tokens(2)),
            ("\0alice\0wonder land\0", Failure::Tokens(4)),
            ("\0alice\0wonder land\0\0\0\0", Failure::Tokens(4)),
            ("\0\0wonder land", Failure::NoUser),
            ("\0alice\0", Failure::NoPassword),
            ("\0alice\0wonder lanD", Failure::Password),
            ("\0mallory\0wonder land", Failure::Password),
            ("root\0alice\0wrong", Failure::Password),
            ("root\0alice\0wonder land", Failure::AuthorizationId),
        ] {
            assert_eq!(check(message), Err(failure), "{message:?}");
        }
    }

    proptest! {
        #[test]
        fn invalid_credentials_are_rejected(message in prop::collection::vec(any::<u8>(), 0..200)) {
            prop_assert!(users().check(&message).is_err());
        }
    }
}

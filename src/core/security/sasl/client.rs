//! SASL clients, for connections of this node to others. PLAIN is a single message ([`plain`]).
//!
//! SCRAM has two messages, and the server proves that it has the user's credential:
//!
//! ```text
//! Scram::start -> client-first-message -> server-first-message -> prove
//!              -> client-final-message -> server-final-message -> ServerProof::check
//! ```

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use subtle::ConstantTimeEq;
use thiserror::Error;

use crate::scram::{ITERATIONS_MIN, Mechanism, xor};

/// Maximum number of iterations that this node accepts from a server: more than any Kafka server
/// uses, and about one second of CPU time.
const ITERATIONS_ACCEPTED_MAX: u32 = 1 << 20;
/// The prefix of the first message (GS2 header, RFC 5801). It says that the client uses no channel
/// binding, and does not act as another user.
const GS2_HEADER: &str = "n,,";
/// Maximum number of characters that an error quotes from the server.
const QUOTED_CHARS_MAX: usize = 100;

/// Reason for aborting the authentication: the server rejected it or did not prove its identity.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum ServerError {
    #[error("invalid SCRAM message")]
    Message,
    #[error("the SCRAM nonce does not match")]
    Nonce,
    #[error(
        "the server requires {0} SCRAM iterations; supported are {ITERATIONS_MIN} to \
         {ITERATIONS_ACCEPTED_MAX}"
    )]
    Iterations(u32),
    #[error("authentication failed: {0}")]
    Refused(String),
    #[error("invalid SCRAM server signature")]
    Signature,
}

/// Returns the PLAIN message (RFC 4616).
pub fn plain(user: &str, password: &str) -> Vec<u8> {
    format!("\0{user}\0{password}").into_bytes()
}

/// A SCRAM authentication (RFC 5802, RFC 7677) after the first message.
pub struct Scram {
    mechanism: Mechanism,
    nonce: String,
    /// First message without the GS2 header. It is part of the text that both sides sign.
    first_message_bare: String,
}

/// Expected signature of the server.
pub struct ServerProof(Vec<u8>);

/// The server-first-message.
struct Challenge<'a> {
    /// The nonce of the client, followed by that of the server.
    nonce: &'a str,
    salt: Vec<u8>,
    iterations: u32,
}

impl Scram {
    /// Starts the authentication. `nonce` must be printable, unique, and without commas.
    pub fn start(mechanism: Mechanism, user: &str, nonce: &str) -> (Self, Vec<u8>) {
        Self::start_with(mechanism, user, nonce, "")
    }

    /// Like [`Self::start`], with the id of a delegation token instead of a user (KIP-48).
    pub fn start_with_token(mechanism: Mechanism, id: &str, nonce: &str) -> (Self, Vec<u8>) {
        Self::start_with(mechanism, id, nonce, ",tokenauth=true")
    }

    fn start_with(
        mechanism: Mechanism,
        user: &str,
        nonce: &str,
        extension: &str,
    ) -> (Self, Vec<u8>) {
        // Both characters are delimiters in a message. `=` comes first, because the escapes contain
        // it.
        let user = user.replace('=', "=3D").replace(',', "=2C");
        let first_message_bare = format!("n={user},r={nonce}{extension}");
        let message = format!("{GS2_HEADER}{first_message_bare}").into_bytes();

        let scram = Self {
            mechanism,
            nonce: nonce.to_owned(),
            first_message_bare,
        };
        (scram, message)
    }

    /// Returns the response to the server's challenge. Hashing the password takes several
    /// milliseconds.
    pub fn prove(
        self,
        challenge: &[u8],
        password: &str,
    ) -> Result<(ServerProof, Vec<u8>), ServerError> {
        let challenge = text(challenge)?;
        let Challenge {
            nonce,
            salt,
            iterations,
        } = Challenge::parse(challenge)?;

        // The nonce must contain fresh parts of both sides, so that no earlier exchange can be
        // replayed.
        let extends_client_nonce = nonce.len() > self.nonce.len() && nonce.starts_with(&self.nonce);
        if !extends_client_nonce {
            return Err(ServerError::Nonce);
        }
        // With few iterations, a false server could cheaply guess the password from the proof.
        if !(ITERATIONS_MIN..=ITERATIONS_ACCEPTED_MAX).contains(&iterations) {
            return Err(ServerError::Iterations(iterations));
        }

        // The names below are those of RFC 5802, section 3.
        let mechanism = self.mechanism;
        let salted_password = mechanism.salted_password(password.as_bytes(), &salt, iterations);
        let without_proof = format!("c={},r={nonce}", BASE64.encode(GS2_HEADER));
        let auth_message = format!("{},{challenge},{without_proof}", self.first_message_bare);

        let client_key = mechanism.hmac(&salted_password, b"Client Key");
        let stored_key = mechanism.hash(&client_key);
        let client_signature = mechanism.hmac(&stored_key, auth_message.as_bytes());
        let client_proof = xor(&client_key, &client_signature);

        let server_key = mechanism.hmac(&salted_password, b"Server Key");
        let server_signature = mechanism.hmac(&server_key, auth_message.as_bytes());

        let message = format!("{without_proof},p={}", BASE64.encode(client_proof));
        Ok((ServerProof(server_signature), message.into_bytes()))
    }
}

impl<'a> Challenge<'a> {
    fn parse(message: &'a str) -> Result<Self, ServerError> {
        let mut attributes = message.split(',');
        let nonce = attribute(attributes.next(), "r=")?;
        let salt = attribute(attributes.next(), "s=")?;
        let iterations = attribute(attributes.next(), "i=")?;

        Ok(Self {
            nonce,
            salt: BASE64.decode(salt).map_err(|_| ServerError::Message)?,
            iterations: iterations.parse().map_err(|_| ServerError::Message)?,
        })
    }
}

impl ServerProof {
    /// Verifies the signature in the server's last message.
    pub fn check(&self, message: &[u8]) -> Result<(), ServerError> {
        let mut attributes = text(message)?.split(',');
        let signature = attribute(attributes.next(), "v=")?;
        let signature = BASE64.decode(signature).map_err(|_| ServerError::Message)?;

        if bool::from(signature.ct_eq(&self.0)) {
            Ok(())
        } else {
            Err(ServerError::Signature)
        }
    }
}

/// Decodes a message of the server, which may contain an error instead.
fn text(message: &[u8]) -> Result<&str, ServerError> {
    let text = str::from_utf8(message).map_err(|_| ServerError::Message)?;

    if let Some(error) = text.strip_prefix("e=") {
        let quoted = error.escape_debug().take(QUOTED_CHARS_MAX).collect();
        return Err(ServerError::Refused(quoted));
    }
    Ok(text)
}

/// Returns the value of an attribute, which must exist and start with `key`.
fn attribute<'a>(part: Option<&'a str>, key: &str) -> Result<&'a str, ServerError> {
    part.and_then(|part| part.strip_prefix(key))
        .ok_or(ServerError::Message)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::sasl::plain::Users;
    use crate::sasl::scram::ClientFirst;
    use crate::scram::Credential;

    const NONCE: &str = "rOprNGfwEbeRWgbNEkqO";
    const CHALLENGE: &str =
        "r=rOprNGfwEbeRWgbNEkqO%hvYDpWUa2RaTCAfuxFIlj)hNlF$k0,s=W22ZaJ0SNY7soEsUEjb6gQ==,i=4096";

    fn begin() -> Scram {
        Scram::start(Mechanism::Sha256, "user", NONCE).0
    }

    /// RFC 7677, section 3.
    #[test]
    fn the_exchange_of_the_rfc() {
        let (scram, first) = Scram::start(Mechanism::Sha256, "user", NONCE);
        assert_eq!(first, b"n,,n=user,r=rOprNGfwEbeRWgbNEkqO");
        let (_, by_token) = Scram::start_with_token(Mechanism::Sha256, "id", "x");
        assert_eq!(by_token, b"n,,n=id,r=x,tokenauth=true");

        let (server, last) = scram.prove(CHALLENGE.as_bytes(), "pencil").unwrap();
        assert_eq!(
            String::from_utf8(last).unwrap(),
            "c=biws,r=rOprNGfwEbeRWgbNEkqO%hvYDpWUa2RaTCAfuxFIlj)hNlF$k0,\
             p=dHzbZapWIk4jUhN+Ute9ytag9zjfMHgsqmmiz7AndVQ="
        );

        assert_eq!(
            server.check(b"v=6rriTRBi23WpRR/wtup+mMhUZUn/dB5nLTJRsjl95G4="),
            Ok(())
        );
        assert_eq!(
            server.check(b"v=7rriTRBi23WpRR/wtup+mMhUZUn/dB5nLTJRsjl95G4="),
            Err(ServerError::Signature)
        );
        assert_eq!(server.check(b"v="), Err(ServerError::Signature));
        assert_eq!(server.check(b""), Err(ServerError::Message));
        let refused = ServerError::Refused("invalid-proof".to_owned());
        assert_eq!(server.check(b"e=invalid-proof"), Err(refused));
    }

    #[test]
    fn unexpected_server_messages_abort_the_login() {
        let respond = |challenge: &str| begin().prove(challenge.as_bytes(), "pencil").err();
        for (challenge, error) in [
            (CHALLENGE.replace("r=r", "r=x"), ServerError::Nonce),
            (format!("r={NONCE},s=AAAA,i=4096"), ServerError::Nonce),
            (
                CHALLENGE.replace("4096", "4095"),
                ServerError::Iterations(4095),
            ),
            (
                CHALLENGE.replace("4096", "4000000000"),
                ServerError::Iterations(4_000_000_000),
            ),
            (CHALLENGE.replace("4096", "-1"), ServerError::Message),
            (CHALLENGE.replace("s=W22", "s=*"), ServerError::Message),
            (format!("m=more,{CHALLENGE}"), ServerError::Message),
            (String::new(), ServerError::Message),
            (
                "e=unknown-user".to_owned(),
                ServerError::Refused("unknown-user".to_owned()),
            ),
        ] {
            assert_eq!(respond(&challenge), Some(error), "{challenge}");
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(16))]

        #[test]
        fn the_client_logs_in_at_our_own_server(
            user in "[a-z=,]{1,12}",
            password in "\\PC{1,20}",
            is_512 in any::<bool>(),
        ) {
            let mechanism = if is_512 { Mechanism::Sha512 } else { Mechanism::Sha256 };
            let salted = mechanism.salted_password(password.as_bytes(), b"salt", 4096);
            let credential =
                Credential::derive(user.clone(), mechanism, &salted, b"salt".to_vec(), 4096);

            let (scram, first) = Scram::start(mechanism, &user, "abc");
            let first = ClientFirst::read(&first).unwrap();
            prop_assert_eq!(first.user(), &user);

            let (exchange, challenge) = first.challenge(credential, "def");
            let (server, last) = scram.prove(&challenge, &password).unwrap();
            prop_assert_eq!(server.check(&exchange.finish(&last).unwrap()), Ok(()));

            let users: Users = [(user.clone(), password.clone())].into_iter().collect();
            let checked = users.check(&plain(&user, &password));
            prop_assert_eq!(checked, Ok(user));
        }

        #[test]
        fn random_challenges_are_rejected(message in prop::collection::vec(any::<u8>(), 0..120)) {
            prop_assert!(begin().prove(&message, "pencil").is_err());
        }
    }
}

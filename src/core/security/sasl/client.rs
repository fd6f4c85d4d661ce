//! SASL clients, for connections of this node to others. PLAIN is a single message ([`plain`]).
//!
//! SCRAM has two messages, and the server proves that it has the user's credential:
//!
//! ```text
//! Scram::begin -> client-first-message -> server-first-message -> prove
//!              -> client-final-message -> server-final-message -> ServerProof::check
//! ```

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use subtle::ConstantTimeEq;
use thiserror::Error;

use crate::scram::{ITERATIONS_MIN, Mechanism};

/// Maximum number of iterations that this node accepts from a server: more than any Kafka server
/// uses, and about one second of CPU time.
const ITERATIONS_DONE_MAX: u32 = 1 << 20;
/// GS2 header without channel binding and authorization id.
const GS2_HEADER: &str = "n,,";

/// Reason for aborting the authentication: the server rejected it or did not prove its identity.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum ServerError {
    #[error("invalid SCRAM message")]
    Message,
    #[error("the SCRAM nonce does not match")]
    Nonce,
    #[error(
        "the server requires {0} SCRAM iterations; supported are {ITERATIONS_MIN} to \
         {ITERATIONS_DONE_MAX}"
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
    bare: String,
}

/// Expected signature of the server.
pub struct ServerProof(Vec<u8>);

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
        let user = user.replace('=', "=3D").replace(',', "=2C");
        let bare = format!("n={user},r={nonce}{extension}");
        let message = format!("{GS2_HEADER}{bare}").into_bytes();
        let scram = Self {
            mechanism,
            nonce: nonce.to_owned(),
            bare,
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
        let mut attributes = challenge.split(',');
        let nonce = attribute(attributes.next(), "r=")?;
        let salt = BASE64.decode(attribute(attributes.next(), "s=")?);
        let salt = salt.map_err(|_| ServerError::Message)?;
        let iterations = attribute(attributes.next(), "i=")?.parse();
        let iterations = iterations.map_err(|_| ServerError::Message)?;
        if nonce.len() <= self.nonce.len() || !nonce.starts_with(&self.nonce) {
            return Err(ServerError::Nonce);
        }
        if !(ITERATIONS_MIN..=ITERATIONS_DONE_MAX).contains(&iterations) {
            return Err(ServerError::Iterations(iterations));
        }
        let mechanism = self.mechanism;
        let salted = mechanism.salted_password(password.as_bytes(), &salt, iterations);
        let unproved = format!("c={},r={nonce}", BASE64.encode(GS2_HEADER));
        let signed = format!("{},{challenge},{unproved}", self.bare);
        let client_key = mechanism.hmac(&salted, b"Client Key");
        let signature = mechanism.hmac(&mechanism.hash(&client_key), signed.as_bytes());
        let proof: Vec<u8> = client_key
            .iter()
            .zip(&signature)
            .map(|(a, b)| a ^ b)
            .collect();
        let server_key = mechanism.hmac(&salted, b"Server Key");
        let expected = ServerProof(mechanism.hmac(&server_key, signed.as_bytes()));
        let message = format!("{unproved},p={}", BASE64.encode(proof));
        Ok((expected, message.into_bytes()))
    }
}

impl ServerProof {
    /// Verifies the signature in the server's last message.
    pub fn check(&self, message: &[u8]) -> Result<(), ServerError> {
        let signature = attribute(text(message)?.split(',').next(), "v=")?;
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
    match text.strip_prefix("e=") {
        Some(error) => Err(ServerError::Refused(
            error.escape_debug().take(100).collect(),
        )),
        None => Ok(text),
    }
}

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
        for (challenge, doubt) in [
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
            assert_eq!(respond(&challenge), Some(doubt), "{challenge}");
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
            let credential = Credential::derive(user.clone(), mechanism, &salted, b"salt".to_vec(), 4096);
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
        fn rubbish_is_doubted(message in prop::collection::vec(any::<u8>(), 0..120)) {
            prop_assert!(begin().prove(&message, "pencil").is_err());
        }
    }
}

//! SCRAM (RFC 5802, RFC 7677): client and server prove that they know the password without sending
//! it.
//!
//! ```text
//! client-first-message -> ClientFirst::read; the caller looks up the credential or creates a decoy
//!                         ClientFirst::challenge -> server-first-message
//! client-final-message -> Exchange::finish       -> server-final-message
//! ```
//!
//! The exchange must not reveal whether a user exists. An unknown user therefore gets a *decoy*: a
//! credential whose salt is the same in each attempt, like a real one, and whose keys match no
//! password ([`Credential::unknown_user_credential`]). The authentication then fails at the end, as
//! with a wrong password; in Kafka it fails at the first message.
//!
//! The first message looks like `n,,n=alice,r=NONCE`. Its first two fields are the *GS2 header*: a
//! flag for channel binding, which would tie the exchange to the TLS connection, and an optional
//! *authorization id*, the user as which the client wants to act.
//!
//! As in Kafka, names are ASCII and passwords are not normalized (no SASLprep).

use std::collections::BTreeMap;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use subtle::ConstantTimeEq;

use super::Failure;
use crate::scram::{Credential, ITERATIONS_MIN, Mechanism, xor};

/// First message of the client, with the user name.
pub struct ClientFirst {
    /// GS2 header with channel binding and authorization id. The client must repeat it in its last
    /// message.
    gs2_header: String,
    /// Client's first message without the GS2 header. It is part of the text that both sides sign.
    bare: String,
    user: String,
    nonce: String,
    is_token: bool,
}

/// A SCRAM exchange whose server-first-message has been sent.
pub struct Exchange {
    credential: Credential,
    gs2_header: String,
    /// The nonce of the client, followed by that of the server.
    nonce: String,
    /// Text that the client signs, except for the client's last message, which is appended when it
    /// arrives.
    auth_message_prefix: String,
}

impl ClientFirst {
    pub fn read(message: &[u8]) -> Result<Self, Failure> {
        let message = text(message)?;
        let (binding_flag, rest) = message.split_once(',').ok_or(Failure::Scram)?;
        let (authorization_id, bare) = rest.split_once(',').ok_or(Failure::Scram)?;
        // Kafka also refuses "y", with which a client says that it could use channel binding.
        if binding_flag != "n" {
            return Err(Failure::Scram);
        }

        // A message that starts with `m=` instead requires an extension. None is supported.
        let mut attributes = bare.split(',');
        let user = decode_name(attribute(attributes.next(), "n=")?)?;
        let nonce = attribute(attributes.next(), "r=")?;
        if nonce.is_empty() || !nonce.bytes().all(|byte| byte.is_ascii_graphic()) {
            return Err(Failure::Scram);
        }

        // A client cannot act as another user.
        if !authorization_id.is_empty() {
            let requested_user = decode_name(attribute(Some(authorization_id), "a=")?)?;
            if requested_user != user {
                return Err(Failure::AuthorizationId);
            }
        }

        let extensions = extensions(attributes)?;
        let is_token = extensions
            .get("tokenauth")
            .is_some_and(|value| value.eq_ignore_ascii_case("true"));

        Ok(Self {
            gs2_header: format!("{binding_flag},{authorization_id},"),
            nonce: nonce.to_owned(),
            is_token,
            bare: bare.to_owned(),
            user,
        })
    }

    pub fn user(&self) -> &str {
        &self.user
    }

    /// Returns whether the name is the id of a delegation token.
    pub fn is_token(&self) -> bool {
        self.is_token
    }

    /// Returns the challenge. `server_nonce` must be printable, unique, and without commas.
    pub fn challenge(self, credential: Credential, server_nonce: &str) -> (Exchange, Vec<u8>) {
        let nonce = format!("{}{server_nonce}", self.nonce);
        let salt = BASE64.encode(&credential.salt);
        let challenge = format!("r={nonce},s={salt},i={}", credential.iterations);

        let exchange = Exchange {
            auth_message_prefix: format!("{},{challenge},", self.bare),
            credential,
            gs2_header: self.gs2_header,
            nonce,
        };
        (exchange, challenge.into_bytes())
    }
}

impl Exchange {
    /// Verifies the client's proof and returns the last message of the server.
    pub fn finish(self, message: &[u8]) -> Result<Vec<u8>, Failure> {
        let message = text(message)?;
        let (without_proof, proof) = message.rsplit_once(",p=").ok_or(Failure::Scram)?;
        let proof = BASE64.decode(proof).map_err(|_| Failure::Scram)?;
        self.check_attributes(without_proof)?;

        // The names below are those of RFC 5802, section 3.
        let Credential {
            mechanism,
            stored_key,
            server_key,
            ..
        } = &self.credential;
        let auth_message = format!("{}{without_proof}", self.auth_message_prefix);
        let client_signature = mechanism.hmac(stored_key, auth_message.as_bytes());
        // `xor` stops at the shorter input, so extra bytes after a valid proof would go unnoticed.
        if proof.len() != client_signature.len() {
            return Err(Failure::Scram);
        }

        // The proof is the client key, masked with the signature. The server stores only the hash
        // of that key.
        let client_key = xor(&proof, &client_signature);
        let is_proved = mechanism.hash(&client_key).ct_eq(stored_key);
        if !bool::from(is_proved) {
            return Err(Failure::Scram);
        }

        let server_signature = mechanism.hmac(server_key, auth_message.as_bytes());
        Ok(format!("v={}", BASE64.encode(server_signature)).into_bytes())
    }

    /// Checks that the client's last message repeats the GS2 header and the nonce of this exchange.
    fn check_attributes(&self, without_proof: &str) -> Result<(), Failure> {
        let mut attributes = without_proof.split(',');
        let binding = attribute(attributes.next(), "c=")?;
        let nonce = attribute(attributes.next(), "r=")?;

        // Kafka omits extensions from the signed text, so it refuses the correct proof of a message
        // that has any.
        let has_extensions = attributes.next().is_some();
        if has_extensions || binding != BASE64.encode(&self.gs2_header) || nonce != self.nonce {
            return Err(Failure::Scram);
        }
        Ok(())
    }

    pub fn user(&self) -> &str {
        &self.credential.user
    }
}

impl Credential {
    /// Returns a credential for an unknown user. It is constant for the same `secret` and looks
    /// like one created by Kafka's tools.
    pub fn unknown_user_credential(user: &str, mechanism: Mechanism, secret: &[u8]) -> Self {
        let derive = |what: &str| mechanism.hmac(secret, format!("{what} of {user}").as_bytes());

        // Kafka's salt is a random number of 130 bits in base 36, which usually has 25 or 26
        // digits. The decoys have both lengths too, so that the length does not reveal them.
        let seed = derive("salt");
        let is_long = seed.last().is_some_and(|byte| byte % 2 == 0);
        let digit_count = if is_long { 26 } else { 25 };
        let digit = |byte: &u8| b"0123456789abcdefghijklmnopqrstuvwxyz"[usize::from(byte % 36)];

        Self {
            user: user.to_owned(),
            mechanism,
            salt: seed.iter().take(digit_count).map(digit).collect(),
            stored_key: derive("stored key"),
            server_key: derive("server key"),
            iterations: ITERATIONS_MIN,
        }
    }
}

fn text(message: &[u8]) -> Result<&str, Failure> {
    str::from_utf8(message).map_err(|_| Failure::Scram)
}

/// Returns the value of an attribute, which must exist and start with `key`.
fn attribute<'a>(part: Option<&'a str>, key: &str) -> Result<&'a str, Failure> {
    part.and_then(|part| part.strip_prefix(key))
        .ok_or(Failure::Scram)
}

/// Reads the extensions of the first message. Keys are unique and consist of letters, and values
/// are ASCII.
fn extensions<'a>(
    parts: impl Iterator<Item = &'a str>,
) -> Result<BTreeMap<&'a str, &'a str>, Failure> {
    let mut extensions = BTreeMap::new();
    for part in parts {
        let (key, value) = part.split_once('=').ok_or(Failure::Scram)?;
        let is_key = !key.is_empty() && key.bytes().all(|byte| byte.is_ascii_alphabetic());
        if !is_key || !is_ascii_value(value) {
            return Err(Failure::Scram);
        }

        let previous = extensions.insert(key, value);
        if previous.is_some() {
            return Err(Failure::Scram);
        }
    }
    Ok(extensions)
}

/// Decodes a name with "=2C" for a comma and "=3D" for an equals sign.
fn decode_name(text: &str) -> Result<String, Failure> {
    let mut segments = text.split('=');
    let mut name = segments.next().unwrap_or_default().to_owned();

    // Each further segment followed an equals sign, so it starts with the code of a character.
    for segment in segments {
        let (character, rest) = match segment.split_at_checked(2) {
            Some(("2C", rest)) => (',', rest),
            Some(("3D", rest)) => ('=', rest),
            _ => return Err(Failure::Scram),
        };
        name.push(character);
        name.push_str(rest);
    }

    if !is_ascii_value(&name) {
        return Err(Failure::Scram);
    }
    Ok(name)
}

/// Returns whether the text is not empty and consists of ASCII characters other than NUL.
fn is_ascii_value(text: &str) -> bool {
    !text.is_empty() && text.bytes().all(|byte| byte.is_ascii() && byte != 0)
}

#[cfg(test)]
mod tests {
    //! Tests of the exchange in RFC 7677, random passwords, and invalid messages.

    use proptest::prelude::*;

    use super::*;

    const SALT: &str = "W22ZaJ0SNY7soEsUEjb6gQ==";
    const CLIENT_NONCE: &str = "rOprNGfwEbeRWgbNEkqO";
    const SERVER_NONCE: &str = "%hvYDpWUa2RaTCAfuxFIlj)hNlF$k0";

    fn credential(user: &str, mechanism: Mechanism, password: &str) -> Credential {
        let salt = BASE64.decode(SALT).unwrap();
        let salted = mechanism.salted_password(password.as_bytes(), &salt, 4096);
        Credential::derive(user.into(), mechanism, &salted, salt, 4096)
    }

    /// Starts an exchange and returns the challenge.
    fn begin(first: &str) -> (Exchange, String) {
        let first = ClientFirst::read(first.as_bytes()).unwrap();
        let credential = credential(first.user(), Mechanism::Sha256, "pencil");
        let (exchange, challenge) = first.challenge(credential, SERVER_NONCE);
        (exchange, String::from_utf8(challenge).unwrap())
    }

    /// Returns the last message of a client with this password.
    fn prove(
        bare: &str,
        challenge: &str,
        unproved: &str,
        mechanism: Mechanism,
        password: &str,
    ) -> String {
        let salt = attribute(challenge.split(',').nth(1), "s=").unwrap();
        let salted =
            mechanism.salted_password(password.as_bytes(), &BASE64.decode(salt).unwrap(), 4096);
        let client_key = mechanism.hmac(&salted, b"Client Key");

        let signed = format!("{bare},{challenge},{unproved}");
        let signature = mechanism.hmac(&mechanism.hash(&client_key), signed.as_bytes());
        let proof: Vec<u8> = client_key
            .iter()
            .zip(&signature)
            .map(|(a, b)| a ^ b)
            .collect();
        format!("{unproved},p={}", BASE64.encode(proof))
    }

    #[test]
    fn the_exchange_of_the_rfc() {
        let (exchange, challenge) = begin(&format!("n,,n=user,r={CLIENT_NONCE}"));
        let nonce = format!("{CLIENT_NONCE}{SERVER_NONCE}");
        assert_eq!(challenge, format!("r={nonce},s={SALT},i=4096"));
        assert_eq!(exchange.user(), "user");

        let last = format!("c=biws,r={nonce},p=dHzbZapWIk4jUhN+Ute9ytag9zjfMHgsqmmiz7AndVQ=");
        let response = exchange.finish(last.as_bytes()).unwrap();
        assert_eq!(response, b"v=6rriTRBi23WpRR/wtup+mMhUZUn/dB5nLTJRsjl95G4=");
    }

    #[test]
    fn first_messages_are_read_by_the_grammar() {
        let read = |message: &str| ClientFirst::read(message.as_bytes()).map(|first| first.user);
        for (message, user) in [
            ("n,,n=alice,r=x", "alice"),
            ("n,a=alice,n=alice,r=x", "alice"),
            ("n,,n=a=2Cb=3Dc=3D2C,r=x", "a,b=c=2C"),
            ("n,a=a=2Cb,n=a=2Cb,r=x", "a,b"),
            ("n,,n=alice,r=x,ext=1", "alice"),
        ] {
            assert_eq!(read(message).as_deref(), Ok(user), "{message}");
        }

        assert_eq!(read("n,a=root,n=alice,r=x"), Err(Failure::AuthorizationId));
        for message in [
            "",
            "n",
            "n,,",
            "n,,n=alice",
            "n,,n=,r=x",
            "n,,n=alice,r=",
            "n,,n=al=2ce,r=x",
            "n,,n=al=,r=x",
            "n,,n=\u{e4},r=x",
            "n,,n=alice,r=\u{1}",
            "n,,m=must,n=alice,r=x",
            "n,alice,n=alice,r=x",
            "p=tls-unique,,n=alice,r=x",
            "n=alice,r=x",
            "y,,n=alice,r=x",
            "n,,n=alice,r=x,",
            "n,,n=alice,r=x,1 2",
            "n,,n=alice,r=x,1=2",
            "n,,n=alice,r=x,ext=",
            "n,,n=alice,r=x,tokenauth=false,tokenauth=true",
        ] {
            assert_eq!(read(message), Err(Failure::Scram), "{message}");
        }

        let token = ClientFirst::read(b"n,,n=alice,r=x,tokenauth=true");
        assert!(token.is_ok_and(|first| first.is_token()));
        let other_key = ClientFirst::read(b"n,,n=alice,r=x,TOKENAUTH=true");
        assert!(other_key.is_ok_and(|first| !first.is_token()));
    }

    #[test]
    fn proofs_are_bound_to_their_exchange() {
        let bare = format!("n=user,r={CLIENT_NONCE}");
        let first = format!("n,,{bare}");
        let nonce = format!("{CLIENT_NONCE}{SERVER_NONCE}");
        let finish = |unproved: &str, password: &str| {
            let (exchange, challenge) = begin(&first);
            let last = prove(&bare, &challenge, unproved, Mechanism::Sha256, password);
            exchange.finish(last.as_bytes())
        };

        assert!(finish(&format!("c=biws,r={nonce}"), "pencil").is_ok());
        assert!(finish(&format!("c=biws,r={nonce},ext=1"), "pencil").is_err());

        for (unproved, password) in [
            (format!("c=biws,r={nonce}"), "Pencil"),
            // Invalid last messages: wrong channel binding, a modified nonce, only the client's
            // part of the nonce, and no nonce.
            (format!("c=eSws,r={nonce}"), "pencil"),
            (format!("c=biws,r={nonce}x"), "pencil"),
            (format!("c=biws,r={CLIENT_NONCE}"), "pencil"),
            ("c=biws,r=".to_owned(), "pencil"),
        ] {
            assert_eq!(
                finish(&unproved, password),
                Err(Failure::Scram),
                "{unproved}"
            );
        }

        for last in ["", ",p=", "p=", "c=biws,r=x,p=***"] {
            assert!(begin(&first).0.finish(last.as_bytes()).is_err(), "{last}");
        }
        let short = format!("c=biws,r={nonce},p=AAAA");
        assert!(begin(&first).0.finish(short.as_bytes()).is_err());
    }

    #[test]
    fn a_decoy_is_like_a_credential_and_no_password_fits() {
        let decoy = |user: &str, secret: &[u8]| {
            Credential::unknown_user_credential(user, Mechanism::Sha512, secret)
        };

        let one = decoy("mallory", b"secret");
        let again = decoy("mallory", b"secret");
        assert!(one == again && one.salt != decoy("eve", b"secret").salt);
        assert!(one.salt != decoy("mallory", b"other").salt);
        assert!(matches!(one.salt.len(), 25 | 26) && one.salt.is_ascii());
        assert_eq!((one.stored_key.len(), one.iterations), (64, 4096));

        let first = ClientFirst::read(b"n,,n=mallory,r=x").unwrap();
        let (exchange, challenge) = first.challenge(one, "y");
        let challenge = String::from_utf8(challenge).unwrap();
        let last = prove(
            "n=mallory,r=x",
            &challenge,
            "c=biws,r=xy",
            Mechanism::Sha512,
            "guess",
        );
        assert_eq!(exchange.finish(last.as_bytes()), Err(Failure::Scram));
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(24))]

        #[test]
        fn correct_passwords_are_accepted(
            user in "[a-z=,]{1,12}",
            password in "\\PC{1,20}",
            is_512 in any::<bool>(),
        ) {
            let mechanism = if is_512 { Mechanism::Sha512 } else { Mechanism::Sha256 };
            let bare = format!("n={},r=abc", user.replace('=', "=3D").replace(',', "=2C"));
            let first = ClientFirst::read(format!("n,,{bare}").as_bytes()).unwrap();
            prop_assert_eq!(first.user(), &user);

            let credential = credential(&user, mechanism, &password);
            let (exchange, challenge) = first.challenge(credential, "def");
            let challenge = String::from_utf8(challenge).unwrap();
            let last = prove(&bare, &challenge, "c=biws,r=abcdef", mechanism, &password);
            prop_assert!(exchange.finish(last.as_bytes()).is_ok());
        }
    }

    proptest! {
        #[test]
        fn rubbish_is_refused(
            first in prop::collection::vec(any::<u8>(), 0..120),
            last in prop::collection::vec(any::<u8>(), 0..120),
            text in "[nycprms=,a-f23CD]{0,40}",
        ) {
            let _ = ClientFirst::read(&first);
            let _ = ClientFirst::read(text.as_bytes());
            for last in [last, [b"c=biws,r=xy,p=", text.as_bytes()].concat()] {
                let first = ClientFirst::read(b"n,,n=user,r=x").unwrap();
                let decoy = Credential::unknown_user_credential("user", Mechanism::Sha256, b"s");
                let (exchange, _) = first.challenge(decoy, "y");
                prop_assert!(exchange.finish(&last).is_err());
            }
        }
    }
}

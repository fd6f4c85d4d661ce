//! Delegation tokens (KIP-48): secrets with a limited lifetime that authenticate as their owner.
//!
//! The secret is derived from the token id and a key that all nodes share, so it is not stored.
//! Clients authenticate with SCRAM, using the token id as user name and the secret as password.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use subtle::ConstantTimeEq;

use crate::scram::{Credential, ITERATIONS_MIN, Mechanism};

/// Value of `delegation.token.secret.key`, from which the secrets of all tokens are derived.
#[derive(Clone)]
pub struct TokenKey(Vec<u8>);

impl TokenKey {
    /// Returns `None` for an empty key.
    pub fn new(text: &str) -> Option<Self> {
        if text.is_empty() {
            return None;
        }
        Some(Self(text.as_bytes().to_vec()))
    }

    /// Returns the secret of a token, which Kafka's protocol calls its HMAC.
    pub fn secret(&self, token_id: &str) -> Vec<u8> {
        Mechanism::Sha512.hmac(&self.0, token_id.as_bytes())
    }

    /// Returns whether `secret` is that of the token. The comparison takes constant time.
    pub fn is_secret_of(&self, token_id: &str, secret: &[u8]) -> bool {
        self.secret(token_id).ct_eq(secret).into()
    }

    /// Returns the SCRAM credential of a token. Its user is `owner`, so a client that proves the
    /// secret is authenticated as the owner. Hashing takes several milliseconds.
    pub fn credential(
        &self,
        token_id: &str,
        owner: String,
        mechanism: Mechanism,
        salt: Vec<u8>,
    ) -> Credential {
        // The secret is binary, so clients use its Base64 form as the password.
        let password = BASE64.encode(self.secret(token_id));
        let salted = mechanism.salted_password(password.as_bytes(), &salt, ITERATIONS_MIN);
        Credential::derive(owner, mechanism, &salted, salt, ITERATIONS_MIN)
    }
}

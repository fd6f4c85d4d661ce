//! SASL mechanisms of the server. Each one reads the messages of a client, returns the responses,
//! and ends with a principal or a [`Failure`].
//!
//! [`plain`] and [`bearer`] have one message, [`scram`] two, [`gssapi`] two or three. Neither
//! responses nor timing reveal whether a user exists. [`client`] contains the mechanisms for
//! connections of this node to others.

pub mod bearer;
pub mod client;
pub mod gssapi;
pub mod plain;
pub mod scram;

use thiserror::Error;

use crate::kerberos::AcceptError;

/// Reason for a failed authentication. Where Kafka defines an error message for the client, the
/// text is the same. No text reveals whether a user exists.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum Failure {
    #[error("Invalid SASL/PLAIN response: expected 3 tokens, got {0}")]
    Tokens(usize),
    #[error("Authentication failed: username not specified")]
    NoUser,
    #[error("Authentication failed: password not specified")]
    NoPassword,
    #[error("Authentication failed: Invalid username or password")]
    Password,
    #[error(
        "Authentication failed: Client requested an authorization id that is different from \
         username"
    )]
    AuthorizationId,
    /// Clients receive the same error for all SCRAM failures.
    #[error("invalid credentials")]
    Scram,
    /// Malformed OAUTHBEARER message.
    #[error("invalid OAUTHBEARER message")]
    Bearer,
    /// The token was rejected. The client has already received the error response `response`; the
    /// reason `why` is only logged.
    #[error("{response}")]
    Token { response: String, why: String },
    #[error(
        "Authentication failed: Client requested an authorization id ({authorization_id}) that is \
         different from the token's principal name ({principal})"
    )]
    OtherPrincipal {
        authorization_id: String,
        principal: String,
    },
    /// The ticket was rejected. The reason is only logged.
    #[error("{0}")]
    Kerberos(#[from] AcceptError),
    /// Retriable, because the client did not cause the error.
    #[error("token verification keys are not loaded yet")]
    Undecided,
}

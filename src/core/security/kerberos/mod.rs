//! Kerberos 5 (RFC 4120). A service needs only its [`keytab`]: a client presents a ticket, which
//! only the key distribution center and this service can decrypt, and proves that it knows the
//! session key ([`ap_exchange`]). Each authenticator is accepted once ([`replay_cache`]). [`rules`]
//! map the client's name to a user name for ACLs. To connect to other services, this node requests
//! tickets itself ([`client_ticket`]).
//!
//! The [`messages`] are contained in GSS-API tokens (RFC 4121), which [`crate::sasl::gssapi`]
//! exchanges. Existing Kerberos libraries have copyleft licences or lack the newer encryption
//! types, so only AES, HMAC and ASN.1 come from libraries.
//!
//! The protocol has these terms:
//!
//! - The *session key* is chosen by the key distribution center for one ticket. The client receives
//!   it with the ticket, and the service finds it inside the ticket.
//! - An *authenticator* is the name of the client and the current time, encrypted with the session
//!   key. The client creates a new one for each connection.
//! - A *subkey* is a key that the client or the service chooses to replace the session key.
//! - AS-REQ and AS-REP request and return a ticket. AP-REQ presents the ticket to the service, and
//!   the optional AP-REP proves the identity of the service.

pub mod ap_exchange;
pub mod cipher;
pub mod client_ticket;
pub mod keytab;
pub mod messages;
pub mod replay_cache;
pub mod rules;
mod sequence;

use std::fmt;

use thiserror::Error;

/// Maximum number of characters of a principal in a log message.
const LOGGED_CHARS_MAX: usize = 200;

/// A principal: `alice@REALM` or `kafka/host@REALM`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Principal {
    /// The components of the name, which slashes separate.
    pub parts: Vec<String>,
    pub realm: String,
}

/// Reason for rejecting a client. It is logged, but not sent to the client.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum AcceptError {
    #[error("invalid Kerberos message ({0})")]
    Message(&'static str),
    #[error("{what} is encrypted with {cipher}; only AES is supported")]
    Cipher { what: &'static str, cipher: String },
    #[error("the ticket or the session uses {0}, which is not in permitted_enctypes of krb5.conf")]
    NotPermitted(String),
    #[error("the keytab has no key for the ticket of {service} ({cipher}, version {version})")]
    Key {
        service: Principal,
        cipher: String,
        version: i64,
    },
    #[error("the authenticator for {0} does not match the session key of the ticket")]
    Owner(Principal),
    #[error("the clock of {client} differs by {seconds} seconds")]
    Clock { client: Principal, seconds: i64 },
    #[error("the ticket of {0} has expired")]
    Expired(Principal),
    #[error("the ticket of {0} is not valid yet")]
    NotYet(Principal),
    #[error("the ticket of {0} is restricted to addresses, which is not supported")]
    Addresses(Principal),
    #[error("replayed authenticator of {0}")]
    Replay(Principal),
    #[error("{0} requires a SASL security layer, which Kafka does not support")]
    Layer(Principal),
    #[error("no rule of sasl.kerberos.principal.to.local.rules matches {0}")]
    NoName(Principal),
    #[error("cannot apply sasl.kerberos.principal.to.local.rules to {0}: {1}")]
    RuleAborted(Principal, ottla_pattern::MatchError),
}

impl AcceptError {
    /// Returns whether the connection is closed without an error response. Kafka maps names after
    /// the authentication, so a client whose name matches no rule gets no error response. All other
    /// failures have the same response.
    pub fn is_silent(&self) -> bool {
        matches!(self, Self::NoName(_) | Self::RuleAborted(..))
    }
}

impl Principal {
    /// Returns `None` if the realm is missing.
    pub fn parse(name: &str) -> Option<Self> {
        let (parts, realm) = name.rsplit_once('@')?;
        Some(Self {
            parts: parts.split('/').map(str::to_owned).collect(),
            realm: realm.to_owned(),
        })
    }

    /// The name as Java writes it.
    pub fn name(&self) -> String {
        format!("{}@{}", self.parts.join("/"), self.realm)
    }
}

/// The name may be logged before the client is authenticated, so it is shortened and special
/// characters are escaped.
impl fmt::Display for Principal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for character in self.name().chars().take(LOGGED_CHARS_MAX) {
            write!(f, "{}", character.escape_debug())?;
        }
        Ok(())
    }
}

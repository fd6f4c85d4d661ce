//! Errors of requests to other nodes.

use std::io::{self, ErrorKind};

use kafka_protocol::protocol::StrBytes;
use ottla_base::ErrorCode;
use ottla_config::Address;
use ottla_security::FileError;
use ottla_security::kerberos::Principal;
use ottla_security::kerberos::client_ticket::TicketError;
use ottla_security::sasl::client::ServerError;
use ottla_wire::WireError;
use rustls::AlertDescription;
use thiserror::Error;

use super::http_client::HttpError;

/// Why a connection was closed whose first response was that of a web server.
pub(crate) const SERVES_HTTP: &str = "the port serves HTTP, not the Kafka protocol";

/// Converts the error code of a response. A code that this node does not know becomes
/// UNKNOWN_SERVER_ERROR.
pub(super) fn decode_error(code: i16) -> ErrorCode {
    ErrorCode::from_code(code).unwrap_or(ErrorCode::UnknownServerError)
}

/// Reason why a request to another node got no usable response.
#[derive(Debug, Error)]
pub enum PeerError {
    #[error("failed to connect to {address}: {source}")]
    Connect { address: Address, source: io::Error },
    #[error("TLS handshake with {address} failed (listener {listener}): {source}")]
    Tls {
        address: Address,
        listener: String,
        source: io::Error,
    },
    #[error("{address} rejected {mechanism} authentication (listener {listener}): {source}")]
    Login {
        address: Address,
        listener: String,
        mechanism: &'static str,
        source: Box<LoginError>,
    },
    #[error("{address} closed the connection{why}")]
    Disconnected {
        address: Address,
        /// Text that follows the message, such as the reason after a colon. May be empty.
        why: String,
    },
    #[error("request to {address} timed out")]
    TimedOut { address: Address },
    #[error("{address} has not answered, and the controller has fenced the broker")]
    Fenced { address: Address },
    #[error("{address} supports no common version of API {key}")]
    UnsupportedVersion { address: Address, key: i16 },
    #[error("no active controller is available")]
    NoController,
    #[error("{address} is not the active controller")]
    NotActive { address: Address },
    #[error("{address}: {source}")]
    Wire { address: Address, source: WireError },
    /// A [`Transport`](crate::Transport) has refused to send the request.
    #[error("request to {address} not sent: {why}")]
    NotSent { address: Address, why: String },
}

impl PeerError {
    /// Returns whether no process listens on the address.
    pub fn is_connection_refused(&self) -> bool {
        match self {
            Self::Connect { source, .. } => source.kind() == ErrorKind::ConnectionRefused,
            _ => false,
        }
    }

    /// Returns whether the node closed the connection or refused a new one, as it does when its
    /// process has ended.
    pub fn is_disconnect(&self) -> bool {
        matches!(self, Self::Disconnected { .. }) || self.is_connection_refused()
    }

    /// Returns whether an immediate retry would fail too: the TLS handshake was rejected, the login
    /// has failed, or a `Transport` has refused to send the request. Returns false if the
    /// connection ended or timed out during the handshake or the login.
    pub fn is_refusal(&self) -> bool {
        match self {
            // rustls reports alerts and certificate errors as invalid data. Invalid input is a host
            // name that is not valid for TLS.
            Self::Tls { source, .. } => {
                matches!(
                    source.kind(),
                    ErrorKind::InvalidData | ErrorKind::InvalidInput
                )
            }
            Self::Login { source, .. } => match source.as_ref() {
                LoginError::Io(error) => error.kind() != ErrorKind::TimedOut,
                _ => true,
            },
            Self::NotSent { .. } => true,
            _ => false,
        }
    }

    /// Returns whether the node could not be reached or did not respond. Another node may respond.
    pub fn is_unreachable(&self) -> bool {
        match self {
            Self::Connect { .. } | Self::Disconnected { .. } | Self::TimedOut { .. } => true,
            Self::Tls { .. } => !self.is_refusal(),
            _ => false,
        }
    }

    pub fn is_from_http_server(&self) -> bool {
        matches!(self, Self::Disconnected { why, .. } if why.ends_with(SERVES_HTTP))
    }

    /// Returns whether the server has refused the client certificate, or requires one.
    pub fn is_about_client_certificate(&self) -> bool {
        let Self::Tls { source, .. } = self else {
            return false;
        };
        let error = source
            .get_ref()
            .and_then(|error| error.downcast_ref::<rustls::Error>());
        let Some(rustls::Error::AlertReceived(alert)) = error else {
            return false;
        };

        [
            AlertDescription::BadCertificate,
            AlertDescription::CertificateExpired,
            AlertDescription::CertificateRequired,
            AlertDescription::CertificateRevoked,
            AlertDescription::CertificateUnknown,
            AlertDescription::UnknownCA,
            AlertDescription::UnsupportedCertificate,
        ]
        .contains(alert)
    }
}

/// Reason why a login at another node failed.
#[derive(Debug, Error)]
pub enum LoginError {
    #[error(transparent)]
    Request(Box<PeerError>),
    #[error("enabled mechanisms: [{0}]")]
    Mechanism(String),
    #[error(
        "{}{}",
        .error.map_or("unknown error code", ErrorCode::name),
        after_colon(.message.as_ref())
    )]
    Rejected {
        error: Option<ErrorCode>,
        message: Option<StrBytes>,
    },
    #[error(transparent)]
    Scram(#[from] ServerError),
    #[error(transparent)]
    Ticket(#[from] TicketError),
    /// The key distribution centers, with the reason why each returned no ticket.
    #[error("failed to obtain a ticket for {service}: {}", listed(.failures))]
    NoTicket {
        service: Principal,
        failures: Vec<(Address, io::Error)>,
    },
    #[error("failed to obtain a token from {url}: {source}")]
    NoToken { url: String, source: HttpError },
    #[error(transparent)]
    File(#[from] FileError),
    /// A local I/O error, or a timeout.
    #[error(transparent)]
    Io(#[from] io::Error),
}

fn after_colon(message: Option<&StrBytes>) -> String {
    match message {
        Some(message) => format!(": {}", message.as_str()),
        None => String::new(),
    }
}

fn listed(failures: &[(Address, io::Error)]) -> String {
    let descriptions: Vec<String> = failures
        .iter()
        .map(|(kdc, error)| format!("{kdc}: {error}"))
        .collect();
    descriptions.join(", ")
}

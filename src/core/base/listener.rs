//! A listener with its security protocol and its addresses. `config` creates listeners from the
//! settings, and each connection refers to one.

use std::fmt;
use std::str::FromStr;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SecurityProtocol {
    Plaintext,
    Ssl,
    SaslPlaintext,
    SaslSsl,
}

impl SecurityProtocol {
    pub const fn name(self) -> &'static str {
        match self {
            Self::Plaintext => "PLAINTEXT",
            Self::Ssl => "SSL",
            Self::SaslPlaintext => "SASL_PLAINTEXT",
            Self::SaslSsl => "SASL_SSL",
        }
    }

    /// Returns whether clients must authenticate with SASL.
    pub const fn has_sasl(self) -> bool {
        matches!(self, Self::SaslPlaintext | Self::SaslSsl)
    }

    /// Returns whether connections are encrypted.
    pub const fn has_tls(self) -> bool {
        matches!(self, Self::Ssl | Self::SaslSsl)
    }

    /// Numeric id in registration records and in the protocol.
    pub const fn id(self) -> i16 {
        match self {
            Self::Plaintext => 0,
            Self::Ssl => 1,
            Self::SaslPlaintext => 2,
            Self::SaslSsl => 3,
        }
    }

    pub fn from_name(name: &str) -> Option<Self> {
        let all = [
            Self::Plaintext,
            Self::Ssl,
            Self::SaslPlaintext,
            Self::SaslSsl,
        ];
        all.into_iter()
            .find(|protocol| protocol.name().eq_ignore_ascii_case(name))
    }
}

/// An unresolved host and port from the configuration.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Address {
    /// Host name or address. If empty, a listener binds to all interfaces, and an advertised
    /// address contains the host name of the machine.
    pub host: String,
    pub port: u16,
}

impl fmt::Display for Address {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.host {
            host if host.contains(':') => write!(f, "[{host}]:{}", self.port),
            host => write!(f, "{host}:{}", self.port),
        }
    }
}

/// `HOST:PORT`, with an IPv6 address in brackets.
impl FromStr for Address {
    type Err = ();

    fn from_str(text: &str) -> Result<Self, ()> {
        let (host, port) = split_host_port(text).ok_or(())?;
        let host = host.to_owned();
        Ok(Self { host, port })
    }
}

/// One entry of `listeners`, combined with the related settings.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Listener {
    /// In upper case.
    pub name: String,
    pub protocol: SecurityProtocol,
    /// Host name or address to bind to. If empty, the listener binds to all interfaces. A host name
    /// stands for all addresses that it resolves to.
    pub host: String,
    pub port: u16,
    /// Entry in `advertised.listeners`. If `None`, the node advertises the address that it listens
    /// on.
    pub advertised: Option<Address>,
    /// Whether this is a controller listener.
    pub is_controller: bool,
}

impl Listener {
    /// Returns whether the listener binds to all interfaces.
    pub fn is_wildcard(&self) -> bool {
        matches!(self.host.as_str(), "" | "0.0.0.0" | "::")
    }
}

/// Splits `host:port`. A scheme and brackets around an IPv6 address are optional.
pub fn split_host_port(text: &str) -> Option<(&str, u16)> {
    let address = text.split_once("://").map_or(text, |(_, rest)| rest);
    let (host, port) = address.rsplit_once(':')?;
    let host = host.strip_prefix('[').unwrap_or(host);
    let host = host.strip_suffix(']').unwrap_or(host);
    if !is_host(host) || !port.bytes().all(|b| b.is_ascii_digit()) {
        return None;
    }
    Some((host, port.parse().ok()?))
}

/// Returns whether all characters are allowed by Kafka in a host name or address, including an IPv6
/// zone index.
pub fn is_host(text: &str) -> bool {
    text.chars()
        .all(|c| c.is_ascii_alphanumeric() || matches!(c, '-' | '%' | '.' | '_' | ':'))
}

//! Origin of a request: the address of the browser and the security of its connection, also behind
//! a reverse proxy.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};

use axum::http::HeaderMap;
use ottla_base::address::AddressRange;

/// Properties of an HTTP connection.
#[derive(Clone)]
pub struct Socket {
    pub peer: SocketAddr,
    pub local: SocketAddr,
    /// Whether the listener is bound to a loopback address.
    pub is_loopback_listener: bool,
    pub has_tls: bool,
    /// Principal of the client certificate.
    pub certified: Option<String>,
}

/// The browser or other client that has sent a request, as far as trusted proxies reveal it.
#[derive(Clone)]
pub struct Caller {
    /// Address for host ACLs, the login back-off and the audit log.
    pub address: IpAddr,
    /// The host in the browser's address bar, with its port.
    pub host: String,
    pub is_https: bool,
    /// Whether the browser runs on this machine and uses a loopback listener.
    pub is_local: bool,
    /// Principal of the client certificate.
    pub certified: Option<String>,
}

impl Caller {
    /// Determines the caller of a request. The `X-Forwarded-` headers count only if the peer is one
    /// of `proxies`.
    pub fn of(socket: &Socket, headers: &HeaderMap, proxies: &[AddressRange]) -> Self {
        let is_proxy = |address: IpAddr| proxies.iter().any(|range| range.contains(address));
        let mut address = socket.peer.ip().to_canonical();
        let is_proxied = is_proxy(address);

        // Each proxy appends its own peer, so the list is read from its end. The first address that
        // is not a trusted proxy is the caller, which may have forged all earlier entries.
        let mut hops = entries(headers, "x-forwarded-for");
        while is_proxy(address)
            && let Some(hop) = hops.pop()
        {
            address = parse_hop(hop);
        }

        let forwarded = |name: &str| {
            if is_proxied {
                entries(headers, name).pop()
            } else {
                None
            }
        };
        let host = forwarded("x-forwarded-host").or_else(|| headers.get("host")?.to_str().ok());
        let is_https = match forwarded("x-forwarded-proto") {
            Some(scheme) => scheme == "https",
            None => socket.has_tls,
        };

        // The certificate of a proxy must not log in all of its users.
        let certified = if is_proxied {
            None
        } else {
            socket.certified.clone()
        };

        Self {
            address,
            host: host.unwrap_or_default().to_owned(),
            is_https,
            is_local: socket.is_loopback_listener && address.is_loopback(),
            certified,
        }
    }

    /// Returns the address under which the limits of the server count a client without a login.
    pub fn network(&self) -> IpAddr {
        network_of(self.address)
    }

    /// Returns whether passwords and cookies are safe from other machines.
    pub fn is_private(&self) -> bool {
        self.is_https || self.is_local
    }
}

/// Returns an IPv4 address unchanged, and the /64 network of an IPv6 address, because one machine
/// usually has all of it.
pub fn network_of(address: IpAddr) -> IpAddr {
    match address.to_canonical() {
        IpAddr::V6(address) => Ipv6Addr::from_bits(address.to_bits() & (u128::MAX << 64)).into(),
        address => address,
    }
}

/// Returns the comma-separated entries of all headers with this name. An entry that is not UTF-8
/// becomes empty.
fn entries<'a>(headers: &'a HeaderMap, name: &str) -> Vec<&'a str> {
    headers
        .get_all(name)
        .into_iter()
        .flat_map(|value| value.as_bytes().split(|byte| *byte == b','))
        .map(|entry| str::from_utf8(entry).unwrap_or_default().trim())
        .collect()
}

/// Parses an entry of `X-Forwarded-For`, which may have a port. An invalid entry becomes the
/// unspecified address, so that it does not get the permissions of the proxy's address.
fn parse_hop(text: &str) -> IpAddr {
    if let Ok(address) = text.parse::<IpAddr>() {
        address.to_canonical()
    } else if let Ok(with_port) = text.parse::<SocketAddr>() {
        with_port.ip().to_canonical()
    } else {
        Ipv4Addr::UNSPECIFIED.into()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn caller(peer: &str, forwarded_for: &str) -> Caller {
        let socket = Socket {
            peer: SocketAddr::new(peer.parse().unwrap(), 1),
            local: "10.0.0.1:9644".parse().unwrap(),
            is_loopback_listener: false,
            has_tls: false,
            certified: Some("User:peer".to_owned()),
        };

        let mut headers = HeaderMap::new();
        for (name, value) in [
            ("host", "node"),
            ("x-forwarded-for", forwarded_for),
            ("x-forwarded-host", "proxy"),
            ("x-forwarded-proto", "https"),
        ] {
            headers.insert(name, value.parse().unwrap());
        }

        Caller::of(&socket, &headers, &["10.1.0.0/16".parse().unwrap()])
    }

    #[test]
    fn only_trusted_proxies_can_name_the_address() {
        for (peer, forwarded_for, expected) in [
            ("10.9.9.9", "1.1.1.1", "10.9.9.9"),
            ("10.1.0.1", "1.1.1.1", "1.1.1.1"),
            ("10.1.0.1", "6.6.6.6, 1.1.1.1:40000, 10.1.0.2", "1.1.1.1"),
            ("10.1.0.1", "1.1.1.1, unknown", "0.0.0.0"),
        ] {
            assert_eq!(caller(peer, forwarded_for).address.to_string(), expected);
        }

        let direct = caller("10.9.9.9", "1.1.1.1");
        assert!(!direct.is_private() && direct.host == "node" && direct.certified.is_some());

        let proxied = caller("10.1.0.1", "1.1.1.1");
        assert!(proxied.is_private() && proxied.host == "proxy" && proxied.certified.is_none());
    }
}

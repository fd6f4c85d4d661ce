//! Addresses under which the node registers in the metadata log.

use std::net::{IpAddr, SocketAddr};
use std::sync::LazyLock;

use dns_lookup::{lookup_addr, lookup_host};
use ottla_config::{BrokerConfig, Listener};
use ottla_metadata::image::Endpoint;

static MACHINE_NAME: LazyLock<String> = LazyLock::new(machine_name);

/// Endpoints of all listeners of a node.
pub(super) struct Endpoints {
    pub controller: Vec<Endpoint>,
    pub broker: Vec<Endpoint>,
}

/// Returns an endpoint for each listener: the advertised address, or else the bound address. A
/// listener on all interfaces is registered with the canonical host name of the machine, as in
/// Kafka. Broker listeners that `advertised.listeners` omits are not registered. May block on DNS.
pub(super) fn registered(config: &BrokerConfig, bound: &[(String, SocketAddr)]) -> Endpoints {
    // All broker listeners are registered in two cases. Either the user has not set
    // `advertised.listeners`: the default of a container must not exclude listeners that the user
    // has added. Or the setting names no broker listener, which would leave the broker without an
    // endpoint.
    let advertises_all = !config.is_set("advertised.listeners")
        || config
            .listeners
            .broker()
            .all(|listener| listener.advertised.is_none());

    let mut endpoints = Endpoints {
        controller: Vec::new(),
        broker: Vec::new(),
    };
    for listener in &config.listeners.all {
        if listener.is_controller {
            endpoints.controller.push(endpoint(config, listener, bound));
        } else if advertises_all || listener.advertised.is_some() {
            endpoints.broker.push(endpoint(config, listener, bound));
        }
    }
    endpoints
}

fn endpoint(
    config: &BrokerConfig,
    listener: &Listener,
    bound: &[(String, SocketAddr)],
) -> Endpoint {
    // With port 0, the actual port is known only after binding.
    let bound_port = match bound.iter().find(|(name, _)| *name == listener.name) {
        Some((_, address)) => address.port(),
        None => listener.port,
    };

    let (host, port) = match config.advertised_address(listener) {
        Some(advertised) if advertised.port == 0 => (advertised.host, bound_port),
        Some(advertised) => (advertised.host, advertised.port),
        None => (listener.host.clone(), bound_port),
    };
    let is_wildcard = matches!(host.as_str(), "" | "0.0.0.0" | "::");
    let host = if is_wildcard {
        MACHINE_NAME.clone()
    } else {
        host
    };

    Endpoint {
        name: listener.name.clone(),
        host,
        port,
        security_protocol: listener.protocol.id(),
    }
}

/// Returns the canonical host name of the machine, or its plain host name if that does not resolve.
/// Blocks on DNS.
fn machine_name() -> String {
    let name = nix::unistd::gethostname()
        .ok()
        .and_then(|name| name.into_string().ok())
        .unwrap_or_else(|| "localhost".to_owned());

    let addresses_of = |name: &str| lookup_host(name).into_iter().flatten().collect();
    canonical_name(&name, addresses_of, |address| lookup_addr(&address).ok()).unwrap_or(name)
}

/// Returns the result of Java's `InetAddress.getCanonicalHostName`, so that a node keeps its
/// address when it replaces Apache Kafka: the name of the machine's first address, preferably of
/// IPv4. It is the address itself if that name does not resolve to it.
fn canonical_name(
    name: &str,
    addresses_of: impl Fn(&str) -> Vec<IpAddr>,
    name_of: impl Fn(IpAddr) -> Option<String>,
) -> Option<String> {
    // `false` sorts first, so this is the first IPv4 address if there is one.
    let address = addresses_of(name).into_iter().min_by_key(IpAddr::is_ipv6)?;
    let canonical = name_of(address).filter(|name| addresses_of(name).contains(&address));
    Some(canonical.unwrap_or_else(|| address.to_string()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_name_of_the_machine_is_that_of_its_address() {
        let addresses_of = |name: &str| match name {
            "ip-10-0-0-5" => vec!["fd00::5".parse().unwrap(), IpAddr::from([10, 0, 0, 5])],
            "kafka-1.example" => vec![IpAddr::from([10, 0, 0, 5])],
            _ => Vec::new(),
        };
        let canonical = |name, reverse: Option<&str>| {
            canonical_name(name, addresses_of, |_| reverse.map(str::to_owned))
        };

        assert_eq!(
            canonical("ip-10-0-0-5", Some("kafka-1.example")).unwrap(),
            "kafka-1.example"
        );
        assert_eq!(
            canonical("ip-10-0-0-5", Some("outdated.example")).unwrap(),
            "10.0.0.5"
        );
        assert_eq!(canonical("ip-10-0-0-5", None).unwrap(), "10.0.0.5");
        assert_eq!(canonical("unknown", None), None);
    }
}

//! Addresses under which the node registers in the metadata log.

use std::net::SocketAddr;
use std::sync::LazyLock;

use dns_lookup::{AddrInfoHints, getaddrinfo};
use ottla_config::{BrokerConfig, Listener};
use ottla_metadata::image::Endpoint;

static MACHINE_NAME: LazyLock<String> = LazyLock::new(machine_name);

/// Endpoints of all listeners of a node.
pub(super) struct Endpoints {
    pub controller: Vec<Endpoint>,
    pub broker: Vec<Endpoint>,
}

/// Returns an endpoint for each listener: the advertised address, or else the bound address. A listener on all interfaces is
/// registered with the full host name of the machine, as in Kafka. Broker listeners that `advertised.listeners` omits
/// are not registered. May block on DNS.
pub(super) fn registered(config: &BrokerConfig, bound: &[(String, SocketAddr)]) -> Endpoints {
    // The default `advertised.listeners` of a container must not exclude listeners that the user has added.
    let advertises_all = !config.is_set("advertised.listeners")
        || config
            .listeners
            .broker()
            .all(|listener| listener.advertised.is_none());
    let of_role = |is_controller: bool| {
        let listeners = config.listeners.all.iter();
        let listeners = listeners.filter(|listener| listener.is_controller == is_controller);
        listeners
            .filter(|listener| is_controller || advertises_all || listener.advertised.is_some())
            .map(|listener| endpoint(config, listener, bound))
            .collect()
    };
    Endpoints {
        controller: of_role(true),
        broker: of_role(false),
    }
}

fn endpoint(config: &BrokerConfig, listener: &Listener, bound: &[(String, SocketAddr)]) -> Endpoint {
    let at = bound.iter().find(|(name, _)| *name == listener.name);
    // With port 0, the actual port is known only after binding.
    let bound_port = at.map_or(listener.port, |(_, address)| address.port());
    let (host, port) = match config.advertised_address(listener) {
        Some(advertised) if advertised.port == 0 => (advertised.host, bound_port),
        Some(advertised) => (advertised.host, advertised.port),
        None => (listener.host.clone(), bound_port),
    };
    let is_everywhere = matches!(host.as_str(), "" | "0.0.0.0" | "::");
    Endpoint {
        name: listener.name.clone(),
        host: if is_everywhere { MACHINE_NAME.clone() } else { host },
        port,
        security_protocol: listener.protocol.id(),
    }
}

fn machine_name() -> String {
    let name = nix::unistd::gethostname()
        .ok()
        .and_then(|name| name.into_string().ok());
    let name = name.unwrap_or_else(|| "localhost".to_owned());
    let canonical = canonical_name(&name);
    with_domain(name, canonical)
}

fn canonical_name(name: &str) -> Option<String> {
    let hints = AddrInfoHints {
        flags: nix::libc::AI_CANONNAME,
        ..AddrInfoHints::default()
    };
    getaddrinfo(Some(name), None, Some(hints))
        .ok()?
        .next()?
        .ok()?
        .canonname
}

/// Returns the canonical name if it adds a domain to the host name. Other machines, such as other pods, may be unable to
/// resolve the short name. Any other canonical name, typically `localhost`, does not identify this machine.
fn with_domain(name: String, canonical: Option<String>) -> String {
    let prefix = format!("{name}.");
    canonical.filter(|full| full.starts_with(&prefix)).unwrap_or(name)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_host_name_gets_its_domain() {
        let full = |canonical: Option<&str>| with_domain("pod-0".to_owned(), canonical.map(str::to_owned));
        assert_eq!(full(Some("pod-0.nodes.example")), "pod-0.nodes.example");
        assert_eq!(full(Some("localhost")), "pod-0");
        assert_eq!(full(None), "pod-0");
    }
}

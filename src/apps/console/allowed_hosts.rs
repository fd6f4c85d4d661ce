//! Host names under which the console accepts requests.
//!
//! A malicious web page can make its own host name resolve to this machine and send requests here
//! through a user's browser (DNS rebinding). The browser then still sends the host name of that
//! page. Therefore the console only accepts names that belong to this node: IP addresses, which
//! cannot be rebound, `localhost`, and the names in the node's configuration.

use std::net::IpAddr;

use ottla_config::{BrokerConfig, ConsoleSettings};

pub(super) struct HostNames(Vec<String>);

impl HostNames {
    pub fn of(config: &BrokerConfig, settings: &ConsoleSettings) -> Self {
        let machine = nix::unistd::gethostname().ok();
        let machine = machine.and_then(|name| name.into_string().ok());
        let listeners = config.listeners.all.iter();
        let advertised = listeners
            .clone()
            .filter_map(|listener| Some(listener.advertised.as_ref()?.host.clone()));
        let of_url = settings
            .url
            .as_deref()
            .and_then(|url| url.split('/').nth(2));
        let names = settings
            .allowed_hosts
            .iter()
            .cloned()
            .chain(
                settings
                    .listeners
                    .iter()
                    .map(|listener| listener.host.clone()),
            )
            .chain(listeners.map(|listener| listener.host.clone()))
            .chain(advertised)
            .chain(of_url.map(|host| without_port(host).to_owned()))
            .chain(machine);
        let names = names.filter(|name| !name.is_empty());
        Self(names.map(|name| name.to_lowercase()).collect())
    }

    /// Returns whether requests for this host are accepted. `host` is the value of the request's
    /// `Host` header, with or without a port. On connections that do not use the loopback
    /// interface, names without a dot are also accepted: they belong to machines in the local
    /// network and to containers.
    pub fn allow(&self, host: &str, is_from_outside: bool) -> bool {
        let name = without_port(host).to_lowercase();
        let is_address = name.trim_matches(['[', ']']).parse::<IpAddr>().is_ok();
        let is_local = name == "localhost" || name.ends_with(".localhost");
        let is_plain = !name.is_empty() && !name.contains('.');
        is_address || is_local || (is_from_outside && is_plain) || self.0.contains(&name)
    }
}

fn without_port(host: &str) -> &str {
    match host.rsplit_once(':') {
        Some((name, port)) if port.bytes().all(|b| b.is_ascii_digit()) && !name.ends_with(':') => {
            name
        }
        _ => host,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_names_of_this_node_get_responses() {
        let names = HostNames(vec!["kafka-1.example.com".to_owned()]);
        for host in [
            "localhost",
            "localhost:9644",
            "LOCALHOST:9644",
            "127.0.0.1:9644",
            "10.0.0.7",
            "[::1]:9644",
            "[::1]",
            "Kafka-1.example.com:9644",
            "page.localhost",
        ] {
            assert!(names.allow(host, false), "{host}");
        }
        for host in [
            "evil.example.com:9644",
            "localhost.example.com",
            "127.0.0.1.example.com",
            "kafka",
            "1.2.3",
            ":9644",
        ] {
            assert!(!names.allow(host, false), "{host}");
        }
        assert!(names.allow("kafka:9644", true) && !names.allow("a.b:9644", true));
    }
}

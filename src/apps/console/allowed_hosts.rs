//! Host names under which the console accepts requests.
//!
//! A malicious web page can make its own host name resolve to this machine and send requests here
//! through a user's browser (DNS rebinding). The browser then still sends the host name of that
//! page. Therefore the console only accepts names that belong to this node: IP addresses, which
//! cannot be rebound, `localhost`, and the names in the node's configuration.

use std::net::IpAddr;

use ottla_config::{BrokerConfig, ConsoleSettings};

/// The host names in the configuration of this node, in lower case.
pub(super) struct HostNames(Vec<String>);

impl HostNames {
    /// Collects the allowed hosts, the hosts of all listeners, the host of the console's URL and
    /// the name of the machine.
    pub fn of(config: &BrokerConfig, settings: &ConsoleSettings) -> Self {
        let mut names = Vec::new();
        names.extend(settings.allowed_hosts.iter().cloned());
        for listener in &settings.listeners {
            names.push(listener.host.clone());
        }

        for listener in &config.listeners.all {
            names.push(listener.host.clone());
            if let Some(advertised) = &listener.advertised {
                names.push(advertised.host.clone());
            }
        }

        // In `scheme://host:port/path`, the host follows the second slash.
        if let Some(url) = &settings.url
            && let Some(host) = url.split('/').nth(2)
        {
            names.push(without_port(host).to_owned());
        }

        if let Ok(machine) = nix::unistd::gethostname()
            && let Ok(machine) = machine.into_string()
        {
            names.push(machine);
        }

        names.retain(|name| !name.is_empty());
        Self(names.iter().map(|name| name.to_lowercase()).collect())
    }

    /// Returns whether requests for this host are accepted. `host` is the value of the request's
    /// `Host` header, with or without a port. On connections that do not use the loopback
    /// interface, names without a dot are also accepted: they belong to machines in the local
    /// network and to containers.
    pub fn allow(&self, host: &str, is_from_outside: bool) -> bool {
        let name = without_port(host).to_lowercase();
        let is_address = name.trim_matches(['[', ']']).parse::<IpAddr>().is_ok();
        let is_local = name == "localhost" || name.ends_with(".localhost");
        let is_unqualified = !name.is_empty() && !name.contains('.');

        is_address || is_local || (is_from_outside && is_unqualified) || self.0.contains(&name)
    }
}

fn without_port(host: &str) -> &str {
    let Some((name, port)) = host.rsplit_once(':') else {
        return host;
    };

    // A double colon belongs to an IPv6 address, as in `::1`.
    let has_port = port.bytes().all(|byte| byte.is_ascii_digit()) && !name.ends_with(':');
    if has_port { name } else { host }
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

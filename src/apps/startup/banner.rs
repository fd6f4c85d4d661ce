//! The banner that a node prints to standard output when it is ready: addresses, data directories
//! and example commands.

use std::net::SocketAddr;
use std::path::Path;

use ottla_config::tiered::TieredSettings;
use ottla_config::{
    BrokerConfig, ConsoleSettings, Key, Listener, SecurityProtocol, Settings as _, keys,
};

const CONSOLE: Key<Vec<String>> = keys::OTTLA_CONSOLE_LISTENERS;
/// Broker to which the commands connect by default.
const DEFAULT_SERVER: &str = "localhost:9092";

pub(super) struct Banner<'a> {
    pub config: &'a BrokerConfig,
    pub cluster_id: &'a str,
    /// The bound addresses, by listener name.
    pub bound: &'a [(String, SocketAddr)],
    pub console: &'a [SocketAddr],
    /// Whether clients have created topics.
    pub has_topics: bool,
    /// Whether the text has hints for a user on this machine.
    pub has_hints: bool,
}

impl Banner<'_> {
    pub fn text(&self) -> String {
        let mut lines = vec![format!(
            "Ottla {} is ready: node {} of cluster {}, for clients of Apache Kafka 4.4",
            env!("CARGO_PKG_VERSION"),
            self.config.node_id,
            self.cluster_id
        )];

        for listener in &self.config.listeners.all {
            lines.extend(self.listener_line(listener));
        }
        lines.extend(self.console_line());

        let dirs: Vec<String> = self
            .config
            .log_dirs
            .iter()
            .map(|dir| absolute(dir))
            .collect();
        lines.push(line("data in", &dirs.join(", ")));
        if let Ok(Some(tiered)) = TieredSettings::of(self.config) {
            lines.push(line("tiered in", &tiered.to_string()));
        }

        if cfg!(debug_assertions) {
            lines.push(line(
                "note",
                "this debug build is several times slower than `cargo run --release -p ottla`",
            ));
        }
        if self.has_hints {
            lines.extend(self.first_commands());
            lines.push(line(
                "stop",
                "Ctrl-C, or SIGTERM: everything is flushed first",
            ));
        }

        lines.join("\n")
    }

    /// Returns `None` if the listener has no bound address.
    fn listener_line(&self, listener: &Listener) -> Option<String> {
        let addresses: Vec<String> = self
            .bound
            .iter()
            .filter(|(name, _)| *name == listener.name)
            .map(|(_, address)| address.to_string())
            .collect();
        if addresses.is_empty() {
            return None;
        }

        let role = if listener.is_controller {
            "controller"
        } else {
            "clients"
        };
        let advertised = match &listener.advertised {
            Some(address) => format!(", known as {address}"),
            None => String::new(),
        };
        let text = format!(
            "{} on {} ({}{advertised})",
            listener.name,
            addresses.join(" and "),
            listener.protocol.name()
        );

        Some(line(role, &text))
    }

    fn console_line(&self) -> Option<String> {
        let Some(address) = self.console.first() else {
            return self.console_off_line();
        };

        let settings = ConsoleSettings::of(self.config);
        let scheme = if settings.tls_listener.is_some() {
            "https"
        } else {
            "http"
        };
        if !self.has_hints {
            return Some(line("console", &format!("{scheme} on {address}")));
        }

        let url = format!("{scheme}://{}", local_name(address));
        // The console serves `/metrics` only on an unsecured cluster, because the metrics name all
        // topics and groups. There, it has a principal although none is configured: the anonymous
        // one.
        let text = if settings.principal.is_some() && !settings.is_principal_configured {
            format!("{url} for browsers, {url}/metrics for Prometheus")
        } else {
            url
        };
        Some(line("console", &text))
    }

    /// Explains how to enable the console, if it is off only by default.
    fn console_off_line(&self) -> Option<String> {
        let is_off_by_default =
            !self.config.is_set(CONSOLE.name()) && self.config.get(CONSOLE).is_empty();
        if !is_off_by_default {
            return None;
        }

        let text = format!("off; {CONSOLE}=localhost:9644 turns it on");
        Some(line("console", &text))
    }

    /// Example commands for a cluster without topics. Empty if clients need additional settings,
    /// because the commands would fail.
    fn first_commands(&self) -> Vec<String> {
        let has_authorizer = self
            .config
            .raw_value("authorizer.class.name")
            .is_some_and(|class| !class.is_empty());
        if self.has_topics || has_authorizer {
            return Vec::new();
        }
        let Some(server) = self.plain_server() else {
            return Vec::new();
        };

        let option = if server == DEFAULT_SERVER {
            String::new()
        } else {
            format!(" -b {server}")
        };
        let command = |label: &str, command: &str| line(label, &format!("ottla {command}{option}"));

        vec![
            command("try", "topic create hello"),
            command("", "produce hello world"),
            command("", "consume hello"),
        ]
    }

    /// The address at which a client on this machine reaches a listener without TLS and login.
    fn plain_server(&self) -> Option<String> {
        let mut listeners = self.config.listeners.broker();
        let listener =
            listeners.find(|listener| listener.protocol == SecurityProtocol::Plaintext)?;
        if let Some(advertised) = &listener.advertised {
            return Some(advertised.to_string());
        }

        let (_, address) = self.bound.iter().find(|(name, _)| *name == listener.name)?;
        Some(local_name(address))
    }
}

fn line(label: &str, text: &str) -> String {
    format!("  {label:<11}{text}")
}

/// Formats a bound address for a client on this machine.
fn local_name(address: &SocketAddr) -> String {
    if address.ip().is_loopback() || address.ip().is_unspecified() {
        format!("localhost:{}", address.port())
    } else {
        address.to_string()
    }
}

fn absolute(path: &Path) -> String {
    std::path::absolute(path)
        .unwrap_or_else(|_| path.to_owned())
        .display()
        .to_string()
}

#[cfg(test)]
mod tests {
    use super::*;
    use ottla_offline::config;

    fn text(settings: &[(&str, &str)], console: &[SocketAddr], has_topics: bool) -> String {
        let own = |(key, value): &(&str, &str)| ((*key).to_owned(), (*value).to_owned());
        let overrides: Vec<_> = settings.iter().map(own).collect();
        let config = config::load(None, &overrides).expect("a configuration");

        let at = |text: &str| text.parse().expect("an address");
        let banner = Banner {
            config: &config,
            cluster_id: "MkU3OEVBNTcwNTJENDM2Qg",
            bound: &[
                ("PLAINTEXT".to_owned(), at("127.0.0.1:9092")),
                ("PLAINTEXT".to_owned(), at("[::1]:9092")),
                ("CONTROLLER".to_owned(), at("127.0.0.1:9093")),
            ],
            console,
            has_topics,
            has_hints: true,
        };
        banner.text()
    }

    #[test]
    fn a_new_node_names_addresses_and_first_commands() {
        let console = "127.0.0.1:9644".parse().expect("an address");
        let text = text(&[("log.dirs", "/var/lib/ottla")], &[console], false);

        for line in [
            "console    http://localhost:9644 for browsers",
            "clients    PLAINTEXT on 127.0.0.1:9092 and [::1]:9092 (PLAINTEXT)",
            "data in    /var/lib/ottla",
            "try        ottla topic create hello\n",
        ] {
            assert!(text.contains(line), "{line}: {text}");
        }
    }

    #[test]
    fn the_banner_omits_commands_that_cannot_work() {
        assert!(
            !text(&[], &[], true).contains("topic create"),
            "there are topics"
        );

        let secured = [
            (
                "listeners",
                "SASL_PLAINTEXT://localhost:9092,CONTROLLER://localhost:9093",
            ),
            (
                "listener.security.protocol.map",
                "SASL_PLAINTEXT:SASL_PLAINTEXT,CONTROLLER:PLAINTEXT",
            ),
            ("sasl.enabled.mechanisms", "SCRAM-SHA-256"),
            ("security.inter.broker.protocol", "SASL_PLAINTEXT"),
            ("sasl.mechanism.inter.broker.protocol", "SCRAM-SHA-256"),
            (
                "listener.name.sasl_plaintext.scram-sha-256.sasl.jaas.config",
                "org.apache.kafka.common.security.scram.ScramLoginModule required username=\"a\" \
                 password=\"b\";",
            ),
        ];
        assert!(
            !text(&secured, &[], false).contains("topic create"),
            "clients need a login"
        );
    }
}

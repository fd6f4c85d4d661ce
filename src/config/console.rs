//! Settings of the web console: listeners, allowed host names and the principal whose permissions apply.
//!
//! The console requires no login. By default, it therefore shows only data that any client on this machine can read.
//! The operator can configure a principal to show more.

use super::authorizer::ANONYMOUS;
use super::broker::BrokerConfig;
use super::compound_values::split_host_port;
use super::error::SettingError;
use super::keys;
use super::listeners::{Address, SecurityProtocol};
use super::sasl::Findings;
use super::settings::Settings;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ConsoleSettings {
    /// Empty if the console is disabled.
    pub listeners: Vec<Address>,
    /// Addresses that serve only the metrics.
    pub metrics_listeners: Vec<Address>,
    pub allowed_hosts: Vec<String>,
    /// Principal for access to topics, groups and records. If `None`, the console only serves metrics.
    pub principal: Option<String>,
}

impl ConsoleSettings {
    pub fn of(config: &BrokerConfig) -> Self {
        let address = |entry: &String| {
            let (host, port) = split_host_port(entry)?;
            let host = host.to_owned();
            Some(Address { host, port })
        };
        let open = || is_open(config).then(|| ANONYMOUS.to_owned());
        Self {
            listeners: config
                .get(keys::OTTLA_CONSOLE_LISTENERS)
                .iter()
                .filter_map(address)
                .collect(),
            metrics_listeners: config
                .get(keys::OTTLA_METRICS_LISTENERS)
                .iter()
                .filter_map(address)
                .collect(),
            allowed_hosts: config.get(keys::OTTLA_CONSOLE_ALLOWED_HOSTS),
            principal: principal(config).or_else(open),
        }
    }
}

fn principal(config: &BrokerConfig) -> Option<String> {
    config
        .get(keys::OTTLA_CONSOLE_PRINCIPAL)
        .filter(|principal| !principal.is_empty())
}

/// Returns whether unauthenticated clients are allowed all operations.
fn is_open(config: &BrokerConfig) -> bool {
    let has_authorizer = !config.get(keys::AUTHORIZER_CLASS_NAME).is_empty();
    let mut listeners = config.listeners.all.iter();
    !has_authorizer && listeners.all(|listener| listener.protocol == SecurityProtocol::Plaintext)
}

pub(super) fn check(config: &BrokerConfig) -> Findings {
    let mut findings = Findings::default();
    if let Some(principal) = principal(config).filter(|principal| !principal.contains(':')) {
        let why = format!("expected type:name, as in User:console, but got {principal}");
        findings
            .problems
            .push(SettingError::new(keys::OTTLA_CONSOLE_PRINCIPAL, why));
    }
    findings
}

#[cfg(test)]
mod tests {
    use super::super::broker::Source;
    use super::*;

    fn load(settings: &[(&str, &str)]) -> Result<ConsoleSettings, String> {
        let overrides: Vec<_> = settings
            .iter()
            .map(|(key, value)| ((*key).to_owned(), (*value).to_owned()))
            .collect();
        let config = BrokerConfig::load(&Source {
            file: None,
            overrides: &overrides,
            environment: &|_| None,
        });
        let config = config.map_err(|error| error.to_string())?;
        Ok(ConsoleSettings::of(&config))
    }

    #[test]
    fn without_a_file_there_is_one_for_this_machine() {
        let settings = load(&[]).expect("the defaults");
        let [listener] = settings.listeners.as_slice() else {
            panic!("one listener: {settings:?}")
        };
        assert_eq!(listener.to_string(), "localhost:9644");
        assert_eq!(settings.principal.as_deref(), Some(ANONYMOUS));
        let off = load(&[("ottla.console.listeners", "")]).expect("no console");
        assert!(off.listeners.is_empty());
    }

    #[test]
    fn the_console_shows_no_data_of_secured_clusters_by_default() {
        const AUTHORIZER: (&str, &str) = (
            "authorizer.class.name",
            "org.apache.kafka.metadata.authorizer.StandardAuthorizer",
        );
        let scram = [
            (
                "listeners",
                "PLAINTEXT://localhost:9092,SASL_PLAINTEXT://localhost:9094,CONTROLLER://localhost:9093",
            ),
            (
                "listener.security.protocol.map",
                "PLAINTEXT:PLAINTEXT,SASL_PLAINTEXT:SASL_PLAINTEXT,CONTROLLER:PLAINTEXT",
            ),
            ("sasl.enabled.mechanisms", "SCRAM-SHA-256"),
        ];
        let named = ("ottla.console.principal", "User:console");
        let principal = |settings: &[(&str, &str)]| load(settings).expect("a good file").principal;
        assert_eq!(principal(&[AUTHORIZER]), None);
        assert_eq!(principal(&scram), None);
        assert_eq!(principal(&[AUTHORIZER, named]).as_deref(), Some("User:console"));
        assert_eq!(
            principal(&[&scram[..], &[named]].concat()).as_deref(),
            Some("User:console")
        );
    }

    #[test]
    fn errors_contain_the_key() {
        let principal = load(&[("ottla.console.principal", "console")]).expect_err("no type");
        assert!(
            principal.contains("ottla.console.principal: expected type:name"),
            "{principal}"
        );
        let listener = load(&[("ottla.console.listeners", "9644")]).expect_err("no host");
        assert!(listener.contains("ottla.console.listeners"), "{listener}");
    }
}

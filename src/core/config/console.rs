//! Settings of the web console: listeners, logins, and the services whose data it shows.
//!
//! Without a login, the console by default shows only data that every client can read.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::net::IpAddr;

use ottla_base::address::AddressRange;

use ottla_pattern::{JavaPattern, Limits};

use super::authorizer::ANONYMOUS;
use super::broker::{BrokerConfig, OriginalValue, ValueLocation, insert};
use super::def::ConfigDef;
use super::error::SettingError;
use super::keys::{self, Key};
use super::listeners::{Address, Listener, SecurityProtocol};
use super::sasl::Findings;
use super::sasl::oauth::{SignedRules, TokenRules, WebLocation};
use super::settings::{Settings, value_or_default};
use super::tls;
use super::value::Value;

const CONNECT_PREFIX: &str = "ottla.console.connect.";
/// Stands for the name of a Kafka Connect cluster in the definitions of its keys.
const NAME: &str = "NAME";

#[derive(Clone, Debug, Default)]
pub struct ConsoleSettings {
    /// Empty if the console is disabled.
    pub listeners: Vec<Address>,
    /// Addresses that serve only the metrics.
    pub metrics_listeners: Vec<Address>,
    pub metrics_allowlist: MetricsAllowlist,
    pub allowed_hosts: Vec<String>,
    /// URL of the page, without a trailing slash.
    pub url: Option<String>,
    /// The listener whose TLS settings apply. `None` if the console serves HTTP.
    pub tls_listener: Option<Listener>,
    pub trusted_proxies: Vec<AddressRange>,
    /// Principal of requests without a login. If `None`, a login is required.
    pub principal: Option<String>,
    /// Whether `principal` is set in the configuration. Otherwise, it is the anonymous principal of
    /// an open cluster.
    pub is_principal_configured: bool,
    /// Names of the listeners whose passwords are accepted.
    pub login_listeners: Vec<String>,
    pub oidc: Option<OidcSettings>,
    pub is_read_only: bool,
    /// Whether the anonymous principal of an open cluster can make changes from other machines.
    pub allows_anonymous_changes: bool,
    /// Budget for all requests in progress.
    pub memory_bytes: usize,
    pub shows_records: bool,
    pub allows_export: bool,
    pub schema_registry: Option<WebService>,
    /// Path of a Protobuf descriptor set.
    pub descriptor_set: Option<String>,
    /// Topics and the full names of their messages in the descriptor set. A topic that ends with
    /// `*` is a prefix.
    pub protobuf_key_types: Vec<(String, String)>,
    pub protobuf_value_types: Vec<(String, String)>,
    /// Kafka Connect clusters by name.
    pub connect: BTreeMap<String, ConnectCluster>,
}

/// An HTTP service outside the cluster.
#[derive(Clone, PartialEq, Eq)]
pub struct WebService {
    pub location: WebLocation,
    /// User name and password for basic authentication, or client id and secret.
    pub username: Option<String>,
    pub password: Option<String>,
}

/// Omits the passwords.
impl fmt::Debug for WebService {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.location.url)
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ConnectCluster {
    pub service: WebService,
    pub allows_editing: bool,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct OidcSettings {
    /// The issuer URL, with the client id as the user name.
    pub provider: WebService,
    pub scopes: Vec<String>,
    /// Rules for ID tokens.
    pub rules: SignedRules,
}

/// `ottla.metrics.allowlist`, with the semantics of the Strimzi Metrics Reporter.
#[derive(Clone, Debug, Default)]
pub struct MetricsAllowlist(Vec<JavaPattern>);

impl MetricsAllowlist {
    pub fn allows(&self, name: &str) -> bool {
        let stem = name.trim_end_matches("_total").trim_end_matches("_info");
        let matches = |pattern: &JavaPattern| {
            [name, stem]
                .iter()
                .any(|name| pattern.is_match(name) == Ok(true))
        };
        self.0.is_empty() || !name.starts_with("kafka_") || self.0.iter().any(matches)
    }
}

impl BrokerConfig {
    pub fn probe_listeners(&self) -> Vec<Address> {
        let entries = self.get(keys::OTTLA_PROBE_LISTENERS);
        entries
            .iter()
            .filter_map(|entry| entry.parse().ok())
            .collect()
    }
}

impl ConsoleSettings {
    /// Returns the settings of a configuration that has passed the startup checks.
    pub fn of(config: &BrokerConfig) -> Self {
        Reader::new(config).settings()
    }
}

pub(super) fn check(config: &BrokerConfig) -> Findings {
    let mut reader = Reader::new(config);
    reader.settings();
    reader.findings
}

/// Gives a built-in console on all addresses the host of the first listener, so that it is no more
/// exposed than the node.
pub(super) fn restrict_default_listener(originals: &mut BTreeMap<String, OriginalValue>) {
    const KEY: &str = "ottla.console.listeners";
    let built_in = originals
        .get(KEY)
        .filter(|console| console.location == ValueLocation::BuiltIn);
    let port = built_in.and_then(|console| console.value.strip_prefix(':'));
    let host = originals.get("listeners").and_then(|listeners| {
        let mut entries = listeners.value.split(',').map(str::trim);
        let (_, address) = entries
            .find(|entry| !entry.starts_with("CONTROLLER:"))?
            .split_once("://")?;
        Some(address.rsplit_once(':')?.0)
    });
    if let Some(address) = host.zip(port).map(|(host, port)| format!("{host}:{port}")) {
        insert(originals, KEY, &address, ValueLocation::BuiltIn);
    }
}

/// Returns the name under which a key with a variable part is defined: a key of a Kafka Connect
/// cluster, or a TLS key of a service.
pub(super) fn defined_name(key: &str) -> Option<String> {
    let of_connect = connect_key(key).map(|(_, rest)| rest);
    let rest = of_connect
        .or_else(|| key.strip_prefix("ottla.console.schema.registry."))
        .or_else(|| key.strip_prefix("ottla.console.oidc."))?;
    if rest.starts_with("ssl.") {
        Some(rest.to_owned())
    } else {
        of_connect.map(|rest| format!("{CONNECT_PREFIX}{NAME}.{rest}"))
    }
}

/// Splits a key of a Kafka Connect cluster into the name of the cluster and the rest.
fn connect_key(key: &str) -> Option<(&str, &str)> {
    key.strip_prefix(CONNECT_PREFIX)?.split_once('.')
}

/// The values of one Kafka Connect cluster.
struct ConnectValues<'a> {
    config: &'a BrokerConfig,
    name: &'a str,
}

impl Settings for ConnectValues<'_> {
    fn value(&self, def: &ConfigDef) -> Option<Value> {
        value_or_default(
            def,
            self.config.raw_value(&def.name.replace(NAME, self.name)),
        )
    }
}

struct Reader<'a> {
    config: &'a BrokerConfig,
    findings: Findings,
}

impl<'a> Reader<'a> {
    fn new(config: &'a BrokerConfig) -> Self {
        let findings = Findings::default();
        Self { config, findings }
    }

    fn metrics_allowlist(&mut self) -> MetricsAllowlist {
        const KEY: Key<Vec<String>> = keys::OTTLA_METRICS_ALLOWLIST;
        let mut patterns = Vec::new();
        for text in self.config.get(KEY) {
            match JavaPattern::whole(&text, Limits::NAMES) {
                Ok(pattern) => patterns.push(pattern),
                Err(why) => self.reject(KEY, format!("{text}: {why}")),
            }
        }
        MetricsAllowlist(patterns)
    }

    fn settings(&mut self) -> ConsoleSettings {
        let config = self.config;
        let addresses = |key: Key<Vec<String>>| -> Vec<Address> {
            let entries = config.get(key);
            entries
                .iter()
                .filter_map(|entry| entry.parse().ok())
                .collect()
        };
        let principal = self.principal();
        let url = self.url(
            keys::OTTLA_CONSOLE_URL.name(),
            config.get(keys::OTTLA_CONSOLE_URL),
        );
        let login_listeners = self.login_listeners();
        let shows_records = config.get(keys::OTTLA_CONSOLE_RECORDS_ENABLE);
        ConsoleSettings {
            listeners: addresses(keys::OTTLA_CONSOLE_LISTENERS),
            metrics_listeners: addresses(keys::OTTLA_METRICS_LISTENERS),
            metrics_allowlist: self.metrics_allowlist(),
            allowed_hosts: config.get(keys::OTTLA_CONSOLE_ALLOWED_HOSTS),
            url: url.map(|url| url.trim_end_matches('/').to_owned()),
            tls_listener: self.tls_listener(),
            trusted_proxies: self.trusted_proxies(),
            is_principal_configured: principal.is_some(),
            principal: principal.or_else(|| is_open(config).then(|| ANONYMOUS.to_owned())),
            oidc: self.oidc(&login_listeners),
            login_listeners: self.password_listeners(login_listeners),
            is_read_only: config.get(keys::OTTLA_CONSOLE_READ_ONLY),
            allows_anonymous_changes: config.get(keys::OTTLA_CONSOLE_ANONYMOUS_CHANGES_ENABLE),
            memory_bytes: usize::try_from(config.get(keys::OTTLA_CONSOLE_MEMORY_BYTES))
                .unwrap_or(usize::MAX),
            shows_records,
            allows_export: shows_records && config.get(keys::OTTLA_CONSOLE_EXPORT_ENABLE),
            schema_registry: self.service(
                "ottla.console.schema.registry.",
                keys::OTTLA_CONSOLE_SCHEMA_REGISTRY_URL.name(),
                config.get(keys::OTTLA_CONSOLE_SCHEMA_REGISTRY_USERNAME),
                config.get(keys::OTTLA_CONSOLE_SCHEMA_REGISTRY_PASSWORD),
            ),
            descriptor_set: not_empty(config.get(keys::OTTLA_CONSOLE_PROTOBUF_DESCRIPTOR_SET)),
            protobuf_key_types: self.protobuf_types(keys::OTTLA_CONSOLE_PROTOBUF_KEY_TYPES),
            protobuf_value_types: self.protobuf_types(keys::OTTLA_CONSOLE_PROTOBUF_VALUE_TYPES),
            connect: self.connect_clusters(),
        }
    }

    fn reject(&mut self, key: impl Into<String>, why: impl ToString) {
        self.findings.problems.push(SettingError::new(key, why));
    }

    fn principal(&mut self) -> Option<String> {
        let principal = not_empty(self.config.get(keys::OTTLA_CONSOLE_PRINCIPAL))?;
        if !principal.contains(':') {
            let why = format!("expected type:name, as in User:console, but got {principal}");
            self.reject(keys::OTTLA_CONSOLE_PRINCIPAL, why);
        }
        Some(principal)
    }

    fn tls_listener(&mut self) -> Option<Listener> {
        let name = not_empty(self.config.get(keys::OTTLA_CONSOLE_TLS_LISTENER))?;
        let listener = self.config.listeners.by_name(&name.to_uppercase());
        let listener = listener
            .filter(|listener| listener.protocol.has_tls())
            .cloned();
        if listener.is_none() {
            let why = format!("this node has no SSL or SASL_SSL listener with the name {name}");
            self.reject(keys::OTTLA_CONSOLE_TLS_LISTENER, why);
        }
        listener
    }

    fn login_listeners(&mut self) -> Vec<String> {
        let config = self.config;
        let names = config.get(keys::OTTLA_CONSOLE_LOGIN_LISTENERS);
        if names.is_empty() {
            return config
                .listeners
                .broker()
                .map(|listener| listener.name.clone())
                .collect();
        }
        let names: Vec<String> = names.iter().map(|name| name.to_uppercase()).collect();
        for name in names
            .iter()
            .filter(|name| config.listeners.by_name(name).is_none())
        {
            let why = format!("this node has no listener with the name {name}");
            self.reject(keys::OTTLA_CONSOLE_LOGIN_LISTENERS, why);
        }
        names
    }

    /// By default, leaves out the listeners on which a password is not sufficient.
    fn password_listeners(&self, mut names: Vec<String>) -> Vec<String> {
        let config = self.config;
        if config.get(keys::OTTLA_CONSOLE_LOGIN_LISTENERS).is_empty() {
            let needs_certificate = |listener| tls::requires_certificates(config, listener);
            names.retain(|name| {
                !config
                    .listeners
                    .by_name(name)
                    .is_some_and(needs_certificate)
            });
        }
        names
    }

    fn trusted_proxies(&mut self) -> Vec<AddressRange> {
        let mut ranges = Vec::new();
        for entry in self.config.get(keys::OTTLA_CONSOLE_TRUSTED_PROXIES) {
            let single = entry.parse::<IpAddr>().map(AddressRange::single);
            match single.or_else(|_| entry.parse::<AddressRange>()) {
                Ok(range) => ranges.push(range),
                Err(error) => self.reject(
                    keys::OTTLA_CONSOLE_TRUSTED_PROXIES,
                    format!("{entry}: {error}"),
                ),
            }
        }
        ranges
    }

    fn protobuf_types(&mut self, key: Key<Vec<String>>) -> Vec<(String, String)> {
        let (name, file_key) = (key.name(), keys::OTTLA_CONSOLE_PROTOBUF_DESCRIPTOR_SET);
        let mut types = Vec::new();
        for entry in self.config.get(key) {
            match entry.split_once(':') {
                Some((topic, message)) => {
                    types.push((topic.trim().to_owned(), message.trim().to_owned()))
                }
                None => self.reject(
                    name,
                    format!("expected topic:message, as in orders:shop.Order, but got {entry}"),
                ),
            }
        }
        if !types.is_empty() && not_empty(self.config.get(file_key)).is_none() {
            self.reject(file_key, format!("required with {name}"));
        }
        types
    }

    fn oidc(&mut self, login_listeners: &[String]) -> Option<OidcSettings> {
        let config = self.config;
        let provider = self.service(
            "ottla.console.oidc.",
            keys::OTTLA_CONSOLE_OIDC_ISSUER_URL.name(),
            config.get(keys::OTTLA_CONSOLE_OIDC_CLIENT_ID),
            config.get(keys::OTTLA_CONSOLE_OIDC_CLIENT_SECRET),
        )?;
        for key in [keys::OTTLA_CONSOLE_OIDC_CLIENT_ID, keys::OTTLA_CONSOLE_URL] {
            if not_empty(config.get(key)).is_none() {
                self.reject(
                    key,
                    format!("required with {}", keys::OTTLA_CONSOLE_OIDC_ISSUER_URL),
                );
            }
        }
        let rules = SignedRules {
            audiences: Some(vec![provider.username.clone()?]),
            issuer: Some(provider.location.url.clone()),
            clock_skew_s: config.get(keys::SASL_OAUTHBEARER_CLOCK_SKEW_SECONDS).into(),
            scope_claim: config.get(keys::SASL_OAUTHBEARER_SCOPE_CLAIM_NAME),
            subject_claim: self.subject_claim(login_listeners),
        };
        Some(OidcSettings {
            provider,
            scopes: config.get(keys::OTTLA_CONSOLE_OIDC_SCOPES),
            rules,
        })
    }

    /// Returns the claim with the user name. A listener can have its own.
    fn subject_claim(&mut self, login_listeners: &[String]) -> String {
        const KEY: Key<String> = keys::SASL_OAUTHBEARER_SUB_CLAIM_NAME;
        let config = self.config;
        let listeners = login_listeners
            .iter()
            .filter_map(|name| config.listeners.by_name(name));
        for tokens in listeners.filter_map(|listener| config.sasl(listener).tokens) {
            match tokens {
                TokenRules::Signed(rules, _) => return rules.subject_claim,
                TokenRules::Strimzi(rules, _) => match rules.usernames.first() {
                    Some(name) if name.prefix.is_empty() => return name.claim.clone(),
                    // The console cannot add the prefix, and the bare name could be that of another
                    // principal.
                    _ => self.reject(
                        keys::OTTLA_CONSOLE_OIDC_ISSUER_URL,
                        "cannot be combined with a login listener that has oauth.username.prefix",
                    ),
                },
                TokenRules::Unsigned(_) => {}
            }
        }
        config.get(KEY)
    }

    fn connect_clusters(&mut self) -> BTreeMap<String, ConnectCluster> {
        let config = self.config;
        let split = config.raw_values().filter_map(|(key, _)| connect_key(key));
        let names: BTreeSet<&str> = split.map(|(name, _)| name).collect();
        let mut clusters = BTreeMap::new();
        for name in names {
            let values = ConnectValues { config, name };
            let url_key = keys::OTTLA_CONSOLE_CONNECT_NAME_URL
                .name()
                .replace(NAME, name);
            if config.raw_value(&url_key).is_none() {
                self.reject(
                    &url_key,
                    "required, because other keys of this Kafka Connect cluster are set",
                );
            }
            let service = self.service(
                &format!("{CONNECT_PREFIX}{name}."),
                &url_key,
                values.get(keys::OTTLA_CONSOLE_CONNECT_NAME_USERNAME),
                values.get(keys::OTTLA_CONSOLE_CONNECT_NAME_PASSWORD),
            );
            if let Some(service) = service {
                let allows_editing = values.get(keys::OTTLA_CONSOLE_CONNECT_NAME_EDIT);
                clusters.insert(
                    name.to_owned(),
                    ConnectCluster {
                        service,
                        allows_editing,
                    },
                );
            }
        }
        clusters
    }

    /// Returns `None` if the URL is not set or invalid. `prefix` precedes the TLS keys of the
    /// service.
    fn service(
        &mut self,
        prefix: &str,
        url_key: &str,
        username: Option<String>,
        password: Option<String>,
    ) -> Option<WebService> {
        let config = self.config;
        let url = self.url(
            url_key,
            config.raw_value(url_key).map(|url| url.trim().to_owned()),
        )?;
        let lookup = |key: &str| config.raw_value(&format!("{prefix}{key}"));
        // Only the keys with the prefix apply, so the listener is a placeholder.
        let listener = Listener {
            name: "CONSOLE".to_owned(),
            protocol: SecurityProtocol::Ssl,
            host: String::new(),
            port: 0,
            advertised: None,
            is_controller: false,
        };
        let tls = match tls::client::settings(&lookup, &listener) {
            Ok(tls) => tls,
            Err(error) => {
                self.reject(format!("{prefix}{}", error.key), error.problem);
                return None;
            }
        };
        Some(WebService {
            location: WebLocation {
                url,
                tls: Some(Box::new(tls)),
                connect_ms_max: None,
                read_ms_max: None,
            },
            username: not_empty(username),
            password: not_empty(password),
        })
    }

    /// Validates a URL. It must not contain a password, because DescribeConfigs and error messages
    /// show it.
    fn url(&mut self, key: &str, url: Option<String>) -> Option<String> {
        let url = not_empty(url)?;
        let rest = url.strip_prefix("https://").or(url.strip_prefix("http://"));
        let is_plain = |byte: u8| byte.is_ascii_graphic() && !b"@?#;".contains(&byte);
        if rest.is_some_and(|rest| !rest.is_empty() && rest.bytes().all(is_plain)) {
            Some(url)
        } else {
            self.reject(
                key,
                "expected an http or https URL without a user name, a query or a fragment",
            );
            None
        }
    }
}

fn not_empty(text: Option<String>) -> Option<String> {
    text.filter(|text| !text.is_empty())
}

/// Returns whether unauthenticated clients are allowed all operations.
fn is_open(config: &BrokerConfig) -> bool {
    let has_authorizer = !config.get(keys::AUTHORIZER_CLASS_NAME).is_empty();
    let mut listeners = config.listeners.all.iter();
    !has_authorizer && listeners.all(|listener| listener.protocol == SecurityProtocol::Plaintext)
}

#[cfg(test)]
mod tests {
    //! Tests of the settings of the console.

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
                "PLAINTEXT://localhost:9092,SASL_PLAINTEXT://localhost:9094,CONTROLLER://\
                 localhost:9093",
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
        assert_eq!(
            principal(&[AUTHORIZER, named]).as_deref(),
            Some("User:console")
        );
        assert_eq!(
            principal(&[&scram[..], &[named]].concat()).as_deref(),
            Some("User:console")
        );
    }

    #[test]
    fn each_connect_cluster_has_its_own_keys() {
        let settings = load(&[
            ("ottla.console.connect.a.url", "https://a:8083"),
            ("ottla.console.connect.a.password", "hush"),
            ("ottla.console.connect.a.ssl.truststore.location", "/a.p12"),
            ("ottla.console.connect.b.url", "http://b:8083"),
            ("ottla.console.connect.b.edit", "true"),
        ]);
        let settings = settings.expect("two clusters");
        let (a, b) = (&settings.connect["a"], &settings.connect["b"]);
        assert!(!a.allows_editing && b.allows_editing);
        assert_eq!(
            (a.service.password.as_deref(), b.service.password.as_deref()),
            (Some("hush"), None)
        );
        let has_truststore = |cluster: &ConnectCluster| {
            let tls = cluster.service.location.tls.as_ref();
            tls.is_some_and(|tls| tls.truststore.is_some())
        };
        assert!(has_truststore(a) && !has_truststore(b));
        assert!(!format!("{settings:?}").contains("hush"));
    }

    #[test]
    fn invalid_values_prevent_the_start() {
        for (key, value, named) in [
            ("connect.a.edit", "perhaps", "connect.a.edit"),
            ("connect.a.username", "u", "connect.a.url"),
            (
                "schema.registry.url",
                "http://u:hush@registry",
                "schema.registry.url",
            ),
            ("oidc.issuer.url", "https://provider", "oidc.client.id"),
            ("protobuf.value.types", "orders", "protobuf.value.types"),
            (
                "protobuf.key.types",
                "orders:shop.Id",
                "protobuf.descriptor.set",
            ),
            ("tls.listener", "PLAINTEXT", "tls.listener"),
            ("login.listeners", "NONE", "login.listeners"),
            ("trusted.proxies", "proxy", "trusted.proxies"),
        ] {
            let error = load(&[(&format!("ottla.console.{key}"), value)]).expect_err(key);
            assert!(
                error.contains(&format!("ottla.console.{named}: ")),
                "{error}"
            );
            assert!(!error.contains("hush"), "{error}");
        }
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

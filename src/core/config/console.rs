//! Settings of the web console: listeners, logins, and the services whose data it shows.
//!
//! Without a login, the console by default shows only data that every client can read. A cluster is
//! called open if the node has no authorizer and only PLAINTEXT listeners. Requests without a login
//! then run as the anonymous principal. Other clusters require a login, unless a principal is
//! configured.
//!
//! The console has no users of its own. It takes them from the node's Kafka listeners: those in
//! `ottla.console.login.listeners`, or by default all broker listeners. These listeners are called
//! login candidates, and serve both kinds of login:
//!
//! - A password login accepts their users. By default, this excludes listeners that also require a
//!   client certificate. The remaining candidates are called login listeners.
//! - A login with OpenID Connect takes the user name from the same token claim as they do, so that
//!   a user has the same principal in the console and on the listener.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::net::IpAddr;

use ottla_base::address::AddressRange;

use ottla_pattern::{JavaPattern, Limits};

use super::authorizer::ANONYMOUS;
use super::broker::{BrokerConfig, Originals, ValueLocation, insert, is_built_in};
use super::def::ConfigDef;
use super::error::SettingError;
use super::keys::{self, Key};
use super::listeners::{Address, Listener, SecurityProtocol, unbound_listener};
use super::sasl::Findings;
use super::sasl::oauth::{SignedRules, TokenRules, WebLocation};
use super::settings::{Settings, value_or_default};
use super::tls;
use super::value::Value;

const CONNECT_PREFIX: &str = "ottla.console.connect.";
/// Placeholder for the name of a Kafka Connect cluster in the definitions of its keys.
const NAME: &str = "NAME";

/// The parsed `ottla.console.*` and `ottla.metrics.*` settings.
#[derive(Clone, Debug, Default)]
pub struct ConsoleSettings {
    /// Empty if the console is disabled.
    pub listeners: Vec<Address>,
    /// Addresses that serve only the metrics.
    pub metrics_listeners: Vec<Address>,
    pub metrics_allowlist: MetricsAllowlist,

    /// Additional host names that requests can use, such as that of a reverse proxy.
    pub allowed_hosts: Vec<String>,
    /// URL of the page, without a trailing slash.
    pub url: Option<String>,
    /// The listener whose TLS settings apply. `None` if the console serves HTTP.
    pub tls_listener: Option<Listener>,
    /// Reverse proxies whose `X-Forwarded-*` headers are trusted.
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
    /// Whether records can be downloaded.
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
    /// Whether the console can create and edit connectors, whose settings can run code on the
    /// workers.
    pub allows_editing: bool,
}

/// Settings of the login with OpenID Connect.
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
pub struct MetricsAllowlist {
    patterns: Vec<JavaPattern>,
}

impl MetricsAllowlist {
    /// Returns whether the metric is exported. The list applies only to the metrics of Kafka, and
    /// an empty list allows all of them.
    pub fn allows(&self, name: &str) -> bool {
        if self.patterns.is_empty() || !name.starts_with("kafka_") {
            return true;
        }

        // A pattern can name a metric with or without the suffix of its Prometheus type.
        let stem = name.trim_end_matches("_total").trim_end_matches("_info");
        self.patterns
            .iter()
            .any(|pattern| pattern.is_match(name) == Ok(true) || pattern.is_match(stem) == Ok(true))
    }
}

impl BrokerConfig {
    /// Returns the addresses in `ottla.probe.listeners`, which serve health checks such as
    /// `/ready`.
    pub fn probe_listeners(&self) -> Vec<Address> {
        addresses(self, keys::OTTLA_PROBE_LISTENERS)
    }
}

/// Parses a list of `host:port` entries. Invalid ones were rejected when the file was loaded.
fn addresses(config: &BrokerConfig, key: Key<Vec<String>>) -> Vec<Address> {
    config
        .get(key)
        .iter()
        .filter_map(|entry| entry.parse().ok())
        .collect()
}

impl ConsoleSettings {
    /// Returns the settings of a configuration that has passed the startup checks.
    pub fn of(config: &BrokerConfig) -> Self {
        Reader::new(config).settings()
    }
}

/// Parses the settings only to collect their problems.
pub(super) fn check(config: &BrokerConfig) -> Findings {
    let mut reader = Reader::new(config);
    reader.settings();
    reader.findings
}

/// Narrows a built-in console address without a host, such as `:9644`, to the host of the node's
/// first listener. If the user binds that listener to `localhost`, the console is then not
/// reachable from other machines either.
pub(super) fn restrict_default_listener(originals: &mut Originals) {
    const KEY: &str = "ottla.console.listeners";

    if is_built_in(originals, KEY)
        && let Some(console) = originals.get(KEY)
        && let Some(port) = console.value.strip_prefix(':')
        && let Some(host) = first_listener_host(originals)
    {
        let address = format!("{host}:{port}");
        insert(originals, KEY, &address, ValueLocation::BuiltIn);
    }
}

/// Returns the host of the first entry of `listeners` that is not the controller listener.
fn first_listener_host(originals: &Originals) -> Option<&str> {
    let listeners = originals.get("listeners")?;
    let entry = listeners
        .value
        .split(',')
        .map(str::trim)
        .find(|entry| !entry.starts_with("CONTROLLER:"))?;

    let (_name, address) = entry.split_once("://")?;
    let (host, _port) = address.rsplit_once(':')?;
    Some(host)
}

/// Maps a key with a variable part to the name of its definition:
///
/// - `ottla.console.connect.east.url` is defined as `ottla.console.connect.NAME.url`.
/// - A TLS key of a service, such as `ottla.console.oidc.ssl.truststore.type`, is defined as the
///   broker key `ssl.truststore.type`.
pub(super) fn defined_name(key: &str) -> Option<String> {
    if let Some((_cluster, rest)) = connect_key(key) {
        if rest.starts_with("ssl.") {
            return Some(rest.to_owned());
        }
        return Some(format!("{CONNECT_PREFIX}{NAME}.{rest}"));
    }

    let rest = key
        .strip_prefix("ottla.console.schema.registry.")
        .or_else(|| key.strip_prefix("ottla.console.oidc."))?;
    rest.starts_with("ssl.").then(|| rest.to_owned())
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
        let key = def.name.replace(NAME, self.name);
        value_or_default(def, self.config.raw_value(&key))
    }
}

/// Parses the settings. It continues after an invalid value, so that all problems are reported at
/// once.
struct Reader<'a> {
    config: &'a BrokerConfig,
    findings: Findings,
}

impl<'a> Reader<'a> {
    fn new(config: &'a BrokerConfig) -> Self {
        let findings = Findings::default();
        Self { config, findings }
    }

    /// Reads all settings. Their problems are reported in the order in which they are read here.
    fn settings(&mut self) -> ConsoleSettings {
        let config = self.config;

        let configured_principal = self.principal();
        let is_principal_configured = configured_principal.is_some();
        let default_principal = is_open(config).then(|| ANONYMOUS.to_owned());
        let principal = configured_principal.or(default_principal);

        let url = self.url(
            keys::OTTLA_CONSOLE_URL.name(),
            config.get(keys::OTTLA_CONSOLE_URL),
        );
        let login_candidates = self.login_candidates();
        let metrics_allowlist = self.metrics_allowlist();
        let tls_listener = self.tls_listener();
        let trusted_proxies = self.trusted_proxies();
        let oidc = self.oidc(&login_candidates);

        let schema_registry = self.service(
            "ottla.console.schema.registry.",
            keys::OTTLA_CONSOLE_SCHEMA_REGISTRY_URL.name(),
            config.get(keys::OTTLA_CONSOLE_SCHEMA_REGISTRY_USERNAME),
            config.get(keys::OTTLA_CONSOLE_SCHEMA_REGISTRY_PASSWORD),
        );
        let protobuf_key_types = self.protobuf_types(keys::OTTLA_CONSOLE_PROTOBUF_KEY_TYPES);
        let protobuf_value_types = self.protobuf_types(keys::OTTLA_CONSOLE_PROTOBUF_VALUE_TYPES);
        let connect = self.connect_clusters();

        let memory_bytes = config.get(keys::OTTLA_CONSOLE_MEMORY_BYTES);
        let shows_records = config.get(keys::OTTLA_CONSOLE_RECORDS_ENABLE);

        ConsoleSettings {
            listeners: addresses(config, keys::OTTLA_CONSOLE_LISTENERS),
            metrics_listeners: addresses(config, keys::OTTLA_METRICS_LISTENERS),
            metrics_allowlist,
            allowed_hosts: config.get(keys::OTTLA_CONSOLE_ALLOWED_HOSTS),
            url: url.map(|url| url.trim_end_matches('/').to_owned()),
            tls_listener,
            trusted_proxies,
            is_principal_configured,
            principal,
            oidc,
            login_listeners: self.login_listeners(login_candidates),
            is_read_only: config.get(keys::OTTLA_CONSOLE_READ_ONLY),
            allows_anonymous_changes: config.get(keys::OTTLA_CONSOLE_ANONYMOUS_CHANGES_ENABLE),
            memory_bytes: usize::try_from(memory_bytes).unwrap_or(usize::MAX),
            shows_records,
            allows_export: shows_records && config.get(keys::OTTLA_CONSOLE_EXPORT_ENABLE),
            schema_registry,
            descriptor_set: not_empty(config.get(keys::OTTLA_CONSOLE_PROTOBUF_DESCRIPTOR_SET)),
            protobuf_key_types,
            protobuf_value_types,
            connect,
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

    fn metrics_allowlist(&mut self) -> MetricsAllowlist {
        const KEY: Key<Vec<String>> = keys::OTTLA_METRICS_ALLOWLIST;

        let mut patterns = Vec::new();
        for text in self.config.get(KEY) {
            match JavaPattern::whole(&text, Limits::NAMES) {
                Ok(pattern) => patterns.push(pattern),
                Err(why) => self.reject(KEY, format!("{text}: {why}")),
            }
        }

        MetricsAllowlist { patterns }
    }

    fn tls_listener(&mut self) -> Option<Listener> {
        let name = not_empty(self.config.get(keys::OTTLA_CONSOLE_TLS_LISTENER))?;

        if let Some(listener) = self.config.listeners.by_name(&name.to_uppercase())
            && listener.protocol.has_tls()
        {
            return Some(listener.clone());
        }

        let why = format!("this node has no SSL or SASL_SSL listener with the name {name}");
        self.reject(keys::OTTLA_CONSOLE_TLS_LISTENER, why);
        None
    }

    /// Returns the names in `ottla.console.login.listeners`, or by default those of all broker
    /// listeners. [`Self::login_listeners`] narrows the default for password logins.
    fn login_candidates(&mut self) -> Vec<String> {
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
        for name in &names {
            if config.listeners.by_name(name).is_none() {
                let why = format!("this node has no listener with the name {name}");
                self.reject(keys::OTTLA_CONSOLE_LOGIN_LISTENERS, why);
            }
        }

        names
    }

    /// Returns the candidates whose passwords are accepted. Unless they are configured explicitly,
    /// those that also require a client certificate are left out. The console would otherwise admit
    /// their users with the password alone.
    fn login_listeners(&self, mut candidates: Vec<String>) -> Vec<String> {
        let config = self.config;
        let is_configured = !config.get(keys::OTTLA_CONSOLE_LOGIN_LISTENERS).is_empty();
        if is_configured {
            return candidates;
        }

        candidates.retain(|name| match config.listeners.by_name(name) {
            Some(listener) => !tls::requires_certificates(config, listener),
            None => true,
        });
        candidates
    }

    /// Parses the trusted proxies. Each entry is an IP address or a range of addresses.
    fn trusted_proxies(&mut self) -> Vec<AddressRange> {
        const KEY: Key<Vec<String>> = keys::OTTLA_CONSOLE_TRUSTED_PROXIES;

        let mut ranges = Vec::new();
        for entry in self.config.get(KEY) {
            let range = match entry.parse::<IpAddr>() {
                Ok(address) => Ok(AddressRange::single(address)),
                Err(_) => entry.parse::<AddressRange>(),
            };
            match range {
                Ok(range) => ranges.push(range),
                Err(error) => self.reject(KEY, format!("{entry}: {error}")),
            }
        }

        ranges
    }

    /// Parses a list of `topic:message` entries.
    fn protobuf_types(&mut self, key: Key<Vec<String>>) -> Vec<(String, String)> {
        let mut types = Vec::new();
        for entry in self.config.get(key) {
            let Some((topic, message)) = entry.split_once(':') else {
                let why =
                    format!("expected topic:message, as in orders:shop.Order, but got {entry}");
                self.reject(key, why);
                continue;
            };
            types.push((topic.trim().to_owned(), message.trim().to_owned()));
        }

        let file_key = keys::OTTLA_CONSOLE_PROTOBUF_DESCRIPTOR_SET;
        if !types.is_empty() && not_empty(self.config.get(file_key)).is_none() {
            self.reject(file_key, format!("required with {key}"));
        }

        types
    }

    /// Returns the settings of the login with OpenID Connect, if it has an issuer and a client id.
    fn oidc(&mut self, login_candidates: &[String]) -> Option<OidcSettings> {
        let config = self.config;
        let provider = self.service(
            "ottla.console.oidc.",
            keys::OTTLA_CONSOLE_OIDC_ISSUER_URL.name(),
            config.get(keys::OTTLA_CONSOLE_OIDC_CLIENT_ID),
            config.get(keys::OTTLA_CONSOLE_OIDC_CLIENT_SECRET),
        )?;

        for key in [keys::OTTLA_CONSOLE_OIDC_CLIENT_ID, keys::OTTLA_CONSOLE_URL] {
            if not_empty(config.get(key)).is_none() {
                let why = format!("required with {}", keys::OTTLA_CONSOLE_OIDC_ISSUER_URL);
                self.reject(key, why);
            }
        }

        // The audience of an ID token is the client id.
        let client_id = provider.username.clone()?;
        let subject_claim = self.subject_claim(login_candidates);
        let rules = SignedRules {
            audiences: Some(vec![client_id]),
            issuer: Some(provider.location.url.clone()),
            clock_skew_s: config.get(keys::SASL_OAUTHBEARER_CLOCK_SKEW_SECONDS).into(),
            scope_claim: config.get(keys::SASL_OAUTHBEARER_SCOPE_CLAIM_NAME),
            subject_claim,
        };

        Some(OidcSettings {
            provider,
            scopes: config.get(keys::OTTLA_CONSOLE_OIDC_SCOPES),
            rules,
        })
    }

    /// Returns the claim of an ID token that contains the user name. The first candidate that
    /// validates signed tokens determines the claim. Without such a listener,
    /// `sasl.oauthbearer.sub.claim.name` applies.
    fn subject_claim(&mut self, login_candidates: &[String]) -> String {
        let config = self.config;
        let token_rules = login_candidates
            .iter()
            .filter_map(|name| config.listeners.by_name(name))
            .filter_map(|listener| config.sasl(listener).tokens);

        for tokens in token_rules {
            match tokens {
                TokenRules::Signed(rules, _) => return rules.subject_claim,
                TokenRules::Strimzi(rules, _) => {
                    if let Some(username) = rules.usernames.first()
                        && username.prefix.is_empty()
                    {
                        return username.claim.clone();
                    }

                    // The listener puts a prefix before the user name, which the console cannot do.
                    // Without the prefix, the user could get the name and the permissions of
                    // another principal.
                    self.reject(
                        keys::OTTLA_CONSOLE_OIDC_ISSUER_URL,
                        "cannot be combined with a login listener that has oauth.username.prefix",
                    );
                }
                // Unsigned tokens do not come from an identity provider.
                TokenRules::Unsigned(_) => {}
            }
        }

        config.get(keys::SASL_OAUTHBEARER_SUB_CLAIM_NAME)
    }

    fn connect_clusters(&mut self) -> BTreeMap<String, ConnectCluster> {
        let names: BTreeSet<&str> = self
            .config
            .raw_values()
            .filter_map(|(key, _)| connect_key(key))
            .map(|(name, _)| name)
            .collect();

        let mut clusters = BTreeMap::new();
        for name in names {
            if let Some(cluster) = self.connect_cluster(name) {
                clusters.insert(name.to_owned(), cluster);
            }
        }

        clusters
    }

    fn connect_cluster(&mut self, name: &str) -> Option<ConnectCluster> {
        let config = self.config;
        let values = ConnectValues { config, name };

        let url_key = keys::OTTLA_CONSOLE_CONNECT_NAME_URL
            .name()
            .replace(NAME, name);
        if config.raw_value(&url_key).is_none() {
            let why = "required, because other keys of this Kafka Connect cluster are set";
            self.reject(&url_key, why);
        }

        let service = self.service(
            &format!("{CONNECT_PREFIX}{name}."),
            &url_key,
            values.get(keys::OTTLA_CONSOLE_CONNECT_NAME_USERNAME),
            values.get(keys::OTTLA_CONSOLE_CONNECT_NAME_PASSWORD),
        )?;
        Some(ConnectCluster {
            service,
            allows_editing: values.get(keys::OTTLA_CONSOLE_CONNECT_NAME_EDIT),
        })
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
        let url = config.raw_value(url_key).map(|url| url.trim().to_owned());
        let url = self.url(url_key, url)?;

        let lookup = |key: &str| config.raw_value(&format!("{prefix}{key}"));
        // Only the keys with the prefix apply, so the listener is a placeholder.
        let listener = unbound_listener("CONSOLE".to_owned(), SecurityProtocol::Ssl);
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
        if !is_plain_http_url(&url) {
            let why = "expected an http or https URL without a user name, a query or a fragment";
            self.reject(key, why);
            return None;
        }

        Some(url)
    }
}

/// Returns whether the URL has only a scheme, a host, a port and a path.
fn is_plain_http_url(url: &str) -> bool {
    let Some(rest) = url.strip_prefix("https://").or(url.strip_prefix("http://")) else {
        return false;
    };

    // These characters mark credentials, a query, a fragment and path parameters.
    let is_plain = |byte: u8| byte.is_ascii_graphic() && !b"@?#;".contains(&byte);
    !rest.is_empty() && rest.bytes().all(is_plain)
}

fn not_empty(text: Option<String>) -> Option<String> {
    text.filter(|text| !text.is_empty())
}

/// Returns whether unauthenticated clients are allowed all operations.
fn is_open(config: &BrokerConfig) -> bool {
    let has_authorizer = !config.get(keys::AUTHORIZER_CLASS_NAME).is_empty();
    let is_plaintext = config
        .listeners
        .all
        .iter()
        .all(|listener| listener.protocol == SecurityProtocol::Plaintext);
    !has_authorizer && is_plaintext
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
        let a = &settings.connect["a"];
        let b = &settings.connect["b"];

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

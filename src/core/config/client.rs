//! Configuration of a client, in the format of Kafka's `client.properties`.
//!
//! Encryption and authentication are configured with the same keys as connections between nodes,
//! and are read by the same code: the client acts as a node that connects to a listener named
//! [`LISTENER`]. [`ClientConfig::connection`] works in three steps:
//!
//! 1. Translate the client's keys to those of a node, mostly by adding the listener prefix.
//! 2. Parse the result as the configuration of a node.
//! 3. Translate the keys in any error back, so that the error names the key that the user wrote.
//!
//! Some keys of librdkafka and kcat are accepted too, and are converted to their Java equivalents.

use std::path::Path;

use super::broker::{self, BrokerConfig, Originals, StartError, ValueLocation};
use super::client_keys;
use super::error::SettingError;
use super::java_options::JavaOptions;
use super::keys::{self, Key};
use super::listeners::{SecurityProtocol, unbound_listener};
use super::peer_connections::PeerConnectionSettings;
use super::providers::Environment;
use super::tls::client::TlsClientSettings;

/// Name of the listener that the client pretends to connect to.
const LISTENER: &str = "CLIENT";
const LISTENER_PREFIX: &str = "listener.name.client.";
/// The key of a node that corresponds to [`MECHANISM`].
const NODE_MECHANISM: Key<String> = keys::SASL_MECHANISM_INTER_BROKER_PROTOCOL;

// Settings of the Java clients.
const PROTOCOL: &str = "security.protocol";
const MECHANISM: &str = "sasl.mechanism";
const JAAS: &str = "sasl.jaas.config";
const TRUSTSTORE: &str = "ssl.truststore.";

// Settings of librdkafka and kcat.
const MECHANISMS: &str = "sasl.mechanisms";
const USERNAME: &str = "sasl.username";
const PASSWORD: &str = "sasl.password";
const CA_LOCATION: &str = "ssl.ca.location";

/// Values of a `client.properties` file and of the command line. References to config providers are
/// resolved.
#[derive(Clone, Debug, Default)]
pub struct ClientConfig {
    originals: Originals,
    pub(super) java: JavaOptions,
}

impl ClientConfig {
    /// Reads the file, if there is one. `overrides` take precedence over it.
    pub fn load(
        file: Option<&Path>,
        overrides: &[(String, String)],
        environment: Environment<'_>,
    ) -> Result<Self, StartError> {
        let mut originals = file.map(broker::read_file).transpose()?.unwrap_or_default();
        // librdkafka also spells the key in the plural. If a file has both, the Java spelling
        // applies.
        if let Some(mechanism) = originals.remove(MECHANISMS) {
            originals.entry(MECHANISM.to_owned()).or_insert(mechanism);
        }

        // An override must also win against a different key in the file that would normally take
        // precedence: `sasl.username` and `sasl.password` hide `sasl.jaas.config`, and a trust
        // store hides `ssl.ca.location`.
        let is_overridden = |name: &str| overrides.iter().any(|(key, _)| key == name);
        if is_overridden(JAAS) {
            originals.retain(|key, _| key != USERNAME && key != PASSWORD);
        }
        if is_overridden(CA_LOCATION) {
            originals.retain(|key, _| !key.starts_with(TRUSTSTORE));
        }

        for (key, value) in overrides {
            let key = if key == MECHANISMS { MECHANISM } else { key };
            // `BuiltIn` makes errors omit the location. `Override` would name `--override`, which
            // is an option of the server.
            broker::insert(&mut originals, key, value, ValueLocation::BuiltIn);
        }

        broker::resolve_references(&mut originals, environment)?;
        let java = JavaOptions::of(environment);

        Ok(Self { originals, java })
    }

    /// Sets a value, which takes precedence over the file.
    pub fn set(&mut self, key: &str, value: &str) {
        broker::insert(&mut self.originals, key, value, ValueLocation::BuiltIn);
    }

    /// Returns the text of a value, or `None` if it is not set.
    pub fn get(&self, key: &str) -> Option<&str> {
        self.originals
            .get(key)
            .map(|original| original.value.as_str())
    }

    /// Returns a value that is a number, or `default` if it is not set.
    pub fn number<T: std::str::FromStr>(&self, key: &str, default: T) -> Result<T, SettingError> {
        let Some(text) = self.get(key) else {
            return Ok(default);
        };

        text.trim().parse().map_err(|_| {
            let why = format!("{text} is not a valid number");
            self.locate(SettingError::new(key, why))
        })
    }

    /// Returns a value that is `true` or `false`, or `default` if it is not set.
    pub fn flag(&self, key: &str, default: bool) -> Result<bool, SettingError> {
        let Some(text) = self.get(key) else {
            return Ok(default);
        };

        text.trim().to_lowercase().parse().map_err(|_| {
            let why = format!("{text} is neither true nor false");
            self.locate(SettingError::new(key, why))
        })
    }

    /// Returns whether the JAAS file has this section.
    pub fn has_jaas_section(&self, name: &str) -> bool {
        matches!(self.java.first_login_module(name), Ok(Some(_)))
    }

    /// Returns the settings that no client has, such as misspelled ones.
    pub fn unknown_settings(&self) -> Vec<SettingError> {
        let mut errors = Vec::new();
        for (key, original) in &self.originals {
            let Some(problem) = client_keys::problem(key) else {
                continue;
            };

            // The unknown key may be a stray line of a password or a private key, which must stay
            // hidden.
            let mut error = self.locate(SettingError::new(key, problem));
            error.key = super::secrets::shown_key(key, &original.value).to_owned();
            errors.push(error);
        }

        errors
    }

    /// Adds the file and line that set the value.
    pub fn locate(&self, error: SettingError) -> SettingError {
        broker::locate(&self.originals, error)
    }

    /// Returns how to connect to brokers: protocol, trusted certificates and credentials.
    pub fn connection(&self) -> Result<PeerConnectionSettings, StartError> {
        let protocol = self.protocol().map_err(|error| self.locate(error))?;
        let node = self.node_config(protocol)?;
        let listener = unbound_listener(LISTENER.to_owned(), protocol);

        node.client_link(listener, NODE_MECHANISM).map_err(|error| {
            let error = SettingError::new(client_key(&error.key), &error.problem);
            StartError::new(self.locate(error))
        })
    }

    /// Returns the TLS settings for a service that is not a broker, or `None` if there are none.
    /// They are the usual `ssl.*` keys of a client, preceded by `prefix`.
    pub fn tls_with_prefix(&self, prefix: &str) -> Result<Option<TlsClientSettings>, StartError> {
        let mut config = Self {
            java: self.java.clone(),
            ..Self::default()
        };
        for (key, entry) in &self.originals {
            if let Some(key) = key.strip_prefix(prefix)
                && key.starts_with("ssl.")
            {
                config.originals.insert(key.to_owned(), entry.clone());
            }
        }
        if config.originals.is_empty() {
            return Ok(None);
        }

        // Parse the keys as those of a TLS connection to a broker. Errors get the prefix back, so
        // that they name the key in the user's file.
        config.set(PROTOCOL, "SSL");
        let connection = config.connection().map_err(|mut error| {
            for problem in &mut error.problems {
                *problem = problem.replacen("ssl.", &format!("{prefix}ssl."), 1);
            }
            error
        })?;

        Ok(connection.tls)
    }

    /// Returns the configuration of a node that connects to [`LISTENER`] as this client does to
    /// brokers.
    fn node_config(&self, protocol: SecurityProtocol) -> Result<BrokerConfig, StartError> {
        let mut originals = self.node_values();
        if protocol.has_sasl()
            && let Some(module) = self.login_module().map_err(|error| self.locate(error))?
        {
            let key = format!("{LISTENER_PREFIX}{}.{JAAS}", self.mechanism());
            broker::insert(&mut originals, &key, &module, ValueLocation::BuiltIn);
        }

        // The user wrote the keys without the listener prefix, so errors must name them that way.
        let problems: Vec<_> = broker::check_values(&originals, None)
            .into_iter()
            .map(|problem| problem.replace(LISTENER_PREFIX, ""))
            .collect();
        if !problems.is_empty() {
            return Err(StartError { problems });
        }

        let mut node = BrokerConfig::assemble(originals, self.java.clone())?;
        node.is_client = true;
        Ok(node)
    }

    fn protocol(&self) -> Result<SecurityProtocol, SettingError> {
        let name = self.get(PROTOCOL).unwrap_or("PLAINTEXT");
        SecurityProtocol::from_name(&name.trim().to_uppercase()).ok_or_else(|| {
            let supported = "PLAINTEXT, SSL, SASL_PLAINTEXT, SASL_SSL";
            let why = format!("unknown protocol {name}; supported are {supported}");
            SettingError::new(PROTOCOL, why)
        })
    }

    /// Returns the SASL mechanism in lower case. The default is that of the Java clients.
    fn mechanism(&self) -> String {
        self.get(MECHANISM)
            .unwrap_or("GSSAPI")
            .trim()
            .to_lowercase()
    }

    /// Converts `sasl.username` and `sasl.password` to a value of `sasl.jaas.config`.
    fn login_module(&self) -> Result<Option<String>, SettingError> {
        let (user, password) = match (self.get(USERNAME), self.get(PASSWORD)) {
            (Some(user), Some(password)) => (user, password),
            (Some(_), None) => {
                return Err(SettingError::new(USERNAME, format!("requires {PASSWORD}")));
            }
            (None, Some(_)) => {
                return Err(SettingError::new(PASSWORD, format!("requires {USERNAME}")));
            }
            (None, None) => return Ok(None),
        };

        let module = match self.mechanism().as_str() {
            "plain" => "plain.PlainLoginModule",
            "scram-sha-256" | "scram-sha-512" => "scram.ScramLoginModule",
            _ => {
                let problem = format!("requires {MECHANISM}=PLAIN, SCRAM-SHA-256 or SCRAM-SHA-512");
                return Err(SettingError::new(USERNAME, problem));
            }
        };

        let user = escape_jaas_value(user);
        let password = escape_jaas_value(password);
        Ok(Some(format!(
            "org.apache.kafka.common.security.{module} required username=\"{user}\" \
             password=\"{password}\";"
        )))
    }

    /// Translates the client's TLS and SASL settings to the keys of a node. For example,
    /// `ssl.keystore.location` becomes `listener.name.client.ssl.keystore.location`.
    fn node_values(&self) -> Originals {
        // The defaults of a single node provide the keys that every node requires.
        let mut settings = Originals::new();
        for (key, value) in broker::NO_FILE {
            broker::insert(&mut settings, key, value, ValueLocation::BuiltIn);
        }

        let mechanism = self.mechanism();
        for (key, entry) in &self.originals {
            if let Some(key) = node_key(key, &mechanism) {
                settings.insert(key, entry.clone());
            }
        }

        // The CA file of librdkafka is equivalent to a trust store in PEM format.
        let has_truststore = ["location", "certificates"]
            .iter()
            .any(|key| self.get(&format!("{TRUSTSTORE}{key}")).is_some());
        if !has_truststore && let Some(file) = self.originals.get(CA_LOCATION) {
            let location_key = format!("{LISTENER_PREFIX}{TRUSTSTORE}location");
            let type_key = format!("{LISTENER_PREFIX}{TRUSTSTORE}type");
            settings.insert(location_key, file.clone());
            broker::insert(&mut settings, &type_key, "PEM", ValueLocation::BuiltIn);
        }

        settings
    }
}

/// Escapes text for use between double quotes in a JAAS configuration.
fn escape_jaas_value(text: &str) -> String {
    text.replace('\\', "\\\\")
        .replace('"', "\\\"")
        .replace('\n', "\\n")
        .replace('\r', "\\r")
}

/// Converts the key of a client to the key of a node. Returns `None` if nodes have no such key, or
/// if it concerns neither TLS nor SASL.
fn node_key(key: &str, mechanism: &str) -> Option<String> {
    match key {
        MECHANISM => Some(NODE_MECHANISM.into()),
        // These keys of librdkafka are converted separately, by `login_module` and `node_values`.
        USERNAME | PASSWORD | CA_LOCATION => None,
        // Nodes read these keys only with the listener and the mechanism.
        JAAS | "sasl.login.callback.handler.class" => {
            Some(format!("{LISTENER_PREFIX}{mechanism}.{key}"))
        }
        _ if key.starts_with("ssl.") || key.starts_with("sasl.") => {
            Some(format!("{LISTENER_PREFIX}{key}"))
        }
        _ => None,
    }
}

/// Converts the key of a node back to the key of a client. See [`node_key`].
fn client_key(node_key: &str) -> &str {
    if node_key == NODE_MECHANISM.name() {
        return MECHANISM;
    }
    let Some(key) = node_key.strip_prefix(LISTENER_PREFIX) else {
        return node_key;
    };

    // Drop the mechanism from a key such as `plain.sasl.jaas.config`.
    match key.find("sasl.") {
        Some(start) => key.split_at(start).1,
        None => key,
    }
}

#[cfg(test)]
mod tests {
    use super::super::Credentials;
    use super::super::tls::StoreLocation;
    use super::*;

    fn load(given: &[(&str, &str)]) -> ClientConfig {
        let own = |(key, value): &(&str, &str)| ((*key).to_owned(), (*value).to_owned());
        let overrides: Vec<_> = given.iter().map(own).collect();
        ClientConfig::load(None, &overrides, &|_| None).expect("loaded")
    }

    #[test]
    fn without_settings_connections_are_plaintext() {
        let settings = load(&[("compression.type", "none")])
            .connection()
            .expect("settings");
        assert!(settings.tls.is_none() && settings.login.is_none());
    }

    #[test]
    fn credentials_and_trust_are_read_from_the_keys_of_clients() {
        let module = "org.apache.kafka.common.security.scram.ScramLoginModule required username=a \
                      password=\"b c\";";
        let settings = load(&[
            ("security.protocol", "SASL_SSL"),
            ("sasl.mechanism", "SCRAM-SHA-512"),
            ("sasl.jaas.config", module),
            ("ssl.truststore.location", "/trust.jks"),
        ]);
        let settings = settings.connection().expect("settings");

        let Some(Credentials::Password { user, password }) =
            settings.login.map(|login| login.credentials)
        else {
            panic!("no password");
        };
        assert_eq!((user.as_str(), password.as_str()), ("a", "b c"));

        let trust = settings.tls.map(|tls| (tls.truststore, tls.checks_names));
        assert!(matches!(
        trust,
        Some((Some(StoreLocation::Java { path, .. }), true)) if path == Path::new("/trust.jks")
        ));
    }

    #[test]
    fn without_a_trust_store_public_certificate_authorities_are_trusted() {
        let settings = load(&[("security.protocol", "SSL")])
            .connection()
            .expect("settings");
        assert!(settings.tls.is_some_and(|tls| tls.truststore.is_none()));
    }

    #[test]
    fn certificate_authorities_are_read_from_the_key_of_kcat() {
        let config = load(&[(PROTOCOL, "ssl"), (CA_LOCATION, "/ca.pem")]);
        assert!(config.unknown_settings().is_empty());
        let tls = config.connection().expect("settings").tls.expect("TLS");
        assert!(
            matches!(tls.truststore, Some(StoreLocation::Pem(path)) if path == Path::new("/ca.pem"))
        );
    }

    #[test]
    fn flags_are_read_in_any_case() {
        let config = load(&[("a", "False"), ("b", "TRUE"), ("c", "no")]);
        assert_eq!(config.flag("a", true), Ok(false));
        assert_eq!(config.flag("b", false), Ok(true));
        assert!(config.flag("c", true).is_err());
        assert_eq!(config.flag("d", true), Ok(true));
    }

    #[test]
    fn errors_name_the_key_of_the_client() {
        let cases: &[(&[(&str, &str)], &str)] = &[
            (
                &[("security.protocol", "TLS")],
                "security.protocol: unknown protocol TLS",
            ),
            (
                &[
                    ("security.protocol", "SASL_PLAINTEXT"),
                    ("sasl.mechanism", "PLAIN"),
                ],
                "sasl.jaas.config: connections to brokers with PLAIN require this setting, or \
                 sasl.username and sasl.password",
            ),
            (
                &[
                    ("security.protocol", "SASL_PLAINTEXT"),
                    ("sasl.mechanism", "DIGEST-MD5"),
                ],
                "sasl.mechanism: unsupported mechanism DIGEST-MD5 for connections to brokers;",
            ),
            (
                &[("security.protocol", "SASL_SSL")],
                "sasl.mechanism is GSSAPI, the default: specify",
            ),
            (
                &[
                    ("security.protocol", "SASL_SSL"),
                    (USERNAME, "a"),
                    (PASSWORD, "b"),
                ],
                "sasl.username: requires sasl.mechanism=PLAIN",
            ),
            (
                &[("security.protocol", "SSL"), ("ssl.protocol", "SSLv9")],
                "ssl.protocol: ",
            ),
        ];

        for (given, part) in cases {
            let error = load(given)
                .connection()
                .err()
                .map(|error| error.to_string());
            assert!(
                error
                    .as_ref()
                    .is_some_and(|error| error.contains(part) && !error.contains(LISTENER)),
                "{error:?}"
            );
        }
    }

    #[test]
    fn credentials_are_read_from_the_keys_of_kcat() {
        let secret = "a\\b\" c;\n";
        for mechanism in ["PLAIN", "SCRAM-SHA-256"] {
            let config = load(&[
                (PROTOCOL, "sasl_plaintext"),
                (MECHANISMS, mechanism),
                (USERNAME, "alice"),
                (PASSWORD, secret),
            ]);
            assert!(config.unknown_settings().is_empty());

            let login = config
                .connection()
                .expect("settings")
                .login
                .expect("a login");
            assert_eq!(login.mechanism.name(), mechanism);
            assert!(matches!(
                login.credentials,
                Credentials::Password { user, password } if user == "alice" && password == secret
            ));
        }
    }
}

//! Translates the environment variables of Bitnami's Kafka image into settings for the quorum, SASL
//! and TLS, so that Ottla's image can replace it.
//!
//! That image generates settings from a few variables, such as `KAFKA_CLIENT_USERS`, and from files
//! at fixed paths. This module adds the same settings to a `Container`, the configuration that is
//! collected from the environment. It adds them as defaults, so explicit settings take precedence.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result, ensure};
use ottla_config::names_jaas_file;

use super::{BITNAMI_PREFIX, Container};

/// Variable names without the prefix `KAFKA_`. With the suffix `_FILE`, a variable names a file
/// that contains its value.
const NAMES: [&str; 11] = [
    "CERTIFICATE_PASSWORD",
    "CLIENT_PASSWORDS",
    "CLIENT_USERS",
    "CONTROLLER_PASSWORD",
    "CONTROLLER_USER",
    "INITIAL_CONTROLLERS",
    "INTER_BROKER_PASSWORD",
    "INTER_BROKER_USER",
    "TLS_CLIENT_AUTH",
    "TLS_TRUSTSTORE_FILE",
    "TLS_TYPE",
];
pub(super) const MOUNTED_FILE: &str = "/bitnami/kafka/config/server.properties";
const CERTIFICATE_DIRS: [&str; 2] = [
    "/bitnami/kafka/config/certs",
    "/opt/bitnami/kafka/config/certs",
];
const BOOTSTRAP_SERVERS: &str = "controller.quorum.bootstrap.servers";
const LOCAL_CONTROLLER: &str = "localhost:9093";
const MECHANISMS: &str = "sasl.enabled.mechanisms";
const DEFAULT_MECHANISMS: &str = "PLAIN,SCRAM-SHA-256,SCRAM-SHA-512";

/// Name and password.
type User<'a> = (&'a str, &'a str);

/// The variables that only Bitnami's image has.
pub(super) struct Variables {
    /// The values that are not empty, by their entry in [`NAMES`].
    values: BTreeMap<&'static str, String>,
    /// Whether a JAAS file is configured. It replaces the generated login modules.
    has_jaas_file: bool,
}

impl Variables {
    /// Removes the variables of this image. Returns `None` if nothing indicates that the container
    /// was configured for it.
    pub fn take(variables: &mut BTreeMap<String, String>) -> Result<Option<Self>> {
        let mut values = BTreeMap::new();
        for name in NAMES {
            let mut value = variables
                .remove(&format!("KAFKA_{name}"))
                .unwrap_or_default();

            let file_variable = format!("KAFKA_{name}_FILE");
            if let Some(path) = variables.remove(&file_variable)
                && !path.is_empty()
            {
                value = read(Path::new(&path)).context(file_variable)?;
            }

            if !value.is_empty() {
                values.insert(name, value);
            }
        }

        let has_bitnami_settings = variables
            .keys()
            .any(|name| name.starts_with(BITNAMI_PREFIX));
        if values.is_empty() && !has_bitnami_settings {
            return Ok(None);
        }

        let has_jaas_file = names_jaas_file(&|name| variables.get(name).cloned());
        Ok(Some(Self {
            values,
            has_jaas_file,
        }))
    }

    /// Adds the defaults and the arguments for formatting that the variables stand for.
    pub fn translate(&self, container: &mut Container) -> Result<()> {
        self.add_dynamic_quorum(container);
        // Such a node could not create internal topics with Kafka's default of three replicas.
        if self.is_single_node(container) {
            container.default_to_one_replica();
        }

        let listeners = listeners(container);
        if listeners.iter().any(Listener::has_tls) {
            self.add_key_stores(container)?;
        } else {
            self.report_unused(container, "no listener uses TLS", &["CERTIFICATE_", "TLS_"]);
        }
        if !listeners.iter().any(Listener::has_sasl) {
            let prefixes = ["CLIENT_", "CONTROLLER_", "INTER_BROKER_"];
            self.report_unused(container, "no listener uses SASL", &prefixes);
        }

        for listener in listeners {
            translate_client_auth(container, &listener.name);
            if listener.has_sasl() {
                self.add_logins(container, &listener.name)?;
            }
        }

        // Several listeners can have the same users.
        container.format.add_scram.sort();
        container.format.add_scram.dedup();
        Ok(())
    }

    fn get(&self, name: &str) -> Option<&str> {
        self.values.get(name).map(String::as_str)
    }

    /// Records the variables with one of these prefixes as having no effect.
    fn report_unused(&self, container: &mut Container, reason: &'static str, prefixes: &[&str]) {
        for name in self.values.keys() {
            if prefixes.iter().any(|prefix| name.starts_with(prefix)) {
                container.ignore(reason, format!("KAFKA_{name}"));
            }
        }
    }

    /// Configures a dynamic quorum for a controller, unless it has static voters or its arguments
    /// for formatting already select a quorum.
    fn add_dynamic_quorum(&self, container: &mut Container) {
        let roles = container.get("process.roles").unwrap_or_default();
        let is_controller = roles.contains("controller");
        let has_static_voters = container.get("controller.quorum.voters").is_some();
        if !is_controller || has_static_voters || container.format.has_quorum_option() {
            return;
        }

        // The controller starts a standalone quorum, unless other controllers are configured.
        let initial_controllers = self.get("INITIAL_CONTROLLERS");
        let is_standalone = initial_controllers.is_none() && !names_other_controllers(container);

        container.is_standalone_by_default = is_standalone;
        container.format.standalone = is_standalone;
        container.format.initial_controllers = initial_controllers.map(str::to_owned);
        container.set_default(BOOTSTRAP_SERVERS, LOCAL_CONTROLLER);
    }

    /// Returns whether the node is a broker and the only voter. It is then assumed to be the only
    /// broker too.
    fn is_single_node(&self, container: &Container) -> bool {
        // There are only two roles, so a list names both.
        let roles = container.get("process.roles").unwrap_or_default();
        let has_both_roles = roles.contains(',');

        let voters = container
            .get("controller.quorum.voters")
            .or(self.get("INITIAL_CONTROLLERS"));
        let lists_one_voter = voters.is_some_and(|voters| !voters.contains(','));

        has_both_roles && (container.format.standalone || lists_one_voter)
    }

    /// Adds the TLS settings for the stores in [`CERTIFICATE_DIRS`].
    fn add_key_stores(&self, container: &mut Container) -> Result<()> {
        let kind = self.get("TLS_TYPE").unwrap_or("JKS").to_lowercase();
        ensure!(
            kind == "jks" || kind == "pem",
            "KAFKA_TLS_TYPE must be JKS or PEM"
        );

        // These two variables show that the user relies on Bitnami's file names. Without them, a
        // missing file is no error, because `ssl.keystore.*` may name a key store elsewhere.
        let requires_files =
            self.get("TLS_TYPE").is_some() || self.get("TLS_CLIENT_AUTH").is_some();
        let key_store = match certificate_file(&format!("kafka.keystore.{kind}")) {
            Ok(path) => path,
            Err(_) if !requires_files => return Ok(()),
            Err(error) => return Err(error),
        };
        let trust_store = match self.get("TLS_TRUSTSTORE_FILE") {
            Some(path) => PathBuf::from(path),
            None => certificate_file(&format!("kafka.truststore.{kind}"))?,
        };

        let client_auth = self.get("TLS_CLIENT_AUTH").unwrap_or("required");
        container.set_default("ssl.client.auth", client_auth);
        container.set_default("ssl.keystore.type", &kind.to_uppercase());
        container.set_default("ssl.truststore.type", &kind.to_uppercase());
        container.set_default("ssl.truststore.location", &trust_store.to_string_lossy());

        let is_pem = kind == "pem";
        if is_pem {
            // A PEM key store consists of two files, whose contents become settings.
            container.set_default("ssl.keystore.certificate.chain", &read(&key_store)?);
            let key_file = certificate_file("kafka.keystore.key")?;
            container.set_default("ssl.keystore.key", &read(&key_file)?);
        } else {
            container.set_default("ssl.keystore.location", &key_store.to_string_lossy());
        }

        if let Some(password) = self.get("CERTIFICATE_PASSWORD") {
            container.set_default("ssl.key.password", password);
            // With PEM, only the private key can have a password.
            if !is_pem {
                container.set_default("ssl.keystore.password", password);
                container.set_default("ssl.truststore.password", password);
            }
        }

        Ok(())
    }

    /// Adds the login modules of a SASL listener, and the SCRAM credentials of its users.
    fn add_logins(&self, container: &mut Container, listener: &str) -> Result<()> {
        let accounts = self.accounts(container, listener)?;

        let mechanisms_key = format!("listener.name.{listener}.{MECHANISMS}");
        let mechanisms = container
            .get(&mechanisms_key)
            .unwrap_or_else(|| inherited_mechanisms(container, listener))
            .to_owned();
        container.set_default(&mechanisms_key, &mechanisms);

        for mechanism in split(Some(&mechanisms)) {
            // The variables hold only passwords, which other mechanisms do not use.
            if mechanism == "PLAIN" {
                self.add_plain_login(container, listener, &accounts)?;
            } else if mechanism.starts_with("SCRAM") {
                self.add_scram_login(container, listener, mechanism, &accounts)?;
            }
        }

        Ok(())
    }

    /// Adds the login module for PLAIN, which lists the users. Fails if the listener has none.
    fn add_plain_login(
        &self,
        container: &mut Container,
        listener: &str,
        accounts: &Accounts<'_>,
    ) -> Result<()> {
        if self.has_jaas_file {
            return Ok(());
        }

        let key = jaas_key(listener, "PLAIN");
        let has_users = !accounts.users.is_empty() || container.get(&key).is_some();
        ensure!(
            has_users,
            "listener {} has no users. Set KAFKA_CLIENT_USERS and KAFKA_CLIENT_PASSWORDS, or for a \
             listener between nodes KAFKA_INTER_BROKER_PASSWORD or KAFKA_CONTROLLER_PASSWORD",
            listener.to_uppercase()
        );

        let module = login_module(
            "plain.PlainLoginModule",
            accounts.node_user,
            &accounts.users,
        );
        container.set_default(&key, &module);
        Ok(())
    }

    /// Adds the credentials and the login module for a SCRAM mechanism. Formatting stores the
    /// credentials in the metadata, so the login module lists no users.
    fn add_scram_login(
        &self,
        container: &mut Container,
        listener: &str,
        mechanism: &str,
        accounts: &Accounts<'_>,
    ) -> Result<()> {
        let credentials = accounts.scram_credentials(mechanism)?;
        container.format.add_scram.extend(credentials);

        if !self.has_jaas_file {
            let no_users = BTreeMap::new();
            let module = login_module("scram.ScramLoginModule", accounts.node_user, &no_users);
            container.set_default(&jaas_key(listener, mechanism), &module);
        }
        Ok(())
    }

    /// Returns the users that the variables define for a listener.
    fn accounts(&self, container: &Container, listener: &str) -> Result<Accounts<'_>> {
        // Clients must not be able to log in to a controller.
        if is_named_in(container, "controller.listener.names", listener) {
            let node_user = self.user("CONTROLLER", "controller_user");
            let users = node_user.into_iter().collect();
            return Ok(Accounts { node_user, users });
        }

        // Without `inter.broker.listener.name`, that listener is named after its protocol.
        let is_inter_broker = is_named_in(container, "inter.broker.listener.name", listener)
            || is_named_in(container, "security.inter.broker.protocol", listener);
        let node_user = if is_inter_broker {
            self.user("INTER_BROKER", "user")
        } else {
            None
        };

        let mut users = self.clients()?;
        users.extend(node_user);
        Ok(Accounts { node_user, users })
    }

    /// Returns the user in `KAFKA_<role>_USER` and `KAFKA_<role>_PASSWORD`, if the password is set.
    fn user<'a>(&'a self, role: &str, default_name: &'a str) -> Option<User<'a>> {
        let name = self.get(&format!("{role}_USER")).unwrap_or(default_name);
        let password = self.get(&format!("{role}_PASSWORD"))?;
        Some((name, password))
    }

    /// Returns the passwords of the clients by user name.
    fn clients(&self) -> Result<BTreeMap<&str, &str>> {
        let names: Vec<&str> = split(self.get("CLIENT_USERS")).collect();
        let passwords: Vec<&str> = split(self.get("CLIENT_PASSWORDS")).collect();

        ensure!(
            names.len() == passwords.len(),
            "KAFKA_CLIENT_PASSWORDS must have one password for each user in KAFKA_CLIENT_USERS"
        );

        Ok(names.into_iter().zip(passwords).collect())
    }
}

/// The users of one SASL listener.
struct Accounts<'a> {
    /// The nodes log in to each other as this user.
    node_user: Option<User<'a>>,
    /// The passwords of all users by name, including `node_user`.
    users: BTreeMap<&'a str, &'a str>,
}

impl Accounts<'_> {
    /// Returns the argument of `--add-scram` for each user.
    fn scram_credentials(&self, mechanism: &str) -> Result<Vec<String>> {
        // A credential separates its fields by commas, so a comma would cut the password short.
        ensure!(
            self.node_user
                .is_none_or(|(_, password)| !password.contains(',')),
            "with SCRAM, KAFKA_INTER_BROKER_PASSWORD and KAFKA_CONTROLLER_PASSWORD must not \
             contain a comma"
        );

        let credentials = self
            .users
            .iter()
            .map(|(name, password)| format!("{mechanism}=[name={name},password={password}]"));
        Ok(credentials.collect())
    }
}

/// Translates `KAFKA_TLS_<LISTENER>_CLIENT_AUTH`.
///
/// The name of this variable varies, so it is not in [`NAMES`]. Like any other `KAFKA_*` variable,
/// it has become a setting, `tls.<listener>.client.auth`, which is replaced with Kafka's key here.
fn translate_client_auth(container: &mut Container, listener: &str) {
    let variable_key = format!("tls.{}.client.auth", listener.replace('_', "."));
    if let Some(mode) = container.take(&variable_key) {
        container.set_default(&format!("listener.name.{listener}.ssl.client.auth"), &mode);
    }
}

/// Returns the SASL mechanisms of a listener without a setting of its own. The most specific value
/// applies: the mechanism with which nodes log in to a controller, the broker-wide list, and
/// finally the default.
fn inherited_mechanisms<'a>(container: &'a Container, listener: &str) -> &'a str {
    if is_named_in(container, "controller.listener.names", listener)
        && let Some(mechanism) = container.get("sasl.mechanism.controller.protocol")
    {
        return mechanism;
    }
    container.get(MECHANISMS).unwrap_or(DEFAULT_MECHANISMS)
}

/// Returns whether the list in the setting `key` contains the name of the listener.
fn is_named_in(container: &Container, key: &str, listener: &str) -> bool {
    split(container.get(key)).any(|name| name.eq_ignore_ascii_case(listener))
}

/// Returns whether the settings of a node without static voters refer to other controllers.
fn names_other_controllers(container: &Container) -> bool {
    // The key stands for a variable with a shell command that prints the voters.
    if container.get("controller.quorum.voters.command").is_some() {
        return true;
    }
    let Some(servers) = container.get(BOOTSTRAP_SERVERS) else {
        return false;
    };

    // `localhost:9093` refers to this node only if it listens on that port. If the container uses
    // the network of the host, the address may otherwise belong to another controller.
    let has_local_port = split(container.get("listeners")).any(|entry| entry.ends_with(":9093"));
    servers != LOCAL_CONTROLLER || !has_local_port
}

struct Listener {
    /// In lower case, as in configuration keys.
    name: String,
    /// The security protocol, in upper case.
    protocol: String,
}

impl Listener {
    fn has_tls(&self) -> bool {
        self.protocol.ends_with("SSL")
    }

    fn has_sasl(&self) -> bool {
        self.protocol.starts_with("SASL")
    }
}

/// Returns the listeners in `listeners` and in `controller.listener.names`. The latter adds the
/// listener through which a broker-only node connects to the controllers.
fn listeners(container: &Container) -> Vec<Listener> {
    let protocol_map = container
        .get("listener.security.protocol.map")
        .unwrap_or_default()
        .to_uppercase();
    let entries =
        split(container.get("listeners")).chain(split(container.get("controller.listener.names")));

    let mut listeners = Vec::new();
    for entry in entries {
        // An entry is `NAME://HOST:PORT`, or only `NAME`.
        let name = entry
            .split_once(':')
            .map_or(entry, |(name, _)| name)
            .to_uppercase();

        // A listener that the map does not contain is named after its protocol.
        let protocol = protocol_map
            .split(',')
            .find_map(|pair| pair.trim().strip_prefix(&name)?.trim().strip_prefix(':'))
            .unwrap_or(&name);

        listeners.push(Listener {
            name: name.to_lowercase(),
            protocol: protocol.trim().to_owned(),
        });
    }
    listeners
}

fn jaas_key(listener: &str, mechanism: &str) -> String {
    format!(
        "listener.name.{listener}.{}.sasl.jaas.config",
        mechanism.to_lowercase()
    )
}

/// Returns a JAAS entry with which the node logs in as `node_user`, and accepts `users`.
fn login_module(class: &str, node_user: Option<User<'_>>, users: &BTreeMap<&str, &str>) -> String {
    let quote = |text: &str| format!("\"{}\"", text.replace('\\', "\\\\").replace('"', "\\\""));

    let mut options = String::new();
    if let Some((name, password)) = node_user {
        options += &format!(" username={} password={}", quote(name), quote(password));
    }
    for (name, password) in users {
        options += &format!(" {}={}", quote(&format!("user_{name}")), quote(password));
    }

    format!("org.apache.kafka.common.security.{class} required{options};")
}

/// Splits a list whose items are separated by commas, semicolons or spaces.
fn split(list: Option<&str>) -> impl Iterator<Item = &str> {
    list.unwrap_or_default()
        .split([',', ';', ' '])
        .filter(|item| !item.is_empty())
}

fn certificate_file(name: &str) -> Result<PathBuf> {
    let mut paths = CERTIFICATE_DIRS.iter().map(|dir| Path::new(dir).join(name));
    paths.find(|path| path.exists()).with_context(|| {
        format!(
            "a listener uses TLS: mount {name} in {}",
            CERTIFICATE_DIRS.join(" or ")
        )
    })
}

fn read(path: &Path) -> Result<String> {
    let text =
        fs::read_to_string(path).with_context(|| format!("failed to read {}", path.display()))?;

    Ok(text.trim_end_matches('\n').to_owned())
}

#[cfg(test)]
mod tests {
    use super::super::tests::{container, load};
    use super::*;

    fn node(more: &[(&str, &str)]) -> Container {
        let variables = [
            ("KAFKA_CFG_NODE_ID", "0"),
            ("KAFKA_CFG_PROCESS_ROLES", "controller,broker"),
            ("KAFKA_CFG_LISTENERS", "PLAINTEXT://:1,A://:2,C://:3"),
            (
                "KAFKA_CFG_LISTENER_SECURITY_PROTOCOL_MAP",
                "PLAINTEXT:PLAINTEXT,A:SASL_PLAINTEXT,C:SASL_PLAINTEXT",
            ),
            ("KAFKA_CFG_CONTROLLER_LISTENER_NAMES", "C"),
            ("KAFKA_CFG_SASL_MECHANISM_CONTROLLER_PROTOCOL", "PLAIN"),
            ("KAFKA_CONTROLLER_PASSWORD", "c"),
            ("KAFKA_CLIENT_USERS", "a@b"),
            ("KAFKA_CLIENT_PASSWORDS", "x\"\\y"),
        ];
        container(&[&variables[..], more].concat(), &[])
    }

    #[test]
    fn clients_cannot_log_in_to_the_controller() {
        let config = load(&node(&[]));
        let users = |name| {
            config
                .sasl(config.listeners.by_name(name).unwrap())
                .plain_users
        };

        assert_eq!(users("A"), [("a@b".to_owned(), "x\"\\y".to_owned())]);
        assert_eq!(users("C"), [("controller_user".to_owned(), "c".to_owned())]);
    }

    #[test]
    fn each_user_needs_a_password() {
        assert!(
            node(&[("KAFKA_CLIENT_USERS", "a,b")])
                .problem
                .unwrap()
                .contains("one password for each user")
        );
    }

    #[test]
    fn a_node_that_names_other_controllers_is_not_standalone() {
        assert!(node(&[]).format.standalone);

        let local = (
            "KAFKA_CFG_CONTROLLER_QUORUM_BOOTSTRAP_SERVERS",
            "localhost:9093",
        );
        assert!(
            node(&[local, ("KAFKA_CFG_LISTENERS", "C://:9093")])
                .format
                .standalone
        );

        for variable in [
            local,
            (local.0, "a:9093"),
            ("KAFKA_CONTROLLER_QUORUM_VOTERS_COMMAND", "cat voters"),
        ] {
            assert!(!node(&[variable]).format.standalone, "{variable:?}");
        }
    }

    #[test]
    fn scram_passwords_with_a_comma_are_refused() {
        let node = node(&[
            ("KAFKA_CFG_INTER_BROKER_LISTENER_NAME", "A"),
            ("KAFKA_INTER_BROKER_PASSWORD", "a,b="),
        ]);
        assert!(node.problem.unwrap().contains("comma"));
    }

    #[test]
    fn unused_security_variables_are_reported() {
        let variables = [
            ("KAFKA_CLIENT_USERS", "a"),
            ("KAFKA_TLS_CLIENT_AUTH", "required"),
        ];
        assert_eq!(container(&variables, &[]).ignored.len(), 2);
        assert!(node(&[]).ignored.is_empty());
    }
}

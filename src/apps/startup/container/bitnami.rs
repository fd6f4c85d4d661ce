//! The variables and defaults of Bitnami's image for the quorum, SASL and TLS. Explicit settings
//! take precedence over them.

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
const MECHANISMS: &str = "sasl.enabled.mechanisms";
const DEFAULT_MECHANISMS: &str = "PLAIN,SCRAM-SHA-256,SCRAM-SHA-512";

/// Name and password.
type User<'a> = (&'a str, &'a str);

pub(super) struct Variables {
    values: BTreeMap<&'static str, String>,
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
            if let Some(path) = variables
                .remove(&format!("KAFKA_{name}_FILE"))
                .filter(|path| !path.is_empty())
            {
                value = read(Path::new(&path)).with_context(|| format!("KAFKA_{name}_FILE"))?;
            }
            if !value.is_empty() {
                values.insert(name, value);
            }
        }
        let is_used = !values.is_empty()
            || variables
                .keys()
                .any(|name| name.starts_with(BITNAMI_PREFIX));
        let has_jaas_file = names_jaas_file(&|name| variables.get(name).cloned());
        Ok(is_used.then_some(Self {
            values,
            has_jaas_file,
        }))
    }

    pub fn translate(&self, container: &mut Container) -> Result<()> {
        self.add_quorum(container);
        let listeners = listeners(container);
        if listeners
            .iter()
            .any(|(_, protocol)| protocol.ends_with("SSL"))
        {
            self.add_key_stores(container)?;
        } else {
            self.report_unused(container, "no listener uses TLS", &["CERTIFICATE_", "TLS_"]);
        }
        if !listeners
            .iter()
            .any(|(_, protocol)| protocol.starts_with("SASL"))
        {
            self.report_unused(
                container,
                "no listener uses SASL",
                &["CLIENT_", "CONTROLLER_", "INTER_BROKER_"],
            );
        }
        for (name, protocol) in listeners {
            if let Some(mode) =
                container.take(&format!("tls.{}.client.auth", name.replace('_', ".")))
            {
                container.set_default(&format!("listener.name.{name}.ssl.client.auth"), &mode);
            }
            if protocol.starts_with("SASL") {
                self.add_logins(container, &name)?;
            }
        }
        container.format.add_scram.sort();
        container.format.add_scram.dedup();
        Ok(())
    }

    fn get(&self, name: &str) -> Option<&str> {
        self.values.get(name).map(String::as_str)
    }

    fn report_unused(&self, container: &mut Container, reason: &'static str, prefixes: &[&str]) {
        for name in self.values.keys() {
            if prefixes.iter().any(|prefix| name.starts_with(prefix)) {
                container.ignore(reason, format!("KAFKA_{name}"));
            }
        }
    }

    fn add_quorum(&self, container: &mut Container) {
        const BOOTSTRAP: &str = "controller.quorum.bootstrap.servers";
        const LOCAL: &str = "localhost:9093";
        let roles = container
            .get("process.roles")
            .unwrap_or_default()
            .to_owned();
        let voters = container
            .get("controller.quorum.voters")
            .map(|voters| voters.split(',').count());
        if roles.contains("controller") && voters.is_none() && !container.format.has_quorum_option()
        {
            let initial = self.get("INITIAL_CONTROLLERS");
            // On the host's network, the local address may belong to another controller.
            let has_local_port =
                split(container.get("listeners")).any(|entry| entry.ends_with(":9093"));
            container.is_standalone_by_default = initial.is_none()
                && container.get("controller.quorum.voters.command").is_none()
                && container
                    .get(BOOTSTRAP)
                    .is_none_or(|servers| servers == LOCAL && has_local_port);
            container.format.standalone = container.is_standalone_by_default;
            container.format.initial_controllers = initial.map(str::to_owned);
            container.set_default(BOOTSTRAP, LOCAL);
        }
        let voters = voters.or(self
            .get("INITIAL_CONTROLLERS")
            .map(|voters| voters.split(',').count()));
        if roles.contains(',') && (container.format.standalone || voters == Some(1)) {
            container.default_to_one_replica();
        }
    }

    fn add_key_stores(&self, container: &mut Container) -> Result<()> {
        let kind = self.get("TLS_TYPE").unwrap_or("JKS").to_lowercase();
        ensure!(
            kind == "jks" || kind == "pem",
            "KAFKA_TLS_TYPE must be JKS or PEM"
        );
        let key_store = match certificate_file(&format!("kafka.keystore.{kind}")) {
            Ok(path) => path,
            // Other settings may name the key store.
            Err(_)
                if self
                    .get("TLS_TYPE")
                    .or(self.get("TLS_CLIENT_AUTH"))
                    .is_none() =>
            {
                return Ok(());
            }
            Err(error) => return Err(error),
        };
        let trust_store = match self.get("TLS_TRUSTSTORE_FILE") {
            Some(path) => PathBuf::from(path),
            None => certificate_file(&format!("kafka.truststore.{kind}"))?,
        };
        container.set_default(
            "ssl.client.auth",
            self.get("TLS_CLIENT_AUTH").unwrap_or("required"),
        );
        container.set_default("ssl.keystore.type", &kind.to_uppercase());
        container.set_default("ssl.truststore.type", &kind.to_uppercase());
        container.set_default("ssl.truststore.location", &trust_store.to_string_lossy());
        let protected: &[&str] = if kind == "pem" {
            container.set_default("ssl.keystore.certificate.chain", &read(&key_store)?);
            container.set_default(
                "ssl.keystore.key",
                &read(&certificate_file("kafka.keystore.key")?)?,
            );
            &["key"]
        } else {
            container.set_default("ssl.keystore.location", &key_store.to_string_lossy());
            &["key", "keystore", "truststore"]
        };
        if let Some(password) = self.get("CERTIFICATE_PASSWORD") {
            for name in protected {
                container.set_default(&format!("ssl.{name}.password"), password);
            }
        }
        Ok(())
    }

    /// Adds the login modules of a SASL listener, and the SCRAM credentials of its users.
    fn add_logins(&self, container: &mut Container, listener: &str) -> Result<()> {
        let is_named =
            |key| split(container.get(key)).any(|name| name.eq_ignore_ascii_case(listener));
        let user = |role: &str, default_name| {
            let name = self.get(&format!("{role}_USER")).unwrap_or(default_name);
            Some((name, self.get(&format!("{role}_PASSWORD"))?))
        };
        let (mechanisms, mut users, own) = if is_named("controller.listener.names") {
            (
                container.get("sasl.mechanism.controller.protocol"),
                BTreeMap::new(),
                user("CONTROLLER", "controller_user"),
            )
        } else {
            let is_inter_broker = is_named("inter.broker.listener.name")
                || is_named("security.inter.broker.protocol");
            (
                None,
                self.clients()?,
                user("INTER_BROKER", "user").filter(|_| is_inter_broker),
            )
        };
        users.extend(own);
        let own_key = format!("listener.name.{listener}.{MECHANISMS}");
        let mechanisms = container
            .get(&own_key)
            .or(mechanisms)
            .or(container.get(MECHANISMS));
        let mechanisms = mechanisms.unwrap_or(DEFAULT_MECHANISMS).to_owned();
        container.set_default(&own_key, &mechanisms);
        for mechanism in split(Some(&mechanisms)) {
            let module = if mechanism == "PLAIN" {
                ensure!(
                    !users.is_empty()
                        || self.has_jaas_file
                        || container.get(&jaas_key(listener, mechanism)).is_some(),
                    "listener {} has no users. Set KAFKA_CLIENT_USERS and KAFKA_CLIENT_PASSWORDS, \
                     or for a listener between nodes KAFKA_INTER_BROKER_PASSWORD or \
                     KAFKA_CONTROLLER_PASSWORD",
                    listener.to_uppercase()
                );
                login_module("plain.PlainLoginModule", own, &users)
            } else if mechanism.starts_with("SCRAM") {
                // A comma ends the password in a credential.
                ensure!(
                    own.is_none_or(|(_, password)| !password.contains(',')),
                    "with SCRAM, KAFKA_INTER_BROKER_PASSWORD and KAFKA_CONTROLLER_PASSWORD must \
                     not contain a comma"
                );
                let credentials = users.iter().map(|(name, password)| {
                    format!("{mechanism}=[name={name},password={password}]")
                });
                container.format.add_scram.extend(credentials);
                login_module("scram.ScramLoginModule", own, &BTreeMap::new())
            } else {
                continue;
            };
            if !self.has_jaas_file {
                container.set_default(&jaas_key(listener, mechanism), &module);
            }
        }
        Ok(())
    }

    fn clients(&self) -> Result<BTreeMap<&str, &str>> {
        let [names, passwords] =
            ["CLIENT_USERS", "CLIENT_PASSWORDS"].map(|name| Vec::from_iter(split(self.get(name))));
        ensure!(
            names.len() == passwords.len(),
            "KAFKA_CLIENT_PASSWORDS must have one password for each user in KAFKA_CLIENT_USERS"
        );
        Ok(names.into_iter().zip(passwords).collect())
    }
}

/// Returns the name in lower case and the security protocol of each listener, including that of
/// remote controllers.
fn listeners(container: &Container) -> Vec<(String, String)> {
    let map = container
        .get("listener.security.protocol.map")
        .unwrap_or_default()
        .to_uppercase();
    let entries =
        split(container.get("listeners")).chain(split(container.get("controller.listener.names")));
    let with_protocol = |entry: &str| {
        let name = entry
            .split_once(':')
            .map_or(entry, |(name, _)| name)
            .to_uppercase();
        let protocol = map
            .split(',')
            .find_map(|entry| entry.trim().strip_prefix(&name)?.trim().strip_prefix(':'));
        (
            name.to_lowercase(),
            protocol.unwrap_or(&name).trim().to_owned(),
        )
    };
    entries.map(with_protocol).collect()
}

fn jaas_key(listener: &str, mechanism: &str) -> String {
    format!(
        "listener.name.{listener}.{}.sasl.jaas.config",
        mechanism.to_lowercase()
    )
}

fn login_module(class: &str, own: Option<User<'_>>, users: &BTreeMap<&str, &str>) -> String {
    let quote = |text: &str| format!("\"{}\"", text.replace('\\', "\\\\").replace('"', "\\\""));
    let own = own
        .map(|(name, password)| format!(" username={} password={}", quote(name), quote(password)));
    let users = users
        .iter()
        .map(|(name, password)| format!(" {}={}", quote(&format!("user_{name}")), quote(password)));
    let options: String = own.into_iter().chain(users).collect();
    format!("org.apache.kafka.common.security.{class} required{options};")
}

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

//! Converts the `server.properties` of a broker to KRaft. Unchanged lines, comments and references
//! to config providers stay.
//!
//! `ottla zookeeper check` calls `add_dynamic`, `replace_old_settings` and `add_kraft` in this
//! order, and writes the result of `to_bytes`. The node later starts with that file, after the
//! *import* has written the metadata from ZooKeeper into its log directories.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;

use anyhow::{Context as _, Result, bail};
use ottla_config::compound_values::{Voter, split_host_port};
use ottla_config::properties::{self, Property};
use ottla_config::releases::{OLD_DEFAULTS, Replacement, removal_warning};
use ottla_config::{Address, ClientConfig, keys};
use ottla_metadata::MetadataVersion;

use crate::findings::Findings;
use crate::passwords;
use crate::records::{
    ConfigZnode, LISTENER_KEYS, UNCLEAN_ELECTION, UNCLEAN_ELECTION_RISK, VERSION,
};

/// Precedes the new settings, and identifies a file that the check may overwrite.
pub const MARKER: &str = "# Added by `ottla zookeeper check`.";
const PROTOCOL_MAP: &str = "listener.security.protocol.map";
pub const DEFAULT_PROTOCOL_MAP: &str =
    "PLAINTEXT:PLAINTEXT,SSL:SSL,SASL_PLAINTEXT:SASL_PLAINTEXT,SASL_SSL:SASL_SSL";
pub const OLD_AUTHORIZERS: [&str; 2] = [
    "kafka.security.auth.SimpleAclAuthorizer",
    "kafka.security.authorizer.AclAuthorizer",
];

/// The configuration of a node during its conversion.
pub struct NewConfig {
    /// The old file.
    text: String,
    /// The settings in the old file.
    entries: Vec<Property>,
    /// The new settings as they are written to the file, with references to config providers.
    values: BTreeMap<String, String>,
    /// The settings with those references resolved. Decisions read these values, and `values` keeps
    /// the resolved secrets out of the file.
    resolved: ClientConfig,
}

impl NewConfig {
    pub fn new(
        file: &[u8],
        overrides: &[(String, String)],
        resolved: ClientConfig,
    ) -> Result<Self> {
        let without_bom = file.strip_prefix("\u{feff}".as_bytes()).unwrap_or(file);
        let text = properties::latin1(without_bom);
        let entries = properties::parse(&text)?;
        let values = entries
            .iter()
            .map(|entry| (entry.key.clone(), entry.value.clone()))
            .chain(overrides.iter().cloned())
            .collect();

        Ok(Self {
            text,
            entries,
            values,
            resolved,
        })
    }

    /// Returns the resolved value of a setting, unless it is empty.
    fn get(&self, key: &str) -> Option<&str> {
        self.resolved
            .get(key)
            .map(str::trim)
            .filter(|value| !value.is_empty())
    }

    fn set(&mut self, key: &str, value: &str) {
        self.values.insert(key.to_owned(), value.to_owned());
        self.resolved.set(key, value);
    }

    fn set_default(&mut self, key: &str, value: &str) {
        if self.get(key).is_none() {
            self.set(key, value);
        }
    }

    pub fn inter_broker_listener(&self) -> String {
        self.get("inter.broker.listener.name")
            .or(self.get("security.inter.broker.protocol"))
            .unwrap_or("PLAINTEXT")
            .to_uppercase()
    }

    /// Adds the dynamic settings of the listeners. A KRaft node needs them before it has any
    /// metadata.
    pub fn add_dynamic(&mut self, dynamic: ConfigZnode, secrets: &[String]) -> Result<()> {
        for (key, mut value) in dynamic.values() {
            if passwords::is_encoded(&value) {
                value = passwords::decode(&value, secrets)?.with_context(|| {
                    format!("password.encoder.secret does not decode the dynamic setting {key}")
                })?;
            }

            if is_security_setting(&key) || LISTENER_KEYS.contains(&key.as_str()) {
                self.set(&key, &value);
            }
        }

        Ok(())
    }

    /// Replaces the settings that no longer exist, and keeps the old defaults.
    pub fn replace_old_settings(&mut self, findings: &mut Findings) {
        self.replace_host_and_port();
        self.replace_removed_settings(findings);
        self.disable_unclean_election(findings);
        self.keep_old_defaults();
        self.replace_authorizer();
    }

    /// Imported partitions start without a leader. With unclean elections, the first broker to
    /// start would lead them even if it is not in the ISR.
    fn disable_unclean_election(&mut self, findings: &mut Findings) {
        if self.resolved.flag(UNCLEAN_ELECTION, false) == Ok(true) {
            self.set(UNCLEAN_ELECTION, "false");
            findings.note(format!(
                "{UNCLEAN_ELECTION} is now false, because {UNCLEAN_ELECTION_RISK}. Enable it when \
                 the imported cluster is healthy"
            ));
        }
    }

    fn replace_authorizer(&mut self) {
        let authorizer = self.get("authorizer.class.name");
        if authorizer.is_some_and(|class| OLD_AUTHORIZERS.contains(&class)) {
            self.set(
                "authorizer.class.name",
                "org.apache.kafka.metadata.authorizer.StandardAuthorizer",
            );
        }
    }

    /// Turns the settings that predate `listeners` and `advertised.listeners` into these two. Also
    /// removes `broker.id`, which becomes `node.id`.
    fn replace_host_and_port(&mut self) {
        let listener = |host: Option<&str>, port: Option<&str>| {
            format!(
                "PLAINTEXT://{}:{}",
                host.unwrap_or_default(),
                port.unwrap_or("9092")
            )
        };
        let host = self.get("host.name");
        let port = self.get("port");
        let advertised_host = self.get("advertised.host.name");
        let advertised_port = self.get("advertised.port");

        let bound = listener(host, port);
        if advertised_host.is_some() || advertised_port.is_some() {
            let advertised = listener(advertised_host.or(host), advertised_port.or(port));
            self.set_default("advertised.listeners", &advertised);
        }
        self.set_default("listeners", &bound);

        for key in [
            "broker.id",
            "host.name",
            "port",
            "advertised.host.name",
            "advertised.port",
        ] {
            self.values.remove(key);
        }
    }

    /// Moves the value of each removed setting to its successors. A setting without one is dropped,
    /// with a note if that has an effect.
    fn replace_removed_settings(&mut self, findings: &mut Findings) {
        for (key, value) in self.values.clone() {
            let Some(replacement) = Replacement::of(&key, &value) else {
                continue;
            };

            if let Replacement::Keys(successors) = replacement {
                for successor in successors {
                    self.set_default(successor, &value);
                }
            } else {
                // The predicate is only called for successors, and this setting has none.
                let warning = removal_warning(&key, &value, |_| false);
                if let Some(warning) = warning {
                    findings.note(warning);
                }
            }
            self.values.remove(&key);
        }
    }

    /// Sets the defaults that the old cluster had and that later releases have changed.
    fn keep_old_defaults(&mut self) {
        for old in OLD_DEFAULTS {
            // `VERSION` is that of Kafka 3.9, the last release with ZooKeeper. A default that
            // changed earlier is skipped: the old cluster may already have had the new value.
            if let Some(last_with_old_default) = MetadataVersion::parse(old.until)
                && last_with_old_default >= VERSION
            {
                self.set_default(old.key, old.value);
            }
        }

        // With ZooKeeper, a client that triggers the creation of a topic gets an error that all
        // clients retry. With KRaft, it gets UNKNOWN_TOPIC_OR_PARTITION, which some do not retry.
        // This setting avoids that error: the Metadata response waits for the new topic.
        self.set_default(keys::OTTLA_AUTO_CREATE_TOPICS_WAIT_ENABLE.name(), "true");
    }

    /// Adds the roles and the quorum.
    pub fn add_kraft(&mut self, node_id: i32, is_broker: bool, voters: &[Voter]) -> Result<()> {
        let voter = voters.iter().find(|voter| voter.id == node_id);
        let roles = match (is_broker, voter) {
            (true, Some(_)) => "broker,controller",
            (true, None) => "broker",
            (false, Some(_)) => "controller",
            (false, None) => bail!("--controllers does not contain node {node_id}"),
        };

        self.set("process.roles", roles);
        self.set("node.id", &node_id.to_string());
        self.set("controller.quorum.voters", &voter_list(voters));

        let protocol_map = self
            .get(PROTOCOL_MAP)
            .unwrap_or(DEFAULT_PROTOCOL_MAP)
            .to_uppercase();
        let listener = self.controller_listener_name(&protocol_map);
        self.set("controller.listener.names", &listener);
        if protocol_of(&protocol_map, &listener).is_some() {
            // The operator has chosen the protocol, so at most the TLS settings are copied.
            self.inherit_tls_settings(&listener);
        } else {
            self.inherit_security(&listener, &protocol_map)?;
        }

        if let Some(voter) = voter {
            // Two of three voters may start with empty logs because their import was forgotten.
            // They are a majority, and would create an empty cluster. With this setting, a voter
            // with an empty log needs the consent of all voters (decision 14).
            self.set("ottla.first.election.requires.all.voters", "true");
            self.add_controller_listener(&listener, voter, is_broker);
        }
        Ok(())
    }

    /// Adds the listener `name` to those of a broker, or makes it the only one of a dedicated
    /// controller.
    fn add_controller_listener(&mut self, name: &str, voter: &Voter, is_broker: bool) {
        let listeners = if is_broker {
            // `voter.host` is an advertised address, which this machine may be unable to bind. The
            // controller listener therefore binds to the same host as the inter-broker listener.
            let address = Address {
                host: self.inter_broker_bind_host(),
                port: voter.port,
            };
            let broker_listeners = self.values["listeners"].trim().trim_end_matches(',');
            format!("{broker_listeners},{name}://{address}")
        } else {
            self.values.remove("advertised.listeners");
            format!("{name}://{}", address_of(voter))
        };

        self.set("listeners", &listeners);
    }

    /// Returns the host to which the inter-broker listener binds. It is empty for all interfaces.
    fn inter_broker_bind_host(&self) -> String {
        let inter_broker = self.inter_broker_listener();
        let listeners = self.get("listeners").unwrap_or_default();
        let listener = listeners
            .split(',')
            .filter_map(endpoint)
            .find(|(name, _)| *name == inter_broker);

        match listener {
            Some((_, address)) if address.host != "0.0.0.0" => address.host,
            _ => String::new(),
        }
    }

    /// Returns the configured name of the controller listener, or else one that is not in use.
    fn controller_listener_name(&self, protocol_map: &str) -> String {
        // The old broker may already have a listener named `CONTROLLER`, which must keep its
        // purpose.
        let unused_name = if protocol_of(protocol_map, "CONTROLLER").is_some() {
            "KRAFT"
        } else {
            "CONTROLLER"
        };

        self.get("controller.listener.names")
            .unwrap_or(unused_name)
            .to_uppercase()
    }

    /// Gives the listener `controller` the TLS settings of the inter-broker listener, unless it has
    /// its own.
    fn inherit_tls_settings(&mut self, controller: &str) {
        let from_prefix = format!("{}ssl.", listener_prefix(&self.inter_broker_listener()));
        let to_prefix = format!("{}ssl.", listener_prefix(controller));

        let has_tls_settings = self.values.keys().any(|key| key.starts_with(&to_prefix));
        if !has_tls_settings {
            self.copy_settings(&from_prefix, &to_prefix);
        }
    }

    /// Gives the listener `controller` the security protocol and the settings of the inter-broker
    /// listener.
    fn inherit_security(&mut self, controller: &str, protocol_map: &str) -> Result<()> {
        let inter_broker = self.inter_broker_listener();
        let protocol = protocol_of(protocol_map, &inter_broker)
            .with_context(|| format!("{PROTOCOL_MAP} lacks the listener {inter_broker}"))?;

        let other_listeners = protocol_map.trim_end_matches(',');
        self.set(
            PROTOCOL_MAP,
            &format!("{other_listeners},{controller}:{protocol}"),
        );
        self.copy_settings(
            &listener_prefix(&inter_broker),
            &listener_prefix(controller),
        );

        if protocol.starts_with("SASL") {
            self.add_controller_sasl(&inter_broker, controller)?;
        }
        Ok(())
    }

    /// Gives the listener `controller` the SASL mechanism of the listener `inter_broker`. Fails if
    /// only the latter has a section in the JAAS file.
    fn add_controller_sasl(&mut self, inter_broker: &str, controller: &str) -> Result<()> {
        let mechanism = self
            .get("sasl.mechanism.inter.broker.protocol")
            .unwrap_or("GSSAPI")
            .to_owned();
        self.set_default("sasl.mechanism.controller.protocol", &mechanism);

        // A listener without its own JAAS section falls back to the section `KafkaServer`. The
        // controller listener would then accept other users than the inter-broker listener.
        let from = format!("{}.KafkaServer", inter_broker.to_lowercase());
        let to = format!("{}.KafkaServer", controller.to_lowercase());
        if self.resolved.has_jaas_section(&from) && !self.resolved.has_jaas_section(&to) {
            bail!("copy the section {from} of the JAAS file to {to}");
        }
        Ok(())
    }

    /// Copies each setting with `from_prefix` to the same key with `to_prefix`, unless that is set.
    fn copy_settings(&mut self, from_prefix: &str, to_prefix: &str) {
        for (key, value) in self.values.clone() {
            if let Some(suffix) = key.strip_prefix(from_prefix) {
                self.set_default(&format!("{to_prefix}{suffix}"), &value);
            }
        }
    }

    /// Returns one line for each setting that differs from the old file. It has no values, because
    /// any of them may be a secret.
    pub fn changes(&self) -> Vec<String> {
        let old = self.old_values();
        let keys: BTreeSet<_> = old.keys().copied().chain(self.values.keys()).collect();

        let describe = |key: &String| match (old.get(key), self.values.get(key)) {
            (None, _) => Some(format!("added    {key}")),
            (_, None) => Some(format!("removed  {key}")),
            (Some(old), Some(new)) if *old != new => Some(format!("changed  {key}")),
            (Some(_), Some(_)) => None,
        };
        keys.into_iter().filter_map(describe).collect()
    }

    fn old_values(&self) -> BTreeMap<&String, &String> {
        self.entries
            .iter()
            .map(|entry| (&entry.key, &entry.value))
            .collect()
    }

    /// Returns the new file in ISO 8859-1: the old one without the settings that have changed, then
    /// [`MARKER`] and the new values.
    pub fn to_bytes(&self) -> Vec<u8> {
        let old = self.old_values();
        let has_changed = |key: &String| old.get(key).copied() != self.values.get(key);
        let changed_lines: BTreeSet<_> = self
            .entries
            .iter()
            .filter(|entry| has_changed(&entry.key))
            .map(|entry| entry.line)
            .collect();

        // A changed setting is left out with all of its continuation lines.
        let mut text = String::new();
        let mut is_in_changed_setting = false;
        for (line, number) in self.text.lines().zip(1..) {
            if changed_lines.contains(&number) {
                is_in_changed_setting = true;
            }
            if !is_in_changed_setting {
                let _ = writeln!(text, "{line}");
            }
            if !has_continuation(line) {
                is_in_changed_setting = false;
            }
        }

        let _ = writeln!(text, "\n{MARKER}");
        for (key, value) in self.values.iter().filter(|(key, _)| has_changed(key)) {
            let _ = writeln!(text, "{key}={}", escape(value));
        }

        // All characters fit into a byte: the old text was decoded as ISO 8859-1, and the new
        // values are escaped.
        text.chars().map(|character| character as u8).collect()
    }
}

/// Returns whether a setting is for TLS or SASL, such as `ssl.protocol` or
/// `listener.name.external.ssl.protocol`.
fn is_security_setting(key: &str) -> bool {
    key.starts_with("ssl.")
        || key.starts_with("sasl.")
        || key.contains(".ssl.")
        || key.contains(".sasl.")
}

/// Returns whether a line of a properties file continues on the next one: it ends with a backslash
/// that is not itself escaped.
fn has_continuation(line: &str) -> bool {
    let backslashes = line.len() - line.trim_end_matches('\\').len();
    backslashes % 2 == 1
}

/// Escapes a value for a properties file, so that it contains only printable ASCII.
pub fn escape(value: &str) -> String {
    let escape = |unit: u16| match u8::try_from(unit) {
        Ok(b'\\') => "\\\\".to_owned(),
        Ok(b'\n') => "\\n".to_owned(),
        Ok(byte @ b' '..=b'~') => char::from(byte).into(),
        _ => format!("\\u{unit:04x}"),
    };
    value.encode_utf16().map(escape).collect()
}

/// Returns the security protocol of a listener in a value of `listener.security.protocol.map`.
pub fn protocol_of<'a>(map: &'a str, listener: &str) -> Option<&'a str> {
    let (_, protocol) = map
        .split(',')
        .filter_map(|entry| entry.split_once(':'))
        .find(|(name, _)| name.trim() == listener)?;
    Some(protocol.trim())
}

/// Returns the prefix of the settings that apply only to this listener.
fn listener_prefix(listener: &str) -> String {
    format!("listener.name.{}.", listener.to_lowercase())
}

/// Parses `NAME://HOST:PORT`.
pub fn endpoint(text: &str) -> Option<(String, Address)> {
    let (name, address) = text.trim().split_once("://")?;
    let (host, port) = split_host_port(address)?;

    let address = Address {
        host: host.to_owned(),
        port,
    };
    Some((name.to_uppercase(), address))
}

/// Returns the value of `controller.quorum.voters`, in a fixed order.
pub fn voter_list(voters: &[Voter]) -> String {
    let entries: BTreeSet<_> = voters
        .iter()
        .map(|voter| format!("{}@{}", voter.id, address_of(voter)))
        .collect();
    Vec::from_iter(entries).join(",")
}

fn address_of(voter: &Voter) -> Address {
    Address {
        host: voter.host.clone(),
        port: voter.port,
    }
}

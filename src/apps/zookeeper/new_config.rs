//! Converts the `server.properties` of a broker to KRaft. Unchanged lines, comments and references
//! to config providers stay.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;

use anyhow::{Context as _, Result, ensure};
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

pub const MARKER: &str = "# Added by `ottla zookeeper check`.";
const PROTOCOL_MAP: &str = "listener.security.protocol.map";
pub const DEFAULT_PROTOCOL_MAP: &str =
    "PLAINTEXT:PLAINTEXT,SSL:SSL,SASL_PLAINTEXT:SASL_PLAINTEXT,SASL_SSL:SASL_SSL";
pub const OLD_AUTHORIZERS: [&str; 2] = [
    "kafka.security.auth.SimpleAclAuthorizer",
    "kafka.security.authorizer.AclAuthorizer",
];

pub struct NewConfig {
    text: String,
    entries: Vec<Property>,
    /// The new settings as they are written.
    values: BTreeMap<String, String>,
    /// The same with resolved references.
    resolved: ClientConfig,
}

impl NewConfig {
    pub fn new(
        file: &[u8],
        overrides: &[(String, String)],
        resolved: ClientConfig,
    ) -> Result<Self> {
        let text = properties::latin1(file.strip_prefix("\u{feff}".as_bytes()).unwrap_or(file));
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
            let is_security = [".ssl.", ".sasl."]
                .iter()
                .any(|part| format!(".{key}").contains(part));
            if is_security || LISTENER_KEYS.contains(&key.as_str()) {
                self.set(&key, &value);
            }
        }
        Ok(())
    }

    /// Replaces the settings that no longer exist, and keeps the old defaults.
    pub fn replace_old_settings(&mut self, findings: &mut Findings) {
        let first = |keys: &[&str]| keys.iter().find_map(|key| self.get(key));
        let listener = |host: Option<&str>, port: Option<&str>| {
            format!(
                "PLAINTEXT://{}:{}",
                host.unwrap_or_default(),
                port.unwrap_or("9092")
            )
        };
        let bound = listener(self.get("host.name"), self.get("port"));
        let advertised = listener(
            first(&["advertised.host.name", "host.name"]),
            first(&["advertised.port", "port"]),
        );
        if first(&["advertised.host.name", "advertised.port"]).is_some() {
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
        for (key, value) in self.values.clone() {
            match Replacement::of(&key, &value) {
                None => continue,
                Some(Replacement::Keys(keys)) => {
                    keys.iter().for_each(|key| self.set_default(key, &value))
                }
                Some(_) => findings
                    .notes
                    .extend(removal_warning(&key, &value, |_| false)),
            }
            self.values.remove(&key);
        }
        if self.resolved.flag(UNCLEAN_ELECTION, false) == Ok(true) {
            self.set(UNCLEAN_ELECTION, "false");
            findings.note(format!(
                "{UNCLEAN_ELECTION} is now false, because {UNCLEAN_ELECTION_RISK}. Enable it when \
                 the imported cluster is healthy"
            ));
        }
        for old in OLD_DEFAULTS
            .iter()
            .filter(|old| MetadataVersion::parse(old.until) >= Some(VERSION))
        {
            self.set_default(old.key, old.value);
        }
        // With ZooKeeper, the error for a new topic was one that all clients retry.
        self.set_default(keys::OTTLA_AUTO_CREATE_TOPICS_WAIT_ENABLE.name(), "true");
        if self
            .get("authorizer.class.name")
            .is_some_and(|class| OLD_AUTHORIZERS.contains(&class))
        {
            self.set(
                "authorizer.class.name",
                "org.apache.kafka.metadata.authorizer.StandardAuthorizer",
            );
        }
    }

    /// Adds the roles and the quorum.
    pub fn add_kraft(&mut self, node_id: i32, is_broker: bool, voters: &[Voter]) -> Result<()> {
        let own = voters.iter().find(|voter| voter.id == node_id);
        ensure!(
            is_broker || own.is_some(),
            "--controllers does not contain node {node_id}"
        );
        let roles = [is_broker.then_some("broker"), own.map(|_| "controller")];
        self.set(
            "process.roles",
            &Vec::from_iter(roles.into_iter().flatten()).join(","),
        );
        self.set("node.id", &node_id.to_string());
        self.set("controller.quorum.voters", &voter_list(voters));
        let name = self.add_controller_security()?;
        let Some(own) = own else { return Ok(()) };
        // Voters without the import must not start a new metadata log (decision 14).
        self.set("ottla.first.election.requires.all.voters", "true");
        let (mut listeners, mut host) = (String::new(), own.host.clone());
        if is_broker {
            // An advertised address may not be a local one, so the controller binds like the
            // inter-broker listener.
            let (old, inter_broker) = (
                self.get("listeners").unwrap_or_default(),
                self.inter_broker_listener(),
            );
            let bound = old
                .split(',')
                .filter_map(endpoint)
                .find(|(name, _)| *name == inter_broker);
            host = bound
                .map(|(_, address)| address.host)
                .filter(|host| host != "0.0.0.0")
                .unwrap_or_default();
            listeners = format!("{},", self.values["listeners"].trim().trim_end_matches(','));
        } else {
            self.values.remove("advertised.listeners");
        }
        self.set(
            "listeners",
            &format!(
                "{listeners}{name}://{}",
                Address {
                    host,
                    port: own.port
                }
            ),
        );
        Ok(())
    }

    /// Gives the controller listener the security settings of the inter-broker listener, unless it
    /// has its own. Returns its name.
    fn add_controller_security(&mut self) -> Result<String> {
        let map = self
            .get(PROTOCOL_MAP)
            .unwrap_or(DEFAULT_PROTOCOL_MAP)
            .to_uppercase();
        let protocol_of = |name: &str| protocol_of(&map, name);
        let unused = if protocol_of("CONTROLLER").is_some() {
            "KRAFT"
        } else {
            "CONTROLLER"
        };
        let (name, model) = (
            self.get("controller.listener.names")
                .unwrap_or(unused)
                .to_uppercase(),
            self.inter_broker_listener(),
        );
        self.set("controller.listener.names", &name);
        let [from, to] =
            [&model, &name].map(|name| format!("listener.name.{}.", name.to_lowercase()));
        if protocol_of(&name).is_some() {
            if !self
                .values
                .keys()
                .any(|key| key.starts_with(&format!("{to}ssl.")))
            {
                self.copy(&format!("{from}ssl."), &format!("{to}ssl."));
            }
            return Ok(name);
        }
        let protocol = protocol_of(&model)
            .with_context(|| format!("{PROTOCOL_MAP} lacks the listener {model}"))?;
        self.set(
            PROTOCOL_MAP,
            &format!("{},{name}:{protocol}", map.trim_end_matches(',')),
        );
        self.copy(&from, &to);
        if protocol.starts_with("SASL") {
            let mechanism = self
                .get("sasl.mechanism.inter.broker.protocol")
                .unwrap_or("GSSAPI")
                .to_owned();
            self.set_default("sasl.mechanism.controller.protocol", &mechanism);
            // The listener would otherwise accept the users of the section KafkaServer.
            let [from, to] =
                [&model, &name].map(|name| format!("{}.KafkaServer", name.to_lowercase()));
            ensure!(
                !self.resolved.has_jaas_section(&from) || self.resolved.has_jaas_section(&to),
                "copy the section {from} of the JAAS file to {to}"
            );
        }
        Ok(name)
    }

    fn copy(&mut self, from_prefix: &str, to_prefix: &str) {
        for (key, value) in self.values.clone() {
            key.strip_prefix(from_prefix)
                .inspect(|key| self.set_default(&format!("{to_prefix}{key}"), &value));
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
            (Some(old), Some(new)) => (*old != new).then(|| format!("changed  {key}")),
        };
        keys.into_iter().filter_map(describe).collect()
    }

    fn old_values(&self) -> BTreeMap<&String, &String> {
        let entries = self.entries.iter();
        entries.map(|entry| (&entry.key, &entry.value)).collect()
    }

    /// Returns the file in ISO 8859-1.
    pub fn to_bytes(&self) -> Vec<u8> {
        let old = self.old_values();
        let has_changed = |key: &String| old.get(key).copied() != self.values.get(key);
        let removed: BTreeSet<_> = self
            .entries
            .iter()
            .filter(|entry| has_changed(&entry.key))
            .map(|entry| entry.line)
            .collect();
        let (mut text, mut is_continued) = (String::new(), false);
        for (line, number) in self.text.lines().zip(1..) {
            if is_continued || removed.contains(&number) {
                is_continued = (line.len() - line.trim_end_matches('\\').len()) % 2 == 1;
            } else {
                let _ = writeln!(text, "{line}");
            }
        }
        let _ = writeln!(text, "\n{MARKER}");
        for (key, value) in self.values.iter().filter(|(key, _)| has_changed(key)) {
            let _ = writeln!(text, "{key}={}", escape(value));
        }
        text.chars().map(|c| c as u8).collect()
    }
}

fn escape(value: &str) -> String {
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
    let mut entries = map.split(',').filter_map(|entry| entry.split_once(':'));
    entries.find_map(|(name, protocol)| (name.trim() == listener).then_some(protocol.trim()))
}

/// Parses `NAME://HOST:PORT`.
pub fn endpoint(text: &str) -> Option<(String, Address)> {
    let (name, address) = text.trim().split_once("://")?;
    let (host, port) = split_host_port(address)?;
    Some((
        name.to_uppercase(),
        Address {
            host: host.to_owned(),
            port,
        },
    ))
}

/// Returns the value of `controller.quorum.voters`, in a fixed order.
pub fn voter_list(voters: &[Voter]) -> String {
    let entries = voters.iter().map(|voter| {
        format!(
            "{}@{}",
            voter.id,
            Address {
                host: voter.host.clone(),
                port: voter.port
            }
        )
    });
    Vec::from_iter(BTreeSet::from_iter(entries)).join(",")
}

//! Converts the dynamic configs of topics and brokers, and the client quotas, from znodes to
//! metadata records.
//!
//! Some settings of old releases have been removed. The *successors* of such a setting are the
//! current settings that take its value. An obstacle is reported as a *problem*, which fails the
//! command, or as a *note*, which only informs.

use std::collections::BTreeMap;

use anyhow::{Context as _, Result, bail};
use ottla_config::releases::{Replacement, removal_warning};
use ottla_config::{find, parse_value, vendors};
use ottla_metadata::image::ConfigKind;
use ottla_metadata::records::{ClientQuotaRecord, ConfigRecord, QuotaEntityRecord};
use ottla_peers::zookeeper::Znode;
use serde::Deserialize;
use serde_json::Value;

use super::{Conversion, url_decode};
use crate::passwords;
use crate::znodes::parse_deletable;

/// Dynamic settings that go into the new configuration file of a node, and not into the metadata.
/// Their values in ZooKeeper lack the controller listener, and as dynamic settings they would
/// override the values in the file.
pub const LISTENER_KEYS: [&str; 3] = [
    "listeners",
    "advertised.listeners",
    "listener.security.protocol.map",
];
pub const UNCLEAN_ELECTION: &str = "unclean.leader.election.enable";
/// Why unclean elections must be off at first: all imported partitions start without a leader.
pub const UNCLEAN_ELECTION_RISK: &str =
    "the broker that starts first would become the leader, even if it lacks records";
/// Name of the znode with the defaults for all entities of a type.
const DEFAULT: &str = "<default>";
const QUOTAS: [&str; 5] = [
    "connection_creation_rate",
    "consumer_byte_rate",
    "controller_mutation_rate",
    "producer_byte_rate",
    "request_percentage",
];

type Values = BTreeMap<String, String>;

/// A znode below `/config`, such as `{"config": {"key": "value"}}`. Accepts any JSON, because
/// Apache Kafka treats other structures as having no settings.
#[derive(Default, Deserialize)]
pub struct ConfigZnode(Value);

impl ConfigZnode {
    /// Returns the settings. Tools that write to ZooKeeper directly may store numbers, which become
    /// text, and nulls, which are skipped.
    pub fn values(self) -> Values {
        let config = self.0["config"].as_object().cloned().unwrap_or_default();

        let mut values = Values::new();
        for (key, value) in config {
            let text = match value {
                Value::Null => continue,
                Value::String(text) => text,
                other => other.to_string(),
            };
            values.insert(key, text);
        }
        values
    }
}

/// How the conversion treats a dynamic setting.
enum Treatment<'k> {
    /// The value is imported under these keys: its own, or those of its successors that are not
    /// set.
    Import(Vec<&'k str>),
    /// The setting has been removed without a successor. There is a warning if that has an effect.
    Removed {
        warning: Option<String>,
    },
    Unknown,
    /// The setting prevents the conversion, for this reason.
    Refused(String),
}

impl<'k> Treatment<'k> {
    /// Decides on one of the `values` of a topic or a broker.
    fn of(kind: ConfigKind, key: &'k str, value: &str, values: &Values) -> Self {
        // Some settings of other Kafka distributions hold data or enforce a rule, so they cannot be
        // dropped.
        if let Some(why) = vendors::refusal(key, value) {
            return Self::Refused(format!("{key}: {why}"));
        }

        let replacement = Replacement::of(key, value);
        if let Some(Replacement::Advice(_) | Replacement::Nothing) = replacement {
            // The predicate is only called for successors, and this setting has none.
            let warning = removal_warning(key, value, |_| false);
            return Self::Removed { warning };
        }

        // Only topics have a fixed set of keys. An unknown key of a broker is kept, because it can
        // have a listener prefix or belong to a plugin.
        let definition = find(kind.scope(), key);
        let is_known = definition.is_some() || replacement.is_some();
        if kind == ConfigKind::Topic && !is_known {
            return Self::Unknown;
        }

        if let Some(definition) = definition
            && let Err(error) = parse_value(definition, value)
        {
            return Self::Refused(format!("{error}. Change it with kafka-configs.sh"));
        }

        let Some(Replacement::Keys(successors)) = replacement else {
            return Self::Import(vec![key]);
        };
        let unset_successors = successors
            .iter()
            .copied()
            .filter(|successor| !values.contains_key(*successor));
        Self::Import(unset_successors.collect())
    }
}

impl Conversion<'_> {
    /// Converts a znode below `/config`. Its `path` names the entity, such as `topics/orders`.
    pub(super) fn add_config(&mut self, path: &str, znode: &Znode) -> Result<()> {
        // A znode that is skipped is not parsed, so it cannot cause a problem.
        let values = || parse_deletable(znode).map(ConfigZnode::values);

        let parts: Vec<_> = path.split('/').collect();
        match parts[..] {
            ["topics", name] if self.image.topics.by_name(name).is_some() => {
                self.add_settings(path, ConfigKind::Topic, name, &values()?)
            }
            // In the metadata log, the empty name stands for the defaults of all brokers.
            ["brokers", DEFAULT] => self.add_settings(path, ConfigKind::Broker, "", &values()?),
            ["brokers", id] => {
                let id = id.parse().context("invalid broker id")?;
                self.add_broker_settings(path, id, values()?)
            }

            ["users", user] => self.add_quotas(path, &[("user", user)], &values()?),
            ["users", user, "clients", client] => {
                self.add_quotas(path, &[("user", user), ("client-id", client)], &values()?)
            }
            ["clients", client] => self.add_quotas(path, &[("client-id", client)], &values()?),
            ["ips", address] => self.add_quotas(path, &[("ip", address)], &values()?),

            // The parents of entities, and the topics that are not imported.
            [_] | ["topics", _] | ["users", _, "clients"] => Ok(()),
            _ => bail!("unknown type of entity"),
        }
    }

    /// Adds the dynamic settings of one broker, with decoded passwords.
    fn add_broker_settings(&mut self, path: &str, id: i32, mut values: Values) -> Result<()> {
        let encoded: Vec<_> = values
            .extract_if(.., |_, value| passwords::is_encoded(value))
            .collect();
        for (key, value) in encoded {
            let password = passwords::decode(&value, self.secrets).with_context(|| key.clone())?;
            if let Some(password) = password {
                values.insert(key, password);
            } else {
                // The broker has another `password.encoder.secret`. The caller decides whether the
                // missing password is a problem.
                self.undecoded.insert(id);
            }
        }

        self.add_settings(path, ConfigKind::Broker, &id.to_string(), &values)
    }

    /// Adds the settings of the topic or broker `name`.
    fn add_settings(
        &mut self,
        path: &str,
        kind: ConfigKind,
        name: &str,
        values: &Values,
    ) -> Result<()> {
        for (key, value) in values {
            if LISTENER_KEYS.contains(&key.as_str()) {
                continue;
            }

            self.check_unclean_election(path, key, value);
            match Treatment::of(kind, key, value, values) {
                Treatment::Import(keys) => self.add_value(kind, name, &keys, value)?,
                Treatment::Removed { warning } => {
                    if let Some(warning) = warning {
                        self.findings.note(format!("/config/{path}: {warning}"));
                    }
                }
                Treatment::Unknown => self.note_unknown(path, key),
                Treatment::Refused(reason) => {
                    self.findings.problem(format!("/config/{path}: {reason}"));
                }
            }
        }

        Ok(())
    }

    /// Sets each of the `keys` of the topic or broker `name` to `value`.
    fn add_value(
        &mut self,
        kind: ConfigKind,
        name: &str,
        keys: &[&str],
        value: &str,
    ) -> Result<()> {
        for &key in keys {
            self.add(ConfigRecord {
                resource_type: kind.code(),
                resource_name: name.to_owned(),
                name: key.to_owned(),
                value: Some(value.to_owned()),
            })?;
        }
        Ok(())
    }

    /// Adds a problem if the setting enables unclean elections.
    fn check_unclean_election(&mut self, path: &str, key: &str, value: &str) {
        if key == UNCLEAN_ELECTION && value.trim().eq_ignore_ascii_case("true") {
            self.findings.problem(format!(
                "/config/{path}: disable {key} until the imported cluster is healthy, because \
                 {UNCLEAN_ELECTION_RISK}"
            ));
        }
    }

    /// Adds the quotas of an entity, which `names` gives as pairs of a type and an encoded name.
    /// The znode of a user also contains its SCRAM credentials.
    fn add_quotas(&mut self, path: &str, names: &[(&str, &str)], values: &Values) -> Result<()> {
        let mut entity = Vec::new();
        for &(entity_type, name) in names {
            entity.push(QuotaEntityRecord {
                entity_type: entity_type.to_owned(),
                entity_name: (name != DEFAULT).then(|| url_decode(name)),
            });
        }

        for (key, value) in values {
            if let [("user", user)] = names
                && key.starts_with("SCRAM-")
            {
                self.add_scram_credential(url_decode(user), key, value)
                    .with_context(|| key.clone())?;
            } else if QUOTAS.contains(&key.as_str()) {
                // Java accepts a suffix for the type of a number, as in `1024.0d`.
                let number = value.trim().trim_end_matches(['d', 'D', 'f', 'F']);
                let value = number.parse().with_context(|| key.clone())?;
                self.add(ClientQuotaRecord {
                    entity: entity.clone(),
                    key: key.clone(),
                    value,
                    remove: false,
                })?;
            } else {
                self.note_unknown(path, key);
            }
        }

        Ok(())
    }

    fn note_unknown(&mut self, path: &str, key: &str) {
        self.findings.note(format!(
            "/config/{path}: {key} is unknown, and is not imported"
        ));
    }
}

//! Dynamic configs of topics and brokers, and client quotas.

use std::collections::BTreeMap;

use anyhow::{Context as _, Result, bail};
use ottla_config::releases::{Replacement, removal_warning};
use ottla_config::{find, parse_value, vendors};
use ottla_metadata::image::ConfigKind;
use ottla_metadata::records::{ClientQuotaRecord, ConfigRecord, QuotaEntityRecord};
use ottla_peers::zookeeper::Znode;
use serde::Deserialize;

use super::{Conversion, url_decode};
use crate::passwords;
use crate::znodes::parse_deletable;

/// These dynamic configs lack the controller listener, so they are only in the new configuration
/// files.
pub const LISTENER_KEYS: [&str; 3] = [
    "listeners",
    "advertised.listeners",
    "listener.security.protocol.map",
];
pub const UNCLEAN_ELECTION: &str = "unclean.leader.election.enable";
pub const UNCLEAN_ELECTION_RISK: &str =
    "the broker that starts first would become the leader, even if it lacks records";
const DEFAULT: &str = "<default>";
const QUOTAS: [&str; 5] = [
    "connection_creation_rate",
    "consumer_byte_rate",
    "controller_mutation_rate",
    "producer_byte_rate",
    "request_percentage",
];

type Values = BTreeMap<String, String>;

/// Apache Kafka finds no settings in JSON of any other structure, so this type accepts all.
#[derive(Default, Deserialize)]
pub struct ConfigZnode(serde_json::Value);

impl ConfigZnode {
    /// Tools that write to ZooKeeper directly may store numbers and nulls.
    pub fn values(self) -> Values {
        let config = self.0["config"].as_object().cloned().unwrap_or_default();
        let values = config.into_iter().filter(|(_, value)| !value.is_null());
        values
            .map(|(key, value)| {
                (
                    key,
                    value
                        .as_str()
                        .map_or_else(|| value.to_string(), str::to_owned),
                )
            })
            .collect()
    }
}

impl Conversion<'_> {
    pub(super) fn config(&mut self, path: &str, znode: &Znode) -> Result<()> {
        let values = || parse_deletable(znode).map(ConfigZnode::values);
        match Vec::from_iter(path.split('/'))[..] {
            ["topics", name] if self.image.topics.by_name(name).is_some() => {
                self.settings(path, ConfigKind::Topic, name, &values()?)
            }
            ["brokers", DEFAULT] => self.settings(path, ConfigKind::Broker, "", &values()?),
            ["brokers", id] => {
                self.broker(path, id.parse().context("invalid broker id")?, values()?)
            }
            ["users", user] => self.quotas(path, &[("user", user)], &values()?),
            ["users", user, "clients", client] => {
                self.quotas(path, &[("user", user), ("client-id", client)], &values()?)
            }
            ["clients", client] => self.quotas(path, &[("client-id", client)], &values()?),
            ["ips", address] => self.quotas(path, &[("ip", address)], &values()?),
            [_] | ["topics", _] | ["users", _, "clients"] => Ok(()),
            _ => bail!("unknown type of entity"),
        }
    }

    fn broker(&mut self, path: &str, id: i32, mut values: Values) -> Result<()> {
        for (key, value) in
            Vec::from_iter(values.extract_if(.., |_, value| passwords::is_encoded(value)))
        {
            if let Some(password) =
                passwords::decode(&value, self.secrets).with_context(|| key.clone())?
            {
                values.insert(key, password);
            } else {
                self.undecoded.insert(id);
            }
        }
        self.settings(path, ConfigKind::Broker, &id.to_string(), &values)
    }

    fn settings(
        &mut self,
        path: &str,
        kind: ConfigKind,
        name: &str,
        values: &Values,
    ) -> Result<()> {
        for (key, value) in values
            .iter()
            .filter(|(key, _)| !LISTENER_KEYS.contains(&key.as_str()))
        {
            if key == UNCLEAN_ELECTION && value.trim().eq_ignore_ascii_case("true") {
                self.findings.problem(format!(
                    "/config/{path}: disable {key} until the imported cluster is healthy, because \
                     {UNCLEAN_ELECTION_RISK}"
                ));
            }
            if let Some(why) = vendors::refusal(key, value) {
                self.findings
                    .problem(format!("/config/{path}: {key}: {why}"));
                continue;
            }
            let definition = find(kind.scope(), key);
            let keys = match Replacement::of(key, value) {
                Some(Replacement::Keys(keys)) => keys
                    .iter()
                    .copied()
                    .filter(|key| !values.contains_key(*key))
                    .collect(),
                Some(_) => {
                    self.findings.notes.extend(
                        removal_warning(key, value, |_| false)
                            .map(|warning| format!("/config/{path}: {warning}")),
                    );
                    continue;
                }
                None if kind == ConfigKind::Topic && definition.is_none() => {
                    self.findings.note(format!(
                        "/config/{path}: {key} is unknown, and is not imported"
                    ));
                    continue;
                }
                None => vec![key.as_str()],
            };
            if let Some(Err(error)) = definition.map(|definition| parse_value(definition, value)) {
                self.findings.problem(format!(
                    "/config/{path}: {error}. Change it with kafka-configs.sh"
                ));
                continue;
            }
            for key in keys {
                self.add(ConfigRecord {
                    resource_type: kind.code(),
                    resource_name: name.to_owned(),
                    name: key.to_owned(),
                    value: Some(value.clone()),
                })?;
            }
        }
        Ok(())
    }

    fn quotas(&mut self, path: &str, names: &[(&str, &str)], values: &Values) -> Result<()> {
        let mut entity = Vec::new();
        for (kind, name) in names {
            entity.push(QuotaEntityRecord {
                entity_type: (*kind).to_owned(),
                entity_name: (*name != DEFAULT).then(|| url_decode(name)),
            });
        }
        for (key, value) in values {
            if let ([("user", user)], true) = (names, key.starts_with("SCRAM-")) {
                self.scram(url_decode(user), key, value)
                    .with_context(|| key.clone())?;
            } else if QUOTAS.contains(&key.as_str()) {
                // Java accepts a suffix for the type of a number.
                let value = value
                    .trim()
                    .trim_end_matches(['d', 'D', 'f', 'F'])
                    .parse()
                    .with_context(|| key.clone())?;
                self.add(ClientQuotaRecord {
                    entity: entity.clone(),
                    key: key.clone(),
                    value,
                    remove: false,
                })?;
            } else {
                self.findings.note(format!(
                    "/config/{path}: {key} is unknown, and is not imported"
                ));
            }
        }
        Ok(())
    }
}

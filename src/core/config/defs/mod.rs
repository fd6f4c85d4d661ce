//! Tables of all configuration keys of Apache Kafka 4.4.0, and of the keys that only Ottla has. A
//! test compares the former with Kafka's own definitions.

pub mod broker_dynamic;
pub mod broker_group;
pub mod broker_kraft;
pub mod broker_log;
pub mod broker_remote;
pub mod broker_replication;
pub mod broker_security;
pub mod broker_server;
pub mod broker_transactions;
pub mod client_metrics;
pub mod group;
pub mod ottla;
pub mod topic;

use std::collections::HashMap;
use std::sync::OnceLock;

use super::def::ConfigDef;

pub use broker_dynamic::DYNAMIC_ONLY;
pub use client_metrics::CLIENT_METRICS;
pub use group::GROUP;
pub use ottla::OTTLA;
pub use topic::TOPIC;

/// Resource type of a key. The same name can exist for topics and for brokers.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Scope {
    Topic,
    Broker,
    Group,
    ClientMetrics,
}

/// Tables of the keys that are allowed in `server.properties`.
const BROKER_FAMILIES: &[&[ConfigDef]] = &[
    broker_server::SERVER,
    broker_kraft::KRAFT,
    broker_log::LOG,
    broker_replication::REPLICATION,
    broker_group::GROUP_COORDINATORS,
    broker_transactions::TRANSACTIONS,
    broker_security::SECURITY,
    broker_remote::REMOTE,
];

/// All keys that are allowed in `server.properties`.
pub fn broker() -> impl Iterator<Item = &'static ConfigDef> {
    BROKER_FAMILIES.iter().copied().flatten()
}

/// All keys of a resource type. For brokers, keys that can only be set dynamically are excluded.
pub fn all(scope: Scope) -> Box<dyn Iterator<Item = &'static ConfigDef>> {
    match scope {
        Scope::Topic => Box::new(TOPIC.iter()),
        Scope::Broker => Box::new(broker()),
        Scope::Group => Box::new(GROUP.iter()),
        Scope::ClientMetrics => Box::new(CLIENT_METRICS.iter()),
    }
}

/// Returns the definition of a key. For brokers, this includes keys that can only be set
/// dynamically and Ottla's own keys.
pub fn find(scope: Scope, name: &str) -> Option<&'static ConfigDef> {
    static INDEX: OnceLock<Index> = OnceLock::new();
    INDEX.get_or_init(build_index).get(&(scope, name)).copied()
}

type Index = HashMap<(Scope, &'static str), &'static ConfigDef>;

fn build_index() -> Index {
    let mut index = Index::new();
    for scope in [
        Scope::Topic,
        Scope::Broker,
        Scope::Group,
        Scope::ClientMetrics,
    ] {
        for def in all(scope) {
            index.insert((scope, def.name), def);
        }
    }

    for def in DYNAMIC_ONLY.iter().chain(OTTLA) {
        index.insert((Scope::Broker, def.name), def);
    }

    index
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::super::def::{Default, Importance, Valid};
    use super::super::value::parse_value;
    use super::*;

    /// Definitions that `compat/whats-new VERSION --write` extracts from the jars of Apache Kafka.
    const KAFKA: &str = include_str!("../testdata/kafka-configs.txt");

    /// Returns the columns of each definition. The file also has comments and rows for synonyms.
    fn kafka_rows() -> Vec<Vec<&'static str>> {
        KAFKA
            .lines()
            .filter(|line| !line.starts_with('#') && !line.contains("-synonym|"))
            .map(|line| line.split('|').collect())
            .collect()
    }

    fn ours(scope: &str) -> Box<dyn Iterator<Item = &'static ConfigDef>> {
        match scope {
            "topic" => all(Scope::Topic),
            "broker" => all(Scope::Broker),
            "dynamic" => Box::new(DYNAMIC_ONLY.iter()),
            "group" => all(Scope::Group),
            "client-metrics" => all(Scope::ClientMetrics),
            other => panic!("unknown scope {other}"),
        }
    }

    fn default_text(def: &ConfigDef) -> &'static str {
        match def.default {
            Default::Required => "<required>",
            Default::Null => "~",
            Default::Value(text) => text,
        }
    }

    fn importance_text(def: &ConfigDef) -> &'static str {
        match def.importance {
            Importance::High => "HIGH",
            Importance::Medium => "MEDIUM",
            Importance::Low => "LOW",
        }
    }

    /// Formats the constraint of a key as Kafka's validator prints itself.
    fn valid_text(def: &ConfigDef) -> String {
        match def.valid {
            Valid::Any => "-".to_owned(),
            Valid::Distinct => "EmptyAllowed=true".to_owned(),
            Valid::NonEmptyDistinct => "EmptyAllowed=false".to_owned(),
            Valid::ListOf(_) => format!("{} EmptyAllowed=true", def.valid),
            Valid::NonEmptyListOf(_) => format!("{} EmptyAllowed=false", def.valid),
            Valid::Voters | Valid::HostPorts => "non-empty list".to_owned(),
            other => other.to_string(),
        }
    }

    #[test]
    fn the_tables_are_kafkas() {
        let mut seen: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
        for row in kafka_rows() {
            let [
                scope,
                name,
                kind,
                default,
                valid,
                importance,
                internal,
                mode,
            ] = row[..]
            else {
                panic!("a row of eight: {row:?}")
            };
            let def = ours(scope).find(|def| def.name == name);
            let def = def.unwrap_or_else(|| panic!("{scope} key {name} is missing"));
            seen.entry(scope).or_default().push(name);

            // Kafka's list validators end with `NullAllowed=...`, which `Valid` does not record.
            let valid = valid.split(" NullAllowed").next().unwrap_or_default();

            assert_eq!(def.kind.name(), kind, "{name}");
            assert_eq!(default_text(def), default, "{name}");
            assert_eq!(sorted(&valid_text(def)), sorted(valid), "{name}");
            assert_eq!(importance_text(def), importance, "{name}");
            assert_eq!(def.internal, internal == "internal", "{name}");
            if mode != "-" {
                assert_eq!(def.update_mode.name(), mode, "{name}");
            }
        }

        for scope in ["topic", "broker", "dynamic", "group", "client-metrics"] {
            assert_eq!(
                ours(scope).count(),
                seen[scope].len(),
                "keys of {scope} that Kafka does not have"
            );
        }
    }

    /// Sorts the words, because Java prints some sets in arbitrary order.
    fn sorted(text: &str) -> Vec<&str> {
        let mut words: Vec<&str> = text
            .split([' ', ',', '[', ']'])
            .filter(|word| !word.is_empty())
            .collect();
        words.sort_unstable();
        words
    }

    #[test]
    fn every_default_passes_its_own_check_and_every_key_is_explained() {
        for scope in [
            Scope::Topic,
            Scope::Broker,
            Scope::Group,
            Scope::ClientMetrics,
        ] {
            for def in all(scope) {
                assert!(def.doc.ends_with('.') && def.doc.len() > 15, "{}", def.name);
                if let Some(text) = def.default.value() {
                    let value =
                        parse_value(def, text).unwrap_or_else(|e| panic!("{}: {e}", def.name));
                    assert_eq!(value.to_text(), text, "{}", def.name);
                }
                assert_eq!(find(scope, def.name).map(|d| d.name), Some(def.name));
            }
        }

        for def in OTTLA {
            assert!(
                def.name.starts_with("ottla.") && def.doc.ends_with('.'),
                "{}",
                def.name
            );
        }
    }
}

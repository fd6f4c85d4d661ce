//! Results of DescribeConfigs: each key with its value, the source of the value, and its synonyms.
//!
//! Ottla's balancer, which moves replicas between brokers, stores its settings and state in dynamic
//! broker configs. They are described separately and only on request, because a tool that manages
//! configs would delete keys that it does not know.

use std::collections::BTreeMap;

use super::balancer;
use super::def::{ConfigDef, Kind};
use super::defs::{self, Scope};
use super::effective::{EffectiveConfig, Origin};
use super::settings::{Settings, group_default, topic_default, value_or_default};
use super::synonyms::{self, listener_base};
use super::value::{Value, parse_value};

/// One key of a resource, as returned by DescribeConfigs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Entry {
    pub name: String,
    /// `None` if the key has no value or the value is sensitive.
    pub value: Option<String>,
    pub origin: Origin,
    pub is_sensitive: bool,
    pub is_read_only: bool,
    /// In order of precedence. The first one is in effect.
    pub synonyms: Vec<Synonym>,
    /// `None` for unknown keys.
    pub kind: Option<Kind>,
    pub doc: Option<&'static str>,
}

/// A value that a key has at one level of precedence, possibly under another name.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Synonym {
    pub name: String,
    pub value: Option<String>,
    pub origin: Origin,
}

/// Describes a topic with these overrides.
pub fn topic(effective: &EffectiveConfig, overrides: &BTreeMap<&str, &str>) -> Vec<Entry> {
    Resource::Topic(effective).describe(overrides)
}

/// Describes a group with these overrides. A group without configuration has the defaults.
pub fn group(effective: &EffectiveConfig, overrides: &BTreeMap<&str, &str>) -> Vec<Entry> {
    Resource::Group(effective).describe(overrides)
}

/// Describes a client-metrics subscription with these values.
pub fn client_metrics(values: &BTreeMap<&str, &str>) -> Vec<Entry> {
    Resource::ClientMetrics.describe(values)
}

/// Describes this broker: all keys with their effective values, and all other keys that are set.
pub fn broker(effective: &EffectiveConfig) -> Vec<Entry> {
    let defined = defs::broker().filter(|def| !def.internal).map(|def| {
        let value = effective.value(def).map(|value| value.to_text());
        broker_entry(effective, def.name, value)
    });

    // The other keys are internal, listener-specific, dynamic-only, Ottla's own, or unknown.
    let is_shown = |name: &str| defs::broker().any(|def| def.name == name && !def.internal);
    let others = effective
        .merged()
        .iter()
        .filter(|(name, _)| !is_shown(name) && !balancer::is_key(name))
        .map(|(name, value)| broker_entry(effective, name, Some(value.clone())));

    defined.chain(others).collect()
}

/// Describes the cluster-wide default: only the dynamic values that apply to all brokers.
pub fn cluster_default(effective: &EffectiveConfig) -> Vec<Entry> {
    let mut entries = Vec::new();
    for (name, value) in effective.cluster() {
        let mut entry = broker_entry(effective, name, Some(value.clone()));
        entry
            .synonyms
            .retain(|synonym| synonym.origin == Origin::DynamicDefaultBroker);
        entry.origin = first_origin(&entry.synonyms);
        entries.push(entry);
    }

    entries
}

/// Describes the keys of the balancer among the dynamic values of one broker and of the
/// cluster-wide default. Unlike other keys that Apache Kafka does not define, they have visible
/// values.
pub fn balancer_keys(broker: &BTreeMap<&str, &str>, cluster: &BTreeMap<&str, &str>) -> Vec<Entry> {
    let of_broker = broker
        .iter()
        .filter(|(name, _)| balancer::is_key(name))
        .map(|(name, value)| balancer_entry(name, value, Origin::DynamicBroker));
    let inherited = cluster
        .iter()
        .filter(|(name, _)| balancer::is_key(name) && !broker.contains_key(*name))
        .map(|(name, value)| balancer_entry(name, value, Origin::DynamicDefaultBroker));

    of_broker.chain(inherited).collect()
}

fn balancer_entry(name: &str, value: &str, origin: Origin) -> Entry {
    let synonym = Synonym {
        name: name.to_owned(),
        value: Some(value.to_owned()),
        origin,
    };

    Entry {
        name: name.to_owned(),
        value: Some(value.to_owned()),
        origin,
        is_sensitive: false,
        is_read_only: false,
        synonyms: vec![synonym],
        kind: Some(Kind::String),
        doc: None,
    }
}

/// A type of resource other than a broker, with the broker configuration from which it inherits.
#[derive(Clone, Copy)]
enum Resource<'a> {
    Topic(&'a EffectiveConfig),
    Group(&'a EffectiveConfig),
    ClientMetrics,
}

impl Resource<'_> {
    /// Describes first the known keys, then unknown keys that have a value. Internal keys are
    /// included only if the resource or the broker sets them.
    fn describe(self, overrides: &BTreeMap<&str, &str>) -> Vec<Entry> {
        let mut entries = Vec::new();
        for def in defs::all(self.scope()) {
            let entry = self.entry(def, overrides.get(def.name).copied());
            if !def.internal || entry.origin != Origin::Default {
                entries.push(entry);
            }
        }

        for name in overrides.keys() {
            if defs::find(self.scope(), name).is_none() {
                entries.push(unknown_entry(name, self.override_origin()));
            }
        }

        entries
    }

    fn entry(self, def: &ConfigDef, override_text: Option<&str>) -> Entry {
        // An invalid override has no effect, so it is not shown.
        let valid_override = override_text.and_then(|text| parse_value(def, text).ok());
        let is_overridden = valid_override.is_some();
        let value = valid_override
            .or_else(|| self.default_value(def))
            .map(|value| value.to_text());
        let value = if def.is_sensitive() { None } else { value };

        let mut synonyms = self.inherited_synonyms(def);
        if is_overridden {
            let synonym = Synonym {
                name: def.name.to_owned(),
                value: value.clone(),
                origin: self.override_origin(),
            };
            synonyms.insert(0, synonym);
        }

        Entry {
            name: def.name.to_owned(),
            value,
            origin: first_origin(&synonyms),
            is_sensitive: def.is_sensitive(),
            is_read_only: false,
            synonyms,
            kind: Some(def.kind),
            doc: Some(def.doc),
        }
    }

    /// Returns the value of a key that the resource does not override.
    fn default_value(self, def: &ConfigDef) -> Option<Value> {
        match self {
            Self::Topic(broker) => topic_default(broker, def),
            Self::Group(broker) => group_default(broker, def),
            Self::ClientMetrics => value_or_default(def, None),
        }
    }

    /// Returns the synonyms that have a lower precedence than an override.
    fn inherited_synonyms(self, def: &ConfigDef) -> Vec<Synonym> {
        match self {
            Self::Topic(broker) => match synonyms::topic_default(def.name) {
                Some(broker_key) => broker_synonyms(broker, broker_key, def.is_sensitive()),
                None => Vec::new(),
            },
            Self::Group(broker) => match synonyms::group_default(def.name) {
                Some(broker_key) => broker_synonyms(broker, &broker_key, def.is_sensitive()),
                None => default_synonyms(def),
            },
            Self::ClientMetrics => Vec::new(),
        }
    }

    fn scope(self) -> Scope {
        match self {
            Self::Topic(_) => Scope::Topic,
            Self::Group(_) => Scope::Group,
            Self::ClientMetrics => Scope::ClientMetrics,
        }
    }

    fn override_origin(self) -> Origin {
        match self {
            Self::Topic(_) => Origin::Topic,
            Self::Group(_) => Origin::Group,
            Self::ClientMetrics => Origin::ClientMetrics,
        }
    }
}

/// Describes an unknown key of a resource. Its value is hidden, because it may be a secret.
fn unknown_entry(name: &str, origin: Origin) -> Entry {
    let synonym = Synonym {
        name: name.to_owned(),
        value: None,
        origin,
    };

    Entry {
        name: name.to_owned(),
        value: None,
        origin,
        is_sensitive: true,
        is_read_only: false,
        synonyms: vec![synonym],
        kind: None,
        doc: None,
    }
}

fn broker_entry(effective: &EffectiveConfig, name: &str, value: Option<String>) -> Entry {
    let def = defs::find(Scope::Broker, name);
    let kind = kind_of(name);

    // Unknown keys are treated as sensitive, because they may contain secrets.
    let is_sensitive = kind.is_none_or(|kind| kind == Kind::Password);
    let synonyms = broker_synonyms(effective, name, is_sensitive);

    Entry {
        name: name.to_owned(),
        value: if is_sensitive { None } else { value },
        origin: first_origin(&synonyms),
        is_sensitive,
        is_read_only: def.is_none_or(ConfigDef::is_read_only),
        synonyms,
        kind,
        doc: def.map(|def| def.doc),
    }
}

/// Returns the type of a broker key. A listener-specific key has the type of its general key.
fn kind_of(name: &str) -> Option<Kind> {
    let defined_kind = |name: &str| defs::find(Scope::Broker, name).map(|def| def.kind);

    match defined_kind(name) {
        None if listener_base(name).is_some() => synonyms::broker_synonyms(name)
            .iter()
            .find_map(|synonym| defined_kind(synonym)),
        kind => kind,
    }
}

fn broker_synonyms(effective: &EffectiveConfig, name: &str, is_sensitive: bool) -> Vec<Synonym> {
    let mut synonyms = effective.synonyms(name);
    if is_sensitive {
        for synonym in &mut synonyms {
            synonym.value = None;
        }
    }
    synonyms
}

/// Returns the synonyms of a key that inherits from no broker key: only its default, if it has one.
fn default_synonyms(def: &ConfigDef) -> Vec<Synonym> {
    let Some(default) = def.default.value() else {
        return Vec::new();
    };

    vec![Synonym {
        name: def.name.to_owned(),
        value: (!def.is_sensitive()).then(|| default.to_owned()),
        origin: Origin::Default,
    }]
}

/// Returns the source of the value that is in effect.
fn first_origin(synonyms: &[Synonym]) -> Origin {
    synonyms
        .first()
        .map_or(Origin::Default, |synonym| synonym.origin)
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::super::broker::{BrokerConfig, Source};
    use super::*;

    fn effective(
        properties: &[(&str, &str)],
        cluster: &[(&str, &str)],
        broker: &[(&str, &str)],
    ) -> EffectiveConfig {
        let properties: Vec<_> = properties
            .iter()
            .map(|(k, v)| ((*k).to_owned(), (*v).to_owned()))
            .collect();
        let source = Source {
            file: None,
            overrides: &properties,
            environment: &|_| None,
        };
        let node = Arc::new(BrokerConfig::load(&source).expect("a good file"));
        EffectiveConfig::new(node, cluster.iter().copied(), broker.iter().copied())
    }

    fn find(entries: Vec<Entry>, name: &str) -> Entry {
        entries
            .into_iter()
            .find(|entry| entry.name == name)
            .expect("the key")
    }

    fn chain(entry: &Entry) -> Vec<(Origin, &str, Option<&str>)> {
        entry
            .synonyms
            .iter()
            .map(|s| (s.origin, s.name.as_str(), s.value.as_deref()))
            .collect()
    }

    #[test]
    fn a_topic_key_lists_every_level_below_it() {
        let effective = effective(
            &[("log.retention.hours", "5")],
            &[("log.retention.ms", "2000")],
            &[("log.retention.ms", "3000")],
        );
        let own = BTreeMap::from([("retention.ms", "1000")]);

        let entry = find(topic(&effective, &own), "retention.ms");
        assert_eq!(
            (entry.value.as_deref(), entry.origin),
            (Some("1000"), Origin::Topic)
        );
        assert_eq!(
            chain(&entry),
            [
                (Origin::Topic, "retention.ms", Some("1000")),
                (Origin::DynamicBroker, "log.retention.ms", Some("3000")),
                (
                    Origin::DynamicDefaultBroker,
                    "log.retention.ms",
                    Some("2000")
                ),
                (Origin::StaticBroker, "log.retention.hours", Some("5")),
                (Origin::Default, "log.retention.hours", Some("168")),
            ]
        );
    }

    #[test]
    fn a_topic_key_without_broker_key_has_no_synonyms() {
        let entry = find(
            topic(&effective(&[], &[], &[]), &BTreeMap::new()),
            "remote.storage.enable",
        );
        assert_eq!(
            (entry.value.as_deref(), entry.origin, entry.synonyms.len()),
            (Some("false"), Origin::Default, 0)
        );
    }

    #[test]
    fn internal_keys_are_not_shown_and_unknown_ones_hide_their_value() {
        let properties = [
            ("super.users", "User:a"),
            ("internal.metadata.delete.delay.millis", "5"),
        ];
        let entries = broker(&effective(&properties, &[], &[]));

        let unknown = find(entries.clone(), "super.users");
        assert_eq!(
            (
                unknown.value,
                unknown.kind,
                unknown.is_sensitive,
                unknown.is_read_only
            ),
            (None, None, true, true)
        );

        assert!(
            !entries
                .iter()
                .any(|entry| entry.name == "unstable.api.versions.enable")
        );
        assert!(
            entries
                .iter()
                .any(|entry| entry.name == "internal.metadata.delete.delay.millis")
        );
    }

    #[test]
    fn secrets_are_never_shown() {
        let properties = [
            ("ssl.key.password", "hush"),
            ("listener.name.plaintext.ssl.key.password", "hush"),
        ];
        for entry in broker(&effective(&properties, &[], &[])) {
            let shown = entry
                .synonyms
                .iter()
                .map(|synonym| &synonym.value)
                .chain([&entry.value]);
            assert!(
                !shown.flatten().any(|value| value.contains("hush")),
                "{}",
                entry.name
            );
        }
    }

    #[test]
    fn the_cluster_default_shows_only_itself() {
        let effective = effective(
            &[("message.max.bytes", "1")],
            &[("message.max.bytes", "2")],
            &[("message.max.bytes", "3")],
        );

        let entries = cluster_default(&effective);
        assert_eq!(entries.len(), 1);
        let entry = find(entries, "message.max.bytes");
        assert_eq!(
            (entry.value.as_deref(), entry.origin),
            (Some("2"), Origin::DynamicDefaultBroker)
        );
        assert_eq!(
            chain(&entry),
            [(Origin::DynamicDefaultBroker, "message.max.bytes", Some("2"))]
        );

        assert_eq!(
            find(broker(&effective), "message.max.bytes")
                .value
                .as_deref(),
            Some("3")
        );
    }

    #[test]
    fn groups_and_subscriptions() {
        let effective = effective(&[], &[], &[]);
        let own = BTreeMap::from([("consumer.session.timeout.ms", "50000")]);

        let entry = find(group(&effective, &own), "consumer.session.timeout.ms");
        assert_eq!(
            chain(&entry),
            [
                (Origin::Group, "consumer.session.timeout.ms", Some("50000")),
                (
                    Origin::Default,
                    "group.consumer.session.timeout.ms",
                    Some("45000")
                ),
            ]
        );

        let reset = find(group(&effective, &own), "share.auto.offset.reset");
        assert_eq!(
            chain(&reset),
            [(Origin::Default, "share.auto.offset.reset", Some("latest"))]
        );

        let metrics = find(
            client_metrics(&BTreeMap::from([("interval.ms", "1000")])),
            "interval.ms",
        );
        assert_eq!(metrics.origin, Origin::ClientMetrics);
        assert_eq!(
            find(client_metrics(&BTreeMap::new()), "match")
                .value
                .as_deref(),
            Some("")
        );
    }
}

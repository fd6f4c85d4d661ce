//! Effective configuration of a node: `server.properties` with the two layers of dynamic values,
//! and the topic and group settings that inherit from it.
//!
//! The layers are the cluster-wide default and, above it, the values of this broker. Both come from
//! the metadata image. An [`EffectiveConfig`] is immutable: when the dynamic values change, a new
//! one is created and passed to the modules. It omits the keys in which Ottla's replica balancer
//! stores its settings and state, because they are numerous and change often.
//!
//! Synonyms are keys for the same setting, such as `log.retention.ms` and `log.retention.hours`.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

use super::broker::BrokerConfig;
use super::check::value_rules;
use super::def::{ConfigDef, UpdateMode};
use super::defs::{self, Scope};
use super::describe::Synonym;
use super::group_rules;
use super::keys::{self, Key};
use super::settings::{FromValue, Settings, group_default, topic_default, value_or_default};
use super::synonyms::{broker_synonyms, broker_synonyms_without_listeners, listener_base};
use super::value::{Value, parse_value};

/// Immutable snapshot of a node's effective configuration.
#[derive(Clone)]
pub struct EffectiveConfig {
    node: Arc<BrokerConfig>,
    /// Valid dynamic values of this broker.
    broker: BTreeMap<String, String>,
    /// Valid dynamic cluster-wide defaults.
    cluster: BTreeMap<String, String>,
    /// File and dynamic values combined.
    merged: BTreeMap<String, String>,
    /// Dynamic keys that are ignored because they fail validation.
    ignored: Vec<String>,
}

/// The two layers of dynamic values.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Layer {
    Cluster,
    Broker,
}

/// One dynamic key and its value.
#[derive(Clone, Copy)]
struct DynamicValue<'a> {
    layer: Layer,
    key: &'a str,
    text: &'a str,
}

/// Omits the values, because some are passwords.
impl fmt::Debug for EffectiveConfig {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Effective").finish_non_exhaustive()
    }
}

impl EffectiveConfig {
    /// Creates a configuration without dynamic values.
    pub fn of_file(node: Arc<BrokerConfig>) -> Self {
        Self::new(node, [], [])
    }

    /// Combines the file with the dynamic values of the cluster-wide default and of this broker.
    /// Values that are invalid or cannot be set dynamically are ignored, as in Kafka. The metadata
    /// log can contain them, because the controller does not know the file of each node.
    pub fn new<'a>(
        node: Arc<BrokerConfig>,
        cluster: impl IntoIterator<Item = (&'a str, &'a str)>,
        broker: impl IntoIterator<Item = (&'a str, &'a str)>,
    ) -> Self {
        let config = Self::unchecked(node, cluster, broker);

        // The file on its own was validated at startup.
        let is_file_only = config.cluster.is_empty() && config.broker.is_empty();
        if is_file_only || config.is_valid() {
            config
        } else {
            config.without_invalid_values()
        }
    }

    /// Returns whether the values pass cross-key validation, and no dynamic connection limit is 0.
    /// With such a limit, no client could connect to revert it.
    fn is_valid(&self) -> bool {
        let mut dynamic_values = self.cluster_pairs().chain(self.broker_pairs());

        value_rules(self).is_empty()
            && group_rules::problems(self).is_empty()
            && !dynamic_values.any(|(key, value)| closes_listener(key, value))
    }

    /// Applies the dynamic values one at a time, and skips those that fail validation. Unlike
    /// Kafka, it keeps the valid ones: falling back to the configuration file could shorten the
    /// retention and delete data.
    fn without_invalid_values(&self) -> Self {
        let mut valid = Self::of_file(self.node.clone());
        let mut pending = self.dynamic_values();

        // A value may become valid only after a later one was added. For example, a longer
        // heartbeat interval is rejected until its raised maximum is in place. Retry the rejected
        // values until a pass accepts none of them.
        loop {
            let rejected = valid.add_valid_values(&pending);
            if rejected.len() == pending.len() {
                valid.ignored = rejected.iter().map(|value| value.key.to_owned()).collect();
                return valid;
            }
            pending = rejected;
        }
    }

    /// Returns the values of both layers, starting with the cluster-wide ones.
    fn dynamic_values(&self) -> Vec<DynamicValue<'_>> {
        let mut values = Vec::new();
        for (layer, texts) in [
            (Layer::Cluster, &self.cluster),
            (Layer::Broker, &self.broker),
        ] {
            for (key, text) in texts {
                values.push(DynamicValue { layer, key, text });
            }
        }
        values
    }

    /// Adds each value with which the configuration stays valid, and returns the others.
    fn add_valid_values<'a>(&mut self, values: &[DynamicValue<'a>]) -> Vec<DynamicValue<'a>> {
        let mut rejected = Vec::new();
        for &value in values {
            let candidate = self.with_value(value);
            if candidate.is_valid() {
                *self = candidate;
            } else {
                rejected.push(value);
            }
        }
        rejected
    }

    /// Returns a copy with one more dynamic value, without cross-key validation.
    fn with_value(&self, value: DynamicValue<'_>) -> Self {
        let node = self.node.clone();
        let cluster = self.cluster_pairs();
        let broker = self.broker_pairs();
        let pair = (value.key, value.text);

        match value.layer {
            Layer::Cluster => Self::unchecked(node, cluster.chain([pair]), broker),
            Layer::Broker => Self::unchecked(node, cluster, broker.chain([pair])),
        }
    }

    /// Returns the dynamic keys that are ignored because they fail validation.
    pub fn ignored_keys(&self) -> &[String] {
        &self.ignored
    }

    /// Like [`Self::new`], but skips cross-key validation.
    pub(super) fn unchecked<'a>(
        node: Arc<BrokerConfig>,
        cluster: impl IntoIterator<Item = (&'a str, &'a str)>,
        broker: impl IntoIterator<Item = (&'a str, &'a str)>,
    ) -> Self {
        let cluster = applicable_values(Layer::Cluster, cluster);
        let broker = applicable_values(Layer::Broker, broker);

        let mut merged = node
            .raw_values()
            .map(|(key, value)| (key.to_owned(), value.to_owned()))
            .collect();
        apply_layer(&mut merged, &cluster);
        apply_layer(&mut merged, &broker);

        Self {
            node,
            broker,
            cluster,
            merged,
            ignored: Vec::new(),
        }
    }

    /// The startup configuration, without dynamic values.
    pub fn node(&self) -> &Arc<BrokerConfig> {
        &self.node
    }

    /// Returns the effective settings of a topic with these overrides.
    pub fn topic<'a>(
        &'a self,
        overrides: impl IntoIterator<Item = (&'a str, &'a str)>,
    ) -> TopicSettings<'a> {
        TopicSettings {
            broker: self,
            overrides: overrides.into_iter().collect(),
        }
    }

    /// Returns the effective settings of a group with these overrides.
    pub fn group<'a>(
        &'a self,
        overrides: impl IntoIterator<Item = (&'a str, &'a str)>,
    ) -> GroupSettings<'a> {
        GroupSettings {
            broker: self,
            overrides: overrides.into_iter().collect(),
        }
    }

    /// Returns the value of a key for a listener: the listener-specific value if it is set,
    /// otherwise the general one.
    pub fn of_listener<T: FromValue>(&self, listener: &str, key: Key<T>) -> T {
        let listener_key = format!("listener.name.{}.{key}", listener.to_lowercase());
        let value = self
            .text(&listener_key)
            .and_then(|text| parse_value(key.def, text).ok())
            .or_else(|| self.value(key.def));
        T::from_value(value)
    }

    pub(super) fn cluster_pairs(&self) -> impl Iterator<Item = (&str, &str)> {
        self.cluster
            .iter()
            .map(|(key, value)| (key.as_str(), value.as_str()))
    }

    pub(super) fn broker_pairs(&self) -> impl Iterator<Item = (&str, &str)> {
        self.broker
            .iter()
            .map(|(key, value)| (key.as_str(), value.as_str()))
    }

    /// Returns the unparsed effective value of a broker key, which can be unknown. `None` if only
    /// the default applies.
    pub(super) fn text(&self, key: &str) -> Option<&str> {
        self.merged.get(key).map(String::as_str)
    }

    pub(super) fn merged(&self) -> &BTreeMap<String, String> {
        &self.merged
    }

    pub(super) fn cluster(&self) -> &BTreeMap<String, String> {
        &self.cluster
    }

    /// Returns all values of a broker key and its synonyms, in order of precedence.
    pub(super) fn synonyms(&self, name: &str) -> Vec<Synonym> {
        let names = broker_synonyms(name);

        let mut synonyms = Vec::new();
        for origin in [
            Origin::DynamicBroker,
            Origin::DynamicDefaultBroker,
            Origin::StaticBroker,
            Origin::Default,
        ] {
            for name in &names {
                if let Some(value) = self.text_from(origin, name) {
                    synonyms.push(Synonym {
                        name: name.clone(),
                        value: Some(value.to_owned()),
                        origin,
                    });
                }
            }
        }

        // As in Kafka, the list starts at the first value that is set under the requested name. For
        // example, the synonyms of `log.retention.hours` do not start with `log.retention.ms`.
        synonyms
            .into_iter()
            .skip_while(|synonym| synonym.name != name)
            .collect()
    }

    /// Returns the unparsed value that one source has for a broker key.
    fn text_from(&self, origin: Origin, name: &str) -> Option<&str> {
        match origin {
            Origin::DynamicBroker => self.broker.get(name).map(String::as_str),
            Origin::DynamicDefaultBroker => self.cluster.get(name).map(String::as_str),
            Origin::StaticBroker => self.node.raw_value(name),
            Origin::Default => file_default(name),
            Origin::Topic | Origin::Group | Origin::ClientMetrics => None,
        }
    }
}

impl Settings for EffectiveConfig {
    fn value(&self, def: &ConfigDef) -> Option<Value> {
        value_or_default(def, self.text(def.name))
    }
}

/// Source of a value, with its number in DescribeConfigs responses.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Origin {
    Topic = 1,
    DynamicBroker = 2,
    DynamicDefaultBroker = 3,
    StaticBroker = 4,
    Default = 5,
    ClientMetrics = 7,
    Group = 8,
}

/// Effective settings of a topic. Keys that the topic does not override are inherited from the
/// broker.
pub struct TopicSettings<'a> {
    broker: &'a EffectiveConfig,
    overrides: BTreeMap<&'a str, &'a str>,
}

impl Settings<keys::Topic> for TopicSettings<'_> {
    fn value(&self, def: &ConfigDef) -> Option<Value> {
        self.overrides
            .get(def.name)
            .and_then(|text| parse_value(def, text).ok())
            .or_else(|| topic_default(self.broker, def))
    }
}

/// Effective settings of a group. Keys that the group does not override are inherited from the
/// broker.
pub struct GroupSettings<'a> {
    broker: &'a EffectiveConfig,
    overrides: BTreeMap<&'a str, &'a str>,
}

impl Settings<keys::Group> for GroupSettings<'_> {
    fn value(&self, def: &ConfigDef) -> Option<Value> {
        self.overrides
            .get(def.name)
            .and_then(|text| parse_value(def, text).ok())
            .or_else(|| group_default(self.broker, def))
    }
}

/// Effective settings of a client-metrics subscription.
pub struct ClientMetricsSettings<'a> {
    values: BTreeMap<&'a str, &'a str>,
}

impl<'a> ClientMetricsSettings<'a> {
    pub fn new(values: impl IntoIterator<Item = (&'a str, &'a str)>) -> Self {
        Self {
            values: values.into_iter().collect(),
        }
    }
}

impl Settings<keys::ClientMetrics> for ClientMetricsSettings<'_> {
    fn value(&self, def: &ConfigDef) -> Option<Value> {
        value_or_default(def, self.values.get(def.name).copied())
    }
}

/// Returns the default of a key that is allowed in `server.properties`. Kafka reports no default
/// for keys that can only be set dynamically.
fn file_default(name: &str) -> Option<&'static str> {
    let is_dynamic_only = defs::DYNAMIC_ONLY.iter().any(|def| def.name == name);
    if is_dynamic_only {
        return None;
    }

    defs::find(Scope::Broker, name)?.default.value()
}

/// Returns whether the value is a connection limit of 0, with which a listener accepts no
/// connections.
fn closes_listener(key: &str, value: &str) -> bool {
    let key = listener_base(key).unwrap_or(key);
    let is_limit = matches!(key, "max.connections" | "max.connection.creation.rate");
    is_limit && value.trim().parse() == Ok(0)
}

/// Applies a layer of dynamic values. Each value replaces all synonyms of its key in the lower
/// layers, regardless of their precedence: dynamic `log.retention.hours` overrides
/// `log.retention.ms` from the file.
fn apply_layer(merged: &mut BTreeMap<String, String>, layer: &BTreeMap<String, String>) {
    for (key, value) in layer {
        for synonym in broker_synonyms_without_listeners(key) {
            merged.remove(synonym);
        }
        merged.insert(key.clone(), value.clone());
    }
}

fn applicable_values<'a>(
    layer: Layer,
    pairs: impl IntoIterator<Item = (&'a str, &'a str)>,
) -> BTreeMap<String, String> {
    pairs
        .into_iter()
        .filter(|(key, value)| is_applicable(layer, key, value))
        .map(|(key, value)| (key.to_owned(), value.to_owned()))
        .collect()
}

/// Returns whether a dynamic value is valid on its own and can be set in this layer. Unknown keys
/// are kept, so that DescribeConfigs lists them.
fn is_applicable(layer: Layer, key: &str, value: &str) -> bool {
    if super::balancer::is_key(key) {
        return false;
    }

    let base = listener_base(key);
    let Some(def) = defs::find(Scope::Broker, base.unwrap_or(key)) else {
        return true;
    };
    if parse_value(def, value).is_err() {
        return false;
    }

    let is_per_broker = layer == Layer::Broker;
    match (base, def.update_mode) {
        // With a listener prefix, only connection limits and the number of network threads can be
        // set for the whole cluster.
        (Some(base), _) => is_per_broker || super::alter::is_cluster_listener_key(base),
        // The remaining keys have no prefix.
        (None, UpdateMode::ReadOnly) => false,
        // Key stores and trust stores can be changed only with a listener prefix.
        (None, _) if super::alter::is_security_key(key) => false,
        (None, UpdateMode::PerBroker) => is_per_broker,
        (None, UpdateMode::ClusterWide) => true,
    }
}

#[cfg(test)]
mod tests {
    use super::super::broker::Source;
    use super::*;
    use crate::settings::{log_retention_ms, log_roll_ms};

    fn node(overrides: &[(&str, &str)]) -> Arc<BrokerConfig> {
        let overrides: Vec<_> = overrides
            .iter()
            .map(|(k, v)| ((*k).to_owned(), (*v).to_owned()))
            .collect();
        let source = Source {
            file: None,
            overrides: &overrides,
            environment: &|_| None,
        };
        Arc::new(BrokerConfig::load(&source).expect("a good file"))
    }

    #[test]
    fn layers_win_from_the_inside_out() {
        let node = node(&[("log.retention.ms", "1000"), ("message.max.bytes", "5000")]);
        let file = EffectiveConfig::of_file(node.clone());
        assert_eq!(file.topic([]).get(keys::topic::RETENTION_MS), 1000);

        let both = EffectiveConfig::new(
            node,
            [("log.retention.ms", "2000"), ("message.max.bytes", "6000")],
            [("message.max.bytes", "7000")],
        );
        assert_eq!(both.topic([]).get(keys::topic::RETENTION_MS), 2000);
        assert_eq!(both.get(keys::MESSAGE_MAX_BYTES), 7000);
        assert_eq!(
            both.topic([("max.message.bytes", "8000")])
                .get(keys::topic::MAX_MESSAGE_BYTES),
            8000
        );
    }

    #[test]
    fn only_the_dynamic_values_that_break_a_rule_are_ignored() {
        let broker = [
            ("log.retention.ms", "0"),
            ("max.connections.per.ip", "0"),
            ("max.connections.per.ip.overrides", "127.0.0.1:5"),
        ];
        let effective = EffectiveConfig::new(node(&[]), [("log.retention.ms", "-1")], broker);

        assert_eq!(effective.ignored_keys(), ["log.retention.ms"]);
        assert_eq!(log_retention_ms(&effective), -1);
        assert_eq!(effective.get(keys::MAX_CONNECTIONS_PER_IP), 0);
    }

    #[test]
    fn dynamic_values_that_close_a_listener_or_break_a_group_rule_are_ignored() {
        for (key, value) in [
            ("max.connections", "0"),
            ("listener.name.plaintext.max.connection.creation.rate", "0"),
            ("group.consumer.assignment.interval.ms", "999999"),
        ] {
            assert_eq!(
                EffectiveConfig::new(node(&[]), [], [(key, value)]).ignored_keys(),
                [key]
            );
        }
    }

    #[test]
    fn a_dynamic_value_hides_its_synonyms_in_the_file() {
        let node = node(&[("log.flush.interval.ms", "10")]);
        let effective = EffectiveConfig::new(node, [("log.retention.ms", "60000")], []);
        assert_eq!(log_retention_ms(&effective), 60_000);
        assert_eq!(effective.topic([]).get(keys::topic::FLUSH_MS), 10);
        assert_eq!(log_roll_ms(&effective), 7 * 24 * 3_600_000);
    }

    #[test]
    fn read_only_keys_ignore_dynamic_values() {
        let node = node(&[]);
        let effective = EffectiveConfig::new(
            node,
            [
                ("num.partitions", "9"),
                ("log.retention.ms", "soon"),
                ("cordoned.log.dirs", "*"),
            ],
            [("ssl.keystore.location", "/k"), ("node.id", "4")],
        );

        assert_eq!(effective.get(keys::NUM_PARTITIONS), 1);
        assert_eq!(log_retention_ms(&effective), 7 * 24 * 3_600_000);
        assert!(effective.cluster.is_empty() && effective.broker.is_empty());
    }

    #[test]
    fn a_listener_may_have_its_own_number() {
        let own = "listener.name.plaintext.max.connections";
        let node = node(&[("max.connections", "100"), (own, "10")]);
        let file = EffectiveConfig::of_file(node.clone());
        let limit = |config: &EffectiveConfig, listener| {
            config.of_listener(listener, keys::MAX_CONNECTIONS)
        };

        assert_eq!(
            (limit(&file, "PLAINTEXT"), limit(&file, "CONTROLLER")),
            (10, 100)
        );

        let dynamic =
            EffectiveConfig::new(node, [("max.connections", "50"), (own, "5")], [(own, "6")]);
        assert_eq!(
            (limit(&dynamic, "PLAINTEXT"), limit(&dynamic, "CONTROLLER")),
            (6, 50)
        );
    }

    #[test]
    fn invalid_topic_values_are_ignored() {
        let effective = EffectiveConfig::of_file(node(&[]));
        assert_eq!(
            effective
                .topic([("retention.ms", "soon")])
                .get(keys::topic::RETENTION_MS),
            604_800_000
        );
        assert_eq!(
            effective.topic([]).get(keys::topic::INTERNAL_SEGMENT_BYTES),
            None
        );
        assert_eq!(effective.topic([]).get(keys::topic::FLUSH_MS), i64::MAX);
    }

    #[test]
    fn groups_fall_back_to_the_broker() {
        let effective =
            EffectiveConfig::of_file(node(&[("group.consumer.session.timeout.ms", "50000")]));
        assert_eq!(
            effective
                .group([])
                .get(keys::group::CONSUMER_SESSION_TIMEOUT_MS),
            50_000
        );
        assert_eq!(
            effective
                .group([])
                .get(keys::group::SHARE_AUTO_OFFSET_RESET),
            "latest"
        );
    }
}

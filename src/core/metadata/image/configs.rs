//! Dynamic configs of topics, brokers, all brokers, groups and client metrics subscriptions.
//!
//! Broker configs include the keys of Ottla's *balancer*, which moves replicas between brokers. It
//! stores its state as *directives*: keys with the prefix `ottla.balancer.`, such as
//! `ottla.balancer.drain.3`.

use imbl::OrdMap;
use ottla_config::balancer::{self, Directive};
use ottla_config::releases::REMOVED_TOPIC_KEYS;
use ottla_config::{Scope, vendors};

use crate::delta::Delta;
use crate::records::ConfigRecord;

/// Type of a config resource, with Kafka's codes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[repr(i8)]
pub enum ConfigKind {
    Topic = 2,
    Broker = 4,
    ClientMetrics = 16,
    Group = 32,
}

impl ConfigKind {
    pub fn from_code(code: i8) -> Option<Self> {
        [Self::Topic, Self::Broker, Self::ClientMetrics, Self::Group]
            .into_iter()
            .find(|kind| kind.code() == code)
    }

    pub fn code(self) -> i8 {
        self as i8
    }

    /// Returns the scope in which the keys of this type are defined.
    pub fn scope(self) -> Scope {
        match self {
            Self::Topic => Scope::Topic,
            Self::Broker => Scope::Broker,
            Self::ClientMetrics => Scope::ClientMetrics,
            Self::Group => Scope::Group,
        }
    }
}

/// A resource that has configs. A broker with an empty name is the default of all brokers.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ConfigResource {
    pub kind: ConfigKind,
    pub name: String,
}

impl ConfigResource {
    pub fn new(kind: ConfigKind, name: impl Into<String>) -> Self {
        Self {
            kind,
            name: name.into(),
        }
    }

    pub fn topic(name: impl Into<String>) -> Self {
        Self::new(ConfigKind::Topic, name)
    }

    pub fn broker(id: i32) -> Self {
        Self::new(ConfigKind::Broker, id.to_string())
    }

    pub fn cluster_default() -> Self {
        Self::new(ConfigKind::Broker, "")
    }
}

/// All dynamic configs.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Configs {
    /// The configs that are in effect. A resource without configs has no entry.
    resources: OrdMap<ConfigResource, OrdMap<String, String>>,
    /// Topic configs that Apache Kafka 4.0 has removed. They have no effect.
    removed: OrdMap<ConfigResource, OrdMap<String, String>>,
    /// Topic configs of other distributions of Kafka. Their values may prevent the start of a node.
    of_vendors: OrdMap<ConfigResource, OrdMap<String, String>>,
    /// Always empty, so that [`Self::get`] can return a reference for any resource.
    empty: OrdMap<String, String>,
}

impl Configs {
    /// Returns the configs of the resource; empty if there are none.
    pub fn get(&self, resource: &ConfigResource) -> &OrdMap<String, String> {
        self.resources.get(resource).unwrap_or(&self.empty)
    }

    /// Returns one config value of a resource.
    pub fn value(&self, resource: &ConfigResource, name: &str) -> Option<&str> {
        self.get(resource).get(name).map(String::as_str)
    }

    /// Returns whether the cluster-wide default has this directive of the balancer.
    pub fn has_directive(&self, directive: &Directive) -> bool {
        self.get(&ConfigResource::cluster_default())
            .contains_key(&directive.to_string())
    }

    /// Returns the configs of a resource whose names start with `prefix`, without reading the
    /// others.
    pub fn with_prefix<'a>(
        &'a self,
        resource: &ConfigResource,
        prefix: &'a str,
    ) -> impl Iterator<Item = (&'a str, &'a str)> + use<'a> {
        self.get(resource)
            .range(prefix.to_owned()..)
            .map(|(name, value)| (name.as_str(), value.as_str()))
            .take_while(move |(name, _)| name.starts_with(prefix))
    }

    /// Returns all resources with configs, sorted.
    pub fn iter(&self) -> impl Iterator<Item = (&ConfigResource, &OrdMap<String, String>)> {
        self.resources.iter()
    }

    /// Returns the resources of one type with configs, sorted by name.
    pub fn of_kind(
        &self,
        kind: ConfigKind,
    ) -> impl Iterator<Item = (&str, &OrdMap<String, String>)> {
        self.resources
            .range(ConfigResource::new(kind, "")..)
            .take_while(move |(resource, _)| resource.kind == kind)
            .map(|(resource, values)| (resource.name.as_str(), values))
    }

    /// Returns the configs of topics that release 4.0 has removed. They have no effect, and are
    /// kept for a return to release 3.
    pub fn removed(&self) -> impl Iterator<Item = (&ConfigResource, &OrdMap<String, String>)> {
        self.removed.iter()
    }

    /// Returns the configs of topics that another distribution has defined, and for which a node
    /// may refuse to start.
    pub fn of_vendors(&self) -> impl Iterator<Item = (&ConfigResource, &OrdMap<String, String>)> {
        self.of_vendors.iter()
    }

    pub(super) fn apply(&mut self, record: &ConfigRecord, delta: &mut Delta) {
        // Apache Kafka 3 writes the resource types that it does not know as 0, so such a record is
        // not a sign of a corrupt log.
        let Some(kind) = ConfigKind::from_code(record.resource_type) else {
            tracing::warn!(
                resource = record.resource_name,
                key = record.name,
                "ignored a config with an unknown resource type"
            );
            return;
        };
        let Some(resources) = self.map_for(kind, &record.name) else {
            return;
        };

        let resource = ConfigResource::new(kind, record.resource_name.as_str());
        let values = resources.entry(resource.clone()).or_default();
        match &record.value {
            Some(value) => values.insert(record.name.clone(), value.clone()),
            None => values.remove(&record.name),
        };
        if values.is_empty() {
            resources.remove(&resource);
        }

        // The keys of the balancer do not reconfigure a broker.
        let is_balancer_key = kind == ConfigKind::Broker && balancer::is_key(&record.name);
        if !is_balancer_key {
            delta.configs.insert(resource);
        }
    }

    /// Returns the map in which this key is stored, or `None` if the key is dropped.
    ///
    /// The log may contain keys that later releases have removed, such as `message.format.version`.
    /// Among the effective configs, they would fail the validation of every change (KAFKA-19851).
    fn map_for(
        &mut self,
        kind: ConfigKind,
        key: &str,
    ) -> Option<&mut OrdMap<ConfigResource, OrdMap<String, String>>> {
        // Listeners and plugins define further keys of brokers, so all of these are kept.
        if kind == ConfigKind::Broker || ottla_config::find(kind.scope(), key).is_some() {
            return Some(&mut self.resources);
        }

        match kind {
            ConfigKind::Topic if REMOVED_TOPIC_KEYS.contains(&key) => Some(&mut self.removed),
            ConfigKind::Topic if vendors::is_key(key) => Some(&mut self.of_vendors),
            _ => None,
        }
    }

    pub(super) fn remove_topic(&mut self, name: &str) {
        let topic = ConfigResource::topic(name);
        self.resources.remove(&topic);
        self.removed.remove(&topic);
        self.of_vendors.remove(&topic);
    }
}

//! A *fingerprint*: the topics, settings, offsets, ACLs, quotas and users of any Kafka cluster, for
//! a comparison before and after a change of its brokers. It has no records and no secrets.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use ottla_base::ids::uuid_to_string;
use ottla_base::{ErrorCode, TopicPartition};
use ottla_client::acls::AclFilter;
use ottla_client::configs::{ConfigResource, ConfigSource, ResourceKind};
use ottla_client::{Client, ClientError, GroupKind, Isolation, OffsetSpec, Topic, join};
use ottla_config::shown_broker_value;
use serde::{Deserialize, Serialize};

use crate::access::quotas;

/// Limits the size of a DescribeConfigs response.
const TOPICS_PER_REQUEST: usize = 500;
const TOPICS_FOR_DEFAULTS: usize = 20;

/// The saved form is JSON, which later versions must continue to read.
#[derive(Debug, Serialize, Deserialize)]
pub struct Fingerprint {
    pub cluster_id: Option<String>,
    pub parts: BTreeMap<Kind, Part>,
}

/// The kind of the entries in a [`Part`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Kind {
    Topics,
    /// Empty on clusters before Apache Kafka 2.8.
    TopicIds,
    Replicas,
    /// The configs that are set on a topic.
    TopicConfigs,
    /// The values that each broker applies to a topic without a config of its own.
    TopicDefaults,
    /// The dynamic configs, without passwords.
    BrokerConfigs,
    StartOffsets,
    EndOffsets,
    GroupOffsets,
    Acls,
    Quotas,
    /// The mechanisms and iterations of SCRAM credentials. No request reveals the keys.
    Users,
}

#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Part {
    /// Values by the name of their partition, topic or other resource.
    pub entries: BTreeMap<String, String>,
    /// The entries that could not be read, with the reason.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub unread: BTreeMap<String, String>,
    /// Why the whole part could not be read.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub error: Option<String>,
    /// Whether the cause of `error` is that the brokers are too old for the request.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_unsupported: bool,
}

/// The result of [`Fingerprint::compare`].
#[derive(Debug, Default, Serialize)]
pub struct Comparison {
    pub equal: usize,
    /// Number of offsets that are higher or new, unless these count as differences.
    pub advanced: usize,
    pub differences: Vec<Difference>,
    /// The partitions that have deleted all records that they had. Retention may explain that.
    pub emptied: Vec<String>,
    /// The parts and entries that one of the fingerprints lacks, with the reason.
    pub not_compared: Vec<String>,
    /// False if something could not be read, although the brokers support the request.
    pub is_complete: bool,
}

#[derive(Debug, PartialEq, Eq, Serialize)]
pub struct Difference {
    pub kind: Kind,
    pub name: String,
    /// `None` if the entry does not exist.
    pub before: Option<String>,
    pub after: Option<String>,
}

impl Fingerprint {
    /// Reads the cluster. Fails only if the topics cannot be listed; other errors are in the parts.
    ///
    /// Brokers omit the topics and groups that the user may not describe, without an error.
    pub async fn read(client: &Client) -> Result<Self, ClientError> {
        let topics = client.all_topics().await?;
        let mut parts = BTreeMap::from(layout(&topics));

        let start_offsets = offsets(client, &topics, OffsetSpec::Earliest).await;
        let end_offsets = offsets(client, &topics, OffsetSpec::Latest).await;
        parts.insert(Kind::StartOffsets, start_offsets);
        parts.insert(Kind::EndOffsets, end_offsets);

        for (kind, result) in [
            (Kind::TopicConfigs, topic_configs(client, &topics).await),
            (Kind::TopicDefaults, topic_defaults(client, &topics).await),
            (Kind::BrokerConfigs, broker_configs(client).await),
            (Kind::GroupOffsets, group_offsets(client).await),
            (Kind::Acls, acls(client).await),
            (Kind::Quotas, client_quotas(client).await),
            (Kind::Users, users(client).await),
        ] {
            parts.insert(kind, result.unwrap_or_else(|error| Part::failed(&error)));
        }

        let cluster_id = client.cluster().id.clone();
        Ok(Self { cluster_id, parts })
    }

    /// Describes the parts and entries that could not be read.
    pub fn gaps(&self) -> Vec<String> {
        let parts = self.parts.iter();
        parts.filter_map(|(kind, part)| part.gap(*kind)).collect()
    }

    /// Returns whether everything was read that the brokers can report.
    pub fn is_complete(&self) -> bool {
        let is_read = |part: &Part| part.error.is_none() && part.unread.is_empty();
        let mut parts = self.parts.values();
        parts.all(|part| is_read(part) || part.is_unsupported)
    }

    /// Compares this fingerprint with a later one. Offsets may advance, unless `is_exact`.
    pub fn compare(&self, later: &Self, is_exact: bool) -> Comparison {
        let before = self.gaps().into_iter().map(|gap| format!("before: {gap}"));
        let after = later.gaps().into_iter().map(|gap| format!("now: {gap}"));
        let mut comparison = Comparison {
            not_compared: before.chain(after).collect(),
            is_complete: self.is_complete() && later.is_complete(),
            emptied: self.emptied_partitions(later),
            ..Comparison::default()
        };

        for (kind, after) in &later.parts {
            match self.parts.get(kind) {
                Some(before) => comparison.add(*kind, before, after, is_exact),
                None => {
                    let gap = format!("before: {kind}: not in the file");
                    comparison.not_compared.push(gap);
                    comparison.is_complete = false;
                }
            }
        }
        comparison
    }

    fn emptied_partitions(&self, later: &Self) -> Vec<String> {
        let is_emptied = |name: &String| {
            let end = self.offset(Kind::EndOffsets, name)?;
            let had_records = self.offset(Kind::StartOffsets, name)? < end;
            Some(had_records && later.offset(Kind::StartOffsets, name)? >= end)
        };

        let ends = self.parts.get(&Kind::EndOffsets);
        let names = ends.into_iter().flat_map(|part| part.entries.keys());
        let emptied = names.filter(|name| is_emptied(name) == Some(true));
        emptied.cloned().collect()
    }

    fn offset(&self, kind: Kind, partition: &str) -> Option<i64> {
        self.parts.get(&kind)?.entries.get(partition)?.parse().ok()
    }
}

impl Comparison {
    fn add(&mut self, kind: Kind, before: &Part, after: &Part, is_exact: bool) {
        let names: BTreeSet<&String> = before.entries.keys().chain(after.entries.keys()).collect();
        for name in names {
            if !before.is_known(name) || !after.is_known(name) {
                continue;
            }

            let (old, new) = (before.entries.get(name), after.entries.get(name));
            if old == new {
                self.equal += 1;
            } else if kind.has_offsets() && !is_exact && has_advanced(old, new) {
                self.advanced += 1;
            } else if !kind.depends_on_release() || (old.is_some() && new.is_some()) {
                self.differences.push(Difference {
                    kind,
                    name: name.clone(),
                    before: old.cloned(),
                    after: new.cloned(),
                });
            }
        }
    }
}

/// Returns whether an offset is higher than before, or did not exist.
fn has_advanced(before: Option<&String>, after: Option<&String>) -> bool {
    let offset = |text: Option<&String>| text?.parse::<i64>().ok();
    offset(after) > offset(before)
}

impl Kind {
    fn has_offsets(self) -> bool {
        matches!(
            self,
            Self::StartOffsets | Self::EndOffsets | Self::GroupOffsets
        )
    }

    /// Returns whether the release of the brokers decides which entries exist.
    fn depends_on_release(self) -> bool {
        matches!(self, Self::TopicIds | Self::TopicDefaults)
    }
}

impl fmt::Display for Kind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Topics => "topics",
            Self::TopicIds => "topic ids",
            Self::Replicas => "replicas",
            Self::TopicConfigs => "topic configs",
            Self::TopicDefaults => "topic defaults",
            Self::BrokerConfigs => "broker configs",
            Self::StartOffsets => "start offsets",
            Self::EndOffsets => "end offsets",
            Self::GroupOffsets => "group offsets",
            Self::Acls => "ACLs",
            Self::Quotas => "quotas",
            Self::Users => "users",
        })
    }
}

impl Part {
    fn failed(error: &ClientError) -> Self {
        Self {
            error: Some(error.to_string()),
            is_unsupported: error.code() == Some(ErrorCode::UnsupportedVersion),
            ..Self::default()
        }
    }

    fn insert(&mut self, name: impl ToString, value: impl ToString) {
        self.entries.insert(name.to_string(), value.to_string());
    }

    /// Records a failure for the entry `name`, and for all entries of the form `name: DETAIL`.
    fn insert_unread(&mut self, name: impl ToString, reason: impl ToString) {
        self.unread.insert(name.to_string(), reason.to_string());
    }

    /// Returns whether the value of an entry, or its absence, has been read.
    fn is_known(&self, name: &str) -> bool {
        let resource = name.rsplit_once(": ").map_or(name, |(start, _)| start);
        let is_unread = self.unread.contains_key(name) || self.unread.contains_key(resource);
        self.error.is_none() && !is_unread
    }

    fn gap(&self, kind: Kind) -> Option<String> {
        if let Some(error) = &self.error {
            return Some(format!("{kind}: {error}"));
        }

        let (name, reason) = self.unread.first_key_value()?;
        Some(match self.unread.len() - 1 {
            0 => format!("{kind} of {name}: {reason}"),
            others => format!("{kind} of {name} and {others} more: {reason}"),
        })
    }
}

/// Returns the parts that a Metadata response contains.
fn layout(topics: &[Topic]) -> [(Kind, Part); 3] {
    let mut names = Part::default();
    let mut ids = Part::default();
    let mut replicas = Part::default();

    for topic in topics {
        let partitions = ottla_client::count(topic.partitions.len(), "partition");
        names.insert(&topic.name, partitions);
        if !topic.id.is_nil() {
            ids.insert(&topic.name, uuid_to_string(topic.id));
        }
        for (name, partition) in topic.named_partitions() {
            replicas.insert(name, join(&partition.replicas, ","));
        }
    }

    [
        (Kind::Topics, names),
        (Kind::TopicIds, ids),
        (Kind::Replicas, replicas),
    ]
}

async fn topic_configs(client: &Client, topics: &[Topic]) -> Result<Part, ClientError> {
    let names: Vec<&str> = topics.iter().map(|topic| topic.name.as_str()).collect();

    let mut part = Part::default();
    for names in names.chunks(TOPICS_PER_REQUEST) {
        for (topic, result) in client.topic_configs(names, None).await? {
            let entries = result.unwrap_or_else(|error| {
                part.insert_unread(&topic, error);
                Vec::new()
            });

            for entry in entries {
                if entry.source == ConfigSource::Topic {
                    let name = format!("{topic}: {}", entry.name);
                    part.insert(name, entry.value.unwrap_or_default());
                }
            }
        }
    }
    Ok(part)
}

/// Each broker has its own defaults, and shows them only in the description of a topic. Several
/// topics are described, because each can override some.
async fn topic_defaults(client: &Client, topics: &[Topic]) -> Result<Part, ClientError> {
    let samples = topics.iter().take(TOPICS_FOR_DEFAULTS);
    let names: Vec<&str> = samples.map(|topic| topic.name.as_str()).collect();

    let mut part = Part::default();
    for broker in client.current_cluster().await.nodes.keys() {
        let results = client.topic_configs_at(*broker, &names).await?;
        for entry in results.into_values().flatten().flatten() {
            if entry.source != ConfigSource::Topic {
                let name = format!("{broker}: {}", entry.name);
                part.insert(name, entry.value.unwrap_or_default());
            }
        }
    }
    Ok(part)
}

async fn broker_configs(client: &Client) -> Result<Part, ClientError> {
    let cluster = client.current_cluster().await;
    let ids = cluster.nodes.keys().map(i32::to_string);

    let mut part = Part::default();
    // The empty name stands for the default of all brokers.
    for id in [String::new()].into_iter().chain(ids) {
        let name = if id.is_empty() { "default" } else { &id };
        let resource = ConfigResource::new(ResourceKind::Broker, &id);
        let source = crate::configs::own_source(&resource);

        let entries = client.describe_public_configs(&resource).await?;
        for entry in entries.into_iter().filter(|entry| entry.source == source) {
            if let Some(value) = entry.value {
                let value = shown_broker_value(&entry.name, &value);
                part.insert(format!("{name}: {}", entry.name), value);
            }
        }
    }
    Ok(part)
}

/// Omits the internal topics, to which the coordinators write even while no client runs.
async fn offsets(client: &Client, topics: &[Topic], spec: OffsetSpec) -> Part {
    let specs: BTreeMap<TopicPartition, OffsetSpec> = topics
        .iter()
        .filter(|topic| !topic.is_internal)
        .flat_map(Topic::topic_partitions)
        .map(|partition| (partition, spec))
        .collect();
    let results = client
        .lookup_offsets(&specs, Isolation::ReadUncommitted)
        .await;

    let mut part = Part::default();
    for (partition, result) in results {
        match result.map(|found| found.offset) {
            Ok(Some(offset)) => part.insert(partition, offset),
            Ok(None) => part.insert_unread(partition, "the leader has returned no offset"),
            Err(error) => part.insert_unread(partition, error),
        }
    }
    part
}

async fn group_offsets(client: &Client) -> Result<Part, ClientError> {
    let groups = client.list_groups().await?;
    let (share_groups, others): (Vec<_>, Vec<_>) = groups
        .iter()
        .partition(|group| group.kind == Some(GroupKind::Share));

    let mut part = Part::default();
    let ids: Vec<&str> = others.iter().map(|group| group.id.as_str()).collect();
    for (group, offsets) in client.committed_offsets(&ids).await? {
        for (partition, committed) in offsets {
            part.insert(format!("{group}: {partition}"), committed.offset);
        }
    }

    for group in share_groups {
        for (partition, result) in client.share_offsets(&group.id).await? {
            let name = format!("{}: {partition}", group.id);
            match result.map(|offset| offset.start) {
                Ok(Some(start)) => part.insert(name, start),
                Ok(None) => {}
                Err(error) => part.insert_unread(name, error),
            }
        }
    }
    Ok(part)
}

async fn acls(client: &Client) -> Result<Part, ClientError> {
    let mut part = Part::default();
    match client.describe_acls(&AclFilter::default()).await {
        Ok(acls) => {
            // A cluster that has lost its authorizer differs even if it had no ACLs.
            part.insert("authorizer", "enabled");
            for acl in acls {
                let (entry, resource) = (acl.entry, acl.resource);
                let name = format!(
                    "{} {} from {} {} on {} {} {}",
                    entry.permission,
                    entry.principal,
                    entry.host,
                    entry.operation,
                    resource.pattern_type,
                    resource.resource_type,
                    resource.name
                );
                part.insert(name, "exists");
            }
        }
        Err(error) if error.code() == Some(ErrorCode::SecurityDisabled) => {}
        Err(error) => return Err(error),
    }
    Ok(part)
}

async fn client_quotas(client: &Client) -> Result<Part, ClientError> {
    let mut part = Part::default();
    for quota in client.quotas(&[]).await? {
        let entity = quotas::describe(&quota.entity);
        for (name, limit) in quota.limits {
            part.insert(format!("{entity}: {name}"), limit);
        }
    }
    Ok(part)
}

async fn users(client: &Client) -> Result<Part, ClientError> {
    let mut part = Part::default();
    for (user, result) in client.scram_users(&[]).await? {
        let credentials = result.unwrap_or_else(|error| {
            part.insert_unread(&user, error);
            Vec::new()
        });

        for (mechanism, iterations) in credentials {
            let name = format!("{user}: {}", mechanism.name());
            part.insert(name, format!("{iterations} iterations"));
        }
    }
    Ok(part)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn fingerprint(kind: Kind, entries: &[(&str, &str)]) -> Fingerprint {
        let mut part = Part::default();
        for (name, value) in entries {
            part.insert(name, value);
        }
        Fingerprint {
            cluster_id: None,
            parts: [(kind, part)].into(),
        }
    }

    fn names(comparison: &Comparison) -> Vec<&str> {
        let differences = comparison.differences.iter();
        differences.map(|row| row.name.as_str()).collect()
    }

    #[test]
    fn offsets_may_only_advance() {
        let before = [("back", "10"), ("forth", "9"), ("gone", "1"), ("same", "5")];
        let after = [("back", "9"), ("forth", "10"), ("new", "0"), ("same", "5")];
        let before = fingerprint(Kind::EndOffsets, &before);
        let after = fingerprint(Kind::EndOffsets, &after);

        let comparison = before.compare(&after, false);
        assert_eq!(names(&comparison), ["back", "gone"]);
        assert_eq!((comparison.equal, comparison.advanced), (1, 2));

        let exact = before.compare(&after, true);
        assert_eq!(names(&exact), ["back", "forth", "gone", "new"]);
    }

    #[test]
    fn defaults_are_compared_if_both_releases_have_them() {
        let before = fingerprint(Kind::TopicDefaults, &[("changed", "1"), ("removed", "1")]);
        let after = fingerprint(Kind::TopicDefaults, &[("added", "1"), ("changed", "2")]);

        assert_eq!(names(&before.compare(&after, true)), ["changed"]);
    }

    #[test]
    fn an_unread_entry_is_neither_equal_nor_missing() {
        let before = fingerprint(Kind::TopicConfigs, &[("t: retention.ms", "1")]);
        let mut after = fingerprint(Kind::TopicConfigs, &[]);
        let part = after.parts.get_mut(&Kind::TopicConfigs).unwrap();
        part.insert_unread("t", "denied");

        let comparison = before.compare(&after, false);
        assert!(comparison.differences.is_empty() && comparison.equal == 0);
        assert_eq!(comparison.not_compared, ["now: topic configs of t: denied"]);
        assert!(!comparison.is_complete);
    }
}

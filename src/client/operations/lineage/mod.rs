//! Lineage: which applications, groups and connectors write and read which topics.
//!
//! An *application* is the set of clients with the same principal and client id, apart from a
//! trailing number or UUID, as Ottla's brokers count them. A *node* is a vertex of the lineage
//! graph, not a broker. A *flow* is an edge between a topic and a node that writes or reads it.
//!
//! The caller collects the sources and removes the names that its user may not see. This module
//! only joins them.

mod graph;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};

use ottla_base::Uuid;
use serde::Serialize;

pub use self::graph::{Edge, Graph, PlacedNode};
use crate::clients::Application;

/// Prefixes of the client ids of Connect's tasks. The name of the connector and the number of the
/// task follow.
const TASK_PREFIXES: [&str; 3] = [
    "connector-producer-",
    "connector-consumer-",
    "connector-dlq-producer-",
];
/// Name of the clients that did not fit into the table of a broker.
const OTHER: &str = "(other)";
/// Length of a UUID in its hyphenated form.
const UUID_LENGTH: usize = 36;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[cfg_attr(feature = "json-schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "snake_case")]
pub enum NodeKind {
    Topic,
    Application,
    /// All clients of a Kafka Streams application.
    Streams,
    Connector,
    /// A group whose application is unknown, usually because it has no members.
    Group,
    /// A principal that does not use its permission.
    Principal,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[cfg_attr(feature = "json-schema", derive(schemars::JsonSchema))]
pub struct Node {
    pub kind: NodeKind,
    pub name: String,
    /// The principal of an application, or the Connect cluster of a connector.
    pub owner: Option<String>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Direction {
    Writes,
    Reads,
}

/// A source from which a flow is known.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[cfg_attr(feature = "json-schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "snake_case")]
pub enum Evidence {
    /// Produce or Fetch requests.
    Requests,
    /// The assignment or the committed offsets of a group.
    Group,
    /// The topology of a streams group.
    Topology,
    /// The settings of a connector, or the topics that Connect has tracked.
    Connect,
    /// An ACL permits the flow, but no request has used it.
    Acl,
}

/// The writes or reads of one node to or from one topic.
#[derive(Clone, Debug, Default, PartialEq, Serialize)]
#[cfg_attr(feature = "json-schema", derive(schemars::JsonSchema))]
pub struct Flow {
    pub evidence: BTreeSet<Evidence>,
    pub groups: BTreeSet<String>,
    /// Both are `None` if no requests were observed.
    pub bytes_per_second: Option<f64>,
    pub last_seen_ms: Option<i64>,
}

/// A connector as Connect reports it.
pub struct Connector {
    pub cluster: String,
    pub name: String,
    pub group: Option<String>,
    pub topics: Vec<(Direction, String)>,
}

/// The flows of a cluster.
#[derive(Debug, Default)]
pub struct Lineage {
    /// The flows of each topic, by direction and by the node that writes or reads.
    by_topic: BTreeMap<String, BTreeMap<(Direction, Node), Flow>>,
    /// The nodes that use each group.
    by_group: BTreeMap<String, BTreeSet<Node>>,
}

impl Node {
    pub fn new(kind: NodeKind, name: &str, owner: Option<&str>) -> Self {
        Self {
            kind,
            name: name.to_owned(),
            owner: owner.map(str::to_owned),
        }
    }

    /// Returns the node of an application. Recognizes Kafka Streams and Kafka Connect by their
    /// default client ids.
    fn of(application: &Application, connectors: &[Connector]) -> Self {
        let principal = application.principal.as_deref();
        let client_id = application.client_id.as_deref().unwrap_or(OTHER);

        // The default client id of Kafka Streams is the application id, followed by the UUID of the
        // process.
        if let Some((process, _)) = client_id.split_once("-StreamThread-") {
            return Self::new(NodeKind::Streams, without_uuid(process), principal);
        }

        if let Some(name) = connector_name(application) {
            let connector = connectors.iter().find(|connector| connector.name == name);
            let cluster = connector.map(|connector| connector.cluster.as_str());
            return Self::new(NodeKind::Connector, name, cluster);
        }

        Self::new(NodeKind::Application, client_id, principal)
    }
}

/// Removes a trailing hyphen and UUID.
fn without_uuid(id: &str) -> &str {
    let uuid_start = id.len().saturating_sub(UUID_LENGTH);
    let Some((prefix, uuid)) = id.split_at_checked(uuid_start) else {
        return id;
    };
    if Uuid::try_parse(uuid).is_err() {
        return id;
    }
    prefix.strip_suffix('-').unwrap_or(id)
}

/// Returns the connector to which all instances of an application belong.
fn connector_name(application: &Application) -> Option<&str> {
    let (first, others) = application.instances.split_first()?;
    let name = connector_of_task(&first.client_id)?;

    let is_shared_by_all = others
        .iter()
        .all(|instance| connector_of_task(&instance.client_id) == Some(name));
    is_shared_by_all.then_some(name)
}

/// Returns the name of the connector in the client id of one of its tasks.
fn connector_of_task(client_id: &str) -> Option<&str> {
    let task = TASK_PREFIXES
        .iter()
        .find_map(|prefix| client_id.strip_prefix(prefix))?;
    let (connector, _task_number) = task.rsplit_once('-')?;
    Some(connector)
}

fn is_transactional_producer(application: &Application) -> bool {
    application.reads.is_empty() && application.writes.iter().any(|row| row.is_transactional)
}

impl Flow {
    fn add_requests(&mut self, bytes_per_second: f64, last_seen_ms: i64) {
        *self.bytes_per_second.get_or_insert(0.0) += bytes_per_second;
        self.last_seen_ms = self.last_seen_ms.max(Some(last_seen_ms));
    }
}

impl Lineage {
    /// Joins the flows of connectors and applications. The `add_*` methods add the other sources.
    pub fn new(applications: &[Application], connectors: &[Connector]) -> Self {
        let mut lineage = Self::default();

        for connector in connectors {
            lineage.add_connector(connector);
        }

        // A producer that commits the offsets of a group in its transactions is part of the group's
        // application. These producers come last, when the members of all groups are known.
        let (producers, others): (Vec<_>, Vec<_>) = applications
            .iter()
            .partition(|application| is_transactional_producer(application));
        for application in others {
            let node = Node::of(application, connectors);
            lineage.add_application(application, &node);
            for group in &application.groups {
                lineage.add_member(group, &node);
            }
        }
        for producer in producers {
            let consumer = producer
                .groups
                .iter()
                .find_map(|group| lineage.by_group.get(group)?.first());
            let node = match consumer {
                Some(consumer) => consumer.clone(),
                None => Node::of(producer, connectors),
            };
            lineage.add_application(producer, &node);
        }

        lineage
    }

    fn add_connector(&mut self, connector: &Connector) {
        let node = Node::new(
            NodeKind::Connector,
            &connector.name,
            Some(&connector.cluster),
        );
        for (direction, topic) in &connector.topics {
            self.add(topic, *direction, &node, Evidence::Connect);
        }
        if let Some(group) = &connector.group {
            self.add_member(group, &node);
        }
    }

    fn add_member(&mut self, group: &str, node: &Node) {
        let members = self.by_group.entry(group.to_owned()).or_default();
        members.insert(node.clone());
    }

    fn add_application(&mut self, application: &Application, node: &Node) {
        for row in successful_rows(application) {
            let flow = self.add(row.topic, row.direction, node, Evidence::Requests);
            flow.add_requests(row.bytes_per_second, row.last_seen_ms);
        }
    }

    /// Adds a topic of a group to the group's applications that read it. If there is none, the
    /// group gets its own node.
    pub fn add_group(&mut self, group: &str, topic: &str) {
        let members = self.by_group.get(group).into_iter().flatten();
        let is_reader = |node: &&Node| {
            self.users(topic, Direction::Reads)
                .any(|(reader, _)| reader == *node)
        };
        let mut readers: Vec<Node> = members.filter(is_reader).cloned().collect();
        if readers.is_empty() {
            readers.push(Node::new(NodeKind::Group, group, None));
        }

        for reader in readers {
            let flow = self.add(topic, Direction::Reads, &reader, Evidence::Group);
            flow.groups.insert(group.to_owned());
        }
    }

    /// Adds a topic from the topology of a streams group. Call it before [`Self::add_group`].
    pub fn add_topology(&mut self, group: &str, direction: Direction, topic: &str) {
        let member = self.by_group.get(group).and_then(BTreeSet::first).cloned();
        let node = member.unwrap_or_else(|| Node::new(NodeKind::Group, group, None));
        self.add(topic, direction, &node, Evidence::Topology);
    }

    /// Adds a flow that an ACL permits, but that no request has used.
    pub fn add_unused_permission(&mut self, principal: &str, direction: Direction, topic: &str) {
        let node = Node::new(NodeKind::Principal, principal, None);
        self.add(topic, direction, &node, Evidence::Acl);
    }

    /// Records the evidence for a flow, which is created if it is new.
    fn add(
        &mut self,
        topic: &str,
        direction: Direction,
        node: &Node,
        evidence: Evidence,
    ) -> &mut Flow {
        let flows = self.by_topic.entry(topic.to_owned()).or_default();
        let flow = flows.entry((direction, node.clone())).or_default();
        flow.evidence.insert(evidence);
        flow
    }

    pub fn retain_topics(&mut self, is_wanted: impl Fn(&str) -> bool) {
        self.by_topic.retain(|topic, _| is_wanted(topic));
    }

    /// Returns the writers or the readers of a topic.
    pub fn users(&self, topic: &str, direction: Direction) -> impl Iterator<Item = (&Node, &Flow)> {
        let flows = self.by_topic.get(topic).into_iter().flatten();
        flows
            .filter(move |((flow_direction, _), _)| *flow_direction == direction)
            .map(|((_, node), flow)| (node, flow))
    }

    /// Returns the first of the topics with the most writers and readers.
    pub fn most_used_topic(&self) -> Option<&str> {
        // Of several maxima, `max_by_key` returns the last.
        self.by_topic
            .iter()
            .rev()
            .max_by_key(|(_, flows)| flows.len())
            .map(|(topic, _)| topic.as_str())
    }
}

/// The writes or the reads of one application in one topic.
pub struct Traffic<'a> {
    pub direction: Direction,
    pub topic: &'a str,
    pub bytes_per_second: f64,
    pub last_seen_ms: i64,
}

/// Returns the writes and reads of an application, except for those whose requests have all failed.
pub fn successful_rows(application: &Application) -> impl Iterator<Item = Traffic<'_>> {
    let writes = application
        .writes
        .iter()
        .filter(|row| row.batches > 0)
        .filter_map(|row| {
            Some(Traffic {
                direction: Direction::Writes,
                topic: row.topic.as_deref()?,
                bytes_per_second: row.bytes_per_second,
                last_seen_ms: row.last_seen_ms,
            })
        });

    // A consumer of an idle topic receives no bytes, but a successful fetch still measures its lag.
    // The fetches of share groups measure no lag, so the absence of errors counts as well.
    let reads = application
        .reads
        .iter()
        .filter(|row| row.bytes > 0 || row.lag_max.is_some() || row.errors.is_empty())
        .filter_map(|row| {
            Some(Traffic {
                direction: Direction::Reads,
                topic: row.topic.as_deref()?,
                bytes_per_second: row.bytes_per_second,
                last_seen_ms: row.last_seen_ms,
            })
        });

    writes.chain(reads)
}

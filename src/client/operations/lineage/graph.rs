//! The part of the lineage around one topic, in columns from its sources to its consumers.

use std::collections::{BTreeMap, BTreeSet};

use serde::Serialize;

use super::{Direction, Flow, Lineage, Node, NodeKind};

/// Maximum number of nodes in a graph. Further neighbours are only counted.
const NODES_MAX: usize = 100;

/// A side of the topic in the graph.
#[derive(Clone, Copy)]
enum Side {
    /// Towards the consumers of the topic.
    Downstream,
    /// Towards its sources.
    Upstream,
}

impl Side {
    /// Returns the column at this number of steps from the topic.
    fn column(self, steps: i32) -> i32 {
        match self {
            Self::Downstream => steps,
            Self::Upstream => -steps,
        }
    }

    /// Returns whether a column is on this side. The column of the topic is on both.
    fn contains(self, column: i32) -> bool {
        match self {
            Self::Downstream => column >= 0,
            Self::Upstream => column <= 0,
        }
    }

    /// Returns the edge between a node and its neighbour on this side.
    fn edge(self, origin: usize, neighbour: usize, flow: Flow) -> Edge {
        match self {
            Self::Downstream => Edge {
                from: origin,
                to: neighbour,
                flow,
            },
            Self::Upstream => Edge {
                from: neighbour,
                to: origin,
                flow,
            },
        }
    }
}

/// A graph in which each edge leads to the next column. A node can therefore appear on both sides
/// of the topic.
#[derive(Debug, Default, Serialize)]
#[cfg_attr(feature = "json-schema", derive(schemars::JsonSchema))]
pub struct Graph {
    /// The topic comes first.
    pub nodes: Vec<PlacedNode>,
    pub edges: Vec<Edge>,
    /// Number of neighbours that exceed the limit of 100 nodes.
    pub omitted: usize,
}

#[derive(Debug, Serialize)]
#[cfg_attr(feature = "json-schema", derive(schemars::JsonSchema))]
pub struct PlacedNode {
    #[serde(flatten)]
    pub node: Node,
    /// Number of steps from the topic; negative towards its sources.
    pub column: i32,
}

#[derive(Debug, Serialize)]
#[cfg_attr(feature = "json-schema", derive(schemars::JsonSchema))]
pub struct Edge {
    /// Indexes in [`Graph::nodes`]. Records move from `from` to `to`.
    pub from: usize,
    pub to: usize,
    #[serde(flatten)]
    pub flow: Flow,
}

impl Lineage {
    /// Follows the flows from a topic in both directions. The first step reaches its writers and
    /// readers, the second step their other topics.
    pub fn around(&self, topic: &str, steps: u8) -> Graph {
        let mut graph = Graph::default();
        graph.nodes.push(PlacedNode {
            node: Node::new(NodeKind::Topic, topic, None),
            column: 0,
        });

        for step in 0..i32::from(steps) {
            self.add_column(&mut graph, Side::Downstream, step);
            self.add_column(&mut graph, Side::Upstream, step);
        }

        graph
    }

    /// Adds the next column on one side, with the neighbours of the nodes that are `steps` away
    /// from the topic.
    fn add_column(&self, graph: &mut Graph, side: Side, steps: i32) {
        // A node appears at most once on each side, which also ends cycles.
        let already_placed: BTreeSet<Node> = graph
            .nodes
            .iter()
            .filter(|placed| side.contains(placed.column))
            .map(|placed| placed.node.clone())
            .collect();

        let mut added: BTreeMap<Node, usize> = BTreeMap::new();
        let mut omitted = BTreeSet::new();
        for origin in 0..graph.nodes.len() {
            if graph.nodes[origin].column != side.column(steps) {
                continue;
            }

            for (node, flow) in self.neighbours(&graph.nodes[origin].node, side) {
                if already_placed.contains(&node) {
                    continue;
                }

                if let Some(&index) = added.get(&node) {
                    graph.edges.push(side.edge(origin, index, flow));
                } else if graph.nodes.len() < NODES_MAX {
                    let index = graph.nodes.len();
                    let column = side.column(steps + 1);
                    added.insert(node.clone(), index);
                    graph.nodes.push(PlacedNode { node, column });
                    graph.edges.push(side.edge(origin, index, flow));
                } else {
                    omitted.insert(node);
                }
            }
        }

        graph.omitted += omitted.len();
    }

    /// Returns the nodes that are one step downstream or upstream of a node, with the flows between
    /// them.
    fn neighbours(&self, node: &Node, side: Side) -> Vec<(Node, Flow)> {
        // Records move from a topic to its readers, and from a client to the topics that it writes.
        let is_topic = node.kind == NodeKind::Topic;
        let direction = match side {
            Side::Downstream if is_topic => Direction::Reads,
            Side::Downstream => Direction::Writes,
            Side::Upstream if is_topic => Direction::Writes,
            Side::Upstream => Direction::Reads,
        };

        if is_topic {
            return self
                .users(&node.name, direction)
                .map(|(user, flow)| (user.clone(), flow.clone()))
                .collect();
        }

        let key = (direction, node.clone());
        let topics = self.by_topic.iter().filter_map(|(topic, flows)| {
            let flow = flows.get(&key)?;
            Some((Node::new(NodeKind::Topic, topic, None), flow.clone()))
        });
        topics.collect()
    }
}

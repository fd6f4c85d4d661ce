//! The part of the lineage around one topic, in columns from its sources to its consumers.

use std::collections::{BTreeMap, BTreeSet};

use serde::Serialize;

use super::{Direction, Flow, Lineage, Node, NodeKind};

/// Maximum number of nodes in a graph. Further neighbours are only counted.
const NODES_MAX: usize = 100;
/// The two sides of the topic, as the sign of their column numbers.
const DOWNSTREAM: i32 = 1;
const UPSTREAM: i32 = -1;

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
            for side in [DOWNSTREAM, UPSTREAM] {
                self.add_column(&mut graph, side * step, side);
            }
        }

        graph
    }

    /// Adds the neighbours of the nodes in `column` to the next column on this side, which is
    /// [`DOWNSTREAM`] or [`UPSTREAM`].
    fn add_column(&self, graph: &mut Graph, column: i32, side: i32) {
        let is_downstream = side == DOWNSTREAM;
        // A node appears at most once on each side, which also ends cycles.
        let already_placed: BTreeSet<Node> = graph
            .nodes
            .iter()
            .filter(|placed| placed.column * side >= 0)
            .map(|placed| placed.node.clone())
            .collect();

        let mut added = BTreeMap::new();
        let mut omitted = BTreeSet::new();
        for origin in 0..graph.nodes.len() {
            if graph.nodes[origin].column != column {
                continue;
            }

            for (node, flow) in self.neighbours(&graph.nodes[origin].node, is_downstream) {
                if already_placed.contains(&node) {
                    continue;
                }
                if graph.nodes.len() >= NODES_MAX && !added.contains_key(&node) {
                    omitted.insert(node);
                    continue;
                }

                let index = *added.entry(node.clone()).or_insert_with(|| {
                    let column = column + side;
                    graph.nodes.push(PlacedNode { node, column });
                    graph.nodes.len() - 1
                });

                let (from, to) = if is_downstream {
                    (origin, index)
                } else {
                    (index, origin)
                };
                graph.edges.push(Edge { from, to, flow });
            }
        }

        graph.omitted += omitted.len();
    }

    /// Returns the nodes that are one step downstream or upstream of a node, with the flows between
    /// them.
    fn neighbours(&self, node: &Node, is_downstream: bool) -> Vec<(Node, Flow)> {
        // Records move from a topic to its readers, and from a client to the topics that it writes.
        let is_topic = node.kind == NodeKind::Topic;
        let direction = match (is_topic, is_downstream) {
            (true, true) | (false, false) => Direction::Reads,
            (true, false) | (false, true) => Direction::Writes,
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

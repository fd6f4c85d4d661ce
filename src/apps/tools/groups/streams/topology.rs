//! `kafka-streams-groups --describe --topology`: the nodes of an application, in the format of
//! `Topology#describe`.

use std::collections::BTreeSet;

use ottla_client::groups::streams::{StoredTopology, TopologyDescription, TopologyDescriptionNode};
use ottla_client::{Client, join};

use crate::groups::{exception, print_error};
use crate::{Stop, bail};

/// Node types in StreamsGroupDescribe.
const SOURCE: i8 = 1;
const PROCESSOR: i8 = 2;
const SINK: i8 = 3;

/// Prints the topology of each group. Fails at the end if one of them was not available.
pub async fn describe(client: &Client, groups: &[&str]) -> Result<(), Stop> {
    let mut is_any_missing = false;
    for id in groups {
        let stored = client
            .streams_topology(id)
            .await
            .map_err(|error| Stop::Failed(exception(error)))?;
        match stored {
            StoredTopology::Available(topology) => println!("{}", topology_text(&topology)?),
            StoredTopology::NotStored => {
                print_error(&format!(
                    "No topology description is stored for streams group '{id}'."
                ));
                is_any_missing = true;
            }
            StoredTopology::PluginFailed => {
                print_error(&format!(
                    "The broker failed to fetch the topology description for streams group \
                     '{id}'. See the broker logs for details."
                ));
                is_any_missing = true;
            }
        }
    }

    if is_any_missing {
        return Err(Stop::Code(1));
    }
    Ok(())
}

fn topology_text(topology: &TopologyDescription) -> Result<String, Stop> {
    let mut text = "Topologies:\n".to_owned();
    for subtopology in &topology.subtopologies {
        let nodes: Vec<_> = subtopology.nodes.iter().collect();
        text += &subtopology_text(&subtopology.subtopology_id, &nodes)?;
    }

    // Global stores have no id in the response. They are numbered after the subtopologies.
    for (id, store) in (topology.subtopologies.len()..).zip(&topology.global_stores) {
        let title = format!("{id} for global store (will not generate tasks)");
        text += &subtopology_text(&title, &[&store.source, &store.processor])?;
    }
    Ok(text)
}

fn subtopology_text(title: &str, nodes: &[&TopologyDescriptionNode]) -> Result<String, Stop> {
    let mut text = format!("   Sub-topology: {title}\n");
    for node in nodes {
        let name = &node.name;
        let predecessors = nodes.iter().filter(|other| other.successors.contains(name));
        let inputs = edges("<--", predecessors.map(|other| &other.name));
        let outputs = edges("-->", &node.successors);

        text += &match node.node_type {
            SOURCE => {
                let topics = join_sorted(&node.source_topics);
                format!("    Source: {name} (topics: [{topics}])\n{outputs}")
            }
            PROCESSOR => {
                let stores = join_sorted(&node.stores);
                format!("    Processor: {name} (stores: [{stores}])\n{outputs}{inputs}")
            }
            SINK => {
                // A sink that chooses the topic per record has no `sink_topic`.
                let topic = node.sink_topic.as_deref().unwrap_or("null");
                format!("    Sink: {name} (topic: {topic})\n{inputs}")
            }
            other => bail!("node {name} has the unknown type {other}"),
        };
    }
    Ok(text + "\n")
}

/// Formats the line with the successors or predecessors of a node.
fn edges<'a>(arrow: &str, names: impl IntoIterator<Item = &'a String>) -> String {
    let names = join_sorted(names);
    let names = if names.is_empty() { "none" } else { &names };
    format!("      {arrow} {names}\n")
}

fn join_sorted<'a>(names: impl IntoIterator<Item = &'a String>) -> String {
    join(BTreeSet::from_iter(names), ", ")
}

#[cfg(test)]
mod tests {
    use ottla_client::groups::streams::{
        TopologyDescriptionGlobalStore, TopologyDescriptionSubtopology,
    };

    use super::*;

    /// Builds a topology node. `uses` contains the topics of a source or sink, or the state stores
    /// of a processor.
    fn node(
        node_type: i8,
        name: &str,
        uses: &[&str],
        successors: &[&str],
    ) -> TopologyDescriptionNode {
        let owned = |names: &[&str]| names.iter().map(ToString::to_string).collect();
        TopologyDescriptionNode {
            name: name.to_owned(),
            node_type,
            source_topics: owned(uses),
            sink_topic: uses.first().map(ToString::to_string),
            stores: owned(uses),
            successors: owned(successors),
        }
    }

    #[test]
    fn topologies_are_printed_as_by_kafka() {
        let topology = TopologyDescription {
            subtopologies: vec![TopologyDescriptionSubtopology {
                subtopology_id: "0".to_owned(),
                nodes: vec![
                    node(SOURCE, "read", &["parts", "orders"], &["route", "count"]),
                    node(PROCESSOR, "count", &["totals"], &["route", "write"]),
                    node(SINK, "write", &["counts"], &[]),
                    node(SINK, "route", &[], &[]),
                ],
            }],
            global_stores: vec![TopologyDescriptionGlobalStore {
                source: node(SOURCE, "load", &["prices"], &["update"]),
                processor: node(PROCESSOR, "update", &["table"], &[]),
            }],
        };
        let expected = "\
Topologies:
   Sub-topology: 0
    Source: read (topics: [orders, parts])
      --> count, route
    Processor: count (stores: [totals])
      --> route, write
      <-- read
    Sink: write (topic: counts)
      <-- count
    Sink: route (topic: null)
      <-- count, read

   Sub-topology: 1 for global store (will not generate tasks)
    Source: load (topics: [prices])
      --> update
    Processor: update (stores: [table])
      --> none
      <-- load

";

        assert_eq!(topology_text(&topology).expect("known types"), expected);
        assert!(subtopology_text("0", &[&node(4, "new", &[], &[])]).is_err());
    }
}

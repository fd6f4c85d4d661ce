//! Tests of the rules that join clients to applications, and of the limits of the graph.

use super::*;
use crate::clients::{ClientInstance, Reads, Writes};

fn application(client_id: &str, reads: &[&str], writes: &[&str], groups: &[&str]) -> Application {
    Application {
        client_id: Some(client_id.to_owned()),
        instances: vec![ClientInstance {
            client_id: format!("{client_id}-0"),
            host: [127, 0, 0, 1].into(),
            listener: String::new(),
            software: None,
        }],
        groups: groups.iter().map(|group| (*group).to_owned()).collect(),
        reads: Vec::from_iter(reads.iter().map(|topic| Reads {
            topic: Some((*topic).to_owned()),
            ..Reads::default()
        })),
        writes: Vec::from_iter(writes.iter().map(|topic| Writes {
            topic: Some((*topic).to_owned()),
            batches: 1,
            is_transactional: !groups.is_empty(),
            ..Writes::default()
        })),
        ..Application::default()
    }
}

/// Returns the edges as text, and checks that each leads to the next column.
fn edges(graph: &Graph) -> Vec<String> {
    let name = |index: usize| {
        format!(
            "{:?} {}",
            graph.nodes[index].node.kind, graph.nodes[index].node.name
        )
    };

    for edge in &graph.edges {
        assert_eq!(
            graph.nodes[edge.from].column + 1,
            graph.nodes[edge.to].column
        );
    }
    graph
        .edges
        .iter()
        .map(|edge| format!("{} > {}", name(edge.from), name(edge.to)))
        .collect()
}

#[test]
fn clients_are_joined_to_applications() {
    let thread = "count-3f2504e0-4f89-11d3-9a0c-0305e82c3301-StreamThread-1";
    let applications = [
        application("billing-out", &[], &["invoices"], &["billing"]),
        application("billing-in", &["orders"], &[], &["billing"]),
        application(&format!("{thread}-consumer"), &["orders"], &[], &[]),
        application(&format!("{thread}-producer"), &[], &["counts"], &[]),
        application("connector-producer-shop-db", &[], &["orders"], &[]),
    ];
    let connector = Connector {
        cluster: "main".to_owned(),
        name: "shop-db".to_owned(),
        group: None,
        topics: vec![(Direction::Writes, "orders".to_owned())],
    };

    let mut lineage = Lineage::new(&applications, &[connector]);
    lineage.add_group("billing", "orders");
    lineage.add_group("abandoned", "orders");

    assert_eq!(
        edges(&lineage.around("orders", 2)),
        [
            "Topic orders > Application billing-in",
            "Topic orders > Streams count",
            "Topic orders > Group abandoned",
            "Connector shop-db > Topic orders",
            "Application billing-in > Topic invoices",
            "Streams count > Topic counts",
        ]
    );
}

#[test]
fn a_cycle_appears_on_both_sides() {
    let lineage = Lineage::new(&[application("retry", &["t"], &["t"], &[])], &[]);
    let expected = ["Topic t > Application retry", "Application retry > Topic t"];
    assert_eq!(edges(&lineage.around("t", 6)), expected);
}

#[test]
fn a_graph_has_at_most_100_nodes() {
    let readers =
        Vec::from_iter((0..150).map(|n| application(&format!("{n}-reader"), &["t"], &[], &[])));
    let graph = Lineage::new(&readers, &[]).around("t", 2);
    assert_eq!((graph.nodes.len(), graph.omitted), (100, 51));
}

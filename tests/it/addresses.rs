//! Addresses that nodes without `advertised.listeners` give to clients.

use kafka_protocol::messages::{DescribeClusterRequest, MetadataRequest};

use crate::cluster::{controller_with, free_address, join_with, until};
use crate::node::Node;

/// Returns the hosts of the brokers in a Metadata response, if DescribeCluster returns the same.
fn hosts(node: &Node) -> Option<Vec<String>> {
    let metadata = node.client().call(12, &MetadataRequest::default()).brokers;
    let described = node
        .client()
        .call(1, &DescribeClusterRequest::default())
        .brokers;

    let hosts: Vec<_> = metadata
        .iter()
        .map(|broker| broker.host.to_string())
        .collect();
    let is_equal = described
        .iter()
        .map(|broker| broker.host.as_str())
        .eq(&hosts);
    is_equal.then_some(hosts)
}

#[test]
fn only_a_single_node_on_all_interfaces_answers_with_the_address_of_the_connection() {
    for (host, alone) in [("localhost", "localhost"), ("0.0.0.0", "127.0.0.1")] {
        let at = free_address();
        let listener = format!("PLAINTEXT://{host}:0");
        let listeners = format!("{listener},CONTROLLER://{at}");
        let first = controller_with(&at, "broker,controller", &[("listeners", &listeners)]);
        assert_eq!(hosts(&first).unwrap(), [alone]);

        let second = join_with(&at, "2", &[("listeners", &listener)]);
        let has_both = |node| hosts(node).is_some_and(|hosts| hosts.len() == 2);
        until("both brokers are listed", || {
            has_both(&first) && has_both(&second)
        });
        let listed = hosts(&first).unwrap();
        assert_eq!(listed[0], listed[1]);
        assert_eq!(hosts(&second).unwrap(), listed);
    }
}

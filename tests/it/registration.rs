//! Tests for a broker that loses its registration while it runs.

use kafka_protocol::messages::{BrokerId, UnregisterBrokerRequest};
use ottla_base::ErrorCode;

use crate::cluster::{
    controller_with, create_with, free_address, join_with, read, until, wait_until_led, write,
};
use crate::node::Node;

const BOTH: &str = "broker,controller";

fn unregister(node: &Node, broker_id: i32) {
    let request = UnregisterBrokerRequest::default().with_broker_id(BrokerId(broker_id));
    let response = node.client().call(0, &request);
    assert_eq!(response.error_code, ErrorCode::None.code());
}

#[test]
fn unregistered_running_brokers_return_after_a_restart() {
    let at = free_address();
    let first = controller_with(&at, BOTH, &[]);
    let mut second = join_with(&at, "2", &[]);
    let topic = create_with(&mut second.client(), "t", &[2, 1], 1);
    wait_until_led(&[&first, &second], &topic, 2, &[1, 2]);
    write(&second, &topic, "before");

    unregister(&first, 2);
    wait_until_led(&[&first], &topic, 1, &[1]);
    assert!(!second.has_failed());

    second.restart();
    wait_until_led(&[&first, &second], &topic, 1, &[1, 2]);
    write(&first, &topic, "after");
    assert_eq!(read(&first, &topic), ["before", "after"]);
}

#[test]
fn nodes_that_unregister_themselves_keep_their_records() {
    let mut node = Node::start_with(&[("broker.heartbeat.interval.ms", "100")]);
    let topic = create_with(&mut node.client(), "t", &[1], 1);
    write(&node, &topic, "before");

    unregister(&node, 1);
    node.restart();

    write(&node, &topic, "after");
    assert_eq!(read(&node, &topic), ["before", "after"]);
}

#[test]
fn of_two_processes_with_one_id_one_stops() {
    let at = free_address();
    let controller = controller_with(&at, BOTH, &[("broker.session.timeout.ms", "1500")]);
    // This heartbeat interval exceeds the session timeout, so the controller fences the broker, and
    // another process can register with the same id.
    let silent = join_with(&at, "2", &[("broker.heartbeat.interval.ms", "6000")]);
    let other = join_with(&at, "2", &[("broker.heartbeat.interval.ms", "300")]);

    until("one of the two stops", || {
        silent.has_failed() || other.has_failed()
    });
    assert!(!controller.has_failed());
}

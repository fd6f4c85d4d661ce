//! Tests of the conditions under which a refused connection fences a broker.

use tokio::net::TcpSocket;

use super::*;
use crate::controller_loop::ended_brokers::HeartbeatConnection;

/// Starts a node and registers broker 2. Returns its broker epoch, and its port, which refuses
/// connections.
async fn with_other_broker(dir: &Path, is_enabled: &str) -> (Node, i64, TcpSocket) {
    formatted(dir, true);
    // The session of the other broker, which sends only one heartbeat, must not expire.
    let settings = [
        ("broker.session.timeout.ms", "3600000"),
        ("ottla.broker.early.fencing.enable", is_enabled),
    ];
    let node = Node::start(dir, &settings).await;

    let port = TcpSocket::new_v4().unwrap();
    port.bind("127.0.0.1:0".parse().unwrap()).unwrap();

    let mut other = identity(2, Uuid::from_u128(7000), -1);
    other.endpoints[0].host = "127.0.0.1".into();
    other.endpoints[0].port = port.local_addr().unwrap().port();
    let other = BrokerLifecycle::register(ControllerLink::Local(node.handle.clone()), other).await;
    let other = other.unwrap();
    unfence(&other).await;

    (node, other.epoch(), port)
}

async fn is_fenced_by_check(node: &Node, epoch: i64) -> bool {
    node.handle.fail_over_if_ended(2, epoch).await;
    let is_fenced =
        |_: &mut Controller, image: &Image, _| Outcome::nothing(image.brokers[&2].fenced);
    node.handle.write(is_fenced).await.unwrap()
}

/// A broker is registered and unfenced before it opens its port.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_broker_has_ended_only_if_it_accepted_connections_and_sends_no_heartbeats() {
    let dir = tempfile::tempdir().unwrap();
    let (node, epoch, port) = with_other_broker(dir.path(), "true").await;
    assert!(!is_fenced_by_check(&node, epoch).await);

    // The controller reaches the port once.
    let port = port.listen(1).unwrap();
    while node.handle.broker_connections.reached.lock().is_empty() {
        tokio::time::sleep(Duration::from_millis(1)).await;
    }

    // The port closes, but one heartbeat connection remains open.
    let mut old = HeartbeatConnection::default();
    let mut new = HeartbeatConnection::default();
    old.record(&node.handle, 2, epoch);
    new.record(&node.handle, 2, epoch);
    drop((port, old));
    assert!(!is_fenced_by_check(&node, epoch).await);

    drop(new);
    let mut published = node.handle.published();
    published
        .wait_for(|image| image.brokers[&2].fenced)
        .await
        .unwrap();
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn early_fencing_can_be_disabled() {
    let dir = tempfile::tempdir().unwrap();
    let (node, epoch, port) = with_other_broker(dir.path(), "false").await;

    let port = port.listen(1).unwrap();
    // With early fencing, the controller would connect during this time.
    let accepted = tokio::time::timeout(Duration::from_millis(300), port.accept()).await;
    assert!(accepted.is_err());

    drop(port);
    assert!(!is_fenced_by_check(&node, epoch).await);
    node.stop().await;
}

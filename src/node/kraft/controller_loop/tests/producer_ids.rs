//! Tests of the allocation of producer id blocks.

use super::*;
use crate::producer_ids::ProducerIds;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn exhausted_producer_ids_return_a_retriable_error() {
    let dir = tempfile::tempdir().unwrap();
    formatted(dir.path(), true);
    let node = Node::start(dir.path(), &[]).await;
    let of_broker = |id| ProducerIds::new(id, ControllerLink::Local(node.handle.clone()));

    assert!(of_broker(1).next().await.is_ok());
    let unregistered = of_broker(9).next().await;
    assert_eq!(unregistered, Err(ErrorCode::CoordinatorLoadInProgress));

    node.stop().await;
}

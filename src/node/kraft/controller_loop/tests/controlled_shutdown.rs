//! Controlled shutdown of one broker while another sends heartbeats.

use std::pin::pin;

use super::*;
use crate::failed_dirs::FailedDirs;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn other_brokers_report_new_leaders_without_waiting_for_the_next_heartbeat() {
    let dir = tempfile::tempdir().unwrap();
    formatted(dir.path(), true);
    let node = Node::start(dir.path(), &[("broker.session.timeout.ms", "3600000")]).await;

    let register = async |id: i32| {
        let directory_id = Uuid::from_u128(7000 + u128::from(id.unsigned_abs()));
        let mut identity = identity(id, directory_id, -1);
        identity.heartbeat_interval_ms = 3_600_000;
        let link = ControllerLink::Local(node.handle.clone());
        let lifecycle = BrokerLifecycle::register(link, identity).await.unwrap();
        unfence(&lifecycle).await;
        lifecycle
    };
    let staying = register(2).await;
    let leaving = register(3).await;

    let topic = CreateTopic {
        name: "t".into(),
        partitions: -1,
        replication_factor: -1,
        assignments: vec![(0, vec![3, 2])],
        ..CreateTopic::default()
    };
    let made = node
        .handle
        .write(move |c, image, _| c.create_topics(image, &[topic], false, &mut unlimited));
    made.await.unwrap()[0].1.as_ref().unwrap();

    let log_dir = tempfile::tempdir().unwrap();
    let failed_dirs = FailedDirs::watch(test_dirs::open(log_dir.path()), Duration::from_secs(3600));
    let stopped = {
        let mut heartbeats = pin!(futures::future::join(
            staying.send_heartbeats(&failed_dirs, Default::default),
            node.lifecycle
                .send_heartbeats(&failed_dirs, Default::default),
        ));
        // The first heartbeats are sent now, the second one of `staying` in an hour.
        let first = tokio::time::timeout(Duration::from_millis(100), &mut heartbeats);
        assert!(first.await.is_err());

        let limit = Duration::from_secs(60);
        tokio::select! {
            _ = heartbeats => unreachable!("the brokers keep running"),
            stopped = tokio::time::timeout(limit, leaving.controlled_shutdown()) => stopped,
        }
    };

    assert_eq!(stopped, Ok(Ok(())));
    node.stop().await;
}

//! Tests of a replica that the balancer adds.

use std::collections::BTreeSet;

use ottla_config::balancer::Directive;
use ottla_metadata::records::{PartitionChangeRecord, PartitionRecord};
use ottla_storage::disk::Disk;
use parking_lot::Mutex;
use tokio::time::Instant;

use crate::replication::tests::registration::{Silent, registered};
use crate::replication::tests::until;
use crate::replication::*;
use crate::test_node::{TOPIC_ID, TestNode, move_directive, partition};

/// A connection to a leader without new records. It contains the partitions of its fetch session.
#[derive(Default)]
struct Session(Mutex<BTreeSet<i32>>);

impl Leader for Session {
    fn fetch(
        &self,
        fetch: Fetch,
        removed: Vec<TopicIdPartition>,
        _: Duration,
    ) -> BoxFuture<'_, Result<Fetched, PeerError>> {
        let mut session = self.0.lock();
        session.retain(|index| !removed.iter().any(|id| id.partition == *index));
        session.extend(fetch.partitions.iter().map(|from| from.partition.partition));

        Box::pin(async {
            tokio::time::sleep(Duration::from_millis(2)).await;
            Ok(Fetched {
                error: ErrorCode::None,
                partitions: Vec::new(),
                endpoints: Vec::new(),
            })
        })
    }

    fn offset(&self, _: OffsetQuery) -> BoxFuture<'_, Result<Result<i64, ErrorCode>, PeerError>> {
        Box::pin(std::future::pending())
    }

    fn disconnect(&self) -> bool {
        false
    }
}

/// Adds three partitions to broker 2. The moves of partitions 0 and 1 belong to the balancer.
fn add_replicas(node: &mut TestNode) {
    for index in [0, 1] {
        node.set_broker_config(&move_directive(index, &[1, 2]), Directive::VALUE);
    }

    let moving = PartitionRecord {
        adding_replicas: vec![2],
        ..partition(&[1, 2], &[1])
    };
    node.create_topic("t", TOPIC_ID, vec![moving; 3]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_new_replica_has_another_connection_until_it_is_in_the_isr() {
    let mut node = TestNode::of_cluster(2, 1, |path| Disk::new(path));
    let sessions: Arc<Mutex<Vec<Arc<Session>>>> = Arc::default();
    let opened = sessions.clone();
    let links = PeerClients {
        controller: Arc::new(Silent::new(0, tokio::sync::mpsc::unbounded_channel().0)),
        connect: Arc::new(move |_: &Endpoint| -> Arc<dyn Leader> {
            let session = Arc::new(Session::default());
            opened.lock().push(session.clone());
            session
        }),
    };
    let replication = Replication::start(&node.manager, links);

    let partitions = || {
        let sessions = sessions.lock();
        BTreeSet::from_iter(
            sessions
                .iter()
                .map(|session| Vec::from_iter(session.0.lock().clone())),
        )
    };

    node.apply(&[registered(1, 100, 1), registered(2, 200, 2)]);
    add_replicas(&mut node);
    until(|| partitions() == BTreeSet::from([vec![0, 1], vec![2]])).await;

    node.change(PartitionChangeRecord {
        isr: Some(vec![1, 2]),
        adding_replicas: Some(Vec::new()),
        ..PartitionChangeRecord::default()
    });
    until(|| partitions() == BTreeSet::from([vec![1], vec![0, 2]])).await;

    replication.stop();
}

#[tokio::test]
async fn the_destination_syncs_continuously() {
    let mut node = TestNode::of_cluster(2, 1, |path| Disk::new(path));
    add_replicas(&mut node);

    let record = |index| node.partition(index).moving.record_fetched(3 << 20);
    assert_eq!([0; 4].map(record), [false, false, true, false]);
    assert_eq!([2; 4].map(record), [false; 4]);
}

/// Otherwise the fetch would wait for its timeout, and the saved bytes would follow in a burst.
#[tokio::test(start_paused = true)]
async fn the_pause_of_a_move_ends_when_the_throttle_permits() {
    for (target, is_own) in [([1, 2], true), ([1, 4], false)] {
        let mut node = TestNode::of_cluster(1, 1, |path| Disk::new(path));
        node.set_broker_config(&move_directive(0, &target), Directive::VALUE);
        let moving = PartitionRecord {
            adding_replicas: vec![2],
            removing_replicas: vec![3],
            ..partition(&[1, 2, 3], &[1, 3])
        };
        node.create_topic("t", TOPIC_ID, vec![moving]);

        node.set_config("t", "leader.replication.throttled.replicas", "0:1");
        node.set_broker_config("leader.replication.throttled.rate", "1000");

        node.partition(0).record_sent(2000);
        let end = Instant::now() + Duration::from_secs(2);
        assert_eq!(
            node.partition(0).move_paused_until(2),
            is_own.then_some(end)
        );
        assert_eq!(node.partition(0).move_paused_until(3), None);
    }
}

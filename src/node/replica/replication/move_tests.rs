//! Tests of the fetchers of a replica that the balancer adds.

use std::collections::BTreeSet;

use ottla_config::balancer::Marker;
use ottla_metadata::records::{PartitionChangeRecord, PartitionRecord};
use ottla_storage::disk::Disk;
use parking_lot::Mutex;
use tokio::time::Instant;

use super::registration_tests::{Silent, registered};
use super::schedule::{FetchSchedule, Step};
use super::tests::until;
use super::*;
use crate::test_node::{TOPIC_ID, TestNode, move_marker, partition};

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
        node.set_broker_config(&move_marker(index, &[1, 2]), Marker::VALUE);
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
        controller: Arc::new(Silent(0, tokio::sync::mpsc::unbounded_channel().0)),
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

#[tokio::test(start_paused = true)]
async fn the_moves_of_the_balancer_share_a_rate_that_other_moves_ignore() {
    let mut node = TestNode::of_cluster(2, 1, |path| Disk::new(path));
    add_replicas(&mut node);
    let mut schedule = FetchSchedule::default();
    for index in 0..3 {
        schedule.add(node.partition(index));
    }
    let mut added = || match schedule.next(1, Instant::now(), None) {
        Step::Fetch(changes) => Vec::from_iter(changes.updated.iter().map(|(id, _)| id.partition)),
        step => panic!("no request: {step:?}"),
    };
    node.manager
        .move_throttle()
        .record_fetched(&node.partition(0), 1 << 20, 99);
    assert_eq!(added(), [2]);
    tokio::time::sleep(Duration::from_millis(201)).await;
    assert_eq!(added(), [0, 1]);
}

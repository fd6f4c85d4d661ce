//! Tests of the coordinator on real partitions: loading after becoming leader, and unloading.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use ottla_base::{Clock, ErrorCode, Uuid};
use ottla_coordinator::command::*;
use ottla_coordinator::{Command, GroupConfig, Response};
use ottla_metadata::Delta;
use ottla_metadata::records::{PartitionChangeRecord, Record, RemoveTopicRecord};
use ottla_replica::test_node::{NODE_ID, TOPIC_ID, TestNode, partition};
use ottla_storage::batch::Codec;
use ottla_storage::disk::{Disk, DiskOp, Faults};
use tokio::runtime::Handle;

use super::internal_topics::CONSUMER_OFFSETS;
use super::{GroupCoordinator, GroupOptions};

const OTHER_TOPIC: Uuid = Uuid::from_u128(0x77);

/// A stopped clock, through which a test makes a shard panic.
#[derive(Default)]
struct TestClock {
    panics_once: AtomicBool,
}

impl Clock for TestClock {
    fn now_ms(&self) -> i64 {
        assert!(
            !self.panics_once.swap(false, Ordering::SeqCst),
            "on purpose"
        );
        1_000
    }

    fn monotonic_ms(&self) -> i64 {
        0
    }
}

struct Fixture {
    node: TestNode,
    clock: Arc<TestClock>,
    groups: Arc<GroupCoordinator>,
}

impl Fixture {
    fn new() -> Self {
        let node = TestNode::new(1);
        let options = GroupOptions {
            node_id: NODE_ID,
            groups: Arc::new(GroupConfig::default()),
            allows_consumer_protocol: true,
            allows_streams_protocol: true,
            assignors: Vec::new(),
            partitions: 50,
            codec: Codec::None,
            commit_timeout: Duration::from_secs(5),
            load_buffer_bytes: 1 << 20,
            expiry_interval: Duration::from_secs(600),
            background_threads: 1,
        };

        let clock = Arc::new(TestClock::default());
        let groups = GroupCoordinator::new(options, clock.clone(), Handle::current());
        Self {
            node,
            clock,
            groups,
        }
    }

    fn with_topic(partitions: usize) -> Self {
        let mut fixture = Self::new();
        let led = vec![partition(&[NODE_ID], &[NODE_ID]); partitions];
        fixture.node.create_topic(CONSUMER_OFFSETS, TOPIC_ID, led);
        fixture.publish(&Delta::from_empty(&fixture.node.image));
        fixture
    }

    fn publish(&self, delta: &Delta) {
        self.groups
            .apply(&self.node.image, delta, &self.node.manager);
    }

    /// Applies records as a node does, and passes the change to the coordinator.
    fn change(&mut self, records: &[Record]) {
        let mut delta = Delta::default();
        for record in records {
            let offset = self.node.image.offset + 1;
            self.node.image.apply(record, offset, &mut delta).unwrap();
        }

        self.node.manager.apply(&self.node.image, &delta);
        self.publish(&delta);
    }

    fn set_leader(&mut self, index: i32, leader: i32) {
        let change = PartitionChangeRecord {
            topic_id: TOPIC_ID,
            partition_id: index,
            leader,
            ..PartitionChangeRecord::default()
        };
        self.change(&[change.into()]);
    }

    async fn submit(&self, group: &str, command: Command) -> Response {
        self.groups
            .shards
            .submit(self.groups.partition_for(group), command)
            .await
    }

    async fn commit(&self, group: &str, topic: &str, topic_id: Uuid, offset: i64) -> Response {
        let partition = CommitPartition {
            partition: 0,
            offset,
            leader_epoch: -1,
            metadata: None,
        };
        let topic = CommitTopic {
            topic_id,
            name: topic.to_owned(),
            partitions: vec![partition],
        };
        let command = Command::CommitOffsets(CommitOffsets {
            group_id: group.to_owned(),
            member_id: String::new(),
            group_instance_id: None,
            generation_id: -1,
            supports_epoch_errors: true,
            retention_ms: -1,
            is_transactional: false,
            topics: vec![topic],
        });

        self.submit(group, command).await
    }

    async fn fetch(&self, group: &str) -> Response {
        // Waits until the load has finished; its duration is not part of these tests.
        loop {
            let fetch = FetchOffsets {
                group_id: group.to_owned(),
                topics: None,
                require_stable: false,
                member_id: None,
                member_epoch: -1,
            };
            match self.submit(group, Command::FetchOffsets(fetch)).await {
                Response::Failed(ErrorCode::CoordinatorLoadInProgress) => {
                    tokio::task::yield_now().await
                }
                response => return response,
            }
        }
    }

    async fn offset(&self, group: &str) -> Option<i64> {
        match self.fetch(group).await {
            Response::FetchedOffsets(topics) => Some(topics.first()?.partitions.first()?.offset),
            other => panic!("{other:?}"),
        }
    }
}

#[tokio::test]
async fn a_shard_that_has_missed_an_epoch_appends_nothing_in_the_new_one() {
    let mut fixture = Fixture::with_topic(1);
    fixture.commit("g", "t", Uuid::nil(), 7).await;

    // The loss of the leadership and its return arrive in one change.
    let mut delta = Delta::default();
    let image = &mut fixture.node.image;
    for leader in [-1, NODE_ID] {
        let change = PartitionChangeRecord {
            topic_id: TOPIC_ID,
            partition_id: 0,
            leader,
            ..PartitionChangeRecord::default()
        };
        image
            .apply(&change.into(), image.offset + 1, &mut delta)
            .unwrap();
    }
    fixture.node.manager.apply(&fixture.node.image, &delta);

    let response = fixture.commit("g", "t", Uuid::nil(), 8).await;
    assert_eq!(response, Response::Failed(ErrorCode::NotCoordinator));

    fixture.publish(&delta);
    assert_eq!(fixture.offset("g").await, Some(7));
}

#[tokio::test]
async fn without_the_offsets_topic_there_is_no_coordinator() {
    let fixture = Fixture::new();
    let response = fixture.commit("g", "t", Uuid::nil(), 1).await;
    assert_eq!(response, Response::Failed(ErrorCode::NotCoordinator));
    assert_eq!(fixture.groups.led_partitions(), Vec::<i32>::new());
}

#[tokio::test]
async fn groups_are_spread_over_the_partitions_that_there_are() {
    let fixture = Fixture::with_topic(3);
    assert_eq!(fixture.groups.led_partitions(), [0, 1, 2]);

    for i in 0..20 {
        let group = format!("group-{i}");
        assert!(matches!(
            fixture.commit(&group, "t", Uuid::nil(), i).await,
            Response::Offsets(_)
        ));
        assert_eq!(fixture.offset(&group).await, Some(i));
    }

    let written: Vec<i64> = (0..3)
        .map(|i| fixture.node.partition(i).log().log_end_offset())
        .collect();
    assert_eq!(written.iter().sum::<i64>(), 20);
    assert!(written.iter().all(|records| *records > 0));
}

#[tokio::test]
async fn offsets_survive_leadership_changes() {
    let mut fixture = Fixture::with_topic(1);
    fixture.commit("g", "t", Uuid::nil(), 7).await;

    fixture.set_leader(0, -1);
    assert_eq!(
        fixture.fetch("g").await,
        Response::Failed(ErrorCode::NotCoordinator)
    );

    fixture.set_leader(0, NODE_ID);
    assert_eq!(fixture.offset("g").await, Some(7));
}

#[tokio::test]
async fn deleting_a_topic_removes_its_offsets() {
    let mut fixture = Fixture::with_topic(1);
    fixture
        .node
        .create_topic("t", OTHER_TOPIC, vec![partition(&[NODE_ID], &[NODE_ID])]);
    fixture.commit("g", "t", OTHER_TOPIC, 7).await;

    let removal = RemoveTopicRecord {
        topic_id: OTHER_TOPIC,
    };
    fixture.change(&[removal.into()]);

    assert_eq!(fixture.offset("g").await, None);
    // The log contains the commit and its tombstone.
    assert_eq!(fixture.node.partition(0).log().log_end_offset(), 2);
}

#[tokio::test]
async fn deleting_the_offsets_topic_removes_all_groups() {
    let mut fixture = Fixture::with_topic(1);
    fixture.commit("g", "t", Uuid::nil(), 7).await;

    fixture.change(&[RemoveTopicRecord { topic_id: TOPIC_ID }.into()]);
    assert_eq!(
        fixture.fetch("g").await,
        Response::Failed(ErrorCode::NotCoordinator)
    );
}

#[tokio::test]
async fn a_shard_that_panics_is_reloaded_from_its_log() {
    let fixture = Fixture::with_topic(1);
    fixture.commit("g", "t", Uuid::nil(), 7).await;
    let panicked = fixture.groups.shards.get(0).unwrap();

    fixture.clock.panics_once.store(true, Ordering::SeqCst);
    let failed = fixture.commit("g", "t", Uuid::nil(), 8).await;
    assert_eq!(failed, Response::Failed(ErrorCode::NotCoordinator));
    assert_eq!(
        panicked.submit(Command::CountOffsets).await,
        Response::Failed(ErrorCode::CoordinatorLoadInProgress)
    );

    assert_eq!(fixture.offset("g").await, Some(7));
    fixture.commit("g", "t", Uuid::nil(), 9).await;
    assert_eq!(fixture.offset("g").await, Some(9));
}

#[tokio::test]
async fn a_reload_after_a_leadership_change_has_no_effect() {
    let mut fixture = Fixture::with_topic(1);
    fixture.commit("g", "t", Uuid::nil(), 7).await;
    fixture.clock.panics_once.store(true, Ordering::SeqCst);
    let failed = fixture.commit("g", "t", Uuid::nil(), 8).await;
    assert_eq!(failed, Response::Failed(ErrorCode::NotCoordinator));

    fixture.set_leader(0, -1);
    fixture.groups.reload(0);
    assert_eq!(fixture.groups.led_partitions(), Vec::<i32>::new());

    fixture.set_leader(0, NODE_ID);
    assert_eq!(fixture.offset("g").await, Some(7));
    fixture.groups.reload(0);
    // A second shard on the same log would still be loading.
    assert_eq!(
        fixture.submit("g", Command::CountOffsets).await,
        Response::OffsetCount(1)
    );
}

/// A disk whose writes wait while a test holds the lock.
#[derive(Default)]
struct Gate(parking_lot::Mutex<()>);

impl Faults for Gate {
    fn before(&self, op: DiskOp, _: &std::path::Path) -> std::io::Result<()> {
        if op == DiskOp::Write {
            drop(self.0.lock());
        }
        Ok(())
    }
}

#[test]
fn a_marker_times_out_while_the_disk_hangs() {
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let _entered = runtime.enter();
    let Fixture { clock, groups, .. } = Fixture::new();

    let gate = Arc::new(Gate::default());
    let mut node = TestNode::on(1, |path| Disk::with_faults(path, gate.clone()));
    node.create_topic("t", TOPIC_ID, vec![partition(&[NODE_ID], &[NODE_ID])]);
    let timeout = Duration::from_millis(10);
    let writer = crate::MarkerWriter::new(node.manager.clone(), groups, clock, timeout);

    let marker = crate::TxnMarker {
        producer_id: 7,
        producer_epoch: 0,
        kind: ottla_storage::batch::control::EndTxn::Commit,
        coordinator_epoch: 0,
        transaction_version: 1,
    };
    let partitions = [node.partition(0).name().clone()];

    let _hang = gate.0.lock();
    let written = writer.write(marker, &partitions);
    let errors = runtime.block_on(tokio::time::timeout(Duration::from_secs(60), written));
    assert_eq!(errors, Ok(vec![ErrorCode::RequestTimedOut]));
}

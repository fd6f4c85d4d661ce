//! Tests of partitions that are created from metadata, with real logs.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use ottla_base::{ErrorCode, TopicIdPartition, Uuid};
use ottla_metadata::Record;
use ottla_metadata::image::topics::NO_LEADER;
use ottla_metadata::records::PartitionChangeRecord;
use ottla_storage::batch::control::{self, EndTxn};
use ottla_storage::batch::{BatchBuilder, BatchOptions, ValidBatch};
use ottla_storage::disk::{Disk, DiskOp, Faults};
use ottla_storage::{AppendOrigin, ReadBound, ReadOptions};
use tokio::time::Instant;

use crate::test_node::{NODE_ID, TOPIC_ID, TestNode, appended, batch, partition};
use crate::{Acks, FollowerFetch, LeaderData, Partition, ReadRequest, ReplicaError};

fn append(partition: &Partition, records: usize) -> Result<i64, ErrorCode> {
    partition
        .append_blocking(batch(records), AppendOrigin::Client, Acks::All, 0)
        .map(|info| info.first_offset)
        .map_err(|error| error.code())
}

fn read(offset: i64) -> ReadRequest<'static> {
    ReadRequest::new(ReadOptions::new(offset, 1 << 20, ReadBound::HighWatermark))
}

/// Simulates a fetch of a follower that has all records below `offset`.
fn fetched(led: &Arc<Partition>, replica_id: i32, offset: i64) -> Result<(), ReplicaError> {
    fetched_in(led.leader_epoch(), led, replica_id, offset)
}

fn fetched_in(
    epoch: i32,
    led: &Arc<Partition>,
    replica_id: i32,
    offset: i64,
) -> Result<(), ReplicaError> {
    let fetch = FollowerFetch {
        replica_id,
        broker_epoch: -1,
        offset,
        log_start_offset: 0,
    };
    led.follower_fetched(&fetch, led.log().log_end_offset(), epoch)
}

fn code<T>(result: Result<T, ReplicaError>) -> ErrorCode {
    result.err().map_or(ErrorCode::None, |error| error.code())
}

#[test]
fn a_single_replica_commits_its_appends() {
    let (_node, partition) = TestNode::with_leader();
    assert_eq!(append(&partition, 3), Ok(0));
    assert_eq!(append(&partition, 2), Ok(3));
    assert_eq!(partition.log().high_watermark(), 5);
    assert_eq!(partition.is_committed(&appended(&partition, 4)), Ok(true));
    assert_eq!(partition.is_committed(&appended(&partition, 5)), Ok(false));

    let found = partition.read(&read(3)).unwrap();
    assert_eq!((found.high_watermark, found.log_start_offset), (5, 0));
    assert!(found.slice.is_some() && !found.has_more);
}

/// A failed append may still have changed the log, and a fetch session skips unchanged partitions.
#[test]
fn a_failed_append_of_a_follower_counts_as_a_change() {
    let mut node = TestNode::new(1);
    node.create_topic("t", TOPIC_ID, vec![partition(&[2, NODE_ID], &[2, NODE_ID])]);
    let follower = node.partition(0);
    let position = follower.fetch_position(2).unwrap();
    let version = follower.version();

    let data = LeaderData {
        high_watermark: 0,
        log_start_offset: 0,
        records: vec![0; 100].into(),
    };
    assert!(follower.append_fetched(&position, &data, 0).is_err());
    assert_ne!(follower.version(), version);
}

#[test]
fn the_high_watermark_waits_for_the_isr() {
    let mut node = TestNode::new(1);
    node.create_topic("t", TOPIC_ID, vec![partition(&[NODE_ID, 2], &[NODE_ID, 2])]);
    let led = node.partition(0);

    assert_eq!(append(&led, 4), Ok(0));
    assert_eq!(led.log().high_watermark(), 0);
    assert!(led.read(&read(0)).unwrap().slice.is_none());

    fetched(&led, 2, 3).unwrap();
    assert_eq!(led.log().high_watermark(), 3);
    assert_eq!(code(fetched(&led, 7, 4)), ErrorCode::UnknownLeaderEpoch);

    // The controller removes the follower from the ISR within the same leader epoch, so the leader
    // commits the remaining records alone.
    node.change(PartitionChangeRecord {
        isr: Some(vec![NODE_ID]),
        ..PartitionChangeRecord::default()
    });
    assert_eq!(led.log().high_watermark(), 4);
    assert_eq!(led.leader_epoch(), 5);
}

#[test]
fn acks_all_needs_enough_replicas() {
    let mut node = TestNode::new(1);
    node.create_topic("t", TOPIC_ID, vec![partition(&[NODE_ID, 2, 3], &[NODE_ID])]);
    node.set_config("t", "min.insync.replicas", "2");
    let led = node.partition(0);

    assert_eq!(append(&led, 1), Err(ErrorCode::NotEnoughReplicas));

    let leader_only = led
        .append_blocking(batch(1), AppendOrigin::Client, Acks::Leader, 0)
        .unwrap();
    assert_eq!(leader_only.first_offset, 0);
    assert_eq!(
        led.is_committed(&appended(&led, 0)),
        Ok(false),
        "nothing is, with too few"
    );

    node.change(PartitionChangeRecord {
        isr: Some(vec![NODE_ID, 2]),
        ..PartitionChangeRecord::default()
    });
    fetched(&led, 2, 1).unwrap();
    assert_eq!(led.is_committed(&appended(&led, 0)), Ok(true));

    node.change(PartitionChangeRecord {
        isr: Some(vec![NODE_ID]),
        ..PartitionChangeRecord::default()
    });
    assert_eq!(
        led.is_committed(&appended(&led, 0)),
        Err(ErrorCode::NotEnoughReplicasAfterAppend)
    );

    node.set_config("t", "min.insync.replicas", "1");
    assert_eq!(append(&led, 1), Ok(1));
}

#[test]
fn records_that_a_repair_drops_before_their_commit_are_not_acknowledged() {
    let mut node = TestNode::new(1);
    node.create_topic("t", TOPIC_ID, vec![partition(&[NODE_ID, 2], &[NODE_ID, 2])]);
    let led = node.partition(0);
    let append = || {
        led.append_blocking(batch(1), AppendOrigin::Client, Acks::All, 0)
            .unwrap()
    };
    let dropped = append();
    assert!(node.damage_log(30));

    let log = led.log();
    log.rescan(0).unwrap();
    let mut rewrite = log.rewrite(0..1, 0).unwrap();
    rewrite.append_lost(0..1, i32::MAX).unwrap();
    rewrite.finish(false).unwrap();

    let later = append();
    fetched(&led, 2, 2).unwrap();
    assert_eq!(
        led.is_committed(&dropped),
        Err(ErrorCode::NotLeaderOrFollower)
    );
    assert_eq!(led.is_committed(&later), Ok(true));
}

#[test]
fn overwritten_records_are_not_acknowledged() {
    let mut node = TestNode::new(1);
    node.create_topic("t", TOPIC_ID, vec![partition(&[NODE_ID, 2], &[NODE_ID, 2])]);
    let led = node.partition(0);
    let append = || {
        led.append_blocking(batch(1), AppendOrigin::Client, Acks::All, 0)
            .unwrap()
    };

    let first = append();
    // A new epoch with the same leader changes nothing.
    node.lead_by(NODE_ID);
    fetched(&led, 2, 1).unwrap();
    assert_eq!(led.is_committed(&first), Ok(true));

    let lost = append();
    node.lead_by(2);
    led.log().truncate_to(1).unwrap();
    node.lead_by(NODE_ID);
    let other = append();
    assert_eq!(lost.last_offset, other.last_offset);
    fetched(&led, 2, 2).unwrap();
    assert_eq!(led.is_committed(&other), Ok(true));
    assert_eq!(led.is_committed(&lost), Err(ErrorCode::NotLeaderOrFollower));
}

#[test]
fn old_follower_offsets_are_ignored_after_an_election() {
    let mut node = TestNode::new(1);
    node.create_topic(
        "t",
        TOPIC_ID,
        vec![partition(&[NODE_ID, 2, 3], &[NODE_ID, 2, 3])],
    );
    let led = node.partition(0);
    append(&led, 2).unwrap();
    fetched(&led, 3, 2).unwrap();

    // Broker 2 briefly becomes the leader without having these two records, and broker 3 follows
    // it. This node receives all of these metadata changes at once.
    let lead = |leader| {
        Record::PartitionChange(PartitionChangeRecord {
            topic_id: TOPIC_ID,
            partition_id: 0,
            leader,
            ..PartitionChangeRecord::default()
        })
    };
    let before = led.leader_epoch();
    node.apply(&[lead(2), lead(NODE_ID)]);

    // The leader read the data for this fetch before the leader epoch changed, but processes the
    // follower's offset only now.
    assert_eq!(
        code(fetched_in(before, &led, 3, 2)),
        ErrorCode::FencedLeaderEpoch
    );

    fetched(&led, 2, 2).unwrap();
    assert_eq!(led.log().high_watermark(), 0);
    fetched(&led, 3, 2).unwrap();
    assert_eq!(led.log().high_watermark(), 2);
}

#[test]
fn acks_1_waits_for_no_replica() {
    let mut node = TestNode::new(1);
    node.create_topic("t", TOPIC_ID, vec![partition(&[NODE_ID, 2, 3], &[NODE_ID])]);
    node.set_config("t", "min.insync.replicas", "2");
    let led = node.partition(0);

    led.append_blocking(batch(1), AppendOrigin::Client, Acks::Leader, 0)
        .unwrap();
    assert_eq!(led.log().high_watermark(), 0);

    node.set_config("t", "min.insync.replicas", "1");
    assert_eq!(led.log().high_watermark(), 1);
}

#[test]
fn min_isr_is_limited_by_the_number_of_replicas() {
    let mut node = TestNode::new(1);
    node.create_topic("t", TOPIC_ID, vec![partition(&[NODE_ID], &[NODE_ID])]);
    node.set_config("t", "min.insync.replicas", "3");
    assert_eq!(append(&node.partition(0), 1), Ok(0));
}

#[test]
fn leadership_follows_the_metadata() {
    let (mut node, led) = TestNode::with_leader();
    append(&led, 2).unwrap();

    node.change(PartitionChangeRecord {
        leader: 2,
        isr: Some(vec![2]),
        ..PartitionChangeRecord::default()
    });
    assert_eq!(append(&led, 1), Err(ErrorCode::NotLeaderOrFollower));
    assert_eq!(code(led.read(&read(0))), ErrorCode::NotLeaderOrFollower);
    let any_replica = ReadRequest {
        leader_only: false,
        ..read(0)
    };
    assert!(led.read(&any_replica).is_ok());

    node.change(PartitionChangeRecord {
        leader: NODE_ID,
        isr: Some(vec![NODE_ID]),
        ..PartitionChangeRecord::default()
    });
    assert_eq!(append(&led, 1), Ok(2));
    assert_eq!(led.leader_epoch(), 7);

    let epochs: Vec<_> = led
        .log()
        .epoch_entries()
        .iter()
        .map(|entry| (entry.epoch, entry.start_offset))
        .collect();
    assert_eq!(epochs, [(5, 0), (7, 2)]);
}

/// After a crash, the local high watermark may be lower than what readers have already seen.
#[test]
fn partitions_without_a_leader_cannot_be_read() {
    let (mut node, led) = TestNode::with_leader();
    append(&led, 2).unwrap();

    node.change(PartitionChangeRecord {
        leader: NO_LEADER,
        ..PartitionChangeRecord::default()
    });
    let any_replica = ReadRequest {
        leader_only: false,
        ..read(0)
    };
    assert_eq!(code(led.read(&any_replica)), ErrorCode::NotLeaderOrFollower);
}

#[test]
fn requests_with_another_leader_epoch_are_turned_away() {
    let (_node, led) = TestNode::with_leader();
    let at = |current_leader_epoch| {
        code(led.read(&ReadRequest {
            current_leader_epoch,
            ..read(0)
        }))
    };
    assert_eq!(at(4), ErrorCode::FencedLeaderEpoch);
    assert_eq!(at(5), ErrorCode::None);
    assert_eq!(at(6), ErrorCode::UnknownLeaderEpoch);
}

#[test]
fn diverging_readers_get_the_truncation_offset() {
    let (mut node, led) = TestNode::with_leader();
    append(&led, 3).unwrap();
    node.change(PartitionChangeRecord {
        leader: NODE_ID,
        ..PartitionChangeRecord::default()
    });
    append(&led, 2).unwrap();

    // Fetch offset, last epoch of the reader, and expected diverging epoch.
    for (offset, epoch, expected) in [
        (3, 5, None),
        (2, 5, None),
        (4, 5, Some((5, 3))),
        (5, 6, None),
        (6, 6, Some((6, 5))),
    ] {
        let request = ReadRequest {
            last_fetched_epoch: epoch,
            ..read(offset)
        };
        assert_eq!(
            led.read(&request).unwrap().diverging_epoch,
            expected,
            "{offset} {epoch}"
        );
    }

    let too_new = ReadRequest {
        last_fetched_epoch: 9,
        ..read(5)
    };
    assert_eq!(code(led.read(&too_new)), ErrorCode::OffsetOutOfRange);
}

#[test]
fn deleted_topics_leave_and_their_names_are_free() {
    let (mut node, led) = TestNode::with_leader();
    append(&led, 3).unwrap();
    let old = led.log().path();

    node.delete_topic(TOPIC_ID);
    assert!(node.manager.by_name("t", 0).is_none());
    assert_eq!(append(&led, 1), Err(ErrorCode::UnknownTopicOrPartition));
    let any_replica = ReadRequest {
        leader_only: false,
        ..read(0)
    };
    assert_eq!(
        code(led.read(&any_replica)),
        ErrorCode::UnknownTopicOrPartition
    );
    assert!(!old.exists() && led.log().path().to_string_lossy().ends_with("-delete"));

    let again = Uuid::from_u128(99);
    node.create_topic("t", again, vec![partition(&[NODE_ID], &[NODE_ID])]);
    let recreated = node.manager.by_name("t", 0).unwrap();
    assert_eq!(
        recreated.id(),
        TopicIdPartition {
            topic_id: again,
            partition: 0
        }
    );
    assert_eq!(append(&recreated, 1), Ok(0));
}

#[test]
fn partitions_go_where_the_metadata_places_them() {
    let mut node = TestNode::new(2);
    let mut placed = partition(&[NODE_ID], &[NODE_ID]);
    placed.directories = vec![node.dirs[1]];
    let elsewhere = partition(&[2], &[2]);
    node.create_topic(
        "t",
        TOPIC_ID,
        vec![placed, partition(&[NODE_ID], &[NODE_ID]), elsewhere],
    );

    assert_eq!(node.partition(0).log().dir_id(), node.dirs[1]);
    assert_eq!(
        node.partition(1).log().dir_id(),
        node.dirs[0],
        "the emptier one"
    );

    let other = TopicIdPartition {
        topic_id: TOPIC_ID,
        partition: 2,
    };
    assert_eq!(
        node.manager.find(&other).err().map(|e| e.code()),
        Some(ErrorCode::NotLeaderOrFollower)
    );
    assert_eq!(node.manager.all().len(), 2);
}

#[test]
fn records_are_deleted_up_to_the_high_watermark() {
    let (mut node, led) = TestNode::with_leader();
    append(&led, 4).unwrap();

    assert_eq!(
        code(led.delete_records_before(5)),
        ErrorCode::OffsetOutOfRange
    );
    assert_eq!(
        code(led.delete_records_before(-2)),
        ErrorCode::OffsetOutOfRange
    );

    assert_eq!(led.delete_records_before(2).unwrap(), 2);
    assert_eq!(code(led.read(&read(1))), ErrorCode::OffsetOutOfRange);
    assert_eq!(led.delete_records_before(-1).unwrap(), 4);

    node.set_config("t", "cleanup.policy", "compact");
    assert_eq!(
        code(led.delete_records_before(-1)),
        ErrorCode::PolicyViolation
    );
}

#[tokio::test(start_paused = true)]
async fn waiting_produce_requests_complete_or_time_out() {
    let mut node = TestNode::new(1);
    node.create_topic("t", TOPIC_ID, vec![partition(&[NODE_ID, 2], &[NODE_ID, 2])]);
    let led = node.partition(0);
    append(&led, 1).unwrap();
    let wait = |led: Arc<Partition>| async move {
        led.wait_committed(&appended(&led, 0), Instant::now() + Duration::from_secs(1))
            .await
    };

    assert_eq!(wait(led.clone()).await, Err(ErrorCode::RequestTimedOut));

    let waiting = tokio::spawn(wait(led.clone()));
    tokio::task::yield_now().await;
    fetched(&led, 2, 1).unwrap();
    assert_eq!(waiting.await.unwrap(), Ok(()));

    append(&led, 1).unwrap();
    let waiting = tokio::spawn(async move {
        led.wait_committed(&appended(&led, 1), Instant::now() + Duration::from_secs(1))
            .await
    });
    tokio::task::yield_now().await;
    node.delete_topic(TOPIC_ID);
    assert_eq!(
        waiting.await.unwrap(),
        Err(ErrorCode::UnknownTopicOrPartition)
    );
}

#[tokio::test]
async fn an_append_that_must_be_durable_is_seen_once_it_is() {
    let (mut node, led) = TestNode::with_leader();
    node.set_config("t", "flush.messages", "1");

    let info = led
        .append_blocking(batch(2), AppendOrigin::Client, Acks::All, 0)
        .unwrap();
    assert!(info.flush_due);
    assert_eq!(led.log().high_watermark(), 0);

    led.sync_if_required(&info).await.unwrap();
    assert_eq!(
        (led.log().recovery_point(), led.log().high_watermark()),
        (2, 2)
    );
}

#[test]
fn a_replica_moves_to_another_directory_while_it_is_in_use() {
    let mut node = TestNode::new(2);
    let mut placed = partition(&[NODE_ID], &[NODE_ID]);
    placed.directories = vec![node.dirs[0]];
    node.create_topic("t", TOPIC_ID, vec![placed]);
    let led = node.partition(0);

    for _ in 0..30 {
        append(&led, 1000).unwrap();
    }
    led.delete_records_before(1500).unwrap();

    let old = led.log();
    let start_move = || node.manager.start_move(led.name(), node.dirs[1]).unwrap();
    let replica_move = start_move().unwrap();
    assert!(start_move().is_none(), "it is on its way");

    let writer = {
        let led = led.clone();
        std::thread::spawn(move || (0..30).all(|_| append(&led, 100).is_ok()))
    };
    assert!(replica_move.run().unwrap());
    assert!(writer.join().unwrap());

    let new = led.log();
    assert_eq!(
        (new.dir_id(), new.path().file_name()),
        (node.dirs[1], Some("t-0".as_ref()))
    );
    assert!(old.path().to_string_lossy().ends_with("-delete"));
    assert_eq!(new.log_end_offset(), 33_000);
    assert_eq!(
        (new.log_start_offset(), new.high_watermark()),
        (1500, 33_000)
    );
    assert_eq!(new.latest_epoch(), Some(5));

    assert!(led.read(&read(1500)).unwrap().slice.is_some());
    assert_eq!(append(&led, 1), Ok(33_000));
    assert!(node.manager.log_dirs().future_logs().is_empty());

    assert!(start_move().is_none(), "it is there");

    let delta = ottla_metadata::Delta::from_empty(&node.image);
    assert_eq!(
        node.manager.misplaced(&node.image, &delta),
        [],
        "before 3.7-IV2"
    );

    let version = ottla_metadata::records::FeatureLevelRecord {
        name: ottla_metadata::features::METADATA_VERSION.to_owned(),
        feature_level: 17,
    };
    node.apply(&[version.into()]);
    assert_eq!(
        node.manager.misplaced(&node.image, &delta),
        [(led.id(), node.dirs[1])]
    );
}

#[test]
fn a_move_is_given_up_for_another_and_with_its_topic() {
    let mut node = TestNode::new(3);
    let mut placed = partition(&[NODE_ID], &[NODE_ID]);
    placed.directories = vec![node.dirs[0]];
    node.create_topic("t", TOPIC_ID, vec![placed]);
    let led = node.partition(0);
    append(&led, 10).unwrap();

    let start_move = |dir| node.manager.start_move(led.name(), dir).unwrap().unwrap();
    let first = start_move(node.dirs[1]);
    let second = start_move(node.dirs[2]);
    assert!(!first.run().unwrap());
    assert_eq!(node.manager.log_dirs().future_logs().len(), 1);

    node.delete_topic(TOPIC_ID);
    assert!(!second.run().unwrap());
    assert!(node.manager.log_dirs().future_logs().is_empty());
}

/// Simulates a disk on which no write completes while set.
#[derive(Default)]
struct Stuck(AtomicBool);

impl Faults for Stuck {
    fn before(&self, op: DiskOp, _: &Path) -> std::io::Result<()> {
        while op == DiskOp::Write && self.0.load(Ordering::Acquire) {
            std::thread::sleep(Duration::from_millis(1));
        }
        Ok(())
    }
}

/// Fetches of followers run on threads that many connections share, so they must not block.
#[test]
fn follower_fetches_do_not_wait_for_a_hanging_append() {
    let stuck = Arc::new(Stuck::default());
    let mut node = TestNode::on(1, |path| Disk::with_faults(path, stuck.clone()));
    node.set_broker_config("transaction.partition.verification.enable", "false");
    node.create_topic("t", TOPIC_ID, vec![partition(&[NODE_ID, 2], &[NODE_ID, 2])]);
    let led = node.partition(0);

    let transactional = BatchOptions {
        producer_id: 7,
        producer_epoch: 0,
        base_sequence: 0,
        transactional: true,
        ..BatchOptions::default()
    };
    let mut builder = BatchBuilder::new(transactional);
    builder.append(0, None, Some(b"x"), &[]);
    let data = ValidBatch::trusted(&builder.build()).unwrap();
    let marker = ValidBatch::trusted(&control::end_txn_marker(EndTxn::Commit, 7, 0, 0, 0)).unwrap();
    let origin = AppendOrigin::TxnMarker {
        transaction_version: 0,
    };
    led.append_blocking(data, AppendOrigin::Client, Acks::All, 0)
        .unwrap();
    led.append_blocking(marker, origin, Acks::All, 0).unwrap();

    stuck.0.store(true, Ordering::Release);
    let writing = std::thread::spawn({
        let led = led.clone();
        move || append(&led, 1)
    });
    std::thread::sleep(Duration::from_millis(100));

    let (sender, receiver) = std::sync::mpsc::channel();
    let fetching = std::thread::spawn({
        let led = led.clone();
        move || sender.send(fetched(&led, 2, 2).is_ok())
    });
    let has_response = receiver.recv_timeout(Duration::from_secs(20));
    stuck.0.store(false, Ordering::Release);

    assert_eq!(has_response, Ok(true));
    assert_eq!(writing.join().unwrap(), Ok(2));
    fetching.join().unwrap().unwrap();

    let until = std::time::Instant::now() + Duration::from_secs(20);
    while led.log().last_stable_offset() < 2 {
        assert!(
            std::time::Instant::now() < until,
            "the transaction never becomes stable"
        );
        std::thread::sleep(Duration::from_millis(1));
    }
}

/// A disk on which writes fail while the flag is set.
struct Full(AtomicBool);

impl Faults for Full {
    fn before(&self, op: DiskOp, _: &Path) -> std::io::Result<()> {
        if op == DiskOp::Write && self.0.load(Ordering::Acquire) {
            return Err(std::io::ErrorKind::StorageFull.into());
        }
        Ok(())
    }
}

#[test]
fn replicas_that_could_not_be_created_on_a_full_disk_are_retried() {
    let full = Arc::new(Full(AtomicBool::new(true)));
    let mut node = TestNode::on(1, |path| Disk::with_faults(path, full.clone()));
    let deleted = Uuid::from_u128(99);
    for (name, id) in [("t", TOPIC_ID), ("deleted", deleted)] {
        node.create_topic(name, id, vec![partition(&[NODE_ID], &[NODE_ID])]);
    }
    node.delete_topic(deleted);

    let manager = &node.manager;
    let apply_errors = manager.apply_errors();
    assert!(apply_errors >= 2, "{apply_errors}");
    manager.apply(&node.image, &manager.partitions_to_retry());
    assert!(manager.by_name("t", 0).is_none());
    assert_eq!(manager.apply_errors(), apply_errors);

    full.0.store(false, Ordering::Release);
    manager.apply(&node.image, &manager.partitions_to_retry());
    assert_eq!(append(&node.partition(0), 1), Ok(0));
    assert!(manager.partitions_to_retry().is_empty());
}

#[test]
fn a_deposed_leader_commits_nothing_under_a_later_min_isr() {
    let mut node = TestNode::new(1);
    node.create_topic("t", TOPIC_ID, vec![partition(&[NODE_ID, 2], &[NODE_ID])]);
    node.set_config("t", "min.insync.replicas", "2");
    let led = node.partition(0);
    led.append_blocking(batch(1), AppendOrigin::Client, Acks::Leader, 0)
        .unwrap();

    let election = PartitionChangeRecord {
        topic_id: TOPIC_ID,
        partition_id: 0,
        leader: 2,
        isr: Some(vec![2]),
        ..PartitionChangeRecord::default()
    };
    let min_isr = ottla_metadata::records::ConfigRecord {
        resource_type: 2,
        resource_name: "t".into(),
        name: "min.insync.replicas".into(),
        value: Some("1".into()),
    };
    node.apply(&[election.into(), min_isr.into()]);
    assert_eq!(led.log().high_watermark(), 0);
}

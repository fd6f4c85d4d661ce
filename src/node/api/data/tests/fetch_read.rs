//! Tests of a read pass.

use std::os::unix::fs::FileExt;

use futures::FutureExt;
use ottla_base::{ErrorCode, FileSlice};
use ottla_metadata::Record;
use ottla_metadata::records::{PartitionChangeRecord, RegisterBrokerRecord};
use ottla_replica::NewBatch;
use ottla_replica::test_node::{NODE_ID, TOPIC_ID, TestNode, batch, partition};
use ottla_storage::{Blocking, InMemory, ReadBound, ReadResult};
use ottla_wire::messages::FetchPartition;

use super::{CONSUMER, append, empty_plan, key};
use crate::data::fetch_read::{PartitionRead, PartitionResult, ReadPass, ReadPlan, Reader};

/// Index, fetch offset and maximum size of a partition.
type Want = (i32, i64, i32);

/// A node with three partitions. The first is empty, the others contain one batch of ten records.
fn node() -> TestNode {
    let mut node = TestNode::new(1);
    let lone = || partition(&[NODE_ID], &[NODE_ID]);
    node.create_topic("t", TOPIC_ID, vec![lone(), lone(), lone()]);

    append(&node, 1, 10);
    append(&node, 2, 10);
    node
}

fn plan(mut node: &TestNode, reader: Reader, wants: &[Want]) -> ReadPlan {
    let read = |(slot, &(index, offset, bytes))| {
        let request = FetchPartition::new(key(index), offset, bytes);
        PartitionRead::new(slot, request, &mut node)
    };

    ReadPlan {
        partitions: wants.iter().enumerate().map(read).collect(),
        ..empty_plan(reader)
    }
}

fn follower(replica_id: i32, broker_epoch: i64) -> Reader {
    Reader::Follower {
        replica_id,
        broker_epoch,
    }
}

fn read_blocking(plan: &mut ReadPlan) -> ReadPass {
    let pass = plan.read(Blocking::Allowed);
    assert!(!pass.would_block);
    pass
}

fn results<T>(plan: &ReadPlan, part: impl Fn(&PartitionResult) -> T) -> Vec<T> {
    let reads = plan.partitions.iter();
    reads.map(|read| part(&read.result)).collect()
}

fn bytes_of(slice: &FileSlice) -> Vec<u8> {
    let mut bytes = vec![0; slice.len];
    let read = slice.file.read_exact_at(&mut bytes, slice.position);
    read.unwrap();
    bytes
}

#[test]
fn bytes_are_dealt_out_in_order() {
    let node = node();
    let whole = batch(10).size_bytes();
    let half = whole as i32 / 2;

    /// Maximum response size, partitions, and the expected bytes of each.
    type Case<'a> = (usize, &'a [Want], &'a [usize]);
    let cases: &[Case<'_>] = &[
        (
            1 << 20,
            &[(0, 0, 1 << 20), (1, 0, 1 << 20), (2, 0, 1 << 20)],
            &[0, whole, whole],
        ),
        // The first partition with data returns a complete batch. After it, the limits apply.
        (1, &[(0, 0, 1), (1, 0, 1), (2, 0, 1)], &[0, whole, 0]),
        (1 << 20, &[(1, 0, half), (2, 0, half)], &[whole, 0]),
        (whole + 10, &[(1, 0, 1 << 20), (2, 0, 1 << 20)], &[whole, 0]),
        (
            2 * whole,
            &[(2, 5, 1 << 20), (1, 9, 1 << 20)],
            &[whole, whole],
        ),
        (1 << 20, &[(2, 10, 1 << 20), (1, 10, 1 << 20)], &[0, 0]),
    ];

    for (max_bytes, wants, expected) in cases {
        let mut plan = plan(&node, CONSUMER, wants);
        plan.max_bytes = *max_bytes;

        let pass = read_blocking(&mut plan);
        let bytes = results(&plan, |result| result.read.records_bytes());
        assert_eq!(&bytes, expected, "{max_bytes} {wants:?}");
        assert_eq!(pass.bytes, expected.iter().sum::<usize>());
        assert!(!pass.must_respond);
    }
}

#[test]
fn a_read_that_must_not_block_reports_that_a_file_is_not_open() {
    let node = node();
    let mut plan = plan(&node, CONSUMER, &[(1, 0, 1 << 20), (2, 0, 1 << 20)]);
    let expected = 2 * batch(10).size_bytes();

    node.partition(2).log().release();
    assert!(plan.read(Blocking::Forbidden).would_block);

    for blocking in [Blocking::Allowed, Blocking::Forbidden] {
        let pass = plan.read(blocking);
        assert!(!pass.would_block);
        assert_eq!((pass.bytes, pass.must_respond), (expected, false));
    }
}

#[test]
fn errors_are_returned_immediately_with_other_partitions() {
    let mut node = node();
    node.lead_by(2);

    let wants = [(0, 0, 100), (1, 11, 100), (2, 0, 1 << 20)];
    let mut plan = plan(&node, CONSUMER, &wants);
    let pass = read_blocking(&mut plan);

    assert!(pass.must_respond && pass.bytes > 0);
    assert_eq!(
        results(&plan, |result| (result.error, result.read.high_watermark)),
        [
            (ErrorCode::NotLeaderOrFollower, -1),
            (ErrorCode::OffsetOutOfRange, -1),
            (ErrorCode::None, 10)
        ]
    );
}

#[test]
fn a_repair_learns_where_the_damage_and_the_log_end() {
    let node = node();
    for _ in 0..3 {
        append(&node, 0, 10);
    }
    assert!(node.damage_log(batch(10).size_bytes() as u64 + 30));

    let mut plan = plan(&node, Reader::Repair, &[(0, 10, 1 << 20), (1, 11, 1 << 20)]);
    read_blocking(&mut plan);
    assert_eq!(
        results(&plan, |result| (result.error, result.read.log_start_offset)),
        [
            (ErrorCode::CorruptMessage, 20),
            (ErrorCode::OffsetOutOfRange, i64::MAX)
        ]
    );
}

#[test]
fn a_throttled_follower_gets_nothing_for_now_unless_it_is_in_sync() {
    let mut node = TestNode::new(1);
    let led = partition(&[NODE_ID, 2, 3], &[NODE_ID, 2]);
    node.create_topic("t", TOPIC_ID, vec![led]);
    node.set_config("t", "leader.replication.throttled.replicas", "0:1");
    node.set_broker_config("leader.replication.throttled.rate", "100");
    append(&node, 0, 10);

    let read = |replica_id| {
        let mut plan = plan(&node, follower(replica_id, -1), &[(0, 0, 1 << 20)]);
        let pass = read_blocking(&mut plan);
        plan.record_metrics();
        assert!(!pass.must_respond);
        pass.bytes > 0
    };

    assert!(read(3), "before anything has been sent");
    assert!(!read(3));
    assert!(read(2));
}

/// A leader of two partitions with ten uncommitted records each. Its follower is broker 2 with
/// broker epoch 200.
fn leader() -> TestNode {
    let mut node = TestNode::new(1);
    node.apply(&[Record::RegisterBroker(RegisterBrokerRecord {
        broker_id: 2,
        broker_epoch: 200,
        fenced: false,
        ..RegisterBrokerRecord::default()
    })]);

    let led = || partition(&[NODE_ID, 2], &[NODE_ID, 2]);
    node.create_topic("t", TOPIC_ID, vec![led(), led()]);

    append(&node, 0, 10);
    append(&node, 1, 10);
    node
}

#[test]
fn progress_is_recorded_by_its_own_step_and_not_by_a_read() {
    let node = leader();
    let mut plan = plan(&node, follower(2, 200), &[(0, 10, 1 << 20)]);

    let mut pass = read_blocking(&mut plan);
    assert_eq!(node.partition(0).log().high_watermark(), 0);

    plan.record_follower_progress(&mut pass);
    assert_eq!(node.partition(0).log().high_watermark(), 10);
    assert_eq!(results(&plan, |result| result.read.high_watermark), [0]);

    // The change between the read and the registration is not lost.
    plan.watch();
    assert_eq!(plan.watcher().take_changed().len(), 1);
}

#[test]
fn an_invalid_fetch_records_no_progress() {
    let node = leader();

    // Replica id, broker epoch, current leader epoch, last fetched epoch, fetch offset, and the
    // expected error.
    for case in [
        (2, 200, 4, 5, 10, ErrorCode::FencedLeaderEpoch),
        (2, 200, 6, 5, 10, ErrorCode::UnknownLeaderEpoch),
        (2, 200, 5, -1, 11, ErrorCode::OffsetOutOfRange),
        (3, 200, 5, 5, 10, ErrorCode::UnknownLeaderEpoch),
        (2, 199, 5, 5, 5, ErrorCode::NotLeaderOrFollower),
        // The follower's log diverges.
        (2, 200, 5, 5, 11, ErrorCode::None),
    ] {
        let (replica_id, broker_epoch, leader_epoch, last_fetched_epoch, offset, error) = case;
        let reader = follower(replica_id, broker_epoch);
        let mut plan = plan(&node, reader, &[(0, offset, 1 << 20)]);
        let request = &mut plan.partitions[0].request;
        request.current_leader_epoch = leader_epoch;
        request.last_fetched_epoch = last_fetched_epoch;

        let mut pass = read_blocking(&mut plan);
        plan.record_follower_progress(&mut pass);
        assert_eq!(results(&plan, |result| result.error), [error], "{case:?}");
        assert_eq!((pass.bytes, pass.must_respond), (0, true), "{case:?}");
        assert_eq!(node.partition(0).log().high_watermark(), 0, "{case:?}");
    }
}

#[test]
fn a_cold_partition_delays_only_its_own_progress() {
    let node = leader();
    let high_watermarks = || [0, 1].map(|index| node.partition(index).log().high_watermark());
    append(&node, 0, 10);
    node.partition(0).log().release();

    let wants = [(0, 10, 1 << 20), (1, 10, 1 << 20)];
    let mut plan = plan(&node, follower(2, 200), &wants);
    let mut first = plan.read(Blocking::Forbidden);
    plan.record_follower_progress(&mut first);
    assert!(first.would_block);
    assert_eq!(high_watermarks(), [0, 10]);

    let mut second = read_blocking(&mut plan);
    plan.record_follower_progress(&mut second);
    assert_eq!(high_watermarks(), [10, 10]);
}

/// Appends to partition 0 while a fetch waits, and returns the batch that the fetch receives.
fn append_for_waiting_fetch(node: &TestNode, records: usize) -> Box<NewBatch> {
    let log_end = node.partition(0).log().log_end_offset();
    let mut plan = plan(node, CONSUMER, &[(0, log_end, 1 << 20)]);
    read_blocking(&mut plan);
    plan.watch();

    let watcher = plan.watcher();
    let mut ready = watcher.ready().boxed();
    assert!((&mut ready).now_or_never().is_none());
    append(node, 0, records);
    assert!(ready.now_or_never().is_some());

    watcher.take_changed().remove(0).new_batch.unwrap()
}

#[test]
fn new_batches_are_sent_from_memory_if_nothing_else_is_requested() {
    let mut node = node();
    let read = |node: &TestNode, want, new: &NewBatch| -> ReadResult {
        let mut plan = plan(node, CONSUMER, &[want]);
        plan.partitions[0].mark_changed(Some(Box::new(new.clone())));
        read_blocking(&mut plan);
        plan.partitions.remove(0).result.read
    };
    let uses_new_batch = |read: ReadResult| matches!(read.in_memory, Some(InMemory::NewBatch(_)));

    let first = append_for_waiting_fetch(&node, 10);
    assert!(uses_new_batch(read(&node, (0, 0, 1), &first)));
    assert!(!uses_new_batch(read(&node, (1, 0, 1 << 20), &first)));

    let second = append_for_waiting_fetch(&node, 3);
    let sent = read(&node, (0, 10, 1 << 20), &second);
    let Some(InMemory::NewBatch(in_memory)) = sent.in_memory else {
        panic!("{sent:?}");
    };
    assert_eq!(
        bytes_of(&sent.slice.unwrap()),
        [&in_memory.header_bytes()[..], &in_memory.body].concat()
    );

    // The log contains more than this batch.
    assert!(!uses_new_batch(read(&node, (0, 0, 1 << 20), &first)));
    assert!(!uses_new_batch(read(&node, (0, 0, 1 << 20), &second)));

    // In a new leader epoch, the batch in memory is not used either, because another leader may
    // have truncated it in the meantime.
    node.change(PartitionChangeRecord {
        leader: NODE_ID,
        ..PartitionChangeRecord::default()
    });
    assert!(node.partition(0).leader_epoch() > second.batch.header.leader_epoch);
    assert!(!uses_new_batch(read(&node, (0, 10, 1 << 20), &second)));
}

#[test]
fn the_copies_of_recent_batches_are_limited_for_the_response() {
    const PARTITIONS: i32 = 10;
    let mut node = TestNode::new(1);
    let lone = partition(&[NODE_ID], &[NODE_ID]);
    node.create_topic("t", TOPIC_ID, vec![lone; PARTITIONS as usize]);

    // Each partition has 45 kB, so the sixth one exceeds 256 KiB.
    let wants: Vec<Want> = (0..PARTITIONS).map(|index| (index, 0, 1 << 20)).collect();
    for (index, ..) in &wants {
        append(&node, *index, 200);
        append(&node, *index, 200);
    }

    for (min_bytes, expected_count) in [(1, 5), (2, 0)] {
        let mut plan = plan(&node, CONSUMER, &wants);
        plan.min_bytes = min_bytes;
        read_blocking(&mut plan);

        let reads = plan.partitions.iter().map(|read| &read.result.read);
        let copied: Vec<_> = reads.filter(|read| read.in_memory.is_some()).collect();
        assert_eq!(copied.len(), expected_count);
        for read in copied {
            let in_file = bytes_of(read.slice.as_ref().unwrap());
            assert_eq!(read.in_memory, Some(InMemory::Copy(in_file.into())));
        }
    }
}

/// The checksum does not cover the leader epoch, so the leader corrects it before it is copied.
#[test]
fn a_follower_gets_committed_batches_from_the_verified_file() {
    let node = leader();
    let mut in_sync = plan(&node, follower(2, 200), &[(0, 10, 1 << 20)]);
    let mut pass = read_blocking(&mut in_sync);
    in_sync.record_follower_progress(&mut pass);

    let wants = [(0, 0, 1 << 20), (1, 0, 1 << 20)];
    let mut behind = plan(&node, follower(2, 200), &wants);
    read_blocking(&mut behind);
    let is_copied = results(&behind, |result| result.read.in_memory.is_some());
    assert_eq!(is_copied, [false, true]);
}

#[test]
fn readers_of_committed_data_get_the_list_of_aborted_transactions() {
    let node = node();
    for (bound, expected) in [
        (ReadBound::HighWatermark, None),
        (ReadBound::LastStable, Some(vec![])),
    ] {
        let mut plan = plan(&node, CONSUMER, &[(1, 0, 1 << 20)]);
        plan.bound = bound;
        read_blocking(&mut plan);
        assert_eq!(plan.partitions[0].result.read.aborted, expected);
    }
}

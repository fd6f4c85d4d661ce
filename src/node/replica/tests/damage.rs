//! Tests of replicas with a damaged batch.

use ottla_base::ErrorCode;
use ottla_metadata::controller::ReplicaReport;
use ottla_metadata::image::topics::NO_LEADER;
use ottla_metadata::records::{PartitionChangeRecord, RegisterBrokerRecord};
use ottla_storage::{AppendOrigin, ReadBound, ReadOptions};

use crate::test_node::{NODE_ID, TOPIC_ID, TestNode, batch, partition};
use crate::{Acks, ReadRequest};

/// Returns the leader and only in-sync replica of a partition with four records. The second one is
/// damaged on disk.
fn damaged_leader() -> TestNode {
    let mut node = TestNode::new(1);
    node.create_topic("t", TOPIC_ID, vec![partition(&[NODE_ID, 2], &[NODE_ID])]);
    for _ in 0..4 {
        let led = node.partition(0);
        led.append_blocking(batch(1), AppendOrigin::Client, Acks::All, 0)
            .unwrap();
    }
    assert!(node.damage_log(250));
    node
}

#[test]
fn followers_stop_at_a_damaged_batch_of_the_leader() {
    for restarts in [false, true] {
        let mut node = damaged_leader();
        if restarts {
            node.restart(node.image.clone());
        }

        let led = node.partition(0);
        let read = |offset| {
            let options = ReadOptions::new(offset, 1 << 20, ReadBound::LogEnd);
            led.read(&ReadRequest::new(options))
        };

        assert_eq!(read(0).unwrap().records_bytes(), batch(1).size_bytes());
        assert_eq!(read(1).unwrap_err().code(), ErrorCode::CorruptMessage);
        assert_eq!(led.log().first_damaged_offset(), Some(1));
    }
}

#[test]
fn a_follower_keeps_its_intact_records_after_a_crash() {
    let mut node = damaged_leader();
    node.lead_by(NO_LEADER);
    node.restart(node.image.clone());

    node.change(PartitionChangeRecord {
        leader: 2,
        isr: Some(vec![2]),
        ..PartitionChangeRecord::default()
    });
    assert_eq!(node.partition(0).fetch_position(2).unwrap().offset, 4);
}

#[test]
fn a_fetch_waits_for_the_repair_of_a_replicated_partition() {
    let node = damaged_leader();
    node.partition(0).log().rescan(0).unwrap();

    let request = ReadRequest::new(ReadOptions::new(1, 1 << 20, ReadBound::HighWatermark));
    let result = node.partition(0).read_or_wait(&request).unwrap();
    assert_eq!((result.records_bytes(), result.high_watermark), (0, 4));
}

#[test]
fn the_report_contains_the_damage_and_the_log_of_a_partition_without_a_leader() {
    let mut node = damaged_leader();
    for broker_id in [NODE_ID, 2] {
        let registration = RegisterBrokerRecord {
            broker_id,
            ..RegisterBrokerRecord::default()
        };
        node.apply(&[registration.into()]);
    }
    assert_eq!(node.manager.report(), ReplicaReport::default());

    node.partition(0).log().rescan(0).unwrap();
    for _ in 0..20 {
        node.lead_by(NODE_ID);
        node.partition(0)
            .append_blocking(batch(1), AppendOrigin::Client, Acks::All, 0)
            .unwrap();
    }

    // Epoch 26 has no records.
    node.lead_by(NODE_ID);
    node.change(PartitionChangeRecord {
        leader: NO_LEADER,
        isr: Some(Vec::new()),
        ..PartitionChangeRecord::default()
    });

    let report = node.manager.report();
    let ([log], [_]) = (&report.leaderless[..], &report.damaged[..]) else {
        panic!("{report:?}")
    };
    let epochs: Vec<_> = log
        .epochs
        .iter()
        .map(|entry| (entry.epoch, entry.start_offset))
        .collect();
    let expected = [(5, 0)].into_iter().chain((6..26).zip(4..)).collect();
    assert_eq!(
        (log.leader_epoch, log.end_offset, epochs),
        (27, 24, expected)
    );
}
